/* The order in which the manager's parts start and stop. It listens before it registers, and
 * withdraws its inventory before it stops listening, so peers never meet a member without a port.
 */
#include "kv/manager/manager.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/log.h"
#include "core/kv/block/expiry.h"
#include "io/host/cpus.h"
#include "io/host/process.h"
#include "kv/manager/handoff.h"
#include "kv/manager/footprint.h"
#include "kv/manager/http/http.h"
#include "kv/manager/http/status.h"
#include "kv/manager/probe.h"
#include "kv/manager/stage.h"

#define SESSIONS_MAX    1024u
#define CONNECTIONS_MAX 8192u
#define ROUTERS_MAX     256u
#define COPY_JOBS_MAX   65536u
#define MAP_JOBS_MAX    4096u
#define STOP_MS         10000u
#define DRAIN_MS        200u
/* Managers that start together get this long before one is reported as absent. */
#define ABSENT_MS 5000u

static int no_memory(struct oc_error *err) {
    return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
}

/* ---- ports ---- */

static void on_accepted(void *user, struct oc_tcp *tcp) {
    oc_rpc_worker_accept(user, tcp);
}

static void make_room_for_peers(void *worker) {
    oc_log_limited(OC_LOG_WARN,
                   "the peer port has reached its limit on connections; closing idle ones",
                   OC_F_STR("advice", "raise the limit on open files (ulimit -n)"));
    oc_rpc_worker_close_idle(worker, OC_KV_CROWDED_IDLE_MS, OC_KV_CROWDED_NEW_MS);
}

/* The host of `addr` with another port. */
static void at_port(const char *addr, unsigned port, char *ret, size_t bytes) {
    (void)snprintf(ret, bytes, "%.*s:%u", (int)(strrchr(addr, ':') - addr), addr, port);
}

static int port_listen(struct oc_kv_manager *m, struct oc_kv_port *port, const char *addr,
                       struct oc_listener **ret, struct oc_error *err) {
    struct oc_worker_slot slot = {m->loop, on_accepted, port->worker};
    struct oc_listener_config listener = {.addr = addr,
                                          .flag = "--http-addr",
                                          .max_connections = m->max_connections,
                                          .workers = &slot,
                                          .worker_count = 1};

    if (port == &m->peer) {
        listener.flag = "--addr";
        listener.make_room = make_room_for_peers;
    }
    return oc_listener_open(m->loop, &listener, ret, err);
}

static int port_open(struct oc_kv_manager *m, struct oc_kv_port *port,
                     const struct oc_rpc_config *rpc, const char *addr, bool may_differ,
                     struct oc_error *err) {
    char other[sizeof m->endpoint];
    int r = oc_rpc_server_new(rpc, &port->server, err);

    if (r != 0) {
        return r;
    }
    if (oc_rpc_worker_new(port->server, m->loop, &m->services, &port->worker) != 0) {
        return no_memory(err);
    }
    if ((r = port_listen(m, port, addr, &port->listener, err)) != 0 && may_differ) {
        port->is_substitute = true;
        at_port(addr, 0, other, sizeof other);
        r = port_listen(m, port, other, &port->listener, err);
    }
    port->number = r == 0 ? oc_listener_port(port->listener) : 0;
    if (r == 0 && port->is_substitute) {
        oc_log(OC_LOG_WARN, "the default port is taken; using a free one", OC_F_STR("addr", addr),
               OC_F_U64("port", port->number));
    }
    return r;
}

/* Probes and scrapers know only the default port. Peers know the substitute, so that stays. */
static int regain_http_port(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;

    return port_listen(m, &m->http, m->cfg.http_addr, &m->http.regained, err);
}

static void port_close(struct oc_kv_port *port) {
    if (port->listener != NULL) {
        oc_listener_close(OC_TAKE(port->listener));
    }
    if (port->regained != NULL) {
        oc_listener_close(OC_TAKE(port->regained));
    }
}

static void port_done(struct oc_kv_port *port) {
    if (port->worker != NULL) {
        oc_rpc_worker_free(port->worker);
    }
    if (port->server != NULL) {
        oc_rpc_server_free(port->server);
    }
}

/* Allocating the pool can take minutes, and the memory of a manager that already runs here. The
 * ports are not held meanwhile: a refused connection tells clients at once that nobody serves. */
