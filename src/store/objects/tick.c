/* What the background thread does every 100 ms or so. */
#include <stdlib.h>

#include "base/check.h"
#include "store/objects/store.h"

#define SPACE_EVERY_NS     OC_NS_PER_S
#define CHECKPOINT_RETRY   (10 * OC_NS_PER_S)
#define BURST_FACTOR       16u /* times cfg.checkpoint_bytes */
#define LARGE_RECORDS      64u /* bytes of log for each byte that its keys cost the index */
#define PERSIST_TIME_EVERY (10 * OC_NS_PER_S)
#define SWEEP_SLICE        1024u  /* entries under one lock */
#define SWEEP_PER_TICK     65536u /* entries looked at by one tick */

/* Without syncs the system writes when half a minute has passed, or when a tenth of its memory
 * waits to be written. So when space gets short, and reclaim needs a sync before the first bytes
 * come back, gigabytes in thousands of files may be in front of that, and all writes wait for them.
 * Once the cap has come into sight they are synced in pieces. */
static bool cap_in_sight(struct oc_objects *s) {
    return s->cfg.reclaim && oc_n_get(&s->log.space.used) > oc_n_get(&s->log.space.cap) / 2;
}

static bool sync_for_reclaim(struct oc_objects *s) {
    return s->cfg.sync == OC_SYNC_NONE && cap_in_sight(s) && oc_seglog_backlog(&s->log);
}

/* Due at their time, also while something long runs. */
static void tick_urgent(struct oc_objects *s) {
    struct oc_now now = oc_clock_now(s->cfg.clock);

    oc_vclock_tick(&s->log);
    oc_admit_tick(s);
    oc_segments_prepare_spare(&s->log);
    if (s->cfg.sync == OC_SYNC_INTERVAL &&
        now.mono_ns - s->last_sync_ns >= s->cfg.sync_interval_ms * OC_NS_PER_MS) {
        s->last_sync_ns = now.mono_ns;
        if (!oc_seglog_is_durable(&s->log, oc_seglog_end_pos(&s->log))) {
            /* A failure is counted, poisons the segment and makes a checkpoint due. */
            (void)oc_seglog_sync(&s->log, NULL);
        }
    } else if (sync_for_reclaim(s)) {
        (void)oc_seglog_sync(&s->log, NULL); /* likewise */
    }
}

void oc_objects_prepare(struct oc_objects *s) {
    if (oc_space_has(&s->log.space, s->log.segment_bytes, OC_SPACE_WRITES)) {
        oc_segments_prepare_spare(&s->log);
    }
}

/* ---- expiry ---- */

struct shard_sweep {
    struct oc_shard *shard;
    uint32_t now_s;
    uint32_t durable_s;
    bool waiting; /* for a durable time that is later */
    bool passed;  /* something below the floor had to stay for another round */
    uint64_t horizon, floor;
    struct oc_objects *s;
    struct oc_doomvec files;
    struct oc_drops *drops;
    uint64_t removed;
};

/* With a tombstone always: the next process may have no floor, and must find what is newer. */
static int sweep_floored(struct shard_sweep *w, struct oc_span key, const struct oc_entry *e) {
    int rc = e->version >= w->horizon ? OC_AGAIN
                                      : oc_drops_add(w->s, &w->drops, key, e, OC_DROP_FLOORED);

    w->passed = w->passed || rc != 0;
    return rc == 0 || e->version >= w->horizon ? OC_SWEEP_NEXT : OC_SWEEP_STOP;
}

static int sweep_one(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct shard_sweep *w = arg;

    if (e->version <= w->floor && (e->flags & OC_ENTRY_TOMBSTONE) == 0) {
        return sweep_floored(w, key, e);
    }
    if (e->expires_at_s == 0 || w->now_s < e->expires_at_s || e->version >= w->horizon) {
        return OC_SWEEP_NEXT;
    }
    if (w->durable_s < e->expires_at_s) {
        w->waiting = true;
        return OC_SWEEP_NEXT;
    }
    if (oc_reclaim_hides(w->s, e, 0)) {
        /* Its record hides an older one only as long as it is there. */
        int rc = oc_drops_add(w->s, &w->drops, key, e, OC_DROP_EXPIRED);

        return rc == 0 ? OC_SWEEP_NEXT : OC_SWEEP_STOP; /* what stays is met in the next round */
    }
    if ((e->flags & OC_ENTRY_FILE) != 0) {
        /* A write in flight may have taken the file over (oc_upload_same). */
        if (w->files.count == w->files.cap || oc_seglog_may_put(&w->s->log, oc_hash_key(key))) {
            return OC_SWEEP_NEXT; /* the next round */
        }
        w->files.v[w->files.count++] =
            (struct oc_doomed){.file = oc_entry_file(e), .bytes = e->value_len};
    }
    oc_admit_remember(w->s, key, e);
    oc_hot_forget(w->shard, key);
    oc_objects_account(w->s, key.len, e, NULL);
    w->removed++;
    return OC_SWEEP_REMOVE;
}

/* The shard's sweep is over, or stopped at its batch: what lies below the floor is gone when every
 * shard was gone through without leaving anything. */
static void floor_swept(struct oc_objects *s, const struct shard_sweep *w, bool shard_done) {
    if (w->passed) {
        s->floor_left = s->shard_count + 1; /* this one again, too */
    } else if (shard_done && s->floor_left > 0) {
        s->floor_left--;
    }
}

