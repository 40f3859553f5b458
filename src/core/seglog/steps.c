/* The table of the wall clock's steps back. */
#include "core/seglog/steps.h"

#include "base/check.h"
#include "base/clock.h"
#include "base/minmax.h"

#define WOBBLE_NS (60 * OC_NS_PER_S)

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

static bool is_recent(uint64_t step_ns, uint64_t now_ns) {
    return step_ns != 0 && now_ns - step_ns <= WOBBLE_NS;
}

static void note_steps(struct oc_wobble *w, struct oc_time_reading now) {
    uint64_t expected_us = w->time_us + oc_excess(now.mono_ns, w->mono_ns) / OC_NS_PER_US;
    bool behind = now.lag_us > OC_STEP_SMALL_US;

    if (w->time_us != 0 && now.time_us > expected_us + OC_STEP_SMALL_US) {
        w->forward_ns = now.mono_ns;
    }
    if (behind && (!w->behind || now.was_level)) {
        w->back_ns = now.mono_ns;
    }
    if (is_recent(w->back_ns, now.mono_ns) && is_recent(w->forward_ns, now.mono_ns)) {
        w->wobbles = true;
    }
    w->mono_ns = now.mono_ns;
    w->time_us = now.time_us;
    w->behind = behind;
}

bool oc_wobble_follows(struct oc_wobble *w, struct oc_time_reading now) {
    OC_CHECK(now.lag_us <= now.time_us);
    note_steps(w, now);
    bool may_return =
        w->wobbles && now.lag_us <= WOBBLE_NS / OC_NS_PER_US && is_recent(w->back_ns, now.mono_ns);

    if (!w->behind || may_return) {
        return false;
    }
    w->time_us -= now.lag_us;
    w->behind = false;
    return true;
}
