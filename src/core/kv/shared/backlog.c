/* The queue of the shared tier, the climb to a block's ancestors, and the choice of packs. */
#include "core/kv/shared/backlog.h"

#include <stdlib.h>

#include "base/clock.h"
#include "base/plant.h"

/* One use queues at most so many blocks, which takes a few milliseconds. */
#define CLIMB_BLOCKS 16384u
#define PRUNE_BLOCKS 1024u
/* A growing chain stops waiting when its share has evicted this part of its blocks. */
#define TURNOVER_PART 8u

/* The new blocks of one chain. They count as queued, and have their room in the ring. */
struct oc_kv_growth {
    uint64_t parent; /* of the first */
    uint64_t first_ns, last_ns;
    const struct oc_kv_share *share;
    uint64_t evictions; /* of the share, at the beginning */
    size_t count;
    uint64_t codes[OC_KV_GROWTH_BLOCKS];
};

bool oc_kv_backlog_init(struct oc_kv_backlog *b, struct oc_kv_store *store, size_t capacity,
                        uint64_t refresh_ns, uint64_t pack_bytes) {
    *b = (struct oc_kv_backlog){.store = store,
                                .refresh_ns = refresh_ns,
                                .pack_bytes = pack_bytes,
                                .growing = calloc(OC_KV_GROWING_CHAINS, sizeof *b->growing),
                                .path = calloc(CLIMB_BLOCKS, sizeof *b->path),
                                .ring = calloc(capacity, sizeof *b->ring),
                                .capacity = capacity};
    return oc_kv_memo_init(&b->memo, capacity) && b->ring != NULL && b->path != NULL &&
           b->growing != NULL;
}

void oc_kv_backlog_done(struct oc_kv_backlog *b) {
    oc_kv_memo_done(&b->memo);
    free(b->ring);
    free(b->path);
    free(b->growing);
}

void oc_kv_backlog_saved(struct oc_kv_backlog *b, const struct oc_kv_block *block) {
    if (oc_kv_memo_present(&b->memo, block->node.code) == NULL && b->early_checks < CLIMB_BLOCKS) {
        b->early_checks += OC_KV_EARLY_CHECKS;
    }
}

/* NULL if the block is on no local tier. */
static struct oc_kv_namespace *identify(const struct oc_kv_backlog *b, uint64_t code,
                                        struct oc_span *ret_hash) {
    struct oc_kv_record record;

    (void)oc_kv_store_record(b->store, code, &record); /* the parent is not needed */
    *ret_hash = record.hash;
    return record.present ? oc_kv_namespace_find(b->store, record.ns) : NULL;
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
        k->queued = k->tip = false;
        k->failures = 0;
    }
    return k != NULL && k->present;
}

static void skip(struct oc_kv_backlog *b, uint64_t code, enum oc_kv_unwritten why) {
    if (!leave(b, code)) {
        b->skips[why]++;
    }
}

/* Skips a block that the tier is known to lack. No prefix could reach its descendants there. */
static void give_up(struct oc_kv_backlog *b, uint64_t code, enum oc_kv_unwritten why) {
    skip(b, code, why);
    oc_kv_memo_get(&b->memo, code)->skipped = true;
}

static size_t room(const struct oc_kv_backlog *b) {
    return b->capacity - b->count - b->growing_blocks;
}

/* Marks it as queued. False if it is already, or was seen lately. */
static bool enter(struct oc_kv_backlog *b, uint64_t code, uint64_t now_ns) {
    struct oc_kv_known *k = oc_kv_memo_get(&b->memo, code);

    if (k->queued || oc_kv_memo_trusts(&b->memo, k, now_ns)) {
        return false;
    }
    k->queued = true;
    k->skipped = false;
    return true;
}

static void push(struct oc_kv_backlog *b, uint64_t code, uint64_t bytes, uint64_t now_ns) {
    if (room(b) == 0) {
        skip(b, code, OC_KV_UNWRITTEN_OVERFLOW);
        return;
    }
    b->due_ns = b->count == 0 ? now_ns + OC_KV_LINGER_NS : b->due_ns;
    b->new_bytes += bytes;
    *slot(b, b->count++) = code;
}

/* Queues the blocks from `code` upward that are due, or with `early` all, the earliest first. */
static void climb(struct oc_kv_backlog *b, uint64_t code, uint64_t bytes, bool early,
                  uint64_t now_ns) {
    size_t count = 0;

    while (code != 0 && count < CLIMB_BLOCKS && room(b) > 0 && !OC_PLANT(KV_SHARED_NO_ANCESTORS)) {
        struct oc_kv_record record;
        uint64_t parent = oc_kv_store_record(b->store, code, &record);
        struct oc_kv_known *k = early ? oc_kv_memo_find(&b->memo, code) : NULL;

        if (k != NULL && record.present && oc_kv_memo_trusts(&b->memo, k, now_ns)) {
            k->due_ns = now_ns;
            b->early_checks--;
        }
        if (!record.present || !enter(b, code, now_ns)) {
            break;
        }
        b->path[count++] = code;
        code = parent;
    }
    while (count-- > 0) {
        push(b, b->path[count], bytes, now_ns);
    }
}

