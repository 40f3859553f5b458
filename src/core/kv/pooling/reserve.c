/* Times here are counted in admitted bytes or blocks, so an idle cluster forgets nothing. */
#include "core/kv/pooling/reserve.h"

#include "base/minmax.h"
#include "base/plant.h"

#define WANTED_PART 8u /* of the capacity: the most room that a request waits for at a time */
/* Memory is scarce while more than one in so many admitted bytes is computed again. */
#define RECOMPUTED_PART 256u
/* For so many times the pool's size, scarcity and a large request are remembered. */
#define SCARCITY_POOLS 64u
#define EXTRA_POOLS    2u

/* ---- the reserve ---- */

static uint32_t clock_of(const struct oc_kv_area *a) {
    return oc_kv_area_order(a)->clock;
}

bool oc_kv_reserve_is_scarce(const struct oc_kv_area *a) {
    return a->scarcity_bytes > oc_kv_area_capacity(a);
}

void oc_kv_reserve_note_scarce_peer(struct oc_kv_area *a) {
    a->peers_scarcity_bytes = EXTRA_POOLS * oc_kv_area_capacity(a);
}

static uint64_t extra_of(const struct oc_kv_area *a) {
    bool idle = clock_of(a) - a->large_clock > EXTRA_POOLS * oc_kv_store_stats(a->store)->blocks;

    if (idle || oc_kv_reserve_is_scarce(a) || a->peers_scarcity_bytes > 0) {
        return 0;
    }
    return a->extra_bytes;
}

uint64_t oc_kv_reserve_bytes(const struct oc_kv_area *a) {
    uint64_t capacity = oc_kv_area_capacity(a);

    return oc_min(capacity / OC_KV_RESERVE_PART + extra_of(a), capacity / OC_KV_ROOM_PART);
}

void oc_kv_reserve_note_admitted(struct oc_kv_area *a, uint64_t bytes) {
    a->scarcity_bytes = oc_excess(a->scarcity_bytes, bytes);
    a->peers_scarcity_bytes = oc_excess(a->peers_scarcity_bytes, bytes);
}

void oc_kv_reserve_note_recomputed(struct oc_kv_area *a, uint64_t bytes) {
    a->scarcity_bytes = oc_min(a->scarcity_bytes + RECOMPUTED_PART * bytes,
                               SCARCITY_POOLS * oc_kv_area_capacity(a));
}

/* It grows in steps, so that a single large request costs little. */
static void note_large_request(struct oc_kv_area *a, bool lacks_room) {
    uint64_t capacity = oc_kv_area_capacity(a);

    a->extra_bytes = extra_of(a);
    a->large_clock = clock_of(a);
    if (lacks_room && a->extra_bytes < capacity / OC_KV_ROOM_PART) {
        a->extra_bytes += capacity / OC_KV_RESERVE_PART;
    }
}

/* ---- blocks that are not worth a move ---- */

void oc_kv_reserve_note_peers(struct oc_kv_area *a, uint32_t coldest) {
    a->peers_coldness = coldest == UINT32_MAX ? 0 : coldest;
    a->peers_clock = clock_of(a);
}

static uint64_t about_as_cold(const struct oc_kv_area *a, uint64_t coldness, uint64_t most) {
    return oc_kv_area_colder(a, (double)coldness / oc_kv_area_margin(a) - 1, most).bytes;
}

static uint64_t expendable_bytes(const struct oc_kv_area *a, uint64_t most) {
    /* Surplus is evicted first, even if it is still on its way. */
    if (a->peers_coldness == 0 || oc_kv_area_unready(a) > 0) {
        return 0;
    }
    return about_as_cold(a, a->peers_coldness + (clock_of(a) - a->peers_clock), most);
}

/* The bytes that peers would refuse as they have just refused the coldest block. */
static uint64_t refused_bytes(const struct oc_kv_area *a, uint64_t most) {
    const struct oc_kv_node *n = oc_kv_area_coldest(a);

    return about_as_cold(a, oc_kv_area_coldness(a, n->idle_since, n->reused), most);
}

/* ---- requests ---- */

static void end_wait(struct oc_kv_pooling *p, struct oc_kv_pace *pace, uint64_t now_ns) {
    pace->waited_ns += now_ns - pace->since_ns;
    pace->since_ns = 0;
    if (pace->waited_ns >= p->patience_ns) {
        oc_kv_lag_note_offer(&p->lag, true);
    }
}

