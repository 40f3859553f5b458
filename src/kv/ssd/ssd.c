/* Start, stop and writes. Each directory makes one write at a time, and whichever is free takes the
 * next blocks, so a slow directory gets fewer and a failing one none. */
#include <errno.h>
#include <stdlib.h>

#include "base/minmax.h"
#include "base/log.h"
#include "core/kv/ssd/quorum.h"
#include "kv/ssd/path.h"

#define PAUSE_MS           1000u /* after a failed write, and between looks at the free space */
#define CHECK_MS           5000u /* between looks for the state file of an idle directory */
#define STOP_FLUSH_NS      (5 * OC_NS_PER_S)
#define STALLED_WRITE_NS   (30 * OC_NS_PER_S)
#define READ_BATCH_BYTES   (UINT64_C(16) << 20)
#define CAPACITY_BYTES_MIN (UINT64_C(1) << 20)
#define SPARE_READERS      2u /* which take over at the disk while others verify */
/* The clock is saved in each such part of the maximum age, but not more often than this. */
#define CLOCK_PART  64u
#define CLOCK_S_MIN 60u
/* Writes pin at most this part of the pool, so a stalled disk cannot stop the saves. */
#define POOL_PART 8u

static void wake_in(struct oc_kv_ssd *ssd, uint64_t timeout_ms) {
    (void)OC_COUNT(oc_timer_start(&ssd->work, timeout_ms, 0) == 0);
}

void oc_kv_ssd_wake(void *ssd) {
    wake_in(ssd, 0);
}

void oc_kv_path_count_fallbacks(const struct oc_kv_path *p, const struct oc_kv_ring *ring) {
    if (ring == NULL) {
        oc_kv_count(p->ssd->metrics, OC_KV_S_FALLBACKS, OC_KV_NO_URING, 1);
    }
    if (atomic_load(&p->files.buffered)) {
        oc_kv_count(p->ssd->metrics, OC_KV_S_FALLBACKS, OC_KV_NO_DIRECT_IO, 1);
    }
}

/* ---- capacity ---- */

static void set_capacity(struct oc_kv_path *p, uint64_t available_bytes) {
    bool was_limited = p->volume.capacity < p->capacity_bytes;
    uint64_t bytes = oc_min(p->capacity_bytes, available_bytes);

    p->volume.capacity = bytes > CAPACITY_BYTES_MIN ? bytes : CAPACITY_BYTES_MIN;
    if (!was_limited && p->volume.capacity < p->capacity_bytes) {
        oc_log(OC_LOG_WARN,
               "the file system has less free space than --ssd-cache-capacity; the SSD cache "
               "grows when there is more",
               OC_F_STR("path", p->files.path), OC_F_U64("capacity_bytes", p->volume.capacity),
               OC_F_U64("configured_bytes", p->capacity_bytes));
    }
}

/* Directories on one file system may each grow to an equal part of it, and keep what they have. */
static uint64_t available_to(const struct oc_kv_path *p, uint64_t room_bytes) {
    uint64_t total = p->volume.used + room_bytes, count = 1;

    for (const struct oc_kv_path *q = p->ssd->paths; q < p->ssd->paths + p->ssd->path_count; q++) {
        if (q != p && !oc_kv_path_is_left_out(q) && q->files.device == p->files.device &&
            q->files.size == p->files.size) {
            total += q->volume.used;
            count++;
        }
    }
    uint64_t part = total / count;

    return p->volume.used + oc_min(room_bytes, part - oc_min(part, p->volume.used));
}

void oc_kv_path_fit(struct oc_kv_path *p, uint64_t room_bytes) {
    set_capacity(p, available_to(p, room_bytes));
}

static bool watches_free_space(const struct oc_kv_path *p) {
    return p->volume.capacity < p->capacity_bytes || p->files.free_percent > 0;
}

/* Other directories may share the file system, so each gives back a part until the next probe. */
static void give_space_back(struct oc_kv_path *p) {
    uint64_t part = p->shortfall_bytes / p->ssd->path_count + 1;

    set_capacity(p, oc_min(p->volume.capacity, oc_excess(p->volume.used, part)));
}

/* ---- writes ---- */

/* NULL without memory. It is kept, because glibc seldom reuses a freed block for another aligned
 * one: with a buffer for each move, the heap of every I/O thread would keep growing. */
