/* The time of expiry. When the wall clock steps back, no expired value may return (I23):
 * - Until the tick sees the step, the time goes on by the monotonic clock. It runs a little slower
 *   then, which is all that it takes to make up for a small step.
 * - After a larger one, the time follows the wall clock, and older values expire earlier by as
 *   much. If the clock wobbles, that waits for up to a minute, in which it may step forward again.
 * A start continues from the time in CLOCK, which the tick saves every second while values expire.
 * After a crash, if its clock is behind that time, it also removes the values that may have expired
 * after the save. So only a crash and a clock that is behind by less than two such intervals can
 * show an expired value again. It never shows one that was removed, because that waits for a
 * durable time. */
#include "base/minmax.h"
#include "core/seglog/expiry.h"
#include "core/seglog/hlc.h"
#include "store/log/seglog.h"

#define US_PER_S      1000000u
#define SLOWER_PART   100u
#define TIME_SLACK_US 100 /* spares most readers of the time a write to shared memory */

static int64_t slowed_us(const struct oc_now *now) {
    uint64_t mono_us = now->mono_ns / OC_NS_PER_US;

    return (int64_t)(mono_us - mono_us / SLOWER_PART);
}

/* The time, which is `least_us` or later from now on. */
static uint64_t time_at_least(struct oc_expiry_time *t, const struct oc_now *now,
                              uint64_t least_us) {
    int64_t slow_us = slowed_us(now), ahead_us = (int64_t)least_us - slow_us;
    int64_t seen = atomic_load(&t->ahead_us);

    while (seen < ahead_us - TIME_SLACK_US &&
           !atomic_compare_exchange_weak(&t->ahead_us, &seen, ahead_us)) {
    }
    return seen > ahead_us ? (uint64_t)(slow_us + seen) : least_us;
}

uint64_t oc_time_us(struct oc_seglog *log, const struct oc_now *now) {
    return time_at_least(&log->time, now, now->wall_ns / OC_NS_PER_US);
}

static uint32_t whole_s(uint64_t us) {
    return (uint32_t)oc_min(us / US_PER_S, UINT32_MAX);
}

uint32_t oc_time_s(struct oc_seglog *log, const struct oc_now *now) {
    return whole_s(oc_time_us(log, now));
}

uint32_t oc_time_durable_s(struct oc_seglog *log) {
    return whole_s(atomic_load(&log->time.durable_us));
}

static uint32_t shifted_s(struct oc_expiry_time *t, uint64_t version, uint32_t at_s) {
    if (version > atomic_load(&t->newest_through)) {
        return at_s;
    }
    for (unsigned i = 0; i < OC_STEPS_MAX; i++) {
        if (version <= atomic_load(&t->through[i])) {
            return oc_step_expiry_s(at_s, atomic_load(&t->shift_s[i]));
        }
    }
    return at_s;
}

/* Whether what was read since `changes` may be partly from before a correction. */
static bool is_torn(struct oc_expiry_time *t, uint64_t changes) {
    return changes % 2 == 1 || atomic_load(&t->changes) != changes;
}

uint32_t oc_time_expiry_s(struct oc_seglog *log, uint64_t version, uint32_t at_s) {
    struct oc_expiry_time *t = &log->time;

    if (at_s == 0) {
        return 0;
    }
    uint64_t changes = atomic_load(&t->changes);
    uint32_t result_s = shifted_s(t, version, at_s);

    if (is_torn(t, changes)) {
        pthread_mutex_lock(&t->mu);
        result_s = shifted_s(t, version, at_s);
        pthread_mutex_unlock(&t->mu);
    }
    return result_s;
}

unsigned oc_time_stored_s(struct oc_seglog *log, uint32_t at_s, uint64_t ret[OC_STEPS_MAX + 1]) {
    unsigned count = 0;

    ret[count++] = at_s;
    for (unsigned i = 0; i < OC_STEPS_MAX; i++) {
        uint32_t shift_s = atomic_load(&log->time.shift_s[i]);

        if (shift_s != 0 && shift_s != OC_STEP_EVERY) {
            ret[count++] = (uint64_t)at_s + shift_s;
        }
    }
    return count;
}

static bool is_past(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t detail) {
    struct oc_now now = oc_clock_now(log->cfg.clock);

    return oc_time_us(log, &now) / 1000 >=
           oc_expiry_ms(shifted_s(&log->time, version, at_s), detail);
}

bool oc_time_has_expired(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t detail) {
    struct oc_expiry_time *t = &log->time;
    uint64_t changes = atomic_load(&t->changes);
    bool expired = is_past(log, version, at_s, detail);

    if (is_torn(t, changes)) {
        pthread_mutex_lock(&t->mu);
        expired = is_past(log, version, at_s, detail);
        pthread_mutex_unlock(&t->mu);
    }
    return expired;
}

