/* The private state of the membership. Only the files of this folder include it. Unless a comment
 * says otherwise, the lock is held. */
#ifndef OC_CORE_REPLICA_MEMBERS_PRIVATE_H
#define OC_CORE_REPLICA_MEMBERS_PRIVATE_H

#include "core/replica/members.h"
#include "core/replica/members/table.h"

#define OC_PEERS_MAX (2 * OC_MEMBERS_MAX)
#define OC_RETRY_NS  (10 * OC_NS_PER_MS) /* between two hellos that cannot wait */
#define OC_RECENT_NS (3 * OC_NS_PER_S)   /* more than a hello that times out, and a pause */

/* By our last hellos. Whether a member is *up* is for the table to say. */
enum oc_link { OC_LINK_UNKNOWN, OC_LINK_WORKS, OC_LINK_BROKEN };

/* The leases that a member may hold from this node. */
struct oc_given_lease {
    uint64_t ends_ns;
    uint64_t first_epoch, last_epoch;
};

/* This node, a member, or a node that gossip or its own hellos have introduced. */
struct peer {
    uint64_t key;
    struct oc_seat *seat;      /* where hellos go */
    struct oc_seat *next_seat; /* ... once that fails; or NULL */
    const struct oc_row *row;  /* in the table; all zero if it has none */
    struct oc_load *load;      /* of that row's seat, or NULL */
    struct oc_member desired;  /* no seat if `row` is as desired, except for this node */
    bool in_ring, ring_active; /* as JOINING or ACTIVE; as ACTIVE */
    uint64_t left_ring_ns;     /* not 0: it only counts as in the ring */
    bool may_have_table;       /* it has one, or has heard that this node is ready to found one */
    bool was_legacy;           /* and has answered no hello since */
    bool legacy;               /* it does not replicate */
    bool forgotten;            /* an operator has told this node to have it removed */
    uint64_t down_ns;          /* for how long it has been out while this node served */
    uint64_t off_ns;           /* ... since it shut down, which may be long after it went out */
    uint64_t aside_ns;         /* ... and aside, in all, since the pending change began */

    /* Our hellos: */
    enum oc_link link;
    bool asking, failed;
    bool takes_us_for_a_twin;
    char cause[320]; /* of the last failure */
    uint64_t asked_ns, asked_view, asked_offset_us, answered_ns, next_hello_ns;
    uint64_t silent_ns, disagreed_ns; /* time that we ran without an answer; without agreement */

    /* Its last hello: */
    struct oc_hello heard;    /* without its spans */
    struct oc_buf unreached;  /* as in struct oc_hello */
    struct oc_buf forget;     /* likewise */
    uint64_t heard_until_ns;  /* until then it is recent */
    uint64_t promised_ballot; /* the last of our ballots that it has promised */
    uint64_t accepted_ballot; /* ... and accepted */

    struct oc_given_lease grant;
    uint64_t lease_ends_ns, lease_offset_us; /* the lease that it gave us, and our clock then */

    /* See absence.c: */
    bool may_owe;       /* it may have hints for us, and has granted no lease since */
    uint64_t doubt_seq; /* the same, once it is out: for entries up to here */
    bool overlapped;    /* it is no witness of our absences */
    bool hidden_for;    /* the log has said that values are hidden until it is back */

    struct {
        struct oc_progress seen;        /* the greatest that it has shown; 0: unknown */
        struct oc_progress unconfirmed; /* our own at a start, while we compare it */
        uint64_t echo;                  /* the stamp of ours that it last said it had seen */
        uint64_t reset_at;              /* of its last reset that we have heard of */
        uint64_t overflow;    /* the stamp of the last overflow of its hints that it has told us */
        uint64_t compared_ns; /* when it last ceased to say COMPARING; UINT64_MAX: it has not */
        uint64_t comparing_clock; /* of its last such hello */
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

/* This node's part in the choice of the next table. */
struct oc_vote {
    uint64_t promised, accepted; /* ballots; 0: none */
    struct oc_table *table;      /* the accepted one */
    bool binds;                  /* an acceptance is on disk, and so may have been counted */

