/* The writes and batches of ocache.v1.Objects. A request is encoded once, when its operation is
 * made, so the caller's structs need not outlive the call that starts it. */
#include <stdlib.h>
#include <string.h>

#include "client/client_internal.h"

#define REQUEST_BYTES (128u << 20)                   /* the largest message that a node takes */
#define FIELD_BYTES   ((size_t)1 + OC_PB_VARINT_MAX) /* a tag and a number or length */

/* PutHeader; DeleteRequest and SetTtlRequest have its first two and three fields. */
enum { KEY = 1, CONDITION, EXPIRY, CONTENT_TYPE };
enum { TTL_SECONDS = 1, NEVER = 3 };
enum { HEADER = 1, CHUNK };
enum { CODE = 1, MESSAGE, VERSION };
enum { ENTRY = 1 }; /* the repeated field of every batch */

/* ---- requests ---- */

static struct oc_span content_type_of(const struct ocache_change *c) {
    return c->action == OCACHE_PUT && c->content_type != NULL ? oc_span_str(c->content_type)
                                                              : OC_SPAN_EMPTY;
}

static const char *key_fault(const void *key, size_t len) {
    if (len > CL_KEY_MAX) {
        return "key longer than 65535 bytes";
    }
    return oc_utf8_valid(oc_span(key, len)) ? NULL : "key is not valid UTF-8";
}

static const char *fault_of(const struct ocache_change *c) {
    if ((unsigned)c->action > OCACHE_SET_TTL || (unsigned)c->condition > OCACHE_IF_VERSION) {
        return "unknown action or condition";
    }
    if (c->ttl_s < OCACHE_TTL_NEVER) {
        return "the TTL is negative";
    }
    if (content_type_of(c).len >= OCACHE_CONTENT_TYPE_BYTES || !oc_utf8_valid(content_type_of(c))) {
        return "the content type is longer than 255 bytes, or not UTF-8";
    }
    return key_fault(c->key, c->key_len);
}

/* Appends a field with a length; `bytes.p` NULL leaves the bytes to the caller. */
static void add_field(struct cl_op *op, uint32_t number, struct oc_span bytes) {
    uint8_t head[FIELD_BYTES];
    struct oc_pb_writer w = oc_pb_writer(head, sizeof head);

    oc_pb_put_len(&w, number, bytes.len);
    if (oc_buf_append(&op->request, head, (size_t)(w.p - head)) != 0 ||
        (bytes.p != NULL && oc_buf_append(&op->request, bytes.p, bytes.len) != 0)) {
        op->refusal = "the request is too large";
    }
}

static size_t field_size(uint32_t number, size_t len) {
    return oc_pb_len_size(number, len) + len;
}

/* The header's fields after the key. */
struct header_tail {
    uint8_t bytes[5 * FIELD_BYTES + OCACHE_CONTENT_TYPE_BYTES];
    size_t len;
};

/* A message with one number. */
static void put_choice(struct oc_pb_writer *w, uint32_t number, uint32_t choice, uint64_t value) {
    oc_pb_put_len(w, number, oc_pb_uint64_size(choice, value));
    oc_pb_put_uint64(w, choice, value);
}

static void encode_tail(const struct ocache_change *c, struct header_tail *ret) {
    struct oc_pb_writer w = oc_pb_writer(ret->bytes, sizeof ret->bytes);

    if (c->condition != OCACHE_ALWAYS) { /* the enum has the field numbers of Condition */
        put_choice(&w, CONDITION, c->condition, c->condition == OCACHE_IF_VERSION ? c->version : 1);
    }
    if (c->action != OCACHE_DELETE && c->ttl_s == OCACHE_TTL_NEVER) {
        put_choice(&w, EXPIRY, NEVER, 1);
    } else if (c->action != OCACHE_DELETE && c->ttl_s > 0) {
        put_choice(&w, EXPIRY, TTL_SECONDS, (uint64_t)c->ttl_s);
    }
    oc_pb_put_bytes_opt(&w, CONTENT_TYPE, content_type_of(c));
    ret->len = (size_t)(w.p - ret->bytes);
}

