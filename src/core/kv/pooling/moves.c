/* The two sides of a move. The README has a worked example. These invariants are asserted:
 *
 * 1. An area has one move at a time.
 * 2. A move has at most the bytes that the rate limit and the sender's credit allow, or one block.
 * 3. Only bytes that a peer has promised use up credit.
 * 4. A bid is for whole blocks, and for at most one offer.
 * 5. A bid exceeds the receiver's room only up to what the sender lacks. So a peer never evicts
 *    just to even out room.
 */
#include "core/kv/pooling/moves.h"

#include "base/clock.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "core/kv/pooling/reserve.h"

/* A chain stays with one peer unless another would evict blocks that are this much colder. */
#define CHAIN_COLDER 1.25
/* To keep a conversation together, up to this fraction of an area moves before it has to. */
#define REST_PART 4u
/* Blocks move in while less than this part of the pool waits for the SSD. */
#define UNWRITTEN_PART 4u
/* Reads that go on for longer are limited by the link, whose other direction is free for moves. */
#define POSTPONE_NS (200 * OC_NS_PER_MS)

/* ---- the sender ---- */

/* An area probes its peers as soon as it is half full, because a probe also makes them start to
 * send notices. After a refusal, it first admits enough new blocks to be worth another message. */
bool oc_kv_area_wants_room(const struct oc_kv_area *a) {
    uint64_t capacity = oc_kv_area_capacity(a);

    if (a->wanted_bytes > 0) {
        return oc_kv_area_room(a) < a->wanted_bytes;
    }
    return oc_kv_area_room(a) < capacity / 2 &&
           a->admitted_bytes >= oc_min(capacity, oc_kv_store_capacity(a->store)) / OC_KV_STEP_PART;
}

struct oc_kv_need oc_kv_area_need(const struct oc_kv_area *a, bool draining) {
    struct oc_kv_need need = {.capacity_bytes = oc_kv_area_capacity(a),
                              .room_bytes = oc_kv_area_room(a),
                              .draining = draining,
                              .wanted_bytes = a->wanted_bytes};

    if (need.wanted_bytes == 0) { /* No request waits, so the goal is the reserve. */
        need.wanted_bytes = oc_kv_reserve_bytes(a);
    }
    return need;
}

/* The bytes that may move now. Each block that this host's engines save or fetch earns credit.
 * While a request waits, one more pool may be spent, since that request's blocks will repay it. */
static uint64_t credit_of(const struct oc_kv_pooling *p, const struct oc_kv_area *a) {
    int64_t credit = p->credit_bytes[a->share];

    if (a->wanted_bytes > 0) {
        credit += (int64_t)oc_kv_store_capacity(p->store);
    }
    return credit > 0 ? (uint64_t)credit : 0;
}

/* The coldest node if it is a last copy that can move, or NULL. */
static struct oc_kv_node *next_to_move(const struct oc_kv_area *a) {
    struct oc_kv_node *n = oc_kv_area_coldest(a);

    if (!oc_kv_area_is_last_copy(a, n) ||
        oc_kv_area_is_stuck(a, oc_kv_store_copies(a->store, n->code))) {
        return NULL;
    }
    return n;
}

/* A chain and its newest windows and states have the same age; see resume.h. */
bool oc_kv_area_has_rest(const struct oc_kv_area *a) {
    const struct oc_kv_node *n = a->rest_bytes > 0 ? next_to_move(a) : NULL;

    return n != NULL && n->idle_since == a->moved_idle_since;
}

/* Only the coldest block can move. If that one also has a copy on an SSD, it is in the way of the
 * last copies behind it. Evicting it a little early loses nothing. */
static void evict_backed(const struct oc_kv_area *a) {
    if (a->level != OC_KV_LEVEL_POOL || oc_kv_area_last_level(a) != OC_KV_LEVEL_POOL) {
        return;
    }
    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS; i++) {
        struct oc_kv_node *n = oc_kv_area_coldest(a);

        if (n == NULL || !(n->backed || oc_kv_block_has_lender(oc_kv_block_of(n))) ||
            oc_kv_area_room(a) >= oc_kv_area_need(a, false).wanted_bytes) {
            return;
        }
        oc_kv_block_remove(oc_kv_block_of(n), OC_KV_REMOVE_EVICTED);
    }
}

