/* A sample ends when its source becomes idle, or with the first delivery after SAMPLE_NS. The
 * faster of the last two samples counts, so that one slow read, such as the one that opens a
 * connection, does not make engines avoid a source. */
#include "core/kv/request/rates.h"

#include "base/check.h"
#include "base/clock.h"
#include "base/minmax.h"

#define SAMPLE_NS (250 * OC_NS_PER_MS)
/* A shorter sample shows mostly the latency of a read. It can raise a rate, but not lower it. */
#define MIN_SAMPLE_NS (20 * OC_NS_PER_MS)
/* No link is faster, and no wait that matters is longer. These keep the conversions in range. */
#define MAX_BYTES_PER_S 4e12
#define MAX_WAIT_NS     3600e9

static uint64_t at_most(double value, double limit) {
    return (uint64_t)(value < limit ? value : limit);
}

static uint64_t per_second(uint64_t bytes, uint64_t ns) {
    return oc_max(at_most((double)bytes * (double)OC_NS_PER_S / (double)ns, MAX_BYTES_PER_S), 1);
}

/* OC_KV_RATES_MAX if it has no entry. */
static size_t place_of(const struct oc_kv_rates *rates, const struct oc_kv_source_name *name) {
    size_t place = 0;

    OC_CHECK(name->tier > OC_KV_FROM_DRAM && name->tier < OC_KV_SOURCES);
    while (place < OC_KV_RATES_MAX) {
        const struct oc_kv_source_name *other = &rates->sources[place].name;

        if (other->tier == name->tier && oc_kv_uuid_equal(&other->holder, &name->holder)) {
            break;
        }
        place++;
    }
    return place;
}

static struct oc_kv_rate *replace_idle(struct oc_kv_rates *rates,
                                       const struct oc_kv_source_name *name) {
    struct oc_kv_rate *oldest = NULL;

    for (struct oc_kv_rate *r = rates->sources; r < rates->sources + OC_KV_RATES_MAX; r++) {
        if (r->name.tier == OC_KV_NOWHERE) {
            oldest = r;
            break;
        }
        if (r->readers == 0 && (oldest == NULL || r->progress_ns < oldest->progress_ns)) {
            oldest = r;
        }
    }
    if (oldest != NULL) {
        *oldest = (struct oc_kv_rate){.name = *name};
    }
    return oldest;
}

static bool is_measured_here(const struct oc_kv_rate *rate) {
    return rate->name.tier != OC_KV_FROM_PEER;
}

void oc_kv_rate_discard_sample(struct oc_kv_rate *rate, uint64_t now_ns) {
    rate->sample_began_ns = now_ns;
    rate->sample_bytes = 0;
}

static void end_sample(struct oc_kv_rate *rate, uint64_t now_ns) {
    uint64_t sample_ns = now_ns - rate->sample_began_ns;

    if (rate->sample_bytes > 0 && sample_ns > 0) {
        uint64_t bytes_per_s = per_second(rate->sample_bytes, sample_ns);

        if (sample_ns >= MIN_SAMPLE_NS) {
            rate->bytes_per_s[1] = rate->bytes_per_s[0];
            rate->bytes_per_s[0] = bytes_per_s;
        } else if (rate->bytes_per_s[0] > 0) {
            rate->bytes_per_s[0] = oc_max(rate->bytes_per_s[0], bytes_per_s);
        }
    }
    oc_kv_rate_discard_sample(rate, now_ns);
}

struct oc_kv_rate *oc_kv_rate_enter(struct oc_kv_rates *rates, const struct oc_kv_source_name *name,
                                    uint64_t queued_bytes, uint64_t now_ns) {
    size_t place = place_of(rates, name);
    struct oc_kv_rate *rate;

    if (place < OC_KV_RATES_MAX) {
        rate = &rates->sources[place];
    } else if ((rate = replace_idle(rates, name)) == NULL) {
        return NULL;
    }
    if (rate->readers == 0) {
        OC_CHECK(rate->queued_bytes == 0);
        oc_kv_rate_discard_sample(rate, now_ns);
    }
    if (rate->queued_bytes == 0) {
        rate->progress_ns = now_ns;
    }
    rate->readers++;
    rate->queued_bytes += queued_bytes;
    return rate;
}

void oc_kv_rate_deliver(struct oc_kv_rate *rate, uint64_t bytes, uint64_t now_ns) {
    OC_CHECK(rate->readers > 0);
    if (bytes == 0) {
        return;
    }
    rate->progress_ns = now_ns;
    rate->delivered_bytes += bytes;
    if (!is_measured_here(rate)) {
        return;
    }
    rate->sample_bytes += bytes;
    if (now_ns - rate->sample_began_ns >= SAMPLE_NS) {
        end_sample(rate, now_ns);
    }
}

void oc_kv_rate_leave(struct oc_kv_rate *rate, uint64_t queued_bytes, uint64_t now_ns) {
    OC_CHECK(rate->readers > 0 && rate->queued_bytes >= queued_bytes);
    rate->readers--;
    rate->queued_bytes -= queued_bytes;
    if (rate->readers == 0) {
        end_sample(rate, now_ns);
    }
}

void oc_kv_rate_note_slow(struct oc_kv_rate *rate, uint64_t bytes_per_s) {
    if (is_measured_here(rate)) {
        rate->bytes_per_s[1] = rate->bytes_per_s[0] > 0 ? rate->bytes_per_s[0] : bytes_per_s;
        rate->bytes_per_s[0] = bytes_per_s;
    }
}

uint64_t oc_kv_rates_bytes_per_s(const struct oc_kv_rates *rates,
                                 const struct oc_kv_source_name *name) {
    size_t place = place_of(rates, name);

    if (place == OC_KV_RATES_MAX || rates->sources[place].bytes_per_s[1] == 0) {
        return 0;
    }
    return oc_max(rates->sources[place].bytes_per_s[0], rates->sources[place].bytes_per_s[1]);
}

struct oc_kv_forecast oc_kv_rates_forecast(const struct oc_kv_rates *rates,
                                           const struct oc_kv_source_name *name,
                                           uint64_t bytes_per_s, uint64_t now_ns) {
    size_t place = place_of(rates, name);

    if (place == OC_KV_RATES_MAX || bytes_per_s == 0) {
        return (struct oc_kv_forecast){0};
    }
    const struct oc_kv_rate *rate = &rates->sources[place];
    uint64_t silent_ns = now_ns - rate->progress_ns;

    /* A link that has slowed shows here, long before its reads end. */
    if (rate->queued_bytes > 0 && silent_ns >= SAMPLE_NS) {
        bytes_per_s = oc_min(bytes_per_s, per_second(rate->queued_bytes, silent_ns));
    }
    double queue_ns = (double)rate->queued_bytes * (double)OC_NS_PER_S / (double)bytes_per_s;

    /* The reads have gone on since their last delivery. */
    return (struct oc_kv_forecast){.source = (uint32_t)place + 1,
                                   .bytes_per_s = bytes_per_s,
                                   .wait_ns = oc_excess(at_most(queue_ns, MAX_WAIT_NS), silent_ns)};
}
