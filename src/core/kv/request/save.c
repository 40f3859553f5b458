/* A save waits only where going on would evict blocks that are worth more than its own, and each
 * kind of wait has a limit for the whole save. */
#include "core/kv/request/save.h"

#include <stdlib.h>

#include "base/plant.h"
#include "core/kv/block/copies.h"
#include "core/kv/block/expiry.h"

/* The most blocks that one hold keeps from eviction. */
#define HOLD_BLOCKS_MAX 16384u
/* Blocks that no prefix reaches cost a copy each, and are seldom read. If less than 1/SCARCE_PART
 * of the pool is free, a save adds them only up to 1/UNREACHABLE_PART of the pool. */
#define SCARCE_PART      4u
#define UNREACHABLE_PART 32u

static bool is_whole(const struct oc_kv_save *s) {
    return s->slot_count == s->request.ns->slot_count;
}

/* Of the next key. Empty if it has none, or none was named. */
static struct oc_span next_parent(const struct oc_kv_save_request *rq) {
    return rq->parents.count > 0 ? oc_kv_keys_first(rq->parents) : OC_SPAN_EMPTY;
}

static struct oc_span pop_key(struct oc_kv_save_request *rq) {
    (void)oc_kv_keys_take(&rq->parents, 1); /* it goes with its key */
    return oc_kv_keys_next(&rq->keys);
}

static void add_to_hold(struct oc_kv_lease *hold, struct oc_kv_block *b) {
    if (hold != NULL && b != NULL && hold->count < HOLD_BLOCKS_MAX) {
        (void)oc_kv_lease_add(hold, b->ns->store,
                              b); /* without it the block is only less protected */
    }
}

/* ---- chains ---- */

/* Until its own blocks are sealed, nothing else keeps the parent of a chain from eviction. */
static void ref_parent(const struct oc_kv_namespace *ns, struct oc_kv_save_chain *chain) {
    if (chain->parent != NULL || chain->parent_code == 0 || ns->dropped) {
        return;
    }
    struct oc_kv_block *b = oc_kv_store_copies(ns->store, chain->parent_code).block;
    if (b != NULL && b->ns == ns && !b->node.lost) {
        oc_kv_block_ref(ns->store, b);
        oc_kv_block_keep(b);
        chain->parent = b;
    }
}

/* A save that has just ended may have brought the block that a waiting one continues. */
static void ref_awaited_parents(const struct oc_kv_requests *r) {
    oc_list_each (it, &r->waiting_saves) {
        struct oc_kv_save *s = OC_CONTAINER(it, struct oc_kv_save, link);

        ref_parent(s->request.ns, s->chains);
    }
}

/* Without parents the keys are one chain. */
static void begin_chains(struct oc_kv_save *s) {
    struct oc_kv_save_request rest = s->request;

    while (rest.keys.count > 0) {
        struct oc_kv_save_chain *chain = &s->chains[s->chain_count++];

        *chain = (struct oc_kv_save_chain){.first = s->key_count - rest.keys.count};
        if (next_parent(&rest).len > 0) {
            chain->parent_code = oc_kv_code(rest.ns, next_parent(&rest));
            ref_parent(rest.ns, chain);
        }
        struct oc_span last = pop_key(&rest);
        while (rest.keys.count > 0 &&
               (rest.parents.count == 0 || oc_span_equal(next_parent(&rest), last))) {
            last = pop_key(&rest);
        }
        chain->end = s->key_count - rest.keys.count;
        chain->last = oc_kv_code(rest.ns, last);
        oc_kv_store_expect(rest.ns->store, chain->last);
    }
    s->chain = s->chains;
}

