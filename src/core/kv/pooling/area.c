/* The only place in pooling where the sizes and orders of the two levels differ. */
#include "core/kv/pooling/area.h"

#include "base/minmax.h"
#include "base/plant.h"

#define SSD_COLDER 1.4

/* ---- sizes ---- */

static bool on_ssd(const struct oc_kv_area *a) {
    return a->level == OC_KV_LEVEL_SSD;
}

static const struct oc_kv_share *share_of(const struct oc_kv_area *a) {
    return oc_kv_store_share(a->store, a->share);
}

/* A tenant has its proportional part of the SSD, and whatever the others leave free. */
static uint64_t ssd_capacity(const struct oc_kv_area *a) {
    if (a->ssd == NULL) {
        return 0;
    }
    uint64_t usable = oc_kv_ssd_usable_bytes(a->ssd);
    uint64_t others = oc_kv_store_stats(a->store)->entry_bytes - share_of(a)->ssd_bytes;
    double part = (double)share_of(a)->quota_bytes / (double)oc_kv_store_capacity(a->store);
    return oc_max((uint64_t)(part * (double)usable), oc_excess(usable, others));
}

uint64_t oc_kv_area_capacity(const struct oc_kv_area *a) {
    if (on_ssd(a)) {
        return ssd_capacity(a);
    }
    if (a->share != 0) {
        return share_of(a)->quota_bytes;
    }
    return oc_kv_store_capacity(a->store) - oc_kv_store_used(a->store) + share_of(a)->used_bytes;
}

uint64_t oc_kv_area_surplus(const struct oc_kv_area *a) {
    return on_ssd(a) ? share_of(a)->ssd_surplus_bytes : share_of(a)->surplus_bytes;
}

/* An SSD that takes all blocks has to keep room for those that it has yet to write. */
static uint64_t used_bytes(const struct oc_kv_area *a) {
    const struct oc_kv_share *share = share_of(a);

    if (!on_ssd(a)) {
        return share->used_bytes;
    }
    if (oc_kv_area_last_level(a) != OC_KV_LEVEL_SSD) {
        return share->ssd_bytes;
    }
    return share->ssd_bytes + share->used_bytes - share->surplus_bytes - share->backed_bytes;
}

uint64_t oc_kv_area_room(const struct oc_kv_area *a) {
    return oc_excess(oc_kv_area_capacity(a) + oc_kv_area_surplus(a), used_bytes(a));
}

uint64_t oc_kv_area_unready(const struct oc_kv_area *a) {
    if (on_ssd(a)) {
        return a->moving_bytes;
    }
    return oc_max(share_of(a)->pinned_surplus_bytes, a->moving_bytes);
}

bool oc_kv_area_ssd_exceeds_pool(const struct oc_kv_area *a) {
    return a->ssd != NULL && oc_kv_ssd_usable_bytes(a->ssd) > oc_kv_store_capacity(a->store);
}

bool oc_kv_area_ssd_writes(const struct oc_kv_area *a) {
    oc_list_each (it, &a->ssd->volumes) {
        if (OC_CONTAINER(it, struct oc_kv_volume, link)->busy) {
            return true;
        }
    }
    return false;
}

enum oc_kv_level oc_kv_area_last_level(const struct oc_kv_area *a) {
    if (oc_kv_area_ssd_exceeds_pool(a) && a->ssd->policy == OC_KV_WRITE_ALL) {
        return OC_KV_LEVEL_SSD;
    }
    return OC_KV_LEVEL_POOL;
}

/* ---- the order ---- */

const struct oc_kv_order *oc_kv_area_order(const struct oc_kv_area *a) {
    if (on_ssd(a)) {
        return oc_kv_store_entry_order(a->store, a->share);
    }
    return oc_kv_store_order(a->store, a->share);
}

double oc_kv_area_margin(const struct oc_kv_area *a) {
    return on_ssd(a) ? SSD_COLDER : OC_KV_COLDER;
}

uint32_t oc_kv_area_coldness(const struct oc_kv_area *a, uint32_t idle_since, bool reused) {
    const struct oc_kv_order *o = oc_kv_area_order(a);
    uint32_t age = o->clock - idle_since;

    if (reused && !on_ssd(a)) {
        return (uint32_t)(age / o->weight);
    }
    return age;
}

