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
/* A block's hash has more than 8 bytes. */
#define OC_KV_EVENT_CODES_MAX (OC_KV_EVENTS_DUE_BYTES / 8 + 2 * OC_KV_EVENT_BLOCKS)

enum oc_kv_event_kind { OC_KV_EVENT_STORED, OC_KV_EVENT_REMOVED, OC_KV_EVENT_CLEARED };

/* The stored block that an event announces. */
struct oc_kv_event_origin {
    struct oc_kv_digest name;
    uint64_t epoch;
    uint64_t code;   /* with a maximum age: its oc_kv_code */
    uint32_t used_s; /* likewise: its last use */
};

/* Where an event of stored blocks lies in its payload, so that they can be left out later. */
struct oc_kv_event_mark {
    struct oc_kv_digest name;
    uint64_t epoch;
    uint32_t used_s; /* the oldest of their last uses, as far as it is known */
    uint32_t offset, len;
    uint32_t hashes_at, tokens_at;    /* where these arrays begin in the event */
    uint32_t block_count, kept_count; /* the second is lower if a review has found some gone */
    uint32_t block_tokens;
};

struct oc_kv_event_payload {
    uint8_t *bytes;
    size_t len;
    struct oc_kv_event_mark *marks; /* by offset */
    size_t mark_count;
    uint64_t *codes; /* of the marks' blocks, or none; 0 for a block that is to be left out */
    size_t code_count;
};

/* Zero it and set the first three. */
struct oc_kv_event_batch {
    const char *medium;
    bool keeps_codes; /* for reviews */
    bool arrays;      /* events are arrays, as in older vLLM releases, and not maps */

    /* The event that is still growing. */
    enum oc_kv_event_kind kind;
    uint32_t block_count;
    struct oc_kv_description first;   /* token_count 0: its tokens are unknown */
    struct oc_kv_event_origin origin; /* of its first block, but with the oldest use */
    uint64_t hashes[OC_KV_EVENT_BLOCKS];
    uint32_t tokens[OC_KV_BLOCK_TOKENS_MAX];

    uint32_t event_count;
    size_t mark_count, code_count;
    struct oc_kv_event_mark marks[OC_KV_EVENT_MARKS_MAX];
    uint64_t codes[OC_KV_EVENT_CODES_MAX];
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

/* Whether it announces blocks whose last known use was before `expired_s`. */
bool oc_kv_event_payload_is_due(const struct oc_kv_event_payload *p, uint32_t expired_s);
/* The last use of the block with this code, or 0 if it is gone. */
typedef uint32_t (*oc_kv_event_use_fn)(void *arg, uint64_t code);
/* Notes the present uses of those blocks, and which of them are gone. In a chain with tokens, that
 * includes the blocks after one that is gone, because a router could not place them. */
void oc_kv_event_payload_review(struct oc_kv_event_payload *p, uint32_t expired_s,
                                oc_kv_event_use_fn used_s, void *arg);

/* Whether it announces blocks that have been dropped, or that a review has found gone. */
bool oc_kv_event_payload_is_outdated(const struct oc_kv_event_payload *p,
                                     const struct oc_kv_epochs *epochs);
/* Removes those in place. Removals stay, because a router may have seen the announcement. */
void oc_kv_event_payload_filter(struct oc_kv_event_payload *p, const struct oc_kv_epochs *epochs);

#endif
