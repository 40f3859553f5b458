/* The JSON of a put, {"data": base64, "ttlSeconds": number}, read as it arrives: the value is
 * decoded and handed on in pieces and nothing of it is kept. What is accepted is what the JSON
 * mapping of Protocol Buffers accepts: both spellings of names, numbers also as text, either
 * alphabet of base64 with or without padding, null for "not set", unknown names skipped whatever is
 * in them; refused are a known name that comes twice, text that is not UTF-8 and nesting deeper
 * than OC_HTTP_JSON_DEPTH. "ttl" is a third name of ttlSeconds. An object with unknown names and no
 * data is refused: it is a document that was meant as the value. Only the first value of the input
 * counts. Pure. */
#ifndef OC_OBJECT_HTTP_JSON_H
#define OC_OBJECT_HTTP_JSON_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/err.h"
#include "base/span.h"

#define OC_HTTP_JSON_DEPTH 10000u
#define OC_HTTP_JSON_OUT   3072u

struct oc_http_json {
    int (*data)(void *user, struct oc_span piece); /* of the value; non-zero ends the reading */
    void *user;

    /* results, once oc_http_json_end gave 0 */
    int64_t ttl_seconds;
    uint64_t data_len;

    /* internal */
    uint8_t state, role, number, escape, utf8_left, utf8_low, utf8_high;
    uint8_t seen, fields;
    bool has_data, has_unknown;
    bool high_pending; /* a high surrogate waits for its low one */
    bool done;
    uint32_t code, high;
    uint32_t depth;
    const char *literal;
    unsigned literal_at;
    char text[72]; /* a name, or a number's text; cut */
    size_t text_len;
    uint32_t bits; /* base64 */
    uint8_t quad, pads;
    bool standard, url_safe;
    size_t out_len;
    uint8_t out[OC_HTTP_JSON_OUT];
    uint8_t objects[OC_HTTP_JSON_DEPTH / 8 + 1]; /* a bit for each level: an object */
    struct oc_error err;
};

void oc_http_json_init(struct oc_http_json *j, int (*data)(void *user, struct oc_span piece),
                       void *user);
/* 0, OC_E_INVALID with j->err, or what `data` said. Not to be called again after a failure. */
int oc_http_json_feed(struct oc_http_json *j, struct oc_span bytes);
/* The input is over. Nothing but blanks is as good as {}. */
int oc_http_json_end(struct oc_http_json *j);

#endif
