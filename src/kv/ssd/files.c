/* Each batch opens its files anew. That costs microseconds, needs no descriptor for an idle
 * segment, and lets a segment be deleted while it is being read. Only erasures are synced: after a
 * power loss the checksums reject the blocks that did not reach the disk. */
#include "kv/ssd/files.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "base/minmax.h"
#include "core/kv/ssd/format.h"
#include "io/activity.h"

#define STATE      "orbitkv.state"
#define NEW_STATE  "orbitkv.state.new"
#define MODELS     "orbitkv.models"
#define NEW_MODELS "orbitkv.models.new"
#define CLOCK      "orbitkv.clock"
#define NEW_CLOCK  "orbitkv.clock.new"
#define PREFIX     "orbitkv-"
#define BLOCKS     ".blocks"
#define INDEX      ".index"
#define TIMES      ".times"
/* Also more than the state of any version. */
#define FILE_BYTES_MAX OC_KV_INDEX_BYTES_MAX
/* Of the file system, this part stays free, up to the limit. */
#define RESERVE_PART      32u
#define RESERVE_BYTES_MAX (UINT64_C(1) << 30)

struct name {
    char text[32];
};

static struct name name_of(uint64_t id, const char *suffix) {
    struct name name;

    (void)snprintf(name.text, sizeof name.text, PREFIX "%016" PRIx64 "%s", id, suffix); /* fits */
    return name;
}

static void close_file(const int *fd) {
    if (*fd >= 0) {
        (void)close(*fd); /* a write that was lost is found by its checksum */
    }
}

static int open_file(const struct oc_kv_files *f, const char *name, int flags) {
    return openat(f->fd, name, flags | O_CLOEXEC | O_NOFOLLOW, 0600);
}

static int open_blocks(struct oc_kv_files *f, uint64_t id, int flags) {
    const struct name name = name_of(id, BLOCKS);

    if (!atomic_load(&f->buffered)) {
        int fd = open_file(f, name.text, flags | O_DIRECT);

        if (fd >= 0 || errno != EINVAL) {
            return fd;
        }
        atomic_store(&f->buffered, true);
    }
    return open_file(f, name.text, flags);
}

static int write_all(int fd, struct oc_span bytes, uint64_t offset) {
    for (size_t at = 0; at < bytes.len;) {
        ssize_t n = pwrite(fd, bytes.p + at, bytes.len - at, (off_t)(offset + at));

        if (n <= 0) {
            return n < 0 ? errno : EIO;
        }
        at += (size_t)n;
    }
    return 0;
}

/* Reads as much of a regular file as it can. *ret is to be freed. */
static int read_file(const struct oc_kv_files *f, const char *name, uint8_t **ret,
                     size_t *ret_len) {
    OC_CLEANUP(close_file) int fd = open_file(f, name, O_RDONLY | O_NONBLOCK);
    struct stat st;
    ssize_t n = 1;

    *ret_len = 0;
    if (fd < 0 || fstat(fd, &st) != 0) {
        return errno;
    }
    if (!S_ISREG(st.st_mode)) {
        return EINVAL;
    }
    size_t len = (uint64_t)st.st_size < FILE_BYTES_MAX ? (size_t)st.st_size : FILE_BYTES_MAX;
    if ((*ret = malloc(len + 1)) == NULL) {
        return ENOMEM;
    }
    while (*ret_len < len && (n = read(fd, *ret + *ret_len, len - *ret_len)) > 0) {
        *ret_len += (size_t)n;
    }
    return n < 0 ? errno : 0;
}

/* ---- start ---- */

static int unusable(struct oc_kv_files *f, int errnum, const char *action, struct oc_error *err) {
    f->errnum = errnum;
    return oc_error_errno(err, errnum, "--ssd-cache-path: cannot %s '%.200s'", action, f->path);
}

