/* The SSD half of the block store: which blocks have a copy on SSD, which are written next, and
 * which copies go. Each directory is a volume: a queue of append-only segments, of which the oldest
 * is evicted whole. A block that is read while its copy is about to go is written again.
 *
 * A block has one insertion sequence for as long as it is in the pool, on SSD or both, so moving
 * between the two makes no inventory record. */
#ifndef OC_CORE_BLOCK_SSD_H
#define OC_CORE_BLOCK_SSD_H

#include "base/list.h"
#include "core/block/key.h"

/* With an SSD tier, blocks start and end at multiples of this, in the pool and in the files. */
#define OC_KV_PAGE_BYTES   4096u
#define OC_KV_BATCH_BLOCKS 256u
#define OC_KV_RETIRED_MAX  16u
/* What one write adds to a segment's index. */
#define OC_KV_FRAME_BYTES_MAX (160u << 10)

struct oc_kv_block;
struct oc_kv_namespace;
struct oc_kv_store;

enum oc_kv_write_policy { OC_KV_WRITE_ALL, OC_KV_WRITE_REUSED, OC_KV_WRITE_NONE };
/* Why a block left the write queue unwritten. */
enum oc_kv_skip { OC_KV_SKIP_EVICTED, OC_KV_SKIP_TOO_LARGE, OC_KV_SKIP_UNAVAILABLE, OC_KV_SKIPS };

struct oc_kv_volume {
    struct oc_list segments; /* in the order of eviction */
    struct oc_kv_segment *open;
    uint64_t capacity, used; /* bytes of both files of each segment */
    uint64_t written;        /* all bytes that were ever added to `used` */
    uint64_t next_id;
    bool stalled; /* set by the driver: its blocks count as absent */
};

struct oc_kv_segment {
    struct oc_list link, volume_link;
    struct oc_kv_volume *volume;
    struct oc_kv_entry *entries; /* newest first; removed ones stay until the segment goes */
    uint64_t id, data_bytes, index_bytes;
    uint64_t position; /* the volume's `written` when it began */
    size_t live;       /* entries */
};

/* A block's copy on SSD. */
struct oc_kv_entry {
    struct oc_kv_entry *chain, *next; /* in the hash bucket, and in the segment */
    struct oc_kv_namespace *ns;       /* NULL: removed */
    struct oc_kv_segment *segment;
    uint64_t sequence, checksum;
    uint32_t code; /* of the key */
    uint32_t page; /* in the segment's data file */
    bool reading;  /* set by the driver */
    uint8_t hash_len;
    uint8_t hash[];
};

struct oc_kv_ssd_index {
    enum oc_kv_write_policy policy;
    struct oc_kv_entry **buckets;
    size_t bucket_count, count;
    bool withheld;     /* set by the driver: no entry may be read yet */
    size_t namespaces; /* that have an entry */
    struct oc_list segments;
    struct oc_list *unswept; /* from this segment on, entries may be of dropped namespaces */
    /* Sealed blocks that wait to be written, oldest first. They can be evicted meanwhile. */
    struct oc_list queue;
    uint64_t queued;
    /* There may be something to plan. It must not call the store. */
    void (*on_work)(void *arg);
    void *on_work_arg;
    uint64_t bytes, evictions, skips[OC_KV_SKIPS];
};

/* Turns the tier on. The store must be empty. */
int oc_kv_ssd_index_enable(struct oc_kv_store *s, enum oc_kv_write_policy policy);
void oc_kv_volume_init(struct oc_kv_volume *v, uint64_t capacity_bytes);
/* Forgets its segments. */
void oc_kv_volume_done(struct oc_kv_store *s, struct oc_kv_volume *v);

/* Adds a segment that was found at start; oldest first. It skips blocks of dropped epochs, and
 * those from the first damaged frame of `index` on. OC_E_DATA_LOSS if there was such a frame. */
int oc_kv_volume_recover(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t id,
                         uint64_t data_bytes, uint64_t index_bytes, struct oc_span index);
/* Emits a record for each recovered block, once the store has its `on_record`. */
void oc_kv_ssd_announce(struct oc_kv_store *s);

struct oc_kv_entry *oc_kv_entry_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash);
void oc_kv_entry_remove(struct oc_kv_store *s, struct oc_kv_entry *e);
/* Removes the entries of dropped namespaces from one segment. Returns whether more are due. */
bool oc_kv_ssd_sweep(struct oc_kv_store *s);

/* One step of a volume: delete the retired segments, then append the blocks to one segment. */
struct oc_kv_write {
    uint64_t retired[OC_KV_RETIRED_MAX];
    size_t retired_count;
    struct oc_kv_segment *segment; /* NULL if there is no block */
    uint64_t segment_id, data_offset, index_offset, data_bytes, index_bytes;
    struct oc_kv_block *blocks[OC_KV_BATCH_BLOCKS]; /* of one namespace; referenced */
    size_t count;
    uint64_t block_bytes, sources[OC_KV_BATCH_BLOCKS]; /* the size and pool offsets of the blocks */
    uint8_t frame[OC_KV_FRAME_BYTES_MAX];              /* `index_bytes` of it */
};

/* Plans the next step, with at most `max_bytes` or else one block; 0 takes none. With `shrink` it
 * retires a segment even if the volume is within its capacity. False if there is nothing to do. The
 * previous step must have been committed. */
bool oc_kv_write_plan(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t max_bytes,
                      bool shrink, struct oc_kv_write *ret);
/* Blocks that were not written return to the queue, and their segment takes no more. */
void oc_kv_write_commit(struct oc_kv_store *s, struct oc_kv_write *w, bool written);
/* Empties the queue, because no volume can take it. */
void oc_kv_write_skip_all(struct oc_kv_store *s);

/* ---- for core/block only ---- */

struct oc_kv_segment *oc_kv_segment_new(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t id);
void oc_kv_segment_grow(struct oc_kv_segment *g, uint64_t data_bytes, uint64_t index_bytes);
void oc_kv_segment_free(struct oc_kv_store *s, struct oc_kv_segment *g);
/* Replaces any entry of that name. NULL without memory. */
struct oc_kv_entry *oc_kv_entry_add(struct oc_kv_store *s, struct oc_kv_segment *g,
                                    struct oc_kv_namespace *ns, struct oc_span hash,
                                    uint64_t offset, uint64_t checksum);
/* The entry after `e` in a scan, or with NULL the first. It may be a removed one. */
struct oc_kv_entry *oc_kv_entry_after(const struct oc_kv_store *s, const struct oc_kv_entry *e);
/* Queues a sealed block unless it has a copy that will last. */
void oc_kv_write_offer(struct oc_kv_store *s, struct oc_kv_block *b);
/* Takes a block out of the queue, if it is there. Returns whether it was. */
bool oc_kv_write_withdraw(struct oc_kv_store *s, struct oc_kv_block *b);

#endif
