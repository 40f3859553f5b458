/* Replication of the object cache: the member table, read leases, hints, the write protocol and the
 * background copies. docs/design/replication.md explains the protocol.
 *
 * The machine has no I/O of its own. It reaches the store and the journal through oc_replica_env,
 * and other nodes through one oc_replica_io for each thread. One thread, the replica thread, calls
 * oc_replica_tick; the other functions may be called from any thread, and take the lock themselves.
 *
 * Times named *_ns are of a monotonic clock that also runs while the machine is suspended. */
#ifndef OC_CORE_REPLICA_REPLICA_H
#define OC_CORE_REPLICA_REPLICA_H

#include "base/clock.h"
#include "base/err.h"
#include "base/list.h"
#include "core/replica/layout.h"
#include "core/replica/wire.h"

#define OC_REPLICA_TICK_MS      50u
#define OC_REPLICA_HELLO_MS     2000u       /* the driver's deadline for a hello */
#define OC_REPLICA_JOB_ASK_MS   2000u       /* ... for an ask of the replica thread */
#define OC_REPLICA_INLINE_MAX   (64u << 10) /* longer values are pushed from the store */
#define OC_REPLICA_MARKER_S     900u        /* lifetime of a marker */
#define OC_LEASE_DEFAULT_MAX_MS 3000u       /* at factor 1 */

struct oc_replica;

/* An entry of the local store, markers included. */
struct oc_copy {
    uint64_t stamp, seq, len;
    uint32_t expires_at_s;
    enum oc_copy_kind kind;
    uint8_t reads; /* recent ones, 0 to 3 */
};

typedef void oc_copy_fn(void *arg, struct oc_span key, const struct oc_copy *copy);

/* As oc_objects_room and oc_objects_favored_bytes of the store. */
struct oc_store_space {
    uint64_t free_bytes, favored_bytes;
};

enum oc_journal_mode {
    OC_JOURNAL_APPEND,
    OC_JOURNAL_REPLACE,
};

/* Callable from every thread, also under the lock. */
struct oc_replica_env {
    void *ctx;
    uint64_t (*now_ns)(void *ctx);
    uint64_t (*wall_ns)(void *ctx);
    void (*lock)(void *ctx);
    void (*unlock)(void *ctx);
    void (*wake)(void *ctx); /* call oc_replica_tick soon */
    /* Something for the log; `member` may be empty. */
    void (*event)(void *ctx, bool warning, const char *what, struct oc_span member);

    bool (*peek)(void *ctx, struct oc_span key, struct oc_copy *ret);
    uint64_t (*newest_seq)(void *ctx);
    uint32_t (*time_s)(void *ctx); /* the time that expiry compares with */
    bool (*has_evicted)(void *ctx);
    /* As oc_scan_new, oc_scan_next and oc_scan_free of the store. */
    void *(*scan_new)(void *ctx, struct oc_span prefix);
    bool (*scan_next)(void *scan, size_t budget, oc_copy_fn *each, void *arg);
    void (*scan_free)(void *scan);

    /* Appends to the journal, or replaces it as a whole. The bytes must survive a crash of the
     * process once this returns 0. */
    int (*journal)(void *ctx, struct oc_span bytes, enum oc_journal_mode mode);
    /* Counts a read of the key for eviction. */
    void (*touch)(void *ctx, struct oc_span key);
    /* As oc_objects_newest_put of the store. It must not wait. */
    uint64_t (*newest_put)(void *ctx);
    void (*raise_fence)(void *ctx, uint64_t fence); /* as oc_objects_raise_fence */
    struct oc_store_space (*space)(void *ctx);      /* NULL: the store has no limit */
};

/* One item for one member, and its reply. */
struct oc_ask {
    struct oc_replica_item item;
    struct oc_reply reply; /* OC_ANSWER_FAILED also when the member did not answer */
    void (*done)(struct oc_ask *ask);
    struct oc_ask *next; /* the driver's */

    /* While oc_replica_serve works on it: */
    struct oc_replica_io *io;
    unsigned ticket;
    /* The request to oc_replica_io.store: */
    struct oc_local_write {
        enum oc_copy_kind kind;
        uint32_t expires_at_s;
        uint16_t expiry_detail;
        uint64_t ignore_through, fence; /* as in struct oc_write of the store */
        uint64_t drop_seq; /* not 0: remove the entry with this sequence number instead */
        int code;          /* the result; a superseded write is a success */
        void (*done)(struct oc_ask *ask);
    } write;
};

