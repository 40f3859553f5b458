/* The simulator of replication. See ../README.md. */
#ifndef OC_SIM_REPLICA_H
#define OC_SIM_REPLICA_H

#include "../sim_disk.h"
#include "../sim_world.h"
#include "core/replica/probes.h"
#include "object/replica/request.h"

#define SIM_NODES_MAX   8u
#define SIM_KEYS_MAX    300u
#define SIM_HOT_KEYS    4u
#define SIM_PREFIXES    16u
#define SIM_DEADLINE_MS 5000u /* of a client's request */
#define SIM_MS          OC_NS_PER_MS

/* The exit status of a run that breaks the promise. */
enum sim_promise {
    SIM_NOT_OLDER = 10,
    SIM_NO_MISS,
    SIM_NO_ERROR,
    SIM_CONVERGES,
    SIM_SETTLES,
    SIM_BYTES,
    SIM_TRAFFIC,
    SIM_ATOMIC,
};

enum sim_kind { SIM_GRACEFUL, SIM_CRASHES, SIM_MIXED, SIM_PARTITIONS, SIM_CHAOS, SIM_KINDS };

enum sim_state {
    SIM_OFF,
    SIM_RUNNING,
    SIM_LEAVING, /* it stops or drains */
    SIM_CLOSING, /* it refuses new calls and finishes its requests */
    SIM_DYING,   /* the machine gets its last callbacks; nothing has an effect */
};

/* What calls depend on, and gossip does not. */
struct sim_link {
    enum { SIM_NAME_RIGHT, SIM_NAME_UNKNOWN, SIM_NAME_WRONG } name; /* as the others resolve it */
    unsigned shows, accepts;                                        /* tokens */
};

/* Sets of nodes (bits) in a member table. */
struct sim_table {
    uint64_t epoch;
    uint32_t members, up, voters, tie_breaker;
};

struct sim_node {
    uint32_t index;
    struct sim_host *host;
    char id[8], zone[8];
    uint32_t tokens[16], token_count;
    uint32_t factor;
    struct sim_disk *disk; /* NULL: it is no member */
    struct oc_buf journal, vote;
    struct oc_buf next_vote;   /* on its way to the disk */
    struct sim_disk *snapshot; /* an earlier state of the disk, or NULL */
    struct oc_buf snapshot_journal, snapshot_vote;
    bool vote_damaged;       /* `vote` is not the last one that was saved */
    bool went_back;          /* it has lost power, a disk, or was restored */
    bool votes_lost;         /* with its disk or by a restore, and it has not served since */
    uint64_t store_delay_ns; /* of each copy that it writes */
    uint64_t sync_delay_ns;  /* of each vote */
    uint64_t reply_delay_ns; /* the most that each of its replies is held up on the way */
    bool evicted;
    bool owner;             /* in its last layout */
    struct sim_table table; /* likewise */
    uint32_t seeds;         /* nodes (bits) */
    struct sim_link link;
    bool silent; /* while it is off, calls time out instead of being refused */

    enum sim_state state;
    bool ready, draining, woken;
    uint32_t seen_withdrawn; /* nodes (bits), by gossip */
    bool checked; /* the invariants, since the lock that guards their state was last held */
    struct oc_probes probes;
    struct oc_clock clock;
    struct oc_objects *store;
    struct oc_replica *replica;
    struct oc_replica_io thread;
    struct oc_svc svc;
    struct oc_replication replication;
    struct oc_svc_worker worker, *workers[2];
    struct oc_svc_routes routes;
    struct oc_list tasks; /* requests.c */
    uint64_t started_ns, exit_ns;
    uint64_t back_in_ns;  /* when it last came in after a pause or a partition */
    uint64_t admitted_ns; /* when it was first ready, or UINT64_MAX */
    uint32_t requests, ticks, contacts;
    uint64_t seen_ns[SIM_NODES_MAX]; /* by gossip; 0: not in the ring */
};

struct sim {
    bool verbose;
    bool rising; /* stamps must rise even if no node has kept running */
    int traced_key;
    enum sim_kind kind;
    struct sim_node nodes[SIM_NODES_MAX];
    uint32_t factor, zones, keys;
    uint64_t heartbeat_ms, remove_ms, replace_ms, repair_ms, hint_bytes, bytes_per_second;
    bool evicts, expires, purges;
    bool half_full;    /* the nodes expect to evict, but have room for every copy */
    bool full;         /* the stores often have no room for copies */
    uint32_t declines; /* layouts in which a node has declined one */

