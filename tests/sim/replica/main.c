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
#include "sim.h"

#define PLANT_SEEDS 200u
#define SEED_S      300u /* of CPU time, against endless loops */

struct sim sim = {.traced_key = -1};
enum oc_plant oc_planted;

/* Of the seeds that passed. Their processes share it. */
static struct totals { uint64_t reads, excusable, excused, misses, falls; } * totals;

void sim_add_totals(void) {
    totals->reads += sim.reads;
    totals->excusable += sim.excusable;
    totals->excused += sim.excused;
    totals->misses += sim.misses;
    totals->falls += sim.falls;
}

static void print_totals(void) {
    double percent = totals->reads > 0 ? 100 / (double)totals->reads : 0;

    printf("%lu hits, of which %lu (%.2f %%) were allowed to be old and %lu (%.2f %%) were\n",
           totals->reads, totals->excusable, (double)totals->excusable * percent, totals->excused,
           (double)totals->excused * percent);
    printf("%lu allowed misses of values that were not deleted, expired or evicted\n",
           totals->misses);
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
static int run_apart(uint64_t seed, uint32_t script) {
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

/* A bug counts as found only if it breaks its own promise, in a seed that passes without it. */
static bool find_planted(void) {
    static const struct {
        const char *name;
        enum oc_plant plant;
        enum sim_promise promise;
        uint32_t script;
        uint64_t first; /* the seed that found it last */
    } plants[] = {
        {"a minority serves", OC_PLANT_REPLICA_NO_MAJORITY, SIM_NOT_OLDER, 0, 93},
        {"reads need no lease", OC_PLANT_REPLICA_NO_LEASE, SIM_NOT_OLDER, 0, 247},
        {"writes do not wait for a lease", OC_PLANT_REPLICA_NO_LEASE_WAIT, SIM_NOT_OLDER, 24, 6},
        {"a skipped member gets no hint", OC_PLANT_REPLICA_NO_HINT, SIM_NOT_OLDER, 0, 1},
        {"uncommitted writes are read", OC_PLANT_REPLICA_UNCOMMITTED_READ, SIM_NOT_OLDER, 0, 214},
        {"leftovers are trusted", OC_PLANT_REPLICA_KEEP_LEFTOVERS, SIM_NOT_OLDER, 0, 1},
        {"other clocks are ignored", OC_PLANT_REPLICA_OWN_CLOCK, SIM_NOT_OLDER, 0, 6},
        {"a join ends before the copies", OC_PLANT_REPLICA_EARLY_JOIN, SIM_NO_MISS, 0, 2},
        {"a split leaves no log", OC_PLANT_REPLICA_NO_SPLIT_LOG, SIM_CONVERGES, 11, 4},
        {"a waiting read outlasts its primary", OC_PLANT_REPLICA_HELD_READ, SIM_ATOMIC, 15, 192},
        {"ranges gained in a split are kept", OC_PLANT_REPLICA_KEEP_GAINS, SIM_CONVERGES, 26, 220},
        {"a short split's log is not replayed", OC_PLANT_REPLICA_NO_REPLAY, SIM_CONVERGES, 9, 8},
        {"a restored volume is trusted", OC_PLANT_REPLICA_NO_RESET, SIM_NOT_OLDER, 35, 3},
        {"only stamps show a restore", OC_PLANT_REPLICA_STAMPS_ONLY, SIM_CONVERGES, 119, 2},
        {"lost hints go unnoticed", OC_PLANT_REPLICA_LOST_HINTS, SIM_NOT_OLDER, 36, 1},
        {"a refill during a split is trusted", OC_PLANT_REPLICA_KEEP_REFILLS, SIM_CONVERGES, 42,
         36},
        {"a copy on its way to the store escapes a drop", OC_PLANT_REPLICA_NO_FENCE, SIM_CONVERGES,
         121, 97},
        {"a copy comes from a range that is about to be dropped", OC_PLANT_REPLICA_EARLY_REFILL,
         SIM_CONVERGES, 121, 128},
        {"a merge keeps all values", OC_PLANT_REPLICA_TRUST_MERGE, SIM_CONVERGES, 45, 12},
        {"a lone node keeps no log", OC_PLANT_REPLICA_NO_SPLIT_LOG, SIM_CONVERGES, 53, 1},
        {"an absent member is a witness", OC_PLANT_REPLICA_ANY_WITNESS, SIM_NOT_OLDER, 67, 5},
        {"a stopped member is trusted", OC_PLANT_REPLICA_TRUST_STOPPED, SIM_NOT_OLDER, 68, 1},
        {"stamps order all writes", OC_PLANT_REPLICA_TRUST_STAMPS, SIM_CONVERGES, 82, 1},
        {"a rejected node serves", OC_PLANT_REPLICA_ADMIT_ALL, SIM_NOT_OLDER, 99, 1},
    };
    bool all = true;

    for (size_t i = 0; i < OC_ARRAY_LEN(plants); i++) {
        uint64_t seed = plants[i].first;
        uint64_t end = seed + PLANT_SEEDS;

        oc_planted = plants[i].plant;
        while (seed < end && run_apart(seed, plants[i].script) != (int)plants[i].promise) {
            seed++;
        }
        oc_planted = OC_PLANT_NONE;
        if (seed < end && run_apart(seed, plants[i].script) == 0) {
            printf("planted: %s: found by seed %lu\n", plants[i].name, seed);
        } else {
            printf("planted: %s: NOT FOUND within %u seeds\n", plants[i].name, PLANT_SEEDS);
            all = false;
        }
    }
    return all;
}

int main(int argc, char **argv) {
    uint64_t first = 1;
    uint64_t count = 20;
    uint64_t step = 1;
    uint64_t failed = 0;
    uint32_t first_script = 0;
    uint32_t last_script = 0;

    oc_log_set_level(OC_LOG_ERROR);
    totals = mmap(NULL, sizeof *totals, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
    OC_CHECK(totals != MAP_FAILED);
    for (int i = 1; i < argc; i++) {
        uint64_t value = i + 1 < argc ? strtoull(argv[i + 1], NULL, 10) : 0;

        if (strcmp(argv[i], "--planted") == 0) {
            return find_planted() ? 0 : 1;
        }
        if (strcmp(argv[i], "--verbose") == 0) {
            sim.verbose = true;
        } else if (strcmp(argv[i], "--rising") == 0) {
            sim.rising = true;
        } else if (strcmp(argv[i], "--scripts") == 0) {
            first_script = 1, last_script = SIM_SCRIPTS - SIM_FAILING_SCRIPTS;
        } else if (i + 1 < argc && value <= SIM_SCRIPTS && strcmp(argv[i], "--script") == 0) {
            first_script = last_script = (uint32_t)value, i++;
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
                          "usage: %s [--first S] [--seeds N] [--step N] [--scripts | --script N] "
                          "[--rising] [--verbose [--key K]] | "
                          "--planted\n",
                          argv[0]);
            return 2;
        }
    }
    for (uint64_t seed = first; seed < first + count * step; seed += step) {
        for (uint32_t script = first_script; script <= last_script; script++) {
            if (run_apart(seed, script) != 0) {
                printf("seed %lu, script %u failed\n", seed, script);
                printf("replay: %s --first %lu --seeds 1 --verbose --script %u\n", argv[0], seed,
                       script);
                failed++;
            }
        }
    }
    print_totals();
    if (failed == 0) {
        printf("simulator: %lu seeds from %lu, no violation\n", count, first);
    }
    return failed > 0;
}
