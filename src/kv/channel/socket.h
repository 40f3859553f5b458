/* The Unix socket between an engine and its manager: sequenced packets, each one protobuf message
 * with up to two descriptors. No call here blocks. */
#ifndef OC_KV_CHANNEL_SOCKET_H
#define OC_KV_CHANNEL_SOCKET_H

#include <protobuf-c/protobuf-c.h>
#include <sys/socket.h>
#include <sys/un.h>

#include "base/err.h"

#define OC_KV_PACKET_MAX (64u << 10)
#define OC_KV_PACKET_FDS 2u

/* OC_E_INVALID if the path is empty or too long. */
int oc_kv_socket_address(const char *path, struct sockaddr_un *ret, struct oc_error *err);
/* A non-blocking socket, or -1 and errno. */
int oc_kv_socket_new(void);
/* Who is at the other end. The uid is -1 if that is unknown. */
struct ucred oc_kv_socket_peer(int fd);

/* 0, OC_AGAIN if the socket is full, or a failure. */
int oc_kv_socket_send(int fd, const ProtobufCMessage *message, const int *fds, size_t fd_count);

struct oc_kv_packet {
    ProtobufCMessage *message;
    int fds[OC_KV_PACKET_FDS]; /* -1: none; set an entry to -1 to keep its descriptor */
};
/* 0, OC_AGAIN if nothing is waiting, OC_E_UNAVAILABLE at the end of the connection, or OC_E_INVALID
 * for a packet that cannot be decoded. oc_kv_packet_done is due after 0. */
int oc_kv_socket_receive(int fd, const ProtobufCMessageDescriptor *type, struct oc_kv_packet *ret);
void oc_kv_packet_done(struct oc_kv_packet *p);

#endif
