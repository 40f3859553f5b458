/* The member table: one row for each member, merged from the rows that hellos carry. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/members/private.h"

#define REMOVED_MAX 1024u
#define REASSERT_NS (5 * OC_NS_PER_S)

static uint32_t position(const struct oc_members *m, uint64_t key) {
    uint32_t low = 0;
    uint32_t high = m->peer_count;

    while (low < high) {
        uint32_t mid = low + (high - low) / 2;

        if (m->peers[mid]->seat->key < key) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

struct peer *oc_table_find(const struct oc_members *m, uint64_t key) {
    uint32_t at = position(m, key);

    return at < m->peer_count && m->peers[at]->seat->key == key ? m->peers[at] : NULL;
}

struct peer *oc_table_add(struct oc_members *m, struct oc_span id, struct oc_span addr) {
    uint64_t key = oc_seat_key(id);
    struct peer *peer = oc_table_find(m, key);

    if (peer != NULL || m->peer_count == OC_PEERS_MAX) {
        return peer;
    }
    peer = calloc(1, sizeof *peer);
    if (peer == NULL) {
        return NULL;
    }
    peer->seat = oc_seat_new(id, addr, OC_SPAN_EMPTY, OC_SPAN_EMPTY);
    if (peer->seat == NULL) {
        free(peer);
        return NULL;
    }
    if (m->r->layout == NULL) {
        peer->progress.unconfirmed = m->progress.at_start;
    }
    uint32_t at = position(m, key);

    for (uint32_t i = m->peer_count++; i > at; i--) {
        m->peers[i] = m->peers[i - 1];
    }
    m->peers[at] = peer;
    return peer;
}

void oc_table_delete(struct oc_members *m, struct peer *peer) {
    for (uint32_t i = position(m, peer->seat->key); i + 1 < m->peer_count; i++) {
        m->peers[i] = m->peers[i + 1];
    }
    m->peer_count--;
    oc_hints_free(m, peer);
    oc_ref_put(&peer->seat->ref);
    oc_ref_put(peer->former_seat != NULL ? &peer->former_seat->ref : NULL);
    oc_ref_put(peer->moved_to != NULL ? &peer->moved_to->ref : NULL);
    free(peer);
}

static void row_changed(struct oc_members *m, struct peer *peer) {
    peer->changed = ++m->changes;
    m->layout_due = true;
}

int oc_table_set_row(struct oc_members *m, struct peer *peer, const struct oc_row *row) {
    struct oc_seat *old = peer->seat;

    if (!oc_span_equal(old->addr, row->addr) || !oc_span_equal(old->zone, row->zone) ||
        !oc_span_equal(old->tokens, row->tokens)) {
        struct oc_seat *seat = oc_seat_new(row->id, row->addr, row->zone, row->tokens);

        if (seat == NULL) {
            return OC_E_EXHAUSTED;
        }
        peer->seat = seat;
        oc_ref_put(peer->moved_to != NULL ? &OC_TAKE(peer->moved_to)->ref : NULL);
    }
    peer->row = *row;
    /* These are in the journal only, and never in a hello. */
    peer->row.doubted = peer->row.missed = peer->row.foreign = 0;
    peer->row.run = peer->row.overlapped = 0;
    peer->row.id = peer->seat->id;
    peer->row.addr = peer->seat->addr;
    peer->row.zone = peer->seat->zone;
    peer->row.tokens = peer->seat->tokens;
    if (peer->seat != old) {
        oc_ref_put(&old->ref);
    }
    row_changed(m, peer);
    return 0;
}

static bool logs_for_a_removed_member(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer->row.split == OC_SPLIT_LOGGED && !oc_is_member(peer)) {
            return true;
        }
    }
    return false;
}

/* A removed member's row stays, so that an old copy of the table cannot bring it back. */
static void limit_removed(struct oc_members *m) {
    struct peer *oldest = NULL;
    uint32_t count = 0;

    oc_table_each (peer, m) {
        if (peer != m->self && peer->row.birth != 0 && peer->row.role == OC_ROLE_REMOVED) {
            oldest = oldest == NULL || peer->row.birth < oldest->row.birth ? peer : oldest;
            count++;
        }
    }
    if (count > REMOVED_MAX) {
        oldest->row.birth = 0;
    }
}

