/* The private state of the membership. Only the files of this folder include it. Unless a comment
 * says otherwise, the lock is held. */
#ifndef OC_CORE_REPLICA_MEMBERS_PRIVATE_H
#define OC_CORE_REPLICA_MEMBERS_PRIVATE_H

#include "core/replica/members.h"
#include "core/replica/members/rules.h"

#define OC_PEERS_MAX 4096u /* rows, removed members included, and contacts */

enum oc_liveness { OC_PEER_UNKNOWN_YET, OC_PEER_UP, OC_PEER_DOWN };

enum oc_acquaintance {
    OC_PEER_KNOWN,
    OC_PEER_STRANGER,       /* its row is new in this run, and it has never been up */
    OC_PEER_EARLY_STRANGER, /* ... and it was an owner already, before we suspected any split */
};

/* A member that became an owner without us keeps no hints or log for us until it has our row. */
enum oc_foreign {
    OC_FOREIGN_NO,
    OC_FOREIGN_UNHEARD,
    OC_FOREIGN_UNAWARE, /* we have heard it, but it did not have our row then */
};

/* Whether a member could know of our writes. */
enum oc_former {
    OC_FORMER_NONE,
    OC_FORMER_STRANGER, /* it was never up as an owner */
    OC_FORMER_WITNESS,
    OC_FORMER_UNLOGGED,
    OC_FORMER_REMOVED, /* and marked UNLOGGED */
    OC_FORMER_DRAINED, /* on our side or before the split, so it says nothing of the other side */
};

/* A lone or stray node has every write since its first start in its split log. It only moves up in
 * this list. In a merge, the node that is further down joins the other. */
enum oc_footing {
    OC_FOOTING_ESTABLISHED,
    OC_FOOTING_STRAY, /* its group has never reached all its seeds */
    OC_FOOTING_LONE,  /* it has always been alone */
};

/* Whether calls pass between this node and another. */
struct oc_link {
    enum { OC_LINK_FAILS, OC_LINK_REJECTS, OC_LINK_ANSWERS } state; /* by our last hello */
    bool calls_us; /* one of its hellos has come since one of ours last failed */
    uint64_t answers_since_ns;
    char cause[320]; /* of the last failure */
};

struct oc_admission {
    enum {
        OC_ADMISSION_OPEN,      /* nothing is in the way, or this node has a layout */
        OC_ADMISSION_PENDING,   /* the first hellos are under way */
        OC_ADMISSION_HELD,      /* the nodes that serve must not wait for this one */
        OC_ADMISSION_WITHDRAWN, /* ... and gossip tells them and their clients so */
    } state;
    uint32_t live; /* by gossip */
    uint64_t since_ns, next_warning_ns;
    bool was_rejected;
    char reason[OC_REPLICA_REASON_MAX];
};

/* A member, or a node of the gossip ring that has no row yet (row.birth is 0). */
struct peer {
    struct oc_seat *seat;
    struct oc_row row;           /* its spans point into `seat` */
    uint64_t changed;            /* the value of oc_members.changes when the row last changed */
    bool in_ring;                /* as ACTIVE */
    bool waiting;                /* it is in the ring as JOINING, and this node has no layout yet */
    struct oc_seat *former_seat; /* that it had as an owner, before it joined again; or NULL */
    struct oc_seat *moved_to;    /* where the ring says that it is, until it answers; or NULL */
    bool legacy;                 /* it does not replicate */
    bool served_alone;           /* it became READY since the held ranges were computed */

    enum oc_liveness liveness;
    uint64_t session;                 /* the clock when it last came up */
    uint64_t silent_ns, disagreed_ns; /* time that we ran without an answer; without agreement */
    uint64_t cut_off_ns;              /* ... while it said that it cannot reach us */
    uint64_t down_ns;                 /* ... and without the member being up */
    bool disagrees, failed, timed_out;
    bool missed;  /* it has been down since it last gave us a lease */
    bool recheck; /* it was down before we were paused, and may be up now */

