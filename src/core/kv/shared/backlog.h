/* The blocks that wait for the shared tier. A block is queued when it is saved or used, unless it
 * was seen there within the refresh time. Queued blocks are first checked, which counts as a use in
 * the object cache, and those that are absent are then written in packs.
 *
 * A block brings its ancestors along, before itself. So the object cache never sees a chain's
 * beginning as much older than its end, and a beginning that it has evicted is written again. The
 * object cache keeps a value the longer the more often it was read, so a chain that grows has its
 * earlier blocks checked also within the refresh time. They then outlast the new ones.
 *
 * The backlog holds codes and no references, so the pool evicts as if it did not exist. */
#ifndef OC_CORE_KV_SHARED_BACKLOG_H
#define OC_CORE_KV_SHARED_BACKLOG_H

#include "core/kv/shared/memo.h"

/* New blocks wait this long for others of their chain. */
#define OC_KV_LINGER_NS   (200 * OC_NS_PER_MS)
#define OC_KV_WRITE_TRIES 6u
/* Blocks that continue an older chain, as in decoding, first wait until it stops growing for this
 * long, or fills a pack, or reaches one of the next two limits. */
#define OC_KV_QUIET_NS       OC_NS_PER_S
#define OC_KV_GROWTH_NS      (10 * OC_NS_PER_S)
#define OC_KV_GROWTH_BLOCKS  64u
#define OC_KV_GROWING_CHAINS 512u
/* Each new block pays for this many checks of blocks that are not due yet. */
#define OC_KV_EARLY_CHECKS 16

/* Why a block left the backlog unwritten. */
enum oc_kv_unwritten {
    OC_KV_UNWRITTEN_EVICTED,
    OC_KV_UNWRITTEN_OVERFLOW,
    OC_KV_UNWRITTEN_FAILED,
    OC_KV_UNWRITTEN_DOUBTED, /* never counted; its label is released, so it stays */
    OC_KV_UNWRITTEN_REASONS
};

struct oc_kv_backlog {
    struct oc_kv_store *store;
    struct oc_kv_memo memo;
    uint64_t refresh_ns, pack_bytes;
    int64_t early_checks; /* that have been paid for; one climb may overdraw them */
    uint64_t *path;       /* of one climb */

    struct oc_kv_growth *growing;
    size_t growing_count, growing_blocks;

    uint64_t *ring; /* the queue, oldest first; a full one refuses the ends of chains */
    size_t capacity, first, count;
    uint64_t due_ns, new_bytes; /* of the next check; what has been queued since the last */

    /* Found absent by the last check, in the order of the queue. */
    struct oc_kv_absent {
        uint64_t code, parent;
    } absent[OC_KV_PACK_BLOCKS];
    size_t absent_count;

    uint64_t skips[OC_KV_UNWRITTEN_REASONS];
};

/* `capacity` is that of the queue and of the memo. False without memory; call `done` anyway. */
bool oc_kv_backlog_init(struct oc_kv_backlog *b, struct oc_kv_store *store, size_t capacity,
                        uint64_t refresh_ns, uint64_t pack_bytes);
void oc_kv_backlog_done(struct oc_kv_backlog *b);

/* A sealed block was saved or read. It does not change the store. */
void oc_kv_backlog_offer(struct oc_kv_backlog *b, const struct oc_kv_block *block, uint64_t now_ns);

/* An engine here has just supplied the bytes of this sealed block. */
void oc_kv_backlog_saved(struct oc_kv_backlog *b, const struct oc_kv_block *block);

/* Queues the growing chains that have waited enough, or with `flush` all. Call it often. */
void oc_kv_backlog_tick(struct oc_kv_backlog *b, uint64_t now_ns, bool flush);
/* Call it while the tier is away. It frees some places of evicted blocks in a nearly full queue. */
void oc_kv_backlog_prune(struct oc_kv_backlog *b);

/* Whether a check should begin. With `flush` no block lingers. */
bool oc_kv_backlog_due(const struct oc_kv_backlog *b, uint64_t now_ns, bool flush);
/* Removes the oldest block. False if it needs no check any more. Otherwise one of the next three
 * calls is due for its code. A check takes at most OC_KV_PACK_BLOCKS. */
bool oc_kv_backlog_take(struct oc_kv_backlog *b, uint64_t now_ns, uint64_t *ret_code,
                        struct oc_kv_namespace **ret_ns, struct oc_span *ret_hash);
/* It was found or has been written. Call it for a chain in order. */
void oc_kv_backlog_present(struct oc_kv_backlog *b, uint64_t code, const struct oc_kv_locator *l,
                           uint64_t now_ns);
void oc_kv_backlog_absent(struct oc_kv_backlog *b, uint64_t code);
/* Puts it back as the oldest. After OC_KV_WRITE_TRIES that were `refused` it is given up. */
void oc_kv_backlog_retry(struct oc_kv_backlog *b, uint64_t code, bool refused);

/* The keys of the next pack, of which some may be only on SSD. Read those before the next call. */
struct oc_kv_pack_keys {
    struct oc_kv_namespace *ns;
    size_t count;
    uint8_t lengths[OC_KV_PACK_BLOCKS], hashes[OC_KV_PACK_BLOCKS * OC_KV_HASH_MAX];
};

void oc_kv_backlog_peek(struct oc_kv_backlog *b, struct oc_kv_pack_keys *ret);
/* Chooses the next pack among the absent blocks: a piece of one chain, or blocks without parents.
 * It has at most `pack_bytes`, or else one block. Returns their number, which may be 0. A first
 * block that is not in the pool is given up, and so are its descendants. The blocks have no
 * references yet, and `present` or `retry` is due for each. */
size_t oc_kv_backlog_pack(struct oc_kv_backlog *b, struct oc_kv_block *ret[OC_KV_PACK_BLOCKS]);

#endif
