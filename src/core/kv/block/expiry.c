/* A time follows the other variable parts of its block or entry. A pass over all of them finds the
 * expired ones, and the time at which the next pass is due. */
#include "core/kv/block/expiry.h"

#include "base/minmax.h"
#include "core/kv/block/private.h"

#define EARLY_PART   64u
#define STEP_NODES   8192u
#define REMOVAL_COST 8u
#define PASS_PAUSE_S 5u /* at most, between two passes */
/* A block that a query has promised stays so much longer, since its load is about to follow. */
#define LEASE_GRACE_S 5u
/* In 2096. It leaves the time ten years to run after a wall clock that was far ahead. */
#define WALL_S_MAX 4000000000u
/* A wall clock that is no further behind the last process's time counts as correct. */
#define SKEW_S 60u

uint32_t oc_kv_store_max_age_s(const struct oc_kv_store *s) {
    return s->expiry.max_age_s;
}

void oc_kv_store_set_time(struct oc_kv_store *s, struct oc_now now) {
    uint64_t wall_ns = oc_min(now.wall_ns, WALL_S_MAX * OC_NS_PER_S);

    s->expiry.base_ns = oc_max(s->expiry.base_ns, oc_excess(wall_ns, now.mono_ns));
    uint64_t now_s = (s->expiry.base_ns + now.mono_ns) / OC_NS_PER_S;
    s->expiry.now_s = (uint32_t)oc_max(oc_min(now_s, UINT32_MAX), OC_KV_LONG_AGO_S + 1);
    s->expiry.wall_s = (uint32_t)(wall_ns / OC_NS_PER_S);
}

struct oc_kv_store_clock oc_kv_store_read_clock(const struct oc_kv_store *s) {
    return (struct oc_kv_store_clock){s->expiry.now_s, s->expiry.wall_s};
}

void oc_kv_store_resume_time(struct oc_kv_store *s, struct oc_kv_store_clock last) {
    uint64_t time_s = last.time_s;

    /* A wall clock that is still behind may at least show how long the downtime was. */
    if (s->expiry.wall_s + SKEW_S < last.time_s) {
        time_s = oc_min(time_s + oc_excess(s->expiry.wall_s, last.wall_s), UINT32_MAX);
    }
    if (time_s > s->expiry.now_s) {
        s->expiry.base_ns += (time_s - s->expiry.now_s) * OC_NS_PER_S;
        s->expiry.now_s = (uint32_t)time_s;
    }
}

uint32_t oc_kv_store_time_s(const struct oc_kv_store *s) {
    return s->expiry.now_s;
}

static uint32_t age_of(const struct oc_kv_store *s, uint32_t used_s) {
    return used_s == OC_KV_LONG_AGO_S ? UINT32_MAX : (uint32_t)oc_excess(s->expiry.now_s, used_s);
}

bool oc_kv_store_has_expired(const struct oc_kv_store *s, uint32_t used_s) {
    uint32_t max_age_s = s->expiry.max_age_s;

    return max_age_s > 0 && age_of(s, used_s) > max_age_s - max_age_s / EARLY_PART;
}

/* ---- times ---- */

static size_t time_offset(const struct oc_kv_block *b) {
    size_t slots = b->ns->slot_count;

    return slots * sizeof *b->crcs + b->hash_len + (slots > 1 ? slots : 0);
}

uint32_t oc_kv_block_used_s(const struct oc_kv_block *b) {
    return b->ns->store->expiry.max_age_s > 0 ? oc_load32((const uint8_t *)b->crcs + time_offset(b))
                                              : 0;
}

uint32_t oc_kv_entry_used_s(const struct oc_kv_entry *e) {
    return e->ns->store->expiry.max_age_s > 0 ? oc_load32(e->hash + e->hash_len) : 0;
}

static void store_time(struct oc_kv_store *s, uint8_t *at, uint32_t used_s) {
    used_s = (uint32_t)oc_max(oc_min(used_s, s->expiry.now_s), OC_KV_LONG_AGO_S);
    oc_store32(at, used_s);
    if (s->expiry.oldest_s == 0 || used_s < s->expiry.oldest_s) {
        s->expiry.oldest_s = used_s;
    }
}

void oc_kv_block_set_used_s(struct oc_kv_block *b, uint32_t used_s) {
    if (b->ns->store->expiry.max_age_s > 0) {
        store_time(b->ns->store, (uint8_t *)b->crcs + time_offset(b), used_s);
    }
}