    /* The vote file: */
    uint64_t version, saving_version, saved_version; /* they count its changes */
    uint64_t saving_view;                            /* 0 unless that save has an acceptance */
    uint64_t saving_directory_id, saved_directory_id;
    uint64_t save_ns; /* when the running save began, or when a failed one is tried again */
    enum { OC_SAVE_IDLE, OC_SAVE_RUNS } save;
    uint64_t last_save_took_ns;
    bool save_failed;
    bool damaged; /* it may lack a vote of an earlier run */

    /* As the leader: */
    enum { OC_LEAD_IDLE, OC_LEAD_PREPARES, OC_LEAD_PROPOSES } phase;
    uint64_t ballot, greatest_seen;
    uint64_t best_ballot;      /* under which a voter has accepted `proposal` */
    struct oc_table *proposal; /* or NULL */
    uint64_t retry_ns;
    uint64_t conflict_ns; /* since when the links have not suited the table; or 0 */
};

enum oc_trouble {
    OC_TROUBLE_NONE,
    OC_TROUBLE_NO_TABLE,
    OC_TROUBLE_TWIN,
    OC_TROUBLE_NO_MAJORITY,
    OC_TROUBLE_LEFT_OUT,
    OC_TROUBLE_CLOSING,
};

struct oc_members {
    struct oc_replica *r;
    struct oc_table *table; /* with epoch 0, it lists the members of a journal of 0.7.0, or none */
    struct peer **peers;    /* by seat key */
    uint32_t peer_count;
    struct peer *self;
    struct oc_vote vote;
    uint64_t serial;

    uint64_t started_ns, adopted_ns;
    uint64_t longest_lease_ms; /* that a member of any table of this run grants */
    uint64_t own_lease_ends_ns;
    uint64_t admitted_epoch; /* of the first table in which this run was up; or 0 */
    bool unpublished;        /* no layout has the table yet */
    bool layout_due;
    bool has_ticked; /* so it knows its contacts */
    bool needs_tokens;
    bool drained;
    enum oc_seeds seeds;
    bool had_fallback;
    uint64_t bootstrap_hash; /* as in struct oc_hello */
    bool factor_warned, zone_warned;

    struct oc_buf held;    /* struct oc_held_range */
    uint64_t distrust_seq; /* entries up to here are invalid, in every range */
    uint64_t ready_seq;    /* as in struct oc_layout */
    uint64_t absent_seq;   /* likewise */
    uint64_t lost_stamp;   /* as in struct oc_members_phase */
    bool unordered;        /* no member has kept the clock running through our absence */
    bool overflowed;       /* at factor 1: hints were lost, and it has not asked for copies yet */
    bool refill_due;       /* it may lack entries that a member which is out has */

    bool unwritable, evicts, fallback;
    bool took_all;      /* it has declined no copy since the cluster was last steady */
    bool drain_due;     /* it begins once this node has joined */
    bool incomplete;    /* FILLING is due or under way */
    bool has_all_hints; /* though it may still catch up on copies */
    uint64_t stop_ns, stop_by_ns;
    bool closing;               /* all members that are up stop together, so the table stays */
    bool has_left;              /* it stops, and has made its last request */
    uint64_t copied_generation; /* the layout for which the copy pass is complete */
    enum { OC_HAND_DUE, OC_HAND_DONE, OC_HAND_FAILED } hand; /* of our hints, at a stop */
    bool has_later_hints;            /* than those, and no successor is sure to have them too */
    uint64_t hello_flags;            /* those that all peers get */
    struct oc_buf unreached, forget; /* as in struct oc_hello */
    uint8_t hint[OC_INDEX_KEY_MAX];  /* for make_hint */

    struct {
        enum oc_trouble trouble;
        uint64_t since_ns, next_warning_ns;
        bool refuses; /* the trouble has lasted */
        char reason[OC_REPLICA_REASON_MAX];
    } standing;

    uint64_t journal_bytes, journal_base; /* now, and when it was last replaced */
    uint64_t journal_epoch;               /* it has the tokens of this table */
    uint64_t journal_held;                /* a hash of its held ranges */
    bool journal_broken;
    uint64_t settled, settled_seq, settled_ns;
    unsigned settled_due;

