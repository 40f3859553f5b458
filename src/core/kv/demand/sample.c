/* A full sample drops about a quarter of its items, so an addition takes constant time on average.
 */
#include "core/kv/demand/sample.h"

void oc_kv_miss_sample_limit(struct oc_kv_miss_sample *s, uint64_t threshold) {
    size_t kept = 0;

    if (threshold >= s->threshold) {
        return;
    }
    for (size_t i = 0; i < s->count; i++) {
        if (s->items[i].block < threshold) {
            s->items[kept++] = s->items[i];
        }
    }
    s->threshold = threshold;
    s->count = kept;
}

void oc_kv_miss_sample_add(struct oc_kv_miss_sample *s, struct oc_kv_missed missed) {
    while (missed.block < s->threshold && s->count == OC_KV_MISS_SAMPLES) {
        oc_kv_miss_sample_limit(s, s->threshold / 4 * 3);
    }
    if (missed.block < s->threshold) {
        s->items[s->count++] = missed;
    }
}
