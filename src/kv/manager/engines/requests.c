/* Turns a session's requests into operations of the cache, after checking every id and range. */
#include "base/minmax.h"
#include "core/kv/request/resume.h"
#include "kv/manager/drop/drop.h"
#include "kv/manager/handoff.h"
#include "kv/manager/engines/session.h"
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

static int read_set(struct oc_kv_session *s, const struct oc_kv_request *rq,
                    struct oc_kv_set_part ret[OC_KV_REQUEST_PARTS], struct oc_error *err) {
    struct oc_kv_keys rest = rq->keys;
    uint64_t key_count = 0;

    for (size_t i = 0; i < rq->header.part_count; i++) {
        const struct oc_kv_wire_part *p = &rq->parts[i];
        const struct oc_kv_handle *handle = find_namespace(s, p->id, err);

        if (handle == NULL) {
            return err->code;
        }
        ret[i] = (struct oc_kv_set_part){handle->ns,
                                         oc_kv_keys_take(&rest, p->key_count),
                                         (p->flags & OC_KV_PART_CHAIN) != 0,
                                         (p->flags & OC_KV_PART_UNLINKED) != 0,
                                         p->beyond,
                                         (p->flags & OC_KV_PART_TURN) != 0};
        key_count += p->key_count;
    }
    if (key_count != rq->keys.count) {
        return oc_error_set(err, OC_E_INVALID, "the parts of a set do not add up to its keys");
    }
    return 0;
}

/* ---- running ---- */

static_assert(OC_KV_FORECASTS_MAX == OC_KV_CELL_FORECASTS, "a cell has room for all");

static void write_forecasts(struct oc_kv_cell *cell, const struct oc_kv_result *result) {
    memset(cell->forecasts, 0, sizeof cell->forecasts);
    for (size_t i = 0; i < result->forecast_count; i++) {
        const struct oc_kv_forecast *f = &result->forecasts[i];

        cell->forecasts[i] = (struct oc_kv_wire_forecast){
            .end = f->end,
            .source = f->source,
            .kib_per_s = (uint32_t)oc_min((f->bytes_per_s + 1023) / 1024, UINT32_MAX),
            .wait_us = (uint32_t)oc_min(f->wait_ns / 1000, UINT32_MAX)};
    }
}