void oc_table_set_role(struct oc_members *m, struct peer *peer, enum oc_role role) {
    if (role <= peer->row.role) {
        return;
    }
    peer->row.role = role;
    row_changed(m, peer);
    if (peer == m->self) {
        oc_members_log(m, false,
                       role == OC_ROLE_FULL       ? "this node has joined and owns its keys"
                       : role == OC_ROLE_DRAINING ? "this node is draining"
                                                  : "this node has finished its drain",
                       OC_SPAN_EMPTY);
    }
    if (role != OC_ROLE_REMOVED || peer == m->self) {
        return;
    }
    /* A member that was drained takes the record of its writes with it. Its drain has waited until
     * no member needed that record, but not for those that were removed. */
    if (oc_was_drained(&peer->row) && m->r->layout != NULL &&
        oc_layout_find(m->r->layout, peer->seat->key) != OC_NO_MEMBER) {
        m->split.spoiled = m->split.spoiled || logs_for_a_removed_member(m);
        oc_merge_limit(m, 0);
    }
    if (oc_was_drained(&peer->row)) {
        peer->unheard = false; /* a new node may take its id */
    } else {
        oc_absence_remove(m, peer);
    }
    m->fold_doubts = m->fold_doubts || peer->doubt_seq != 0;
    if (m->r->layout != NULL ||
        oc_was_drained(&peer->row)) { /* else oc_absence_fold_all needs them */
        peer->doubt_seq = 0;
        peer->may_owe = false;
    }
    peer->row.tokens = OC_SPAN_EMPTY;
    oc_split_note_discard(m, peer);
    oc_hints_clear(m, peer);
    limit_removed(m);
}

static bool is_another_owner_up(const struct oc_members *m, const struct peer *peer) {
    oc_table_each (other, m) {
        if (other != peer && oc_is_up(other) && other->row.role != OC_ROLE_JOINING) {
            return true;
        }
    }
    return false;
}

/* An owner that has given us copies was removed or has joined again. It may have been on the other
 * side of a split, where the members that we now join had no hints for us. */
static void distrust_copies(struct oc_members *m, const struct peer *peer) {
    struct oc_row *own = &m->self->row;
    bool was_in_touch = peer->session > 0 || peer->may_owe || peer->doubt_seq != 0;

    if (own->role != OC_ROLE_JOINING || !oc_is_member(peer) || peer->row.role == OC_ROLE_JOINING ||
        !was_in_touch) {
        return;
    }
    if (own->newcomer && m->leftover_op != 0) {
        return; /* it has taken no copies since it dropped its values */
    }
    m->distrust_seq = oc_self_fence(m);
    oc_self_step(m, OC_SELF_LOST_RANGES);
    /* They may still not know of us, so we must not serve in their place. */
    if (!own->newcomer && !is_another_owner_up(m, peer)) {
        own->newcomer = true;
        oc_self_changed(m);
    }
}

/* An owner that returns accepts its removal only from another owner. So a joining node that has
 * served without one keeps its hints, until it can remove all owners and take their place. */
bool oc_table_may_remove(const struct oc_members *m, const struct peer *peer) {
    bool ownerless = (m->split.no_owner && !m->self->row.newcomer) || m->split.ownerless_stamp != 0;

    if (m->self->row.role != OC_ROLE_JOINING || peer->row.role == OC_ROLE_JOINING || !ownerless ||
        oc_is_held(m)) {
        return true;
    }
    oc_table_each (other, m) {
        bool joins = oc_is_up(other) && other->row.role == OC_ROLE_JOINING;

        if (oc_is_member(other) && !joins && other->down_ns <= oc_remove_after_ns(m)) {
            return false;
        }
    }
    return true;
}

void oc_table_remove(struct oc_members *m, struct peer *peer) {
    m->split.suspected = true;
    oc_split_lose(m, peer);
    oc_table_set_role(m, peer, OC_ROLE_REMOVED);
}

void oc_table_revive(struct oc_members *m, struct peer *peer) {
    peer->row.role = OC_ROLE_FULL;
    peer->row.presence = OC_PRESENCE_READY;
    peer->row.tokens = peer->seat->tokens;
    peer->row.seq = 0; /* its own row replaces this one */
    row_changed(m, peer);
}

void oc_self_changed(struct oc_members *m) {
    m->self->row.seq++;
    row_changed(m, m->self);
}

bool oc_self_is_last_voter(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (peer != m->self && oc_is_member(peer) && (peer->row.voter || oc_is_up(peer))) {
            return false;
        }
    }
    return true;
}

void oc_self_step(struct oc_members *m, enum oc_presence_event event) {
    struct oc_row *row = &m->self->row;
    enum oc_presence_state presence =
        oc_next_presence((enum oc_presence_state)row->presence, event, &m->incomplete);

    /* Ranges that are lost during a fill need a new view, which makes every member copy again. */
    if (row->presence == presence &&
        !(presence == OC_PRESENCE_FILLING && event == OC_SELF_LOST_RANGES)) {
        return;
    }
    if (presence == OC_PRESENCE_STOPPED && oc_is_member(m->self)) {
        oc_absence_note(m);
    } else if (row->presence == OC_PRESENCE_STOPPED) {
        oc_absence_end(m);
    }
    row->presence = presence;
    row->served += presence == OC_PRESENCE_READY;
    /* A node that steps aside keeps its vote, so that it can restore a majority at once. */
    if (presence == OC_PRESENCE_STOPPED && !m->pace.aside && !oc_self_is_last_voter(m)) {
        row->voter = false;
    }
    row->handed = false;
    row->replaces = row->replaces && presence != OC_PRESENCE_READY;
    oc_self_changed(m);
}

