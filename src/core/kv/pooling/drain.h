/* Which blocks a drain hands to peers, and in which order.
 *
 * An operator's drain takes all: the pool's, and then the SSD's. A stop takes handoffs, retained
 * prefixes, and then the newest chains of both levels. It may be a restart, so peers evict only for
 * the recent blocks on SSD: as many bytes as the pool holds, or a third of the SSD if that is less.
 * Older blocks go only into free space, and stay on SSD when no peer has any. */
#ifndef OC_CORE_KV_POOLING_DRAIN_H
#define OC_CORE_KV_POOLING_DRAIN_H

#include "core/kv/lease/retention.h"
#include "core/kv/pooling/moves.h"

/* A drain's search for a peer that takes its next blocks. */
struct oc_kv_drain_search {
    uint64_t patience_ns; /* for a stalled peer, while there is no bid */
    uint64_t bid_ns;      /* of the last bid, or of the drain's start */
    uint64_t room_ns;     /* the same for bids that evict nothing */
    size_t asked;         /* peers that have made none */
};

/* The offers to one peer that have failed since it last took blocks. It starts zeroed. */
struct oc_kv_failed_offers {
    unsigned count;
    uint64_t retry_ns;    /* it gets no probe before this time */
    uint64_t patience_ns; /* until this time a drain expects it back; 0 if it has said no */
};

/* What one round of probes has found. */
struct oc_kv_probes {
    bool has_bid;
    bool evicts;         /* the best bid does */
    bool has_busy_room;  /* a peer would evict nothing, but is still writing earlier blocks */
    bool passed_stalled; /* a peer was not asked because it is stalled */
    bool awaits_failing; /* a peer has errors, which may be brief */
    size_t asked;        /* peers whose turn it was */
    size_t peers;        /* that could be asked, or more */
    bool in_outage;      /* of etcd, after which peers will return */
};

/* The drain that follows is a stop's. */
void oc_kv_pooling_begin_stop(struct oc_kv_pooling *p);
/* The manager goes on after all. That drain must have ended. */
void oc_kv_pooling_end_stop(struct oc_kv_pooling *p);
/* Whether the stop takes the older blocks too. At first it does not. */
void oc_kv_pooling_include_older(struct oc_kv_pooling *p, bool include);
/* How much of a stop's time is kept for its last pass, which follows the engines' disconnection. */
uint64_t oc_kv_last_pass_ms(uint64_t timeout_ms);
/* In a stop: ends the retentions and handoffs, whose blocks go first. With `keeps_retentions`,
 * those only unpin their blocks; see oc_kv_retentions_set_pinned. */
void oc_kv_pooling_release_pins(struct oc_kv_pooling *p, struct oc_kv_retentions *all,
                                bool keeps_retentions);
/* Whether the drain has nothing more to offer, not even blocks that are pinned now. */
bool oc_kv_pooling_is_drained(const struct oc_kv_pooling *p);
/* About how much would stay behind if it ended now. That includes blocks that it will not offer. */
uint64_t oc_kv_pooling_left_bytes(const struct oc_kv_pooling *p);

/* Puts the next block into an empty offer, and returns its area. NULL if nothing is left for this
 * share. An urgent block may belong to another. */
struct oc_kv_area *oc_kv_drain_sample(struct oc_kv_pooling *p, size_t share, struct oc_kv_offer *o);
/* Reduces a peer's bid for that sample to what the drain may use. */
struct oc_kv_bid oc_kv_drain_limit_bid(const struct oc_kv_pooling *p, const struct oc_kv_area *a,
                                       struct oc_kv_bid bid);
/* Replaces that sample with up to `bytes` of the next blocks, which become surplus. Each chain goes
 * from its beginning. `bytes` is 0 if no peer has bid. The offer may stay empty. */
void oc_kv_drain_take(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t bytes,
                      struct oc_kv_offer *o);
/* The blocks that are left in that offer will be taken again. */
void oc_kv_drain_refund(struct oc_kv_pooling *p, const struct oc_kv_offer *o);
/* Counts a failed offer. A peer that has `refused` it has answered, for example that it drains too.
 * Any other failure is an error. */
void oc_kv_failed_offers_add(struct oc_kv_failed_offers *f, bool refused, bool in_drain,
                             uint64_t now_ns);
/* Whether a drain probes again. It gives blocks up only after every peer has had its chance. */
bool oc_kv_drain_asks_again(struct oc_kv_drain_search *s, struct oc_kv_probes round,
                            uint64_t now_ns);

#endif
