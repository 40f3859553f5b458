/* A walk over the blocks in the pool and on SSD, in no useful order, that survives changes to the
 * store. It yields each block for which no record is emitted meanwhile, and may yield others. A
 * block that is written to SSD meanwhile may come twice. */
#ifndef OC_CORE_KV_BLOCK_SCAN_H
#define OC_CORE_KV_BLOCK_SCAN_H

#include "core/kv/block/extent.h"
#include "core/kv/block/entry.h"

struct oc_kv_scan {
    struct oc_list link;
    struct oc_extent *next;
    struct oc_kv_entry *entry; /* next, once the pool is done */
    bool in_pool;
    bool internal; /* its owner does not read the records */
};

void oc_kv_scan_begin(struct oc_kv_store *s, struct oc_kv_scan *scan);
/* Takes one step. False at the end. The record is valid until the store changes, and is not
 * `present` if this step has found nothing. */
bool oc_kv_scan_next(struct oc_kv_store *s, struct oc_kv_scan *scan, struct oc_kv_record *ret);
void oc_kv_scan_end(struct oc_kv_scan *scan);

/* The next block in any state, and after those the next entry. NULL at the end. */
struct oc_kv_block *oc_kv_scan_block(struct oc_kv_store *s, struct oc_kv_scan *scan);
struct oc_kv_entry *oc_kv_scan_entry(struct oc_kv_store *s, struct oc_kv_scan *scan);

#endif
