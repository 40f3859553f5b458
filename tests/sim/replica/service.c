/* The part of the object service that the shipping request code needs around it. */
#include <stdlib.h>

#include "object/op/set_ttl.h"
#include "sim.h"

const char oc_svc_no_memory[] = "out of memory";
const char oc_forward_no_room[] = "out of buffers";

void oc_op_refuse(struct oc_op *op, int code, const char *text) {
    oc_op_end(op,
              &(struct oc_op_result){.code = code, .text = oc_span_str(text != NULL ? text : "")});
}

static void release_buffer(struct oc_ref *ref) {
    free(ref);
}

struct oc_forward_buffer *oc_forward_buffer_new(struct oc_svc *s, const struct oc_op *op,
                                                size_t cap) {
    (void)op; /* budgets are not simulated */
    struct oc_forward_buffer *b = sim_alloc(sizeof *b + OC_FORWARD_ROOM + cap);

    *b = (struct oc_forward_buffer){.svc = s, .cap = cap};
    oc_ref_init(&b->ref, release_buffer);
    return b;
}

void oc_forward_buffer_put(struct oc_forward_buffer *b) {
    oc_ref_put(b != NULL ? &b->ref : NULL);
}

struct oc_replica *oc_svc_replica(const struct oc_svc *s) {
    return s->replication->machine;
}

size_t oc_replica_store_bytes(void) {
    return sizeof(struct oc_op);
}

/* ---- not simulated: metrics, budgets, content types, connections and batching ---- */
#pragma GCC diagnostic ignored "-Wunused-parameter"
/* NOLINTBEGIN(misc-unused-parameters,readability-non-const-parameter) */

void oc_svc_count(struct oc_svc *s, enum oc_svc_metric which, int64_t n) {
}
void oc_svc_count_read(struct oc_svc *s, bool file, int code, uint64_t bytes) {
}
void oc_svc_count_route(struct oc_svc *s, enum oc_svc_routed where) {
}
bool oc_svc_charge(struct oc_svc_account *account, const struct oc_op *op, struct oc_svc_charge *c,
                   uint64_t bytes) {
    return true;
}
bool oc_svc_hold_key(struct oc_svc *s, const struct oc_op *op, struct oc_svc_charge *held,
                     uint64_t bytes) {
    return true;
}
bool oc_op_check_type(struct oc_op *op, const struct oc_op_meta *meta) {
    return true;
}
int oc_ring_peers_set_layout(struct oc_ring_peers *p, struct oc_layout *l) {
    return 0;
}
void oc_exchange_flush(struct oc_replica_worker *rw, bool all) {
}

/* ---- never called: node.c is the replica thread, peers.c takes pushes, and no TTL changes ---- */

int oc_replica_host_start(struct oc_svc_worker *w) {
    abort();
}
void oc_replica_host_turn(struct oc_replication *rep) {
    abort();
}
void oc_replica_host_stop(struct oc_replication *rep) {
    abort();
}
void oc_replica_take_push(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    abort();
}
void oc_op_set_ttl(struct oc_op *caller, const struct oc_ops *store, const struct oc_ops *ops,
                   struct oc_span key, const struct oc_op_meta *meta) {
    abort();
}

/* ---- routing by the gossip ring has no promises, so it fails ---- */

static void no_get(struct oc_op *op, struct oc_span key, const struct oc_op_read *read) {
    oc_op_refuse(op, OC_E_UNAVAILABLE, NULL);
}
static void no_write(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    oc_op_refuse(op, OC_E_UNAVAILABLE, NULL);
}
static void no_scan(struct oc_op *op, const struct oc_op_scan *scan) {
    oc_op_refuse(op, OC_E_UNAVAILABLE, NULL);
}
static void no_multi_get(struct oc_op *op, const struct oc_span *keys, size_t count) {
    oc_op_refuse(op, OC_E_UNAVAILABLE, NULL);
}
static void no_purge(struct oc_op *op, const struct oc_op_prefix *prefix) {
    oc_op_refuse(op, OC_E_UNAVAILABLE, NULL);
}
/* NOLINTEND(misc-unused-parameters,readability-non-const-parameter) */

void sim_service_open(struct sim_node *n) {
    static const struct oc_ops ring_ops = {no_get,  no_write,     no_write, no_write,
                                           no_scan, no_multi_get, no_purge};

    n->svc = (struct oc_svc){.cfg = {.objects = n->store, .workers = OC_ARRAY_LEN(n->workers)},
                             .workers = n->workers,
                             .attached = PTHREAD_MUTEX_INITIALIZER,
                             .ring_ops = &ring_ops,
                             .replication = &n->replication};
    n->svc.pools[OC_SVC_BULK] = oc_blockpool_new(OC_SVC_BULK_BLOCK, OC_SVC_BULK_BLOCK);
    n->replication = (struct oc_replication){.machine = n->replica};
    n->worker = (struct oc_svc_worker){.svc = &n->svc, .routes = &n->routes};
    n->workers[0] = &n->worker;
    oc_list_init(&n->tasks);
    sim_host_enter(n->host);
    OC_CHECK(oc_loop_new(&n->worker.loop, NULL) == 0 && oc_replica_worker_new(&n->worker) == 0);
    sim_host_leave();
}

void sim_service_close(struct sim_node *n) {
    OC_CHECK(n->routes.live == 0);
    oc_loop_free(n->worker.loop);
    oc_replica_worker_free(&n->worker);
    oc_blockpool_free(n->svc.pools[OC_SVC_BULK]);
}
