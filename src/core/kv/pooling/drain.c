/* A drain keeps no place in an area. What it has passed is surplus, so the newest kept block is
 * next. */
#include "core/kv/pooling/drain.h"

#include "base/minmax.h"
#include "core/kv/pooling/reserve.h"

#define CLIMB_MAX 16384u /* links may form a cycle */
/* For so long, a drain rather waits for a peer with room than makes another evict. */
#define BUSY_ROOM_NS (500 * OC_NS_PER_MS)
#define RECENT_PART  3u /* of an SSD: the most that counts as recent */
#define LAST_PASS_MS 4000u
#define FAILURES_MAX 3u /* of a peer, before its probes pause */
#define PAUSE_NS     (2 * OC_NS_PER_S)
/* For so long, a drain waits for a peer with errors, and makes only short pauses. A dead peer stays
 * a member until its lease ends, so this is also the most that it delays a stop. */
#define ERRORS_NS      (5 * OC_NS_PER_S)
#define SHORT_PAUSE_NS (100 * OC_NS_PER_MS)

/* ---- a stop ---- */

void oc_kv_pooling_begin_stop(struct oc_kv_pooling *p) {
    p->stopping = true;
    oc_kv_store_spare_surplus_entries(p->store, true);
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][i];

        ssd->recent_bytes = oc_kv_area_capacity(&p->areas[OC_KV_LEVEL_POOL][i]);
        if (oc_kv_area_ssd_exceeds_pool(ssd)) {
            ssd->recent_bytes = oc_min(ssd->recent_bytes, oc_kv_area_capacity(ssd) / RECENT_PART);
        }
        ssd->leaves_older = true;
        ssd->stop_clock = oc_kv_area_order(ssd)->clock;
    }
}

void oc_kv_pooling_end_stop(struct oc_kv_pooling *p) {
    p->stopping = p->offers_older = false;
    p->urgent.all.len = p->urgent.next = p->urgent.end = 0;
    oc_kv_store_spare_surplus_entries(p->store, false);
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][i];

        ssd->recent_bytes = ssd->unreadable_bytes = 0;
        ssd->leaves_older = false;
    }
}

void oc_kv_pooling_include_older(struct oc_kv_pooling *p, bool include) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        p->areas[OC_KV_LEVEL_SSD][i].leaves_older = !include;
    }
}

uint64_t oc_kv_last_pass_ms(uint64_t timeout_ms) {
    return oc_min(LAST_PASS_MS, timeout_ms / 2);
}

void oc_kv_pooling_release_pins(struct oc_kv_pooling *p, struct oc_kv_retentions *all,
                                bool keeps_retentions) {
    OC_CHECK(p->stopping);
    oc_kv_retentions_list(all, OC_KV_HANDOFF, &p->urgent.all);
    oc_kv_retentions_list(all, OC_KV_ORDINARY, &p->urgent.all);
    p->urgent.end = p->urgent.all.len;
    oc_kv_retentions_release_all(all, keeps_retentions);
    if (keeps_retentions) {
        oc_kv_retentions_set_pinned(all, false);
    }
}

/* Whether peers may evict for the blocks on SSD of the chain with this end. What engines use during
 * a stop is newer than all that it has sent. */
static bool is_recent(const struct oc_kv_pooling *p, const struct oc_kv_node *end) {
    const struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][end->share];

    return !p->stopping || ssd->recent_bytes > 0 ||
           (int32_t)(end->idle_since - ssd->stop_clock) >= 0;
}

static uint64_t kept_in_pool(const struct oc_kv_pooling *p) {
    return oc_excess(oc_kv_store_stats(p->store)->bytes,
                     oc_kv_pooling_surplus_bytes(p, OC_KV_LEVEL_POOL));
}

static uint64_t kept_on_ssd(const struct oc_kv_area *ssd) {
    return oc_kv_store_share(ssd->store, ssd->share)->ssd_bytes - oc_kv_area_surplus(ssd);
}

bool oc_kv_pooling_is_drained(const struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        const struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][i];

        if (kept_on_ssd(ssd) > 0 && (ssd->recent_bytes > 0 || !ssd->leaves_older)) {
            return false;
        }
    }
    return kept_in_pool(p) == 0;
}

/* A block that is in the pool and on SSD counts once. */
uint64_t oc_kv_pooling_left_bytes(const struct oc_kv_pooling *p) {
    uint64_t on_ssd = 0, in_both = 0;

    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        const struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][i];

        on_ssd += kept_on_ssd(ssd) + ssd->unreadable_bytes;
        in_both += oc_kv_store_share(p->store, i)->backed_bytes;
    }
    return kept_in_pool(p) + oc_excess(on_ssd, in_both);
}

/* ---- urgent blocks ---- */

