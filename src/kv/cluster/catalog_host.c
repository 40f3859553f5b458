/* The catalog as a host: its two gRPC methods, and freeing old inventories in small steps. */
#include "kv/cluster/catalog_int.h"

/* Both requests are smaller than this; the rest is for fields of later versions. */
#define REQUEST_BYTES_MAX (OC_KV_BATCH_BYTES + 4096u)
#define REAP_STEPS        1024u
/* When many owners send snapshots at once, one loop iteration applies about so many records and
 * then refuses further large updates, which their owners send again. */
#define ITERATION_RECORDS    4096u
#define SMALL_UPDATE_RECORDS 64u

void oc_kv_catalog_on_reap(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, reap_timer);

    if (oc_kv_directory_reap(&c->directory, REAP_STEPS)) {
        oc_kv_catalog_wake(timer, 0);
    }
}

static struct oc_kv_host host_of(struct oc_kv_catalog *c) {
    const struct oc_kv_members *members = c->cfg.members;

    return (struct oc_kv_host){
        .directory = &c->directory,
        .placement = c->placement.fingerprint,
        .incarnation =
            oc_kv_members_admits(members) ? &oc_kv_members_self(members)->incarnation : NULL,
        .is_member = oc_kv_catalog_is_member,
        .arg = c,
    };
}

static void observe(struct oc_kv_catalog *c, enum oc_kv_catalog_method method, int code,
                    uint64_t start_ns) {
    /* Both metrics have the same labels, and so the same series. */
    uint32_t series =
        oc_metrics_series(c->metrics, OC_KV_CM_RPC_REQUESTS, method, (unsigned)-code, 0);

    oc_metrics_inc(c->metrics, OC_KV_CM_RPC_REQUESTS, series);
    oc_metrics_observe(c->metrics, OC_KV_CM_RPC_DURATION, series, oc_mono_ns() - start_ns);
}

static int admit_records(struct oc_kv_catalog *c, size_t count, struct oc_error *err) {
    if (c->iteration_ns != oc_kv_catalog_now(c)) {
        c->iteration_ns = oc_kv_catalog_now(c);
        c->iteration_records = 0;
    }
    if (c->iteration_records >= ITERATION_RECORDS && count > SMALL_UPDATE_RECORDS) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the catalog is busy; send the update again");
    }
    c->iteration_records += count;
    return OC_OK;
}

static void handle_sync(struct oc_call *call, const struct oc_kv_services *services,
                        const ProtobufCMessage *message) {
    const Orbitkv__V1__SyncInventoryRequest *request = (const void *)message;
    struct oc_kv_catalog *c = services->catalog;
    const struct oc_kv_host host = host_of(c);
    uint64_t start_ns = oc_mono_ns();
    Orbitkv__V1__SyncInventoryResponse reply;
    struct oc_error err;
    int r = admit_records(c, request->n_ids, &err);

    r = r < 0 ? r : oc_kv_host_sync(&host, request, &reply, &err);
    if (r < 0) {
        oc_kv_refuse(call, r, err.msg);
    } else {
        oc_kv_reply(call, &reply.base);
    }
    if (request->index == 0 || request->commit) {
        oc_kv_catalog_wake(&c->reap_timer, 0);
    }
    observe(c, OC_KV_METHOD_SYNC, r, start_ns);
}

static void handle_locate(struct oc_call *call, const struct oc_kv_services *services,
                          const ProtobufCMessage *message) {
    const struct oc_kv_host host = host_of(services->catalog);
    uint64_t start_ns = oc_mono_ns();
    struct oc_kv_locate_reply reply;
    struct oc_error err;
    int r = oc_kv_host_locate(&host, (const void *)message, &reply, &err);

    if (r < 0) {
        oc_kv_refuse(call, r, err.msg);
    } else {
        oc_kv_reply(call, &reply.message.base);
    }
    observe(services->catalog, OC_KV_METHOD_LOCATE, r, start_ns);
}

static void on_sync(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__sync_inventory_request__descriptor, handle_sync);
}

static void on_locate(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__locate_blocks_request__descriptor, handle_locate);
}

const struct oc_method oc_kv_catalog_methods[] = {
    {.path = OC_KV_SYNC_PATH, .message = on_sync, .max_message_bytes = REQUEST_BYTES_MAX},
    {.path = OC_KV_LOCATE_PATH, .message = on_locate, .max_message_bytes = REQUEST_BYTES_MAX},
};
const size_t oc_kv_catalog_method_count = OC_ARRAY_LEN(oc_kv_catalog_methods);
