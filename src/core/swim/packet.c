/* Packets and streams coming in. Everything here comes from outside: depths, counts and sizes are
 * bounded before anything is believed. */
#include "core/swim/swim_int.h"

#include "core/codec/lzw.h"
#include "core/codec/snappy.h"

#define DEPTH_MAX    3    /* compounds and compressions within each other */
#define MESSAGES_MAX 4096 /* of one packet */
/* What gossip says shrinks to a tenth at best. LZW can unpack to 2,500 times its bytes, which would
 * keep this thread busy for a fifth of a second at the price of a short packet. */
#define EXPANSION_MAX 64u

int swim_unpack(struct oc_swim *s, const struct oc_ml_msg *m, struct oc_span *ret) {
    int r = OC_E_INVALID;

    s->plain.len = 0;
    s->plain.max_bytes = m->buf.len < s->cfg.unpack_max_bytes / EXPANSION_MAX
                             ? m->buf.len * EXPANSION_MAX
                             : s->cfg.unpack_max_bytes;
    if (m->algo == 0) {
        r = oc_lzw_decode(m->buf, &s->plain);
    } else if (m->algo == 1) {
        r = oc_snappy_decode(m->buf, &s->plain);
    }
    *ret = oc_buf_span(&s->plain);
    return r;
}

void swim_user(struct oc_swim *s, struct oc_span payload) {
    if (payload.len > s->cfg.user_max_bytes || swim_effect(s, OC_SWIM_USER, payload) == NULL) {
        s->stats.user_refused++;
        return;
    }
    s->stats.user_in++;
}

struct input {
    const struct oc_swim_addr *from;
    struct oc_now now;
    unsigned messages;
    bool unpacked; /* s->plain is in use */
    bool foreign;  /* its tag was refused */
    bool read;     /* something in it could be */
};

static void handle(struct oc_swim *s, struct oc_span message, struct input *in, unsigned depth);

static void handle_compound(struct oc_swim *s, struct oc_span body, struct input *in,
                            unsigned depth) {
    struct oc_ml_compound c;
    struct oc_span part;

    if (oc_ml_compound_open(body, &c) != OC_OK) {
        s->stats.malformed++;
        return;
    }
    while (!in->foreign && oc_ml_compound_next(&c, &part) == 1) {
        handle(s, part, in, depth + 1);
    }
    s->stats.compound_cut += c.dropped;
}

static void handle_compress(struct oc_swim *s, const struct oc_ml_msg *m, struct input *in,
                            unsigned depth) {
    struct oc_span plain;

    /* Once in a packet: a second one would write over the bytes that are being read. */
    if (in->unpacked || swim_unpack(s, m, &plain) != OC_OK) {
        s->stats.malformed++;
        return;
    }
    in->unpacked = true;
    handle(s, plain, in, depth + 1);
}

static void handle_decoded(struct oc_swim *s, enum oc_ml_type type, const struct oc_ml_msg *m,
                           struct input *in, unsigned depth) {
    switch (type) {
    case OC_ML_PING:
        swim_on_ping(s, in->from, m, in->now);
        break;
    case OC_ML_INDIRECT_PING:
        swim_on_indirect(s, in->from, m, in->now);
        break;
    case OC_ML_ACK:
        swim_on_ack(s, m, in->now);
        break;
    case OC_ML_NACK:
        swim_on_nack(s, m);
        break;
    case OC_ML_SUSPECT:
        swim_suspect(s, m, in->now);
        break;
    case OC_ML_ALIVE:
        swim_alive(s, m, in->now);
        break;
    case OC_ML_DEAD:
        swim_dead(s, m, in->now);
        break;
    default:
        handle_compress(s, m, in, depth);
        break;
    }
}

static void handle(struct oc_swim *s, struct oc_span message, struct input *in, unsigned depth) {
    struct oc_ml_msg m;

    if (message.len == 0 || depth > DEPTH_MAX || ++in->messages > MESSAGES_MAX) {
        s->stats.malformed++;
        return;
    }
    uint8_t type = message.p[0];
    struct oc_span body = oc_span(message.p + 1, message.len - 1);

    switch (type) {
    case OC_ML_COMPOUND:
        handle_compound(s, body, in, depth);
        return;
    case OC_ML_USER:
        in->read = true;
        swim_user(s, body);
        return;
    case OC_ML_PING:
    case OC_ML_INDIRECT_PING:
    case OC_ML_ACK:
    case OC_ML_NACK:
    case OC_ML_SUSPECT:
    case OC_ML_ALIVE:
    case OC_ML_DEAD:
    case OC_ML_COMPRESS:
        if (oc_ml_decode((enum oc_ml_type)type, body, &m, NULL, NULL) != OC_OK) {
            s->stats.malformed++;
            return;
        }
        if (type == OC_ML_ACK && m.seq_no == 0 && swim_is_tag(m.payload)) {
            in->foreign = !swim_tag_admits(s, m.payload, false);
            return;
        }
        in->read = true;
        handle_decoded(s, (enum oc_ml_type)type, &m, in, depth);
        return;
    default:
        s->stats.unknown_type++;
        return;
    }
}

void oc_swim_packet(struct oc_swim *s, const struct oc_swim_addr *from, struct oc_span payload,
                    struct oc_now now) {
    struct input in = {.from = from, .now = now};

    swim_begin(s);
    s->stats.packets_in++;
    if (oc_ml_crc_peel(&payload) != OC_OK) {
        s->stats.crc_errors++;
        return;
    }
    handle(s, payload, &in, 0);
    if (in.read) {
        swim_heard(s, now);
    }
}
