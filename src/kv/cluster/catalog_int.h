/* What the catalog's drivers share: catalog.c, catalog_host.c, catalog_publish.c,
 * catalog_locate.c and catalog_metrics.c. */
#ifndef OC_KV_CLUSTER_CATALOG_INT_H
#define OC_KV_CLUSTER_CATALOG_INT_H

#include "base/metrics.h"
#include "core/catalog/publisher.h"
#include "kv/cluster/catalog.h"
#include "kv/cluster/catalog_metrics.h"
#include "kv/cluster/catalog_wire.h"

/* This manager's side of one configured catalog host, which may be this manager. */
struct oc_kv_link {
    struct oc_kv_catalog *catalog;
    const char *node_id;
    bool local;
    /* The incarnation that we talk to. All zero while it is absent, or if it has no shards. */
    struct oc_kv_uuid incarnation;
    bool lost; /* its lookups must fail: it is gone, or a call could not start */
    struct oc_kv_publisher publisher;
    struct oc_kv_call *call; /* the outstanding update */
};

struct oc_kv_catalog {
    struct oc_kv_catalog_config cfg;
    struct oc_kv_placement placement;
    struct oc_kv_uuid incarnation; /* ours, as the links know it */
    struct oc_kv_link *links;      /* one for each host */
    struct oc_metrics *metrics;

    struct oc_kv_directory directory;
    struct oc_timer reap_timer;
    uint64_t iteration_ns; /* the loop iteration in which so many records were applied */
    size_t iteration_records;

    struct oc_timer publish_timer;
    size_t next_link; /* the first to be served when updates are due */
    struct oc_list syncs;
    size_t sync_count;

    struct oc_kv_finder finder;
    struct oc_kv_candidates candidates;
    struct oc_timer locate_timer;
    uint64_t cache_hits, cache_misses;

    bool stopping;
    struct oc_timer stop_timer;
    void (*stopped)(void *arg);
    void *stopped_arg;
};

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
const struct oc_kv_member *oc_kv_link_member(const struct oc_kv_link *link);
bool oc_kv_catalog_is_member(void *catalog, const struct oc_kv_uuid *incarnation);

/* catalog_host.c */
void oc_kv_catalog_on_reap(struct oc_timer *timer);

/* catalog_publish.c */
void oc_kv_catalog_on_record(void *catalog, const struct oc_kv_record *record);
void oc_kv_catalog_on_publish(struct oc_timer *timer);
void oc_kv_catalog_on_stop(struct oc_timer *timer);
/* The link has another incarnation at one of its ends. */
void oc_kv_link_restart(struct oc_kv_link *link);

/* catalog_locate.c */
void oc_kv_catalog_on_locate(struct oc_timer *timer);
/* Gives up the batches of every lost link. */
void oc_kv_catalog_end_lost(struct oc_kv_catalog *c);

#endif
