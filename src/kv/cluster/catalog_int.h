/* What the catalog's drivers, the files catalog*.c, share. */
#ifndef OC_KV_CLUSTER_CATALOG_INT_H
#define OC_KV_CLUSTER_CATALOG_INT_H

#include "base/metrics.h"
#include "core/kv/catalog/publisher.h"
#include "kv/cluster/catalog.h"
#include "kv/cluster/catalog_metrics.h"
#include "kv/cluster/catalog_wire.h"

/* This manager's side of one configured catalog host, which may be this manager. */
struct oc_kv_host_link {
    struct oc_kv_layout *layout;
    unsigned host; /* its position among the layout's hosts */
    const char *node_id;
    bool local;
    /* The incarnation that we talk to. All zero while it is absent, or if it has no shards. */
    struct oc_kv_uuid incarnation;
    bool lost;           /* its lookups must fail: it is gone, or a call could not start */
    int failure;         /* of the last update, or 0 */
    uint64_t failing_ns; /* when the first of the failed updates in a row was sent */
    struct oc_kv_publisher publisher;
    struct oc_kv_call *call; /* the outstanding update */
};

/* Lookups use the current layout. The first three are fed and answer. */
enum oc_kv_role { OC_KV_CURRENT, OC_KV_NEXT, OC_KV_PREVIOUS, OC_KV_RETIRED };

/* The catalog under one placement. During a change, layouts run side by side and share nothing but
 * the candidate cache. */
struct oc_kv_layout {
    struct oc_kv_catalog *catalog;
    struct oc_list link;
    enum oc_kv_role role;
    struct oc_kv_hosts hosts;
    struct oc_kv_placement placement;
    struct oc_kv_directory directory;
    struct oc_kv_finder finder;
    uint64_t ready_ns;              /* when it was first seen ready for the switch, or 0 */
    size_t next_link;               /* the first to be served when updates are due */
    struct oc_kv_host_link links[]; /* one for each host */
};

/* Counts that outlive their layout. */
struct oc_kv_totals {
    struct oc_kv_publisher_stats streams;
    uint64_t refused[OC_KV_SHARDS], dropped[OC_KV_SHARDS];
    uint64_t departed_owners, reaped_replicas, reaped_keys, coalesced, failovers;
};

/* A block, and the store's sequence when the use of all blocks before it was last published. */
struct oc_kv_tip {
    uint64_t code, sequence;
};

struct oc_kv_uses {
    uint32_t recent[1u << 16]; /* tags of those that were published lately */
    struct oc_kv_tip tips[1u << 14];
    uint64_t climbs[1024]; /* a ring of the code that each visits next */
    size_t first_climb, climb_count;
    size_t climbed; /* blocks, by the first */
};

struct oc_kv_catalog {
    struct oc_kv_catalog_config cfg;
    struct oc_kv_uuid incarnation; /* ours, as the links know it */
    uint64_t blocks[OC_KV_SHARDS]; /* of the store */
    struct oc_kv_totals freed;
    struct oc_metrics *metrics;

    struct oc_list all_layouts;
    struct oc_kv_layout *layouts[OC_KV_RETIRED]; /* by role; only the current one is never NULL */
    struct oc_timer placement_timer;
    uint64_t retire_ns; /* for the previous layout */

    struct oc_timer reap_timer;
    uint64_t iteration_ns; /* the loop iteration in which so many records were applied */
    size_t iteration_records;
    struct oc_kv_listener records;

    struct oc_timer publish_timer;
    struct oc_list syncs;
    size_t sync_count;
    struct oc_kv_uses uses;

    struct oc_kv_candidates candidates;
    struct oc_timer locate_timer;
    uint64_t cache_hits, cache_misses;

    struct oc_timer contact_timer;
    struct oc_kv_call *heartbeat; /* to a drained member */
    size_t next_member;

