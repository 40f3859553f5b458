/* The cache manager as a whole. One control thread owns the block store, the engine sessions, the
 * catalog and every RPC, so none of them needs a lock. Copies and transfers have their own threads.
 */
#ifndef OC_KV_MANAGER_MANAGER_H
#define OC_KV_MANAGER_MANAGER_H

#include "kv/manager/cache/evictions.h"
#include "kv/manager/cache/upkeep.h"
#include "kv/manager/census.h"
#include "kv/manager/drop/drop.h"
#include "kv/manager/http/prefix.h"
#include "kv/manager/notifier.h"
#include "kv/manager/security.h"
#include "kv/pool/pool.h"
#include "kv/pooling/gaps.h"
#include "kv/pooling/pooler.h"
#include "kv/manager/stage.h"
#include "kv/manager/standby.h"
#include "kv/transfer/fetch.h"
#include "kv/transfer/transports.h"
#include "server/watchdog.h"
#include "server/workers.h"

/* What it points to must outlive the manager. */
struct oc_kv_manager_config {
    struct oc_kv_pool_config pool;
    struct oc_kv_gpu_names devices;
    struct oc_kv_gpu_config gpu;
    unsigned copy_threads, transfer_threads; /* 0: by the usable CPUs */
    uint32_t max_age_s;                      /* 0: none */
    unsigned unverified_percent;             /* of the blocks that are restored from the pool */
    struct oc_kv_ssd_config ssd;
    struct oc_kv_shared_config shared; /* the manager fills in the lanes */
    uint64_t query_budget_bytes, instance_budget_bytes, retain_limit_bytes;
    struct oc_kv_queue_config queue;
    const char *socket_path, *http_addr, *allowed_hosts;
    const char *other_socket_path; /* used if socket_path is taken; may be NULL */
    bool metrics, remote_admin;
    /* Nobody has asked for these ports, so a free one replaces one that is taken. */
    bool http_port_may_differ, peer_port_may_differ;
    bool is_started_by_run;
    const char *settings; /* a JSON object of the options that differ from their defaults */
    struct oc_kv_security_config security;
    struct oc_kv_tenants tenants;
    struct oc_kv_events_config events; /* the manager fills in the tokens */

    /* The rest applies if there are etcd endpoints. The manager fills in loop, endpoint and the
     * callbacks. */
    struct oc_kv_members_config members;
    const char *addr;           /* to listen on */
    const char *advertise_addr; /* a concrete "ip:port"; NULL if `addr` is that */
    bool awaits_ip;             /* `addr` has none, until oc_kv_manager_set_ip */
    uint16_t transfer_port;
    uint16_t advertise_transfer_port; /* 0: the port that it listens on */
    unsigned transfer_fanout;
    bool pooling;
    uint64_t pooling_bytes_per_s, pooling_wait_ms, drain_ms; /* drain_ms: at a stop */
    struct oc_pulse_limits peer_limits;
    struct oc_kv_transports_config transports;
    uint64_t catalog_budget_bytes, journal_bytes, transfer_budget_bytes, transfer_timeout_ns;
    /* On the control thread: it cannot join the cluster, and should be stopped. */
    void (*failed)(const struct oc_error *err);
};

/* One port with its own methods and routes. */
struct oc_kv_port {
    struct oc_rpc_server *server;
    struct oc_rpc_worker *worker;
    struct oc_listener *listener;
    uint16_t number;
    bool is_substitute;           /* the configured port was taken */
    struct oc_listener *regained; /* on that port, once it was free */
};

struct oc_kv_manager {
    struct oc_kv_manager_config cfg;
    unsigned max_connections; /* of each port */
    struct oc_watchdog *watchdog;
    struct oc_kv_security security;
    unsigned cpus; /* usable at start */
    struct oc_shm pool;
    uint64_t pool_nodes; /* at start; see oc_kv_pool_nodes */
    struct oc_workers *control, *lanes;
    struct oc_loop *loop; /* the control thread's */
    struct oc_kv_cache cache;
    struct oc_kv_upkeep upkeep;
    struct oc_kv_evictions evictions;
    struct oc_kv_census_taker census;
    struct oc_kv_engines engines;
    struct oc_kv_dropper dropper;
    struct oc_kv_drop_file drop_file;
    struct oc_kv_events events;
    struct oc_kv_port http, peer;
    struct oc_kv_questions questions;
    struct oc_kv_standby standby;
    bool stopping;
    uint64_t handover_deadline_ns; /* of that stop */

    /* Distributed mode. */
    char endpoint[OC_KV_ENDPOINT_MAX + 1];
    struct oc_timer absent_timer;
    struct oc_method *methods;
    struct oc_kv_services services;
    struct oc_kv_transfer transfer;
    struct oc_kv_tcp tcp;
    struct oc_kv_transports transports;
    struct oc_kv_source source;
    struct oc_kv_fetcher fetcher;
    struct oc_kv_stage_queue stage;
    struct oc_kv_notifier notifier;
    struct oc_kv_pooler pooler;
    struct oc_kv_gaps gaps;
};

/* Allocates the pool and starts serving; it joins the cluster in the background. Stop it afterwards
 * even if this fails. `m` must be zeroed. */
int oc_kv_manager_start(struct oc_kv_manager *m, const struct oc_kv_manager_config *cfg,
                        struct oc_error *err);
/* Lets a manager with `awaits_ip` join. The port of `addr` is ignored. On the thread that started
 * it. */
void oc_kv_manager_set_ip(struct oc_kv_manager *m, const char *addr);
/* Reads the certificates, tokens and password again. On the thread that started it. */
void oc_kv_manager_reload(struct oc_kv_manager *m);
/* Reads the TLS and token files again if they have changed, and tries an HTTP port that was taken.
 * The same thread calls it every second. */
void oc_kv_manager_renew(struct oc_kv_manager *m);
/* Begins a standby. On the thread that started it. */
void oc_kv_manager_stand_by(struct oc_kv_manager *m);
/* Leaves the cluster and frees everything. False if something did not end in time: then exit. If
 * `transports.te_loaded`, Mooncake's threads and the memory that they use remain: leave by _exit.
 */
bool oc_kv_manager_stop(struct oc_kv_manager *m);

#endif
