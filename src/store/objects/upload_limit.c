/* Uploads of unknown length may together use the free space, and evict an eighth of the cache.
 * Without that limit, one stream that turns out too large would evict every value before it fails.
 *
 * Their own evictions must not count as free space, neither for them nor for a retry. So the limit
 * goes by the space that the values would take without those evictions. */
#include "base/minmax.h"
#include "store/objects/store.h"

#define EVICT_PART 8u
#define RETRY_NS   (60 * OC_NS_PER_S) /* so long after a refusal, its evictions still count */

/* With the mutex. */
static void follow_values(struct oc_objects *s, struct oc_upload_limit *l, uint64_t now_ns) {
    uint64_t evicted = oc_n_get(&s->reclaim.evicted);
    uint64_t values =
        oc_min(oc_reclaim_compacted_bytes(s), oc_excess(oc_n_get(&s->log.space.used), l->bytes));

    if (l->bytes == 0 && now_ns >= l->refused_until_ns) {
        l->values_unevicted = values;
    } else if (evicted == l->evicted && values < l->values) { /* deleted or expired */
        l->values_unevicted = oc_excess(l->values_unevicted, l->values - values);
    }
    l->values_unevicted = oc_max(l->values_unevicted, values);
    l->values = values;
    l->evicted = evicted;
}

bool oc_upload_limit_take(struct oc_objects *s, uint64_t bytes) {
    struct oc_upload_limit *l = &s->upload_limit;
    uint64_t now_ns = oc_clock_now(s->cfg.clock).mono_ns;

    pthread_mutex_lock(&l->mu);
    follow_values(s, l, now_ns);
    uint64_t most =
        oc_reclaim_room_beside(s, l->values_unevicted) + oc_n_get(&s->log.space.cap) / EVICT_PART;
    bool fits = !s->cfg.reclaim || l->bytes + bytes <= most;

    if (fits) {
        l->bytes += bytes;
    } else {
        l->refused_until_ns = now_ns + RETRY_NS;
    }
    pthread_mutex_unlock(&l->mu);
    return fits;
}

void oc_upload_limit_give(struct oc_objects *s, uint64_t bytes) {
    struct oc_upload_limit *l = &s->upload_limit;

    if (bytes == 0) {
        return;
    }
    pthread_mutex_lock(&l->mu);
    OC_CHECK(bytes <= l->bytes);
    l->bytes -= bytes;
    pthread_mutex_unlock(&l->mu);
}
