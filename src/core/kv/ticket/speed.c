/* Rates are in bytes for each nanosecond. */
#include "core/kv/ticket/speed.h"

#include <math.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/minmax.h"

#define MIB             1048576.0
#define MEMORY_NS       (400 * OC_NS_PER_MS)
#define MEMORY_BYTES    (256 * MIB)
#define FETCH_NS        (50 * OC_NS_PER_MS)
#define FETCH_BYTES_MIN (MIB / 2)
#define FETCH_BYTES_MAX ((double)OC_SPEED_FETCH_BYTES)
#define FIRST_BYTES     (4 * MIB) /* of a fetch from a source that has not been measured */
#define FIRST_RATE      0.125     /* 1 Gbit/s */
#define RATE_MIN        1e-6
#define RATE_MAX        4000.0              /* no link is faster */
#define TELLING_NS      (20 * OC_NS_PER_MS) /* a shorter measurement shows mostly noise */
#define TRIAL_NS        (250 * OC_NS_PER_MS)
#define RIVAL_NS        (100 * OC_NS_PER_MS)
#define OVERSIZED_NS    (500 * OC_NS_PER_MS)
#define LATE_GRANT_NS   OC_NS_PER_MS /* beyond two round trips */

/* Clouds cap a flow at 5 to 10 Gbit/s. With a flow for each 1.25 Gbit/s that was measured, their
 * number quadruples until the link is the limit. */
#define FLOW_RATE 0.15625
/* A short query cannot try more flows as it goes, and its round trips lower the measured rate. So
 * it gets four times as many, from 2.5 Gbit/s on, below which no cap is the limit. */
#define STRIPE_RATE      (FLOW_RATE / 4)
#define STRIPED_RATE_MIN (2 * FLOW_RATE)
/* 12 Gbit/s. A thread needs three capped flows for that, and from there on it counts as busy. */
#define THREAD_RATE  1.5
#define THREAD_FLOWS 3
#define STRIPED_FLOWS                                                                              \
    2                   /* for each thread: a query that has so many blocks left needs no stripes  \
                         */
#define DEPTH_MAX    8  /* fetches that cover the latency */
#define SHORT_RATIO  4u /* a query passes those that have so many times as much left */
#define YIELDED_PART 32 /* of a fetch: what a query gets while older ones fill the link */

static double least(double a, double b) {
    return a < b ? a : b;
}

static double most(double a, double b) {
    return a > b ? a : b;
}

static double rate_of(uint64_t bytes, uint64_t ns) {
    double rate = most((double)bytes / most((double)ns, 1), RATE_MIN);

    OC_CHECK(rate > 0 && isfinite(rate));
    return rate;
}

/* A few small fetches show only the round trip. */
static bool is_measured(const struct oc_speed *s) {
    return (double)s->bytes >= FETCH_BYTES_MIN || s->ns >= FETCH_NS;
}

static double rate_or(const struct oc_speed *s, double assumed) {
    return is_measured(s) ? rate_of(s->bytes, s->ns) : assumed;
}

void oc_speed_add(struct oc_speed *s, uint64_t bytes, uint64_t ns, uint64_t rtt_ns,
                  uint64_t now_ns) {
    double all_bytes = (double)(s->bytes + bytes), all_ns = (double)(s->ns + ns);
    double memory_ns = most(MEMORY_NS, 8 * (double)rtt_ns);
    double excess = most(1, most(all_ns / memory_ns, all_bytes / MEMORY_BYTES));

    s->bytes = (uint64_t)(all_bytes / excess);
    s->ns = (uint64_t)(all_ns / excess);
    s->latency_ns = (uint64_t)((double)s->latency_ns / excess);
    s->at_ns = now_ns;
    s->total_bytes += bytes;
}

void oc_speed_fetched(struct oc_speed *s, uint64_t bytes, uint64_t ns, bool given_up) {
    double ratio = rate_of(bytes, ns) / rate_of(s->bytes, s->ns);

    if (given_up ? ratio < 1 : ratio > 2) {
        s->bytes = bytes;
        s->ns = ns;
        s->latency_ns = 0;
    }
}

void oc_speed_granted(struct oc_speed *s, uint64_t ns) {
    if (ns > s->grant_ns) {
        s->grant_ns = ns;
    } else {
        s->grant_ns -= (s->grant_ns - ns) / 4;
    }
}

void oc_speed_note_latency(struct oc_speed *s, uint64_t ns) {
    s->latency_ns += ns;
}

uint64_t oc_speed_read_latency_ns(uint64_t grant_ns, uint64_t rtt_ns) {
    return oc_min(grant_ns, 2 * rtt_ns + LATE_GRANT_NS) + rtt_ns;
}

