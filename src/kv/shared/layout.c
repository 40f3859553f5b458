/* The slot sizes and the labels of each namespace. A manager needs them to read or drop blocks
 * before an engine has opened the namespace. They are rarely read, so they are put again while
 * blocks are checked. */
#include <stdlib.h>

#include "kv/shared/link.h"

#define READS_MAX  64u
#define REWRITE_NS (5 * OC_NS_PER_S)

struct layout_put {
    struct oc_kv_shared_call call;
    uint8_t value[];
};

struct read {
    struct oc_list link, waiters;
    struct oc_kv_shared_call call;
    struct oc_kv_digest name;
    struct oc_kv_object_key key;
    size_t slot_count;
    uint64_t slot_bytes[OC_KV_FRAME_SLOTS_MAX];
};

static void on_put(struct oc_kv_shared_call *call) {
    call->link->shared->writing_blocks--;
    free(OC_CONTAINER(call, struct layout_put, call));
}

static void send_put(struct oc_kv_shared *s, struct layout_put *p,
                     const struct oc_kv_object_key *key, size_t len) {
    const struct ocache_options opt = {.deadline_ms = OC_KV_BACKGROUND_MS,
                                       .ttl_s = oc_kv_store_max_age_s(s->store)};

    s->writing_blocks++; /* so a stop waits for it */
    oc_kv_shared_call_begin(s, &p->call, OC_KV_SHARED_WRITE, on_put);
    oc_kv_shared_call_sent(&p->call, ocache_put_async(s->link->small, key->text, key->len, p->value,
                                                      len, &opt, oc_kv_shared_call_end, &p->call));
}

static void put_labels(struct oc_kv_shared *s, const struct oc_kv_namespace *ns) {
    const struct oc_kv_label *label = oc_kv_store_find_label(s->store, &ns->name);

    for (size_t i = 0; label != NULL && i < label->model_count; i++) {
        const struct oc_kv_label_object object = {label->models[i], ns->name, ns->epoch};
        struct layout_put *p = malloc(sizeof *p);
        struct oc_kv_object_key key;

        if (p != NULL) {
            oc_kv_label_key(s->cfg.prefix, &object, &key);
            send_put(s, p, &key, 0);
        }
    }
}

void oc_kv_shared_put_layout(struct oc_kv_shared *s, struct oc_kv_namespace *ns, uint64_t now_ns) {
    size_t len = oc_kv_layout_bytes(ns->slot_count);
    struct layout_put *p = now_ns >= ns->layout_due_ns ? malloc(sizeof *p + len) : NULL;
    struct oc_kv_object_key key;

    if (p == NULL) {
        return;
    }
    oc_kv_namespace_set_layout_due(ns, now_ns + REWRITE_NS);
    oc_kv_layout_key(s->cfg.prefix, &ns->name, &key);
    oc_kv_layout_encode(ns, oc_span(key.text, key.len), p->value);
    send_put(s, p, &key, len);
    put_labels(s, ns);
}

/* On a client's thread. */
static void parse(void *call, const struct ocache_result *result) {
    struct read *r = OC_CONTAINER(call, struct read, call);

    if (result->code == OCACHE_OK) {
        r->slot_count = oc_kv_layout_parse(oc_span(result->value, result->value_len),
                                           oc_span(r->key.text, r->key.len), r->slot_bytes);
    }
    oc_kv_shared_call_end(call, result);
}

static void on_read(struct oc_kv_shared_call *call) {
    struct read *r = OC_CONTAINER(call, struct read, call);
    struct oc_kv_shared *s = call->link->shared;
    struct oc_kv_namespace *ns;
    int code = call->error.code;

    oc_list_remove(&r->link);
    if (code != 0 && code != OC_E_NOT_FOUND && code != OC_E_DATA_LOSS) {
        oc_kv_tier_wake(&r->waiters, oc_kv_shared_trip(s, &call->error));
    } else if ((code = oc_kv_namespace_ref(s->store, &r->name, r->slot_bytes, r->slot_count, &ns,
                                           NULL)) != 0) {
        oc_kv_tier_wake(&r->waiters,
                        code == OC_E_EXHAUSTED ? OC_KV_MISS_POOL_FULL : OC_KV_MISS_NOT_FOUND);
    } else {
        oc_kv_tier_wake(&r->waiters, OC_KV_NO_MISS);
        oc_kv_namespace_unref(s->store, ns);
    }
    free(r);
}

bool oc_kv_shared_open_namespace(struct oc_kv_shared *s, const struct oc_kv_digest *name,
                                 struct oc_kv_tier_waiter *w) {
    const struct ocache_options opt = {.deadline_ms = s->cfg.timeout_ms};
    struct read *r;
    size_t count = 0;

    oc_list_each (it, &s->layout_reads) {
        r = OC_CONTAINER(it, struct read, link);
        if (memcmp(&r->name, name, sizeof *name) == 0) {
            oc_list_push_back(&r->waiters, &w->link);
            return true;
        }
        count++;
    }
    if (!oc_kv_shared_readable(s) || count == READS_MAX || (r = calloc(1, sizeof *r)) == NULL) {
        w->miss = oc_kv_shared_on(s) ? OC_KV_MISS_UNREACHABLE : OC_KV_MISS_NOT_FOUND;
        return false;
    }
    r->name = *name;
    oc_list_init(&r->waiters);
    oc_list_push_back(&r->waiters, &w->link);
    oc_list_push_back(&s->layout_reads, &r->link);
    oc_kv_layout_key(s->cfg.prefix, name, &r->key);
    oc_kv_shared_call_begin(s, &r->call, OC_KV_SHARED_LOOKUP, on_read);
    oc_kv_shared_call_sent(
        &r->call, ocache_get_async(s->link->small, r->key.text, r->key.len, &opt, parse, &r->call));
    return true;
}
