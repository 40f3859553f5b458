/* The plain HTTP pages that a load balancer, an orchestrator and Prometheus ask for. Health is that
 * the process answers at all; ready is that it serves. */
#include <inttypes.h>
#include <stdio.h>

#include "object/admin/admin.h"
#include "object/admin/ui.h"
#include "object/http/http_api.h"
#include "object/remote/ring_peers.h"
#include "object/replica/replica.h"
#include "server/metrics.h"
#include "server/watchdog.h"

static void reply_json(struct oc_http *req, int status, const char *body) {
    oc_http_reply(req, status, "application/json", oc_span_str(body));
}

static bool refuse_if_stuck(struct oc_http *req, const struct oc_svc *s) {
    bool stuck = oc_watchdog_stuck(s->cfg.watchdog);

    if (stuck) {
        oc_watchdog_refuse(req, OC_WATCHDOG_STUCK);
    }
    return stuck;
}

static void health(struct oc_http *req, void *service) {
    if (!refuse_if_stuck(req, service)) {
        reply_json(req, 200, "{\"status\":\"ok\"}");
    }
}

static void answer_unready(struct oc_http *req, struct oc_svc *s, const char *otherwise) {
    char reason[OC_REPLICA_REASON_MAX];
    char body[OC_REPLICA_REASON_MAX + 64];

    (void)snprintf(body, sizeof body, "{\"status\":\"not_ready\",\"reason\":\"%s\"}",
                   oc_svc_refuses(s, reason) ? reason : otherwise);
    reply_json(req, 503, body);
}

static void answer_probe(struct oc_http *req, void *service, enum oc_probe probe) {
    struct oc_svc *s = (struct oc_svc *)service;
    struct oc_load_progress p;
    const char *refusal;
    char body[256];
    bool isolated;

    if (refuse_if_stuck(req, s)) {
        return;
    }
    if (atomic_load(&s->unwritable)) {
        reply_json(req, 503, "{\"status\":\"not_ready\",\"reason\":\"disk not writable\"}");
        return;
    }
    switch (oc_svc_part(s, &isolated)) {
    case OC_SVC_NO_MEMBER:
        answer_unready(req, s, "coordinator not active");
        return;
    case OC_SVC_MEMBER:
        refusal = oc_svc_probe_failure(s, probe);
        if (refusal != NULL) {
            answer_unready(req, s, refusal);
            return;
        }
        if (isolated && oc_svc_get_phase(s) == OC_SVC_READY) {
            reply_json(req, 200, "{\"status\":\"ready\",\"isolated\":true}");
            return;
        }
        break;
    case OC_SVC_ALONE:
        break;
    }
    switch (oc_svc_get_phase(s)) {
    case OC_SVC_READY:
        reply_json(req, 200, "{\"status\":\"ready\"}");
        return;
    case OC_SVC_DRAINING:
        reply_json(req, 503, "{\"status\":\"not_ready\",\"reason\":\"shutting down\"}");
        return;
    case OC_SVC_LOADING:
        break;
    }
    switch (atomic_load(&s->load)) {
    case OC_SVC_LOADED:
        reply_json(req, 503, "{\"status\":\"not_ready\",\"reason\":\"not marked ready\"}");
        return;
    case OC_SVC_LOAD_FAILED:
        reply_json(req, 503, "{\"status\":\"not_ready\",\"reason\":\"loading failed\"}");
        return;
    default:
        oc_objects_load_progress(s->cfg.objects, &p);
        (void)snprintf(body, sizeof body,
                       "{\"status\":\"not_ready\",\"reason\":\"loading\",\"bytes_done\":%" PRIu64
                       ",\"bytes_total\":%" PRIu64 ",\"records\":%" PRIu64 "}",
                       p.bytes_done, p.bytes_total, p.records);
        reply_json(req, 503, body);
    }
}

static void ready(struct oc_http *req, void *service) {
    answer_probe(req, service, OC_PROBE_READY);
}

static void ready_for_traffic(struct oc_http *req, void *service) {
    answer_probe(req, service, OC_PROBE_TRAFFIC);
}

static void ready_for_restart(struct oc_http *req, void *service) {
    answer_probe(req, service, OC_PROBE_RESTART);
}

