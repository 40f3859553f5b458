/* Admission of stamped writes. It is decided under append_mu, so for each key the order of stamps
 * is the order of the log, and recovery needs no stamps.
 *
 * A write must beat the index and every write of its key in flight, because any of those may still
 * fail. For the same reason a refusal counts only once the index confirms it (objects_write.c). */
#include <string.h>

#include "base/plant.h"
#include "store/objects/store.h"

#define GUARD_BYTES_MIN (UINT64_C(256) << 10)
#define GUARD_BYTES_MAX (UINT64_C(16) << 20)
#define GUARD_SHARE     32u /* of index_bytes */
#define GUARD_NS        (OC_GUARD_S * OC_NS_PER_S)

static_assert(OC_OBJECT_MISSING == OC_MARKER_MAX, "a kind is stored as the record's marker");
static_assert(OC_AGE_SAMPLES > OC_GUARD_S + 1, "the ring holds all samples that are not old yet");

/* ---- the guard against late copies ---- */

int oc_admit_init(struct oc_objects *s) {
    uint64_t bytes = s->cfg.index_bytes / GUARD_SHARE;

    if (s->cfg.index_bytes == 0 || bytes > GUARD_BYTES_MAX) {
        bytes = GUARD_BYTES_MAX;
    }
    bytes = bytes < GUARD_BYTES_MIN ? GUARD_BYTES_MIN : bytes;
    for (unsigned i = 0; s->cfg.stamped && i < s->shard_count; i++) {
        s->shards[i].guard = oc_guard_new((size_t)(bytes / s->shard_count));
        if (s->shards[i].guard == NULL) {
            return OC_E_EXHAUSTED;
        }
    }
    return 0;
}

void oc_admit_start(struct oc_objects *s) {
    uint64_t wall_ns = oc_clock_now(s->cfg.clock).wall_ns;
    uint64_t old = wall_ns > GUARD_NS ? oc_hlc_at(wall_ns - GUARD_NS) : 0;
    uint64_t newest = oc_objects_newest_version(s);

    for (size_t i = 0; i < OC_ARRAY_LEN(s->stamp_ceilings); i++) {
        s->stamp_ceilings[i] = oc_objects_newest_stamp(s);
    }
    /* Only the wall clock tells the age of what earlier processes wrote. */
    atomic_store(&s->ages.old_through, old < newest ? old : newest);
    oc_admit_tick(s);
}

void oc_admit_tick(struct oc_objects *s) {
    struct oc_ages *a = &s->ages;
    uint64_t now_ns = oc_clock_now(s->cfg.clock).mono_ns;

    if (!s->cfg.stamped) {
        return;
    }
    while (a->used < a->taken && now_ns >= a->samples[a->used % OC_AGE_SAMPLES].at_ns + GUARD_NS) {
        atomic_store(&a->old_through, a->samples[a->used++ % OC_AGE_SAMPLES].seq);
    }
    if (a->taken == 0 ||
        now_ns >= a->samples[(a->taken - 1) % OC_AGE_SAMPLES].at_ns + OC_NS_PER_S) {
        size_t i = a->taken++ % OC_AGE_SAMPLES;

        a->samples[i].seq = oc_objects_newest_version(s);
        a->samples[i].at_ns = oc_clock_now(s->cfg.clock).mono_ns; /* after the wait for that */
    }
}

static uint32_t mono_s(struct oc_objects *s) {
    return (uint32_t)(oc_clock_now(s->cfg.clock).mono_ns / OC_NS_PER_S);
}

void oc_admit_remember(struct oc_objects *s, struct oc_span key, const struct oc_entry *e) {
    if (s->cfg.stamped && e->version > oc_n_get(&s->ages.old_through)) {
        uint64_t hash = oc_hash_key(key);

        oc_guard_note(oc_shard_at(s, hash)->guard, hash, oc_entry_stamp(e), e->version, mono_s(s));
    }
}

/* ---- the rule ---- */

static bool refuses(struct oc_objects *s, const struct oc_entry *e, const struct oc_write *w) {
    if (e->version <= w->ignore_through) {
        return false;
    }
    if (w->stamp != oc_entry_stamp(e)) {
        return w->stamp < oc_entry_stamp(e);
    }
    bool lacks_value = e->marker == OC_OBJECT_MISSING || (e->flags & OC_ENTRY_LOST) != 0 ||
                       oc_objects_below_floor(s, e->version);
    return !lacks_value || w->kind == OC_OBJECT_MISSING;
}

bool oc_admit_refused(struct oc_objects *s, const struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);
    struct oc_entry e;
    bool refused = false;

    pthread_mutex_lock(&shard->mu);
    if (oc_index_find(shard->index, w->key, &e) && (e.flags & OC_ENTRY_TOMBSTONE) == 0) {
        refused = refuses(s, &e, w);
    } else if (shard->guard != NULL) {
        refused = w->stamp < oc_guard_stamp(shard->guard, w->hash, w->ignore_through, mono_s(s));
    }
    pthread_mutex_unlock(&shard->mu);
    return refused;
}

/* ---- writes in flight ---- */

/* Chains the batch's appended writes before `end` by hash. Done on demand and under append_mu, so
 * that batches that nobody asks about cost nothing. */
