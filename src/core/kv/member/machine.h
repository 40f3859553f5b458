/* Leased membership as a state machine: events and the time go in, etcd requests come out. It has
 * at most one request and one Watch open. README.md describes the protocol. */
#ifndef OC_CORE_KV_MEMBER_MACHINE_H
#define OC_CORE_KV_MEMBER_MACHINE_H

#include "base/mem.h"
#include "base/rng.h"
#include "core/kv/member/departed.h"
#include "core/kv/member/drop_keys.h"
#include "core/kv/member/etcd_ops.h"
#include "core/kv/member/listed.h"
#include "core/kv/member/record.h"
#include "core/kv/member/view.h"

#define OC_KV_TTL_MIN_S 2u /* etcd's own minimum with its default election timeout */
#define OC_KV_TTL_MAX_S 3600u

struct oc_kv_membership_config {
    const char *cluster_name, *node_id;
    const char *endpoint; /* empty: nothing is sent before oc_kv_membership_set_endpoint */
    char key[OC_KV_KEY_DIGITS + 1];
    const char *const *catalog_nodes; /* distinct */
    size_t catalog_node_count;
    unsigned catalog_replicas; /* 0 is 1, or 2 with an automatic placement */
    bool automatic_placement;  /* etcd's is accepted, and catalog_nodes may be empty */
    bool awaits_node_id;       /* for any holder and any time, instead of failing */
    unsigned ttl_s;
    uint16_t http_port;
    struct oc_rng rng; /* for incarnations, lease ids and jitter */
};

/* Named after the request that is open or due. Keep-alives and the revocation of an old lease are
 * sent between these requests. */
enum oc_kv_membership_phase {
    OC_KV_PHASE_READ,       /* the format, the placement, our epoch and our member key */
    OC_KV_PHASE_GRANT,      /* a lease */
    OC_KV_PHASE_ANNOUNCE,   /* our key under pending/, while our node id is taken */
    OC_KV_PHASE_CLAIM,      /* our member key, if nothing has changed since READ */
    OC_KV_PHASE_SNAPSHOT,   /* registered; the next page of members */
    OC_KV_PHASE_OPEN_WATCH, /* the view is complete; etcd has not confirmed the Watch */
    OC_KV_PHASE_WATCH,      /* the only phase that admits */
    OC_KV_PHASE_FENCED,     /* the first registration has failed */
    OC_KV_PHASE_AWAY,       /* it says goodbye, and waits for oc_kv_membership_return */
    OC_KV_PHASE_STOPPING,
    OC_KV_PHASE_STOPPED,
};

/* Why a registration ended. */
enum oc_kv_fence {
    OC_KV_FENCE_STALLED,       /* no acknowledgement for half of the TTL */
    OC_KV_FENCE_LEASE_LOST,    /* expired or revoked */
    OC_KV_FENCE_KEY_CHANGED,   /* our member key */
    OC_KV_FENCE_ETCD_REPLACED, /* another cluster id */
    OC_KV_FENCE_CONFIGURATION, /* the placement or the format */
    OC_KV_FENCE_COUNT,
};

struct oc_kv_membership_stats {
    uint64_t registrations, keep_alives, snapshots, compactions, overflows;
    uint64_t malformed_records, unsupported_records;
    uint64_t fences[OC_KV_FENCE_COUNT];
};

enum oc_kv_membership_event {
    OC_KV_MEMBERSHIP_TIMER, /* also the first event */
    OC_KV_MEMBERSHIP_REPLY, /* to the open request, exactly once, unless it was cancelled */
    OC_KV_MEMBERSHIP_WATCH, /* from the open Watch */
    OC_KV_MEMBERSHIP_STOP,
    OC_KV_MEMBERSHIP_LEAVE, /* only while oc_kv_membership_is_awaited */
};

/* To be carried out in this order. */
struct oc_kv_membership_effects {
    bool cancel_request, cancel_watch;
    bool send;
    struct oc_etcd_request request; /* valid until the next step */
    uint64_t wake_ns;               /* when the next TIMER is due; UINT64_MAX: never */
    bool registered;                /* `self` is a new incarnation */
    bool changed; /* the view, `self`, the placement, the drops or the admission */
    bool failed;  /* the first registration is impossible; see `notice` */
    bool stopped;
    struct oc_error notice; /* if its code is not 0: something that the operator should know */
};

/* The keys that a registration reads, in etcd's order. */
enum oc_kv_membership_key {
    OC_KV_KEY_EPOCH,
    OC_KV_KEY_FORMAT,
    OC_KV_KEY_MEMBER,
    OC_KV_KEY_PLACEMENT,
    OC_KV_KEY_COUNT,
};

/* The requests of a member that belong to no phase. The results of writes come through the Watch.
 */
enum oc_kv_membership_errand {
    OC_KV_NO_ERRAND,
    OC_KV_WRITES_PLACEMENT,
    OC_KV_WRITES_DRAIN,
    OC_KV_WRITES_DROPS,
    OC_KV_WRITES_GOODBYE,
    OC_KV_READS_LISTED,
};

