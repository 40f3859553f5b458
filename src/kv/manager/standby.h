/* What a manager does when its container may be about to end: it copies its blocks to its peers and
 * lower tiers and leaves etcd, as in a stop, but keeps its pool. It joins again when an engine
 * connects, after 1 s if one is still connected, and otherwise after 10 s. It belongs to the
 * control loop. */
#ifndef OC_KV_MANAGER_STANDBY_H
#define OC_KV_MANAGER_STANDBY_H

#include "io/loop.h"

struct oc_kv_manager;

struct oc_kv_standby {
    struct oc_kv_manager *manager;
    enum {
        OC_KV_STANDBY_OFF,
        OC_KV_STANDBY_MIGRATING,
        OC_KV_STANDBY_FLUSHING, /* the lower tiers, while other members take the catalog */
        OC_KV_STANDBY_LEAVING,
        OC_KV_STANDBY_READY, /* to be killed */
    } state;
    struct oc_timer timer;
    uint64_t drain_end_ns, deadline_ns; /* the second is of the present state */
    uint64_t hold_end_ns;               /* of the engines' requests */
    uint64_t stay_end_ns;               /* likewise, while one stays connected */
    uint64_t count;                     /* how often it has become ready */
    bool has_left;                      /* etcd, and has not begun to return */
    bool was_drained;                   /* by an operator, which outlasts the standby */
};

void oc_kv_standby_init(struct oc_kv_standby *s, struct oc_kv_manager *m);
/* `count` rises when it is done, at most 6 s after the drain's timeout. */
void oc_kv_standby_begin(struct oc_kv_standby *s);
/* The manager is needed. This does not interrupt a migration, which ends by itself. */
void oc_kv_standby_end(struct oc_kv_standby *s);
void oc_kv_standby_stop(struct oc_kv_standby *s); /* the manager's stop takes over */

/* Until when a manager that has migrated its blocks waits for others to take its catalog shards. */
uint64_t oc_kv_successors_deadline_ns(const struct oc_kv_manager *m, uint64_t latest_ns);

#endif
