/* Preloaded by test_host.py, to make the C library behave as on another host.
 *
 *   PAGE              the page size that sysconf reports and madvise goes by
 *   NOWAIT_ERROR      what a read with RWF_NOWAIT fails with; large blocking reads are reported
 *   BARE_FILE_SYSTEM  no size, no fallocate and no fsync of directories
 *   WALL_AHEAD_S      by how much the wall clock is ahead
 *   STALL_WHILE       the path of a file; while it exists, fdatasync does not return
 *   SYNC_US           by how many microseconds fdatasync is slower
 *
 * The headers that declare these functions are left out, because they rename some of them. */
#include <errno.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/syscall.h>

long syscall(long number, ...);

#ifdef PAGE
#include <unistd.h>

#define ADVICE_DONTNEED 4
long __sysconf(int name);

long sysconf(int name) {
    return name == _SC_PAGESIZE ? PAGE : __sysconf(name);
}

int madvise(void *p, size_t n, int advice) {
    if ((uintptr_t)p % PAGE != 0) {
        errno = EINVAL;
        return -1;
    }
    n = advice == ADVICE_DONTNEED ? (n + PAGE - 1) / PAGE * PAGE : n;
    return (int)syscall(SYS_madvise, p, n, advice);
}
#endif

#ifdef NOWAIT_ERROR
#include <stdio.h>
#include <sys/prctl.h>

long preadv64v2(int fd, void *iov, int count, long offset, int flags) {
    if (flags != 0) {
        errno = NOWAIT_ERROR;
        return -1;
    }
    return syscall(SYS_preadv, fd, iov, count, offset, 0);
}

long pread64(int fd, void *p, size_t n, long offset) {
    char name[16];

    if (n > 20000 && prctl(PR_GET_NAME, name) == 0) {
        dprintf(2, "blocking read by %s\n", name);
    }
    return syscall(SYS_pread64, fd, p, n, offset);
}

/* The file system of the test must not count as one in memory. */
int fstatfs64(int fd, void *ret) {
    errno = ENOSYS;
    return -1;
}
#endif

#ifdef BARE_FILE_SYSTEM
#include <sys/statvfs.h>

int fstatvfs64(int fd, struct statvfs *ret) {
    *ret = (struct statvfs){.f_bsize = 512};
    return 0;
}

int fallocate64(int fd, int mode, long offset, long len) {
    errno = EINVAL;
    return -1;
}

int fsync(int fd) { /* the node syncs files with fdatasync */
    errno = EINVAL;
    return -1;
}
#endif

#ifdef WALL_AHEAD_S
int clock_gettime(int clock, long *time) {
    int rc = (int)syscall(SYS_clock_gettime, clock, time);

    time[0] += rc == 0 && clock == 0 ? WALL_AHEAD_S : 0; /* CLOCK_REALTIME */
    return rc;
}
#endif

#ifdef STALL_WHILE
int access(const char *path, int mode);
int usleep(unsigned us);

int fdatasync(int fd) {
    while (access(STALL_WHILE, 0) == 0) {
        usleep(10000);
    }
    return (int)syscall(SYS_fdatasync, fd);
}
#endif

#ifdef SYNC_US
int usleep(unsigned us);

int fdatasync(int fd) {
    usleep(SYNC_US);
    return (int)syscall(SYS_fdatasync, fd);
}
#endif
