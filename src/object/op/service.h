/* The state of the object service and of its workers, and what every operation needs of it.
 *
 * Threading: one oc_svc per process, one oc_svc_worker per loop. A call and everything made for it
 * live on the loop of its connection; what may block runs on movers and comes back by the loop's
 * mailbox. */
#ifndef OC_OBJECT_SERVICE_H
#define OC_OBJECT_SERVICE_H

#include <stdio.h>
#include <pthread.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/mem.h"
#include "core/codec/resp_refusals.h"
#include "io/loop.h"
#include "io/tcp.h"
#include "object/op/buffers.h"
#include "object/op/metrics.h"
#include "object/op/op.h"
#include "object/op/races.h"
#include "object/op/slow.h"
#include "rpc/peers.h"
#include "rpc/server.h"
#include "store/objects/objects.h"

struct oc_auth;
struct oc_membership;
struct oc_svc;
struct oc_svc_worker;
struct oc_watchdog;

/* What is served: everything only while READY; what does not touch values (pages, health, topology,
 * reflection, administration) always. */
enum oc_svc_phase {
    OC_SVC_LOADING,
    OC_SVC_READY,
    OC_SVC_DRAINING,
};

/* A node of a cluster. */
struct oc_svc_cluster {
    const char *node_id;
    uint32_t label;     /* as in struct oc_target */
    struct oc_tls *tls; /* of a client, to call other nodes; NULL: plain. Outlives the service */
};

struct oc_svc_config {
    const struct oc_disk *disk;         /* for the free space on the metrics page */
    struct oc_objects *objects;         /* opened; loaded before the phase becomes READY */
    const struct oc_watchdog *watchdog; /* may be NULL */
    enum oc_sync_mode sync;
    uint64_t default_ttl_s;   /* for puts without one; 0 = never expires */
    uint64_t max_value_bytes; /* 0: what fits on the disk */
    uint64_t buffer_bytes;    /* bound on value buffers, whole process; at least 8 MiB */
    unsigned workers;         /* with replication, the replica thread included */
    const struct oc_replica_options *replication; /* copied; NULL: none */
    unsigned read_movers;     /* threads for cold small reads and key listings */
    unsigned bulk_movers;     /* threads for reading large values */
    size_t max_waiters;       /* operations of one worker waiting for a buffer; more are refused */
    uint64_t wait_ms;         /* how long one waits before it is refused */
    void (*wrote)(void *arg); /* after every commit, on any thread; may be NULL */
    void (*needs_room)(void *arg); /* likewise, when a put has to wait for the reclaimer */
    void *wrote_arg;
    /* After every call, on its worker's thread; may be NULL. */
    void (*on_call)(void *user, const struct oc_method *method, const char *peer, int code,
                    uint64_t duration_ns);
    void *on_call_user;
    struct oc_tls *tls;                   /* for the metrics page; may be NULL */
    struct oc_auth *auth;                 /* who may do what; NULL: everybody everything */
    const struct oc_svc_cluster *cluster; /* copied; NULL: a single node */
    bool clients_known;                   /* TLS asks for their certificates */
    void (*leave)(void *arg);             /* an operator asks this node to stop; may be NULL */
    void *leave_arg;
    bool drop_stale; /* values from before an absence are misses; else they are counted */
};

void oc_svc_set_phase(struct oc_svc *s, enum oc_svc_phase phase); /* any thread */
enum oc_svc_phase oc_svc_get_phase(const struct oc_svc *s);       /* any thread */

const char *oc_svc_closed_for_calls(void *service);
/* Get, Delete and List requests are a key or three and a few numbers. */
#define OC_SVC_REQUEST_MAX ((uint64_t)1 << 20)

/* Keys live as long as their call; up to this long they are not worth counting. */
#define OC_SVC_KEY_FREE 1024u

/* How the refusal of a value over max_value_bytes begins. */
#define OC_SVC_TOO_LARGE  "the value is larger than -max-value-size"
#define OC_SVC_NEVER_FITS "storage capacity exceeded: the value is larger than the disk limit"

/* Why there is no topology. */
#define OC_SVC_NO_CLUSTER "cluster mode not enabled"
#define OC_SVC_NO_RING    "this node has not received the ring yet: try again"

#define OC_SVC_METHODS_MAX 40u

enum oc_svc_load { OC_SVC_LOAD_RUNS, OC_SVC_LOADED, OC_SVC_LOAD_FAILED };

/* What a worker's waiters for one size of buffer got of the pool that all workers share. */
struct oc_svc_share {
    _Atomic unsigned waiting;
    _Atomic uint64_t served; /* while others wait, who has the least is next */
};

