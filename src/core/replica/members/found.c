/* The first table of a cluster.
 *
 * A node that cannot reach its seeds must not take that for their absence. So a cluster is founded
 * only by a *bootstrap set*: nodes that have all reached all their seeds, know each other, and have
 * no table. A node without seeds is such a set by itself. So are the members in a 0.7.0 journal. */
#include "base/hash.h"
#include "core/replica/members/private.h"

static bool is_upgrading(const struct oc_members *m) {
    return m->table->count > 1;
}

static bool brings_values(const struct peer *peer) {
    return peer->desired.seat != NULL && peer->desired.row.role != OC_ROLE_JOINING;
}

/* Nodes that join a cluster lose their values, so those that have some found it together. */
static bool founds_alone(const struct oc_members *m) {
    if (m->seeds != OC_SEEDS_NONE) {
        return false;
    }
    oc_known_each (peer, m) {
        if (peer != m->self && brings_values(peer)) {
            return false;
        }
    }
    return true;
}

static bool is_in_bootstrap_set(const struct oc_members *m, const struct peer *peer, bool alone) {
    if (is_upgrading(m)) {
        return oc_is_member(peer);
    }
    return peer == m->self || (peer->in_ring && !alone);
}

uint64_t oc_found_bootstrap_hash(const struct oc_members *m) {
    bool alone = founds_alone(m);
    uint64_t hash = 0;

    oc_known_each (peer, m) {
        if (is_in_bootstrap_set(m, peer, alone)) {
            hash = oc_hash_seeded(oc_span(&peer->key, sizeof peer->key), hash);
        }
    }
    return hash;
}

/* The last seeds of a node that has served in a ring with Go nodes may have left with them. */
static bool has_served_in_ring(const struct oc_members *m) {
    oc_known_each (peer, m) {
        if ((oc_flags_of(m, peer) & OC_HELLO_FALLBACK) != 0) {
            return true;
        }
    }
    return false;
}

bool oc_found_may(const struct oc_members *m) {
    if (oc_has_table(m) || m->fallback || !m->has_ticked || m->stop_by_ns != 0) {
        return false;
    }
    /* A founder votes, so its directory id must outlast a power loss. */
    return is_upgrading(m) || ((m->seeds != OC_SEEDS_MISSING || has_served_in_ring(m)) &&
                               m->vote.saved_directory_id == oc_desired_row(m)->directory_id);
}

bool oc_found_still_awaits(const struct oc_members *m, const struct peer *gone, uint64_t now_ns) {
    if (oc_has_table(m)) {
        return false;
    }
    /* Beside nodes that do not replicate, the ring says who has gone. */
    if (m->fallback) {
        return now_ns - gone->left_ring_ns <= m->r->cfg.remove_after_ms * OC_NS_PER_MS;
    }
    return m->seeds != OC_SEEDS_RUNNING || gone->may_have_table;
}

static bool answers_without_table(const struct peer *peer) {
    return peer->link == OC_LINK_WORKS && peer->heard.cluster == 0 && peer->desired.seat != NULL &&
           peer->desired.row.tokens.len > 0;
}

const struct peer *oc_found_obstacle(const struct oc_members *m) {
    uint64_t bootstrap_hash = oc_found_bootstrap_hash(m);
    bool alone = founds_alone(m);

    oc_known_each (peer, m) {
        bool founder = is_in_bootstrap_set(m, peer, alone);

        /* A node in the ring that does not answer may belong to a cluster. */
        if (peer == m->self || !(founder || (peer->in_ring && !is_upgrading(m)))) {
            continue;
        }
        if (!answers_without_table(peer) ||
            (founder && (peer->heard.bootstrap_hash != bootstrap_hash ||
                         (peer->heard.flags & OC_HELLO_MAY_FOUND) == 0))) {
            return peer;
        }
    }
    return NULL;
}

