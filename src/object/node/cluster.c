/* Options in, events out; what the service shows of the membership. */
#include "object/node/cluster.h"
#include "object/admin/admin.h"
#include "object/route/route.h"

/* So long LEAVING may get around before calls are cut off: two rounds of gossip and a bit. */
#define LEAVING_MS  500u
#define WAIT_MAX_MS (UINT64_C(1) << 40) /* fits the clock in nanoseconds */

static const char *text(const char *s, const char *otherwise) {
    return s != NULL && s[0] != '\0' ? s : otherwise;
}

struct oc_membership_options oc_cluster_options(const struct ocache_node_config *cfg) {
    return (struct oc_membership_options){
        .node_id = text(cfg->node_id, ""),
        .cluster_addr = text(cfg->cluster_addr, ":7000"),
        .seeds = text(cfg->seeds, ""),
        .advertise_addr = text(cfg->advertise_addr, ""),
        .heartbeat_interval_ms =
            cfg->heartbeat_interval_ms == 0 ? 1000 : cfg->heartbeat_interval_ms,
        .heartbeat_timeout_ms = cfg->heartbeat_timeout_ms == 0 ? 60000 : cfg->heartbeat_timeout_ms,
        .join_timeout_ms = cfg->join_timeout_ms < WAIT_MAX_MS ? cfg->join_timeout_ms : WAIT_MAX_MS,
        .tokens = cfg->tokens == 0 ? 512 : cfg->tokens,
        .replication_factor = cfg->replication_factor == 0 ? 1 : cfg->replication_factor,
        .catches_up = cfg->rejoin == OCACHE_REJOIN_SYNC,
        .replicates = oc_cluster_replicates(cfg),
        .epoch_compat = cfg->epoch_compat,
        .gossip_label = text(cfg->gossip_label, ""),
        .gossip_label_mode = (enum oc_gossip_label_mode)cfg->gossip_label_mode,
        .gossip_udp = cfg->gossip_transport == OCACHE_GOSSIP_UDP,
        .gossip_tls = cfg->gossip_tls,
        .tls_mutual = text(cfg->tls_cert, NULL) != NULL && text(cfg->tls_key, NULL) != NULL &&
                      text(cfg->tls_client_ca, NULL) != NULL,
        .gossip_tls_name = text(cfg->gossip_tls_server_name, ""),
    };
}

static void on_event(void *arg, const struct oc_membership_event *e) {
    const struct oc_cluster *c = (const struct oc_cluster *)arg;
    char node[OC_RING_TEXT_MAX + 1];
    size_t len = e->node.len < sizeof node ? e->node.len : sizeof node - 1;

    if (c->cfg->on_cluster == NULL) {
        return;
    }
    if (len > 0) {
        memcpy(node, e->node.p, len);
    }
    node[len] = '\0';
    struct ocache_cluster_event event = {e->what, node, e->addr, e->warning};

    c->cfg->on_cluster(c->cfg->user, &event);
}

static void on_replica_event(void *arg, bool warning, const char *what, struct oc_span member) {
    on_event(arg, &(struct oc_membership_event){warning, what, member, ""});
}

bool oc_cluster_replicates(const struct ocache_node_config *cfg) {
    return cfg->cluster_enabled &&
           (cfg->rejoin == OCACHE_REJOIN_SYNC || cfg->replication_factor > 1);
}

static uint64_t or_default(uint64_t value, uint64_t otherwise) {
    return value == 0             ? otherwise
           : value == OCACHE_NONE ? 0
           : value < WAIT_MAX_MS  ? value
                                  : WAIT_MAX_MS;
}

struct oc_replica_options oc_cluster_replica_options(struct oc_cluster *c) {
    const struct ocache_node_config *cfg = c->cfg;
    struct oc_membership_options ring = oc_cluster_options(cfg);

