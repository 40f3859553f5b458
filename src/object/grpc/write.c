/* Put, PutObject, Delete and DeletePrefix. A put's request is parsed as it arrives, and its window
 * is held back while the operation asks for a pause.
 *
 * Key and time to live are those of the first message, in which they may follow the value. A single
 * node stores the value meanwhile. In a cluster the key decides where the value goes, and a token's
 * scope whether it may be stored; then a value in front of the key is kept in forwarding buffers
 * until the message ends. */
#include <inttypes.h>
#include <stdio.h>

#include "base/hash.h"
#include "base/parse.h"
#include "object/grpc/call.h"
#include "object/local/local.h"
#include "object/remote/forward.h"

/* One put may keep this part of the forwarding buffers while its key is not known. */
#define KEPT_PART 4u

/* DeletePrefixRequest, DeletePrefixResponse */
enum { PREFIX = 1, ALL, DRY_RUN };
enum { DELETED = 1 };

/* Sends the PutResponse or DeleteResponse, if one is due. Returns the status of the call. */
static struct oc_op_result respond(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_call *call = oc_grpc_of(op)->call;
    uint8_t reply[1024];

    if (result->code != 0 && !result->declined) {
        return *result;
    }
    if (op->want_version && result->version != 0) {
        oc_grpc_tell(call, "x-object-version", result->version);
    }
    size_t n = oc_cache_result_encode(reply, sizeof reply, !result->declined,
                                      result->declined ? result->text : OC_SPAN_EMPTY);
    if (n > sizeof reply) {
        return *result;
    }
    (void)oc_call_send_copy(call, oc_span(reply, n)); /* the only message */
    return (struct oc_op_result){0};
}

static bool peer_asks(const struct oc_grpc_call *c, const char *header) {
    return c->op.w->routes != NULL && oc_call_header(c->call, header).len > 0;
}

/* Otherwise the put goes straight to the local store, past the guard and routing of svc->ops. */
static bool needs_key_first(const struct oc_grpc_call *c) {
    return c->op.w->svc->cluster || c->op.grant != NULL;
}

/* ---- a put's buffers ---- */

static struct oc_forward_buffer *buffer_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_forward_buffer, link);
}

static void drop_kept(struct oc_grpc_put *p) {
    while (!oc_list_empty(&p->kept)) {
        oc_forward_buffer_put(buffer_of(oc_list_pop_front(&p->kept)));
    }
    p->kept_bytes = 0;
}

static void drop_key(struct oc_grpc_call *c) {
    oc_cache_put_stream_drop_key(&c->put.in);
    oc_svc_discharge(&c->op.w->svc->keys, &c->put.key_held);
}

/* The state stays until the call closes: this may run inside the parser. */
static void put_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_grpc_call *c = oc_grpc_of(op);
    struct oc_op_result status = respond(op, result);

    oc_call_finish(c->call, status.code, status.text);
    drop_kept(&c->put);
    drop_key(c);
}

/* Returns the code. */
static int refuse(struct oc_grpc_call *c, int code, const char *text) {
    oc_op_cancel(&c->op);
    put_end(&c->op, &(struct oc_op_result){.code = code, .text = oc_span_str(text)});
    return code;
}

