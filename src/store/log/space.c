/* Physical bytes. Segments count with what is reserved for them, value files with whole blocks.
 *
 * The cap is what was configured, or all of the volume; in both cases less when others leave so
 * little of the volume that its reserve is touched.
 *
 * So more may be used than the cap allows: after a start with a smaller one, or when others come.
 * Getting below it again takes tombstones and moved records, and these a segment to be in. What
 * they may take then is measured from the least that was used since, so it cannot creep up. */
#include "base/minmax.h"
#include "store/log/seglog.h"

#define RESERVE_MAX (UINT64_C(2) << 30)
#define NO_CAP      (UINT64_C(1) << 50) /* until the volume reports its size */
/* Of what is kept back for moving, that may be above the cap: the open segment of the log, one to
 * be next, and two that are moved into. */
#define OVER_MOVES 2u

void oc_space_init(struct oc_space *s, const struct oc_disk *disk, uint64_t max_disk_bytes) {
    uint64_t cap = max_disk_bytes != 0 ? max_disk_bytes : NO_CAP;
    struct oc_disk_space v = {0};
    bool known = disk->space(disk->ctx, &v, NULL) == 0;

    s->size = known && v.total_bytes < cap ? v.total_bytes : cap;
    s->disk = disk;
    s->configured = max_disk_bytes;
    s->moves = 0;
    atomic_init(&s->held, 0);
    atomic_init(&s->used, 0);
    atomic_init(&s->cap, cap);
    atomic_init(&s->volume_free, 0);
    atomic_init(&s->over, UINT64_MAX);
    oc_space_refresh(s);
}

/* The least that was used since it is more than the cap; UINT64_MAX while it is not. */
static void note_over(struct oc_space *s, uint64_t cap) {
    uint64_t used = atomic_load(&s->used), over = atomic_load(&s->over);

    if (used <= cap) {
        atomic_store(&s->over, UINT64_MAX);
    } else {
        while (used < over && !atomic_compare_exchange_weak(&s->over, &over, used)) {
        }
    }
}

void oc_space_refresh(struct oc_space *s) {
    struct oc_disk_space v = {0};

    /* A volume that cannot be asked keeps the cap it had; a full one still says so at each write.
     */
    if (s->disk->space(s->disk->ctx, &v, NULL) != 0) {
        note_over(s, atomic_load(&s->cap));
        return;
    }
    uint64_t reserve = v.total_bytes / 10 < RESERVE_MAX ? v.total_bytes / 10 : RESERVE_MAX;
    uint64_t have = atomic_load(&s->used) + v.free_bytes;
    uint64_t cap = have > reserve ? have - reserve : 0;

    atomic_store(&s->volume_free, v.free_bytes);
    cap = s->configured != 0 && s->configured < cap ? s->configured : cap;
    atomic_store(&s->cap, cap);
    note_over(s, cap);
}

/* Bytes at the end of `room` that it may not take. */
static uint64_t kept_back(uint64_t room, enum oc_space_for what) {
    switch (what) {
    case OC_SPACE_WRITES:
    case OC_SPACE_CHECKPOINT:
        return room;
    case OC_SPACE_DELETIONS:
        return room - room / 4; /* a whole segment can still be moved */
    case OC_SPACE_MOVES:
        return room / 8;
    case OC_SPACE_LAST:
        break;
    }
    return 0;
}

static uint64_t limit_for(struct oc_space *s, enum oc_space_for what) {
    uint64_t cap = atomic_load_explicit(&s->cap, memory_order_relaxed);
    uint64_t moves = oc_n_get(&s->moves);
    uint64_t limit = cap - kept_back(oc_min(moves, cap / 4), what);
    uint64_t over = atomic_load_explicit(&s->over, memory_order_relaxed);

    if (what == OC_SPACE_WRITES) {
        return oc_excess(limit, oc_n_get(&s->held));
    }
    if (over != UINT64_MAX && what != OC_SPACE_CHECKPOINT) {
        over += OVER_MOVES * moves - kept_back(OVER_MOVES * moves, what);
        limit = over > limit ? over : limit;
    }
    return limit;
}

static bool fits(struct oc_space *s, uint64_t used, uint64_t bytes, enum oc_space_for what) {
    uint64_t limit = limit_for(s, what);

    return used <= limit && bytes <= limit - used;
}

uint64_t oc_space_room(struct oc_space *s, enum oc_space_for what) {
    return oc_excess(limit_for(s, what), oc_n_get(&s->used));
}

bool oc_space_has(struct oc_space *s, uint64_t bytes, enum oc_space_for what) {
    return fits(s, atomic_load_explicit(&s->used, memory_order_relaxed), bytes, what);
}

bool oc_space_take(struct oc_space *s, uint64_t bytes, enum oc_space_for what) {
    uint64_t used = atomic_load_explicit(&s->used, memory_order_relaxed);

    do {
        if (!fits(s, used, bytes, what)) {
            return false;
        }
    } while (!atomic_compare_exchange_weak_explicit(&s->used, &used, used + bytes,
                                                    memory_order_relaxed, memory_order_relaxed));
    return true;
}

uint64_t oc_space_take_some(struct oc_space *s, uint64_t want, uint64_t least,
                            enum oc_space_for what) {
    for (; want > least; want = oc_space_round(want / 2)) {
        if (oc_space_take(s, want, what)) {
            return want;
        }
    }
    return oc_space_take(s, least, what) ? least : 0;
}

void oc_space_force(struct oc_space *s, uint64_t bytes) {
    atomic_fetch_add_explicit(&s->used, bytes, memory_order_relaxed);
}

void oc_space_give(struct oc_space *s, uint64_t bytes) {
    atomic_fetch_sub_explicit(&s->used, bytes, memory_order_relaxed);
    if (atomic_load_explicit(&s->over, memory_order_relaxed) != UINT64_MAX) {
        note_over(s, atomic_load(&s->cap));
    }
}
