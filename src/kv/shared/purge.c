/* Makes the calls of core/kv/shared/purge.h, one at a time. A failed call is repeated after a
 * pause, for as long as the manager runs, and the next start makes a whole pass. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "kv/shared/link.h"

#define DELETE_MS 600000u /* a folder may have millions of keys */

struct purge_call {
    struct oc_kv_shared_call call;
    struct oc_kv_object_key first;
    uint64_t deleted;
};

/* On a client's thread. */
static void copy_result(void *call, const struct ocache_result *result) {
    struct purge_call *c = OC_CONTAINER(call, struct purge_call, call);

    if (result->code == OCACHE_OK && result->list != NULL && result->list->count > 0) {
        c->first.len = oc_min(result->list->entries[0].key_len, sizeof c->first.text);
        memcpy(c->first.text, result->list->entries[0].key, c->first.len);
    }
    c->deleted = result->deleted;
    oc_kv_shared_call_end(call, result);
}

static void on_returned(struct oc_kv_shared_call *call) {
    struct purge_call *c = OC_CONTAINER(call, struct purge_call, call);
    struct oc_kv_shared *s = call->link->shared;

    s->purging = false;
    if (call->error.code != OC_E_CANCELLED) {
        s->purge_error = call->error;
    }
    if (call->error.code == 0 && s->purge.step == OC_KV_PURGE_LISTS) {
        struct oc_kv_label_object label;

        if (oc_kv_purge_listed(&s->purge, s->cfg.prefix, oc_span(c->first.text, c->first.len),
                               &label)) {
            oc_kv_store_add_label(s->store, &label.name, &label.model);
        }
    } else if (call->error.code == 0) {
        oc_kv_count(s->metrics, OC_KV_H_DELETED, 0, (int64_t)c->deleted);
        oc_kv_purge_deleted(&s->purge);
    } else if (call->error.code != OC_E_CANCELLED) {
        oc_kv_pause_begin(&s->purge_pause, oc_mono_ns());
        oc_log_limited(OC_LOG_WARN, "cannot delete dropped blocks from the shared tier; retrying",
                       OC_F_STR("reason", call->error.msg));
    }
    free(c);
    oc_kv_shared_wake(s);
}

static void send_call(struct oc_kv_shared *s) {
    const struct oc_kv_purge *p = &s->purge;
    struct purge_call *c = calloc(1, sizeof *c);

    if (c == NULL) {
        return;
    }
    s->purging = true;
    oc_kv_shared_call_begin(s, &c->call, OC_KV_SHARED_DELETE, on_returned);
    if (p->step == OC_KV_PURGE_DELETES) {
        const struct ocache_options opt = {.deadline_ms = DELETE_MS};

        oc_kv_shared_call_sent(&c->call, ocache_delete_prefix_async(s->link->small, p->cursor.text,
                                                                    p->cursor.len, 0, &opt,
                                                                    copy_result, &c->call));
        return;
    }
    const struct ocache_options opt = {.deadline_ms = OC_KV_BACKGROUND_MS};
    const struct ocache_list_query query = {.prefix = p->scope.text,
                                            .prefix_len = p->scope.len,
                                            .start_key = p->cursor.text,
                                            .start_key_len = p->cursor.len,
                                            .limit = 1};
    oc_kv_shared_call_sent(
        &c->call, ocache_list_page_async(s->link->small, &query, &opt, copy_result, &c->call));
}

bool oc_kv_shared_is_purged(const struct oc_kv_shared *s) {
    return s->purge.step == OC_KV_PURGE_IDLE &&
           s->purge_version == oc_kv_store_epochs_version(s->store);
}

const struct oc_kv_purge *oc_kv_shared_inventory(struct oc_kv_shared *s) {
    uint64_t version = oc_kv_store_epochs_version(s->store);

    if (s->inventory_version == version) {
        return s->purge.takes_inventory ? NULL : &s->purge;
    }
    s->wants_inventory = true;
    oc_kv_shared_wake(s);
    return NULL;
}

static void begin_pass(struct oc_kv_shared *s, uint64_t version) {
    s->purge.takes_inventory = s->wants_inventory;
    if (!oc_kv_purge_begin(&s->purge, s->cfg.prefix, oc_kv_store_epochs(s->store))) {
        return;
    }
    if (s->wants_inventory) {
        s->wants_inventory = false;
        s->inventory_version = version;
    }
    if (s->purge_version != version) {
        s->purge_version = version;
        s->older_writes = s->write_count;
    }
}

/* A pass waits for this manager's writes from before the drop. The others' have ended once the root
 * has held it for a while, or those managers make a later pass themselves. */
void oc_kv_shared_purge(struct oc_kv_shared *s, uint64_t now_ns) {
    uint64_t version = oc_kv_store_epochs_version(s->store);

    if (s->purge.step == OC_KV_PURGE_IDLE && (s->purge_version != version || s->wants_inventory)) {
        begin_pass(s, version);
    }
    bool is_settled = s->phase == OC_KV_SHARED_FLUSHING
                          ? oc_kv_root_covers(&s->root, s->store, s->purge_version)
                          : oc_kv_shared_holds(s, s->purge_version);
    if (s->purge.step != OC_KV_PURGE_IDLE && !s->purging && s->older_writes == 0 && is_settled &&
        oc_kv_shared_usable(s) && now_ns >= s->purge_pause.until_ns) {
        send_call(s);
    }
}
