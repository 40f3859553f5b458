/* The invariants of the machine's state between two calls. */
#include "core/replica/state.h"

static void check_table(const struct oc_replica *r) {
    const struct oc_fellow *before = NULL;
    uint64_t hints = 0;
    uint64_t hint_bytes = 0;
    uint32_t unlogged = 0;

    OC_CHECK(oc_fellow_find(r, r->key) == r->self && r->self->liveness == OC_PEER_UP);
    OC_CHECK(r->self->row.birth != 0 && r->self->hint_count == 0);
    OC_CHECK(r->self->row.presence != OC_PRESENCE_FILLING || r->incomplete);
    OC_CHECK(r->self->row.presence != OC_PRESENCE_READY || !r->incomplete);
    oc_fellows_each (f, r) {
        OC_CHECK(before == NULL || before->seat->key < f->seat->key);
        OC_CHECK(f->changed <= r->changes && f->acked_changes <= r->changes);
        OC_CHECK((f->hint_count == 0) == (f->hint_bytes == 0));
        OC_CHECK(f->hint_count == 0 || (f->hints != NULL && f->row.role != OC_ROLE_REMOVED));
        OC_CHECK(r->layout_due || f->row.split != OC_SPLIT_LOGGED || r->split.logging);
        hints += f->hint_count;
        hint_bytes += f->hint_bytes;
        unlogged += f->row.split == OC_SPLIT_UNLOGGED && oc_is_member(f);
        before = f;
    }
    OC_CHECK(hints == r->stats.hints && hint_bytes == r->stats.hint_bytes);
    OC_CHECK(r->layout_due || unlogged == r->split.unlogged);
}

/* The published layout and leases follow from the table. */
static void check_layout(const struct oc_replica *r, const struct oc_layout *l) {
    const struct oc_layout_member *m = l->members;

    OC_CHECK(l->generation == r->generation && l->view == r->view && l->factor == r->factor);
    OC_CHECK(l->count == oc_table_members(r) && l->held_count > 0 && l->held[0].first == 0);
    oc_fellows_each (f, r) {
        if (!oc_is_member(f)) {
            continue;
        }
        OC_CHECK(m->seat == f->seat && m->role == f->row.role && m->presence == f->row.presence);
        OC_CHECK(m->up == oc_is_up(f) && !f->progress.was_reset);
        if (f != r->self) {
            OC_CHECK(!m->up || r->fresh_ns <= f->lease_ends_ns);
            OC_CHECK(m->up || m->lease_ends_ns >= f->grant_ends_ns);
            OC_CHECK(m->up || f->row.split != OC_SPLIT_NONE);
        }
        m++;
    }
}

void oc_replica_check(struct oc_replica *r) {
    check_table(r);
    if (!r->layout_due) {
        check_layout(r, r->layout);
    }
    OC_CHECK(r->layout != NULL || r->fresh_ns == 0);
    OC_CHECK(r->pending.count == r->pending_total);
    OC_CHECK((r->pending.count == 0) == (r->pending_bytes == 0));
    OC_CHECK((r->purge_count == 0) == oc_list_empty(&r->purges));
    OC_CHECK(r->split.log != NULL || (r->split.count == 0 && !r->split.disputed));
    OC_CHECK(r->split.open || !r->split.logging);
    OC_CHECK(r->progress.reset_at <= r->progress.own);
}
