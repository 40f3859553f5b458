/* A real requester and a real source, with this file as their clock and network. The input decides
 * which message arrives next, and which is damaged, lost or late. It also forges the ranges of TCP
 * read requests. No wrong block may be sealed, the source may send only its blocks, and every hold
 * and ticket must end. */
#include <stdlib.h>

#include "base/log.h"
#include "input.h"
#include "core/kv/block/private.h"
#include "core/kv/request/requests.h"
#include "kv/transfer/fetch.h"
#include "kv/transfer/source.h"

#define BLOCKS      6u
#define BLOCK_BYTES 300u
#define POOL_BYTES  2048u
#define MOST        64u /* calls, connections, timers and messages of one input */

struct oc_kv_call {
    const struct oc_method *method; /* NULL once the source has seen it */
    const ProtobufCMessageDescriptor *reply_type;
    oc_kv_reply_fn fn; /* NULL once the requester has its result */
    void *arg, *user;
    uint8_t bytes[512]; /* the request, then the reply */
    size_t len;
    int code; /* OC_AGAIN while the source keeps it waiting */
};

struct oc_kv_ping {
    oc_kv_ping_fn fn; /* NULL once it has ended */
    void *arg;
};

struct oc_tcp {
    void (*connected)(void *arg, struct oc_tcp *tcp, const struct oc_error *err);
    const struct oc_tcp_events *events;
    void *user;
    uint8_t sent[700];
    size_t sent_len;
    bool wants_write, closed;
};

static struct world {
    uint64_t now_ns, random;
    struct oc_kv_call calls[MOST];
    struct oc_kv_ping pings[MOST];
    struct oc_tcp ends[2 * MOST]; /* a requester's, then the source's */
    struct oc_timer *timers[MOST];
    struct oc_letter *mail[16 * MOST];
    size_t call_count, ping_count, end_count, posted, delivered;
    struct oc_worker_slot acceptor;
    struct oc_kv_services services;
    bool lied; /* a message other than payload was damaged */
} w;

static const struct oc_kv_member member = {
    .node_id = "a", .endpoint = "127.0.0.1:1", .incarnation = {{1}}, .epoch = 1};

/* ---- the clock and the loop ---- */

struct oc_now oc_loop_now(struct oc_loop *loop) {
    (void)loop;
    return (struct oc_now){w.now_ns, 0};
}
uint64_t oc_random_seed(void) {
    return ++w.random;
}
void oc_loop_post(struct oc_loop *loop, struct oc_letter *letter) {
    (void)loop;
    w.mail[w.posted++ % OC_ARRAY_LEN(w.mail)] = letter;
}
void oc_timer_init(struct oc_timer *t, struct oc_loop *loop, void (*fn)(struct oc_timer *timer)) {
    *t = (struct oc_timer){.loop = loop, .fn = fn};
}
void oc_timer_stop(struct oc_timer *t) {
    if (t->slot != 0) {
        w.timers[t->slot - 1] = NULL;
    }
    t->slot = 0;
}
void oc_timer_done(struct oc_timer *t) {
    oc_timer_stop(t);
}
int oc_timer_start(struct oc_timer *t, uint64_t timeout_ms, uint64_t repeat_ms) {
    for (size_t i = 0; i < MOST && t->slot == 0; i++) {
        if (w.timers[i] == NULL) {
            w.timers[i] = t;
            t->slot = i + 1;
        }
    }
    t->due_ns = w.now_ns + timeout_ms * OC_NS_PER_MS;
    t->repeat_ms = repeat_ms;
    return t->slot != 0 ? 0 : OC_E_EXHAUSTED;
}

static void pass_time(uint64_t ms) {
    w.now_ns += ms * OC_NS_PER_MS;
    for (size_t i = 0; i < MOST; i++) {
        struct oc_timer *t = w.timers[i];

        if (t != NULL && t->due_ns <= w.now_ns) {
            if (t->repeat_ms == 0) {
                oc_timer_stop(t);
            }
            t->fn(t);
        }
    }
}

