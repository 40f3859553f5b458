/* The operations below the request code, and those of them that go to the node's own store. Other
 * events can run before the store is used, and between a lookup and its answer. */
#include <stdlib.h>

#include "sim.h"

static void inner_free(struct sim_inner *in) {
    oc_ref_put(in->layout != NULL ? &in->layout->ref : NULL);
    oc_buf_done(&in->bytes);
    free(in);
}

static void cancel(void *state) {
    struct sim_inner *in = state;

    in->op = NULL;
    if (!in->running) {
        inner_free(in);
    }
}

static bool take_bytes(void *state, struct oc_span bytes, uint64_t more) {
    (void)more;
    OC_CHECK(oc_buf_append(&((struct sim_inner *)state)->bytes, bytes.p, bytes.len) == 0);
    return true;
}

static void finish(void *state, const struct oc_op_meta *meta) {
    struct sim_inner *in = state;

    in->meta = meta != NULL ? *meta : in->meta;
    in->request.id = oc_load64(in->bytes.data);
    in->request.len = (uint32_t)in->bytes.len;
    sim_inner_start(in);
}

struct sim_inner *sim_inner_new(struct oc_op *op, enum sim_op kind, const struct oc_span *keys,
                                size_t count, const struct oc_op_meta *meta,
                                void (*run)(struct sim_inner *in)) {
    static const struct oc_op_driver driver = {
        .cancel = cancel, .write = take_bytes, .finish = finish};
    struct sim_inner *in = sim_alloc(sizeof *in);

    *in = (struct sim_inner){.op = op,
                             .node = sim_node_of_op(op),
                             .request = {.op = kind, .count = (uint32_t)count},
                             .run = run};
    in->meta = meta != NULL ? *meta : in->meta;
    for (size_t i = 0; i < count; i++) {
        in->request.keys[i] = sim_key_number(keys[i]);
    }
    oc_buf_init(&in->bytes, SIZE_MAX);
    oc_op_attach(op, &driver, in);
    return in;
}

void sim_inner_start(struct sim_inner *in) {
    in->running = true;
    in->run(in);
}

static void deliver(struct sim_inner *in, struct oc_span entries, struct oc_ref *owner) {
    if (in->request.op == SIM_LIST) {
        struct oc_slice page = {entries.p, entries.len, owner};

        in->op->sink->page(in->op, &(struct oc_op_page){.slices = &page, .count = page.len > 0});
        return;
    }
    for (uint32_t i = 0; i < in->request.count && in->op != NULL; i++) {
        struct oc_span bytes;
        struct sim_entry e = sim_entry_find(entries, in->request.keys[i], &bytes);
        struct oc_op_item item = {i,
                                  e.stamp != 0,
                                  {.version = e.stamp, .len = e.len, .seq = e.seq},
                                  {bytes.p, bytes.len, owner}};

        if (in->request.op == SIM_MULTI_GET) {
            (void)in->op->sink->item(in->op, &item); /* what was read may follow a pause */
        } else if (!item.found) {
            in->result.code = OC_E_NOT_FOUND;
        } else {
            oc_op_found(in->op, &item.value);
            if (in->op != NULL) {
                (void)oc_op_data(in->op,
                                 &(struct oc_op_data){&item.chunk, 1, e.len, false}); /* the last */
            }
        }
    }
}

static bool is_write(const struct sim_inner *in) {
    return in->request.op == SIM_PUT || in->request.op == SIM_DELETE;
}

void sim_inner_end(void *inner) {
    struct sim_inner *in = inner;

    if (in->op != NULL && in->result.code == 0 && !is_write(in)) {
        struct oc_forward_buffer *b = oc_forward_buffer_new(&in->node->svc, NULL, in->bytes.len);

        if (in->bytes.len > 0) {
            memcpy(b->data, in->bytes.data, in->bytes.len);
        }
        deliver(in, oc_span(b->data, in->bytes.len), &b->ref);
        oc_forward_buffer_put(b);
    }
    if (in->op != NULL) {
        oc_op_end(in->op, &in->result);
    }
    inner_free(in);
}

/* ---- the store ---- */

static void read_key(struct sim_inner *in, uint32_t key) {
    struct oc_object obj;

    if (!sim_is_dead(in->node) && oc_objects_find(in->node->store, sim_key(key), &obj) == 0 &&
        (in->layout == NULL || oc_layout_serves(in->layout, sim_key(key), obj.seq))) {
        sim_entry_add(&in->bytes, (struct sim_entry){key, (uint32_t)obj.len, obj.version, obj.seq});
        sim_store_read(in->node, sim_key(key), &obj, &in->bytes);
    }
}

static void read_store(void *arg) {
    struct sim_inner *in = arg;

    for (uint32_t i = 0; i < in->request.count; i++) {
        read_key(in, in->request.keys[i]);
    }
    sim_soon(in->node, sim_inner_end, in);
}

static void write_store(void *arg) {
    struct sim_inner *in = arg;
    struct oc_write w = {
        .key = sim_key(in->request.keys[0]),
        .kind = in->meta.kind,
        .stamp = in->meta.stamp,
        .ignore_through = in->meta.ignore_through,
        .value = {.p = in->bytes.data, .len = in->bytes.len},
        .expires_at_s = oc_expiry_seconds(in->meta.expires_at_ms),
        .condition = (enum oc_write_if)in->meta.condition,
        .if_version = in->meta.if_version,
    };
    int rc = w.stamp != 0 ? sim_store_put(in->node, &w) : OC_E_UNAVAILABLE; /* by the ring */

    in->result.code = rc;
    if ((rc == OC_E_PRECONDITION || w.superseded) && in->op != NULL &&
        in->op->sink->keep(in->op, rc != 0) && in->op != NULL) {
        in->running = false;
    } else {
        sim_inner_end(in);
    }
}

static void run(struct sim_inner *in) {
    if (is_write(in)) {
        sim_note_write(&in->request, in->meta.stamp,
                       in->request.op == SIM_PUT ? oc_expiry_seconds(in->meta.expires_at_ms) : 0);
    }
    if (is_write(in) && in->node->store_delay_ns > 0) {
        sim_later(in->node, in->node->store_delay_ns, write_store, in);
    } else {
        sim_soon(in->node, is_write(in) ? write_store : read_store, in);
    }
}

void oc_local_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    (void)read;
    sim_inner_start(sim_inner_new(caller, SIM_GET, &key, 1, NULL, run));
}

static void put(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    (void)sim_inner_new(op, SIM_PUT, &key, 1, meta, run); /* `op` has it */
}

static void del(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    sim_inner_start(sim_inner_new(op, SIM_DELETE, &key, 1, meta, run));
}

static void multi_get(struct oc_op *op, const struct oc_span *keys, size_t count) {
    sim_inner_start(sim_inner_new(op, SIM_MULTI_GET, keys, count, NULL, run));
}

static void list(struct oc_op *op, const struct oc_op_scan *scan) {
    struct sim_inner *in = sim_inner_new(op, SIM_LIST, &scan->prefix, 1, NULL, run);

    in->layout = scan->share.layout;
    oc_ref_get(&in->layout->ref);
    sim_cover_prefix(&in->request);
    sim_inner_start(in);
}

const struct oc_ops oc_local_ops = {
    .get = oc_local_get, .put = put, .del = del, .scan = list, .multi_get = multi_get};
