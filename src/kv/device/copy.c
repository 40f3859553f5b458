/* The threads of a copy take blocks from a shared counter. Each gives its thread back after a
 * quantum, so that one long copy does not hold up the others. On a GPU, the control loop decides
 * whose job runs next. */
#include "kv/device/copy.h"

#include "base/minmax.h"
#include "base/stream_copy.h"
#include "kv/channel/channel.h"
#include "kv/device/gpu_copy.h"

/* Up to this size, copying on the loop is faster than waking a thread. */
#define INLINE_BYTES  (UINT64_C(256) << 10)
#define STREAM_BYTES  (UINT64_C(64) << 10)
#define JOB_BYTES_MIN (UINT64_C(1) << 20)
#define QUANTUM_BYTES (UINT64_C(32) << 20)
/* A GPU's load runs so many batches in one job, unless another job waits. Eight full links would
 * otherwise wake the control loop 50,000 times a second. */
#define LOAD_BATCHES 8u
/* The most that is written to an engine's memory between two looks at the revocation flag. */
#define STEP_BYTES (UINT64_C(4) << 20)

static bool is_revoked(const struct oc_kv_copy *c) {
    return (atomic_load(c->target.writers) & OC_KV_REVOKED) != 0;
}

/* `crc` is NULL if no checksum is wanted. */
static void move(const struct oc_kv_copy *c, uint32_t *crc, uint8_t *to, const uint8_t *from,
                 size_t len) {
    if (crc != NULL && c->streaming) {
        *crc = oc_stream_copy_crc32c(*crc, to, from, len);
    } else if (crc != NULL) {
        *crc = oc_crc32c_copy(*crc, to, from, len);
    } else if (c->streaming) {
        oc_stream_copy(to, from, len);
    } else {
        memcpy(to, from, len);
    }
}

/* False if the channel is revoked. */
static bool copy_piece(const struct oc_kv_copy *c, uint8_t *pool, uint8_t *engine, uint64_t bytes,
                       uint32_t *crc) {
    if (c->save) {
        move(c, crc, pool, engine, bytes);
        return !is_revoked(c);
    }
    bool allowed = true;
    for (uint64_t at = 0; at < bytes && allowed; at += STEP_BYTES) {
        allowed = (atomic_fetch_add(c->target.writers, 1) & OC_KV_REVOKED) == 0;
        if (allowed) {
            move(c, crc, engine + at, pool + at, bytes - at < STEP_BYTES ? bytes - at : STEP_BYTES);
        }
        atomic_fetch_sub(c->target.writers, 1);
    }
    return allowed;
}

