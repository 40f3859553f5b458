/* Packets going out: what to say, what waits in the queues beside it, and how it is wrapped.
 *
 * A compound holds at most 255 messages of at most 65535 bytes, as its counters do; what is larger
 * goes alone. */
#include "core/swim/swim_int.h"

#define PART_COST 2 /* bytes of a compound for each message */
/* Packets of one message that a peer gets in one round, where packets are small: news of the ring
 * come once a second from each node. */
#define ALONE_MAX 16
/* A packet's tag is its first message: an ack for no ping. */
#define TAG_MESSAGE_MAX (SWIM_TAG_BYTES + 20)

static size_t room_of(const struct oc_swim *s, uint32_t packet_bytes) {
    return packet_bytes - s->cfg.packet_overhead_bytes - OC_ML_CRC_HEAD - OC_ML_COMPOUND_HEAD -
           (s->cfg.cluster != 0 ? TAG_MESSAGE_MAX + PART_COST : 0);
}

/* Of a packet of several messages. */
static size_t budget_of(const struct oc_swim *s) {
    return room_of(s, s->cfg.packet_fill_bytes);
}

/* Of one that carries a single message. */
static size_t alone_budget_of(const struct oc_swim *s) {
    return room_of(s, s->cfg.packet_max_bytes);
}

/* The largest message of a compound. */
static size_t part_max_of(const struct oc_swim *s) {
    size_t room = budget_of(s) - PART_COST;

    return room < OC_ML_COMPOUND_PART_MAX ? room : OC_ML_COMPOUND_PART_MAX;
}

size_t swim_largest_message(const struct oc_swim *s) {
    return alone_budget_of(s) - PART_COST;
}

static void batch_reset(struct oc_swim *s) {
    s->batch.bytes.len = 0;
    s->batch.count = 0;
    s->batch.max_count = OC_ML_COMPOUND_MAX - (s->cfg.cluster != 0 ? 1 : 0);
}

/* Encode one message into the batch. */
static bool batch_add(struct oc_swim *s, enum oc_ml_type type, const struct oc_ml_msg *m) {
    struct oc_buf *b = &s->batch.bytes;
    size_t n = oc_ml_encode(type, m, NULL, 0);

    if (oc_buf_reserve(b, n) != OC_OK) {
        s->stats.sends_dropped++;
        return false;
    }
    (void)oc_ml_encode(type, m, b->data + b->len, n);
    b->len += n;
    s->batch.lens[s->batch.count++] = (uint32_t)n;
    return true;
}

/* Facts about members first, then what is ours, then what is passed on. */
static void batch_fill(struct oc_swim *s, size_t budget, size_t min_len, size_t max_len) {
    uint32_t limit = oc_swim_retransmits(s->cfg.retransmit_mult, s->live);

    for (int q = 0; q < QUEUES; q++) {
        budget = oc_swim_queue_take(&s->queues[q], &s->batch, budget, PART_COST, min_len, max_len,
                                    limit);
    }
}

/* What goes before the batch's bytes: the header of a compound, and the tag. Returns its length. */
static size_t put_compound(const struct oc_swim *s, struct oc_span to, uint8_t *dst) {
    uint8_t bytes[SWIM_TAG_BYTES];
    struct oc_ml_msg tag = {.payload = swim_tag(s, to, false, bytes)};
    bool tagged = tag.payload.len > 0 && s->batch.lens[0] <= OC_ML_COMPOUND_PART_MAX;
    size_t tag_len = tagged ? oc_ml_encode(OC_ML_ACK, &tag, NULL, 0) : 0;
    uint32_t count = s->batch.count + tagged;
    size_t n = 0;

    OC_CHECK(tag_len <= TAG_MESSAGE_MAX);
    if (count == 1) {
        return 0;
    }
    dst[n++] = OC_ML_COMPOUND;
    dst[n++] = (uint8_t)count;
    for (uint32_t i = 0; i < count; i++) {
        size_t len = tagged && i == 0 ? tag_len : s->batch.lens[i - tagged];

        dst[n++] = (uint8_t)(len >> 8);
        dst[n++] = (uint8_t)len;
    }
    return n + (tagged ? oc_ml_encode(OC_ML_ACK, &tag, dst + n, tag_len) : 0);
}

