/* Replace marks: which stored values may have been replaced by a write that is not durable yet.
 *
 * CLOCK holds them before such a write is acknowledged, and a start after a power loss drops the
 * values that they cover. A write that needs a new mark waits for a sync, so only a few keys get
 * marks of their own. Further ones share a mark for a range of versions.
 * The waits have a budget: in any ten seconds two of them, or 100 ms if that is more.
 * Not thread-safe. Zero is a state without marks. */
#ifndef OC_CORE_SEGLOG_MARKS_H
#define OC_CORE_SEGLOG_MARKS_H

#include <stdbool.h>
#include <stdint.h>

#include "base/span.h"

#define OC_MARKS_KEYS    32u
#define OC_MARKS_ALL     UINT64_C(1) /* as `from`: every version */
#define OC_MARKS_SECONDS 11u         /* whole seconds that cover the last ten */

/* The marks as CLOCK stores them. A value is in doubt if any of them covers it. */
struct oc_mark_set {
    uint64_t from;      /* the values from this version on; 0: no such mark */
    uint32_t expired_s; /* those that expire up to this second; 0: no such mark */
    uint32_t count;
    uint32_t keys[OC_MARKS_KEYS]; /* by oc_mark_key */
};

/* A write whose loss could bring back an older value of its key. */
struct oc_replacement {
    uint64_t version;
    uint64_t from; /* that value has at least this version */
    uint32_t key;
    uint32_t expired_s; /* not 0: that value has expired, at this second */
    bool coarse;        /* its key gets no mark of its own */
};

struct oc_marks {
    /* What the unsynced writes need. `newest` is the version of the last write that needs it, and
     * `used` says that one came in this interval. */
    struct oc_key_mark {
        uint64_t from, newest;
        uint32_t key;
        bool used;
    } keys[OC_MARKS_KEYS];
    unsigned count;
    struct oc_range_mark {
        uint64_t from, newest;
    } range, earlier_range; /* of this interval, and of those before it */
    struct {
        uint64_t newest;
        uint32_t at_s;
        bool used;
    } expiry;
    uint64_t newest;

    /* A range that no write needs. It spares them further waits until the budget is back. */
    uint64_t ahead_from;
    struct oc_mark_waits {
        uint64_t second, count, ns;
    } waits[OC_MARKS_SECONDS];
    uint64_t sync_ns; /* of the last write of CLOCK */

    struct oc_mark_set stored;  /* CLOCK had it twice when the last update ended */
    struct oc_mark_set writing; /* every write of CLOCK since the last update began has it */
    bool updating, update_is_awaited;
    /* Numbers of updates: the last that has begun, that has succeeded, and that a write needs. */
    uint64_t begun, served, asked;
    uint64_t seen, seen_ns, interval_ns;
};

/* Part of the disk format. */
uint32_t oc_mark_key(struct oc_span key);
bool oc_mark_set_is_empty(const struct oc_mark_set *set);
/* For a value with this version and expiry (0: never). */
bool oc_mark_set_covers(const struct oc_mark_set *set, uint32_t key, uint64_t version,
                        uint32_t expires_at_s);

/* True: the write can be acknowledged. False: only once `served` has reached its ticket, which is
 * the present value of `asked`. */
bool oc_marks_note(struct oc_marks *m, const struct oc_replacement *r);
/* The write may follow soon, so the next update marks it too. */
void oc_marks_expect(struct oc_marks *m, const struct oc_replacement *r);
/* Some write waits for an update. */
bool oc_marks_are_awaited(const struct oc_marks *m);
/* Until the next tick, no write waits, and the second function can replace oc_marks_note. */
bool oc_marks_cover_all(const struct oc_marks *m);
void oc_marks_keep_all(struct oc_marks *m, uint64_t version);

/* Around every write of CLOCK, whatever its purpose, so that a write waits for at most the running
 * sync and one more. True: it is an update, and must store m->writing twice. One at a time. */
bool oc_marks_begin_update(struct oc_marks *m, uint64_t now_ns);
void oc_marks_end_update(struct oc_marks *m, bool ok, uint64_t began_ns, uint64_t now_ns);

/* Gives up marks whose writes are durable. `time_s` is the time of expiry. True: update CLOCK. */
bool oc_marks_tick(struct oc_marks *m, uint64_t durable_version, uint64_t now_ns, uint32_t time_s);
/* Gives up all marks at once if every write is durable. True: update CLOCK. */
bool oc_marks_clear(struct oc_marks *m, uint64_t durable_version);
/* Keeps the marks of the last process until `version` is durable. */
void oc_marks_resume(struct oc_marks *m, const struct oc_mark_set *set, uint64_t version);

#endif
