/* Checks the membership machine's settings, and derives its keys and its first placement. */
#include <stdio.h>

#include "base/check.h"
#include "core/kv/member/excerpt.h"
#include "core/kv/member/machine.h"

#define KEY_MAX_BYTES      (16u << 20) /* above any key that etcd accepts */
#define AUTOMATIC_REPLICAS 2u          /* so that lookups go on while one host is away */

static int check_label(const char *what, const char *text, struct oc_error *err) {
    if (oc_kv_label_valid(text)) {
        return 0;
    }
    return oc_error_set(err, OC_E_INVALID,
                        "invalid %s '%s': use 1 to %u letters, digits, '_', '.' and '-'", what,
                        excerpt(oc_span_str(text)).text, OC_KV_NODE_ID_MAX);
}

static int check_config(const struct oc_kv_membership_config *cfg, struct oc_error *err) {
    if (check_label("cluster name", cfg->cluster_name, err) != 0 ||
        check_label("node id", cfg->node_id, err) != 0) {
        return OC_E_INVALID;
    }
    for (size_t i = 0; i < cfg->catalog_node_count && cfg->catalog_node_count <= OC_KV_HOSTS_MAX;
         i++) {
        if (check_label("catalog node", cfg->catalog_nodes[i], err) != 0) {
            return OC_E_INVALID;
        }
    }
    if (cfg->endpoint[0] != '\0' && !oc_kv_endpoint_valid(cfg->endpoint)) {
        return oc_error_set(err, OC_E_INVALID,
                            "cannot register the address '%s': peers need a specific IP and port",
                            excerpt(oc_span_str(cfg->endpoint)).text);
    }
    if (cfg->ttl_s < OC_KV_TTL_MIN_S || cfg->ttl_s > OC_KV_TTL_MAX_S) {
        return oc_error_set(err, OC_E_INVALID, "the membership TTL of %u s is outside %u to %u s",
                            cfg->ttl_s, OC_KV_TTL_MIN_S, OC_KV_TTL_MAX_S);
    }
    return 0;
}

/* What this manager writes into an empty etcd. */
static int first_placement(const struct oc_kv_membership_config *cfg,
                           struct oc_kv_placement_record *ret, struct oc_error *err) {
    unsigned replicas = (unsigned)oc_max(cfg->catalog_replicas, 1);

    if (cfg->automatic_placement && cfg->catalog_replicas == 0) {
        replicas = AUTOMATIC_REPLICAS;
    }
    if (cfg->automatic_placement && cfg->catalog_node_count <= 1) {
        const char *first = cfg->catalog_node_count > 0 ? cfg->catalog_nodes[0] : cfg->node_id;

        ret->goal = (struct oc_kv_placement_size){.count = replicas, .replicas = replicas};
        return oc_kv_hosts_init(&ret->current, &first, 1, 1, err);
    }
    if (cfg->automatic_placement && cfg->catalog_replicas == 0) {
        /* With a fixed placement, the same list means one replica. Such managers refuse any other
         * record of generation 0, but follow a later one. */
        ret->generation = 1;
    }
    return oc_kv_hosts_init(&ret->current, cfg->catalog_nodes, cfg->catalog_node_count, replicas,
                            err);
}

int oc_kv_membership_init(struct oc_kv_membership *m, const struct oc_kv_membership_config *cfg,
                          struct oc_error *err) {
    static const char *const names[OC_KV_KEY_COUNT] = {"epochs/", "format", "members/",
                                                       "placement"};
    struct oc_kv_placement_record configured = {0};

    if (check_config(cfg, err) != 0 || first_placement(cfg, &configured, err) != 0) {
        return OC_E_INVALID;
    }
    *m = (struct oc_kv_membership){.cfg = *cfg, .problem = "not registered in etcd yet"};
    if (cfg->endpoint[0] == '\0') {
        m->problem = "etcd's name does not resolve, or there is no route to it (check "
                     "--etcd-endpoints); only local caching works until then";
    }
    memcpy(m->self.node_id, cfg->node_id, strlen(cfg->node_id) + 1);
    memcpy(m->self.endpoint, cfg->endpoint, strlen(cfg->endpoint) + 1);
    m->self.features = OC_KV_PEER_FEATURES | OC_KV_FEATURE_SPLIT_DROPS;
    memcpy(m->self.key, cfg->key, sizeof m->self.key);
    m->self.http_port = cfg->http_port;
    for (size_t key = 0; key < OC_KV_KEY_COUNT; key++) {
        bool per_node = key == OC_KV_KEY_EPOCH || key == OC_KV_KEY_MEMBER;
        int len = snprintf(m->keys[key], sizeof m->keys[key], "/orbitkv/v1/%s/%s%s",
                           cfg->cluster_name, names[key], per_node ? cfg->node_id : "");

        OC_CHECK(len > 0 && (size_t)len < sizeof m->keys[key]);
    }
    (void)snprintf(m->drain.key, sizeof m->drain.key, "/orbitkv/v1/%s/outgoing/%s",
                   cfg->cluster_name, cfg->node_id); /* both are labels, so it fits */
    (void)snprintf(m->goodbye.key, sizeof m->goodbye.key, "/orbitkv/v1/%s/parting/%s",
                   cfg->cluster_name, cfg->node_id); /* likewise */
    (void)snprintf(m->pending.prefix, sizeof m->pending.prefix, "/orbitkv/v1/%s/pending/",
                   cfg->cluster_name); /* likewise */
    oc_kv_drop_keys_init(&m->drops, cfg->cluster_name);
    oc_kv_format_encode(&m->values[OC_KV_KEY_FORMAT]);
    m->listed = (struct oc_kv_listed_nodes){.cluster_name = cfg->cluster_name,
                                            .nodes = cfg->catalog_nodes,
                                            .count = cfg->catalog_node_count};
    m->configured = configured;
    m->placement = configured;
    oc_kv_placement_encode(&configured, cfg->cluster_name, &m->values[OC_KV_KEY_PLACEMENT]);
    oc_kv_member_view_init(&m->view, oc_rng_next(&m->cfg.rng));
    oc_kv_member_view_init(&m->staged, oc_rng_next(&m->cfg.rng));
    oc_buf_init(&m->cursor, KEY_MAX_BYTES);
    return 0;
}

void oc_kv_membership_done(struct oc_kv_membership *m) {
    oc_kv_member_view_clear(&m->view);
    oc_kv_member_view_clear(&m->staged);
    oc_buf_done(&m->cursor);
    oc_kv_departed_done(&m->departed);
    oc_kv_drop_keys_done(&m->drops);
}
