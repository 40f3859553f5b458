/* The operations that the request code sends to other nodes: to the primaries of the keys, or to
 * all members for a list. */
#include "sim.h"

static void on_reply(void *arg, int code, struct oc_span response) {
    struct sim_inner *in = arg;
    struct sim_result result = {.code = code == SIM_REFUSED ? OC_E_UNAVAILABLE : code};

    if (code == 0) {
        response.len -= sizeof result;
        memcpy(&result, response.p + response.len, sizeof result);
        OC_CHECK(oc_buf_append(&in->bytes, response.p, response.len) == 0);
    }
    if (in->result.code == 0) {
        in->result = (struct oc_op_result){
            .code = result.code, .version = result.stamp, .unstarted = code == SIM_REFUSED};
    }
    if (--in->calls == 0) {
        sim_inner_end(in);
    }
}

static void run(struct sim_inner *in) {
    const struct oc_layout *l = oc_replica_layout(in->node->worker.replica);
    uint64_t now_ns = sim_world_now(in->node->host).mono_ns;
    uint64_t left_ns = in->op->deadline_ns > now_ns ? in->op->deadline_ns - now_ns : 0;
    struct sim_request sent = in->request;
    uint32_t primaries[SIM_BATCH_MAX] = {0};

    sent.hops = in->op->hops + 1;
    sent.sender = in->op->sender;
    sent.deadline_ns = sim_world.now_ns + left_ns;
    sent.ttl_s = (uint32_t)in->meta.ttl_s;
    sent.if_stamp = in->meta.if_version;
    for (uint32_t i = 0; i < in->request.count; i++) {
        primaries[i] = oc_layout_primary(l, sim_key(in->request.keys[i]));
    }
    for (uint32_t member = 0; member < l->count; member++) {
        sent.count = 0;
        for (uint32_t i = 0; i < in->request.count; i++) {
            if (sent.op == SIM_LIST ? l->members[member].up : primaries[i] == member) {
                sent.keys[sent.count++] = in->request.keys[i];
            }
        }
        if (sent.count > 0) {
            in->calls++;
            sim_call(in->node, sim_node_of(l->members[member].seat), sim_serve_forwarded,
                     oc_span(&sent, sizeof sent), left_ns / SIM_MS + 1, on_reply, in);
        }
    }
    if (in->calls == 0) {
        in->result.code = OC_E_UNAVAILABLE;
        sim_inner_end(in);
    }
}

void oc_forward_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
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

    in->request.epoch = oc_replica_layout(op->w->replica)->epoch;
    sim_inner_start(in);
}

const struct oc_ops oc_remote_ops = {
    .get = oc_forward_get, .put = put, .del = del, .scan = list, .multi_get = multi_get};
