/* The Transfer service: it lets peers read this manager's blocks. */
#ifndef OC_KV_TRANSFER_SOURCE_H
#define OC_KV_TRANSFER_SOURCE_H

#include "core/ticket/spread.h"
#include "core/ticket/windows.h"
#include "kv/transfer/transfer.h"

struct oc_kv_source {
    const struct oc_kv_transfer *transfer;
    struct oc_windows windows;
    struct oc_spread spread; /* off until the owner initializes it */
    struct oc_timer sweep;
};

void oc_kv_source_init(struct oc_kv_source *s, const struct oc_kv_transfer *transfer,
                       uint64_t budget_bytes);
/* Revokes every grant. No call may arrive any more. */
void oc_kv_source_done(struct oc_kv_source *s);
/* Releases the window's shared-memory holds: its link has ended. */
void oc_kv_source_unlinked(struct oc_kv_source *s, const struct oc_kv_uuid *window);

#define OC_KV_SOURCE_METHODS 3u
extern const struct oc_method oc_kv_source_methods[OC_KV_SOURCE_METHODS];

#endif
