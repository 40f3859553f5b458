/* The store's events, and the agreement on who keeps a duplicate. */
#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"
#include "core/kv/block/earlier.h"
#include "core/kv/pooling/loans.h"
#include "core/kv/pooling/moves.h"
#include "core/kv/pooling/reserve.h"

#define USED_MAX        65536u
#define INHERITED_TICKS 1800u
#define CODES_BYTES_MAX (32u << 20) /* twice the codes that can be pinned */
/* The link is congested while more than one in so many admitted bytes comes too late. */
#define LATE_PART 64u

/* ---- events ---- */

void oc_kv_pooling_wake_requests(const struct oc_kv_pooling *p) {
    if (p->on_room != NULL) {
        p->on_room(p->on_room_arg);
    }
}

void oc_kv_pooling_hear(struct oc_kv_pooling *p, uint64_t clock) {
    if (clock > p->clock && clock <= INT64_MAX) {
        const struct oc_kv_store_stats *stats = oc_kv_store_stats(p->store);
        /* A new manager's blocks are not as old as the cluster. */
        uint64_t most = stats->blocks + stats->entries + OC_KV_POOLING_STEP_BLOCKS;

        oc_kv_store_age(p->store, (uint32_t)oc_min(clock - p->clock, most));
        p->clock = clock;
    }
    if (!p->active) {
        p->active = true;
        p->on_work(p, true);
    }
}

void oc_kv_pooling_queue_notice(struct oc_kv_pooling *p, uint64_t code) {
    if (p->used_end - p->used_first == USED_MAX) {
        p->used_first++;
    }
    p->used[p->used_end++ % USED_MAX] = code;
    if (p->active) {
        p->on_work(p, false);
    }
}

void oc_kv_pooling_note_admitted(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns) {
    struct oc_kv_area *pool = &p->areas[OC_KV_LEVEL_POOL][ns->share];
    uint64_t bytes = oc_kv_pool_bytes(ns), capacity = oc_kv_area_capacity(pool);

    p->used_bytes += bytes;
    p->congested_bytes = oc_excess(p->congested_bytes, bytes);
    pool->admitted_bytes += bytes;
    p->areas[OC_KV_LEVEL_SSD][ns->share].admitted_bytes += bytes;
    oc_kv_reserve_note_admitted(pool, bytes);
    if (oc_kv_area_room(pool) < capacity / 2) {
        p->active = true;
    }
    if (p->active) {
        p->on_work(p, p->used_bytes >= capacity / OC_KV_STEP_PART || oc_kv_area_wants_room(pool));
    }
}

static void on_sealed(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;
    struct oc_kv_block *b = e->block;
    const struct oc_kv_copies c = oc_kv_store_copies(p->store, b->node.code);
    int64_t *credit = &p->credit_bytes[b->node.share];

    if (b->moved_in) {
        return;
    }
    p->clock++;
    oc_kv_store_age(p->store, 1);
    b->node.idle_since = oc_kv_store_order(p->store, b->node.share)->clock;
    if (b->from_ssd) { /* The read may be for a peer. An engine's use is an event of its own. */
        bool was_evicted = c.entry == NULL;

        oc_kv_copies_set_surplus(c, was_evicted || oc_kv_copies_surplus(c));
        return;
    }
    if (!b->node.backed && *credit < (int64_t)oc_kv_store_capacity(p->store)) {
        *credit += (int64_t)b->ns->block_bytes;
    }
    oc_kv_copies_set_surplus(c, false);
    oc_kv_pooling_note_admitted(p, b->ns);
    if (!oc_kv_loans_note_sealed(p, b)) {
        oc_kv_pooling_queue_notice(p, b->node.code);
    }
}

/* A new block counts as reused only if the order remembers its eviction. */
static void on_computed(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;
    const struct oc_kv_block *b = e->block;

    if (b->node.reused) {
        oc_kv_reserve_note_recomputed(&p->areas[OC_KV_LEVEL_POOL][b->node.share], b->extent.bytes);
    }
}

static void note_used(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns, uint64_t code) {
    struct oc_kv_block *b = oc_kv_store_find_code(p->store, code);

    if (b == NULL || !oc_kv_loans_note_use(p, b)) {
        oc_kv_pooling_note_admitted(p, ns);
        oc_kv_pooling_queue_notice(p, code);
    }
}

static void on_kept(void *pooling, const struct oc_kv_store_event *e) {
    note_used(pooling, e->ns, oc_kv_code(e->ns, e->hash));
}

/* The notice is urgent, because it needs the block, which is evicted next. */
static void on_superseded(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;

    oc_kv_pooling_queue_notice(p, oc_kv_code(e->ns, e->hash));
    if (p->active) {
        p->on_work(p, true);
    }
}

