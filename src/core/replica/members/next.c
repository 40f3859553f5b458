/* What the leader proposes: the next table, from the members' desired rows and their links. */
#include "base/plant.h"
#include "core/replica/members/private.h"

struct table_draft {
    struct oc_members *m;
    struct oc_table *t;
    uint64_t now_ns;
    /* Each includes those before it; see struct oc_table_head. */
    enum { DRAFT_SAME, DRAFT_EDITED, DRAFT_RESHAPED, DRAFT_CHANGED, DRAFT_MOVED } extent;
    bool voids_handovers; /* a stand-in may have gone with the values that it was handed */
    bool failed;
};

static void extend(struct table_draft *d, unsigned extent) {
    if (extent > d->extent) {
        d->extent = extent;
    }
}

static struct peer *peer_of(const struct table_draft *d, const struct oc_member *member) {
    return oc_known_find(d->m, member->seat->key);
}

/* Its desired row, if our table lacks it. */
static const struct oc_row *desired_row_of(const struct oc_members *m, const struct peer *peer) {
    if (peer == m->self) {
        return oc_self_is_as_desired(m) || m->drained ? NULL : oc_desired_row(m);
    }
    bool current = peer->link == OC_LINK_WORKS && oc_has_our_table(m, peer);

    return current && peer->desired.seat != NULL ? &peer->desired.row : NULL;
}

static uint32_t count_up(const struct oc_table *t) {
    uint32_t count = 0;

    oc_table_each (member, t) {
        if (member->row.up) {
            count++;
        }
    }
    return count;
}

/* ---- in and out ---- */

static void put_out(struct table_draft *d, struct oc_member *member) {
    member->row.up = false;
    member->row.outs++;
    member->row.out_epoch = d->t->head.epoch;
    extend(d, DRAFT_EDITED);
}

static void note_lost_hints(struct table_draft *d, const struct oc_row *row) {
    struct oc_table_head *head = &d->t->head;

    if (!row->handed) {
        head->lost_epoch = oc_max(head->lost_epoch, row->up ? head->epoch : row->out_epoch);
    }
}

static void apply_desired_row(struct table_draft *d, struct oc_member *member,
                              const struct oc_row *desired) {
    struct oc_row row = member->row;

    if (!oc_span_equal(row.tokens, desired->tokens) || !oc_span_equal(row.zone, desired->zone)) {
        row.seated = d->t->head.epoch;
        extend(d, row.role == OC_ROLE_JOINING ? DRAFT_CHANGED : DRAFT_MOVED);
    }
    if (row.role == OC_ROLE_FULL && desired->role == OC_ROLE_DRAINING) {
        row.role = OC_ROLE_DRAINING;
        row.drain_epoch = d->t->head.epoch;
        extend(d, DRAFT_CHANGED);
    }
    if (row.reset_at != desired->reset_at) {
        note_lost_hints(d, &row);
    }
    if (desired->presence != OC_PRESENCE_CATCHING_UP) {
        row.copied_in = desired->copied_in;
    }
    row.addr = desired->addr;
    row.zone = desired->zone;
    row.tokens = desired->tokens;
    row.run = desired->run;
    row.seq = desired->seq;
    row.presence = desired->presence;
    row.wanted_factor = desired->wanted_factor;
    row.lease_ms = desired->lease_ms;
    row.reset_at = desired->reset_at;
    row.handed = desired->handed;
    row.replaces = desired->replaces;
    d->failed = d->failed || oc_member_set(member, &row) != 0;
    extend(d, DRAFT_RESHAPED);
}

static void bring_in(struct table_draft *d, struct oc_member *member,
                     const struct oc_row *desired) {
    apply_desired_row(d, member, desired);
    member->row.up = true;
    member->row.in_epoch = d->t->head.epoch;
}

static void put_out_unlinked(struct table_draft *d) {
    struct oc_member *victim;

    oc_table_each (member, d->t) {
        if (member->row.up && !oc_is_reached(d->m, peer_of(d, member))) {
            put_out(d, member);
        }
    }
    victim = oc_links_find_victim(d->m, d->t);
    if (victim == NULL) {
        d->m->vote.conflict_ns = 0;
    } else if (oc_links_are_known(d->m, d->t, d->now_ns)) {
        for (; victim != NULL && count_up(d->t) > 1; victim = oc_links_find_victim(d->m, d->t)) {
            put_out(d, victim);
        }
    }
}

