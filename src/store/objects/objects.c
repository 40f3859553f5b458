/* The store as a whole: opening, closing, figures. */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "store/objects/store.h"

#define DEFAULT_SHARDS     64u
#define DEFAULT_OPEN_FILES 4096u
static_assert(OC_OBJECTS_MEMORY_MIN == (uint64_t)DEFAULT_SHARDS * OC_TIER_SHARE_MIN &&
                  OC_OBJECTS_MEMORY_MAX == OC_TIER_MEMORY_MAX,
              "objects.h says the bounds of the tier");
/* Eviction takes whole segments, so none may hold a large part of the keys. */
#define INDEX_SEGMENTS           32u
#define DEFAULT_SYNC_INTERVAL_MS 1000u
#define DEFAULT_CHECKPOINT_BYTES (UINT64_C(64) << 20)
#define CLOSE_UNLINK_NS          (250 * OC_NS_PER_MS)

static void fill_in(struct oc_objects_config *cfg) {
    cfg->shards = cfg->shards == 0 ? DEFAULT_SHARDS : cfg->shards;
    cfg->max_open_files = cfg->max_open_files == 0 ? DEFAULT_OPEN_FILES : cfg->max_open_files;
    cfg->sync_interval_ms =
        cfg->sync_interval_ms == 0 ? DEFAULT_SYNC_INTERVAL_MS : cfg->sync_interval_ms;
    cfg->checkpoint_bytes =
        cfg->checkpoint_bytes == 0 ? DEFAULT_CHECKPOINT_BYTES : cfg->checkpoint_bytes;
}

static void shard_done(struct oc_shard *shard) {
    struct oc_list *l;

    while ((l = oc_list_pop_front(&shard->tombstones)) != NULL) {
        free(OC_CONTAINER(l, struct oc_tombstone, link));
    }
    oc_index_free(shard->index);
    oc_guard_free(shard->guard);
    free(shard->absences);
    oc_departed_done(&shard->unsynced_evictions);
    oc_departed_done(&shard->silent_evictions);
    pthread_mutex_destroy(&shard->mu);
}

static void store_free(struct oc_objects *s) {
    for (unsigned i = 0; i < s->shard_count; i++) {
        shard_done(&s->shards[i]);
    }
    if (s->tier != NULL) {
        oc_tier_free(s->tier);
    }
    oc_reclaim_done(s);
    free(s->shards);
    free(s->sweep);
    pthread_mutex_destroy(&s->sweep_mu);
    pthread_mutex_destroy(&s->format_mu);
    pthread_mutex_destroy(&s->upload_limit.mu);
    free(s->dump);
    s->magic = 0;
    free(s);
}

static int make_shards(struct oc_objects *s) {
    s->shards = aligned_alloc(64, s->cfg.shards * sizeof *s->shards);
    s->sweep = calloc(1, sizeof *s->sweep);
    s->dump = calloc(1, sizeof *s->dump);
    if (s->shards == NULL || s->sweep == NULL || s->dump == NULL) {
        return OC_E_EXHAUSTED;
    }
    while (s->shard_count < s->cfg.shards) {
        struct oc_shard *shard = &s->shards[s->shard_count];

        memset(shard, 0, sizeof *shard);
        shard->index = oc_index_new();
        if (shard->index == NULL) {
            return OC_E_EXHAUSTED;
        }
        oc_list_init(&shard->tombstones);
        pthread_mutex_init(&shard->mu, NULL);
        s->shard_count++;
    }
    return oc_admit_init(s);
}

static int make_tier(struct oc_objects *s, struct oc_error *err) {
    if (s->cfg.memory_bytes == 0) {
        return 0;
    }
    int rc = oc_tier_new(s->cfg.memory_bytes, s->shard_count, &s->tier);
    if (rc == OC_E_INVALID) {
        return oc_error_set(err, rc,
                            "%" PRIu64 " bytes of memory for values: must be 0, or from %" PRIu64
                            " to %" PRIu64,
                            s->cfg.memory_bytes, (uint64_t)OC_TIER_SHARE_MIN * s->shard_count,
                            (uint64_t)OC_TIER_MEMORY_MAX);
    }
    if (rc != 0) {
        return oc_error_set(err, rc, "cannot reserve %" PRIu64 " bytes of memory for values",
                            s->cfg.memory_bytes);
    }
    for (unsigned i = 0; i < s->shard_count; i++) {
        struct oc_shard *shard = &s->shards[i];

        shard->hot = oc_tier_part_at(s->tier, i);
        shard->hot->untold = oc_hot_untold;
        shard->hot->untold_arg = shard;
    }
    return 0;
}

