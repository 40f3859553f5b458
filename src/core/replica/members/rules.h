/* The membership's transitions as pure functions. docs/design/replication.md draws them. */
#ifndef OC_CORE_REPLICA_MEMBERS_RULES_H
#define OC_CORE_REPLICA_MEMBERS_RULES_H

#include "core/replica/layout.h"
#include "core/replica/wire.h"

enum oc_presence_event {
    OC_SELF_MISSED_WRITES, /* a member has hints for this node */
    OC_SELF_LOST_RANGES,   /* it owns ranges whose entries it lacks or has invalidated */
    OC_SELF_CAUGHT_UP,     /* it has all hints and copies */
    OC_SELF_HAND_OVER,     /* it is asked to stop */
    OC_SELF_STOP,
    OC_SELF_RESUME, /* it can take writes again */
};
/* *incomplete remembers a fill that is due, also while the node is stopped. */
enum oc_presence_state oc_next_presence(enum oc_presence_state now, enum oc_presence_event event,
                                        bool *incomplete);

/* Whether a member may have taken writes without a stand-in, if its row has changed this often. */
bool oc_may_have_served(uint64_t factor, uint64_t changes, enum oc_presence_state now);

bool oc_side_is_smaller(struct oc_side a, struct oc_side b);

/* An owner says that it has removed this node. */
struct oc_removal_facts {
    enum {
        OC_SENDER_IN_TOUCH,  /* a member that has not timed out */
        OC_SENDER_APART,     /* one that has, or that was never up */
        OC_SENDER_SUCCESSOR, /* it joined while we were off, and has waited for our side to turn up
                              */
        OC_SENDER_REMOVED,   /* we have removed it too */
    } standing;
    bool drained;           /* we were draining, and it says that the drain is complete */
    bool awaits_their_size; /* its side may be larger than it says, which would spare it a flush */
    bool knows_own_side;    /* each other owner is up or has timed out */
    struct oc_side own, theirs;
    bool side_knows_more; /* an owner on our side has seen a member time out, and we have not */
    bool had_yielded;     /* it has removed a later birth of ours, which the journal has lost */
};
enum oc_removal {
    OC_REMOVAL_UNDECIDED,
    OC_REMOVAL_DRAIN_DONE,
    OC_REMOVAL_WE_WERE_AWAY, /* join again */
    OC_REMOVAL_SPLIT_LOST,   /* join the larger side */
    OC_REMOVAL_SPLIT_WON,    /* remove the sender, so that it joins ours */
};
enum oc_removal oc_classify_removal(const struct oc_removal_facts *facts);

#endif
