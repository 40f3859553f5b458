/* Reads and checks the manager's flags, before anything is allocated or opened. */
#include "apps/orbitkv_config.h"

#include <arpa/inet.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/text.h"
#include "core/kv/catalog/directory.h"
#include "core/kv/member/record.h"
#include "core/codec/http_origin.h"
#include "io/host/memory.h"
#include "io/path.h"
#include "kv/pool/size.h"
#include "server/build_info.h"

#define BAD_USAGE 2
/* The shared tier queues and remembers so many blocks, in 12 MiB. */
#define SHARED_BLOCKS (1u << 18)

/* OrbitKV's flags for features that this manager lacks. Their help text names the feature. */
#define MISSING(name, feature)                                                                     \
    ROW(STRING, missing_text, name, "", feature, .hidden = true, .flag_only = true)
#define ROW(...) OC_OPT_ROW(struct orbitkv_options, __VA_ARGS__)

/* clang-format off */
static const struct oc_opt opts[] = {
    ORBITKV_OPTIONS(ROW)
    MISSING("storage-codec", "compression")
    MISSING("storage-codec-budget", "compression")
    MISSING("hint-value-size", "allocator tuning")
    MISSING("pool-shards", "allocator tuning")
    MISSING("cache-protected-percent", "a choice of eviction policy")
    ROW(BOOL, missing_flag, "enable-lfu-admission", "false", "a choice of eviction policy",
        .hidden = true, .flag_only = true)
    MISSING("query-read-batch", "limits on read batches")
    MISSING("query-read-timeout-ms", "limits on read batches")
    MISSING("query-read-max-batches", "limits on read batches")
    MISSING("metrics-otel-endpoint", "OpenTelemetry export")
    MISSING("metrics-period-secs", "OpenTelemetry export")
    MISSING("trace-sample-rate", "tracing")
    MISSING("metric-hll-windows", "hit rate estimation")
    MISSING("metric-hll-bucket-bits", "hit rate estimation")
    MISSING("channel-service", "an iceoryx2 channel")
    MISSING("channel-session-epoch", "an iceoryx2 channel")
    MISSING("descriptor-arena-size", "an iceoryx2 channel")
    MISSING("descriptor-slot-size", "an iceoryx2 channel")
};
/* clang-format on */

static const char *const common[] = {
    "pool-size", "http-addr", "ssd-cache-path", "etcd-endpoints", "addr", "node-id", NULL};

static const struct oc_opt_table table = {
    .program = "orbitkv-cache-manager",
    .usage = "[flags]",
    .about = "Caches the KV blocks of this host's inference engines in memory and on SSD, and "
             "shares them with other hosts.",
    .examples = "orbitkv-cache-manager --pool-size 4gb\n"
                "orbitkv-cache-manager --pool-size 50% --etcd-endpoints "
                "http://10.0.0.101:2379\n",
    .env_prefix = "ORBITKV_",
    .opts = opts,
    .count = OC_ARRAY_LEN(opts),
    .interspersed = true,
    .common = common,
};

static int refuse_missing(const struct oc_opts *o, struct oc_error *err) {
    for (size_t i = 0; i < OC_ARRAY_LEN(opts); i++) {
        if (opts[i].hidden && opts[i].flag_only && oc_opts_is_set(o, opts[i].name)) {
            return oc_error_set(err, OC_E_UNIMPLEMENTED,
                                "--%s is not supported: this manager does not have %s",
                                opts[i].name, opts[i].help);
        }
    }
    return o->arg_count == 0 ? 0
                             : oc_error_set(err, OC_E_INVALID,
                                            "unexpected argument '%.100s' (separate the items of a "
                                            "list with commas)",
                                            o->args[0]);
}

static int check_label(const char *flag, const char *text, struct oc_error *err) {
    return oc_kv_label_valid(text)
               ? 0
               : oc_error_set(err, OC_E_INVALID,
                              "--%s: '%.130s' must be 1 to 128 letters, digits, "
                              "'_', '.' or '-'",
                              flag, text);
}

