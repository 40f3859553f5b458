/* The SSD tier's file code as it ships, with its system calls made on the host's oc_disk. */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "kv/ssd/files.h"
#include "sim.h"

/* No real descriptor is this large, so a call that is missing here fails. */
#define DIRECTORY_FD (1 << 30)
#define FILE_FD      (DIRECTORY_FD + 1)

/* The tier has one file open at a time, and a job is never interrupted. */
static struct oc_file *file;
static struct oc_kv_io *running;

static const struct oc_disk *disk(void) {
    return sim_disk_table(sim.ssds[sim_world.current->index].disk);
}

static int result_of(int code) {
    errno = code == OC_E_NOT_FOUND ? ENOENT : code == OC_E_EXHAUSTED ? ENOSPC : EIO;
    return code == 0 ? 0 : -1;
}

static int disk_close(int fd) {
    if (fd == FILE_FD) {
        disk()->close(OC_TAKE(file));
    }
    return 0;
}

static int disk_open(const char *name, int flags) {
    OC_CHECK(file == NULL);
    int r =
        disk()->open(disk()->ctx, name, (flags & O_CREAT) != 0 ? OC_OPEN_CREATE : 0, &file, NULL);

    if (r == 0 && (flags & O_TRUNC) != 0 && (r = disk()->truncate(file, 0, NULL)) != 0) {
        (void)disk_close(FILE_FD);
    }
    return r == 0 ? FILE_FD : result_of(r);
}

static int disk_stat(int fd, struct stat *ret) {
    uint64_t bytes = 0;
    int r = fd == FILE_FD ? disk()->size(file, &bytes, NULL) : 0;

    *ret = (struct stat){.st_mode = fd == FILE_FD ? S_IFREG : S_IFDIR, .st_size = (off_t)bytes};
    return result_of(r);
}

static int disk_stat_name(const char *name, struct stat *ret) {
    int fd = disk_open(name, 0), r = fd < 0 ? -1 : disk_stat(fd, ret);

    return disk_close(fd) + r;
}

static int disk_space(struct statvfs *ret) {
    struct oc_disk_space space = {0};
    int r = disk()->space(disk()->ctx, &space, NULL);

    *ret = (struct statvfs){
        .f_frsize = 1, .f_blocks = space.total_bytes, .f_bavail = space.free_bytes};
    return result_of(r);
}

static int disk_allocate(int mode, uint64_t bytes) {
    if (mode != 0) {
        errno = EOPNOTSUPP; /* this disk has no holes */
        return -1;
    }
    int r = disk()->reserve(file, bytes, NULL);

    return result_of(r != 0 ? r : disk()->truncate(file, bytes, NULL));
}

static ssize_t disk_transfer(bool writes, const struct iovec *iov, int count, off_t offset) {
    ssize_t bytes = 0;

    for (const struct iovec *v = iov; v < iov + count; v++) {
        uint64_t at = (uint64_t)(offset + bytes);
        int64_t n = writes ? disk()->pwritev(file, v, 1, at, NULL)
                           : disk()->pread(file, v->iov_base, v->iov_len, at, false, NULL);

        if (n < 0) {
            return result_of((int)n);
        }
        bytes += writes ? (ssize_t)v->iov_len : n;
    }
    sim_ssd_charge((uint64_t)bytes, iov, running);
    return bytes;
}

static ssize_t disk_write(const void *bytes, size_t len, off_t offset) {
    const struct iovec iov = {(void *)(uintptr_t)bytes, len};

    return disk_transfer(true, &iov, 1, offset);
}

/* The tier reads a file from its start, and the disk has no short reads. */
static ssize_t disk_read(void *dst, size_t len) {
    return disk_transfer(false, &(struct iovec){dst, len}, 1, 0);
}

struct listing {
    struct dirent **entries;
    size_t count;
    int (*wanted)(const struct dirent *entry);
};