static void on_done(struct oc_kv_waiter *w, struct oc_kv_result result) {
    static const struct oc_error closed = {OC_E_UNAVAILABLE, "the manager closed the connection"};
    struct oc_kv_slot *slot = OC_CONTAINER(w, struct oc_kv_slot, waiter);
    struct oc_kv_session *s = OC_TAKE(slot->session);
    struct oc_kv_session_lease *lease = OC_TAKE(slot->lease);
    const struct oc_error *error = s->closing ? &closed : result.error;
    struct oc_kv_cell *cell = &s->channel->cells[slot - s->slots];
    uint32_t flags = oc_kv_is_limit(result.miss) ? OC_KV_LIMITED : 0;

    if (error == NULL && result.forecast_count > 0) {
        write_forecasts(cell, &result);
        flags |= OC_KV_HAS_FORECASTS;
    }
    if (slot->has_checksums) {
        flags |= OC_KV_HAS_CHECKSUMS;
    }
    oc_kv_sources_write(s->sets, (size_t)(slot - s->slots), result.sources, result.source_count);
    oc_kv_cell_complete(cell, slot->tag, error != NULL ? error->code : 0, result.blocks, flags,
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

static struct oc_kv_slot *occupy(struct oc_kv_session *s, const struct oc_kv_header *h) {
    uint32_t bytes =
        REQUEST_BYTES + 2 * h->bytes + KEY_BYTES * h->key_count + PART_BYTES * h->part_count;

    s->slots[h->cell] = (struct oc_kv_slot){
        .waiter = {.done = on_done,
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

/* Unless `lease` is NULL, the slot's load becomes the one that adds to it. */
static struct oc_kv_waiter *occupy_for_load(struct oc_kv_session *s, const struct oc_kv_header *h,
                                            enum oc_kv_load_kind kind,
                                            struct oc_kv_session_lease *lease) {
    struct oc_kv_slot *slot = occupy(s, h);

    slot->waiter.kind = kind;
    slot->waiter.asker = s->asker;
    if (lease != NULL) {
        lease->filling = slot;
        slot->lease = lease;
        slot->extends = lease->lease.count > 0 || lease->lease.slider != NULL;
    }
    return &slot->waiter;
}

static_assert(OC_KV_DEMANDED_KEYS >= OC_KV_REQUEST_KEYS, "a request is counted at once");

static enum oc_kv_demanded demand_of_prefix(struct oc_kv_session *s, struct oc_kv_keys keys) {
    if (keys.count > 0) { /* an empty lookup only checks a new namespace */
        s->uses_chains = true;
    }
    return OC_KV_DEMANDS_CHAINS;
}

/* An engine that asks for prefixes looks up independent keys only to check on its earlier requests,
 * or to search for windows and states, most of which it never saved. */
static enum oc_kv_demanded demand_of_set(struct oc_kv_session *s,
                                         const struct oc_kv_set_part *parts, size_t count,
                                         enum oc_kv_load_kind kind) {
    if (kind == OC_KV_LOAD_PREFETCH) {
        return OC_KV_DEMANDS_NOTHING;
    }
    for (size_t i = 0; i < count; i++) {
        if (parts[i].chain) {
            s->uses_chains = true;
        }
    }
    return kind == OC_KV_LOAD_LOOKUP && s->uses_chains ? OC_KV_DEMANDS_CHAINS : OC_KV_DEMANDS_ALL;
}

static enum oc_kv_load_kind lease_kind(const struct oc_kv_header *h) {
    return (h->flags & OC_KV_SLIDING) != 0 ? OC_KV_LOAD_SLIDING : OC_KV_LOAD_LEASE;
}

/* Completes a request that occupies no slot. */
static void answer(struct oc_kv_session *s, const struct oc_kv_header *h, uint64_t blocks) {
    oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, 0, blocks, 0, NULL);
}

static void refuse(struct oc_kv_session *s, const struct oc_kv_header *h,
                   const struct oc_error *err) {
    oc_kv_cell_complete(&s->channel->cells[h->cell], h->tag, err->code, 0, 0, err->msg);
}

static void refuse_unknown(struct oc_kv_session *s, const struct oc_kv_header *h) {
    struct oc_error err;

    (void)oc_error_set(&err, OC_E_UNIMPLEMENTED, "the manager has no operation %u", h->op);
    refuse(s, h, &err);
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
        .continues = (rq->header.flags & OC_KV_CONTINUES) != 0,
        .is_unfinished = (rq->header.flags & OC_KV_UNFINISHED) != 0};
}

/* ---- operations without a result ---- */

static void release(struct oc_kv_session *s, const struct oc_kv_header *h) {
    oc_kv_session_release(s, h->lease);
}

static void close_namespace(struct oc_kv_session *s, const struct oc_kv_header *h) {
    oc_kv_session_drop(s, &s->namespaces, h->id);
}

static void unregister(struct oc_kv_session *s, const struct oc_kv_header *h) {
    oc_kv_session_drop(s, &s->regions, h->id);
}

static void count_prompt(struct oc_kv_session *s, const struct oc_kv_header *h) {
    oc_kv_count(s->engines->cache->metrics, OC_KV_M_WANTED_TOKENS, 0, h->wanted_tokens);
    oc_kv_count(s->engines->cache->metrics, OC_KV_M_USABLE_TOKENS, 0,
                (int64_t)oc_min(h->usable_tokens, h->wanted_tokens));
    oc_kv_demand_count_tokens(&s->engines->cache->demand, h->wanted_tokens, h->usable_tokens,
                              oc_kv_demand_ms(oc_loop_now(s->engines->loop).mono_ns));
}

static void count_prefill(struct oc_kv_session *s, const struct oc_kv_header *h) {
    const uint32_t tokens[] = {h->cached.engine_tokens, h->cached.loaded_tokens,
                               h->computed_tokens};

    for (unsigned source = 0; source < OC_ARRAY_LEN(tokens); source++) {
        oc_kv_count(s->engines->cache->metrics, OC_KV_M_PROMPT_TOKENS, source, tokens[source]);
    }
}

static void finish(struct oc_kv_session *s, const struct oc_kv_header *h) {
    if (s->slots[h->cell].session != NULL && s->slots[h->cell].tag == h->tag) {
        oc_kv_waiter_interrupt(&s->slots[h->cell].waiter, OC_KV_DEADLINE);
    }
}

/* ---- operations on the session ---- */

static void on_closed(void *waiter) {
    on_done(waiter, (struct oc_kv_result){0});
}

static void close_memory(struct oc_kv_session *s, const struct oc_kv_request *rq) {
    const struct oc_kv_header *h = &rq->header;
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

static void end_retention(struct oc_kv_session *s, const struct oc_kv_request *rq) {
    answer(s, &rq->header, oc_kv_hints_release(&s->engines->cache->hints, retention_of(s, rq)));
}

/* ---- operations on one namespace ---- */

static void lookup(struct oc_kv_session *s, const struct oc_kv_request *rq,
                   const struct oc_kv_handle *handle) {
    struct oc_kv_waiter *w = occupy_for_load(s, &rq->header, OC_KV_LOAD_LOOKUP, NULL);

    w->is_plain = s->identity == NULL; /* an adapter's lookups are part of its leases */
    w->demands = demand_of_prefix(s, rq->keys);
    note_use(s->engines->cache, handle->ns, rq->keys, rq->parents);
    oc_kv_load_prefix(&s->engines->cache->requests, handle->ns, rq->keys, NULL, w);
    predict(s, OC_KV_USE_LOOKUP, handle->ns, rq->keys, rq->parents, true);
}

static void query(struct oc_kv_session *s, const struct oc_kv_request *rq,
                  const struct oc_kv_handle *handle) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_session_lease *lease;
    struct oc_error err;

    if (oc_kv_session_lease(s, h, &lease, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    struct oc_kv_waiter *w = occupy_for_load(s, h, lease_kind(h), lease);
    w->overlaps = (h->flags & OC_KV_OVERLAP) != 0;
    w->is_whole_request = (h->flags & OC_KV_WHOLE_REQUEST) != 0;
    w->demands = demand_of_prefix(s, rq->keys);
    note_use(s->engines->cache, handle->ns, rq->keys, rq->parents);
    oc_kv_load_prefix(&s->engines->cache->requests, handle->ns, rq->keys, &lease->lease, w);
    predict(s, OC_KV_USE_QUERY, handle->ns, rq->keys, rq->parents, true);
}

/* Every rank copies its own slots of the same blocks, which is one use of them. */
static bool counts_as_use(const struct oc_kv_target *target) {
    return target->first_slot == 0;
}

/* Whether the engine began this save, or its request, before the namespace was dropped. */
static bool is_from_before_drop(const struct oc_kv_session *s, const struct oc_kv_header *h,
                                const struct oc_kv_handle *handle) {
    if ((h->flags & OC_KV_STAMPED) != 0 && handle->ns->epoch != 0) {
        return !oc_kv_marks_is_within(&s->engines->dropper->marks, h->drops,
                                      s->drops - handle->drops);
    }
    return (h->flags & OC_KV_HAS_DROPS) != 0 && h->drops < handle->drops;
}

static void save(struct oc_kv_session *s, const struct oc_kv_request *rq,
                 const struct oc_kv_handle *handle) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_cache *cache = s->engines->cache;
    struct oc_kv_session_lease *hold = NULL;
    struct oc_kv_target target = {0};
    struct oc_error err;

    if (read_target(s, rq, handle->ns, &target, &err) != 0 ||
        (h->lease != 0 && oc_kv_session_lease(s, h, &hold, &err) != 0)) {
        refuse(s, h, &err);
        return;
    }
    struct oc_kv_waiter *w = &occupy(s, h)->waiter;
    if (counts_as_use(&target)) {
        note_use(cache, handle->ns, rq->keys, rq->parents);
    }
    if (is_from_before_drop(s, h, handle)) {
        oc_kv_count(cache->metrics, OC_KV_M_SAVE_BLOCKS, OC_KV_ABORTED, (int64_t)rq->keys.count);
        on_done(w, (struct oc_kv_result){0});
    } else {
        const struct oc_kv_save_request request = {handle->ns, rq->keys, rq->parents,
                                                   hold != NULL ? &hold->lease : NULL};

        oc_kv_cache_save(cache, request, &target, rq->block_ids, w);
    }
    if (counts_as_use(&target)) {
        oc_kv_demand_note_save(&cache->demand, handle->ns, rq->keys);
        predict(s, OC_KV_USE_SAVE, handle->ns, rq->keys, rq->parents, true);
    }
}

static void restore(struct oc_kv_session *s, const struct oc_kv_request *rq,
                    const struct oc_kv_handle *handle) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_target target = {0};
    struct oc_error err;

    if (read_target(s, rq, handle->ns, &target, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    struct oc_kv_waiter *w = &occupy(s, h)->waiter;
    if (counts_as_use(&target)) {
        note_use(s->engines->cache, handle->ns, rq->keys, rq->parents);
    }
    target.began_us = oc_kv_load_began_us(h->load.began_us, oc_mono_ns() / 1000);
    target.later_blocks = h->load.later_keys;
    if ((h->flags & OC_KV_UNVERIFIED) != 0 && target.gpu != NULL) {
        OC_CHECK(rq->keys.count <= OC_KV_COPY_KEYS);
        target.checksums = s->sets->checksums[h->cell];
        s->slots[h->cell].has_checksums = true;
    }
    oc_kv_cache_restore(s->engines->cache, handle->ns, rq->keys, &target, rq->block_ids,
                        &s->channel->reading, w);
    oc_kv_demand_end_query(&s->engines->cache->demand, handle->ns, rq->keys);
    if (counts_as_use(&target)) {
        predict(s, OC_KV_USE_RESTORE, handle->ns, rq->keys, rq->parents, true);
    }
}

static void on_dropped(void *waiter, const struct oc_error *err, bool is_unknown) {
    (void)is_unknown; /* only a model can be */
    on_done(waiter, (struct oc_kv_result){.error = err});
}

static void last_drop(struct oc_kv_session *s, const struct oc_kv_request *rq,
                      const struct oc_kv_handle *handle) {
    answer(s, &rq->header, handle->ns->epoch);
}

static void drop(struct oc_kv_session *s, const struct oc_kv_request *rq,
                 const struct oc_kv_handle *handle) {
    struct oc_kv_dropper *dropper = s->engines->dropper;
    struct oc_error err;

    if (dropper == NULL) {
        refuse_unknown(s, &rq->header);
        return;
    }
    struct oc_kv_waiter *w = &occupy(s, &rq->header)->waiter;
    if (oc_kv_drop_reset(dropper, &handle->ns->name, s->tenant, on_dropped, w, &err) != 0) {
        on_dropped(w, &err, false);
    }
}

/* ---- operations on a set ---- */

static void note_set_use(struct oc_kv_cache *c, const struct oc_kv_set_part *parts, size_t count) {
    for (size_t i = 0; i < count; i++) {
        note_use(c, parts[i].ns, parts[i].keys, (struct oc_kv_keys){0});
    }
}

static void predict_set(struct oc_kv_session *s, enum oc_kv_use use,
                        const struct oc_kv_set_part *parts, size_t count) {
    for (size_t i = 0; i < count; i++) {
        predict(s, use, parts[i].ns, parts[i].keys, (struct oc_kv_keys){0},
                parts[i].chain && !parts[i].unlinked);
    }
}

static void find_set(struct oc_kv_session *s, const struct oc_kv_request *rq,
                     const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_waiter *w = occupy_for_load(s, h, OC_KV_LOAD_LOOKUP, NULL);

    w->forecasts = (h->flags & OC_KV_FORECAST) != 0;
    w->demands = demand_of_set(s, parts, h->part_count, OC_KV_LOAD_LOOKUP);
    note_set_use(s->engines->cache, parts, h->part_count);
    oc_kv_load_start(&s->engines->cache->requests, parts, h->part_count, NULL, w);
    predict_set(s, OC_KV_USE_LOOKUP, parts, h->part_count);
}

static void lease_set(struct oc_kv_session *s, const struct oc_kv_request *rq,
                      const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_session_lease *lease;
    struct oc_error err;

    if (oc_kv_session_lease(s, h, &lease, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    enum oc_kv_load_kind kind = lease_kind(h);
    if ((h->flags & OC_KV_PREFETCH) != 0) {
        kind = OC_KV_LOAD_PREFETCH;
    }
    struct oc_kv_waiter *w = occupy_for_load(s, h, kind, lease);
    w->overlaps = (h->flags & OC_KV_OVERLAP) != 0;
    w->background = kind == OC_KV_LOAD_PREFETCH;
    w->demands = demand_of_set(s, parts, h->part_count, kind);
    if ((h->flags & OC_KV_FORECAST) != 0) {
        w->min_bytes_per_s = (uint64_t)h->min_kib_per_s * 1024;
    }
    for (size_t i = 0; (h->flags & OC_KV_NEW_REQUEST) != 0 && i < h->part_count; i++) {
        oc_kv_demand_end_query(&s->engines->cache->demand, parts[i].ns, parts[i].keys);
    }
    note_set_use(s->engines->cache, parts, h->part_count);
    oc_kv_load_start(&s->engines->cache->requests, parts, h->part_count, &lease->lease, w);
    if (kind != OC_KV_LOAD_PREFETCH) {
        predict_set(s, OC_KV_USE_QUERY, parts, h->part_count);
    }
}

static void retain(struct oc_kv_session *s, const struct oc_kv_request *rq,
                   const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_session_lease *lease;
    struct oc_error err;

    if (oc_kv_session_lease(s, h, &lease, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    struct oc_kv_waiter *w = occupy_for_load(s, h, OC_KV_LOAD_PREFETCH, lease);
    note_set_use(s->engines->cache, parts, h->part_count);
    oc_kv_cache_retain(s->engines->cache, retention_of(s, rq), h->time_ms, parts, h->part_count,
                       &lease->lease, w);
}

static void begin_handoff(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;
    const void *saver = (h->flags & OC_KV_SAVING) != 0 ? s : NULL;
    struct oc_error err;

    if (oc_kv_hints_begin_handoff(&s->engines->cache->hints, retention_of(s, rq), h->time_ms, parts,
                                  h->part_count, saver, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    answer(s, h, 0);
}

static void await_handoff(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;

    oc_kv_handoff_await(s->engines->cache, rq->name, h->time_ms, parts, h->part_count,
                        &occupy(s, h)->waiter);
}

static void end_handoff(struct oc_kv_session *s, const struct oc_kv_request *rq,
                        const struct oc_kv_set_part *parts) {
    (void)parts; /* a handoff ends as a whole */
    oc_kv_handoff_end(s->engines->cache, s->tenant, rq->name);
    answer(s, &rq->header, 0);
}

static void mark_resume_point(struct oc_kv_session *s, const struct oc_kv_request *rq,
                              const struct oc_kv_set_part *parts) {
    const struct oc_kv_header *h = &rq->header;
    struct oc_kv_resume_part point[OC_KV_REQUEST_PARTS] = {0};

    for (size_t i = 0; i < h->part_count; i++) {
        point[i] = (struct oc_kv_resume_part){parts[i].ns, parts[i].keys, parts[i].beyond};
    }
    size_t superseded = oc_kv_mark_resume_point(point, h->part_count);
    answer(s, h, superseded);
}

static void find_for_feed(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          const struct oc_kv_set_part *part) {
    static const struct oc_error not_one = {OC_E_INVALID, "a feed has one namespace"};
    const struct oc_kv_header *h = &rq->header;
    uint8_t sources[OC_KV_REQUEST_KEYS];
    struct oc_error err;

    struct oc_kv_handle *memory = find_handle(&s->regions, h->id, &err);
    if (memory == NULL) {
        refuse(s, h, &err);
        return;
    }
    if (h->part_count != 1) {
        refuse(s, h, &not_one);
        return;
    }
    if (memory->feed == NULL &&
        oc_kv_feed_new(s->engines, s->tenant, part->ns, memory->region, &memory->feed, &err) != 0) {
        refuse(s, h, &err);
        return;
    }
    size_t found = oc_kv_feed_find(memory->feed, part->ns, part->keys, sources);
    oc_kv_sources_write(s->sets, h->cell, sources, part->keys.count);
    answer(s, h, found);
}

/* ---- dispatch ---- */

/* An operation has one of these functions, which says what is checked before it runs. All but the
 * first get a free result cell, and must answer, refuse or occupy it. */
struct op_handler {
    void (*without_result)(struct oc_kv_session *s, const struct oc_kv_header *h);
    void (*on_session)(struct oc_kv_session *s, const struct oc_kv_request *rq);
    void (*on_namespace)(struct oc_kv_session *s, const struct oc_kv_request *rq,
                         const struct oc_kv_handle *handle);
    void (*on_set)(struct oc_kv_session *s, const struct oc_kv_request *rq,
                   const struct oc_kv_set_part *parts);
    enum oc_kv_fresh_use use;
};

static const struct op_handler operations[] = {
    [OC_KV_OP_RELEASE] = {.without_result = release},
    [OC_KV_OP_CLOSE_NAMESPACE] = {.without_result = close_namespace},
    [OC_KV_OP_UNREGISTER] = {.without_result = unregister},
    [OC_KV_OP_COUNT_PROMPT] = {.without_result = count_prompt},
    [OC_KV_OP_COUNT_PREFILL] = {.without_result = count_prefill},
    [OC_KV_OP_FINISH] = {.without_result = finish},
    [OC_KV_OP_CLOSE_MEMORY] = {.on_session = close_memory},
    [OC_KV_OP_END_RETENTION] = {.on_session = end_retention},
    [OC_KV_OP_LOOKUP] = {.on_namespace = lookup, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_QUERY] = {.on_namespace = query, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_SAVE] = {.on_namespace = save, .use = OC_KV_FRESH_REPLACE},
    [OC_KV_OP_RESTORE] = {.on_namespace = restore, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_DROP] = {.on_namespace = drop},
    [OC_KV_OP_LAST_DROP] = {.on_namespace = last_drop},
    [OC_KV_OP_FIND] = {.on_set = find_set, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_LEASE] = {.on_set = lease_set, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_RETAIN] = {.on_set = retain, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_BEGIN_HANDOFF] = {.on_set = begin_handoff},
    [OC_KV_OP_AWAIT_HANDOFF] = {.on_set = await_handoff, .use = OC_KV_FRESH_READ},
    [OC_KV_OP_END_HANDOFF] = {.on_set = end_handoff},
    [OC_KV_OP_RESUME_POINT] = {.on_set = mark_resume_point},
    [OC_KV_OP_FEED_FIND] = {.on_set = find_for_feed},
};

/* Refuses the request if it could meet a block whose drop this manager has missed. */
static bool admit(struct oc_kv_session *s, const struct oc_kv_header *h,
                  const struct op_handler *op, const struct oc_kv_set_part *parts, size_t count) {
    static const struct oc_error behind = {
        OC_E_UNAVAILABLE, "the manager has left etcd, and must read the drops again"};
    struct oc_kv_engines *e = s->engines;

    if (e->access == OC_KV_ENGINES_SERVED || op->use == OC_KV_FRESH_NO_USE ||
        oc_kv_fresh_keys_admit(&e->fresh, &e->cache->requests, op->use, parts, count)) {
        return true;
    }
    refuse(s, h, &behind);
    return false;
}

static void run_on_namespace(struct oc_kv_session *s, const struct oc_kv_request *rq,
                             const struct op_handler *op) {
    struct oc_error err;
    const struct oc_kv_handle *handle = find_namespace(s, rq->header.id, &err);

    if (handle == NULL) {
        refuse(s, &rq->header, &err);
        return;
    }
    const struct oc_kv_set_part part = {.ns = handle->ns, .keys = rq->keys};
    if (admit(s, &rq->header, op, &part, 1)) {
        op->on_namespace(s, rq, handle);
    }
}

static void run_on_set(struct oc_kv_session *s, const struct oc_kv_request *rq,
                       const struct op_handler *op) {
    struct oc_kv_set_part parts[OC_KV_REQUEST_PARTS];
    struct oc_error err;

    if (read_set(s, rq, parts, &err) != 0) {
        refuse(s, &rq->header, &err);
        return;
    }
    if (admit(s, &rq->header, op, parts, rq->header.part_count)) {
        op->on_set(s, rq, parts);
    }
}

int oc_kv_session_execute(struct oc_kv_session *s, const struct oc_kv_request *rq,
                          struct oc_error *err) {
    static const struct op_handler unknown = {0};
    const struct oc_kv_header *h = &rq->header;
    const struct op_handler *op = h->op < OC_ARRAY_LEN(operations) ? &operations[h->op] : &unknown;

    if (op->without_result != NULL) {
        op->without_result(s, h);
        return 0;
    }
    if (s->slots[h->cell].session != NULL) {
        return oc_error_set(err, OC_E_INVALID, "a request uses a result cell that is still in use");
    }
    if (op->on_session != NULL) {
        op->on_session(s, rq);
    } else if (op->on_namespace != NULL) {
        run_on_namespace(s, rq, op);
    } else if (op->on_set != NULL) {
        run_on_set(s, rq, op);
    } else {
        refuse_unknown(s, h);
    }
    return 0;
}
