/* A byte machine over the grammar of RFC 8259, with a short cut for the characters of the value. */
#include "base/parse.h"
#include "object/http/http_json.h"

enum state {
    S_VALUE, /* a value */
    S_FIRST_NAME,
    S_NEXT_NAME,
    S_COLON,
    S_FIRST_ITEM,
    S_BEHIND, /* a comma or the end of what it is in */
    S_STRING,
    S_NUMBER,
    S_LITERAL,
};

/* What a value is for; the known fields are also bits of `seen`. */
enum role { R_SKIP = 0, R_DATA = 1, R_TTL = 2, R_KEY = 4, R_NAME = 8 };

enum number { N_SIGN, N_ZERO, N_INT, N_DOT, N_FRACTION, N_E, N_E_SIGN, N_EXPONENT };

static const struct {
    const char *name;
    enum role role;
} fields[] = {
    {"data", R_DATA}, {"ttlSeconds", R_TTL}, {"key", R_KEY}, {"ttl_seconds", R_TTL}, {"ttl", R_TTL},
};

static int bad(struct oc_http_json *j, const char *text) {
    return oc_error_set(&j->err, OC_E_INVALID, "%s", text);
}

static int unexpected(struct oc_http_json *j, uint8_t c) {
    return c >= ' ' && c < 0x7f
               ? oc_error_set(&j->err, OC_E_INVALID, "syntax error: unexpected character '%c'", c)
               : oc_error_set(&j->err, OC_E_INVALID, "syntax error: unexpected byte 0x%02x", c);
}

static const char *role_name(uint8_t role) {
    return role == R_DATA  ? "bytes field data"
           : role == R_TTL ? "int64 field ttlSeconds"
                           : "string field key";
}

static int bad_value(struct oc_http_json *j) {
    return oc_error_set(&j->err, OC_E_INVALID, "invalid value for %s", role_name(j->role));
}

void oc_http_json_init(struct oc_http_json *j, int (*data)(void *user, struct oc_span piece),
                       void *user) {
    memset(j, 0, offsetof(struct oc_http_json, out));
    j->data = data;
    j->user = user;
    j->state = S_VALUE;
    j->err.code = OC_OK;
}

/* ---- the value's base64 ---- */

static int flush(struct oc_http_json *j) {
    size_t n = j->out_len;

    j->out_len = 0;
    return n > 0 ? j->data(j->user, oc_span(j->out, n)) : OC_OK;
}

static int digit_of(struct oc_http_json *j, uint8_t c) {
    if (c >= 'A' && c <= 'Z') {
        return c - 'A';
    }
    if (c >= 'a' && c <= 'z') {
        return c - 'a' + 26;
    }
    if (c >= '0' && c <= '9') {
        return c - '0' + 52;
    }
    j->standard = j->standard || c == '+' || c == '/';
    j->url_safe = j->url_safe || c == '-' || c == '_';
    return c == '+' || c == '-' ? 62 : c == '/' || c == '_' ? 63 : -1;
}

static int base64_put(struct oc_http_json *j, uint8_t c) {
    if (c == '\r' || c == '\n') {
        return OC_OK; /* as the decoders of others have it */
    }
    if (c == '=') {
        j->pads++;
        return j->pads <= 2 ? OC_OK : bad_value(j);
    }
    int digit = digit_of(j, c);
    if (digit < 0 || j->pads > 0 || (j->standard && j->url_safe)) {
        return bad_value(j);
    }
    j->bits = j->bits << 6 | (uint32_t)digit;
    if (++j->quad < 4) {
        return OC_OK;
    }
    j->quad = 0;
    j->out[j->out_len++] = (uint8_t)(j->bits >> 16);
    j->out[j->out_len++] = (uint8_t)(j->bits >> 8);
    j->out[j->out_len++] = (uint8_t)j->bits;
    j->data_len += 3;
    return j->out_len + 3 > sizeof j->out ? flush(j) : OC_OK;
}

