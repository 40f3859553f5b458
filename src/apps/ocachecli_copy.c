/* `cp`: files and folders to and from the cache.
 *
 * Keys come from other people, so a download never passes one to the kernel as a path. It opens one
 * folder after another, refuses names that could lead elsewhere, and follows no symbolic link.
 *
 * A recursive copy has many small values in flight. Files are still read and written one at a time
 * and in order, and large values are streamed one at a time. */
#include <errno.h>
#include <fcntl.h>
#include <fts.h>
#include <inttypes.h>
#include <limits.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "apps/ocachecli.h"
#include "apps/ocachecli_pipeline.h"
#include "base/mem.h"
#include "io/loop.h"

#define SCHEME    "ocache:"
#define REDRAW_NS (100 * OC_NS_PER_MS)

struct copy {
    struct cli *cli;
    uint64_t files, bytes, failed;
    bool stopped; /* by a failure that the next file would meet as well */

    struct cli_pipeline pipeline; /* of a recursive copy */

    /* The file in progress. */
    struct cli_input in;
    struct cli_output out;
    uint64_t file_done, file_size;

    bool bar, bar_shown;
    uint64_t total_files, drawn_ns;

    /* A recursive download. */
    const char *folder;
    int folder_fd;
    size_t prefix_len;
    char incomplete[512]; /* not empty: why the list lacks keys */
};

/* ---- progress and failures ---- */

static void advance(struct copy *c, size_t bytes) {
    c->file_done += bytes;
    if (!c->bar || (c->bar_shown && oc_mono_ns() - c->drawn_ns < REDRAW_NS)) {
        return;
    }
    uint64_t before = c->files + c->failed;
    uint64_t total = c->total_files > before ? c->total_files : before + 1;
    double part = c->file_done < c->file_size ? (double)c->file_done / (double)c->file_size : 0;
    unsigned percent = (unsigned)(100 * ((double)before + part) / (double)total);
    char text[128], size[CLI_SIZE_BYTES];

    if (c->file_size > 0 && c->file_done >= c->file_size) {
        percent = (unsigned)(100 * (before + 1) / total);
    }
    (void)snprintf(text, sizeof text, "%u%%  file %" PRIu64 " of %" PRIu64 ", %s", percent,
                   before + 1, total, cli_size_text(c->bytes + c->file_done, size));
    cli_print_bar(stderr, percent, text);
    c->bar_shown = true;
    c->drawn_ns = oc_mono_ns();
}

static void erase_bar(struct copy *c) {
    if (c->bar_shown) {
        fputs("\r\033[K", stderr);
    }
    c->bar_shown = false;
}

static void fail(struct copy *c, const char *name, const char *why) {
    erase_bar(c);
    fprintf(stderr, "Copy failed: '%s': %s\n", OC_SHOWN(name), why);
    c->failed++;
}

/* `errnum`: why the file could not be read or written, or 0. */
static void finish_file(struct copy *c, const char *name, int errnum,
                        const struct ocache_error *err) {
    if (errnum == 0 && err->code == 0) {
        c->files++;
        c->bytes += c->file_done;
    } else if (c->stopped || cli_interrupted()) { /* the cause is reported once */
        c->stopped = true;
    } else if (errnum != 0) {
        fail(c, name, strerror(errnum));
    } else {
        fail(c, name, OC_SHOWN(err->message));
        c->stopped = err->code != OCACHE_NOT_FOUND && err->code != OCACHE_INVALID_ARGUMENT &&
                     err->code != OCACHE_RESOURCE_EXHAUSTED && err->code != OCACHE_DATA_LOSS;
    }
    c->file_done = 0;
    c->file_size = 0;
}

/* `name` appended to `prefix`, with a slash between them unless there is one or nothing before. */
static char *join(const char *prefix, const char *name) {
    size_t len = strlen(prefix);
    char *joined;

    return asprintf(&joined, "%s%s%s", prefix, len == 0 || prefix[len - 1] == '/' ? "" : "/",
                    name) < 0
               ? NULL
               : joined;
}

