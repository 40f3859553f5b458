/* Replies of the page at /ui. */
#include "server/ui.h"

#include <assert.h>

/* The build makes these from ui/page.css. */
extern const unsigned char oc_ui_css[];
extern const size_t oc_ui_css_bytes;

/* Nothing but the page's own files: what a member calls itself can do no harm even if it got into
 * the page as more than text. */
static const struct oc_http_field fields[] = {
    {"content-security-policy",
     "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
     "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"},
    {"x-content-type-options", "nosniff"},
    {"referrer-policy", "no-referrer"},
    {"cache-control", "no-store"},
};
static_assert(OC_ARRAY_LEN(fields) <= OC_HTTP_FIELDS, "they go into a reply");

void oc_ui_reply(struct oc_http *req, const char *type, struct oc_span body) {
    oc_http_reply_with(req, 200, type, fields, OC_ARRAY_LEN(fields), body);
}

void oc_ui_style(struct oc_http *req, void *service) {
    (void)service;
    oc_ui_reply(req, "text/css; charset=utf-8", oc_span(oc_ui_css, oc_ui_css_bytes));
}

/* The page names its files and the routes by relative paths, so that it works behind a proxy. */
void oc_ui_redirect(struct oc_http *req, void *service) {
    static const struct oc_http_field location = {"location", "../ui"};

    (void)service;
    oc_http_reply_with(req, 308, "text/plain", &location, 1, OC_SPAN_EMPTY);
}
