/* Tables that are made without a vote, once a majority of the voters is lost: on an operator's
 * request, or because new processes prove that the old ones have ended. */
#include <stdio.h>

#include "core/replica/members/private.h"

static bool lacks_majority(const struct oc_members *m) {
    return m->standing.refuses && m->standing.trouble == OC_TROUBLE_NO_MAJORITY;
}

static bool may_recover(const struct oc_members *m) {
    return m->stop_by_ns == 0 && !oc_has_stopped(oc_desired_row(m)) && !m->r->closed &&
           (lacks_majority(m) || (m->standing.refuses && !oc_has_table(m) &&
                                  m->standing.trouble == OC_TROUBLE_NO_TABLE));
}

static bool survives(const struct oc_members *m, const struct peer *peer) {
    return oc_is_member(peer) && oc_is_reached(m, peer);
}

static int force_table(struct oc_members *m, enum oc_recovery how) {
    struct oc_table *t = oc_next_table_by_force(m, how);

    if (t == NULL || !oc_adopt(m, t)) {
        return OC_E_EXHAUSTED;
    }
    OC_CHECK(oc_is_up(m->self) && m->self->row->voter);
    oc_vote_request_save(m);
    return 0;
}

/* ---- without an operator ---- */

/* A name can move to another host while the first process still runs behind a partition. */
static bool is_ip_address(struct oc_span addr) {
    static const char localhost[] = "localhost:";
    const char *text = (const char *)addr.p;

    return text[0] == '[' || strspn(text, "0123456789.:") == addr.len ||
           strncmp(text, localhost, sizeof localhost - 1) == 0;
}

bool oc_recover_succeeds_a_member(const struct oc_members *m) {
    const struct oc_member *former = oc_table_find(m->table, m->r->key);
    struct oc_span addr = oc_desired_row(m)->addr;

    if (former == NULL || &former->row == m->self->row) {
        return false;
    }
    return m->r->cfg.unique_id || (oc_span_equal(former->row.addr, addr) && is_ip_address(addr));
}

/* The lost voters may have passed their votes to nodes that joined after our table. Only the seeds
 * of their successors can still name those nodes, so these wait for them as founders do. */
bool oc_recover_awaits_seeds(const struct oc_members *m) {
    return oc_recover_succeeds_a_member(m) &&
           (m->seeds == OC_SEEDS_MISSING || m->seeds == OC_SEEDS_DEAD);
}

static bool may_succeed(const struct oc_members *m, const struct peer *peer) {
    uint64_t flags = oc_flags_of(m, peer);

    return (flags & OC_HELLO_SUCCESSOR) != 0 && (flags & OC_HELLO_AWAITS_SEEDS) == 0;
}

/* The one node that may restart the cluster, or NULL. Members without a vote must answer too: the
 * lost voters may have passed their votes to them in tables that we have not seen. */
static const struct peer *find_restarter(const struct oc_members *m) {
    const struct peer *survivor = NULL;
    const struct peer *successor = NULL;

    oc_known_each (peer, m) {
        const struct oc_member *member = oc_table_find(m->table, peer->key);
        bool listed = member != NULL && member->row.role != OC_ROLE_REMOVED;

        if ((listed || peer->in_ring) &&
            (peer->link != OC_LINK_WORKS || !oc_has_our_table(m, peer))) {
            return NULL;
        }
        if (survives(m, peer)) {
            survivor = survivor != NULL ? survivor : peer;
        } else if (listed && !may_succeed(m, peer)) {
            return NULL;
        } else if (listed) {
            successor = successor != NULL ? successor : peer;
        }
    }
    return survivor != NULL ? survivor : successor;
}

void oc_recover_review(struct oc_members *m) {
    if (!lacks_majority(m) || !may_recover(m) ||
        oc_table_has_majority(m->table, oc_voter_is_reached, m) || find_restarter(m) != m->self) {
        return;
    }
    /* The lost voters may have served without the others, and their hints are gone. */
    enum oc_recovery how = m->r->cfg.keep_doubted ? OC_RECOVER_KEEP_VALUES : OC_RECOVER_DROP_ALL;

    if (force_table(m, how) == 0) { /* else the next review tries again */
        oc_members_log(m, true,
                       how == OC_RECOVER_DROP_ALL
                           ? "the data directories that are left are no majority; the cluster "
                             "starts again without its values"
                           : "the data directories that are left are no majority; the cluster "
                             "starts again with values that may be stale",
                       OC_SPAN_EMPTY);
    }
}

