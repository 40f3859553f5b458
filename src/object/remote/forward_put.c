/* Puts and deletes on other nodes. A delete or a small put goes out as one message, which may be
 * retried. A larger put is a stream: a first message with key and time to live, then the value in
 * messages of one counted buffer each.
 *
 * The stream is begun with the first bytes that are due, so that a time to live that comes after a
 * small value (JSON) is known by then; after a larger one it follows in a last message, which nodes
 * of this kind heed (x-ttl-last).
 *
 * What cache.CacheService cannot express goes to ocache.v1.Objects. So does a put whose condition
 * comes last; a node that does not know OC_OP_LATE_HEADER refuses its second header. */
#include <inttypes.h>
#include <stdio.h>

#include "base/minmax.h"
#include "object/op/rewrite.h"
#include "object/op/update.h"
#include "object/op/wire.h"
#include "object/remote/forward.h"

enum { PUT_TTL = 2, PUT_DATA }; /* cache.PutRequest */
/* Of the value, so much may be in the first message. */
#define FIRST_MAX ((size_t)64 << 10)
/* The least that a buffer takes while the forwarding budget is short. */
#define SHORT_FILL_BYTES ((size_t)8 << 10)
/* Between key and value in the first message: for the other fields and the lengths. */
#define GAP_BYTES   ((size_t)2 * (1 + OC_PB_VARINT_MAX) + OC_WIRE_META_MAX)
#define LOCAL_BYTES (256u + GAP_BYTES)

struct forwarded_put {
    struct oc_svc_worker *w;
    struct oc_op *caller;
    struct oc_peer_call *pc;
    struct oc_op_meta meta;
    int64_t ttl_seconds; /* what the first message said */
    bool blocked, finished, succeeded;
    bool own; /* it goes to ocache.v1.Objects */
    bool is_put;
    uint64_t version;
    /* The first message, in `local` or `big`: the key's field, a gap, the value's first bytes. */
    uint8_t *first;
    size_t first_cap, key_len, key_end, first_value_len;
    struct oc_forward_buffer *big;
    struct oc_forward_buffer *fill; /* the next bytes of the value */
    uint64_t sent;
    size_t type_len;
    /* Not zeroed. */
    char announced[24], ttl_ms[24], sender[64], replica[OC_OP_COPY_BYTES];
    uint8_t local[LOCAL_BYTES], type[OC_OP_TYPE_MAX];
};

size_t oc_svc_forward_put_bytes(void) {
    return sizeof(struct forwarded_put);
}

/* The owner's put is cancelled with it and keeps nothing. */
static void put_free(void *state) {
    struct forwarded_put *op = (struct forwarded_put *)state;
    struct oc_svc_worker *w = op->w;

    if (op->pc != NULL) {
        oc_peer_call_drop(op->pc);
    }
    oc_forward_buffer_put(op->fill);
    oc_forward_buffer_put(op->big);
    oc_pool_put(&w->forward_puts, op);
    w->routes->live--;
}

static void end(struct forwarded_put *op, const struct oc_op_result *result) {
    struct oc_op *caller = op->caller;

    put_free(op);
    oc_op_end(caller, result);
}

/* Returns false, for the functions below: with them it means that the put has ended. */
static bool fail(struct forwarded_put *op, int code, const char *text) {
    end(op, &(struct oc_op_result){.code = code, .text = oc_span_str(text)});
    return false;
}

/* ---- from the owner ---- */

static void headers(void *user, struct oc_peer_call *pc) {
    struct forwarded_put *op = (struct forwarded_put *)user;

    if (op->caller->want_version) {
        (void)oc_forward_number(pc, "x-object-version", &op->version); /* else it stays 0 */
    }
}

static void answer(void *user, struct oc_span message) {
    struct forwarded_put *op = (struct forwarded_put *)user;
    struct oc_op *caller = op->caller;
    struct oc_cache_result m;

    if (op->own) {
        op->succeeded = oc_wire_decode_version(message, &op->version) == 0;
        return;
    }
    if (oc_cache_result_decode(message, &m) != 0) {
        return; /* `closed` reports it */
    }
    op->succeeded = m.success;
    if (!m.success) { /* the text is the call's, so that is dropped last */
        oc_op_end(caller,
                  &(struct oc_op_result){.code = OC_E_INTERNAL, .text = m.error, .declined = true});
        put_free(op);
    }
}

