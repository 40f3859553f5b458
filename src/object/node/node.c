/* The embeddable node: one thread per worker loop, those of node_work.c, and the order in which all
 * of it starts and ends. Worker 0's loop also accepts. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "core/codec/http_origin.h"
#include "core/route/target.h"
#include "io/host/memory.h"
#include "io/disk.h"
#include "io/path.h"
#include "object/admin/admin.h"
#include "object/node/node_int.h"
#include "object/remote/find_cursor.h"
#include "object/resp/resp.h"
#include "object/route/route.h"

#define READ_MOVERS 4u
#define BULK_MOVERS 8u
#define MAX_WAITERS 4096u
#define WAIT_MS     10000u
/* After the drain: what movers still do for calls that were cut off. */
#define QUIESCE_MS        10000u
#define STOP_SYNC_LOOK_MS 500u
struct worker {
    struct ocache_local_node *node;
    struct oc_svc_worker *svc;
    struct oc_resp_worker *resp; /* may be NULL */
    struct oc_timer quiesce_timer;
};

int oc_node_error(struct ocache_error *ret, const struct oc_error *err, int code) {
    if (ret != NULL) {
        ret->code = -code;
        (void)snprintf(ret->message, sizeof ret->message, "%s", err->msg);
    }
    return -code;
}

/* ---- waiting ---- */

bool oc_node_wait(struct ocache_local_node *n, uint64_t deadline_ns) {
    struct timespec at = {.tv_sec = (time_t)(deadline_ns / OC_NS_PER_S),
                          .tv_nsec = (long)(deadline_ns % OC_NS_PER_S)};

    return pthread_cond_timedwait(&n->changed, &n->lock, &at) == 0 ||
           oc_node_now_ns(n) < deadline_ns;
}

/* ---- readiness ---- */

void oc_node_update_phase(struct ocache_local_node *n) {
    bool ready = n->loaded && (!n->cfg.hold_ready || n->marked);

    if (n->stopping) {
        oc_svc_set_phase(n->svc, OC_SVC_DRAINING);
    } else if (ready) {
        oc_svc_set_phase(n->svc, OC_SVC_READY);
        if (n->member.membership != NULL) {
            oc_membership_ready(n->member.membership);
        }
    }
}

void ocache_node_mark_ready(struct ocache_local_node *n) {
    pthread_mutex_lock(&n->lock);
    n->marked = true;
    oc_node_update_phase(n);
    pthread_mutex_unlock(&n->lock);
}

bool ocache_node_is_ready(const struct ocache_local_node *n) {
    return oc_svc_ready(n->svc);
}

/* ---- workers ---- */

static void accepted(void *user, struct oc_tcp *tcp) {
    oc_rpc_worker_accept((struct oc_rpc_worker *)user, tcp);
}

static int worker_init(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;
    struct worker *w = &n->workers[index];

    w->node = n;
    /* The service's hook goes first: what it answers at the end of a turn, the connections' hook
     * sends. */
    int r = oc_svc_worker_new(n->svc, index, loop, &w->svc);
    if (r == 0 && index < n->worker_count) {
        r = oc_rpc_worker_new(n->rpc, loop, w->svc, &n->rpc_workers[index]);
    }
    if (r == 0 && index < n->worker_count && n->resp_server != NULL) {
        w->resp = oc_resp_worker_new(n->resp_server, w->svc);
        r = w->resp == NULL ? OC_E_EXHAUSTED : 0;
    }
    if (r != 0) {
        return oc_error_set(err, r, "out of memory for a worker");
    }
    n->slots[index] = (struct oc_worker_slot){loop, accepted, n->rpc_workers[index]};
    return 0;
}

static void worker_done(void *arg, unsigned index) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;

    oc_resp_worker_free(n->workers[index].resp);
    oc_rpc_worker_free(n->rpc_workers[index]);
    oc_svc_worker_free(n->workers[index].svc);
}

