/* The keys, guards and ranges of each request. machine.c decides which one is due. */
#include "core/kv/member/requests.h"

#include "base/check.h"

#define PAGE_KEYS 128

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

void oc_kv_membership_build_phase(struct oc_kv_membership *m, struct oc_etcd_request *r) {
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
void oc_kv_membership_build_proposal(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    r->guards[r->guard_count++] = r->puts[r->put_count++] =
        (struct oc_etcd_kv){.key = oc_span_str(m->keys[OC_KV_KEY_PLACEMENT]),
                            .value = oc_kv_value_span(&m->proposal),
                            .mod_revision = m->proposal_revision};
    r->guards[r->guard_count++] = (struct oc_etcd_kv){.key = oc_span_str(m->keys[OC_KV_KEY_MEMBER]),
                                                      .mod_revision = m->claim_revision};
}

void oc_kv_membership_build_drain(const struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    r->puts[r->put_count++] = (struct oc_etcd_kv){.key = oc_span_str(m->drain.key),
                                                  .value = oc_span_str(m->drain.wanted ? "1" : "0"),
                                                  .lease = m->lease};
}

/* Revisions start again in an etcd that has lost its data, which the second guard reveals. */
void oc_kv_membership_build_drops(struct oc_kv_membership *m, struct oc_etcd_request *r) {
    r->method = OC_ETCD_TXN;
    oc_kv_drop_keys_build_write(&m->drops, r);
    r->guards[r->guard_count++] = (struct oc_etcd_kv){
        .key = oc_span_str(m->keys[OC_KV_KEY_MEMBER]),
        .mod_revision =
            m->predecessor.is_registered ? m->revisions[OC_KV_KEY_MEMBER] : m->claim_revision};
}