static const char *last_name(const char *path) {
    const char *slash = strrchr(path, '/');

    return slash != NULL ? slash + 1 : path;
}

static bool is_folder(const char *path) {
    struct stat st;

    return stat(path, &st) == 0 && S_ISDIR(st.st_mode);
}

/* ---- uploads ---- */

static ptrdiff_t read_file(void *user, void *buf, size_t cap) {
    struct copy *c = user;
    ptrdiff_t n = cli_input_read(&c->in, buf, cap);

    advance(c, n > 0 ? (size_t)n : 0);
    return n;
}

static void finish_upload(void *user, const struct cli_call *call) {
    struct copy *c = user;

    c->file_size = call->reserved_bytes;
    advance(c, call->reserved_bytes);
    finish_file(c, call->name, 0, &call->err);
}

/* NULL unless the file is small, and has the size that it reports. Its offset stays. */
static void *read_small(int fd, uint64_t size) {
    OC_CLEANUP(oc_free_ptr) void *data = size <= CLI_PIPELINE_VALUE_BYTES ? malloc(size + 1) : NULL;

    if (data == NULL || pread(fd, data, size + 1, 0) != (ssize_t)size) {
        return NULL;
    }
    return OC_TAKE(data);
}

/* False: the file must be streamed. */
static bool start_upload(struct copy *c, const char *path, const char *key, int fd) {
    uint64_t size = cli_input_bytes(fd);
    OC_CLEANUP(oc_free_ptr) void *data = read_small(fd, size);
    struct cli_call *call =
        data != NULL ? cli_pipeline_add(&c->pipeline, path, strlen(path), size) : NULL;

    if (call == NULL) {
        return false;
    }
    call->sent = OC_TAKE(data);
    if (c->stopped) {
        cli_call_end(call, OCACHE_CANCELLED, "");
    } else {
        cli_call_started(call, cli_store_async(c->cli, key, call->sent, size, cli_call_done, call));
    }
    return true;
}

static void stream_upload(struct copy *c, const char *path, const char *key, int fd) {
    struct ocache_error err = {0};

    cli_pipeline_drain(&c->pipeline);
    if (c->stopped) {
        return;
    }
    c->in = (struct cli_input){.fd = fd};
    c->file_size = cli_input_bytes(fd);
    (void)cli_store(c->cli, key, c->file_size, read_file, c, NULL, &err); /* err has the code */
    finish_file(c, path, c->in.errnum, &err);
}

/* `key` NULL: out of memory. `in_tree`: the file was found in a folder, and not named. */
static void upload(struct copy *c, const char *path, bool in_tree, const char *key) {
    int fd = key != NULL ? open(path, O_RDONLY | O_CLOEXEC | (in_tree ? O_NOFOLLOW : 0)) : -1;

    if (fd < 0) {
        finish_file(c, path, key != NULL ? errno : ENOMEM, &(struct ocache_error){0});
        return;
    }
    if (!in_tree || !start_upload(c, path, key, fd)) {
        stream_upload(c, path, key, fd);
    }
    (void)close(fd); /* only read */
}

static void upload_entry(struct copy *c, const FTSENT *e, size_t root_len, const char *prefix) {
    if (e->fts_info == FTS_F) {
        const char *relative = e->fts_path + root_len;
        OC_CLEANUP(oc_free_ptr) void *key = join(prefix, relative + strspn(relative, "/"));

        upload(c, e->fts_path, true, key);
    } else if (e->fts_info == FTS_DNR || e->fts_info == FTS_ERR || e->fts_info == FTS_NS) {
        fail(c, e->fts_path, strerror(e->fts_errno));
    } else if (e->fts_info != FTS_D && e->fts_info != FTS_DP) {
        erase_bar(c);
        fprintf(stderr, "Skipped '%s': not a regular file\n", OC_SHOWN(e->fts_path));
    }
}