static int base64_end(struct oc_http_json *j) {
    if (j->quad == 1 || (j->pads > 0 && j->quad + j->pads != 4)) {
        return bad_value(j);
    }
    for (unsigned i = 1; i < j->quad; i++) {
        j->out[j->out_len++] = (uint8_t)(j->bits >> (6 * j->quad - 8 * i));
        j->data_len++;
    }
    return flush(j);
}

/* ---- numbers ---- */

/* One character; false: it does not belong to the number. */
static bool number_step(uint8_t *state, uint8_t c) {
    bool digit = c >= '0' && c <= '9', e = (c | 0x20) == 'e';

    switch (*state) {
    case N_SIGN:
        *state = c == '0' ? N_ZERO : N_INT;
        return digit;
    case N_ZERO:
    case N_INT:
        if (digit && *state == N_INT) {
            return true;
        }
        *state = c == '.' ? N_DOT : N_E;
        return c == '.' || e;
    case N_DOT:
        *state = N_FRACTION;
        return digit;
    case N_FRACTION:
        if (digit) {
            return true;
        }
        *state = N_E;
        return e;
    case N_E:
        *state = digit ? N_EXPONENT : N_E_SIGN;
        return digit || c == '+' || c == '-';
    default: /* N_E_SIGN, N_EXPONENT */
        *state = N_EXPONENT;
        return digit;
    }
}

static bool number_ends(uint8_t state) {
    return state == N_ZERO || state == N_INT || state == N_FRACTION || state == N_EXPONENT;
}

/* The digits of `text` as a whole number times a power of ten. 1.5e1 is 15; 1.5 is none. */
static int whole_number(const char *text, size_t len, int64_t *ret) {
    bool minus = len > 0 && text[0] == '-', fraction = false;
    uint64_t v = 0, limit = minus ? (uint64_t)INT64_MAX + 1 : INT64_MAX;
    int64_t shift = 0, exponent = 0;
    size_t i = minus;
    size_t zeros = 0; /* seen and not yet in v: they may all be behind the point */

    for (; i < len && (text[i] | 0x20) != 'e'; i++) {
        if (text[i] == '.') {
            fraction = true;
            continue;
        }
        shift -= fraction;
        if (text[i] == '0') {
            zeros++;
            continue;
        }
        for (zeros++; zeros > 0; zeros--) {
            if (v > limit / 10) {
                return OC_E_RANGE;
            }
            v *= 10;
        }
        v += (uint64_t)(text[i] - '0');
    }
    if (i < len &&
        (len - i > 8 || oc_parse_int64(oc_span(text + i + 1, len - i - 1), &exponent) != OC_OK)) {
        return v == 0 ? (*ret = 0, OC_OK) : OC_E_RANGE;
    }
    shift += exponent + (int64_t)zeros;
    if (v != 0 && shift < 0) {
        return OC_E_INVALID;
    }
    for (; v != 0 && shift > 0; shift--) {
        if (v > limit / 10) {
            return OC_E_RANGE;
        }
        v *= 10;
    }
    if (v > limit) {
        return OC_E_RANGE;
    }
    *ret = minus ? (int64_t)(0 - v) : (int64_t)v;
    return OC_OK;
}

static int take_ttl(struct oc_http_json *j) {
    int shown = (int)(j->text_len < sizeof j->text ? j->text_len : sizeof j->text);

    if (j->text_len > sizeof j->text ||
        whole_number(j->text, j->text_len, &j->ttl_seconds) != OC_OK) {
        return oc_error_set(&j->err, OC_E_INVALID, "invalid value for int64 field ttlSeconds: %.*s",
                            shown, j->text);
    }
    return OC_OK;
}

static void keep(struct oc_http_json *j, uint8_t c) {
    if (j->text_len < sizeof j->text) {
        j->text[j->text_len] = (char)c;
    }
    j->text_len++;
}

