/* Gets from other nodes. The bytes of a response that came in one small piece are handed on as they
 * are; those of a larger one in counted buffers. What the caller does not take keeps the peer's
 * window shut; for a large value, so does what it has not sent yet (relay.h). */
#include "object/remote/forward.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/minmax.h"
#include "object/remote/relay.h"

#define COPY_MAX    4096u
#define LOCAL_BYTES 256u

/* After a long response, so many gets ask for the wide window. Short ones are cheaper without. */
#define WIDE_WANTED_GETS 64u

/* The values of a request's headers. */
struct want_text {
    char range[48], if_range[OC_SVC_TAG_BYTES + 1], none[OC_SVC_WANT_TAGS * (OC_SVC_TAG_BYTES + 1)];
};

struct forward {
    struct oc_svc_worker *w;
    struct oc_op *caller; /* NULL: it cancelled while `busy` */
    struct oc_peer_call *pc;
    bool asked; /* the peer is to tell version and length */
    bool told;  /* the caller has had `found` */
    bool blocked;
    bool busy; /* a callback may be running */
    bool wide; /* it started with the wide window, and has no answer yet */

    struct oc_relay *relay; /* NULL unless much of a value is to come */
    struct oc_svc_want want;
    size_t owed; /* received, window held back */
    struct oc_pb_stream pb;
    uint64_t left; /* of the value in this message: not in a buffer yet */
    struct oc_forward_buffer *fill;
    struct oc_forward_buffer *big; /* the request, when it does not fit into `local` */
    uint8_t local[LOCAL_BYTES];    /* from here on: not zeroed */
    struct want_text text;
};

static int value_begin(void *user, uint64_t total);
static int value_piece(void *user, struct oc_span piece);
static const struct oc_pb_stream_config value_stream = {
    .bulk_field = OC_CACHE_GET_RESPONSE_DATA, .bulk_begin = value_begin, .bulk = value_piece};

/* Returns whether it started with the wide window. */
static bool end_wide_start(struct forward *op) {
    bool wide = op->wide;

    op->w->routes->wide_starts -= wide;
    op->wide = false;
    return wide;
}

static void forward_free(struct forward *op) {
    struct oc_svc_worker *w = op->w;

    if (op->pc != NULL) {
        oc_peer_call_drop(op->pc);
    }
    (void)end_wide_start(op);
    oc_relay_close(op->relay);
    oc_forward_buffer_put(op->fill);
    oc_pb_stream_done(&op->pb);
    oc_forward_buffer_put(op->big);
    oc_pool_put(&w->forwards, op);
    w->routes->live--;
}

/* Ends the operation and the forward. */
static void end(struct forward *op, int code, struct oc_span text) {
    struct oc_op *caller = op->caller;

    forward_free(op);
    if (caller != NULL) {
        oc_op_end(caller, &(struct oc_op_result){.code = code, .text = text});
    }
}

/* False: no bytes are to follow. */
static bool tell(struct forward *op, const struct oc_op_value *value) {
    op->told = op->busy = true;
    oc_op_found(op->caller, value);
    op->busy = false;
    return op->caller != NULL && oc_svc_want_holds(&op->want, value->version);
}

static void hand_on(struct forward *op, const struct oc_slice *slice) {
    oc_svc_count_forwarded(op->w->svc, false, slice->len);
    if (op->caller != NULL && slice->len > 0) {
        op->blocked = !oc_op_data(op->caller, &(struct oc_op_data){slice, 1, slice->len, true});
    }
}