void oc_kv_pooling_update_need(struct oc_kv_pooling *p, struct oc_kv_area *a) {
    a->unasked = false;
    if (oc_kv_area_wants_room(a)) {
        oc_kv_area_give_up_superseded(a);
    }
    if (a->wanted_bytes > 0 && !oc_kv_area_wants_room(a)) {
        a->wanted_bytes = 0;
        oc_kv_pooling_wake_requests(p);
    }
}

bool oc_kv_pooling_sample(struct oc_kv_pooling *p, struct oc_kv_area *a, struct oc_kv_offer *o) {
    OC_CHECK(o->count == 0 && a->moving_bytes == 0); /* Invariant 1 */
    oc_kv_pooling_update_need(p, a);
    if (!oc_kv_area_wants_room(a) && !oc_kv_area_has_rest(a)) {
        return false;
    }
    evict_backed(a);
    const struct oc_kv_node *n = next_to_move(a);
    if (n != NULL) {
        const struct oc_kv_copies c = oc_kv_store_copies(a->store, n->code);

        if (credit_of(p, a) >= oc_kv_copies_namespace(c)->block_bytes) {
            oc_kv_offer_add(o, c, n);
            return true;
        }
    }
    oc_kv_pooling_refused(p, a);
    return false;
}

bool oc_kv_pooling_postpones(struct oc_kv_pooling *p, const struct oc_kv_area *a, bool engines_read,
                             uint64_t now_ns) {
    const struct oc_kv_store_stats *stats = oc_kv_store_stats(p->store);
    /* What they have read stays pinned until they have restored it. */
    bool restoring =
        now_ns < p->postponed_until_ns && stats->referenced_bytes > stats->retained_bytes;

    if (!engines_read && !restoring) {
        p->postponed_until_ns = 0;
        return false;
    }
    if (p->postponed_until_ns == 0) {
        p->postponed_until_ns = now_ns + POSTPONE_NS;
    }
    if (a->wanted_bytes > 0 || oc_kv_reserve_is_scarce(a) || a->peers_scarcity_bytes > 0) {
        return false;
    }
    return now_ns < p->postponed_until_ns;
}

/* A host that fails cuts every chain of which it has a piece, so a chain should have few pieces. */
static double merit_of(struct oc_kv_bid bid) {
    return bid.has_chain ? bid.coldness * CHAIN_COLDER : bid.coldness;
}

bool oc_kv_bid_beats(struct oc_kv_bid a, struct oc_kv_bid b) {
    if (a.accepted_bytes == 0 || b.accepted_bytes == 0) {
        return a.accepted_bytes > 0;
    }
    if (merit_of(a) != merit_of(b)) {
        return merit_of(a) > merit_of(b);
    }
    return a.room_bytes > b.room_bytes;
}

void oc_kv_pooling_take_coldest(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t bytes,
                                uint64_t most_bytes, struct oc_kv_offer *o) {
    const struct oc_kv_node *n;

    most_bytes = oc_min(most_bytes, credit_of(p, a));
    o->count = 0;
    for (size_t i = 0; i < OC_KV_POOLING_STEP_BLOCKS && (n = next_to_move(a)) != NULL; i++) {
        struct oc_kv_copies c = oc_kv_store_copies(a->store, n->code);

        if (!oc_kv_offer_takes(o, c, most_bytes)) {
            break;
        }
        if (bytes > 0 && oc_kv_offer_takes(o, c, bytes)) {
            a->moved_idle_since = n->idle_since;
            a->rest_bytes = oc_kv_area_capacity(a) / REST_PART;
        } else if (oc_kv_area_has_rest(a)) {
            a->rest_bytes = oc_excess(a->rest_bytes, oc_kv_pool_bytes(oc_kv_copies_namespace(c)));
        } else {
            break;
        }
        if (oc_kv_copies_readable(c)) {
            oc_kv_offer_add(o, c, n);
        }
        /* Its chain goes on in the pool, and would be cut if both copies left before the move. */
        if (a->level == OC_KV_LEVEL_SSD && c.block != NULL && c.block->node.children > 0) {
            c.block = NULL;
        }
        oc_kv_copies_set_surplus(c, true);
        a->moving_bytes += oc_kv_pool_bytes(oc_kv_copies_namespace(c));
    }
    OC_CHECK(o->count <= 1 || o->count * o->ns->block_bytes <= most_bytes); /* Invariant 2 */
    oc_kv_offer_reverse(o);
    oc_kv_offer_set_moving(o, true);
}