struct oc_replica_timer {
    void (*fire)(struct oc_replica_timer *timer);
};

/* One thread's way to the world. Each callback comes once, on that thread. */
struct oc_replica_io {
    struct oc_replica *replica;
    struct oc_layout *layout; /* see oc_replica_layout */
    /* Has `to`, which is not this node, run oc_replica_serve. The item's bytes last until
     * ask->done, which must not run before this returns. */
    void (*ask)(struct oc_replica_io *io, const struct oc_layout_member *to, struct oc_ask *ask);
    /* The same without a reply. Copies the item, and may delay it by a few milliseconds. */
    void (*tell)(struct oc_replica_io *io, const struct oc_layout_member *to,
                 const struct oc_replica_item *item);
    /* Sends the local value of ask->item.key, with its own stamp and expiry and with the result of
     * oc_replica_push_header; `to` stores it between oc_replica_receive and oc_replica_received.
     * Sets ask->reply: DONE, also when there is no such value; FAILED with the status code.
     * ask->done may run at once. */
    void (*push)(struct oc_replica_io *io, const struct oc_layout_member *to, struct oc_ask *ask);
    /* Writes ask->item's key, value and stamp to the local store as ask->write says. Its `done` may
     * run at once. */
    void (*store)(struct oc_replica_io *io, struct oc_ask *ask);
    /* OC_E_EXHAUSTED: it will not fire. */
    int (*after)(struct oc_replica_io *io, struct oc_replica_timer *timer, uint64_t ms);
    /* Replica thread only, under the lock: `to` runs oc_replica_hello, and the outcome goes to
     * oc_replica_hello_done later. Copies the request. */
    int (*hello)(struct oc_replica_io *io, const struct oc_seat *to, struct oc_span request);
    /* Likewise, one at a time: replaces the vote file so that it survives a power loss. The outcome
     * goes to oc_replica_vote_saved later. Copies the bytes. */
    int (*save_vote)(struct oc_replica_io *io, struct oc_span bytes);
};

struct oc_replica_config {
    struct oc_span id, addr, zone;
    struct oc_span tokens; /* 32 bits each */
    uint32_t factor;
    uint64_t lease_ms;             /* 0: 3 s at factor 1, else 1 s */
    uint64_t heartbeat_timeout_ms; /* a member that is down for longer does not vote */
    uint64_t remove_after_ms;      /* ... is removed; 0: ten minutes */
    uint64_t replace_after_ms;     /* ... gives way to an earlier join; 0: the heartbeat timeout */
    uint64_t repair_interval_ms;   /* between comparisons of digests; 0: never */
    uint64_t bytes_per_second;     /* of background copies; 0: no limit */
    uint64_t hint_bytes;           /* memory for hints */
    bool keep_doubted;             /* serve entries that a member that is down may have outdated */
    bool unique_id;                /* every earlier process with this id has ended */
    /* What the node found at its start: */
    struct oc_span journal, vote;
    uint64_t newest_stamp;
    uint64_t wall_limit; /* as a stamp: no earlier run wrote at a later wall-clock time */
    bool vote_damaged;   /* a later vote than `vote` may have been saved */
    bool empty;          /* the store has no entries */
    bool lost_writes;    /* the store may have lost acknowledged writes */
};

/* Copies both. OC_E_EXHAUSTED. */
int oc_replica_new(const struct oc_replica_config *cfg, const struct oc_replica_env *env,
                   struct oc_replica **ret);
/* How many other members the table in this journal has. OC_E_EXHAUSTED. */
int oc_replica_count_members(struct oc_span journal);
/* Starts no more work. Callbacks that are due must still be delivered before oc_replica_free. */
void oc_replica_close(struct oc_replica *r);
void oc_replica_free(struct oc_replica *r);
/* Aborts unless the invariants of the state hold. For tests; no other thread may use `r`. */
void oc_replica_check(struct oc_replica *r);

/* ---- the replica thread ---- */

/* Every OC_REPLICA_TICK_MS and after `wake`, always with the same `io`. */
void oc_replica_tick(struct oc_replica_io *io);
/* After a failure, `response` says why in words. OC_E_UNIMPLEMENTED: the node does not replicate.
 */
