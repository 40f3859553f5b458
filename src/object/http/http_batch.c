/* /v1/batch: many keys in one request. The request is collected whole. The values of a get are
 * streamed as base64, so its memory does not depend on their size. */
#include <stdio.h>
#include <stdlib.h>

#include "base/parse.h"
#include "core/codec/base64.h"
#include "core/codec/json.h"
#include "object/http/http_batch_parse.h"
#include "object/http/http_objects.h"

#define BODY_MAX    ((size_t)4 << 20) /* it is parsed on the worker's thread, in one go */
#define PUNCTUATION 128u              /* more than an element has besides its key and value */
#define TEXT_MAX    200u              /* of one result's message */

struct outcome {
    uint64_t version;
    int status;
    size_t text_len;
    uint8_t text[TEXT_MAX];
};

struct oc_svc_http_batch {
    enum oc_svc_method method;
    struct oc_svc_charge charged; /* against the budget for bytes in transit */
    struct oc_op_entry *entries;  /* they point into oc_svc_http.held */
    size_t count;
    struct outcome *outcomes; /* of writes */
    size_t begun;             /* of a get: elements that were begun */
    bool in_value;            /* the last one's string is open */
    uint8_t carry[2];         /* its bytes that do not fill a base64 group yet */
    size_t carried;
};

static struct oc_svc_http *http_of(struct oc_op *op) {
    return OC_CONTAINER(op, struct oc_svc_http, op);
}

/* False: refused. */
static bool charge(struct oc_svc_http *h, uint64_t bytes) {
    if (!oc_svc_charge(&h->svc->forward, &h->op, &h->batch->charged,
                       h->batch->charged.bytes + bytes)) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_memory);
        return false;
    }
    return true;
}

void oc_svc_http_batch_done(struct oc_svc_http *h) {
    if (h->batch != NULL) {
        oc_svc_discharge(&h->svc->forward, &h->batch->charged);
        free(h->batch->entries);
        free(h->batch->outcomes);
    }
}

/* ---- get ---- */

static void add(struct oc_svc_line *line, const char *text) {
    for (; *text != '\0'; text++) {
        line->bytes[line->len++] = (uint8_t)*text;
    }
}

static void add_escaped(struct oc_svc_line *line, struct oc_span text) {
    line->len += oc_json_escape(line->bytes + line->len, text);
}

static void close_value(struct oc_svc_http_batch *b, struct oc_svc_line *line) {
    if (b->in_value) {
        line->len += oc_base64_encode(line->bytes + line->len, oc_span(b->carry, b->carried));
        add(line, "\"}");
        b->carried = 0;
    }
}

static void begin_element(struct oc_svc_http_batch *b, const struct oc_op_item *item,
                          struct oc_svc_line *line) {
    char tag[OC_SVC_TAG_BYTES + 1];

    close_value(b, line);
    add(line, b->begun++ == 0 ? "{\"objects\":[{\"key\":\"" : ",{\"key\":\"");
    add_escaped(line, b->entries[item->index].key);
    if (item->found && item->value.version != 0) {
        oc_svc_tag_write(tag, item->value.version);
        add(line, "\",\"etag\":\"");
        add_escaped(line, oc_span_str(tag));
    }
    add(line, item->found ? "\",\"value\":\"" : "\",\"value\":null}");
    b->in_value = item->found;
}

/* The carry goes into the room before the chunk. */
static void add_chunk(struct oc_svc_http_batch *b, struct oc_slice chunk,
                      struct oc_svc_line *line) {
    uint8_t *first = (uint8_t *)(uintptr_t)chunk.p - b->carried;
    size_t len = b->carried + chunk.len;

    memcpy(first, b->carry, b->carried);
    b->carried = len % 3;
    memcpy(b->carry, first + len - b->carried, b->carried);
    line->len += oc_base64_encode(line->bytes + line->len, oc_span(first, len - b->carried));
}

