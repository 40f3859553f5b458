/* The membership machine and the wire decoder under any sequence of replies. The input is a list of
 * steps: a byte that selects the action and the time that passes, a length byte, and a message. */
#include "base/check.h"
#include "base/clock.h"
#include "core/kv/member/machine.h"
#include "etcd/wire.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

enum action { TIMER, REPLY, WATCH, REPLY_ERROR, WATCH_ERROR, STOP, ACTION_COUNT = 8 };

struct run {
    struct oc_kv_membership machine;
    struct oc_kv_membership_effects fx;
    uint64_t now_ns;
    bool request_open, watch_open, fenced;
    enum oc_etcd_method method;
};

static void step(struct run *r, enum oc_kv_membership_event event,
                 const struct oc_etcd_reply *reply) {
    const struct oc_kv_membership *m = &r->machine;
    uint64_t epoch = m->self.epoch;

    oc_kv_membership_step(&r->machine, event, reply, r->now_ns, &r->fx);
    r->request_open &= !r->fx.cancel_request;
    r->watch_open &= !r->fx.cancel_watch;
    if (r->fx.send) {
        bool watch = r->fx.request.method == OC_ETCD_WATCH;
        struct oc_buf wire;

        OC_CHECK(!(watch ? r->watch_open : r->request_open));
        OC_CHECK(!r->fenced || r->fx.request.method == OC_ETCD_REVOKE);
        r->watch_open |= watch;
        r->request_open |= !watch;
        r->method = watch ? r->method : r->fx.request.method;
        oc_buf_init(&wire, 1 << 16);
        OC_CHECK(oc_etcd_encode(&r->fx.request, &wire) == 0);
        oc_buf_done(&wire);
    }
    r->fenced |= m->phase == OC_KV_PHASE_FENCED;
    OC_CHECK(r->fx.registered ? m->self.epoch > epoch : m->self.epoch == epoch);
    OC_CHECK(r->fenced || m->phase == OC_KV_PHASE_STOPPED || r->request_open ||
             r->fx.wake_ns != UINT64_MAX); /* it never gets stuck */
    if (oc_kv_membership_problem(m, r->now_ns) == NULL) {
        const struct oc_kv_member *self = oc_kv_member_view_by_node(&m->view, OC_SPAN_LIT("a"));

        OC_CHECK(!r->fenced && r->watch_open && self != NULL);
        OC_CHECK(self == oc_kv_member_view_by_incarnation(&m->view, &m->self.incarnation));
    }
}

/* The fuzzer cannot guess our random record and lease, so the value "=" stands for both. */
static void deliver(struct run *r, bool watch, bool fail, struct oc_span message) {
    struct oc_etcd_reply reply = {.code = -(int)(message.len % 16) - 1};
    struct oc_etcd_kv kvs[UINT8_MAX];
    struct oc_arena arena;

    oc_arena_init(&arena, 1 << 20);
    if (!fail) {
        reply = oc_etcd_decode(watch ? OC_ETCD_WATCH : r->method, message, &arena);
    }
    for (size_t i = 0; i < reply.kv_count; i++) {
        kvs[i] = reply.kvs[i];
        if (oc_span_equal(kvs[i].value, OC_SPAN_LIT("="))) {
            kvs[i].value = oc_kv_value_span(&r->machine.values[OC_KV_KEY_MEMBER]);
            kvs[i].lease = r->machine.lease;
        }
    }
    reply.kvs = kvs;
    r->request_open &= watch;
    r->watch_open &= !watch || reply.code == 0;
    step(r, watch ? OC_KV_MEMBERSHIP_WATCH : OC_KV_MEMBERSHIP_REPLY, &reply);
    oc_arena_done(&arena);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static const char *const nodes[] = {"a"};
    struct oc_kv_membership_config cfg = {.cluster_name = "c",
                                          .node_id = "a",
                                          .endpoint = "10.0.0.1:1",
                                          .catalog_nodes = nodes,
                                          .catalog_node_count = 1,
                                          .ttl_s = 30};
    struct run r = {0};
    struct oc_arena arena;

    oc_arena_init(&arena, 1u << 20);
    struct oc_span token = oc_etcd_decode_token(oc_span(data, size), &arena);
    OC_CHECK(token.len == 0 || memchr(token.p, '\n', token.len) == NULL);
    oc_arena_done(&arena);
    memset(cfg.key, 'a', OC_KV_KEY_DIGITS);
    oc_rng_init(&cfg.rng, 1);
    OC_CHECK(oc_kv_membership_init(&r.machine, &cfg, NULL) == 0);
    for (size_t at = 0; at + 2 <= size && at + 2 + data[at + 1] <= size; at += 2u + data[at + 1]) {
        enum action action = data[at] % ACTION_COUNT;
        struct oc_span message = oc_span(data + at + 2, data[at + 1]);

        r.now_ns += data[at] / ACTION_COUNT * OC_NS_PER_S;
        if ((action == REPLY || action == REPLY_ERROR) && r.request_open) {
            deliver(&r, false, action == REPLY_ERROR, message);
        } else if ((action == WATCH || action == WATCH_ERROR) && r.watch_open) {
            deliver(&r, true, action == WATCH_ERROR, message);
        } else if (action == STOP && r.machine.phase < OC_KV_PHASE_STOPPING) {
            step(&r, OC_KV_MEMBERSHIP_STOP, NULL);
        } else {
            step(&r, OC_KV_MEMBERSHIP_TIMER, NULL);
        }
    }
    oc_kv_membership_done(&r.machine);
    return 0;
}
