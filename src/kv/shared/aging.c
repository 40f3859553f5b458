/* With a maximum age, objects are put with a TTL. This walk gives one to those that other managers
 * have put without, or with a longer one. One walk must begin after each manager's start. A lock
 * with a TTL makes managers that start together share it: a manager that finds the lock taken
 * twice, a lock's time apart, has been preceded by such a walk. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "kv/shared/link.h"

#define PAGE_KEYS  256
#define LOCK_PART  8u /* of the maximum age */
#define LOCK_S_MAX 3600u
/* An expiry that is only so much too late may come from another host's clock. */
#define TOLERANCE_S 2

struct aged_page {
    struct oc_kv_shared_call call;
    int64_t max_age_s;
    size_t open; /* of its items; it belongs to the client's thread */
    bool has_more;
    struct oc_kv_object_key last;
    struct aged_key {
        struct aged_page *page;
        struct oc_kv_object_key key;
    } items[PAGE_KEYS];
};

static const struct ocache_options background = {.deadline_ms = OC_KV_BACKGROUND_MS};

/* ---- on the client's thread ---- */

static void end_item(void *item, const struct ocache_result *result) {
    struct aged_page *p = ((struct aged_key *)item)->page;
    /* It has been deleted or written again meanwhile. */
    bool is_gone = result->code == OCACHE_NOT_FOUND || result->code == OCACHE_FAILED_PRECONDITION;

    if (result->code != OCACHE_OK && !is_gone) {
        (void)oc_error_set(&p->call.error, -result->code, "%s", result->message); /* the code */
    }
    if (--p->open == 0) {
        oc_kv_shared_call_end(&p->call, &(struct ocache_result){0});
    }
}

static void note_sent(struct aged_key *item, uint64_t number) {
    if (number == 0) {
        end_item(item, &(struct ocache_result){.code = OCACHE_RESOURCE_EXHAUSTED,
                                               .message = "out of memory"});
    }
}

static void on_stat(void *arg, const struct ocache_result *result) {
    struct aged_key *item = arg;
    int64_t now_s = (int64_t)(oc_clock_now(oc_clock_real()).wall_ns / OC_NS_PER_S);
    int64_t expires_s = result->info.expires_at_s;

    if (result->code != OCACHE_OK ||
        (expires_s != 0 && expires_s <= now_s + item->page->max_age_s + TOLERANCE_S)) {
        end_item(item, result);
        return;
    }
    const struct ocache_change change = {.action = OCACHE_SET_TTL,
                                         .condition = OCACHE_IF_VERSION,
                                         .version = result->info.version,
                                         .key = item->key.text,
                                         .key_len = item->key.len,
                                         .ttl_s = item->page->max_age_s};
    note_sent(item, ocache_apply_async(item->page->call.link->small, &change, &background, end_item,
                                       item));
}

static void on_listed(void *arg, const struct ocache_result *result) {
    struct aged_page *p = arg;
    size_t count = result->code == OCACHE_OK ? oc_min(result->list->count, PAGE_KEYS) : 0;

    if (count == 0) {
        oc_kv_shared_call_end(&p->call, result);
        return;
    }
    for (size_t i = 0; i < count; i++) {
        struct oc_kv_object_key *key = &p->items[i].key;

        p->items[i].page = p;
        key->len = oc_min(result->list->entries[i].key_len, sizeof key->text);
        memcpy(key->text, result->list->entries[i].key, key->len);
    }
    p->last = p->items[count - 1].key;
    p->has_more = result->list->has_more;
    p->open = count;
    for (struct aged_key *item = p->items, *end = item + count; item < end; item++) {
        note_sent(item, ocache_stat_async(p->call.link->small, item->key.text, item->key.len,
                                          &background, on_stat, item));
    }
}

/* ---- on the control loop ---- */

static int64_t lock_s(const struct oc_kv_shared *s) {
    return (int64_t)oc_min(oc_kv_store_max_age_s(s->store) / LOCK_PART + 1, LOCK_S_MAX);
}

