/* A series of SyncInventory requests, each after its length in two bytes. A refused request must
 * change nothing, the budget must hold, and everything charged must be given back. */
#include "catalog_fuzz.h"

static bool nobody(void *arg, const struct oc_kv_uuid *incarnation) {
    (void)arg;
    (void)incarnation;
    return false;
}

static uint64_t summary(const struct oc_kv_directory *d) {
    uint64_t sum = d->owners_by_incarnation.count;

    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        const struct oc_kv_shard *shard = &d->shards[s];

        OC_CHECK(shard->bytes <= d->shard_budget_bytes);
        OC_CHECK(shard->replicas <= shard->bytes / OC_KV_REPLICA_BYTES);
        sum = oc_kv_mix(oc_kv_mix(sum + shard->bytes) + shard->replicas + shard->keys.count);
    }
    return sum;
}

static void serve(const struct oc_kv_host *host, struct oc_span bytes) {
    Orbitkv__V1__SyncInventoryRequest *request =
        orbitkv__v1__sync_inventory_request__unpack(NULL, bytes.len, bytes.p);
    Orbitkv__V1__SyncInventoryResponse reply;
    struct oc_error err;
    struct oc_kv_ack ack;

    if (request == NULL) {
        return;
    }
    uint64_t before = summary(host->directory);
    int r = oc_kv_host_sync(host, request, &reply, &err);
    uint64_t after = summary(host->directory);
    if (r < 0) {
        OC_CHECK(err.code == r && after == before);
    } else {
        const struct oc_kv_update update = {.generation = request->generation,
                                            .index = request->index};

        OC_CHECK(oc_kv_sync_reply_read(&reply, &update, &ack) == OC_OK);
        OC_CHECK(oc_kv_host_sync(host, request, &reply, &err) == OC_OK);
        OC_CHECK(summary(host->directory) == after);
    }
    orbitkv__v1__sync_inventory_request__free_unpacked(request, NULL);
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t size) {
    struct oc_kv_directory d;
    const struct oc_kv_host host = fuzz_host(&d, 2);

    for (size_t at = 0; size - at >= 2;) {
        size_t len = oc_load16(data + at);

        at += 2;
        len = len < size - at ? len : size - at;
        serve(&host, oc_span(data + at, len));
        at += len;
    }
    oc_kv_directory_retain(&d, nobody, NULL);
    OC_CHECK(!oc_kv_directory_reap(&d, SIZE_MAX) && summary(&d) == 0);
    oc_kv_directory_done(&d);
    return 0;
}
