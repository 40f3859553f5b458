/* The layouts' life cycle: they follow the placement in etcd, and their links follow the members.
 */
#include <stdlib.h>

#include "base/log.h"
#include "base/plant.h"
#include "kv/cluster/catalog_int.h"

/* The previous hosts are fed and answer for so long, for managers that see a switch late. */
#define RETIRE_NS     (5 * OC_NS_PER_S)
#define RETRY_NS      OC_NS_PER_S
#define HEAD_START_NS (3 * OC_NS_PER_S)

/* ---- links ---- */

void oc_kv_link_set_lost(struct oc_kv_host_link *link, bool lost) {
    link->lost = lost;
    oc_kv_link_standing(link)->absent =
        lost || !oc_kv_catalog_is_member(link->layout->catalog, &link->incarnation);
}

static void follow_host(struct oc_kv_host_link *link, bool registered_anew) {
    struct oc_kv_layout *l = link->layout;
    const struct oc_kv_member *host = oc_kv_members_by_node(l->catalog->cfg.members, link->node_id);
    struct oc_kv_uuid incarnation = {0};

    if (host != NULL && link->publisher.shards != 0 && l->role != OC_KV_RETIRED) {
        incarnation = host->incarnation;
    }
    bool replaced = !oc_kv_uuid_equal(&incarnation, &link->incarnation);
    link->incarnation = incarnation;
    link->publisher.members = l->directory.members;
    oc_kv_link_set_lost(link, link->lost ||
                                  (replaced && oc_kv_finder_any(&l->finder, link->host) != NULL));
    if (replaced || registered_anew) {
        oc_kv_standings_reset(&l->finder.standings, link->host);
        oc_kv_link_restart(link);
    }
}

void oc_kv_layout_follow_members(struct oc_kv_layout *l, bool registered_anew) {
    l->directory.members = oc_kv_members_count(l->catalog->cfg.members);
    if (registered_anew) {
        oc_kv_directory_doubt(&l->directory);
    }
    for (size_t i = 0; i < l->hosts.count; i++) {
        follow_host(&l->links[i], registered_anew);
    }
}

/* The links divide the journal by their hosts' shares of the shards. */
static int link_init(struct oc_kv_layout *l, unsigned host) {
    const struct oc_kv_catalog *c = l->catalog;
    struct oc_kv_host_link *link = &l->links[host];
    unsigned shards = l->placement.shards_of[host];
    uint64_t bytes = c->cfg.journal_bytes / OC_KV_SHARDS / l->hosts.replicas *
                     (unsigned)__builtin_popcount(shards);
    int r = oc_kv_publisher_init(&link->publisher, c->cfg.store, shards, bytes, oc_random_seed());

    link->layout = l;
    link->host = host;
    link->node_id = l->hosts.nodes[host];
    link->local = strcmp(link->node_id, c->cfg.node_id) == 0;
    *oc_kv_link_standing(link) = (struct oc_kv_standing){.absent = true, .local = link->local};
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        link->publisher.blocks += (shards & 1u << s) != 0 ? c->blocks[s] : 0;
    }
    return r;
}

/* ---- layouts ---- */

static unsigned hosted_shards(const struct oc_kv_layout *l) {
    for (size_t i = 0; i < l->hosts.count; i++) {
        if (strcmp(l->hosts.nodes[i], l->catalog->cfg.node_id) == 0) {
            return l->placement.shards_of[i];
        }
    }
    return 0;
}

void oc_kv_layout_free(struct oc_kv_layout *l) {
    oc_kv_totals_add(&l->catalog->freed, l);
    for (size_t i = 0; i < l->hosts.count; i++) {
        oc_kv_publisher_done(&l->links[i].publisher);
    }
    oc_kv_finder_done(&l->finder);
    oc_kv_directory_done(&l->directory);
    oc_list_remove(&l->link);
    free(l);
}

/* NULL without memory. */
static struct oc_kv_layout *layout_new(struct oc_kv_catalog *c, const struct oc_kv_hosts *hosts) {
    struct oc_kv_layout *l = calloc(1, sizeof *l + hosts->count * sizeof l->links[0]);

    if (l == NULL) {
        return NULL;
    }
    l->catalog = c;
    l->hosts = *hosts;
    l->role = OC_KV_NEXT;
    oc_kv_placement_init(&l->placement, hosts);
    oc_kv_directory_init(&l->directory, hosted_shards(l), c->cfg.budget_bytes, oc_random_seed());
    oc_kv_finder_init(&l->finder, &l->placement, oc_random_seed());
    oc_list_push_back(&c->all_layouts, &l->link);
    for (unsigned host = 0; host < hosts->count; host++) {
        if (link_init(l, host) < 0) {
            oc_kv_layout_free(l);
            return NULL;
        }
    }
    oc_kv_layout_follow_members(l, false);
    return l;
}

/* The timers end its lookups and free it. */
static void retire(struct oc_kv_catalog *c, enum oc_kv_role role) {
    struct oc_kv_layout *l = OC_TAKE(c->layouts[role]);

    if (l != NULL) {
        l->role = OC_KV_RETIRED;
        oc_kv_layout_follow_members(l, false);
        oc_kv_directory_retire(&l->directory);
        oc_kv_catalog_wake(&c->locate_timer, 0);
        oc_kv_catalog_wake(&c->reap_timer, 0);
    }
}

