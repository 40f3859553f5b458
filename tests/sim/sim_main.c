/* The simulator's command line, and the search for planted bugs.
 *
 *   sim_store --seeds N [--first S]    N runs; stops at the first violation and prints its seed
 *   sim_store --seed S --verbose       one run, told step by step
 *   sim_store --only crashes|aging     one kind of run; by default every fourth seed has both
 *   sim_store --load NAME              ages a store with a load of sim_aging_loads.c
 *   sim_store_planted --planted        for each planted bug: how many seeds until it was found
 *   sim_store_planted --plant P        for that one of base/plant.h; 0 plants none, and must fail
 */
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/check.h"
#include "base/mem.h"
#include "base/plant.h"
#include "sim_aging.h"
#include "sim_store.h"

#define PLANT_SEEDS 400u

#ifdef OC_PLANTED_BUGS
enum oc_plant oc_planted;
#endif

#ifdef OC_PLANTED_BUGS
/* And the seed that finds it, tried first: a change may move it, then all are tried. */
static const struct plant {
    const char *name;
    uint64_t seed;
} plants[] = {
    {"none", 1},
    {"early acknowledge", 1},
    {"dropped tombstone", 2},
    {"footer trusted without its check", 5},
    {"checkpoint newer than the log", 2},
    {"lost rename", 4},
    {"unverified read", 10},
    {"early unlink of a value file", 38},
    {"overwritten value kept in memory", 1},
    {"went on behind a torn record", 2},
    {"source unlinked before its copies were durable", 16},
    {"tombstone dropped with its segment", 3},
    {"evicted without a tombstone", 3},
    {"moved without asking the index", 2},
    {"segments unlinked without order", 5},
    {"ids of value files given twice", 14},
    {"stamp admitted past a write in flight", 6},
    {"evicted key written without a mark", 5077},
    {"unsynced write acknowledged during a stop", 5},
};

enum outcome { PASSED, VIOLATED, BROKEN };
#define EXIT_VIOLATED 3

/* A planted bug may fail an OC_CHECK, which aborts, so each run has its own process. Any other end,
 * such as a timeout or a kill, says nothing about the simulator's checks. */
static enum outcome run_child(int plant, uint64_t seed) {
    pid_t child = fork();
    int status = 0;

    if (child == 0) {
        char why[512];

        if (freopen("/dev/null", "w", stderr) == NULL) {
            _exit(2);
        }
        oc_planted = (enum oc_plant)plant;
        (void)alarm(300);
        _exit(sim_run_seed(seed, false, why, sizeof why) ? 0 : EXIT_VIOLATED);
    }
    OC_CHECK(child > 0 && waitpid(child, &status, 0) == child);
    if (status == 0) {
        return PASSED;
    }
    bool violated =
        WIFEXITED(status) ? WEXITSTATUS(status) == EXIT_VIOLATED : WTERMSIG(status) == SIGABRT;
    return violated ? VIOLATED : BROKEN;
}

/* A bug is found if a seed fails with it and passes without it. */
static bool find_one(int p, uint64_t seeds) {
    uint64_t seed = plants[p].seed;
    enum outcome outcome = run_child(p, seed);

    for (uint64_t next = 1; outcome == PASSED && next <= seeds; next++) {
        seed = next;
        outcome = run_child(p, seed);
    }
    bool found = outcome == VIOLATED && run_child(OC_PLANT_NONE, seed) == PASSED;

    printf("planted: %s: %s %llu\n", plants[p].name,
           found               ? "found by seed"
           : outcome == PASSED ? "NOT FOUND up to seed"
           : outcome == BROKEN ? "NO VERDICT: the run was killed or crashed, seed"
                               : "NO VERDICT: it also fails without the bug, seed",
           (unsigned long long)seed);
    (void)fflush(stdout);
    return found;
}

