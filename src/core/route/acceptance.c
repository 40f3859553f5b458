/* Silence is no agreement: a peer that is slow to answer may still serve with other tokens.
 *
 * Two rivals that both serve can each count a peer that has just changed sides. But an answer
 * counts for two thirds of a lease, and a node stays undecided for the last third at most. So the
 * loser stops before its lease ends, and the winner's writes wait for that. */
#include "core/route/acceptance.h"

#include "base/check.h"

/* ---- one peer ---- */

static bool is_rejection(enum oc_acceptance_event event) {
    return event == OC_ACCEPTANCE_REJECTED || event == OC_ACCEPTANCE_REJECTED_UNHEARD;
}

static bool is_answer(const struct oc_acceptance_call *call) {
    return call->stance != OC_STANCE_NONE || call->event == OC_ACCEPTANCE_GREETED ||
           call->event == OC_ACCEPTANCE_ACCEPTED || is_rejection(call->event);
}

static void note_agreement(struct oc_acceptance *a, uint64_t version) {
    a->agreed_version = version;
    a->excused_until_ns = 0;
    a->refused = false;
    a->yields = false;
}

/* Whether a peer that rejects may only have restarted. One with a stance would say so. */
static bool is_excused(const struct oc_acceptance *a, const struct oc_acceptance_call *call,
                       uint64_t now_ns) {
    if (call->stance != OC_STANCE_NONE || !a->refused) {
        return false;
    }
    return call->event == OC_ACCEPTANCE_REJECTED_UNHEARD || now_ns < a->excused_until_ns;
}

static void note_changes(struct oc_acceptance *a, const struct oc_acceptance_call *call,
                         uint64_t now_ns) {
    /* A new node with the wrong file must not stop its cluster. */
    if (a->agreed_version == 0) {
        a->agreed_version = call->version;
    }
    switch (call->event) {
    case OC_ACCEPTANCE_GREETED:
        a->greeted_ns = call->sent_ns;
        note_agreement(a, call->version);
        break;
    case OC_ACCEPTANCE_STARTING:
        note_agreement(a, call->version);
        break;
    case OC_ACCEPTANCE_REFUSED:
        a->refused = true;
        a->excused_until_ns = 0;
        a->yields = false;
        break;
    case OC_ACCEPTANCE_REJECTED:
    case OC_ACCEPTANCE_REJECTED_UNHEARD:
        if (call->event == OC_ACCEPTANCE_REJECTED && a->refused && a->excused_until_ns == 0) {
            a->excused_until_ns = now_ns + OC_ACCEPTANCE_RESTART_NS;
        }
        a->yields = call->version != a->agreed_version && !is_excused(a, call, now_ns);
        break;
    case OC_ACCEPTANCE_ACCEPTED:
    case OC_ACCEPTANCE_LOST:
        a->yields = false;
        break;
    case OC_ACCEPTANCE_SILENT:
        break;
    }
}

void oc_acceptance_step(struct oc_acceptance *a, const struct oc_acceptance_call *call,
                        uint64_t now_ns) {
    OC_CHECK(call->version != 0 && call->sent_ns <= now_ns);
    OC_CHECK(!call->backs || (call->stance != OC_STANCE_NONE && !is_rejection(call->event)));
    if (call->sent_ns < a->last.sent_ns && !is_answer(call)) {
        return; /* a later call has ended meanwhile */
    }
    note_changes(a, call, now_ns);
    if (is_rejection(call->event)) {
        a->rejection = *call;
    } else if (call->event != OC_ACCEPTANCE_SILENT) {
        a->rejection.stance = OC_STANCE_NONE;
    }
    a->last = *call;
}

static bool is_rival(const struct oc_acceptance *a) {
    return a->rejection.stance != OC_STANCE_NONE && a->rejection.stance != OC_STANCE_STARTING;
}

bool oc_acceptance_is_contested(const struct oc_acceptance *a) {
    return a->yields || is_rival(a);
}

/* ---- the tally ---- */

static bool has_paused(const struct oc_suspension *s, const struct oc_tally *t) {
    return s->stepped_ns != 0 && t->now_ns > s->stepped_ns + t->lease_ns / 4 * 3;
}

static bool is_recent(const struct oc_tally *t, const struct oc_acceptance_call *call) {
    return t->now_ns <= call->sent_ns + t->lease_ns / 3 * 2;
}

static void add_vote(struct oc_tally *t, const struct oc_acceptance_call *call) {
    if (!is_answer(call)) {
        return;
    }
    bool current = call->version == t->version && is_recent(t, call);

    if (current && call->stance == OC_STANCE_SERVING && !is_rejection(call->event)) {
        t->serving_friends++;
    }
    if (!call->is_member) {
        return;
    }
    if (!current) {
        t->outdated++;
    } else if (call->stance == OC_STANCE_NONE) {
        t->abstainers++;
    } else if (!is_rejection(call->event)) {
        t->agreeing++;
        if (call->backs) {
            t->backers++;
        }
    }
}

/* A peer that took this node for dead serves without its leases, until its next call. */
static bool may_not_have_noticed(const struct oc_tally *t, const struct oc_suspension *s,
                                 const struct oc_acceptance *a) {
    uint64_t returned_ns = has_paused(s, t) ? t->now_ns : s->returned_ns;

    return a->last.stance == OC_STANCE_SERVING && a->greeted_ns < returned_ns &&
           t->now_ns < returned_ns + OC_ACCEPTANCE_NOTICE_NS;
}

