/* Saves and restores. Each keeps a reference to its blocks and regions until its copy has ended. A
 * save seals nothing before that, and nothing at all if the engine gave up in the meantime. */
#include <stdlib.h>

#include "base/log.h"
#include "base/plant.h"
#include "kv/manager/cache/cache.h"

/* The most blocks that one save's hold keeps from eviction. */
#define HOLD_BLOCKS_MAX 16384u
#define GAP_POLLS_MAX   300u /* of one save, for the catalog */

/* Keys of a save of which each continues the one before it. */
struct run {
    size_t end;    /* the position after its last key */
    uint64_t last; /* the code of that key */
    struct oc_kv_block
        *parent; /* referenced, so that the save cannot evict its own chain; or NULL */
    enum oc_kv_claim claim;
    bool refused, doubted;
};

struct operation {
    struct oc_kv_copy copy;
    struct oc_kv_cache *cache;
    struct oc_kv_waiter *waiter;
    size_t asked;        /* blocks */
    uint64_t span_bytes; /* of one block's share in this copy */
    uint64_t due_bytes;  /* of a save */
    bool whole;          /* it covers every slot */
    uint64_t start_ns;
    struct run *runs; /* of a save */
    size_t run_count, run;
    uint8_t share;
    struct oc_kv_effort effort;
    unsigned gap_polls;
    struct oc_kv_pace pace;
    struct oc_kv_piece pieces[]; /* then the items and the runs */
};

/* Answers the waiter itself if there is no memory. */
static struct operation *operation_new(struct oc_kv_cache *c, const struct oc_kv_namespace *ns,
                                       size_t count, const struct oc_kv_target *target,
                                       struct oc_kv_waiter *w) {
    struct operation *op = malloc(sizeof *op + target->piece_count * sizeof *op->pieces +
                                  count * (sizeof(struct oc_kv_item) + sizeof(struct run)));

    if (op == NULL) {
        w->done(w, (struct oc_kv_result){0});
        return NULL;
    }
    *op =
        (struct operation){.copy = {.copier = &c->copier, .target = *target},
                           .cache = c,
                           .waiter = w,
                           .asked = count,
                           .span_bytes = ns->slot_offsets[target->first_slot + target->slot_count] -
                                         ns->slot_offsets[target->first_slot],
                           .whole = target->slot_count == ns->slot_count,
                           .start_ns = oc_mono_ns()};
    op->copy.target.pieces = op->pieces;
    op->copy.items = (void *)(op->pieces + target->piece_count);
    op->runs = (void *)(op->copy.items + count);
    for (size_t i = 0; i < target->piece_count; i++) {
        op->pieces[i] = target->pieces[i];
        op->pieces[i].region->refs++;
    }
    return op;
}

static void operation_end(struct operation *op, size_t blocks) {
    for (size_t i = op->copy.item_count; i-- > 0;) {
        if (op->copy.target.gpu != NULL && op->copy.items[i].state == OC_KV_ITEM_COPIED) {
            oc_kv_count(op->cache->metrics, OC_KV_M_GPU_BYTES, 0, (int64_t)op->span_bytes);
        }
        if (op->copy.items[i].block != NULL) {
            oc_kv_block_unref(&op->cache->store, op->copy.items[i].block);
        }
    }
    for (size_t i = 0; i < op->copy.target.piece_count; i++) {
        oc_kv_region_unref(op->pieces[i].region);
    }
    oc_kv_observe(op->cache->metrics, op->copy.save ? OC_KV_M_SAVE_TIME : OC_KV_M_LOAD_TIME, 0,
                  oc_mono_ns() - op->start_ns);
    const struct oc_error *error = op->copy.failed ? &op->copy.error : NULL;
    if (error != NULL) {
        oc_kv_count(op->cache->metrics, OC_KV_M_GPU_FAILURES, 0, 1);
        oc_log_limited(OC_LOG_WARN, "a GPU copy failed, so the engine copies through host memory",
                       OC_F_STR("reason", error->msg));
    }
    op->waiter->done(op->waiter, (struct oc_kv_result){.blocks = blocks, .error = error});
    free(op);
}

/* ---- save ---- */

/* Whether the pool has a sealed block of the same name. */
static bool is_sealed(const struct oc_kv_store *store, const struct oc_kv_block *b) {
    const struct oc_kv_block *found = oc_kv_store_find(store, b->ns, oc_kv_block_hash(b));

    return found != NULL && found->state == OC_KV_SEALED;
}

