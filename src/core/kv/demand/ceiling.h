/* The ceiling: the hit rate that a cluster would have had with unlimited capacity. It adds to the
 * hits the misses of blocks that some member had evicted before.
 *
 * A census takes two rounds. First each member reports its counts and a sample of its misses. Then
 * each says which blocks of the merged sample it had evicted when they missed. So no message grows
 * with the cache or with the cluster. */
#ifndef OC_CORE_KV_DEMAND_CEILING_H
#define OC_CORE_KV_DEMAND_CEILING_H

#include "core/kv/demand/demand.h"

#define OC_KV_CEILING_QUERIES_MIN 100u /* for a verdict */

/* The bits of a member's answer for one sampled miss. */
#define OC_KV_EVICTED_BLOCK 1u
#define OC_KV_EVICTED_FIRST 2u

struct oc_kv_census {
    struct oc_kv_demand_report sum; /* with the least uptime and thresholds */
    size_t reports;
    size_t recent;                  /* reports of managers that started within the window */
    size_t of_lookups, of_restores; /* reports with queries, by what they count */
    uint8_t answers[OC_KV_MISS_SAMPLES];
};

/* The cause of most misses. */
enum oc_kv_verdict {
    OC_KV_TOO_FEW_QUERIES,
    OC_KV_NO_MISSES, /* less than 1 % of the blocks */
    OC_KV_CAPACITY,
    OC_KV_NEW_PROMPTS,
    OC_KV_FAILURES,
    OC_KV_SKIPPED_HITS,
    /* Engines could use far fewer tokens than the blocks suggest, as when a hybrid model lacks the
     * window or state at the end of a hit. */
    OC_KV_UNUSABLE_HITS,
};

struct oc_kv_ceiling {
    uint64_t queries;
    uint64_t blocks; /* the sum of the next five */
    uint64_t hits, evicted, fresh, failed, skipped;
    uint64_t wanted_tokens, usable_tokens;
    enum oc_kv_verdict verdict;
    bool has_lookups, has_restores; /* what the members have counted */
    bool is_rough;                  /* it rests on few samples */
};

void oc_kv_census_init(struct oc_kv_census *c);
/* The first round. The times of all reports must be on one clock. */
void oc_kv_census_add(struct oc_kv_census *c, const struct oc_kv_demand_report *report);
/* A member's answer for one miss, whose time is on its own clock. */
uint8_t oc_kv_census_answer(const struct oc_kv_demand *d, struct oc_kv_missed missed,
                            uint64_t now_ms);
/* The second round: a member's answer for each of `c->sum.misses`. */
void oc_kv_census_add_answers(struct oc_kv_census *c, const uint8_t *answers);
struct oc_kv_ceiling oc_kv_census_result(const struct oc_kv_census *c);

#endif
