/* One timer ends the retentions that are due. Another marks the keys of large requests. */
#include "kv/manager/cache/hints.h"

#include <stdlib.h>

#include "kv/channel/channel.h"
#include "kv/manager/cache/cache.h"
#include "orbitkv.h"

#define STEP_MS    100u
#define SLICE_KEYS 512u

/* Its copies of the keys and of the name follow the parts. */
struct hint_request {
    struct oc_list link;
    struct oc_kv_cache *cache;
    struct oc_kv_lease *lease;
    struct oc_kv_waiter *waiter;
    struct oc_kv_retention_name name;
    uint64_t ttl_ms;
    bool released, resident;
    struct oc_error error;
    size_t marked, key_count, part_count;
    struct oc_kv_set_part parts[]; /* their namespaces are referenced */
};

static_assert(ORBITKV_MAX_RETENTION_NAME_BYTES == OC_KV_RETENTION_NAME_MAX &&
                  ORBITKV_MAX_RETENTION_MS == OC_KV_RETENTION_TTL_MAX_MS,
              "the public limits");

static void on_step(struct oc_timer *timer) {
    struct oc_kv_hints *h = OC_CONTAINER(timer, struct oc_kv_hints, timer);
    bool more = oc_kv_retentions_step(&h->retentions, oc_loop_now(h->loop).mono_ns);

    if (more || !oc_list_empty(&h->retentions.all)) {
        (void)OC_COUNT(oc_timer_start(timer, more ? 0 : STEP_MS, 0) == 0);
    }
}

/* True if keys are left. */
static bool mark_slice(struct hint_request *r) {
    struct oc_kv_set_part slice[OC_KV_REQUEST_PARTS];
    size_t skip = r->marked, room = SLICE_KEYS;

    if (r->released) {
        return false;
    }
    for (size_t i = 0; i < r->part_count; i++) {
        struct oc_kv_keys keys = r->parts[i].keys;

        skip -= oc_kv_keys_take(&keys, skip).count;
        slice[i] = r->parts[i];
        slice[i].keys = oc_kv_keys_take(&keys, room);
        room -= slice[i].keys.count;
    }
    r->marked += SLICE_KEYS - room;
    struct oc_kv_retention_name name = r->name;
    if (r->marked < r->key_count) {
        name.is_unfinished = true;
    }
    int code =
        oc_kv_hints_retain(&r->cache->hints, name, r->ttl_ms, slice, r->part_count, &r->error);
    if (code != 0) {
        r->resident = false;
    }
    r->name.continues = true;
    return code >= 0 && r->marked < r->key_count;
}

/* Keys that are all in the pool need not wait for a budget. */
static void conclude(struct hint_request *r, enum oc_kv_reason interruption) {
    uint8_t sources[OC_KV_REQUEST_KEYS];

    oc_list_remove(&r->link);
    r->waiter->interrupt = NULL;
    if (r->error.code != 0 || r->resident || interruption != OC_KV_NOT_CACHED) {
        memset(sources, r->resident ? OC_KV_FROM_DRAM : OC_KV_NOWHERE, r->key_count);
        r->waiter->done(r->waiter,
                        (struct oc_kv_result){.blocks = r->resident ? r->key_count : 0,
                                              .miss = interruption,
                                              .error = r->error.code != 0 ? &r->error : NULL,
                                              .sources = sources,
                                              .source_count = r->key_count});
    } else {
        oc_kv_load_start(&r->cache->requests, r->parts, r->part_count, r->lease, r->waiter);
    }
    for (size_t i = 0; i < r->part_count; i++) {
        oc_kv_namespace_unref(r->cache->store, r->parts[i].ns);
    }
    free(r);
}

static void interrupt(void *request, enum oc_kv_reason why) {
    while (mark_slice(request)) {
    }
    conclude(request, why);
}

static void on_mark(struct oc_timer *timer) {
    struct oc_list *requests = &OC_CONTAINER(timer, struct oc_kv_hints, marker)->requests;

    if (!oc_list_empty(requests) &&
        !mark_slice(OC_CONTAINER(requests->next, struct hint_request, link))) {
        conclude(OC_CONTAINER(requests->next, struct hint_request, link), OC_KV_NOT_CACHED);
    }
    if (!oc_list_empty(requests)) {
        (void)OC_COUNT(oc_timer_start(timer, 0, 0) == 0);
    }
}

void oc_kv_cache_retain(struct oc_kv_cache *c, struct oc_kv_retention_name name, uint64_t ttl_ms,
                        const struct oc_kv_set_part *parts, size_t part_count,
                        struct oc_kv_lease *lease, struct oc_kv_waiter *w) {
    static const struct oc_error no_memory = {OC_E_EXHAUSTED, "the manager is out of memory"};
    size_t bytes = sizeof(struct hint_request) + name.text.len;

    for (size_t i = 0; i < part_count; i++) {
        bytes += sizeof *parts + oc_kv_keys_size(parts[i].keys);
    }
    struct hint_request *r = malloc(bytes);
    if (r == NULL) {
        w->done(w, (struct oc_kv_result){.error = &no_memory});
        return;
    }
    *r = (struct hint_request){.cache = c,
                               .lease = lease,
                               .waiter = w,
                               .name = name,
                               .ttl_ms = ttl_ms,
                               .resident = true,
                               .part_count = part_count};
    uint8_t *at = (uint8_t *)(r->parts + part_count);
    for (size_t i = 0; i < part_count; i++) {
        r->parts[i] = parts[i];
        r->parts[i].keys = oc_kv_keys_copy(at, parts[i].keys);
        r->key_count += parts[i].keys.count;
        at += oc_kv_keys_size(parts[i].keys);
        oc_kv_namespace_add_ref(parts[i].ns);
    }
    OC_CHECK(r->key_count <= OC_KV_REQUEST_KEYS && part_count <= OC_KV_REQUEST_PARTS);
    r->name.text.p = name.text.len > 0 ? memcpy(at, name.text.p, name.text.len) : at;
    w->interrupt = interrupt;
    w->operation = r;
    oc_list_push_back(&c->hints.requests, &r->link);
    if (c->hints.requests.next == &r->link) {
        on_mark(&c->hints.marker);
    }
}

