/* Segments: the table of all of them, opening the next one, sealing and poisoning.
 *
 * A segment's file is made ahead of its use, with its blocks reserved but without a header; the
 * header goes out with the first records. So it can say where the log really was when the segment
 * took over (prev_segment, prev_end): what lies behind that position in older segments is not part
 * of the log, and what is missing before it is a hole. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/event.h"
#include "base/plant.h"
#include "store/log/seglog.h"

/* ids only ever grow, so that a leftover never gets in the way; but not without end */
#define CREATE_TRIES  16
#define BORROWED_PART 8u /* a segment that comes out of the reserve is this much smaller */

int oc_idvec_add(struct oc_idvec *v, uint64_t id) {
    if (v->count == v->cap) {
        size_t cap = v->cap == 0 ? 64 : v->cap * 2;
        uint64_t *grown = reallocarray(v->v, cap, sizeof *grown);

        if (grown == NULL) {
            return OC_E_EXHAUSTED;
        }
        v->v = grown;
        v->cap = cap;
    }
    v->v[v->count++] = id;
    return 0;
}

int oc_segments_add(struct oc_segments *t, struct oc_segment *seg) {
    int rc = 0;

    pthread_mutex_lock(&t->mu);
    if (t->count == t->cap) {
        size_t cap = t->cap == 0 ? 64 : t->cap * 2;
        struct oc_segment **grown = reallocarray(t->v, cap, sizeof(*grown));

        if (grown == NULL) {
            rc = OC_E_EXHAUSTED;
        } else {
            t->v = grown;
            t->cap = cap;
        }
    }
    if (rc == 0) {
        size_t at = t->count;

        /* Ids are given out before the files are made: a little out of order. */
        while (at > 0 && t->v[at - 1]->id > seg->id) {
            t->v[at] = t->v[at - 1];
            at--;
        }
        OC_CHECK(at == 0 || t->v[at - 1]->id < seg->id);
        t->v[at] = seg;
        t->count++;
    }
    pthread_mutex_unlock(&t->mu);
    return rc;
}

/* NULL: none. The caller holds t->mu. */
static struct oc_segment *find_locked(const struct oc_segments *t, uint64_t id) {
    size_t lo = 0, hi = t->count;

    while (lo < hi) {
        size_t mid = lo + (hi - lo) / 2;

        if (t->v[mid]->id < id) {
            lo = mid + 1;
        } else {
            hi = mid;
        }
    }
    return lo < t->count && t->v[lo]->id == id ? t->v[lo] : NULL;
}

struct oc_segment *oc_segments_find(struct oc_segments *t, uint64_t id) {
    pthread_mutex_lock(&t->mu);
    struct oc_segment *found = find_locked(t, id);
    pthread_mutex_unlock(&t->mu);
    return found;
}

bool oc_segments_is_requeued(struct oc_segments *t, uint64_t id) {
    pthread_mutex_lock(&t->mu);
    const struct oc_segment *seg = find_locked(t, id);
    bool requeued = seg != NULL && atomic_load(&seg->requeued);
    pthread_mutex_unlock(&t->mu);
    return requeued;
}

void oc_segments_remove(struct oc_seglog *log, struct oc_segment *seg) {
    struct oc_segments *t = &log->segs;
    uint64_t oldest = seg->id;

    pthread_mutex_lock(&log->append_mu);
    pthread_mutex_lock(&t->mu);
    for (size_t i = 0; i < t->count; i++) {
        if (t->v[i] == seg) {
            memmove(&t->v[i], &t->v[i + 1], (t->count - i - 1) * sizeof(t->v[0]));
            t->count--;
            break;
        }
    }
    oldest = t->count > 0 && t->v[0]->id < oldest ? t->v[0]->id : oldest;
    pthread_mutex_unlock(&t->mu);
    pthread_mutex_unlock(&log->append_mu);
    /* Otherwise the short ids below it may be those of the newest segments. */
    if (oc_n_get(&log->next_segment) - oldest < OC_ID_SPAN_OLD) {
        oc_live_trim(&log->live, oldest);
    }
    oc_footer_free(seg->footer);
    free(seg);
}

uint64_t oc_segments_span(struct oc_seglog *log) {
    uint64_t span = 0;

    pthread_mutex_lock(&log->segs.mu);
    if (log->segs.count > 0) {
        span = oc_n_get(&log->next_segment) - log->segs.v[0]->id;
    }
    pthread_mutex_unlock(&log->segs.mu);
    return span;
}

