/* Watches the first reads of a lease that has a least rate, because its source may be unmeasured or
 * have slowed. The lease declines if they are too slow, and does not answer early before they have
 * proved fast enough. A wrong forecast thus costs between a twentieth and an eighth of the time
 * that the engine would need for the blocks by itself.
 *
 * Every error favours the read: the time begins when a connection is open, the bytes of other
 * loads count too, and so do those that may have arrived unseen. */
#include "base/clock.h"
#include "base/minmax.h"
#include "core/kv/request/private.h"

#define PERIOD_DIVISOR 8.0
/* A shorter period would mistake a pause of the scheduler for a slow source. */
#define PERIOD_MIN_NS (20 * OC_NS_PER_MS)
#define PERIOD_MAX_NS (100 * OC_NS_PER_MS)
/* A read can prove fast in one period, but is given up only after this share of the prefill. */
#define PATIENCE_DIVISOR 20.0
#define PATIENCE_MAX_NS                                                                            \
    (600 * OC_NS_PER_S) /* as long as a lease; it keeps the conversion in range */
/* TCP's slow start ends within so many round trips, whatever that makes of the period. */
#define PERIOD_ROUND_TRIPS 10u
/* The watch looks so often in a period. A tier without `progress` reads as many parts. */
#define TICKS           4u
#define OPENING_TICK_NS (2 * OC_NS_PER_MS)
/* Of the least rate. Above it, the engine would choose the read again. */
#define TOLERANCE 0.85

/* The bytes that arrive in this time at the least rate. */
static double due_bytes(const struct oc_kv_load *l, uint64_t ns) {
    return (double)l->waiter->min_bytes_per_s * (double)ns / (double)OC_NS_PER_S;
}

static bool keeps_up(const struct oc_kv_load *l, uint64_t bytes, uint64_t ns) {
    return (double)bytes >= TOLERANCE * due_bytes(l, ns);
}

static uint64_t unread_bytes(struct oc_kv_load *l) {
    uint64_t bytes = 0;

    for (const struct load_part *p = l->current; p < parts_end(l); p++) {
        for (size_t i = 0; i < p->given.keys.count; i++) {
            if (p->keys[i].found > OC_KV_FROM_DRAM) {
                bytes += p->given.ns->block_bytes;
            }
        }
    }
    return bytes;
}

static void on_tick(struct oc_kv_wait *w) {
    struct oc_kv_load *l = OC_CONTAINER(w, struct oc_kv_load, watch.tick);

    OC_CHECK(l->state == LOAD_READING);
    oc_kv_load_advance(l, LOAD_READING);
}

void oc_kv_watch_init(struct oc_kv_load *l) {
    l->watch.state = WATCH_OFF;
    oc_kv_wait_init(&l->watch.tick, on_tick);
}

void oc_kv_watch_begin(struct oc_kv_load *l) {
    double prefill_ns = (double)unread_bytes(l) / due_bytes(l, 1);
    double ns = prefill_ns / PERIOD_DIVISOR;

    OC_CHECK(l->waiter->min_bytes_per_s > 0);
    l->watch.state = WATCH_OPENING;
    l->watch.period_ns = PERIOD_MAX_NS;
    if (ns < (double)PERIOD_MAX_NS) {
        l->watch.period_ns = oc_max((uint64_t)ns, PERIOD_MIN_NS);
    }
    l->watch.patience_ns = PATIENCE_MAX_NS;
    if (prefill_ns / PATIENCE_DIVISOR < (double)PATIENCE_MAX_NS) {
        l->watch.patience_ns = (uint64_t)(prefill_ns / PATIENCE_DIVISOR);
    }
    l->watch.locate_ns = l->lease->time.spent_ns;
}

/* For a remote tier without `progress`, the locate is the only known round trip. */
static uint64_t period_of(const struct oc_kv_load *l, const struct oc_kv_tier *t, uint64_t rtt_ns) {
    if (t->ops->progress == NULL && !oc_kv_tier_is_local(t)) {
        rtt_ns = l->watch.locate_ns;
    }
    return oc_max(l->watch.period_ns, PERIOD_ROUND_TRIPS * rtt_ns);
}

