/* The keys, guards and ranges of each request, and which one is due. */
#include "core/kv/member/requests.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/minmax.h"

#define PAGE_KEYS 128
#define NEVER     UINT64_MAX

static void build_read(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    for (enum oc_kv_membership_key key = 0; key < OC_KV_KEY_COUNT; key++) {
        r->ranges[r->range_count++].key = oc_span_str(m->keys[key]);
    }
    r->ranges[r->range_count++] = (struct oc_etcd_range){
        .key = oc_span_str(m->drops.key),
        .end = m->predecessor.skips_parts ? OC_SPAN_EMPTY : oc_span_str(m->drops.end)};
}

static void build_claim(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    for (enum oc_kv_membership_key key = 0; key < OC_KV_KEY_COUNT; key++) {
        struct oc_etcd_kv kv = {.key = oc_span_str(m->keys[key]),
                                .value = oc_kv_value_span(&m->values[key]),
                                .lease = key == OC_KV_KEY_MEMBER ? m->lease : 0,
                                .mod_revision = m->revisions[key]};

        r->guards[r->guard_count++] = kv;
        if (kv.mod_revision == 0 || key == OC_KV_KEY_EPOCH) {
            r->puts[r->put_count++] = kv;
        }
    }
}

/* From the format to the placement. The drops and the members sort between them; the epochs, which
 * accumulate, sort before. The end includes the terminating zero, so that the placement is inside.
 */
static struct oc_etcd_range view_range(const struct oc_kv_membership *m) {
    struct oc_span last = oc_span_str(m->keys[OC_KV_KEY_PLACEMENT]);

    return (struct oc_etcd_range){.key = oc_span_str(m->keys[OC_KV_KEY_FORMAT]),
                                  .end = oc_span(last.p, last.len + 1)};
}

static void build_phase(struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    if (m->phase == OC_KV_PHASE_READ) {
        build_read(m, r);
    } else if (m->phase == OC_KV_PHASE_GRANT) {
        /* With a random id, revoking it on a replaced etcd cannot hit another process. */
        r->method = OC_ETCD_GRANT;
        r->lease = (int64_t)(oc_rng_next(&m->cfg.rng) >> 1) | 1;
        r->ttl_s = m->cfg.ttl_s;
    } else if (m->phase == OC_KV_PHASE_CLAIM) {
        build_claim(m, r);
    } else if (m->phase == OC_KV_PHASE_SNAPSHOT) {
        r->ranges[r->range_count++] = view_range(m);
        r->ranges[0].key = m->cursor.len > 0 ? oc_buf_span(&m->cursor) : r->ranges[0].key;
        r->ranges[0].limit = PAGE_KEYS;
        r->ranges[0].revision = m->revision;
    } else {
        OC_CHECK(m->phase == OC_KV_PHASE_OPEN_WATCH);
        r->method = OC_ETCD_WATCH;
        r->ranges[r->range_count++] = view_range(m);
        r->ranges[0].revision = m->revision + 1;
    }
}

/* The second guard keeps a manager whose lease has ended from writing. */
static void build_proposal(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    r->guards[r->guard_count++] = r->puts[r->put_count++] =
        (struct oc_etcd_kv){.key = oc_span_str(m->keys[OC_KV_KEY_PLACEMENT]),
                            .value = oc_kv_value_span(&m->proposal),
                            .mod_revision = m->proposal_revision};
    r->guards[r->guard_count++] = (struct oc_etcd_kv){.key = oc_span_str(m->keys[OC_KV_KEY_MEMBER]),
                                                      .mod_revision = m->claim_revision};
}

static void build_drain(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    r->puts[r->put_count++] = (struct oc_etcd_kv){.key = oc_span_str(m->drain.key),
                                                  .value = oc_span_str(m->drain.wanted ? "1" : "0"),
                                                  .lease = m->lease};
}

/* A record without OC_KV_FEATURE_PENDING is a goodbye. */
static void put_pending(struct oc_kv_membership *m, int64_t lease, uint64_t features,
                        struct oc_etcd_request *r) {
    struct oc_kv_member record = m->candidate;

    record.features |= features;
    record.epoch = oc_max(record.epoch, 1);
    oc_kv_member_encode(&record, &m->pending.value);
    (void)snprintf(m->pending.key, sizeof m->pending.key, "%s%" PRIx64, m->pending.prefix,
                   (uint64_t)lease); /* it fits */
    r->method = OC_ETCD_TXN;
    r->puts[r->put_count++] = (struct oc_etcd_kv){.key = oc_span_str(m->pending.key),
                                                  .value = oc_kv_value_span(&m->pending.value),
                                                  .lease = lease};
}

static void build_pending(struct oc_kv_membership *m, struct oc_etcd_request *r) {
    put_pending(m, m->lease, OC_KV_FEATURE_PENDING, r);
    m->pending.sent_revision = m->drops.revision;
    r->guards[r->guard_count++] =
        (struct oc_etcd_kv){.key = oc_span_str(m->drops.key), .mod_revision = m->drops.revision};
}

