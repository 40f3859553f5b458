/* Bringing the log back: which segments there are, what of them counts, the cut after a power loss,
 * the replay (by several threads, a segment at a time), and the state from which appending goes on.
 */
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/event.h"
#include "base/minmax.h"
#include "store/log/recover.h"

#define PAGE_BYTES 4096u /* the smallest; larger ones are a multiple */

/* ---- threads ---- */

struct runner {
    int (*fn)(void *arg, unsigned thread);
    void *arg;
    unsigned thread;
    int rc;
};

static void *run(void *arg) {
    struct runner *r = arg;

    r->rc = r->fn(r->arg, r->thread);
    return NULL;
}

int oc_run_threads(unsigned threads, int (*fn)(void *arg, unsigned thread), void *arg) {
    struct runner runners[OC_THREADS_MAX];
    pthread_t ids[OC_THREADS_MAX];
    unsigned started = 0;
    int rc = 0;

    OC_CHECK(threads >= 1 && threads <= OC_THREADS_MAX);
    for (unsigned i = 0; i + 1 < threads; i++) {
        runners[i] = (struct runner){fn, arg, i, 0};
        if (pthread_create(&ids[i], NULL, run, &runners[i]) != 0) {
            break; /* the shares of those that are missing are done here */
        }
        started++;
    }
    for (unsigned i = started; i < threads; i++) {
        int one = fn(arg, i);

        rc = rc != 0 ? rc : one;
    }
    for (unsigned i = 0; i < started; i++) {
        pthread_join(ids[i], NULL);
        rc = rc != 0 ? rc : runners[i].rc;
    }
    return rc;
}

/* ---- what is there ---- */

struct file_listing {
    struct oc_foundvec found;
    struct oc_idvec empty;
    bool moved_new; /* a moved segment that never got its name */
};

static bool parse_name(const char *name, uint64_t *ret) {
    uint64_t id = 0;
    size_t i;

    for (i = 0; i < 16; i++) {
        char c = name[i];

        if (c >= '0' && c <= '9') {
            id = id << 4 | (uint64_t)(c - '0');
        } else if (c >= 'a' && c <= 'f') {
            id = id << 4 | (uint64_t)(c - 'a' + 10);
        } else {
            return false;
        }
    }
    *ret = id;
    return strcmp(name + i, ".seg") == 0 && oc_id_is_valid(id) && id < INT64_MAX;
}

static int list_one(void *arg, const char *name, uint64_t size_bytes) {
    struct file_listing *l = arg;
    struct oc_foundvec *f = &l->found;
    uint64_t id;

    if (strcmp(name, "moved.new") == 0) {
        l->moved_new = true;
        return 0;
    }
    if (size_bytes == OC_DISK_NO_FILE || !parse_name(name, &id)) {
        return 0; /* not ours: neither read nor touched */
    }
    if (size_bytes == 0) {
        return oc_idvec_add(&l->empty, id); /* prepared and never used */
    }
    if (f->count == f->cap) {
        size_t cap = f->cap == 0 ? 64 : f->cap * 2;
        struct oc_found *grown = reallocarray(f->v, cap, sizeof *grown);

        if (grown == NULL) {
            return OC_E_EXHAUSTED;
        }
        f->v = grown;
        f->cap = cap;
    }
    f->v[f->count++] = (struct oc_found){.id = id, .size = size_bytes, .limit = UINT64_MAX};
    return 0;
}

static int by_id(const void *a, const void *b) {
    uint64_t x = ((const struct oc_found *)a)->id, y = ((const struct oc_found *)b)->id;

    return (x > y) - (x < y);
}

static void note_bad_header(struct oc_seglog *log, const struct oc_found *seg) {
    oc_n_add(&log->n.quarantined_segments, 1);
    oc_vclock_note_damage(log, seg->id, 0, seg->size);
}