/* The blocks still have their references, so their release covers the parents. */
static void end_chains(struct oc_kv_save *s) {
    struct oc_kv_store *store = s->requests->store;

    for (const struct oc_kv_save_chain *c = s->chains; c < s->chains + s->chain_count; c++) {
        oc_kv_store_unexpect(store, c->last);
        if (c->refused || c->claim == OC_KV_CLAIM_FREE || c->end > s->item_count) {
            oc_kv_store_refuse(store, s->request.ns->share, c->last);
        }
        if (c->parent != NULL) {
            oc_kv_block_unref(store, c->parent);
        }
    }
}

/* ---- one block ---- */

/* The saves of one hold continue each other. May be NULL. */
static const struct oc_kv_block *block_before(const struct oc_kv_save *s) {
    const struct oc_kv_lease *hold = s->request.hold;

    if (s->item_count > 0) {
        return s->items[s->item_count - 1].block;
    }
    if (hold != NULL && hold->count > 0 && hold->count < HOLD_BLOCKS_MAX) {
        return hold->blocks[hold->count - 1];
    }
    return NULL;
}

/* A guessed link is corrected by the next query if it is wrong. */
static void link_block(const struct oc_kv_save *s, struct oc_kv_block *b) {
    if (s->request.parents.count > 0) {
        oc_kv_block_follow(b, next_parent(&s->request));
        return;
    }
    const struct oc_kv_block *before = block_before(s);
    if (b->state == OC_KV_PRIVATE && before != NULL &&
        oc_kv_entry_find(b->ns->store, b->ns, oc_kv_block_hash(b)) == NULL) {
        oc_kv_block_guess(b, before);
    }
}

/* Whether the chain, up to its next block, would add too many unreachable bytes. */
static bool exceeds_unreachable_part(const struct oc_kv_save *s) {
    const struct oc_kv_namespace *ns = s->request.ns;

    if (s->chain->claim != OC_KV_CLAIM_FREE) {
        return false;
    }
    uint64_t capacity = oc_kv_store_capacity(ns->store);
    if (capacity - oc_kv_store_used(ns->store) >= capacity / SCARCE_PART) {
        return false;
    }
    uint64_t chain_bytes = (s->item_count - s->chain->first + 1) * oc_kv_pool_bytes(ns);
    return oc_kv_store_lost_bytes(ns->store) + chain_bytes > capacity / UNREACHABLE_PART;
}

/* The block for the next key, referenced. NULL if there is no room, or the allocation has paused.
 */
static struct oc_kv_block *find_or_allocate(struct oc_kv_save *s) {
    struct oc_kv_namespace *ns = s->request.ns;
    const struct oc_span hash = oc_kv_keys_first(s->request.keys);
    struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

    if (b != NULL && (b->state == OC_KV_SEALED || !is_whole(s))) {
        oc_kv_block_ref(ns->store, b);
        return b;
    }
    if (s->chain->refused || exceeds_unreachable_part(s)) {
        return NULL;
    }
    return oc_kv_block_alloc(ns->store, ns, hash, s->chain->claim, &s->effort);
}

/* Engines with different numbers of ranks save overlapping ranges. False without memory. */
static bool claim_free_slots(const struct oc_kv_save *s, struct oc_kv_item *item) {
    item->taken = calloc(item->block->ns->slot_count, sizeof *item->taken);
    if (item->taken == NULL) {
        return false;
    }
    for (uint32_t slot = s->first_slot; slot < s->first_slot + s->slot_count; slot++) {
        item->taken[slot] = oc_kv_block_claim(item->block, slot, 1) > 0;
    }
    return true;
}

/* Decides whether the item is copied. False without memory. */
static bool claim_slots(struct oc_kv_save *s, struct oc_kv_item *item) {
    struct oc_kv_block *b = item->block;

    if (b->state == OC_KV_SEALED) {
        oc_kv_block_keep(b);
        oc_kv_block_note_use(b);
        oc_kv_block_resave(b);
        return true;
    }
    if (!is_whole(s)) {
        if (b->state == OC_KV_PRIVATE &&
            !oc_kv_block_share(b->ns->store, b, oc_kv_requests_now(s->requests))) {
            return false;
        }
        uint32_t taken = oc_kv_block_claim(b, s->first_slot, s->slot_count);
        if (taken == s->slot_count) {
            return true;
        }
        if (taken > 0 && !claim_free_slots(s, item)) {
            return false;
        }
    }
    item->state = OC_KV_ITEM_DUE;
    s->due_count++;
    return true;
}

