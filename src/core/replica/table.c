/* The member table: one row for each member, merged from the rows that hellos carry. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/state.h"

#define REMOVED_MAX 1024u
#define REASSERT_NS (5 * OC_NS_PER_S)

static uint32_t position(const struct oc_replica *r, uint64_t key) {
    uint32_t low = 0;
    uint32_t high = r->fellow_count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;

        if (r->fellows[mid]->seat->key < key) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

struct oc_fellow *oc_fellow_find(const struct oc_replica *r, uint64_t key) {
    uint32_t at = position(r, key);

    return at < r->fellow_count && r->fellows[at]->seat->key == key ? r->fellows[at] : NULL;
}

struct oc_fellow *oc_fellow_add(struct oc_replica *r, struct oc_span id, struct oc_span addr) {
    uint64_t key = oc_seat_key(id);
    struct oc_fellow *f = oc_fellow_find(r, key);

    if (f != NULL || r->fellow_count == OC_PEERS_MAX) {
        return f;
    }
    f = calloc(1, sizeof *f);
    if (f == NULL) {
        return NULL;
    }
    f->seat = oc_seat_new(id, addr, OC_SPAN_EMPTY, OC_SPAN_EMPTY);
    if (f->seat == NULL) {
        free(f);
        return NULL;
    }
    f->progress.unconfirmed = r->layout == NULL ? r->progress.at_start : 0;
    uint32_t at = position(r, key);

    for (uint32_t i = r->fellow_count++; i > at; i--) {
        r->fellows[i] = r->fellows[i - 1];
    }
    r->fellows[at] = f;
    return f;
}

void oc_fellow_delete(struct oc_replica *r, struct oc_fellow *f) {
    for (uint32_t i = position(r, f->seat->key); i + 1 < r->fellow_count; i++) {
        r->fellows[i] = r->fellows[i + 1];
    }
    r->fellow_count--;
    oc_hints_free(r, f);
    oc_ref_put(&f->seat->ref);
    oc_ref_put(f->moved_to != NULL ? &f->moved_to->ref : NULL);
    free(f);
}

static void row_changed(struct oc_replica *r, struct oc_fellow *f) {
    f->changed = ++r->changes;
    r->layout_due = true;
}

int oc_fellow_set_row(struct oc_replica *r, struct oc_fellow *f, const struct oc_row *row) {
    struct oc_seat *old = f->seat;

    if (!oc_span_equal(old->addr, row->addr) || !oc_span_equal(old->zone, row->zone) ||
        !oc_span_equal(old->tokens, row->tokens)) {
        struct oc_seat *seat = oc_seat_new(row->id, row->addr, row->zone, row->tokens);

        if (seat == NULL) {
            return OC_E_EXHAUSTED;
        }
        f->seat = seat;
        oc_ref_put(f->moved_to != NULL ? &OC_TAKE(f->moved_to)->ref : NULL);
    }
    f->row = *row;
    f->row.id = f->seat->id;
    f->row.addr = f->seat->addr;
    f->row.zone = f->seat->zone;
    f->row.tokens = f->seat->tokens;
    if (f->seat != old) {
        oc_ref_put(&old->ref);
    }
    row_changed(r, f);
    return 0;
}

/* A removed member's row stays, so that an old copy of the table cannot bring it back. */
static void limit_removed(struct oc_replica *r) {
    struct oc_fellow *oldest = NULL;
    uint32_t count = 0;

    oc_fellows_each (f, r) {
        if (f != r->self && f->row.birth != 0 && f->row.role == OC_ROLE_REMOVED) {
            oldest = oldest == NULL || f->row.birth < oldest->row.birth ? f : oldest;
            count++;
        }
    }
    if (count > REMOVED_MAX) {
        oldest->row.birth = 0;
    }
}

void oc_fellow_set_role(struct oc_replica *r, struct oc_fellow *f, enum oc_role role) {
    if (role <= f->row.role) {
        return;
    }
    f->row.role = role;
    row_changed(r, f);
    if (f == r->self) {
        r->env.event(r->env.ctx, false,
                     role == OC_ROLE_FULL       ? "this node has joined and owns its keys"
                     : role == OC_ROLE_DRAINING ? "this node is draining"
                                                : "this node has finished its drain",
                     OC_SPAN_EMPTY);
    }
    if (role != OC_ROLE_REMOVED || f == r->self) {
        return;
    }
    /* A member that was drained takes its own split log with it. */
    r->split.spoiled =
        r->split.spoiled || (oc_was_drained(&f->row) && r->layout != NULL &&
                             oc_layout_find(r->layout, f->seat->key) != OC_NO_MEMBER);
    r->fold_doubts = r->fold_doubts || f->doubt_seq != 0;
    f->doubt_seq = 0;
    f->may_owe = false;
    f->row.tokens = OC_SPAN_EMPTY;
    oc_hints_clear(r, f);
    limit_removed(r);
}