static int load_state(struct oc_kv_files *f, struct oc_kv_epochs *epochs, struct oc_error *err) {
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = NULL;
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs found = {0};
    size_t len;
    int errnum = read_file(f, STATE, &bytes, &len);

    if (errnum != 0 && errnum != ENOENT) {
        return unusable(f, errnum, "read " STATE " in", err);
    }
    int r = oc_kv_state_parse(oc_span(bytes, len), &found);
    if (r == OC_E_UNIMPLEMENTED) {
        return oc_error_set(err, r,
                            "the SSD cache in '%.200s' has another format than version %u; run the "
                            "release that wrote it, or delete its orbitkv* files",
                            f->path, OC_KV_SSD_VERSION);
    }
    if ((f->has_state = r == 0)) {
        (void)oc_kv_epochs_merge(epochs, &found); /* no namespace is open yet */
    }
    return 0;
}

static struct oc_kv_store_clock load_clock(const struct oc_kv_files *f) {
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = NULL;
    size_t len;

    (void)read_file(f, CLOCK, &bytes, &len); /* the wall clock is then trusted */
    return oc_kv_clock_parse(oc_span(bytes, len));
}

int oc_kv_files_open(struct oc_kv_files *f, const char *path, struct oc_kv_epochs *epochs,
                     struct oc_error *err) {
    struct stat st;
    struct statvfs fs;

    f->path = path;
    f->fd = -1;
    if ((mkdir(path, 0700) != 0 && errno != EEXIST) ||
        (f->fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC)) < 0 || fstat(f->fd, &st) != 0) {
        return unusable(f, errno, "use the directory", err);
    }
    f->device = st.st_dev;
    f->size = fstatvfs(f->fd, &fs) == 0 ? fs.f_blocks * fs.f_frsize : 0;
    if (flock(f->fd, LOCK_EX | LOCK_NB) != 0) {
        if (errno != EWOULDBLOCK) {
            return unusable(f, errno, "lock", err);
        }
        return oc_error_set(
            err, OC_E_EXISTS,
            "--ssd-cache-path: '%.200s' is in use by another manager, or is given twice", path);
    }
    if (f->has_times) {
        f->last_clock = load_clock(f);
    }
    int r = load_state(f, epochs, err); /* a read-only directory still knows its drops */
    if (r == 0 && faccessat(f->fd, ".", W_OK | X_OK, AT_EACCESS) != 0) {
        return unusable(f, errno, "use the directory", err);
    }
    return r;
}

void oc_kv_files_close(struct oc_kv_files *f) {
    close_file(&f->fd);
}

static bool parse_name(const char *text, const char *suffix, uint64_t *ret_id) {
    if (strncmp(text, PREFIX, strlen(PREFIX)) != 0) {
        return false;
    }
    *ret_id = strtoull(text + strlen(PREFIX), NULL, 16);
    return *ret_id <= INT64_MAX && strcmp(text, name_of(*ret_id, suffix).text) == 0;
}

static int is_ours(const struct dirent *entry) {
    uint64_t id;

    return parse_name(entry->d_name, BLOCKS, &id) || parse_name(entry->d_name, INDEX, &id) ||
           parse_name(entry->d_name, TIMES, &id);
}

/* Anything but a regular file counts as missing. */
static bool file_size(const struct oc_kv_files *f, uint64_t id, const char *suffix,
                      uint64_t *ret_bytes) {
    struct stat st;
    bool regular = fstatat(f->fd, name_of(id, suffix).text, &st, AT_SYMLINK_NOFOLLOW) == 0 &&
                   S_ISREG(st.st_mode);

    *ret_bytes = regular ? (uint64_t)st.st_size : 0;
    return regular;
}

void oc_kv_files_load(const struct oc_kv_files *f, uint64_t id, struct oc_kv_found_segment *ret) {
    *ret = (struct oc_kv_found_segment){.id = id};
    ret->exists = f->has_state && file_size(f, id, BLOCKS, &ret->data_bytes) &&
                  file_size(f, id, INDEX, &ret->index_bytes);
    if (ret->exists) {
        ret->is_damaged = read_file(f, name_of(id, INDEX).text, &ret->index, &ret->index_len) != 0;
        int errnum =
            f->has_times ? read_file(f, name_of(id, TIMES).text, &ret->times, &ret->times_len) : 0;
        if (errnum != 0 && errnum != ENOENT) { /* its blocks may be of any age */
            ret->is_damaged = true;
            ret->index_len = 0;
        }
    } else {
        ret->is_left_over = !oc_kv_files_delete(f, id);
        ret->is_damaged = !f->has_state; /* a crash can leave one file without the other */
    }
}