/* `only` is one plant, or negative for all. Returns the exit code. */
static int find_planted(int only, uint64_t seeds) {
    bool all_found = true;

    if (only >= OC_PLANT_COUNT) {
        fprintf(stderr, "--plant takes 0 to %d\n", OC_PLANT_COUNT - 1);
        return 2;
    }
    for (int p = 0; p < OC_PLANT_COUNT; p++) {
        if (only < 0 ? p != OC_PLANT_NONE : p == only) {
            all_found = find_one(p, seeds) && all_found;
        }
    }
    return all_found ? 0 : 1;
}
#endif

static bool is_kind(const char *word) {
    return strcmp(word, "crashes") == 0 || strcmp(word, "aging") == 0 || strcmp(word, "both") == 0;
}

static bool run_seed(uint64_t seed, const char *kind, bool verbose, char *why, size_t why_len) {
    struct aging_load load = aging_load_of_seed(seed);

    if (strcmp(kind, "aging") == 0) {
        return sim_age(&load, verbose, why, why_len);
    }
    if (!sim_run_seed(seed, verbose, why, why_len)) {
        return false;
    }
    return strcmp(kind, "crashes") == 0 || seed % 4 != 0 || sim_age(&load, verbose, why, why_len);
}

static int run_load(const char *name) {
    const struct aging_load *load = aging_load_find(name);
    char why[512];

    if (load == NULL) {
        fprintf(stderr, "there is no load '%s'\n", name);
        return 2;
    }
    bool ok = sim_age(load, true, why, sizeof why);

    printf("%s: %s\n", name, ok ? "no violation" : why);
    return ok ? 0 : 1;
}

int main(int argc, char **argv) {
    uint64_t first = 1, count = 0;
    bool verbose = false, planted = false;
    int only = -1;
    const char *kind = "both";

    oc_mem_init();
    for (int i = 1; i < argc; i++) {
        if (strcmp(argv[i], "--seeds") == 0 && i + 1 < argc) {
            count = strtoull(argv[++i], NULL, 10);
        } else if (strcmp(argv[i], "--first") == 0 && i + 1 < argc) {
            first = strtoull(argv[++i], NULL, 10);
        } else if (strcmp(argv[i], "--seed") == 0 && i + 1 < argc) {
            first = strtoull(argv[++i], NULL, 10);
            count = 1;
        } else if (strcmp(argv[i], "--only") == 0 && i + 1 < argc && is_kind(argv[i + 1])) {
            kind = argv[++i];
        } else if (strcmp(argv[i], "--load") == 0 && i + 1 < argc) {
            return run_load(argv[++i]);
        } else if (strcmp(argv[i], "--verbose") == 0) {
            verbose = true;
        } else if (strcmp(argv[i], "--planted") == 0) {
            planted = true;
        } else if (strcmp(argv[i], "--plant") == 0 && i + 1 < argc) {
            planted = true;
            only = (int)strtol(argv[++i], NULL, 10);
        } else {
            fprintf(stderr,
                    "usage: %s [--seeds N] [--first S] [--seed S] [--verbose] [--planted] "
                    "[--only crashes|aging] [--load NAME] [--plant P]\n",
                    argv[0]);
            return 2;
        }
    }
    if (planted) {
#ifdef OC_PLANTED_BUGS
        return find_planted(only, count != 0 ? count : PLANT_SEEDS);
#else
        (void)only;
        fprintf(stderr, "%s was built without planted bugs\n", argv[0]);
        return 2;
#endif
    }
    count = count != 0 ? count : 200;
    for (uint64_t seed = first; seed < first + count; seed++) {
        char why[512];

        if (!run_seed(seed, kind, verbose, why, sizeof why)) {
            printf("seed %llu: %s\nreplay: %s --only %s --seed %llu --verbose\n",
                   (unsigned long long)seed, why, argv[0], kind, (unsigned long long)seed);
            return 1;
        }
    }
    printf("simulator: %llu seeds from %llu, no violation\n", (unsigned long long)count,
           (unsigned long long)first);
    return 0;
}