int oc_objects_open(const struct oc_objects_config *cfg, struct oc_objects **ret,
                    struct oc_error *err) {
    struct oc_objects *s = calloc(1, sizeof *s);
    int rc;

    if (s == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the store");
    }
    s->cfg = *cfg;
    fill_in(&s->cfg);
    pthread_mutex_init(&s->sweep_mu, NULL);
    pthread_mutex_init(&s->format_mu, NULL);
    pthread_mutex_init(&s->upload_limit.mu, NULL);
    oc_list_init(&s->upload_limit.uploads);
    if ((s->cfg.shards & (s->cfg.shards - 1)) != 0 || s->cfg.shards > OC_SHARDS_MAX) {
        rc = oc_error_set(err, OC_E_INVALID, "%u shards: must be a power of two up to %u",
                          s->cfg.shards, OC_SHARDS_MAX);
    } else {
        uint32_t format = 0;

        rc = oc_store_format_open(cfg->disk, &format, err);
        atomic_init(&s->format, format);
    }
    if (oc_reclaim_init(s) != 0 && rc == 0) {
        rc = oc_error_set(err, OC_E_EXHAUSTED, "out of memory for reclaiming space");
    }
    if (rc == 0) {
        rc = make_shards(s);
        rc = rc == 0 ? 0 : oc_error_set(err, rc, "out of memory for the index");
    }
    if (rc == 0) {
        rc = make_tier(s, err);
    }
    if (rc == 0) {
        struct oc_seglog_config log = {.disk = cfg->disk,
                                       .clock = cfg->clock,
                                       .seed = cfg->seed,
                                       .ack_after_sync = cfg->sync == OC_SYNC_ALWAYS,
                                       .may_sync_volume = cfg->sync == OC_SYNC_NONE,
                                       .segment_bytes = cfg->segment_bytes,
                                       .segment_key_cost = cfg->index_bytes / INDEX_SEGMENTS,
                                       .max_disk_bytes = cfg->max_disk_bytes,
                                       .max_open_files = s->cfg.max_open_files,
                                       .reclaim = cfg->reclaim,
                                       .keep_outdated = cfg->keep_outdated,
                                       .marks_all = cfg->marks_all};

        rc = oc_seglog_init(&s->log, &log, err);
        s->log.clock_detailed = s->format == OC_FORMAT_DETAILED;
    }
    if (rc != 0) {
        store_free(s);
        return rc;
    }
    s->magic = OC_OBJECTS_MAGIC;
    *ret = s;
    return 0;
}

/* The next start finds the files that stay, and queues them again. */
static void reap_before_close(struct oc_objects *s) {
    uint64_t until_ns = oc_clock_now(s->cfg.clock).mono_ns + CLOSE_UNLINK_NS;

    while (oc_valfile_reap(&s->log, true).files > 0 &&
           oc_clock_now(s->cfg.clock).mono_ns < until_ns) {
    }
}

void oc_objects_close(struct oc_objects *s, bool clean) {
    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    clean = clean && s->loaded;
    if (clean) {
        bool changed = oc_n_get(&s->log.n.appended_bytes) != s->checkpoint_at_bytes ||
                       atomic_load(&s->checkpoint_wanted);

        /* What fails here costs the next start a longer replay, or was promised to no one. */
        if (changed || oc_n_get(&s->log.n.recovered_records) > 0 || atomic_load(&s->load.trimmed)) {
            if (oc_checkpoint_write(s, NULL, NULL) == OC_AGAIN) {
                (void)oc_checkpoint_write(s, NULL, NULL); /* its header says what is in doubt */
            }
        }
        if (!oc_seglog_is_durable(&s->log, oc_seglog_end_pos(&s->log))) {
            (void)oc_seglog_sync(&s->log, NULL);
        }
        reap_before_close(s);
        oc_spares_drop(&s->log);
    }
    oc_vclock_close(&s->log, clean);
    oc_seglog_done(&s->log);
    store_free(s);
}

