/* Reclaiming space: what the steps of oc_objects_reclaim share. See README.md.
 *
 * Lock: reclaim.mu comes before all others and is held across I/O, by the steps and by the start
 * and the naming of a checkpoint; nothing that answers a client waits for it. */
#ifndef OC_STORE_RECLAIM_H
#define OC_STORE_RECLAIM_H

#include "core/evict/gain.h"
#include "core/evict/ghost.h"
#include "core/evict/policy.h"
#include "core/evict/recent.h"
#include "store/log/seglog.h"

#define OC_RECLAIM_SLICE_BYTES (2u << 20) /* walked by one step */
#define OC_RECLAIM_MOVES_MAX   16384u     /* copies that wait for the sync of their segment, … */
#define OC_RECLAIM_KEYS_BYTES  (1u << 20) /* … and the bytes of their keys */
#define OC_RECLAIM_DROPS_MAX   256u       /* evictions that go out in one batch of tombstones */
#define OC_WALK_STOP           2          /* what a callback of a walk returns to end it */
#define OC_GHOST_ENTRIES       (1u << 20)

struct oc_entry;
struct oc_objects;
struct oc_shard;

/* A copy that the index does not name yet. */
struct oc_move {
    uint64_t version;
    uint32_t from_segment, from_offset, to_segment, to_offset;
    size_t key_at;
    uint32_t key_len;
    bool judged;
    uint8_t recency; /* when it was judged */
};

enum oc_drop_reason {
    OC_DROP_EVICTED,
    OC_DROP_EXPIRED,
    OC_DROP_FLOORED, /* below the floor (oc_objects_set_floor) */
    OC_DROP_UNREADABLE,
    OC_DROP_OUTDATED,      /* a lost write may have replaced it */
    OC_DROP_MAYBE_EXPIRED, /* before a crash, and the clock is behind */
    OC_DROP_REASONS
};

struct oc_drops; /* evictions that need a tombstone (reclaim_drop.c) */

/* What a walk over the victim does. An eviction begins with a forecast, and one of the others
 * follows. */
enum oc_victim_pass {
    OC_PASS_COUNT,    /* finds the tombstones in a segment that the start did not read */
    OC_PASS_FORECAST, /* counts what would stay, and changes nothing */
    OC_PASS_REQUEUE,  /* takes a read off each value; the segment stays */
    OC_PASS_EMPTY,    /* moves or drops each record; the segment goes */
};
enum oc_victim_source { OC_FROM_FOOTER, OC_FROM_SCAN };

enum oc_wait_for { OC_WAIT_NONE, OC_WAIT_DISK, OC_WAIT_INDEX };

/* What reclaim has done since a write was refused. */
struct oc_write_wait {
    enum oc_wait_for what;
    uint64_t passed_bytes; /* of requeued segments, as far as they had to be read */
    uint64_t copied_bytes, freed_bytes;
    uint64_t dropped_before; /* the number of dropped keys when the wait began */
};

struct oc_reclaim {
    pthread_mutex_t mu;
    /* -- under mu -- */
    struct oc_segment *victim; /* NULL: none */
    bool evicting;             /* by policy; else all that lives is kept */
    bool for_index;            /* it evicts only because the index is short of memory */
    bool background;           /* within the budget */
    bool begun, walked,
        going; /* stages: its end is known, all records seen, given up for unlinking */
    bool dead; /* something in it was superseded, or a tombstone was dropped */
    enum oc_victim_pass pass;
    enum oc_victim_source source;
    struct oc_evict_forecast forecast;
    struct oc_handle *handle; /* of the victim, during a walk */
    uint64_t noted;           /* the victim's counters include its records up to here */
    unsigned walks, failures;
    uint64_t at, end;     /* bytes of the victim */
    uint64_t other_base;  /* no other segment has a lower base */
    uint64_t twin_base;   /* of its entries above it another record may be on disk */
    uint64_t slice_bytes; /* read in this step */
    bool lost;            /* copies of the victim were given up: it must not go */
    uint8_t *buffer;      /* for walks */
    struct oc_move *moves;
    size_t move_count;
    uint8_t *keys; /* of the moves */
    size_t keys_len;
    struct oc_drops *drops;
    bool raced; /* in this step something could not go only because of a write under way */
    uint64_t last_gone;
    uint64_t gave_up_ns; /* when a victim was last given up */
    uint64_t epoch; /* counts segments and checkpoints that went: see oc_segment.uncompactable */
    /* Checkpoints name value files, whose entries outlive the segments with their commit records:
     * like a segment, one has a base. The lower one of the last and of the one being written. */
    uint64_t checkpoint_base, next_checkpoint_base;
    uint64_t checkpoint_first_id; /* it names no older segment */
    uint64_t held_at_bytes;       /* appended_bytes at the last oc_reclaim_hold_room */
    uint64_t write_failures, device_full_until_ns; /* see device_is_full */
    /* The last survey: the segments, and what oc_gain_choose needs of each. */
    struct oc_segment **surveyed;
    struct oc_gain_segment *gains;
    struct oc_gain_event *events;
    size_t survey_cap;
    bool unsettled;        /* moved segments of earlier processes may not be durable */
    uint64_t settle_at_ns; /* when that is tried again */
    /* Small and large values share one eviction order. A place in it is a version. */
    uint64_t queue_end;        /* the place of values that are kept now */
    struct oc_list kept_files; /* reclaim_files.c */
    uint64_t keep_debt;        /* reclaim_policy.c */
    struct oc_write_wait wait;
    uint64_t recent_from;    /* with LRU, greater versions count as read */
    struct oc_recent recent; /* under the log's append_mu */
    /* the budget of the background */
    uint64_t budget_ns;
    int64_t budget_bytes;
    pthread_mutex_t ghost_mu; /* a leaf */
    struct oc_ghost ghost;    /* under it */