    /* Our hellos: */
    struct oc_link link;
    bool asking;
    uint64_t asked_ns, asked_view, asked_changes, next_hello_ns;
    uint64_t acked_changes; /* it has all rows up to here */
    uint64_t lease_ends_ns; /* the lease that it gave us, in the current view */
    bool may_owe;           /* since its last lease it may have recorded hints for us */
    uint64_t doubt_seq;
    bool unheard;             /* it has granted no lease since our last absence */
    bool overlapped;          /* it may have been absent at the same time as this node */
    uint64_t forgotten_birth; /* of the row that we dropped when we changed sides */
    enum oc_acquaintance acquaintance;
    enum oc_foreign foreign;
    enum oc_former former; /* when we last changed sides as an owner */

    /* Its last word: */
    uint64_t run, heard_clock, heard_view, heard_session, removed_birth, flags;
    uint64_t heard_until_ns; /* until then it counts as recent, even if the member is not up */
    uint64_t grant_ends_ns, grant_view; /* the lease that we gave it */
    uint64_t grant_clock;               /* of the latest hello that got one */

    struct oc_side side;
    uint64_t apart_ns; /* for how long we have heard it although it is down */

    struct {
        struct oc_progress seen;        /* the greatest that it has shown; 0: unknown */
        struct oc_progress unconfirmed; /* our own at a start, while we compare it */
        uint64_t echo;                  /* the stamp of ours that it last said it had seen */
        uint64_t reset_at;              /* of its last reset that we have acted on */
        uint64_t overflow;    /* the stamp of the last overflow of its hints that it has told us */
        uint64_t compared_ns; /* when it last ceased to say COMPARING; UINT64_MAX: it has not */
        uint64_t comparing_clock; /* of its last such hello */
        bool knew_us;             /* it saw progress that our data directory has lost */
        uint64_t witness_birth;   /* its own, when it showed as an owner that we went back */
        bool was_reset;           /* since the held ranges were computed */
        bool lost_hints;          /* ... while it may have had hints for us */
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

struct oc_members {
    struct oc_replica *r;
    struct peer **peers; /* by seat key; each lives as long as it has a row or a hello out */
    uint32_t peer_count;
    struct peer *self;
    uint64_t factor, factor_epoch, view, changes, run;
    struct oc_held_range *loaded_held; /* until there is a layout */
    uint32_t loaded_count;
    uint64_t distrust_seq;  /* entries up to here are invalid, in every range */
    uint64_t ready_seq;     /* as in struct oc_layout */
    uint64_t absent_seq;    /* likewise */
    uint64_t resumed_ns;    /* when a pause was last noticed */
    uint64_t forgotten_ns;  /* until then oc_has_changed_sides */
    uint64_t usurper_birth; /* above our own: the members take another process for this node */
    bool layout_due;        /* liveness or a row changed */
    bool fold_doubts;       /* a member was removed while there may be doubts */
    bool refill_due;        /* ... and entries were dropped for that */
    bool tentative;         /* some held range may be */
    bool drop_tentative;    /* a member has reported a lapse */
    bool has_ticked;        /* so it knows its contacts */
    bool others_voted;      /* all other members were voters when the last run ended */
    bool unwritable, evicts, fallback;
    bool drain_due;              /* it begins once this node has joined */
    bool incomplete;             /* FILLING is due or under way */
    bool leftovers_current;      /* as in struct oc_members_phase */
    enum oc_item_op leftover_op; /* how leftovers are offered before they go; 0: they are not */
    uint64_t stop_by_ns, reasserted_ns;
    uint64_t copied_generation; /* the layout for which the copy pass is complete */
    enum { OC_HAND_DUE, OC_HAND_DONE, OC_HAND_FAILED } hand; /* of our hints, at a stop */
    uint64_t handed_stamp; /* the last run has handed over the overflows before this; or 0 */
    uint64_t hello_flags;  /* COPIED and QUIET, as last announced */

