/* Evicting value files: a hand goes over their commit records in the order of age, as a clock. A
 * file that the policy keeps stays where it is and loses a read; one that it drops gets a
 * tombstone and joins the unlink queue.
 *
 * FIFO and S3-FIFO's young hand meet each file once, the oldest first. A hand that keeps some
 * comes round again. LRU's would then come upon a file just written behind older ones that it has
 * just kept: so a file is let be in the lap in which it was written. */
#include <stdlib.h>

#include "base/check.h"
#include "store/objects/store.h"

#define SEGMENTS_PER_STEP 64u
/* Passed over without an eviction: more than so much of all files means that every one is read all
 * the time, and then the next one goes whatever was read of it. */
#define KEPT_NUM      3u
#define KEPT_DEN      4u
#define LAPS_PER_STEP 3u
#define IDLE_LAPS_MAX 6u /* without an eviction: there is nothing to evict */

struct pass {
    struct oc_objects *s;
    struct oc_hand *hand;
    enum oc_evict_queue queue;
    uint64_t judged; /* bytes of files, … */
    uint64_t most;   /* … and how many may be */
    uint64_t seen;   /* bytes of records */
    uint64_t freed;  /* bytes of files */
    uint64_t want;
    uint64_t at;
    bool full;
};

static bool set_recency(struct oc_objects *s, struct oc_span key, const struct oc_entry *e,
                        uint8_t recency) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry now;
    bool done = false;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &now) && now.version == e->version) {
        struct oc_entry was = now;

        now.flags = (uint8_t)((now.flags & ~(unsigned)OC_ENTRY_RECENCY) |
                              (unsigned)recency << OC_ENTRY_RECENCY_SHIFT);
        done = oc_index_update(shard->index, key, now.version, &now);
        if (done) {
            oc_objects_account(s, key.len, &was, &now);
        }
    }
    pthread_mutex_unlock(&shard->mu);
    return done;
}

static bool is_live_file(struct oc_objects *s, const struct oc_record *rec, struct oc_entry *ret) {
    struct oc_shard *shard = oc_shard_of(s, rec->key);

    pthread_mutex_lock(&shard->mu);
    bool live = oc_index_find(shard->index, rec->key, ret) && ret->version == rec->version &&
                (ret->flags & OC_ENTRY_FILE) != 0;
    if (live) {
        oc_entry_add_reads(ret, oc_hot_take_reads(shard, rec->key));
    }
    pthread_mutex_unlock(&shard->mu);
    return live;
}

/* What the hand of `queue` goes over. */
static uint64_t files_bytes(struct oc_objects *s, enum oc_evict_queue queue) {
    uint64_t all = oc_n_get(&s->log.live.files), kept = oc_n_get(&s->log.live.files_kept);

    if (s->cfg.policy != OC_EVICT_S3FIFO) {
        return all;
    }
    return queue == OC_EVICT_KEPT ? kept : all > kept ? all - kept : 0;
}

static bool keeps(struct pass *p, const struct oc_entry *e, struct oc_evict_verdict *v) {
    struct oc_objects *s = p->s;

    *v = oc_evict_judge(s->cfg.policy, p->queue, e->flags >> OC_ENTRY_RECENCY_SHIFT);
    bool all_read = p->hand->kept > files_bytes(s, p->queue) / KEPT_DEN * KEPT_NUM;
    return v->keep && !all_read && (e->flags & OC_ENTRY_LOST) == 0;
}

static int judge_file(struct pass *p, const struct oc_record *rec) {
    struct oc_objects *s = p->s;
    enum oc_evict_policy policy = s->cfg.policy;
    struct oc_evict_verdict v;
    struct oc_entry e;

    if (!is_live_file(s, rec, &e)) {
        return 0;
    }
    bool kept = (e.flags >> OC_ENTRY_RECENCY_SHIFT & OC_RECENCY_KEPT) != 0;
    if (policy == OC_EVICT_S3FIFO && kept != (p->queue == OC_EVICT_KEPT)) {
        return 0; /* the other hand's */
    }
    uint64_t bytes = oc_space_round(oc_valfile_bytes(e.value_len));
    if (policy == OC_EVICT_LRU && e.version > p->hand->lap_version) {
        return 0; /* its write counts as a read */
    }
    if (bytes > p->most - p->judged) {
        return OC_AGAIN; /* it stays, and so does the hand */
    }
    p->judged += bytes;
    if (keeps(p, &e, &v)) {
        p->hand->kept += bytes;
        (void)set_recency(s, rec->key, &e, v.recency); /* false: overwritten since */
        return 0;
    }
    int rc = oc_drops_add(s, &s->reclaim.drops, rec->key, &e, OC_DROP_EVICTED);
    if (rc != 0) {
        return rc; /* as many as go in one batch */
    }
    p->freed += bytes;
    p->hand->kept = 0;
    return 0;
}

static int each_record(void *arg, uint64_t offset, const struct oc_record *rec) {
    struct pass *p = arg;
    int rc = rec->kind == OC_REC_FILE ? judge_file(p, rec) : 0;

    if (rc != 0) {
        p->full = true;
        return OC_WALK_STOP;
    }
    p->at = offset + rec->total_len;
    p->seen += rec->total_len;
    return p->freed >= p->want || p->seen >= OC_RECLAIM_SLICE_BYTES ? OC_WALK_STOP : 0;
}

/* The first segment at or behind the hand that may hold commit records. False: the hand is at the
 * end. */
