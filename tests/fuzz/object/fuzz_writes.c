/* The write requests of ocache.v1.Objects: what is accepted points into the message, and its
 * condition and expiry are the same after forwarding. */
#include "base/check.h"
#include "object/op/wire.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static bool is_inside(struct oc_span part, struct oc_span whole) {
    return part.len == 0 || (part.p >= whole.p && part.p + part.len <= whole.p + whole.len);
}

static void check(const struct oc_op_entry *e, struct oc_span message) {
    uint8_t bytes[OC_WIRE_META_MAX];
    struct oc_pb_writer w = oc_pb_writer(bytes, sizeof bytes);
    struct oc_op_entry again;
    const char *text;

    OC_CHECK(is_inside(e->key, message) && is_inside(e->value, message) && oc_utf8_valid(e->key));
    OC_CHECK(e->meta.stamp == 0 && e->meta.condition <= OC_IF_VERSION);
    oc_wire_put_meta(&w, &e->meta);
    OC_CHECK(!w.overflow);
    OC_CHECK(oc_wire_decode_header(oc_span(bytes, (size_t)(w.p - bytes)), &again, &text) == 0);
    OC_CHECK(again.meta.condition == e->meta.condition &&
             again.meta.if_version == e->meta.if_version && again.meta.ttl_s == e->meta.ttl_s &&
             again.meta.expires_at_ms == e->meta.expires_at_ms &&
             again.meta.ttl_ms == e->meta.ttl_ms &&
             again.meta.default_expiry == e->meta.default_expiry &&
             again.meta.never_expires == e->meta.never_expires);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span message = oc_span(data, size);
    struct oc_op_entry e;
    const char *text;
    uint64_t version;

    if (oc_wire_decode_header(message, &e, &text) == 0) {
        check(&e, message);
    }
    if (oc_wire_decode_put(message, &e, &text) == 0) {
        check(&e, message);
    }
    (void)oc_wire_decode_version(message, &version); /* it must only stay inside the message */
    return 0;
}
