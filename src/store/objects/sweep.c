/* The sweep removes expired entries, and those below a permanent floor, from the index. The tick
 * runs it in slices. Reclaim runs further slices if it would otherwise evict values that fit. */
#include "base/minmax.h"
#include "store/objects/store.h"

#define SWEEP_SLICE    OC_RECLAIM_DROPS_MAX /* entries under one lock */
#define SWEEP_PER_TICK 65536u               /* entries looked at by one tick */

/* After a save of the time, the pause is a multiple of its duration, up to a limit. */
#define SAVE_PAUSE_FACTOR 9u
#define SAVE_PAUSE_MAX_NS (10 * OC_NS_PER_S)

struct shard_sweep {
    struct oc_shard *shard;
    uint32_t now_s;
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

    if (e->expires_at_s != 0) {
        oc_expiry_note(w->s, e->expires_at_s);
    }
    if (e->version <= w->floor && (e->flags & OC_ENTRY_TOMBSTONE) == 0) {
        return sweep_floored(w, key, e);
    }
    if (e->expires_at_s == 0 || e->version >= w->horizon) {
        return OC_SWEEP_NEXT;
    }
    if (w->now_s < oc_time_expiry_s(&w->s->log, e->version, e->expires_at_s)) {
        return OC_SWEEP_NEXT;
    }
    if (!oc_time_has_expired_durably(&w->s->log, e->version, e->expires_at_s)) {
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

static void next_shard(struct oc_objects *s) {
    oc_index_cursor_reset(s->sweep);
    s->sweep_shard = (s->sweep_shard + 1) % s->shard_count;
    if (s->sweep_shard == 0) {
        atomic_store(&s->soonest_before, atomic_exchange(&s->soonest, 0));
        atomic_store(&s->swept_s, s->round_began_s);
        s->round_began_s = oc_time_durable_s(&s->log);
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
                                .floor = s->floor_swept,
                                .files = {.v = files, .cap = SWEEP_SLICE}};
        struct oc_index_stats st;

        pthread_mutex_lock(&shard->mu);
        w.horizon = oc_seglog_horizon(&s->log); /* under the lock, so that it covers every entry */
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
        oc_drops_spare_reserve(s, w.drops);
        w.passed =
            oc_drops_run(s, &w.drops, NULL) < dropping || w.passed; /* it is met in another round */
        oc_n_add(&s->expired, w.removed);
        if (w.waiting) {
            atomic_store(&s->expiry_waits, true);
        }
        floor_swept(s, &w, s->sweep->done);
        if (s->sweep->done) {
            next_shard(s);
        } else {
            visits--; /* the same shard again; the budget ends it */
        }
    }
}

void oc_sweep_tick(struct oc_objects *s) {
    pthread_mutex_lock(&s->sweep_mu);
    sweep_expired(s);
    pthread_mutex_unlock(&s->sweep_mu);
}

/* Later seconds share the slots, so it may also be true for those while some value is due. */
static bool expires_at(struct oc_objects *s, uint32_t at_s) {
    uint64_t stored_s[OC_STEPS_MAX + 1];
    unsigned count = oc_time_stored_s(&s->log, at_s, stored_s);
    uint64_t soonest_s = UINT32_MAX - oc_max(oc_n_get(&s->soonest), oc_n_get(&s->soonest_before));

    for (unsigned i = 0; i < count; i++) {
        if (stored_s[i] >= soonest_s && oc_n_get(oc_expiry_slot(s, stored_s[i])) != 0) {
            return true;
        }
    }
    return false;
}

/* It begins a second before a value expires, so that a crash at that instant finds a recent time.
 */
void oc_sweep_save_time(struct oc_objects *s) {
    uint64_t began_ns = oc_clock_now(s->cfg.clock).mono_ns, pause_ns = SAVE_PAUSE_MAX_NS;
    uint32_t now_s = oc_objects_time_s(s);

    if (began_ns < s->save_time_ns) {
        return;
    }
    bool waits = atomic_exchange(&s->expiry_waits, false);

    if (oc_time_durable_s(&s->log) >= now_s ||
        !(waits || expires_at(s, now_s) || expires_at(s, now_s + 1))) {
        return;
    }
    int rc = oc_vclock_persist(&s->log);
    uint64_t ended_ns = oc_clock_now(s->cfg.clock).mono_ns;

    if (rc == 0) {
        pause_ns = oc_min((ended_ns - began_ns) * SAVE_PAUSE_FACTOR, SAVE_PAUSE_MAX_NS);
    }
    s->save_time_ns = ended_ns + pause_ns;
}

/* Later seconds share the slots, which can only make the sum too large. */
uint64_t oc_sweep_due_bytes(struct oc_objects *s) {
    uint64_t last_s = (uint64_t)oc_objects_time_s(s) + 1, bytes = 0;
    uint64_t swept_s = atomic_load(&s->swept_s);
    uint64_t seconds = oc_min(oc_excess(last_s, oc_max(swept_s, s->loaded_s)), OC_EXPIRY_SLOTS);

    if (swept_s < s->loaded_s) {
        bytes = oc_n_get(&s->expired_before_load);
    }
    for (uint64_t i = 0; i < seconds; i++) {
        bytes += oc_n_get(oc_expiry_slot(s, last_s - i));
    }
    return bytes;
}

bool oc_sweep_now(struct oc_objects *s) {
    uint32_t now_s = oc_objects_time_s(s);

    if (atomic_load(&s->swept_s) >= now_s ||
        (oc_time_durable_s(&s->log) < now_s && oc_vclock_persist(&s->log) != 0)) {
        return false;
    }
    pthread_mutex_lock(&s->sweep_mu);
    sweep_expired(s);
    pthread_mutex_unlock(&s->sweep_mu);
    return true;
}
