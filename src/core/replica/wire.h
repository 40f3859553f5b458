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
    OC_ITEM_HINT,      /* take over our hint of this key for the members in `skipped` */
    OC_ITEM_HINT_PURGE,
    OC_ITEM_HINT_DIRTY,
    OC_ITEM_PURGE,  /* delete what has this prefix and is older; hints as for WRITE */
    OC_ITEM_DIRTY,  /* hints for you were dropped: trust nothing that you have */
    OC_ITEM_CLOCK,  /* only tell your clock */
    OC_ITEM_DIGEST, /* `value` sums up what we share, before `stamp`: offer what differs */
    OC_ITEM_FETCH,  /* push your value to the sender, unless it is older than `stamp` */
    OC_ITEM_AWAIT,  /* is that push still running? */
    OC_ITEM_TOUCH,  /* clients read this value; only for members that announce OC_HELLO_EVICTS */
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
    uint64_t view;          /* WRITE, PURGE, FETCH: the sender's */
    struct oc_span skipped; /* WRITE, PURGE, HINT*: the members that need a hint, as seat keys */
    uint64_t hinted_at;     /* from an earlier reply to the same item: the hints are recorded */
    uint64_t primary;       /* WRITE, PURGE: acknowledge only with all read leases */
    uint64_t age_us;        /* how far `stamp` was behind the sender's clock when it was sent */
    uint64_t from; /* the sender's seat key; of a WRITE, only if the sender has stored it */
    struct oc_span content_type; /* WRITE: of `value` */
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

/* A row of the member table. A node announces the *desired* state of its own row. */
struct oc_row {
    struct oc_span id, addr, zone, tokens;
    uint64_t directory_id; /* of the data directory; a node that was removed takes a new one */
    uint64_t run;          /* identifies the process */
    uint64_t seq;          /* counts the desired rows of that process */
    uint64_t role;         /* enum oc_role */
    uint64_t presence;
    uint64_t wanted_factor;
    uint64_t lease_ms; /* the longest that it grants */
    uint64_t reset_at; /* as in struct oc_hello */
    uint64_t voter;
    uint64_t handed; /* STOPPED, and all its hints are with other members */
    /* The epoch in which its stop offered all its values, or 0. It lasts while it catches up. */
    uint64_t copied_in;
    /* FILLING, after a member of its zone was removed. At factor 1: CATCHING_UP, and it needs
     * copies because hints for it have overflowed. */
    uint64_t replaces;
    /* Only the leader sets these: */
    uint64_t up;
    uint64_t outs;        /* how often it was put out */
    uint64_t in_epoch;    /* when it last came in */
    uint64_t out_epoch;   /* when it was last put out; 0: never */
    uint64_t added;       /* the epoch in which it became a member */
    uint64_t seated;      /* the epoch in which its tokens last changed */
    uint64_t drain_epoch; /* when it began to drain; 0: unknown */
    uint64_t incomplete;  /* only in the node's own row in a journal of 0.7.0 or earlier */
};

/* The member table without its rows, which follow as field OC_ROWS_FIELD. A node of 0.8.0 passes
 * it on without `drain_epoch`, `thin_epoch` and `kept_epoch`, so safety must not need those. */
#define OC_ROWS_FIELD 15u
struct oc_table_head {
    uint64_t cluster;
    uint64_t term, term_epoch; /* the clock and the epoch at the last recovery; 0: none */
    uint64_t epoch;            /* 0: this node has no agreed table yet */
    uint64_t view;             /* a hash of the whole table */
    uint64_t factor;
    uint64_t shape_epoch; /* since then, members have only been put out or changed their votes */
    uint64_t lost_epoch;  /* a member that was up before this epoch has gone with its hints */
    uint64_t changes;     /* counts the tables that changed any key's owners or future owners */
    uint64_t moves;       /* ... and those of them that could take a key from a remaining owner */
    uint64_t thin_epoch;  /* the last in which an owner may have lacked copies */
    uint64_t kept_epoch;  /* that of a recovery which keeps values that may be stale; or 0 */
};

#define OC_HELLO_PROTOCOL 2u

/* Request and response of Hello. The sender's desired row follows as field OC_ROWS_FIELD while its
 * table lacks it. Tables are encoded by oc_table_put. */
struct oc_hello {
    uint64_t protocol;
    uint64_t from, to; /* seat keys */
    uint64_t directory_id, run;
    uint64_t serial; /* orders the hellos of a run */
    uint64_t clock;
    uint64_t flags;                              /* enum oc_hello_flags */
    uint64_t lease_ms;                           /* response only; 0: no lease */
    uint64_t cluster, term, epoch, view, factor; /* of the sender's table */
    struct oc_span table;                        /* if the receiver's is older */
    struct oc_span unreached; /* seat keys of the members that do not answer the sender */
    struct oc_span forget;    /* ... that an operator has told it to remove */
    uint64_t bootstrap_hash;  /* without a table: a hash of the nodes that would found one */
    /* See vote.c: */
    uint64_t ballot;
    struct oc_span proposal;
    uint64_t promised, accepted;
    struct oc_span accepted_table;
    /* See progress.c: */
    struct oc_progress progress;      /* the sender's */
    struct oc_progress to_progress;   /* the greatest that the sender has seen of the receiver */
    uint64_t to_directory_id, to_run; /* the receiver's, as the sender knows them */
    uint64_t reset_at;                /* the sender's progress when it last lost writes */
};

