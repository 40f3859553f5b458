/* The trace of the hit ratio benchmarks: accesses by a Zipf law over a set of objects (skewed, as
 * caches see), drifting slowly, and scans, which touch ranges of other objects once each in order.
 * Sizes are log-uniform, drawn per object. */
#ifndef OC_BENCH_EVICT_TRACE_H
#define OC_BENCH_EVICT_TRACE_H

#include <stdint.h>

struct setup {
    uint64_t requests, objects, scanned, seed;
    double min_bytes, max_bytes;
    double skew, cache_share; /* of the bytes of all objects of the Zipf part */
    unsigned scan_percent;    /* of requests */
};

struct trace {
    uint32_t *ids;
    uint64_t *bytes; /* by id */
    uint64_t count, object_count;
    uint64_t zipf_bytes;
};

struct result {
    uint64_t hits, hit_bytes, requests, bytes;
};

void *must(void *p); /* exits when NULL: out of memory */
/* `s` as the defaults; exits with a usage text for what it does not know. */
void trace_options(struct setup *s, int argc, char **argv);
struct trace trace_make(const struct setup *s);
void trace_free(struct trace *t);
void trace_print(const struct setup *s, const struct trace *t, uint64_t budget);
void result_count(struct result *r, const struct trace *t, uint32_t id, int hit);
void result_print(const char *name, const struct result *r);

#endif
