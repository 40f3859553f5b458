/* One pool from the stores of many managers.
 *
 * A copy is either kept or surplus. Surplus copies still serve hits, but are evicted first, so free
 * and surplus bytes together are a store's room. A copy becomes surplus in two ways:
 *
 * - A peer's engines have used the block since, it is not hot here, and that peer promises to keep
 *   it.
 * - It is the next to be evicted anyway, and is offered to a peer with more room or colder blocks.
 *   It is taken back unless a peer promises to keep it.
 *
 * Only a kept copy is promised, and a promise voids the answers to the store's own open questions
 * about that block. So one copy stays kept, however messages are lost, repeated or delayed. A
 * store that loses a promised copy early revokes its promises.
 *
 * Ages are counted on a logical clock, which advances with each block that is admitted for an
 * engine and follows the clocks of peers. */
#ifndef OC_CORE_KV_POOLING_POOLING_H
#define OC_CORE_KV_POOLING_POOLING_H

#include "core/kv/pooling/lag.h"
#include "core/kv/block/store.h"

#define OC_KV_OFFER_BLOCKS 128u

struct oc_kv_offered {
    uint64_t code;
    uint32_t idle_since;
    bool reused;
    bool promised; /* by the receiver of the offer */
    bool voided;   /* its sender has promised the block meanwhile */
    uint8_t hash_len, parent_len;
    uint8_t hash[OC_KV_HASH_MAX], parent[OC_KV_HASH_MAX];
};

/* Blocks of one namespace, parents first. It pins none of them. */
struct oc_kv_offer {
    struct oc_list link;        /* among the open questions */
    struct oc_kv_namespace *ns; /* referenced, or NULL */
    size_t count;
    struct oc_kv_offered blocks[OC_KV_OFFER_BLOCKS];
};

/* The share that wants to move blocks out. */
struct oc_kv_need {
    uint64_t capacity_bytes, room_bytes;
    bool draining;
    uint64_t wanted_bytes; /* the room that a request waits for, or 0 */
};

/* How a save or a query fills the pool. It starts zeroed. */
struct oc_kv_pace {
    uint64_t blocks;              /* that it may allocate before it asks again */
    uint64_t since_ns, waited_ns; /* since_ns: 0 unless it waits */
    bool stepped;                 /* it has been given less than it asked for */
};

/* A peer's answer to that. */
struct oc_kv_bid {
    uint64_t accepted_bytes, room_bytes;
    uint32_t coldness; /* the weighted age of the warmest block that it would evict */
};

/* A drain's search for a peer that takes its next blocks. */
struct oc_kv_drain_search {
    uint64_t patience_ns; /* for a stalled peer, while there is no bid */
    uint64_t bid_ns;      /* of the last bid, or of the drain's start */
    size_t asked;         /* peers that have made none */
};

/* What one round of probes has found. */
struct oc_kv_probes {
    bool has_bid;
    bool passed_stalled; /* a peer was not asked because it is stalled */
    size_t asked;        /* peers whose turn it was */
    size_t peers;        /* that could be asked, or more */
};

struct oc_kv_pooling {
    struct oc_kv_store *store;
    struct oc_kv_listener sealed, kept, removal;
    uint64_t clock;
    uint64_t patience_ns; /* the longest that one request waits for room, in all */
    struct oc_kv_lag lag; /* of offers, against that time */
    bool revoked;         /* every peer must be notified; the driver resets it */
    bool alone;           /* the last probe had no peer to ask */
    bool active;          /* this pool or a peer's has been half full; until then nothing is sent */
    /* A ring of the codes that engines have brought in or back, for notices to their other holders.
     */
    uint64_t *used, used_first, used_end, used_bytes;
    struct oc_list questions;
    struct oc_kv_pooling_share {
        int64_t credit_bytes;       /* saved or fetched by engines, less what has moved out */
        uint64_t admitted_bytes;    /* since peers last refused to take more */
        uint64_t unconfirmed_bytes; /* surplus whose keeper may have gone */
        uint64_t moving_bytes;      /* surplus that has no keeper yet */
        uint64_t wanted_bytes;      /* see struct oc_kv_need */
        bool refused;               /* that room was not to be had */
    } shares[OC_KV_SHARES_MAX];
    /* There is work, which can wait for more unless it is `urgent`. It must not call the store. */
    void (*on_work)(struct oc_kv_pooling *p, bool urgent);
    /* Requests that wait for room should ask again. It must not call the store. May be NULL. */
    void (*on_room)(void *arg);
    void *on_room_arg;
};

int oc_kv_pooling_init(struct oc_kv_pooling *p, struct oc_kv_store *s,
                       void (*on_work)(struct oc_kv_pooling *p, bool urgent));
