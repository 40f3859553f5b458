/* What a manager knows about the catalog hosts, and so which replica of a shard it asks.
 *
 * From best to worst, a host is complete; back from a failure for less than 2 s, in which owners
 * catch up; still being filled; or failing. Among equals the local host comes first, and the others
 * in an order that each manager draws at random. That spreads lookups evenly, and sends each to few
 * hosts. The inventory stream is the probe that ends a failure, so no lookup waits for that. */
#ifndef OC_CORE_KV_CATALOG_STANDING_H
#define OC_CORE_KV_CATALOG_STANDING_H

#include "base/clock.h"
#include "core/kv/catalog/placement.h"

#define OC_KV_NO_HOST     UINT8_MAX
#define OC_KV_CATCH_UP_NS (2 * OC_NS_PER_S)

struct oc_kv_standing {
    bool absent, local; /* the caller sets these two */
    bool complete;      /* by its last acknowledgement */
    bool failing;
    uint64_t since_ns; /* of its last failure, or of the recovery from it; 0: none */
};

struct oc_kv_standings {
    const struct oc_kv_placement *placement;
    bool replicated; /* some shard has more than one host */
    uint64_t seed;
    struct oc_kv_standing hosts[OC_KV_HOSTS_MAX];
};

struct oc_kv_route {
    uint8_t host_of[OC_KV_SHARDS]; /* or OC_KV_NO_HOST */
};

void oc_kv_standings_init(struct oc_kv_standings *s, const struct oc_kv_placement *placement,
                          uint64_t seed);
/* The host is another incarnation, or none. */
void oc_kv_standings_reset(struct oc_kv_standings *s, unsigned host);
/* A call to it has failed or is slow. */
void oc_kv_standings_failed(struct oc_kv_standings *s, unsigned host, uint64_t now_ns);
/* It has acknowledged an inventory update. */
void oc_kv_standings_heard(struct oc_kv_standings *s, unsigned host, bool complete,
                           uint64_t now_ns);

static inline bool oc_kv_standing_good(const struct oc_kv_standing *h) {
    return !h->absent && h->complete && !h->failing;
}

/* Whether lookups can move to this placement: every host that has shards is in good standing. */
bool oc_kv_standings_ready(const struct oc_kv_standings *s);
/* The best host for each shard, other than those in the set `excluded`. */
struct oc_kv_route oc_kv_standings_route(const struct oc_kv_standings *s, unsigned excluded,
                                         uint64_t now_ns);

#endif
