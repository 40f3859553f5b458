/* This manager's registration in etcd, and its cached view of the other members. Everything runs
 * on one loop. No callback runs inside a call of this header. */
#ifndef OC_KV_CLUSTER_MEMBERS_H
#define OC_KV_CLUSTER_MEMBERS_H

#include "base/err.h"
#include "base/mem.h"
#include "core/kv/member/departed.h"
#include "core/kv/member/drop_keys.h"
#include "core/kv/member/hosts.h"
#include "io/loop.h"

struct oc_etcd_access;
struct oc_kv_members;

/* The strings and arrays must outlive the object. */
struct oc_kv_members_config {
    struct oc_loop *loop;
    const char *const *etcd_endpoints; /* as the user wrote them */
    size_t etcd_endpoint_count;
    const struct oc_etcd_access *etcd_access; /* may be NULL */
    const char *cluster_name, *node_id;
    const char *endpoint;             /* ours: "ip:port"; empty until oc_kv_members_start */
    const char *key;                  /* the digest of our TLS key */
    const char *const *catalog_nodes; /* valid, distinct and sorted */
    size_t catalog_node_count;
    unsigned catalog_replicas; /* 0 is 1, or 2 with an automatic placement */
    unsigned failover_s;       /* the delay of core/kv/member/failover.h; 0: a fixed placement */
    unsigned ttl_s;
    bool awaits_node_id; /* see oc_kv_membership_config */
    uint16_t http_port;
    /* The view, the placement, the drops, our incarnation or the result of oc_kv_members_admits
     * has changed. */
    void (*changed)(void *arg);
    /* The first registration is impossible: the node id is in use, or the placement or format
     * differs. The message names the cause. The process should exit. An etcd that cannot be reached
     * is logged and retried instead. */
    void (*failed)(void *arg, const struct oc_error *err);
    void *arg;
};

/* Starts registering. OC_E_INVALID names an etcd endpoint that cannot be used. */
int oc_kv_members_new(const struct oc_kv_members_config *cfg, struct oc_kv_members **ret,
                      struct oc_error *err);
/* Starts registering, once an endpoint that was empty has been filled in. */
void oc_kv_members_start(struct oc_kv_members *m);
/* Stops admitting, says goodbye, revokes the lease (waiting at most 3 s) and closes its
 * connections. */
void oc_kv_members_stop(struct oc_kv_members *m, void (*stopped)(void *arg), void *arg);
void oc_kv_members_free(struct oc_kv_members *m); /* after `stopped` */

/* Whether the others' drops wait for this manager now. */
bool oc_kv_members_is_awaited(const struct oc_kv_members *m);
/* Only then: says goodbye and revokes the lease, as a stop does. It calls `changed`. */
void oc_kv_members_leave(struct oc_kv_members *m);
bool oc_kv_members_has_left(const struct oc_kv_members *m); /* and the lease is revoked */
void oc_kv_members_return(struct oc_kv_members *m);         /* registers again after that */
/* Whether it is drained, and other members have yet to take its shards. */
bool oc_kv_members_awaits_successors(const struct oc_kv_members *m);

/* Whether new remote work is allowed now: we are registered and not fenced, the view is complete,
 * and less than half of the acknowledged TTL has passed. */
bool oc_kv_members_admits(const struct oc_kv_members *m);
/* Whether we admit, and these bytes are the incarnation of a member. */
bool oc_kv_members_admits_peer(const struct oc_kv_members *m, struct oc_span incarnation);
/* Whether etcd is away, or peers may still be returning from that; see core/kv/member/outage.h. */
bool oc_kv_members_in_outage(const struct oc_kv_members *m);
/* NULL while we admit; otherwise a short text for /status that says why not. */
const char *oc_kv_members_problem(const struct oc_kv_members *m);
/* Whether we have ever admitted. */
bool oc_kv_members_has_joined(const struct oc_kv_members *m);
/* Whether none of the listed catalog nodes has ever joined; see core/kv/member/listed.h. */
bool oc_kv_members_is_stray(const struct oc_kv_members *m);
/* Why the last etcd call failed; empty if it did not. */
const char *oc_kv_members_etcd_error(const struct oc_kv_members *m);