/* It keeps its vote, so that it can restore a majority at once, unless assign_votes must take it. A
 * node of 0.8.0 asks to lose it, and waits for that. */
static void let_stop(struct table_draft *d, struct oc_member *member,
                     const struct oc_row *desired) {
    struct oc_row *row = &member->row;

    if (row->up && count_up(d->t) > 1) {
        apply_desired_row(d, member, desired);
        put_out(d, member);
    } else if (!row->up && (!oc_has_stopped(row) || row->voter > desired->voter)) {
        row->presence = OC_PRESENCE_STOPPED;
        extend(d, DRAFT_RESHAPED);
    }
    if (!row->up && !desired->voter) {
        row->voter = false;
    }
}

static void apply_desired_rows(struct table_draft *d) {
    oc_table_each (member, d->t) {
        const struct oc_row *desired = desired_row_of(d->m, peer_of(d, member));

        if (desired == NULL || desired->directory_id != member->row.directory_id ||
            member->row.role == OC_ROLE_REMOVED) {
            continue;
        }
        if (oc_has_stopped(desired)) {
            let_stop(d, member, desired);
        } else if (member->row.up) {
            apply_desired_row(d, member, desired);
        }
    }
}

static void bring_in_linked(struct table_draft *d) {
    oc_table_each (member, d->t) {
        const struct peer *peer = peer_of(d, member);

        if (oc_wants_in(d->m, peer) && oc_links_reach_all(d->m, d->t, peer)) {
            bring_in(d, member, &peer->desired.row);
        }
    }
}

/* ---- members ---- */

static void remove_member(struct table_draft *d, struct oc_member *member) {
    OC_CHECK(!member->row.up);
    if (member->row.role != OC_ROLE_REMOVED) {
        note_lost_hints(d, &member->row);
        extend(d, DRAFT_CHANGED);
    }
    if (member->row.role == OC_ROLE_FULL || member->row.role == OC_ROLE_DRAINING) {
        d->t->head.thin_epoch = d->t->head.epoch;
        d->voids_handovers = d->voids_handovers || member->row.copied_in == 0;
    }
    oc_table_delete(d->t, member);
}

/* It comes in with a later table, once every member has reported on its link. */
static struct oc_member *add_member(struct table_draft *d, const struct oc_row *desired) {
    struct oc_row row = *desired;

    row.role = OC_ROLE_JOINING;
    row.presence = OC_PRESENCE_STOPPED;
    row.run = row.voter = row.handed = row.copied_in = 0;
    row.up = row.outs = row.in_epoch = row.out_epoch = 0;
    row.added = row.seated = d->t->head.epoch;
    struct oc_member *member = oc_table_set(d->t, &row);

    d->failed = d->failed || member == NULL;
    extend(d, DRAFT_CHANGED);
    return member;
}

static bool is_applicant(const struct table_draft *d, const struct peer *peer) {
    const struct oc_row *desired = desired_row_of(d->m, peer);

    return desired != NULL && desired->directory_id != peer->row->directory_id && !oc_is_up(peer) &&
           !oc_has_stopped(desired) && desired->tokens.len > 0 &&
           oc_links_reach_all(d->m, d->t, peer);
}

static bool has_applicant(const struct table_draft *d) {
    oc_known_each (peer, d->m) {
        if (is_applicant(d, peer)) {
            return true;
        }
    }
    return false;
}

/* A node with a member's id and another directory takes that member's place. */
static void add_applicants(struct table_draft *d) {
    oc_known_each (peer, d->m) {
        struct oc_member *former = oc_table_find(d->t, peer->key);

        if (!is_applicant(d, peer)) {
            continue;
        }
        if (former != NULL) {
            remove_member(d, former);
        }
        (void)add_member(d, desired_row_of(d->m, peer)); /* the draft knows of a failure */
    }
}

