/* Spare files: a few obsolete files are emptied and kept, and get a new name when one is needed.
 *
 * That saves time, because file systems take long over a new inode where many were freed a moment
 * before (ext4 looks at each of those in turn). It is also how a store goes on when its volume has
 * run out of inodes: another program could take one that was freed, but not one that is kept. */
#include "base/plant.h"
#include "store/log/seglog.h"

#define SHORT_NS   (10 * OC_NS_PER_S) /* after a failed create, inodes count as short this long */
#define INODES_FEW 16u                /* some may have been freed since the create failed */

static bool take(struct oc_seglog *log, uint64_t *ret) {
    pthread_mutex_lock(&log->unlink_mu);
    bool any = log->spare_value_count > 0;

    if (any) {
        *ret = log->spare_values[--log->spare_value_count];
    }
    pthread_mutex_unlock(&log->unlink_mu);
    return any;
}

static bool add(struct oc_seglog *log, uint64_t id) {
    pthread_mutex_lock(&log->unlink_mu);
    bool room = log->spare_value_count < OC_SPARE_VALUES_MAX;

    if (room) {
        log->spare_values[log->spare_value_count++] = id;
    }
    pthread_mutex_unlock(&log->unlink_mu);
    return room;
}

static void unlink_spare(struct oc_seglog *log, uint64_t id) {
    char path[OC_PATH_BYTES];

    oc_file_path(path, OC_KIND_VALUE, id);
    (void)log->disk->unlink(log->disk->ctx, path, NULL); /* what stays, the next load removes */
}

static bool is_there(struct oc_seglog *log, const char *path) {
    struct oc_file *f = NULL;
    int rc = log->disk->open(log->disk->ctx, path, OC_OPEN_READ, &f, NULL);

    if (rc == 0) {
        log->disk->close(f);
    }
    return rc != OC_E_NOT_FOUND;
}

/* Without a segment for its tombstones nothing can be evicted. So once inodes have run out, the
 * last spare is for the log, also for that of the next process. */
unsigned oc_spares_count(struct oc_seglog *log, enum oc_inode_for what) {
    pthread_mutex_lock(&log->unlink_mu);
    unsigned count = log->spare_value_count;
    pthread_mutex_unlock(&log->unlink_mu);
    if (count > 0 && what != OC_INODE_LOG && oc_n_get(&log->inodes.shortages) > 0) {
        count--;
    }
    return count;
}

void oc_spares_drop(struct oc_seglog *log) {
    uint64_t id;

    while (oc_spares_count(log, OC_INODE_OTHER) > 0 && take(log, &id)) {
        unlink_spare(log, id);
    }
}

bool oc_spares_short(struct oc_seglog *log) {
    uint64_t until_ns = oc_n_get(&log->inodes.short_until_ns);

    return until_ns != 0 && oc_clock_now(log->cfg.clock).mono_ns < until_ns;
}

/* A file that has the name is never replaced, should CLOCK be lost and the wall clock be behind. */
bool oc_spares_rename(struct oc_seglog *log, const char *path, enum oc_inode_for what) {
    char from[OC_PATH_BYTES];
    uint64_t spare;

    if (oc_spares_count(log, what) == 0 || !take(log, &spare)) {
        return false;
    }
    oc_file_path(from, OC_KIND_VALUE, spare);
    if ((!OC_PLANT(FILE_ID_AGAIN) && is_there(log, path)) ||
        log->disk->rename(log->disk->ctx, from, path, NULL) != 0) {
        unlink_spare(log, spare);
        return false;
    }
    return true;
}

bool oc_spares_after_failure(struct oc_seglog *log, const char *path, enum oc_inode_for what) {
    struct oc_inodes *inodes = &log->inodes;
    struct oc_disk_space v = {0};

    /* The same error also stands for a lack of bytes, descriptors or memory. */
    if (log->disk->space(log->disk->ctx, &v, NULL) != 0 || v.total_files == 0 ||
        v.free_files >= INODES_FEW) {
        return false;
    }
    oc_n_add(&inodes->shortages, 1);
    atomic_store(&inodes->short_until_ns, oc_clock_now(log->cfg.clock).mono_ns + SHORT_NS);
    if (oc_spares_rename(log, path, what)) {
        return true;
    }
    if (what == OC_INODE_LOG) {
        atomic_store(&inodes->log_waits, true);
    }
    atomic_store(&inodes->wanted, true);
    return false;
}

int oc_spares_create(struct oc_seglog *log, const char *path, unsigned flags, struct oc_file **ret,
                     struct oc_error *err) {
    const struct oc_disk *disk = log->disk;
    int rc = disk->open(disk->ctx, path, flags, ret, err);

    if (rc == OC_E_EXHAUSTED && oc_spares_after_failure(log, path, OC_INODE_OTHER)) {
        rc = disk->open(disk->ctx, path, OC_OPEN_WRITE, ret, err);
    }
    return rc;
}

/* A reader that has the file open keeps its bytes, so then it is not kept. One that opens it at
 * this very moment finds chunks of another id, or none, and looks the key up again.
 *
 * A file of an earlier process is kept only in a shortage. On a file system without a journal, a
 * power loss may have left it a second name, whose value then becomes a miss. */
bool oc_spares_keep_value(struct oc_seglog *log, uint64_t id) {
    if (id <= log->found_files && !oc_spares_short(log)) {
        return false;
    }
    struct oc_handle *h = oc_files_take_unused(&log->files, OC_KIND_VALUE, id);

    if (h == NULL) {
        return false;
    }
    bool kept = log->disk->truncate(h->file, 0, NULL) == 0;
    oc_handle_put(h);
    return kept && add(log, id);
}

void oc_spares_keep_segment(struct oc_seglog *log, uint64_t id) {
    const struct oc_disk *disk = log->disk;
    char from[OC_PATH_BYTES], to[OC_PATH_BYTES];
    struct oc_handle *h = oc_files_take_unused(&log->files, OC_KIND_SEGMENT, id);

    if (h == NULL) {
        return;
    }
    uint64_t spare = atomic_fetch_add(&log->next_file, 1) + 1;

    oc_file_path(from, OC_KIND_SEGMENT, id);
    oc_file_path(to, OC_KIND_VALUE, spare);
    /* No start may find it empty under its old name. */
    if (!is_there(log, to) && disk->rename(disk->ctx, from, to, NULL) == 0 &&
        (disk->sync_dir(disk->ctx, "seg", NULL) != 0 || disk->truncate(h->file, 0, NULL) != 0 ||
         disk->sync(h->file, NULL) != 0 || !add(log, spare))) {
        unlink_spare(log, spare);
    }
    oc_handle_put(h);
}