bool oc_time_has_expired_durably(struct oc_seglog *log, uint64_t version, uint32_t at_s) {
    /* In this order: a correction lowers the durable time before it moves an expiry. */
    uint32_t expiry_s = oc_time_expiry_s(log, version, at_s);

    return at_s != 0 && expiry_s <= oc_time_durable_s(log);
}

static void show_steps(struct oc_expiry_time *t) {
    for (unsigned i = 0; i < t->steps.count; i++) {
        atomic_store(&t->through[i], t->steps.through[i]);
        atomic_store(&t->shift_s[i], t->steps.shift_s[i]);
        atomic_store(&t->newest_through, t->steps.through[i]);
    }
}

/* A process that died may have seen values expire after the time that it saved. A wall clock that
 * is provably behind would show those again. Returns up to when that may be so, or 0. That is no
 * further from the saved time than the clock's error, by which a value may expire early. */
static uint64_t doubt_us(const struct oc_now *now, uint64_t saved_us, uint64_t latest_s) {
    uint64_t wall_us = now->wall_ns / OC_NS_PER_US, behind_us = oc_excess(saved_us, wall_us);
    uint64_t unknown_s = oc_min(oc_excess(latest_s, saved_us / US_PER_S), OC_HLC_AHEAD_S);

    /* The last process may have been making up for a small step. */
    if (behind_us <= OC_STEP_SMALL_US || unknown_s == 0) {
        return 0;
    }
    uint64_t ahead_us = behind_us + oc_min(behind_us, unknown_s * US_PER_S);

    return wall_us + (uint64_t)whole_s(ahead_us + US_PER_S - 1) * US_PER_S;
}

void oc_time_resume(struct oc_seglog *log, uint64_t saved_us, uint64_t latest_s,
                    const struct oc_steps *steps) {
    struct oc_now now = oc_clock_now(log->cfg.clock);

    (void)time_at_least(&log->time, &now, saved_us); /* only to raise it */
    log->time.doubt_us = doubt_us(&now, saved_us, latest_s);
    log->time.steps = *steps;
    show_steps(&log->time);
}

bool oc_time_is_in_doubt(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t detail) {
    return at_s != 0 &&
           oc_expiry_ms(oc_time_expiry_s(log, version, at_s), detail) <= log->time.doubt_us / 1000;
}

void oc_time_skip_doubt(struct oc_seglog *log) {
    struct oc_now now = oc_clock_now(log->cfg.clock);

    (void)time_at_least(&log->time, &now, log->time.doubt_us); /* only to raise it */
}

static uint64_t lag_us(struct oc_seglog *log, const struct oc_now *now) {
    return oc_time_us(log, now) - now->wall_ns / OC_NS_PER_US;
}

/* clock_mu held. */
static void step_back(struct oc_seglog *log, const struct oc_now *now) {
    struct oc_expiry_time *t = &log->time;
    uint64_t step_us = lag_us(log, now);
    uint32_t shift_s = whole_s(step_us + US_PER_S - 1);

    oc_n_add(&t->unsaved_us, step_us);
    oc_n_add(&t->corrections, 1);
    atomic_store(&t->durable_us,
                 oc_excess(atomic_load(&t->durable_us), (uint64_t)shift_s * US_PER_S));
    pthread_mutex_lock(&t->mu);
    atomic_fetch_add(&t->changes, 1);
    oc_steps_add(&t->steps, atomic_load(&log->last_written), shift_s);
    show_steps(t);
    atomic_store(&t->ahead_us, (int64_t)(now->wall_ns / OC_NS_PER_US) - slowed_us(now));
    atomic_fetch_add(&t->changes, 1);
    pthread_mutex_unlock(&t->mu);
}

static bool must_follow(struct oc_seglog *log, const struct oc_now *now) {
    struct oc_expiry_time *t = &log->time;
    uint64_t time_us = oc_time_us(log, now);
    int64_t ahead_us = atomic_load(&t->ahead_us);
    struct oc_time_reading reading = {.mono_ns = now->mono_ns,
                                      .time_us = time_us,
                                      .lag_us = time_us - now->wall_ns / OC_NS_PER_US,
                                      .was_level = ahead_us != t->seen_ahead_us};

    t->seen_ahead_us = ahead_us;
    return oc_wobble_follows(&t->wobble, reading);
}

void oc_time_correct(struct oc_seglog *log) {
    struct oc_now now = oc_clock_now(log->cfg.clock);
    bool follows = must_follow(log, &now);

    if (!follows && oc_n_get(&log->time.unsaved_us) == 0) {
        return;
    }
    pthread_mutex_lock(&log->clock_mu);
    now = oc_clock_now(log->cfg.clock);
    if (follows && lag_us(log, &now) > OC_STEP_SMALL_US) {
        step_back(log, &now);
    }
    (void)oc_vclock_write_both(log, log->clock_marked); /* or with the next tick */
    oc_vclock_unlock(log);
}
