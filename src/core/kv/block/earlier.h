/* The windows and states of conversations' earlier turns. The next turn needs none of them, but a
 * branch, a retry or an edited message does, and without them it can use nothing of its history.
 * So a tenant's newest ones are spared, up to a part of its capacity, and only then superseded.
 * That part grows when spared blocks are read, and shrinks when they are superseded unread. */
#ifndef OC_CORE_KV_BLOCK_EARLIER_H
#define OC_CORE_KV_BLOCK_EARLIER_H

#include "core/kv/block/copies.h"

/* A part of the store. */
struct oc_kv_earlier {
    struct oc_kv_index index; /* of the records; it is made for the first one */
    struct oc_kv_earlier_share {
        struct oc_list records; /* oldest first; their blocks may have gone */
        size_t count;
        uint64_t bytes;
        uint64_t earned_bytes; /* that it may spare beyond the least */
    } shares[OC_KV_SHARES_MAX];
};

/* A later turn has been saved. Spares this block, which may supersede older ones. False if it is
 * to be superseded now, as when a peer keeps it. */
bool oc_kv_copies_spare(struct oc_kv_copies c);
/* It is evicted first from now on, and the other holders are told. */
void oc_kv_copies_supersede(struct oc_kv_copies c);
/* The block belongs to a conversation's newest turn again. */
void oc_kv_copies_renew(struct oc_kv_copies c, bool reused);

/* ---- for core/kv/block only ---- */

void oc_kv_earlier_init(struct oc_kv_earlier *e);
void oc_kv_earlier_done(struct oc_kv_earlier *e);
void oc_kv_earlier_note_hit(const struct oc_kv_block *b);

#endif
