/* Runs seeds, each in a process of its own, and searches for planted bugs. See ../README.md. */
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/resource.h>
#include <sys/wait.h>
#include <unistd.h>

#include "base/log.h"
#include "base/plant.h"
#include "scenarios.h"

#define PLANT_SEEDS 200u
#define SEED_S      300u /* of CPU time, against endless loops */

struct sim sim = {.traced_key = -1};
enum oc_plant oc_planted;

static const struct script random_faults = {.name = "random"};

/* Of the seeds that passed. Their processes share it. */
static struct totals {
    uint64_t reads, misses, falls;
    uint64_t overlap_misses, overlap_errors;
} * totals;

void sim_add_totals(void) {
    totals->reads += sim.reads;
    totals->misses += sim.misses;
    totals->falls += sim.falls;
    totals->overlap_misses += sim.overlap_misses;
    totals->overlap_errors += sim.overlap_errors;
}

static void print_totals(void) {
    printf("%lu hits\n", totals->reads);
    printf("%lu allowed misses of values that were not deleted, expired or evicted\n",
           totals->misses);
    printf("%lu misses and %lu failed requests came after overlapping faults\n",
           totals->overlap_misses, totals->overlap_errors);
    printf("%lu writes had a lower stamp than the one that they replaced\n", totals->falls);
}

void *sim_alloc(size_t size) {
    void *p = malloc(size);

    OC_CHECK(p != NULL);
    return p;
}

static void __attribute__((format(printf, 1, 0))) print(const char *format, va_list args) {
    printf("%9.4f ", (double)sim_world.now_ns / 1e9);
    vprintf(format, args);
    printf("\n");
    (void)fflush(stdout);
}

void sim_log(const char *format, ...) {
    va_list args;

    if (sim.verbose) {
        va_start(args, format);
        print(format, args);
        va_end(args);
    }
}

void sim_fail(enum sim_promise promise, const char *format, ...) {
    va_list args;

    if (oc_planted == OC_PLANT_NONE || sim.verbose) {
        va_start(args, format);
        print(format, args);
        va_end(args);
    }
    _exit((int)promise);
}

/* 0, the promise that was broken, or another number for a crash or a leak. */
static int run_apart(uint64_t seed, const struct script *script) {
    int status;

    (void)fflush(stdout);
    pid_t child = fork();

    OC_CHECK(child >= 0);
    if (child == 0) {
        OC_CHECK(setrlimit(RLIMIT_CPU, &(struct rlimit){SEED_S, SEED_S}) == 0);
        sim_run(seed, script);
        exit(0);
    }
    OC_CHECK(waitpid(child, &status, 0) == child);
    return WIFEXITED(status) ? WEXITSTATUS(status) : -1;
}

static const struct script *find_script(const char *name) {
    if (strcmp(name, random_faults.name) == 0) {
        return &random_faults;
    }
    for (size_t i = 0; i < sim_script_count; i++) {
        if (strcmp(name, sim_scripts[i].name) == 0) {
            return &sim_scripts[i];
        }
    }
    return NULL;
}

static void list_scripts(void) {
    for (size_t i = 0; i < sim_script_count; i++) {
        printf("%s\n", sim_scripts[i].name);
    }
}

static const struct {
    const char *name;
    enum oc_plant plant;
    enum sim_promise promise;
    const char *script;
    uint64_t first; /* the seed that found it last */
} plants[] = {
    {"a minority serves", OC_PLANT_REPLICA_NO_MAJORITY, SIM_NOT_OLDER, "random", 93},
    {"reads need no lease", OC_PLANT_REPLICA_NO_LEASE, SIM_NOT_OLDER, "random", 268},
    {"writes do not wait for a lease", OC_PLANT_REPLICA_NO_LEASE_WAIT, SIM_NOT_OLDER,
     "write_past_a_member/3", 13},
    {"a skipped member gets no hint", OC_PLANT_REPLICA_NO_HINT, SIM_NOT_OLDER, "random", 1},
    {"uncommitted writes are read", OC_PLANT_REPLICA_UNCOMMITTED_READ, SIM_NOT_OLDER, "random",
     253},
    {"leftovers are trusted", OC_PLANT_REPLICA_KEEP_LEFTOVERS, SIM_NOT_OLDER, "random", 1},
    {"other clocks are ignored", OC_PLANT_REPLICA_OWN_CLOCK, SIM_NOT_OLDER, "random", 30},
    {"a join ends before the copies", OC_PLANT_REPLICA_EARLY_JOIN, SIM_NO_MISS, "random", 5},
    {"a waiting read outlasts its primary", OC_PLANT_REPLICA_HELD_READ, SIM_ATOMIC,
     "race_on_two_primaries/3", 495},
    {"a restored volume is trusted", OC_PLANT_REPLICA_NO_RESET, SIM_NOT_OLDER, "restore_a_volume/2",
     3},
    {"lost hints go unnoticed", OC_PLANT_REPLICA_LOST_HINTS, SIM_NOT_OLDER,
     "lose_power_with_hints/2", 1},
    {"an absent member is a witness", OC_PLANT_REPLICA_ANY_WITNESS, SIM_NOT_OLDER,
     "return_before_the_last_writer/1", 2},
};

