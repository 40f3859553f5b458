/* The HTTP front end of the service: what its files share. A request becomes one of the
 * service's operations, and what that gives becomes JSON or raw bytes; see
 * docs/reference/object/http.md.
 *
 *   http_api.c     routes; which operation a request means
 *   http_put.c     bodies on their way to the put
 *   http_digest.c  their digests
 *   http_answer.c  what an operation gives, as an HTTP response
 *   http_page.c    list pages as JSON, in pieces
 *   http_json.c, http_query.c, want.c  reading; pure */
#ifndef OC_OBJECT_HTTP_API_H
#define OC_OBJECT_HTTP_API_H

#include "object/http/http_json.h"
#include "core/codec/http_query.h"
#include "object/op/service.h"

enum oc_svc_http_kind {
    OC_SVC_HTTP_NONE,  /* not known yet, or refused */
    OC_SVC_HTTP_CHECK, /* a write waits for the lookup that decides its condition */
    OC_SVC_HTTP_BATCH, /* the body is being collected */
    OC_SVC_HTTP_PUT_JSON,
    OC_SVC_HTTP_PUT_RAW,
    OC_SVC_HTTP_RESULT, /* the result of a put or delete is what is left to come */
    OC_SVC_HTTP_GET_JSON,
    OC_SVC_HTTP_GET_RAW,
    OC_SVC_HTTP_KEYS,
    OC_SVC_HTTP_ENTRIES,
    OC_SVC_HTTP_TOPOLOGY,
};

struct oc_svc_http_batch;
struct oc_svc_http_digest;
struct oc_svc_page;

/* Of one request; in its call's arena. */
struct oc_svc_http {
    struct oc_svc *svc;
    struct oc_call *call;
    struct oc_op op;
    enum oc_svc_http_kind kind;
    bool streamed_errors; /* {"error": …}, as streams have it */
    bool found;
    bool warned;
    bool plain; /* a route of http_objects.h, which has no gateway headers */
    bool body_ended;
    int error_status;       /* not 0: instead of the one that the error's code has */
    struct oc_op_meta meta; /* of a write, from its query and headers */
    struct oc_buf held;     /* of the body: what came before its operation could begin */
    struct oc_span key;
    uint64_t body, body_out; /* bytes received; of them, not given back */
    bool blocked;            /* the put asked for a pause */
    uint64_t raw_left;       /* of a raw response: promised, not written yet */
    struct oc_op_read read;
    struct oc_op_value value;     /* the one that is sent, once found */
    uint8_t type[OC_OP_TYPE_MAX]; /* its content type as stored, or that of a put */
    struct oc_svc_page *page;
    struct oc_http_json *json;
    struct oc_svc_http_batch *batch;
    struct oc_svc_http_digest *digest; /* NULL: the request gives none */
};

static inline struct oc_svc_http *oc_svc_http_of(const struct oc_call *call) {
    return (struct oc_svc_http *)oc_http_call_front(call);
}

/* The unix time that the response's Date has, if it begins in this loop iteration. */
static inline uint64_t oc_svc_http_now_s(const struct oc_svc_http *h) {
    return oc_loop_now(oc_svc_worker_of(h->call)->loop).wall_ns / OC_NS_PER_S;
}

/* http_api.c */
extern const struct oc_http_calls oc_svc_http_calls;
bool oc_svc_http_is(const struct oc_svc_http *h, const char *verb);
void oc_svc_http_header(struct oc_svc_http *h, const char *name, const char *value);
void oc_svc_http_refuse(struct oc_svc_http *h, int code, const char *text);
/* Names the method for metrics, and prepares h->op with oc_svc_http_sink. */
void oc_svc_http_set_method(struct oc_svc_http *h, enum oc_svc_method which,
                            enum oc_svc_http_kind kind);
/* These two return false if they have refused the request. Texts lie in the call's arena. */
bool oc_svc_http_read_query(struct oc_svc_http *h, struct oc_http_param *params, unsigned count);
bool oc_svc_http_read_key(struct oc_svc_http *h, struct oc_span encoded);
void oc_svc_http_get_raw(struct oc_svc_http *h);
void oc_svc_http_list(struct oc_svc_http *h, bool entries);
void oc_svc_http_warn_of_coding(struct oc_svc_http *h);
/* Tells the client in a Warning header that a part of its request has no effect. Only the first is
 * sent. `text` has no quotes or control characters. */
void oc_svc_http_warn(struct oc_svc_http *h, const char *text);
/* A put gives a TTL, in a place that overrides the places before it. */
void oc_svc_http_take_ttl(struct oc_svc_http *h, int64_t ttl_seconds);

/* http_put.c */
void oc_svc_http_put(struct oc_svc_http *h);
void oc_svc_http_put_announced(struct oc_svc_http *h, uint64_t len);
void oc_svc_http_put_piece(struct oc_svc_http *h, struct oc_span bytes);
void oc_svc_http_put_end(struct oc_svc_http *h);
/* For the sink. */
void oc_svc_http_put_writable(struct oc_op *op);

/* http_digest.c */
bool oc_svc_http_digest_begin(struct oc_svc_http *h); /* false: refused */
void oc_svc_http_digest_piece(struct oc_svc_http *h, struct oc_span bytes);
bool oc_svc_http_digest_matches(struct oc_svc_http *h); /* once, at the end of the body */
void oc_svc_http_digest_done(struct oc_svc_http *h);

/* http_answer.c */
extern const struct oc_op_sink oc_svc_http_sink;
void oc_svc_http_topology(struct oc_svc_http *h);
/* The HTTP status of a failure. */
int oc_svc_http_status(int code, struct oc_span text);
/* For struct oc_http_calls. */
void oc_svc_http_finish(struct oc_call *call, int code, struct oc_span text);
void oc_svc_http_writable(struct oc_call *call);
void oc_svc_http_closed(struct oc_call *call, int code);
/* Begin a JSON response; length as oc_http_call_begin. */
void oc_svc_http_begin_json(struct oc_call *call, int status, uint64_t length);

/* A counted copy of bytes on their way out. */
struct oc_svc_line {
    struct oc_ref ref;
    size_t len;
    uint8_t bytes[];
};
struct oc_svc_line *oc_svc_line_new(size_t cap); /* NULL: out of memory */
/* Takes the reference over. */
bool oc_svc_line_write(struct oc_call *call, struct oc_svc_line *line);
/* A ClusterTopology as the whole answer; NULL: out of memory. http_topology.c */
struct oc_svc_line *oc_svc_topology_line(struct oc_span message);

/* http_page.c: a ListResponse or ListWithValuesResponse in slices. */
/* Takes references on the slices. OC_E_EXHAUSTED: out of memory. */
int oc_svc_page_new(const struct oc_slice *slices, size_t count, bool entries,
                    struct oc_svc_page **ret);
void oc_svc_page_free(struct oc_svc_page *page);
uint64_t oc_svc_page_len(const struct oc_svc_page *page); /* of the whole text */
/* The next bytes of the text, at most cap (at least 4096); 0 at its end. */
size_t oc_svc_page_next(struct oc_svc_page *page, uint8_t *dst, size_t cap);

#endif
