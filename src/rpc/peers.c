/* Peers: which of them exist is up to the user; calls to them, their repeats, and what their ends
 * mean to the breaker. */
#include "rpc/peers.h"

#include <inttypes.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/clock.h"

#define RETRY_FIRST_MS 20u
#define SWEEP_MS       1000u
#define CALLS_KEPT     256u
#define PEERS_MAX      65536u
/* A key: the lengths of id and address, both with a zero byte after them, and the incarnation. */
#define KEY_HEADER (2 * sizeof(uint16_t))
#define KEY_MAX    (KEY_HEADER + 2 + OC_PEER_KEY_BYTES)

struct oc_peer_call {
    struct oc_list link;
    struct oc_peer *peer;
    struct oc_peer_request rq;
    struct oc_client_call *call; /* NULL: between two attempts */
    struct oc_timer retry;
    uint64_t progress_ns;
    unsigned attempts;
    bool dropped, patient, probe;
    bool fresh_channel; /* not one that was failing already */
    bool sent_more;     /* than the first message */
    bool stalled;
    bool rejected; /* the peer has refused our tokens, before it began the call */
};

static uint64_t now_ns(const struct oc_peers *p) {
    return oc_loop_now(p->cfg.loop).mono_ns;
}

/* ---- members ---- */

static size_t key_append(uint8_t *key, size_t at, struct oc_span bytes) {
    if (bytes.len > 0) {
        memcpy(key + at, bytes.p, bytes.len);
    }
    return at + bytes.len;
}

static struct oc_span key_write(uint8_t key[KEY_MAX], struct oc_span id, struct oc_span addr,
                                struct oc_span incarnation) {
    const uint16_t lengths[] = {(uint16_t)id.len, (uint16_t)addr.len};
    size_t at = key_append(key, 0, oc_span(lengths, sizeof lengths));

    at = key_append(key, at, id);
    key[at++] = 0;
    at = key_append(key, at, addr);
    key[at++] = 0;
    return oc_span(key, key_append(key, at, incarnation));
}

static struct oc_peer *peer_new(struct oc_peers *p, struct oc_span key, size_t id_len,
                                size_t incarnation_len) {
    struct oc_peer *peer = (struct oc_peer *)calloc(1, sizeof *peer + key.len);

    if (peer == NULL) {
        return NULL;
    }
    peer->peers = p;
    peer->key = oc_span(memcpy(peer + 1, key.p, key.len), key.len);
    peer->id = (const char *)peer->key.p + KEY_HEADER;
    peer->addr = peer->id + id_len + 1;
    peer->incarnation = oc_span(peer->key.p + key.len - incarnation_len, incarnation_len);
    peer->stats = oc_peer_stats_ref(p->cfg.board, peer->id);
    if (peer->stats == NULL || oc_map_put(&p->live, peer->key, peer, NULL) != 0) {
        oc_peer_stats_unref(p->cfg.board, peer->stats);
        free(peer);
        return NULL;
    }
    oc_list_push_back(&p->all, &peer->link);
    p->count++;
    return peer;
}

static void peer_free(struct oc_peer *peer) {
    struct oc_peers *p = peer->peers;

    oc_list_remove(&peer->link);
    p->count--;
    oc_peer_stats_unref(p->cfg.board, peer->stats);
    free(peer->tls_name);
    free(peer);
}

static void channel_freed(void *arg) {
    struct oc_peer *peer = (struct oc_peer *)arg;

    atomic_fetch_sub(&peer->stats->connections, 1);
    if (--peer->closing == 0) {
        peer_free(peer);
    }
}

/* After its last call, once it is gone. */
static void peer_check(struct oc_peer *peer) {
    if (!peer->gone || peer->calls > 0 || peer->closing > 0) {
        return;
    }
    for (unsigned i = 0; i < OC_ARRAY_LEN(peer->channels); i++) {
        peer->closing += peer->channels[i] != NULL;
    }
    if (peer->closing == 0) {
        peer_free(peer);
        return;
    }
    for (unsigned i = 0; i < OC_ARRAY_LEN(peer->channels); i++) {
        if (peer->channels[i] != NULL) {
            oc_channel_free(OC_TAKE(peer->channels[i]), channel_freed, peer);
        }
    }
}