void oc_kv_backlog_prune(struct oc_kv_backlog *b) {
    for (size_t i = 0; i < PRUNE_BLOCKS && i < b->count && room(b) < b->capacity / 8; i++) {
        uint64_t code = pop(b);
        struct oc_span hash;

        if (identify(b, code, &hash) != NULL) {
            *slot(b, b->count++) = code;
        } else {
            skip(b, code, OC_KV_UNWRITTEN_EVICTED);
        }
    }
}

/* ---- growing chains ---- */

static struct oc_kv_growth *find_growth(const struct oc_kv_backlog *b, uint64_t tip) {
    for (struct oc_kv_growth *g = b->growing; g < b->growing + b->growing_count; g++) {
        if (g->codes[g->count - 1] == tip) {
            return g;
        }
    }
    return NULL;
}

static void end_growth(struct oc_kv_backlog *b, struct oc_kv_growth *g, uint64_t block_bytes,
                       uint64_t now_ns) {
    b->growing_blocks -= g->count;
    for (size_t i = 0; i < g->count; i++) {
        push(b, g->codes[i], block_bytes, now_ns);
    }
    *g = b->growing[--b->growing_count];
}

void oc_kv_backlog_tick(struct oc_kv_backlog *b, uint64_t now_ns, bool flush) {
    for (size_t i = b->growing_count; i-- > 0;) {
        struct oc_kv_growth *g = &b->growing[i];

        if (flush || now_ns >= g->last_ns + OC_KV_QUIET_NS ||
            now_ns >= g->first_ns + OC_KV_GROWTH_NS ||
            g->share->evictions - g->evictions > g->share->blocks / TURNOVER_PART) {
            end_growth(b, g, 0, now_ns);
            b->due_ns = 0;
        }
    }
}

void oc_kv_backlog_offer(struct oc_kv_backlog *b, const struct oc_kv_block *block,
                         uint64_t now_ns) {
    uint64_t code = block->node.code, bytes = block->ns->block_bytes;
    uint64_t parent = oc_kv_node_has_parent(&block->node) ? block->node.parent : 0;

    if (!enter(b, code, now_ns)) {
        return;
    }
    const struct oc_kv_known *k = parent != 0 ? oc_kv_memo_find(&b->memo, parent) : NULL;
    struct oc_kv_growth *g = k != NULL && k->tip ? find_growth(b, parent) : NULL;
    bool begins = k != NULL && k->present && b->growing_count < OC_KV_GROWING_CHAINS &&
                  oc_kv_memo_present(&b->memo, code) == NULL;

    climb(b, g != NULL ? g->parent : parent, bytes, begins && b->early_checks > 0, now_ns);
    if (room(b) == 0 || (g == NULL && !begins)) {
        push(b, code, bytes, now_ns);
        return;
    }
    if (g == NULL) {
        const struct oc_kv_share *share = oc_kv_store_share(b->store, block->node.share);

        g = &b->growing[b->growing_count++];
        *g = (struct oc_kv_growth){
            .parent = parent, .first_ns = now_ns, .share = share, .evictions = share->evictions};
    }
    g->codes[g->count++] = code;
    g->last_ns = now_ns;
    b->growing_blocks++;
    oc_kv_memo_get(&b->memo, code)->tip = true;
    if (g->count == OC_KV_GROWTH_BLOCKS || (g->count + 1) * bytes > b->pack_bytes) {
        end_growth(b, g, bytes, now_ns);
    }
}

/* ---- checks ---- */

bool oc_kv_backlog_due(const struct oc_kv_backlog *b, uint64_t now_ns, bool flush) {
    return b->absent_count == 0 && b->count > 0 &&
           (flush || now_ns >= b->due_ns || b->new_bytes >= b->pack_bytes);
}

