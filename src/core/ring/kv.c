/* Pairs around ring descriptors. */
#include "core/ring/kv.h"

#include "core/codec/snappy.h"

#define KEY   OC_SPAN_LIT("ring")
#define CODEC OC_SPAN_LIT("ringDesc")
#define BEAT  OC_SPAN_LIT("ringBeat")

#define PLAIN_KEPT_BYTES (32u << 10) /* one entry of 4096 tokens */

/* Single entries come all the time, a whole ring seldom: its megabytes are not kept. */
static void trim_plain(struct oc_ring *r) {
    if (r->plain.cap > PLAIN_KEPT_BYTES) {
        oc_buf_done(&r->plain);
    }
}

/* The pair around what is in r->plain. */
static int append_pair(struct oc_ring *r, struct oc_buf *out, bool with_length) {
    uint8_t block[OC_SNAPPY_HEAD_MAX];
    uint8_t head[OC_DSKIT_PAIR_HEAD_MAX(4)];
    uint8_t tail[32];
    uint8_t length[OC_DSKIT_STATE_HEAD];
    size_t block_len = oc_snappy_head(block, r->plain.len);
    size_t head_len = oc_dskit_pair_head(head, sizeof head, KEY, block_len + r->plain.len);
    size_t tail_len = oc_dskit_pair_tail(tail, sizeof tail, CODEC);
    size_t total = head_len + block_len + r->plain.len + tail_len;
    int result = oc_buf_reserve(out, total + (with_length ? sizeof length : 0));

    OC_CHECK(head_len <= sizeof head && tail_len <= sizeof tail);
    if (result != OC_OK) {
        return result;
    }
    if (with_length) {
        oc_dskit_state_head(length, (uint32_t)total);
        (void)oc_buf_append(out, length, sizeof length); /* all of this fits: it was reserved */
    }
    (void)oc_buf_append(out, head, head_len);
    (void)oc_buf_append(out, block, block_len);
    (void)oc_buf_append(out, r->plain.data, r->plain.len);
    (void)oc_buf_append(out, tail, tail_len);
    return OC_OK;
}

int oc_ring_kv_message(struct oc_ring *r, const struct oc_ring_node *n, struct oc_buf *out) {
    r->plain.len = 0;
    int result = oc_ring_encode_node(n, &r->plain);

    return result == OC_OK ? append_pair(r, out, false) : result;
}

int oc_ring_kv_state(struct oc_ring *r, struct oc_buf *out) {
    r->plain.len = 0;
    int result = oc_ring_encode(r, &r->plain);

    if (result == OC_OK && r->count > 0) {
        result = append_pair(r, out, true);
    }
    trim_plain(r);
    return result;
}

/* 1: id, 2: timestamp, 3: content. */
int oc_ring_kv_beat(const struct oc_ring_node *n, struct oc_buf *out) {
    uint8_t head[OC_DSKIT_PAIR_HEAD_MAX(4)];
    uint8_t value[OC_RING_TEXT_MAX + 32];
    uint8_t tail[32];
    struct oc_pb_writer w = oc_pb_writer(value, sizeof value);

    oc_pb_put_bytes(&w, 1, n->id);
    oc_pb_put_int64(&w, 2, n->timestamp_s);
    oc_pb_put_uint64(&w, 3, n->content);
    size_t len = (size_t)(w.p - value);
    size_t head_len = oc_dskit_pair_head(head, sizeof head, KEY, len);
    size_t tail_len = oc_dskit_pair_tail(tail, sizeof tail, BEAT);
    int result = oc_buf_reserve(out, head_len + len + tail_len);

    OC_CHECK(head_len <= sizeof head && tail_len <= sizeof tail);
    if (result == OC_OK) {
        (void)oc_buf_append(out, head, head_len); /* all of this fits: it was reserved */
        (void)oc_buf_append(out, value, len);
        (void)oc_buf_append(out, tail, tail_len);
    }
    return result;
}

static int merge_beat(struct oc_ring *r, struct oc_span value, struct oc_now now) {
    struct oc_pb_reader reader = oc_pb_reader(value);
    struct oc_span id = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    int64_t timestamp_s = 0;
    uint64_t content = 0;
    int result = OC_OK, more;

    while (result == OC_OK && (more = oc_pb_next(&reader, &f)) != 0) {
        result = more < 0        ? OC_E_INVALID
                 : f.number == 1 ? oc_pb_as_bytes(&f, &id)
                 : f.number == 2 ? oc_pb_as_int64(&f, &timestamp_s)
                 : f.number == 3 ? oc_pb_as_uint64(&f, &content)
                                 : OC_OK;
    }
    if (result != OC_OK) {
        r->stats.malformed++;
        return OC_E_INVALID;
    }
    return content != 0 && oc_ring_beat(r, id, timestamp_s, content, now) ? 1 : 0;
}

int oc_ring_kv_merge(struct oc_ring *r, struct oc_span message, struct oc_now now) {
    struct oc_dskit_pair pair;
    int result = oc_dskit_pair_decode(message, &pair);

    if (result != OC_OK) {
        r->stats.malformed++;
        return result;
    }
    if (oc_span_equal(pair.key, KEY) && oc_span_equal(pair.codec, BEAT)) {
        return merge_beat(r, pair.value, now);
    }
    if (!oc_span_equal(pair.key, KEY) || !oc_span_equal(pair.codec, CODEC)) {
        r->stats.foreign_keys++;
        return 0;
    }
    r->plain.len = 0;
    result = oc_snappy_decode(pair.value, &r->plain);
    if (result != OC_OK) {
        r->stats.malformed++;
    } else {
        result = oc_ring_merge(r, oc_buf_span(&r->plain), false, now);
    }
    trim_plain(r);
    return result;
}

int oc_ring_kv_merge_state(struct oc_ring *r, struct oc_span state, struct oc_now now) {
    struct oc_span pair;
    int taken = 0;
    int n;

    while ((n = oc_dskit_state_next(&state, &pair)) == 1) {
        int got = oc_ring_kv_merge(r, pair, now);

        if (got < 0) {
            return got;
        }
        taken += got;
    }
    if (n < 0) {
        r->stats.malformed++;
    }
    return n < 0 ? n : taken;
}
