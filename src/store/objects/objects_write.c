/* Small writes: append the batch to the log, then publish it in the index. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "store/objects/store.h"

#define PREFETCHED  16u   /* keys at a time */
#define PRUNE_SLICE 4096u /* entries looked at under one lock */

void oc_batch_init(struct oc_batch *b) {
    b->count = 0;
    b->bytes = 0;
    b->flight = (struct oc_flight){.active = false};
    b->chained = NULL;
    oc_list_init(&b->writes);
}

void oc_batch_add(struct oc_batch *b, struct oc_write *w) {
    oc_list_push_back(&b->writes, &w->link);
    b->count++;
    b->bytes += oc_rec_total(w->key.len, w->upload != NULL ? sizeof(struct oc_file_ref)
                                         : w->is_delete    ? 0
                                                           : w->value.len);
}

static struct oc_write *write_of(struct oc_list *l) {
    return OC_CONTAINER(l, struct oc_write, link);
}

/* Written: it has a place in the log. */
static bool is_written(const struct oc_write *w) {
    return w->result == 0 && w->seq != 0;
}

static void write_failed(void *cookie, int code, bool in_doubt) {
    struct oc_write *w = cookie;

    w->result = code; /* other batches may read version and seq until this one has landed */
    if (w->upload != NULL && in_doubt) {
        /* The bytes were handed to the kernel, so a later start may find the record. It must find
         * the file with it: the outcome is the old value or the new one, never a miss. */
        w->upload->in_doubt = true;
    }
}

/* ---- append ---- */

/* Does the deletion have to be written? Not when the index does not have the key, unless something
 * unreadable may hide it, or a batch in flight (this one included) may be about to put it there. */
static bool delete_needed(struct oc_objects *s, struct oc_span key, const struct oc_flight *own) {
    struct oc_shard *shard = oc_shard_of(s, key);
    uint64_t hash = oc_hash_key(key);
    struct oc_entry e;

    if (oc_seglog_suspects(&s->log) || oc_flight_may_put(own, hash) ||
        oc_seglog_may_put(&s->log, hash)) {
        return true;
    }
    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find(shard->index, key, &e);
    pthread_mutex_unlock(&shard->mu);
    /* What is being evicted is gone from the index before it is gone from the disk. The flag is set
     * before the first entry goes, so whoever misses one sees it. */
    return there ? (e.flags & OC_ENTRY_TOMBSTONE) == 0 : atomic_load(&s->evicting);
}

static bool is_conditional(const struct oc_write *w) {
    return w->only_version != 0 || w->only_seq != 0;
}

/* append_mu held: is the entry that it names still the newest, and no other write of the key under
 * way? */
static bool is_newest(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);
    struct oc_entry e;

    if (oc_admit_in_flight(s, b, w) != 0) {
        return false;
    }
    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find(shard->index, w->key, &e);
    pthread_mutex_unlock(&shard->mu);
    return there && (e.flags & OC_ENTRY_TOMBSTONE) == 0 &&
           (w->only_seq == 0 || e.version == w->only_seq) &&
           (w->only_version == 0 || oc_entry_stamp(&e) == w->only_version);
}

static int check_write(const struct oc_write *w) {
    uint64_t len = w->is_delete ? 0 : w->upload != NULL ? oc_upload_len(w->upload) : w->value.len;

    if (w->key.len == 0 || w->key.len > OC_KEY_MAX || w->type_len > len ||
        !oc_expiry_ok(w->expires_at_s, w->expiry_detail)) {
        return OC_E_INVALID;
    }
    if (w->is_delete) {
        return w->kind == OC_OBJECT_VALUE && w->stamp == 0 ? 0 : OC_E_INVALID;
    }
    if (w->kind != OC_OBJECT_VALUE) {
        return w->kind <= OC_OBJECT_MISSING && w->upload == NULL && w->value.len == 0
                   ? 0
                   : OC_E_INVALID;
    }
    if (w->upload != NULL) {
        OC_MAGIC_CHECK(w->upload, OC_UPLOAD_MAGIC);
        return w->upload->finished && !w->upload->committed ? 0 : OC_E_PRECONDITION;
    }
    return w->value.len <= OC_INLINE_MAX ? 0 : OC_E_INVALID;
}

