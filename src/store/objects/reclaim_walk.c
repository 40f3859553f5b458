/* What becomes of a victim's records: each that the index names is moved or dropped, a tombstone is
 * carried along while it may hide something, the rest goes with the segment.
 *
 * A copy is made only while the index names the record, which is asked after the segment that takes
 * it was made: so that segment's base tells what can be in it (rule R of reclaim.md). The index
 * names the copy only once that is durable.
 *
 * An eviction takes the records from the footer if that lists them, and reads only those it moves.
 */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/plant.h"
#include "store/objects/store.h"

#define FOOTER_READS_MAX 32u /* in one pass, because each slice reads the footer again */

bool oc_reclaim_may_drop(struct oc_objects *s, const struct oc_entry *e) {
    return e->version < oc_seglog_horizon(&s->log);
}

/* A lookup mostly waits for memory. This lets the waits of several overlap. */
static void prefetch(void *arg, const struct oc_span *keys, size_t count) {
    uint64_t hashes[OC_WALK_AHEAD];

    for (size_t i = 0; i < count; i++) {
        hashes[i] = oc_objects_prefetch(arg, keys[i], true);
    }
    for (size_t i = 0; i < count; i++) {
        oc_objects_prefetch_value(arg, hashes[i], keys[i], true);
    }
}

/* ---- moving ---- */

static enum oc_stream stream_of(const struct oc_reclaim *r) {
    if (r->evicting) {
        return OC_STREAM_KEPT;
    }
    return oc_reclaim_queue_of(r->victim) == OC_EVICT_KEPT ? OC_STREAM_COLD : OC_STREAM_YOUNG;
}

static void relocate(struct oc_objects *s, const struct oc_move *m, struct oc_span key) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &e) && e.version == m->version &&
        (e.flags & (OC_ENTRY_FILE | OC_ENTRY_TOMBSTONE)) == 0 && e.segment == m->from_segment &&
        e.offset == m->from_offset) {
        struct oc_entry now = e;

        now.segment = m->to_segment;
        now.offset = m->to_offset;
        if (m->judged) {
            now.flags = (uint8_t)((e.flags & ~(unsigned)OC_ENTRY_RECENCY) |
                                  (unsigned)m->recency << OC_ENTRY_RECENCY_SHIFT);
        }
        if (oc_index_update(shard->index, key, e.version, &now)) {
            oc_objects_account(s, key.len, &e, &now);
        }
    }
    pthread_mutex_unlock(&shard->mu);
}

static void relocate_some(struct oc_objects *s, const struct oc_move *moves, size_t left) {
    struct oc_span keys[OC_WALK_AHEAD];
    size_t count = left < OC_WALK_AHEAD ? left : OC_WALK_AHEAD;

    for (size_t i = 0; i < count; i++) {
        keys[i] = oc_span(s->reclaim.keys + moves[i].key_at, moves[i].key_len);
    }
    prefetch(s, keys, count);
    for (size_t i = 0; i < count; i++) {
        relocate(s, &moves[i], keys[i]);
    }
}

int oc_reclaim_settle(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    bool synced = oc_moved_sync(&s->log, NULL) == 0 ||
                  oc_moved_sync(&s->log, NULL) == 0; /* written once more */

    for (size_t i = 0; synced && i < r->move_count; i += OC_WALK_AHEAD) {
        relocate_some(s, &r->moves[i], r->move_count - i);
    }
    r->move_count = 0;
    r->keys_len = 0;
    if (!synced) {
        oc_moved_abandon(&s->log);
        r->lost = true;
    }
    return synced ? 0 : OC_E_ABORTED;
}

bool oc_reclaim_close_streams(struct oc_objects *s) {
    bool any = false;

    for (unsigned i = 0; i < OC_STREAMS; i++) {
        any = any || s->log.moving[i].seg != NULL;
    }
    if (!any || oc_reclaim_settle(s) != 0) {
        return false;
    }
    for (unsigned i = 0; i < OC_STREAMS; i++) {
        oc_moved_close(&s->log, (enum oc_stream)i);
    }
    return true;
}