static bool is_held(const struct oc_kv_block *b) {
    return b != NULL && (b->leases > 0 || b->retained);
}

/* It passes those that are gone or sent. One that is held is the newest when it is released. */
static struct oc_kv_copies next_urgent(const struct oc_kv_pooling *p, size_t *at) {
    for (; *at < p->urgent.end; *at += sizeof(uint64_t)) {
        const struct oc_kv_copies c = oc_kv_store_copies(p->store, oc_kv_codes_at(&p->urgent, *at));

        if (oc_kv_copies_readable(c) && !oc_kv_copies_surplus(c) && !is_held(c.block)) {
            return c;
        }
    }
    return (struct oc_kv_copies){0};
}

/* It counts as just used, so peers evict anything else for it. */
static void add_urgent(const struct oc_kv_pooling *p, struct oc_kv_copies c,
                       struct oc_kv_offer *o) {
    const struct oc_kv_order *order = oc_kv_store_order(p->store, oc_kv_copies_node(c)->share);

    oc_kv_offer_add(o, c, &(struct oc_kv_node){.idle_since = order->clock, .reused = true});
}

/* Only the next sample moves `urgent.next` on, so the blocks of a failed move stay first. */
static void take_urgent(const struct oc_kv_pooling *p, uint64_t bytes, struct oc_kv_offer *o) {
    size_t at = p->urgent.next;
    struct oc_kv_copies c;

    while (oc_kv_copies_exist(c = next_urgent(p, &at)) && oc_kv_offer_takes(o, c, bytes)) {
        add_urgent(p, c, o);
        oc_kv_copies_set_surplus(c, true);
    }
}

/* ---- chains ---- */

/* The end of the area's next chain, or NULL. */
static struct oc_kv_node *next_end(const struct oc_kv_pooling *p, const struct oc_kv_area *a) {
    struct oc_kv_node *end = oc_kv_area_newest(a);

    if (end != NULL && a->leaves_older && !is_recent(p, end)) {
        return NULL;
    }
    return end;
}

/* Or NULL. */
static struct oc_kv_area *next_area(struct oc_kv_pooling *p, size_t share) {
    struct oc_kv_area *pool = &p->areas[OC_KV_LEVEL_POOL][share],
                      *ssd = &p->areas[OC_KV_LEVEL_SSD][share];
    const struct oc_kv_node *in_pool = next_end(p, pool), *on_ssd = next_end(p, ssd);

    if (on_ssd == NULL) {
        return in_pool != NULL ? pool : NULL;
    }
    if (in_pool == NULL ||
        (p->stopping && (int32_t)(on_ssd->idle_since - in_pool->idle_since) > 0)) {
        return ssd;
    }
    return pool;
}

struct oc_kv_area *oc_kv_drain_sample(struct oc_kv_pooling *p, size_t share,
                                      struct oc_kv_offer *o) {
    OC_CHECK(o->count == 0);
    p->offers_older = false;
    for (size_t level = 0; level < OC_KV_LEVELS; level++) {
        struct oc_kv_area *a = &p->areas[level][share];

        oc_kv_area_give_up_superseded(a);
        oc_kv_pooling_update_need(p, a);
        if (next_end(p, a) == NULL) {
            oc_kv_pooling_refused(p, a);
        }
    }
    const struct oc_kv_copies urgent = next_urgent(p, &p->urgent.next);
    if (oc_kv_copies_exist(urgent)) {
        add_urgent(p, urgent, o);
        return &p->areas[OC_KV_LEVEL_POOL][o->ns->share];
    }
    struct oc_kv_area *a = next_area(p, share);
    if (a != NULL) {
        const struct oc_kv_node *end = next_end(p, a);
        const struct oc_kv_copies c = oc_kv_store_copies(p->store, end->code);

        oc_kv_offer_add(o, c, end);
        p->offers_older =
            c.entry != NULL && !is_recent(p, end) && !p->areas[OC_KV_LEVEL_SSD][share].leaves_older;
    }
    return a;
}

/* A full peer's room is its reserve, which it would refill by evicting. A bid does not say how
 * large that is, so our own stands for it. */
struct oc_kv_bid oc_kv_drain_limit_bid(const struct oc_kv_pooling *p, const struct oc_kv_area *a,
                                       struct oc_kv_bid bid) {
    if (p->offers_older) {
        uint64_t reserve = oc_kv_reserve_bytes(&p->areas[OC_KV_LEVEL_SSD][a->share]);

        bid.accepted_bytes = oc_min(bid.accepted_bytes, oc_excess(bid.room_bytes, reserve));
    }
    return bid;
}

static bool may_drain(const struct oc_kv_area *a, struct oc_kv_node *n) {
    return n != NULL && !n->surplus && (a->level == OC_KV_LEVEL_SSD || !is_held(oc_kv_block_of(n)));
}

