/* json_pack and json_array_append_new fail only without memory, and then free their arguments. */
#include "kv/manager/http/status.h"

#include <sys/resource.h>

#include "kv/manager/http/peer_reads.h"
#include "kv/manager/http/placement.h"
#include "kv/manager/engines/session.h"
#include "server/build_info.h"
#include "server/ui.h"

/* The build makes these from ui/. */
extern const unsigned char oc_kv_ui_html[], oc_kv_ui_js[];
extern const size_t oc_kv_ui_html_bytes, oc_kv_ui_js_bytes;

void oc_kv_ui_page(struct oc_http *req, void *service) {
    (void)service; /* the page is the same for everybody */
    oc_ui_reply(req, "text/html; charset=utf-8", oc_span(oc_kv_ui_html, oc_kv_ui_html_bytes));
}

void oc_kv_ui_script(struct oc_http *req, void *service) {
    (void)service; /* so is the script */
    oc_ui_reply(req, "text/javascript; charset=utf-8", oc_span(oc_kv_ui_js, oc_kv_ui_js_bytes));
}

const char *oc_kv_manager_unready(const struct oc_kv_manager *m) {
    const struct oc_kv_members *members = m->transfer.members;
    const char *problem = NULL;

    if (members != NULL && !oc_kv_members_has_joined(members)) {
        problem = oc_kv_members_problem(members);
    }
    if (problem == NULL && oc_kv_shared_on(&m->cache.shared) && !m->cache.shared.settled) {
        problem = "connecting to the shared tier";
    }
    if (problem == NULL) {
        problem = oc_kv_dropper_problem(&m->dropper);
    }
    if (m->engines.socket_lost) {
        problem = "the engine socket was deleted and cannot be created again; see the log";
    }
    if (oc_watchdog_stuck(m->watchdog)) {
        problem = OC_WATCHDOG_STUCK;
    }
    return m->stopping ? "shutting down" : problem;
}

const char *oc_kv_manager_problem(const struct oc_kv_manager *m) {
    const char *problem = oc_kv_manager_unready(m);

    if (problem == NULL && m->transfer.members != NULL) {
        problem = oc_kv_members_problem(m->transfer.members);
    }
    return problem;
}

/* Why this manager cannot share with a member, or NULL. */
static json_t *link_problem(const struct oc_kv_manager *m, const struct oc_kv_member *member) {
    if (m->stopping || !oc_kv_members_admits(m->transfer.members)) {
        return NULL;
    }
    const struct oc_kv_peer *peer = oc_kv_peer_find(&m->fetcher.peers, &member->incarnation);
    if (peer != NULL && oc_kv_peer_problem(peer) != NULL) {
        return json_string(oc_kv_peer_problem(peer));
    }
    int code = oc_kv_catalog_failure(m->transfer.catalog, member->node_id);
    if (code != 0) {
        return json_sprintf("hosts the catalog but takes no inventory (%s); check its --addr, "
                            "firewalls and the peer certificates",
                            oc_err_name(code));
    }
    return NULL;
}

static json_t *member_list(const struct oc_kv_manager *m) {
    const struct oc_kv_members *members = m->transfer.members;
    json_t *list = json_array();
    const struct oc_kv_member *member;

    for (size_t at = 0; (member = oc_kv_members_next(members, &at)) != NULL;) {
        (void)json_array_append_new(
            list,
            json_pack("{s:s,s:s,s:I,s:i,s:i,s:o*,s:o}", "node_id", member->node_id, "endpoint",
                      member->endpoint, "epoch", (json_int_t)member->epoch, "http_port",
                      (int)member->http_port, "protocol", (int)OC_KV_PEER_VERSION, "link_problem",
                      link_problem(m, member), "recent_reads", oc_kv_peer_reads(m, member)));
    }
    return list;
}

/* The node id of each shard's first host. */
static json_t *shard_list(const struct oc_kv_hosts *hosts) {
    json_t *list = json_array();
    struct oc_kv_placement placement;

    oc_kv_placement_init(&placement, hosts);
    for (size_t i = 0; i < OC_KV_SHARDS; i++) {
        (void)json_array_append_new(list, json_string(hosts->nodes[placement.host_of[i]]));
    }
    return list;
}

static json_t *events_of(const struct oc_kv_events *e) {
    return e->cfg.enabled
               ? json_pack("{s:I}", "subscriptions", (json_int_t)e->publisher.subscriptions)
               : NULL;
}

