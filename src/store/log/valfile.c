/* Value files: written chunk by chunk, read chunk by chunk, unlinked when nothing needs them.
 *
 * Ids ascend from the version clock's start, so an id is never given twice in the life of a
 * directory; chunks are bound to the id, so a file can never pass for another. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/event.h"
#include "base/hash.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "store/log/seglog.h"

#define DIRS         256u
#define CREATE_TRIES 16
#define JOIN_TRIES   4u
/* Syncing the log for the sake of space costs less once the system has written most of it by
 * itself.
 */
#define REAP_DELAY_NS (10 * OC_NS_PER_S)
#define REAP_FILES    16384u /* so many are worth a sync at once */

static void dir_path(char ret[8], unsigned dir) {
    static const char digit[] = "0123456789abcdef";

    memcpy(ret, "val/", 4);
    ret[4] = digit[dir >> 4];
    ret[5] = digit[dir & 15];
    ret[6] = '\0';
}

/* From a spare file if there is one. */
static int create(struct oc_seglog *log, uint64_t id, struct oc_handle **ret,
                  struct oc_error *err) {
    char path[OC_PATH_BYTES];

    oc_file_path(path, OC_KIND_VALUE, id);
    if (!oc_spares_rename(log, path, OC_INODE_OTHER)) {
        int rc = oc_files_create(&log->files, OC_KIND_VALUE, id, 0, ret, err);

        if (rc != OC_E_EXHAUSTED || !oc_spares_after_failure(log, path, OC_INODE_OTHER)) {
            return rc;
        }
    }
    return oc_files_get(&log->files, OC_KIND_VALUE, id, 0, ret, err);
}

int oc_valfile_create(struct oc_seglog *log, struct oc_valfile *ret, struct oc_error *err) {
    struct oc_handle *h = NULL;
    int rc = OC_E_EXISTS;

    if (!oc_space_has(&log->space, OC_CHUNK_BYTES, OC_SPACE_WRITES)) {
        return oc_error_set(err, OC_E_EXHAUSTED, "storage capacity exceeded");
    }
    *ret = (struct oc_valfile){.log = log};
    for (int i = 0; i < CREATE_TRIES && rc == OC_E_EXISTS; i++) {
        ret->id = atomic_fetch_add(&log->next_file, 1) + 1;
        rc = create(log, ret->id, &h, err);
    }
    if (rc != 0) {
        char path[OC_PATH_BYTES];

        oc_file_path(path, OC_KIND_VALUE, ret->id);
        if (rc != OC_E_EXISTS) {
            /* It may have been made before it failed; what stays is removed by the next load. */
            (void)log->disk->unlink(log->disk->ctx, path, NULL);
        }
        if (rc == OC_E_EXHAUSTED) {
            oc_space_refresh(&log->space); /* others fill the volume: reclaim must know */
        }
        return rc == OC_E_EXHAUSTED ? rc : OC_E_UNAVAILABLE;
    }
    ret->handle = h;
    oc_n_add(&log->n.value_files, 1);
    return 0;
}

/* Account for the file as long as it is going to be. */
static bool charge(struct oc_valfile *f, uint64_t file_bytes) {
    uint64_t want = oc_space_round(file_bytes);

    if (want > f->charged) {
        if (!oc_space_take(&f->log->space, want - f->charged, OC_SPACE_WRITES)) {
            return false;
        }
        f->charged = want;
    }
    return true;
}

/* Writes bytes after the `begun` ones of a chunk, and its header. */
static int write_chunk(struct oc_valfile *f, struct oc_chunk_header *h, size_t begun,
                       struct oc_span bytes, struct oc_error *err) {
    const struct oc_disk *disk = f->log->disk;
    uint64_t at = h->index * (OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES);
    void *writable;

    /* struct iovec has no const; the bytes are only read. */
    memcpy(&writable, &bytes.p, sizeof writable);
    struct iovec iov[2] = {{h, sizeof *h}, {writable, bytes.len}};

    if (begun == 0) {
        return disk->pwritev(f->handle->file, iov, 2, at, err);
    }
    int rc = disk->pwritev(f->handle->file, &iov[1], 1, at + sizeof *h + begun, err);

    return rc != 0 ? rc : disk->pwritev(f->handle->file, &iov[0], 1, at, err);
}

