/* The members that are up must all reach each other, since each needs the leases of the others.
 * Where links are broken, the leader chooses who gives way. */
#include "core/replica/members/private.h"

static bool are_linked(const struct oc_members *m, const struct peer *a, const struct peer *b) {
    return !oc_cannot_call(m, a, b) && !oc_cannot_call(m, b, a);
}

/* Counts the members that are up in `t` and have no link with `peer`. *ret_last is one of them. */
static uint32_t count_unlinked(const struct oc_members *m, const struct oc_table *t,
                               const struct peer *peer, const struct oc_member **ret_last) {
    uint32_t count = 0;

    oc_table_each (member, t) {
        if (member->row.up && member->seat->key != peer->key &&
            !are_linked(m, peer, oc_known_find(m, member->seat->key))) {
            *ret_last = member;
            count++;
        }
    }
    return count;
}

bool oc_links_reach_all(const struct oc_members *m, const struct oc_table *t,
                        const struct peer *peer) {
    const struct oc_member *unlinked;

    /* A report from an earlier table may not cover this node. */
    oc_table_each (member, t) {
        if (member->row.up && !oc_has_our_table(m, oc_known_find(m, member->seat->key))) {
            return false;
        }
    }
    return count_unlinked(m, t, peer, &unlinked) == 0;
}

bool oc_wants_in(const struct oc_members *m, const struct peer *peer) {
    return oc_is_member(peer) && !oc_is_up(peer) && oc_is_reached(m, peer) &&
           oc_has_our_table(m, peer) && peer->desired.seat != NULL &&
           !oc_has_stopped(&peer->desired.row);
}

/* The member that lacks values or came last gives way, so that those that serve stay the same. */
static bool gives_way_to(const struct oc_row *a, const struct oc_row *b) {
    static const unsigned worth[] = {[OC_PRESENCE_READY] = 3,
                                     [OC_PRESENCE_STOPPING] = 2,
                                     [OC_PRESENCE_CATCHING_UP] = 1,
                                     [OC_PRESENCE_STOPPED] = 0};

    if (worth[a->presence] != worth[b->presence]) {
        return worth[a->presence] < worth[b->presence];
    }
    return a->in_epoch != b->in_epoch ? a->in_epoch > b->in_epoch : a->run > b->run;
}

static struct oc_member *find_worst_linked(const struct oc_members *m, const struct oc_table *t) {
    struct oc_member *worst = NULL;
    const struct oc_member *unlinked;
    uint32_t most = 1;

    oc_table_each (member, t) {
        if (!member->row.up) {
            continue;
        }
        uint32_t count = count_unlinked(m, t, oc_known_find(m, member->seat->key), &unlinked);

        if (count > most ||
            (count == most && (worst == NULL || gives_way_to(&member->row, &worst->row)))) {
            worst = member;
            most = count;
        }
    }
    return worst;
}

/* The member that alone keeps this one out, or NULL. */
static const struct oc_member *sole_obstacle(const struct oc_members *m, const struct oc_table *t,
                                             const struct peer *peer) {
    const struct oc_member *unlinked = NULL;

    return oc_wants_in(m, peer) && count_unlinked(m, t, peer, &unlinked) == 1 ? unlinked : NULL;
}

/* A member that alone keeps two others out, which could serve together in its place. */
static struct oc_member *find_obstacle(const struct oc_members *m, const struct oc_table *t) {
    for (uint32_t i = 0; i < m->peer_count; i++) {
        const struct oc_member *obstacle = sole_obstacle(m, t, m->peers[i]);

        for (uint32_t j = 0; j < i && obstacle != NULL; j++) {
            if (sole_obstacle(m, t, m->peers[j]) == obstacle &&
                are_linked(m, m->peers[i], m->peers[j])) {
                return oc_table_find(t, obstacle->seat->key);
            }
        }
    }
    return NULL;
}

/* Whether a member that answers cannot call one that is up. It keeps the search out of the usual
 * cases, in which it would take quadratic time. */
static bool has_broken_link(const struct oc_members *m, const struct oc_table *t) {
    oc_known_each (peer, m) {
        for (size_t at = 0; at < peer->unreached.len && oc_is_reached(m, peer); at += 8) {
            uint64_t key = oc_load64(peer->unreached.data + at);
            const struct oc_member *member = oc_table_find(t, key);

            if (member != NULL && (member->row.up || oc_wants_in(m, oc_known_find(m, key)))) {
                return true;
            }
        }
    }
    return false;
}

struct oc_member *oc_links_find_victim(const struct oc_members *m, const struct oc_table *t) {
    if (!has_broken_link(m, t)) {
        return NULL;
    }
    struct oc_member *worst = find_worst_linked(m, t);

    return worst != NULL ? worst : find_obstacle(m, t);
}

/* The first report of a crash looks like a broken link, with the reporter at one end. */
bool oc_links_are_known(struct oc_members *m, const struct oc_table *t, uint64_t now_ns) {
    if (m->vote.conflict_ns == 0) {
        m->vote.conflict_ns = now_ns;
    }
    /* After a repair, a member reports its links as broken until its last hellos have timed out. */
    if (now_ns < m->vote.conflict_ns + OC_RECENT_NS && find_worst_linked(m, t) == NULL) {
        return false;
    }
    oc_table_each (member, t) {
        const struct peer *peer = oc_known_find(m, member->seat->key);

        if (member->row.up && peer != m->self &&
            peer->answered_ns < m->vote.conflict_ns + oc_lease_ns(m) / 4) {
            return false;
        }
    }
    return true;
}
