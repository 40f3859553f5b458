/* Connections: read, write, close.
 *
 * Registered once, edge-triggered. An event only marks the connection (readable, writable) and puts
 * it in the loop's ready list; it is served from there once per turn, so a busy peer has its share
 * and no more, and starting or stopping either direction is a matter of flags. */
#include <errno.h>
#include <limits.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/sendfile.h>
#include <unistd.h>

#include "base/check.h"
#include "base/compat.h"
#include "io/tls_impl.h"

/* Bytes that one connection may read per turn, so that one fast peer does not starve the others,
 * nor a mover wait long for its next job. */
#define KEPT_EACH       64u /* connections of a listener, for each holder */
#define READ_TURN_BYTES ((size_t)256 * 1024)
/* Unread bytes thrown away at an orderly close: see close_socket. */
#define CLOSE_DISCARD_ROUNDS 4
/* How long a closed connection may take for what TLS has encrypted already. */
#define CLOSE_FLUSH_MS 5000u
/* The kernel refuses timers below two of its ticks, which are 1 to 10 ms long. */
#define SHORT_ACK_MS        5u
#define COARSE_SHORT_ACK_MS 15u
/* A retransmission waits this many times the peer's limit, which its kernel rounds up to ticks. */
#define RTO_ACKS       2u
#define DEFAULT_RTO_MS 200u

static void make_ready(struct oc_tcp *t) {
    if (oc_list_empty(&t->ready_link) && !t->closing) {
        oc_list_push_back(&t->loop->ready, &t->ready_link);
    }
}

static bool can_write(const struct oc_tcp *t) {
    return t->writable && (t->tls == NULL || oc_tls_can_write(t));
}

static bool has_pending(const struct oc_tcp *t) {
    return t->tls != NULL && oc_tls_pending(t) > 0;
}

static void close_flush(struct oc_tcp *t);

static void tcp_event(struct oc_poll *p, uint32_t events) {
    struct oc_tcp *t = OC_CONTAINER(p, struct oc_tcp, poll);

    OC_DCHECK(t->magic == OC_TCP_MAGIC);
    if (t->flushing) {
        t->writable = true;
        close_flush(t);
        return;
    }
    if (t->closing) {
        return; /* closed earlier in this turn */
    }
    if ((events & (EPOLLERR | EPOLLHUP)) != 0) {
        /* Let the next read or write fetch the reason. */
        t->readable = true;
        t->writable = true;
        t->hangup = true;
        t->failed = t->failed || (events & EPOLLERR) != 0;
    }
    if ((events & (EPOLLIN | EPOLLRDHUP)) != 0) {
        t->readable = true;
        t->hangup = t->hangup || (events & EPOLLRDHUP) != 0;
    }
    if ((events & EPOLLOUT) != 0) {
        t->writable = true;
    }
    if ((t->reading && t->readable) || (t->want_write && can_write(t)) ||
        (t->writable && has_pending(t)) || t->failed) {
        make_ready(t);
    }
}

/* ---- serving ---- */

static void end(struct oc_tcp *t, int code) {
    t->reading = false;
    t->readable = false;
    if (!t->ended) {
        t->ended = true;
        if (t->events != NULL) {
            t->events->ended(t->user, code);
        }
    }
}

static int read_errno(int errnum) {
    return errnum == ETIMEDOUT ? OC_E_DEADLINE : OC_E_UNAVAILABLE; /* all else: the peer is gone */
}

/* False: it was the last. */
static bool deliver(struct oc_tcp *t, struct oc_span bytes) {
    if (t->tls == NULL) {
        t->events->read(t->user, bytes);
        return true;
    }
    enum oc_tls_input r = oc_tls_input(t, bytes);
    if (r == OC_TLS_MORE || t->closing) {
        return !t->closing;
    }
    end(t, r == OC_TLS_END ? 0 : OC_E_UNAVAILABLE);
    return false;
}

