/* Puts: which node a put is for is known when its first message's key is. What is for another node
 * goes out as one Put stream: a first message with key and time to live, then the value in messages
 * of one counted buffer each, whatever the client's look like. A first message that came in one
 * piece goes out as it is.
 *
 * The stream to the owner is begun with the first bytes that are due, so that a time to live that
 * comes behind a small value (JSON) is known by then; behind a larger one it follows in a last
 * message, which nodes of this kind heed (x-ttl-last).
 *
 * A value in front of its key is kept until the message ends, in the same counted buffers, and then
 * goes to the owner. That may be this node, which is then asked like any other. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "object/remote/forward.h"
#include "object/http/http_api.h"
#include "object/route/route.h"

#define PUT_KEY  1u
#define PUT_TTL  2u
#define PUT_DATA 3u
/* Up to here a first message is passed on as it came. */
#define VERBATIM_MAX ((size_t)64 << 10)
/* Bytes kept while the key is not known: a key of the longest kind and what may surround it. */
#define UNDECIDED_MAX    (OC_KEY_MAX + 1024u)
#define UNDECIDED_FIELDS 8u /* they are looked at again for every piece that comes */
/* One put may keep this part of what may be on its way between nodes, while its key is not known.
 */
#define KEPT_PART   4u
#define LOCAL_BYTES 256u

struct put {
    struct oc_svc_worker *w;
    struct oc_call *call;
    unsigned hops;
    struct oc_peer_call *pc;
    struct oc_buf head;   /* undecided: what came; later the first message */
    size_t head_consumed; /* undecided: so much of it has had its window back */
    uint64_t message_len;
    bool undecided, begun, verbatim, blocked, half_closed;
    bool later;     /* not the first message any more */
    bool ttl_late;  /* the time to live came when the stream had begun */
    bool other_key; /* the last key of the first message is not the one that routed it */
    bool data_seen; /* in the current message */
    uint64_t flushed_at_message; /* bytes sent when it began */
    uint64_t sent;
    size_t owed;
    uint64_t left; /* of the value in this message */
    int64_t ttl_seconds;
    struct oc_span key;   /* in `key_bytes` or in `first` */
    struct oc_span first; /* verbatim: in `head` or `local` */
    uint8_t *key_bytes;
    struct oc_pb_stream pb;
    struct oc_forward_buffer *fill;
    bool late;           /* its key came not first: kept until the message ends */
    bool to_self;        /* … and it is for this node, which asks itself */
    struct oc_list kept; /* full buffers of it */
    uint64_t kept_bytes;
    uint64_t charged; /* for `head` and keys; buffers are counted by themselves */
    /* Not zeroed. */
    char announced[24];
    char why[256]; /* of a failure inside the parser */
    uint8_t local[LOCAL_BYTES];
};

static int put_varint(void *user, uint32_t number, uint64_t value);
static int put_bytes(void *user, uint32_t number, struct oc_span bytes, uint64_t total);
static int put_begin(void *user, uint64_t total);
static int put_piece(void *user, struct oc_span piece);
static const struct oc_pb_stream_config stream = {.bulk_field = PUT_DATA,
                                                  .varint_fields = 1u << PUT_TTL,
                                                  .collect_fields = 1u << PUT_KEY,
                                                  .collect_max = OC_KEY_MAX + 1,
                                                  .varint = put_varint,
                                                  .bytes = put_bytes,
                                                  .bulk_begin = put_begin,
                                                  .bulk = put_piece};

/* ---- the key in front of the value ---- */

enum peek {
    PEEK_MORE, /* of the message is needed */
    PEEK_KEY,
    PEEK_ODD,  /* a whole message that any node refuses */
    PEEK_LATE, /* the value comes first, or more of other fields than is gathered */
};

static bool key_routes(struct oc_span key) {
    return key.len > 0 && key.len <= OC_KEY_MAX && oc_utf8_valid(key);
}

