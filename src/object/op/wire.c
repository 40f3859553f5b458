/* A message that occurs twice is merged, and the last field of a oneof wins, as in any protobuf
 * parser. A condition that this release does not know is refused, never ignored. */
#include "object/op/wire.h"

#include <assert.h>

enum { KEY = 1, CONDITION, EXPIRY, CONTENT_TYPE };
enum { ABSENT = 1, PRESENT, VERSION };
enum { TTL_SECONDS = 1, AT_SECONDS, NEVER };

static_assert((int)OC_IF_ABSENT == ABSENT && (int)OC_IF_VERSION == VERSION,
              "a condition is its field number");

static int invalid(const char **ret_text, const char *text) {
    *ret_text = text;
    return OC_E_INVALID;
}

static int take_condition(const struct oc_pb_field *f, struct oc_op_meta *meta,
                          const char **ret_text) {
    if (f->number > VERSION) {
        return invalid(ret_text, "unknown kind of condition");
    }
    if (f->wire != OC_PB_VARINT) {
        return OC_E_INVALID;
    }
    if (f->number != VERSION && f->value == 0) {
        return invalid(ret_text, "a condition's `absent` or `present` must be true");
    }
    meta->condition = (enum oc_op_if)f->number;
    meta->if_version = f->number == VERSION ? f->value : 0;
    return 0;
}

static int take_expiry(const struct oc_pb_field *f, struct oc_op_meta *meta,
                       const char **ret_text) {
    if (f->number > NEVER) {
        return invalid(ret_text, "unknown kind of expiry");
    }
    if (f->wire != OC_PB_VARINT) {
        return OC_E_INVALID;
    }
    if (f->number != NEVER && (int64_t)f->value <= 0) {
        return invalid(ret_text, "`ttl_seconds` and `at_seconds` must be positive");
    }
    meta->ttl_s = f->number == TTL_SECONDS ? (int64_t)f->value : 0;
    meta->ttl_ms = 0;
    meta->default_expiry = false;
    meta->expires_at_ms = 0;
    if (f->number == AT_SECONDS) {
        meta->expires_at_ms = f->value < UINT32_MAX ? f->value * 1000 : OC_EXPIRY_MAX_MS;
    }
    meta->never_expires = f->number == NEVER && f->value != 0;
    return 0;
}

/* A field that does not fit the kind of expiry before it has no effect. */
static void refine_expiry(const struct oc_pb_field *f, struct oc_op_meta *meta) {
    if (f->wire != OC_PB_VARINT || meta->never_expires) {
        return;
    }
    if (f->number == OC_WIRE_TTL_MS && meta->ttl_s > 0) {
        meta->ttl_ms = f->value;
        meta->ttl_s = oc_op_ttl_seconds(meta);
    } else if (f->number == OC_WIRE_EXPIRY_DETAIL && meta->ttl_s == 0) {
        meta->expires_at_ms = oc_expiry_ms(oc_expiry_seconds(meta->expires_at_ms), f->value);
        meta->default_expiry = f->value == OC_EXPIRY_DEFAULT;
    }
}

static int merge_oneof(const struct oc_pb_field *outer, struct oc_op_meta *meta,
                       const char **ret_text) {
    struct oc_span message = OC_SPAN_EMPTY;
    int rc = oc_pb_as_bytes(outer, &message);
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;

    while (rc == 0 && (rc = oc_pb_next(&r, &f)) == 1) {
        rc = (outer->number == CONDITION ? take_condition : take_expiry)(&f, meta, ret_text);
    }
    return rc;
}

static int merge_header(struct oc_span message, struct oc_op_entry *e, const char **ret_text) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int rc = 0;

    while (rc == 0 && (rc = oc_pb_next(&r, &f)) == 1) {
        if (f.number == KEY) {
            rc = oc_pb_as_string(&f, &e->key);
        } else if (f.number == CONDITION || f.number == EXPIRY) {
            rc = merge_oneof(&f, &e->meta, ret_text);
        } else if (f.number == OC_WIRE_EXPIRY_DETAIL || f.number == OC_WIRE_TTL_MS) {
            refine_expiry(&f, &e->meta);
            rc = 0;
        } else {
            rc = f.number == CONTENT_TYPE ? oc_pb_as_string(&f, &e->meta.content_type) : 0;
        }
    }
    return rc;
}

int oc_wire_decode_header(struct oc_span message, struct oc_op_entry *ret, const char **ret_text) {
    *ret = (struct oc_op_entry){0};
    *ret_text = NULL;
    return merge_header(message, ret, ret_text);
}

int oc_wire_decode_put(struct oc_span message, struct oc_op_entry *ret, const char **ret_text) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int rc = 0;

    *ret = (struct oc_op_entry){0};
    *ret_text = NULL;
    while (rc == 0 && (rc = oc_pb_next(&r, &f)) == 1) {
        if (f.number == OC_WIRE_PUT_HEADER) {
            rc = f.wire == OC_PB_LEN ? merge_header(f.bytes, ret, ret_text) : OC_E_INVALID;
        } else {
            rc = f.number == OC_WIRE_PUT_CHUNK ? oc_pb_as_bytes(&f, &ret->value) : 0;
        }
    }
    return rc;
}

int oc_wire_decode_version(struct oc_span message, uint64_t *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int rc = 0;

    *ret = 0;
    while (rc == 0 && (rc = oc_pb_next(&r, &f)) == 1) {
        rc = f.number == OC_WIRE_VERSION ? oc_pb_as_uint64(&f, ret) : 0;
    }
    return rc;
}

static void put_oneof(struct oc_pb_writer *w, uint32_t outer, uint32_t number, uint64_t value) {
    oc_pb_put_len(w, outer, oc_pb_uint64_size(number, value));
    oc_pb_put_uint64(w, number, value);
}

void oc_wire_put_meta(struct oc_pb_writer *w, const struct oc_op_meta *meta) {
    if (meta->condition != OC_IF_ALWAYS) {
        put_oneof(w, CONDITION, meta->condition,
                  meta->condition == OC_IF_VERSION ? meta->if_version : 1);
    }
    if (meta->never_expires) {
        put_oneof(w, EXPIRY, NEVER, 1);
    } else if (meta->expires_at_ms != 0) {
        put_oneof(w, EXPIRY, AT_SECONDS, oc_expiry_seconds(meta->expires_at_ms));
        oc_pb_put_int64_opt(w, OC_WIRE_EXPIRY_DETAIL, oc_op_expiry_detail(meta));
    } else if (meta->ttl_ms != 0) {
        put_oneof(w, EXPIRY, TTL_SECONDS, (uint64_t)oc_op_ttl_seconds(meta));
        oc_pb_put_uint64(w, OC_WIRE_TTL_MS, meta->ttl_ms);
    } else if (meta->ttl_s > 0) {
        put_oneof(w, EXPIRY, TTL_SECONDS, (uint64_t)meta->ttl_s);
    } else if (meta->default_expiry) {
        oc_pb_put_uint64(w, OC_WIRE_EXPIRY_DETAIL, OC_EXPIRY_DEFAULT);
    }
}
