/* The segment log as an engine: segments, one append stream, group commit, value files, recovery.
 * It knows records and files, not objects, so that every store on this disk format shares it.
 *
 * Threading: any function from any thread unless it says otherwise. Locks, in order:
 *   append_mu   held across the write of a batch and the opening of a segment (the one stream);
 *     clock_mu  held across the write of CLOCK; taken alone or under append_mu
 *     salvage.mu  a leaf, held across the write of UNSYNCED
 *     files.mu, segs.mu, flight_mu, val_mu, unlink_mu, replaced.mu, time.mu: leaves, memory
 *     work only
 *   sync_mu     memory work only; the thread that syncs gives it up meanwhile
 * No lock but these three is held across I/O. Moved segments are written under a lock of
 * the store that owns the log, which comes before all of these. */
#ifndef OC_STORE_SEGLOG_H
#define OC_STORE_SEGLOG_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "base/clock.h"
#include "base/err.h"
#include "base/list.h"
#include "base/rng.h"
#include "core/seglog/format.h"
#include "core/seglog/hlc.h"
#include "io/disk.h"
#include "store/log/expiry_time.h"
#include "store/log/flight.h"
#include "store/log/replaced.h"

#define OC_SEGMENT_BYTES_MAX   (UINT64_C(64) << 20)
#define OC_SEGMENT_BYTES_MIN   (UINT64_C(1) << 20)
#define OC_SEGMENT_BYTES_TINY  (UINT64_C(32) << 10) /* the minimum where space is scarce */
#define OC_PATH_BYTES          64u
#define OC_UNSYNCED_VALUES_MAX 4096u /* value files whose sync is left to the next log sync */
/* After a host crash, a start verifies all that was not synced. The tick syncs at so many bytes, or
 * at this age. An upload waits for a sync if the value files alone have reached the maximum, and
 * any put if the records alone have. */
#define OC_UNSYNCED_BYTES     (UINT64_C(1) << 30)
#define OC_UNSYNCED_NS        (45 * OC_NS_PER_S) /* the kernel writes after 30 s */
#define OC_UNSYNCED_BYTES_MAX (4 * OC_UNSYNCED_BYTES)
#define OC_UNLINK_SLICE_FILES 256u /* one slice of unlinking ends after so many, or this time */
#define OC_UNLINK_SLICE_NS    (20 * OC_NS_PER_MS)
#define OC_SPARE_VALUES_MAX   64u   /* emptied value files kept for the next values */
#define OC_STAGE_VALUE_MAX    4096u /* values below are copied next to their head */
#define OC_PENDING_MAX        2048u /* records per write */
#define OC_IOV_MAX            1024u
#define OC_SEGMENT_RETRY_NS   (100 * OC_NS_PER_MS)

/* The memory that a key takes in an index, with room for rounding and half-empty nodes. */
static inline uint64_t oc_key_cost(size_t key_len) {
    return key_len + key_len / 4 + 64;
}

/* ---- open files: a bounded, counted cache (files.c) ---- */
enum oc_file_kind { OC_KIND_SEGMENT, OC_KIND_VALUE };

struct oc_handle {
    _Atomic uint32_t refs; /* users, and one of the table's while it is listed */
    bool listed;           /* under files.mu, as are recent and the links */
    bool recent;
    enum oc_file_kind kind;
    uint64_t id;
    uint64_t salt; /* of a segment; 0 for a value file */
    struct oc_file *file;
    struct oc_files *owner;
    struct oc_handle *next_hash;
    struct oc_list clock;
};

struct oc_files {
    const struct oc_disk *disk;
    pthread_mutex_t mu;
    struct oc_handle **buckets;
    size_t bucket_mask;
    struct oc_list clock;
    unsigned count, max;
    _Atomic uint64_t open; /* handles whose file is open, listed or not */
};

int oc_files_init(struct oc_files *t, const struct oc_disk *disk, unsigned max_open);
void oc_files_done(struct oc_files *t); /* nobody uses a handle any more */
/* The handle when the file is open already, else NULL. Never blocks on a device. */
struct oc_handle *oc_files_peek(struct oc_files *t, enum oc_file_kind kind, uint64_t id);
/* Open it if need be. OC_E_NOT_FOUND when there is no such file; OC_E_EXHAUSTED when as many files
 * as allowed are in use at this moment. BLOCKS. */
int oc_files_get(struct oc_files *t, enum oc_file_kind kind, uint64_t id, uint64_t salt,
                 struct oc_handle **ret, struct oc_error *err);
/* Open it beside those that are kept open and counted: for a moment, where it must be. BLOCKS. */
int oc_files_open(struct oc_files *t, enum oc_file_kind kind, uint64_t id, struct oc_handle **ret,
                  struct oc_error *err);
/* Create it (OC_E_EXISTS if it is there). BLOCKS. */
int oc_files_create(struct oc_files *t, enum oc_file_kind kind, uint64_t id, uint64_t salt,
                    struct oc_handle **ret, struct oc_error *err);
void oc_handle_put(struct oc_handle *h);
/* Gives a reference back unless it is the last one, whose return would close the file; then false.
 */
bool oc_handle_put_unless_last(struct oc_handle *h);
/* The handle, taken out of the cache (opened if need be), when nobody else has it; else NULL.
 * BLOCKS. */