/* What can be done before the stream is taken. Returns how many writes go to the log. */
static size_t prepare(struct oc_objects *s, struct oc_batch *b) {
    bool index_full = oc_reclaim_index_full(s);
    size_t count = 0;

    memset(b->flight.filter, 0, sizeof b->flight.filter);
    b->chained = NULL;
    b->deletes = b->marked = false;
    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        w->version = w->seq = w->beaten_by = w->follows = 0;
        w->superseded = w->contended = w->was_absent = w->unconfirmed = false;
        w->segment = 0;
        w->result = check_write(w);
        if (w->result == 0 && !w->is_delete && index_full) {
            w->result = oc_reclaim_refused(s);
        }
        if (w->result != 0) {
            continue;
        }
        w->hash = oc_hash_key(w->key);
        if (w->is_delete) {
            bool needed = is_conditional(w) || delete_needed(s, w->key, &b->flight);

            w->segment = needed || w->condition == OC_WRITE_IF_VERSION ? 1 : 0;
            w->was_absent = !needed && w->condition == OC_WRITE_IF_PRESENT;
            b->deletes = true;
        } else {
            oc_flight_note(&b->flight, w->hash);
            if (w->upload == NULL) {
                w->value_crc = oc_crc32c(0, w->value.p, w->value.len);
            }
            w->segment = 1;
        }
        count += w->segment;
    }
    return count;
}

/* Takes over the entry's file. From now on the batch is in flight, so the file stays (sweep.c). */
static bool find_same_file(struct oc_objects *s, struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find(shard->index, w->key, &e);
    pthread_mutex_unlock(&shard->mu);
    if (!there || (e.flags & OC_ENTRY_FILE) == 0 || w->condition != OC_WRITE_IF_VERSION ||
        oc_entry_stamp(&e) != w->if_version) {
        return false;
    }
    w->upload->ref = (struct oc_file_ref){
        .file = oc_entry_file(&e), .len = e.value_len, .chunk_bytes = OC_CHUNK_BYTES};
    w->upload->file.len = e.value_len;
    w->type_len = e.type_len;
    return true;
}

/* False: the write has its result. */
static bool meets_condition(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    int rc = w->condition != OC_WRITE_ALWAYS ? oc_admit_condition(s, b, w) : 0;

    if (rc == 0 && w->upload != NULL && w->upload->same && !find_same_file(s, w)) {
        rc = OC_E_PRECONDITION;
    }
    w->contended = rc == OC_AGAIN;
    w->was_absent = rc == OC_E_PRECONDITION && w->condition == OC_WRITE_IF_PRESENT &&
                    (w->is_delete || w->kind == OC_OBJECT_DELETED);
    w->result = w->was_absent ? 0 : rc;
    return w->result == 0;
}

void oc_objects_raise_fence(struct oc_objects *s, uint64_t fence) {
    oc_n_raise(&s->fence, fence);
}

