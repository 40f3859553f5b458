/* Which copies a full node takes. To decline one has the same effect as if its sender had evicted
 * it, whereas to take it may evict a value of this node.
 *
 * A copy is taken if it fits without eviction. Beyond that, an owner takes copies in exchange for
 * its invalid entries, and for its values with a lower read count, which eviction takes first. A
 * stand-in exchanges nothing, because it drops the copies when their owner returns. */
#include "base/hash.h"
#include "core/replica/members.h"

#define ENTRY_BYTES   128u  /* about what the store adds to a key and its value */
#define COUNT_ENTRIES 8192u /* for each tick, since the lock is held */

void oc_room_reset(struct oc_replica *r) {
    if (r->room.scan != NULL) {
        r->env.scan_free(r->room.scan);
    }
    r->room = (struct oc_room){0};
    for (uint32_t i = 0; i < OC_CLAIMS; i++) {
        r->claims[i].bytes = 0;
    }
}

void oc_room_release(struct oc_replica *r, struct oc_claim *claim) {
    r->room.promised_bytes -= claim->bytes;
    claim->bytes = 0;
}

static void count_entry(void *arg, struct oc_span key, const struct oc_copy *copy) {
    struct oc_replica *r = arg;
    uint64_t bytes = key.len + copy->len + ENTRY_BYTES;

    if (copy->seq <= oc_layout_since(r->layout, oc_fnv1a32(key))) {
        r->room.invalid_bytes += bytes;
    } else if (copy->seq <= r->room.before_seq) {
        for (unsigned reads = copy->reads + 1u; reads <= OC_READS_MAX; reads++) {
            r->room.colder_bytes[reads] += bytes;
        }
    }
}

void oc_room_note_removal(struct oc_replica *r, uint64_t len) {
    r->refill.removed_bytes += len + ENTRY_BYTES;
}

static bool is_filling(const struct oc_layout *l) {
    return l != NULL && l->self != OC_NO_MEMBER &&
           l->members[l->self].presence == OC_PRESENCE_FILLING;
}

void oc_room_tick(struct oc_replica *r) {
    struct oc_room *room = &r->room;

    if (!is_filling(r->layout)) {
        r->refill = (struct oc_refill){0};
    }
    if (room->scan == NULL) {
        return;
    }
    if (room->generation != r->layout->generation) {
        oc_room_reset(r);
    } else if (!r->env.scan_next(room->scan, COUNT_ENTRIES, count_entry, r)) {
        r->env.scan_free(OC_TAKE(room->scan));
        room->spent_bytes = r->env.space(r->env.ctx).favored_bytes;
        room->counted = true;
    }
}

static bool is_stand_in(const struct oc_layout *l, struct oc_span key) {
    struct oc_plan plan;

    oc_layout_plan(l, oc_fnv1a32(key), &plan);
    return (oc_plan_bit(&plan, l->self) & (plan.owners | plan.future)) == 0;
}

/* Only the copy pass states a length. */
static bool is_from_copy_pass(const struct oc_replica_item *item) {
    return item->op == OC_ITEM_OFFER && item->len != 0;
}

/* An older value must be replaced, whether it is in the store or on its way there. A claim may be
 * for any key of its group. A push that outlasts its claim is refused when it arrives. */
static bool may_decline(struct oc_replica *r, struct oc_span key, const struct oc_claim *claim) {
    struct oc_copy own;

    if (oc_pending_last(r, key) != 0) {
        return false;
    }
    if (r->ticked_ns < claim->ends_ns) {
        return false;
    }
    return !r->env.peek(r->env.ctx, key, &own) ||
           own.seq <= oc_layout_since(r->layout, oc_fnv1a32(key));
}

static enum oc_answer exchange(struct oc_replica *r, const struct oc_replica_item *item,
                               uint64_t bytes) {
    if (is_stand_in(r->layout, item->key)) {
        return OC_ANSWER_DONE;
    }
    if (!r->room.counted) {
        if (r->room.scan == NULL) {
            r->room.scan = r->env.scan_new(r->env.ctx, OC_SPAN_EMPTY);
        }
        return OC_ANSWER_LATER;
    }
    if (r->room.invalid_bytes >= bytes) {
        r->room.invalid_bytes -= bytes;
        return OC_ANSWER_WANT;
    }
    uint64_t colder_bytes = r->room.colder_bytes[oc_min(item->reads, OC_READS_MAX)];

    if (oc_excess(colder_bytes, r->room.spent_bytes) < bytes) {
        return OC_ANSWER_DONE;
    }
    r->room.spent_bytes += bytes;
    return OC_ANSWER_WANT;
}

/* The store reports only a part of its garbage as free, and the count misses what is removed. */
static bool replaces_removed(const struct oc_replica *r, struct oc_span key, uint64_t bytes) {
    return r->refill.taken_bytes + bytes <= r->refill.removed_bytes && !is_stand_in(r->layout, key);
}

static void note_decline(struct oc_replica *r, struct oc_claim *claim, uint64_t stamp) {
    claim->declined_stamp = oc_max(claim->declined_stamp, stamp);
    claim->declined_at = oc_clock_peek(r);
    oc_members_step(r->members, (struct oc_members_event){.type = OC_MEMBERS_DECLINED});
    if (!r->room.logged) {
        r->env.event(r->env.ctx, false, "this node is full, and declines copies from others",
                     OC_SPAN_EMPTY);
    }
    r->room.logged = true;
}

enum oc_answer oc_room_admit(struct oc_replica *r, const struct oc_replica_item *item,
                             struct oc_claim *claim) {
    /* As after an eviction, a repair does not bring back what found no room. */
    if (item->op == OC_ITEM_REPAIR && item->stamp <= claim->declined_stamp &&
        may_decline(r, item->key, claim)) {
        return OC_ANSWER_DONE;
    }
    if (r->env.space == NULL || !is_from_copy_pass(item)) {
        return OC_ANSWER_WANT;
    }
    if (r->room.generation != r->layout->generation) {
        oc_room_reset(r);
        r->room.generation = r->layout->generation;
        r->room.before_seq = r->env.newest_seq(r->env.ctx);
    }
    if (claim->bytes != 0 && claim->hash == oc_hash_key(item->key)) {
        return OC_ANSWER_WANT; /* it has its room already */
    }
    struct oc_store_space space = r->env.space(r->env.ctx);
    uint64_t bytes = item->len + ENTRY_BYTES;
    enum oc_answer answer = OC_ANSWER_WANT;
    bool fits =
        r->room.promised_bytes + bytes <= space.free_bytes || replaces_removed(r, item->key, bytes);

    if (!fits && may_decline(r, item->key, claim)) {
        answer = exchange(r, item, bytes);
    } else {
        /* The free room may be that of invalid entries which were removed after the count. */
        r->room.invalid_bytes -= oc_min(r->room.invalid_bytes, bytes);
    }
    if (answer == OC_ANSWER_WANT) {
        claim->bytes += bytes;
        r->room.promised_bytes += bytes;
        r->refill.taken_bytes += bytes;
    } else if (answer == OC_ANSWER_DONE) {
        note_decline(r, claim, item->stamp);
    }
    return answer;
}