static int read_header(struct oc_seglog *log, struct oc_found *seg, struct oc_error *err) {
    static const uint8_t zeros[OC_SEG_HEADER_BYTES];
    uint8_t bytes[OC_SEG_HEADER_BYTES];
    struct oc_handle *h = NULL;
    int rc = oc_files_get(&log->files, OC_KIND_SEGMENT, seg->id, 0, &h, err);

    if (rc != 0) {
        return rc;
    }
    int64_t n = log->disk->pread(h->file, bytes, sizeof bytes, 0, false, NULL);
    seg->blank = n >= 0 && ((size_t)n < sizeof bytes || memcmp(bytes, zeros, sizeof bytes) == 0);
    if (n < 0) {
        atomic_store(&log->suspect, true);
        n = 0;
    }
    rc = oc_seg_header_decode(oc_span(bytes, (size_t)n), &seg->header, err);
    seg->readable = rc == 0 && seg->header.segment == oc_id_short(seg->id);
    seg->moved = seg->readable && (seg->header.flags & OC_SEG_MOVED) != 0;
    h->salt = seg->readable ? seg->header.salt : 0;
    oc_handle_put(h);
    if (rc == OC_E_UNIMPLEMENTED) {
        return rc;
    }
    if (!seg->readable && !seg->blank) {
        note_bad_header(log, seg);
    }
    return 0;
}

static enum oc_stream stream_of(const struct oc_seg_header *h) {
    if ((h->flags & OC_SEG_KEPT) == 0) {
        return OC_STREAM_YOUNG;
    }
    return h->prev_segment == h->segment ? OC_STREAM_KEPT : OC_STREAM_COLD;
}

/* A stream's copies are synced before its next segment is made. */
static void find_maybe_open(struct oc_foundvec *found) {
    const struct oc_seg_header *next[OC_STREAMS] = {NULL};

    for (size_t i = found->count; i > 0; i--) {
        struct oc_found *seg = &found->v[i - 1];

        if (seg->moved) {
            const struct oc_seg_header *h = next[stream_of(&seg->header)];

            seg->maybe_open =
                h == NULL || memcmp(h->boot_id, seg->header.boot_id, sizeof h->boot_id) != 0;
            next[stream_of(&seg->header)] = &seg->header;
        }
    }
}

/* What a later segment's header gave up does not count. */
static void apply_limits(struct oc_foundvec *found) {
    struct oc_log_pos from = {UINT64_MAX, UINT64_MAX};

    for (size_t i = found->count; i > 0; i--) {
        struct oc_found *seg = &found->v[i - 1];

        if (seg->moved) {
            continue;
        }
        if (seg->id > from.segment) {
            seg->is_void = true;
            seg->limit = 0;
            continue;
        }
        if (seg->id == from.segment) {
            seg->limit = from.offset;
        }
        if (seg->readable) {
            from = (struct oc_log_pos){oc_id_widen(seg->header.prev_segment, seg->id),
                                       (uint64_t)seg->header.prev_end * 8};
        } else {
            from = (struct oc_log_pos){UINT64_MAX, UINT64_MAX};
        }
    }
}

static int list_segments(struct oc_seglog *log, struct oc_foundvec *ret, struct oc_error *err) {
    struct file_listing l = {0};
    int rc = log->disk->list_dir(log->disk->ctx, "seg", list_one, &l, err);

    *ret = l.found;
    if (l.found.count > 0) {
        qsort(l.found.v, l.found.count, sizeof *l.found.v, by_id);
        log->next_segment = oc_id_after(l.found.v[l.found.count - 1].id);
    }
    for (size_t i = 0; i < l.empty.count && rc == 0; i++) {
        char path[OC_PATH_BYTES];

        log->next_segment = oc_max(log->next_segment, oc_id_after(l.empty.v[i]));
        oc_file_path(path, OC_KIND_SEGMENT, l.empty.v[i]);
        /* One that stays costs its reserved blocks until the next start. */
        (void)log->disk->unlink(log->disk->ctx, path, NULL);
    }
    free(l.empty.v);
    if (l.moved_new) {
        /* One that stays costs its blocks until it is tried again. */
        (void)log->disk->unlink(log->disk->ctx, "seg/moved.new", NULL);
    }
    for (size_t i = 0; i < l.found.count && rc == 0; i++) {
        rc = read_header(log, &l.found.v[i], err);
    }
    if (rc == 0) {
        apply_limits(&l.found);
        find_maybe_open(&l.found);
    }
    return rc;
}

/* ---- replay ---- */

struct file_at {
    struct oc_log_pos pos;
    uint64_t file;
};

struct recovery_lane { /* what one thread gathers */
    uint8_t *buffer;
    uint64_t newest, newest_stamp, newest_put;
    struct oc_log_pos mark;
    struct file_at *files; /* value files committed under the running kernel: maybe not synced */
    size_t file_count, file_cap;
};

