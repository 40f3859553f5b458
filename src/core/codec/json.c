/* JSON text (RFC 8259). Strings must be UTF-8 already: only what JSON requires is escaped. */
#include "core/codec/json.h"

#include <inttypes.h>
#include <string.h>

#include "core/codec/pb.h"

size_t oc_json_escaped_len(struct oc_span in) {
    size_t n = in.len;

    for (size_t i = 0; i < in.len; i++) {
        uint8_t c = in.p[i];

        n += c == '"' || c == '\\' || c == '\n' || c == '\r' || c == '\t' ? 1 : c < ' ' ? 5 : 0;
    }
    return n;
}

size_t oc_json_escape(uint8_t *dst, struct oc_span in) {
    static const char digits[] = "0123456789abcdef";
    uint8_t *at = dst;

    for (size_t i = 0; i < in.len; i++) {
        uint8_t c = in.p[i];

        if (c >= ' ' && c != '"' && c != '\\') {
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
static uint32_t code_at(const uint8_t *text, size_t at, size_t len) {
    uint32_t code = 0;

    if (len - at < 6 || text[at] != '\\' || text[at + 1] != 'u') {
        return NO_CODE;
    }
    for (size_t i = at + 2; i < at + 6; i++) {
        uint32_t digit = (uint32_t)text[i] - '0', letter = (text[i] | 0x20u) - 'a';

        if (digit > 9 && letter > 5) {
            return NO_CODE;
        }
        code = code << 4 | (digit <= 9 ? digit : letter + 10);
    }
    return code;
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
    size_t at = 0, n = 0;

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