static uint8_t *move_buffer(struct oc_kv_path *p, size_t bytes) {
    if (bytes > p->move_buffer_bytes) {
        size_t grown = oc_max(bytes, 2 * p->move_buffer_bytes);

        free(p->move_buffer);
        p->move_buffer = aligned_alloc(OC_KV_PAGE_BYTES, grown);
        p->move_buffer_bytes = p->move_buffer != NULL ? grown : 0;
    }
    return p->move_buffer;
}

/* On an I/O thread. A copy keeps its checksum, so it is verified when it is read for use. */
static int move_blocks(struct oc_kv_path *p) {
    struct oc_kv_write *w = &p->write;
    uint8_t *buffer = move_buffer(p, w->data_bytes);
    struct oc_kv_io io = {.count = w->count, .depth = &p->files.write_depth};

    if (buffer == NULL) {
        return ENOMEM;
    }
    for (size_t i = 0; i < w->count; i++) {
        io.memory[i] = (struct iovec){buffer + w->sources[i], w->block_bytes};
        io.offsets[i] = w->moves[i].offset;
    }
    oc_kv_files_read(&p->files, w->from_id, &io, &p->ring);
    for (size_t i = 0; i < w->count; i++) {
        w->moves[i].unreadable = io.errors[i] != 0;
        if (w->moves[i].unreadable) {
            memset(buffer + w->sources[i], 0, w->block_bytes);
        }
    }
    return oc_kv_files_append(&p->files, w, buffer, &p->ring);
}

/* On an I/O thread. */
static void run_write(struct oc_job *job) {
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, job);

    for (size_t i = 0; i < p->write.retired_count; i++) {
        if (!oc_kv_files_delete(&p->files, p->write.retired[i])) {
            p->deletion_failed = true;
        }
    }
    if (p->write.retired_count > 0 && p->syncs_deletions &&
        oc_kv_files_sync_deletions(&p->files) != 0) {
        p->deletion_failed = true;
    }
    /* Cleaners delete old files, and without this one the next start would keep no block. */
    if (p->state_due || oc_kv_files_lack_state(&p->files)) {
        p->error =
            p->state.len > 0 ? oc_kv_files_save_state(&p->files, oc_buf_span(&p->state)) : ENOMEM;
        p->state_saved = p->error == 0;
        /* Without a state the next start keeps no block, so that also makes a drop last. */
        p->state_deleted = p->error != 0 && oc_kv_files_delete_state(&p->files) == 0;
    }
    /* Before the blocks. If it fails, their namespace is listed as unnamed after a restart. */
    if (p->error == 0 && p->models.len > 0 &&
        (p->models_due || oc_kv_files_lack_models(&p->files))) {
        p->models_saved = oc_kv_files_save_models(&p->files, oc_buf_span(&p->models)) == 0;
    }
    if (p->error == 0 && p->clock_due) {
        (void)oc_kv_files_save_clock(&p->files, p->clock); /* an older one only helps less */
    }
    if (p->error == 0 && p->write.count > 0) {
        p->error = p->write.from != NULL
                       ? move_blocks(p)
                       : oc_kv_files_append(&p->files, &p->write, p->ssd->pool, &p->ring);
    }
    if (p->probes || p->error != 0) {
        p->room_bytes = oc_kv_files_room(&p->files);
        p->shortfall_bytes = oc_kv_files_shortfall(&p->files);
        p->lacks_inodes = oc_kv_files_lack_inodes(&p->files);
    }
}

static void write_failed(struct oc_kv_path *p, uint64_t unwritten_bytes, uint64_t now_ns) {
    bool full = p->error == ENOSPC || p->error == EDQUOT;

    oc_kv_count(p->ssd->metrics, OC_KV_S_WRITE_FAILURES, full ? OC_KV_DISK_FULL : OC_KV_WRITE_ERROR,
                1);
    /* Somebody has deleted the open segment. Its blocks are queued again, for a new one. */
    if (p->error == ENOENT && unwritten_bytes > 0 && p->write.data_offset > 0) {
        return;
    }
    if (full && p->lacks_inodes) {
        oc_log_limited(OC_LOG_WARN,
                       "the file system has no free inodes, so the SSD cache evicts early",
                       OC_F_STR("path", p->files.path));
    }
    if (full) {
        set_capacity(p,
                     oc_min(p->volume.capacity, p->volume.used - unwritten_bytes + p->room_bytes));
    }
    if (!full || !oc_kv_volume_shrink(&p->volume)) {
        p->write_errno = p->error;
        p->resume_ns = now_ns + PAUSE_MS * OC_NS_PER_MS;
        oc_log_limited(OC_LOG_WARN, "cannot write to the SSD cache",
                       OC_F_STR("path", p->files.path), OC_F_STR("reason", strerror(p->error)));
    }
}