/* Callers may read the first group of fields. */
struct oc_kv_membership {
    enum oc_kv_membership_phase phase;
    struct oc_kv_member self;      /* the current or last registration; epoch 0 before the first */
    struct oc_kv_member_view view; /* the last complete one */
    struct oc_kv_placement_record placement; /* from the flags until etcd has a newer one */
    struct oc_kv_membership_stats stats;
    struct oc_kv_listed_nodes listed;
    struct oc_kv_drop_keys drops;   /* as last seen */
    struct oc_kv_departed departed; /* its owner notes the calls and the reports */

    struct oc_kv_membership_config cfg;
    struct oc_kv_placement_record configured; /* the flags */
    char keys[OC_KV_KEY_COUNT][2 * OC_KV_NODE_ID_MAX + 32];
    struct oc_kv_value values[OC_KV_KEY_COUNT]; /* what CLAIM writes */
    int64_t revisions[OC_KV_KEY_COUNT];         /* what READ found; 0: absent */
    struct oc_kv_member candidate;              /* the registration that CLAIM attempts */
    uint64_t cluster_id;
    int64_t claim_revision;
    const char *problem;
    struct {
        uint64_t until_ns;  /* 0, or when we stop waiting for its lease to expire */
        uint64_t expiry_ns; /* by when its lease should have expired */
        bool is_registered; /* the last READ found its key */
        bool skips_parts; /* of the drops: the next READ only looks whether the head has changed */
        char problem[384];
    } predecessor; /* the process whose registration has our node id */
    /* Meanwhile, drops learn of us from a key under pending/. Each write of it is guarded by the
     * record of drops that we have read, and so confirms those. */
    struct {
        char prefix[OC_KV_NODE_ID_MAX + 32], key[OC_KV_NODE_ID_MAX + 64];
        struct oc_kv_value value;
        bool is_written, was_written;    /* on the present lease, and ever */
        int64_t revision, sent_revision; /* of the drops: in the last write, and in the open one */
    } pending;

    struct {
        bool open;
        enum oc_kv_membership_errand errand;
        enum oc_etcd_method method;
        int64_t lease;
        uint64_t sent_ns;
    } request;
    struct oc_kv_retry {
        uint64_t due_ns;
        unsigned failures;
    } work, keep_alive, listed_retry, write_retry; /* the last: of placements and drops */
    uint64_t deadline_ns; /* of OPEN_WATCH once it is sent, and of STOPPING; otherwise 0 */

    struct oc_kv_value proposal; /* a placement to write; empty: none */
    int64_t proposal_revision;   /* of the placement that it replaces */

    struct {
        char key[2 * OC_KV_NODE_ID_MAX + 32];
        bool wanted;
        struct oc_kv_retry retry;
    } drain;
    struct {
        char key[2 * OC_KV_NODE_ID_MAX + 32];
        bool is_due; /* once, before a stop or LEAVE revokes the lease */
    } goodbye;

    int64_t lease;           /* 0: none */
    int64_t old_lease;       /* to revoke before anything else; 0: none */
    uint64_t valid_until_ns; /* of `lease` */

    int64_t revision; /* of the snapshot; 0 before its first page */
    struct oc_kv_member_view staged;
    struct oc_buf cursor; /* the first key of the next page; empty for the first page */
    unsigned keys_seen;   /* in the snapshot, one bit for each oc_kv_membership_key */
};

/* OC_E_INVALID names the setting that cannot be used. */
int oc_kv_membership_init(struct oc_kv_membership *m, const struct oc_kv_membership_config *cfg,
                          struct oc_error *err);
void oc_kv_membership_done(struct oc_kv_membership *m);

/* `reply` is NULL for TIMER, STOP and LEAVE. `now_ns` is monotonic. */
void oc_kv_membership_step(struct oc_kv_membership *m, enum oc_kv_membership_event event,
                           const struct oc_etcd_reply *reply, uint64_t now_ns,
                           struct oc_kv_membership_effects *ret);

/* Makes the next step try once to replace `placement`, if that is still what etcd has. Success
 * shows as a change of `placement`. OC_E_UNAVAILABLE if we do not admit, OC_E_ABORTED if another
 * proposal is in progress. */
int oc_kv_membership_propose(struct oc_kv_membership *m,
                             const struct oc_kv_placement_record *record, struct oc_error *err);

/* Once, if the configuration had none. It must be valid. */
void oc_kv_membership_set_endpoint(struct oc_kv_membership *m, const char *endpoint);

/* Makes the next steps publish `drained` of our member, also after a new registration. */
void oc_kv_membership_set_drained(struct oc_kv_membership *m, bool drained);

/* Whether the others' drops wait for us now: we admit, or have our key under pending/. */
bool oc_kv_membership_is_awaited(const struct oc_kv_membership *m);
/* After LEAVE: makes the next steps register a new incarnation. */
void oc_kv_membership_return(struct oc_kv_membership *m);

/* Whether `drops` is up to date: we admit, or we poll while a predecessor's key remains. */
bool oc_kv_membership_follows_drops(const struct oc_kv_membership *m);
/* NULL while a write of the drops is in progress. Otherwise the caller may fill in this one. The
 * next step then tries it once, and it takes effect if etcd still has `drops`. */
struct oc_kv_drop_write *oc_kv_membership_write_drops(struct oc_kv_membership *m);

/* NULL if new remote work is allowed, otherwise a constant text. It does not rely on the timer. */
const char *oc_kv_membership_problem(const struct oc_kv_membership *m, uint64_t now_ns);

#endif