    struct {
        _Atomic bool open; /* writes go to oc_split_note; read without the lock */
        bool logging;      /* a row is marked LOGGED, or this node is lone or stray */
        bool spoiled;      /* the log lacks a write */
        bool suspected;    /* in this run a member has timed out, or was removed without a drain */
        bool replayed;     /* since the last reunion, or since this node began to join again */
        bool disputed;     /* the log is to be replayed, and again until all members are up */
        bool no_owner;     /* no owner is up, so joining members serve */
        uint64_t apart_until_ns;  /* see OC_HELLO_APART */
        uint64_t ownerless_stamp; /* of the last write meanwhile; 0 once an owner and all others are
                                     back */
        bool lapse_due;           /* it is to be counted in our row, from next_lapse_ns on */
        uint64_t next_lapse_ns;
        uint32_t unlogged; /* members that are marked UNLOGGED */
        /* Writes before this stamp are in neither the log nor a hint. 0 once all members have
         * shown that they have not removed this node. */
        uint64_t discarded_stamp;
        struct oc_index *log;
        uint64_t count, bytes, turnover; /* turnover: bytes, with replaced entries */
    } split;
    enum oc_footing footing;
    bool found_seeds;
    bool was_complete;    /* it had found its seeds as a lone node, in this run or an earlier one */
    uint64_t apart_stamp; /* of our last write in a split or before a merge that no log has */
    /* Until this time of the store, every write that this node has coordinated is on its owners, or
     * a later one is. */
    _Atomic uint64_t stored_until_s;
    _Atomic bool has_written;       /* in this run */
    uint64_t earlier_write_stamp;   /* of the last entry or purge from before this run */
    uint64_t cluster_flags;         /* OC_HELLO_USED and OC_HELLO_ANY_GAPS, from any member */
    uint8_t hint[OC_INDEX_KEY_MAX]; /* for oc_hint_make */

    uint64_t journal_bytes, journal_base; /* now, and when it was last replaced */
    uint64_t base_hash; /* of the last base in the journal; 0: the next state needs a new one */
    bool journal_broken;
    uint64_t settled, settled_seq, settled_ns;
    unsigned settled_due;

