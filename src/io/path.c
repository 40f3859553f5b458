/* Paths: expansion of ~, and checks that create nothing. */
#include "io/path.h"

#include <errno.h>
#include <fcntl.h>
#include <libgen.h>
#include <limits.h>
#include <linux/magic.h>
#include <pwd.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "base/text.h"

#define PASSWD_BYTES 4096

/* An empty name is this process's user. The result may point into `buffer`; NULL: there is none. */
static const char *find_home(struct oc_span user, char buffer[PASSWD_BYTES]) {
    const char *home = user.len == 0 ? secure_getenv("HOME") : NULL;
    struct passwd entry;
    struct passwd *found = NULL;
    char name[256];

    if (home != NULL && home[0] != '\0') {
        return home;
    }
    (void)snprintf(name, sizeof name, "%.*s", (int)user.len, (const char *)user.p);
    int r = user.len == 0 ? getpwuid_r(geteuid(), &entry, buffer, PASSWD_BYTES, &found)
                          : getpwnam_r(name, &entry, buffer, PASSWD_BYTES, &found);
    return r == 0 && found != NULL ? found->pw_dir : NULL;
}

char *oc_path_dup(const char *written) {
    struct oc_span path = oc_text_trim(oc_span_str(written));
    char buffer[PASSWD_BYTES];
    const char *home = NULL;
    struct stat st;
    size_t skip = 1;
    char *result;

    if (lstat(written, &st) == 0) {
        return strdup(written);
    }
    if (path.len > 0 && path.p[0] == '~') {
        while (skip < path.len && path.p[skip] != '/') {
            skip++;
        }
        home = find_home(oc_span(path.p + 1, skip - 1), buffer);
    }
    if (home == NULL) {
        return strndup((const char *)path.p, path.len);
    }
    int n = asprintf(&result, "%s%.*s", home, (int)(path.len - skip), (const char *)path.p + skip);
    return n < 0 ? NULL : result;
}

int oc_path_resolve_options(struct oc_opts *o, struct oc_error *err) {
    for (size_t i = 0; i < o->table->count; i++) {
        const struct oc_opt *opt = &o->table->opts[i];

        if (opt->kind != OC_OPT_STRING || opt->hint == OC_OPT_HINT_NONE ||
            opt->trim != OC_OPT_TRIM_ALL || o->sources[i] == OC_OPT_FROM_DEFAULT) {
            continue;
        }
        const char **field = (const char **)(void *)((char *)o->values + opt->offset);
        char *path = oc_path_dup(*field);
        const uint8_t *copy = path == NULL ? NULL : oc_arena_copy(&o->arena, oc_span_str(path)).p;

        free(path);
        if (copy == NULL) {
            return oc_error_set(err, OC_E_INVALID, "out of memory for the path of %s", opt->name);
        }
        *field = (const char *)copy;
    }
    return 0;
}

int oc_path_check_writable(const char *path, bool parents) {
    char copy[PATH_MAX];
    char *at = copy;
    struct statfs fs;

    if (strlen(path) >= sizeof copy) {
        return ENAMETOOLONG;
    }
    memcpy(copy, path, strlen(path) + 1);
    for (size_t up = 0; faccessat(AT_FDCWD, at, W_OK, AT_EACCESS) != 0; up++) {
        struct stat st;
        int errnum = errno;

        /* What lstat finds is a link that leads nowhere. */
        if (errnum != ENOENT || up > (parents ? sizeof copy : 0) || lstat(at, &st) == 0) {
            return errnum;
        }
        at = dirname(at);
    }
    /* Root passes the test above there, but cannot create anything. */
    bool of_kernel =
        statfs(at, &fs) == 0 && (fs.f_type == PROC_SUPER_MAGIC || fs.f_type == SYSFS_MAGIC);
    return of_kernel ? EPERM : 0;
}