void oc_replica_hello_done(struct oc_replica *r, uint64_t key, int code, struct oc_span response);
void oc_replica_vote_saved(struct oc_replica *r, int code);

/* ---- membership and operators ---- */

struct oc_contact {
    struct oc_span id, addr;
    bool waiting; /* it is JOINING, and so serves nothing; else ACTIVE */
};
/* The other nodes of the gossip ring. Call it before the first tick, and on every change. */
void oc_replica_set_contacts(struct oc_replica *r, const struct oc_contact *contacts, size_t count);
enum oc_seeds {
    OC_SEEDS_MISSING,
    OC_SEEDS_FOUND,   /* each has answered at some time */
    OC_SEEDS_NONE,    /* this node has none */
    OC_SEEDS_RUNNING, /* each is among the contacts now, so none is a node that has gone */
    OC_SEEDS_DEAD,    /* each was found, but gossip has declared one dead */
};
/* It matters until there is a table, and while this node refuses requests. */
void oc_replica_set_seeds(struct oc_replica *r, enum oc_seeds seeds);
#define OC_REPLICA_REASON_MAX 512u
/* Whether this node refuses requests because it is out of touch with its cluster. The reason needs
 * no JSON escapes. */
bool oc_replica_refuses(struct oc_replica *r, char ret_reason[OC_REPLICA_REASON_MAX]);
void oc_replica_move(struct oc_replica *r, struct oc_span addr, struct oc_span tokens);
/* Has the majority remove a member that is down. OC_E_NOT_FOUND; OC_E_PRECONDITION while it is up;
 * OC_E_UNAVAILABLE if this node does not serve. */
int oc_replica_forget(struct oc_replica *r, struct oc_span id);
/* Makes this node serve without a majority, and removes the members that it does not reach.
 * With `keep_values`, no node drops the values that those may have overwritten.
 * OC_E_PRECONDITION unless it refuses requests for that reason, or has no table; OC_E_EXHAUSTED. */
int oc_replica_recover(struct oc_replica *r, bool keep_values);
/* What that would remove and drop, in words. Empty if it would fail. */
void oc_replica_explain_recovery(struct oc_replica *r, char ret[OC_REPLICA_REASON_MAX]);
/* The operator knows that this member, which is down, has taken no write that this node missed. So
 * the values that were hidden for it are served again, and outlast its removal. OC_E_NOT_FOUND;
 * OC_E_PRECONDITION if it is up or has announced such writes; OC_E_UNAVAILABLE: try again. */
int oc_replica_keep_values(struct oc_replica *r, struct oc_span id);
/* Moves everything to other members; then the role is REMOVED. OC_E_PRECONDITION without any. */
int oc_replica_drain(struct oc_replica *r);
/* Hands keys and hints over for at most `timeout_ms`; then the status says `stopped`. The node
 * still forwards requests afterwards. */
void oc_replica_stop(struct oc_replica *r, uint64_t timeout_ms);
/* While the store cannot write, other members serve this node's keys. */
void oc_replica_set_writable(struct oc_replica *r, bool writable);
/* The store is filling up. From now on the other members tell this node which keys are read. */
void oc_replica_expect_eviction(struct oc_replica *r);

struct oc_replica_status {
    bool ready;       /* it has the leases and the hints of all members that are up */
    bool stopped;     /* stopped or drained, and all members that are up know it */
    bool refilling;   /* it lacks copies that members which are up can send */
    bool aside;       /* it is passed over because it held up writes */
    bool withdrawn;   /* it refuses requests, and must show that as JOINING in the gossip ring */
    bool saved;       /* the journal has the held ranges, and so any reset */
    uint64_t cluster; /* its id; 0 while this node would join any cluster */
    enum oc_role role;
    enum oc_presence_state presence;
    uint64_t hints, hint_bytes, pending_writes;
    bool copying;
    uint64_t pass_scanned; /* about how many entries the current pass has dealt with */
    /* Counters: */
    uint64_t hints_recorded, hints_delivered, hint_overflows, journal_failures;
    uint64_t keys_offered, values_pushed, bytes_pushed, leftovers_dropped;
    uint64_t repairs, completed_writes, hellos, view_changes, rejoins;
    uint64_t resets, range_drops, values_lent, times_aside;
};
void oc_replica_status(struct oc_replica *r, struct oc_replica_status *ret);
struct oc_member_status {
    uint64_t hints;         /* that wait for it */
    uint64_t flags;         /* enum oc_hello_flags, as it last announced them in the current view */
    uint64_t removal_in_ms; /* if it stays down */
    bool suspect;           /* it has missed a hello */
    bool owes;              /* it has announced writes that this node missed */
};
struct oc_member_status oc_replica_member_status(struct oc_replica *r, uint64_t key);
/* A reference to the current layout; NULL until this node has a table. */
struct oc_layout *oc_replica_layout_ref(struct oc_replica *r);