    /* The network: */
    bool cut[SIM_NODES_MAX][SIM_NODES_MAX];     /* packets from the first to the second */
    bool blocked[SIM_NODES_MAX][SIM_NODES_MAX]; /* calls only; the other direction works */
    double loss, late;
    uint64_t messages;
    uint64_t late_packets; /* that have arrived after a second or more */

    /* Requests that end before these times, or at all for UINT64_MAX, are excused: */
    uint64_t misses_until_ns, errors_until_ns;
    uint64_t layout_changed_ns; /* on any node */
    bool syncs;                 /* nodes start with -sync always */
    bool ids_may_repeat;        /* nodes start without -node-id-unique */
    bool no_lists;              /* they show only what the primaries have */
    bool busy;                  /* clients send many requests, all for the hot keys */
    bool small_values;          /* none is large enough to be pushed */
    bool idle;                  /* clients send nothing */
    uint64_t reads, writes, misses, errors, falls;

    /* A fault has begun before the cluster recovered from another. Misses and failed requests are
     * then only counted. This excuses no old value. */
    bool overlap;
    uint64_t overlap_misses, overlap_errors;
};
extern struct sim sim;

#define sim_nodes_each(n)                                                                          \
    for (struct sim_node * (n) = sim.nodes; (n) < sim.nodes + SIM_NODES_MAX; (n)++)

static inline uint64_t sim_below(uint64_t limit) {
    return oc_rng_below(&sim_world.rng, limit);
}
static inline bool sim_chance(double p) {
    return oc_rng_unit(&sim_world.rng) < p;
}
static inline bool sim_is_dead(const struct sim_node *n) {
    return n->state == SIM_OFF || n->state == SIM_DYING || sim_disk_dead(n->disk);
}
static inline uint64_t sim_failover_ms(void) {
    return sim.factor > 1 ? 2000 : 5000;
}

/* main.c */
void *sim_alloc(size_t size);
void sim_add_totals(void); /* at the end of a seed */
void sim_log(const char *format, ...) __attribute__((format(printf, 1, 2)));
_Noreturn void sim_fail(enum sim_promise promise, const char *format, ...)
    __attribute__((format(printf, 2, 3)));

/* network.c. Every callback comes once, also when its node dies. */
#define SIM_REFUSED OC_E_CANCELLED /* the call was not delivered */
struct sim_caller {
    uint64_t call; /* 0: it wants no reply */
    uint32_t node;
};
typedef void sim_serve_fn(struct sim_node *n, struct sim_caller caller, struct oc_span request);
typedef void sim_done_fn(void *arg, int code, struct oc_span response);
/* `done` may be NULL. */
void sim_call(struct sim_node *from, struct sim_node *to, sim_serve_fn *serve,
              struct oc_span request, uint64_t timeout_ms, sim_done_fn *done, void *arg);
void sim_reply(struct sim_node *n, struct sim_caller caller, int code, struct oc_span response);
void sim_later(struct sim_node *n, uint64_t ns, void (*fn)(void *arg), void *arg);
/* At once or a little later, as if other threads ran in between. */
void sim_soon(struct sim_node *n, void (*fn)(void *arg), void *arg);
/* Fails the calls of a dying node, and resets the connections to it. */
void sim_end_calls(struct sim_node *n);

/* node.c */
void sim_node_start(struct sim_node *n);
bool sim_node_passes_ready(const struct sim_node *n); /* the probe /ready */
void sim_node_kill(struct sim_node *n);
void sim_node_stop(struct sim_node *n);
bool sim_node_drain(struct sim_node *n);
void sim_node_erase(struct sim_node *n);
void sim_node_snapshot(struct sim_node *n);
/* For a node that is off: */
void sim_node_restore(struct sim_node *n);
void sim_node_lose_power(struct sim_node *n);
/* Removes the entry in the way that the store's reclaim does. Returns its stamp, or 0. */
uint64_t sim_node_evict(struct sim_node *n, uint32_t key);
void sim_node_step(struct sim_host *host);
struct sim_node *sim_node_of(const struct oc_seat *seat);
int sim_store_put(struct sim_node *n, struct oc_write *w);
/* Appends the value to `out`. */
void sim_store_read(struct sim_node *n, struct oc_span key, const struct oc_object *obj,
                    struct oc_buf *out);

