/* One pool from the stores of many managers.
 *
 * README.md has the states of a copy, and what moves it between them.
 *
 * Only a kept copy is promised, and a promise voids the answers to the store's own open questions
 * about that block. So one copy stays kept, however messages are lost, repeated or delayed. A
 * store that loses a promised copy early revokes its promises.
 *
 * Ages are counted on a logical clock, which advances with each block that is admitted for an
 * engine and follows the clocks of peers. */
#ifndef OC_CORE_KV_POOLING_POOLING_H
#define OC_CORE_KV_POOLING_POOLING_H

#include "base/mem.h"
#include "core/kv/pooling/lag.h"
#include "core/kv/pooling/area.h"
#include "core/kv/pooling/offer.h"
#include "core/kv/pooling/state.h"

/* A list of blocks' codes, and the offsets of those that are still due. */
struct oc_kv_codes {
    struct oc_buf all;
    size_t next, end;
};

static inline uint64_t oc_kv_codes_at(const struct oc_kv_codes *codes, size_t offset) {
    uint64_t code;

    memcpy(&code, codes->all.data + offset, sizeof code);
    return code;
}

/* The borrowed blocks, for loans.h. */
struct oc_kv_loans {
    struct oc_list due, asked, unreviewed;
    uint64_t sought_bytes[OC_KV_SHARES_MAX];
    uint64_t events; /* since the last review began */
    /* What this review assumes of the lenders. */
    enum { OC_KV_LENDERS_SOUND, OC_KV_LENDERS_AWAY, OC_KV_LENDERS_LOST } doubt;
    unsigned grace_ticks; /* that are left for a lender to return */
    bool has_lenders;     /* the last question has found one */

    /* As a lender. */
    bool owes_writes;     /* a promised block may be in the write queue */
    uint64_t skips;       /* of the write queue, when they were last checked */
    unsigned quiet_ticks; /* until the next check */
};

struct oc_kv_pooling {
    struct oc_kv_store *store;
    struct oc_kv_listener sealed, computed, kept, superseded, unpinned, removal, damaged;
    struct oc_kv_loans loans;
    uint64_t clock;
    uint64_t patience_ns;  /* the longest that one request waits for room, in all */
    double patience_bytes; /* the most that can move out in that time */
    struct oc_kv_lag lag;  /* of offers, against that time */
    bool revoked;          /* every peer must be notified; the driver resets it */
    bool alone;            /* there was no peer to ask at the last attempt */
    bool stopping;         /* see drain.h */
    bool offers_older;     /* the stop's current offer is beyond the recent blocks */
    bool active; /* this pool or a peer's has been half full; until then no notice is sent */
    /* A ring of the codes that engines have brought in or back, for notices to their other holders.
     */
    uint64_t *used, used_first, used_end, used_bytes;
    uint64_t congested_bytes;    /* that engines bring in before duplicates yield again */
    uint64_t postponed_until_ns; /* the limit for moves that wait for reads; 0: none has waited */
    struct oc_list questions;
    struct oc_kv_codes urgent; /* handoffs and retained prefixes, which a stop sends first */
    struct oc_kv_codes
        inherited;            /* promised to draining peers, which may return with them on SSD */
    unsigned inherited_ticks; /* until those are forgotten */
    int64_t
        credit_bytes[OC_KV_SHARES_MAX]; /* saved or fetched by engines, less what has moved out */
    struct oc_kv_area areas[OC_KV_LEVELS][OC_KV_SHARES_MAX];
    /* There is work, which can wait for more unless it is `urgent`. It must not call the store. */
    void (*on_work)(struct oc_kv_pooling *p, bool urgent);
    /* Requests that wait for room should ask again. It must not call the store. May be NULL. */
    void (*on_room)(void *arg);
    void *on_room_arg;
};

/* The store has all its shares. `ssd` may be NULL. */
int oc_kv_pooling_init(struct oc_kv_pooling *p, struct oc_kv_store *s,
                       const struct oc_kv_ssd_index *ssd,
                       void (*on_work)(struct oc_kv_pooling *p, bool urgent));
void oc_kv_pooling_done(struct oc_kv_pooling *p);
/* Returns the first rule about the states of copies that does not hold, or NULL. For tests, between
 * calls of the store. `open` is the offer that this manager is sending, and may be empty. */
const char *oc_kv_pooling_check(const struct oc_kv_pooling *p, const struct oc_kv_offer *open);
/* Call it every OC_KV_LOANS_TICK_MS. */
void oc_kv_pooling_tick(struct oc_kv_pooling *p);
/* A message from a peer has arrived. */
void oc_kv_pooling_hear(struct oc_kv_pooling *p, uint64_t clock);
uint64_t oc_kv_pooling_surplus_bytes(const struct oc_kv_pooling *p, enum oc_kv_level level);
/* Whether a request of any tenant waits for room. */
bool oc_kv_pooling_is_awaited(const struct oc_kv_pooling *p);
void oc_kv_pooling_wake_requests(const struct oc_kv_pooling *p);
/* A block takes room here, so others may have to move. */
void oc_kv_pooling_note_admitted(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns);

/* ---- duplicates ---- */

void oc_kv_pooling_queue_notice(struct oc_kv_pooling *p, uint64_t code);
/* Remembers the promised blocks of a draining peer's offer, for half an hour. */
void oc_kv_pooling_inherit(struct oc_kv_pooling *p, const struct oc_kv_offer *o);
/* That peer may be back, so they get notices. Its copies then become the room for the next stop. */
void oc_kv_pooling_notice_inherited(struct oc_kv_pooling *p);
/* A copy that is hot or held cannot yield. One that is held counts as used when it is released. */
bool oc_kv_pooling_may_yield(struct oc_kv_copies c);
/* Fills an empty offer with the next blocks for a notice. False if none are waiting. Here and
 * below, the offer may stay empty although work was done. */
bool oc_kv_pooling_take_used(struct oc_kv_pooling *p, struct oc_kv_offer *o);
/* A load has reached its deadline with so many bytes still on peers. The link then limits the hits,
 * and not the room, so this host keeps its duplicates for a while. */
void oc_kv_pooling_note_late(struct oc_kv_pooling *p, uint64_t bytes);
/* Reduces a peer's notice to the copies that may become surplus, and opens it as a question.
 * Blocks that the peer has superseded need none. `in_memory`: the peer lends nothing. */
void oc_kv_pooling_ask(struct oc_kv_pooling *p, struct oc_kv_offer *o, bool in_memory);
/* Makes the promised blocks of an open question surplus. */
void oc_kv_pooling_yield(struct oc_kv_pooling *p, struct oc_kv_offer *o);
/* Marks the blocks of a peer's offer that this store promises to keep. If two managers ask each
 * other at once, only the `senior` one promises. */
void oc_kv_pooling_promise(struct oc_kv_pooling *p, struct oc_kv_offer *o, bool senior);
/* A manager may have gone, so every surplus block needs a new promise. */
void oc_kv_pooling_recheck(struct oc_kv_pooling *p);
/* A peer has revoked its promises, including those that are on their way. */
void oc_kv_pooling_hear_revocation(struct oc_kv_pooling *p);
/* Fills an empty offer with those blocks. False if none are left. */
bool oc_kv_pooling_take_unconfirmed(struct oc_kv_pooling *p, enum oc_kv_level level,
                                    struct oc_kv_offer *o);

#endif
