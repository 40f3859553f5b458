/* After a failed sync the kernel holds the data and no longer knows that it must still be written:
 * a second sync that succeeds proves nothing. What proves something is to write the same bytes once
 * more and sync that.
 *
 * The next process cannot see from the kernel that this is needed, and who is killed while a sync
 * fails has no time to tell. So the file UNSYNCED holds the boot id from before a sync until that
 * has succeeded. It need not be durable itself: after a power cut the cut rule looks at what is
 * there. */
#include <assert.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/hash.h"
#include "store/log/seglog.h"

#define NAME        "UNSYNCED"
#define COPY_BYTES  (1u << 20)
#define CHUNK_TOTAL (OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES)
static_assert(COPY_BYTES >= OC_REC_TOTAL_MAX && COPY_BYTES >= CHUNK_TOTAL,
              "whatever has a checksum fits");

/* salvage.mu held. Without it only a kill behind a failed sync, followed by a power cut, would show
 * a difference. */
static void tell(struct oc_seglog *log) {
    static const uint8_t nothing[sizeof log->boot_id];
    struct oc_salvage *d = &log->salvage;
    const struct oc_disk *disk = log->disk;
    bool doubt = d->failed[OC_DOUBT_LOG] || d->failed[OC_DOUBT_MOVED] || d->syncs > 0;
    uint8_t bytes[sizeof log->boot_id];
    struct iovec iov = {bytes, sizeof bytes};

    if (doubt == d->told ||
        (d->file == NULL && disk->open(disk->ctx, NAME, OC_OPEN_CREATE, &d->file, NULL) != 0)) {
        return;
    }
    memcpy(bytes, doubt ? log->boot_id : nothing, sizeof bytes);
    if (disk->pwritev(d->file, &iov, 1, 0, NULL) == 0) {
        d->told = doubt;
    }
}

void oc_salvage_begin(struct oc_seglog *log) {
    pthread_mutex_lock(&log->salvage.mu);
    log->salvage.syncs++;
    tell(log);
    pthread_mutex_unlock(&log->salvage.mu);
}

void oc_salvage_end(struct oc_seglog *log, enum oc_doubt of, bool ok) {
    pthread_mutex_lock(&log->salvage.mu);
    log->salvage.syncs--;
    log->salvage.failed[of] = log->salvage.failed[of] || !ok;
    tell(log);
    pthread_mutex_unlock(&log->salvage.mu);
}

void oc_salvage_done(struct oc_seglog *log, enum oc_doubt of) {
    pthread_mutex_lock(&log->salvage.mu);
    log->salvage.failed[of] = false;
    tell(log);
    pthread_mutex_unlock(&log->salvage.mu);
}

bool oc_salvage_wanted(struct oc_seglog *log) {
    static const uint8_t nothing[sizeof log->boot_id];
    struct oc_salvage *d = &log->salvage;
    const struct oc_disk *disk = log->disk;
    uint8_t id[sizeof log->boot_id];

    if (disk->open(disk->ctx, NAME, OC_OPEN_CREATE, &d->file, NULL) != 0) {
        return false;
    }
    int64_t n = disk->pread(d->file, id, sizeof id, 0, false, NULL);
    d->told = n != 0 && (n != (int64_t)sizeof id || memcmp(id, nothing, sizeof id) != 0);
    d->failed[OC_DOUBT_LOG] = d->failed[OC_DOUBT_MOVED] = d->told;
    return d->told && (n != (int64_t)sizeof id || memcmp(id, log->boot_id, sizeof id) == 0);
}

void oc_salvage_close(struct oc_seglog *log) {
    if (log->salvage.file != NULL) {
        log->disk->close(OC_TAKE(log->salvage.file));
    }
    pthread_mutex_destroy(&log->salvage.mu);
}

/* What the file has at `offset`, of which `bytes` holds the beginning: 0 and the length of
 * something whole whose checksums hold; OC_AGAIN: more bytes are needed; else, how much to pass
 * over. */