/* With more capacity, these next keys would have been stored. */
static void note_refusal(const struct oc_kv_save *s, size_t count) {
    struct oc_kv_requests *r = s->requests;
    struct oc_kv_keys rest = s->request.keys;

    for (size_t i = 0; r->demand != NULL && i < count; i++) {
        oc_kv_demand_note_eviction(r->demand, s->request.ns, oc_kv_keys_next(&rest),
                                   oc_kv_demand_ms(oc_kv_requests_now(r)));
    }
}

/* Gives the next key its item. */
static enum oc_kv_save_state add_item(struct oc_kv_save *s) {
    struct oc_kv_item *item = &s->items[s->item_count];

    item->state = OC_KV_ITEM_SKIP;
    item->taken = NULL;
    item->block = find_or_allocate(s);
    if (item->block != NULL) {
        link_block(s, item->block);
        if (!claim_slots(s, item)) {
            oc_kv_block_unref(s->requests->store, item->block);
            return OC_KV_SAVE_COPYING;
        }
    } else if (s->effort.paused) {
        return OC_KV_SAVE_PAUSED;
    } else if (s->chain->claim == OC_KV_CLAIM_FREE) {
        s->chain->refused = true; /* later chains may still evict */
        note_refusal(s, 1);
    } else {
        note_refusal(s, s->request.keys.count);
        return OC_KV_SAVE_COPYING;
    }
    (void)pop_key(&s->request); /* it has its item */
    s->item_count++;
    if (s->pace.blocks > 0) {
        s->pace.blocks--;
    }
    add_to_hold(s->request.hold, item->block);
    return OC_KV_SAVE_ALLOCATING;
}

/* ---- reasons to wait ---- */

/* A chain whose parent is on no host may displace nothing, so the answer decides its claim. */
static bool awaits_catalog(struct oc_kv_save *s) {
    const struct oc_kv_requests *r = s->requests;
    const struct oc_span parent = next_parent(&s->request);
    struct oc_kv_save_chain *chain = s->chain;
    bool sought = chain->search == OC_KV_PARENT_SOUGHT;

    if (chain->search == OC_KV_PARENT_SETTLED) {
        return false;
    }
    /* The save that brings its parent may be waiting itself, and then be refused. */
    bool follows_save = chain == s->chains && (sought || r->open_gaps > 0) &&
                        oc_kv_store_expects(s->request.ns, parent);
    if (!sought && !follows_save && !oc_kv_store_seek_parent(s->request.ns, parent)) {
        return false;
    }
    bool prompt = !oc_kv_lags(&r->gap_lag) || OC_PLANT(KV_ALWAYS_LOOKS_UP);
    if ((follows_save || r->open_gaps > 0) && prompt &&
        s->catalog_waited_ns < OC_KV_CATALOG_WAIT_NS) {
        chain->search = OC_KV_PARENT_SOUGHT;
        return true;
    }
    chain->search = OC_KV_PARENT_SETTLED;
    return false;
}

/* Whether this waiting save has yet to get room for a chain that ends in that block. */
static bool lacks_room_for(const struct oc_kv_save *s, uint64_t code) {
    for (const struct oc_kv_save_chain *c = s->chain; c < s->chains + s->chain_count; c++) {
        if (c->last == code && c->end > s->item_count) {
            return true;
        }
    }
    return false;
}