/* Memory that tokens share, and what one operation or buffer has of it. A charge starts zeroed. */
struct oc_svc_account {
    struct oc_budget budget;
    struct oc_shares shares;
};
struct oc_svc_charge {
    uint64_t bytes;
    struct oc_holder holder;
};

struct oc_svc {
    struct oc_svc_config cfg;
    _Atomic int phase;
    struct oc_blockpool *pools[OC_SVC_BLOCKS];
    struct oc_svc_account keys; /* long keys of calls in progress */
    _Atomic unsigned waiting;   /* operations that wait for a buffer, of all workers */
    _Atomic unsigned starving;  /* workers with an operation that has long waited for one */
    unsigned bulk_blocks;       /* in that pool */
    _Atomic unsigned pinned, outlet_blocks; /* of these: slow.h */
    struct oc_svc_share *shares;            /* cfg.workers times OC_SVC_BLOCKS of them */
    struct oc_movers *read_movers;
    struct oc_movers *bulk_movers;
    struct oc_movers *write_movers;
    struct oc_movers *commit_movers; /* for the writes that wait for a sync */
    struct oc_svc_worker **workers;  /* cfg.workers of them; NULL when not (or no longer) there */
    pthread_mutex_t refusals_lock;   /* a leaf */
    struct oc_refusals refusals;
    pthread_mutex_t attached;  /* the five below and `view`; inside it only the membership's */
    struct oc_rpc_server *rpc; /* for the metrics page; NULL until attached */
    struct oc_membership *membership; /* NULL: none, or no longer */
    bool clustered;
    const struct oc_listener *listeners[3];
    _Atomic uint64_t load_ms;      /* set when the load has ended */
    _Atomic uint64_t load_keys;    /* that it found */
    _Atomic int load;              /* enum oc_svc_load */
    _Atomic uint64_t stale_before; /* values up to this version may be out of date: counted */
    _Atomic bool unwritable;       /* the data directory */
    struct oc_races races;
    struct oc_cursors *cursors; /* the Redis port's, or NULL; set before the workers start */
    struct oc_types *types;     /* local/types.h */
    /* Ours, then those of the health service and of reflection, then those of the cluster. */
    struct oc_method methods[OC_SVC_METHODS_MAX];
    size_t method_count;
    const struct oc_ops *ops;           /* what front ends call: routing in a cluster, else local */
    const struct oc_ops *guarded;       /* with a token file: what `ops` passes on to */
    const struct oc_ops *ring_ops;      /* in a cluster: routing by the gossip ring alone */
    struct oc_replication *replication; /* replica/; NULL: none */
    _Atomic uint64_t ring_shares;       /* a cache of admin/replication.c */
    bool cluster;
    struct oc_svc_cluster cluster_cfg; /* copies */
    char self_addr[300];               /* how this node reaches itself; set before the first view */
    struct oc_ring_snapshot *view;     /* the last one; under `attached` */
    struct oc_peer_board board;
    struct oc_svc_account forward; /* bytes on their way between clients and other nodes */
    _Atomic uint64_t relay_bytes;  /* of these, reserved for downloads: remote/relay.h */
    struct oc_metrics *metrics;
    struct oc_ui *ui;
};

struct oc_svc_worker {
    struct oc_svc *svc;
    unsigned index;
    struct oc_loop *loop;
    struct oc_turn_hook hook;
    uint64_t hook_ns;      /* the loop's time when the hook last ran */
    struct oc_timer timer; /* runs while somebody waits, has a loan, or a task was refused */

    struct oc_list waiting[OC_SVC_BLOCKS]; /* struct oc_svc_waiter.link */
    size_t waiting_count, begun_count;     /* all of them; those with `begun` */
    bool starving;
    uint32_t token_waiting[OC_SHARE_SLOTS]; /* only if there are several tokens */
    uint32_t own_waiting;                   /* for operations without oc_op.waiting */
    struct oc_list dropped;                 /* struct oc_svc_waiter.link */
    struct oc_list refused;                 /* struct oc_svc_task.link */
    struct oc_list loans;                   /* struct oc_svc_loan.link, the oldest first */
    struct oc_list outlets;                 /* slow.c: the groups with a free one */

    struct oc_svc_early *early; /* gets.c: gets that wait for others of their turn */
    unsigned early_count;
    bool early_runs; /* they are being served */

    struct oc_list resume; /* gets to look at: buffers of theirs came back */
    size_t inline_left;    /* bytes that large gets may still read on this thread in this turn */

