/* The verdict on one value, small or large: the policy's, within limits that guarantee progress.
 *
 * Keeping a byte adds one unit of debt and evicting a byte pays three, so at most three quarters
 * are kept in the long run. The debt may grow until everything was kept once. Until then no value
 * that was read is evicted, however many of them lie together. */
#include "store/objects/store.h"

#define KEPT_PER_EVICTED 3u
#define RECENT_SHARE     4u /* with LRU, the newest quarter of the data counts as read */
/* While a write waits, read values are kept until reclaim has copied this much, or passed over this
 * much without a copy. Of the bytes and the segments, the greater applies. */
#define WAITING_COPY_BYTES    (UINT64_C(32) << 20)
#define WAITING_COPY_SEGMENTS 4u
#define WAITING_PASS_BYTES    (UINT64_C(256) << 20)
#define WAITING_PASS_SEGMENTS 16u
#define BATCH_FILES           UINT64_C(32)
#define BATCH_BYTES_MAX       (UINT64_C(256) << 20)

static uint64_t live_bytes(struct oc_objects *s) {
    return oc_n_get(&s->log.live.total) + oc_n_get(&s->log.live.files);
}

uint64_t oc_reclaim_capacity(struct oc_objects *s) {
    uint64_t cap = oc_n_get(&s->log.space.cap), live = live_bytes(s);

    return live < cap / 2 ? live : cap;
}

uint64_t oc_reclaim_batch_bytes(struct oc_objects *s) {
    uint64_t capacity = oc_reclaim_capacity(s), bytes = capacity / 64;

    if (bytes < BATCH_FILES * OC_INLINE_MAX) {
        bytes = BATCH_FILES * OC_INLINE_MAX;
    }
    if (bytes > capacity / 32) {
        bytes = capacity / 32;
    }
    if (bytes < s->log.segment_bytes) {
        bytes = s->log.segment_bytes;
    }
    return bytes < BATCH_BYTES_MAX ? bytes : BATCH_BYTES_MAX;
}

uint64_t oc_objects_favored_bytes(struct oc_objects *s) {
    uint64_t records = oc_n_get(&s->log.live.total), older = records - records / RECENT_SHARE;

    if (s->cfg.policy == OC_EVICT_FIFO) {
        return UINT64_MAX;
    }
    /* The recent values, and the unread ones in segments that are requeued whole. */
    return live_bytes(s) / RECENT_SHARE + (uint64_t)((double)older * OC_EVICT_FREED_MIN_SHARE);
}

void oc_reclaim_note_write(struct oc_objects *s, uint64_t version, uint64_t bytes) {
    oc_recent_note(&s->reclaim.recent, version, bytes, live_bytes(s) / RECENT_SHARE);
}

void oc_reclaim_look_at_writes(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    pthread_mutex_lock(&s->log.append_mu);
    if (s->log.hlc.last < s->log.hlc.ceiling) {
        oc_hlc_see(&s->log.hlc, s->log.hlc.last + 1); /* a new place also if nothing was written */
    }
    r->queue_end = s->log.hlc.last;
    r->recent_from = s->cfg.policy == OC_EVICT_LRU
                         ? oc_recent_from(&r->recent, live_bytes(s) / RECENT_SHARE)
                         : UINT64_MAX;
    pthread_mutex_unlock(&s->log.append_mu);
}

static uint64_t dropped_keys(struct oc_reclaim *r) {
    return oc_n_get(&r->evicted) + oc_n_get(&r->expired) + oc_n_get(&r->floored) +
           oc_n_get(&r->unreadable);
}

static bool wait_is_over(struct oc_objects *s) {
    const struct oc_write_wait *w = &s->reclaim.wait;
    uint64_t least_gain = (uint64_t)((double)s->log.segment_bytes * OC_EVICT_FREED_MIN_SHARE);

    if (w->what == OC_WAIT_NONE) {
        return true;
    }
    if (w->what == OC_WAIT_INDEX) {
        return !oc_reclaim_index_full(s) || dropped_keys(&s->reclaim) > w->dropped_before;
    }
    /* The copies need footers and whole blocks too, which copied_bytes leaves out. */
    return w->freed_bytes >= w->copied_bytes + w->copied_bytes / 32 + least_gain;
}

void oc_reclaim_update_wait(struct oc_objects *s, bool refused) {
    struct oc_reclaim *r = &s->reclaim;

    if (wait_is_over(s) || (!refused && !oc_reclaim_short(s))) {
        r->wait = (struct oc_write_wait){.dropped_before = dropped_keys(r)};
    }
    if (refused && r->wait.what == OC_WAIT_NONE) {
        r->wait.what = oc_reclaim_index_full(s) ? OC_WAIT_INDEX : OC_WAIT_DISK;
    }
}