/* Whether an earlier save still waits for room for the parent of the current chain. */
static bool parent_awaits_room(const struct oc_kv_save *s) {
    if (s->chain->parent_code == 0) {
        return false;
    }
    oc_list_each (it, &s->requests->waiting_saves) {
        const struct oc_kv_save *earlier = OC_CONTAINER(it, struct oc_kv_save, link);

        if (earlier == s) {
            break;
        }
        /* A wait for the catalog has its own limit, and says nothing about the speed of moves. */
        if (earlier->state != OC_KV_SAVE_AWAITING_CATALOG &&
            lacks_room_for(earlier, s->chain->parent_code)) {
            return true;
        }
    }
    return false;
}

static bool awaits_moves(struct oc_kv_save *s) {
    struct oc_kv_requests *r = s->requests;
    const struct oc_kv_save_request *rq = &s->request;

    if (s->pace.blocks > 0 && s->item_count != s->chain->first) {
        return false;
    }
    if (r->pooling == NULL || s->chain->claim == OC_KV_CLAIM_FREE ||
        oc_kv_store_find(r->store, rq->ns, oc_kv_keys_first(rq->keys)) != NULL) {
        return false;
    }
    if (s->pace.blocks == 0) {
        oc_kv_pooling_pace(r->pooling, rq->ns, rq->keys.count, true, oc_kv_requests_now(r),
                           &s->pace);
    }
    /* Blocks that overtake their parent take its room, and can be evicted before it arrives. */
    if (s->pace.blocks > 0 && parent_awaits_room(s)) {
        oc_kv_pooling_defer(r->pooling, oc_kv_requests_now(r), &s->pace);
    }
    return s->pace.blocks == 0;
}

/* The oldest waiting save with this hold, or NULL. */
static struct oc_kv_save *first_waiting(const struct oc_kv_requests *r,
                                        const struct oc_kv_lease *hold) {
    if (hold == NULL) {
        return NULL;
    }
    oc_list_each (it, &r->waiting_saves) {
        struct oc_kv_save *s = OC_CONTAINER(it, struct oc_kv_save, link);

        if (s->request.hold == hold) {
            return s;
        }
    }
    return NULL;
}

/* ---- the machine ---- */

static enum oc_kv_save_state allocate_next(struct oc_kv_save *s) {
    if (s->request.keys.count == 0 || s->request.ns->dropped) {
        return OC_KV_SAVE_COPYING;
    }
    if (s->item_count == s->chain->end) {
        s->chain++;
    }
    if (s->item_count == s->chain->first) {
        if (awaits_catalog(s)) {
            s->pace.since_ns = 0; /* this wait is not for room */
            return OC_KV_SAVE_AWAITING_CATALOG;
        }
        /* Only now, because an earlier chain may have brought its parent back. */
        s->chain->claim =
            oc_kv_store_claim(s->requests->store, s->request.ns, next_parent(&s->request));
    }
    /* After the catalog, or the saves that continue this one would not know of its gap. */
    if (awaits_moves(s)) {
        return OC_KV_SAVE_AWAITING_MOVES;
    }
    return add_item(s);
}

/* False without memory. */
static bool join_waiting(struct oc_kv_save *s) {
    struct oc_kv_save_request *rq = &s->request;

    if (s->key_bytes != NULL) {
        return true;
    }
    size_t bytes = oc_kv_keys_size(rq->keys);
    if (bytes == 0 || (s->key_bytes = malloc(bytes + oc_kv_keys_size(rq->parents))) == NULL) {
        return false;
    }
    rq->keys = oc_kv_keys_copy(s->key_bytes, rq->keys);
    rq->parents = oc_kv_keys_copy(s->key_bytes + bytes, rq->parents);
    oc_list_push_back(&s->requests->waiting_saves, &s->link);
    return true;
}