static void begin_run(struct operation *op, const struct oc_kv_namespace *ns,
                      struct oc_span parent) {
    struct oc_kv_store *store = &op->cache->store;
    struct oc_kv_block *b = parent.len > 0 ? oc_kv_store_find(store, ns, parent) : NULL;

    b = b != NULL && !b->node.lost ? b : NULL;
    if (b != NULL) {
        oc_kv_block_ref(store, b);
        oc_kv_block_keep(b);
    }
    op->runs[op->run_count++] = (struct run){.parent = b};
}

/* Without parents the keys are one run. */
static void begin_runs(struct operation *op, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, struct oc_kv_keys parents) {
    bool named = parents.count > 0, continues = false;

    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        struct oc_span parent = named ? oc_kv_keys_next(&parents) : (struct oc_span){0};

        if (!continues) {
            begin_run(op, ns, parent);
        }
        continues = keys.count > 0 &&
                    (!named || oc_span_equal(oc_span(parents.hashes, parents.lengths[0]), hash));
        if (!continues) {
            struct run *run = &op->runs[op->run_count - 1];

            run->end = i + 1;
            run->last = oc_kv_code(ns, hash);
            oc_kv_store_expect(&op->cache->store, run->last);
        }
    }
}

/* The blocks still have their references, so their release covers the parents. */
static void end_runs(struct operation *op) {
    struct oc_kv_store *store = &op->cache->store;

    for (const struct run *run = op->runs; run < op->runs + op->run_count; run++) {
        oc_kv_store_unexpect(store, run->last);
        if (run->refused || run->claim == OC_KV_CLAIM_FREE || run->end > op->copy.item_count) {
            oc_kv_store_refuse(store, op->share, run->last);
        }
        if (run->parent != NULL) {
            oc_kv_block_unref(store, run->parent);
        }
    }
}

static void on_saved(struct oc_kv_copy *copy) {
    struct operation *op = OC_CONTAINER(copy, struct operation, copy);
    struct oc_kv_store *store = &op->cache->store;
    int64_t outcomes[] = {0, 0, (int64_t)(op->asked - copy->item_count), 0};
    size_t prefix = 0;

    for (size_t i = 0; i < copy->item_count; i++) {
        struct oc_kv_item *item = &copy->items[i];
        bool skipped = item->state == OC_KV_ITEM_SKIP;
        bool written = item->state == OC_KV_ITEM_COPIED && !copy->revoked;

        if (item->block == NULL) {
            outcomes[OC_KV_NO_ROOM]++;
            continue;
        }
        /* Otherwise sealing keeps the bytes of the earlier block. */
        bool supplies =
            written && oc_kv_shared_on(&op->cache->shared) && !is_sealed(store, item->block);
        if (!skipped && !op->whole) {
            oc_kv_block_commit(store, item->block, copy->target.first_slot, copy->target.slot_count,
                               written);
        } else if (written) {
            item->block = oc_kv_block_seal(store, item->block);
            written = item->block != NULL;
        } else if (skipped) {
            /* The blocks before it may have closed a gap in its chain. */
            oc_kv_block_follow(item->block, OC_SPAN_EMPTY);
        }
        if (supplies && written && item->block->state == OC_KV_SEALED) {
            oc_kv_block_notify(item->block, OC_KV_ON_COMPUTED);
        }
        outcomes[skipped ? OC_KV_DUPLICATE : written ? OC_KV_STORED : OC_KV_ABORTED]++;
        prefix += prefix == i && (skipped || written);
    }
    for (unsigned i = 0; i < OC_ARRAY_LEN(outcomes); i++) {
        oc_kv_count(op->cache->metrics, OC_KV_M_SAVE_BLOCKS, i, outcomes[i]);
    }
    oc_kv_count(op->cache->metrics, OC_KV_M_SAVE_BYTES, 0,
                outcomes[OC_KV_STORED] * (int64_t)op->span_bytes);
    end_runs(op);
    operation_end(op, prefix);
}

/* Finds or allocates the block that an item writes to. False if there is no room, or if only some
 * of its slots are free. The item of a refused run gets no block. If `parent` is NULL, a new
 * block follows `before`. That is a guess, which the next query corrects if it is wrong.
 */
