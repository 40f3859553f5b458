/* The parts of the KV simulator. Each seed runs in a process of its own, so a crashed manager and
 * whatever a late message may still refer to are simply never freed. */
#ifndef OC_SIM_KV_SIM_H
#define OC_SIM_KV_SIM_H

#include "../sim_disk.h"
#include "../sim_world.h"

#include "core/kv/block/private.h"
#include "kv/manager/manager.h"

#define SIM_MANAGERS_MAX  1000u
#define SIM_NAMESPACES    2u
#define SIM_SLOTS_MAX     4u
#define SIM_INSTANCES     2u /* engine connections of a manager */
#define SIM_CHAIN_MAX     255u
#define SIM_FAST          (UINT64_C(1) << 30) /* bytes a second */
#define SIM_RETRANSMIT_NS (200 * OC_NS_PER_MS)

/* A violation ends the process with this exit status. */
enum sim_promise {
    SIM_PINNED = 10,
    SIM_BYTES,
    SIM_FENCED,
    SIM_STORE,
    SIM_BUDGETS,
    SIM_HOLDS_END,
    SIM_CATALOG,
    SIM_RECOVERS,
    SIM_FAILOVER,
    SIM_SEAMLESS,
    SIM_SPREADS,
    SIM_COUNTED,
    SIM_RETAINED,
    SIM_WHOLE,
    SIM_WAITS, /* as SIM_WHOLE, where the reason of the miss is a limit */
    SIM_PROMPT,
    SIM_CHAINS,
    SIM_KEPT,
    SIM_POOLED,
    SIM_DROPS_HOLD,
    SIM_BEGINNINGS_STAY,
    SIM_SHARED,
};

/* A set also asks for the same keys in the other namespace, each by itself. */
enum sim_kind { SIM_PREFIX, SIM_SET, SIM_SLIDING, SIM_LOOKUP, SIM_PREFETCH };

struct sim_request;
struct sim_query {
    enum sim_kind kind;
    unsigned chain, instance;
    size_t length;
    uint64_t deadline_ms, hold_ms;
    bool no_wait, saves;
    bool overlaps;     /* of a sliding lease, whose time limit is then the deadline */
    size_t own_blocks; /* the restore skips so many, if the hit is longer */
    bool cancels;      /* at the deadline it takes nothing */
    void (*finished)(const struct sim_request *r); /* after the restore; may be NULL */
};

/* An engine's query, and then its lease. */
struct sim_request {
    struct oc_list link;
    struct sim_manager *manager;
    struct sim_query query;
    struct oc_kv_namespace *ns;
    struct oc_kv_waiter waiter;
    struct oc_kv_lease lease;
    struct oc_timer deadline, next;
    struct sim_buffer *buffer;
    enum { SIM_ASKING, SIM_RESTORING, SIM_HOLDING } state;
    uint64_t start_ns;
    size_t asked, hits, prefix, restored;
    enum oc_kv_reason miss;
};

/* Some slots of the blocks of a chain, from `first` up to `end`. */
struct sim_save {
    unsigned chain;
    size_t first, end;
    uint32_t first_slot, slot_count;
    bool unlinked; /* as windows and states are */
};

struct sim_keys {
    uint8_t lengths[SIM_CHAIN_MAX], hashes[SIM_CHAIN_MAX][2];
};

/* One life of a manager process. */
struct sim_manager {
    struct sim_host *host;
    struct oc_kv_manager kv; /* without its ports, sessions and threads */
    struct oc_kv_namespace *namespaces[SIM_NAMESPACES];
    struct oc_kv_budget instances[SIM_INSTANCES];
    struct oc_tcp *sockets;
    struct oc_list requests;
    struct oc_timer work;
    struct oc_worker_slot acceptor;
    struct oc_kv_uuid revoked; /* an incarnation whose lease an operator has taken away */
    uint64_t granted_bytes[UINT8_MAX + 1]; /* by family: the first byte of a hash */
};

struct sim_link {
    uint64_t bytes_per_s;          /* in each direction; 0: no limit */
    uint64_t sent_ns, received_ns; /* when its queues will be empty */
    uint64_t read_ns;              /* when a peer last read from one of its lanes */
};

struct sim_ssd {
    struct sim_disk *disk;
    uint64_t bytes_per_s, free_ns;
    bool read_only; /* at the next start */
};

