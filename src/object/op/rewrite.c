/* The value is put again, on the condition that its version is still the same. So a new expiry is
 * stored and replicated like any write, and cannot undo a concurrent one. A value that has a file
 * of its own keeps it; any other is copied from a get. */
#include "object/op/rewrite.h"

#include <stdlib.h>

#include "object/op/service.h"

const char oc_op_moved_text[] = "the key has moved to another node: try again";

struct rewrite {
    struct oc_list link; /* first: oc_svc_free_later */
    struct oc_op *caller;
    const struct oc_ops *ops;
    struct oc_op_meta meta;
    struct oc_op get, put;
    uint64_t left; /* bytes of the value */
    size_t key_len;
    uint8_t key[];
};

static void cancel(void *state) {
    struct rewrite *r = state;

    oc_op_cancel(&r->get);
    oc_op_cancel(&r->put);
    oc_svc_free_later(r->get.w, &r->link);
}

static void end(struct rewrite *r, const struct oc_op_result *result) {
    cancel(r);
    oc_op_end(r->caller, result);
}

static void on_writable(struct oc_op *put) {
    oc_op_resume(&OC_CONTAINER(put, struct rewrite, put)->get);
}

static void on_stored(struct oc_op *put, const struct oc_op_result *result) {
    end(OC_CONTAINER(put, struct rewrite, put), result);
}

static void start_put(struct rewrite *r, struct oc_span content_type, bool same_value) {
    static const struct oc_op_sink sink = {.writable = on_writable, .end = on_stored};
    struct oc_op_meta meta = r->meta;

    meta.content_type = content_type;
    meta.size_hint = r->left;
    meta.same_value = same_value;
    oc_op_init_child(&r->put, r->caller, &sink);
    r->ops->put(&r->put, oc_span(r->key, r->key_len), &meta);
}

static void on_found(struct oc_op *get, const struct oc_op_value *value) {
    struct rewrite *r = OC_CONTAINER(get, struct rewrite, get);

    if (value->version == r->meta.if_version) {
        start_put(r, value->content_type, false);
    } else {
        end(r, &(struct oc_op_result){.code = OC_E_PRECONDITION,
                                      .text = oc_span_str(oc_op_unmet(get->w, &r->meta))});
    }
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

void oc_op_rewrite(struct oc_op *caller, const struct oc_ops *store, const struct oc_ops *ops,
                   struct oc_span key, const struct oc_op_meta *meta) {
    static const struct oc_op_driver driver = {.cancel = cancel};
    static const struct oc_op_sink sink = {.found = on_found, .data = on_data, .end = on_read};
    struct rewrite *r = calloc(1, sizeof *r + key.len);

    if (r == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    r->caller = caller;
    r->ops = ops;
    r->meta = *meta;
    r->left = meta->size_hint;
    r->key_len = key.len;
    memcpy(r->key, key.p, key.len);
    oc_op_attach(caller, &driver, r);
    oc_op_init_child(&r->get, caller, &sink);
    if (r->left > OC_INLINE_MAX) {
        start_put(r, OC_SPAN_EMPTY, true);
        oc_op_finish(&r->put, NULL);
    } else {
        store->get(&r->get, key, &(struct oc_op_read){.quiet = true, .want.details = true});
    }
}
