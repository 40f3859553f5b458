/* What fetch.c, which takes one fetch through its stages, shares with fetcher.c, which watches all
 * of them. */
#ifndef OC_KV_TRANSFER_FETCH_INT_H
#define OC_KV_TRANSFER_FETCH_INT_H

#include "kv/transfer/fetch.h"

/* Why a fetch was given up before its end. */
enum oc_kv_cut { OC_KV_UNCUT, OC_KV_CUT_NEEDLESS, OC_KV_CUT_STUCK };

struct oc_kv_fetch {
    struct oc_list link, peer_link, waiters;
    struct oc_kv_fetcher *fetcher;
    struct oc_kv_peer *peer;       /* NULL once it has ended or is overdue */
    struct oc_book_source *source; /* NULL while it waits for a ticket */
    struct oc_kv_member owner;
    struct oc_ticket ticket;
    struct oc_kv_fill fill;
    struct oc_kv_plan plan;
    enum oc_kv_stage stage;
    enum oc_transport transport; /* from the authorization on */
    enum oc_kv_cut cut;
    bool overdue; /* reported as a miss while its read may still be running */
    uint64_t start_ns, stage_ns;
    uint64_t call_ns;   /* when its last call or its read began */
    uint64_t grant_ns;  /* how long it waited for its grant */
    uint64_t active_ns; /* when it was last seen to receive bytes, or began */
    struct oc_kv_call *call;
    struct oc_timer retry;
    uint64_t pending_bytes, counted_bytes; /* its part of the peer's; received at the last look */
    uint64_t peer_bytes;                   /* that the peer had delivered at its start */
    unsigned idle_ticks, lonely_ticks;     /* without a byte; without a waiter */
    unsigned deferrals;
    bool polls;               /* its last call was refused as busy */
    uint64_t source_progress; /* in the last deferral */
    uint64_t absent_ns;       /* when a close first found the source gone from the cluster */
    unsigned close_failures;
    struct oc_kv_referral referral;
    /* From the grant until the read, while it makes room: */
    size_t granted;
    uint32_t *checksums; /* of each slot of each block, and then each block's seconds idle */
    struct oc_kv_effort effort;
    struct oc_kv_wait pause;
    struct oc_kv_read read;
    struct oc_kv_arrival arrivals[]; /* one for each key; the plan's hashes follow */
};

static inline uint64_t oc_kv_fetcher_now(const struct oc_kv_fetcher *fetcher) {
    return oc_loop_now(fetcher->transfer->loop).mono_ns;
}

/* fetch.c */
/* It has its ticket. After a failure the caller ends or frees it. */
enum oc_kv_miss oc_kv_fetch_begin(struct oc_kv_fetch *f);
void oc_kv_fetch_finish(struct oc_kv_fetch *f, enum oc_kv_miss miss);
void oc_kv_fetch_free(struct oc_kv_fetch *f);
/* Seals the first `verified` blocks, and with `all` any other that the transport has completed. */
void oc_kv_fetch_seal(struct oc_kv_fetch *f, size_t verified, bool all);
/* A Mooncake read cannot be stopped. When it is late the fetch becomes a miss, but keeps its blocks
 * and its ticket until the transport reports the end. */
void oc_kv_fetch_set_overdue(struct oc_kv_fetch *f);
void oc_kv_fetch_on_resume(struct oc_kv_wait *pause);
void oc_kv_fetch_on_retry(struct oc_timer *timer);

/* fetcher.c */
/* Counts the bytes that its fetches have received since the last call. They are one sample of its
 * speed, because they have shared that time. */
void oc_kv_peer_account(struct oc_kv_peer *peer);
/* It can no longer be found, and no longer counts as its peer's work. */
void oc_kv_fetch_retire(struct oc_kv_fetch *f);
/* Moves its waiters to `woken`, with this result. */
void oc_kv_fetch_take_waiters(struct oc_kv_fetch *f, enum oc_kv_miss miss,
                              enum oc_kv_attempt attempt, struct oc_list *woken);
void oc_kv_fetch_wake(struct oc_list *woken);
void oc_kv_fetcher_ticket_freed(struct oc_kv_fetcher *fetcher);

#endif
