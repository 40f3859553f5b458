/* The service itself: its tables and workers. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "object/admin/admin.h"
#include "object/admin/ui.h"
#include "object/grpc/grpc.h"
#include "object/local/local.h"
#include "object/local/types.h"
#include "object/node/service.h"
#include "object/op/cursors.h"
#include "object/op/guard.h"
#include "object/op/update.h"
#include "object/remote/find_cursor.h"
#include "object/remote/relay.h"
#include "object/replica/replica.h"
#include "object/route/route.h"
#include "rpc/reflection.h"

/* Jobs that wait for a mover. An operation has at most one, so this many operations are in progress
 * before one has to try again (oc_svc_submit). */
#define MOVER_QUEUE 16384u
/* Objects that a worker keeps for reuse. */
#define CACHED_OPS  256u
#define BUFFERS_MIN ((uint64_t)8 << 20)

const struct oc_method *oc_svc_methods(const struct oc_svc *s, size_t *ret_count) {
    *ret_count = s->method_count;
    return s->methods;
}

const char *const *oc_svc_names(const struct oc_svc *s) {
    static const char *const alone[] = {"cache.CacheService", "ocache.v1.Objects", NULL};
    static const char *const clustered[] = {"cache.CacheService", "ocache.v1.Objects",
                                            "cache.ClusterService", "ocache.v1.Cluster", NULL};

    return s->cluster ? clustered : alone;
}

struct oc_reflection oc_svc_reflection(bool in_cluster) {
    extern const unsigned char oc_descriptors[];
    extern const size_t oc_descriptors_bytes;
    static const char *const cluster_only[] = {"ClusterService", "Cluster", NULL};

    return (struct oc_reflection){oc_span(oc_descriptors, oc_descriptors_bytes),
                                  in_cluster ? NULL : cluster_only};
}

/* ---- life ---- */

static int start_movers(struct oc_svc *s, struct oc_error *err) {
    int r = oc_movers_new(&s->read_movers, s->cfg.read_movers, MOVER_QUEUE, err);

    if (r == 0) {
        r = oc_movers_new(&s->bulk_movers, s->cfg.bulk_movers, MOVER_QUEUE, err);
    }
    if (r == 0) {
        /* Writing to the page cache takes CPU: more threads would only take turns. Syncs take time.
         */
        unsigned cpus = s->cfg.workers < 2 ? 2 : s->cfg.workers;
        unsigned threads = s->cfg.sync == OC_SYNC_ALWAYS ? s->cfg.bulk_movers : cpus;

        r = oc_movers_new(&s->write_movers, threads, MOVER_QUEUE, err);
    }
    if (r == 0) {
        /* Each worker has one batch in flight; syncs of several join in the store. */
        r = oc_movers_new(&s->commit_movers, s->cfg.workers, MOVER_QUEUE, err);
    }
    return r;
}

static void add_methods(struct oc_svc *s, const struct oc_method *methods, size_t count) {
    OC_CHECK(s->method_count + count <= OC_SVC_METHODS_MAX);
    memcpy(s->methods + s->method_count, methods, count * sizeof *methods);
    s->method_count += count;
}

static int join_cluster(struct oc_svc *s, const struct oc_svc_cluster *c, struct oc_error *err) {
    s->cluster_cfg.tls = c->tls;
    s->cluster_cfg.node_id = strdup(c->node_id);
    if (s->cluster_cfg.node_id == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the object service");
    }
    s->cluster = true;
    s->ops = s->ring_ops = &oc_route_ops;
    if (s->cfg.replication != NULL) {
        if (oc_replication_new(s, OC_TAKE(s->cfg.replication)) != 0) {
            return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the object service");
        }
        s->ops = &oc_replica_ops;
        add_methods(s, oc_replica_methods, OC_ARRAY_LEN(oc_replica_methods));
    }
    add_methods(s, oc_grpc_cluster_methods, OC_ARRAY_LEN(oc_grpc_cluster_methods));
    add_methods(s, oc_svc_admin_methods, OC_ARRAY_LEN(oc_svc_admin_methods));
    add_methods(s, &oc_find_cursor_method, 1);
    return 0;
}

void oc_svc_set_self_addr(struct oc_svc *s, const char *listen_addr, uint16_t port) {
    char host[256];
    uint16_t ignored;

    if (oc_addr_split(listen_addr, host, sizeof host, &ignored, NULL) != 0) {
        return; /* then it is reached as others reach it */
    }
    bool any = host[0] == '\0' || strcmp(host, "0.0.0.0") == 0 || strcmp(host, "::") == 0;
    bool v6 = strchr(host, ':') != NULL && !any;
    (void)snprintf(s->self_addr, sizeof s->self_addr, "%s%s%s:%u", v6 ? "[" : "",
                   any ? "127.0.0.1" : host, v6 ? "]" : "", port);
}

