/* JSON text (RFC 8259). Strings must be UTF-8 already: only what JSON requires is escaped. */
#include "core/codec/json.h"

#include <inttypes.h>
#include <string.h>

#include "core/codec/pb.h"

#define EACH_BYTE UINT64_C(0x0101010101010101)

static bool is_plain(uint8_t c) {
    return c >= ' ' && c != '"' && c != '\\';
}

static bool has_byte_below(uint64_t word, uint8_t limit) {
    return ((word - EACH_BYTE * limit) & ~word & EACH_BYTE * 0x80) != 0;
}

/* How many leading bytes need no escape. */
static size_t plain_len(const uint8_t *text, size_t len) {
    size_t at = 0;

    for (uint64_t word; len - at >= sizeof word; at += sizeof word) {
        memcpy(&word, text + at, sizeof word);
        if (has_byte_below(word, ' ') || has_byte_below(word ^ EACH_BYTE * '"', 1) ||
            has_byte_below(word ^ EACH_BYTE * '\\', 1)) {
            break;
        }
    }
    while (at < len && is_plain(text[at])) {
        at++;
    }
    return at;
}

size_t oc_json_escaped_len(struct oc_span in) {
    size_t n = in.len;

    for (size_t i = plain_len(in.p, in.len); i < in.len; i++) {
        uint8_t c = in.p[i];

        n += c == '"' || c == '\\' || c == '\n' || c == '\r' || c == '\t' ? 1 : c < ' ' ? 5 : 0;
    }
    return n;
}

size_t oc_json_escape(uint8_t *dst, struct oc_span in) {
    static const char digits[] = "0123456789abcdef";
    size_t plain = plain_len(in.p, in.len);
    uint8_t *at = plain > 0 ? mempcpy(dst, in.p, plain) : dst;

    for (size_t i = plain; i < in.len; i++) {
        uint8_t c = in.p[i];

        if (is_plain(c)) {
            *at++ = c;
            continue;
        }
        *at++ = '\\';
        if (c >= ' ') {
            *at++ = c;
        } else if (c == '\n' || c == '\r' || c == '\t') {
            *at++ = c == '\n' ? 'n' : c == '\r' ? 'r' : 't';
        } else {
            *at++ = 'u';
            *at++ = '0';
            *at++ = '0';
            *at++ = (uint8_t)digits[c >> 4];
            *at++ = (uint8_t)digits[c & 15];
        }
    }
    return (size_t)(at - dst);
}

#define NO_CODE UINT32_MAX

/* The number in a \uXXXX at text[at]. */
static inline uint32_t code_at(const uint8_t *text, size_t at, size_t len) {
    static const uint8_t digit_plus_one[256] = {
        ['0'] = 1, 2,  3,  4,  5,  6,          7,  8,  9,  10, ['A'] = 11,
        12,        13, 14, 15, 16, ['a'] = 11, 12, 13, 14, 15, 16};

    if (len - at < 6 || text[at] != '\\' || text[at + 1] != 'u') {
        return NO_CODE;
    }
    /* Any other character sets the high bits. */
    uint32_t code = (digit_plus_one[text[at + 2]] - 1u) << 12 |
                    (digit_plus_one[text[at + 3]] - 1u) << 8 |
                    (digit_plus_one[text[at + 4]] - 1u) << 4 | (digit_plus_one[text[at + 5]] - 1u);
    return code <= 0xffff ? code : NO_CODE;
}

/* The character of the escape at text[*at], which moves past it. */
static uint32_t take_escape(const uint8_t *text, size_t *at, size_t len) {
    static const char letters[] = "\"\\/bfnrt", bytes[] = "\"\\/\b\f\n\r\t";
    uint32_t code = code_at(text, *at, len);

    if (code == NO_CODE) {
        const char *letter =
            len - *at < 2 ? NULL : memchr(letters, text[*at + 1], sizeof letters - 1);

        *at += 2;
        return letter != NULL ? (uint8_t)bytes[letter - letters] : NO_CODE;
    }
    *at += 6;
    if (code >> 10 == 0xd800 >> 10 && code_at(text, *at, len) >> 10 == 0xdc00 >> 10) {
        code = 0x10000 + ((code & 0x3ff) << 10) + (code_at(text, *at, len) & 0x3ff);
        *at += 6;
    }
    return code;
}

static size_t put_utf8(uint8_t *dst, uint32_t code) {
    static const uint8_t leads[] = {0, 0xc0, 0xe0, 0xf0};
    size_t more = (size_t)(code >= 0x80) + (code >= 0x800) + (code >= 0x10000);

    for (size_t i = more; i > 0; i--, code >>= 6) {
        dst[i] = (uint8_t)(0x80 | (code & 0x3f));
    }
    dst[0] = (uint8_t)(leads[more] | code);
    return more + 1;
}

size_t oc_json_unescape(uint8_t *text, size_t len, struct oc_span *ret) {
    size_t at = plain_len(text, len), n = at;

    while (at < len && text[at] != '"' && text[at] >= ' ') {
        if (text[at] != '\\') {
            text[n++] = text[at++];
            continue;
        }
        uint32_t code = take_escape(text, &at, len);

        if (code == NO_CODE) {
            return 0;
        }
        n += put_utf8(text + n, code);
    }
    if (at == len || text[at] != '"' || !oc_utf8_valid(oc_span(text, n))) { /* or half a pair */
        return 0;
    }
    *ret = oc_span(text, n);
    return at + 1;
}

void oc_json_put(struct oc_json *j, const char *text) {
    if (j->r == 0) {
        j->r = oc_buf_append(&j->buf, text, strlen(text));
    }
}

void oc_json_string(struct oc_json *j, const char *before, struct oc_span value) {
    oc_json_put(j, before);
    oc_json_put(j, "\"");
    if (j->r == 0) {
        j->r = oc_buf_reserve(&j->buf, oc_json_escaped_len(value));
    }
    if (j->r == 0) {
        j->buf.len += oc_json_escape(j->buf.data + j->buf.len, value);
    }
    oc_json_put(j, "\"");
}

void oc_json_number(struct oc_json *j, const char *before, uint64_t value) {
    if (j->r == 0) {
        j->r = oc_buf_printf(&j->buf, "%s%" PRIu64, before, value);
    }
}

void oc_json_bool(struct oc_json *j, const char *before, bool value) {
    oc_json_put(j, before);
    oc_json_put(j, value ? "true" : "false");
}
