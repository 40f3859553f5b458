/* The transitions of a node's presence, and its answer to a removal. */
#include "core/replica/members/rules.h"

enum oc_presence_state oc_next_presence(enum oc_presence_state now, enum oc_presence_event event,
                                        bool *incomplete) {
    bool caught_up = event == OC_SELF_CAUGHT_UP &&
                     (now == OC_PRESENCE_CATCHING_UP || now == OC_PRESENCE_FILLING);

    *incomplete = (*incomplete && !caught_up) || event == OC_SELF_LOST_RANGES;
    enum oc_presence_state behind = *incomplete ? OC_PRESENCE_FILLING : OC_PRESENCE_CATCHING_UP;

    switch (event) {
    case OC_SELF_MISSED_WRITES:
    case OC_SELF_LOST_RANGES:
        return now == OC_PRESENCE_STOPPED ? now : behind;
    case OC_SELF_CAUGHT_UP:
        return caught_up ? OC_PRESENCE_READY : now;
    case OC_SELF_HAND_OVER:
        return now == OC_PRESENCE_READY ? OC_PRESENCE_STOPPING : now;
    case OC_SELF_RESUME:
        return now == OC_PRESENCE_STOPPED ? behind : now;
    case OC_SELF_STOP:
        break;
    }
    return OC_PRESENCE_STOPPED;
}

bool oc_may_have_served(uint64_t factor, uint64_t changes, enum oc_presence_state now) {
    bool just_started = changes == 1 && now == OC_PRESENCE_CATCHING_UP;

    /* Only at factor 1 does a member that is catching up leave its keys to the stand-in. */
    return !just_started || factor > 1;
}

bool oc_side_is_smaller(struct oc_side a, struct oc_side b) {
    return a.owners != b.owners ? a.owners < b.owners : a.least > b.least;
}

enum oc_removal oc_classify_removal(const struct oc_removal_facts *facts) {
    if (facts->awaits_their_size) {
        return OC_REMOVAL_UNDECIDED;
    }
    if (facts->drained) {
        return OC_REMOVAL_DRAIN_DONE;
    }
    /* The sender ignores our present row, so it would never join us. */
    if (facts->had_yielded) {
        return OC_REMOVAL_WE_WERE_AWAY;
    }
    if (facts->side_knows_more && !oc_side_is_smaller(facts->own, facts->theirs)) {
        return OC_REMOVAL_UNDECIDED;
    }
    if (facts->standing == OC_SENDER_IN_TOUCH) {
        return OC_REMOVAL_WE_WERE_AWAY;
    }
    if (!facts->knows_own_side) {
        return facts->standing == OC_SENDER_SUCCESSOR ? OC_REMOVAL_WE_WERE_AWAY
                                                      : OC_REMOVAL_UNDECIDED;
    }
    return oc_side_is_smaller(facts->own, facts->theirs) ? OC_REMOVAL_SPLIT_LOST
                                                         : OC_REMOVAL_SPLIT_WON;
}
