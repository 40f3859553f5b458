/* Measures running managers through liborbitkv, in turns with the bare ceilings. It prints one
 * "name value" line for each median, in seconds. `run` starts the managers and shows the ratios.
 *
 *     kv_bench copy|lookup ROUNDS THREADS MANAGER
 *     kv_bench first-byte ROUNDS THREADS MANAGER MANAGER
 *     kv_bench peer|peer-small|peer-tls ROUNDS THREADS MANAGER MANAGER [MANAGER MANAGER]...
 *
 * A MANAGER is PID:SOCKET. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "bare.h"
#include "orbitkv.h"

#define MIB         ((size_t)1 << 20)
#define HASH_BYTES  ((size_t)32)
#define ROUNDS_MAX  101u
#define CLIENTS_MAX 6

struct bench {
    struct orbitkv_client *clients[CLIENTS_MAX];
    clockid_t clocks[CLIENTS_MAX]; /* the managers' CPU time */
    size_t client_count, rounds;
    unsigned threads;
};

static struct orbitkv_error error;

static void check(int code) {
    require(code == 0, error.message);
}

static struct orbitkv_namespace *open_namespace(struct orbitkv_client *c, uint64_t block_bytes) {
    struct orbitkv_namespace *ns = NULL;

    check(orbitkv_namespace_open(c, "bench", 5, &block_bytes, 1, &ns, &error));
    return ns;
}

static void fill_random(uint8_t *p, size_t bytes) {
    static uint64_t state;

    state = state != 0 ? state : (uint64_t)(now_s() * 1e9);
    for (size_t i = 0; i < bytes; i += sizeof state) {
        state = state * 6364136223846793005u + 1442695040888963407u;
        memcpy(p + i, &state, sizeof state);
    }
}

/* New hashes, which last as long as the process. */
static struct orbitkv_keys new_keys(size_t count) {
    uint8_t *hashes = bare_alloc(count * HASH_BYTES);

    fill_random(hashes, count * HASH_BYTES);
    return (struct orbitkv_keys){hashes, count, HASH_BYTES, NULL};
}

static double save(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys,
                   const void *data) {
    double start_s = now_s();
    size_t n = 0;

    check(orbitkv_save(ns, keys, data, &n, &error));
    require(n == keys->count, "saving every block");
    return now_s() - start_s;
}

static double restore(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys, void *out) {
    double start_s = now_s();
    size_t n = 0;

    check(orbitkv_restore(ns, keys, out, &n, &error));
    require(n == keys->count, "restoring every block");
    return now_s() - start_s;
}

static void report(const char *name, double *times, size_t count) {
    printf("%s %.9f\n", name, median(times, count));
}

/* The bare copies rotate through as much memory as the pool does, so both meet the same caches. */
static void bench_copy(const struct bench *b) {
    static const char *const names[] = {"bare_save",          "bare_restore", "save_registered",
                                        "restore_registered", "save_staged",  "restore_staged"};
    const size_t bytes = 16 * MIB, turns = 8;
    struct orbitkv_namespace *ns = open_namespace(b->clients[0], MIB);
    uint8_t *pool = bare_alloc(turns * bytes), *data = bare_alloc(bytes);
    void *buffers[2] = {NULL, bare_alloc(bytes)};
    double times[6][ROUNDS_MAX];

    check(orbitkv_memory_alloc(b->clients[0], bytes, &buffers[0], &error));
    fill_random(data, bytes);
    for (size_t round = 0; round < b->rounds; round++) {
        memcpy(buffers[1], data, bytes);
        times[0][round] = bare_copy(pool + round % turns * bytes, buffers[1], bytes, b->threads);
        memset(buffers[1], 0, bytes);
        times[1][round] = bare_copy(buffers[1], pool + round % turns * bytes, bytes, b->threads);
        for (size_t i = 0; i < 2; i++) {
            struct orbitkv_keys keys = new_keys(16);

            memcpy(buffers[i], data, bytes);
            times[2 + 2 * i][round] = save(ns, &keys, buffers[i]);
            memset(buffers[i], 0, bytes);
            times[3 + 2 * i][round] = restore(ns, &keys, buffers[i]);
            require(memcmp(buffers[i], data, bytes) == 0, "comparing the restored bytes");
        }
    }
    for (size_t i = 0; i < 6; i++) {
        report(names[i], times[i], b->rounds);
    }
}

