/* Turns a session's requests into operations of the cache, after checking every id and range. */
#include "base/minmax.h"
#include "core/kv/request/resume.h"
#include "kv/manager/drop.h"
#include "kv/manager/handoff.h"
#include "kv/manager/session.h"
#include "kv/transfer/fetch.h"

/* The most memory that a request holds while it waits, besides twice its own size. */
#define REQUEST_BYTES 2048u
#define KEY_BYTES     24u
#define PART_BYTES    128u

/* ---- checking ---- */

static struct oc_kv_handle *find_handle(const struct oc_map *handles, uint32_t id,
                                        struct oc_error *err) {
    struct oc_kv_handle *h = oc_map_find(handles, oc_span(&id, sizeof id));

    if (h == NULL) {
        (void)oc_error_set(err, OC_E_INVALID, "no namespace or memory has the id %u", id);
    } else if (h->error != NULL) {
        *err = *h->error;
    }
    return h != NULL && h->error == NULL ? h : NULL;
}

/* After a drop, it moves the handle to the new namespace of that name. */
static const struct oc_kv_handle *find_namespace(struct oc_kv_session *s, uint32_t id,
                                                 struct oc_error *err) {
    struct oc_kv_handle *h = find_handle(&s->namespaces, id, err);

    if (h != NULL && h->ns->dropped) {
        h->drops = s->drops;
        return oc_kv_namespace_renew(&h->ns, err) == 0 ? h : NULL;
    }
    return h;
}

static int read_target(struct oc_kv_session *s, const struct oc_kv_request *rq,
                       const struct oc_kv_namespace *ns, struct oc_kv_target *ret,
                       struct oc_error *err) {
    const struct oc_kv_header *h = &rq->header;
    uint32_t slot = h->first_slot, last_id = 0;
    uint64_t filled = 0, end;
    struct oc_kv_gpu *gpu = NULL;

    if (rq->keys.count > OC_KV_COPY_KEYS) {
        return oc_error_set(err, OC_E_INVALID, "one request can copy at most %u blocks",
                            OC_KV_COPY_KEYS);
    }
    for (size_t i = 0; h->piece_count > 0 && i < rq->keys.count; i++) {
        last_id = rq->block_ids[i] > last_id ? rq->block_ids[i] : last_id;
    }
    for (uint32_t i = 0; i < h->piece_count; i++) {
        const struct oc_kv_wire_piece *p = &rq->pieces[i];
        const struct oc_kv_handle *memory = find_handle(&s->regions, p->memory, err);
        uint64_t slot_bytes =
            slot < ns->slot_count ? ns->slot_offsets[slot + 1] - ns->slot_offsets[slot] : 0;

        if (memory == NULL) {
            return err->code;
        }
        /* The kernel would charge the missing pages to the manager, outside any quota. */
        if (memory->region->sparse && s->tenant != 0) {
            return oc_error_set(
                err, OC_E_INVALID,
                "a tenant must allocate all pages of a memfd before it registers it");
        }
        if (p->bytes == 0 || p->bytes > slot_bytes - filled ||
            !oc_mul_ok(p->stride, last_id, &end) || !oc_add_ok(end, p->offset, &end) ||
            !oc_add_ok(end, p->bytes, &end) || end > memory->region->bytes) {
            return oc_error_set(err, OC_E_INVALID, "piece %u does not fit its slot or its memory",
                                i);
        }
        if (i > 0 && memory->region->gpu != gpu) {
            return oc_error_set(err, OC_E_INVALID, "piece %u is on another device", i);
        }
        gpu = memory->region->gpu;
        s->engines->pieces[i] =
            (struct oc_kv_piece){memory->region, p->offset, p->bytes, p->stride};
        filled += p->bytes;
        if (filled == slot_bytes) {
            slot++;
            filled = 0;
        }
    }
    if (filled != 0 || (h->piece_count == 0 && h->op == OC_KV_OP_RESTORE)) {
        return oc_error_set(err, OC_E_INVALID, "the pieces do not fill their last slot");
    }
    *ret = (struct oc_kv_target){.pieces = s->engines->pieces,
                                 .piece_count = h->piece_count,
                                 .first_slot = h->first_slot,
                                 .slot_count = slot - h->first_slot,
                                 .gpu = gpu,
                                 .no_batch = (h->flags & OC_KV_NO_BATCH) != 0,
                                 .writers = &s->channel->writers};
    return 0;
}

