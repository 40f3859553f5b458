/* Rebuilding the index: checkpoint, log, then the value files that nothing names are removed.
 *
 * Threads that read segments gather entries per shard and apply a bufferful at a time, so that a
 * shard's lock is taken rarely and its tree stays in the cache while it is worked on. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/check.h"
#include "base/minmax.h"
#include "store/objects/store.h"

#define BUCKET_BYTES (48u << 10)
#define SWEEP_SLICE  4096u
/* A thread takes up to 8 MiB of buffers, so there are few where memory is scarce. */
#define INDEX_BYTES_PER_THREAD (UINT64_C(64) << 20)
#define VAL_DIRS               256u

struct load_item { /* at 8 bytes; the key follows */
    struct oc_entry entry;
    uint32_t key_len;
    uint32_t total;
};

struct load_bucket {
    uint8_t *bytes;
    size_t len;
};

struct file { /* a value file as found */
    uint64_t id;
    uint64_t size;
    _Atomic uint64_t expects; /* bytes of the value by the entry that names it; 0: nothing does */
};

struct loader {
    struct oc_objects *s;
    unsigned threads;
    struct load_bucket *buckets; /* threads * shards */
    struct file *files;          /* ascending ids */
    size_t file_count, file_cap;
    struct oc_idvec gone; /* ids of segments, ascending */
    int gone_rc;
    _Atomic unsigned next_shard;
};

/* ---- applying ---- */

static int apply_bucket(struct loader *l, unsigned shard_index, struct load_bucket *b) {
    struct oc_shard *shard = &l->s->shards[shard_index];
    uint64_t added = 0;
    int rc = 0;

    pthread_mutex_lock(&shard->mu);
    oc_index_order_segments(shard->index, oc_id_short(l->s->log.next_segment));
    for (size_t at = 0; rc >= 0 && at < b->len;) {
        const struct load_item *i = (const struct load_item *)(const void *)(b->bytes + at);
        struct oc_span key = oc_span(i + 1, i->key_len);
        struct oc_entry e = i->entry, old;
        bool present = false;

        at += i->total;
        if (oc_load_skips(l->s, &e)) {
            continue;
        }
        oc_reclaim_inherit(l->s, shard, key, &e);
        rc = oc_index_apply(shard->index, key, &e, &old, &present);
        if (rc == 1) {
            oc_objects_applied(l->s, key.len, present ? &old : NULL, &e);
            added += present ? 0 : oc_key_cost(key.len);
        }
    }
    oc_n_add(&l->s->load.index_bytes, added);
    pthread_mutex_unlock(&shard->mu);
    b->len = 0;
    return rc < 0 ? rc : oc_load_make_room(l->s);
}

static int add_record(void *arg, unsigned thread, uint32_t segment, uint64_t offset,
                      const struct oc_record *r) {
    struct loader *l = arg;
    struct oc_shard *shard = oc_shard_of(l->s, r->key);
    unsigned index = (unsigned)(shard - l->s->shards);
    struct load_bucket *b = &l->buckets[thread * l->s->shard_count + index];
    uint16_t detail = oc_vclock_detail(&l->s->log, r->version, r->expires_at_s, r->expiry_detail);
    struct load_item item = {.entry = {.version = r->version,
                                       .stamp = r->stamp,
                                       .marker = r->marker,
                                       .type_len = r->type_len,
                                       .value_len = r->object_len,
                                       .segment = segment,
                                       .offset = (uint32_t)(offset / 8),
                                       .expires_at_s = r->expires_at_s,
                                       .expiry_detail = detail}};
    struct oc_file_ref ref;
    int rc = 0;

    if (r->kind == OC_REC_TOMBSTONE) {
        item.entry.flags = OC_ENTRY_TOMBSTONE;
    } else if (r->kind == OC_REC_FILE) {
        item.entry.flags = OC_ENTRY_FILE;
        if (oc_rec_file_ref(r, &ref)) {
            oc_entry_set_file(&item.entry, ref.file);
        } else {
            item.entry.flags = OC_ENTRY_LOST; /* nobody knows which file */
        }
    }
    item.key_len = (uint32_t)r->key.len;
    item.total = (uint32_t)((sizeof item + r->key.len + 7) & ~(size_t)7);
    if (b->len > 0 && b->len + item.total > BUCKET_BYTES) {
        rc = apply_bucket(l, index, b);
    }
    if (rc == 0 && b->bytes == NULL) {
        b->bytes = malloc(BUCKET_BYTES + sizeof item + OC_KEY_MAX + 8);
        rc = b->bytes == NULL ? OC_E_EXHAUSTED : 0;
    }
    if (rc == 0) {
        memcpy(b->bytes + b->len, &item, sizeof item);
        memcpy(b->bytes + b->len + sizeof item, r->key.p, r->key.len);
        b->len += item.total;
    }
    return rc;
}