struct replay {
    struct oc_seglog *log;
    struct oc_recovery *rec;
    const struct oc_replay *cb;
    struct oc_foundvec *found;
    struct oc_segment **segments; /* one per found */
    _Atomic size_t next;
    _Atomic int failed;
    struct recovery_lane lanes[OC_THREADS_MAX];
};

struct reading { /* one segment by one thread */
    struct replay *p;
    struct recovery_lane *lane;
    unsigned thread;
    struct oc_found *seg;
    struct oc_segment *table;
    struct oc_handle *handle;
    struct oc_footer_builder *footer;
    uint64_t from, end;
    uint64_t version; /* of the last record that was read */
    bool has_footer;
    bool checks_values; /* it may end with copies that a power loss tore */
    bool damaged;       /* it must not get a footer, which would hide that from the next start */
    bool unsynced;
};

static int note_file(struct reading *g, uint64_t offset, uint64_t file) {
    struct recovery_lane *lane = g->lane;

    if (lane->file_count == lane->file_cap) {
        size_t cap = lane->file_cap == 0 ? 64 : lane->file_cap * 2;
        struct file_at *grown = reallocarray(lane->files, cap, sizeof *grown);

        if (grown == NULL) {
            return OC_E_EXHAUSTED;
        }
        lane->files = grown;
        lane->file_cap = cap;
    }
    lane->files[lane->file_count++] = (struct file_at){{g->seg->id, offset}, file};
    return 0;
}

/* No record of the segment, and none that was copied into it, is newer than this. */
static uint64_t newest_possible(const struct oc_foundvec *found, const struct oc_found *seg) {
    for (const struct oc_found *next = seg + 1; next < found->v + found->count; next++) {
        if (next->readable && !next->moved && !next->is_void) {
            return next->header.version_base;
        }
    }
    return UINT64_MAX;
}

/* Records in front of `end` are missing, and no footer lists them. Unless the checkpoint has their
 * keys, they may have replaced any older value (I42). */
static void note_unknown_keys(struct reading *g, uint64_t end) {
    if (end <= g->from) {
        return;
    }
    if (g->seg->moved) {
        oc_n_raise(&g->p->log->outdated, newest_possible(g->p->found, g->seg));
    } else {
        oc_n_raise(&g->p->log->outdated, oc_max(g->version, g->seg->header.version_base));
    }
}

static bool was_unsynced(const struct reading *g, uint64_t offset, uint64_t end) {
    return !g->has_footer &&
           oc_recover_was_unsynced(g->p->log, g->p->rec, g->seg, g->handle, offset, end);
}

static void note_bad_copy(struct reading *g, uint64_t offset) {
    g->damaged = true;
    if (!was_unsynced(g, offset, g->end)) {
        oc_n_add(&g->p->log->n.corrupt_records, 1);
    }
}

static int replay_record(void *arg, uint64_t offset, const struct oc_record *r) {
    struct reading *g = arg;
    struct oc_record record = *r;
    struct oc_file_ref ref;
    struct oc_mark mark;
    int rc = 0;

    g->end = offset + r->total_len;
    g->version = r->version;
    oc_segment_note(g->table, r);
    if (g->footer != NULL && oc_footer_add(g->footer, offset, r) != 0) {
        oc_footer_free(OC_TAKE(g->footer));
    }
    if (r->version > g->lane->newest) {
        g->lane->newest = r->version;
    }
    if (r->kind == OC_REC_MARK) {
        if (oc_rec_mark(r, &mark)) {
            g->lane->mark = oc_log_pos_max(
                g->lane->mark,
                (struct oc_log_pos){oc_id_widen(mark.segment, g->seg->id), mark.offset});
        }
        return 0;
    }
    uint64_t stamp = r->stamp != 0 ? r->stamp : r->version;
    if (r->kind != OC_REC_TOMBSTONE && stamp > g->lane->newest_stamp) {
        g->lane->newest_stamp = stamp;
    }
    if (r->kind != OC_REC_TOMBSTONE && r->version > g->lane->newest_put) {
        g->lane->newest_put = r->version;
    }
    if (offset < g->from) {
        return 0;
    }
    if (g->checks_values && !oc_rec_value_ok(r)) {
        note_bad_copy(g, offset);
        record.kind = OC_REC_FILE; /* without a value it is unreadable, so its source wins */
        record.value = OC_SPAN_EMPTY;
    } else if (r->kind == OC_REC_FILE) {
        if (!oc_rec_file_ref(r, &ref)) {
            record.value = OC_SPAN_EMPTY;
        } else if (g->unsynced) {
            rc = note_file(g, offset, ref.file);
        }
    }
    oc_n_add(&g->p->log->n.recovered_records, 1);
    return rc != 0 ? rc
                   : g->p->cb->record(g->p->cb->arg, g->thread, oc_id_short(g->seg->id), offset,
                                      &record);
}