/* One direction of a TCP connection. Windows are counted in segments. */
struct sim_flow {
    struct sim_host *from, *to;
    uint32_t life; /* of the sender */
    bool closed;
    struct sim_segment *first, *last; /* that have not been delivered */
    struct sim_segment *due;          /* none before it waits to be sent */
    uint64_t in_flight, dropped, window, threshold, acknowledged;
    uint64_t transmissions, halved_at, timer;
    unsigned timeouts; /* in a row */
};

struct sim {
    uint32_t count;                                 /* of managers; etcd and the kernels follow */
    struct sim_manager *managers[SIM_MANAGERS_MAX]; /* NULL while down */
    const char *node_ids[SIM_MANAGERS_MAX];         /* sorted */
    size_t catalog_nodes;                           /* the first so many */
    unsigned catalog_replicas, fanout, ttl_s, failover_s;
    uint64_t pool_bytes, transfer_budget_bytes, journal_bytes;
    uint64_t query_budget_bytes, instance_budget_bytes, transfer_timeout_ns;
    uint64_t slot_bytes[SIM_NAMESPACES][SIM_SLOTS_MAX]; /* 0 after the last slot */
    uint64_t ssd_bytes;                                 /* 0: no SSD */
    bool lacks_ssd[SIM_MANAGERS_MAX];
    bool rings;   /* the SSD tier is set up as with io_uring */
    bool streams; /* calls travel on flows, and so are never lost, repeated or reordered */
    bool pooling, one_sided, verbose;

    struct sim_link links[SIM_MANAGERS_MAX];
    struct sim_ssd ssds[SIM_MANAGERS_MAX];
    uint64_t queue_ns; /* of every link */
    bool counts_packets;
    size_t segment_bytes, socket_bytes;

    /* Faults; the others are in sim_world. */
    double late, corrupt;
    bool cut_from_etcd[SIM_MANAGERS_MAX];
    uint64_t etcd_lost_ns;    /* when it last lost its data; 0: never */
    uint64_t extra_delay_ns;  /* of every message */
    uint64_t slow_updates_ms; /* the last manager's inventory updates take this much longer */
    uint64_t slow_watch_ms;   /* and the first manager's Watch events */
    bool ranks;               /* saves come from several ranks, take time and may be aborted */
    bool idle;                /* engines make no requests */

    uint64_t asked_blocks, hit_blocks, leased_blocks, grants;
};
extern struct sim sim;

static inline uint64_t sim_below(uint64_t limit) {
    return oc_rng_below(&sim_world.rng, limit);
}
static inline bool sim_chance(double p) {
    return (double)sim_below(1u << 20) < p * (1u << 20);
}

/* network.c */
bool sim_connected(const struct sim_host *a, const struct sim_host *b);
uint64_t sim_delay_ns(void);
/* Pushes `e` from the current host, with a delay on top of `at_ns`, unless the network loses it. */
void sim_send(struct sim_event e);
/* Runs `fn` on the current process after so long on its clock. */
void sim_after(uint64_t ms, void (*fn)(struct sim_host *at, const struct sim_event *e), void *arg,
               uint64_t number);
void *sim_alloc(size_t bytes);
struct sim_host *sim_host_of(const char *addr);
size_t sim_index_of(const char *node_id);

/* link.c. `connected` happens on the current host after the handshake, unless its `fn` is NULL. */
void sim_flow_connect(struct sim_flow *f, struct sim_host *to, struct sim_event connected);
void sim_flow_accept(struct sim_flow *f, struct sim_host *from, struct sim_host *to);
/* Sends one segment of e.len bytes. `e` happens at the receiver, after those before it. */
void sim_flow_send(struct sim_flow *f, struct sim_event e);

/* tcp.c. The kernel resets the connections of a process that ends. */
void sim_tcp_reset_all(const struct sim_manager *m);

/* ssd.c */
struct oc_kv_io;
void sim_ssd_open(struct sim_manager *m);
/* Of 65,536 reads, writes and syncs, so many fail. */
void sim_ssd_faults(uint32_t host, unsigned errors);
/* The running job has made a request. `io` is NULL unless it is for payload. */
void sim_ssd_charge(uint64_t bytes, const struct iovec *memory, struct oc_kv_io *io);