static void end_call(struct aged_page *p, int code) {
    struct oc_kv_shared *s = p->call.link->shared;

    s->aging.is_calling = false;
    if (code != 0 && code != OC_E_CANCELLED) {
        oc_kv_pause_begin(&s->aging.pause, oc_mono_ns());
        oc_log_limited(OC_LOG_WARN,
                       "cannot apply --max-age to the shared tier's older objects; retrying",
                       OC_F_STR("reason", p->call.error.msg));
    }
    free(p);
    oc_kv_shared_wake(s);
}

static void on_page(struct oc_kv_shared_call *call) {
    struct aged_page *p = OC_CONTAINER(call, struct aged_page, call);
    struct oc_kv_aging *a = &call->link->shared->aging;

    /* Keys that are too long to be ours may keep it from advancing. */
    if (call->error.code == 0 && p->has_more &&
        oc_span_compare(oc_span(p->last.text, p->last.len),
                        oc_span(a->cursor.text, a->cursor.len)) > 0) {
        a->cursor = p->last;
    } else if (call->error.code == 0) {
        a->step = OC_KV_AGING_DONE;
    }
    end_call(p, call->error.code);
}

static void on_locked(struct oc_kv_shared_call *call) {
    struct oc_kv_shared *s = call->link->shared;
    struct oc_kv_aging *a = &s->aging;
    int code = call->error.code;

    if (code == 0) {
        a->step = OC_KV_AGING_WALKS;
    } else if (code == OC_E_PRECONDITION) {
        a->step = a->step == OC_KV_AGING_LOCKS ? OC_KV_AGING_LOCKS_AGAIN : OC_KV_AGING_DONE;
        a->pause.until_ns = oc_mono_ns() + (uint64_t)(lock_s(s) + TOLERANCE_S) * OC_NS_PER_S;
        code = 0;
    } else {
        a->step = OC_KV_AGING_LOCKS; /* it may have taken the lock */
    }
    end_call(OC_CONTAINER(call, struct aged_page, call), code);
}

void oc_kv_shared_age(struct oc_kv_shared *s, uint64_t now_ns) {
    struct oc_kv_aging *a = &s->aging;
    struct oc_kv_object_key key;
    struct aged_page *p;

    if (oc_kv_store_max_age_s(s->store) == 0 || a->step == OC_KV_AGING_DONE || a->is_calling ||
        now_ns < a->pause.until_ns || !oc_kv_shared_usable(s) ||
        (p = calloc(1, sizeof *p)) == NULL) {
        return;
    }
    a->is_calling = true;
    p->max_age_s = oc_kv_store_max_age_s(s->store);
    if (a->step != OC_KV_AGING_WALKS) {
        oc_kv_aging_key(s->cfg.prefix, &key);
        const struct ocache_change lock = {.condition = OCACHE_IF_ABSENT,
                                           .key = key.text,
                                           .key_len = key.len,
                                           .value = "",
                                           .ttl_s = lock_s(s)};
        oc_kv_shared_call_begin(s, &p->call, OC_KV_SHARED_DELETE, on_locked);
        oc_kv_shared_call_sent(&p->call, ocache_apply_async(s->link->small, &lock, &background,
                                                            oc_kv_shared_call_end, &p->call));
        return;
    }
    oc_kv_name_key(s->cfg.prefix, NULL, &key);
    const struct ocache_list_query query = {.prefix = key.text,
                                            .prefix_len = key.len,
                                            .start_key = a->cursor.text,
                                            .start_key_len = a->cursor.len,
                                            .limit = PAGE_KEYS};
    oc_kv_shared_call_begin(s, &p->call, OC_KV_SHARED_DELETE, on_page);
    oc_kv_shared_call_sent(
        &p->call, ocache_list_page_async(s->link->small, &query, &background, on_listed, p));
}
