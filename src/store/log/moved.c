/* Moved segments: where reclaim copies what stays. They stand beside the log (OC_SEG_MOVED): what
 * is in them was durable before, and a source goes only when its copies are durable, so they have
 * no order to keep and can be read as far as they are readable.
 *
 * The file is made under another name, and gets its own once its header is durable: a segment whose
 * header cannot be read is always one of the log.
 *
 * One thread at a time, under the lock of the store that owns the log. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/event.h"
#include "base/plant.h"
#include "store/log/seglog.h"

#define BUFFER_BYTES (1u << 20) /* copies are written in pieces of about this size */
#define TEMP_NAME    "seg/moved.new"

void oc_segment_note(struct oc_segment *seg, const struct oc_record *r) {
    oc_segment_raise(seg, r->version);
    if (r->kind == OC_REC_TOMBSTONE) {
        uint64_t newest = atomic_load_explicit(&seg->newest_tombstone, memory_order_relaxed);

        atomic_fetch_add_explicit(&seg->carried, r->total_len, memory_order_relaxed);
        while (newest < r->version &&
               !atomic_compare_exchange_weak(&seg->newest_tombstone, &newest, r->version)) {
        }
    } else if (r->kind == OC_REC_FILE) {
        atomic_fetch_add_explicit(&seg->commits, r->total_len, memory_order_relaxed);
    }
}

bool oc_moved_room(const struct oc_seglog *log, enum oc_stream stream, uint64_t source,
                   uint64_t bytes) {
    const struct oc_moving *m = &log->moving[stream];

    /* Always to a younger segment: of two copies, the one in the greater id is the later one. */
    return m->seg != NULL && m->seg->id > source && m->seg->end + bytes <= m->capacity &&
           !oc_segment_has_many_keys(log, m->seg);
}

/* A name that cannot be removed goes with the next attempt, or the next start; but no blocks that
 * nobody counts stay with it. */
static void discard(const struct oc_disk *disk, struct oc_file *f, const char *path) {
    (void)disk->truncate(f, 0, NULL);
    (void)disk->unlink(disk->ctx, path, NULL);
}

/* Its file, complete with a durable header, under its name. */
static int make_file(struct oc_seglog *log, uint64_t id, const struct oc_seg_header *h,
                     uint64_t capacity, struct oc_handle **ret, struct oc_error *err) {
    const struct oc_disk *disk = log->disk;
    struct oc_seg_header header = *h;
    struct iovec iov = {&header, sizeof header};
    char path[OC_PATH_BYTES];
    const char *name = TEMP_NAME;
    struct oc_file *f = NULL;

    (void)disk->unlink(disk->ctx, TEMP_NAME, NULL); /* of an attempt that failed */
    int rc = oc_spares_create(log, TEMP_NAME, OC_OPEN_CREATE | OC_OPEN_EXCL, &f, err);
    if (rc != 0) {
        return rc;
    }
    rc = disk->reserve(f, capacity, err);
    if (rc == 0) {
        rc = disk->pwritev(f, &iov, 1, 0, err);
    }
    if (rc == 0) {
        rc = disk->sync(f, err);
    }
    if (rc == 0) {
        oc_file_path(path, OC_KIND_SEGMENT, id);
        rc = disk->rename(disk->ctx, TEMP_NAME, path, err);
    }
    if (rc == 0) {
        name = path;
        rc = oc_files_get(&log->files, OC_KIND_SEGMENT, id, h->salt, ret, err);
    }
    if (rc != 0) {
        discard(disk, f, name);
    }
    disk->close(f);
    return rc;
}

