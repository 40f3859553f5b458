/* A manager's view of the root, and whether it may use the shared tier.
 *
 * Every manager reads the root twice a second, takes over the drops in it, and adds its own with a
 * conditional put. It uses the tier only while its last read is recent, so it cannot get blocks
 * whose drop it has missed. The same read is the probe that ends a pause after a failure.
 *
 * The object cache may lose the root. A drop is confirmed only after the root has held it for
 * OC_KV_ROOT_HOLD_NS, so a manager that has read the root within that time knows every confirmed
 * drop, and puts the root back. Any other starts a new generation, which hides all older objects.
 *
 * Blocks whose drop was lost may then remain in pools and on SSDs. So a manager that reads the root
 * while blocks from the time of another generation may exist drops all names. That is an ordinary
 * drop, which reaches its SSDs, its peers and the root.
 *
 * To detect such blocks, a manager marks each generation that it uses with an entry in its epochs.
 * The mark goes wherever its blocks can go: to its SSDs and its peers, but not the root. It is just
 * above the floor, so a drop of all names removes it. A manager that cannot reach the root marks a
 * time instead, that of its first block or of its last drop of all names. A time counts as another
 * generation for every root that is younger. */
#ifndef OC_CORE_KV_SHARED_ROOT_H
#define OC_CORE_KV_SHARED_ROOT_H

#include "base/clock.h"
#include "core/kv/shared/format.h"

#define OC_KV_ROOT_POLL_NS (500 * OC_NS_PER_MS)
#define OC_KV_ROOT_HOLD_NS (1200 * OC_NS_PER_MS)
/* Replicas see no reads, and would evict it. So it is written again while blocks are. */
#define OC_KV_ROOT_REWRITE_NS (5 * OC_NS_PER_S)
#define OC_KV_PAUSE_MIN_NS    (250 * OC_NS_PER_MS)
#define OC_KV_PAUSE_MAX_NS    (8 * OC_NS_PER_S)

/* A circuit breaker. Its pause doubles while failures keep following it. Zeroed, it is closed. */
struct oc_kv_pause {
    uint64_t until_ns, length_ns;
};

void oc_kv_pause_begin(struct oc_kv_pause *p, uint64_t now_ns);

/* Zeroed but for `timeout_ns`, it has not read the root. */
struct oc_kv_root {
    uint64_t timeout_ns; /* of a read */
    uint64_t generation; /* 0: none is known */
    uint64_t seen_ns;    /* when the last read that found it was sent */
    uint64_t valid_until_ns;
    uint64_t stored_version; /* of the store's epochs: the last that the root was seen to cover */
    /* The last that it has covered for OC_KV_ROOT_HOLD_NS, and the next one with its due time. */
    uint64_t held_version, holding_version, holding_until_ns;
    uint64_t rewrite_ns;
    /* Whether it had blocks before it knew a generation, and the wall time to mark for them. */
    bool has_early_blocks;
    uint64_t early_blocks_ms;
    /* It has dropped all names since it first read this generation. Later marks are of blocks that
     * are newer than that drop. They are ignored, or members that use different roots during a move
     * would drop in turn without end. */
    bool dropped_all;
    bool wrote_blocks; /* set by the driver; since the root was last put */
    struct oc_kv_pause pause;
};

#define OC_KV_GENERATION_RANDOM_BITS 22

/* Generations are ordered by the millisecond in which they began. */
static inline uint64_t oc_kv_generation(uint64_t wall_ns, uint64_t random) {
    return wall_ns / OC_NS_PER_MS << OC_KV_GENERATION_RANDOM_BITS |
           random >> (64 - OC_KV_GENERATION_RANDOM_BITS);
}

/* The result of a read. */
struct oc_kv_root_step {
    bool foreign;     /* a newer release has written it; nothing else is set */
    bool raised;      /* the store's epochs have risen: apply them, which takes the next version */
    bool dropped;     /* by what the root has recorded */
    bool dropped_all; /* by this manager, because a drop may have been lost */
    bool restored;    /* the root was lost, and is put back */
    bool renewed;     /* the generation has changed, so every block is absent */
    size_t to_put;    /* bytes to put if the root is still as it was read; or 0 */
};

/* `value` is empty if there is no root. `began_ns` is when the read was sent. `fresh` is for a new
 * generation, and gives the wall time. `put` gets the bytes to put. */
struct oc_kv_root_step oc_kv_root_read(struct oc_kv_root *r, struct oc_kv_store *store,
                                       struct oc_span value, uint64_t began_ns, uint64_t now_ns,
                                       uint64_t fresh, struct oc_buf *put);
/* Call it after each failure, and after the first block. Returns what `raised` does. */
bool oc_kv_root_await(struct oc_kv_root *r, struct oc_kv_store *store, bool outage,
                      uint64_t wall_ns);
/* If the epochs now have the mark of another generation, the tier waits for the next read. */
void oc_kv_root_epochs_changed(struct oc_kv_root *r, const struct oc_kv_epochs *epochs);
/* A read of the root has failed. */
void oc_kv_root_lost(struct oc_kv_root *r);
/* A call for a query has failed. */
void oc_kv_root_trip(struct oc_kv_root *r, uint64_t now_ns);

bool oc_kv_root_usable(const struct oc_kv_root *r, uint64_t now_ns);
/* Whether the root holds the drops up to this version of the store's epochs. */
bool oc_kv_root_covers(const struct oc_kv_root *r, const struct oc_kv_store *store,
                       uint64_t epochs_version);

#endif
