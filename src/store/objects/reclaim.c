/* Reclaim by steps: choose a victim, walk it slice by slice, let the index name the copies once
 * they are durable, unlink what is left. See README.md for why each of it is safe. */
#include "store/objects/reclaim.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/event.h"
#include "base/plant.h"
#include "store/objects/store.h"

#define WALKS_MAX    3u
#define BUDGET_NS    OC_NS_PER_S /* how much of it can be saved up */
#define RETRY_NS     OC_NS_PER_S
#define FAILURES_MAX 8u /* of walks over one victim; then others get their turn */

int oc_reclaim_init(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    pthread_mutex_init(&r->mu, NULL);
    pthread_mutex_init(&r->ghost_mu, NULL);
    oc_list_init(&r->kept_files);
    r->checkpoint_base = r->next_checkpoint_base = UINT64_MAX;
    if (!s->cfg.reclaim) {
        return 0;
    }
    r->unsettled = true;
    atomic_store(&r->stuck_at, UINT64_MAX);
    r->epoch = 1;
    r->buffer = malloc(OC_WALK_BUFFER_BYTES);
    r->moves = calloc(OC_RECLAIM_MOVES_MAX, sizeof *r->moves);
    r->keys = malloc(OC_RECLAIM_KEYS_BYTES + OC_KEY_MAX);
    bool ghost = s->cfg.policy == OC_EVICT_S3FIFO;
    if (r->buffer == NULL || r->moves == NULL || r->keys == NULL ||
        (ghost && oc_ghost_init(&r->ghost, OC_GHOST_ENTRIES) != 0)) {
        return OC_E_EXHAUSTED;
    }
    return 0;
}

void oc_reclaim_done(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    free(r->buffer);
    free(r->moves);
    free(r->keys);
    free(r->surveyed);
    free(r->gains);
    free(r->events);
    oc_drops_free(r->drops);
    oc_reclaim_files_done(s);
    oc_ghost_done(&r->ghost);
    pthread_mutex_destroy(&r->mu);
    pthread_mutex_destroy(&r->ghost_mu);
}

/* ---- the beginning of a victim ---- */

uint64_t oc_reclaim_checkpoint_base(const struct oc_objects *s) {
    const struct oc_reclaim *r = &s->reclaim;

    return r->checkpoint_base < r->next_checkpoint_base ? r->checkpoint_base
                                                        : r->next_checkpoint_base;
}

uint64_t oc_reclaim_other_base(struct oc_objects *s, const struct oc_segment *but) {
    struct oc_segments *t = &s->log.segs;
    uint64_t base = UINT64_MAX;

    pthread_mutex_lock(&t->mu);
    for (size_t i = 0; i < t->count; i++) {
        if (t->v[i] != but && t->v[i]->base < base) {
            base = t->v[i]->base;
        }
    }
    pthread_mutex_unlock(&t->mu);
    return base < oc_reclaim_checkpoint_base(s) ? base : oc_reclaim_checkpoint_base(s);
}

/* A source that was not reclaimed to its end holds records of the very versions of their copies,
 * which base and OLDER say nothing about: these ask for older ones. Is a copy evicted before its
 * source is gone, the record there must be hidden. In a segment of the log it can be only above its
 * base; a moved one has records from before it was made. */
static uint64_t twin_base(struct oc_objects *s, const struct oc_segment *victim) {
    struct oc_segments *t = &s->log.segs;
    uint64_t base = UINT64_MAX;

    pthread_mutex_lock(&t->mu);
    for (size_t i = 0; victim->moved && i < t->count; i++) {
        const struct oc_segment *seg = t->v[i];
        uint64_t from = seg->moved ? 0 : seg->base;

        if (seg->copied && seg->id < victim->id && from < base) {
            base = from;
        }
    }
    pthread_mutex_unlock(&t->mu);
    return base;
}