    _Atomic bool wanted; /* a write was refused */
    /* Space is short and nothing could be done about it when so many bytes had been appended;
     * UINT64_MAX: something could. */
    _Atomic uint64_t stuck_at;
    _Atomic uint64_t cheap_bytes; /* oc_gain_cheap_bytes of the last survey */
    _Atomic uint64_t evicted, evicted_bytes, evicted_files, expired, segments, bytes;
    _Atomic uint64_t evicted_record_space, evicted_file_space; /* the disk bytes of `evicted` */
    _Atomic uint64_t compactions, moved_records, moved_bytes, walked_bytes, carried, refused;
    _Atomic uint64_t kept_records, kept_bytes, unreadable, floored;
};

int oc_reclaim_init(struct oc_objects *s);
void oc_reclaim_done(struct oc_objects *s);
/* Let everything moved so far be in closed, durable segments that the index names, and note where a
 * replay must start (from, moved_from); a checkpoint begins with it. BLOCKS. */
int oc_reclaim_checkpoint(struct oc_objects *s, struct oc_ckpt_header *ret, struct oc_error *err);
/* What was evicted without a trace is gone from the index and still on the disk, until the victim
 * is unlinked: bring that about. False: it does not come about, or the log is suspect; a checkpoint
 * must say so. With reclaim.mu. BLOCKS. */
bool oc_reclaim_end_eviction(struct oc_objects *s);
/* It was published, or was not. With reclaim.mu. */
void oc_reclaim_checkpoint_done(struct oc_objects *s, bool published, uint64_t first_id);
/* What a write is answered that found no space: OC_AGAIN or OC_E_EXHAUSTED. */
int oc_reclaim_refused(struct oc_objects *s);
int oc_reclaim_refused_chunk(struct oc_objects *s);

/* -- reclaim_room.c; no lock -- */
uint64_t oc_reclaim_disk_shortage(struct oc_objects *s); /* bytes missing from the headroom */
bool oc_reclaim_index_full(struct oc_objects *s);        /* puts are refused */
/* What the values would take after compaction, and the room for puts beside so many bytes. */
uint64_t oc_reclaim_compacted_bytes(struct oc_objects *s);
uint64_t oc_reclaim_room_beside(struct oc_objects *s, uint64_t bytes);
bool oc_reclaim_disk_short(struct oc_objects *s);
bool oc_reclaim_index_short(struct oc_objects *s);
bool oc_reclaim_short(struct oc_objects *s); /* of either */
/* The index has twice its headroom. */
bool oc_reclaim_index_has_room(struct oc_objects *s);

/* -- with reclaim.mu -- */
/* Finds something to do (reclaim_choose.c). True: a victim was chosen, or something else brought
 * space nearer. BLOCKS. */
bool oc_reclaim_choose(struct oc_objects *s);
/* Makes the segment the victim. */
void oc_reclaim_begin(struct oc_objects *s, struct oc_segment *seg, bool evicting, bool background);
/* Whether background compaction may read more now. */
bool oc_reclaim_in_budget(struct oc_objects *s);
/* Updates the room that puts leave to the next checkpoint. */
void oc_reclaim_hold_room(struct oc_objects *s);
/* Sizes the reserve for moves, given the most that one segment has to copy. */
void oc_reclaim_size_reserve(struct oc_objects *s, uint64_t copy_bytes);
/* The lower base of the last checkpoint and of the one being written; UINT64_MAX without both. */
uint64_t oc_reclaim_checkpoint_base(const struct oc_objects *s);
/* Sync what was moved and let the index name it. OC_E_ABORTED: that cannot be, and the copies were
 * given up. */
int oc_reclaim_settle(struct oc_objects *s);
/* Settle, and close the segments that copies go to: what was reserved and not used comes back, and
 * they can be reclaimed. False: none was open, or it failed. BLOCKS. */
bool oc_reclaim_close_streams(struct oc_objects *s);
/* The lowest base of all segments but that one, and of the checkpoint. */
uint64_t oc_reclaim_other_base(struct oc_objects *s, const struct oc_segment *but);
/* Walk a slice of the victim (reclaim_walk.c). 0, or what failed. */
int oc_reclaim_walk(struct oc_objects *s);
/* Entries that still name the victim and whose records could not be read (reclaim_walk.c). */
int oc_reclaim_sweep(struct oc_objects *s);
/* Is the entry's version one that no write under way can be older than? */
bool oc_reclaim_may_drop(struct oc_objects *s, const struct oc_entry *e);