    bool stopping;
    struct oc_timer stop_timer;
    void (*stopped)(void *arg);
    void *stopped_arg;
};

/* The layout after `at`, or NULL. */
static inline struct oc_kv_layout *oc_kv_layout_after(const struct oc_kv_catalog *c,
                                                      const struct oc_list *at) {
    return at->next == &c->all_layouts ? NULL : OC_CONTAINER(at->next, struct oc_kv_layout, link);
}

#define oc_kv_each_layout(l, c)                                                                    \
    for (struct oc_kv_layout * (l) = oc_kv_layout_after(c, &(c)->all_layouts); (l) != NULL;        \
         (l) = oc_kv_layout_after(c, &(l)->link))

static inline struct oc_kv_standing *oc_kv_link_standing(const struct oc_kv_host_link *link) {
    return &link->layout->finder.standings.hosts[link->host];
}

static inline bool oc_kv_link_unreachable(const struct oc_kv_host_link *link) {
    return link->failure == OC_E_DEADLINE || link->failure == OC_E_UNAVAILABLE;
}

static inline uint64_t oc_kv_catalog_now(const struct oc_kv_catalog *c) {
    return oc_loop_now(c->cfg.loop).mono_ns;
}

static inline void oc_kv_catalog_count(struct oc_kv_catalog *c, enum oc_kv_catalog_metric id,
                                       unsigned label, size_t n) {
    oc_metrics_add(c->metrics, id, oc_metrics_series(c->metrics, id, label, 0, 0), (int64_t)n);
}

/* catalog.c */
/* Makes the timer fire at `due_ns` at the latest. UINT64_MAX does nothing. */
void oc_kv_catalog_wake(struct oc_timer *timer, uint64_t due_ns);
/* The member behind a link, or NULL. */
const struct oc_kv_member *oc_kv_link_member(const struct oc_kv_host_link *link);
bool oc_kv_catalog_is_member(void *catalog, const struct oc_kv_uuid *incarnation);

/* catalog_layout.c */
/* Makes the layouts match the placement. Without memory it tries again later. */
int oc_kv_catalog_follow_placement(struct oc_kv_catalog *c);
void oc_kv_catalog_on_placement(struct oc_timer *timer);
void oc_kv_layout_follow_members(struct oc_kv_layout *l, bool registered_anew);
/* Proposes to make the next layout current, if its hosts are complete. */
void oc_kv_layout_try_switch(struct oc_kv_layout *l);
void oc_kv_layout_free(struct oc_kv_layout *l); /* its calls must have ended */
void oc_kv_link_set_lost(struct oc_kv_host_link *link, bool lost);

/* catalog_contact.c */
int oc_kv_catalog_start_contact(struct oc_kv_catalog *c);
void oc_kv_catalog_stop_contact(struct oc_kv_catalog *c);

/* catalog_metrics.c */
void oc_kv_totals_add(struct oc_kv_totals *sum, const struct oc_kv_layout *l);

/* catalog_host.c */
void oc_kv_catalog_on_reap(struct oc_timer *timer);

/* catalog_publish.c */
void oc_kv_catalog_on_record(void *catalog, const struct oc_kv_store_event *e);
void oc_kv_catalog_on_publish(struct oc_timer *timer);
void oc_kv_catalog_on_stop(struct oc_timer *timer);
/* The link has another incarnation at one of its ends. */
void oc_kv_link_restart(struct oc_kv_host_link *link);
/* The layouts have changed their roles. */
void oc_kv_catalog_mark_syncs(struct oc_kv_catalog *c);

/* catalog_uses.c */
/* Goes on with the climbs, as far as the journals have room. */
void oc_kv_catalog_climb(struct oc_kv_catalog *c);

/* catalog_locate.c */
void oc_kv_catalog_on_locate(struct oc_timer *timer);
/* Gives up the batches of every lost link. */
void oc_kv_catalog_end_lost(struct oc_kv_catalog *c);

#endif
