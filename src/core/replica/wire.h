/* The messages of proto/ocache_replica.proto, and the records of the journal. Every field is a
 * varint or bytes, so one table for each message drives its encoder and decoder. Spans point into
 * the decoded bytes. */
#ifndef OC_CORE_REPLICA_WIRE_H
#define OC_CORE_REPLICA_WIRE_H

#include "base/mem.h"

/* No stamp or clock reading is later: the year 2200. */
#define OC_STAMP_MAX ((UINT64_C(7258118400) * 1000000) << 8)

/* This bit is set in the stamp of a conditional write. */
#define OC_STAMP_CONDITIONAL 0x80u

/* How far a node's data directory has come; see members/progress.c. 0: that part is not sent. */
struct oc_progress {
    uint64_t stamp;   /* the greatest stamp or clock reading in its store and its journal */
    uint64_t put_seq; /* the store's sequence number of the last value or marker */
};

enum oc_item_op {
    OC_ITEM_WRITE = 1, /* store it, and record a hint for each member in `skipped` */
    OC_ITEM_COMMIT,    /* every party has this write or a hint of it */
    OC_ITEM_OFFER,     /* do you want this value? */
    OC_ITEM_REPAIR,    /* the same, but a node that evicts does not want keys that it lacks */
    OC_ITEM_HINTED,    /* you missed this write: forget what is older, and say if you want it */
    OC_ITEM_OUTDATE,   /* forget what is older */
    OC_ITEM_HINT,      /* take over our hint of this key for the members in `skipped` */
    OC_ITEM_HINT_PURGE,
    OC_ITEM_HINT_DIRTY,
    OC_ITEM_PURGE,  /* delete what has this prefix and is older; hints as for WRITE */
    OC_ITEM_DIRTY,  /* hints for you were dropped: trust nothing that you have */
    OC_ITEM_CLOCK,  /* only tell your clock */
    OC_ITEM_DIGEST, /* `value` sums up what we share, before `stamp`: offer what differs */
    /* Only for members that announce OC_HELLO_LENDS, or OC_HELLO_EVICTS for the last: */
    OC_ITEM_FETCH, /* push your value to the sender, unless it is older than `stamp` */
    OC_ITEM_AWAIT, /* is that push still running? */
    OC_ITEM_TOUCH, /* clients read this value */
    OC_ITEM_LAST = OC_ITEM_TOUCH,
};

/* As enum oc_object_kind of the store. */
enum oc_copy_kind { OC_COPY_VALUE, OC_COPY_DELETED, OC_COPY_MISSING };

struct oc_replica_item {
    uint64_t op; /* enum oc_item_op */
    struct oc_span key;
    uint64_t stamp;
    uint64_t kind; /* enum oc_copy_kind */
    uint64_t expires_at_s;
    struct oc_span value;
    uint64_t view;              /* WRITE, PURGE: the sender's */
    union {                     /* seat keys, 8 bytes each; one field on the wire */
        struct oc_span skipped; /* WRITE, PURGE, HINT*: the members that need a hint */
        struct oc_span
            unreachable; /* OFFER, REPAIR, HINTED: a member that the sender sees as down */
    };
    uint64_t hinted_at; /* from an earlier reply to the same item: the hints are recorded */
    uint64_t primary;   /* WRITE: acknowledge only with all read leases */
    uint64_t age_us;    /* how far `stamp` was behind the sender's clock when it was sent */
    uint64_t from;      /* the sender's seat key; of a WRITE, only if the sender has stored it */
    struct oc_span content_type; /* WRITE: of `value` */
    uint64_t epoch;              /* FETCH: of the sender's layout */
    uint64_t reads, len;         /* TOUCH: as in struct oc_copy; OFFER: `len` has the key too */
    uint64_t expiry_detail;      /* WRITE: core/seglog/expiry.h */
    struct oc_progress from_progress; /* WRITE, PURGE: the sender's, once it has made the change */
};

static inline bool oc_item_has_reply(const struct oc_replica_item *item) {
    return item->op != OC_ITEM_COMMIT && item->op != OC_ITEM_TOUCH;
}

enum oc_answer {
    OC_ANSWER_DONE,
    OC_ANSWER_WANT,  /* push the value */
    OC_ANSWER_LATER, /* ask again */
    OC_ANSWER_FAILED,
    OC_ANSWER_COMING, /* FETCH, AWAIT: the push is running */
};