enum oc_hello_flags {
    OC_HELLO_OWES = 1,         /* has hints for the receiver */
    OC_HELLO_COPIED = 2,       /* has offered all that others need in this view */
    OC_HELLO_QUIET = 4,        /* has no hints at all */
    OC_HELLO_TOO_SLOW = 8,     /* its writes are held up by the receiver */
    OC_HELLO_EVICTS = 16,      /* it does, or soon will, so it wants TOUCH */
    OC_HELLO_COMPARING = 32,   /* it has yet to learn what the receiver saw before its start */
    OC_HELLO_CAN_VOTE = 64,    /* it can save a vote */
    OC_HELLO_CAN_LEAD = 128,   /* ... and reaches a majority of such voters */
    OC_HELLO_STOPS = 256,      /* it is shutting down */
    OC_HELLO_HIDES = 512,      /* it hides values until a member is back */
    OC_HELLO_FALLBACK = 1024,  /* it routes by the gossip ring, or did so before it had a table */
    OC_HELLO_MAY_FOUND = 2048, /* it has no table, and has reached all its seeds */
    OC_HELLO_LONE = 4096,      /* it is the only member of its cluster */
    OC_HELLO_NEEDS_TOKENS = 8192, /* it could not read a table that left out some tokens */
    OC_HELLO_DUPLICATE = 16384,   /* refused: another process answers with the receiver's id */
    OC_HELLO_BOUND = 32768, /* it has accepted a table, and grants no lease until one is chosen */
    OC_HELLO_STANDBYS = 65536, /* its writes reach a key's standby; not those of 0.8.0 */
    /* Its table has its id with another data directory, whose process has provably ended. */
    OC_HELLO_SUCCESSOR = 131072,
    OC_HELLO_AWAITS_SEEDS = 262144, /* ... but one of its seeds has not answered, or is dead */
    /* With EVICTS: it has declined no copy since the cluster was last steady. */
    OC_HELLO_TOOK_ALL = 524288,
};

/* A journal record holds one of: the state; `settled`; one hint; a finished purge, as a hint for
 * the node itself with the prefix alone. The vote file is a single record. */
struct oc_journal_record {
    uint64_t settled; /* every write with a smaller stamp is committed */
    uint64_t hint_for;
    struct oc_span hint; /* a type byte and a key; empty with hint_for: all were delivered */
    uint64_t stamp;
    uint64_t progress;             /* its stamp; the store keeps the other part */
    uint64_t lead;                 /* with `progress`: of stamps over the wall clock */
    struct oc_span witnessed;      /* with the state and `settled`: see oc_progress_save */
    struct oc_span witnessed_seqs; /* likewise */
    /* The state: */
    struct oc_span table;        /* not empty */
    struct oc_span held;         /* struct oc_held_range; empty: unchanged */
    struct oc_span doubts;       /* see oc_absence_save */
    uint64_t self, directory_id; /* of the node that wrote it */
    uint64_t reset_at, distrust_seq, absent_seq, lost_stamp, unordered, incomplete;
    uint64_t purged_stamp; /* as in struct oc_replica; later purges have their own records */
    /* The vote file has `self`, `directory_id`, `table`, `incomplete` (it may lack a vote) and
     * these: */
    uint64_t promised, accepted;
    struct oc_span accepted_table;
    /* Up to 0.7.0 the state had a factor and rows in place of `table`. An update replaced the rows
     * of the last state, except for their tokens. */
    uint64_t factor, update;
};

enum oc_wire_type {
    OC_WIRE_ITEM,
    OC_WIRE_REPLY,
    OC_WIRE_ROW,
    OC_WIRE_HELLO,
    OC_WIRE_RECORD,
    OC_WIRE_TABLE,
};

/* Appends the struct's fields; with `field` not 0, as a nested message. OC_E_EXHAUSTED. */
int oc_wire_put(struct oc_buf *out, uint32_t field, enum oc_wire_type type, const void *message);
/* Of all fields. Another build may compute another value. */
uint64_t oc_wire_hash(enum oc_wire_type type, const void *message, uint64_t seed);
/* Decodes and validates. OC_E_INVALID. */
int oc_wire_get(struct oc_span bytes, enum oc_wire_type type, void *ret);
/* Decodes the next occurrence of a nested message and advances *rest: 1, 0 at the end, or
 * OC_E_INVALID. */
int oc_wire_next(struct oc_span *rest, uint32_t field, enum oc_wire_type type, void *ret);

#endif