/* Returns the bytes that it moved. */
static uint64_t copy_item(struct oc_kv_copy *c, struct oc_kv_item *item) {
    struct oc_kv_block *b = item->block;
    const uint64_t *offsets = b->ns->slot_offsets;
    uint32_t slot = c->target.first_slot, crc = 0;
    uint64_t at = offsets[slot];
    bool unverified = !c->save && item->unverified;

    for (size_t i = 0; i < c->target.piece_count; i++) {
        const struct oc_kv_piece *p = &c->target.pieces[i];
        bool skips = oc_kv_item_skips(item, slot);

        if (!skips && !copy_piece(c, c->copier->pool + b->extent.offset + at,
                                  p->region->shm.base + p->offset + item->id * p->stride, p->bytes,
                                  unverified ? NULL : &crc)) {
            return 0;
        }
        at += p->bytes;
        if (at < offsets[slot + 1]) {
            continue;
        }
        if (c->save && !skips) {
            oc_kv_block_set_crc(b, slot, crc);
        } else if (!c->save && !unverified && b->crcs[slot] != crc) {
            item->state = OC_KV_ITEM_CORRUPT;
            return 0;
        }
        slot++;
        crc = 0;
    }
    item->state = OC_KV_ITEM_COPIED;
    uint64_t bytes = at - offsets[c->target.first_slot];
    if (!c->save && !unverified) {
        atomic_fetch_add_explicit(&c->verified_bytes, bytes, memory_order_relaxed);
    }
    return bytes;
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

/* A copy to host memory verifies the bytes as it moves them, so it has no check to share. */
static void plan_checks(struct oc_kv_copy *c) {
    struct oc_kv_checks *checks = &c->copier->checks;
    uint64_t now_ns = oc_mono_ns();

    for (struct oc_kv_item *item = c->items; item < c->items + c->item_count; item++) {
        const struct oc_kv_slot_range slots = {item->block, c->target.first_slot,
                                               c->target.slot_count};

        item->unverified = !oc_kv_checks_sample(checks, item->block, now_ns);
        if (c->target.checksums != NULL) {
            uint32_t checksum = item->unverified ? 0 : oc_kv_range_checksum(slots);

            c->target.checksums[item - c->items] = checksum;
            if (checksum != 0) { /* the engine takes 0 for a block that it need not verify */
                item->unverified = true;
            }
        }
        if (item->unverified || c->target.gpu == NULL) {
            continue;
        }
        item->check = oc_kv_check_join(checks, slots);
        if (item->check == NULL) {
            item->state = OC_KV_ITEM_SKIP; /* a miss */
        }
    }
}

static void finish(struct oc_kv_copy *c) {
    for (size_t i = 0; !c->save && i < c->item_count; i++) {
        if (c->items[i].check != NULL) {
            oc_kv_check_leave(&c->copier->checks, OC_TAKE(c->items[i].check));
        }
    }
    c->revoked = is_revoked(c);
    c->done(c);
}

static bool keeps_thread(const struct oc_kv_copy_job *j) {
    const struct oc_kv_copy *c = j->copy;
    struct oc_movers_stats threads;

    if (c->save || j->batches == LOAD_BATCHES || atomic_load(&c->next) >= c->item_count) {
        return false;
    }
    oc_movers_stats(c->target.gpu->threads, &threads);
    return threads.queued == 0;
}

static void run_job(struct oc_job *job) {
    struct oc_kv_copy_job *j = OC_CONTAINER(job, struct oc_kv_copy_job, job);

    if (j->copy->target.gpu == NULL) {
        copy_items(j->copy, QUANTUM_BYTES);
        return;
    }
    j->batches = 0;
    do {
        oc_kv_gpu_copy_batch(j->copy);
        j->batches++;
    } while (keeps_thread(j));
}

static bool submit_to_gpu(struct oc_kv_copy_job *j) {
    const struct oc_kv_copy *c = j->copy;

    if (oc_movers_submit(c->target.gpu->threads, c->copier->loop, &j->job) != 0) {
        return false;
    }
    oc_kv_priority_begin(&c->target.gpu->priority, c->save);
    return true;
}

/* False if the queue is full. A GPU's job waits for admit_jobs. */
static bool submit(struct oc_kv_copy_job *j) {
    struct oc_kv_copy *c = j->copy;

    if (c->target.gpu == NULL) {
        return oc_movers_submit(c->copier->threads, c->copier->loop, &j->job) == 0;
    }
    if (c->save) {
        oc_list_push_back(&c->target.gpu->waiting_saves, &j->link);
    } else {
        oc_list_push_back(&c->waiting_jobs, &j->link);
        c->load.waiting_jobs++;
    }
    return true;
}

/* The copy's waiting jobs end with this one: they would find no item, or no room in the queue. */
static void end_job(struct oc_kv_copy *c) {
    for (struct oc_kv_copy_job *j = c->jobs; j < c->jobs + c->job_count; j++) {
        if (!oc_list_empty(&j->link)) {
            oc_list_remove(&j->link);
            c->running--;
        }
    }
    c->load.waiting_jobs = 0;
    if (--c->running == 0) {
        oc_list_remove(&c->load.link);
        finish(c);
    }
}

static void admit_saves(struct oc_kv_gpu *gpu) {
    while (!oc_list_empty(&gpu->waiting_saves) &&
           oc_kv_priority_admits_save(&gpu->priority, gpu->thread_count)) {
        struct oc_kv_copy_job *j =
            OC_CONTAINER(oc_list_pop_front(&gpu->waiting_saves), struct oc_kv_copy_job, link);

        if (!submit_to_gpu(j)) {
            end_job(j->copy);
        }
    }
}

static void admit_jobs(struct oc_kv_gpu *gpu) {
    struct oc_kv_ordered_load *load;

    while ((load = oc_kv_load_order_next(&gpu->loads, gpu->thread_count)) != NULL) {
        struct oc_kv_copy *c = OC_CONTAINER(load, struct oc_kv_copy, load);
        struct oc_kv_copy_job *j =
            OC_CONTAINER(oc_list_pop_front(&c->waiting_jobs), struct oc_kv_copy_job, link);

        load->waiting_jobs--;
        if (submit_to_gpu(j)) {
            load->running_jobs++;
        } else {
            end_job(c);
        }
    }
    admit_saves(gpu);
}

/* Of the whole restore, if so many items of this copy are left. */
static uint64_t bytes_left(const struct oc_kv_copy *c, uint64_t items) {
    uint64_t bytes;

    OC_CHECK(c->item_count > 0);
    if (!oc_mul_ok(c->bytes / c->item_count, items + c->target.later_blocks, &bytes)) {
        return UINT64_MAX;
    }
    return bytes;
}

static void job_done(struct oc_job *job) {
    struct oc_kv_copy_job *j = OC_CONTAINER(job, struct oc_kv_copy_job, job);
    struct oc_kv_copy *c = j->copy;
    struct oc_kv_gpu *gpu = c->target.gpu;

    if (gpu != NULL) {
        oc_kv_priority_end(&gpu->priority, c->save, j->batches);
    }
    uint64_t left = c->item_count - oc_min(atomic_load(&c->next), c->item_count);
    if (gpu != NULL && !c->save) {
        c->load.running_jobs--;
        c->load.left_bytes = bytes_left(c, left);
    }
    if (left == 0 || !submit(j)) {
        end_job(c);
    }
    if (gpu != NULL) {
        admit_jobs(gpu);
    }
}

static unsigned jobs_for(const struct oc_kv_copy *c, uint64_t bytes) {
    uint64_t jobs = oc_min(c->item_count, OC_KV_COPY_JOBS_MAX);
    uint64_t threads = c->copier->thread_count, job_bytes = JOB_BYTES_MIN;

    if (c->target.gpu != NULL) {
        threads = c->target.gpu->thread_count;
        job_bytes = oc_kv_gpu_batch_bytes(&c->target);
    }
    return (unsigned)oc_min(oc_min(jobs, threads), oc_max(bytes / job_bytes, 1));
}

void oc_kv_copy_start(struct oc_kv_copy *c, uint64_t bytes) {
    struct oc_kv_gpu *gpu = c->target.gpu;

    if (!c->save) {
        plan_checks(c);
    }
    c->streaming = bytes >= STREAM_BYTES;
    if (bytes == 0 || (gpu == NULL && bytes <= INLINE_BYTES)) {
        copy_items(c, UINT64_MAX);
        finish(c);
        return;
    }
    c->bytes = bytes;
    oc_list_init(&c->waiting_jobs);
    oc_list_init(&c->load.link);
    if (gpu != NULL && !c->save) {
        c->load.began_us = c->target.began_us;
        c->load.left_bytes = bytes_left(c, c->item_count);
        oc_kv_load_order_add(&gpu->loads, &c->load, bytes);
    }
    c->job_count = jobs_for(c, bytes);
    for (struct oc_kv_copy_job *j = c->jobs; j < c->jobs + c->job_count; j++) {
        *j = (struct oc_kv_copy_job){.job = {.run = run_job, .done = job_done}, .copy = c};
        oc_list_init(&j->link);
        if (submit(j)) {
            c->running++;
        }
    }
    if (c->running == 0) {
        finish(c); /* the queue is full: every item is still due */
    } else if (gpu != NULL) {
        admit_jobs(gpu);
    }
}
