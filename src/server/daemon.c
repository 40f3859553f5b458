/* The ports file, resource limits, signals and supervision of a daemon. */
#include "server/daemon.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

#include "base/log.h"
#include "server/watchdog.h"

static _Atomic bool stopping;
static int notify_fd = -1;
static struct sockaddr_un notify_addr;
static socklen_t notify_addr_len;

/* Whole or not at all: a reader that finds the file finds everything in it. What is no file, such
 * as /dev/stdout or a named pipe, is written to and never replaced. */
int oc_write_ports(const char *path, const struct oc_port *ports, size_t count) {
    char tmp[4096];
    struct stat st;
    bool in_place = lstat(path, &st) == 0 && !S_ISREG(st.st_mode);
    int n = snprintf(tmp, sizeof tmp, "%s%s", path, in_place ? "" : ".new");

    if (n < 0 || (size_t)n >= sizeof tmp) {
        errno = ENAMETOOLONG;
        return -1;
    }
    /* A pipe that nobody reads is an error, not a reason to wait. */
    int fd = open(tmp, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NONBLOCK, 0666);
    FILE *f = fd < 0 ? NULL : fdopen(fd, "w");
    if (f == NULL) {
        return -1;
    }
    for (size_t i = 0; i < count; i++) {
        if (ports[i].number != 0) {
            (void)fprintf(f, "%s=%u\n", ports[i].name, ports[i].number); /* fclose reports errors */
        }
    }
    if (fclose(f) == 0 && (in_place || rename(tmp, path) == 0)) {
        return 0;
    }
    if (!in_place) {
        int e = errno;

        (void)unlink(tmp); /* the first error is what counts */
        errno = e;
    }
    return -1;
}

/* The soft limits are for programs that cannot use more: connections and open segments need
 * descriptors, and a segment that cannot grow to its end would stop all writes. */
void oc_raise_limits(void) {
    struct rlimit lim;

    if (getrlimit(RLIMIT_NOFILE, &lim) == 0 && lim.rlim_cur < lim.rlim_max) {
        lim.rlim_cur = lim.rlim_max;
        if (setrlimit(RLIMIT_NOFILE, &lim) != 0) {
            oc_log(OC_LOG_WARN, "cannot raise the limit on open files");
        }
    }
    if (getrlimit(RLIMIT_FSIZE, &lim) == 0 && lim.rlim_cur != RLIM_INFINITY) {
        lim.rlim_cur = lim.rlim_max;
        if (setrlimit(RLIMIT_FSIZE, &lim) != 0 || lim.rlim_max != RLIM_INFINITY) {
            oc_log(OC_LOG_WARN, "a file size limit is set (ulimit -f): writes beyond it will fail",
                   OC_F_U64("bytes", lim.rlim_max));
        }
    }
}

/* ---- signals ---- */

/* Taken by waiting for them, so no handler interrupts anything. Blocked before any thread starts.
 */
void oc_block_signals(sigset_t *set, int other) {
    (void)sigemptyset(set); /* these cannot fail with valid arguments */
    (void)sigaddset(set, SIGTERM);
    (void)sigaddset(set, SIGINT);
    (void)sigaddset(set, SIGHUP);
    if (other != 0) {
        (void)sigaddset(set, other);
    }
    (void)pthread_sigmask(SIG_BLOCK, set, NULL);
    (void)signal(SIGPIPE, SIG_IGN);
    (void)signal(SIGXFSZ, SIG_IGN); /* a write beyond ulimit -f fails like one on a full volume */
}

int oc_wait_signal(const sigset_t *set, long timeout_ms) {
    const struct timespec timeout = {timeout_ms / 1000, timeout_ms % 1000 * 1000000};
    int s = sigtimedwait(set, NULL, &timeout);

    return s > 0 ? s : 0;
}

/* The second signal: no more waiting. What was acknowledged is with the operating system. */
static void leave_at_once(int signum) {
    (void)signum;
    _exit(1);
}

void oc_accept_second_signal(const sigset_t *set) {
    struct sigaction act = {.sa_handler = leave_at_once};

    atomic_store(&stopping, true);
    (void)sigaction(SIGTERM, &act, NULL); /* valid arguments */
    (void)sigaction(SIGINT, &act, NULL);
    /* A reload that comes too late and a leave that was asked for twice are no reason for that. */
    for (int s = 1; s < NSIG; s++) {
        if (s != SIGTERM && s != SIGINT && sigismember(set, s) == 1) {
            (void)signal(s, SIG_IGN);
        }
    }
    (void)pthread_sigmask(SIG_UNBLOCK, set, NULL);
}

/* ---- supervision ---- */

/* The signal stays pending if the main thread waits for the stuck loop, as it does in a reload. */
static bool asked_to_stop(void) {
    sigset_t pending;

    (void)sigpending(&pending); /* a valid address */
    return atomic_load(&stopping) || sigismember(&pending, SIGTERM) == 1 ||
           sigismember(&pending, SIGINT) == 1;
}

void oc_exit_stuck(void) {
    oc_log(OC_LOG_ERROR, "an event loop is stuck; exiting without a drain");
    _exit(1);
}

static void on_verdict(bool stuck) {
    static const char alive[] = "WATCHDOG=1";

    if (stuck && asked_to_stop()) {
        oc_exit_stuck();
    }
    if (!stuck && notify_fd >= 0) {
        (void)sendto(notify_fd, alive, sizeof alive - 1, MSG_DONTWAIT | MSG_NOSIGNAL,
                     (const struct sockaddr *)&notify_addr,
                     notify_addr_len); /* the next one follows in a second */
    }
}

/* The protocol of sd_notify(3). The socket is opened now, because descriptors can run out later.
 * It is not connected, because systemd may replace its end. */
static void open_notify_socket(const char *path) {
    size_t len = strlen(path);

    if ((path[0] == '/' || path[0] == '@') && len < sizeof notify_addr.sun_path) {
        notify_addr.sun_family = AF_UNIX;
        memcpy(notify_addr.sun_path, path, len);
        if (path[0] == '@') {
            notify_addr.sun_path[0] = '\0';
        }
        notify_addr_len = (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len);
        notify_fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    }
    if (notify_fd < 0) {
        oc_log(OC_LOG_WARN, "cannot use NOTIFY_SOCKET, so systemd's watchdog will expire",
               OC_F_STR("socket", path));
    }
}

void oc_supervise(void) {
    const char *path = getenv("NOTIFY_SOCKET");

    if (path != NULL && getenv("WATCHDOG_USEC") != NULL) {
        open_notify_socket(path);
    }
    oc_watchdog_set_supervisor(on_verdict);
}