static uint32_t coldness_of(const struct oc_kv_area *a, const struct oc_kv_node *n) {
    return oc_kv_area_coldness(a, n->idle_since, n->reused);
}

static struct oc_kv_node *node_of_block(struct oc_kv_block *b) {
    return b != NULL ? &b->node : NULL;
}

static struct oc_kv_node *node_of_entry(struct oc_kv_entry *e) {
    return e != NULL && e->group != NULL ? &e->node : NULL;
}

struct oc_kv_node *oc_kv_area_coldest(const struct oc_kv_area *a) {
    if (on_ssd(a)) {
        return node_of_entry(oc_kv_entry_coldest(a->store, a->share));
    }
    return node_of_block(oc_kv_store_coldest(a->store, a->share));
}

struct oc_kv_node *oc_kv_area_newest(const struct oc_kv_area *a) {
    const struct oc_kv_order *o = oc_kv_area_order(a);
    struct oc_kv_node *best = NULL;

    for (size_t place = 0; place < (best != NULL ? OC_KV_LOST : OC_KV_PINNED); place++) {
        if (place != OC_KV_LOST && !oc_list_empty(&o->lists[place])) {
            struct oc_kv_node *n = OC_CONTAINER(o->lists[place].prev, struct oc_kv_node, link);

            if (best == NULL || o->clock - n->idle_since < o->clock - best->idle_since) {
                best = n;
            }
        }
    }
    return best;
}

struct oc_kv_node *oc_kv_area_parent(const struct oc_kv_area *a, const struct oc_kv_node *n) {
    if (!oc_kv_node_has_parent(n)) {
        return NULL;
    }
    if (on_ssd(a)) {
        return node_of_entry(oc_kv_entry_find_code(a->store, n->parent));
    }
    return node_of_block(oc_kv_store_find_code(a->store, n->parent));
}

bool oc_kv_area_is_last_copy(const struct oc_kv_area *a, struct oc_kv_node *n) {
    if (n == NULL) {
        return false;
    }
    if (!on_ssd(a)) {
        return !n->backed && !oc_kv_block_of(n)->write_due &&
               oc_kv_block_of(n)->loan == OC_KV_LOAN_NONE;
    }
    return oc_kv_area_last_level(a) == OC_KV_LEVEL_SSD ||
           oc_kv_store_find_code(a->store, n->code) == NULL;
}

/* The parent, if it is evicted right after this node. */
static struct oc_kv_node *successor(const struct oc_kv_area *a, const struct oc_kv_node *n) {
    struct oc_kv_node *parent = oc_kv_area_parent(a, n);

    if (parent == NULL || parent->place <= OC_KV_LOST || parent->place == OC_KV_PINNED ||
        parent->children != 1) {
        return NULL;
    }
    return parent;
}

struct oc_kv_colder oc_kv_area_colder(const struct oc_kv_area *a, double limit, uint64_t most) {
    struct oc_kv_order_walk walk = oc_kv_order_walk(oc_kv_area_order(a), share_of(a)->blocks);
    struct oc_kv_colder colder = {.warmest = UINT32_MAX};
    struct oc_kv_node *n = NULL;

    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS && colder.bytes < most; i++) {
        if (n != NULL) {
            colder.bytes +=
                on_ssd(a) ? oc_kv_entry_bytes(oc_kv_entry_of(n)) : oc_kv_block_of(n)->extent.bytes;
            n = successor(a, n);
            continue;
        }
        n = oc_kv_order_step(&walk);
        if (n == NULL || (coldness_of(a, n) <= limit && !OC_PLANT(KV_WARM_DISPLACED))) {
            break;
        }
        colder.warmest = coldness_of(a, n);
        if (n->children > 0) {
            n = NULL;
        }
    }
    return colder;
}

bool oc_kv_area_is_stuck(const struct oc_kv_area *a, struct oc_kv_copies c) {
    return a->level == OC_KV_LEVEL_SSD && !oc_kv_copies_readable(c) &&
           !oc_kv_copies_namespace(c)->dropped;
}

void oc_kv_area_give_up_superseded(const struct oc_kv_area *a) {
    const struct oc_kv_node *n;

    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS && (n = oc_kv_area_coldest(a)) != NULL; i++) {
        const struct oc_kv_copies c = oc_kv_store_copies(a->store, n->code);

        if (!oc_kv_copies_superseded(c)) {
            return;
        }
        oc_kv_copies_set_surplus(c, true);
    }
}
