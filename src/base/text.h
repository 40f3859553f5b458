/* Text from people's editors and shells, and text for their terminals. */
#ifndef OC_BASE_TEXT_H
#define OC_BASE_TEXT_H

#include "base/span.h"

/* Removes what nobody sees from both ends: blanks, line ends, byte order marks, and no-break and
 * zero-width spaces. */
struct oc_span oc_text_trim(struct oc_span s);

/* Takes the next line off *rest, trimmed. Lines end in LF, CRLF or CR. False at the end. */
bool oc_text_next_line(struct oc_span *rest, struct oc_span *ret);

/* Takes what comes before the first `separator`, or all, off *rest, and the separator too. */
static inline struct oc_span oc_text_cut(struct oc_span *rest, char separator) {
    const uint8_t *end =
        rest->len > 0 ? (const uint8_t *)memchr(rest->p, separator, rest->len) : NULL;
    struct oc_span part = oc_span(rest->p, end != NULL ? (size_t)(end - rest->p) : rest->len);

    *rest = end != NULL ? oc_span(end + 1, rest->len - part.len - 1) : OC_SPAN_EMPTY;
    return part;
}

/* For files whose content is ASCII. If the bytes start with a UTF-16 byte order mark, as Windows
 * PowerShell writes it, converts them in place; other characters than ASCII become 0xff. */
struct oc_span oc_text_narrow(uint8_t *p, size_t len);

/* Ignores the case of ASCII letters. */
bool oc_text_is(struct oc_span s, struct oc_span word);

/* Length of the UTF-8 character at p; 0 for a control character or malformed bytes. left > 0. */
size_t oc_text_printable(const uint8_t *p, size_t left);

/* A message or name for a terminal: every byte that is not printable or a tab becomes \xHH. Longer
 * text than 511 bytes may be cut. OC_SHOWN's result is valid until the end of the statement. */
struct oc_shown {
    char text[2048];
};
struct oc_shown oc_text_shown(const char *s);
#define OC_SHOWN(s) (oc_text_shown(s).text)

#endif
