/* The stream and its answers. A client asks one thing at a time as a rule, but may send ahead: what
 * it has not read is bounded by the call's send queue, and who sends on when that is full is cut
 * off. Streams have no natural end, so they are few, and the oldest makes room for a new one. */
#include "rpc/reflection.h"

#include <stdlib.h>

#include "rpc/reflection_set.h"
#include "rpc/server_internal.h"

#define FILES_MAX 16u

/* ServerReflectionRequest */
enum { HOST = 1, BY_FILENAME = 3, BY_SYMBOL, BY_EXTENSION, EXTENSIONS_OF, LIST_SERVICES };
/* ServerReflectionResponse */
enum { VALID_HOST = 1, ORIGINAL, FILES = 4, EXTENSION_NUMBERS, SERVICES, FAILED };
enum { FILE_SERVICE = 6 }; /* of a FileDescriptorProto */

/* ---- answers ---- */

static int put_head(struct oc_buf *b, uint32_t number, uint64_t len) {
    uint8_t head[2 * OC_PB_VARINT_MAX];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_len(&w, number, len);
    return oc_buf_append(b, head, (size_t)(w.p - head));
}

static int put_bytes(struct oc_buf *b, uint32_t number, struct oc_span s) {
    int r = put_head(b, number, s.len);

    return r == 0 && s.len > 0 ? oc_buf_append(b, s.p, s.len) : r;
}

/* What was built apart becomes the field `number`. */
static int put_inner(struct oc_buf *b, uint32_t number, struct oc_buf *inner, int r) {
    if (r == 0) {
        r = put_bytes(b, number, oc_buf_span(inner));
    }
    oc_buf_done(inner);
    return r;
}

static int put_error(struct oc_buf *b, int code, const char *text) {
    struct oc_buf inner;
    uint8_t number[OC_PB_VARINT_MAX + 1];
    struct oc_pb_writer w = oc_pb_writer(number, sizeof number);

    oc_buf_init(&inner, OC_REFLECTION_ANSWER_MAX);
    oc_pb_put_uint64(&w, 1, (uint64_t)-code);
    int r = oc_buf_append(&inner, number, (size_t)(w.p - number));
    if (r == 0) {
        r = put_bytes(&inner, 2, oc_span_str(text));
    }
    return put_inner(b, FAILED, &inner, r);
}

static int put_files(struct oc_buf *b, struct oc_span set, struct oc_span file) {
    struct oc_span files[FILES_MAX];
    size_t count = oc_file_closure(set, file, files, FILES_MAX);
    struct oc_buf inner;
    int r = 0;

    oc_buf_init(&inner, OC_REFLECTION_ANSWER_MAX);
    for (size_t i = 0; i < count && r == 0; i++) {
        r = put_bytes(&inner, 1, files[i]);
    }
    return put_inner(b, FILES, &inner, r);
}

/* The service's name with its package, as a ServiceResponse. */
static int put_service(struct oc_buf *b, struct oc_span package, struct oc_span name) {
    size_t len = package.len + 1 + name.len;
    int r = put_head(b, 1, oc_pb_len_size(1, len) + len);

    r = r == 0 ? put_head(b, 1, len) : r;
    r = r == 0 ? oc_buf_append(b, package.p, package.len) : r;
    r = r == 0 ? oc_buf_append(b, ".", 1) : r;
    return r == 0 ? oc_buf_append(b, name.p, name.len) : r;
}

static bool is_among(struct oc_span name, const char *const *names) {
    for (; names != NULL && *names != NULL; names++) {
        if (oc_span_equal(name, oc_span_str(*names))) {
            return true;
        }
    }
    return false;
}

static int put_services(struct oc_buf *b, struct oc_span set, const char *const *unlisted) {
    struct oc_pb_reader files = oc_pb_reader(set);
    struct oc_span file, service;
    struct oc_buf inner;
    int r = 0;

    oc_buf_init(&inner, OC_REFLECTION_ANSWER_MAX);
    while (r == 0 && oc_descriptor_next(&files, 1, &file)) {
        struct oc_pb_reader in_file = oc_pb_reader(file);

        while (r == 0 && oc_descriptor_next(&in_file, FILE_SERVICE, &service)) {
            struct oc_span name = oc_descriptor_name(service);

            if (is_among(name, unlisted)) {
                continue;
            }
            r = put_service(&inner, oc_file_package(file), name);
        }
    }
    return put_inner(b, SERVICES, &inner, r);
}

static int put_extension_numbers(struct oc_buf *b, struct oc_span set, struct oc_span type) {
    struct oc_buf inner;

    if (!oc_message_exists(set, type)) {
        return put_error(b, OC_E_NOT_FOUND, "unknown message type");
    }
    oc_buf_init(&inner, OC_REFLECTION_ANSWER_MAX);
    return put_inner(b, EXTENSION_NUMBERS, &inner, put_bytes(&inner, 1, type)); /* it has none */
}

struct reflection_request {
    struct oc_span host;
    uint32_t what; /* 0: nothing was asked */
    struct oc_span text;
};

static int decode(struct oc_span message, struct reflection_request *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int more, e = 0;

    *ret = (struct reflection_request){.what = 0};
    while (e == 0 && (more = oc_pb_next(&r, &f)) != 0) {
        if (more < 0) {
            return OC_E_INVALID;
        }
        if (f.number == HOST) {
            e = oc_pb_as_string(&f, &ret->host);
        } else if (f.number >= BY_FILENAME && f.number <= LIST_SERVICES) {
            ret->what = f.number; /* a oneof: the last one counts */
            e = f.number == BY_EXTENSION ? oc_pb_as_bytes(&f, &ret->text)
                                         : oc_pb_as_string(&f, &ret->text);
        }
    }
    return e;
}