/* ---- running ---- */

static void on_done(struct oc_kv_waiter *w, struct oc_kv_result result) {
    static const struct oc_error closed = {OC_E_UNAVAILABLE, "the manager closed the connection"};
    struct oc_kv_slot *slot = OC_CONTAINER(w, struct oc_kv_slot, waiter);
    struct oc_kv_session *s = OC_TAKE(slot->session);
    struct oc_kv_session_lease *lease = OC_TAKE(slot->lease);
    const struct oc_error *error = s->closing ? &closed : result.error;

    if (s->sets != NULL) {
        oc_kv_sources_write(s->sets, (size_t)(slot - s->slots), result.sources,
                            result.source_count);
    }
    oc_kv_cell_complete(&s->channel->cells[slot - s->slots], slot->tag,
                        error != NULL ? error->code : 0, result.blocks,
                        oc_kv_is_limit(result.miss) ? OC_KV_LIMITED : 0,
                        error != NULL ? error->msg : NULL);
    s->pending_bytes -= slot->bytes;
    oc_kv_ration_give(&s->engines->request_bytes, s->tenant, slot->bytes);
    s->pending--;
    s->engines->pending--;
    if (lease != NULL) {
        lease->filling = NULL;
        /* The engine sends no release for an empty lease. */
        if (w->kind == OC_KV_LOAD_PREFETCH || (result.blocks == 0 && !slot->extends)) {
            oc_kv_session_release(s, lease->id);
        }
    }
    /* The engine's next request is likely to follow at once. */
    oc_kv_engines_wake(s->engines, &s->polled_link);
}

static enum oc_kv_load_kind load_kind(const struct oc_kv_header *h) {
    if (h->op == OC_KV_OP_LOOKUP || h->op == OC_KV_OP_FIND) {
        return OC_KV_LOAD_LOOKUP;
    }
    if (h->op == OC_KV_OP_RETAIN || (h->op == OC_KV_OP_LEASE && (h->flags & OC_KV_PREFETCH) != 0)) {
        return OC_KV_LOAD_PREFETCH;
    }
    return (h->flags & OC_KV_SLIDING) != 0 ? OC_KV_LOAD_SLIDING : OC_KV_LOAD_LEASE;
}

static struct oc_kv_slot *occupy(struct oc_kv_session *s, const struct oc_kv_header *h) {
    uint32_t bytes =
        REQUEST_BYTES + 2 * h->bytes + KEY_BYTES * h->key_count + PART_BYTES * h->part_count;

    s->slots[h->cell] = (struct oc_kv_slot){
        .waiter = {.done = on_done,
                   .kind = load_kind(h),
                   .no_wait = (h->flags & OC_KV_NO_WAIT) != 0 || oc_kv_session_is_crowded(s)},
        .session = s,
        .tag = h->tag,
        .bytes = bytes};
    s->pending_bytes += bytes;
    oc_kv_ration_take(&s->engines->request_bytes, s->tenant, bytes);
    s->pending++;
    s->engines->pending++;
    return &s->slots[h->cell];
}

static void on_closed(void *waiter) {
    on_done(waiter, (struct oc_kv_result){0});
}

static void close_memory(struct oc_kv_session *s, const struct oc_kv_header *h) {
    const struct oc_kv_handle *memory = oc_map_find(&s->regions, oc_span(&h->id, sizeof h->id));
    struct oc_kv_waiter *w = &occupy(s, h)->waiter;

    if (memory != NULL && memory->region != NULL) {
        memory->region->closed = on_closed;
        memory->region->closed_arg = w;
    } else {
        on_closed(w);
    }
    oc_kv_session_drop(s, &s->regions, h->id);
}

static void on_dropped(void *waiter, const struct oc_error *err) {
    on_done(waiter, (struct oc_kv_result){.error = err});
}