static void on_unpinned(void *pooling, const struct oc_kv_store_event *e) {
    if (e->block->duplicate) {
        oc_kv_block_set_duplicate(e->block, false);
        note_used(pooling, e->block->ns, e->block->node.code);
    }
}

/* A promise holds until the block's turn to be evicted. A drop removes the peers' copies too. */
static void on_removal(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;
    bool early =
        e->why != OC_KV_REMOVE_EVICTED && e->why != OC_KV_REMOVE_DROPPED && !e->block->node.backed;

    oc_kv_block_set_duplicate(e->block, false); /* the end of its retention is no use */
    oc_kv_loans_note_removal(p, e->block);
    if (early && e->block->promised && !e->block->node.surplus && !OC_PLANT(KV_NO_REVOCATION)) {
        p->revoked = true;
        p->on_work(p, true);
    }
}

/* Entries do not record promises, so any that is not surplus may have been promised. */
static void on_entry_damaged(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;

    if (p->active && !e->entry->node.surplus) {
        p->revoked = true;
        p->on_work(p, true);
    }
}

int oc_kv_pooling_init(struct oc_kv_pooling *p, struct oc_kv_store *s,
                       const struct oc_kv_ssd_index *ssd,
                       void (*on_work)(struct oc_kv_pooling *p, bool urgent)) {
    *p = (struct oc_kv_pooling){.store = s, .on_work = on_work};
    if ((p->used = malloc(USED_MAX * sizeof *p->used)) == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_list_init(&p->questions);
    oc_buf_init(&p->urgent.all, CODES_BYTES_MAX);
    oc_buf_init(&p->inherited.all, CODES_BYTES_MAX);
    oc_kv_loans_init(&p->loans);
    for (enum oc_kv_level level = 0; level < OC_KV_LEVELS; level++) {
        for (size_t i = 0; i < oc_kv_store_share_count(s); i++) {
            p->areas[level][i] =
                (struct oc_kv_area){.store = s, .ssd = ssd, .level = level, .share = i};
        }
    }
    oc_kv_store_set_external_clock(s, true);
    oc_kv_store_listen(s, OC_KV_ON_SEALED, &p->sealed, on_sealed, p);
    oc_kv_store_listen(s, OC_KV_ON_COMPUTED, &p->computed, on_computed, p);
    oc_kv_store_listen(s, OC_KV_ON_KEPT, &p->kept, on_kept, p);
    oc_kv_store_listen(s, OC_KV_ON_SUPERSEDED, &p->superseded, on_superseded, p);
    oc_kv_store_listen(s, OC_KV_ON_UNPINNED, &p->unpinned, on_unpinned, p);
    oc_kv_store_listen(s, OC_KV_ON_REMOVAL, &p->removal, on_removal, p);
    oc_kv_store_listen(s, OC_KV_ON_ENTRY_DAMAGED, &p->damaged, on_entry_damaged, p);
    return 0;
}

void oc_kv_pooling_done(struct oc_kv_pooling *p) {
    OC_CHECK(oc_list_empty(&p->questions));
    oc_kv_loans_done(p);
    oc_kv_store_set_external_clock(p->store, false);
    oc_kv_listener_stop(&p->sealed);
    oc_kv_listener_stop(&p->computed);
    oc_kv_listener_stop(&p->kept);
    oc_kv_listener_stop(&p->superseded);
    oc_kv_listener_stop(&p->unpinned);
    oc_kv_listener_stop(&p->removal);
    oc_kv_listener_stop(&p->damaged);
    p->alone = true;
    oc_buf_done(&p->urgent.all);
    oc_buf_done(&p->inherited.all);
    free(OC_TAKE(p->used));
}

uint64_t oc_kv_pooling_surplus_bytes(const struct oc_kv_pooling *p, enum oc_kv_level level) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        bytes += oc_kv_area_surplus(&p->areas[level][i]);
    }
    return bytes;
}

bool oc_kv_pooling_is_awaited(const struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        if (p->areas[OC_KV_LEVEL_POOL][i].wanted_bytes > 0 ||
            p->areas[OC_KV_LEVEL_SSD][i].wanted_bytes > 0) {
            return true;
        }
    }
    return false;
}

/* ---- duplicates ---- */

void oc_kv_pooling_inherit(struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    p->inherited_ticks = INHERITED_TICKS;
    for (const struct oc_kv_offered *e = o->blocks; e < o->blocks + o->count; e++) {
        if (e->promised && oc_buf_append(&p->inherited.all, &e->code, sizeof e->code) != 0) {
            return; /* further duplicates leave by their age */
        }
    }
}