/* ---- membership and calls ---- */

bool oc_kv_members_admits(const struct oc_kv_members *m) {
    return m == NULL;
}
const struct oc_kv_member *oc_kv_members_self(const struct oc_kv_members *m) {
    (void)m;
    return &member;
}
const struct oc_kv_member *oc_kv_members_by_incarnation(const struct oc_kv_members *m,
                                                        const struct oc_kv_uuid *incarnation) {
    (void)m;
    return oc_kv_uuid_equal(incarnation, &member.incarnation) ? &member : NULL;
}
const struct oc_kv_member *oc_kv_members_by_node(const struct oc_kv_members *m,
                                                 const char *node_id) {
    (void)m, (void)node_id;
    return &member;
}
size_t oc_kv_members_count(const struct oc_kv_members *m) {
    return m == NULL;
}
const struct oc_kv_member *oc_kv_members_next(const struct oc_kv_members *m, size_t *at) {
    (void)m;
    return (*at)++ == 0 ? &member : NULL;
}
void oc_kv_catalog_reject(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                          struct oc_span hash, const struct oc_kv_candidate *candidate) {
    OC_CHECK(c == NULL && ns != NULL && hash.len == 1 && candidate->sequence == hash.p[0] + 1u);
}
int oc_kv_call_start(struct oc_kv_calls *c, const struct oc_kv_member *to, const char *path,
                     const ProtobufCMessage *request, const ProtobufCMessageDescriptor *reply_type,
                     oc_kv_reply_fn fn, void *arg, struct oc_kv_call **ret) {
    const struct oc_method *method = oc_kv_source_methods;

    if (c != NULL || to == NULL || w.call_count == MOST) {
        return OC_E_EXHAUSTED;
    }
    while (strcmp(method->path, path) != 0) {
        method++;
    }
    *ret = &w.calls[w.call_count++];
    **ret = (struct oc_kv_call){.method = method, .reply_type = reply_type, .fn = fn, .arg = arg};
    (*ret)->len = protobuf_c_message_pack(request, (*ret)->bytes);
    return 0;
}
void oc_kv_call_drop(struct oc_kv_call *call) {
    call->fn = NULL;
}
int oc_kv_ping_start(struct oc_kv_calls *c, const struct oc_kv_member *to, oc_kv_ping_fn fn,
                     void *arg, struct oc_kv_ping **ret) {
    if (c != NULL || to == NULL || w.ping_count == MOST) {
        return OC_E_EXHAUSTED;
    }
    *ret = &w.pings[w.ping_count++];
    **ret = (struct oc_kv_ping){fn, arg};
    return 0;
}
void oc_kv_ping_drop(struct oc_kv_ping *ping) {
    ping->fn = NULL;
}
static void answer_ping(struct oc_kv_ping *ping, uint8_t rtt_ms) {
    if (ping->fn != NULL) {
        ping->fn(ping->arg, OC_AGAIN, rtt_ms * OC_NS_PER_MS);
        OC_TAKE(ping->fn)(ping->arg, rtt_ms % 2 == 0 ? 0 : OC_E_DEADLINE, 0);
    }
}

