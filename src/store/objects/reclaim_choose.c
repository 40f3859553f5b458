/* Between two victims: surveys the segments, asks oc_gain_choose what pays, and starts that. If it
 * is an eviction, the policy's order gives the victim. README.md has the order of the decisions. */
#include <stdlib.h>

#include "base/check.h"
#include "base/minmax.h"
#include "store/objects/store.h"

#define FRAGMENTATION_SHARE 0.5
#define BARRIERS_MAX        256u /* footers that one step reads */
#define DEVICE_FULL_NS      OC_NS_PER_S
#define GIVEN_UP_NS         (2 * OC_NS_PER_S) /* until a waiting write has failed victims retried */
#define INODE_FILES_PART    32u /* of the value files are evicted at once for their inodes */

struct choice {
    struct oc_objects *s;
    uint64_t now_ns;
    bool refused; /* a write was, since the last choice */
    struct oc_gain_store store;
    uint64_t flights_from; /* segment of the oldest write that is under way */
    uint64_t unsettled;    /* in front of this segment may be sources of copies not yet durable */
    double commit_share;   /* of the commit records in segments, those that live */
    struct oc_segment *oldest[2]; /* the next to be evicted, by queue */
    uint64_t live_bytes[2];
    uint64_t most_copy_bytes; /* of one segment */
    /* Where the last segment ends that could be taken after a sync, if any. */
    struct oc_log_pos unmarked;
    uint64_t unmarked_place; /* the earliest of these in the eviction order */
    bool later;              /* one was passed over for what somebody else is about to end */
    /* The first of which a part may be void, and whether it may go and others wait for that. */
    struct oc_segment *barrier;
    bool barrier_may_go, barred;
};

/* ---- the survey; with append_mu and segs.mu ---- */

/* The segment's place in the eviction order is that of its newest record. */
static uint64_t place_of(struct oc_segment *seg) {
    return seg == NULL ? UINT64_MAX : oc_n_get(&seg->newest);
}

static bool is_doubtful(const struct choice *c, const struct oc_segment *seg) {
    return seg->id <= oc_n_get(&c->s->log.doubt);
}

static enum oc_gain_state state_of(struct choice *c, struct oc_segment *seg) {
    struct oc_seglog *log = &c->s->log;
    struct oc_log_pos end = {seg->id, seg->end};

    if (seg->sync_failed) {
        return OC_GAIN_BLOCKED;
    }
    if (seg->id < c->unsettled) {
        c->later = true;
        return OC_GAIN_BLOCKED;
    }
    if (seg->state == OC_SEGMENT_OPEN && seg->moved) {
        return OC_GAIN_OPEN;
    }
    if (!seg->moved && seg->id >= log->end.segment) {
        /* The log's last segment pins no tombstone of another, unless it is doubtful. */
        return is_doubtful(c, seg) ? OC_GAIN_OPEN : OC_GAIN_BLOCKED;
    }
    /* Another thread writes its footer, or has records in it that the index may still lack. */
    if (seg->state == OC_SEGMENT_SEALED || !seg->trimmed || seg->sealing ||
        (!seg->moved && seg->id >= c->flights_from)) {
        c->later = true;
        return OC_GAIN_BUSY;
    }
    if (!seg->moved && !seg->is_void && oc_log_pos_compare(end, log->marked) > 0) {
        c->unmarked = oc_log_pos_max(c->unmarked, end);
        c->unmarked_place = oc_min(c->unmarked_place, place_of(seg));
        return OC_GAIN_UNSYNCED;
    }
    return OC_GAIN_READY;
}

/* The index does not say where a commit record lies, so this is an estimate. All were live when
 * they were copied, which keeps an idle store from copying them again. */
static uint64_t live_commit_bytes(const struct choice *c, struct oc_segment *seg) {
    uint64_t all = oc_n_get(&seg->commits), bytes = (uint64_t)((double)all * c->commit_share);

    if (seg->moved && !seg->copied) {
        uint64_t died = oc_n_get(&c->s->log.live.commits_died) - seg->commits_died_before;

        bytes = oc_max(bytes, oc_excess(all, died));
    }
    return bytes;
}

