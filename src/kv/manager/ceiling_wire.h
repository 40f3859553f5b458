/* Checks and converts the messages of orbitkv_ceiling.proto, without I/O. Times travel as ages. */
#ifndef OC_KV_MANAGER_CEILING_WIRE_H
#define OC_KV_MANAGER_CEILING_WIRE_H

#include "core/kv/demand/ceiling.h"
#include "proto/orbitkv_ceiling.pb-c.h"

#define OC_KV_MISS_BYTES   24u
#define OC_KV_MISSES_BYTES (OC_KV_MISS_SAMPLES * OC_KV_MISS_BYTES)

/* The results of these two point to `bytes`. */
ProtobufCBinaryData oc_kv_write_misses(const struct oc_kv_miss_sample *misses, uint64_t now_ms,
                                       uint8_t bytes[OC_KV_MISSES_BYTES]);
Orbitkv__V1__DemandReport oc_kv_write_report(const struct oc_kv_demand_report *report,
                                             uint64_t now_ms, uint8_t bytes[OC_KV_MISSES_BYTES]);

/* These return false if the message is malformed. */

/* `asked_ms` is when the call began, so that no miss seems later than it was. */
bool oc_kv_read_report(const Orbitkv__V1__DemandReport *message, uint64_t asked_ms,
                       struct oc_kv_demand_report *ret);
/* Gives one answer for each miss, and their number. */
bool oc_kv_answer_misses(const struct oc_kv_demand *d, ProtobufCBinaryData misses, uint64_t now_ms,
                         uint8_t answers[OC_KV_MISS_SAMPLES], size_t *ret_count);
bool oc_kv_read_answers(const Orbitkv__V1__EvictedReply *message, struct oc_kv_census *census);

#endif