int oc_svc_new(const struct oc_svc_config *cfg, struct oc_svc **ret, struct oc_error *err) {
    struct oc_svc *s = (struct oc_svc *)calloc(1, sizeof *s);

    if (s == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the object service");
    }
    s->cfg = *cfg;
    s->ops = &oc_local_ops;
    add_methods(s, oc_grpc_methods, OC_ARRAY_LEN(oc_grpc_methods));
    add_methods(s, &oc_svc_info_method, 1);
    add_methods(s, oc_health_methods, OC_ARRAY_LEN(oc_health_methods));
    add_methods(s, oc_reflection_methods, OC_ARRAY_LEN(oc_reflection_methods));
    if (s->cfg.buffer_bytes < BUFFERS_MIN) {
        s->cfg.buffer_bytes = BUFFERS_MIN;
    }
    oc_peer_board_init(&s->board);
    s->ui = (struct oc_ui *)malloc(sizeof *s->ui);
    if (s->ui != NULL) {
        oc_ui_init(s->ui, s);
    }
    oc_budget_init(&s->forward.budget, s->cfg.buffer_bytes / 2);
    atomic_init(&s->phase, OC_SVC_LOADING);
    s->pools[OC_SVC_SMALL] = oc_blockpool_new(OC_SVC_SMALL_BLOCK, s->cfg.buffer_bytes / 8);
    s->pools[OC_SVC_LARGE] = oc_blockpool_new(OC_SVC_LARGE_BLOCK, s->cfg.buffer_bytes / 4);
    s->pools[OC_SVC_BULK] = oc_blockpool_new(OC_SVC_BULK_BLOCK, s->cfg.buffer_bytes / 8 * 5);
    s->bulk_blocks = (unsigned)(s->cfg.buffer_bytes / 8 * 5 / OC_SVC_BULK_BLOCK);
    oc_budget_init(&s->keys.budget, s->cfg.buffer_bytes / 8);
    s->workers = (struct oc_svc_worker **)calloc(cfg->workers, sizeof *s->workers);
    s->shares =
        (struct oc_svc_share *)calloc((size_t)cfg->workers * OC_SVC_BLOCKS, sizeof *s->shares);
    s->types = oc_types_new();
    pthread_mutex_init(&s->attached, NULL);
    pthread_mutex_init(&s->refusals_lock, NULL);
    int r = 0;
    if (s->pools[OC_SVC_SMALL] == NULL || s->pools[OC_SVC_LARGE] == NULL ||
        s->pools[OC_SVC_BULK] == NULL || s->workers == NULL || s->shares == NULL || s->ui == NULL ||
        s->types == NULL || oc_svc_metrics_new(s) != 0) {
        r = oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the object service");
    } else {
        oc_metrics_on_collect(s->metrics, oc_svc_collect, s);
    }
    if (r == 0 && cfg->cluster != NULL) {
        r = join_cluster(s, cfg->cluster, err);
    }
    if (cfg->auth != NULL) {
        s->guarded = s->ops;
        s->ops = &oc_guard_ops;
    }
    if (r == 0) {
        r = start_movers(s, err);
    }
    if (r != 0) {
        oc_svc_free(s);
        return r;
    }
    *ret = s;
    return 0;
}

void oc_svc_free(struct oc_svc *s) {
    if (s == NULL) {
        return;
    }
    struct oc_movers *movers[] = {s->read_movers, s->bulk_movers, s->write_movers,
                                  s->commit_movers};
    for (size_t i = 0; i < OC_ARRAY_LEN(movers); i++) {
        if (movers[i] != NULL) {
            oc_movers_free(movers[i]);
        }
    }
    for (int size = 0; size < OC_SVC_BLOCKS; size++) {
        if (s->pools[size] != NULL) {
            oc_blockpool_free(s->pools[size]);
        }
    }
    if (s->ui != NULL) {
        oc_ui_done(s->ui);
        free(s->ui);
    }
    if (s->cursors != NULL) {
        oc_cursors_free(s->cursors);
    }
    oc_types_free(s->types);
    oc_replication_free(s);
    oc_ring_snapshot_unref(s->view);
    oc_peer_board_done(&s->board);
    free((char *)(uintptr_t)s->cluster_cfg.node_id);
    free(s->workers);
    free(s->shares);
    if (s->metrics != NULL) {
        oc_metrics_free(s->metrics);
    }
    pthread_mutex_destroy(&s->attached);
    pthread_mutex_destroy(&s->refusals_lock);
    free(s);
}

bool oc_svc_pressed(void *service) {
    const struct oc_svc *s = (const struct oc_svc *)service;

    return atomic_load_explicit(&s->starving, memory_order_relaxed) > 0 || oc_forward_is_pressed(s);
}

