/* The memory of a directory's replicas, internal to it. A replica is named by a number of 32 bits,
 * which halves the size of the links between them. */
#ifndef OC_CORE_KV_CATALOG_RECORDS_H
#define OC_CORE_KV_CATALOG_RECORDS_H

#include "core/kv/catalog/types.h"

#define OC_KV_CHUNK_RECORDS 4096u

/* Its links are numbers of replicas. 0 is none. */
struct oc_kv_replica {
    uint64_t id;
    uint64_t sequence : OC_KV_SEQUENCE_BITS, share : OC_KV_SHARE_BITS;
    struct oc_kv_view *view;
    uint32_t next[2];              /* by enum oc_kv_table_kind */
    uint32_t ring_next, ring_prev; /* all replicas of this id */
    uint32_t tick;                 /* the owner's clock at its save or last use */
    uint32_t position : 31;        /* in one of its view's heaps */
    bool used : 1;                 /* which of them */
};

/* All zero is empty. Freed replicas are kept for reuse. */
struct oc_kv_records {
    struct oc_kv_replica **chunks;
    size_t chunk_count;
    uint32_t last, free_list; /* the highest number in use so far, and the first free one */
    size_t live;
};

static inline struct oc_kv_replica *oc_kv_record_at(const struct oc_kv_records *all, uint32_t n) {
    return &all->chunks[n / OC_KV_CHUNK_RECORDS][n % OC_KV_CHUNK_RECORDS];
}

/* The number of an uninitialized replica, or 0 without memory. */
uint32_t oc_kv_records_get(struct oc_kv_records *all);
void oc_kv_records_put(struct oc_kv_records *all, uint32_t n);
/* Returns up to `chunks` to the C library. No replica may be live. True if some remain. */
bool oc_kv_records_release(struct oc_kv_records *all, size_t chunks);

#endif