static void closed(void *user, int code, struct oc_span text) {
    struct forwarded_put *op = (struct forwarded_put *)user;
    bool unstarted = code == OC_E_UNAVAILABLE && oc_peer_call_unstarted(op->pc);

    op->pc = NULL;
    if (code == 0 && !op->succeeded) {
        (void)fail(op, OC_E_INTERNAL, "malformed response from the key's owner");
        return;
    }
    if (code == OC_E_UNIMPLEMENTED && op->own) {
        text = OC_SPAN_LIT("the key's owner is a Go node: it has no "
                           "conditional writes, TTL changes or expiry other than a TTL");
    }
    end(op, &(struct oc_op_result){
                .code = code, .text = text, .unstarted = unstarted, .version = op->version});
}

static void writable(void *user) {
    struct forwarded_put *op = (struct forwarded_put *)user;

    op->blocked = false;
    oc_peer_call_patient(op->pc, !op->finished);
    if (!op->finished) {
        op->caller->sink->writable(op->caller);
    }
}

static const struct oc_peer_events events = {
    .headers = headers, .message = answer, .writable = writable, .closed = closed};

/* ---- to the owner ---- */

static bool needs_own(const struct oc_op_meta *meta) {
    return meta->stamp == 0 && (meta->condition != OC_IF_ALWAYS || meta->never_expires ||
                                meta->expires_at_ms != 0 || meta->late);
}

/* The bytes in front of `len` bytes of the value. */
static size_t value_head(const struct forwarded_put *op, uint8_t dst[OC_OP_ROOM], size_t len) {
    struct oc_pb_writer w = oc_pb_writer(dst, OC_OP_ROOM);

    if (len > 0) {
        oc_pb_put_len(&w, op->own ? OC_WIRE_PUT_CHUNK : PUT_DATA, len);
    }
    return (size_t)(w.p - dst);
}

/* Closes the gap in the first message. *ret_key is where the key then is. */
static struct oc_span first_message(struct forwarded_put *op, struct oc_span *ret_key) {
    uint8_t rest[GAP_BYTES + OC_OP_ROOM];
    struct oc_pb_writer w = oc_pb_writer(rest, GAP_BYTES);

    if (op->own) {
        oc_wire_put_meta(&w, &op->meta);
    } else if (op->is_put) {
        oc_pb_put_int64_opt(&w, PUT_TTL, op->ttl_seconds);
    }
    size_t header_len = op->key_end + (size_t)(w.p - rest);
    size_t n = (size_t)(w.p - rest) + value_head(op, w.p, op->first_value_len);
    size_t outer = op->own && op->is_put ? oc_pb_len_size(OC_WIRE_PUT_HEADER, header_len) : 0;
    uint8_t *at = memmove(op->first + GAP_BYTES - n, op->first, op->key_end);

    memcpy(at + op->key_end, rest, n);
    if (outer > 0) {
        w = oc_pb_writer(at - outer, outer);
        oc_pb_put_len(&w, OC_WIRE_PUT_HEADER, header_len);
    }
    *ret_key = oc_span(at + op->key_end - op->key_len, op->key_len);
    return oc_span(at - outer, outer + op->key_end + n + op->first_value_len);
}

/* The ring may have changed since the put began: it is asked again. at_least: bytes that the value
 * is known to have. */
