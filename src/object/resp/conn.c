/* A connection's input, its sending, and its end. Commands run straight from the loop's read
 * buffer; only what cannot run yet is copied. */
#include <stdlib.h>

#include "base/minmax.h"
#include "object/resp/commands.h"

/* Of one command without a streamed value, and of the input that waits behind unread replies. */
#define INPUT_MAX ((size_t)64 << 20)
/* Of a command before authentication, and of the input that waits for operations. */
#define INPUT_SMALL  ((size_t)16 << 10)
#define STREAM_MIN   ((uint64_t)8 << 10) /* a longer value is not collected */
#define UNCHARGED    ((uint64_t)64 << 10)
#define SLICE_NS     (5 * OC_NS_PER_MS) /* so that one backlog does not delay other connections */
#define CLOCK_STEPS  16u                /* between two looks at the clock */
#define FIRST_WINDOW 16u

static size_t backlog(const struct oc_resp_conn *c) {
    return c->in.len - c->in_at;
}

void oc_resp_conn_dirty(struct oc_resp_conn *c) {
    struct oc_resp_worker *w = c->w;

    if (oc_list_empty(&c->dirty) && c->state != OC_RESP_CLOSED) {
        oc_list_push_back(&w->dirty, &c->dirty);
        if (w->hook_ns == oc_resp_now_ns(w)) {
            oc_loop_again(w->svc->loop);
        }
    }
}

bool oc_resp_must_yield(struct oc_resp_conn *c) {
    if (++c->steps % CLOCK_STEPS != 0) {
        return false;
    }
    uint64_t now_ns = oc_mono_ns();

    if (c->steps == CLOCK_STEPS) { /* the first look at the clock begins the slice */
        c->slice_ns = now_ns;
    }
    c->yielded = now_ns - c->slice_ns >= SLICE_NS;
    if (c->yielded) {
        oc_resp_conn_dirty(c);
    }
    return c->yielded;
}

bool oc_resp_memory_short(const struct oc_resp_server *s) {
    return atomic_load_explicit(&s->memory.used, memory_order_relaxed) > s->memory.limit / 2;
}

bool oc_resp_has_room(const struct oc_resp_conn *c, uint64_t bytes) {
    const struct oc_resp_server *s = c->w->server;

    return atomic_load(&s->memory.used) + bytes <= s->memory.limit &&
           !oc_share_exceeded(&s->shares, &s->memory, c->holder, c->charged, bytes);
}

bool oc_resp_may_buffer(const struct oc_resp_conn *c) {
    return oc_resp_authenticated(c) && !oc_resp_memory_short(c->w->server);
}

void oc_resp_count_close(struct oc_resp_conn *c, enum oc_svc_resp_close reason) {
    oc_metrics_inc(c->svc->metrics, OC_SVC_X_resp_closed, reason);
}

/* ---- the end ---- */

void oc_resp_conn_close(struct oc_resp_conn *c, bool reset) {
    if (c->state != OC_RESP_CLOSED) {
        c->state = OC_RESP_CLOSED;
        oc_list_remove(&c->dirty);
        oc_resp_cancel_all(c);
        oc_resp_groups_cancel(c);
        oc_tcp_close(c->tcp, reset);
    }
}

/* A transaction or a write has arrived whole, and may have had only a part of its effect. */
static bool is_half_done(const struct oc_resp_conn *c) {
    bool has_whole_writes = c->writes > 0 && !(c->streaming && c->upload != NULL);
    bool has_more_keys =
        c->resume_left > 0 && c->transaction.state == OC_RESP_TX_NONE &&
        (c->command == OC_RESP_MSET || c->command == OC_RESP_DEL || c->command == OC_RESP_UNLINK);

    return !c->out.failed && (c->transaction.state == OC_RESP_TX_RUNNING || has_more_keys ||
                              has_whole_writes || c->barrier != NULL || c->transaction.running > 0);
}