/* Returns the id, or 0 if there is none. */
static uint64_t fill_header(struct oc_seglog *log, enum oc_stream stream, uint64_t age,
                            struct oc_seg_header *ret) {
    pthread_mutex_lock(&log->append_mu);
    uint64_t id = oc_segments_take_id(log, OC_SPACE_MOVES);
    uint64_t base = log->hlc.last;

    pthread_mutex_lock(&log->flight_mu);
    if (!oc_list_empty(&log->flights)) {
        base = OC_CONTAINER(log->flights.next, struct oc_flight, link)->first_version - 1;
    }
    pthread_mutex_unlock(&log->flight_mu);
    *ret = (struct oc_seg_header){.segment = oc_id_short(id),
                                  .salt = oc_rng_next(&log->rng),
                                  .version_base = base,
                                  .flags = OC_SEG_MOVED |
                                           (stream == OC_STREAM_YOUNG ? 0u : OC_SEG_KEPT)};
    pthread_mutex_unlock(&log->append_mu);
    /* What cannot be read, or was never answered, may be newer than what the index knows. */
    if (oc_seglog_suspects(log)) {
        ret->version_base = 0;
    }
    /* What survived an eviction begins anew. */
    ret->prev_segment = stream == OC_STREAM_KEPT ? ret->segment : oc_id_short(age);
    memcpy(ret->boot_id, log->boot_id, sizeof ret->boot_id);
    oc_seg_header_encode(ret);
    return id;
}

int oc_moved_open(struct oc_seglog *log, enum oc_stream stream, uint64_t age, uint64_t bytes,
                  enum oc_space_for what, struct oc_error *err) {
    struct oc_moving *m = &log->moving[stream];
    struct oc_segment *seg = calloc(1, sizeof *seg);
    struct oc_seg_header h;

    OC_CHECK(m->seg == NULL);
    if (m->buffer == NULL) {
        m->buffer = malloc(BUFFER_BYTES + OC_REC_TOTAL_MAX);
    }
    if (seg == NULL || m->buffer == NULL) {
        free(seg);
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for moving records");
    }
    /* For a whole segment, or for what is needed now. */
    uint64_t capacity = oc_space_take_some(&log->space, log->segment_bytes,
                                           oc_space_round(bytes + OC_SEG_HEADER_BYTES), what);
    if (capacity == 0) {
        free(seg);
        return oc_error_set(err, OC_E_EXHAUSTED, "no space for moving records");
    }
    uint64_t id = fill_header(log, stream, age, &h);
    int rc = id == 0 ? OC_E_EXHAUSTED : oc_live_ensure(&log->live, id);
    if (rc == 0) {
        rc = make_file(log, id, &h, capacity, &m->handle, err);
    }
    if (rc == 0) {
        *seg = (struct oc_segment){.id = id,
                                   .salt = h.salt,
                                   .state = OC_SEGMENT_OPEN,
                                   .end = OC_SEG_HEADER_BYTES,
                                   .charged = capacity,
                                   .trimmed = true,
                                   .moved = true,
                                   .kept = (h.flags & OC_SEG_KEPT) != 0,
                                   .readable = true,
                                   .base = h.version_base,
                                   .age = oc_id_widen(h.prev_segment, id),
                                   .commits_died_before = oc_n_get(&log->live.commits_died),
                                   .seen = true,
                                   .synced = OC_SEG_HEADER_BYTES};
        rc = oc_segments_add(&log->segs, seg);
        if (rc != 0) {
            char path[OC_PATH_BYTES];

            oc_file_path(path, OC_KIND_SEGMENT, id);
            discard(log->disk, m->handle->file, path);
            oc_files_forget(&log->files, OC_KIND_SEGMENT, id);
            oc_handle_put(OC_TAKE(m->handle));
        }
    }
    if (rc != 0) {
        free(seg);
        oc_space_give(&log->space, capacity);
        return rc;
    }
    seg->footer = oc_footer_new(); /* NULL: it will have none, which costs a scan one day */
    log->seg_dir_moved_dirty = true;
    m->seg = seg;
    m->capacity = capacity;
    m->len = 0;
    oc_event(OC_EV_LOG_APPEND, seg->id, 0);
    return 0;
}

static int write_out(struct oc_seglog *log, struct oc_moving *m) {
    struct iovec iov = {m->buffer, m->len};

    if (m->len == 0) {
        return 0;
    }
    int rc = log->disk->pwritev(m->handle->file, &iov, 1, m->seg->end - m->len, NULL);
    if (rc != 0) {
        oc_n_add(&log->n.write_failures, 1);
        return rc == OC_E_EXHAUSTED ? rc : OC_E_UNAVAILABLE;
    }
    m->len = 0;
    return 0;
}

