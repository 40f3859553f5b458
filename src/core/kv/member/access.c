/* What the owner of the membership machine asks of it between two steps. */
#include "core/kv/member/machine.h"

void oc_kv_membership_set_drained(struct oc_kv_membership *m, bool drained) {
    m->drain.wanted = drained;
    m->drain.retry = (struct oc_kv_retry){0};
}

int oc_kv_membership_propose(struct oc_kv_membership *m,
                             const struct oc_kv_placement_record *record, struct oc_error *err) {
    if (m->phase != OC_KV_PHASE_WATCH) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "%s", m->problem);
    }
    if (m->proposal.len > 0) {
        return oc_error_set(err, OC_E_ABORTED, "another placement is being written; try again");
    }
    oc_kv_placement_encode(record, m->cfg.cluster_name, &m->proposal);
    m->proposal_revision = m->revisions[OC_KV_KEY_PLACEMENT];
    return 0;
}

bool oc_kv_membership_follows_drops(const struct oc_kv_membership *m) {
    return m->phase == OC_KV_PHASE_WATCH || m->predecessor.is_registered;
}

bool oc_kv_membership_has_only_read_drops(const struct oc_kv_membership *m) {
    return m->claim == OC_KV_CLAIM_RETRIED;
}

struct oc_kv_drop_write *oc_kv_membership_write_drops(struct oc_kv_membership *m) {
    if (m->drops.write.head.len > 0) {
        return NULL;
    }
    m->drops.write_revision = m->drops.revision;
    return &m->drops.write;
}