void oc_kv_pooling_done(struct oc_kv_pooling *p);
/* A message from a peer has arrived. */
void oc_kv_pooling_hear(struct oc_kv_pooling *p, uint64_t clock);
uint64_t oc_kv_pooling_surplus_bytes(const struct oc_kv_pooling *p);

void oc_kv_offer_init(struct oc_kv_offer *o);
void oc_kv_offer_clear(struct oc_kv_offer *o);
/* Whether its first block, where a read begins, is still in the pool. */
bool oc_kv_offer_intact(const struct oc_kv_offer *o);
/* Removes the promised blocks and returns their bytes. */
uint64_t oc_kv_offer_remove_promised(struct oc_kv_offer *o);

/* ---- duplicates ---- */

/* Fills an empty offer with the next blocks for a notice. False if none are waiting. Here and
 * below, the offer may stay empty although work was done. */
bool oc_kv_pooling_take_used(struct oc_kv_pooling *p, struct oc_kv_offer *o);
/* Reduces a peer's notice to the copies that may become surplus, and opens it as a question. */
void oc_kv_pooling_ask(struct oc_kv_pooling *p, struct oc_kv_offer *o);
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
bool oc_kv_pooling_take_unconfirmed(struct oc_kv_pooling *p, struct oc_kv_offer *o);

/* ---- moves ---- */

struct oc_kv_need oc_kv_pooling_need(const struct oc_kv_pooling *p, size_t share, bool draining);
/* If the share should move blocks out, puts the first of them into an empty offer. */
bool oc_kv_pooling_sample(struct oc_kv_pooling *p, size_t share, bool draining,
                          struct oc_kv_offer *o);
/* How much this store takes of blocks that are as old as the first of a peer's offer. */
struct oc_kv_bid oc_kv_pooling_bid(const struct oc_kv_pooling *p, const struct oc_kv_offer *o,
                                   struct oc_kv_need need);
/* Shortens a move to what displaces no warmer block, after others of `pending_bytes`. */
void oc_kv_pooling_trim(const struct oc_kv_pooling *p, struct oc_kv_offer *o,
                        uint64_t pending_bytes);
bool oc_kv_bid_beats(struct oc_kv_bid a, struct oc_kv_bid b);
/* Replaces a sample with up to `bytes` of the coldest blocks, which become surplus. */
void oc_kv_pooling_take_coldest(struct oc_kv_pooling *p, size_t share, uint64_t bytes,
                                struct oc_kv_offer *o);
/* The same for a drain: the chains that were used last, each from its beginning. Blocks that are on
 * SSD become surplus too, but enter the offer only `with_backed`. */
void oc_kv_pooling_take_warmest(struct oc_kv_pooling *p, size_t share, uint64_t bytes,
                                bool with_backed, struct oc_kv_offer *o);
/* Whether a drain probes again. It gives blocks up only after every peer has had its chance. */
bool oc_kv_drain_asks_again(struct oc_kv_drain_search *s, struct oc_kv_probes round,
                            uint64_t now_ns);
/* The offer's blocks that are surplus here are kept again, at the offer's ages. */
void oc_kv_pooling_take_back(const struct oc_kv_offer *o);
/* The same for this store's own offer, which has ended. */
void oc_kv_pooling_end(struct oc_kv_pooling *p, const struct oc_kv_offer *o);
/* Gives the guests that have arrived for a peer's offer their parents and ages. */
void oc_kv_pooling_adopt(const struct oc_kv_offer *o);
/* Counts the bytes that a move has placed. After 0, the share waits for further admissions. */
void oc_kv_pooling_moved(struct oc_kv_pooling *p, size_t share, uint64_t bytes);
/* A peer has gained room for this share, which ends that wait. */
void oc_kv_pooling_retry(struct oc_kv_pooling *p, size_t share);

/* A request for a large part of the pool would evict warm blocks, so it goes in steps and lets them
 * move out in between. This sets pace->blocks for a request that has `left` blocks to go; after 0,
 * call it again after `on_room` or an unpin, or when its patience ends. `p` is NULL if pooling is
 * off. */
void oc_kv_pooling_pace(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns, uint64_t left,
                        bool may_wait, uint64_t now_ns, struct oc_kv_pace *pace);
/* An offer has ended after this time. It is `decisive` if it has settled whether there is room. */
void oc_kv_pooling_note_time(struct oc_kv_pooling *p, uint64_t took_ns, bool decisive);
/* No move will come soon, so the waiting requests go on. */
void oc_kv_pooling_relent(struct oc_kv_pooling *p);

#endif
