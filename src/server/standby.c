/* A small server that exists only during a stall. It touches nothing of the service, whose locks a
 * stalled thread may hold. Its connections end with it, so that clients return to the workers. */
#include "server/standby.h"

#include "base/check.h"
#include "server/watchdog.h"

#define CONNECTIONS_MAX 256u
#define IDLE_MS         500u /* so that refused clients leave room for probes */
#define DRAIN_MS        200u
#define WAITING         "waiting for a disk or driver; see the log"

static const char *reason(void *service) {
    const struct oc_standby *s = service;

    return atomic_load(s->stuck) ? OC_WATCHDOG_STUCK : WAITING;
}

static void refuse(struct oc_http *req, void *service) {
    oc_watchdog_refuse(req, reason(service));
}

static void health(struct oc_http *req, void *service) {
    const struct oc_standby *s = service;

    if (atomic_load(s->stuck)) {
        oc_watchdog_refuse(req, OC_WATCHDOG_STUCK);
    } else {
        oc_http_reply(req, 200, "application/json", OC_SPAN_LIT("{\"status\":\"ok\"}"));
    }
}

static void on_accepted(void *worker, struct oc_tcp *tcp) {
    oc_rpc_worker_accept(worker, tcp);
}

static int start(struct oc_standby *s, const struct oc_listener *port) {
    static const struct oc_http_route routes[] = {{.path = "/health", .handle = health},
                                                  {.path = "/healthz", .handle = health}};
    const struct oc_rpc_config rpc = {.routes = routes,
                                      .route_count = OC_ARRAY_LEN(routes),
                                      .not_found = refuse,
                                      .closed_for_calls = reason,
                                      .service = s,
                                      .idle_ms = IDLE_MS,
                                      .tls = s->tls};
    struct oc_loop *loop = oc_loop_current();
    int r = oc_rpc_server_new(&rpc, &s->server, NULL);

    if (r != 0 || (r = oc_rpc_worker_new(s->server, loop, NULL, &s->worker)) != 0) {
        return r;
    }
    struct oc_worker_slot slot = {loop, on_accepted, s->worker};
    const struct oc_listener_config listener = {.addr = "the HTTP port",
                                                .shared_with = port,
                                                .max_connections = CONNECTIONS_MAX,
                                                .workers = &slot,
                                                .worker_count = 1};
    return oc_listener_open(loop, &listener, &s->listener, NULL);
}

static void on_drained(void *arg) {
    struct oc_standby *s = arg;

    s->state = OC_STANDBY_DRAINED;
}

void oc_standby_step(struct oc_standby *s, const struct oc_listener *port) {
    if (s->state == OC_STANDBY_OFF && port != NULL) {
        if (start(s, port) == 0) {
            s->state = OC_STANDBY_SERVING;
        } else {
            oc_standby_done(s);
        }
    } else if (s->state == OC_STANDBY_SERVING && port == NULL) {
        s->state = OC_STANDBY_DRAINING;
        oc_listener_close(OC_TAKE(s->listener));
        oc_rpc_worker_drain(s->worker, DRAIN_MS, on_drained, s);
    } else if (s->state == OC_STANDBY_DRAINED) {
        oc_standby_done(s);
    }
}

void oc_standby_done(struct oc_standby *s) {
    oc_rpc_worker_free(OC_TAKE(s->worker));
    if (s->server != NULL) {
        oc_rpc_server_free(OC_TAKE(s->server));
    }
    s->state = OC_STANDBY_OFF;
}