void oc_reclaim_begin(struct oc_objects *s, struct oc_segment *seg, bool evicting,
                      bool background) {
    struct oc_reclaim *r = &s->reclaim;

    r->victim = seg;
    r->evicting = evicting;
    r->for_index = evicting && oc_reclaim_index_short(s) && !oc_reclaim_disk_short(s);
    r->background = background;
    r->begun = r->walked = r->going = r->dead = r->lost = false;
    r->twin_base = twin_base(s, seg);
    r->pass = OC_PASS_EMPTY;
    r->source = OC_FROM_SCAN;
    if (evicting || oc_live_bytes(&s->log.live, seg->id) == 0) {
        r->source = OC_FROM_FOOTER;
    }
    r->forecast = (struct oc_evict_forecast){0};
    r->noted = 0;
    r->walks = 1;
    r->failures = 0;
    r->at = OC_SEG_HEADER_BYTES;
    if (!atomic_load(&seg->seen)) {
        atomic_store(&seg->carried, 0);
        atomic_store(&seg->commits, 0);
    }
}

bool oc_reclaim_in_budget(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    uint64_t rate = s->cfg.compaction_bytes_per_second, now_ns;

    if (rate == 0) {
        return true;
    }
    now_ns = oc_clock_now(s->cfg.clock).mono_ns;
    uint64_t passed = now_ns - r->budget_ns < BUDGET_NS ? now_ns - r->budget_ns : BUDGET_NS;
    r->budget_bytes += (int64_t)((double)rate * (double)passed / (double)OC_NS_PER_S);
    r->budget_ns = now_ns;
    if (r->budget_bytes > (int64_t)rate) {
        r->budget_bytes = (int64_t)rate;
    }
    return r->budget_bytes > 0;
}

/* ---- the end of a victim ---- */

/* Everything in it that mattered is elsewhere and durable, and so is what superseded the rest. */
static int settle_all(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    int rc = oc_reclaim_settle(s);

    if (r->lost) {
        return OC_E_ABORTED;
    }
    if (rc == 0 && r->dead && !oc_seglog_is_durable(&s->log, oc_seglog_end_pos(&s->log))) {
        rc = oc_seglog_sync(&s->log, NULL);
    }
    return rc;
}

static int unlink_victim(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    const struct oc_disk *disk = s->log.disk;
    char path[OC_PATH_BYTES];

    /* On a full volume CLOCK may need this very space. A failure risks only a needless reset. */
    (void)oc_vclock_keep_newest_put(&s->log, oc_n_get(&r->victim->newest));
    if (oc_spares_short(&s->log)) {
        oc_spares_keep_segment(&s->log, r->victim->id);
    }
    oc_file_path(path, OC_KIND_SEGMENT, r->victim->id);
    oc_files_forget(&s->log.files, OC_KIND_SEGMENT, r->victim->id);
    oc_event(OC_EV_UNLINK, r->victim->id, r->victim->end);
    int rc = disk->unlink(disk->ctx, path, NULL);
    if (rc == 0 || rc == OC_E_NOT_FOUND) {
        /* None may be back after a power loss while a later one is gone. */
        rc = OC_PLANT(UNORDERED_UNLINK) ? 0 : disk->sync_dir(disk->ctx, "seg", NULL);
    }
    return rc;
}

static int limit_failures(struct oc_reclaim *r, int rc) {
    if (rc != 0 && ++r->failures >= FAILURES_MAX) {
        return OC_E_ABORTED;
    }
    return rc;
}

