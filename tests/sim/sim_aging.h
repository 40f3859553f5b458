/* Ages a store through 20 turnovers of its disk limit, with restarts and power losses on a sound
 * disk, and checks that it keeps making progress. README.md has the rules. */
#ifndef OC_SIM_AGING_H
#define OC_SIM_AGING_H

#include "store/objects/objects.h"

struct aging_load {
    uint64_t seed;
    enum oc_evict_policy policy;
    enum oc_sync_mode sync;
    bool stamped;
    bool eager;                      /* reclaim also runs while no write waits */
    bool failed_sync;                /* one sync fails in the first turnover */
    uint64_t first_id;               /* of the segments; 0: 1 */
    unsigned segment_kib;            /* far below the product's least, so that a run is short */
    unsigned segments;               /* in the disk limit */
    unsigned key_bytes, value_bytes; /* values have half to all of that */
    unsigned file_permille;          /* of the values are large */
    unsigned fill_percent; /* of the limit: all keys with their headers and two checkpoints */
    unsigned hot_percent;  /* of the keys are written again after the first fill */
    unsigned delete_percent, ttl_percent, repeat_percent, read_percent; /* of the writes */
    unsigned turnover_ms;
    unsigned restarts;
};

/* sim_aging_loads.c */
struct aging_load aging_load_of_seed(uint64_t seed);
const struct aging_load *aging_load_find(const char *name);

/* False: `why` names the rule that was broken. */
bool sim_age(const struct aging_load *load, bool verbose, char *why, size_t why_len);

#endif
