/* Which nodes stop serving when some reject each other's tokens.
 *
 * Two such nodes are rivals, and at most one of them may serve. Every node backs the peers that
 * hold its first token. Rivals share no token, so at most one of them is backed by a majority of
 * the members. That one serves. A node that cannot rule out such a majority for its rival stops.
 *
 * If neither can have a majority, or the rival does not follow this rule, a node stops if its
 * credentials have changed since the rival last answered its hello. The two agreed then, so at
 * least one of them stops.
 *
 * Every answer, even a rejection, shows the stance of its sender. A node that has stopped claims
 * its place before it serves again, and then waits until it has seen each rival stopped. So a rival
 * that has stopped is harmless until it claims. */
#ifndef OC_CORE_ROUTE_ACCEPTANCE_H
#define OC_CORE_ROUTE_ACCEPTANCE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

enum oc_stance {
    OC_STANCE_NONE, /* no answer; or an earlier release, or replication is off */
    OC_STANCE_STARTING,
    OC_STANCE_SERVING,
    OC_STANCE_STOPPED,
    OC_STANCE_CLAIMING, /* stopped, but about to serve */
};

/* ---- one peer ---- */

enum oc_acceptance_event {
    OC_ACCEPTANCE_GREETED, /* it has answered a hello */
    /* It has only accepted the tokens. It may still take this node for dead and serve alone. */
    OC_ACCEPTANCE_ACCEPTED,
    OC_ACCEPTANCE_REJECTED,
    OC_ACCEPTANCE_REJECTED_UNHEARD, /* likewise, and its heartbeat has timed out */
    OC_ACCEPTANCE_SILENT,           /* no answer, but the peer may be running */
    OC_ACCEPTANCE_LOST,             /* no answer, and its heartbeat has timed out */
    OC_ACCEPTANCE_STARTING,         /* admission keeps it from serving until the two agree */
    /* It has probably stopped. But a firewall or a proxy can refuse in front of one that serves. */
    OC_ACCEPTANCE_REFUSED,
};

/* After a refusal, a peer that rejects without a stance is taken to have restarted, unless it has a
 * heartbeat and gossip does not show it as starting within this time. */
#define OC_ACCEPTANCE_RESTART_NS (5 * OC_NS_PER_S)
/* Within this time, a peer that took this node for dead calls it again and has the answer. */
#define OC_ACCEPTANCE_NOTICE_NS (3 * OC_NS_PER_S)

/* How a call to a peer has ended. */
struct oc_acceptance_call {
    enum oc_acceptance_event event;
    enum oc_stance stance;
    bool backs;       /* the peer's first token was among those presented */
    bool is_member;   /* in this node's member table */
    uint64_t version; /* of the credentials presented; not 0 */
    uint64_t sent_ns;
};

/* It starts zeroed. */
struct oc_acceptance {
    struct oc_acceptance_call last; /* the one that was sent last, of those that have ended */
    /* The rejection that makes the peer a rival. Its stance is NONE if the peer is no rival, or
     * shows no stance. */
    struct oc_acceptance_call rejection;
    uint64_t greeted_ns; /* when the last hello was sent that it has answered */
    uint64_t agreed_version;
    uint64_t excused_until_ns; /* 0 until its first rejection after a refusal */
    bool refused;              /* since it last agreed */
    bool yields;               /* it rejects credentials that have changed since it agreed */
};

void oc_acceptance_step(struct oc_acceptance *a, const struct oc_acceptance_call *call,
                        uint64_t now_ns);
/* Whether the peer has a bearing on this node's stance. */
bool oc_acceptance_is_contested(const struct oc_acceptance *a);

/* ---- this node ---- */

/* It starts zeroed. */
struct oc_suspension {
    enum oc_stance stance;
    /* It serves, but needs newer answers to go on. Until then it must take no peer for dead. */
    bool undecided;
    bool contested;     /* keep calling all peers */
    bool joins_serving; /* it is starting, and a peer that serves accepts it */
    uint64_t stepped_ns, undecided_ns, claimed_ns;
    uint64_t resume_ns;   /* a suspension ends no sooner */
    uint64_t returned_ns; /* when its last pause or suspension ended; 0: there was none */
};

/* The input of one step. Set the first group of fields, and then add every peer. */
struct oc_tally {
    uint64_t now_ns; /* of a clock that also runs while the machine is suspended */
    uint64_t lease_ns;
    uint64_t min_stop_ns;
    uint64_t version; /* of the credentials now */
    uint32_t members; /* with this node; 0: it has not been admitted yet */

    /* Members whose answers are current: */
    uint32_t backers, agreeing, abstainers;
    uint32_t outdated; /* members whose answers are too old, or for other credentials */
    uint32_t serving_friends;
    uint32_t rivals, outsiders; /* outsiders: rivals that are no members */
    uint32_t active_rivals;     /* those that have not stopped */
    uint32_t unconfirmed;       /* those that were not seen stopped since this node's claim */
    uint32_t silent;            /* those of them that do not answer */
    bool unnoticed;             /* one may serve without knowing that this node is back */
    bool yields_to_rival, yields_to_active, yields_without_stance;
};

void oc_tally_add(struct oc_tally *t, const struct oc_suspension *s, const struct oc_acceptance *a);
/* Call it several times in a lease, and before a contested call's outcome has any other effect.
 * Peers must be shown the new stance before the next call is sent. */
void oc_suspension_step(struct oc_suspension *s, const struct oc_tally *t);

static inline bool oc_suspension_is_on(const struct oc_suspension *s) {
    return s->stance == OC_STANCE_STOPPED || s->stance == OC_STANCE_CLAIMING;
}

/* Whether the peer's rejection need not hold this starting node back. The peer has stopped for the
 * nodes that this one joins. */
bool oc_suspension_may_start_beside(const struct oc_suspension *s, const struct oc_acceptance *a);

#endif
