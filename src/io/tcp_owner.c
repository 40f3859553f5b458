/* Who is at the other end of a TCP connection within this host, from sock_diag(7). */
#include <errno.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include "io/tcp_impl.h"

static void describe_end(const union oc_sockaddr *addr, __be16 *ret_port, __be32 ret_ip[static 4]) {
    if (addr->any.sa_family == AF_INET) {
        *ret_port = addr->v4.sin_port;
        ret_ip[0] = addr->v4.sin_addr.s_addr;
    } else {
        *ret_port = addr->v6.sin6_port;
        memcpy(ret_ip, &addr->v6.sin6_addr, sizeof addr->v6.sin6_addr);
    }
}

/* The kernel answers before send returns. */
static int find_socket(const struct inet_diag_req_v2 *query, struct inet_diag_msg *ret,
                       struct oc_error *err) {
    const struct {
        struct nlmsghdr header;
        struct inet_diag_req_v2 query;
    } request = {{sizeof request, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0}, *query};
    struct {
        struct nlmsghdr header;
        union {
            struct inet_diag_msg found;
            struct nlmsgerr failure;
        };
    } reply = {0}; /* the attributes that follow are cut off */
    int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC | SOCK_NONBLOCK, NETLINK_SOCK_DIAG);
    bool answered = fd >= 0 && send(fd, &request, sizeof request, 0) == (ssize_t)sizeof request &&
                    recv(fd, &reply, sizeof reply, 0) > 0;
    int errnum = answered ? -reply.failure.error : errno;

    if (fd >= 0) {
        (void)close(fd); /* it has done its work */
    }
    if (answered && reply.header.nlmsg_type == SOCK_DIAG_BY_FAMILY) {
        *ret = reply.found;
        return 0;
    }
    if (errnum == ENOENT) {
        return oc_error_set(err, OC_E_NOT_FOUND, "the caller is not on this host");
    }
    return oc_error_errno(err, errnum, "cannot ask the kernel (sock_diag) who the caller is");
}

int oc_tcp_peer_user(struct oc_tcp *t, uint32_t *ret_uid, struct oc_error *err) {
    struct inet_diag_req_v2 query = {.sdiag_family = (uint8_t)t->addr.any.sa_family,
                                     .sdiag_protocol = IPPROTO_TCP,
                                     .idiag_states = UINT32_MAX,
                                     .id.idiag_cookie = {INET_DIAG_NOCOOKIE, INET_DIAG_NOCOOKIE}};
    struct inet_diag_msg found = {0};
    union oc_sockaddr own = {0};
    socklen_t len = sizeof own;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (getsockname(t->fd, &own.any, &len) != 0) {
        return oc_error_errno(err, errno, "the connection has ended");
    }
    describe_end(&t->addr, &query.id.idiag_sport, query.id.idiag_src);
    describe_end(&own, &query.id.idiag_dport, query.id.idiag_dst);
    if (own.any.sa_family == AF_INET6) {
        query.id.idiag_if = t->addr.v6.sin6_scope_id;
    }
    int r = find_socket(&query, &found, err);
    if (r != 0) {
        return r;
    }
    /* Without such a connection, the lookup finds a listener on the caller's port. A socket that
     * its process has closed has no inode, and may count as root's. */
    if (found.id.idiag_dport != query.id.idiag_dport || found.idiag_inode == 0) {
        return oc_error_set(err, OC_E_NOT_FOUND, "the caller is not on this host");
    }
    *ret_uid = found.idiag_uid;
    return 0;
}
