/* The HTTP routes. Those that change something take POST. access.c decides who may call them. */
#include "kv/manager/http/http.h"

#include <jansson.h>
#include <stdlib.h>

#include "base/parse.h"
#include "core/codec/percent.h"
#include "kv/manager/http/access.h"
#include "kv/manager/http/ceiling.h"
#include "kv/manager/http/hint_routes.h"
#include "kv/manager/http/namespaces.h"
#include "kv/manager/http/placement.h"
#include "kv/manager/http/prefix.h"
#include "kv/manager/probe.h"
#include "kv/manager/engines/session.h"
#include "orbitkv.h"
#include "kv/manager/http/status.h"
#include "server/metrics.h"
#include "server/ui.h"

#define VALUE_MAX      (3 * OC_KV_HASH_MAX + 1) /* of a query parameter, while it is encoded */
#define DRAIN_S        600u
#define CLEANUP_BLOCKS 4096u /* in one loop iteration */

static char *encode(json_t *value) {
    char *text = json_dumps(value, JSON_COMPACT);

    json_decref(value);
    return text;
}

/* ---- GET ---- */

/* Frees `text`, which is NULL if there was no memory for it. */
static void reply_text(struct oc_http *req, int status, char *text) {
    oc_http_reply(req, text != NULL ? status : 500, "application/json",
                  text != NULL ? oc_span_str(text) : OC_SPAN_EMPTY);
    free(text);
}

static void reply_page(struct oc_http *req, int status, json_t *value) {
    reply_text(req, status, encode(value));
}

static void health(struct oc_http *req, void *service) {
    const struct oc_kv_manager *m = service;
    bool lost = oc_kv_gpus_lost(&m->cache.gpus) > 0;

    if (oc_watchdog_stuck(m->watchdog)) {
        oc_watchdog_refuse(req, OC_WATCHDOG_STUCK);
        return;
    }
    oc_http_reply(req, lost ? 503 : 200, "text/plain",
                  oc_span_str(lost ? "a GPU's CUDA context is lost; restart the manager" : "ok"));
}

static void ready(struct oc_http *req, void *service) {
    bool is_ready = oc_kv_manager_unready(service) == NULL;

    reply_page(req, is_ready ? 200 : 503,
               json_pack("{s:s,s:s*}", "status", is_ready ? "ready" : "not_ready",
                         is_ready ? "warning" : "reason", oc_kv_manager_problem(service)));
}

static void status(struct oc_http *req, void *service) {
    reply_page(req, 200, oc_kv_manager_status(service));
}

static int write_metrics(void *arg, struct oc_buf *out) {
    const struct oc_kv_manager *m = arg;

    oc_kv_gauge(m->cache.metrics, OC_KV_M_RDMA_MISSING, m->transports.no_rdma.code != 0);
    oc_kv_gauge(m->cache.metrics, OC_KV_M_DROP_LIST, oc_kv_store_epochs(m->cache.store)->count);
    oc_kv_gauge(m->cache.metrics, OC_KV_M_DROP_LIST_LIMIT, OC_KV_DROPPED_NAMES_MAX);
    oc_kv_pooler_update_metrics(&m->pooler);
    int r = oc_metrics_write(m->cache.metrics, out);
    r = r != 0 ? r : oc_metrics_write(m->cache.ssd.metrics, out);
    r = r != 0 ? r : oc_metrics_write(m->cache.shared.metrics, out);
    r = r != 0 ? r : oc_metrics_write(m->transfer.metrics, out);
    r = r != 0 ? r : oc_metrics_write(m->security.metrics, out);
    r = r != 0 ? r : oc_metrics_write(m->events.metrics, out);
    r = r != 0 ? r
               : oc_kv_tenants_write_metrics(&m->engines.tenants, &m->cache.hints.retentions, out);
    if (r == 0 && m->transfer.catalog != NULL) {
        r = oc_kv_members_write_metrics(m->transfer.members, out);
        r = r != 0 ? r : oc_kv_catalog_write_metrics(m->transfer.catalog, out);
    }
    return r;
}