/* An error of etcd that is not UTF-8 becomes null. */
static json_t *etcd_addresses(const struct oc_kv_members_config *cfg) {
    json_t *list = json_array();
    char addr[OC_ETCD_ADDR_MAX];

    for (size_t i = 0; i < cfg->etcd_endpoint_count; i++) {
        if (oc_etcd_parse_endpoint(cfg->etcd_endpoints[i], addr, NULL) == 0) {
            (void)json_array_append_new(list, json_string(addr));
        }
    }
    return list;
}

static json_t *security_of(const struct oc_kv_manager *m) {
    const struct oc_kv_security *s = &m->security;
    const char *etcd_error =
        m->transfer.members != NULL ? oc_kv_members_etcd_error(m->transfer.members) : "";
    json_t *expired = json_array();

    for (enum oc_kv_tls_use use = 0; use < OC_KV_TLS_PEER_CLIENT; use++) {
        if (oc_kv_security_expired(s, use) != NULL) {
            (void)json_array_append_new(expired, json_string(oc_kv_security_expired(s, use)));
        }
    }
    return json_pack(
        "{s:o,s:o,s:b,s:b,s:b,s:b,s:b,s:b,s:b,s:b,s:I,s:o?}", "expired", expired, "etcd_addresses",
        etcd_addresses(&m->cfg.members), "http_remote_admin", m->cfg.remote_admin, "reload_failed",
        (int)s->reload_failed, "peer_tls", s->tls[OC_KV_TLS_PEER_SERVER] != NULL, "http_tls",
        s->tls[OC_KV_TLS_HTTP] != NULL, "http_tokens", s->tokens != NULL, "etcd_tls",
        s->etcd.tls != NULL, "etcd_login",
        s->etcd.user != NULL || (s->etcd.tls != NULL && s->cfg.etcd_cert[0] != '\0'), "mooncake",
        m->transports.te.engine != NULL, "tenants", (json_int_t)m->engines.tenants.others,
        "etcd_error", etcd_error[0] != '\0' ? json_string(etcd_error) : NULL);
}

/* Appends "what: why", or only `what` if `why` is not UTF-8. */
static void add_problem(json_t *list, const char *what, const char *why) {
    json_t *text = json_pack("s++", what, ": ", why);

    (void)json_array_append_new(list, text != NULL ? text : json_string(what));
}

static json_t *ssd_problems(const struct oc_kv_manager *m) {
    const struct oc_kv_ssd *ssd = &m->cache.ssd;
    json_t *problems = json_array();

    if (oc_kv_dropper_doubt(&m->dropper) != NULL) {
        add_problem(problems, "its blocks from before the start are not served",
                    oc_kv_dropper_doubt(&m->dropper));
    } else if (oc_kv_store_withholds_entries(m->cache.store)) {
        add_problem(problems, "its blocks from before the start are not served yet",
                    oc_kv_dropper_awaits(&m->dropper));
    }
    for (size_t i = 0; i < ssd->path_count; i++) {
        struct oc_error why;

        if (oc_kv_ssd_path_fails(ssd, i, &why)) {
            json_t *text = json_string(why.msg); /* NULL if the path is not UTF-8 */

            (void)json_array_append_new(
                problems, text != NULL ? text : json_string("a directory fails; see the log"));
        }
    }
    return problems;
}

/* NULL if it has no GPU and was not expected to. */
static json_t *gpus_of(const struct oc_kv_gpus *gpus) {
    if (gpus->count == 0 && gpus->missing.code == 0) {
        return NULL;
    }
    json_t *names = json_array(), *problems = json_array();
    for (size_t i = 0; i < gpus->count; i++) {
        struct oc_cuda_name name = oc_cuda_name_of(&gpus->items[i].cuda.uuid);

        (void)json_array_append_new(names, json_string(name.text));
        if (gpus->items[i].lost) {
            add_problem(problems, name.text, "its CUDA context is lost; restart the manager");
        }
    }
    if (gpus->missing.code != 0) {
        add_problem(problems, "cannot use a GPU", gpus->missing.msg);
    }
    if (gpus->unpinned.code != 0) {
        add_problem(problems, "the pool is not pinned, so copies are slower", gpus->unpinned.msg);
    }
    return json_pack("{s:o,s:o,s:I}", "devices", names, "problems", problems, "lost",
                     (json_int_t)oc_kv_gpus_lost(gpus));
}

static json_int_t used_cpu_us(void) {
    struct rusage used = {0};

    (void)getrusage(RUSAGE_SELF, &used); /* cannot fail with these arguments */
    return (json_int_t)(used.ru_utime.tv_sec + used.ru_stime.tv_sec) * 1000000 +
           used.ru_utime.tv_usec + used.ru_stime.tv_usec;
}