static void build_goodbye(struct oc_kv_membership *m, struct oc_etcd_request *r) {
    if (m->self.epoch == 0) {
        put_pending(m, m->old_lease, 0, r);
        return;
    }
    r->method = OC_ETCD_TXN;
    r->puts[r->put_count++] = (struct oc_etcd_kv){
        .key = oc_span_str(m->goodbye.key), .value = OC_SPAN_LIT("1"), .lease = m->old_lease};
}

/* Revisions start again in an etcd that has lost its data, which the second guard reveals. */
static void build_drops(struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    oc_kv_drop_keys_build_write(&m->drops, r);
    r->guards[r->guard_count++] = (struct oc_etcd_kv){
        .key = oc_span_str(m->keys[OC_KV_KEY_MEMBER]),
        .mod_revision =
            m->predecessor.is_registered ? m->revisions[OC_KV_KEY_MEMBER] : m->claim_revision};
}

/* ---- what is due ---- */

/* The write is repeated until the Watch shows it, which also corrects one that arrives late. */
static uint64_t drain_due_ns(const struct oc_kv_membership *m) {
    const struct oc_kv_member *seen =
        oc_kv_member_view_by_incarnation(&m->view, &m->self.incarnation);

    if (m->phase != OC_KV_PHASE_WATCH || m->request.open || seen == NULL ||
        seen->drained == m->drain.wanted) {
        return NEVER;
    }
    return m->drain.retry.due_ns;
}

static uint64_t listed_due_ns(const struct oc_kv_membership *m) {
    if (m->phase != OC_KV_PHASE_WATCH || m->request.open || !oc_kv_listed_read_is_due(&m->listed)) {
        return NEVER;
    }
    return m->listed_retry.due_ns;
}

static uint64_t write_due_ns(const struct oc_kv_membership *m) {
    bool has_write = m->proposal.len > 0 || m->drops.write.head.len > 0;

    return has_write && !m->request.open ? m->write_retry.due_ns : NEVER;
}

static uint64_t keep_alive_due_ns(const struct oc_kv_membership *m) {
    return m->lease != 0 && !m->request.open ? m->keep_alive.due_ns : NEVER;
}

static uint64_t work_due_ns(const struct oc_kv_membership *m) {
    bool has_work = m->old_lease != 0 || (m->phase < OC_KV_PHASE_WATCH && m->deadline_ns == 0);

    if (m->self.endpoint[0] == '\0') {
        return NEVER;
    }
    return has_work && !m->request.open ? m->work.due_ns : NEVER;
}

uint64_t oc_kv_membership_next_due_ns(const struct oc_kv_membership *m) {
    return oc_min(oc_min(keep_alive_due_ns(m), work_due_ns(m)),
                  oc_min(write_due_ns(m), oc_min(drain_due_ns(m), listed_due_ns(m))));
}

void oc_kv_membership_send_next(struct oc_kv_membership *m, uint64_t now_ns,
                                struct oc_kv_membership_effects *fx) {
    struct oc_etcd_request *r = &fx->request;
    enum oc_kv_membership_errand errand = OC_KV_NO_ERRAND;

    if (keep_alive_due_ns(m) <= now_ns) {
        r->method = OC_ETCD_KEEP_ALIVE;
        r->lease = m->lease;
    } else if (write_due_ns(m) <= now_ns && m->proposal.len > 0) {
        build_proposal(m, r);
        errand = OC_KV_WRITES_PLACEMENT;
    } else if (write_due_ns(m) <= now_ns) {
        build_drops(m, r);
        errand = OC_KV_WRITES_DROPS;
    } else if (drain_due_ns(m) <= now_ns) {
        build_drain(m, r);
        errand = OC_KV_WRITES_DRAIN;
    } else if (listed_due_ns(m) <= now_ns) {
        oc_kv_listed_build_read(&m->listed, r);
        errand = OC_KV_READS_LISTED;
    } else if (work_due_ns(m) > now_ns) {
        return;
    } else if (m->goodbye.is_due) {
        build_goodbye(m, r);
        errand = OC_KV_WRITES_GOODBYE;
    } else if (m->old_lease != 0) {
        r->method = OC_ETCD_REVOKE;
        r->lease = m->old_lease;
    } else if (m->phase == OC_KV_PHASE_ANNOUNCE) {
        build_pending(m, r);
    } else {
        build_phase(m, r);
    }
    fx->send = true;
    if (r->method == OC_ETCD_WATCH) {
        m->deadline_ns = now_ns + OC_ETCD_TIMEOUT_MS * OC_NS_PER_MS;
        return;
    }
    m->request.open = true;
    m->request.errand = errand;
    m->request.method = r->method;
    m->request.lease = r->lease;
    m->request.sent_ns = now_ns;
}