int oc_valfile_append(struct oc_valfile *f, const void *bytes, size_t len, struct oc_error *err) {
    size_t begun = f->len % OC_CHUNK_BYTES;
    struct oc_chunk_header h;

    if (f->failed || len == 0 || len > OC_CHUNK_BYTES - begun) {
        return oc_error_set(err, OC_E_INVALID, "%zu bytes for a chunk that has %zu", len, begun);
    }
    f->refused = !charge(f, oc_valfile_bytes(f->len + len));
    if (f->refused) { /* nothing was written: the same chunk may come again */
        return oc_error_set(err, OC_E_EXHAUSTED, "storage capacity exceeded");
    }
    uint32_t bytes_crc = oc_crc32c(begun > 0 ? f->last_bytes_crc : 0, bytes, len);

    oc_chunk_encode(&h, f->id, f->len / OC_CHUNK_BYTES, (uint32_t)(begun + len), bytes_crc);
    int rc = write_chunk(f, &h, begun, oc_span(bytes, len), err);
    if (rc != 0) {
        oc_n_add(&f->log->n.write_failures, 1);
        /* Without space the chunk may be written over whatever of it was. */
        f->failed = rc != OC_E_EXHAUSTED;
        f->refused = rc == OC_E_EXHAUSTED;
        if (f->refused) {
            oc_space_refresh(&f->log->space); /* others fill the volume: reclaim must know */
        }
        return rc == OC_E_EXHAUSTED ? rc : OC_E_UNAVAILABLE;
    }
    f->last_bytes_crc = bytes_crc;
    f->chunks_crc = oc_crc32c(f->full_chunks_crc, &h.crc, sizeof h.crc);
    f->len += len;
    if (begun + len == OC_CHUNK_BYTES) {
        f->full_chunks_crc = f->chunks_crc;
    }
    return 0;
}

static bool join(struct oc_seglog *log, uint64_t id, size_t max) {
    unsigned dir = (unsigned)(id & (DIRS - 1));

    pthread_mutex_lock(&log->val_mu);
    log->dirty_dirs[dir / 64] |= UINT64_C(1) << (dir % 64);
    bool joined = log->unsynced_values.count < max && oc_idvec_add(&log->unsynced_values, id) == 0;
    pthread_mutex_unlock(&log->val_mu);
    return joined;
}

void oc_valfile_join_sync(struct oc_seglog *log, uint64_t id) {
    for (unsigned tries = 0; !join(log, id, OC_UNSYNCED_VALUES_MAX); tries++) {
        /* As many as are remembered: make room. When that fails they stay, and one more with them.
         */
        if (tries == JOIN_TRIES || oc_seglog_throttle(log) != 0) {
            (void)join(log, id, SIZE_MAX);
            return;
        }
    }
}

int oc_valfile_finish(struct oc_valfile *f, bool sync, struct oc_error *err) {
    struct oc_seglog *log = f->log;
    char dir[8];

    if (!sync) {
        pthread_mutex_lock(&log->val_mu);
        log->unsynced_value_bytes += f->charged;
        bool too_much = log->unsynced_value_bytes >= OC_UNSYNCED_BYTES_MAX;
        pthread_mutex_unlock(&log->val_mu);
        oc_valfile_join_sync(log, f->id);
        if (too_much && !oc_seglog_sync_fails(log)) {
            (void)oc_seglog_throttle(log); /* the file stays pending for the next sync */
        }
        return 0;
    }
    int rc = log->disk->sync(f->handle->file, err);
    if (rc == 0 && !OC_PLANT(LOST_RENAME)) {
        dir_path(dir, (unsigned)(f->id & (DIRS - 1)));
        rc = log->disk->sync_dir(log->disk->ctx, dir, err);
    }
    if (rc != 0) {
        oc_n_add(&log->n.sync_failures, 1);
        return OC_E_UNAVAILABLE;
    }
    return 0;
}

void oc_valfile_ref(const struct oc_valfile *f, struct oc_file_ref *ret) {
    *ret = (struct oc_file_ref){
        .file = f->id, .len = f->len, .chunk_bytes = OC_CHUNK_BYTES, .chunks_crc = f->chunks_crc};
}

static void unlink_now(struct oc_seglog *log, uint64_t id, uint64_t bytes) {
    char path[OC_PATH_BYTES];
    int rc = 0;

    oc_event(OC_EV_UNLINK, id, 0);
    if (!oc_spares_keep_value(log, id)) {
        oc_file_path(path, OC_KIND_VALUE, id);
        oc_files_forget(&log->files, OC_KIND_VALUE, id);
        rc = log->disk->unlink(log->disk->ctx, path, NULL);
    }
    if (rc == OC_E_NOT_FOUND) {
        return; /* an earlier process removed it, and this one has not accounted for it */
    }
    if (rc != 0) {
        oc_n_add(&log->n.leaked_files, 1); /* stays accounted; the next load removes it */
        return;
    }
    atomic_fetch_sub_explicit(&log->n.value_files, 1, memory_order_relaxed);
    oc_space_give(&log->space, bytes);
}

