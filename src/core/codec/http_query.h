/* Names and values in the target of an HTTP request. Pure. */
#ifndef OC_CORE_CODEC_HTTP_QUERY_H
#define OC_CORE_CODEC_HTTP_QUERY_H

#include <stdbool.h>
#include <stdint.h>

#include "base/err.h"
#include "base/span.h"

enum oc_http_param_kind { OC_HTTP_INT64, OC_HTTP_INT32, OC_HTTP_STRING, OC_HTTP_TTL };

struct oc_http_param {
    const char *name, *json_name; /* "start_key" and "startKey": either is understood */
    enum oc_http_param_kind kind;
    bool set;
    int64_t number;
    struct oc_span text;
};

/* Reads what the table names out of a query (without its question mark); other names are skipped.
 * OC_E_INVALID with the reason for a bad escape, a number that is none or does not fit, a text that
 * is not UTF-8, and a name that comes twice. `room` has query.len bytes and lives as long as the
 * texts. */
int oc_http_query_read(struct oc_span query, struct oc_http_param *params, unsigned count,
                       uint8_t *room, struct oc_error *err);

/* Takes parameters off the front of *query up to the first that the table does not name. False:
 * there is none. *ret_name is as it was sent, and may have any bytes. */
bool oc_http_query_unknown(struct oc_span *query, const struct oc_http_param *params,
                           unsigned count, struct oc_span *ret_name);
/* A number of seconds, or a duration with units such as 1h30m, which is rounded up to seconds.
 * Errors as in base/parse.h. */
int oc_http_ttl(struct oc_span text, int64_t *ret_s);
/* Does a word of the name begin with "ttl" or "expir", in any case? */
bool oc_http_names_expiry(struct oc_span name);

/* The key that a path segment names. OC_E_INVALID for a bad escape or what is not UTF-8. `room` has
 * segment.len bytes. */
int oc_http_key(struct oc_span segment, uint8_t *room, struct oc_span *ret, struct oc_error *err);

/* Is `type` ("application/json") the media type of a Content-Type field? */
bool oc_http_is_type(struct oc_span field, const char *type);
/* Is it token/token, with or without parameters, in printable ASCII and without outer blanks? */
bool oc_http_type_valid(struct oc_span field);
/* Does an Accept field list it, with a weight above 0? */
bool oc_http_accepts(struct oc_span field, const char *type);

#endif
