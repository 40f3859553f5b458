/* Saves and restores. Each keeps a reference to its blocks and regions until its copy has ended. A
 * save seals nothing before that, and nothing at all if the engine gave up in the meantime. */
#include "kv/manager/cache/copies.h"

#include <stdlib.h>

#include "base/log.h"
#include "core/kv/block/expiry.h"

struct operation {
    struct oc_kv_copy copy;
    struct oc_kv_cache *cache;
    struct oc_kv_waiter *waiter;
    size_t asked;        /* blocks */
    uint64_t span_bytes; /* of one block's share in this copy */
    uint64_t start_ns;
    struct oc_kv_save save;
    struct oc_kv_piece pieces[]; /* then the items, and the chains of a save */
};

/* Answers the waiter itself if there is no memory. */
static struct operation *operation_new(struct oc_kv_cache *c, const struct oc_kv_namespace *ns,
                                       size_t count, const struct oc_kv_target *target,
                                       struct oc_kv_waiter *w) {
    struct operation *op =
        malloc(sizeof *op + target->piece_count * sizeof *op->pieces +
               count * (sizeof(struct oc_kv_item) + sizeof(struct oc_kv_save_chain)));

    if (op == NULL) {
        w->done(w, (struct oc_kv_result){0});
        return NULL;
    }
    *op =
        (struct operation){.copy = {.copier = &c->copier, .target = *target},
                           .cache = c,
                           .waiter = w,
                           .asked = count,
                           .span_bytes = ns->slot_offsets[target->first_slot + target->slot_count] -
                                         ns->slot_offsets[target->first_slot],
                           .start_ns = oc_mono_ns()};
    op->copy.target.pieces = op->pieces;
    op->copy.items = (void *)(op->pieces + target->piece_count);
    for (size_t i = 0; i < target->piece_count; i++) {
        op->pieces[i] = target->pieces[i];
        op->pieces[i].region->refs++;
    }
    return op;
}

static void operation_end(struct operation *op, size_t blocks) {
    for (size_t i = op->copy.item_count; i-- > 0;) {
        if (op->copy.target.gpu != NULL && op->copy.items[i].state == OC_KV_ITEM_COPIED) {
            oc_kv_count(op->cache->metrics, OC_KV_M_GPU_BYTES, 0, (int64_t)op->span_bytes);
        }
        if (op->copy.items[i].block != NULL) {
            oc_kv_block_unref(op->cache->store, op->copy.items[i].block);
        }
    }
    for (size_t i = 0; i < op->copy.target.piece_count; i++) {
        oc_kv_region_unref(op->pieces[i].region);
    }
    oc_kv_observe(op->cache->metrics, op->copy.save ? OC_KV_M_SAVE_TIME : OC_KV_M_LOAD_TIME, 0,
                  oc_mono_ns() - op->start_ns);
    const struct oc_error *error = op->copy.failed ? &op->copy.error : NULL;
    if (error != NULL) {
        oc_kv_count(op->cache->metrics, OC_KV_M_GPU_FAILURES, 0, 1);
        oc_log_limited(OC_LOG_WARN, "a GPU copy failed, so the engine copies through host memory",
                       OC_F_STR("reason", error->msg));
    }
    op->waiter->done(op->waiter, (struct oc_kv_result){.blocks = blocks, .error = error});
    free(op);
}

/* ---- save ---- */

static void on_saved(struct oc_kv_copy *copy) {
    struct operation *op = OC_CONTAINER(copy, struct operation, copy);
    const struct oc_kv_save_result result = oc_kv_save_end(&op->save, copy->revoked);

    for (unsigned i = 0; i < OC_KV_SAVE_OUTCOMES; i++) {
        oc_kv_count(op->cache->metrics, OC_KV_M_SAVE_BLOCKS, i, result.outcomes[i]);
    }
    oc_kv_count(op->cache->metrics, OC_KV_M_SAVE_BYTES, 0,
                result.outcomes[OC_KV_STORED] * (int64_t)op->span_bytes);
    operation_end(op, result.prefix);
}