static bool prepare_item(struct operation *op, struct oc_kv_namespace *ns, struct oc_span hash,
                         const struct oc_span *parent, const struct oc_kv_block *before,
                         struct oc_kv_item *item) {
    struct oc_kv_store *store = &op->cache->store;
    const struct oc_kv_target *target = &op->copy.target;
    struct oc_kv_block *b = oc_kv_store_find(store, ns, hash);
    struct run *run = &op->runs[op->run];

    if (b != NULL && (b->state == OC_KV_SEALED || !op->whole)) {
        oc_kv_block_ref(store, b);
    } else if (run->refused ||
               (b = oc_kv_block_alloc(store, ns, hash, run->claim, &op->effort)) == NULL) {
        run->refused = run->claim == OC_KV_CLAIM_FREE && !op->effort.paused;
        item->block = NULL;
        item->state = OC_KV_ITEM_SKIP;
        return run->refused;
    }
    if (parent != NULL) {
        oc_kv_block_follow(b, *parent);
    } else if (b->state == OC_KV_PRIVATE && before != NULL &&
               oc_kv_entry_find(store, ns, hash) == NULL) {
        oc_kv_block_guess(b, before);
    }
    if (b->state == OC_KV_SEALED) {
        oc_kv_block_resave(b);
        oc_kv_block_keep(b);
    } else if (b->state == OC_KV_PRIVATE && !op->whole &&
               !oc_kv_block_share(store, b, op->start_ns)) {
        oc_kv_block_unref(store, b);
        return false;
    }
    uint32_t taken = b->state == OC_KV_SEALED ? target->slot_count
                     : b->state == OC_KV_PARTIAL
                         ? oc_kv_block_claim(b, target->first_slot, target->slot_count)
                         : 0;
    if (taken != 0 && taken != target->slot_count) {
        oc_kv_block_unref(store, b);
        return false;
    }
    item->block = b;
    item->state = taken == 0 ? OC_KV_ITEM_DUE : OC_KV_ITEM_SKIP;
    return true;
}

static void add_hold(struct oc_kv_cache *c, struct oc_kv_lease *hold, struct oc_kv_block *b) {
    if (hold != NULL && b != NULL && hold->count < HOLD_BLOCKS_MAX) {
        (void)oc_kv_lease_add(hold, &c->store, b); /* without it the block is only less protected */
    }
}

static void probe(struct oc_kv_cache *c, const struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                  struct oc_kv_keys parents, struct oc_kv_lease *hold, struct oc_kv_waiter *w) {
    size_t count = oc_kv_store_prefix(&c->store, ns, keys, NULL);

    for (size_t i = 0; i < count; i++) {
        struct oc_kv_block *b = oc_kv_store_find(&c->store, ns, oc_kv_keys_next(&keys));

        oc_kv_block_ref(&c->store, b);
        if (parents.count > 0) {
            oc_kv_block_follow(b, oc_kv_keys_next(&parents));
        }
        oc_kv_block_resave(b);
        oc_kv_block_keep(b);
        add_hold(c, hold, b);
        oc_kv_block_unref(&c->store, b);
    }
    oc_kv_count(c->metrics, OC_KV_M_SAVE_BLOCKS, OC_KV_DUPLICATE, (int64_t)count);
    w->done(w, (struct oc_kv_result){.blocks = count});
}

/* The rest of a save that has evicted as much as one loop iteration may, or that waits. */
struct remainder {
    struct oc_list link;
    struct oc_timer timer;
    struct oc_kv_lease *hold; /* may be NULL */
    struct operation *op;
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys, parents;
    uint8_t key_bytes[];
};

/* The parts of one save share a hold. */
static const struct oc_kv_block *block_before(const struct operation *op,
                                              const struct oc_kv_lease *hold) {
    if (op->copy.item_count > 0) {
        return op->copy.items[op->copy.item_count - 1].block;
    }
    return hold != NULL && hold->count > 0 && hold->count < HOLD_BLOCKS_MAX
               ? hold->blocks[hold->count - 1]
               : NULL;
}

static bool waits_for_room(struct operation *op, const struct oc_kv_namespace *ns,
                           struct oc_kv_keys keys) {
    if (op->pace.blocks > 0 || op->cache->pooling == NULL ||
        op->runs[op->run].claim == OC_KV_CLAIM_FREE ||
        oc_kv_store_find(ns->store, ns, oc_span(keys.hashes, keys.lengths[0])) != NULL) {
        return false;
    }
    oc_kv_pooling_pace(op->cache->pooling, ns, keys.count, true, oc_mono_ns(), &op->pace);
    return op->pace.blocks == 0;
}

