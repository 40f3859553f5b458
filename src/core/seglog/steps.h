/* The steps back that the wall clock has made. A value that was written before a step has its
 * expiry moved back by as much, so it keeps the time that it had left. Zero is no step. */
#ifndef OC_CORE_SEGLOG_STEPS_H
#define OC_CORE_SEGLOG_STEPS_H

#include <stdint.h>

#define OC_STEPS_MAX  8u
#define OC_STEP_EVERY UINT32_MAX /* as `shift_s`: every expiry lies in the past */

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

/* The result is never 0, which would mean "never". */
static inline uint32_t oc_step_expiry_s(uint32_t at_s, uint32_t shift_s) {
    return at_s > shift_s ? at_s - shift_s : 1;
}

#endif
