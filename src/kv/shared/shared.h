/* The shared tier: copies of blocks in an object cache, which outlive this manager and serve
 * others. It belongs to the control loop, which never waits for the network. Without addresses it
 * is off, and its functions do nothing. */
#ifndef OC_KV_SHARED_SHARED_H
#define OC_KV_SHARED_SHARED_H

#include "core/kv/shared/backlog.h"
#include "core/kv/shared/purge.h"
#include "core/kv/shared/root.h"
#include "io/loop.h"
#include "core/kv/request/tier.h"
#include "kv/shared/metrics.h"
#include "ocache.h"

#define OC_KV_SHARED_LANES_MAX 4u
#define OC_KV_SPARE_BUFFERS    4u

/* What it points to must outlive the tier. */
struct oc_kv_shared_config {
    struct ocache_config client; /* the addresses and credentials */
    const char *prefix;
    uint64_t pack_bytes;
    uint64_t timeout_ms, refresh_ms, flush_ms;
    unsigned lanes; /* threads that receive and send blocks */
    size_t backlog_blocks;
};

struct oc_kv_aging {
    enum { OC_KV_AGING_LOCKS, OC_KV_AGING_LOCKS_AGAIN, OC_KV_AGING_WALKS, OC_KV_AGING_DONE } step;
    bool is_calling;
    struct oc_kv_object_key cursor;
    struct oc_kv_pause pause;
};

struct oc_kv_shared {
    struct oc_kv_tier tier;
    struct oc_kv_shared_config cfg;
    struct oc_kv_store *store;
    struct oc_kv_listener used, computed;
    uint8_t *pool;
    struct oc_loop *loop;
    struct oc_metrics *metrics;
    struct oc_movers *threads; /* they connect, and copy packs */
    struct oc_timer work;
    enum { OC_KV_SHARED_SERVING, OC_KV_SHARED_FLUSHING, OC_KV_SHARED_CLOSING } phase;
    uint64_t stop_ns;
    void (*stopped)(void *arg);
    void *stopped_arg;
    /* The store's epochs have risen, and must be applied. Set it before the start. */
    void (*on_dropped)(void *arg);
    void *on_dropped_arg;
    struct oc_kv_tier *ssd; /* has the blocks that left the pool unwritten */

    /* link.c */
    struct oc_kv_shared_link *link; /* NULL until it has connected */
    struct oc_list links;           /* also those that are being opened, or have been replaced */
    bool connecting, stale;         /* stale: the credentials have changed */
    uint64_t connect_ns;            /* of the next attempt */

    /* shared.c */
    struct oc_kv_root root;
    bool polling, settled; /* settled: the first attempt to read the root has ended */
    bool withheld;         /* its owner does not know the cluster's drops yet, so nothing is read */
    unsigned puts;         /* of the root, in a row */
    uint64_t poll_ns;
    bool outage;                             /* it has been logged */
    struct oc_error read_error, write_error; /* the last ones; code 0 after a success */

    struct oc_kv_aging aging;

    /* layout.c */
    struct oc_list layout_reads;

    /* purge.c */
    struct oc_kv_purge purge;
    uint64_t purge_version;     /* of the store's epochs, when the last pass began */
    size_t older_writes;        /* that began before that, and are under way */
    uint64_t inventory_version; /* likewise, for the last that took an inventory */
    bool wants_inventory;
    bool purging; /* a call is under way */
    struct oc_kv_pause purge_pause;
    struct oc_error purge_error; /* of the last call */

    /* read.c */
    struct oc_list lookups; /* that have not been sent */
    size_t lookups_sent, waiting_keys;
    struct oc_list fetches, starved; /* starved: waiters for a fetch of their own */
    size_t fetch_count;
    uint64_t fetching_bytes;
    _Atomic uint64_t progress_ns; /* when any fetch last received bytes */

    /* write.c */
    struct oc_kv_backlog backlog;
    struct oc_kv_pause write_pause;
    size_t checking_blocks, writing_blocks, write_count;
    uint64_t writing_bytes;
    bool copying;
    struct oc_kv_tier_waiter load; /* of the next pack from SSD */
    bool loading;
    unsigned load_waits;
    uint8_t *buffers[OC_KV_SPARE_BUFFERS];
    size_t buffer_count;
};

/* Checks the addresses and the credentials' files, and connects to nobody. `s` must be zeroed.
 * Close it even after a failure. */
int oc_kv_shared_open(struct oc_kv_shared *s, const struct oc_kv_shared_config *cfg,
                      struct oc_kv_store *store, uint8_t *pool, struct oc_error *err);
void oc_kv_shared_start(struct oc_kv_shared *s, struct oc_loop *loop);
/* Writes what is queued for up to `flush_ms`, and then ends its calls. Nobody may be waiting for a
 * read. */
void oc_kv_shared_stop(struct oc_kv_shared *s, void (*stopped)(void *arg), void *arg);
void oc_kv_shared_close(struct oc_kv_shared *s); /* after the loop has stopped */

/* Connects again, with what the credentials' files now hold. */
void oc_kv_shared_reload(struct oc_kv_shared *s);
/* The store's epochs have changed, so the root is brought up to date at once. */
void oc_kv_shared_epochs_changed(struct oc_kv_shared *s);

/* Reads the layout of a namespace, which then exists in the store during `wake`, unless w->miss
 * says why not. True if it waits. */
bool oc_kv_shared_open_namespace(struct oc_kv_shared *s, const struct oc_kv_digest *name,
                                 struct oc_kv_tier_waiter *w);

/* Whether the objects of every drop that this manager knows have been deleted. */
bool oc_kv_shared_is_purged(const struct oc_kv_shared *s);

/* The pass that has taken an inventory since the last drop. Until one has, this asks for one and
 * returns NULL. The tier must be on. */
const struct oc_kv_purge *oc_kv_shared_inventory(struct oc_kv_shared *s);

/* Why queries skip it now, or NULL. */
const char *oc_kv_shared_problem(const struct oc_kv_shared *s);

static inline bool oc_kv_shared_on(const struct oc_kv_shared *s) {
    return s->tier.ops != NULL;
}

/* Whether it has ever read the drops in the root, or is off. */
static inline bool oc_kv_shared_informed(const struct oc_kv_shared *s) {
    return !oc_kv_shared_on(s) || s->root.generation != 0;
}

/* Whether a drop with this version of the epochs may be confirmed. See root.h. */
static inline bool oc_kv_shared_holds(const struct oc_kv_shared *s, uint64_t epochs_version) {
    return !oc_kv_shared_on(s) || s->root.held_version >= epochs_version;
}

static inline size_t oc_kv_shared_pending(const struct oc_kv_shared *s) {
    return s->backlog.growing_blocks + s->backlog.count + s->backlog.absent_count +
           s->checking_blocks + s->writing_blocks;
}

#endif
