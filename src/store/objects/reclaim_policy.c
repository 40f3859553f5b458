/* The verdict on one value, small or large: the policy's, within limits that guarantee progress.
 *
 * Keeping a byte adds one unit of debt and evicting a byte pays three, so at most three quarters
 * are kept in the long run. The debt may grow until everything was kept once. Until then no value
 * that was read is evicted, however many of them lie together. */
#include "store/objects/store.h"

#define KEPT_PER_EVICTED 3u
#define RECENT_SHARE     4u /* with LRU, the newest quarter of the data counts as read */
/* While a write waits, no more than this is copied before space is freed. */
#define WAITING_COPY_BYTES (UINT64_C(256) << 20)
#define WAITING_SEGMENTS   16u

static uint64_t live_bytes(struct oc_objects *s) {
    return oc_n_get(&s->log.live.total) + oc_n_get(&s->log.live.files);
}

uint64_t oc_reclaim_capacity(struct oc_objects *s) {
    uint64_t cap = oc_n_get(&s->log.space.cap), live = live_bytes(s);

    return live < cap / 2 ? live : cap;
}

uint64_t oc_objects_favored_bytes(struct oc_objects *s) {
    return s->cfg.policy == OC_EVICT_FIFO ? UINT64_MAX : live_bytes(s) / RECENT_SHARE;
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

static void settle_debt(uint64_t *debt, bool kept, uint64_t bytes) {
    uint64_t paid = KEPT_PER_EVICTED * bytes;

    *debt = kept ? *debt + bytes : *debt > paid ? *debt - paid : 0;
}

static bool may_keep(struct oc_objects *s, bool copies, unsigned factor) {
    struct oc_reclaim *r = &s->reclaim;
    uint64_t segments = WAITING_SEGMENTS * s->log.segment_bytes;
    uint64_t copy_limit = segments > WAITING_COPY_BYTES ? segments : WAITING_COPY_BYTES;

    if (copies && r->write_waits && r->copy_debt >= factor * copy_limit) {
        return false;
    }
    return r->keep_debt < factor * live_bytes(s);
}

struct oc_evict_verdict oc_reclaim_judge(struct oc_objects *s, enum oc_evict_queue queue,
                                         const struct oc_entry *e, uint64_t bytes) {
    struct oc_reclaim *r = &s->reclaim;
    struct oc_evict_verdict v =
        oc_evict_judge(s->cfg.policy, queue, e->flags >> OC_ENTRY_RECENCY_SHIFT);
    bool copies = (e->flags & OC_ENTRY_FILE) == 0, recent = e->version > r->recent_from;

    if (recent && !v.keep) {
        v = (struct oc_evict_verdict){.keep = true, .recency = OC_RECENCY_KEPT};
    }
    /* A recent write may exceed the limits, so that older values go first. */
    v.keep = v.keep && (e->flags & OC_ENTRY_LOST) == 0 && may_keep(s, copies, recent ? 2 : 1);
    settle_debt(&r->keep_debt, v.keep, bytes);
    if (copies || !v.keep) {
        settle_debt(&r->copy_debt, v.keep, bytes);
    }
    return v;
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