int oc_moved_put(struct oc_seglog *log, enum oc_stream stream, const struct oc_record *r,
                 uint32_t *ret_segment, uint64_t *ret_offset) {
    struct oc_moving *m = &log->moving[stream];
    struct oc_segment *seg = m->seg;
    uint8_t *to;

    OC_CHECK(seg != NULL && seg->end + r->total_len <= m->capacity);
    if (m->len + r->total_len > BUFFER_BYTES) {
        int rc = write_out(log, m);

        if (rc != 0) {
            return rc;
        }
    }
    to = m->buffer + m->len;
    size_t head = oc_rec_head_len(r);
    oc_rec_encode(to, seg->salt, seg->end, r);
    if (r->value.len > 0) {
        memcpy(to + head, r->value.p, r->value.len);
    }
    memset(to + head + r->value.len, 0, (size_t)r->total_len - head - r->value.len);
    if (seg->footer != NULL && oc_footer_add(seg->footer, seg->end, r) != 0) {
        oc_footer_free(OC_TAKE(seg->footer));
    }
    oc_segment_note(seg, r);
    seg->key_cost += oc_key_cost(r->key.len);
    *ret_segment = oc_id_short(seg->id);
    *ret_offset = seg->end;
    m->len += (size_t)r->total_len;
    seg->end += r->total_len;
    return 0;
}

static int sync_file(struct oc_seglog *log, struct oc_handle *h, struct oc_error *err) {
    oc_salvage_begin(log);
    int rc = log->disk->sync(h->file, err);
    oc_salvage_end(log, OC_DOUBT_MOVED, rc == 0);
    return rc;
}

/* Nothing that was moved is in doubt any more, when that is so. */
static void end_doubt(struct oc_seglog *log) {
    bool doubt = false;

    if (!log->salvage.failed[OC_DOUBT_MOVED]) { /* set by this thread, and at the start */
        return;
    }
    pthread_mutex_lock(&log->segs.mu);
    for (size_t i = 0; i < log->segs.count && !doubt; i++) {
        doubt = log->segs.v[i]->moved && log->segs.v[i]->sync_failed;
    }
    pthread_mutex_unlock(&log->segs.mu);
    if (!doubt) {
        oc_salvage_done(log, OC_DOUBT_MOVED);
    }
}

static int sync_stream(struct oc_seglog *log, struct oc_moving *m, struct oc_error *err) {
    struct oc_segment *seg = m->seg;
    uint64_t end;

    if (seg == NULL || (seg->synced == seg->end && !seg->sync_failed)) {
        return 0;
    }
    int rc = write_out(log, m);
    end = seg->end - m->len;
    if (rc == 0 && seg->sync_failed) {
        rc = oc_salvage_rewrite(log, m->handle, seg->synced, end, true, err);
    }
    if (rc == 0 && !OC_PLANT(EARLY_SOURCE)) {
        rc = sync_file(log, m->handle, err);
    }
    if (rc != 0) {
        oc_n_add(&log->n.sync_failures, !seg->sync_failed);
        seg->sync_failed = true;
        return OC_E_UNAVAILABLE;
    }
    seg->sync_failed = false;
    if (m != &log->moving[OC_STREAM_KEPT]) { /* what eviction keeps is what clients read */
        log->disk->drop_cache(m->handle->file, seg->synced, end - seg->synced);
    }
    seg->synced = end;
    return 0;
}

int oc_moved_sync(struct oc_seglog *log, struct oc_error *err) {
    int rc = 0;

    for (unsigned i = 0; i < OC_STREAMS && rc == 0; i++) {
        rc = sync_stream(log, &log->moving[i], err);
    }
    if (rc == 0 && log->seg_dir_moved_dirty) {
        rc = OC_PLANT(EARLY_SOURCE) ? 0 : log->disk->sync_dir(log->disk->ctx, "seg", err);
        log->seg_dir_moved_dirty = rc != 0;
    }
    if (rc == 0) {
        end_doubt(log);
    }
    return rc == 0 ? 0 : OC_E_UNAVAILABLE;
}