static int check_endpoints(const struct oc_kv_manager *m, struct oc_error *err) {
    char transfer_addr[sizeof m->endpoint];
    int r = oc_kv_engines_check(m->cfg.socket_path, m->cfg.other_socket_path, err);

    if (r == 0 && !m->cfg.http_port_may_differ) {
        r = oc_listener_check_port(m->cfg.http_addr, "--http-addr", err);
    }
    if (r != 0 || m->cfg.members.etcd_endpoint_count == 0) {
        return r;
    }
    if (!m->cfg.peer_port_may_differ &&
        (r = oc_listener_check_port(m->cfg.addr, "--addr", err)) != 0) {
        return r;
    }
    at_port(m->cfg.addr, m->cfg.transfer_port, transfer_addr, sizeof transfer_addr);
    return oc_listener_check_port(transfer_addr, "--transfer-port", err);
}

/* ---- start, on the control thread ---- */

static void report_absent_hosts(struct oc_timer *timer) {
    const struct oc_kv_manager *m = OC_CONTAINER(timer, struct oc_kv_manager, absent_timer);
    const struct oc_kv_hosts *hosts = &oc_kv_members_placement(m->transfer.members)->current;

    for (size_t i = 0; i < hosts->count; i++) {
        const char *node = hosts->nodes[i];

        if (oc_kv_members_admits(m->transfer.members) &&
            oc_kv_members_by_node(m->transfer.members, node) == NULL) {
            oc_log(OC_LOG_WARN,
                   hosts->replicas == 1
                       ? "a catalog node is absent, so most remote lookups miss"
                       : "a catalog node is absent, so its shards have fewer replicas",
                   OC_F_STR("node_id", node));
        }
    }
}

static void on_members_changed(void *arg) {
    struct oc_kv_manager *m = arg;

    if (m->transfer.catalog != NULL) {
        oc_kv_dropper_members_changed(&m->dropper);
        oc_kv_calls_members_changed(m->transfer.calls);
        oc_kv_catalog_members_changed(m->transfer.catalog);
        oc_kv_peers_survey(&m->fetcher.peers);
        oc_kv_pooler_members_changed(&m->pooler);
        oc_kv_notifier_wake(&m->notifier);
        oc_kv_census_members_changed(&m->census);
        (void)oc_timer_start(&m->absent_timer, ABSENT_MS, 0); /* it only logs */
    }
}

static void on_join_failed(void *arg, const struct oc_error *err) {
    ((struct oc_kv_manager *)arg)->cfg.failed(err);
}

static int open_peer_ports(struct oc_kv_manager *m, struct oc_error *err) {
    size_t count = oc_kv_catalog_method_count;
    char addr[sizeof m->endpoint];

    m->tcp.control = m->loop;
    m->tcp.pool = &m->pool;
    m->tcp.retry_ms = m->cfg.peer_limits.retry_ms;
    m->tcp.metrics = m->transfer.metrics;
    m->tcp.server_tls = m->security.tls[OC_KV_TLS_PEER_SERVER];
    m->tcp.client_tls = m->security.tls[OC_KV_TLS_PEER_CLIENT];
    for (unsigned i = 0; i < m->tcp.thread_count; i++) {
        m->tcp.threads[i].loop = oc_workers_loop(m->lanes, i);
    }
    if ((m->methods = calloc(count + OC_KV_SOURCE_METHODS + OC_KV_CENSUS_METHODS + 5,
                             sizeof *m->methods)) == NULL) {
        return no_memory(err);
    }
    memcpy(m->methods, oc_kv_catalog_methods, count * sizeof *m->methods);
    m->methods[count++] = oc_kv_probe_method;
    m->methods[count++] = oc_kv_drop_method;
    m->methods[count++] = oc_kv_offer_method;
    m->methods[count++] = oc_kv_notify_method;
    m->methods[count++] = oc_kv_handoff_method;
    memcpy(m->methods + count, oc_kv_census_methods, sizeof oc_kv_census_methods);
    count += OC_KV_CENSUS_METHODS;
    memcpy(m->methods + count, oc_kv_source_methods, sizeof oc_kv_source_methods);
    const struct oc_rpc_config rpc = {.tls = m->security.calls_server,
                                      .recheck_clients = m->tcp.server_tls != NULL,
                                      .methods = m->methods,
                                      .method_count = count + OC_KV_SOURCE_METHODS};
    int r = port_open(m, &m->peer, &rpc, m->cfg.addr, m->cfg.peer_port_may_differ, err);
    if (r != 0) {
        return r;
    }
    if (m->cfg.advertise_addr != NULL) {
        (void)snprintf(m->endpoint, sizeof m->endpoint, "%s", m->cfg.advertise_addr);
    } else if (!m->cfg.awaits_ip) {
        at_port(m->cfg.addr, m->peer.number, m->endpoint, sizeof m->endpoint);
    }
    m->tcp.advertised_port = m->cfg.advertise_transfer_port;
    at_port(m->cfg.addr, m->cfg.transfer_port, addr, sizeof addr);
    m->transfer.tcp = &m->tcp;
    r = oc_kv_tcp_open(&m->tcp, addr, m->max_connections, err);
    return r != 0 ? r : oc_kv_transports_open(&m->transports, &m->transfer, &m->source, err);
}

