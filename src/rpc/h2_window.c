/* Receive windows: how much a peer may send, so that the bytes waiting in this process stay
 * bounded.
 *
 * nghttp2 gives no window back by itself here. Two accounts make up receive_budget_bytes:
 *  - reserve: bytes promised to one stream before they come: a message that has to be gathered gets
 * its whole length or waits in line (in the order of coming, holding no more than its first
 * window), so that messages never wait for each other's end; a PIECES stream that is really
 * consumed gets a larger window;
 *  - hold: bytes that came without a promise, beyond the floor of one initial window that every
 *    connection has for itself. When it is used up the call that holds more is ended with
 *    RESOURCE_EXHAUSTED; windows shrink to the floor long before.
 *
 * What a connection may still send is computed, not counted: max(window - held, 0) + open, where
 * open is what was promised to its streams and has not come. So a promise can always be used,
 * whatever the other streams of the connection hold, and nothing can leak away. */
#include "rpc/server_internal.h"

#define SMALL_MESSAGE 16384u     /* gathered without a reservation */
#define WAIT_RETRY_MS 5u         /* budget freed by another worker is noticed after this */
#define GRPC_STATE    (5u << 10) /* measured, with the service's state and one block of the arena */
#define HTTP_STATE    (14u << 10)  /* likewise, for a JSON put */
#define STATE_STEP    (128u << 10) /* charged at once, since all workers share the account */
#define CREDIT_MAX    (1 << 30)

static bool pressed(const struct oc_rpc_server *s) {
    return atomic_load_explicit(&s->hold.used, memory_order_relaxed) > s->hold.limit / 2;
}

uint64_t server_window_h1(const struct oc_call *call) {
    return pressed(call->conn->w->s) ? SERVER_H2_WINDOW : SERVER_H1_WINDOW;
}

void server_window_init(struct server_conn *conn) {
    uint64_t share = (conn->w->s->reserve.limit + conn->w->s->hold.limit) / 64;

    conn->window = share < SERVER_H2_WINDOW  ? SERVER_H2_WINDOW
                   : share > SERVER_CONN_MAX ? SERVER_CONN_MAX
                                             : (uint32_t)share;
}

void server_window_conn(struct server_conn *conn) {
    int64_t window = pressed(conn->w->s) ? SERVER_H2_WINDOW : conn->window;
    int64_t held = (int64_t)conn->held;
    int64_t want = (window > held ? window - held : 0) + (int64_t)conn->open;

    want = want < CREDIT_MAX ? want : CREDIT_MAX;
    int64_t more = want - nghttp2_session_get_local_window_size(conn->h2);
    if (more > 0 && more >= want / 4 &&
        nghttp2_submit_window_update(conn->h2, NGHTTP2_FLAG_NONE, 0, (int32_t)more) != 0) {
        server_conn_kill(conn, true);
    }
}

void server_window_stream(struct oc_call *call) {
    if (call->conn->proto == PROTO_H1) {
        http1_window(call->conn->h1);
        return;
    }
    if (call->remote_closed || call->finished || call->stream_gone) {
        return;
    }
    uint64_t held = call->assembling ? (call->reserved > 0 ? 0 : call->body_len) : call->unconsumed;
    int64_t more = (int64_t)call->window - (int64_t)held - call->credit;
    if (more > 0 && more >= call->window / 4) {
        call->credit += more;
        if (nghttp2_submit_window_update(call->conn->h2, NGHTTP2_FLAG_NONE, call->stream_id,
                                         (int32_t)more) != 0) {
            server_conn_kill(call->conn, true);
            return;
        }
        server_conn_dirty(call->conn);
    }
}

/* ---- accounts ---- */

