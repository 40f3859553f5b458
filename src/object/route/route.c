/* Routing: one function for each kind of operation picks the table that serves it. */
#include "object/route/route.h"

#include <stdio.h>

#include "core/route/route_choice.h"
#include "object/local/local.h"
#include "object/remote/missing.h"
#include "core/replica/purge.h"

static void refuse_hops(struct oc_op *op) {
    char text[64];

    oc_svc_count_route(op->w->svc, OC_SVC_ROUTE_HOPS);
    (void)snprintf(text, sizeof text, "max hop count exceeded (%u hops, max %u)", op->hops,
                   OC_ROUTE_HOPS_MAX);
    oc_op_refuse(op, OC_E_EXHAUSTED, text);
}

static void refuse_nobody(struct oc_op *op) {
    oc_svc_count_route(op->w->svc, OC_SVC_ROUTE_NOBODY);
    oc_op_refuse(op, OC_E_UNAVAILABLE, oc_remote_nobody);
}

/* Who serves this key. NULL: the operation was refused. */
static const struct oc_ops *by_key(struct oc_op *op, struct oc_span key) {
    struct oc_svc *s = op->w->svc;
    struct oc_ring_peers *p = &op->w->routes->peers;
    uint32_t member = 0;

    switch (oc_route_decide(p->view, key, op->hops, op->forwarded, &member)) {
    case OC_ROUTE_HERE:
        oc_svc_count_route(s, OC_SVC_ROUTE_LOCAL);
        return &oc_local_ops;
    case OC_ROUTE_HOPS:
        refuse_hops(op);
        return NULL;
    case OC_ROUTE_NOBODY:
        refuse_nobody(op);
        return NULL;
    case OC_ROUTE_THERE:
        break;
    }
    if (oc_ring_peers_at(p, member) == NULL) {
        oc_svc_count_route(s, OC_SVC_ROUTE_FAILED);
        oc_op_refuse(op, OC_E_UNAVAILABLE, "this node is shutting down");
        return NULL;
    }
    oc_svc_count_route(s, OC_SVC_ROUTE_FORWARDED);
    return &oc_remote_ops;
}

/* Who serves an operation that concerns several members. NULL: it was refused. */
static const struct oc_ops *by_ring(struct oc_op *op) {
    switch (oc_route_decide_all(oc_svc_view(op->w), op->hops, op->forwarded)) {
    case OC_ROUTE_HERE:
        oc_svc_count_route(op->w->svc, OC_SVC_ROUTE_LOCAL);
        return &oc_local_ops;
    case OC_ROUTE_HOPS:
        refuse_hops(op);
        return NULL;
    case OC_ROUTE_NOBODY:
        refuse_nobody(op);
        return NULL;
    case OC_ROUTE_THERE:
        break;
    }
    oc_svc_count_route(op->w->svc, OC_SVC_ROUTE_ALL);
    return &oc_remote_ops;
}

/* No node can store any other key, so this one refuses it or misses. */
static bool is_valid(struct oc_span key) {
    return key.len > 0 && key.len <= OC_KEY_MAX;
}

/* The ring snapshot, if another node sent this operation to collect our share of the cluster's
 * keys; else NULL. A node keeps the values of keys that have moved to another owner. */
static struct oc_ring_snapshot *share_of(const struct oc_op *op) {
    struct oc_ring_snapshot *view = oc_svc_view(op->w);

    return view != NULL && view->slot_count > 0 && op->forwarded ? view : NULL;
}

static void route_get(struct oc_op *op, struct oc_span key, const struct oc_op_read *read) {
    const struct oc_ops *ops = is_valid(key) || !read->stat ? by_key(op, key) : &oc_local_ops;

    if (ops != NULL) {
        ops->get(op, key, read);
    }
}

static void route_put(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    const struct oc_ops *ops = is_valid(key) ? by_key(op, key) : &oc_local_ops;

    if (ops != NULL) {
        ops->put(op, key, meta);
    }
}

static void route_delete(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    const struct oc_ops *ops = is_valid(key) ? by_key(op, key) : &oc_local_ops;

    if (ops != NULL) {
        ops->del(op, key, meta);
    }
}

static void route_set_ttl(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    const struct oc_ops *ops = is_valid(key) ? by_key(op, key) : &oc_local_ops;

    if (ops != NULL) {
        ops->set_ttl(op, key, meta);
    }
}

static bool lacks_members(const struct oc_svc_worker *w) {
    struct oc_missing missing = {0};

    if (oc_svc_view(w) != NULL && !w->svc->cfg.drop_stale) {
        oc_missing_add_ring(&missing, oc_svc_view(w));
    }
    return missing.len > 0;
}

static void route_scan(struct oc_op *op, const struct oc_op_scan *scan) {
    bool here = scan->local && op->hops <= OC_ROUTE_HOPS_MAX;
    const struct oc_ops *ops = here ? &oc_local_ops : by_ring(op);
    struct oc_op_scan ours = *scan;

    if (ops == NULL) {
        return;
    }
    /* The merge names the missing members, so the last node that is left needs it too. */
    if (!here && !op->forwarded && op->hops == 0 && lacks_members(op->w)) {
        ops = &oc_remote_ops;
    }
    /* A node that merges by another ring gets all keys, and picks by its own. */
    if (scan->epoch.len == 0 || oc_span_equal(scan->epoch, oc_span_str(op->w->routes->epoch))) {
        ours.share.view = share_of(op);
    }
    ops->scan(op, &ours);
}

static void route_multi_get(struct oc_op *op, const struct oc_span *keys, size_t count) {
    const struct oc_ops *ops = by_ring(op);

    if (ops != NULL) {
        ops->multi_get(op, keys, count);
    }
}

static void route_delete_prefix(struct oc_op *op, const struct oc_op_prefix *prefix) {
    const struct oc_ops *ops = by_ring(op);
    struct oc_op_prefix ours = *prefix;

    if (ops != NULL && oc_purge_is_inverse(prefix->prefix)) {
        oc_op_end(op,
                  &(struct oc_op_result){.code = OC_E_UNIMPLEMENTED,
                                         .text = OC_SPAN_LIT("these nodes delete only by prefix")});
    } else if (ops != NULL && prefix->dry_run && !op->forwarded && op->hops == 0 &&
               lacks_members(op->w)) {
        oc_remote_ops.delete_prefix(op, prefix); /* which names them */
    } else if (ops != NULL) {
        ours.share.view = share_of(op);
        ops->delete_prefix(op, &ours);
    }
}

const struct oc_ops oc_route_ops = {
    .get = route_get,
    .put = route_put,
    .del = route_delete,
    .set_ttl = route_set_ttl,
    .scan = route_scan,
    .multi_get = route_multi_get,
    .delete_prefix = route_delete_prefix,
};