static int start_pooling(struct oc_kv_manager *m) {
    for (size_t i = 0; i < oc_kv_store_share_count(m->cache.store); i++) {
        m->pooler.tenants[i] = oc_kv_tenant_name(&m->engines.tenants, i);
    }
    return oc_kv_pooler_start(&m->pooler, &m->services, &m->cache.ssd.index,
                              &m->cache.hints.retentions, m->cfg.pooling_bytes_per_s,
                              m->cfg.pooling_wait_ms);
}

static int join_cluster(struct oc_kv_manager *m, struct oc_error *err) {
    struct oc_kv_members_config *members = &m->cfg.members;
    struct oc_kv_transfer *t = &m->transfer;

    t->loop = members->loop = m->loop;
    t->store = m->cache.store;
    t->timeout_ns = m->cfg.transfer_timeout_ns;
    t->limits = m->cfg.peer_limits;
    oc_timer_init(&m->absent_timer, m->loop, report_absent_hosts);
    members->endpoint = m->endpoint;
    members->key = m->security.key.text;
    members->http_port = m->http.number;
    members->etcd_access = &m->security.etcd;
    members->changed = on_members_changed;
    members->failed = on_join_failed;
    members->arg = m;
    int r = open_peer_ports(m, err);
    if (r != 0 || (r = oc_kv_members_new(members, &t->members, err)) != 0) {
        return r;
    }
    if (oc_kv_calls_new(m->loop, t->members, &t->calls) != 0) {
        return no_memory(err);
    }
    oc_kv_calls_limit(t->calls, t->limits.retry_ms, m->max_connections);
    const struct oc_kv_catalog_config catalog = {.loop = m->loop,
                                                 .members = t->members,
                                                 .calls = t->calls,
                                                 .store = t->store,
                                                 .node_id = members->node_id,
                                                 .budget_bytes = m->cfg.catalog_budget_bytes,
                                                 .journal_bytes = m->cfg.journal_bytes};
    if ((r = oc_kv_catalog_new(&catalog, &t->catalog, err)) != 0) {
        return r;
    }
    oc_kv_source_init(&m->source, t, m->cfg.transfer_budget_bytes);
    oc_kv_stage_init(&m->stage, &m->source);
    oc_kv_fetcher_init(&m->fetcher, t);
    oc_kv_gaps_start(&m->gaps, &m->fetcher, &m->cache.requests, &m->cache.ssd.index);
    m->services = (struct oc_kv_services){.catalog = t->catalog,
                                          .source = &m->source,
                                          .fetcher = &m->fetcher,
                                          .pooler = &m->pooler,
                                          .notifier = &m->notifier,
                                          .hints = &m->cache.hints,
                                          .manager = m,
                                          .members = t->members,
                                          .certified = m->tcp.server_tls != NULL};
    oc_kv_calls_secure(t->calls, m->security.calls_client, m->services.certified);
    oc_kv_notifier_start(&m->notifier, &m->cache.hints, &m->fetcher, &m->engines.tenants);
    oc_kv_census_taker_join(&m->census, members->node_id, t->members, t->calls);
    oc_kv_cache_add_peers(&m->cache, &m->fetcher);
    if (m->cfg.pooling) {
        if (start_pooling(m) != 0) {
            return no_memory(err);
        }
        oc_kv_requests_set_pooling(&m->cache.requests, &m->pooler.core);
    }
    return oc_spread_init(&m->source.spread, m->cfg.transfer_fanout) != 0 ? no_memory(err) : 0;
}

