/* The placement as etcd stores it: the catalog hosts, and the rules for changing them online.
 *
 * A change takes two writes. The first names the `next` hosts, which owners then feed beside the
 * current ones. When all of them are complete, the second makes them current. */
#ifndef OC_CORE_KV_MEMBER_HOSTS_H
#define OC_CORE_KV_MEMBER_HOSTS_H

#include "base/err.h"
#include "core/kv/member/view.h"

struct oc_kv_hosts {
    size_t count;
    unsigned replicas; /* of each shard: 1 to `count` */
    uint64_t since;    /* the generation that first named these hosts */
    char nodes[OC_KV_HOSTS_MAX][OC_KV_NODE_ID_MAX + 1]; /* distinct and sorted */
};

struct oc_kv_placement_size {
    size_t count;
    unsigned replicas;
};

struct oc_kv_placement_record {
    uint64_t generation; /* counts the writes; 0: it comes from the flags */
    struct oc_kv_hosts current;
    struct oc_kv_hosts next; /* all zero unless a change is in progress */
    /* The size to which failover.h lets it grow as members join; all zero: the size that it has. */
    struct oc_kv_placement_size goal;
};

/* OC_E_INVALID names what is wrong with the node ids, which may be in any order, or the number. */
int oc_kv_hosts_init(struct oc_kv_hosts *ret, const char *const *nodes, size_t count,
                     uint64_t replicas, struct oc_error *err);
bool oc_kv_hosts_equal(const struct oc_kv_hosts *a, const struct oc_kv_hosts *b);
/* The same, without regard to `since`. */
bool oc_kv_hosts_alike(const struct oc_kv_hosts *a, const struct oc_kv_hosts *b);
bool oc_kv_hosts_contain(const struct oc_kv_hosts *hosts, const char *node_id);

/* Without regard to `goal`. */
bool oc_kv_placement_equal(const struct oc_kv_placement_record *a,
                           const struct oc_kv_placement_record *b);
/* Whether a manager that knows `known` may go on with `found`. It may have missed writes. */
bool oc_kv_placement_follows(const struct oc_kv_placement_record *known,
                             const struct oc_kv_placement_record *found);

/* The write that starts a change to `wanted`. It replaces a change in progress, or cancels that if
 * `wanted` are the current hosts. OC_E_EXISTS: there is nothing to write. OC_E_PRECONDITION: a
 * wanted host is absent or drained, or a member is too old to follow. */
int oc_kv_placement_begin(const struct oc_kv_placement_record *known,
                          const struct oc_kv_hosts *wanted, const struct oc_kv_member_view *view,
                          struct oc_kv_placement_record *ret, struct oc_error *err);
/* The write that ends the change in progress. */
void oc_kv_placement_finish(const struct oc_kv_placement_record *known,
                            struct oc_kv_placement_record *ret);

#endif