/* A number in quotes has to be one by itself. */
static int take_ttl_text(struct oc_http_json *j) {
    uint8_t state = N_SIGN;
    bool ok = j->text_len > 0 && j->text_len <= sizeof j->text;

    for (size_t i = ok && j->text[0] == '-'; ok && i < j->text_len; i++) {
        ok = number_step(&state, (uint8_t)j->text[i]);
    }
    return ok && number_ends(state) ? take_ttl(j) : bad_value(j);
}

/* ---- strings ---- */

/* A byte of a string's text, escapes resolved. */
static int text_byte(struct oc_http_json *j, uint8_t c) {
    if (j->role == R_DATA) {
        return base64_put(j, c);
    }
    if (j->role == R_NAME || j->role == R_TTL) {
        keep(j, c);
    }
    return OC_OK;
}

static int text_code(struct oc_http_json *j, uint32_t code) {
    uint8_t utf8[4];
    unsigned n = code < 0x80 ? 1 : code < 0x800 ? 2 : code < 0x10000 ? 3 : 4;
    int r = OC_OK;

    for (unsigned i = n - 1; i > 0; i--) {
        utf8[i] = (uint8_t)(0x80 | (code & 0x3f));
        code >>= 6;
    }
    utf8[0] = (uint8_t)(n == 1 ? code : (0xf00u >> n | code));
    for (unsigned i = 0; i < n && r == OC_OK; i++) {
        r = text_byte(j, utf8[i]);
    }
    return r;
}

static int hex_of(uint8_t c) {
    uint8_t lower = c | 0x20;

    return c >= '0' && c <= '9' ? c - '0' : lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
}

static int escaped_code(struct oc_http_json *j) {
    bool high = j->code >= 0xd800 && j->code < 0xdc00, low = j->code >= 0xdc00 && j->code < 0xe000;

    if (j->high_pending != low) {
        return bad(j, "invalid escape code in string: half of a surrogate pair");
    }
    j->high_pending = high;
    if (high) {
        j->high = j->code;
        return OC_OK;
    }
    return text_code(j, low ? 0x10000 + ((j->high - 0xd800) << 10) + (j->code - 0xdc00) : j->code);
}

static int escape_byte(struct oc_http_json *j, uint8_t c) {
    static const char from[] = "\"\\/bfnrt", to[] = "\"\\/\b\f\n\r\t";

    if (j->escape == 1) {
        const char *at = c == 0 ? NULL : strchr(from, c);

        if (c == 'u') {
            j->escape = 2;
            j->code = 0;
            return OC_OK;
        }
        if (at == NULL || j->high_pending) {
            return bad(j, "invalid escape code in string");
        }
        j->escape = 0;
        return text_byte(j, (uint8_t)to[at - from]);
    }
    int digit = hex_of(c);
    if (digit < 0) {
        return bad(j, "invalid escape code in string");
    }
    j->code = j->code << 4 | (uint32_t)digit;
    if (++j->escape < 6) {
        return OC_OK;
    }
    j->escape = 0;
    return escaped_code(j);
}

/* The Unicode standard's table 3-7: which second byte may follow which first. */
static int utf8_byte(struct oc_http_json *j, uint8_t c) {
    bool ok;

    if (j->utf8_left > 0) {
        ok = c >= j->utf8_low && c <= j->utf8_high;
        j->utf8_left--;
        j->utf8_low = 0x80;
        j->utf8_high = 0xbf;
    } else {
        ok = c >= 0xc2 && c <= 0xf4;
        j->utf8_left = c < 0xe0 ? 1 : c < 0xf0 ? 2 : 3;
        j->utf8_low = c == 0xe0 ? 0xa0 : c == 0xf0 ? 0x90 : 0x80;
        j->utf8_high = c == 0xed ? 0x9f : c == 0xf4 ? 0x8f : 0xbf;
    }
    return ok ? text_byte(j, c) : bad(j, "invalid UTF-8 in string");
}

