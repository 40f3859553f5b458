/* The table of the wall clock's steps back. */
#include "core/seglog/steps.h"

#include "base/check.h"
#include "base/minmax.h"

/* A merge costs the values after step `i` its size, which matters less the older they are. */
static double merge_cost(const struct oc_steps *steps, unsigned i, uint64_t newest) {
    return (double)(steps->shift_s[i] - steps->shift_s[i + 1]) /
           (double)(newest - steps->through[i + 1]);
}

static void merge_cheapest(struct oc_steps *steps, uint64_t newest) {
    unsigned best = 0;

    for (unsigned i = 1; i + 1 < steps->count; i++) {
        if (merge_cost(steps, i, newest) < merge_cost(steps, best, newest)) {
            best = i;
        }
    }
    steps->through[best] = steps->through[best + 1];
    steps->count--;
    for (unsigned i = best + 1; i < steps->count; i++) {
        steps->through[i] = steps->through[i + 1];
        steps->shift_s[i] = steps->shift_s[i + 1];
    }
}

void oc_steps_add(struct oc_steps *steps, uint64_t through, uint32_t shift_s) {
    OC_CHECK(steps->count <= OC_STEPS_MAX);
    if (steps->count == 0 || through > steps->through[steps->count - 1]) {
        if (steps->count == OC_STEPS_MAX) {
            merge_cheapest(steps, through);
        }
        steps->through[steps->count] = through;
        steps->shift_s[steps->count++] = 0;
    }
    for (unsigned i = 0; i < steps->count; i++) {
        steps->shift_s[i] = (uint32_t)oc_min((uint64_t)steps->shift_s[i] + shift_s, OC_STEP_EVERY);
    }
}
