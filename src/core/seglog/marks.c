/* Replace marks. The keys and ranges say what the unsynced writes need, whatever CLOCK has. When
 * the budget for waits runs out, CLOCK gets a wider mark beside them. Writes are still noted under
 * that one, so it can be given up at any time. */
#include "core/seglog/marks.h"

#include <string.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/hash.h"
#include "base/minmax.h"

#define QUIET_NS    OC_NS_PER_S /* without a replacement, before the ranges are given up */
#define INTERVAL_NS (10 * OC_NS_PER_S)
/* The mark for expired values reaches past the end of the next interval, which renews it. */
#define EXPIRY_AHEAD_S 20u
#define BUDGET_WAITS   2u
#define BUDGET_NS      (100 * OC_NS_PER_MS)

uint32_t oc_mark_key(struct oc_span key) {
    return oc_crc32c(0, key.p, key.len);
}

bool oc_mark_set_is_empty(const struct oc_mark_set *set) {
    return set->from == 0 && set->expired_s == 0 && set->count == 0;
}

bool oc_mark_set_covers(const struct oc_mark_set *set, uint32_t key, uint64_t version,
                        uint32_t expires_at_s) {
    if ((set->from != 0 && version >= set->from) ||
        (expires_at_s != 0 && expires_at_s <= set->expired_s)) {
        return true;
    }
    for (uint32_t i = 0; i < set->count; i++) {
        if (set->keys[i] == key) {
            return true;
        }
    }
    return false;
}

static void widen(struct oc_range_mark *range, uint64_t from, uint64_t newest) {
    if (from != 0) {
        range->from = range->from == 0 ? from : oc_min(range->from, from);
        range->newest = oc_max(range->newest, newest);
    }
}

/* The range takes over the keys whose replaced values are from this version on. */
static void fold_keys(struct oc_marks *m, uint64_t from) {
    unsigned kept = 0;

    for (unsigned i = 0; i < m->count; i++) {
        if (m->keys[i].from >= from) {
            widen(&m->range, m->keys[i].from, m->keys[i].newest);
        } else {
            m->keys[kept++] = m->keys[i];
        }
    }
    m->count = kept;
}

static void need_new_key(struct oc_marks *m, const struct oc_replacement *r) {
    if (m->count == OC_MARKS_KEYS) {
        fold_keys(m, OC_MARKS_ALL + 1); /* that costs only values that were unsynced themselves */
    }
    if (m->count < OC_MARKS_KEYS && !r->coarse && (m->range.from == 0 || r->from < m->range.from)) {
        m->keys[m->count++] = (struct oc_key_mark){
            .from = r->from, .newest = r->version, .key = r->key, .used = true};
        return;
    }
    widen(&m->range, r->from, r->version);
    if (r->from == OC_MARKS_ALL) {
        fold_keys(m, OC_MARKS_ALL);
    }
}

void oc_marks_expect(struct oc_marks *m, const struct oc_replacement *r) {
    for (struct oc_key_mark *k = m->keys; k < m->keys + m->count; k++) {
        if (k->key == r->key) {
            k->from = oc_min(k->from, r->from);
            k->newest = oc_max(k->newest, r->version);
            k->used = true;
            return;
        }
    }
    need_new_key(m, r);
}

static void extend_expiry(struct oc_marks *m, uint32_t from_s) {
    uint64_t at_s = oc_min((uint64_t)from_s + EXPIRY_AHEAD_S, UINT32_MAX);

    m->expiry.at_s = (uint32_t)oc_max(m->expiry.at_s, at_s);
}

static void need_expiry(struct oc_marks *m, const struct oc_replacement *r) {
    m->expiry.used = true;
    m->expiry.newest = oc_max(m->expiry.newest, r->version);
    if (m->expiry.at_s < r->expired_s) {
        extend_expiry(m, r->expired_s);
    }
}

static bool is_stored(const struct oc_marks *m, uint32_t key, uint64_t from, uint32_t expired_s) {
    return oc_mark_set_covers(&m->stored, key, from, expired_s) &&
           oc_mark_set_covers(&m->writing, key, from, expired_s);
}

