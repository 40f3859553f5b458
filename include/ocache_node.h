/* Run an OCache node inside a program.
 *
 * Plain C11, usable from C++. The node has threads of its own; it installs no signal handlers,
 * writes no log and changes nothing of the process but what its functions say. Several nodes may
 * run in one process on different data directories.
 *
 * Errors: functions that can fail return 0 or a positive enum ocache_code (ocache.h); `err` may be
 * NULL and is written only on failure. Functions may be called from any thread unless they say
 * otherwise. */
#ifndef OCACHE_NODE_H
#define OCACHE_NODE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "ocache.h"

#ifdef __cplusplus
extern "C" {
#endif

struct ocache_local_node;

/* What a power loss may take; a killed process loses nothing acknowledged in any mode. */
enum ocache_sync {
    OCACHE_SYNC_NONE = 0,     /* what the kernel had not written yet: a suffix of the log */
    OCACHE_SYNC_INTERVAL = 1, /* a suffix of about sync_interval_ms */
    OCACHE_SYNC_ALWAYS = 2    /* nothing acknowledged */
};

/* One finished call. `peer` is valid during the callback, which runs on the node's threads and must
 * not block. */
struct ocache_call_record {
    const char *method; /* "/cache.CacheService/Get" */
    const char *peer;   /* "10.0.0.1:4711" */
    int code;           /* enum ocache_code */
    uint64_t duration_ns;
    bool request_stream, response_stream; /* more than one message may go that way */
};

/* Something that happened among the nodes of the cluster. Valid during the callback, which runs on
 * a thread of the node and must not block. */
struct ocache_cluster_event {
    const char *what; /* a sentence for a person */
    const char *node; /* id; may be empty */
    const char *addr; /* may be empty */
    bool warning;
};

/* What a person should know, or, at level DEBUG, may want to. Valid during the callback. */
enum ocache_notice_level { OCACHE_NOTICE_DEBUG, OCACHE_NOTICE_WARNING };
struct ocache_notice {
    enum ocache_notice_level level;
    const char *text;   /* what happened */
    uint64_t count;     /* so often since the last notice with this text; 0: that is not counted */
    const char *advice; /* what to do about it; may be NULL */
};

/* A quarter of the memory that the process may use: of its cgroup's limit or the machine's. */
#define OCACHE_MEMORY_AUTO UINT64_MAX

/* Which values go when the bound on disk is reached. */
enum ocache_eviction { OCACHE_EVICT_LRU, OCACHE_EVICT_FIFO, OCACHE_EVICT_S3FIFO };

/* How the gossip of a cluster travels; one cluster has one. */
enum ocache_gossip_transport {
    OCACHE_GOSSIP_TCP = 0, /* everything over TCP, as dskit has it */
    OCACHE_GOSSIP_UDP = 1  /* datagrams, and TCP for conversations, as memberlist has it */
};

/* To label a running cluster, restart its nodes with ACCEPT, then SEND, then STRICT. */
enum ocache_gossip_label_mode {
    OCACHE_LABEL_STRICT = 0, /* gossip without the label is dropped */
    OCACHE_LABEL_SEND = 1,   /* gossip without a label is accepted too */
    OCACHE_LABEL_ACCEPT = 2  /* likewise, and nodes without a label understand ours */
};

/* What becomes of values that a node stored before others owned its ranges while it was away. */
enum ocache_rejoin {
    OCACHE_REJOIN_DEFAULT = 0, /* as OCACHE_REJOIN_SYNC */
    OCACHE_REJOIN_DROP = 1,    /* misses, and removed */
    OCACHE_REJOIN_SYNC = 2,    /* brought up to date; also turns on handover and migration */
    OCACHE_REJOIN_KEEP = 3     /* served, though they may be stale; likewise after a power loss */
};

/* For a limit or a time whose 0 means the default: no limit, or never. */
#define OCACHE_NONE UINT64_MAX

struct ocache_node_config {
    const char *disk; /* data directory; made if missing */
    /* "host:port" for gRPC; ":0" is any free port on every address. Empty: port 9000, on loopback
     * unless the node is in a cluster or has auth_token_file or tls_client_ca. */
    const char *listen_addr;
    /* For HTTP; both ports speak both. Empty: port 9001 on the host of listen_addr. */
    const char *listen_http;
    uint64_t ttl_s; /* of puts that give none; 0: they never expire */
    enum ocache_sync sync;
    uint64_t sync_interval_ms; /* 0: 1000 */
    uint64_t
        max_disk_bytes; /* cap on the bytes on disk; 0: the volume's free space less a reserve */
    uint64_t segment_bytes; /* 0: chosen by the cap */
    enum ocache_eviction eviction_policy;
    bool disable_compaction;              /* in the background; when space is short all the same */
    uint64_t compaction_bytes_per_second; /* read in the background; 0: no limit */
    double fragmentation_threshold; /* garbage of a segment that is compacted in the background; 0:
                                       0.5 */
    uint64_t memory_bytes;    /* bound on values held in DRAM; 0: none are; OCACHE_MEMORY_AUTO */
    uint64_t buffer_bytes;    /* bound on value buffers; 0: 256 MiB */
    unsigned workers;         /* event loops; 0: as many as CPUs may be used (cgroup, affinity) */
    unsigned max_connections; /* 0: 16384 per port */
    unsigned max_streams;     /* per connection; 0: 1024 */
    /* Against peers that are slow or mean harm; 0: what the brackets say.
     * docs/reference/object/options.md */
    uint64_t receive_bytes;    /* [256 MiB] request bytes not processed yet, of all connections */
    uint64_t max_header_bytes; /* [32 KiB] of one request */
    uint64_t handshake_timeout_ms;  /* [10000] over the head of a request, the first included */
    uint64_t stall_timeout_ms;      /* [60000] a request, or the reading of a response, stands */
    uint64_t keepalive_interval_ms; /* [60000] silence after which a peer is pinged */
    uint64_t keepalive_timeout_ms;  /* [20000] for its answer */
    uint64_t idle_timeout_ms;       /* [never] connections without calls are closed */
    unsigned reset_burst;           /* [1000] streams that a connection may reset at once ... */
    unsigned reset_rate;            /* [33] ... and per second for good */
    bool hold_ready;                /* not ready before ocache_node_mark_ready */
    enum ocache_tls_version tls_min_version;
    /* TLS on all ports: PEM files, both or neither. With a CA, clients need a certificate that
     * it signed. */
    const char *tls_cert, *tls_key, *tls_client_ca;
    const char *auth_token_file; /* bearer tokens, one a line; NULL: no token is needed */
    /* A cluster: nodes that find each other and share the keys (docs/reference/object/options.md).
     * 0 or NULL: what the brackets say. */
    bool cluster_enabled;
    const char *node_id;        /* required then: unique, and the same after a restart */
    const char *cluster_addr;   /* [:7000] "host:port" of the gossip */
    const char *seeds;          /* [none] "host:port,host:port" of other nodes' gossip */
    const char *advertise_addr; /* [found out] where others reach listen_addr */
    uint64_t heartbeat_interval_ms, heartbeat_timeout_ms; /* [1000, 60000] */
    unsigned tokens;                                      /* [512] of this node in the ring */
    unsigned replication_factor;                          /* [1] copies of each value, up to 5 */
    bool epoch_compat; /* the epoch as other implementations compute it */
    enum ocache_rejoin rejoin;
    enum ocache_gossip_transport gossip_transport;
    const char *gossip_label;           /* [none] gossip of another label is dropped */
    const char *gossip_keys;            /* [none] file of keys that seal the gossip */
    bool gossip_tls;                    /* gossip over TCP in mutual TLS, by the tls_… above */
    const char *gossip_tls_server_name; /* [their addresses] that others' certificates are for */
    void (*on_cluster)(void *user, const struct ocache_cluster_event *event); /* may be NULL */
    void (*on_call)(void *user, const struct ocache_call_record *record);     /* may be NULL */
    /* An operator asks the node to leave its cluster: let another thread call ocache_node_stop. Who
     * asks twice is heard twice, also while it stops. On a thread of the node, which must not be
     * blocked. NULL: such a request is refused. */
    void (*on_leave)(void *user);
    /* An expired certificate, a port that others can reach without TLS: during start and reload, on
     * their thread. Failed writes, damaged records, a full volume, refused connections: on a thread
     * of the node, which must not be blocked, at once and then at most once a minute each. What the
     * node does in the background: at level DEBUG, a few times a second at most. May be NULL. */
    void (*on_notice)(void *user, const struct ocache_notice *notice);
    void *user;
    uint64_t max_value_bytes; /* larger puts are refused; 0: what fits on the disk */
    /* How long a starting node looks for its cluster in the gossip ring. It then goes on with the
     * members that it remembers, and serves if they are a majority. 0: 30 s, or 10 s with a new
     * data directory. */
    uint64_t join_timeout_ms;
    enum ocache_gossip_label_mode gossip_label_mode;

    /* Replication: with OCACHE_REJOIN_SYNC, or a factor above 1. */
    const char *zone;            /* [none] copies go to different zones */
    unsigned reserved;           /* unused */
    uint64_t lease_ms;           /* [3000 at factor 1, else 1000] of read leases */
    uint64_t handoff_timeout_ms; /* [20000] for handing keys over at a stop; OCACHE_NONE: 0 */
    uint64_t migration_bytes_per_second; /* [64 MiB] of background copies; OCACHE_NONE: no limit */
    uint64_t repair_interval_ms;         /* [60000] between comparisons; OCACHE_NONE: never */
    uint64_t hint_bytes;                 /* [64 MiB] of memory for hints */

    const char *listen_resp; /* [none] "host:port" for the Redis protocol */
};

/* The defaults of the program `ocache`. Everything is zero but the addresses (empty),
 * memory_bytes (OCACHE_MEMORY_AUTO), compaction_bytes_per_second (16 MiB) and rejoin
 * (OCACHE_REJOIN_SYNC). The caller sets `disk`. */
void ocache_node_config_init(struct ocache_node_config *cfg);

/* Open the data directory and the ports; the strings are copied. Returns once the ports are bound:
 * health and metrics are answered from then on, everything else UNAVAILABLE until the store has
 * loaded, which goes on in the background. Fails, with nothing left behind, when the directory is
 * not usable (its text says why and what to do) or a port is taken. */
int ocache_node_start(const struct ocache_node_config *cfg, struct ocache_local_node **ret,
                      struct ocache_error *err);

/* Settings that struct ocache_node_config has no room for. Set `size` to the struct's size and the
 * rest to zero first: later releases append fields. */
struct ocache_node_extras {
    size_t size;
    /* "name,*.example.com" or "*": HTTP requests under other host names get 403. IP addresses
     * always pass. It keeps web pages away (DNS rebinding). The default is localhost for a node on
     * loopback without TLS or tokens, and otherwise any name. */
    const char *allowed_hosts;
    /* [0] If not 0, `seeds` resolves to every node, this one included. A new cluster then starts
     * only once each node finds itself in the answer. */
    uint64_t seeds_complete;
    /* [0] If not 0, every earlier process with this `node_id` has ended. A cluster that has lost
     * most data directories then starts again by itself, even if its nodes have moved. */
    uint64_t node_id_unique;
};

/* As ocache_node_start; `extras` may be NULL. */
int ocache_node_start_with(const struct ocache_node_config *cfg,
                           const struct ocache_node_extras *extras, struct ocache_local_node **ret,
                           struct ocache_error *err);

/* Bound ports, in host byte order. */
uint16_t ocache_node_grpc_port(const struct ocache_local_node *node);
uint16_t ocache_node_http_port(const struct ocache_local_node *node);
uint16_t ocache_node_resp_port(const struct ocache_local_node *node);   /* 0: none */
uint16_t ocache_node_gossip_port(const struct ocache_local_node *node); /* 0: no cluster */
unsigned ocache_node_workers(const struct ocache_local_node *node);

/* Wait until the store has loaded: 0, OCACHE_DEADLINE_EXCEEDED, or why it could not be loaded; the
 * node then only waits to be stopped. */
int ocache_node_wait_loaded(struct ocache_local_node *node, uint64_t timeout_ms,
                            struct ocache_error *err);

struct ocache_load {
    uint64_t bytes_done, bytes_total; /* of the log read */
    uint64_t records;                 /* read so far, or in all once loaded */
    uint64_t keys;                    /* live; once loaded */
    uint64_t duration_ms;             /* once loaded */
};
void ocache_node_load(struct ocache_local_node *node, struct ocache_load *ret);

/* With hold_ready: what the program waits for has happened. */
void ocache_node_mark_ready(struct ocache_local_node *node);
/* Loaded, marked ready if that was asked for, ACTIVE in the ring of a cluster, and not being
 * stopped.
 */
bool ocache_node_is_ready(const struct ocache_local_node *node);

/* Read the certificates, the CA, the tokens and the gossip's keys again; connections stay, new ones
 * get the new. A file that is not usable (its name and the reason are in `err`) leaves what was
 * read before in force. */
int ocache_node_reload(struct ocache_local_node *node, struct ocache_error *err);

/* In a cluster: tell the others first, for half a second, and hand keys over to them. Refuse new
 * connections and calls, give those in progress timeout_ms to end, then cut them off; flush, write
 * a checkpoint, close, free. OCACHE_DEADLINE_EXCEEDED: something (the load, a stuck thread, a disk
 * that does not answer) would not end; the node is then not freed, and the process had better exit,
 * which loses nothing acknowledged. Once, and with no other call on the node in progress. */
int ocache_node_stop(struct ocache_local_node *node, uint64_t timeout_ms);

#ifdef __cplusplus
}
#endif

#endif