    struct {
        struct oc_progress at_start; /* 0 once a member has witnessed more */
        uint64_t reset_at;
        uint64_t lead;       /* from the journal */
        uint64_t lost_until; /* no write that was lost before this run has a later stamp */
    } progress;
    struct {
        uint64_t window_ns;         /* how much of it has passed */
        uint64_t until_ns, rest_ns; /* when the last time aside ends, and its length */
        bool aside;
    } pace;
    struct oc_admission admission;
    bool shut_out; /* it is alone, and hears a larger side that serves without it */
    bool zone_warned;
};

static inline void oc_members_log(const struct oc_members *m, bool warning, const char *what,
                                  struct oc_span member) {
    m->r->env.event(m->r->env.ctx, warning, what, member);
}

/* ---- table.c ---- */

static inline bool oc_is_member(const struct peer *peer) {
    return peer->row.birth != 0 && peer->row.role != OC_ROLE_REMOVED;
}
static inline bool oc_was_drained(const struct oc_row *row) {
    return row->role == OC_ROLE_REMOVED && row->split == OC_SPLIT_NONE;
}
/* It takes no more calls, but finishes the requests that it has. */
static inline bool oc_has_left(const struct peer *peer) {
    return peer->row.presence == OC_PRESENCE_STOPPED || oc_was_drained(&peer->row);
}
static inline bool oc_has_handed(const struct peer *peer) {
    return peer->row.presence == OC_PRESENCE_STOPPED && peer->row.handed;
}
static inline bool oc_is_up(const struct peer *peer) {
    return oc_is_member(peer) && peer->liveness == OC_PEER_UP &&
           peer->row.presence != OC_PRESENCE_STOPPED;
}
/* Whether it has lately said that it has hints for us. It need not be up: it comes up only when we
 * agree on the view, so our row must not change back and forth meanwhile. */
static inline bool oc_owes_us(const struct oc_members *m, const struct peer *peer) {
    return oc_is_member(peer) && (peer->flags & OC_HELLO_OWES) != 0 &&
           peer->row.presence != OC_PRESENCE_STOPPED && m->r->ticked_ns < peer->heard_until_ns;
}
static inline uint64_t oc_lease_ns(const struct oc_members *m) {
    uint64_t usual = m->factor > 1 ? 1000 : 3000;

    return (m->r->cfg.lease_ms != 0 ? m->r->cfg.lease_ms : usual) * OC_NS_PER_MS;
}
static inline uint64_t oc_remove_after_ns(const struct oc_members *m) {
    return m->r->cfg.remove_after_ms * OC_NS_PER_MS;
}
static inline uint64_t oc_removal_in_ns(const struct oc_members *m, const struct peer *peer) {
    return oc_remove_after_ns(m) - oc_lesser(peer->down_ns, oc_remove_after_ns(m));
}
/* Every member is up and full, and has lately given us a lease. */
static inline bool oc_is_at_rest(const struct oc_members *m, uint64_t now_ns) {
    return !m->layout_due && m->r->layout->steady && !m->self->row.newcomer &&
           now_ns + oc_lease_ns(m) / 2 < atomic_load(&m->r->fresh_ns);
}
#define oc_table_each(it, m)                                                                       \
    for (struct peer **at_ = (m)->peers, *(it);                                                    \
         at_ != (m)->peers + (m)->peer_count && ((it) = *at_, true); at_++)

struct peer *oc_table_find(const struct oc_members *m, uint64_t key);
/* Finds or adds it. NULL: no room. */
struct peer *oc_table_add(struct oc_members *m, struct oc_span id, struct oc_span addr);
void oc_table_delete(struct oc_members *m, struct peer *peer);
/* Replaces the row, copying its spans. */
int oc_table_set_row(struct oc_members *m, struct peer *peer, const struct oc_row *row);
void oc_table_set_role(struct oc_members *m, struct peer *peer, enum oc_role role);
/* Whether this node may decide on the removal now. */
bool oc_table_may_remove(const struct oc_members *m, const struct peer *peer);
/* Without a drain. */
void oc_table_remove(struct oc_members *m, struct peer *peer);
/* Takes back a removal. */
void oc_table_revive(struct oc_members *m, struct peer *peer);
/* `h` has brought the row. */
void oc_table_merge(struct oc_members *m, const struct oc_row *row, const struct oc_hello *h,
                    uint64_t now_ns);
/* Call it after changing m->self->row. */
void oc_self_changed(struct oc_members *m);
/* No other member is up or a voter. It then keeps its vote, and may start again alone. */
bool oc_self_is_last_voter(const struct oc_members *m);
void oc_self_step(struct oc_members *m, enum oc_presence_event event);
/* The sequence number up to which entries are to be invalidated. A value that was admitted before
 * and is still on its way to the store would escape that, so the store now refuses it. */
uint64_t oc_self_fence(struct oc_members *m);
/* The next layout invalidates entries, which may have replaced writes that are under way. */
void oc_self_doubt_writes(struct oc_members *m);
/* Every entry so far is invalid. Other owners send theirs. */
void oc_self_invalidate(struct oc_members *m);
/* Invalidates every entry because a member no longer has its hints for this node. */
void oc_self_lose_hints(struct oc_members *m);
/* Starts over as a new member that trusts none of its entries. */
void oc_self_rejoin(struct oc_members *m);
uint32_t oc_table_members(const struct oc_members *m);
uint32_t oc_table_next_factor(const struct oc_members *m);

/* ---- view.c ---- */

/* Publishes the layout if one is due, and the leases. */
void oc_view_publish(struct oc_members *m, uint64_t now_ns);
/* Whether some node has neither answered nor failed to yet. */
bool oc_view_has_unknown(const struct oc_members *m);

/* ---- self.c ---- */

/* After every event: makes the due transitions, and publishes the layout and the leases. */
void oc_self_settle(struct oc_members *m, uint64_t now_ns);
/* Whether every member that is up has told us that it has our view. */
bool oc_view_is_known(const struct oc_members *m);

/* ---- lease.c ---- */

void oc_lease_tick(struct oc_replica_io *io, uint64_t now_ns);
void oc_lease_greet_all(struct oc_members *m);
/* At the first layout: this node begins to serve without the members that are down. */
void oc_lease_note_missed(struct oc_members *m);

/* ---- admission.c ---- */

/* The outcome of our hello, as for oc_replica_hello_done. */
void oc_admission_note_call(struct peer *peer, int code, struct oc_span cause, uint64_t now_ns);
/* Before the first layout: whether this node may build it. */
bool oc_admission_review(struct oc_members *m, uint64_t now_ns);
static inline bool oc_is_held(const struct oc_members *m) {
    return m->admission.state >= OC_ADMISSION_HELD;
}

/* ---- absence.c ---- */

/* Writes may have skipped this node until now. */
void oc_absence_note(struct oc_members *m);
/* The same, and it takes part again. Its new run shows the others that it was absent. */
void oc_absence_end(struct oc_members *m);
/* Call it before peer->run changes. */
void oc_absence_hear_run(struct peer *peer, uint64_t run);
/* The member has told us all its hints. */
void oc_absence_take_lease(struct oc_members *m, struct peer *peer);
/* Its row is new to us. */
void oc_absence_meet(struct oc_members *m, struct peer *peer);
/* `row` is later than the one that we have. */
void oc_absence_see_row(struct oc_members *m, struct peer *peer, const struct oc_row *row);
/* It was removed without a drain. */
void oc_absence_remove(struct oc_members *m, struct peer *peer);
/* Whether it may have hints for us. */
bool oc_absence_doubts(const struct oc_members *m, const struct peer *peer);
/* Acts on m->fold_doubts before the first layout. */
void oc_absence_fold_all(struct oc_members *m);
/* Sets the doubts and the witnesses of a layout that has its members. */
void oc_absence_describe(struct oc_members *m, struct oc_layout *l, uint64_t newest_seq);
/* Sets `hides` in a finished layout, and logs what has changed since the published one. */
void oc_absence_report(struct oc_members *m, struct oc_layout *l);
/* The operator's word takes the place of this member's. */
void oc_absence_clear(struct oc_members *m, struct peer *peer);

/* ---- progress.c ---- */

/* Once the journal is loaded. `known`: it had our row. */
void oc_progress_start(struct oc_members *m, bool known);
/* Before the first layout: moves the clock past the stamps that no running member knows. */
void oc_progress_resume_clock(struct oc_members *m);
void oc_progress_tell(struct oc_members *m, const struct peer *to, struct oc_hello *h);
void oc_progress_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response);
void oc_progress_witness(struct peer *peer, struct oc_progress shown);
/* Whether a member that was reset may have had the only hints for our entries in this range. */
bool oc_progress_lost_hints(const struct oc_members *m, const struct oc_layout *l,
                            const struct oc_plan *plan);
/* Numbers of 64 bits for each member. `stamps` gets its seat key, the stamps of `seen` and
 * `unconfirmed`, and `overflow`. `seqs`, which earlier releases skip, gets the two put_seq. */
int oc_progress_save(const struct oc_members *m, struct oc_buf *stamps, struct oc_buf *seqs);
void oc_progress_load(struct oc_members *m, struct oc_span stamps, struct oc_span seqs);

/* ---- pace.c ---- */

void oc_pace_tick(struct oc_members *m, uint64_t step_ns);
void oc_pace_greeted(struct peer *peer, uint64_t rtt_ns);
bool oc_pace_is_too_slow(const struct peer *peer);

/* ---- rejoin.c ---- */

/* Others can complete our drain just as we are cut off. If we have taken writes since, we must join
 * again to tell them, and then drain once more. */
bool oc_may_end_drain(const struct oc_members *m);
void oc_resolve_removal(struct oc_members *m, struct peer *peer, const struct oc_hello *h);
/* Leaves this node's group, and joins the cluster of `peer` without its values. */
void oc_leave_group(struct oc_members *m, struct peer *peer);
struct oc_side oc_own_side(struct oc_members *m, const struct peer *other);
/* Not just after a start or a pause. */
bool oc_knows_own_side(struct oc_members *m, const struct peer *other);
/* For a while after a change of sides, only the new side can bring back a member that we knew, or,
 * until we have joined, remove one. */
static inline bool oc_has_changed_sides(const struct oc_members *m) {
    return m->r->ticked_ns < m->forgotten_ns;
}
static inline bool oc_is_forgotten(const struct oc_members *m, const struct peer *peer) {
    return peer->row.birth == 0 && peer->forgotten_birth != 0 && oc_has_changed_sides(m);
}

/* ---- merge.c ---- */

#define OC_NO_WRITES UINT64_MAX /* as stored_until_s */

/* Lowers stored_until_s. */
void oc_merge_limit(struct oc_members *m, uint64_t until_s);
void oc_merge_review(struct oc_members *m);
/* What m->footing becomes, provided that the split log is complete. */
enum oc_footing oc_merge_next_footing(const struct oc_members *m);
/* The hello flags from OC_HELLO_GAPS to OC_HELLO_ANY_GAPS, OC_HELLO_STRAY and OC_HELLO_SEEKS. */
uint64_t oc_merge_flags(const struct oc_members *m);
uint64_t oc_merge_founded(const struct oc_members *m); /* as in struct oc_hello */
/* Before the rows of this hello are merged. */
void oc_merge_compare_ages(struct oc_members *m, const struct oc_hello *h);
/* Whether a new row is left out, because its node may have to join us anew. */
bool oc_merge_awaits_join(struct oc_members *m, const struct oc_row *row, const struct oc_hello *h);
/* `h` has brought the first row of this owner. */
void oc_merge_meet(struct oc_members *m, struct peer *peer, const struct oc_hello *h);
/* For each hello of a member; the first before its factor is adopted, and the second after. */
void oc_merge_hear_as_stray(struct oc_members *m, struct peer *peer, const struct oc_hello *h);
void oc_merge_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h);