static void metrics(struct oc_http *req, void *service) {
    if (((const struct oc_kv_manager *)service)->cfg.metrics) {
        oc_metrics_reply(req, "orbitkv", write_metrics, service);
    } else {
        reply_page(req, 404, json_pack("{s:s}", "error", "metrics are off (--enable-prometheus)"));
    }
}

static json_t *instance_name(const struct oc_kv_session *s) {
    json_t *name = json_string(s->instance);

    return name != NULL ? name : json_string("(not UTF-8)");
}

static bool is_connected(const struct oc_kv_session *s) {
    return s->channel != NULL && !s->closing;
}

static json_t *instance_row(const struct oc_kv_manager *m, const struct oc_kv_session *s) {
    uint64_t room_bytes = m->pool.bytes;

    if (s->tenant != 0) {
        room_bytes = oc_kv_store_share(m->cache.store, s->tenant)->quota_bytes;
    }
    return json_pack("{s:o,s:s,s:i,s:I,s:I,s:I,s:I,s:I,s:I,s:s*}", "id", instance_name(s), "tenant",
                     oc_kv_tenant_name(&m->engines.tenants, s->tenant), "pid", (int)s->pid,
                     "namespaces", (json_int_t)s->namespaces.count, "memory_regions",
                     (json_int_t)s->regions.count, "leases", (json_int_t)s->leases.count,
                     "leased_bytes", (json_int_t)s->budget.used, "largest_block_bytes",
                     (json_int_t)s->largest_block_bytes, "pool_bytes", (json_int_t)room_bytes,
                     "staging", s->staging[0] != '\0' ? s->staging : NULL);
}

static void instances(struct oc_http *req, void *service) {
    const struct oc_kv_manager *m = service;
    json_t *list = json_array();

    oc_list_each (it, &m->engines.sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (is_connected(s)) {
            (void)json_array_append_new(list, instance_row(m, s)); /* fails only without memory */
        }
    }
    reply_page(req, 200, json_pack("{s:o}", "instances", list));
}

static void identities(struct oc_http *req, void *service) {
    reply_page(req, 200, oc_kv_identities_page(&((const struct oc_kv_manager *)service)->engines));
}

static void namespaces(struct oc_http *req, void *service) {
    reply_text(req, 200, oc_kv_namespaces_page(&((const struct oc_kv_manager *)service)->engines));
}

static void retentions(struct oc_http *req, void *service) {
    reply_page(req, 200, oc_kv_retentions_page(service));
}

static void pooling(struct oc_http *req, void *service) {
    reply_page(req, 200, oc_kv_pooling_page(service));
}

/* ---- POST ---- */

void oc_kv_http_reply(struct oc_call *call, int status, json_t *value) {
    OC_CLEANUP(oc_free_ptr) char *text = encode(value);
    struct oc_span body = text != NULL ? oc_span_str(text) : OC_SPAN_EMPTY;

    (void)oc_call_add_header(call, "content-type", OC_SPAN_LIT("application/json")); /* advice */
    oc_http_call_begin(call, text != NULL ? status : 500, body.len);
    (void)oc_http_call_write_copy(call, body); /* nothing follows that could wait */
    oc_http_call_end(call);
}

void oc_kv_http_error(struct oc_call *call, int status, const char *message) {
    oc_kv_http_reply(call, status, json_pack("{s:s}", "error", message));
}

static void on_synced(void *arg, const struct oc_error *err) {
    oc_call_set_user(arg, NULL);
    if (err == NULL) {
        oc_kv_http_reply(arg, 200, json_pack("{s:s}", "status", "ok"));
    } else {
        oc_kv_http_error(arg, err->code == OC_E_DEADLINE ? 504 : 503, err->msg);
    }
}

static void sync_cache(struct oc_call *call, struct oc_kv_manager *m) {
    struct oc_kv_sync *sync = NULL;

    oc_kv_pooler_flush(&m->pooler);
    if (m->transfer.catalog == NULL) {
        on_synced(call, NULL); /* a save returns only when its blocks are sealed */
    } else if (oc_kv_catalog_sync(m->transfer.catalog, on_synced, call, &sync) != 0) {
        oc_kv_http_error(call, 503, "too many requests are waiting for the catalog");
    } else {
        oc_call_set_user(call, sync);
    }
}

