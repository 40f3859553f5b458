/* A fetch brings a run of blocks from one peer into the pool: it waits for a ticket, opens a window
 * if none is cached, authorizes, reads, and closes the ticket. It does not depend on who waits for
 * it. When they have all left, it goes on for at most a second. */
#ifndef OC_KV_TRANSFER_FETCH_H
#define OC_KV_TRANSFER_FETCH_H

#include "core/kv/catalog/choice.h"
#include "core/kv/request/fill.h"
#include "core/kv/ticket/book.h"
#include "kv/transfer/peers.h"

struct oc_kv_fetch;

struct oc_kv_fetcher {
    struct oc_kv_tier tier;
    const struct oc_kv_transfer *transfer;
    struct oc_book book;
    struct oc_kv_peers peers;
    struct oc_list queued;  /* waiting for a ticket, oldest first */
    struct oc_list fetches; /* running */
    struct oc_list closing; /* overdue, or ended and not yet acknowledged as closed */
    size_t queued_count;
    struct oc_timer tick, dequeue;
    struct oc_list discoveries;    /* that wait for their turn; see discovery.h */
    size_t discovery_keys;         /* of those that have it */
    uint64_t turns, answered_turn; /* given so far; of the discovery that had the last answer */
    uint64_t answers;
    uint64_t series; /* the last that a query was given */
    unsigned overdue;
    bool stopped;
    struct oc_timer drain;
    uint64_t drain_until_ns;
    void (*drained)(struct oc_kv_fetcher *f);
};

struct oc_kv_plan {
    struct oc_kv_uuid owner;
    struct oc_kv_keys keys; /* 1 to OC_TICKET_KEYS */
    uint64_t sequences[OC_TICKET_KEYS];
    struct oc_speed_query query;
    struct oc_span last; /* of the query's keys that the owner has; may be empty */
    uint64_t series;     /* see struct oc_kv_read */
    unsigned stripes;    /* likewise */
    bool insists;        /* it accepts no referral */
    bool trial;          /* it only measures the peer, so nobody finds or joins it */
    bool moved_in;       /* the peer moves these blocks here; no engine has asked for them */
};

/* It waits for `count` blocks of a fetch, from the one at `first` on. */
struct oc_kv_fetch_waiter {
    struct oc_list link;
    struct oc_kv_fetch *fetch; /* NULL once the wait has ended */
    size_t first, count;
    struct oc_kv_block **blocks; /* has room for `count` */
    /* The fetch has ended, was given up, or its peer is stalled. The rest is set before this. */
    void (*ended)(struct oc_kv_fetch_waiter *w);
    bool waits_for_room; /* see struct oc_speed_fetch; its query keeps this up to date */

    uint64_t grant_ns; /* how long the fetch waited for its grant */
    size_t arrived; /* leading `blocks`; they are sealed, and the waiter has a reference to each */
    enum oc_kv_miss miss;
    enum oc_kv_attempt attempt;
    struct oc_kv_referral referral;
};

void oc_kv_fetcher_init(struct oc_kv_fetcher *f, const struct oc_kv_transfer *transfer);
/* Before a stop: gives Mooncake fetches up to 3 s to end and close their tickets, because nothing
 * else releases their holds. `drained` may be called inside this. */
void oc_kv_fetcher_drain(struct oc_kv_fetcher *f, void (*drained)(struct oc_kv_fetcher *f));
/* Drops everything but the running reads, which end with the transport. Nobody may be waiting. */
void oc_kv_fetcher_stop(struct oc_kv_fetcher *f);
void oc_kv_fetcher_done(struct oc_kv_fetcher *f); /* after the reads have ended */

/* False while this peer is stalled, and for a moment after it was stuck or could not be reached. */
bool oc_kv_fetcher_trusts(const struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner);
/* Whether the last fetch from this peer failed, not long ago. */
bool oc_kv_fetcher_suspects(const struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner);
/* Whether this member is stalled. Ask at every tick of a wait for it. */
bool oc_kv_fetcher_watch(struct oc_kv_fetcher *f, const struct oc_kv_member *member);
/* Brings its speed and load up to date. */
void oc_kv_fetcher_measure(struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner);
/* Its speed and load. The fields for one query are zero. */
struct oc_speed_holder oc_kv_fetcher_holder(const struct oc_kv_fetcher *f,
                                            const struct oc_kv_uuid *owner);
/* The same with the `ahead_` fields and `foreign_fetches` for this query. */
struct oc_speed_holder oc_kv_fetcher_holder_for(const struct oc_kv_fetcher *f,
                                                const struct oc_kv_uuid *owner,
                                                const struct oc_speed_query *query);
/* Whether a query with `held` tickets may take one for a fetch that nobody needs yet. */
bool oc_kv_fetcher_has_spare(const struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner,
                             unsigned held);

/* A fetch that brings this block from a peer that is not stalled, and the block's place in it; or
 * NULL. */
struct oc_kv_fetch *oc_kv_fetch_find(const struct oc_kv_fetcher *f,
                                     const struct oc_kv_namespace *ns, struct oc_span hash,
                                     size_t *ret_index);
/* Copies the plan. Returns OC_KV_NO_MISS and the fetch, or why it could not start. */
enum oc_kv_miss oc_kv_fetch_start(struct oc_kv_fetcher *f, struct oc_kv_namespace *ns,
                                  const struct oc_kv_plan *plan, struct oc_kv_fetch **ret);
/* The caller has set first, count, blocks and ended. */
void oc_kv_fetch_join(struct oc_kv_fetch *fetch, struct oc_kv_fetch_waiter *w);
/* Stops waiting, also after the wait has ended. It seals the blocks that have arrived so far,
 * releases the waiter's, and calls nobody back. */
void oc_kv_fetch_leave(struct oc_kv_fetcher *f, struct oc_kv_fetch_waiter *w);
/* Gives it up as too slow, and ends all waits for it inside this call. */
void oc_kv_fetch_replace(struct oc_kv_fetch *fetch);
const struct oc_kv_uuid *oc_kv_fetch_owner(const struct oc_kv_fetch *fetch);
struct oc_fetch_progress oc_kv_fetch_measure(const struct oc_kv_fetch *fetch);
/* For the tier's operation of that name, but without its `bytes`. */
struct oc_kv_progress oc_kv_fetch_connection(const struct oc_kv_fetch *fetch);
/* The reason for a miss if a wait for it ends now. */
enum oc_kv_miss oc_kv_fetch_timeout(const struct oc_kv_fetch *fetch);
/* A number that changes whenever the fetch makes progress. */
uint64_t oc_kv_fetch_progress(const struct oc_kv_fetch *fetch);

#endif