static void append_one(struct oc_objects *s, struct oc_batch *b, struct oc_write *w,
                       uint64_t *bytes) {
    if (w->fence != 0 && w->fence < atomic_load(&s->fence)) {
        w->result = OC_E_ABORTED;
        return;
    }
    if (!w->is_delete && oc_seglog_outruns_sync(&s->log)) {
        w->result = OC_AGAIN;
        return;
    }
    if (!meets_condition(s, b, w)) {
        return;
    }
    struct oc_append_record r = {.key = w->key,
                                 .expires_at_s = w->expires_at_s,
                                 .expiry_detail = w->expiry_detail,
                                 .type_len = w->type_len,
                                 .marker = (uint8_t)w->kind,
                                 .stamp = w->stamp};

    if (w->is_delete) {
        r.kind = OC_REC_TOMBSTONE;
        r.frees_space = is_conditional(w);
        r.expires_at_s = 0;
        r.expiry_detail = 0;
    } else if (w->upload != NULL) {
        r.kind = OC_REC_FILE;
        r.value = oc_span(&w->upload->ref, sizeof w->upload->ref);
        r.object_len = w->upload->ref.len;
    } else {
        r.kind = OC_REC_PUT;
        r.value = oc_span(w->value.p, w->value.len);
        r.object_len = w->value.len;
        r.value_crc = w->value_crc;
    }
    if (is_conditional(w) && !is_newest(s, b, w)) {
        w->result = OC_E_PRECONDITION;
        return;
    }
    if (w->stamp != 0 && !oc_admit(s, b, w)) {
        w->superseded = true; /* until publish confirms it */
        return;
    }
    if (w->is_delete && !is_conditional(w) && OC_PLANT(DROP_TOMBSTONE)) {
        /* Deleted from memory only, by a version that the log never sees. */
        w->result = oc_vclock_next(&s->log, &w->seq);
        w->version = w->seq;
        return;
    }
    if (oc_expiry_stored(r.expiry_detail) != 0 && atomic_load(&s->format) != OC_FORMAT_DETAILED) {
        w->result = OC_E_UNAVAILABLE; /* the upgrade has failed */
        return;
    }
    if (s->cfg.sync != OC_SYNC_ALWAYS && oc_seglog_horizon(&s->log) < b->flight.first_version) {
        w->follows = oc_admit_in_flight(s, b, w); /* an earlier batch may publish after this one */
    }
    w->result = oc_seglog_add(&s->log, &r, w);
    if (w->result == 0) {
        *bytes += w->is_delete ? 0 : oc_rec_total(w->key.len, 0) + r.object_len;
        w->seq = r.version;
        w->version = r.stamp != 0 ? r.stamp : r.version;
        oc_admit_appended(s, w);
        w->segment = r.segment;
        w->offset = r.offset;
    }
}

static bool needs_details(struct oc_objects *s, struct oc_batch *b) {
    if (atomic_load(&s->format) == OC_FORMAT_DETAILED) {
        return false;
    }
    oc_list_each (l, &b->writes) {
        const struct oc_write *w = write_of(l);

        if (w->result == 0 && !w->is_delete && oc_expiry_stored(w->expiry_detail) != 0) {
            return true;
        }
    }
    return false;
}

/* The syncs that a batch may need first run outside the append mutex, which event loops take.
 * False: it needs one, and may not wait. */
static bool begin(struct oc_objects *s, struct oc_batch *b, size_t count, bool may_wait) {
    if (needs_details(s, b)) {
        if (!may_wait) {
            return false;
        }
        (void)oc_store_format_allow_details(s); /* append_one sees a failure */
    }
    if (oc_seglog_begin(&s->log, &b->flight, count, write_failed)) {
        return true;
    }
    if (!may_wait) {
        return false;
    }
    oc_vclock_tick(&s->log);
    return oc_seglog_begin(&s->log, &b->flight, 0, write_failed); /* each record sees a failure */
}

static bool append(struct oc_objects *s, struct oc_batch *b, bool may_wait) {
    struct oc_log_pos end;
    uint64_t epoch, bytes = 0;

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(s->loaded);
    size_t count = prepare(s, b);
    if (count == 0) {
        return true;
    }
    if (!begin(s, b, count, may_wait)) {
        return false;
    }
    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        if (w->result == 0 && w->segment == 1) {
            append_one(s, b, w, &bytes);
        }
    }
    oc_reclaim_note_write(s, b->flight.first_version - 1, bytes);
    oc_seglog_end(&s->log, &end, &epoch);
    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        if (w->result == OC_E_EXHAUSTED) {
            w->result = oc_reclaim_refused(s);
        }
    }
    if (s->cfg.sync == OC_SYNC_ALWAYS && !s->syncs_later && !OC_PLANT(EARLY_ACK)) {
        int rc = oc_seglog_wait_durable(&s->log, end, epoch);

        oc_list_each (l, &b->writes) {
            if (rc != 0 && is_written(write_of(l))) {
                write_failed(write_of(l), rc, true);
            }
        }
    }
    return true;
}

void oc_objects_append(struct oc_objects *s, struct oc_batch *b) {
    bool appended = append(s, b, true);

    OC_CHECK(appended);
}

/* ---- publish ---- */

static struct oc_entry entry_of(const struct oc_write *w) {
    struct oc_entry e = {.version = w->seq,
                         .stamp = w->version != w->seq ? w->version : 0,
                         .marker = (uint8_t)w->kind,
                         .segment = w->segment,
                         .offset = (uint32_t)(w->offset / 8)};