/* Alone, a change is its header. In a batch it is an entry, and a put has its value there. */
static void add_change(struct cl_op *op, const struct ocache_change *c) {
    bool batch = op->kind == CL_CHANGE_BATCH;
    bool with_value = batch && c->action == OCACHE_PUT;
    struct header_tail tail;

    op->refusal = op->refusal != NULL ? op->refusal : fault_of(c);
    if (op->refusal != NULL) {
        return;
    }
    op->conditional = op->conditional || c->condition != OCACHE_ALWAYS;
    encode_tail(c, &tail);
    size_t header = field_size(KEY, c->key_len) + tail.len;

    if (with_value) {
        size_t entry = field_size(HEADER, header) + field_size(CHUNK, c->value_len);

        add_field(op, ENTRY, (struct oc_span){NULL, entry});
    }
    if (batch) {
        add_field(op, with_value ? HEADER : ENTRY, (struct oc_span){NULL, header});
    }
    add_field(op, KEY, oc_span(c->key, c->key_len));
    if (oc_buf_append(&op->request, tail.bytes, tail.len) != 0) {
        op->refusal = "the request is too large";
    }
    if (with_value) {
        add_field(op, CHUNK, oc_span(c->value, c->value_len));
    }
}

static struct cl_op *op_new(struct ocache_client *client, enum cl_kind kind, const char *path,
                            const struct ocache_options *opt, struct oc_span key,
                            struct oc_span value) {
    struct cl_op *op = cl_op_new(client, kind, opt, key, OC_SPAN_EMPTY, OC_SPAN_EMPTY, value);

    if (op != NULL) {
        op->path = path;
        oc_buf_init(&op->request, REQUEST_BYTES);
    }
    return op;
}

struct cl_op *cl_change_new(struct ocache_client *client, const struct ocache_change *change,
                            bool streamed, const struct ocache_options *opt) {
    bool put = change->action == OCACHE_PUT;
    const char *path = change->action == OCACHE_DELETE    ? "/ocache.v1.Objects/Delete"
                       : change->action == OCACHE_SET_TTL ? "/ocache.v1.Objects/SetTtl"
                                                          : "/ocache.v1.Objects/Put";
    enum cl_kind kind = put ? CL_PUT : CL_CHANGE;
    struct cl_op *op = op_new(
        client, streamed ? CL_PUT_STREAM : kind, path, opt, oc_span(change->key, change->key_len),
        put && !streamed ? oc_span(change->value, change->value_len) : OC_SPAN_EMPTY);

    if (op == NULL) {
        return NULL;
    }
    op->expected_bytes = put ? change->value_len : 0;
    op->opt.force_stream = op->value.len > CL_MESSAGE_BYTES;
    op->refusal = streamed && !put ? "only a put can be streamed" : NULL;
    add_change(op, change);
    return op;
}

void cl_need_one_node(struct cl_op *op) {
    if (!op->client->cluster.on && op->client->pool_count > 1) {
        op->refusal = "this operation needs a cluster or a single address";
    }
}

static struct cl_op *batch_new(struct ocache_client *client, enum cl_kind kind, const char *path,
                               const struct ocache_options *opt, struct oc_span first_key,
                               size_t count) {
    struct cl_op *op = op_new(client, kind, path, opt, first_key, OC_SPAN_EMPTY);

    if (op == NULL) {
        return NULL;
    }
    cl_need_one_node(op);
    op->items = count >= 1 && count <= CL_BATCH_KEYS ? calloc(count, sizeof *op->items) : NULL;
    if (op->items == NULL) {
        op->refusal = "a batch needs 1 to 1000 keys, and memory for their results";
    } else {
        op->item_count = count;
    }
    return op;
}

static struct cl_op *change_batch_new(struct ocache_client *client, enum ocache_action action,
                                      const struct ocache_options *opt, struct oc_span first_key,
                                      size_t count) {
    const char *path =
        action == OCACHE_PUT ? "/ocache.v1.Objects/MultiPut" : "/ocache.v1.Objects/MultiDelete";

    return batch_new(client, CL_CHANGE_BATCH, path, opt, first_key, count);
}

static void add_batch_change(struct cl_op *op, enum ocache_action action,
                             const struct ocache_change *change) {
    if (change->action != action || action == OCACHE_SET_TTL) {
        op->refusal = "a batch is all puts or all deletions";
    }
    add_change(op, change);
}

uint64_t ocache_apply_batch_async(struct ocache_client *client, const struct ocache_change *changes,
                                  size_t count, const struct ocache_options *opt,
                                  ocache_done_fn done, void *user) {
    struct ocache_change first = count > 0 ? changes[0] : (struct ocache_change){0};
    struct cl_op *op =
        change_batch_new(client, first.action, opt, oc_span(first.key, first.key_len), count);

    for (size_t i = 0; op != NULL && i < op->item_count; i++) {
        add_batch_change(op, first.action, &changes[i]);
    }
    return cl_op_start(op, done, user);
}