static int write_refusals(struct oc_svc *s, struct oc_buf *page) {
    static const char name[] = "ocache_resp_unsupported_total";
    struct oc_refusal one;
    int r = oc_buf_printf(page,
                          "# HELP %s Redis commands that were refused because they, or their "
                          "options or scripts, are not supported.\n# TYPE %s counter\n",
                          name, name);

    for (unsigned i = 0; r >= 0 && oc_svc_refusal_at(s, i, &one); i++) {
        r = oc_buf_printf(page, "%s{command=\"%s\"} %" PRIu64 "\n", name, one.name, one.count);
    }
    return r < 0 ? r : 0;
}

static int write_metrics(void *service, struct oc_buf *page) {
    struct oc_svc *s = (struct oc_svc *)service;
    uint64_t now_ns = oc_clock_now(oc_clock_real()).mono_ns;
    int r = oc_metrics_write(s->metrics, page);

    r = r != 0 ? r : write_refusals(s, page);
    return r != 0 ? r : oc_peer_board_write(&s->board, now_ns, page);
}

static void metrics(struct oc_http *req, void *service) {
    oc_metrics_reply(req, "ocache", write_metrics, service);
}

static void openapi(struct oc_http *req, void *service) {
    extern const unsigned char oc_openapi[];
    extern const size_t oc_openapi_bytes;

    (void)service;
    oc_http_reply(req, 200, "application/yaml", oc_span(oc_openapi, oc_openapi_bytes));
}

/* The shape that clients of the JSON API know for a path that is not there. */
void oc_svc_not_found(struct oc_http *req, void *service) {
    (void)service;
    if (oc_span_equal(oc_http_path(req), OC_SPAN_LIT("/"))) {
        reply_json(
            req, 404,
            "{\"code\":5,\"message\":\"Not Found: the status page is at /ui\",\"details\":[]}");
        return;
    }
    reply_json(req, 404, "{\"code\":5,\"message\":\"Not Found\",\"details\":[]}");
}

static const struct oc_http_route routes[] = {
    {.path = "/health", .handle = health},
    {.path = "/healthz", .handle = health},
    {.path = "/ready", .handle = ready},
    {.path = "/readyz", .handle = ready},
    {.path = "/ready/traffic", .handle = ready_for_traffic},
    {.path = "/ready/restart", .handle = ready_for_restart},
    {.path = "/metrics", .handle = metrics},
    {.path = "/ui", .handle = oc_ui_page},
    {.path = "/ui/", .handle = oc_ui_redirect},
    {.path = "/ui/page.css", .handle = oc_ui_style},
    {.path = "/ui/page.js", .handle = oc_ui_script},
    {.path = "/ui/data", .handle = oc_ui_data},
    {.path = "/v1/cache", .calls = &oc_svc_http_calls},
    {.path = "/v1/cache-entries", .calls = &oc_svc_http_calls},
    {.path = "/v1/topology", .calls = &oc_svc_http_calls},
    {.path = "/v1/openapi.yaml", .handle = openapi},
    {.path = "/v1/batch/get", .calls = &oc_svc_http_calls},
    {.path = "/v1/batch/put", .calls = &oc_svc_http_calls},
    {.path = "/v1/batch/delete", .calls = &oc_svc_http_calls},
    {.path = "/v1/objects", .calls = &oc_svc_http_calls},
    {.path = "/v1/objects/", .prefix = true, .calls = &oc_svc_http_calls},
    {.path = "/v1/cache/", .prefix = true, .calls = &oc_svc_http_calls},
};

const struct oc_http_route *oc_svc_routes(size_t *ret_count) {
    *ret_count = OC_ARRAY_LEN(routes);
    return routes;
}

void oc_svc_observe(void *service, const struct oc_method *method, int code, uint64_t duration_ns,
                    const char *peer, bool from_peer) {
    struct oc_svc *s = (struct oc_svc *)service;
    int index = oc_svc_method_index(s, method);

    if (index >= 0) {
        oc_svc_count_call(s, (enum oc_svc_method)index, code, duration_ns, from_peer);
    }
    if (s->cfg.on_call != NULL) {
        s->cfg.on_call(s->cfg.on_call_user, method, peer, code, duration_ns);
    }
}
