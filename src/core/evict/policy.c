/* The verdicts. See policy.h for the rules and where they come from. */
#include "core/evict/policy.h"

#include <stddef.h>

#include "base/check.h"
#include "base/err.h"

#define YOUNG_SHARE 10u /* the young queue's share of the cap is one of so many */
#define READ_COST_BYTES                                                                            \
    16384u /* a disk transfers at least this much in the time of one more read */

static const char *const names[OC_EVICT_POLICIES] = {
    [OC_EVICT_LRU] = "lru",
    [OC_EVICT_FIFO] = "fifo",
    [OC_EVICT_S3FIFO] = "s3fifo",
};

const char *oc_evict_policy_name(enum oc_evict_policy policy) {
    OC_CHECK((unsigned)policy < OC_EVICT_POLICIES);
    return names[policy];
}

int oc_evict_policy_parse(struct oc_span text, enum oc_evict_policy *ret) {
    for (int i = 0; i < OC_EVICT_POLICIES; i++) {
        if (oc_span_equal(text, oc_span_str(names[i]))) {
            *ret = (enum oc_evict_policy)i;
            return 0;
        }
    }
    return OC_E_INVALID;
}

uint8_t oc_evict_insert(enum oc_evict_policy policy, struct oc_ghost *ghost, uint64_t hash) {
    bool back = policy == OC_EVICT_S3FIFO && ghost != NULL && oc_ghost_take(ghost, hash);

    return back ? OC_RECENCY_KEPT : 0;
}

static struct oc_evict_verdict keep(uint8_t recency, unsigned reads) {
    unsigned rest = recency & (uint8_t)~OC_RECENCY_READS;

    return (struct oc_evict_verdict){.keep = true,
                                     .recency = (uint8_t)(rest | OC_RECENCY_KEPT | reads)};
}

struct oc_evict_verdict oc_evict_judge(enum oc_evict_policy policy, enum oc_evict_queue queue,
                                       uint8_t recency) {
    static const struct oc_evict_verdict drop = {.keep = false};
    unsigned reads = recency & OC_RECENCY_READS;

    switch (policy) {
    case OC_EVICT_FIFO:
        return drop;
    case OC_EVICT_LRU:
        return reads > 0 ? keep(recency, reads - 1) : drop;
    case OC_EVICT_S3FIFO:
        if (queue == OC_EVICT_KEPT) {
            return reads > 0 ? keep(recency, reads - 1) : drop;
        }
        return reads > 1 || (recency & OC_RECENCY_KEPT) != 0 ? keep(recency, 0) : drop;
    }
    OC_CHECK((unsigned)policy < OC_EVICT_POLICIES);
    return drop;
}

void oc_evict_dropped(enum oc_evict_policy policy, enum oc_evict_queue queue,
                      struct oc_ghost *ghost, uint64_t hash) {
    if (policy == OC_EVICT_S3FIFO && queue == OC_EVICT_YOUNG && ghost != NULL) {
        oc_ghost_note(ghost, hash);
    }
}

enum oc_evict_queue oc_evict_s3fifo_queue(uint64_t young_bytes, uint64_t kept_bytes,
                                          uint64_t cap_bytes) {
    return young_bytes > cap_bytes / YOUNG_SHARE || kept_bytes == 0 ? OC_EVICT_YOUNG
                                                                    : OC_EVICT_KEPT;
}

uint64_t oc_evict_s3fifo_excess(uint64_t young_bytes, uint64_t cap_bytes) {
    uint64_t share = cap_bytes / YOUNG_SHARE;

    return young_bytes > share ? young_bytes - share : 0;
}

static bool frees_little(uint64_t freed, uint64_t total) {
    return (double)freed < (double)total * OC_EVICT_FREED_MIN_SHARE;
}

bool oc_evict_empties(const struct oc_evict_forecast *f) {
    return f->must_go || !frees_little(f->freed_bytes, f->total_bytes);
}

bool oc_evict_requeues(const struct oc_evict_forecast *f, bool needs_keys) {
    if (needs_keys && !frees_little(f->dropped_values, f->dropped_values + f->kept_values)) {
        return false;
    }
    return f->kept_values > 0 && !oc_evict_empties(f);
}

bool oc_evict_reads_singly(const struct oc_evict_forecast *f) {
    return f->kept_values * READ_COST_BYTES <= f->freed_bytes;
}