struct oc_peer *oc_peers_find(struct oc_peers *p, struct oc_span id, struct oc_span addr,
                              struct oc_span incarnation) {
    uint8_t bytes[KEY_MAX];

    if (p->closed || id.len + addr.len + incarnation.len > OC_PEER_KEY_BYTES) {
        return NULL;
    }
    struct oc_span key = key_write(bytes, id, addr, incarnation);
    struct oc_peer *peer = (struct oc_peer *)oc_map_find(&p->live, key);

    return peer != NULL ? peer : peer_new(p, key, id.len, incarnation.len);
}

void oc_peer_retire(struct oc_peer *peer) {
    OC_CHECK(oc_map_remove(&peer->peers->live, peer->key) == peer);
    peer->gone = true;
    peer_check(peer);
}

void oc_peers_retain(struct oc_peers *p, bool (*keep)(void *arg, const struct oc_peer *peer),
                     void *arg) {
    oc_list_each_safe (it, tmp, &p->all) {
        struct oc_peer *peer = OC_CONTAINER(it, struct oc_peer, link);

        if (!peer->gone && !keep(arg, peer)) {
            oc_peer_retire(peer);
        }
    }
}

/* A pause after failures is over as well when the breaker is as new. */
static void retry_channels(struct oc_peer *peer) {
    unsigned renewed = atomic_load_explicit(&peer->stats->renewed, memory_order_relaxed);

    if (peer->renewed == renewed) {
        return;
    }
    peer->renewed = renewed;
    for (unsigned i = 0; i < OC_ARRAY_LEN(peer->channels); i++) {
        if (peer->channels[i] != NULL) {
            oc_channel_retry(peer->channels[i]);
        }
    }
}

static bool find_fallback(void *arg, struct oc_fallback *ret) {
    const struct oc_peer *peer = arg;

    return oc_peer_board_fallback(peer->peers->cfg.board, oc_span_str(peer->id), ret);
}

static void prefer_fallback(void *arg, bool fallback) {
    const struct oc_peer *peer = arg;

    oc_peer_board_prefer(peer->peers->cfg.board, oc_span_str(peer->id), fallback);
}

static unsigned choose_channel(struct oc_peer *peer, const struct oc_peer_request *rq) {
    uint64_t turn_ns = now_ns(peer->peers);

    /* Calls of one turn share a connection, and with it a system call each way. */
    peer->next += !rq->same_channel && peer->turn_ns != turn_ns;
    peer->turn_ns = turn_ns;
    return peer->next % peer->peers->cfg.channels;
}

static struct oc_channel *channel_of(struct oc_peer *peer, const struct oc_peer_request *rq) {
    struct oc_peers *p = peer->peers;

    retry_channels(peer);
    struct oc_channel **slot = &peer->channels[choose_channel(peer, rq)];
    if (*slot != NULL) {
        return *slot;
    }
    struct oc_channel_config cfg = p->cfg.channel;

    cfg.addr = peer->addr;
    cfg.fallback = (struct oc_channel_fallback){find_fallback, prefer_fallback, peer};
    cfg.tls_server_name = peer->tls_name;
    if (p->cfg.incarnation_header != NULL) {
        unsigned at = 0;

        while (at + 1 < OC_CHANNEL_METADATA && cfg.metadata[at].name != NULL) {
            at++;
        }
        cfg.metadata[at] = (struct oc_metadata){p->cfg.incarnation_header, peer->incarnation};
    }
    if (oc_channel_new(p->cfg.loop, &cfg, slot, NULL) == 0) {
        atomic_store(&peer->stats->named, oc_channel_named(*slot));
        atomic_fetch_add(&peer->stats->connections, 1);
    }
    return *slot;
}

/* ---- calls ---- */

