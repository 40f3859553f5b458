/* Removing many values at once: all of them by a cut-off (I35), and at a start, by tombstones,
 * those that the replace marks cover (I41) or that may have expired before a crash (I23). */
#include <stdlib.h>

#include "base/minmax.h"
#include "store/objects/store.h"

#define SLICE       256u  /* entries looked at under one lock */
#define SLICES      64u   /* in one call */
#define GROUP       4u    /* shards; a power of two, like their number */
#define PAYING_KEYS 4096u /* deleting fewer takes less than the two syncs of a cut-off */

struct shard_clearing {
    bool done; /* swept, and then compacted */
    struct oc_index_cursor cursor;
};

struct oc_clearing {
    struct oc_objects *s;
    uint64_t through;
    unsigned shard, shards_left;
    /* Of one slice: */
    uint64_t removed;
    size_t file_count;
    struct oc_doomed files[SLICE];
    size_t hash_count;
    uint64_t hashes[SLICE];
    struct shard_clearing shards[];
};

bool oc_objects_clearing_pays(struct oc_objects *s) {
    return oc_n_get(&s->log.live.key_cost) >= PAYING_KEYS * oc_key_cost(0);
}

uint64_t oc_objects_landed_version(struct oc_objects *s) {
    uint64_t version = oc_objects_newest_version(s);

    oc_seglog_wait_landed(&s->log, version);
    return version;
}

int oc_clearing_begin(struct oc_objects *s, uint64_t through, struct oc_clearing **ret) {
    struct oc_clearing *c = calloc(1, sizeof *c + s->shard_count * sizeof c->shards[0]);

    if (c == NULL) {
        return OC_E_EXHAUSTED;
    }
    c->s = s;
    c->shards_left = s->shard_count;
    for (unsigned i = 0; i < s->shard_count; i++) {
        c->shards[i].cursor.defers_compaction = true;
    }
    c->through = through;
    oc_n_raise(&s->log.cut_off, c->through);
    if (oc_vclock_mark_twice(&s->log, (struct oc_log_pos){0, 0}) != 0) {
        free(c);
        return OC_E_UNAVAILABLE;
    }
    *ret = c;
    return 0;
}

void oc_clearing_free(struct oc_clearing *c) {
    free(c);
}

static int clear_entry(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct oc_clearing *c = arg;
    struct oc_objects *s = c->s;
    struct oc_object obj;

    if (e->version > c->through || (e->flags & OC_ENTRY_TOMBSTONE) != 0) {
        return OC_SWEEP_NEXT;
    }
    if ((e->flags & OC_ENTRY_FILE) != 0) {
        /* A write in flight may have taken the file over (oc_upload_same). */
        if (oc_seglog_may_put(&s->log, oc_hash_key(key))) {
            return OC_SWEEP_NEXT;
        }
        c->files[c->file_count++] =
            (struct oc_doomed){.file = oc_entry_file(e), .bytes = e->value_len};
    }
    c->removed += oc_objects_found(s, true, e, &obj) == 0;
    oc_hot_forget(&s->shards[c->shard], key);
    oc_objects_account(s, key.len, e, NULL);
    return OC_SWEEP_REMOVE;
}

static int prefetch_bucket(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct oc_clearing *c = arg;
    uint64_t hash = oc_hash_key(key);

    (void)e;
    oc_tier_prefetch(c->s->shards[c->shard].hot, hash);
    c->hashes[c->hash_count++] = hash;
    return c->hash_count == SLICE;
}

/* The memory tier is not in key order, so each removal would wait for two cache misses. */
static void prefetch_slice(struct oc_clearing *c, const struct oc_shard *shard,
                           const struct oc_index_cursor *cursor) {
    if (shard->hot == NULL) {
        return;
    }
    c->hash_count = 0;
    oc_index_walk(shard->index, oc_span(cursor->key, cursor->key_len), cursor->started,
                  prefetch_bucket, c);
    for (size_t i = 0; i < c->hash_count; i++) {
        oc_tier_prefetch_record(shard->hot, c->hashes[i]);
    }
}

static void clear_slice(struct oc_clearing *c) {
    struct oc_shard *shard = &c->s->shards[c->shard];
    struct shard_clearing *own = &c->shards[c->shard];

    c->file_count = 0;
    pthread_mutex_lock(&shard->mu);
    if (own->cursor.done) {
        own->done = !oc_index_compact(shard->index, SLICE);
    } else {
        prefetch_slice(c, shard, &own->cursor);
        (void)oc_index_sweep(shard->index, &own->cursor, SLICE, clear_entry, c); /* see `done` */
    }
    pthread_mutex_unlock(&shard->mu);
    for (size_t i = 0; i < c->file_count; i++) {
        oc_valfile_doom(&c->s->log, c->files[i].file, c->files[i].bytes);
    }
    if (own->done) {
        c->shards_left--;
    }
}

/* The shards of a group take turns, so that a reader gets the lock between two slices of its shard.
 * The groups go one after the other, because a few shards fit in the CPU's cache. */
static void next_shard(struct oc_clearing *c) {
    unsigned count = c->s->shard_count, group = (unsigned)oc_min(count, GROUP);
    unsigned first = (count - c->shards_left) / group * group;

    c->shard = first + (c->shard + 1) % group;
}