/* Both ends of a call share one struct. */
void oc_call_set_user(struct oc_call *call, void *user) {
    ((struct oc_kv_call *)(void *)call)->user = user;
}
void *oc_call_user(const struct oc_call *call) {
    return ((const struct oc_kv_call *)(const void *)call)->user;
}
bool oc_call_finished(const struct oc_call *call) {
    return ((const struct oc_kv_call *)(const void *)call)->code != OC_AGAIN;
}
void oc_kv_refuse(struct oc_call *call, int code, const char *text) {
    OC_CHECK(code < 0 && text != NULL && !oc_call_finished(call));
    ((struct oc_kv_call *)(void *)call)->code = code;
}
void oc_kv_reply(struct oc_call *call, const ProtobufCMessage *reply) {
    struct oc_kv_call *c = (void *)call;

    OC_CHECK(c->code == OC_AGAIN);
    c->code = 0;
    c->len = protobuf_c_message_pack(reply, c->bytes);
}
struct oc_rpc_worker *oc_call_worker(const struct oc_call *call) {
    (void)call; /* there is one */
    return NULL;
}
void *oc_rpc_worker_user(const struct oc_rpc_worker *worker) {
    (void)worker;
    return &w.services;
}
void oc_kv_serve(struct oc_call *call, struct oc_span message,
                 const ProtobufCMessageDescriptor *request_type,
                 void (*handle)(struct oc_call *call, const struct oc_kv_services *services,
                                const ProtobufCMessage *request)) {
    struct oc_kv_call *c = (void *)call;
    ProtobufCMessage *request =
        protobuf_c_message_unpack(request_type, NULL, message.len, message.p);

    c->code = request != NULL ? OC_AGAIN : OC_E_INVALID;
    if (request != NULL) {
        handle(call, &w.services, request);
        protobuf_c_message_free_unpacked(request, NULL);
    }
    OC_CHECK((c->code == OC_AGAIN) == (c->user != NULL));
}

/* Moves a call one step on. If it is `lost`, the requester gives up, and it may still arrive. */
static void step_call(struct oc_kv_call *call, struct oc_span *in, bool lost) {
    w.lied |= patch(in, call->bytes, call->len);
    if (call->method != NULL && !lost) {
        OC_TAKE(call->method)->message((void *)call, oc_span(call->bytes, call->len));
    } else if (call->fn != NULL && (lost || call->code != OC_AGAIN)) {
        ProtobufCMessage *reply =
            lost || call->code != 0
                ? NULL
                : protobuf_c_message_unpack(call->reply_type, NULL, call->len, call->bytes);
        int code = lost                               ? OC_E_DEADLINE
                   : call->code != 0 || reply != NULL ? call->code
                                                      : OC_E_INTERNAL;

        OC_TAKE(call->fn)(call->arg, code, reply);
        protobuf_c_message_free_unpacked(reply, NULL);
    }
}

/* ---- TCP ---- */