/* Without a prefix it only counts the files. */
static void walk(struct copy *c, const char *folder, const char *prefix) {
    OC_CLEANUP(oc_free_ptr) void *root = join(folder, ".");
    char *roots[] = {root, NULL};
    FTS *tree = root != NULL ? fts_open(roots, FTS_PHYSICAL | FTS_NOCHDIR, NULL) : NULL;
    const FTSENT *e;

    if (tree == NULL) {
        fail(c, folder, strerror(errno));
        return;
    }
    while (!c->stopped && !cli_interrupted()) {
        errno = 0;
        e = fts_read(tree);
        if (e == NULL) {
            break;
        }
        if (prefix != NULL) {
            upload_entry(c, e, strlen(root), prefix);
        } else {
            c->total_files += e->fts_info == FTS_F;
        }
    }
    if (errno != 0 && prefix != NULL && !c->stopped && !cli_interrupted()) {
        fail(c, folder, strerror(errno));
    }
    (void)fts_close(tree); /* only read */
}

static void copy_in(struct copy *c, const char *path, const char *key) {
    if (!is_folder(path)) {
        bool named = last_name(key)[0] != 0;
        OC_CLEANUP(oc_free_ptr) void *joined = named ? NULL : join(key, last_name(path));

        upload(c, path, false, named ? key : joined);
    } else if (!c->cli->opt->recursive) {
        fail(c, path, "it is a folder: add --recursive");
    } else {
        if (c->bar) {
            walk(c, path, NULL);
        }
        walk(c, path, key);
        cli_pipeline_drain(&c->pipeline);
    }
}

/* ---- downloads ---- */

static int write_file(void *user, const void *data, size_t len) {
    struct copy *c = user;

    advance(c, len);
    return cli_output_write(&c->out, data, len);
}

static int stream_download(struct copy *c, const char *key, struct ocache_error *err) {
    struct ocache_options opt = cli_operation(c->cli);
    struct ocache_object_info info;

    if (c->bar && ocache_stat(c->cli->client, key, strlen(key), &opt, &info, NULL) == 0) {
        c->file_size = info.value_length;
    }
    return ocache_get_stream(c->cli->client, key, strlen(key), write_file, c, &opt, err);
}

/* Into c->out, which is open. `fetched` has the whole value or an error; NULL streams the value. */
static void download(struct copy *c, const char *key, const struct cli_call *fetched) {
    struct ocache_error err = {0};

    if (fetched == NULL) {
        (void)stream_download(c, key, &err); /* err has the code */
    } else if (fetched->err.code != 0) {
        err = fetched->err;
    } else {
        c->file_size = fetched->received_len;
        if (write_file(c, fetched->received, fetched->received_len) != 0) {
            err.code = OCACHE_CANCELLED;
        }
    }
    cli_output_close(&c->out, err.code == 0);
    finish_file(c, c->out.errnum != 0 ? c->out.path : key, c->out.errnum, &err);
}

static bool is_safe_path(const char *path) {
    for (size_t len;; path += len + 1) {
        len = strcspn(path, "/");
        if (len > NAME_MAX || (len <= 2 && strspn(path, ".") >= len)) { /* "", "." or ".." */
            return false;
        }
        if (path[len] == 0) {
            return true;
        }
    }
}

/* Opens the folder that holds the safe `path`, and makes what is missing. -1 with errno. */
static int open_parent(int root, const char *path) {
    int dir = fcntl(root, F_DUPFD_CLOEXEC, 0);

    for (size_t len; dir >= 0 && path[len = strcspn(path, "/")] != 0; path += len + 1) {
        char name[NAME_MAX + 1];
        int next = -1;

        (void)snprintf(name, sizeof name, "%.*s", (int)len, path);
        if (mkdirat(dir, name, 0777) == 0 || errno == EEXIST) {
            next = openat(dir, name, O_PATH | O_DIRECTORY | O_NOFOLLOW | O_CLOEXEC);
        }
        int errnum = errno;

        (void)close(dir); /* nothing was written through it */
        dir = next;
        errno = errnum;
    }
    return dir;
}