/* Room for a copy. *ret_opened: a new segment was made for it. */
static int make_room(struct oc_objects *s, enum oc_stream stream, const struct oc_record *rec,
                     bool *ret_opened) {
    struct oc_reclaim *r = &s->reclaim;
    uint64_t bytes = rec->total_len, age = atomic_load(&r->victim->age);
    enum oc_space_for what = rec->kind == OC_REC_PUT ? OC_SPACE_MOVES : OC_SPACE_LAST;
    int rc = 0;

    if (oc_moved_room(&s->log, stream, r->victim->id, bytes)) {
        return 0;
    }
    if (s->log.moving[stream].seg != NULL) {
        rc = oc_reclaim_settle(s);
        if (rc == 0) {
            oc_moved_close(&s->log, stream);
        }
    }
    if (rc == 0) {
        rc = oc_moved_open(&s->log, stream, age, bytes, what, NULL);
    }
    if (rc == OC_E_EXHAUSTED && oc_reclaim_close_streams(s)) {
        rc = oc_moved_open(&s->log, stream, age, bytes, what, NULL);
    }
    if (rc == 0) {
        r->other_base = oc_reclaim_other_base(s, r->victim);
        *ret_opened = true;
    }
    return rc == 0 || rc == OC_E_EXHAUSTED ? rc : OC_E_ABORTED;
}

static void note_move(struct oc_objects *s, const struct oc_record *rec, uint64_t offset,
                      uint32_t to_segment, uint64_t to_offset, const struct oc_evict_verdict *v) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_move *m = &r->moves[r->move_count++];

    *m = (struct oc_move){.version = rec->version,
                          .from_segment = oc_id_short(r->victim->id),
                          .from_offset = (uint32_t)(offset / 8),
                          .to_segment = to_segment,
                          .to_offset = (uint32_t)(to_offset / 8),
                          .key_at = r->keys_len,
                          .key_len = (uint32_t)rec->key.len,
                          .judged = v != NULL,
                          .recency = v != NULL ? v->recency : 0};
    memcpy(r->keys + r->keys_len, rec->key.p, rec->key.len);
    r->keys_len += rec->key.len;
}

/* Copy it; its segment is there and has room. */
static int move(struct oc_objects *s, enum oc_stream stream, const struct oc_record *rec,
                uint64_t offset, const struct oc_evict_verdict *v) {
    struct oc_reclaim *r = &s->reclaim;
    uint32_t segment;
    uint64_t at;
    int rc = 0;

    if (r->move_count == OC_RECLAIM_MOVES_MAX ||
        r->keys_len + rec->key.len > OC_RECLAIM_KEYS_BYTES) {
        rc = oc_reclaim_settle(s);
    }
    if (rc == 0) {
        rc = oc_moved_put(&s->log, stream, rec, &segment, &at);
        rc = rc == 0 ? 0 : OC_E_ABORTED;
    }
    if (rc == 0 && rec->kind == OC_REC_PUT) {
        note_move(s, rec, offset, segment, at, v);
    }
    if (rc == 0) {
        /* What the policy kept goes to the end of the order; what is compacted keeps its place. */
        oc_segment_raise(s->log.moving[stream].seg,
                         r->evicting ? r->queue_end : oc_n_get(&r->victim->newest));
        r->wait.copied_bytes += rec->total_len;
        oc_n_add(&r->moved_records, 1);
        oc_n_add(&r->moved_bytes, rec->total_len);
        oc_n_add(&r->kept_records, r->evicting);
        oc_n_add(&r->kept_bytes, r->evicting ? rec->total_len : 0);
    }
    return rc;
}

/* ---- judging ---- */

