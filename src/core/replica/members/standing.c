/* Why a node serves nothing. Its lack of leases keeps it from answering in any case. This only
 * makes it refuse at once, and name the cause, once the trouble has lasted. */
#include <stdio.h>

#include "core/replica/members/private.h"

/* Requests wait this long for a vote, or for a link that was only slow. */
#define GRACE_NS (1500 * OC_NS_PER_MS)
/* Nodes that start together wait for each other briefly. They need not leave the ring for that. */
#define START_GRACE_NS (3 * OC_NS_PER_S)
#define WARNING_NS     (60 * OC_NS_PER_S)

static bool can_vote(const void *arg, const struct oc_member *voter) {
    return oc_voter_is_reached(arg, voter) &&
           (oc_flags_of(arg, oc_known_find(arg, voter->seat->key)) & OC_HELLO_CAN_VOTE) != 0;
}

static enum oc_trouble find_trouble(const struct oc_members *m) {
    bool twin = false;
    bool lost = false;
    bool others_serve = false;

    oc_known_each (peer, m) {
        twin = twin || peer->takes_us_for_a_twin;
        lost = lost || (oc_is_up(peer) && peer->link == OC_LINK_BROKEN);
        others_serve =
            others_serve || (!oc_is_up(m->self) && oc_is_up(peer) && oc_is_reached(m, peer) &&
                             (peer->heard.flags & OC_HELLO_CAN_LEAD) != 0);
    }
    if (m->fallback) {
        return OC_TROUBLE_NONE;
    }
    if (m->closing && lost) {
        return OC_TROUBLE_CLOSING;
    }
    if (twin && !oc_self_is_admitted(m)) {
        return OC_TROUBLE_TWIN;
    }
    if (!oc_has_table(m)) {
        return OC_TROUBLE_NO_TABLE;
    }
    bool needs_vote = lost || !oc_self_is_admitted(m);

    if (!others_serve &&
        !oc_table_has_majority(m->table, needs_vote ? can_vote : oc_voter_is_reached, m)) {
        return twin ? OC_TROUBLE_TWIN : OC_TROUBLE_NO_MAJORITY;
    }
    /* A node that is out of its own accord still forwards requests. */
    if (oc_self_is_admitted(m) || m->drained || oc_has_stopped(oc_desired_row(m))) {
        return OC_TROUBLE_NONE;
    }
    return OC_TROUBLE_LEFT_OUT;
}

static const char *const trouble_texts[] = {
    [OC_TROUBLE_NONE] = "",
    [OC_TROUBLE_NO_TABLE] = "this node has not found its cluster",
    [OC_TROUBLE_TWIN] = "another process has this -node-id",
    [OC_TROUBLE_NO_MAJORITY] = "this node cannot reach a majority of the cluster",
    [OC_TROUBLE_LEFT_OUT] = "this node is cut off from some of the nodes that serve",
    [OC_TROUBLE_CLOSING] = "the cluster is stopping",
};

const char *oc_standing_refusal(const struct oc_members *m) {
    return m->standing.refuses ? trouble_texts[m->standing.trouble] : NULL;
}

/* A member without a link to this node; preferably one whose failure has a known cause. */
static const struct peer *find_unlinked(const struct oc_members *m) {
    bool needs_voters = m->standing.trouble == OC_TROUBLE_NO_MAJORITY;
    const struct peer *found = NULL;

    oc_known_each (peer, m) {
        bool matters = needs_voters ? peer->row->voter != 0 : oc_is_up(peer);

        if (matters && (!oc_is_reached(m, peer) || oc_cannot_call(m, peer, m->self)) &&
            (found == NULL || found->cause[0] == 0)) {
            found = peer;
        }
    }
    return found;
}

static const char *cause_of(const struct oc_members *m, const struct peer *peer) {
    if (peer->link != OC_LINK_WORKS) {
        return peer->cause[0] != 0 ? peer->cause : "it does not answer";
    }
    if (!oc_has_table(m)) {
        return "it has not reached the same nodes and all its seeds";
    }
    if ((peer->heard.flags & OC_HELLO_AWAITS_SEEDS) != 0) {
        return "it has lost its data directory, and not all its -seeds answer";
    }
    if (!oc_is_reached(m, peer)) {
        return (peer->heard.flags & OC_HELLO_SUCCESSOR) != 0
                   ? "it has lost its data directory"
                   : "it has lost its data directory, and its earlier process may still run "
                     "elsewhere: see -node-id-unique";
    }
    return "it cannot call this node: check DNS, -advertise-addr and the tokens";
}

