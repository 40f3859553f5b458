/* The workloads that age a store: one for each seed, and named ones for faults that it once had. */
#include <string.h>

#include "base/rng.h"
#include "sim_aging.h"

#define PICK(rng, ...)                                                                             \
    ((const unsigned[]){__VA_ARGS__})[oc_rng_below(rng, sizeof((const unsigned[]){__VA_ARGS__}) /  \
                                                            sizeof(unsigned))]

struct aging_load aging_load_of_seed(uint64_t seed) {
    struct aging_load load = {.seed = seed, .segment_kib = 64};
    struct oc_rng rng;

    oc_rng_init(&rng, ~seed);
    load.policy = (enum oc_evict_policy)oc_rng_below(&rng, OC_EVICT_POLICIES);
    load.sync = (enum oc_sync_mode)oc_rng_below(&rng, 3);
    load.stamped = oc_rng_below(&rng, 3) == 0;
    load.eager = oc_rng_below(&rng, 2) == 0;
    load.failed_sync = oc_rng_below(&rng, 8) == 0;
    if (oc_rng_below(&rng, 4) == 0) {
        load.first_id = ((uint64_t)PICK(&rng, 1, 5) << 32) - 2;
        load.first_id -= oc_rng_below(&rng, 1000);
    }
    load.segments = PICK(&rng, 16, 32, 64, 64, 128, 128);
    load.key_bytes = PICK(&rng, 16, 48, 300, 300, 4000);
    load.value_bytes = PICK(&rng, 0, 100, 1000, 1000, 4000, 16000);
    if (load.segments == 128 && load.value_bytes >= 1000) {
        load.file_permille = PICK(&rng, 0, 5, 1000);
    }
    load.fill_percent = PICK(&rng, 40, 70, 70, 70, 95, 300);
    load.hot_percent = PICK(&rng, 5, 30, 100);
    load.delete_percent = PICK(&rng, 0, 20, 100);
    load.ttl_percent = PICK(&rng, 0, 0, 30, 100);
    load.repeat_percent = PICK(&rng, 0, 50);
    load.read_percent = PICK(&rng, 0, 30, 100);
    load.turnover_ms = PICK(&rng, 500, 5000, 30000);
    load.restarts = PICK(&rng, 0, 4, 20);
    return load;
}

#define SMALL .segment_kib = 64, .segments = 64, .key_bytes = 200, .turnover_ms = 2000
#define LARGE                                                                                      \
    .segment_kib = 64, .segments = 64, .key_bytes = 16, .turnover_ms = 7000, .value_bytes = 4000,  \
    .fill_percent = 70

static const struct {
    const char *name;
    struct aging_load load;
} named[] = {
    {"overwrites-in-a-full-store",
     {SMALL, .value_bytes = 100, .fill_percent = 3000, .hot_percent = 100, .repeat_percent = 70}},
    {"short-lived-keys",
     {SMALL, .value_bytes = 400, .fill_percent = 70, .hot_percent = 5, .delete_percent = 100}},
    {"idle-after-deletes",
     {SMALL, .value_bytes = 1000, .fill_percent = 75, .hot_percent = 50, .delete_percent = 30,
      .sync = OC_SYNC_ALWAYS, .eager = true}},
    {"overwrites-with-room", {LARGE, .hot_percent = 5, .eager = true}},
    {"short-ttls", {LARGE, .hot_percent = 50, .ttl_percent = 100}},
    {"power-losses",
     {SMALL, .value_bytes = 4000, .fill_percent = 150, .hot_percent = 100, .read_percent = 50,
      .sync = OC_SYNC_ALWAYS, .eager = true, .restarts = 200}},
    {"deletes-after-a-failed-sync",
     {SMALL, .value_bytes = 400, .fill_percent = 60, .hot_percent = 5, .delete_percent = 100,
      .failed_sync = true}},
    {"segment-ids-wrap",
     {SMALL, .value_bytes = 4000, .fill_percent = 70, .hot_percent = 100, .delete_percent = 20,
      .sync = OC_SYNC_ALWAYS, .restarts = 200, .first_id = (UINT64_C(1) << 32) - 200}},
};

const struct aging_load *aging_load_find(const char *name) {
    for (size_t i = 0; i < OC_ARRAY_LEN(named); i++) {
        if (strcmp(name, named[i].name) == 0) {
            return &named[i].load;
        }
    }
    return NULL;
}
