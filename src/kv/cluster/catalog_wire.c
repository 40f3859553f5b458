/* Between the generated message types and core/kv/catalog. Every field that comes from a peer is
 * checked here, before anything changes. */
#include "kv/cluster/catalog_wire.h"

#include <inttypes.h>

#include "core/kv/member/member.h"

static struct oc_span span_of(ProtobufCBinaryData bytes) {
    return oc_span(bytes.data, bytes.len);
}

/* The encoder only reads the bytes. */
static ProtobufCBinaryData bytes_of(const void *p, size_t len) {
    return (ProtobufCBinaryData){.len = len, .data = (uint8_t *)p};
}

/* ---- the caller ---- */

static size_t routes_init(struct oc_kv_routes *r, const struct oc_kv_envelope *envelope,
                          unsigned shards) {
    size_t count = 0;

    for (unsigned shard = 0; shard < OC_KV_SHARDS; shard++) {
        if ((shards & 1u << shard) != 0) {
            Orbitkv__V1__CatalogRoute *route = &r->routes[count];

            orbitkv__v1__catalog_route__init(route);
            route->shard = shard;
            route->placement = envelope->placement;
            route->incarnation = bytes_of(envelope->to, sizeof *envelope->to);
            r->pointers[count++] = route;
        }
    }
    return count;
}

void oc_kv_sync_request_init(struct oc_kv_sync_request *r, const struct oc_kv_envelope *envelope,
                             unsigned shards, const struct oc_kv_update *update) {
    Orbitkv__V1__SyncInventoryRequest *m = &r->message;
    unsigned touched = update->count > 0 ? 0 : shards & -shards; /* a request needs a route */

    for (size_t i = 0; i < update->count; i++) {
        touched |= oc_kv_shard_bit(update->ids[i]);
    }
    orbitkv__v1__sync_inventory_request__init(m);
    m->version = OC_KV_PEER_VERSION;
    m->features = OC_KV_PEER_FEATURES;
    m->n_routes = routes_init(&r->routes, envelope, touched);
    m->routes = r->routes.pointers;
    m->owner = bytes_of(envelope->from, sizeof *envelope->from);
    m->generation = update->generation;
    m->index = update->index;
    m->commit = update->commit;
    m->n_ids = update->count;
    m->ids = update->ids;
    m->n_sequences = update->count;
    m->sequences = update->sequences;
    m->tenants = bytes_of(update->shares, update->shares != NULL ? update->count : 0);
}

void oc_kv_locate_request_init(struct oc_kv_locate_request *r,
                               const struct oc_kv_envelope *envelope,
                               const struct oc_kv_batch *batch) {
    Orbitkv__V1__LocateBlocksRequest *m = &r->message;

    orbitkv__v1__locate_blocks_request__init(m);
    m->version = OC_KV_PEER_VERSION;
    m->features = OC_KV_PEER_FEATURES;
    m->n_routes = routes_init(&r->routes, envelope, batch->shards);
    m->routes = r->routes.pointers;
    m->requester = bytes_of(envelope->from, sizeof *envelope->from);
    m->namespace_digest = bytes_of(&batch->ns, sizeof batch->ns);
    m->lengths = bytes_of(batch->keys.lengths, batch->keys.count);
    m->hashes = bytes_of(batch->keys.hashes, oc_kv_keys_bytes(batch->keys));
}

int oc_kv_sync_reply_read(const Orbitkv__V1__SyncInventoryResponse *reply,
                          const struct oc_kv_update *update, struct oc_kv_ack *ret) {
    if (reply->version != OC_KV_PEER_VERSION || reply->generation != update->generation ||
        reply->index != update->index || (reply->has_room && reply->missing == 0)) {
        return OC_E_INTERNAL;
    }
    *ret = (struct oc_kv_ack){.missing = reply->missing,
                              .has_room = reply->has_room,
                              .complete = reply->complete,
                              .wants_uses = reply->wants_uses};
    return OC_OK;
}