uint64_t oc_kv_watch_limit(struct oc_kv_load *l, const struct oc_kv_tier *t, uint64_t max_blocks) {
    uint64_t block_bytes = l->current->given.ns->block_bytes;

    if (l->watch.state == WATCH_OFF || t->ops->progress != NULL) {
        return max_blocks;
    }
    double blocks = due_bytes(l, period_of(l, t, 0) / TICKS) / (double)block_bytes + 1;
    if (blocks < (double)max_blocks) {
        max_blocks = (uint64_t)blocks;
    }
    l->watch.asked_bytes = max_blocks * block_bytes;
    return max_blocks;
}

static struct load_tier *reading_tier(struct oc_kv_load *l) {
    struct load_tier *t = l->tiers;

    while (t->tier->ops->source != l->run.reading) {
        t++;
        OC_CHECK(t < l->tiers + l->tier_count);
    }
    return t;
}

/* The load's own reads have been fast, even with the time for opening connections. */
static bool has_proved_fast(const struct oc_kv_load *l) {
    const struct oc_kv_lease_time *t = &l->lease->time;

    return (double)t->read_bytes >= due_bytes(l, l->watch.period_ns / 2) &&
           keeps_up(l, t->read_bytes, t->read_ns);
}

/* Returns the source's bytes per second if it is too slow, or else 0. The source may also have sent
 * `unseen_bytes`. */
static uint64_t judge(struct oc_kv_load *l, struct load_mark now, uint64_t unseen_bytes,
                      uint64_t period_ns) {
    struct load_watch *w = &l->watch;
    const struct load_mark recent = w->marks[1];
    uint64_t bytes = now.bytes - w->first.bytes, ns = now.at_ns - w->first.at_ns;

    if (now.at_ns - w->marks[0].at_ns >= period_ns / TICKS) {
        w->marks[1] = w->marks[0];
        w->marks[0] = now;
    }
    if (ns < period_ns) {
        return 0;
    }
    if (keeps_up(l, bytes, ns)) {
        w->state = WATCH_OFF;
        return 0;
    }
    bool gathers_speed = keeps_up(l, now.bytes - recent.bytes, now.at_ns - recent.at_ns);
    if (ns < w->patience_ns || gathers_speed || keeps_up(l, bytes + unseen_bytes, ns)) {
        return 0;
    }
    double rate = (double)(bytes + unseen_bytes) / (double)ns;
    if ((double)unread_bytes(l) <= rate * (double)period_ns) {
        return 0; /* So little is left that nothing can be saved. */
    }
    return oc_max((uint64_t)(rate * (double)OC_NS_PER_S), 1);
}

uint64_t oc_kv_watch_look(struct oc_kv_load *l, bool has_received) {
    struct load_watch *w = &l->watch;

    oc_kv_wait_cancel(&w->tick);
    if (w->state == WATCH_OFF) {
        return 0;
    }
    if (l->state != LOAD_READING) {
        w->state = WATCH_OPENING;
        return 0;
    }
    const struct oc_kv_rate *rate = l->read.rate;
    if (rate == NULL || has_proved_fast(l)) {
        w->state = WATCH_OFF;
        return 0;
    }
    struct load_tier *t = reading_tier(l);
    struct oc_kv_progress progress = {.bytes = rate->delivered_bytes, .is_open = true};
    uint64_t unseen_bytes = 0, readers = 1;

    if (t->tier->ops->progress != NULL) {
        progress = t->tier->ops->progress(t->tier, &t->read);
    } else {
        readers = rate->readers; /* They take turns. */
        unseen_bytes = has_received ? 0 : w->asked_bytes * readers;
    }
    const struct load_mark now = {oc_kv_requests_now(l->requests), progress.bytes};
    uint64_t period_ns = period_of(l, t->tier, progress.rtt_ns) * readers, slow = 0;

    bool has_room = oc_list_empty(&t->read.room.link); /* or it waits for the pool instead */

    if (has_room && w->state == WATCH_TIMING && w->source == rate) {
        slow = judge(l, now, unseen_bytes, period_ns);
    } else if (has_room && (progress.is_open || has_received)) {
        w->state = WATCH_TIMING;
        w->source = rate;
        w->first = w->marks[0] = w->marks[1] = now;
    } else {
        w->state = WATCH_OPENING;
    }
    if (slow == 0 && w->state != WATCH_OFF) {
        uint64_t tick_ns = w->state == WATCH_OPENING ? OPENING_TICK_NS : period_ns / TICKS;

        oc_kv_wait_begin(l->requests, &w->tick, 0, now.at_ns + tick_ns);
    }
    return slow;
}
