/* Each feed is a listener of the store, so a manager without feeds does no work for them. */
#include "kv/manager/engines/feed.h"

#include <stdlib.h>

#include "kv/channel/removals.h"

/* Of all tenants together. Every change of the store visits each feed. */
#define FEEDS_MAX 256u

struct oc_kv_feed {
    struct oc_kv_listener changes;
    struct oc_kv_engines *engines;
    struct oc_kv_digest name;
    struct oc_kv_removals *removals;
    uint64_t head;
    uint8_t tenant;
};

static void on_change(void *feed, const struct oc_kv_store_event *change) {
    struct oc_kv_feed *f = feed;

    if (!change->present && memcmp(&change->ns->name, &f->name, sizeof f->name) == 0) {
        oc_kv_removals_write(f->removals, &f->head, change->hash);
    }
}

int oc_kv_feed_new(struct oc_kv_engines *e, uint8_t tenant, const struct oc_kv_namespace *ns,
                   const struct oc_kv_region *region, struct oc_kv_feed **ret,
                   struct oc_error *err) {
    /* The kernel would charge the missing pages of a sparse file to the manager. */
    if (region->gpu != NULL || region->bytes < sizeof(struct oc_kv_removals) ||
        (region->sparse && tenant != 0)) {
        return oc_error_set(err, OC_E_INVALID, "a feed needs %zu bytes of allocated host memory",
                            sizeof(struct oc_kv_removals));
    }
    if (e->feed_count[tenant] >= FEEDS_MAX / oc_kv_store_share_count(e->cache->store)) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the tenant already has %u feeds",
                            e->feed_count[tenant]);
    }
    struct oc_kv_feed *f = malloc(sizeof *f);
    if (f == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager is out of memory");
    }
    *f = (struct oc_kv_feed){
        .engines = e, .name = ns->name, .removals = (void *)region->shm.base, .tenant = tenant};
    oc_kv_store_listen(e->cache->store, OC_KV_ON_CHANGE, &f->changes, on_change, f);
    e->feed_count[tenant]++;
    oc_kv_count(e->cache->metrics, OC_KV_M_FEEDS, 0, 1);
    *ret = f;
    return 0;
}

void oc_kv_feed_free(struct oc_kv_feed *f) {
    if (f == NULL) {
        return;
    }
    oc_kv_listener_stop(&f->changes);
    f->engines->feed_count[f->tenant]--;
    oc_kv_count(f->engines->cache->metrics, OC_KV_M_FEEDS, 0, -1);
    free(f);
}

size_t oc_kv_feed_find(const struct oc_kv_feed *f, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, uint8_t *ret_sources) {
    const struct oc_kv_store *store = f->engines->cache->store;
    size_t found = 0;

    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        const struct oc_kv_block *b = oc_kv_store_find(store, ns, hash);

        if (b != NULL && b->state == OC_KV_SEALED) {
            ret_sources[i] = OC_KV_FROM_DRAM;
            found++;
        } else if (oc_kv_store_has(store, ns, hash)) {
            ret_sources[i] = OC_KV_FROM_SSD;
            found++;
        } else {
            ret_sources[i] = OC_KV_NOWHERE;
        }
    }
    return found;
}
