/* The membership: the member table, leases, and the hints for members that are out.
 *
 * It publishes a layout and the times of its leases in struct oc_replica. The data path reads
 * those, reports what it has learnt or done as events, and asks which background work is due. The
 * lock is held unless a comment says otherwise. Hellos and operators' requests come through
 * replica.h. */
#ifndef OC_CORE_REPLICA_MEMBERS_H
#define OC_CORE_REPLICA_MEMBERS_H

#include "core/replica/state.h"

/* Sets r->members, also on failure, and loads the journal. OC_E_EXHAUSTED. */
int oc_members_open(struct oc_replica *r, const struct oc_replica_config *cfg);
void oc_members_close(struct oc_members *m);
void oc_members_free(struct oc_members *m);
void oc_members_tick(struct oc_members *m, struct oc_replica_io *io);
void oc_members_check(const struct oc_members *m);

enum oc_members_event_type {
    OC_MEMBERS_HINTS_OVERFLOWED, /* `member` has dropped its hints for us, at `stamp` */
    OC_MEMBERS_RIVAL_COMMITTED,  /* reads in progress must start over */
    OC_MEMBERS_STORED,           /* `member` has shown `progress` in an item */
    OC_MEMBERS_PURGED,           /* `purge` is done on this node */
    OC_MEMBERS_DECLINED,         /* this node had no room for a copy */
    OC_MEMBERS_COPY_ARRIVES,     /* a member begins to push one */
    OC_MEMBERS_HINTS_TOLD,       /* `member` knows of all hints from before `stamp` */
    OC_MEMBERS_HINTS_HANDING,    /* at a stop, this node begins to hand its hints over */
    OC_MEMBERS_HINTS_HANDED,     /* other members have taken them */
    OC_MEMBERS_HINTS_REFUSED,    /* ... or have not */
    OC_MEMBERS_COPIED,           /* the duty is done for `layout` */
};
struct oc_members_event {
    enum oc_members_event_type type;
    uint64_t member, stamp;
    struct oc_progress progress;
    const struct oc_layout *layout;
    const struct oc_purge *purge;
};
void oc_members_step(struct oc_members *m, struct oc_members_event event);

/* Our progress for the reply to this item, or zeros if its sender may not be shown it yet. */
struct oc_progress oc_progress_for(const struct oc_members *m, const struct oc_replica_item *item);
/* Notes the progress in a member's reply to an item that was sent at `asked_ns`. False: the member
 * has restarted, so the reply does not count and the item must be sent again. */
bool oc_progress_take_reply(struct oc_members *m, uint64_t member, uint64_t asked_ns,
                            struct oc_progress shown);

/* What changes between two layouts. */
struct oc_members_phase {
    bool published; /* the layout is the current one */
    bool admitted;  /* the table has this run as up */
    bool stopping;
    bool hands_hints;    /* it stops, and must now pass on its hints for members that are down */
    bool has_handed;     /* ... and has said that it has none, so it takes no more */
    uint64_t lost_stamp; /* at factor 1: when hints for this node were last lost */
};
struct oc_members_phase oc_members_phase(const struct oc_members *m);

enum oc_duty {
    OC_DUTY_NONE,
    OC_DUTY_COPY,      /* offer entries to the members that need them */
    OC_DUTY_LEFTOVERS, /* drop them */
    OC_DUTY_REPAIR,    /* nothing is urgent: compare digests */
};
/* The next pass over the store, which the caller must start. */
enum oc_duty oc_members_next_duty(struct oc_members *m, bool fresh);

/* ---- hints; members are named by their seat keys ---- */

/* The first byte of a hint, before its key. Hints are delivered in this order. */
enum oc_hint_type { OC_HINT_DIRTY, OC_HINT_PURGE, OC_HINT_KEY };

static inline enum oc_hint_type oc_hint_type_of(const struct oc_replica_item *item) {
    return item->op == OC_ITEM_PURGE ? OC_HINT_PURGE : OC_HINT_KEY;
}
static inline struct oc_span oc_hint_key(struct oc_span hint) {
    return oc_span(hint.p + 1, hint.len - 1);
}
/* Records and journals a hint for each member in `members` (seat keys). Returns the clock reading,
 * or 0 on failure. */
uint64_t oc_hints_record(struct oc_members *m, struct oc_span members, enum oc_hint_type type,
                         struct oc_span key, uint64_t stamp);
/* Until when one of `members` may serve reads by an earlier table. */
uint64_t oc_hints_lease_end(const struct oc_members *m, struct oc_span members);
enum oc_owed { OC_OWED_DOWN, OC_OWED_UP, OC_OWED_UNTOLD /* and up */ };
/* The first such member after `after` for which there are hints, or 0. */
uint64_t oc_hints_next_member(const struct oc_members *m, uint64_t after, enum oc_owed which);
/* Whether the member has missed a write, and does not know it yet. */
bool oc_hints_are_untold(const struct oc_members *m, uint64_t member);
void oc_hints_delivered(struct oc_members *m, uint64_t member, struct oc_span hint, uint64_t stamp);
/* Our entries up to this sequence number may be older than this member's hints, whatever their
 * stamps say: no member has kept the clock running through our absence. 0: stamps decide. */
uint64_t oc_absence_unordered_seq(const struct oc_members *m, uint64_t member);
/* To be read only, and only under the lock; NULL if empty. */
struct oc_index *oc_hints_of(const struct oc_members *m, uint64_t member);

/* ---- without the lock ---- */

/* Brackets a call of a write to a member or the store. The result is for oc_pace_end. */
uint32_t oc_pace_begin(struct oc_load *to, uint64_t bytes);
void oc_pace_end(struct oc_load *to, uint32_t weight, bool failed);

#endif
