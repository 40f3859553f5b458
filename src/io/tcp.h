/* TCP connections and listeners on loops. Everything here runs on the owning loop's thread. */
#ifndef OC_IO_TCP_H
#define OC_IO_TCP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/uio.h>

#include "base/err.h"
#include "base/span.h"
#include "io/loop.h"

struct oc_tcp;

struct oc_tcp_events {
    /* Bytes arrived; they live in the loop's shared read buffer (256 KiB) and are gone on return.
     */
    void (*read)(void *user, struct oc_span bytes);
    /* All queued bytes have been handed to the kernel. */
    void (*drained)(void *user);
    /* The peer closed its side or the connection failed (code: 0 for an orderly end, else OC_E_…).
     * Reading has stopped. The user answers with oc_tcp_close, now or later. */
    void (*ended)(void *user, int code);
    /* After oc_tcp_close: the last call; the user frees its state. */
    void (*closed)(void *user);
};

void oc_tcp_set_user(struct oc_tcp *tcp, const struct oc_tcp_events *events, void *user);
/* Start or stop reading (back-pressure). A new connection does not read until this is called. */
void oc_tcp_read_start(struct oc_tcp *tcp);
void oc_tcp_read_stop(struct oc_tcp *tcp);

/* Send as much as the kernel takes at once. Returns bytes taken (0 when the socket is full or
 * earlier bytes are still queued) or a negative OC_E_…; nothing is kept. */
int64_t oc_tcp_try_writev(struct oc_tcp *tcp, const struct iovec *iov, int iov_count);
/* The same for a range of a file, without TLS. The kernel copies nothing, but refers to the file's
 * pages until the peer has acknowledged them, or on one host until it has read them. The process
 * must ignore SIGPIPE. OC_E_UNIMPLEMENTED: this file or this system cannot, and nothing was sent.
 */
int64_t oc_tcp_try_sendfile(struct oc_tcp *tcp, int fd, uint64_t offset, size_t len);
/* When the connection fails, `read` first gets all that the kernel has received, even if reading
 * was stopped. */
void oc_tcp_keep_input(struct oc_tcp *tcp);
/* Call `drained` once when the socket accepts bytes again. */
void oc_tcp_want_write(struct oc_tcp *tcp);
/* Nothing more will be sent: the peer sees the end behind what was taken so far. Reading goes on,
 * so that the close does not make the kernel answer bytes still on their way with a reset. */
void oc_tcp_shutdown(struct oc_tcp *tcp);
/* Close; `reset` sends RST. Bytes given to try_writev and taken are still sent when not reset.
 * Allowed in any callback; only `closed` is called after this, later. A second close does nothing.
 */
void oc_tcp_close(struct oc_tcp *tcp, bool reset);
/* "10.0.0.1:4711" or "[::1]:4711"; valid until close. */
const char *oc_tcp_peer(struct oc_tcp *tcp);
/* The user who has opened the other end. OC_E_NOT_FOUND unless a process in this network namespace
 * has it open. */
int oc_tcp_peer_user(struct oc_tcp *tcp, uint32_t *ret_uid, struct oc_error *err);
/* Bytes given to try_writev and taken that the peer has not acknowledged yet; with TLS as they are
 * on the wire. */
uint64_t oc_tcp_untaken(struct oc_tcp *tcp);
/* The connection fails (`ended`, OC_E_DEADLINE) when bytes that the kernel took stay unacknowledged
 * or unsent for so long without any progress: the peer is gone or does not read. Also while nobody
 * writes. */
void oc_tcp_stall_limit(struct oc_tcp *tcp, uint64_t ms);
/* Has the kernel probe a silent peer, at the system's intervals. */
void oc_tcp_keep_alive(struct oc_tcp *tcp);
/* A short time to which this kernel can limit its delay of ACKs. 0: it cannot, as before
 * Linux 6.15. */
unsigned oc_tcp_short_ack_ms(void);
/* Recovers sooner from the loss of a burst's last packets. It delays ACKs by at most `own_ack_ms`,
 * and lowers the minimum retransmission timeout as far as the peer's limit allows. Each is a result
 * of oc_tcp_short_ack_ms; with 0 the kernel's default stays. */
void oc_tcp_shorten_timers(struct oc_tcp *tcp, unsigned own_ack_ms, unsigned peer_ack_ms);
/* The kernel's estimate of the round trip; 0 if it has none. */
uint64_t oc_tcp_rtt_ns(struct oc_tcp *tcp);

/* Counts an accepted connection for one of `holders`, such as tokens, until it closes; later calls
 * change nothing. Up to an eighth of the listener's connections is kept for holders that have few.
 * False: only those are left and this holder has its part, so refuse the connection. It has
 * another holder's place, so oc_tcp_shutdown then ends its input too. */
bool oc_tcp_claim(struct oc_tcp *tcp, uint32_t holder, unsigned holders);
#define OC_TCP_NO_SHARE "this token has too many connections; the rest are kept for other tokens"

/* Connect to "host:port" (name, IPv4, [IPv6]); names are resolved off the loop. `fn` is called
 * once. */
struct oc_connect;
int oc_tcp_connect(struct oc_loop *loop, const char *addr, uint64_t timeout_ms,
                   void (*fn)(void *arg, struct oc_tcp *tcp_or_null, const struct oc_error *err),
                   void *arg, struct oc_connect **ret);
/* `fn` will not be called. Does nothing inside `fn`; not allowed after it. */
void oc_tcp_connect_cancel(struct oc_connect *c);

/* ---- listener: accepts on one loop and hands each connection to the least loaded worker ---- */
struct oc_listener;

struct oc_worker_slot {
    struct oc_loop *loop;
    /* On that loop's thread: a fresh connection. */
    void (*accepted)(void *user, struct oc_tcp *tcp);
    void *user;
};

struct oc_listener_config {
    /* "host:port", ":9000" = every address, "localhost" = 127.0.0.1 and ::1, port 0 = any free one
     */
    const char *addr;
    const char *flag; /* the option that advice in errors names; NULL: -listen-addr */
    unsigned
        max_connections; /* over all workers; more are closed at once and counted; 0 = no limit */
    struct oc_worker_slot *workers;
    unsigned worker_count;
    /* Accept from this listener's socket; `addr` then only names it. It may be on another loop, but
     * must stay open during the call. NULL: a new socket. */
    const struct oc_listener *shared_with;
    /* If set, connections beyond the limit wait in the kernel's backlog, and meanwhile this is
     * called every few milliseconds, on the listener's loop, with the first worker's `user`. */
    void (*make_room)(void *user);
};

int oc_listener_open(struct oc_loop *loop, const struct oc_listener_config *cfg,
                     struct oc_listener **ret, struct oc_error *err);
/* Whether this machine can listen on the host of `addr`. Its port is not tried. */
int oc_listener_check(const char *addr, const char *flag, struct oc_error *err);
/* The same with its port, which is free again on return. */
int oc_listener_check_port(const char *addr, const char *flag, struct oc_error *err);
/* The port really bound. */
uint16_t oc_listener_port(const struct oc_listener *l);
struct oc_listener_stats {
    uint64_t accepted, refused, open;
};
void oc_listener_stats(const struct oc_listener *l, struct oc_listener_stats *ret); /* any thread */
/* Stop accepting; connections stay. On the loop's thread. */
void oc_listener_close(struct oc_listener *l);

/* Split "host:port"; host may be empty, IPv6 in brackets. OC_E_INVALID names what is wrong. */
int oc_addr_split(const char *addr, char *host, size_t host_len, uint16_t *ret_port,
                  struct oc_error *err);

#endif
