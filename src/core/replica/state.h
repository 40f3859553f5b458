/* The state of the data path, and what the membership (members.h) publishes for it. Unless a
 * comment says otherwise, fields are read and changed, and functions are called, with the lock
 * held. */
#ifndef OC_CORE_REPLICA_STATE_H
#define OC_CORE_REPLICA_STATE_H

#include "base/list.h"
#include "base/map.h"
#include "core/index/index.h"
#include "core/replica/replica.h"

#define OC_PENDING_BUCKETS 16384u
#define OC_CLAIMS          4096u
#define OC_READS_MAX       3u /* of oc_copy.reads */
#define OC_PURGE_KEEP_NS   (60 * OC_NS_PER_S)
#define OC_DIGEST_BUCKETS  4096u
#define OC_WRITE_TIME      (UINT64_C(10000000) << 8) /* the longest, in the unit of stamps */
/* A copy that took longer is refused: the store's guard against late copies lasts 60 s. */
#define OC_COPY_AGE_MAX_US UINT64_C(30000000)

struct oc_purge {
    struct oc_list link;
    uint64_t stamp, deleted;
    uint64_t through_seq; /* it also deletes entries up to here that have a greater stamp */
    uint64_t done_ns;     /* 0: not done */
    size_t len;
    uint8_t prefix[];
};

/* The writes that this node has stamped and is replicating. */
struct oc_open_writes {
    unsigned count;
    unsigned sent; /* those that were begun in `view`, or have been sent to its parties */
    uint64_t view;
    _Atomic bool closed; /* the node stops once they have ended, and stamps no more */
};

struct oc_jobs;
struct oc_members;

struct oc_replica {
    /* Constant: */
    struct oc_replica_env env;
    struct oc_replica_config cfg; /* without its spans */
    uint64_t key;                 /* of our seat */

    /* Without the lock: */
    _Atomic uint64_t generation;      /* of `layout` */
    _Atomic uint64_t fresh_ns;        /* until then we hold the leases of all members that are up */
    _Atomic uint64_t barrier_ns;      /* until then a member may serve reads by an earlier table */
    _Atomic uint64_t offset_us;       /* of the clock from monotonic time */
    _Atomic uint64_t last_us;         /* of the last stamp */
    _Atomic uint64_t held_generation; /* of the last layout that changed the held ranges */
    _Atomic bool leftovers;           /* the store may have entries that are not valid */
    _Atomic uint64_t dirty_stamp;     /* when entries were last invalidated */
    _Atomic uint64_t dirty_generation; /* writes that were begun in an earlier layout fail */
    _Atomic bool closed;
    struct oc_load store_load;          /* of the writes that we coordinate, on our own store */
    _Atomic unsigned coordinating;      /* writes and purges in their rounds */
    _Atomic uint64_t recover_from;      /* stamps from here on are in doubt after a crash; or 0 */
    _Atomic unsigned phase, storing[2]; /* stamped writes on their way to the store */
    _Atomic uint32_t pending_total, pending_in[OC_PENDING_BUCKETS];

    _Atomic uint64_t progress; /* see members/progress.c */

    struct oc_members *members;
    struct oc_layout *layout; /* the last that `members` has published */
    uint64_t ticked_ns;
    uint64_t fence;              /* for the values that are admitted now; see oc_self_fence */
    uint64_t copies_from;        /* copies that were sent before this clock reading are refused */
    uint64_t refused_generation; /* of the last layout in which a background push was refused */
    struct oc_open_writes open_writes;

    struct oc_map pending;       /* pending.c */
    struct oc_list pending_list; /* oldest first */
    uint64_t pending_bytes;
    uint64_t started_stamp; /* the store's newest at the start */

    struct oc_list purges;
    uint32_t purge_count;
    uint64_t purged_stamp;                        /* the greatest of any purge */
    uint64_t forgotten_stamp, forgotten_until_ns; /* of purges that left the list early */

    /* Keys that we have just asked one sender for, so that a second one waits. */
    struct oc_claim {
        uint64_t from, ends_ns;
        uint64_t hash;           /* of the last such key */
        uint64_t bytes;          /* its part of room.promised_bytes */
        uint64_t declined_stamp; /* the greatest of the copies that found no room */
        uint64_t declined_at;    /* the clock when the last of them was declined */
    } claims[OC_CLAIMS];

    struct oc_room { /* for the copies of one layout */
        uint64_t generation;
        uint64_t before_seq;     /* the newest entry before the first of them */
        uint64_t promised_bytes; /* asked for, and not received yet */
        uint64_t invalid_bytes;  /* of our entries, which they may still displace */
        /* By a copy's read count: our values with a lower one. */
        uint64_t colder_bytes[OC_READS_MAX + 1];
        uint64_t spent_bytes; /* of those: displaced already, or spared by eviction */
        void *scan;           /* which counts our entries */
        bool counted, logged;
    } room;
    struct oc_refill {                       /* while this node is filling, through all layouts */
        uint64_t removed_bytes, taken_bytes; /* of invalid entries; of copies */
    } refill;

    struct { /* what a member sent, until the comparison is over */
        uint64_t *sums;
        uint64_t from, cutoff;
    } digest;

