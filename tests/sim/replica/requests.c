/* The front end: it runs the requests of clients and of other nodes on oc_replica_ops. */
#include <stdio.h>
#include <stdlib.h>

#include "sim.h"

struct task {
    struct oc_op op;
    struct oc_list link;
    struct sim_node *node;
    struct sim_request request;
    sim_result_fn *done;
    void *arg;
    struct sim_caller caller; /* without `done` */
    struct oc_buf entries;
};

void sim_entry_add(struct oc_buf *entries, struct sim_entry entry) {
    OC_CHECK(oc_buf_append(entries, &entry, sizeof entry) == 0);
}

struct sim_entry sim_entry_find(struct oc_span entries, uint32_t key, struct oc_span *ret_value) {
    struct sim_entry e;

    for (size_t at = 0; at < entries.len; at += sizeof e + e.len) {
        memcpy(&e, entries.p + at, sizeof e);
        if (e.key == key) {
            *ret_value = oc_span(entries.p + at + sizeof e, e.len);
            return e;
        }
    }
    *ret_value = OC_SPAN_EMPTY;
    return (struct sim_entry){0};
}

/* ---- purges: no client learns their stamp, but the model needs it ---- */

static void (*purge_done)(struct oc_replica_write *w, int code);
static uint64_t purge_stamp;

void real_purge(struct oc_replica_io *io,
                struct oc_replica_write *w) __asm__("__real_oc_replica_purge");
void watch_purge(struct oc_replica_io *io,
                 struct oc_replica_write *w) __asm__("__wrap_oc_replica_purge");

static void on_purged(struct oc_replica_write *w, int code) {
    purge_stamp = w->item.stamp;
    sim_note_purge(sim_key_number(w->item.key), purge_stamp, -1);
    purge_done(w, code);
}

void watch_purge(struct oc_replica_io *io, struct oc_replica_write *w) {
    purge_done = w->done;
    w->done = on_purged;
    sim_note_purge(sim_key_number(w->item.key), 0, 1);
    real_purge(io, w);
}

/* ---- results ---- */

static void add_slices(struct task *t, const struct oc_slice *slices, unsigned count) {
    for (unsigned i = 0; i < count; i++) {
        OC_CHECK(oc_buf_append(&t->entries, slices[i].p, slices[i].len) == 0);
    }
}

static void add_value(struct task *t, uint32_t index, const struct oc_op_value *value) {
    sim_entry_add(&t->entries, (struct sim_entry){t->request.keys[index], (uint32_t)value->len,
                                                  value->version, 0});
}

static void on_found(struct oc_op *op, const struct oc_op_value *value) {
    add_value((struct task *)op, 0, value);
}

static bool on_data(struct oc_op *op, const struct oc_op_data *data) {
    add_slices((struct task *)op, data->slices, data->count);
    return true;
}

static bool on_item(struct oc_op *op, const struct oc_op_item *item) {
    if (item->found) {
        add_value((struct task *)op, item->index, &item->value);
        add_slices((struct task *)op, &item->chunk, 1);
    }
    return true;
}

static void on_page(struct oc_op *op, const struct oc_op_page *page) {
    add_slices((struct task *)op, page->slices, page->count);
}

static void on_end(struct oc_op *op, const struct oc_op_result *end) {
    struct task *t = (struct task *)op;
    bool contested = oc_span_starts_with(end->text, OC_SPAN_LIT("the key's primary has changed"));
    struct sim_result result = {sim_is_dead(t->node) ? OC_E_UNAVAILABLE
                                : contested          ? SIM_CONTESTED
                                                     : end->code,
                                t->request.op == SIM_PURGE ? purge_stamp : end->version};

    if (end->code == OC_E_UNAVAILABLE && end->text.len > 0 && sim.traced_key >= 0) {
        sim_log("  %s refuses key %u: %.*s", t->node->id, t->request.keys[0], (int)end->text.len,
                (const char *)end->text.p);
    }
    if (t->done != NULL) {
        t->done(t->arg, result, oc_buf_span(&t->entries));
    } else {
        OC_CHECK(oc_buf_append(&t->entries, &result, sizeof result) == 0);
        sim_reply(t->node, t->caller, 0, oc_buf_span(&t->entries));
    }
    t->node->requests--;
    oc_list_remove(&t->link);
    oc_buf_done(&t->entries);
    sim_later(t->node, 0, free, t);
}

