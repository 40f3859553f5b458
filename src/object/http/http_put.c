/* Bodies of puts: raw bytes as they are, or the JSON's value as it is decoded. */
#include "base/minmax.h"
#include "base/parse.h"
#include "object/http/http_api.h"

/* What the limit of a message is to gRPC's PutObject. A value that is larger is put raw. */
#define JSON_VALUE_MAX ((uint64_t)128 << 20)
/* Its base64, and room for what is around it. */
#define JSON_BODY_MAX (JSON_VALUE_MAX / 3 * 4 + ((uint64_t)1 << 20))

/* What a JSON put may have besides the base64 of its value, before its length counts against it. */
#define JSON_SLACK_BYTES ((uint64_t)64 << 10)

/* A chunk of this size is checked against the limits before its bytes arrive. */
#define LARGE_CHUNK_BYTES ((uint64_t)1 << 20)
#define JSON_TOO_LARGE    "received message larger than max (128 MiB); put it as raw bytes"

static int feed_data(void *user, struct oc_span piece) {
    struct oc_svc_http *h = (struct oc_svc_http *)user;

    h->blocked = !oc_op_write(&h->op, piece, 0);
    return h->op.over ? OC_E_CANCELLED : 0; /* refused: an answer is on its way */
}

static void give_back(struct oc_svc_http *h) {
    uint64_t body = h->body_out;

    h->body_out = 0;
    oc_http_call_consumed(h->call, (size_t)body);
}

void oc_svc_http_put_writable(struct oc_op *op) {
    struct oc_svc_http *h = OC_CONTAINER(op, struct oc_svc_http, op);

    h->blocked = false;
    give_back(h);
}

static void fail(struct oc_svc_http *h, int code, const char *text) {
    oc_op_cancel(&h->op);
    oc_svc_refuse(h->op.w, h->call, code, text); /* nothing, if it was answered */
}

/* How many bytes the value has, as its sender says, who may lie; 0: it does not say. */
static uint64_t announced(const struct oc_svc_http *h) {
    uint64_t len;

    if (oc_parse_uint64(oc_call_header(h->call, "content-length"), &len) != 0) {
        return 0;
    }
    if (h->json != NULL) {
        return len > JSON_SLACK_BYTES ? (len - JSON_SLACK_BYTES) / 4 * 3 : 0;
    }
    return len;
}

static struct oc_op_meta meta_of(const struct oc_svc_http *h) {
    struct oc_op_meta meta = h->meta;

    meta.size_hint = announced(h);
    return meta;
}

void oc_svc_http_put(struct oc_svc_http *h) {
    struct oc_svc_worker *w = oc_svc_worker_of(h->call);

    /* Its sender has most likely forgotten the body, and would empty the value. */
    if (oc_svc_http_is(h, "PUT") && oc_http_call_lacks_length(h->call)) {
        h->error_status = 411;
        oc_svc_refuse(w, h->call, OC_E_INVALID,
                      "a PUT needs Content-Length or chunks; send Content-Length: 0 to store an "
                      "empty value");
        return;
    }
    if (h->kind == OC_SVC_HTTP_PUT_JSON) {
        h->json = oc_arena_alloc(oc_call_arena(h->call), sizeof *h->json);
        if (h->json == NULL) {
            oc_svc_refuse(w, h->call, OC_E_EXHAUSTED, "out of memory");
            return;
        }
        oc_http_json_init(h->json, feed_data, h);
    }
    struct oc_op_meta meta = meta_of(h);
    h->svc->ops->put(&h->op, h->key, &meta);
    if (h->held.len > 0) {
        struct oc_buf held = h->held;

        oc_buf_init(&h->held, 0);
        oc_svc_http_put_piece(h, oc_buf_span(&held));
        oc_buf_done(&held);
    }
    if (h->body_ended) {
        oc_svc_http_put_end(h);
    }
}

static bool can_never_be_stored(const struct oc_svc_config *cfg, uint64_t len) {
    return (cfg->max_value_bytes != 0 && len > cfg->max_value_bytes) ||
           !oc_objects_could_fit(cfg->objects, len);
}

/* The put learns a chunk's length only so that it fails at once. It would take any other for the
 * value's length, and evict that much for an upload that may then be refused. */
void oc_svc_http_put_announced(struct oc_svc_http *h, uint64_t len) {
    if (h->kind == OC_SVC_HTTP_PUT_RAW && len > LARGE_CHUNK_BYTES &&
        can_never_be_stored(&h->svc->cfg, len)) {
        h->blocked = !oc_op_write(&h->op, OC_SPAN_LIT(""), oc_min(len, INT64_MAX));
    } else if (h->kind == OC_SVC_HTTP_PUT_JSON && len > JSON_BODY_MAX) {
        h->error_status = 413;
        fail(h, OC_E_EXHAUSTED, JSON_TOO_LARGE);
    }
}

void oc_svc_http_put_piece(struct oc_svc_http *h, struct oc_span bytes) {
    if (h->kind == OC_SVC_HTTP_PUT_RAW) {
        (void)feed_data(h, bytes); /* what it refuses was answered */
    } else {
        int r = h->body > JSON_BODY_MAX ? OC_E_EXHAUSTED : oc_http_json_feed(h->json, bytes);

        if (r == OC_E_EXHAUSTED || h->json->data_len > JSON_VALUE_MAX) {
            h->error_status = 413;
            fail(h, OC_E_EXHAUSTED, JSON_TOO_LARGE);
        } else if (r == OC_E_INVALID) {
            fail(h, OC_E_INVALID, h->json->err.msg);
        }
    }
    if (!h->blocked) {
        give_back(h);
    }
}

void oc_svc_http_put_end(struct oc_svc_http *h) {
    if (h->kind == OC_SVC_HTTP_PUT_JSON) {
        if (oc_http_json_end(h->json) != 0) {
            fail(h, OC_E_INVALID, h->json->err.msg);
            return;
        }
        if (h->json->ttl_seconds != 0) {
            oc_svc_http_take_ttl(h, h->json->ttl_seconds);
        }
        if (!h->json->has_data && h->body > 0) {
            oc_svc_http_warn(h, "the JSON has no data field, so the value is empty");
        }
        if (h->json->has_unknown && h->json->ttl_seconds == 0) {
            oc_svc_http_warn(h, "JSON fields other than data and ttlSeconds are ignored");
        }
    }
    h->kind = OC_SVC_HTTP_RESULT;
    struct oc_op_meta meta = meta_of(h);
    oc_op_finish(&h->op, &meta);
}