/* peers.c */
void sim_io_init(struct sim_node *n, struct oc_replica_io *io);

/* service.c */
void sim_service_open(struct sim_node *n);
void sim_service_close(struct sim_node *n);
static inline struct sim_node *sim_node_of_op(const struct oc_op *op) {
    return OC_CONTAINER(op->w, struct sim_node, worker);
}

/* requests.c */
#define SIM_BATCH_MAX (SIM_KEYS_MAX / SIM_PREFIXES + 1)
enum sim_op { SIM_GET, SIM_PUT, SIM_DELETE, SIM_PURGE, SIM_MULTI_GET, SIM_LIST };
struct sim_request {
    enum sim_op op;
    uint32_t keys[SIM_BATCH_MAX],
        count; /* their numbers; a purge or a list takes the first's prefix */
    uint32_t len, ttl_s, hops;
    uint64_t id, deadline_ns;
    uint64_t if_stamp; /* of a put, unless 0: only in place of this value */
    uint64_t epoch;    /* of a forwarded list */
    struct oc_op_sender sender;
};
#define SIM_CONTESTED OC_E_EXISTS /* it raced with a conditional write while the layout changed */
struct sim_result {
    int code;       /* OC_E_NOT_FOUND: a miss */
    uint64_t stamp; /* of the write */
};
/* What a read has found is a sequence of these, each followed by its value. */
struct sim_entry {
    uint32_t key, len;
    uint64_t stamp, seq;
};
void sim_entry_add(struct oc_buf *entries, struct sim_entry entry);
/* The stamp is 0 if the key is not there. */
struct sim_entry sim_entry_find(struct oc_span entries, uint32_t key, struct oc_span *ret_value);
typedef void sim_result_fn(void *arg, struct sim_result result, struct oc_span entries);
void sim_request(struct sim_node *n, const struct sim_request *request, sim_result_fn *done,
                 void *arg);
/* Replies with the entries and then the result. */
void sim_serve_forwarded(struct sim_node *n, struct sim_caller caller, struct oc_span request);
void sim_fail_requests(struct sim_node *n);

/* local.c: an operation that the request code has started, on the store or on other nodes. */
struct sim_inner {
    struct oc_op *op; /* NULL once it is cancelled */
    struct sim_node *node;
    struct sim_request request;
    struct oc_op_meta meta;
    struct oc_op_result result;
    struct oc_buf bytes;               /* the value to write, or the entries that were read */
    struct oc_layout *layout;          /* of a local list */
    void (*run)(struct sim_inner *in); /* once the request is complete */
    bool running;
    unsigned calls;
};
/* `meta` may be NULL. A put runs when it is finished; the caller starts the other kinds. */
struct sim_inner *sim_inner_new(struct oc_op *op, enum sim_op kind, const struct oc_span *keys,
                                size_t count, const struct oc_op_meta *meta,
                                void (*run)(struct sim_inner *in));
void sim_inner_start(struct sim_inner *in);
/* Delivers the entries and the result, and frees it. */
void sim_inner_end(void *inner);

/* model.c */
void sim_model_init(void);
void sim_model_done(void);
struct oc_span sim_key(uint32_t key);
struct oc_span sim_prefix(uint32_t key);
uint32_t sim_key_number(struct oc_span key); /* of a prefix: its first key */
/* Replaces the keys with all that have the first one's prefix. */
void sim_cover_prefix(struct sim_request *request);
void sim_value(const struct sim_request *request, struct oc_buf *out);
void sim_note_write(const struct sim_request *request, uint64_t stamp, uint32_t expires_at_s);
void sim_note_purge(uint32_t key, uint64_t stamp, int running);
void sim_note_time(uint32_t time_s);
/* Writes of the key up to this stamp may be missing. */
void sim_note_loss(uint32_t key, uint64_t stamp);
/* No node would serve an old value. */
void sim_check_served(void);
/* Deletes the key's prefix through this node, as a client. One at a time. */
void sim_send_purge(struct sim_node *n, uint32_t key, void (*ended)(void));
void sim_check_replicas(void);

/* majority.c */
void sim_note_layout(struct sim_node *n, const struct oc_layout *l);
bool sim_network_is_whole(void); /* and no node is paused */
void sim_watch_faults(void);
/* A request that began at this time has failed at this node. */
void sim_check_failure(const struct sim_node *n, uint64_t started_ns);

#endif