static void drop(struct oc_kv_session *s, const struct oc_kv_namespace *ns,
                 struct oc_kv_waiter *w) {
    struct oc_error err;

    if (oc_kv_drop_start(s->engines->dropper, &ns->name, s->tenant, on_dropped, w, NULL, &err) !=
        0) {
        on_dropped(w, &err);
    }
}

/* Makes the slot's operation the one that adds to the lease. */
static void fill(struct oc_kv_slot *slot, struct oc_kv_session_lease *lease) {
    if (lease != NULL) {
        lease->filling = slot;
        slot->lease = lease;
        slot->extends = lease->lease.count > 0 || lease->lease.slider != NULL;
    }
}

static void note_use(struct oc_kv_cache *c, const struct oc_kv_namespace *ns,
                     struct oc_kv_keys keys, struct oc_kv_keys parents) {
    if (c->peers != NULL) {
        oc_kv_catalog_use(c->peers->transfer->catalog, ns, keys, parents);
    }
}

static_assert(OC_KV_CURVE_KEYS >= OC_KV_REQUEST_KEYS, "a request is noted at once");

/* Call it after the operation has started, so that an answer from the pool does not wait for it. */
static void predict(struct oc_kv_session *s, enum oc_kv_use use, const struct oc_kv_namespace *ns,
                    struct oc_kv_keys keys, struct oc_kv_keys parents, bool linked) {
    oc_kv_curve_fade(&s->engines->cache->curve, oc_loop_now(s->engines->loop).mono_ns);
    oc_kv_curve_note(&s->engines->cache->curve, use, ns, keys, parents, linked);
}

static struct oc_kv_retention_name retention_of(const struct oc_kv_session *s,
                                                const struct oc_kv_request *rq) {
    return (struct oc_kv_retention_name){
        .share = s->tenant,
        .text = rq->name,
        .series = oc_hash_seeded(oc_span(&rq->header.lease, sizeof rq->header.lease), (uintptr_t)s),
        .continues = (rq->header.flags & OC_KV_CONTINUES) != 0};
}

static int start_handoff(struct oc_kv_session *s, const struct oc_kv_request *rq,
                         const struct oc_kv_set_part *parts, struct oc_error *err) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_cache *c = s->engines->cache;
    const void *saver = (h->flags & OC_KV_SAVING) != 0 ? s : NULL;

    if (h->op == OC_KV_OP_AWAIT_HANDOFF) {
        oc_kv_handoff_await(c, rq->name, h->time_ms, parts, h->part_count, &occupy(s, h)->waiter);
        return 0;
    }
    if (h->op == OC_KV_OP_END_HANDOFF) {
        oc_kv_handoff_end(c, s->tenant, rq->name);
    } else if (oc_kv_hints_promise(&c->hints, retention_of(s, rq), h->time_ms, parts, h->part_count,
                                   saver, err) != 0) {
        return err->code;
    }
    oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, 0, 0, 0, NULL);
    return 0;
}

static void mark_resume_point(struct oc_kv_session *s, const struct oc_kv_header *h,
                              const struct oc_kv_set_part *given) {
    struct oc_kv_resume_part parts[OC_KV_REQUEST_PARTS] = {0};

    for (size_t i = 0; i < h->part_count; i++) {
        parts[i] = (struct oc_kv_resume_part){given[i].ns, given[i].keys, given[i].beyond};
    }
    size_t superseded = oc_kv_mark_resume_point(parts, h->part_count);
    oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, 0, superseded, 0, NULL);
}

static int find_for_feed(struct oc_kv_session *s, const struct oc_kv_header *h,
                         const struct oc_kv_set_part *part, struct oc_error *err) {
    struct oc_kv_handle *memory = find_handle(&s->regions, h->id, err);
    uint8_t sources[OC_KV_REQUEST_KEYS];

    if (memory == NULL) {
        return err->code;
    }
    if (h->part_count != 1) {
        return oc_error_set(err, OC_E_INVALID, "a feed has one namespace");
    }
    if (memory->feed == NULL &&
        oc_kv_feed_new(s->engines, s->tenant, part->ns, memory->region, &memory->feed, err) != 0) {
        return err->code;
    }
    size_t found = oc_kv_feed_find(memory->feed, part->ns, part->keys, sources);
    oc_kv_sources_write(s->sets, h->cell, sources, part->keys.count);
    oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, 0, found, 0, NULL);
    return 0;
}

