/* Packets and descriptors over the engine socket. */
#include "kv/channel/socket.h"

#include <errno.h>
#include <stdbool.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "base/check.h"
#include "kv/channel/unpack.h"

/* protobuf-c merges the occurrences of a submessage in quadratic time. */
#define FIELDS_MAX 32u

union fd_control {
    struct cmsghdr header;
    char bytes[CMSG_SPACE(OC_KV_PACKET_FDS * sizeof(int))];
};

int oc_kv_socket_address(const char *path, struct sockaddr_un *ret, struct oc_error *err) {
    size_t len = strlen(path);

    *ret = (struct sockaddr_un){.sun_family = AF_UNIX};
    if (len == 0 || len >= sizeof ret->sun_path) {
        return oc_error_set(err, OC_E_INVALID,
                            "the socket path '%.200s' has %zu bytes; it must have 1 to %zu", path,
                            len, sizeof ret->sun_path - 1);
    }
    memcpy(ret->sun_path, path, len);
    return 0;
}

int oc_kv_socket_new(void) {
    return socket(AF_UNIX, SOCK_SEQPACKET | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
}

struct ucred oc_kv_socket_peer(int fd) {
    struct ucred peer;
    socklen_t len = sizeof peer;

    return getsockopt(fd, SOL_SOCKET, SO_PEERCRED, &peer, &len) == 0
               ? peer
               : (struct ucred){.uid = (uid_t)-1};
}

int oc_kv_socket_send(int fd, const ProtobufCMessage *message, const int *fds, size_t fd_count) {
    size_t len = protobuf_c_message_get_packed_size(message);
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = malloc(len);
    union fd_control control = {0};

    OC_CHECK(len > 0 && len <= OC_KV_PACKET_MAX && fd_count <= OC_KV_PACKET_FDS);
    if (bytes == NULL) {
        return OC_E_EXHAUSTED;
    }
    struct iovec iov = {bytes, protobuf_c_message_pack(message, bytes)};
    struct msghdr msg = {.msg_iov = &iov, .msg_iovlen = 1};
    if (fd_count > 0) {
        msg.msg_control = &control;
        msg.msg_controllen = CMSG_SPACE(fd_count * sizeof(int));
        control.header.cmsg_len = CMSG_LEN(fd_count * sizeof(int));
        control.header.cmsg_level = SOL_SOCKET;
        control.header.cmsg_type = SCM_RIGHTS;
        memcpy(control.bytes + CMSG_LEN(0), fds, fd_count * sizeof(int));
    }
    if (sendmsg(fd, &msg, MSG_DONTWAIT | MSG_NOSIGNAL) >= 0) {
        return 0;
    }
    return errno == EAGAIN ? OC_AGAIN : OC_E_UNAVAILABLE;
}

int oc_kv_socket_receive(int fd, const ProtobufCMessageDescriptor *type, struct oc_kv_packet *ret) {
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = malloc(OC_KV_PACKET_MAX);
    union fd_control control = {0};
    struct iovec iov = {bytes, OC_KV_PACKET_MAX};
    struct msghdr msg = {.msg_iov = &iov,
                         .msg_iovlen = 1,
                         .msg_control = &control,
                         .msg_controllen = sizeof control};

    if (bytes == NULL) {
        return OC_E_EXHAUSTED;
    }
    ssize_t n = recvmsg(fd, &msg, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    /* A peer that closes with unread packets causes one ECONNRESET, before its own last packets. */
    if (n < 0 && errno == ECONNRESET) {
        n = recvmsg(fd, &msg, MSG_DONTWAIT | MSG_CMSG_CLOEXEC);
    }
    if (n < 0) {
        return errno == EAGAIN ? OC_AGAIN : OC_E_UNAVAILABLE;
    }
    *ret = (struct oc_kv_packet){.fds = {-1, -1}};
    if (msg.msg_controllen >= CMSG_LEN(0) && control.header.cmsg_type == SCM_RIGHTS) {
        OC_CHECK(control.header.cmsg_len <= CMSG_LEN(sizeof ret->fds));
        memcpy(ret->fds, control.bytes + CMSG_LEN(0), control.header.cmsg_len - CMSG_LEN(0));
    }
    if (n > 0 && (msg.msg_flags & MSG_TRUNC) == 0) {
        ret->message = oc_kv_unpack(type, oc_span(bytes, (size_t)n), FIELDS_MAX);
    }
    if (ret->message == NULL) {
        oc_kv_packet_done(ret);
        return n == 0 ? OC_E_UNAVAILABLE : OC_E_INVALID;
    }
    return 0;
}

void oc_kv_packet_done(struct oc_kv_packet *p) {
    if (p->message != NULL) {
        protobuf_c_message_free_unpacked(OC_TAKE(p->message), NULL);
    }
    for (size_t i = 0; i < OC_KV_PACKET_FDS; i++) {
        if (p->fds[i] >= 0) {
            (void)close(p->fds[i]); /* nothing was written to it */
        }
    }
}
