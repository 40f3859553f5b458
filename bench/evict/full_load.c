/* The load generator of bench/full. It replays a trace at a fixed rate, fills each miss, and checks
 * every byte of each hit. nginx fills its own misses, so this is also its origin server.
 *
 * With "updates", all values have one size, and some requests are puts without a get.
 *
 * The first half of the trace warms the cache. The output has a line "traffic MIB" for every 16 MiB
 * of values, a line "warm" in the middle, and the figures of the second half as JSON. */
#include <arpa/inet.h>
#include <inttypes.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

#include "base/rng.h"
#include "cache.h"
#include "trace.h"

#define USAGE                                                                                      \
    "usage: full_load resp|memcached|http PORT ORIGIN_FD CACHE_MIB REQUESTS PER_SECOND "           \
    "[updates]"

enum { CLIENTS = 8, MIN_BYTES = 2000, MAX_BYTES = 2000000, LINE_BYTES = 256, PATIENCE_S = 90 };
enum { OBJECTS_PER_MIB = 14 }; /* about four times what fits */
enum { UPDATE_BYTES = 32000, UPDATES_IN_TEN = 3, UPDATE_OBJECTS_PER_MIB = 131 };
enum { REPORT_BYTES = 16 << 20 };

static enum { RESP, MEMCACHED, HTTP } protocol;
static uint64_t port, per_second;
static bool with_updates;
static int origin_fd;
static struct trace trace;
static char pool[2 * MAX_BYTES]; /* values are slices of it */
static double began_s;
static _Atomic uint64_t next_request, traffic_bytes;
static struct sample {
    enum outcome { HIT, FILLED, UPDATED, REFUSED } outcome;
    double seconds;
} * samples;

static void require(bool ok, const char *why) {
    if (!ok) {
        fprintf(stderr, "%s\n", why);
        _exit(1);
    }
}

static double now_s(void) {
    struct timespec t;

    clock_gettime(CLOCK_MONOTONIC, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

static char *value_of(uint64_t id) {
    return pool + id * 61 % MAX_BYTES;
}

static bool starts(const char *line, const char *prefix) {
    return strncmp(line, prefix, strlen(prefix)) == 0;
}

static FILE *stream_of(int fd) {
    struct timeval patience = {.tv_sec = PATIENCE_S};
    int on = 1;

    require(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on) == 0 &&
                setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &patience, sizeof patience) == 0 &&
                setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &patience, sizeof patience) == 0,
            "cannot set up a connection");
    return must(fdopen(fd, "r"));
}

static void read_line(FILE *f, char *line) {
    require(fgets(line, LINE_BYTES, f) != NULL, "the server did not answer");
}

static void send_value(FILE *f, char *header, uint64_t id) {
    char end[] = "\r\n";
    struct iovec v[] = {{header, strlen(header)}, {value_of(id), trace.bytes[id]}, {end, 2}};

    if (protocol == HTTP) {
        v[2].iov_len = 0;
    }
    require(writev(fileno(f), v, 3) == (ssize_t)(v[0].iov_len + v[1].iov_len + v[2].iov_len),
            "cannot send a value");
}

static void check_value(FILE *f, uint32_t id, char *buffer) {
    require(fread(buffer, trace.bytes[id], 1, f) == 1 &&
                memcmp(buffer, value_of(id), trace.bytes[id]) == 0,
            "a reply has the wrong value");
}

static bool is_update(uint64_t request) {
    return with_updates && request % 10 < UPDATES_IN_TEN;
}

static bool put_resp(FILE *f, uint32_t id, char *buffer) {
    snprintf(buffer, LINE_BYTES, "*3\r\n$3\r\nSET\r\n$16\r\n%016u\r\n$%" PRIu64 "\r\n", id,
             trace.bytes[id]);
    send_value(f, buffer, id);
    read_line(f, buffer);
    return starts(buffer, "+OK");
}

static enum outcome ask_resp(FILE *f, uint32_t id, char *buffer) {
    dprintf(fileno(f), "*2\r\n$3\r\nGET\r\n$16\r\n%016u\r\n", id);
    read_line(f, buffer);
    require(starts(buffer, "$"), buffer);
    if (!starts(buffer, "$-1")) {
        check_value(f, id, buffer);
        read_line(f, buffer);
        return HIT;
    }
    return put_resp(f, id, buffer) ? FILLED : REFUSED;
}