uint64_t oc_segments_take_id(struct oc_seglog *log, enum oc_space_for what) {
    uint64_t id = oc_n_get(&log->next_segment);
    uint64_t most = what < OC_SPACE_MOVES ? OC_ID_SPAN_TIGHT : OC_ID_SPAN;

    if (oc_segments_span(log) >= most) {
        return 0;
    }
    atomic_store(&log->next_segment, oc_id_after(id));
    return id;
}

/* The salt of a segment that is there. */
static bool find_salt(struct oc_segments *t, uint64_t id, uint64_t *ret) {
    pthread_mutex_lock(&t->mu);
    const struct oc_segment *seg = find_locked(t, id);
    if (seg != NULL) {
        *ret = seg->salt;
    }
    pthread_mutex_unlock(&t->mu);
    return seg != NULL;
}

int oc_seglog_segment(struct oc_seglog *log, uint64_t id, bool nowait, struct oc_handle **ret,
                      struct oc_error *err) {
    struct oc_handle *h = oc_files_peek(&log->files, OC_KIND_SEGMENT, id);

    if (h != NULL) {
        *ret = h;
        return 0;
    }
    uint64_t salt;
    if (!find_salt(&log->segs, id, &salt)) {
        return oc_error_set(err, OC_E_NOT_FOUND, "there is no segment %" PRIu64, id);
    }
    if (nowait) {
        return OC_AGAIN;
    }
    return oc_files_get(&log->files, OC_KIND_SEGMENT, id, salt, ret, err);
}

static int open_new(struct oc_seglog *log, uint64_t id, uint64_t salt, struct oc_handle **ret,
                    struct oc_error *err) {
    char path[OC_PATH_BYTES];
    int rc = oc_files_create(&log->files, OC_KIND_SEGMENT, id, salt, ret, err);

    oc_file_path(path, OC_KIND_SEGMENT, id);
    if (rc == OC_E_EXHAUSTED && oc_spares_after_failure(log, path, OC_INODE_LOG)) {
        rc = oc_files_get(&log->files, OC_KIND_SEGMENT, id, salt, ret, err);
    }
    if (rc == 0) {
        atomic_store(&log->inodes.log_waits, false);
    }
    return rc;
}

/* Make the file of a new segment, of at least so many bytes. No lock is needed; `id` and `salt`
 * were given out by the caller. OC_AGAIN if the disk limit leaves no room for it. */
static int create_file(struct oc_seglog *log, uint64_t id, uint64_t salt, uint64_t least,
                       enum oc_space_for what, struct oc_segment **ret,
                       struct oc_handle **ret_handle, struct oc_error *err) {
    char path[OC_PATH_BYTES];
    struct oc_handle *h = NULL;

    bool borrowed =
        what != OC_SPACE_WRITES && !oc_space_has(&log->space, log->segment_bytes, OC_SPACE_WRITES);
    uint64_t want =
        borrowed ? oc_space_round(log->segment_bytes / BORROWED_PART) : log->segment_bytes;
    uint64_t capacity = oc_space_take_some(&log->space, want, least, what);
    if (capacity == 0) {
        return OC_AGAIN;
    }
    struct oc_segment *seg = calloc(1, sizeof *seg);
    int rc = seg == NULL || oc_live_ensure(&log->live, id) != 0
                 ? oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a segment")
                 : open_new(log, id, salt, &h, err);
    if (rc == 0) {
        rc = log->disk->reserve(h->file, capacity, err);
        if (rc != 0) {
            oc_file_path(path, OC_KIND_SEGMENT, id);
            oc_files_forget(&log->files, OC_KIND_SEGMENT, id);
            oc_handle_put(h);
            /* An empty file that stays is removed by the next recovery. */
            (void)log->disk->unlink(log->disk->ctx, path, NULL);
        }
    }
    if (rc != 0) {
        free(seg);
        oc_space_give(&log->space, capacity);
        return rc;
    }
    *seg = (struct oc_segment){.id = id,
                               .salt = salt,
                               .state = OC_SEGMENT_OPEN,
                               .end = OC_SEG_HEADER_BYTES,
                               .charged = capacity,
                               .borrowed = borrowed,
                               .readable = true,
                               .age = id,
                               .seen = true};
    *ret = seg;
    *ret_handle = h;
    return 0;
}