static int start_workers(struct ocache_local_node *n, struct oc_error *err) {
    struct oc_workers_config cfg = {.name = "oc-worker",
                                    .count = n->thread_count,
                                    .init = worker_init,
                                    .done = worker_done,
                                    .arg = n};

    return oc_workers_start(&cfg, &n->threads, err);
}

static int open_listeners(void *arg, struct oc_error *err) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;

    if (n->resp_addr != NULL) { /* three ports share the descriptors of two */
        n->fds.connections -= n->fds.connections / 3;
    }
    struct oc_listener_config cfg = {
        .addr = n->grpc_addr,
        .max_connections = oc_fd_connections(&n->fds, n->cfg.max_connections),
        .workers = n->slots,
        .worker_count = n->worker_count,
    };
    int r = oc_listener_open(oc_workers_loop(n->threads, 0), &cfg, &n->grpc, err);

    if (r == 0) {
        cfg.addr = n->http_addr;
        cfg.flag = "-listen-http";
        r = oc_listener_open(oc_workers_loop(n->threads, 0), &cfg, &n->http, err);
    }
    if (r == 0 && n->resp_addr != NULL) {
        for (unsigned i = 0; i < n->worker_count; i++) { /* a listener copies them */
            n->slots[i].accepted = oc_resp_worker_accept;
            n->slots[i].user = n->workers[i].resp;
        }
        cfg.addr = n->resp_addr;
        cfg.flag = "-listen-resp";
        r = oc_listener_open(oc_workers_loop(n->threads, 0), &cfg, &n->resp, err);
    }
    if (r == 0) {
        n->resp_port = n->resp != NULL ? oc_listener_port(n->resp) : 0;
        n->grpc_port = oc_listener_port(n->grpc);
        n->http_port = oc_listener_port(n->http);
        oc_svc_attach(n->svc, n->rpc, n->grpc, n->http, n->resp);
        oc_svc_set_self_addr(n->svc, n->grpc_addr, n->grpc_port);
    }
    return r;
}

static int close_listeners(void *arg, struct oc_error *err) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;

    (void)err; /* cannot fail */
    oc_watchdog_release_port(n->watchdog);
    oc_svc_attach(n->svc, n->rpc, NULL, NULL, NULL);
    if (n->grpc != NULL) {
        oc_listener_close(OC_TAKE(n->grpc));
    }
    if (n->http != NULL) {
        oc_listener_close(OC_TAKE(n->http));
    }
    if (n->resp != NULL) {
        oc_listener_close(OC_TAKE(n->resp));
    }
    return 0;
}

/* ---- start ---- */

static void on_call(void *user, const struct oc_method *method, const char *peer, int code,
                    uint64_t duration_ns) {
    struct ocache_local_node *n = (struct ocache_local_node *)user;
    struct ocache_call_record record = {.method = method->path,
                                        .peer = peer,
                                        .code = -code,
                                        .duration_ns = duration_ns,
                                        .request_stream = method->request_stream,
                                        .response_stream = method->response_stream};

    n->cfg.on_call(n->cfg.user, &record);
}