static void remove_absent(struct table_draft *d) {
    const struct oc_members *m = d->m;
    bool all_give_way = oc_removal_clears_the_way(m, d->t, has_applicant(d));

    for (uint32_t i = d->t->count; i-- > 0;) {
        struct oc_member *member = &d->t->members[i];
        const struct peer *peer = peer_of(d, member);

        if (member->row.up || oc_is_up(peer) || peer == m->self) {
            continue;
        }
        /* The row of a drained member has stayed only for the sake of its last leases. */
        if (member->row.role == OC_ROLE_REMOVED || all_give_way || oc_removal_is_due(m, peer)) {
            remove_member(d, member);
        }
    }
}

/* It waits for every member: one that is out may hold the only hint for a copy that is about to
 * count. */
static bool may_complete(const struct oc_members *m) {
    uint64_t needed = OC_PLANT(REPLICA_EARLY_JOIN) ? 0 : OC_HELLO_COPIED | OC_HELLO_QUIET;
    bool pending = oc_table_next_factor(m->table) != m->table->head.factor;
    bool stays = false;

    oc_known_each (peer, m) {
        if (!oc_is_member(peer)) {
            continue;
        }
        if (!oc_is_up(peer) || peer->row->presence != OC_PRESENCE_READY ||
            !oc_has_our_table(m, peer) ||
            (oc_flags_of(m, peer) & (needed | OC_HELLO_STOPS)) != needed) {
            return false;
        }
        pending = pending || peer->row->role != OC_ROLE_FULL;
        stays = stays || peer->row->role != OC_ROLE_DRAINING;
    }
    return pending && stays;
}

/* Every pending change of ownership takes effect in one step, since the copies were made for the
 * table that has them all. */
static void complete_changes(struct table_draft *d) {
    d->t->head.factor = oc_table_next_factor(d->t);
    oc_table_each (member, d->t) {
        if (member->row.role == OC_ROLE_JOINING) {
            member->row.role = OC_ROLE_FULL;
        } else if (member->row.role == OC_ROLE_DRAINING) {
            put_out(d, member);
            member->row.role = OC_ROLE_REMOVED;
            member->row.voter = false;
        }
    }
    extend(d, DRAFT_MOVED);
}

/* A node without replication writes to one owner only, so all other copies become stale. */
static void follow_fallback(struct table_draft *d) {
    if (d->t->head.factor > 1 && oc_any_up_has(d->m, OC_HELLO_FALLBACK)) {
        d->t->head.factor = 1;
        extend(d, DRAFT_MOVED);
    }
}

/* ---- votes ---- */

/* Takes the vote of the member that has been out for longest. False: all voters are up. */
static bool take_a_vote(struct table_draft *d) {
    struct oc_member *longest = NULL;

    oc_table_each (member, d->t) {
        if (member->row.voter && !member->row.up &&
            (longest == NULL || member->row.out_epoch < longest->row.out_epoch)) {
            longest = member;
        }
    }
    if (longest == NULL) {
        return false;
    }
    longest->row.voter = false;
    extend(d, DRAFT_EDITED);
    return true;
}

/* Not a member that has only stepped aside, and still answers. */
static bool has_shut_down(const struct table_draft *d, const struct oc_member *member) {
    return !member->row.up && oc_has_stopped(&member->row) && oc_has_gone(d->m, peer_of(d, member));
}

/* Members that have shut down lose as many votes as the others need to survive any one crash. If
 * that would not be enough they keep them, so that their return restores a majority. */
static void take_votes_for_a_crash(struct table_draft *d) {
    uint32_t voters = 0;
    uint32_t up = 0;
    uint32_t shut_down = 0;

    oc_table_each (member, d->t) {
        if (member->row.voter) {
            voters++;
            up += member->row.up != 0;
            shut_down += has_shut_down(d, member);
        }
    }
    if (2 * up <= voters - shut_down + 2) {
        return;
    }
    oc_table_each (member, d->t) {
        if (2 * up <= voters + 2 && member->row.voter && has_shut_down(d, member)) {
            member->row.voter = false;
            voters--;
            extend(d, DRAFT_EDITED);
        }
    }
}