int oc_listener_open(struct oc_loop *loop, const struct oc_listener_config *cfg,
                     struct oc_listener **ret, struct oc_error *err) {
    (void)loop, (void)err;
    w.acceptor = cfg->workers[0];
    *ret = (void *)&w.acceptor;
    return 0;
}
uint16_t oc_listener_port(const struct oc_listener *l) {
    return l != NULL;
}
void oc_listener_close(struct oc_listener *l) {
    (void)l;
}
int oc_tcp_connect(struct oc_loop *loop, const char *addr, uint64_t timeout_ms,
                   void (*fn)(void *arg, struct oc_tcp *tcp_or_null, const struct oc_error *err),
                   void *arg, struct oc_connect **ret) {
    (void)loop, (void)addr, (void)timeout_ms;
    if (w.end_count == OC_ARRAY_LEN(w.ends)) {
        return OC_E_EXHAUSTED;
    }
    w.ends[w.end_count] = (struct oc_tcp){.connected = fn, .user = arg};
    *ret = (void *)&w.ends[w.end_count];
    w.end_count += 2;
    return 0;
}
int oc_tcp_secure(struct oc_tcp *tcp, struct oc_tls *tls, const char *server_name) {
    (void)tcp, (void)tls, (void)server_name;
    abort(); /* there is no TLS here, nor in the next four */
}
const char *oc_tcp_tls_error(const struct oc_tcp *tcp) {
    (void)tcp;
    abort();
}
const char *oc_tcp_peer(struct oc_tcp *tcp) {
    (void)tcp;
    abort();
}
bool oc_tcp_peer_is(struct oc_tcp *tcp, const char *name) {
    (void)tcp, (void)name;
    abort();
}
bool oc_call_peer_is(const struct oc_call *call, const char *name) {
    (void)call, (void)name;
    return true;
}
void oc_tcp_connect_cancel(struct oc_connect *c) {
    ((struct oc_tcp *)(void *)c)->connected = NULL;
}
void oc_tcp_set_user(struct oc_tcp *tcp, const struct oc_tcp_events *events, void *user) {
    tcp->events = events;
    tcp->user = user;
}
void oc_tcp_read_start(struct oc_tcp *tcp) {
    (void)tcp;
}
uint64_t oc_tcp_untaken(struct oc_tcp *tcp) {
    return tcp->sent_len;
}
unsigned oc_tcp_short_ack_ms(void) {
    return 5;
}
void oc_tcp_shorten_timers(struct oc_tcp *tcp, unsigned own_ack_ms, unsigned peer_ack_ms) {
    (void)tcp, (void)own_ack_ms, (void)peer_ack_ms;
}
int64_t oc_tcp_try_sendfile(struct oc_tcp *tcp, int fd, uint64_t offset, size_t len) {
    (void)tcp, (void)fd, (void)offset, (void)len;
    abort(); /* the whole pool is too small to be lent */
}
void oc_tcp_want_write(struct oc_tcp *tcp) {
    tcp->wants_write = true;
}
void oc_tcp_close(struct oc_tcp *tcp, bool reset) {
    (void)reset;
    tcp->closed = true;
}
int64_t oc_tcp_try_writev(struct oc_tcp *tcp, const struct iovec *iov, int iov_count) {
    size_t room = sizeof tcp->sent - tcp->sent_len, n = iov->iov_len < room ? iov->iov_len : room;

    OC_CHECK(iov_count > 0 && iov->iov_len > 0 && !tcp->closed);
    memcpy(tcp->sent + tcp->sent_len, iov->iov_base, n);
    tcp->sent_len += n;
    if ((tcp - w.ends) % 2 == 1) { /* free memory has zeros, and no block has any */
        OC_CHECK(memchr(iov->iov_base, 0, iov->iov_len) == NULL);
    }
    return (int64_t)n;
}

static void step_end(size_t i, struct oc_span *in, bool lost) {
    struct oc_tcp *end = &w.ends[i], *other = &w.ends[i ^ 1];

    if (end->connected != NULL) {
        w.acceptor.accepted(w.acceptor.user, other);
        OC_TAKE(end->connected)(end->user, end, NULL);
    } else if (end->events == NULL) {
        return;
    } else if (end->closed) {
        OC_TAKE(end->events)->closed(end->user);
    } else if (lost) {
        end->events->ended(end->user, OC_E_UNAVAILABLE);
    } else if (other->sent_len > 0) {
        size_t n = other->sent_len - take_byte(in) % other->sent_len;

        (void)patch(in, other->sent, n); /* the checksum has to catch this */
        end->events->read(end->user, oc_span(other->sent, n));
        memmove(other->sent, other->sent + n, other->sent_len -= n);
    } else if (end->wants_write) {
        end->wants_write = false;
        end->events->drained(end->user);
    }
}

/* Replaces all that follows the token of a read request that is on its way. */
static void forge_read(struct oc_tcp *requester, struct oc_span *in) {
    const size_t from = offsetof(struct oc_kv_read_request, first);
    struct oc_span bytes = take_bytes(in, sizeof(struct oc_kv_read_request) - from);

    if (requester->sent_len == sizeof(struct oc_kv_read_request) && bytes.len > 0) {
        memcpy(requester->sent + from, bytes.p, bytes.len);
    }
}

static void deliver_mail(void) {
    while (w.delivered < w.posted) {
        struct oc_letter *letter = w.mail[w.delivered++ % OC_ARRAY_LEN(w.mail)];

        letter->fn(letter);
    }
}

/* ---- the two managers ---- */

static const uint8_t lengths[BLOCKS] = {1, 1, 1, 1, 1, 1}, hashes[BLOCKS] = {0, 1, 2, 3, 4, 5};

