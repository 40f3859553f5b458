/* Finds room in the pool. It evicts the ends of chains, in the order of tree.h, until enough bytes
 * are free. If those lie far apart, it clears one range by moving its blocks into the other gaps.
 * Evicting them instead would cut their chains. Where blocks as large as the request lie between
 * the gaps, it pushes those together. */
#include "core/kv/block/private.h"

/* An allocation gives up when it has evicted this many times its size. */
#define EVICTION_FACTOR 4u
/* Free space lets gaps merge, which saves moves. Up to this part of the pool is freed for that, and
 * by one allocation as much as it needs itself. */
#define SLACK_PART 64u
/* An allocation pushes at most this many times its size. */
#define PUSH_FACTOR 32u
/* The search for a range passes so many blocks, and fewer once it has found one. */
#define SEARCH_BLOCKS 16384u
#define CHOICE_BLOCKS 512u
/* A block for which no gap is free counts this many times. */
#define MISFIT_COST 8u
/* Work is counted in bytes moved, plus so many for each block that is evicted or moved. */
#define BLOCK_WORK 1024u
#define STEP_WORK  (UINT64_C(4) << 20)
/* Other requests may refill the range that one clears. After so many pauses it goes on. */
#define PAUSES_MAX 256u

struct room_request {
    struct oc_kv_store *store;
    struct oc_kv_share *share;
    uint64_t bytes, work, max_work;
    uint64_t freed, freed_before; /* by this call, and before it paused */
    bool may_cut;
};

static bool must_pause(const struct room_request *rq) {
    return rq->work >= rq->max_work;
}

static struct oc_kv_block *block_at(struct oc_extent *e) {
    return OC_CONTAINER(e, struct oc_kv_block, extent);
}

/* ---- victims ---- */

static size_t blocks_of(const struct oc_kv_store *s, size_t share) {
    return s->share_count > 1 ? s->shares[share].blocks : s->stats.blocks + s->stats.partial_blocks;
}

/* A block on its way from or to a peer can be first in the order, although an SSD has room for it.
 */
static bool awaits_an_ssd(const struct oc_kv_block *b) {
    return ((b->moved_in && b->write_due) || b->loan == OC_KV_LOAN_SOUGHT) && !b->node.surplus &&
           !b->node.lost;
}

/* An old block that is on SSD too, or NULL. */
static struct oc_kv_block *backed_victim(const struct oc_kv_order *o) {
    static const enum oc_kv_place places[] = {OC_KV_FRESH, OC_KV_REUSED, OC_KV_SPARE};

    for (size_t i = 0; i < OC_ARRAY_LEN(places); i++) {
        size_t passed = 0;

        oc_list_each (it, &o->lists[places[i]]) {
            struct oc_kv_node *n = OC_CONTAINER(it, struct oc_kv_node, link);

            if (n->backed || oc_kv_block_has_lender(oc_kv_block_of(n))) {
                return oc_kv_block_of(n);
            }
            if (++passed == CHOICE_BLOCKS) {
                break;
            }
        }
    }
    return NULL;
}

static struct oc_kv_block *victim_of(struct oc_kv_store *s, const struct oc_kv_share *share,
                                     bool cut) {
    size_t i = (size_t)(share - s->shares);
    struct oc_kv_node *n = oc_kv_tree_victim(&s->orders[i], blocks_of(s, i),
                                             oc_kv_gc_urgency(&s->gc) == OC_KV_MAY_BE_FOUND, cut);

    if (n == NULL) {
        return NULL;
    }
    struct oc_kv_block *b = oc_kv_block_of(n);
    struct oc_kv_block *instead = awaits_an_ssd(b) ? backed_victim(&s->orders[i]) : NULL;
    return instead != NULL ? instead : b;
}

static struct oc_kv_block *victim_of_fullest(struct oc_kv_store *s, bool cut) {
    struct oc_kv_block *victim = NULL;
    double most = -1;

    for (struct oc_kv_share *share = s->shares; share < s->shares + s->share_count; share++) {
        double fill = (double)share->used_bytes / (double)(share->quota_bytes + 1);
        struct oc_kv_block *b = fill > most ? victim_of(s, share, cut) : NULL;

        if (b != NULL) {
            most = fill;
            victim = b;
        }
    }
    return victim;
}

/* If the pool lacks the bytes, and not only a gap, share 0 is the one that exceeds its quota. */
static struct oc_kv_block *victim_for(const struct room_request *rq) {
    struct oc_kv_store *s = rq->store;

    if (rq->bytes <= s->extents.capacity - s->extents.used) {
        return victim_of_fullest(s, rq->may_cut);
    }
    struct oc_kv_block *b = victim_of(s, s->shares, rq->may_cut || rq->share != s->shares);
    return b != NULL ? b : victim_of(s, rq->share, rq->may_cut);
}

