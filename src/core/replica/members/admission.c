/* When a starting node may begin to serve.
 *
 * A node that cannot talk to the others would take them for dead, and serve as a second cluster. So
 * it builds no layout until calls pass both ways with a majority of the live nodes, and no node
 * that may be serving rejects its credentials. A node that has a layout is never stopped by this
 * rule. */
#include <stdio.h>

#include "base/plant.h"
#include "core/replica/members/private.h"

/* A node that has answered calls back within this time, or says why it cannot. */
#define CALL_BACK_NS (3 * OC_NS_PER_S)
/* Nodes that start together wait for each other briefly. They need not leave the ring for that. */
#define WITHDRAW_NS (3 * OC_NS_PER_S)
#define WARNING_NS  (60 * OC_NS_PER_S)

void oc_admission_note_call(struct peer *peer, int code, struct oc_span cause, uint64_t now_ns) {
    struct oc_link *link = &peer->link;

    if (code == 0 || code == OC_E_ABORTED) {
        if (link->state != OC_LINK_ANSWERS) {
            link->answers_since_ns = now_ns;
        }
        /* Someone's secrets have changed, so an earlier call says nothing of the next. */
        if (link->state == OC_LINK_REJECTS) {
            link->calls_us = false;
        }
        link->state = OC_LINK_ANSWERS;
        return;
    }
    link->calls_us = false;
    if (code == OC_E_DEADLINE && link->state == OC_LINK_REJECTS && peer->in_ring) {
        return; /* a slow node has not changed its mind */
    }
    if (code == OC_E_UNAUTHENTICATED || (code == OC_E_PERMISSION && peer->in_ring)) {
        link->state = OC_LINK_REJECTS;
    } else {
        link->state = OC_LINK_FAILS;
    }
    (void)snprintf(link->cause, sizeof link->cause, "%.*s",
                   (int)oc_lesser(cause.len, sizeof link->cause),
                   cause.len > 0 ? (const char *)cause.p : "");
}

static bool passes(const struct peer *peer) {
    return peer->link.state == OC_LINK_ANSWERS && peer->link.calls_us;
}

static bool is_rejected_by_us(const struct peer *peer) {
    return peer->link.state == OC_LINK_ANSWERS && !peer->link.calls_us &&
           (peer->flags & OC_HELLO_REJECTED) != 0;
}

static bool reaches_a_serving_node(const struct oc_members *m) {
    oc_table_each (peer, m) {
        if (passes(peer) && (peer->flags & OC_HELLO_STARTING) == 0) {
            return true;
        }
    }
    return false;
}

/* Whether it may be serving, and one of us rejects the other or may be about to. Unless we are
 * `attached` to some node that serves, it is enough that it cannot call us. */
static bool vetoes(const struct peer *peer, bool attached, uint64_t now_ns) {
    if (peer->link.state == OC_LINK_REJECTS) {
        return !peer->waiting;
    }
    if (peer->link.state != OC_LINK_ANSWERS || passes(peer) ||
        (peer->flags & OC_HELLO_STARTING) != 0) {
        return false;
    }
    return !attached || is_rejected_by_us(peer) ||
           now_ns < peer->link.answers_since_ns + CALL_BACK_NS;
}

struct verdict {
    bool admitted;
    const struct peer *obstacle; /* NULL if none is known by name */
};

static struct verdict judge(const struct oc_members *m, uint64_t now_ns) {
    const struct peer *obstacle = NULL;
    bool attached = reaches_a_serving_node(m);
    uint32_t passing = 1;
    uint32_t answering = 1;

    oc_table_each (peer, m) {
        bool gossips = peer->in_ring || peer->waiting;

        if (peer == m->self || !(gossips || oc_is_member(peer))) {
            continue;
        }
        if (vetoes(peer, attached, now_ns)) {
            return (struct verdict){false, peer};
        }
        if (passes(peer)) {
            passing++;
            answering++;
        } else if (peer->link.state == OC_LINK_REJECTS) {
            answering++;
            obstacle = peer;
        } else if (gossips && obstacle == NULL) {
            obstacle = peer;
        }
    }
    return (struct verdict){passing > oc_greater(m->admission.live, answering) / 2, obstacle};
}

