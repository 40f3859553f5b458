/* The limit on what a tenant's retentions and handoffs pin together. */
#include "base/minmax.h"
#include "core/kv/lease/retention.h"

/* The last quarter of a quota is for the requests that run meanwhile. */
static uint64_t pin_limit(const struct oc_kv_retentions *all, uint8_t share) {
    return oc_kv_store_share(all->store, share)->quota_bytes / 4 * 3;
}

static uint64_t pinned_bytes(const struct oc_kv_retentions *all, uint8_t share) {
    return all->shares[share].retained_bytes + all->shares[share].handoff_bytes;
}

bool oc_kv_pins_lack_room(const struct oc_kv_retentions *all, uint8_t share, uint64_t bytes) {
    return pinned_bytes(all, share) + bytes > pin_limit(all, share);
}

uint64_t oc_kv_handoff_room(const struct oc_kv_retentions *all, uint8_t share) {
    return oc_excess(pin_limit(all, share), pinned_bytes(all, share));
}

size_t oc_kv_handoff_fitting(const struct oc_kv_retentions *all,
                             const struct oc_kv_retention_part *part) {
    uint8_t share = part->ns->share;
    uint64_t bytes = 0;
    size_t count = 0;

    if (oc_kv_ration_room(&all->holdings[OC_KV_HANDOFF], share) == 0) {
        return 0;
    }
    for (struct oc_kv_keys keys = part->keys; keys.count > 0; count++) {
        uint64_t code = oc_kv_code(part->ns, oc_kv_keys_next(&keys));

        if (all->index.count == 0 || oc_kv_index_find(&all->index, code) == NULL) {
            bytes += oc_kv_pool_bytes(part->ns);
        }
        if (oc_kv_pins_lack_room(all, share, bytes)) {
            break;
        }
    }
    return oc_min(count, oc_kv_ration_room(&all->entries[OC_KV_HANDOFF], share));
}
