/* The options of orbitkv-cache-manager. */
#ifndef OC_APPS_ORBITKV_CONFIG_H
#define OC_APPS_ORBITKV_CONFIG_H

#include "base/opt.h"
#include "kv/manager/manager.h"

#define ORBITKV_OPTIONS(X)                                                                         \
    X(SIZE, pool_size, "pool-size", "30gb", "Memory for KV blocks, allocated at start.",           \
      .min = 1 << 20, .group = "Memory")                                                           \
    X(BOOL, use_hugepages, "use-hugepages", "false",                                               \
      "Take the pool from the reserved huge pages (vm.nr_hugepages).")                             \
    X(BOOL, disable_numa, "disable-numa-affinity", "false",                                        \
      "Do not interleave the pool across NUMA nodes.")                                             \
    X(BOOL, blockwise, "blockwise-alloc", "true", "Blocks are always allocated one by one.",       \
      .hidden = true)                                                                              \
    X(LIST, ssd_paths, "ssd-cache-path", "",                                                       \
      "Directory for copies of the blocks, which survive a restart. Repeat it for each SSD.",      \
      .arg = "DIR", .hint = OC_OPT_HINT_FILE, .repeats = true, .group = "SSD")                     \
    X(SIZE, ssd_capacity, "ssd-cache-capacity", "512gb",                                           \
      "Space for all directories, divided equally. Each uses less if its disk has less.",          \
      .min = 1 << 20)                                                                              \
    X(INT64, ssd_free_percent, "ssd-min-free-percent", "0",                                        \
      "Part of each file system that stays free. The cache shrinks when other files need the "     \
      "space.",                                                                                    \
      .min = 0, .max = 99)                                                                         \
    X(ENUM, ssd_policy, "ssd-write-policy", "all",                                                 \
      "Write every block when it is sealed, or only when it is first reused.",                     \
      .words = "all|reuse")                                                                        \
    X(ENUM, ssd_backend, "ssd-backend", "auto",                                                    \
      "How requests reach the kernel. auto is io_uring where it is allowed, else threads.",        \
      .words = "auto|uring|threads")                                                               \
    X(INT64, ssd_write_queue, "ssd-write-queue-depth", "8",                                        \
      "MiB in one batch of writes. Each directory has one batch at a time and pins its blocks.",   \
      .min = 1, .max = 256)                                                                        \
    X(INT64, ssd_writes, "ssd-write-inflight", "2",                                                \
      "Requests of a batch of writes that are under way at once. A request has up to 1 MiB, or "   \
      "one block.",                                                                                \
      .min = 1, .max = 256)                                                                        \
    X(INT64, ssd_read_batches, "ssd-prefetch-queue-depth", "2",                                    \
      "Batches of reads that each directory runs at once, each on its own thread.", .min = 1,      \
      .max = 64)                                                                                   \
    X(INT64, ssd_reads, "ssd-prefetch-inflight", "16",                                             \
      "Requests of a batch of reads that are under way at once.", .min = 1, .max = 256)            \
    X(INT64, ssd_read_timeout_ms, "ssd-read-timeout-ms", "1000",                                   \
      "Time without progress after which queries stop waiting for a directory.", .min = 8,         \
      .max = 600000)                                                                               \
    X(INT64, ssd_shards, "ssd-cache-shards", "1", "A directory always has many files.", .min = 1,  \
      .hidden = true)                                                                              \
    X(ENUM, ssd_read_path, "ssd-read-path", "uring", "Reads always go through the pool.",          \
      .words = "uring", .hidden = true)                                                            \
    X(LIST, shared_addrs, "shared-cache", "",                                                      \
      "Keep copies of the blocks in this object cache, where they outlive every manager: one "     \
      "node, or some nodes of one cluster.",                                                       \
      .arg = "HOST:PORT,...", .group = "Shared tier")                                              \
    X(STRING, shared_prefix, "shared-cache-prefix", "orbitkv",                                     \
      "Beginning of all keys. Managers with the same one share their blocks and their drops.",     \
      .arg = "NAME")                                                                               \
    X(SIZE, shared_object_size, "shared-cache-object-size", "8mb",                                 \
      "Most bytes of blocks in one object. A larger block is an object of its own.",               \
      .min = 1 << 12, .max = 1 << 28)                                                              \
    X(INT64, shared_timeout_ms, "shared-cache-timeout-ms", "500",                                  \
      "Time without an answer after which queries stop waiting for the object cache, and skip "    \
      "it for a while.",                                                                           \
      .min = 10, .max = 600000)                                                                    \
    X(INT64, shared_refresh_ms, "shared-cache-refresh-ms", "30000",                                \
      "Time between two checks of a block that is in use, unless its chain grows. A check keeps "  \
      "it from eviction, or has it written again.",                                                \
      .min = 0, .max = 86400000)                                                                   \
    X(INT64, shared_flush_ms, "shared-cache-flush-ms", "5000",                                     \
      "Longest time that a stopping manager spends on the blocks that are not written yet.",       \
      .min = 0, .max = 3600000)                                                                    \
    X(BOOL, shared_tls, "shared-cache-tls", "false",                                               \
      "Use TLS. Each of the next four flags turns it on too.")                                     \
    X(STRING, shared_ca, "shared-cache-tls-ca", "",                                                \
      "CA certificates that sign the nodes' certificates. The default is the system's.",           \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, shared_cert, "shared-cache-tls-cert", "",                                            \
      "Client certificate, for nodes that ask for one.", .hint = OC_OPT_HINT_FILE)                 \
    X(STRING, shared_key, "shared-cache-tls-key", "", "Its private key.",                          \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, shared_server_name, "shared-cache-tls-server-name", "",                              \
      "Name that the nodes' certificates must have. The default is the host of each address.",     \
      .arg = "NAME")                                                                               \
    X(STRING, shared_token_file, "shared-cache-token-file", "",                                    \
      "File with a bearer token. It is read again when it changes.", .hint = OC_OPT_HINT_FILE)     \
    X(STRING, socket, "bootstrap-socket", "",                                                      \
      "Unix socket for engines. The default is /tmp/orbitkv-PORT.sock, with the port of --addr.",  \
      .hint = OC_OPT_HINT_FILE, .group = "Engines")                                                \
    X(LIST, devices, "devices", "auto",                                                            \
      "GPUs whose memory the manager copies directly, by CUDA number or UUID. auto is every "      \
      "visible GPU that works. all is the same, but exits unless there is one and each works. "    \
      "none is no GPU.",                                                                           \
      .arg = "GPU,...")                                                                            \
    X(BOOL, disable_gpu_batch, "disable-gpu-batch", "false",                                       \
      "Do not use cuMemcpyBatchAsync, but one call of the driver for each copy.")                  \
    X(INT64, gpu_threads, "gpu-threads", "0",                                                      \
      "Threads of each GPU, for its copies and checksums. 0: two more than the usable CPUs for "   \
      "each GPU, from 4 to 16.",                                                                   \
      .min = 0, .max = OC_KV_GPU_THREADS_MAX)                                                      \
    X(INT64, copy_threads, "copy-threads", "0",                                                    \
      "Threads that copy to and from the engines' host memory. 0: the usable CPUs, up to 64.",     \
      .min = 0, .max = OC_KV_COPY_THREADS_MAX)                                                     \
    X(INT64, verify_percent, "verify-percent", "100",                                              \
      "Part of the blocks whose checksums a restore from the pool verifies. Below 100, faulty "    \
      "memory can give wrong tokens. Reads from a peer, an SSD or the shared tier are always "     \
      "verified.",                                                                                 \
      .min = 1, .max = 100)                                                                        \
    X(SIZE, query_budget, "query-budget", "auto",                                                  \
      "Bytes that all query leases may pin. auto is 75 % of the pool.", .words = "auto", .min = 1) \
    X(SIZE, instance_budget, "query-instance-budget", "auto",                                      \
      "Bytes that the query leases of one engine connection may pin. With auto, only "             \
      "--query-budget applies.",                                                                   \
      .words = "auto", .min = 1)                                                                   \
    X(SIZE, retain_limit, "retain-limit", "auto",                                                  \
      "Bytes that retentions may keep from eviction, at most 75 % of the pool. auto is 25 %. "     \
      "Tenants get parts in proportion to their quotas.",                                          \
      .words = "auto")                                                                             \
    X(INT64, query_stall_ms, "query-stall-ms", "3000",                                             \
      "Time for which a query waits for a budget or a full pool while no earlier query makes "     \
      "progress. It then gets what fits.",                                                         \
      .min = 0, .max = 600000)                                                                     \
    X(INT64, query_wait_ms, "query-wait-ms", "60000",                                              \
      "Longest time that a query waits for a budget.", .min = 0, .max = 600000)                    \
    X(LIST, tenant_texts, "tenant", "",                                                            \
      "Admit the engines of another user or of a group, with their own namespaces and a quota in " \
      "the pool: NAME:user:USER:QUOTA or NAME:group:GROUP:QUOTA. Repeat it for each tenant.",      \
      .arg = "TENANT", .repeats = true)                                                            \
    X(LIST, etcd_endpoints, "etcd-endpoints", "",                                                  \
      "etcd members, such as http://10.0.0.101:2379. Without them the manager runs standalone.",   \
      .arg = "URL,...", .group = "Cluster")                                                        \
    X(STRING, addr, "addr", "127.0.0.1:50055",                                                     \
      "Address at which other managers reach this one. A standalone manager does not open it.",    \
      .arg = "IP:PORT")                                                                            \
    X(STRING, cluster_name, "cluster-name", "orbitkv",                                             \
      "Name of the cluster in etcd, the same on every manager.", .arg = "NAME")                    \
    X(STRING, node_id, "node-id", "",                                                              \
      "Stable name of this manager, distinct in the cluster. The default is the host name.",       \
      .arg = "ID")                                                                                 \
    X(LIST, catalog_nodes, "catalog-nodes", "",                                                    \
      "Node ids of the 1 to 16 managers that host the catalog, the same on every manager.",        \
      .arg = "ID,...")                                                                             \
    X(INT64, catalog_replicas, "catalog-replicas", "1",                                            \
      "Number of catalog nodes that hold each shard, the same on every manager.", .min = 1,        \
      .max = OC_KV_HOSTS_MAX)                                                                      \
    X(ENUM, catalog_placement, "catalog-placement", "fixed",                                       \
      "With auto, another member takes the shards of a catalog node that is drained, stops or "    \
      "stays away, and a new cluster has two replicas by default. Without --catalog-nodes, the "   \
      "default is auto.",                                                                          \
      .words = "fixed|auto")                                                                       \
    X(INT64, catalog_failover_s, "catalog-failover-secs", "30",                                    \
      "With --catalog-placement auto, the time for which a catalog node may be unregistered, as "  \
      "in a restart, or cut off from its peers.",                                                  \
      .min = 1, .max = 86400, .seconds = true)                                                     \
    X(INT64, ttl_s, "membership-ttl-secs", "30",                                                   \
      "Lifetime of the etcd lease. Remote work stops after half of it without a renewal.",         \
      .min = 12, .max = 3600, .seconds = true)                                                     \
    X(SIZE, catalog_budget, "catalog-budget", "auto",                                              \
      "Most memory for the catalog shards that this manager hosts. auto is an eighth of what the " \
      "pool leaves of the cgroup's or the machine's memory, and at least 256mb.",                  \
      .words = "auto", .min = 16 << 20)                                                            \
    X(SIZE, journal_bytes, "inventory-journal-bytes", "16mb",                                      \
      "Memory for inventory changes that catalog nodes have not acknowledged. An overflow causes " \
      "a snapshot.",                                                                               \
      .min = 1)                                                                                    \
    X(ENUM, pooling, "pooling", "on",                                                              \
      "Use the managers' memory as one pool: evict duplicates first, and move last copies to "     \
      "peers with colder memory.",                                                                 \
      .words = "off|on")                                                                           \
    X(SIZE, pooling_rate, "pooling-rate", "4gb",                                                   \
      "Most bytes of last copies that this manager moves to peers in a second, except in a "       \
      "drain.",                                                                                    \
      .min = 1 << 10)                                                                              \
    X(INT64, pooling_wait_ms, "pooling-wait-ms", "50",                                             \
      "Longest time that a save waits for last copies to move out, if it would evict them. A "     \
      "save that continues a waiting save has the same limit. A large restore waits too, if "      \
      "--pooling-rate can move a quarter of the pool in this time.",                               \
      .min = 0, .max = 10000)                                                                      \
    X(INT64, drain_timeout_s, "drain-timeout-secs", "20",                                          \
      "Longest time for handing recent blocks and, with automatic placement, the catalog to "      \
      "peers after SIGTERM. 0 skips that.",                                                        \
      .min = 0, .max = OC_KV_DRAIN_S_MAX, .seconds = true)                                         \
    X(SIZE, transfer_budget, "transfer-budget", "auto",                                            \
      "Bytes that may be pinned for other managers. auto is half of the pool.", .words = "auto",   \
      .min = 1)                                                                                    \
    X(INT64, transfer_threads, "transfer-threads", "0",                                            \
      "Threads that send, receive and verify blocks over TCP. 0: the usable CPUs, from 2 to 32.",  \
      .min = 0, .max = OC_KV_LANES_MAX)                                                            \
    X(INT64, verify_threads, "verify-threads", "0",                                                \
      "Threads that verify blocks from RDMA or shared memory. 0: the usable CPUs, from 2 to 64.",  \
      .min = 0, .max = OC_KV_VERIFY_THREADS_MAX)                                                   \
    X(INT64, transfer_fanout, "transfer-fanout", "0",                                              \
      "Managers to which this one sends a block within 10 s before it refers further requesters "  \
      "to them. 0: it never does.",                                                                \
      .min = 0, .max = OC_SPREAD_FANOUT_MAX)                                                       \
    X(INT64, transfer_timeout_s, "transfer-lock-timeout-secs", "120",                              \
      "Longest time that one transfer between managers may take.", .min = 1, .max = 86400,         \
      .seconds = true)                                                                             \
    X(INT64, peer_stall_ms, "peer-stall-ms", "200",                                                \
      "Time after which queries stop waiting for a manager that answers nothing, not even pings. " \
      "It grows with a long round trip.",                                                          \
      .min = 100, .max = 600000)                                                                   \
    X(INT64, peer_retry_ms, "peer-retry-ms", "3000",                                               \
      "Time after which a silent call or connection to another manager is replaced.", .min = 600,  \
      .max = 600000)                                                                               \
    X(INT64, peer_progress_ms, "peer-progress-timeout-ms", "10000",                                \
      "Time after which queries stop waiting for a manager that answers but makes no progress.",   \
      .min = 500, .max = 86400000)                                                                 \
    X(INT64, transfer_port, "transfer-port", "0",                                                  \
      "TCP port for block data, at the IP address of --addr. 0 picks a free one.", .max = 65535,   \
      .arg = "PORT")                                                                               \
    X(ENUM, transport, "transport", "auto",                                                        \
      "How blocks move between managers. auto is Mooncake if it is installed and the host has an " \
      "RDMA device, else shared memory on one host, else TCP; with MC_FORCE_TCP=1 it is TCP.",     \
      .words = "auto|tcp|shm|mooncake")                                                            \
    X(LIST, nics, "nics", "",                                                                      \
      "RDMA devices, such as mlx5_0,mlx5_1. It selects Mooncake, which otherwise uses all active " \
      "ones.",                                                                                     \
      .arg = "NAME,...")                                                                           \
    X(STRING, events_addr, "kv-events-addr", "",                                                   \
      "Publish KV events to ZeroMQ subscribers that connect to this address. It needs libzmq.",    \
      .arg = "IP:PORT", .group = "KV events")                                                      \
    X(LIST, events_routers, "kv-events-connect", "",                                               \
      "Publish KV events to these listening ZeroMQ subscribers, such as llm-d.",                   \
      .arg = "HOST:PORT,...")                                                                      \
    X(STRING, events_replay_addr, "kv-events-replay-addr", "",                                     \
      "Address at which subscribers can ask for the last 10,000 batches again.", .arg = "IP:PORT") \
    X(STRING, events_topic, "kv-events-topic", "orbitkv",                                          \
      "Topic for the events of all namespaces. If it is empty, only engines' topics are "          \
      "published.",                                                                                \
      .arg = "TOPIC")                                                                              \
    X(STRING, events_medium, "kv-events-medium", "CPU", "The medium that events name.",            \
      .arg = "NAME")                                                                               \
    X(ENUM, events_format, "kv-events-format", "map",                                              \
      "Encode each event as a map, as vLLM does, or as an array, as it did before June 2026.",     \
      .words = "map|array")                                                                        \
    X(STRING, events_token_file, "kv-events-token-file", "",                                       \
      "File of tokens. A subscriber must give one as its ZeroMQ PLAIN password.",                  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, peer_cert, "peer-tls-cert", "",                                                      \
      "Certificate for mutual TLS between managers. It must be for --node-id. SIGHUP reloads the " \
      "files of this group.",                                                                      \
      .hint = OC_OPT_HINT_FILE, .group = "Security")                                               \
    X(STRING, peer_key, "peer-tls-key", "", "Its private key.", .hint = OC_OPT_HINT_FILE)          \
    X(STRING, peer_ca, "peer-tls-ca", "", "CA certificates that sign the managers' certificates.", \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, etcd_ca, "etcd-ca", "",                                                              \
      "CA certificates for https:// etcd endpoints. The default is the system's.",                 \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, etcd_cert, "etcd-cert", "", "Client certificate for etcd.",                          \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, etcd_key, "etcd-key", "", "Its private key.", .hint = OC_OPT_HINT_FILE)              \
    X(STRING, etcd_user, "etcd-user", "", "User to log in to etcd as.", .arg = "NAME")             \
    X(STRING, etcd_password_file, "etcd-password-file", "", "File with that user's password.",     \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, http_cert, "http-tls-cert", "", "Certificate with which --http-addr speaks HTTPS.",  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, http_key, "http-tls-key", "", "Its private key.", .hint = OC_OPT_HINT_FILE)          \
    X(STRING, http_token_file, "http-token-file", "",                                              \
      "File of bearer tokens, one on each line. Every HTTP request except /health and /ready "     \
      "then needs one.",                                                                           \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, http_addr, "http-addr", ":9091",                                                     \
      "Address for health checks, metrics and administration. Without a host it is every IPv4 "    \
      "and IPv6 address.",                                                                         \
      .arg = "HOST:PORT", .group = "Administration")                                               \
    X(STRING, allowed_hosts, "http-allowed-hosts", "",                                             \
      "Host names under which HTTP requests are served, such as localhost,*.example.com. It "      \
      "keeps "                                                                                     \
      "web pages out (DNS rebinding). IP addresses always pass. Empty means any name.",            \
      .arg = "NAME,...", .commas = true)                                                           \
    X(BOOL, remote_admin, "http-remote-admin", "false",                                            \
      "Accept POST requests from other hosts. Use it with --http-token-file.")                     \
    X(ENUM, metrics, "enable-prometheus", "true", "Serve /metrics.", .words = "false|true")        \
    X(ENUM, log_level, "log-level", "info", "Least severe level to log.",                          \
      .words = "debug|info|warn|error")                                                            \
    X(ENUM, log_format, "log-format", "text", "Format of the log on standard error.",              \
      .words = "text|json")                                                                        \
    X(STRING, ports_file, "ports-file", "",                                                        \
      "Write the ports and the process id to this file once they are open. It allows port 0 in "   \
      "--addr.",                                                                                   \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(BOOL, version, "version", "false", "Print the version and exit.", .flag_only = true)

struct orbitkv_options {
    ORBITKV_OPTIONS(OC_OPT_FIELD)
    const char *missing_text; /* where the flags of missing features are parsed to */
    bool missing_flag;
    struct oc_kv_transports_config transports;
    struct oc_kv_tenants tenants;
    char host_name[OC_KV_NODE_ID_MAX + 1];
    char default_socket[32], node_socket[32 + OC_KV_NODE_ID_MAX];
};

/* Returns -1 if the manager should run with *ret, which borrows from `o` and `values`. Otherwise it
 * has printed the help, the version or an error, and returns the exit code. oc_opts_done is due. */
int orbitkv_config_load(struct oc_opts *o, struct orbitkv_options *values, int argc, char **argv,
                        struct oc_kv_manager_config *ret);

#endif
