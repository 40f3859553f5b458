/* What other modules may read of a store's state. */
#ifndef OC_CORE_KV_BLOCK_VIEW_H
#define OC_CORE_KV_BLOCK_VIEW_H

#include "base/map.h"
#include "core/kv/block/epochs.h"
#include "core/kv/block/reach.h"

/* A tenant's part of the pool. At its quota, a share evicts its own blocks. Share 0 has the rest of
 * the pool as its quota, and may exceed that while the others leave room. A full pool evicts from
 * share 0, and a fragmented one from the share that uses the largest fraction of its quota. */
struct oc_kv_share {
    uint64_t quota_bytes, used_bytes, blocks, namespaces, evictions;
    uint64_t ssd_bytes; /* a full SSD evicts from the share with the most for its quota */
    uint64_t surplus_bytes, pinned_surplus_bytes, ssd_surplus_bytes; /* see pooling.h */
    uint64_t
        backed_bytes; /* of the blocks that are not surplus, and are on our or a lender's SSD */
};

struct oc_kv_store_stats {
    uint64_t blocks, bytes; /* sealed */
    uint64_t partial_blocks;
    uint64_t referenced_bytes; /* of blocks that have a reference */
    uint64_t retained_bytes;   /* the part of those that is retained */
    uint64_t insertions, evictions, evicted_bytes, moved_bytes;
    uint64_t surplus_evicted_bytes; /* a part of evicted_bytes */
    uint64_t alloc_failures, partial_expired, expired;
    uint64_t entries, entry_bytes, entry_evictions;
    uint64_t entry_namespaces; /* that have an entry */
};

/* In bytes, like the next two. */
uint64_t oc_kv_store_capacity(const struct oc_kv_store *s);
uint64_t oc_kv_store_used(const struct oc_kv_store *s);
uint64_t oc_kv_store_largest_gap(const struct oc_kv_store *s);
/* The free bytes that are in pieces too small for a block of `bytes`. */
uint64_t oc_kv_store_scattered(const struct oc_kv_store *s, uint64_t bytes);
/* Of the blocks and of the entries that no prefix reaches. */
uint64_t oc_kv_store_lost_bytes(const struct oc_kv_store *s);
uint64_t oc_kv_store_lost_entry_bytes(const struct oc_kv_store *s);
/* These pointers stay valid, and show the current values. */
const struct oc_kv_store_stats *oc_kv_store_stats(const struct oc_kv_store *s);
const struct oc_kv_epochs *oc_kv_store_epochs(const struct oc_kv_store *s);
/* From digests to the namespaces that are not dropped. */
const struct oc_map *oc_kv_store_namespaces(const struct oc_kv_store *s);
size_t oc_kv_store_share_count(const struct oc_kv_store *s);
const struct oc_kv_share *oc_kv_store_share(const struct oc_kv_store *s, size_t share);
const struct oc_kv_order *oc_kv_store_order(const struct oc_kv_store *s, size_t share);
const struct oc_kv_order *oc_kv_store_entry_order(const struct oc_kv_store *s, size_t share);
/* A random number, for hash tables. */
uint64_t oc_kv_store_seed(const struct oc_kv_store *s);
/* Of the last record. */
uint64_t oc_kv_store_sequence(const struct oc_kv_store *s);
size_t oc_kv_store_unproven_gaps(const struct oc_kv_store *s);
enum oc_kv_gc_cause oc_kv_store_gc_urgency(const struct oc_kv_store *s);
/* It counts the changes of the epochs. */
uint64_t oc_kv_store_epochs_version(const struct oc_kv_store *s);
/* The last such version that dropped a namespace. */
uint64_t oc_kv_store_dropped_version(const struct oc_kv_store *s);
/* The last one whose dropped blocks have all left the pool. */
uint64_t oc_kv_store_swept_version(const struct oc_kv_store *s);

#endif
