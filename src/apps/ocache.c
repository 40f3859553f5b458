/* ocache: signals and the log around one node (include/ocache_node.h); the options come from
 * ocache_config.c. The main thread only waits: for the load to end and for signals. */
#include <errno.h>
#include <inttypes.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "apps/ocache_config.h"
#include "base/log.h"
#include "io/loop.h"
#include "object/node/node.h"
#include "ocache_node.h"
#include "server/daemon.h"

#define PROGRESS_NS (5 * OC_NS_PER_S) /* between log lines while the data loads */

extern char **environ;

static bool is_debug(const struct ocache_app_options *app) {
    return app->verbose || app->log_level == OC_LOG_DEBUG;
}

static void log_call(void *user, const struct ocache_call_record *r) {
    static const char *const kinds[] = {"unary", "server", "client", "both"};
    const char *name = strrchr(r->method, '/');

    (void)user;
    oc_log(OC_LOG_INFO, "call", OC_F_STR("method", name == NULL ? r->method : name + 1),
           OC_F_STR("remote", r->peer), OC_F_DURATION("duration", r->duration_ns),
           OC_F_STR("code", oc_err_name(-r->code)), OC_F_BOOL("error", r->code != 0),
           OC_F_STR("stream", kinds[2 * r->request_stream + r->response_stream]));
}

/* For -v alone; a miss is no failure. Peers can make calls fail as fast as they like. */
static void log_failed_call(void *user, const struct ocache_call_record *r) {
    (void)user;
    if (r->code != 0 && r->code != OCACHE_NOT_FOUND) {
        oc_log_limited(OC_LOG_DEBUG, "call failed", OC_F_STR("method", r->method),
                       OC_F_STR("remote", r->peer), OC_F_DURATION("duration", r->duration_ns),
                       OC_F_STR("code", oc_err_name(-r->code)));
    }
}

static void log_notice(void *user, const struct ocache_notice *n) {
    enum oc_log_level level = n->level == OCACHE_NOTICE_DEBUG ? OC_LOG_DEBUG : OC_LOG_WARN;
    struct oc_log_field fields[3] = {OC_F_STR("text", n->text)};
    size_t count = 1;

    (void)user;
    if (n->count > 0) {
        fields[count++] = OC_F_U64("count", n->count);
    }
    if (n->advice != NULL) {
        fields[count++] = OC_F_STR("advice", n->advice);
    }
    if (oc_log_enabled(level)) {
        oc_log_write(level, "notice", fields, count);
    }
}

static void log_cluster(void *user, const struct ocache_cluster_event *e) {
    enum oc_log_level level = e->warning ? OC_LOG_WARN : OC_LOG_INFO;
    struct oc_log_field fields[3] = {OC_F_STR("what", e->what)};
    size_t count = 1;

    (void)user;
    if (e->node[0] != '\0') {
        fields[count++] = OC_F_STR("node", e->node);
    }
    if (e->addr[0] != '\0') {
        fields[count++] = OC_F_STR("addr", e->addr);
    }
    if (oc_log_enabled(level)) {
        oc_log_write(level, "cluster", fields, count);
    }
}

/* Tells the main thread, which waits for signals, to stop the node. Not SIGTERM: a second one of
 * those would cut a stop short. */
#define SIGNAL_LEAVE SIGUSR1

static void on_leave(void *user) {
    (void)user;
    oc_log(OC_LOG_INFO, "received a request to leave the cluster");
    (void)kill(getpid(), SIGNAL_LEAVE); /* to ourselves: allowed */
}

static int write_ports(const char *path, const struct ocache_local_node *node) {
    const struct oc_port ports[] = {{"grpc", ocache_node_grpc_port(node)},
                                    {"http", ocache_node_http_port(node)},
                                    {"pid", (unsigned)getpid()},
                                    {"gossip", ocache_node_gossip_port(node)},
                                    {"resp", ocache_node_resp_port(node)}};

    return oc_write_ports(path, ports, OC_ARRAY_LEN(ports));
}

static void warn_ignored(const struct oc_opts *o) {
    const struct oc_opt *opt;
    struct oc_error stray;
    size_t at = 0;

    for (size_t i = 0; oc_opts_next_stray(o, environ, &i, &stray);) {
        oc_log(OC_LOG_WARN, "unknown environment variable", OC_F_STR("reason", stray.msg));
    }
    while ((opt = oc_opts_next_ignored(o, &at)) != NULL) {
        oc_log(OC_LOG_WARN, "flag is accepted for compatibility and has no effect",
               OC_F_STR("flag", opt->name));
    }
}

