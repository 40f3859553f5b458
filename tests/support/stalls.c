/* Preloaded into a server, this holds up threads while a file exists in the directory $STALLS. See
 * stalls.py. The headers of these functions are left out, because they rename some of them. */
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

int epoll_wait(int fd, void *events, int count, int timeout_ms);
long pwritev64(int fd, const void *iov, int count, long offset);

static void stall_while(const char *name) {
    const char *directory = getenv("STALLS");
    char path[PATH_MAX];

    if (directory == NULL || snprintf(path, sizeof path, "%s/%s", directory, name) < 0) {
        abort();
    }
    while (access(path, F_OK) == 0) {
        (void)poll(NULL, 0, 50); /* a signal only shortens it */
    }
}

int epoll_wait(int fd, void *events, int count, int timeout_ms) {
    char thread[16] = "";

    (void)prctl(PR_GET_NAME, thread); /* cannot fail */
    stall_while(thread);
    return (int)syscall(SYS_epoll_pwait, fd, events, count, timeout_ms, NULL, 0);
}

long pwritev64(int fd, const void *iov, int count, long offset) {
    stall_while("disk");
    return syscall(SYS_pwritev, fd, iov, count, offset, 0);
}