static bool next_segment(struct oc_objects *s, struct oc_hand *hand, uint32_t *ret_id,
                         uint64_t *ret_end) {
    struct oc_seglog *log = &s->log;
    struct oc_segment *best = NULL;
    uint64_t best_age = UINT64_MAX;

    pthread_mutex_lock(&log->append_mu);
    pthread_mutex_lock(&log->segs.mu);
    for (size_t i = 0; i < log->segs.count; i++) {
        struct oc_segment *seg = log->segs.v[i];
        uint64_t age = oc_n_get(&seg->age);
        bool behind = age > hand->age || (age == hand->age && seg->id >= hand->segment);
        bool later = !hand->in_order && seg->id >= hand->lap_segment;

        if (!behind || later || seg->is_void || !seg->readable ||
            (atomic_load(&seg->seen) && oc_n_get(&seg->commits) == 0) ||
            (age == best_age && best != NULL && seg->id > best->id) || age > best_age) {
            continue;
        }
        best = seg;
        best_age = age;
    }
    if (best != NULL) {
        bool fresh = best->id != hand->segment;

        hand->age = best_age;
        hand->segment = best->id;
        hand->at = fresh ? OC_SEG_HEADER_BYTES : hand->at;
        *ret_id = best->id;
        *ret_end = best->moved && best->state == OC_SEGMENT_OPEN ? best->synced : best->end;
    }
    pthread_mutex_unlock(&log->segs.mu);
    pthread_mutex_unlock(&log->append_mu);
    return best != NULL;
}

uint64_t oc_reclaim_hand_age(struct oc_objects *s, enum oc_evict_queue queue) {
    struct oc_hand *hand = &s->reclaim.hands[queue];
    uint32_t id;
    uint64_t end;

    if (!next_segment(s, hand, &id, &end)) {
        return UINT64_MAX;
    }
    return hand->age;
}

/* Walk some of one segment. */
static int walk(struct pass *p, uint32_t id, uint64_t end) {
    struct oc_objects *s = p->s;
    struct oc_hand *hand = p->hand;
    struct oc_walk w = {.arg = p, .record = each_record};
    struct oc_handle *h = NULL;
    int rc = oc_seglog_segment(&s->log, id, false, &h, NULL);

    if (rc == 0 && hand->at < end) {
        p->at = hand->at;
        rc = oc_segment_walk(&s->log, h, hand->at, end, false, s->reclaim.buffer, &w);
        hand->at = rc == OC_WALK_STOP ? p->at : end;
    }
    oc_handle_put(h);
    if (rc != OC_WALK_STOP) {
        hand->segment = id + 1; /* the next of the same age, or the next age */
        hand->at = OC_SEG_HEADER_BYTES;
    }
    return rc;
}

/* To the oldest again. A commit record that is moved from now on goes to a later segment, so that
 * the lap does not meet the file twice. */
static void next_lap(struct oc_objects *s, struct oc_hand *hand) {
    if (!hand->in_order) {
        (void)oc_reclaim_close_streams(s);
    }
    pthread_mutex_lock(&s->log.append_mu);
    hand->lap_version = s->log.hlc.last;
    hand->lap_segment = s->log.next_segment;
    pthread_mutex_unlock(&s->log.append_mu);
    hand->age = hand->at = 0;
    hand->segment = 0;
    hand->idle_laps++;
}

static void turn(struct pass *p) {
    unsigned laps = 0;

    for (unsigned i = 0; i < SEGMENTS_PER_STEP && p->freed < p->want && !p->full; i++) {
        uint32_t id;
        uint64_t end;

        if (next_segment(p->s, p->hand, &id, &end)) {
            p->seen = 0;
            (void)walk(p, id, end); /* what cannot be read is passed over */
        } else if (p->judged == 0 && laps++ < LAPS_PER_STEP) {
            next_lap(p->s, p->hand);
        } else {
            break;
        }
    }
}

bool oc_reclaim_files(struct oc_objects *s, enum oc_evict_queue queue, uint64_t most) {
    struct oc_reclaim *r = &s->reclaim;
    struct pass p = {.s = s, .hand = &r->hands[queue], .queue = queue, .most = most};
    uint64_t cap = oc_n_get(&s->log.space.cap), files = oc_n_get(&s->log.live.files);
    uint64_t there = files_bytes(s, queue);

    if (there == 0) {
        return false;
    }
    /* So much at a time that the syncs which unlinking needs do not count. */
    p.want = cap / 64 > OC_RECLAIM_SLICE_BYTES ? cap / 64 : OC_RECLAIM_SLICE_BYTES;
    p.want = p.want < UINT64_C(256) << 20 ? p.want : UINT64_C(256) << 20;
    turn(&p);
    r->ahead += (double)p.judged / (double)there;
    bool unwritten = oc_drops_count(r->drops) > 0, raced = false;
    size_t written = oc_drops_run(s, &r->drops, &raced);
    r->raced = r->raced || raced;
    if (written > 0) {
        p.hand->idle_laps = 0;
        /* The superseded files go once the tombstones are known to last. */
        oc_valfile_reap(&s->log, true);
        oc_valfile_reap(&s->log, true); /* what joined while an earlier batch was armed */
    }
    if (written > 0 || oc_n_get(&s->log.live.files) < files) {
        return true;
    }
    if (unwritten && !raced) {
        return false; /* there is no room for the tombstones: a segment must go first */
    }
    if (p.full && p.judged == 0) {
        return false; /* the next one has to stay */
    }
    if (p.hand->idle_laps <= IDLE_LAPS_MAX) {
        return true; /* it came closer to what can go */
    }
    p.hand->idle_laps = 0; /* the next time it is worth a try again */
    return false;
}
