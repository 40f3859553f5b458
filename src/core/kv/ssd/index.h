/* The SSD tier's decisions: where the store's entries lie, which blocks are written next, and when
 * entries go. A block is written only after its parent. Each directory is a volume of append-only
 * segments. A segment is deleted when it has no entry left; if few are left, they are first moved
 * to another. */
#ifndef OC_CORE_KV_SSD_INDEX_H
#define OC_CORE_KV_SSD_INDEX_H

#include "base/mem.h"
#include "core/kv/block/expiry.h"

#define OC_KV_BATCH_BLOCKS 256u
#define OC_KV_RETIRED_MAX  16u
/* What one write adds to a segment's index. */
#define OC_KV_FRAME_BYTES_MAX (160u << 10)
/* A start reads no more of a segment's index. */
#define OC_KV_INDEX_BYTES_MAX (UINT64_C(64) << 20)
#define OC_KV_FILL_STEPS      8u

enum oc_kv_write_policy { OC_KV_WRITE_ALL, OC_KV_WRITE_REUSED, OC_KV_WRITE_NONE };
/* Why a block left the write queue unwritten. */
enum oc_kv_skip {
    OC_KV_SKIP_EVICTED,
    OC_KV_SKIP_TOO_LARGE, /* the block, or its chain */
    OC_KV_SKIP_UNAVAILABLE,
    OC_KV_SKIP_UNREACHABLE,
    OC_KV_SKIPS
};

struct oc_kv_volume {
    struct oc_list link;
    /* Its segments, by the eighths of their data that are live, rounded up. */
    struct oc_list fills[OC_KV_FILL_STEPS + 1];
    /* For new blocks, and for moved ones, which tend to last longer. */
    struct oc_kv_segment *open[2];
    uint64_t capacity, used; /* bytes of both files of each segment; the driver sets `capacity` */
    uint64_t data_bytes, live_bytes; /* of the data files, and of the entries */
    uint64_t ceiling;                /* after the disk was full: `used` must fall below this */
    struct oc_list cleanings;        /* the segments that are due for one; see clean.h */
    uint64_t cleaning_count;
    uint64_t next_id;
    uint64_t burst_bytes; /* set by the driver: a step may take this much more of new blocks */
    bool busy;            /* between a plan with blocks and its commit */
    bool stalled;         /* set by the driver: its blocks count as absent */
    bool paused;          /* set by the driver: it takes no writes */
};

struct oc_kv_segment {
    struct oc_kv_entry_group group;
    struct oc_list link, volume_link, cleaning_link;
    struct oc_kv_volume *volume;
    uint64_t id, data_bytes, index_bytes, live_bytes;
    uint64_t position; /* the volume's `used` when it began */
    unsigned fill;
    uint64_t rows;           /* the blocks that have been appended to it */
    bool has_remains;        /* of blocks that have left, which no cleaning has erased */
    uint32_t remains_used_s; /* the lowest time of those */
};

static inline struct oc_kv_segment *oc_kv_entry_segment(const struct oc_kv_entry *e) {
    return OC_CONTAINER(e->group, struct oc_kv_segment, group);
}

/* A block that a recovered one continues, and that the recovery had not met by then. */
struct oc_kv_absent_parent {
    struct oc_kv_digest ns;
    uint8_t misses; /* in the catalog */
    uint8_t hash_len, hash[];
};

struct oc_kv_ssd_index {
    enum oc_kv_write_policy policy;
    struct oc_kv_store *store;
    struct oc_kv_listener saved, hit, removal, save_ended, entry_leaving, namespace, epochs;
    uint32_t reviewed_s, recorded_s; /* see oc_kv_cleanings_review */
    bool is_announced;               /* the start's recovery has ended */
    bool sweep_due;                  /* entries may be of dropped namespaces */
    struct oc_kv_scan sweep;
    struct oc_list volumes, segments;
    /* One after another. The end of the recovery frees them, unless somebody has taken them. */
    struct oc_buf absent_parents;
    /* Sealed blocks that wait to be written, oldest first. They can be evicted meanwhile. */
    struct oc_list queue;
    uint64_t queued;
    /* From a queued block to its first unwritten ancestor, by codes. It may take several plans. */
    struct oc_kv_climb {
        uint64_t at, anchor, steps;
    } climb;
    /* There may be something to plan. It must not call the store. */
    void (*on_work)(void *arg);
    void *on_work_arg;
    uint64_t moved_bytes, skips[OC_KV_SKIPS];
};

/* Until it is enabled, it has no entries and takes no blocks. */
void oc_kv_ssd_index_init(struct oc_kv_ssd_index *x, struct oc_kv_store *store);
/* The store must be empty. The index must then stay in its place until the store is freed. */
void oc_kv_ssd_index_enable(struct oc_kv_ssd_index *x, enum oc_kv_write_policy policy);
void oc_kv_volume_init(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t capacity_bytes);
/* Forgets its segments. */
void oc_kv_volume_done(struct oc_kv_ssd_index *x, struct oc_kv_volume *v);

/* Adds a segment that was found; oldest first. It skips blocks of dropped epochs, and those from
 * the first damaged frame of `index` on. OC_E_DATA_LOSS if there was such a frame. After the start,
 * it also skips blocks that have another copy, unless that is an equal one in the pool. A block
 * that `times` lacks ages from now. */