/* Remove what has expired, or lies below the floor, from memory: in slices, and only in shards that
 * have entries with expiry, or may have such below the floor.
 * The log needs no record of it, for whoever replays it comes to the same conclusion; but for
 * entries that hide an older record: reclaim may remove theirs first, so they leave a tombstone. */
static void sweep_expired(struct oc_objects *s) {
    struct oc_doomed files[SWEEP_SLICE];
    size_t budget = SWEEP_PER_TICK;
    uint64_t floor = atomic_load(&s->floor_for_good);

    if (floor > s->floor_swept) {
        s->floor_swept = floor;
        s->floor_left = s->shard_count + 1;
    }
    for (unsigned visits = 0; visits < 2 * s->shard_count && budget > 0; visits++) {
        struct oc_shard *shard = &s->shards[s->sweep_shard];
        struct shard_sweep w = {.s = s,
                                .shard = shard,
                                .now_s = oc_objects_time_s(s),
                                .durable_s = oc_vclock_durable_s(&s->log),
                                .horizon = oc_seglog_horizon(&s->log),
                                .floor = s->floor_swept,
                                .files = {.v = files, .cap = SWEEP_SLICE}};
        struct oc_index_stats st;

        pthread_mutex_lock(&shard->mu);
        oc_index_stats(shard->index, &st);
        s->sweep->done = st.with_expiry == 0 && s->floor_left == 0;
        if (!s->sweep->done) {
            size_t slice = budget < SWEEP_SLICE ? budget : SWEEP_SLICE;

            budget -= oc_index_sweep(shard->index, s->sweep, slice, sweep_one, &w);
        }
        pthread_mutex_unlock(&shard->mu);
        for (size_t i = 0; i < w.files.count; i++) {
            oc_valfile_doom(&s->log, files[i].file, files[i].bytes);
        }
        size_t dropping = oc_drops_count(w.drops);
        w.passed =
            oc_drops_run(s, &w.drops, NULL) < dropping || w.passed; /* it is met in another round */
        oc_n_add(&s->expired, w.removed);
        s->expiry_waits = s->expiry_waits || w.waiting;
        floor_swept(s, &w, s->sweep->done);
        if (s->sweep->done) {
            oc_index_cursor_reset(s->sweep);
            s->sweep_shard = (s->sweep_shard + 1) % s->shard_count;
        } else {
            visits--; /* the same shard again; the budget ends it */
        }
    }
}

/* ---- checkpoints ---- */

/* A checkpoint syncs the log, and writers stall while the disk is that busy. A start reads keys and
 * not values, so after a burst of large values the checkpoint saves it little, and can wait until
 * the kernel has written them. */
static bool checkpoint_may_wait(struct oc_objects *s, uint64_t grown, uint64_t keys) {
    return s->cfg.sync == OC_SYNC_NONE && !cap_in_sight(s) && keys < grown / LARGE_RECORDS &&
           grown / BURST_FACTOR < s->cfg.checkpoint_bytes;
}

static bool checkpoint_due(struct oc_objects *s, const struct oc_now *now) {
    uint64_t grown = oc_n_get(&s->log.n.appended_bytes) - s->checkpoint_at_bytes;
    uint64_t limit = oc_n_get(&s->checkpoint_bytes) * OC_CHECKPOINT_FACTOR;

    if (now->mono_ns < s->checkpoint_retry_ns) {
        return false;
    }
    limit = limit < s->cfg.checkpoint_bytes ? s->cfg.checkpoint_bytes : limit;
    /* A start holds the keys of the checkpoint and of the log after it together (load_limit.c). */
    uint64_t keys = oc_n_get(&s->log.n.appended_key_cost) - s->checkpoint_at_key_cost;
    if (s->cfg.index_bytes != 0 && keys >= s->cfg.index_bytes / 3) {
        return true;
    }
    if (grown >= limit && s->checkpoint_by_ns == 0) {
        s->checkpoint_by_ns = now->mono_ns + s->cfg.checkpoint_delay_ms * OC_NS_PER_MS;
    }
    return grown >= limit &&
           (now->mono_ns >= s->checkpoint_by_ns || !checkpoint_may_wait(s, grown, keys));
}

void oc_objects_tick(struct oc_objects *s) {
    struct oc_now now = oc_clock_now(s->cfg.clock);

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(s->loaded);
    if (now.mono_ns - s->last_space_ns >= SPACE_EVERY_NS) {
        s->last_space_ns = now.mono_ns;
        oc_space_refresh(&s->log.space);
    }
    tick_urgent(s);
    oc_segments_seal(&s->log);
    oc_objects_prune(s);
    sweep_expired(s);
    if (s->expiry_waits && now.mono_ns >= s->persist_time_ns) {
        s->persist_time_ns = now.mono_ns + PERSIST_TIME_EVERY;
        s->expiry_waits = false;
        (void)oc_vclock_persist(&s->log); /* the next time, then */
    }
    (void)oc_valfile_reap(&s->log, false); /* what stays goes later */
    if (checkpoint_due(s, &now) && oc_checkpoint_write(s, tick_urgent, NULL) != 0) {
        s->checkpoint_retry_ns = oc_clock_now(s->cfg.clock).mono_ns + CHECKPOINT_RETRY;
    }
}
