/* Get and Delete for other nodes. A response message that came in one small piece is passed
 * on as it is; a larger one is taken apart and its bytes leave in messages of our own, each made of
 * one counted buffer. What the client does not take keeps the peer's window shut. */
#include "object/remote/forward.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/parse.h"
#include "object/http/http_api.h"
#include "object/route/route.h"

#define COPY_MAX    4096u
#define LOCAL_BYTES 256u

const char oc_forward_no_room[] = "forwarding buffers are full: try again later";

/* ---- buffers ---- */

static void buffer_release(struct oc_ref *ref) {
    struct oc_forward_buffer *b = OC_CONTAINER(ref, struct oc_forward_buffer, ref);

    oc_list_remove(&b->link);
    oc_budget_give(&b->svc->forward, b->charged);
    free(b);
}

struct oc_forward_buffer *oc_forward_buffer_new(struct oc_svc *s, size_t cap) {
    uint64_t charged = sizeof(struct oc_forward_buffer) + OC_FORWARD_ROOM + cap;
    struct oc_forward_buffer *b = NULL;

    if (!oc_budget_take(&s->forward, charged)) {
        return NULL;
    }
    b = (struct oc_forward_buffer *)malloc((size_t)charged);
    if (b == NULL) {
        oc_budget_give(&s->forward, charged);
        return NULL;
    }
    oc_ref_init(&b->ref, buffer_release);
    oc_list_init(&b->link);
    b->svc = s;
    b->charged = charged;
    b->cap = cap;
    b->len = 0;
    return b;
}

void oc_forward_buffer_put(struct oc_forward_buffer *b) {
    if (b != NULL) {
        oc_ref_put(&b->ref);
    }
}

/* ---- the forward ---- */

struct forward {
    struct oc_svc_worker *w;
    struct oc_call *call;
    struct oc_peer_call *pc;
    enum oc_svc_method method;
    bool raw, head, told; /* an HTTP request that needs its object; whose object is known */
    bool blocked;
    struct oc_svc_want want;
    size_t owed; /* received, window held back */
    struct oc_pb_stream pb;
    uint64_t left; /* of the value in this message: not in a buffer yet */
    struct oc_forward_buffer *fill;
    struct oc_forward_buffer *big; /* the request, when it does not fit into `local` */
    uint8_t local[LOCAL_BYTES];    /* last: not zeroed */
};

static int value_begin(void *user, uint64_t total);
static int value_piece(void *user, struct oc_span piece);
static const struct oc_pb_stream_config value_stream = {
    .bulk_field = OC_CACHE_GET_RESPONSE_DATA, .bulk_begin = value_begin, .bulk = value_piece};

static struct forward *forward_new(struct oc_call *call, enum oc_svc_method method,
                                   struct oc_span message, struct oc_span *ret_message) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct forward *op = (struct forward *)oc_pool_get_raw(&w->forwards);
    uint8_t *copy = op == NULL ? NULL : op->local;

    if (op != NULL) {
        memset(op, 0, offsetof(struct forward, local));
    }
    if (op != NULL && message.len > sizeof op->local) {
        op->big = oc_forward_buffer_new(w->svc, message.len);
        copy = op->big == NULL ? NULL : oc_forward_bytes(op->big);
    }
    if (copy == NULL) {
        if (op != NULL) {
            oc_pool_put(&w->forwards, op);
        }
        oc_svc_refuse(w, call, OC_E_EXHAUSTED, oc_forward_no_room);
        return NULL;
    }
    if (message.len > 0) {
        memcpy(copy, message.p, message.len);
    }
    *ret_message = oc_span(copy, message.len);
    op->w = w;
    op->call = call;
    op->method = method;
    oc_pb_stream_init(&op->pb, &value_stream, op);
    w->routes->live++;
    oc_call_set_user(call, op);
    return op;
}

static void forward_free(struct forward *op) {
    struct oc_svc_worker *w = op->w;

    if (op->call != NULL) {
        oc_call_set_user(op->call, NULL);
    }
    if (op->pc != NULL) {
        oc_peer_call_drop(op->pc);
    }
    oc_forward_buffer_put(op->fill);
    oc_pb_stream_done(&op->pb);
    oc_forward_buffer_put(op->big);
    oc_pool_put(&w->forwards, op);
    w->routes->live--;
}

/* Ends the call and the forward. */
static void end(struct forward *op, int code, struct oc_span text) {
    struct oc_call *call = op->call;

    forward_free(op);
    oc_call_finish(call, code, text);
}