static void bench_lookup(const struct bench *b) {
    const size_t blocks = 100000, rounds = b->rounds * 500;
    struct orbitkv_namespace *ns = open_namespace(b->clients[0], 256);
    const struct orbitkv_keys all = new_keys(blocks);
    double *times = (void *)bare_alloc(rounds * sizeof *times);

    (void)save(ns, &all, bare_alloc(blocks * 256));
    for (size_t count = 1; count <= 512; count *= 512) {
        for (size_t i = 0; i < rounds; i++) {
            size_t first = i * 7919 % (blocks - count), n = 0;
            struct orbitkv_keys keys = {(const uint8_t *)all.hashes + first * HASH_BYTES, count,
                                        HASH_BYTES, NULL};
            double start_s = now_s();

            check(orbitkv_lookup(ns, &keys, &n, &error));
            times[i] = now_s() - start_s;
            require(n == count, "finding every block");
        }
        report(count == 1 ? "lookup_1" : "lookup_512", times, rounds);
    }
    printf("bare_ring %.9f\n", bare_ring(rounds));
}

static void await_peer(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys) {
    size_t n = 0;

    for (int tries = 0; n < keys->count; tries++) {
        require(tries < 10000 && usleep(1000) == 0, "waiting for the catalog");
        check(orbitkv_lookup(ns, keys, &n, &error));
    }
}

/* The time until every block is verified and in the local pool. A stall of 200 ms on a busy machine
 * ends a query early; the time then includes the next one. */
static double fetch(struct orbitkv_namespace *ns, const struct orbitkv_keys *keys) {
    double start_s = now_s(), seconds = 0;

    for (size_t n = 0; n < keys->count;) {
        struct orbitkv_op *op = NULL;

        check(orbitkv_query_start(ns, keys, &op, &error));
        check(orbitkv_op_wait(op, -1, &n, &error));
        seconds = now_s() - start_s;
        orbitkv_op_free(op);
        require(seconds < 30, "fetching every block");
    }
    return seconds;
}

static double pair_cpu_s(const struct bench *b, size_t pair) {
    return clock_s(b->clocks[2 * pair]) + clock_s(b->clocks[2 * pair + 1]);
}

/* Six reads of 64 MiB fill both pools of 192 MiB. They also let the kernel size the sockets'
 * buffers, as the uncounted passes of bare_tcp do. */
static void warm_up(struct orbitkv_namespace *there, struct orbitkv_namespace *here, size_t count,
                    const uint8_t *data) {
    for (int i = 0; i < 6; i++) {
        struct orbitkv_keys keys = new_keys(count);

        (void)save(there, &keys, data);
        await_peer(here, &keys);
        (void)fetch(here, &keys);
    }
}

/* Each pair of managers has another transport. All take turns with the ceilings in every round. */
static void bench_peer_blocks(const struct bench *b, size_t block_bytes, size_t count, bool tls) {
    static const char *const names[] = {"bare_tcp_1", "bare_tcp_2", "bare_tcp_4", "bare_copy",
                                        "pair_0",     "pair_1",     "pair_2"};
    const size_t bytes = count * block_bytes, pairs = b->client_count / 2;
    uint8_t *data = bare_alloc(3 * bytes), *out = bare_alloc(3 * bytes);
    struct orbitkv_namespace *ns[CLIENTS_MAX] = {0};
    double times[7][ROUNDS_MAX], cpu[7][ROUNDS_MAX];

    for (size_t i = 0; i < 2 * pairs; i++) {
        ns[i] = open_namespace(b->clients[i], block_bytes);
    }
    fill_random(data, 3 * bytes);
    for (size_t pair = 0; pair < pairs; pair++) {
        warm_up(ns[2 * pair], ns[2 * pair + 1], count, data);
    }
    for (size_t round = 0; round < b->rounds; round++) {
        for (unsigned i = 0; i < 3; i++) {
            times[i][round] = bare_tcp(out, data, bytes, 1u << i, tls);
            cpu[i][round] = bare_last_cpu_s();
        }
        times[3][round] = bare_copy(out, data, bytes, b->threads);
        cpu[3][round] = bare_last_cpu_s();
        for (size_t pair = 0; pair < pairs; pair++) {
            struct orbitkv_namespace *there = ns[2 * pair], *here = ns[2 * pair + 1];
            struct orbitkv_keys keys = new_keys(count);

            (void)save(there, &keys, data);
            await_peer(here, &keys);
            cpu[4 + pair][round] = -pair_cpu_s(b, pair);
            times[4 + pair][round] = fetch(here, &keys);
            cpu[4 + pair][round] += pair_cpu_s(b, pair);
            memset(out, 0, bytes);
            (void)restore(here, &keys, out);
            require(memcmp(out, data, bytes) == 0, "comparing the fetched bytes");
        }
    }
    for (size_t i = 0; i < 4 + pairs; i++) {
        report(names[i], times[i], b->rounds);
        printf("cpu_");
        report(names[i], cpu[i], b->rounds);
    }
}