static void read_some(struct oc_tcp *t) {
    uint8_t *buffer = t->loop->read_buffer;
    size_t budget = READ_TURN_BYTES;

    while (t->reading && t->readable && !t->closing && budget > 0) {
        size_t most = t->tls == NULL ? OC_LOOP_READ_BYTES : OC_TLS_READ_BYTES;
        size_t ask = budget < most ? budget : most;
        ssize_t n = recv(t->fd, buffer, ask, 0);

        if (n > 0) {
            budget -= (size_t)n;
            /* Less than asked for: the socket is empty, and what comes next raises a new event.
             * Behind a hangup there is no new event, so read on to the end. */
            if ((size_t)n < ask && !t->hangup) {
                t->readable = false;
            }
            if (!deliver(t, oc_span(buffer, (size_t)n))) {
                return;
            }
        } else if (n == 0) {
            end(t, 0);
        } else if (errno == EAGAIN) {
            t->readable = false;
            t->hangup = false; /* an error that was cleared by a write; the next event tells */
        } else if (errno != EINTR) {
            end(t, read_errno(errno));
        }
    }
}

/* Nothing more arrives, so the socket's buffer limits this loop. */
static void end_after_input(struct oc_tcp *t, int code) {
    size_t most = t->tls == NULL ? OC_LOOP_READ_BYTES : OC_TLS_READ_BYTES;

    while (t->keeps_input && !t->ended) {
        ssize_t n = recv(t->fd, t->loop->read_buffer, most, 0);

        if (n <= 0) {
            break;
        }
        if (!deliver(t, oc_span(t->loop->read_buffer, (size_t)n)) || t->closing) {
            return;
        }
    }
    end(t, code);
}

/* The connection broke while the user was not reading. */
static void report_failure(struct oc_tcp *t) {
    int errnum = 0;
    socklen_t len = sizeof errnum;

    t->failed = false;
    if (getsockopt(t->fd, SOL_SOCKET, SO_ERROR, &errnum, &len) != 0 || errnum == 0) {
        errnum = ECONNRESET; /* a write has fetched it already */
    }
    end_after_input(t, read_errno(errnum));
}

static void serve(struct oc_tcp *t) {
    if (t->failed && !t->reading) {
        report_failure(t);
    }
    if (t->writable && !t->closing && has_pending(t)) {
        int code = oc_tls_flush(t);

        if (code < 0) {
            end_after_input(t, code);
        } else if (t->shut_due && !has_pending(t)) {
            t->shut_due = false;
            (void)shutdown(t->fd, SHUT_WR); /* fails when the peer is gone: as good */
        }
    }
    if (t->want_write && can_write(t) && !t->closing) {
        t->want_write = false;
        t->events->drained(t->user);
    }
    if (t->reading && t->readable && !t->closing) {
        read_some(t);
    }
    if ((t->reading && t->readable) || (t->want_write && can_write(t))) {
        make_ready(t);
    }
}

/* Those that become ready meanwhile have their turn in the next one. */
void oc_tcp_serve_ready(struct oc_loop *loop) {
    struct oc_list last;
    struct oc_list *link;

    oc_list_init(&last);
    oc_list_push_back(&loop->ready, &last);
    loop->yield = false;
    while (!loop->yield && (link = oc_list_pop_front(&loop->ready)) != &last) {
        serve(OC_CONTAINER(link, struct oc_tcp, ready_link));
    }
    oc_list_remove(&last);
}

/* ---- life ---- */

struct oc_tcp *oc_tcp_alloc(int fd, const union oc_sockaddr *addr) {
    struct oc_tcp *t = calloc(1, sizeof *t);
    int on = 1;

    if (t == NULL) {
        return NULL;
    }
    t->poll.ready = tcp_event;
    t->magic = OC_TCP_MAGIC;
    t->fd = fd;
    t->addr = *addr;
    oc_list_init(&t->link);
    oc_list_init(&t->ready_link);
    oc_list_init(&t->closed.link);
    /* We gather a turn's writes ourselves; what is sent is meant to go. Fails only when the
     * connection is dead already, which the first read tells. */
    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    return t;
}

