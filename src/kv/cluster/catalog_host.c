/* The catalog as a host: its gRPC methods, and freeing old inventories in small steps. */
#include "kv/cluster/catalog_int.h"

/* Both requests are smaller than this; the rest is for fields of later versions. */
#define REQUEST_BYTES_MAX (OC_KV_BATCH_BYTES + 4096u)
#define REAP_STEPS        256u
/* When many owners send snapshots at once, the other connections wait for the next loop iteration
 * after one full update. Should an iteration reach so many records all the same, it refuses further
 * large updates, which their owners send again. */
#define ITERATION_RECORDS    4096u
#define SMALL_UPDATE_RECORDS 64u

static bool has_lookups(struct oc_kv_layout *l) {
    for (unsigned host = 0; host < l->hosts.count; host++) {
        if (oc_kv_finder_any(&l->finder, host) != NULL) {
            return true;
        }
    }
    return false;
}

void oc_kv_catalog_on_reap(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, reap_timer);

    oc_list_each_safe (link, next, &c->all_layouts) {
        struct oc_kv_layout *l = OC_CONTAINER(link, struct oc_kv_layout, link);

        if (oc_kv_directory_reap(&l->directory, REAP_STEPS)) {
            oc_kv_catalog_wake(timer, 0);
        } else if (l->role == OC_KV_RETIRED && has_lookups(l)) {
            oc_kv_catalog_wake(timer, oc_kv_catalog_now(c) + OC_NS_PER_MS);
        } else if (l->role == OC_KV_RETIRED) {
            oc_kv_layout_free(l);
        }
    }
}

/* The layout that the first route names. The current one refuses what names none. */
static struct oc_kv_host host_of(struct oc_kv_catalog *c, Orbitkv__V1__CatalogRoute *const *routes,
                                 size_t count) {
    const struct oc_kv_members *members = c->cfg.members;
    struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];

    for (size_t role = OC_KV_NEXT; count > 0 && role < OC_ARRAY_LEN(c->layouts); role++) {
        if (c->layouts[role] != NULL &&
            c->layouts[role]->placement.fingerprint == routes[0]->placement) {
            l = c->layouts[role];
        }
    }
    return (struct oc_kv_host){
        .directory = &l->directory,
        .placement = l->placement.fingerprint,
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
    if (c->iteration_records >= OC_KV_UPDATE_RECORDS) {
        oc_loop_yield(c->cfg.loop);
    }
    return OC_OK;
}

static void handle_sync(struct oc_call *call, const struct oc_kv_services *services,
                        const ProtobufCMessage *message) {
    const Orbitkv__V1__SyncInventoryRequest *request = (const void *)message;
    struct oc_kv_catalog *c = services->catalog;
    const struct oc_kv_host host = host_of(c, request->routes, request->n_routes);
    uint64_t start_ns = oc_mono_ns();
    Orbitkv__V1__SyncInventoryResponse reply;
    struct oc_error err;
    int r = admit_records(c, request->n_ids, &err);

    oc_kv_members_hear(c->cfg.members, oc_span(request->owner.data, request->owner.len));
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
    const Orbitkv__V1__LocateBlocksRequest *request = (const void *)message;
    const struct oc_kv_host host = host_of(services->catalog, request->routes, request->n_routes);
    uint64_t start_ns = oc_mono_ns();
    struct oc_kv_locate_reply reply;
    struct oc_error err;
    int r = oc_kv_host_locate(&host, request, &reply, &err);

    if (r < 0) {
        oc_kv_refuse(call, r, err.msg);
    } else {
        oc_kv_reply(call, &reply.message.base);
    }
    observe(services->catalog, OC_KV_METHOD_LOCATE, r, start_ns);
}

static void handle_heartbeat(struct oc_call *call, const struct oc_kv_services *services,
                             const ProtobufCMessage *message) {
    const Orbitkv__V1__HeartbeatRequest *request = (const void *)message;
    const Orbitkv__V1__HeartbeatResponse reply = ORBITKV__V1__HEARTBEAT_RESPONSE__INIT;

    oc_kv_members_hear(services->catalog->cfg.members,
                       oc_span(request->requester.data, request->requester.len));
    oc_kv_reply(call, &reply.base);
}

static void on_heartbeat(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__heartbeat_request__descriptor, handle_heartbeat);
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
    {.path = OC_KV_HEARTBEAT_PATH, .message = on_heartbeat, .max_message_bytes = 1024},
};
const size_t oc_kv_catalog_method_count = OC_ARRAY_LEN(oc_kv_catalog_methods);
