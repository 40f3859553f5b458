/* The catalog's messages: building them, checking them, and what a host answers. It does no I/O,
 * so tests and fuzzers call it directly. A built message points into its struct and into the
 * arguments, which must not move while it is in use. */
#ifndef OC_KV_CLUSTER_CATALOG_WIRE_H
#define OC_KV_CLUSTER_CATALOG_WIRE_H

#include "core/kv/catalog/candidates.h"
#include "core/kv/catalog/directory.h"
#include "core/kv/catalog/finder.h"
#include "proto/orbitkv_catalog.pb-c.h"

#define OC_KV_SYNC_PATH      "/orbitkv.v1.Catalog/SyncInventory"
#define OC_KV_LOCATE_PATH    "/orbitkv.v1.Catalog/LocateBlocks"
#define OC_KV_HEARTBEAT_PATH "/orbitkv.v1.Catalog/Heartbeat"

/* ---- the caller ---- */

struct oc_kv_envelope {
    uint64_t placement; /* the fingerprint */
    const struct oc_kv_uuid *from, *to;
};

struct oc_kv_routes {
    Orbitkv__V1__CatalogRoute routes[OC_KV_SHARDS];
    Orbitkv__V1__CatalogRoute *pointers[OC_KV_SHARDS];
};

struct oc_kv_sync_request {
    Orbitkv__V1__SyncInventoryRequest message;
    struct oc_kv_routes routes;
};

struct oc_kv_locate_request {
    Orbitkv__V1__LocateBlocksRequest message;
    struct oc_kv_routes routes;
};

/* `shards` is the host's set. The request has routes for those that the update touches. */
void oc_kv_sync_request_init(struct oc_kv_sync_request *r, const struct oc_kv_envelope *envelope,
                             unsigned shards, const struct oc_kv_update *update);
void oc_kv_locate_request_init(struct oc_kv_locate_request *r,
                               const struct oc_kv_envelope *envelope,
                               const struct oc_kv_batch *batch);

/* Both return OC_E_INTERNAL, and change nothing, if the reply is not a valid answer. */
int oc_kv_sync_reply_read(const Orbitkv__V1__SyncInventoryResponse *reply,
                          const struct oc_kv_update *update, struct oc_kv_ack *ret);
/* Puts the owners of the blocks `ids` into the cache. */
int oc_kv_locate_reply_read(const Orbitkv__V1__LocateBlocksResponse *reply, const uint64_t *ids,
                            size_t count, struct oc_kv_candidates *cache, uint64_t now_ns);

/* ---- the host ---- */

struct oc_kv_host {
    struct oc_kv_directory *directory;
    uint64_t placement;
    const struct oc_kv_uuid *incarnation; /* NULL while it does not admit remote work */
    bool (*is_member)(void *arg, const struct oc_kv_uuid *incarnation);
    void *arg;
};

#define OC_KV_BATCH_REPLICAS (OC_KV_BATCH_KEYS * OC_KV_CANDIDATES_MAX)

struct oc_kv_locate_reply {
    Orbitkv__V1__LocateBlocksResponse message;
    struct oc_kv_uuid owners[OC_KV_BATCH_REPLICAS];
    uint8_t counts[OC_KV_BATCH_KEYS];
    uint32_t owner_indexes[OC_KV_BATCH_REPLICAS];
    uint64_t sequences[OC_KV_BATCH_REPLICAS];
};

/* The errors of both are those that orbitkv_catalog.proto lists. */
int oc_kv_host_sync(const struct oc_kv_host *host, const Orbitkv__V1__SyncInventoryRequest *request,
                    Orbitkv__V1__SyncInventoryResponse *ret, struct oc_error *err);
int oc_kv_host_locate(const struct oc_kv_host *host,
                      const Orbitkv__V1__LocateBlocksRequest *request,
                      struct oc_kv_locate_reply *ret, struct oc_error *err);

#endif
