/* The grammar is fixed and flat, so it is read in one pass without a document. Strings are decoded
 * where they lie: none gets longer. */
#include "object/http/http_batch_parse.h"

#include <stdlib.h>

#include "base/parse.h"
#include "core/codec/base64.h"
#include "core/codec/json.h"

enum member { KEY, VALUE, TTL, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH, MEMBERS };

static const char *const member_names[MEMBERS] = {"key",         "value",   "ttl",
                                                  "contentType", "ifMatch", "ifNoneMatch"};

struct batch_reader {
    uint8_t *text;
    size_t at, len;
    struct oc_error *err;
    size_t index; /* of the element */
};

/* ---- JSON ---- */

static int malformed(const struct batch_reader *r, const char *problem) {
    return oc_error_set(r->err, OC_E_INVALID, "invalid JSON at byte %zu: %s", r->at, problem);
}

/* The next byte that is not white space; -1 at the end. */
static int peek(struct batch_reader *r) {
    for (; r->at < r->len; r->at++) {
        uint8_t c = r->text[r->at];

        if (c != ' ' && c != '\n' && c != '\r' && c != '\t') {
            return c;
        }
    }
    return -1;
}

static bool take(struct batch_reader *r, char c) {
    bool found = peek(r) == c;

    r->at += found;
    return found;
}

static int take_string(struct batch_reader *r, struct oc_span *ret) {
    if (!take(r, '"')) {
        return malformed(r, "a string is expected");
    }
    size_t used = oc_json_unescape(r->text + r->at, r->len - r->at, ret);

    r->at += used;
    return used > 0 ? 0 : malformed(r, "a string has no end, a bad escape, or is not UTF-8");
}

static int take_name(struct batch_reader *r, struct oc_span *ret) {
    int rc = take_string(r, ret);

    return rc != 0 || take(r, ':') ? rc : malformed(r, "':' is expected");
}

/* ---- elements ---- */

static int invalid(struct batch_reader *r, enum member member, const char *problem) {
    return oc_error_set(r->err, OC_E_INVALID, "element %zu: \"%s\" %s", r->index,
                        member_names[member], problem);
}

static int take_text(struct batch_reader *r, enum member member, struct oc_span *ret) {
    int c = peek(r);

    return c == '"' || c < 0 || c == ']' ? take_string(r, ret)
                                         : invalid(r, member, "must be a string");
}

static int take_ttl(struct batch_reader *r, struct oc_op_meta *meta) {
    struct oc_span text = OC_SPAN_EMPTY;
    int rc = 0, first = peek(r);

    if (first == '"') {
        rc = take_string(r, &text);
        meta->never_expires = oc_span_equal(text, OC_SPAN_LIT("never"));
    } else if (first >= '1' && first <= '9') {
        text.p = r->text + r->at;
        for (; r->at < r->len && r->text[r->at] != 0 &&
               strchr("0123456789.eE", r->text[r->at]) != NULL && text.len < 32;
             r->at++) {
            text.len++;
        }
        (void)oc_parse_int64(text, &meta->ttl_s); /* or it stays 0 */
    }
    return rc != 0 || meta->ttl_s > 0 || meta->never_expires
               ? rc
               : invalid(r, TTL, "must be a positive number of seconds, or \"never\"");
}

/* An absent member has a NULL text. */
static int take_condition(struct batch_reader *r, struct oc_span match, struct oc_span none,
                          struct oc_op_meta *meta) {
    if (none.p != NULL) {
        meta->condition = OC_IF_ABSENT;
        return match.p == NULL && oc_span_equal(none, OC_SPAN_LIT("*"))
                   ? 0
                   : invalid(r, IF_NONE_MATCH, "must be \"*\", and without \"ifMatch\"");
    }
    if (match.p == NULL) {
        return 0;
    }
    bool any = oc_span_equal(match, OC_SPAN_LIT("*"));

    meta->condition = any ? OC_IF_PRESENT : OC_IF_VERSION;
    return any || oc_svc_tag_read(match, &meta->if_version)
               ? 0
               : invalid(r, IF_MATCH, "must be \"*\", or an ETag with its quotes");
}