/* A killed process leaves the write that it was in as far as the kernel had come: whole pages, and
 * nothing behind them. Nobody was told that it succeeded. */
static bool is_torn(const struct reading *g, uint64_t end) {
    return end == g->seg->size && end % PAGE_BYTES == 0 &&
           memcmp(g->seg->header.boot_id, g->p->log->boot_id, sizeof g->p->log->boot_id) == 0 &&
           !atomic_load(&g->p->log->suspect);
}

static void replay_bad(void *arg, uint64_t offset, uint64_t bytes) {
    struct reading *g = arg;

    if (is_torn(g, offset + bytes)) {
        return;
    }
    if (was_unsynced(g, offset, offset + bytes)) {
        g->damaged = g->damaged || offset + bytes < g->seg->size; /* a new footer replaces a tail */
        return;
    }
    oc_event(OC_EV_QUARANTINE, g->seg->id, offset);
    g->damaged = true;
    note_unknown_keys(g, offset + bytes);
    oc_vclock_note_damage(g->p->log, g->seg->id, offset, bytes);
    oc_n_add(&g->p->log->n.corrupt_records, 1);
}

/* A footer's entry has no value; that of a FILE is read from the record. */
static int replay_entry(void *arg, uint64_t offset, const struct oc_record *r) {
    struct reading *g = arg;
    uint8_t bytes[sizeof(struct oc_file_ref)];
    struct oc_record record = *r;

    if (r->kind == OC_REC_FILE && offset >= g->from) {
        struct oc_record head;
        size_t need, len = oc_rec_head_len(r) + sizeof bytes;
        uint8_t *whole = g->lane->buffer;
        int64_t n = g->p->log->disk->pread(g->handle->file, whole, len, offset, false, NULL);

        if (n == (int64_t)len && oc_rec_decode(oc_span(whole, len), g->handle->salt, offset,
                                               g->end + len, &head, &need) == 0) {
            record.value = head.value;
            record.value_crc = head.value_crc;
            record.value_len = head.value_len;
        } else if (n < 0) {
            atomic_store(&g->p->log->suspect, true);
            oc_vclock_note_damage(g->p->log, g->seg->id, offset, len);
        }
    }
    uint64_t end = g->end;
    int rc = replay_record(g, offset, &record);
    g->end = end; /* the footer says where the records end */
    return rc;
}

static int read_segment(struct reading *g, struct oc_segment *seg) {
    struct oc_seglog *log = g->p->log;
    struct oc_walk walk = {.arg = g, .record = replay_record, .bad = replay_bad};
    uint64_t end = g->seg->size < g->seg->limit ? g->seg->size : g->seg->limit;
    struct oc_footer_info info;
    uint8_t *bytes = NULL;
    int rc;

    bool footer =
        oc_segment_footer(log, g->handle, g->seg->size, &bytes, &info) == 0 && info.data_end <= end;
    g->has_footer = footer;
    g->checks_values = !footer && g->seg->maybe_open &&
                       memcmp(g->seg->header.boot_id, log->boot_id, sizeof log->boot_id) != 0;
    if (footer && info.has_entries) {
        g->end = info.data_end;
        rc = oc_footer_each(&info, replay_entry, g);
        if (rc == 0) {
            g->lane->mark = oc_log_pos_max(g->lane->mark, oc_log_pos_widen(info.mark, g->seg->id));
            oc_n_add(&log->n.bytes_done, g->seg->size);
        }
    } else {
        if (!footer) {
            g->footer = oc_footer_new();
        }
        g->end = OC_SEG_HEADER_BYTES;
        rc = oc_segment_walk(log, g->handle, OC_SEG_HEADER_BYTES, footer ? info.data_end : end,
                             g->checks_values, g->lane->buffer, &walk);
    }
    if (!footer && g->seg->limit != UINT64_MAX && g->end < g->seg->limit) {
        note_unknown_keys(g, g->seg->limit); /* the next segment says that it was longer */
        g->damaged = true;
    }
    if (!footer && g->damaged) {
        /* Nobody closes it. Failing leaves the blocks that were reserved behind its end. */
        (void)log->disk->truncate(g->handle->file, g->seg->size, NULL);
    }
    seg->has_void = seg->has_void && !footer;
    free(bytes);
    seg->end = g->end;
    atomic_store(&seg->seen, true);
    seg->state = OC_SEGMENT_DONE;
    if (rc == 0 && !footer && !g->damaged) {
        seg->state = OC_SEGMENT_SEALED;
        seg->footer = OC_TAKE(g->footer);
    }
    oc_footer_free(g->footer);
    oc_n_add(&log->n.recovered_bytes, g->end);
    oc_event(OC_EV_RECOVER, seg->id, g->end);
    return rc;
}