/* The key becomes the file `path`, which is its end, under c->folder. */
static void download_under(struct copy *c, const char *key, size_t key_len, const char *path,
                           const struct cli_call *fetched) {
    if (strlen(key) != key_len || !is_safe_path(path)) {
        fail(c, key, "this key is not a safe file name");
        return;
    }
    if (c->folder_fd < 0 &&
        (!c->cli->opt->recursive || mkdir(c->folder, 0777) == 0 || errno == EEXIST)) {
        c->folder_fd = open(c->folder, O_PATH | O_DIRECTORY | O_CLOEXEC);
    }
    if (c->folder_fd < 0) {
        fail(c, c->folder, strerror(errno));
        c->stopped = true;
        return;
    }
    int dir = open_parent(c->folder_fd, path);

    if (dir < 0) {
        fail(c, key,
             errno == ENOTDIR ? "a file or a symbolic link is in the way" : strerror(errno));
        return;
    }
    if (cli_output_open_at(&c->out, dir, last_name(path)) != 0) {
        fail(c, key, strerror(c->out.errnum));
    } else {
        download(c, key, fetched);
    }
    (void)close(dir); /* nothing was written through it */
}

static int count_key(void *user, const struct ocache_entry *entry) {
    (void)entry;
    ((struct copy *)user)->total_files++;
    return 0;
}

static void finish_download(void *user, const struct cli_call *call) {
    struct copy *c = user;
    size_t skipped = call->name_len < c->prefix_len ? call->name_len : c->prefix_len;
    /* Otherwise the value was not asked for, or it has grown since its stat. */
    bool is_whole = call->received_len < call->reserved_bytes;

    if (!c->stopped && !cli_interrupted()) {
        download_under(c, call->name, call->name_len, call->name + skipped,
                       is_whole || call->err.code != 0 ? call : NULL);
    }
}

/* It asks for a range a little longer than the value. That limits the memory, and shows growth. */
static int start_download(void *user, const struct cli_call *stat) {
    struct copy *c = user;
    struct ocache_options opt = cli_operation(c->cli);
    bool is_small = stat->err.code == 0 && stat->info.value_length <= CLI_PIPELINE_VALUE_BYTES;
    size_t room = is_small ? stat->info.value_length + 2 : 0; /* a range cannot end at byte 0 */
    struct cli_call *call = cli_pipeline_add(&c->pipeline, stat->name, stat->name_len, room);

    if (call == NULL) {
        fail(c, stat->name, strerror(ENOMEM));
    } else if (is_small && !c->stopped) {
        opt.end = (int64_t)room - 1;
        cli_call_started(call, ocache_get_async(c->cli->client, call->name, call->name_len, &opt,
                                                cli_call_done, call));
    } else {
        /* Go nodes have no stat. */
        int code = stat->err.code == OCACHE_UNIMPLEMENTED ? 0 : stat->err.code;

        cli_call_end(call, code, stat->err.message);
        cli_pipeline_drain(&c->pipeline);
    }
    return c->stopped || cli_interrupted();
}

static void note_missing(void *user, const char *missing) {
    struct copy *c = user;

    (void)snprintf(c->incomplete, sizeof c->incomplete,
                   "the copy is incomplete; these nodes did not answer: %s", missing);
}

