/* Which of two nodes must stop serving when they reject each other's tokens.
 *
 * They cannot talk, so each decides alone: a node yields if its credentials have changed since the
 * peer last answered its hello. The two agreed then, so at least one of them yields. */
#ifndef OC_CORE_ROUTE_ACCEPTANCE_H
#define OC_CORE_ROUTE_ACCEPTANCE_H

#include <stdbool.h>
#include <stdint.h>

enum oc_acceptance_event {
    OC_ACCEPTANCE_GREETED, /* it has answered a hello */
    /* It has only accepted the tokens. It may still take this node for dead and serve alone. */
    OC_ACCEPTANCE_ACCEPTED,
    OC_ACCEPTANCE_REJECTED,
    OC_ACCEPTANCE_SILENT, /* no answer, but the peer may be running */
    OC_ACCEPTANCE_LOST,   /* no answer, and its heartbeat has timed out */
    /* It has stopped or is starting. Admission keeps it from serving until the two agree. */
    OC_ACCEPTANCE_NOT_SERVING,
};

/* For one peer. It starts zeroed. */
struct oc_acceptance {
    uint64_t agreed_version;
    bool yields;
};

/* The outcome of a call that presented this version of the credentials, which is not 0. */
void oc_acceptance_step(struct oc_acceptance *a, enum oc_acceptance_event event, uint64_t version);

#endif
