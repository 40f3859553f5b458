/* The file has the format of an SSD directory's state, and is replaced by a rename. */
#include "kv/manager/drop/file.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/hash.h"
#include "io/activity.h"

#define SUFFIX ".new"

static void choose_path(struct oc_kv_drop_file *f, const char *socket_path) {
    const char *state = getenv("XDG_STATE_HOME"), *below = "";

    /* The XDG Base Directory Specification says to ignore a relative path. */
    if (state == NULL || state[0] != '/') {
        state = getenv("HOME");
        below = "/.local/state";
    }
    if (state == NULL || state[0] != '/' ||
        (size_t)snprintf(f->path, sizeof f->path, "%s%s/orbitkv/drops-%016" PRIx64, state, below,
                         oc_hash_key(oc_span_str(socket_path))) >= sizeof f->path - sizeof SUFFIX) {
        f->path[0] = '\0';
    }
}

int oc_kv_drop_file_open(struct oc_kv_drop_file *f, const char *socket_path,
                         struct oc_kv_epochs *epochs, struct oc_error *err) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs found = {0};

    choose_path(f, socket_path);
    if (access(f->path, F_OK) != 0) {
        if (errno != ENOENT && errno != ENOTDIR) {
            oc_error_errno(&f->doubt, errno, "cannot look for the record of drops '%.150s'",
                           f->path);
        }
        return 0;
    }
    FILE *file = fopen(f->path, "re");
    if (file == NULL) {
        return oc_error_errno(err, errno, "cannot read the record of drops '%.200s'", f->path);
    }
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = malloc(OC_KV_STATE_BYTES_MAX);
    size_t len = bytes != NULL ? fread(bytes, 1, OC_KV_STATE_BYTES_MAX, file) : 0;
    (void)fclose(file); /* only read */
    if (bytes == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    if (oc_kv_state_parse(oc_span(bytes, len), &found) != 0) {
        return oc_error_set(err, OC_E_DATA_LOSS,
                            "the record of drops '%.200s' is damaged or of a newer release; delete "
                            "it, and run `orbitkv drop all` after the start",
                            f->path);
    }
    (void)oc_kv_epochs_merge(epochs, &found); /* no namespace is open yet */
    return 0;
}

/* These return 0 or an errno. */
static int sync_and_close(int fd) {
    oc_activity_check_sync();
    int errnum = fd < 0 || fsync(fd) != 0 ? errno : 0;

    if (fd >= 0) {
        (void)close(fd); /* fsync has reported any failure */
    }
    return errnum;
}

static int sync_parent(char *path) {
    char *slash = strrchr(path, '/');

    *slash = '\0';
    int errnum = sync_and_close(open(slash == path ? "/" : path, O_RDONLY | O_CLOEXEC));
    *slash = '/';
    return errnum;
}

static int make_parents(char *path) {
    int errnum = 0;

    for (char *slash = path; errnum == 0 && (slash = strchr(slash + 1, '/')) != NULL;) {
        *slash = '\0';
        if (mkdir(path, 0700) == 0) {
            errnum = sync_parent(path);
        } else if (errno != EEXIST) {
            errnum = errno;
        }
        *slash = '/';
    }
    return errnum;
}

static int replace(const struct oc_kv_drop_file *f) {
    char staged[sizeof f->path + sizeof SUFFIX];

    (void)snprintf(staged, sizeof staged, "%s" SUFFIX, f->path); /* it fits */
    int errnum = make_parents(staged);
    if (errnum != 0) {
        return errnum;
    }
    int fd = open(staged, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0600);
    ssize_t written = fd < 0 ? -1 : write(fd, f->bytes.data, f->bytes.len);
    if (written != (ssize_t)f->bytes.len) {
        errnum = written < 0 ? errno : ENOSPC;
        (void)sync_and_close(fd); /* it has failed already */
        return errnum;
    }
    if ((errnum = sync_and_close(fd)) != 0) {
        return errnum;
    }
    return rename(staged, f->path) != 0 ? errno : sync_parent(staged);
}

static void write_file(struct oc_job *job) {
    struct oc_kv_drop_file *f = OC_CONTAINER(job, struct oc_kv_drop_file, job);

    f->errnum = replace(f);
    oc_buf_done(&f->bytes);
}

static void on_written(struct oc_job *job) {
    atomic_store(&OC_CONTAINER(job, struct oc_kv_drop_file, job)->is_writing, false);
}

int oc_kv_drop_file_save(struct oc_kv_drop_file *f, struct oc_movers *threads,
                         const struct oc_kv_epochs *epochs, uint64_t newest, uint64_t wanted,
                         struct oc_error *err) {
    if (f->path[0] == '\0') {
        return oc_error_set(err, OC_E_PRECONDITION, "neither XDG_STATE_HOME nor HOME is set");
    }
    if (f->doubt.code != 0) {
        *err = f->doubt;
        return err->code;
    }
    if (atomic_load(&f->is_writing)) {
        return OC_AGAIN;
    }
    if (f->version >= wanted) {
        return f->errnum == 0 ? 0
                              : oc_error_errno(err, f->errnum, "cannot write '%.150s'", f->path);
    }
    oc_buf_init(&f->bytes, OC_KV_STATE_BYTES_MAX);
    if (oc_kv_state_encode(epochs, &f->bytes) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory");
    }
    f->job = (struct oc_job){.run = write_file, .done = on_written};
    atomic_store(&f->is_writing, true);
    if (oc_movers_submit(threads, NULL, &f->job) == 0) {
        f->version = newest;
    } else {
        oc_buf_done(&f->bytes);
        atomic_store(&f->is_writing, false);
    }
    return OC_AGAIN;
}
