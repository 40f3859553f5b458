/* The data directory: is it ours, is it one we can read, or can it become one? Nothing is touched
 * until that is known. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "store/objects/store.h"

#define FORMAT_TEXT   "ocache objects 2\n"
#define FORMAT_1_TEXT "ocache objects 1\n"
#define FORMAT_3_TEXT "ocache objects 3\n"
#define FORMAT_PREFIX "ocache objects "
#define FORMAT_MAX    256u
#define VAL_DIRS      256u

static_assert(OC_FORMAT_VERSION == 2 && OC_FORMAT_OLDEST == 1 && OC_FORMAT_DETAILED == 3,
              "the texts above name them");

struct search {
    const char *dir;
    char stranger[128]; /* what does not belong there */
};

static bool one_of(const char *name, const char *const *names, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (strcmp(name, names[i]) == 0) {
            return true;
        }
    }
    return false;
}

static bool is_value_dir(const char *name) {
    return strlen(name) == 2 && strspn(name, "0123456789abcdef") == 2;
}

bool oc_objects_is_root_entry(const char *name, bool is_dir) {
    static const char *const files[] = {"LOCK", "FORMAT.new", "UNSYNCED"};
    /* The first two are ours, the others do not disturb: what mkfs makes, what the ring keeps, the
     * store of replication's hints. */
    static const char *const dirs[] = {"seg", "val", "lost+found", "coordinator"};

    return is_dir ? one_of(name, dirs, OC_ARRAY_LEN(dirs))
                  : one_of(name, files, OC_ARRAY_LEN(files));
}

static int look(void *arg, const char *name, uint64_t size_bytes) {
    struct search *s = arg;
    bool file = size_bytes != OC_DISK_NO_FILE;
    bool root = s->dir[0] == '\0', known = false;

    if (root) {
        known = oc_objects_is_root_entry(name, !file);
    } else if (strcmp(s->dir, "val") == 0) {
        known = !file && is_value_dir(name);
    }
    if (known) {
        return 0;
    }
    (void)snprintf(s->stranger, sizeof s->stranger, "%.40s%s%.80s", s->dir, root ? "" : "/", name);
    return 1;
}

static int check_empty_dir(const struct oc_disk *disk, const char *dir, struct oc_error *err) {
    struct search s = {.dir = dir};
    int rc = disk->list_dir(disk->ctx, dir, look, &s, err);

    if (rc > 0) {
        return oc_error_set(
            err, OC_E_PRECONDITION,
            "the data directory holds '%s' and no FORMAT: it is not a cache "
            "directory (pass -disk DIR with another one, such as a sub-directory of it)",
            s.stranger);
    }
    return rc == OC_E_NOT_FOUND && dir[0] != '\0' ? 0 : rc;
}

/* A directory without FORMAT must be empty but for what an interrupted creation leaves. */
static int check_empty(const struct oc_disk *disk, struct oc_error *err) {
    static const char *const dirs[] = {"", "seg", "val"};
    int rc = 0;

    for (size_t i = 0; i < OC_ARRAY_LEN(dirs) && rc == 0; i++) {
        rc = check_empty_dir(disk, dirs[i], err);
    }
    for (unsigned i = 0; i < VAL_DIRS && rc == 0; i++) {
        char path[16];

        (void)snprintf(path, sizeof path, "val/%02x", i);
        rc = check_empty_dir(disk, path, err);
    }
    return rc;
}

static bool is_text(const char *text, size_t len, const char *want) {
    return len == strlen(want) && memcmp(text, want, len) == 0;
}

static int check_text(const char *text, size_t len, struct oc_error *err) {
    char line[64];
    size_t prefix = sizeof FORMAT_PREFIX - 1;

    if (is_text(text, len, FORMAT_TEXT)) {
        return 0;
    }
    size_t n = 0;
    while (n < len && n < sizeof line - 1 && text[n] >= ' ' && text[n] <= '~') {
        line[n] = text[n];
        n++;
    }
    line[n] = '\0';
    if (n > prefix && memcmp(line, FORMAT_PREFIX, prefix) == 0) {
        return oc_error_set(
            err, OC_E_UNIMPLEMENTED,
            "the data directory has format %s; this program reads formats 1 to 3 (use a "
            "newer release or another directory)",
            line + prefix);
    }
    return oc_error_set(err, OC_E_PRECONDITION,
                        "the data directory's FORMAT says '%s', not 'ocache objects 2': it belongs "
                        "to something else",
                        line);
}

/* One byte is not what it should be, and CLOCK, which has a checksum, says which format this is.
 * Another digit in the version is a newer format, unless a single bit makes the difference. */
static bool is_damaged(const struct oc_disk *disk, const char *text, size_t len, const char *want,
                       uint32_t format) {
    size_t wrong = 0, at = 0;

    if (len != sizeof FORMAT_TEXT - 1) {
        return false;
    }
    for (size_t i = 0; i < len; i++) {
        if (text[i] != want[i]) {
            wrong++;
            at = i;
        }
    }
    bool digit = at >= sizeof FORMAT_PREFIX - 1 && text[at] >= '0' && text[at] <= '9';
    bool one_bit = __builtin_popcount((unsigned char)(text[at] ^ want[at])) == 1;
    if (wrong != 1 || (digit && !one_bit)) {
        return false;
    }
    uint32_t by_clock = oc_vclock_format(disk); /* an upgrade changes FORMAT first */
    return by_clock >= OC_FORMAT_OLDEST && by_clock <= format;
}