struct side {
    uint8_t memory[POOL_BYTES];
    struct oc_shm pool;
    struct oc_kv_store store;
    struct oc_kv_namespace *ns;
    struct oc_kv_tcp tcp;
    struct oc_kv_transfer transfer;
};

static void side_open(struct side *s) {
    static struct oc_metrics *metrics;

    OC_CHECK(metrics != NULL || oc_kv_transfer_metrics_new(&metrics) == 0);
    *s = (struct side){
        .pool = {s->memory, POOL_BYTES, -1},
        .tcp = {.pool = &s->pool, .metrics = metrics, .retry_ms = 3000, .thread_count = 7},
        .transfer = {.store = &s->store,
                     .tcp = &s->tcp,
                     .transports = {&s->tcp.transport},
                     .metrics = metrics,
                     .timeout_ns = 20 * OC_NS_PER_S,
                     .limits = {100, 3000, 500}}};
    OC_CHECK(oc_kv_store_init(&s->store, POOL_BYTES, 1) == 0 &&
             oc_kv_tcp_open(&s->tcp, "", MOST, NULL) == 0);
    OC_CHECK(oc_kv_namespace_ref(&s->store, &(struct oc_kv_digest){{7}}, (uint64_t[]){100, 200}, 2,
                                 &s->ns, NULL) == 0);
}

static void side_close(struct side *s) {
    for (size_t i = 0; i < BLOCKS && !w.lied; i++) {
        const struct oc_kv_block *b = oc_kv_store_find(&s->store, s->ns, oc_span(hashes + i, 1));

        for (size_t at = 0; b != NULL && at < BLOCK_BYTES; at++) {
            OC_CHECK(s->memory[b->extent.offset + at] == i + 1);
        }
    }
    oc_kv_namespace_unref(&s->store, s->ns);
    oc_kv_store_done(&s->store); /* checks that no reference is left */
    oc_kv_tcp_done(&s->tcp);
}

static void save_blocks(struct side *s) {
    for (size_t i = 0; i < BLOCKS; i++) {
        struct oc_kv_block *b = oc_kv_block_new(&s->store, s->ns, oc_span(hashes + i, 1));
        uint8_t *bytes = memset(s->memory + b->extent.offset, (int)i + 1, BLOCK_BYTES);

        b->crcs[0] = oc_crc32c(0, bytes, 100);
        b->crcs[1] = oc_crc32c(0, bytes + 100, 200);
        oc_kv_block_unref(&s->store, oc_kv_block_seal(&s->store, b));
    }
}

static void start_fetch(struct oc_kv_fetcher *fetcher, struct oc_kv_namespace *ns, size_t first,
                        unsigned stripes) {
    struct oc_kv_plan plan = {.owner = member.incarnation,
                              .keys = {lengths, hashes + first, BLOCKS - first},
                              .stripes = stripes,
                              .last = oc_span(hashes + BLOCKS - 1, 1)};
    struct oc_kv_fetch *fetch;

    for (size_t i = first; i < BLOCKS; i++) {
        plan.sequences[i - first] = i + 1;
    }
    (void)oc_kv_fetch_start(fetcher, ns, &plan, &fetch); /* a full budget is a valid outcome */
}

static struct oc_kv_fetch_waiter waiters[BLOCKS];

static void on_ended(struct oc_kv_fetch_waiter *waiter) {
    OC_CHECK(waiter->arrived == 0 || oc_kv_block_hash(waiter->blocks[0]).p[0] == waiter - waiters);
    oc_kv_fetch_leave(w.services.fetcher, waiter);
}