static void copy_in(struct oc_kv_save *save) {
    struct operation *op = OC_CONTAINER(save, struct operation, save);

    op->copy.save = true;
    op->copy.done = on_saved;
    op->copy.item_count = save->item_count;
    oc_kv_copy_start(&op->copy, save->due_count * op->span_bytes);
}

void oc_kv_cache_save(struct oc_kv_cache *c, struct oc_kv_save_request request,
                      const struct oc_kv_target *from, const uint32_t *ids,
                      struct oc_kv_waiter *w) {
    if (from->piece_count == 0) {
        size_t sealed = oc_kv_save_probe(request);

        oc_kv_count(c->metrics, OC_KV_M_SAVE_BLOCKS, OC_KV_DUPLICATE, (int64_t)sealed);
        w->done(w, (struct oc_kv_result){.blocks = sealed});
        return;
    }
    struct operation *op = operation_new(c, request.ns, request.keys.count, from, w);
    if (op == NULL) {
        return;
    }
    for (size_t i = 0; i < op->asked; i++) {
        op->copy.items[i].id = ids[i];
    }
    op->save = (struct oc_kv_save){.request = request,
                                   .first_slot = from->first_slot,
                                   .slot_count = from->slot_count,
                                   .items = op->copy.items,
                                   .chains = (void *)(op->copy.items + op->asked),
                                   .copy = copy_in};
    oc_kv_save_start(&c->requests, &op->save);
}

/* ---- restore ---- */

static void on_restored(struct oc_kv_copy *copy) {
    struct operation *op = OC_CONTAINER(copy, struct operation, copy);
    struct oc_metrics *metrics = op->cache->metrics;
    size_t prefix = 0;

    for (size_t i = 0; i < copy->item_count; i++) {
        struct oc_kv_item *item = &copy->items[i];

        if (item->state == OC_KV_ITEM_CORRUPT) {
            oc_log_limited(OC_LOG_ERROR,
                           "dropped a block with a wrong checksum: the memory is "
                           "faulty, or an engine changed a block while saving or restoring it");
            oc_kv_count(metrics, OC_KV_M_CORRUPT, 0, 1);
            oc_kv_block_remove(item->block, OC_KV_REMOVE_DAMAGED);
        }
        if (prefix == i && item->state == OC_KV_ITEM_COPIED && !copy->revoked) {
            prefix++;
        }
    }
    oc_kv_count(metrics, OC_KV_M_LOAD_BYTES, 0, (int64_t)(prefix * op->span_bytes));
    oc_kv_count(metrics, OC_KV_M_VERIFIED_BYTES, 0, (int64_t)copy->verified_bytes);
    if (prefix < op->asked) {
        oc_kv_count(metrics, OC_KV_M_LOAD_FAILURES, 0, 1);
    }
    operation_end(op, prefix);
}

void oc_kv_restore_resident(struct oc_kv_cache *c, struct oc_kv_namespace *ns,
                            struct oc_kv_keys keys, const struct oc_kv_target *to,
                            const uint32_t *ids, struct oc_kv_waiter *w) {
    struct operation *op = operation_new(c, ns, keys.count, to, w);

    if (op == NULL) {
        return;
    }
    for (size_t i = 0; keys.count > 0; i++) {
        struct oc_kv_block *b = oc_kv_store_find(c->store, ns, oc_kv_keys_next(&keys));

        if (b == NULL || b->state != OC_KV_SEALED) {
            break;
        }
        oc_kv_block_ref(c->store, b);
        if (i > 0) {
            oc_kv_block_guess(b, op->copy.items[i - 1].block);
        } else if (to->first_slot == 0) {
            oc_kv_block_begin_chain(b);
        }
        oc_kv_block_keep(b);
        oc_kv_block_hit(b);
        oc_kv_block_note_use(b);
        if (to->first_slot == 0) {
            oc_kv_block_count_restore(b);
        }
        op->copy.items[op->copy.item_count++] =
            (struct oc_kv_item){.block = b, .id = ids[i], .state = OC_KV_ITEM_DUE};
    }
    op->copy.done = on_restored;
    oc_kv_copy_start(&op->copy, op->copy.item_count * op->span_bytes);
}
