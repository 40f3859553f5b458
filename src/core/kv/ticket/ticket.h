/* A ticket names one transfer before it is requested, so the requester can always close it, even
 * if the request or its reply is lost. The source issues the window; the requester chooses the slot
 * and advances that slot's generation for each use. */
#ifndef OC_CORE_KV_TICKET_TICKET_H
#define OC_CORE_KV_TICKET_TICKET_H

#include "core/kv/block/key.h"

#define OC_TICKET_SLOTS 64u
#define OC_TICKET_KEYS  128u /* blocks in one transfer */

/* Who moves a transfer's bytes. The numbers are on the wire, and a higher one is preferred. */
enum oc_transport {
    OC_TRANSPORT_TCP,      /* the source sends */
    OC_TRANSPORT_SHM,      /* the requester copies from the source's pool, which it has mapped */
    OC_TRANSPORT_MOONCAKE, /* the requester's network card or library reads the source's pool */
    OC_TRANSPORT_COUNT
};

/* Whether a read can be stopped. One that cannot keeps both sides' blocks until it ends. */
static inline bool oc_transport_cancellable(enum oc_transport transport) {
    return transport != OC_TRANSPORT_MOONCAKE;
}

struct oc_ticket {
    struct oc_kv_uuid window;
    uint32_t slot;
    uint64_t generation; /* from 1 */
};

#endif