static int replay_one(struct replay *p, unsigned thread, size_t i) {
    struct oc_found *found = &p->found->v[i];
    struct reading g = {.p = p,
                        .lane = &p->lanes[thread],
                        .thread = thread,
                        .seg = found,
                        .table = p->segments[i],
                        .unsynced = !found->moved && memcmp(found->header.boot_id, p->log->boot_id,
                                                            sizeof found->header.boot_id) == 0};

    g.from = !found->moved && found->id == p->rec->from.segment ? p->rec->from.offset : 0;
    int rc = oc_files_get(&p->log->files, OC_KIND_SEGMENT, found->id, found->header.salt, &g.handle,
                          NULL);
    if (rc == 0) {
        rc = read_segment(&g, p->segments[i]);
        oc_handle_put(g.handle);
    }
    return rc;
}

static bool to_replay(const struct replay *p, size_t i) {
    const struct oc_found *seg = &p->found->v[i];

    return seg->readable && !seg->is_void &&
           seg->id >= (seg->moved ? p->rec->moved_from : p->rec->from.segment);
}

static int replay_thread(void *arg, unsigned thread) {
    struct replay *p = arg;
    int rc = 0;

    p->lanes[thread].buffer = malloc(OC_WALK_BUFFER_BYTES);
    if (p->lanes[thread].buffer == NULL) {
        rc = OC_E_EXHAUSTED;
    }
    while (rc == 0 && atomic_load(&p->failed) == 0) {
        size_t i = atomic_fetch_add(&p->next, 1);

        if (i >= p->found->count) {
            break;
        }
        if (to_replay(p, i)) {
            rc = replay_one(p, thread, i);
        }
    }
    if (rc != 0) {
        atomic_store(&p->failed, rc);
    }
    free(OC_TAKE(p->lanes[thread].buffer));
    return rc;
}

/* ---- the table, and where appending goes on ---- */

/* A clean stop leaves one MARK behind its checkpoint. Without the segment's header its checksum
 * cannot be verified, but it names its own position. */
static bool is_last_mark(struct oc_seglog *log, struct oc_log_pos at, struct oc_log_pos end) {
    struct {
        struct oc_rec_header head;
        struct oc_mark mark;
    } r;
    struct oc_handle *h = NULL;

    if (end.segment != at.segment || end.offset != at.offset + sizeof r ||
        oc_files_get(&log->files, OC_KIND_SEGMENT, at.segment, 0, &h, NULL) != 0) {
        return false;
    }
    int64_t n = log->disk->pread(h->file, &r, sizeof r, at.offset, false, NULL);

    oc_handle_put(h);
    return n == (int64_t)sizeof r && r.head.kind == OC_REC_MARK &&
           r.mark.segment == oc_id_short(at.segment) && r.mark.offset == at.offset;
}

