/* The shared memory between one engine connection and its manager: a ring of requests and a table
 * of result cells. The engine creates it, so connecting never waits for the manager.
 *
 * The manager trusts nothing in it. It keeps its own read position, copies each request out before
 * it looks at it, and never blocks on anything that the engine controls. */
#ifndef OC_KV_CHANNEL_CHANNEL_H
#define OC_KV_CHANNEL_CHANNEL_H

#include <assert.h>
#include <stdatomic.h>

#include "base/err.h"
#include "core/kv/block/key.h"

/* The engine's greeting names a range of versions, and the manager's answer the newest that both
 * speak. This build has one. Both ends ignore unknown feature bits, flags and fields. */
#define OC_KV_CHANNEL_VERSION  1u
#define OC_KV_CHANNEL_FEATURES OC_KV_REQUIRED_FEATURES
/* The bits of release 0.9.0. Each end refuses a peer that lacks one of them. */
#define OC_KV_REQUIRED_FEATURES UINT64_C(0xff)

#define OC_KV_CELLS         256u
#define OC_KV_RING_BYTES    (1u << 20)
#define OC_KV_REQUEST_MAX   (640u << 10)
#define OC_KV_REQUEST_ALIGN 64u
#define OC_KV_INSTANCE_MAX  128u
#define OC_KV_REQUEST_KEYS  16384u
#define OC_KV_REQUEST_PARTS 256u
#define OC_KV_COPY_KEYS     1024u /* in a SAVE or a RESTORE */
/* How long either end polls before it sleeps. */
#define OC_KV_SPIN_NS 50000u

enum oc_kv_op {
    OC_KV_OP_LOOKUP = 1,
    OC_KV_OP_QUERY,
    OC_KV_OP_SAVE, /* without pieces: only reports and holds the prefix that is already here */
    OC_KV_OP_RESTORE,
    /* These use no cell and get no result. */
    OC_KV_OP_RELEASE,
    OC_KV_OP_CLOSE_NAMESPACE,
    OC_KV_OP_UNREGISTER,
    /* As UNREGISTER, with a result once the manager has closed the memory. */
    OC_KV_OP_CLOSE_MEMORY = 16,
    OC_KV_OP_DROP, /* of a namespace, on every manager */
    /* Of a set. They have parts in place of a namespace id. A LEASE may add to an earlier one. */
    OC_KV_OP_FIND,
    OC_KV_OP_LEASE,
    /* Ends the query that has this cell and tag, with what has arrived. It gets no result itself.
     */
    OC_KV_OP_FINISH,
    /* These have the name of a retention. RETAIN is also a LEASE with OC_KV_PREFETCH. */
    OC_KV_OP_RETAIN,
    OC_KV_OP_END_RETENTION,
    /* These are sets with the name of a handoff, and report no keys. */
    OC_KV_OP_BEGIN_HANDOFF,
    OC_KV_OP_AWAIT_HANDOFF,
    OC_KV_OP_END_HANDOFF,
    /* A set that reports no keys. `beyond` of each part is `needed` of struct oc_kv_resume_part. */
    OC_KV_OP_RESUME_POINT,
    /* It reports the tokens that a prompt wanted and those that it got, and uses no cell. */
    OC_KV_OP_COUNT_PROMPT,
    /* A set of one part, which is looked for on this manager only. `id` is a memory with a struct
     * oc_kv_removals. From the first such request on, that receives the namespace's removals. */
    OC_KV_OP_FEED_FIND,
    /* It reports where a prompt's tokens came from, and uses no cell. */
    OC_KV_OP_COUNT_PREFILL,
    OC_KV_OP_LAST_DROP, /* Its result's `blocks` is the namespace's epoch. */
};

static inline bool oc_kv_op_is_handoff(unsigned op) {
    return op >= OC_KV_OP_BEGIN_HANDOFF && op <= OC_KV_OP_END_HANDOFF;
}