static uint64_t commit_bytes(size_t key_len, const struct oc_entry *e) {
    return oc_rec_total(key_len, sizeof(struct oc_file_ref)) + oc_rec_stamp_bytes(e->stamp);
}

static bool is_kept(const struct oc_entry *e) {
    return (e->flags >> OC_ENTRY_RECENCY_SHIFT & OC_RECENCY_KEPT) != 0;
}

/* By a file that the index names from now on, or no more. */
static void account_file(struct oc_live *live, size_t key_len, const struct oc_entry *e, bool now) {
    uint64_t bytes = oc_space_round(oc_valfile_bytes(e->value_len));
    uint64_t one = now ? 1 : UINT64_MAX; /* wraps round */

    atomic_fetch_add(&live->commits, one * commit_bytes(key_len, e));
    atomic_fetch_add(&live->files, one * bytes);
    atomic_fetch_add(&live->files_kept, is_kept(e) ? one * bytes : 0);
}

static uint64_t disk_bytes(size_t key_len, const struct oc_entry *e) {
    if ((e->flags & OC_ENTRY_FILE) != 0) {
        return commit_bytes(key_len, e) + oc_space_round(oc_valfile_bytes(e->value_len));
    }
    return oc_entry_record_bytes(key_len, e);
}

void oc_objects_account(struct oc_objects *s, size_t key_len, const struct oc_entry *was,
                        const struct oc_entry *now) {
    struct oc_live *live = &s->log.live;
    bool had_value = was != NULL && (was->flags & OC_ENTRY_TOMBSTONE) == 0;
    bool has_value = now != NULL && (now->flags & OC_ENTRY_TOMBSTONE) == 0;

    if (had_value != has_value) {
        oc_n_add(&live->key_cost, has_value ? oc_key_cost(key_len) : 0 - oc_key_cost(key_len));
    }
    if (has_value && (now->flags & OC_ENTRY_LOST) != 0) {
        oc_n_add(&live->lost_key_cost, oc_key_cost(key_len));
    }
    if (had_value && (was->flags & OC_ENTRY_LOST) != 0) {
        atomic_fetch_sub(&live->lost_key_cost, oc_key_cost(key_len));
    }
    /* What comes first: a segment's count never falls to zero while it is moved within it. */
    if (now != NULL && oc_entry_record_bytes(key_len, now) != 0) {
        oc_live_add(live, now->segment, oc_entry_record_bytes(key_len, now));
    } else if (now != NULL && (now->flags & OC_ENTRY_FILE) != 0) {
        account_file(live, key_len, now, true);
    }
    if (was != NULL && oc_entry_record_bytes(key_len, was) != 0) {
        oc_live_sub(live, was->segment, oc_entry_record_bytes(key_len, was));
    } else if (was != NULL && (was->flags & OC_ENTRY_FILE) != 0) {
        account_file(live, key_len, was, false);
        if (now == NULL || now->version != was->version) {
            oc_n_add(&live->commits_died, commit_bytes(key_len, was));
        }
    }
    if (has_value && now->expires_at_s != 0) {
        oc_n_add(oc_expiry_slot(s, now->expires_at_s), disk_bytes(key_len, now));
        oc_expiry_note(s, now->expires_at_s);
    }
    if (had_value && was->expires_at_s != 0) {
        atomic_fetch_sub(oc_expiry_slot(s, was->expires_at_s), disk_bytes(key_len, was));
    }
}

