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

void oc_kv_catalog_learn(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                         struct oc_span hash, const struct oc_kv_candidate *candidate) {
    struct oc_kv_candidate known[OC_KV_CANDIDATES_MAX], row[OC_KV_CANDIDATES_MAX] = {*candidate};
    uint64_t id = oc_kv_id(oc_kv_id_seed(ns), hash);
    size_t known_count = live_candidates(c, id, known), count = 1;

    for (size_t i = 0; i < known_count && count < OC_KV_CANDIDATES_MAX; i++) {
        if (!oc_kv_uuid_equal(&known[i].owner, &candidate->owner)) {
            row[count++] = known[i];
        }
    }
    oc_kv_candidates_put(&c->candidates, id, row, count, oc_kv_catalog_now(c));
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
    if (code < 0) {
        oc_kv_catalog_wake(&c->publish_timer, 0); /* the stream probes the host */
    }
    if (b->call != NULL) {
        oc_kv_call_drop(OC_TAKE(b->call));
    }
    oc_kv_batch_end(b, code == OC_OK || code == OC_E_DEADLINE ? code : OC_E_UNAVAILABLE,
                    oc_kv_catalog_now(c));
}

static void send_batches(struct oc_kv_layout *l);

static void on_reply(void *arg, int code, const ProtobufCMessage *reply) {
    struct oc_kv_batch *b = arg;
    struct oc_kv_layout *l = OC_CONTAINER(b->finder, struct oc_kv_layout, finder);
    struct oc_kv_catalog *c = l->catalog;

    b->call = NULL;
    if (code == OC_OK) {
        code = oc_kv_locate_reply_read((const void *)reply, b->ids, b->keys.count, &c->candidates,
                                       oc_kv_catalog_now(c));
    }
    batch_end(c, b, code);
    send_batches(l);
}