static bool evict_for(struct room_request *rq, struct oc_kv_block *b) {
    struct oc_kv_store *s = rq->store;

    if (b != NULL) {
        if (b->node.surplus) {
            s->stats.surplus_evicted_bytes += b->extent.bytes;
            if (!b->moved_in) {
                oc_kv_order_remember_surplus(&s->orders[b->node.share], b->node.code,
                                             blocks_of(s, b->node.share));
            }
        } else if (!oc_kv_order_superseded(&s->orders[b->node.share], &b->node)) {
            /* Superseded ones never return, which would count against all new blocks. */
            oc_kv_order_remember(&s->orders[b->node.share], b->node.code, b->node.reused,
                                 blocks_of(s, b->node.share));
        }
        rq->freed += b->extent.bytes;
        rq->work += BLOCK_WORK;
        oc_kv_block_remove(b, OC_KV_REMOVE_EVICTED);
    }
    return b != NULL;
}

static bool evict_next(struct room_request *rq) {
    return !must_pause(rq) && rq->freed / EVICTION_FACTOR < rq->bytes &&
           evict_for(rq, victim_for(rq));
}

/* The share's next end of a chain that is large enough by itself, or NULL. */
static struct oc_kv_block *large_victim(const struct room_request *rq) {
    const struct oc_kv_order *o = &rq->store->orders[rq->share - rq->store->shares];
    struct oc_kv_order_walk walk = oc_kv_order_walk(o, rq->share->blocks);
    struct oc_kv_node *n;

    for (size_t i = 0; i < SEARCH_BLOCKS && (n = oc_kv_order_step(&walk)) != NULL; i++) {
        if (n->children == 0 && oc_kv_block_of(n)->extent.bytes >= rq->bytes) {
            return oc_kv_block_of(n);
        }
    }
    return NULL;
}

/* ---- clearing a range ---- */

/* All retentions of a block share one reference. */
static uint32_t retention_refs(const struct oc_kv_block *b) {
    return b->retained ? 1 : 0;
}

/* Nothing reads the bytes of a block that only query leases and retentions hold. */
static bool can_leave(const struct room_request *rq, const struct oc_kv_block *b) {
    return b->refs == 0 || (b->refs == b->leases + retention_refs(b) && rq->store->on_move != NULL);
}

static uint64_t cost_of(const struct oc_extent *e, uint64_t largest_gap) {
    return e->bytes <= largest_gap ? e->bytes : MISFIT_COST * e->bytes;
}

/* The extent after which the cheapest range begins, or NULL. The search goes on where the last one
 * ended. A range consists of the blocks after `first`, up to `last`, and the gaps around them. */
static struct oc_extent *choose_range(const struct room_request *rq) {
    struct oc_extents *a = &rq->store->extents;
    struct oc_extent *first = a->cursor, *last = first, *best = NULL;
    uint64_t largest = oc_extents_largest(a), cost = 0, least = UINT64_MAX;

    for (size_t passed = 0, most = SEARCH_BLOCKS, laps = 0; laps < 2;) {
        struct oc_extent *next = oc_extents_next(a, last);
        uint64_t end = next != NULL ? next->offset : a->capacity;

        if (end - first->offset - first->bytes >= rq->bytes) {
            best = cost < least ? first : best;
            least = cost < least ? cost : least;
            most = passed + CHOICE_BLOCKS < most ? passed + CHOICE_BLOCKS : most;
            if (first == last || passed >= most) {
                break;
            }
            first = oc_extents_next(a, first);
            cost -= cost_of(first, largest);
        } else if (next != NULL && next->bytes < rq->bytes && can_leave(rq, block_at(next))) {
            last = next;
            cost += cost_of(next, largest);
            passed++;
        } else if (passed++ >= most) {
            break;
        } else {
            first = last = next != NULL ? next : &a->start;
            if (next == NULL) {
                laps++;
            }
            cost = 0;
        }
    }
    a->cursor = last;
    return best;
}

static void move_bytes(struct room_request *rq, const struct oc_extent *e, uint64_t from) {
    rq->store->on_move(rq->store->on_move_arg, e->offset, from, e->bytes);
    rq->store->stats.moved_bytes += e->bytes;
    rq->work += BLOCK_WORK + e->bytes;
}

