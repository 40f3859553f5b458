/* An operation of the client: one request, or for a copy a series of them ("parts"). Memory that
 * the manager cannot map goes through a staging buffer, several parts at a time, so that our copy
 * and the manager's overlap. Call these without the client's lock. */
#ifndef OC_KV_CLIENT_OP_H
#define OC_KV_CLIENT_OP_H

#include "kv/client/device.h"

#define OC_KV_PARTS 4u
/* Hashes in one request of a copy or a lookup. */
#define OC_KV_PART_KEYS OC_KV_COPY_KEYS

struct oc_kv_op_part {
    struct oc_kv_receipt answer;
    size_t first, count; /* blocks */
    uint64_t sent_ns;    /* of a GPU copy */
};

struct orbitkv_op {
    /* Set by the creator, which zeroes the rest. What they point to must outlive the operation. */
    enum oc_kv_op kind;
    struct orbitkv_namespace *ns;
    struct oc_kv_keys keys;
    struct orbitkv_layout layout; /* of a save or restore */
    const uint32_t *block_ids;
    struct oc_kv_keys parents;    /* of a save: one for each key, or none */
    uint16_t flags;               /* of its requests */
    uint32_t drop_mark;           /* of a save: its request's stamp, or 0 */
    uint32_t *checksums;          /* of a restore: NULL, or 0 for each key until its result */
    struct oc_kv_client_set *set; /* of a FIND or LEASE; only the client of `ns` is then used */

    /* The result. */
    bool ended, limited;
    size_t blocks;
    struct oc_error error;

    struct oc_kv_link *link;
    uint64_t lease;
    uint32_t began_us; /* see struct oc_kv_header */
    uint32_t drops;    /* the channel's, at the beginning */
    struct oc_kv_keys unsent;
    bool has_gap;   /* a part was cut short, so later ones do not add to `blocks` */
    bool stopped;   /* no more parts will be sent */
    bool finishing; /* the same, but the result of the last one counts */
    bool probing;   /* a save is asking which blocks the manager already has */
    struct oc_kv_op_part parts[OC_KV_PARTS];
    size_t sent, finished; /* parts */
    size_t depth, part_blocks;

    struct oc_kv_wire_piece *wire;  /* one for each piece of the layout */
    struct oc_kv_memory **memories; /* of each piece; NULL if the copy is staged or on a GPU */
    struct oc_kv_device_op *device; /* NULL: host memory */
    bool staged;
    struct oc_kv_memory *staging;
    uint64_t span_bytes; /* of all pieces of one block */
    bool gathered;       /* the next part is in the staging buffer */

    uint64_t heard_ns; /* when the manager last made progress; 0: we have not had to wait yet */
    uint64_t pulse;
};

/* The progress of an operation on a set. It has one request under way at a time. */
struct oc_kv_client_set {
    uint8_t *sources;         /* for each of the operation's keys */
    bool holds_blocks;        /* under op->lease */
    struct oc_span retention; /* the name, if it retains or releases */
    enum oc_kv_op request;    /* 0, or what it sends in place of a FIND */
    uint32_t feed_id;         /* of a FEED_FIND, the only such request that reports keys */
    uint32_t ttl_ms;          /* 0: it releases */
    uint32_t limit_ms;        /* of a sliding lease; 0: none */
    uint32_t min_kib_per_s;   /* of a lease with OC_KV_FORECAST */
    struct orbitkv_forecast forecasts[OC_KV_CELL_FORECASTS];
    size_t forecast_count;
    struct oc_list link;        /* in the client's `retains`, until a release overtakes it */
    size_t current, part_count; /* the current part has the first unsent key */
    struct oc_kv_client_part {
        struct orbitkv_namespace *ns;
        size_t end; /* of its keys, among the operation's */
        bool chain, unlinked, names_turn;
        uint32_t needed; /* of a RESUME_POINT */
    } parts[];
};

/* ---- set.c; for op.c ---- */

/* With the lock. A release turns the unsent rest of earlier retains of its name into prefetches. */
void oc_kv_set_begin(struct orbitkv_op *op);
/* Sends the next request, with the lock. Returns as oc_kv_link_request. */
int oc_kv_set_send(struct orbitkv_op *op, struct oc_kv_op_part *part);
/* Whether no request can follow this one, whatever its answer is. */
bool oc_kv_set_is_last(const struct orbitkv_op *op, const struct oc_kv_op_part *part);
void oc_kv_set_take_result(struct orbitkv_op *op, const struct oc_kv_op_part *part);
/* Releases its leases, with the lock. */
void oc_kv_set_release(struct orbitkv_op *op);

/* ---- op.c ---- */

/* Starts it. Failures become its result. */
void oc_kv_op_begin(struct orbitkv_op *op);
/* Advances it until it ends or the monotonic clock passes `until_ns`. Returns op->ended. */
bool oc_kv_op_advance(struct orbitkv_op *op, uint64_t until_ns);
/* The same, but only until the manager needs nothing more from us. Returns whether that is so. */
bool oc_kv_op_send(struct orbitkv_op *op, uint64_t until_ns);
/* False while the engine's stream is still busy with earlier work. */
bool oc_kv_op_await_stream(struct orbitkv_op *op, uint64_t until_ns);
/* See orbitkv_op_finish. */
void oc_kv_op_finish(struct orbitkv_op *op);
/* Stops it, waits for its copies, and releases its lease. */
void oc_kv_op_done(struct orbitkv_op *op);
/* All three. Returns the result's code. */
int oc_kv_op_run(struct orbitkv_op *op, struct oc_error *err);

#endif
