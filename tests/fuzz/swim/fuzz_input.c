/* A machine under hostile peers: whatever packets and streams come, its table holds, what it sends
 * is within its bounds and readable, and its own push/pull is accepted by another machine. Input:
 * records of kind (1 byte), length (2), bytes. */
#include "core/swim/swim.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

#define PACKET_MAX 4096

static void readable(struct oc_span p) {
    struct oc_ml_compound c;
    struct oc_span part;

    OC_CHECK(p.len > 0 && p.len <= PACKET_MAX && oc_ml_crc_peel(&p) == OC_OK);
    if (p.p[0] == OC_ML_COMPOUND) {
        OC_CHECK(oc_ml_compound_open(oc_span(p.p + 1, p.len - 1), &c) == OC_OK);
        while (oc_ml_compound_next(&c, &part) == 1) {
            OC_CHECK(part.len > 0 && part.p[0] != OC_ML_COMPOUND);
        }
        OC_CHECK(c.dropped == 0 && c.body.len == 0);
    }
}

static void drain(struct oc_swim *s) {
    const struct oc_swim_effect *e;

    while ((e = oc_swim_next(s)) != NULL) {
        if (e->kind == OC_SWIM_SEND) {
            readable(e->bytes);
        }
    }
}

static struct oc_swim *machine(const char *name, uint8_t host) {
    struct oc_swim_config c;

    oc_swim_config_default(&c);
    c.name = oc_span_str(name);
    c.addr = (struct oc_swim_addr){.ip = {10, 0, 0, host}, .len = 4, .port = 7000};
    c.incarnation = 10;
    c.seed = host;
    c.cluster = 1;
    c.max_members = 8;
    c.packet_max_bytes = PACKET_MAX;
    c.unpack_max_bytes = 1 << 16;
    c.queue_max_items = 16;
    c.queue_max_bytes = 1 << 14;
    c.effects_max = 64;
    struct oc_swim *s = oc_swim_new(&c, (struct oc_now){OC_NS_PER_S, OC_NS_PER_S});

    OC_CHECK(s != NULL);
    return s;
}

static void stream(struct oc_swim *s, struct oc_span bytes, struct oc_now now) {
    static const struct oc_ml_scan_limits limits = {1000, 1 << 16, 1 << 16};
    struct oc_ml_scan scan;
    struct oc_buf reply;
    struct oc_span user;
    uint64_t len;

    oc_ml_scan_init(&scan, &limits);
    if (oc_ml_scan(&scan, bytes, &len) != OC_OK) {
        len = bytes.len;
    }
    oc_buf_init(&reply, 1 << 20);
    (void)oc_swim_stream(s, oc_span(bytes.p, (size_t)len), OC_SPAN_LIT("state"), &reply, &user,
                         now);
    drain(s);
    (void)oc_swim_push_pull_reply(s, oc_span(bytes.p, (size_t)len), &user, now);
    oc_swim_stream_ack(s, oc_span(bytes.p, (size_t)len), now);
    oc_buf_done(&reply);
}

static void check(struct oc_swim *s, struct oc_now now) {
    struct oc_swim *other = machine("other", 9);
    struct oc_buf b;
    struct oc_span user;
    uint32_t live = 0;

    OC_CHECK(oc_swim_count(s) <= 8);
    for (uint32_t i = 0; i < oc_swim_count(s); i++) {
        const struct oc_swim_member *m = oc_swim_at(s, i);

        OC_CHECK(oc_swim_find(s, m->name) == m);
        OC_CHECK(m->incarnation <= OC_SWIM_INCARNATION_MAX);
        live += m->state == OC_ML_S_ALIVE || m->state == OC_ML_S_SUSPECT ? 1 : 0;
    }
    OC_CHECK(live == oc_swim_live(s));
    OC_CHECK(oc_swim_find(s, OC_SPAN_LIT("me"))->state == OC_ML_S_ALIVE);
    oc_buf_init(&b, 1 << 20);
    OC_CHECK(oc_swim_push_pull(s, NULL, true, OC_SPAN_LIT("state"), &b) == OC_OK);
    OC_CHECK(oc_swim_push_pull_reply(other, oc_buf_span(&b), &user, now) == OC_OK);
    OC_CHECK(oc_span_equal(user, OC_SPAN_LIT("state")));
    OC_CHECK(oc_swim_stats(other)->refused_form == 0);
    oc_buf_done(&b);
    oc_swim_free(other);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_swim_addr from = {.ip = {10, 0, 0, 7}, .len = 4, .port = 7000};
    struct oc_swim *s = machine("me", 1);
    struct oc_now now = {OC_NS_PER_S, OC_NS_PER_S};

    for (size_t at = 0; at + 3 <= size;) {
        size_t len = oc_load16(data + at + 1);
        uint8_t kind = data[at];

        at += 3;
        len = len < size - at ? len : size - at;
        now.mono_ns += (uint64_t)(kind >> 2) * 500 * OC_NS_PER_MS;
        if ((kind & 3) == 0) {
            stream(s, oc_span(data + at, len), now);
        } else {
            oc_swim_packet(s, (kind & 3) == 1 ? &from : NULL, oc_span(data + at, len), now);
        }
        drain(s);
        oc_swim_tick(s, now);
        drain(s);
        at += len;
    }
    check(s, now);
    oc_swim_free(s);
    return 0;
}