static bool begin(struct forwarded_put *op, const char *path, bool whole, uint64_t at_least) {
    struct oc_peer_request rq = {
        .path = path, .events = &events, .user = op, .unary = whole, .whole = whole};
    uint64_t announced = op->meta.size_hint > at_least ? op->meta.size_hint : at_least;
    char text[256];
    struct oc_span key;

    op->ttl_seconds = oc_op_ttl_seconds(&op->meta);
    rq.first = first_message(op, &key);
    if (!whole && !op->own) {
        rq.metadata[rq.metadata_count++] = (struct oc_metadata){"x-ttl-last", OC_SPAN_LIT("1")};
    }
    if (!op->own && op->meta.stamp == 0 && (op->meta.ttl_ms != 0 || op->meta.default_expiry)) {
        int n = snprintf(op->ttl_ms, sizeof op->ttl_ms, "%" PRIu64, op->meta.ttl_ms);

        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){OC_OP_TTL_HEADER, oc_span(op->ttl_ms, (size_t)n)};
    }
    if (op->meta.late) {
        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){OC_OP_LATE_HEADER, OC_SPAN_LIT("1")};
    }
    if (op->caller->want_version && !op->own) {
        rq.metadata[rq.metadata_count++] = (struct oc_metadata){"x-want-version", OC_SPAN_LIT("1")};
    }
    if (op->type_len > 0) {
        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){OC_OP_TYPE_HEADER, oc_span(op->type, op->type_len)};
    }
    if (op->meta.stamp != 0) {
        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){OC_OP_COPY_HEADER, oc_op_copy_format(&op->meta, op->replica)};
    } else if (op->caller->by_layout) {
        int n =
            snprintf(op->sender, sizeof op->sender, "%" PRIu64 ",%" PRIu64 ",%" PRIu64,
                     op->caller->sender.key, op->caller->sender.epoch, op->caller->sender.sent_at);

        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){OC_OP_SENDER_HEADER, oc_span(op->sender, (size_t)n)};
    }
    if (announced > OC_CHUNK_BYTES) { /* the owner may have no room for it, whatever it evicts */
        int n = snprintf(op->announced, sizeof op->announced, "%" PRIu64, announced);

        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){"x-value-bytes", oc_span(op->announced, (size_t)n)};
    }
    int r = oc_forward_call(op->caller, key, &rq, &op->pc, text);
    if (r != 0) {
        return fail(op, r, text);
    }
    oc_svc_count_forwarded(op->w->svc, true, op->first_value_len);
    oc_peer_call_patient(op->pc, !whole); /* the client may take its time */
    return true;
}

static bool begin_put(struct forwarded_put *op, bool whole, uint64_t at_least) {
    op->own = needs_own(&op->meta);
    return begin(op, op->own ? "/ocache.v1.Objects/Put" : "/cache.CacheService/Put", whole,
                 at_least);
}

/* `coming`: bytes that are known to follow those of `fill`. */
static bool flush(struct forwarded_put *op, uint64_t coming) {
    uint8_t head[OC_FORWARD_ROOM];

    if (op->pc == NULL && !begin_put(op, false, op->first_value_len + op->fill->len + coming)) {
        return false;
    }
    struct oc_forward_buffer *b = OC_TAKE(op->fill);
    size_t n = value_head(op, head, b->len);
    struct oc_slice slice = {memcpy(oc_forward_bytes(b) - n, head, n), n + b->len, &b->ref};
    oc_svc_count_forwarded(op->w->svc, true, b->len);
    op->sent += b->len;
    op->blocked = !oc_peer_call_send(op->pc, &slice, 1);
    if (op->blocked) {
        oc_peer_call_patient(op->pc, false);
    }
    oc_ref_put(&b->ref);
    return true;
}

/* ---- the value ---- */

/* Replaces *b, which may be NULL, with a buffer of `cap` bytes that begins with `keep`. */
static bool grow(struct forwarded_put *op, struct oc_forward_buffer **b, size_t cap,
                 struct oc_span keep) {
    struct oc_forward_buffer *bigger = oc_forward_buffer_new(op->w->svc, op->caller, cap);

    if (bigger == NULL) {
        return fail(op, OC_E_EXHAUSTED, oc_forward_no_room);
    }
    if (keep.len > 0) {
        memcpy(oc_forward_bytes(bigger), keep.p, keep.len);
    }
    bigger->len = keep.len;
    oc_forward_buffer_put(*b);
    *b = bigger;
    return true;
}

/* Room for `more` bytes after the `used` ones of the first message. */
static bool first_room(struct forwarded_put *op, size_t used, size_t more) {
    if (used + more <= op->first_cap) {
        return true;
    }
    if (!grow(op, &op->big, used + more + op->first_value_len, oc_span(op->first, used))) {
        return false;
    }
    op->first = oc_forward_bytes(op->big);
    op->first_cap = op->big->cap;
    return true;
}