static void begin(struct forward *op, struct oc_peer *peer, struct oc_peer_request *rq) {
    char text[256];

    rq->user = op;
    rq->deadline_ns = oc_call_deadline_ns(op->call);
    rq->whole = true;
    int r = oc_peer_call_new(peer, rq, &op->pc, text);
    if (r != 0) {
        op->pc = NULL;
        oc_svc_count_routing_error(op->w->svc, r);
        end(op, r, oc_span_str(text));
    }
}

/* ---- one message each way ---- */

static void unary_message(void *user, struct oc_span message) {
    struct forward *op = (struct forward *)user;

    (void)oc_call_send_copy(op->call, message); /* the only message */
}

static void any_closed(void *user, int code, struct oc_span text) {
    struct forward *op = (struct forward *)user;

    op->pc = NULL;
    end(op, code, text);
}

static const struct oc_peer_events unary_events = {.message = unary_message, .closed = any_closed};

void oc_forward_unary(struct oc_call *call, enum oc_svc_method method, struct oc_peer *peer,
                      unsigned hops, struct oc_span message) {
    struct oc_peer_request rq = {.events = &unary_events, .hops = hops, .unary = true};
    struct forward *op = forward_new(call, method, message, &rq.first);

    if (op != NULL) {
        rq.path = op->w->svc->local[method].path;
        begin(op, peer, &rq);
    }
}

/* ---- Get ---- */

static void flush(struct forward *op) {
    struct oc_forward_buffer *b = OC_TAKE(op->fill);
    uint8_t head[OC_CACHE_GET_RESPONSE_HEAD_MAX];
    size_t n = oc_cache_get_response_head(head, b->len);

    memcpy(oc_forward_bytes(b) - n, head, n);
    struct oc_slice slice = {oc_forward_bytes(b) - n, n + b->len, &b->ref};
    oc_svc_count_forwarded(op->w->svc, false, b->len);
    op->blocked = !oc_call_send(op->call, &slice, 1);
    oc_ref_put(&b->ref);
}

static int value_begin(void *user, uint64_t total) {
    struct forward *op = (struct forward *)user;

    if (op->fill != NULL || op->left > 0) {
        return OC_E_INVALID; /* twice in one message */
    }
    op->left = total;
    return 0;
}

static int value_piece(void *user, struct oc_span piece) {
    struct forward *op = (struct forward *)user;

    while (piece.len > 0) {
        if (op->fill == NULL) {
            size_t cap = op->left < OC_FORWARD_BYTES ? (size_t)op->left : OC_FORWARD_BYTES;

            op->fill = oc_forward_buffer_new(op->w->svc, cap);
            if (op->fill == NULL) {
                return OC_E_EXHAUSTED;
            }
        }
        struct oc_forward_buffer *b = op->fill;
        size_t n = piece.len < b->cap - b->len ? piece.len : b->cap - b->len;

        memcpy(oc_forward_bytes(b) + b->len, piece.p, n);
        b->len += n;
        op->left -= n;
        piece = oc_span(piece.p + n, piece.len - n);
        if (b->len == b->cap) {
            flush(op);
        }
    }
    return 0;
}

static void give_back(struct forward *op) {
    size_t n = op->owed;

    op->owed = 0;
    oc_peer_call_consumed(op->pc, n);
}

/* 0, or why the stream cannot go on. */
static int take_piece(struct forward *op, struct oc_span bytes, uint64_t message_len, bool first,
                      bool last) {
    int r = 0;

    if (first && last && bytes.len <= COPY_MAX) {
        oc_svc_count_forwarded(op->w->svc, false, bytes.len);
        op->blocked = !oc_call_send_copy(op->call, bytes);
        return 0;
    }
    if (first) {
        oc_pb_stream_begin(&op->pb, message_len);
    }
    r = oc_pb_stream_feed(&op->pb, bytes);
    return r == 0 && last ? oc_pb_stream_finish(&op->pb) : r;
}

static void get_piece(void *user, struct oc_span bytes, uint64_t message_len, bool first,
                      bool last) {
    struct forward *op = (struct forward *)user;

    if (op->raw && !op->told) { /* another kind of node, which does not tell */
        op->told = true;
        oc_svc_http_found_unsized(op->call);
        if (op->head || oc_svc_http_precondition_failed(op->call)) {
            end(op, 0, OC_SPAN_EMPTY);
            return;
        }
    }
    int r = take_piece(op, bytes, message_len, first, last);

    if (r != 0) {
        oc_svc_count_routing_error(op->w->svc, r);
        end(op, r == OC_E_INVALID ? OC_E_INTERNAL : r,
            oc_span_str(r == OC_E_EXHAUSTED ? oc_forward_no_room
                                            : "malformed response from the key's owner"));
        return;
    }
    op->owed += bytes.len;
    if (op->blocked) {
        oc_peer_call_patient(op->pc, true);
    } else {
        give_back(op);
    }
}

