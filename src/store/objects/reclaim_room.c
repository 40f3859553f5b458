/* How much room the store has, and when reclaim must make more. It starts before a write needs it.
 */
#include "store/objects/store.h"

#define INDEX_HEADROOM_PART 16u /* of the index's limit is kept free */

static uint64_t headroom(struct oc_objects *s, uint64_t cap) {
    uint64_t room = 4 * s->log.segment_bytes > cap / 32 ? 4 * s->log.segment_bytes : cap / 32;
    uint64_t checkpoint = oc_n_get(&s->checkpoint_bytes);

    /* The next checkpoint stands beside the last one for a while. */
    room += checkpoint < cap / 8 ? checkpoint : cap / 8;
    return room < cap / 2 ? room : cap / 2;
}

uint64_t oc_reclaim_disk_shortage(struct oc_objects *s) {
    uint64_t cap = oc_n_get(&s->log.space.cap);
    uint64_t needed = oc_n_get(&s->log.space.used) + headroom(s, cap);

    return needed > cap ? needed - cap : 0;
}

bool oc_reclaim_disk_short(struct oc_objects *s) {
    return oc_reclaim_disk_shortage(s) > 0;
}

bool oc_reclaim_index_full(struct oc_objects *s) {
    return s->cfg.index_bytes != 0 && oc_n_get(&s->log.live.key_cost) >= s->cfg.index_bytes;
}

bool oc_reclaim_index_short(struct oc_objects *s) {
    uint64_t limit = s->cfg.index_bytes;

    return limit != 0 && oc_n_get(&s->log.live.key_cost) > limit - limit / INDEX_HEADROOM_PART;
}

bool oc_reclaim_short(struct oc_objects *s) {
    return oc_reclaim_disk_short(s) || oc_reclaim_index_short(s);
}

bool oc_reclaim_index_has_room(struct oc_objects *s) {
    uint64_t limit = s->cfg.index_bytes;

    return oc_n_get(&s->log.live.key_cost) < limit - 2 * (limit / INDEX_HEADROOM_PART);
}

bool oc_objects_reclaim_wanted(struct oc_objects *s) {
    return s->cfg.reclaim && (atomic_load(&s->reclaim.wanted) || oc_reclaim_short(s));
}

uint64_t oc_objects_room(struct oc_objects *s) {
    struct oc_seglog *log = &s->log;
    uint64_t cap = oc_n_get(&log->space.cap), used = oc_n_get(&log->space.used);
    /* Garbage is compacted before a value is evicted. Footers, the open segments and an incomplete
     * batch of dropped files remain. */
    uint64_t compacted =
        (uint64_t)((double)oc_n_get(&log->live.total) / (1 - OC_EVICT_FREED_MIN_SHARE)) +
        oc_n_get(&log->live.files) + 2 * oc_n_get(&log->live.key_cost) +
        (OC_STREAMS + 2) * log->segment_bytes + oc_reclaim_batch_bytes(s);
    /* Any write may reserve the next segment. */
    uint64_t taken = (compacted < used ? compacted : used) + headroom(s, cap) + log->segment_bytes;

    if (taken >= cap || (s->cfg.index_bytes != 0 && !oc_reclaim_index_has_room(s))) {
        return 0;
    }
    return cap - taken;
}

int oc_reclaim_refused(struct oc_objects *s) {
    struct oc_reclaim *r = &s->reclaim;

    if (!s->cfg.reclaim) {
        return OC_E_EXHAUSTED;
    }
    atomic_store(&r->wanted, true);
    /* What was appended since may have closed a segment that can go. */
    if (atomic_load(&r->stuck_at) == oc_n_get(&s->log.n.appended_bytes)) {
        oc_n_add(&r->refused, 1);
        return OC_E_EXHAUSTED;
    }
    return OC_AGAIN;
}
