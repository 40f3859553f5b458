/* The invariants of the membership's state between two calls. */
#include "core/replica/members/private.h"

static void check_table(const struct oc_members *m) {
    const struct peer *before = NULL;
    uint64_t hints = 0;
    uint64_t hint_bytes = 0;
    uint32_t unlogged = 0;

    OC_CHECK(oc_table_find(m, m->r->key) == m->self && m->self->liveness == OC_PEER_UP);
    OC_CHECK(m->self->row.birth != 0 && m->self->hint_count == 0);
    OC_CHECK(m->self->row.presence != OC_PRESENCE_FILLING || m->incomplete);
    OC_CHECK(m->self->row.presence != OC_PRESENCE_READY || !m->incomplete);
    oc_table_each (peer, m) {
        OC_CHECK(before == NULL || before->seat->key < peer->seat->key);
        OC_CHECK(peer->changed <= m->changes && peer->acked_changes <= m->changes);
        OC_CHECK((peer->hint_count == 0) == (peer->hint_bytes == 0));
        OC_CHECK(peer->hint_count == 0 ||
                 (peer->hints != NULL && peer->row.role != OC_ROLE_REMOVED));
        OC_CHECK(m->layout_due || peer->row.split != OC_SPLIT_LOGGED || m->split.logging);
        hints += peer->hint_count;
        hint_bytes += peer->hint_bytes;
        unlogged += peer->row.split == OC_SPLIT_UNLOGGED && oc_is_member(peer);
        before = peer;
    }
    OC_CHECK(hints == m->r->stats.hints && hint_bytes == m->r->stats.hint_bytes);
    OC_CHECK(m->layout_due || unlogged == m->split.unlogged);
}

/* The published layout and leases follow from the table. */
static void check_layout(const struct oc_members *m, const struct oc_layout *l) {
    const struct oc_layout_member *member = l->members;

    OC_CHECK(l->generation == m->r->generation && l->view == m->view && l->factor == m->factor);
    OC_CHECK(l->count == oc_table_members(m) && l->held_count > 0 && l->held[0].first == 0);
    oc_table_each (peer, m) {
        if (!oc_is_member(peer)) {
            continue;
        }
        OC_CHECK(member->seat == peer->seat && member->role == peer->row.role &&
                 member->presence == peer->row.presence);
        OC_CHECK(member->up == oc_is_up(peer) && !peer->progress.was_reset);
        if (peer != m->self) {
            OC_CHECK(!member->up || m->r->fresh_ns <= peer->lease_ends_ns);
            OC_CHECK(member->up || member->lease_ends_ns >= peer->grant_ends_ns);
            OC_CHECK(member->up || peer->row.split != OC_SPLIT_NONE);
        }
        member++;
    }
}

void oc_members_check(const struct oc_members *m) {
    check_table(m);
    if (!m->layout_due) {
        check_layout(m, m->r->layout);
    }
    OC_CHECK(m->split.log != NULL || (m->split.count == 0 && !m->split.disputed));
    OC_CHECK(m->split.open || !m->split.logging);
    OC_CHECK(m->progress.reset_at <= m->r->progress);
}