bool oc_kv_backlog_take(struct oc_kv_backlog *b, uint64_t now_ns, uint64_t *ret_code,
                        struct oc_kv_namespace **ret_ns, struct oc_span *ret_hash) {
    uint64_t code = pop(b);

    b->due_ns = b->new_bytes = 0; /* what is left has waited already */
    *ret_ns = identify(b, code, ret_hash);
    if (*ret_ns == NULL || oc_kv_memo_trusts(&b->memo, oc_kv_memo_find(&b->memo, code), now_ns)) {
        skip(b, code, OC_KV_UNWRITTEN_EVICTED);
        return false;
    }
    *ret_code = code;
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
static struct oc_kv_block *in_pool(struct oc_kv_backlog *b, uint64_t code) {
    struct oc_kv_block *block = oc_kv_store_find_code(b->store, code);

    return block != NULL && block->state == OC_KV_SEALED && !block->ns->dropped ? block : NULL;
}

void oc_kv_backlog_absent(struct oc_kv_backlog *b, uint64_t code) {
    struct oc_kv_record record;

    OC_CHECK(b->absent_count < OC_KV_PACK_BLOCKS);
    oc_kv_memo_learn(&b->memo, code, NULL, 0);
    b->absent[b->absent_count++] =
        (struct oc_kv_absent){code, oc_kv_store_record(b->store, code, &record)};
}

void oc_kv_backlog_retry(struct oc_kv_backlog *b, uint64_t code, bool refused) {
    struct oc_kv_known *k = oc_kv_memo_get(&b->memo, code);

    k->queued = true;
    if (refused) {
        k->failures++;
    }
    if (k->failures >= OC_KV_WRITE_TRIES || b->growing_blocks == b->capacity) {
        give_up(b, code, OC_KV_UNWRITTEN_FAILED);
        return;
    }
    if (room(b) == 0) {
        skip(b, *slot(b, --b->count), OC_KV_UNWRITTEN_OVERFLOW);
    }
    b->first = (b->first + b->capacity - 1) % b->capacity;
    b->count++;
    b->due_ns = 0;
    *slot(b, 0) = code;
}

/* ---- packs ---- */

/* A pack is evicted whole, so it must not tie one prompt's fate to another's. */
static bool may_follow(const struct oc_kv_absent *next, const struct oc_kv_absent *last) {
    return next->parent == last->code || (next->parent == 0 && last->parent == 0);
}

/* Whether an absent block from this place on continues the one with this code. */
static bool has_child(const struct oc_kv_backlog *b, size_t from, uint64_t code) {
    while (from < b->absent_count && b->absent[from].parent != code) {
        from++;
    }
    return from < b->absent_count;
}

static bool is_cut_off(struct oc_kv_backlog *b, const struct oc_kv_absent *a) {
    const struct oc_kv_known *k = a->parent != 0 ? oc_kv_memo_find(&b->memo, a->parent) : NULL;

    return k != NULL && k->skipped;
}

/* Gives the codes of the next pack. They stay among the absent blocks. */
static size_t choose(struct oc_kv_backlog *b, uint64_t ret[OC_KV_PACK_BLOCKS]) {
    const struct oc_kv_namespace *first = NULL;
    struct oc_kv_absent last = {0};
    size_t count = 0, kept = 0;
    bool chain = false;

    for (size_t i = 0; i < b->absent_count; i++) {
        const struct oc_kv_absent next = b->absent[i];
        bool fits = count == 0 ||
                    ((count + 1) * first->block_bytes <= b->pack_bytes && may_follow(&next, &last));
        struct oc_span hash;
        const struct oc_kv_namespace *ns = fits ? identify(b, next.code, &hash) : NULL;

        if (fits && (ns == NULL || is_cut_off(b, &next))) {
            give_up(b, next.code, OC_KV_UNWRITTEN_EVICTED);
            continue;
        }
        if (count == 0) {
            chain = has_child(b, i + 1, next.code);
            first = ns;
        }
        if (count == 0 ||
            (ns == first && (chain ? next.parent != 0 : !has_child(b, i + 1, next.code)))) {
            ret[count++] = next.code;
            last = next;
        }
        b->absent[kept++] = next;
    }
    b->absent_count = kept;
    return count;
}

void oc_kv_backlog_peek(struct oc_kv_backlog *b, struct oc_kv_pack_keys *ret) {
    uint64_t codes[OC_KV_PACK_BLOCKS];
    size_t count = choose(b, codes);
    uint8_t *at = ret->hashes;

    for (size_t i = 0; i < count; i++) {
        struct oc_span hash;

        ret->ns = identify(b, codes[i], &hash);
        ret->lengths[i] = (uint8_t)hash.len;
        at = mempcpy(at, hash.p, hash.len);
    }
    ret->count = count;
}

size_t oc_kv_backlog_pack(struct oc_kv_backlog *b, struct oc_kv_block *ret[OC_KV_PACK_BLOCKS]) {
    uint64_t codes[OC_KV_PACK_BLOCKS];
    size_t chosen = choose(b, codes), count = 0, kept = 0;

    for (size_t i = 0; i < b->absent_count; i++) {
        uint64_t code = b->absent[i].code;

        if (count < chosen && code == codes[count] && (ret[count] = in_pool(b, code)) != NULL) {
            count++;
        } else if (i == 0) {
            give_up(b, code, OC_KV_UNWRITTEN_EVICTED);
        } else {
            b->absent[kept++] = b->absent[i];
        }
    }
    b->absent_count = kept;
    return count;
}
