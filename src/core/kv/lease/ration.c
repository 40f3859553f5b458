/* A share uses its reserved part first, and gives back the common part first. */
#include "core/kv/lease/ration.h"

#include "base/minmax.h"

static void set_used(struct oc_kv_ration *r, size_t share, uint64_t used) {
    r->common_used +=
        oc_excess(used, r->reserved[share]) - oc_excess(r->used[share], r->reserved[share]);
    r->used[share] = used;
}

void oc_kv_ration_init(struct oc_kv_ration *r, uint64_t total, size_t share_count) {
    OC_CHECK(share_count > 0 && share_count <= OC_KV_SHARES_MAX);
    *r = (struct oc_kv_ration){.limited = true, .common = total};
    for (size_t i = 0; i < share_count; i++) {
        r->reserved[i] = total / 2 / share_count;
        r->common -= r->reserved[i];
    }
}

void oc_kv_ration_trim(struct oc_kv_ration *r, size_t share, uint64_t most) {
    uint64_t spare = oc_excess(r->reserved[share], most);

    r->reserved[share] -= spare;
    r->common += spare;
}

uint64_t oc_kv_ration_room(const struct oc_kv_ration *r, size_t share) {
    return r->limited ? oc_excess(r->reserved[share], r->used[share]) +
                            oc_excess(r->common, r->common_used)
                      : UINT64_MAX;
}

void oc_kv_ration_take(struct oc_kv_ration *r, size_t share, uint64_t amount) {
    set_used(r, share, r->used[share] + amount);
}

void oc_kv_ration_give(struct oc_kv_ration *r, size_t share, uint64_t amount) {
    OC_CHECK(r->used[share] >= amount);
    set_used(r, share, r->used[share] - amount);
}