static int open_store(struct ocache_local_node *n, struct oc_error *err) {
    int r = oc_process_fd_shares(&n->fds, err);

    if (r != 0 || (r = oc_disk_posix_open(n->disk_path, &n->disk, err)) != 0) {
        return r;
    }
    r = oc_node_check_owner(n->disk, n->disk_path, n->cfg.cluster_enabled ? n->node_id : NULL, err);
    if (r != 0) {
        oc_disk_posix_discard(OC_TAKE(n->disk));
        return r;
    }
    struct oc_objects_config cfg = {
        .disk = n->disk,
        .clock = n->clock,
        .seed = oc_random_seed(),
        .sync = (enum oc_sync_mode)n->cfg.sync,
        .sync_interval_ms = n->cfg.sync_interval_ms,
        .segment_bytes = n->cfg.segment_bytes,
        .max_disk_bytes = n->cfg.max_disk_bytes,
        .memory_bytes = oc_memory_for_values(n->cfg.memory_bytes),
        .recovery_threads = n->worker_count,
        .max_open_files = n->fds.store,
        .checkpoint_delay_ms = 30000, /* when Linux writes dirty pages by itself */
        .reclaim = true,
        .stamped = oc_cluster_replicates(&n->cfg),
        .keep_outdated = n->cfg.rejoin == OCACHE_REJOIN_KEEP,
        .marks_all = oc_cluster_replicates(&n->cfg) && n->cfg.replication_factor > 1,
        .policy = (enum oc_evict_policy)n->cfg.eviction_policy,
        .no_compaction = n->cfg.disable_compaction,
        .compaction_bytes_per_second = n->cfg.compaction_bytes_per_second,
        .fragmentation_threshold = n->cfg.fragmentation_threshold,
    };
    cfg.index_bytes = oc_memory_for_index(oc_memory_usable(), cfg.memory_bytes);
    r = oc_objects_open(&cfg, &n->objects, err);
    if (r == OC_E_PRECONDITION || r == OC_E_UNIMPLEMENTED) { /* not ours: leave it as it was */
        oc_disk_posix_discard(OC_TAKE(n->disk));
    }
    return r == 0 && !cfg.stamped ? oc_replication_remove_journal(n->disk, err) : r;
}

static int open_service(struct ocache_local_node *n, struct oc_error *err) {
    n->cluster.node_id = n->node_id;
    n->cluster.label = oc_target_hash(oc_span_str(oc_cluster_options(&n->cfg).gossip_label));
    n->cluster.tls = n->security.peer_tls;
    n->member.cfg = &n->cfg;
    struct oc_replica_options replication = oc_cluster_replica_options(&n->member);
    struct oc_svc_config svc = {
        .disk = n->disk,
        .objects = n->objects,
        .watchdog = n->watchdog,
        .sync = (enum oc_sync_mode)n->cfg.sync,
        .default_ttl_s = n->cfg.ttl_s,
        .max_value_bytes = n->cfg.max_value_bytes,
        .buffer_bytes = n->cfg.buffer_bytes,
        .workers = n->thread_count,
        .replication = oc_cluster_replicates(&n->cfg) ? &replication : NULL,
        .read_movers = READ_MOVERS,
        .bulk_movers = BULK_MOVERS,
        .max_waiters = MAX_WAITERS,
        .wait_ms = WAIT_MS,
        .wrote = oc_node_wrote,
        .needs_room = oc_node_needs_room,
        .wrote_arg = n,
        .on_call = n->cfg.on_call == NULL ? NULL : on_call,
        .on_call_user = n,
        .tls = n->security.tls,
        .auth = n->security.auth,
        .cluster = n->cluster.node_id == NULL ? NULL : &n->cluster,
        .clients_known = n->cfg.tls_client_ca != NULL && n->cfg.tls_client_ca[0] != 0,
        .leave = n->cfg.on_leave,
        .leave_arg = n->cfg.user,
        .drop_stale = n->cfg.rejoin == OCACHE_REJOIN_DROP,
    };

    return oc_svc_new(&svc, &n->svc, err);
}