static void call_free(struct oc_peer_call *pc) {
    struct oc_peer *peer = pc->peer;
    struct oc_peers *p = peer->peers;

    oc_timer_done(&pc->retry);
    oc_list_remove(&pc->link);
    oc_pool_put(&p->pool, pc);
    p->call_count--;
    peer->calls--;
    peer_check(peer);
}

static void on_headers(struct oc_client_call *call) {
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_client_call_user(call);

    pc->progress_ns = now_ns(pc->peer->peers);
    if (!pc->dropped && pc->rq.events->headers != NULL) {
        pc->rq.events->headers(pc->rq.user, pc);
    }
}

static void on_message(struct oc_client_call *call, struct oc_span message) {
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_client_call_user(call);

    if (!pc->dropped) {
        pc->rq.events->message(pc->rq.user, message);
    }
}

static void on_piece(struct oc_client_call *call, struct oc_span bytes, uint64_t message_len,
                     bool begin, bool end) {
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_client_call_user(call);

    pc->progress_ns = now_ns(pc->peer->peers);
    if (!pc->dropped) {
        pc->rq.events->piece(pc->rq.user, bytes, message_len, begin, end);
    }
}

static void on_writable(struct oc_client_call *call) {
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_client_call_user(call);

    pc->progress_ns = now_ns(pc->peer->peers);
    if (!pc->dropped && pc->rq.events->writable != NULL) {
        pc->rq.events->writable(pc->rq.user);
    }
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message);
static const struct oc_client_events piece_events = {
    .headers = on_headers, .piece = on_piece, .writable = on_writable, .closed = on_closed};
static const struct oc_client_events message_events = {
    .headers = on_headers, .message = on_message, .writable = on_writable, .closed = on_closed};

#define DECIMAL_MAX 10u

static struct oc_span decimal(char text[DECIMAL_MAX], uint32_t v) {
    size_t at = DECIMAL_MAX;

    do {
        text[--at] = (char)('0' + v % 10);
        v /= 10;
    } while (v > 0);
    return oc_span(text + at, DECIMAL_MAX - at);
}

static int begin(struct oc_peer_call *pc) {
    struct oc_peers *p = pc->peer->peers;
    struct oc_channel *ch = channel_of(pc->peer, &pc->rq);
    struct oc_metadata md[OC_PEER_METADATA + 1];
    char hops[DECIMAL_MAX];
    unsigned n = 0;
    uint64_t left_ms = pc->rq.unary ? p->cfg.unary_ms : 0;

    if (ch == NULL) {
        return OC_E_EXHAUSTED;
    }
    if (pc->rq.deadline_ns != UINT64_MAX) {
        uint64_t now = now_ns(p);

        left_ms = pc->rq.deadline_ns > now ? (pc->rq.deadline_ns - now) / OC_NS_PER_MS : 0;
        left_ms += left_ms == 0;
    }
    if (p->cfg.hop_header != NULL) {
        md[n++] = (struct oc_metadata){p->cfg.hop_header, decimal(hops, pc->rq.hops + 1)};
    }
    for (unsigned i = 0; i < pc->rq.metadata_count; i++) {
        md[n++] = pc->rq.metadata[i];
    }
    pc->fresh_channel = oc_channel_state(ch) != OC_CHANNEL_FAILING;
    pc->progress_ns = now_ns(p);
    int r = oc_client_call_new(ch, pc->rq.path,
                               pc->rq.events->piece != NULL ? &piece_events : &message_events, pc,
                               left_ms, md, n, &pc->call);
    if (r != 0) {
        return r;
    }
    pc->attempts++;
    if (pc->rq.wide) {
        (void)oc_client_call_set_window(pc->call, p->cfg.channel.stream_window);
    }
    if (pc->rq.whole) {
        (void)oc_client_call_send_copy(pc->call, pc->rq.first);
        oc_client_call_half_close(pc->call);
    } else if (pc->rq.first.len > 0) {
        (void)oc_client_call_send_copy(pc->call, pc->rq.first);
    }
    return 0;
}

