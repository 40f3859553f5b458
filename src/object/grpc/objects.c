/* The writes of ocache.v1.Objects: Put, Delete, SetTtl, MultiPut and MultiDelete. */
#include <stdlib.h>

#include "base/parse.h"
#include "object/grpc/call.h"
#include "object/op/wire.h"

#define HEADER_MAX (OC_KEY_MAX + 4096u)
#define FIELDS_MAX 65536u /* of a batch, at all levels; an entry needs at most 9 */
#define TEXT_MAX   200u   /* of one result's message */

enum { ENTRIES = 1 };                /* MultiPutRequest, MultiDeleteRequest */
enum { RESULTS = 1 };                /* MultiWriteResponse */
enum { CODE = 1, MESSAGE, VERSION }; /* WriteResult */

/* For the result of a decoder of op/wire.h. */
static void refuse_request(struct oc_call *call, const char *text) {
    if (text != NULL) {
        oc_call_finish(call, OC_E_INVALID, oc_span_str(text));
    } else {
        oc_svc_malformed(oc_svc_worker_of(call), call);
    }
}

static void respond(struct oc_op *op, const struct oc_op_result *result) {
    uint8_t reply[OC_PB_VARINT_MAX + 1];
    struct oc_pb_writer w = oc_pb_writer(reply, sizeof reply);

    if (result->code == 0) { /* the only message */
        oc_pb_put_int64_opt(&w, OC_WIRE_VERSION, (int64_t)result->version);
        (void)oc_call_send_copy(oc_grpc_of(op)->call, oc_span(reply, (size_t)(w.p - reply)));
    }
}

/* ---- Delete and SetTtl ---- */

static void change_end(struct oc_op *op, const struct oc_op_result *result) {
    respond(op, result);
    oc_grpc_end(op, result);
}

void oc_grpc_change(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.end = change_end};
    struct oc_op_entry e;
    const char *text;

    if (oc_wire_decode_header(message, &e, &text) != 0) {
        refuse_request(call, text);
        return;
    }
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);
    if (c == NULL) {
        return;
    }
    const struct oc_ops *ops = c->op.w->svc->ops;

    c->op.want_version = true;
    if (c->op.method == OC_SVC_M_SET_TTL) {
        ops->set_ttl(&c->op, e.key, &e.meta);
    } else {
        ops->del(
            &c->op, e.key,
            &(struct oc_op_meta){.condition = e.meta.condition, .if_version = e.meta.if_version});
    }
}

/* ---- Put; a result other than 0 stops the parser ---- */

/* The state stays until the call closes: this may run inside the parser. */
static void upload_end(struct oc_op *op, const struct oc_op_result *result) {
    respond(op, result);
    oc_call_finish(oc_grpc_of(op)->call, result->code, result->text);
}

static void upload_writable(struct oc_op *op) {
    struct oc_grpc_call *c = oc_grpc_of(op);
    size_t n = c->upload.owed;

    c->upload.owed = 0;
    c->upload.blocked = false;
    oc_call_consumed(c->call, n);
}

static int refuse_upload(struct oc_grpc_call *c, const char *text) {
    oc_op_cancel(&c->op);
    refuse_request(c->call, text);
    return OC_E_CANCELLED;
}

static int take_header(void *user, uint32_t number, struct oc_span bytes, uint64_t total) {
    struct oc_grpc_call *c = user;
    struct oc_op_entry e;
    const char *text;

    (void)number; /* the only field that is collected */
    if (c->upload.started && !c->upload.late) {
        return refuse_upload(c, "a put has only one header");
    }
    if (total > bytes.len) {
        (void)oc_svc_check_key(total, &text); /* which is too long */
        return refuse_upload(c, text);
    }
    if (oc_wire_decode_header(bytes, &e, &text) != 0) {
        return refuse_upload(c, text);
    }
    if (c->upload.started) {
        c->upload.last = oc_arena_alloc(oc_call_arena(c->call), sizeof e.meta);
        if (c->upload.last == NULL) {
            return OC_E_EXHAUSTED;
        }
        *c->upload.last = e.meta;
        c->upload.last->content_type = OC_SPAN_EMPTY;
        c->upload.late = false;
        return 0;
    }
    c->upload.late = e.meta.late =
        c->op.forwarded && oc_call_header(c->call, OC_OP_LATE_HEADER).len > 0;
    (void)oc_parse_uint64(oc_call_header(c->call, "x-value-bytes"), &e.meta.size_hint); /* or 0 */
    if (c->op.forwarded && e.meta.content_type.len == 0) {
        e.meta.content_type = oc_call_header(c->call, OC_OP_TYPE_HEADER);
    }
    c->upload.started = true;
    c->op.w->svc->ops->put(&c->op, e.key, &e.meta);
    return c->op.over ? OC_E_CANCELLED : 0;
}

