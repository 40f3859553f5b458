/* One directory of the SSD tier. Private to kv/ssd. */
#ifndef OC_KV_SSD_PATH_H
#define OC_KV_SSD_PATH_H

#include "core/kv/ssd/format.h"
#include "kv/ssd/files.h"
#include "kv/ssd/ssd.h"

/* It reads one batch at a time. While it has one, an I/O thread owns the ring and the batch. */
struct oc_kv_reader {
    struct oc_job job;
    struct oc_kv_path *path;
    struct oc_kv_ring *ring;
    struct oc_kv_ssd_batch *batch;
    bool verifies; /* its reads have completed */
    uint64_t start_ns;
    /* Ticks of the watchdog since the directory, and since this batch, last made progress. */
    unsigned ticks, own_ticks;
    uint64_t progress; /* of the batch, at the last tick */
};

/* A directory that was left out is tried again; see attach.c. */
struct oc_kv_attachment {
    enum {
        OC_KV_ATTACH_OPEN,  /* the next job opens it */
        OC_KV_ATTACH_DROPS, /* it is open, and the manager may not know every drop */
        OC_KV_ATTACH_LIST,  /* the next job lists its segments */
        OC_KV_ATTACH_LOAD,  /* the next job reads the index of one */
    } step;
    uint64_t due_ns;
    struct oc_kv_segment_ids ids;
    size_t loaded;
    /* The results of a job. */
    int code;
    struct oc_error error;
    struct oc_kv_files files;
    struct oc_kv_epochs epochs;
    uint8_t *models;
    size_t models_len;
    struct oc_kv_found_segment segment;
};

struct oc_kv_path {
    struct oc_kv_ssd *ssd;
    struct oc_kv_volume volume;
    struct oc_kv_files files;
    struct oc_error failure; /* why it is left out; it then has no capacity */
    struct oc_kv_attachment attachment;
    struct oc_movers
        *threads; /* one for each reader, one for the writes, and one for the cleanings */

    struct oc_kv_reader *readers;
    unsigned reader_count, read_slots;           /* only so many readers use the disk at a time */
    uint64_t read_ns;                            /* when one last did */
    uint64_t read_batch_bytes, read_batch_limit; /* the first follows the disk's speed */
    struct oc_list batches; /* that wait for a reader; at most one of each series */
    uint64_t progress;      /* of the files, at the last tick of the watchdog */

    uint64_t capacity_bytes; /* as configured; the volume has less while the disk lacks the space */
    uint64_t probe_ns;       /* when to look at the free space again */
    uint64_t models_ns;      /* from when new labels are saved, even if no write needs them */
    uint64_t check_ns;       /* when to look for the state file, if no write does so earlier */
    uint64_t written_bytes;  /* of new blocks, from the end of their write to the next plan */
    bool writing;
    int write_errno;    /* of the last failed write; 0 once blocks have been written again */
    uint64_t resume_ns; /* after a failure */
    uint64_t damaged;   /* segments, at start */
    /* Versions of the store's epochs: that the state file has, and that no restart can undo. */
    uint64_t saved_version, durable_version;
    uint64_t erased_version; /* whose dropped blocks have left its files, also after a power loss */
    uint64_t labels_version; /* of the store's labels, which the file of models has */
    bool has_leftovers;      /* a segment's file could not be deleted */

    /* While it runs, an I/O thread owns `cleanings`. */
    enum { OC_KV_CLEANER_IDLE, OC_KV_CLEANER_RUNS, OC_KV_CLEANER_ENDED } cleaner;
    struct oc_job clean_job;
    struct oc_kv_cleanings cleanings;
    uint64_t clean_start_ns;

    /* While `writing`, an I/O thread reads these and sets the results. */
    struct oc_job job;
    struct oc_kv_ring *ring;
    struct oc_kv_write write;
    uint8_t *move_buffer; /* for compaction */
    size_t move_buffer_bytes;
    uint64_t start_ns, state_version;
    struct oc_buf state;  /* of that version; empty without memory */
    bool state_due;       /* the file has an older one */
    struct oc_buf models; /* likewise, for the labels */
    uint64_t models_version;
    bool models_due, models_saved;
    struct oc_kv_store_clock clock; /* the last that was due to be saved */
    bool clock_due;
    int error;
    bool probes, syncs_deletions, deletion_failed;
    uint64_t room_bytes;      /* the free space, after a probe or a failure */
    uint64_t shortfall_bytes; /* likewise */
    bool state_saved, state_deleted, lacks_inodes;
};

static inline bool oc_kv_path_is_left_out(const struct oc_kv_path *p) {
    return p->failure.code != 0;
}

/* ---- attach.c ---- */
/* Recovers the directories that are open, and leaves out the others. It blocks. */
int oc_kv_paths_recover(struct oc_kv_ssd *ssd, struct oc_error *err);
/* Starts the next job of a directory that is left out and not `writing`, if one is due. */
void oc_kv_path_attach(struct oc_kv_path *p, uint64_t now_ns);
void oc_kv_attachment_done(struct oc_kv_attachment *a);

/* ---- erase.c ---- */
/* Both are for a directory that is not `writing`. The first commits the cleanings that have ended,
 * and the second starts the next. */
void oc_kv_path_end_cleanings(struct oc_kv_path *p);
void oc_kv_path_clean(struct oc_kv_path *p);

/* ---- ssd.c ---- */
/* Sets its capacity by the free space. */
void oc_kv_path_fit(struct oc_kv_path *p, uint64_t room_bytes);
/* Looks for something to write, or for the end of a stop, in a moment. */
void oc_kv_ssd_wake(void *ssd);
void oc_kv_path_count_fallbacks(const struct oc_kv_path *p, const struct oc_kv_ring *ring);

/* ---- read.c ---- */
bool oc_kv_ssd_read(struct oc_kv_tier *tier, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                    uint64_t max_blocks, struct oc_kv_tier_waiter *w);
void oc_kv_ssd_on_watchdog(struct oc_timer *timer);
/* Ends the runs that need this directory, and drops the batches that no reader has. */
void oc_kv_path_give_up(struct oc_kv_path *p);

#endif