/* ---- requests of other nodes ---- */

/* OC_E_INVALID; OC_E_PRECONDITION when it is meant for another node; OC_E_EXHAUSTED. */
int oc_replica_hello(struct oc_replica *r, struct oc_span request, struct oc_buf *response);
/* Sets ask->reply and calls ask->done, perhaps at once. */
void oc_replica_serve(struct oc_replica_io *io, struct oc_ask *ask);

struct oc_push_header {
    uint64_t sent_at; /* the sender's clock before it looked the value up */
    bool pending;     /* the write is not known to be committed */
};
struct oc_push_header oc_replica_push_header(struct oc_replica *r, struct oc_span key,
                                             uint64_t stamp);
/* Whether a push that arrives now is recent enough. */
bool oc_replica_push_is_recent(struct oc_replica *r, const struct oc_push_header *header);
/* A pushed value is complete. 0: store it with *ret_ignore_through and *ret_fence, then call
 * oc_replica_received with *ret_ticket. OC_E_EXISTS: discard it and report success.
 * OC_E_UNAVAILABLE: refuse it. */
int oc_replica_receive(struct oc_replica_io *io, struct oc_span key, uint64_t stamp,
                       const struct oc_push_header *header, uint64_t *ret_ignore_through,
                       uint64_t *ret_fence, unsigned *ret_ticket);
void oc_replica_received(struct oc_replica *r, unsigned ticket);

/* ---- requests of clients ---- */

/* The current layout, or NULL. `io` keeps the reference until the next call that gets `io`. */
struct oc_layout *oc_replica_layout(struct oc_replica_io *io);

enum oc_way {
    OC_WAY_HERE,
    OC_WAY_FORWARD,  /* to plan.primary */
    OC_WAY_WAIT,     /* ask again shortly */
    OC_WAY_REFUSE,   /* with the layout's `refusal` */
    OC_WAY_FALLBACK, /* by the gossip ring, without replication */
};

struct oc_key_route {
    struct oc_plan plan; /* indexes io->layout */
    uint64_t generation;
    uint64_t since;         /* HERE: local entries up to this sequence number count as absent */
    uint64_t trusted_after; /* HERE: from oc_layout_trusted_after */
};
enum oc_way oc_replica_route(struct oc_replica_io *io, struct oc_span key, bool write,
                             struct oc_key_route *ret);
/* For a write that the member `from` has forwarded by the table of this epoch; call it after each
 * routing. 0: go on. OC_AGAIN: we lack that table, so wait. OC_E_ABORTED: one of us has been put
 * out since, so it has told its client of a failure, and the key may have been written again. */
int oc_replica_check_forwarded(struct oc_replica *r, uint64_t from, uint64_t epoch);
/* Whether a write that another member sent at this reading of the clock has taken over half a lease
 * to arrive, and the key has been written since. */
bool oc_replica_is_overtaken(struct oc_replica_io *io, struct oc_span key, uint64_t sent_at);
uint64_t oc_replica_clock(struct oc_replica *r);
uint64_t oc_replica_key(const struct oc_replica *r); /* this node's seat key */
/* Whether the layout is still this one, and this node has its read leases. */
bool oc_replica_is_current(struct oc_replica *r, uint64_t generation);
/* For operations on all keys: HERE, WAIT, REFUSE or FALLBACK. */
enum oc_way oc_replica_route_all(struct oc_replica_io *io);