static int take_bytes(void *user, struct oc_span piece) {
    struct oc_grpc_call *c = user;

    c->upload.chunk_left -= piece.len;
    if (c->upload.in.message_left == 0 && oc_call_is_last_piece(c->call) &&
        oc_op_try_store(&c->op, piece)) {
        return c->op.over ? OC_E_CANCELLED : 0;
    }
    c->upload.blocked = !oc_op_write(&c->op, piece, c->upload.chunk_left);
    return c->op.over ? OC_E_CANCELLED : 0;
}

static int begin_chunk(void *user, uint64_t total) {
    struct oc_grpc_call *c = user;

    if (!c->upload.started) {
        return refuse_upload(c, "the header must come before the first chunk");
    }
    if (c->upload.has_chunk) {
        return refuse_upload(c, "a message has two chunks: send one");
    }
    c->upload.has_chunk = true;
    c->upload.chunk_left = total;
    return 0;
}

void oc_grpc_upload_start(struct oc_call *call, void *service) {
    static const struct oc_op_sink sink = {.writable = upload_writable, .end = upload_end};
    static const struct oc_pb_stream_config fields = {.bulk_field = OC_WIRE_PUT_CHUNK,
                                                      .collect_fields = 1u << OC_WIRE_PUT_HEADER,
                                                      .collect_max = HEADER_MAX,
                                                      .bytes = take_header,
                                                      .bulk_begin = begin_chunk,
                                                      .bulk = take_bytes};
    struct oc_grpc_call *c = oc_grpc_call_new(call, &sink);

    (void)service; /* reached through the worker */
    if (c != NULL) {
        c->op.want_version = true;
        c->upload = (struct oc_grpc_upload){0};
        oc_pb_stream_init(&c->upload.in, &fields, c);
    }
}

void oc_grpc_upload_piece(struct oc_call *call, struct oc_span bytes, uint64_t message_len,
                          bool begin, bool end) {
    struct oc_grpc_call *c = oc_call_user(call);

    if (c == NULL || c->op.over) {
        return; /* answered already: the layer has given the window back */
    }
    struct oc_grpc_upload *u = &c->upload;

    u->owed += bytes.len;
    if (begin) {
        u->has_chunk = false;
        oc_pb_stream_begin(&u->in, message_len);
    }
    int rc = oc_pb_stream_feed(&u->in, bytes);

    rc = rc == 0 && end ? oc_pb_stream_finish(&u->in) : rc;
    if (c->op.over) {
        return;
    }
    if (rc == OC_E_INVALID) {
        (void)refuse_upload(c, NULL);
    } else if (rc != 0 ||
               !oc_svc_hold_key(c->op.w->svc, &c->op, &u->key_held, u->in.collected.cap)) {
        oc_op_cancel(&c->op);
        oc_svc_refuse(c->op.w, call, OC_E_EXHAUSTED, oc_svc_no_upload_buffer);
    } else if (!u->blocked) {
        upload_writable(&c->op);
    }
}

void oc_grpc_upload_half_closed(struct oc_call *call) {
    struct oc_grpc_call *c = oc_call_user(call);

    if (c == NULL || c->op.over) {
        return;
    }
    if (c->upload.started && !c->upload.late) {
        oc_op_finish(&c->op, c->upload.last);
    } else {
        (void)refuse_upload(c, "a put needs a header with the key");
    }
}

void oc_grpc_upload_closed(struct oc_call *call, int code) {
    struct oc_grpc_call *c = oc_call_user(call);

    if (c != NULL) {
        oc_pb_stream_done(&c->upload.in);
        oc_svc_discharge(&c->op.w->svc->keys, &c->upload.key_held);
    }
    oc_grpc_closed(call, code);
}

/* ---- MultiPut and MultiDelete ---- */

struct oc_grpc_outcome {
    uint64_t version;
    int code;
    struct oc_span text; /* in the call's arena */
};

static void batch_written(struct oc_op *op, uint32_t index, const struct oc_op_result *result) {
    struct oc_grpc_call *c = oc_grpc_of(op);
    struct oc_span text =
        oc_span(result->text.p, result->text.len < TEXT_MAX ? result->text.len : TEXT_MAX);

    /* Failures tend to repeat. Once the arena is full, only the code is reported. */
    if (result->code != 0 && !oc_span_equal(text, c->batch.last_text)) {
        struct oc_span copy =
            oc_utf8_valid(text) ? oc_arena_copy(oc_call_arena(c->call), text) : OC_SPAN_EMPTY;

        c->batch.last_text = copy.p != NULL ? copy : OC_SPAN_EMPTY;
    }
    c->batch.outcomes[index] = (struct oc_grpc_outcome){
        result->version, result->code, result->code != 0 ? c->batch.last_text : OC_SPAN_EMPTY};
}