    struct oc_list pending; /* struct oc_svc_write.link: complete, to be committed this turn */
    uint64_t pending_bytes;
    struct oc_list full;          /* struct oc_svc_write.link: they wait for reclaim */
    struct oc_timer full_timer;   /* runs while some do */
    struct oc_svc_commit *commit; /* the batch, and the writes that wait for a sync */
    bool commit_runs;
    bool needs_peers; /* also while draining: Redis commands may start further operations */

    struct oc_svc_write *free_writes; /* kept for reuse, by next_free */
    size_t free_write_count;
    struct oc_pool gets;           /* struct oc_svc_get */
    struct oc_pool lists;          /* struct oc_svc_list */
    struct oc_svc_routes *routes;  /* remote.h; NULL: no cluster */
    struct oc_replica_io *replica; /* replica/; NULL: no replication */
    struct oc_updates *updates;    /* update.h */
    struct oc_pool forwards;       /* forward.c */
    struct oc_pool forward_puts;   /* forward_put.c */
    struct oc_pool calls;          /* grpc/ */
    struct oc_list closed_calls;   /* of these, to be freed by the hook */
    struct oc_list retired;        /* oc_svc_free_later */
    size_t live;                   /* writes, gets, lists, multi-gets, deletions by prefix */
    uint8_t *scratch; /* one record of the inline read path; OC_SVC_SMALL_BLOCK bytes */
};

static inline struct oc_svc_worker *oc_svc_worker_of(const struct oc_call *call) {
    return (struct oc_svc_worker *)oc_rpc_worker_user(oc_call_worker(call));
}

/* Work was left for the worker's hook, which may have run already in this loop iteration. */
static inline void oc_svc_hook_due(struct oc_svc_worker *w) {
    if (w->hook_ns == oc_loop_now(w->loop).mono_ns) {
        oc_loop_again(w->loop);
    }
}

/* Frees memory that begins with `link` in the worker's hook, when no callback can be using it. */
static inline void oc_svc_free_later(struct oc_svc_worker *w, struct oc_list *link) {
    oc_list_init(link);
    oc_list_push_back(&w->retired, link);
    oc_svc_hook_due(w);
}
void oc_svc_free_retired(struct oc_svc_worker *w);

/* ---- every operation ---- */
/* May a key of this length be written? 0, or a status whose text is *ret_text (static). For reads
 * it is a miss like any other. */
int oc_svc_check_key(uint64_t key_len, const char **ret_text);
/* End a call with a text of our own; NULL: the code's. */
void oc_svc_refuse(struct oc_svc_worker *w, struct oc_call *call, int code, const char *text);
/* … because its message could not be parsed. */
void oc_svc_malformed(struct oc_svc_worker *w, struct oc_call *call);
/* enum oc_svc_method, or -1 for a method of another service. */
int oc_svc_method_index(const struct oc_svc *s, const struct oc_method *method);
/* A value was served: from before an absence? Any thread. */
void oc_svc_count_stale(struct oc_svc *s, const struct oc_object *obj);
/* Changes a charge to `bytes`, for the token of `op`, which may be NULL. False: there is no room,
 * and it is as before. */
bool oc_svc_charge(struct oc_svc_account *account, const struct oc_op *op, struct oc_svc_charge *c,
                   uint64_t bytes);
static inline void oc_svc_discharge(struct oc_svc_account *account, struct oc_svc_charge *c) {
    OC_CHECK(c->bytes == 0 || oc_svc_charge(account, NULL, c, 0));
}
/* Charges `keys` for a key of so many bytes, unless it is short. */
bool oc_svc_hold_key(struct oc_svc *s, const struct oc_op *op, struct oc_svc_charge *held,
                     uint64_t bytes);

extern const char oc_svc_malformed_text[], oc_svc_no_buffer[], oc_svc_no_memory[],
    oc_svc_no_upload_buffer[];

/* ---- headers that gRPC and HTTP calls have in common ---- */
void oc_svc_scan_headers(const struct oc_call *call, struct oc_op_scan *scan);
/* Names the members that a page lacks. False: the client did not ask for a partial list, and the
 * call has been finished with an error. */
bool oc_svc_tell_missing(const struct oc_op *op, struct oc_call *call, struct oc_span missing);
#define OC_SVC_MISSING_BYTES 400u
/* The text of that error, and of a count's. */
static inline struct oc_span oc_svc_missing_text(char dst[OC_SVC_MISSING_BYTES],
                                                 struct oc_span missing) {
    (void)snprintf(dst, OC_SVC_MISSING_BYTES,
                   "keys are missing until these nodes return (see 'cluster topology'): %.*s",
                   (int)missing.len, (const char *)missing.p);
    return oc_span_str(dst);
}

#endif
