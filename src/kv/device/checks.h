/* Which blocks of a restore are verified, and by which thread.
 *
 * Ranks that restore the same bytes to their GPUs share one check. A restore joins only a check
 * that has not begun, so it never relies on bytes that were read before it arrived: a bit that has
 * flipped by then fails it, whatever other ranks have found. */
#ifndef OC_KV_DEVICE_CHECKS_H
#define OC_KV_DEVICE_CHECKS_H

#include "core/kv/block/store.h"

struct oc_kv_slot_range {
    const struct oc_kv_block *block;
    uint32_t first, count;
};

struct oc_kv_checks {
    unsigned skipped_percent; /* of the restored blocks */
    struct oc_map newest; /* struct oc_kv_slot_range -> its latest check, while a restore has it */
};

struct oc_kv_check;

/* ---- on the control loop ---- */

void oc_kv_checks_init(struct oc_kv_checks *all, unsigned skipped_percent, uint64_t seed);
void oc_kv_checks_done(struct oc_kv_checks *all);
/* The sample changes each second, so ranks that load together mostly have the same. */
bool oc_kv_checks_sample(const struct oc_kv_checks *all, const struct oc_kv_block *b,
                         uint64_t now_ns);
/* The block must stay referenced until the caller leaves. NULL without memory. */
struct oc_kv_check *oc_kv_check_join(struct oc_kv_checks *all, struct oc_kv_slot_range slots);
void oc_kv_check_leave(struct oc_kv_checks *all, struct oc_kv_check *check);

/* ---- on any thread; both add the bytes that they read to *read_bytes ---- */

/* Runs the check, unless another thread has begun it. */
void oc_kv_check_try(struct oc_kv_check *check, const uint8_t *pool, _Atomic uint64_t *read_bytes);
/* Whether the checksums match. It may wait for a thread that computes them, but never for a GPU. */
bool oc_kv_check_passes(struct oc_kv_check *check, const uint8_t *pool,
                        _Atomic uint64_t *read_bytes);

uint32_t oc_kv_slot_checksum(const uint8_t *pool, const struct oc_kv_block *b, uint32_t slot);
/* From the stored checksums, as orbitkv_restore_unverified_start defines it. */
uint32_t oc_kv_range_checksum(struct oc_kv_slot_range slots);

#endif