static int finish(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_segment *seg = r->victim;

    if (!r->going) {
        int rc = settle_all(s);

        if (rc != 0) {
            return rc;
        }
        if (oc_live_bytes(&s->log.live, seg->id) > 0) {
            if (r->walks < WALKS_MAX && seg->readable && !seg->is_void) {
                /* Put meanwhile, or could not be written down: keep what there is. */
                r->walks++;
                r->evicting = false;
                r->walked = false;
                r->at = OC_SEG_HEADER_BYTES;
                return 0;
            }
            rc = oc_reclaim_sweep(s);
            return rc != 0 ? limit_failures(r, rc) : settle_all(s);
        }
        r->going = true;
    }
    int rc = unlink_victim(s);
    if (rc != 0) {
        return rc;
    }
    r->epoch++; /* with the space that comes back, what failed may do */
    oc_files_forget(&s->log.files, OC_KIND_SEGMENT, r->last_gone); /* opened at the last moment */
    r->last_gone = seg->id;
    oc_n_add(&r->segments, 1);
    oc_n_add(&r->compactions, !r->evicting);
    oc_n_add(&r->bytes, seg->charged);
    r->victim = NULL;
    atomic_store(&s->evicting, false);
    uint64_t charged = seg->charged;
    oc_segments_remove(&s->log, seg);
    oc_space_give(&s->log.space, charged);
    r->wait.freed_bytes += charged;
    return 0;
}

static void follow_forecast(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    r->walked = false;
    r->at = OC_SEG_HEADER_BYTES;
    if (oc_evict_requeues(&r->forecast, oc_reclaim_index_short(s))) {
        r->pass = OC_PASS_REQUEUE;
        return;
    }
    r->pass = OC_PASS_EMPTY;
    if (!oc_evict_reads_singly(&r->forecast)) {
        r->source = OC_FROM_SCAN;
    }
}

/* Does the next slice of work on the victim. */
static int advance(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    r->slice_bytes = 0;
    if (r->walked) {
        return finish(s);
    }
    int rc = limit_failures(r, oc_reclaim_walk(s));
    if (r->pass == OC_PASS_REQUEUE) {
        r->wait.passed_bytes += r->slice_bytes;
    }
    if (r->walked && r->pass == OC_PASS_COUNT) {
        atomic_store(&r->victim->seen, true);
        r->victim = NULL;
    } else if (r->walked && r->pass == OC_PASS_FORECAST) {
        follow_forecast(s);
    } else if (r->walked && r->pass == OC_PASS_REQUEUE) {
        oc_segment_raise(r->victim, r->queue_end);
        atomic_store(&r->victim->requeued, true);
        r->victim = NULL;
    }
    return rc;
}

/* Something failed. Where what must be moved cannot be written, for want of space or whatever the
 * device says, another victim may do, or the same one when what lives in it may be dropped; until
 * another one went, or for a while. */
static bool give_up(struct oc_objects *s, int rc) {
    struct oc_reclaim *r = &s->reclaim;

    if (r->going || (rc != OC_E_EXHAUSTED && rc != OC_E_ABORTED)) {
        return false;
    }
    if (oc_reclaim_settle(s) != 0 || rc == OC_E_ABORTED) {
        uint64_t again_ns = oc_clock_now(s->cfg.clock).mono_ns + RETRY_NS;

        r->victim->compact_at_ns = again_ns;
        r->victim->evict_at_ns = r->evicting ? again_ns : 0;
    }
    if (atomic_load(&s->evicting)) {
        /* Entries are gone whose records stay: from now on nothing is taken for granted. */
        atomic_store(&s->log.suspect, true);
        atomic_store(&s->evicting, false);
    }
    r->victim->copied = true;
    r->gave_up_ns = oc_clock_now(s->cfg.clock).mono_ns;
    r->victim->uncompactable = r->epoch;
    if (r->evicting) {
        r->victim->unevictable = r->epoch;
    }
    r->victim = NULL;
    return true;
}

static bool step(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    if (r->unsettled) {
        uint64_t now_ns = oc_clock_now(s->cfg.clock).mono_ns;

        if (now_ns >= r->settle_at_ns) {
            r->unsettled = oc_moved_settle(&s->log, NULL) != 0;
            r->settle_at_ns = now_ns + RETRY_NS;
        }
    }
    if (r->victim == NULL && !oc_reclaim_choose(s)) {
        return false;
    }
    if (r->victim == NULL) {
        return true;
    }
    if (r->background && !r->walked && !oc_reclaim_short(s) && !oc_reclaim_in_budget(s)) {
        return false;
    }
    int rc = advance(s);
    if (s->cfg.compaction_bytes_per_second != 0 && r->background) {
        r->budget_bytes -= (int64_t)r->slice_bytes;
    }
    return rc == 0 || give_up(s, rc);
}