enum oc_verdict {
    OC_READ_SERVE,
    OC_READ_MISS,
    OC_READ_RETRY,    /* route it again */
    OC_READ_ARRIVING, /* the value is on its way here: route it again, or miss */
};
/* Call it after the local lookup; `stamp` is 0 if that found nothing. If *ret_hold is not 0, the
 * answer must wait for oc_replica_check_hold. */
enum oc_verdict oc_replica_check_read(struct oc_replica_io *io, const struct oc_key_route *route,
                                      struct oc_span key, uint64_t stamp, uint64_t seq,
                                      uint64_t *ret_hold);
/* SERVE: the write is committed. ARRIVING: ask again. RETRY: another primary may have decided a
 * condition without this write, so it must not be seen. `generation` is the route's. */
enum oc_verdict oc_replica_check_hold(struct oc_replica *r, uint64_t generation, struct oc_span key,
                                      uint64_t stamp);
/* For a list, after the lookup: call it with a `stamp` of 0, and then with its last result, until
 * that is 0. Then every write under `prefix` that the lookup may have seen is committed. */
uint64_t oc_replica_prefix_hold(struct oc_replica *r, struct oc_span prefix, uint64_t stamp);

/* A request that waits for values from other owners. The caller initializes both members. */
struct oc_fetch_wait {
    struct oc_list fetches;
    void (*done)(struct oc_fetch_wait *wait); /* after the last fetch; never at once */
};
/* After a miss: has another owner send its copy to the local store, if there is one. False: there
 * is nobody to ask, or no need. Copies the key; `wait` may be NULL. */
bool oc_replica_fetch(struct oc_replica_io *io, struct oc_span key, struct oc_fetch_wait *wait);
/* The fetches go on, but `done` is not called. */
void oc_fetch_wait_cancel(struct oc_fetch_wait *wait);
/* After a hit: lets the other owners know, so that they keep their copies. */
void oc_replica_note_use(struct oc_replica_io *io, const struct oc_key_route *route,
                         struct oc_span key);

/* A write at its primary: route it, oc_replica_begin, store it locally with the stamp and with
 * `since` as ignore_through, then oc_replica_replicate or, on failure, oc_replica_abandon. */
struct oc_replica_write {
    struct oc_replica_item item; /* the caller sets key, kind, expiry and value */
    bool push;                   /* the value is not in `item`: send it from the store */
    bool conditional;            /* it depends on the key's entry */
    uint64_t timeout_ms;         /* 0: the default */
    void (*done)(struct oc_replica_write *w, int code); /* may run at once */
    uint64_t deleted;                                   /* by a purge */

    /* The machine's: */
    struct oc_replica_io *io;
    struct oc_layout *layout;
    struct oc_plan plan;
    struct oc_write_target *targets;
    uint64_t *skipped;
    uint64_t generation, deadline_ns, wait_ms;
    uint64_t sent_view; /* see struct oc_open_writes */
    uint64_t after_seq; /* doubts about entries up to here are older than this write */
    uint32_t count, skipped_count, waiting, rounds;
    uint64_t since; /* of the key's range when the write began */
    unsigned ticket;
    uint32_t weight; /* of the write to our store, from oc_pace_begin; or 0 */
    bool tracked;
    enum { OC_WRITE_COPY, OC_WRITE_AT_PRIMARY, OC_WRITE_ELSEWHERE } origin;
    bool unordered; /* a member that was down and doubted may have earlier writes with later stamps
                     */
    bool contested; /* a party has another write instead, and one of the two is conditional */
    bool rivalled;  /* ... and that is a later, conditional one of another primary */
    struct oc_replica_timer timer;
};

/* Sets w->item.stamp. OC_E_EXHAUSTED: too many writes are pending. OC_AGAIN, only if it is
 * conditional: route it again. */
int oc_replica_begin(struct oc_replica_io *io, const struct oc_key_route *route,
                     struct oc_replica_write *w);
/* Ends with 0 once no node can return anything older. OC_E_ABORTED: it may take effect, but another
 * primary may have decided a condition without it, or made a write that its condition missed. */
void oc_replica_replicate(struct oc_replica_write *w);
void oc_replica_abandon(struct oc_replica_write *w);
/* The same for a write that is certain not to be in the store. */
void oc_replica_withdraw(struct oc_replica_write *w);
/* Deletes every key with the prefix w->item.key on all members. */
void oc_replica_purge(struct oc_replica_io *io, struct oc_replica_write *w);

#endif