    struct oc_heat *heat;
    struct oc_list loans; /* fetch.c */
    _Atomic uint64_t fetch_bytes;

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
static inline uint64_t oc_lease_ms(const struct oc_replica *r, uint64_t factor) {
    uint64_t usual = factor > 1 ? 1000 : OC_LEASE_DEFAULT_MAX_MS;

    return r->cfg.lease_ms != 0 ? r->cfg.lease_ms : usual;
}
static inline bool oc_replica_is_fresh(struct oc_replica *r) {
    return oc_replica_now_ns(r) < atomic_load(&r->fresh_ns);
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

/* Whether a member will not take this value however often it is sent, or we cannot read it. */
static inline bool oc_is_lasting_refusal(int code) {
    return code == OC_E_EXHAUSTED || code == OC_E_INVALID || code == OC_E_DATA_LOSS;
}

/* clock.c. A reading is a stamp with a low byte of 0, and greater than all before it. */
uint64_t oc_clock_read(struct oc_replica *r);
uint64_t oc_clock_peek(struct oc_replica *r); /* may repeat */
/* Later readings are greater than `stamp`. Returns how far the clock moved, in microseconds. */
uint64_t oc_clock_see(struct oc_replica *r, uint64_t stamp);
/* The wall clock as a stamp. */
uint64_t oc_clock_wall(const struct oc_replica *r);

/* serve.c: brackets a stamped write to the store, so that a purge can wait for it.
 * `generation` is of the layout that admitted it. */
unsigned oc_storing_begin(struct oc_replica *r, uint64_t generation);
/* As oc_replica_serve, for a write that the local store has already. */
void oc_serve_stored_write(struct oc_replica_io *io, struct oc_ask *ask);

/* write.c: replicates the local entry of w->item.key, whose coordinator has not committed it. */
void oc_write_complete(struct oc_replica_io *io, struct oc_replica_write *w);

/* fetch.c: serves FETCH and AWAIT. */
void oc_fetch_serve(struct oc_ask *ask, const struct oc_layout *l);

/* heat.c. Free the result with free(). */
struct oc_heat *oc_heat_new(void);
void oc_heat_tick(struct oc_heat *heat, uint64_t now_ns);
void oc_heat_serve(struct oc_replica_io *io, const struct oc_replica_item *item);

/* The store or the journal has something with this stamp. */
static inline void oc_progress_advance(struct oc_replica *r, uint64_t stamp) {
    (void)oc_raise_to(&r->progress, stamp); /* by how much does not matter */
}

static inline struct oc_progress oc_progress_own(const struct oc_replica *r) {
    return (struct oc_progress){
        .stamp = atomic_load(&r->progress),
        .put_seq = r->env.newest_put(r->env.ctx),
    };
}

/* jobs.c */
struct oc_jobs *oc_jobs_new(void);
void oc_jobs_run(struct oc_replica_io *io);
void oc_jobs_free(struct oc_jobs *jobs);

/* ---- purges.c: recent deletions by prefix ---- */

/* Finds or adds the purge of this item. NULL: no room. */
struct oc_purge *oc_purge_add(struct oc_replica *r, const struct oc_replica_item *item);
/* Remembers a purge that the last run has finished. */
void oc_purge_restore(struct oc_replica *r, struct oc_span prefix, uint64_t stamp);
/* Whether a recent purge deletes this write. */
bool oc_is_purged(const struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* Whether writes that it has overtaken may still arrive. */
static inline bool oc_purge_is_recent(const struct oc_replica *r, const struct oc_purge *p) {
    return p->done_ns == 0 || r->ticked_ns < p->done_ns + OC_PURGE_KEEP_NS;
}

/* ---- pending.c: writes that are stored here and not known to be committed ---- */

/* `driven`: a write of this node works on it until oc_pending_release. OC_E_EXHAUSTED. */
int oc_pending_add(struct oc_replica *r, struct oc_span key, uint64_t stamp, bool driven);
void oc_pending_commit(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* `stamp`: of the write, if it may have been stored; else 0. Returns whether the key is contested.
 */
bool oc_pending_release(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* A pending conditional write may have missed an acknowledged one. Takes the lock itself. */
void oc_pending_contest(struct oc_replica *r, struct oc_span key);
/* For a hint. It stands for all missed writes up to `stamp`, any of which may be a rival. */
void oc_pending_overtake(struct oc_replica *r, struct oc_span key, uint64_t stamp);
/* Whether such a hint is later than this write. */
bool oc_pending_is_overtaken(struct oc_replica *r, struct oc_span key, uint64_t stamp);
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

/* ---- room.c, with the lock ---- */

/* For an offered value that this node lacks: WANT, LATER, or DONE to decline it. */
enum oc_answer oc_room_admit(struct oc_replica *r, const struct oc_replica_item *item,
                             struct oc_claim *claim);
/* The value has arrived. */
void oc_room_release(struct oc_replica *r, struct oc_claim *claim);
/* An invalid entry was removed. `len` is that of its key and value. */
void oc_room_note_removal(struct oc_replica *r, uint64_t len);
void oc_room_reset(struct oc_replica *r);
/* Continues the count of entries that an offer has started, and notices the end of a fill. */
void oc_room_tick(struct oc_replica *r);

#endif
