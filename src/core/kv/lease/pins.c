/* What retentions and handoffs pin together, and each tenant's limit on that. */
#include "base/minmax.h"
#include "core/kv/lease/holding.h"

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

/* False if they do not all fit. */
static bool list_keys(const struct oc_kv_retention *r, struct oc_buf *codes) {
    oc_list_each (it, &r->holdings) {
        const struct retained_set *h = holding_at(it);

        for (size_t i = 0; i < h->count; i++) {
            if (oc_buf_append(codes, &h->marks[i]->node.code, sizeof(uint64_t)) != 0) {
                return false;
            }
        }
    }
    return true;
}

void oc_kv_retentions_list(const struct oc_kv_retentions *all, enum oc_kv_retention_kind kind,
                           struct oc_buf *codes) {
    oc_list_each (it, &all->all) {
        const struct oc_kv_retention *r = OC_CONTAINER(it, struct oc_kv_retention, link);

        if (r->kind == kind && !list_keys(r, codes)) {
            return;
        }
    }
}