/* The value of a query that has one parameter, whose name `prefix` gives with its "=". Refuses the
 * call and returns false for any other query but none: a typing error must not widen a request. */
static bool read_parameter(struct oc_call *call, const char *prefix, uint8_t value[VALUE_MAX],
                           size_t *ret_len) {
    struct oc_span query = oc_http_call_query(call);
    size_t skip = strlen(prefix);

    *ret_len = 0;
    if (query.len > 0 && (!oc_span_starts_with(query, oc_span_str(prefix)) || query.len == skip ||
                          query.len - skip >= VALUE_MAX ||
                          oc_percent_decode_url(value, oc_span_part(query, skip, query.len - skip),
                                                OC_PERCENT_QUERY, ret_len) != 0)) {
        oc_kv_http_reply(call, 400,
                         json_pack("{s:s++}", "error", "the only parameter is ", prefix, "NAME"));
        return false;
    }
    value[*ret_len] = 0;
    return true;
}

static void on_probed(void *arg, const char *failure, const char *cause) {
    oc_call_set_user(arg, NULL);
    oc_kv_http_reply(arg, failure == NULL ? 200 : 502,
                     failure == NULL ? json_pack("{s:s}", "status", "ok")
                                     : json_pack("{s:s,s:s}", "step", failure, "error", cause));
}

static void probe_peer(struct oc_call *call, struct oc_kv_manager *m) {
    uint8_t node[VALUE_MAX];
    struct oc_kv_probe *probe;
    size_t len;

    if (!read_parameter(call, "node=", node, &len)) {
        return;
    }
    const struct oc_kv_members *members = m->transfer.members;
    const struct oc_kv_member *peer =
        members != NULL ? oc_kv_members_by_node(members, (const char *)node) : NULL;
    if (peer == NULL || strcmp(peer->node_id, m->cfg.members.node_id) == 0) {
        oc_kv_http_error(call, 404, "no other member has this node id");
    } else if (oc_kv_probe_start(m, peer, on_probed, call, &probe) != 0) {
        oc_kv_http_error(call, 503, "cannot start the probe");
    } else {
        oc_call_set_user(call, probe);
    }
}

static void on_dropped(void *call, const struct oc_error *err, bool is_unknown) {
    if (err == NULL && is_unknown) {
        oc_call_set_user(call, NULL);
        oc_kv_http_reply(call, 200, json_pack("{s:s,s:b}", "status", "ok", "unknown", true));
    } else {
        on_synced(call, err);
    }
}

static void drop_blocks(struct oc_call *call, struct oc_kv_manager *m) {
    bool is_model = oc_span_starts_with(oc_http_call_query(call), OC_SPAN_LIT("model="));
    uint8_t text[VALUE_MAX];
    struct oc_kv_digest name;
    struct oc_kv_drop *drop;
    struct oc_error err;
    size_t len;
    int r;

    if (!read_parameter(call, is_model ? "model=" : "namespace=", text, &len)) {
        return;
    }
    const struct oc_span given = oc_span(text, len);
    oc_kv_standby_end(&m->standby);
    if (is_model && len <= ORBITKV_MAX_MODEL_BYTES) {
        r = oc_kv_drop_model(&m->dropper, given, on_dropped, call, &drop, &err);
    } else if (oc_span_equal(given, OC_SPAN_LIT("all"))) {
        r = oc_kv_drop_start(&m->dropper, NULL, 0, on_dropped, call, &drop, &err);
    } else if (oc_kv_digest_parse(given, &name)) {
        r = oc_kv_drop_start(&m->dropper, &name, 0, on_dropped, call, &drop, &err);
    } else {
        oc_kv_http_error(call, 400,
                         "pass namespace=all, namespace= with a name from /namespaces (64 hex "
                         "digits), or model= with at most 255 bytes");
        return;
    }
    if (r != 0) {
        oc_kv_http_error(call, 429, err.msg);
    } else {
        oc_call_set_user(call, drop);
    }
}