void server_window_claim(struct server_conn *conn, const struct oc_grant *grant) {
    struct oc_rpc_server *s = conn->w->s;

    if (conn->holder.count > 0) {
        return;
    }
    conn->holder = oc_holder(grant->token_id, grant->token_count);
    oc_share_add(&s->hold_shares, conn->holder, conn->charged + conn->heads_charged);
    oc_share_add(&s->state_shares, conn->holder, conn->states_charged);
    oc_share_add(&s->send_shares, conn->holder, server_send_shared(conn));
    oc_list_each (link, &conn->calls) {
        oc_share_add(&s->reserve_shares, conn->holder,
                     OC_CONTAINER(link, struct oc_call, link)->reserved);
    }
}

static bool charge(struct server_conn *conn) {
    bool ok = oc_share_settle(&conn->w->s->hold_shares, &conn->w->s->hold, conn->holder, 0,
                              &conn->charged,
                              conn->held > SERVER_H2_WINDOW ? conn->held - SERVER_H2_WINDOW : 0);
    uint64_t floor = conn->held < SERVER_H2_WINDOW ? conn->held : SERVER_H2_WINDOW;
    if (floor != conn->floor) {
        server_count(&conn->w->counts.floor_used, floor - conn->floor); /* wraps as it should */
        conn->floor = floor;
    }
    return ok;
}

bool server_window_hold(struct oc_call *call) {
    struct server_conn *conn = call->conn;
    uint64_t here = call->assembling ? call->body_len : call->unconsumed;
    uint64_t covered = here < call->reserved ? here : call->reserved;
    uint64_t held = here - covered;
    uint64_t open = call->reserved - covered;

    if (open == call->open && held == call->held) {
        return true;
    }
    conn->open += open - call->open;
    call->open = open;
    if (held == call->held) {
        return true;
    }
    conn->held += held - call->held;
    call->held = held;
    return charge(conn);
}

bool server_window_head(struct oc_call *call, uint64_t bytes) {
    struct server_conn *conn = call->conn;

    conn->heads += bytes - call->head_held;
    call->head_held = bytes;
    return oc_share_settle(&conn->w->s->hold_shares, &conn->w->s->hold, conn->holder, 0,
                           &conn->heads_charged,
                           conn->heads > SERVER_H2_WINDOW ? conn->heads - SERVER_H2_WINDOW : 0);
}

bool server_window_state(struct oc_call *call, bool open) {
    struct server_conn *conn = call->conn;

    conn->states -= call->state_held;
    call->state_held = !open ? 0 : call->content == CONTENT_GRPC ? GRPC_STATE : HTTP_STATE;
    uint64_t states = conn->states + call->state_held;
    bool ok = oc_share_settle(&conn->w->s->state_shares, &conn->w->s->states, conn->holder, 0,
                              &conn->states_charged, states - states % STATE_STEP);

    call->state_held = ok ? call->state_held : 0;
    conn->states += call->state_held;
    return ok;
}

/* ---- reservations ---- */

static bool take_reserve(const struct oc_call *call, uint64_t bytes) {
    struct oc_rpc_server *s = call->conn->w->s;

    return oc_share_take(&s->reserve_shares, &s->reserve, call->conn->holder, call->reserved,
                         bytes);
}

static void wait_for(struct oc_call *call) {
    struct oc_rpc_worker *w = call->conn->w;

    oc_list_push_back(&w->waiting, &call->wait_link);
    if (!oc_timer_running(&w->wait)) {
        /* Without memory for the timer the next release on this worker does it. */
        (void)oc_timer_start(&w->wait, WAIT_RETRY_MS, WAIT_RETRY_MS);
    }
}

/* The window that lets the rest of the message come without a stop, within reason. */
static void reserved(struct oc_call *call, uint64_t len) {
    uint64_t base = call->conn->w->s->stream_window;
    uint64_t window = len < SERVER_STREAM_MAX ? len : SERVER_STREAM_MAX;

    call->reserved = len;
    call->window = (uint32_t)(window > base ? window : base);
}

