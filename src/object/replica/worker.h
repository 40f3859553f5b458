/* What the files of object/replica share: the state of the process and of each worker. */
#ifndef OC_OBJECT_REPLICA_WORKER_H
#define OC_OBJECT_REPLICA_WORKER_H

#include "object/remote/forward.h"
#include "object/replica/replica.h"

struct oc_replication {
    struct oc_svc *svc;
    struct oc_replica_options options;
    char *zone;
    _Atomic(struct oc_replica *) machine;
    _Atomic bool ready, closed, evicted;
    _Atomic bool withdrawn; /* as in struct oc_replica_status */
    _Atomic(const char *) probe_failures[OC_PROBES];

    pthread_mutex_t lock;    /* the machine's; the store's locks come after it */
    struct oc_file *journal; /* under the lock; NULL until it is first replaced */
    uint64_t journal_bytes;

    pthread_mutex_t stop_lock; /* a leaf */
    pthread_cond_t stop_changed;
    bool stopped;

    /* The replica thread: */
    struct oc_svc_worker *host;
    struct oc_letter wake;
    _Atomic bool waking;
    struct oc_timer tick;
    struct oc_ring_snapshot *seen; /* a reference */
    uint64_t told_generation, stopped_ns;
    uint64_t told_cluster;
    bool told_gossip;
    struct oc_probes probes;
    struct oc_movers *vote_writer;
    uint64_t vote_serial;
    uint32_t contacts;
    unsigned ticks;
    bool unwritable, start_failed;
};

/* Work for another member, to be given up when that member is down or this node closes. */
#define OC_WATCH_ALL 0u
struct oc_watched {
    struct oc_list link;
    uint64_t member; /* its seat key, or OC_WATCH_ALL: any that is up */
    uint32_t lost;   /* how many members were down at the start */
    bool has_hint;   /* a hint can replace the work, so it is also given up when the member stops */
    void (*down)(struct oc_watched *watched);
};

struct oc_replica_worker {
    struct oc_replica_io io; /* io.replica is NULL until the machine has started */
    struct oc_svc_worker *w;
    struct oc_letter news; /* there is a new layout */
    _Atomic bool told;
    struct oc_list watched;  /* struct oc_watched.link */
    struct oc_list outboxes; /* exchange.c */
    struct oc_timer linger;  /* for outboxes that hold only commits */
    struct oc_list retired;  /* struct oc_replica_request.link: to be freed by the next turn */
    struct oc_pool requests, stores;
};

static inline struct oc_replica_worker *oc_replica_worker_of(struct oc_replica_io *io) {
    return OC_CONTAINER(io, struct oc_replica_worker, io);
}

/* ---- worker.c ---- */
/* NULL until the machine has started. */
struct oc_replica_io *oc_replica_io_of(struct oc_svc_worker *w);
void oc_watch_member(struct oc_svc_worker *w, struct oc_watched *watched, uint64_t member);
/* Any thread. */
void oc_replica_tell_workers(struct oc_svc *s);

/* ---- host.c: the replica thread ---- */
int oc_replica_host_start(struct oc_svc_worker *w);
void oc_replica_host_turn(struct oc_replication *rep);
void oc_replica_host_stop(struct oc_replication *rep);

/* ---- hello.c: on the replica thread ---- */
int oc_replica_send_hello(struct oc_replica_io *io, const struct oc_seat *to,
                          struct oc_span request);

/* ---- storage.c ---- */
#define OC_REPLICA_FILE_MAX (UINT64_C(1) << 33)
/* Sets the members of `env` for the store and the journal; its `ctx` is the oc_replication. */
void oc_replica_storage_env(struct oc_replica_env *env);
/* OC_E_NOT_FOUND: the directory has never been replicated. It has an empty journal afterwards. */
int oc_replica_read_journal(const struct oc_disk *disk, struct oc_buf *out);
/* Syncs it, as the store does its log at a clean stop. */
void oc_replica_close_journal(struct oc_replication *rep);
int oc_replica_read_file(const struct oc_disk *disk, const char *path, struct oc_buf *out);
void oc_replica_store(struct oc_replica_io *io, struct oc_ask *ask);
size_t oc_replica_store_bytes(void);

/* ---- vote.c ---- */
/* Leaves `out` empty if this node has never voted. */
int oc_replica_read_vote(struct oc_replication *rep, struct oc_buf *out, bool *ret_damaged);
int oc_replica_save_vote(struct oc_replica_io *io, struct oc_span bytes);
int oc_replica_remove_vote(const struct oc_disk *disk, struct oc_error *err);

/* ---- exchange.c ---- */
void oc_exchange_ask(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask);
void oc_exchange_tell(struct oc_replica_io *io, const struct oc_layout_member *to,
                      const struct oc_replica_item *item);
/* Sends the outboxes that somebody waits for, or all. */
void oc_exchange_flush(struct oc_replica_worker *rw, bool all);

/* ---- push.c ---- */
void oc_replica_push(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask);
/* A put that has a stamp. */
void oc_replica_take_push(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta);

#endif