static size_t outcome_size(const struct oc_grpc_outcome *o) {
    return oc_pb_int64_opt_size(CODE, -o->code) + oc_pb_bytes_opt_size(MESSAGE, o->text) +
           oc_pb_int64_opt_size(VERSION, (int64_t)o->version);
}

static void batch_end(struct oc_op *op, const struct oc_op_result *result) {
    const struct oc_grpc_batch *b = &oc_grpc_of(op)->batch;
    size_t size = 0;

    if (result->code != 0) {
        oc_grpc_end(op, result);
        return;
    }
    for (size_t i = 0; i < b->count; i++) {
        size +=
            oc_pb_len_size(RESULTS, outcome_size(&b->outcomes[i])) + outcome_size(&b->outcomes[i]);
    }
    uint8_t *reply = malloc(size + 1);
    struct oc_pb_writer w = oc_pb_writer(reply, reply != NULL ? size : 0);

    if (reply == NULL) {
        oc_grpc_end(op, &(struct oc_op_result){.code = OC_E_EXHAUSTED,
                                               .text = oc_span_str(oc_svc_no_memory)});
        return;
    }
    for (size_t i = 0; i < b->count; i++) {
        const struct oc_grpc_outcome *o = &b->outcomes[i];

        oc_pb_put_len(&w, RESULTS, outcome_size(o));
        oc_pb_put_int64_opt(&w, CODE, -o->code);
        oc_pb_put_bytes_opt(&w, MESSAGE, o->text);
        oc_pb_put_int64_opt(&w, VERSION, (int64_t)o->version);
    }
    (void)oc_call_send_copy(oc_grpc_of(op)->call, oc_span(reply, size)); /* the only message */
    free(reply);
    oc_grpc_end(op, result);
}

/* Unknown and repeated fields are legal, but millions of them would hold the worker. `nested` has,
 * for each level, a bit for each field number that is a message. */
static size_t count_fields(struct oc_span message, const uint8_t *nested, size_t count) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;

    while (count <= FIELDS_MAX && oc_pb_next(&r, &f) == 1) {
        bool is_message = f.wire == OC_PB_LEN && f.number < 8 && (*nested >> f.number & 1) != 0;

        count = is_message ? count_fields(f.bytes, nested + 1, count + 1) : count + 1;
    }
    return count;
}

/* Returns their number, or OC_E_INVALID as the decoders do. */
static int decode_entries(struct oc_span message, bool deletes, struct oc_op_entry *entries,
                          const char **ret_text) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int count = 0, rc;
    /* A header's fields 2 and 3 are its condition and expiry. A delete is only a header. */
    static const uint8_t nested[] = {1 << ENTRIES, 1 << OC_WIRE_PUT_HEADER, 1 << 2 | 1 << 3, 0};

    if (count_fields(message, nested + deletes, 0) > FIELDS_MAX) {
        *ret_text = "more than 1000 writes or 65536 fields in one call";
        return OC_E_INVALID;
    }
    while ((rc = oc_pb_next(&r, &f)) == 1) {
        if (f.number != ENTRIES) {
            continue;
        }
        if (count == OC_OP_KEYS_MAX) {
            *ret_text = "more than 1000 writes in one call";
            return OC_E_INVALID;
        }
        struct oc_op_entry *e = &entries[count++];

        if (f.wire != OC_PB_LEN ||
            (deletes ? oc_wire_decode_header : oc_wire_decode_put)(f.bytes, e, ret_text) != 0) {
            return OC_E_INVALID;
        }
        e->is_delete = deletes;
    }
    return rc == 0 ? count : rc;
}

void oc_grpc_batch(struct oc_call *call, struct oc_span message) {
    static const struct oc_op_sink sink = {.written = batch_written, .end = batch_end};
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    bool deletes = oc_svc_method_index(w->svc, oc_call_method(call)) == OC_SVC_M_MULTI_DELETE;
    struct oc_op_entry *entries = malloc(OC_OP_KEYS_MAX * sizeof *entries);
    const char *text = NULL;
    int count = entries != NULL ? decode_entries(message, deletes, entries, &text) : 0;

    if (count < 0) {
        free(entries);
        refuse_request(call, text);
        return;
    }
    struct oc_grpc_outcome *outcomes =
        oc_arena_alloc(oc_call_arena(call), (size_t)count * sizeof *outcomes + 1);
    struct oc_grpc_call *c = NULL;

    if (entries == NULL || outcomes == NULL) {
        oc_svc_refuse(w, call, OC_E_EXHAUSTED, oc_svc_no_memory);
    } else if ((c = oc_grpc_call_new(call, &sink)) != NULL) {
        c->op.want_version = true;
        c->batch = (struct oc_grpc_batch){.outcomes = outcomes, .count = (size_t)count};
        oc_op_write_batch(&c->op, entries, (size_t)count);
    }
    free(entries);
}