/* A few at a time, so that the notices for engines' uses do not wait long. */
static void queue_inherited(struct oc_kv_pooling *p) {
    struct oc_kv_codes *codes = &p->inherited;

    for (; codes->next < codes->end && p->used_end - p->used_first < OC_KV_POOLING_STEP_BLOCKS;
         codes->next += sizeof(uint64_t)) {
        oc_kv_pooling_queue_notice(p, oc_kv_codes_at(codes, codes->next));
    }
}

void oc_kv_pooling_notice_inherited(struct oc_kv_pooling *p) {
    if (p->inherited.next == p->inherited.end) {
        p->inherited.next = 0;
    }
    p->inherited.end = p->inherited.all.len;
    queue_inherited(p);
    p->on_work(p, true);
}

void oc_kv_pooling_tick(struct oc_kv_pooling *p) {
    oc_kv_loans_tick(p);
    if (p->inherited_ticks > 0 && --p->inherited_ticks == 0) {
        oc_buf_done(&p->inherited.all);
        oc_buf_init(&p->inherited.all, CODES_BYTES_MAX);
        p->inherited.next = p->inherited.end = 0;
    }
}

/* Whether the other copies may go. A superseded block needs none. */
static bool stands_for_others(struct oc_kv_copies c) {
    return oc_kv_copy_state(c) == OC_KV_COPY_KEPT || oc_kv_copies_superseded(c);
}

bool oc_kv_pooling_take_used(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    uint64_t first = p->used_first, end = oc_min(p->used_end, first + OC_KV_POOLING_STEP_BLOCKS);

    p->used_bytes = 0;
    for (uint64_t at = first; p->active && at < end && o->count < OC_KV_OFFER_BLOCKS; at++) {
        const struct oc_kv_copies c = oc_kv_store_copies(p->store, p->used[at % USED_MAX]);

        if (oc_kv_copies_readable(c) && stands_for_others(c)) {
            if (!oc_kv_offer_fits(o, c)) {
                continue;
            }
            oc_kv_offer_add(o, c, oc_kv_copies_node(c));
        }
        p->used[at % USED_MAX] = p->used[p->used_first++ % USED_MAX];
    }
    queue_inherited(p);
    return p->used_first > first;
}

bool oc_kv_pooling_may_yield(struct oc_kv_copies c) {
    struct oc_kv_block *b = c.block;

    if (!oc_kv_copies_readable(c) || oc_kv_copies_surplus(c)) {
        return false;
    }
    if (b == NULL) {
        return true;
    }
    if (oc_kv_block_heat(b) == OC_KV_HOT_RESTORES && !OC_PLANT(KV_HOT_YIELDS)) {
        return false;
    }
    oc_kv_block_set_duplicate(b, b->leases > 0 || b->retained);
    return !b->duplicate;
}

void oc_kv_pooling_note_late(struct oc_kv_pooling *p, uint64_t bytes) {
    uint64_t held_bytes = oc_kv_store_capacity(p->store) + oc_kv_store_stats(p->store)->entry_bytes;

    p->congested_bytes = oc_min(p->congested_bytes + LATE_PART * bytes, held_bytes);
}

/* The peer may not know that prompts branch there. */
static void supersede(const struct oc_kv_offer *o, size_t i) {
    const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

    if (!oc_kv_copies_junction(c) && oc_kv_pooling_may_yield(c) && !oc_kv_copies_spare(c)) {
        oc_kv_offer_apply_age(o, i);
        oc_kv_copies_set_surplus(c, true);
    }
}

void oc_kv_pooling_ask(struct oc_kv_pooling *p, struct oc_kv_offer *o, bool in_memory) {
    uint32_t clock = oc_kv_store_order(p->store, o->ns->share)->clock;
    size_t count = o->count;

    o->count = 0;
    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

        if (clock - o->blocks[i].idle_since >= OC_KV_SUPERSEDED_AGE) {
            supersede(o, i);
        } else if (in_memory && oc_kv_loans_lend(p, o, i)) {
            continue; /* or it would be written again when it leaves the peer's pool */
        } else if (p->congested_bytes == 0 && oc_kv_pooling_may_yield(c)) {
            oc_kv_offer_add(o, c, oc_kv_copies_node(c));
        }
    }
    oc_list_push_back(&p->questions, &o->link);
}

void oc_kv_pooling_yield(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    OC_CHECK(!oc_list_empty(&o->link)); /* or a promise of ours could not have voided it */
    for (size_t i = o->count; i-- > 0;) {
        const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

        if (o->blocks[i].promised && !o->blocks[i].voided && oc_kv_pooling_may_yield(c)) {
            oc_kv_copies_set_surplus(c, true);
        }
    }
    oc_kv_pooling_wake_requests(p);
}

