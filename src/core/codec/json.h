/* Writing JSON text, and reading its strings. The caller deals with the punctuation. */
#ifndef OC_CORE_CODEC_JSON_H
#define OC_CORE_CODEC_JSON_H

#include "base/mem.h"
#include "base/span.h"

/* `in` as the inside of a string; dst has room for 6 times its bytes. Returns the length. */
size_t oc_json_escape(uint8_t *dst, struct oc_span in);
size_t oc_json_escaped_len(struct oc_span in);

/* Decodes, in place, the string whose opening quote is before `text`. Returns how many bytes it had
 * with its closing quote, or 0 if it is malformed or not UTF-8. */
size_t oc_json_unescape(uint8_t *text, size_t len, struct oc_span *ret);

/* A text that grows. The caller initialises and frees `buf`. */
struct oc_json {
    struct oc_buf buf;
    int r; /* of the first write that failed; later ones do nothing */
};

void oc_json_put(struct oc_json *j, const char *text);
/* These write `before` as it is, such as a comma and a member's name, and then the value. */
void oc_json_string(struct oc_json *j, const char *before, struct oc_span value);
void oc_json_number(struct oc_json *j, const char *before, uint64_t value);
void oc_json_bool(struct oc_json *j, const char *before, bool value);

#endif
