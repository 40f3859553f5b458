/* Eviction policies as verdicts: pure functions on one small byte that an entry carries along, for
 * stores that reclaim whole segments. What is evicted, in which units, and how the entries are kept
 * is the caller's; nothing here knows of objects or blocks.
 *
 * Queues: what was written lies in *young* segments; what survived a reclaim is moved to *kept*
 * ones. S3-FIFO (Yang et al., SOSP 2023) calls them small and main. */
#ifndef OC_CORE_EVICT_POLICY_H
#define OC_CORE_EVICT_POLICY_H

#include <stdbool.h>
#include <stdint.h>

#include "base/span.h"
#include "core/evict/ghost.h"

enum oc_evict_policy {
    OC_EVICT_LRU,
    OC_EVICT_FIFO,
    OC_EVICT_S3FIFO,
};
#define OC_EVICT_POLICIES 3
/* For an option table's .words; in the order of the enum. */
#define OC_EVICT_WORDS "lru|fifo|s3fifo"

/* "lru", "fifo", "s3fifo". */
const char *oc_evict_policy_name(enum oc_evict_policy policy);
/* OC_E_INVALID for any other text; *ret is left alone then. */
int oc_evict_policy_parse(struct oc_span text, enum oc_evict_policy *ret);

/* The recency byte. An all-zero byte is an entry that was never read. Other bits are the caller's
 * to use: the functions below return them as they came. */
#define OC_RECENCY_READS UINT8_C(0x03) /* reads, saturating at 3 */
#define OC_RECENCY_KEPT  UINT8_C(0x04) /* belongs into the kept queue, wherever it lies now */
#define OC_RECENCY_BITS  (OC_RECENCY_READS | OC_RECENCY_KEPT)

/* The byte of a new entry. With S3-FIFO a key that the ghost table remembers has come back soon
 * after it was evicted from the young queue: it is marked kept, and the table forgets it. `ghost`
 * may be NULL, and is not looked at for the other policies. */
uint8_t oc_evict_insert(enum oc_evict_policy policy, struct oc_ghost *ghost, uint64_t hash);

/* The byte of an entry whose value is replaced: as it was. Who reads the key has not changed, and a
 * write is no read. */
static inline uint8_t oc_evict_overwrite(uint8_t recency) {
    return recency;
}

/* The byte after one read. Cheap enough for every lookup: no memory but the byte's own. */
static inline uint8_t oc_evict_hit(uint8_t recency) {
    return (recency & OC_RECENCY_READS) == OC_RECENCY_READS ? recency : (uint8_t)(recency + 1);
}
/* Whether oc_evict_hit would change the byte, so that a caller can save the store. */
static inline bool oc_evict_hit_counts(uint8_t recency) {
    return (recency & OC_RECENCY_READS) != OC_RECENCY_READS;
}

enum oc_evict_queue {
    OC_EVICT_YOUNG,
    OC_EVICT_KEPT,
};

struct oc_evict_verdict {
    bool keep;       /* move it to the kept queue with `recency`; else evict it */
    uint8_t recency; /* meaningful with `keep` */
};

/* The verdict on an entry whose segment, of this queue, is reclaimed:
 *   fifo    evicts it;
 *   lru     keeps it when it was read, one read off its count;
 *   s3fifo  young: keeps it when it was read twice or is marked kept, its reads cleared;
 *           kept: as lru.
 * Changes nothing; when the entry really goes, oc_evict_dropped is due. */
struct oc_evict_verdict oc_evict_judge(enum oc_evict_policy policy, enum oc_evict_queue queue,
                                       uint8_t recency);

/* An entry was evicted from this queue: S3-FIFO remembers those from the young one. `ghost` may be
 * NULL. Not for what was deleted, overwritten or expired. */
void oc_evict_dropped(enum oc_evict_policy policy, enum oc_evict_queue queue,
                      struct oc_ghost *ghost, uint64_t hash);

/* The queue that S3-FIFO takes from: the young one while it holds more than a tenth of `cap_bytes`
 * (or the kept one is empty), else the kept one. The other policies take the oldest segment of
 * both, which the caller knows. */
enum oc_evict_queue oc_evict_s3fifo_queue(uint64_t young_bytes, uint64_t kept_bytes,
                                          uint64_t cap_bytes);
/* What the young queue may lose until it holds no more than its tenth: what is newest stays. */
uint64_t oc_evict_s3fifo_excess(uint64_t young_bytes, uint64_t cap_bytes);

/* If less than this share of a segment would be freed, moving the rest costs more than it frees. */
#define OC_EVICT_FREED_MIN_SHARE 0.15

/* What the eviction of a segment would do with its records. */
struct oc_evict_forecast {
    uint64_t total_bytes, freed_bytes;
    uint64_t kept_values, dropped_values;
    bool must_go; /* however little that frees */
};
/* Whether the records counted so far rule out a requeue. */
bool oc_evict_empties(const struct oc_evict_forecast *f);
/* Whether the segment should go to the end of the order as it is. With `needs_keys`, dropping
 * entries is a gain even if they are small. */
bool oc_evict_requeues(const struct oc_evict_forecast *f, bool needs_keys);
/* Whether reading the kept values one by one costs less than reading the whole segment. */
bool oc_evict_reads_singly(const struct oc_evict_forecast *f);

#endif