void oc_valfile_discard(struct oc_valfile *f) {
    if (f->handle == NULL) {
        return;
    }
    oc_handle_put(OC_TAKE(f->handle));
    unlink_now(f->log, f->id, f->charged);
}

void oc_valfile_release(struct oc_valfile *f) {
    oc_handle_put(OC_TAKE(f->handle));
}

/* ---- reading ---- */

int oc_valfile_read(struct oc_handle *h, uint64_t value_len, uint64_t chunk, void *dst, bool nowait,
                    struct oc_span *ret, struct oc_error *err) {
    uint64_t before = chunk * OC_CHUNK_BYTES;

    if (before >= value_len) {
        return oc_error_set(err, OC_E_RANGE, "the value has no chunk %llu",
                            (unsigned long long)chunk);
    }
    uint64_t left = value_len - before;
    size_t len = left < OC_CHUNK_BYTES ? (size_t)left : OC_CHUNK_BYTES;
    size_t want = OC_CHUNK_HEADER_BYTES + len;
    int64_t n = h->owner->disk->pread(
        h->file, dst, want, chunk * (OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES), nowait, err);

    if (n == OC_DISK_WOULD_WAIT) {
        return OC_AGAIN;
    }
    if (n < 0) {
        return OC_E_UNAVAILABLE;
    }
    struct oc_span value = oc_span((const uint8_t *)dst + OC_CHUNK_HEADER_BYTES, len);
    struct oc_chunk_header header;

    memcpy(&header, dst, sizeof header);
    if (!OC_PLANT(NO_VERIFY) &&
        ((size_t)n < want ||
         !oc_chunk_ok(&header, h->id, chunk, (uint32_t)len, oc_crc32c(0, value.p, value.len)))) {
        return oc_error_set(err, OC_E_DATA_LOSS, "chunk %llu of value file %llx is unreadable",
                            (unsigned long long)chunk, (unsigned long long)h->id);
    }
    *ret = value;
    return 0;
}

bool oc_valfile_try_read_part(struct oc_handle *h, uint64_t offset, void *dst, size_t len,
                              uint32_t crc) {
    uint64_t at = offset + (offset / OC_CHUNK_BYTES + 1) * OC_CHUNK_HEADER_BYTES;

    OC_CHECK(offset % OC_CHUNK_BYTES + len <= OC_CHUNK_BYTES);
    return h->owner->disk->pread(h->file, dst, len, at, true, NULL) == (int64_t)len &&
           oc_crc32c(0, dst, len) == crc;
}

/* ---- durability ---- */

static int sync_dirty_dirs(struct oc_seglog *log, const uint64_t dirty[4], struct oc_error *err) {
    for (unsigned dir = 0; dir < DIRS; dir++) {
        char path[8];

        if ((dirty[dir / 64] >> (dir % 64) & 1) == 0) {
            continue;
        }
        dir_path(path, dir);
        int rc = log->disk->sync_dir(log->disk->ctx, path, err);
        if (rc != 0) {
            return rc;
        }
    }
    return 0;
}

/* For a sync: where readers and uploads use all files that may be open it must not fail, so it
 * opens one more. */
static int get_for_sync(struct oc_seglog *log, uint64_t id, struct oc_handle **ret,
                        struct oc_error *err) {
    int rc = oc_files_get(&log->files, OC_KIND_VALUE, id, 0, ret, err);

    return rc == OC_E_EXHAUSTED ? oc_files_open(&log->files, OC_KIND_VALUE, id, ret, err) : rc;
}

static int sync_value(struct oc_seglog *log, uint64_t id, bool again, struct oc_error *err) {
    struct oc_handle *h = NULL;
    uint64_t size;
    int rc = get_for_sync(log, id, &h, err);

    if (rc != 0) {
        return rc == OC_E_NOT_FOUND ? 0 : rc; /* unlinked since: no record needs it any more */
    }
    if (again) {
        rc = log->disk->size(h->file, &size, err);
        if (rc == 0) {
            rc = oc_salvage_rewrite(log, h, 0, size, false, err);
        }
    }
    if (rc == 0) {
        rc = log->disk->sync(h->file, err);
    }
    oc_handle_put(h);
    return rc;
}