    if (w->is_delete) {
        e.flags = OC_ENTRY_TOMBSTONE;
        return e;
    }
    e.expires_at_s = w->expires_at_s;
    e.expiry_detail = w->expiry_detail;
    e.type_len = w->type_len;
    e.value_len = w->value.len;
    if (w->upload != NULL) {
        e.flags = OC_ENTRY_FILE;
        e.value_len = w->upload->ref.len;
        oc_entry_set_file(&e, w->upload->ref.file);
    }
    return e;
}

/* A key that came back soon after it was evicted is marked for the policy. */
static uint8_t recency_of_new(struct oc_objects *s, uint64_t hash) {
    struct oc_reclaim *r = &s->reclaim;

    if (!s->cfg.reclaim || s->cfg.policy != OC_EVICT_S3FIFO) {
        return 0;
    }
    pthread_mutex_lock(&r->ghost_mu);
    uint8_t recency = oc_evict_insert(s->cfg.policy, &r->ghost, hash);
    pthread_mutex_unlock(&r->ghost_mu);
    return (uint8_t)((unsigned)recency << OC_ENTRY_RECENCY_SHIFT);
}

/* With the shard's mutex: could a power loss bring back a value that the index does not have? */
static bool may_return(struct oc_objects *s, const struct oc_shard *shard, uint64_t hash) {
    return oc_seglog_suspects(&s->log) ||
           oc_departed_has(&shard->unsynced_evictions, hash, oc_n_get(&s->log.durable_version)) ||
           oc_departed_has(&shard->silent_evictions, hash, oc_n_get(&s->reclaim.segments));
}

/* With the shard's mutex (I41). `r` says which value could return if the write were lost. */
static void mark(struct oc_objects *s, struct oc_batch *b, struct oc_write *w,
                 struct oc_replacement r) {
    b->marked = b->marked || oc_replaced_covers_all(&s->log);
    if (b->marked || r.version <= oc_n_get(&s->log.durable_version) ||
        atomic_load(&s->log.replaced.stopping)) {
        return;
    }
    r.key = oc_mark_key(w->key);
    w->unconfirmed = !oc_replaced_note(&s->log, r);
}

/* The same for a write whose key may have any older value on the disk, until the log as it ends now
 * is durable. */
static void mark_unknown(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    mark(s, b, w,
         (struct oc_replacement){.version = oc_n_get(&s->log.last_written), .from = OC_MARKS_ALL});
}

/* The same for a write that has taken the place of the entry `old`. */
static void mark_replaced(struct oc_objects *s, struct oc_batch *b, struct oc_write *w,
                          const struct oc_entry *old) {
    struct oc_seglog *log = &s->log;
    uint64_t durable = oc_n_get(&log->durable_version);
    struct oc_replacement r = {.version = w->seq, .from = OC_MARKS_ALL};

    if (old->version > durable) {
        r.from = durable + 1;
    }
    if (old->marker == OC_OBJECT_DELETED ||
        oc_time_has_expired_durably(log, old->version, old->expires_at_s)) {
        /* It needs no mark, but the write that made it may still wait for one. */
        w->unconfirmed = old->version > durable && atomic_load(&log->replaced.awaited);
        return;
    }
    /* An expired value returns only with a clock that is behind. */
    if (oc_objects_expired(s, old->version, old->expires_at_s, old->expiry_detail)) {
        uint32_t at_s = oc_time_expiry_s(log, old->version, old->expires_at_s);

        r.expired_s = oc_n_get(&log->time.unsaved_us) == 0 ? at_s : 0;
    }
    mark(s, b, w, r);
}

/* Whether the loss of its tombstone would bring back no value. It has expired for every start, and
 * what it has replaced has a mark. */
static bool stays_expired(struct oc_objects *s, const struct oc_entry *old) {
    struct oc_seglog *log = &s->log;

    if (old == NULL || !oc_time_has_expired_durably(log, old->version, old->expires_at_s)) {
        return false;
    }
    return old->version <= oc_n_get(&log->durable_version) || !atomic_load(&log->replaced.awaited);
}

