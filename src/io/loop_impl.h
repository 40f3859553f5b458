/* The inside of a loop, for the files of io/ only.
 *
 * Sockets live in an epoll set of our own, edge-triggered: a connection is registered once and
 * costs no further epoll_ctl, whatever it stops and starts. */
#ifndef OC_IO_LOOP_IMPL_H
#define OC_IO_LOOP_IMPL_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/epoll.h>

#include "base/check.h"
#include "base/list.h"
#include "io/activity.h"
#include "io/loop.h"

#define OC_LOOP_MAGIC      0x504f4f4cu /* "LOOP" */
#define OC_LOOP_READ_BYTES ((size_t)256 * 1024)
#define OC_LOOP_EVENTS     256

/* Something in the epoll set. It must stay allocated until the end of the turn in which its
 * descriptor was closed: see oc_loop_defer. */
struct oc_poll {
    void (*ready)(struct oc_poll *p, uint32_t events);
};

/* A call at the end of this turn or the next, on an empty stack: how things end and are freed. */
struct oc_deferred {
    struct oc_list link;
    void (*fn)(struct oc_deferred *d);
};

struct oc_loop {
    uint32_t magic;
    int epoll_fd;
    int wake_fd; /* eventfd, edge-triggered: never read */
    struct oc_poll wake_poll;
    bool again; /* do not sleep */
    bool yield; /* oc_loop_yield */
    bool running;
    bool closing; /* stopped; whatever is left is being closed */
    struct oc_now now;
    uint64_t group;           /* activity.h */
    _Atomic uint64_t woke_ns; /* `now`, for other threads */

    _Atomic bool stop;
    _Atomic bool asleep;              /* set before sleeping; who clears it owes the wake-up */
    _Atomic(struct oc_letter *) mail; /* newest first */
    _Atomic unsigned callers;         /* threads inside oc_loop_post or oc_loop_stop */

    struct oc_list hooks;
    struct oc_list deferred;
    struct oc_list ready; /* oc_tcp.ready_link: to be served this turn */
    struct oc_list tcps;
    struct oc_list listeners;
    struct oc_list connects;
    unsigned lookups; /* threads that look up names for `connects` */

    struct oc_timer **heap; /* by due_ns, seq */
    size_t heap_len;
    size_t heap_cap;
    uint64_t timer_seq;

    uint8_t *read_buffer; /* OC_LOOP_READ_BYTES, shared by all connections */
    uint8_t *tls_buffers; /* for tls_conn.c, from the first TLS connection on */
    struct epoll_event events[OC_LOOP_EVENTS];
};

/* When the loop's iteration began. Any thread. A loop in a group wakes every OC_STALL_SAMPLE_MS. */
static inline uint64_t oc_loop_woke_ns(const struct oc_loop *loop) {
    return atomic_load_explicit(&loop->woke_ns, memory_order_relaxed);
}

/* 0 or a negative OC_E_…; the pointer of the event is `p`. */
int oc_loop_poll_add(struct oc_loop *loop, int fd, uint32_t events, struct oc_poll *p);
void oc_loop_poll_change(struct oc_loop *loop, int fd, uint32_t events, struct oc_poll *p);
/* Before the descriptor is closed: a child process may hold a copy of it (between fork and exec,
 * or for good), and the kernel would go on telling of it. Fine if it was not added. */
void oc_loop_poll_remove(struct oc_loop *loop, int fd);
/* The link must be initialised or in no list. */
void oc_loop_defer(struct oc_loop *loop, struct oc_deferred *d);

/* timers.c */
void oc_timers_run(struct oc_loop *loop);
/* Nanoseconds until the next one is due; UINT64_MAX when there is none. */
uint64_t oc_timers_next_ns(const struct oc_loop *loop, uint64_t mono_ns);
void oc_timers_forget(struct oc_loop *loop);

/* clock.c */
struct oc_now oc_now_real(void);

/* tcp.c, listener.c, connect.c: used by the loop's turn and its end */
void oc_tcp_serve_ready(struct oc_loop *loop);
void oc_tcp_close_all(struct oc_loop *loop);
void oc_listener_close_all(struct oc_loop *loop);
void oc_connect_cancel_all(struct oc_loop *loop);

#endif
