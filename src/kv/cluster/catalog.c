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

const struct oc_kv_member *oc_kv_link_member(const struct oc_kv_host_link *link) {
    const struct oc_kv_members *members = link->layout->catalog->cfg.members;

    return oc_kv_members_admits(members) ? oc_kv_members_by_incarnation(members, &link->incarnation)
                                         : NULL;
}

bool oc_kv_catalog_is_member(void *catalog, const struct oc_kv_uuid *incarnation) {
    const struct oc_kv_catalog *c = catalog;

    return oc_kv_members_by_incarnation(c->cfg.members, incarnation) != NULL;
}

/* Our own snapshots stand for those of the other owners, which began for the same reason. */
bool oc_kv_catalog_refilling(const struct oc_kv_catalog *c) {
    const struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];

    for (size_t i = 0; i < l->hosts.count; i++) {
        if (l->links[i].publisher.phase == OC_KV_STREAM_SNAPSHOT &&
            !oc_kv_link_unreachable(&l->links[i])) {
            return true;
        }
    }
    return oc_kv_members_in_outage(c->cfg.members);
}

void oc_kv_catalog_members_changed(struct oc_kv_catalog *c) {
    const struct oc_kv_uuid *self = &oc_kv_members_self(c->cfg.members)->incarnation;
    bool registered_anew = !oc_kv_uuid_equal(self, &c->incarnation);

    oc_kv_each_layout (l, c) {
        oc_kv_directory_retain(&l->directory, oc_kv_catalog_is_member, c);
    }
    oc_kv_catalog_wake(&c->reap_timer, 0);
    if (c->stopping) {
        return;
    }
    (void)oc_kv_catalog_follow_placement(c); /* it retries by itself */
    c->incarnation = *self;
    oc_kv_each_layout (l, c) {
        oc_kv_layout_follow_members(l, registered_anew);
    }
    oc_kv_catalog_wake(&c->publish_timer, 0);
    oc_kv_catalog_wake(&c->locate_timer, 0);
}

int oc_kv_catalog_new(const struct oc_kv_catalog_config *cfg, struct oc_kv_catalog **ret,
                      struct oc_error *err) {
    struct oc_kv_catalog *c = calloc(1, sizeof *c);

    if (c == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "cannot allocate the catalog");
    }
    c->cfg = *cfg;
    oc_list_init(&c->all_layouts);
    oc_list_init(&c->syncs);
    oc_list_init(&c->records.link);
    oc_timer_init(&c->placement_timer, cfg->loop, oc_kv_catalog_on_placement);
    oc_timer_init(&c->reap_timer, cfg->loop, oc_kv_catalog_on_reap);
    oc_timer_init(&c->publish_timer, cfg->loop, oc_kv_catalog_on_publish);
    oc_timer_init(&c->locate_timer, cfg->loop, oc_kv_catalog_on_locate);
    oc_timer_init(&c->stop_timer, cfg->loop, oc_kv_catalog_on_stop);
    if (oc_kv_catalog_start_contact(c) < 0 || oc_kv_catalog_follow_placement(c) < 0 ||
        oc_kv_catalog_metrics_new(c) < 0 ||
        oc_kv_candidates_init(&c->candidates, OC_KV_CANDIDATE_CACHE_BYTES, oc_random_seed()) < 0) {
        oc_kv_catalog_free(c);
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "cannot allocate the catalog (lower --inventory-journal-bytes)");
    }
    oc_kv_store_listen(cfg->store, OC_KV_ON_RECORD, &c->records, oc_kv_catalog_on_record, c);
    *ret = c;
    return OC_OK;
}

void oc_kv_catalog_free(struct oc_kv_catalog *c) {
    if (c == NULL) {
        return;
    }
    OC_CHECK(c->sync_count == 0);
    oc_kv_listener_stop(&c->records);
    oc_timer_done(&c->placement_timer);
    oc_timer_done(&c->reap_timer);
    oc_timer_done(&c->publish_timer);
    oc_timer_done(&c->locate_timer);
    oc_timer_done(&c->stop_timer);
    oc_timer_done(&c->contact_timer);
    oc_list_each_safe (link, next, &c->all_layouts) {
        oc_kv_layout_free(OC_CONTAINER(link, struct oc_kv_layout, link));
    }
    if (c->metrics != NULL) {
        oc_metrics_free(c->metrics);
    }
    oc_kv_candidates_done(&c->candidates);
    free(c);
}