/* The end of a call for its owner. */
static void tell(struct oc_peer_call *pc, int code, struct oc_span text) {
    const struct oc_peer_events *events = pc->rq.events;
    void *user = pc->rq.user;
    bool dropped = pc->dropped;

    pc->dropped = true;
    if (!dropped) {
        events->closed(user, code, text);
    }
}

static void tell_unreached(struct oc_peer_call *pc, int code, struct oc_span why) {
    static const char prefix[] = "connection error: ";
    char text[512];

    if (oc_span_starts_with(why, OC_SPAN_LIT(prefix))) {
        why = oc_span(why.p + sizeof prefix - 1, why.len - (sizeof prefix - 1));
    }
    (void)snprintf(text, sizeof text, "node '%s' at %s did not answer (%.*s)", pc->peer->id,
                   pc->peer->addr, why.len < 300 ? (int)why.len : 300, (const char *)why.p);
    tell(pc, code, oc_span_str(text));
}

static void tell_waited(struct oc_peer_call *pc, const char *what, uint64_t ms) {
    char why[64];

    (void)snprintf(why, sizeof why, "%s for %g s", what, (double)ms / 1000);
    tell_unreached(pc, OC_E_UNAVAILABLE, oc_span_str(why));
}

static void on_retry(struct oc_timer *timer) {
    struct oc_peer_call *pc = OC_CONTAINER(timer, struct oc_peer_call, retry);

    if (pc->sent_more) { /* meanwhile: what was sent is not kept */
        tell_unreached(pc, OC_E_UNAVAILABLE, OC_SPAN_LIT("connection failed"));
        call_free(pc);
        return;
    }
    int r = pc->peer->peers->closed ? OC_E_UNAVAILABLE : begin(pc);
    if (r != 0) {
        tell_unreached(pc, r, oc_span_str(oc_err_name(r)));
        call_free(pc);
    }
}

uint64_t oc_peer_pause_ms(struct oc_rng *rng, unsigned attempts) {
    uint64_t most = (uint64_t)RETRY_FIRST_MS << (2 * (attempts - 1));

    return most / 2 + oc_rng_below(rng, most);
}

static bool retry_later(struct oc_peer_call *pc) {
    struct oc_peers *p = pc->peer->peers;
    uint64_t ms = oc_peer_pause_ms(&p->rng, pc->attempts);

    if (pc->attempts > p->cfg.retries || pc->rq.once || pc->sent_more || p->closed ||
        pc->peer->gone ||
        (pc->rq.deadline_ns != UINT64_MAX && now_ns(p) + ms * OC_NS_PER_MS >= pc->rq.deadline_ns) ||
        oc_timer_start(&pc->retry, ms, 0) != 0) {
        return false;
    }
    atomic_fetch_add(&pc->peer->stats->retries, 1);
    return true;
}

/* False: the member is to be left alone. */
static bool tell_breaker(struct oc_peer_call *pc, enum oc_peer_end end) {
    struct oc_peers *p = pc->peer->peers;
    bool probe = pc->probe;

    if (!p->cfg.breaker || pc->peer->session != 0) {
        return true;
    }
    pc->probe = false;
    end = pc->peer->gone ? OC_PEER_UNKNOWN : end; /* it says nothing of who has its id now */
    return oc_peer_stats_ended(p->cfg.board, pc->peer->stats, end, now_ns(p), probe);
}

static void resolve_again(const struct oc_peer *peer) {
    for (unsigned i = 0; i < OC_ARRAY_LEN(peer->channels); i++) {
        if (peer->channels[i] != NULL && oc_channel_named(peer->channels[i])) {
            oc_channel_reconnect(peer->channels[i]);
        }
    }
}