static int compare_texts(const void *a, const void *b) {
    return strcmp(*(const char *const *)a, *(const char *const *)b);
}

static bool is_concrete_ip(const char *host) {
    struct in6_addr v6;
    struct in_addr v4;

    return (inet_pton(AF_INET, host, &v4) == 1 && v4.s_addr != INADDR_ANY) ||
           (inet_pton(AF_INET6, host, &v6) == 1 && !IN6_IS_ADDR_UNSPECIFIED(&v6));
}

/* A member of etcd on this host gives a loopback address, so any other member is preferred. */
static int route_to_etcd(struct orbitkv_options *v, uint16_t port, struct oc_error *err) {
    char endpoint[OC_ETCD_ADDR_MAX], host[256];
    struct oc_error why = {0};
    uint16_t etcd_port;

    for (size_t i = 0; i < v->etcd_endpoints.count && oc_addr_is_loopback(v->addr); i++) {
        if (oc_etcd_parse_endpoint(v->etcd_endpoints.items[i], endpoint, &why) != 0 ||
            oc_addr_split(endpoint, host, sizeof host, &etcd_port, &why) != 0) {
            return oc_error_set(err, OC_E_INVALID, "--etcd-endpoints: %s", why.msg);
        }
        if (oc_route_source_text(host, port, v->routed_addr, &why) == 0) {
            v->addr = v->routed_addr;
        }
    }
    if (v->addr != v->routed_addr) {
        return oc_error_set(err, OC_E_UNAVAILABLE,
                            "cannot find the address that routes to etcd: %s (check "
                            "--etcd-endpoints, or pass --addr)",
                            why.msg);
    }
    return 0;
}

bool orbitkv_config_find_ip(struct orbitkv_options *values) {
    const char *addr = values->addr;

    values->addr = "127.0.0.1:0";
    bool found = route_to_etcd(values, 0, NULL) == 0;
    values->addr = addr;
    return found;
}

/* Until there is a route to etcd, a manager from `orbitkv run` listens on all addresses. Mooncake
 * needs its address at the start. */
static int choose_addr(struct orbitkv_options *v, uint16_t port, struct oc_error *err) {
    int r = route_to_etcd(v, port, err);

    if (r != OC_E_UNAVAILABLE || !v->started_by_run || v->transport == OC_KV_CHOOSE_MOONCAKE ||
        v->nics.count > 0) {
        return r;
    }
    v->addr = ":50055";
    v->awaits_ip = v->advertise_addr[0] == '\0';
    return 0;
}

/* With these, --etcd-endpoints is enough to join a cluster. */
static int apply_cluster_defaults(const struct oc_opts *o, struct orbitkv_options *v, uint16_t port,
                                  struct oc_error *err) {
    int r;

    v->has_default_addr = !oc_opts_is_set(o, "addr");
    v->has_default_http_addr = !oc_opts_is_set(o, "http-addr");
    if (v->etcd_endpoints.count == 0) {
        if (v->started_by_run && v->has_default_http_addr) {
            v->http_addr = "127.0.0.1:9091";
        }
        return 0;
    }
    if (v->has_default_addr && (r = choose_addr(v, port, err)) != 0) {
        return r;
    }
    if (v->catalog_nodes.count == 0 && !oc_opts_is_set(o, "catalog-placement")) {
        v->catalog_placement = 1;
    }
    if (v->catalog_placement != 0 && !oc_opts_is_set(o, "catalog-replicas")) {
        v->catalog_replicas = 0; /* the default of an automatic placement */
    }
    if (v->node_id[0] != '\0') {
        return 0;
    }
    if (gethostname(v->host_name, sizeof v->host_name) != 0 || !oc_kv_label_valid(v->host_name)) {
        return oc_error_set(
            err, OC_E_INVALID,
            "the host name is not 1 to 128 letters, digits, '_', '.' or '-', so pass --node-id");
    }
    v->node_id = v->host_name;
    return 0;
}

