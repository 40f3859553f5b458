/* Reclaim by steps: choose a victim, walk it slice by slice, let the index name the copies once
 * they are durable, unlink what is left. See README.md for why each of it is safe. */
#include "store/objects/reclaim.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/event.h"
#include "base/plant.h"
#include "store/objects/store.h"

#define FRAGMENTATION_SHARE    0.5
#define WALKS_MAX              3u
#define BUDGET_NS              OC_NS_PER_S /* how much of it can be saved up */
#define RETRY_NS               OC_NS_PER_S
#define BARRIERS_MAX           256u /* footers that one step reads */
#define TOMBSTONE_PART         10u  /* of the disk in tombstones: then the oldest segment is due */
#define REQUEUE_TOMBSTONE_PART 64u  /* likewise: then segments are copied, not requeued */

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
    oc_drops_free(r->drops);
    oc_reclaim_files_done(s);
    oc_ghost_done(&r->ghost);
    pthread_mutex_destroy(&r->mu);
    pthread_mutex_destroy(&r->ghost_mu);
}

/* ---- choosing ---- */

static uint64_t checkpoint_base(const struct oc_objects *s) {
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
    return base < checkpoint_base(s) ? base : checkpoint_base(s);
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

struct choice {
    struct oc_objects *s;
    uint64_t now_ns;
    uint64_t flights_from; /* segment of the oldest write that is under way */
    uint32_t unsettled;    /* in front of this segment may be sources of copies not yet durable */
    double commit_share;   /* of the commit records in segments, those that live */
    uint64_t lowest_base, next_base;
    const struct oc_segment *lowest;
    struct oc_segment *empty, *sparse, *oldest[2], *oldest_any;
    double sparse_share;
    uint64_t sparse_bytes; /* that would have to be moved */
    uint64_t live_bytes[2], tombstones;
    /* Where the last segment ends that could be taken after a sync, if any. */
    struct oc_log_pos unmarked;
    uint64_t unmarked_place; /* the earliest of these in the eviction order */
    bool later;              /* one was passed over for what somebody else is about to end */
    /* The first of which a part may be void, and whether it may go and others wait for that. */
    struct oc_segment *barrier;
    bool barrier_may_go, barred;
};

/* The segment's place in the eviction order is that of its newest record. */
static uint64_t place_of(struct oc_segment *seg) {
    return seg == NULL ? UINT64_MAX : oc_n_get(&seg->newest);
}

/* segs.mu and append_mu held. */
static bool may_go(struct choice *c, struct oc_segment *seg) {
    struct oc_log_pos end = {seg->id, seg->end};

    if (seg->state == OC_SEGMENT_OPEN || seg->sync_failed) {
        return false;
    }
    if (seg->id < c->unsettled) {
        c->later = true;
        return false;
    }
    if (seg->state == OC_SEGMENT_SEALED || !seg->trimmed || seg->sealing) {
        c->later = true; /* another thread closed it meanwhile, or writes its footer */
        return false;
    }
    if (seg->moved) {
        return true;
    }
    if (!seg->is_void && oc_log_pos_compare(end, c->s->log.marked) > 0) {
        c->unmarked = oc_log_pos_max(c->unmarked, end);
        c->unmarked_place = place_of(seg) < c->unmarked_place ? place_of(seg) : c->unmarked_place;
        return false;
    }
    if (seg->id >= c->flights_from) {
        c->later = true; /* what is in it may not be in the index yet */
        return false;
    }
    return true;
}

static uint64_t base_of_others(const struct choice *c, const struct oc_segment *seg) {
    uint64_t base = seg == c->lowest ? c->next_base : c->lowest_base;

    return base < checkpoint_base(c->s) ? base : checkpoint_base(c->s);
}

/* Bytes that would have to be moved besides those of values. */
static uint64_t baggage(const struct choice *c, struct oc_segment *seg) {
    uint64_t bytes = (uint64_t)((double)oc_n_get(&seg->commits) * c->commit_share);

    if (base_of_others(c, seg) < oc_n_get(&seg->newest_tombstone)) {
        bytes += oc_n_get(&seg->carried);
    }
    return bytes;
}

static bool older(struct oc_segment *a, struct oc_segment *b) {
    uint64_t x = oc_n_get(&a->age), y = oc_n_get(&b->age);

    return x != y ? x < y : a->id < b->id;
}

static void consider(struct choice *c, struct oc_segment *seg) {
    uint64_t live = oc_live_bytes(&c->s->log.live, seg->id);
    uint64_t extra = seg->is_void ? 0 : baggage(c, seg);
    /* Of its records: their copies need a footer, too, and blocks that are not full. Were these
     * counted as garbage, a small segment would be copied again and again. */
    uint64_t records = seg->end > OC_SEG_HEADER_BYTES ? seg->end - OC_SEG_HEADER_BYTES : 0;
    double share = records == 0 ? 0 : (double)(live + extra) / (double)records;

    bool compacts = seg->uncompactable != c->s->reclaim.epoch && c->now_ns >= seg->compact_at_ns;
    bool evicts = seg->unevictable != c->s->reclaim.epoch && c->now_ns >= seg->evict_at_ns;

    c->later = c->later || c->now_ns < seg->evict_at_ns;

    if (compacts && live == 0 && extra * 8 <= seg->charged &&
        (c->empty == NULL || older(seg, c->empty))) {
        c->empty = seg;
    }
    if (compacts && (c->sparse == NULL || share < c->sparse_share)) {
        c->sparse = seg;
        c->sparse_share = share;
        c->sparse_bytes = live + extra;
    }
    if (compacts && (c->oldest_any == NULL || older(seg, c->oldest_any))) {
        c->oldest_any = seg;
    }
    /* Dropping what lives must free something. */
    if (evicts && extra * 8 <= records * 7 &&
        place_of(seg) < place_of(c->oldest[oc_reclaim_queue_of(seg)])) {
        c->oldest[oc_reclaim_queue_of(seg)] = seg;
    }
}

static void survey(struct choice *c) {
    struct oc_seglog *log = &c->s->log;

    c->flights_from = oc_seglog_replay_from(log).segment;
    c->lowest_base = c->next_base = c->unmarked_place = UINT64_MAX;
    pthread_mutex_lock(&log->append_mu);
    pthread_mutex_lock(&log->segs.mu);
    uint64_t commits = 0;
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];

        if (c->s->reclaim.unsettled && oc_moved_unsettled(seg)) {
            c->unsettled = seg->id;
        }
        commits += oc_n_get(&seg->commits);
        c->tombstones += oc_n_get(&seg->carried);
        c->live_bytes[oc_reclaim_queue_of(seg)] += oc_live_bytes(&log->live, seg->id);
        if (seg->base < c->lowest_base) {
            c->next_base = c->lowest_base;
            c->lowest_base = seg->base;
            c->lowest = seg;
        } else if (seg->base < c->next_base) {
            c->next_base = seg->base;
        }
    }
    uint64_t living = oc_n_get(&log->live.commits);
    c->commit_share = commits == 0 || living > commits ? 1 : (double)living / (double)commits;
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];

        /* A segment of the log behind one that it voids must wait for that. */
        bool waits = c->barrier != NULL && !seg->moved && !seg->is_void;
        bool goes = !waits && may_go(c, seg);

        if (goes) {
            consider(c, seg);
        }
        c->barred = c->barred || waits;
        if (c->barrier == NULL && !seg->moved && (seg->is_void || seg->has_void)) {
            c->barrier = seg;
            c->barrier_may_go = goes;
        }
    }
    pthread_mutex_unlock(&log->segs.mu);
    pthread_mutex_unlock(&log->append_mu);
}

