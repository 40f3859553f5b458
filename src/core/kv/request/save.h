/* The save machine. It finds or allocates a block for each key, has its driver copy the engine's
 * bytes into them, and then seals them. */
#ifndef OC_CORE_KV_REQUEST_SAVE_H
#define OC_CORE_KV_REQUEST_SAVE_H

#include "core/kv/request/item.h"
#include "core/kv/request/requests.h"

/* The most that one save spends in OC_KV_SAVE_AWAITING_CATALOG. */
#define OC_KV_CATALOG_WAIT_NS (300 * OC_NS_PER_MS)

enum oc_kv_save_state {
    OC_KV_SAVE_ALLOCATING,
    /* These wait, and then it allocates again. */
    OC_KV_SAVE_QUEUED,           /* for an earlier save with the same hold */
    OC_KV_SAVE_AWAITING_CATALOG, /* to learn whether a peer has the evicted block that it continues
                                  */
    OC_KV_SAVE_AWAITING_MOVES,   /* for pooling to make room */
    OC_KV_SAVE_PAUSED,           /* it has evicted as much as one loop iteration may */
    /* Until oc_kv_save_end. */
    OC_KV_SAVE_COPYING,
};

enum oc_kv_save_outcome {
    OC_KV_STORED,
    OC_KV_DUPLICATE,
    OC_KV_NO_ROOM,
    OC_KV_ABORTED,
    OC_KV_SAVE_OUTCOMES
};

struct oc_kv_save_request {
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    /* The hash before each key, which is empty if there is none; or no entries at all. Engines
     * merge the blocks of many requests into one save, so without these the order of the keys is
     * only a guess at their links. */
    struct oc_kv_keys parents;
    /* NULL, or it keeps the blocks. Saves with the same hold get their blocks in order. */
    struct oc_kv_lease *hold;
};

/* Keys of a save of which each continues the one before it. */
struct oc_kv_save_chain {
    size_t first, end; /* places in the save */
    uint64_t last;     /* the code of its last key */
    /* Referenced, so that the save cannot evict its own chain; or NULL. */
    struct oc_kv_block *parent;
    uint64_t parent_code; /* 0 if it names no parent */
    enum { OC_KV_PARENT_UNQUESTIONED, OC_KV_PARENT_SOUGHT, OC_KV_PARENT_SETTLED } search;
    enum oc_kv_claim claim;
    bool refused; /* it may use only free space, and that has run out */
};

struct oc_kv_save {
    /* Set by the driver, which zeroes the rest. */
    struct oc_kv_save_request request; /* its keys are borrowed during oc_kv_save_start */
    uint32_t first_slot, slot_count;
    struct oc_kv_item *items;        /* one for each key, with its id */
    struct oc_kv_save_chain *chains; /* room for as many */
    /* Copies the due ones of the first `item_count` items, possibly inside oc_kv_save_start. */
    void (*copy)(struct oc_kv_save *s);

    size_t item_count, due_count;
    struct oc_kv_requests *requests;
    enum oc_kv_save_state state;
    size_t key_count, chain_count;
    struct oc_kv_save_chain *chain; /* of the next key */
    struct oc_list link;            /* among the saves that wait */
    uint8_t *key_bytes;             /* its copy of the keys, from its first wait on */
    struct oc_kv_wait wait;
    uint64_t wait_began_ns, catalog_waited_ns;
    struct oc_kv_effort effort;
    struct oc_kv_pace pace;
};

struct oc_kv_save_result {
    size_t prefix; /* leading keys that were stored, or were there already */
    int64_t outcomes[OC_KV_SAVE_OUTCOMES];
};

void oc_kv_save_start(struct oc_kv_requests *r, struct oc_kv_save *s);
/* Seals the items that were copied, unless the engine has `revoked` its memory meanwhile. The
 * driver then releases the items' blocks, the last one first. */
struct oc_kv_save_result oc_kv_save_end(struct oc_kv_save *s, bool revoked);
/* A save without bytes. Returns the prefix that is already sealed, which counts as saved again. */
size_t oc_kv_save_probe(struct oc_kv_save_request request);
/* Call it before a hold is released. */
void oc_kv_save_end_hold(struct oc_kv_requests *r, const struct oc_kv_lease *hold);

#endif