struct oc_handle *oc_files_take_unused(struct oc_files *t, enum oc_file_kind kind, uint64_t id);
/* Take it out of the cache; users keep what they have. */
void oc_files_forget(struct oc_files *t, enum oc_file_kind kind, uint64_t id);
void oc_file_path(char ret[OC_PATH_BYTES], enum oc_file_kind kind, uint64_t id);

/* ---- space: physical bytes under the cap (space.c) ---- */
struct oc_space {
    const struct oc_disk *disk;
    uint64_t configured;    /* 0: follow the free space */
    uint64_t size;          /* the lesser of that and the volume, at the start */
    _Atomic uint64_t moves; /* bytes below the cap that only moves take; deletions a quarter */
    _Atomic uint64_t held;  /* further bytes that puts leave to the next checkpoint */
    _Atomic uint64_t used;
    _Atomic uint64_t cap;
    _Atomic uint64_t volume_free; /* as seen last */
    _Atomic uint64_t over; /* the least used since it is more than the cap; UINT64_MAX: it is not */
};
/* Each may go further than the one before. LAST is for what must find room so that anything can
 * go at all: MARKs, and the tombstones and commit records of a victim. */
enum oc_space_for {
    OC_SPACE_WRITES,
    OC_SPACE_CHECKPOINT,
    OC_SPACE_DELETIONS,
    OC_SPACE_MOVES,
    OC_SPACE_LAST
};
void oc_space_init(struct oc_space *s, const struct oc_disk *disk, uint64_t max_disk_bytes);
void oc_space_refresh(struct oc_space *s); /* BLOCKS */
bool oc_space_take(struct oc_space *s, uint64_t bytes, enum oc_space_for what);
/* `want`, halved until there is room for it, but no less than `least`. What was taken; 0: nothing.
 */
uint64_t oc_space_take_some(struct oc_space *s, uint64_t want, uint64_t least,
                            enum oc_space_for what);
uint64_t oc_space_room(struct oc_space *s, enum oc_space_for what);
/* Would there be room? */
bool oc_space_has(struct oc_space *s, uint64_t bytes, enum oc_space_for what);
void oc_space_force(struct oc_space *s,
                    uint64_t bytes); /* it is on the disk whatever the cap says */
void oc_space_give(struct oc_space *s, uint64_t bytes);
static inline uint64_t oc_space_round(uint64_t bytes) {
    return (bytes + 4095) & ~UINT64_C(4095);
}

/* What a failed sync may have left in doubt (salvage.c). */
enum oc_doubt { OC_DOUBT_LOG, OC_DOUBT_MOVED, OC_DOUBTS };

/* ---- segments (segments.c) ---- */
enum oc_segment_state {
    OC_SEGMENT_OPEN,
    OC_SEGMENT_SEALED, /* full; the tick gives it its footer */
    OC_SEGMENT_DONE,
    OC_SEGMENT_POISONED, /* a write or a sync failed; no footer */
};

struct oc_segment {
    uint64_t id; /* fixed, as is the salt */
    uint64_t salt;
    /* the rest: under append_mu */
    enum oc_segment_state state;
    uint64_t end;     /* bytes: the records' end */
    uint64_t charged; /* bytes accounted in space; of an open one of the log: what it can take */
    bool trimmed;     /* what was reserved and not used was given back */
    bool borrowed;    /* its space comes from the reserve, which puts must not use up */
    bool sync_failed; /* behind `durable` it must be written again before a sync counts */
    bool sealing;     /* its footer is being written */
    struct oc_footer_builder *footer; /* NULL: none will be written */
    /* What reclaim goes by; fixed but for those marked. */
    bool moved, kept;     /* as in the header's flags */
    bool readable;        /* the header is good */
    bool has_void;        /* some of its records are no part of the log, as a later header says */
    bool void_seen;       /* that is certain; the reclaimer's */
    bool is_void;         /* none is */
    uint64_t base;        /* see oc_seg_header.version_base; 0: anything may be in it. Written under
                             append_mu and segs.mu: either is enough to read it */
    _Atomic uint64_t age; /* ids of the segments its records were first written in are not less */
    _Atomic uint64_t carried;          /* bytes of tombstones, as far as known */
    _Atomic uint64_t commits;          /* bytes of commit records of value files, as far as known */
    _Atomic uint64_t newest_tombstone; /* version, as far as known */
    uint64_t commits_died_before;      /* oc_live.commits_died when this process made a moved one */
    uint64_t key_cost;       /* of the records that this process wrote to it; the writer's */
    _Atomic uint64_t newest; /* version of its newest record, or of when that was last kept */
    /* The reclaimer's: commit records before this offset were judged, and the version of the next
     * one if known. */
    uint64_t cursor, cursor_version;
    _Atomic bool requeued; /* eviction kept it whole, and raised `newest` */
    _Atomic bool seen;     /* carried and commits are known */
    bool copied;           /* copies of its records may be in younger moved segments; reclaim's */
    uint64_t synced;       /* of a moved one: durable up to here; the mover's */
    /* The reclaimer's: when its epoch is still this one, moving all that lives in it found no space
     * for the copies, and neither did moving what must not be dropped. */
    uint64_t uncompactable, unevictable;
    /* Likewise: the device took no copies, and this is when to try again to compact it, to evict.
     */
    uint64_t compact_at_ns, evict_at_ns;
};

/* Live bytes of records by segment (live.c): pages of counters, made for the segments there are.
 * They go by short ids. */
