/* Both ends of a probe. Test blocks have a namespace of their own, which no engine can name. */
#include "kv/manager/probe.h"

#include <stdlib.h>

#include "base/rng.h"
#include "kv/manager/engines/session.h"
#include "kv/transfer/remote.h"
#include "proto/orbitkv_transfer.pb-c.h"

#define PATH        "/orbitkv.v1.Diagnosis/StoreProbe"
#define BLOCK_BYTES (UINT64_C(64) << 10)
/* The peer publishes the block in the background, so the first lookups may miss. */
#define RETRY_MS 5u
#define WAIT_NS  (2 * OC_NS_PER_S)

struct oc_kv_probe {
    struct oc_kv_manager *manager;
    struct oc_kv_namespace *ns;
    struct oc_kv_uuid peer;
    uint64_t name, deadline_ns;
    struct oc_kv_call *call;
    struct oc_kv_remote remote;
    struct oc_timer retry;
    unsigned attempts;
    const char *cause; /* of a failed transfer */
    oc_kv_probe_fn fn;
    void *arg;
};

static const struct oc_kv_digest probe_namespace = {"orbitkv probe"};

size_t oc_kv_probe_namespaces(struct oc_kv_digest ret[static 2]) {
    /* The command opens this one as an engine, to test the local tiers. */
    static const char identity[] = "orbitkv doctor";
    struct oc_error err;

    ret[0] = probe_namespace;
    int r =
        oc_kv_session_name_namespace(OC_KV_DEFAULT_TENANT, oc_span(identity, sizeof identity - 1),
                                     &(const uint64_t){BLOCK_BYTES}, 1, &ret[1], &err);
    return r == 0 ? 2 : 1;
}

bool oc_kv_is_probe_namespace(const struct oc_kv_digest *name) {
    struct oc_kv_digest probes[2];

    for (size_t i = oc_kv_probe_namespaces(probes); i-- > 0;) {
        if (memcmp(&probes[i], name, sizeof *name) == 0) {
            return true;
        }
    }
    return false;
}

static int open_namespace(struct oc_kv_store *store, struct oc_kv_namespace **ret) {
    return oc_kv_namespace_ref(store, &probe_namespace, &(const uint64_t){BLOCK_BYTES}, 1, ret,
                               NULL);
}

/* ---- the peer ---- */

static bool store_block(struct oc_kv_manager *m, uint64_t name) {
    struct oc_kv_store *store = m->cache.store;
    struct oc_kv_namespace *ns;
    struct oc_rng rng;

    if (open_namespace(store, &ns) != 0) {
        return false;
    }
    struct oc_kv_block *b = oc_kv_block_new(store, ns, oc_span(&name, sizeof name));
    oc_kv_namespace_unref(store, ns);
    if (b == NULL) {
        return false;
    }
    uint8_t *bytes = m->pool.base + b->extent.offset;
    oc_rng_init(&rng, name);
    for (size_t at = 0; at < BLOCK_BYTES; at += 8) {
        oc_store64(bytes + at, oc_rng_next(&rng));
    }
    oc_kv_block_set_crc(b, 0, oc_crc32c(0, bytes, BLOCK_BYTES));
    if ((b = oc_kv_block_seal(store, b)) != NULL) {
        oc_kv_block_unref(store, b);
    }
    return b != NULL;
}

static void handle(struct oc_call *call, const struct oc_kv_services *services,
                   const ProtobufCMessage *message) {
    const Orbitkv__V1__StoreProbeRequest *rq = (const void *)message;
    Orbitkv__V1__StoreProbeReply reply = ORBITKV__V1__STORE_PROBE_REPLY__INIT;

    if (services->manager->stopping) {
        oc_kv_refuse(call, OC_E_UNAVAILABLE, "shutting down");
    } else if (!store_block(services->manager, rq->name)) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "the pool has no room");
    } else {
        const struct oc_kv_member *self = oc_kv_members_self(services->manager->transfer.members);

        reply.incarnation = oc_kv_field(&self->incarnation, sizeof self->incarnation);
        oc_kv_reply(call, &reply.base);
    }
}

static void on_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__store_probe_request__descriptor, handle);
}

const struct oc_method oc_kv_probe_method = {
    .path = PATH, .max_message_bytes = 1024, .message = on_request};

/* ---- the caller ---- */

