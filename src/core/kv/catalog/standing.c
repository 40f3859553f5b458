/* A host's standing is one number, its cost. Each shard goes to its cheapest host. */
#include "core/kv/catalog/standing.h"

#include "base/plant.h"

enum level { LEVEL_COMPLETE, LEVEL_CATCHING_UP, LEVEL_FILLING, LEVEL_FAILING };

#define LEVEL_SHIFT 62

void oc_kv_standings_init(struct oc_kv_standings *s, const struct oc_kv_placement *placement,
                          uint64_t seed) {
    unsigned seen = 0;

    *s = (struct oc_kv_standings){.placement = placement, .seed = seed};
    for (size_t i = 0; i < placement->host_count; i++) {
        if ((seen & placement->shards_of[i]) != 0) {
            s->replicated = true;
        }
        seen |= placement->shards_of[i];
    }
}

void oc_kv_standings_reset(struct oc_kv_standings *s, unsigned host) {
    struct oc_kv_standing *h = &s->hosts[host];

    *h = (struct oc_kv_standing){.absent = h->absent, .local = h->local};
}

void oc_kv_standings_failed(struct oc_kv_standings *s, unsigned host, uint64_t now_ns) {
    s->hosts[host].failing = true;
    s->hosts[host].since_ns = now_ns;
}

void oc_kv_standings_heard(struct oc_kv_standings *s, unsigned host, bool complete,
                           uint64_t now_ns) {
    struct oc_kv_standing *h = &s->hosts[host];

    h->since_ns = h->failing ? now_ns : h->since_ns;
    h->failing = false;
    h->complete = complete;
}

bool oc_kv_standings_ready(const struct oc_kv_standings *s) {
    for (size_t i = 0; i < s->placement->host_count; i++) {
        if (s->placement->shards_of[i] != 0 && !oc_kv_standing_good(&s->hosts[i])) {
            return OC_PLANT(KV_EARLY_SWITCH);
        }
    }
    return true;
}

/* Among failing hosts, the one that failed longest ago is the most likely to be back. */
static uint64_t cost_of(const struct oc_kv_standings *s, unsigned host, uint64_t now_ns) {
    const struct oc_kv_standing *h = &s->hosts[host];
    uint64_t order = h->local ? 0 : oc_kv_mix(s->seed + host) >> 2;
    enum level level = LEVEL_COMPLETE;

    if (h->failing) {
        level = LEVEL_FAILING;
        order = h->since_ns >> 2;
    } else if (!h->complete && !OC_PLANT(KV_TRUST_EMPTY_HOST)) {
        level = LEVEL_FILLING;
    } else if (h->since_ns != 0 && now_ns - h->since_ns < OC_KV_CATCH_UP_NS) {
        level = LEVEL_CATCHING_UP;
    }
    return (uint64_t)level << LEVEL_SHIFT | order;
}

struct oc_kv_route oc_kv_standings_route(const struct oc_kv_standings *s, unsigned excluded,
                                         uint64_t now_ns) {
    uint64_t costs[OC_KV_SHARDS] = {0};
    struct oc_kv_route route;

    memset(&route, OC_KV_NO_HOST, sizeof route);
    for (unsigned host = 0; host < s->placement->host_count; host++) {
        bool usable = !s->hosts[host].absent && (excluded & 1u << host) == 0;
        uint64_t cost = cost_of(s, host, now_ns);

        for (unsigned set = usable ? s->placement->shards_of[host] : 0; set != 0; set &= set - 1) {
            int shard = __builtin_ctz(set);

            if (route.host_of[shard] == OC_KV_NO_HOST || cost < costs[shard]) {
                route.host_of[shard] = (uint8_t)host;
                costs[shard] = cost;
            }
        }
    }
    return route;
}