size_t oc_kv_files_load_models(const struct oc_kv_files *f, uint8_t **ret) {
    size_t len;

    (void)read_file(f, MODELS, ret, &len); /* its namespaces are then listed as unnamed */
    return len;
}

int oc_kv_files_list(struct oc_kv_files *f, struct oc_kv_segment_ids *ret, struct oc_error *err) {
    struct dirent **entries;
    int count = scandirat(f->fd, ".", &entries, is_ours, alphasort);

    if (count < 0) {
        return unusable(f, errno, "list", err);
    }
    *ret = (struct oc_kv_segment_ids){.items = calloc((size_t)count + 1, sizeof *ret->items)};
    for (int i = 0; i < count; i++) {
        uint64_t id = strtoull(entries[i]->d_name + strlen(PREFIX), NULL, 16);

        if (ret->items != NULL && (ret->count == 0 || ret->items[ret->count - 1] != id)) {
            ret->items[ret->count++] = id;
        }
        free(entries[i]);
    }
    free(entries);
    return ret->items != NULL ? 0 : unusable(f, ENOMEM, "list", err);
}

/* ---- on I/O threads ---- */

static uint64_t min_free_bytes(const struct oc_kv_files *f, const struct statvfs *fs) {
    return fs->f_blocks * fs->f_frsize / 100 * f->free_percent;
}

uint64_t oc_kv_files_shortfall(const struct oc_kv_files *f) {
    OC_DEVICE_CALL();
    struct statvfs fs;

    if (f->free_percent == 0 || fstatvfs(f->fd, &fs) != 0) {
        return 0;
    }
    return oc_excess(min_free_bytes(f, &fs), fs.f_bavail * fs.f_frsize);
}

uint64_t oc_kv_files_room(const struct oc_kv_files *f) {
    OC_DEVICE_CALL();
    struct statvfs fs;

    if (fstatvfs(f->fd, &fs) != 0 || fs.f_blocks == 0) {
        return INT64_MAX; /* a write will tell */
    }
    uint64_t available = fs.f_bavail * fs.f_frsize;
    uint64_t reserve = fs.f_blocks * fs.f_frsize / RESERVE_PART;
    reserve = reserve < RESERVE_BYTES_MAX ? reserve : RESERVE_BYTES_MAX;
    return oc_excess(available, reserve + min_free_bytes(f, &fs));
}

bool oc_kv_files_lack_inodes(const struct oc_kv_files *f) {
    OC_DEVICE_CALL();
    struct statvfs fs;

    return fstatvfs(f->fd, &fs) == 0 && fs.f_files > 0 && fs.f_favail == 0;
}

static bool lacks(const struct oc_kv_files *f, const char *name) {
    OC_DEVICE_CALL();
    struct stat st;

    return fstatat(f->fd, name, &st, AT_SYMLINK_NOFOLLOW) != 0 && errno == ENOENT;
}

bool oc_kv_files_lack_state(const struct oc_kv_files *f) {
    return lacks(f, STATE);
}

bool oc_kv_files_lack_models(const struct oc_kv_files *f) {
    return lacks(f, MODELS);
}

static int replace(const struct oc_kv_files *f, const char *staged, const char *name,
                   struct oc_span bytes) {
    oc_activity_check_sync();
    OC_DEVICE_CALL();
    OC_CLEANUP(close_file) int fd = open_file(f, staged, O_WRONLY | O_CREAT | O_TRUNC);
    int errnum = fd < 0 ? errno : write_all(fd, bytes, 0);

    if (errnum == 0 &&
        (fsync(fd) != 0 || renameat(f->fd, staged, f->fd, name) != 0 || fsync(f->fd) != 0)) {
        errnum = errno;
    }
    return errnum;
}

int oc_kv_files_save_clock(const struct oc_kv_files *f, struct oc_kv_store_clock reading) {
    uint8_t record[OC_KV_CLOCK_BYTES];

    oc_kv_clock_encode(reading, record);
    return replace(f, NEW_CLOCK, CLOCK, oc_span(record, sizeof record));
}