static bool has_hosts(const struct oc_kv_layout *l, const struct oc_kv_hosts *hosts) {
    return l != NULL ? oc_kv_hosts_equal(&l->hosts, hosts) : hosts->count == 0;
}

/* False without memory. */
static bool set_next(struct oc_kv_catalog *c, const struct oc_kv_hosts *hosts) {
    if (!has_hosts(c->layouts[OC_KV_NEXT], hosts)) {
        retire(c, OC_KV_NEXT);
        /* A restored etcd can name them again, and two layouts must not share a fingerprint. */
        if (has_hosts(c->layouts[OC_KV_PREVIOUS], hosts)) {
            retire(c, OC_KV_PREVIOUS);
        }
        c->layouts[OC_KV_NEXT] = hosts->count > 0 ? layout_new(c, hosts) : NULL;
        oc_kv_catalog_mark_syncs(c);
    }
    return has_hosts(c->layouts[OC_KV_NEXT], hosts);
}

static void log_placement(const struct oc_kv_catalog *c, const struct oc_kv_hosts *hosts) {
    const char *message = "using the catalog placement stored in etcd";

    if (oc_kv_members_lists_catalog_nodes(c->cfg.members)) {
        message = "using the catalog placement stored in etcd, which overrides --catalog-nodes";
    }
    oc_log(OC_LOG_INFO, message, OC_F_U64("nodes", hosts->count),
           OC_F_U64("replicas", hosts->replicas));
}

static void switch_to_next(struct oc_kv_catalog *c) {
    retire(c, OC_KV_PREVIOUS);
    c->layouts[OC_KV_PREVIOUS] = c->layouts[OC_KV_CURRENT];
    c->layouts[OC_KV_CURRENT] = OC_TAKE(c->layouts[OC_KV_NEXT]);
    c->layouts[OC_KV_CURRENT]->role = OC_KV_CURRENT;
    if (c->layouts[OC_KV_PREVIOUS] == NULL) {
        return;
    }
    const struct oc_kv_hosts *hosts = &c->layouts[OC_KV_CURRENT]->hosts;
    bool was_used = oc_kv_catalog_is_member(c, &c->incarnation) && !OC_PLANT(KV_EARLY_RETIREMENT);

    c->layouts[OC_KV_PREVIOUS]->role = OC_KV_PREVIOUS;
    c->retire_ns = oc_kv_catalog_now(c) + (was_used ? RETIRE_NS : 0);
    oc_kv_catalog_mark_syncs(c);
    log_placement(c, hosts);
}

int oc_kv_catalog_follow_placement(struct oc_kv_catalog *c) {
    const struct oc_kv_placement_record *record = oc_kv_members_placement(c->cfg.members);

    if (!has_hosts(c->layouts[OC_KV_CURRENT], &record->current) && set_next(c, &record->current)) {
        switch_to_next(c);
    }
    if (c->layouts[OC_KV_PREVIOUS] != NULL && oc_kv_catalog_now(c) >= c->retire_ns) {
        retire(c, OC_KV_PREVIOUS);
    } else if (c->layouts[OC_KV_PREVIOUS] != NULL) {
        oc_kv_catalog_wake(&c->placement_timer, c->retire_ns);
    }
    if (!has_hosts(c->layouts[OC_KV_CURRENT], &record->current) || !set_next(c, &record->next)) {
        oc_log_limited(OC_LOG_WARN, "cannot allocate the catalog for a placement",
                       OC_F_U64("generation", record->generation));
        oc_kv_catalog_wake(&c->placement_timer, oc_kv_catalog_now(c) + RETRY_NS);
        return OC_E_EXHAUSTED;
    }
    return OC_OK;
}

void oc_kv_catalog_on_placement(struct oc_timer *timer) {
    oc_kv_catalog_members_changed(OC_CONTAINER(timer, struct oc_kv_catalog, placement_timer));
}

/* The new hosts try first, so that few managers race for the write. But they may not reach each
 * other. */
void oc_kv_layout_try_switch(struct oc_kv_layout *l) {
    struct oc_kv_members *members = l->catalog->cfg.members;
    uint64_t now_ns = oc_kv_catalog_now(l->catalog);

    if (l->role != OC_KV_NEXT || !oc_kv_standings_ready(&l->finder.standings)) {
        return;
    }
    if (l->ready_ns == 0) {
        l->ready_ns = now_ns;
    }
    if (l->directory.hosted != 0 || now_ns - l->ready_ns > HEAD_START_NS) {
        oc_kv_members_finish_change(members, &l->hosts);
    }
}

const struct oc_kv_standing *oc_kv_catalog_standing(const struct oc_kv_catalog *c,
                                                    const struct oc_kv_hosts *hosts, size_t host) {
    oc_kv_each_layout (l, c) {
        if (has_hosts(l, hosts) && l->role != OC_KV_RETIRED) {
            return &l->finder.standings.hosts[host];
        }
    }
    return NULL;
}