static bool locate_reply_valid(const Orbitkv__V1__LocateBlocksResponse *reply, size_t count) {
    size_t owners = reply->owners.len / sizeof(struct oc_kv_uuid);
    size_t replicas = 0;

    if (reply->version != OC_KV_PEER_VERSION || reply->counts.len != count ||
        reply->owners.len % sizeof(struct oc_kv_uuid) != 0) {
        return false;
    }
    for (size_t i = 0; i < count; i++) {
        if (reply->counts.data[i] > OC_KV_CANDIDATES_MAX) {
            return false;
        }
        replicas += reply->counts.data[i];
    }
    if (reply->n_owner_indexes != replicas || reply->n_sequences != replicas) {
        return false;
    }
    for (size_t i = 0; i < replicas; i++) {
        if (reply->owner_indexes[i] >= owners || reply->sequences[i] == 0) {
            return false;
        }
    }
    return true;
}

int oc_kv_locate_reply_read(const Orbitkv__V1__LocateBlocksResponse *reply, const uint64_t *ids,
                            size_t count, struct oc_kv_candidates *cache, uint64_t now_ns) {
    size_t replica = 0;

    if (!locate_reply_valid(reply, count)) {
        return OC_E_INTERNAL;
    }
    for (size_t i = 0; i < count; i++) {
        struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];

        for (size_t k = 0; k < reply->counts.data[i]; k++, replica++) {
            size_t offset = reply->owner_indexes[replica] * sizeof row[k].owner;

            memcpy(&row[k].owner, reply->owners.data + offset, sizeof row[k].owner);
            row[k].sequence = reply->sequences[replica];
        }
        oc_kv_candidates_put(cache, ids[i], row, reply->counts.data[i], now_ns);
    }
    return OC_OK;
}

/* ---- the host ---- */

static int check_route(const struct oc_kv_host *host, const Orbitkv__V1__CatalogRoute *route,
                       struct oc_error *err) {
    if (route->shard >= OC_KV_SHARDS) {
        return oc_error_set(err, OC_E_INVALID, "there is no shard %" PRIu32, route->shard);
    }
    if (route->placement != host->placement) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "this manager's placement is %016" PRIx64
                            "; give all managers the same --catalog-nodes",
                            host->placement);
    }
    if (!oc_span_equal(span_of(route->incarnation),
                       oc_span(host->incarnation, sizeof *host->incarnation))) {
        return oc_error_set(err, OC_E_PRECONDITION, "the request is for another incarnation");
    }
    if ((host->directory->hosted & 1u << route->shard) == 0) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "shard %" PRIu32 " is not placed on this manager", route->shard);
    }
    return OC_OK;
}

/* Returns the set of shards that have a route, or an error. */
static int check_routes(const struct oc_kv_host *host, uint32_t version,
                        Orbitkv__V1__CatalogRoute *const *routes, size_t count,
                        struct oc_error *err) {
    int shards = 0;

    if (version != OC_KV_PEER_VERSION) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "peer protocol version %" PRIu32
                            " is not supported; this manager speaks %u",
                            version, OC_KV_PEER_VERSION);
    }
    if (count == 0 || count > OC_KV_SHARDS) {
        return oc_error_set(err, OC_E_INVALID, "a request has 1 to %u routes", OC_KV_SHARDS);
    }
    if (host->incarnation == NULL) {
        return oc_error_set(err, OC_E_PRECONDITION, "this manager is not registered");
    }
    for (size_t i = 0; i < count; i++) {
        int r = check_route(host, routes[i], err);

        if (r < 0) {
            return r;
        }
        shards |= 1 << routes[i]->shard;
    }
    return shards;
}

static int check_routed(uint64_t id, int shards, struct oc_error *err) {
    if (((unsigned)shards & oc_kv_shard_bit(id)) == 0) {
        return oc_error_set(err, OC_E_INVALID, "a block is in shard %u, which has no route",
                            oc_kv_shard(id));
    }
    return OC_OK;
}

