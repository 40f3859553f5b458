/* The value is put again, on the condition that its version is still the same. So a new expiry is
 * stored and replicated like any write, and cannot undo a concurrent one. A value that has a file
 * of its own keeps it; any other is copied from a get. */
#include "object/op/rewrite.h"

#include <stdlib.h>

#include "object/op/service.h"

#define ATTEMPTS 4u
/* A value this short may be a Redis counter, whose writes keep the expiry. */
#define COUNTER_BYTES    64u
#define COUNTER_ATTEMPTS 1000u

const char oc_op_moved_text[] = "the key has moved to another node: try again";

struct rewrite {
    struct oc_list link; /* first: oc_svc_free_later */
    struct oc_op *caller;
    const struct oc_ops *ops;
    struct oc_op_meta meta;
    struct oc_op get, put;
    uint64_t version;
    uint64_t left; /* bytes of the value */
    struct oc_svc_charge key_held;
    unsigned attempts;
    size_t key_len;
    uint8_t key[];
};

static void start(struct rewrite *r);

static void cancel(void *state) {
    struct rewrite *r = state;

    oc_op_cancel(&r->get);
    oc_op_cancel(&r->put);
    oc_svc_discharge(&r->get.w->svc->keys, &r->key_held);
    oc_svc_free_later(r->get.w, &r->link);
}

static void end(struct rewrite *r, const struct oc_op_result *result) {
    cancel(r);
    oc_op_end(r->caller, result);
}

static void refuse(struct rewrite *r, int code, const char *text) {
    end(r, &(struct oc_op_result){.code = code, .text = oc_span_str(text)});
}

static void on_writable(struct oc_op *put) {
    oc_op_resume(&OC_CONTAINER(put, struct rewrite, put)->get);
}

static void on_stored(struct oc_op *put, const struct oc_op_result *result) {
    struct rewrite *r = OC_CONTAINER(put, struct rewrite, put);

    if (result->code == OC_E_PRECONDITION && r->get.over) {
        start(r);
    } else {
        end(r, result);
    }
}

static void start_put(struct rewrite *r, struct oc_span content_type, bool same_value) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_stored};
    struct oc_op_meta meta = r->meta;

    meta.condition = OC_IF_VERSION;
    meta.if_version = r->version;
    meta.content_type = content_type;
    meta.size_hint = r->left;
    meta.same_value = same_value;
    oc_op_init_child(&r->put, r->caller, &sink);
    r->ops->put(&r->put, oc_span(r->key, r->key_len), &meta);
}

static void on_found(struct oc_op *get, const struct oc_op_value *value) {
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);

    r->left = value->len; /* if this is a later version, the put fails */
    start_put(r, value->content_type, false);
}

static bool on_data(struct oc_op *get, const struct oc_op_data *data) {
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);
    bool more = true;

    for (unsigned i = 0; i < data->count; i++) {
        r->left -= data->slices[i].len;
        more = oc_op_write(&r->put, oc_span(data->slices[i].p, data->slices[i].len), r->left);
    }
    return more;
}

static void on_read(struct oc_op *get, const struct oc_op_result *result) {
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);

    if (result->code == 0) {
        OC_CHECK(r->left == 0);
        oc_op_finish(&r->put, NULL);
    } else {
        end(r, result);
    }
}

/* Then a conditional write that won the race would have found no key. */
static bool ends_now(const struct rewrite *r) {
    struct oc_op_meta now = r->meta;

    oc_op_resolve_expiry(r->get.w, &now);
    return now.expires_at_ms != 0 &&
           now.expires_at_ms <= oc_objects_time_ms(r->get.w->svc->cfg.objects);
}

static void on_stat(struct oc_op *get, const struct oc_op_value *value) {
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);
    bool last = r->attempts++ >= (value->len <= COUNTER_BYTES ? COUNTER_ATTEMPTS : ATTEMPTS);
    struct oc_op_meta now = r->meta;

    oc_op_resolve_expiry(get->w, &now);
    r->version = value->version;
    r->left = value->len;
    if (value->seq == 0) {
        refuse(r, OC_E_UNAVAILABLE, oc_op_moved_text);
    } else if (!oc_op_meets(&r->meta, value->version)) {
        refuse(r, OC_E_PRECONDITION, oc_op_unmet(get->w, &r->meta));
    } else if (now.expires_at_ms == value->expires_at_ms &&
               now.default_expiry == value->default_expiry) {
        end(r, &(struct oc_op_result){.version = value->version});
    } else if (last && ends_now(r)) {
        refuse(r, OC_E_UNAVAILABLE, "the key is written all the time: try again");
    } else if (last) {
        /* The key is written all the time. This change counts as made just before the last of those
         * writes, which has replaced the expiry again. */
        end(r, &(struct oc_op_result){0});
    }
}

static void on_stat_end(struct oc_op *get, const struct oc_op_result *result) {
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_read};
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);

    if (result->code != 0) {
        end(r, result);
    } else if (r->left > OC_INLINE_MAX) {
        start_put(r, OC_SPAN_EMPTY, true);
        oc_op_finish(&r->put, NULL);
    } else {
        oc_op_init_child(get, r->caller, &sink);
        r->ops->get(get, oc_span(r->key, r->key_len),
                    &(struct oc_op_read){.quiet = true, .want.details = true});
    }
}

static void start(struct rewrite *r) {
    static const struct oc_op_sink sink = {.found = on_stat, .end = on_stat_end};

    oc_op_init_child(&r->get, r->caller, &sink);
    r->ops->get(&r->get, oc_span(r->key, r->key_len),
                &(struct oc_op_read){.stat = true, .quiet = true});
}

void oc_op_rewrite(struct oc_op *caller, const struct oc_ops *ops, struct oc_span key,
                   const struct oc_op_meta *meta) {
    static const struct oc_op_driver driver = {.cancel = cancel};
    const char *text = NULL;
    int rc = oc_svc_check_key(key.len, &text);

    if (rc != 0) {
        oc_op_refuse(caller, rc, text);
        return;
    }
    struct rewrite *r = calloc(1, sizeof *r + key.len);

    if (r == NULL || !oc_svc_hold_key(caller->w->svc, caller, &r->key_held, key.len)) {
        free(r);
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    r->caller = caller;
    r->ops = ops;
    r->meta = *meta;
    r->key_len = key.len;
    memcpy(r->key, key.p, key.len);
    oc_op_attach(caller, &driver, r);
    start(r);
}