/* With the shard's mutex. `old` is the entry that the index had, or NULL. */
static void mark_write(struct oc_objects *s, struct oc_batch *b, struct oc_write *w, bool applied,
                       const struct oc_entry *old) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);

    if (!w->evicts && !b->marked) {
        bool in_order = applied && w->follows <= (old != NULL ? old->version : 0);

        if (in_order && old != NULL && (old->flags & OC_ENTRY_TOMBSTONE) == 0) {
            mark_replaced(s, b, w, old);
        } else if (!in_order || (may_return(s, shard, w->hash) && !OC_PLANT(EVICTED_IS_NEW))) {
            mark_unknown(s, b, w);
        }
    }
    if ((w->evicts && !stays_expired(s, old)) || (w->is_delete && w->unconfirmed)) {
        oc_departed_add(&shard->unsynced_evictions, w->hash, w->seq,
                        oc_n_get(&s->log.durable_version));
    }
}

/* Such a delete still leaves a tombstone, or a marker for the replicas. */
static bool deletes_nothing(const struct oc_write *w, const struct oc_entry *old) {
    return (w->is_delete || w->kind == OC_OBJECT_DELETED) &&
           (old == NULL || (old->flags & OC_ENTRY_TOMBSTONE) != 0 ||
            old->marker == OC_OBJECT_DELETED);
}

static void publish_one(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);
    struct oc_entry e = entry_of(w), old;
    bool present = false;

    e.flags |= w->is_delete ? 0 : recency_of_new(s, w->hash);
    pthread_mutex_lock(&shard->mu);
    oc_reclaim_inherit(s, shard, w->key, &e);
    int rc = oc_index_apply(shard->index, w->key, &e, &old, &present);
    if (rc == 1) {
        if (w->evicts && present && old.version == w->only_seq) {
            oc_admit_remember(s, w->key, &old);
        }
        oc_hot_publish(shard, w);
        oc_objects_applied(s, w->key.len, present ? &old : NULL, &e);
    }
    if (shard->absences != NULL && !deletes_nothing(w, present ? &old : NULL)) {
        oc_absent_key_written(shard, w->hash);
    }
    mark_write(s, b, w, rc == 1, present ? &old : NULL);
    pthread_mutex_unlock(&shard->mu);
    if (w->upload != NULL) {
        w->upload->committed = true;
    }
    if (rc < 0) {
        /* The record is in the log and the index has no memory for it: an unknown outcome. */
        atomic_store(&s->log.suspect, true);
        write_failed(w, OC_E_EXHAUSTED, true);
        return;
    }
    if (w->upload != NULL && w->upload->same) {
        return; /* the file goes with whatever replaces this entry, or has replaced the old one */
    }
    if (rc == 1 && present && (old.flags & OC_ENTRY_FILE) != 0) {
        oc_valfile_doom(&s->log, oc_entry_file(&old), old.value_len);
    } else if (rc == 0 && (e.flags & OC_ENTRY_FILE) != 0) {
        oc_valfile_doom(&s->log, oc_entry_file(&e), e.value_len);
    }
}

/* A tombstone that an older write in flight could still meet stays in the index until that landed.
 */