int oc_tcp_attach(struct oc_tcp *t, struct oc_loop *loop) {
    int rc = oc_loop_poll_add(loop, t->fd, EPOLLIN | EPOLLOUT | EPOLLRDHUP | EPOLLET, &t->poll);

    if (rc == 0) {
        t->loop = loop;
        t->writable = true;
        oc_list_push_back(&loop->tcps, &t->link);
    }
    return rc;
}

static void unclaim(struct oc_tcp *t) {
    atomic_fetch_sub(OC_TAKE(t->claim), 1);
    atomic_fetch_sub(&t->counts->claimed, 1);
}

bool oc_tcp_claim(struct oc_tcp *t, uint32_t holder, unsigned holders) {
    struct oc_listener_counts *c = t->counts;

    if (t->claim != NULL || c == NULL) {
        return true;
    }
    t->claim = &c->claimed_by[holder % OC_TCP_HOLDERS];
    uint32_t own = atomic_fetch_add(t->claim, 1), all = atomic_fetch_add(&c->claimed, 1);
    unsigned kept = c->max / 8 < holders * KEPT_EACH ? c->max / 8 : holders * KEPT_EACH;

    if (holders < 2 || kept == 0 || all < c->max - kept || own == 0 || own < kept / holders) {
        return true;
    }
    unclaim(t);
    t->beyond_share = true;
    atomic_fetch_add_explicit(&c->refused, 1, memory_order_relaxed);
    return false;
}

static void uncount(struct oc_tcp *t) {
    if (t->claim != NULL) {
        unclaim(t);
    }
    if (t->counts != NULL) {
        atomic_fetch_sub_explicit(&t->counts->open, 1, memory_order_relaxed);
        atomic_fetch_sub_explicit(&t->counts->open_at[t->worker], 1, memory_order_relaxed);
        oc_listener_counts_unref(OC_TAKE(t->counts));
    }
}

void oc_tcp_discard(struct oc_tcp *t) {
    (void)close(t->fd); /* nobody has used it */
    uncount(t);
    t->magic = 0;
    free(t);
}

void oc_tcp_set_user(struct oc_tcp *t, const struct oc_tcp_events *events, void *user) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    t->events = events;
    t->user = user;
}

static void tcp_closed(struct oc_deferred *d) {
    struct oc_tcp *t = OC_CONTAINER(d, struct oc_tcp, closed);
    const struct oc_tcp_events *events = t->events;
    void *user = t->user;

    oc_list_remove(&t->link);
    uncount(t);
    oc_tls_free(t);
    t->magic = 0;
    free(t);
    if (events != NULL) {
        events->closed(user);
    }
}

/* An orderly close: the peer sees the end after all that was sent. Bytes that we have not read make
 * the kernel send a reset, which can overtake our last words at the peer: those here already are
 * thrown away first. */
static void close_socket(const struct oc_tcp *t, bool reset) {
    if (reset) {
        struct linger now = {.l_onoff = 1, .l_linger = 0};

        (void)setsockopt(t->fd, SOL_SOCKET, SO_LINGER, &now, sizeof now); /* dead is as good */
    } else if (!t->ended) {
        (void)shutdown(t->fd, SHUT_WR); /* fails when the peer is gone: as good */
        for (int i = 0; i < CLOSE_DISCARD_ROUNDS; i++) {
            if (recv(t->fd, NULL, OC_LOOP_READ_BYTES, MSG_TRUNC | MSG_DONTWAIT) <= 0) {
                break;
            }
        }
    }
    oc_loop_poll_remove(t->loop, t->fd);
    (void)close(t->fd); /* a socket has nothing to report here */
}

static void close_now(struct oc_tcp *t, bool reset) {
    if (t->flushing) {
        t->flushing = false;
        oc_timer_done(&t->give_up);
    }
    close_socket(t, reset);
    t->fd = -1;
    t->closed.fn = tcp_closed;
    oc_loop_defer(t->loop, &t->closed);
}

