/* INFO, CLUSTER INFO, COMMAND and CONFIG GET: what clients and tools ask about the server. */
#include <inttypes.h>

#include "base/minmax.h"
#include "object/resp/commands.h"
#include "server/build_info.h"

#define INFO_MAX 4096u

/* ---- INFO ---- */

static bool is_wanted(struct oc_resp_args args, struct oc_span section) {
    bool wanted = args.left == 0;

    while (args.left > 0) {
        struct oc_span name = oc_resp_next(&args);

        wanted = wanted || oc_text_is(name, section) || oc_resp_is(name, "all") ||
                 oc_resp_is(name, "default") || oc_resp_is(name, "everything");
    }
    return wanted;
}

/* Appends a section if it was asked for. All of them together fit in INFO_MAX. */
#define SECTION(name, format, ...)                                                                 \
    do {                                                                                           \
        if (is_wanted(args, OC_SPAN_LIT(name))) {                                                  \
            (void)oc_buf_printf(text, "%s# " name "\r\n" format, text->len > 0 ? "\r\n" : "",      \
                                ##__VA_ARGS__);                                                    \
        }                                                                                          \
    } while (0)

static void write_identity(const struct oc_resp_conn *c, struct oc_resp_args args,
                           struct oc_buf *text) {
    SECTION("Server",
            "redis_version:" OC_RESP_REDIS_VERSION "\r\nserver_name:ocache\r\n"
            "ocache_version:%s\r\nredis_mode:standalone\r\nuptime_in_seconds:%" PRIu64 "\r\n",
            oc_build_version, (uint64_t)((oc_mono_ns() - c->w->server->started_ns) / OC_NS_PER_S));
    SECTION("Persistence", "loading:%d\r\n", oc_svc_get_phase(c->svc) == OC_SVC_LOADING);
    SECTION("Replication", "role:master\r\n");
    SECTION("Cluster", "cluster_enabled:0\r\nocache_cluster_enabled:%d\r\n", c->svc->cluster);
}

static void write_figures(const struct oc_resp_conn *c, struct oc_resp_args args,
                          struct oc_buf *text) {
    struct oc_metrics *m = c->svc->metrics;
    struct oc_objects_stats store = {0};
    int64_t commands = 0;

    if (atomic_load(&c->svc->load) == OC_SVC_LOADED) {
        oc_objects_stats(c->svc->cfg.objects, &store);
    }
    for (uint32_t i = 0; i <= OC_RESP_UNKNOWN; i++) {
        commands += oc_metrics_value(m, OC_SVC_X_resp_commands, i);
    }
    SECTION("Clients", "connected_clients:%" PRId64 "\r\n",
            oc_metrics_value(m, OC_SVC_X_resp_connections, 0));
    SECTION("Memory",
            "used_memory:%" PRIu64 "\r\nused_disk:%" PRIu64 "\r\nmax_disk:%" PRIu64 "\r\n",
            store.memory_used_bytes + store.index_bytes, store.physical_bytes, store.cap_bytes);
    SECTION("Stats",
            "total_connections_received:%" PRIu64 "\r\ntotal_commands_processed:%" PRId64 "\r\n"
            "keyspace_hits:%" PRId64 "\r\nkeyspace_misses:%" PRId64 "\r\n"
            "expired_keys:%" PRIu64 "\r\nevicted_keys:%" PRIu64 "\r\n",
            atomic_load(&c->w->server->last_id), commands, oc_metrics_value(m, OC_SVC_X_hits, 0),
            oc_metrics_value(m, OC_SVC_X_misses, 0), store.expired, store.evicted);
    /* Every marker expires. Parsers need all three fields; an avg_ttl of 0 means unknown. */
    SECTION("Keyspace", "db0:keys=%" PRIu64 ",expires=%" PRIu64 ",avg_ttl=0\r\n", store.keys,
            oc_excess(store.with_expiry, store.markers));
}

enum oc_resp_outcome oc_resp_info(struct oc_resp_conn *c, struct oc_resp_args args) {
    struct oc_resp_out *out = oc_resp_reply(c);
    struct oc_buf text;

    oc_buf_init(&text, INFO_MAX);
    write_identity(c, args, &text);
    if (oc_grant_has(oc_resp_grant(c), OC_RIGHT_METRICS)) {
        write_figures(c, args, &text);
    }
    if (c->resp3) { /* a verbatim string */
        oc_resp_put_number(out, '=', (int64_t)text.len + 4);
        oc_resp_put(out, "txt:");
        oc_resp_put_bytes(out, oc_buf_span(&text));
        oc_resp_put(out, "\r\n");
    } else {
        oc_resp_put_bulk(out, oc_buf_span(&text));
    }
    oc_buf_done(&text);
    return OC_RESP_SERVED;
}

/* ---- CLUSTER INFO ---- */

/* redis_exporter finds "cluster_enabled:1" in our own field of INFO, and then needs a reply. Other
 * clients get Valkey's error, since they may take any success as the sign of a Redis Cluster. */
enum oc_resp_outcome oc_resp_cluster(struct oc_resp_conn *c, struct oc_resp_args args) {
    bool is_exporter = c->name != NULL && strcmp(c->name, "redis_exporter") == 0;

    if (!is_exporter || args.left != 1 || !oc_resp_is(oc_resp_next(&args), "info")) {
        return oc_resp_refuse(c, "ERR This instance has cluster support disabled");
    }
    oc_resp_put_bulk(oc_resp_reply(c), OC_SPAN_EMPTY);
    return OC_RESP_SERVED;
}

/* ---- COMMAND ---- */

/* Name, arity, flags, first key, last key, and the step between keys. */
static void put_description(struct oc_resp_out *out, enum oc_resp_command command) {
    static const struct {
        int first, last, step;
    } positions[] = {
        [OC_RESP_KEYS_NONE] = {0, 0, 0},
        [OC_RESP_KEYS_FIRST] = {1, 1, 1},
        [OC_RESP_KEYS_ALL] = {1, -1, 1},
        [OC_RESP_KEYS_PAIRS] = {1, -1, 2},
    };
    int arity = oc_resp_command_arity(command);
    enum oc_resp_key_layout keys = oc_resp_command_keys(command);

    oc_resp_put_number(out, '*', 6);
    oc_resp_put_bulk(out, oc_span_str(oc_resp_command_name(command)));
    oc_resp_put_number(out, ':', arity);
    oc_resp_put_number(out, '*', 0);
    oc_resp_put_number(out, ':', positions[keys].first);
    oc_resp_put_number(out, ':', positions[keys].last);
    oc_resp_put_number(out, ':', positions[keys].step);
}

enum oc_resp_outcome oc_resp_command(struct oc_resp_conn *c, struct oc_resp_args args) {
    if (oc_resp_check_subcommand(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    bool describe = args.left == 0;
    struct oc_span what = oc_resp_next(&args);

    if (oc_resp_is(what, "count")) {
        oc_resp_put_number(oc_resp_reply(c), ':', OC_RESP_UNKNOWN);
        return OC_RESP_SERVED;
    }
    struct oc_resp_out *out = oc_resp_reply(c);

    oc_resp_put_number(out, '*', OC_RESP_UNKNOWN);
    for (enum oc_resp_command command = 0; command < OC_RESP_UNKNOWN; command++) {
        if (describe) {
            put_description(out, command);
        } else {
            oc_resp_put_bulk(out, oc_span_str(oc_resp_command_name(command)));
        }
    }
    return OC_RESP_SERVED;
}

/* ---- CONFIG GET ---- */

enum oc_resp_outcome oc_resp_config(struct oc_resp_conn *c, struct oc_resp_args args) {
    static const char *const settings[][2] = {
        {"save", ""}, {"appendonly", "yes"}, {"databases", "16"}};
    bool wanted[OC_ARRAY_LEN(settings)] = {0};
    unsigned count = 0;

    if (oc_resp_check_subcommand(c, args) == OC_RESP_REFUSED) {
        return OC_RESP_REFUSED;
    }
    (void)oc_resp_next(&args); /* GET */
    while (args.left > 0) {
        struct oc_span pattern = oc_resp_next(&args);

        for (size_t i = 0; i < OC_ARRAY_LEN(settings); i++) {
            if (!wanted[i] && oc_resp_glob_match(pattern, oc_span_str(settings[i][0]))) {
                wanted[i] = true;
                count++;
            }
        }
    }
    struct oc_resp_out *out = oc_resp_reply(c);

    oc_resp_put_map(out, c->resp3, count);
    for (size_t i = 0; i < OC_ARRAY_LEN(settings); i++) {
        if (wanted[i]) {
            oc_resp_put_bulk(out, oc_span_str(settings[i][0]));
            oc_resp_put_bulk(out, oc_span_str(settings[i][1]));
        }
    }
    return OC_RESP_SERVED;
}
