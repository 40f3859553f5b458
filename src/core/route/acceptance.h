/* Which of two nodes must stop serving when they reject each other's tokens.
 *
 * They cannot talk, so each decides alone: a node yields if its credentials have changed since the
 * peer last answered its hello. The two agreed then, so at least one of them yields. */
#ifndef OC_CORE_ROUTE_ACCEPTANCE_H
#define OC_CORE_ROUTE_ACCEPTANCE_H

#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"

enum oc_acceptance_event {
    OC_ACCEPTANCE_GREETED, /* it has answered a hello */
    /* It has only accepted the tokens. It may still take this node for dead and serve alone. */
    OC_ACCEPTANCE_ACCEPTED,
    OC_ACCEPTANCE_REJECTED,
    OC_ACCEPTANCE_REJECTED_UNHEARD, /* likewise, and its heartbeat has timed out */
    OC_ACCEPTANCE_SILENT,           /* no answer, but the peer may be running */
    OC_ACCEPTANCE_LOST,             /* no answer, and its heartbeat has timed out */
    OC_ACCEPTANCE_STARTING,         /* admission keeps it from serving until the two agree */
    /* It has probably stopped. But a firewall or a proxy can refuse in front of one that serves. */
    OC_ACCEPTANCE_REFUSED,
};

/* After a refusal, a peer that rejects is taken to have restarted, unless it has a heartbeat and
 * gossip does not show it as starting within this time. */
#define OC_ACCEPTANCE_RESTART_NS (5 * OC_NS_PER_S)

/* For one peer. It starts zeroed. */
struct oc_acceptance {
    uint64_t agreed_version;
    uint64_t excused_until_ns; /* 0 until its first rejection after a refusal */
    bool refused;              /* since it last agreed */
    bool yields;
};

/* The outcome of a call that presented this version of the credentials, which is not 0. */
void oc_acceptance_step(struct oc_acceptance *a, enum oc_acceptance_event event, uint64_t version,
                        uint64_t now_ns);

#endif