/* Request flag: the header has `drops`. */
#define OC_KV_HAS_DROPS 1u
/* Flags of a QUERY or a LEASE; see ORBITKV_LEASE_SLIDING and ORBITKV_LEASE_NO_WAIT. */
#define OC_KV_SLIDING 2u
#define OC_KV_NO_WAIT 4u
/* Flag of a SAVE: it names the parent of each key. */
#define OC_KV_HAS_PARENTS 8u
/* Flag of a LEASE: it ends with its request, and counts no hits or misses. */
#define OC_KV_PREFETCH 16u
/* Flag of a RETAIN: it has more keys of the one before it with the same lease id. */
#define OC_KV_CONTINUES 32u
/* Flag of a BEGIN_HANDOFF: see ORBITKV_HANDOFF_SAVING. */
#define OC_KV_SAVING 64u
/* Flag of a SAVE or RESTORE: see ORBITKV_DEVICE_NO_BATCH. */
#define OC_KV_NO_BATCH 128u
/* Flag of a sliding QUERY, or LEASE that no other will add to: see ORBITKV_LEASE_OVERLAP. */
#define OC_KV_OVERLAP 256u
/* Flag of a RETAIN: another one continues it. */
#define OC_KV_UNFINISHED 512u
/* Flag of a FIND: its result has forecasts. Flag of a LEASE: it has `min_kib_per_s`. */
#define OC_KV_FORECAST 1024u
/* Flag of a SAVE, in place of OC_KV_HAS_DROPS: `drops` is the drop mark of its request's lookup. */
#define OC_KV_STAMPED 2048u
/* Flag of a QUERY: its caller will not ask again for this request. */
#define OC_KV_WHOLE_REQUEST 4096u
/* Flag of a LEASE: see ORBITKV_LEASE_NEW_REQUEST. */
#define OC_KV_NEW_REQUEST 8192u
/* Flag of a RESTORE: see orbitkv_restore_unverified_start. */
#define OC_KV_UNVERIFIED 16384u
/* Result flag: a budget or the pool cut the prefix short. */
#define OC_KV_LIMITED 1u
/* Result flag: the cell has `forecasts`. */
#define OC_KV_HAS_FORECASTS 2u
/* Result flag: the cell's `checksums` are valid for the restored blocks. */
#define OC_KV_HAS_CHECKSUMS 4u

/* A request is this header, the pieces, a 32-bit block id for each hash if there are pieces, the
 * hashes' lengths, the hashes, the parts, perhaps the parents' lengths (0: none) and hashes, and
 * perhaps a name. Later versions may append to it. */
struct oc_kv_header {
    uint32_t bytes; /* of the whole request: a multiple of OC_KV_REQUEST_ALIGN */
    uint16_t op, flags;
    uint32_t cell, tag;
    uint32_t controls; /* how many control messages were sent before it */
    union {
        /* Of the namespace, or for UNREGISTER, CLOSE_MEMORY and FEED_FIND of the memory. */
        uint32_t id;
        /* How long a RETAIN or BEGIN_HANDOFF lasts. The limit of an AWAIT_HANDOFF, or of a LEASE
         * unless 0. */
        uint32_t time_ms;
        uint32_t wanted_tokens;   /* COUNT_PROMPT */
        uint32_t computed_tokens; /* COUNT_PREFILL */
    };
    union {
        uint64_t lease;         /* chosen by the engine; 0: none */
        uint64_t usable_tokens; /* COUNT_PROMPT */
        struct {
            uint32_t engine_tokens, loaded_tokens;
        } cached; /* COUNT_PREFILL */
        /* A RESTORE's place among a GPU's loads. */
        struct {
            uint32_t began_us;   /* of the whole operation, by the monotonic clock; it wraps */
            uint32_t later_keys; /* in its further requests */
        } load;
    };
    uint32_t key_count, hash_bytes;
    uint32_t piece_count;
    union {
        uint32_t first_slot;
        uint32_t min_kib_per_s; /* see orbitkv_lease_start_unless_slow */
    };
    uint32_t drops; /* the channel's, when the operation began */
    uint32_t part_count;
    uint32_t parent_bytes; /* of their hashes */
    uint32_t name_bytes;   /* of a retention */
};
static_assert(sizeof(struct oc_kv_header) == 64, "wire format");

struct oc_kv_wire_piece {
    uint32_t memory, reserved;
    uint64_t offset, bytes, stride;
};
static_assert(sizeof(struct oc_kv_wire_piece) == 32, "wire format");

#define OC_KV_PART_CHAIN    1u
#define OC_KV_PART_UNLINKED 2u
#define OC_KV_PART_TURN     4u

/* The next `key_count` keys of a set; see struct oc_kv_set_part. It is not aligned. */
struct __attribute__((packed)) oc_kv_wire_part {
    uint32_t id, flags, key_count, beyond;
};
static_assert(sizeof(struct oc_kv_wire_part) == 16, "wire format");

#define OC_KV_CELL_FORECASTS 14u

/* See struct orbitkv_forecast. An `end` of 0 ends a list that is not full. */
struct oc_kv_wire_forecast {
    uint32_t end, source, kib_per_s, wait_us;
};

struct oc_kv_cell {
    _Atomic uint32_t tag;      /* the request's, once the result is complete; a futex */
    _Atomic uint32_t sleeping; /* the engine waits on the futex */
    int32_t code;              /* enum oc_err */
    uint32_t flags;
    uint64_t blocks;
    union {
        char text[232]; /* if code is not 0 */
        struct oc_kv_wire_forecast forecasts[OC_KV_CELL_FORECASTS];
    };
};
static_assert(sizeof(struct oc_kv_cell) == 256, "wire format");