#define OC_LIVE_PAGE 4096u
struct oc_live {
    _Atomic(_Atomic uint64_t *) *pages;
    _Atomic uint64_t page_count;    /* none is behind */
    _Atomic uint64_t total;         /* bytes of records */
    _Atomic uint64_t key_cost;      /* of the keys that have a value */
    _Atomic uint64_t commits;       /* bytes of commit records */
    _Atomic uint64_t lost_key_cost; /* the part of key_cost that is marked LOST */
    _Atomic uint64_t commits_died;  /* the sum of all that left `commits` */
    _Atomic uint64_t files;         /* physical bytes of value files that are named */
    _Atomic uint64_t files_kept;    /* of those that the eviction policy kept */
};
int oc_live_init(struct oc_live *t);
void oc_live_done(struct oc_live *t);
/* Before the first count of a segment. OC_E_EXHAUSTED. */
int oc_live_ensure(struct oc_live *t, uint64_t segment);
uint64_t oc_live_bytes(struct oc_live *t, uint64_t segment);
void oc_live_add(struct oc_live *t, uint64_t segment, uint64_t bytes);
void oc_live_sub(struct oc_live *t, uint64_t segment, uint64_t bytes);
/* Each segment with live bytes, in ascending order. */
void oc_live_each(struct oc_live *t, void (*each)(void *arg, uint32_t segment, uint64_t bytes),
                  void *arg);
/* Nothing below `segment` is there any more. */
void oc_live_trim(struct oc_live *t, uint64_t segment);
void oc_live_clear(struct oc_live *t);

/* Where records are moved to (moved.c). */
enum oc_stream {
    OC_STREAM_KEPT,  /* survived an eviction */
    OC_STREAM_YOUNG, /* compacted out of the log */
    OC_STREAM_COLD,  /* compacted out of kept segments */
    OC_STREAMS,
};
struct oc_moving { /* an open moved segment */
    struct oc_segment *seg;
    struct oc_handle *handle;
    uint64_t capacity; /* bytes of the file that were taken from space */
    uint8_t *buffer;
    size_t len; /* encoded and not written yet; they begin at seg->end - len */
};

struct oc_segments {
    pthread_mutex_t mu;
    struct oc_segment **v; /* ascending ids */
    size_t count, cap;
};

struct oc_pending { /* a record between encoding and the write */
    void *cookie;
    uint64_t offset;
    struct oc_record record;
};

struct oc_idvec { /* ids that wait for a sync */
    uint64_t *v;
    size_t count, cap;
};
int oc_idvec_add(struct oc_idvec *v, uint64_t id);

/* A value file that waits for its unlinking. */
struct oc_doomed {
    uint64_t file;
    uint64_t bytes; /* physical */
};
struct oc_doomvec {
    struct oc_doomed *v;
    size_t count, cap;
};

struct oc_seglog_config {
    const struct oc_disk *disk;
    const struct oc_clock *clock;
    uint64_t seed;
    bool ack_after_sync;  /* what is not yet durable was not acknowledged either (-sync always) */
    bool may_sync_volume; /* a sync may wait for the writes of other programs (-sync none) */
    uint64_t segment_bytes;
    uint64_t segment_key_cost; /* a segment is also full at this sum of oc_key_cost; 0: never */
    uint64_t max_disk_bytes;
    unsigned max_open_files;
    bool reclaim;                  /* space is kept back for moving */
    bool keep_outdated, marks_all; /* see oc_objects_config */
};

struct oc_seglog_counters {
    _Atomic uint64_t appended_bytes, appended_records, appended_key_cost;
    _Atomic uint64_t syncs, synced_bytes, sync_failures;
    _Atomic uint64_t write_failures, corrupt_records, quarantined_segments, leaked_files;
    _Atomic uint64_t value_files, recovered_records, recovered_bytes, cut_bytes;
    _Atomic uint64_t bytes_done, bytes_total; /* of the recovery */
};

/* Creates that failed for lack of inodes (spares.c). */
struct oc_inodes {
    _Atomic uint64_t shortages, short_until_ns;
    _Atomic bool wanted;    /* one found no spare file; reclaim clears it */
    _Atomic bool log_waits; /* for its next segment */
};

struct oc_seglog {
    struct oc_seglog_config cfg;
    const struct oc_disk *disk;
    struct oc_files files;
    struct oc_space space;
    struct oc_segments segs;
    struct oc_live live;
    struct oc_moving moving[OC_STREAMS]; /* the mover's */
    bool seg_dir_moved_dirty;            /* the mover's: a moved segment's name is not durable */
    struct oc_seglog_counters n;
    uint8_t boot_id[16];
    uint64_t segment_bytes;
    _Atomic bool suspect; /* something unreadable may hold newer versions than the index knows */
    /* As suspect, but only as long as one of the segments up to this one is there;
     * 0: no. */
    _Atomic uint64_t doubt;
    _Atomic uint64_t cut_off;      /* no start loads records up to this version; kept in CLOCK */
    _Atomic uint64_t newest_stamp; /* no PUT or FILE has a greater one; raised under append_mu */
    _Atomic uint64_t newest_put;   /* the version of the last published PUT or FILE; in CLOCK */
    bool same_boot;            /* the start found the log's end written under the running kernel */
    bool lost_writes;          /* the start found that acknowledged writes may be missing */
    _Atomic bool loss_pending; /* CLOCK passes lost_writes on to the next start */
    _Atomic bool clock_due;    /* the next tick writes CLOCK */
    _Atomic uint64_t damage;   /* the sum of the hashes of what the start could not read */
    _Atomic uint64_t outdated; /* … which may have replaced any value up to this version */
    _Atomic uint64_t durable_version; /* no record up to this one is unsynced */
    struct oc_replaced replaced;
    struct oc_inodes inodes;