uint64_t oc_speed_bytes_per_s(const struct oc_speed *s) {
    uint64_t ns = oc_excess(s->ns, s->latency_ns);

    if (s->bytes == 0 || ns < s->latency_ns ||
        (ns < TELLING_NS && (double)s->bytes < FETCH_BYTES_MAX)) {
        return 0;
    }
    return (uint64_t)(least(rate_of(s->bytes, ns), RATE_MAX) * OC_NS_PER_S);
}

static double fetch_ns(const struct oc_speed_holder *h) {
    return most(FETCH_NS, 4 * (double)h->rtt_ns);
}

static bool is_ahead(const struct oc_speed_query *other, const struct oc_speed_query *query) {
    if (other->number == 0 || other->share != query->share ||
        query->left_bytes <= other->left_bytes / SHORT_RATIO) {
        return false;
    }
    if (other->began_ns != query->began_ns) {
        return other->began_ns < query->began_ns;
    }
    return other->number < query->number;
}

/* A grant from the holder's pool takes about a round trip. */
static bool is_late(const struct oc_speed_holder *h, uint64_t grant_ns) {
    return grant_ns > 2 * h->rtt_ns + LATE_GRANT_NS;
}

void oc_speed_count_ahead(struct oc_speed_holder *h, const struct oc_speed_query *query,
                          const struct oc_speed_fetch *f) {
    if (!is_ahead(f->query, query) || (double)f->silent_ns > 2 * fetch_ns(h)) {
        return;
    }
    if (is_late(h, f->ungranted_ns) && !is_late(h, query->grant_ns)) {
        h->ahead_on_disk = true;
        return;
    }
    h->ahead_bytes += f->bytes;
    if (f->waits_for_room) {
        h->ahead_waits = true;
    }
}

/* What the holder sends in the time of a fetch, which tenants share. A short measurement may have
 * seen only a burst, so it is trusted for no more than four times its bytes. */
static double timely_bytes(const struct oc_speed_holder *h, double rate) {
    double tenants = 1 + (double)h->foreign_fetches / 2, bytes = FIRST_BYTES;

    if (is_measured(&h->speed)) {
        bytes = least(rate * fetch_ns(h), 4 * (double)h->speed.bytes);
    }
    return most(bytes / tenants, FETCH_BYTES_MIN);
}

static double fetch_bytes(const struct oc_speed_holder *h, double rate, double block) {
    return most(least(least(timely_bytes(h, rate), FETCH_BYTES_MAX), OC_TICKET_KEYS * block),
                block);
}

/* How much more the query may have in flight.
 *
 * The bytes that have yet to arrive should be a fetch and four times the bandwidth-delay product of
 * its grant and its read, within two fetches' time. It may have more if the link needs more flows
 * than those bytes make, since a long query's blocks each travel on only one. */
static double allowed_bytes(const struct oc_speed_holder *h, double rate, double block) {
    double fetch = fetch_bytes(h, rate, block), threads = most(h->threads, 1);
    double in_flight = (double)(h->own_bytes + h->ahead_bytes);
    double arrived = most(in_flight - (double)h->pending_bytes, 0);
    double delayed = rate * (double)(h->speed.grant_ns + h->rtt_ns);
    double ceiling = least(DEPTH_MAX * fetch, 2 * timely_bytes(h, rate));
    /* With small blocks, it takes several tickets to carry the bytes of a whole fetch. */
    double whole = most(least(timely_bytes(h, rate), FETCH_BYTES_MAX), fetch);
    double for_latency = least(most(arrived, fetch) + whole + 4 * delayed, ceiling);
    double flows = least(rate_or(&h->speed, 0) / FLOW_RATE, THREAD_FLOWS * threads);

    return most(for_latency, flows * most(block, fetch / threads)) - in_flight;
}

/* The size of the query's next fetch, or 0 if it has enough in flight. */
static double next_bytes(const struct oc_speed_holder *h, double rate, double block) {
    double fetch = fetch_bytes(h, rate, block), own = (double)h->own_bytes;
    double allowed = allowed_bytes(h, rate, block);

    /* Otherwise new room would go to whichever query asks next. */
    if (h->ahead_waits && !h->ahead_on_disk) {
        allowed = 0;
    }
    if (h->own_fetches == 0) {
        return most(least(allowed, fetch), fetch / YIELDED_PART);
    }
    /* After one very long fetch the pause does not matter, and a second would only delay it. */
    if (h->own_fetches == 1 && own / rate > 8 * fetch_ns(h)) {
        return 0;
    }
    /* Otherwise a second one hides that pause, even if two blocks exceed the limit. */
    bool hides_pause = h->own_fetches == 1 && h->ahead_bytes == 0;
    if (hides_pause || allowed >= fetch / 2) {
        return fetch;
    }
    return 0;
}