static bool move(struct room_request *rq, struct oc_kv_block *b) {
    struct oc_kv_store *s = rq->store;
    uint64_t from = b->extent.offset;

    if (s->on_move == NULL || !oc_extents_has_gap(&s->extents, b->extent.bytes)) {
        return false;
    }
    if (b->ns->dropped) {
        oc_kv_block_remove(b, OC_KV_REMOVE_DROPPED); /* the sweep could miss it */
    }
    oc_kv_scans_pass_block(s, b);
    oc_kv_block_set_used_s(b, oc_kv_block_used_s(b)); /* a running pass may miss it now */
    oc_extents_move(&s->extents, &b->extent);
    move_bytes(rq, &b->extent, from);
    if (b->state != OC_KV_PRIVATE && b->extent.offset < from) {
        oc_kv_reach_moved(s, &b->node);
        if (b->state == OC_KV_SEALED && !b->node.backed && oc_kv_scans_need_records(s)) {
            b->sequence = oc_kv_store_emit_again(s, b->ns, oc_kv_block_hash(b));
        }
    }
    return true;
}

/* Victims may lie anywhere. One just before the range extends the gap at its beginning. */
static bool has_room(const struct room_request *rq, const struct oc_extent *first_left) {
    struct oc_extents *a = &rq->store->extents;

    return first_left->offset - a->cursor->offset - a->cursor->bytes >= rq->bytes ||
           oc_extents_has_gap(a, rq->bytes);
}

/* Whether a block that cannot move may be evicted out of order. */
static bool is_expendable(const struct room_request *rq, const struct oc_kv_block *b) {
    return b->refs == 0 && (b->node.children == 0 || b->node.backed || b->node.lost ||
                            b->node.surplus || rq->may_cut || rq->store->on_move == NULL);
}

static bool clear_range(struct room_request *rq, struct oc_extent *after) {
    struct oc_kv_store *s = rq->store;
    struct oc_extent *e;

    oc_extents_fence(&s->extents, after, rq->bytes);
    while ((e = oc_extents_fenced(&s->extents)) != NULL && !has_room(rq, e) && !must_pause(rq)) {
        struct oc_kv_block *b = block_at(e);

        if (b->refs == retention_refs(b) && b->ns->dropped) {
            oc_kv_block_remove(b, OC_KV_REMOVE_EVICTED);
            rq->work += BLOCK_WORK;
        } else if (!move(rq, b) && (s->on_move == NULL || !evict_next(rq)) &&
                   !evict_for(rq, is_expendable(rq, b) ? b : NULL)) {
            break;
        }
    }
    oc_extents_unfence(&s->extents);
    return oc_extents_has_gap(&s->extents, rq->bytes);
}

/* ---- pushing blocks together ---- */

static struct oc_extent *before(const struct oc_extent *e) {
    return OC_CONTAINER(e->order.prev, struct oc_extent, order);
}

static uint64_t end_of(const struct oc_extent *e) {
    return e->offset + e->bytes;
}

/* The extent after which the fewest bytes must be pushed, near the largest gap; or NULL. */
static struct oc_extent *choose_push(const struct room_request *rq) {
    struct oc_extents *a = &rq->store->extents;
    const struct oc_extent *middle = oc_extents_before_largest(a);
    struct oc_extent *first = middle != &a->start ? before(middle) : &a->start, *best = NULL;
    uint64_t least = PUSH_FACTOR * rq->bytes, around = end_of(first), pushed = 0;

    for (size_t i = 0;
         i < SEARCH_BLOCKS / 2 && first != &a->start && around - first->offset < least; i++) {
        first = before(first);
    }
    struct oc_extent *last = first;
    for (size_t passed = 0; passed < SEARCH_BLOCKS;) {
        struct oc_extent *next = oc_extents_next(a, last);

        if ((next != NULL ? next->offset : a->capacity) - end_of(first) - pushed >= rq->bytes) {
            best = pushed < least ? first : best;
            least = pushed < least ? pushed : least;
            if (first == last) {
                break;
            }
            first = oc_extents_next(a, first);
            pushed -= first->bytes;
        } else if (next == NULL) {
            break;
        } else {
            bool movable = can_leave(rq, block_at(next));

            first = movable ? first : next;
            pushed = movable ? pushed + next->bytes : 0;
            last = next;
            passed++;
        }
    }
    return best;
}

/* The blocks keep their order, so no scan misses one. False if there is no such place. */
static bool push(struct room_request *rq) {
    struct oc_kv_store *s = rq->store;
    struct oc_extent *e = s->on_move != NULL ? choose_push(rq) : NULL;

    while (e != NULL && oc_extents_gap_after(&s->extents, e) < rq->bytes && !must_pause(rq)) {
        e = oc_extents_next(&s->extents, e);
        uint64_t from = e->offset;
        oc_extents_push(&s->extents, e);
        if (e->offset != from) {
            move_bytes(rq, e, from);
        }
    }
    return e != NULL;
}

/* ---- allocation ---- */

static bool wants_more(const struct room_request *rq) {
    const struct oc_extents *a = &rq->store->extents;
    uint64_t free_bytes = a->capacity - a->used;

    return free_bytes < rq->bytes || (free_bytes < rq->bytes + a->capacity / SLACK_PART &&
                                      (rq->freed_before + rq->freed) / 2 < rq->bytes);
}

