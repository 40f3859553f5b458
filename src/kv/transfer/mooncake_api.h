/* The part of the Mooncake Transfer Engine's C API that the manager calls, loaded at run time. The
 * members are named after its functions; types and constants follow its transfer_engine_c.h. */
#ifndef OC_KV_TRANSFER_MOONCAKE_API_H
#define OC_KV_TRANSFER_MOONCAKE_API_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"

#define OC_TE_READ          0
#define OC_TE_INVALID_BATCH UINT64_MAX
enum { OC_TE_WAITING = 0, OC_TE_PENDING = 1, OC_TE_COMPLETED = 4 }; /* the others are failures */

struct oc_te_request {
    int opcode;
    void *local;
    int32_t segment;
    uint64_t remote, len;
};

struct oc_te_status {
    int status;
    uint64_t transferred_bytes;
};

/* python/orbitkv_mooncake.py fills this table too, in this order. */
struct oc_te_api {
    void *(*createTransferEngine)(const char *metadata, const char *name, const char *host,
                                  uint64_t port, int discover);
    void *(*installTransport)(void *engine, const char *protocol, void **args);
    int (*getLocalIpAndPort)(void *engine, char *ret, size_t len);
    int (*registerLocalMemory)(void *engine, void *base, size_t len, const char *location,
                               int remote);
    int32_t (*openSegmentNoCache)(void *engine, const char *name); /* blocks up to a minute */
    uint64_t (*allocateBatchID)(void *engine, size_t tasks);
    int (*submitTransfer)(void *engine, uint64_t batch, struct oc_te_request *requests,
                          size_t count);
    int (*getTransferStatus)(void *engine, uint64_t batch, size_t task, struct oc_te_status *ret);
    int (*freeBatchID)(void *engine, uint64_t batch); /* fails while a task is in flight */
    void (*destroyTransferEngine)(void *engine);
};

/* Takes libtransfer_engine.so if the dynamic loader finds it, and otherwise the makers' Python
 * wheel through our adapter. Nothing is ever unloaded. It changes the environment, so call it
 * before other threads start. The error says what is missing. */
int oc_te_api_load(struct oc_te_api *ret, struct oc_error *err);

#endif