/* The last key among the complete fields of a first message, or of its beginning. */
static enum peek peek(struct oc_span in, bool whole, struct oc_span *ret_key) {
    struct oc_pb_reader r = oc_pb_reader(in);
    struct oc_span key = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    unsigned fields = 0;
    uint64_t tag;

    for (; oc_pb_next(&r, &f) == 1; fields++) {
        key = f.number == PUT_KEY && f.wire == OC_PB_LEN ? f.bytes : key;
    }
    if (key_routes(key)) {
        *ret_key = key;
        return PEEK_KEY;
    }
    if (whole) {
        return PEEK_ODD;
    }
    bool in_value = oc_pb_next_varint(&r, &tag) == 1 && tag == (PUT_DATA << 3 | OC_PB_LEN);
    bool too_much = key.len > 0 || fields > UNDECIDED_FIELDS || in.len >= UNDECIDED_MAX;
    return in_value || too_much ? PEEK_LATE : PEEK_MORE;
}

/* ---- life ---- */

static struct put *put_new(struct oc_call *call) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct put *op = (struct put *)oc_pool_get_raw(&w->forward_puts);

    if (op == NULL) {
        oc_svc_refuse(w, call, OC_E_EXHAUSTED, oc_forward_no_room);
        return NULL;
    }
    memset(op, 0, offsetof(struct put, announced));
    op->why[0] = '\0';
    op->w = w;
    op->call = call;
    oc_buf_init(&op->head, UNDECIDED_MAX + VERBATIM_MAX);
    oc_pb_stream_init(&op->pb, &stream, op);
    oc_list_init(&op->kept);
    w->routes->live++;
    oc_call_set_user(call, op);
    return op;
}

static void kept_drop(struct put *op) {
    struct oc_list *it;

    while ((it = oc_list_pop_front(&op->kept)) != NULL) {
        oc_forward_buffer_put(OC_CONTAINER(it, struct oc_forward_buffer, link));
    }
    op->kept_bytes = 0;
}

/* What is kept outside of buffers counts, too. False: there is no room for it. */
static bool charge(struct put *op) {
    struct oc_budget *budget = &op->w->svc->forward;
    uint64_t bytes =
        op->head.cap + op->pb.collected.cap + (op->key_bytes == NULL ? 0 : op->key.len);

    if (bytes > op->charged && !oc_budget_take(budget, bytes - op->charged)) {
        return false;
    }
    if (bytes < op->charged) {
        oc_budget_give(budget, op->charged - bytes);
    }
    op->charged = bytes;
    return true;
}

static void put_free(struct put *op) {
    struct oc_svc_worker *w = op->w;

    oc_call_set_user(op->call, NULL);
    if (op->pc != NULL) {
        oc_peer_call_drop(op->pc);
    }
    oc_forward_buffer_put(op->fill);
    kept_drop(op);
    oc_pb_stream_done(&op->pb);
    oc_buf_done(&op->head);
    free(op->key_bytes);
    if (op->charged > 0) {
        oc_budget_give(&w->svc->forward, op->charged);
    }
    oc_pool_put(&w->forward_puts, op);
    w->routes->live--;
}

static void end(struct put *op, int code, struct oc_span text) {
    struct oc_call *call = op->call;

    put_free(op);
    oc_call_finish(call, code, text);
}

/* With op->why, which goes with the put. */
static void fail(struct put *op, int code) {
    char why[sizeof op->why];

    memcpy(why, op->why, sizeof why);
    end(op, code, oc_span_str(why));
}

static void answer(void *user, struct oc_span message) {
    (void)oc_call_send_copy(((struct put *)user)->call, message); /* the only message */
}

static void closed(void *user, int code, struct oc_span text) {
    struct put *op = (struct put *)user;

    op->pc = NULL;
    end(op, code, text);
}

