/* The patience of discovery. */
#include "kv/transfer/search.h"

#include "core/catalog/finder.h"

/* A host may be known as stalled already, but the finder asks its replicas only after a while. */
#define HEDGE_TICKS (OC_KV_FINDER_HEDGE_NS / OC_NS_PER_MS / OC_PULSE_TICK_MS + 1)
/* The finder also gives calls up early, to let other hosts have their turn. */
#define EARLY_REPEATS 2u

bool oc_kv_search_heard(struct oc_kv_fetcher *f, const struct oc_kv_locate *locate) {
    const struct oc_kv_member *hosts[OC_KV_HOSTS_MAX];
    bool heard = false;

    for (size_t i = oc_kv_locate_hosts(locate, hosts); i-- > 0;) {
        heard |= !oc_kv_fetcher_watch(f, hosts[i]);
    }
    return heard;
}

bool oc_kv_search_tick(struct oc_kv_search *s, const struct oc_kv_fetcher *f, bool heard) {
    s->ticks++;
    s->idle_ticks++;
    return (heard || s->idle_ticks <= HEDGE_TICKS) &&
           s->idle_ticks * OC_PULSE_TICK_MS <= f->transfer->limits.progress_ms;
}

bool oc_kv_search_repeats(struct oc_kv_search *s, const struct oc_kv_fetcher *f, int code) {
    uint64_t progress_ms = f->transfer->limits.progress_ms;

    return code == OC_E_DEADLINE && s->ticks * OC_PULSE_TICK_MS < progress_ms &&
           s->repeats++ < EARLY_REPEATS + progress_ms * OC_NS_PER_MS / OC_KV_FINDER_DEADLINE_NS;
}