static void begin(struct oc_objects *s, struct oc_segment *seg, bool evicting, bool background) {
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
    r->at = OC_SEG_HEADER_BYTES;
    if (!atomic_load(&seg->seen)) {
        atomic_store(&seg->carried, 0);
        atomic_store(&seg->commits, 0);
    }
}

/* A requeued segment keeps its base, and with it every later tombstone (I25). */
static bool may_requeue(struct oc_objects *s, const struct choice *c,
                        const struct oc_segment *seg) {
    uint64_t part = s->reclaim.wait.what != OC_WAIT_NONE ? TOMBSTONE_PART : REQUEUE_TOMBSTONE_PART;

    if (seg == c->barrier) {
        return false;
    }
    if (seg->base >= checkpoint_base(s)) {
        return true; /* the checkpoint keeps them anyway */
    }
    return c->tombstones <= oc_n_get(&s->log.space.used) / part;
}

/* Evicts the value files of these queues that come before `seg`, up to `most` bytes, or else begins
 * the segment. Returns true if that made progress. */
static bool evict_from(struct oc_objects *s, const struct choice *c, unsigned queues,
                       struct oc_segment *seg, uint64_t most) {
    /* Nothing may go before older segments that only wait for a sync. */
    if ((queues & OC_FILES_YOUNG) != 0 && c->unmarked_place < place_of(seg) &&
        oc_seglog_mark_up_to(&s->log, c->unmarked, true)) {
        return true;
    }
    enum oc_files_result files = oc_reclaim_files(s, queues, place_of(seg), most);

    if (files != OC_FILES_NONE) {
        return files == OC_FILES_PROGRESS;
    }
    if (seg == NULL || (oc_live_bytes(&s->log.live, seg->id) == 0 && c->sparse_share > 0.99)) {
        return false;
    }
    begin(s, seg, true, false);
    if (s->cfg.policy != OC_EVICT_FIFO) {
        s->reclaim.pass = OC_PASS_FORECAST;
        s->reclaim.forecast.must_go = !may_requeue(s, c, seg);
    }
    return true;
}