/* An owner that has given us copies was removed or has joined again. It may have been on the other
 * side of a split, where the members that we now join had no hints for us. */
static void distrust_copies(struct oc_replica *r, const struct oc_fellow *f) {
    if (r->self->row.role == OC_ROLE_JOINING && oc_is_member(f) && f->row.role != OC_ROLE_JOINING &&
        (f->session > 0 || f->may_owe || f->doubt_seq != 0) && r->leftover_op == 0) {
        r->distrust_seq = r->env.newest_seq(r->env.ctx);
        oc_self_fall_behind(r, OC_PRESENCE_FILLING);
    }
}

void oc_fellow_remove(struct oc_replica *r, struct oc_fellow *f) {
    r->split.suspected = true;
    oc_split_lose(r, f);
    oc_fellow_set_role(r, f, OC_ROLE_REMOVED);
}

void oc_fellow_revive(struct oc_replica *r, struct oc_fellow *f) {
    f->row.role = OC_ROLE_FULL;
    f->row.presence = OC_PRESENCE_READY;
    f->row.tokens = f->seat->tokens;
    f->row.seq = 0; /* its own row replaces this one */
    row_changed(r, f);
}

void oc_self_changed(struct oc_replica *r) {
    r->self->row.seq++;
    row_changed(r, r->self);
}

void oc_self_set_presence(struct oc_replica *r, enum oc_presence_state presence) {
    struct oc_row *row = &r->self->row;

    if (row->presence == presence) {
        return;
    }
    row->presence = presence;
    row->served += presence == OC_PRESENCE_READY;
    row->voter = row->voter && presence != OC_PRESENCE_STOPPED;
    row->handed = false;
    row->replaces = row->replaces && presence != OC_PRESENCE_READY;
    oc_self_changed(r);
}

void oc_self_fall_behind(struct oc_replica *r, enum oc_presence_state presence) {
    uint64_t now = r->self->row.presence;

    if (presence == OC_PRESENCE_FILLING) {
        r->incomplete = true;
        if (now == OC_PRESENCE_FILLING) {
            oc_self_changed(r); /* a new view makes every member copy again */
        }
    }
    if (now != OC_PRESENCE_STOPPED) {
        oc_self_set_presence(r, r->incomplete ? OC_PRESENCE_FILLING : OC_PRESENCE_CATCHING_UP);
    }
}

void oc_self_invalidate(struct oc_replica *r) {
    r->distrust_seq = r->env.newest_seq(r->env.ctx);
    r->dirty_stamp = oc_clock_read(r);
    r->dirty_generation = r->generation + 1; /* the writes that it coordinates end */
    r->layout_due = true;
    oc_self_fall_behind(r, r->factor > 1 ? OC_PRESENCE_FILLING : OC_PRESENCE_CATCHING_UP);
}

void oc_self_rejoin(struct oc_replica *r) {
    r->self->row.birth = oc_clock_read(r);
    r->self->row.role = OC_ROLE_JOINING;
    r->self->row.newcomer = true;
    r->distrust_seq = r->env.newest_seq(r->env.ctx);
    r->dirty_generation = r->generation + 1; /* the writes that it coordinates end */
    r->leftover_op = OC_ITEM_OUTDATE;
    r->split.replayed = false;
    r->stats.rejoins++;
    oc_self_fall_behind(r, OC_PRESENCE_FILLING);
    oc_self_changed(r);
}

/* Others know a later row of ours: the journal lost it, or another process has our id. */
static void merge_own(struct oc_replica *r, const struct oc_row *row, uint64_t now_ns) {
    struct oc_row *own = &r->self->row;

    if (row->birth == own->birth &&
        (row->role != OC_ROLE_REMOVED || (own->role == OC_ROLE_DRAINING && oc_was_drained(row)))) {
        oc_fellow_set_role(r, r->self, (enum oc_role)row->role);
    }
    if (row->birth < own->birth || (r->reasserted_ns != 0 && now_ns < r->reasserted_ns) ||
        (row->birth == own->birth &&
         (row->seq < own->seq || (row->seq == own->seq && row->presence == own->presence)))) {
        return;
    }
    r->reasserted_ns = now_ns + REASSERT_NS;
    if (row->birth > own->birth) {
        (void)oc_clock_see(r, row->birth); /* how far it moves does not matter */
        oc_self_rejoin(r);
        return;
    }
    own->seq = row->seq;
    own->served = oc_greater(own->served, row->served);
    own->lapses = oc_greater(own->lapses, row->lapses);
    oc_self_changed(r);
}