size_t oc_speed_divide(const struct oc_speed_holder *holders, size_t count, uint64_t block_bytes,
                       size_t left, size_t *ret_blocks) {
    double block = (double)block_bytes, work = block * (double)left;
    double unit = most(block, least(FETCH_BYTES_MIN, work));
    double assumed = FIRST_RATE, rates = 0, soonest = 0;
    size_t best = 0;

    OC_CHECK(count > 0 && left > 0 && block_bytes > 0);
    for (size_t i = 0; i < count; i++) {
        assumed = most(assumed, rate_or(&holders[i].speed, 0));
    }
    for (size_t i = 0; i < count; i++) {
        double rate = rate_or(&holders[i].speed, assumed);
        double ends_ns = ((double)holders[i].pending_bytes + unit) / rate;

        if (i == 0 || ends_ns < soonest) {
            best = i;
            soonest = ends_ns;
        }
        rates += rate;
        work += (double)holders[i].pending_bytes;
    }
    const struct oc_speed_holder *h = &holders[best];
    double rate = rate_or(&h->speed, assumed);
    /* With this share of what is left, all holders end together. */
    double share = work * (rate / rates) - (double)h->pending_bytes;
    double bytes = next_bytes(h, rate, block);
    double blocks = most(least(bytes, share), unit) / block + 0.5;

    blocks = least(blocks, least((double)left, OC_TICKET_KEYS));
    *ret_blocks = bytes > 0 ? (size_t)blocks : 0;
    OC_CHECK(*ret_blocks > 0 || h->own_fetches > 0);
    OC_CHECK(*ret_blocks <= left && *ret_blocks <= OC_TICKET_KEYS);
    OC_CHECK(*ret_blocks <= 1 ||
             *ret_blocks * block_bytes <= OC_SPEED_FETCH_BYTES + block_bytes / 2);
    return best;
}

uint64_t oc_speed_part_bytes(uint64_t read_bytes) {
    return oc_min(oc_max(read_bytes / 8, OC_SPEED_PART_BYTES / 4), OC_SPEED_PART_BYTES);
}

unsigned oc_speed_stripes(const struct oc_speed_holder *h, uint64_t block_bytes,
                          uint64_t left_bytes) {
    OC_CHECK(block_bytes > 0 && left_bytes >= block_bytes);
    uint64_t blocks = (left_bytes + oc_excess(h->pending_bytes, h->own_bytes)) / block_bytes;
    double rate = rate_or(&h->speed, 0);

    if (rate < STRIPED_RATE_MIN) {
        return 1;
    }
    uint64_t stripes = (uint64_t)least(rate / STRIPE_RATE, STRIPED_FLOWS * h->threads) / blocks;
    uint64_t part_bytes = oc_speed_part_bytes(blocks * block_bytes);

    stripes = oc_min(stripes, oc_min(h->threads, block_bytes / part_bytes));
    stripes = oc_max(stripes, 1);
    OC_CHECK(stripes == 1 || (stripes <= h->threads && block_bytes / stripes >= part_bytes));
    return (unsigned)stripes;
}

uint64_t oc_speed_replan_ms(const struct oc_speed_holder *h) {
    return (uint64_t)most(FETCH_BYTES_MAX / rate_or(&h->speed, FIRST_RATE) / OC_NS_PER_MS, 1);
}

bool oc_speed_serial(const struct oc_speed_holder *h, uint64_t bytes) {
    double rate = rate_or(&h->speed, 0);

    return rate >= THREAD_RATE * most(h->threads, 1) && (double)bytes >= FIRST_BYTES &&
           (double)bytes / rate >= 16 * (double)h->rtt_ns;
}

bool oc_speed_wants_trial(const struct oc_speed_holder *h, const struct oc_speed_holder *chosen,
                          uint64_t now_ns) {
    uint64_t pause_ns = TRIAL_NS << (h->speed.trials < 3 ? h->speed.trials : 3);

    return h->fetches == 0 && now_ns - h->speed.at_ns > pause_ns && is_measured(&h->speed) &&
           2 * rate_or(&h->speed, 0) < rate_or(&chosen->speed, 0);
}

static double remaining_ns(const struct oc_fetch_progress *f) {
    return most((double)f->bytes - (double)f->received_bytes, 0) /
           rate_of(f->received_bytes, f->elapsed_ns);
}

bool oc_speed_overtakes(const struct oc_speed_holder *rival, const struct oc_fetch_progress *f,
                        unsigned moves) {
    double rival_ns =
        (double)(rival->pending_bytes + f->bytes) / rate_or(&rival->speed, FIRST_RATE) +
        2 * (double)rival->rtt_ns;
    double patience_ns = (double)(RIVAL_NS << (moves < 8 ? moves : 8));

    return (double)f->elapsed_ns > patience_ns + rival_ns &&
           remaining_ns(f) > patience_ns + 2 * rival_ns;
}

/* What is thrown away is then small beside what is left. */
bool oc_speed_oversized(const struct oc_fetch_progress *f) {
    return f->elapsed_ns >= OVERSIZED_NS && f->received_bytes > 0 && f->bytes > f->block_bytes &&
           (double)f->bytes > 4 * FETCH_BYTES_MIN && remaining_ns(f) > 2 * (double)f->elapsed_ns;
}