bool oc_clearing_next(struct oc_clearing *c, uint64_t *removed) {
    struct oc_objects *s = c->s;

    c->removed = 0;
    for (unsigned i = 0; i < SLICES && c->shards_left > 0; i++) {
        if (!c->shards[c->shard].done) {
            clear_slice(c);
        }
        next_shard(c);
    }
    *removed += c->removed;
    if (c->shards_left > 0) {
        return true;
    }
    /* The caller must see the writes that were made from a removed value. */
    oc_seglog_wait_landed(&s->log, oc_objects_newest_version(s));
    atomic_store(&s->checkpoint_wanted, true); /* a start need not read the old one */
    return false;
}

/* ---- at a start ---- */

struct marked {
    struct oc_objects *s;
    bool (*covers)(struct oc_seglog *log, struct oc_span key, const struct oc_entry *e);
    enum oc_drop_reason reason;
    struct oc_drops *drops;
    uint64_t bytes; /* of their tombstones */
    bool ran;       /* a batch of them was written */
    int rc;
};

static bool may_be_replaced(struct oc_seglog *log, struct oc_span key, const struct oc_entry *e) {
    uint32_t at_s = 0;

    if (!oc_time_has_expired_durably(log, e->version, e->expires_at_s)) {
        at_s = oc_time_expiry_s(log, e->version, e->expires_at_s);
    }
    return oc_mark_set_covers(&log->replaced.lost, oc_mark_key(key), e->version, at_s);
}

static bool may_have_expired(struct oc_seglog *log, struct oc_span key, const struct oc_entry *e) {
    (void)key;
    return e->marker != OC_OBJECT_DELETED &&
           !oc_time_has_expired_durably(log, e->version, e->expires_at_s) &&
           oc_time_is_in_doubt(log, e->version, e->expires_at_s, e->expiry_detail);
}

static int take_marked(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct marked *m = arg;

    if ((e->flags & OC_ENTRY_TOMBSTONE) != 0 || !m->covers(&m->s->log, key, e)) {
        return OC_SWEEP_NEXT;
    }
    m->rc = oc_drops_add(m->s, &m->drops, key, e, m->reason);
    m->bytes += oc_rec_total(key.len, 0);
    return m->rc != 0 || oc_drops_count(m->drops) == OC_RECLAIM_DROPS_MAX ? OC_SWEEP_STOP
                                                                          : OC_SWEEP_NEXT;
}

/* Only the first batch may use the space that reclaim needs to go on. */
static int write_tombstones(struct marked *m) {
    struct oc_seglog *log = &m->s->log;
    size_t count = oc_drops_count(m->drops);

    if (m->ran && count > 0 && !oc_space_has(&log->space, m->bytes, OC_SPACE_DELETIONS)) {
        return OC_E_EXHAUSTED;
    }
    m->ran = true;
    m->bytes = 0;
    return oc_drops_run(m->s, &m->drops, NULL) == count ? 0 : OC_E_UNAVAILABLE;
}

static int delete_marked(struct marked m) {
    struct oc_objects *s = m.s;

    s->syncs_later = true;
    for (unsigned i = 0; i < s->shard_count && m.rc == 0; i++) {
        oc_index_cursor_reset(s->dump);
        do {
            pthread_mutex_lock(&s->shards[i].mu);
            (void)oc_index_sweep(s->shards[i].index, s->dump, SIZE_MAX, take_marked, &m);
            pthread_mutex_unlock(&s->shards[i].mu);
            if (m.rc == 0 && oc_drops_count(m.drops) == OC_RECLAIM_DROPS_MAX) {
                m.rc = write_tombstones(&m);
            }
        } while (m.rc == 0 && !s->dump->done);
    }
    int rc = m.rc != 0 ? m.rc : write_tombstones(&m);

    s->syncs_later = false;
    oc_drops_free(m.drops);
    return rc != 0 ? rc : oc_seglog_sync(&s->log, NULL);
}

static int clear_all(struct oc_objects *s) {
    struct oc_clearing *c = NULL;
    int rc = oc_clearing_begin(s, oc_objects_landed_version(s), &c);

    while (rc == 0 && oc_clearing_next(c, &s->load.outdated)) {
    }
    oc_clearing_free(c);
    return rc;
}

void oc_load_drop_expired(struct oc_objects *s) {
    struct marked m = {.s = s, .covers = may_have_expired, .reason = OC_DROP_MAYBE_EXPIRED};

    if (s->log.time.doubt_us != 0 && (oc_seglog_suspects(&s->log) || delete_marked(m) != 0)) {
        oc_time_skip_doubt(&s->log);
    }
}

int oc_load_drop_marked(struct oc_objects *s, struct oc_error *err) {
    struct marked m = {.s = s, .covers = may_be_replaced, .reason = OC_DROP_OUTDATED};
    struct oc_seglog *log = &s->log;

    if (oc_mark_set_is_empty(&log->replaced.lost)) {
        return 0;
    }
    /* A cut-off needs no space, and no knowledge of the keys. */
    int rc = oc_seglog_suspects(log) || delete_marked(m) != 0 ? clear_all(s) : 0;

    if (rc == 0) {
        pthread_mutex_lock(&log->clock_mu);
        log->replaced.lost = (struct oc_mark_set){0};
        rc = oc_vclock_write_both(log, log->clock_marked);
        oc_vclock_unlock(log);
    }
    return rc == 0 ? 0
                   : oc_error_set(err, rc,
                                  "cannot drop the values that lost writes may have replaced "
                                  "(check the disk)");
}