/* one_sided.c */
struct oc_kv_transport *sim_one_sided_new(void);

/* etcd.c. These run on etcd's host. */
bool sim_etcd_has(const struct sim_manager *m, const struct oc_kv_uuid *incarnation);
void sim_etcd_compact(void);
void sim_etcd_lose_data(void); /* as when its pod is replaced */
void sim_etcd_put(const char *key, struct oc_span value);
void sim_etcd_revoke(const struct sim_manager *m);

/* manager.c. These run on the manager's host. */
void sim_init(uint64_t seed); /* for sim.count managers with tiny blocks; on no host */
void sim_start_all(void);     /* on no host */
void sim_manager_start(struct sim_host *host);
void sim_manager_stop(struct sim_manager *m);
/* Ends the process at once; a supervisor starts another after so long. */
void sim_manager_exit(struct sim_manager *m, uint64_t down_ms, bool power_lost);

/* engine.c. These run on the manager's host. The remainder of a chain's number is its namespace. */
struct oc_kv_keys sim_keys(struct sim_keys *k, unsigned chain, size_t first, size_t end);
void sim_engine_start(struct sim_manager *m);
void sim_engine_stop(struct sim_manager *m);
void sim_engine_save(struct sim_manager *m, unsigned chain, size_t first, size_t end);
void sim_engine_save_slots(struct sim_manager *m, struct sim_save save);
/* Lets most sliding leases overlap, and some restores begin in their middle. */
void sim_vary_sliding(struct sim_query *q);
void sim_engine_ask(struct sim_manager *m, struct sim_query query);
/* Asks for a prefix with a deadline of 2 s, and then saves what was missing. */
void sim_engine_request(struct sim_manager *m, unsigned chain, size_t length);

/* ranks.c. This runs on the manager's host. */
void sim_ranks_save(const struct sim_manager *m, unsigned chain, size_t first, size_t end);

/* check.c */
__attribute__((noreturn, format(printf, 2, 3))) void sim_fail(enum sim_promise promise,
                                                              const char *format, ...);
void sim_check_pinned(const struct sim_manager *m, const void *at, size_t bytes);
/* The same for a range that may span neighbouring blocks. */
void sim_check_pinned_run(const struct sim_manager *m, const void *at, size_t bytes);
/* Writes, or compares with, the right bytes of a block. */
void sim_fill(const struct oc_kv_namespace *ns, const uint8_t *hash, uint8_t *dst);
void sim_check_block(const struct oc_kv_namespace *ns, const uint8_t *hash, const uint8_t *bytes);
void sim_check_counts(void);
void sim_check_bytes(const struct sim_manager *m, const struct oc_kv_block *b);
/* The current manager has just granted a read. */
void sim_check_grant(uint8_t family);
void sim_check_step(struct sim_host *host);
void sim_check_at_rest(void);
void sim_check_catalog(void);

/* capacity.c. `blocks` fit the pool of each manager. False if a lookup missed. */
bool sim_capacity(uint64_t blocks);

/* objects.c: libocache, and an object cache with exact LRU behind it. */
struct sim_objects {
    uint64_t capacity_bytes; /* 0: managers have no shared tier */
    uint64_t evictions;
    unsigned failure_percent; /* of calls; a failed write may take effect */
    int failure_code;
    /* A manager gives its node id as the address. Its calls then end at their deadlines. */
    bool cut_off[SIM_MANAGERS_MAX];
};
extern struct sim_objects sim_objects;

void sim_objects_delete(const char *key);
/* Flips a bit of some pack or locator, or cuts it short. */
void sim_objects_damage(void);

/* shared.c */
void sim_shared(uint64_t seed);

/* hints.c */
void sim_hints(uint64_t seed);

/* pooling.c */
void sim_pooling(uint64_t seed);

/* fleet.c */
void sim_fleet(uint64_t seed);

/* outages.c */
void sim_outages(uint64_t seed);

/* drops.c */
void sim_drops(uint64_t seed);

/* load.c */
void sim_load(uint64_t seed);

/* drills.c */
/* Asks for a random placement, on the manager's host. */
int sim_change_placement(struct sim_manager *m);
void sim_cancel_drains(void);
void sim_drills(void);

#endif
