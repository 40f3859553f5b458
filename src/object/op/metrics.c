/* Labels, the table itself, and counting. */
#include "core/codec/resp.h"
#include "object/op/service.h"

#define LABEL(variable, name_, ...)                                                                \
    static const char *const variable##_values[] = {__VA_ARGS__};                                  \
    const struct oc_metric_label oc_svc_##variable = {                                             \
        .name = (name_), .values = variable##_values, .count = OC_ARRAY_LEN(variable##_values)}

/* Order of enum oc_svc_method. */
#define METHODS                                                                                    \
    "Put", "PutObject", "Get", "Delete", "List", "ListLocal", "ListWithValues",                    \
        "ListLocalWithValues", "GetTopology", "MultiGet", "DeletePrefix", "Stat", "Objects.Put",   \
        "Objects.Delete", "SetTtl", "MultiPut", "MultiDelete"
LABEL(by_method, "method", METHODS);
LABEL(by_failed, "operation", METHODS);
enum status { SUCCESS, NOT_FOUND, INVALID, FAILED };
LABEL(by_status, "status", "success", "not_found", "invalid", "error");
LABEL(by_op, "operation", "put", "get", "delete");
LABEL(by_value_op, "operation", "put", "get"); /* those that have a value */
LABEL(by_place, "storage_type", "segment", "file");
enum direction { UPLOAD, DOWNLOAD };
LABEL(by_direction, "direction", "upload", "download");
LABEL(by_movers, "movers", "read", "bulk", "write", "commit");
LABEL(by_size, "size", "small", "large", "bulk");
LABEL(by_network, "direction", "in", "out");
LABEL(by_error, "type", "storage");
LABEL(by_client, "type", "client");
LABEL(by_handshake, "result", "ok", "client_certificate", "failed", "incomplete");
/* Order of enum reason in admin/collect.c. */
LABEL(by_reason, "reason", "expired", "disk_limit", "unreadable", "stale");
LABEL(by_usage, "type", "total");
/* Order of enum oc_svc_routed. */
LABEL(by_route, "result", "local", "forwarded", "all", "hop_limit_exceeded", "no_active_node",
      "failed");
LABEL(by_owner, "result", "local", "remote");
enum routing_error { UNREACHED, NO_ROOM, OTHER };
LABEL(by_routing_error, "error_type", "unreached", "no_room", "other");
/* Orders of enum oc_membership_status, of collect_ring, of enum oc_gossip_refusal. */
LABEL(by_member, "status", "active", "joining", "leaving", "down", "total");
LABEL(by_entry, "reason", "future", "form", "full", "old");
LABEL(by_gossip, "reason", "kind", "digest", "malformed", "size", "memory", "late", "busy", "label",
      "key", "tls");
LABEL(by_message, "reason", "crc", "malformed", "unknown", "misdirected", "form", "address", "full",
      "user");
LABEL(by_outcome, "result", "ok", "failed");
/* Orders of enum oc_health, oc_role, oc_presence_state and oc_wait (without NONE). */
LABEL(by_health, "health", "up", "suspect", "down");
LABEL(by_role, "role", "joining", "full", "draining");
LABEL(by_presence, "presence", "ready", "catching_up", "filling", "stopping", "stopped");
LABEL(by_wait, "reason", "down", "restart", "copies", "hints");
#define COMMAND_NAME(id, name, arity, keys) name,
LABEL(by_command, "command", OC_RESP_COMMANDS(COMMAND_NAME) "unknown");
/* Order of enum oc_svc_resp_close. */
LABEL(by_close, "reason", "protocol", "handshake", "stalled", "idle", "memory", "read_failed");

/* Nanoseconds. From half a millisecond up as dashboards know them; below, what a cache really
 * takes. */
static const uint64_t duration_bounds[] = {
    50000,     100000,     250000,     500000,     1000000,     2500000,
    5000000,   10000000,   25000000,   50000000,   100000000,   250000000,
    500000000, 1000000000, 2500000000, 5000000000, 10000000000,
};
const struct oc_metric_buckets oc_svc_duration_buckets = {duration_bounds,
                                                          OC_ARRAY_LEN(duration_bounds)};
static const uint64_t size_bounds[] = {
    1u << 10, 1u << 12, 1u << 14, 1u << 16, 1u << 18, 1u << 20,
    1u << 22, 1u << 24, 1u << 26, 1u << 28, 1u << 30,
};
const struct oc_metric_buckets oc_svc_size_buckets = {size_bounds, OC_ARRAY_LEN(size_bounds)};

static const struct oc_metric table[] = {OC_SVC_COUNTED(OC_METRIC_ROW) OC_SVC_NODE_METRICS(
    OC_METRIC_ROW) OC_SVC_CLUSTER_METRICS(OC_METRIC_ROW) OC_SVC_REPLICA_METRICS(OC_METRIC_ROW)
                                             OC_SVC_STORE_METRICS(OC_METRIC_ROW)};

int oc_svc_metrics_new(struct oc_svc *s) {
    return oc_metrics_new(table, OC_ARRAY_LEN(table), &s->metrics);
}

/* ---- counting ---- */

static unsigned status_of(int code) {
    switch (code) {
    case 0:
    case OC_E_PRECONDITION: /* an answer, not a fault */
        return SUCCESS;
    case OC_E_NOT_FOUND:
        return NOT_FOUND;
    case OC_E_INVALID:
        return INVALID;
    default:
        return FAILED;
    }
}