static void close_flush(struct oc_tcp *t) {
    int code = oc_tls_flush(t);

    if (code < 0 || !has_pending(t)) {
        close_now(t, code < 0);
    }
}

static void close_given_up(struct oc_timer *timer) {
    close_now(OC_CONTAINER(timer, struct oc_tcp, give_up), true);
}

void oc_tcp_close(struct oc_tcp *t, bool reset) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->closing) {
        if (t->flushing && (reset || t->loop->closing)) {
            close_now(t, true);
        }
        return;
    }
    t->closing = true;
    t->reading = false;
    t->want_write = false;
    oc_list_remove(&t->ready_link);
    if (t->tls != NULL && !reset) {
        oc_tls_shutdown(t);
        if (has_pending(t) && !t->loop->closing) {
            oc_timer_init(&t->give_up, t->loop, close_given_up);
            t->flushing = oc_timer_start(&t->give_up, CLOSE_FLUSH_MS, 0) == 0;
        }
    }
    if (!t->flushing) {
        close_now(t, reset);
    }
}

void oc_tcp_close_all(struct oc_loop *loop) {
    oc_list_each (it, &loop->tcps) {
        oc_tcp_close(OC_CONTAINER(it, struct oc_tcp, link), false); /* leaves the list later */
    }
}

/* ---- use ---- */

void oc_tcp_read_start(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    OC_CHECK(t->events != NULL);
    if (!t->ended && !t->closing) {
        t->reading = true;
        if (t->readable) {
            make_ready(t);
        }
    }
}

void oc_tcp_keep_input(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    t->keeps_input = true;
}

void oc_tcp_read_stop(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    t->reading = false;
}

static size_t iov_bytes(const struct iovec *iov, int count) {
    size_t total = 0;

    for (int i = 0; i < count; i++) {
        total += iov[i].iov_len; /* memory that exists: cannot overflow */
    }
    return total;
}

int64_t oc_tcp_try_writev(struct oc_tcp *t, const struct iovec *iov, int iov_count) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->closing) {
        return OC_E_CANCELLED;
    }
    return t->tls == NULL ? oc_tcp_raw_writev(t, iov, iov_count) : oc_tls_writev(t, iov, iov_count);
}

int64_t oc_tcp_raw_writev(struct oc_tcp *t, const struct iovec *iov, int iov_count) {
    struct msghdr msg = {0};
    int count = iov_count < IOV_MAX ? iov_count : IOV_MAX;
    ssize_t n;

    if (!t->writable || count <= 0) {
        return 0;
    }
    msg.msg_iov = (struct iovec *)(uintptr_t)iov; /* sendmsg does not change it */
    msg.msg_iovlen = (size_t)count;
    do {
        if (count == 1) { /* the kernel then copies no header and no vector */
            n = send(t->fd, iov->iov_base, iov->iov_len, MSG_NOSIGNAL | MSG_DONTWAIT);
        } else {
            n = sendmsg(t->fd, &msg, MSG_NOSIGNAL | MSG_DONTWAIT);
        }
    } while (n < 0 && errno == EINTR);
    if (n >= 0) {
        /* Cut short: the kernel is full and raises an event when it is not. */
        if ((size_t)n < iov_bytes(iov, count)) {
            t->writable = false;
        }
        return n;
    }
    if (errno == EAGAIN) {
        t->writable = false;
        return 0;
    }
    return read_errno(errno);
}

