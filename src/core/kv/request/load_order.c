/* Sizes are compared only with each other, so the order suits a link of any speed. */
#include "core/kv/request/load_order.h"

#include "base/check.h"

/* A load is short beside one that has this many times its bytes left. */
#define SHORT_RATIO 4u

void oc_kv_load_order_add(struct oc_list *order, struct oc_kv_ordered_load *load, uint64_t bytes) {
    struct oc_list *next = order;

    OC_CHECK(bytes > 0);
    *load = (struct oc_kv_ordered_load){.passable_bytes = bytes, .left_bytes = bytes};
    while (next->prev != order) {
        struct oc_kv_ordered_load *older =
            OC_CONTAINER(next->prev, struct oc_kv_ordered_load, link);

        if (bytes > older->left_bytes / SHORT_RATIO || bytes > older->passable_bytes) {
            break;
        }
        older->passable_bytes -= bytes;
        next = next->prev;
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
