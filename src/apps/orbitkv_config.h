/* The options of orbitkv-cache-manager. */
#ifndef OC_APPS_ORBITKV_CONFIG_H
#define OC_APPS_ORBITKV_CONFIG_H

#include "base/opt.h"
#include "io/names.h"
#include "kv/manager/manager.h"

#define ORBITKV_OPTIONS(X)                                                                         \
    X(STRING, pool_size_text, "pool-size", "auto",                                                 \
      "Size of the memory pool for KV blocks, allocated at startup, or a share of the cgroup's "   \
      "or "                                                                                        \
      "machine's memory, such as 50%. auto is 30gb, or less, so that 24gb or three quarters of "   \
      "the available memory remain.",                                                              \
      .arg = "SIZE", .group = "Memory")                                                            \
    X(BOOL, use_hugepages, "use-hugepages", "false",                                               \
      "Allocate the pool from reserved huge pages (vm.nr_hugepages).")                             \
    X(BOOL, disable_numa, "disable-numa-affinity", "false",                                        \
      "Do not interleave the pool across NUMA nodes.")                                             \
    X(INT64, max_age_s, "max-age", "0",                                                            \
      "Erase a block from the pool and every tier when no engine has saved or loaded it for this " \
      "long, such as 12h or 30d. 0 means never. Give every manager the same value.",               \
      .min = 0, .max = 3650 * 86400, .seconds = true, .arg = "DURATION")                           \
    X(BOOL, blockwise, "blockwise-alloc", "true", "Blocks are always allocated one by one.",       \
      .hidden = true)                                                                              \
    X(LIST, ssd_paths, "ssd-cache-path", "",                                                       \
      "Directory for the SSD tier, which survives a restart. Repeat the flag for each SSD.",       \
      .arg = "DIR", .hint = OC_OPT_HINT_FILE, .repeats = true, .group = "SSD")                     \
    X(SIZE, ssd_capacity, "ssd-cache-capacity", "512gb",                                           \
      "Total size of the SSD tier, divided equally among its directories. A directory uses less "  \
      "if its disk has less space.",                                                               \
      .min = 1 << 20)                                                                              \
    X(INT64, ssd_free_percent, "ssd-min-free-percent", "0",                                        \
      "Percentage of each file system to keep free. The cache shrinks when other files need the "  \
      "space.",                                                                                    \
      .min = 0, .max = 99)                                                                         \
    X(ENUM, ssd_policy, "ssd-write-policy", "all",                                                 \
      "Write every block to SSD as soon as it is complete, or only on its first reuse.",           \
      .words = "all|reuse")                                                                        \
    X(ENUM, ssd_backend, "ssd-backend", "auto",                                                    \
      "I/O backend. auto uses io_uring where it is allowed, and threads otherwise.",               \
      .words = "auto|uring|threads")                                                               \
    X(INT64, ssd_write_queue, "ssd-write-queue-depth", "8",                                        \
      "Size of a write batch in MiB. Each directory writes one batch at a time, and pins its "     \
      "blocks.",                                                                                   \
      .min = 1, .max = 256)                                                                        \
    X(INT64, ssd_writes, "ssd-write-inflight", "2",                                                \
      "Concurrent I/O requests per write batch. A request covers up to 1 MiB, or one block.",      \
      .min = 1, .max = 256)                                                                        \
    X(INT64, ssd_read_batches, "ssd-prefetch-queue-depth", "2",                                    \
      "Concurrent read batches per directory, each on its own thread.", .min = 1, .max = 64)       \
    X(INT64, ssd_reads, "ssd-prefetch-inflight", "16", "Concurrent I/O requests per read batch.",  \
      .min = 1, .max = 256)                                                                        \
    X(INT64, ssd_read_timeout_ms, "ssd-read-timeout-ms", "1000",                                   \
      "Queries stop waiting for a directory that makes no progress for this long.", .min = 8,      \
      .max = 600000)                                                                               \
    X(INT64, ssd_shards, "ssd-cache-shards", "1", "A directory always has many files.", .min = 1,  \
      .hidden = true)                                                                              \
    X(ENUM, ssd_read_path, "ssd-read-path", "uring", "Reads always go through the pool.",          \
      .words = "uring", .hidden = true)                                                            \
    X(LIST, shared_addrs, "shared-cache", "",                                                      \
      "Object cache to use as a shared tier, where blocks survive the loss of every manager: one " \
      "node, or several nodes of one cluster.",                                                    \
      .arg = "HOST:PORT,...", .group = "Shared tier")                                              \
    X(STRING, shared_prefix, "shared-cache-prefix", "orbitkv",                                     \
      "Key prefix. Managers with the same prefix share their blocks and their drops.",             \
      .arg = "NAME")                                                                               \
    X(SIZE, shared_object_size, "shared-cache-object-size", "8mb",                                 \
      "Maximum size of the blocks packed into one object. A larger block gets its own object.",    \
      .min = 1 << 12, .max = 1 << 28)                                                              \
    X(INT64, shared_timeout_ms, "shared-cache-timeout-ms", "500",                                  \
      "Queries stop waiting for an object cache that does not respond for this long, and skip it " \
      "temporarily.",                                                                              \
      .min = 10, .max = 600000)                                                                    \
    X(INT64, shared_refresh_ms, "shared-cache-refresh-ms", "30000",                                \
      "Interval between refreshes of a block that is in use, unless its prefix grows. A refresh "  \
      "protects the block from eviction, or writes it again.",                                     \
      .min = 0, .max = 86400000)                                                                   \
    X(INT64, shared_flush_ms, "shared-cache-flush-ms", "5000",                                     \
      "Maximum time spent flushing unwritten blocks on shutdown.", .min = 0, .max = 3600000)       \
    X(BOOL, shared_tls, "shared-cache-tls", "false",                                               \
      "Use TLS. Each of the next four flags also enables it.")                                     \
    X(STRING, shared_ca, "shared-cache-tls-ca", "",                                                \
      "CA certificates for verifying the nodes. If unset, the system's are used.",                 \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, shared_cert, "shared-cache-tls-cert", "",                                            \
      "Client certificate, for nodes that require one.", .hint = OC_OPT_HINT_FILE)                 \
    X(STRING, shared_key, "shared-cache-tls-key", "", "Private key for --shared-cache-tls-cert.",  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, shared_server_name, "shared-cache-tls-server-name", "",                              \
      "Name to verify in the nodes' certificates. If unset, it is the host of each address.",      \
      .arg = "NAME")                                                                               \
    X(STRING, shared_token_file, "shared-cache-token-file", "",                                    \
      "File with a bearer token. It is reloaded when it changes.", .hint = OC_OPT_HINT_FILE)       \
    X(STRING, socket, "bootstrap-socket", "",                                                      \
      "Unix socket for engines. If unset, it is /tmp/orbitkv-PORT.sock, with the port of --addr.", \
      .hint = OC_OPT_HINT_FILE, .group = "Engines")                                                \
    X(LIST, devices, "devices", "auto",                                                            \
      "GPUs whose memory the manager accesses directly, by CUDA index or UUID. auto selects "      \
      "every visible GPU that works. all selects every visible GPU, and exits if there is none "   \
      "or one fails. none disables GPU access.",                                                   \
      .arg = "GPU,...")                                                                            \
    X(BOOL, disable_gpu_batch, "disable-gpu-batch", "false",                                       \
      "Make one driver call per copy instead of using cuMemcpyBatchAsync.")                        \
    X(INT64, gpu_threads, "gpu-threads", "0",                                                      \
      "Threads per GPU for copies and checksums. 0 means the usable CPUs per GPU plus two, from "  \
      "4 to 16.",                                                                                  \
      .min = 0, .max = OC_KV_GPU_THREADS_MAX)                                                      \
    X(INT64, copy_threads, "copy-threads", "0",                                                    \
      "Threads that copy to and from the engines' host memory. 0 means one per usable CPU, up to " \
      "64.",                                                                                       \
      .min = 0, .max = OC_KV_COPY_THREADS_MAX)                                                     \
    X(INT64, verify_percent, "verify-percent", "100",                                              \
      "Percentage of blocks whose checksums are verified on a restore from the pool. Below 100, "  \
      "faulty memory can cause incorrect output. Reads from a peer, an SSD or the shared tier "    \
      "are always verified.",                                                                      \
      .min = 1, .max = 100)                                                                        \
    X(SIZE, query_budget, "query-budget", "auto",                                                  \
      "Limit on the bytes pinned by all query leases. auto is 75 % of the pool.", .words = "auto", \
      .min = 1)                                                                                    \
    X(SIZE, instance_budget, "query-instance-budget", "auto",                                      \
      "Limit on the bytes pinned by the query leases of one engine connection. With auto, only "   \
      "--query-budget applies.",                                                                   \
      .words = "auto", .min = 1)                                                                   \
    X(SIZE, retain_limit, "retain-limit", "auto",                                                  \
      "Limit on the bytes that retentions protect from eviction, at most 75 % of the pool. auto "  \
      "is 25 %. Tenants get shares in proportion to their quotas.",                                \
      .words = "auto")                                                                             \
    X(INT64, query_stall_ms, "query-stall-ms", "3000",                                             \
      "How long a query waits for a budget or a full pool while no earlier query makes progress. " \
      "It then loads what fits.",                                                                  \
      .min = 0, .max = 600000)                                                                     \
    X(INT64, query_wait_ms, "query-wait-ms", "60000",                                              \
      "Maximum time that a query waits for a budget.", .min = 0, .max = 600000)                    \
    X(LIST, tenant_texts, "tenant", "",                                                            \
      "Accept engines from another user or group, with separate namespaces and a quota in the "    \
      "pool: NAME:user:USER:QUOTA or NAME:group:GROUP:QUOTA. Repeat the flag for each tenant.",    \
      .arg = "TENANT", .repeats = true)                                                            \
    X(LIST, etcd_endpoints, "etcd-endpoints", "",                                                  \
      "URLs of etcd, such as http://10.0.0.101:2379. Without them, the manager runs "              \
      "standalone.",                                                                               \
      .arg = "URL,...", .group = "Cluster")                                                        \
    X(STRING, addr, "addr", "127.0.0.1:50055",                                                     \
      "Address on which this manager listens for the others. A standalone manager does not "       \
      "listen on "                                                                                 \
      "it.",                                                                                       \
      .default_help = "the IP address that routes to etcd, with port 50055", .arg = "IP:PORT")     \
    X(STRING, advertise_addr, "advertise-addr", "",                                                \
      "Address at which other managers reach --addr, behind NAT or mapped ports.",                 \
      .arg = "IP:PORT")                                                                            \
    X(STRING, cluster_name, "cluster-name", "orbitkv",                                             \
      "Name of the cluster in etcd. It must be the same on every manager.", .arg = "NAME")         \
    X(STRING, node_id, "node-id", "",                                                              \
      "Stable name of this manager, unique in the cluster. If unset, it is the host name.",        \
      .arg = "ID")                                                                                 \
    X(LIST, catalog_nodes, "catalog-nodes", "",                                                    \
      "Node ids of the 1 to 16 managers that host the catalog, the index of block locations. The " \
      "list must be the same on every manager. If unset, the managers choose the nodes.",          \
      .arg = "ID,...")                                                                             \
    X(INT64, catalog_replicas, "catalog-replicas", "1",                                            \
      "Replication factor of the catalog: the number of nodes that hold each shard. It must be "   \
      "the same on every manager.",                                                                \
      .default_help = "2 with automatic placement, otherwise 1", .min = 1, .max = OC_KV_HOSTS_MAX) \
    X(ENUM, catalog_placement, "catalog-placement", "fixed",                                       \
      "With auto, another member takes over the shards of a catalog node that is drained, shuts "  \
      "down or stays unavailable. With fixed, only an operator changes the catalog nodes.",        \
      .default_help = "auto, or fixed with --catalog-nodes", .words = "fixed|auto")                \
    X(INT64, catalog_failover_s, "catalog-failover-secs", "30",                                    \
      "With automatic placement, how long a catalog node may be unregistered (as during a "        \
      "restart) or partitioned from its peers before it is replaced.",                             \
      .min = 1, .max = 86400, .seconds = true)                                                     \
    X(INT64, ttl_s, "membership-ttl-secs", "30",                                                   \
      "TTL of the etcd lease. Remote operations stop after half of it passes without a renewal.",  \
      .min = 12, .max = 3600, .seconds = true)                                                     \
    X(SIZE, catalog_budget, "catalog-budget", "auto",                                              \
      "Memory limit for the catalog shards on this manager. auto is one eighth of the cgroup's "   \
      "or machine's memory outside the pool, and at least 256mb.",                                 \
      .words = "auto", .min = 16 << 20)                                                            \
    X(SIZE, journal_bytes, "inventory-journal-bytes", "16mb",                                      \
      "Memory for inventory changes that catalog nodes have not yet acknowledged. An overflow "    \
      "triggers a full snapshot.",                                                                 \
      .min = 1)                                                                                    \
    X(ENUM, pooling, "pooling", "on",                                                              \
      "Use the managers' memory as one pool: evict duplicates first, and migrate the last copy "   \
      "of a block to a peer with colder blocks.",                                                  \
      .words = "off|on")                                                                           \
    X(SIZE, pooling_rate, "pooling-rate", "4gb",                                                   \
      "Rate limit for migrating blocks to peers, in bytes per second. It does not apply to a "     \
      "drain.",                                                                                    \
      .min = 1 << 10)                                                                              \
    X(INT64, pooling_wait_ms, "pooling-wait-ms", "50",                                             \
      "Maximum time that a save waits for last copies to migrate before it evicts them. A save "   \
      "that continues a waiting save has the same limit. A large restore also waits if "           \
      "--pooling-rate can migrate a quarter of the pool in this time.",                            \
      .min = 0, .max = 10000)                                                                      \
    X(INT64, drain_timeout_s, "drain-timeout-secs", "20",                                          \
      "Time limit on graceful shutdown (SIGTERM) for migrating recent blocks and, with automatic " \
      "placement, the catalog to peers. 0 skips the migration.",                                   \
      .min = 0, .max = OC_KV_DRAIN_S_MAX, .seconds = true)                                         \
    X(SIZE, transfer_budget, "transfer-budget", "auto",                                            \
      "Limit on the bytes pinned for reads by other managers. auto is half of the pool.",          \
      .words = "auto", .min = 1)                                                                   \
    X(INT64, transfer_threads, "transfer-threads", "0",                                            \
      "Threads that send, receive and verify blocks over TCP. 0 means one per usable CPU, from 2 " \
      "to 32.",                                                                                    \
      .min = 0, .max = OC_KV_LANES_MAX)                                                            \
    X(INT64, verify_threads, "verify-threads", "0",                                                \
      "Threads that verify blocks from RDMA or shared memory. 0 means one per usable CPU, from 2 " \
      "to 64.",                                                                                    \
      .min = 0, .max = OC_KV_VERIFY_THREADS_MAX)                                                   \
    X(INT64, transfer_fanout, "transfer-fanout", "0",                                              \
      "Number of managers to which this one sends a block within 10 s before it redirects "        \
      "further requesters to them. 0 disables redirects.",                                         \
      .min = 0, .max = OC_SPREAD_FANOUT_MAX)                                                       \
    X(INT64, transfer_timeout_s, "transfer-lock-timeout-secs", "120",                              \
      "Timeout for one transfer between managers. The source then releases its blocks.", .min = 1, \
      .max = 86400, .seconds = true)                                                               \
    X(INT64, peer_stall_ms, "peer-stall-ms", "200",                                                \
      "Queries stop waiting for a manager that does not respond, even to pings, for this long. "   \
      "The timeout grows with a long round-trip time.",                                            \
      .min = 100, .max = 600000)                                                                   \
    X(INT64, peer_retry_ms, "peer-retry-ms", "3000",                                               \
      "A call or connection to another manager is replaced if it is silent for this long.",        \
      .min = 600, .max = 600000)                                                                   \
    X(INT64, peer_progress_ms, "peer-progress-timeout-ms", "10000",                                \
      "Queries stop waiting for a manager that responds but makes no progress for this long.",     \
      .min = 500, .max = 86400000)                                                                 \
    X(INT64, transfer_port, "transfer-port", "0",                                                  \
      "TCP port for block data, on the IP address of --addr. 0 picks a free port.", .max = 65535,  \
      .arg = "PORT")                                                                               \
    X(INT64, advertise_transfer_port, "advertise-transfer-port", "0",                              \
      "Port at which other managers reach --transfer-port. 0 means the same port.", .max = 65535,  \
      .arg = "PORT")                                                                               \
    X(ENUM, transport, "transport", "auto",                                                        \
      "Transport for blocks between managers. auto uses shared memory within a host and TCP "      \
      "between hosts, or only TCP with MC_FORCE_TCP=1. mooncake uses RDMA, and its ports expose "  \
      "the whole pool.",                                                                           \
      .words = "auto|tcp|shm|mooncake")                                                            \
    X(LIST, nics, "nics", "",                                                                      \
      "RDMA devices, such as mlx5_0,mlx5_1. This flag selects Mooncake, which otherwise uses all " \
      "active devices.",                                                                           \
      .arg = "NAME,...")                                                                           \
    X(STRING, events_addr, "kv-events-addr", "",                                                   \
      "Publish KV events to ZeroMQ subscribers that connect to this address. Requires libzmq.",    \
      .arg = "IP:PORT", .group = "KV events")                                                      \
    X(LIST, events_routers, "kv-events-connect", "",                                               \
      "Publish KV events to these listening ZeroMQ subscribers, such as llm-d.",                   \
      .arg = "HOST:PORT,...")                                                                      \
    X(STRING, events_replay_addr, "kv-events-replay-addr", "",                                     \
      "Address at which subscribers can request a replay of the last 10,000 batches.",             \
      .arg = "IP:PORT")                                                                            \
    X(STRING, events_topic, "kv-events-topic", "orbitkv",                                          \
      "Topic for the events of all namespaces. If it is empty, only engines' topics are "          \
      "published.",                                                                                \
      .arg = "TOPIC")                                                                              \
    X(STRING, events_medium, "kv-events-medium", "CPU", "Value of the medium field in events.",    \
      .arg = "NAME")                                                                               \
    X(ENUM, events_format, "kv-events-format", "map",                                              \
      "Encode each event as a map, as vLLM does, or as an array, as it did before June 2026.",     \
      .words = "map|array")                                                                        \
    X(STRING, events_token_file, "kv-events-token-file", "",                                       \
      "File of tokens. A subscriber must send one as its ZeroMQ PLAIN password.",                  \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(STRING, peer_cert, "peer-tls-cert", "",                                                      \
      "Certificate for mutual TLS between managers. It must be issued for --node-id. SIGHUP "      \
      "reloads all files in this group.",                                                          \
      .protects = true, .hint = OC_OPT_HINT_FILE, .group = "Security")                             \
    X(STRING, peer_key, "peer-tls-key", "", "Private key for --peer-tls-cert.", .protects = true,  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, peer_ca, "peer-tls-ca", "", "CA certificates for verifying other managers.",         \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(STRING, etcd_ca, "etcd-ca", "",                                                              \
      "CA certificates for https:// etcd endpoints. If unset, the system's are used.",             \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, etcd_cert, "etcd-cert", "", "Client certificate for etcd.",                          \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, etcd_key, "etcd-key", "", "Private key for --etcd-cert.", .hint = OC_OPT_HINT_FILE)  \
    X(STRING, etcd_user, "etcd-user", "", "User name for etcd authentication.", .arg = "NAME")     \
    X(STRING, etcd_password_file, "etcd-password-file", "",                                        \
      "File with the password of --etcd-user.", .hint = OC_OPT_HINT_FILE)                          \
    X(STRING, http_cert, "http-tls-cert", "", "Certificate for serving HTTPS on --http-addr.",     \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(STRING, http_key, "http-tls-key", "", "Private key for --http-tls-cert.", .protects = true,  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, http_token_file, "http-token-file", "",                                              \
      "File of bearer tokens, one per line. Every HTTP request except /health and /ready then "    \
      "requires one.",                                                                             \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(STRING, http_addr, "http-addr", ":9091",                                                     \
      "Address for health checks, metrics and administration. Without a host, the manager "        \
      "listens on all IPv4 and IPv6 addresses.",                                                   \
      .arg = "HOST:PORT", .group = "Administration")                                               \
    X(STRING, allowed_hosts, "http-allowed-hosts", "",                                             \
      "Host names to accept in HTTP requests, such as localhost,*.example.com. This prevents DNS " \
      "rebinding. The default is localhost and this host's name. IP addresses are always "         \
      "accepted, and so is any name at /health, /ready and /metrics.",                             \
      .arg = "NAME,...", .commas = true)                                                           \
    X(BOOL, remote_admin, "http-remote-admin", "false",                                            \
      "Without --http-token-file, accept POST requests from anyone, not only from root and the "   \
      "manager's user on this host.")                                                              \
    X(ENUM, metrics, "enable-prometheus", "true", "Serve /metrics.", .words = "false|true")        \
    X(ENUM, log_level, "log-level", "info", "Minimum severity to log.",                            \
      .words = "debug|info|warn|error")                                                            \
    X(ENUM, log_format, "log-format", "text", "Format of the log on standard error.",              \
      .words = "text|json")                                                                        \
    X(STRING, ports_file, "ports-file", "",                                                        \
      "Write the process id and the ports to this file once they are open. This allows port 0 in " \
      "--addr.",                                                                                   \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(BOOL, started_by_run, "started-by-run", "false",                                             \
      "Serve from the pool while the node id, etcd's name, an SSD directory or a default port is " \
      "not available. A standalone manager's HTTP port is then on loopback by default.",           \
      .hidden = true)                                                                              \
    X(BOOL, print_settings, "print-settings", "false",                                             \
      "Print the version and the options that differ from their defaults as JSON, and exit.",      \
      .hidden = true, .flag_only = true)                                                           \
    X(BOOL, version, "version", "false", "Print the version and exit.", .flag_only = true)

struct orbitkv_options {
    ORBITKV_OPTIONS(OC_OPT_FIELD)
    const char *missing_text; /* where the flags of missing features are parsed to */
    bool missing_flag;
    uint64_t pool_size;
    char routed_addr[OC_ADDR_TEXT_MAX];
    bool awaits_ip, has_default_addr, has_default_http_addr;
    char settings[16 << 10];
    struct oc_kv_transports_config transports;
    struct oc_kv_tenants tenants;
    char host_name[OC_KV_NODE_ID_MAX + 1];
    char own_hosts[OC_OWN_HOSTS_BYTES];
    char default_socket[32], node_socket[32 + OC_KV_NODE_ID_MAX];
};

/* Returns -1 if the manager should run with *ret, which borrows from `o` and `values`. Otherwise it
 * has printed the help, the version or an error, and returns the exit code. oc_opts_done is due. */
int orbitkv_config_load(struct oc_opts *o, struct orbitkv_options *values, int argc, char **argv,
                        struct oc_kv_manager_config *ret);
/* For a manager with `awaits_ip`: whether values->routed_addr is now known. It may block. */
bool orbitkv_config_find_ip(struct orbitkv_options *values);

#endif