/* NULL: the response was reset. */
static struct oc_svc_line *next_line(struct oc_svc_http *h, size_t bytes) {
    struct oc_svc_line *line = oc_svc_line_new(PUNCTUATION + bytes);

    if (line == NULL) {
        oc_http_call_reset(h->call);
    } else if (!oc_http_call_begun(h->call)) {
        oc_svc_http_begin_json(h->call, 200, OC_HTTP_STREAMED);
    }
    return line;
}

static bool on_item(struct oc_op *op, const struct oc_op_item *item) {
    struct oc_svc_http *h = http_of(op);
    struct oc_svc_http_batch *b = h->batch;
    bool first = item->index == b->begun;
    size_t key_bytes = first ? oc_json_escaped_len(b->entries[item->index].key) : 0;
    struct oc_svc_line *line = next_line(h, key_bytes + oc_base64_encoded_size(item->chunk.len));

    if (line == NULL) {
        return false;
    }
    if (first) {
        begin_element(b, item, line);
    }
    if (item->chunk.len > 0) {
        add_chunk(b, item->chunk, line);
    }
    if (line->len == 0) { /* the chunk is all in the carry */
        oc_ref_put(&line->ref);
        return true;
    }
    return oc_svc_line_write(h->call, line);
}

static void on_all_read(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_svc_http *h = http_of(op);
    struct oc_svc_line *line = result->code == 0 ? next_line(h, 0) : NULL;

    if (line != NULL) {
        close_value(h->batch, line);
        add(line, h->batch->begun == 0 ? "{\"objects\":[]}\n" : "]}\n");
        (void)oc_svc_line_write(h->call, line); /* the last one */
    }
    oc_call_finish(h->call, result->code, result->text);
}

static void start_get(struct oc_svc_http *h) {
    static const struct oc_op_sink sink = {.item = on_item, .end = on_all_read};
    const struct oc_svc_http_batch *b = h->batch;
    struct oc_span keys[OC_OP_KEYS_MAX];

    for (size_t i = 0; i < b->count; i++) {
        keys[i] = b->entries[i].key;
    }
    h->op.sink = &sink;
    if (b->count == 0) {
        oc_op_end(&h->op, &(struct oc_op_result){0});
    } else {
        h->svc->ops->multi_get(&h->op, keys, b->count);
    }
}

/* ---- put and delete ---- */

static void on_written(struct oc_op *op, uint32_t index, const struct oc_op_result *result) {
    const struct oc_svc_http_batch *b = http_of(op)->batch;
    const struct oc_op_entry *e = &b->entries[index];
    struct outcome *o = &b->outcomes[index];

    o->status = oc_svc_http_write_status(result, e->meta.condition == OC_IF_ABSENT);
    o->version = result->code == 0 && !e->is_delete ? result->version : 0;
    for (o->text_len = 0; o->text_len < result->text.len && o->text_len < TEXT_MAX; o->text_len++) {
        uint8_t c = result->text.p[o->text_len];

        o->text[o->text_len] = c < 0x80 ? c : '?'; /* so that a cut leaves valid UTF-8 */
    }
}

static void on_all_written(struct oc_op *op, const struct oc_op_result *result) {
    struct oc_svc_http *h = http_of(op);
    struct oc_json j = {0};
    char tag[OC_SVC_TAG_BYTES + 1];

    if (result->code != 0) {
        oc_call_finish(h->call, result->code, result->text);
        return;
    }
    oc_buf_init(&j.buf, BODY_MAX);
    oc_json_put(&j, "{\"results\":[");
    for (size_t i = 0; i < h->batch->count; i++) {
        const struct outcome *o = &h->batch->outcomes[i];

        oc_json_number(&j, i == 0 ? "{\"status\":" : ",{\"status\":", (uint64_t)o->status);
        if (o->version != 0) {
            oc_svc_tag_write(tag, o->version);
            oc_json_string(&j, ",\"etag\":", oc_span_str(tag));
        } else if (o->status >= 400) {
            oc_json_string(&j, ",\"message\":", oc_span(o->text, o->text_len));
        }
        oc_json_put(&j, "}");
    }
    oc_json_put(&j, "]}\n");
    if (j.r == 0) {
        oc_svc_http_reply(h, 200, "application/json", oc_buf_span(&j.buf));
    } else {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_memory);
    }
    oc_buf_done(&j.buf);
}