/* The batch as one packet. The sum only where the peer is known to understand it. */
static void batch_send(struct oc_swim *s, const struct oc_swim_addr *to,
                       const struct oc_swim_member *to_member) {
    struct oc_span body = oc_buf_span(&s->batch.bytes);
    uint8_t head[OC_ML_CRC_HEAD + OC_ML_COMPOUND_HEAD + 2 * OC_ML_COMPOUND_MAX + TAG_MESSAGE_MAX];
    bool crc = to_member != NULL && to_member->vsn[1] >= 5;
    size_t n = crc ? OC_ML_CRC_HEAD : 0;
    size_t start = n;

    n += put_compound(s, to_member != NULL ? to_member->name : OC_SPAN_EMPTY, head + n);
    struct fx *f = swim_effect(s, OC_SWIM_SEND, oc_span(head, n));

    if (f == NULL) {
        return;
    }
    if (oc_buf_append(&s->out, body.p, body.len) != OC_OK) {
        s->stats.sends_dropped++;
        s->fx_count--;
        s->out.len = f->at;
        return;
    }
    f->len += body.len;
    f->public.addr = *to;
    if (crc) {
        oc_ml_crc_put(s->out.data + f->at, oc_span(s->out.data + f->at + start, f->len - start));
    }
    s->stats.packets_out++;
}

void swim_send(struct oc_swim *s, const struct oc_swim_addr *to,
               const struct oc_swim_member *to_member, enum oc_ml_type type,
               const struct oc_ml_msg *m, bool piggyback) {
    batch_reset(s);
    if (to->len == 0 || !batch_add(s, type, m)) {
        return;
    }
    size_t used = s->batch.lens[0] + PART_COST;

    if (piggyback && used < budget_of(s) && s->batch.lens[0] <= OC_ML_COMPOUND_PART_MAX) {
        batch_fill(s, budget_of(s) - used, 0, part_max_of(s));
    }
    batch_send(s, to, to_member);
}

void swim_send_two(struct oc_swim *s, const struct oc_swim_member *to, enum oc_ml_type type1,
                   const struct oc_ml_msg *m1, enum oc_ml_type type2, const struct oc_ml_msg *m2) {
    batch_reset(s);
    if (batch_add(s, type1, m1) && batch_add(s, type2, m2)) {
        batch_send(s, &to->addr, to);
    }
}

static bool hears_gossip(const struct oc_swim *s, const struct oc_swim_member *m, void *arg) {
    const struct oc_now *now = arg;

    return m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT ||
           (m->state == OC_ML_S_DEAD && now->mono_ns - m->since_ns <= s->cfg.dead_gossip_ns &&
            m->incarnation > 0);
}

/* Those that are too large for a compound, each in a packet. False: there was none. */
static bool send_alone(struct oc_swim *s, const struct oc_swim_member *to) {
    uint32_t max = s->cfg.packet_fill_bytes < s->cfg.packet_max_bytes ? ALONE_MAX : 1;
    uint32_t sent = 0;

    do {
        batch_reset(s);
        s->batch.max_count = 1;
        batch_fill(s, alone_budget_of(s), part_max_of(s) + 1, SIZE_MAX);
        if (s->batch.count > 0) {
            batch_send(s, &to->addr, to);
            sent++;
        }
    } while (s->batch.count > 0 && sent < max);
    return sent > 0;
}

void swim_gossip(struct oc_swim *s, struct oc_now now) {
    struct oc_swim_member *peers[OC_SWIM_PEERS_MAX];
    uint32_t n = swim_choose(s, s->cfg.gossip_nodes, hears_gossip, &now, peers);

    for (uint32_t i = 0; i < n; i++) {
        batch_reset(s);
        batch_fill(s, budget_of(s), 0, part_max_of(s));
        bool some = s->batch.count > 0;

        if (some) {
            batch_send(s, &peers[i]->addr, peers[i]);
        }
        if (!send_alone(s, peers[i]) && !some) {
            break; /* nothing for this one: nothing for the others */
        }
    }
}
