/* The GPU moves the bytes, and the CPU computes the checksums over the pool: after the copy for a
 * save, and during it for a restore. An item counts as copied only after the batch's event. */
#include "kv/device/gpu_copy.h"

#include "base/minmax.h"
#include "io/activity.h"
#include "kv/channel/channel.h"

static uint8_t *slot_at(const struct oc_kv_copy *c, const struct oc_kv_block *b, uint32_t slot) {
    return c->copier->pool + b->extent.offset + b->ns->slot_offsets[slot];
}

static void add_item(const struct oc_kv_copy *c, struct oc_cuda_queue *q,
                     const struct oc_kv_item *item) {
    uint32_t slot = c->target.first_slot;
    uint8_t *at = slot_at(c, item->block, slot);

    for (size_t i = 0; i < c->target.piece_count; i++) {
        const struct oc_kv_piece *p = &c->target.pieces[i];
        CUdeviceptr device = p->region->allocation.base + p->offset + item->id * p->stride;

        if (!oc_kv_item_skips(item, slot)) {
            oc_cuda_queue_add(q, (struct oc_cuda_range){device, at, p->bytes, p->region});
        }
        at += p->bytes;
        if (at == slot_at(c, item->block, slot + 1)) {
            slot++;
        }
    }
}

/* After its copy. */
static enum oc_kv_item_state conclude(struct oc_kv_copy *c, const struct oc_kv_item *item) {
    uint32_t first = c->target.first_slot;

    if (c->save) {
        for (uint32_t slot = first; slot < first + c->target.slot_count; slot++) {
            if (!oc_kv_item_skips(item, slot)) {
                oc_kv_block_set_crc(item->block, slot,
                                    oc_kv_slot_checksum(c->copier->pool, item->block, slot));
            }
        }
    } else if (!item->unverified &&
               !oc_kv_check_passes(item->check, c->copier->pool, &c->verified_bytes)) {
        return OC_KV_ITEM_CORRUPT;
    }
    return OC_KV_ITEM_COPIED;
}

static int transfer(struct oc_kv_copy *c, struct oc_kv_item *items, size_t count,
                    struct oc_error *err) {
    OC_DEVICE_CALL();
    struct oc_cuda_queue *q = oc_kv_gpu_queue(c->target.gpu);

    oc_cuda_queue_begin(q, !c->save, c->target.no_batch || c->target.gpu->no_batch);
    for (size_t i = 0; i < count; i++) {
        if (items[i].state == OC_KV_ITEM_DUE) {
            add_item(c, q, &items[i]);
        }
    }
    oc_cuda_queue_submit(q);
    for (size_t i = 0; !c->save && i < count; i++) {
        if (items[i].check != NULL) {
            oc_kv_check_try(items[i].check, c->copier->pool, &c->verified_bytes);
        }
    }
    return oc_cuda_queue_wait(q, err);
}

/* OC_AGAIN if the channel is revoked. */
static int copy_items(struct oc_kv_copy *c, struct oc_kv_item *items, size_t count,
                      struct oc_error *err) {
    uint32_t writer = c->save ? 0 : 1; /* only a restore writes to the engine's memory */
    int r = 0;

    for (size_t i = 0; r == 0 && i < c->target.piece_count; i++) {
        r = oc_kv_region_import(c->target.pieces[i].region, err);
    }
    if (r != 0) {
        return r;
    }
    bool revoked = (atomic_fetch_add(c->target.writers, writer) & OC_KV_REVOKED) != 0;
    r = revoked ? OC_AGAIN : transfer(c, items, count, err);
    atomic_fetch_sub(c->target.writers, writer);
    if (r != 0) {
        return r;
    }
    for (size_t i = 0; i < count; i++) {
        if (items[i].state == OC_KV_ITEM_DUE) {
            items[i].state = conclude(c, &items[i]);
        }
    }
    return 0;
}

static uint64_t item_bytes(const struct oc_kv_target *target) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < target->piece_count; i++) {
        bytes += target->pieces[i].bytes;
    }
    OC_CHECK(bytes > 0);
    return bytes;
}

/* The time of small pieces follows their number. A batch is therefore at most one call of the
 * driver, and a load that comes first waits no longer than that for a thread. */
static size_t batch_items(const struct oc_kv_target *target) {
    uint64_t bytes = item_bytes(target), count = (OC_KV_GPU_BATCH_BYTES + bytes / 2) / bytes;

    return oc_max(oc_min(count, OC_CUDA_CALL_RANGES / target->piece_count), 1);
}

uint64_t oc_kv_gpu_batch_bytes(const struct oc_kv_target *target) {
    return batch_items(target) * item_bytes(target);
}

void oc_kv_gpu_copy_batch(struct oc_kv_copy *c) {
    struct oc_error err;
    size_t count = batch_items(&c->target);
    size_t first = atomic_fetch_add(&c->next, count);
    if (first >= c->item_count) {
        return;
    }
    count = count < c->item_count - first ? count : c->item_count - first;
    int r = copy_items(c, c->items + first, count, &err);
    if (r != 0) {
        atomic_store(&c->next, c->item_count);
    }
    if (r < 0 && !atomic_exchange(&c->failed, true)) {
        c->error = err;
        oc_kv_gpu_failed(c->target.gpu, &err);
    }
}