static void discard_file(struct oc_seglog *log, struct oc_segment *seg, struct oc_handle *h) {
    char path[OC_PATH_BYTES];

    oc_file_path(path, OC_KIND_SEGMENT, seg->id);
    oc_files_forget(&log->files, OC_KIND_SEGMENT, seg->id);
    oc_handle_put(h);
    /* What stays, and its reserved blocks, the next recovery removes. */
    if (log->disk->unlink(log->disk->ctx, path, NULL) == 0) {
        oc_space_give(&log->space, seg->charged);
    }
    free(seg);
}

/* append_mu held. */
static int create_inline(struct oc_seglog *log, uint64_t least, enum oc_space_for what) {
    int rc = OC_E_EXHAUSTED;

    if (log->now.mono_ns < log->retry_at_ns) {
        return log->retry_code;
    }
    /* At the cap a look costs nothing, so the first batch after space came back gets it. */
    if (!oc_space_has(&log->space, least, what)) {
        return OC_E_EXHAUSTED;
    }
    for (int i = 0; i < CREATE_TRIES; i++) {
        uint64_t id = oc_segments_take_id(log, what);

        if (id == 0) {
            return OC_E_EXHAUSTED;
        }
        rc = create_file(log, id, oc_rng_next(&log->rng), least, what, &log->spare,
                         &log->spare_handle, NULL);
        if (rc == OC_AGAIN) { /* Another thread took the room. The disk has not failed. */
            return OC_E_EXHAUSTED;
        }
        if (rc != OC_E_EXISTS) {
            break;
        }
    }
    if (rc != 0) {
        rc = rc == OC_E_EXHAUSTED ? OC_E_EXHAUSTED : OC_E_UNAVAILABLE;
        oc_n_add(&log->n.write_failures, 1);
        if (rc == OC_E_EXHAUSTED) {
            oc_space_refresh(&log->space); /* others fill the volume: reclaim must know */
        }
        log->retry_code = rc;
        log->retry_at_ns = log->now.mono_ns + OC_SEGMENT_RETRY_NS;
    }
    return rc;
}

/* append_mu held: the open segment takes no more records. */
static void close_open(struct oc_seglog *log, enum oc_segment_state state) {
    struct oc_segment *seg = log->open;

    oc_event(state == OC_SEGMENT_SEALED ? OC_EV_LOG_SEAL : OC_EV_LOG_POISON, seg->id, seg->end);
    seg->state = state;
    log->untrimmed++;
    log->open = NULL;
    oc_handle_put(OC_TAKE(log->open_handle));
}

void oc_segments_poison_open(struct oc_seglog *log) {
    OC_CHECK(log->open != NULL);
    oc_footer_free(OC_TAKE(log->open->footer));
    oc_n_add(&log->n.quarantined_segments, 1);
    atomic_store(&log->suspect, true);
    close_open(log, OC_SEGMENT_POISONED);
}

int oc_segments_leave_open(struct oc_seglog *log) {
    if (oc_seglog_sync_fails(log) && oc_seglog_sync(log, NULL) != 0) {
        return OC_E_UNAVAILABLE; /* each attempt would leave one more segment */
    }
    pthread_mutex_lock(&log->append_mu);
    if (log->open != NULL && !log->header_due) {
        close_open(log, OC_SEGMENT_SEALED);
    }
    log->mark_due = true;
    pthread_mutex_unlock(&log->append_mu);
    oc_segments_seal(log);
    return oc_seglog_mark(log);
}

