/* The part of libzmq 4.2's interface that we use. It is loaded at run time, so neither the build
 * nor a manager without events needs it. Names and numbers are those of zmq.h. */
#ifndef OC_KV_EVENTS_ZMQ_H
#define OC_KV_EVENTS_ZMQ_H

#include <stddef.h>

#include "base/err.h"

enum { ZMQ_REP = 4, ZMQ_ROUTER = 6, ZMQ_XPUB = 9 };
enum { ZMQ_DONTWAIT = 1, ZMQ_SNDMORE = 2 };
enum {
    ZMQ_RCVMORE = 13,
    ZMQ_FD = 14,
    ZMQ_LINGER = 17,
    ZMQ_BACKLOG = 19,
    ZMQ_MAXMSGSIZE = 22,
    ZMQ_SNDHWM = 23,
    ZMQ_RCVHWM = 24,
    ZMQ_TCP_KEEPALIVE = 34,
    ZMQ_IPV6 = 42,
    ZMQ_PLAIN_SERVER = 44,
    ZMQ_IPC_FILTER_PID = 58,
    ZMQ_HANDSHAKE_IVL = 66,
    ZMQ_TCP_MAXRT = 80,
};

struct oc_zmq_msg {
    _Alignas(8) unsigned char opaque[64];
};

#define OC_ZMQ_FUNCTIONS(X)                                                                        \
    X(void *, ctx_new, (void))                                                                     \
    X(int, ctx_term, (void *))                                                                     \
    X(void *, socket, (void *, int))                                                               \
    X(int, close, (void *))                                                                        \
    X(int, setsockopt, (void *, int, const void *, size_t))                                        \
    X(int, getsockopt, (void *, int, void *, size_t *))                                            \
    X(int, bind, (void *, const char *))                                                           \
    X(int, connect, (void *, const char *))                                                        \
    X(int, send, (void *, const void *, size_t, int))                                              \
    X(int, recv, (void *, void *, size_t, int))                                                    \
    X(int, msg_init_data, (struct oc_zmq_msg *, void *, size_t, void (*)(void *, void *), void *)) \
    X(int, msg_send, (struct oc_zmq_msg *, void *, int))                                           \
    X(int, msg_close, (struct oc_zmq_msg *))                                                       \
    X(const char *, strerror, (int))

struct oc_zmq {
/* NOLINTNEXTLINE(bugprone-macro-parentheses): it is a declaration */
#define OC_ZMQ_FIELD(result, name, parameters) result(*name) parameters;
    OC_ZMQ_FUNCTIONS(OC_ZMQ_FIELD)
};

/* The library stays loaded. */
int oc_zmq_load(struct oc_zmq *ret, struct oc_error *err);

#endif