static int look_at(const struct oc_handle *h, uint64_t offset, uint64_t end, struct oc_span bytes,
                   size_t *ret_len) {
    bool all = offset + bytes.len == end;
    struct oc_record r;
    size_t need;

    if (h->kind == OC_KIND_VALUE) {
        struct oc_chunk_header chunk;

        *ret_len = bytes.len < CHUNK_TOTAL ? bytes.len : CHUNK_TOTAL;
        if (*ret_len < CHUNK_TOTAL && !all) {
            return OC_AGAIN;
        }
        if (*ret_len < sizeof chunk) {
            return OC_E_DATA_LOSS;
        }
        memcpy(&chunk, bytes.p, sizeof chunk);
        size_t len = *ret_len - sizeof chunk;
        uint32_t crc = oc_crc32c(0, bytes.p + sizeof chunk, len);
        return oc_chunk_ok(&chunk, h->id, offset / CHUNK_TOTAL, (uint32_t)len, crc)
                   ? 0
                   : OC_E_DATA_LOSS;
    }
    if (offset == 0) {
        struct oc_seg_header header;

        *ret_len = bytes.len < OC_SEG_HEADER_BYTES ? bytes.len : OC_SEG_HEADER_BYTES;
        return oc_seg_header_decode(bytes, &header, NULL) == 0 && header.salt == h->salt
                   ? 0
                   : OC_E_DATA_LOSS;
    }
    *ret_len = bytes.len < 8 ? bytes.len : 8;
    int rc = oc_rec_decode(bytes, h->salt, offset, end, &r, &need);
    if (rc == 0 && r.total_len > bytes.len) {
        return OC_AGAIN;
    }
    if (rc == 0) {
        *ret_len = (size_t)r.total_len;
        rc = oc_rec_value_ok(&r) ? 0 : OC_E_DATA_LOSS;
    }
    return rc;
}

static int write_back(struct oc_seglog *log, struct oc_handle *h, uint8_t *bytes, size_t len,
                      uint64_t offset, struct oc_error *err) {
    struct iovec iov = {bytes, len};

    return len == 0 ? 0 : log->disk->pwritev(h->file, &iov, 1, offset, err);
}

/* One buffer: *ret_done is how far it came, with *ret_bad bytes that are no good. */
static int rewrite_some(struct oc_seglog *log, struct oc_handle *h, uint64_t from, uint64_t end,
                        uint8_t *buffer, size_t *ret_done, uint64_t *ret_bad,
                        struct oc_error *err) {
    size_t want = end - from < COPY_BYTES ? (size_t)(end - from) : COPY_BYTES;
    size_t good_from = 0, at = 0;
    int rc = 0;

    if (log->disk->pread(h->file, buffer, want, from, false, err) != (int64_t)want) {
        return OC_E_UNAVAILABLE;
    }
    while (rc == 0 && at < want) {
        size_t len;
        int found = look_at(h, from + at, end, oc_span(buffer + at, want - at), &len);

        if (found == OC_AGAIN) {
            break;
        }
        if (found != 0) {
            rc = write_back(log, h, buffer + good_from, at - good_from, from + good_from, err);
            good_from = at + len;
            *ret_bad += len;
        }
        at += len;
    }
    *ret_done = at;
    return rc != 0 ? rc
                   : write_back(log, h, buffer + good_from, at - good_from, from + good_from, err);
}

int oc_salvage_rewrite(struct oc_seglog *log, struct oc_handle *h, uint64_t from, uint64_t end,
                       bool whole, struct oc_error *err) {
    uint8_t *buffer = malloc(COPY_BYTES);
    int rc = buffer == NULL ? OC_E_EXHAUSTED : 0;
    uint64_t bad = 0;

    while (rc == 0 && from < end) {
        size_t done = 0;

        rc = rewrite_some(log, h, from, end, buffer, &done, &bad, err);
        from += done;
    }
    free(buffer);
    if (bad > 0) {
        oc_n_add(&log->n.corrupt_records, 1);
        atomic_store(&log->suspect, true);
    }
    return rc == 0 && bad > 0 && whole ? OC_E_DATA_LOSS : rc;
}