/* False if the block must not be promised, because an answer may still make it surplus. */
static bool void_questions(struct oc_kv_pooling *p, uint64_t code, bool senior) {
    oc_list_each (it, &p->questions) {
        struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        for (struct oc_kv_offered *e = o->blocks; e < o->blocks + o->count; e++) {
            if (e->code == code && !e->voided && !senior) {
                return false;
            }
            if (e->code == code) {
                e->voided = true;
            }
        }
    }
    return true;
}

void oc_kv_pooling_promise(struct oc_kv_pooling *p, struct oc_kv_offer *o, bool senior) {
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_offered *e = &o->blocks[i];
        const struct oc_kv_copies c = oc_kv_offer_copies(o, i);

        e->promised = oc_kv_copies_readable(c) && !oc_kv_copies_node(c)->lost &&
                      (stands_for_others(c) || OC_PLANT(KV_SURPLUS_PROMISES)) &&
                      (OC_PLANT(KV_BOTH_YIELD) || void_questions(p, e->code, senior));
        if (!e->promised || oc_kv_copies_superseded(c)) {
            continue;
        }
        if (c.block != NULL) {
            oc_kv_loans_promise(p, c.block);
        }
        if (oc_kv_offered_is_newer(e, oc_kv_copies_node(c))) {
            oc_kv_offer_apply_age(o, i); /* it stands for both copies now */
        }
    }
}

static void recheck_surplus(struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store) && !OC_PLANT(KV_NO_RECHECK); i++) {
        struct oc_kv_area *pool = &p->areas[OC_KV_LEVEL_POOL][i],
                          *ssd = &p->areas[OC_KV_LEVEL_SSD][i];

        ssd->unconfirmed_bytes = oc_kv_area_surplus(ssd);
        pool->unconfirmed_bytes = oc_kv_area_surplus(pool);
        if (pool->unconfirmed_bytes > 0) {
            pool->unconfirmed_bytes += oc_kv_store_lost_bytes(p->store); /* they share the queue */
        }
    }
}

void oc_kv_pooling_recheck(struct oc_kv_pooling *p) {
    oc_kv_loans_recheck(p);
    recheck_surplus(p);
}

void oc_kv_pooling_hear_revocation(struct oc_kv_pooling *p) {
    oc_list_each (it, &p->questions) {
        struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        for (size_t i = 0; i < o->count; i++) {
            o->blocks[i].voided = true;
        }
    }
    oc_kv_loans_hear_revocation(p);
    recheck_surplus(p);
    p->on_work(p, true);
}

/* Or NULL. On SSD, lost entries stay at the front of the queue until they are removed. */
static struct oc_kv_node *next_unconfirmed(const struct oc_kv_area *a) {
    size_t passed = 0;

    oc_list_each (it, &oc_kv_area_order(a)->lists[OC_KV_LOST]) {
        struct oc_kv_node *n = OC_CONTAINER(it, struct oc_kv_node, link);

        if (a->level == OC_KV_LEVEL_POOL || !n->lost) {
            return n;
        }
        if (++passed == OC_KV_POOLING_STEP_BLOCKS) {
            break;
        }
    }
    return NULL;
}

/* Each node goes to the end of its queue, so that the next call finds the next ones. */
static void take_unconfirmed(struct oc_kv_area *a, struct oc_kv_offer *o) {
    for (size_t i = 0; a->unconfirmed_bytes > 0 && i < OC_KV_OFFER_BLOCKS; i++) {
        struct oc_kv_node *n = next_unconfirmed(a);

        if (n == NULL) {
            a->unconfirmed_bytes = 0;
            break;
        }
        const struct oc_kv_copies c = oc_kv_store_copies(a->store, n->code);
        if (!oc_kv_offer_fits(o, c)) {
            break;
        }
        a->unconfirmed_bytes =
            oc_excess(a->unconfirmed_bytes, oc_kv_pool_bytes(oc_kv_copies_namespace(c)));
        if (n->surplus && !n->backed) { /* or its entry has a turn */
            oc_kv_offer_add(o, c, n);
        }
        if (a->level == OC_KV_LEVEL_POOL) {
            oc_kv_block_requeue(c.block);
        } else {
            oc_kv_entry_requeue(a->store, c.entry);
        }
    }
    oc_kv_offer_reverse(o);
}

bool oc_kv_pooling_take_unconfirmed(struct oc_kv_pooling *p, enum oc_kv_level level,
                                    struct oc_kv_offer *o) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        if (p->areas[level][i].unconfirmed_bytes > 0) {
            take_unconfirmed(&p->areas[level][i], o);
            return true;
        }
    }
    return false;
}