void oc_tally_add(struct oc_tally *t, const struct oc_suspension *s,
                  const struct oc_acceptance *a) {
    add_vote(t, &a->last);
    if (!is_rival(a)) {
        t->yields_without_stance = t->yields_without_stance || a->yields;
        return;
    }
    bool stopped = a->rejection.stance == OC_STANCE_STOPPED && is_recent(t, &a->rejection);

    t->rivals++;
    t->yields_to_rival = t->yields_to_rival || a->yields;
    t->unnoticed = t->unnoticed || may_not_have_noticed(t, s, a);
    if (!a->last.is_member) {
        t->outsiders++;
    }
    if (!stopped) {
        t->active_rivals++;
        t->yields_to_active = t->yields_to_active || a->yields;
    }
    if (!stopped || a->rejection.sent_ns <= s->claimed_ns) {
        t->unconfirmed++;
        if (!is_answer(&a->last)) {
            t->silent++;
        }
    }
}

/* A rival that was removed here still counts itself, and others like it. */
static uint32_t electorate(const struct oc_tally *t) {
    return t->members + t->outsiders;
}

/* This node, and so many peers. */
static bool is_majority(const struct oc_tally *t, uint32_t peers) {
    return 2 * (1 + peers) > electorate(t);
}

/* Whether this node comes before its rivals, if so many peers back it. */
static bool prevails(const struct oc_tally *t, uint32_t backers, bool yields) {
    if (is_majority(t, backers)) {
        return true;
    }
    bool rival_may_have_majority = 2 * (1 + backers + t->abstainers) < electorate(t);

    return !rival_may_have_majority && !yields;
}

/* ---- this node ---- */

static void stop(struct oc_suspension *s, const struct oc_tally *t) {
    s->stance = OC_STANCE_STOPPED;
    s->undecided = false;
    s->resume_ns = t->now_ns + t->min_stop_ns;
}

static void step_serving(struct oc_suspension *s, const struct oc_tally *t) {
    if (t->yields_without_stance || t->unnoticed) {
        stop(s, t);
        return;
    }
    if (t->active_rivals == 0 || prevails(t, t->backers, t->yields_to_active)) {
        s->undecided = false;
        return;
    }
    if (!s->undecided) {
        s->undecided = true;
        s->undecided_ns = t->now_ns;
    }
    if (!prevails(t, t->backers + t->outdated, t->yields_to_active) ||
        t->now_ns >= s->undecided_ns + t->lease_ns / 3) {
        stop(s, t);
    }
}

static bool may_claim(const struct oc_suspension *s, const struct oc_tally *t) {
    if (t->yields_without_stance || t->now_ns < s->resume_ns) {
        return false;
    }
    if (t->rivals == 0 || prevails(t, t->backers, t->yields_to_rival)) {
        return true;
    }
    /* The nodes of a majority can agree without holding each other's first tokens. */
    return t->active_rivals == 0 && is_majority(t, t->agreeing);
}

/* A rival that stays silent has no majority if this node has one, and so stops within a lease. The
 * quarter covers clocks that run fast and slow. */
static bool is_claim_settled(const struct oc_suspension *s, const struct oc_tally *t) {
    if (t->unconfirmed == 0) {
        return true;
    }
    return t->unconfirmed == t->silent && is_majority(t, t->backers) &&
           t->now_ns >= s->claimed_ns + t->lease_ns / 4 * 5;
}

static void step_suspended(struct oc_suspension *s, const struct oc_tally *t) {
    if (!may_claim(s, t)) {
        s->stance = OC_STANCE_STOPPED;
    } else if (t->rivals == 0 || (s->stance == OC_STANCE_CLAIMING && is_claim_settled(s, t))) {
        s->stance = OC_STANCE_SERVING;
        s->returned_ns = t->now_ns;
    } else if (s->stance == OC_STANCE_STOPPED) {
        s->stance = OC_STANCE_CLAIMING;
        s->claimed_ns = t->now_ns;
    }
}

void oc_suspension_step(struct oc_suspension *s, const struct oc_tally *t) {
    OC_CHECK(t->lease_ns != 0 && t->now_ns >= s->stepped_ns);
    OC_CHECK(t->backers <= t->agreeing && t->active_rivals <= t->unconfirmed);
    if (has_paused(s, t)) {
        s->returned_ns = t->now_ns;
    }
    s->stepped_ns = t->now_ns;
    s->joins_serving = t->members == 0 && t->serving_friends > 0;
    if (t->members == 0) {
        s->stance = OC_STANCE_STARTING; /* admission holds it back */
    } else if (oc_suspension_is_on(s)) {
        step_suspended(s, t);
    } else {
        s->stance = OC_STANCE_SERVING;
        step_serving(s, t);
    }
    s->contested = t->members != 0 && (t->rivals > 0 || oc_suspension_is_on(s));
}

bool oc_suspension_may_start_beside(const struct oc_suspension *s, const struct oc_acceptance *a) {
    return s->joins_serving && a->rejection.stance == OC_STANCE_STOPPED;
}