static void add_shard(struct oc_shard *shard, struct oc_objects_stats *ret,
                      struct oc_tier_stats *hot) {
    struct oc_index_stats st;

    pthread_mutex_lock(&shard->mu);
    oc_index_stats(shard->index, &st);
    if (shard->hot != NULL) {
        oc_tier_part_stats(shard->hot, hot);
    }
    pthread_mutex_unlock(&shard->mu);
    ret->keys += st.keys - st.tombstones - st.markers;
    ret->markers += st.markers;
    ret->with_expiry += st.with_expiry;
    ret->tombstones += st.tombstones;
    ret->value_bytes += st.value_bytes;
    ret->key_bytes += st.key_bytes;
    ret->index_bytes += st.memory_bytes;
}

static void add_memory(struct oc_objects *s, struct oc_tier_stats *hot,
                       struct oc_objects_stats *ret) {
    if (s->tier != NULL) {
        oc_tier_stats(s->tier, hot);
    }
    ret->memory_hits = hot->hits;
    ret->memory_misses = hot->misses;
    ret->memory_inserted = hot->inserted;
    ret->memory_evicted = hot->evicted;
    ret->memory_refused = hot->refused;
    ret->memory_values = hot->entries;
    ret->memory_used_bytes = hot->used_bytes;
    ret->memory_mapped_bytes = hot->mapped_bytes;
    ret->memory_limit_bytes = hot->limit_bytes;
}

static void segment_stats(struct oc_objects *s, struct oc_objects_stats *ret) {
    struct oc_segments *t = &s->log.segs;
    const struct oc_segment *oldest = NULL;

    pthread_mutex_lock(&t->mu);
    ret->segments = t->count;
    for (size_t i = 0; i < t->count; i++) {
        ret->moved_segments += t->v[i]->moved;
        /* The first one ever made has no base: the next one's must do. */
        if (!t->v[i]->moved && (oldest == NULL || oldest->base == 0)) {
            oldest = t->v[i];
        }
    }
    ret->oldest_version = oldest == NULL ? 0 : oldest->base;
    pthread_mutex_unlock(&t->mu);
}

static void reclaim_stats(struct oc_objects *s, struct oc_objects_stats *ret) {
    struct oc_live *live = &s->log.live;
    struct oc_reclaim *r = &s->reclaim;

    ret->live_record_bytes = oc_n_get(&live->total) + oc_n_get(&live->commits);
    ret->live_file_bytes = oc_n_get(&live->files);
    ret->live_bytes = ret->live_record_bytes + ret->live_file_bytes;
    ret->volume_free_bytes = oc_n_get(&s->log.space.volume_free);
    ret->evicted = oc_n_get(&r->evicted);
    ret->evicted_bytes = oc_n_get(&r->evicted_bytes);
    ret->evicted_files = oc_n_get(&r->evicted_files);
    ret->reclaimed_segments = oc_n_get(&r->segments);
    ret->reclaimed_bytes = oc_n_get(&r->bytes);
    ret->compactions = oc_n_get(&r->compactions);
    ret->kept_bytes = oc_n_get(&r->kept_bytes); /* before the sum that contains it */
    ret->kept_records = oc_n_get(&r->kept_records);
    ret->unreadable = oc_n_get(&r->unreadable);
    ret->floored = oc_n_get(&r->floored);
    ret->moved_records = oc_n_get(&r->moved_records);
    ret->moved_bytes = oc_n_get(&r->moved_bytes);
    ret->walked_bytes = oc_n_get(&r->walked_bytes);
    ret->carried_tombstones = oc_n_get(&r->carried);
    ret->refused = oc_n_get(&r->refused);
    ret->inode_shortages = oc_n_get(&s->log.inodes.shortages);
}