    pthread_mutex_t append_mu;
    /* -- under append_mu -- */
    struct oc_rng rng;
    _Atomic uint64_t next_segment; /* may be read without it */
    struct oc_segment *open;       /* NULL: the next record opens one */
    struct oc_handle *open_handle;
    size_t untrimmed;         /* closed segments that the tick has not seen to */
    struct oc_segment *spare; /* prepared ahead of its use */
    bool preparing;           /* a thread is making it */
    struct oc_handle *spare_handle;
    bool header_due; /* the open segment's header goes out with its first records */
    struct oc_seg_header header;
    struct oc_log_pos end; /* of the log */
    struct oc_log_pos durable;
    bool mark_due;
    struct oc_log_pos mark_value; /* of the last MARK written */
    struct oc_log_pos marked;     /* MARKs will tell a recovery that this much is durable */
    bool stalled; /* a sync failed behind acknowledged records: nothing later is called durable
                     until they were written once more */
    uint64_t void_epoch; /* counts the times that the log behind `durable` was given up */
    struct oc_log_pos void_from;
    struct oc_hlc hlc;
    _Atomic uint64_t last_written; /* the newest version on the disk; may be read without it */
    uint64_t retry_at_ns;
    int retry_code;
    struct oc_now now;        /* of the batch */
    struct oc_idvec unsynced; /* segments */
    uint64_t unsynced_bytes;
    bool seg_dir_dirty;
    /* the batch being assembled */
    void (*failed)(void *cookie, int code, bool in_doubt);
    uint8_t *stage;
    size_t stage_len, piece_start;
    uint64_t staged_bytes; /* behind open->end */
    bool mark_staged;
    struct oc_mark mark;
    uint32_t iov_count;
    struct iovec *iov;
    uint32_t pending_count;
    struct oc_pending *pending;
#ifdef OC_PLANTED_BUGS
    uint8_t *late; /* EARLY_ACK: acknowledged, not yet written */
    size_t late_len;
    uint64_t late_offset;
    uint64_t late_segment;
#endif

    pthread_mutex_t flight_mu;
    pthread_cond_t landed;
    struct oc_list flights;   /* by first_version */
    _Atomic uint64_t horizon; /* no write in flight is older */

    pthread_mutex_t sync_mu;
    pthread_cond_t sync_cond;
    /* -- under sync_mu -- */
    bool syncing;
    uint64_t round_began_ns;
    uint64_t rounds_started, rounds_done, last_failed_round;

    struct oc_expiry_time time;
    /* From this version on, a record with an expiry has an odd version exactly if its detail is
     * OC_EXPIRY_DEFAULT. So that detail needs no new format. */
    _Atomic uint64_t odd_from;
    pthread_mutex_t clock_mu; /* released only by oc_vclock_unlock */
    /* -- under clock_mu -- */
    struct oc_file *clock_file;
    uint64_t clock_sequence;
    uint64_t clock_ceiling;         /* the last one written */
    uint64_t clock_put;             /* newest_put, as last written */
    uint64_t clock_at_ns;           /* when that was tried */
    struct oc_log_pos clock_marked; /* CLOCK says that this much is durable */
    bool clock_safe;                /* a power loss would take no acknowledged write */
    uint64_t clock_even_at_ns; /* not 0: only the newer slot has the present marks, until then */
    bool clock_detailed;       /* the directory has OC_FORMAT_DETAILED */
    uint32_t clock_damage;     /* a digest of the last damage that was reported */

    struct oc_salvage {
        pthread_mutex_t mu; /* a leaf; held across a small write */
        struct oc_file *file;
        unsigned syncs;         /* under way */
        bool failed[OC_DOUBTS]; /* one did, and what it left in doubt was not written again */
        bool told;              /* what the file says */
    } salvage;

    pthread_mutex_t val_mu;
    struct oc_idvec unsynced_values;
    uint64_t unsynced_value_bytes;
    bool values_failed;     /* their last sync failed */
    uint64_t dirty_dirs[4]; /* a bit per val/xx with creations not yet durable */
    _Atomic uint64_t next_file;
    uint64_t found_files; /* ids up to this one are of earlier processes */

    pthread_mutex_t unlink_mu;
    struct oc_doomvec doomed;                   /* joined since the last arming */
    struct oc_doomvec armed;                    /* may go once the log is durable up to armed_at */
    size_t armed_gone;                          /* so many at its front are unlinked already */
    uint64_t spare_values[OC_SPARE_VALUES_MAX]; /* ids: empty files under their old names */
    unsigned spare_value_count;
    _Atomic uint64_t doomed_bytes; /* of both: they come back */
    _Atomic bool reaping;
    struct oc_log_pos armed_at; /* the reaper's, as is the next */
    uint64_t armed_at_ns;
};

int oc_seglog_init(struct oc_seglog *log, const struct oc_seglog_config *cfg, struct oc_error *err);
/* Call it again after a recovery has counted the files, before the first append. */
void oc_seglog_size_segments(struct oc_seglog *log);
void oc_seglog_done(struct oc_seglog *log);

