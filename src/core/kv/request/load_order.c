/* Sizes are compared only with each other, so the order suits a link of any speed. */
#include "core/kv/request/load_order.h"

#include "base/check.h"

/* A load is short beside one that has this many times its bytes left. */
#define SHORT_RATIO 4u
/* An engine can claim no greater age. */
#define AGE_MAX_US 60000000u

uint64_t oc_kv_load_began_us(uint32_t wrapped_us, uint64_t now_us) {
    uint32_t age_us = (uint32_t)now_us - wrapped_us;

    if (wrapped_us == 0 || age_us > AGE_MAX_US || age_us > now_us) {
        return now_us;
    }
    return now_us - age_us;
}

static bool is_short(const struct oc_kv_ordered_load *load,
                     const struct oc_kv_ordered_load *beside) {
    return load->left_bytes <= beside->left_bytes / SHORT_RATIO;
}

void oc_kv_load_order_add(struct oc_list *order, struct oc_kv_ordered_load *load, uint64_t bytes) {
    struct oc_list *next = order;

    OC_CHECK(bytes > 0 && load->running_jobs == 0);
    load->passable_bytes = load->left_bytes;
    for (; next->prev != order; next = next->prev) {
        struct oc_kv_ordered_load *other =
            OC_CONTAINER(next->prev, struct oc_kv_ordered_load, link);

        if (load->began_us < other->began_us && !is_short(other, load)) {
            continue;
        }
        if (!is_short(load, other) || bytes > other->passable_bytes) {
            break;
        }
        other->passable_bytes -= bytes;
    }
    oc_list_insert_before(next, &load->link);
}

struct oc_kv_ordered_load *oc_kv_load_order_next(struct oc_list *order, unsigned threads) {
    unsigned taken = 0;

    OC_CHECK(threads > 0);
    oc_list_each (it, order) {
        struct oc_kv_ordered_load *load = OC_CONTAINER(it, struct oc_kv_ordered_load, link);

        taken += load->running_jobs;
        if (taken >= threads) {
            return NULL;
        }
        if (load->waiting_jobs > 0) {
            return load;
        }
    }
    return NULL;
}