/* Returns the node that it names, or NULL. */
static const struct peer *explain(struct oc_members *m) {
    enum oc_trouble trouble = m->standing.trouble;
    const struct peer *peer = NULL;
    const char *cure = "";
    char *text = m->standing.reason;
    int len = 0;

    if (trouble == OC_TROUBLE_TWIN) {
        cure = "; stop one of them, or give this one an id and a data directory of its own";
    } else if (trouble == OC_TROUBLE_NO_TABLE) {
        peer = oc_found_obstacle(m);
        /* The nodes that answer may only be waiting for the same seed, which the driver names. */
        if (peer != NULL && peer->link == OC_LINK_WORKS && m->seeds == OC_SEEDS_MISSING) {
            peer = NULL;
        }
        cure = peer == NULL ? "; a new cluster starts once all its -seeds answer" : "";
    } else {
        peer = find_unlinked(m);
    }
    if (m->vote.save_failed) {
        cure = "; it cannot write coordinator/vote-*";
    } else if (trouble == OC_TROUBLE_NO_MAJORITY && m->vote.damaged) {
        cure = "; its coordinator/vote-* is damaged, so it needs every voter";
    } else if (trouble == OC_TROUBLE_NO_MAJORITY) {
        cure = "; start the other nodes, and only if they are lost see 'ocachecli cluster recover'";
    }
    len = snprintf(text, OC_REPLICA_REASON_MAX, "%s%s", trouble_texts[trouble], cure);
    if (peer != NULL) {
        (void)snprintf(text + len, OC_REPLICA_REASON_MAX - (size_t)len,
                       "; waiting for node '%.64s': %.280s", (const char *)peer->seat->id.p,
                       cause_of(m, peer));
    }
    /* Parts of it come from other nodes, and it goes into JSON. */
    for (char *c = text; *c != 0; c++) {
        if (*c < ' ' || *c > '~' || *c == '"' || *c == '\\') {
            *c = '?';
        }
    }
    return peer;
}

static void set_refusal(struct oc_members *m, bool refuses) {
    if (refuses == m->standing.refuses) {
        return;
    }
    m->standing.refuses = refuses;
    m->standing.next_warning_ns = 0;
    m->layout_due = true;
    if (refuses) {
        oc_self_end_writes(m);
    } else {
        oc_members_log(m, false, "this node is in touch with its cluster", OC_SPAN_EMPTY);
    }
}

void oc_standing_review(struct oc_members *m, uint64_t now_ns) {
    enum oc_trouble trouble = find_trouble(m);
    uint64_t grace_ns = m->admitted_epoch == 0 ? START_GRACE_NS : GRACE_NS;

    if (trouble == OC_TROUBLE_CLOSING) {
        grace_ns = 0; /* no vote will follow */
    }
    if (m->standing.trouble == OC_TROUBLE_NONE) {
        m->standing.since_ns = now_ns;
    }
    if (trouble != m->standing.trouble && m->standing.refuses) {
        m->standing.next_warning_ns = oc_min(m->standing.next_warning_ns, now_ns + GRACE_NS);
        m->layout_due = true;
    }
    m->standing.trouble = trouble;
    set_refusal(m, trouble != OC_TROUBLE_NONE && now_ns >= m->standing.since_ns + grace_ns);
    if (!m->standing.refuses) {
        return;
    }
    const struct peer *named = explain(m);

    if (now_ns >= m->standing.next_warning_ns && !m->closing) {
        m->standing.next_warning_ns = now_ns + WARNING_NS;
        oc_members_log(m, true, m->standing.reason,
                       named != NULL ? named->seat->id : OC_SPAN_EMPTY);
    }
}

bool oc_replica_refuses(struct oc_replica *r, char ret_reason[OC_REPLICA_REASON_MAX]) {
    oc_replica_lock(r);
    bool refuses = r->members->standing.refuses;

    if (refuses) {
        memcpy(ret_reason, r->members->standing.reason, OC_REPLICA_REASON_MAX);
    }
    oc_replica_unlock(r);
    return refuses;
}
