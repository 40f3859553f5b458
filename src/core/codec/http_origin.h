/* What keeps web pages away from a server that a browser can reach: the names under which it may be
 * asked, against DNS rebinding, and the origin of a request. */
#ifndef OC_CORE_CODEC_HTTP_ORIGIN_H
#define OC_CORE_CODEC_HTTP_ORIGIN_H

#include "base/err.h"
#include "base/span.h"

/* A list has names separated by commas. "*.example.com" stands for every name below example.com,
 * and "*" for all. Case, ports and a final dot make no difference. `flag` is for the message. */
int oc_http_hosts_check(struct oc_span list, const char *flag, struct oc_error *err);

/* `host` is the value of Host or :authority. An IP address always passes, because nobody can rebind
 * it, and so does an empty value, which no browser sends. */
bool oc_http_host_allowed(struct oc_span list, struct oc_span host);

/* Request headers; empty if absent. */
struct oc_http_source {
    struct oc_span origin, fetch_site, host, forwarded_host;
};

/* Did a page of another origin make this request? */
bool oc_http_is_cross_origin(const struct oc_http_source *source);

#endif
