/* A manager's part in one pool: it sends and answers the offers that core/kv/pooling/pooling.h
 * decides on. It belongs to the control loop. A zeroed pooler is off. */
#ifndef OC_KV_POOLING_POOLER_H
#define OC_KV_POOLING_POOLER_H

#include "core/kv/pooling/drain.h"
#include "core/kv/pooling/handoffs.h"
#include "core/kv/pooling/reserve.h"
#include "kv/pooling/wire.h"
#include "kv/transfer/discovery.h"

#define OC_KV_DRAIN_S_MAX     86400
#define OC_KV_POOLER_LATER_MS 100u /* for a few notices to become a batch */
#define OC_KV_OFFER_PEERS     8u   /* that get one offer */

/* In every state but the first, the manager takes no blocks from peers and promises none. */
enum oc_kv_drain_state {
    OC_KV_DRAIN_NONE,
    OC_KV_DRAIN_RUNNING,
    OC_KV_DRAIN_DONE,
    OC_KV_DRAIN_TIMED_OUT,
    OC_KV_DRAIN_NO_PEER,
};

/* What a drain is moving. A stop serves its engines in all passes but the last. */
enum oc_kv_pass {
    OC_KV_PASS_ALL, /* the only pass of an operator's drain */
    OC_KV_PASS_RECENT,
    OC_KV_PASS_OLDER,
    OC_KV_PASS_LAST, /* what the engines have held */
};

struct oc_kv_drain {
    enum oc_kv_drain_state state;
    enum oc_kv_pass pass;
    enum oc_kv_drain_state result; /* if this pass moves all that it may */
    uint64_t moved_bytes, duplicate_bytes, refused_bytes, refused_blocks;
    uint64_t deadline_ns, last_pass_ms; /* the first is of this pass */
    uint64_t etcd_deadline_ns;          /* until then it pauses while etcd is away */
    bool keeps_retentions;              /* set by a manager that may go on after this stop */
    struct oc_kv_drain_search search;
    struct oc_timer timer;
    void (*stopped)(void *arg);
    void *arg;
};

/* The offer that is being sent, and how far it has got. */
struct oc_kv_job {
    enum {
        OC_KV_JOB_NOTICE,
        OC_KV_JOB_RECHECK,
        OC_KV_JOB_MOVE,
        OC_KV_JOB_LOAN,    /* asks for lenders, and may then move new blocks to one */
        OC_KV_JOB_HANDOFF, /* moves a displaced one */
    } purpose;
    enum {
        OC_KV_JOB_NONE,
        OC_KV_REVOKING,
        OC_KV_PROBING,
        OC_KV_LOCATING,
        OC_KV_ASKING,
        OC_KV_YIELDING,  /* a move to a lender waits for the engines' transfers */
        OC_KV_MOVING,    /* the target is asked to read the next part */
        OC_KV_POLLING,   /* for the end of that read */
        OC_KV_RECALLING, /* the target is told that the handoff has ended */
    } stage;
    struct oc_kv_area *area; /* of a move */
    bool is_rest;            /* it moves more of the conversation that moved last */
    struct oc_kv_job_call {
        struct oc_kv_pooler *pooler;
        struct oc_kv_uuid peer;
        struct oc_kv_call *call; /* NULL once it has ended */
    } calls[OC_KV_OFFER_PEERS];
    size_t call_count, open_calls;
    bool busy, failed;                  /* one of these calls' peers is; one of the calls has */
    bool passed_stalled;                /* a peer was not called because it is stalled */
    bool has_busy_room, awaits_failing; /* see struct oc_kv_probes */
    struct oc_kv_bid bid;               /* the best, which is from `target` */
    struct oc_kv_uuid target;
    uint32_t coldest; /* the greatest of all bids */
    uint64_t placed_bytes;
    uint64_t deadline_ns; /* of a handoff, or for a move to a lender to yield */
    uint64_t start_ns;
    uint64_t move_ns; /* when the present part began */
};

struct oc_kv_pooler {
    const char *tenants[OC_KV_SHARES_MAX]; /* by share; set them before the start */
    const struct oc_kv_transfer *transfer; /* NULL: off */
    struct oc_kv_fetcher *fetcher;
    const struct oc_kv_source *source;
    struct oc_kv_retentions *retentions;
    struct oc_kv_pooling core;
    struct oc_kv_drain drain;

