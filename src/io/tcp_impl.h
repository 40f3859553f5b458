/* What the files about sockets share. Internal to io/. */
#ifndef OC_IO_TCP_IMPL_H
#define OC_IO_TCP_IMPL_H

#include <netinet/in.h>
#include <stdatomic.h>
#include <sys/socket.h>

#include "io/loop_impl.h"
#include "io/tcp.h"

#define OC_TCP_MAGIC   0x4e4e4f43u /* "CONN" */
#define OC_HOST_BYTES  256         /* a DNS name has at most 253 characters */
#define OC_TCP_HOLDERS 8192u
#define OC_PEER_BYTES  64 /* "[" + 45 characters of an IPv6 address + "%scope]:65535" */

/* Counts that connections of a listener keep up to date after the listener is gone. */
struct oc_listener_counts {
    _Atomic uint64_t refs;
    _Atomic uint64_t accepted;
    _Atomic uint64_t refused;
    _Atomic uint64_t open;
    unsigned max; /* 0: no limit */
    _Atomic uint32_t claimed,
        claimed_by[OC_TCP_HOLDERS]; /* oc_tcp_claim; a few holders share a count */
    _Atomic uint64_t open_at[];     /* per worker */
};

union oc_sockaddr {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

struct oc_tcp {
    struct oc_poll poll; /* first: what the epoll event points to */
    uint32_t magic;
    int fd;
    struct oc_loop *loop;
    const struct oc_tcp_events *events;
    void *user;
    bool reading;     /* the user wants bytes */
    bool readable;    /* there may be some */
    bool keeps_input; /* oc_tcp_keep_input */
    bool hangup;      /* the peer's end is among what may be read */
    bool writable;    /* the kernel may take some */
    bool want_write;  /* `drained` is owed */
    bool failed;      /* the kernel reported an error: tell even when not reading */
    bool ended;       /* told */
    bool closing;
    bool shut_due;             /* oc_tcp_shutdown waits for encrypted bytes to go out */
    bool flushing;             /* closing, but encrypted bytes are still on their way out */
    struct oc_timer give_up;   /* for how long */
    struct oc_tls_conn *tls;   /* NULL: plain */
    struct oc_list link;       /* in loop->tcps */
    struct oc_list ready_link; /* in loop->ready, or alone */
    struct oc_deferred closed;
    struct oc_listener_counts *counts; /* NULL for outgoing connections */
    _Atomic uint32_t *claim;           /* in `counts`; may be NULL */
    bool beyond_share;                 /* its claim failed */
    unsigned worker;
    /* On the way from the listener to its worker. */
    struct oc_letter letter;
    struct oc_worker_slot slot; /* a copy: the listener may be gone on arrival */
    union oc_sockaddr addr;
    char peer[OC_PEER_BYTES]; /* made when asked for */
};

/* A text as oc_lookup_start takes it; false: it is none. */
struct oc_lookup_name {
    char host[OC_HOST_BYTES];
    uint16_t port; /* 0: as the records say */
    bool service;  /* that has SRV records */
};
bool oc_lookup_name_read(const char *text, struct oc_lookup_name *ret);

/* As oc_lookup_start, for one host to connect to. If `fn` gets no address, `why` says why. */
#define OC_CONNECT_ADDRS_MAX 16u
struct oc_lookup;
int oc_lookup_host(struct oc_loop *loop, const struct oc_lookup_name *name,
                   void (*fn)(void *arg, const union oc_sockaddr *addrs, size_t count,
                              const char *why),
                   void *arg, struct oc_lookup **ret);

/* A connection around a non-blocking descriptor, not yet on a loop. NULL when out of memory. */
struct oc_tcp *oc_tcp_alloc(int fd, const union oc_sockaddr *addr);
/* Put it on the loop. On failure nothing was taken over. */
int oc_tcp_attach(struct oc_tcp *tcp, struct oc_loop *loop);
/* Drop one that was never attached, with its descriptor. */
void oc_tcp_discard(struct oc_tcp *tcp);

/* Past TLS: what oc_tcp_try_writev is without it. */
int64_t oc_tcp_raw_writev(struct oc_tcp *tcp, const struct iovec *iov, int count);

void oc_listener_counts_unref(struct oc_listener_counts *c);
/* Where it is bound. */
void oc_listener_sockaddr(const struct oc_listener *l, union oc_sockaddr *ret);

void oc_sockaddr_print(const union oc_sockaddr *addr, char *dst, size_t len_bytes);
socklen_t oc_sockaddr_len(const union oc_sockaddr *addr);
/* A numeric address ("" = false): no lookup. */
bool oc_sockaddr_parse(const char *host, uint16_t port, union oc_sockaddr *ret);
void oc_sockaddr_set_port(union oc_sockaddr *addr, uint16_t port);
/* From getaddrinfo; false for families we do not speak. */
bool oc_sockaddr_take(const struct sockaddr *from, uint16_t port, union oc_sockaddr *ret);

#endif
