/* Takes the census of core/kv/demand/ceiling.h when an operator asks, and answers those of other
 * members. Fingerprints go only to members, over the peer port. On the control loop. */
#ifndef OC_KV_MANAGER_CENSUS_H
#define OC_KV_MANAGER_CENSUS_H

#include "core/kv/demand/ceiling.h"
#include "kv/cluster/calls.h"
#include "kv/manager/engines/identities.h"

#define OC_KV_MISSING_NAMED 16u

struct oc_kv_missing_member {
    char node_id[OC_KV_NODE_ID_MAX + 1];
    int code; /* of its call; OC_E_NOT_FOUND: it has left; OC_E_UNIMPLEMENTED: another version */
};

struct oc_kv_census_outcome {
    struct oc_kv_ceiling ceiling;
    struct oc_kv_identities identities;
    uint64_t uptime_s; /* the least */
    size_t members;    /* with this manager, and those that have left within the window */
    size_t recent;     /* those that started within the window */
    size_t missing;    /* those that did not answer both rounds, or were not asked */
    size_t named_count;
    struct oc_kv_missing_member named[OC_KV_MISSING_NAMED];
};

struct oc_kv_census_waiter {
    struct oc_list link; /* remove it to cancel the wait */
    void (*done)(struct oc_kv_census_waiter *w, const struct oc_kv_census_outcome *outcome);
};

struct oc_kv_census_taker {
    struct oc_loop *loop;
    const struct oc_kv_demand *demand;
    const struct oc_kv_engines *engines;
    const struct oc_kv_members *members; /* NULL: standalone */
    const char *node_id;
    struct oc_kv_calls *calls;
    struct oc_kv_census_run *run; /* NULL, or the one census that all waiters share */
    struct oc_list waiters;
    struct oc_map seen; /* by node id: the members, and those that have left within the window */
    struct oc_kv_census_outcome last;
    uint64_t last_expires_ms;
};

#define OC_KV_CENSUS_METHODS 2u
extern const struct oc_method oc_kv_census_methods[OC_KV_CENSUS_METHODS];

void oc_kv_census_taker_init(struct oc_kv_census_taker *t, struct oc_loop *loop,
                             const struct oc_kv_demand *demand,
                             const struct oc_kv_engines *engines);
void oc_kv_census_taker_join(struct oc_kv_census_taker *t, const char *node_id,
                             const struct oc_kv_members *members, struct oc_kv_calls *calls);
void oc_kv_census_members_changed(struct oc_kv_census_taker *t);
/* Ends a running census with what has arrived. Also for a zeroed taker. */
void oc_kv_census_taker_stop(struct oc_kv_census_taker *t);
void oc_kv_census_taker_done(struct oc_kv_census_taker *t); /* after the loop has stopped */

/* Calls `w->done` within 6 s, possibly before it returns. False without memory. */
bool oc_kv_census_take(struct oc_kv_census_taker *t, struct oc_kv_census_waiter *w);
/* The same for this manager alone, at once. The caller frees `ret->identities`. */
bool oc_kv_census_take_local(struct oc_kv_census_taker *t, struct oc_kv_census_outcome *ret);

#endif