/* What decides the speed of its copies. */
static json_t *copies_of(const struct oc_kv_manager *m) {
    json_t *nodes = json_array();

    for (int node = 0; node < 64; node++) {
        if ((m->pool_nodes >> node & 1) != 0) {
            (void)json_array_append_new(nodes, json_integer(node));
        }
    }
    json_t *threads =
        json_pack("{s:i,s:i,s:i,s:i}", "copy", (int)m->cache.copier.thread_count, "gpu",
                  (int)m->cache.gpus.cfg.threads, "transfer", (int)m->tcp.thread_count, "verify",
                  (int)m->transports.verifier.thread_count);
    return json_pack("{s:i,s:I,s:o,s:i,s:b,s:o}", "cpus", (int)m->cpus, "cpu_us", used_cpu_us(),
                     "threads", threads, "verify_percent", (int)(100 - m->cfg.unverified_percent),
                     "gpu_batch", !m->cfg.gpu.no_batch, "pool_nodes", nodes);
}

/* NULL if it does not use RDMA, was not expected to, and was not able to. */
static json_t *rdma_of(const struct oc_kv_transports *t) {
    bool used = t->te.engine != NULL && t->te.rdma;

    if (!used && t->no_rdma.code == 0 && !t->rdma_unused) {
        return NULL;
    }
    json_t *names = json_array(), *problems = json_array();
    for (size_t i = 0; used && i < t->cfg.nics.count; i++) {
        (void)json_array_append_new(names, json_string(t->cfg.nics.names[i]));
    }
    if (t->no_rdma.code != 0) {
        add_problem(problems, "blocks move over TCP instead of RDMA", t->no_rdma.msg);
    }
    return json_pack("{s:o,s:o,s:b}", "devices", names, "problems", problems, "unused",
                     t->rdma_unused);
}

/* NULL if no engine has fallen back to staging. /instances has the reason of each. */
static json_t *staging_of(const struct oc_kv_engines *e) {
    const char *reason = NULL;
    json_int_t count = 0;

    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        if (!s->closing && s->staging[0] != '\0') {
            reason = s->staging;
            count++;
        }
    }
    return count > 0 ? json_pack("{s:I,s:s}", "engines", count, "reason", reason) : NULL;
}

/* NULL if it is off. */
static json_t *shared_of(const struct oc_kv_shared *s) {
    if (!oc_kv_shared_on(s)) {
        return NULL;
    }
    const struct ocache_config *client = &s->cfg.client;
    json_t *addresses = json_array(), *problems = json_array();
    for (size_t i = 0; i < client->addr_count; i++) {
        (void)json_array_append_new(addresses, json_string(client->addrs[i]));
    }
    if (oc_kv_shared_problem(s) != NULL) {
        add_problem(problems, "queries skip it", oc_kv_shared_problem(s));
    } else if (s->write_error.code != 0) {
        add_problem(problems, "the last write has failed", s->write_error.msg);
    } else if (s->purge_error.code != 0) {
        add_problem(problems, "dropped blocks are not deleted yet", s->purge_error.msg);
    }
    return json_pack("{s:o,s:s,s:b,s:o}", "addresses", addresses, "prefix", s->cfg.prefix, "tls",
                     client->tls, "problems", problems);
}

/* NULL if there is none. */
static json_t *drain_of(const struct oc_kv_pooler *p) {
    const struct oc_kv_drain *d = &p->drain;

    if (d->state == OC_KV_DRAIN_NONE) {
        return NULL;
    }
    return json_pack("{s:s,s:I,s:I,s:I,s:I,s:I}", "state", oc_kv_drain_state_name(d->state),
                     "moved_bytes", (json_int_t)d->moved_bytes, "duplicate_bytes",
                     (json_int_t)d->duplicate_bytes, "refused_bytes", (json_int_t)d->refused_bytes,
                     "refused_blocks", (json_int_t)d->refused_blocks, "left_bytes",
                     (json_int_t)oc_kv_drain_left_bytes(p));
}

json_t *oc_kv_pooling_page(const struct oc_kv_manager *m) {
    const struct oc_kv_pooler *p = &m->pooler;
    json_t *catalog = NULL;

    if (p->drain.state != OC_KV_DRAIN_NONE && !m->stopping) {
        catalog = oc_kv_placement_duty(m);
    }
    return json_pack("{s:b,s:b,s:o?,s:o*}", "enabled", oc_kv_pooler_on(p), "busy",
                     oc_kv_pooler_busy(p), "drain", drain_of(p), "catalog", catalog);
}

