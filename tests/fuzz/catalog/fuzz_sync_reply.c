/* A SyncInventory reply to a publisher's first update. Whatever it says, the publisher must go on,
 * and must not send again at once. */
#include "catalog_fuzz.h"
#include "core/kv/block/private.h"
#include "core/kv/catalog/publisher.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    static struct oc_kv_publisher p;
    Orbitkv__V1__SyncInventoryResponse *reply =
        orbitkv__v1__sync_inventory_response__unpack(NULL, size, data);
    struct oc_kv_store store;
    struct oc_kv_ack ack;

    if (reply == NULL) {
        return 0;
    }
    OC_CHECK(oc_kv_store_init(&store, 4096, 1) == OC_OK);
    OC_CHECK(oc_kv_publisher_init(&p, &store, 1, 4096, 1) == OC_OK);
    oc_kv_publisher_open(&p);
    int r = oc_kv_sync_reply_read(reply, oc_kv_publisher_next(&p, 0), &ack);
    if (r < 0) {
        oc_kv_publisher_failed(&p, r, 0);
    } else {
        oc_kv_publisher_acked(&p, ack, 0);
    }
    OC_CHECK(oc_kv_publisher_due_ns(&p) > 0 && oc_kv_publisher_due_ns(&p) <= OC_KV_HEARTBEAT_NS);
    oc_kv_publisher_done(&p);
    oc_kv_store_done(&store);
    orbitkv__v1__sync_inventory_response__free_unpacked(reply, NULL);
    return 0;
}
