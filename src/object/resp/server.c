/* The workers: the hook that serves dirty connections, the deadlines, and the drain. */
#include <stdlib.h>

#include "base/minmax.h"
#include "object/resp/conn.h"

#define REQUESTS_KEPT 2048u
#define TICK_MAX_MS   1000u
#define TICK_MIN_MS   20u /* also while draining */
#define LINGER_MS     1000u
#define STALL_BYTES   ((uint64_t)16 << 10) /* must move within the stall timeout */
#define IDLE_KEPT     1024u                /* bytes of an idle connection's reply buffer */

static uint64_t or_default(uint64_t value, uint64_t fallback) {
    return value != 0 ? value : fallback;
}

struct oc_resp_server *oc_resp_server_new(struct oc_svc *svc, const struct oc_resp_config *cfg) {
    struct oc_resp_server *s = calloc(1, sizeof *s);

    if (s == NULL || (svc->cursors = oc_cursors_new(oc_random_seed())) == NULL) {
        free(s);
        return NULL;
    }
    s->svc = svc;
    s->cfg = *cfg;
    s->cfg.handshake_ms = or_default(cfg->handshake_ms, 10000);
    s->cfg.stall_ms = or_default(cfg->stall_ms, 60000);
    s->cfg.pressed_stall_ms = or_default(cfg->pressed_stall_ms, 5000);
    s->started_ns = oc_mono_ns();
    s->hash_seed = oc_random_seed();
    oc_budget_init(&s->memory, or_default(cfg->memory_bytes, (uint64_t)256 << 20));
    return s;
}

void oc_resp_server_free(struct oc_resp_server *s) {
    if (s != NULL) {
        OC_CHECK(atomic_load(&s->memory.used) == 0);
        free(s);
    }
}

/* ---- deadlines ---- */

static bool passed(uint64_t now_ns, uint64_t since_ns, uint64_t limit_ms) {
    return (now_ns - since_ns) / OC_NS_PER_MS >= limit_ms;
}

static bool is_stalled(struct oc_resp_conn *c, uint64_t now_ns, bool pressed) {
    const struct oc_resp_config *cfg = &c->w->server->cfg;
    bool large_transaction = c->transaction.queue.len > 0 && c->charged > 0;
    bool mid_command = c->state == OC_RESP_OPEN && !c->blocked &&
                       (c->streaming || c->in.len > 0 || large_transaction);

    if (!c->socket_full && !mid_command) {
        c->stall_ns = 0;
        return false;
    }
    /* With TLS the socket has more bytes than were sent, so this difference may wrap. */
    uint64_t moved = c->received + c->sent - oc_tcp_untaken(c->tcp);

    if (c->stall_ns == 0 || (int64_t)(moved - c->stall_moved) >= (int64_t)STALL_BYTES ||
        (!c->socket_full && c->commands != c->stall_commands)) {
        c->stall_ns = now_ns;
        c->stall_moved = moved;
        c->stall_commands = c->commands;
    }
    bool holds_buffers = c->first != NULL || c->out.refs_used > 0 || c->charged > 0;

    return passed(now_ns, c->stall_ns, cfg->stall_ms) ||
           (pressed && holds_buffers && passed(now_ns, c->stall_ns, cfg->pressed_stall_ms));
}

static void check_deadlines(struct oc_resp_conn *c, uint64_t now_ns, bool pressed) {
    const struct oc_resp_config *cfg = &c->w->server->cfg;
    bool idle = c->first == NULL && c->out.len == 0 && c->in.len == 0 && !c->streaming;

    if (c->state == OC_RESP_LINGERING) {
        if (passed(now_ns, c->closing_ns, LINGER_MS)) {
            oc_resp_conn_close(c, false);
        }
    } else if ((c->handshaking || !oc_resp_authenticated(c)) &&
               passed(now_ns, c->anonymous_ns, cfg->handshake_ms)) {
        oc_resp_count_close(c, OC_SVC_RESP_HANDSHAKE);
        oc_resp_conn_close(c, false);
    } else if (is_stalled(c, now_ns, pressed)) {
        oc_resp_count_close(c, OC_SVC_RESP_STALLED);
        oc_resp_conn_abandon(c, true);
        oc_resp_conn_dirty(c);
    } else if (idle && cfg->idle_ms != 0 && passed(now_ns, c->active_ns, cfg->idle_ms)) {
        oc_resp_count_close(c, OC_SVC_RESP_IDLE);
        oc_resp_conn_close(c, false);
    } else if (idle && c->out.cap > IDLE_KEPT && !c->out.failed) {
        oc_resp_out_done(&c->out);
    } else if (c->blocked) { /* it may wait for memory that other connections have freed */
        oc_resp_conn_dirty(c);
    }
}