static int start_set(struct oc_kv_session *s, const struct oc_kv_request *rq,
                     struct oc_error *err) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_set_part parts[OC_KV_REQUEST_PARTS];
    struct oc_kv_session_lease *lease = NULL;
    struct oc_kv_keys rest = rq->keys;
    uint64_t key_count = 0;
    size_t count = h->part_count;

    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_wire_part *p = &rq->parts[i];
        const struct oc_kv_handle *handle = find_namespace(s, p->id, err);

        if (handle == NULL) {
            return err->code;
        }
        parts[i] = (struct oc_kv_set_part){handle->ns, oc_kv_keys_take(&rest, p->key_count),
                                           (p->flags & OC_KV_PART_CHAIN) != 0,
                                           (p->flags & OC_KV_PART_UNLINKED) != 0, p->beyond};
        key_count += p->key_count;
    }
    if (key_count != rq->keys.count) {
        return oc_error_set(err, OC_E_INVALID, "the parts of a set do not add up to its keys");
    }
    if (h->op == OC_KV_OP_RESUME_POINT) {
        mark_resume_point(s, h, parts);
        return 0;
    }
    if (h->op == OC_KV_OP_FEED_FIND) {
        return find_for_feed(s, h, parts, err);
    }
    if (oc_kv_op_is_handoff(h->op)) {
        return start_handoff(s, rq, parts, err);
    }
    if (h->op != OC_KV_OP_FIND && oc_kv_session_lease(s, h, &lease, err) != 0) {
        return err->code;
    }
    struct oc_kv_slot *slot = occupy(s, h);
    for (size_t i = 0; i < count; i++) {
        note_use(s->engines->cache, parts[i].ns, parts[i].keys, (struct oc_kv_keys){0});
    }
    fill(slot, lease);
    if (h->op == OC_KV_OP_RETAIN) {
        oc_kv_cache_retain(s->engines->cache, retention_of(s, rq), h->time_ms, parts, count,
                           &lease->lease, &slot->waiter);
        return 0;
    }
    bool counts = slot->waiter.kind != OC_KV_LOAD_PREFETCH;
    oc_kv_load_start(&s->engines->cache->requests, parts, count,
                     lease != NULL ? &lease->lease : NULL, &slot->waiter);
    for (size_t i = 0; counts && i < count; i++) {
        predict(s, h->op == OC_KV_OP_FIND ? OC_KV_USE_LOOKUP : OC_KV_USE_QUERY, parts[i].ns,
                parts[i].keys, (struct oc_kv_keys){0}, parts[i].chain && !parts[i].unlinked);
    }
    return 0;
}