/* Starts or stops waiting for one block. */
static void toggle_waiter(struct oc_kv_fetcher *fetcher, struct oc_kv_namespace *ns, size_t i) {
    static struct oc_kv_block *blocks[BLOCKS];
    size_t index;
    struct oc_kv_fetch *fetch = oc_kv_fetch_find(fetcher, ns, oc_span(hashes + i, 1), &index);

    if (waiters[i].fetch != NULL) {
        oc_kv_fetch_leave(fetcher, &waiters[i]);
    } else if (fetch != NULL) {
        waiters[i] = (struct oc_kv_fetch_waiter){
            .first = index, .count = 1, .blocks = blocks + i, .ended = on_ended};
        oc_kv_fetch_join(fetch, &waiters[i]);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct side requester, owner;
    struct oc_span in = oc_span(data, size);
    struct oc_kv_fetcher fetcher;
    struct oc_kv_source source;
    struct oc_kv_requests requests;

    oc_log_set_level(OC_LOG_ERROR);
    w = (struct world){.services = {.source = &source, .fetcher = &fetcher}};
    side_open(&requester);
    side_open(&owner); /* last, so that it accepts the connections */
    save_blocks(&owner);
    oc_kv_source_init(&source, &owner.transfer, POOL_BYTES - 512);
    oc_kv_fetcher_init(&fetcher, &requester.transfer);
    /* The pool is too small for an allocation to pause, so nothing needs a driver. */
    oc_kv_requests_init(&requests, NULL, &requester.store, (struct oc_kv_queue_config){0});
    fetcher.tier.ops = &(struct oc_kv_tier_ops){.source = OC_KV_FROM_PEER};
    oc_kv_requests_add_tier(&requests, &fetcher.tier);
    while (in.len > 0) {
        uint8_t op = take_byte(&in) % 8, arg = take_byte(&in);

        if (op == 0) {
            start_fetch(&fetcher, requester.ns, arg % BLOCKS, arg / BLOCKS % 8);
        } else if (op <= 2 && w.call_count > 0) {
            step_call(&w.calls[w.call_count - 1 - arg % w.call_count], &in, op == 2);
        } else if (op <= 5 && w.end_count > 0) {
            step_end(arg % w.end_count, &in, op == 5);
        } else if (op == 6) {
            pass_time(arg * UINT64_C(20));
        } else if (op == 7 && arg < 32) {
            oc_kv_store_clear(&owner.store);
        } else if (op == 7 && arg < 96) {
            toggle_waiter(&fetcher, requester.ns, arg % BLOCKS);
        } else if (op == 7 && arg < 128 && waiters[arg % BLOCKS].fetch != NULL) {
            oc_kv_fetch_replace(waiters[arg % BLOCKS].fetch);
        } else if (op == 7 && arg < 160 && w.ping_count > 0) {
            answer_ping(&w.pings[w.ping_count - 1 - arg % w.ping_count], take_byte(&in));
        } else if (op == 7 && arg >= 224) {
            forge_read(&w.ends[2 * (arg % MOST)], &in);
        } else if (op == 7) {
            pass_time(OC_PULSE_TICK_MS);
        }
        deliver_mail();
    }
    for (size_t i = 0; i < BLOCKS; i++) {
        if (waiters[i].fetch != NULL) {
            oc_kv_fetch_leave(&fetcher, &waiters[i]);
        }
    }
    oc_kv_fetcher_stop(&fetcher);
    for (size_t i = 0; i < 3 * w.end_count; i++) {
        step_end(i % w.end_count, &in, true);
    }
    deliver_mail();
    for (size_t i = 0; i < 2 * MOST && source.windows.hold_count + source.queue.count > 0; i++) {
        pass_time(5000); /* a request that waited may be granted, and then becomes an orphan */
    }
    deliver_mail();
    OC_CHECK(source.windows.hold_count == 0 && owner.store.stats.referenced_bytes == 0);
    oc_kv_source_done(&source);
    oc_kv_fetcher_done(&fetcher);
    OC_CHECK(requests.running_fills == 0 && requests.arrivals.count == 0);
    oc_kv_requests_done(&requests);
    side_close(&requester);
    side_close(&owner);
    return 0;
}