void oc_kv_entry_set_used_s(struct oc_kv_entry *e, uint32_t used_s) {
    if (e->ns->store->expiry.max_age_s == 0) {
        return;
    }
    uint32_t before_s = oc_kv_entry_used_s(e);
    store_time(e->ns->store, e->hash + e->hash_len, used_s);
    if (e->group != NULL && oc_kv_entry_used_s(e) != before_s) {
        e->group->has_new_uses = true;
    }
}

void oc_kv_block_note_use(struct oc_kv_block *b) {
    const struct oc_kv_store *s = b->ns->store;

    if (s->expiry.max_age_s == 0 || oc_kv_block_used_s(b) == s->expiry.now_s) {
        return;
    }
    oc_kv_block_set_used_s(b, s->expiry.now_s);
    if (b->node.backed) {
        oc_kv_entry_set_used_s(oc_kv_entry_find_code(s, b->node.code), s->expiry.now_s);
    }
}

void oc_kv_copies_share_time(struct oc_kv_block *b, struct oc_kv_entry *e) {
    uint32_t used_s = (uint32_t)oc_max(oc_kv_block_used_s(b), oc_kv_entry_used_s(e));

    oc_kv_block_set_used_s(b, used_s);
    oc_kv_entry_set_used_s(e, used_s);
}

uint32_t oc_kv_block_idle_s(const struct oc_kv_block *b) {
    return age_of(b->ns->store, oc_kv_block_used_s(b));
}

void oc_kv_block_set_idle_s(struct oc_kv_block *b, uint32_t idle_s) {
    oc_kv_block_set_used_s(b, (uint32_t)oc_excess(b->ns->store->expiry.now_s, idle_s));
}

/* ---- the pass ---- */

/* These two return the work that they have done. Storing a time again notes it for the next pass.
 */
static size_t visit_block(struct oc_kv_store *s, struct oc_kv_block *b) {
    uint32_t used_s = oc_kv_block_used_s(b);
    bool is_promised = b->leases > 0 && age_of(s, used_s) <= s->expiry.max_age_s + LEASE_GRACE_S;

    if (b->state == OC_KV_PRIVATE || is_promised || !oc_kv_store_has_expired(s, used_s)) {
        oc_kv_block_set_used_s(b, used_s);
        return 1;
    }
    if (!b->node.backed) {
        s->stats.expired++;
    }
    oc_kv_block_remove(b, OC_KV_REMOVE_EXPIRED);
    return REMOVAL_COST;
}

static size_t visit_entry(struct oc_kv_store *s, struct oc_kv_entry *e) {
    if (!oc_kv_store_has_expired(s, oc_kv_entry_used_s(e))) {
        oc_kv_entry_set_used_s(e, oc_kv_entry_used_s(e));
        return 1;
    }
    if (oc_kv_store_find_code(s, e->node.code) == NULL) {
        s->stats.expired++;
    }
    oc_kv_entry_remove(s, e);
    return REMOVAL_COST;
}

static bool is_pass_due(const struct oc_kv_store *s) {
    uint32_t pause_s = (uint32_t)oc_min(s->expiry.max_age_s / EARLY_PART + 1, PASS_PAUSE_S);

    return s->expiry.oldest_s != 0 && age_of(s, s->expiry.oldest_s) > s->expiry.max_age_s &&
           s->expiry.now_s - s->expiry.pass_s >= pause_s;
}

bool oc_kv_store_expire_idle(struct oc_kv_store *s) {
    struct oc_kv_scan *scan = &s->expiry.scan;

    if (!s->expiry.is_scanning && s->expiry.max_age_s > 0 && is_pass_due(s)) {
        s->expiry.is_scanning = true;
        s->expiry.oldest_s = 0;
        s->expiry.pass_s = s->expiry.now_s;
        oc_kv_scan_begin(s, scan);
        scan->internal = true;
    }
    for (size_t work = 0; s->expiry.is_scanning && work < STEP_NODES;) {
        struct oc_kv_block *b = oc_kv_scan_block(s, scan);
        struct oc_kv_entry *e = b == NULL ? oc_kv_scan_entry(s, scan) : NULL;

        if (b != NULL) {
            work += visit_block(s, b);
        } else if (e != NULL) {
            work += visit_entry(s, e);
        } else {
            oc_kv_scan_end(scan);
            s->expiry.is_scanning = false;
        }
    }
    return s->expiry.is_scanning;
}