/* What it does differently because a default was not available. */
static json_t *notes_of(const struct oc_kv_manager *m) {
    json_t *notes = json_array();

    if (m->http.is_substitute && m->http.regained == NULL) {
        (void)json_array_append_new(notes, json_sprintf("%s is taken, so its HTTP port is %u",
                                                        m->cfg.http_addr, m->http.number));
    }
    if (m->peer.is_substitute) {
        (void)json_array_append_new(notes,
                                    json_sprintf("%s was taken, so peers reach it at port %u",
                                                 m->cfg.addr, m->peer.number));
    }
    return notes;
}

/* The managers that have left etcd without a goodbye in the last ten minutes. */
static json_t *departed_of(const struct oc_kv_manager *m) {
    const struct oc_kv_departed *departed = oc_kv_members_departed(m->transfer.members);
    uint64_t now_ns = oc_mono_ns();
    json_t *names = json_array();

    for (size_t i = 0; i < departed->count; i++) {
        const struct oc_kv_departed_member *e = &departed->items[i];

        if (e->key_revision == 0 && now_ns < e->silence_ends_ns) {
            (void)json_array_append_new(names, json_string(e->member.node_id)); /* or without it */
        }
    }
    return names;
}

static json_t *drops_of(const struct oc_kv_manager *m) {
    return json_pack("{s:I,s:I}", "entries", (json_int_t)oc_kv_store_epochs(m->cache.store)->count,
                     "limit", (json_int_t)OC_KV_DROPPED_NAMES_MAX);
}

char *oc_kv_manager_describe(void *manager, uint8_t tenant) {
    const struct oc_kv_manager *m = manager;
    const struct oc_kv_members *members = m->transfer.members;
    bool is_joining = members != NULL && !oc_kv_members_has_joined(members) &&
                      oc_kv_members_predecessor_ns(members) == 0 && m->endpoint[0] != '\0';
    json_auto_t *page =
        json_pack("{s:s,s:b,s:b,s:b,s:s?,s:I,s:o?,s:i,s:I,s:I,s:b}", "version", oc_build_version,
                  "stopping", m->stopping, "joining", is_joining, "started_by_run",
                  m->cfg.is_started_by_run, "problem", oc_kv_manager_problem(m), "pool_bytes",
                  (json_int_t)oc_kv_requests_pool_bytes(&m->cache.requests, tenant), "http_addr",
                  json_string(m->cfg.http_addr), "http_port", (int)m->http.number, "drain_ms",
                  (json_int_t)m->cfg.drain_ms, "standbys", (json_int_t)m->standby.count,
                  "on_standby", m->standby.has_left);

    if (page != NULL && tenant == 0) { /* other users see no paths */
        (void)json_object_set_new(page, "settings", json_loads(m->cfg.settings, 0, NULL));
    }
    return page != NULL ? json_dumps(page, JSON_COMPACT) : NULL;
}

json_t *oc_kv_manager_status(const struct oc_kv_manager *m) {
    const struct oc_kv_members_config *cfg = &m->cfg.members;
    json_t *cluster =
        m->transfer.members == NULL
            ? NULL
            : json_pack("{s:s,s:s,s:o,s:o,s:o,s:o,s:o}", "name", cfg->cluster_name, "node_id",
                        cfg->node_id, "members", member_list(m), "shards",
                        shard_list(&oc_kv_members_placement(m->transfer.members)->current),
                        "placement", oc_kv_placement_page(m), "pooling", oc_kv_pooling_page(m),
                        "departed", departed_of(m));

    /* A socket path that is not UTF-8 becomes null. */
    return json_pack("{s:s,s:s?,s:o?,s:b,s:o?,s:o,s:o?,s:o?,s:o?,s:o?,s:o?,s:o,s:o,s:o,s:o}",
                     "version", oc_build_version, "problem", oc_kv_manager_problem(m), "socket",
                     json_string(m->engines.address.sun_path), "ssd",
                     m->cache.ssd.index.policy != OC_KV_WRITE_NONE, "cluster", cluster, "security",
                     security_of(m), "events", events_of(&m->events), "gpus",
                     gpus_of(&m->cache.gpus), "rdma", rdma_of(&m->transports), "staging",
                     staging_of(&m->engines), "shared", shared_of(&m->cache.shared), "copies",
                     copies_of(m), "ssd_problems", ssd_problems(m), "notes", notes_of(m), "drops",
                     drops_of(m));
}
