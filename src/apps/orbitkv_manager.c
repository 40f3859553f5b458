/* orbitkv-cache-manager. The main thread starts the manager and waits for signals. */
#include <errno.h>
#include <strings.h>
#include <unistd.h>

#include "apps/orbitkv_config.h"
#include "base/log.h"
#include "base/parse.h"
#include "io/names.h"
#include "server/build_info.h"
#include "server/daemon.h"

/* Tells the main thread that the manager cannot join its cluster. */
#define SIGNAL_FAILED SIGUSR1
/* From `orbitkv run`, whose container may be about to end. */
#define SIGNAL_STANDBY SIGUSR2
#define WATCH_MS       1000
#define REPORT_NS      (10 * OC_NS_PER_S)

static _Atomic bool join_failed;

static void on_failed(const struct oc_error *err) {
    oc_log(OC_LOG_ERROR, "cannot join the cluster", OC_F_STR("reason", err->msg));
    atomic_store(&join_failed, true);
    (void)kill(getpid(), SIGNAL_FAILED); /* a process may always signal itself */
}

/* The client's variables have the same prefix as ours. */
static void warn_of_unknown_variables(const struct oc_opts *o) {
    static const char *const of_clients[] = {"ORBITKV_LIBRARY",     "ORBITKV_CACHE_MANAGER_BINARY",
                                             "ORBITKV_CACHE_SCOPE", "ORBITKV_MODEL_FINGERPRINT",
                                             "ORBITKV_MANAGER_UID", "ORBITKV_HTTP_CA"};
    struct oc_error stray;

    for (size_t at = 0; oc_opts_next_stray(o, environ, &at, &stray);) {
        bool known = false;

        for (size_t i = 0; i < OC_ARRAY_LEN(of_clients); i++) {
            known |= strstr(stray.msg, of_clients[i]) != NULL;
        }
        if (!known) {
            oc_log(OC_LOG_WARN, "unknown environment variable", OC_F_STR("reason", stray.msg));
        }
    }
}

static void report_defaults(const struct orbitkv_options *v) {
    char size[OC_PARSE_TEXT_MAX];

    if (strcasecmp(v->pool_size_text, "auto") == 0) {
        (void)oc_format_size(size, v->pool_size); /* the text is terminated */
        oc_log(OC_LOG_INFO, "chose a pool size that fits this host (see --pool-size)",
               OC_F_STR("size", size));
    }
    if (v->awaits_ip) {
        oc_log(OC_LOG_WARN, "etcd's name does not resolve, or there is no route to it; retrying");
    }
    if (v->addr == v->routed_addr && oc_addr_is_loopback(v->addr)) {
        oc_log(OC_LOG_WARN,
               "etcd is reached over loopback, so managers on other hosts cannot reach this one "
               "(see --addr)",
               OC_F_STR("addr", v->addr));
    }
}

static void warn_of_open_ports(const struct orbitkv_options *v) {
    if (v->etcd_endpoints.count > 0 && v->peer_cert[0] == '\0' && !oc_addr_is_loopback(v->addr)) {
        oc_log(OC_LOG_INFO,
               "no TLS between managers for block data: whoever can intercept that traffic can "
               "read and change it (see --peer-tls-cert)",
               OC_F_STR("addr", v->addr));
    }
    if (v->remote_admin && v->http_token_file[0] == '\0') {
        oc_log(OC_LOG_WARN,
               "--http-remote-admin: whoever reaches the HTTP port can drop all blocks and test "
               "whether a prompt is cached (see --http-token-file)",
               OC_F_STR("http_addr", v->http_addr));
    }
    if (v->http_addr[0] != '\0' && v->http_cert[0] == '\0' && !oc_addr_is_loopback(v->http_addr)) {
        oc_log(OC_LOG_WARN,
               "no TLS on the HTTP port: anyone on the network can read and change its traffic "
               "(see --http-tls-cert, or give --http-addr a loopback address)",
               OC_F_STR("http_addr", v->http_addr));
    }
}