static void make_gap(struct room_request *rq) {
    struct oc_kv_store *s = rq->store;
    struct oc_extents *a = &s->extents;

    while (!oc_extents_has_gap(a, rq->bytes) && wants_more(rq) && evict_next(rq)) {
    }
    if (oc_extents_has_gap(a, rq->bytes) || a->capacity - a->used < rq->bytes || must_pause(rq)) {
        return;
    }
    struct oc_extent *after = choose_range(rq);
    if (after != NULL && (clear_range(rq, after) || must_pause(rq))) {
        return;
    }
    if (!push(rq) && !evict_for(rq, large_victim(rq))) {
        while (!oc_extents_has_gap(a, rq->bytes) &&
               (rq->freed_before + rq->freed) / EVICTION_FACTOR < rq->bytes && evict_next(rq)) {
        }
        (void)push(rq); /* the caller looks for the gap */
    }
}

static bool take(struct room_request *rq, enum oc_kv_claim claim, struct oc_extent *ret) {
    struct oc_kv_store *s = rq->store;

    while (rq->share != s->shares && rq->share->used_bytes + rq->bytes > rq->share->quota_bytes) {
        if (claim == OC_KV_CLAIM_FREE || must_pause(rq) ||
            !evict_for(rq, victim_of(s, rq->share, rq->may_cut))) {
            return false;
        }
        rq->freed = 0; /* it counts only what is evicted for a gap */
    }
    if (oc_extents_alloc(&s->extents, ret, rq->bytes)) {
        return true;
    }
    if (claim != OC_KV_CLAIM_FREE && rq->bytes <= s->extents.capacity - s->stats.referenced_bytes) {
        make_gap(rq);
    }
    return oc_extents_alloc(&s->extents, ret, rq->bytes);
}

bool oc_kv_room_take(struct oc_kv_store *s, uint8_t share, uint64_t bytes, enum oc_kv_claim claim,
                     struct oc_kv_effort *effort, struct oc_extent *ret) {
    struct room_request rq = {s, &s->shares[share], bytes, .max_work = UINT64_MAX,
                              .may_cut = claim == OC_KV_CLAIM_ANY};

    if (effort == NULL) {
        return take(&rq, claim, ret);
    }
    if (effort->work >= STEP_WORK) {
        effort->paused = true;
        return false;
    }
    rq.max_work = effort->pauses < PAUSES_MAX ? STEP_WORK : UINT64_MAX;
    rq.freed_before = effort->freed_bytes;
    bool taken = take(&rq, claim, ret);

    effort->work += rq.work;
    effort->paused = !taken && must_pause(&rq);
    effort->pauses = effort->paused ? effort->pauses + 1 : 0;
    effort->freed_bytes = effort->paused ? effort->freed_bytes + rq.freed : 0;
    return taken;
}

enum oc_kv_claim oc_kv_store_claim(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                   struct oc_span parent) {
    uint64_t code = oc_kv_code(ns, parent);
    const struct oc_kv_node *n = oc_kv_reach_find(s, code);

    return parent.len > 0 && (n == NULL || n->lost) &&
                   oc_kv_order_remembers(&s->orders[ns->share], oc_kv_refusal_code(s, code))
               ? OC_KV_CLAIM_FREE
               : OC_KV_CLAIM_ENDS;
}

void oc_kv_store_refuse(struct oc_kv_store *s, uint8_t share, uint64_t code) {
    oc_kv_order_remember(&s->orders[share], oc_kv_refusal_code(s, code), false,
                         blocks_of(s, share) + 1); /* also in an empty pool */
}

/* ---- on request ---- */

void oc_kv_store_evict(struct oc_kv_store *s, struct oc_span hash) {
    struct oc_span digest;
    void *ns;

    for (size_t at = 0; oc_map_next(&s->namespaces, &at, &digest, &ns);) {
        struct oc_kv_block *b = oc_kv_store_find(s, ns, hash);

        if (b != NULL && b->refs == 0 && !b->write_due && b->loan != OC_KV_LOAN_SOUGHT) {
            oc_kv_block_remove(b, OC_KV_REMOVE_CLEARED);
            return;
        }
    }
}

bool oc_kv_store_clear_some(struct oc_kv_store *s, size_t count) {
    for (struct oc_kv_block *b; (b = victim_of_fullest(s, true)) != NULL;) {
        oc_kv_block_remove(b, OC_KV_REMOVE_CLEARED);
        if (--count == 0) {
            return true;
        }
    }
    for (size_t i = 0; i < s->share_count; i++) {
        oc_kv_order_reset(&s->orders[i]);
    }
    return false;
}

void oc_kv_store_clear(struct oc_kv_store *s) {
    OC_CHECK(!oc_kv_store_clear_some(s, SIZE_MAX));
}
