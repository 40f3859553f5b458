/* Samples of each source's reads, and the comparison of sources. */
#include "core/kv/ticket/history.h"

#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/clock.h"
#include "base/minmax.h"

#define MINUTE_NS (60 * OC_NS_PER_S)
#define WINDOW_NS (OC_HISTORY_MINUTES * MINUTE_NS)
/* Ticks that come sooner than this after a sample's end do not end another. */
#define SAMPLE_GAP_NS (800 * OC_NS_PER_MS)
/* A sample stays open until it has one of these, so that probes do not displace real reads. */
#define SAMPLE_BYTES (UINT64_C(1) << 20)
#define SAMPLE_NS    (250 * OC_NS_PER_MS)
/* After a pause, a read may have to connect, wake threads and get through TCP's slow start. */
#define FIRST_READ_NS   (20 * OC_NS_PER_MS)
#define FIRST_READ_RTTS 10u
#define NEXT_READ_NS    (2 * OC_NS_PER_MS)
/* Fewer bytes may all have fitted into the burst of a traffic shaper. */
#define MEASURED_BYTES (UINT64_C(8) << 20)
/* Flows share a link unfairly, so a source is blamed only while others leave half of it idle. */
#define OTHER_BYTES_WEIGHT 2
/* No link is faster. This keeps the conversion in range. */
#define MAX_BYTES_PER_S 4e12

/* ---- recording ---- */

static struct oc_history_counts *current_minute(struct oc_history *h, uint64_t now_ns) {
    uint64_t minute = now_ns / MINUTE_NS;
    size_t passed = oc_min(oc_excess(minute, h->minute), OC_HISTORY_MINUTES);

    if (passed > 0) {
        memmove(h->minutes + passed, h->minutes,
                (OC_HISTORY_MINUTES - passed) * sizeof *h->minutes);
        memset(h->minutes, 0, passed * sizeof *h->minutes);
        h->minute = minute;
    }
    return &h->minutes[0];
}

void oc_history_add(struct oc_history *h, uint64_t bytes, uint64_t link_bytes, uint64_t now_ns) {
    OC_CHECK(link_bytes >= h->link_bytes + bytes);
    current_minute(h, now_ns)->bytes += bytes;
    if (h->reads > 0) {
        h->open.bytes += bytes;
        h->open.ns += oc_excess(now_ns, h->counted_ns);
        h->open.other_bytes += link_bytes - h->link_bytes - bytes;
        h->open.ended_ns = now_ns;
    }
    h->counted_ns = now_ns;
    h->link_bytes = link_bytes;
}

void oc_history_begin_read(struct oc_history *h, uint64_t rtt_ns) {
    if (rtt_ns > 0 && (h->base_rtt_ns == 0 || rtt_ns < h->base_rtt_ns)) {
        h->base_rtt_ns = rtt_ns;
    }
    if (h->reads == 0) {
        h->open.latency_ns += FIRST_READ_NS + FIRST_READ_RTTS * h->base_rtt_ns;
    } else {
        h->open.latency_ns += NEXT_READ_NS + h->base_rtt_ns;
    }
    h->reads++;
}

void oc_history_end_read(struct oc_history *h) {
    OC_CHECK(h->reads > 0);
    h->reads--;
}

void oc_history_count_fetch(struct oc_history *h, bool failed, uint64_t now_ns) {
    struct oc_history_counts *counts = current_minute(h, now_ns);

    counts->fetches++;
    if (failed) {
        counts->failures++;
    }
}

static bool is_expired(const struct oc_history_sample *s, uint64_t now_ns) {
    return oc_excess(now_ns, s->ended_ns) > WINDOW_NS;
}

/* A source that sends nothing is not slow but stalled, which pulse.h decides. */
static bool is_complete(const struct oc_history_sample *s) {
    return s->bytes >= SAMPLE_BYTES || (s->bytes > 0 && s->ns >= SAMPLE_NS);
}

void oc_history_tick(struct oc_history *h, uint64_t now_ns) {
    (void)current_minute(h, now_ns); /* it forgets the old ones */
    if (h->reads == 0 && is_expired(&h->open, now_ns)) {
        h->open = (struct oc_history_sample){0};
    }
    if (is_complete(&h->open) && oc_excess(now_ns, h->samples[0].ended_ns) >= SAMPLE_GAP_NS) {
        memmove(h->samples + 1, h->samples, sizeof h->samples - sizeof *h->samples);
        h->samples[0] = h->open;
        h->samples[0].ended_ns = now_ns;
        h->open = (struct oc_history_sample){0};
    }
    for (size_t i = 0; i < OC_HISTORY_SAMPLES; i++) {
        if (is_expired(&h->samples[i], now_ns)) {
            h->samples[i] = (struct oc_history_sample){0};
        }
    }
}