static void writable(void *user) {
    struct put *op = (struct put *)user;
    size_t n = op->owed;

    op->blocked = false;
    op->owed = 0;
    oc_peer_call_patient(op->pc, !op->half_closed);
    oc_call_consumed(op->call, n);
}

static const struct oc_peer_events events = {
    .message = answer, .writable = writable, .closed = closed};

/* ---- to the owner ---- */

/* 0, or a status whose text is op->why. The ring may have changed since the key was seen: it is
 * asked again. at_least: bytes that the value is known to have. */
static int begin(struct put *op, bool all, uint64_t at_least) {
    struct oc_peer_request rq = {.path = op->w->svc->local[OC_SVC_M_PUT].path,
                                 .events = &events,
                                 .user = op,
                                 .deadline_ns = oc_call_deadline_ns(op->call),
                                 .hops = op->hops,
                                 .unary = all,
                                 .whole = all};
    struct oc_peer *peer =
        op->to_self ? oc_svc_route_self(op->w) : oc_svc_route_owner(op->w, op->key);
    int r = 0;

    op->begun = true;
    if (!op->verbatim) {
        size_t n = oc_cache_put_request_head(NULL, 0, op->key, op->ttl_seconds, 0);

        op->head.len = 0;
        r = oc_buf_reserve(&op->head, n);
        if (r == 0) {
            op->head.len = oc_cache_put_request_head(op->head.data, n, op->key, op->ttl_seconds, 0);
        }
    }
    if (!op->verbatim) {
        rq.metadata[rq.metadata_count++] = (struct oc_metadata){"x-ttl-last", OC_SPAN_LIT("1")};
    }
    uint64_t announced = oc_svc_put_announced(op->call);
    announced = announced > at_least ? announced : at_least;
    if (announced > OC_CHUNK_BYTES) { /* the owner may have no room for it, whatever it evicts */
        int n = snprintf(op->announced, sizeof op->announced, "%" PRIu64, announced);

        rq.metadata[rq.metadata_count++] =
            (struct oc_metadata){"x-value-bytes", oc_span(op->announced, (size_t)n)};
    }
    rq.first = op->verbatim ? op->first : oc_buf_span(&op->head);
    if (r == 0 && peer != NULL) {
        r = oc_peer_call_new(peer, &rq, &op->pc, op->why);
    } else {
        (void)snprintf(op->why, sizeof op->why, "%s",
                       r != 0 ? oc_forward_no_room
                              : "no node of the cluster is ACTIVE: retry the put later");
        r = r != 0 ? r : OC_E_UNAVAILABLE;
    }
    if (r != 0) {
        op->pc = NULL;
        oc_svc_count_routing_error(op->w->svc, r);
        return r;
    }
    oc_peer_call_patient(op->pc, !all); /* the client may take its time */
    return 0;
}

/* The key of this value is not known yet. */
static int keep(struct put *op) {
    struct oc_forward_buffer *b = OC_TAKE(op->fill);
    uint64_t bound = op->w->svc->forward.limit / KEPT_PART;

    op->kept_bytes += b->charged;
    oc_list_push_back(&op->kept, &b->link);
    if (op->kept_bytes > bound) {
        (void)snprintf(
            op->why, sizeof op->why,
            "missing key: it must come before the data (at most %llu bytes are buffered)",
            (unsigned long long)bound);
        return OC_E_INVALID;
    }
    return 0;
}

static int flush(struct put *op) {
    if (op->late) {
        return keep(op);
    }
    struct oc_forward_buffer *b = OC_TAKE(op->fill);
    uint8_t head[OC_FORWARD_ROOM];
    int r = op->begun ? 0 : begin(op, false, b->len + op->left);

    if (r != 0) {
        oc_forward_buffer_put(b);
        return r;
    }
    size_t n = oc_cache_put_request_head(head, sizeof head, OC_SPAN_EMPTY, 0, b->len);
    memcpy(oc_forward_bytes(b) - n, head, n);
    struct oc_slice slice = {oc_forward_bytes(b) - n, n + b->len, &b->ref};
    oc_svc_count_forwarded(op->w->svc, true, b->len);
    op->sent += b->len;
    op->blocked = !oc_peer_call_send(op->pc, &slice, 1);
    if (op->blocked) {
        oc_peer_call_patient(op->pc, false);
    }
    oc_ref_put(&b->ref);
    return 0;
}