/* What a person who looks for the data, or for why an option has its value, has to know. */
static void note_config(const struct oc_opts *o, const struct ocache_app_options *app) {
    if (!oc_opts_is_set(o, "disk") && strcmp(app->disk, OCACHE_DISK_DEFAULT) != 0) {
        oc_log(OC_LOG_INFO, "other programs use the default data directory; using a subdirectory",
               OC_F_STR("disk", app->disk));
    }
    if (app->config[0] != 0) {
        oc_log(OC_LOG_INFO, "loaded the configuration file", OC_F_STR("config", app->config));
    }
}

static void log_options(struct oc_opts *o) {
    for (size_t i = 0; i < o->table->count && oc_log_enabled(OC_LOG_DEBUG); i++) {
        const struct oc_opt *opt = &o->table->opts[i];
        struct oc_buf value;

        oc_buf_init(&value, OC_LOG_LINE_MAX);
        if (!opt->flag_only && !opt->ignored && oc_opts_format(o, opt, &value) == 0) {
            oc_log(OC_LOG_DEBUG, "option", OC_F_STR("name", opt->name),
                   OC_F_SPAN("value", oc_buf_span(&value)),
                   OC_F_STR("from", oc_opts_origin(o, opt->name)));
        }
        oc_buf_done(&value);
    }
}

/* A flag says "none" with 0, which in the configuration means the default. */
static uint64_t or_none(uint64_t value) {
    return value != 0 ? value : OCACHE_NONE;
}

static const char *unless_auto(const char *addr) {
    return strcmp(addr, "auto") == 0 ? "" : addr;
}

static void set_callbacks(struct ocache_node_config *cfg, const struct ocache_app_options *app) {
    cfg->on_cluster = log_cluster;
    cfg->on_notice = log_notice;
    cfg->on_leave = on_leave;
    cfg->on_call = app->request_logging ? log_call : is_debug(app) ? log_failed_call : NULL;
}

static const enum ocache_rejoin rejoin_modes[] = {
    [OCACHE_APP_REJOIN_KEEP] = OCACHE_REJOIN_KEEP,
    [OCACHE_APP_REJOIN_DROP] = OCACHE_REJOIN_DROP,
    [OCACHE_APP_REJOIN_SYNC] = OCACHE_REJOIN_SYNC,
};

