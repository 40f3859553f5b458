/* The newest reading moves along with the clock, so that a pause begins at a reading. */
#include "core/kv/demand/idle.h"

#include <string.h>

#include "base/check.h"
#include "base/minmax.h"

#define STEP_MS 100u

void oc_kv_idle_init(struct oc_kv_idle_clock *c, uint32_t clock, uint64_t now_ms) {
    c->clock = clock;
    c->count = 1;
    c->readings[0] = (struct oc_kv_clock_reading){0, now_ms};
}

/* Removes the reading whose neighbours are closest together for their age. */
static void thin(struct oc_kv_idle_clock *c, uint64_t now_ms) {
    struct oc_kv_clock_reading *r = c->readings;
    size_t victim = 0;
    double least = 0;

    for (size_t i = 1; i + 1 < c->count; i++) {
        double gap = (double)(r[i + 1].ms - r[i - 1].ms) / (double)(now_ms - r[i + 1].ms + STEP_MS);

        if (victim == 0 || gap < least) {
            victim = i;
            least = gap;
        }
    }
    OC_CHECK(victim > 0);
    c->count--;
    memmove(r + victim, r + victim + 1, (c->count - victim) * sizeof *r);
}

static struct oc_kv_clock_reading reading_at(const struct oc_kv_idle_clock *c, uint32_t clock,
                                             uint64_t now_ms) {
    const struct oc_kv_clock_reading *last = &c->readings[c->count - 1];

    return (struct oc_kv_clock_reading){last->ticks + (uint32_t)(clock - c->clock),
                                        oc_max(now_ms, last->ms)};
}

void oc_kv_idle_note(struct oc_kv_idle_clock *c, uint32_t clock, uint64_t now_ms) {
    const struct oc_kv_clock_reading now = reading_at(c, clock, now_ms);

    if (c->count == 1 || now.ms - c->readings[c->count - 2].ms >= STEP_MS) {
        if (c->count == OC_KV_IDLE_READINGS) {
            thin(c, now.ms);
        }
        c->count++;
    }
    c->readings[c->count - 1] = now;
    c->clock = clock;
}

uint64_t oc_kv_idle_ms(const struct oc_kv_idle_clock *c, uint32_t clock, uint32_t idle_since,
                       uint64_t now_ms) {
    const struct oc_kv_clock_reading now = reading_at(c, clock, now_ms);
    uint32_t age = clock - idle_since;
    size_t low = 0, high = c->count;

    if (age > now.ticks) {
        return now.ms - c->readings[0].ms;
    }
    uint64_t ticks = now.ticks - age;
    while (high - low > 1) { /* for the last reading that is not after `ticks` */
        size_t middle = low + (high - low) / 2;

        if (c->readings[middle].ticks <= ticks) {
            low = middle;
        } else {
            high = middle;
        }
    }
    const struct oc_kv_clock_reading *before = &c->readings[low];
    const struct oc_kv_clock_reading *after = high < c->count ? &c->readings[high] : &now;
    if (ticks == before->ticks) {
        return now.ms - before->ms;
    }
    double part = (double)(ticks - before->ticks) / (double)(after->ticks - before->ticks);
    return now.ms - before->ms - (uint64_t)(part * (double)(after->ms - before->ms));
}