static void keep_tombstone(struct oc_objects *s, const struct oc_write *w) {
    struct oc_shard *shard = oc_shard_of(s, w->key);
    struct oc_tombstone *t = NULL;

    pthread_mutex_lock(&shard->mu);
    if (shard->tombstone_count < OC_TOMBSTONES_MAX) {
        t = malloc(sizeof *t + w->key.len);
    }
    if (t == NULL) {
        if (!shard->tombstones_lost) {
            shard->tombstones_lost = true;
            atomic_fetch_add(&s->tombstones_waiting, 1);
        }
    } else {
        t->version = w->seq;
        t->key_len = (uint32_t)w->key.len;
        memcpy(t->key, w->key.p, w->key.len);
        oc_list_push_back(&shard->tombstones, &t->link);
        shard->tombstone_count++;
        atomic_fetch_add(&s->tombstones_waiting, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

static void settle_tombstone(struct oc_objects *s, const struct oc_write *w) {
    struct oc_shard *shard = oc_shard_of(s, w->key);

    if (w->seq >= oc_seglog_horizon(&s->log)) {
        keep_tombstone(s, w);
        return;
    }
    pthread_mutex_lock(&shard->mu);
    (void)oc_index_remove(shard->index, w->key, w->seq); /* false: overwritten since */
    pthread_mutex_unlock(&shard->mu);
}

/* shard->mu held. */
static void drop_listed(struct oc_objects *s, struct oc_shard *shard) {
    /* Under the lock: an earlier horizon would not cover a tombstone that was added since. */
    uint64_t horizon = oc_seglog_horizon(&s->log);

    while (!oc_list_empty(&shard->tombstones)) {
        struct oc_tombstone *t = OC_CONTAINER(shard->tombstones.next, struct oc_tombstone, link);

        if (t->version >= horizon) {
            break;
        }
        (void)oc_index_remove(shard->index, oc_span(t->key, t->key_len), t->version);
        oc_list_remove(&t->link);
        shard->tombstone_count--;
        atomic_fetch_sub(&s->tombstones_waiting, 1);
        free(t);
    }
}

static int drop_any(void *arg, struct oc_span key, const struct oc_entry *e) {
    uint64_t horizon = *(const uint64_t *)arg;

    (void)key;
    return (e->flags & OC_ENTRY_TOMBSTONE) != 0 && e->version < horizon ? OC_SWEEP_REMOVE
                                                                        : OC_SWEEP_NEXT;
}

/* Tombstones that no list remembers, as after a mass deletion beside other writers. A shard can
 * have millions of keys, so it is swept in slices. */
static void drop_lost(struct oc_objects *s, struct oc_shard *shard,
                      void (*between)(struct oc_objects *s)) {
    struct oc_index_stats st;

    oc_index_cursor_reset(s->dump);
    pthread_mutex_lock(&shard->mu);
    for (;;) {
        uint64_t horizon = oc_seglog_horizon(&s->log);

        (void)oc_index_sweep(shard->index, s->dump, PRUNE_SLICE, drop_any, &horizon);
        if (s->dump->done) {
            break;
        }
        pthread_mutex_unlock(&shard->mu);
        between(s);
        pthread_mutex_lock(&shard->mu);
    }
    drop_listed(s, shard); /* the sweep has removed some of them from the index */
    oc_index_stats(shard->index, &st);
    if (st.tombstones <= shard->tombstone_count) {
        shard->tombstones_lost = false;
        atomic_fetch_sub(&s->tombstones_waiting, 1);
    }
    pthread_mutex_unlock(&shard->mu);
}

void oc_objects_prune(struct oc_objects *s, void (*between)(struct oc_objects *s)) {
    for (unsigned i = 0; i < s->shard_count && atomic_load(&s->tombstones_waiting) > 0; i++) {
        struct oc_shard *shard = &s->shards[i];

        pthread_mutex_lock(&shard->mu);
        drop_listed(s, shard);
        bool lost = shard->tombstones_lost;

        pthread_mutex_unlock(&shard->mu);
        if (lost) {
            drop_lost(s, shard, between);
        }
    }
}

/* Bring what memory holds of the next few keys into the CPU's cache, so that the waits for it
 * overlap. Returns how many. */
static unsigned prefetch_some(struct oc_objects *s, struct oc_list *first,
                              const struct oc_list *end) {
    uint64_t hashes[PREFETCHED];
    unsigned n = 0;

    if (first->next == end) {
        return 1;
    }
    for (struct oc_list *l = first; n < PREFETCHED && l != end; l = l->next) {
        hashes[n++] = oc_objects_prefetch(s, write_of(l)->key, true);
    }
    for (unsigned i = 0; i < n; i++, first = first->next) {
        oc_objects_prefetch_value(s, hashes[i], write_of(first)->key, true);
    }
    return n;
}

/* A write is superseded only if what beat it is published. Otherwise it must be tried again. */
static void confirm_superseded(struct oc_objects *s, struct oc_write *w) {
    w->superseded = oc_admit_refused(s, w);
    w->result = w->superseded ? 0 : OC_AGAIN;
    w->unconfirmed = atomic_load(&s->log.replaced.awaited); /* perhaps by what beat it */
}

/* It comes before the entries, so that whoever finds one of them gets at least its number. */
static void raise_newest_put(struct oc_objects *s, struct oc_batch *b) {
    uint64_t newest = 0;

    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        if (is_written(w) && !w->is_delete) {
            newest = w->seq; /* they were appended in this order */
        }
    }
    oc_n_raise(&s->log.newest_put, newest);
}

/* A delete that found nothing relies on whatever has removed the key, which may be unsynced. */
static void mark_idle_delete(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);

    pthread_mutex_lock(&shard->mu);
    if (may_return(s, shard, w->hash)) {
        mark_unknown(s, b, w);
    }
    pthread_mutex_unlock(&shard->mu);
}

static void publish_entries(struct oc_objects *s, struct oc_batch *b) {
    unsigned ahead = 0;

    raise_newest_put(s, b);
    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        if (ahead-- == 0) {
            ahead = prefetch_some(s, l, &b->writes) - 1;
        }
        if (is_written(w)) {
            publish_one(s, b, w);
        } else if (w->superseded) {
            confirm_superseded(s, w);
        } else if (w->result == 0 && w->is_delete) {
            mark_idle_delete(s, b, w);
        }
    }
    if (b->flight.active) {
        b->flight.active = false;
        oc_seglog_land(&s->log, &b->flight);
    }
}

