/* The node that a call is meant for. An address can lead elsewhere (a stale DNS answer, a reused IP
 * address), so callers name their target and other nodes refuse the call. Clusters often use the
 * same node ids; a ring token tells such nodes apart even without labels. */
#ifndef OC_CORE_ROUTE_TARGET_H
#define OC_CORE_ROUTE_TARGET_H

#include "base/span.h"

#define OC_TARGET_HEADER     "x-ocache-target"
#define OC_TARGET_TEXT_BYTES 25u /* with its zero byte */

struct oc_target {
    uint32_t id;    /* oc_target_hash of the node's id */
    uint32_t token; /* its lowest ring token; 0 if it has none */
    uint32_t label; /* oc_target_hash of the cluster's label; 0: none, or unknown to the caller */
};

/* 0 for an empty text only. */
uint32_t oc_target_hash(struct oc_span text);
/* The three fields as 24 hexadecimal digits. */
struct oc_span oc_target_format(const struct oc_target *t, char dst[OC_TARGET_TEXT_BYTES]);
/* Text after the digits is left for later releases. */
bool oc_target_parse(struct oc_span text, struct oc_target *ret);

#endif