int oc_reflection_answer(const struct oc_reflection *what, struct oc_span message,
                         struct oc_buf *ret) {
    struct oc_span set = what->descriptors, file;
    struct reflection_request rq;
    int r = decode(message, &rq);

    if (r == 0 && rq.host.len > 0) {
        r = put_bytes(ret, VALID_HOST, rq.host);
    }
    if (r == 0) {
        r = put_bytes(ret, ORIGINAL, message);
    }
    if (r != 0) {
        return r;
    }
    switch (rq.what) {
    case BY_FILENAME:
        return oc_file_by_name(set, rq.text, &file)
                   ? put_files(ret, set, file)
                   : put_error(ret, OC_E_NOT_FOUND, "unknown file");
    case BY_SYMBOL:
        return oc_file_by_symbol(set, rq.text, &file)
                   ? put_files(ret, set, file)
                   : put_error(ret, OC_E_NOT_FOUND, "unknown symbol");
    case BY_EXTENSION:
        return put_error(ret, OC_E_NOT_FOUND, "there are no extensions");
    case EXTENSIONS_OF:
        return put_extension_numbers(ret, set, rq.text);
    case LIST_SERVICES:
        return put_services(ret, set, what->unlisted);
    default:
        return put_error(ret, OC_E_INVALID, "unknown reflection request");
    }
}

/* ---- the stream ---- */

struct reflection {
    struct oc_list link; /* worker.reflections, oldest first */
    struct oc_call *call;
    unsigned messages;
    bool full; /* the send queue is: until `writable` */
};

static void stream_end(struct reflection *op, int code, const char *text) {
    struct oc_call *call = op->call;

    oc_list_remove(&op->link);
    oc_call_worker(call)->reflection_count--;
    oc_call_set_user(call, NULL);
    free(op);
    oc_call_finish(call, code, oc_span_str(text));
}

static struct reflection *first_stream(struct oc_rpc_worker *w) {
    return OC_CONTAINER(w->reflections.next, struct reflection, link);
}

static void stream_start(struct oc_call *call, void *service) {
    struct oc_rpc_worker *w = oc_call_worker(call);
    struct reflection *op = (struct reflection *)calloc(1, sizeof *op);

    (void)service;
    if (op == NULL) {
        oc_call_finish(call, OC_E_EXHAUSTED, OC_SPAN_LIT("out of memory"));
        return;
    }
    if (w->reflection_count >= OC_REFLECTION_STREAMS) {
        stream_end(first_stream(w), OC_E_EXHAUSTED,
                   "too many reflection streams: closing the oldest");
    }
    op->call = call;
    oc_list_push_back(&w->reflections, &op->link);
    w->reflection_count++;
    oc_call_set_user(call, op);
}

static void stream_message(struct oc_call *call, struct oc_span message) {
    struct reflection *op = (struct reflection *)oc_call_user(call);
    struct oc_buf answer;

    if (op == NULL) {
        return; /* over */
    }
    if (op->full) {
        stream_end(op, OC_E_EXHAUSTED, "too many unanswered requests");
        return;
    }
    if (++op->messages > OC_REFLECTION_MESSAGES) {
        stream_end(op, OC_E_EXHAUSTED, "too many requests on one stream");
        return;
    }
    oc_buf_init(&answer, OC_REFLECTION_ANSWER_MAX);
    int r = oc_reflection_answer(&oc_call_worker(call)->s->cfg.reflection, message, &answer);
    if (r == 0) {
        op->full = !oc_call_send_copy(call, oc_buf_span(&answer));
    } else if (r == OC_E_INVALID) {
        stream_end(op, OC_E_INVALID, "malformed ServerReflectionRequest");
    } else {
        stream_end(op, OC_E_EXHAUSTED, "out of memory");
    }
    oc_buf_done(&answer);
}

static void stream_writable(struct oc_call *call) {
    struct reflection *op = (struct reflection *)oc_call_user(call);

    if (op != NULL) {
        op->full = false;
    }
}

static void stream_half_closed(struct oc_call *call) {
    struct reflection *op = (struct reflection *)oc_call_user(call);

    if (op != NULL) {
        stream_end(op, OC_OK, "");
    }
}

static void stream_closed(struct oc_call *call, int code) {
    struct reflection *op = (struct reflection *)oc_call_user(call);

    (void)code; /* whatever ended it */
    if (op != NULL) {
        oc_list_remove(&op->link);
        oc_call_worker(call)->reflection_count--;
        free(op);
    }
}

/* A stop waits for calls, and these would not end by themselves. */
void server_reflection_drain(struct oc_rpc_worker *w) {
    while (!oc_list_empty(&w->reflections)) {
        stream_end(first_stream(w), OC_E_UNAVAILABLE, "the server is shutting down");
    }
}

#define REFLECTION(version)                                                                        \
    {                                                                                              \
        .path = "/grpc.reflection." version ".ServerReflection/ServerReflectionInfo",              \
        .request_stream = true, .response_stream = true, .always = true,                           \
        .max_message_bytes = OC_REFLECTION_REQUEST_MAX, .start = stream_start,                     \
        .message = stream_message, .half_closed = stream_half_closed, .writable = stream_writable, \
        .closed = stream_closed                                                                    \
    }

const struct oc_method oc_reflection_methods[2] = {REFLECTION("v1"), REFLECTION("v1alpha")};
