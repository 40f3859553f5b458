/* Preloaded into a manager, this makes its disk misbehave. A fault lasts while a file of its name
 * exists in the directory $SSD_FAULTS. It applies to the segments' data files, or to sendfile.
 * With $SSD_READ_BYTES_PER_S, the reads of the thread backend share that rate. While
 * the file "journal" exists there, it gets a line for each change or sync of a file. */
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/sendfile.h>
#include <sys/uio.h>
#include <unistd.h>

#define REAL(name) (__extension__(__typeof__(&(name))) dlsym(RTLD_NEXT, #name))

int io_uring_queue_init(unsigned entries, void *ring, unsigned flags);
int io_uring_submit_and_wait(void *ring, unsigned count);

/* What this thread does with the data file that it opened last. */
static _Thread_local bool writing;

static const char *path_of(const char *name) {
    static _Thread_local char path[PATH_MAX];

    (void)snprintf(path, sizeof path, "%s/%s", getenv("SSD_FAULTS"), name); /* fits */
    return path;
}

static bool is_on(const char *fault) {
    return access(path_of(fault), F_OK) == 0;
}

/* Creates the file "stalled" to show that a request has got here. */
static void stall(const char *fault) {
    for (bool first = true; is_on(fault); first = false) {
        if (first) {
            (void)close(creat(path_of("stalled"), 0600)); /* the test notices a failure */
        }
        (void)poll(NULL, 0, 2); /* a pause */
    }
}

/* "ACTION PATH", after the call has returned. */
static void record(const char *action, int fd) {
    char link[32], path[PATH_MAX] = "";
    int errnum = errno, journal = open(path_of("journal"), O_WRONLY | O_APPEND | O_CLOEXEC);

    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd); /* fits */
    if (journal >= 0 && (readlink(link, path, sizeof path - 1) < 0 ||
                         dprintf(journal, "%s %s\n", action, path) < 0 || close(journal) != 0)) {
        abort();
    }
    errno = errnum;
}

static void delay(void) {
    if (is_on("slow")) {
        (void)poll(NULL, 0, 5); /* a pause */
    }
    stall(writing ? "stall_write" : "stall_read");
}

static void pace(ssize_t bytes) {
    static pthread_mutex_t drive = PTHREAD_MUTEX_INITIALIZER;
    const char *rate = getenv("SSD_READ_BYTES_PER_S");

    if (rate != NULL && bytes > 0) {
        pthread_mutex_lock(&drive);
        (void)usleep((useconds_t)(1e6 * (double)bytes / strtod(rate, NULL))); /* a pause */
        pthread_mutex_unlock(&drive);
    }
}

/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name): glibc's are reserved. */
ssize_t sendfile64(int socket, int file, off64_t *offset, size_t bytes) {
    if (is_on("no_sendfile")) {
        errno = EINVAL;
        return -1;
    }
    stall("stall_sendfile");
    return REAL(sendfile64)(socket, file, offset, bytes);
}

int openat64(int dir, const char *name, int flags, ...) {
    va_list args;

    va_start(args, flags);
    unsigned mode = (flags & O_CREAT) != 0 ? va_arg(args, unsigned) : 0;
    va_end(args);
    if (strstr(name, ".blocks") != NULL) {
        writing = (flags & O_ACCMODE) != O_RDONLY;
        if ((flags & O_DIRECT) != 0 && is_on("no_direct_io")) {
            errno = EINVAL;
            return -1;
        }
        /* The kernel then fails each request, also in a ring. */
        flags = is_on("io_error") ? (flags & ~O_ACCMODE) | (writing ? O_RDONLY : O_WRONLY) : flags;
    }
    return REAL(openat64)(dir, name, flags, mode);
}

/* A stalled read has filled the first half of its first block. */
ssize_t preadv64(int fd, const struct iovec *memory, int count, off64_t offset) {
    if (is_on("stall_read")) {
        const struct iovec half = {memory->iov_base, memory->iov_len / 2};

        (void)REAL(preadv64)(fd, &half, 1, offset); /* the whole is read below */
    }
    delay();
    ssize_t bytes = REAL(preadv64)(fd, memory, count, offset);
    pace(bytes);
    return bytes;
}

ssize_t pwritev64(int fd, const struct iovec *memory, int count, off64_t offset) {
    delay();
    return REAL(pwritev64)(fd, memory, count, offset);
}

int fallocate64(int fd, int mode, off64_t offset, off64_t bytes) {
    if ((mode & FALLOC_FL_PUNCH_HOLE) != 0 && is_on("slow_holes")) {
        (void)poll(NULL, 0, 60); /* a pause */
    }
    if ((mode & FALLOC_FL_PUNCH_HOLE) != 0) {
        stall("stall_holes");
    }
    int r = REAL(fallocate64)(fd, mode, offset, bytes);
    if ((mode & FALLOC_FL_PUNCH_HOLE) != 0) {
        record("change", fd);
    }
    return r;
}

ssize_t pwrite64(int fd, const void *data, size_t bytes, off64_t offset) {
    ssize_t written = REAL(pwrite64)(fd, data, bytes, offset);

    record("change", fd);
    return written;
}

int unlinkat(int dir, const char *name, int flags) {
    int r = REAL(unlinkat)(dir, name, flags);

    record("change", dir);
    return r;
}

int fsync(int fd) {
    int r = REAL(fsync)(fd);

    record("sync", fd);
    return r;
}
/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */

int io_uring_queue_init(unsigned entries, void *ring, unsigned flags) {
    return is_on("no_io_uring") ? -EPERM : REAL(io_uring_queue_init)(entries, ring, flags);
}

int io_uring_submit_and_wait(void *ring, unsigned count) {
    delay();
    return is_on("no_io_uring") ? -EPERM : REAL(io_uring_submit_and_wait)(ring, count);
}