    return (struct oc_replica_options){
        .machine =
            {
                .factor = (uint32_t)ring.replication_factor,
                .lease_ms = cfg->lease_ms,
                .heartbeat_timeout_ms = ring.heartbeat_timeout_ms,
                .repair_interval_ms = or_default(cfg->repair_interval_ms, 60000),
                .bytes_per_second = or_default(cfg->migration_bytes_per_second, 64u << 20),
                .hint_bytes = or_default(cfg->hint_bytes, 64u << 20),
                .keep_doubted = cfg->rejoin == OCACHE_REJOIN_KEEP,
                .unique_id = c->node_id_unique,
            },
        .zone = cfg->zone,
        .event = on_replica_event,
        .event_arg = c,
    };
}

static void publish(void *arg, struct oc_ring_snapshot *snapshot) {
    oc_svc_set_ring(((const struct oc_cluster *)arg)->svc, snapshot);
}

static void alive(void *arg, struct oc_span id) {
    oc_peer_board_alive(&((const struct oc_cluster *)arg)->svc->board, id);
}

static void located(void *arg, struct oc_span id, const char *addr) {
    oc_peer_board_locate(&((const struct oc_cluster *)arg)->svc->board, id, addr);
}

static void set_stale(struct oc_cluster *c, uint64_t version, bool certain) {
    uint64_t floor = atomic_load(&c->discard);

    if (floor > 0 && !c->svc->cfg.drop_stale) {
        oc_objects_set_floor(c->svc->cfg.objects, floor, true);
    }
    oc_svc_set_stale(c->svc, version > floor ? version : floor, certain);
}

static void stale(void *arg, uint64_t version) {
    set_stale((struct oc_cluster *)arg, version, true);
}

/* It takes effect with the next set_stale, which comes before the node is ACTIVE. */
static void discard(void *arg, uint64_t version) {
    atomic_store(&((struct oc_cluster *)arg)->discard, version);
}

static uint64_t newest(void *arg) {
    return oc_svc_newest_version(((const struct oc_cluster *)arg)->svc);
}

int oc_cluster_open(struct oc_cluster *c, const struct ocache_node_config *cfg, struct oc_svc *svc,
                    const struct oc_security *security, struct oc_disk *disk, uint16_t grpc_port,
                    struct oc_error *err) {
    if (!cfg->cluster_enabled) {
        return 0;
    }
    c->cfg = cfg;
    c->svc = svc;
    struct oc_membership_config config = {
        .options = oc_cluster_options(cfg),
        .grpc_addr = cfg->listen_addr,
        .grpc_port = grpc_port,
        .disk = disk,
        .cipher =
            security->gossip_keys == NULL ? NULL : oc_gossip_keys_cipher(security->gossip_keys),
        .tls_server = security->tls,
        .tls_client = security->peer_tls,
        .publish = publish,
        .event = on_event,
        .alive = alive,
        .located = located,
        .stale = stale,
        .discard = discard,
        .newest = newest,
        .arg = c,
    };
    config.options.seeds_complete = c->seeds_complete;
    int r = oc_membership_start(&config, &c->membership, err);

    if (r == 0) {
        oc_svc_set_membership(svc, c->membership);
    }
    return r;
}

void oc_cluster_loaded(struct oc_cluster *c) {
    if (c->membership != NULL) {
        set_stale(c, oc_svc_newest_version(c->svc), false);
    }
}

void oc_cluster_leave(struct oc_cluster *c) {
    if (c->membership != NULL) {
        oc_membership_leave(c->membership, LEAVING_MS);
        oc_replication_hand_over(c->svc, or_default(c->cfg->handoff_timeout_ms, 20000));
    }
}

void oc_cluster_close(struct oc_cluster *c) {
    if (c->membership != NULL) {
        /* It goes on telling others for a while, but nobody here asks it any more. */
        oc_svc_set_membership(c->svc, NULL);
        oc_membership_stop(OC_TAKE(c->membership));
    }
}

/* ---- what the service does ---- */

uint64_t oc_svc_newest_version(struct oc_svc *s) {
    return oc_objects_newest_version(s->cfg.objects);
}

void oc_svc_set_stale(struct oc_svc *s, uint64_t version, bool certain) {
    if (s->cfg.drop_stale) {
        oc_objects_set_floor(s->cfg.objects, version, certain);
    } else if (s->replication == NULL) {
        atomic_store(&s->stale_before, version);
    }
}
