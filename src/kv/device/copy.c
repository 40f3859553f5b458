/* The threads of a copy take blocks from a shared counter. Each gives its thread back after a
 * quantum, so that one long copy does not hold up the others. */
#include "kv/device/copy.h"

#include "base/stream_copy.h"
#include "kv/channel/channel.h"
#include "kv/device/gpu_copy.h"

/* Up to this size, copying on the loop is faster than waking a thread. */
#define INLINE_BYTES  (UINT64_C(256) << 10)
#define STREAM_BYTES  (UINT64_C(64) << 10)
#define JOB_BYTES_MIN (UINT64_C(1) << 20)
#define QUANTUM_BYTES (UINT64_C(32) << 20)
/* The most that is written to an engine's memory between two looks at the revocation flag. */
#define STEP_BYTES (UINT64_C(4) << 20)

static bool is_revoked(const struct oc_kv_copy *c) {
    return (atomic_load(c->target.writers) & OC_KV_REVOKED) != 0;
}

static uint32_t move(const struct oc_kv_copy *c, uint32_t crc, uint8_t *to, const uint8_t *from,
                     size_t len) {
    return c->streaming ? oc_stream_copy_crc32c(crc, to, from, len)
                        : oc_crc32c_copy(crc, to, from, len);
}

/* False if the channel is revoked. */
static bool copy_piece(const struct oc_kv_copy *c, uint8_t *pool, uint8_t *engine, uint64_t bytes,
                       uint32_t *crc) {
    if (c->save) {
        *crc = move(c, *crc, pool, engine, bytes);
        return !is_revoked(c);
    }
    bool allowed = true;
    for (uint64_t at = 0; at < bytes && allowed; at += STEP_BYTES) {
        allowed = (atomic_fetch_add(c->target.writers, 1) & OC_KV_REVOKED) == 0;
        if (allowed) {
            *crc = move(c, *crc, engine + at, pool + at,
                        bytes - at < STEP_BYTES ? bytes - at : STEP_BYTES);
        }
        atomic_fetch_sub(c->target.writers, 1);
    }
    return allowed;
}

/* Returns the bytes that it moved. */
static uint64_t copy_item(const struct oc_kv_copy *c, struct oc_kv_item *item) {
    struct oc_kv_block *b = item->block;
    const uint64_t *offsets = b->ns->slot_offsets;
    uint32_t slot = c->target.first_slot, crc = 0;
    uint64_t at = offsets[slot];

    for (size_t i = 0; i < c->target.piece_count; i++) {
        const struct oc_kv_piece *p = &c->target.pieces[i];

        if (!copy_piece(c, c->copier->pool + b->extent.offset + at,
                        p->region->shm.base + p->offset + item->id * p->stride, p->bytes, &crc)) {
            return 0;
        }
        at += p->bytes;
        if (at < offsets[slot + 1]) {
            continue;
        }
        if (c->save) {
            b->crcs[slot] = crc;
        } else if (b->crcs[slot] != crc) {
            item->state = OC_KV_ITEM_CORRUPT;
            return 0;
        }
        slot++;
        crc = 0;
    }
    item->state = OC_KV_ITEM_COPIED;
    return at - offsets[c->target.first_slot];
}

static void copy_items(struct oc_kv_copy *c, uint64_t limit_bytes) {
    for (uint64_t bytes = 0; bytes < limit_bytes;) {
        size_t i = atomic_fetch_add(&c->next, 1);

        if (i >= c->item_count) {
            return;
        }
        if (c->items[i].state == OC_KV_ITEM_DUE) {
            bytes += copy_item(c, &c->items[i]);
        }
    }
}

static void finish(struct oc_kv_copy *c) {
    c->revoked = is_revoked(c);
    c->done(c);
}

static void run_job(struct oc_job *job) {
    struct oc_kv_copy *c = OC_CONTAINER(job, struct oc_kv_copy_job, job)->copy;

    if (c->target.gpu != NULL) {
        oc_kv_gpu_copy_batch(c);
    } else {
        copy_items(c, QUANTUM_BYTES);
    }
}

static bool submit(const struct oc_kv_copy *c, struct oc_job *job) {
    struct oc_movers *threads = c->target.gpu != NULL ? c->target.gpu->threads : c->copier->threads;

    return oc_movers_submit(threads, c->copier->loop, job) == 0;
}

static void job_done(struct oc_job *job) {
    struct oc_kv_copy *c = OC_CONTAINER(job, struct oc_kv_copy_job, job)->copy;

    if (atomic_load(&c->next) < c->item_count && submit(c, job)) {
        return;
    }
    if (--c->running == 0) {
        finish(c);
    }
}

void oc_kv_copy_start(struct oc_kv_copy *c, uint64_t bytes) {
    bool gpu = c->target.gpu != NULL;
    unsigned threads = gpu ? OC_KV_GPU_THREADS : c->copier->thread_count;
    uint64_t job_bytes = gpu ? OC_KV_GPU_BATCH_BYTES : JOB_BYTES_MIN;

    c->streaming = bytes >= STREAM_BYTES;
    if (bytes <= (gpu ? 0 : INLINE_BYTES)) {
        copy_items(c, UINT64_MAX);
        finish(c);
        return;
    }
    for (size_t i = 0; i < threads && i < c->item_count && (i == 0 || (i + 1) * job_bytes <= bytes);
         i++) {
        c->jobs[i] = (struct oc_kv_copy_job){{.run = run_job, .done = job_done}, c};
        c->running += submit(c, &c->jobs[i].job);
    }
    if (c->running == 0) {
        finish(c); /* the queue is full: every item is still due */
    }
}