    struct oc_timer soon, later, watch, tick;
    struct oc_timer retry; /* for displaced handoffs */
    /* For the notices of inherited blocks, after a member has joined. */
    struct oc_timer joined;
    uint64_t joined_ms;
    size_t member_count;
    struct oc_kv_job job;
    struct oc_kv_offer offer;
    uint8_t handoff[OC_KV_RETENTION_NAME_MAX]; /* the name, if the offer is of one */
    size_t handoff_len;
    /* For the other holders of the offer's blocks. */
    struct oc_kv_discovery discovery;
    struct oc_kv_question question;
    struct oc_kv_offer_keys question_keys;
    struct oc_kv_uuid favourite; /* the peer that last had room */
    struct oc_kv_uuid lender;    /* that last took new blocks, which the catalog may not list yet */
    bool loans_first;            /* they take turns with notices */
    /* The block before those that moved last, and the peer that took those. */
    uint64_t chain_code;
    uint32_t chain_idle_since; /* a chain and its windows have the same age */
    struct oc_kv_uuid chain_peer;
    size_t next_member, next_share, notices; /* notices: in a row */
    uint64_t bytes_per_s, move_ns;           /* no move begins before move_ns */
    uint64_t contested_ns;                   /* until then its moves go in short parts */
    uint64_t busy_rounds;                    /* of probes, in a row */
    bool revoking;                           /* a peer may have `revocations` left */

    struct oc_list received; /* offers for which a fetch or a question is under way */
    size_t received_count, fetch_count;
};

static inline bool oc_kv_pooler_on(const struct oc_kv_pooler *p) {
    return p->transfer != NULL;
}

int oc_kv_pooler_start(struct oc_kv_pooler *p, const struct oc_kv_services *services,
                       const struct oc_kv_ssd_index *ssd, struct oc_kv_retentions *retentions,
                       uint64_t bytes_per_s, uint64_t wait_ms);
/* These five may be called while it is off. Stop it before the fetcher and the catalog. */
void oc_kv_pooler_stop(struct oc_kv_pooler *p);
void oc_kv_pooler_members_changed(struct oc_kv_pooler *p);
void oc_kv_pooler_flush(struct oc_kv_pooler *p); /* sends the notices that wait for a batch */
void oc_kv_pooler_update_metrics(const struct oc_kv_pooler *p);
bool oc_kv_pooler_busy(const struct oc_kv_pooler *p); /* an offer is under way or about to be */

extern const struct oc_method oc_kv_offer_method;

/* Hands the last copies to peers. It replaces an earlier drain. If `stopped` is not
 * NULL, the manager is stopping (see core/kv/pooling/drain.h), and that is called when it is time
 * to disconnect the engines. */
void oc_kv_drain_start(struct oc_kv_pooler *p, uint64_t timeout_ms, void (*stopped)(void *arg),
                       void *arg);
/* Starts a stop's last pass, after the engines have been disconnected. False if it needs none. */
bool oc_kv_drain_resume(struct oc_kv_pooler *p, void (*stopped)(void *arg), void *arg);
void oc_kv_drain_cancel(struct oc_kv_pooler *p);
uint64_t oc_kv_drain_left_bytes(const struct oc_kv_pooler *p);
const char *oc_kv_drain_state_name(enum oc_kv_drain_state state);

/* ---- for kv/pooling only ---- */

static inline uint64_t oc_kv_pooler_now(const struct oc_kv_pooler *p) {
    return oc_loop_now(p->transfer->loop).mono_ns;
}

/* Sets up the timers of the jobs. */
void oc_kv_pooler_init_jobs(struct oc_kv_pooler *p);
/* Ends the job, takes its blocks back, and looks for the next one. */
void oc_kv_pooler_interrupt(struct oc_kv_pooler *p);
/* As oc_kv_call_start. */
int oc_kv_offer_send(struct oc_kv_pooler *p, const struct oc_kv_offer *o,
                     Orbitkv__V1__OfferKind kind, const struct oc_kv_uuid *peer, oc_kv_reply_fn fn,
                     void *arg, struct oc_kv_call **ret);
bool oc_kv_pooler_engines_fetch(const struct oc_kv_pooler *p);
void oc_kv_pooler_drop_received(struct oc_kv_pooler *p);
void oc_kv_drain_init(struct oc_kv_pooler *p);
/* Whether it pauses for an outage of etcd. Call it after each round of probes. */
bool oc_kv_drain_awaits_etcd(struct oc_kv_pooler *p);
/* Whether it needs another round after the one that the job has just made. */
bool oc_kv_drain_probes_again(struct oc_kv_pooler *p, bool awaits_etcd);
/* The pass has nothing more to offer. */
void oc_kv_drain_end_pass(struct oc_kv_pooler *p);
void oc_kv_drain_end(struct oc_kv_pooler *p, enum oc_kv_drain_state state);

#endif
