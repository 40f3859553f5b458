/* The object store's index: an ordered map from key bytes to where the newest record is. One
 * instance per shard; not thread-safe (the store holds the shard's lock). Order is bytewise.
 *
 * A B+-tree whose nodes hold the first 8 bytes of each key behind the node's common prefix, so that
 * a search touches a key only to confirm it. Items (header and key) live in slabs addressed by
 * 32-bit handles. Target: at most key length + 64 bytes a key with 64-byte keys, at any insertion
 * order. */
#ifndef OC_CORE_INDEX_INDEX_H
#define OC_CORE_INDEX_INDEX_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/span.h"

#define OC_INDEX_KEY_MAX 65535u /* bytes */

enum oc_entry_flags {
    OC_ENTRY_TOMBSTONE = 1, /* deleted; kept until no older write can still arrive */
    OC_ENTRY_FILE =
        2, /* the value is in a file of its own: segment/offset name the commit record */
    OC_ENTRY_LOST = 4,  /* the record proved unreadable: reads miss, the version still counts */
    OC_ENTRY_OLDER = 8, /* an older record of the key may be on disk that no tombstone hides */
    /* Recency, for eviction (core/evict/policy.h), shifted left by OC_ENTRY_RECENCY_SHIFT. */
    OC_ENTRY_RECENCY = 0x70,
};
#define OC_ENTRY_RECENCY_SHIFT 4u
#define OC_ENTRY_READS         0x30u /* of the recency: reads, saturating at 3 */
#define OC_ENTRY_READ          0x10u /* one read */

/* What the index knows of a key. A value type: copied in and out. */
struct oc_entry {
    uint64_t version;       /* hybrid logical clock, see core/seglog/format.h */
    uint64_t stamp;         /* 0: the version */
    uint64_t value_len;     /* bytes; < 2^47 */
    uint32_t segment;       /* id of the segment with the record */
    uint32_t offset;        /* of the record, in units of 8 bytes */
    uint32_t expires_at_s;  /* unix seconds; 0 = never */
    uint16_t expiry_detail; /* core/seglog/expiry.h */
    uint8_t flags;          /* enum oc_entry_flags */
    uint8_t marker;         /* 0: none; see core/seglog/format.h */
    uint8_t type_len;       /* of value_len, the bytes of the content type; 0 for a marker */
};

static inline uint64_t oc_entry_stamp(const struct oc_entry *e) {
    return e->stamp != 0 ? e->stamp : e->version;
}

struct oc_index;

struct oc_index *oc_index_new(void); /* NULL when out of memory */
void oc_index_free(struct oc_index *ix);

/* Insert or replace if e->version is greater than the version there (a tombstone counts as there).
 * Returns 1 when applied, 0 when what was there is newer or equal, negative OC_E_…: EXHAUSTED when
 * out of memory (the index is as before), INVALID for a key or value length out of bounds. With
 * `old` non-NULL: *old_present says whether a key was there and *old gets its entry.
 *
 * OC_ENTRY_OLDER is kept by the rule, in whatever order versions arrive: an entry that replaces one
 * that is no tombstone gets it, and one that turns an older live entry away. A replacement takes
 * over the recency (unless it has one of its own). Of two copies of one record (equal versions) the
 * readable one wins, then the one in the segment with the greater id; that counts as applied. */
int oc_index_apply(struct oc_index *ix, struct oc_span key, const struct oc_entry *e,
                   struct oc_entry *old, bool *old_present);
/* Segment ids wrap. From now on `first` counts as the smallest one; at first that is 0. */
void oc_index_order_segments(struct oc_index *ix, uint32_t first);
/* True and *ret when the key is there (tombstones included). */
bool oc_index_find(const struct oc_index *ix, struct oc_span key, struct oc_entry *ret);
/* The same, and counts a read in the entry's recency unless it is a tombstone, a marker or
 * unreadable; *ret is the entry as it was before. */