static struct ocache_node_config node_config(const struct oc_opts *o,
                                             const struct ocache_app_options *app) {
    struct ocache_node_config cfg;

    ocache_node_config_init(&cfg);
    cfg.disk = app->disk;
    cfg.listen_addr = unless_auto(app->listen_addr);
    cfg.listen_http = unless_auto(app->listen_http);
    cfg.listen_resp = app->listen_resp;
    cfg.ttl_s = (uint64_t)app->ttl_s;
    cfg.sync = (enum ocache_sync)app->sync;
    cfg.sync_interval_ms = (uint64_t)app->sync_interval_ns / OC_NS_PER_MS;
    cfg.max_disk_bytes = app->max_disk_usage;
    cfg.segment_bytes = app->segment_size;
    cfg.eviction_policy = (enum ocache_eviction)app->eviction_policy;
    cfg.compaction_bytes_per_second = app->compaction_bytes_per_second;
    cfg.fragmentation_threshold = app->fragmentation_threshold;
    cfg.disable_compaction = app->disable_recompaction;
    cfg.memory_bytes = app->memory;
    cfg.max_value_bytes = app->max_value_size;
    cfg.buffer_bytes = app->buffer_memory;
    cfg.workers = (unsigned)app->workers;
    cfg.max_connections = (unsigned)app->max_connections;
    cfg.max_streams = (unsigned)app->max_streams;
    cfg.receive_bytes = app->receive_memory;
    cfg.max_header_bytes = app->max_header_bytes;
    cfg.handshake_timeout_ms = (uint64_t)app->handshake_timeout_ns / OC_NS_PER_MS;
    cfg.stall_timeout_ms = (uint64_t)app->stall_timeout_ns / OC_NS_PER_MS;
    cfg.keepalive_interval_ms = (uint64_t)app->keepalive_interval_ns / OC_NS_PER_MS;
    cfg.keepalive_timeout_ms = (uint64_t)app->keepalive_timeout_ns / OC_NS_PER_MS;
    cfg.idle_timeout_ms = (uint64_t)app->idle_timeout_ns / OC_NS_PER_MS;
    cfg.reset_burst = (unsigned)app->reset_burst;
    cfg.reset_rate = (unsigned)app->reset_rate;
    cfg.tls_cert = app->tls_cert;
    cfg.tls_key = app->tls_key;
    cfg.tls_client_ca = app->tls_client_ca;
    cfg.tls_min_version = app->tls_min_version == 0 ? OCACHE_TLS_1_2 : OCACHE_TLS_1_3;
    cfg.auth_token_file = app->auth_token_file;
    cfg.cluster_enabled = app->cluster_enabled;
    cfg.node_id = app->cluster_enabled ? app->node_id : NULL;
    cfg.cluster_addr = app->cluster_addr;
    cfg.seeds = app->cluster_enabled ? app->seeds : NULL;
    cfg.advertise_addr = app->advertise_addr;
    cfg.heartbeat_interval_ms = (uint64_t)app->heartbeat_interval_ns / OC_NS_PER_MS;
    cfg.heartbeat_timeout_ms = (uint64_t)app->heartbeat_timeout_ns / OC_NS_PER_MS;
    if (oc_opts_is_set(o, "join-timeout")) { /* 0 would mean the default */
        cfg.join_timeout_ms = (uint64_t)app->join_timeout_ns / OC_NS_PER_MS + 1;
    }
    cfg.tokens = (unsigned)app->tokens;
    cfg.replication_factor = (unsigned)app->replication_factor;
    cfg.epoch_compat = app->epoch_compat;
    cfg.rejoin = rejoin_modes[app->rejoin];
    cfg.zone = app->zone;
    cfg.lease_ms = (uint64_t)app->lease_ns / OC_NS_PER_MS;
    cfg.handoff_timeout_ms = or_none((uint64_t)app->handoff_timeout_ns / OC_NS_PER_MS);
    cfg.migration_bytes_per_second = or_none(app->migration_bytes_per_second);
    cfg.repair_interval_ms = or_none((uint64_t)app->repair_interval_ns / OC_NS_PER_MS);
    cfg.hint_bytes = app->hint_memory;
    cfg.gossip_transport = (enum ocache_gossip_transport)app->gossip_transport;
    cfg.gossip_label = app->gossip_label;
    cfg.gossip_label_mode = (enum ocache_gossip_label_mode)app->gossip_label_mode;
    cfg.gossip_keys = app->gossip_keys;
    cfg.gossip_tls = app->gossip_tls;
    cfg.gossip_tls_server_name = app->gossip_tls_server_name;
    set_callbacks(&cfg, app);
    return cfg;
}

static void log_started(const struct ocache_local_node *node, struct ocache_node_config cfg,
                        const struct ocache_app_options *app) {
    static const char *const sync_names[] = {"none", "interval", "always"};
    char http[OC_NODE_ADDR_BYTES];

    oc_node_default_addresses(&cfg, http);
    oc_log(OC_LOG_INFO, "listening", OC_F_STR("version", OC_VERSION),
           OC_F_U64("grpc_port", ocache_node_grpc_port(node)),
           OC_F_U64("http_port", ocache_node_http_port(node)),
           OC_F_STR("listen_addr", cfg.listen_addr), OC_F_STR("listen_http", cfg.listen_http),
           OC_F_STR("disk", app->disk), OC_F_STR("sync", sync_names[app->sync]),
           OC_F_U64("workers", ocache_node_workers(node)));
    if (ocache_node_resp_port(node) != 0) {
        oc_log(OC_LOG_INFO, "serving the Redis protocol", OC_F_STR("listen_resp", app->listen_resp),
               OC_F_U64("resp_port", ocache_node_resp_port(node)),
               OC_F_U64("max_connections", oc_node_max_connections(node)));
    }
}

static void log_loaded(struct ocache_local_node *node) {
    struct ocache_load load;

    ocache_node_load(node, &load);
    oc_log(OC_LOG_INFO, "ready", OC_F_U64("keys", load.keys), OC_F_U64("records", load.records),
           OC_F_DURATION("load_time", load.duration_ms * OC_NS_PER_MS));
}