void oc_objects_stats(struct oc_objects *s, struct oc_objects_stats *ret) {
    struct oc_seglog *log = &s->log;
    struct oc_tier_stats hot = {0};

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    *ret = (struct oc_objects_stats){
        .physical_bytes = oc_n_get(&log->space.used),
        .index_limit_bytes = s->cfg.index_bytes,
        .cap_bytes = oc_n_get(&log->space.cap),
        .value_files = oc_n_get(&log->n.value_files),
        .appended_bytes = oc_n_get(&log->n.appended_bytes),
        .appended_records = oc_n_get(&log->n.appended_records),
        .synced_bytes = oc_n_get(&log->n.synced_bytes),
        .syncs = oc_n_get(&log->n.syncs),
        .sync_failures = oc_n_get(&log->n.sync_failures),
        .write_failures = oc_n_get(&log->n.write_failures),
        .corrupt_records = oc_n_get(&log->n.corrupt_records),
        .lost_entries = oc_n_get(&s->lost_entries),
        .quarantined_segments = oc_n_get(&log->n.quarantined_segments),
        .checkpoints = oc_n_get(&s->checkpoints),
        .checkpoint_bytes = oc_n_get(&s->checkpoint_bytes),
        .expired = oc_n_get(&s->expired),
        .unlink_queue = oc_valfile_doomed_count(log),
        .unlink_queue_bytes = oc_n_get(&log->doomed_bytes),
        .leaked_files = oc_n_get(&log->n.leaked_files),
        .open_files = oc_n_get(&log->files.open),
        .recovered_records = oc_n_get(&log->n.recovered_records),
        .recovered_bytes = oc_n_get(&log->n.recovered_bytes),
        .recovery_ms = oc_n_get(&s->recovery_ms),
        .cut_bytes = oc_n_get(&log->n.cut_bytes),
        .outdated = s->load.outdated,
        .maybe_expired = s->load.maybe_expired,
        .clock_corrections = oc_n_get(&log->time.corrections),
        .mark_updates = oc_n_get(&log->replaced.updates),
    };
    segment_stats(s, ret);
    reclaim_stats(s, ret);
    for (unsigned i = 0; i < s->shard_count; i++) {
        add_shard(&s->shards[i], ret, &hot);
    }
    add_memory(s, &hot, ret);
}

/* ---- for tests ---- */

struct verify {
    struct oc_objects *s;
    struct oc_live walked;
    uint64_t faults;
};

static int verify_entry(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct verify *v = arg;
    uint64_t bytes = oc_entry_record_bytes(key.len, e);

    oc_n_add(&v->walked.key_cost, (e->flags & OC_ENTRY_TOMBSTONE) == 0 ? oc_key_cost(key.len) : 0);
    if ((e->flags & OC_ENTRY_FILE) != 0) {
        oc_n_add(&v->walked.commits, commit_bytes(key.len, e));
        oc_n_add(&v->walked.files, oc_space_round(oc_valfile_bytes(e->value_len)));
        oc_n_add(&v->walked.files_kept,
                 is_kept(e) ? oc_space_round(oc_valfile_bytes(e->value_len)) : 0);
    } else if (bytes != 0) {
        v->faults +=
            oc_live_ensure(&v->walked, e->segment) != 0 ||
            oc_segments_find(&v->s->log.segs, oc_segments_id(&v->s->log, e->segment)) == NULL;
        oc_live_add(&v->walked, e->segment, bytes);
    }
    return 0;
}

static void verify_segment(void *arg, uint32_t segment, uint64_t bytes) {
    struct verify *v = arg;

    v->faults += oc_live_bytes(&v->walked, segment) != bytes;
}

bool oc_objects_verify(struct oc_objects *s) {
    struct oc_live *live = &s->log.live;
    struct verify v = {.s = s};

    if (oc_live_init(&v.walked) != 0) {
        return false;
    }
    for (unsigned i = 0; i < s->shard_count; i++) {
        oc_index_walk(s->shards[i].index, OC_SPAN_EMPTY, false, verify_entry, &v);
    }
    oc_live_each(live, verify_segment, &v);
    v.faults += oc_n_get(&v.walked.total) != oc_n_get(&live->total);
    v.faults += oc_n_get(&v.walked.key_cost) != oc_n_get(&live->key_cost);
    v.faults += oc_n_get(&v.walked.commits) != oc_n_get(&live->commits);
    v.faults += oc_n_get(&v.walked.files_kept) != oc_n_get(&live->files_kept);
    v.faults += oc_n_get(&v.walked.files) != oc_n_get(&live->files);
    oc_live_done(&v.walked);
    return v.faults == 0;
}
