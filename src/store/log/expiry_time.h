/* The time that expiry goes by (I23). It is the wall clock, and never the time of versions, which
 * run ahead of it after a crash. Any thread. */
#ifndef OC_STORE_EXPIRY_TIME_H
#define OC_STORE_EXPIRY_TIME_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>

#include "base/clock.h"
#include "core/seglog/steps.h"

struct oc_seglog;

struct oc_expiry_time {
    _Atomic int64_t ahead_us;    /* the least time, relative to a slowed monotonic clock */
    _Atomic uint64_t durable_us; /* the time as CLOCK has it */
    _Atomic uint64_t unsaved_us; /* the size of the steps that CLOCK does not have yet */
    _Atomic uint64_t corrections;
    uint64_t doubt_us;       /* the start's, see oc_time_is_in_doubt; 0: no value is */
    struct oc_steps steps;   /* under clock_mu */
    struct oc_wobble wobble; /* oc_time_correct's */
    int64_t seen_ahead_us;   /* likewise */
    /* Their copy for readers. It changes together with the time, under `mu`, a leaf, and while
     * `changes` is odd. */
    pthread_mutex_t mu;
    _Atomic uint64_t changes, newest_through;
    _Atomic uint64_t through[OC_STEPS_MAX];
    _Atomic uint32_t shift_s[OC_STEPS_MAX];
};

uint64_t oc_time_us(struct oc_seglog *log, const struct oc_now *now);
uint32_t oc_time_s(struct oc_seglog *log, const struct oc_now *now);
/* The part of it that every later start will know too. */
uint32_t oc_time_durable_s(struct oc_seglog *log);

/* When the value with this version and stored expiry expires by the present clock; 0: never. */
uint32_t oc_time_expiry_s(struct oc_seglog *log, uint64_t version, uint32_t at_s);
/* The stored expiries that mean `at_s` by the present clock. Returns their number. */
unsigned oc_time_stored_s(struct oc_seglog *log, uint32_t at_s, uint64_t ret[OC_STEPS_MAX + 1]);
/* For an `at_s` other than 0. */
bool oc_time_has_expired(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t detail);
/* Whether it has expired for every later start too. Only then may it leave the index. */
bool oc_time_has_expired_durably(struct oc_seglog *log, uint64_t version, uint32_t at_s);

/* clock_mu held: continue with what CLOCK has. The last process ended between the time that it
 * saved and `latest_s`. */
void oc_time_resume(struct oc_seglog *log, uint64_t saved_us, uint64_t latest_s,
                    const struct oc_steps *steps);
/* These two are for a start, before oc_time_correct. True: the last process may have seen this
 * value expire, and the clock is behind. The start must remove it, or else skip the time to where
 * all such values have expired, which shortens every other TTL by as much. */
bool oc_time_is_in_doubt(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t detail);
void oc_time_skip_doubt(struct oc_seglog *log);
/* Follows a wall clock that has stepped back. By one thread at a time. BLOCKS. */
void oc_time_correct(struct oc_seglog *log);

#endif