/* ---- appending (seglog_append.c): begin, add …, end; append_mu is held in between ---- */
struct oc_append_record {
    enum oc_rec_kind kind;
    struct oc_span key, value; /* stay where they are until end */
    uint64_t object_len;
    uint32_t expires_at_s;
    uint16_t expiry_detail; /* core/seglog/expiry.h */
    uint32_t value_crc;     /* of a PUT's value */
    bool frees_space;       /* the tombstone of an eviction */
    uint8_t marker, type_len;
    /* Of a PUT or FILE. In: 0 lets the log pick one above all others. Out: 0 if it is the version.
     */
    uint64_t stamp;
    /* out: */
    uint64_t version;
    uint32_t segment; /* short id */
    uint64_t offset;
};
/* `failed` is called from add and end for records that were accepted and could not be written. In
 * doubt: what was written of them could not be taken back, so a later start may find them.
 * False: nothing has begun, because CLOCK has no versions for so many `records` (oc_vclock_tick).
 */
bool oc_seglog_begin(struct oc_seglog *log, struct oc_flight *flight, size_t records,
                     void (*failed)(void *cookie, int code, bool in_doubt));
/* 0: accepted. OC_E_EXHAUSTED: no space; OC_E_UNAVAILABLE: the device failed; OC_E_RANGE: no
 * greater stamp is left to pick. */
int oc_seglog_add(struct oc_seglog *log, struct oc_append_record *r, void *cookie);
/* Writes what is left. *ret_end and *ret_epoch are for oc_seglog_wait_durable. */
void oc_seglog_end(struct oc_seglog *log, struct oc_log_pos *ret_end, uint64_t *ret_epoch);
/* The flight is over: everything of it is in the index or given up. */
void oc_seglog_land(struct oc_seglog *log, struct oc_flight *flight);
/* Until no write up to this version is in flight. The caller must have no flight of its own. */
void oc_seglog_wait_landed(struct oc_seglog *log, uint64_t version);
/* May a batch in flight put that key? */
bool oc_seglog_may_put(struct oc_seglog *log, uint64_t key_hash);
/* No write in flight is older than this version. */
static inline uint64_t oc_seglog_horizon(struct oc_seglog *log) {
    return atomic_load_explicit(&log->horizon, memory_order_acquire);
}
/* Where a replay must start to see all that the index may not have: the start of the oldest flight.
 */
struct oc_log_pos oc_seglog_replay_from(struct oc_seglog *log);
struct oc_log_pos oc_seglog_end_pos(struct oc_seglog *log);
/* Append the MARK that is due now rather than with the next batch. */
int oc_seglog_mark(struct oc_seglog *log);
/* append_mu held: write out what was assembled. */
int oc_seglog_flush(struct oc_seglog *log);

/* ---- segments.c ---- */
/* The id of the segment that an index entry names. */
static inline uint64_t oc_segments_id(struct oc_seglog *log, uint32_t short_id) {
    return oc_id_widen(short_id, atomic_load(&log->next_segment) - 1);
}
/* By how much the next id exceeds that of the oldest segment. */
uint64_t oc_segments_span(struct oc_seglog *log);
/* append_mu held. The id for a new segment; 0: none until the oldest segment is gone (I40). */
uint64_t oc_segments_take_id(struct oc_seglog *log, enum oc_space_for what);
/* Seals the open segment and continues the log in a new one. BLOCKS. */
int oc_segments_leave_open(struct oc_seglog *log);
/* append_mu held: seal the open segment and open the next, which may be smaller than others where
 * space is short, but has at least so many bytes. */
int oc_segments_roll(struct oc_seglog *log, uint64_t least, enum oc_space_for what);
/* append_mu held: no more appends to the open segment. */
void oc_segments_poison_open(struct oc_seglog *log);
/* Keep one segment ready. Any thread. BLOCKS. */
void oc_segments_prepare_spare(struct oc_seglog *log);
/* Write footers of sealed segments (the tick). BLOCKS. */
void oc_segments_seal(struct oc_seglog *log);
/* In the order of ids. */
int oc_segments_add(struct oc_segments *t, struct oc_segment *seg);
/* Out of the table, and freed: nothing refers to it any more, its file is gone for good. */
void oc_segments_remove(struct oc_seglog *log, struct oc_segment *seg);
/* Under segs.mu or append_mu, or by the one that removes segments: it may go otherwise. */
struct oc_segment *oc_segments_find(struct oc_segments *t, uint64_t id);
bool oc_segments_is_requeued(struct oc_segments *t, uint64_t id);
/* A segment's open file. With `nowait` OC_AGAIN instead of opening it. OC_E_NOT_FOUND. */
int oc_seglog_segment(struct oc_seglog *log, uint64_t id, bool nowait, struct oc_handle **ret,
                      struct oc_error *err);

/* ---- moved segments (moved.c): by one thread at a time ---- */
/* Is there room for a record of so many bytes in the stream's open segment, which must be younger
 * than `source`? */
bool oc_moved_room(const struct oc_seglog *log, enum oc_stream stream, uint64_t source,
                   uint64_t bytes);
/* Make the stream's next segment (the one before was closed), with room for `bytes` at the least.
 * OC_E_EXHAUSTED: no space. BLOCKS. */
int oc_moved_open(struct oc_seglog *log, enum oc_stream stream, uint64_t age, uint64_t bytes,
                  enum oc_space_for what, struct oc_error *err);
