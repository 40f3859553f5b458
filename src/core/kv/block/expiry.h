/* The maximum age. Each block and entry then has the time at which an engine last saved or loaded
 * it, in seconds of the store's time. A copy keeps the time of its original, so only an engine
 * makes a block younger. Without a maximum age the times take no memory, and are all 0.
 *
 * The store's time is the wall clock's, but never steps back. While the wall clock is behind it, it
 * follows the monotonic clock, so the correction of that wall clock makes no block older. */
#ifndef OC_CORE_KV_BLOCK_EXPIRY_H
#define OC_CORE_KV_BLOCK_EXPIRY_H

#include "base/clock.h"
#include "core/kv/block/store.h"

/* The time of a block that has expired whatever the clock says. */
#define OC_KV_LONG_AGO_S 1u

uint32_t oc_kv_store_max_age_s(const struct oc_kv_store *s); /* 0: none */
/* Call it before the first block, and then at least every second. */
void oc_kv_store_set_time(struct oc_kv_store *s, struct oc_now now);
uint32_t oc_kv_store_time_s(const struct oc_kv_store *s);

/* The store's time, and what the wall clock showed then. Zeroed, it is unknown. */
struct oc_kv_store_clock {
    uint32_t time_s, wall_s;
};
struct oc_kv_store_clock oc_kv_store_read_clock(const struct oc_kv_store *s);
/* Goes on from an earlier process's reading. Call it before that process's blocks are recovered. */
void oc_kv_store_resume_time(struct oc_kv_store *s, struct oc_kv_store_clock last);

/* A block may expire up to a 64th early, so that passes are rare. */
bool oc_kv_store_has_expired(const struct oc_kv_store *s, uint32_t used_s);
/* Removes a limited number of expired blocks and entries, also retained ones. True: call it again
 * at once. It costs nothing until one is due. */
bool oc_kv_store_expire_idle(struct oc_kv_store *s);

uint32_t oc_kv_block_used_s(const struct oc_kv_block *b);
uint32_t oc_kv_entry_used_s(const struct oc_kv_entry *e);
/* For a new copy. A time in the future counts as now. */
void oc_kv_block_set_used_s(struct oc_kv_block *b, uint32_t used_s);
void oc_kv_entry_set_used_s(struct oc_kv_entry *e, uint32_t used_s);
/* An engine saves or loads this sealed block. That counts for its entry too. */
void oc_kv_block_note_use(struct oc_kv_block *b);

/* Peers exchange ages, so that their clocks need not agree. */
uint32_t oc_kv_block_idle_s(const struct oc_kv_block *b);
void oc_kv_block_set_idle_s(struct oc_kv_block *b, uint32_t idle_s);

#endif