bool oc_marks_note(struct oc_marks *m, const struct oc_replacement *r) {
    OC_CHECK(r->from >= OC_MARKS_ALL && m->count <= OC_MARKS_KEYS);
    m->newest = oc_max(m->newest, r->version);
    if (r->expired_s != 0) {
        need_expiry(m, r);
    } else {
        oc_marks_expect(m, r);
    }
    if (is_stored(m, r->key, OC_MARKS_ALL, 0)) {
        return true;
    }
    if (is_stored(m, r->key, r->from, r->expired_s)) {
        /* If the replaced value is unsynced, the one that it has replaced must be covered too. */
        return r->from == OC_MARKS_ALL || !oc_marks_are_awaited(m);
    }
    if (m->updating && oc_mark_set_covers(&m->writing, r->key, r->from, r->expired_s)) {
        m->asked = oc_max(m->asked, m->begun);
        m->update_is_awaited = true;
    } else {
        m->asked = m->begun + 1;
    }
    return false;
}

bool oc_marks_are_awaited(const struct oc_marks *m) {
    return m->asked > m->served;
}

bool oc_marks_cover_all(const struct oc_marks *m) {
    return m->range.from == OC_MARKS_ALL && m->stored.from == OC_MARKS_ALL &&
           m->writing.from == OC_MARKS_ALL;
}

void oc_marks_keep_all(struct oc_marks *m, uint64_t version) {
    if (m->range.from == OC_MARKS_ALL && version != 0) {
        widen(&m->range, OC_MARKS_ALL, version);
        m->newest = oc_max(m->newest, version);
    }
}

static struct oc_mark_set needed(const struct oc_marks *m) {
    struct oc_range_mark range = m->earlier_range;

    widen(&range, m->range.from, m->range.newest);
    widen(&range, m->ahead_from, 0);
    struct oc_mark_set set = {.from = range.from};

    if (set.from != OC_MARKS_ALL) {
        set.expired_s = m->expiry.at_s;
        for (unsigned i = 0; i < m->count; i++) {
            set.keys[set.count++] = m->keys[i].key;
        }
    }
    return set;
}

static bool needs_other_than(const struct oc_marks *m, const struct oc_mark_set *other) {
    struct oc_mark_set set = needed(m);

    return memcmp(&set, other, sizeof set) != 0;
}

/* If each takes as long as the last write of CLOCK. */
static uint64_t waits_left(const struct oc_marks *m, uint64_t now_ns) {
    uint64_t count = 0, spent_ns = 0;

    for (const struct oc_mark_waits *w = m->waits; w < m->waits + OC_MARKS_SECONDS; w++) {
        if (w->second + OC_MARKS_SECONDS > now_ns / OC_NS_PER_S) {
            count += w->count;
            spent_ns += w->ns;
        }
    }
    return oc_max(oc_excess(BUDGET_WAITS, count),
                  oc_excess(BUDGET_NS, spent_ns) / oc_max(m->sync_ns, 1));
}

/* No write may wait after the last wait, so that one marks all values. The one before it marks the
 * unsynced values if those are being replaced, which may spare the synced ones. */
static void mark_ahead(struct oc_marks *m, uint64_t left) {
    struct oc_range_mark ahead = {.from = m->ahead_from};

    /* After oc_marks_clear, no write needs a mark. */
    if (left <= 1 && needs_other_than(m, &(struct oc_mark_set){0})) {
        ahead.from = OC_MARKS_ALL;
    }
    for (unsigned i = 0; i < m->count && left == 2; i++) {
        if (m->keys[i].from != OC_MARKS_ALL) {
            widen(&ahead, m->keys[i].from, 0);
        }
    }
    m->ahead_from = ahead.from;
}

bool oc_marks_begin_update(struct oc_marks *m, uint64_t now_ns) {
    OC_CHECK(!m->updating);
    m->update_is_awaited = oc_marks_are_awaited(m);
    if (m->update_is_awaited) {
        mark_ahead(m, waits_left(m, now_ns));
    } else if (!needs_other_than(m, &m->writing)) {
        return false;
    }
    m->writing = needed(m);
    m->begun++;
    m->updating = true;
    return true;
}