static int flush_thread(void *arg, unsigned thread) {
    struct loader *l = arg;
    int rc = 0;

    for (unsigned i = thread; rc == 0 && i < l->s->shard_count; i += l->threads) {
        for (unsigned t = 0; rc == 0 && t < l->threads; t++) {
            rc = apply_bucket(l, i, &l->buckets[t * l->s->shard_count + i]);
        }
    }
    return rc;
}

static int replay_log(struct loader *l, struct oc_recovery *rec, struct oc_error *err) {
    struct oc_replay replay = {.arg = l, .record = add_record};
    size_t count = (size_t)l->threads * l->s->shard_count;

    l->buckets = calloc(count, sizeof *l->buckets);
    if (l->buckets == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the recovery");
    }
    int rc = oc_seglog_recover(&l->s->log, rec, &replay, err);
    if (rc == 0) {
        rc = oc_run_threads(l->threads, flush_thread, l);
    }
    for (size_t i = 0; i < count; i++) {
        free(l->buckets[i].bytes);
    }
    free(l->buckets);
    return rc;
}

/* ---- value files ---- */

static int list_file(void *arg, const char *name, uint64_t size_bytes) {
    struct loader *l = arg;
    uint64_t id = 0;
    size_t i;

    if (size_bytes == OC_DISK_NO_FILE) {
        return 0;
    }
    for (i = 0; i < 16; i++) {
        char c = name[i];

        if (!((c >= '0' && c <= '9') || (c >= 'a' && c <= 'f'))) {
            return 0; /* not ours: neither read nor touched */
        }
        id = id << 4 | (uint64_t)(c <= '9' ? c - '0' : c - 'a' + 10);
    }
    if (strcmp(name + i, ".val") != 0) {
        return 0;
    }
    if (l->file_count == l->file_cap) {
        size_t cap = l->file_cap == 0 ? 256 : l->file_cap * 2;
        struct file *grown = reallocarray(l->files, cap, sizeof *grown);

        if (grown == NULL) {
            return OC_E_EXHAUSTED;
        }
        l->files = grown;
        l->file_cap = cap;
    }
    l->files[l->file_count].id = id;
    l->files[l->file_count].size = size_bytes;
    atomic_init(&l->files[l->file_count].expects, 0);
    l->file_count++;
    return 0;
}

static int by_id(const void *a, const void *b) {
    uint64_t x = ((const struct file *)a)->id, y = ((const struct file *)b)->id;

    return (x > y) - (x < y);
}

static int list_files(struct loader *l, struct oc_error *err) {
    const struct oc_disk *disk = l->s->log.disk;

    for (unsigned dir = 0; dir < VAL_DIRS; dir++) {
        static const char digit[] = "0123456789abcdef";
        char path[] = {'v', 'a', 'l', '/', digit[dir >> 4], digit[dir & 15], '\0'};
        int rc = disk->list_dir(disk->ctx, path, list_file, l, err);

        if (rc != 0 && rc != OC_E_NOT_FOUND) {
            return rc;
        }
    }
    if (l->file_count > 1) {
        qsort(l->files, l->file_count, sizeof *l->files, by_id);
    }
    return 0;
}

