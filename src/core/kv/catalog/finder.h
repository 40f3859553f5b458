/* Plans the LocateBlocks calls of cold lookups. It groups the keys of a locate by host into
 * batches, lets identical batches share one call, and decides which call starts or is given up.
 *
 * At most four hosts have calls outstanding. A batch ends three seconds after it was made, sent or
 * not. If all four hosts are silent while one that answered last time waits, one of them is given
 * up early. Each host has its own part of the memory limit, so a hung host fills only its own.
 *
 * A key goes to the best host that has its shard; see standing.h. If that call fails or takes 50
 * ms, the keys also go to the next best, and the first answer counts. */
#ifndef OC_CORE_KV_CATALOG_FINDER_H
#define OC_CORE_KV_CATALOG_FINDER_H

#include "base/clock.h"
#include "base/list.h"
#include "base/map.h"
#include "core/kv/catalog/standing.h"

#define OC_KV_FINDER_BYTES       (16u << 20)
#define OC_KV_FINDER_HOSTS       4u
#define OC_KV_FINDER_HOST_CALLS  8u
#define OC_KV_FINDER_DEADLINE_NS (3 * OC_NS_PER_S)
#define OC_KV_FINDER_SILENCE_NS  (100 * OC_NS_PER_MS)
#define OC_KV_FINDER_HEDGE_NS    (50 * OC_NS_PER_MS)

struct oc_kv_locate;

enum oc_kv_batch_state { OC_KV_BATCH_QUEUED, OC_KV_BATCH_SENT, OC_KV_BATCH_ENDING };

struct oc_kv_batch {
    struct oc_kv_finder *finder;
    struct oc_list link;    /* in its host's `queued` or `sent` */
    struct oc_list waiters; /* the locates that need it */
    enum oc_kv_batch_state state;
    unsigned host;
    unsigned shards; /* the set that its keys are in */
    uint64_t deadline_ns, sent_ns;
    bool hedged; /* its locates have tried other hosts */
    size_t bytes;
    void *call; /* the driver's */
    struct oc_kv_digest ns;
    struct oc_kv_keys keys;
    uint64_t ids[]; /* one for each key; the lengths and hashes follow */
};

struct oc_kv_finder_host {
    struct oc_list queued, sent; /* oldest first */
    struct oc_map batches;       /* by their ids */
    unsigned calls;
    size_t bytes;
    uint64_t turn;     /* hosts start in the order of this number */
    uint64_t heard_ns; /* its last answer, or the start of its first call */
    bool hung;         /* its last call ran out of time */
};

struct oc_kv_finder {
    const struct oc_kv_placement *placement;
    struct oc_kv_finder_host hosts[OC_KV_HOSTS_MAX];
    struct oc_kv_standings standings;
    size_t host_limit_bytes;
    uint64_t turns;
    uint64_t coalesced; /* batches that shared another's call */
    uint64_t failovers; /* times that the keys of a batch went to other hosts */
};

void oc_kv_finder_init(struct oc_kv_finder *f, const struct oc_kv_placement *placement,
                       uint64_t seed);
void oc_kv_finder_done(struct oc_kv_finder *f); /* every batch must have ended */

struct oc_kv_lookup {
    const struct oc_kv_digest *ns;
    struct oc_kv_keys keys;
    /* Asked for each key: OC_AGAIN if its host must be asked, 0 if that is not needed, or an error
     * if it is not possible. */
    int (*triage)(void *arg, uint64_t id);
    void *triage_arg;
    /* Called with OC_AGAIN when a batch is answered and others are outstanding, and at the end with
     * 0 or the first error. It may start and cancel locates. */
    void (*fn)(void *arg, int code);
    void *arg;
};

/* Returns OC_AGAIN and a handle if calls are needed. Otherwise it returns the final code. */
int oc_kv_finder_locate(struct oc_kv_finder *f, const struct oc_kv_lookup *lookup, uint64_t now_ns,
                        struct oc_kv_locate **ret);
/* The set of hosts that it still waits for, and their finder. */
unsigned oc_kv_finder_awaited(const struct oc_kv_locate *locate, struct oc_kv_finder **ret_finder);
/* Drops the batches that are not sent and that no other locate needs. */
void oc_kv_finder_cancel(struct oc_kv_locate *locate);

/* The next batch to send, or NULL. */
struct oc_kv_batch *oc_kv_finder_next(struct oc_kv_finder *f, uint64_t now_ns);
/* The batch to give up first, and when; NULL if there is none. Ask after sending all that can be
 * sent. */
struct oc_kv_batch *oc_kv_finder_expiring(struct oc_kv_finder *f, uint64_t *ret_due_ns);
/* Sends the keys of slow calls to other hosts as well. Returns when to call it again, or
 * UINT64_MAX. Call it after sending all that can be sent; it may queue more. */
uint64_t oc_kv_finder_hedge(struct oc_kv_finder *f, uint64_t now_ns);
/* Some batch of this host, or NULL. */
struct oc_kv_batch *oc_kv_finder_any(struct oc_kv_finder *f, unsigned host);
/* Ends a batch, calls back its locates and frees it. */
void oc_kv_batch_end(struct oc_kv_batch *b, int code, uint64_t now_ns);

#endif