int64_t oc_tcp_try_sendfile(struct oc_tcp *t, int fd, uint64_t offset, size_t len) {
    off_t at = (off_t)offset;
    ssize_t n;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    OC_CHECK(t->tls == NULL && len > 0);
    if (t->closing) {
        return OC_E_CANCELLED;
    }
    if (!t->writable) {
        return 0;
    }
    do {
        n = sendfile(t->fd, fd, &at, len);
    } while (n < 0 && errno == EINTR);
    if (n > 0) {
        return n; /* A short count does not prove that the socket is full, so the next call asks. */
    }
    if (n < 0 && errno == EAGAIN) {
        t->writable = false;
        return 0;
    }
    if (n == 0 || errno == EINVAL || errno == ENOSYS || errno == EOPNOTSUPP || errno == EPERM ||
        errno == EACCES) {
        return OC_E_UNIMPLEMENTED;
    }
    return read_errno(errno);
}

void oc_tcp_want_write(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    OC_CHECK(t->events != NULL);
    if (!t->closing) {
        t->want_write = true;
        if (can_write(t)) {
            make_ready(t);
        }
    }
}

void oc_tcp_shutdown(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->closing) {
        return;
    }
    if (t->tls != NULL) {
        oc_tls_shutdown(t);
        if (has_pending(t)) {
            t->shut_due = true;
            return;
        }
    }
    /* This fails only if the peer has already closed the connection. */
    (void)shutdown(t->fd, t->beyond_share ? SHUT_RDWR : SHUT_WR);
}

const char *oc_tcp_peer(struct oc_tcp *t) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->peer[0] == '\0') {
        oc_sockaddr_print(&t->addr, t->peer, sizeof t->peer);
    }
    return t->peer;
}

uint64_t oc_tcp_rtt_ns(struct oc_tcp *t) {
    struct tcp_info info;
    socklen_t len = sizeof info;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    return !t->closing && getsockopt(t->fd, IPPROTO_TCP, TCP_INFO, &info, &len) == 0
               ? info.tcpi_rtt * UINT64_C(1000)
               : 0;
}

static bool set_timer(int fd, int option, unsigned ms) {
    const unsigned us = ms * 1000;

    return setsockopt(fd, IPPROTO_TCP, option, &us, sizeof us) == 0;
}

unsigned oc_tcp_short_ack_ms(void) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    unsigned ms = 0;

    if (fd < 0) {
        return 0;
    }
    if (set_timer(fd, TCP_DELACK_MAX_US, SHORT_ACK_MS)) {
        ms = SHORT_ACK_MS;
    } else if (set_timer(fd, TCP_DELACK_MAX_US, COARSE_SHORT_ACK_MS)) {
        ms = COARSE_SHORT_ACK_MS;
    }
    (void)close(fd); /* never used */
    return ms;
}

void oc_tcp_shorten_timers(struct oc_tcp *t, unsigned own_ack_ms, unsigned peer_ack_ms) {
    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->closing || own_ack_ms == 0) {
        return;
    }
    (void)set_timer(t->fd, TCP_DELACK_MAX_US, own_ack_ms); /* it has worked on another socket */
    if (peer_ack_ms > 0 && peer_ack_ms < DEFAULT_RTO_MS / RTO_ACKS) {
        (void)set_timer(t->fd, TCP_RTO_MIN_US, RTO_ACKS * peer_ack_ms); /* or the default stays */
    }
}

uint64_t oc_tcp_untaken(struct oc_tcp *t) {
    int bytes = 0;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (t->closing || ioctl(t->fd, TIOCOUTQ, &bytes) != 0) {
        return 0;
    }
    return (uint64_t)bytes + (t->tls != NULL ? oc_tls_pending(t) : 0);
}

void oc_tcp_keep_alive(struct oc_tcp *t) {
    const int on = 1;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (!t->closing) {
        (void)setsockopt(t->fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on); /* cannot fail */
    }
}

void oc_tcp_stall_limit(struct oc_tcp *t, uint64_t ms) {
    unsigned value = ms < INT_MAX ? (unsigned)ms : INT_MAX;

    OC_MAGIC_CHECK(t, OC_TCP_MAGIC);
    if (!t->closing) {
        /* Fails only on what is no TCP socket. */
        (void)setsockopt(t->fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &value, sizeof value);
    }
}
