/* The catalog's life cycle, and how it follows the member view. */
#include <stdlib.h>

#include "kv/cluster/catalog_int.h"

void oc_kv_catalog_wake(struct oc_timer *timer, uint64_t due_ns) {
    if (due_ns == UINT64_MAX) {
        return;
    }
    uint64_t now_ns = oc_mono_ns();
    uint64_t wait_ms = due_ns <= now_ns ? 0 : (due_ns - now_ns - 1) / OC_NS_PER_MS + 1;

    if (!oc_timer_running(timer) || timer->due_ns > now_ns + wait_ms * OC_NS_PER_MS) {
        (void)OC_COUNT(oc_timer_start(timer, wait_ms, 0) == OC_OK);
    }
}

const struct oc_kv_member *oc_kv_link_member(const struct oc_kv_link *link) {
    const struct oc_kv_members *members = link->catalog->cfg.members;

    return oc_kv_members_admits(members) ? oc_kv_members_by_incarnation(members, &link->incarnation)
                                         : NULL;
}

bool oc_kv_catalog_is_member(void *catalog, const struct oc_kv_uuid *incarnation) {
    const struct oc_kv_catalog *c = catalog;

    return oc_kv_members_by_incarnation(c->cfg.members, incarnation) != NULL;
}

void oc_kv_catalog_members_changed(struct oc_kv_catalog *c) {
    const struct oc_kv_uuid *self = &oc_kv_members_self(c->cfg.members)->incarnation;
    bool registered_anew = !oc_kv_uuid_equal(self, &c->incarnation);

    oc_kv_directory_retain(&c->directory, oc_kv_catalog_is_member, c);
    oc_kv_catalog_wake(&c->reap_timer, 0);
    if (c->stopping) {
        return;
    }
    c->incarnation = *self;
    for (size_t i = 0; i < c->placement.host_count; i++) {
        struct oc_kv_link *link = &c->links[i];
        const struct oc_kv_member *host = oc_kv_members_by_node(c->cfg.members, link->node_id);
        struct oc_kv_uuid incarnation = {0};

        if (host != NULL && c->placement.shards_of[i] != 0) {
            incarnation = host->incarnation;
        }
        bool replaced = !oc_kv_uuid_equal(&incarnation, &link->incarnation);
        link->incarnation = incarnation;
        link->lost |= replaced && oc_kv_finder_any(&c->finder, (unsigned)i) != NULL;
        if (replaced || registered_anew) {
            oc_kv_link_restart(link);
        }
    }
    oc_kv_catalog_wake(&c->publish_timer, 0);
    oc_kv_catalog_wake(&c->locate_timer, 0);
}

/* The links divide the journal by their hosts' shares of the shards. */
static int links_init(struct oc_kv_catalog *c) {
    c->links = calloc(c->placement.host_count, sizeof *c->links);
    if (c->links == NULL) {
        return OC_E_EXHAUSTED;
    }
    for (size_t i = 0; i < c->placement.host_count; i++) {
        struct oc_kv_link *link = &c->links[i];
        unsigned shards = c->placement.shards_of[i];
        uint64_t bytes = c->cfg.journal_bytes / OC_KV_SHARDS * (unsigned)__builtin_popcount(shards);

        link->catalog = c;
        link->node_id = c->cfg.catalog_nodes[i];
        link->local = strcmp(link->node_id, c->cfg.node_id) == 0;
        int r =
            oc_kv_publisher_init(&link->publisher, c->cfg.store, shards, bytes, oc_random_seed());
        if (r < 0) {
            return r;
        }
    }
    return OC_OK;
}

static unsigned hosted_shards(const struct oc_kv_catalog *c) {
    for (size_t i = 0; i < c->placement.host_count; i++) {
        if (strcmp(c->cfg.catalog_nodes[i], c->cfg.node_id) == 0) {
            return c->placement.shards_of[i];
        }
    }
    return 0;
}

int oc_kv_catalog_new(const struct oc_kv_catalog_config *cfg, struct oc_kv_catalog **ret,
                      struct oc_error *err) {
    struct oc_kv_catalog *c = calloc(1, sizeof *c);

    if (c == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "cannot allocate the catalog");
    }
    c->cfg = *cfg;
    oc_kv_placement_init(&c->placement, cfg->catalog_nodes, cfg->catalog_node_count);
    oc_kv_directory_init(&c->directory, hosted_shards(c), cfg->budget_bytes, oc_random_seed());
    oc_kv_finder_init(&c->finder, &c->placement, oc_random_seed());
    oc_list_init(&c->syncs);
    oc_timer_init(&c->reap_timer, cfg->loop, oc_kv_catalog_on_reap);
    oc_timer_init(&c->publish_timer, cfg->loop, oc_kv_catalog_on_publish);
    oc_timer_init(&c->locate_timer, cfg->loop, oc_kv_catalog_on_locate);
    oc_timer_init(&c->stop_timer, cfg->loop, oc_kv_catalog_on_stop);
    if (links_init(c) < 0 || oc_kv_catalog_metrics_new(c) < 0 ||
        oc_kv_candidates_init(&c->candidates, OC_KV_CANDIDATE_CACHE_BYTES, oc_random_seed()) < 0) {
        oc_kv_catalog_free(c);
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "cannot allocate the catalog (lower --inventory-journal-bytes)");
    }
    cfg->store->on_record = oc_kv_catalog_on_record;
    cfg->store->on_record_arg = c;
    *ret = c;
    return OC_OK;
}

void oc_kv_catalog_free(struct oc_kv_catalog *c) {
    if (c == NULL) {
        return;
    }
    OC_CHECK(c->sync_count == 0);
    c->cfg.store->on_record = NULL;
    oc_timer_done(&c->reap_timer);
    oc_timer_done(&c->publish_timer);
    oc_timer_done(&c->locate_timer);
    oc_timer_done(&c->stop_timer);
    for (size_t i = 0; c->links != NULL && i < c->placement.host_count; i++) {
        oc_kv_publisher_done(&c->links[i].publisher);
    }
    if (c->metrics != NULL) {
        oc_metrics_free(c->metrics);
    }
    oc_kv_candidates_done(&c->candidates);
    oc_kv_finder_done(&c->finder);
    oc_kv_directory_done(&c->directory);
    free(c->links);
    free(c);
}