/* Many syncs one after the other wait for the device each time. When all of the data is on its way
 * before the first, that one waits for most of it, and what it commits covers the files behind it.
 * A file that cannot be opened here says so at its sync. */
static void begin_syncs(struct oc_seglog *log, const uint64_t *ids, size_t count) {
    for (size_t i = 0; log->disk->begin_sync != NULL && i < count; i++) {
        struct oc_handle *h = NULL;

        if (oc_files_get(&log->files, OC_KIND_VALUE, ids[i], 0, &h, NULL) == 0) {
            log->disk->begin_sync(h->file);
            oc_handle_put(h);
        }
    }
}

static int sync_each(struct oc_seglog *log, const struct oc_idvec *ids, const uint64_t dirty[4],
                     bool again, struct oc_error *err) {
    int rc = 0;

    if (!again && ids->count > 1) {
        begin_syncs(log, ids->v, ids->count);
    }
    for (size_t i = 0; i < ids->count && rc == 0; i++) {
        rc = sync_value(log, ids->v[i], again, err);
    }
    if (rc == 0 && !OC_PLANT(LOST_RENAME)) {
        rc = sync_dirty_dirs(log, dirty, err);
    }
    return rc;
}

/* Only its own sync tells whether a file of an earlier process was written. */
static bool may_sync_together(const struct oc_seglog *log, const struct oc_idvec *ids) {
    for (size_t i = 0; i < ids->count; i++) {
        if (log->found_files == 0 || ids->v[i] <= log->found_files) {
            return false;
        }
    }
    return ids->count > 0 && log->cfg.may_sync_volume && log->disk->sync_tree != NULL;
}

size_t oc_valfile_pending(struct oc_seglog *log, uint64_t *ret_bytes) {
    pthread_mutex_lock(&log->val_mu);
    size_t n = log->unsynced_values.count;
    *ret_bytes = log->unsynced_value_bytes;
    pthread_mutex_unlock(&log->val_mu);
    return n;
}

int oc_valfile_sync_pending(struct oc_seglog *log, struct oc_error *err) {
    struct oc_idvec ids;
    uint64_t dirty[4];
    int rc = OC_E_UNIMPLEMENTED;

    pthread_mutex_lock(&log->val_mu);
    ids = log->unsynced_values;
    log->unsynced_values = (struct oc_idvec){0};
    uint64_t bytes = log->unsynced_value_bytes;
    log->unsynced_value_bytes = 0;
    memcpy(dirty, log->dirty_dirs, sizeof dirty);
    memset(log->dirty_dirs, 0, sizeof log->dirty_dirs);
    bool again = log->values_failed;
    log->values_failed = false;
    pthread_mutex_unlock(&log->val_mu);

    if (!again && may_sync_together(log, &ids)) {
        rc = log->disk->sync_tree(log->disk->ctx, "val", ids.count, err);
    }
    if (rc == OC_E_UNIMPLEMENTED) {
        rc = sync_each(log, &ids, dirty, again, err);
    }
    for (size_t i = 0; i < ids.count && rc != 0; i++) {
        (void)join(log, ids.v[i], SIZE_MAX); /* out of memory: the log stays stalled all the same */
    }
    if (rc != 0) {
        pthread_mutex_lock(&log->val_mu);
        log->values_failed = true;
        log->unsynced_value_bytes += bytes;
        pthread_mutex_unlock(&log->val_mu);
    }
    free(ids.v);
    return rc;
}

/* ---- unlinking ---- */

static int doom_add(struct oc_doomvec *v, struct oc_doomed d) {
    if (v->count == v->cap) {
        size_t cap = v->cap == 0 ? 64 : v->cap * 2;
        struct oc_doomed *grown = reallocarray(v->v, cap, sizeof *grown);

        if (grown == NULL) {
            return OC_E_EXHAUSTED;
        }
        v->v = grown;
        v->cap = cap;
    }
    v->v[v->count++] = d;
    return 0;
}

static void doom(struct oc_seglog *log, struct oc_doomed d) {
    pthread_mutex_lock(&log->unlink_mu);
    bool queued = doom_add(&log->doomed, d) == 0;
    if (queued) {
        oc_n_add(&log->doomed_bytes, d.bytes);
    }
    pthread_mutex_unlock(&log->unlink_mu);
    if (!queued) {
        oc_n_add(&log->n.leaked_files, 1); /* stays accounted; the next load removes it */
    }
}

void oc_valfile_doom(struct oc_seglog *log, uint64_t file, uint64_t value_len) {
    doom(log, (struct oc_doomed){file, oc_space_round(oc_valfile_bytes(value_len))});
}

