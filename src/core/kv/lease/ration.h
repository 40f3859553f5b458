/* Divides something that tenants share and that cannot be taken back from them, such as mappings.
 * Half of it is reserved for them in equal parts, and the other half goes to whoever asks first. So
 * no tenant can lock another out, and a single one can use all of it. */
#ifndef OC_CORE_KV_LEASE_RATION_H
#define OC_CORE_KV_LEASE_RATION_H

#include "core/kv/block/store.h"

/* Zeroed, it has no limit. */
struct oc_kv_ration {
    bool limited;
    uint64_t common, common_used;
    uint64_t reserved[OC_KV_SHARES_MAX], used[OC_KV_SHARES_MAX];
};

void oc_kv_ration_init(struct oc_kv_ration *r, uint64_t total, size_t share_count);
/* Before any use: moves what a share has reserved beyond `most` to the common part. */
void oc_kv_ration_trim(struct oc_kv_ration *r, size_t share, uint64_t most);
uint64_t oc_kv_ration_room(const struct oc_kv_ration *r, size_t share);
/* It may take more than there is room for, which never reduces another share's reserved part. */
void oc_kv_ration_take(struct oc_kv_ration *r, size_t share, uint64_t amount);
void oc_kv_ration_give(struct oc_kv_ration *r, size_t share, uint64_t amount);

#endif
