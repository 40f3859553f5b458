/* Which peer a query asks next for its first missing block, and when it gives up.
 *
 * It starts with the owners that the catalog names. A busy owner may refer it to a manager that has
 * a copy or is still fetching one; see core/kv/ticket/spread.h. If that leads nowhere, the query
 * goes back to the owners and accepts no further referral, so a referral never causes a miss. */
#ifndef OC_CORE_KV_CATALOG_CHOICE_H
#define OC_CORE_KV_CATALOG_CHOICE_H

#include "core/kv/catalog/types.h"

#define OC_KV_CHOICE_FAILURES 4u  /* in a row: one for each candidate */
#define OC_KV_CHOICE_HOPS     12u /* referrals in a row */
#define OC_KV_CHOICE_POLL_MS  5u
#define OC_KV_CHOICE_POLLS    40u /* of a peer whose own fetch makes no progress */

/* A source's answer in place of a grant. If it names itself, its own copy is still arriving. */
struct oc_kv_referral {
    bool given;
    struct oc_kv_uuid peer;
    uint64_t progress; /* of that copy */
};

enum oc_kv_choice_mode { OC_KV_CHOICE_OWNERS, OC_KV_CHOICE_REFERRED, OC_KV_CHOICE_INSISTS };

/* It starts zeroed. */
struct oc_kv_choice {
    enum oc_kv_choice_mode mode;
    struct oc_kv_referral referral; /* the last one */
    unsigned failures, hops, idle_polls;
};

enum oc_kv_attempt {
    OC_KV_ATTEMPT_OK,
    OC_KV_ATTEMPT_FAILED,
    OC_KV_ATTEMPT_SLOW,     /* it ran out of time, but the peer answers: try again */
    OC_KV_ATTEMPT_HOPELESS, /* no other peer would do better */
};

/* Puts the owners to choose from into `ret`, and returns how many. Those in the set `suspects`
 * failed last time, and count only when the others have failed too. After a failure it names one
 * owner at a time, in turn. */
size_t oc_kv_choice_order(const struct oc_kv_choice *c, const struct oc_kv_candidate *owners,
                          size_t count, unsigned suspects,
                          struct oc_kv_uuid ret[OC_KV_CANDIDATES_MAX]);
/* Reports how a fetch ended, unless that was with a referral. */
void oc_kv_choice_ended(struct oc_kv_choice *c, enum oc_kv_attempt attempt);
/* Reports a referral by the peer `from`. True if the next attempt should wait OC_KV_CHOICE_POLL_MS.
 */
bool oc_kv_choice_referred(struct oc_kv_choice *c, const struct oc_kv_uuid *from,
                           const struct oc_kv_referral *referral);

static inline bool oc_kv_choice_exhausted(const struct oc_kv_choice *c) {
    return c->failures >= OC_KV_CHOICE_FAILURES;
}

#endif