/* Whether the catalog has yet to say if a peer has the evicted block that this run continues. */
static bool waits_for_catalog(struct operation *op, struct oc_kv_namespace *ns,
                              struct oc_span parent) {
    struct run *run = &op->runs[op->run];

    if (run->doubted && op->pace.since_ns != 0) {
        return false; /* it has its answer, and waits for room */
    }
    /* The save that brings its parent may be waiting itself, and then be refused. */
    bool follows = op->run == 0 && (run->doubted || ns->store->open_gaps > 0) &&
                   oc_kv_store_expects(ns, parent);

    run->doubted = run->doubted || follows || oc_kv_store_doubts_parent(ns, parent);
    return run->doubted && (follows || ns->store->open_gaps > 0) &&
           (!oc_kv_lags(&ns->store->gap_lag) || OC_PLANT(KV_ALWAYS_LOOKS_UP)) &&
           op->gap_polls++ < GAP_POLLS_MAX;
}

/* Gives the next keys their blocks. True if it has paused before the end. */
static bool prepare_items(struct operation *op, struct oc_kv_namespace *ns, struct oc_kv_keys *keys,
                          struct oc_kv_keys *parents, struct oc_kv_lease *hold) {
    oc_kv_effort_resume(&op->effort);
    while (keys->count > 0 && !ns->dropped) {
        struct oc_kv_item *item = &op->copy.items[op->copy.item_count];
        const struct oc_span parent = parents->count > 0
                                          ? oc_span(parents->hashes, parents->lengths[0])
                                          : (struct oc_span){0};
        op->run += op->copy.item_count == op->runs[op->run].end;
        if (op->copy.item_count == (op->run > 0 ? op->runs[op->run - 1].end : 0)) {
            if (waits_for_catalog(op, ns, parent)) {
                op->pace.since_ns = 0; /* this wait is not for room */
                return true;
            }
            /* Only now, because an earlier run may have brought its parent back. */
            op->runs[op->run].claim = oc_kv_store_claim(&op->cache->store, ns, parent);
        }
        /* After the lookup, or the saves that continue this one would not know of its gap. */
        if (waits_for_room(op, ns, *keys)) {
            return true;
        }
        if (!prepare_item(op, ns, oc_span(keys->hashes, keys->lengths[0]),
                          parents->count > 0 ? &parent : NULL, block_before(op, hold), item)) {
            return op->effort.paused;
        }
        (void)oc_kv_keys_take(keys, 1);    /* it is done */
        (void)oc_kv_keys_take(parents, 1); /* the same */
        op->pace.blocks -= op->pace.blocks > 0;
        op->copy.item_count++;
        op->due_bytes += item->state == OC_KV_ITEM_DUE ? op->span_bytes : 0;
        add_hold(op->cache, hold, item->block);
    }
    return false;
}

/* The oldest paused save with this hold, or NULL. */
static struct remainder *first_paused(struct oc_kv_cache *c, const struct oc_kv_lease *hold) {
    oc_list_each (it, &c->paused_saves) {
        struct remainder *r = OC_CONTAINER(it, struct remainder, link);

        if (r->hold == hold) {
            return r;
        }
    }
    return NULL;
}

void oc_kv_cache_end_hold(struct oc_kv_cache *c, const struct oc_kv_lease *hold) {
    oc_list_each (it, &c->paused_saves) {
        struct remainder *r = OC_CONTAINER(it, struct remainder, link);

        r->hold = r->hold != hold ? r->hold : NULL;
    }
}

static void on_remainder(struct oc_timer *timer) {
    struct remainder *r = OC_CONTAINER(timer, struct remainder, timer);
    bool queued = r->hold != NULL && first_paused(r->op->cache, r->hold) != r;
    bool paused = queued || prepare_items(r->op, r->ns, &r->keys, &r->parents, r->hold);
    bool polls = queued || r->op->pace.since_ns != 0 || r->op->gap_polls > 0;

    if (!paused || oc_timer_start(timer, polls ? OC_KV_PACE_POLL_MS : 0, 0) != 0) {
        oc_list_remove(&r->link);
        struct remainder *next = r->hold != NULL ? first_paused(r->op->cache, r->hold) : NULL;
        if (next != NULL) { /* it has waited too */
            next->op->pace.waited_ns = r->op->pace.waited_ns;
            next->op->gap_polls = r->op->gap_polls;
        }
        oc_kv_namespace_unref(&r->op->cache->store, r->ns);
        oc_kv_copy_start(&r->op->copy, r->op->due_bytes);
        free(r);
    }
}