static void on_inquired(void *call, json_t *page) {
    oc_call_set_user(call, NULL);
    if (page != NULL) {
        oc_kv_http_reply(call, 200, page);
    } else {
        oc_kv_http_error(call, 503, "the manager is shutting down, or is out of memory");
    }
}

static void inquire_erasure(struct oc_call *call, struct oc_kv_manager *m) {
    const struct oc_span query = oc_http_call_query(call);
    struct oc_kv_inquiry *inquiry;

    if (query.len > 0 && !oc_span_equal(query, OC_SPAN_LIT("unnamed=1"))) {
        oc_kv_http_error(call, 400, "the only parameter is unnamed=1");
    } else if (oc_kv_inquiry_start(&m->dropper, query.len > 0, on_inquired, call, &inquiry) != 0) {
        oc_kv_http_error(call, 503, "the manager is shutting down, or too many callers are asking");
    } else {
        oc_call_set_user(call, inquiry);
    }
}

struct cleanup {
    struct oc_timer timer;
    struct oc_call *call;
    struct oc_kv_store *store;
    uint64_t most; /* so that it ends while engines go on saving */
    uint64_t blocks, bytes;
};

static void cleanup_free(struct cleanup *c) {
    oc_call_set_user(c->call, NULL);
    oc_timer_done(&c->timer);
    free(c);
}

/* Evicts the block with this hash, or else the next of all blocks. */
static void cleanup_step(struct cleanup *c, struct oc_span hash) {
    const struct oc_kv_store_stats before = *oc_kv_store_stats(c->store),
                                   *after = oc_kv_store_stats(c->store);
    struct oc_call *call = c->call;
    bool more = hash.len == 0 && oc_kv_store_clear_some(c->store, CLEANUP_BLOCKS);

    if (hash.len > 0) {
        oc_kv_store_evict(c->store, hash);
    }
    c->blocks += after->evictions - before.evictions;
    c->bytes += after->evicted_bytes - before.evicted_bytes;
    if (more && c->blocks <= c->most && oc_timer_start(&c->timer, 0, 0) == 0) {
        return;
    }
    json_t *result =
        json_pack("{s:I,s:I,s:I}", "evicted_blocks", (json_int_t)c->blocks, "evicted_bytes",
                  (json_int_t)c->bytes, "still_referenced_blocks", (json_int_t)after->blocks);
    cleanup_free(c);
    oc_kv_http_reply(call, 200, result);
}

static void on_cleanup(struct oc_timer *timer) {
    cleanup_step(OC_CONTAINER(timer, struct cleanup, timer), OC_SPAN_EMPTY);
}

static void clean_memory(struct oc_call *call, struct oc_kv_manager *m) {
    struct oc_kv_store *store = m->cache.store;
    uint8_t hash[VALUE_MAX];
    size_t len;

    if (!read_parameter(call, "hash=", hash, &len)) {
        return;
    }
    struct cleanup *c = malloc(sizeof *c);
    if (c == NULL) {
        oc_kv_http_error(call, 503, "out of memory");
        return;
    }
    if (len == 0) {
        oc_kv_curve_clear(&m->cache.curve);
    }
    *c = (struct cleanup){.call = call,
                          .store = store,
                          .most = oc_kv_store_stats(store)->blocks +
                                  oc_kv_store_stats(store)->partial_blocks};
    oc_timer_init(&c->timer, m->loop, on_cleanup);
    oc_call_set_user(call, c);
    cleanup_step(c, oc_span(hash, len));
}

static void clean_instances(struct oc_call *call, struct oc_kv_manager *m) {
    struct oc_span query = oc_http_call_query(call);
    uint8_t id[VALUE_MAX];
    size_t id_len;

    if (!read_parameter(call, "id=", id, &id_len)) {
        return;
    }
    json_t *removed = json_array();
    oc_list_each (it, &m->engines.sessions) {
        struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (is_connected(s) &&
            (query.len == 0 || oc_span_equal(oc_span(id, id_len), oc_span_str(s->instance)))) {
            (void)json_array_append_new(removed, instance_name(s)); /* fails only without memory */
            oc_kv_session_close(s, NULL);
        }
    }
    oc_kv_http_reply(call, query.len > 0 && json_array_size(removed) == 0 ? 404 : 200,
                     json_pack("{s:o}", "removed", removed));
}

