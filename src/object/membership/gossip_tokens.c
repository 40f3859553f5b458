/* The files in the directory coordinator of the data directory. ring-tokens: what a node owns stays
 * its own over restarts. identity: its id and its cluster. presence: when it was last ACTIVE, and
 * which of its values are from before an absence. A new one is written beside the old one and
 * renamed, so that it is never half a file. */
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/parse.h"
#include "base/text.h"
#include "object/membership/membership.h"

#define DIR          "coordinator"
#define PATH         DIR "/ring-tokens"
#define PATH_NEW     DIR "/ring-tokens.new"
#define IDENTITY     DIR "/identity"
#define IDENTITY_NEW DIR "/identity.new"
#define PRESENCE     DIR "/presence"
#define PRESENCE_NEW DIR "/presence.new"
/* Eleven characters a token, and what is around them; white space may have come in by hand. */
#define FILE_MAX  ((size_t)64 * OC_MEMBERSHIP_TOKENS_MAX + 1024)
#define ASIDE_MAX 100u

static int read_file(struct oc_disk *disk, const char *path, struct oc_buf *out, bool *ret_there,
                     struct oc_error *err) {
    struct oc_file *f = NULL;
    uint64_t bytes = 0;
    int r = disk->open(disk->ctx, path, OC_OPEN_READ, &f, err);

    *ret_there = r == 0;
    if (r != 0) {
        return r == OC_E_NOT_FOUND ? 0 : r;
    }
    r = disk->size(f, &bytes, err);
    if (r == 0 && (bytes > FILE_MAX || oc_buf_reserve(out, (size_t)bytes) != 0)) {
        r = oc_error_set(err, OC_E_INVALID, "the file %s is larger than %zu bytes", path, FILE_MAX);
    }
    if (r == 0) {
        int64_t n = disk->pread(f, out->data, (size_t)bytes, 0, false, err);

        r = n < 0 ? (int)n : 0;
        out->len = n < 0 ? 0 : oc_text_narrow(out->data, (size_t)n).len;
    }
    disk->close(f);
    return r;
}

/* New tokens will be written in its place, and the operator may want to repair it. */
static void keep_aside(struct oc_disk *disk, struct oc_error *err) {
    struct oc_error why = *err;
    char name[sizeof PATH + 16] = PATH ".bad";
    struct oc_file *f;

    for (unsigned i = 1; i < ASIDE_MAX; i++) {
        int r = disk->open(disk->ctx, name, OC_OPEN_READ, &f, NULL);

        if (r == OC_E_NOT_FOUND) {
            break;
        }
        if (r == 0) {
            disk->close(f);
        }
        (void)snprintf(name, sizeof name, PATH ".bad.%u", i);
    }
    if (disk->rename(disk->ctx, PATH, name, NULL) == 0) {
        (void)oc_error_set(err, why.code, "%s; it is kept as %s and new tokens are generated",
                           why.msg, name);
    }
}

int oc_tokens_load(struct oc_disk *disk, uint32_t *dst, uint32_t *ret_count, struct oc_error *err) {
    struct oc_buf text;
    bool there = false;

    *ret_count = 0;
    oc_buf_init(&text, FILE_MAX);
    int r = read_file(disk, PATH, &text, &there, err);

    if (r == 0 && there) {
        r = oc_ring_tokens_file_decode(oc_buf_span(&text), dst, OC_MEMBERSHIP_TOKENS_MAX,
                                       ret_count);
        if (r != 0) {
            *ret_count = 0;
            r = oc_error_set(err, OC_E_INVALID, "cannot parse the token file %s", PATH);
        }
    }
    if (r != 0) {
        keep_aside(disk, err);
    }
    oc_buf_done(&text);
    return r;
}

static int write_new(struct oc_disk *disk, const char *path, struct oc_span text,
                     struct oc_error *err) {
    struct oc_file *f = NULL;
    struct iovec iov = {(void *)(uintptr_t)text.p, text.len}; /* only read */
    int r = disk->open(disk->ctx, path, OC_OPEN_CREATE, &f, err);

    if (r != 0) {
        return r;
    }
    r = disk->truncate(f, 0, err);
    r = r == 0 ? disk->pwritev(f, &iov, 1, 0, err) : r;
    r = r == 0 ? disk->sync(f, err) : r;
    disk->close(f);
    return r;
}