static int check_advertised(const struct orbitkv_options *v, uint16_t port, struct oc_error *err) {
    char host[256];
    uint16_t advertised_port = port;

    if (v->advertise_addr[0] == '\0' && v->advertise_transfer_port == 0) {
        return 0;
    }
    if (v->etcd_endpoints.count == 0 || v->transports.choice == OC_KV_CHOOSE_MOONCAKE) {
        return oc_error_set(err, OC_E_INVALID,
                            "--advertise-addr and --advertise-transfer-port need "
                            "--etcd-endpoints, and do not work with Mooncake");
    }
    if (v->advertise_addr[0] != '\0' &&
        (!oc_kv_endpoint_valid(v->advertise_addr) ||
         oc_addr_split(v->advertise_addr, host, sizeof host, &advertised_port, NULL) != 0 ||
         !is_concrete_ip(host))) {
        return oc_error_set(err, OC_E_INVALID,
                            "--advertise-addr: '%.100s' must be an IP address and a port that "
                            "other managers can reach, such as 10.0.0.1:50055",
                            v->advertise_addr);
    }
    if (v->transfer_port == 0 && (advertised_port != port || v->advertise_transfer_port != 0)) {
        return oc_error_set(err, OC_E_INVALID,
                            "behind mapped ports, pass a --transfer-port and map it too; if it "
                            "gets another number, pass that as --advertise-transfer-port");
    }
    return 0;
}

/* Also sorts the catalog nodes. */
static int check_cluster(struct orbitkv_options *v, const char *host, uint16_t port,
                         struct oc_error *err) {
    struct oc_opt_list *nodes = &v->catalog_nodes;

    if (v->etcd_endpoints.count == 0) {
        return v->node_id[0] == '\0' && nodes->count == 0
                   ? 0
                   : oc_error_set(err, OC_E_INVALID,
                                  "--node-id and --catalog-nodes need --etcd-endpoints");
    }
    if ((nodes->count == 0 && v->catalog_placement == 0) || nodes->count > OC_KV_HOSTS_MAX) {
        return oc_error_set(err, OC_E_INVALID,
                            "--catalog-nodes needs 1 to %u ids; it may be left out unless "
                            "--catalog-placement is fixed",
                            OC_KV_HOSTS_MAX);
    }
    if (nodes->count > 0 && (size_t)v->catalog_replicas > nodes->count) {
        return oc_error_set(err, OC_E_INVALID,
                            "--catalog-replicas %u needs at least as many --catalog-nodes",
                            (unsigned)v->catalog_replicas);
    }
    if ((!is_concrete_ip(host) && v->advertise_addr[0] == '\0') ||
        (port == 0 && v->ports_file[0] == '\0')) {
        return oc_error_set(err, OC_E_INVALID,
                            "--addr: '%.100s' must be an IP address and a port that other managers "
                            "can reach, such as 10.0.0.1:50055 (or pass --advertise-addr)",
                            v->addr);
    }
    int r = check_label("node-id", v->node_id, err);
    r = r != 0 ? r : check_label("cluster-name", v->cluster_name, err);
    if (nodes->count > 0) {
        qsort(nodes->items, nodes->count, sizeof *nodes->items, compare_texts);
    }
    for (size_t i = 0; r == 0 && i < nodes->count; i++) {
        r = i > 0 && strcmp(nodes->items[i], nodes->items[i - 1]) == 0
                ? oc_error_set(err, OC_E_INVALID, "--catalog-nodes names '%s' twice",
                               nodes->items[i])
                : check_label("catalog-nodes", nodes->items[i], err);
    }
    return r;
}

/* UINT64_MAX stands for "auto". */
static int check_budget(const char *flag, uint64_t bytes, uint64_t pool, struct oc_error *err) {
    return bytes == UINT64_MAX || bytes <= pool
               ? 0
               : oc_error_set(err, OC_E_INVALID, "--%s is larger than --pool-size", flag);
}