int server_window_reserve(struct oc_call *call, uint64_t len) {
    struct oc_rpc_worker *w = call->conn->w;
    struct oc_rpc_server *s = w->s;

    if (len <= SMALL_MESSAGE) {
        call->window = s->stream_window > len ? s->stream_window : (uint32_t)len;
        return OC_OK;
    }
    if (len > s->reserve.limit) {
        return OC_E_EXHAUSTED;
    }
    bool fits_window = len <= s->stream_window;
    if ((fits_window || oc_list_empty(&w->waiting)) && take_reserve(call, len)) {
        reserved(call, len);
        return OC_OK;
    }
    if (fits_window) {
        return OC_OK;
    }
    wait_for(call);
    return OC_AGAIN;
}

void server_window_unreserve(struct oc_call *call) {
    struct oc_rpc_worker *w = call->conn->w;

    oc_list_remove(&call->wait_link);
    if (call->reserved > 0) {
        oc_share_give(&w->s->reserve_shares, &w->s->reserve, call->conn->holder, call->reserved);
        call->reserved = 0;
    }
    call->window = w->s->stream_window;
    (void)server_window_hold(call); /* gives back only */
    if (!oc_list_empty(&w->waiting)) {
        server_window_retry(w);
    }
}

/* The oldest waiting call, except those of tokens that wait for their own share. NULL if none. */
static struct oc_call *next_in_line(struct oc_rpc_worker *w) {
    bool passed[OC_SHARE_SLOTS] = {0};

    oc_list_each (link, &w->waiting) {
        struct oc_call *call = OC_CONTAINER(link, struct oc_call, wait_link);
        struct oc_holder h = call->conn->holder;

        if (h.count < 2 ||
            !(passed[h.slot] || oc_share_exceeded(&w->s->reserve_shares, &w->s->reserve, h, 0,
                                                  call->reader.message_len))) {
            return call;
        }
        passed[h.slot] = true;
    }
    return NULL;
}

void server_window_retry(struct oc_rpc_worker *w) {
    if (w->retrying) {
        return; /* a call ended below: the loop goes on with what it gave back */
    }
    w->retrying = true;
    for (struct oc_call *call; (call = next_in_line(w)) != NULL;) {
        uint64_t len = call->reader.message_len;

        if (!take_reserve(call, len)) {
            break;
        }
        oc_list_remove(&call->wait_link);
        reserved(call, len);
        (void)server_window_hold(call); /* gives back only */
        server_call_reserved(call);
    }
    if (oc_list_empty(&w->waiting)) {
        oc_timer_stop(&w->wait);
    }
    w->retrying = false;
}

void server_window_wait_fired(struct oc_timer *timer) {
    struct oc_rpc_worker *w = OC_CONTAINER(timer, struct oc_rpc_worker, wait);

    server_worker_now(w);
    server_window_retry(w);
}

/* ---- PIECES ---- */

static void grow(struct oc_call *call) {
    struct oc_rpc_server *s = call->conn->w->s;
    uint32_t more = call->window * 3;

    if (call->conn->proto == PROTO_H1) {
        return; /* its window is fixed */
    }
    if (call->window + more > SERVER_STREAM_MAX) {
        more = SERVER_STREAM_MAX - call->window;
    }
    if (more > 0 && !pressed(s) && oc_list_empty(&call->conn->w->waiting) &&
        take_reserve(call, more)) {
        call->reserved += more;
        call->window += more;
    }
}

void server_window_consumed(struct oc_call *call, size_t n) {
    OC_CHECK(n <= call->unconsumed);
    call->unconsumed -= n;
    call->consumed_since += n;
    if (call->remote_closed) {
        (void)server_window_hold(call); /* gives back only */
        server_conn_dirty(call->conn);
        return;
    }
    if (call->consumed_since >= call->window) {
        call->consumed_since = 0;
        grow(call);
    }
    (void)server_window_hold(call); /* gives back only */
    server_window_stream(call);
    server_conn_dirty(call->conn);
}

void server_window_release(struct oc_call *call) {
    call->unconsumed = 0;
    server_call_body_drop(call);
    server_window_unreserve(call);
}