/* By policy. */
static bool evict(struct oc_objects *s, const struct choice *c) {
    struct oc_segment *young = c->oldest[0], *kept = c->oldest[1];

    oc_reclaim_look_at_writes(s);
    if (s->cfg.policy != OC_EVICT_S3FIFO) {
        return evict_from(s, c, OC_FILES_YOUNG | OC_FILES_KEPT,
                          place_of(kept) < place_of(young) ? kept : young, UINT64_MAX);
    }
    uint64_t files_kept = oc_n_get(&s->log.live.files_kept), files = oc_n_get(&s->log.live.files);
    uint64_t cap = oc_reclaim_capacity(s);
    uint64_t in_young = c->live_bytes[0] + (files > files_kept ? files - files_kept : 0);

    if (oc_evict_s3fifo_queue(in_young, c->live_bytes[1] + files_kept, cap) == OC_EVICT_YOUNG &&
        evict_from(s, c, OC_FILES_YOUNG, young, oc_evict_s3fifo_excess(in_young, cap))) {
        return true;
    }
    return !s->reclaim.raced && (evict_from(s, c, OC_FILES_KEPT, kept, UINT64_MAX) ||
                                 evict_from(s, c, OC_FILES_YOUNG, young, UINT64_MAX));
}

static bool in_budget(struct oc_objects *s) {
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

/* What is worth it while there is space enough. */
static bool choose_background(struct oc_objects *s, const struct choice *c) {
    double garbage =
        s->cfg.fragmentation_threshold > 0 ? s->cfg.fragmentation_threshold : FRAGMENTATION_SHARE;

    if (s->cfg.no_compaction || !in_budget(s)) {
        return false;
    }
    if (c->sparse != NULL && 1 - c->sparse_share >= garbage) {
        begin(s, c->sparse, false, true);
    } else if (c->oldest_any != NULL && c->lowest_base < UINT64_MAX &&
               c->tombstones > oc_n_get(&s->log.space.used) / TOMBSTONE_PART) {
        begin(s, c->oldest_any, false, true);
    }
    return s->reclaim.victim != NULL;
}

/* Nothing can go as things are: bring about what makes more of it old enough. True: something is,
 * or space came back. */
static bool make_ready(struct oc_objects *s, const struct choice *c) {
    if (c->unmarked.segment != 0 && oc_seglog_mark_up_to(&s->log, c->unmarked, true)) {
        return true;
    }
    return oc_reclaim_close_streams(s);
}

/* Syncs the log and unlinks the value files that were dropped. *ret_progress: space came back.
 * False when none came and no other thread is about to bring some. */
static bool reap_files(struct oc_objects *s, struct choice *c, bool *ret_progress) {
    struct oc_seglog *log = &s->log;
    uint64_t coming = oc_n_get(&log->doomed_bytes);
    bool others = coming > 0 && atomic_load(&log->reaping);

    *ret_progress = oc_valfile_reap(log, true);
    if (*ret_progress) {
        s->reclaim.wait.freed_bytes += coming;
    }
    c->later = c->later || others;
    return *ret_progress || others;
}

static bool free_more(struct oc_objects *s, const struct choice *c) {
    /* Compaction frees no memory. */
    bool helps = oc_reclaim_disk_short(s) || !oc_reclaim_index_short(s);
    bool worth_it = helps && c->sparse != NULL && 1 - c->sparse_share >= OC_EVICT_FREED_MIN_SHARE;
    bool fits = worth_it && oc_space_has(&s->log.space, c->sparse_bytes, OC_SPACE_MOVES);

    /* What cannot be moved whole would only use up the space that an eviction needs. */
    if (worth_it && !fits && oc_reclaim_close_streams(s)) {
        return true;
    }
    if (fits || (worth_it && c->oldest[0] == NULL && c->oldest[1] == NULL)) {
        begin(s, c->sparse, false, false);
        return true;
    }
    return evict(s, c) || (!s->reclaim.raced && make_ready(s, c));
}

/* Dropped files give their space back only after a sync, so a batch of them shares one. While they
 * cover the shortage, nothing is evicted, and they may take half a batch of the headroom. */
static bool choose_when_short(struct oc_objects *s, struct choice *c, bool refused) {
    uint64_t doomed = oc_n_get(&s->log.doomed_bytes), batch = oc_reclaim_batch_bytes(s);
    uint64_t shortage = oc_reclaim_disk_shortage(s);
    bool covered = doomed >= shortage && !oc_reclaim_index_short(s);
    bool due = doomed >= batch || (refused && s->reclaim.wait.what == OC_WAIT_DISK);
    bool progress = false;

    if (covered && !due && shortage < batch / 2) {
        c->later = true;
        return false;
    }
    if (!covered && !due) {
        return free_more(s, c) || (reap_files(s, c, &progress) && progress);
    }
    if (reap_files(s, c, &progress)) {
        return progress;
    }
    return free_more(s, c);
}

/* Where the records end that the footer lists, or else the synced file; 0: unknown. */
static uint64_t records_end(struct oc_objects *s, const struct oc_segment *seg) {
    struct oc_handle *h = NULL;
    struct oc_footer_info info;
    uint8_t *bytes = NULL;
    uint64_t size = 0, end = 0;

    if (oc_seglog_segment(&s->log, seg->id, false, &h, NULL) == 0 &&
        s->log.disk->size(h->file, &size, NULL) == 0 &&
        oc_segment_footer(&s->log, h, size, &bytes, &info) == 0) {
        end = info.data_end;
        free(bytes);
    } else if (size > 0 && oc_seglog_is_durable(&s->log, (struct oc_log_pos){seg->id, size})) {
        end = s->log.disk->sync(h->file, NULL) == 0 ? size : 0;
        oc_n_add(&s->log.n.sync_failures, end == 0);
    }
    oc_handle_put(h);
    return end;
}

/* A start takes what lies behind the records of a segment that it does not read for void. Mostly
 * that is the footer, which one with a void part never has. True: some were no barriers. */
static bool lower_barriers(struct oc_objects *s) {
    struct oc_segment *looked[BARRIERS_MAX];
    struct oc_segments *t = &s->log.segs;
    size_t count = 0;
    bool any = false;

    pthread_mutex_lock(&t->mu);
    for (size_t i = 0; i < t->count && count < BARRIERS_MAX; i++) {
        if (!t->v[i]->moved && t->v[i]->has_void && !t->v[i]->is_void && !t->v[i]->void_seen) {
            looked[count++] = t->v[i]; /* only this thread removes any */
        }
    }
    pthread_mutex_unlock(&t->mu);
    for (size_t i = 0; i < count; i++) {
        uint64_t end = records_end(s, looked[i]);

        pthread_mutex_lock(&s->log.append_mu);
        pthread_mutex_lock(&t->mu);
        looked[i]->void_seen = true;
        looked[i]->has_void = end == 0 || end > looked[i]->end;
        any = any || !looked[i]->has_void;
        pthread_mutex_unlock(&t->mu);
        pthread_mutex_unlock(&s->log.append_mu);
    }
    return any;
}

/* Whatever has to be moved out of it: much more may wait for that. */
static bool begin_barrier(struct oc_objects *s, const struct choice *c) {
    struct oc_segment *seg = c->barrier;

    if (!c->barred || !c->barrier_may_go || seg->uncompactable == s->reclaim.epoch ||
        c->now_ns < seg->compact_at_ns) {
        return false;
    }
    begin(s, seg, false, false);
    return true;
}

/* Find something to do. True: a victim was chosen, or something else brought space nearer. */
static bool choose(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    struct choice c = {.s = s, .now_ns = oc_clock_now(s->cfg.clock).mono_ns};
    bool wanted = atomic_exchange(&r->wanted, false);
    uint64_t appended = oc_n_get(&s->log.n.appended_bytes);

    oc_reclaim_update_wait(s, wanted);
    if (wanted || oc_reclaim_short(s)) {
        if (appended == 0) {
            /* The last segment of the previous process can go only once the log has left it. */
            (void)oc_seglog_mark(&s->log); /* a failure is tried again by the next step */
        }
        oc_segments_seal(&s->log); /* not only at the next tick: it gives space back, too */
    }
    survey(&c);
    if (c.empty != NULL) {
        begin(s, c.empty, false, false);
        return true;
    }
    if (c.barred && lower_barriers(s)) {
        return true;
    }
    if (!wanted && !oc_reclaim_short(s)) {
        atomic_store(&r->stuck_at, UINT64_MAX);
        return choose_background(s, &c);
    }
    r->raced = false;
    bool progress = begin_barrier(s, &c) || choose_when_short(s, &c, wanted);
    bool coming = oc_n_get(&s->log.doomed_bytes) > 0 || c.later || r->raced;
    atomic_store(&r->stuck_at, progress || coming ? UINT64_MAX : appended);
    return progress;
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
            return rc != 0 ? rc : settle_all(s);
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
    int rc = oc_reclaim_walk(s);
    if (r->pass == OC_PASS_REQUEUE) {
        r->wait.passed_bytes += r->slice_bytes;
    }
    if (r->walked && r->pass == OC_PASS_FORECAST) {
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
    if (r->victim == NULL && !choose(s)) {
        return false;
    }
    if (r->victim == NULL) {
        return true;
    }
    if (r->background && !r->walked && !oc_reclaim_short(s) && !in_budget(s)) {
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
    pthread_mutex_lock(&s->reclaim.mu);
    bool more = step(s);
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

void oc_reclaim_checkpoint_done(struct oc_objects *s, bool published) {
    struct oc_reclaim *r = &s->reclaim;

    pthread_mutex_lock(&r->mu);
    if (published || r->next_checkpoint_base < r->checkpoint_base) {
        r->checkpoint_base = r->next_checkpoint_base;
    }
    r->next_checkpoint_base = UINT64_MAX;
    pthread_mutex_unlock(&r->mu);
}
