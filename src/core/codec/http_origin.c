/* Host names (RFC 9110, 7.2) and origins (RFC 6454). */
#include "core/codec/http_origin.h"

#include <string.h>

#include "base/text.h"

#define DIGITS  "0123456789"
#define LETTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"

static bool consists_of(struct oc_span s, const char *set) {
    for (size_t i = 0; i < s.len; i++) {
        if (s.p[i] == 0 || strchr(set, s.p[i]) == NULL) {
            return false;
        }
    }
    return true;
}

static struct oc_span after(struct oc_span s, size_t len) {
    return oc_span_part(s, len, s.len - len);
}

/* Without a port and a final dot. */
static struct oc_span name_of(struct oc_span host) {
    struct oc_span port = host, name = oc_text_cut(&port, ':');

    if (!consists_of(port, DIGITS)) {
        return host;
    }
    name.len -= name.len > 0 && name.p[name.len - 1] == '.';
    return name;
}

/* Browsers never look up a name whose last label is a number. */
static bool is_address(struct oc_span host) {
    struct oc_span name = name_of(host), rest = host;

    if (consists_of(name, DIGITS ".")) {
        return name.len > 0;
    }
    if (host.p[0] == '[') {
        rest = after(host, 1);
        host = oc_text_cut(&rest, ']');
        if (name_of(rest).len > 0) {
            return false;
        }
    }
    host = oc_text_cut(&host, '%'); /* the zone */
    rest = host;
    (void)oc_text_cut(&rest, ':'); /* an IPv6 address has a second colon */
    return consists_of(host, DIGITS "abcdefABCDEF:.") && !consists_of(rest, DIGITS "abcdefABCDEF.");
}

static bool is_wildcard(struct oc_span name) {
    return oc_span_equal(name, OC_SPAN_LIT("*")) || oc_span_starts_with(name, OC_SPAN_LIT("*."));
}

int oc_http_hosts_check(struct oc_span list, const char *flag, struct oc_error *err) {
    while (list.len > 0) {
        struct oc_span item = oc_text_trim(oc_text_cut(&list, ',')), name = name_of(item);
        bool plain = name.len > 0 && name.p[0] != '.' &&
                     consists_of(after(name, is_wildcard(name)), LETTERS DIGITS "-_.");

        if (item.len > 0 && !plain && !is_address(item)) {
            return oc_error_set(err, OC_E_INVALID,
                                "%s: '%.*s' is not a host name: write names such as localhost or "
                                "*.example.com, separated by commas",
                                flag, item.len < 100 ? (int)item.len : 100, (const char *)item.p);
        }
    }
    return 0;
}

static bool matches(struct oc_span pattern, struct oc_span name) {
    if (!is_wildcard(pattern)) {
        return pattern.len > 0 && oc_text_is(name, pattern);
    }
    struct oc_span suffix = after(pattern, 1);

    return name.len > suffix.len && oc_text_is(after(name, name.len - suffix.len), suffix);
}

bool oc_http_host_allowed(struct oc_span list, struct oc_span host) {
    if (host.len == 0 || is_address(host)) {
        return true;
    }
    struct oc_span name = name_of(host);

    while (list.len > 0) {
        if (matches(name_of(oc_text_trim(oc_text_cut(&list, ','))), name)) {
            return true;
        }
    }
    return false;
}

/* Browsers send Sec-Fetch-Site only over HTTPS and to loopback. Elsewhere the origin is compared
 * with the name that the browser used. A page cannot set X-Forwarded-Host without a preflight. */
bool oc_http_is_cross_origin(const struct oc_http_source *source) {
    struct oc_span rest = source->origin, proxies = source->forwarded_host;

    if (source->origin.len == 0) {
        return false;
    }
    if (source->fetch_site.len > 0) {
        return !oc_span_equal(source->fetch_site, OC_SPAN_LIT("same-origin"));
    }
    (void)oc_text_cut(&rest, '/'); /* the scheme and its two slashes */
    (void)oc_text_cut(&rest, '/');
    return rest.len == 0 || !(oc_text_is(rest, source->host) ||
                              oc_text_is(rest, oc_span_trim(oc_text_cut(&proxies, ','))));
}