static int keep(struct oc_grpc_call *c, struct oc_span piece) {
    struct oc_grpc_put *p = &c->put;
    struct oc_svc *s = c->op.w->svc;
    char text[128];

    while (piece.len > 0) {
        struct oc_forward_buffer *b = oc_list_empty(&p->kept) ? NULL : buffer_of(p->kept.prev);
        uint64_t coming = piece.len + p->field_left;

        if (b == NULL || b->len == b->cap) {
            if (!p->started && p->kept_bytes > s->forward.budget.limit / KEPT_PART) {
                (void)snprintf(text, sizeof text,
                               "missing key: it must come before the data (at most %" PRIu64
                               " bytes are buffered)",
                               s->forward.budget.limit / KEPT_PART);
                return refuse(c, OC_E_INVALID, text);
            }
            b = oc_forward_buffer_new(
                s, &c->op, coming < OC_FORWARD_BYTES ? (size_t)coming : OC_FORWARD_BYTES);
            if (b == NULL) {
                return refuse(c, OC_E_EXHAUSTED, oc_forward_no_room);
            }
            oc_list_push_back(&p->kept, &b->link);
            p->kept_bytes += b->charged.bytes;
        }
        size_t n = piece.len < b->cap - b->len ? piece.len : b->cap - b->len;
        memcpy(oc_forward_bytes(b) + b->len, piece.p, n);
        b->len += n;
        piece = oc_span(piece.p + n, piece.len - n);
    }
    return 0;
}

/* Writes what was kept, and then finishes the put or gives the window back. */
static void go_on(struct oc_grpc_call *c) {
    struct oc_grpc_put *p = &c->put;

    while (p->started && !p->blocked && !oc_list_empty(&p->kept)) {
        struct oc_forward_buffer *b = buffer_of(oc_list_pop_front(&p->kept));

        p->blocked = !oc_op_write(&c->op, oc_span(oc_forward_bytes(b), b->len), 0);
        oc_forward_buffer_put(b);
    }
    if (p->half_closed && oc_list_empty(&p->kept)) {
        oc_op_finish(&c->op, &p->meta);
    } else if (!p->blocked) {
        size_t n = p->owed;

        p->owed = 0;
        oc_call_consumed(c->call, n);
    }
}

static void put_writable(struct oc_op *op) {
    oc_grpc_of(op)->put.blocked = false;
    go_on(oc_grpc_of(op));
}

/* ---- a put's messages; a result other than 0 stops the parser ---- */

static int stopped(const struct oc_grpc_call *c) {
    return c->op.over ? OC_E_CANCELLED : 0;
}

static int write_value(struct oc_grpc_call *c, struct oc_span bytes) {
    if (!c->put.started || !oc_list_empty(&c->put.kept)) {
        return keep(c, bytes);
    }
    c->put.blocked = !oc_op_write(&c->op, bytes, c->put.field_left);
    return stopped(c);
}

/* Gives the operation the key that the parser has. */
static int take_key(struct oc_grpc_call *c) {
    struct oc_grpc_put *p = &c->put;
    struct oc_svc *s = c->op.w->svc;
    struct oc_span key = oc_buf_span(&p->in.key);
    const char *text = NULL;
    int r = oc_svc_check_key(p->in.key_len, &text);

    if (r != 0) {
        return refuse(c, r, text);
    }
    oc_svc_discharge(&s->keys, &p->key_held); /* the operation counts its own copy */
    if (p->started) {
        oc_local_put_name(&c->op, key);
    } else {
        p->started = true;
        p->key_hash = oc_hash_key(key);
        p->meta.ttl_s = p->in.ttl_seconds;
        s->ops->put(&c->op, key, &p->meta);
    }
    drop_key(c);
    return stopped(c);
}

static int data_begin(void *user, uint64_t total) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)user;
    struct oc_grpc_put *p = &c->put;

    /* If the field came before in this message, its last occurrence counts. What has left the
     * buffer cannot be taken back; no encoder writes such a message. */
    if (!p->started && p->field_len <= OC_FORWARD_BYTES) {
        drop_kept(p);
    } else if (p->field_len > 0 &&
               (!oc_list_empty(&p->kept) || !oc_op_unwrite(&c->op, p->field_len))) {
        return OC_E_INVALID;
    }
    p->field_len = 0;
    p->field_left = total;
    if (!p->started && p->in.key_len > 0 && take_key(c) != 0) {
        return OC_E_CANCELLED;
    }
    return write_value(c, OC_SPAN_EMPTY); /* what can never be stored is not received either */
}

static int data_piece(void *user, struct oc_span piece) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)user;

    c->put.field_len += piece.len;
    c->put.field_left -= piece.len;
    return write_value(c, piece);
}

