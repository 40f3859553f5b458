/* Space is best divided when the last block of each queue is equally likely to be needed. The share
 * of evicted blocks that return estimates that likelihood. */
#include "core/block/order.h"

#define GHOSTS_PER_BLOCK 4u
#define ADJUSTMENTS      8u  /* while the cache is replaced once */
#define GRACE            16u /* a new block stays until this part of the cache has been replaced */
#define DECAY            0.97
#define STEP             1.04
#define WEIGHT_START     4.0
#define WEIGHT_MAX       256.0

void oc_kv_order_init(struct oc_kv_order *o) {
    *o = (struct oc_kv_order){.weight = WEIGHT_START};
    oc_list_init(&o->queues[0]);
    oc_list_init(&o->queues[1]);
}

void oc_kv_order_reset(struct oc_kv_order *o) {
    oc_ghost_done(&o->ghost);
    oc_kv_order_init(o);
}

/* The queue is kept in the lowest bit, which does not affect the choice of the ghost's set. */
static uint64_t ghost_key(const struct oc_kv_order_node *n, bool reused) {
    return n->hash ^ reused;
}

void oc_kv_order_admit(struct oc_kv_order *o, struct oc_kv_order_node *n) {
    o->clock++;
    for (unsigned from = 0; from < 2 && o->ghost_blocks > 0; from++) {
        if (oc_ghost_take(&o->ghost, ghost_key(n, from))) {
            o->returned[from]++;
            n->reused = true;
        }
    }
}

void oc_kv_order_release(struct oc_kv_order *o, struct oc_kv_order_node *n) {
    n->idle_since = o->clock;
    oc_list_push_back(&o->queues[n->reused], &n->link);
}

/* A queue without recent evictions counts as returning one block in ten. */
static double return_rate(const struct oc_kv_order *o, bool reused) {
    return (o->returned[reused] + 1) / (o->evicted[reused] + 10);
}

static void adjust(struct oc_kv_order *o) {
    double weight =
        return_rate(o, true) > return_rate(o, false) ? o->weight * STEP : o->weight / STEP;

    o->weight = weight < 1 ? 1 : weight > WEIGHT_MAX ? WEIGHT_MAX : weight;
    o->evictions = 0;
    for (unsigned i = 0; i < 2; i++) {
        o->evicted[i] *= DECAY;
        o->returned[i] *= DECAY;
    }
}

static void remember(struct oc_kv_order *o, const struct oc_kv_order_node *n, size_t blocks) {
    struct oc_ghost ghost;

    if (blocks > 2 * o->ghost_blocks && oc_ghost_init(&ghost, GHOSTS_PER_BLOCK * blocks) == 0) {
        oc_ghost_done(&o->ghost);
        o->ghost = ghost;
        o->ghost_blocks = blocks;
    }
    if (o->ghost_blocks > 0) {
        oc_ghost_note(&o->ghost, ghost_key(n, n->reused));
    }
    o->evicted[n->reused]++;
    if (++o->evictions > blocks / ADJUSTMENTS) {
        adjust(o);
    }
}

static struct oc_kv_order_node *oldest(struct oc_kv_order *o, bool reused) {
    struct oc_list *queue = &o->queues[reused];

    return oc_list_empty(queue) ? NULL : OC_CONTAINER(queue->next, struct oc_kv_order_node, link);
}

static bool outlives(const struct oc_kv_order *o, const struct oc_kv_order_node *fresh,
                     const struct oc_kv_order_node *reused, size_t blocks) {
    uint32_t fresh_age = o->clock - fresh->idle_since, reused_age = o->clock - reused->idle_since;

    return (double)reused_age > (double)fresh_age * (fresh_age < blocks / GRACE ? 1 : o->weight);
}

struct oc_kv_order_node *oc_kv_order_evict(struct oc_kv_order *o, size_t blocks) {
    struct oc_kv_order_node *n = oldest(o, false), *reused = oldest(o, true);

    if (n == NULL || (reused != NULL && outlives(o, n, reused, blocks))) {
        n = reused;
    }
    if (n != NULL) {
        oc_list_remove(&n->link);
        remember(o, n, blocks);
    }
    return n;
}