/* Offers or passes a block of the chain with that end. False if the offer ends before it. */
static bool take_block(struct oc_kv_pooling *p, const struct oc_kv_area *a,
                       const struct oc_kv_node *n, const struct oc_kv_node *end, uint64_t bytes,
                       struct oc_kv_offer *o) {
    struct oc_kv_copies c = oc_kv_store_copies(p->store, n->code);
    struct oc_kv_area *ssd = &p->areas[OC_KV_LEVEL_SSD][a->share];

    if (c.entry != NULL && !is_recent(p, end) && !p->offers_older) {
        if (a->level == OC_KV_LEVEL_SSD) {
            return false;
        }
        c.entry = NULL; /* which stays kept */
    } else if (oc_kv_copies_readable(c) && !n->surplus) {
        if (!oc_kv_offer_takes(o, c, bytes)) {
            return false;
        }
        oc_kv_offer_add(o, c, end);
        if (c.entry != NULL) {
            ssd->recent_bytes = oc_excess(ssd->recent_bytes, oc_kv_entry_bytes(c.entry));
        }
    } else if (oc_kv_area_is_stuck(a, c)) {
        if (!p->stopping) {
            return false; /* only a stop does not wait for its disk */
        }
        ssd->unreadable_bytes += oc_kv_pool_bytes(oc_kv_copies_namespace(c));
    }
    oc_kv_copies_set_surplus(c, true);
    return true;
}

static void take_newest(struct oc_kv_pooling *p, const struct oc_kv_area *a, uint64_t bytes,
                        struct oc_kv_offer *o) {
    struct oc_kv_node *path[OC_KV_OFFER_BLOCKS];

    for (size_t work = 0; work < CLIMB_MAX && (a = next_area(p, a->share)) != NULL;) {
        struct oc_kv_node *end = next_end(p, a);
        size_t length = 0;

        for (struct oc_kv_node *n = end; may_drain(a, n) && length < CLIMB_MAX;
             n = oc_kv_area_parent(a, n)) {
            path[length++ % OC_ARRAY_LEN(path)] = n;
        }
        work += length + 1;
        for (size_t i = 1; i <= oc_min(length, OC_ARRAY_LEN(path)); i++) {
            if (!take_block(p, a, path[(length - i) % OC_ARRAY_LEN(path)], end, bytes, o)) {
                return;
            }
        }
    }
}

void oc_kv_drain_take(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t bytes,
                      struct oc_kv_offer *o) {
    o->count = 0;
    if (bytes == 0 && p->offers_older) {
        p->areas[OC_KV_LEVEL_SSD][a->share].leaves_older = true;
        return;
    }
    if (bytes == 0) {
        bytes = UINT64_MAX; /* their other holders may still promise them */
    }
    if (p->urgent.next < p->urgent.end) {
        take_urgent(p, bytes, o);
    } else {
        take_newest(p, a, bytes, o);
    }
    oc_kv_offer_set_moving(o, true);
}

void oc_kv_drain_refund(struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    if (!p->stopping || p->offers_older || p->urgent.next < p->urgent.end) {
        return; /* nothing was charged */
    }
    for (size_t i = 0; i < o->count; i++) {
        const struct oc_kv_entry *e = oc_kv_offer_copies(o, i).entry;

        if (e != NULL) {
            p->areas[OC_KV_LEVEL_SSD][e->node.share].recent_bytes += oc_kv_entry_bytes(e);
        }
    }
}

/* ---- peers ---- */

void oc_kv_failed_offers_add(struct oc_kv_failed_offers *f, bool refused, bool in_drain,
                             uint64_t now_ns) {
    if (++f->count < FAILURES_MAX) {
        return;
    }
    if (refused || !in_drain) {
        f->patience_ns = 0;
    } else if (f->patience_ns == 0) {
        f->patience_ns = now_ns + ERRORS_NS;
    }
    if (now_ns < f->patience_ns) {
        f->retry_ns = now_ns + SHORT_PAUSE_NS;
    } else {
        f->retry_ns = now_ns + PAUSE_NS;
    }
}

bool oc_kv_drain_asks_again(struct oc_kv_drain_search *s, struct oc_kv_probes round,
                            uint64_t now_ns) {
    if (round.has_bid && !round.evicts) {
        s->room_ns = now_ns;
    } else if (round.has_busy_room && now_ns - s->room_ns < BUSY_ROOM_NS) {
        return true;
    }
    s->asked += round.asked;
    if (round.has_bid) {
        s->bid_ns = now_ns;
    } else if (round.in_outage || s->asked < round.peers || round.awaits_failing ||
               (round.passed_stalled && now_ns - s->bid_ns < s->patience_ns)) {
        return true;
    }
    s->asked = 0;
    return false;
}