/* The next save of its hold has waited as long, and has its turn now. */
static void leave_waiting(struct oc_kv_save *s) {
    oc_list_remove(&s->link);
    free(OC_TAKE(s->key_bytes));
    struct oc_kv_save *next = first_waiting(s->requests, s->request.hold);
    if (next != NULL) {
        OC_CHECK(next->state == OC_KV_SAVE_QUEUED);
        next->pace.waited_ns = s->pace.waited_ns;
        next->catalog_waited_ns = s->catalog_waited_ns;
        oc_kv_wait_begin(s->requests, &next->wait, 0, OC_KV_NEXT_ITERATION);
    }
}

static void begin_wait(struct oc_kv_save *s) {
    struct oc_kv_requests *r = s->requests;

    s->wait_began_ns = oc_kv_requests_now(r);
    if (s->state == OC_KV_SAVE_AWAITING_CATALOG) {
        oc_kv_wait_begin(r, &s->wait, OC_KV_SIGNAL_GAP | OC_KV_SIGNAL_SAVE,
                         s->wait_began_ns + OC_KV_CATALOG_WAIT_NS - s->catalog_waited_ns);
    } else if (s->state == OC_KV_SAVE_AWAITING_MOVES) {
        oc_kv_wait_for_moves(r, &s->wait, &s->pace);
        if (parent_awaits_room(s)) {
            oc_kv_wait_begin(r, &s->wait, s->wait.signals | OC_KV_SIGNAL_SAVE, s->wait.deadline_ns);
        }
    } else if (s->state == OC_KV_SAVE_PAUSED) {
        oc_kv_wait_begin(r, &s->wait, 0, OC_KV_NEXT_ITERATION);
    } else {
        OC_CHECK(s->state == OC_KV_SAVE_QUEUED); /* the save before it has the deadline */
    }
}

static void advance(struct oc_kv_save *s, enum oc_kv_save_state state) {
    s->state = state;
    oc_kv_effort_resume(&s->effort);
    while (s->state == OC_KV_SAVE_ALLOCATING) {
        s->state = allocate_next(s);
    }
    if (s->state != OC_KV_SAVE_COPYING && join_waiting(s)) {
        begin_wait(s);
        return;
    }
    s->state = OC_KV_SAVE_COPYING;
    if (s->key_bytes != NULL) {
        leave_waiting(s);
    }
    oc_kv_requests_signal(s->requests, OC_KV_SIGNAL_SAVE);
    s->copy(s);
}

static void resume(struct oc_kv_wait *w) {
    struct oc_kv_save *s = OC_CONTAINER(w, struct oc_kv_save, wait);

    if (s->state == OC_KV_SAVE_AWAITING_CATALOG) {
        s->catalog_waited_ns += oc_kv_requests_now(s->requests) - s->wait_began_ns;
    }
    advance(s, OC_KV_SAVE_ALLOCATING);
}

void oc_kv_save_start(struct oc_kv_requests *r, struct oc_kv_save *s) {
    OC_CHECK(s->slot_count > 0 && s->first_slot + s->slot_count <= s->request.ns->slot_count);
    s->requests = r;
    s->key_count = s->request.keys.count;
    oc_kv_namespace_add_ref(s->request.ns);
    oc_kv_wait_init(&s->wait, resume);
    begin_chains(s);
    if (first_waiting(r, s->request.hold) != NULL) {
        advance(s, OC_KV_SAVE_QUEUED);
    } else {
        advance(s, OC_KV_SAVE_ALLOCATING);
    }
}

void oc_kv_save_end_hold(struct oc_kv_requests *r, const struct oc_kv_lease *hold) {
    oc_list_each (it, &r->waiting_saves) {
        struct oc_kv_save *s = OC_CONTAINER(it, struct oc_kv_save, link);

        if (s->request.hold == hold) {
            s->request.hold = NULL;
            if (s->state == OC_KV_SAVE_QUEUED) {
                oc_kv_wait_begin(r, &s->wait, 0, OC_KV_NEXT_ITERATION);
            }
        }
    }
}

/* ---- sealing ---- */

