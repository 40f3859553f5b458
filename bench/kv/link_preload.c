/* Preloaded into a manager, this connects it to its peers through link_relay.c, or has the kernel
 * pace its flows. It also limits the read rate of each SSD directory that is named driveN. */
#include <dlfcn.h>
#include <errno.h>
#include <liburing.h>
#include <limits.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdio.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "link_model.h"

#define DRIVES_MAX      10u
#define DRIVE_LATENCY_S 1e-4
#define REQUESTS_MAX    1024u /* in flight on one ring */

/* ---- the network ---- */

/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name): glibc's are reserved. */
int socket(int domain, int type, int protocol) {
    int fd = (int)syscall(SYS_socket, domain, type, protocol);
    uint64_t rate = (uint64_t)link_setting("LINK_PACING_BYTES_PER_S");

    /* An accepted socket inherits the rate of its listener. Mooncake's is for IPv6. */
    if (fd >= 0 && (domain == AF_INET || domain == AF_INET6) && rate > 0 &&
        setsockopt(fd, SOL_SOCKET, SO_MAX_PACING_RATE, &rate, sizeof rate) != 0) {
        abort();
    }
    return fd;
}

int connect(int fd, __CONST_SOCKADDR_ARG address, socklen_t len) {
    if (address.__sockaddr__->sa_family != AF_INET || link_setting("LINK_RTT_S") == 0) {
        return (int)syscall(SYS_connect, fd, address.__sockaddr__, len);
    }
    struct sockaddr_in to = *address.__sockaddr_in__;
    uint16_t port = ntohs(to.sin_port);

    if (port == LINK_CALL_PORT || port == LINK_DATA_PORT) {
        to.sin_port = htons(port + LINK_RELAY_OFFSET);
    }
    return (int)syscall(SYS_connect, fd, &to, sizeof to);
}

/* The kernel knows only the round trip to the relay. */
int getsockopt(int fd, int level, int name, void *value, socklen_t *len) {
    int r = (int)syscall(SYS_getsockopt, fd, level, name, value, len);
    double rtt_s = link_setting("LINK_RTT_S");

    if (r == 0 && level == IPPROTO_TCP && name == TCP_INFO && rtt_s > 0) {
        ((struct tcp_info *)value)->tcpi_rtt = (uint32_t)(rtt_s * 1e6);
    }
    return r;
}

/* The fake GPU driver sleeps until a time of the slowed clock, which the kernel takes for past. */
int clock_nanosleep(clockid_t clock, int flags, const struct timespec *end, struct timespec *rest) {
    if (clock != CLOCK_MONOTONIC || flags != TIMER_ABSTIME) {
        return syscall(SYS_clock_nanosleep, clock, flags, end, rest) == 0 ? 0 : errno;
    }
    while (link_now_s() < (double)end->tv_sec + (double)end->tv_nsec / 1e9) {
        (void)usleep(500); /* the loop covers an early return */
    }
    return 0;
}
/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */

/* ---- the drives ---- */

/* DRIVES_MAX if the file is on none. */
static size_t drive_of(int fd) {
    char name[32], path[PATH_MAX] = "";

    (void)snprintf(name, sizeof name, "/proc/self/fd/%d", fd);
    if (readlink(name, path, sizeof path - 1) < 0) {
        return DRIVES_MAX;
    }
    const char *folder = strstr(path, "/drive");
    return folder != NULL ? strtoul(folder + strlen("/drive"), NULL, 10) : DRIVES_MAX;
}

/* Queues a request at its drive, and returns when it ends. */
static double schedule(const struct io_uring_sqe *request) {
    static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
    static double idle_at_s[DRIVES_MAX];
    /* NOLINTNEXTLINE(performance-no-int-to-ptr): io_uring stores pointers as integers. */
    const struct iovec *pieces = (const void *)(uintptr_t)request->addr;
    size_t drive = drive_of(request->fd), bytes = 0;
    double end_s = link_now_s();

    if (request->opcode != IORING_OP_READV || drive >= DRIVES_MAX) {
        return end_s;
    }
    for (size_t i = 0; i < request->len; i++) {
        bytes += pieces[i].iov_len;
    }
    pthread_mutex_lock(&lock);
    if (idle_at_s[drive] > end_s) {
        end_s = idle_at_s[drive];
    }
    end_s += (double)bytes / link_setting("LINK_DRIVE_BYTES_PER_S");
    idle_at_s[drive] = end_s;
    pthread_mutex_unlock(&lock);
    return end_s + DRIVE_LATENCY_S;
}

/* Each call waits for the oldest request, since the manager then reaps one completion. */
int io_uring_submit_and_wait(struct io_uring *ring, unsigned wait_nr) {
    static _Thread_local double ends_s[REQUESTS_MAX];
    static _Thread_local unsigned submitted, reaped;
    int (*submit)(struct io_uring *, unsigned) = dlsym(RTLD_NEXT, "io_uring_submit_and_wait");

    for (unsigned at = ring->sq.sqe_head; at != ring->sq.sqe_tail; at++) {
        ends_s[submitted++ % REQUESTS_MAX] = schedule(&ring->sq.sqes[at & *ring->sq.kring_mask]);
    }
    int r = submit(ring, wait_nr);
    if (reaped != submitted) {
        double end_s = ends_s[reaped++ % REQUESTS_MAX];

        while (link_now_s() < end_s) {
            (void)usleep(1000); /* the loop covers an early return */
        }
    }
    return r;
}