static int start_serving(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;
    const struct oc_rpc_config http = oc_kv_http_config(m);

    m->engines.loop = m->loop;
    m->engines.describe = oc_kv_manager_describe;
    m->engines.describe_arg = m;
    oc_kv_cache_start(&m->cache, m->loop, m->cfg.queue);
    oc_kv_hints_start(&m->cache.hints, m->cache.store, m->loop, m->cfg.retain_limit_bytes);
    oc_kv_census_taker_init(&m->census, m->loop, &m->cache.demand, &m->engines);
    oc_kv_standby_init(&m->standby, m);
    oc_kv_questions_init(&m->questions, m->loop);
    oc_kv_events_start(&m->events, m->loop, m->cache.store);
    int r = oc_kv_engines_open(&m->engines, m->cfg.socket_path, m->cfg.other_socket_path, err);
    if (r == 0) {
        r = port_open(m, &m->http, &http, m->cfg.http_addr, m->cfg.http_port_may_differ, err);
    }
    if (r == 0 && m->lanes != NULL) {
        r = join_cluster(m, err);
    }
    if (r != 0) {
        port_close(&m->peer); /* no call may reach the parts that are missing */
    }
    oc_kv_ssd_start(&m->cache.ssd, m->loop);
    m->cache.shared.ssd = &m->cache.ssd.tier;
    oc_kv_shared_start(&m->cache.shared, m->loop);
    oc_kv_upkeep_start(&m->upkeep, m->cache.store, m->loop);
    oc_kv_evictions_start(&m->evictions, &m->cache);
    oc_kv_dropper_init(&m->dropper, &m->engines, r == 0 ? m->transfer.members : NULL,
                       m->transfer.calls, &m->drop_file);
    return r;
}

static void control_done(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    oc_kv_engines_done(&m->engines);
    oc_kv_events_stop(&m->events);
    oc_kv_census_taker_done(&m->census);
    port_done(&m->http);
    port_done(&m->peer);
    if (m->transfer.catalog != NULL) {
        oc_kv_catalog_free(m->transfer.catalog);
    }
    if (m->transfer.calls != NULL) {
        oc_kv_calls_free(m->transfer.calls);
    }
    if (m->transfer.members != NULL) {
        oc_kv_members_free(m->transfer.members);
    }
}

/* ---- start, on the caller's thread ---- */

static unsigned clamp(unsigned value, unsigned least, unsigned most) {
    if (value < least) {
        return least;
    }
    return value > most ? most : value;
}

static void choose_threads(struct oc_kv_manager_config *cfg, unsigned cpus) {
    if (cfg->copy_threads == 0) {
        cfg->copy_threads = clamp(cpus, 1, OC_KV_COPY_THREADS_MAX);
    }
    if (cfg->transfer_threads == 0) {
        cfg->transfer_threads = clamp(cpus, 2, OC_KV_LANES_MAX);
    }
    if (cfg->transports.verify_threads == 0) {
        cfg->transports.verify_threads = clamp(cpus, 2, OC_KV_VERIFY_THREADS_MAX);
    }
}

static void move_in_pool(void *pool, uint64_t to, uint64_t from, uint64_t bytes) {
    memmove((uint8_t *)pool + to, (uint8_t *)pool + from, bytes);
}

