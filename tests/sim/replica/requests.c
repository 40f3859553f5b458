/* The driver of clients' requests: it routes, forwards, reads and writes as replica.h describes. */
#include <stdlib.h>

#include "sim.h"

#define HOPS_MAX    2u
#define ARRIVING_NS OC_NS_PER_S
#define NOT_HERE    OC_E_ABORTED /* nothing was done; the first node routes it again */

struct task {
    struct sim_node *node;
    struct sim_request request;
    sim_result_fn *done;
    void *arg;
    struct sim_caller caller; /* without `done` */
    struct oc_key_route route;
    struct oc_replica_write write;
    struct oc_buf value;
    uint64_t started_ns, stamp, hold;
    bool wrote;
};

static void route(void *arg);
static void write_here(void *arg);

static void finish_with(struct task *t, struct sim_result result) {
    result.code = sim_is_dead(t->node) ? OC_E_UNAVAILABLE : result.code;
    if (t->done != NULL) {
        t->done(t->arg, result);
    } else {
        sim_reply(t->node, t->caller, 0, oc_span(&result, sizeof result));
    }
    t->node->requests--;
    oc_buf_done(&t->value);
    free(t);
}

static void finish(struct task *t, int code) {
    finish_with(t, (struct sim_result){code, t->stamp, t->node->index, t->wrote});
}

static void retry(struct task *t, void (*step)(void *arg)) {
    uint64_t wait_ns = SIM_MS + (sim_world.now_ns - t->started_ns) / 16;

    if (sim_is_dead(t->node) || sim_world.now_ns >= t->request.deadline_ns) {
        finish(t, OC_E_DEADLINE);
    } else {
        sim_later(t->node, wait_ns, step, t);
    }
}

/* ---- reads ---- */

static void answer_read(void *arg) {
    struct task *t = arg;
    enum oc_verdict verdict = t->hold == 0
                                  ? OC_READ_SERVE
                                  : oc_replica_check_hold(t->node->replica, t->route.generation,
                                                          sim_key(t->request.key), t->hold);

    if (verdict == OC_READ_RETRY) {
        t->stamp = 0;
        retry(t, route);
    } else if (verdict != OC_READ_SERVE) {
        retry(t, answer_read);
    } else {
        finish(t, t->stamp != 0 ? 0 : OC_E_NOT_FOUND);
    }
}

static void read_here(void *arg) {
    struct task *t = arg;
    struct sim_node *n = t->node;
    struct oc_span key = sim_key(t->request.key);
    struct oc_object obj;

    if (sim_is_dead(n) || oc_objects_find(n->store, key, &obj) != 0) {
        obj = (struct oc_object){0};
    }
    enum oc_verdict verdict =
        oc_replica_check_read(&n->worker, &t->route, key, obj.version, obj.seq, &t->hold);

    if (verdict == OC_READ_RETRY ||
        (verdict == OC_READ_ARRIVING && sim_world.now_ns < t->started_ns + ARRIVING_NS)) {
        retry(t, route);
        return;
    }
    if (verdict == OC_READ_SERVE) {
        if (obj.version == t->request.if_stamp) {
            write_here(t);
            return;
        }
        t->stamp = obj.version;
        t->value.len = 0;
        sim_store_read(n, key, &obj, &t->value);
        sim_check_value(t->request.key, obj.version, oc_buf_span(&t->value));
    }
    answer_read(t);
}

/* ---- writes ---- */

static void on_written(struct oc_replica_write *w, int code) {
    struct task *t = OC_CONTAINER(w, struct task, write);

    t->stamp = w->item.stamp;
    t->wrote = true;
    if (t->request.op == SIM_PURGE) {
        sim_note_purge(t->request.key, t->stamp, -1);
    }
    finish(t, code == OC_E_ABORTED ? SIM_CONTESTED : code);
}

static void store_here(void *arg) {
    struct task *t = arg;
    struct oc_replica_write *w = &t->write;
    uint32_t marker_s = oc_objects_time_s(t->node->store) + OC_REPLICA_MARKER_S;
    uint64_t doubt_seq = w->conditional ? t->route.plan.doubt_seq : 0;
    struct oc_write local = {
        .key = w->item.key,
        .kind = (enum oc_object_kind)w->item.kind,
        .stamp = w->item.stamp,
        .ignore_through = doubt_seq > t->route.since ? doubt_seq : t->route.since,
        .value = {.p = t->value.data, .len = t->value.len},
        .expires_at_s = t->request.op == SIM_PUT ? (uint32_t)w->item.expires_at_s : marker_s,
        .condition = w->conditional ? OC_WRITE_IF_VERSION : OC_WRITE_ALWAYS,
        .if_version = t->request.if_stamp,
    };
    int rc = sim_store_put(t->node, &local);
    struct oc_object winner;

    /* A plain write that lost to a plain one counts as made just before it. */
    if (rc == OC_E_PRECONDITION ||
        (local.superseded &&
         (w->conditional || (oc_objects_peek(t->node->store, local.key, &winner) == 0 &&
                             (winner.version & OC_STAMP_CONDITIONAL) != 0)))) {
        oc_replica_withdraw(w);
        retry(t, route);
    } else if (rc == 0) {
        oc_replica_replicate(w);
    } else {
        oc_replica_abandon(w);
        finish(t, rc);
    }
}