static int check_transport(struct orbitkv_options *v, struct oc_error *err) {
    struct oc_kv_transports_config *t = &v->transports;
    const char *force_tcp = getenv("MC_FORCE_TCP");

    t->choice = (enum oc_kv_transport_choice)v->transport;
    t->verify_threads = (unsigned)v->verify_threads;
    t->force_tcp = force_tcp != NULL && force_tcp[0] != '\0' && strcmp(force_tcp, "0") != 0;
    oc_kv_nics_find(&t->nics);
    if (v->nics.count == 0) {
        return 0;
    }
    if (t->choice == OC_KV_CHOOSE_TCP || t->choice == OC_KV_CHOOSE_SHM) {
        return oc_error_set(err, OC_E_INVALID, "--nics needs --transport mooncake or auto");
    }
    t->choice = OC_KV_CHOOSE_MOONCAKE;
    return oc_kv_nics_select(&t->nics, v->nics.items, v->nics.count, err);
}

static int check_ssd(const struct oc_opts *o, const struct orbitkv_options *v,
                     struct oc_error *err) {
    size_t paths = v->ssd_paths.count;

    /* The chart sets the free space even for those who have turned its SSD tier off. */
    for (size_t i = 0; paths == 0 && i < OC_ARRAY_LEN(opts); i++) {
        if (strncmp(opts[i].name, "ssd-", 4) == 0 &&
            strcmp(opts[i].name, "ssd-min-free-percent") != 0 && opts[i].kind != OC_OPT_LIST &&
            oc_opts_is_set(o, opts[i].name)) {
            return oc_error_set(err, OC_E_INVALID, "--%s needs --ssd-cache-path", opts[i].name);
        }
    }
    return paths <= OC_KV_SSD_PATHS_MAX && v->ssd_capacity >> 20 >= paths
               ? 0
               : oc_error_set(err, OC_E_INVALID,
                              "--ssd-cache-path takes at most %u directories, and each needs 1mb "
                              "of --ssd-cache-capacity",
                              OC_KV_SSD_PATHS_MAX);
}

static int check_shared(const struct oc_opts *o, const struct orbitkv_options *v,
                        struct oc_error *err) {
    struct oc_error why;
    char host[256];
    uint16_t port;

    for (size_t i = 0; v->shared_addrs.count == 0 && i < OC_ARRAY_LEN(opts); i++) {
        if (strncmp(opts[i].name, "shared-cache-", 13) == 0 && oc_opts_is_set(o, opts[i].name)) {
            return oc_error_set(err, OC_E_INVALID, "--%s needs --shared-cache", opts[i].name);
        }
    }
    for (size_t i = 0; i < v->shared_addrs.count; i++) {
        if (oc_addr_split(v->shared_addrs.items[i], host, sizeof host, &port, &why) != 0) {
            return oc_error_set(err, OC_E_INVALID, "--shared-cache: %s", why.msg);
        }
    }
    if (v->shared_addrs.count > 0 && v->tenant_texts.count > 0 && v->shared_cert[0] == '\0' &&
        v->shared_token_file[0] == '\0') {
        return oc_error_set(err, OC_E_INVALID,
                            "--tenant needs --shared-cache-token-file or --shared-cache-tls-cert: "
                            "without them, a tenant could read the blocks of others from the "
                            "object cache");
    }
    return check_label("shared-cache-prefix", v->shared_prefix, err);
}

static bool has_etcd_tls(const struct orbitkv_options *v) {
    bool tls = v->etcd_ca[0] != '\0' || v->etcd_cert[0] != '\0';

    for (size_t i = 0; i < v->etcd_endpoints.count; i++) {
        tls |= oc_etcd_has_scheme(v->etcd_endpoints.items[i], "https://");
    }
    return tls;
}

