/* The tier in DRAM: values of the object store that are in use, so that reading them needs neither
 * the index nor the disk. One part per shard of the store, under that shard's mutex, which every
 * call that takes a part expects to be held: what publishes, removes or expires an entry of the
 * index changes the part in the same critical section, so a part never holds what the index does
 * not.
 *
 * A part is a hash table over two logs of records, young and kept, in pages of 64 KiB. A record is
 * header, key and value side by side; so a hit costs a line of the table and the record. The logs
 * are the queues of S3-FIFO (core/evict/policy.h): records enter at one end and are judged at the
 * other, and memory comes back in the order it was taken. Larger values are bodies (tier_mem.h)
 * that the record points to: they are not copied when the record moves, and are sent by reference.
 *
 * Waste: at most a fifth of a page at its end, a quarter of a body in its last extent (both less
 * for usual sizes), and a quarter of a part in records that were overwritten or removed: beyond
 * that the log is rotated until it is less. */
#ifndef OC_STORE_TIER_H
#define OC_STORE_TIER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/span.h"
#include "core/evict/policy.h"
#include "store/tier/tier_mem.h"

#define OC_TIER_KEY_MAX    1024u        /* longer keys are not held */
#define OC_TIER_COPY_MAX   (12u << 10)  /* values up to here lie in their record */
#define OC_TIER_VALUE_MAX  (1u << 20)   /* larger ones are not held */
#define OC_TIER_SHARE_MIN  (512u << 10) /* bytes of a part at the least */
#define OC_TIER_BODY_SHARE 3u           /* a body is at most one of so many parts of a part */

struct oc_tier_queue {
    uint32_t head, tail;       /* pages, oldest and newest; OC_TIER_NO_PAGE: none */
    uint32_t head_at, tail_at; /* where the oldest record begins, where the next one will */
    uint64_t bytes;            /* records, dead ones included, ends of pages, bodies of live ones */
    uint64_t dead_bytes;       /* records that were overwritten or removed */
};

struct oc_tier_part {
    struct oc_tier *tier;
    struct oc_tier_bucket *buckets;
    uint32_t bucket_mask;
    uint64_t entries;
    struct oc_tier_queue queues[2]; /* by enum oc_evict_queue */
    struct oc_ghost ghost;
    uint64_t hits, misses, inserted, evicted, refused;
    /* Told of reads (1 to 3) that nobody has taken when their entry goes while the key's value does
     * not: it was evicted, or found no room. NULL: nobody cares. Must not call the part. */
    void (*untold)(void *arg, struct oc_span key, unsigned reads);
    void *untold_arg;
};

/* memory_bytes: of the whole tier. OC_E_INVALID when a part would get less than OC_TIER_SHARE_MIN,
 * OC_E_EXHAUSTED. */
int oc_tier_new(uint64_t memory_bytes, unsigned parts, struct oc_tier **ret);
void oc_tier_free(struct oc_tier *t); /* nothing may be pinned */
struct oc_tier_part *oc_tier_part_at(struct oc_tier *t, unsigned i);

/* ---- with the shard's mutex held; hash is oc_hash_key(key) ---- */

struct oc_tier_hit {
    uint64_t version, stamp, len;
    uint32_t expires_at_s;
    uint16_t expiry_detail;    /* core/seglog/expiry.h */
    uint8_t type_len;          /* as it was put; the tier gives it no meaning */
    struct oc_span value;      /* valid while the mutex is held; empty when there is a body */
    struct oc_tier_body *body; /* take a reference to keep it longer; NULL: it is in `value` */
};
/* Counts a hit and a read of the entry, or a miss. Does not look at expiry. */
bool oc_tier_find(struct oc_tier_part *p, uint64_t hash, struct oc_span key,
                  struct oc_tier_hit *ret);
/* Without counting. */
bool oc_tier_peek(struct oc_tier_part *p, uint64_t hash, struct oc_span key,
                  struct oc_tier_hit *ret);
/* Reads since the entry came or these were taken last, up to 3; 0 when it is not there. For the
 * eviction of what lies below, which does not see them; the tier's own order has a count of its
 * own. */
unsigned oc_tier_reads(const struct oc_tier_part *p, uint64_t hash, struct oc_span key);
unsigned oc_tier_take_reads(struct oc_tier_part *p, uint64_t hash, struct oc_span key);

/* Bring into the CPU's cache what a find will look at. The first without the mutex, a little ahead
 * of the second (which looks at what the first brought), that a little ahead of the find. */
void oc_tier_prefetch(const struct oc_tier_part *p, uint64_t hash);
void oc_tier_prefetch_record(const struct oc_tier_part *p, uint64_t hash);

/* A value of at most OC_TIER_COPY_MAX bytes becomes the key's entry; whatever was there is gone
 * even when the new one is refused (no memory, key too long). */
void oc_tier_put(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t version,
                 uint64_t stamp, uint32_t expires_at_s, uint16_t expiry_detail, uint8_t type_len,
                 struct oc_span value);
/* Whether a value of this size has a place, and was asked for a short while ago. If not, the key is
 * remembered for the next time. */
bool oc_tier_wants(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t len);
/* A body for that many bytes, to be filled without the mutex; NULL when there is no room. */
struct oc_tier_body *oc_tier_reserve(struct oc_tier_part *p, uint64_t len);
/* A filled body becomes the key's entry, or is dropped: the reference passes. */
void oc_tier_put_body(struct oc_tier_part *p, uint64_t hash, struct oc_span key, uint64_t version,
                      uint64_t stamp, uint32_t expires_at_s, uint16_t expiry_detail,
                      uint8_t type_len, struct oc_tier_body *body);
void oc_tier_remove(struct oc_tier_part *p, uint64_t hash, struct oc_span key);

/* Debug: OC_CHECK-fails when table, logs and counts disagree. */
void oc_tier_validate(const struct oc_tier_part *p);

struct oc_tier_stats {
    uint64_t hits, misses, inserted, evicted, refused;
    uint64_t entries, used_bytes, mapped_bytes, limit_bytes;
};
/* Adds the part's figures. */
void oc_tier_part_stats(const struct oc_tier_part *p, struct oc_tier_stats *sum);
/* The figures of the whole: the last three. Any thread, no mutex. */
void oc_tier_stats(struct oc_tier *t, struct oc_tier_stats *ret);

#endif