/* Empty nodes join those that have values, so that the values move to their new owners. */
static int add_founder(const struct oc_members *m, struct oc_table *t, const struct peer *peer,
                       bool any_values) {
    struct oc_row row = peer->desired.row;
    uint64_t factor = peer == m->self ? m->table->head.factor : peer->heard.factor;

    if (!any_values) {
        row.role = OC_ROLE_FULL;
    }
    if (row.role != OC_ROLE_JOINING) {
        t->head.factor = oc_min(t->head.factor, factor);
    }
    row.up = row.voter = true;
    row.outs = row.out_epoch = row.handed = row.copied_in = 0;
    row.in_epoch = row.added = row.seated = t->head.epoch;
    return oc_has_stopped(&row) || oc_table_set(t, &row) != NULL ? 0 : OC_E_EXHAUSTED;
}

static bool is_founder(const struct oc_members *m, const struct peer *peer, bool alone) {
    return peer == m->self || (is_in_bootstrap_set(m, peer, alone) && answers_without_table(peer));
}

int oc_found_by_force(struct oc_members *m, enum oc_recovery how) {
    struct oc_table *t = oc_table_new();
    bool alone = founds_alone(m);
    bool any_values = false;
    int rc = 0;

    if (t == NULL) {
        return OC_E_EXHAUSTED;
    }
    t->head = (struct oc_table_head){
        .cluster = oc_hash_seeded(oc_span(&m->r->key, sizeof m->r->key), oc_clock_read(m->r)) | 1,
        .epoch = 1,
        .shape_epoch = 1,
        .factor = OC_FACTOR_MAX,
        .kept_epoch = how == OC_RECOVER_KEEP_VALUES ? 1 : 0,
    };
    oc_known_each (peer, m) {
        any_values = any_values || (is_founder(m, peer, alone) && brings_values(peer));
    }
    oc_known_each (peer, m) {
        if (rc == 0 && is_founder(m, peer, alone)) {
            rc = add_founder(m, t, peer, any_values);
        }
    }
    if (rc != 0 || t->count == 0) {
        oc_table_free(t);
        return OC_E_EXHAUSTED;
    }
    oc_table_seal(t);
    return oc_adopt(m, t) ? 0 : OC_E_EXHAUSTED;
}

void oc_found_review(struct oc_members *m) {
    bool alone = founds_alone(m);

    if (!oc_found_may(m) || oc_found_obstacle(m) != NULL) {
        return;
    }
    oc_known_each (peer, m) {
        if (peer->key < m->r->key && is_in_bootstrap_set(m, peer, alone)) {
            return;
        }
    }
    (void)oc_found_by_force(m, OC_RECOVER_DROP_DOUBTED); /* the next review tries again */
}

bool oc_found_is_unused(const struct oc_members *m) {
    return m->table->count <= 1 && m->r->cfg.empty &&
           oc_progress_own(m->r).put_seq == m->progress.first_put_seq;
}

/* Members of 0.7.0 would lose their values in a cluster that others have founded meanwhile. */
static bool has_an_old_member(const struct oc_members *m, const struct oc_table *t) {
    oc_table_each (old, m->table) {
        const struct oc_member *member = oc_table_find(t, old->seat->key);

        if (member != NULL && member->row.directory_id == old->row.directory_id) {
            return true;
        }
    }
    return false;
}

bool oc_found_yields_to(const struct oc_members *m, const struct oc_table *t) {
    const struct oc_member *former = oc_table_find(t, m->r->key);

    if (!oc_has_table(m)) {
        return !is_upgrading(m) || has_an_old_member(m, t);
    }
    if (m->table->count > 1) {
        return false;
    }
    if (oc_found_is_unused(m)) {
        return t->count > 1 || t->head.cluster < m->table->head.cluster;
    }
    /* This is that member on a new disk, which had no seeds to ask. */
    return former != NULL && !former->row.up &&
           former->row.directory_id < oc_desired_row(m)->directory_id;
}
