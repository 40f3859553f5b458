/* The SSD tier. It belongs to the control loop, which never waits for a disk: each directory has
 * its own I/O threads. Without directories it is off. */
#ifndef OC_KV_SSD_SSD_H
#define OC_KV_SSD_SSD_H

#include "io/loop.h"
#include "core/kv/request/tier.h"
#include "core/kv/ssd/index.h"
#include "kv/ssd/metrics.h"

#define OC_KV_SSD_PATHS_MAX 64u

enum oc_kv_ssd_backend { OC_KV_SSD_AUTO, OC_KV_SSD_URING, OC_KV_SSD_THREADS };

/* The paths must outlive the tier. The limits apply to each directory. */
struct oc_kv_ssd_config {
    const char *const *paths;
    size_t path_count;
    uint64_t capacity_bytes; /* of all directories together */
    unsigned free_percent;   /* of each file system, which stays free */
    /* No directory fails the start, and drops do not wait for one that is left out. The owner's
     * own record of drops covers those. */
    bool starts_without_paths;
    enum oc_kv_write_policy policy;
    enum oc_kv_ssd_backend backend;
    uint64_t write_batch_bytes;
    unsigned write_depth, read_depth; /* requests of one batch that are under way */
    unsigned read_batches;            /* that are under way */
    uint64_t read_timeout_ms;
};

/* For a directory that returns while the manager runs. */
struct oc_kv_ssd_drops {
    void (*learn)(void *arg, const struct oc_kv_epochs *recorded); /* merges and applies them */
    bool (*are_known)(void *arg); /* whether the store's epochs have every confirmed drop */
    void *arg;
    bool are_in_etcd; /* so they outlast a container that never got its directories */
};

struct oc_kv_ssd {
    struct oc_kv_tier tier;
    struct oc_kv_ssd_config cfg;
    struct oc_kv_ssd_drops drops; /* until it is set, no directory returns */
    struct oc_kv_store *store;
    struct oc_kv_ssd_index index;
    uint8_t *pool;
    struct oc_loop *loop;
    struct oc_metrics *metrics;
    struct oc_kv_path *paths;
    size_t path_count, next_path;
    struct oc_timer work, watchdog;
    uint64_t reading_blocks;
    uint64_t read_blocks; /* so far, verified or not */
    uint64_t stop_ns;     /* 0, or when writing ends */
    void (*stopped)(void *arg);
    void *stopped_arg;
};

/* Locks the directories and recovers their blocks into the empty store. It blocks, so call it
 * before the loop runs. `ssd` must be zeroed. Close it even after a failure. */
int oc_kv_ssd_open(struct oc_kv_ssd *ssd, const struct oc_kv_ssd_config *cfg,
                   struct oc_kv_store *store, uint8_t *pool, struct oc_error *err);
/* Whether this directory is out of use, or fails or hangs now. `why` may be NULL. */
bool oc_kv_ssd_path_fails(const struct oc_kv_ssd *ssd, size_t path, struct oc_error *why);
/* On the loop, once the store has its listeners. */
void oc_kv_ssd_start(struct oc_kv_ssd *ssd, struct oc_loop *loop);
/* Whether every directory has erased and synced the blocks of all drops that the store knows. */
bool oc_kv_ssd_is_erased(const struct oc_kv_ssd *ssd);
/* Whether no write and no cleaning is due or under way. */
bool oc_kv_ssd_is_flushed(const struct oc_kv_ssd *ssd);
/* Writes what is queued for up to 5 s, and calls `stopped` when no I/O is under way. With a stalled
 * disk that never happens. Nobody may be waiting for a read. */
void oc_kv_ssd_stop(struct oc_kv_ssd *ssd, void (*stopped)(void *arg), void *arg);
void oc_kv_ssd_close(struct oc_kv_ssd *ssd); /* after the loop has stopped */

#endif
