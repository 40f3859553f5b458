/* Who may connect as an engine. Tenant 0, "default", is the manager's own user. A tenant's name is
 * part of all its namespaces, and its index is that of its share of the pool. */
#ifndef OC_KV_MANAGER_ENGINES_TENANTS_H
#define OC_KV_MANAGER_ENGINES_TENANTS_H

#include "base/mem.h"
#include "core/kv/lease/retention.h"

#define OC_KV_DEFAULT_TENANT  "default"
#define OC_KV_TENANT_NAME_MAX 64u

struct oc_kv_tenant {
    char name[OC_KV_TENANT_NAME_MAX + 1];
    bool is_group;
    uint32_t id; /* a uid or a gid */
    uint64_t quota_bytes;
};

/* Zeroed, there is only the default tenant. */
struct oc_kv_tenants {
    size_t others;
    struct oc_kv_tenant items[OC_KV_SHARES_MAX]; /* the first is unused */
};

/* Reads the values of --tenant, and looks up their users and groups. `ret` is zeroed. */
int oc_kv_tenants_parse(const char *const *texts, size_t count, uint64_t pool_bytes,
                        struct oc_kv_tenants *ret, struct oc_error *err);
/* The tenant of the process at the other end of a Unix socket: by its uid, or else the first that
 * names one of its groups. OC_E_PERMISSION if there is none. */
int oc_kv_tenants_admit(const struct oc_kv_tenants *t, int socket, uint8_t *ret,
                        struct oc_error *err);

static inline const char *oc_kv_tenant_name(const struct oc_kv_tenants *t, size_t index) {
    return index == 0 ? OC_KV_DEFAULT_TENANT : t->items[index].name;
}

/* Appends each tenant's use of the pool in Prometheus text format. */
int oc_kv_tenants_write_metrics(const struct oc_kv_tenants *t,
                                const struct oc_kv_retentions *retentions, struct oc_buf *out);

#endif