static int first_message_ended(struct oc_grpc_call *c) {
    const struct oc_grpc_put *p = &c->put;

    if (!p->started || !needs_key_first(c)) {
        return take_key(c);
    }
    /* No get would look for another key where this one went. */
    if (p->in.key_len == 0 ||
        (p->in.key.len > 0 && oc_hash_key(oc_buf_span(&p->in.key)) != p->key_hash)) {
        return refuse(c, OC_E_INVALID, "the first message has two different keys: send one");
    }
    drop_key(c);
    return 0;
}

/* The usual put: its first message came in one piece. */
static int take_whole(struct oc_grpc_call *c, struct oc_span message) {
    struct oc_grpc_put *p = &c->put;
    struct oc_cache_put_request m;
    int r = oc_cache_put_request_decode(message, &m);

    if (r != 0) {
        return r;
    }
    p->in.messages = 1;
    p->in.ttl_seconds = p->meta.ttl_s = m.ttl_seconds;
    p->started = true;
    c->op.w->svc->ops->put(&c->op, m.key, &p->meta);
    if (oc_call_is_last_piece(c->call) && oc_op_try_store(&c->op, m.data)) {
        return 0;
    }
    return write_value(c, m.data);
}

static int take_piece(struct oc_grpc_call *c, struct oc_span bytes, uint64_t message_len,
                      bool begin, bool end) {
    struct oc_grpc_put *p = &c->put;
    struct oc_svc *s = c->op.w->svc;

    if (!p->started && !needs_key_first(c)) {
        p->started = true;
        oc_local_put_unnamed(&c->op, &p->meta);
    }
    if (begin) {
        p->field_len = 0;
        oc_cache_put_stream_begin(&p->in, message_len);
    }
    int r = c->op.over ? OC_E_CANCELLED : oc_cache_put_stream_feed(&p->in, bytes);
    if (r == 0 && end) {
        r = oc_cache_put_stream_finish(&p->in);
    }
    if (!c->op.over && p->in.key_len > OC_KEY_MAX) {
        return take_key(c); /* which refuses it */
    }
    if (r == 0 &&
        !oc_svc_hold_key(s, &c->op, &p->key_held, p->in.key.cap + p->in.pb.collected.cap)) {
        r = OC_E_EXHAUSTED;
    }
    return r == 0 && end && p->in.messages == 1 ? first_message_ended(c) : r;
}

/* ---- a put's call ---- */

void oc_grpc_put_start(struct oc_call *call, void *service) {
    static const struct oc_op_sink sink = {.writable = put_writable, .end = put_end};
    static const struct oc_cache_put_events events = {data_begin, data_piece};
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    uint64_t announced;

    (void)service; /* reached through the worker */
    if (c == NULL) {
        return;
    }
    c->op.want_version = peer_asks(c, "x-want-version");
    c->put = (struct oc_grpc_put){0};
    oc_list_init(&c->put.kept);
    oc_cache_put_stream_init(&c->put.in, OC_KEY_MAX, &events, c);
    if (oc_call_method(call)->request_stream && /* else its only message says it */
        oc_parse_uint64(oc_call_header(call, "x-value-bytes"), &announced) == 0) {
        c->put.meta.size_hint = announced;
    }
    if (c->op.forwarded) {
        c->put.meta.content_type = oc_call_header(call, OC_OP_TYPE_HEADER);
        if (peer_asks(c, OC_OP_TTL_HEADER) &&
            oc_parse_uint64(oc_call_header(call, OC_OP_TTL_HEADER), &c->put.meta.ttl_ms) == 0) {
            c->put.meta.default_expiry = c->put.meta.ttl_ms == 0;
        }
    }
    if (c->op.forwarded && peer_asks(c, OC_OP_COPY_HEADER) &&
        (c->op.w->replica == NULL ||
         !oc_op_copy_parse(oc_call_header(call, OC_OP_COPY_HEADER), &c->put.meta))) {
        (void)refuse(c, OC_E_INVALID, OC_OP_COPY_HEADER " is malformed, or replication is off");
    }
}

