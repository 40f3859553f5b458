/* What a start would refuse, found without changing anything. The node that this configuration is
 * for may be running, so a locked directory and a port in use are no errors. */
#include <string.h>

#include "base/minmax.h"
#include "io/disk.h"
#include "io/path.h"
#include "object/membership/membership.h"
#include "object/node/node_int.h"
#include "object/replica/replica.h"

struct endpoint {
    const char *flag, *addr;
    char host[256];
    uint16_t port;
};

static bool is_every_address(const char *host) {
    return host[0] == '\0' || strcmp(host, "::") == 0;
}

static bool covers(const char *host, const char *other) {
    return is_every_address(host) || strcmp(host, other) == 0 ||
           (strcmp(host, "0.0.0.0") == 0 && strchr(other, ':') == NULL);
}

static int check_addresses(const struct ocache_node_config *cfg, struct oc_error *err) {
    struct ocache_node_config full = *cfg;
    char http[OC_NODE_ADDR_BYTES];

    oc_node_default_addresses(&full, http);
    struct endpoint all[] = {
        {.flag = "-listen-addr", .addr = full.listen_addr},
        {.flag = "-listen-http", .addr = full.listen_http},
        {0},
        {0},
    };
    size_t count = 2;
    int r = 0;

    if (cfg->listen_resp != NULL && cfg->listen_resp[0] != '\0') {
        all[count++] = (struct endpoint){.flag = "-listen-resp", .addr = cfg->listen_resp};
    }
    if (cfg->cluster_enabled) {
        all[count++] = (struct endpoint){.flag = "-cluster-addr",
                                         .addr = oc_cluster_options(cfg).cluster_addr};
    }
    for (struct endpoint *e = all; r == 0 && e < all + count; e++) {
        r = oc_addr_split(e->addr, e->host, sizeof e->host, &e->port, err);
        r = r == 0 ? oc_listener_check(e->addr, e->flag, err) : r;
        for (const struct endpoint *o = all; r == 0 && o < e; o++) {
            if (e->port != 0 && e->port == o->port &&
                (covers(e->host, o->host) || covers(o->host, e->host))) {
                r = oc_error_set(err, OC_E_INVALID, "%s and %s both use port %u", o->flag, e->flag,
                                 e->port);
            }
        }
    }
    return r;
}

int oc_node_check(const struct ocache_node_config *cfg, struct oc_error *err) {
    struct oc_membership_options cluster = oc_cluster_options(cfg);
    struct oc_security security;
    struct oc_fd_shares fds;
    int r = oc_node_config_check(cfg, err);

    r = r == 0 && cfg->cluster_enabled ? oc_membership_check(&cluster, err) : r;
    r = r == 0 ? oc_process_fd_shares(&fds, err) : r;
    r = r == 0 ? check_addresses(cfg, err) : r;
    r = r == 0 ? oc_security_open(cfg, &security, err) : r;
    if (r == 0) {
        if (security.auth != NULL) {
            r = oc_auth_check(security.auth, err);
        }
        oc_security_close(&security);
    }
    return r;
}

static int check_node_id(struct oc_disk *disk, const char *dir, const char *node_id,
                         struct oc_error *err) {
    struct oc_error unread = {0}; /* the membership reports it, and writes a new file */
    struct oc_identity file;
    struct oc_buf text;
    int r = 0;

    if (oc_identity_load(disk, &text, &file, &unread) == 0 && file.node.len > 0 &&
        !oc_span_equal(file.node, oc_span_str(node_id))) {
        r = oc_error_set(err, OC_E_PRECONDITION,
                         "'%.130s' belongs to the cluster member '%.*s': start it with that "
                         "-node-id, or give this node an empty directory",
                         dir, (int)oc_min(file.node.len, 128), (const char *)file.node.p);
    }
    oc_buf_done(&text);
    return r;
}

int oc_node_check_owner(struct oc_disk *disk, const char *dir, const char *node_id,
                        struct oc_error *err) {
    int others = oc_replication_count_members(disk);

    if (others < 0) {
        return oc_error_set(err, others, "cannot read '%.200s/coordinator/replica'", dir);
    }
    if (others == 0) {
        return 0;
    }
    if (node_id != NULL) {
        return check_node_id(disk, dir, node_id, err);
    }
    return oc_error_set(
        err, OC_E_PRECONDITION,
        "'%.130s' belongs to a cluster whose other nodes may have replaced its values: "
        "start with -cluster-enabled. To run standalone, first drain the other nodes, "
        "or empty the directory. Deleting only coordinator/ in it keeps values that "
        "may be stale",
        dir);
}

int oc_node_check_disk(const char *dir, const char *node_id, struct oc_error *err) {
    struct oc_disk *disk;
    int errnum = oc_path_check_writable(dir, true);

    if (errnum != 0) {
        return oc_error_errno(err, errnum, "cannot write in the data directory '%.200s'", dir);
    }
    int r = oc_disk_posix_inspect(dir, &disk, err);
    if (r != 0) {
        return r == OC_E_NOT_FOUND ? 0 : r;
    }
    r = oc_objects_check_format(disk, err);
    if (r == 0) {
        r = oc_node_check_owner(disk, dir, node_id, err);
    }
    oc_disk_posix_close(disk);
    return r;
}