uint64_t oc_self_fence(struct oc_members *m) {
    m->r->fence++;
    if (!OC_PLANT(REPLICA_NO_FENCE)) {
        m->r->env.raise_fence(m->r->env.ctx, m->r->fence);
    }
    return m->r->env.newest_seq(m->r->env.ctx);
}

void oc_self_doubt_writes(struct oc_members *m) {
    m->r->dirty_stamp = oc_clock_read(m->r);
    m->r->dirty_generation = m->r->generation + 1; /* the writes that it coordinates end */
}

void oc_self_invalidate(struct oc_members *m) {
    m->distrust_seq = oc_self_fence(m);
    oc_self_doubt_writes(m);
    m->layout_due = true;
    oc_self_step(m, m->factor > 1 ? OC_SELF_LOST_RANGES : OC_SELF_MISSED_WRITES);
}

void oc_self_lose_hints(struct oc_members *m) {
    oc_self_invalidate(m);
    m->r->overflow_stamp = m->r->dirty_stamp;
    if (m->factor == 1) { /* The lost hints may be later than those of another stand-in. */
        m->apart_stamp = m->r->dirty_stamp;
    }
}

void oc_self_rejoin(struct oc_members *m) {
    if (m->self->row.role == OC_ROLE_FULL || m->self->row.role == OC_ROLE_DRAINING) {
        oc_split_log_hints(m);
    }
    m->self->row.birth = oc_clock_read(m->r);
    m->self->row.role = OC_ROLE_JOINING;
    m->self->row.newcomer = true;
    m->distrust_seq = oc_self_fence(m);
    oc_self_doubt_writes(m);
    m->leftover_op = OC_ITEM_OUTDATE;
    m->split.replayed = false;
    m->r->stats.rejoins++;
    oc_self_step(m, OC_SELF_LOST_RANGES);
    oc_self_changed(m);
}

/* Others know a later row of ours: the journal lost it, or another process has our id. */
static void merge_own(struct oc_members *m, const struct oc_row *row, uint64_t now_ns) {
    struct oc_row *own = &m->self->row;

    if (row->birth == own->birth &&
        (row->role != OC_ROLE_REMOVED || (oc_may_end_drain(m) && oc_was_drained(row)))) {
        oc_table_set_role(m, m->self, (enum oc_role)row->role);
    }
    if (row->birth < own->birth || (m->reasserted_ns != 0 && now_ns < m->reasserted_ns) ||
        (row->birth == own->birth &&
         (row->seq < own->seq || (row->seq == own->seq && row->presence == own->presence)))) {
        return;
    }
    m->reasserted_ns = now_ns + REASSERT_NS;
    if (row->birth > own->birth) {
        (void)oc_clock_see(m->r, row->birth); /* how far it moves does not matter */
        oc_self_rejoin(m);
        return;
    }
    own->seq = row->seq;
    own->served = oc_greater(own->served, row->served);
    own->lapses = oc_greater(own->lapses, row->lapses);
    oc_self_changed(m);
}

