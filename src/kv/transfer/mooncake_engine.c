/* Left to itself, Mooncake falls back to TCP when a device name is wrong, and listens on every
 * address. So the manager finds the devices, names the protocol, and filters the ports. */
#include "kv/transfer/mooncake_engine.h"

#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <glob.h>
#include <linux/filter.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/check.h"
#include "io/tcp.h"

#define DEVICES       "/sys/class/infiniband/"
#define LIST_BYTES    (OC_KV_NICS_MAX * (OC_KV_NIC_NAME_BYTES + 3))
#define LISTENERS_MAX 64u
/* One location for the pool and for every device: the pool is interleaved across NUMA nodes. */
#define LOCATION "cpu:0"

/* ---- devices ---- */

static bool has_nic(const struct oc_kv_nics *nics, const char *name) {
    for (size_t i = 0; i < nics->count; i++) {
        if (strcmp(nics->names[i], name) == 0) {
            return true;
        }
    }
    return false;
}

static void add_nic(struct oc_kv_nics *nics, const char *name) {
    if (nics->count < OC_KV_NICS_MAX && !has_nic(nics, name)) {
        (void)snprintf(nics->names[nics->count++], OC_KV_NIC_NAME_BYTES, "%s", name);
    }
}

static bool is_active(const char *state_path) {
    FILE *f = fopen(state_path, "re");
    bool active = f != NULL && fgetc(f) == '4'; /* "4: ACTIVE" */

    if (f != NULL) {
        (void)fclose(f); /* only read */
    }
    return active;
}

/* A container sees the host's devices in sysfs, but has only some of their device files. */
static bool may_open(const char *name) {
    char path[256];
    glob_t found;

    (void)snprintf(path, sizeof path, "/sys/class/infiniband_verbs/uverbs*/ibdev");
    if (glob(path, 0, NULL, &found) != 0) {
        return false;
    }
    bool allowed = false;
    for (size_t i = 0; i < found.gl_pathc && !allowed; i++) {
        char owner[OC_KV_NIC_NAME_BYTES + 1] = "";
        const char *verbs = strstr(found.gl_pathv[i], "/uverbs") + 1;
        FILE *f = fopen(found.gl_pathv[i], "re");

        if (f != NULL) {
            allowed = fscanf(f, "%64s", owner) == 1 && strcmp(owner, name) == 0;
            (void)fclose(f); /* only read */
        }
        (void)snprintf(path, sizeof path, "/dev/infiniband/%.*s", (int)strcspn(verbs, "/"), verbs);
        allowed = allowed && access(path, R_OK | W_OK) == 0;
    }
    globfree(&found);
    return allowed;
}

void oc_kv_nics_find(struct oc_kv_nics *ret) {
    glob_t ports;

    ret->count = 0;
    ret->denied = false;
    if (glob(DEVICES "*/ports/*/state", 0, NULL, &ports) != 0) {
        return;
    }
    for (size_t i = 0; i < ports.gl_pathc; i++) {
        const char *rest = ports.gl_pathv[i] + strlen(DEVICES);
        char name[OC_KV_NIC_NAME_BYTES];

        (void)snprintf(name, sizeof name, "%.*s", (int)strcspn(rest, "/"), rest);
        if (!is_active(ports.gl_pathv[i])) {
            continue;
        }
        if (may_open(name)) {
            add_nic(ret, name);
        } else {
            ret->denied = true;
        }
    }
    globfree(&ports);
}

static void format_nics(const struct oc_kv_nics *nics, const char *quote, char ret[LIST_BYTES]) {
    size_t len = 0;

    ret[0] = '\0';
    for (size_t i = 0; i < nics->count; i++) {
        len += (size_t)snprintf(ret + len, LIST_BYTES - len, "%s%s%s%s", i > 0 ? "," : "", quote,
                                nics->names[i], quote);
    }
}

int oc_kv_nics_select(struct oc_kv_nics *nics, const char *const *names, size_t count,
                      struct oc_error *err) {
    struct oc_kv_nics chosen = {.count = 0};
    char list[LIST_BYTES];

    for (size_t i = 0; i < count; i++) {
        if (!has_nic(nics, names[i])) {
            format_nics(nics, "", list);
            return oc_error_set(err, OC_E_INVALID,
                                "--nics: '%.64s' is not an active RDMA device that this process "
                                "may open; there are: %s",
                                names[i], nics->count > 0 ? list : "none");
        }
        add_nic(&chosen, names[i]);
    }
    *nics = chosen;
    return 0;
}

/* ---- ports ---- */

struct listeners {
    int fds[LISTENERS_MAX];
    size_t count;
};

static void find_listeners(struct listeners *ret) {
    glob_t open_fds;

    ret->count = 0;
    if (glob("/proc/self/fd/*", GLOB_NOSORT, NULL, &open_fds) != 0) {
        return;
    }
    for (size_t i = 0; i < open_fds.gl_pathc && ret->count < LISTENERS_MAX; i++) {
        int fd = (int)strtol(strrchr(open_fds.gl_pathv[i], '/') + 1, NULL, 10);
        int listening = 0, protocol = 0;
        socklen_t len = sizeof(int);

        if (getsockopt(fd, SOL_SOCKET, SO_ACCEPTCONN, &listening, &len) == 0 && listening != 0 &&
            getsockopt(fd, SOL_SOCKET, SO_PROTOCOL, &protocol, &len) == 0 &&
            protocol == IPPROTO_TCP) {
            ret->fds[ret->count++] = fd;
        }
    }
    globfree(&open_fds);
}