static void on_written(struct oc_job *job) {
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, job);
    struct oc_kv_ssd *ssd = p->ssd;
    uint64_t now_ns = oc_mono_ns();

    p->writing = false;
    if (p->state_saved && !p->state_due) {
        oc_log_limited(
            OC_LOG_WARN,
            "restored the SSD cache's deleted state file; exclude the directory from cleaners",
            OC_F_STR("path", p->files.path));
    }
    if (p->models_saved) {
        p->labels_version = p->models_version;
    }
    p->saved_version = p->state_saved ? p->state_version : p->saved_version;
    p->durable_version = p->state_saved || p->state_deleted ? p->state_version : p->durable_version;
    if (p->write.count > 0 && p->error == 0) {
        p->write_errno = 0;
        oc_kv_path_count_fallbacks(p, p->ring);
        oc_kv_observe(ssd->metrics, OC_KV_S_WRITE_TIME, 0, now_ns - p->start_ns);
    }
    if (p->write.count > 0 && p->error == 0 && p->write.from == NULL) {
        p->written_bytes = p->write.data_bytes;
        oc_kv_count(ssd->metrics, OC_KV_S_WRITE_BYTES, 0,
                    (int64_t)(p->write.count * p->write.blocks[0]->ns->block_bytes));
    }
    uint64_t planned_bytes = p->write.count > 0 ? p->write.data_bytes + p->write.index_bytes : 0;
    oc_kv_write_commit(&ssd->index, &p->write, p->error == 0);
    if (p->deletion_failed) {
        p->has_leftovers = true;
    }
    if (p->error != 0) {
        write_failed(p, planned_bytes, now_ns);
    } else if (p->probes && p->shortfall_bytes > 0) {
        give_space_back(p);
    } else if (p->probes && available_to(p, p->room_bytes) > p->volume.capacity) {
        set_capacity(p, available_to(p, p->room_bytes));
    }
    oc_kv_ssd_wake(ssd);
}

/* The labels are saved before the first blocks that need them, and otherwise with the checks. */
static void plan_models(struct oc_kv_path *p, uint64_t now_ns) {
    const struct oc_kv_store *store = p->ssd->store;
    const struct oc_kv_labels *labels = oc_kv_store_labels(store);

    p->models_due = p->models_saved = false;
    if (labels->version == p->labels_version) {
        return;
    }
    const struct oc_kv_label *label = NULL;
    if (p->write.count > 0 && p->write.from == NULL) {
        label = oc_kv_store_find_label(store, &p->write.blocks[0]->ns->name);
    }
    if (now_ns >= p->models_ns || p->ssd->stop_ns != 0 ||
        (label != NULL && label->version > p->labels_version)) {
        oc_buf_done(&p->models);
        oc_buf_init(&p->models, OC_KV_MODELS_BYTES_MAX);
        p->models_due = oc_kv_models_encode(labels, &p->models) == 0;
        p->models_version = labels->version;
        p->models_ns = now_ns + CHECK_MS * OC_NS_PER_MS;
    }
}

static void plan_clock(struct oc_kv_path *p) {
    const struct oc_kv_store *store = p->ssd->store;
    uint64_t period_s = oc_max(oc_kv_store_max_age_s(store) / CLOCK_PART, CLOCK_S_MIN);

    p->clock_due = p->files.has_times && oc_kv_store_time_s(store) >= p->clock.time_s + period_s;
    if (p->clock_due) {
        p->clock = oc_kv_store_read_clock(store);
    }
}

static void plan_burst(struct oc_kv_path *p, uint64_t now_ns) {
    const struct oc_kv_ssd *ssd = p->ssd;
    const struct oc_kv_write_pace pace = {
        .directories = ssd->path_count,
        .pool_bytes = oc_kv_store_capacity(ssd->store),
        .batch_bytes = ssd->cfg.write_batch_bytes,
        .since_read_ns = ssd->reading_blocks > 0 ? 0 : oc_excess(now_ns, p->read_ns),
        .last_bytes = p->written_bytes,
        .last_ns = oc_excess(now_ns, p->start_ns)};
    unsigned factor = oc_kv_write_may_burst(&pace) ? OC_KV_BURST_FACTOR : 1;

    p->written_bytes = 0;
    p->volume.burst_bytes = (factor - 1) * ssd->cfg.write_batch_bytes;
    atomic_store(&p->files.write_depth, factor * ssd->cfg.write_depth);
}