/* Whole and durable, or as it was before. */
static int write_file(struct oc_disk *disk, const char *path, const char *path_new,
                      struct oc_span text, struct oc_error *err) {
    int r = disk->make_dir(disk->ctx, DIR, err);

    r = r == 0 ? disk->sync_dir(disk->ctx, "", err) : r;
    r = r == 0 ? write_new(disk, path_new, text, err) : r;
    r = r == 0 ? disk->rename(disk->ctx, path_new, path, err) : r;
    return r == 0 ? disk->sync_dir(disk->ctx, DIR, err) : r;
}

int oc_tokens_save(struct oc_disk *disk, const uint32_t *tokens, uint32_t count,
                   struct oc_error *err) {
    struct oc_buf text;

    oc_buf_init(&text, FILE_MAX);
    int r = oc_ring_tokens_file_encode(tokens, count, &text);
    if (r != 0) {
        oc_error_set(err, r, "out of memory for the token file");
    }
    r = r == 0 ? write_file(disk, PATH, PATH_NEW, oc_buf_span(&text), err) : r;
    oc_buf_done(&text);
    return r;
}

int oc_identity_load(struct oc_disk *disk, struct oc_buf *text, struct oc_identity *ret,
                     struct oc_error *err) {
    bool there = false;

    *ret = (struct oc_identity){0};
    oc_buf_init(text, FILE_MAX);
    int r = read_file(disk, IDENTITY, text, &there, err);

    if (r == 0 && there && oc_identity_decode(oc_buf_span(text), ret) != 0) {
        r = oc_error_set(err, OC_E_INVALID, "cannot parse %s; writing a new one", IDENTITY);
    }
    return r;
}

int oc_identity_save(struct oc_disk *disk, const struct oc_identity *id, struct oc_error *err) {
    struct oc_buf text;

    oc_buf_init(&text, FILE_MAX);
    int r = oc_identity_encode(id, &text);

    r = r == 0 ? write_file(disk, IDENTITY, IDENTITY_NEW, oc_buf_span(&text), err)
               : oc_error_set(err, r, "out of memory for %s", IDENTITY);
    oc_buf_done(&text);
    return r;
}

/* ---- presence: lines of a name and a number ---- */

static int read_line(struct oc_span *rest, const char *name, uint64_t *ret) {
    size_t len = strlen(name);
    struct oc_span line;

    /* A line without its end may have been cut. */
    if (rest->len == 0 || memchr(rest->p, '\n', rest->len) == NULL ||
        !oc_text_next_line(rest, &line) || line.len <= len + 1 || memcmp(line.p, name, len) != 0 ||
        line.p[len] != ' ') {
        return OC_E_INVALID;
    }
    return oc_parse_uint64(oc_span(line.p + len + 1, line.len - len - 1), ret);
}

int oc_presence_load(struct oc_disk *disk, struct oc_presence *ret, bool *ret_there,
                     struct oc_error *err) {
    uint64_t last_active_s, stale_before, others;
    struct oc_buf text;

    *ret = (struct oc_presence){0};
    oc_buf_init(&text, FILE_MAX);
    int r = read_file(disk, PRESENCE, &text, ret_there, err);

    if (r == 0 && *ret_there) {
        struct oc_span rest = oc_buf_span(&text);

        if (read_line(&rest, "last_active_s", &last_active_s) != 0 ||
            read_line(&rest, "stale_before", &stale_before) != 0 ||
            read_line(&rest, "others", &others) != 0 || oc_text_trim(rest).len != 0 ||
            last_active_s > INT64_MAX || others > 1) {
            r = oc_error_set(err, OC_E_INVALID, "cannot parse %s", PRESENCE);
        } else {
            *ret = (struct oc_presence){(int64_t)last_active_s, stale_before, others == 1};
        }
    }
    *ret_there = *ret_there && r == 0;
    oc_buf_done(&text);
    return r;
}

int oc_presence_save(struct oc_disk *disk, const struct oc_presence *p, struct oc_error *err) {
    char text[128];
    int n = snprintf(text, sizeof text,
                     "last_active_s %" PRId64 "\nstale_before %" PRIu64 "\nothers %d\n",
                     p->last_active_s, p->stale_before, p->others);

    return write_file(disk, PRESENCE, PRESENCE_NEW, oc_span(text, (size_t)n), err);
}

int oc_presence_remove(struct oc_disk *disk) {
    int r = disk->unlink(disk->ctx, PRESENCE, NULL);

    return r == 0 || r == OC_E_NOT_FOUND ? disk->sync_dir(disk->ctx, DIR, NULL) : r;
}