bool oc_objects_reclaim(struct oc_objects *s) {
    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    OC_CHECK(s->loaded && s->cfg.reclaim);
    struct oc_reaped reaped = {0};

    /* Outside the lock, so that the tick can begin a checkpoint during a long backlog. */
    if (oc_valfile_reap_unfinished(&s->log)) {
        reaped = oc_valfile_reap(&s->log, false);
    }
    pthread_mutex_lock(&s->reclaim.mu);
    s->reclaim.wait.freed_bytes += reaped.bytes;
    bool more = reaped.files > 0;

    /* No step frees disk space more cheaply than those files, but they free no index memory. */
    if (!more || oc_reclaim_index_short(s)) {
        more = step(s) || more;
    } else {
        atomic_store(&s->reclaim.stuck_at, UINT64_MAX);
    }
    if (!more && oc_reclaim_short(s) && oc_seglog_sync_fails(&s->log)) {
        /* Whatever is on its way comes back only with a sync. */
        atomic_store(&s->reclaim.stuck_at, oc_n_get(&s->log.n.appended_bytes));
    }
    pthread_mutex_unlock(&s->reclaim.mu);
    return more;
}

bool oc_reclaim_end_eviction(struct oc_objects *s) {
    uint64_t slices = s->log.segment_bytes / OC_RECLAIM_SLICE_BYTES + 2;

    for (uint64_t i = 0; i < slices * (WALKS_MAX + 1) && atomic_load(&s->evicting); i++) {
        int rc = advance(s);

        if (rc != 0 && !give_up(s, rc)) {
            break;
        }
    }
    return !atomic_load(&s->evicting) && !atomic_load(&s->log.suspect);
}

int oc_reclaim_checkpoint(struct oc_objects *s, struct oc_ckpt_header *ret, struct oc_error *err) {
    struct oc_reclaim *r = &s->reclaim;

    pthread_mutex_lock(&r->mu);
    int rc = oc_moved_settle(&s->log, err);
    bool ended = oc_reclaim_end_eviction(s);
    if (rc == 0 && s->cfg.reclaim) {
        rc = oc_reclaim_settle(s);
        for (unsigned i = 0; rc == 0 && i < OC_STREAMS; i++) {
            oc_moved_close(&s->log, (enum oc_stream)i);
        }
    }
    ret->from = oc_seglog_replay_from(&s->log);
    /* An earlier moved segment may hold what was deleted since, by a tombstone that is not
     * replayed. */
    pthread_mutex_lock(&s->log.append_mu);
    ret->moved_from = s->log.next_segment;
    uint64_t horizon = oc_seglog_horizon(&s->log); /* no write begins meanwhile */
    r->next_checkpoint_base = horizon > s->log.hlc.last ? s->log.hlc.last : horizon - 1;
    pthread_mutex_unlock(&s->log.append_mu);
    ret->doubt = oc_seglog_doubt(&s->log, !ended);
    pthread_mutex_unlock(&r->mu);
    return rc;
}

void oc_reclaim_checkpoint_done(struct oc_objects *s, bool published, uint64_t first_id) {
    struct oc_reclaim *r = &s->reclaim;

    /* After a failure, the new file may have the name all the same. */
    if (published || (s->checkpoint_charged != 0 && r->next_checkpoint_base < r->checkpoint_base)) {
        r->checkpoint_base = r->next_checkpoint_base;
        r->checkpoint_first_id = first_id;
    }
    r->next_checkpoint_base = UINT64_MAX;
    if (published) {
        r->epoch++;
        atomic_store(&s->checkpoint_wanted, false);
    }
    if (s->cfg.reclaim) {
        oc_reclaim_hold_room(s);
    }
}