static void assign_votes(struct table_draft *d) {
    uint64_t timeout_ns = d->m->r->cfg.heartbeat_timeout_ms * OC_NS_PER_MS;

    oc_table_each (member, d->t) {
        const struct peer *peer = peer_of(d, member);

        if (member->row.up && !member->row.voter && oc_has_our_table(d->m, peer) &&
            (oc_flags_of(d->m, peer) & OC_HELLO_CAN_VOTE) != 0) {
            member->row.voter = true;
            extend(d, DRAFT_EDITED);
            (void)take_a_vote(d); /* if it replaces a member */
        } else if (!member->row.up && member->row.voter && peer->down_ns > timeout_ns) {
            member->row.voter = false;
            extend(d, DRAFT_EDITED);
        }
    }
    while (!oc_table_has_majority_up(d->t) && take_a_vote(d)) {
    }
    take_votes_for_a_crash(d);
}

/* ---- drafts ---- */

static bool open_draft(struct table_draft *d) {
    d->t = oc_table_copy(d->m->table);
    if (d->t != NULL) {
        d->t->head.epoch++;
    }
    return d->t != NULL;
}

static struct oc_table *close_draft(struct table_draft *d) {
    struct oc_table_head *head = &d->t->head;

    if (d->failed || d->extent == DRAFT_SAME || !oc_table_has_majority_up(d->t)) {
        oc_table_free(d->t);
        return NULL;
    }
    oc_table_each (member, d->t) {
        struct oc_row *row = &member->row;

        /* Keys get other stand-ins, which a handover has not reached. */
        if (d->voids_handovers || d->extent == DRAFT_MOVED) {
            row->copied_in = 0;
        }
        if (row->up && row->role != OC_ROLE_JOINING && row->presence == OC_PRESENCE_FILLING) {
            head->thin_epoch = head->epoch;
        }
    }
    if (oc_table_next_factor(d->t) != oc_table_next_factor(d->m->table)) {
        extend(d, DRAFT_CHANGED);
    }
    if (d->extent >= DRAFT_RESHAPED) {
        head->shape_epoch = head->epoch;
    }
    if (d->extent >= DRAFT_CHANGED) {
        head->changes++;
    }
    if (d->extent == DRAFT_MOVED) {
        head->moves++;
    }
    oc_table_seal(d->t);
    return d->t;
}

struct oc_table *oc_next_table(struct oc_members *m, uint64_t now_ns) {
    struct table_draft d = {.m = m, .now_ns = now_ns};

    if (!open_draft(&d)) {
        return NULL;
    }
    put_out_unlinked(&d);
    apply_desired_rows(&d);
    /* A node that comes in can then tell from the table whose leases may still be in force. */
    if (oc_lease_all_old_ended(m, now_ns)) {
        bring_in_linked(&d);
        remove_absent(&d);
        add_applicants(&d);
    }
    follow_fallback(&d);
    if (d.extent == DRAFT_SAME && may_complete(m)) {
        complete_changes(&d);
    }
    assign_votes(&d);
    return close_draft(&d);
}

struct oc_table *oc_next_table_by_force(struct oc_members *m, enum oc_recovery how) {
    struct table_draft d = {.m = m};

    if (!open_draft(&d)) {
        return NULL;
    }
    d.t->head.term = oc_clock_read(m->r);
    /* A node drops all its values unless the term begins after its own table. */
    d.t->head.term_epoch = how == OC_RECOVER_DROP_ALL ? 1 : d.t->head.epoch;
    d.t->head.kept_epoch = how == OC_RECOVER_KEEP_VALUES ? d.t->head.epoch : 0;
    for (uint32_t i = d.t->count; i-- > 0;) {
        struct oc_member *member = &d.t->members[i];
        const struct peer *peer = peer_of(&d, member);

        member->row.voter = false;
        if (member->row.up && peer != m->self) {
            put_out(&d, member);
        }
        if (!oc_is_member(peer) || !oc_is_reached(m, peer)) {
            member->row.up = false;
            remove_member(&d, member);
        }
    }
    struct oc_member *own = oc_table_find(d.t, m->r->key);

    if (own == NULL) {
        own = add_member(&d, oc_desired_row(m));
    }
    if (own != NULL && own->row.up) {
        apply_desired_row(&d, own, oc_desired_row(m));
    } else if (own != NULL) {
        bring_in(&d, own, oc_desired_row(m));
    }
    if (own != NULL) {
        own->row.voter = true;
    }
    return close_draft(&d);
}
