/* What both sides of a transfer between managers work with. All of it belongs to the control loop.
 */
#ifndef OC_KV_TRANSFER_TRANSFER_H
#define OC_KV_TRANSFER_TRANSFER_H

#include "core/kv/ticket/pulse.h"
#include "kv/cluster/catalog.h"
#include "kv/transfer/tcp.h"

#define OC_KV_OPEN_WINDOW_PATH "/orbitkv.v1.Transfer/OpenTransferWindow"
#define OC_KV_AUTHORIZE_PATH   "/orbitkv.v1.Transfer/AuthorizeTransfer"
#define OC_KV_CLOSE_PATH       "/orbitkv.v1.Transfer/CloseTransfer"

struct oc_kv_transfer {
    struct oc_loop *loop;
    struct oc_kv_store *store;
    struct oc_kv_members *members;
    struct oc_kv_calls *calls;
    struct oc_kv_catalog *catalog;
    struct oc_kv_tcp *tcp;
    struct oc_kv_transport *transports[OC_TRANSPORT_COUNT]; /* NULL: not in use; never for TCP */
    struct oc_metrics *metrics;
    uint64_t timeout_ns; /* the longest that a grant, a read or a query may last */
    struct oc_pulse_limits limits;
};

#endif