static struct oc_gain_segment consider(struct choice *c, struct oc_segment *seg,
                                       enum oc_gain_state state) {
    uint64_t epoch = c->s->reclaim.epoch;
    enum oc_evict_queue queue = oc_reclaim_queue_of(seg);
    /* While a doubtful segment exists, copies get the base 0. So a release must begin with it.
     * Footers and partial blocks are no garbage, because the copies need them too. */
    struct oc_gain_segment g = {.state = state,
                                .base = is_doubtful(c, seg) ? 0 : seg->base,
                                .newest_tombstone = oc_n_get(&seg->newest_tombstone),
                                .record_bytes = oc_excess(seg->end, OC_SEG_HEADER_BYTES),
                                .value_bytes = oc_live_bytes(&c->s->log.live, seg->id),
                                .commit_bytes = live_commit_bytes(c, seg),
                                .tombstone_bytes = oc_n_get(&seg->carried)};

    c->most_copy_bytes =
        oc_max(c->most_copy_bytes, g.value_bytes + g.commit_bytes + g.tombstone_bytes);
    c->live_bytes[queue] += g.value_bytes;
    c->later = c->later || c->now_ns < seg->evict_at_ns;
    if (state == OC_GAIN_READY && g.value_bytes > 0 && seg->unevictable != epoch &&
        c->now_ns >= seg->evict_at_ns && place_of(seg) < place_of(c->oldest[queue])) {
        c->oldest[queue] = seg;
    }
    if (seg->uncompactable == epoch || c->now_ns < seg->compact_at_ns) {
        g.state = OC_GAIN_BLOCKED;
    }
    return g;
}

static bool make_survey_room(struct oc_reclaim *r, size_t count) {
    if (count < r->survey_cap) {
        return true;
    }
    size_t cap = 2 * count + 1;

    free(r->surveyed);
    free(r->gains);
    free(r->events);
    r->surveyed = calloc(cap, sizeof(struct oc_segment *));
    r->gains = calloc(cap, sizeof *r->gains);
    r->events = calloc(OC_GAIN_EVENTS(cap), sizeof *r->events);
    r->survey_cap = r->surveyed != NULL && r->gains != NULL && r->events != NULL ? cap : 0;
    return r->survey_cap > 0;
}

static void survey_segments(struct choice *c) {
    struct oc_reclaim *r = &c->s->reclaim;
    struct oc_seglog *log = &c->s->log;
    uint64_t commits = 0, living = oc_n_get(&log->live.commits);

    for (size_t i = 0; i < log->segs.count; i++) {
        if (r->unsettled && oc_moved_unsettled(log->segs.v[i])) {
            c->unsettled = log->segs.v[i]->id;
        }
        commits += oc_n_get(&log->segs.v[i]->commits);
    }
    OC_CHECK(log->segs.count < r->survey_cap);
    c->commit_share = living >= commits ? 1 : (double)living / (double)commits;
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];
        /* A segment of the log behind one that it voids must wait for that. */
        bool waits = c->barrier != NULL && !seg->moved && !seg->is_void;
        enum oc_gain_state state = waits ? OC_GAIN_BLOCKED : state_of(c, seg);

        OC_CHECK(i == 0 || r->surveyed[i - 1]->id < seg->id);
        r->surveyed[i] = seg;
        r->gains[i] = consider(c, seg, state);
        c->barred = c->barred || waits;
        if (c->barrier == NULL && !seg->moved && (seg->is_void || seg->has_void)) {
            c->barrier = seg;
            c->barrier_may_go = state == OC_GAIN_READY;
        }
    }
    c->store.segments = r->gains;
    c->store.count = log->segs.count;
    c->store.scratch = r->events;
}

/* ---- the store as a whole ---- */

/* False: out of memory. */
static bool survey(struct choice *c) {
    struct oc_seglog *log = &c->s->log;

    c->flights_from = oc_seglog_replay_from(log).segment;
    c->unmarked_place = UINT64_MAX;
    pthread_mutex_lock(&log->append_mu);
    pthread_mutex_lock(&log->segs.mu);
    bool ok = make_survey_room(&c->s->reclaim, log->segs.count);
    if (ok) {
        survey_segments(c);
        oc_reclaim_size_reserve(c->s, c->most_copy_bytes);
    }
    pthread_mutex_unlock(&log->segs.mu);
    pthread_mutex_unlock(&log->append_mu);
    atomic_store(&c->s->reclaim.cheap_bytes, oc_gain_cheap_bytes(&c->store));
    return ok;
}