void oc_svc_count(struct oc_svc *s, enum oc_svc_metric which, int64_t n) {
    oc_metrics_add(s->metrics, which, 0, n);
}

static void count_stream(struct oc_svc *s, enum direction direction, uint64_t bytes) {
    oc_metrics_add(s->metrics, OC_SVC_X_stream_bytes, direction, (int64_t)bytes);
}

void oc_svc_count_upload(struct oc_svc *s, uint64_t bytes) {
    count_stream(s, UPLOAD, bytes);
}

void oc_svc_count_download(struct oc_svc *s, uint64_t bytes) {
    count_stream(s, DOWNLOAD, bytes);
}

void oc_svc_count_call(struct oc_svc *s, enum oc_svc_method method, int code, uint64_t duration_ns,
                       bool from_peer) {
    struct oc_metrics *m = s->metrics;

    if (!from_peer) {
        oc_metrics_inc(m, OC_SVC_X_client_calls, status_of(code) == FAILED);
    }
    oc_metrics_inc(m, OC_SVC_X_rpc_requests,
                   oc_metrics_series(m, OC_SVC_X_rpc_requests, method, status_of(code), 0));
    oc_metrics_observe(m, OC_SVC_X_rpc_duration,
                       oc_metrics_series(m, OC_SVC_X_rpc_duration, method, 0, 0), duration_ns);
}

void oc_svc_count_refusal(struct oc_svc *s, struct oc_span command, struct oc_span sub) {
    pthread_mutex_lock(&s->refusals_lock);
    oc_refusals_add(&s->refusals, command, sub);
    pthread_mutex_unlock(&s->refusals_lock);
}

bool oc_svc_refusal_at(struct oc_svc *s, unsigned index, struct oc_refusal *ret) {
    pthread_mutex_lock(&s->refusals_lock);
    bool there = index < s->refusals.count;

    if (there) {
        *ret = s->refusals.v[index];
    }
    pthread_mutex_unlock(&s->refusals_lock);
    return there;
}

/* It runs for every key, so it numbers the series itself, as oc_metrics_series would. */
static void count_storage(struct oc_svc *s, enum oc_svc_storage_op op, bool file, int code,
                          uint64_t bytes) {
    struct oc_metrics *m = s->metrics;
    uint32_t op_and_place = op * oc_svc_by_place.count + file;

    oc_metrics_inc(m, OC_SVC_X_storage_operations,
                   op_and_place * oc_svc_by_status.count + status_of(code));
    if (code == 0 && op != OC_SVC_O_DELETE) {
        oc_metrics_add(m, OC_SVC_X_storage_bytes, op_and_place, (int64_t)bytes);
        oc_metrics_observe(m, OC_SVC_X_object_size, op, bytes);
    }
}

void oc_svc_count_write(struct oc_svc *s, bool is_delete, bool file, int code, uint64_t bytes) {
    count_storage(s, is_delete ? OC_SVC_O_DELETE : OC_SVC_O_PUT, file, code, bytes);
}

void oc_svc_count_read(struct oc_svc *s, bool file, int code, uint64_t bytes) {
    count_storage(s, OC_SVC_O_GET, file, code, bytes);
    if (code == 0) {
        oc_svc_count(s, OC_SVC_X_hits, 1);
    } else if (code == OC_E_NOT_FOUND) {
        oc_svc_count(s, OC_SVC_X_misses, 1);
    }
}

void oc_svc_count_route(struct oc_svc *s, enum oc_svc_routed where) {
    struct oc_metrics *m = s->metrics;

    oc_metrics_inc(m, OC_SVC_X_route_requests,
                   oc_metrics_series(m, OC_SVC_X_route_requests, where, 0, 0));
    if (where == OC_SVC_ROUTE_LOCAL || where == OC_SVC_ROUTE_FORWARDED) {
        oc_metrics_inc(m, OC_SVC_X_key_lookups, 0);
        oc_metrics_inc(
            m, OC_SVC_X_key_checks,
            oc_metrics_series(m, OC_SVC_X_key_checks, where != OC_SVC_ROUTE_LOCAL, 0, 0));
    }
}

void oc_svc_count_routing_error(struct oc_svc *s, int code) {
    enum routing_error e = code == OC_E_UNAVAILABLE ? UNREACHED
                           : code == OC_E_EXHAUSTED ? NO_ROOM
                                                    : OTHER;

    oc_metrics_inc(s->metrics, OC_SVC_X_routing_errors,
                   oc_metrics_series(s->metrics, OC_SVC_X_routing_errors, e, 0, 0));
}

void oc_svc_count_forwarded(struct oc_svc *s, bool upload, uint64_t bytes) {
    enum direction d = upload ? UPLOAD : DOWNLOAD;

    oc_metrics_add(s->metrics, OC_SVC_X_forwarded_bytes,
                   oc_metrics_series(s->metrics, OC_SVC_X_forwarded_bytes, d, 0, 0),
                   (int64_t)bytes);
}

void oc_svc_count_error(struct oc_svc *s, int method) {
    if (method >= 0) {
        oc_metrics_inc(s->metrics, OC_SVC_X_errors,
                       oc_metrics_series(s->metrics, OC_SVC_X_errors, 0, (unsigned)method, 0));
    }
}
