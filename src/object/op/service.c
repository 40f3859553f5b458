/* The service's phase, what every operation passes, and what gRPC and HTTP calls share. */
#include "object/op/service.h"

#include <stdlib.h>

#include "base/parse.h"
#include "core/codec/grant.h"
#include "core/codec/http_query.h"
#include "core/route/route_choice.h"

const char oc_svc_malformed_text[] =
    "cannot parse the request: malformed message, or a string that is not UTF-8";
const char oc_svc_no_buffer[] = "too many requests at once: no buffer is free";
const char oc_svc_no_memory[] = "too many requests at once: no memory is free";
const char oc_svc_no_upload_buffer[] = "too many uploads at once: no buffer is free";

void oc_svc_set_phase(struct oc_svc *s, enum oc_svc_phase phase) {
    atomic_store(&s->phase, phase);
}

enum oc_svc_phase oc_svc_get_phase(const struct oc_svc *s) {
    return (enum oc_svc_phase)atomic_load_explicit(&s->phase, memory_order_acquire);
}

const char *oc_svc_closed_for_calls(void *service) {
    const struct oc_svc *s = (const struct oc_svc *)service;

    switch (oc_svc_get_phase(s)) {
    case OC_SVC_READY:
        return NULL;
    case OC_SVC_DRAINING:
        return "this node is shutting down";
    default:
        return atomic_load(&s->load) == OC_SVC_LOAD_RUNS
                   ? "this node is still loading its data: try again later"
                   : "this node is not ready for calls";
    }
}

int oc_svc_method_index(const struct oc_svc *s, const struct oc_method *method) {
    return method >= s->methods && method < s->methods + OC_SVC_METHODS ? (int)(method - s->methods)
                                                                        : -1;
}

void oc_svc_free_retired(struct oc_svc_worker *w) {
    while (!oc_list_empty(&w->retired)) {
        free(oc_list_pop_front(&w->retired));
    }
}

/* ---- every operation ---- */

int oc_svc_check_key(uint64_t key_len, const char **ret_text) {
    if (key_len == 0) {
        *ret_text = "missing key";
        return OC_E_INVALID;
    }
    if (key_len > OC_KEY_MAX) {
        *ret_text = "key is longer than the limit of 65535 bytes";
        return OC_E_INVALID;
    }
    return 0;
}

/* The texts that clients know for the classes of storage errors. */
static const char *storage_text(int code) {
    switch (code) {
    case OC_E_NOT_FOUND:
        return "key not found";
    case OC_E_EXHAUSTED:
        return "storage capacity exceeded";
    case OC_E_DATA_LOSS:
        return "data corruption detected";
    case OC_E_UNAVAILABLE:
        return "temporary I/O error";
    case OC_E_ABORTED:
        return "resource temporarily locked";
    case OC_E_DEADLINE:
        return "operation timed out";
    case OC_E_INVALID:
        return "invalid request";
    case OC_E_PERMISSION:
    case OC_E_INTERNAL:
        return "storage I/O error";
    default:
        return "internal error";
    }
}

void oc_svc_refuse(struct oc_svc_worker *w, struct oc_call *call, int code, const char *text) {
    (void)w;
    oc_call_finish(call, code, oc_span_str(text != NULL ? text : storage_text(code)));
}

void oc_svc_malformed(struct oc_svc_worker *w, struct oc_call *call) {
    /* INTERNAL is what the gRPC implementations themselves answer when a message does not parse. */
    oc_svc_refuse(w, call, OC_E_INTERNAL, oc_svc_malformed_text);
}

bool oc_svc_charge(struct oc_svc_account *account, const struct oc_op *op, struct oc_svc_charge *c,
                   uint64_t bytes) {
    uint64_t own = op != NULL && op->admitted ? UINT64_MAX : c->bytes;

    if (c->bytes == 0) {
        c->holder = op != NULL ? op->holder : (struct oc_holder){0};
    }
    return oc_share_settle(&account->shares, &account->budget, c->holder, own, &c->bytes, bytes);
}