/* ---- value files (reclaim_files.c); with reclaim.mu ---- */
enum { OC_FILES_YOUNG = 1, OC_FILES_KEPT = 2 };
enum oc_files_result {
    OC_FILES_PROGRESS,
    OC_FILES_NONE,    /* no file is due, or none can go */
    OC_FILES_BLOCKED, /* the next one cannot be evicted yet, nor can any after it */
};
/* Judges some files of these queues whose place is at most `until`, up to `most_bytes`. */
enum oc_files_result oc_reclaim_files(struct oc_objects *s, unsigned queues, uint64_t until,
                                      uint64_t most_bytes, size_t most_files);
void oc_reclaim_files_done(struct oc_objects *s);

/* ---- verdicts (reclaim_policy.c); with reclaim.mu unless stated ---- */
/* Decides whether a value of `bytes` on disk is kept, and counts that against the limits. */
struct oc_evict_verdict oc_reclaim_judge(struct oc_objects *s, enum oc_evict_queue queue,
                                         const struct oc_entry *e, uint64_t bytes);
/* The same decision, without any effect. */
bool oc_reclaim_would_keep(struct oc_objects *s, enum oc_evict_queue queue,
                           const struct oc_entry *e);
/* Ages a value whose segment is requeued, and counts it against the limits. */
void oc_reclaim_keep_in_place(struct oc_objects *s, enum oc_evict_queue queue, struct oc_span key,
                              const struct oc_entry *e);
void oc_reclaim_set_recency(struct oc_objects *s, struct oc_span key, uint64_t version,
                            uint8_t recency);
/* For a checkpoint's copy of an entry. A start puts a requeued segment back in its old place, so
 * its values get back the read that they paid. Needs no lock. */
void oc_reclaim_save_place(struct oc_objects *s, struct oc_entry *e);
/* Between victims: ends the wait after a net gain of what was short, and begins one if a write was
 * `refused`. */
void oc_reclaim_update_wait(struct oc_objects *s, bool refused);
/* A write has waited for as much copying or requeueing as it should. */
bool oc_reclaim_overdue(const struct oc_objects *s);
/* How many bytes of dropped value files share one sync. Needs no lock. */
uint64_t oc_reclaim_batch_bytes(struct oc_objects *s);
static inline enum oc_evict_queue oc_reclaim_queue_of(const struct oc_segment *seg) {
    return seg->kept || atomic_load(&seg->requeued) ? OC_EVICT_KEPT : OC_EVICT_YOUNG;
}
/* Updates queue_end and recent_from. */
void oc_reclaim_look_at_writes(struct oc_objects *s);
/* The disk limit, or the live bytes if something else, such as memory, allows much less. */
uint64_t oc_reclaim_capacity(struct oc_objects *s);
/* With append_mu, for values of `bytes` with versions above `version`. */
void oc_reclaim_note_write(struct oc_objects *s, uint64_t version, uint64_t bytes);
/* The flags for an entry that is not in the queue of kept files, because it was just written or
 * loaded. For a file, reads replace OC_RECENCY_KEPT so that it is kept again. Needs no lock. */
uint8_t oc_reclaim_unqueued(const struct oc_objects *s, uint8_t flags);
/* With the shard's mutex, before `e` is applied: the same for what it inherits from the old entry.
 */
void oc_reclaim_inherit(const struct oc_objects *s, const struct oc_shard *shard,
                        struct oc_span key, struct oc_entry *e);

/* ---- evictions with a tombstone (reclaim_drop.c) ---- */
/* They need it when an older record may be on disk. OC_AGAIN: there are as many as go in one batch;
 * OC_E_EXHAUSTED. */
int oc_drops_add(struct oc_objects *s, struct oc_drops **drops, struct oc_span key,
                 const struct oc_entry *e, enum oc_drop_reason reason);
size_t oc_drops_count(const struct oc_drops *d);
/* Write them, those whose entries are still the same, and forget the list. How many were written;
 * the others are as they were. *ret_raced (or NULL) becomes true when one stays for a write of its
 * key, which is under way or was just published. BLOCKS under -sync
 * always. */
size_t oc_drops_run(struct oc_objects *s, struct oc_drops **drops, bool *ret_raced);
/* For the sweep, whose tombstones free nothing by themselves. Records whose tombstones would need
 * the reserve leave the list and are marked LOST, so that they count as garbage. */
void oc_drops_spare_reserve(struct oc_objects *s, struct oc_drops *d);
void oc_drops_free(struct oc_drops *d);
/* An entry of the index went that way. */
void oc_reclaim_count(struct oc_objects *s, enum oc_drop_reason reason, struct oc_span key,
                      const struct oc_entry *e);
/* The shard's mutex held: may the entry go without a tombstone, as far as `other_base` tells? */
bool oc_reclaim_hides(struct oc_objects *s, const struct oc_entry *e, uint64_t other_base);

#endif
