/* The command line of the membership simulator, and the search for planted bugs.
 *
 *   sim_swim --seeds N [--first S]    N runs; stops at the first violation and prints its seed
 *   sim_swim --seed S --verbose       one run, told step by step
 *   sim_swim --scale N [--faults]     N nodes at the defaults, with figures; also --tokens,
 *                                     --heartbeat, --mixed
 *   sim_swim_planted --planted        for each planted bug: how many seeds until it was found */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "sim_cluster.h"
#include "base/plant.h"
#include "sim_swim.h"

#ifdef OC_PLANTED_BUGS
enum oc_plant oc_planted;

#define PLANT_SEEDS 60u

/* And the seed that finds it, tried first: a change may move it, then all are tried. */
static const struct plant {
    const char *name;
    uint64_t seed;
} plants[] = {
    {"accusations stand", 1},
    {"no second join", 8},
    {"an equally old alive wins", 2},
    {"suspects have no time", 1},
    {"both keep a token", 1},
    {"a change with an old timestamp", 1},
    {"no tombstones", 5},
    {"the silent are routed to", 1},
    {"a heartbeat for any entry", 50},
    {"what was sent here is sent on", 1},
    {"old heartbeats are passed on", 1},
    {"a failed push/pull is repeated at once", 2},
    {"seeds are looked up once", 5},
    {"a node ends before it said so", 3},
    {"active before the store is loaded", 1},
    {"no absence counts", 2},
};

static bool fails_without_plant(uint64_t seed) {
    static uint64_t passed; /* a bit for each of the first seeds, which find most bugs */
    uint64_t bit = seed < 64 ? UINT64_C(1) << seed : 0;
    char why[512];

    oc_planted = OC_PLANT_NONE;
    if ((passed & bit) == 0 && !sim_swim_run_seed(seed, false, why, sizeof why)) {
        return true;
    }
    passed |= bit;
    return false;
}

static int find_planted(void) {
    int missed = 0;

    for (int p = OC_PLANT_SWIM_NO_REFUTE; p < OC_PLANT_SWIM_END; p++) {
        const struct plant *plant = &plants[p - OC_PLANT_SWIM_NO_REFUTE];
        uint64_t seed = plant->seed;
        char why[512];

        oc_planted = (enum oc_plant)p;
        if (sim_swim_run_seed(seed, false, why, sizeof why)) {
            seed = 1;
            while (seed <= PLANT_SEEDS && sim_swim_run_seed(seed, false, why, sizeof why)) {
                seed++;
            }
        }
        if (seed > PLANT_SEEDS) {
            printf("planted: %s: NOT FOUND within %u seeds\n", plant->name, PLANT_SEEDS);
            missed++;
        } else if (fails_without_plant(seed)) {
            printf("planted: %s: NO VERDICT: seed %llu also fails without the bug\n", plant->name,
                   (unsigned long long)seed);
            missed++;
        } else {
            printf("planted: %s: found by seed %llu: %s\n", plant->name, (unsigned long long)seed,
                   why);
        }
        (void)fflush(stdout);
    }
    oc_planted = OC_PLANT_NONE;
    return missed;
}
#endif

struct args {
    uint64_t first, count;
    bool verbose, planted, ok;
    struct sim_swim_scale scale; /* nodes 0: seeds are wanted */
};

static struct args read_args(int argc, char **argv) {
    struct args a = {
        .first = 1, .count = 20, .ok = true, .scale = {.tokens = 512, .heartbeat_s = 1}};

    for (int i = 1; i < argc && a.ok; i++) {
        uint64_t v = i + 1 < argc ? strtoull(argv[i + 1], NULL, 10) : 0;
        bool number = true;

        if (v > 0 && strcmp(argv[i], "--seeds") == 0) {
            a.count = v;
        } else if (v > 0 && strcmp(argv[i], "--first") == 0) {
            a.first = v;
        } else if (v > 0 && strcmp(argv[i], "--seed") == 0) {
            a.first = a.scale.seed = v;
            a.count = 1;
        } else if (v >= 3 && v <= SIM_HOSTS_MAX && strcmp(argv[i], "--scale") == 0) {
            a.scale.nodes = (uint32_t)v;
        } else if (v >= 1 && v <= 4096 && strcmp(argv[i], "--tokens") == 0) {
            a.scale.tokens = (uint32_t)v;
        } else if (v >= 1 && v <= 30 && strcmp(argv[i], "--heartbeat") == 0) {
            a.scale.heartbeat_s = (uint32_t)v;
        } else {
            number = false;
            a.verbose = a.verbose || strcmp(argv[i], "--verbose") == 0;
            a.planted = a.planted || strcmp(argv[i], "--planted") == 0;
            a.scale.faults = a.scale.faults || strcmp(argv[i], "--faults") == 0;
            a.scale.mixed = a.scale.mixed || strcmp(argv[i], "--mixed") == 0;
            a.ok = strstr("--verbose --planted --faults --mixed", argv[i]) != NULL;
        }
        i += number ? 1 : 0;
    }
    return a;
}

static int run_scale(const struct sim_swim_scale *s) {
    char why[512];

    if (!sim_swim_run_scale(s, why, sizeof why)) {
        printf("%u nodes: %s\n", s->nodes, why);
        return 1;
    }
    printf("simulator: %u nodes, no violation\n", s->nodes);
    return 0;
}

int main(int argc, char **argv) {
    struct args a = read_args(argc, argv);

    if (!a.ok) {
        fprintf(stderr,
                "usage: %s [--seeds N] [--first S] [--seed S] [--verbose] [--planted]\n"
                "       %s --scale NODES [--tokens N] [--heartbeat SECONDS] [--faults] [--mixed]\n",
                argv[0], argv[0]);
        return 2;
    }
    if (a.planted) {
#ifdef OC_PLANTED_BUGS
        return find_planted() == 0 ? 0 : 1;
#else
        fprintf(stderr, "%s was built without planted bugs\n", argv[0]);
        return 2;
#endif
    }
    if (a.scale.nodes > 0) {
        return run_scale(&a.scale);
    }
    for (uint64_t seed = a.first; seed < a.first + a.count; seed++) {
        char why[512];

        if (!sim_swim_run_seed(seed, a.verbose, why, sizeof why)) {
            printf("seed %llu: %s\nreplay: %s --seed %llu --verbose\n", (unsigned long long)seed,
                   why, argv[0], (unsigned long long)seed);
            return 1;
        }
    }
    printf("simulator: %llu seeds from %llu, no violation\n", (unsigned long long)a.count,
           (unsigned long long)a.first);
    return 0;
}