static int check_security(struct orbitkv_options *v, struct oc_error *err) {
    const char *cluster = v->etcd_endpoints.count > 0 ? "given" : "";
    const struct {
        const char *flag, *value, *needs, *needed;
    } rules[] = {
        {"peer-tls-cert", v->peer_cert, "peer-tls-key", v->peer_key},
        {"peer-tls-key", v->peer_key, "peer-tls-ca", v->peer_ca},
        {"peer-tls-ca", v->peer_ca, "peer-tls-cert", v->peer_cert},
        {"peer-tls-cert", v->peer_cert, "etcd-endpoints", cluster},
        {"etcd-cert", v->etcd_cert, "etcd-key", v->etcd_key},
        {"etcd-key", v->etcd_key, "etcd-cert", v->etcd_cert},
        {"etcd-user", v->etcd_user, "etcd-password-file", v->etcd_password_file},
        {"etcd-password-file", v->etcd_password_file, "etcd-user", v->etcd_user},
        {"shared-cache-tls-cert", v->shared_cert, "shared-cache-tls-key", v->shared_key},
        {"shared-cache-tls-key", v->shared_key, "shared-cache-tls-cert", v->shared_cert},
        {"http-tls-cert", v->http_cert, "http-tls-key", v->http_key},
        {"http-tls-key", v->http_key, "http-tls-cert", v->http_cert},
    };

    for (size_t i = 0; i < OC_ARRAY_LEN(rules); i++) {
        if (rules[i].value[0] != '\0' && rules[i].needed[0] == '\0') {
            return oc_error_set(err, OC_E_INVALID, "--%s needs --%s", rules[i].flag,
                                rules[i].needs);
        }
    }
    if (v->tenant_texts.count > 0 && cluster[0] != '\0' && v->peer_cert[0] == '\0') {
        return oc_error_set(err, OC_E_INVALID,
                            "--tenant needs --peer-tls-cert in a cluster: without it, a tenant "
                            "that can write to etcd could join and read the blocks of others");
    }
    v->tenants = (struct oc_kv_tenants){0};
    return oc_kv_tenants_parse(v->tenant_texts.items, v->tenant_texts.count, v->pool_size,
                               &v->tenants, err);
}

static bool has_events(const struct orbitkv_options *v) {
    return v->events_addr[0] != '\0' || v->events_routers.count > 0;
}

static int check_events(const struct oc_opts *o, const struct orbitkv_options *v,
                        struct oc_error *err) {
    bool listens = v->events_addr[0] != '\0' || v->events_replay_addr[0] != '\0';

    for (size_t i = 0; !has_events(v) && i < OC_ARRAY_LEN(opts); i++) {
        if (strncmp(opts[i].name, "kv-events-", 10) == 0 && oc_opts_is_set(o, opts[i].name) &&
            opts[i].kind != OC_OPT_LIST && strcmp(opts[i].name, "kv-events-addr") != 0) {
            return oc_error_set(err, OC_E_INVALID,
                                "--%s needs --kv-events-addr or --kv-events-connect", opts[i].name);
        }
    }
    if (strlen(v->events_topic) > OC_KV_TOPIC_MAX || strlen(v->events_medium) > OC_KV_MEDIUM_MAX) {
        return oc_error_set(err, OC_E_INVALID,
                            "--kv-events-topic has at most %u bytes, and --kv-events-medium %u",
                            OC_KV_TOPIC_MAX, OC_KV_MEDIUM_MAX);
    }
    if (listens && v->tenant_texts.count > 0 && v->events_token_file[0] == '\0') {
        return oc_error_set(
            err, OC_E_INVALID,
            "--tenant needs --kv-events-token-file: events hold the prompts of all tenants");
    }
    return check_label("kv-events-medium", v->events_medium, err);
}