static bool waited_enough(const struct oc_objects *s, uint64_t factor) {
    const struct oc_write_wait *w = &s->reclaim.wait;
    uint64_t copied = w->copied_bytes / factor, passed = w->passed_bytes / factor;

    if (w->what == OC_WAIT_NONE) {
        return false;
    }
    if (copied >= WAITING_COPY_BYTES && copied >= WAITING_COPY_SEGMENTS * s->log.segment_bytes) {
        return true;
    }
    return passed >= WAITING_PASS_BYTES && passed >= WAITING_PASS_SEGMENTS * s->log.segment_bytes;
}

bool oc_reclaim_overdue(const struct oc_objects *s) {
    return waited_enough(s, 1);
}

static bool may_keep(struct oc_objects *s, const struct oc_entry *e) {
    struct oc_reclaim *r = &s->reclaim;
    /* A recent write may exceed the limits, so that older values go first. */
    uint64_t factor = e->version > r->recent_from ? 2 : 1;

    if (waited_enough(s, factor) && (e->flags & OC_ENTRY_FILE) == 0) {
        return false;
    }
    return (e->flags & OC_ENTRY_LOST) == 0 && r->keep_debt < factor * live_bytes(s);
}

static struct oc_evict_verdict ask_policy(struct oc_objects *s, enum oc_evict_queue queue,
                                          const struct oc_entry *e) {
    struct oc_evict_verdict v =
        oc_evict_judge(s->cfg.policy, queue, e->flags >> OC_ENTRY_RECENCY_SHIFT);

    if (!v.keep && e->version > s->reclaim.recent_from) {
        return (struct oc_evict_verdict){.keep = true, .recency = OC_RECENCY_KEPT};
    }
    return v;
}

bool oc_reclaim_would_keep(struct oc_objects *s, enum oc_evict_queue queue,
                           const struct oc_entry *e) {
    return ask_policy(s, queue, e).keep && may_keep(s, e);
}

struct oc_evict_verdict oc_reclaim_judge(struct oc_objects *s, enum oc_evict_queue queue,
                                         const struct oc_entry *e, uint64_t bytes) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_evict_verdict v = ask_policy(s, queue, e);
    uint64_t paid = KEPT_PER_EVICTED * bytes;

    v.keep = v.keep && may_keep(s, e);
    if (v.keep) {
        r->keep_debt += bytes;
    } else {
        r->keep_debt -= paid < r->keep_debt ? paid : r->keep_debt;
    }
    return v;
}

void oc_reclaim_keep_in_place(struct oc_objects *s, enum oc_evict_queue queue, struct oc_span key,
                              const struct oc_entry *e) {
    struct oc_evict_verdict v = ask_policy(s, queue, e);

    s->reclaim.keep_debt += oc_entry_record_bytes(key.len, e);
    oc_reclaim_set_recency(s, key, e->version, v.keep ? v.recency : 0);
}

uint8_t oc_reclaim_unqueued(const struct oc_objects *s, uint8_t flags) {
    uint8_t recency = (uint8_t)((flags & OC_ENTRY_RECENCY) >> OC_ENTRY_RECENCY_SHIFT);

    if ((flags & OC_ENTRY_FILE) == 0 || (recency & OC_RECENCY_KEPT) == 0) {
        return flags;
    }
    recency = oc_evict_hit(recency & OC_RECENCY_READS);
    if (s->cfg.policy == OC_EVICT_S3FIFO) {
        recency = oc_evict_hit(recency); /* its young queue asks for two reads */
    }
    return (uint8_t)((flags & ~(unsigned)OC_ENTRY_RECENCY) | (unsigned)recency
                                                                 << OC_ENTRY_RECENCY_SHIFT);
}

void oc_reclaim_inherit(const struct oc_objects *s, const struct oc_shard *shard,
                        struct oc_span key, struct oc_entry *e) {
    struct oc_entry old;

    if ((e->flags & OC_ENTRY_FILE) == 0) {
        return;
    }
    if (oc_index_find(shard->index, key, &old)) {
        e->flags |= old.flags & OC_ENTRY_RECENCY;
    }
    e->flags = oc_reclaim_unqueued(s, e->flags);
}

void oc_reclaim_set_recency(struct oc_objects *s, struct oc_span key, uint64_t version,
                            uint8_t recency) {
    struct oc_shard *shard = oc_shard_of(s, key);
    struct oc_entry was;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, key, &was) && was.version == version) {
        struct oc_entry now = was;

        now.flags = (uint8_t)((was.flags & ~(unsigned)OC_ENTRY_RECENCY) |
                              (unsigned)recency << OC_ENTRY_RECENCY_SHIFT);
        if (oc_index_update(shard->index, key, version, &now)) {
            oc_objects_account(s, key.len, &was, &now);
        }
    }
    pthread_mutex_unlock(&shard->mu);
}

void oc_reclaim_save_place(struct oc_objects *s, struct oc_entry *e) {
    bool kept = (e->flags >> OC_ENTRY_RECENCY_SHIFT & OC_RECENCY_KEPT) != 0;

    if (kept && (e->flags & (OC_ENTRY_FILE | OC_ENTRY_TOMBSTONE)) == 0 &&
        oc_segments_is_requeued(&s->log.segs, oc_segments_id(&s->log, e->segment))) {
        oc_entry_add_reads(e, 1);
    }
}
