/* Copies blocks between the pool and an engine's memory. A save computes each slot's CRC32C
 * on the way, and a restore verifies it. Large copies run on several I/O threads. */
#ifndef OC_KV_DEVICE_COPY_H
#define OC_KV_DEVICE_COPY_H

#include <stdatomic.h>

#include "core/kv/request/item.h"
#include "core/kv/request/load_order.h"
#include "kv/device/checks.h"
#include "kv/device/region.h"

#define OC_KV_COPY_THREADS_MAX 64u
/* The most threads that work on one copy. */
#define OC_KV_COPY_JOBS_MAX 16u

struct oc_kv_copier {
    struct oc_loop *loop;
    struct oc_movers *threads;
    unsigned thread_count;
    uint8_t *pool;
    struct oc_kv_checks checks;
};

/* The part of block id `i` is at `offset + i * stride` in the region. */
struct oc_kv_piece {
    struct oc_kv_region *region;
    uint64_t offset, bytes, stride;
};

/* The engine's side of a copy. The pieces fill the slots exactly and lie within their regions. */
struct oc_kv_target {
    const struct oc_kv_piece *pieces;
    size_t piece_count;
    uint32_t first_slot, slot_count;
    struct oc_kv_gpu *gpu;     /* of every piece; NULL: host memory */
    bool no_batch;             /* the engine asks to avoid the driver's batch call */
    _Atomic uint32_t *writers; /* as in struct oc_kv_channel */
    uint32_t *checksums;       /* NULL, or one for each item: the engine verifies the restore */
    /* A long restore takes several copies. When it began, and what follows this copy. */
    uint64_t began_us, later_blocks;
};

struct oc_kv_copy_job {
    struct oc_job job;
    struct oc_kv_copy *copy;
    struct oc_list link; /* among its GPU's waiting saves, or its load's waiting jobs */
    unsigned batches;    /* of its last run on a GPU */
};

struct oc_kv_copy {
    struct oc_kv_copier *copier;
    bool save;
    struct oc_kv_target target;
    struct oc_kv_item *items;
    size_t item_count;
    void (*done)(struct oc_kv_copy *copy); /* on the loop, possibly inside oc_kv_copy_start */
    /* The engine revoked the channel: nothing that was read from it can be trusted. */
    bool revoked;
    _Atomic bool failed; /* the GPU's driver failed, as `error` says */
    struct oc_error error;
    _Atomic uint64_t verified_bytes; /* that this restore has read for checksums */

    _Atomic size_t next;
    bool streaming;
    uint64_t bytes;
    struct oc_kv_ordered_load load; /* of a restore to a GPU */
    struct oc_list waiting_jobs;    /* likewise */
    unsigned job_count, running;
    struct oc_kv_copy_job jobs[OC_KV_COPY_JOBS_MAX];
};

/* Copies the items that are due. `bytes` is their total. */
void oc_kv_copy_start(struct oc_kv_copy *copy, uint64_t bytes);

#endif