/* ---- the client's messages ---- */

static int put_varint(void *user, uint32_t number, uint64_t value) {
    struct put *op = (struct put *)user;

    (void)number; /* the only one that is asked for */
    if (!op->later) {
        op->ttl_late = op->ttl_late || (op->begun && op->ttl_seconds != (int64_t)value);
        op->ttl_seconds = (int64_t)value;
    }
    return 0;
}

/* A key field. Unless the key is late, it was known when the parser began. */
static int put_bytes(void *user, uint32_t number, struct oc_span bytes, uint64_t total) {
    struct put *op = (struct put *)user;

    (void)number; /* the only one that is asked for */
    if (op->later) {
        return 0;
    }
    if (total == bytes.len && !oc_utf8_valid(bytes)) {
        return OC_E_INVALID;
    }
    if (!op->late) {
        op->other_key = !oc_span_equal(bytes, op->key);
        return 0;
    }
    uint8_t *copy = (uint8_t *)malloc(bytes.len + 1);
    if (copy == NULL) {
        (void)snprintf(op->why, sizeof op->why, "%s", oc_forward_no_room);
        return OC_E_EXHAUSTED;
    }
    if (bytes.len > 0) {
        memcpy(copy, bytes.p, bytes.len);
    }
    free(op->key_bytes); /* the last one counts */
    op->key_bytes = copy;
    op->key = oc_span(copy, bytes.len);
    return 0;
}

static uint64_t unsent(const struct put *op) {
    return op->kept_bytes + (op->fill == NULL ? 0 : op->fill->len);
}

static int put_begin(void *user, uint64_t total) {
    struct put *op = (struct put *)user;

    if (op->data_seen && op->sent + unsent(op) > op->flushed_at_message) {
        /* The field came before in this message and its last occurrence counts; what has left the
         * buffer cannot be taken back. No encoder writes such a message. */
        if (op->kept_bytes > 0 || op->sent > op->flushed_at_message) {
            return OC_E_INVALID;
        }
        op->fill->len = (size_t)(op->flushed_at_message - op->sent);
    }
    op->data_seen = true;
    op->left = total;
    return 0;
}

/* Behind a buffer that is full, or the first. That one grows with the value, so that many small
 * puts take little. */
static int make_room(struct put *op) {
    int r = op->fill != NULL && op->fill->cap == OC_FORWARD_BYTES ? flush(op) : 0;

    if (r != 0) {
        return r;
    }
    size_t len = op->fill == NULL ? 0 : op->fill->len;
    uint64_t want = op->sent + 2 * len + op->left;
    struct oc_forward_buffer *b = oc_forward_buffer_new(
        op->w->svc, want < OC_FORWARD_BYTES ? (size_t)want : OC_FORWARD_BYTES);
    if (b == NULL) {
        (void)snprintf(op->why, sizeof op->why, "%s", oc_forward_no_room);
        return OC_E_EXHAUSTED;
    }
    if (op->fill != NULL) {
        memcpy(oc_forward_bytes(b), oc_forward_bytes(op->fill), len);
        b->len = len;
        oc_forward_buffer_put(op->fill);
    }
    op->fill = b;
    return 0;
}

