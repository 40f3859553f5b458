/* The speed by which a sliding lease judges the blocks that it has no room for. Its first reads may
 * have opened a connection, or shared the link with a burst that has ended since. So it reads the
 * end of its room separately, and the faster of the two speeds counts. */
#include "base/minmax.h"
#include "core/kv/request/private.h"

#define SAMPLE_DIVISOR 4u /* of the lease's blocks */
/* The sample may have joined another load's read just before its end. */
#define SPEEDUP_MAX 4u

uint64_t oc_kv_sample_limit(struct oc_kv_load *l, uint64_t room) {
    const struct oc_kv_lease_time *t = &l->lease->time;
    uint64_t sample_blocks = (l->lease->count + room) / SAMPLE_DIVISOR;
    bool slides = l->kind == OC_KV_LOAD_SLIDING || l->kind == OC_KV_LOAD_REST;

    if (!slides || t->limit_ns == 0 || l->run.left.keys.count <= room || l->run.sample.begun) {
        return room;
    }
    if (room > sample_blocks) {
        return room - sample_blocks;
    }
    l->run.sample = (struct load_sample){
        .begun = true, .earlier_ns = t->read_ns, .earlier_bytes = t->read_bytes};
    return room;
}

void oc_kv_sample_end(struct oc_kv_load *l) {
    struct oc_kv_lease_time *t = &l->lease->time;
    const struct load_sample *s = &l->run.sample;

    if (!s->begun || t->read_bytes == s->earlier_bytes) {
        return;
    }
    double ns_per_byte =
        (double)(t->read_ns - s->earlier_ns) / (double)(t->read_bytes - s->earlier_bytes);
    double all_ns = ns_per_byte * (double)t->read_bytes;
    if (all_ns < (double)t->read_ns) {
        t->read_ns = oc_max((uint64_t)all_ns, t->read_ns / SPEEDUP_MAX);
    }
}
