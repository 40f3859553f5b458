/* Which token may call which method or route. What is not listed here needs the scope admin. */
#include "object/admin/admin.h"
#include "rpc/auth.h"

enum {
    ANY_TOKEN = 0,
    /* Only for paths that reach keys through svc->ops, which checks the verb and the key. */
    KEYS = OC_RIGHT_READ,
    METRICS = OC_RIGHT_METRICS,
    OPEN = OC_RIGHTS_ALL + 1,
};

struct rule {
    const char *path; /* one that ends with a slash stands for all that start so */
    size_t len;
    unsigned needs;
};

#define RULE(path, needs)                                                                          \
    { (path), sizeof(path) - 1, (needs) }

static const struct rule rules[] = {
    RULE("/cache.CacheService/Get", KEYS),
    RULE("/cache.CacheService/Put", KEYS),
    RULE("/cache.CacheService/PutObject", KEYS),
    RULE("/cache.CacheService/Delete", KEYS),
    RULE("/cache.CacheService/List", KEYS),
    RULE("/cache.CacheService/ListLocal", KEYS),
    RULE("/cache.CacheService/ListWithValues", KEYS),
    RULE("/cache.CacheService/ListLocalWithValues", KEYS),
    RULE("/ocache.v1.Objects/MultiGet", KEYS),
    RULE("/ocache.v1.Objects/Stat", KEYS),
    RULE("/ocache.v1.Objects/Put", KEYS),
    RULE("/ocache.v1.Objects/Delete", KEYS),
    RULE("/ocache.v1.Objects/SetTtl", KEYS),
    RULE("/ocache.v1.Objects/MultiPut", KEYS),
    RULE("/ocache.v1.Objects/MultiDelete", KEYS),
    RULE("/ocache.v1.Objects/DeletePrefix", KEYS),
    RULE("/v1/cache", KEYS),
    RULE("/v1/cache/", KEYS),
    RULE("/v1/cache-entries", KEYS),
    RULE("/v1/objects", KEYS),
    RULE("/v1/objects/", KEYS),
    RULE("/v1/batch/", KEYS),

    /* Clients route by the ring. */
    RULE("/cache.CacheService/GetTopology", ANY_TOKEN),
    RULE("/cache.ClusterService/GetClusterState", ANY_TOKEN),
    RULE("/cache.ClusterService/GetClusterTopology", ANY_TOKEN),
    RULE("/ocache.v1.Cluster/GetReplication", ANY_TOKEN),
    RULE("/v1/topology", ANY_TOKEN),
    RULE("/v1/openapi.yaml", ANY_TOKEN),
    RULE("/grpc.reflection.v1.ServerReflection/ServerReflectionInfo", ANY_TOKEN),
    RULE("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", ANY_TOKEN),

    RULE("/metrics", METRICS),
    RULE("/ui/data", METRICS),
    RULE("/ocache.v1.Objects/Info", METRICS),

    /* Probes, and the page without its data: it must load before it can ask for a token. */
    RULE("/health", OPEN),
    RULE("/healthz", OPEN),
    RULE("/ready", OPEN),
    RULE("/readyz", OPEN),
    RULE("/ready/traffic", OPEN),
    RULE("/ready/restart", OPEN),
    RULE("/grpc.health.v1.Health/Check", OPEN),
    RULE("/grpc.health.v1.Health/Watch", OPEN),
    RULE("/ui", OPEN),
    RULE("/ui/page.css", OPEN),
    RULE("/ui/page.js", OPEN),
};

static unsigned needs_of(struct oc_span path) {
    if (oc_span_equal(path, OC_SPAN_LIT("/ui/"))) {
        return OPEN; /* a rule would open every path below it */
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(rules); i++) {
        struct oc_span known = oc_span(rules[i].path, rules[i].len);

        if (known.p[known.len - 1] == '/' ? oc_span_starts_with(path, known)
                                          : oc_span_equal(path, known)) {
            return rules[i].needs;
        }
    }
    return OC_RIGHT_ADMIN;
}

int oc_svc_authorize(void *service, struct oc_span path, struct oc_span authorization,
                     struct oc_grant *ret) {
    struct oc_svc *s = (struct oc_svc *)service;
    unsigned needs = needs_of(path);

    if (needs == OPEN) {
        return 0;
    }
    if (!oc_auth_grant_header(s->cfg.auth, authorization, ret)) {
        return OC_E_UNAUTHENTICATED;
    }
    if (!oc_grant_has(ret, needs)) {
        oc_svc_count(s, OC_SVC_X_auth_denied, 1);
        return OC_E_PERMISSION;
    }
    return 0;
}