static int open_server(struct ocache_local_node *n, struct oc_error *err) {
    struct oc_rpc_config rpc = {
        .not_found = oc_svc_not_found,
        .service = n->svc,
        .service_names = oc_svc_names(n->svc),
        .reflection = oc_svc_reflection(n->cluster.node_id != NULL),
        .max_streams_per_connection = n->cfg.max_streams,
        /* Beyond this every stream's queue is short: what peers do not take must not hold all
           buffers. */
        .send_budget_bytes = n->cfg.buffer_bytes / 4,
        .receive_budget_bytes = n->cfg.receive_bytes,
        .max_header_bytes = n->cfg.max_header_bytes,
        .reset_burst = n->cfg.reset_burst,
        .reset_per_s = n->cfg.reset_rate,
        .keepalive_ms = n->cfg.keepalive_interval_ms,
        .keepalive_timeout_ms = n->cfg.keepalive_timeout_ms,
        .idle_ms = n->cfg.idle_timeout_ms,
        .handshake_ms = n->cfg.handshake_timeout_ms,
        .stall_ms = n->cfg.stall_timeout_ms,
        .closed_for_calls = oc_svc_closed_for_calls,
        .ready = oc_svc_ready,
        .pressed = oc_svc_pressed,
        .pressed_stall_ms = WAIT_MS / 2, /* so that who waits is still there */
        .observe = oc_svc_observe,
        .tls = n->security.tls,
        .authorize = n->security.auth == NULL ? NULL : oc_svc_authorize,
        .peer_auth = n->node_id == NULL ? NULL : n->security.auth,
        .allowed_hosts =
            n->allowed_hosts != NULL ? n->allowed_hosts : oc_node_default_hosts(&n->cfg),
        .misdirected = oc_svc_route_misdirected,
        .begun = n->cluster.node_id == NULL ? NULL : oc_svc_route_begun,
    };
    rpc.methods = oc_svc_methods(n->svc, &rpc.method_count);
    rpc.routes = oc_svc_routes(&rpc.route_count);
    if (n->resp_addr != NULL) {
        struct oc_resp_config resp = {.memory_bytes = rpc.receive_budget_bytes,
                                      .idle_ms = rpc.idle_ms,
                                      .handshake_ms = rpc.handshake_ms,
                                      .stall_ms = rpc.stall_ms,
                                      .pressed = rpc.pressed,
                                      .takes_traffic = oc_svc_takes_traffic,
                                      .pressed_stall_ms = rpc.pressed_stall_ms};

        if (n->cluster.node_id != NULL) {
            resp.find_cursor = oc_remote_find_cursor;
        }
        n->resp_server = oc_resp_server_new(n->svc, &resp);
        if (n->resp_server == NULL) {
            return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the Redis port");
        }
    }
    return oc_rpc_server_new(&rpc, &n->rpc, err);
}

static int node_new(const struct ocache_node_config *cfg, struct ocache_local_node **ret,
                    struct oc_error *err) {
    struct ocache_local_node *n = (struct ocache_local_node *)calloc(1, sizeof *n);

    if (n == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a node");
    }
    pthread_condattr_t attr;
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&n->changed, &attr);
    pthread_condattr_destroy(&attr);
    pthread_mutex_init(&n->lock, NULL);
    n->clock = oc_clock_real();
    n->cfg = *cfg;
    oc_node_config_defaults(&n->cfg);
    n->disk_path = oc_path_dup(cfg->disk);
    n->node_id = cfg->node_id == NULL ? NULL : strdup(cfg->node_id);
    char http[OC_NODE_ADDR_BYTES];

    oc_node_default_addresses(&n->cfg, http);
    n->cfg.listen_addr = n->grpc_addr = strdup(n->cfg.listen_addr);
    n->cfg.listen_http = n->http_addr = strdup(n->cfg.listen_http);
    bool resp = cfg->listen_resp != NULL && cfg->listen_resp[0] != '\0';
    n->resp_addr = resp ? strdup(cfg->listen_resp) : NULL;
    n->workers = (struct worker *)calloc(n->cfg.workers + 1, sizeof *n->workers);
    n->slots = (struct oc_worker_slot *)calloc(n->cfg.workers + 1, sizeof *n->slots);
    n->rpc_workers = (struct oc_rpc_worker **)calloc(n->cfg.workers + 1, sizeof *n->rpc_workers);
    *ret = n;
    if ((n->node_id == NULL && cfg->node_id != NULL) || n->disk_path == NULL ||
        n->grpc_addr == NULL || n->http_addr == NULL || n->workers == NULL || n->slots == NULL ||
        n->rpc_workers == NULL || (resp && n->resp_addr == NULL)) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a node");
    }
    n->worker_count = n->cfg.workers;
    n->thread_count = n->worker_count + oc_cluster_replicates(&n->cfg);
    return 0;
}