void oc_marks_end_update(struct oc_marks *m, bool ok, uint64_t began_ns, uint64_t now_ns) {
    struct oc_mark_waits *w = &m->waits[now_ns / OC_NS_PER_S % OC_MARKS_SECONDS];

    OC_CHECK(m->served <= m->begun && m->asked <= m->begun + 1);
    m->sync_ns = now_ns - began_ns;
    if (w->second != now_ns / OC_NS_PER_S) {
        *w = (struct oc_mark_waits){.second = now_ns / OC_NS_PER_S};
    }
    if (oc_marks_are_awaited(m)) {
        w->ns += m->sync_ns;
    }
    if (m->update_is_awaited) {
        w->count++;
        m->seen_ns = now_ns; /* a client that waits is not quiet */
    }
    if (m->updating && ok) {
        m->stored = m->writing;
        m->served = m->begun;
    } else if (m->updating) {
        m->stored = (struct oc_mark_set){0};
    }
    m->updating = false;
}

/* Keeps a later fold of the key from costing values that have been synced since. */
static void follow_sync(struct oc_key_mark *k, uint64_t durable_version) {
    if (k->from != OC_MARKS_ALL && k->from <= durable_version) {
        k->from = k->newest <= durable_version ? durable_version + 1 : OC_MARKS_ALL;
    }
}

static void end_interval(struct oc_marks *m, uint64_t durable_version, uint32_t time_s) {
    unsigned kept = 0;

    for (unsigned i = 0; i < m->count; i++) {
        struct oc_key_mark k = m->keys[i];

        if (k.used || k.newest > durable_version) {
            k.used = false;
            follow_sync(&k, durable_version);
            m->keys[kept++] = k;
        }
    }
    m->count = kept;
    if (m->earlier_range.newest <= durable_version) {
        m->earlier_range = m->range;
        m->range = (struct oc_range_mark){0};
    }
    if (m->expiry.used) {
        m->expiry.used = false;
        extend_expiry(m, time_s);
    } else if (m->expiry.newest <= durable_version) {
        m->expiry.at_s = 0;
    }
}

bool oc_marks_clear(struct oc_marks *m, uint64_t durable_version) {
    if (m->newest > durable_version) {
        return false;
    }
    m->count = 0;
    m->range = m->earlier_range = (struct oc_range_mark){0};
    m->expiry.at_s = 0;
    m->ahead_from = 0;
    return needs_other_than(m, &m->writing);
}

bool oc_marks_tick(struct oc_marks *m, uint64_t durable_version, uint64_t now_ns, uint32_t time_s) {
    struct oc_mark_set before = needed(m);

    if (m->newest != m->seen) {
        m->seen = m->newest;
        m->seen_ns = now_ns;
    }
    /* A narrower mark leads to further waits. */
    if (!m->updating && !oc_marks_are_awaited(m) && waits_left(m, now_ns) >= BUDGET_WAITS) {
        m->ahead_from = 0;
        if (m->newest <= durable_version && now_ns >= m->seen_ns + QUIET_NS) {
            m->range = m->earlier_range = (struct oc_range_mark){0};
        }
    }
    if (now_ns >= m->interval_ns + INTERVAL_NS) {
        m->interval_ns = now_ns;
        end_interval(m, durable_version, time_s);
    }
    return needs_other_than(m, &before) && needs_other_than(m, &m->writing);
}

void oc_marks_resume(struct oc_marks *m, const struct oc_mark_set *set, uint64_t version) {
    OC_CHECK(set->count <= OC_MARKS_KEYS);
    *m = (struct oc_marks){.count = set->count,
                           .earlier_range = {.from = set->from, .newest = version},
                           .expiry = {.newest = version, .at_s = set->expired_s},
                           .newest = version};
    for (unsigned i = 0; i < set->count; i++) {
        m->keys[i] =
            (struct oc_key_mark){.from = OC_MARKS_ALL, .newest = version, .key = set->keys[i]};
    }
    m->writing = needed(m);
}