static void set_placement(struct oc_call *call, struct oc_kv_manager *m) {
    struct oc_error err;
    int r = oc_kv_placement_request(m, oc_http_call_query(call), &err);

    if (r == 0 || r == OC_E_EXISTS) {
        oc_kv_http_reply(call, r == 0 ? 202 : 200, oc_kv_placement_page(m));
    } else if (r == OC_E_INVALID) {
        oc_kv_http_error(call, 400, err.msg);
    } else if (r == OC_E_UNAVAILABLE) {
        oc_kv_http_error(call, 503, err.msg);
    } else {
        oc_kv_http_error(call, 409, err.msg);
    }
}

static void drain(struct oc_call *call, struct oc_kv_manager *m, bool cancel) {
    const struct oc_span query = oc_http_call_query(call), name = OC_SPAN_LIT("timeout_secs=");
    uint64_t timeout_s = DRAIN_S;

    if (query.len > 0 &&
        (!oc_span_starts_with(query, name) ||
         oc_parse_uint64(oc_span_part(query, name.len, query.len - name.len), &timeout_s) != 0 ||
         timeout_s == 0 || timeout_s > OC_KV_DRAIN_S_MAX)) {
        oc_kv_http_error(call, 400, "the only parameter is timeout_secs, from 1 to 86400");
        return;
    }
    if (!oc_kv_pooler_on(&m->pooler) || m->stopping) {
        oc_kv_http_error(call, 409,
                         m->stopping
                             ? "the manager is shutting down"
                             : "a drain needs a cluster (--etcd-endpoints) and --pooling on");
        return;
    }
    oc_kv_standby_end(&m->standby);
    if (m->standby.state != OC_KV_STANDBY_OFF) {
        oc_kv_http_error(call, 409, "the blocks are migrating, because the last engine has ended");
        return;
    }
    oc_kv_placement_drain(m, !cancel);
    if (cancel) {
        oc_kv_drain_cancel(&m->pooler);
    } else {
        oc_kv_drain_start(&m->pooler, timeout_s * 1000, NULL, NULL);
    }
    oc_kv_http_reply(call, cancel ? 200 : 202, oc_kv_pooling_page(m));
}

static bool is_probe(struct oc_call *call) {
    return oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/probe"));
}

static bool is_drop(struct oc_call *call) {
    return oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/drop"));
}

static bool is_erasure(struct oc_call *call) {
    return oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/erasure"));
}

static bool is_cleanup(struct oc_call *call) {
    return oc_span_equal(oc_http_call_path(call), OC_SPAN_LIT("/cache/memory/cleanup"));
}

static void admin_start(struct oc_call *call, void *service) {
    struct oc_kv_manager *m = service;
    struct oc_span path = oc_http_call_path(call);

    if (!oc_kv_http_admit(call, m)) {
        return;
    }
    if (oc_span_equal(path, OC_SPAN_LIT("/cache/release"))) {
        oc_kv_hint_release(call, m);
    } else if (oc_span_equal(path, OC_SPAN_LIT("/cache/sync"))) {
        sync_cache(call, m);
    } else if (is_cleanup(call)) {
        clean_memory(call, m);
    } else if (oc_span_equal(path, OC_SPAN_LIT("/placement"))) {
        set_placement(call, m);
    } else if (oc_span_starts_with(path, OC_SPAN_LIT("/drain"))) {
        drain(call, m, oc_span_equal(path, OC_SPAN_LIT("/drain/cancel")));
    } else if (is_drop(call)) {
        drop_blocks(call, m);
    } else if (is_erasure(call)) {
        inquire_erasure(call, m);
    } else if (is_probe(call)) {
        probe_peer(call, m);
    } else {
        clean_instances(call, m);
    }
}

static void admin_piece(struct oc_call *call, struct oc_span bytes) {
    oc_http_call_consumed(call, bytes.len);
}

static void admin_ignore(struct oc_call *call) {
    (void)call; /* no route reads a body or sends a long one */
}

