/* Jansson copies every string, and none is longer than it was in the text. So the text's buffer has
 * room for the results, and the document is freed at once. */
#include "object/http/http_batch_parse.h"

#include <jansson.h>
#include <stdlib.h>

#include "core/codec/base64.h"

#define MEMBERS 6u /* of a put */

struct reader {
    uint8_t *next; /* where the next string goes */
    struct oc_error *err;
    size_t index;
};

/* Jansson takes about 100 bytes for an element, however short its text is. */
static bool has_too_many_elements(struct oc_span text) {
    size_t count = 0;
    bool in_string = false;

    for (size_t i = 0; i < text.len; i++) {
        uint8_t c = text.p[i];

        i += c == '\\';
        in_string ^= c == '"';
        count += !in_string && (c == ',' || c == '[' || c == '{');
    }
    return count > (size_t)(MEMBERS + 2) * OC_OP_KEYS_MAX;
}

static struct oc_span span_of(const json_t *string) {
    return oc_span(json_string_value(string), json_string_length(string));
}

static int invalid(const struct reader *r, const char *name, const char *problem) {
    return oc_error_set(r->err, OC_E_INVALID, "element %zu: \"%.40s\" %s", r->index, name, problem);
}

static int take_text(struct reader *r, const char *name, const json_t *j, struct oc_span *ret) {
    if (!json_is_string(j)) {
        return invalid(r, name, "must be a string");
    }
    size_t len = json_string_length(j);

    *ret = oc_span(memcpy(r->next, json_string_value(j), len), len);
    r->next += len;
    return 0;
}

static int take_value(struct reader *r, const json_t *j, struct oc_span *ret) {
    uint8_t *at = r->next;
    int rc = take_text(r, "value", j, ret);

    if (rc == 0 && oc_base64_decode(at, *ret, &ret->len) != 0) {
        return invalid(r, "value", "must be base64");
    }
    return rc;
}

static int take_ttl(const struct reader *r, const json_t *j, struct oc_op_meta *meta) {
    meta->ttl_s = json_integer_value(j);
    meta->never_expires = oc_span_equal(span_of(j), OC_SPAN_LIT("never"));
    return meta->ttl_s > 0 || meta->never_expires
               ? 0
               : invalid(r, "ttl", "must be a positive number of seconds, or \"never\"");
}

static int take_condition(const struct reader *r, const json_t *match, const json_t *none,
                          struct oc_op_meta *meta) {
    if (none != NULL) {
        meta->condition = OC_IF_ABSENT;
        return match == NULL && oc_span_equal(span_of(none), OC_SPAN_LIT("*"))
                   ? 0
                   : invalid(r, "ifNoneMatch", "must be \"*\", and without \"ifMatch\"");
    }
    if (match == NULL) {
        return 0;
    }
    bool any = oc_span_equal(span_of(match), OC_SPAN_LIT("*"));

    meta->condition = any ? OC_IF_PRESENT : OC_IF_VERSION;
    return any || oc_svc_tag_read(span_of(match), &meta->if_version)
               ? 0
               : invalid(r, "ifMatch", "must be \"*\", or an ETag with its quotes");
}

static int take_put(struct reader *r, json_t *object, struct oc_op_entry *e) {
    json_t *key, *value, *ttl = NULL, *type = NULL, *match = NULL, *none = NULL;
    json_error_t error;

    if (json_unpack_ex(object, &error, JSON_STRICT, "{s:o,s:o,s?o,s?o,s?o,s?o}", "key", &key,
                       "value", &value, "ttl", &ttl, "contentType", &type, "ifMatch", &match,
                       "ifNoneMatch", &none) != 0) {
        return oc_error_set(r->err, OC_E_INVALID, "element %zu: %s", r->index, error.text);
    }
    int rc = take_text(r, "key", key, &e->key);

    rc = rc != 0 ? rc : take_value(r, value, &e->value);
    rc = rc != 0 || ttl == NULL ? rc : take_ttl(r, ttl, &e->meta);
    rc = rc != 0 || type == NULL ? rc : take_text(r, "contentType", type, &e->meta.content_type);
    e->meta.size_hint = e->value.len;
    return rc != 0 ? rc : take_condition(r, match, none, &e->meta);
}

static int too_many(struct oc_error *err) {
    return oc_error_set(err, OC_E_INVALID, "a batch has at most %u keys", OC_OP_KEYS_MAX);
}

static int take_all(struct reader *r, const json_t *root, bool puts, struct oc_op_entry **ret,
                    size_t *ret_count) {
    const char *name = puts ? "objects" : "keys";
    const json_t *list = json_object_get(root, name);
    size_t count = json_array_size(list);
    int rc = 0;

    if (!json_is_array(list) || json_object_size(root) != 1) {
        return oc_error_set(r->err, OC_E_INVALID, "the body must be {\"%s\": [...]}", name);
    }
    if (count > OC_OP_KEYS_MAX) {
        return too_many(r->err);
    }
    struct oc_op_entry *entries = calloc(count + 1, sizeof *entries);

    if (entries == NULL) {
        return oc_error_set(r->err, OC_E_EXHAUSTED, "out of memory");
    }
    for (; rc == 0 && r->index < count; r->index++) {
        json_t *element = json_array_get(list, r->index);
        struct oc_op_entry *e = &entries[r->index];

        e->is_delete = !puts;
        rc = puts ? take_put(r, element, e) : take_text(r, "key", element, &e->key);
    }
    if (rc != 0) {
        free(entries);
        return rc;
    }
    *ret = entries;
    *ret_count = count;
    return 0;
}

int oc_http_batch_parse(struct oc_buf *text, bool puts, struct oc_op_entry **ret, size_t *ret_count,
                        struct oc_error *err) {
    json_error_t error;

    if (has_too_many_elements(oc_buf_span(text))) {
        return too_many(err);
    }
    json_t *root = json_loadb(text->len > 0 ? (const char *)text->data : "", text->len,
                              JSON_REJECT_DUPLICATES | JSON_ALLOW_NUL, &error);

    if (root == NULL) {
        return oc_error_set(err, OC_E_INVALID, "invalid JSON at byte %d: %s", error.position,
                            error.text);
    }
    int rc = take_all(&(struct reader){.next = text->data, .err = err}, root, puts, ret, ret_count);

    json_decref(root);
    return rc;
}
