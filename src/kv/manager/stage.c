/* A staged request waits until the SSD can add nothing more, or until its deadline. The source then
 * grants the prefix that is in the pool, and the requester asks again for the rest. */
#include "kv/manager/stage.h"

#include <stdlib.h>

#include "kv/manager/manager.h"
#include "proto/orbitkv_transfer.pb-c.h"

/* The requester sees no progress until the grant, so one request reads only this much. */
#define STAGE_BYTES (UINT64_C(32) << 20)
/* Each holds a copy of its request. Further ones get only what is in the pool. */
#define STAGED_MAX 1024u

struct staged {
    struct oc_kv_ssd_waiter waiter;
    struct oc_kv_manager *manager;
    struct oc_call *call;
    size_t len;
    uint8_t message[];
};

static void authorize(struct oc_call *call, struct oc_span message) {
    const struct oc_method *method = oc_kv_source_methods;

    while (strcmp(method->path, OC_KV_AUTHORIZE_PATH) != 0) {
        method++;
    }
    method->message(call, message);
}

static void on_request(struct oc_call *call, struct oc_span message);

static void on_loaded(struct oc_kv_ssd_waiter *w) {
    struct staged *s = OC_CONTAINER(w, struct staged, waiter);

    s->manager->staged_count--;
    oc_call_set_user(s->call, NULL);
    if (!oc_call_finished(s->call)) {
        on_request(s->call, oc_span(s->message, s->len));
    }
    free(s);
}

/* True if it waits. What is wrong with a request is left to the source to report. */
static bool load(struct oc_kv_manager *m, const Orbitkv__V1__AuthorizeTransferRequest *rq,
                 bool ahead, struct staged *s) {
    struct oc_kv_namespace *ns =
        rq->namespace_digest.len == sizeof(struct oc_kv_digest)
            ? oc_kv_namespace_find(&m->cache.store, (const void *)rq->namespace_digest.data)
            : NULL;
    uint64_t room = oc_windows_room(&m->source.windows);
    struct oc_kv_uuid requester;
    struct oc_kv_keys keys;

    if (ns == NULL || room < ns->block_bytes || !oc_kv_members_admits(m->transfer.members) ||
        !oc_kv_uuid_parse(oc_kv_field_span(rq->requester), &requester) ||
        oc_kv_members_by_incarnation(m->transfer.members, &requester) == NULL ||
        !oc_kv_keys_parse(oc_kv_field_span(rq->hash_lengths), oc_kv_field_span(rq->hashes),
                          &keys)) {
        return false;
    }
    size_t part = (STAGE_BYTES + ns->block_bytes - 1) / ns->block_bytes;
    keys = oc_kv_keys_take(&keys, (ahead ? 2 : 1) * part);
    return oc_kv_ssd_read(&m->cache.ssd, ns, keys, room / ns->block_bytes, &s->waiter);
}

static void on_request(struct oc_call *call, struct oc_span message) {
    struct oc_kv_manager *m =
        OC_CONTAINER(oc_rpc_worker_user(oc_call_worker(call)), struct oc_kv_manager, services);
    Orbitkv__V1__AuthorizeTransferRequest *rq =
        m->cache.store.ssd.count > 0 && m->staged_count < STAGED_MAX
            ? orbitkv__v1__authorize_transfer_request__unpack(NULL, message.len, message.p)
            : NULL;
    struct staged *s = rq != NULL ? malloc(sizeof *s + message.len) : NULL;

    if (s != NULL) {
        oc_kv_ssd_waiter_init(&s->waiter, on_loaded);
    }
    if (s != NULL && load(m, rq, false, s)) {
        m->staged_count++;
        s->manager = m;
        s->call = call;
        s->len = message.len;
        memcpy(s->message, message.p, message.len);
        oc_call_set_user(call, s);
    } else {
        authorize(call, message);
        /* Read the next part while this one is sent. */
        if (s != NULL && load(m, rq, true, s)) {
            oc_list_remove(&s->waiter.link);
        }
        free(s);
    }
    orbitkv__v1__authorize_transfer_request__free_unpacked(rq, NULL);
}

static void on_closed(struct oc_call *call, int code) {
    struct staged *s = oc_call_user(call);

    (void)code; /* nobody is left to tell */
    if (s != NULL) {
        s->manager->staged_count--;
        oc_list_remove(&s->waiter.link);
        free(s);
    }
}

void oc_kv_stage_install(struct oc_method *methods, size_t count) {
    for (struct oc_method *method = methods; method < methods + count; method++) {
        if (strcmp(method->path, OC_KV_AUTHORIZE_PATH) == 0) {
            OC_CHECK(method->closed == NULL);
            method->message = on_request;
            method->closed = on_closed;
        }
    }
}