static bool is_patient(const struct oc_kv_pooling *p, const struct oc_kv_pace *pace) {
    return pace->waited_ns < p->patience_ns && (!oc_kv_lags(&p->lag) || OC_PLANT(KV_ALWAYS_WAITS));
}

/* A restore's wait adds to the time to first token. That pays only if the restore would evict a
 * large part of the area, and as much can move out meanwhile. Otherwise the wait saves just a few
 * of the coldest blocks. */
static bool is_worth_waiting(const struct oc_kv_pooling *p, const struct oc_kv_area *a,
                             const struct oc_kv_pace *pace, bool is_small) {
    if (!pace->restores) {
        return true;
    }
    return !is_small && p->patience_bytes >= (double)oc_kv_area_capacity(a) / OC_KV_ROOM_PART;
}

/* Peers that take nothing are not asked again for each small request. */
static bool was_just_refused(const struct oc_kv_area *a) {
    return a->refused && a->peers_coldness == 0 &&
           a->admitted_bytes < oc_kv_area_capacity(a) / OC_KV_STEP_PART;
}

void oc_kv_pooling_pace(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns, uint64_t left,
                        bool may_wait, uint64_t now_ns, struct oc_kv_pace *pace) {
    bool waited = pace->since_ns != 0;

    pace->blocks = left;
    if (p == NULL) {
        return;
    }
    if (waited) {
        end_wait(p, pace, now_ns);
    }
    struct oc_kv_area *pool = &p->areas[OC_KV_LEVEL_POOL][ns->share];
    struct oc_kv_area *a = p->stopping ? pool : &p->areas[oc_kv_area_last_level(pool)][ns->share];
    uint64_t block = oc_kv_pool_bytes(ns), capacity = oc_kv_area_capacity(a) / block;
    uint64_t small = capacity / OC_KV_RESERVE_PART + 1, unready = oc_kv_area_unready(a);
    bool is_small = left <= small && !pace->stepped;
    if (p->alone || (is_small && (was_just_refused(a) || OC_PLANT(KV_SMALL_NEVER_WAITS))) ||
        (unready == 0 && !oc_kv_area_is_last_copy(a, oc_kv_area_coldest(a)))) {
        return;
    }
    /* Free bytes may lie scattered, and a fetch takes its first block without waiting. */
    uint64_t spare = oc_kv_area_capacity(pool) / OC_KV_STEP_PART / block + 1;
    uint64_t room_bytes = oc_excess(oc_kv_area_room(a), unready + spare * block);
    room_bytes += expendable_bytes(a, oc_excess(left * block, room_bytes));
    uint64_t room = room_bytes / block;
    if (!is_small && !pace->stepped && a == pool) {
        note_large_request(a, left > room);
    }
    if (left <= room || !is_patient(p, pace) || !is_worth_waiting(p, a, pace, is_small)) {
        return;
    }
    pace->stepped = true;
    if (room >= small || (!waited && !may_wait) || (waited && a->wanted_bytes == 0 && room > 0)) {
        pace->blocks = oc_max(room, 1);
    } else if (waited && a->wanted_bytes == 0 && unready == 0 && a->refused) {
        pace->blocks = oc_max(refused_bytes(a, left * block) / block, 1);
    } else {
        pace->blocks = 0;
        pace->since_ns = now_ns;
        a->refused = false;
        if (a->wanted_bytes == 0) {
            a->unasked = true;
        }
        a->wanted_bytes = block * oc_max(small, spare + oc_min(left, capacity / WANTED_PART + 1));
        p->active = true;
        p->on_work(p, true);
    }
}

void oc_kv_pooling_defer(const struct oc_kv_pooling *p, uint64_t now_ns, struct oc_kv_pace *pace) {
    if (pace->waited_ns < p->patience_ns) {
        pace->blocks = 0;
        pace->since_ns = now_ns;
    }
}

void oc_kv_pooling_note_time(struct oc_kv_pooling *p, uint64_t took_ns, bool decisive) {
    if (decisive || took_ns > p->patience_ns) {
        oc_kv_lag_note_offer(&p->lag, took_ns > p->patience_ns);
        oc_kv_pooling_wake_requests(p);
    }
}

void oc_kv_pooling_relent(struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        for (size_t level = 0; level < OC_KV_LEVELS; level++) {
            p->areas[level][i].wanted_bytes = 0;
            p->areas[level][i].refused = true;
        }
    }
    oc_kv_pooling_wake_requests(p);
}