static enum outcome ask_memcached(FILE *f, uint32_t id, char *buffer) {
    dprintf(fileno(f), "get %016u\r\n", id);
    read_line(f, buffer);
    if (starts(buffer, "VALUE")) {
        check_value(f, id, buffer);
        read_line(f, buffer);
        read_line(f, buffer);
        return HIT;
    }
    if (!starts(buffer, "END")) {
        return REFUSED;
    }
    snprintf(buffer, LINE_BYTES, "set %016u 0 0 %" PRIu64 "\r\n", id, trace.bytes[id]);
    send_value(f, buffer, id);
    read_line(f, buffer);
    return starts(buffer, "STORED") ? FILLED : REFUSED;
}

static enum outcome ask_http(FILE *f, uint32_t id, char *buffer) {
    enum outcome outcome = FILLED;

    dprintf(fileno(f), "GET /%016u HTTP/1.1\r\nHost: localhost\r\n\r\n", id);
    read_line(f, buffer);
    require(starts(buffer, "HTTP/1.1 200"), buffer);
    while (!starts(buffer, "\r\n")) {
        read_line(f, buffer);
        if (starts(buffer, "X-Cache: HIT")) {
            outcome = HIT;
        }
    }
    check_value(f, id, buffer);
    return outcome;
}

static void *serve_origin(void *arg) {
    for (int fd; (fd = accept(origin_fd, NULL, NULL)) >= 0;) {
        FILE *f = stream_of(fd);
        char line[LINE_BYTES];
        uint64_t id = 0;

        while (fgets(line, sizeof line, f) != NULL) {
            if (starts(line, "GET /")) {
                id = strtoull(line + strlen("GET /"), NULL, 10) % trace.object_count;
            } else if (starts(line, "\r\n")) {
                snprintf(line, sizeof line,
                         "HTTP/1.1 200 OK\r\nContent-Length: %" PRIu64 "\r\n\r\n", trace.bytes[id]);
                send_value(f, line, id);
            }
        }
        fclose(f);
    }
    return arg;
}

static void report_progress(uint64_t request) {
    uint64_t bytes = trace.bytes[trace.ids[request]];
    uint64_t before = atomic_fetch_add(&traffic_bytes, bytes);

    if (before / REPORT_BYTES != (before + bytes) / REPORT_BYTES) {
        printf("traffic %" PRIu64 "\n", (before + bytes) >> 20);
    }
    if (request == trace.count / 2) {
        printf("warm\n");
    }
}