/* Append a copy; the place is put into *ret_segment and *ret_offset. BLOCKS. */
int oc_moved_put(struct oc_seglog *log, enum oc_stream stream, const struct oc_record *r,
                 uint32_t *ret_segment, uint64_t *ret_offset);
/* Make everything moved so far durable. When it fails, nothing that was moved since the last one
 * may be used; the next call writes it again. BLOCKS. */
int oc_moved_sync(struct oc_seglog *log, struct oc_error *err);
/* After a sync: no more records go into the stream's open segment. BLOCKS. */
void oc_moved_close(struct oc_seglog *log, enum oc_stream stream);
/* What was moved since the last sync cannot be written: close the open segments without it. Their
 * sources are still to be there. What of it reached the disk may be found by a later start, so from
 * now on the log is suspect. BLOCKS. */
void oc_moved_abandon(struct oc_seglog *log);
/* A start: what earlier processes moved under the running kernel is made durable. When it fails, as
 * much as can be is. BLOCKS. */
int oc_moved_settle(struct oc_seglog *log, struct oc_error *err);
/* Is it one of those, and not durable yet? Then older segments may have the only records that a
 * power loss leaves. segs.mu held. */
static inline bool oc_moved_unsettled(const struct oc_segment *seg) {
    return seg->moved && seg->state != OC_SEGMENT_OPEN && seg->synced < seg->end;
}

/* ---- durability (seglog_sync.c) ---- */
/* Make everything appended so far durable. BLOCKS. */
int oc_seglog_sync(struct oc_seglog *log, struct oc_error *err);
/* The same, only to limit what is unsynced. A wait that times out behind a slow sync does not make
 * the log suspect. BLOCKS. */
int oc_seglog_throttle(struct oc_seglog *log);
/* Until the log is durable up to `end`, which an append returned together with `epoch`; joins the
 * sync that is due. OC_E_UNAVAILABLE: it failed, and the records are not part of the log. BLOCKS.
 */
int oc_seglog_wait_durable(struct oc_seglog *log, struct oc_log_pos end, uint64_t epoch);
/* The last sync failed, and none ended well since. */
bool oc_seglog_sync_fails(struct oc_seglog *log);
/* So much waits for a sync that one takes long: others may not wait for the first bytes behind it.
 */
bool oc_seglog_backlog(struct oc_seglog *log);
uint64_t oc_seglog_unsynced_bytes(struct oc_seglog *log); /* of records and value files */
/* append_mu held: whether puts must wait until the tick has begun its next sync. */
bool oc_seglog_outruns_sync(const struct oc_seglog *log);
bool oc_seglog_sync_is_stalled(struct oc_seglog *log); /* a round has run for 10 s */
bool oc_seglog_is_durable(struct oc_seglog *log, struct oc_log_pos pos);
/* Let a recovery know that the log is durable up to there: with `force` sync, append a MARK and
 * sync that, when need be. BLOCKS with `force`. */
bool oc_seglog_mark_up_to(struct oc_seglog *log, struct oc_log_pos pos, bool force);
/* A recovery will know that. */
bool oc_seglog_is_marked(struct oc_seglog *log, struct oc_log_pos pos);

/* ---- writing again what a failed sync left in doubt (salvage.c) ---- */
/* Around syncs: while one runs or has failed, a file says so to whoever starts after us. */
void oc_salvage_begin(struct oc_seglog *log);
void oc_salvage_end(struct oc_seglog *log, enum oc_doubt of, bool ok);
/* What was in doubt is durable, or no part of the log any more. */
void oc_salvage_done(struct oc_seglog *log, enum oc_doubt of);
/* Once, at the start: did the last process leave anything in doubt? */
bool oc_salvage_wanted(struct oc_seglog *log);
void oc_salvage_close(struct oc_seglog *log);
/* Write [from, end) of a segment (from its start or that of a record) or value file once more, but
 * for what fails its checksums: the device may still have that as it should be. The log is suspect
 * then, and with `whole` it is OC_E_DATA_LOSS. BLOCKS. */
int oc_salvage_rewrite(struct oc_seglog *log, struct oc_handle *h, uint64_t from, uint64_t end,
                       bool whole, struct oc_error *err);

/* ---- versions and CLOCK (versions.c, vclock.c) ---- */
/* Go on behind everything ever given, and make the first ceiling durable. BLOCKS. */
int oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err);
/* The log is durable, and so is every write from now on before it is acknowledged. BLOCKS. */
int oc_vclock_set_safe(struct oc_seglog *log);
/* The format that CLOCK says the directory has; 0 when it cannot tell. */
uint32_t oc_vclock_format(const struct oc_disk *disk);
/* Writes OC_FORMAT_DETAILED into both slots. BLOCKS. */
int oc_vclock_set_detailed(struct oc_seglog *log);
/* How far the log is durable, as CLOCK knows it; zero when it does not. */
struct oc_log_pos oc_vclock_marked(const struct oc_disk *disk, uint64_t newest_id);
/* The log's cut_off as CLOCK has it; 0 if there is none. */
uint64_t oc_vclock_cut_off(const struct oc_disk *disk);
/* Before oc_vclock_open, from any thread: records are missing here. */
void oc_vclock_note_damage(struct oc_seglog *log, uint64_t segment, uint64_t offset,
                           uint64_t bytes);