/* The index names this very record. */
static bool is_live(struct oc_objects *s, const struct oc_record *rec, uint64_t offset,
                    struct oc_entry *ret) {
    struct oc_shard *shard = oc_shard_of(s, rec->key);

    pthread_mutex_lock(&shard->mu);
    bool live = oc_index_find(shard->index, rec->key, ret) && ret->version == rec->version &&
                (ret->flags & OC_ENTRY_TOMBSTONE) == 0;
    bool file = live && (ret->flags & OC_ENTRY_FILE) != 0;
    if (file) {
        live = rec->kind == OC_REC_FILE; /* the hand takes its reads */
    } else if (live) {
        live = ret->segment == oc_id_short(s->reclaim.victim->id) && ret->offset == offset / 8;
        if (live && s->reclaim.pass == OC_PASS_FORECAST) {
            oc_entry_add_reads(ret, oc_hot_reads(shard, rec->key));
        } else if (live) {
            oc_entry_add_reads(ret, oc_hot_take_reads(shard, rec->key));
        }
    }
    pthread_mutex_unlock(&shard->mu);
    return live;
}

/* Would the next start find a record of the key without the entry's? */
static bool uncovers(struct oc_objects *s, const struct oc_entry *e) {
    return oc_reclaim_hides(s, e, s->reclaim.other_base) || s->reclaim.twin_base < e->version;
}

/* Take the entry out of the index, or put it on the list of those that need a tombstone. */
static int drop(struct oc_objects *s, struct oc_span key, const struct oc_entry *e,
                enum oc_drop_reason reason) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry now;
    bool gone = false;

    if (uncovers(s, e)) {
        int rc = oc_drops_add(s, &r->drops, key, e, reason);

        if (rc == OC_AGAIN) {
            (void)oc_drops_run(s, &r->drops, NULL); /* what stays is found by the next walk */
            rc = oc_drops_add(s, &r->drops, key, e, reason);
        }
        r->dead = true;
        return rc;
    }
    atomic_store(&s->evicting, true);
    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &now) && now.version == e->version &&
        now.segment == e->segment && now.offset == e->offset) {
        gone = oc_index_remove(shard->index, key, e->version);
        if (reason != OC_DROP_FLOORED) {
            oc_admit_remember(s, key, &now);
        }
        if (reason != OC_DROP_EXPIRED) { /* no start would serve that record */
            oc_objects_note_silent(s, key);
        }
        oc_hot_forget(shard, key);
        oc_objects_account(s, key.len, &now, NULL);
    }
    pthread_mutex_unlock(&shard->mu);
    if (gone) {
        oc_reclaim_count(s, reason, key, e);
    }
    return 0;
}

static bool is_usable(struct oc_objects *s, const struct oc_entry *e, enum oc_drop_reason *reason) {
    if (oc_time_has_expired_durably(&s->log, e->version, e->expires_at_s)) {
        *reason = OC_DROP_EXPIRED;
        return false;
    }
    if (e->version <= atomic_load(&s->floor_for_good)) {
        *reason = OC_DROP_FLOORED;
        return false;
    }
    if ((e->flags & OC_ENTRY_LOST) != 0) {
        *reason = OC_DROP_UNREADABLE;
        return false;
    }
    return true;
}

/* What to do with a live record. True: keep it. */
static bool judge(struct oc_objects *s, const struct oc_record *rec, const struct oc_entry *e,
                  struct oc_evict_verdict *v, enum oc_drop_reason *reason) {
    struct oc_reclaim *r = &s->reclaim;

    *v = (struct oc_evict_verdict){.recency = e->flags >> OC_ENTRY_RECENCY_SHIFT};
    if (rec->kind == OC_REC_FILE && (e->flags & OC_ENTRY_FILE) != 0) {
        return true; /* the hand judges value files, the sweep what has expired */
    }
    if (!oc_reclaim_may_drop(s, e)) {
        return true;
    }
    if (!is_usable(s, e, reason)) {
        return false;
    }
    if (r->evicting) {
        *reason = OC_DROP_EVICTED;
        *v = oc_reclaim_judge(s, oc_reclaim_queue_of(r->victim), e, rec->total_len);
        return v->keep;
    }
    return true;
}

static int take_record(void *arg, uint64_t offset, const struct oc_record *rec) {
    struct oc_record *listed = arg;

    (void)offset;
    if (rec->total_len != listed->total_len || rec->version != listed->version) {
        return 0;
    }
    *listed = *rec;
    return OC_WALK_STOP;
}