/* ---- hints.c ---- */

/* The result lasts until the next call. */
struct oc_span oc_hint_make(struct oc_members *m, enum oc_hint_type type, struct oc_span key);
/* Its memory in an index. */
static inline uint64_t oc_hint_cost(struct oc_span hint) {
    return hint.len + 64;
}
/* Memory only; `hint` starts with its type. */
int oc_hints_add(struct oc_members *m, struct peer *peer, struct oc_span hint, uint64_t stamp);
void oc_hints_clear(struct oc_members *m, struct peer *peer);
void oc_hints_free(struct oc_members *m, struct peer *peer); /* memory only */
/* Whether it has been told of all our hints for it. */
static inline bool oc_hints_are_told(const struct peer *peer) {
    return peer->hint_count == 0 || peer->told_at >= peer->owed_at;
}

/* ---- split.c ---- */

/* For each hint. */
void oc_split_note(struct oc_members *m, enum oc_hint_type type, struct oc_span key,
                   uint64_t stamp);
/* Memory only; an empty hint ends the log. Returns whether the entry is new. */
bool oc_split_add(struct oc_members *m, struct oc_span hint, uint64_t stamp);
/* After each hello of a member, and when it comes up. */
void oc_split_hear(struct oc_members *m, const struct peer *peer);
void oc_split_reunite(struct oc_members *m, const struct peer *peer);
/* The member may miss writes from now on. */
void oc_split_lose(struct oc_members *m, struct peer *peer);
/* Before the hints for a member are deleted because it was removed or has a new birth. */
void oc_split_note_discard(struct oc_members *m, const struct peer *peer);
/* An owner joins again: its hints for UNLOGGED members are all that it knows of those writes. */
void oc_split_log_hints(struct oc_members *m);
/* This node is about to join the side of `peer`, which has this many owners. */
void oc_split_yield(struct oc_members *m, const struct peer *peer, uint64_t owners);
/* The same for a node that was joining. Its writes matter only if no owner has seen them. */
void oc_split_yield_joining(struct oc_members *m, const struct peer *peer);
/* As oc_split_yield, once all of that side is known, since nodes may have joined it. */
void oc_split_survey(struct oc_members *m);
/* A member that we had removed and marked UNLOGGED is on that side. */
void oc_split_meet(struct oc_members *m, const struct peer *peer);
/* Updates the marks, and returns whether they have changed. Save them before oc_split_trim. */
bool oc_split_review(struct oc_members *m, uint64_t now_ns);
/* Frees a log that no member needs. */
void oc_split_trim(struct oc_members *m);

/* ---- journal.c ---- */

void oc_journal_load(struct oc_members *m, struct oc_span bytes);
int oc_journal_append(struct oc_members *m, const struct oc_journal_record *record);
int oc_journal_save_purge(struct oc_members *m, const struct oc_purge *p);
void oc_journal_save_state(struct oc_members *m);
/* The next layout replaces the journal with what is in memory. Appends fail until then. */
void oc_journal_request_rewrite(struct oc_members *m);
/* At a stop, so that earlier releases can read all of it. */
void oc_journal_save_whole(struct oc_members *m);
void oc_journal_tick(struct oc_members *m, uint64_t now_ns);

#endif