bool oc_index_find_read(struct oc_index *ix, struct oc_span key, struct oc_entry *ret);
/* Counts reads that something in front of the index has answered, by the same rule. */
void oc_index_add_reads(struct oc_index *ix, struct oc_span key, unsigned reads);
/* For several lookups one behind the other: this for each key, then the next for each, then the
 * lookups: the waits for leaves, and then those for items, overlap. For a key that is there the way
 * down is mostly gone once for all three. No entry changes, and anything may happen to the index in
 * between. */
void oc_index_prefetch(struct oc_index *ix, struct oc_span key);
void oc_index_prefetch_items(const struct oc_index *ix, struct oc_span key);
/* Change the entry in place if its version still equals `version`; false otherwise. The new entry
 * must carry the same version. For marking LOST and for relocation. */
bool oc_index_update(struct oc_index *ix, struct oc_span key, uint64_t version,
                     const struct oc_entry *e);
/* Remove if the version equals `version`; true when removed. */
bool oc_index_remove(struct oc_index *ix, struct oc_span key, uint64_t version);

/* Walk in order from the first key >= `from` (or > `from` with `exclusive`). `each` returns
 * non-zero to stop; it must not change the index. The key span is valid during the call only. */
void oc_index_walk(const struct oc_index *ix, struct oc_span from, bool exclusive,
                   int (*each)(void *arg, struct oc_span key, const struct oc_entry *e), void *arg);

/* An incremental walk that survives changes in between: visits up to `budget` entries behind the
 * cursor in key order, so that a caller can let the shard's lock go between slices. What is there
 * throughout is visited exactly once; what is inserted or removed meanwhile may or may not be.
 *
 * The cursor holds a copy of the last key visited and is 64 KiB, of which only the bytes of that
 * key are touched; all zero is a cursor before the first key. It owns nothing. */
struct oc_index_cursor {
    bool started;
    bool done; /* the last slice reached the end; set by oc_index_sweep */
    /* Set it if nearly every entry will go, and call oc_index_compact afterwards. Otherwise
     * removals move the remaining entries together. */
    bool defers_compaction;
    uint16_t key_len;
    uint8_t key[OC_INDEX_KEY_MAX];
};
enum oc_sweep_verdict {
    OC_SWEEP_NEXT = 0,
    OC_SWEEP_STOP = 1,   /* end the slice behind this entry */
    OC_SWEEP_REMOVE = 2, /* remove this entry and go on */
};
/* Back to before the first key. */
void oc_index_cursor_reset(struct oc_index_cursor *c);
/* To before the first key >= `from`, which has at most OC_INDEX_KEY_MAX bytes. */
void oc_index_cursor_seek(struct oc_index_cursor *c, struct oc_span from);
/* Returns the number of entries visited, at most `budget`; c->done is set when no key is left.
 * `each` returns enum oc_sweep_verdict and must not change the index itself. */
size_t oc_index_sweep(struct oc_index *ix, struct oc_index_cursor *c, size_t budget,
                      int (*each)(void *arg, struct oc_span key, const struct oc_entry *e),
                      void *arg);

/* Moves as many entries out of sparse memory as `budget` removals would. False: none is left. */
bool oc_index_compact(struct oc_index *ix, size_t budget);

/* Bulk load: keys in strictly ascending order into an empty index, several times faster than apply
 * and with full nodes. Falls back to apply for a key out of order. */
struct oc_index_loader;
struct oc_index_loader *oc_index_loader_new(struct oc_index *ix); /* NULL when out of memory */
/* 0, or negative: the loader stays usable and the index holds what was added before. */
int oc_index_loader_add(struct oc_index_loader *l, struct oc_span key, const struct oc_entry *e);
int oc_index_loader_done(struct oc_index_loader *l); /* frees the loader */

struct oc_index_stats {
    uint64_t keys; /* tombstones and markers included */
    uint64_t tombstones, markers;
    uint64_t with_expiry; /* entries with expires_at_s != 0 */
    uint64_t value_bytes; /* sum of value_len of entries that are not tombstones */
    uint64_t key_bytes;
    uint64_t memory_bytes; /* slabs and nodes, as allocated */
};
void oc_index_stats(const struct oc_index *ix, struct oc_index_stats *ret);

/* Debug: verifies every structural invariant; OC_CHECK-fails on a fault. */
void oc_index_validate(const struct oc_index *ix);

#endif