/* The only continuation of a reused block is a conversation's next turn, and is as likely to be
 * needed again. */
static void inherit_reuse(struct oc_kv_block *b) {
    const struct oc_kv_block *parent = oc_kv_store_find_code(b->ns->store, b->node.parent);

    if (parent != NULL && parent->node.reused && parent->node.children == 1) {
        oc_kv_block_set_reused(b, true);
    }
}

static void commit_slots(const struct oc_kv_save *s, struct oc_kv_item *item, bool written) {
    struct oc_kv_store *store = s->requests->store;

    if (item->taken == NULL) {
        oc_kv_block_commit(store, item->block, s->first_slot, s->slot_count, written);
        return;
    }
    for (uint32_t slot = s->first_slot; slot < s->first_slot + s->slot_count; slot++) {
        if (!item->taken[slot]) {
            oc_kv_block_commit(store, item->block, slot, 1, written);
        }
    }
    free(OC_TAKE(item->taken));
}

static enum oc_kv_save_outcome seal_item(struct oc_kv_save *s, struct oc_kv_item *item,
                                         bool revoked) {
    struct oc_kv_store *store = s->requests->store;
    bool written = item->state == OC_KV_ITEM_COPIED && !revoked;
    uint64_t insertions = oc_kv_store_stats(store)->insertions;

    if (item->block == NULL) {
        return OC_KV_NO_ROOM;
    }
    if (item->state == OC_KV_ITEM_SKIP) {
        /* The blocks before it may have closed a gap in its chain. */
        oc_kv_block_follow(item->block, OC_SPAN_EMPTY);
        return OC_KV_DUPLICATE;
    }
    if (!is_whole(s)) {
        commit_slots(s, item, written);
    } else if (written) {
        item->block = oc_kv_block_seal(store, item->block);
    }
    if (!written || item->block == NULL) {
        return OC_KV_ABORTED;
    }
    /* Otherwise slots are missing, or the store has kept the bytes of an earlier block. */
    if (oc_kv_store_stats(store)->insertions > insertions) {
        oc_kv_block_report_computed(item->block);
        inherit_reuse(item->block); /* only now, or it would count as computed again */
    }
    return OC_KV_STORED;
}

struct oc_kv_save_result oc_kv_save_end(struct oc_kv_save *s, bool revoked) {
    struct oc_kv_save_result result = {0};

    OC_CHECK(s->state == OC_KV_SAVE_COPYING);
    result.outcomes[OC_KV_NO_ROOM] = (int64_t)(s->key_count - s->item_count);
    for (size_t i = 0; i < s->item_count; i++) {
        enum oc_kv_save_outcome outcome = seal_item(s, &s->items[i], revoked);

        result.outcomes[outcome]++;
        if (result.prefix == i && (outcome == OC_KV_STORED || outcome == OC_KV_DUPLICATE)) {
            result.prefix++;
        }
    }
    ref_awaited_parents(s->requests);
    end_chains(s);
    oc_kv_namespace_unref(s->requests->store, s->request.ns);
    oc_kv_requests_signal(s->requests, OC_KV_SIGNAL_SAVE);
    return result;
}

size_t oc_kv_save_probe(struct oc_kv_save_request request) {
    struct oc_kv_store *store = request.ns->store;
    size_t count = oc_kv_store_prefix(store, request.ns, request.keys, NULL);

    for (size_t i = 0; i < count; i++) {
        struct oc_kv_block *b = oc_kv_store_find(store, request.ns, oc_kv_keys_next(&request.keys));

        oc_kv_block_ref(store, b);
        if (request.parents.count > 0) {
            oc_kv_block_follow(b, oc_kv_keys_next(&request.parents));
        }
        oc_kv_block_keep(b);
        oc_kv_block_note_use(b);
        oc_kv_block_resave(b);
        add_to_hold(request.hold, b);
        oc_kv_block_unref(store, b);
    }
    return count;
}
