/* The reader of a put's JSON: the same results however the bytes are cut, and what jansson says of
 * the same input. The first byte chooses the cut. */
#include <jansson.h>
#include <stdlib.h>

#include "base/check.h"
#include "core/codec/base64.h"
#include "object/http/http_json.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

struct result {
    int code;
    size_t len;
    uint8_t value[1 << 16];
};

static int take(void *user, struct oc_span piece) {
    struct result *r = user;

    OC_CHECK(piece.len > 0 && piece.len <= sizeof r->value - r->len);
    memcpy(r->value + r->len, piece.p, piece.len);
    r->len += piece.len;
    return 0;
}

static void read_all(struct oc_http_json *j, struct result *r, struct oc_span in, size_t part) {
    r->len = 0;
    r->code = 0;
    oc_http_json_init(j, take, r);
    while (in.len > 0 && r->code == 0) {
        size_t n = part == 0 || part > in.len ? in.len : part;
        uint8_t *exact = malloc(n); /* the sanitizer sees an overread */

        OC_CHECK(exact != NULL);
        memcpy(exact, in.p, n);
        r->code = oc_http_json_feed(j, oc_span(exact, n));
        free(exact);
        in = oc_span(in.p + n, in.len - n);
    }
    if (r->code == 0) {
        r->code = oc_http_json_end(j);
    }
    OC_CHECK(r->code == 0 || (r->code == OC_E_INVALID && j->err.msg[0] != '\0'));
}

/* What only the meaning of the known fields forbids, or only jansson. */
static bool says(const struct oc_http_json *j, const char *text) {
    return strstr(j->err.msg, text) != NULL;
}

static void check_data(const struct result *r, const json_t *data) {
    static uint8_t text[1 << 16], value[1 << 16];
    const char *s = json_string_value(data);
    size_t len = json_string_length(data), n = 0, got;

    for (size_t i = 0; i < len; i++) {
        if (s[i] != '\r' && s[i] != '\n') {
            text[n++] = (uint8_t)s[i];
        }
    }
    /* Ours lets stray bits pass behind the last byte. */
    if (oc_base64_decode(value, oc_span(text, n), &got) == 0) {
        OC_CHECK(r->code == 0 && got == r->len && memcmp(value, r->value, got) == 0);
    }
}

/* Of two of a name jansson takes the last one, and ours complains of the first that is wrong. */
static bool names_differ(struct oc_span in) {
    json_error_t error;
    json_t *root = json_loadb((const char *)in.p, in.len,
                              JSON_DISABLE_EOF_CHECK | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL |
                                  JSON_REJECT_DUPLICATES,
                              &error);

    json_decref(root);
    return root != NULL;
}

static void check_jansson(const struct oc_http_json *j, const struct result *r, struct oc_span in) {
    json_error_t error;

    /* It skips a zero byte between tokens, where JSON has none. */
    if (in.len > 0 && memchr(in.p, 0, in.len) != NULL) {
        return;
    }
    json_t *root =
        json_loadb((const char *)in.p, in.len,
                   JSON_DISABLE_EOF_CHECK | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL, &error);

    if (root == NULL) {
        enum json_error_code code = json_error_code(&error);
        bool blank = true;

        for (size_t i = 0; i < in.len; i++) {
            blank = blank && memchr(" \t\r\n", in.p[i], 4) != NULL;
        }
        if (!blank && code != json_error_numeric_overflow && code != json_error_stack_overflow &&
            code != json_error_null_byte_in_key) {
            OC_CHECK(r->code != 0);
        }
        return;
    }
    if (r->code == 0) {
        OC_CHECK(json_is_object(root));
    } else if (json_is_object(root)) {
        OC_CHECK(says(j, "duplicate field") || says(j, "invalid value for") ||
                 (says(j, "unknown fields") && !json_is_string(json_object_get(root, "data"))));
    }
    if (json_is_object(root) && json_is_string(json_object_get(root, "data")) &&
        (r->code == 0 || (says(j, "bytes field") && names_differ(in)))) {
        check_data(r, json_object_get(root, "data"));
    }
    json_decref(root);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_http_json whole, cut;
    static struct result a, b;

    if (size < 1 || size > 60000) {
        return 0;
    }
    struct oc_span in = oc_span(data + 1, size - 1);
    read_all(&whole, &a, in, 0);
    read_all(&cut, &b, in, 1 + data[0] % 16u);
    OC_CHECK(a.code == b.code);
    OC_CHECK(strcmp(whole.err.msg, cut.err.msg) == 0);
    if (a.code == 0) {
        OC_CHECK(a.len == b.len && memcmp(a.value, b.value, a.len) == 0);
        OC_CHECK(whole.ttl_seconds == cut.ttl_seconds && whole.data_len == a.len);
    }
    check_jansson(&whole, &a, in);
    return 0;
}