/* The total is left out, because it grows as the start finds value files to verify. */
static void log_progress(struct ocache_local_node *node) {
    struct ocache_load load;

    ocache_node_load(node, &load);
    oc_log(OC_LOG_INFO, "still loading the data", OC_F_U64("bytes_read", load.bytes_done),
           OC_F_U64("records", load.records));
}

static void reload(struct ocache_local_node *node) {
    struct ocache_error err;

    if (ocache_node_reload(node, &err) == 0) {
        oc_log(OC_LOG_INFO, "reloaded certificates and tokens");
    } else {
        oc_log(OC_LOG_ERROR, "cannot reload; keeping the previous certificates and tokens",
               OC_F_STR("reason", err.message));
    }
}

/* Until a signal asks to stop: 0, or the exit code when the store could not be loaded. */
static int serve(struct ocache_local_node *node, const sigset_t *set) {
    struct ocache_error err;
    uint64_t progress_ns = oc_mono_ns() + PROGRESS_NS;
    bool loaded = false;
    int signum = 0;

    while (signum == 0) {
        if (!loaded) {
            int r = ocache_node_wait_loaded(node, 50, &err);

            loaded = r == 0;
            if (loaded) {
                log_loaded(node);
            } else if (r != OCACHE_DEADLINE_EXCEEDED) {
                oc_log(OC_LOG_ERROR, "cannot load the data", OC_F_STR("reason", err.message));
                return 1;
            } else if (oc_mono_ns() >= progress_ns) {
                progress_ns = oc_mono_ns() + PROGRESS_NS;
                log_progress(node);
            }
            signum = oc_wait_signal(set, 0);
        } else {
            signum = oc_wait_signal(set, 60000);
            oc_log_flush_suppressed();
        }
        if (signum == SIGHUP) {
            reload(node);
            signum = 0;
        }
    }
    oc_log(OC_LOG_INFO, "stopping",
           OC_F_STR("signal", signum == SIGNAL_LEAVE ? "none" : strsignal(signum)));
    return 0;
}

int main(int argc, char **argv) {
    struct ocache_app_options app;
    struct oc_opts o;
    struct ocache_local_node *node = NULL;
    struct ocache_error err;
    sigset_t set;

    oc_log_keep_std();
    int code = ocache_config_load(&o, &app, argc, argv, environ);

    if (code >= 0) {
        oc_opts_done(&o);
        return code;
    }
    struct ocache_node_config cfg = node_config(&o, &app);
    oc_raise_limits();
    if (app.check_config) {
        code = ocache_config_check(&o, &app, &cfg, environ);
        oc_opts_done(&o);
        return code;
    }
    oc_mem_init();
    oc_log_set_clock(oc_clock_real());
    oc_log_set_level(is_debug(&app) ? OC_LOG_DEBUG : (enum oc_log_level)app.log_level);
    oc_log_set_format(app.log_format == 1 ? OC_LOG_JSON : OC_LOG_TEXT);
    oc_block_signals(&set, SIGNAL_LEAVE);
    oc_supervise();
    warn_ignored(&o);
    ocache_config_warn(&o, &app, log_notice);
    note_config(&o, &app);
    log_options(&o);
    struct ocache_node_extras extras = {.size = sizeof extras,
                                        .allowed_hosts = app.allowed_hosts,
                                        .seeds_complete = app.seeds_complete,
                                        .node_id_unique = app.node_id_unique};
    if (ocache_node_start_with(&cfg, &extras, &node, &err) != 0) {
        oc_log(OC_LOG_ERROR, "cannot start", OC_F_STR("reason", err.message));
        oc_opts_done(&o);
        return 1;
    }
    log_started(node, cfg, &app);
    if (app.ports_file[0] != 0 && write_ports(app.ports_file, node) != 0) {
        oc_log(OC_LOG_ERROR, "cannot write the ports file", OC_F_STR("path", app.ports_file),
               OC_F_STR("reason", strerror(errno)));
        code = 1;
    } else {
        code = serve(node, &set);
    }
    oc_accept_second_signal(&set);
    if (ocache_node_stop(node, (uint64_t)app.drain_timeout_ns / OC_NS_PER_MS) != 0) {
        if (oc_node_is_stuck(node)) {
            oc_exit_stuck();
        }
        oc_log(OC_LOG_WARN, "shutdown timed out; exiting anyway");
        _exit(code);
    }
    oc_log(OC_LOG_INFO, "stopped");
    oc_opts_done(&o);
    return code;
}