static int check(const struct oc_opts *o, struct orbitkv_options *v, struct oc_error *err) {
    struct oc_error why;
    char host[256];
    uint16_t port;
    int r = refuse_missing(o, err);

    if (r != 0 || (r = oc_kv_gpu_names_check(
                       (struct oc_kv_gpu_names){v->devices.items, v->devices.count}, err)) != 0) {
        return r;
    }
    r = oc_kv_pool_size(v->pool_size_text, v->use_hugepages, oc_kv_host_memory_read(),
                        &v->pool_size, err);
    if (r != 0) {
        return r;
    }
    if (oc_addr_split(v->http_addr, host, sizeof host, &port, &why) != 0) {
        return oc_error_set(err, OC_E_INVALID, "--http-addr: %s", why.msg);
    }
    if (oc_addr_split(v->addr, host, sizeof host, &port, &why) != 0) {
        return oc_error_set(err, OC_E_INVALID, "--addr: %s", why.msg);
    }
    if ((r = apply_cluster_defaults(o, v, port, err)) != 0) {
        return r;
    }
    oc_rpc_own_hosts(v->own_hosts);
    (void)snprintf(v->default_socket, sizeof v->default_socket, "/tmp/orbitkv-%u.sock", port);
    (void)snprintf(v->node_socket, sizeof v->node_socket, "/tmp/orbitkv-%u-%.128s.sock", port,
                   v->node_id);
    r = check_budget("query-budget", v->query_budget, v->pool_size, err);
    r = r != 0 ? r : check_budget("transfer-budget", v->transfer_budget, v->pool_size, err);
    if (r == 0 && v->retain_limit != UINT64_MAX && v->retain_limit > v->pool_size / 4 * 3) {
        r = oc_error_set(err, OC_E_INVALID, "--retain-limit is more than 75 %% of --pool-size");
    }
    r = r != 0 ? r : check_transport(v, err);
    r = r != 0 ? r : check_ssd(o, v, err);
    r = r != 0 ? r : check_shared(o, v, err);
    r = r != 0 ? r : check_security(v, err);
    r = r != 0 ? r
               : oc_http_hosts_check(oc_span_str(v->allowed_hosts), "--http-allowed-hosts", err);
    r = r != 0 ? r : check_events(o, v, err);
    r = r != 0 ? r : check_advertised(v, port, err);
    return r != 0 ? r : check_cluster(v, host, port, err);
}

static const char *given(const char *text) {
    return text[0] != '\0' ? text : NULL;
}

static struct oc_kv_security_config to_security_config(const struct orbitkv_options *v) {
    return (struct oc_kv_security_config){
        .peer_cert = v->peer_cert,
        .peer_key = v->peer_key,
        .peer_ca = v->peer_ca,
        .node_id = v->node_id,
        .http_cert = v->http_cert,
        .http_key = v->http_key,
        .http_token_file = v->http_token_file,
        .etcd_tls = has_etcd_tls(v),
        .etcd_cert = v->etcd_cert,
        .etcd_key = v->etcd_key,
        .etcd_ca = v->etcd_ca,
        .etcd_user = v->etcd_user,
        .etcd_password_file = v->etcd_password_file,
        .events_token_file = v->events_token_file,
    };
}

static struct oc_kv_shared_config to_shared_config(const struct orbitkv_options *v) {
    return (struct oc_kv_shared_config){.client = {.addrs = v->shared_addrs.items,
                                                   .addr_count = v->shared_addrs.count,
                                                   .tls = v->shared_tls || given(v->shared_ca) ||
                                                          given(v->shared_cert) ||
                                                          given(v->shared_server_name),
                                                   .tls_ca = given(v->shared_ca),
                                                   .tls_cert = given(v->shared_cert),
                                                   .tls_key = given(v->shared_key),
                                                   .tls_server_name = given(v->shared_server_name),
                                                   .token_file = given(v->shared_token_file)},
                                        .prefix = v->shared_prefix,
                                        .pack_bytes = v->shared_object_size,
                                        .timeout_ms = (uint64_t)v->shared_timeout_ms,
                                        .refresh_ms = (uint64_t)v->shared_refresh_ms,
                                        .flush_ms = (uint64_t)v->shared_flush_ms,
                                        .backlog_blocks = SHARED_BLOCKS};
}