/* A slow client keeps its last buffer for long. So once a quarter of the budget is used, a large
 * value keeps only the end of the bytes at hand, in a small buffer, and the others leave. */
static size_t fill_limit(const struct forwarded_put *op, size_t at_hand, uint64_t coming) {
    const struct oc_budget *budget = &op->w->svc->forward.budget;
    bool large = op->pc != NULL || oc_max(coming, op->meta.size_hint) > OC_FORWARD_BYTES;

    if (!large || atomic_load_explicit(&budget->used, memory_order_relaxed) <= budget->limit / 4) {
        return OC_FORWARD_BYTES;
    }
    return oc_min(oc_max(oc_excess(at_hand, SHORT_FILL_BYTES), SHORT_FILL_BYTES), OC_FORWARD_BYTES);
}

/* After a buffer that is full, or the first. That one grows with the value, so that many puts of
 * middle size take little. */
static bool make_room(struct forwarded_put *op, size_t at_hand, uint64_t coming) {
    size_t limit = fill_limit(op, at_hand, coming);

    if (op->fill != NULL && (op->fill->cap >= limit || op->pc != NULL) && !flush(op, coming)) {
        return false;
    }
    struct oc_span keep =
        op->fill == NULL ? OC_SPAN_EMPTY : oc_span(oc_forward_bytes(op->fill), op->fill->len);
    uint64_t want = op->sent + 2 * keep.len + coming;
    return grow(op, &op->fill, oc_min(want, limit), keep);
}

static bool write_bytes(void *state, struct oc_span bytes, uint64_t more) {
    struct forwarded_put *op = (struct forwarded_put *)state;

    if (bytes.len == 0 && op->pc == NULL && more > op->meta.size_hint) {
        op->meta.size_hint = more; /* so that the owner can refuse it at once */
    }
    if (bytes.len > 0 && op->pc == NULL && op->fill == NULL &&
        op->meta.size_hint <= OC_FORWARD_BYTES &&
        op->first_value_len + bytes.len + more <= FIRST_MAX) {
        size_t used = op->key_end + GAP_BYTES + op->first_value_len;

        if (first_room(op, used, bytes.len + (size_t)more)) {
            memcpy(op->first + used, bytes.p, bytes.len);
            op->first_value_len += bytes.len;
        }
        return true;
    }
    while (bytes.len > 0) {
        if ((op->fill == NULL || op->fill->len == op->fill->cap) &&
            !make_room(op, bytes.len, bytes.len + more)) {
            return true;
        }
        struct oc_forward_buffer *b = op->fill;
        size_t n = bytes.len < b->cap - b->len ? bytes.len : b->cap - b->len;

        memcpy(oc_forward_bytes(b) + b->len, bytes.p, n);
        b->len += n;
        bytes = oc_span(bytes.p + n, bytes.len - n);
    }
    return !op->blocked;
}

/* The bytes of one field of a request are all in the first message, or all after it. */
static bool unwrite(void *state, uint64_t len) {
    struct forwarded_put *op = (struct forwarded_put *)state;
    size_t *have = op->fill != NULL ? &op->fill->len : &op->first_value_len;

    if (len > *have) {
        return false;
    }
    *have -= (size_t)len;
    return true;
}

/* The last message: a second header, or else the TTL. */
static bool send_last(struct forwarded_put *op, bool header) {
    if (!grow(op, &op->fill, GAP_BYTES, OC_SPAN_EMPTY)) {
        return false;
    }
    uint8_t *at = oc_forward_bytes(op->fill), fields[OC_WIRE_META_MAX];
    struct oc_pb_writer w = oc_pb_writer(at, GAP_BYTES),
                        inner = oc_pb_writer(fields, sizeof fields);

    if (header) {
        oc_wire_put_meta(&inner, &op->meta);
        oc_pb_put_bytes(&w, OC_WIRE_PUT_HEADER, oc_span(fields, (size_t)(inner.p - fields)));
    } else {
        oc_pb_put_uint64(&w, PUT_TTL,
                         (uint64_t)oc_op_ttl_seconds(&op->meta)); /* also when it is 0 */
    }
    struct oc_slice slice = {at, (size_t)(w.p - at), &op->fill->ref};
    (void)oc_peer_call_send(op->pc, &slice, 1); /* the last one: nobody waits for room */
    return true;
}