static int make_dirs(const struct oc_disk *disk, struct oc_error *err) {
    int rc = disk->make_dir(disk->ctx, "seg", err);

    if (rc == 0) {
        rc = disk->make_dir(disk->ctx, "val", err);
    }
    for (unsigned i = 0; i < VAL_DIRS && rc == 0; i++) {
        char path[16];

        (void)snprintf(path, sizeof path, "val/%02x", i);
        rc = disk->make_dir(disk->ctx, path, err);
    }
    return rc;
}

static int write_text(const struct oc_disk *disk, struct oc_file *f, uint32_t format,
                      struct oc_error *err) {
    char text[] = FORMAT_TEXT;
    struct iovec iov = {text, sizeof text - 1};

    text[sizeof FORMAT_PREFIX - 1] = (char)('0' + format);
    return disk->pwritev(f, &iov, 1, 0, err);
}

static int write_format(const struct oc_disk *disk, uint32_t format, struct oc_error *err) {
    struct oc_file *f = NULL;
    int rc = disk->open(disk->ctx, "FORMAT.new", OC_OPEN_CREATE, &f, err);

    if (rc != 0) {
        return rc;
    }
    rc = disk->truncate(f, 0, err);
    if (rc == 0) {
        rc = write_text(disk, f, format, err);
    }
    if (rc == 0) {
        rc = disk->sync(f, err);
    }
    disk->close(f);
    if (rc == 0) {
        rc = disk->rename(disk->ctx, "FORMAT.new", "FORMAT", err);
    }
    return rc != 0 ? rc : disk->sync_dir(disk->ctx, "", err);
}

/* Everything that one format wrote is valid in the next, so only FORMAT changes. On a full volume
 * it is overwritten in place, which changes one byte. */
static int upgrade(const struct oc_disk *disk, uint32_t format, struct oc_error *err) {
    struct oc_file *f = NULL;
    int rc = write_format(disk, format, err);

    if (rc != OC_E_EXHAUSTED) {
        return rc;
    }
    rc = disk->open(disk->ctx, "FORMAT", OC_OPEN_WRITE, &f, err);
    if (rc == 0) {
        rc = write_text(disk, f, format, err);
        rc = rc != 0 ? rc : disk->sync(f, err);
        disk->close(f);
    }
    return rc;
}

enum format { FORMAT_GOOD, FORMAT_MISSING, FORMAT_DAMAGED, FORMAT_OLD };

/* An enum format, or an error if the directory is not usable. *ret_format is the format that the
 * directory has from now on. */
static int read_format(const struct oc_disk *disk, uint32_t *ret_format, struct oc_error *err) {
    char text[FORMAT_MAX];
    struct oc_file *f = NULL;
    int rc = disk->open(disk->ctx, "FORMAT", OC_OPEN_READ, &f, err);

    *ret_format = OC_FORMAT_VERSION;
    if (rc == OC_E_NOT_FOUND) {
        rc = check_empty(disk, err);
        return rc != 0 ? rc : FORMAT_MISSING;
    }
    if (rc != 0) {
        return rc;
    }
    int64_t n = disk->pread(f, text, sizeof text, 0, false, err);
    disk->close(f);
    if (n < 0) {
        return (int)n;
    }
    size_t len = (size_t)n;
    if (is_text(text, len, FORMAT_3_TEXT)) {
        *ret_format = OC_FORMAT_DETAILED;
        return FORMAT_GOOD;
    }
    if (oc_vclock_format(disk) == OC_FORMAT_DETAILED &&
        is_damaged(disk, text, len, FORMAT_3_TEXT, 3)) {
        *ret_format = OC_FORMAT_DETAILED;
        return FORMAT_DAMAGED;
    }
    if (is_text(text, len, FORMAT_1_TEXT)) {
        return FORMAT_OLD;
    }
    if (is_damaged(disk, text, len, FORMAT_TEXT, 2) ||
        is_damaged(disk, text, len, FORMAT_1_TEXT, 1)) {
        return FORMAT_DAMAGED;
    }
    return check_text(text, len, err);
}

int oc_objects_check_format(const struct oc_disk *disk, struct oc_error *err) {
    uint32_t format;
    int rc = read_format(disk, &format, err);

    return rc < 0 ? rc : 0;
}

int oc_store_format_open(const struct oc_disk *disk, uint32_t *ret_format, struct oc_error *err) {
    int rc = read_format(disk, ret_format, err);

    if (rc == FORMAT_MISSING) {
        rc = make_dirs(disk, err);
        if (rc == 0) {
            rc = disk->sync_dir(disk->ctx, "val", err);
        }
        return rc != 0 ? rc : write_format(disk, *ret_format, err);
    }
    if (rc == FORMAT_DAMAGED) {
        rc = write_format(disk, *ret_format, err);
    } else if (rc == FORMAT_OLD) {
        rc = upgrade(disk, *ret_format, err);
    }
    /* A creation that was interrupted behind FORMAT is not possible, but directories that somebody
     * removed are made again. */
    return rc != 0 ? rc : make_dirs(disk, err);
}

int oc_store_format_allow_details(struct oc_objects *s) {
    int rc = 0;

    pthread_mutex_lock(&s->format_mu);
    if (atomic_load(&s->format) != OC_FORMAT_DETAILED) {
        rc = upgrade(s->cfg.disk, OC_FORMAT_DETAILED, NULL);
        oc_n_add(&s->log.n.write_failures, rc != 0);
        /* A release of format 2 takes the 3 for a flipped bit unless CLOCK confirms it. It would
         * then skip the new records as damage. */
        rc = rc == 0 ? oc_vclock_set_detailed(&s->log) : rc;
    }
    if (rc == 0) {
        atomic_store(&s->format, OC_FORMAT_DETAILED);
    }
    pthread_mutex_unlock(&s->format_mu);
    return rc;
}