/* A bug counts as found only if it breaks its own promise, in a seed that passes without it. */
static bool find_planted(void) {
    bool all = true;

    for (size_t i = 0; i < OC_ARRAY_LEN(plants); i++) {
        uint64_t seed = plants[i].first;
        uint64_t end = seed + PLANT_SEEDS;
        const struct script *script = find_script(plants[i].script);

        OC_CHECK(script != NULL);
        oc_planted = plants[i].plant;
        while (seed < end && run_apart(seed, script) != (int)plants[i].promise) {
            seed++;
        }
        oc_planted = OC_PLANT_NONE;
        if (seed < end && run_apart(seed, script) == 0) {
            printf("planted: %s: found by seed %lu\n", plants[i].name, seed);
        } else {
            printf("planted: %s: NOT FOUND within %u seeds\n", plants[i].name, PLANT_SEEDS);
            all = false;
        }
    }
    return all;
}

/* Returns the number of runs that failed. */
static uint64_t run_script(const char *program, uint64_t seed, const struct script *script) {
    if (run_apart(seed, script) == 0) {
        return 0;
    }
    printf("seed %lu, script %s failed\n", seed, script->name);
    printf("replay: %s --first %lu --seeds 1 --verbose --script %s\n", program, seed, script->name);
    return 1;
}

static uint64_t run_all_scripts(const char *program, uint64_t seed) {
    uint64_t failed = 0;

    for (const struct script *s = sim_scripts; s < sim_scripts + sim_script_count; s++) {
        OC_CHECK(find_script(s->name) == s); /* No other script has its name. */
        failed += run_script(program, seed, s);
    }
    return failed;
}

int main(int argc, char **argv) {
    uint64_t first = 1;
    uint64_t count = 20;
    uint64_t step = 1;
    uint64_t failed = 0;
    const struct script *script = &random_faults;
    bool all_scripts = false;

    oc_log_set_level(OC_LOG_ERROR);
    totals = mmap(NULL, sizeof *totals, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    OC_CHECK(totals != MAP_FAILED);
    for (int i = 1; i < argc; i++) {
        uint64_t value = i + 1 < argc ? strtoull(argv[i + 1], NULL, 10) : 0;

        if (strcmp(argv[i], "--planted") == 0) {
            return find_planted() ? 0 : 1;
        }
        if (strcmp(argv[i], "--list") == 0) {
            list_scripts();
            return 0;
        }
        if (strcmp(argv[i], "--verbose") == 0) {
            sim.verbose = true;
        } else if (strcmp(argv[i], "--rising") == 0) {
            sim.rising = true;
        } else if (strcmp(argv[i], "--scripts") == 0) {
            all_scripts = true;
        } else if (i + 1 < argc && strcmp(argv[i], "--script") == 0) {
            script = find_script(argv[++i]);
        } else if (value > 0 && strcmp(argv[i], "--seeds") == 0) {
            count = value, i++;
        } else if (value > 0 && strcmp(argv[i], "--first") == 0) {
            first = value, i++;
        } else if (value > 0 && strcmp(argv[i], "--step") == 0) {
            step = value, i++;
        } else if (i + 1 < argc && value < SIM_KEYS_MAX && strcmp(argv[i], "--key") == 0) {
            sim.traced_key = (int)value, i++;
        } else {
            (void)fprintf(stderr,
                          "usage: %s [--first S] [--seeds N] [--step N] "
                          "[--scripts | --script NAME] [--rising] [--verbose [--key K]] | "
                          "--list | --planted\n",
                          argv[0]);
            return 2;
        }
    }
    if (script == NULL) {
        (void)fprintf(stderr, "no script has this name; --list prints the names\n");
        return 2;
    }
    for (uint64_t seed = first; seed < first + count * step; seed += step) {
        if (all_scripts) {
            failed += run_all_scripts(argv[0], seed);
        } else {
            failed += run_script(argv[0], seed, script);
        }
    }
    print_totals();
    if (failed == 0) {
        printf("simulator: %lu seeds from %lu, no violation\n", count, first);
    }
    return failed > 0;
}
