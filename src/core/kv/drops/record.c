/* Reading and writing the record, and when it is complete. */
#include "core/kv/drops/record.h"

#include "base/check.h"
#include "base/minmax.h"
#include "core/kv/member/outage.h"

#define PARTIAL  "partial\n"
#define COMPLETE "complete\n"
/* A member notices a lost etcd at its next renewal, or at the next ping of its connection. */
#define NOTICE_NS_MAX (10 * OC_NS_PER_S)

void oc_kv_drop_record_init(struct oc_kv_drop_record *r, unsigned ttl_s) {
    *r = (struct oc_kv_drop_record){.rejoin_ns = oc_min(ttl_s * OC_NS_PER_S / 6, NOTICE_NS_MAX) +
                                                 OC_KV_REJOIN_NS};
}

static enum oc_kv_drop_record_state parse(struct oc_span value, struct oc_kv_epochs *ret) {
    bool complete = oc_span_starts_with(value, OC_SPAN_LIT(COMPLETE));
    size_t skip = strlen(complete ? COMPLETE : PARTIAL);
    int code = 0;

    ret->floor = ret->count = 0;
    if (!complete && !oc_span_starts_with(value, OC_SPAN_LIT(PARTIAL))) {
        return OC_KV_DROPS_PARTIAL;
    }
    if (value.len > skip) {
        code = oc_kv_state_parse(oc_span_part(value, skip, value.len - skip), ret);
    }
    if (code != 0) {
        ret->floor = ret->count = 0;
        return code == OC_E_UNIMPLEMENTED ? OC_KV_DROPS_FOREIGN : OC_KV_DROPS_PARTIAL;
    }
    return complete ? OC_KV_DROPS_COMPLETE : OC_KV_DROPS_PARTIAL;
}

void oc_kv_drop_record_observe(struct oc_kv_drop_record *r, struct oc_span value, bool is_current,
                               uint64_t now_ns) {
    enum oc_kv_drop_record_state found = parse(value, &r->epochs);

    if (!is_current) {
        r->state = OC_KV_DROPS_UNSEEN;
        return;
    }
    if (found == OC_KV_DROPS_PARTIAL && r->state != OC_KV_DROPS_PARTIAL) {
        r->complete_ns = now_ns + r->rejoin_ns;
    }
    if (found == OC_KV_DROPS_COMPLETE) {
        r->was_complete = true;
    }
    r->state = found;
}

static bool is_complete(const struct oc_kv_drop_record *r, uint64_t now_ns) {
    return r->state == OC_KV_DROPS_COMPLETE || now_ns >= r->complete_ns;
}

bool oc_kv_drop_record_is_behind(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                 uint64_t now_ns) {
    if (r->state == OC_KV_DROPS_UNSEEN || r->state == OC_KV_DROPS_FOREIGN) {
        return false;
    }
    if (r->epochs.floor < ours->floor ||
        (r->state == OC_KV_DROPS_PARTIAL && is_complete(r, now_ns))) {
        return true;
    }
    for (size_t i = 0; i < ours->count; i++) {
        if (oc_kv_epochs_get(&r->epochs, &ours->items[i].name) < ours->items[i].epoch) {
            return true;
        }
    }
    return false;
}

size_t oc_kv_drop_record_encode(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                uint64_t now_ns, uint8_t dst[static OC_KV_DROP_RECORD_BYTES_MAX]) {
    struct oc_span line = oc_span_str(is_complete(r, now_ns) ? COMPLETE : PARTIAL);

    OC_CHECK(r->state == OC_KV_DROPS_PARTIAL || r->state == OC_KV_DROPS_COMPLETE);
    OC_CHECK(oc_kv_epochs_get(ours, NULL) >= oc_kv_epochs_get(&r->epochs, NULL));
    memcpy(dst, line.p, line.len);
    return line.len + oc_kv_state_encode(ours, dst + line.len);
}

bool oc_kv_drop_record_has(const struct oc_kv_drop_record *r, const struct oc_kv_digest *name,
                           uint64_t epoch) {
    if (r->state == OC_KV_DROPS_UNSEEN) {
        return false;
    }
    return (name != NULL ? oc_kv_epochs_get(&r->epochs, name) : r->epochs.floor) >= epoch;
}
