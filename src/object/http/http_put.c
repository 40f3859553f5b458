/* Bodies of puts: raw bytes as they are, or the JSON's value as it is decoded, become the messages
 * of an upload as gRPC sends them: the first has the key, each of the others a piece of the value.
 * So the value takes the same way through buffers and movers, whoever sends it. */
#include "object/http/http_api.h"

/* What the limit of a message is to gRPC's PutObject. A value that is larger is put raw. */
#define JSON_VALUE_MAX ((uint64_t)128 << 20)
/* Its base64, and room for what is around it. */
#define JSON_BODY_MAX (JSON_VALUE_MAX / 3 * 4 + ((uint64_t)1 << 20))

#define DATA_HEAD_MAX (1 + OC_PB_VARINT_MAX)

static void feed(struct oc_svc_http *h, struct oc_span bytes, uint64_t message_len, bool begin,
                 bool end) {
    h->fed_out += bytes.len;
    oc_call_method(h->call)->piece(h->call, bytes, message_len, begin, end);
}

/* A message whose only field is the data. */
static int feed_data(void *user, struct oc_span piece) {
    struct oc_svc_http *h = (struct oc_svc_http *)user;
    uint8_t head[DATA_HEAD_MAX];
    size_t n = oc_cache_put_request_head(head, sizeof head, OC_SPAN_EMPTY, 0, piece.len);

    if (piece.len == 0) {
        return 0;
    }
    feed(h, oc_span(head, n), n + piece.len, true, false);
    if (!oc_call_finished(h->call)) {
        feed(h, piece, n + piece.len, false, true);
    }
    return oc_call_finished(h->call) ? OC_E_CANCELLED : 0; /* refused: an answer is on its way */
}

void oc_svc_http_consumed(struct oc_call *call, size_t n) {
    struct oc_svc_http *h = oc_svc_http_of(call);

    OC_CHECK(n <= h->fed_out);
    h->fed_out -= n;
    if (h->fed_out == 0) { /* the put gives back all or nothing */
        uint64_t body = h->body_out;

        h->body_out = 0;
        oc_http_call_consumed(call, (size_t)body);
    }
}

static void json_failed(struct oc_svc_http *h) {
    if (!oc_call_finished(h->call)) {
        oc_svc_put_fail(h->call, OC_E_INVALID, h->json->err.msg);
    }
}

void oc_svc_http_put(struct oc_svc_http *h) {
    struct oc_svc_worker *w = oc_svc_worker_of(h->call);
    const struct oc_method *m = oc_call_method(h->call);

    if (h->kind == OC_SVC_HTTP_PUT_JSON) {
        h->json = oc_arena_alloc(oc_call_arena(h->call), sizeof *h->json);
        if (h->json == NULL) {
            oc_svc_refuse(w, h->call, OC_E_EXHAUSTED, "out of memory");
            return;
        }
        oc_http_json_init(h->json, feed_data, h);
    }
    if (m->start != NULL) {
        m->start(h->call, h->svc);
    }
    if (oc_call_finished(h->call)) {
        return;
    }
    /* Keys that HTTP can carry are shorter than its bound on a request's head, 32 KiB. */
    size_t n = oc_cache_put_request_head(w->scratch, OC_SVC_SMALL_BLOCK, h->key, h->ttl_seconds, 0);
    if (n > OC_SVC_SMALL_BLOCK) {
        oc_svc_put_fail(h->call, OC_E_INVALID, "key is longer than the limit of 65535 bytes");
        return;
    }
    feed(h, oc_span(w->scratch, n), n, true, true);
}

void oc_svc_http_put_piece(struct oc_svc_http *h, struct oc_span bytes) {
    if (h->kind == OC_SVC_HTTP_PUT_RAW) {
        (void)feed_data(h, bytes); /* what it refuses was answered */
    } else {
        int r = h->body > JSON_BODY_MAX ? OC_E_EXHAUSTED : oc_http_json_feed(h->json, bytes);

        if (r == OC_E_EXHAUSTED || h->json->data_len > JSON_VALUE_MAX) {
            oc_svc_put_fail(h->call, OC_E_EXHAUSTED,
                            "received message larger than max (128 MiB); put it as raw bytes");
        } else if (r == OC_E_INVALID) {
            json_failed(h);
        }
    }
    if (!oc_call_finished(h->call) && h->fed_out == 0) {
        uint64_t body = h->body_out; /* nothing came of it, or all of that is stored already */

        h->body_out = 0;
        oc_http_call_consumed(h->call, (size_t)body);
    }
}

void oc_svc_http_put_end(struct oc_svc_http *h) {
    if (h->kind == OC_SVC_HTTP_PUT_JSON) {
        if (oc_http_json_end(h->json) != 0) {
            json_failed(h);
            return;
        }
        if (h->json->ttl_seconds != 0) {
            oc_svc_http_take_ttl(h, h->json->ttl_seconds);
            oc_svc_put_set_ttl(h->call, h->ttl_seconds);
        }
        if (h->json->has_unknown && h->json->ttl_seconds == 0) {
            oc_svc_http_warn(h, "JSON fields other than data and ttlSeconds are ignored");
        }
    }
    h->kind = OC_SVC_HTTP_RESULT;
    oc_call_method(h->call)->half_closed(h->call);
}