/* ---- for an operator ---- */

static bool is_lost(const struct oc_members *m, const struct peer *peer) {
    return oc_is_member(peer) && !oc_is_reached(m, peer);
}

/* Whether a lost member may have served while this one was out, and has kept the hints. */
static bool may_drop_values(const struct oc_members *m, const struct peer *peer) {
    const struct oc_row *row = peer->row;
    bool was_out = row->out_epoch != 0 && (!row->up || row->presence == OC_PRESENCE_CATCHING_UP);

    if (!survives(m, peer)) {
        return false;
    }
    oc_known_each (lost, m) {
        if (was_out && is_lost(m, lost) && !lost->row->handed &&
            (oc_is_up(lost) || lost->row->out_epoch > row->out_epoch)) {
            return true;
        }
    }
    return (oc_flags_of(m, peer) & OC_HELLO_HIDES) != 0;
}

#define NAMES_MAX 160u

/* Returns whether it has listed any. */
static bool list_names(const struct oc_members *m,
                       bool (*is_listed)(const struct oc_members *m, const struct peer *peer),
                       char ret[NAMES_MAX]) {
    static const char more[] = ", ...";
    size_t len = 0;

    (void)snprintf(ret, NAMES_MAX, "no node");
    oc_known_each (peer, m) {
        if (!is_listed(m, peer)) {
            continue;
        }
        if (len + 2 + oc_min(peer->seat->id.len, 64) + sizeof more > NAMES_MAX) {
            memcpy(ret + len, more, sizeof more);
            return true;
        }
        len += (size_t)snprintf(ret + len, NAMES_MAX - len, "%s%.64s", len > 0 ? ", " : "",
                                (const char *)peer->seat->id.p);
    }
    return len > 0;
}

void oc_replica_explain_recovery(struct oc_replica *r, char ret[OC_REPLICA_REASON_MAX]) {
    const struct oc_members *m = r->members;
    char lost[NAMES_MAX];
    char dropping[NAMES_MAX];

    oc_replica_lock(r);
    bool possible = may_recover(m);

    ret[0] = 0;
    if (possible && oc_has_table(m)) {
        (void)list_names(m, is_lost, lost);
        if (list_names(m, may_drop_values, dropping)) {
            (void)snprintf(ret, OC_REPLICA_REASON_MAX,
                           "it removes %s, and loses the values that have no other replica; "
                           "without --keep-values, %s may drop all values, because a removed node "
                           "may have overwritten them",
                           lost, dropping);
        } else {
            (void)snprintf(ret, OC_REPLICA_REASON_MAX,
                           "it removes %s, and loses the values that have no other replica; the "
                           "remaining nodes keep theirs",
                           lost);
        }
    } else if (possible) {
        (void)snprintf(ret, OC_REPLICA_REASON_MAX,
                       "it founds a cluster of the nodes that answer; the others lose their values "
                       "when they join, and so may this node during an upgrade from 0.7.0");
    }
    oc_replica_unlock(r);
}

int oc_replica_recover(struct oc_replica *r, bool keep_values) {
    struct oc_members *m = r->members;
    enum oc_recovery how = keep_values ? OC_RECOVER_KEEP_VALUES : OC_RECOVER_DROP_DOUBTED;
    int rc = OC_E_PRECONDITION;

    oc_replica_lock(r);
    if (may_recover(m)) {
        rc = oc_has_table(m) ? force_table(m, how) : oc_found_by_force(m, how);
    }
    if (rc == 0) {
        oc_vote_request_save(m);
        oc_members_log(m, true,
                       "an operator has made this node serve without a majority; values that only "
                       "the missing nodes had replaced can return",
                       OC_SPAN_EMPTY);
        oc_self_settle(m, oc_replica_now_ns(r));
    }
    r->env.wake(r->env.ctx);
    oc_replica_unlock(r);
    return rc;
}