static int put_piece(void *user, struct oc_span piece) {
    struct put *op = (struct put *)user;

    while (piece.len > 0) {
        int r = op->fill == NULL || op->fill->len == op->fill->cap ? make_room(op) : 0;

        if (r != 0) {
            return r;
        }
        struct oc_forward_buffer *b = op->fill;
        size_t n = piece.len < b->cap - b->len ? piece.len : b->cap - b->len;

        memcpy(oc_forward_bytes(b) + b->len, piece.p, n);
        b->len += n;
        op->left -= n < op->left ? n : op->left;
        piece = oc_span(piece.p + n, piece.len - n);
    }
    return 0;
}

/* The first message is complete, and with it the key behind its value. 0, or a status whose text is
 * op->why; the call may also be finished by then. */
static int late_decide(struct put *op) {
    bool here = false;

    op->late = false;
    const char *text = NULL;
    int r = oc_svc_check_key(op->key.len, &text);
    if (r != 0) {
        (void)snprintf(op->why, sizeof op->why, "%s", text);
        return r;
    }
    (void)oc_svc_route_key(op->call, op->key, &here, &op->hops);
    if (oc_call_finished(op->call)) {
        return 0;
    }
    op->to_self = here;
    op->hops = here ? 0 : op->hops;
    struct oc_list *it;
    while (r == 0 && (it = oc_list_pop_front(&op->kept)) != NULL) {
        struct oc_forward_buffer *last = op->fill;

        op->fill = OC_CONTAINER(it, struct oc_forward_buffer, link);
        oc_list_init(it);
        r = flush(op);
        op->fill = last;
    }
    op->kept_bytes = 0;
    return r;
}

static void feed(struct put *op, struct oc_span bytes, uint64_t message_len, bool first,
                 bool last) {
    int r = 0;

    if (first) {
        op->data_seen = false;
        op->flushed_at_message = op->sent + unsent(op);
        oc_pb_stream_begin(&op->pb, message_len);
    }
    op->owed += bytes.len;
    op->why[0] = '\0';
    r = oc_pb_stream_feed(&op->pb, bytes);
    if (r == 0 && last) {
        r = oc_pb_stream_finish(&op->pb);
        if (r == 0 && op->other_key) {
            r = OC_E_INVALID;
            (void)snprintf(op->why, sizeof op->why, "%s", oc_svc_two_keys);
        }
        r = r == 0 && op->late ? late_decide(op) : r;
        if (r == 0 && oc_call_finished(op->call)) {
            put_free(op);
            return;
        }
        op->later = true;
    }
    if (r == 0 && !charge(op)) {
        r = OC_E_EXHAUSTED;
        (void)snprintf(op->why, sizeof op->why, "%s", oc_forward_no_room);
    }
    if (r != 0) {
        struct oc_svc_worker *w = op->w;
        struct oc_call *call = op->call;

        if (r == OC_E_INVALID && op->why[0] == '\0') {
            put_free(op);
            oc_svc_malformed(w, call);
        } else {
            fail(op, r);
        }
        return;
    }
    if (!op->blocked) {
        size_t n = op->owed;

        op->owed = 0;
        oc_call_consumed(op->call, n);
    }
}