static void on_closed(struct oc_client_call *call, int code, struct oc_span message) {
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_client_call_user(call);
    const struct oc_peers_config *cfg = &pc->peer->peers->cfg;
    bool answered = oc_client_call_answered(call);
    bool unprocessed = oc_client_call_unprocessed(call);

    /* A refusal by another node is immediate, so the breaker would save no time. */
    bool failed = code == OC_E_UNAVAILABLE && (pc->fresh_channel || !unprocessed) &&
                  !oc_client_call_misdirected(call);
    bool goes_on = tell_breaker(pc, answered ? OC_PEER_WORKED
                                    : failed ? OC_PEER_FAILED
                                             : OC_PEER_UNKNOWN);
    if (goes_on && !pc->dropped && !answered && unprocessed && code == OC_E_UNAVAILABLE &&
        retry_later(pc)) {
        pc->call = NULL;
        return;
    }
    if (cfg->resolve_on_refusal && (code == OC_E_PRECONDITION || code == OC_E_UNIMPLEMENTED)) {
        resolve_again(pc->peer);
    }
    if (answered && code == OC_E_UNAUTHENTICATED && cfg->hide_unauthenticated) {
        if (cfg->channel.auth != NULL) {
            oc_auth_note_rejected(cfg->channel.auth);
        }
        pc->rejected = true;
        /* A user that watches the peer will find it down, and can then ask another. */
        tell_unreached(
            pc, pc->peer->session != 0 ? OC_E_UNAVAILABLE : OC_E_INTERNAL,
            OC_SPAN_LIT("it rejects this node's token: use the same token file on all nodes"));
    } else if (answered) {
        if (code == 0 && !pc->dropped && pc->rq.events->headers != NULL) {
            pc->rq.events->headers(pc->rq.user, pc);
        }
        tell(pc, code, message);
    } else if (pc->stalled) {
        tell_waited(pc, "it made no progress", cfg->stall_ms);
    } else if (code == OC_E_DEADLINE && pc->rq.deadline_ns == UINT64_MAX) {
        tell_waited(pc, "no answer", cfg->unary_ms);
    } else {
        tell_unreached(
            pc, code == OC_E_CANCELLED || code == OC_E_INTERNAL ? OC_E_UNAVAILABLE : code, message);
    }
    call_free(pc);
}

int oc_peer_call_new(struct oc_peer *peer, const struct oc_peer_request *rq,
                     struct oc_peer_call **ret, char text[256]) {
    struct oc_peers *p = peer->peers;
    bool probe = false;

    if (p->cfg.breaker && peer->session == 0 &&
        !oc_peer_stats_allows(p->cfg.board, peer->stats, now_ns(p), &probe)) {
        (void)snprintf(text, 256,
                       "node '%.64s' at %.64s could not be reached %u times in a row; circuit open "
                       "for up to 30 s: check that it is running",
                       peer->id, peer->addr, OC_BREAKER_FAILURES);
        return OC_E_UNAVAILABLE;
    }
    struct oc_peer_call *pc = (struct oc_peer_call *)oc_pool_get(&p->pool);
    if (pc == NULL) {
        (void)oc_peer_stats_ended(p->cfg.board, peer->stats, OC_PEER_UNKNOWN, now_ns(p), probe);
        (void)snprintf(text, 256, "too many calls to other nodes: no memory is free");
        return OC_E_EXHAUSTED;
    }
    pc->peer = peer;
    pc->rq = *rq;
    pc->probe = probe;
    oc_timer_init(&pc->retry, p->cfg.loop, on_retry);
    oc_list_push_back(&p->calls, &pc->link);
    p->call_count++;
    peer->calls++;
    int r = begin(pc);
    if (r != 0) {
        (void)snprintf(text, 256, "too many calls are queued for node '%.64s': try again later",
                       peer->id);
        (void)tell_breaker(pc, OC_PEER_UNKNOWN);
        call_free(pc);
        return r;
    }
    atomic_fetch_add_explicit(&peer->stats->calls, 1, memory_order_relaxed);
    if (rq->for_client) {
        atomic_fetch_add_explicit(&peer->stats->client_calls, 1, memory_order_relaxed);
    }
    *ret = pc;
    return 0;
}

void oc_peer_call_drop(struct oc_peer_call *pc) {
    pc->dropped = true;
    if (pc->call != NULL) {
        oc_client_call_cancel(pc->call);
    } else {
        call_free(pc);
    }
}