static int open_cache(struct oc_kv_manager *m, unsigned cpus, struct oc_error *err) {
    struct oc_kv_cache *c = &m->cache;
    int r = oc_kv_pool_open(&m->cfg.pool, &m->pool, err);

    if (r != 0 || (r = oc_kv_transports_start(&m->transports, &m->pool, err)) != 0) {
        return r;
    }
    m->pool_nodes = oc_kv_pool_nodes(&m->pool);
    c->store = oc_kv_store_new(
        &(struct oc_kv_store_config){.capacity_bytes = m->pool.bytes,
                                     .seed = oc_random_seed(),
                                     .max_age_s = m->cfg.max_age_s,
                                     .spans_hosts = m->cfg.members.etcd_endpoint_count > 0 ||
                                                    m->cfg.shared.client.addr_count > 0,
                                     .move = move_in_pool,
                                     .move_arg = m->pool.base});
    if (c->store == NULL) {
        return no_memory(err);
    }
    oc_kv_store_set_time(c->store, oc_clock_now(oc_clock_real()));
    m->engines.tenants = m->cfg.tenants;
    for (size_t i = 1; i <= m->cfg.tenants.others; i++) {
        oc_kv_store_add_share(c->store, m->cfg.tenants.items[i].quota_bytes);
    }
    oc_kv_curve_init(&c->curve, c->store);
    c->copier.pool = m->pool.base;
    c->copier.thread_count = m->cfg.copy_threads;
    oc_kv_checks_init(&c->copier.checks, m->cfg.unverified_percent, oc_random_seed());
    c->query_budget.limit = m->cfg.query_budget_bytes;
    if (!oc_kv_demand_init(&c->demand, OC_KV_HISTORY_SETS, m->cfg.members.etcd_endpoint_count > 0,
                           oc_kv_demand_ms(oc_mono_ns())) ||
        oc_kv_manager_metrics_new(c, &c->metrics) != 0 ||
        oc_kv_transfer_metrics_new(&m->transfer.metrics) != 0) {
        return no_memory(err);
    }
    if (m->cfg.members.etcd_endpoint_count == 0 &&
        (r = oc_kv_drop_file_open(&m->drop_file, m->cfg.socket_path,
                                  oc_kv_store_edit_epochs(c->store), err)) != 0) {
        return r;
    }
    m->cfg.shared.lanes = clamp(cpus / 2, 1, OC_KV_SHARED_LANES_MAX);
    if ((r = oc_kv_ssd_open(&c->ssd, &m->cfg.ssd, c->store, m->pool.base, err)) != 0 ||
        (r = oc_kv_shared_open(&c->shared, &m->cfg.shared, c->store, m->pool.base, err)) != 0) {
        return r;
    }
    return oc_movers_new(&c->copier.threads, c->copier.thread_count, COPY_JOBS_MAX, err);
}

static int open_events(struct oc_kv_manager *m, const struct oc_fd_shares *fds,
                       struct oc_error *err) {
    /* Two ports, at three descriptors for each connection, take most of a store's share. */
    m->cfg.events.publisher.max_connections = clamp(fds->store / 8, 1, ROUTERS_MAX);
    m->engines.events = &m->events;
    m->cfg.events.publisher.tokens = m->security.event_tokens;
    return oc_kv_events_open(&m->events, &m->cfg.events, err);
}

static int open_security(struct oc_kv_manager *m, const struct oc_kv_manager_config *cfg,
                         struct oc_error *err) {
    const struct ocache_config *client = &cfg->shared.client;
    const struct oc_tls_config shared = {
        .cert_file = client->tls_cert, .key_file = client->tls_key, .ca_file = client->tls_ca};
    int r = oc_kv_security_open(&m->security, &cfg->security, err);

    if (r == 0 && client->tls) {
        r = oc_tls_watch_add(&m->security.shared_files, &shared, err);
    }
    if (r == 0) {
        r = oc_tls_watch_add_file(&m->security.shared_files, client->token_file, err);
    }
    return r;
}

