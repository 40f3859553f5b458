/* Converts the age of a block to time. An eviction order measures ages in admitted blocks, and a
 * block has no room for a timestamp. So this keeps a few readings of one order's clock, which lie
 * further apart the older they are, and interpolates between them. */
#ifndef OC_CORE_KV_DEMAND_IDLE_H
#define OC_CORE_KV_DEMAND_IDLE_H

#include <stddef.h>
#include <stdint.h>

#define OC_KV_IDLE_READINGS 96u

struct oc_kv_clock_reading {
    uint64_t ticks, ms;
};

struct oc_kv_idle_clock {
    uint32_t clock; /* at the last reading */
    size_t count;
    struct oc_kv_clock_reading readings[OC_KV_IDLE_READINGS]; /* oldest first */
};

void oc_kv_idle_init(struct oc_kv_idle_clock *c, uint32_t clock, uint64_t now_ms);
/* Call it whenever a block becomes idle. */
void oc_kv_idle_note(struct oc_kv_idle_clock *c, uint32_t clock, uint64_t now_ms);
/* For how long a block has been idle, but at most since oc_kv_idle_init. */
uint64_t oc_kv_idle_ms(const struct oc_kv_idle_clock *c, uint32_t clock, uint32_t idle_since,
                       uint64_t now_ms);

#endif
