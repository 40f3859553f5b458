/* The queue of the shared tier, the climb to a block's ancestors, and the choice of packs. */
#include "core/shared/backlog.h"

#include <stdlib.h>

#include "base/clock.h"
#include "base/plant.h"

/* One use queues at most so many blocks, which takes a few milliseconds. */
#define CLIMB_BLOCKS 16384u

bool oc_kv_backlog_init(struct oc_kv_backlog *b, struct oc_kv_store *store, size_t capacity,
                        uint64_t refresh_ns, uint64_t pack_bytes) {
    *b = (struct oc_kv_backlog){.store = store,
                                .refresh_ns = refresh_ns,
                                .pack_bytes = pack_bytes,
                                .ring = calloc(capacity, sizeof *b->ring),
                                .capacity = capacity};
    return oc_kv_memo_init(&b->memo, capacity) && b->ring != NULL;
}

void oc_kv_backlog_done(struct oc_kv_backlog *b) {
    oc_kv_memo_done(&b->memo);
    free(b->ring);
}

/* ---- the queue ---- */

static uint64_t *slot(const struct oc_kv_backlog *b, size_t place) {
    OC_CHECK(b->capacity > 0);
    return &b->ring[(b->first + place) % b->capacity];
}

static uint64_t pop(struct oc_kv_backlog *b) {
    uint64_t code = *slot(b, 0);

    OC_CHECK(b->count > 0);
    b->first = (b->first + 1) % b->capacity;
    b->count--;
    return code;
}

/* Returns whether the block is known to be present. */
static bool leave(struct oc_kv_backlog *b, uint64_t code) {
    struct oc_kv_known *k = oc_kv_memo_find(&b->memo, code);

    if (k != NULL) {
        k->queued = false;
        k->failures = 0;
    }
    return k != NULL && k->present;
}

static void skip(struct oc_kv_backlog *b, uint64_t code, enum oc_kv_unwritten why) {
    b->skips[why] += !leave(b, code);
}

/* False if it is queued already, or was seen lately. */
static bool push(struct oc_kv_backlog *b, uint64_t code, uint64_t now_ns) {
    struct oc_kv_known *k = oc_kv_memo_get(&b->memo, code);

    if (k->queued || (k->present && now_ns < k->due_ns)) {
        return false;
    }
    if (b->count == b->capacity) {
        skip(b, pop(b), OC_KV_UNWRITTEN_OVERFLOW);
    }
    k->queued = true;
    b->due_ns = b->count == 0 ? now_ns + OC_KV_LINGER_NS : b->due_ns;
    *slot(b, b->count++) = code;
    return true;
}

void oc_kv_backlog_offer(struct oc_kv_backlog *b, const struct oc_kv_block *block,
                         uint64_t now_ns) {
    size_t pushed = 0, most = b->capacity < CLIMB_BLOCKS ? b->capacity : CLIMB_BLOCKS;
    uint64_t code = block->node.code, parent = block->node.parent;
    struct oc_kv_record record = {.present = true};

    while (record.present && pushed < most && push(b, code, now_ns)) {
        pushed++;
        if (parent == 0 || OC_PLANT(KV_SHARED_NO_ANCESTORS)) {
            break;
        }
        code = parent;
        parent = oc_kv_store_record(b->store, code, &record);
    }
    for (size_t low = b->count - pushed, high = b->count; low + 1 < high; low++, high--) {
        code = *slot(b, low);
        *slot(b, low) = *slot(b, high - 1);
        *slot(b, high - 1) = code;
    }
    b->new_bytes += pushed * block->ns->block_bytes;
}

/* ---- checks ---- */

bool oc_kv_backlog_due(const struct oc_kv_backlog *b, uint64_t now_ns, bool flush) {
    return b->absent_count == 0 && b->count > 0 &&
           (flush || now_ns >= b->due_ns || b->new_bytes >= b->pack_bytes);
}

bool oc_kv_backlog_take(struct oc_kv_backlog *b, uint64_t now_ns, uint64_t *ret_code,
                        struct oc_kv_namespace **ret_ns, struct oc_span *ret_hash) {
    uint64_t code = pop(b);
    const struct oc_kv_known *k = oc_kv_memo_present(&b->memo, code);
    struct oc_kv_record record;

    b->due_ns = b->new_bytes = 0;                      /* what is left has waited already */
    (void)oc_kv_store_record(b->store, code, &record); /* the parent is not needed */
    *ret_ns = record.present ? oc_kv_namespace_find(b->store, record.ns) : NULL;
    if (*ret_ns == NULL || (k != NULL && now_ns < k->due_ns)) {
        skip(b, code, OC_KV_UNWRITTEN_EVICTED);
        return false;
    }
    *ret_code = code;
    *ret_hash = record.hash;
    return true;
}

