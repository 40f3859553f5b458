/* The tokens of blocks, which only engines know. An engine reports them before the blocks are
 * stored. The least recently reported ones are forgotten when the budget is full. */
#ifndef OC_CORE_KV_EVENTS_DESCRIPTIONS_H
#define OC_CORE_KV_EVENTS_DESCRIPTIONS_H

#include "base/list.h"
#include "base/map.h"
#include "core/kv/block/key.h"

#define OC_KV_BLOCK_TOKENS_MAX 8192u

struct oc_kv_description {
    bool has_parent;
    uint64_t parent; /* the hash of the block before, as in events */
    const uint32_t *tokens;
    uint32_t token_count; /* 1 to OC_KV_BLOCK_TOKENS_MAX */
};

struct oc_kv_descriptions {
    struct oc_map by_key;
    struct oc_list order; /* oldest first */
    size_t bytes, budget_bytes;
};

void oc_kv_descriptions_init(struct oc_kv_descriptions *d, size_t budget_bytes, uint64_t seed);
void oc_kv_descriptions_done(struct oc_kv_descriptions *d);
/* Copies it. Without memory it is lost. `name` is the namespace's. */
void oc_kv_descriptions_put(struct oc_kv_descriptions *d, const struct oc_kv_digest *name,
                            struct oc_span hash, const struct oc_kv_description *what);
/* NULL, or valid until the next put. */
const struct oc_kv_description *oc_kv_descriptions_find(const struct oc_kv_descriptions *d,
                                                        const struct oc_kv_digest *name,
                                                        struct oc_span hash);

#endif
