/* The membership thread: it finds the other nodes, keeps the ring with them, shows our own entry's
 * life in it, and gives out a picture of the ring whenever something that is routed by changed. It
 * drives core/swim and core/ring (see README.md here) on a loop of its own; nobody else touches
 * them.
 *
 * Functions may be called from any thread; those that wait must not be called on a loop. */
#ifndef OC_OBJECT_MEMBERSHIP_H
#define OC_OBJECT_MEMBERSHIP_H

#include "core/ring/identity.h"
#include "core/ring/lifecycle.h"
#include "core/ring/snapshot.h"
#include "core/swim/swim.h"
#include "io/disk.h"
#include "object/membership/gossip.h"

#define OC_MEMBERSHIP_TOKENS_MAX 4096u
#define OC_MEMBERSHIP_SEEDS_MAX  64u

/* As they come from the command line; strings are borrowed until start has returned. */
struct oc_membership_options {
    const char *node_id;
    const char *cluster_addr;   /* the gossip's "host:port" */
    const char *seeds;          /* "host:port,host:port"; may be empty */
    const char *advertise_addr; /* where others reach our gRPC port; empty: found out */
    uint64_t heartbeat_interval_ms;
    uint64_t heartbeat_timeout_ms; /* silent for longer: not routed to */
    uint64_t join_timeout_ms;      /* 0: the default */
    uint64_t tokens;
    uint64_t replication_factor;
    bool catches_up;     /* replication brings the values up to date after an absence */
    bool replicates;     /* it serves only with a majority */
    bool seeds_complete; /* the seeds resolve to every node, this one included */
    bool epoch_compat;
    const char *gossip_label; /* empty: none */
    enum oc_gossip_label_mode gossip_label_mode;
    bool gossip_udp;             /* memberlist's own transport instead of dskit's */
    bool gossip_tls;             /* mutual TLS under the gossip ... */
    bool tls_mutual;             /* ... which needs a certificate, a key and an authority */
    const char *gossip_tls_name; /* that others' certificates are for; empty: their addresses */
};

/* Whether a node can run with these: 0, or OC_E_INVALID and what is wrong with which flag. */
int oc_membership_check(const struct oc_membership_options *o, struct oc_error *err);

enum oc_membership_status { /* order of the metric's label */
                            OC_MEMBERS_ACTIVE,
                            OC_MEMBERS_JOINING,
                            OC_MEMBERS_LEAVING,
                            OC_MEMBERS_DOWN, /* not heard of within the heartbeat timeout */
                            OC_MEMBERS_TOTAL,
                            OC_MEMBERS_STATUSES,
};

struct oc_membership_stats {
    struct oc_swim_stats swim;
    struct oc_ring_stats ring;
    struct oc_lifecycle_stats life;
    struct oc_gossip_stats gossip;
    uint64_t nodes[OC_MEMBERS_STATUSES];
    uint64_t epoch;
    uint64_t tokens_owned;
    uint64_t live; /* members that gossip, ourselves included */
    uint64_t added, removed, marked_down;
    uint64_t lookups_ok, lookups_failed;   /* of the seeds */
    uint64_t token_writes, token_failures; /* of the token file */
    uint64_t absences;                     /* in which others owned our ranges */
    uint64_t states_dropped;               /* push/pulls that went without our ring */
    uint64_t file_failures;                /* of the presence file */
    int64_t clock_offset_s;                /* of the system clock from the ring's */
    bool isolated;
    bool has_seeds;
    bool found_seeds;    /* every address of every seed has answered, or is a member's */
    const char *refusal; /* why this node does not enter the ring, as a literal; or NULL */
    bool seeds_run;      /* ... and is that of a live member */
    bool has_dead_seed;  /* ... but one is that of a dead member */
    char awaited[160];   /* the address that keeps it from finding its cluster, and why; or empty */
};

/* What a person may want to know. Texts are valid during the call. */
struct oc_membership_event {
    bool warning;
    const char *what;
    struct oc_span node; /* may be empty */
    const char *addr;    /* may be "" */
};

struct oc_membership_config {
    struct oc_membership_options options;
    const char *grpc_addr;                   /* -listen-addr */
    uint16_t grpc_port;                      /* bound */
    struct oc_disk *disk;                    /* for the token file; outlives the membership */
    const struct oc_envelope_cipher *cipher; /* of the gossip; NULL: in the clear; outlives it */
    struct oc_tls *tls_server, *tls_client;  /* for gossip_tls; likewise */
    /* On the membership thread; may be NULL. */
    /* A picture of the ring: take references of your own. */
    void (*publish)(void *arg, struct oc_ring_snapshot *snapshot);
    void (*event)(void *arg, const struct oc_membership_event *event);
    /* This node spoke anew: what was held against it may be over. */
    void (*alive)(void *arg, struct oc_span id);
    /* This node gossips from `addr`; NULL: no longer. */
    void (*located)(void *arg, struct oc_span id, const char *addr);
    void (*phase_changed)(void *arg, enum oc_lifecycle_phase phase);
    /* Values up to this version may be out of date: they are from before an absence of this node in
     * which others owned its ranges. */
    void (*stale)(void *arg, uint64_t version);
    /* Values up to this version must never be served: they are from another node's directory.
     * Also called during oc_membership_start. */
    void (*discard)(void *arg, uint64_t version);
    /* On a thread of its own: the newest version that the store has given. Only once ready. */
    uint64_t (*newest)(void *arg);
    void *arg;
};

