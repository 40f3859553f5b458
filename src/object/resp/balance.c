/* Moves the local connections of the spare worker (core/route/spare.h) to the other workers and
 * back. A connection moves only between commands, when nothing of its worker refers to it.
 *
 * A draining worker sends none away, and the node waits for the workers only after all of them
 * drain. So a connection on its way arrives before that wait begins. */
#include "io/host/cpus.h"
#include "io/tcp_move.h"
#include "object/resp/conn.h"

#define FIRST_COMMANDS 8u /* moving a shorter connection would cost more than it saves */

static struct oc_resp_worker *spare_of(const struct oc_resp_server *s) {
    return s->workers[s->cfg.workers - 1];
}

void oc_resp_balance_tick(struct oc_resp_worker *w) {
    struct oc_resp_server *s = w->server;

    if (w->is_spare) {
        oc_spare_step(&s->spare, s->cfg.workers - 1, oc_resp_now_ns(w), oc_cpus_used_ns());
        atomic_store_explicit(&s->spare_in_use, s->spare.in_use, memory_order_relaxed);
    }
}

static bool is_between_commands(const struct oc_resp_conn *c) {
    return c->state == OC_RESP_OPEN && c->first == NULL && c->out.len == 0 && c->in.len == 0 &&
           !c->streaming && !c->input_ended && c->transaction.state == OC_RESP_TX_NONE &&
           c->waiting == 0 && oc_list_empty(&c->dirty) && oc_resp_authenticated(c);
}

static void arrive(struct oc_letter *letter) {
    struct oc_resp_conn *c = OC_CONTAINER(letter, struct oc_resp_conn, move);

    oc_list_push_back(&c->w->conns, &c->link);
    c->active_ns = oc_resp_now_ns(c->w); /* this loop's time may be behind the other's */
    c->stall_ns = 0;
    if (oc_tcp_join_loop(c->tcp, c->w->svc->loop) != 0) {
        oc_resp_count_close(c, OC_SVC_RESP_MEMORY);
        oc_resp_conn_close(c, true);
    } else if (c->w->draining) {
        oc_resp_conn_dirty(c);
    }
}

void oc_resp_balance(struct oc_resp_conn *c) {
    struct oc_resp_worker *w = c->w;
    struct oc_resp_server *s = w->server;
    bool in_use = atomic_load_explicit(&s->spare_in_use, memory_order_relaxed);
    bool leaves = w->is_spare && !in_use && c->commands >= FIRST_COMMANDS;
    bool returns = c->from_spare && in_use;

    if ((!leaves && !returns) || w->draining || !is_between_commands(c) ||
        !oc_tcp_is_local(c->tcp)) {
        return;
    }
    if (leaves) {
        c->w = s->workers[s->moved++ % (s->cfg.workers - 1)];
    } else {
        c->w = spare_of(s);
    }
    c->from_spare = leaves;
    oc_list_remove(&c->link);
    oc_tcp_leave_loop(c->tcp);
    c->move.fn = arrive;
    oc_loop_post(c->w->svc->loop, &c->move);
}
