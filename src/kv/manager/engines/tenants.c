/* Users and groups are looked up once, at the start. The kernel reports who connected. */
#include "kv/manager/engines/tenants.h"

#include <grp.h>
#include <inttypes.h>
#include <pwd.h>
#include <stdlib.h>
#include <unistd.h>

#include "base/parse.h"
#include "core/kv/member/member.h"
#include "kv/channel/socket.h"

#define TEXT_MAX   512u
#define GROUPS_MAX 65536u /* Linux's NGROUPS_MAX */

/* ---- the flag ---- */

static int bad_tenant(struct oc_error *err, const char *text, const char *why) {
    return oc_error_set(err, OC_E_INVALID, "--tenant '%.100s': %s", text, why);
}

static bool find_id(const char *who, bool is_group, uint32_t *ret) {
    uint64_t number;

    if (oc_parse_uint64(oc_span_str(who), &number) == 0) {
        *ret = (uint32_t)number;
        return number < UINT32_MAX;
    }
    if (is_group) {
        const struct group *group = getgrnam(who);

        *ret = group != NULL ? group->gr_gid : 0;
        return group != NULL;
    }
    const struct passwd *user = getpwnam(who);
    *ret = user != NULL ? user->pw_uid : 0;
    return user != NULL;
}

static int parse(const char *text, struct oc_kv_tenant *ret, struct oc_error *err) {
    static const char form[] = "write NAME:user:USER:QUOTA or NAME:group:GROUP:QUOTA";
    char copy[TEXT_MAX], *rest = copy;

    if (strlen(text) >= sizeof copy) {
        return bad_tenant(err, text, "it is too long");
    }
    memcpy(copy, text, strlen(text) + 1);
    const char *name = strsep(&rest, ":"), *kind = strsep(&rest, ":"), *who = strsep(&rest, ":");
    if (rest == NULL || (strcmp(kind, "user") != 0 && strcmp(kind, "group") != 0)) {
        return bad_tenant(err, text, form);
    }
    if (!oc_kv_label_valid(name) || strlen(name) >= sizeof ret->name) {
        return bad_tenant(err, text, "the name must be 1 to 64 letters, digits, '_', '.' or '-'");
    }
    memcpy(ret->name, name, strlen(name) + 1);
    ret->is_group = strcmp(kind, "group") == 0;
    if (!find_id(who, ret->is_group, &ret->id)) {
        return bad_tenant(err, text,
                          ret->is_group ? "there is no such group" : "there is no such user");
    }
    if (!ret->is_group && ret->id == geteuid()) {
        return bad_tenant(err, text, "the manager's own user is always the tenant 'default'");
    }
    if (oc_parse_size(oc_span_str(rest), &ret->quota_bytes) != 0 || ret->quota_bytes < 1u << 20) {
        return bad_tenant(err, text, "the quota must be a size of at least 1mb");
    }
    return 0;
}

int oc_kv_tenants_parse(const char *const *texts, size_t count, uint64_t pool_bytes,
                        struct oc_kv_tenants *ret, struct oc_error *err) {
    if (count >= OC_KV_SHARES_MAX) {
        return oc_error_set(err, OC_E_INVALID, "--tenant: give at most %u", OC_KV_SHARES_MAX - 1);
    }
    for (size_t i = 1; i <= count; i++) {
        struct oc_kv_tenant *t = &ret->items[i];
        const char *text = texts[i - 1];
        int r = parse(text, t, err);

        if (r != 0) {
            return r;
        }
        for (size_t k = 0; k < i; k++) {
            if (strcmp(oc_kv_tenant_name(ret, k), t->name) == 0) {
                return bad_tenant(err, text, "another tenant has this name");
            }
            if (k > 0 && ret->items[k].is_group == t->is_group && ret->items[k].id == t->id) {
                return bad_tenant(err, text, "another tenant has this user or group");
            }
        }
        if (t->quota_bytes > pool_bytes) {
            return bad_tenant(err, text, "the quotas add up to more than --pool-size");
        }
        pool_bytes -= t->quota_bytes;
    }
    ret->others = count;
    return 0;
}