static void admin_closed(struct oc_call *call, int code) {
    (void)code; /* nobody is left to tell */
    if (oc_call_user(call) != NULL && is_probe(call)) {
        oc_kv_probe_cancel(oc_call_user(call));
    } else if (oc_call_user(call) != NULL && is_drop(call)) {
        oc_kv_drop_cancel(oc_call_user(call));
    } else if (oc_call_user(call) != NULL && is_erasure(call)) {
        oc_kv_inquiry_cancel(oc_call_user(call));
    } else if (oc_call_user(call) != NULL && is_cleanup(call)) {
        cleanup_free(oc_call_user(call));
    } else if (oc_call_user(call) != NULL) {
        oc_kv_sync_cancel(oc_call_user(call));
    }
    oc_call_set_user(call, NULL);
}

void oc_kv_http_abort(struct oc_call *call, int code) {
    if (oc_http_call_begun(call)) {
        oc_http_call_reset(call);
    } else {
        oc_kv_http_error(call, code == OC_E_DEADLINE ? 504 : 503, oc_err_name(code));
    }
}

static void admin_finish(struct oc_call *call, int code, struct oc_span text) {
    (void)text; /* the status is enough */
    admin_closed(call, code);
    oc_kv_http_abort(call, code);
}

static void not_found(struct oc_http *req, void *service) {
    (void)service;
    oc_http_reply(req, 404, "text/plain; charset=utf-8",
                  OC_SPAN_LIT("not found: the status page is at /ui"));
}

struct oc_rpc_config oc_kv_http_config(struct oc_kv_manager *m) {
    static const struct oc_http_calls admin = {.start = admin_start,
                                               .piece = admin_piece,
                                               .half_closed = admin_ignore,
                                               .finish = admin_finish,
                                               .writable = admin_ignore,
                                               .closed = admin_closed};
    static const struct oc_http_route routes[] = {
        {.path = "/health", .any_host = true, .handle = health},
        {.path = "/ready", .any_host = true, .handle = ready},
        {.path = "/metrics", .any_host = true, .handle = metrics},
        {.path = "/status", .handle = status},
        {.path = "/ceiling", .calls = &oc_kv_ceiling_calls},
        {.path = "/ui", .handle = oc_kv_ui_page},
        {.path = "/ui/", .handle = oc_ui_redirect},
        {.path = "/ui/page.js", .handle = oc_kv_ui_script},
        {.path = "/ui/page.css", .handle = oc_ui_style},
        {.path = "/cache/probe", .calls = &admin},
        {.path = "/instances", .handle = instances},
        {.path = "/instances/cleanup", .calls = &admin},
        {.path = "/identities", .handle = identities},
        {.path = OC_KV_CLUSTER_IDENTITIES_PATH, .calls = &oc_kv_ceiling_calls},
        {.path = "/namespaces", .handle = namespaces},
        {.path = "/cache/drop", .calls = &admin},
        {.path = "/cache/erasure", .calls = &admin},
        {.path = "/placement", .calls = &admin},
        {.path = "/pooling", .handle = pooling},
        {.path = "/drain", .calls = &admin},
        {.path = "/drain/cancel", .calls = &admin},
        {.path = "/prefix", .calls = &oc_kv_prefix_calls},
        {.path = "/retentions", .handle = retentions},
        {.path = "/cache/retain", .calls = &oc_kv_prefix_calls},
        {.path = "/cache/prefetch", .calls = &oc_kv_prefix_calls},
        {.path = "/cache/release", .calls = &admin},
        {.path = "/cache/sync", .calls = &admin},
        {.path = "/cache/memory/cleanup", .calls = &admin},
    };

    return (struct oc_rpc_config){.routes = routes,
                                  .route_count = OC_ARRAY_LEN(routes),
                                  .not_found = not_found,
                                  .service = m,
                                  .allowed_hosts = m->cfg.allowed_hosts,
                                  .tls = m->security.tls[OC_KV_TLS_HTTP],
                                  .authorize =
                                      m->security.tokens != NULL ? oc_kv_http_authorize : NULL};
}
