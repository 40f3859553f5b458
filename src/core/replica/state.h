/* The state that the files of core/replica share. Unless a comment says otherwise, fields are read
 * and changed, and functions are called, with the lock held. */
#ifndef OC_CORE_REPLICA_STATE_H
#define OC_CORE_REPLICA_STATE_H

#include "base/list.h"
#include "base/map.h"
#include "core/index/index.h"
#include "core/replica/replica.h"

#define OC_PEERS_MAX       4096u /* rows, removed members included, and contacts */
#define OC_PENDING_BUCKETS 16384u
#define OC_CLAIMS          4096u
#define OC_PURGE_KEEP_NS   (60 * OC_NS_PER_S)
#define OC_DIGEST_BUCKETS  4096u
#define OC_WRITE_TIME      (UINT64_C(10000000) << 8) /* the longest, in the unit of stamps */
/* A copy that took longer is refused: the store's guard against late copies lasts 60 s. */
#define OC_COPY_AGE_MAX_US UINT64_C(30000000)

enum oc_liveness { OC_PEER_UNKNOWN_YET, OC_PEER_UP, OC_PEER_DOWN };

/* Whether a member could know of our writes. */
enum oc_former {
    OC_FORMER_NONE,
    OC_FORMER_WITNESS,
    OC_FORMER_UNLOGGED,
    OC_FORMER_REMOVED, /* and marked UNLOGGED */
};

/* A member, or a node of the gossip ring that has no row yet (row.birth is 0). */
struct oc_fellow {
    struct oc_seat *seat;
    struct oc_row row; /* its spans point into `seat` */
    uint64_t changed;  /* the value of oc_replica.changes when the row last changed */
    bool in_ring;
    struct oc_seat *moved_to; /* where the ring says that it is, until it answers; or NULL */
    bool legacy;              /* it does not replicate */
    bool served_alone;        /* it became READY since the held ranges were computed */

    enum oc_liveness liveness;
    uint64_t session;                 /* the clock when it last came up */
    uint64_t silent_ns, disagreed_ns; /* time that we ran without an answer; without agreement */
    uint64_t cut_off_ns;              /* ... while it said that it cannot reach us */
    uint64_t down_ns;                 /* ... and without the member being up */
    bool disagrees, failed, timed_out;
    bool missed;  /* it has been down since it last gave us a lease */
    bool recheck; /* it was down before we were paused, and may be up now */

    /* Our hellos: */
    bool asking;
    uint64_t asked_ns, asked_view, asked_changes, next_hello_ns;
    uint64_t acked_changes; /* it has all rows up to here */
    uint64_t lease_ends_ns; /* the lease that it gave us, in the current view */
    bool may_owe;           /* since its last lease it may have recorded hints for us */
    uint64_t doubt_seq;
    uint64_t forgotten_birth; /* of the row that we dropped when we changed sides */
    bool stranger;            /* its row is new in this run, and it has never been up */
    bool early;            /* it was an owner when we first heard of it, before split.suspected */
    enum oc_former former; /* when we last changed sides as an owner */

    /* Its last word: */
    uint64_t run, heard_clock, heard_view, heard_session, flags;
    uint64_t heard_until_ns; /* until then it counts as recent, even if the member is not up */
    uint64_t grant_ends_ns, grant_view; /* the lease that we gave it */

    struct oc_side side;
    uint64_t apart_ns; /* for how long we have heard it although it is down */

    struct {
        uint64_t seen;        /* the greatest progress that it has shown; 0: unknown */
        uint64_t unconfirmed; /* our own at a start, until it has told what it saw; then 0 */
        uint64_t reset_at;    /* of its last reset that we have acted on */
        bool was_reset;       /* since the held ranges were computed */
    } progress;
    struct oc_pace {
        uint64_t best_rtt_ns; /* of a hello; 0: none was answered */
        uint64_t waited_ns,
            busy_ns;               /* in this window: summed over writes; with any write waiting */
        bool greeted;              /* it has answered a hello in this window */
        uint64_t latency_ns, rate; /* of the last window */
        uint64_t peak_rate;
        unsigned score;
    } pace;

    /* Our hints for it: */
    struct oc_index *hints; /* NULL: none */
    uint64_t hint_count, hint_bytes;
    uint64_t owed_at; /* the clock when the last one was recorded */
    uint64_t told_at; /* it knows of all that were recorded before this */
};