static int start_parts(struct oc_kv_manager *m, const struct oc_kv_manager_config *cfg,
                       struct oc_error *err) {
    unsigned cpus = m->cpus;
    struct oc_fd_shares fds;
    int r = oc_process_fd_shares(&fds, err);

    /* The GPUs precede the pool: while that is touched, an engine could take all their memory. */
    if (r != 0 || (r = open_security(m, cfg, err)) != 0 || (r = open_events(m, &fds, err)) != 0 ||
        (r = check_endpoints(m, err)) != 0 ||
        (r = oc_kv_gpus_open(&m->cache.gpus, cfg->devices, cfg->gpu, err)) != 0 ||
        (r = open_cache(m, cpus, err)) != 0 ||
        (r = oc_movers_new(&m->engines.background, 1, MAP_JOBS_MAX, err)) != 0) {
        return r;
    }
    oc_kv_footprint_check(cfg, m->cache.gpus.count);
    oc_kv_gpus_pin(&m->cache.gpus, &m->pool);
    /* Three ports and the sessions, at three descriptors each, divide the share of two ports. */
    m->max_connections =
        clamp(oc_fd_connections(&fds, 3 * CONNECTIONS_MAX) / 3, 1, CONNECTIONS_MAX);
    m->engines.max_sessions = clamp(m->max_connections, 1, SESSIONS_MAX);
    m->engines.cache = &m->cache;
    m->engines.dropper = &m->dropper;
    m->engines.instance_budget_bytes = cfg->instance_budget_bytes;
    if (cfg->members.etcd_endpoint_count > 0) {
        m->tcp.thread_count = m->cfg.transfer_threads;
        const struct oc_workers_config lanes = {.name = "kv-transfer",
                                                .count = m->tcp.thread_count};

        if ((r = oc_workers_start(&lanes, &m->lanes, err)) != 0) {
            return r;
        }
    }
    const struct oc_workers_config control = {
        .name = "kv-control", .count = 1, .done = control_done, .arg = m};
    if ((r = oc_workers_start(&control, &m->control, err)) != 0) {
        return r;
    }
    m->loop = oc_workers_loop(m->control, 0);
    return oc_workers_run(m->control, 0, start_serving, m, err);
}

static void report_stall(void *arg, const char *text, const char *advice) {
    (void)arg;
    if (advice != NULL) {
        oc_log(OC_LOG_WARN, "watchdog", OC_F_STR("text", text), OC_F_STR("advice", advice));
    } else {
        oc_log(OC_LOG_WARN, "watchdog", OC_F_STR("text", text));
    }
}

int oc_kv_manager_start(struct oc_kv_manager *m, const struct oc_kv_manager_config *cfg,
                        struct oc_error *err) {
    struct oc_activity activity;
    int r = 0;

    m->cfg = *cfg;
    m->cpus = oc_cpus_usable();
    choose_threads(&m->cfg, m->cpus);
    /* This changes the environment, so it precedes the watchdog's and the GPU driver's threads. */
    if (cfg->members.etcd_endpoint_count > 0) {
        r = oc_kv_transports_load(&m->transports, &m->cfg.transports, cfg->addr, err);
    }
    if (r != 0 || (r = oc_watchdog_new(report_stall, NULL, &m->watchdog, err)) != 0) {
        return r;
    }
    oc_activity_join(&activity, oc_watchdog_group(m->watchdog), NULL);
    r = start_parts(m, cfg, err);
    oc_activity_leave(&activity);
    if (r == 0) {
        oc_watchdog_arm(m->watchdog, m->loop, m->http.listener, m->security.tls[OC_KV_TLS_HTTP]);
    }
    return r;
}

static int start_registering(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;

    (void)err; /* cannot fail */
    at_port(m->cfg.advertise_addr, m->peer.number, m->endpoint, sizeof m->endpoint);
    oc_kv_members_start(m->transfer.members);
    return 0;
}

void oc_kv_manager_set_ip(struct oc_kv_manager *m, const char *addr) {
    OC_CHECK(m->cfg.awaits_ip);
    m->cfg.awaits_ip = false;
    m->cfg.advertise_addr = addr;
    (void)oc_workers_run(m->control, 0, start_registering, m, NULL); /* cannot fail */
}

/* ---- reload ---- */

/* New connections show the new certificate before the old one expires. */
static int use_certificates(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;

    (void)err; /* cannot fail */
    if (m->tcp.client_tls != NULL) {
        oc_kv_calls_secure(m->transfer.calls, m->tcp.client_tls, true);
        atomic_fetch_add(&m->tcp.reloads, 1);
    }
    return 0;
}

static int reconnect_shared(void *arg, struct oc_error *err) {
    (void)err; /* cannot fail */
    oc_kv_shared_reload(arg);
    return 0;
}

static int use_credentials(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;

    memcpy(m->security.etcd.password, m->security.password, sizeof m->security.password);
    oc_kv_shared_reload(&m->cache.shared);
    m->security.reloads++;
    return use_certificates(m, err);
}

