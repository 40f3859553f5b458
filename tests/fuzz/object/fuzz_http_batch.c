/* The JSON of /v1/batch: what is accepted lies inside the text's buffer, and Jansson agrees on what
 * is JSON and on the keys. */
#include <jansson.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "object/http/http_batch_parse.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size);

static bool is_inside(struct oc_span part, const struct oc_buf *text) {
    return part.len == 0 || (part.p >= text->data && part.p + part.len <= text->data + text->len);
}

static void check(const uint8_t *data, size_t size, bool puts) {
    struct oc_op_entry *entries = NULL;
    struct oc_error err = {0};
    struct oc_buf text;
    size_t count = 0;

    oc_buf_init(&text, size + 1);
    OC_CHECK(size == 0 || oc_buf_append(&text, data, size) == 0);
    int rc = oc_http_batch_parse(&text, puts, &entries, &count, &err);

    OC_CHECK(rc == 0 ? count <= OC_OP_KEYS_MAX : rc == OC_E_INVALID && err.msg[0] != '\0');
    json_t *root =
        json_loadb((const char *)data, size, JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL, NULL);
    const json_t *list = json_object_get(root, puts ? "objects" : "keys");
    bool has_zero =
        size > 0 && memchr(data, 0, size) != NULL; /* Jansson skips one after a number */

    OC_CHECK(rc == 0 ? json_is_array(list) && json_array_size(list) == count
                     : root == NULL || has_zero || strncmp(err.msg, "invalid JSON", 12) != 0);
    for (size_t i = 0; i < count; i++) {
        const struct oc_op_entry *e = &entries[i];
        const json_t *element = json_array_get(list, i);
        const json_t *key = puts ? json_object_get(element, "key") : element;

        OC_CHECK(oc_span_equal(e->key, oc_span(json_string_value(key), json_string_length(key))));
        OC_CHECK(e->meta.ttl_s == json_integer_value(json_object_get(element, "ttl")));
        OC_CHECK(is_inside(e->key, &text) && is_inside(e->value, &text) &&
                 is_inside(e->meta.content_type, &text));
        OC_CHECK(e->is_delete != puts && e->meta.ttl_s >= 0);
    }
    json_decref(root);
    free(entries);
    oc_buf_done(&text);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    check(data, size, false);
    check(data, size, true);
    return 0;
}