void oc_moved_close(struct oc_seglog *log, enum oc_stream stream) {
    struct oc_moving *m = &log->moving[stream];
    struct oc_segment *seg = OC_TAKE(m->seg);

    if (seg == NULL) {
        return;
    }
    oc_handle_put(OC_TAKE(m->handle));
    m->len = 0;
    oc_event(OC_EV_LOG_SEAL, seg->id, seg->end);
    pthread_mutex_lock(&log->append_mu);
    seg->state = OC_SEGMENT_SEALED;
    seg->trimmed = false;
    log->untrimmed++;
    pthread_mutex_unlock(&log->append_mu);
    oc_segments_seal(log); /* the footer, and what was reserved and not used */
}

void oc_moved_abandon(struct oc_seglog *log) {
    for (unsigned i = 0; i < OC_STREAMS; i++) {
        struct oc_moving *m = &log->moving[i];
        struct oc_segment *seg = OC_TAKE(m->seg);

        if (seg == NULL) {
            continue;
        }
        oc_handle_put(OC_TAKE(m->handle));
        m->len = 0;
        oc_event(OC_EV_LOG_POISON, seg->id, seg->synced);
        oc_n_add(&log->n.quarantined_segments, 1);
        atomic_store(&log->suspect, true);
        pthread_mutex_lock(&log->append_mu);
        pthread_mutex_lock(&log->segs.mu);
        seg->base = 0; /* whatever is evicted while it is there leaves a tombstone */
        pthread_mutex_unlock(&log->segs.mu);
        oc_footer_free(OC_TAKE(seg->footer));
        seg->state = OC_SEGMENT_POISONED;
        seg->end = seg->synced;
        seg->sync_failed = seg->trimmed = false;
        log->untrimmed++;
        pthread_mutex_unlock(&log->append_mu);
    }
    oc_segments_seal(log);
}

/* ---- what a start found ---- */

static struct oc_segment *find_unsettled(struct oc_seglog *log, uint64_t after) {
    struct oc_segment *found = NULL;

    pthread_mutex_lock(&log->segs.mu);
    for (size_t i = 0; i < log->segs.count && found == NULL; i++) {
        struct oc_segment *seg = log->segs.v[i];

        if (seg->id > after && oc_moved_unsettled(seg)) {
            found = seg;
        }
    }
    pthread_mutex_unlock(&log->segs.mu);
    return found;
}

static int settle(struct oc_seglog *log, struct oc_segment *seg, struct oc_error *err) {
    struct oc_handle *h = NULL;
    int rc = oc_seglog_segment(log, seg->id, false, &h, err);

    if (rc == 0 && seg->sync_failed) {
        rc = oc_salvage_rewrite(log, h, 0, seg->end, false, err);
    }
    if (rc == 0) {
        rc = sync_file(log, h, err);
    }
    oc_handle_put(h);
    seg->sync_failed = rc != 0;
    seg->synced = rc == 0 ? seg->end : seg->synced;
    return rc;
}

int oc_moved_settle(struct oc_seglog *log, struct oc_error *err) {
    struct oc_segment *seg;
    uint64_t after = 0;
    int rc = 0;

    while ((seg = find_unsettled(log, after)) != NULL) {
        int one = settle(log, seg, err);

        rc = rc != 0 ? rc : one;
        after = seg->id;
        log->seg_dir_moved_dirty = true;
    }
    if (rc == 0 && log->seg_dir_moved_dirty) {
        rc = log->disk->sync_dir(log->disk->ctx, "seg", err);
        log->seg_dir_moved_dirty = rc != 0;
    }
    if (rc != 0) {
        oc_n_add(&log->n.sync_failures, 1);
    } else {
        end_doubt(log);
    }
    return rc == 0 ? 0 : OC_E_UNAVAILABLE;
}