uint64_t oc_kv_hints_release(struct oc_kv_hints *h, struct oc_kv_retention_name name) {
    oc_list_each (it, &h->requests) {
        struct hint_request *r = OC_CONTAINER(it, struct hint_request, link);

        if (r->name.share == name.share && oc_span_equal(r->name.text, name.text)) {
            r->released = true;
            r->resident = false;
        }
    }
    oc_kv_hints_post(h, (struct oc_kv_notice){
                            .kind = OC_KV_NOTICE_RELEASED, .share = name.share, .name = name.text});
    return oc_kv_retention_release(&h->retentions, name);
}

static void on_handoff_change(struct oc_kv_retentions *all) {
    struct oc_kv_cache *c = OC_CONTAINER(all, struct oc_kv_cache, hints.retentions);

    oc_kv_requests_signal(&c->requests, OC_KV_SIGNAL_HANDOFF);
    if (!oc_timer_running(&c->hints.timer)) { /* An adopted handoff must expire too. */
        (void)OC_COUNT(oc_timer_start(&c->hints.timer, STEP_MS, 0) == 0);
    }
}

void oc_kv_hints_start(struct oc_kv_hints *h, struct oc_kv_store *store, struct oc_loop *loop,
                       uint64_t limit_bytes) {
    h->loop = loop;
    oc_kv_retentions_init(&h->retentions, store, limit_bytes);
    h->retentions.on_handoff_change = on_handoff_change;
    oc_timer_init(&h->timer, loop, on_step);
    oc_list_init(&h->requests);
    oc_timer_init(&h->marker, loop, on_mark);
}

void oc_kv_hints_stop(struct oc_kv_hints *h) {
    oc_list_each_safe (it, tmp, &h->requests) {
        interrupt(OC_CONTAINER(it, struct hint_request, link), OC_KV_CANCELLED);
    }
    oc_timer_done(&h->marker);
    oc_kv_retentions_clear(&h->retentions);
    h->retentions.on_handoff_change = NULL;
    oc_timer_done(&h->timer);
}

static enum oc_kv_retention_role role_of(const struct oc_kv_set_part *part) {
    if (part->names_turn) {
        return OC_KV_RETAIN_TURN;
    }
    return part->chain && !part->unlinked ? OC_KV_RETAIN_CHAIN : OC_KV_RETAIN_WINDOW;
}

/* Converts the parts, and makes sure that the timer will end the retention. */
static int prepare(struct oc_kv_hints *h, const struct oc_kv_set_part *parts, size_t part_count,
                   struct oc_kv_retention_part ret[OC_KV_REQUEST_PARTS], struct oc_error *err) {
    OC_CHECK(part_count <= OC_KV_REQUEST_PARTS);
    for (size_t i = 0; i < part_count; i++) {
        ret[i] = (struct oc_kv_retention_part){parts[i].ns, parts[i].keys, role_of(&parts[i])};
    }
    if (!oc_timer_running(&h->timer) && oc_timer_start(&h->timer, 0, 0) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager is out of memory");
    }
    return 0;
}

int oc_kv_hints_begin_handoff(struct oc_kv_hints *h, struct oc_kv_retention_name name,
                              uint64_t ttl_ms, const struct oc_kv_set_part *parts,
                              size_t part_count, const void *saver, struct oc_error *err) {
    struct oc_kv_retention_part keys[OC_KV_REQUEST_PARTS];

    if (prepare(h, parts, part_count, keys, err) != 0) {
        return OC_E_EXHAUSTED;
    }
    name.kind = OC_KV_HANDOFF;
    return oc_kv_handoff_begin(&h->retentions, name, ttl_ms, keys, part_count, saver,
                               oc_loop_now(h->loop).mono_ns, err);
}

int oc_kv_hints_retain(struct oc_kv_hints *h, struct oc_kv_retention_name name, uint64_t ttl_ms,
                       const struct oc_kv_set_part *parts, size_t part_count,
                       struct oc_error *err) {
    struct oc_kv_retention_part keys[OC_KV_REQUEST_PARTS];
    bool resident = true;

    if (prepare(h, parts, part_count, keys, err) != 0) {
        return OC_E_EXHAUSTED;
    }
    for (size_t i = 0; i < part_count; i++) {
        resident = resident && oc_kv_store_prefix(h->retentions.store, keys[i].ns, keys[i].keys,
                                                  NULL) == keys[i].keys.count;
    }
    int r = oc_kv_retain(&h->retentions, name, ttl_ms, keys, part_count,
                         oc_loop_now(h->loop).mono_ns, err);
    if (r != OC_E_INVALID && !name.continues) { /* a refusal prolongs too */
        const struct oc_kv_notice notice = {.kind = OC_KV_NOTICE_RETAINED,
                                            .share = name.share,
                                            .name = name.text,
                                            .expires_ns = oc_loop_now(h->loop).mono_ns +
                                                          ttl_ms * OC_NS_PER_MS};

        oc_kv_hints_post(h, notice);
    }
    return r != 0 || resident ? r : OC_AGAIN;
}
