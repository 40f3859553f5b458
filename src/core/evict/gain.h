/* What a store of segments should do next to get disk space back. One function compares the gain
 * and the cost of every action.
 *
 * The yield of an action is the bytes that it frees, divided by those plus the bytes that it
 * writes. Compacting a segment frees its dead records. Its tombstones are pinned, and must be
 * copied, while another segment or the checkpoint has a lower base. A release rewrites everything
 * below some base, lowest first, to free them; its yield is that of the whole series. */
#ifndef OC_CORE_EVICT_GAIN_H
#define OC_CORE_EVICT_GAIN_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A full cache evicts values rather than copy for a lower yield. */
#define OC_GAIN_FULL_YIELD 0.3
/* Values are protected while they and two checkpoints take at most this share of a limit of at
 * least so many bytes or segments. All garbage then goes first. The manual promises 70 %, which
 * leaves a margin for rounding and for one batch of evictions. */
#define OC_GAIN_PROTECTED_SHARE    0.75
#define OC_GAIN_PROTECTED_BYTES    (UINT64_C(128) << 20)
#define OC_GAIN_PROTECTED_SEGMENTS 64u

enum oc_gain_state {
    OC_GAIN_READY,
    OC_GAIN_UNSYNCED, /* it can go after a sync */
    OC_GAIN_OPEN,     /* it can go after it was closed */
    OC_GAIN_BUSY,     /* another thread is about to finish with it */
    OC_GAIN_BLOCKED,
};

struct oc_gain_segment {
    enum oc_gain_state state;
    uint64_t base, newest_tombstone; /* versions */
    uint64_t record_bytes;           /* includes the next three */
    uint64_t value_bytes;            /* of live values */
    uint64_t commit_bytes;           /* of the records that commit live value files */
    uint64_t tombstone_bytes;
};

enum oc_gain_pressure {
    OC_GAIN_ROOM,
    OC_GAIN_LOW,   /* the headroom is in use */
    OC_GAIN_FULL,  /* a put finds no room */
    OC_GAIN_STUCK, /* likewise, and nothing can be evicted */
};

struct oc_gain_event { /* internal */
    uint64_t version;
    double profit;
    bool releases;
};
#define OC_GAIN_EVENTS(segments) (2 * (segments) + 1)

struct oc_gain_store {
    const struct oc_gain_segment *segments; /* oldest first */
    size_t count;
    struct oc_gain_event *scratch; /* OC_GAIN_EVENTS(count) of them */
    enum oc_gain_pressure pressure;
    bool overdue;            /* a put has waited for much copying already */
    double background_yield; /* the least while there is room; 0: no such work now */
    uint64_t limit_bytes, segment_bytes;
    uint64_t live_bytes;      /* records and value files that the index names */
    uint64_t expired_bytes;   /* at most so many of those have expired */
    uint64_t dead_file_bytes; /* value files that can be removed after a sync */
    uint64_t copy_room_bytes;
    struct {
        uint64_t base; /* UINT64_MAX: there is none */
        uint64_t bytes, next_bytes;
        uint64_t dead_bytes; /* of the next one, for entries without a value */
        bool renewable;      /* the next one is being written, or can be */
    } checkpoint;
};

enum oc_gain_action {
    OC_GAIN_NOTHING,
    OC_GAIN_WAIT,    /* for the next checkpoint, or for more pressure */
    OC_GAIN_REMOVE,  /* a segment with almost nothing to copy */
    OC_GAIN_COMPACT, /* a segment, which may have to be made ready first */
    OC_GAIN_REMOVE_FILES,
    OC_GAIN_EXPIRE,
    OC_GAIN_REMOVE_CHECKPOINT,
    OC_GAIN_EVICT,
};

struct oc_gain_choice {
    enum oc_gain_action action;
    size_t segment;        /* its index, for REMOVE and COMPACT */
    bool renew_checkpoint; /* beside the action */
};

/* The garbage that even a full store compacts before it evicts; rather too little. */
uint64_t oc_gain_cheap_bytes(const struct oc_gain_store *store);

/* Takes O(count), or O(count log count) if many tombstones are pinned. */
struct oc_gain_choice oc_gain_choose(const struct oc_gain_store *store);

#endif