/* Returns the exit code. */
static int serve(struct oc_kv_manager *m, struct orbitkv_options *v, const sigset_t *signals) {
    const char *ports_file = v->ports_file;
    const struct oc_port ports[] = {{"grpc", m->peer.number},
                                    {"http", m->http.number},
                                    {"transfer", m->tcp.port},
                                    {"events", m->events.publisher.ports[OC_KV_SOCKET_LIVE]},
                                    {"replay", m->events.publisher.ports[OC_KV_SOCKET_REPLAY]},
                                    {"pid", (unsigned)getpid()}};
    uint64_t report_ns = oc_mono_ns() + REPORT_NS;
    int signum = 0;

    oc_log(OC_LOG_INFO, "listening", OC_F_STR("version", oc_build_version),
           OC_F_STR("socket", m->engines.address.sun_path), OC_F_U64("pool_bytes", m->pool.bytes),
           OC_F_U64("http_port", m->http.number),
           OC_F_STR("addr", m->peer.number != 0 ? m->endpoint : "none (standalone)"),
           OC_F_U64("transfer_port", m->tcp.port));
    if (ports_file[0] != '\0' && oc_write_ports(ports_file, ports, OC_ARRAY_LEN(ports)) != 0) {
        oc_log(OC_LOG_ERROR, "cannot write the ports file", OC_F_STR("path", ports_file),
               OC_F_STR("reason", strerror(errno)));
        return 1;
    }
    while (signum != SIGTERM && signum != SIGINT && !atomic_load(&join_failed)) {
        signum = oc_wait_signal(signals, WATCH_MS);
        if (signum == SIGHUP) {
            oc_kv_manager_reload(m);
        } else if (signum == SIGNAL_STANDBY) {
            oc_kv_manager_stand_by(m);
        }
        oc_kv_manager_renew(m);
        if (signum == 0 && m->cfg.awaits_ip && orbitkv_config_find_ip(v)) {
            oc_kv_manager_set_ip(m, v->routed_addr);
        }
        if (signum != 0 || oc_mono_ns() >= report_ns) {
            report_ns = oc_mono_ns() + REPORT_NS;
            oc_kv_security_watch(&m->security);
            oc_log_flush_suppressed();
        }
    }
    oc_log(OC_LOG_INFO, "stopping");
    return atomic_load(&join_failed);
}

int main(int argc, char **argv) {
    static struct oc_kv_manager manager;
    struct oc_kv_manager_config cfg;
    struct orbitkv_options values;
    struct oc_error err;
    struct oc_opts o;
    sigset_t signals;

    oc_log_keep_std();
    int code = orbitkv_config_load(&o, &values, argc, argv, &cfg);
    if (code >= 0) {
        oc_opts_done(&o);
        return code;
    }
    oc_mem_init();
    oc_log_set_clock(oc_clock_real());
    oc_log_set_level((enum oc_log_level)values.log_level);
    oc_log_set_format((enum oc_log_format)values.log_format);
    oc_block_signals(&signals, SIGNAL_FAILED);
    (void)sigaddset(&signals, SIGNAL_STANDBY); /* valid arguments, here and below */
    (void)pthread_sigmask(SIG_BLOCK, &signals, NULL);
    oc_supervise();
    oc_raise_limits();
    warn_of_unknown_variables(&o);
    report_defaults(&values);
    cfg.failed = on_failed;
    if (oc_kv_manager_start(&manager, &cfg, &err) == 0) {
        warn_of_open_ports(&values);
        code = serve(&manager, &values, &signals);
    } else {
        oc_log(OC_LOG_ERROR, "cannot start", OC_F_STR("reason", err.msg));
        code = 1;
    }
    /* SIGTERM stays blocked. Wrappers such as timeout(1) send it to the process and then to its
     * group, and an exit on the second one would leave the node id registered. */
    (void)sigdelset(&signals, SIGTERM); /* valid arguments */
    (void)sigdelset(&signals, SIGNAL_STANDBY);
    oc_accept_second_signal(&signals);
    if (!oc_kv_manager_stop(&manager)) {
        oc_log(OC_LOG_ERROR, "the shutdown did not finish in time");
        _exit(1);
    }
    if (manager.transports.te_loaded) {
        _exit(code); /* exit() would run Mooncake's destructors under its running threads */
    }
    oc_opts_done(&o);
    return code;
}