static int send_batch(struct oc_kv_layout *l, struct oc_kv_batch *b) {
    struct oc_kv_catalog *c = l->catalog;
    const struct oc_kv_member *host = oc_kv_link_member(&l->links[b->host]);
    struct oc_kv_locate_request request;
    struct oc_kv_call *call;

    if (host == NULL) {
        return OC_E_UNAVAILABLE;
    }
    if (l->links[b->host].local) {
        oc_kv_catalog_wake(&c->locate_timer, 0); /* a failover to our own shards */
        return OC_OK;
    }
    const struct oc_kv_envelope envelope = {l->placement.fingerprint, &c->incarnation,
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
static void send_batches(struct oc_kv_layout *l) {
    struct oc_kv_catalog *c = l->catalog;
    struct oc_kv_batch *b;
    uint64_t due_ns;

    while ((b = oc_kv_finder_next(&l->finder, oc_kv_catalog_now(c))) != NULL) {
        if (send_batch(l, b) < 0) {
            oc_kv_link_set_lost(&l->links[b->host], true);
            oc_kv_catalog_wake(&c->locate_timer, 0);
        }
    }
    due_ns = oc_kv_finder_hedge(&l->finder, oc_kv_catalog_now(c));
    oc_kv_catalog_wake(&c->locate_timer, due_ns);
    if (due_ns <= oc_kv_catalog_now(c)) {
        oc_kv_catalog_wake(&c->publish_timer, 0); /* the stream probes the slow host */
    }
    if (oc_kv_finder_expiring(&l->finder, &due_ns) != NULL) {
        oc_kv_catalog_wake(&c->locate_timer, due_ns);
    }
}

static void read_own_shard(struct oc_kv_layout *l, uint64_t id) {
    struct oc_kv_catalog *c = l->catalog;
    struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];
    size_t count = oc_kv_directory_locate(&l->directory, id, &c->incarnation, row);

    oc_kv_candidates_put(&c->candidates, id, row, count, oc_kv_catalog_now(c));
}

static void answer_own_batches(struct oc_kv_host_link *link) {
    struct oc_kv_layout *l = link->layout;
    struct oc_kv_batch *b;

    while (link->local && (b = oc_kv_finder_any(&l->finder, link->host)) != NULL) {
        for (size_t i = 0; i < b->keys.count; i++) {
            read_own_shard(l, b->ids[i]);
        }
        oc_kv_batch_end(b, OC_OK, oc_kv_catalog_now(l->catalog));
    }
}

void oc_kv_catalog_end_lost(struct oc_kv_catalog *c) {
    oc_kv_each_layout (l, c) {
        for (unsigned host = 0; host < l->hosts.count; host++) {
            struct oc_kv_batch *b;

            /* Callbacks add no batches for the host meanwhile, because it counts as absent. */
            while (l->links[host].lost && (b = oc_kv_finder_any(&l->finder, host)) != NULL) {
                batch_end(c, b, OC_E_UNAVAILABLE);
            }
            if (l->links[host].lost && !c->stopping) {
                oc_kv_link_set_lost(&l->links[host], false);
            }
        }
    }
}

void oc_kv_catalog_on_locate(struct oc_timer *timer) {
    struct oc_kv_catalog *c = OC_CONTAINER(timer, struct oc_kv_catalog, locate_timer);

    oc_kv_catalog_end_lost(c);
    oc_kv_each_layout (l, c) {
        uint64_t due_ns;

        for (size_t i = 0; i < l->hosts.count; i++) {
            answer_own_batches(&l->links[i]);
        }
        send_batches(l);
        struct oc_kv_batch *b = oc_kv_finder_expiring(&l->finder, &due_ns);
        if (b != NULL && due_ns <= oc_kv_catalog_now(c)) {
            batch_end(c, b, OC_E_DEADLINE);
            send_batches(l);
        }
    }
}

/* ---- locates ---- */

struct triage {
    struct oc_kv_layout *layout;
    struct oc_kv_route route;
    bool refresh;
};

static int triage(void *arg, uint64_t id) {
    const struct triage *t = arg;
    struct oc_kv_catalog *c = t->layout->catalog;
    unsigned host = t->route.host_of[oc_kv_shard(id)];
    struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];
    uint64_t later_ns = oc_kv_catalog_now(c) + OC_KV_LOCATED_NS;

    if (!t->refresh && oc_kv_candidates_find(&c->candidates, id, later_ns) != NULL &&
        live_candidates(c, id, row) > 0) {
        c->cache_hits++;
        return OC_OK;
    }
    if (!t->refresh) {
        c->cache_misses++;
    }
    if (host == OC_KV_NO_HOST || !t->layout->links[host].local) {
        return OC_AGAIN;
    }
    read_own_shard(t->layout, id);
    return OC_OK;
}

int oc_kv_catalog_locate(struct oc_kv_catalog *c, const struct oc_kv_digest *ns,
                         struct oc_kv_keys keys, bool refresh, oc_kv_located_fn fn, void *arg,
                         struct oc_kv_locate **ret) {
    struct oc_kv_layout *l = c->layouts[OC_KV_CURRENT];
    struct triage t = {l, oc_kv_standings_route(&l->finder.standings, 0, oc_kv_catalog_now(c)),
                       refresh};
    const struct oc_kv_lookup lookup = {
        .ns = ns, .keys = keys, .triage = triage, .triage_arg = &t, .fn = fn, .arg = arg};

    if (c->stopping || !oc_kv_members_admits(c->cfg.members)) {
        return OC_E_UNAVAILABLE;
    }
    int r = oc_kv_finder_locate(&l->finder, &lookup, oc_kv_catalog_now(c), ret);
    if (r == OC_AGAIN) {
        send_batches(l);
    }
    return r;
}

size_t oc_kv_locate_hosts(const struct oc_kv_locate *locate,
                          const struct oc_kv_member *ret[OC_KV_HOSTS_MAX]) {
    struct oc_kv_finder *finder = NULL;
    size_t count = 0;

    for (unsigned set = oc_kv_finder_awaited(locate, &finder); set != 0; set &= set - 1) {
        const struct oc_kv_layout *l = OC_CONTAINER(finder, struct oc_kv_layout, finder);

        ret[count] = oc_kv_link_member(&l->links[__builtin_ctz(set)]);
        if (ret[count] != NULL) {
            count++;
        }
    }
    return count;
}

void oc_kv_locate_cancel(struct oc_kv_locate *locate) {
    oc_kv_finder_cancel(locate);
}
