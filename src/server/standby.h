/* Answers on the HTTP port while the loop that accepts its connections does not run. Otherwise a
 * liveness probe would time out on a slow disk just as on a deadlock. It answers /health, and
 * everything else with 503 or UNAVAILABLE. Internal to the watchdog, and on its loop. */
#ifndef OC_SERVER_STANDBY_H
#define OC_SERVER_STANDBY_H

#include <stdatomic.h>

#include "io/tcp.h"
#include "rpc/server.h"

enum oc_standby_state {
    OC_STANDBY_OFF,
    OC_STANDBY_SERVING,
    OC_STANDBY_DRAINING,
    OC_STANDBY_DRAINED,
};

/* The owner sets the first two fields, and zeroes the rest. */
struct oc_standby {
    struct oc_tls *tls;
    const _Atomic bool *stuck;
    enum oc_standby_state state;
    struct oc_rpc_server *server;
    struct oc_rpc_worker *worker;
    struct oc_listener *listener;
};

/* Takes one step towards serving the socket of `port`, or with NULL towards being off. Call it
 * periodically: a start that fails for want of memory or descriptors is then retried. */
void oc_standby_step(struct oc_standby *s, const struct oc_listener *port);
void oc_standby_done(struct oc_standby *s); /* after the loop has stopped */

#endif
