/* An area is one tenant's part of the pool, or of the SSD. Pooling treats both alike. */
#ifndef OC_CORE_KV_POOLING_AREA_H
#define OC_CORE_KV_POOLING_AREA_H

#include "core/kv/block/copies.h"
#include "core/kv/ssd/index.h"

/* A block displaces only those that are so many times as cold. */
#define OC_KV_COLDER              1.1
#define OC_KV_POOLING_STEP_BLOCKS 1024u /* that one call passes */
/* Parts of an area's capacity. */
#define OC_KV_ROOM_PART                                                                            \
    4u /* the room that it seeks where peers have more, and its largest reserve */
#define OC_KV_RESERVE_PART 32u /* its least reserve */
#define OC_KV_STEP_PART    64u /* the least that is worth a message */

enum oc_kv_level { OC_KV_LEVEL_POOL, OC_KV_LEVEL_SSD, OC_KV_LEVELS };

struct oc_kv_area {
    struct oc_kv_store *store;
    const struct oc_kv_ssd_index *ssd; /* may be NULL */
    enum oc_kv_level level;
    size_t share;

    uint64_t admitted_bytes;    /* since peers last refused to take more */
    uint64_t unconfirmed_bytes; /* surplus whose keeper may have gone */
    uint64_t moving_bytes;      /* surplus that has no keeper yet */
    /* The age of the conversation that moved last, and how much more of it may follow. */
    uint32_t moved_idle_since;
    uint64_t rest_bytes;
    /* For drain.h, on SSD: how much more counts as recent in a stop, and when that began. */
    uint64_t recent_bytes;
    uint32_t stop_clock;
    uint64_t unreadable_bytes; /* that the stop has passed */
    bool leaves_older;         /* it is not their turn yet, or no peer has free space */

    /* The rest is for reserve.h. Only the pool has an extra reserve, and measures scarcity. */
    uint64_t wanted_bytes;         /* the room that a request waits for, or 0 */
    bool unasked;                  /* no probe has asked for that room yet */
    bool refused;                  /* that room was not to be had */
    uint64_t extra_bytes;          /* of reserve, for large requests */
    uint32_t large_clock;          /* at the last of those */
    uint64_t scarcity_bytes;       /* rises when evicted blocks are computed again */
    uint64_t peers_scarcity_bytes; /* to admit until a peer's report of that is forgotten */
    uint64_t peers_coldness;       /* of their coldest blocks, if none of them has room; or 0 */
    uint32_t peers_clock;          /* when they said so */
};

const struct oc_kv_order *oc_kv_area_order(const struct oc_kv_area *a);
uint64_t oc_kv_area_capacity(const struct oc_kv_area *a);
uint64_t oc_kv_area_surplus(const struct oc_kv_area *a);
/* Its free and surplus bytes. */
uint64_t oc_kv_area_room(const struct oc_kv_area *a);
/* The surplus that is not room yet, because it is being moved or read. */
uint64_t oc_kv_area_unready(const struct oc_kv_area *a);
bool oc_kv_area_ssd_exceeds_pool(const struct oc_kv_area *a);
/* The blocks of a write are pinned, and have no entry yet. `ssd` must not be NULL. */
bool oc_kv_area_ssd_writes(const struct oc_kv_area *a);
/* Where blocks stay longest on this host: on an SSD that takes them all and is larger than the
 * pool. */
enum oc_kv_level oc_kv_area_last_level(const struct oc_kv_area *a);

/* OC_KV_COLDER, or more on SSD, where each move is a write. */
double oc_kv_area_margin(const struct oc_kv_area *a);
/* The age, less for a reused block. */
uint32_t oc_kv_area_coldness(const struct oc_kv_area *a, uint32_t idle_since, bool reused);
/* These three may return NULL. The first is the kept node that is evicted next. */
struct oc_kv_node *oc_kv_area_coldest(const struct oc_kv_area *a);
/* The kept node that was used last. With empty queues, one before pinned nodes. */
struct oc_kv_node *oc_kv_area_newest(const struct oc_kv_area *a);
struct oc_kv_node *oc_kv_area_parent(const struct oc_kv_area *a, const struct oc_kv_node *n);
/* Whether evicting this node, which may be NULL, loses a copy that this host keeps. */
bool oc_kv_area_is_last_copy(const struct oc_kv_area *a, struct oc_kv_node *n);
/* An entry that cannot be read for now has to stay. One that is dropped is only in the way. */
bool oc_kv_area_is_stuck(const struct oc_kv_area *a, struct oc_kv_copies c);
/* Superseded blocks are not worth a move. This makes some surplus, so that they count as room. */
void oc_kv_area_give_up_superseded(const struct oc_kv_area *a);

struct oc_kv_colder {
    uint64_t bytes;
    uint32_t warmest; /* the least coldness among them, or UINT32_MAX */
};

/* An estimate of the kept bytes that are colder than `limit`, up to about `most`. */
struct oc_kv_colder oc_kv_area_colder(const struct oc_kv_area *a, double limit, uint64_t most);

#endif