static void download_all(struct copy *c, const char *under) {
    OC_CLEANUP(oc_free_ptr) void *prefix = join(under, "");
    struct ocache_options opt = cli_operation(c->cli);
    struct ocache_error err = {0};

    if (prefix == NULL) {
        fail(c, under, strerror(ENOMEM));
        return;
    }
    if (ocache_client_mode(c->cli->client) == OCACHE_MODE_SIMPLE && c->cli->opt->addr.count > 1) {
        fail(c, prefix, "listing needs a cluster or a single address");
        return;
    }
    c->prefix_len = strlen(prefix);
    struct ocache_list_query query = {.prefix = prefix, .prefix_len = c->prefix_len};
    int rv = c->bar ? ocache_list_all(c->cli->client, &query, count_key, c, &opt, &err) : 0;

    query.partial = note_missing;
    rv = rv == 0 ? cli_list_stats(c->cli, &query, 0, start_download, c, &err) : rv;
    cli_pipeline_drain(&c->pipeline);
    if (rv != 0 && !c->stopped && !cli_interrupted()) {
        fail(c, prefix, OC_SHOWN(err.message));
    } else if (c->incomplete[0] != 0) {
        fail(c, prefix, OC_SHOWN(c->incomplete));
    } else if (rv == 0 && c->files + c->failed == 0) {
        fail(c, prefix, "no key has this prefix");
    }
}

static void copy_out(struct copy *c, const char *key, const char *path) {
    c->folder = path;
    if (c->cli->opt->recursive) {
        download_all(c, key);
    } else if (is_folder(path) || last_name(path)[0] == 0) {
        download_under(c, key, strlen(key), last_name(key), NULL);
    } else if (cli_output_open(&c->out, path) != 0) {
        fail(c, path, strerror(c->out.errnum));
    } else {
        download(c, key, NULL);
    }
    if (c->folder_fd >= 0) {
        (void)close(c->folder_fd); /* nothing was written through it */
    }
}

/* ---- the command ---- */

/* NULL: the argument is a path. */
static const char *key_of(const char *argument) {
    return strncmp(argument, SCHEME, strlen(SCHEME)) == 0 ? argument + strlen(SCHEME) : NULL;
}

int cli_copy(struct cli *cli) {
    const char *from_key = key_of(cli->args[0]), *to_key = key_of(cli->args[1]);
    struct copy c = {.cli = cli,
                     .folder_fd = -1,
                     .bar = !cli->opt->no_progress && !cli->opt->json && isatty(STDERR_FILENO)};

    if ((from_key == NULL) == (to_key == NULL) || cli->args[0][0] == 0 || cli->args[1][0] == 0) {
        fprintf(stderr, "Error: one argument must be a path and the other " SCHEME "KEY\n");
        return CLI_FAILED;
    }
    if (strcmp(cli->args[to_key != NULL ? 0 : 1], "-") == 0) {
        fprintf(stderr, "Error: for standard input and output, use 'put' and 'get'\n");
        return CLI_FAILED;
    }
    if (cli_connect(cli, 0) != 0) {
        return CLI_FAILED;
    }
    if (to_key != NULL) {
        cli_pipeline_init(&c.pipeline, finish_upload, &c);
        copy_in(&c, cli->args[0], to_key);
    } else {
        cli_pipeline_init(&c.pipeline, finish_download, &c);
        copy_out(&c, from_key, cli->args[1]);
    }
    cli_disconnect(cli);
    erase_bar(&c);
    if (cli_interrupted()) {
        fprintf(stderr, "Copy cancelled\n");
    }
    if (cli->opt->json) {
        printf("{\"files\": %" PRIu64 ", \"bytes\": %" PRIu64 ", \"failed\": %" PRIu64 "}\n",
               c.files, c.bytes, c.failed);
    } else if (c.files > 0 || c.failed == 0) {
        printf("Copied %" PRIu64 " file%s, %" PRIu64 " bytes\n", c.files, c.files == 1 ? "" : "s",
               c.bytes);
    }
    return cli_flush() != 0 || c.failed > 0 || cli_interrupted() ? CLI_FAILED : 0;
}
