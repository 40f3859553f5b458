/* The automatic placement. It starts the same online changes that an operator would:
 *
 * - A host that is drained, or absent for the whole delay, is replaced by another member.
 * - A change cannot name an absent host, so those are replaced together with one that is drained.
 * - Without a spare member the placement shrinks. It grows to its old size when members join.
 * - If the current hosts may have lost a shard, a change that has not finished within the delay is
 *   finished anyway, because an incomplete catalog is better than none.
 *
 * Every manager runs these rules, and etcd accepts the first write. A host that returns does not
 * get its shards back, so nothing oscillates. */
#ifndef OC_CORE_KV_MEMBER_FAILOVER_H
#define OC_CORE_KV_MEMBER_FAILOVER_H

#include "core/kv/member/hosts.h"

/* Zero it and set `delay_ns`. */
struct oc_kv_failover {
    uint64_t delay_ns;
    uint64_t generation, generation_ns; /* of the placement, and since when we know it */
    size_t absent_count;
    struct oc_kv_absence {
        char node_id[OC_KV_NODE_ID_MAX + 1];
        uint64_t since_ns;
    } absent[2 * OC_KV_HOSTS_MAX]; /* of the current and the next hosts */
};

/* Call it after each change of the placement or the view. `view` is NULL while it is not reliable;
 * all delays then start again, so an outage of etcd moves nothing. */
void oc_kv_failover_observe(struct oc_kv_failover *f, const struct oc_kv_placement_record *known,
                            const struct oc_kv_member_view *view, uint64_t now_ns);

/* The hosts that the placement should have if the member `leaving` (or NULL) is left out too. False
 * if nobody remains. */
bool oc_kv_failover_choose(const struct oc_kv_failover *f,
                           const struct oc_kv_placement_record *known,
                           const struct oc_kv_member_view *view, const char *leaving,
                           uint64_t now_ns, struct oc_kv_hosts *ret);

/* The write that is due. OC_E_EXISTS: none. Other errors are those of oc_kv_placement_begin. */
int oc_kv_failover_decide(const struct oc_kv_failover *f,
                          const struct oc_kv_placement_record *known,
                          const struct oc_kv_member_view *view, uint64_t now_ns,
                          struct oc_kv_placement_record *ret, struct oc_error *err);

#endif
