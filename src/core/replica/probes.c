/* When a node is ready, and what its probes answer. */
#include "core/replica/probes.h"

static const char *why_no_traffic(const struct oc_layout *l,
                                  const struct oc_replica_status *status) {
    if (l->refusal != NULL) {
        return l->refusal;
    }
    return status->aside ? "this node cannot keep up with writes" : NULL;
}

/* Whether `condition` has held for the whole wait. *since_ns is when it began to hold, or 0. */
static bool has_waited(uint64_t *since_ns, bool condition, uint64_t now_ns) {
    if (!condition) {
        *since_ns = 0;
        return false;
    }
    if (*since_ns == 0) {
        *since_ns = now_ns;
    }
    return now_ns >= *since_ns + OC_PEERS_WAIT_NS;
}

static void update_filled(struct oc_probes *p, const struct oc_layout *l,
                          const struct oc_replica_status *status, bool serves, uint64_t now_ns) {
    /* While it doubts a member, it may not have heard of all the writes that it missed. */
    bool heard_all = has_waited(&p->serving_ns, serves, now_ns) || !l->doubts;
    /* A node that starts out of the others' reach does not know yet what it lacks. */
    bool complete = serves && status->ready && !status->refilling && heard_all;

    /* After a removal all members fill at once. They must not all leave the load balancer. */
    p->filled = !status->aside && ((p->filled && p->ready) || complete);
}

void oc_probes_update(struct oc_probes *p, const struct oc_layout *l,
                      const struct oc_replica_status *status, uint32_t live, uint64_t now_ns) {
    const char *why = why_no_traffic(l, status);

    update_filled(p, l, status, why == NULL, now_ns);
    p->failures[OC_PROBE_TRAFFIC] = l->fallback ? NULL : why;
    if (why == NULL && !p->filled) {
        why = "receiving copies";
    }
    p->failures[OC_PROBE_READY] = l->fallback ? NULL : why;
    if (why == NULL && (!l->steady || status->hints > 0)) {
        why = OC_PROBE_MEMBER_DOWN;
    }
    p->failures[OC_PROBE_RESTART] = l->fallback ? NULL : why;
    if (status->ready && !p->ready) {
        p->ready = has_waited(&p->caught_up_ns, true, now_ns) || l->fallback || live <= l->count;
    }
}
