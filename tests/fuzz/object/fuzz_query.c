/* Everything that is read of a request's target and fields: query, key, media types, ranges. Lines
 * of the input are, in turn, the query, the key, Range, If-Range, If-None-Match and Accept. */
#include <stdlib.h>

#include "base/check.h"
#include "core/codec/pb.h"
#include "core/codec/http_query.h"
#include "core/codec/stored_type.h"
#include "object/op/want.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static void check_query(struct oc_span query) {
    struct oc_http_param p[] = {
        {"start_key", "startKey", OC_HTTP_STRING, false, 0, OC_SPAN_EMPTY},
        {"limit", "limit", OC_HTTP_INT32, false, 0, OC_SPAN_EMPTY},
        {"start", "start", OC_HTTP_INT64, false, 0, OC_SPAN_EMPTY},
    };
    uint8_t *room = malloc(query.len);
    struct oc_error err = {0};

    OC_CHECK(room != NULL || query.len == 0);
    int r = oc_http_query_read(query, p, OC_ARRAY_LEN(p), room, &err);
    OC_CHECK(r == 0 || (r == OC_E_INVALID && err.msg[0] != '\0'));
    if (r == 0) {
        OC_CHECK(oc_utf8_valid(p[0].text) && p[0].text.len <= query.len);
        OC_CHECK(p[1].number >= INT32_MIN && p[1].number <= INT32_MAX);
    }
    free(room);
    for (struct oc_span name; oc_http_query_unknown(&query, p, OC_ARRAY_LEN(p), &name);) {
        OC_CHECK(name.len >= (oc_http_names_expiry(name) ? 3u : 1u));
    }
}

static void check_encoding(struct oc_span type, struct oc_span encoding) {
    uint8_t room[OC_STORED_TYPE_MAX];
    struct oc_span stored;

    if (oc_stored_type_join((struct oc_representation){type, encoding}, room, &stored) &&
        oc_http_type_valid(type)) {
        struct oc_representation back = oc_stored_type_split(stored);

        OC_CHECK(oc_http_type_valid(stored) && oc_span_equal(back.encoding, encoding));
        OC_CHECK(oc_span_equal(
            back.type.len > 0 ? back.type : OC_SPAN_LIT("application/octet-stream"), type));
    }
}

static void check_type(struct oc_span field) {
    check_encoding(field, OC_SPAN_EMPTY);
    check_encoding(field, OC_SPAN_LIT("gzip"));
    check_encoding(OC_SPAN_LIT("a/b"), field);
    for (size_t i = 0; oc_http_type_valid(field) && i < field.len; i++) {
        OC_CHECK(field.p[i] >= ' ' && field.p[i] < 0x7f && memchr(field.p, '/', field.len) != NULL);
    }
}

static void check_key(struct oc_span segment) {
    uint8_t *room = malloc(segment.len);
    struct oc_span key;
    struct oc_error err = {0};

    OC_CHECK(room != NULL || segment.len == 0);
    int r = oc_http_key(segment, room, &key, &err);
    OC_CHECK(r == 0 ? key.len <= segment.len && oc_utf8_valid(key) : r == OC_E_INVALID);
    free(room);
}

static void check_want(struct oc_span range, struct oc_span if_range, struct oc_span none) {
    static const uint64_t lengths[] = {0, 1, 2, 1000, UINT64_C(1) << 40, UINT64_MAX};
    struct oc_svc_want want = {.kind = OC_SVC_WANT_WHOLE};

    struct oc_svc_want conditional = want;
    oc_svc_want_preconditions(&conditional, none, range, 1800000000);
    OC_CHECK(oc_svc_want_holds(&conditional, 7) || none.len > 0 || conditional.if_unmodified);
    oc_svc_want_fields(&want, range, if_range, none);
    for (size_t i = 0; i < OC_ARRAY_LEN(lengths); i++) {
        uint64_t begin, end, len = lengths[i];
        int status = oc_svc_want_plan(&want, 7, len, &begin, &end);

        OC_CHECK(begin <= end && end <= len);
        OC_CHECK(status == 200   ? begin == 0 && end == len
                 : status == 206 ? begin < end
                                 : (status == 304 || status == 416) && end == 0);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_span lines[6] = {OC_SPAN_EMPTY};

    for (unsigned i = 0; i < 6 && size > 0; i++) {
        const uint8_t *end = memchr(data, '\n', size);
        size_t n = end == NULL ? size : (size_t)(end - data);

        lines[i] = oc_span(data, n);
        data += end == NULL ? n : n + 1;
        size -= end == NULL ? n : n + 1;
    }
    check_query(lines[0]);
    check_key(lines[1]);
    check_type(lines[1]);
    check_want(lines[2], lines[3], lines[4]);
    (void)oc_http_accepts(lines[5], "application/json"); /* either is right */
    (void)oc_http_is_type(lines[5], "application/json");
    return 0;
}