int oc_kv_files_save_models(const struct oc_kv_files *f, struct oc_span record) {
    return replace(f, NEW_MODELS, MODELS, record);
}

int oc_kv_files_save_state(const struct oc_kv_files *f, struct oc_span state) {
    return replace(f, NEW_STATE, STATE, state);
}

int oc_kv_files_delete_state(const struct oc_kv_files *f) {
    oc_activity_check_sync();
    OC_DEVICE_CALL();
    return (unlinkat(f->fd, STATE, 0) != 0 && errno != ENOENT) || fsync(f->fd) != 0 ? errno : 0;
}

bool oc_kv_files_delete(const struct oc_kv_files *f, uint64_t segment_id) {
    OC_DEVICE_CALL();
    static const char *const suffixes[] = {INDEX, BLOCKS, TIMES};
    uint64_t bytes;
    bool is_gone = true;

    for (size_t i = 0; i < OC_ARRAY_LEN(suffixes); i++) {
        if (file_size(f, segment_id, suffixes[i], &bytes) &&
            unlinkat(f->fd, name_of(segment_id, suffixes[i]).text, 0) != 0 && errno != ENOENT) {
            is_gone = false;
        }
    }
    return is_gone;
}

int oc_kv_files_sync_deletions(const struct oc_kv_files *f) {
    oc_activity_check_sync();
    OC_DEVICE_CALL();
    return fsync(f->fd) != 0 ? errno : 0;
}

static int sync_file(const struct oc_kv_files *f, struct name name) {
    oc_activity_check_sync();
    OC_CLEANUP(close_file) int fd = open_file(f, name.text, O_WRONLY);

    return fd < 0 || fsync(fd) != 0 ? errno : 0;
}

static int write_zeros(int fd, struct oc_kv_byte_range range) {
    OC_CLEANUP(oc_free_ptr) uint8_t *zeros = calloc(1, OC_KV_REQUEST_BYTES);
    int errnum = zeros != NULL ? 0 : ENOMEM;

    for (uint64_t at = 0; errnum == 0 && at < range.bytes; at += OC_KV_REQUEST_BYTES) {
        errnum = write_all(fd, oc_span(zeros, oc_min(range.bytes - at, OC_KV_REQUEST_BYTES)),
                           range.offset + at);
    }
    return errnum;
}

static int erase_blocks(struct oc_kv_files *f, const struct oc_kv_cleaning *c) {
    OC_CLEANUP(close_file) int fd = open_file(f, name_of(c->segment_id, BLOCKS).text, O_WRONLY);
    struct oc_kv_byte_range hole;
    int errnum = fd < 0 ? errno : 0;

    for (size_t at = 0; errnum == 0 && oc_kv_cleaning_next_hole(c, &at, &hole);) {
        if (fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)hole.offset,
                      (off_t)hole.bytes) != 0) {
            errnum = errno == EOPNOTSUPP ? write_zeros(fd, hole) : errno;
        }
        atomic_fetch_add(&f->progress, 1); /* reads of this file may be waiting for it */
    }
    oc_activity_check_sync();
    return errnum == 0 && fsync(fd) != 0 ? errno : errnum;
}

static int write_part(const struct oc_kv_files *f, struct name name, int flags,
                      struct oc_span bytes, uint64_t offset) {
    OC_CLEANUP(close_file) int fd = open_file(f, name.text, O_WRONLY | flags);

    return fd < 0 ? errno : write_all(fd, bytes, offset);
}

/* The writing thread may delete the segment meanwhile, beginning with its index. */
static int write_times(const struct oc_kv_files *f, uint64_t id, struct oc_span times) {
    int errnum = write_part(f, name_of(id, TIMES), O_CREAT, times, 0);
    uint64_t bytes;

    if (!file_size(f, id, INDEX, &bytes)) {
        (void)unlinkat(f->fd, name_of(id, TIMES).text, 0); /* or the next start does */
    }
    return errnum;
}

/* The index follows the blocks, because a start takes an erased row as proof that its block is
 * gone. */