void oc_kv_manager_renew(struct oc_kv_manager *m) {
    if (m->http.is_substitute && m->http.regained == NULL) {
        (void)oc_workers_run(m->control, 0, regain_http_port, m, NULL); /* it may still be taken */
    }
    if (oc_kv_security_renew(&m->security)) {
        (void)oc_workers_run(m->control, 0, use_certificates, m, NULL); /* cannot fail */
    }
    if (oc_kv_security_renew_tokens(&m->security)) {
        oc_kv_publisher_recheck(&m->events.publisher);
    }
    if (oc_tls_watch_due(&m->security.shared_files, oc_mono_ns())) {
        (void)oc_workers_run(m->control, 0, reconnect_shared, &m->cache.shared,
                             NULL); /* nor this */
    }
}

void oc_kv_manager_reload(struct oc_kv_manager *m) {
    oc_kv_security_reload(&m->security);
    oc_kv_publisher_recheck(&m->events.publisher);
    (void)oc_workers_run(m->control, 0, use_credentials, m, NULL); /* cannot fail */
}

/* ---- stop ---- */

static int begin_standby(void *standby, struct oc_error *err) {
    (void)err; /* cannot fail */
    oc_kv_standby_begin(standby);
    return 0;
}

void oc_kv_manager_stand_by(struct oc_kv_manager *m) {
    (void)oc_workers_run(m->control, 0, begin_standby, &m->standby, NULL); /* cannot fail */
}

static void stop_engines(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    oc_watchdog_release_port(m->watchdog);
    oc_kv_census_taker_stop(&m->census);
    port_close(&m->http);
    oc_kv_dropper_stop(&m->dropper);
    if (m->pooler.core.stopping) { /* Engines may have made new ones during the drain. */
        oc_kv_pooling_release_pins(&m->pooler.core, &m->cache.hints.retentions, false);
    }
    oc_kv_hints_stop(&m->cache.hints);
    oc_kv_engines_stop(&m->engines, oc_workers_finished, m->control);
}

static void revoke_registration(void *arg) {
    struct oc_kv_manager *m = arg;

    port_close(&m->peer);
    oc_kv_tcp_close(&m->tcp);
    if (m->transfer.members != NULL) {
        oc_kv_members_stop(m->transfer.members, oc_workers_finished, m->control);
    } else {
        oc_workers_finished(m->control);
    }
}

static void withdraw_inventory(struct oc_kv_fetcher *fetcher) {
    struct oc_kv_manager *m = OC_CONTAINER(fetcher, struct oc_kv_manager, fetcher);

    oc_kv_fetcher_stop(fetcher);
    oc_kv_catalog_stop(m->transfer.catalog, revoke_registration, m);
}

static void hand_over(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    m->stopping = true;
    oc_kv_standby_stop(&m->standby);
    m->handover_deadline_ns = oc_mono_ns() + m->cfg.drain_ms * OC_NS_PER_MS;
    if (m->transfer.members != NULL && m->cfg.drain_ms > 0) {
        oc_kv_members_set_drained(m->transfer.members, true);
    }
    if (oc_kv_pooler_on(&m->pooler) && m->cfg.drain_ms > 0 && !m->standby.has_left) {
        oc_kv_drain_start(&m->pooler, m->cfg.drain_ms, oc_workers_finished, m->control);
    } else {
        oc_workers_finished(m->control);
    }
}

/* The blocks that the engines were still using or saving. */
static void hand_over_rest(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    if (m->cfg.drain_ms == 0 || !oc_kv_drain_resume(&m->pooler, oc_workers_finished, m->control)) {
        oc_workers_finished(m->control);
    }
}

static void await_successors(struct oc_kv_manager *m, uint64_t deadline_ns) {
    m->handover_deadline_ns = oc_kv_successors_deadline_ns(m, m->handover_deadline_ns);
    deadline_ns = oc_kv_successors_deadline_ns(m, deadline_ns);
    if (m->transfer.members != NULL) {
        oc_kv_members_await_successors(m->transfer.members, deadline_ns, oc_workers_finished,
                                       m->control);
    } else {
        oc_workers_finished(m->control);
    }
}

/* The engines are served meanwhile, so this wait must leave time for the drain's last pass. */
static void hand_over_catalog(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    await_successors(m,
                     m->handover_deadline_ns - oc_kv_last_pass_ms(m->cfg.drain_ms) * OC_NS_PER_MS);
}

static void finish_handover(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    await_successors(m, m->handover_deadline_ns);
}