#define OC_REPLACED_BY_NOTHING 1u

struct oc_reply {
    uint64_t answer; /* enum oc_answer */
    uint64_t wait_ms;
    uint64_t hinted_at;
    union { /* one field on the wire; the answer and the item's `op` select the member */
        uint64_t error;       /* FAILED: the status code, positive */
        uint64_t deleted;     /* PURGE: how many keys */
        uint64_t clock;       /* CLOCK */
        uint64_t replaced_by; /* WRITE: 0 if the key's entry is this write, else the entry's stamp
                                 if that is greater, else OC_REPLACED_BY_NOTHING. That also marks
                                 a conditional write whose sender has hints to be told. */
        uint64_t rival;       /* HINTED: the stamp of a pending rival write, or 0 */
    };
    struct oc_progress progress; /* the member's, once it has what the item changes */
};

/* Whether a node has lost touch with a member, and has every write since then in its split log. */
enum oc_split_mark { OC_SPLIT_NONE, OC_SPLIT_LOGGED, OC_SPLIT_UNLOGGED };

/* A row of the member table. Only the member changes it, except that anyone may advance `role`. */
struct oc_row {
    struct oc_span id, addr, zone, tokens;
    uint64_t birth; /* clock when it joined; a greater one replaces the whole row */
    uint64_t seq;   /* counts its own changes */
    uint64_t role;  /* enum oc_role */
    uint64_t presence;
    uint64_t wanted_factor;
    uint64_t voter;
    uint64_t served;   /* how often it became READY */
    uint64_t handed;   /* STOPPED, and all its hints are with other members */
    uint64_t doubted;  /* journal only: it may have recorded hints for us since */
    uint64_t replaces; /* FILLING, after a member of its zone was removed */
    uint64_t newcomer; /* its join or drain has no effect until every member knows of it */
    uint64_t split;  /* enum oc_split_mark; each node's own, but a new one adopts a removed row's */
    uint64_t lapses; /* how often it has found that the log of a split is incomplete */
    uint64_t missed; /* journal only: as in struct peer */
    uint64_t foreign;         /* likewise */
    uint64_t run, overlapped; /* likewise */
};

/* The owners that a node is in touch with. */
struct oc_side {
    uint64_t owners;
    uint64_t least; /* of their seat keys; it decides between sides of one size */
};

/* Request and response of Hello. Rows follow as field OC_ROWS_FIELD. */
#define OC_ROWS_FIELD 15u
struct oc_hello {
    uint64_t from, to; /* seat keys */
    uint64_t run;      /* changes when the sender was absent, or may have forgotten rows */
    uint64_t clock;
    uint64_t view;
    uint64_t factor, factor_epoch;
    struct oc_side side;    /* the sender's, without the receiver */
    uint64_t flags;         /* enum oc_hello_flags */
    uint64_t removed_birth; /* not 0: the sender has removed the receiver with this birth */
    uint64_t lease_ms;      /* response only */
    uint64_t to_birth;      /* of the member that the sender knows under the receiver's id */
    uint64_t birth;         /* the sender's */
    uint64_t session;       /* the sender has given up the calls of earlier sessions */
    /* See progress.c: */
    struct oc_progress progress;    /* the sender's */
    struct oc_progress to_progress; /* the greatest that the sender has seen of the receiver */
    uint64_t reset_at; /* the sender's progress when it last lost its data; 0: it does not track its
                          progress */
    uint64_t founded;  /* of a stray node: the earliest birth in its group */
    uint64_t to_run;   /* the receiver's, as last heard, or 1; 0: the sender ignores COMPARING */
};

