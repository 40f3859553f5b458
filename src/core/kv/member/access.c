/* What the owner of the membership machine asks of it between two steps. */
#include "core/kv/member/machine.h"

#include "base/check.h"

void oc_kv_membership_set_endpoint(struct oc_kv_membership *m, const char *endpoint) {
    OC_CHECK(m->self.endpoint[0] == '\0' && oc_kv_endpoint_valid(endpoint));
    memcpy(m->self.endpoint, endpoint, strlen(endpoint) + 1);
    if (m->phase == OC_KV_PHASE_READ) {
        m->problem = "not registered in etcd yet";
    }
}

void oc_kv_membership_set_drained(struct oc_kv_membership *m, bool drained) {
    m->drain.wanted = drained;
    m->drain.retry = (struct oc_kv_retry){0};
}

bool oc_kv_membership_is_awaited(const struct oc_kv_membership *m) {
    return m->phase == OC_KV_PHASE_WATCH || (m->predecessor.is_registered && m->pending.is_written);
}

void oc_kv_membership_return(struct oc_kv_membership *m) {
    if (m->phase == OC_KV_PHASE_AWAY) {
        m->phase = OC_KV_PHASE_READ;
        m->problem = "registering in etcd again";
        m->work = (struct oc_kv_retry){0};
    }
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

struct oc_kv_drop_write *oc_kv_membership_write_drops(struct oc_kv_membership *m) {
    if (m->drops.write.head.len > 0) {
        return NULL;
    }
    m->drops.write_revision = m->drops.revision;
    return &m->drops.write;
}