uint64_t ocache_apply_packed_async(struct ocache_client *client, const struct ocache_change *common,
                                   const struct ocache_key *keys, const size_t *value_lens,
                                   size_t count, const struct ocache_options *opt,
                                   ocache_done_fn done, void *user) {
    struct cl_op *op =
        change_batch_new(client, common->action, opt,
                         count > 0 ? oc_span(keys[0].key, keys[0].key_len) : OC_SPAN_EMPTY, count);
    struct ocache_change change = *common;
    size_t used = 0;

    for (size_t i = 0; op != NULL && i < op->item_count; i++) {
        change.key = keys[i].key;
        change.key_len = keys[i].key_len;
        change.value_len = common->action == OCACHE_PUT ? value_lens[i] : 0;
        if (change.value_len > common->value_len - used) {
            op->refusal = "the values' lengths add up to more than value_len";
            break;
        }
        change.value = change.value_len > 0 ? (const uint8_t *)common->value + used : NULL;
        used += change.value_len;
        add_batch_change(op, common->action, &change);
    }
    return cl_op_start(op, done, user);
}

uint64_t ocache_get_batch_async(struct ocache_client *client, const struct ocache_key *keys,
                                size_t count, const struct ocache_options *opt, ocache_done_fn done,
                                void *user) {
    struct cl_op *op =
        batch_new(client, CL_GET_BATCH, "/ocache.v1.Objects/MultiGet", opt,
                  count > 0 ? oc_span(keys[0].key, keys[0].key_len) : OC_SPAN_EMPTY, count);

    for (size_t i = 0; op != NULL && op->refusal == NULL && i < op->item_count; i++) {
        op->refusal = key_fault(keys[i].key, keys[i].key_len);
        add_field(op, ENTRY, oc_span(keys[i].key, keys[i].key_len));
    }
    return cl_op_start(op, done, user);
}

/* ---- answers ---- */

static int parse_result(struct oc_span message, struct ocache_item *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_span text = OC_SPAN_EMPTY;
    struct oc_pb_field f;
    uint64_t version = 0;
    int32_t code = 0;
    int rv = 0;

    while (rv == 0 && (rv = oc_pb_next(&r, &f)) == 1) {
        rv = f.number == CODE      ? oc_pb_as_int32(&f, &code)
             : f.number == MESSAGE ? oc_pb_as_bytes(&f, &text)
             : f.number == VERSION ? oc_pb_as_uint64(&f, &version)
                                   : 0;
    }
    *ret = (struct ocache_item){.code = code, .version = version, .data = text.p, .len = text.len};
    return rv;
}

void cl_on_change_batch(struct cl_op *op, struct oc_span message) {
    if (cl_gather(op, message) != 0) { /* the items' texts point into this copy */
        return;
    }
    struct oc_pb_reader r = oc_pb_reader(oc_span(op->gathered, op->gathered_len));
    struct oc_pb_field f;
    int rv = 0;

    while (rv == 0 && (rv = oc_pb_next(&r, &f)) == 1) {
        if (f.number != ENTRY) {
            rv = 0;
        } else if (f.wire == OC_PB_LEN && op->items_done < op->item_count) {
            rv = parse_result(f.bytes, &op->items[op->items_done++]);
        }
    }
    if (rv != 0) {
        cl_op_malformed(op);
    }
}

void cl_on_get_batch(struct cl_op *op, struct oc_span message) {
    struct ocache_multi_piece p;

    op->answered = true;
    op->progress_ns = oc_loop_now(op->client->loop).mono_ns;
    if (cl_multi_parse(message, &p) != 0 || p.index != op->items_done ||
        p.index >= op->item_count) {
        cl_op_malformed(op);
        return;
    }
    struct ocache_item *item = &op->items[p.index];

    if (op->item_left == 0) {
        *item = (struct ocache_item){.code = p.found ? OCACHE_OK : OCACHE_NOT_FOUND,
                                     .version = p.version};
        op->item_left = p.found ? p.value_length : 0;
    } else if (!p.found || p.version != item->version) {
        cl_op_malformed(op);
        return;
    }
    if (p.len > op->item_left) {
        cl_op_malformed(op);
    } else if (cl_gather(op, oc_span(p.data, p.len)) == 0) {
        item->len += p.len;
        op->item_left -= p.len;
        op->items_done += op->item_left == 0;
    }
}