/* In `writers`: the engine has given up on this channel and may be reusing its buffers. */
#define OC_KV_REVOKED (1u << 31)

struct oc_kv_channel {
    _Alignas(128) _Atomic uint64_t head;   /* bytes written by the engine */
    _Atomic uint32_t engine_cpu;           /* see oc_kv_shares_cpu */
    _Alignas(128) _Atomic uint64_t tail;   /* bytes read by the manager */
    _Alignas(128) _Atomic uint32_t polled; /* 0: the manager must be woken by the eventfd */
    _Atomic uint32_t manager_cpu;
    _Alignas(128) _Atomic uint32_t pulse;   /* changes while the manager works on requests */
    _Alignas(128) _Atomic uint32_t writers; /* threads that are writing to the engine's memory */
    _Alignas(128) _Atomic uint32_t drops;   /* how often the manager has dropped namespaces */
    _Atomic uint32_t drop_mark;             /* oc_kv_epochs_mark */
    _Alignas(128) _Atomic uint32_t reading; /* restores that wait for the SSD or a peer */
    _Alignas(128) _Atomic uint32_t connections; /* of the tenant, with this one */
    _Alignas(4096) struct oc_kv_cell cells[OC_KV_CELLS];
    uint8_t ring[OC_KV_RING_BYTES];
};
static_assert(sizeof(struct oc_kv_channel) == 4096 + 65536 + OC_KV_RING_BYTES, "wire format");

/* For each cell, the part of its result that has an entry for each key. */
struct oc_kv_set_channel {
    struct oc_kv_channel channel;
    union {
        /* Of a set: an enum oc_kv_where for each key, four in a byte. */
        uint8_t sources[OC_KV_CELLS][OC_KV_REQUEST_KEYS / 4];
        uint32_t checksums[OC_KV_CELLS][OC_KV_COPY_KEYS];
    };
};
static_assert(OC_KV_REQUEST_KEYS / 4 == OC_KV_COPY_KEYS * sizeof(uint32_t), "cells do not overlap");

struct oc_kv_request {
    struct oc_kv_header header;
    const struct oc_kv_wire_piece *pieces;
    const uint32_t *block_ids;
    struct oc_kv_keys keys;
    const struct oc_kv_wire_part *parts;
    struct oc_kv_keys parents; /* one for each key, or none */
    struct oc_span name;
};

/* ---- the engine's end ---- */

/* Sets the header's sizes from `keys`, `parents`, `name` and its counts of pieces and parts. */
void oc_kv_request_measure(struct oc_kv_request *rq);
/* Writes a measured request at `head`, which must have room, and publishes it. Returns whether the
 * manager has to be woken. */
bool oc_kv_channel_write(struct oc_kv_channel *ch, uint64_t head, const struct oc_kv_request *rq);
/* Sleeps until the cell has this tag, for at most `timeout_ns`. It may return early. */
void oc_kv_cell_sleep(struct oc_kv_cell *cell, uint32_t tag, uint64_t timeout_ns);
/* Reads the result of a set whose cell is complete. */
void oc_kv_sources_read(const struct oc_kv_set_channel *ch, uint32_t cell, uint8_t *ret,
                        size_t count);

/* ---- the manager's end ---- */

/* Takes the request at *tail into `buffer` (OC_KV_REQUEST_MAX bytes, 8-byte aligned) and advances
 * *tail. OC_AGAIN if there is none. OC_E_INVALID if the ring or the request is malformed. */
int oc_kv_channel_read(struct oc_kv_channel *ch, uint64_t *tail, uint8_t *buffer,
                       struct oc_kv_request *ret);
/* The `controls` of the request at `tail`, which must exist. The engine can still change it. */
uint32_t oc_kv_channel_peek(struct oc_kv_channel *ch, uint64_t tail);
/* Call it before the cell is completed. */
void oc_kv_sources_write(struct oc_kv_set_channel *ch, size_t cell, const uint8_t *sources,
                         size_t count);
/* `text` may be NULL if `code` is 0. */
void oc_kv_cell_complete(struct oc_kv_cell *cell, uint32_t tag, int code, uint64_t blocks,
                         uint32_t flags, const char *text);

/* Records the caller's CPU in `mine`, and returns whether the other end last ran on the same one.
 * Spinning would then only keep the other end from running. */
bool oc_kv_shares_cpu(_Atomic uint32_t *mine, const _Atomic uint32_t *theirs);

static inline void oc_kv_cpu_relax(void) {
#if defined(__x86_64__)
    __builtin_ia32_pause();
#elif defined(__aarch64__)
    __asm__ volatile("yield");
#endif
}

#endif