/* Makes the socket drop every packet whose destination is not `host`. */
static int filter_destination(int fd, const char *host) {
    const uint32_t header = (uint32_t)SKF_NET_OFF;
    uint32_t words[4];
    bool v4 = inet_pton(AF_INET, host, words) == 1;
    uint8_t count = v4 ? 1 : 4;
    struct sock_filter code[3 + 2 * 4 + 2] = {
        BPF_STMT(BPF_LD | BPF_B | BPF_ABS, header), BPF_STMT(BPF_ALU | BPF_RSH | BPF_K, 4),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, v4 ? 4 : 6, 0, (uint8_t)(2 * count + 1))};
    struct sock_fprog program = {3, code};

    OC_CHECK(v4 || inet_pton(AF_INET6, host, words) == 1);
    for (uint8_t i = 0; i < count; i++) {
        code[program.len++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS,
                                                           header + (v4 ? 16u : 24u) + 4u * i);
        code[program.len++] = (struct sock_filter)BPF_JUMP(
            BPF_JMP | BPF_JEQ | BPF_K, ntohl(words[i]), 0, (uint8_t)(2 * (count - i) - 1));
    }
    code[program.len++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, UINT32_MAX);
    code[program.len++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, 0);
    return setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &program, sizeof program);
}

/* Confines the listeners that are not among `earlier`. */
static int confine_ports(const struct listeners *earlier, const char *host, struct oc_error *err) {
    struct listeners now;

    find_listeners(&now);
    for (size_t i = 0; i < now.count; i++) {
        bool is_new = true;

        for (size_t j = 0; j < earlier->count; j++) {
            if (now.fds[i] == earlier->fds[j]) {
                is_new = false;
            }
        }
        if (is_new && (fcntl(now.fds[i], F_SETFD, FD_CLOEXEC) != 0 ||
                       filter_destination(now.fds[i], host) != 0)) {
            return oc_error_errno(err, errno, "cannot confine Mooncake's ports to %s", host);
        }
    }
    return 0;
}

/* ---- the engine ---- */

/* Mooncake picks the peer's device at random, which fails where devices are on separate rails. With
 * this it prefers the one with the name of ours. It takes even "0" for yes, and uses neither rule
 * if both are set. */
static void prefer_same_rail(void) {
    static const char name[] = "MC_ENABLE_DEST_DEVICE_AFFINITY";
    const char *value = getenv(name);

    if (value != NULL && strcmp(value, "0") == 0) {
        (void)unsetenv(name);
    } else if (getenv("MC_ENABLE_HCA_PEER_AFFINITY") == NULL) {
        (void)setenv(name, "1", 0);
    }
}

/* What the user has set stays. A failure leaves Mooncake's own default. */
static void set_defaults(const char *host, bool rdma) {
    (void)setenv("MC_LOG_LEVEL", "ERROR", 0);
    /* With its 30 s, a batch for a stopped source keeps its buffers for eight minutes. */
    (void)setenv("MC_TCP_PROGRESS_TIMEOUT_SEC", "3", 0);
    (void)setenv("MC_TCP_STATUS_TIMEOUT_SEC", "3", 0);
    if (strchr(host, ':') != NULL) {
        (void)setenv("MC_USE_IPV6", "1", 0);
    }
    if (rdma) {
        (void)unsetenv("MC_FORCE_TCP"); /* Mooncake takes even "0" for yes */
        prefer_same_rail();
    } else {
        (void)setenv("MC_FORCE_TCP", "1", 0);
    }
}

int oc_te_load(struct oc_te *te, const char *addr, bool rdma, struct oc_error *err) {
    uint16_t port;

    OC_CHECK(oc_addr_split(addr, te->host, sizeof te->host, &port, NULL) == 0);
    te->rdma = rdma;
    set_defaults(te->host, rdma);
    return oc_te_api_load(&te->api, err);
}

static int install(struct oc_te *te, const struct oc_kv_nics *nics, struct oc_error *err) {
    char list[LIST_BYTES], topology[LIST_BYTES + 32], name[128] = "", host[128];
    void *args[] = {topology, NULL};

    format_nics(nics, "\"", list);
    (void)snprintf(topology, sizeof topology, "{\"" LOCATION "\":[[%s],[]]}", list);
    if (te->api.installTransport(te->engine, te->rdma ? "rdma" : "tcp", te->rdma ? args : NULL) ==
        NULL) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "Mooncake cannot use %s%s; it has logged why",
                            te->rdma ? "the RDMA devices " : "TCP", list);
    }
    if (te->api.getLocalIpAndPort(te->engine, name, sizeof name) != 0 ||
        oc_addr_split(name, host, sizeof host, &te->port, NULL) != 0 || te->port == 0) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "Mooncake did not report its port");
    }
    return 0;
}

int oc_te_start(struct oc_te *te, const struct oc_kv_nics *nics, const struct oc_shm *pool,
                struct oc_error *err) {
    struct listeners earlier;
    const char *host = te->host;

    find_listeners(&earlier);
    if ((te->engine = te->api.createTransferEngine("P2PHANDSHAKE", host, host, 0, 0)) == NULL) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "Mooncake cannot start; it has logged why");
    }
    int r = install(te, nics, err);
    r = r != 0 ? r : confine_ports(&earlier, host, err);
    if (r == 0 &&
        te->api.registerLocalMemory(te->engine, pool->base, pool->bytes, LOCATION, 1) != 0) {
        r = oc_error_set(err, OC_E_EXHAUSTED,
                         "Mooncake cannot register the pool of %zu bytes; RDMA needs a limit on "
                         "locked memory (ulimit -l) above that for each device",
                         pool->bytes);
    }
    if (r != 0) {
        te->api.destroyTransferEngine(OC_TAKE(te->engine));
    }
    return r;
}