static int start_background(struct ocache_local_node *n, struct oc_error *err) {
    int e = pthread_create(&n->background, NULL, oc_node_background, n);

    if (e != 0) {
        return oc_error_errno(err, e, "cannot start the background thread");
    }
    n->background_started = true;
    (void)pthread_setname_np(n->background, "oc-background"); /* a name for people */
    return 0;
}

static int take_extras(struct ocache_local_node *n, const struct ocache_node_extras *extras,
                       struct oc_error *err) {
    if (extras == NULL) {
        return 0;
    }
    if (extras->size < offsetof(struct ocache_node_extras, seeds_complete)) {
        return oc_error_set(err, OC_E_INVALID, "set extras.size to the size of the struct");
    }
    if (extras->size >=
        offsetof(struct ocache_node_extras, seeds_complete) + sizeof extras->seeds_complete) {
        n->member.seeds_complete = extras->seeds_complete != 0;
    }
    if (extras->size >=
        offsetof(struct ocache_node_extras, node_id_unique) + sizeof extras->node_id_unique) {
        n->member.node_id_unique = extras->node_id_unique != 0;
    }
    if (extras->allowed_hosts == NULL || extras->allowed_hosts[0] == '\0') {
        return 0;
    }
    n->allowed_hosts = strdup(extras->allowed_hosts);
    return n->allowed_hosts == NULL
               ? oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a node")
               : oc_http_hosts_check(oc_span_str(n->allowed_hosts), "allowed_hosts", err);
}

static void warn(void *arg, const char *text, const char *advice) {
    const struct ocache_local_node *n = arg;
    const struct ocache_notice notice = {
        .level = OCACHE_NOTICE_WARNING, .text = text, .advice = advice};

    if (n->cfg.on_notice != NULL) {
        n->cfg.on_notice(n->cfg.user, &notice);
    }
}

static int start_parts(struct ocache_local_node *n, const struct ocache_node_config *cfg,
                       struct oc_error *err) {
    struct oc_activity activity;

    oc_activity_join(&activity, oc_watchdog_group(n->watchdog), NULL);
    int r = oc_security_open(cfg, &n->security, err);

    if (r == 0) {
        oc_security_warn_exposed(&n->security, &n->cfg);
        r = open_store(n, err);
    }
    if (r == 0 && !oc_disk_posix_has_boot_id(n->disk)) {
        warn(n, "cannot read the boot id, so a crash of this process will count as a power loss",
             "make /proc/sys/kernel/random/boot_id readable, or use -sync always");
    }
    if (r == 0) {
        r = open_service(n, err);
    }
    if (r == 0) {
        r = open_server(n, err);
    }
    if (r == 0) {
        r = start_workers(n, err);
    }
    if (r == 0) {
        r = oc_workers_run(n->threads, 0, open_listeners, n, err);
    }
    if (r == 0) {
        r = oc_cluster_open(&n->member, &n->cfg, n->svc, &n->security, n->disk, n->grpc_port, err);
    }
    if (r == 0) {
        r = oc_node_start_renewal(n, err);
    }
    if (r == 0) {
        r = start_background(n, err);
    }
    oc_activity_leave(&activity);
    if (r == 0) {
        oc_watchdog_arm(n->watchdog, oc_workers_loop(n->threads, 0), n->http, n->security.tls);
    }
    return r;
}

int ocache_node_start(const struct ocache_node_config *cfg, struct ocache_local_node **ret,
                      struct ocache_error *err) {
    return ocache_node_start_with(cfg, NULL, ret, err);
}