struct oc_purge {
    struct oc_list link;
    uint64_t stamp, deleted;
    uint64_t done_ns; /* 0: not done */
    size_t len;
    uint8_t prefix[];
};

struct oc_jobs;

struct oc_replica {
    /* Constant: */
    struct oc_replica_env env;
    struct oc_replica_config cfg; /* without its spans */
    uint64_t key;                 /* of our seat */

    /* Without the lock: */
    _Atomic uint64_t generation;      /* of `layout` */
    _Atomic uint64_t fresh_ns;        /* until then we hold the leases of all members that are up */
    _Atomic uint64_t barrier_ns;      /* until then a member may serve reads in an older view */
    _Atomic uint64_t offset_us;       /* of the clock from monotonic time */
    _Atomic uint64_t last_us;         /* of the last stamp */
    _Atomic uint64_t held_generation; /* of the last layout that changed the held ranges */
    _Atomic bool leftovers;           /* the store may have entries that are not valid */
    _Atomic uint64_t dirty_stamp, dirty_generation; /* when all entries last became invalid */
    _Atomic uint64_t overflow_stamp; /* when a member last dropped its hints for us */
    _Atomic bool closed;
    _Atomic unsigned coordinating;      /* writes and purges in their rounds */
    _Atomic uint64_t recover_from;      /* stamps from here on are in doubt after a crash; or 0 */
    _Atomic unsigned phase, storing[2]; /* stamped writes on their way to the store */
    _Atomic uint32_t pending_total, pending_in[OC_PENDING_BUCKETS];

    struct oc_fellow **fellows; /* by seat key; each lives as long as it has a row or a hello out */
    uint32_t fellow_count;
    struct oc_fellow *self;
    uint64_t factor, factor_epoch, view, changes, run;
    struct oc_layout *layout;
    struct oc_held_range *loaded_held; /* until there is a layout */
    uint32_t loaded_count;
    uint64_t distrust_seq;  /* entries up to here are invalid, in every range */
    uint64_t forgotten_ns;  /* until then oc_has_changed_sides */
    uint64_t usurper_birth; /* above our own: the members take another process for this node */
    bool layout_due;        /* liveness or a row changed */
    bool fold_doubts;       /* a member that we doubt was removed */
    bool tentative;         /* some held range may be */
    bool drop_tentative;    /* a member has reported a lapse */
    bool has_ticked;        /* so it knows its contacts */
    bool unwritable, fallback;
    bool drain_due;              /* it begins once this node has joined */
    bool incomplete;             /* FILLING is due or under way */
    enum oc_item_op leftover_op; /* how leftovers are offered before they go; 0: they are not */
    uint64_t ticked_ns, stop_by_ns, reasserted_ns;
    uint64_t copied_generation; /* the layout for which the copy pass is complete */
    enum { OC_HAND_DUE, OC_HAND_DONE, OC_HAND_FAILED } hand; /* of our hints, at a stop */
    uint64_t hello_flags; /* COPIED and QUIET, as last announced */

    struct oc_map pending;       /* pending.c */
    struct oc_list pending_list; /* oldest first */
    uint64_t pending_bytes;
    uint64_t started_stamp; /* the store's newest at the start */

    struct {
        _Atomic bool open; /* writes go to oc_split_note; read without the lock */
        bool logging;      /* a row is marked LOGGED */
        bool spoiled;      /* the log lacks a write */
        bool suspected;    /* in this run a member has timed out, or was removed without a drain */
        bool replayed;     /* since the last reunion, or since this node began to join again */
        bool disputed;     /* the log is to be replayed, and again until all members are up */
        bool no_owner;     /* no owner is up, so joining members serve */
        uint64_t ownerless_stamp; /* of the last write meanwhile; 0 once an owner and all others are
                                     back */
        bool lapse_due;           /* it is to be counted in our row, from next_lapse_ns on */
        uint64_t next_lapse_ns;
        uint32_t unlogged; /* members that are marked UNLOGGED */
        struct oc_index *log;
        uint64_t count, bytes, turnover; /* turnover: bytes, with replaced entries */
    } split;
    uint64_t apart_stamp; /* of our last write during a split that the log does not have */
    uint8_t hint[OC_INDEX_KEY_MAX]; /* for oc_hint_make */

