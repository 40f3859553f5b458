/* The catalog as a requester: it reads the candidate cache and the local shards, and makes the
 * calls that the finder plans. */
#include "kv/cluster/catalog_int.h"

/* ---- the candidate cache ---- */

static size_t live_candidates(struct oc_kv_catalog *c, uint64_t id,
                              struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]) {
    const struct oc_kv_answer *answer =
        oc_kv_candidates_find(&c->candidates, id, oc_kv_catalog_now(c));
    size_t count = 0;

    for (size_t i = 0; answer != NULL && i < answer->count; i++) {
        const struct oc_kv_uuid *owner = &answer->candidates[i].owner;

        if (!oc_kv_uuid_equal(owner, &c->incarnation) && oc_kv_catalog_is_member(c, owner)) {
            ret[count++] = answer->candidates[i];
        }
    }
    return count;
}

size_t oc_kv_catalog_candidates(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                                struct oc_span hash,
                                struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]) {
    return live_candidates(c, oc_kv_id(oc_kv_id_seed(ns), hash), ret);
}

void oc_kv_catalog_reject(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                          struct oc_span hash, const struct oc_kv_candidate *candidate) {
    oc_kv_candidates_reject(&c->candidates, oc_kv_id(oc_kv_id_seed(ns), hash), candidate,
                            oc_kv_catalog_now(c));
}

/* ---- calls ---- */

static void batch_end(struct oc_kv_catalog *c, struct oc_kv_batch *b, int code) {
    if (b->state == OC_KV_BATCH_SENT) {
        enum oc_kv_lookup_result failure =
            code == OC_E_DEADLINE ? OC_KV_LOOKUP_TIMEOUT : OC_KV_LOOKUP_ERROR;

        oc_kv_catalog_count(c, OC_KV_CM_LOOKUP_RPCS, code < 0 ? failure : OC_KV_LOOKUP_OK, 1);
    }
    if (b->call != NULL) {
        oc_kv_call_drop(OC_TAKE(b->call));
    }
    oc_kv_batch_end(b, code == OC_OK || code == OC_E_DEADLINE ? code : OC_E_UNAVAILABLE,
                    oc_kv_catalog_now(c));
}

static void send_batches(struct oc_kv_catalog *c);

static void on_reply(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_batch *b = arg;
    struct oc_kv_catalog *c = OC_CONTAINER(b->finder, struct oc_kv_catalog, finder);

    b->call = NULL;
    if (code == OC_OK) {
        code = oc_kv_locate_reply_read((const void *)reply, b->ids, b->keys.count, &c->candidates,
                                       oc_kv_catalog_now(c));
    }
    batch_end(c, b, code);
    send_batches(c);
}

static int send_batch(struct oc_kv_catalog *c, struct oc_kv_batch *b) {
    const struct oc_kv_member *host = oc_kv_link_member(&c->links[b->host]);
    struct oc_kv_locate_request request;
    struct oc_kv_call *call;

    if (host == NULL) {
        return OC_E_UNAVAILABLE;
    }
    const struct oc_kv_envelope envelope = {c->placement.fingerprint, &c->incarnation,
                                            &host->incarnation};
    oc_kv_locate_request_init(&request, &envelope, b);
    int r = oc_kv_call_start(c->cfg.calls, host, OC_KV_LOCATE_PATH, &request.message.base,
                             &orbitkv__v1__locate_blocks_response__descriptor, on_reply, b, &call);
    if (r == OC_OK) {
        b->call = call;
        oc_kv_catalog_count(c, OC_KV_CM_LOOKUP_KEYS, 0, b->keys.count);
    }
    return r;
}

/* It calls nobody back: what fails here is ended by the timer. */
static void send_batches(struct oc_kv_catalog *c) {
    struct oc_kv_batch *b;
    uint64_t due_ns;

    while ((b = oc_kv_finder_next(&c->finder, oc_kv_catalog_now(c))) != NULL) {
        if (send_batch(c, b) < 0) {
            c->links[b->host].lost = true;
            oc_kv_catalog_wake(&c->locate_timer, 0);
        }
    }
    if (oc_kv_finder_expiring(&c->finder, &due_ns) != NULL) {
        oc_kv_catalog_wake(&c->locate_timer, due_ns);
    }
}

void oc_kv_catalog_end_lost(struct oc_kv_catalog *c) {
    for (unsigned host = 0; host < c->placement.host_count; host++) {
        struct oc_kv_batch *b;

        /* Callbacks add no batches for the host meanwhile, because it counts as absent. */
        while (c->links[host].lost && (b = oc_kv_finder_any(&c->finder, host)) != NULL) {
            batch_end(c, b, OC_E_UNAVAILABLE);
        }
        c->links[host].lost = false;
    }
}

void oc_kv_catalog_on_locate(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, locate_timer);
    struct oc_kv_batch *b;
    uint64_t due_ns;

    oc_kv_catalog_end_lost(c);
    send_batches(c);
    b = oc_kv_finder_expiring(&c->finder, &due_ns);
    if (b != NULL && due_ns <= oc_kv_catalog_now(c)) {
        batch_end(c, b, OC_E_DEADLINE);
        send_batches(c);
    }
}

/* ---- locates ---- */

struct triage {
    struct oc_kv_catalog *catalog;
    bool reachable[OC_KV_HOSTS_MAX];
};

static int triage(void *arg, uint64_t id) {
    const struct triage *t = arg;
    struct oc_kv_catalog *c = t->catalog;
    unsigned host = oc_kv_placement_host(&c->placement, id);
    struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];
    uint64_t later_ns = oc_kv_catalog_now(c) + OC_KV_LOCATED_NS;

    if (oc_kv_candidates_find(&c->candidates, id, later_ns) != NULL &&
        live_candidates(c, id, row) > 0) {
        c->cache_hits++;
        return OC_OK;
    }
    c->cache_misses++;
    if (!t->reachable[host]) {
        return OC_E_UNAVAILABLE;
    }
    if (!c->links[host].local) {
        return OC_AGAIN;
    }
    size_t count = oc_kv_directory_locate(&c->directory, id, &c->incarnation, row);
    oc_kv_candidates_put(&c->candidates, id, row, count, oc_kv_catalog_now(c));
    return OC_OK;
}

int oc_kv_catalog_locate(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                         struct oc_kv_keys keys, oc_kv_located_fn fn, void *arg,
                         struct oc_kv_locate **ret) {
    struct triage t = {.catalog = c};
    const struct oc_kv_lookup lookup = {
        .ns = ns, .keys = keys, .triage = triage, .triage_arg = &t, .fn = fn, .arg = arg};

    if (c->stopping || !oc_kv_members_admits(c->cfg.members)) {
        return OC_E_UNAVAILABLE;
    }
    for (size_t i = 0; i < c->placement.host_count; i++) {
        t.reachable[i] = !c->links[i].lost && oc_kv_catalog_is_member(c, &c->links[i].incarnation);
    }
    int r = oc_kv_finder_locate(&c->finder, &lookup, oc_kv_catalog_now(c), ret);
    if (r == OC_AGAIN) {
        send_batches(c);
    }
    return r;
}

void oc_kv_locate_cancel(struct oc_kv_locate *locate) {
    oc_kv_finder_cancel(locate);
}
