/* The parts of the KV simulator. Each seed runs in a process of its own, so a crashed manager and
 * whatever a late message may still refer to are simply never freed. */
#ifndef OC_SIM_KV_SIM_H
#define OC_SIM_KV_SIM_H

#include "../sim_world.h"
#include "kv/manager/cache.h"
#include "kv/transfer/fetch.h"
#include "kv/transfer/source.h"

#define SIM_MANAGERS_MAX 1000u
#define SIM_NAMESPACES   2u
#define SIM_TIMEOUT_NS   (8 * OC_NS_PER_S) /* of a transfer */

/* A violation ends the process with this exit status. */
enum sim_promise {
    SIM_PINNED = 10,
    SIM_BYTES,
    SIM_FENCED,
    SIM_BUDGETS,
    SIM_HOLDS_END,
    SIM_CATALOG,
    SIM_RECOVERS,
    SIM_FAILOVER,
    SIM_SEAMLESS,
    SIM_SPREADS,
};

/* An engine's query, and then its lease. */
struct sim_request {
    struct oc_list link;
    struct sim_manager *manager;
    struct oc_kv_namespace *ns;
    struct oc_kv_waiter waiter;
    struct oc_kv_lease lease;
    struct oc_timer timer;
    uint8_t lengths[16], hashes[16][2];
    size_t count;
    bool answered;
};

/* One life of a manager process. */
struct sim_manager {
    struct sim_host *host;
    char endpoint[32];
    struct oc_shm pool;
    struct oc_kv_cache cache;
    struct oc_kv_transfer transfer;
    struct oc_kv_tcp tcp;
    struct oc_kv_source source;
    struct oc_kv_fetcher fetcher;
    struct oc_kv_services services;
    struct oc_kv_namespace *namespaces[SIM_NAMESPACES];
    struct oc_kv_budget instance_budget;
    struct oc_list requests;
    struct oc_timer work;
    struct oc_worker_slot acceptor;
    struct oc_kv_uuid revoked; /* an incarnation whose lease an operator has taken away */
    uint64_t granted_bytes;
    bool stopping;
};

struct sim {
    uint32_t count;                                 /* of managers; the host after them is etcd */
    struct sim_manager *managers[SIM_MANAGERS_MAX]; /* NULL while down */
    const char *node_ids[SIM_MANAGERS_MAX];         /* sorted */
    size_t catalog_nodes;                           /* the first so many */
    unsigned catalog_replicas, fanout, ttl_s;
    uint64_t pool_bytes, transfer_budget_bytes, journal_bytes;
    bool one_sided, verbose;

    /* Faults; the others are in sim_world. */
    double late, corrupt;
    bool cut_from_etcd[SIM_MANAGERS_MAX];
    uint64_t slow_updates_ms; /* the last manager's inventory updates take this much longer */
    uint64_t slow_watch_ms;   /* and the first manager's Watch events */
    bool idle;                /* engines make no requests */

    uint64_t leased_blocks, grants;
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

/* one_sided.c */
struct oc_kv_transport *sim_one_sided_new(void);

/* etcd.c. These run on etcd's host. */
bool sim_etcd_has(const struct sim_manager *m, const struct oc_kv_uuid *incarnation);
void sim_etcd_compact(void);
void sim_etcd_put(const char *key, struct oc_span value);
void sim_etcd_revoke(const struct sim_manager *m);

/* manager.c. These run on the manager's host. */
void sim_start_all(void); /* on no host */
void sim_manager_start(struct sim_host *host);
void sim_manager_stop(struct sim_manager *m);
/* Ends the process at once; a supervisor starts another after so long. */
void sim_manager_exit(struct sim_manager *m, uint64_t down_ms);
/* Queries a chain, and then saves what was missing. */
void sim_manager_request(struct sim_manager *m, unsigned chain, size_t length);
/* The right value of a block's byte. */
uint8_t sim_block_byte(const struct oc_kv_block *b, size_t at);

/* check.c */
__attribute__((noreturn, format(printf, 2, 3))) void sim_fail(enum sim_promise promise,
                                                              const char *format, ...);
void sim_check_pinned(const struct sim_manager *m, const void *at, size_t bytes);
void sim_check_bytes(const struct sim_manager *m, const struct oc_kv_block *b);
/* The current manager has just granted a read to this life of a host. */
void sim_check_grant(uint32_t host, uint32_t life);
void sim_check_step(struct sim_host *host);
void sim_check_at_rest(void);
void sim_check_catalog(void);

/* capacity.c. `blocks` fit the pool of each manager. False if a lookup missed. */
bool sim_capacity(uint64_t blocks);

/* drills.c */
/* Asks for a random placement, on the manager's host. */
int sim_change_placement(struct sim_manager *m);
void sim_drills(void);

#endif
