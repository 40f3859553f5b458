/* What happens when a node meets one that has removed it: which of the two sides joins the other.
 * That side loses its values, so it should be the smaller one. */
#include "core/replica/state.h"

#define FORGOTTEN_NS (30 * OC_NS_PER_S)
#define TURN_UP_NS   (3 * OC_NS_PER_S)

struct oc_side oc_own_side(struct oc_replica *r, const struct oc_fellow *other) {
    uint64_t now_ns = oc_replica_now_ns(r);
    struct oc_side side = {.least = UINT64_MAX};

    oc_fellows_each (f, r) {
        bool present = f == r->self ? oc_is_member(f) : oc_is_up(f) && now_ns < f->heard_until_ns;

        if (f != other && present && f->row.role != OC_ROLE_JOINING) {
            side.owners++;
            side.least = oc_lesser(side.least, f->seat->key);
        }
    }
    return side;
}

static enum oc_former former_of(const struct oc_fellow *f) {
    if (f->row.split == OC_SPLIT_UNLOGGED) {
        return oc_is_member(f) ? OC_FORMER_UNLOGGED : OC_FORMER_REMOVED;
    }
    return oc_is_member(f) && !f->stranger && f->row.role != OC_ROLE_JOINING ? OC_FORMER_WITNESS
                                                                             : OC_FORMER_NONE;
}

/* Only the row of `to` stays, and it sends us the others. Without any, the nodes that leave our
 * side would form a cluster of their own. */
static void forget_table(struct oc_replica *r, struct oc_fellow *to, bool was_owner) {
    oc_fellows_each (f, r) {
        if (f == r->self || f->row.birth == 0) {
            continue;
        }
        f->forgotten_birth = f->row.birth;
        f->former = was_owner ? former_of(f) : OC_FORMER_NONE;
        if (f == to && f->former == OC_FORMER_REMOVED) {
            oc_split_meet(r, f);
        }
        if (f == to && !oc_is_member(f)) {
            oc_fellow_revive(r, f);
        }
        if (f != to) {
            f->row = (struct oc_row){0};
            f->liveness = OC_PEER_DOWN;
        }
    }
    to->down_ns = 0;
    r->forgotten_ns = r->ticked_ns + FORGOTTEN_NS;
    r->run = oc_clock_read(r); /* everyone sends all rows again */
}

static void yield_to(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h) {
    bool was_owner = r->self->row.role != OC_ROLE_JOINING;

    r->env.event(r->env.ctx, true, "this node was removed; joining again without its values",
                 OC_SPAN_EMPTY);
    r->drain_due = r->drain_due || r->self->row.role == OC_ROLE_DRAINING;
    oc_self_rejoin(r);
    if (was_owner) {
        oc_split_yield(r, f, h->side.owners);
    } else {
        oc_split_yield_joining(r, f);
    }
    forget_table(r, f, was_owner);
}

bool oc_side_is_smaller(struct oc_side a, struct oc_side b) {
    return a.owners != b.owners ? a.owners < b.owners : a.least > b.least;
}

bool oc_knows_own_side(struct oc_replica *r, const struct oc_fellow *other) {
    uint64_t now_ns = oc_replica_now_ns(r);

    oc_fellows_each (f, r) {
        if (f != other && f != r->self && oc_is_member(f) && !f->timed_out && !f->stranger &&
            f->row.role != OC_ROLE_JOINING && !(oc_is_up(f) && now_ns < f->heard_until_ns)) {
            return false;
        }
    }
    return true;
}

void oc_resolve_removal(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h) {
    const struct oc_row *own = &r->self->row;
    /* The other side may not know of a node that is joining this one. */
    bool unknown = own->role == OC_ROLE_JOINING && !oc_is_member(f) && !oc_has_changed_sides(r);

    /* What a joining or drained node says of this does not count. */
    if ((h->flags & OC_HELLO_NO_OWNER) != 0 || own->role == OC_ROLE_REMOVED ||
        f->row.birth != h->birth || (h->removed_birth < own->birth && !unknown)) {
        return;
    }
    /* The size of its side decides whether that side drops its values. */
    if (oc_is_member(f) && f->row.split == OC_SPLIT_UNLOGGED && (h->flags & OC_HELLO_UNSURE) != 0) {
        return;
    }
    /* Otherwise we have only been away, and the others have gone on without us. */
    bool was_split = !oc_is_member(f) || f->timed_out || f->stranger;
    /* The same if those that we knew have not turned up since a stranger brought the news. */
    bool outlived = oc_is_member(f) && f->stranger && f->early && f->down_ns > TURN_UP_NS &&
                    !oc_knows_own_side(r, f);

    if (own->role == OC_ROLE_DRAINING && (h->flags & OC_HELLO_DRAINED) != 0) {
        oc_fellow_set_role(r, r->self, OC_ROLE_REMOVED);
    } else if (!was_split || outlived) {
        yield_to(r, f, h);
    } else if (oc_knows_own_side(r, f)) {
        if (oc_side_is_smaller(oc_own_side(r, f), h->side)) {
            yield_to(r, f, h);
        } else if (oc_is_member(f)) {
            oc_fellow_remove(r, f);
        }
    }
}
