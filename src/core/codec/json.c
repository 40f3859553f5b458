/* JSON text (RFC 8259). Strings must be UTF-8 already: only what JSON requires is escaped. */
#include "core/codec/json.h"

#include <inttypes.h>
#include <string.h>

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