static int name_ends(struct oc_http_json *j) {
    j->state = S_COLON;
    j->role = R_SKIP;
    if (j->depth != 1) {
        return OC_OK;
    }
    for (size_t i = 0; i < sizeof fields / sizeof fields[0]; i++) {
        if (j->text_len == strlen(fields[i].name) &&
            memcmp(j->text, fields[i].name, j->text_len) == 0) {
            j->role = (uint8_t)fields[i].role;
        }
    }
    /* The short name is not in the message, so it does not make the object an envelope. */
    j->has_unknown =
        j->has_unknown || j->role == R_SKIP || (j->role == R_TTL && j->text_len == strlen("ttl"));
    if ((j->seen & j->role) != 0) {
        return oc_error_set(&j->err, OC_E_INVALID, "duplicate field \"%.*s\"", (int)j->text_len,
                            j->text);
    }
    j->seen |= j->role;
    return OC_OK;
}

static int string_ends(struct oc_http_json *j) {
    if (j->high_pending) {
        return bad(j, "invalid escape code in string: half of a surrogate pair");
    }
    if (j->utf8_left > 0) {
        return bad(j, "invalid UTF-8 in string");
    }
    uint8_t role = j->role;
    if (role == R_NAME) {
        return name_ends(j);
    }
    j->state = S_BEHIND;
    j->has_data = j->has_data || role == R_DATA;
    return role == R_DATA ? base64_end(j) : role == R_TTL ? take_ttl_text(j) : OC_OK;
}

static int string_byte(struct oc_http_json *j, uint8_t c) {
    if (j->escape > 0) {
        return escape_byte(j, c);
    }
    if (j->utf8_left > 0 || c >= 0x80) {
        return j->high_pending ? bad(j, "invalid escape code in string: half of a surrogate pair")
                               : utf8_byte(j, c);
    }
    if (c == '"') {
        return string_ends(j);
    }
    if (c == '\\') {
        j->escape = 1;
        return OC_OK;
    }
    if (c < ' ') {
        return bad(j, "invalid character in string: control characters are escaped");
    }
    if (j->high_pending) {
        return bad(j, "invalid escape code in string: half of a surrogate pair");
    }
    return text_byte(j, c);
}

static void string_begins(struct oc_http_json *j) {
    j->state = S_STRING;
    j->text_len = 0;
    j->quad = j->pads = 0;
    j->bits = 0;
    j->escape = 0;
    j->utf8_left = 0;
}

/* ---- structure ---- */

static bool in_object(const struct oc_http_json *j) {
    return (j->objects[j->depth / 8] >> j->depth % 8 & 1) != 0;
}

static int open_level(struct oc_http_json *j, bool object) {
    if (j->depth == OC_HTTP_JSON_DEPTH) {
        return bad(j, "exceeded maximum nesting depth");
    }
    j->depth++;
    uint8_t bit = (uint8_t)(1u << j->depth % 8);
    uint8_t *at = &j->objects[j->depth / 8];
    *at = object ? *at | bit : *at & (uint8_t)~bit;
    j->state = object ? S_FIRST_NAME : S_FIRST_ITEM;
    return OC_OK;
}

static int close_level(struct oc_http_json *j, uint8_t c) {
    if (in_object(j) != (c == '}')) {
        return unexpected(j, c);
    }
    j->depth--;
    j->state = S_BEHIND;
    j->done = j->depth == 0;
    return OC_OK;
}