static void bench_peer(const struct bench *b) {
    bench_peer_blocks(b, MIB, 64, false);
}

static void bench_peer_small(const struct bench *b) {
    bench_peer_blocks(b, (size_t)192 << 10, 336, false);
}

static void bench_peer_tls(const struct bench *b) {
    bench_peer_blocks(b, MIB, 64, true);
}

/* Blocks of 64 bytes make the last byte of 128 blocks an upper limit for the first. */
static void bench_first_byte(const struct bench *b) {
    struct orbitkv_namespace *there = open_namespace(b->clients[0], 64);
    struct orbitkv_namespace *here = open_namespace(b->clients[1], 64);
    const uint8_t *data = bare_alloc((size_t)128 * 64);
    double cold[ROUNDS_MAX] = {0}, warm[ROUNDS_MAX];

    for (size_t round = 0; round < b->rounds; round++) {
        struct orbitkv_keys unknown = new_keys(128), known = new_keys(128);

        (void)save(there, &unknown, data);
        (void)save(there, &known, data);
        await_peer(here, &known); /* the catalog learns of blocks in order */
        cold[round] = fetch(here, &unknown);
        require(usleep(20000) == 0, "usleep"); /* lets the ticket's close and the inventory pass */
        warm[round] = fetch(here, &known);
    }
    printf("first_contact %.9f\n", cold[0]);
    report("cold", cold, b->rounds);
    report("warm", warm, b->rounds);
    printf("bare_round_trip %.9f\n", bare_tcp_round_trip(b->rounds * 10));
}

int main(int argc, char **argv) {
    static const struct {
        const char *name;
        void (*run)(const struct bench *b);
        int managers;
    } modes[] = {{"copy", bench_copy, 1},         {"lookup", bench_lookup, 1},
                 {"peer", bench_peer, 2},         {"peer-small", bench_peer_small, 2},
                 {"peer-tls", bench_peer_tls, 2}, {"first-byte", bench_first_byte, 2}};

    for (size_t i = 0; i < sizeof modes / sizeof *modes; i++) {
        if (argc < 4 + modes[i].managers || argc > 4 + CLIENTS_MAX ||
            strcmp(argv[1], modes[i].name) != 0) {
            continue;
        }
        struct bench b = {.client_count = (size_t)argc - 4,
                          .rounds = strtoul(argv[2], NULL, 10),
                          .threads = (unsigned)strtoul(argv[3], NULL, 10)};
        require(b.rounds - 1 < ROUNDS_MAX && b.threads - 1 < 8, "reading ROUNDS and THREADS");
        for (size_t m = 0; m < b.client_count; m++) {
            char *colon;
            pid_t pid = (pid_t)strtol(argv[4 + m], &colon, 10);
            const struct orbitkv_config config = {.socket_path = colon + 1, .timeout_ms = 30000};

            require(*colon == ':' && clock_getcpuclockid(pid, &b.clocks[m]) == 0,
                    "reading MANAGER");
            check(orbitkv_connect(&config, &b.clients[m], &error));
        }
        modes[i].run(&b);
        for (size_t m = 0; m < b.client_count; m++) {
            orbitkv_close(b.clients[m]);
        }
        return 0;
    }
    (void)fprintf(stderr, "usage: see the top of kv_bench.c, or use bench/kv/run\n");
    return 2;
}