int oc_kv_volume_recover(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t id,
                         uint64_t data_bytes, uint64_t index_bytes, struct oc_span index,
                         struct oc_span times);
/* Ends the recovery and emits a record for each block, once the store has its listeners. */
void oc_kv_ssd_announce(struct oc_kv_ssd_index *x);

/* The bytes of entries that the volumes which take writes can keep, however they are spread. */
uint64_t oc_kv_ssd_usable_bytes(const struct oc_kv_ssd_index *x);
/* Removes a limited number of entries of dropped namespaces. Returns whether more are due. */
bool oc_kv_ssd_sweep(struct oc_kv_ssd_index *x);

/* One step of a volume: delete the retired segments, then append blocks of one namespace to one
 * segment. They come from the pool, or for a move from another segment of the volume. */
struct oc_kv_write {
    uint64_t retired[OC_KV_RETIRED_MAX];
    size_t retired_count;
    struct oc_kv_segment *segment; /* NULL if there is no block */
    uint64_t segment_id, data_offset, index_offset, data_bytes, index_bytes;
    size_t count;
    uint64_t block_bytes, sources[OC_KV_BATCH_BLOCKS]; /* the size and pool offsets of the blocks */
    uint64_t payload_bytes; /* of each; the driver zeroes the rest of `block_bytes` */
    struct oc_kv_block *blocks[OC_KV_BATCH_BLOCKS];  /* referenced */
    struct oc_kv_entry *entries[OC_KV_BATCH_BLOCKS]; /* of a move, valid only during the plan */
    /* A move has no `blocks`. The driver reads each into a buffer, at its place in `sources`. */
    struct oc_kv_segment *from;
    uint64_t from_id;
    struct oc_kv_move {
        uint64_t code, offset;
        bool unreadable; /* set by the driver */
    } moves[OC_KV_BATCH_BLOCKS];
    /* With a maximum age, these are appended to the segment's times. */
    bool has_times;
    uint64_t first_row;
    uint8_t times[OC_KV_BATCH_BLOCKS][sizeof(uint32_t)];
    uint8_t frame[OC_KV_FRAME_BYTES_MAX]; /* `index_bytes` of it */
};

/* A fast disk that nobody reads takes a backlog in bursts: batches that are this many times as
 * large and as deep. */
#define OC_KV_BURST_FACTOR 4u
struct oc_kv_write_pace {
    size_t directories;
    uint64_t pool_bytes, batch_bytes; /* as configured */
    uint64_t since_read_ns;
    uint64_t last_bytes, last_ns; /* of the step that has just ended; no bytes after a pause */
};
bool oc_kv_write_may_burst(const struct oc_kv_write_pace *pace);

/* Plans the next step, with at most `max_bytes` or else one block; 0 takes none. False if there is
 * nothing to do; it calls `on_work` if it has more to plan. The previous step must have been
 * committed. */
bool oc_kv_write_plan(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t max_bytes,
                      struct oc_kv_write *ret);
/* Blocks that were not written return to the queue, and their segment takes no more. */
void oc_kv_write_commit(struct oc_kv_ssd_index *x, struct oc_kv_write *w, bool written);
/* The disk is full: the next steps delete a segment that is in use, and move nothing. False if
 * there is none. */
bool oc_kv_volume_shrink(struct oc_kv_volume *v);
/* Empties the queue, because no volume can take it. It calls `on_work` if some is left. */
void oc_kv_write_skip_all(struct oc_kv_ssd_index *x);

/* ---- for core/kv/ssd only ---- */

void oc_kv_ssd_notify(const struct oc_kv_ssd_index *x); /* calls `on_work` */
uint64_t oc_kv_segment_limit(const struct oc_kv_volume *v);
struct oc_kv_segment *oc_kv_segment_new(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                                        uint64_t id);
void oc_kv_segment_grow(struct oc_kv_segment *g, uint64_t data_bytes, uint64_t index_bytes);
void oc_kv_segment_close(struct oc_kv_segment *g); /* it takes no more blocks */
void oc_kv_segment_free(struct oc_kv_ssd_index *x, struct oc_kv_segment *g);
/* Gives an entry its first place, or another. */
void oc_kv_segment_add(struct oc_kv_segment *g, struct oc_kv_entry *e, uint64_t offset);
/* It has remains that may not stay. */
void oc_kv_segment_condemn(struct oc_kv_ssd_index *x, struct oc_kv_segment *g);
/* Its times are to be written soon. */
void oc_kv_segment_enqueue(struct oc_kv_ssd_index *x, struct oc_kv_segment *g);
void oc_kv_segment_unqueue(struct oc_kv_segment *g); /* from the cleanings */
/* Makes the write queue follow the store's events. */
void oc_kv_write_listen(struct oc_kv_ssd_index *x);

enum oc_kv_space {
    OC_KV_SPACE_FREE,
    OC_KV_SPACE_LATER, /* or another volume takes the write */
    OC_KV_SPACE_MOVE,  /* once the entries of w->from have moved */
    OC_KV_SPACE_NEVER, /* the volumes hold only the chains that are being written */
};
/* Evicts entries and adds segments to w->retired, so that `bytes` fit the volume. */
enum oc_kv_space oc_kv_volume_reclaim(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                                      uint64_t bytes, struct oc_kv_write *w);
/* Whether a volume that takes writes is more than twice as large. */
bool oc_kv_volume_yields(const struct oc_kv_ssd_index *x, const struct oc_kv_volume *v);

#endif