static void finish(void *state, const struct oc_op_meta *meta) {
    struct forwarded_put *op = (struct forwarded_put *)state;
    bool late = op->meta.late && op->pc != NULL;
    uint64_t first_ttl_ms = op->meta.ttl_ms;

    op->finished = true;
    if (meta != NULL) {
        op->meta = *meta;
    }
    op->meta.late = false;
    if (op->fill == NULL) { /* once a value is past the first message, its last bytes are here */
        (void)begin_put(op, true, 0); /* a failure was reported */
    } else if (op->pc != NULL && !late &&
               (op->meta.ttl_ms != first_ttl_ms ||
                (op->own ? oc_op_ttl_seconds(&op->meta) != op->ttl_seconds
                         : needs_own(&op->meta)))) {
        (void)fail(op, OC_E_INVALID, "the condition and the expiry must come before a large value");
    } else if (flush(op, 0) && ((!late && oc_op_ttl_seconds(&op->meta) == op->ttl_seconds) ||
                                send_last(op, late))) {
        oc_peer_call_patient(op->pc, false);
        oc_peer_call_half_close(op->pc);
    }
}

/* ---- the operations ---- */

static const struct oc_op_driver put_driver = {
    .cancel = put_free, .write = write_bytes, .unwrite = unwrite, .finish = finish};
static const struct oc_op_driver delete_driver = {.cancel = put_free};

/* The key is field 1 of all requests and headers. NULL: refused. */
static struct forwarded_put *put_new(struct oc_op *caller, struct oc_span key,
                                     const struct oc_op_meta *meta,
                                     const struct oc_op_driver *driver) {
    struct oc_svc_worker *w = caller->w;
    struct forwarded_put *op = (struct forwarded_put *)oc_pool_get_raw(&w->forward_puts);

    if (op == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_forward_no_room);
        return NULL;
    }
    memset(op, 0, offsetof(struct forwarded_put, announced));
    op->w = w;
    op->caller = caller;
    op->meta = *meta;
    op->is_put = driver == &put_driver;
    op->finished = !op->is_put;
    op->first = op->local;
    op->first_cap = sizeof op->local;
    op->key_len = key.len;
    op->key_end = oc_cache_delete_request_encode(NULL, 0, key);
    w->routes->live++;
    oc_op_attach(caller, driver, op);
    if (!first_room(op, 0, op->key_end + GAP_BYTES)) {
        return NULL;
    }
    (void)oc_cache_delete_request_encode(op->first, op->key_end, key);
    return op;
}

void oc_forward_put(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    if (meta->same_value) {
        oc_op_refuse(caller, OC_E_UNAVAILABLE, oc_op_moved_text);
        return;
    }
    struct forwarded_put *op =
        oc_op_check_type(caller, meta) ? put_new(caller, key, meta, &put_driver) : NULL;

    if (op != NULL) {
        op->type_len = oc_op_copy_type(op->type, meta->content_type).len;
    }
}

void oc_forward_delete(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct oc_op_meta sent = {.condition = meta->condition, .if_version = meta->if_version};
    struct forwarded_put *op = put_new(caller, key, &sent, &delete_driver);

    if (op != NULL) {
        op->own = needs_own(&sent);
        (void)begin(op, op->own ? "/ocache.v1.Objects/Delete" : "/cache.CacheService/Delete", true,
                    0); /* a failure was reported */
    }
}

void oc_forward_set_ttl(struct oc_op *caller, struct oc_span key, const struct oc_op_meta *meta) {
    struct forwarded_put *op = put_new(caller, key, meta, &delete_driver);

    if (op != NULL) {
        op->own = true;
        (void)begin(op, "/ocache.v1.Objects/SetTtl", true, 0); /* a failure was reported */
    }
}