int ocache_node_start_with(const struct ocache_node_config *cfg,
                           const struct ocache_node_extras *extras, struct ocache_local_node **ret,
                           struct ocache_error *ret_err) {
    struct ocache_local_node *n = NULL;
    struct oc_error err = {0};
    int r = oc_node_config_check(cfg, &err);

    if (r != 0) {
        return oc_node_error(ret_err, &err, r);
    }
    r = node_new(cfg, &n, &err);
    if (r == 0) {
        r = take_extras(n, extras, &err);
    }
    if (r == 0) {
        r = oc_watchdog_new(warn, n, &n->watchdog, &err);
    }
    if (r == 0) {
        r = start_parts(n, cfg, &err);
    }
    if (r != 0) {
        if (n != NULL) {
            (void)ocache_node_stop(n, 0); /* nothing was served yet that could keep it */
        }
        return oc_node_error(ret_err, &err, r);
    }
    *ret = n;
    return 0;
}

struct oc_svc *oc_node_service(struct ocache_local_node *n) {
    return n->svc;
}

unsigned oc_node_max_connections(const struct ocache_local_node *n) {
    return oc_fd_connections(&n->fds, n->cfg.max_connections);
}

uint16_t ocache_node_grpc_port(const struct ocache_local_node *n) {
    return n->grpc_port;
}

uint16_t ocache_node_http_port(const struct ocache_local_node *n) {
    return n->http_port;
}

uint16_t ocache_node_resp_port(const struct ocache_local_node *n) {
    return n->resp_port;
}

uint16_t ocache_node_gossip_port(const struct ocache_local_node *n) {
    return n->member.membership == NULL ? 0 : oc_membership_port(n->member.membership);
}

unsigned ocache_node_workers(const struct ocache_local_node *n) {
    return n->worker_count;
}

int ocache_node_reload(struct ocache_local_node *n, struct ocache_error *ret_err) {
    struct oc_error err;
    int r = oc_security_reload(&n->security, &err);

    return r == 0 ? 0 : oc_node_error(ret_err, &err, r);
}

/* ---- stop ---- */

/* What calls left behind: operations whose mover has not come back. */
static void check_quiet(struct oc_timer *timer) {
    struct worker *w = OC_CONTAINER(timer, struct worker, quiesce_timer);

    if (oc_svc_worker_live(w->svc) == 0) {
        oc_timer_done(&w->quiesce_timer);
        oc_workers_finished(w->node->threads);
    } else if (!oc_timer_running(&w->quiesce_timer)) {
        (void)oc_timer_start(&w->quiesce_timer, 2,
                             2); /* without it the stop's deadline ends this */
    }
}

static void begin_quiesce(void *arg, unsigned index) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;
    struct worker *w = &n->workers[index];

    oc_timer_init(&w->quiesce_timer, oc_workers_loop(n->threads, index), check_quiet);
    check_quiet(&w->quiesce_timer);
}

struct resp_drain {
    struct oc_resp_worker *worker;
    uint64_t timeout_ms;
};

static int begin_resp_drain(void *arg, struct oc_error *err) {
    const struct resp_drain *drain = arg;

    (void)err; /* cannot fail */
    oc_resp_worker_drain(drain->worker, drain->timeout_ms);
    return 0;
}

static void await_resp_drain(void *arg, unsigned index) {
    struct ocache_local_node *n = arg;

    if (n->workers[index].resp != NULL) {
        oc_resp_worker_await(n->workers[index].resp, oc_workers_finished, n->threads);
    } else {
        oc_workers_finished(n->threads);
    }
}

static bool end_calls(struct ocache_local_node *n, uint64_t timeout_ms) {
    if (n->threads == NULL) {
        return true;
    }
    (void)oc_workers_run(n->threads, 0, close_listeners, n, NULL);
    for (unsigned i = 0; n->resp_server != NULL && i < n->worker_count; i++) {
        (void)oc_workers_run(n->threads, i, begin_resp_drain,
                             &(struct resp_drain){n->workers[i].resp, timeout_ms}, NULL);
    }
    /* The drain itself ends at timeout_ms by cutting off what is left. */
    bool drained = oc_workers_drain(n->threads, n->rpc_workers, n->worker_count, timeout_ms) &&
                   oc_workers_await(n->threads, await_resp_drain, n, timeout_ms + QUIESCE_MS);

    oc_replication_close(n->svc);
    return drained && oc_workers_await(n->threads, begin_quiesce, n, QUIESCE_MS);
}