static void on_tick(struct oc_timer *timer) {
    struct oc_resp_worker *w = OC_CONTAINER(timer, struct oc_resp_worker, tick);
    const struct oc_resp_server *s = w->server;
    uint64_t now_ns = oc_resp_now_ns(w);
    bool pressed = s->cfg.pressed(s->svc) || oc_resp_memory_short(s);

    oc_list_each (link, &w->conns) {
        struct oc_resp_conn *c = OC_CONTAINER(link, struct oc_resp_conn, link);

        if (w->draining && now_ns >= w->drain_deadline_ns) {
            oc_resp_conn_close(c, c->state != OC_RESP_LINGERING);
        } else if (c->state != OC_RESP_CLOSED) {
            check_deadlines(c, now_ns, pressed);
        }
    }
}

static uint64_t tick_ms(const struct oc_resp_config *cfg) {
    const uint64_t limits[] = {cfg->handshake_ms, cfg->stall_ms, cfg->idle_ms};
    uint64_t ms = TICK_MAX_MS;

    for (size_t i = 0; i < OC_ARRAY_LEN(limits); i++) {
        if (limits[i] != 0) {
            ms = oc_min(ms, limits[i] / 4);
        }
    }
    return oc_max(ms, TICK_MIN_MS);
}

/* ---- workers ---- */

/* A connection that becomes dirty meanwhile waits for the next iteration, which follows at once. */
static void on_turn(struct oc_turn_hook *hook) {
    struct oc_resp_worker *w = OC_CONTAINER(hook, struct oc_resp_worker, hook);
    struct oc_list batch, *link;

    w->hook_ns = oc_resp_now_ns(w);
    if (oc_list_empty(&w->dirty)) {
        return;
    }
    oc_list_init(&batch);
    oc_list_insert_before(&w->dirty, &batch);
    oc_list_remove(&w->dirty); /* `batch` now heads the ring */
    while ((link = oc_list_pop_front(&batch)) != NULL) {
        oc_resp_conn_turn(OC_CONTAINER(link, struct oc_resp_conn, dirty));
    }
}

struct oc_resp_worker *oc_resp_worker_new(struct oc_resp_server *s, struct oc_svc_worker *svc) {
    struct oc_resp_worker *w = calloc(1, sizeof *w);

    if (w == NULL) {
        return NULL;
    }
    w->server = s;
    w->svc = svc;
    w->scratch = malloc(OC_RESP_SCRATCH_BYTES);
    oc_timer_init(&w->tick, svc->loop, on_tick);
    if (w->scratch == NULL || oc_timer_start(&w->tick, tick_ms(&s->cfg), tick_ms(&s->cfg)) != 0) {
        free(w->scratch);
        free(w);
        return NULL;
    }
    oc_list_init(&w->conns);
    oc_list_init(&w->dirty);
    oc_pool_init(&w->requests, sizeof(struct oc_resp_request), 0, REQUESTS_KEPT);
    svc->needs_peers = true;
    w->hook.fn = on_turn;
    oc_loop_hook_add(svc->loop, &w->hook); /* after the service's, whose results it sends */
    return w;
}

void oc_resp_worker_free(struct oc_resp_worker *w) {
    if (w != NULL) {
        OC_CHECK(oc_list_empty(&w->conns));
        oc_loop_hook_remove(&w->hook);
        oc_timer_done(&w->tick);
        oc_pool_done(&w->requests);
        free(w->scratch);
        free(w);
    }
}

void oc_resp_worker_accept(void *worker, struct oc_tcp *tcp) {
    struct oc_resp_worker *w = worker;

    if (w->draining) {
        oc_tcp_close(tcp, false);
    } else {
        oc_resp_conn_new(w, tcp);
    }
}

void oc_resp_worker_drain(struct oc_resp_worker *w, uint64_t timeout_ms) {
    w->draining = true;
    w->svc->needs_peers = !oc_list_empty(&w->conns);
    w->drain_deadline_ns = oc_resp_now_ns(w) + timeout_ms * OC_NS_PER_MS;
    (void)oc_timer_start(&w->tick, TICK_MIN_MS, TICK_MIN_MS); /* it runs, so this needs no memory */
    oc_list_each (link, &w->conns) {
        oc_resp_conn_dirty(OC_CONTAINER(link, struct oc_resp_conn, link));
    }
}

void oc_resp_worker_await(struct oc_resp_worker *w, void (*done)(void *arg), void *arg) {
    w->drained = done;
    w->drained_arg = arg;
    oc_resp_worker_conn_gone(w);
}

void oc_resp_worker_conn_gone(struct oc_resp_worker *w) {
    void (*done)(void *arg) = w->drained;

    if (w->draining && oc_list_empty(&w->conns)) {
        w->svc->needs_peers = false;
    }
    if (done != NULL && oc_list_empty(&w->conns)) {
        w->drained = NULL;
        done(w->drained_arg);
    }
}
