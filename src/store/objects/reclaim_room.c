/* How much room the store has, and when reclaim must make more. It starts before a write needs it.
 */
#include "base/minmax.h"
#include "store/objects/store.h"

#define INDEX_HEADROOM_PART 16u /* of the index's limit is kept free */
#define CHECKPOINT_PART     4u  /* of the disk limit is kept free for a checkpoint, at most */
#define GROWTH_PART         16u /* by which the next checkpoint may exceed its estimate */

/* The next checkpoint stands beside the last one for a while. */
static uint64_t checkpoint_room(struct oc_objects *s, uint64_t cap) {
    uint64_t bytes = oc_checkpoint_next_bytes(s);

    bytes = oc_min(bytes + bytes / GROWTH_PART, cap / CHECKPOINT_PART);
    return oc_excess(bytes, oc_n_get(&s->checkpoint_writing));
}

/* Room that is not free yet is held step by step as the log grows. So fast writers cannot starve
 * the checkpoint, and do not wait for all of its room at once. */
void oc_reclaim_hold_room(struct oc_objects *s) {
    struct oc_space *space = &s->log.space;
    uint64_t appended = oc_n_get(&s->log.n.appended_bytes);
    uint64_t earned = oc_n_get(&space->held) +
                      oc_min(appended - s->reclaim.held_at_bytes, s->log.segment_bytes / 2);
    uint64_t unused = oc_excess(oc_space_room(space, OC_SPACE_CHECKPOINT), s->log.segment_bytes);

    s->reclaim.held_at_bytes = appended;
    atomic_store(&space->held,
                 oc_min(checkpoint_room(s, oc_n_get(&space->cap)), oc_max(earned, unused)));
}

/* An earlier process may have had larger segments, of up to an eighth of its limit. Values in them
 * are protected only if they can be moved. Moves may take seven eighths of the reserve. */
void oc_reclaim_size_reserve(struct oc_objects *s, uint64_t copy_bytes) {
    uint64_t cap = oc_n_get(&s->log.space.cap), segment = s->log.segment_bytes, more = 0;

    if (cap >= OC_GAIN_PROTECTED_BYTES) {
        more = oc_excess(oc_min(copy_bytes, cap / 8), segment);
    }
    atomic_store(&s->log.space.moves, 2 * segment + more + more / 7);
}

static uint64_t headroom(struct oc_objects *s, uint64_t cap) {
    uint64_t room = oc_max(oc_n_get(&s->log.space.moves) + 2 * s->log.segment_bytes, cap / 32) +
                    checkpoint_room(s, cap);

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
    return s->cfg.reclaim && (atomic_load(&s->reclaim.wanted) ||
                              atomic_load(&s->log.inodes.wanted) || oc_reclaim_short(s));
}

/* Garbage is compacted before a value is evicted. Footers, the open segments and an incomplete
 * batch of dropped files remain. */
uint64_t oc_reclaim_compacted_bytes(struct oc_objects *s) {
    struct oc_seglog *log = &s->log;

    return (uint64_t)((double)oc_n_get(&log->live.total) / (1 - OC_GAIN_FULL_YIELD)) +
           oc_n_get(&log->live.files) + 2 * oc_n_get(&log->live.key_cost) +
           (OC_STREAMS + 2) * log->segment_bytes + oc_reclaim_batch_bytes(s);
}

uint64_t oc_reclaim_room_beside(struct oc_objects *s, uint64_t bytes) {
    uint64_t cap = oc_n_get(&s->log.space.cap);

    /* Any write may reserve the next segment. */
    return oc_excess(cap, bytes + headroom(s, cap) + s->log.segment_bytes);
}

uint64_t oc_objects_room(struct oc_objects *s) {
    if (s->cfg.index_bytes != 0 && !oc_reclaim_index_has_room(s)) {
        return 0;
    }
    /* The copies need open segments. */
    uint64_t freed =
        oc_excess(oc_n_get(&s->reclaim.cheap_bytes), OC_STREAMS * s->log.segment_bytes);
    uint64_t left = oc_excess(oc_n_get(&s->log.space.used), freed);

    return oc_reclaim_room_beside(s, oc_min(oc_reclaim_compacted_bytes(s), left));
}

/* `may_end`: an upload holds space that can be reclaimed once it has ended. */
static int refuse(struct oc_objects *s, bool may_end) {
    struct oc_reclaim *r = &s->reclaim;

    if (!s->cfg.reclaim) {
        return OC_E_EXHAUSTED;
    }
    atomic_store(&r->wanted, true);
    /* What was appended since may have closed a segment that can go. */
    if (!may_end && atomic_load(&r->stuck_at) == oc_n_get(&s->log.n.appended_bytes)) {
        oc_n_add(&r->refused, 1);
        return OC_E_EXHAUSTED;
    }
    return OC_AGAIN;
}

int oc_reclaim_refused(struct oc_objects *s) {
    return refuse(s, oc_n_get(&s->uploads) > 0);
}

/* Uploads that fill the disk together would all wait for each other. */
int oc_reclaim_refused_chunk(struct oc_objects *s) {
    return refuse(s, oc_n_get(&s->uploads) > oc_n_get(&s->uploads_waiting));
}