/* False without memory. */
static bool postpone(struct operation *op, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                     struct oc_kv_keys parents, struct oc_kv_lease *hold) {
    size_t bytes = oc_kv_keys_size(keys);
    struct remainder *r = malloc(sizeof *r + bytes + oc_kv_keys_size(parents));

    if (r == NULL) {
        return false;
    }
    *r = (struct remainder){.hold = hold, .op = op, .ns = ns};
    r->keys = oc_kv_keys_copy(r->key_bytes, keys);
    r->parents = oc_kv_keys_copy(r->key_bytes + bytes, parents);
    oc_timer_init(&r->timer, op->cache->queue.loop, on_remainder);
    if (oc_timer_start(&r->timer, 0, 0) != 0) {
        free(r);
        return false;
    }
    ns->refs++;
    oc_list_push_back(&op->cache->paused_saves, &r->link);
    return true;
}

void oc_kv_cache_save(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                      struct oc_kv_keys parents, const struct oc_kv_target *from,
                      const uint32_t *ids, struct oc_kv_lease *hold, struct oc_kv_waiter *w) {
    if (from->piece_count == 0) {
        probe(c, ns, keys, parents, hold, w);
        return;
    }
    struct operation *op = operation_new(c, ns, keys.count, from, w);
    if (op == NULL) {
        return;
    }
    for (size_t i = 0; i < keys.count; i++) {
        op->copy.items[i].id = ids[i];
    }
    op->copy.save = true;
    op->copy.done = on_saved;
    op->share = ns->share;
    begin_runs(op, ns, keys, parents);
    bool paused = (hold != NULL && first_paused(c, hold) != NULL) ||
                  prepare_items(op, ns, &keys, &parents, hold);
    if (!paused || !postpone(op, ns, keys, parents, hold)) {
        oc_kv_copy_start(&op->copy, op->due_bytes);
    }
}

/* ---- restore ---- */

static void on_restored(struct oc_kv_copy *copy) {
    struct operation *op = OC_CONTAINER(copy, struct operation, copy);
    struct oc_metrics *metrics = op->cache->metrics;
    size_t prefix = 0;

    for (size_t i = 0; i < copy->item_count; i++) {
        struct oc_kv_item *item = &copy->items[i];

        if (item->state == OC_KV_ITEM_CORRUPT) {
            oc_log_limited(OC_LOG_ERROR,
                           "dropped a block with a wrong checksum: the memory is "
                           "faulty, or an engine changed a block while saving or restoring it");
            oc_kv_count(metrics, OC_KV_M_CORRUPT, 0, 1);
            oc_kv_block_remove(item->block, OC_KV_REMOVE_DAMAGED);
        }
        prefix += prefix == i && item->state == OC_KV_ITEM_COPIED && !copy->revoked;
    }
    oc_kv_count(metrics, OC_KV_M_LOAD_BYTES, 0, (int64_t)(prefix * op->span_bytes));
    oc_kv_count(metrics, OC_KV_M_LOAD_FAILURES, 0, prefix < op->asked);
    operation_end(op, prefix);
}

void oc_kv_cache_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                         const struct oc_kv_target *to, const uint32_t *ids,
                         struct oc_kv_waiter *w) {
    struct operation *op = operation_new(c, ns, keys.count, to, w);

    if (op == NULL) {
        return;
    }
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_kv_block *b = oc_kv_store_find(&c->store, ns, oc_kv_keys_next(&keys));

        if (b == NULL || b->state != OC_KV_SEALED) {
            break;
        }
        oc_kv_block_ref(&c->store, b);
        if (i > 0) {
            oc_kv_block_guess(b, op->copy.items[i - 1].block);
        } else if (to->first_slot == 0) {
            oc_kv_block_begin_chain(b);
        }
        oc_kv_block_hit(b);
        oc_kv_block_keep(b);
        if (to->first_slot == 0 && b->restores < OC_KV_HOT_RESTORES) {
            b->restores++;
        }
        op->copy.items[op->copy.item_count++] = (struct oc_kv_item){b, ids[i], OC_KV_ITEM_DUE};
    }
    op->copy.done = on_restored;
    oc_kv_copy_start(&op->copy, op->copy.item_count * op->span_bytes);
}