int oc_kv_host_sync(const struct oc_kv_host *host, const Orbitkv__V1__SyncInventoryRequest *request,
                    Orbitkv__V1__SyncInventoryResponse *ret, struct oc_error *err) {
    const struct oc_kv_update update = {
        .generation = request->generation,
        .index = request->index,
        .commit = request->commit,
        .count = request->n_ids,
        .ids = request->ids,
        .sequences = request->sequences,
        .shares = request->tenants.len > 0 ? request->tenants.data : NULL,
    };
    int shards = check_routes(host, request->version, request->routes, request->n_routes, err);
    struct oc_kv_uuid owner;
    struct oc_kv_ack ack;

    if (shards < 0) {
        return shards;
    }
    if (!oc_kv_uuid_parse(span_of(request->owner), &owner) ||
        request->n_ids != request->n_sequences ||
        (update.shares != NULL && request->n_ids != request->tenants.len)) {
        return oc_error_set(
            err, OC_E_INVALID,
            "an update needs an owner of 16 bytes, and a sequence and any tenant for each id");
    }
    for (size_t i = 0; i < update.count; i++) {
        if (check_routed(update.ids[i], shards, err) < 0) {
            return OC_E_INVALID;
        }
    }
    if (!host->is_member(host->arg, &owner) || oc_kv_uuid_equal(&owner, host->incarnation)) {
        return oc_error_set(err, OC_E_PRECONDITION, "the owner is not a peer of this manager");
    }
    int r = oc_kv_directory_apply(host->directory, &owner, &update, &ack, err);
    if (r < 0) {
        return r;
    }
    orbitkv__v1__sync_inventory_response__init(ret);
    ret->version = request->version;
    ret->features = OC_KV_PEER_FEATURES;
    ret->generation = update.generation;
    ret->index = update.index;
    ret->missing = ack.missing;
    ret->has_room = ack.has_room;
    ret->complete = ack.complete;
    ret->wants_uses = ack.wants_uses;
    return OC_OK;
}

static void locate_reply_init(struct oc_kv_locate_reply *reply, uint32_t version) {
    Orbitkv__V1__LocateBlocksResponse *m = &reply->message;

    orbitkv__v1__locate_blocks_response__init(m);
    m->version = version;
    m->features = OC_KV_PEER_FEATURES;
    m->owners = bytes_of(reply->owners, 0);
    m->counts = bytes_of(reply->counts, 0);
    m->owner_indexes = reply->owner_indexes;
    m->sequences = reply->sequences;
}

static void locate_reply_add(struct oc_kv_locate_reply *reply,
                             const struct oc_kv_candidate *candidate) {
    Orbitkv__V1__LocateBlocksResponse *m = &reply->message;
    size_t owners = m->owners.len / sizeof candidate->owner;
    uint32_t i = 0;

    while (i < owners && !oc_kv_uuid_equal(&reply->owners[i], &candidate->owner)) {
        i++;
    }
    if (i == owners) {
        reply->owners[i] = candidate->owner;
        m->owners.len += sizeof candidate->owner;
    }
    m->owner_indexes[m->n_owner_indexes++] = i;
    m->sequences[m->n_sequences++] = candidate->sequence;
}

int oc_kv_host_locate(const struct oc_kv_host *host,
                      const Orbitkv__V1__LocateBlocksRequest *request,
                      struct oc_kv_locate_reply *ret, struct oc_error *err) {
    int shards = check_routes(host, request->version, request->routes, request->n_routes, err);
    struct oc_kv_uuid requester;
    struct oc_kv_digest ns;
    struct oc_kv_keys keys;

    if (shards < 0) {
        return shards;
    }
    if (!oc_kv_uuid_parse(span_of(request->requester), &requester) ||
        request->namespace_digest.len != sizeof ns) {
        return oc_error_set(err, OC_E_INVALID,
                            "a lookup needs a requester of 16 bytes and a namespace of 32");
    }
    if (!oc_kv_keys_parse(span_of(request->lengths), span_of(request->hashes), &keys) ||
        keys.count == 0 || keys.count > OC_KV_BATCH_KEYS) {
        return oc_error_set(err, OC_E_INVALID,
                            "a lookup has 1 to %u hashes that are not empty, with their lengths",
                            OC_KV_BATCH_KEYS);
    }
    memcpy(&ns, request->namespace_digest.data, sizeof ns);
    locate_reply_init(ret, request->version);
    for (uint64_t seed = oc_kv_id_seed(&ns); keys.count > 0;) {
        uint64_t id = oc_kv_id(seed, oc_kv_keys_next(&keys));
        struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];

        if (check_routed(id, shards, err) < 0) {
            return OC_E_INVALID;
        }
        size_t count = oc_kv_directory_locate(host->directory, id, &requester, row);
        ret->counts[ret->message.counts.len++] = (uint8_t)count;
        for (size_t i = 0; i < count; i++) {
            locate_reply_add(ret, &row[i]);
        }
    }
    return OC_OK;
}