/* With `wait`, a write that a batch in flight has beaten waits for that. True: some writes are
 * unconfirmed. */
static bool publish(struct oc_objects *s, struct oc_batch *b, bool wait) {
    bool unconfirmed = false;

    publish_entries(s, b);
    /* After the entries: a write that has skipped its mark for the stop must see it here. */
    bool stopping = atomic_load(&s->log.replaced.stopping) && !OC_PLANT(STOP_UNSYNCED);

    oc_list_each (l, &b->writes) {
        struct oc_write *w = write_of(l);

        if (w->is_delete && is_written(w)) {
            settle_tombstone(s, w);
        }
        if (wait && w->beaten_by != 0 && !w->superseded) {
            oc_seglog_wait_landed(&s->log, w->beaten_by);
            if (!w->contended) {
                confirm_superseded(s, w);
            }
        }
        w->unconfirmed = w->result == 0 && (w->unconfirmed || (stopping && !w->evicts));
        if (w->unconfirmed) {
            w->ticket = oc_replaced_ticket(&s->log);
            unconfirmed = true;
        }
    }
    return unconfirmed;
}

/* Gives the writes back to the caller, and returns how many have failed. */
static size_t end_batch(struct oc_batch *b) {
    size_t failed = 0;
    struct oc_list *l;

    while ((l = oc_list_pop_front(&b->writes)) != NULL) {
        struct oc_write *w = write_of(l);

        if (w->result != 0) {
            w->version = w->seq = 0;
            failed++;
        }
    }
    b->count = 0;
    b->bytes = 0;
    return failed;
}

int oc_objects_confirm(struct oc_objects *s, uint64_t ticket) {
    return oc_replaced_confirm(&s->log, ticket);
}

bool oc_objects_expect_write(struct oc_objects *s, struct oc_span key) {
    struct oc_object old;

    if (!oc_replaced_marks_keys(&s->log)) {
        return false;
    }
    if (oc_objects_peek(s, key, &old) == 0 && old.kind == OC_OBJECT_VALUE) {
        uint64_t durable = oc_n_get(&s->log.durable_version);
        struct oc_replacement r = {.version = old.seq,
                                   .from = old.seq > durable ? durable + 1 : OC_MARKS_ALL,
                                   .key = oc_mark_key(key)};

        oc_replaced_expect(&s->log, r);
    }
    return true;
}

static size_t publish_confirmed(struct oc_objects *s, struct oc_batch *b, bool wait) {
    if (publish(s, b, wait)) {
        int rc = oc_objects_confirm(s, oc_replaced_ticket(&s->log));

        oc_list_each (l, &b->writes) {
            struct oc_write *w = write_of(l);

            w->result = w->unconfirmed ? rc : w->result;
            w->unconfirmed = false;
        }
    }
    return end_batch(b);
}

size_t oc_objects_publish(struct oc_objects *s, struct oc_batch *b) {
    return publish_confirmed(s, b, false);
}

size_t oc_objects_commit(struct oc_objects *s, struct oc_batch *b) {
    oc_objects_append(s, b);
    return publish_confirmed(s, b, true);
}

bool oc_objects_try_commit(struct oc_objects *s, struct oc_batch *b) {
    if (s->cfg.sync == OC_SYNC_ALWAYS || !append(s, b, false)) {
        return false;
    }
    (void)publish(s, b, true); /* each write says it, and has its result */
    (void)end_batch(b);
    return true;
}
