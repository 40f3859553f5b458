/* The share of evicted blocks in the sample is applied to the exact number of absent blocks. */
#include "core/kv/demand/ceiling.h"

#include "base/minmax.h"

/* With fewer, the standard error can exceed 3 % of the misses. */
#define SAMPLES_MIN 256u
/* Partial blocks make the token hit rate a little lower than that of the blocks. */
#define UNUSABLE_GAP 0.2

void oc_kv_census_init(struct oc_kv_census *c) {
    memset(c, 0, sizeof *c);
    c->sum.uptime_s = c->sum.history_threshold = UINT64_MAX;
    oc_kv_miss_sample_init(&c->sum.misses, UINT64_MAX);
}

void oc_kv_census_add(struct oc_kv_census *c, const struct oc_kv_demand_report *report) {
    struct oc_kv_demand_report *sum = &c->sum;

    OC_CHECK(report->counts.evicted <= report->counts.absent);
    c->reports++;
    if (report->uptime_s / 60 < OC_KV_WINDOW_MINUTES) {
        c->recent++;
    }
    if (report->counts.queries > 0 && report->counts_lookups) {
        c->of_lookups++;
    } else if (report->counts.queries > 0) {
        c->of_restores++;
    }
    oc_kv_demand_add(&sum->counts, &report->counts);
    sum->uptime_s = oc_min(sum->uptime_s, report->uptime_s);
    sum->history_threshold = oc_min(sum->history_threshold, report->history_threshold);
    oc_kv_miss_sample_limit(&sum->misses, oc_min(sum->history_threshold, report->misses.threshold));
    for (size_t i = 0; i < report->misses.count; i++) {
        oc_kv_miss_sample_add(&sum->misses, report->misses.items[i]);
    }
}

uint8_t oc_kv_census_answer(const struct oc_kv_demand *d, struct oc_kv_missed missed,
                            uint64_t now_ms) {
    uint8_t answer = 0;

    if (d->history.sets == NULL) {
        return 0;
    }
    if (oc_kv_history_has(&d->history, missed.block, missed.at_ms, now_ms)) {
        answer |= OC_KV_EVICTED_BLOCK;
    }
    if (oc_kv_history_has(&d->history, missed.first, missed.at_ms, now_ms)) {
        answer |= OC_KV_EVICTED_FIRST;
    }
    return answer;
}

void oc_kv_census_add_answers(struct oc_kv_census *c, const uint8_t *answers) {
    for (size_t i = 0; i < c->sum.misses.count; i++) {
        c->answers[i] |= answers[i];
    }
}

/* No capacity brings a hit after a block that was never saved. */
static bool would_have_hit(const struct oc_kv_census *c, size_t i) {
    bool first_is_sampled = c->sum.misses.items[i].first < c->sum.history_threshold;

    if (first_is_sampled && (c->answers[i] & OC_KV_EVICTED_FIRST) == 0) {
        return false;
    }
    return (c->answers[i] & OC_KV_EVICTED_BLOCK) != 0;
}

/* What each host has counted by itself is a lower limit, and all that a standalone manager needs.
 */
static uint64_t evicted_blocks(const struct oc_kv_census *c) {
    const struct oc_kv_demand_counts *counts = &c->sum.counts;
    uint64_t all = 0, evicted = 0;

    for (size_t i = 0; i < c->sum.misses.count; i++) {
        all += c->sum.misses.items[i].weight;
        if (would_have_hit(c, i)) {
            evicted += c->sum.misses.items[i].weight;
        }
    }
    if (evicted == 0) {
        return counts->evicted;
    }
    double estimate = (double)counts->absent * (double)evicted / (double)all;
    return oc_max(counts->evicted, oc_min((uint64_t)(estimate + 0.5), counts->absent));
}

static enum oc_kv_verdict verdict_of(const struct oc_kv_ceiling *c) {
    if (c->queries < OC_KV_CEILING_QUERIES_MIN || c->blocks == 0) {
        return OC_KV_TOO_FEW_QUERIES;
    }
    /* Engines leave the tokens that they skip out of their report. */
    double hit_rate = (double)c->hits / (double)oc_max(c->blocks - c->skipped, 1);
    if ((double)c->usable_tokens < (hit_rate - UNUSABLE_GAP) * (double)c->wanted_tokens) {
        return OC_KV_UNUSABLE_HITS;
    }
    if ((double)(c->blocks - c->hits) < 0.01 * (double)c->blocks) {
        return OC_KV_NO_MISSES;
    }
    uint64_t most = oc_max(oc_max(c->evicted, c->fresh), oc_max(c->failed, c->skipped));
    if (c->evicted == most) {
        return OC_KV_CAPACITY;
    }
    if (c->fresh == most) {
        return OC_KV_NEW_PROMPTS;
    }
    return c->failed == most ? OC_KV_FAILURES : OC_KV_SKIPPED_HITS;
}

struct oc_kv_ceiling oc_kv_census_result(const struct oc_kv_census *c) {
    const struct oc_kv_demand_counts *counts = &c->sum.counts;
    struct oc_kv_ceiling result = {.queries = counts->queries,
                                   .blocks = counts->hits + counts->absent + counts->failed +
                                             counts->skipped,
                                   .hits = counts->hits,
                                   .evicted = evicted_blocks(c),
                                   .failed = counts->failed,
                                   .skipped = counts->skipped,
                                   .wanted_tokens = counts->wanted_tokens,
                                   .usable_tokens = counts->usable_tokens};
    double sampled = (double)counts->absent * (double)c->sum.history_threshold / 0x1p64;

    result.fresh = counts->absent - result.evicted;
    result.has_lookups = c->of_lookups > 0;
    result.has_restores = c->of_restores > 0;
    result.verdict = verdict_of(&result);
    result.is_rough =
        c->sum.history_threshold < UINT64_MAX && counts->absent > 0 && sampled < SAMPLES_MIN;
    return result;
}