struct oc_membership;

/* Bind the gossip port, read the token file, start the thread: the node joins and shows itself as
 * JOINING from now on. */
int oc_membership_start(const struct oc_membership_config *cfg, struct oc_membership **ret,
                        struct oc_error *err);
uint16_t oc_membership_port(const struct oc_membership *m);

/* The store is loaded and the listener bound: become ACTIVE. */
void oc_membership_ready(struct oc_membership *m);

/* While the store cannot write, the node gives up its keys if another node can take them. */
void oc_membership_set_writable(struct oc_membership *m, bool writable);

/* While replication cannot talk to the other nodes, this one shows as JOINING. */
void oc_membership_set_held(struct oc_membership *m, bool held);

/* The cluster that replication has made this node a member of, or 0; see struct oc_swim_config. */
void oc_membership_set_home(struct oc_membership *m, uint64_t home);

/* Show LEAVING, and give that `wait_ms` to get around; less when there is nobody to tell. */
void oc_membership_leave(struct oc_membership *m, uint64_t wait_ms);

/* LEFT, leave the gossip, end the thread, free; within about 7 s whatever others do. */
void oc_membership_stop(struct oc_membership *m);

/* An operator's word that a node will not come back: out of the ring. */
struct oc_membership_ask {
    struct oc_letter letter; /* internal */
    struct oc_membership *m; /* internal */
    char node[OC_RING_TEXT_MAX];
    size_t node_len;
    bool down;          /* replication sees it as down, so gossip need not have declared it dead */
    bool more_replicas; /* there are others besides it and this node */
    /* On the membership thread, unless the ring knows the node as alive. The ring keeps the node if
     * this fails with another code than OC_E_NOT_FOUND, which then comes with `text`. */
    int (*forget_replica)(struct oc_membership_ask *ask);
    /* The answer: 0, OC_E_NOT_FOUND, OC_E_PRECONDITION (it is alive, or this node itself) or
     * OC_E_UNAVAILABLE, and why. */
    int result;
    char text[512];
    void (*done)(struct oc_membership_ask *ask); /* on the membership thread, always */
};
void oc_membership_forget(struct oc_membership *m, struct oc_membership_ask *ask);

enum oc_lifecycle_phase oc_membership_phase(const struct oc_membership *m);
/* Others are expected (seeds, entries in the ring), and none is there. */
bool oc_membership_isolated(const struct oc_membership *m);
void oc_membership_stats(struct oc_membership *m, struct oc_membership_stats *ret);

/* ---- the files in the directory coordinator (gossip_tokens.c) ---- */
/* Its tokens, ascending, at most OC_MEMBERSHIP_TOKENS_MAX; *ret_count 0 when there is none.
 * OC_E_INVALID or what the disk said when it is there and cannot be used. */
int oc_tokens_load(struct oc_disk *disk, uint32_t *dst, uint32_t *ret_count, struct oc_error *err);
/* Whole and durable, or as it was before. */
int oc_tokens_save(struct oc_disk *disk, const uint32_t *tokens, uint32_t count,
                   struct oc_error *err);

/* The file "identity". *ret points into *text, which the caller frees; all 0 when there is none. */
int oc_identity_load(struct oc_disk *disk, struct oc_buf *text, struct oc_identity *ret,
                     struct oc_error *err);
int oc_identity_save(struct oc_disk *disk, const struct oc_identity *id, struct oc_error *err);

/* What a node remembers of itself, in the file "presence" beside the tokens. */
struct oc_presence {
    int64_t last_active_s; /* wall clock; it was ACTIVE then, or left */
    uint64_t stale_before; /* values up to this version are from before an absence */
    bool others;           /* it is not, or was not always, the only node */
};
/* All 0 when there is none. */
int oc_presence_load(struct oc_disk *disk, struct oc_presence *ret, bool *ret_there,
                     struct oc_error *err);
int oc_presence_save(struct oc_disk *disk, const struct oc_presence *p, struct oc_error *err);
/* Durably; fine when there is none. */
int oc_presence_remove(struct oc_disk *disk);

#endif