static void start_write(struct oc_kv_path *p, uint64_t now_ns) {
    struct oc_kv_store *store = p->ssd->store;

    oc_kv_path_clean(p);
    plan_burst(p, now_ns);
    bool planned =
        oc_kv_write_plan(&p->ssd->index, &p->volume, p->ssd->cfg.write_batch_bytes, &p->write);

    p->probes = watches_free_space(p) && now_ns >= p->probe_ns && p->ssd->stop_ns == 0;
    p->probe_ns = p->probes ? now_ns + PAUSE_MS * OC_NS_PER_MS : p->probe_ns;
    p->state_version = oc_kv_store_epochs_version(store);
    p->state_due = p->saved_version != p->state_version;
    if (p->state_due) {
        oc_buf_done(&p->state);
        oc_buf_init(&p->state, OC_KV_STATE_BYTES_MAX);
        (void)oc_kv_state_encode(oc_kv_store_epochs(store), &p->state); /* or the write fails */
    }
    /* An ordinary eviction needs no sync. The state of the next drop brings one. */
    p->syncs_deletions = p->erased_version != p->state_version || p->files.has_times;
    plan_models(p, now_ns);
    if (planned || p->state_due || (p->models_due && p->ssd->stop_ns == 0) || p->probes ||
        now_ns >= p->check_ns) {
        p->check_ns = p->ssd->stop_ns == 0 ? now_ns + CHECK_MS * OC_NS_PER_MS : UINT64_MAX;
        plan_clock(p);
        p->writing = true;
        p->start_ns = now_ns;
        p->error = 0;
        p->state_saved = p->state_deleted = false;
        p->job = (struct oc_job){.run = run_write, .done = on_written};
        OC_CHECK(oc_movers_submit(p->threads, p->ssd->loop, &p->job) == 0);
    }
}

static void on_work(struct oc_timer *timer) {
    struct oc_kv_ssd *ssd = OC_CONTAINER(timer, struct oc_kv_ssd, work);
    uint64_t now_ns = oc_mono_ns();
    size_t paused = 0, limited = 0, writing = 0, first = ssd->next_path;
    bool sweeping = oc_kv_ssd_sweep(&ssd->index);

    oc_kv_cleanings_review(&ssd->index, false);
    for (struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        p->volume.paused = now_ns < p->resume_ns || (ssd->stop_ns != 0 && now_ns > ssd->stop_ns);
        if (p->volume.paused) {
            paused++;
        }
        if (watches_free_space(p)) {
            limited++;
        }
    }
    for (size_t i = 0; i < ssd->path_count; i++) {
        struct oc_kv_path *p = &ssd->paths[(first + i) % ssd->path_count];

        if (!p->writing) {
            oc_kv_path_end_cleanings(p);
        }
        if (!p->volume.paused && !p->writing) {
            start_write(p, now_ns);
            ssd->next_path = p->write.count > 0 ? (size_t)(p - ssd->paths) + 1 : ssd->next_path;
        } else if (oc_kv_path_is_left_out(p) && !p->writing && ssd->stop_ns == 0) {
            oc_kv_path_attach(p, now_ns);
        }
        if (p->writing || p->cleaner != OC_KV_CLEANER_IDLE) {
            writing++;
        }
    }
    if (paused == ssd->path_count) {
        oc_kv_write_skip_all(&ssd->index);
    }
    bool again = oc_timer_running(timer); /* the store has more to plan */
    if (ssd->stopped != NULL && writing == 0 && ssd->reading_blocks == 0 &&
        (!again || paused == ssd->path_count)) {
        ssd->index.on_work = NULL;
        oc_timer_stop(&ssd->work);
        oc_timer_stop(&ssd->watchdog);
        OC_TAKE(ssd->stopped)(ssd->stopped_arg);
    } else if (!again && (sweeping || paused > 0 || limited > 0)) {
        wake_in(ssd, sweeping ? 0 : PAUSE_MS);
    } else if (!again && ssd->path_count > 0) {
        wake_in(ssd, CHECK_MS);
    }
}

/* ---- the tier ---- */

static enum oc_kv_miss find(struct oc_kv_tier *tier, const struct oc_kv_namespace *ns,
                            struct oc_span hash) {
    const struct oc_kv_store *store = OC_CONTAINER(tier, struct oc_kv_ssd, tier)->store;
    const struct oc_kv_entry *e = oc_kv_entry_find(store, ns, hash);

    if (e == NULL || oc_kv_entry_is_withheld(e)) {
        return OC_KV_MISS_NOT_FOUND;
    }
    return oc_kv_entry_segment(e)->volume->stalled ? OC_KV_MISS_TRANSFER_TIMEOUT : OC_KV_NO_MISS;
}

