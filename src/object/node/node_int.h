/* What the files of the embeddable node share: node.c starts and stops it, node_work.c is what it
 * does in the background. */
#ifndef OC_OBJECT_NODE_INT_H
#define OC_OBJECT_NODE_INT_H

#include <pthread.h>

#include "object/node/cluster.h"
#include "object/node/disk_watch.h"
#include "object/node/node.h"
#include "io/host/process.h"
#include "object/node/security.h"
#include "object/admin/watch.h"
#include "server/watchdog.h"
#include "server/workers.h"

/* Longer waits are as good as without end, and must not pass the end of the clock. */
#define OC_NODE_WAIT_MAX_MS (UINT64_C(1) << 40)

struct worker; /* node.c */

struct ocache_local_node {
    struct ocache_node_config cfg;
    char *disk_path, *grpc_addr, *http_addr;
    char *resp_addr;     /* NULL: no Redis port */
    char *allowed_hosts; /* NULL: any */
    struct oc_watchdog *watchdog;
    struct oc_security security;
    struct oc_svc_cluster cluster; /* node_id NULL: a single node */
    char *node_id;
    const struct oc_clock *clock;
    struct oc_fd_shares fds;
    struct oc_disk *disk;
    struct oc_objects *objects;
    struct oc_svc *svc;
    struct oc_rpc_server *rpc;
    struct oc_resp_server *resp_server; /* NULL without that port */
    struct oc_workers *threads;         /* NULL until all of them have started */
    struct worker *workers;
    struct oc_rpc_worker **rpc_workers;
    unsigned worker_count; /* that take connections */
    unsigned thread_count; /* those, and the replica thread if there is one */
    struct oc_worker_slot *slots;
    struct oc_listener *grpc, *http, *resp;
    uint16_t grpc_port, http_port, resp_port;
    struct oc_cluster member;
    unsigned refusals_told;          /* entries of the service's table */
    struct oc_watch watch;           /* the background thread's */
    struct oc_disk_watch disk_watch; /* likewise */
    uint64_t watch_ns;               /* when to look again */

    struct oc_workers *renewal; /* NULL without certificates and tokens */
    struct oc_timer renew_timer;
    pthread_t background;
    bool background_started;
    pthread_mutex_t lock; /* everything below; a leaf */
    pthread_cond_t changed;
    bool loaded, load_failed, background_ended, marked, stopping;
    struct oc_error load_error;
    uint64_t load_ms;
    _Atomic bool wrote, tick_sleeps;
    _Atomic bool put_waits; /* for room, since the reclaimer last looked */
};

static inline uint64_t oc_node_now_ns(const struct ocache_local_node *n) {
    return oc_clock_now(n->clock).mono_ns;
}

/* For `changed`, with the lock held. False once the deadline has passed. */
bool oc_node_wait(struct ocache_local_node *n, uint64_t deadline_ns);
/* Say what the node serves now. With the lock held. */
void oc_node_update_phase(struct ocache_local_node *n);
/* Write `err` for the user, who may not want it; returns its public code. */
int oc_node_error(struct ocache_error *ret, const struct oc_error *err, int code);

/* ---- node_work.c ---- */
/* The background thread: loads the store, then does its periodic work until the node stops. */
void *oc_node_background(void *node);
/* Secrets have a thread of their own, so that no load or checkpoint delays a revocation. */
int oc_node_start_renewal(struct ocache_local_node *n, struct oc_error *err);
/* After every commit. Any thread. */
void oc_node_wrote(void *node);
void oc_node_begin_stop(struct ocache_local_node *n); /* see oc_objects_begin_stop */
/* Whenever a put has to wait for room. Any thread. */
void oc_node_needs_room(void *node);

#endif