static struct oc_kv_ssd_config to_ssd_config(const struct orbitkv_options *v) {
    return (struct oc_kv_ssd_config){.paths = v->ssd_paths.items,
                                     .path_count = v->ssd_paths.count,
                                     .capacity_bytes = v->ssd_capacity,
                                     .starts_without_paths = v->started_by_run,
                                     .free_percent = (unsigned)v->ssd_free_percent,
                                     .policy = (enum oc_kv_write_policy)v->ssd_policy,
                                     .backend = (enum oc_kv_ssd_backend)v->ssd_backend,
                                     .write_batch_bytes = (uint64_t)v->ssd_write_queue << 20,
                                     .write_depth = (unsigned)v->ssd_writes,
                                     .read_depth = (unsigned)v->ssd_reads,
                                     .read_batches = (unsigned)v->ssd_read_batches,
                                     .read_timeout_ms = (uint64_t)v->ssd_read_timeout_ms};
}

static struct oc_kv_members_config to_members_config(const struct orbitkv_options *v) {
    return (struct oc_kv_members_config){
        .etcd_endpoints = v->etcd_endpoints.items,
        .etcd_endpoint_count = v->etcd_endpoints.count,
        .cluster_name = v->cluster_name,
        .node_id = v->node_id,
        .catalog_nodes = v->catalog_nodes.items,
        .catalog_node_count = v->catalog_nodes.count,
        .catalog_replicas = (unsigned)v->catalog_replicas,
        .failover_s = v->catalog_placement != 0 ? (unsigned)v->catalog_failover_s : 0,
        .ttl_s = (unsigned)v->ttl_s,
        .awaits_node_id = v->started_by_run};
}

static struct oc_kv_manager_config to_config(const struct orbitkv_options *v) {
    return (struct oc_kv_manager_config){
        .pool = {v->pool_size, v->use_hugepages, !v->disable_numa},
        .devices = {v->devices.items, v->devices.count},
        .gpu = {(unsigned)v->gpu_threads, v->disable_gpu_batch},
        .max_age_s = (uint32_t)v->max_age_s,
        .copy_threads = (unsigned)v->copy_threads,
        .transfer_threads = (unsigned)v->transfer_threads,
        .unverified_percent = (unsigned)(100 - v->verify_percent),
        .ssd = to_ssd_config(v),
        .shared = to_shared_config(v),
        .query_budget_bytes =
            v->query_budget != UINT64_MAX ? v->query_budget : v->pool_size / 4 * 3,
        .instance_budget_bytes = v->instance_budget,
        .retain_limit_bytes = v->retain_limit != UINT64_MAX ? v->retain_limit : v->pool_size / 4,
        .queue = {(uint64_t)v->query_stall_ms * OC_NS_PER_MS,
                  (uint64_t)v->query_wait_ms * OC_NS_PER_MS},
        .socket_path = v->socket[0] != '\0' ? v->socket : v->default_socket,
        /* Managers in different network namespaces can have the same port and the same /tmp. */
        .other_socket_path = v->socket[0] == '\0' && v->node_id[0] != '\0' ? v->node_socket : NULL,
        .http_addr = v->http_addr,
        .allowed_hosts = v->allowed_hosts[0] != '\0' ? v->allowed_hosts : v->own_hosts,
        .metrics = v->metrics != 0,
        .remote_admin = v->remote_admin,
        .http_port_may_differ = v->started_by_run && v->has_default_http_addr,
        .peer_port_may_differ =
            v->started_by_run && v->has_default_addr && v->advertise_addr[0] == '\0',
        .is_started_by_run = v->started_by_run,
        .settings = v->settings,
        .awaits_ip = v->awaits_ip,
        .security = to_security_config(v),
        .events = {has_events(v),
                   {v->events_addr, v->events_replay_addr, v->events_routers.items,
                    v->events_routers.count, NULL, 0},
                   v->events_topic,
                   v->events_medium,
                   v->events_format != 0},
        .tenants = v->tenants,
        .members = to_members_config(v),
        .addr = v->addr,
        .advertise_addr = given(v->advertise_addr),
        .transfer_port = (uint16_t)v->transfer_port,
        .advertise_transfer_port = (uint16_t)v->advertise_transfer_port,
        .peer_limits = {(uint64_t)v->peer_stall_ms, (uint64_t)v->peer_retry_ms,
                        (uint64_t)v->peer_progress_ms},
        .transfer_fanout = (unsigned)v->transfer_fanout,
        .pooling = v->pooling != 0,
        .pooling_bytes_per_s = v->pooling_rate,
        .pooling_wait_ms = (uint64_t)v->pooling_wait_ms,
        .drain_ms = (uint64_t)v->drain_timeout_s * 1000,
        .transports = v->transports,
        .catalog_budget_bytes =
            v->catalog_budget != UINT64_MAX
                ? v->catalog_budget
                : oc_kv_directory_default_budget(oc_memory_usable(), v->pool_size),
        .journal_bytes = v->journal_bytes,
        .transfer_budget_bytes =
            v->transfer_budget != UINT64_MAX ? v->transfer_budget : v->pool_size / 2,
        .transfer_timeout_ns = (uint64_t)v->transfer_timeout_s * (uint64_t)OC_NS_PER_S,
    };
}