/* The device can be full below the limit, for example under a quota. Only failed writes show it. */
static bool device_is_full(const struct choice *c) {
    struct oc_reclaim *r = &c->s->reclaim;
    uint64_t failures = oc_n_get(&c->s->log.n.write_failures);

    if (failures != r->write_failures) {
        r->write_failures = failures;
        r->device_full_until_ns = c->now_ns + DEVICE_FULL_NS;
    }
    return c->refused && c->now_ns < r->device_full_until_ns;
}

static enum oc_gain_pressure pressure_of(const struct choice *c) {
    struct oc_seglog *log = &c->s->log;
    uint64_t put_bytes = log->segment_bytes;

    if (c->refused) { /* the put may be larger than a small segment */
        put_bytes = oc_max(put_bytes, OC_REC_TOTAL_MAX + OC_REC_TOTAL_MAX / 16);
    }
    if (!oc_space_has(&log->space, put_bytes, OC_SPACE_WRITES)) {
        return OC_GAIN_FULL;
    }
    if (oc_reclaim_disk_short(c->s) || (c->refused && !oc_reclaim_index_short(c->s))) {
        return OC_GAIN_LOW;
    }
    return OC_GAIN_ROOM;
}

static void measure(struct choice *c) {
    struct oc_objects *s = c->s;
    struct oc_seglog *log = &s->log;
    struct oc_gain_store *g = &c->store;

    /* In the order in which bytes pass through these counts, so that none is missed. */
    g->expired_bytes = oc_sweep_due_bytes(s);
    g->live_bytes =
        oc_n_get(&log->live.total) + oc_n_get(&log->live.commits) + oc_n_get(&log->live.files);
    g->dead_file_bytes = atomic_load(&log->doomed_bytes);
    g->pressure = pressure_of(c);
    g->limit_bytes = oc_n_get(&log->space.cap);
    if (device_is_full(c)) {
        g->pressure = OC_GAIN_FULL;
        g->limit_bytes = oc_min(g->limit_bytes, oc_n_get(&log->space.used));
    }
    g->overdue = oc_reclaim_overdue(s);
    g->segment_bytes = log->segment_bytes;
    g->copy_room_bytes = oc_space_room(&log->space, OC_SPACE_MOVES);
    for (unsigned i = 0; i < OC_STREAMS; i++) {
        if (log->moving[i].seg != NULL) {
            g->copy_room_bytes += log->moving[i].capacity - log->moving[i].seg->end;
        }
    }
    if (!s->cfg.no_compaction && oc_reclaim_in_budget(s)) {
        g->background_yield = s->cfg.fragmentation_threshold > 0 ? s->cfg.fragmentation_threshold
                                                                 : FRAGMENTATION_SHARE;
    }
    g->checkpoint.base = oc_reclaim_checkpoint_base(s);
    g->checkpoint.bytes = s->checkpoint_charged;
    g->checkpoint.next_bytes = oc_checkpoint_next_bytes(s);
    g->checkpoint.dead_bytes = oc_n_get(&log->live.lost_key_cost);
    g->checkpoint.renewable = s->reclaim.next_checkpoint_base != UINT64_MAX ||
                              (oc_n_get(&s->checkpoint_retry_ns) == 0 && oc_checkpoint_has_room(s));
}

/* ---- evicting ---- */

/* Evicts the value files of these queues that come before `seg`, up to `most` bytes, or else begins
 * the segment. Returns true if that made progress. */
