/* Lets peers read blocks that are only on SSD. It stands before the source's authorization: it
 * reads the blocks that a request names into the pool, and then passes the request on unchanged.
 * The ticket is spent only then, so a close that arrives meanwhile fences it as usual. */
#ifndef OC_KV_MANAGER_STAGE_H
#define OC_KV_MANAGER_STAGE_H

#include "kv/transfer/source.h"

struct oc_kv_stage_queue {
    struct oc_list waiting; /* requests whose read has not begun, oldest first */
    struct oc_list reading;
    size_t count; /* of both */
    uint64_t reading_bytes;
};

void oc_kv_stage_init(struct oc_kv_stage_queue *q, struct oc_kv_source *source);

#endif
