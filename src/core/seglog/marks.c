/* Replace marks. A quiet second takes them out of CLOCK, but the table remembers their keys for an
 * interval, and for as long as a stream of new keys lasts. So a slow stream fills the table as a
 * burst does, and then waits only after a quiet second. The same few keys never fill it. */
#include "core/seglog/marks.h"

#include <string.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/hash.h"
#include "base/minmax.h"

#define QUIET_NS    OC_NS_PER_S /* without a replacement, before all marks are given up */
#define INTERVAL_NS (10 * OC_NS_PER_S)
/* So many close keys in a row start a stream, or extend it by the gap. So does an overflow. */
#define STREAM_KEYS   8u
#define STREAM_GAP_NS (QUIET_NS + INTERVAL_NS)
/* The mark for expired values reaches past the end of the next interval, which renews it. */
#define EXPIRY_AHEAD_S 20u
/* On a disk that takes so long for so many updates in a row, no further key gets its own mark. */
#define SLOW_NS      (100 * OC_NS_PER_MS)
#define SLOW_UPDATES 3u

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

static bool has_room(const struct oc_marks *m) {
    return m->count < OC_MARKS_KEYS && m->slow_updates < SLOW_UPDATES;
}

static struct oc_mark_stream *stream_of(struct oc_marks *m, uint64_t from) {
    return from == OC_MARKS_ALL ? &m->of_synced : &m->of_unsynced;
}

static void need_new_key(struct oc_marks *m, const struct oc_replacement *r) {
    struct oc_mark_stream *stream = stream_of(m, r->from);

    stream->arrivals++;
    if (!has_room(m)) {
        fold_keys(m, OC_MARKS_ALL + 1); /* that costs only values that were unsynced themselves */
    }
    if (has_room(m) && !r->coarse && (m->range.from == 0 || r->from < m->range.from)) {
        m->keys[m->count++] = (struct oc_key_mark){
            .from = r->from, .newest = r->version, .key = r->key, .used = true};
        if (stream->state == OC_STREAM_CROWDED) {
            widen(&m->stream_range, r->from, r->version);
        }
        return;
    }
    stream->state = OC_STREAM_CROWDED;
    stream->arrivals = STREAM_KEYS;
    /* After the next sync, the same keys will replace synced values again. */
    if (m->of_synced.state == OC_STREAM_CROWDED) {
        m->of_synced.arrivals = STREAM_KEYS;
    }
    widen(&m->range, r->from, r->version);
    if (r->from == OC_MARKS_ALL) {
        fold_keys(m, OC_MARKS_ALL);
    }
}

/* Keys that rest together tend to return together, and one wait then serves all of them. */
static void wake_keys(struct oc_marks *m) {
    for (unsigned i = 0; i < m->count; i++) {
        m->keys[i].rests = false;
    }
}

static void need_key(struct oc_marks *m, const struct oc_replacement *r) {
    for (struct oc_key_mark *k = m->keys; k < m->keys + m->count; k++) {
        if (k->key == r->key) {
            k->from = oc_min(k->from, r->from);
            k->newest = oc_max(k->newest, r->version);
            k->used = true;
            if (k->rests) {
                wake_keys(m);
            }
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
        need_key(m, r);
    }
    if (is_stored(m, r->key, OC_MARKS_ALL, 0)) {
        return true;
    }
    if (!is_stored(m, r->key, r->from, r->expired_s)) {
        m->asked = m->begun + 1;
        return false;
    }
    /* The replaced value is covered. If it is unsynced, so must be the one that it has replaced. */
    return r->from == OC_MARKS_ALL || !oc_marks_are_awaited(m);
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
        m->of_synced.arrivals = STREAM_KEYS; /* the overflow lasts */
        widen(&m->range, OC_MARKS_ALL, version);
        m->newest = oc_max(m->newest, version);
    }
}

static struct oc_mark_set needed(const struct oc_marks *m) {
    struct oc_range_mark range = m->earlier_range;

    widen(&range, m->range.from, m->range.newest);
    widen(&range, m->stream_range.from, m->stream_range.newest);
    struct oc_mark_set set = {.from = range.from};

    if (set.from != OC_MARKS_ALL) {
        set.expired_s = m->expiry.at_s;
        for (unsigned i = 0; i < m->count; i++) {
            if (!m->keys[i].rests) {
                set.keys[set.count++] = m->keys[i].key;
            }
        }
    }
    return set;
}