static int print_help(const struct oc_opts *o) {
    struct oc_buf text;

    oc_buf_init(&text, (size_t)1 << 20);
    bool ok = oc_opts_help(o, NULL, &text) == 0 &&
              fwrite(text.data, 1, text.len, stdout) == text.len && fflush(stdout) == 0;
    oc_buf_done(&text);
    return ok ? 0 : 1;
}

/* Call it before any default is derived. A value that is not UTF-8 is left out, and so are all if
 * they do not fit. */
static void record_settings(const struct oc_opts *o, struct orbitkv_options *v) {
    json_auto_t *settings = json_object();
    OC_CLEANUP(oc_buf_done) struct oc_buf text;

    oc_buf_init(&text, sizeof v->settings);
    for (const struct oc_opt *opt = opts; opt < opts + OC_ARRAY_LEN(opts); opt++) {
        text.len = 0;
        if (!opt->hidden && oc_opts_is_changed(o, opt) && oc_opts_format(o, opt, &text) == 0) {
            (void)json_object_set_new(settings, opt->name, /* see above */
                                      json_stringn((const char *)text.data, text.len));
        }
    }
    size_t len = json_dumpb(settings, v->settings, sizeof v->settings, JSON_COMPACT);
    if (len == 0 || len >= sizeof v->settings) {
        len = (size_t)snprintf(v->settings, sizeof v->settings, "null");
    }
    v->settings[len] = '\0';
}

int orbitkv_config_load(struct oc_opts *o, struct orbitkv_options *values, int argc, char **argv,
                        struct oc_kv_manager_config *ret) {
    struct oc_error err;
    int r = oc_opts_load(o, &table, values, argc, argv, environ, &err);

    if (r == OC_OPT_HELP) {
        return print_help(o);
    }
    if (r == 0 && values->version) {
        return printf("%s %s (%s)\n", table.program, oc_build_version, oc_build_commit) < 0;
    }
    if (r == 0) {
        record_settings(o, values);
    }
    if (r == 0 && values->print_settings) {
        return printf("{\"version\":\"%s\",\"settings\":%s}\n", oc_build_version,
                      values->settings) < 0;
    }
    if (r != 0 || oc_opts_check_protection(o, environ, &err) != 0 ||
        oc_path_resolve_options(o, &err) != 0 || check(o, values, &err) != 0) {
        (void)fprintf(stderr, "%s: %s\nRun '%s --help' for the flags.\n", table.program,
                      OC_SHOWN(err.msg), table.program);
        /* The network may not be up yet, and systemd does not retry after BAD_USAGE. */
        return err.code == OC_E_UNAVAILABLE ? 1 : BAD_USAGE;
    }
    *ret = to_config(values);
    return -1;
}