int oc_segments_roll(struct oc_seglog *log, uint64_t least, enum oc_space_for what) {
    int rc = 0;

    if (log->spare != NULL && log->spare->charged < least) { /* made for less, and not used then */
        discard_file(log, OC_TAKE(log->spare), OC_TAKE(log->spare_handle));
    }
    if (log->spare == NULL) {
        rc = create_inline(log, least, what);
        if (rc != 0) {
            return rc;
        }
    }
    /* Whatever is appended must be found by the sync, so its place there is taken first. */
    if (oc_idvec_add(&log->unsynced, log->spare->id) != 0) {
        return OC_E_EXHAUSTED;
    }
    if (oc_segments_add(&log->segs, log->spare) != 0) {
        log->unsynced.count--;
        return OC_E_EXHAUSTED;
    }
    if (log->open != NULL) {
        close_open(log, OC_SEGMENT_SEALED);
    }
    log->open = OC_TAKE(log->spare);
    log->open_handle = OC_TAKE(log->spare_handle);
    pthread_mutex_lock(&log->segs.mu); /* reclaim and the figures read it with this alone */
    log->open->base = log->last_written;
    pthread_mutex_unlock(&log->segs.mu);
    log->open->footer = oc_footer_new(); /* NULL: it will have none, which costs a scan one day */
    log->header_due = true;
    log->header = (struct oc_seg_header){
        .segment = oc_id_short(log->open->id),
        .salt = log->open->salt,
        .version_base = log->last_written,
        .flags = oc_log_pos_compare(log->end, log->durable) <= 0 ? OC_SEG_SETTLED : 0,
        .prev_segment = oc_id_short(log->end.segment),
        .prev_end = (uint32_t)(log->end.offset / 8),
    };
    memcpy(log->header.boot_id, log->boot_id, sizeof log->header.boot_id);
    oc_seg_header_encode(&log->header);
    log->seg_dir_dirty = !OC_PLANT(LOST_RENAME);
    return 0;
}

void oc_segments_prepare_spare(struct oc_seglog *log) {
    struct oc_segment *seg = NULL;
    struct oc_handle *h = NULL;

    pthread_mutex_lock(&log->append_mu);
    bool wanted = log->spare == NULL && !log->preparing && log->open != NULL &&
                  log->open->end >= log->open->charged / 2 &&
                  oc_space_has(&log->space, log->segment_bytes, OC_SPACE_WRITES);
    uint64_t id = wanted ? oc_segments_take_id(log, OC_SPACE_WRITES) : 0;
    wanted = id != 0;
    log->preparing = log->preparing || wanted;
    uint64_t salt = wanted ? oc_rng_next(&log->rng) : 0;
    pthread_mutex_unlock(&log->append_mu);

    if (!wanted) {
        return;
    }
    /* When it fails the append that needs the segment tries again and answers for it. */
    int rc = create_file(log, id, salt, log->segment_bytes, OC_SPACE_WRITES, &seg, &h, NULL);

    pthread_mutex_lock(&log->append_mu);
    log->preparing = false;
    if (rc == 0 && log->spare == NULL && log->open != NULL && log->open->id < id) {
        log->spare = OC_TAKE(seg);
        log->spare_handle = OC_TAKE(h);
    }
    pthread_mutex_unlock(&log->append_mu);
    if (seg != NULL) {
        discard_file(log, seg, h);
    }
}

/* A footer that passes what the segment was charged with needs room of its own. */
static bool charge(struct oc_seglog *log, uint64_t *charged, uint64_t bytes) {
    uint64_t want = oc_space_round(bytes);

    if (want > *charged) {
        if (!oc_space_take(&log->space, want - *charged, OC_SPACE_LAST)) {
            return false;
        }
        *charged = want;
    }
    return true;
}

/* Abandoned records must be erased durably before a footer hides them. Reclaim then removes the
 * later segment whose header voids them, and a power loss would bring them back. */
static bool erase_void(struct oc_seglog *log, const struct oc_segment *seg, struct oc_file *file,
                       uint64_t end) {
    pthread_mutex_lock(&log->segs.mu);
    bool has_void = seg->has_void;
    pthread_mutex_unlock(&log->segs.mu);
    /* One that is not durable yet is left to the next sync round, which must see any failure. */
    if (!has_void || !oc_seglog_is_durable(log, (struct oc_log_pos){seg->id, end})) {
        return true;
    }
    bool erased = log->disk->truncate(file, end, NULL) == 0 && log->disk->sync(file, NULL) == 0;

    oc_n_add(&log->n.sync_failures, !erased); /* reclaim tries another sync */
    return erased;
}

