/* Shared by the files of the tier. */
#ifndef OC_STORE_TIER_IMPL_H
#define OC_STORE_TIER_IMPL_H

#include <stdatomic.h>

#include "base/check.h"
#include "store/tier/tier.h"

#define TIER_SLOTS 7u

/* One cache line. A slot is the low 28 bits of the key's hash and the record's handle. The home
 * bucket is in those bits too, so that growing reads no record. */
struct oc_tier_bucket {
    uint64_t slots[TIER_SLOTS]; /* 0: free */
    uint64_t passed;            /* entries that went on to the next bucket, as this one was full */
};

#define TIER_HANDLE_BITS 36u
#define TIER_TAG_MASK    ((UINT64_C(1) << 28) - 1)

/* In a page, at a multiple of 16. */
struct tier_record {
    uint64_t version, stamp, hash;
    uint32_t expires_at_s;
    uint32_t len : 24; /* of the value, its type included */
    uint32_t type_len : 8;
    uint16_t expiry_detail;
    uint16_t key_len;
    uint8_t recency; /* policy.h */
    uint8_t state;
    uint8_t data[]; /* key, then value or the body's address */
};
#define TIER_DEAD    UINT8_C(1) /* removed or overwritten; nothing points to it */
#define TIER_BODY    UINT8_C(2)
#define TIER_IN_KEPT UINT8_C(4) /* in the kept queue */

struct tier_page_head {
    uint32_t next; /* in the queue */
    uint32_t end;  /* of the records, once there is a next */
    uint64_t unused;
};

struct oc_tier {
    struct oc_tier_mem mem;
    struct oc_tier_part *parts;
    unsigned part_count;
    uint64_t limit_bytes;
    uint64_t share_bytes; /* of one part */
    _Atomic uint64_t table_bytes;
};

static inline struct tier_record *tier_record_at(const struct oc_tier_part *p, uint64_t handle) {
    return (struct tier_record *)(void *)(p->tier->mem.base + handle * 16);
}
static inline uint64_t tier_handle(uint32_t page, uint32_t at) {
    return (uint64_t)page * (OC_TIER_PAGE / 16) + at / 16;
}
static inline uint64_t tier_slot(uint64_t hash, uint64_t handle) {
    return (hash & TIER_TAG_MASK) << TIER_HANDLE_BITS | handle;
}
static inline uint64_t tier_slot_handle(uint64_t slot) {
    return slot & ((UINT64_C(1) << TIER_HANDLE_BITS) - 1);
}

/* tier_table.c */
int tier_table_init(struct oc_tier_part *p);
void tier_table_done(struct oc_tier_part *p);
uint64_t tier_table_bytes(const struct oc_tier_part *p); /* the ghost's included */
/* Room for one more; OC_E_EXHAUSTED. May move everything. */
int tier_table_reserve(struct oc_tier_part *p);
void tier_table_insert(struct oc_tier_part *p, uint64_t hash, uint64_t handle);
/* The key's record, or NULL. */
struct tier_record *tier_table_find(const struct oc_tier_part *p, uint64_t hash,
                                    struct oc_span key);
/* The entry is there: point it elsewhere, or remove it. */
void tier_table_move(struct oc_tier_part *p, uint64_t hash, uint64_t handle, uint64_t to);
void tier_table_remove(struct oc_tier_part *p, uint64_t hash, uint64_t handle);

/* The handle of a record that lies in one of the part's pages. */
static inline uint64_t tier_handle_of(const struct oc_tier_part *p, const struct tier_record *r) {
    return (uint64_t)((const uint8_t *)r - p->tier->mem.base) / 16;
}

#endif
