/* The files of one SSD directory: orbitkv.state, orbitkv.models and perhaps orbitkv.clock, and
 * orbitkv-ID.blocks, orbitkv-ID.index and perhaps orbitkv-ID.times for each segment. No other name
 * is opened or deleted. Every call blocks. Those that return an int without an oc_error return 0 or
 * an errno. */
#ifndef OC_KV_SSD_FILES_H
#define OC_KV_SSD_FILES_H

#include <stdatomic.h>

#include "core/kv/block/expiry.h"
#include "core/kv/ssd/clean.h"
#include "kv/ssd/io.h"

struct oc_kv_files {
    const char *path;
    int fd;                    /* of the directory; it carries the lock */
    uint64_t device, size;     /* of its file system, in bytes; a project quota has its own size */
    _Atomic bool buffered;     /* the file system has refused O_DIRECT */
    _Atomic uint64_t progress; /* reads and writes of payload that have ended */
    unsigned free_percent;     /* of the file system, which stays free; the owner sets it */
    bool has_times;            /* likewise */
    int errnum;                /* why the directory cannot be used, or 0 */
    bool has_state;            /* at start */
    struct oc_kv_store_clock last_clock; /* likewise */
    _Atomic unsigned write_depth;        /* requests that may be under way; the owner sets it */
};

/* Creates the directory if only its last part is missing, locks it, and merges its state into
 * `epochs`. It changes nothing in a directory that it refuses. Close it even after a failure.
 * A failure of the file system sets `errnum`, here and in the recovery. A lock or a newer format
 * does not. */
int oc_kv_files_open(struct oc_kv_files *f, const char *path, struct oc_kv_epochs *epochs,
                     struct oc_error *err);
void oc_kv_files_close(struct oc_kv_files *f);

struct oc_kv_segment_ids {
    uint64_t *items; /* ascending, each once; to be freed */
    size_t count;
};
int oc_kv_files_list(struct oc_kv_files *f, struct oc_kv_segment_ids *ret, struct oc_error *err);

/* What can be read of the labels' record, which may be absent. *ret is to be freed. */
size_t oc_kv_files_load_models(const struct oc_kv_files *f, uint8_t **ret);

struct oc_kv_found_segment {
    uint64_t id, data_bytes, index_bytes;
    uint8_t *index, *times; /* what could be read of them; to be freed */
    size_t index_len, times_len;
    bool exists, is_damaged;
    bool is_left_over; /* it could not be deleted */
};
/* Deletes a segment that lacks a file. Without a state it deletes any, since it may have been
 * dropped. */
void oc_kv_files_load(const struct oc_kv_files *f, uint64_t id, struct oc_kv_found_segment *ret);

/* The free space of the file system, less a reserve for others. */
uint64_t oc_kv_files_room(const struct oc_kv_files *f);
/* By how much the free space is below `free_percent`. */
uint64_t oc_kv_files_shortfall(const struct oc_kv_files *f);
/* Whether the file system can create no file, whatever its free space. */
bool oc_kv_files_lack_inodes(const struct oc_kv_files *f);
/* Whether somebody has deleted the state file. */
bool oc_kv_files_lack_state(const struct oc_kv_files *f);
bool oc_kv_files_lack_models(const struct oc_kv_files *f);
/* These four are durable when they return 0. */
int oc_kv_files_save_clock(const struct oc_kv_files *f, struct oc_kv_store_clock reading);
int oc_kv_files_save_models(const struct oc_kv_files *f, struct oc_span record);
int oc_kv_files_save_state(const struct oc_kv_files *f, struct oc_span state);
int oc_kv_files_delete_state(const struct oc_kv_files *f);
/* False if a file is left, which the next start finds. */
bool oc_kv_files_delete(const struct oc_kv_files *f, uint64_t segment_id);
int oc_kv_files_sync_deletions(const struct oc_kv_files *f);
/* Punches holes, or writes zeros where the file system cannot, and syncs that. */
int oc_kv_files_clean(struct oc_kv_files *f, const struct oc_kv_cleaning *c);
/* Zeroes the padding of the blocks, which lie at w->sources in `pool`, writes them, and then
 * w->frame. */
int oc_kv_files_append(struct oc_kv_files *f, const struct oc_kv_write *w, uint8_t *pool,
                       struct oc_kv_ring **ring);
/* Sets io->fd and io->shared_progress, and runs `io`. */
void oc_kv_files_read(struct oc_kv_files *f, uint64_t segment_id, struct oc_kv_io *io,
                      struct oc_kv_ring **ring);

#endif
