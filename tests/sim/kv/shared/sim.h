/* The simulator of the shared tier. See ../../README.md. */
#ifndef OC_TESTS_SIM_KV_SHARED_SIM_H
#define OC_TESTS_SIM_KV_SHARED_SIM_H

#include "base/rng.h"
#include "kv/shared/shared.h"

#define SIM_MANAGERS 3u

/* ---- world.c: one virtual loop for all threads of all managers ---- */

extern struct oc_rng sim_rng;

static inline uint64_t sim_below(uint64_t bound) {
    return oc_rng_below(&sim_rng, bound);
}

void sim_world_init(uint64_t seed);
void sim_after(uint64_t delay_ns, void (*fn)(void *arg), void *arg);
void sim_run_ms(uint64_t ms);

/* ---- objects.c: libocache, and an object cache with exact LRU behind it ---- */

struct sim_objects {
    uint64_t capacity_bytes, evictions;
    unsigned failure_percent; /* of calls; a failed write may take effect */
    int failure_code;
    /* A manager's address is its number, as one digit. Its calls then end at their deadlines. */
    bool cut_off[SIM_MANAGERS];
};

extern struct sim_objects sim_objects;

void sim_objects_clear(void);
void sim_objects_delete(const char *key);
/* Flips a bit of some pack or locator, or cuts it short. */
void sim_objects_damage(void);

#endif