static void flush(struct forward *op) {
    struct oc_forward_buffer *b = OC_TAKE(op->fill);

    if (op->relay != NULL) {
        oc_relay_count_out(b);
    }
    hand_on(op, &(struct oc_slice){oc_forward_bytes(b), b->len, &b->ref});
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

/* With less than the wide window, bytes are handed on as they arrive. */
static struct oc_forward_buffer *fill_new(const struct forward *op, size_t at_hand) {
    bool narrow = op->relay != NULL && op->relay->window < OC_RING_PEERS_WINDOW;
    size_t cap = narrow ? at_hand : oc_min(op->left, OC_FORWARD_BYTES);

    return op->relay != NULL ? oc_relay_buffer_new(op->relay, cap)
                             : oc_forward_buffer_new(op->w->svc, op->caller, cap);
}

static int value_piece(void *user, struct oc_span piece) {
    struct forward *op = (struct forward *)user;

    while (piece.len > 0) {
        if (op->fill == NULL) {
            op->fill = fill_new(op, piece.len);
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

static void give_back(void *user) {
    struct forward *op = (struct forward *)user;

    if (op->pc == NULL || op->busy) {
        return;
    }
    size_t kept = op->relay != NULL ? oc_min(op->relay->out_bytes, op->owed) : 0;
    size_t n = op->blocked ? 0 : op->owed - kept;

    op->owed -= n;
    oc_peer_call_patient(op->pc, op->blocked || kept > 0);
    if (op->relay == NULL || op->caller == NULL) {
        oc_peer_call_consumed(op->pc, n);
        return;
    }
    oc_relay_pace(op->relay, op->caller, n);
    (void)oc_peer_call_set_window(op->pc, op->relay->window);
    oc_peer_call_consumed(op->pc, n);
    size_t coming = oc_peer_call_set_window(op->pc, op->relay->window);

    /* Window that was consumed and not told yet opens again only up to relay->window. */
    oc_relay_trim(op->relay, coming + (op->fill != NULL ? op->fill->cap : 0));
}

/* 0, or why the stream cannot go on. */
static int take_piece(struct forward *op, struct oc_span bytes, uint64_t message_len, bool first,
                      bool last) {
    int r = 0;

    if (first && last && bytes.len <= COPY_MAX) {
        uint8_t *copy = op->w->scratch + OC_OP_ROOM;
        struct oc_span data;

        r = oc_cache_get_response_decode(bytes, &data);
        if (r == 0 && data.len > 0) {
            hand_on(op, &(struct oc_slice){memcpy(copy, data.p, data.len), data.len, NULL});
        }
        return r;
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

    if (message_len > OC_RING_PEERS_NARROW_WINDOW) {
        op->w->routes->wide_wanted = WIDE_WANTED_GETS;
    }
    /* It was not asked, or is another kind of node, which does not tell. */
    if (!op->told && (!tell(op, &(struct oc_op_value){.unsized = true}) || op->want.head)) {
        end(op, 0, OC_SPAN_EMPTY);
        return;
    }
    op->busy = true;
    int r = take_piece(op, bytes, message_len, first, last);
    op->busy = false;
    if (op->caller == NULL) {
        forward_free(op);
        return;
    }
    if (r != 0) {
        oc_svc_count_routing_error(op->w->svc, r);
        end(op, r == OC_E_INVALID ? OC_E_INTERNAL : r,
            oc_span_str(r == OC_E_EXHAUSTED ? oc_forward_no_room
                                            : "malformed response from the key's owner"));
        return;
    }
    op->owed += bytes.len;
    give_back(op);
}

/* Before the response begins. False: the operation has ended. */
static bool reserve(struct forward *op, const struct oc_op_value *value) {
    bool wide = end_wide_start(op) || oc_relay_has_room(op->w);
    uint64_t begin, stop;

    oc_svc_want_range(&op->want, value->version, value->len, &begin, &stop);
    if (op->relay != NULL || stop - begin <= (wide ? OC_INLINE_MAX : OC_RING_PEERS_NARROW_WINDOW)) {
        return true;
    }
    op->relay = oc_relay_new(op->caller, wide, give_back, op);
    if (op->relay == NULL) {
        oc_svc_count_routing_error(op->w->svc, OC_E_EXHAUSTED);
        end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return false;
    }
    (void)oc_peer_call_set_window(op->pc, op->relay->window);
    return true;
}

static void get_headers(void *user, struct oc_peer_call *pc) {
    struct forward *op = (struct forward *)user;
    struct oc_op_value value = {0};
    uint64_t expires_at_s = 0;
    uint64_t detail = 0;

    if (op->want.details) {
        (void)oc_forward_number(pc, "x-object-expires", &expires_at_s); /* else never */
        (void)oc_forward_number(pc, OC_OP_DETAIL_HEADER, &detail);      /* else none */
        value.expires_at_ms = oc_expiry_ms((uint32_t)expires_at_s, detail);
        value.default_expiry = detail == OC_EXPIRY_DEFAULT;
        value.content_type = oc_peer_call_header(pc, OC_OP_TYPE_HEADER);
    }
    /* An owner of this kind tells the length of a large value even if it was not asked. */
    if (op->told || !oc_forward_number(pc, "x-object-version", &value.version) ||
        !oc_forward_number(pc, "x-object-length", &value.len) || !reserve(op, &value)) {
        return;
    }
    if (op->asked && !tell(op, &value)) {
        end(op, 0, OC_SPAN_EMPTY);
    }
}

static void get_closed(void *user, int code, struct oc_span text) {
    struct forward *op = (struct forward *)user;

    op->pc = NULL;
    if (code == 0 && !op->told) {
        (void)tell(op, &(struct oc_op_value){.unsized = true}); /* no bytes came */
    }
    end(op, code, text);
}

static const struct oc_peer_events get_events = {
    .headers = get_headers, .piece = get_piece, .closed = get_closed};

/* ---- the request ---- */

static void add_header(struct oc_peer_request *rq, const char *name, const char *value) {
    rq->metadata[rq->metadata_count++] = (struct oc_metadata){name, oc_span_str(value)};
}

/* A Get for raw bytes over HTTP: the owner decides on range and conditions. */
static void add_wants(struct oc_peer_request *rq, const struct oc_svc_want *want,
                      struct want_text *t) {
    add_header(rq, "x-want", want->head ? "head" : "whole");
    if (want->kind == OC_SVC_WANT_FROM) {
        (void)snprintf(t->range, sizeof t->range, "bytes=%" PRIu64 "-%" PRIu64, want->first,
                       want->last);
        add_header(rq, "range", t->range);
    } else if (want->kind == OC_SVC_WANT_SUFFIX) {
        (void)snprintf(t->range, sizeof t->range, "bytes=-%" PRIu64, want->first);
        add_header(rq, "range", t->range);
    }
    if (want->if_range) {
        oc_svc_tag_write(t->if_range, want->if_range_version);
        add_header(rq, "if-range", t->if_range);
    }
    for (size_t i = 0; i < want->nones; i++) {
        char *at = t->none + i * (OC_SVC_TAG_BYTES + 1);

        oc_svc_tag_write(at, want->none[i]);
        at[OC_SVC_TAG_BYTES] = i + 1 < want->nones ? ',' : '\0';
    }
    if (want->none_any || want->nones > 0) {
        add_header(rq, "if-none-match", want->none_any ? "*" : t->none);
    }
}

/* 0 or OC_E_EXHAUSTED. */
static int make_request(struct forward *op, struct oc_span key, struct oc_peer_request *rq) {
    const struct oc_svc_want *want = &op->want;
    bool plain = want->kind == OC_SVC_WANT_CALL;
    struct oc_cache_get_request m = {
        .key = key,
        .start = plain ? want->start : 0,
        /* For HEAD a node of another kind, which does not know that, need not send it all. */
        .end = plain ? want->end : want->head};
    size_t n = oc_cache_get_request_encode(op->local, sizeof op->local, &m);

    rq->first = oc_span(op->local, n);
    if (n > sizeof op->local) {
        op->big = oc_forward_buffer_new(op->w->svc, op->caller, n);
        if (op->big == NULL) {
            return OC_E_EXHAUSTED;
        }
        rq->first = oc_span(oc_forward_bytes(op->big),
                            oc_cache_get_request_encode(oc_forward_bytes(op->big), n, &m));
    }
    struct oc_svc_routes *routes = op->w->routes;
    bool room = oc_relay_has_room(op->w);

    rq->wide = op->wide = room && routes->wide_wanted > 0;
    routes->wide_wanted -= op->wide;
    routes->wide_starts += op->wide;
    op->asked = !plain || want->if_match || want->if_unmodified || want->details ||
                op->caller->want_version;
    if (want->details) {
        add_header(rq, "x-want-details", "1");
    }
    if (!plain) {
        add_wants(rq, want, &op->text);
    } else if (op->asked || !room) { /* `reserve` needs the length */
        add_header(rq, "x-want-version", "1");
    }
    return 0;
}

/* ---- the caller's side ---- */

static void resume(void *state) {
    struct forward *op = (struct forward *)state;

    op->blocked = false;
    give_back(op);
}

static void cancel(void *state) {
    struct forward *op = (struct forward *)state;

    op->caller = NULL;
    if (!op->busy) {
        forward_free(op); /* the peer is told to stop */
    }
}

static const struct oc_op_driver driver = {.cancel = cancel, .resume = resume};

void oc_forward_get(struct oc_op *caller, struct oc_span key, const struct oc_op_read *read) {
    struct oc_svc_worker *w = caller->w;
    char text[256];

    if (read->stat) {
        oc_forward_stat(caller, key, read->watch);
        return;
    }
    struct forward *op = (struct forward *)oc_pool_get_raw(&w->forwards);
    if (op == NULL) {
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_forward_no_room);
        return;
    }
    memset(op, 0, offsetof(struct forward, local));
    op->w = w;
    op->caller = caller;
    op->want = read->want;
    oc_pb_stream_init(&op->pb, &value_stream, op);
    w->routes->live++;
    oc_op_attach(caller, &driver, op);

    struct oc_peer_request rq = {
        .path = "/cache.CacheService/Get", .events = &get_events, .user = op, .whole = true};
    if (make_request(op, key, &rq) != 0) {
        end(op, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    int r = oc_forward_call(caller, key, &rq, &op->pc, text);
    if (r != 0) {
        end(op, r, oc_span_str(text));
    }
}

size_t oc_svc_forward_bytes(void) {
    return sizeof(struct forward);
}