    struct oc_list purges;
    uint32_t purge_count;
    uint64_t purged_stamp;                        /* the greatest of any purge */
    uint64_t forgotten_stamp, forgotten_until_ns; /* of purges that left the list early */

    /* Keys that we have just asked one sender for, so that a second one waits. */
    struct oc_claim {
        uint64_t from, ends_ns;
    } claims[OC_CLAIMS];

    struct { /* what a member sent, until the comparison is over */
        uint64_t *sums;
        uint64_t from, cutoff;
    } digest;

    uint64_t journal_bytes, journal_base; /* now, and when it was last replaced */
    bool journal_broken;
    uint64_t settled, settled_seq, settled_ns;
    unsigned settled_due;

    struct {
        _Atomic uint64_t own; /* without the lock */
        uint64_t at_start, reset_at;
    } progress;
    struct {
        uint64_t window_ns;         /* how much of it has passed */
        uint64_t until_ns, rest_ns; /* when the last time aside ends, and its length */
        bool aside;
    } pace;
    struct oc_heat *heat;
    struct oc_list loans; /* fetch.c */
    _Atomic uint64_t fetch_bytes;
    bool shut_out; /* it is alone, and hears a larger side that serves without it */
    bool zone_warned;

    struct oc_replica_status stats;
    struct oc_jobs *jobs; /* the replica thread's; no lock */
};

/* ---- without the lock ---- */

static inline void oc_replica_lock(struct oc_replica *r) {
    r->env.lock(r->env.ctx);
}
static inline void oc_replica_unlock(struct oc_replica *r) {
    r->env.unlock(r->env.ctx);
}
static inline uint64_t oc_replica_now_ns(struct oc_replica *r) {
    return r->env.now_ns(r->env.ctx);
}
static inline bool oc_replica_is_fresh(struct oc_replica *r) {
    return oc_replica_now_ns(r) < atomic_load(&r->fresh_ns);
}
static inline uint64_t oc_greater(uint64_t a, uint64_t b) {
    return a > b ? a : b;
}
static inline uint64_t oc_lesser(uint64_t a, uint64_t b) {
    return a < b ? a : b;
}

/* Returns by how much the value rose. */
static inline uint64_t oc_raise_to(_Atomic uint64_t *value, uint64_t least) {
    uint64_t was = atomic_load_explicit(value, memory_order_relaxed);

    while (was < least && !atomic_compare_exchange_weak(value, &was, least)) {
    }
    return was < least ? least - was : 0;
}

/* Whether `later` is a conditional write of another primary, which may not have seen `stamp`. */
static inline bool oc_is_rival(uint64_t later, uint64_t stamp) {
    return later > stamp && (later & OC_STAMP_CONDITIONAL) != 0 &&
           (later ^ stamp) % OC_STAMP_CONDITIONAL != 0;
}

/* clock.c. A reading is a stamp with a low byte of 0, and greater than all before it. */
uint64_t oc_clock_read(struct oc_replica *r);
uint64_t oc_clock_peek(struct oc_replica *r); /* may repeat */
/* Later readings are greater than `stamp`. Returns how far the clock moved, in microseconds. */
uint64_t oc_clock_see(struct oc_replica *r, uint64_t stamp);

/* serve.c: brackets a stamped write to the store, so that a purge can wait for it.
 * `generation` is of the layout that admitted it. */