static void discard_replies(struct oc_resp_conn *c) {
    c->socket_full = false;
    oc_resp_out_done(&c->out);
}

void oc_resp_conn_abandon(struct oc_resp_conn *c, bool reset) {
    if (is_half_done(c)) {
        c->client = OC_RESP_CLIENT_ABANDONED;
        c->input_ended = true;
        discard_replies(c);
    } else {
        oc_resp_conn_close(c, reset);
    }
}

/* No reply can be sent any more. */
static void lose_client(struct oc_resp_conn *c, bool reset) {
    if (c->state != OC_RESP_OPEN || c->out.failed || c->client == OC_RESP_CLIENT_ABANDONED) {
        oc_resp_conn_abandon(c, reset);
    } else {
        c->client = OC_RESP_CLIENT_GONE;
        discard_replies(c);
    }
}

static void on_closed(void *user) {
    struct oc_resp_conn *c = user;
    struct oc_resp_worker *w = c->w;

    c->state = OC_RESP_CLOSED; /* also when the loop has closed it */
    oc_resp_cancel_all(c);
    oc_resp_free_all(c);
    oc_resp_out_done(&c->out);
    oc_resp_logout(c);
    oc_list_remove(&c->dirty);
    oc_list_remove(&c->link);
    oc_buf_done(&c->in);
    oc_resp_transaction_end(c);
    oc_share_give(&w->server->shares, &w->server->memory, c->holder, c->charged);
    oc_svc_count(c->svc, OC_SVC_X_resp_connections, -1);
    free(c->name);
    free(c);
    oc_resp_worker_conn_gone(w);
}

/* Replies with an error after the earlier replies, and closes. */
static void give_up(struct oc_resp_conn *c, enum oc_svc_resp_close reason, const char *why) {
    oc_resp_count_close(c, reason);
    if (c->resume_left > 0 || (c->upload != NULL && !c->streaming) ||
        c->transaction.state == OC_RESP_TX_RUNNING ||
        (c->admitted && c->command == OC_RESP_EXEC)) { /* a command is half done */
        oc_resp_conn_close(c, true);
        return;
    }
    oc_resp_stream_abort(c);
    (void)oc_resp_refuse(c, "ERR %s%s", reason == OC_SVC_RESP_PROTOCOL ? "Protocol error: " : "",
                         why);
    c->state = OC_RESP_FINISHING;
    oc_resp_conn_dirty(c);
}

/* All replies are with the kernel. */
static void finish(struct oc_resp_conn *c) {
    if (c->input_ended || (oc_tcp_untaken(c->tcp) == 0 && c->active_ns != oc_resp_now_ns(c->w))) {
        oc_resp_conn_close(c, false);
        return;
    }
    c->state = OC_RESP_LINGERING;
    c->closing_ns = oc_resp_now_ns(c->w);
    oc_tcp_shutdown(c->tcp);
    oc_tcp_read_start(c->tcp);
}

/* ---- input ---- */

enum step { STEP_TAKEN, STEP_NEEDS_INPUT, STEP_BLOCKED };

static void consume(struct oc_span *in, size_t len) {
    *in = oc_span_part(*in, len, in->len - len);
}

static enum step step_value(struct oc_resp_conn *c, struct oc_span *in) {
    size_t len = oc_min(in->len, c->value_left);
    size_t taken = oc_resp_stream_write(c, oc_span(in->p, len), c->value_left - len);

    c->value_left -= taken;
    consume(in, taken);
    return taken < len ? STEP_BLOCKED : STEP_TAKEN;
}

