/* A restore under a sliding lease alternates between copying what is in the pool and waiting for
 * the lease's next blocks. It ends only between two copies, so no write follows its result. */
#include <stdlib.h>

#include "kv/manager/cache/copies.h"

struct restore {
    struct oc_kv_cache *cache;
    struct oc_kv_slide_waiter slide; /* its namespace is referenced */
    struct oc_kv_keys keys;          /* that are left */
    const uint32_t *ids;
    struct oc_kv_target target;
    struct oc_kv_waiter *waiter, copy;
    _Atomic uint32_t *reading;
    size_t blocks, copying;
    struct oc_kv_piece pieces[]; /* then the ids and the keys */
};

static void restore_end(struct restore *r, const struct oc_error *error) {
    for (size_t i = 0; i < r->target.piece_count; i++) {
        oc_kv_region_unref(r->pieces[i].region);
    }
    oc_kv_namespace_unref(r->cache->store, r->slide.ns);
    r->waiter->done(r->waiter, (struct oc_kv_result){.blocks = r->blocks, .error = error});
    free(r);
}

static void stop_waiting(struct restore *r) {
    oc_list_remove(&r->slide.link);
    r->waiter->interrupt = NULL;
    atomic_fetch_sub(r->reading, 1);
}

static void interrupt(void *restore, enum oc_kv_reason why) {
    (void)why; /* the caller gets the prefix either way */
    stop_waiting(restore);
    restore_end(restore, NULL);
}

static bool awaits_slide(struct restore *r) {
    r->slide.hash = oc_kv_keys_first(r->keys);
    if (r->slide.tried || r->slide.ns->dropped ||
        !oc_kv_slide_await(&r->cache->requests, &r->slide)) {
        return false;
    }
    r->waiter->interrupt = interrupt;
    r->waiter->operation = r;
    atomic_fetch_add(r->reading, 1);
    return true;
}

static void restore_step(struct restore *r) {
    struct oc_kv_keys rest = r->keys;

    r->copying = oc_kv_store_prefix(r->cache->store, r->slide.ns, r->keys, NULL);
    if (r->copying == 0) {
        if (awaits_slide(r)) {
            return;
        }
        r->copying = rest.count; /* so that the copy counts the failure */
    }
    r->slide.tried = false;
    struct oc_kv_target target = r->target;
    target.later_blocks += rest.count - r->copying;
    if (target.checksums != NULL) {
        target.checksums += r->blocks;
    }
    oc_kv_restore_resident(r->cache, r->slide.ns, oc_kv_keys_take(&rest, r->copying), &target,
                           r->ids + r->blocks, &r->copy);
}

static void on_slid(struct oc_kv_slide_waiter *w) {
    struct restore *r = OC_CONTAINER(w, struct restore, slide);

    stop_waiting(r);
    restore_step(r);
}

static void on_copied(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct restore *r = OC_CONTAINER(w, struct restore, copy);

    r->blocks += result.blocks;
    (void)oc_kv_keys_take(&r->keys, result.blocks); /* they are done */
    if (result.blocks < r->copying || result.error != NULL || r->keys.count == 0) {
        restore_end(r, result.error);
    } else {
        restore_step(r);
    }
}

void oc_kv_cache_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                         const struct oc_kv_target *to, const uint32_t *ids,
                         _Atomic uint32_t *reading, struct oc_kv_waiter *w) {
    size_t pieces_bytes = to->piece_count * sizeof *to->pieces;
    struct restore *r = NULL;

    if (!oc_list_empty(&c->requests.sliders) &&
        oc_kv_store_prefix(c->store, ns, keys, NULL) < keys.count) {
        r = malloc(sizeof *r + pieces_bytes + keys.count * sizeof *ids + oc_kv_keys_size(keys));
    }
    if (r == NULL) {
        oc_kv_restore_resident(c, ns, keys, to, ids, w);
        return;
    }
    uint32_t *own_ids = (void *)(r->pieces + to->piece_count);
    *r = (struct restore){.cache = c,
                          .slide = {.ns = ns, .wake = on_slid},
                          .target = *to,
                          .waiter = w,
                          .copy = {.done = on_copied},
                          .reading = reading};
    r->target.pieces = memcpy(r->pieces, to->pieces, pieces_bytes);
    r->ids = memcpy(own_ids, ids, keys.count * sizeof *ids);
    r->keys = oc_kv_keys_copy((uint8_t *)(own_ids + keys.count), keys);
    for (size_t i = 0; i < to->piece_count; i++) {
        to->pieces[i].region->refs++;
    }
    oc_kv_namespace_add_ref(ns);
    restore_step(r);
}
