/* Time counts only while samples arrive. If the whole process was stopped, swapped out or
 * suspended, so was the sampler, and the gap counts as one late sample. */
#include "core/stall/stall.h"

#include "base/check.h"
#include "base/minmax.h"

#define GAP_MAX_NS   (2 * OC_NS_PER_MS * OC_STALL_SAMPLE_MS)
#define SLOW_CALL_NS (100 * OC_NS_PER_MS)
#define ASLEEP_PARTS 20u /* a thread sleeps if it runs for less than one such part of the time */

static bool made_progress(const struct oc_stall_sample *last, const struct oc_stall_sample *now) {
    if (now->iteration_ns != 0) {
        return now->iteration_ns != last->iteration_ns;
    }
    return now->call_ns == 0 || now->call_ns != last->call_ns;
}

static bool is_slow(uint64_t call_ns, uint64_t now_ns) {
    return call_ns != 0 && call_ns + SLOW_CALL_NS <= now_ns;
}

static bool waits_for_device(const struct oc_stall_sample *last,
                             const struct oc_stall_sample *now) {
    /* A driver may spin while it waits. */
    if (now->call_ns != 0 && now->call_ns == last->call_ns) {
        return true;
    }
    /* An endless loop may make quick calls, and a slow disk does not explain it. */
    if (now->cpu_ns - last->cpu_ns > (now->now_ns - last->now_ns) / ASLEEP_PARTS) {
        return false;
    }
    /* It may need a lock that another thread holds during its call. */
    return now->call_ns != 0 || is_slow(now->oldest_call_ns, now->now_ns);
}

enum oc_stall_state oc_stall_step(struct oc_stall *s, const struct oc_stall_sample *sample) {
    OC_CHECK(sample->now_ns >= s->last.now_ns);
    if (made_progress(&s->last, sample)) {
        *s = (struct oc_stall){.state = OC_STALL_RUNNING, .last = *sample};
        return s->state;
    }
    uint64_t passed_ns = oc_min(sample->now_ns - s->last.now_ns, GAP_MAX_NS);

    s->stalled_ns += passed_ns;
    if (!waits_for_device(&s->last, sample)) {
        s->unexcused_ns += passed_ns;
    }
    s->last = *sample;
    bool overdue = s->unexcused_ns >= OC_STALL_NS || s->stalled_ns >= OC_STALL_DEVICE_NS;

    if (overdue && sample->iteration_ns != 0) {
        s->state = OC_STALL_STUCK;
    } else if (s->stalled_ns >= OC_STALL_NS) {
        s->state = OC_STALL_WAITING;
    }
    return s->state;
}