static enum step step_partial(struct oc_resp_conn *c, struct oc_span *in,
                              const struct oc_resp_frame *frame) {
    uint64_t needed = frame->open_len > 0 ? frame->len + frame->open_len : in->len;

    if (!oc_resp_authenticated(c) && needed > INPUT_SMALL) {
        give_up(c, OC_SVC_RESP_PROTOCOL, "unauthenticated bulk length");
    } else if (frame->open_len > STREAM_MIN && !c->streaming && oc_resp_streams_next(c, frame)) {
        if (oc_resp_stream_begin(c, frame) == OC_RESP_WAITS) {
            return STEP_BLOCKED;
        }
        c->streaming = true;
        c->value_left = frame->open_len;
        consume(in, frame->len);
        oc_resp_skip(&c->parser);
        return STEP_TAKEN;
    } else if (needed > INPUT_MAX) {
        give_up(c, OC_SVC_RESP_PROTOCOL, "a command is longer than 64 MiB, which only SET may be");
    }
    return STEP_NEEDS_INPUT;
}

static enum oc_resp_outcome dispatch(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (c->transaction.state == OC_RESP_TX_NONE) {
        return oc_resp_execute(c, args);
    }
    return oc_resp_transact(c, args);
}

static enum step step(struct oc_resp_conn *c, struct oc_span *in) {
    struct oc_resp_frame frame;

    if (c->value_left > 0) {
        return step_value(c, in);
    }
    enum oc_resp_status status = oc_resp_parse(&c->parser, *in, c->w->scratch, &frame);

    if (status == OC_RESP_BAD) {
        give_up(c, OC_SVC_RESP_PROTOCOL, frame.error);
        return STEP_NEEDS_INPUT;
    }
    if (status == OC_RESP_PARTIAL) {
        return step_partial(c, in, &frame);
    }
    if (c->streaming) {
        oc_resp_stream_end(c, frame.args);
    } else if (frame.args.left > 0 && dispatch(c, frame.args) == OC_RESP_WAITS) {
        return STEP_BLOCKED;
    }
    oc_resp_next_command(c);
    c->parser = (struct oc_resp_parser){0};
    c->commands++;
    consume(in, frame.len);
    return STEP_TAKEN;
}

static bool starts_commands(struct oc_resp_conn *c) {
    if ((c->w->draining || c->client == OC_RESP_CLIENT_ABANDONED) && c->state == OC_RESP_OPEN &&
        !c->admitted && !c->streaming && c->transaction.state != OC_RESP_TX_RUNNING) {
        c->state = OC_RESP_FINISHING;
    }
    return c->state == OC_RESP_OPEN && !c->out.failed;
}

/* Returns what is left of the input. */
static struct oc_span run(struct oc_resp_conn *c, struct oc_span in) {
    enum step last = STEP_TAKEN;

    c->active_ns = oc_resp_now_ns(c->w);
    c->steps = 0;
    c->yielded = false;
    while (last == STEP_TAKEN && in.len > 0 && starts_commands(c)) {
        if (oc_resp_must_yield(c)) {
            last = STEP_BLOCKED;
        } else {
            last = step(c, &in);
        }
    }
    c->blocked = last == STEP_BLOCKED;
    return c->state == OC_RESP_OPEN ? in : OC_SPAN_EMPTY;
}

static void drop_backlog(struct oc_resp_conn *c) {
    oc_buf_done(&c->in);
    c->in_at = 0;
}

/* Into a buffer of its own: shrunk in place, it would split the space that becomes free. */
static void move_backlog(struct oc_resp_conn *c) {
    struct oc_buf rest;

    oc_buf_init(&rest, backlog(c));
    if (oc_buf_append(&rest, c->in.data + c->in_at, backlog(c)) == 0) { /* or it stays charged */
        drop_backlog(c);
        c->in = rest;
        c->in.max_bytes = SIZE_MAX;
    }
}

static void run_backlog(struct oc_resp_conn *c) {
    size_t left = run(c, oc_span(c->in.data + c->in_at, backlog(c))).len;

    c->in_at = c->in.len - left;
    if (left == 0) {
        drop_backlog(c);
    } else if (c->in_at >= left) {
        move_backlog(c);
    }
}

/* Charges the connection for what it has allocated, and `more`. False: that would exceed the limit.
 */