/* The only message, or the first, goes out as it came. */
static void take_verbatim(struct put *op, struct oc_span bytes) {
    struct oc_cache_put_request m;
    int r = 0;

    if (op->head.data == bytes.p) {
        op->first = bytes;
    } else if (bytes.len <= sizeof op->local) {
        memcpy(op->local, bytes.p, bytes.len);
        op->first = oc_span(op->local, bytes.len);
    } else {
        op->head.len = 0;
        r = oc_buf_append(&op->head, bytes.p, bytes.len);
        op->first = oc_buf_span(&op->head);
    }
    if (r != 0 || !charge(op)) {
        end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    if (oc_cache_put_request_decode(op->first, &m) != 0) {
        struct oc_svc_worker *w = op->w;
        struct oc_call *call = op->call;

        put_free(op);
        oc_svc_malformed(w, call);
        return;
    }
    op->key = m.key;
    op->verbatim = op->later = true;
    oc_svc_count_forwarded(op->w->svc, true, m.data.len);
    oc_call_consumed(op->call, bytes.len);
}

/* The rest of the message, or all of it, is for another node. */
static void take(struct put *op, struct oc_span key, struct oc_span bytes, uint64_t message_len,
                 bool whole) {
    if (whole && bytes.len > 0 && bytes.len <= VERBATIM_MAX && !oc_call_is_http(op->call)) {
        take_verbatim(op, bytes);
        return;
    }
    op->key_bytes = (uint8_t *)malloc(key.len + 1);
    if (op->key_bytes == NULL) {
        end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    memcpy(op->key_bytes, key.p, key.len);
    op->key = oc_span(op->key_bytes, key.len);
    struct oc_buf held = op->head; /* `bytes` may lie in it */
    oc_buf_init(&op->head, UNDECIDED_MAX + VERBATIM_MAX);
    feed(op, bytes, message_len, true, whole);
    oc_buf_done(&held);
}

/* What came so far, without the key. */
static void take_late(struct put *op, struct oc_span bytes, uint64_t message_len) {
    struct oc_buf held = op->head; /* `bytes` may lie in it */

    oc_buf_init(&op->head, UNDECIDED_MAX + VERBATIM_MAX);
    feed(op, bytes, message_len, true, false);
    oc_buf_done(&held);
}

/* ---- the call ---- */

/* True: decided, one way or the other. op may be NULL: nothing was kept yet. */
static bool decide(struct oc_call *call, struct put *op, struct oc_span bytes, uint64_t message_len,
                   bool whole) {
    struct oc_span key = OC_SPAN_EMPTY;
    unsigned hops = 0;
    bool here = false;
    enum peek p = peek(bytes, whole, &key);

    if (p == PEEK_MORE) {
        return false;
    }
    if (op != NULL) { /* whoever takes the call gives back the window of all of `bytes` */
        oc_call_unconsume(call, op->head_consumed);
    }
    if (p == PEEK_LATE) {
        op = op != NULL ? op : put_new(call);
        if (op != NULL) {
            op->undecided = false;
            op->late = true;
            take_late(op, bytes, message_len);
        }
        return true;
    }
    if (p == PEEK_KEY) {
        (void)oc_svc_route_key(call, key, &here, &hops);
    } else {
        here = true; /* it is refused here */
    }
    if (here) {
        const struct oc_method *m = oc_svc_route_here(call);
        struct oc_buf kept = {0};

        if (op != NULL) {
            kept = op->head;
            oc_buf_init(&op->head, 0);
            put_free(op);
        }
        m->start(call, oc_svc_worker_of(call)->svc);
        if (!oc_call_finished(call)) {
            if (!whole) {
                oc_svc_put_routed_by(call, key);
            }
            m->piece(call, bytes, message_len, true, whole);
        }
        oc_buf_done(&kept);
        return true;
    }
    if (oc_call_finished(call)) { /* refused */
        if (op != NULL) {
            put_free(op);
        }
        return true;
    }
    op = op != NULL ? op : put_new(call);
    if (op != NULL) {
        op->undecided = false;
        op->hops = hops;
        take(op, key, bytes, message_len, whole);
    }
    return true;
}

/* More of a first message whose key was cut. A piece may be of any length: what lies behind the
 * bytes that decide goes to whoever serves the call then. */
static void gather(struct put *op, struct oc_span bytes, bool last) {
    struct oc_call *call = op->call;
    uint64_t message_len = op->message_len;
    size_t room = op->head.max_bytes - op->head.len;
    size_t n = bytes.len < room ? bytes.len : room;

    if (oc_buf_append(&op->head, bytes.p, n) != 0 || !charge(op)) {
        end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    bool decided = decide(call, op, oc_buf_span(&op->head), message_len, last && n == bytes.len);
    if (!decided) {               /* a key may be longer than the window */
        OC_CHECK(n == bytes.len); /* a full head has more than UNDECIDED_MAX */
        op->head_consumed += n;
        oc_call_consumed(call, n);
    } else if (n < bytes.len && !oc_call_finished(call)) {
        oc_call_method(call)->piece(call, oc_span(bytes.p + n, bytes.len - n), message_len, false,
                                    last);
    }
}

void oc_forward_put_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len,
                          bool first, bool last) {
    struct put *op = (struct put *)oc_call_user(call);

    if (oc_call_finished(call)) {
        oc_call_consumed(call, bytes.len); /* what is still on its way */
        return;
    }
    if (op != NULL && !op->undecided) {
        if (!op->begun && op->verbatim) {
            int r = begin(op, false, 0); /* a stream of several messages */

            if (r != 0) {
                oc_call_consumed(call, bytes.len);
                fail(op, r);
                return;
            }
        }
        feed(op, bytes, message_len, first, last);
        return;
    }
    if (op == NULL) {
        if (decide(call, NULL, bytes, message_len, last)) {
            return;
        }
        op = put_new(call);
        if (op == NULL) {
            return;
        }
        op->undecided = true;
        op->message_len = message_len;
    }
    gather(op, bytes, last);
}

void oc_forward_put_half_closed(struct oc_call *call) {
    struct put *op = (struct put *)oc_call_user(call);
    int r = 0;

    if (oc_call_finished(call)) {
        return;
    }
    if (op == NULL) { /* no message at all */
        const struct oc_method *m = oc_svc_route_here(call);

        m->start(call, oc_svc_worker_of(call)->svc);
        if (!oc_call_finished(call)) {
            m->half_closed(call);
        }
        return;
    }
    op->half_closed = true;
    if (op->begun || op->fill != NULL) {
        r = op->fill != NULL ? flush(op) : 0;
    } else {
        r = begin(op, true, 0);
        if (r == 0) {
            return;
        }
    }
    if (r != 0) {
        fail(op, r);
        return;
    }
    if (op->ttl_late) {
        uint8_t last[16];
        struct oc_pb_writer w = oc_pb_writer(last, sizeof last);

        oc_pb_put_uint64(&w, PUT_TTL, (uint64_t)op->ttl_seconds); /* also when it is 0 */
        size_t n = (size_t)(w.p - last);
        struct oc_forward_buffer *b = oc_forward_buffer_new(op->w->svc, n);

        if (b == NULL) {
            end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
            return;
        }
        memcpy(oc_forward_bytes(b), last, n);
        struct oc_slice slice = {oc_forward_bytes(b), n, &b->ref};
        (void)oc_peer_call_send(op->pc, &slice, 1); /* the last one: nobody waits for room */
        oc_ref_put(&b->ref);
    }
    oc_peer_call_patient(op->pc, false);
    oc_peer_call_half_close(op->pc);
}

void oc_forward_put_closed(struct oc_call *call, int code) {
    struct put *op = (struct put *)oc_call_user(call);

    (void)code; /* the owner's put is cancelled with it and keeps nothing */
    if (op != NULL) {
        put_free(op);
    }
}

bool oc_forward_put_set_ttl(struct oc_call *call, int64_t ttl_seconds) {
    struct put *op = (struct put *)oc_call_user(call);

    if (!oc_svc_is_routed(call)) {
        return false;
    }
    if (op != NULL) {
        op->ttl_late = op->begun && op->ttl_seconds != ttl_seconds;
        op->ttl_seconds = ttl_seconds;
    }
    return true;
}

bool oc_forward_put_fail(struct oc_call *call, int code, const char *text) {
    struct put *op = (struct put *)oc_call_user(call);

    if (!oc_svc_is_routed(call)) {
        return false;
    }
    if (op != NULL) {
        put_free(op);
    }
    oc_svc_refuse(oc_svc_worker_of(call), call, code, text);
    return true;
}

size_t oc_svc_forward_put_bytes(void) {
    return sizeof(struct put);
}