/* ---- admission ---- */

/* 0 if none of its groups is a tenant. */
static uint8_t find_by_group(const struct oc_kv_tenants *t, int socket, gid_t primary) {
    socklen_t len = GROUPS_MAX * sizeof(gid_t);
    OC_CLEANUP(oc_free_ptr) gid_t *groups = malloc(len);

    if (groups == NULL || getsockopt(socket, SOL_SOCKET, SO_PEERGROUPS, groups, &len) != 0) {
        len = 0;
    }
    for (uint8_t i = 1; i <= t->others; i++) {
        bool member = t->items[i].id == primary;

        for (size_t k = 0; k < len / sizeof *groups; k++) {
            if (t->items[i].id == groups[k]) {
                member = true;
            }
        }
        if (member && t->items[i].is_group) {
            return i;
        }
    }
    return 0;
}

int oc_kv_tenants_admit(const struct oc_kv_tenants *t, int socket, uint8_t *ret,
                        struct oc_error *err) {
    struct ucred peer = oc_kv_socket_peer(socket);

    *ret = 0;
    if (peer.uid == geteuid()) {
        return 0;
    }
    for (uint8_t i = 1; i <= t->others; i++) {
        *ret = !t->items[i].is_group && t->items[i].id == peer.uid ? i : *ret;
    }
    if (*ret == 0 && t->others > 0 && peer.uid != (uid_t)-1) {
        *ret = find_by_group(t, socket, peer.gid);
    }
    return *ret != 0 ? 0
                     : oc_error_set(
                           err, OC_E_PERMISSION,
                           "the engine runs as uid %u and the manager as uid %u; they must run as "
                           "the same user, or the manager needs a --tenant for the engine",
                           peer.uid, geteuid());
}

/* ---- metrics ---- */

int oc_kv_tenants_write_metrics(const struct oc_kv_tenants *t,
                                const struct oc_kv_retentions *retentions, struct oc_buf *out) {
    static const struct {
        const char *name, *type, *help;
    } rows[] = {
        {"orbitkv_tenant_quota_bytes", "gauge",
         "Quota of a tenant. The default tenant has the rest of the pool, and may exceed it."},
        {"orbitkv_tenant_used_bytes", "gauge", "Bytes of the pool that a tenant's blocks take."},
        {"orbitkv_tenant_evictions_total", "counter", "Blocks of a tenant that were evicted."},
        {"orbitkv_tenant_ssd_bytes", "gauge", "Bytes of a tenant's blocks on SSD."},
        {"orbitkv_tenant_retained_bytes", "gauge",
         "Bytes of the keys that a tenant retains, also of those that are not in the pool."},
        {"orbitkv_tenant_retain_limit_bytes", "gauge", "A tenant's part of --retain-limit."},
    };
    int r = 0;

    for (size_t i = 0; r == 0 && i < OC_ARRAY_LEN(rows); i++) {
        r = oc_buf_printf(out, "# HELP %s %s\n# TYPE %s %s\n", rows[i].name, rows[i].help,
                          rows[i].name, rows[i].type);
        for (size_t k = 0; r == 0 && k < oc_kv_store_share_count(retentions->store); k++) {
            const struct oc_kv_share *share = oc_kv_store_share(retentions->store, k);
            const uint64_t values[] = {share->quota_bytes,
                                       share->used_bytes,
                                       share->evictions,
                                       share->ssd_bytes,
                                       retentions->shares[k].retained_bytes,
                                       retentions->shares[k].retain_limit_bytes};
            static_assert(OC_ARRAY_LEN(values) == OC_ARRAY_LEN(rows), "a value for each row");

            /* A tenant's name has no character that needs an escape. */
            r = oc_buf_printf(out, "%s{tenant=\"%s\"} %" PRIu64 "\n", rows[i].name,
                              oc_kv_tenant_name(t, k), values[i]);
        }
    }
    return r;
}
