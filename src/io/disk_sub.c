/* A subdirectory of a disk as a disk: paths get a prefix, and files are the parent's own. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "io/disk.h"

#define NAME_BYTES 64u
#define PATH_BYTES 256u

struct sub {
    struct oc_disk disk;
    const struct oc_disk *parent;
    char name[NAME_BYTES];
};

static int join(const struct sub *s, const char *path, char ret[PATH_BYTES], struct oc_error *err) {
    int n = snprintf(ret, PATH_BYTES, "%s%s%s", s->name, path[0] == '\0' ? "" : "/", path);

    if (n < 0 || (size_t)n >= PATH_BYTES) {
        return oc_error_set(err, OC_E_INVALID, "a path in '%s' is too long", s->name);
    }
    return 0;
}

static int sub_open(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                    struct oc_error *err) {
    const struct sub *s = ctx;
    char full[PATH_BYTES];
    int rc = join(s, path, full, err);

    return rc != 0 ? rc : s->parent->open(s->parent->ctx, full, flags, ret, err);
}

static int sub_make_dir(void *ctx, const char *path, struct oc_error *err) {
    const struct sub *s = ctx;
    char full[PATH_BYTES];
    int rc = join(s, path, full, err);

    return rc != 0 ? rc : s->parent->make_dir(s->parent->ctx, full, err);
}

static int sub_unlink(void *ctx, const char *path, struct oc_error *err) {
    const struct sub *s = ctx;
    char full[PATH_BYTES];
    int rc = join(s, path, full, err);

    return rc != 0 ? rc : s->parent->unlink(s->parent->ctx, full, err);
}

static int sub_sync_dir(void *ctx, const char *path, struct oc_error *err) {
    const struct sub *s = ctx;
    char full[PATH_BYTES];
    int rc = join(s, path, full, err);

    return rc != 0 ? rc : s->parent->sync_dir(s->parent->ctx, full, err);
}

static int sub_list_dir(void *ctx, const char *path,
                        int (*each)(void *arg, const char *name, uint64_t size_bytes), void *arg,
                        struct oc_error *err) {
    const struct sub *s = ctx;
    char full[PATH_BYTES];
    int rc = join(s, path, full, err);

    return rc != 0 ? rc : s->parent->list_dir(s->parent->ctx, full, each, arg, err);
}

static int sub_rename(void *ctx, const char *from, const char *to, struct oc_error *err) {
    const struct sub *s = ctx;
    char full_from[PATH_BYTES], full_to[PATH_BYTES];
    int rc = join(s, from, full_from, err);

    rc = rc != 0 ? rc : join(s, to, full_to, err);
    return rc != 0 ? rc : s->parent->rename(s->parent->ctx, full_from, full_to, err);
}

static void sub_pread_many(void *ctx, struct oc_disk_read *reads, unsigned count) {
    const struct sub *s = ctx;

    s->parent->pread_many(s->parent->ctx, reads, count);
}

static int sub_space(void *ctx, struct oc_disk_space *ret, struct oc_error *err) {
    const struct sub *s = ctx;

    return s->parent->space(s->parent->ctx, ret, err);
}

static void sub_boot_id(void *ctx, uint8_t ret[16]) {
    const struct sub *s = ctx;

    s->parent->boot_id(s->parent->ctx, ret);
}

int oc_disk_sub_open(const struct oc_disk *parent, const char *name, struct oc_disk **ret,
                     struct oc_error *err) {
    size_t len = strlen(name);

    if (len == 0 || len >= NAME_BYTES || name[0] == '.' || strchr(name, '/') != NULL) {
        return oc_error_set(err, OC_E_INVALID, "'%s' is not a name for a subdirectory", name);
    }
    int rc = parent->make_dir(parent->ctx, name, err);
    rc = rc != 0 ? rc : parent->sync_dir(parent->ctx, "", err);
    if (rc != 0) {
        return rc;
    }
    struct sub *s = calloc(1, sizeof *s);
    if (s == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the directory '%s'", name);
    }
    s->parent = parent;
    memcpy(s->name, name, len + 1);
    s->disk = *parent;
    s->disk.ctx = s;
    s->disk.open = sub_open;
    s->disk.pread_many = parent->pread_many != NULL ? sub_pread_many : NULL;
    s->disk.make_dir = sub_make_dir;
    s->disk.rename = sub_rename;
    s->disk.unlink = sub_unlink;
    s->disk.sync_dir = sub_sync_dir;
    s->disk.list_dir = sub_list_dir;
    s->disk.space = sub_space;
    s->disk.boot_id = sub_boot_id;
    *ret = &s->disk;
    return 0;
}

void oc_disk_sub_close(struct oc_disk *disk) {
    if (disk != NULL) {
        free(disk->ctx);
    }
}
