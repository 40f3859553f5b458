/* ocachecli's options, one table; see base/opt.h for the columns. */
#ifndef OC_APPS_OCACHECLI_OPTIONS_H
#define OC_APPS_OCACHECLI_OPTIONS_H

#include "base/opt.h"

#define CLI_OPTIONS(X)                                                                             \
    X(LIST, addr, "addr", "localhost:9000",                                                        \
      "Addresses of the nodes. In simple mode keys are hashed over this list, so keep its order "  \
      "the same.",                                                                                 \
      .arg = "HOST:PORT,...", .group = "Connection flags")                                         \
    X(ENUM, mode, "mode", "auto",                                                                  \
      "Key routing: cluster (to the owner in the ring), simple (by hash over --addr), or auto "    \
      "(cluster if a node reports one).",                                                          \
      .words = "auto|simple|cluster")                                                              \
    X(DURATION, topology_refresh_ns, "topology-refresh", "30s",                                    \
      "Time between topology refreshes in cluster mode.")                                          \
    X(DURATION, timeout_ns, "timeout", "0",                                                        \
      "Deadline for each operation. 0 means 30s for short operations and 30s without progress "    \
      "for streams.")                                                                              \
    X(BOOL, tls, "tls", "false", "Use TLS. Implied by --tls-ca, --tls-cert and --tls-key.",        \
      .group = "TLS and authentication flags")                                                     \
    X(STRING, tls_ca, "tls-ca", "",                                                                \
      "PEM CA certificates for verifying nodes. If empty, the system's CAs.",                      \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, tls_cert, "tls-cert", "", "PEM client certificate for mutual TLS.",                  \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(STRING, tls_key, "tls-key", "", "PEM private key for --tls-cert.", .hint = OC_OPT_HINT_FILE) \
    X(STRING, tls_server_name, "tls-server-name", "",                                              \
      "Name to verify in the nodes' certificates. If empty, the host in the address.",             \
      .arg = "NAME")                                                                               \
    X(ENUM, tls_min_version, "tls-min-version", "1.3", "Oldest TLS version to accept.",            \
      .words = "1.2|1.3")                                                                          \
    X(STRING, token_file, "token-file", "",                                                        \
      "File with a bearer token. The first line that is not blank or a comment is used.",          \
      .hint = OC_OPT_HINT_FILE)                                                                    \
    X(BOOL, json, "json", "false", "Print results as JSON. Errors stay text.",                     \
      .group = "Output flags")                                                                     \
    X(BOOL, version, "version", "false", "Print the version and exit.", .flag_only = true)         \
    X(INT64, ttl_s, "ttl", "0",                                                                    \
      "Time to live, in seconds or as a duration such as 1h. For put and cp, 0 means the "         \
      "server's default.",                                                                         \
      .commands = "put cp expire", .arg = "SECONDS", .seconds = true)                              \
    X(BOOL, no_expiry, "no-expiry", "false",                                                       \
      "Do not let the value expire, whatever the server's default.", .commands = "put cp expire",  \
      .flag_only = true)                                                                           \
    X(STRING, content_type, "content-type", "", "Content type to store with the value.",           \
      .commands = "put cp", .arg = "TYPE", .flag_only = true)                                      \
    X(BOOL, if_absent, "if-absent", "false",                                                       \
      "Only if the key does not exist. Otherwise exit with 3.", .commands = "put",                 \
      .flag_only = true)                                                                           \
    X(BOOL, if_present, "if-present", "false", "Only if the key exists. Otherwise exit with 3.",   \
      .commands = "put del", .flag_only = true)                                                    \
    X(UINT64, if_version, "if-version", "0",                                                       \
      "Only if the value has this version, as stat prints it. Otherwise exit with 3.",             \
      .commands = "put del expire", .arg = "VERSION", .flag_only = true)                           \
    X(BOOL, recursive, "recursive", "false", "Copy a folder, or all keys under a prefix.",         \
      .commands = "cp", .letter = 'r', .flag_only = true)                                          \
    X(BOOL, long_format, "long", "false", "Also print each value's size and expiry time.",         \
      .commands = "list ls", .letter = 'l', .flag_only = true)                                     \
    X(INT64, start, "start", "0", "First byte to read, counted from 0.", .commands = "get",        \
      .max = INT64_MAX, .arg = "OFFSET")                                                           \
    X(INT64, end, "end", "0", "Last byte to read, inclusive. 0 means the end of the value.",       \
      .commands = "get", .max = INT64_MAX, .arg = "OFFSET")                                        \
    X(STRING, output, "output", "",                                                                \
      "Write to this file instead of standard output. A failed get leaves the file unchanged.",    \
      .commands = "get", .letter = 'o', .hint = OC_OPT_HINT_FILE, .trim = OC_OPT_TRIM_NONE)        \
    X(STRING, prefix, "prefix", "", "Select the keys that start with this prefix.",                \
      .commands = "list del", .arg = "PREFIX", .trim = OC_OPT_TRIM_NONE)                           \
    X(BOOL, all, "all", "false", "Allow an empty prefix, which deletes every key.",                \
      .commands = "del")                                                                           \
    X(BOOL, dry_run, "dry-run", "false",                                                           \
      "Change nothing. Count the keys that 'del' with --prefix or --all would delete, or say "     \
      "what "                                                                                      \
      "'cluster recover' would remove and drop.",                                                  \
      .commands = "del cluster")                                                                   \
    X(UINT64, limit, "limit", "0", "Stop after this many keys. 0 means no limit.",                 \
      .commands = "list ls")                                                                       \
    X(BOOL, allow_partial, "allow-partial", "false",                                               \
      "If some cluster nodes are down or do not answer, list the keys of the others, name the "    \
      "missing nodes on standard error, and exit with 0. Otherwise an incomplete list fails.",     \
      .commands = "list ls")                                                                       \
    X(UINT64, count, "count", "0",                                                                 \
      "Stop 'cluster watch' after this many changes. 0 means at Ctrl-C.", .commands = "cluster")   \
    X(DURATION, interval_ns, "interval", "1s",                                                     \
      "Polling interval of 'cluster watch' and 'cluster drain'.", .commands = "cluster")           \
    X(BOOL, keep_values, "keep-values", "false",                                                   \
      "With 'cluster forget' or 'cluster recover', keep the values that an absent member may "     \
      "have "                                                                                      \
      "overwritten. Old values return if it ran while another node was away. For 'forget', name "  \
      "all absent members, as in a,b.",                                                            \
      .commands = "cluster")                                                                       \
    X(INT64, connection_pool_size, "connection-pool-size", "4",                                    \
      "Number of connections per address.", .commands = "bench", .min = 1, .max = 64)              \
    X(INT64, num_keys, "num-keys", "1000",                                                         \
      "Number of keys, all stored before the measurement starts.", .commands = "bench", .min = 1,  \
      .max = 100000000)                                                                            \
    X(SIZE, value_size, "value-size", "100", "Size of each value.", .commands = "bench",           \
      .max = 1 << 30)                                                                              \
    X(INT64, num_ops, "num-ops", "10000", "Number of operations to run.", .commands = "bench",     \
      .min = 1, .max = INT64_MAX)                                                                  \
    X(DURATION, duration_ns, "duration", "0",                                                      \
      "Run for this long instead of --num-ops operations.", .commands = "bench")                   \
    X(INT64, concurrency, "concurrency", "8", "Number of operations in flight.",                   \
      .commands = "bench", .min = 1, .max = 65536)                                                 \
    X(STRING, workload, "workload", "A",                                                           \
      "Operation mix: A (50% reads, 50% updates), B (95% reads), C (reads only), or weights such " \
      "as read=70,update=30.",                                                                     \
      .commands = "bench", .arg = "MIX")                                                           \
    X(ENUM, distribution, "distribution", "uniform",                                               \
      "Key distribution. The zipfian exponent is 0.99.", .words = "uniform|zipfian",               \
      .commands = "bench")                                                                         \
    X(UINT64, seed, "seed", "0",                                                                   \
      "Random seed for keys and operations; runs repeat exactly at --concurrency 1. 0 picks a "    \
      "seed.",                                                                                     \
      .commands = "bench")                                                                         \
    X(BOOL, no_progress, "no-progress", "false", "Do not show the progress line.",                 \
      .commands = "bench cp")                                                                      \
    X(BOOL, keep_keys, "keep-keys", "false", "Leave the keys in the cache afterwards.",            \
      .commands = "bench")                                                                         \
    X(BOOL, force_streaming, "force-streaming", "false",                                           \
      "Use streaming puts for all values, not only those above 4MiB.", .commands = "bench")

struct cli_options {
    CLI_OPTIONS(OC_OPT_FIELD)
};

#endif
