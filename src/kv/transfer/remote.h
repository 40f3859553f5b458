/* Other managers as a source of blocks for a query: discovery, the choice of a peer, and the limit
 * on how long the caller waits. Every failure ends as a miss with a counted reason. */
#ifndef OC_KV_TRANSFER_REMOTE_H
#define OC_KV_TRANSFER_REMOTE_H

#include "kv/transfer/fetch.h"

/* The caller's wait ends after 200 ms without progress. Counting ticks, not time, keeps a pause of
 * this process from being blamed on the peer. */
#define OC_KV_TICK_MS   25u
#define OC_KV_TICKS_MAX 8u

/* One query's dealings with peers. */
struct oc_kv_remote {
    struct oc_kv_fetcher *fetcher;
    void (*wake)(struct oc_kv_remote *r);
    enum oc_kv_miss miss; /* the last failure */

    struct oc_timer watchdog;
    unsigned idle_ticks;
    uint64_t progress;
    struct oc_kv_locate *locate;
    uint64_t located_ns;
    size_t unlocated; /* how many hashes at the end of the query have not been looked up */
    struct oc_kv_fetch *fetch;
    struct oc_kv_fetch_waiter waiter;
    bool own;                /* this query started the fetch that it waits for */
    struct oc_kv_uuid owner; /* of its last plan */
    size_t ahead;            /* how many hashes are left where its early fetch begins */
    struct oc_kv_choice choice;
    uint64_t deadline_ns;
};

void oc_kv_remote_init(struct oc_kv_remote *r, struct oc_kv_fetcher *fetcher,
                       void (*wake)(struct oc_kv_remote *r));
/* Stops waiting. Lookups and fetches go on in the background. */
void oc_kv_remote_done(struct oc_kv_remote *r);

/* `keys` are the rest of the query, and the first of them is not in the local pool. These two
 * return true if they wait; `wake` is then called later, and the caller asks again. */

/* Writes how many of the leading keys are here or at a peer. */
bool oc_kv_remote_lookup(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                         struct oc_kv_keys keys, size_t *ret_count);
/* Brings leading keys into the pool. Together with the other running fetches it takes at most
 * `max_blocks`. False: the first key is a miss. */
bool oc_kv_remote_fetch(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks);

#endif
