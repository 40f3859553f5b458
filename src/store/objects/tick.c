/* What the background thread does every 100 ms or so. */
#include <stdlib.h>

#include "base/check.h"
#include "store/objects/store.h"

#define SPACE_EVERY_NS OC_NS_PER_S
#define BURST_FACTOR   16u /* times cfg.checkpoint_bytes */
#define LARGE_RECORDS  64u /* bytes of log for each byte that its keys cost the index */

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

/* Limits what a start must verify after a host crash. A failed sync is retried by age only. */
static bool sync_for_recovery(struct oc_objects *s, uint64_t now_ns) {
    if (s->cfg.sync == OC_SYNC_ALWAYS) {
        return false;
    }
    if (oc_seglog_is_durable(&s->log, s->aging_end)) {
        s->aging_end = oc_seglog_end_pos(&s->log);
        s->aging_since_ns = now_ns;
    } else if (now_ns - s->aging_since_ns >= OC_UNSYNCED_NS) {
        s->aging_since_ns = now_ns;
        return true;
    }
    return oc_seglog_unsynced_bytes(&s->log) >= OC_UNSYNCED_BYTES && !oc_seglog_sync_fails(&s->log);
}

void oc_objects_begin_stop(struct oc_objects *s) {
    /* A node that is refilled after any power loss would only slow down its cluster's writes. */
    if (s->cfg.sync != OC_SYNC_ALWAYS && !s->cfg.marks_all) {
        atomic_store(&s->log.replaced.stopping, true);
    }
}

static void sync_for_stop(struct oc_objects *s) {
    if (!oc_seglog_is_durable(&s->log, oc_seglog_end_pos(&s->log)) &&
        oc_seglog_sync(&s->log, NULL) != 0) {
        return; /* the marks stay, and the next tick tries again */
    }
    s->log.replaced.stop_is_synced = true;
    if (s->cfg.stamped) {
        /* The next start still reports lost writes, because replication's journal is not synced. */
        oc_replaced_clear(&s->log);
    } else {
        (void)oc_vclock_set_safe(&s->log); /* or with the next write of CLOCK */
    }
}

void oc_objects_sync_for_stop(struct oc_objects *s) {
    struct oc_replaced *r = &s->log.replaced;

    if (atomic_load(&r->stopping) && !r->stop_is_synced) {
        sync_for_stop(s);
        atomic_store(&r->stop_has_tried, true);
    }
}

bool oc_objects_owes_stop_sync(struct oc_objects *s) {
    return atomic_load(&s->log.replaced.stopping) && !atomic_load(&s->log.replaced.stop_has_tried);
}

/* Due at their time, also while something long runs. */
static void tick_urgent(struct oc_objects *s) {
    struct oc_now now = oc_clock_now(s->cfg.clock);

    oc_objects_sync_for_stop(s);
    oc_time_correct(&s->log);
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
    } else if (sync_for_recovery(s, now.mono_ns) || sync_for_reclaim(s)) {
        (void)oc_seglog_throttle(&s->log); /* likewise */
    }
    oc_replaced_tick(&s->log);
    oc_sweep_save_time(s);
}

void oc_objects_prepare(struct oc_objects *s) {
    oc_segments_prepare_spare(&s->log);
}

bool oc_objects_sync_is_stalled(struct oc_objects *s) {
    return oc_seglog_sync_is_stalled(&s->log);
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

    if (now->mono_ns < oc_n_get(&s->checkpoint_retry_ns) || !oc_checkpoint_has_room(s)) {
        return false;
    }
    if (atomic_load(&s->checkpoint_wanted)) {
        return true;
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
    oc_objects_prune(s, tick_urgent);
    oc_sweep_tick(s);
    /* The reclaimer continues after the first slice, so that a backlog delays no sync. */
    if (!s->cfg.reclaim || !oc_valfile_reap_unfinished(&s->log)) {
        (void)oc_valfile_reap(&s->log, false); /* what stays goes later */
    }
    if (checkpoint_due(s, &now)) {
        (void)oc_checkpoint_write(s, tick_urgent, NULL); /* it stays due after a failure */
    }
}