static void leave_cluster(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    oc_kv_notifier_stop(&m->notifier);
    oc_kv_pooler_stop(&m->pooler);
    if (m->transfer.catalog != NULL) {
        oc_kv_gaps_stop(&m->gaps);
        oc_kv_fetcher_drain(&m->fetcher, withdraw_inventory);
    } else {
        revoke_registration(m);
    }
}

static int close_transports(void *arg, struct oc_error *err) {
    struct oc_kv_manager *m = arg;

    (void)err; /* cannot fail */
    oc_kv_transports_close(&m->transports, &m->transfer);
    return 0;
}

/* It may still learn of a drop, which the SSD must record, so it stops first. */
static void stop_shared(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    oc_kv_shared_stop(&m->cache.shared, oc_workers_finished, m->control);
}

static void stop_ssd(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    oc_kv_cache_stop(&m->cache);
    oc_kv_upkeep_stop(&m->upkeep);
    oc_kv_evictions_stop(&m->evictions);
    oc_kv_ssd_stop(&m->cache.ssd, oc_workers_finished, m->control);
}

/* The lanes have stopped, and their last messages were delivered before this one. */
static void end_transfers(void *arg, unsigned index) {
    struct oc_kv_manager *m = arg;

    (void)index; /* there is one */
    if (m->transfer.catalog != NULL) {
        oc_kv_source_done(&m->source);
    }
    if (m->transfer.calls != NULL) {
        oc_kv_calls_close(m->transfer.calls, oc_workers_finished, m->control);
    } else {
        oc_workers_finished(m->control);
    }
}

static bool drain(struct oc_kv_manager *m, const struct oc_kv_port *port) {
    return port->worker == NULL || oc_workers_drain(m->control, &port->worker, 1, DRAIN_MS);
}

bool oc_kv_manager_stop(struct oc_kv_manager *m) {
    if (m->control != NULL) {
        if (!oc_workers_await(m->control, hand_over, m, m->cfg.drain_ms + STOP_MS) ||
            !oc_workers_await(m->control, hand_over_catalog, m, m->cfg.drain_ms + STOP_MS) ||
            !oc_workers_await(m->control, stop_engines, m, STOP_MS) || !drain(m, &m->http) ||
            !oc_workers_await(m->control, hand_over_rest, m, m->cfg.drain_ms + STOP_MS) ||
            !oc_workers_await(m->control, finish_handover, m, m->cfg.drain_ms + STOP_MS) ||
            !oc_workers_await(m->control, leave_cluster, m, STOP_MS) || !drain(m, &m->peer) ||
            !oc_workers_await(m->control, stop_shared, m, m->cfg.shared.flush_ms + STOP_MS) ||
            !oc_workers_await(m->control, stop_ssd, m, STOP_MS)) {
            return false;
        }
        (void)oc_workers_run(m->control, 0, close_transports, m, NULL); /* cannot fail */
        oc_workers_stop(m->lanes);
        if (!oc_workers_await(m->control, end_transfers, m, STOP_MS)) {
            return false;
        }
        oc_workers_stop(m->control);
    }
    if (m->transports.te.engine != NULL) {
        return true; /* a READ may still be running, from the pool or into it */
    }
    if (m->transfer.catalog != NULL) {
        oc_kv_fetcher_done(&m->fetcher);
    }
    oc_movers_free(m->cache.copier.threads);
    oc_movers_free(m->engines.background);
    oc_kv_gpus_stop(&m->cache.gpus);
    oc_workers_free(m->lanes);
    oc_workers_free(m->control);
    if (m->transfer.tcp != NULL) {
        oc_kv_tcp_done(&m->tcp);
    }
    if (m->cache.copier.pool != NULL) {
        oc_kv_shared_close(&m->cache.shared);
        oc_kv_ssd_close(&m->cache.ssd);
        oc_kv_checks_done(&m->cache.copier.checks);
        oc_kv_curve_done(&m->cache.curve);
        oc_kv_demand_done(&m->cache.demand);
        oc_kv_store_free(m->cache.store);
    }
    oc_kv_dropper_done(&m->dropper);
    oc_metrics_free(m->transfer.metrics);
    oc_metrics_free(m->cache.metrics);
    oc_kv_gpus_done(&m->cache.gpus);
    oc_shm_done(&m->pool);
    oc_kv_events_close(&m->events);
    oc_watchdog_free(m->watchdog);
    oc_kv_security_close(&m->security);
    free(m->methods);
    return true;
}