/* Completes a record that came from the footer. False: it cannot be read. */
static bool fetch(struct oc_objects *s, uint64_t offset, struct oc_record *rec) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_walk walk = {.arg = rec, .record = take_record};

    if (r->source == OC_FROM_SCAN) {
        return true;
    }
    r->slice_bytes += rec->total_len;
    return oc_segment_walk(&s->log, r->handle, offset, offset + rec->total_len, true, r->buffer,
                           &walk) == OC_WALK_STOP;
}

static int handle_value(struct oc_objects *s, uint64_t offset, const struct oc_record *rec) {
    struct oc_reclaim *r = &s->reclaim;
    enum oc_drop_reason reason = OC_DROP_EVICTED;
    enum oc_stream stream = stream_of(r);
    struct oc_evict_verdict v;
    struct oc_entry e;
    bool opened = false;

    if (!is_live(s, rec, offset, &e)) {
        if (!OC_PLANT(MOVE_UNCHECKED) || rec->kind != OC_REC_PUT) {
            r->dead = true;
            return 0;
        }
        e = (struct oc_entry){.version = rec->version};
    }
    if (!judge(s, rec, &e, &v, &reason)) {
        return drop(s, rec->key, &e, reason);
    }
    struct oc_record whole = *rec;
    if (!fetch(s, offset, &whole)) {
        return 0; /* as if a scan had skipped it: the next walk or the sweep finds the entry */
    }
    if ((e.flags & OC_ENTRY_FILE) == 0 && oc_reclaim_may_drop(s, &e) && !oc_rec_value_ok(&whole)) {
        return drop(s, rec->key, &e, OC_DROP_UNREADABLE);
    }
    int rc = make_room(s, stream, rec, &opened);
    if (rc != 0 && !r->lost && r->evicting && rec->kind == OC_REC_PUT &&
        oc_reclaim_may_drop(s, &e)) {
        return drop(s, rec->key, &e, OC_DROP_EVICTED);
    }
    if (rc != 0) {
        return rc;
    }
    /* A segment made just now may hold it only if the index still names it. */
    if (opened && !is_live(s, rec, offset, &e) && !OC_PLANT(MOVE_UNCHECKED)) {
        r->dead = true;
        return 0;
    }
    return move(s, stream, &whole, offset, r->evicting ? &v : NULL);
}

/* The tombstone of a failed delete must not outlive the doubt about its segment. Later copies of
 * the value would break rule R for it. */
static bool never_applied(struct oc_objects *s, const struct oc_record *rec) {
    if (!oc_seglog_suspects(&s->log)) {
        return false;
    }
    struct oc_shard *shard = oc_shard_of(s, rec->key);
    struct oc_entry e;

    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find(shard->index, rec->key, &e);
    pthread_mutex_unlock(&shard->mu);
    return there && e.version < rec->version && (e.flags & OC_ENTRY_TOMBSTONE) == 0;
}

static int handle_tombstone(struct oc_objects *s, uint64_t offset, const struct oc_record *rec) {
    struct oc_reclaim *r = &s->reclaim;
    bool opened = false;

    r->dead = true;
    if (r->other_base >= rec->version || never_applied(s, rec) || OC_PLANT(DROP_CARRIED)) {
        return 0;
    }
    int rc = make_room(s, stream_of(r), rec, &opened);
    if (rc == 0) {
        rc = move(s, stream_of(r), rec, offset, NULL);
        oc_n_add(&r->carried, rc == 0);
    }
    return rc;
}

static int empty_record(struct oc_objects *s, uint64_t offset, const struct oc_record *rec) {
    struct oc_reclaim *r = &s->reclaim;

    if (r->for_index && oc_reclaim_index_has_room(s)) {
        /* A segment that was written under a higher limit may hold most keys. Compact the rest. */
        r->evicting = r->for_index = false;
    }
    if (rec->kind == OC_REC_TOMBSTONE) {
        return handle_tombstone(s, offset, rec);
    }
    return rec->kind == OC_REC_MARK ? 0 : handle_value(s, offset, rec);
}

/* ---- keeping the segment whole ---- */