/* A block is due no later than its parent. Otherwise the climb from each new block of a growing
 * chain would end at the one before it, and never reach the beginning. */
void oc_kv_backlog_present(struct oc_kv_backlog *b, uint64_t code, const struct oc_kv_locator *l,
                           uint64_t now_ns) {
    uint64_t due_ns = now_ns + b->refresh_ns;
    struct oc_kv_record record;
    uint64_t parent = oc_kv_store_record(b->store, code, &record);
    const struct oc_kv_known *k =
        parent != 0 && parent != code ? oc_kv_memo_present(&b->memo, parent) : NULL;

    if (k != NULL && k->due_ns < due_ns) {
        (void)oc_kv_store_record(b->store, parent, &record); /* only whether a climb can reach it */
        due_ns = record.present ? k->due_ns : due_ns;
    }
    oc_kv_memo_learn(&b->memo, code, l, due_ns);
    (void)leave(b, code); /* it is present */
}

/* NULL unless it can be written. */
static struct oc_kv_block *in_pool(const struct oc_kv_backlog *b, uint64_t code) {
    struct oc_kv_node *n = oc_kv_tree_find(&b->store->tree, code);
    struct oc_kv_block *block = n != NULL ? oc_kv_block_of(n) : NULL;

    return block != NULL && block->state == OC_KV_SEALED && !block->ns->dropped ? block : NULL;
}

void oc_kv_backlog_absent(struct oc_kv_backlog *b, uint64_t code) {
    const struct oc_kv_block *block = in_pool(b, code);

    OC_CHECK(b->absent_count < OC_KV_PACK_BLOCKS);
    oc_kv_memo_learn(&b->memo, code, NULL, 0);
    b->absent[b->absent_count++] =
        (struct oc_kv_absent){code, block != NULL ? block->node.parent : 0};
}

void oc_kv_backlog_retry(struct oc_kv_backlog *b, uint64_t code, bool refused) {
    struct oc_kv_known *k = oc_kv_memo_get(&b->memo, code);

    k->queued = true;
    k->failures = (uint8_t)(k->failures + refused);
    if (k->failures >= OC_KV_WRITE_TRIES || b->count == b->capacity) {
        skip(b, code, b->count == b->capacity ? OC_KV_UNWRITTEN_OVERFLOW : OC_KV_UNWRITTEN_FAILED);
        return;
    }
    b->first = (b->first + b->capacity - 1) % b->capacity;
    b->count++;
    b->due_ns = 0;
    *slot(b, 0) = code;
}

/* ---- packs ---- */

/* A pack is evicted whole, so it must not tie one prompt's fate to another's. */
static bool may_follow(const struct oc_kv_absent *next, const struct oc_kv_block *last) {
    return next->parent == last->node.code || (next->parent == 0 && last->node.parent == 0);
}

/* Whether an absent block from this place on continues the one with this code. */
static bool has_child(const struct oc_kv_backlog *b, size_t from, uint64_t code) {
    while (from < b->absent_count && b->absent[from].parent != code) {
        from++;
    }
    return from < b->absent_count;
}

size_t oc_kv_backlog_pack(struct oc_kv_backlog *b, struct oc_kv_block *ret[OC_KV_PACK_BLOCKS]) {
    size_t count = 0, kept = 0;
    bool chain = false;

    for (size_t i = 0; i < b->absent_count; i++) {
        const struct oc_kv_absent next = b->absent[i];
        bool fits = count == 0 || ((count + 1) * ret[0]->ns->block_bytes <= b->pack_bytes &&
                                   may_follow(&next, ret[count - 1]));
        struct oc_kv_block *block = fits ? in_pool(b, next.code) : NULL;

        if (fits && block == NULL) {
            skip(b, next.code, OC_KV_UNWRITTEN_EVICTED);
        } else if (fits && count == 0) {
            chain = has_child(b, i + 1, next.code);
            ret[count++] = block;
        } else if (fits && block->ns == ret[0]->ns &&
                   (chain ? next.parent != 0 : !has_child(b, i + 1, next.code))) {
            ret[count++] = block;
        } else {
            b->absent[kept++] = next;
        }
    }
    b->absent_count = kept;
    return count;
}