static void merge_new_birth(struct oc_replica *r, struct oc_fellow *f, const struct oc_row *row,
                            const struct oc_hello *h) {
    bool was_member = oc_is_member(f);
    struct oc_row living = *row;

    distrust_copies(r, f);
    living.role = row->role == OC_ROLE_REMOVED ? OC_ROLE_DRAINING : row->role;
    living.split = row->role == OC_ROLE_REMOVED ? row->split : OC_SPLIT_NONE;
    if (oc_fellow_set_row(r, f, &living) != 0) {
        return;
    }
    f->down_ns = 0;
    f->timed_out = false;
    f->stranger = true;
    f->early = !r->split.suspected && row->role != OC_ROLE_JOINING;
    f->next_hello_ns = 0;
    oc_fellow_set_role(r, f, (enum oc_role)row->role);
    if (was_member || f->forgotten_birth != row->birth) {
        oc_hints_clear(r, f); /* it has no older values, and may have had newer ones */
    }
    if (f->former == OC_FORMER_REMOVED && f->forgotten_birth == row->birth &&
        (oc_is_member(f) || oc_was_drained(row))) {
        oc_split_meet(r, f);
    }
    /* It became an owner without us: two clusters merge, and each has keys of the other. */
    if (!was_member && oc_is_member(f) && row->role != OC_ROLE_JOINING &&
        r->self->row.role != OC_ROLE_JOINING && r->leftover_op == 0 &&
        h->removed_birth < r->self->row.birth) {
        r->env.event(r->env.ctx, false, "merging with nodes that started apart", f->seat->id);
        r->leftover_op = OC_ITEM_OFFER;
        r->stats.merges++;
        r->split.replayed = false;
        oc_self_fall_behind(r, OC_PRESENCE_FILLING);
    }
}

void oc_table_merge(struct oc_replica *r, const struct oc_row *row, const struct oc_hello *h,
                    uint64_t now_ns) {
    struct oc_fellow *f = oc_fellow_add(r, row->id, row->addr);

    if (f == NULL) {
        return;
    }
    if (f == r->self) {
        merge_own(r, row, now_ns);
        return;
    }
    if (row->birth > f->row.birth) {
        merge_new_birth(r, f, row, h);
        return;
    }
    if (row->birth < f->row.birth || f->row.role == OC_ROLE_REMOVED) {
        return;
    }
    if (row->seq > f->row.seq && row->role != OC_ROLE_REMOVED) {
        struct oc_row merged = *row;

        merged.role = f->row.role;
        merged.split = f->row.split;
        f->served_alone = f->served_alone || row->served > f->row.served;
        r->drop_tentative = r->drop_tentative || row->lapses > f->row.lapses;
        if (!oc_is_up(f)) {
            f->next_hello_ns = 0;
        }
        (void)oc_fellow_set_row(r, f, &merged); /* on failure the row is sent again */
    }
    /* A member that answers us learns of its removal from the node that removed it, and rejoins. */
    if (row->role != OC_ROLE_REMOVED || oc_was_drained(row)) {
        f->row.split = row->role == OC_ROLE_REMOVED ? OC_SPLIT_NONE : f->row.split;
        oc_fellow_set_role(r, f, (enum oc_role)row->role);
    } else if (!oc_is_up(f) && !(oc_has_changed_sides(r) && (h->flags & OC_HELLO_NO_OWNER) != 0)) {
        distrust_copies(r, f);
        oc_fellow_remove(r, f);
    }
}

uint32_t oc_table_members(const struct oc_replica *r) {
    uint32_t count = 0;

    oc_fellows_each (f, r) {
        count += oc_is_member(f);
    }
    return count;
}

/* The factor changes only when every member is configured with the same new one. */
uint32_t oc_table_next_factor(const struct oc_replica *r) {
    uint64_t wanted = 0;

    oc_fellows_each (f, r) {
        if (oc_is_member(f) && wanted != 0 && f->row.wanted_factor != wanted) {
            return (uint32_t)r->factor;
        }
        wanted = oc_is_member(f) ? f->row.wanted_factor : wanted;
    }
    return (uint32_t)(wanted != 0 ? wanted : r->factor);
}