/* The results of these three are valid until control returns to the loop. */
/* Our current or last registration. Its incarnation is all zero before the first. */
const struct oc_kv_member *oc_kv_members_self(const struct oc_kv_members *m);
/* A member of the last complete view, or NULL. The view includes us. Both take constant time. */
const struct oc_kv_member *oc_kv_members_by_node(const struct oc_kv_members *m,
                                                 const char *node_id);
const struct oc_kv_member *oc_kv_members_by_incarnation(const struct oc_kv_members *m,
                                                        const struct oc_kv_uuid *incarnation);

size_t oc_kv_members_count(const struct oc_kv_members *m);
/* Walks the view in no order. Start with *at = 0. NULL at the end. */
const struct oc_kv_member *oc_kv_members_next(const struct oc_kv_members *m, size_t *at);
/* The same for the registered managers of another peer version, which are no members. */
const struct oc_kv_member *oc_kv_members_next_incompatible(const struct oc_kv_members *m,
                                                           size_t *at);

/* The newest placement that we know. */
const struct oc_kv_placement_record *oc_kv_members_placement(const struct oc_kv_members *m);
/* Starts one attempt to write a change of the placement to etcd. If that succeeds, it shows in
 * oc_kv_members_placement with the next generation. The errors are those of oc_kv_placement_begin
 * and oc_kv_membership_propose. */
int oc_kv_members_begin_change(struct oc_kv_members *m, const struct oc_kv_hosts *wanted,
                               struct oc_error *err);
/* Likewise for the switch to these hosts, if they are the next ones. Repeat it until it shows. */
void oc_kv_members_finish_change(struct oc_kv_members *m, const struct oc_kv_hosts *hosts);
/* With an automatic placement, a drained manager gives up its shards and gets no others. */
void oc_kv_members_set_drained(struct oc_kv_members *m, bool drained);
/* After that, calls `done` when other members have our shards, or cannot take them, or at the
 * deadline. */
void oc_kv_members_await_successors(struct oc_kv_members *m, uint64_t deadline_ns,
                                    void (*done)(void *arg), void *arg);
bool oc_kv_members_automatic(const struct oc_kv_members *m);           /* the placement */
bool oc_kv_members_lists_catalog_nodes(const struct oc_kv_members *m); /* in its configuration */
/* These three run core/kv/member/contact.h. */
void oc_kv_members_hear(struct oc_kv_members *m, struct oc_span incarnation);
void oc_kv_members_tick_contact(struct oc_kv_members *m, bool hosts_shards);
bool oc_kv_members_excuses(const struct oc_kv_members *m, const struct oc_kv_member *member);
/* The catalog hosts that could serve without this manager. False if there are none. */
bool oc_kv_members_successors(const struct oc_kv_members *m, struct oc_kv_hosts *ret);

/* etcd's record of drops as last seen, until control returns to the loop. True if it is current. */
bool oc_kv_members_drops(const struct oc_kv_members *m, const struct oc_kv_drop_keys **ret);
/* Whether the others' drops wait for this manager: it has joined, or has announced itself. */
bool oc_kv_members_is_known(const struct oc_kv_members *m);
/* As oc_kv_membership_write_drops. Success shows as a change. */
struct oc_kv_drop_write *oc_kv_members_write_drops(struct oc_kv_members *m);
/* The managers that have left without a goodbye, and another manager's report of one. */
const struct oc_kv_departed *oc_kv_members_departed(const struct oc_kv_members *m);
void oc_kv_members_note_departed(struct oc_kv_members *m, const struct oc_kv_member *member,
                                 uint64_t silence_ends_ns);
/* While we wait for our node id: by when a dead holder's lease should have expired. Otherwise 0. */
uint64_t oc_kv_members_predecessor_ns(const struct oc_kv_members *m);
unsigned oc_kv_members_ttl_s(const struct oc_kv_members *m);

/* Appends its metrics in Prometheus text format. */
int oc_kv_members_write_metrics(struct oc_kv_members *m, struct oc_buf *out);

#endif