void sim_fail_requests(struct sim_node *n) {
    while (!oc_list_empty(&n->tasks)) {
        struct task *t = OC_CONTAINER(n->tasks.next, struct task, link);

        oc_op_cancel(&t->op);
        on_end(&t->op, &(struct oc_op_result){.code = OC_E_UNAVAILABLE});
    }
}

/* ---- starting ---- */

static void start_put(struct task *t, struct oc_span key) {
    const struct sim_request *q = &t->request;
    struct oc_op_meta meta = {.ttl_s = q->ttl_s,
                              .condition = q->if_stamp != 0 ? OC_IF_VERSION : OC_IF_ALWAYS,
                              .if_version = q->if_stamp};
    struct oc_buf value;

    oc_buf_init(&value, SIZE_MAX);
    sim_value(q, &value);
    oc_replica_ops.put(&t->op, key, &meta);
    (void)oc_op_write(&t->op, oc_buf_span(&value), 0); /* it is all there is */
    oc_op_finish(&t->op, NULL);
    oc_buf_done(&value);
}

static void start(void *arg) {
    static const struct oc_op_sink sink = {
        .found = on_found, .data = on_data, .item = on_item, .page = on_page, .end = on_end};
    struct task *t = arg;
    const struct sim_request *q = &t->request;
    struct oc_span prefix = sim_prefix(q->keys[0]);
    struct oc_span keys[SIM_BATCH_MAX] = {0};
    char epoch[24];

    oc_op_init(&t->op, &t->node->worker, &sink);
    t->op.deadline_ns = sim_world_now(t->node->host).mono_ns + q->deadline_ns - sim_world.now_ns;
    t->op.hops = q->hops;
    t->op.forwarded = q->hops > 0;
    t->op.sender = q->sender;
    oc_list_init(&t->link);
    oc_list_push_back(&t->node->tasks, &t->link);
    for (uint32_t i = 0; i < q->count; i++) {
        keys[i] = sim_key(q->keys[i]);
    }
    if (sim_is_dead(t->node) || sim_world.now_ns >= q->deadline_ns) {
        oc_op_refuse(&t->op, OC_E_DEADLINE, NULL);
    } else if (q->op == SIM_GET) {
        oc_replica_ops.get(&t->op, keys[0], &(struct oc_op_read){0});
    } else if (q->op == SIM_PUT) {
        start_put(t, keys[0]);
    } else if (q->op == SIM_DELETE) {
        oc_replica_ops.del(&t->op, keys[0], &(struct oc_op_meta){0});
    } else if (q->op == SIM_PURGE) {
        oc_replica_ops.delete_prefix(&t->op, &(struct oc_op_prefix){.prefix = prefix});
    } else if (q->op == SIM_MULTI_GET) {
        oc_replica_ops.multi_get(&t->op, keys, q->count);
    } else {
        (void)snprintf(epoch, sizeof epoch, "%.0lu", q->epoch); /* empty for 0 */
        oc_replica_ops.scan(&t->op,
                            &(struct oc_op_scan){.prefix = prefix, .epoch = oc_span_str(epoch)});
    }
}

static struct task *task_new(struct sim_node *n, const void *request) {
    struct task *t = sim_alloc(sizeof *t);

    *t = (struct task){.node = n};
    memcpy(&t->request, request, sizeof t->request);
    oc_buf_init(&t->entries, SIZE_MAX);
    n->requests++;
    return t;
}

void sim_serve_forwarded(struct sim_node *n, struct sim_caller caller, struct oc_span request) {
    struct task *t = task_new(n, request.p);

    t->caller = caller;
    start(t);
}

void sim_request(struct sim_node *n, const struct sim_request *request, sim_result_fn *done,
                 void *arg) {
    struct task *t = task_new(n, request);

    t->done = done;
    t->arg = arg;
    sim_later(n, 0, start, t);
}