enum oc_hello_flags {
    OC_HELLO_OWES = 1,     /* has hints for the receiver */
    OC_HELLO_COPIED = 2,   /* has offered all that others need in this view */
    OC_HELLO_QUIET = 4,    /* has no hints at all, and no split log to replay */
    OC_HELLO_NO_OWNER = 8, /* it is joining, or has left */
    OC_HELLO_CUT_OFF = 16, /* its own hellos do not reach the receiver, so it grants no lease */
    OC_HELLO_ALL_UP = 32,  /* it sees every member as up, and is not stopping */
    OC_HELLO_DRAINED = 64, /* it has removed the receiver because its drain was complete */
    OC_HELLO_UNSURE =
        128, /* it has removed the receiver, and its side may be larger than it says */
    OC_HELLO_MISSED = 256,     /* it has had the receiver as down since that last gave it a lease */
    OC_HELLO_UNLOGGED = 512,   /* it has marked the receiver so */
    OC_HELLO_LENDS = 1024,     /* it understands FETCH and AWAIT */
    OC_HELLO_TOO_SLOW = 2048,  /* its writes are held up by the receiver */
    OC_HELLO_EVICTS = 4096,    /* it does, or soon will, so it wants TOUCH */
    OC_HELLO_GAPS = 8192,      /* some of its writes may no longer be stored anywhere */
    OC_HELLO_LONE = 16384,     /* it has always been alone, and its split log has all its writes */
    OC_HELLO_USED = 32768,     /* its cluster has taken writes */
    OC_HELLO_ANY_GAPS = 65536, /* it or another member has reported gaps */
    OC_HELLO_APART = 131072,   /* one of its members has timed out */
    OC_HELLO_STRAY = 262144,   /* like LONE, in a group that has never reached all its seeds */
    OC_HELLO_SEEKS = 524288,   /* it is lone or stray, and has not reached all its own seeds */
    OC_HELLO_STARTING = 1048576,  /* it has no layout yet, so it serves nothing */
    OC_HELLO_REJECTED = 2097152,  /* the receiver rejects its token or TLS handshake */
    OC_HELLO_COMPARING = 4194304, /* it has yet to learn what the receiver saw before its start */
};

/* A journal record holds one of: the state with its rows; an update; `settled`; one hint; a
 * finished purge, as a hint for the node itself with the prefix alone; `discarded_stamp`. */
struct oc_journal_record {
    struct oc_span held; /* struct oc_held_range; not empty: this is the state */
    uint64_t factor, factor_epoch;
    uint64_t settled; /* every write with a smaller stamp is committed */
    uint64_t hint_for;
    struct oc_span hint; /* a type byte and a key; empty with hint_for: all were delivered */
    uint64_t stamp;
    uint64_t self;            /* state: the seat key of the node that wrote it */
    uint64_t leftover_op;     /* state: how leftovers are still to be offered */
    uint64_t apart_stamp;     /* state: as in struct oc_members; OC_STAMP_MAX while it grows */
    uint64_t split;           /* `hint` is an entry of the split log; empty: the log has ended */
    uint64_t disputed;        /* state: as in struct oc_members */
    uint64_t progress;        /* its stamp; the store keeps the other part */
    uint64_t reset_at;        /* state */
    struct oc_span witnessed; /* with the state and `settled`: see oc_progress_save */
    struct oc_span witnessed_seqs; /* likewise */
    uint64_t distrust_seq;         /* state */
    uint64_t stored_until_s;       /* state: as in struct oc_members */
    uint64_t lone, stray;          /* state: as the hello flags */
    uint64_t ownerless_stamp;      /* like apart_stamp */
    uint64_t lead;                 /* with `progress`: of stamps over the wall clock */
    uint64_t update;       /* its rows replace those of the last state, except for the tokens */
    uint64_t found_seeds;  /* state, if `lone` */
    uint64_t purged_stamp; /* state: as in struct oc_replica; later purges have their own records */
    uint64_t discarded_stamp; /* state, or alone: as in struct oc_members */
};

enum oc_wire_type { OC_WIRE_ITEM, OC_WIRE_REPLY, OC_WIRE_ROW, OC_WIRE_HELLO, OC_WIRE_RECORD };

/* Appends the struct's fields; with `field` not 0, as a nested message. OC_E_EXHAUSTED. */
int oc_wire_put(struct oc_buf *out, uint32_t field, enum oc_wire_type type, const void *message);
/* Of all fields. It is not for the wire or the disk. */
uint64_t oc_wire_hash(enum oc_wire_type type, const void *message, uint64_t seed);
/* Decodes and validates. OC_E_INVALID. */
int oc_wire_get(struct oc_span bytes, enum oc_wire_type type, void *ret);
/* Decodes the next occurrence of a nested message and advances *rest: 1, 0 at the end, or
 * OC_E_INVALID. */
int oc_wire_next(struct oc_span *rest, uint32_t field, enum oc_wire_type type, void *ret);

#endif