void oc_kv_pooling_moved(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t placed_bytes,
                         uint64_t sent_bytes) {
    OC_CHECK(sent_bytes <= placed_bytes); /* Invariant 3 */
    p->credit_bytes[a->share] -= (int64_t)sent_bytes;
    a->moving_bytes = oc_excess(a->moving_bytes, placed_bytes);
    oc_kv_pooling_wake_requests(p);
}

void oc_kv_pooling_end(struct oc_kv_pooling *p, struct oc_kv_area *a, const struct oc_kv_offer *o) {
    oc_kv_offer_set_moving(o, false); /* also those that were dropped meanwhile */
    oc_kv_offer_take_back(o);
    for (size_t i = 0; i < o->count; i++) { /* Some may have been evicted on their way. */
        oc_kv_store_check_gap(o->ns, oc_span(o->blocks[i].hash, o->blocks[i].hash_len));
    }
    if (o->count > 0) {
        a->rest_bytes = 0; /* the peer did not take the whole offer */
    }
    a->moving_bytes = 0;
    oc_kv_pooling_wake_requests(p);
}

void oc_kv_pooling_refused(struct oc_kv_pooling *p, struct oc_kv_area *a) {
    a->rest_bytes = 0;
    if (a->unasked && !OC_PLANT(KV_EARLY_REFUSAL)) {
        return; /* that answer was to a probe for less */
    }
    if (a->wanted_bytes > 0) {
        a->refused = true;
    }
    a->wanted_bytes = a->admitted_bytes = 0;
    oc_kv_pooling_wake_requests(p);
}

void oc_kv_pooling_retry(struct oc_kv_pooling *p, size_t share) {
    for (size_t level = 0; level < OC_KV_LEVELS; level++) {
        p->areas[level][share].admitted_bytes = oc_kv_store_capacity(p->store);
        p->areas[level][share].peers_coldness = 0;
    }
    p->on_work(p, true);
}

/* ---- the receiver ---- */

static const struct oc_kv_area *area_for_moves_in(const struct oc_kv_pooling *p,
                                                  const struct oc_kv_namespace *ns) {
    return &p->areas[oc_kv_area_last_level(&p->areas[OC_KV_LEVEL_POOL][ns->share])][ns->share];
}

/* Blocks that this host is about to ask a keeper about count as room, because they will be surplus
 * before a move can arrive. */
static uint64_t expected_room(const struct oc_kv_pooling *p, const struct oc_kv_area *a,
                              uint64_t block) {
    uint64_t room = oc_excess(oc_kv_area_room(a), oc_kv_area_unready(a));

    if (a->level == OC_KV_LEVEL_POOL) { /* To use small gaps, an allocation would evict. */
        room = oc_excess(room, oc_kv_store_scattered(a->store, block));
    }
    oc_list_each (it, &p->questions) {
        const struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        if (o->ns->share == a->share) {
            room += o->count * oc_kv_pool_bytes(o->ns);
        }
    }
    return room;
}

/* What the sender lacks of the room that it needs, in whole blocks of one offer. */
static uint64_t lack_of(struct oc_kv_need need, uint64_t block) {
    uint64_t most = OC_KV_OFFER_BLOCKS * block, goal = need.wanted_bytes;

    if (need.draining) {
        return most;
    }
    if (goal == 0) {
        goal = need.capacity_bytes / OC_KV_RESERVE_PART;
    }
    return (oc_min(oc_excess(goal, need.room_bytes), most) + block - 1) / block * block;
}

/* The bytes that would even out the room of the two, if that is worth a message. */
static uint64_t evening_bytes(struct oc_kv_need need, uint64_t room_bytes, uint64_t block) {
    uint64_t most = OC_KV_OFFER_BLOCKS * block;
    uint64_t sought = need.capacity_bytes / OC_KV_ROOM_PART;

    if (room_bytes > need.capacity_bytes) {
        sought *= 2; /* a memory server would get these blocks anyway, so they go early */
    }
    uint64_t bytes = oc_min(oc_min(oc_excess(room_bytes, need.room_bytes) / 2, most),
                            oc_excess(sought, need.room_bytes));
    return bytes >= oc_min(need.capacity_bytes / OC_KV_STEP_PART, most) ? bytes : 0;
}

