/* What this manager last learned about blocks in the shared tier, by their codes. It is a cache of
 * a fixed size: forgetting a block costs one more lookup, and a stale entry one read in vain. */
#ifndef OC_CORE_KV_SHARED_MEMO_H
#define OC_CORE_KV_SHARED_MEMO_H

#include "core/kv/shared/format.h"

#define OC_KV_MEMO_WAYS 8u

struct oc_kv_known {
    uint64_t code;
    uint64_t pack, checksum; /* with `index` its locator, if it is `present` */
    uint64_t due_ns;         /* a use from then on has it checked again */
    uint32_t used;           /* on the memo's clock */
    uint16_t index;
    uint8_t failures; /* of its writes, in a row */
    bool present : 1;
    bool queued : 1;  /* it is in the backlog, or is being checked or written */
    bool tip : 1;     /* it may be the last block of a growing chain */
    bool skipped : 1; /* it was found absent, and could not be written */
};

struct oc_kv_memo {
    struct oc_kv_known *entries;
    size_t sets;
    uint32_t clock;
    /* The latest due time of any entry: now, and when a present block last turned out absent. */
    uint64_t latest_ns, doubted_ns;
};

/* `entries` is a multiple of OC_KV_MEMO_WAYS. False without memory. */
bool oc_kv_memo_init(struct oc_kv_memo *t, size_t entries);
void oc_kv_memo_done(struct oc_kv_memo *t);

struct oc_kv_known *oc_kv_memo_find(struct oc_kv_memo *t, uint64_t code);
/* Finds it, or adds it in place of the least recently used entry of its set. */
struct oc_kv_known *oc_kv_memo_get(struct oc_kv_memo *t, uint64_t code);
/* The entry of a block that is present, or NULL. */
struct oc_kv_known *oc_kv_memo_present(struct oc_kv_memo *t, uint64_t code);

/* Whether the block needs no check. Blocks are lost together, so one loss makes all of them due. */
static inline bool oc_kv_memo_trusts(const struct oc_kv_memo *t, const struct oc_kv_known *k,
                                     uint64_t now_ns) {
    return k != NULL && k->present && k->due_ns > now_ns && k->due_ns > t->doubted_ns;
}

/* Records a block's locator, or with NULL that it is absent. */
void oc_kv_memo_learn(struct oc_kv_memo *t, uint64_t code, const struct oc_kv_locator *l,
                      uint64_t due_ns);
/* Every block is absent. */
void oc_kv_memo_forget_all(struct oc_kv_memo *t);

#endif