int oc_kv_files_clean(struct oc_kv_files *f, const struct oc_kv_cleaning *c) {
    OC_DEVICE_CALL();
    const struct name name = name_of(c->segment_id, INDEX);
    OC_CLEANUP(oc_free_ptr) uint8_t *index = NULL;
    OC_CLEANUP(oc_free_ptr) uint8_t *times = NULL;
    size_t len, times_bytes = c->rows * sizeof(uint32_t);
    int errnum = c->has_remains ? erase_blocks(f, c) : 0;

    if (errnum != 0 || (errnum = read_file(f, name.text, &index, &len)) != 0) {
        return errnum;
    }
    if (c->has_times && (times = calloc(times_bytes + 1, 1)) == NULL) {
        return ENOMEM;
    }
    const struct oc_kv_byte_range changed =
        oc_kv_cleaning_edit_index(c, index, oc_min(len, c->index_bytes), times);
    if (changed.bytes > 0) {
        errnum =
            write_part(f, name, 0, oc_span(index + changed.offset, changed.bytes), changed.offset);
    }
    if (errnum == 0 && changed.bytes > 0) {
        errnum = sync_file(f, name);
    }
    if (errnum == 0 && c->has_times) {
        errnum = write_times(f, c->segment_id, oc_span(times, times_bytes));
    }
    return errnum;
}

static int append_blocks(struct oc_kv_files *f, const struct oc_kv_write *w, uint8_t *pool,
                         int flags, struct oc_kv_ring **ring) {
    OC_CLEANUP(close_file) int fd = open_blocks(f, w->segment_id, flags);
    struct oc_kv_io io = {.fd = fd,
                          .write = true,
                          .count = w->count,
                          .shared_progress = &f->progress,
                          .depth = &f->write_depth};

    /* Direct writes that extend a file would run one at a time. */
    if (fd < 0 || (fallocate(fd, 0, (off_t)w->data_offset, (off_t)w->data_bytes) != 0 &&
                   errno != EOPNOTSUPP)) {
        return errno;
    }
    for (size_t i = 0; i < w->count; i++) {
        /* That memory may have held another block, which a drop would then miss. */
        memset(pool + w->sources[i] + w->payload_bytes, 0, w->block_bytes - w->payload_bytes);
        io.memory[i].iov_base = pool + w->sources[i];
        io.memory[i].iov_len = w->block_bytes;
        io.offsets[i] = w->data_offset + i * w->block_bytes;
    }
    oc_kv_io_run(&io, ring);
    for (size_t i = 0; i < w->count; i++) {
        if (io.errors[i] != 0) {
            return io.errors[i];
        }
    }
    return 0;
}

int oc_kv_files_append(struct oc_kv_files *f, const struct oc_kv_write *w, uint8_t *pool,
                       struct oc_kv_ring **ring) {
    OC_DEVICE_CALL();
    int flags = O_WRONLY | (w->data_offset == 0 ? O_CREAT : 0);
    int errnum = oc_kv_files_room(f) < w->data_bytes + w->index_bytes ? ENOSPC : 0;

    if (errnum != 0 || (errnum = append_blocks(f, w, pool, flags, ring)) != 0) {
        return errnum;
    }
    /* Before the frame, or a crash could leave blocks of unknown age. */
    if (w->has_times) {
        errnum = write_part(f, name_of(w->segment_id, TIMES), O_CREAT,
                            oc_span(w->times, w->count * sizeof *w->times),
                            w->first_row * sizeof *w->times);
    }
    return errnum != 0 ? errnum
                       : write_part(f, name_of(w->segment_id, INDEX), flags,
                                    oc_span(w->frame, w->index_bytes), w->index_offset);
}

void oc_kv_files_read(struct oc_kv_files *f, uint64_t segment_id, struct oc_kv_io *io,
                      struct oc_kv_ring **ring) {
    OC_DEVICE_CALL();
    OC_CLEANUP(close_file) int fd = open_blocks(f, segment_id, O_RDONLY);

    io->fd = fd;
    io->shared_progress = &f->progress;
    for (size_t i = 0; fd < 0 && i < io->count; i++) {
        io->errors[i] = errno;
    }
    if (fd >= 0) {
        oc_kv_io_run(io, ring);
    }
}
