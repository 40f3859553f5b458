/* The table of the transfer metrics. */
#include "kv/transfer/metrics.h"

#define MISS_NAME(id, name) name,
static const char *const misses[] = {OC_KV_MISSES(MISS_NAME)};
static const char *const stages[] = {"discovery_rpc", "window", "authorization", "read", "release"};
static const char *const statuses[] = {"ok", "rejected", "error", "cancelled"};
static const char *const rejections[] = {"bytes", "sessions"};
static const char *const transports[OC_TRANSPORT_COUNT] = {"tcp", "shm", "mooncake"};

static const struct oc_metric_label by_transport = {"transport", transports, OC_TRANSPORT_COUNT};
static const struct oc_metric_label by_miss = {"reason", misses, OC_ARRAY_LEN(misses)};
static const struct oc_metric_label by_stage = {"stage", stages, OC_ARRAY_LEN(stages)};
static const struct oc_metric_label by_status = {"status", statuses, OC_ARRAY_LEN(statuses)};
static const struct oc_metric_label by_rejection = {"reason", rejections, OC_ARRAY_LEN(rejections)};

static const struct oc_metric table[] = {OC_KV_TRANSFER_METRICS(OC_METRIC_ROW)};

int oc_kv_transfer_metrics_new(struct oc_metrics **ret) {
    return oc_metrics_new(table, OC_ARRAY_LEN(table), ret);
}

const char *oc_kv_transport_name(enum oc_transport transport) {
    OC_CHECK(transport < OC_TRANSPORT_COUNT);
    return transports[transport];
}

const char *oc_kv_miss_name(enum oc_kv_miss miss) {
    OC_CHECK(miss < OC_KV_NO_MISS);
    return misses[miss];
}