static void chain(struct oc_batch *b, const struct oc_list *end) {
    if (b->chained == NULL) {
        memset(b->chains, 0, sizeof b->chains);
        b->chained = &b->writes;
    }
    while (b->chained->next != end) {
        b->chained = b->chained->next;
        struct oc_write *w = OC_CONTAINER(b->chained, struct oc_write, link);

        if (w->seq != 0) {
            w->next_chained = b->chains[w->hash % OC_BATCH_CHAINS];
            b->chains[w->hash % OC_BATCH_CHAINS] = w;
        }
    }
}

static bool is_same_key(const struct oc_write *a, const struct oc_write *b) {
    return a->hash == b->hash && oc_span_equal(a->key, b->key);
}

/* The sequence number of the newest put in flight of w's key; with `refusing`, of one that refuses
 * `w`. 0: none. A batch keeps its writes until it has landed. */
static uint64_t newest_in_flight(struct oc_objects *s, struct oc_batch *own, struct oc_write *w,
                                 bool refusing) {
    uint64_t newest = 0;

    pthread_mutex_lock(&s->log.flight_mu);
    oc_list_each (l, &s->log.flights) {
        struct oc_batch *b = OC_CONTAINER(l, struct oc_batch, flight.link);

        if (!oc_flight_may_put(&b->flight, w->hash)) {
            continue;
        }
        chain(b, b == own ? &w->link : &b->writes);
        for (const struct oc_write *o = b->chains[w->hash % OC_BATCH_CHAINS]; o != NULL;
             o = o->next_chained) {
            struct oc_entry e = {
                .version = o->seq, .stamp = o->version, .marker = (uint8_t)o->kind};

            if (!o->is_delete && is_same_key(o, w) && (!refusing || refuses(s, &e, w))) {
                newest = o->seq;
                break;
            }
        }
    }
    pthread_mutex_unlock(&s->log.flight_mu);
    return newest;
}

uint64_t oc_admit_in_flight(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    return newest_in_flight(s, b, w, false);
}

/* ---- conditions ---- */

static bool wants_absence(const struct oc_write *w) {
    return w->condition == OC_WRITE_IF_VERSION && oc_is_absence(w->if_version);
}

static bool holds(struct oc_objects *s, const struct oc_write *w, bool there,
                  const struct oc_entry *e) {
    struct oc_object obj;
    bool present = oc_objects_found(s, there, e, &obj) == 0 && obj.seq > w->ignore_through;

    return w->condition == OC_WRITE_IF_ABSENT || wants_absence(w)
               ? !present
               : present && (w->condition == OC_WRITE_IF_PRESENT || obj.version == w->if_version);
}

/* A write in flight may still fail, so it and the index must give the same answer. */
int oc_admit_condition(struct oc_objects *s, struct oc_batch *own, struct oc_write *w) {
    struct oc_shard *shard = oc_shard_at(s, w->hash);
    uint64_t newest[2] = {0, 0}; /* of the writes in flight, by their answer */
    struct oc_entry e;

    pthread_mutex_lock(&s->log.flight_mu);
    oc_list_each (l, &s->log.flights) {
        struct oc_batch *b = OC_CONTAINER(l, struct oc_batch, flight.link);

        if (!b->deletes && !oc_flight_may_put(&b->flight, w->hash)) {
            continue;
        }
        chain(b, b == own ? &w->link : &b->writes);
        for (const struct oc_write *o = b->chains[w->hash % OC_BATCH_CHAINS]; o != NULL;
             o = o->next_chained) {
            if (is_same_key(o, w)) {
                e = (struct oc_entry){.version = o->seq,
                                      .stamp = o->version,
                                      .marker = (uint8_t)o->kind,
                                      .expires_at_s = o->expires_at_s,
                                      .expiry_detail = o->expiry_detail};
                uint64_t *slot = &newest[holds(s, w, !o->is_delete, &e)];

                *slot = o->seq > *slot ? o->seq : *slot;
            }
        }
    }
    pthread_mutex_unlock(&s->log.flight_mu);
    /* In this order: a write is in the index before it leaves the flights. */
    pthread_mutex_lock(&shard->mu);
    bool there = oc_index_find(shard->index, w->key, &e);
    bool interrupted = wants_absence(w) && oc_absent_key_name(s, shard, w->hash) != w->if_version;
    pthread_mutex_unlock(&shard->mu);
    bool met = !interrupted && holds(s, w, there, &e);

    w->beaten_by = newest[!met];
    return w->beaten_by != 0 ? OC_AGAIN : met ? 0 : OC_E_PRECONDITION;
}

/* ---- stamps ---- */

static uint64_t *ceiling_of(struct oc_objects *s, const struct oc_write *w) {
    return &s->stamp_ceilings[w->hash % OC_ARRAY_LEN(s->stamp_ceilings)];
}

void oc_admit_appended(struct oc_objects *s, const struct oc_write *w) {
    if (s->cfg.stamped && w->version > *ceiling_of(s, w)) {
        *ceiling_of(s, w) = w->version;
    }
}

bool oc_admit(struct oc_objects *s, struct oc_batch *b, struct oc_write *w) {
    /* Most stamps are new, and need no lookup. */
    if (s->cfg.stamped && w->stamp > *ceiling_of(s, w)) {
        w->beaten_by = 0;
        return true;
    }
    /* In this order: a write is in the index before it leaves the flights. */
    w->beaten_by = OC_PLANT(ADMIT_PAST_FLIGHT) ? 0 : newest_in_flight(s, b, w, true);
    return w->beaten_by == 0 && !oc_admit_refused(s, w);
}
