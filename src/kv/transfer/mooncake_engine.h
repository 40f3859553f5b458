/* Starts the Mooncake Transfer Engine with the pool registered. */
#ifndef OC_KV_TRANSFER_MOONCAKE_ENGINE_H
#define OC_KV_TRANSFER_MOONCAKE_ENGINE_H

#include <stdbool.h>

#include "io/shm.h"
#include "kv/transfer/mooncake_api.h"

#define OC_KV_NICS_MAX       32u
#define OC_KV_NIC_NAME_BYTES 64u

struct oc_kv_nics {
    char names[OC_KV_NICS_MAX][OC_KV_NIC_NAME_BYTES];
    size_t count;
    bool denied; /* there is an active device that this process may not open */
};

/* The RDMA devices of this host that have an active port and that this process may open. */
void oc_kv_nics_find(struct oc_kv_nics *ret);
/* Narrows them to `names`. The error names the first that is not among them, and those that are. */
int oc_kv_nics_select(struct oc_kv_nics *nics, const char *const *names, size_t count,
                      struct oc_error *err);

struct oc_te {
    struct oc_te_api api;
    void *engine;
    char host[128];
    bool rdma;     /* false: Mooncake's TCP */
    uint16_t port; /* of its handshake */
};

/* It changes the environment, so call it before other threads start. */
int oc_te_load(struct oc_te *te, const char *addr, bool rdma, struct oc_error *err);
/* After oc_te_load. With RDMA it uses `nics`. Its ports accept only packets for the IP address of
 * `addr`, and no other thread may open a port meanwhile. The engine and its threads last until the
 * process exits, and so must the pool. */
int oc_te_start(struct oc_te *te, const struct oc_kv_nics *nics, const struct oc_shm *pool,
                struct oc_error *err);

#endif