void oc_kv_probe_cancel(struct oc_kv_probe *p) {
    if (p->call != NULL) {
        oc_kv_call_drop(p->call);
    }
    oc_kv_remote_done(&p->remote);
    oc_timer_done(&p->retry);
    oc_kv_namespace_unref(p->manager->cache.store, p->ns);
    free(p);
}

static void finish(struct oc_kv_probe *p, const char *failure, const char *cause) {
    oc_kv_probe_fn fn = p->fn;
    void *arg = p->arg;

    oc_kv_probe_cancel(p);
    fn(arg, failure, cause);
}

/* The transport has verified the checksum of a block that is here. */
static void advance(struct oc_kv_remote *remote) {
    struct oc_kv_probe *p = OC_CONTAINER(remote, struct oc_kv_probe, remote);
    static const uint8_t length = sizeof p->name;
    const struct oc_kv_keys keys = {&length, (const void *)&p->name, 1};

    if (oc_kv_store_prefix(p->manager->cache.store, p->ns, keys, NULL) == 1) {
        finish(p, NULL, NULL);
    } else if (p->manager->stopping) {
        finish(p, "control", "shutting down");
    } else if (!oc_kv_remote_fetch(remote, p->ns, keys, 1)) {
        bool undiscovered = remote->miss == OC_KV_MISS_NOT_FOUND ||
                            remote->miss == OC_KV_MISS_DISCOVERY_FAILED ||
                            remote->miss == OC_KV_MISS_DISCOVERY_TIMEOUT;

        /* Later attempts only see that the peer is being avoided, so the first cause is kept. */
        if (!undiscovered && p->cause == NULL) {
            p->cause = oc_kv_miss_name(remote->miss);
        }
        if (oc_mono_ns() > p->deadline_ns ||
            oc_timer_start(&p->retry, (uint64_t)RETRY_MS << p->attempts++, 0) != 0) {
            finish(p, p->cause != NULL ? "transfer" : "catalog",
                   p->cause != NULL ? p->cause : oc_kv_miss_name(remote->miss));
        }
    }
}

static void attempt(struct oc_timer *timer) {
    struct oc_kv_probe *p = OC_CONTAINER(timer, struct oc_kv_probe, retry);

    oc_kv_remote_done(&p->remote);
    oc_kv_remote_init(&p->remote, &p->manager->fetcher, advance);
    advance(&p->remote);
}

static bool is_from_another(const struct oc_kv_probe *p,
                            const Orbitkv__V1__StoreProbeReply *reply) {
    return !oc_span_equal(oc_kv_field_span(reply->incarnation), oc_span(&p->peer, sizeof p->peer));
}

static void on_stored(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_probe *p = arg;

    p->call = NULL;
    p->deadline_ns = oc_mono_ns() + WAIT_NS;
    if (code != 0) {
        finish(p, "control", oc_err_name(code));
    } else if (is_from_another(p, (const void *)reply)) {
        finish(p, "control", "another manager answers at its address");
    } else {
        attempt(&p->retry);
    }
}

int oc_kv_probe_start(struct oc_kv_manager *m, const struct oc_kv_member *peer, oc_kv_probe_fn fn,
                      void *arg, struct oc_kv_probe **ret) {
    Orbitkv__V1__StoreProbeRequest rq = ORBITKV__V1__STORE_PROBE_REQUEST__INIT;
    struct oc_kv_probe *p = calloc(1, sizeof *p);

    if (p == NULL || open_namespace(m->cache.store, &p->ns) != 0) {
        free(p);
        return OC_E_EXHAUSTED;
    }
    p->manager = m;
    p->peer = peer->incarnation;
    p->fn = fn;
    p->arg = arg;
    p->name = rq.name = oc_random_seed();
    rq.requester =
        oc_kv_field(&oc_kv_members_self(m->transfer.members)->incarnation, sizeof p->peer);
    oc_kv_remote_init(&p->remote, &m->fetcher, advance);
    oc_timer_init(&p->retry, m->loop, attempt);
    int r = oc_kv_call_start(m->transfer.calls, peer, PATH, &rq.base,
                             &orbitkv__v1__store_probe_reply__descriptor, on_stored, p, &p->call);
    if (r != 0) {
        oc_kv_probe_cancel(p);
        return r;
    }
    *ret = p;
    return 0;
}