static const char *cause_of(const struct peer *peer) {
    if (is_rejected_by_us(peer)) {
        return "this node rejects its token or TLS handshake, or it rejects this node's "
               "certificate";
    }
    if (peer->link.state == OC_LINK_ANSWERS) {
        return "it cannot call this node: check DNS and -advertise-addr";
    }
    return peer->link.cause[0] != 0 ? peer->link.cause : "it does not answer";
}

static void explain(struct oc_members *m, const struct peer *obstacle, uint64_t now_ns) {
    struct oc_admission *a = &m->admission;

    if (obstacle == NULL) {
        (void)snprintf(a->reason, sizeof a->reason,
                       "waiting for a majority of the %u nodes that gossip has found", a->live);
    } else {
        (void)snprintf(a->reason, sizeof a->reason, "waiting for node '%.128s': %s",
                       (const char *)obstacle->seat->id.p, cause_of(obstacle));
    }
    /* Parts of it come from other nodes, and it goes into JSON. */
    for (char *c = a->reason; *c != 0; c++) {
        if (*c < ' ' || *c > '~' || *c == '"' || *c == '\\') {
            *c = '?';
        }
    }
    /* The first warning may have been about a slow answer. */
    if (!a->was_rejected && obstacle != NULL && obstacle->link.state == OC_LINK_REJECTS) {
        a->was_rejected = true;
        a->next_warning_ns = 0;
    }
    if (a->state == OC_ADMISSION_WITHDRAWN && now_ns >= a->next_warning_ns) {
        a->next_warning_ns = now_ns + WARNING_NS;
        oc_members_log(m, true, a->reason, obstacle != NULL ? obstacle->seat->id : OC_SPAN_EMPTY);
    }
}

/* Which nodes are down is found out anew, or the first layout would leave out some that serve. */
static void release(struct oc_members *m) {
    oc_table_each (peer, m) {
        /* Calls pass between held nodes, so one that is still held may count as up. */
        if (peer->liveness == OC_PEER_DOWN ||
            (oc_is_held(m) && (peer->flags & OC_HELLO_STARTING) != 0)) {
            peer->liveness = OC_PEER_UNKNOWN_YET;
        }
        peer->silent_ns = peer->cut_off_ns = peer->disagreed_ns = 0;
    }
    /* Writes have skipped this node, so it is no witness of that time. */
    if (oc_is_held(m)) {
        oc_absence_end(m);
        oc_self_changed(m);
    }
    oc_lease_greet_all(m);
}

bool oc_admission_review(struct oc_members *m, uint64_t now_ns) {
    struct oc_admission *a = &m->admission;
    struct verdict verdict = judge(m, now_ns);
    const struct peer *obstacle = verdict.obstacle;

    if (verdict.admitted || m->fallback || OC_PLANT(REPLICA_ADMIT_ALL)) {
        if (a->state != OC_ADMISSION_OPEN) {
            release(m);
        }
        a->state = OC_ADMISSION_OPEN;
        return true;
    }
    if (a->state == OC_ADMISSION_OPEN) {
        a->state = OC_ADMISSION_PENDING;
        a->since_ns = now_ns;
    }
    if (now_ns >= a->since_ns + WITHDRAW_NS ||
        (obstacle != NULL && obstacle->link.state == OC_LINK_REJECTS)) {
        a->state = OC_ADMISSION_WITHDRAWN;
    } else if (a->state == OC_ADMISSION_PENDING && now_ns >= a->since_ns + oc_lease_ns(m) / 2) {
        a->state = OC_ADMISSION_HELD;
    }
    if (oc_is_held(m)) {
        explain(m, obstacle, now_ns);
    }
    return false;
}

void oc_replica_set_live(struct oc_replica *r, uint32_t count) {
    oc_replica_lock(r);
    r->members->admission.live = count;
    oc_replica_unlock(r);
}

bool oc_replica_is_held(struct oc_replica *r, char ret_reason[OC_REPLICA_REASON_MAX]) {
    oc_replica_lock(r);
    bool held = oc_is_held(r->members);

    if (held) {
        memcpy(ret_reason, r->members->admission.reason, OC_REPLICA_REASON_MAX);
    }
    oc_replica_unlock(r);
    return held;
}
