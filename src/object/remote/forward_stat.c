/* Stat of another node's key. A Go node does not have the method, but a list with values tells the
 * length: the key itself is the first one that has it as a prefix. Version and expiry stay 0. */
#include "object/op/wire.h"
#include "object/remote/fan.h"

/* A key, and a value of up to 1 MiB. */
#define ENTRY_MESSAGE_MAX ((uint64_t)4 << 20)

/* StatResponse, ListWithValuesResponse, KeyValue */
enum { STAT_VALUE_LENGTH = 1, STAT_VERSION, STAT_EXPIRES, STAT_TYPE };
enum { ENTRIES = 1 };
enum { KEY = 1, VALUE, VALUE_LENGTH };

static const struct oc_fan_kind list_kind = {.path = "/cache.CacheService/ListLocalWithValues",
                                             .max_message_bytes = ENTRY_MESSAGE_MAX,
                                             .unary = true};

/* The last field of this number; all zero if there is none. False: the message is malformed. */
static bool find_field(struct oc_span message, uint32_t number, enum oc_pb_wire wire,
                       struct oc_pb_field *ret) {
    struct oc_pb_reader r = oc_pb_reader(message);
    struct oc_pb_field f;
    int more;

    *ret = (struct oc_pb_field){0};
    while ((more = oc_pb_next(&r, &f)) == 1) {
        if (f.number == number && f.wire == wire) {
            *ret = f;
        }
    }
    return more == 0;
}

static struct oc_span key_of(const struct oc_fan *fan) {
    struct oc_pb_field key;

    OC_CHECK(find_field(oc_buf_span(&fan->request), KEY, OC_PB_LEN, &key));
    return key.bytes;
}

static void answer(struct oc_fan *fan, const struct oc_op_value *value) {
    oc_op_found(fan->caller, value);
    oc_fan_end(fan, 0, OC_SPAN_EMPTY);
}

static void answer_from_stat(struct oc_fan *fan, struct oc_span message) {
    struct oc_pb_field length, version, expires, detail, type;

    if (find_field(message, STAT_VALUE_LENGTH, OC_PB_VARINT, &length) &&
        find_field(message, STAT_VERSION, OC_PB_VARINT, &version) &&
        find_field(message, STAT_EXPIRES, OC_PB_VARINT, &expires) &&
        find_field(message, OC_WIRE_EXPIRY_DETAIL, OC_PB_VARINT, &detail) &&
        find_field(message, STAT_TYPE, OC_PB_LEN, &type)) {
        answer(fan, &(struct oc_op_value){.version = version.value,
                                          .len = length.value,
                                          .content_type = type.bytes,
                                          .expires_at_ms =
                                              oc_expiry_ms((uint32_t)expires.value, detail.value),
                                          .default_expiry = detail.value == OC_EXPIRY_DEFAULT});
    } else {
        oc_fan_end(fan, OC_E_INTERNAL, oc_span_str(oc_fan_malformed));
    }
}

static void not_found(struct oc_fan *fan) {
    oc_fan_end(fan, OC_E_NOT_FOUND, OC_SPAN_LIT("key not found"));
}

static void answer_from_page(struct oc_fan *fan, struct oc_span page) {
    struct oc_pb_field entry, key, length;

    if (!find_field(page, ENTRIES, OC_PB_LEN, &entry) ||
        !find_field(entry.bytes, KEY, OC_PB_LEN, &key) ||
        !find_field(entry.bytes, VALUE_LENGTH, OC_PB_VARINT, &length)) {
        oc_fan_end(fan, OC_E_INTERNAL, oc_span_str(oc_fan_malformed));
    } else if (!oc_span_equal(key.bytes, key_of(fan))) {
        not_found(fan);
    } else {
        answer(fan, &(struct oc_op_value){.len = length.value});
    }
}

static void progress(struct oc_fan *fan) {
    struct oc_fan_leg *leg = &fan->legs[0];

    if (!leg->ended) {
        return;
    }
    if (leg->code == OC_E_UNIMPLEMENTED && leg->kind != &list_kind) {
        struct oc_cache_list_request m = {.prefix = key_of(fan), .limit = 1};

        if (oc_fan_list_request(&leg->request, &m) != 0) {
            oc_fan_end(fan, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        } else {
            oc_fan_again(leg, &list_kind);
        }
    } else if (leg->code == OC_E_NOT_FOUND) {
        not_found(fan);
    } else if (leg->code != 0) {
        oc_fan_fail(leg);
    } else if (leg->kind == &list_kind) {
        answer_from_page(fan, oc_fan_message(leg));
    } else {
        answer_from_stat(fan, oc_fan_message(leg));
    }
}

static const struct oc_fan_kind stat_kind = {.path = "/ocache.v1.Objects/Stat",
                                             .max_message_bytes = 4096,
                                             .at_once = 1,
                                             .unary = true,
                                             .progress = progress};

void oc_forward_stat(struct oc_op *caller, struct oc_span key, bool watch) {
    struct oc_fan *fan = oc_fan_new(caller, &stat_kind, key.len);

    if (fan == NULL) {
        return;
    }
    if (oc_fan_key_request(&fan->request, key) != 0) {
        oc_fan_end(fan, OC_E_EXHAUSTED, oc_span_str(oc_forward_no_room));
        return;
    }
    if (watch) {
        fan->metadata[0] = (struct oc_metadata){OC_OP_WATCH_HEADER, OC_SPAN_LIT("1")};
    }
    (void)oc_fan_add(fan, oc_fan_owner(fan, key));
    oc_fan_run(fan);
}
