/* json_pack and json_array_append_new fail only without memory, and then free their arguments. */
#include "kv/manager/http/placement.h"

#include "base/log.h"
#include "base/parse.h"
#include "core/codec/percent.h"

#define QUERY_MAX_BYTES 8192u

static const char *state_name(const struct oc_kv_standing *s, unsigned shards, bool is_polled) {
    if (shards == 0) {
        return "unused";
    }
    if (s == NULL || s->absent) {
        return "absent";
    }
    if (s->failing) {
        return "failing";
    }
    return s->complete || !is_polled ? "ready" : "filling";
}

/* Managers ask whether a host is complete only where they have a choice. */
static json_t *hosts_page(const struct oc_kv_catalog *c, const struct oc_kv_hosts *hosts,
                          bool is_next) {
    json_t *nodes = json_array();
    struct oc_kv_placement placement;

    oc_kv_placement_init(&placement, hosts);
    for (size_t i = 0; i < hosts->count; i++) {
        const char *state = state_name(oc_kv_catalog_standing(c, hosts, i), placement.shards_of[i],
                                       is_next || hosts->replicas > 1);
        json_t *shards = json_array();

        for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
            if ((placement.shards_of[i] & 1u << s) != 0) {
                (void)json_array_append_new(shards, json_integer(s));
            }
        }
        (void)json_array_append_new(nodes, json_pack("{s:s,s:s,s:o}", "node_id", hosts->nodes[i],
                                                     "state", state, "shards", shards));
    }
    return json_pack("{s:i,s:o}", "replicas", (int)hosts->replicas, "nodes", nodes);
}

/* The nodes of --catalog-nodes if none of them has ever joined this cluster, or NULL. */
static json_t *never_joined(const struct oc_kv_manager *m) {
    if (!oc_kv_members_is_stray(m->transfer.members)) {
        return NULL;
    }
    json_t *nodes = json_array();
    for (size_t i = 0; i < m->cfg.members.catalog_node_count; i++) {
        (void)json_array_append_new(nodes, json_string(m->cfg.members.catalog_nodes[i]));
    }
    return nodes;
}

json_t *oc_kv_placement_page(const struct oc_kv_manager *m) {
    const struct oc_kv_placement_record *record = oc_kv_members_placement(m->transfer.members);
    const struct oc_kv_catalog *c = m->transfer.catalog;

    return json_pack("{s:b,s:I,s:o,s:o?,s:o*}", "automatic", m->cfg.members.failover_s > 0,
                     "generation", (json_int_t)record->generation, "current",
                     hosts_page(c, &record->current, false), "next",
                     record->next.count > 0 ? hosts_page(c, &record->next, true) : NULL,
                     "never_joined", never_joined(m));
}

json_t *oc_kv_placement_duty(const struct oc_kv_manager *m) {
    const struct oc_kv_placement_record *record = oc_kv_members_placement(m->transfer.members);
    const char *self = m->cfg.members.node_id;
    OC_CLEANUP(oc_buf_done) struct oc_buf list;
    struct oc_kv_hosts hosts;

    oc_buf_init(&list, QUERY_MAX_BYTES);
    if (!oc_kv_hosts_contain(&record->current, self) && !oc_kv_hosts_contain(&record->next, self)) {
        return NULL;
    }
    if (!oc_kv_members_successors(m->transfer.members, &hosts)) {
        return json_pack("{s:s}", "warning",
                         "this manager hosts the catalog, and no other member can take it");
    }
    if (m->cfg.members.failover_s > 0) {
        return json_pack("{s:b}", "moving", true);
    }
    for (size_t i = 0; i < hosts.count; i++) {
        if (oc_buf_printf(&list, "%s,", hosts.nodes[i]) != 0) {
            return NULL;
        }
    }
    return json_pack(
        "{s:o}", "warning",
        json_sprintf("this manager hosts the catalog, and the placement is fixed; before you "
                     "remove it, run `orbitkv placement set %.*s --replicas %u`",
                     (int)list.len - 1, (const char *)list.data, hosts.replicas));
}

void oc_kv_placement_drain(struct oc_kv_manager *m, bool drained) {
    json_auto_t *duty = oc_kv_placement_duty(m);
    const char *warning = json_string_value(json_object_get(duty, "warning"));

    oc_kv_members_set_drained(m->transfer.members, drained);
    if (drained && warning != NULL) {
        oc_log(OC_LOG_WARN, "the drain leaves the catalog here", OC_F_STR("cause", warning));
    }
}

/* Splits `list` in place. */
static int parse_hosts(char *list, uint64_t replicas, struct oc_kv_hosts *ret,
                       struct oc_error *err) {
    const char *nodes[OC_KV_HOSTS_MAX];
    size_t count = 0;

    for (const char *node; (node = strsep(&list, ",")) != NULL; count++) {
        nodes[count % OC_KV_HOSTS_MAX] = node; /* too many are refused below */
    }
    return oc_kv_hosts_init(ret, nodes, count, replicas, err);
}

int oc_kv_placement_request(struct oc_kv_manager *m, struct oc_span query, struct oc_error *err) {
    char text[QUERY_MAX_BYTES] = "";
    char *rest = text;
    char *list = NULL;
    struct oc_kv_hosts wanted;
    size_t len = 0;

    if (m->transfer.catalog == NULL) {
        return oc_error_set(err, OC_E_PRECONDITION, "this manager is not in a cluster");
    }
    uint64_t replicas = oc_kv_members_placement(m->transfer.members)->current.replicas;
    bool valid = query.len < sizeof text &&
                 oc_percent_decode_url((uint8_t *)text, query, OC_PERCENT_QUERY, &len) == 0 &&
                 strlen(text) == len;

    for (char *value; valid && (value = strsep(&rest, "&")) != NULL;) {
        const char *name = strsep(&value, "=");

        if (strcmp(name, "nodes") == 0 && list == NULL) {
            list = value;
        } else {
            valid = strcmp(name, "replicas") == 0 && value != NULL &&
                    oc_parse_uint64(oc_span_str(value), &replicas) == 0;
        }
    }
    if (!valid || list == NULL) {
        return oc_error_set(err, OC_E_INVALID, "pass nodes=ID,ID,... and, optionally, replicas=N");
    }
    int r = parse_hosts(list, replicas, &wanted, err);
    return r != 0 ? r : oc_kv_members_begin_change(m->transfer.members, &wanted, err);
}