static bool has_changed(const struct oc_marks *m) {
    struct oc_mark_set set = needed(m);

    return memcmp(&set, &m->writing, sizeof set) != 0;
}

bool oc_marks_begin_update(struct oc_marks *m) {
    OC_CHECK(!m->updating);
    if (!oc_marks_are_awaited(m) && !has_changed(m)) {
        return false;
    }
    m->writing = needed(m);
    m->begun++;
    m->updating = true;
    m->update_is_awaited = oc_marks_are_awaited(m);
    return true;
}

void oc_marks_end_update(struct oc_marks *m, bool ok, uint64_t began_ns, uint64_t now_ns) {
    OC_CHECK(m->updating && m->served < m->begun && m->asked <= m->begun + 1);
    m->updating = false;
    if (m->update_is_awaited) {
        m->slow_updates = now_ns - began_ns >= SLOW_NS ? m->slow_updates + 1 : 0;
        m->seen_ns = now_ns; /* a client that waits is not quiet */
    }
    if (ok) {
        m->stored = m->writing;
        m->served = m->begun;
    } else {
        m->stored = (struct oc_mark_set){0};
    }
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

        if (k.used || k.newest > durable_version || stream_of(m, k.from)->state != OC_STREAM_NONE) {
            k.used = false;
            follow_sync(&k, durable_version);
            m->keys[kept++] = k;
        }
    }
    m->count = kept;
    if (m->earlier_range.newest <= durable_version) {
        m->earlier_range = m->range;
        widen(&m->earlier_range, m->stream_range.from, m->stream_range.newest);
        m->range = m->stream_range = (struct oc_range_mark){0};
    }
    if (m->expiry.used) {
        m->expiry.used = false;
        extend_expiry(m, time_s);
    } else if (m->expiry.newest <= durable_version) {
        m->expiry.at_s = 0;
    }
    if (m->asked == m->asked_before) {
        m->slow_updates = 0;
    }
    m->asked_before = m->asked;
}

/* Every write is durable. */
static void rest(struct oc_marks *m, uint64_t durable_version) {
    for (unsigned i = 0; i < m->count; i++) {
        m->keys[i].rests = true;
        follow_sync(&m->keys[i], durable_version);
    }
    m->slow_updates = 0;
    m->range = m->earlier_range = m->stream_range = (struct oc_range_mark){0};
    m->expiry.at_s = 0;
    m->expiry.used = false;
}

bool oc_marks_clear(struct oc_marks *m, uint64_t durable_version) {
    if (m->newest > durable_version) {
        return false;
    }
    m->count = 0;
    rest(m, durable_version);
    return has_changed(m);
}

/* Occasional keys make no stream: their few waits cost less than the loss of a range. */
static void tick_stream(struct oc_mark_stream *s, uint64_t now_ns) {
    if (s->arrivals > 0) {
        s->run = (unsigned)oc_min(s->run + s->arrivals, STREAM_KEYS);
        if (s->run == STREAM_KEYS) {
            s->until_ns = now_ns + STREAM_GAP_NS;
        }
        s->arrived_ns = now_ns;
        s->arrivals = 0;
    } else if (now_ns >= s->arrived_ns + QUIET_NS) {
        s->run = 0;
    }
    if (now_ns >= s->until_ns) {
        s->state = OC_STREAM_NONE;
    } else if (s->state == OC_STREAM_NONE) {
        s->state = OC_STREAM_FILLING;
    }
}

bool oc_marks_tick(struct oc_marks *m, uint64_t durable_version, uint64_t now_ns, uint32_t time_s) {
    if (m->newest != m->seen) {
        m->seen = m->newest;
        m->seen_ns = now_ns;
    }
    tick_stream(&m->of_synced, now_ns);
    tick_stream(&m->of_unsynced, now_ns);
    bool is_quiet = m->newest <= durable_version && now_ns >= m->seen_ns + QUIET_NS && !m->updating;
    bool is_due = now_ns >= m->interval_ns + INTERVAL_NS;

    if (is_quiet) {
        rest(m, durable_version);
    }
    if (is_due) {
        m->interval_ns = now_ns;
        end_interval(m, durable_version, time_s);
    }
    return (is_quiet || is_due) && has_changed(m);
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