void oc_svc_attach(struct oc_svc *s, struct oc_rpc_server *rpc, const struct oc_listener *grpc,
                   const struct oc_listener *http, const struct oc_listener *resp) {
    pthread_mutex_lock(&s->attached);
    s->listeners[0] = grpc;
    s->listeners[1] = http;
    s->listeners[2] = resp;
    s->rpc = rpc;
    pthread_mutex_unlock(&s->attached);
}

void oc_svc_loaded(struct oc_svc *s, bool ok, uint64_t load_ms) {
    struct oc_objects_stats store = {0};

    if (ok) {
        oc_objects_stats(s->cfg.objects, &store);
    }
    atomic_store(&s->load_ms, load_ms);
    atomic_store(&s->load_keys, store.keys);
    atomic_store(&s->load, ok ? OC_SVC_LOADED : OC_SVC_LOAD_FAILED);
}

/* ---- workers ---- */

static void turn(struct oc_turn_hook *hook) {
    struct oc_svc_worker *w = OC_CONTAINER(hook, struct oc_svc_worker, hook);

    w->hook_ns = oc_loop_now(w->loop).mono_ns;
    oc_grpc_turn(w);
    oc_svc_free_retired(w);
    oc_svc_early_turn(w);
    oc_svc_buffers_turn(w);
    oc_svc_get_turn(w);
    oc_svc_commit_turn(w);
    if (w->replica != NULL) {
        oc_replica_worker_turn(w);
    }
    if (w->routes != NULL) {
        oc_svc_routes_turn(w);
    }
}

int oc_svc_worker_new(struct oc_svc *s, unsigned index, struct oc_loop *loop,
                      struct oc_svc_worker **ret) {
    struct oc_svc_worker *w = (struct oc_svc_worker *)calloc(1, sizeof *w);

    OC_CHECK(index < s->cfg.workers && s->workers[index] == NULL);
    if (w == NULL) {
        return OC_E_EXHAUSTED;
    }
    w->svc = s;
    w->index = index;
    w->loop = loop;
    w->scratch = (uint8_t *)malloc(OC_SVC_SMALL_BLOCK);
    w->updates = oc_updates_new();
    if (w->scratch == NULL || w->updates == NULL || oc_svc_early_init(w) != 0 ||
        oc_svc_commit_init(w) != 0) {
        oc_svc_early_done(w);
        oc_updates_free(w->updates);
        free(w->scratch);
        free(w);
        return OC_E_EXHAUSTED;
    }
    oc_list_init(&w->pending);
    oc_list_init(&w->resume);
    oc_svc_buffers_init(w);
    oc_pool_init(&w->gets, oc_svc_get_bytes(), 0, CACHED_OPS);
    oc_pool_init(&w->lists, oc_svc_list_bytes(), 0, 8);
    oc_grpc_init(w);
    oc_list_init(&w->retired);
    w->hook.fn = turn;
    if ((s->cluster && oc_svc_routes_new(w) != 0) ||
        (s->replication != NULL && oc_replica_worker_new(w) != 0)) {
        oc_svc_routes_free(w);
        oc_svc_commit_done(w);
        oc_svc_early_done(w);
        oc_updates_free(w->updates);
        free(w->scratch);
        free(w);
        return OC_E_EXHAUSTED;
    }
    oc_loop_hook_add(loop, &w->hook);
    pthread_mutex_lock(&s->attached);
    s->workers[index] = w;
    pthread_mutex_unlock(&s->attached);
    if (index == 0) {
        oc_ui_start(s->ui, loop);
    }
    *ret = w;
    return 0;
}

size_t oc_svc_worker_live(const struct oc_svc_worker *w) {
    return w->live + w->commit_runs + oc_svc_routes_live(w) +
           (w->replica != NULL ? oc_replica_worker_live(w) : 0);
}

void oc_svc_worker_free(struct oc_svc_worker *w) {
    if (w == NULL) {
        return;
    }
    OC_CHECK(w->live == 0);
    oc_loop_hook_remove(&w->hook);
    if (w->index == 0) {
        oc_ui_stop(w->svc->ui);
    }
    oc_svc_commit_done(w);
    oc_svc_buffers_done(w);
    oc_svc_writes_done(w);
    oc_pool_done(&w->gets);
    oc_pool_done(&w->lists);
    oc_grpc_done(w);
    oc_svc_free_retired(w);
    oc_svc_early_done(w);
    pthread_mutex_lock(&w->svc->attached);
    w->svc->workers[w->index] = NULL;
    pthread_mutex_unlock(&w->svc->attached);
    if (w->replica != NULL) {
        oc_replica_worker_free(w);
    }
    oc_svc_routes_free(w);
    oc_updates_free(w->updates);
    free(w->scratch);
    free(w);
}
