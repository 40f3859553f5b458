/* A ping takes two round trips: one to connect, and one for the peer's process to answer. */
#include "core/kv/ticket/pulse.h"

#include "base/clock.h"
#include "base/plant.h"

/* Pings at this interval follow the round trip of a busy peer, and find a stalled one again. */
#define CALM_TICKS 10u
/* Fewer lost pings than these happen on any link. */
#define CONGESTED_PINGS 2u

/* Far away, the pings of the first half of the stall time must still be able to return. */
static uint64_t patience_ticks(const struct oc_pulse *p, const struct oc_pulse_limits *limits) {
    uint64_t far_ms = limits->stall_ms / 2 + p->rtt_ns * 5 / 2 / OC_NS_PER_MS;
    uint64_t ms = far_ms > limits->stall_ms ? far_ms : limits->stall_ms;

    return (ms + OC_PULSE_TICK_MS - 1) / OC_PULSE_TICK_MS;
}

bool oc_pulse_stalled(const struct oc_pulse *p, const struct oc_pulse_limits *limits) {
    return p->silent_ticks > patience_ticks(p, limits) + p->excused_ticks &&
           !OC_PLANT(KV_NEVER_STALLED);
}

bool oc_pulse_stuck(const struct oc_pulse *p, const struct oc_pulse_limits *limits) {
    return p->idle_ticks * OC_PULSE_TICK_MS > limits->progress_ms;
}

uint64_t oc_pulse_pause_ms(const struct oc_pulse *p, const struct oc_pulse_limits *limits) {
    return limits->retry_ms << p->setbacks;
}

void oc_pulse_resume(struct oc_pulse *p, const struct oc_pulse_limits *limits) {
    if (oc_pulse_stuck(p, limits)) {
        p->idle_ticks = 0;
        if (p->setbacks < 3) {
            p->setbacks++;
        }
    }
}

bool oc_pulse_refused(struct oc_pulse *p, const struct oc_pulse_limits *limits, uint64_t now_ns) {
    uint64_t retry_ns = limits->retry_ms * OC_NS_PER_MS;

    if (p->last_refusal_ns == 0 || now_ns - p->last_refusal_ns > retry_ns) {
        p->first_refusal_ns = now_ns;
    }
    p->last_refusal_ns = now_ns;
    return now_ns - p->first_refusal_ns < retry_ns;
}

bool oc_pulse_excuses(const struct oc_pulse *p, const struct oc_pulse_limits *limits,
                      uint64_t elapsed_ns) {
    return !oc_pulse_stalled(p, limits) && elapsed_ns >= limits->retry_ms * OC_NS_PER_MS / 2;
}

unsigned oc_pulse_tick(struct oc_pulse *p, const struct oc_pulse_limits *limits, bool working) {
    p->heard = false;
    p->silent_ticks++;
    bool stalled = oc_pulse_stalled(p, limits), calm = stalled || p->silent_ticks == 1;

    if (working && !stalled) {
        p->idle_ticks++;
    }
    if (++p->unpinged_ticks < (calm ? CALM_TICKS : patience_ticks(p, limits) / 8)) {
        return 0;
    }
    p->unpinged_ticks = 0;
    return calm || p->silent_ticks == 2 ? 1 : 2;
}

void oc_pulse_note_losses(struct oc_pulse *p, const struct oc_pulse_limits *limits, unsigned lost) {
    if (lost >= CONGESTED_PINGS && !oc_pulse_stalled(p, limits) &&
        p->silent_ticks < limits->retry_ms / OC_PULSE_TICK_MS) {
        p->excused_ticks = p->silent_ticks;
    }
}

bool oc_pulse_proves_loss(const struct oc_pulse *p, uint64_t later_ns) {
    return later_ns > p->rtt_ns + OC_PULSE_TICK_MS * OC_NS_PER_MS / 2;
}

void oc_pulse_measured(struct oc_pulse *p, uint64_t rtt_ns) {
    p->rtt_ns = rtt_ns > p->rtt_ns ? rtt_ns : (p->rtt_ns + rtt_ns) / 2;
}