static int add_entry(void *arg, const char *name, uint64_t size_bytes) {
    struct listing *l = arg;
    struct dirent *entry = sim_alloc(sizeof *entry);
    size_t at = l->count;

    (void)size_bytes, (void)snprintf(entry->d_name, sizeof entry->d_name, "%s", name);
    if (!l->wanted(entry)) {
        free(entry);
        return 0;
    }
    for (l->count++; at > 0 && strcmp(l->entries[at - 1]->d_name, name) > 0; at--) {
        l->entries[at] = l->entries[at - 1];
    }
    l->entries[at] = entry;
    return 0;
}

static int disk_list(struct dirent ***ret, int (*wanted)(const struct dirent *entry)) {
    size_t count = sim_disk_count(sim.ssds[sim_world.current->index].disk, "");
    struct listing l = { *ret = sim_alloc(count * sizeof(void *)), 0, wanted};

    OC_CHECK(disk()->list_dir(disk()->ctx, "", add_entry, &l, NULL) == 0);
    return (int)l.count;
}

static int disk_rename(const char *from, const char *to) {
    return result_of(disk()->rename(disk()->ctx, from, to, NULL));
}

static int disk_access(void) {
    errno = EROFS;
    return sim.ssds[sim_world.current->index].read_only ? -1 : 0;
}

static int disk_sync(int fd) {
    return result_of(fd == FILE_FD ? disk()->sync(file, NULL)
                                   : disk()->sync_dir(disk()->ctx, "", NULL));
}

#define mkdir(path, mode)                       0
#define open(path, flags)                       DIRECTORY_FD
#define faccessat(fd, name, mode, flags)        disk_access()
#define flock(fd, operation)                    0
#define openat(fd, name, flags, mode)           ((void)(fd), disk_open(name, flags))
#define close(fd)                               disk_close(fd)
#define fstat(fd, st)                           disk_stat(fd, st)
#define fstatat(fd, name, st, flags)            ((void)(fd), disk_stat_name(name, st))
#define fstatvfs(fd, st)                        ((void)(fd), disk_space(st))
#define fallocate(fd, mode, offset, len)        disk_allocate(mode, (uint64_t)((offset) + (len)))
#define read(fd, dst, len)                      disk_read(dst, len)
#define pwrite(fd, bytes, len, offset)          ((void)(fd), disk_write(bytes, len, offset))
#define preadv(fd, iov, count, offset)          disk_transfer(false, iov, count, offset)
#define pwritev(fd, iov, count, offset)         disk_transfer(true, iov, count, offset)
#define fsync(fd)                               disk_sync(fd)
#define scandirat(fd, name, ret, wanted, order) disk_list(ret, wanted)
#define renameat(fd, from, to_fd, to)           disk_rename(from, to)
#define unlinkat(fd, name, flags)               result_of(disk()->unlink(disk()->ctx, name, NULL))
#include "kv/ssd/files.c" /* NOLINT(bugprone-suspicious-include) */

static void run_without_ring(struct oc_kv_io *io, struct oc_kv_ring **ring);
static struct oc_kv_ring *no_ring(unsigned depth);
#define oc_kv_io_run   run_without_ring
#define oc_kv_ring_new no_ring
#include "kv/ssd/io.c" /* NOLINT(bugprone-suspicious-include) */
#undef oc_kv_io_run
#undef oc_kv_ring_new

/* With a ring the tier has fewer readers and larger batches. */
struct oc_kv_ring *oc_kv_ring_new(unsigned depth) {
    return sim.rings ? sim_alloc(1) : no_ring(depth);
}

/* The requests count as progress only when the disk has had the time for them. */
void oc_kv_io_run(struct oc_kv_io *io, struct oc_kv_ring **ring) {
    uint64_t own = io->progress, shared = *io->shared_progress;

    (void)ring;
    running = io;
    run_without_ring(io, &(struct oc_kv_ring *){NULL});
    running = NULL;
    io->progress = own;
    *io->shared_progress = shared;
}
