/* Which last copies move, and which peer takes them. An eviction cannot wait for the network, so
 * blocks move ahead of it. Room that peers have anyway is divided freely. Peers evict only for an
 * area's reserve, and only colder blocks. */
#ifndef OC_CORE_KV_POOLING_MOVES_H
#define OC_CORE_KV_POOLING_MOVES_H

#include "core/kv/pooling/pooling.h"

/* Of the area that wants to move blocks out. */
struct oc_kv_need {
    uint64_t capacity_bytes, room_bytes;
    bool draining;
    uint64_t wanted_bytes; /* the room that it needs; 0: the least reserve */
};

/* A peer's answer to that. */
struct oc_kv_bid {
    uint64_t accepted_bytes, room_bytes;
    uint32_t coldness; /* of the warmest block that it would evict; UINT32_MAX: none */
    uint32_t coldest;  /* of its next victim; UINT32_MAX: it has room; 0: unknown */
    bool has_chain;    /* set by the sender: the peer took the blocks that follow these */
};

/* ---- the sender ---- */

bool oc_kv_area_wants_room(const struct oc_kv_area *a);
struct oc_kv_need oc_kv_area_need(const struct oc_kv_area *a, bool draining);
/* Before a probe: ends the wait of a request whose room is there by now. */
void oc_kv_pooling_update_need(struct oc_kv_pooling *p, struct oc_kv_area *a);
/* If the area should move blocks out, puts the first of them into an empty offer. */
bool oc_kv_pooling_sample(struct oc_kv_pooling *p, struct oc_kv_area *a, struct oc_kv_offer *o);
/* Whether that move lets this host's engines finish reading from peers first. They need the same
 * threads. Ask again shortly. */
bool oc_kv_pooling_postpones(struct oc_kv_pooling *p, const struct oc_kv_area *a, bool engines_read,
                             uint64_t now_ns);
bool oc_kv_bid_beats(struct oc_kv_bid a, struct oc_kv_bid b);
/* Replaces a sample with up to `bytes` of the coldest blocks, which become surplus. It adds the
 * rest of the last one's conversation, up to `most_bytes` in all. With 0 `bytes`, it goes on with
 * that. */
void oc_kv_pooling_take_coldest(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t bytes,
                                uint64_t most_bytes, struct oc_kv_offer *o);
/* Whether the coldest block belongs to the conversation that moved last, and should follow it. */
bool oc_kv_area_has_rest(const struct oc_kv_area *a);
/* A peer has promised `placed_bytes` of a move, and has had to read `sent_bytes` of those. */
void oc_kv_pooling_moved(struct oc_kv_pooling *p, struct oc_kv_area *a, uint64_t placed_bytes,
                         uint64_t sent_bytes);
/* A move has ended. The blocks that are left in its offer are kept again. */
void oc_kv_pooling_end(struct oc_kv_pooling *p, struct oc_kv_area *a, const struct oc_kv_offer *o);
/* Nothing can move now, so the area waits for further admissions. */
void oc_kv_pooling_refused(struct oc_kv_pooling *p, struct oc_kv_area *a);
/* A peer may have gained room for this share, which ends that wait. */
void oc_kv_pooling_retry(struct oc_kv_pooling *p, size_t share);

/* ---- the receiver ---- */

/* How much this host takes of blocks that are as old as the first of a peer's offer. */
struct oc_kv_bid oc_kv_pooling_bid(const struct oc_kv_pooling *p, const struct oc_kv_offer *o,
                                   struct oc_kv_need need);
/* Shortens a move to what displaces no warmer block, after others of `pending_bytes`. */
void oc_kv_pooling_trim(const struct oc_kv_pooling *p, struct oc_kv_offer *o,
                        uint64_t pending_bytes);
/* How many blocks may move in now. They reach the SSD through the pool, at the speed of the disk.
 */
uint64_t oc_kv_pooling_intake(const struct oc_kv_pooling *p, const struct oc_kv_namespace *ns);

#endif
