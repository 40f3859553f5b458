/* The queues. See cache.h. */
#include "cache.h"

#include "base/check.h"
#include "base/err.h"

int oc_cache_init(struct oc_cache *c, enum oc_evict_policy policy, uint64_t budget_bytes,
                  size_t ghost_entries) {
    *c = (struct oc_cache){.policy = policy, .budget_bytes = budget_bytes};
    oc_list_init(&c->queues[OC_EVICT_YOUNG]);
    oc_list_init(&c->queues[OC_EVICT_KEPT]);
    return policy == OC_EVICT_S3FIFO ? oc_ghost_init(&c->ghost, ghost_entries) : 0;
}

void oc_cache_done(struct oc_cache *c) {
    oc_ghost_done(&c->ghost);
}

static void append(struct oc_cache *c, struct oc_cache_node *n, enum oc_evict_queue queue) {
    n->queue = (uint8_t)queue;
    oc_list_push_back(&c->queues[queue], &n->link);
    c->bytes[queue] += n->bytes;
}

static void detach(struct oc_cache *c, struct oc_cache_node *n) {
    oc_list_remove(&n->link);
    c->bytes[n->queue] -= n->bytes;
}

void oc_cache_insert(struct oc_cache *c, struct oc_cache_node *n, uint64_t hash, uint64_t bytes) {
    n->hash = hash;
    n->bytes = bytes;
    n->recency = oc_evict_insert(c->policy, &c->ghost, hash);
    append(c, n, (n->recency & OC_RECENCY_KEPT) != 0 ? OC_EVICT_KEPT : OC_EVICT_YOUNG);
    c->count++;
}

void oc_cache_hit(struct oc_cache *c, struct oc_cache_node *n) {
    switch (c->policy) {
    case OC_EVICT_FIFO:
        return;
    case OC_EVICT_LRU:
        detach(c, n);
        append(c, n, OC_EVICT_YOUNG);
        return;
    case OC_EVICT_S3FIFO:
        n->recency = oc_evict_hit(n->recency);
        return;
    }
}

void oc_cache_remove(struct oc_cache *c, struct oc_cache_node *n) {
    OC_CHECK(c->count > 0);
    detach(c, n);
    c->count--;
}

void oc_cache_put_back(struct oc_cache *c, struct oc_cache_node *n) {
    append(c, n, (enum oc_evict_queue)n->queue);
    c->count++;
}

/* The verdict on the oldest entry of a queue: evicted and returned, or moved and NULL. */
static struct oc_cache_node *judge_first(struct oc_cache *c, enum oc_evict_queue queue) {
    struct oc_cache_node *n = OC_CONTAINER(c->queues[queue].next, struct oc_cache_node, link);
    struct oc_evict_verdict v = {.keep = false};

    if (c->policy == OC_EVICT_S3FIFO) {
        v = oc_evict_judge(c->policy, queue, n->recency);
    }
    if (v.keep) {
        detach(c, n);
        n->recency = v.recency;
        append(c, n, OC_EVICT_KEPT);
        return NULL;
    }
    oc_evict_dropped(c->policy, queue, &c->ghost, n->hash);
    oc_cache_remove(c, n);
    return n;
}

struct oc_cache_node *oc_cache_evict(struct oc_cache *c, uint64_t need_bytes) {
    while (c->count > 0 &&
           (need_bytes > c->budget_bytes || oc_cache_used(c) > c->budget_bytes - need_bytes)) {
        enum oc_evict_queue queue = OC_EVICT_YOUNG;

        if (c->policy == OC_EVICT_S3FIFO) {
            queue = oc_evict_s3fifo_queue(c->bytes[OC_EVICT_YOUNG], c->bytes[OC_EVICT_KEPT],
                                          c->budget_bytes);
        }
        if (oc_list_empty(&c->queues[queue])) {
            queue = queue == OC_EVICT_YOUNG ? OC_EVICT_KEPT : OC_EVICT_YOUNG;
        }
        struct oc_cache_node *victim = judge_first(c, queue);
        if (victim != NULL) {
            return victim;
        }
    }
    return NULL;
}