bool oc_peer_call_send(struct oc_peer_call *pc, const struct oc_slice *slices, size_t count) {
    pc->sent_more = true;
    pc->progress_ns = now_ns(pc->peer->peers);
    /* Between two attempts it is lost, and the call is about to fail. */
    return pc->call != NULL && oc_client_call_send(pc->call, slices, count);
}

void oc_peer_call_half_close(struct oc_peer_call *pc) {
    pc->rq.whole = !pc->sent_more;
    pc->progress_ns = now_ns(pc->peer->peers);
    if (pc->call != NULL) {
        oc_client_call_half_close(pc->call);
    }
}

void oc_peer_call_consumed(struct oc_peer_call *pc, size_t n) {
    if (pc->call != NULL) {
        oc_client_call_consumed(pc->call, n);
    }
}

size_t oc_peer_call_set_window(struct oc_peer_call *pc, uint32_t window) {
    return pc->call != NULL ? oc_client_call_set_window(pc->call, window) : 0;
}

struct oc_span oc_peer_call_header(const struct oc_peer_call *pc, const char *name) {
    return pc->call == NULL ? OC_SPAN_EMPTY : oc_client_call_header(pc->call, name);
}

bool oc_peer_call_unstarted(const struct oc_peer_call *pc) {
    /* Without a call it is between two attempts, and only an unprocessed one is repeated. */
    return pc->call == NULL || pc->rejected || oc_client_call_unprocessed(pc->call) ||
           oc_peer_call_header(pc, "x-not-started").len > 0;
}

void oc_peer_call_patient(struct oc_peer_call *pc, bool patient) {
    if (pc->patient && !patient) {
        pc->progress_ns = now_ns(pc->peer->peers);
    }
    pc->patient = patient;
}

/* ---- all ---- */

static void sweep(struct oc_timer *timer) {
    struct oc_peers *p = OC_CONTAINER(timer, struct oc_peers, sweep);
    uint64_t now = now_ns(p);

    oc_list_each (it, &p->calls) {
        struct oc_peer_call *pc = OC_CONTAINER(it, struct oc_peer_call, link);

        if (pc->call != NULL && !pc->patient && !pc->stalled && !pc->dropped &&
            now - pc->progress_ns > p->cfg.stall_ms * OC_NS_PER_MS) {
            pc->stalled = true;
            oc_client_call_cancel(pc->call);
        }
    }
}

int oc_peers_init(struct oc_peers *p, const struct oc_peers_config *cfg) {
    *p = (struct oc_peers){.cfg = *cfg};
    OC_CHECK(cfg->channels <= OC_PEER_CHANNELS);
    p->cfg.channels += cfg->channels == 0;
    oc_peer_board_init(&p->own_board);
    p->cfg.board = cfg->board != NULL ? cfg->board : &p->own_board;
    oc_map_init(&p->live, PEERS_MAX, oc_random_seed());
    oc_list_init(&p->all);
    oc_list_init(&p->calls);
    oc_pool_init(&p->pool, sizeof(struct oc_peer_call), 0, CALLS_KEPT);
    oc_rng_init(&p->rng, oc_random_seed());
    oc_timer_init(&p->sweep, cfg->loop, sweep);
    return cfg->stall_ms == 0 ? 0 : oc_timer_start(&p->sweep, SWEEP_MS, SWEEP_MS);
}

static bool keep_none(void *arg, const struct oc_peer *peer) {
    (void)arg;
    (void)peer;
    return false;
}

void oc_peers_close(struct oc_peers *p) {
    p->closed = true;
    oc_peers_retain(p, keep_none, NULL);
}

unsigned oc_peers_live(const struct oc_peers *p) {
    return p->count + p->call_count;
}

void oc_peers_done(struct oc_peers *p) {
    oc_timer_done(&p->sweep);
    oc_pool_done(&p->pool);
    oc_map_done(&p->live);
    oc_peer_board_done(&p->own_board);
}
