/* Rates are in bytes for each nanosecond. */
#include "core/kv/ticket/speed.h"

#include "base/check.h"
#include "base/clock.h"

#define MIB             1048576.0
#define MEMORY_NS       (400 * OC_NS_PER_MS)
#define MEMORY_BYTES    (256 * MIB)
#define FETCH_NS        (50 * OC_NS_PER_MS)
#define FETCH_BYTES_MIN (MIB / 2)
#define FETCH_BYTES_MAX (64 * MIB)
#define FIRST_BYTES     (4 * MIB) /* of a fetch from a source that has not been measured */
#define FIRST_RATE      0.125     /* 1 Gbit/s */
#define SERIAL_RATE     0.5
#define RATE_MIN        1e-6
#define DEPTH_MAX       8u
#define TRIAL_NS        (250 * OC_NS_PER_MS)
#define RIVAL_NS        (100 * OC_NS_PER_MS)
#define OVERSIZED_NS    (500 * OC_NS_PER_MS)

static double least(double a, double b) {
    return a < b ? a : b;
}

static double most(double a, double b) {
    return a > b ? a : b;
}

static double rate_of(uint64_t bytes, uint64_t ns) {
    return most((double)bytes / most((double)ns, 1), RATE_MIN);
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
    s->at_ns = now_ns;
    s->total_bytes += bytes;
}

void oc_speed_fetched(struct oc_speed *s, uint64_t bytes, uint64_t ns, bool given_up) {
    double ratio = rate_of(bytes, ns) / rate_of(s->bytes, s->ns);

    if (given_up ? ratio < 1 : ratio > 2) {
        s->bytes = bytes;
        s->ns = ns;
    }
}

static double fetch_ns(const struct oc_speed_holder *h) {
    return most(FETCH_NS, 4 * (double)h->rtt_ns);
}

/* Queries share the time. A short measurement may have seen only a burst, so it is trusted for no
 * more than four times its bytes. */
static double fetch_bytes(const struct oc_speed_holder *h, double rate) {
    double queries = 1 + (double)(h->fetches - h->own_fetches) / 2;
    double bytes = is_measured(&h->speed) ? least(rate * fetch_ns(h), 4 * (double)h->speed.bytes)
                                          : FIRST_BYTES;

    return most(least(bytes / queries, FETCH_BYTES_MAX), FETCH_BYTES_MIN);
}

/* Behind one very long fetch the pause does not matter, and a second would only delay it. */
static bool has_enough(const struct oc_speed_holder *h, double rate) {
    double own = (double)h->own_bytes;

    return h->own_fetches >= DEPTH_MAX || (h->own_fetches > 0 && own / rate > 8 * fetch_ns(h)) ||
           (h->own_fetches > 1 && own >= least(fetch_bytes(h, rate), FETCH_BYTES_MAX / 2));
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
    double blocks = most(least(fetch_bytes(h, rate), share), unit) / block + 0.5;

    blocks = least(blocks, least((double)left, OC_TICKET_KEYS));
    *ret_blocks = has_enough(h, rate) ? 0 : (size_t)blocks;
    return best;
}

bool oc_speed_serial(const struct oc_speed_holder *h, uint64_t bytes) {
    double rate = rate_or(&h->speed, 0);

    return rate >= SERIAL_RATE && (double)bytes >= FIRST_BYTES &&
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
