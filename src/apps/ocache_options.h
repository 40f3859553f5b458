/* The options of `ocache`: one table gives the struct, the parser, the help, the environment
 * variables (OCACHE_ and the name in capitals) and the dump. docs/reference/object/options.md
 * explains them at length. */
#ifndef OC_APPS_OCACHE_OPTIONS_H
#define OC_APPS_OCACHE_OPTIONS_H

#include "base/opt.h"

#define OCACHE_DISK_DEFAULT "/var/cache"

#define OCACHE_OPTIONS(X)                                                                          \
    X(STRING, disk, "disk", OCACHE_DISK_DEFAULT,                                                   \
      "Data directory, created if missing. If other programs use /var/cache, the default is "      \
      "/var/cache/ocache.",                                                                        \
      .hint = OC_OPT_HINT_DIR, .group = "Storage")                                                 \
    X(SIZE, max_disk_usage, "max-disk-usage", "0",                                                 \
      "Disk space limit, including garbage. Values are evicted to stay below it. 0 means the "     \
      "volume's free space minus a reserve; otherwise at least 1MiB.")                             \
    X(ENUM, eviction_policy, "eviction-policy", "lru",                                             \
      "Which values to evict when the disk limit is reached: lru (least recently used), fifo "     \
      "(oldest write) or s3fifo (scan-resistant).",                                                \
      .words = "lru|fifo|s3fifo")                                                                  \
    X(SIZE, max_value_size, "max-value-size", "0",                                                 \
      "Largest value that a put may store. 0 means what fits on the disk.")                        \
    X(INT64, ttl_s, "ttl", "0",                                                                    \
      "Time to live for puts that do not set one, in seconds or as a duration such as 24h. 0 "     \
      "means that they never expire.",                                                             \
      .min = 0, .max = INT32_MAX, .arg = "SECONDS", .seconds = true)                               \
    X(ENUM, sync, "sync", "none",                                                                  \
      "When to fsync writes: none (left to the kernel), interval, or always (before the "          \
      "acknowledgement). A power loss also drops the values that lost writes may have "            \
      "replaced, possibly all. A process crash loses nothing in any mode.",                        \
      .words = "none|interval|always")                                                             \
    X(DURATION, sync_interval_ns, "sync-interval", "1s",                                           \
      "Time between fsyncs with -sync interval.", .min = 1000000, .max = 3600000000000)            \
    X(SIZE, segment_size, "segment-size", "0",                                                     \
      "Size of a log segment. 0 means 1/256 of -max-disk-usage, between 1MiB and 64MiB. "          \
      "It is cut to 1/64 of a disk limit of 128MiB or more, and to fit a smaller limit.")          \
    X(SIZE, compaction_bytes_per_second, "compaction-bytes-per-second", "16777216",                \
      "Read rate limit for background compaction. 0 means no limit. The limit does not apply "     \
      "when space is low.")                                                                        \
    X(DOUBLE, fragmentation_threshold, "fragmentation-threshold", "0.5",                           \
      "Fraction of garbage (0.05 to 1) at which a segment is compacted in the background.",        \
      .dmin = 0.05, .dmax = 1, .arg = "FRACTION")                                                  \
    X(BOOL, disable_recompaction, "disable-recompaction", "false",                                 \
      "Disable background compaction; compact only when space is low.")                            \
    X(SIZE, memory, "memory", "auto",                                                              \
      "Memory for caching values of up to 1MiB: 0 (disabled), at least 32MiB, or auto (a quarter " \
      "of the cgroup's or machine's memory).",                                                     \
      .words = "auto", .group = "Memory and threads")                                              \
    X(SIZE, buffer_memory, "buffer-memory", "256MiB",                                              \
      "Memory limit for the buffers of uploads and downloads in progress.")                        \
    X(SIZE, receive_memory, "receive-memory", "256MiB",                                            \
      "Memory limit for received but unprocessed request bytes, over all connections.",            \
      .min = 1048576)                                                                              \
    X(UINT64, workers, "workers", "0",                                                             \
      "Number of event loop threads. 0 means one per available CPU, by affinity and cgroup "       \
      "quota, but at most 64.",                                                                    \
      .max = 64)                                                                                   \
    X(STRING, listen_addr, "listen-addr", "auto",                                                  \
      "Address for gRPC. An empty host means all addresses; port 0 picks a free port. auto means " \
      ":9000 in a cluster or with tokens or mutual TLS, and otherwise localhost:9000, "            \
      "which is both 127.0.0.1 and ::1.",                                                          \
      .arg = "HOST:PORT", .group = "Network")                                                      \
    X(STRING, listen_http, "listen-http", "auto",                                                  \
      "Address for the HTTP API, health checks, metrics and /ui. auto means port 9001 on the "     \
      "host of -listen-addr.",                                                                     \
      .arg = "HOST:PORT")                                                                          \
    X(STRING, listen_resp, "listen-resp", "",                                                      \
      "Address for the Redis protocol, such as localhost:6379. Empty means off.",                  \
      .arg = "HOST:PORT")                                                                          \
    X(UINT64, max_connections, "max-connections", "16384",                                         \
      "Maximum open connections per port. Further connections are closed.", .min = 1,              \
      .max = 1000000)                                                                              \
    X(UINT64, max_streams, "max-streams", "1024", "Maximum concurrent requests per connection.",   \
      .min = 1, .max = 1000000)                                                                    \
    X(SIZE, max_header_bytes, "max-header-bytes", "32KiB",                                         \
      "Maximum size of the headers of one request.", .min = 1024, .max = 1048576)                  \
    X(UINT64, reset_burst, "reset-burst", "1000",                                                  \
      "Number of HTTP/2 streams that a client may reset in a burst before its connection is "      \
      "closed.",                                                                                   \
      .min = 1, .max = 1000000)                                                                    \
    X(UINT64, reset_rate, "reset-rate", "33",                                                      \
      "Sustained HTTP/2 stream resets per second allowed on one connection.", .min = 1,            \
      .max = 1000000)                                                                              \
    X(DURATION, handshake_timeout_ns, "handshake-timeout", "10s",                                  \
      "Time allowed for the TLS or HTTP/2 handshake, and for the headers of each request.",        \
      .min = 1000000, .max = 3600000000000, .group = "Timeouts")                                   \
    X(DURATION, stall_timeout_ns, "stall-timeout", "1m",                                           \
      "Abort a request or response that transfers less than 16KiB in this time.", .min = 1000000,  \
      .max = 3600000000000)                                                                        \
    X(DURATION, keepalive_interval_ns, "keepalive-interval", "1m",                                 \
      "Send an HTTP/2 ping on a connection that has been silent for this long.", .min = 1000000,   \
      .max = 3600000000000)                                                                        \
    X(DURATION, keepalive_timeout_ns, "keepalive-timeout", "20s",                                  \
      "Close a connection that does not answer a keepalive ping in this time.", .min = 1000000,    \
      .max = 3600000000000)                                                                        \
    X(DURATION, idle_timeout_ns, "idle-timeout", "0s",                                             \
      "Close a connection that has had no request for this long. 0 means never for HTTP/2, and "   \
      "-stall-timeout for HTTP/1.1.",                                                              \
      .max = 86400000000000)                                                                       \
    X(DURATION, drain_timeout_ns, "drain-timeout", "10s",                                          \
      "Time that requests in progress get to finish at shutdown.", .max = 3600000000000)           \
    X(STRING, tls_cert, "tls-cert", "",                                                            \
      "PEM certificate chain. Enables TLS on the gRPC, HTTP and Redis ports.", .protects = true,   \
      .hint = OC_OPT_HINT_FILE, .group = "TLS and authentication")                                 \
    X(STRING, tls_key, "tls-key", "", "PEM private key for -tls-cert.", .protects = true,          \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, tls_client_ca, "tls-client-ca", "",                                                  \
      "PEM CA certificates. Requires clients to present a certificate signed by one of them "      \
      "(mutual TLS).",                                                                             \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(ENUM, tls_min_version, "tls-min-version", "1.3", "Oldest TLS version to accept.",            \
      .words = "1.2|1.3")                                                                          \
    X(STRING, auth_token_file, "auth-token-file", "",                                              \
      "File of bearer tokens, one per line, each with an optional scope: read, write, metrics, "   \
      "admin, prefix=TEXT. Requires a token on all requests except health checks.",                \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(STRING, allowed_hosts, "allowed-hosts", "",                                                  \
      "Host names under which HTTP requests are served, such as localhost,*.example.com. It "      \
      "keeps web pages out (DNS rebinding). IP addresses always pass, and * allows any name. "     \
      "Empty means localhost on loopback without TLS or tokens, and otherwise any name.",          \
      .arg = "NAME,...", .commas = true)                                                           \
    X(BOOL, cluster_enabled, "cluster-enabled", "false",                                           \
      "Join a cluster. The other cluster and gossip flags need this one.", .group = "Cluster")     \
    X(STRING, node_id, "node-id", "",                                                              \
      "Name of this node, required in a cluster. It must be unique and stay the same across "      \
      "restarts.",                                                                                 \
      .arg = "NAME", .trim = OC_OPT_TRIM_LINE_END)                                                 \
    X(STRING, seeds, "seeds", "",                                                                  \
      "Gossip addresses of other nodes. A name may resolve to several addresses; "                 \
      "_service._tcp.name is looked up as SRV records.",                                           \
      .arg = "HOST:PORT,...", .commas = true)                                                      \
    X(STRING, cluster_addr, "cluster-addr", ":7000", "Address for gossip between nodes.",          \
      .arg = "HOST:PORT")                                                                          \
    X(STRING, advertise_addr, "advertise-addr", "",                                                \
      "Address at which other nodes and clients reach the gRPC port. Detected if empty.",          \
      .arg = "HOST:PORT")                                                                          \
    X(DURATION, heartbeat_interval_ns, "heartbeat-interval", "1s",                                 \
      "Time between heartbeats. Values below 1s count as 1s.", .min = 1000000,                     \
      .max = 3600000000000)                                                                        \
    X(DURATION, heartbeat_timeout_ns, "heartbeat-timeout", "1m",                                   \
      "Show a node as down in the ring after this long without a heartbeat. Failover waits for "   \
      "this only while replication is off. At least twice "                                        \
      "-heartbeat-interval.",                                                                      \
      .min = 1000000000, .max = 86400000000000)                                                    \
    X(DURATION, join_timeout_ns, "join-timeout", "30s",                                            \
      "How long a starting node looks for its cluster in the gossip ring. It then serves only if " \
      "the members that it remembers give it a majority; a new node keeps waiting for its seeds. " \
      "If this is not set, a node with a new data directory waits 10s.",                           \
      .max = 86400000000000)                                                                       \
    X(BOOL, seeds_complete, "seeds-complete", "false",                                             \
      "The seeds resolve to every node, this one included, as a headless Service does. A new "     \
      "cluster then starts only once each node finds itself in the answer.")                       \
    X(BOOL, node_id_unique, "node-id-unique", "false",                                             \
      "Declare that a process starts only once every earlier one with its -node-id has ended, as " \
      "in a StatefulSet. A cluster that has lost most data directories then starts again by "      \
      "itself, even if its nodes have moved. If that is not true, reads can be stale.")            \
    X(UINT64, tokens, "tokens", "512",                                                             \
      "Number of virtual nodes (ring tokens). More spread the keys more evenly.", .min = 1,        \
      .max = 4096)                                                                                 \
    X(UINT64, replication_factor, "replication-factor", "1",                                       \
      "Number of copies of each value. A change takes effect when all nodes have it.", .min = 1,   \
      .max = 5)                                                                                    \
    X(ENUM, rejoin, "rejoin", "sync",                                                              \
      "What to do with old values when this node rejoins after others served its keys: sync "      \
      "(bring them up to date), keep (serve them, though they may be stale) or drop (treat them "  \
      "as misses). At factor 1, keep and drop turn off handover and migration. On any node, keep " \
      "also keeps the values that a power loss may have left stale.",                              \
      .words = "keep|drop|sync")                                                                   \
    X(STRING, zone, "zone", "", "Failure domain of this node. Copies are spread over the zones.")  \
    X(DURATION, lease_ns, "lease-duration", "0s",                                                  \
      "Duration of read leases, from 400ms to 1m. A node that is silent for half of it is down. "  \
      "0 means 3s at factor 1, and 1s otherwise.",                                                 \
      .max = 60000000000)                                                                          \
    X(DURATION, handoff_timeout_ns, "handoff-timeout", "20s",                                      \
      "How long a stopping node may hand its keys and hints to other nodes.",                      \
      .max = 86400000000000)                                                                       \
    X(SIZE, migration_bytes_per_second, "migration-bytes-per-second", "64MiB",                     \
      "Limit of the values that this node copies in the background. Each counts as at least "      \
      "4KiB. "                                                                                     \
      "0 means no limit.")                                                                         \
    X(DURATION, repair_interval_ns, "repair-interval", "1m",                                       \
      "Time between comparisons of this node's values with those of one other node. 0 turns them " \
      "off.",                                                                                      \
      .max = 86400000000000)                                                                       \
    X(SIZE, hint_memory, "hint-memory", "64MiB",                                                   \
      "Memory for hints of writes that other nodes missed. Beyond it, the node that missed the "   \
      "most drops its values when it returns.",                                                    \
      .min = 1024)                                                                                 \
    X(BOOL, epoch_compat, "epoch-compat", "false",                                                 \
      "Compute the ring epoch as OCache in Go does. Use it while the cluster has Go nodes.")       \
    X(ENUM, gossip_transport, "gossip-transport", "tcp",                                           \
      "Gossip over tcp (compatible with OCache in Go) or over udp and TCP (as plain memberlist). " \
      "Must be the same on all nodes.",                                                            \
      .words = "tcp|udp", .group = "Gossip")                                                       \
    X(STRING, gossip_label, "gossip-label", "",                                                    \
      "Cluster name. Gossip with a different label, or none, is dropped.", .arg = "NAME",          \
      .trim = OC_OPT_TRIM_NONE)                                                                    \
    X(ENUM, gossip_label_mode, "gossip-label-mode", "strict",                                      \
      "To label a running cluster, restart its nodes with accept, then send, then strict. The "    \
      "first two also accept gossip without a label.",                                             \
      .words = "strict|send|accept")                                                               \
    X(STRING, gossip_keys, "gossip-keys", "",                                                      \
      "File of base64 AES keys, one per line, mode 0600 or 0440. The first key encrypts gossip; "  \
      "any of them decrypts.",                                                                     \
      .protects = true, .hint = OC_OPT_HINT_FILE)                                                  \
    X(BOOL, gossip_tls, "gossip-tls", "false",                                                     \
      "Use mutual TLS for gossip, with -tls-cert, -tls-key and -tls-client-ca. Needs the tcp "     \
      "transport.")                                                                                \
    X(STRING, gossip_tls_server_name, "gossip-tls-server-name", "",                                \
      "Name to verify in other nodes' certificates with -gossip-tls. If empty, their gossip "      \
      "address.",                                                                                  \
      .arg = "NAME")                                                                               \
    X(ENUM, log_format, "log-format", "text", "Format of the log on standard error.",              \
      .words = "text|json", .group = "Logging")                                                    \
    X(ENUM, log_level, "log-level", "info",                                                        \
      "Least severe level to log. debug adds failed requests and background work.",                \
      .words = "debug|info|warn|error")                                                            \
    X(BOOL, verbose, "v", "false", "Log at debug level, whatever -log-level says.")                \
    X(BOOL, request_logging, "request-logging", "false",                                           \
      "Log every request with its method, client address, duration and status.")                   \
    X(STRING, config, "config", "",                                                                \
      "YAML file of options. Flags and environment variables override it.", .protects = true,      \
      .hint = OC_OPT_HINT_FILE, .not_in_file = true, .group = "Configuration and tools")           \
    X(LIST, env_defaults, "env-defaults", "",                                                      \
      "Options whose variables rank below the -config file. For container images.",                \
      .not_in_file = true, .hidden = true)                                                         \
    X(BOOL, print_config, "print-config", "false",                                                 \
      "Print every option and its source in the format of -config, then exit.", .flag_only = true) \
    X(BOOL, check_config, "check-config", "false",                                                 \
      "Check the options, files, addresses and data directory as a start would, without changing " \
      "anything. Exit with 0 if they are valid, otherwise 2.",                                     \
      .flag_only = true)                                                                           \
    X(STRING, ports_file, "ports-file", "",                                                        \
      "Write the bound ports and the process id to this file, as lines such as grpc=9000.",        \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(ENUM, completion, "completion", "none",                                                      \
      "Print the completion script for bash, zsh or fish, then exit.",                             \
      .words = "none|bash|zsh|fish", .flag_only = true, .arg = "SHELL")                            \
    X(BOOL, version, "version", "false", "Print the version and exit.", .flag_only = true)         \
    OCACHE_IGNORED(X, SIZE, threshold, "threshold", "65536")                                       \
    OCACHE_IGNORED(X, SIZE, compact_threshold, "compact-threshold", "67108864")                    \
    OCACHE_IGNORED(X, INT64, compaction_threads, "compaction-threads", "1")                        \
    OCACHE_IGNORED(X, DURATION, recompaction_age, "recompaction-min-segment-age", "2h")            \
    OCACHE_IGNORED(X, INT64, recompaction_segments, "recompaction-min-segments", "2")              \
    OCACHE_IGNORED(X, DURATION, cleanup_interval, "ttl-cleanup-interval", "1m")                    \
    OCACHE_IGNORED(X, INT64, fd_cache, "fd-cache-size", "10000")                                   \
    OCACHE_IGNORED(X, INT64, recovery_workers, "recovery-workers", "16")                           \
    OCACHE_IGNORED(X, INT64, delete_batch, "delete-batch-size", "1000")                            \
    OCACHE_IGNORED(X, SIZE, metadata_cache, "metadata-cache-size", "1073741824")                   \
    OCACHE_IGNORED(X, INT64, metadata_jobs, "metadata-background-jobs", "8")

/* Flags that start scripts written for another storage engine may pass; a bad value is refused as
 * it is there. */
#define OCACHE_IGNORED(X, kind, field, name, initial)                                              \
    X(kind, field, name, initial, "accepted and ignored", .ignored = true, .hidden = true)

/* In the order of the words of -rejoin. */
enum { OCACHE_APP_REJOIN_KEEP, OCACHE_APP_REJOIN_DROP, OCACHE_APP_REJOIN_SYNC };

struct ocache_app_options {
    OCACHE_OPTIONS(OC_OPT_FIELD)
};

#endif