static bool charge(struct oc_resp_conn *c, size_t more) {
    struct oc_budget *memory = &c->w->server->memory;
    struct oc_shares *shares = &c->w->server->shares;
    const struct oc_resp_transaction *t = &c->transaction;
    uint64_t held = c->in.cap + t->queue.cap + t->steps.cap + t->groups.cap + t->slots.cap +
                    c->watch.name.cap + c->held + more + oc_resp_out_bytes(&c->out) +
                    oc_resp_request_bytes(c);
    uint64_t due = oc_excess(held, UNCHARGED);
    uint64_t own = c->charged;

    if (t->state == OC_RESP_TX_OPEN && t->count > 0) {
        own = 0; /* only a single request may exceed its token's share */
    }
    if (due > c->charged && !oc_share_take(shares, memory, c->holder, own, due - c->charged)) {
        return false;
    }
    if (due < c->charged) {
        oc_share_give(shares, memory, c->holder, c->charged - due);
    }
    c->charged = due;
    return true;
}

bool oc_resp_hold(struct oc_resp_conn *c, size_t *held, size_t bytes) {
    if (!charge(c, bytes)) {
        return false;
    }
    c->held += bytes;
    *held += bytes;
    return true;
}

void oc_resp_release(struct oc_resp_conn *c, size_t *held) {
    c->held -= *held;
    *held = 0;
}

/* The buffer grows by a quarter, or by less if memory is short. */
bool oc_resp_conn_reserve(struct oc_resp_conn *c, struct oc_buf *buf, size_t len) {
    size_t need = buf->len + len, spare = need / 4;

    if (need <= buf->cap) {
        return true;
    }
    while (!charge(c, need + spare - buf->cap)) {
        if (spare == 0) {
            return false;
        }
        spare /= 4;
    }
    uint8_t *data = oc_mem_grow(buf->data, buf->cap, need + spare);

    if (data != NULL) {
        buf->data = data;
        buf->cap = need + spare;
    }
    return data != NULL;
}

static bool keep(struct oc_resp_conn *c, struct oc_span bytes) {
    if (oc_resp_conn_reserve(c, &c->in, bytes.len) &&
        oc_buf_append(&c->in, bytes.p, bytes.len) == 0) {
        return true;
    }
    give_up(c, OC_SVC_RESP_MEMORY, "too many requests at once: -receive-memory is used up");
    return false;
}

/* A client that sends its whole pipeline before it reads would wait forever if we did not. */
static bool wants_input(const struct oc_resp_conn *c) {
    if (!c->blocked) {
        return true;
    }
    if (c->socket_full && oc_resp_may_buffer(c)) {
        return backlog(c) < INPUT_MAX;
    }
    return backlog(c) < INPUT_SMALL;
}

static void on_read(void *user, struct oc_span bytes) {
    struct oc_resp_conn *c = user;

    c->received += bytes.len;
    oc_metrics_add(c->svc->metrics, OC_SVC_X_resp_bytes, 0, (int64_t)bytes.len);
    if (c->state != OC_RESP_OPEN) {
        return;
    }
    oc_resp_conn_dirty(c);
    if (backlog(c) == 0) {
        bytes = run(c, bytes);
        if (bytes.len > 0) {
            (void)keep(c, bytes); /* a failure was reported */
        }
    } else if (keep(c, bytes) && !c->blocked) {
        run_backlog(c);
    }
    if (c->state == OC_RESP_OPEN && !wants_input(c)) {
        oc_tcp_read_stop(c->tcp);
    }
}

static void on_ended(void *user, int code) {
    struct oc_resp_conn *c = user;

    c->input_ended = true;
    if (code != 0 || c->state == OC_RESP_LINGERING) {
        lose_client(c, false);
    }
    oc_resp_conn_dirty(c);
}

/* ---- output ---- */

static void on_drained(void *user) {
    struct oc_resp_conn *c = user;

    c->handshaking = c->socket_full = false;
    oc_resp_conn_dirty(c);
}