/* This sync has no deadline: without it, a reboot can empty the node. */
static void await_stop_sync(struct ocache_local_node *n) {
    pthread_mutex_lock(&n->lock);
    while (n->loaded && !n->background_ended && oc_objects_owes_stop_sync(n->objects)) {
        /* Only the end of the thread signals, so this looks again after the timeout. */
        (void)oc_node_wait(n, oc_node_now_ns(n) + STOP_SYNC_LOOK_MS * OC_NS_PER_MS);
    }
    pthread_mutex_unlock(&n->lock);
}

static bool end_background(struct ocache_local_node *n, uint64_t timeout_ms) {
    uint64_t deadline = oc_node_now_ns(n) + timeout_ms * OC_NS_PER_MS;
    bool in_time = true;

    pthread_mutex_lock(&n->lock);
    while (n->background_started && !n->background_ended && in_time) {
        in_time = oc_node_wait(n, deadline);
    }
    bool ended = !n->background_started || n->background_ended;
    pthread_mutex_unlock(&n->lock);
    if (ended && n->background_started) {
        pthread_join(n->background, NULL);
    }
    return ended;
}

static void node_free(struct ocache_local_node *n) {
    oc_workers_free(n->renewal);
    oc_workers_stop(n->threads);
    oc_svc_free(n->svc); /* joins the movers, while the loops still take letters */
    oc_workers_free(n->threads);
    if (n->rpc != NULL) {
        oc_rpc_server_free(n->rpc);
    }
    oc_resp_server_free(n->resp_server);
    if (n->objects != NULL) {
        oc_objects_close(n->objects, n->loaded);
    }
    if (n->disk != NULL) {
        oc_disk_posix_close(n->disk);
    }
    oc_watchdog_free(n->watchdog); /* after the last checkpoint, which can take long */
    oc_security_close(&n->security);
    pthread_cond_destroy(&n->changed);
    pthread_mutex_destroy(&n->lock);
    free(n->disk_path);
    free(n->node_id);
    free(n->grpc_addr);
    free(n->http_addr);
    free(n->resp_addr);
    free(n->allowed_hosts);
    free(n->workers);
    free(n->slots);
    free(n->rpc_workers);
    free(n);
}

bool oc_node_is_stuck(const struct ocache_local_node *n) {
    return oc_watchdog_stuck(n->watchdog);
}

static void report_running(void *threads, unsigned index) {
    (void)index; /* they are only counted */
    oc_workers_finished(threads);
}

/* Some steps of a stop wait for a loop without a deadline. */
static bool loops_run(struct ocache_local_node *n, uint64_t timeout_ms) {
    if (oc_node_is_stuck(n)) {
        return false;
    }
    return n->threads == NULL ||
           oc_workers_await(n->threads, report_running, n->threads, timeout_ms);
}

int ocache_node_stop(struct ocache_local_node *n, uint64_t timeout_ms) {
    timeout_ms = timeout_ms < OC_NODE_WAIT_MAX_MS ? timeout_ms : OC_NODE_WAIT_MAX_MS;
    oc_node_begin_stop(n);
    bool runs = loops_run(n, timeout_ms + QUIESCE_MS);

    if (runs) {
        oc_cluster_leave(&n->member);
    }
    pthread_mutex_lock(&n->lock);
    n->stopping = true;
    if (n->svc != NULL) {
        oc_node_update_phase(n);
    }
    pthread_cond_broadcast(&n->changed);
    pthread_mutex_unlock(&n->lock);
    if (!runs) {
        return OCACHE_DEADLINE_EXCEEDED;
    }
    bool ended = end_calls(n, timeout_ms);

    await_stop_sync(n);
    ended = ended && end_background(n, timeout_ms);
    oc_cluster_close(&n->member);
    if (!ended) {
        return OCACHE_DEADLINE_EXCEEDED;
    }
    node_free(n);
    return 0;
}