static void merge_new_birth(struct oc_members *m, struct peer *peer, const struct oc_row *row,
                            const struct oc_hello *h) {
    bool was_member = oc_is_member(peer);
    bool was_owner = was_member && peer->row.role != OC_ROLE_JOINING;
    struct oc_row living = *row;

    if (was_owner) {
        oc_ref_put(peer->former_seat != NULL ? &peer->former_seat->ref : NULL);
        peer->former_seat = peer->seat;
        oc_ref_get(&peer->seat->ref);
    }
    /* Its hints for us may be gone, which is the same as if they had overflowed. */
    if (was_member && oc_absence_doubts(m, peer) && !m->r->cfg.keep_doubted) {
        oc_members_log(m, true,
                       "dropping all values: a node that may have replaced them has returned as a "
                       "new member",
                       peer->seat->id);
        m->r->stats.range_drops++;
        oc_self_lose_hints(m);
    }
    distrust_copies(m, peer);
    oc_split_note_discard(m, peer);
    living.role = row->role == OC_ROLE_REMOVED ? OC_ROLE_DRAINING : row->role;
    living.split = row->role == OC_ROLE_REMOVED ? row->split : OC_SPLIT_NONE;
    /* The sender's log lacks what we wrote as an owner that had never heard of this member. */
    if (living.split == OC_SPLIT_LOGGED && peer->row.birth == 0 &&
        m->self->row.role != OC_ROLE_JOINING && m->stored_until_s != OC_NO_WRITES) {
        living.split = OC_SPLIT_UNLOGGED;
    }
    if (oc_table_set_row(m, peer, &living) != 0) {
        return;
    }
    peer->down_ns = 0;
    peer->timed_out = false;
    peer->foreign = OC_FOREIGN_NO;
    peer->acquaintance = !m->split.suspected && row->role != OC_ROLE_JOINING
                             ? OC_PEER_EARLY_STRANGER
                             : OC_PEER_STRANGER;
    peer->next_hello_ns = 0;
    if (row->role != OC_ROLE_REMOVED) {
        oc_absence_meet(m, peer);
    }
    oc_table_set_role(m, peer, (enum oc_role)row->role);
    if (was_member || peer->forgotten_birth != row->birth) {
        oc_hints_clear(m, peer); /* it has no older values, and may have had newer ones */
    }
    if (peer->former == OC_FORMER_REMOVED && peer->forgotten_birth == row->birth &&
        (oc_is_member(peer) || oc_was_drained(row))) {
        oc_split_meet(m, peer);
    }
    /* It became an owner without us: two clusters merge, and each has keys of the other. */
    if (oc_is_member(peer) && row->role != OC_ROLE_JOINING) {
        oc_merge_meet(m, peer, h);
    }
    /* It may have had the only later write. */
    m->leftovers_current = m->leftovers_current && !was_owner;
}

void oc_table_merge(struct oc_members *m, const struct oc_row *row, const struct oc_hello *h,
                    uint64_t now_ns) {
    struct peer *peer = oc_table_add(m, row->id, row->addr);

    if (peer == NULL) {
        return;
    }
    if (peer == m->self) {
        merge_own(m, row, now_ns);
        return;
    }
    if (row->birth > peer->row.birth) {
        if (!oc_merge_awaits_join(m, row, h)) {
            merge_new_birth(m, peer, row, h);
        }
        return;
    }
    if (row->birth < peer->row.birth || peer->row.role == OC_ROLE_REMOVED) {
        return;
    }
    if (row->seq > peer->row.seq) {
        oc_absence_see_row(m, peer, row);
    }
    if (row->seq > peer->row.seq && row->role != OC_ROLE_REMOVED) {
        struct oc_row merged = *row;

        merged.role = peer->row.role;
        merged.split = peer->row.split;
        peer->served_alone = peer->served_alone || row->served > peer->row.served;
        m->drop_tentative = m->drop_tentative || row->lapses > peer->row.lapses;
        if (!oc_is_up(peer)) {
            peer->next_hello_ns = 0;
        }
        /* It has restarted between two of our hellos. Calls may not reach the new process. */
        if (peer->row.presence == OC_PRESENCE_STOPPED && !peer->row.voter &&
            row->presence != OC_PRESENCE_STOPPED && peer->liveness == OC_PEER_UP) {
            peer->liveness = OC_PEER_UNKNOWN_YET;
        }
        (void)oc_table_set_row(m, peer, &merged); /* on failure the row is sent again */
    }
    /* A member that answers us learns of its removal from the node that removed it, and rejoins. */
    if (row->role != OC_ROLE_REMOVED || oc_was_drained(row)) {
        peer->row.split = row->role == OC_ROLE_REMOVED ? OC_SPLIT_NONE : peer->row.split;
        oc_table_set_role(m, peer, (enum oc_role)row->role);
    } else if (!oc_is_up(peer) &&
               !(oc_has_changed_sides(m) && m->self->row.role == OC_ROLE_JOINING &&
                 ((h->flags & OC_HELLO_NO_OWNER) != 0 || now_ns < peer->heard_until_ns))) {
        distrust_copies(m, peer);
        if (row->seq > peer->row.seq) { /* for oc_has_handed */
            peer->row.presence = row->presence;
            peer->row.handed = row->handed;
        }
        oc_table_remove(m, peer);
    }
}

uint32_t oc_table_members(const struct oc_members *m) {
    uint32_t count = 0;

    oc_table_each (peer, m) {
        count += oc_is_member(peer);
    }
    return count;
}

/* The factor changes only when every member is configured with the same new one. */
uint32_t oc_table_next_factor(const struct oc_members *m) {
    uint64_t wanted = 0;

    oc_table_each (peer, m) {
        if (oc_is_member(peer) && wanted != 0 && peer->row.wanted_factor != wanted) {
            return (uint32_t)m->factor;
        }
        wanted = oc_is_member(peer) ? peer->row.wanted_factor : wanted;
    }
    return (uint32_t)(wanted != 0 ? wanted : m->factor);
}
