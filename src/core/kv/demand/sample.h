/* A uniform sample of missed blocks: every miss whose fingerprint is below a threshold, which falls
 * whenever the sample is full. So the samples of several minutes or managers can be merged. */
#ifndef OC_CORE_KV_DEMAND_SAMPLE_H
#define OC_CORE_KV_DEMAND_SAMPLE_H

#include <stddef.h>
#include <stdint.h>

#define OC_KV_MISS_SAMPLES 4096u
#define OC_KV_MISS_WEIGHT  256u

struct oc_kv_missed {
    uint64_t block; /* its fingerprint */
    /* That of the first missed block of its prefix that the manager's history samples, or `block`.
     */
    uint64_t first;
    uint64_t at_ms;
    /* OC_KV_MISS_WEIGHT, or more if it also stands for keys that the engine never sent. */
    uint32_t weight;
};

struct oc_kv_miss_sample {
    uint64_t threshold;
    size_t count;
    struct oc_kv_missed items[OC_KV_MISS_SAMPLES];
};

static inline void oc_kv_miss_sample_init(struct oc_kv_miss_sample *s, uint64_t threshold) {
    s->threshold = threshold;
    s->count = 0;
}

/* Lowers the threshold to this one, if that is lower. */
void oc_kv_miss_sample_limit(struct oc_kv_miss_sample *s, uint64_t threshold);
/* It ignores a block that is not below the threshold. */
void oc_kv_miss_sample_add(struct oc_kv_miss_sample *s, struct oc_kv_missed missed);

#endif