struct oc_history_counts oc_history_recent(const struct oc_history *h) {
    struct oc_history_counts total = {0};

    for (size_t i = 0; i < OC_HISTORY_MINUTES; i++) {
        total.bytes += h->minutes[i].bytes;
        total.fetches += h->minutes[i].fetches;
        total.failures += h->minutes[i].failures;
    }
    OC_CHECK(total.failures <= total.fetches);
    return total;
}

/* ---- comparing ---- */

static size_t sample_count(const struct oc_history *h) {
    size_t count = 0;

    while (count < OC_HISTORY_SAMPLES && h->samples[count].bytes > 0) {
        count++;
    }
    return count;
}

static uint64_t rate_of(const struct oc_history_sample *s) {
    double rate = (double)s->bytes * (double)OC_NS_PER_S / (double)oc_max(s->ns, 1);

    return oc_max((uint64_t)(rate < MAX_BYTES_PER_S ? rate : MAX_BYTES_PER_S), 1);
}

static int ascending(uint64_t a, uint64_t b) {
    if (a == b) {
        return 0;
    }
    return a < b ? -1 : 1;
}

static int by_value(const void *a, const void *b) {
    return ascending(*(const uint64_t *)a, *(const uint64_t *)b);
}

/* The rate of the median sample, or 0 if there are too few bytes and samples to tell. */
static uint64_t typical_rate(const struct oc_history *h) {
    uint64_t rates[OC_HISTORY_SAMPLES], bytes = 0;
    size_t count = sample_count(h);

    for (size_t i = 0; i < count; i++) {
        rates[i] = rate_of(&h->samples[i]);
        bytes += h->samples[i].bytes;
    }
    if (bytes < MEASURED_BYTES && count < OC_HISTORY_SLOW_SAMPLES) {
        return 0;
    }
    qsort(rates, count, sizeof *rates, by_value);
    return rates[(count - 1) / 2];
}

static bool is_slow_sample(const struct oc_history_sample *s, uint64_t rate) {
    double bytes =
        OC_HISTORY_FACTOR * (double)s->bytes + OTHER_BYTES_WEIGHT * (double)s->other_bytes;

    OC_CHECK(rate > 0);
    return (double)oc_excess(s->ns, s->latency_ns) > bytes * (double)OC_NS_PER_S / (double)rate;
}

/* The median of its own time excuses a sample from when the requester was slow. */
static bool judge(struct oc_history *h, uint64_t median_rate) {
    size_t count = sample_count(h), slow = 0;

    for (size_t i = 0; i < count; i++) {
        struct oc_history_sample *s = &h->samples[i];

        if (s->median_rate == 0) {
            s->median_rate = median_rate;
        }
        if (is_slow_sample(s, oc_min(s->median_rate, median_rate))) {
            slow++;
        }
    }
    return slow >= OC_HISTORY_SLOW_SAMPLES && 4 * slow >= 3 * count;
}

/* What a source shows that the requester can still receive. When the requester itself has become
 * slow, the newest sample shows that long before the median does. */
static uint64_t proven_rate(const struct oc_history_source *s) {
    const struct oc_history_sample *newest = &s->history->samples[0];
    uint64_t rate = s->verdict->rate;

    if (rate > 0 && is_slow_sample(newest, rate)) {
        return rate_of(newest);
    }
    return rate;
}

static int by_path_and_rate(const void *left, const void *right) {
    const struct oc_history_source *a = left, *b = right;

    if (a->path != b->path) {
        return ascending(a->path, b->path);
    }
    return ascending(proven_rate(a), proven_rate(b));
}

/* They are sorted by rate. For each of the slower half, the middle one is the lower median of the
 * others, so one unusually fast source makes no others slow unless it has only one rival. */
static void compare_path(const struct oc_history_source *sources, size_t count) {
    while (count > 0 && sources->verdict->rate == 0) {
        sources++;
        count--;
    }
    if (count < 2) {
        return;
    }
    uint64_t median = proven_rate(&sources[count / 2]);

    for (size_t i = 0; i < count; i++) {
        sources[i].verdict->median_rate = median;
        sources[i].verdict->slow = judge(sources[i].history, median);
    }
}

void oc_history_compare(struct oc_history_source *sources, size_t count) {
    if (count == 0) {
        return;
    }
    for (size_t i = 0; i < count; i++) {
        *sources[i].verdict = (struct oc_history_verdict){.rate = typical_rate(sources[i].history)};
    }
    qsort(sources, count, sizeof *sources, by_path_and_rate);
    for (size_t first = 0, end = 1; end <= count; end++) {
        if (end == count || sources[end].path != sources[first].path) {
            compare_path(sources + first, end - first);
            first = end;
        }
    }
}
