/* With a token file, a token's scope decides. Without one, anybody may read the figures, and the
 * rest is for the users who could also read the manager's memory. */
#include "kv/manager/http/access.h"

#include <unistd.h>

#include "kv/manager/http/http.h"

#define OWN_CONNECTION 1u

static bool is_one_of(struct oc_span path, const char *const *paths) {
    while (*paths != NULL && !oc_span_equal(path, oc_span_str(*paths))) {
        paths++;
    }
    return *paths != NULL;
}

int oc_kv_http_authorize(void *manager, struct oc_span path, struct oc_span authorization,
                         struct oc_grant *ret) {
    /* Probes need no token. Nor do the page's files: it must load before it can ask for one. */
    static const char *const open[] = {"/health",     "/ready",       "/ui", "/ui/",
                                       "/ui/page.js", "/ui/page.css", NULL};
    static const char *const for_routers[] = {"/prefix", "/namespaces", NULL};
    const struct oc_kv_manager *m = manager;
    unsigned right = OC_RIGHT_ADMIN;

    if (is_one_of(path, open)) {
        return 0;
    }
    if (!oc_auth_grant_header(m->security.tokens, authorization, ret)) {
        return OC_E_UNAUTHENTICATED;
    }
    if (oc_span_equal(path, OC_SPAN_LIT("/metrics"))) {
        right = OC_RIGHT_METRICS;
    } else if (is_one_of(path, for_routers)) {
        right = OC_RIGHT_ROUTER;
    }
    return oc_grant_has(ret, right) ? 0 : OC_E_PERMISSION;
}

static int check_user(struct oc_call *call, struct oc_error *err) {
    uint32_t *verdict = oc_call_connection_number(call), uid;

    if (*verdict == OWN_CONNECTION) {
        return 0;
    }
    int r = oc_call_peer_user(call, &uid, err);
    if (r != 0) {
        return r;
    }
    if (uid != 0 && uid != geteuid()) {
        return oc_error_set(err, OC_E_PERMISSION, "the caller runs as user %u", uid);
    }
    *verdict = OWN_CONNECTION;
    return 0;
}

bool oc_kv_http_admit(struct oc_call *call, const struct oc_kv_manager *m) {
    struct oc_error why;

    if (!oc_span_equal(oc_http_call_verb(call), OC_SPAN_LIT("POST"))) {
        (void)oc_call_add_header(call, "allow", OC_SPAN_LIT("POST")); /* the body says it too */
        oc_kv_http_error(call, 405, "use POST");
        return false;
    }
    /* A browser may well run as the manager's user. */
    if (oc_call_header(call, "origin").len > 0) {
        oc_kv_http_error(call, 403, "POST is not accepted from web pages");
        return false;
    }
    if (m->security.tokens != NULL || m->cfg.remote_admin || check_user(call, &why) == 0) {
        return true;
    }
    oc_kv_http_reply(call, 403,
                     json_pack("{s:s+}", "error", why.msg,
                               "; POST needs root or the manager's user on its host, or a token "
                               "(--http-token-file)"));
    return false;
}
