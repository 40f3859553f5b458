/* The callers have checked that the requester is a member. */
#include "kv/manager/retention_wire.h"

#include "base/minmax.h"
#include "kv/transfer/transfer.h"

static void apply(struct oc_kv_notices *n, const struct oc_kv_tenants *tenants,
                  const Orbitkv__V1__Notice *wire, uint64_t now_ns) {
    uint64_t ttl_ns = oc_min(wire->ttl_ms, OC_KV_RETENTION_TTL_MAX_MS) * OC_NS_PER_MS;

    for (size_t share = 0; wire->kind < OC_KV_NOTICE_KINDS && share <= tenants->others; share++) {
        if (strcmp(wire->tenant, oc_kv_tenant_name(tenants, share)) == 0) {
            const struct oc_kv_notice notice = {.kind = (enum oc_kv_notice_kind)wire->kind,
                                                .share = (uint8_t)share,
                                                .name = oc_kv_field_span(wire->name),
                                                .stamp = wire->stamp,
                                                .expires_ns = now_ns + ttl_ns};

            oc_kv_notices_apply(n, notice, now_ns);
        }
    }
}

bool oc_kv_answer_notify(struct oc_kv_notices *n, const struct oc_kv_tenants *tenants,
                         const Orbitkv__V1__NotifyRequest *rq, uint64_t now_ns,
                         Orbitkv__V1__NotifyReply *ret) {
    if (rq->n_notices > OC_KV_BATCH_NOTICES) {
        return false;
    }
    oc_kv_notices_hear(n, rq->clock, now_ns);
    for (size_t i = 0; i < rq->n_notices; i++) {
        apply(n, tenants, rq->notices[i], now_ns);
    }
    orbitkv__v1__notify_reply__init(ret);
    ret->clock = oc_kv_notices_stamp(n, now_ns);
    ret->idle = oc_list_empty(&n->retentions->all) && n->retentions->overflow.records == 0;
    return true;
}

/* 0 if this manager lacks the block. */
static uint64_t sequence_of(const struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_record record = {0};

    if (oc_kv_store_has(ns->store, ns, hash)) {
        (void)oc_kv_store_record(ns->store, oc_kv_code(ns, hash), &record); /* not its parent */
    }
    return record.sequence;
}

bool oc_kv_answer_handoff(const struct oc_kv_retentions *all,
                          const Orbitkv__V1__FindHandoffRequest *rq,
                          uint64_t sequences[OC_KV_HANDOFF_KEYS],
                          Orbitkv__V1__FindHandoffReply *ret) {
    struct oc_kv_keys keys;

    if (rq->namespace_digest.len != sizeof(struct oc_kv_digest) ||
        rq->hash_lengths.len > OC_KV_HANDOFF_KEYS ||
        !oc_kv_keys_parse(oc_kv_field_span(rq->hash_lengths), oc_kv_field_span(rq->hashes),
                          &keys)) {
        return false;
    }
    const struct oc_kv_namespace *ns =
        oc_kv_namespace_find(all->store, (const void *)rq->namespace_digest.data);
    orbitkv__v1__find_handoff_reply__init(ret);
    ret->sequences = memset(sequences, 0, keys.count * sizeof *sequences);
    ret->n_sequences = keys.count;
    if (ns == NULL) {
        return true;
    }
    const struct oc_kv_retention *handoff = oc_kv_handoff_find(all, ns, oc_kv_field_span(rq->name));
    ret->saving = handoff != NULL && handoff->saver != NULL;
    for (size_t i = 0; keys.count > 0; i++) {
        sequences[i] = sequence_of(ns, oc_kv_keys_next(&keys));
    }
    return true;
}