/* A restarted host has evicted nothing yet. Its SSD is full if most of the room is surplus, which
 * is what it sent to its peers at shutdown. */
static bool is_full_ssd(const struct oc_kv_area *a) {
    uint64_t free_bytes = oc_excess(oc_kv_area_room(a), oc_kv_area_surplus(a));

    return oc_kv_store_stats(a->store)->entry_evictions > 0 || free_bytes < oc_kv_area_surplus(a);
}

/* A full SSD that has no colder blocks will soon use its room itself. Blocks that moved into that
 * room would be written only to move on. */
static uint64_t withheld_bytes(const struct oc_kv_area *a, double limit) {
    if (a->level == OC_KV_LEVEL_SSD && is_full_ssd(a) &&
        oc_kv_area_colder(a, limit, 1).bytes == 0) {
        return oc_kv_area_capacity(a) / OC_KV_ROOM_PART;
    }
    return oc_kv_reserve_bytes(a);
}

struct oc_kv_bid oc_kv_pooling_bid(const struct oc_kv_pooling *p, const struct oc_kv_offer *o,
                                   struct oc_kv_need need) {
    const struct oc_kv_area *a = area_for_moves_in(p, o->ns);
    uint64_t block = oc_kv_pool_bytes(o->ns), lack = lack_of(need, block);
    double limit = oc_kv_area_coldness(a, o->blocks[0].idle_since, o->blocks[0].reused);
    struct oc_kv_bid bid = {.room_bytes = expected_room(p, a, block), .coldest = UINT32_MAX};

    if (!need.draining) {
        limit *= oc_kv_area_margin(a);
        bid.room_bytes = oc_excess(bid.room_bytes, withheld_bytes(a, limit));
    }
    if (bid.room_bytes < oc_max(block, need.capacity_bytes / OC_KV_STEP_PART)) {
        bid.coldest = oc_kv_area_colder(a, -1, 1).warmest;
    }
    /* Room that is there is used up before anything is evicted. */
    if (bid.room_bytes >= block && bid.room_bytes >= lack / 4) {
        lack = oc_min(lack, bid.room_bytes);
    }
    const struct oc_kv_colder colder = oc_kv_area_colder(a, limit, oc_excess(lack, bid.room_bytes));
    uint64_t bytes = oc_max(oc_min(bid.room_bytes + colder.bytes, lack),
                            evening_bytes(need, bid.room_bytes, block));

    OC_CHECK(bytes <= OC_KV_OFFER_BLOCKS * block);      /* Invariant 4 */
    OC_CHECK(bytes <= bid.room_bytes || bytes <= lack); /* Invariant 5 */
    bid.coldness = colder.warmest;
    bid.accepted_bytes = bytes / block * o->ns->block_bytes;
    return bid;
}

void oc_kv_pooling_trim(const struct oc_kv_pooling *p, struct oc_kv_offer *o,
                        uint64_t pending_bytes) {
    const struct oc_kv_area *a = area_for_moves_in(p, o->ns);
    uint64_t block = oc_kv_pool_bytes(o->ns), room = expected_room(p, a, block);
    uint32_t limit = oc_kv_area_coldness(a, o->blocks[0].idle_since, o->blocks[0].reused);

    room += oc_kv_area_colder(a, limit, oc_excess(o->count * block + pending_bytes, room)).bytes;
    o->count = oc_min(o->count, oc_excess(room, pending_bytes) / block);
}

uint64_t oc_kv_pooling_intake(const struct oc_kv_pooling *p, const struct oc_kv_namespace *ns) {
    const struct oc_kv_area *a = area_for_moves_in(p, ns);

    if (a->level == OC_KV_LEVEL_POOL) {
        return OC_KV_OFFER_BLOCKS;
    }
    uint64_t pool_bytes = oc_kv_area_capacity(&p->areas[OC_KV_LEVEL_POOL][ns->share]);
    return oc_excess(pool_bytes / UNWRITTEN_PART / oc_kv_pool_bytes(ns) + 1, a->ssd->queued);
}