static int make_table(struct replay *p) {
    struct oc_seglog *log = p->log;

    p->segments = calloc(p->found->count + 1, sizeof(*p->segments));
    if (p->segments == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (size_t i = 0; i < p->found->count; i++) {
        struct oc_found *f = &p->found->v[i];
        struct oc_log_pos end = {f->id, oc_min(f->size, f->limit)};
        struct oc_segment *seg = calloc(1, sizeof *seg);

        if (seg == NULL) {
            return OC_E_EXHAUSTED;
        }
        *seg = (struct oc_segment){.id = f->id,
                                   .salt = f->readable ? f->header.salt : 0,
                                   .state = OC_SEGMENT_DONE,
                                   .trimmed = true,
                                   .end = end.offset,
                                   .charged = oc_space_round(f->size),
                                   .moved = f->moved,
                                   .kept = f->moved && (f->header.flags & OC_SEG_KEPT) != 0,
                                   .readable = f->readable,
                                   .is_void = f->is_void,
                                   .copied = true, /* who knows how far the last process came */
                                   /* Unless it has a footer. A truncation may not be durable. */
                                   .has_void = f->limit <= f->size,
                                   .base = f->readable ? f->header.version_base : 0,
                                   .age = f->moved ? oc_id_widen(f->header.prev_segment, f->id)
                                                   : f->id};
        if (oc_live_ensure(&log->live, f->id) != 0 || oc_segments_add(&log->segs, seg) != 0) {
            free(seg);
            return OC_E_EXHAUSTED;
        }
        if (f->blank) { /* the cut has removed those that were never synced */
            note_bad_header(log, f);
        }
        if (!f->readable && !f->is_void && oc_log_pos_compare(end, p->rec->from) > 0) {
            if (is_last_mark(log, p->rec->from, end)) {
                p->rec->keys_known = end;
            } else {
                oc_n_raise(&log->outdated, newest_possible(p->found, f));
            }
        }
        oc_space_force(&log->space, seg->charged);
        p->segments[i] = seg;
        if (to_replay(p, i)) {
            oc_n_add(&log->n.bytes_total, f->size);
        }
    }
    return 0;
}

/* Segments that were not replayed need a place in the eviction order too. A log segment ends where
 * the next one begins. Kept records were copied at about their segment's base. Compacted ones are
 * as old as their first source. */
static void estimate_newest(struct oc_segments *t, uint64_t newest) {
    uint64_t next_base = newest;

    for (size_t i = t->count; i-- > 0;) {
        struct oc_segment *seg = t->v[i];

        if (!seg->moved && !atomic_load(&seg->seen)) {
            oc_segment_raise(seg, next_base);
        } else if (seg->moved && oc_n_get(&seg->age) == seg->id) {
            oc_segment_raise(seg, seg->base != 0 ? seg->base : next_base);
        }
        next_base = !seg->moved && seg->readable ? seg->base : next_base;
    }
    for (size_t i = 0; i < t->count; i++) {
        uint64_t age = oc_n_get(&t->v[i]->age);
        size_t lo = 0, hi = i;

        while (lo < hi) { /* the oldest segment that is not older than the source */
            size_t mid = lo + (hi - lo) / 2;

            if (t->v[mid]->id < age) {
                lo = mid + 1;
            } else {
                hi = mid;
            }
        }
        oc_segment_raise(t->v[i], oc_n_get(&t->v[lo]->newest));
        if (oc_n_get(&t->v[i]->newest) == 0) {
            oc_segment_raise(t->v[i], t->v[i]->base);
        }
    }
}

/* A process before this one saw a sync fail, or was killed in one: then only writing again makes
 * durable. */
static void doubt_unsynced(struct oc_seglog *log, bool same_boot) {
    bool wanted = oc_salvage_wanted(log);

    if (!wanted || !same_boot) {
        oc_salvage_done(log, OC_DOUBT_LOG);
        oc_salvage_done(log, OC_DOUBT_MOVED);
        return;
    }
    log->stalled = true;
    log->values_failed = true;
    /* Only what will be synced: nobody would ever take the doubt from the others. */
    for (size_t i = 0; i < log->unsynced.count; i++) {
        oc_segments_find(&log->segs, log->unsynced.v[i])->sync_failed = true;
    }
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];

        seg->sync_failed = seg->sync_failed || oc_moved_unsettled(seg);
    }
}