static struct file *find_file(const struct loader *l, uint64_t id) {
    size_t lo = 0, hi = l->file_count;

    while (lo < hi) {
        size_t mid = lo + (hi - lo) / 2;

        if (l->files[mid].id < id) {
            lo = mid + 1;
        } else {
            hi = mid;
        }
    }
    return lo < l->file_count && l->files[lo].id == id ? &l->files[lo] : NULL;
}

static bool is_gone(const struct loader *l, const struct oc_entry *e) {
    size_t lo = 0, hi = l->gone.count;

    if (hi == 0 || (e->flags & OC_ENTRY_FILE) != 0) {
        return false;
    }
    while (lo < hi) {
        size_t mid = lo + (hi - lo) / 2;

        if (l->gone.v[mid] < e->segment) {
            lo = mid + 1;
        } else {
            hi = mid;
        }
    }
    return lo < l->gone.count && l->gone.v[lo] == e->segment;
}

static int name_file(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct loader *l = arg;

    if ((e->flags & OC_ENTRY_TOMBSTONE) != 0) {
        return OC_SWEEP_REMOVE; /* everything older has been applied */
    }
    if (is_gone(l, e)) {
        oc_objects_account(l->s, key.len, e, NULL);
        return OC_SWEEP_REMOVE; /* evicted since the checkpoint */
    }
    if ((e->flags & OC_ENTRY_FILE) != 0) {
        struct file *f = find_file(l, oc_entry_file(e));

        /* One that is missing or short is found by the read that wants it. */
        if (f != NULL) {
            atomic_store_explicit(&f->expects, e->value_len, memory_order_relaxed);
        }
    }
    return OC_SWEEP_NEXT;
}

