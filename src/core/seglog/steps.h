/* The steps back that the wall clock has made. A value that was written before a step has its
 * expiry moved back by as much, so it keeps the time that it had left. Zero is no step. */
#ifndef OC_CORE_SEGLOG_STEPS_H
#define OC_CORE_SEGLOG_STEPS_H

#include <stdbool.h>
#include <stdint.h>

#define OC_STEPS_MAX     8u
#define OC_STEP_EVERY    UINT32_MAX /* as `shift_s`: every expiry lies in the past */
#define OC_STEP_SMALL_US 500000u /* the largest step back that is made up for, which takes 50 s */

/* Part of the disk format. */
struct oc_steps {
    uint64_t through[OC_STEPS_MAX]; /* the newest version before the step; ascending */
    uint32_t shift_s[OC_STEPS_MAX]; /* of that step and all later ones together */
    uint32_t count;
    uint32_t zero;
};

/* In a full table, an old step is merged into the next one. The values between the two then expire
 * early by its size. */
void oc_steps_add(struct oc_steps *steps, uint64_t through, uint32_t shift_s);

/* A clock *wobbles* once it has stepped both ways within a minute. Each step forward shortens the
 * TTLs, so they would lose the clock's error every time that a step back is followed. Zero is a
 * clock that has not been read. */
struct oc_wobble {
    uint64_t mono_ns, time_us;    /* of the last reading */
    uint64_t back_ns, forward_ns; /* the last steps, by the monotonic clock; 0: none */
    bool behind;                  /* ever since back_ns */
    bool wobbles;
};

/* The time of expiry keeps the wall clock's highest value, so it also shows the steps that came and
 * went between two readings. */
struct oc_time_reading {
    uint64_t mono_ns, time_us;
    uint64_t lag_us; /* of the wall clock behind that time */
    bool was_level;  /* the wall clock has reached that time since the last reading */
};

/* True: follow the wall clock back now. One that wobbles first gets a minute to return, unless it
 * is more than a minute behind. */
bool oc_wobble_follows(struct oc_wobble *w, struct oc_time_reading now);

/* The result is never 0, which would mean "never". */
static inline uint32_t oc_step_expiry_s(uint32_t at_s, uint32_t shift_s) {
    return at_s > shift_s ? at_s - shift_s : 1;
}

#endif