    struct {
        struct oc_progress at_start; /* 0 once a member has witnessed more */
        uint64_t first_put_seq;      /* of the store, at the start */
        uint64_t lead;               /* from the journal */
        uint64_t lost_until;         /* no write that was lost before this run has a later stamp */
        bool restored;               /* so it may have lost votes too */
    } progress;
    struct {
        uint64_t window_ns;         /* how much of it has passed */
        uint64_t until_ns, rest_ns; /* when the last time aside ends, and its length */
        bool aside;
        bool was_slow_owner;
        uint64_t copy_seq, copies_until_ns; /* see oc_pace_note_copy */
    } pace;
};

static inline void oc_members_log(const struct oc_members *m, bool warning, const char *what,
                                  struct oc_span member) {
    m->r->env.event(m->r->env.ctx, warning, what, member);
}

/* ---- peers.c ---- */

static inline bool oc_has_table(const struct oc_members *m) {
    return m->table->head.epoch != 0;
}
static inline struct oc_row *oc_desired_row(const struct oc_members *m) {
    return &m->self->desired.row;
}
static inline bool oc_is_member(const struct peer *peer) {
    return peer->row->directory_id != 0 && peer->row->role != OC_ROLE_REMOVED;
}
static inline bool oc_is_up(const struct peer *peer) {
    return peer->row->up != 0;
}
/* It went out of its own accord, and so uses no lease. */
static inline bool oc_has_stopped(const struct oc_row *row) {
    return row->presence == OC_PRESENCE_STOPPED;
}
/* Whether the process that the table means answers our hellos. */
static inline bool oc_is_reached(const struct oc_members *m, const struct peer *peer) {
    return peer == m->self ||
           (peer->link == OC_LINK_WORKS && peer->heard.directory_id == peer->row->directory_id);
}
static inline bool oc_has_our_table(const struct oc_members *m, const struct peer *peer) {
    return peer == m->self || peer->heard.view == m->table->head.view;
}
static inline uint64_t oc_flags_of(const struct oc_members *m, const struct peer *peer) {
    return peer == m->self ? m->hello_flags : peer->heard.flags;
}
static inline uint64_t oc_lease_ns(const struct oc_members *m) {
    return oc_lease_ms(m->r, m->table->head.factor) * OC_NS_PER_MS;
}
#define oc_known_each(it, m)                                                                       \
    for (struct peer **at_ = (m)->peers, *(it);                                                    \
         at_ != (m)->peers + (m)->peer_count && ((it) = *at_, true); at_++)

struct peer *oc_known_find(const struct oc_members *m, uint64_t key);
/* Finds or adds it. NULL: no room. */
struct peer *oc_known_add(struct oc_members *m, struct oc_span id, struct oc_span addr);
void oc_known_delete(struct oc_members *m, struct peer *peer);
/* Hellos go to this address once the present one fails. Until then it may be a twin's. */
void oc_known_move(struct peer *peer, struct oc_span addr, struct oc_span tokens);
/* Before a hello, and after an answer. */
void oc_known_review_seat(struct peer *peer, bool answered);
/* Adds a peer for each member of `t`. OC_E_EXHAUSTED. */
int oc_known_add_members(struct oc_members *m, const struct oc_table *t);
/* Points each peer to its row. Call it after m->table or our directory id has changed. */
void oc_known_link_rows(struct oc_members *m);
/* Whether a list of seat keys has this one. */
bool oc_keys_have(const struct oc_buf *keys, uint64_t key);
/* Whether `from` says that its hellos do not reach `to`. */
bool oc_cannot_call(const struct oc_members *m, const struct peer *from, const struct peer *to);
/* For oc_table_has_majority; `arg` is the struct oc_members. */
bool oc_voter_is_reached(const void *arg, const struct oc_member *voter);
/* Whether it does not answer, or is about to exit. */
bool oc_has_gone(const struct oc_members *m, const struct peer *peer);
/* Its desired row, as far as we know it. */
const struct oc_row *oc_wish_of(const struct peer *peer);
/* Whether it is out of its own accord, but was not shutting down when we last heard from it. */
bool oc_is_aside(const struct peer *peer);
static inline bool oc_has_shut_down(const struct peer *peer) {
    return !oc_is_up(peer) && oc_has_stopped(peer->row) && !oc_is_aside(peer);
}
/* Whether it has offered all its values as it stopped, and no member may have declined one. */
bool oc_has_handed_over(const struct oc_members *m, const struct peer *gone);
/* Whether a member that is up announces this flag. */
bool oc_any_up_has(const struct oc_members *m, uint64_t flag);
/* Whether some member has neither answered nor failed to yet. */
bool oc_known_has_unknown(const struct oc_members *m);

/* ---- hello.c ---- */

void oc_hello_tick(struct oc_members *m, uint64_t now_ns, uint64_t step_ns);
void oc_hello_send_due(struct oc_replica_io *io, uint64_t now_ns);
void oc_hello_greet(struct oc_members *m, struct peer *peer);
void oc_hello_greet_all(struct oc_members *m);

/* ---- lease.c ---- */

/* The lease for the response to `h`, in milliseconds; 0: none. */
uint64_t oc_lease_grant(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                        uint64_t now_ns);
/* Whether the response has brought a lease. */
bool oc_lease_take(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                   uint64_t now_ns);
/* A member drops its leases when it adopts a table. */
void oc_lease_hear(const struct oc_members *m, struct peer *peer, const struct oc_hello *h);
/* After an adoption. `came_in`: this node is up, and has been out since the table before. */
void oc_lease_enter_table(struct oc_members *m, bool came_in, uint64_t now_ns);
/* Until when this member may serve reads by an earlier table. */
uint64_t oc_lease_old_until(const struct oc_members *m, const struct peer *peer);
/* Whether no node can serve by an earlier table any more. */
bool oc_lease_all_old_ended(const struct oc_members *m, uint64_t now_ns);
/* Sets the times that workers check without the lock. */
void oc_lease_publish(struct oc_members *m, uint64_t now_ns);

/* ---- vote.c ---- */

/* Leads a ballot if that is this node's turn, and adopts its result. */
void oc_vote_review(struct oc_members *m, uint64_t now_ns);
/* Starts a save of the vote file if one is due. */
void oc_vote_save_due(struct oc_replica_io *io, uint64_t now_ns);
/* OC_HELLO_CAN_VOTE and OC_HELLO_CAN_LEAD. */
uint64_t oc_vote_flags(const struct oc_members *m, uint64_t now_ns);
/* The tables in `h` point into `scratch`. OC_E_EXHAUSTED. */
int oc_vote_tell(const struct oc_members *m, const struct peer *to, struct oc_hello *h,
                 struct oc_buf *scratch);
/* For a hello that has our table. */
void oc_vote_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h);
/* The table is replaced, or this node ends. */
void oc_vote_clear(struct oc_members *m);
void oc_vote_request_save(struct oc_members *m);
/* After an adoption, once the peers have their rows. */
void oc_vote_enter_table(struct oc_members *m);
/* After the journal. `damaged`: a later file may be lost. OC_E_EXHAUSTED. */
int oc_vote_load(struct oc_members *m, struct oc_span file, bool damaged);

/* ---- recover.c ---- */

/* What becomes of the survivors' values. */
enum oc_recovery { OC_RECOVER_KEEP_VALUES, OC_RECOVER_DROP_DOUBTED, OC_RECOVER_DROP_ALL };

bool oc_recover_succeeds_a_member(const struct oc_members *m); /* see OC_HELLO_SUCCESSOR */
bool oc_recover_awaits_seeds(const struct oc_members *m);      /* see OC_HELLO_AWAITS_SEEDS */
/* Starts the cluster again if its majority has provably ended, and that is this node's turn. */
void oc_recover_review(struct oc_members *m);

/* ---- next.c, links.c ---- */

/* The table that should follow ours. NULL: nothing needs to change, or nothing can yet. */
struct oc_table *oc_next_table(struct oc_members *m, uint64_t now_ns);
/* The same without a vote: only this node is up. NULL when out of memory. */
struct oc_table *oc_next_table_by_force(struct oc_members *m, enum oc_recovery how);
/* Whether calls pass both ways between this node and each member that is up in `t`. */
bool oc_links_reach_all(const struct oc_members *m, const struct oc_table *t,
                        const struct peer *peer);
/* A member of `t` that must be put out because links are broken, or NULL. */
struct oc_member *oc_links_find_victim(const struct oc_members *m, const struct oc_table *t);
/* Whether the reports of broken links have had the time to be complete. */
bool oc_links_are_known(struct oc_members *m, const struct oc_table *t, uint64_t now_ns);
bool oc_wants_in(const struct oc_members *m, const struct peer *peer);

/* ---- removal.c ---- */

/* The time until a member that stays out is removed. */
uint64_t oc_removal_in_ns(const struct oc_members *m, const struct peer *peer);
/* Whether this member, which is out, has been forgotten or has had its time. */
bool oc_removal_is_due(const struct oc_members *m, const struct peer *gone);
/* Whether their values let the members that are out give way: now, or else `in_time`. */
bool oc_removal_is_allowed(const struct oc_members *m, bool in_time);
/* Whether all members that are out give way at once, to a join or a drain in the draft `t`. */
bool oc_removal_clears_the_way(const struct oc_members *m, const struct oc_table *t,
                               bool join_begins);

/* ---- found.c ---- */

/* Founds a cluster if that is this node's turn. */
void oc_found_review(struct oc_members *m);
uint64_t oc_found_bootstrap_hash(const struct oc_members *m);
bool oc_found_may(const struct oc_members *m); /* see OC_HELLO_MAY_FOUND */
/* Whether a node that has left the gossip ring still counts as being in it. */
bool oc_found_still_awaits(const struct oc_members *m, const struct peer *gone, uint64_t now_ns);
/* A node that keeps this one from founding a cluster, or NULL. */
const struct peer *oc_found_obstacle(const struct oc_members *m);
/* Founds one with the nodes that answer. OC_E_EXHAUSTED. */
int oc_found_by_force(struct oc_members *m, enum oc_recovery how);
/* Whether this node is a cluster of one that has never stored anything. */
bool oc_found_is_unused(const struct oc_members *m);
/* Whether this node joins the cluster with this table, to which it does not belong yet. */
bool oc_found_yields_to(const struct oc_members *m, const struct oc_table *t);

/* ---- adopt.c ---- */

/* Puts a later table in force, and takes it over. False: try again later. */
bool oc_adopt(struct oc_members *m, struct oc_table *t);

/* ---- absence.c ---- */

/* While m->table is still the earlier one. Returns whether this node may have been out. */
bool oc_absence_enter_table(struct oc_members *m, const struct oc_table *t);
/* The member has told us all its hints. */
void oc_absence_take_lease(struct oc_members *m, struct peer *peer);
/* Sets the doubts and the witnesses of a layout that has its members. */
void oc_absence_describe(struct oc_members *m, struct oc_layout *l, uint64_t newest_seq);
/* Sets `hides` in a finished layout, and logs what has changed since the published one. */
void oc_absence_report(struct oc_members *m, struct oc_layout *l);
/* Ends the doubt about this member without its hints, as an operator may ask. */
void oc_absence_clear(struct oc_members *m, struct peer *peer);
/* Three numbers of 64 bits for each member: its seat key, `doubt_seq` and two flags. */
int oc_absence_save(const struct oc_members *m, struct oc_buf *out);
void oc_absence_load(struct oc_members *m, struct oc_span bytes);

/* ---- view.c ---- */

/* Publishes the layout if one is due, and the leases. */
void oc_view_publish(struct oc_members *m, uint64_t now_ns);
/* A layout of our table, without doubts and held ranges; see oc_layout_finish. NULL: no memory. */
struct oc_layout *oc_view_sketch(const struct oc_members *m, const struct oc_layout *before);
/* Replaces m->held, as oc_layout_hold says. OC_E_EXHAUSTED. */
int oc_view_hold(struct oc_members *m, const struct oc_layout *l, oc_hold_fn *update, void *arg);

/* ---- standing.c ---- */

void oc_standing_review(struct oc_members *m, uint64_t now_ns);
const char *oc_standing_refusal(const struct oc_members *m); /* as in struct oc_layout */

/* ---- self.c ---- */

enum oc_presence_event {
    OC_SELF_MISSED_WRITES, /* it was out */
    OC_SELF_LOST_RANGES,   /* it owns ranges whose entries it lacks or has invalidated */
    OC_SELF_CAUGHT_UP,     /* it has all hints and copies */
    OC_SELF_HAND_OVER,     /* it is asked to stop */
    OC_SELF_STOP,
    OC_SELF_RESUME, /* it can take writes again */
};

/* After every event: makes the due transitions, and publishes the layout and the leases. */
void oc_self_settle(struct oc_members *m, uint64_t now_ns);
void oc_self_step(struct oc_members *m, enum oc_presence_event event);
/* Call it after changing our desired row. */
void oc_self_announce(struct oc_members *m);
/* Whether the table has our desired row. */
bool oc_self_is_as_desired(const struct oc_members *m);
/* Whether the table has this run of ours as up, and knows of any writes that we have lost. */
bool oc_self_is_admitted(const struct oc_members *m);
/* Whether every member that is up and answers has told us that it has our table. */
bool oc_self_table_is_known(const struct oc_members *m);
/* The sequence number up to which entries are to be invalidated. A value that was admitted before
 * and is still on its way to the store would escape that, so the store now refuses it. */
uint64_t oc_self_fence(struct oc_members *m);
/* The writes that this node coordinates fail, because it may have missed later ones. */
void oc_self_end_writes(struct oc_members *m);
/* This node is no member any more, and will exit. */
void oc_self_end_drain(struct oc_members *m);
/* Every entry so far is invalid. */
void oc_self_invalidate(struct oc_members *m);
/* Hints for this node are lost. They may be later than the writes and hints that are under way. */
void oc_self_note_lost_hints(struct oc_members *m);

/* ---- progress.c ---- */

/* Once the journal is loaded. */
void oc_progress_start(struct oc_members *m);
/* At the admission: moves the clock past the stamps that no running member knows. */
void oc_progress_resume_clock(struct oc_members *m, bool kept_running);
void oc_progress_tell(struct oc_members *m, const struct peer *to, struct oc_hello *h);
void oc_progress_hear(struct oc_members *m, struct peer *peer, const struct oc_hello *h,
                      bool is_response);
void oc_progress_witness(struct peer *peer, struct oc_progress shown);
/* Whether every member that is up has told us how far it has seen us. */
bool oc_progress_is_compared(const struct oc_members *m);
/* Numbers of 64 bits for each member. `stamps` gets its seat key, the stamps of `seen` and
 * `unconfirmed`, and `overflow`. `seqs` gets the two put_seq. */
int oc_progress_save(const struct oc_members *m, struct oc_buf *stamps, struct oc_buf *seqs);
void oc_progress_load(struct oc_members *m, struct oc_span stamps, struct oc_span seqs);

/* ---- pace.c ---- */

void oc_pace_tick(struct oc_members *m, uint64_t step_ns);
void oc_pace_greeted(struct peer *peer, uint64_t rtt_ns);
void oc_pace_note_copy(struct oc_members *m);
bool oc_pace_is_too_slow(const struct peer *peer);

/* ---- hints.c ---- */

/* Memory only; `hint` starts with its type. */
int oc_hints_add(struct oc_members *m, struct peer *peer, struct oc_span hint, uint64_t stamp);
void oc_hints_clear(struct oc_members *m, struct peer *peer);
void oc_hints_free(struct oc_members *m, struct peer *peer); /* memory only */
/* Whether it has been told of all our hints for it. */
static inline bool oc_hints_are_told(const struct peer *peer) {
    return peer->hint_count == 0 || peer->told_at >= peer->owed_at;
}

/* ---- journal.c ---- */

/* Appends the record with its length and checksum. OC_E_EXHAUSTED. */
int oc_journal_frame(struct oc_buf *out, const struct oc_journal_record *record);
/* Reads the next one. False at the end, or if it is damaged. */
bool oc_journal_next(struct oc_span *rest, struct oc_span *ret_bytes,
                     struct oc_journal_record *ret);
/* OC_E_EXHAUSTED. */
int oc_journal_load(struct oc_members *m, struct oc_span bytes);
int oc_journal_append(struct oc_members *m, const struct oc_journal_record *record);
int oc_journal_save_purge(struct oc_members *m, const struct oc_purge *p);
void oc_journal_save_state(struct oc_members *m);
void oc_journal_tick(struct oc_members *m, uint64_t now_ns);

#endif