unsigned oc_storing_begin(struct oc_replica *r, uint64_t generation);
/* Remembers a purge that the last run has finished. */
void oc_purge_restore(struct oc_replica *r, struct oc_span prefix, uint64_t stamp);
/* With the lock: whether a recent purge deletes this write. */
bool oc_is_purged(const struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* As oc_replica_serve, for a write that the local store has already. */
void oc_serve_stored_write(struct oc_replica_io *io, struct oc_ask *ask);
/* Asks `member` of `l`, which may be this node. */
void oc_ask_member(struct oc_replica_io *io, const struct oc_layout *l, uint32_t member,
                   struct oc_ask *ask);

/* write.c: replicates the local entry of w->item.key, whose coordinator has not committed it. */
void oc_write_complete(struct oc_replica_io *io, struct oc_replica_write *w);

/* fetch.c: serves FETCH and AWAIT. */
void oc_fetch_serve(struct oc_ask *ask, const struct oc_layout *l);

/* heat.c. Free the result with free(). */
struct oc_heat *oc_heat_new(void);
void oc_heat_tick(struct oc_heat *heat, uint64_t now_ns);
void oc_heat_serve(struct oc_replica_io *io, const struct oc_item *item);

/* pace.c: brackets a call of a write to another member. The result is for oc_pace_end. */
uint32_t oc_pace_begin(struct oc_seat *to, uint64_t bytes);
void oc_pace_end(struct oc_seat *to, uint32_t weight, bool failed);

/* The store or the journal has something with this stamp. */
static inline void oc_progress_advance(struct oc_replica *r, uint64_t stamp) {
    (void)oc_raise_to(&r->progress.own, stamp); /* by how much does not matter */
}

/* jobs.c */
struct oc_jobs *oc_jobs_new(void);
void oc_jobs_run(struct oc_replica_io *io);
void oc_jobs_free(struct oc_jobs *jobs);

/* ---- table.c ---- */

static inline bool oc_is_member(const struct oc_fellow *f) {
    return f->row.birth != 0 && f->row.role != OC_ROLE_REMOVED;
}
static inline bool oc_was_drained(const struct oc_row *row) {
    return row->role == OC_ROLE_REMOVED && row->split == OC_SPLIT_NONE;
}
/* It takes no more calls, but finishes the requests that it has. */
static inline bool oc_has_left(const struct oc_fellow *f) {
    return f->row.presence == OC_PRESENCE_STOPPED || oc_was_drained(&f->row);
}
static inline bool oc_is_up(const struct oc_fellow *f) {
    return oc_is_member(f) && f->liveness == OC_PEER_UP && f->row.presence != OC_PRESENCE_STOPPED;
}
/* Whether it has lately said that it has hints for us. It need not be up: it comes up only when we
 * agree on the view, so our row must not change back and forth meanwhile. */
static inline bool oc_owes_us(const struct oc_replica *r, const struct oc_fellow *f) {
    return oc_is_member(f) && (f->flags & OC_HELLO_OWES) != 0 &&
           f->row.presence != OC_PRESENCE_STOPPED && r->ticked_ns < f->heard_until_ns;
}
/* Whether writes that it has overtaken may still arrive. */
static inline bool oc_purge_is_recent(const struct oc_replica *r, const struct oc_purge *p) {
    return p->done_ns == 0 || r->ticked_ns < p->done_ns + OC_PURGE_KEEP_NS;
}
static inline uint64_t oc_lease_ns(const struct oc_replica *r) {
    uint64_t usual = r->factor > 1 ? 1000 : 3000;

    return (r->cfg.lease_ms != 0 ? r->cfg.lease_ms : usual) * OC_NS_PER_MS;
}
#define oc_fellows_each(f, r)                                                                      \
    for (struct oc_fellow **at_ = (r)->fellows, *(f);                                              \
         at_ != (r)->fellows + (r)->fellow_count && ((f) = *at_, true); at_++)

struct oc_fellow *oc_fellow_find(const struct oc_replica *r, uint64_t key);
/* Finds or adds it. NULL: no room. */
struct oc_fellow *oc_fellow_add(struct oc_replica *r, struct oc_span id, struct oc_span addr);
void oc_fellow_delete(struct oc_replica *r, struct oc_fellow *f);
/* Replaces the row, copying its spans. */
int oc_fellow_set_row(struct oc_replica *r, struct oc_fellow *f, const struct oc_row *row);
void oc_fellow_set_role(struct oc_replica *r, struct oc_fellow *f, enum oc_role role);
/* Without a drain. */
void oc_fellow_remove(struct oc_replica *r, struct oc_fellow *f);
/* Takes back a removal. */
void oc_fellow_revive(struct oc_replica *r, struct oc_fellow *f);
/* `h` has brought the row. */
void oc_table_merge(struct oc_replica *r, const struct oc_row *row, const struct oc_hello *h,
                    uint64_t now_ns);
/* Call it after changing r->self->row. */
void oc_self_changed(struct oc_replica *r);
void oc_self_set_presence(struct oc_replica *r, enum oc_presence_state presence);
/* This node has missed writes (CATCHING_UP) or lacks entries (FILLING). */
void oc_self_fall_behind(struct oc_replica *r, enum oc_presence_state presence);
/* Every entry so far is invalid. Other owners send theirs. */
void oc_self_invalidate(struct oc_replica *r);
/* Starts over as a new member that trusts none of its entries. */
void oc_self_rejoin(struct oc_replica *r);
uint32_t oc_table_members(const struct oc_replica *r);
uint32_t oc_table_next_factor(const struct oc_replica *r);

/* ---- view.c ---- */

/* After every event: makes the due transitions, and publishes the layout and the leases. */
void oc_view_settle(struct oc_replica *r, uint64_t now_ns);
/* Whether every member that is up has told us that it has our view. */
bool oc_view_is_known(const struct oc_replica *r);

/* ---- lease.c ---- */

void oc_lease_tick(struct oc_replica_io *io, uint64_t now_ns);
void oc_lease_greet_all(struct oc_replica *r);

/* ---- progress.c ---- */

/* Once the journal is loaded. `known`: it had our row. */
void oc_progress_start(struct oc_replica *r, bool known);
void oc_progress_tell(struct oc_replica *r, const struct oc_fellow *to, struct oc_hello *h);
void oc_progress_hear(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h);
/* That member has stored a write or finished a purge with this stamp. */
void oc_progress_witness(struct oc_replica *r, uint64_t member, uint64_t stamp);
/* Whether a member that was reset may have had the only hints for our entries in this range. */
bool oc_progress_lost_hints(const struct oc_replica *r, const struct oc_layout *l,
                            const struct oc_plan *plan);
/* For each member three numbers of 64 bits: its seat key, `seen` and `unconfirmed`. */
int oc_progress_save(const struct oc_replica *r, struct oc_buf *out);
void oc_progress_load(struct oc_replica *r, struct oc_span witnessed);

/* ---- pace.c ---- */

void oc_pace_tick(struct oc_replica *r, uint64_t step_ns);
void oc_pace_greeted(struct oc_fellow *f, uint64_t rtt_ns);
bool oc_pace_is_too_slow(const struct oc_fellow *f);

/* ---- rejoin.c ---- */

bool oc_side_is_smaller(struct oc_side a, struct oc_side b);

void oc_resolve_removal(struct oc_replica *r, struct oc_fellow *f, const struct oc_hello *h);
struct oc_side oc_own_side(struct oc_replica *r, const struct oc_fellow *other);
/* Not just after a start or a pause. */
bool oc_knows_own_side(struct oc_replica *r, const struct oc_fellow *other);
/* For a while after a change of sides, only the new side can bring back a member that we knew, or
 * remove one. */
static inline bool oc_has_changed_sides(const struct oc_replica *r) {
    return r->ticked_ns < r->forgotten_ns;
}
static inline bool oc_is_forgotten(const struct oc_replica *r, const struct oc_fellow *f) {
    return f->row.birth == 0 && f->forgotten_birth != 0 && oc_has_changed_sides(r);
}

/* ---- hints.c ---- */

/* The first byte of a hint, before its key. Hints are delivered in this order. */
enum oc_hint_type { OC_HINT_DIRTY, OC_HINT_PURGE, OC_HINT_KEY };

static inline enum oc_hint_type oc_hint_type_of(const struct oc_item *item) {
    return item->op == OC_ITEM_PURGE ? OC_HINT_PURGE : OC_HINT_KEY;
}
/* The result lasts until the next call. */
struct oc_span oc_hint_make(struct oc_replica *r, enum oc_hint_type type, struct oc_span key);
static inline struct oc_span oc_hint_key(struct oc_span hint) {
    return oc_span(hint.p + 1, hint.len - 1);
}
/* Its memory in an index. */
static inline uint64_t oc_hint_cost(struct oc_span hint) {
    return hint.len + 64;
}
/* Records and journals a hint for each member in `members` (seat keys). Returns the clock reading
 * that `told_at` must reach, or 0 on failure. */
uint64_t oc_hints_record(struct oc_replica *r, struct oc_span members, enum oc_hint_type type,
                         struct oc_span key, uint64_t stamp);
/* Memory only; `hint` starts with its type. */
int oc_hints_add(struct oc_replica *r, struct oc_fellow *f, struct oc_span hint, uint64_t stamp);
void oc_hints_delivered(struct oc_replica *r, struct oc_fellow *f, struct oc_span hint,
                        uint64_t stamp);
void oc_hints_clear(struct oc_replica *r, struct oc_fellow *f);
void oc_hints_free(struct oc_replica *r, struct oc_fellow *f); /* memory only */
/* Whether it has been told of all our hints for it. */
static inline bool oc_hints_are_told(const struct oc_fellow *f) {
    return f->hint_count == 0 || f->told_at >= f->owed_at;
}

/* ---- split.c ---- */

/* For each write and purge. Takes the lock itself, and only if it has to. */
void oc_split_note_stored(struct oc_replica *r, const struct oc_item *item);
/* For each hint. */
void oc_split_note(struct oc_replica *r, enum oc_hint_type type, struct oc_span key,
                   uint64_t stamp);
/* Memory only; an empty hint ends the log. Returns whether the entry is new. */
bool oc_split_add(struct oc_replica *r, struct oc_span hint, uint64_t stamp);
/* After each hello of a member, and when it comes up. */
void oc_split_hear(struct oc_replica *r, const struct oc_fellow *f);
void oc_split_reunite(struct oc_replica *r, const struct oc_fellow *f);
/* The member may miss writes from now on. */
void oc_split_lose(struct oc_replica *r, struct oc_fellow *f);
/* This node is about to join the side of `f`, which has this many owners. */
void oc_split_yield(struct oc_replica *r, const struct oc_fellow *f, uint64_t owners);
/* The same for a node that was joining. Its writes matter only if no owner has seen them. */
void oc_split_yield_joining(struct oc_replica *r, const struct oc_fellow *f);
/* As oc_split_yield, once all of that side is known, since nodes may have joined it. */
void oc_split_survey(struct oc_replica *r);
/* A member that we had removed and marked UNLOGGED is on that side. */
void oc_split_meet(struct oc_replica *r, const struct oc_fellow *f);
/* Updates the marks, and returns whether they have changed. Save them before oc_split_trim. */
bool oc_split_review(struct oc_replica *r, uint64_t now_ns);
/* Frees a log that no member needs. */
void oc_split_trim(struct oc_replica *r);

/* ---- journal.c ---- */

void oc_journal_load(struct oc_replica *r, struct oc_span bytes);
int oc_journal_append(struct oc_replica *r, const struct oc_journal_record *record);
int oc_journal_save_purge(struct oc_replica *r, const struct oc_purge *p);
void oc_journal_save_state(struct oc_replica *r);
void oc_journal_tick(struct oc_replica *r, uint64_t now_ns);

/* ---- pending.c: writes that are stored here and not known to be committed ---- */

/* `driven`: a write of this node works on it until oc_pending_release. OC_E_EXHAUSTED. */
int oc_pending_add(struct oc_replica *r, struct oc_span key, uint64_t stamp, bool driven);
void oc_pending_commit(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* `stamp`: of the write, if it may have been stored; else 0. Returns whether the key is contested.
 */
bool oc_pending_release(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* A pending conditional write may have missed an acknowledged one. Takes the lock itself. */
void oc_pending_contest(struct oc_replica *r, struct oc_span key);
/* The stamp whose commit a read must wait for, or 0. `stamp` 0 stands for a miss. Takes the lock
 * itself, and only if it has to. */
uint64_t oc_pending_hold(struct oc_replica *r, struct oc_span key, uint64_t stamp);
bool oc_pending_has(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* The greatest stamp in question, or 0. */
uint64_t oc_pending_last(struct oc_replica *r, struct oc_span key);
/* Notes that a read will return this value once it is committed. False: it is not pending, or not
 * yet known to be. Takes the lock itself. */
bool oc_pending_await(struct oc_replica *r, struct oc_span key, uint64_t stamp);
struct oc_overdue {
    uint64_t first, last; /* the stamps in question */
    uint64_t awaited;     /* the greatest that a read waits for, or 0 */
};
/* Marks an overdue pending write as driven and returns its key, or an empty span. */
struct oc_span oc_pending_take_overdue(struct oc_replica *r, uint64_t now_ns,
                                       struct oc_overdue *ret);
uint64_t oc_pending_oldest_stamp(const struct oc_replica *r); /* or UINT64_MAX */
void oc_pending_free(struct oc_replica *r);

#endif