/* Write the footer behind the records and give back what was reserved and not used. */
static void write_footer(struct oc_seglog *log, struct oc_segment *seg, uint64_t end,
                         struct oc_footer_builder *footer, uint64_t *charged, uint64_t *ret_bytes) {
    struct oc_handle *h = NULL;
    struct oc_buf buf;

    /* Until the rest was given back for certain, all of it counts. */
    *ret_bytes = end > *charged ? end : *charged;
    oc_buf_init(&buf, (size_t)(2 * log->segment_bytes) + 4096);
    if (oc_seglog_segment(log, seg->id, false, &h, NULL) == 0) {
        uint64_t size = end;

        if (erase_void(log, seg, h->file, end) && footer != NULL &&
            oc_footer_encode(footer, seg->salt, oc_id_short(seg->id), end, &buf) == 0 &&
            charge(log, charged, end + buf.len)) {
            struct iovec iov = {buf.data, buf.len};

            if (log->disk->pwritev(h->file, &iov, 1, end, NULL) == 0) {
                size = end + buf.len;
            } else {
                oc_n_add(&log->n.write_failures, 1);
            }
        }
        /* Failing leaves blocks reserved behind the end and no footer: both only cost. */
        if (log->disk->truncate(h->file, size, NULL) == 0) {
            *ret_bytes = size;
        }
        /* Only its footer tells a start that all records of a moved segment were durable. */
        if (seg->moved && size > end && log->disk->sync(h->file, NULL) != 0) {
            oc_n_add(&log->n.sync_failures, 1);
        }
        oc_handle_put(h);
    }
    oc_buf_done(&buf);
}

/* append_mu held. */
static struct oc_segment *find_closed(struct oc_seglog *log) {
    struct oc_segment *found = NULL;

    if (log->untrimmed == 0) {
        return NULL;
    }
    log->untrimmed--;
    pthread_mutex_lock(&log->segs.mu);
    for (size_t i = log->segs.count; i > 0 && found == NULL; i--) {
        struct oc_segment *seg = log->segs.v[i - 1];

        if (seg->state == OC_SEGMENT_SEALED ||
            (seg->state == OC_SEGMENT_POISONED && !seg->trimmed)) {
            found = seg;
        }
    }
    pthread_mutex_unlock(&log->segs.mu);
    return found;
}

void oc_segments_seal(struct oc_seglog *log) {
    for (;;) {
        uint64_t bytes;

        pthread_mutex_lock(&log->append_mu);
        struct oc_segment *seg = find_closed(log);
        if (seg == NULL) {
            pthread_mutex_unlock(&log->append_mu);
            return;
        }
        struct oc_footer_builder *footer = OC_TAKE(seg->footer);
        uint64_t end = seg->end, charged = seg->charged;
        seg->trimmed = true;
        seg->sealing = true;
        if (seg->state == OC_SEGMENT_SEALED) {
            seg->state = OC_SEGMENT_DONE;
        }
        pthread_mutex_unlock(&log->append_mu);

        write_footer(log, seg, end, footer, &charged, &bytes);
        oc_footer_free(footer);

        uint64_t now_charged = oc_space_round(bytes);
        pthread_mutex_lock(&log->append_mu);
        seg->charged = now_charged;
        seg->sealing = false;
        pthread_mutex_unlock(&log->append_mu);
        if (now_charged >
            charged) { /* found by a start, with blocks reserved in front of its end */
            oc_space_force(&log->space, now_charged - charged);
        } else {
            oc_space_give(&log->space, charged - now_charged);
        }
    }
}

bool oc_seglog_doubt_lasts(struct oc_seglog *log, uint64_t doubt) {
    pthread_mutex_lock(&log->segs.mu);
    bool there = doubt != 0 && log->segs.count > 0 && log->segs.v[0]->id <= doubt;

    pthread_mutex_unlock(&log->segs.mu);
    return there;
}

uint64_t oc_seglog_doubt(struct oc_seglog *log, bool more) {
    uint64_t doubt = atomic_load(&log->doubt);

    if (more || atomic_load(&log->suspect)) {
        pthread_mutex_lock(&log->append_mu);
        doubt = oc_id_before(log->next_segment);
        pthread_mutex_unlock(&log->append_mu);
        return doubt;
    }
    if (doubt == 0) {
        return 0;
    }
    if (oc_seglog_doubt_lasts(log, doubt)) {
        return doubt;
    }
    atomic_store(&log->doubt, 0);
    return 0;
}

void oc_seglog_limit_doubt(struct oc_seglog *log) {
    if (atomic_load(&log->suspect)) {
        /* In this order, so that a writer always sees one of the two. */
        pthread_mutex_lock(&log->append_mu);
        atomic_store(&log->doubt, oc_id_before(log->next_segment));
        atomic_store(&log->suspect, false);
        pthread_mutex_unlock(&log->append_mu);
    }
    (void)oc_seglog_doubt(log, false); /* ends it if those segments are gone */
}