static bool evict_from(struct oc_objects *s, const struct choice *c, unsigned queues,
                       struct oc_segment *seg, uint64_t most) {
    /* Nothing may go before older segments that only wait for a sync. */
    if ((queues & OC_FILES_YOUNG) != 0 && c->unmarked_place < place_of(seg) &&
        oc_seglog_mark_up_to(&s->log, c->unmarked, true)) {
        return true;
    }
    enum oc_files_result files =
        oc_reclaim_files(s, queues, place_of(seg), most, OC_RECLAIM_DROPS_MAX);

    if (files != OC_FILES_NONE) {
        return files == OC_FILES_PROGRESS;
    }
    if (seg == NULL) {
        return false;
    }
    oc_reclaim_begin(s, seg, true, false);
    if (s->cfg.policy != OC_EVICT_FIFO) {
        s->reclaim.pass = OC_PASS_FORECAST;
        s->reclaim.forecast.must_go = seg == c->barrier;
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

/* ---- acting on the choice ---- */

/* Nothing can go as things are: bring about what makes more of it old enough. True: something is,
 * or space came back. */
static bool make_ready(struct oc_objects *s, const struct choice *c) {
    if (c->unmarked.segment != 0 && oc_seglog_mark_up_to(&s->log, c->unmarked, true)) {
        return true;
    }
    return oc_reclaim_close_streams(s);
}

/* Syncs the log and begins to unlink the value files that were dropped. *ret_progress: space came
 * back. False when none came and no other thread is about to bring some. */
static bool reap_files(struct oc_objects *s, struct choice *c, bool *ret_progress) {
    struct oc_seglog *log = &s->log;
    bool others = oc_n_get(&log->doomed_bytes) > 0 && atomic_load(&log->reaping);
    struct oc_reaped reaped = oc_valfile_reap(log, true);

    *ret_progress = reaped.files > 0;
    s->reclaim.wait.freed_bytes += reaped.bytes;
    c->later = c->later || others;
    return *ret_progress || others;
}

/* Begins the compaction of a surveyed segment, or takes the step that must come before. */
static bool compact(struct oc_objects *s, const struct choice *c, size_t index, bool background) {
    OC_CHECK(index < c->store.count);
    struct oc_segment *seg = s->reclaim.surveyed[index];

    switch (s->reclaim.gains[index].state) {
    case OC_GAIN_READY:
        oc_reclaim_begin(s, seg, false, background);
        if (!atomic_load(&seg->seen)) { /* its garbage may turn out to be pinned tombstones */
            s->reclaim.pass = OC_PASS_COUNT;
            s->reclaim.source = OC_FROM_FOOTER;
        }
        return true;
    case OC_GAIN_UNSYNCED:
        return oc_seglog_mark_up_to(&s->log, c->unmarked, true);
    case OC_GAIN_OPEN:
        return seg->moved ? oc_reclaim_close_streams(s) : oc_segments_leave_open(&s->log) == 0;
    case OC_GAIN_BUSY:
    case OC_GAIN_BLOCKED:
        break;
    }
    return false;
}

enum outcome { PROGRESS, WAITING, FAILED };

static enum outcome act(struct oc_objects *s, struct choice *c, struct oc_gain_choice choice) {
    bool progress = false, waits = false;

    OC_CHECK(s->reclaim.victim == NULL);
    /* Without a checkpoint a start replays everything, so it goes only for a put. */
    OC_CHECK(choice.action != OC_GAIN_REMOVE_CHECKPOINT || c->store.pressure >= OC_GAIN_FULL);
    if (choice.renew_checkpoint) {
        atomic_store(&s->checkpoint_wanted, true);
    }
    switch (choice.action) {
    case OC_GAIN_NOTHING:
        break;
    case OC_GAIN_WAIT:
        waits = true;
        break;
    case OC_GAIN_REMOVE:
        /* It runs outside the budget of the background, so it must copy no value. */
        OC_CHECK(s->reclaim.gains[choice.segment].value_bytes == 0);
        progress = compact(s, c, choice.segment, false);
        break;
    case OC_GAIN_COMPACT:
        progress = compact(s, c, choice.segment, c->store.pressure == OC_GAIN_ROOM);
        waits = s->reclaim.gains[choice.segment].state == OC_GAIN_BUSY;
        break;
    case OC_GAIN_REMOVE_FILES:
        /* Unless the sync failed, another thread has taken them. */
        waits = reap_files(s, c, &progress) || !oc_seglog_sync_fails(&s->log);
        break;
    case OC_GAIN_EXPIRE:
        progress = oc_sweep_now(s);
        waits = true;
        break;
    case OC_GAIN_REMOVE_CHECKPOINT:
        /* What the open segments give back may be enough for the next one. */
        progress = oc_reclaim_close_streams(s) || oc_checkpoint_remove(s) == 0;
        break;
    case OC_GAIN_EVICT:
        progress = evict(s, c) || (!s->reclaim.raced && make_ready(s, c));
        waits = s->reclaim.raced;
        break;
    }
    if (progress) {
        return PROGRESS;
    }
    c->later = c->later || waits;
    return waits ? WAITING : FAILED;
}

/* The choice. If the disk fails it while puts wait, an eviction, or else whatever is left. Only
 * evictions free memory. */
static bool free_more(struct oc_objects *s, struct choice *c, struct oc_gain_choice choice) {
    enum outcome outcome = FAILED;

    if (c->store.pressure != OC_GAIN_ROOM) {
        outcome = act(s, c, choice);
    }
    if (outcome != PROGRESS && choice.action != OC_GAIN_EVICT &&
        ((outcome == FAILED && c->store.pressure == OC_GAIN_FULL) || oc_reclaim_index_short(s))) {
        outcome = act(s, c, (struct oc_gain_choice){.action = OC_GAIN_EVICT});
    }
    if (outcome == FAILED && c->store.pressure == OC_GAIN_FULL && c->refused) {
        c->store.pressure = OC_GAIN_STUCK;
        outcome = act(s, c, oc_gain_choose(&c->store));
    }
    return outcome == PROGRESS;
}

/* Dropped files give their space back only after a sync, so a batch of them shares one. While they
 * cover the shortage, nothing is evicted, and they may take half a batch of the headroom. */
static bool choose_when_short(struct oc_objects *s, struct choice *c,
                              struct oc_gain_choice choice) {
    uint64_t doomed = oc_n_get(&s->log.doomed_bytes), batch = oc_reclaim_batch_bytes(s);
    uint64_t shortage = oc_reclaim_disk_shortage(s);
    bool covered = doomed >= shortage && !oc_reclaim_index_short(s);
    bool due = doomed >= batch || (c->refused && s->reclaim.wait.what == OC_WAIT_DISK);
    bool progress = false;

    if (covered && !due && shortage < batch / 2) {
        c->later = true;
        return false;
    }
    /* A full index cannot wait for the end of a backlog of files. */
    if (oc_reclaim_index_short(s) && oc_valfile_reap_unfinished(&s->log)) {
        return free_more(s, c, choice);
    }
    if (!covered && !due) {
        return free_more(s, c, choice) || (reap_files(s, c, &progress) && progress);
    }
    if (reap_files(s, c, &progress)) {
        return progress;
    }
    return free_more(s, c, choice);
}

/* ---- a volume without inodes ---- */

/* Evicts only what becomes a spare file: value files, or else one segment for the log's next. */
static bool free_inodes(struct oc_objects *s, struct choice *c) {
    struct oc_seglog *log = &s->log;
    struct oc_segment *young = c->oldest[0], *kept = c->oldest[1];
    uint64_t files = oc_n_get(&log->n.value_files) / INODE_FILES_PART + 1;
    bool log_waits = atomic_load(&log->inodes.log_waits), progress = false;

    if (oc_spares_count(log, log_waits ? OC_INODE_LOG : OC_INODE_OTHER) > 0) {
        return false;
    }
    if (oc_valfile_doomed_count(log) > 0) {
        return reap_files(s, c, &progress) && progress;
    }
    oc_reclaim_look_at_writes(s);
    if (oc_n_get(&log->live.files) > 0 &&
        oc_reclaim_files(s, OC_FILES_YOUNG | OC_FILES_KEPT, UINT64_MAX, UINT64_MAX,
                         oc_min(files, OC_SPARE_VALUES_MAX)) == OC_FILES_PROGRESS) {
        return true;
    }
    if (!log_waits || s->reclaim.raced) {
        return false;
    }
    if (young == NULL && kept == NULL) {
        return make_ready(s, c);
    }
    oc_reclaim_begin(s, place_of(kept) < place_of(young) ? kept : young, true, false);
    return true;
}

/* ---- segments that must go whatever they yield ---- */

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

    if (c->barred && !c->barrier_may_go && c->unmarked.segment != 0) {
        return oc_seglog_mark_up_to(&s->log, c->unmarked, true);
    }
    if (!c->barred || !c->barrier_may_go || seg->uncompactable == s->reclaim.epoch ||
        c->now_ns < seg->compact_at_ns) {
        return false;
    }
    oc_reclaim_begin(s, seg, false, false);
    return true;
}

/* Keeps short ids unambiguous (I40). */
static bool retire_old_ids(struct oc_objects *s, const struct choice *c) {
    struct oc_reclaim *r = &s->reclaim;

    if (r->checkpoint_base != UINT64_MAX &&
        oc_n_get(&s->log.next_segment) - r->checkpoint_first_id >= OC_ID_SPAN_TIGHT) {
        return oc_checkpoint_remove(s) == 0;
    }
    if (c->store.count == 0 || oc_segments_span(&s->log) < OC_ID_SPAN_OLD) {
        return false;
    }
    if (r->surveyed[0]->id == c->flights_from) {
        return oc_seglog_end_pos(&s->log).segment == c->flights_from &&
               oc_segments_leave_open(&s->log) == 0;
    }
    return compact(s, c, 0, false);
}

/* ---- the whole ---- */

static void prepare(struct oc_objects *s, const struct choice *c) {
    struct oc_reclaim *r = &s->reclaim;

    oc_reclaim_update_wait(s, c->refused);
    oc_reclaim_hold_room(s);
    if (r->next_checkpoint_base == UINT64_MAX) {
        oc_seglog_limit_doubt(&s->log);
    }
    if (c->refused && c->now_ns >= r->gave_up_ns + GIVEN_UP_NS) {
        r->epoch++;
    }
    if (c->refused || oc_reclaim_short(s)) {
        if (oc_n_get(&s->log.n.appended_bytes) == 0) {
            /* The last segment of the previous process can go only once the log has left it. */
            (void)oc_seglog_mark(&s->log); /* a failure is tried again by the next step */
        }
        oc_segments_seal(&s->log); /* not only at the next tick: it gives space back, too */
    }
}

static bool choose(struct oc_objects *s, struct choice *c) {
    if ((c->barred && lower_barriers(s)) || retire_old_ids(s, c)) {
        return true;
    }
    if (atomic_exchange(&s->log.inodes.wanted, false) && free_inodes(s, c)) {
        atomic_store(&s->log.inodes.wanted, true); /* until there is a spare file */
        return true;
    }
    struct oc_gain_choice choice = oc_gain_choose(&c->store);

    /* While the disk has room, only the index is a reason to evict: see free_more. */
    OC_CHECK(choice.action != OC_GAIN_EVICT || c->store.pressure != OC_GAIN_ROOM);
    if (choice.action == OC_GAIN_REMOVE ||
        (c->store.pressure == OC_GAIN_ROOM && !oc_reclaim_index_short(s))) {
        c->later = true;
        return act(s, c, choice) == PROGRESS;
    }
    return begin_barrier(s, c) || choose_when_short(s, c, choice);
}

/* Whichever rule has chosen the victim, its removal must be safe (I17, I27). */
static void check_victim(const struct choice *c, const struct oc_segment *seg) {
    struct oc_seglog *log = &c->s->log;

    OC_CHECK(seg->id >= c->unsettled);
    for (unsigned i = 0; i < OC_STREAMS; i++) {
        OC_CHECK(seg != log->moving[i].seg);
    }
    if (seg->moved) {
        return;
    }
    OC_CHECK(seg->id < c->flights_from);
    pthread_mutex_lock(&log->append_mu);
    OC_CHECK(seg != log->open);
    if (!seg->is_void) {
        OC_CHECK(c->barrier == NULL || seg->id <= c->barrier->id);
        OC_CHECK(seg->id <= log->marked.segment);
    }
    pthread_mutex_unlock(&log->append_mu);
}

bool oc_reclaim_choose(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;
    uint64_t appended = oc_n_get(&s->log.n.appended_bytes);
    struct choice c = {.s = s,
                       .now_ns = oc_clock_now(s->cfg.clock).mono_ns,
                       .refused = atomic_exchange(&r->wanted, false)};

    OC_CHECK(r->victim == NULL);
    if (oc_spares_short(&s->log) && !oc_reclaim_short(s)) {
        c.refused = false; /* for lack of inodes, which free bytes do not cure */
    }
    prepare(s, &c);
    measure(&c);
    r->raced = false;
    bool progress = survey(&c) && choose(s, &c);
    bool coming = oc_n_get(&s->log.doomed_bytes) > 0 || c.later || r->raced;

    if (r->victim != NULL) {
        OC_CHECK(progress);
        check_victim(&c, r->victim);
    }
    /* Only a refused write can make the store fail later ones at once. */
    OC_CHECK(c.store.pressure != OC_GAIN_STUCK || c.refused);
    if (progress || coming) {
        atomic_store(&r->stuck_at, UINT64_MAX);
    } else if (c.store.pressure == OC_GAIN_STUCK) {
        atomic_store(&r->stuck_at, appended);
    }
    return progress;
}
