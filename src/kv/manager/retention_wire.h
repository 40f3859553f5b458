/* Checks and answers the requests of orbitkv_retention.proto, without I/O. */
#ifndef OC_KV_MANAGER_RETENTION_WIRE_H
#define OC_KV_MANAGER_RETENTION_WIRE_H

#include "core/kv/lease/notices.h"
#include "kv/manager/engines/tenants.h"
#include "proto/orbitkv_retention.pb-c.h"

#define OC_KV_BATCH_NOTICES 96u /* with the longest names, they fit 128 KiB */
#define OC_KV_HANDOFF_KEYS  1024u

/* Both return false, and change nothing, if the request is malformed. */
bool oc_kv_answer_notify(struct oc_kv_notices *n, const struct oc_kv_tenants *tenants,
                         const Orbitkv__V1__NotifyRequest *rq, uint64_t now_ns,
                         Orbitkv__V1__NotifyReply *ret);
/* The reply points to `sequences`. */
bool oc_kv_answer_handoff(const struct oc_kv_retentions *all,
                          const Orbitkv__V1__FindHandoffRequest *rq,
                          uint64_t sequences[OC_KV_HANDOFF_KEYS],
                          Orbitkv__V1__FindHandoffReply *ret);

#endif
