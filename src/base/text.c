/* Trimming, lines and escapes. Nothing here depends on the locale. */
#include "base/text.h"

#include <stdio.h>

#include "base/utf8.h"
#include "base/check.h"

static size_t invisible_at_edge(struct oc_span s, bool end) {
    static const char *const invisible[] = {
        " ", "\t", "\r", "\n", "\xef\xbb\xbf", "\xc2\xa0", "\xe2\x80\x8b",
    };

    for (size_t i = 0; i < OC_ARRAY_LEN(invisible); i++) {
        size_t n = strlen(invisible[i]);

        if (n <= s.len && memcmp(s.p + (end ? s.len - n : 0), invisible[i], n) == 0) {
            return n;
        }
    }
    return 0;
}

struct oc_span oc_text_trim(struct oc_span s) {
    size_t n;

    while (s.len > 0 && (n = invisible_at_edge(s, false)) > 0) {
        s = oc_span(s.p + n, s.len - n);
    }
    while (s.len > 0 && (n = invisible_at_edge(s, true)) > 0) {
        s.len -= n;
    }
    return s;
}

bool oc_text_next_line(struct oc_span *rest, struct oc_span *ret) {
    size_t n = 0;

    if (rest->len == 0) {
        return false;
    }
    while (n < rest->len && rest->p[n] != '\n' && rest->p[n] != '\r') {
        n++;
    }
    *ret = oc_text_trim(oc_span(rest->p, n));
    /* A file that was converted twice has CR CR LF. */
    size_t end = n;
    while (end < rest->len && end < n + 2 && rest->p[end] == '\r') {
        end++;
    }
    n = end < rest->len && rest->p[end] == '\n' ? end + 1 : n + (n < rest->len);
    *rest = oc_span(rest->p + n, rest->len - n);
    return true;
}

struct oc_span oc_text_narrow(uint8_t *p, size_t len) {
    if (len < 2 || !((p[0] == 0xff && p[1] == 0xfe) || (p[0] == 0xfe && p[1] == 0xff))) {
        return oc_span(p, len);
    }
    size_t low = p[0] == 0xff ? 0 : 1;
    size_t n = 0;

    for (size_t i = 2; i + 1 < len; i += 2) {
        p[n++] = p[i + 1 - low] == 0 && p[i + low] < 0x80 ? p[i + low] : 0xff;
    }
    if (len % 2 != 0) {
        p[n++] = 0xff;
    }
    return oc_span(p, n);
}

static int lower(uint8_t c) {
    return c >= 'A' && c <= 'Z' ? c + ('a' - 'A') : c;
}

bool oc_text_is(struct oc_span s, struct oc_span word) {
    size_t i = 0;

    while (i < s.len && i < word.len && lower(s.p[i]) == lower(word.p[i])) {
        i++;
    }
    return i == s.len && i == word.len;
}

size_t oc_text_printable(const uint8_t *p, size_t left) {
    uint32_t code = 0;
    size_t n = oc_utf8_read(p, left, &code);
    bool is_control = code < 0x20 || (code >= 0x7f && code < 0xa0);
    bool is_separator = code == 0x2028 || code == 0x2029; /* of lines and paragraphs */

    if (is_control || is_separator) {
        return 0;
    }
    return n;
}

struct oc_shown oc_text_shown(const char *s) {
    struct oc_shown shown;
    size_t left = strlen(s);
    size_t at = 0;

    while (left > 0 && at + 5 <= sizeof shown.text) {
        size_t n = *s == '\t' ? 1 : oc_text_printable((const uint8_t *)s, left);

        if (n == 0) {
            at += (size_t)snprintf(shown.text + at, 5, "\\x%02x", (uint8_t)*s);
            n = 1;
        } else {
            memcpy(shown.text + at, s, n);
            at += n;
        }
        s += n;
        left -= n;
    }
    shown.text[at] = '\0';
    return shown;
}