static void send_replies(struct oc_resp_conn *c) {
    if (c->client != OC_RESP_CLIENT_READING) {
        lose_client(c, true);
        return;
    }
    int64_t n = oc_resp_out_send(&c->out, c->tcp);

    if (n < 0) {
        lose_client(c, true);
        return;
    }
    c->sent += (uint64_t)n;
    c->active_ns = oc_resp_now_ns(c->w);
    oc_metrics_add(c->svc->metrics, OC_SVC_X_resp_bytes, 1, n);
    c->socket_full = c->out.len > 0;
    if (c->socket_full) {
        oc_tcp_want_write(c->tcp);
    }
}

void oc_resp_conn_turn(struct oc_resp_conn *c) {
    bool was_full = c->out.len >= OC_RESP_SEND_AHEAD;

    if (c->state != OC_RESP_OPEN) {
        drop_backlog(c);
        c->blocked = false;
    } else if (c->blocked) {
        run_backlog(c);
    }
    if (c->streaming) {
        oc_resp_stream_report(c);
    }
    if (c->state != OC_RESP_CLOSED &&
        (c->out.len > 0 || c->out.failed || c->client != OC_RESP_CLIENT_READING)) {
        was_full = was_full || c->out.len >= OC_RESP_SEND_AHEAD;
        send_replies(c);
    }
    if (c->state == OC_RESP_CLOSED) {
        return;
    }
    if (c->blocked && was_full && !c->socket_full) {
        oc_resp_conn_dirty(c);
    }
    if (c->first != NULL && c->first->is_get && c->first->paused &&
        c->out.len < OC_RESP_SEND_AHEAD) {
        c->first->paused = false;
        oc_op_resume(&c->first->op);
    }
    if (c->state != OC_RESP_CLOSED && !charge(c, 0)) {
        oc_resp_count_close(c, OC_SVC_RESP_MEMORY);
        oc_resp_conn_close(c, true);
    }
    if (starts_commands(c) && c->input_ended && !c->blocked) {
        oc_resp_stream_abort(c);
        c->state = OC_RESP_FINISHING;
    }
    if (c->state == OC_RESP_FINISHING && c->first == NULL && c->out.len == 0) {
        finish(c);
    } else if (c->state == OC_RESP_FINISHING || (c->state == OC_RESP_OPEN && wants_input(c))) {
        oc_tcp_read_start(c->tcp);
    }
}

/* ---- the start ---- */

void oc_resp_conn_new(struct oc_resp_worker *w, struct oc_tcp *tcp) {
    static const struct oc_tcp_events events = {
        .read = on_read, .drained = on_drained, .ended = on_ended, .closed = on_closed};
    struct oc_svc *svc = w->server->svc;
    struct oc_resp_conn *c = calloc(1, sizeof *c);

    if (c == NULL || (svc->cfg.tls != NULL && oc_tcp_secure(tcp, svc->cfg.tls, NULL) != 0)) {
        free(c);
        oc_tcp_close(tcp, true);
        return;
    }
    c->w = w;
    c->svc = svc;
    c->tcp = tcp;
    c->id = atomic_fetch_add(&w->server->last_id, 1) + 1;
    c->get_window = FIRST_WINDOW;
    c->active_ns = c->anonymous_ns = oc_resp_now_ns(w);
    c->handshaking = svc->cfg.tls != NULL;
    oc_buf_init(&c->in, SIZE_MAX); /* wants_input and charge limit it */
    oc_list_init(&c->dirty);
    oc_list_push_back(&w->conns, &c->link);
    oc_svc_count(svc, OC_SVC_X_resp_connections, 1);
    oc_tcp_set_user(tcp, &events, c);
    oc_tcp_keep_input(tcp);
    oc_tcp_read_start(tcp);
    if (c->handshaking) {
        oc_tcp_want_write(tcp);
    }
}