static void count_miss(struct oc_kv_tier *tier, enum oc_kv_miss miss) {
    oc_kv_count(OC_CONTAINER(tier, struct oc_kv_ssd, tier)->metrics, OC_KV_S_MISSES,
                oc_kv_storage_label(miss), 1);
}

static bool durable(struct oc_kv_tier *tier, uint64_t epochs_version) {
    const struct oc_kv_ssd *ssd = OC_CONTAINER(tier, struct oc_kv_ssd, tier);
    size_t recorded = 0;

    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        if (p->durable_version >= epochs_version) {
            recorded++;
        } else if (!oc_kv_path_is_left_out(p)) {
            return false;
        }
    }
    return (ssd->cfg.starts_without_paths && ssd->drops.are_in_etcd) ||
           oc_kv_quorum_records_drops(ssd->path_count, recorded);
}

static const struct oc_kv_tier_ops ops = {.source = OC_KV_FROM_SSD,
                                          .failure = OC_KV_SSD_FAILED,
                                          .find = find,
                                          .read = oc_kv_ssd_read,
                                          .count_miss = count_miss,
                                          .durable = durable};

/* ---- start and stop ---- */

static int open_readers(struct oc_kv_path *p, struct oc_error *err) {
    const struct oc_kv_ssd_config *cfg = &p->ssd->cfg;

    if (cfg->backend != OC_KV_SSD_THREADS &&
        (p->ring = oc_kv_ring_new(OC_KV_BURST_FACTOR * cfg->write_depth)) == NULL) {
        if (cfg->backend == OC_KV_SSD_URING) {
            return oc_error_errno(err, errno, "--ssd-backend uring: cannot use io_uring");
        }
        oc_log(OC_LOG_WARN, "cannot use io_uring; the SSD cache uses more threads instead",
               OC_F_STR("path", p->files.path), OC_F_STR("reason", strerror(errno)));
    }
    /* Without a ring, each reader has one request under way. */
    p->read_batch_limit = p->ring != NULL ? READ_BATCH_BYTES : OC_KV_REQUEST_BYTES;
    p->read_batch_bytes = oc_min(p->read_batch_limit, READ_BATCH_BYTES / 4);
    unsigned count;
    if (p->ring != NULL) {
        p->read_slots = cfg->read_batches;
        count = p->read_slots + SPARE_READERS;
    } else {
        count = p->read_slots = (unsigned)oc_max(cfg->read_batches, cfg->read_depth);
    }
    if ((p->readers = calloc(count, sizeof *p->readers)) == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    for (; p->reader_count < count; p->reader_count++) {
        p->readers[p->reader_count].path = p;
        p->readers[p->reader_count].ring = p->ring != NULL ? oc_kv_ring_new(cfg->read_depth) : NULL;
    }
    return oc_movers_new(&p->threads, count + 2, count + 2, err);
}

/* A failure of the file system is no error here. */
static int open_path(struct oc_kv_path *p, const char *path, struct oc_error *err) {
    int r = oc_kv_files_open(&p->files, path, oc_kv_store_edit_epochs(p->ssd->store), &p->failure);

    if (r != 0 && p->files.errnum == 0 && !p->ssd->cfg.starts_without_paths) {
        return oc_error_set(err, r, "%s", p->failure.msg);
    }
    oc_kv_store_resume_time(p->ssd->store, p->files.last_clock);
    return open_readers(p, err);
}

bool oc_kv_ssd_path_fails(const struct oc_kv_ssd *ssd, size_t path, struct oc_error *why) {
    const struct oc_kv_path *p = &ssd->paths[path];

    if (oc_kv_path_is_left_out(p)) {
        oc_error_set(why, OC_E_UNAVAILABLE, "running without a directory: %s", p->failure.msg);
    } else if (p->write_errno != 0) {
        oc_error_set(why, OC_E_UNAVAILABLE, "cannot write to '%s': %s", p->files.path,
                     strerror(p->write_errno));
    } else if (p->volume.stalled) {
        oc_error_set(why, OC_E_DEADLINE, "a read from '%s' hangs", p->files.path);
    } else if (p->writing && oc_mono_ns() - p->start_ns > STALLED_WRITE_NS) {
        oc_error_set(why, OC_E_DEADLINE, "a write to '%s' hangs", p->files.path);
    } else if (p->cleaner == OC_KV_CLEANER_RUNS &&
               oc_mono_ns() - p->clean_start_ns > STALLED_WRITE_NS) {
        oc_error_set(why, OC_E_DEADLINE, "an erasure in '%s' hangs", p->files.path);
    } else {
        return false;
    }
    return true;
}

int oc_kv_ssd_open(struct oc_kv_ssd *ssd, const struct oc_kv_ssd_config *cfg,
                   struct oc_kv_store *store, uint8_t *pool, struct oc_error *err) {
    size_t count = cfg->path_count;
    int r = 0;

    ssd->cfg = *cfg;
    ssd->store = store;
    ssd->pool = pool;
    oc_kv_ssd_index_init(&ssd->index, store);
    if (oc_kv_ssd_metrics_new(ssd, &ssd->metrics) != 0 ||
        (ssd->paths = calloc(count + 1, sizeof *ssd->paths)) == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (count > 0) {
        ssd->tier.ops = &ops;
        oc_kv_ssd_index_enable(&ssd->index, cfg->policy);
    }
    /* All states come first: one directory may know of a drop that another has missed. */
    for (size_t i = 0; r == 0 && i < count; i++) {
        struct oc_kv_path *p = &ssd->paths[ssd->path_count++];

        p->ssd = ssd;
        oc_list_init(&p->batches);
        p->capacity_bytes = cfg->capacity_bytes / count;
        oc_kv_volume_init(&ssd->index, &p->volume, p->capacity_bytes);
        p->files.has_times = oc_kv_store_max_age_s(store) > 0;
        p->files.free_percent = cfg->free_percent;
        r = open_path(p, cfg->paths[i], err);
        ssd->cfg.write_batch_bytes =
            oc_min(cfg->write_batch_bytes, oc_kv_store_capacity(store) / POOL_PART / count);
    }
    oc_kv_store_apply_epochs(store); /* which has each directory save the merged state */
    return r != 0 ? r : oc_kv_paths_recover(ssd, err);
}

void oc_kv_ssd_start(struct oc_kv_ssd *ssd, struct oc_loop *loop) {
    ssd->loop = loop;
    oc_timer_init(&ssd->work, loop, on_work);
    oc_timer_init(&ssd->watchdog, loop, oc_kv_ssd_on_watchdog);
    ssd->index.on_work = oc_kv_ssd_wake;
    ssd->index.on_work_arg = ssd;
    oc_kv_ssd_announce(&ssd->index);
    oc_kv_ssd_wake(ssd);
}

bool oc_kv_ssd_is_flushed(const struct oc_kv_ssd *ssd) {
    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        bool has_due_work = !p->volume.paused && !oc_kv_volume_is_erased(&ssd->index, &p->volume);

        if (p->writing || p->cleaner != OC_KV_CLEANER_IDLE || has_due_work) {
            return false;
        }
    }
    return ssd->index.queued == 0;
}

void oc_kv_ssd_stop(struct oc_kv_ssd *ssd, void (*stopped)(void *arg), void *arg) {
    if (ssd->path_count > 0) {
        oc_log(OC_LOG_INFO, "flushing the SSD tier", OC_F_U64("queued_blocks", ssd->index.queued));
    }
    ssd->stop_ns = oc_mono_ns() + STOP_FLUSH_NS;
    ssd->stopped = stopped;
    ssd->stopped_arg = arg;
    oc_kv_cleanings_review(&ssd->index, true);
    for (size_t i = 0; i < ssd->path_count; i++) {
        ssd->paths[i].check_ns = 0;
        oc_kv_path_give_up(&ssd->paths[i]);
    }
    oc_kv_ssd_wake(ssd);
}

void oc_kv_ssd_close(struct oc_kv_ssd *ssd) {
    for (size_t i = 0; i < ssd->path_count; i++) {
        struct oc_kv_path *p = &ssd->paths[i];

        oc_movers_free(p->threads);
        for (unsigned j = 0; j < p->reader_count; j++) {
            oc_kv_ring_free(p->readers[j].ring);
        }
        free(p->readers);
        oc_kv_attachment_done(&p->attachment);
        free(p->move_buffer);
        oc_buf_done(&p->state);
        oc_buf_done(&p->models);
        oc_kv_ring_free(p->ring);
        oc_kv_volume_done(&ssd->index, &p->volume);
        oc_kv_files_close(&p->files);
    }
    free(ssd->paths);
    oc_metrics_free(ssd->metrics);
}
