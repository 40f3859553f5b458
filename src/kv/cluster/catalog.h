/* The embedded catalog, in all three roles: it publishes this manager's inventory to the catalog
 * hosts, serves the shards that are placed here, and finds the managers that have a block. Its
 * answers are hints; the source's authorization is what protects a read. Everything runs on one
 * loop. No callback runs inside a call of this header. */
#ifndef OC_KV_CLUSTER_CATALOG_H
#define OC_KV_CLUSTER_CATALOG_H

#include "core/kv/block/store.h"
#include "core/kv/catalog/standing.h"
#include "kv/cluster/calls.h"

/* The candidates that a locate finds or skips stay cached for this long after it began. */
#define OC_KV_LOCATED_NS OC_NS_PER_S

struct oc_kv_catalog;
struct oc_kv_locate;
struct oc_kv_sync;

/* What it points to must outlive the catalog. */
struct oc_kv_catalog_config {
    struct oc_loop *loop;
    struct oc_kv_members *members;
    struct oc_kv_calls *calls;
    struct oc_kv_store *store; /* still empty; the catalog listens to its records */
    const char *node_id;
    uint64_t budget_bytes, journal_bytes; /* of each placement that is in use */
};

int oc_kv_catalog_new(const struct oc_kv_catalog_config *cfg, struct oc_kv_catalog **ret,
                      struct oc_error *err);
void oc_kv_catalog_members_changed(struct oc_kv_catalog *c);
/* Withdraws our inventory from the hosts (waiting at most 1 s) and drops its calls. Every locate
 * and sync must have ended or been cancelled. The methods keep answering. */
void oc_kv_catalog_stop(struct oc_kv_catalog *c, void (*stopped)(void *arg), void *arg);
void oc_kv_catalog_free(struct oc_kv_catalog *c); /* after `stopped` */

/* What we know about one of the current or next hosts; NULL if there was no memory for them. */
const struct oc_kv_standing *oc_kv_catalog_standing(const struct oc_kv_catalog *c,
                                                    const struct oc_kv_hosts *hosts, size_t host);

/* Whether inventories are probably still on their way to the hosts, so a miss proves nothing. */
bool oc_kv_catalog_refilling(const struct oc_kv_catalog *c);
/* The last error, if this is a current host that has taken none of our updates for 3 s; else 0. */
int oc_kv_catalog_failure(const struct oc_kv_catalog *c, const char *node_id);

/* For the peer server's method table. */
extern const struct oc_method oc_kv_catalog_methods[];
extern const size_t oc_kv_catalog_method_count;

/* An engine uses those of these blocks that the store has, and the blocks before them. Hosts
 * that are nearly full hear of it: they see no lookup for a local hit, and would drop the old
 * beginning of a prefix that is still growing. `parents` has one for each key, or none. */
void oc_kv_catalog_use(struct oc_kv_catalog *c, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, struct oc_kv_keys parents);

/* Reads the candidate cache. Returns how many candidates it wrote. Their owners are in the current
 * view, and none is this manager. */
size_t oc_kv_catalog_candidates(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                                struct oc_span hash,
                                struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]);
/* Puts a copy that its owner has reported into the candidate cache, before those that it has. */
void oc_kv_catalog_learn(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                         struct oc_span hash, const struct oc_kv_candidate *candidate);
/* Removes exactly this owner and sequence from the candidate cache. */
void oc_kv_catalog_reject(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                          struct oc_span hash, const struct oc_kv_candidate *candidate);

/* Called when a batch has been answered and others are outstanding (code OC_AGAIN), and once at
 * the end, after which the handle is invalid: 0 if every key was answered, otherwise OC_E_DEADLINE,
 * OC_E_UNAVAILABLE (a host is absent or failed) or OC_E_EXHAUSTED. It may start or cancel locates.
 */
typedef void (*oc_kv_located_fn)(void *arg, int code);

/* For discovery.c, which adds the queue and the deadline. Asks the hosts about those of `keys`
 * (copied) that have no cached candidate, or with `refresh` about all, and puts the answers into
 * the candidate cache. Shards that are placed here are read at once, without a call. Returns
 * OC_AGAIN and a handle if calls are needed; otherwise the final code, and `fn` is not called. */
int oc_kv_catalog_locate(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                         struct oc_kv_keys keys, bool refresh, oc_kv_located_fn fn, void *arg,
                         struct oc_kv_locate **ret);
/* Writes the hosts that it still waits for, and returns how many. */
size_t oc_kv_locate_hosts(const struct oc_kv_locate *locate,
                          const struct oc_kv_member *ret[OC_KV_HOSTS_MAX]);
/* `fn` is not called again. Calls already sent go on, and their answers are still cached. */
void oc_kv_locate_cancel(struct oc_kv_locate *locate);

/* Waits until the hosts show every change that the store has made so far. `fn` is called once: with
 * NULL, or with the cause: OC_E_UNAVAILABLE (we are not registered, or a host that we need is
 * absent), OC_E_EXHAUSTED (a host's budget is full) or OC_E_DEADLINE (30 s). It returns
 * OC_E_EXHAUSTED if 64 are waiting. A host that is absent or unreachable is left out if other
 * replicas of its shards confirm. */
int oc_kv_catalog_sync(struct oc_kv_catalog *c, void (*fn)(void *arg, const struct oc_error *err),
                       void *arg, struct oc_kv_sync **ret);
void oc_kv_sync_cancel(struct oc_kv_sync *sync);

/* Appends its metrics in Prometheus text format. */
int oc_kv_catalog_write_metrics(struct oc_kv_catalog *c, struct oc_buf *out);

#endif
