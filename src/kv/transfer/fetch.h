/* A fetch brings a run of blocks from one peer into the pool: it reserves a ticket, opens a window
 * if none is cached, authorizes, reads, and closes the ticket. It does not depend on who waits for
 * it, and runs to its own three-second deadlines when they have left. */
#ifndef OC_KV_TRANSFER_FETCH_H
#define OC_KV_TRANSFER_FETCH_H

#include "core/catalog/choice.h"
#include "core/ticket/book.h"
#include "kv/transfer/transfer.h"

struct oc_kv_fetch;

struct oc_kv_fetcher {
    const struct oc_kv_transfer *transfer;
    struct oc_book book;
    struct oc_list fetches;        /* running */
    struct oc_list closing;        /* overdue, or ended and not yet acknowledged as closed */
    struct oc_list rounds;         /* of discovery, that wait for their turn; see round.h */
    size_t round_keys;             /* of those that have it */
    uint64_t turns, answered_turn; /* given so far; of the round that had the last answer */
    uint64_t answers;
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
    bool insists; /* it accepts no referral */
};

struct oc_kv_fetch_waiter {
    struct oc_list link;
    struct oc_kv_referral referral; /* set before `ended` if the source gave one */
    /* The fetch has ended. The blocks that it brought cannot be evicted before this returns. */
    void (*ended)(struct oc_kv_fetch_waiter *w, enum oc_kv_miss miss);
};

void oc_kv_fetcher_init(struct oc_kv_fetcher *f, const struct oc_kv_transfer *transfer);
/* Before a stop: gives Mooncake fetches up to 3 s to end and close their tickets, because nothing
 * else releases their holds. `drained` may be called inside this. */
void oc_kv_fetcher_drain(struct oc_kv_fetcher *f, void (*drained)(struct oc_kv_fetcher *f));
/* Drops everything but the running reads, which end with the transport. Nobody may be waiting. */
void oc_kv_fetcher_stop(struct oc_kv_fetcher *f);
void oc_kv_fetcher_done(struct oc_kv_fetcher *f); /* after the reads have ended */

/* False while a fetch from this peer is stalled, and for a moment after it could not be reached. */
bool oc_kv_fetcher_trusts(const struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner);
/* Whether the last fetch from this peer failed, not long ago. */
bool oc_kv_fetcher_suspects(const struct oc_kv_fetcher *f, const struct oc_kv_uuid *owner);
/* A running fetch that includes this block and is not stalled, or NULL. */
struct oc_kv_fetch *oc_kv_fetch_find(const struct oc_kv_fetcher *f,
                                     const struct oc_kv_namespace *ns, struct oc_span hash);
/* The fetch to wait for when our own fetches have used up a budget: the oldest that is running and
 * not stalled, or NULL. *ret_bytes is what all of those will bring. With an `owner` it considers
 * that peer only, and falls back to a fetch whose close is under way. */
struct oc_kv_fetch *oc_kv_fetch_oldest(const struct oc_kv_fetcher *f,
                                       const struct oc_kv_uuid *owner, uint64_t *ret_bytes);
/* Copies the plan. Returns OC_KV_NO_MISS and the fetch, or why it could not start. */
enum oc_kv_miss oc_kv_fetch_start(struct oc_kv_fetcher *f, struct oc_kv_namespace *ns,
                                  const struct oc_kv_plan *plan, struct oc_kv_fetch **ret);
/* To stop waiting, remove the waiter's link. */
void oc_kv_fetch_join(struct oc_kv_fetch *fetch, struct oc_kv_fetch_waiter *w);
/* A number that changes whenever the fetch makes progress. */
uint64_t oc_kv_fetch_progress(const struct oc_kv_fetch *fetch);
/* Reports that it has made none for too long. Returns the reason, by its stage. */
enum oc_kv_miss oc_kv_fetch_stalled(struct oc_kv_fetch *fetch);

#endif
