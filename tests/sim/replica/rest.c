/* The CPU time of one node's machine at rest in a large cluster, as JSON for bench/replication. */
#include <stdio.h>
#include <stdlib.h>
#include <time.h>

#include "played.h"

#define CHANGES 21u

/* The mean CPU time of a change of presence, for which every member builds a layout. */
static double time_layout_ms(struct oc_replica_io *io) {
    uint64_t generation = io->layout->generation;
    clock_t began = clock();

    world.journal_bytes = 0;
    for (unsigned i = 0; i < CHANGES; i++) {
        play_presence(io, i % 2 != 0 ? OC_PRESENCE_READY : OC_PRESENCE_CATCHING_UP);
        oc_replica_tick(io);
    }
    OC_CHECK(oc_replica_layout(io)->generation == generation + CHANGES);
    return (double)(clock() - began) * 1000 / CLOCKS_PER_SEC / CHANGES;
}

int main(int argc, char **argv) {
    unsigned members = argc == 2 ? (unsigned)strtoul(argv[1], NULL, 10) : 0;
    struct oc_replica_io io;
    struct oc_replica_status before;
    struct oc_replica_status then;

    if (members < 2 || members > MEMBERS_MAX) {
        (void)fprintf(stderr, "usage: %s MEMBERS (2 to %u)\n", argv[0], MEMBERS_MAX);
        return 2;
    }
    start_node(&io, members);
    oc_replica_status(io.replica, &before);
    clock_t began = clock();

    play_members(&io);
    double cpu_s = (double)(clock() - began) / CLOCKS_PER_SEC;

    oc_replica_status(io.replica, &then);
    OC_CHECK(then.ready && io.layout->steady && io.layout->count == members);
    double layout_ms = time_layout_ms(&io);

    printf("{\"cores\": %f, \"hellos_per_s\": %f, \"lease_ms\": %u, \"layout_ms\": %f, "
           "\"layout_bytes\": %lu}\n",
           cpu_s / SECONDS, (double)(then.hellos - before.hellos) / SECONDS, LEASE_MS, layout_ms,
           world.journal_bytes / CHANGES);
    (void)fflush(stdout);
    /* The tokens have not changed, so few of the records may have them. */
    OC_CHECK(world.journal_bytes / CHANGES < sizeof(uint32_t) * TOKENS * members / 2);
    stop_node(&io);
    return 0;
}
