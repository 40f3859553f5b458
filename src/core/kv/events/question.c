/* A JSON reader (RFC 8259) that keeps only what a question needs. Of a repeated member, the last
 * counts. A hash is shorter than its text, so writing it never overtakes the reading. */
#include "core/kv/events/question.h"

#include "base/check.h"
#include "base/text.h"
#include "core/kv/block/epochs.h"

#define DEPTH_MAX 2048u
#define NOT_JSON  "send JSON such as {\"namespace\": NAME, \"hashes\": [HEX, ...]}"

struct question_reader {
    const uint8_t *at, *end;
    /* The last string. Only ASCII matters, so an escape beyond it becomes 0xff. */
    size_t len;
    uint8_t text[2 * OC_KV_HASH_MAX + 1]; /* a longer one is cut */
};

static int hex_value(uint8_t c) {
    if (c >= '0' && c <= '9') {
        return c - '0';
    }
    if (c >= 'a' && c <= 'f') {
        return c - 'a' + 10;
    }
    if (c >= 'A' && c <= 'F') {
        return c - 'A' + 10;
    }
    return -1;
}

/* The next byte that is not blank, or 0. */
static uint8_t peek(struct question_reader *r) {
    while (r->at < r->end &&
           (*r->at == ' ' || *r->at == '\n' || *r->at == '\r' || *r->at == '\t')) {
        r->at++;
    }
    return r->at < r->end ? *r->at : 0;
}

static bool take(struct question_reader *r, uint8_t c) {
    bool found = peek(r) == c;

    if (found) {
        r->at++;
    }
    return found;
}

/* Takes the start of an array or an object, and returns the byte that will close it. Or 0. */
static uint8_t take_opener(struct question_reader *r) {
    if (take(r, '[')) {
        return ']';
    }
    if (take(r, '{')) {
        return '}';
    }
    return 0;
}

/* Takes the very next byte if it is one of these. */
static bool take_any(struct question_reader *r, const char *set) {
    bool found = r->at < r->end && *r->at != 0 && strchr(set, *r->at) != NULL;

    if (found) {
        r->at++;
    }
    return found;
}

/* After a backslash. Negative if it is malformed. */
static int read_escape(struct question_reader *r) {
    int value = 0;

    if (!take_any(r, "u")) {
        return take_any(r, "\"\\/bfnrt") ? 0xff : -1;
    }
    for (unsigned i = 0; i < 4; i++) {
        int digit = r->at < r->end ? hex_value(*r->at++) : -1;

        if (digit < 0) {
            return -1;
        }
        value = value << 4 | digit;
    }
    return value < 0x80 ? value : 0xff;
}

static bool read_string(struct question_reader *r) {
    if (!take(r, '"')) {
        return false;
    }
    for (r->len = 0; r->at < r->end && *r->at >= ' ';) {
        int c = *r->at++;

        if (c == '"') {
            return true;
        }
        if (c == '\\' && (c = read_escape(r)) < 0) {
            return false;
        }
        if (r->len < sizeof r->text) {
            r->text[r->len++] = (uint8_t)c;
        }
    }
    return false;
}

static bool skip_digits(struct question_reader *r) {
    const uint8_t *start = r->at;

    while (r->at < r->end && *r->at >= '0' && *r->at <= '9') {
        r->at++;
    }
    return r->at > start;
}

static bool skip_scalar(struct question_reader *r) {
    static const char *const words[] = {"true", "false", "null"};

    if (peek(r) == '"') {
        return read_string(r);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(words) && peek(r) > '9'; i++) {
        if (oc_span_starts_with(oc_span(r->at, (size_t)(r->end - r->at)), oc_span_str(words[i]))) {
            r->at += strlen(words[i]);
            return true;
        }
    }
    (void)take_any(r, "-"); /* it is optional */
    if (!(take_any(r, "0") || skip_digits(r)) || (take_any(r, ".") && !skip_digits(r))) {
        return false;
    }
    if (!take_any(r, "eE")) {
        return true;
    }
    (void)take_any(r, "+-"); /* it is optional */
    return skip_digits(r);
}

static bool skip_value(struct question_reader *r) {
    uint8_t closers[DEPTH_MAX];
    size_t depth = 0;

    for (;;) {
        if (depth > 0 && closers[depth - 1] == '}' && !(read_string(r) && take(r, ':'))) {
            return false;
        }
        uint8_t closer = take_opener(r);
        if (closer != 0 && depth < DEPTH_MAX && !take(r, closer)) {
            closers[depth++] = closer;
            continue;
        }
        if (closer != 0 ? depth == DEPTH_MAX : !skip_scalar(r)) {
            return false;
        }
        while (depth > 0 && take(r, closers[depth - 1])) {
            depth--;
        }
        if (depth == 0 || !take(r, ',')) {
            return depth == 0;
        }
    }
}

/* After the opening bracket. Returns as oc_kv_prefix_parse. */
static const char *read_hashes(struct question_reader *r, uint8_t *out, struct oc_kv_prefix *ret) {
    static const char not_hex[] = "each hash must be a string of 1 to 255 bytes in hex";

    ret->keys = (struct oc_kv_keys){ret->lengths, out, 0};
    if (take(r, ']')) {
        return NULL;
    }
    do {
        if (ret->keys.count == OC_KV_PREFIX_HASHES) {
            return "send at most 8192 hashes";
        }
        if (!read_string(r) || r->len == 0 || r->len % 2 != 0) {
            return not_hex;
        }
        for (size_t i = 0; i < r->len; i += 2) {
            int high = hex_value(r->text[i]), low = hex_value(r->text[i + 1]);

            if (high < 0 || low < 0) {
                return not_hex;
            }
            *out++ = (uint8_t)(high << 4 | low);
        }
        ret->lengths[ret->keys.count++] = (uint8_t)(r->len / 2);
    } while (take(r, ','));
    return take(r, ']') ? NULL : NOT_JSON;
}

const char *oc_kv_prefix_parse(uint8_t *body, size_t len, struct oc_kv_prefix *ret) {
    struct oc_span text = oc_text_trim(oc_span(body, len));
    const char *bad_name = NOT_JSON, *bad_hashes = NOT_JSON;

    if (text.len == 0) {
        return NOT_JSON;
    }
    struct question_reader r = {.at = text.p, .end = text.p + text.len};
    ret->has_others = false;
    for (bool more = take(&r, '{'); more; more = take(&r, ',')) {
        if (!read_string(&r) || !take(&r, ':')) {
            return NOT_JSON;
        }
        if (oc_span_equal(oc_span(r.text, r.len), OC_SPAN_LIT("hashes"))) {
            if ((bad_hashes = take(&r, '[') ? read_hashes(&r, body, ret) : NOT_JSON) != NULL) {
                return bad_hashes;
            }
        } else if (oc_span_equal(oc_span(r.text, r.len), OC_SPAN_LIT("namespace"))) {
            if (!read_string(&r)) {
                return NOT_JSON;
            }
            bad_name = oc_kv_digest_parse(oc_span(r.text, r.len), &ret->name)
                           ? NULL
                           : "the namespace must be a name from /namespaces (64 hex digits)";
        } else if (skip_value(&r)) {
            ret->has_others = true;
        } else {
            return NOT_JSON;
        }
    }
    return !take(&r, '}') || r.at != r.end || bad_hashes != NULL ? NOT_JSON : bad_name;
}