static void *run_client(void *arg) {
    static enum outcome (*const ask[])(FILE *, uint32_t, char *) = {
        [RESP] = ask_resp, [MEMCACHED] = ask_memcached, [HTTP] = ask_http};
    struct sockaddr_in to = {.sin_family = AF_INET,
                             .sin_port = htons((uint16_t)port),
                             .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    FILE *f = stream_of(socket(AF_INET, SOCK_STREAM, 0));
    char *buffer = must(malloc(MAX_BYTES));

    require(connect(fileno(f), (struct sockaddr *)&to, sizeof to) == 0, "cannot connect");
    for (uint64_t i; (i = atomic_fetch_add(&next_request, 1)) < trace.count;) {
        double early_s = began_s + (double)i / (double)per_second - now_s();

        if (early_s > 0) {
            usleep((useconds_t)(early_s * 1e6));
        }
        report_progress(i);
        double sent_s = now_s();
        if (is_update(i)) {
            samples[i].outcome = put_resp(f, trace.ids[i], buffer) ? UPDATED : REFUSED;
        } else {
            samples[i].outcome = ask[protocol](f, trace.ids[i], buffer);
        }
        samples[i].seconds = now_s() - sent_s;
    }
    free(buffer);
    fclose(f);
    return arg;
}

static uint64_t lru_hits(uint64_t cache_bytes) {
    struct oc_cache_node *nodes = must(calloc(trace.object_count, sizeof *nodes)), *gone;
    struct result result = {0};
    struct oc_cache lru;

    require(oc_cache_init(&lru, OC_EVICT_LRU, cache_bytes, 0) == 0, "out of memory");
    for (uint64_t i = 0; i < trace.count; i++) {
        uint32_t id = trace.ids[i];
        bool hit = nodes[id].bytes != 0;

        if (i >= trace.count / 2 && !is_update(i)) {
            result_count(&result, &trace, id, hit);
        }
        if (hit) {
            oc_cache_hit(&lru, &nodes[id]);
            continue;
        }
        while ((gone = oc_cache_evict(&lru, trace.bytes[id])) != NULL) {
            gone->bytes = 0;
        }
        oc_cache_insert(&lru, &nodes[id], id, trace.bytes[id]);
    }
    oc_cache_done(&lru);
    free(nodes);
    return result.hits;
}

static int ascending(const void *a, const void *b) {
    double x = *(const double *)a, y = *(const double *)b;

    return (x > y) - (x < y);
}

static void print_outcome(const char *name, enum outcome outcome) {
    double *seconds = must(calloc(trace.count, sizeof *seconds));
    uint64_t count = 0, bytes = 0;

    for (uint64_t i = trace.count / 2; i < trace.count; i++) {
        if (samples[i].outcome == outcome) {
            seconds[count++] = samples[i].seconds;
            bytes += trace.bytes[trace.ids[i]];
        }
    }
    qsort(seconds, count, sizeof *seconds, ascending);
    printf(", \"%s\": {\"count\": %" PRIu64 ", \"bytes\": %" PRIu64 ", \"p99_ms\": %f}", name,
           count, bytes, seconds[count * 99 / 100] * 1e3);
    free(seconds);
}

static uint64_t positive(const char *text) {
    char *end;
    uint64_t n = strtoull(text, &end, 10);

    require(*end == 0 && n > 0 && n <= INT32_MAX, USAGE);
    return n;
}

int main(int argc, char **argv) {
    pthread_t clients[CLIENTS], origin;
    struct oc_rng rng;

    with_updates = argc == 8 && strcmp(argv[7], "updates") == 0 && strcmp(argv[1], "resp") == 0;
    require(argc == 7 || with_updates, USAGE);
    if (strcmp(argv[1], "memcached") == 0) {
        protocol = MEMCACHED;
    } else if (strcmp(argv[1], "http") == 0) {
        protocol = HTTP;
    } else {
        require(strcmp(argv[1], "resp") == 0, USAGE);
    }
    port = positive(argv[2]);
    origin_fd = (int)positive(argv[3]);
    uint64_t cache_mib = positive(argv[4]);
    per_second = positive(argv[6]);
    struct setup setup = {.requests = positive(argv[5]),
                          .objects = cache_mib * OBJECTS_PER_MIB,
                          .min_bytes = MIN_BYTES,
                          .max_bytes = MAX_BYTES,
                          .skew = 0.9,
                          .seed = 1};
    if (with_updates) {
        setup.objects = cache_mib * UPDATE_OBJECTS_PER_MIB;
        setup.min_bytes = setup.max_bytes = UPDATE_BYTES;
    }
    trace = trace_make(&setup);
    samples = must(calloc(trace.count, sizeof *samples));
    oc_rng_init(&rng, 1);
    for (size_t i = 0; i < sizeof pool; i++) {
        pool[i] = (char)oc_rng_next(&rng);
    }
    setlinebuf(stdout);
    /* nginx may open its next connection before it has released the last one. */
    for (int i = 0; i < 4 * CLIENTS; i++) {
        require(pthread_create(&origin, NULL, serve_origin, NULL) == 0, "cannot start a thread");
    }
    began_s = now_s();
    for (int i = 0; i < CLIENTS; i++) {
        require(pthread_create(&clients[i], NULL, run_client, NULL) == 0, "cannot start a thread");
    }
    for (int i = 0; i < CLIENTS; i++) {
        pthread_join(clients[i], NULL);
    }
    printf("{\"per_second\": %f", (double)trace.count / (now_s() - began_s));
    printf(", \"lru_hits\": %" PRIu64, lru_hits(cache_mib << 20));
    print_outcome("hits", HIT);
    print_outcome("fills", FILLED);
    print_outcome("updates", UPDATED);
    print_outcome("refused", REFUSED);
    printf("}\n");
    _exit(0); /* exit would wait for the streams that the origin's threads are reading */
}
