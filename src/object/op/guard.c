/* The node that a client reaches decides. What it sends on to other nodes carries its own token. */
#include "object/op/guard.h"

#include <assert.h>

#include "core/codec/grant.h"
#include "object/op/service.h"

bool oc_guard_allows(struct oc_op *op, enum oc_right right, struct oc_span key) {
    const char *why;

    if (oc_grant_has(op->grant, OC_RIGHT_ADMIN)) {
        return true;
    }
    if (op->forwarded || op->hops > 0) { /* these skip routing, and admit a replica's headers */
        why = "only a token with the scope admin may send forwarded requests";
    } else if (!oc_grant_has(op->grant, right)) {
        why = right == OC_RIGHT_READ ? "this token may not read" : "this token may not write";
    } else if (!oc_grant_covers(op->grant, key)) {
        why = "the key or prefix is outside this token's prefixes";
    } else {
        return true;
    }
    oc_svc_count(op->w->svc, OC_SVC_X_auth_denied, 1);
    oc_op_refuse(op, OC_E_PERMISSION, why);
    return false;
}

static void guard_get(struct oc_op *op, struct oc_span key, const struct oc_op_read *read) {
    if (oc_guard_allows(op, OC_RIGHT_READ, key)) {
        op->w->svc->guarded->get(op, key, read);
    }
}

static void guard_put(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    if (oc_guard_allows(op, OC_RIGHT_WRITE, key)) {
        op->w->svc->guarded->put(op, key, meta);
    }
}

static void guard_delete(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    if (oc_guard_allows(op, OC_RIGHT_WRITE, key)) {
        op->w->svc->guarded->del(op, key, meta);
    }
}

static void guard_set_ttl(struct oc_op *op, struct oc_span key, const struct oc_op_meta *meta) {
    if (oc_guard_allows(op, OC_RIGHT_WRITE, key)) {
        op->w->svc->guarded->set_ttl(op, key, meta);
    }
}

/* A start key or continuation token only says where to begin among the keys with the prefix. */
static void guard_scan(struct oc_op *op, const struct oc_op_scan *scan) {
    if (oc_guard_allows(op, OC_RIGHT_READ, scan->prefix)) {
        op->w->svc->guarded->scan(op, scan);
    }
}

static void guard_multi_get(struct oc_op *op, const struct oc_span *keys, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (!oc_guard_allows(op, OC_RIGHT_READ, keys[i])) {
            return;
        }
    }
    op->w->svc->guarded->multi_get(op, keys, count);
}

static void guard_delete_prefix(struct oc_op *op, const struct oc_op_prefix *prefix) {
    if (oc_guard_allows(op, prefix->dry_run ? OC_RIGHT_READ : OC_RIGHT_WRITE, prefix->prefix)) {
        op->w->svc->guarded->delete_prefix(op, prefix);
    }
}

static_assert(sizeof(struct oc_ops) == 7 * sizeof(void (*)(void)), "guard the new operation here");

const struct oc_ops oc_guard_ops = {
    .get = guard_get,
    .put = guard_put,
    .del = guard_delete,
    .set_ttl = guard_set_ttl,
    .scan = guard_scan,
    .multi_get = guard_multi_get,
    .delete_prefix = guard_delete_prefix,
};