static void forecast_record(struct oc_objects *s, uint64_t offset, const struct oc_record *rec) {
    struct oc_reclaim *r = &s->reclaim;
    enum oc_drop_reason reason;
    struct oc_entry e;
    bool stays;

    if (rec->kind == OC_REC_TOMBSTONE) {
        stays = r->other_base < rec->version;
    } else if (rec->kind == OC_REC_MARK || !is_live(s, rec, offset, &e)) {
        stays = false;
    } else if ((e.flags & OC_ENTRY_FILE) != 0) {
        stays = true;
    } else if (is_usable(s, &e, &reason) &&
               oc_reclaim_would_keep(s, oc_reclaim_queue_of(r->victim), &e)) {
        stays = true;
        r->forecast.kept_values++;
    } else {
        stays = false;
        r->forecast.dropped_values++;
    }
    if (!stays) {
        r->forecast.freed_bytes += rec->total_len;
    }
}

/* A scan has only one question to answer, and most segments answer it early. */
static bool forecast_is_final(const struct oc_reclaim *r) {
    return r->pass == OC_PASS_FORECAST && r->source == OC_FROM_SCAN &&
           oc_evict_empties(&r->forecast);
}

static void requeue_record(struct oc_objects *s, uint64_t offset, const struct oc_record *rec) {
    struct oc_entry e;

    if (rec->kind == OC_REC_PUT && is_live(s, rec, offset, &e)) {
        oc_reclaim_keep_in_place(s, oc_reclaim_queue_of(s->reclaim.victim), rec->key, &e);
    }
}

/* ---- walking ---- */

static bool slice_is_full(const struct oc_reclaim *r) {
    if (r->source == OC_FROM_FOOTER && r->slice_bytes < r->end / FOOTER_READS_MAX) {
        return false;
    }
    return r->slice_bytes >= OC_RECLAIM_SLICE_BYTES;
}

static int each_record(void *arg, uint64_t offset, const struct oc_record *rec) {
    struct oc_objects *s = arg;
    struct oc_reclaim *r = &s->reclaim;
    int rc = 0;

    if (offset >= r->noted && !atomic_load(&r->victim->seen)) {
        oc_segment_note(r->victim, rec);
        r->noted = offset + rec->total_len;
    }
    switch (r->pass) {
    case OC_PASS_COUNT:
        break;
    case OC_PASS_FORECAST:
        forecast_record(s, offset, rec);
        break;
    case OC_PASS_REQUEUE:
        requeue_record(s, offset, rec);
        break;
    case OC_PASS_EMPTY:
        rc = empty_record(s, offset, rec);
        break;
    }
    if (rc != 0) {
        return rc;
    }
    r->at = offset + rec->total_len;
    r->slice_bytes += r->source == OC_FROM_SCAN ? rec->total_len : oc_rec_head_len(rec);
    return slice_is_full(r) || forecast_is_final(r) ? OC_WALK_STOP : 0;
}

static void each_bad(void *arg, uint64_t offset, uint64_t bytes) {
    struct oc_objects *s = arg;

    s->reclaim.at = offset + bytes;
    s->reclaim.slice_bytes += bytes;
}

/* Where its records end, which a segment that was not replayed does not know. */
static int find_end(struct oc_objects *s, struct oc_handle *h) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_footer_info info;
    uint8_t *bytes = NULL;
    uint64_t size;

    int rc = s->log.disk->size(h->file, &size, NULL);
    if (rc != 0) {
        return rc;
    }
    pthread_mutex_lock(&s->log.append_mu);
    r->end = r->victim->end < size ? r->victim->end : size;
    pthread_mutex_unlock(&s->log.append_mu);
    if (!atomic_load(&r->victim->seen) && oc_segment_footer(&s->log, h, size, &bytes, &info) == 0) {
        r->end = info.data_end < r->end ? info.data_end : r->end;
        free(bytes);
        pthread_mutex_lock(&s->log.append_mu);
        r->victim->end = r->end; /* or its footer would count as garbage */
        pthread_mutex_unlock(&s->log.append_mu);
    }
    r->forecast.total_bytes = r->end;
    r->begun = true;
    return 0;
}