void oc_valfile_doom_orphan(struct oc_seglog *log, uint64_t file, uint64_t size) {
    doom(log, (struct oc_doomed){file, oc_space_round(size)});
}

size_t oc_valfile_doomed_count(struct oc_seglog *log) {
    pthread_mutex_lock(&log->unlink_mu);
    size_t count = log->doomed.count + log->armed.count - log->armed_gone;
    pthread_mutex_unlock(&log->unlink_mu);
    return count;
}

bool oc_valfile_reap_unfinished(struct oc_seglog *log) {
    pthread_mutex_lock(&log->unlink_mu);
    bool unfinished = log->armed_gone > 0;
    pthread_mutex_unlock(&log->unlink_mu);
    return unfinished;
}

/* One thread at a time: arm what has gathered. The log's end is taken after the list, so it is
 * behind every record that supersedes one of the files. Without `all`, files that are armed already
 * go first. */
static void arm(struct oc_seglog *log, bool all) {
    bool fresh = false;

    pthread_mutex_lock(&log->unlink_mu);
    if (log->armed.count == 0 && log->doomed.count > 0) {
        struct oc_doomvec empty = log->armed;

        log->armed = log->doomed;
        log->doomed = empty;
        fresh = true;
    }
    while (all && log->doomed.count > 0 &&
           doom_add(&log->armed, log->doomed.v[log->doomed.count - 1]) == 0) {
        log->doomed.count--;
        fresh = true;
    }
    pthread_mutex_unlock(&log->unlink_mu);
    if (fresh) {
        log->armed_at = oc_seglog_end_pos(log);
        log->armed_at_ns = oc_clock_now(log->cfg.clock).mono_ns;
    }
}

/* Only the reaper changes `armed`, so it reads it without the lock. */
static struct oc_reaped unlink_slice(struct oc_seglog *log) {
    uint64_t until_ns = oc_clock_now(log->cfg.clock).mono_ns + OC_UNLINK_SLICE_NS;
    size_t most = oc_min(log->armed.count - log->armed_gone, OC_UNLINK_SLICE_FILES);
    struct oc_doomed *emptied = NULL;
    struct oc_reaped reaped = {0};

    OC_CHECK(most > 0);
    do {
        struct oc_doomed d = log->armed.v[log->armed_gone + reaped.files];

        unlink_now(log, d.file, d.bytes);
        atomic_fetch_sub_explicit(&log->doomed_bytes, d.bytes, memory_order_relaxed);
        reaped.files++;
        reaped.bytes += d.bytes;
    } while (reaped.files < most && oc_clock_now(log->cfg.clock).mono_ns < until_ns);
    pthread_mutex_lock(&log->unlink_mu);
    log->armed_gone += reaped.files;
    if (log->armed_gone == log->armed.count) {
        emptied = log->armed.v;
        log->armed = (struct oc_doomvec){0};
        log->armed_gone = 0;
    }
    pthread_mutex_unlock(&log->unlink_mu);
    free(emptied);
    return reaped;
}

static struct oc_reaped reap(struct oc_seglog *log, bool force) {
    /* One sync serves all files, unless the armed ones need none. */
    arm(log, force && !oc_seglog_is_marked(log, log->armed_at));
    pthread_mutex_lock(&log->unlink_mu);
    size_t armed = log->armed.count;
    pthread_mutex_unlock(&log->unlink_mu);
    if (armed == 0) {
        return (struct oc_reaped){0};
    }
    uint64_t cap = oc_n_get(&log->space.cap);
    /* Reclaim forces it when space is low, for a whole batch. */
    bool space_low = !log->cfg.reclaim && oc_n_get(&log->space.used) > cap - cap / 8;
    bool due = force || space_low || armed >= REAP_FILES ||
               oc_clock_now(log->cfg.clock).mono_ns >= log->armed_at_ns + REAP_DELAY_NS;

    if (OC_PLANT(EARLY_UNLINK) || oc_seglog_mark_up_to(log, log->armed_at, due)) {
        return unlink_slice(log);
    }
    return (struct oc_reaped){0};
}

struct oc_reaped oc_valfile_reap(struct oc_seglog *log, bool force) {
    if (atomic_exchange_explicit(&log->reaping, true, memory_order_acquire)) {
        return (struct oc_reaped){0};
    }
    struct oc_reaped reaped = reap(log, force);
    atomic_store_explicit(&log->reaping, false, memory_order_release);
    return reaped;
}