static int value_begins(struct oc_http_json *j, uint8_t c) {
    if (j->depth == 0 && c != '{') {
        return unexpected(j, c); /* a message is an object */
    }
    if (c == '"') {
        string_begins(j);
        return OC_OK;
    }
    if (c == '{' || c == '[') {
        return j->role != R_SKIP ? bad_value(j) : open_level(j, c == '{');
    }
    if (c == '-' || (c >= '0' && c <= '9')) {
        if (j->role == R_DATA || j->role == R_KEY) {
            return bad_value(j);
        }
        j->state = S_NUMBER;
        j->number = N_SIGN;
        j->text_len = 0;
        keep(j, c);
        if (c != '-') {
            (void)number_step(&j->number, c); /* a digit always does */
        }
        return OC_OK;
    }
    j->literal = c == 't' ? "true" : c == 'f' ? "false" : c == 'n' ? "null" : NULL;
    if (j->literal == NULL) {
        return unexpected(j, c);
    }
    if (j->role != R_SKIP && c != 'n') { /* null: not set */
        return bad_value(j);
    }
    j->state = S_LITERAL;
    j->literal_at = 1;
    return OC_OK;
}

static int between(struct oc_http_json *j, uint8_t c) {
    switch (j->state) {
    case S_FIRST_NAME:
    case S_NEXT_NAME:
        if (c == '}' && j->state == S_FIRST_NAME) {
            return close_level(j, c);
        }
        if (c != '"') {
            return unexpected(j, c);
        }
        string_begins(j);
        j->role = R_NAME;
        return OC_OK;
    case S_COLON:
        j->state = S_VALUE;
        return c == ':' ? OC_OK : unexpected(j, c);
    case S_FIRST_ITEM:
        if (c == ']') {
            return close_level(j, c);
        }
        j->role = R_SKIP;
        return value_begins(j, c);
    case S_BEHIND:
        if (c == ',') {
            j->state = in_object(j) ? S_NEXT_NAME : S_VALUE;
            j->role = R_SKIP;
            return OC_OK;
        }
        return c == '}' || c == ']' ? close_level(j, c) : unexpected(j, c);
    default: /* S_VALUE */
        return value_begins(j, c);
    }
}

static int literal_byte(struct oc_http_json *j, uint8_t c) {
    if ((uint8_t)j->literal[j->literal_at] != c) {
        return unexpected(j, c);
    }
    if (j->literal[++j->literal_at] == '\0') {
        j->state = S_BEHIND;
    }
    return OC_OK;
}

static bool blank(uint8_t c) {
    return c == ' ' || c == '\t' || c == '\n' || c == '\r';
}

static int one_byte(struct oc_http_json *j, uint8_t c) {
    if (j->state == S_STRING) {
        return string_byte(j, c);
    }
    if (j->state == S_LITERAL) {
        return literal_byte(j, c);
    }
    if (j->state == S_NUMBER) {
        uint8_t before = j->number;

        if (number_step(&j->number, c)) {
            keep(j, c);
            return OC_OK;
        }
        if (!number_ends(before)) {
            return unexpected(j, c);
        }
        j->state = S_BEHIND;
        int r = j->role == R_TTL ? take_ttl(j) : OC_OK;
        if (r != OC_OK) {
            return r;
        }
    }
    return blank(c) ? OC_OK : between(j, c);
}

int oc_http_json_feed(struct oc_http_json *j, struct oc_span bytes) {
    const uint8_t *p = bytes.p, *end = bytes.p + bytes.len;
    int r = OC_OK;

    while (p < end && !j->done && r == OC_OK) {
        if (j->state == S_STRING && j->role == R_DATA && j->escape == 0 && j->utf8_left == 0 &&
            !j->high_pending) {
            while (p < end && r == OC_OK && *p != '"' && *p != '\\' && *p >= ' ' && *p < 0x80) {
                r = base64_put(j, *p++);
            }
            if (p == end || r != OC_OK) {
                break;
            }
        }
        r = one_byte(j, *p++);
    }
    return r;
}

int oc_http_json_end(struct oc_http_json *j) {
    bool nothing = j->depth == 0 && j->state == S_VALUE;

    if (j->done && j->has_unknown && !j->has_data) {
        return bad(j,
                   "the JSON has unknown fields and no \"data\": send {\"data\":\"<base64>\"}, or "
                   "store the document itself with Content-Type: application/octet-stream");
    }
    return j->done || nothing ? OC_OK : bad(j, "unexpected end of JSON input");
}