/* Before oc_vclock_open: the replace marks if writes that they stand for may have been lost with
 * the unsynced end of the log, and else none. `newest` is the newest version found. Returns a
 * version that none of the store's exceeds. */
uint64_t oc_vclock_lost_marks(struct oc_seglog *log, uint64_t newest, struct oc_mark_set *ret);
/* Releases clock_mu, and wakes those who wait in oc_replaced_confirm (replaced.c). */
void oc_vclock_unlock(struct oc_seglog *log);
/* clock_mu held. Writes the older slot of CLOCK. */
int oc_vclock_write_one(struct oc_seglog *log, struct oc_log_pos durable);
/* clock_mu held. As oc_vclock_mark_twice. */
int oc_vclock_write_both(struct oc_seglog *log, struct oc_log_pos durable);
/* Make a ceiling durable that was chosen before clock_mu was taken: a greater one may be there by
 * now, and versions up to it given out. Likewise, but not each time, how far the log is `durable`.
 * BLOCKS. */
int oc_vclock_renew(struct oc_seglog *log, uint64_t ceiling, struct oc_log_pos durable);
/* `clean`: let the next start go on without a gap. BLOCKS. */
void oc_vclock_close(struct oc_seglog *log, bool clean);
/* append_mu held. OC_E_UNAVAILABLE: the ceiling cannot be raised. */
int oc_vclock_next(struct oc_seglog *log, uint64_t *ret);
/* The same for a record with an expiry; see odd_from. */
int oc_vclock_next_expiring(struct oc_seglog *log, bool by_default, uint64_t *ret);
/* The log's odd_from as CLOCK has it. */
uint64_t oc_vclock_odd_from(const struct oc_disk *disk);
/* The expiry detail of a record or a checkpoint's entry that has the detail `stored`. */
uint16_t oc_vclock_detail(struct oc_seglog *log, uint64_t version, uint32_t at_s, uint16_t stored);
/* Raise the ceiling before it is needed, and write down how far the log is durable. Any thread.
 * BLOCKS. */
void oc_vclock_tick(struct oc_seglog *log);
/* Make the present time durable. BLOCKS. */
int oc_vclock_persist(struct oc_seglog *log);
/* A start is about to lose sight of records with versions up to `through`. If the newest put is
 * among them, CLOCK gets its version first. BLOCKS. */
int oc_vclock_keep_newest_put(struct oc_seglog *log, uint64_t through);
/* Let both slots say that the log is durable up to there. BLOCKS. */
int oc_vclock_mark_twice(struct oc_seglog *log, struct oc_log_pos durable);

/* ---- spare files (spares.c); all but the first two BLOCK ---- */
enum oc_inode_for { OC_INODE_LOG, OC_INODE_OTHER };
unsigned oc_spares_count(struct oc_seglog *log, enum oc_inode_for what);
bool oc_spares_short(struct oc_seglog *log); /* a create has just failed for lack of inodes */
/* True: an empty file now has this path. */
bool oc_spares_rename(struct oc_seglog *log, const char *path, enum oc_inode_for what);
/* The same after a create has returned OC_E_EXHAUSTED. Without a spare, it asks reclaim for one. */
bool oc_spares_after_failure(struct oc_seglog *log, const char *path, enum oc_inode_for what);
/* The disk's `open` with OC_OPEN_CREATE among the flags, and the above if that fails. */
int oc_spares_create(struct oc_seglog *log, const char *path, unsigned flags, struct oc_file **ret,
                     struct oc_error *err);
/* Make a spare of an obsolete file, if that is possible. False: the caller unlinks it. */
bool oc_spares_keep_value(struct oc_seglog *log, uint64_t id);
void oc_spares_keep_segment(struct oc_seglog *log, uint64_t id); /* which it unlinks in any case */
void oc_spares_drop(struct oc_seglog *log);

/* ---- value files (valfile.c) ---- */
struct oc_valfile { /* one being written */
    struct oc_seglog *log;
    struct oc_handle *handle;
    uint64_t id, len;
    uint64_t charged;
    uint32_t chunks_crc;
    uint32_t full_chunks_crc; /* the same without a last chunk that can still grow */
    uint32_t last_bytes_crc;  /* of the bytes in that chunk */
    bool failed;              /* one was not written */
    bool refused;             /* for the last one there was no space */
};
int oc_valfile_create(struct oc_seglog *log, struct oc_valfile *ret, struct oc_error *err);
int oc_valfile_append(struct oc_valfile *f, const void *bytes, size_t len, struct oc_error *err);
/* With `sync` durable on return, else by the next log sync. */
int oc_valfile_finish(struct oc_valfile *f, bool sync, struct oc_error *err);
void oc_valfile_ref(const struct oc_valfile *f, struct oc_file_ref *ret);
void oc_valfile_discard(struct oc_valfile *f); /* removes the file */
void oc_valfile_release(struct oc_valfile *f); /* the file stays */
/* Bytes within one chunk, without waiting. False unless they have this CRC32C. */
bool oc_valfile_try_read_part(struct oc_handle *h, uint64_t offset, void *dst, size_t len,
                              uint32_t crc);
static inline uint64_t oc_valfile_bytes(uint64_t value_len) {
    uint64_t chunks = (value_len + OC_CHUNK_BYTES - 1) / OC_CHUNK_BYTES;

    return value_len + chunks * OC_CHUNK_HEADER_BYTES;
}
/* Read and verify one chunk of a value of value_len bytes; dst has room for header and chunk. *ret
 * is the chunk's value bytes. OC_AGAIN (nowait), OC_E_DATA_LOSS, OC_E_UNAVAILABLE. */