static int take_member(struct batch_reader *r, struct oc_span texts[MEMBERS],
                       struct oc_op_meta *meta) {
    struct oc_span name = OC_SPAN_EMPTY;
    int rc = take_name(r, &name);

    for (enum member m = 0; rc == 0 && m < MEMBERS; m++) {
        if (!oc_span_equal(name, oc_span_str(member_names[m]))) {
            continue;
        }
        if (texts[m].p != NULL) {
            return malformed(r, "duplicate object key");
        }
        texts[m] = name;
        return m == TTL ? take_ttl(r, meta) : take_text(r, m, &texts[m]);
    }
    return rc != 0
               ? rc
               : oc_error_set(r->err, OC_E_INVALID, "element %zu: \"%.*s\" is unknown", r->index,
                              name.len <= 100 ? (int)name.len : 0, (const char *)name.p);
}

static int take_put(struct batch_reader *r, struct oc_op_entry *e) {
    struct oc_span texts[MEMBERS] = {0};
    int rc = 0;

    if (!take(r, '{')) {
        return peek(r) < 0
                   ? malformed(r, "an object is expected")
                   : oc_error_set(r->err, OC_E_INVALID, "element %zu must be an object", r->index);
    }
    for (bool more = peek(r) != '}'; rc == 0 && more; more = take(r, ',')) {
        rc = take_member(r, texts, &e->meta);
    }
    if (rc != 0 || !take(r, '}')) {
        return rc != 0 ? rc : malformed(r, "',' or '}' is expected");
    }
    if (texts[KEY].p == NULL || texts[VALUE].p == NULL) {
        return invalid(r, texts[KEY].p == NULL ? KEY : VALUE, "is missing");
    }
    e->key = texts[KEY];
    e->value.p = texts[VALUE].p;
    if (oc_base64_decode(r->text + (e->value.p - r->text), texts[VALUE], &e->value.len) != 0) {
        return invalid(r, VALUE, "must be base64");
    }
    e->meta.content_type = texts[CONTENT_TYPE];
    e->meta.size_hint = e->value.len;
    return take_condition(r, texts[IF_MATCH], texts[IF_NONE_MATCH], &e->meta);
}

/* ---- the list ---- */

static int wrong_shape(const struct batch_reader *r, const char *name) {
    return oc_error_set(r->err, OC_E_INVALID,
                        "the body must be {\"%s\": [...]}, with at most %u elements", name,
                        OC_OP_KEYS_MAX);
}

static int take_elements(struct batch_reader *r, bool puts, struct oc_buf *entries) {
    int rc = 0;

    for (bool more = peek(r) != ']'; rc == 0 && more; more = take(r, ','), r->index++) {
        struct oc_op_entry e = {.is_delete = !puts};

        if (r->index == OC_OP_KEYS_MAX) {
            return oc_error_set(r->err, OC_E_INVALID, "a batch has at most %u keys",
                                OC_OP_KEYS_MAX);
        }
        rc = puts ? take_put(r, &e) : take_text(r, KEY, &e.key);
        if (rc == 0 && oc_buf_append(entries, &e, sizeof e) != 0) {
            return oc_error_set(r->err, OC_E_EXHAUSTED, "out of memory");
        }
    }
    return rc != 0 || take(r, ']') ? rc : malformed(r, "',' or ']' is expected");
}

static int take_all(struct batch_reader *r, bool puts, struct oc_buf *entries) {
    const char *wanted = puts ? "objects" : "keys";
    struct oc_span name = OC_SPAN_EMPTY;

    if (!take(r, '{') || peek(r) == '}') {
        return wrong_shape(r, wanted);
    }
    int rc = take_name(r, &name);

    if (rc == 0 && !(oc_span_equal(name, oc_span_str(wanted)) && take(r, '['))) {
        return wrong_shape(r, wanted);
    }
    rc = rc != 0 ? rc : take_elements(r, puts, entries);
    if (rc == 0 && take(r, ',') && (rc = take_name(r, &name)) == 0) {
        return oc_span_equal(name, oc_span_str(wanted)) ? malformed(r, "duplicate object key")
                                                        : wrong_shape(r, wanted);
    }
    return rc != 0 || (take(r, '}') && peek(r) < 0) ? rc
                                                    : malformed(r, "'}' and the end are expected");
}

int oc_http_batch_parse(struct oc_buf *text, bool puts, struct oc_op_entry **ret, size_t *ret_count,
                        struct oc_error *err) {
    struct batch_reader r = {.text = text->data, .len = text->len, .err = err};
    struct oc_buf entries;

    oc_buf_init(&entries, OC_OP_KEYS_MAX * sizeof **ret);
    int rc = take_all(&r, puts, &entries);

    if (rc != 0) {
        oc_buf_done(&entries);
        return rc;
    }
    *ret = (struct oc_op_entry *)(void *)entries.data;
    *ret_count = r.index;
    return 0;
}