static int walk_slice(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_walk walk = {.arg = s, .record = each_record, .bad = each_bad, .ahead = prefetch};
    uint64_t from = r->at;
    int rc;

    if (r->source == OC_FROM_FOOTER) {
        rc = oc_segment_list(&s->log, r->handle, from, r->end, &walk);
        if (rc != OC_E_NOT_FOUND) {
            return rc;
        }
        r->source = OC_FROM_SCAN;
    }
    rc = oc_segment_walk(&s->log, r->handle, r->at, r->end, true, r->buffer, &walk);
    if (r->pass == OC_PASS_EMPTY) { /* clients still read a segment that stays */
        s->log.disk->drop_cache(r->handle->file, from, (rc == 0 ? r->end : r->at) - from);
    }
    return rc;
}

int oc_reclaim_walk(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_handle *h = NULL;
    int rc = 0;

    if (r->victim->is_void || !r->victim->readable) {
        r->walked = true; /* no record of it counts */
        return 0;
    }
    rc = oc_seglog_segment(&s->log, r->victim->id, false, &h, NULL);
    if (rc == OC_E_NOT_FOUND) {
        r->walked = true; /* somebody removed the file */
        return 0;
    }
    if (rc != 0) {
        return rc;
    }
    if (!r->begun) {
        rc = find_end(s, h);
    }
    r->handle = h;
    r->other_base = oc_reclaim_other_base(s, r->victim);
    if (rc == 0 && r->at < r->end) {
        rc = walk_slice(s);
    }
    oc_handle_put(OC_TAKE(r->handle));
    oc_n_add(&r->walked_bytes, r->slice_bytes);
    (void)oc_drops_run(s, &r->drops, NULL); /* what stays is found by the next walk */
    if (rc == 0) {
        atomic_store(&r->victim->seen, true);
    }
    r->walked = rc == 0 || (rc == OC_WALK_STOP && forecast_is_final(r));
    return rc == OC_WALK_STOP ? 0 : rc;
}

/* ---- what no walk finds ---- */

static int sweep_one(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct oc_objects *s = arg;
    struct oc_reclaim *r = &s->reclaim;

    if ((e->flags & (OC_ENTRY_FILE | OC_ENTRY_TOMBSTONE)) != 0 ||
        e->segment != oc_id_short(r->victim->id) || !oc_reclaim_may_drop(s, e)) {
        return OC_SWEEP_NEXT;
    }
    if (uncovers(s, e)) {
        return oc_drops_add(s, &r->drops, key, e, OC_DROP_UNREADABLE) == 0 ? OC_SWEEP_NEXT
                                                                           : OC_SWEEP_STOP;
    }
    oc_n_add(&r->unreadable, 1);
    oc_admit_remember(s, key, e);
    oc_objects_note_silent(s, key);
    oc_hot_forget(oc_shard_of(s, key), key);
    oc_objects_account(s, key.len, e, NULL);
    return OC_SWEEP_REMOVE;
}

int oc_reclaim_sweep(struct oc_objects *s) {
    struct oc_index_cursor *cursor = calloc(1, sizeof *cursor);

    if (cursor == NULL) {
        return OC_E_EXHAUSTED;
    }
    s->reclaim.other_base = oc_reclaim_other_base(s, s->reclaim.victim);
    atomic_store(&s->evicting, true);
    for (unsigned i = 0; i < s->shard_count; i++) {
        struct oc_shard *shard = &s->shards[i];

        oc_index_cursor_reset(cursor);
        while (!cursor->done) {
            pthread_mutex_lock(&shard->mu);
            (void)oc_index_sweep(shard->index, cursor, 1024, sweep_one, s);
            pthread_mutex_unlock(&shard->mu);
            (void)oc_drops_run(s, &s->reclaim.drops,
                               NULL); /* what stays is found by the next sweep */
        }
    }
    free(cursor);
    return oc_live_bytes(&s->log.live, s->reclaim.victim->id) == 0 ? 0 : OC_AGAIN;
}
