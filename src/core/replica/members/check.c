/* The invariants of the membership's state between two calls. */
#include "core/replica/members/private.h"

static void check_peers(const struct oc_members *m) {
    const struct peer *before = NULL;
    uint64_t hints = 0;
    uint64_t hint_bytes = 0;

    OC_CHECK(oc_known_find(m, m->r->key) == m->self && m->self->link == OC_LINK_WORKS);
    OC_CHECK(oc_desired_row(m)->directory_id != 0 && m->self->hint_count == 0);
    OC_CHECK(oc_desired_row(m)->presence != OC_PRESENCE_FILLING || m->incomplete);
    OC_CHECK(oc_desired_row(m)->presence != OC_PRESENCE_READY || !m->incomplete);
    oc_known_each (peer, m) {
        const struct oc_member *member = oc_table_find(m->table, peer->key);

        OC_CHECK(before == NULL || before->key < peer->key);
        OC_CHECK(member != NULL ? peer->row == &member->row || peer == m->self
                                : peer->row->directory_id == 0);
        OC_CHECK((peer->hint_count == 0) == (peer->hint_bytes == 0));
        OC_CHECK(peer->hint_count == 0 || (peer->hints != NULL && oc_is_member(peer)));
        hints += peer->hint_count;
        hint_bytes += peer->hint_bytes;
        before = peer;
    }
    OC_CHECK(hints == m->r->stats.hints && hint_bytes == m->r->stats.hint_bytes);
}

/* The published layout and leases follow from the table. */
static void check_layout(const struct oc_members *m, const struct oc_layout *l) {
    OC_CHECK(l->generation == m->r->generation && l->view == m->table->head.view);
    OC_CHECK(l->held_count > 0 && l->held[0].first == 0);
    OC_CHECK(m->r->fresh_ns == 0 || oc_self_is_admitted(m));
    for (const struct oc_layout_member *member = l->members; member < l->members + l->count;
         member++) {
        const struct peer *peer = oc_known_find(m, member->seat->key);

        if (peer != m->self) {
            OC_CHECK(member->up == oc_is_up(peer) && member->role == peer->row->role);
            OC_CHECK(!member->up || m->r->fresh_ns <= peer->lease_ends_ns);
            OC_CHECK(member->up || member->lease_ends_ns >= oc_lease_old_until(m, peer));
        }
    }
}

static void check_vote(const struct oc_vote *v) {
    OC_CHECK(v->accepted <= v->promised && (v->accepted != 0) == (v->table != NULL));
    OC_CHECK(!v->binds || v->accepted != 0);
    OC_CHECK((v->phase == OC_LEAD_IDLE) == (v->ballot == 0));
    OC_CHECK(v->phase != OC_LEAD_PROPOSES || v->proposal != NULL);
}

void oc_members_check(const struct oc_members *m) {
    check_peers(m);
    check_vote(&m->vote);
    if (!m->layout_due) {
        check_layout(m, m->r->layout);
    }
    OC_CHECK(!oc_has_table(m) || oc_table_has_majority_up(m->table));
    OC_CHECK(oc_desired_row(m)->reset_at <= m->r->progress);
}