static int finish_thread(void *arg, unsigned thread) {
    struct loader *l = arg;
    struct oc_index_cursor *cursor = calloc(1, sizeof *cursor);

    (void)thread;
    if (cursor == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (;;) {
        unsigned i = atomic_fetch_add(&l->next_shard, 1);
        struct oc_index_stats st;

        if (i >= l->s->shard_count) {
            break;
        }
        struct oc_shard *shard = &l->s->shards[i];
        pthread_mutex_lock(&shard->mu);
        oc_index_stats(shard->index, &st);
        if (st.tombstones > 0 || l->file_count > 0 || l->gone.count > 0) {
            oc_index_cursor_reset(cursor);
            (void)oc_index_sweep(shard->index, cursor, SIZE_MAX, name_file, l);
        }
        pthread_mutex_unlock(&shard->mu);
    }
    free(cursor);
    return 0;
}

static void note_gone(void *arg, uint32_t segment, uint64_t bytes) {
    struct loader *l = arg;

    (void)bytes;
    if (l->gone_rc == 0 &&
        oc_segments_find(&l->s->log.segs, oc_segments_id(&l->s->log, segment)) == NULL) {
        l->gone_rc = oc_idvec_add(&l->gone, segment);
    }
}

/* Segments that entries of the checkpoint name and that were reclaimed after it. */
static int find_gone(struct loader *l) {
    oc_live_each(&l->s->log.live, note_gone, l);
    return l->gone_rc;
}

static void settle_files(struct loader *l) {
    struct oc_seglog *log = &l->s->log;

    for (size_t i = 0; i < l->file_count; i++) {
        struct file *f = &l->files[i];
        uint64_t expects = atomic_load(&f->expects), size = oc_space_round(f->size);
        uint64_t whole = expects == 0 ? 0 : oc_space_round(oc_valfile_bytes(expects));

        oc_n_add(&log->n.value_files, 1);
        /* A power loss may have left it shorter than the entry says. By that it is given back. */
        oc_space_force(&log->space, size > whole ? size : whole);
        /* What could not be read may have named it. And a record that was superseded may still
         * have: so an orphan goes the way of every superseded file (I21), not at once. */
        if (expects == 0 && atomic_load(&log->suspect)) {
            oc_n_add(&log->n.leaked_files, 1);
        } else if (expects == 0) {
            oc_valfile_doom_orphan(log, f->id, f->size);
        }
    }
}

/* ---- the whole ---- */

static unsigned choose_threads(const struct oc_objects *s) {
    if (s->cfg.recovery_threads != 0) {
        return s->cfg.recovery_threads < OC_THREADS_MAX ? s->cfg.recovery_threads : OC_THREADS_MAX;
    }
    long cpus = sysconf(_SC_NPROCESSORS_ONLN);
    return cpus < 1 ? 1 : cpus > 16 ? 16 : (unsigned)cpus;
}

/* Whatever was under way when the checkpoint began is newer than the segment was where its replay
 * begins. */
static void base_checkpoint(struct oc_objects *s, const struct oc_recovery *rec) {
    const struct oc_segment *seg = oc_segments_find(&s->log.segs, rec->from.segment);

    if (s->checkpoint_charged != 0) {
        s->reclaim.checkpoint_base = seg == NULL ? 0 : seg->base;
        s->reclaim.checkpoint_first_id = s->log.next_segment - oc_segments_span(&s->log);
    }
}

/* What the replay cannot place: a failed read, or an end before a position that was durable. */
static void note_missing_records(struct oc_seglog *log, const struct oc_recovery *rec) {
    struct oc_log_pos durable = oc_log_pos_max(rec->through, log->clock_marked);

    if (atomic_load(&log->suspect)) {
        oc_vclock_note_damage(log, 0, 0, 0);
    }
    if (oc_log_pos_compare(log->end, durable) < 0) {
        oc_vclock_note_damage(log, log->end.segment, log->end.offset, 0);
        oc_vclock_note_damage(log, durable.segment, durable.offset, 0);
    }
    if (oc_log_pos_compare(oc_log_pos_max(log->end, rec->keys_known), durable) < 0) {
        oc_n_raise(&log->outdated, rec->newest_version);
    }
}

/* Drops the values that a lost write may have replaced, or leaves them to oc_load_drop_marked. */
static int drop_outdated(struct oc_objects *s, const struct oc_recovery *rec) {
    struct oc_seglog *log = &s->log;
    uint64_t version = oc_min(oc_n_get(&log->outdated), rec->newest_version); /* by damage */
    struct oc_mark_set marks;
    uint64_t every = oc_vclock_lost_marks(log, rec->newest_version, &marks);
    /* A tombstone needs the key, which the index may then lack. */
    bool incomplete = atomic_load(&log->suspect) || oc_seglog_doubt_lasts(log, rec->doubt);

    if (s->cfg.keep_outdated) {
        version = 0;
    } else if (marks.from == OC_MARKS_ALL || (incomplete && !oc_mark_set_is_empty(&marks))) {
        version = every;
    } else {
        log->replaced.lost = marks;
    }
    atomic_store(&log->outdated, version);
    return oc_load_drop_outdated(s, version);
}

static int load(struct loader *l, struct oc_error *err) {
    struct oc_objects *s = l->s;
    struct oc_recovery rec = {.threads = l->threads};

    atomic_store(&s->log.cut_off, oc_vclock_cut_off(s->log.disk));
    atomic_store(&s->log.odd_from, oc_vclock_odd_from(s->cfg.disk));
    int rc = oc_checkpoint_load(s, &rec, err);
    if (rc == 0) {
        rc = replay_log(l, &rec, err);
    }
    if (rc == 0) {
        note_missing_records(&s->log, &rec);
        rc = drop_outdated(s, &rec);
    }
    if (rc == 0) {
        base_checkpoint(s, &rec);
        rc = list_files(l, err);
    }
    if (rc == 0) {
        rc = find_gone(l);
    }
    if (rc == 0) {
        rc = oc_run_threads(l->threads, finish_thread, l);
        settle_files(l);
        /* Behind settle_files: this doubt is about keys that a checkpoint lacks, whose files no
         * start from it will name. */
        atomic_store(&s->log.doubt, rec.doubt);
        (void)oc_seglog_doubt(&s->log, false);
    }
    if (rc == 0) {
        rc = oc_vclock_open(&s->log, rec.newest_version, err);
    }
    if (!s->cfg.stamped) {
        atomic_store(&s->log.loss_pending, false); /* there is no replica to act on it */
    }
    /* What a start has found does not get lost by a later power cut, in any mode; under `always` it
     * counts as acknowledged and must not be given up with a later sync. */
    if (rc == 0 && !oc_seglog_is_durable(&s->log, oc_seglog_end_pos(&s->log)) &&
        oc_seglog_sync(&s->log, err) != 0 && s->cfg.sync == OC_SYNC_ALWAYS) {
        rc = OC_E_UNAVAILABLE;
    }
    /* Nothing of what an earlier process unlinked may come back later. */
    if (rc == 0 && s->log.disk->sync_dir(s->log.disk->ctx, "seg", err) != 0) {
        atomic_store(&s->log.suspect, true);
    }
    if (rc == 0 && oc_moved_settle(&s->log, err) != 0 && s->cfg.sync == OC_SYNC_ALWAYS) {
        rc = OC_E_UNAVAILABLE; /* in the other modes it is tried again before anything is moved */
    }
    return rc;
}

/* The store can take writes now. */
static int settle(struct oc_objects *s, struct oc_error *err) {
    oc_admit_start(s);
    oc_load_drop_expired(s);
    oc_time_correct(&s->log);
    s->round_began_s = oc_time_durable_s(&s->log);
    int rc = oc_load_drop_marked(s, err);

    if (rc == 0 && s->cfg.sync == OC_SYNC_ALWAYS) {
        (void)oc_vclock_set_safe(&s->log); /* or with the next ceiling */
    } else if (rc == 0) {
        oc_replaced_clear(&s->log);
    }
    return rc;
}

int oc_objects_load(struct oc_objects *s, struct oc_error *err) {
    struct loader l = {.s = s, .threads = choose_threads(s)};
    uint64_t first_cap = oc_n_get(&s->log.space.cap);
    uint64_t start_ns = oc_clock_now(s->cfg.clock).mono_ns;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(!s->loaded);
    if (s->cfg.index_bytes != 0 && l.threads > s->cfg.index_bytes / INDEX_BYTES_PER_THREAD + 1) {
        l.threads = (unsigned)(s->cfg.index_bytes / INDEX_BYTES_PER_THREAD + 1);
    }
    s->loaded_s = oc_objects_time_s(s);
    int rc = load(&l, err);
    free(l.files);
    free(l.gone.v);
    oc_space_refresh(&s->log.space);
    /* The first limit came from the free space alone, without the store's own files. */
    if (oc_n_get(&s->log.space.cap) > first_cap) {
        oc_seglog_size_segments(&s->log);
    }
    uint64_t end_ns = oc_clock_now(s->cfg.clock).mono_ns;
    atomic_store(&s->recovery_ms, (end_ns - start_ns) / OC_NS_PER_MS);
    s->last_sync_ns = end_ns;
    /* What was replayed counts towards the next checkpoint. */
    oc_n_add(&s->log.n.appended_key_cost, oc_n_get(&s->log.n.recovered_records) * oc_key_cost(0));
    s->last_space_ns = end_ns;
    s->loaded = rc == 0;
    if (s->loaded) {
        rc = settle(s, err);
        s->loaded = rc == 0;
    }
    return rc;
}

void oc_objects_load_progress(struct oc_objects *s, struct oc_load_progress *ret) {
    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    ret->bytes_done = oc_n_get(&s->log.n.bytes_done);
    ret->bytes_total = oc_n_get(&s->log.n.bytes_total);
    ret->records = oc_n_get(&s->log.n.recovered_records);
}
