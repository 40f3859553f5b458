/* The vote on disk. Two files are overwritten by turns, so that a power loss leaves one of them
 * whole. They have room to spare, so that a node can vote, and so restart, on a full file system.
 */
#include <stdlib.h>

#include "base/hash.h"
#include "object/replica/worker.h"

#define DIR "coordinator"

static const char *const paths[] = {DIR "/vote-0", DIR "/vote-1"};

struct vote_header {
    uint32_t crc; /* of the rest of the header, and the vote */
    uint32_t len;
    uint64_t serial; /* counts the saves; its lowest bit selects the file */
};
static_assert(sizeof(struct vote_header) == 16, "disk layout");

struct saving {
    struct oc_job job;
    struct oc_replica_io *io;
    const struct oc_disk *disk;
    int code;
    struct vote_header header;
    uint8_t bytes[];
};

static uint32_t checksum(const struct vote_header *h, const void *vote) {
    return oc_crc32c(oc_crc32c(0, &h->len, sizeof *h - sizeof h->crc), vote, h->len);
}

/* The serial is 0 unless the file is whole. */
static struct vote_header header_of(struct oc_span file) {
    struct vote_header h = {0};

    if (file.len >= sizeof h) {
        memcpy(&h, file.p, sizeof h);
    }
    bool whole =
        h.serial != 0 && h.len <= file.len - sizeof h && h.crc == checksum(&h, file.p + sizeof h);

    return whole ? h : (struct vote_header){0};
}

static int sync_file(const struct oc_disk *disk, const char *path) {
    struct oc_file *file;
    int rc = disk->open(disk->ctx, path, OC_OPEN_WRITE, &file, NULL);

    if (rc == 0) {
        rc = disk->sync(file, NULL);
        disk->close(file);
    }
    return rc;
}

int oc_replica_read_vote(struct oc_replication *rep, struct oc_buf *out, bool *ret_damaged) {
    unsigned whole = 0;
    unsigned written = 0;
    int rc = 0;

    rep->vote_serial = 0;
    for (size_t i = 0; i < OC_ARRAY_LEN(paths) && rc == 0; i++) {
        struct oc_buf file;

        oc_buf_init(&file, OC_REPLICA_FILE_MAX);
        rc = oc_replica_read_file(rep->svc->cfg.disk, paths[i], &file);
        struct vote_header h = header_of(oc_buf_span(&file));

        if (file.len > 0) {
            written++;
        }
        if (h.serial != 0) {
            whole++;
        }
        if (rc == OC_E_NOT_FOUND) {
            rc = 0;
        } else if (rc == 0 && h.serial > rep->vote_serial) {
            rep->vote_serial = h.serial;
            out->len = 0;
            rc = oc_buf_append(out, file.data + sizeof h, h.len);
        }
        oc_buf_done(&file);
    }
    /* A torn write was never shown to anybody, but it looks like damage to one that was. */
    *ret_damaged = whole < oc_max(written, oc_min(rep->vote_serial, OC_ARRAY_LEN(paths)));
    /* The last process may have been killed before its sync, and this one will show the vote. */
    if (rc == 0 && rep->vote_serial != 0) {
        rc = sync_file(rep->svc->cfg.disk, paths[rep->vote_serial % 2]);
    }
    return rc;
}

int oc_replica_remove_vote(const struct oc_disk *disk, struct oc_error *err) {
    for (size_t i = 0; i < OC_ARRAY_LEN(paths); i++) {
        int rc = disk->unlink(disk->ctx, paths[i], err);

        if (rc != 0 && rc != OC_E_NOT_FOUND) {
            return rc;
        }
    }
    return 0;
}

/* On a thread of its own: a sync can take longer than a lease, and hellos must go on meanwhile. */
static void write_vote(struct oc_job *job) {
    struct saving *s = OC_CONTAINER(job, struct saving, job);
    const struct oc_disk *disk = s->disk;
    struct iovec iov[] = {{&s->header, sizeof s->header}, {s->bytes, s->header.len}};
    struct oc_file *file;
    int rc = disk->make_dir(disk->ctx, DIR, NULL);

    rc = rc != 0 ? rc
                 : disk->open(disk->ctx, paths[s->header.serial % 2], OC_OPEN_CREATE, &file, NULL);
    if (rc == 0) {
        rc = disk->pwritev(file, iov, OC_ARRAY_LEN(iov), 0, NULL);
        /* It fails on a full file system, which the vote itself has just got past. */
        (void)disk->reserve(file, 4 * (sizeof s->header + s->header.len), NULL);
        rc = rc != 0 ? rc : disk->sync(file, NULL);
        disk->close(file);
    }
    if (s->header.serial <= OC_ARRAY_LEN(paths)) { /* the file is new */
        rc = rc != 0 ? rc : disk->sync_dir(disk->ctx, "", NULL);
        rc = rc != 0 ? rc : disk->sync_dir(disk->ctx, DIR, NULL);
    }
    s->code = rc;
}

static void vote_written(struct oc_job *job) {
    struct saving *s = OC_CONTAINER(job, struct saving, job);
    struct oc_svc_worker *w = oc_replica_worker_of(s->io)->w;

    if (s->code == 0) {
        w->svc->replication->vote_serial = s->header.serial;
    }
    oc_replica_vote_saved(s->io->replica, s->code);
    w->routes->live--;
    free(s);
}

int oc_replica_save_vote(struct oc_replica_io *io, struct oc_span bytes) {
    struct oc_svc_worker *w = oc_replica_worker_of(io)->w;
    struct oc_replication *rep = w->svc->replication;
    struct saving *s = bytes.len <= UINT32_MAX ? malloc(sizeof *s + bytes.len) : NULL;

    if (s == NULL) {
        return OC_E_EXHAUSTED;
    }
    *s = (struct saving){.job = {.run = write_vote, .done = vote_written},
                         .io = io,
                         .disk = w->svc->cfg.disk,
                         .header = {.len = (uint32_t)bytes.len, .serial = rep->vote_serial + 1}};
    s->header.crc = checksum(&s->header, memcpy(s->bytes, bytes.p, bytes.len));
    int rc = oc_movers_submit(rep->vote_writer, w->loop, &s->job);

    if (rc != 0) {
        free(s);
        return rc;
    }
    w->routes->live++;
    return 0;
}