static void start_writes(struct oc_svc_http *h) {
    static const struct oc_op_sink sink = {.written = on_written, .end = on_all_written};
    struct oc_svc_http_batch *b = h->batch;

    b->outcomes = calloc(b->count + 1, sizeof *b->outcomes);
    if (b->outcomes == NULL) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    h->op.sink = &sink;
    h->op.want_version = true;
    h->op.admitted = true;
    oc_op_write_batch(&h->op, b->entries, b->count);
}

/* ---- the request ---- */

void oc_svc_http_batch_piece(struct oc_svc_http *h, struct oc_span bytes) {
    if (h->body > BODY_MAX) {
        h->error_status = 413;
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, "a batch request has at most 4 MiB");
    } else if (oc_buf_append(&h->held, bytes.p, bytes.len) != 0) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_memory);
    } else if (!charge(h, h->held.cap - h->batch->charged.bytes)) {
        oc_buf_done(&h->held);
    }
}

void oc_svc_http_batch_end(struct oc_svc_http *h) {
    struct oc_svc_http_batch *b = h->batch;
    struct oc_error err;
    int rc = oc_http_batch_parse(&h->held, b->method == OC_SVC_M_MULTI_PUT, &b->entries, &b->count,
                                 &err);

    h->kind = OC_SVC_HTTP_RESULT;
    if (rc != 0) {
        oc_svc_http_refuse(h, rc, err.msg);
    } else if (charge(h, b->count * (sizeof *b->entries + sizeof *b->outcomes))) {
        (b->method == OC_SVC_M_MULTI_GET ? start_get : start_writes)(h);
    }
}

void oc_svc_http_batch(struct oc_svc_http *h, struct oc_span action) {
    static const char *const conditions[] = {"if-match", "if-none-match", "x-ttl-seconds", "x-ttl"};
    enum oc_svc_method method = oc_span_equal(action, OC_SPAN_LIT("get"))   ? OC_SVC_M_MULTI_GET
                                : oc_span_equal(action, OC_SPAN_LIT("put")) ? OC_SVC_M_MULTI_PUT
                                                                            : OC_SVC_M_MULTI_DELETE;

    h->plain = true;
    if (!oc_svc_http_is(h, "POST")) {
        oc_svc_http_wrong_method(h, "POST");
        return;
    }
    oc_svc_http_set_method(h, method, OC_SVC_HTTP_NONE);
    for (size_t i = 0; i < OC_ARRAY_LEN(conditions); i++) {
        if (oc_call_header(h->call, conditions[i]).len > 0) {
            oc_svc_http_refuse(h, OC_E_INVALID,
                               "a batch takes conditions and TTLs only in its body");
            return;
        }
    }
    if (!oc_svc_http_strict_query(h, NULL, 0)) {
        return;
    }
    h->batch = oc_arena_alloc(oc_call_arena(h->call), sizeof *h->batch);
    if (h->batch == NULL) {
        oc_svc_http_refuse(h, OC_E_EXHAUSTED, oc_svc_no_memory);
        return;
    }
    *h->batch = (struct oc_svc_http_batch){.method = method};
    uint64_t len = BODY_MAX;

    (void)oc_parse_uint64(oc_call_header(h->call, "content-length"), &len); /* if there is one */
    oc_buf_init(&h->held, (size_t)(len < BODY_MAX ? len : BODY_MAX));
    h->kind = OC_SVC_HTTP_BATCH;
}