static void write_here(void *arg) {
    struct task *t = arg;
    struct oc_replica_write *w = &t->write;
    uint32_t ttl_s = t->request.ttl_s;

    t->value.len = 0;
    if (t->request.op == SIM_PUT) {
        sim_value(&t->request, &t->value);
    }
    w->push = t->value.len > OC_REPLICA_INLINE_MAX;
    w->conditional = t->request.if_stamp != 0;
    w->done = on_written;
    w->item = (struct oc_item){
        .key = sim_key(t->request.key),
        .kind = t->request.op == SIM_PUT ? OC_COPY_VALUE : OC_COPY_DELETED,
        .expires_at_s = ttl_s != 0 ? oc_objects_time_s(t->node->store) + ttl_s : 0,
        .value = w->push ? OC_SPAN_EMPTY : oc_buf_span(&t->value),
    };
    int rc = oc_replica_begin(&t->node->worker, &t->route, w);

    if (rc == OC_AGAIN) {
        retry(t, route);
        return;
    }
    OC_CHECK(rc == 0);
    sim_note_write(&t->request, w->item.stamp, (uint32_t)w->item.expires_at_s);
    sim_soon(t->node, store_here, t);
}

static void purge_here(void *arg) {
    struct task *t = arg;

    t->write.item.key = sim_prefix(t->request.key);
    t->write.done = on_written;
    sim_note_purge(t->request.key, 0, 1);
    oc_replica_purge(&t->node->worker, &t->write);
}

/* ---- routing ---- */

static struct task *task_new(struct sim_node *n, const struct sim_request *request) {
    struct task *t = sim_alloc(sizeof *t);

    *t = (struct task){.node = n, .request = *request, .started_ns = sim_world.now_ns};
    oc_buf_init(&t->value, SIZE_MAX);
    n->requests++;
    return t;
}

static void serve_forwarded(struct sim_node *n, struct sim_caller caller, struct oc_span bytes) {
    struct sim_request request;

    memcpy(&request, bytes.p, sizeof request);
    request.hops++;
    struct task *t = task_new(n, &request);

    t->caller = caller;
    route(t);
}

/* A write that may have arrived is not sent again: it would get a second stamp. */
static void on_forwarded(void *arg, int code, struct oc_span response) {
    struct task *t = arg;
    struct sim_result result = {.code = code, .node = t->node->index};

    if (code == 0) {
        memcpy(&result, response.p, sizeof result);
    }
    if (result.code == NOT_HERE || code == SIM_REFUSED || (code != 0 && t->request.op == SIM_GET)) {
        retry(t, route);
    } else {
        finish_with(t, result);
    }
}

static void route(void *arg) {
    struct task *t = arg;
    struct oc_replica_io *io = &t->node->worker;
    enum sim_op op = t->request.op;

    if (sim_is_dead(t->node) || sim_world.now_ns >= t->request.deadline_ns) {
        finish(t, OC_E_DEADLINE);
        return;
    }
    enum oc_way way = op == SIM_PURGE
                          ? oc_replica_route_all(io)
                          : oc_replica_route(io, sim_key(t->request.key), op != SIM_GET, &t->route);
    int late = op != SIM_GET && t->request.hops > 0 && way != OC_WAY_WAIT
                   ? oc_replica_check_forwarded(io->replica, t->request.from, t->request.session)
                   : 0;

    way = late == OC_AGAIN ? OC_WAY_WAIT : way;
    if (late == OC_E_ABORTED) {
        finish(t, OC_E_UNAVAILABLE);
    } else if (way == OC_WAY_HERE) {
        sim_soon(t->node,
                 op == SIM_GET || t->request.if_stamp != 0 ? read_here
                 : op == SIM_PURGE                         ? purge_here
                                                           : write_here,
                 t);
    } else if (way != OC_WAY_FORWARD) {
        retry(t, route);
    } else if (t->request.hops == HOPS_MAX) {
        finish(t, NOT_HERE);
    } else {
        const struct oc_layout_member *to = &io->layout->members[t->route.plan.primary];
        struct sim_request sent = t->request;

        sent.from = oc_replica_key(io->replica);
        sent.session = to->session;
        sim_call(t->node, sim_node_of(to->seat), serve_forwarded, oc_span(&sent, sizeof sent),
                 (t->request.deadline_ns - sim_world.now_ns) / SIM_MS + 1, on_forwarded, t);
    }
}

void sim_request(struct sim_node *n, const struct sim_request *request, sim_result_fn *done,
                 void *arg) {
    struct task *t = task_new(n, request);

    t->done = done;
    t->arg = arg;
    sim_later(n, 0, route, t);
}