bool oc_svc_hold_key(struct oc_svc *s, const struct oc_op *op, struct oc_svc_charge *held,
                     uint64_t bytes) {
    bool ok = oc_svc_charge(&s->keys, op, held, bytes > OC_SVC_KEY_FREE ? bytes : 0);

    if (!ok) {
        oc_svc_count(s, OC_SVC_X_buffer_refused, 1);
    }
    return ok;
}

void oc_svc_count_stale(struct oc_svc *s, const struct oc_object *obj) {
    if (obj->seq <= atomic_load_explicit(&s->stale_before, memory_order_relaxed)) {
        oc_svc_count(s, OC_SVC_X_stale_reads, 1);
    }
}

void oc_op_refuse(struct oc_op *op, int code, const char *text) {
    struct oc_op_result result = {.code = code,
                                  .text = oc_span_str(text != NULL ? text : storage_text(code))};

    oc_op_end(op, &result);
}

bool oc_op_check_type(struct oc_op *op, const struct oc_op_meta *meta) {
    struct oc_span type = meta->content_type;

    if (type.len == 0 || (type.len <= OC_OP_TYPE_MAX && oc_http_type_valid(type))) {
        return true;
    }
    oc_op_refuse(
        op, OC_E_INVALID,
        "the content type must look like type/subtype, in at most 255 printable ASCII characters");
    return false;
}

void oc_op_fail(struct oc_op *op, int code) {
    oc_svc_count_error(op->w->svc, op->method);
    oc_op_refuse(op, code, NULL);
}

/* ---- calls ---- */

static uint64_t call_untaken(void *call) {
    return oc_call_untaken(call);
}

void oc_op_init_call(struct oc_op *op, struct oc_call *call, const struct oc_op_sink *sink) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);

    oc_op_init(op, w, sink);
    op->deadline_ns = oc_call_deadline_ns(call);
    op->caller_times_out = true;
    op->grant = oc_call_grant(call);
    if (op->grant != NULL) {
        op->holder = oc_holder(op->grant->token_id, op->grant->token_count);
    }
    op->method = oc_svc_method_index(w->svc, oc_call_method(call));
    op->waiting = oc_call_connection_number(call);
    op->client = (struct oc_op_client){call_untaken, call};
    if (w->routes != NULL) {
        op->forwarded = oc_call_header(call, "x-forwarded").len > 0;
        op->hops = oc_route_hops(oc_call_header(call, "x-hop"));
    }
    if (op->forwarded) {
        oc_call_set_from_peer(call);
    }
    if (op->hops > 0) {
        op->sender = oc_op_sender_parse(oc_call_header(call, OC_OP_SENDER_HEADER));
    }
    if (op->hops > 0 && op->grant == NULL) { /* the first node minds the client's pace */
        oc_call_set_relayed(call);
    }
}

static bool allows_partial(const struct oc_call *call) {
    return oc_span_equal(oc_call_header(call, "x-allow-partial"), OC_SPAN_LIT("true"));
}

void oc_svc_scan_headers(const struct oc_call *call, struct oc_op_scan *scan) {
    uint64_t bytes;

    if (oc_svc_worker_of(call)->routes == NULL) {
        return;
    }
    scan->partial = allows_partial(call);
    scan->epoch = oc_call_header(call, "x-list-epoch");
    if (oc_parse_uint64(oc_call_header(call, "x-page-bytes"), &bytes) == 0) {
        scan->page_bytes = bytes > 0 ? bytes : 1;
    }
}

bool oc_svc_tell_missing(const struct oc_op *op, struct oc_call *call, struct oc_span missing) {
    const char *name = oc_call_is_http(call) ? "grpc-metadata-x-partial" : "x-partial";
    char text[OC_SVC_MISSING_BYTES];

    /* A node that merges pages decides for its own client. */
    if (missing.len > 0 && !op->forwarded && op->hops == 0 && !allows_partial(call)) {
        oc_call_finish(call, OC_E_UNAVAILABLE, oc_svc_missing_text(text, missing));
        return false;
    }
    if (missing.len > 0) {
        (void)OC_COUNT(oc_call_add_header(call, name, missing) != OC_E_PRECONDITION);
    }
    return true;
}