static int start(struct oc_kv_session *s, const struct oc_kv_request *rq, struct oc_error *err) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_cache *cache = s->engines->cache;
    struct oc_kv_session_lease *lease = NULL;
    struct oc_kv_target target = {0};
    bool copies = h->op == OC_KV_OP_SAVE || h->op == OC_KV_OP_RESTORE;
    int r = 0;

    if ((h->op == OC_KV_OP_FIND || h->op == OC_KV_OP_LEASE || h->op == OC_KV_OP_RETAIN ||
         h->op == OC_KV_OP_RESUME_POINT || h->op == OC_KV_OP_FEED_FIND ||
         oc_kv_op_is_handoff(h->op)) &&
        s->sets != NULL) {
        return start_set(s, rq, err);
    }
    if (!copies && h->op != OC_KV_OP_LOOKUP && h->op != OC_KV_OP_QUERY &&
        (h->op != OC_KV_OP_DROP || s->engines->dropper == NULL)) {
        return oc_error_set(err, OC_E_UNIMPLEMENTED, "the manager has no operation %u", h->op);
    }
    const struct oc_kv_handle *handle = find_namespace(s, h->id, err);
    if (handle == NULL) {
        return err->code;
    }
    if (copies) {
        r = read_target(s, rq, handle->ns, &target, err);
    }
    if (r == 0 && (h->op == OC_KV_OP_QUERY || (h->op == OC_KV_OP_SAVE && h->lease != 0))) {
        r = oc_kv_session_lease(s, h, &lease, err);
    }
    if (r != 0) {
        return r;
    }
    struct oc_kv_lease *held = lease != NULL ? &lease->lease : NULL;
    struct oc_kv_slot *slot = occupy(s, h);
    if (!copies || target.first_slot == 0) {
        note_use(cache, handle->ns, rq->keys, rq->parents);
    }
    if (h->op == OC_KV_OP_DROP) {
        drop(s, handle->ns, &slot->waiter);
    } else if (h->op == OC_KV_OP_SAVE && (h->flags & OC_KV_HAS_DROPS) != 0 &&
               h->drops < handle->drops) {
        oc_kv_count(cache->metrics, OC_KV_M_SAVE_BLOCKS, OC_KV_ABORTED, (int64_t)rq->keys.count);
        on_done(&slot->waiter, (struct oc_kv_result){0});
    } else if (h->op == OC_KV_OP_SAVE) {
        oc_kv_cache_save(cache,
                         (struct oc_kv_save_request){handle->ns, rq->keys, rq->parents, held},
                         &target, rq->block_ids, &slot->waiter);
    } else if (h->op == OC_KV_OP_RESTORE) {
        oc_kv_cache_restore(cache, handle->ns, rq->keys, &target, rq->block_ids,
                            &s->channel->reading, &slot->waiter);
    } else {
        fill(slot, lease);
        oc_kv_load_prefix(&cache->requests, handle->ns, rq->keys, held, &slot->waiter);
    }
    if (h->op != OC_KV_OP_DROP && target.first_slot == 0) {
        predict(s,
                h->op == OC_KV_OP_LOOKUP ? OC_KV_USE_LOOKUP
                : !copies                ? OC_KV_USE_QUERY
                : h->op == OC_KV_OP_SAVE ? OC_KV_USE_SAVE
                                         : OC_KV_USE_RESTORE,
                handle->ns, rq->keys, rq->parents, true);
    }
    return 0;
}

int oc_kv_session_execute(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          struct oc_error *err) {
    const struct oc_kv_header *h = &rq->header;

    switch (h->op) {
    case OC_KV_OP_RELEASE:
        oc_kv_session_release(s, h->lease);
        return 0;
    case OC_KV_OP_CLOSE_NAMESPACE:
        oc_kv_session_drop(s, &s->namespaces, h->id);
        return 0;
    case OC_KV_OP_UNREGISTER:
        oc_kv_session_drop(s, &s->regions, h->id);
        return 0;
    case OC_KV_OP_COUNT_PROMPT:
        oc_kv_count(s->engines->cache->metrics, OC_KV_M_WANTED_TOKENS, 0, h->wanted_tokens);
        oc_kv_count(s->engines->cache->metrics, OC_KV_M_USABLE_TOKENS, 0,
                    (int64_t)oc_min(h->usable_tokens, h->wanted_tokens));
        return 0;
    case OC_KV_OP_FINISH:
        if (s->slots[h->cell].session != NULL && s->slots[h->cell].tag == h->tag) {
            oc_kv_waiter_interrupt(&s->slots[h->cell].waiter, OC_KV_DEADLINE);
        }
        return 0;
    default:
        break;
    }
    if (s->slots[h->cell].session != NULL) {
        return oc_error_set(err, OC_E_INVALID, "a request uses a result cell that is still in use");
    }
    if (h->op == OC_KV_OP_CLOSE_MEMORY) {
        close_memory(s, h);
    } else if (h->op == OC_KV_OP_END_RETENTION) {
        oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, 0,
                            oc_kv_hints_release(&s->engines->cache->hints, retention_of(s, rq)), 0,
                            NULL);
    } else if (start(s, rq, err) != 0) {
        oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, err->code, 0, 0, err->msg);
    }
    return 0;
}