static uint64_t number_of(const struct oc_peer_call *pc, const char *name, bool *ret_there) {
    struct oc_span text = oc_peer_call_header(pc, name);
    uint64_t v = 0;

    *ret_there = text.len > 0 && oc_parse_uint64(text, &v) == 0;
    return v;
}

/* For raw bytes over HTTP: which object it is. */
static void get_headers(void *user, struct oc_peer_call *pc) {
    struct forward *op = (struct forward *)user;
    struct oc_object obj = {0};
    bool version, length;

    if (!op->raw || op->told) {
        return;
    }
    obj.version = number_of(pc, "x-object-version", &version);
    obj.len = number_of(pc, "x-object-length", &length);
    if (version && length) {
        op->told = true;
        oc_svc_http_found(op->call, &obj);
        if (oc_svc_http_precondition_failed(op->call)) {
            end(op, 0, OC_SPAN_EMPTY);
        }
    }
}

static void get_closed(void *user, int code, struct oc_span text) {
    struct forward *op = (struct forward *)user;

    op->pc = NULL;
    if (code == 0 && op->raw && !op->told) {
        oc_svc_http_found_unsized(op->call); /* an empty value */
    }
    end(op, code, text);
}

static const struct oc_peer_events get_events = {
    .headers = get_headers, .piece = get_piece, .closed = get_closed};

/* A Get for raw bytes over HTTP: the owner decides on range and conditions. */
static void add_wants(struct oc_peer_request *rq, struct oc_call *call, bool head) {
    static const char *const names[] = {"range", "if-range", "if-none-match"};

    rq->metadata[rq->metadata_count++] =
        (struct oc_metadata){"x-want", head ? OC_SPAN_LIT("head") : OC_SPAN_LIT("whole")};
    for (size_t i = 0; i < OC_ARRAY_LEN(names); i++) {
        struct oc_span value = oc_call_header_list(call, names[i]);

        if (value.len > 0) {
            rq->metadata[rq->metadata_count++] = (struct oc_metadata){names[i], value};
        }
    }
}

void oc_forward_get(struct oc_call *call, struct oc_peer *peer, unsigned hops,
                    struct oc_span message, const struct oc_svc_want *want) {
    struct oc_peer_request rq = {.events = &get_events, .hops = hops};
    struct forward *op = forward_new(call, OC_SVC_M_GET, message, &rq.first);

    if (op == NULL) {
        return;
    }
    rq.path = op->w->svc->local[OC_SVC_M_GET].path;
    if (want != NULL && want->kind == OC_SVC_WANT_CALL) {
        op->raw = true;
        rq.metadata[rq.metadata_count++] = (struct oc_metadata){"x-want-version", OC_SPAN_LIT("1")};
    } else if (want != NULL) {
        op->raw = true;
        op->head = want->head;
        add_wants(&rq, call, want->head);
    }
    begin(op, peer, &rq);
}

bool oc_forward_want(const struct oc_call *call, struct oc_svc_want *ret) {
    struct oc_span want = oc_call_header(call, "x-want");

    if (want.len == 0) {
        return false;
    }
    *ret = (struct oc_svc_want){.kind = OC_SVC_WANT_WHOLE,
                                .head = oc_span_equal(want, OC_SPAN_LIT("head"))};
    oc_svc_want_fields(ret, oc_call_header(call, "range"), oc_call_header(call, "if-range"),
                       oc_call_header(call, "if-none-match"));
    return true;
}

void oc_forward_tell_object(struct oc_call *call, const struct oc_object *obj) {
    char text[24];

    if (oc_call_header(call, "x-want").len == 0 &&
        oc_call_header(call, "x-want-version").len == 0) {
        return;
    }
    /* Said once: later messages find the head sent. */
    int n = snprintf(text, sizeof text, "%" PRIu64, obj->version);
    if (oc_call_add_header(call, "x-object-version", oc_span(text, (size_t)n)) == 0) {
        n = snprintf(text, sizeof text, "%" PRIu64, obj->len);
        (void)OC_COUNT(oc_call_add_header(call, "x-object-length", oc_span(text, (size_t)n)) == 0);
    }
}

/* ---- the client's side ---- */

void oc_forward_writable(struct oc_call *call) {
    struct forward *op = (struct forward *)oc_call_user(call);

    if (op != NULL && op->pc != NULL) {
        op->blocked = false;
        oc_peer_call_patient(op->pc, false);
        give_back(op);
    }
}

void oc_forward_closed(struct oc_call *call, int code) {
    struct forward *op = (struct forward *)oc_call_user(call);

    (void)code; /* whatever ended it: the peer is told to stop */
    if (op != NULL) {
        forward_free(op);
    }
}

size_t oc_svc_forward_bytes(void) {
    return sizeof(struct forward);
}