static int set_end(struct replay *p, struct oc_recovery *rec) {
    struct oc_seglog *log = p->log;
    struct oc_log_pos mark = oc_log_pos_max(rec->from, rec->through);
    bool same_boot = false;

    log->end = oc_log_pos_max(rec->from, (struct oc_log_pos){0, 0});
    for (size_t i = 0; i < p->found->count; i++) {
        const struct oc_found *f = &p->found->v[i];

        if (to_replay(p, i)) {
            bool same = memcmp(f->header.boot_id, log->boot_id, sizeof log->boot_id) == 0;

            log->untrimmed += p->segments[i]->state == OC_SEGMENT_SEALED;
            if (f->moved) {
                /* Those in front of a checkpoint were synced before it. */
                p->segments[i]->synced = same ? 0 : p->segments[i]->end;
                continue;
            }
            log->end = oc_log_pos_max(log->end, (struct oc_log_pos){f->id, p->segments[i]->end});
            same_boot = same;
        } else if (f->moved) {
            p->segments[i]->synced = p->segments[i]->end;
        }
    }
    for (unsigned t = 0; t < rec->threads; t++) {
        mark = oc_log_pos_max(mark, p->lanes[t].mark);
        oc_n_raise(&log->newest_stamp, p->lanes[t].newest_stamp);
        oc_n_raise(&log->newest_put, p->lanes[t].newest_put);
        if (p->lanes[t].newest > rec->newest_version) {
            rec->newest_version = p->lanes[t].newest;
        }
    }
    /* What another kernel left was read from the device just now. */
    log->durable = same_boot ? oc_log_pos_max(mark, log->clock_marked) : log->end;
    log->marked = mark;
    log->same_boot = same_boot;
    log->mark_due = log->durable.segment != 0;
    for (size_t i = 0; i < p->found->count; i++) {
        if (same_boot && to_replay(p, i) && !p->found->v[i].moved &&
            p->found->v[i].id >= log->durable.segment &&
            oc_idvec_add(&log->unsynced, p->found->v[i].id) != 0) {
            return OC_E_EXHAUSTED;
        }
    }
    log->seg_dir_dirty = same_boot;
    doubt_unsynced(log, same_boot);
    for (unsigned t = 0; t < rec->threads; t++) {
        for (size_t i = 0; i < p->lanes[t].file_count; i++) {
            if (oc_log_pos_compare(p->lanes[t].files[i].pos, log->durable) >= 0) {
                oc_valfile_join_sync(log, p->lanes[t].files[i].file);
            }
        }
    }
    return 0;
}

/* Widens the short ids of the checkpoint and of CLOCK, and continues after all that they name. */
static int resume_ids(struct oc_seglog *log, struct oc_recovery *rec,
                      const struct oc_foundvec *found, struct oc_error *err) {
    uint64_t next = log->next_segment, newest = oc_id_before(next);
    uint64_t span = found->count > 0 ? newest - found->v[0].id : 0;

    if (span >= OC_ID_SPAN) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "the segments %016" PRIx64 " and %016" PRIx64
                            " in seg/ are not of one cache (remove the foreign file)",
                            found->v[0].id, newest);
    }
    if (span < OC_ID_SPAN_TIGHT) {
        newest += OC_ID_MARGIN / 2; /* the files of the last ids may be gone */
    }
    rec->from = oc_log_pos_widen(rec->from, newest);
    rec->through = oc_log_pos_widen(rec->through, newest);
    rec->moved_from = oc_id_widen(rec->moved_from, newest);
    rec->doubt = oc_id_widen(rec->doubt, newest);
    log->clock_marked = oc_vclock_marked(log->disk, newest);
    struct oc_log_pos known = oc_log_pos_max(rec->from, rec->through);

    next = oc_max(next, oc_id_after(oc_log_pos_max(known, log->clock_marked).segment));
    /* A replay would leave out a moved segment with a lower id. */
    log->next_segment = oc_max(next, oc_id_after(oc_excess(rec->moved_from, 1)));
    return 0;
}

int oc_seglog_recover(struct oc_seglog *log, struct oc_recovery *rec,
                      const struct oc_replay *replay, struct oc_error *err) {
    struct oc_foundvec found = {0};
    struct replay *p = calloc(1, sizeof *p);

    if (p == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the recovery");
    }
    int rc = list_segments(log, &found, err);
    if (rc == 0) {
        rc = resume_ids(log, rec, &found, err);
    }
    if (rc == 0) {
        rc = oc_recover_cut(log, rec, &found, err);
    }
    if (rc == 0) {
        *p = (struct replay){.log = log, .rec = rec, .cb = replay, .found = &found};
        rc = make_table(p);
        if (rc == 0) {
            rc = oc_run_threads(rec->threads, replay_thread, p);
        }
        if (rc == 0) {
            rc = set_end(p, rec);
            estimate_newest(&log->segs, rec->newest_version);
        }
        if (rc != 0) {
            (void)oc_error_set(err, rc, "cannot read the segments back: %s", oc_err_name(rc));
        }
    }
    for (unsigned t = 0; t < OC_THREADS_MAX; t++) {
        free(p->lanes[t].files);
    }
    free(p->segments);
    free(p);
    free(found.v);
    return rc;
}
