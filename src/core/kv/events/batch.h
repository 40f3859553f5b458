/* A batch of KV events in the MessagePack form of vllm/distributed/kv_events.py. Neighbouring
 * blocks are merged into one event. */
#ifndef OC_CORE_KV_EVENTS_BATCH_H
#define OC_CORE_KV_EVENTS_BATCH_H

#include "core/kv/block/epochs.h"
#include "core/kv/events/descriptions.h"

#define OC_KV_MEDIUM_MAX   31u
#define OC_KV_EVENT_BLOCKS 256u
/* A batch is due at 16 KiB. The two events that may follow have at most 43 KiB each. */
#define OC_KV_EVENTS_DUE_BYTES (16u << 10)
#define OC_KV_EVENTS_BYTES_MAX (104u << 10)
/* An event of stored blocks has more than 32 bytes. */
#define OC_KV_EVENT_MARKS_MAX (OC_KV_EVENTS_DUE_BYTES / 32 + 2)

enum oc_kv_event_kind { OC_KV_EVENT_STORED, OC_KV_EVENT_REMOVED, OC_KV_EVENT_CLEARED };

/* Whose stored blocks an event announces. */
struct oc_kv_event_origin {
    struct oc_kv_digest name;
    uint64_t epoch;
    uint32_t used_s; /* with a maximum age: the oldest of their last uses */
};

/* Where such an event lies in its payload, so that it can be left out later. */
struct oc_kv_event_mark {
    struct oc_kv_event_origin origin;
    uint32_t offset, len;
};

struct oc_kv_event_payload {
    uint8_t *bytes;
    size_t len;
    struct oc_kv_event_mark *marks; /* by offset */
    size_t mark_count;
};

/* What has been dropped or has expired. */
struct oc_kv_event_filter {
    struct oc_kv_epochs epochs;
    uint32_t expired_s; /* blocks that were last used before this time */
};

/* Zero it and set the first two. */
struct oc_kv_event_batch {
    const char *medium;
    bool arrays; /* events are arrays, as in older vLLM releases, and not maps */

    /* The event that is still growing. */
    enum oc_kv_event_kind kind;
    uint32_t block_count;
    struct oc_kv_description first; /* token_count 0: its tokens are unknown */
    struct oc_kv_event_origin origin;
    uint64_t hashes[OC_KV_EVENT_BLOCKS];
    uint32_t tokens[OC_KV_BLOCK_TOKENS_MAX];

    uint32_t event_count;
    size_t mark_count;
    struct oc_kv_event_mark marks[OC_KV_EVENT_MARKS_MAX];
    size_t len; /* of the events, which follow the room for a header */
    uint8_t bytes[OC_KV_EVENTS_BYTES_MAX];
};

/* As vLLM shortens a block hash: its last 8 bytes, big-endian. Only the first `hash_bytes` of the
 * key count; 0 means all. */
uint64_t oc_kv_event_hash(struct oc_span key, size_t hash_bytes);
/* `origin` is NULL unless the block was stored, and `what` also unless its tokens are known. If
 * this returns true, take the batch before adding more. */
bool oc_kv_event_batch_add(struct oc_kv_event_batch *b, enum oc_kv_event_kind kind, uint64_t hash,
                           const struct oc_kv_event_origin *origin,
                           const struct oc_kv_description *what);
/* The payload, which is valid until the next call; empty if there is no event. */
struct oc_kv_event_payload oc_kv_event_batch_take(struct oc_kv_event_batch *b, uint64_t wall_ns);

/* Whether the payload announces blocks that the filter covers. */
bool oc_kv_event_filter_matches(const struct oc_kv_event_filter *f,
                                const struct oc_kv_event_payload *p);
/* Removes those events in place. Removals stay, because a router may have seen the announcement. */
void oc_kv_event_filter_apply(const struct oc_kv_event_filter *f, struct oc_kv_event_payload *p);

#endif