void oc_grpc_put_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len, bool begin,
                       bool end) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_call_user(call);

    if (c == NULL || c->op.over) {
        return; /* answered already: the layer has given the window back */
    }
    c->put.owed += bytes.len;
    int r = begin && end && c->put.in.messages == 0 ? take_whole(c, bytes)
                                                    : take_piece(c, bytes, message_len, begin, end);
    if (c->op.over) {
        return;
    }
    if (r == 0) {
        go_on(c);
    } else if (r == OC_E_INVALID) {
        (void)refuse(c, OC_E_INTERNAL, oc_svc_malformed_text);
    } else {
        (void)refuse(c, r, oc_svc_no_upload_buffer);
    }
}

void oc_grpc_put_half_closed(struct oc_call *call) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_call_user(call);

    if (c == NULL || c->op.over) {
        return;
    }
    struct oc_grpc_put *p = &c->put;
    if (p->in.messages == 0) {
        (void)refuse(c, OC_E_INVALID, "no message: a put needs at least one message with the key");
        return;
    }
    bool late = p->in.later_ttl && peer_asks(c, "x-ttl-last"); /* another node learned it so late */
    p->meta.ttl_s = late ? p->in.later_ttl_seconds : p->in.ttl_seconds;
    p->half_closed = true;
    go_on(c);
}

void oc_grpc_put_closed(struct oc_call *call, int code) {
    struct oc_grpc_call *c = (struct oc_grpc_call *)oc_call_user(call);

    if (c != NULL) {
        drop_kept(&c->put);
        drop_key(c); /* all that the parser holds */
    }
    oc_grpc_closed(call, code);
}

/* ---- Delete and DeletePrefix ---- */

static void delete_end(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_op_result status = respond(op, result);

    oc_grpc_end(op, &status);
}

void oc_grpc_delete(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.end = delete_end};
    struct oc_span key;

    if (oc_cache_delete_request_decode(message, &key) != 0) {
        oc_svc_malformed(oc_svc_worker_of(call), call);
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    if (c != NULL) {
        c->op.want_version = peer_asks(c, "x-want-version");
        c->op.w->svc->ops->del(&c->op, key, &(struct oc_op_meta){0});
    }
}

static void prefix_end(struct oc_op *op, const struct oc_op_result *result) {
    uint8_t reply[OC_PB_VARINT_MAX + 1];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);

    if (result->code == 0) { /* the only message */
        oc_pb_put_int64_opt(&w, DELETED, (int64_t)result->deleted);
        (void)oc_call_send_copy(oc_grpc_of(op)->call, oc_span(reply, (size_t)(w.p - reply)));
    }
    oc_grpc_end(op, result);
}

static int decode_prefix(struct oc_span message, struct oc_op_prefix *what, bool *all) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int more = 0, e = 0;

    while (e == 0 && (more = oc_pb_next(&r, &f)) == 1) {
        if (f.number == PREFIX) {
            e = oc_pb_as_string(&f, &what->prefix);
        } else if (f.number == ALL || f.number == DRY_RUN) {
            e = oc_pb_as_bool(&f, f.number == ALL ? all : &what->dry_run);
        }
    }
    return e != 0 ? e : more;
}

void oc_grpc_delete_prefix(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.end = prefix_end};
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_op_prefix what = {0};
    bool all = false;

    if (decode_prefix(message, &what, &all) != 0) {
        oc_svc_malformed(w, call);
        return;
    }
    if (what.prefix.len == 0 && !all) {
        oc_svc_refuse(w, call, OC_E_INVALID,
                      "an empty prefix matches every key: set `all` to delete them all");
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    if (c != NULL) {
        w->svc->ops->delete_prefix(&c->op, &what);
    }
}
