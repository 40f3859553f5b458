/* Large writes: a value file that grows chunk by chunk and belongs to nobody until a record commits
 * it. */
#include <stdlib.h>

#include "base/check.h"
#include "base/event.h"
#include "base/minmax.h"
#include "store/objects/store.h"

/* Only another value file is evicted for the inode of one. */
static bool is_out_of_inodes(struct oc_objects *s) {
    return atomic_load(&s->log.inodes.wanted) && oc_n_get(&s->log.n.value_files) == 0 &&
           oc_spares_count(&s->log, OC_INODE_OTHER) == 0 && !oc_reclaim_disk_short(s);
}

int oc_upload_begin(struct oc_objects *s, struct oc_upload **ret, struct oc_error *err) {
    struct oc_upload *u = calloc(1, sizeof *u);

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    if (u == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for an upload");
    }
    if (oc_n_get(&s->log.n.appended_bytes) == 0) {
        /* The log's first segment must not lose the last inode to this file. */
        (void)oc_seglog_mark(&s->log); /* the commit tries again */
    }
    int rc = oc_valfile_create(&s->log, &u->file, err);
    if (rc != 0) {
        free(u);
        return rc == OC_E_EXHAUSTED && !is_out_of_inodes(s) ? oc_reclaim_refused(s) : rc;
    }
    u->magic = OC_UPLOAD_MAGIC;
    u->store = s;
    u->expected = UINT64_MAX;
    atomic_fetch_add(&s->uploads, 1);
    oc_event(OC_EV_UPLOAD, u->file.id, 0);
    *ret = u;
    return 0;
}

struct oc_upload *oc_upload_same(struct oc_objects *s) {
    struct oc_upload *u = malloc(sizeof *u);

    if (u != NULL) {
        *u = (struct oc_upload){
            .magic = OC_UPLOAD_MAGIC, .finished = true, .same = true, .store = s};
    }
    return u;
}

static void stop_waiting(const struct oc_upload *u) {
    if (u->file.refused) {
        atomic_fetch_sub(&u->store->uploads_waiting, 1);
    }
}

void oc_upload_expect(struct oc_upload *u, uint64_t len) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    u->expected = len;
}

int oc_upload_write(struct oc_upload *u, const void *bytes, size_t len, struct oc_error *err) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    OC_CHECK(!u->finished);
    struct oc_objects *s = u->store;
    uint64_t unplanned = oc_excess(u->file.len + len, u->expected);
    int rc = unplanned > u->unplanned ? oc_upload_limit_take(u, unplanned - u->unplanned) : 0;

    if (rc == OC_E_RANGE) {
        return oc_error_set(err, rc, "uploads of unknown length take too much space");
    }
    if (rc != 0) {
        return rc;
    }
    stop_waiting(u);
    rc = oc_valfile_append(&u->file, bytes, len, err);

    if (u->file.refused) {
        atomic_fetch_add(&s->uploads_waiting, 1);
    }
    if (rc == OC_E_EXHAUSTED && oc_objects_fits(s, u->file.len + len)) {
        return oc_reclaim_refused_chunk(s);
    }
    return rc;
}

/* The log needs a segment too, and some space is kept back. */
static bool fits_in(struct oc_objects *s, uint64_t value_len, uint64_t cap) {
    return value_len <= OC_FILE_LEN_MAX &&
           oc_valfile_bytes(value_len) + s->log.space.moves + s->log.segment_bytes <= cap;
}

bool oc_objects_could_fit(struct oc_objects *s, uint64_t value_len) {
    return fits_in(s, value_len, oc_max(s->log.space.size, oc_n_get(&s->log.space.cap)));
}

bool oc_objects_fits(struct oc_objects *s, uint64_t value_len) {
    uint64_t cap = oc_n_get(&s->log.space.cap);

    OC_MAGIC_CHECK(s, OC_OBJECTS_MAGIC);
    if (!s->cfg.reclaim) {
        return true; /* it is told by the write that does not fit */
    }
    bool fits = fits_in(s, value_len, cap);

    oc_n_add(&s->reclaim.refused, !fits);
    return fits;
}

int oc_upload_finish(struct oc_upload *u, struct oc_error *err) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    if (u->file.failed || u->file.refused) {
        return oc_error_set(err, OC_E_PRECONDITION, "a chunk of the upload was not written");
    }
    int rc = oc_valfile_finish(&u->file, u->store->cfg.sync == OC_SYNC_ALWAYS, err);
    if (rc == 0) {
        oc_valfile_ref(&u->file, &u->ref);
        u->finished = true;
    }
    return rc;
}

uint64_t oc_upload_len(const struct oc_upload *u) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    return u->file.len;
}

static void release(struct oc_upload *u) {
    if (!u->same) {
        stop_waiting(u);
        oc_upload_limit_give(u);
        atomic_fetch_sub(&u->store->uploads, 1);
    }
    u->magic = 0;
    free(u);
}

bool oc_upload_try_free(struct oc_upload *u) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    if (!u->same &&
        (!(u->committed || u->in_doubt) || !oc_handle_put_unless_last(u->file.handle))) {
        return false;
    }
    release(u);
    return true;
}

void oc_upload_free(struct oc_upload *u) {
    OC_MAGIC_CHECK(u, OC_UPLOAD_MAGIC);
    if (!u->same && (u->committed || u->in_doubt)) {
        oc_valfile_release(&u->file); /* in doubt: the next load knows whether anything names it */
    } else {
        oc_valfile_discard(&u->file);
    }
    release(u);
}