int oc_valfile_read(struct oc_handle *h, uint64_t value_len, uint64_t chunk, void *dst, bool nowait,
                    struct oc_span *ret, struct oc_error *err);
/* Unlink once the log as it ends now is durable. Never blocks on a device. The queue has one entry
 * for each such file on the disk. */
void oc_valfile_doom(struct oc_seglog *log, uint64_t file, uint64_t value_len);
/* The same for a file that a load found and nothing names, of `size` bytes. */
void oc_valfile_doom_orphan(struct oc_seglog *log, uint64_t file, uint64_t size);
size_t oc_valfile_doomed_count(struct oc_seglog *log);
struct oc_reaped {
    size_t files;
    uint64_t bytes;
};
/* Unlinks one slice of what may go; with `force` it syncs the log for that. It does nothing while
 * another thread is at it. BLOCKS. */
struct oc_reaped oc_valfile_reap(struct oc_seglog *log, bool force);
/* Whether the last slice has left files that can go without another sync. */
bool oc_valfile_reap_unfinished(struct oc_seglog *log);
void oc_valfile_join_sync(struct oc_seglog *log, uint64_t id);
/* How many wait for a sync, and the bytes of those that this process wrote. */
size_t oc_valfile_pending(struct oc_seglog *log, uint64_t *ret_bytes);
/* The part of a log sync that concerns value files. What fails stays pending. */
int oc_valfile_sync_pending(struct oc_seglog *log, struct oc_error *err);

/* ---- reading segments (segscan.c) ---- */
struct oc_walk {
    void *arg;
    /* Non-zero stops. The value of FILE and MARK is complete, that of PUT only with `whole`. */
    int (*record)(void *arg, uint64_t offset, const struct oc_record *r);
    /* Nothing readable in the range. May be NULL. */
    void (*bad)(void *arg, uint64_t offset, uint64_t bytes);
    /* The keys of the next records, up to OC_WALK_AHEAD, for prefetching. May be NULL. */
    void (*ahead)(void *arg, const struct oc_span *keys, size_t count);
};
#define OC_WALK_AHEAD        16u
#define OC_WALK_BUFFER_BYTES ((UINT32_C(2) << 20) + OC_REC_TOTAL_MAX)
/* All records of [offset, end) in order. `buffer` has OC_WALK_BUFFER_BYTES. What the device cannot
 * read is bad and makes the log suspect. BLOCKS. */
int oc_segment_walk(struct oc_seglog *log, struct oc_handle *h, uint64_t offset, uint64_t end,
                    bool whole, void *buffer, const struct oc_walk *walk);
/* The same records from the segment's footer, without their values and without MARKs.
 * OC_E_NOT_FOUND: no footer lists them, or the rest of them. BLOCKS. */
int oc_segment_list(struct oc_seglog *log, struct oc_handle *h, uint64_t offset, uint64_t end,
                    const struct oc_walk *walk);
/* The footer of a segment file; *ret_info points into *ret_bytes, which the caller frees. */
int oc_segment_footer(struct oc_seglog *log, struct oc_handle *h, uint64_t file_bytes,
                      uint8_t **ret_bytes, struct oc_footer_info *ret_info);

/* What a record in the segment means to reclaim. */
void oc_segment_note(struct oc_segment *seg, const struct oc_record *r);
static inline bool oc_segment_has_many_keys(const struct oc_seglog *log,
                                            const struct oc_segment *seg) {
    return log->cfg.segment_key_cost != 0 && seg->key_cost >= log->cfg.segment_key_cost;
}
/* Raises seg->newest. One thread at a time for each segment. */
static inline void oc_segment_raise(struct oc_segment *seg, uint64_t version) {
    if (version > atomic_load_explicit(&seg->newest, memory_order_relaxed)) {
        atomic_store_explicit(&seg->newest, version, memory_order_relaxed);
    }
}

/* May the disk hold what the index does not know of? */
static inline bool oc_seglog_suspects(const struct oc_seglog *log) {
    return atomic_load(&log->suspect) || atomic_load(&log->doubt) != 0;
}
/* Whether a segment is left that this doubt concerns. */
bool oc_seglog_doubt_lasts(struct oc_seglog *log, uint64_t doubt);
/* What a checkpoint of now has to say of it; `more`: it has reason to doubt beyond that. Ends the
 * doubt of earlier processes once its segments are gone. */
uint64_t oc_seglog_doubt(struct oc_seglog *log, bool more);
/* Limits `suspect` to the segments that exist now, as a checkpoint and a restart would. No
 * eviction or checkpoint may be in progress. */
void oc_seglog_limit_doubt(struct oc_seglog *log);

static inline void oc_n_add(_Atomic uint64_t *counter, uint64_t n) {
    atomic_fetch_add_explicit(counter, n, memory_order_relaxed);
}
static inline uint64_t oc_n_get(_Atomic uint64_t *counter) {
    return atomic_load_explicit(counter, memory_order_relaxed);
}
static inline void oc_n_raise(_Atomic uint64_t *counter, uint64_t n) {
    uint64_t seen = oc_n_get(counter);

    while (seen < n && !atomic_compare_exchange_weak(counter, &seen, n)) {
    }
}

#endif
