/* See trace.h. */
#include "trace.h"

#include <inttypes.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/rng.h"

#define DRIFT_EVERY 50u /* requests, then two objects change places in popularity */

void *must(void *p) {
    if (p == NULL) {
        fprintf(stderr, "out of memory\n");
        exit(1);
    }
    return p;
}

/* ---- the trace ---- */

static double *zipf_cdf(uint64_t n, double skew) {
    double *cdf = must(malloc(n * sizeof *cdf)), sum = 0;

    for (uint64_t i = 0; i < n; i++) {
        sum += 1 / pow((double)(i + 1), skew);
        cdf[i] = sum;
    }
    for (uint64_t i = 0; i < n; i++) {
        cdf[i] /= sum;
    }
    return cdf;
}

static uint64_t rank_of(const double *cdf, uint64_t n, double u) {
    uint64_t low = 0, high = n - 1;

    while (low < high) {
        uint64_t mid = (low + high) / 2;

        if (cdf[mid] < u) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

struct trace trace_make(const struct setup *s) {
    struct trace t = {.count = s->requests, .object_count = s->objects + s->scanned};
    double *cdf = zipf_cdf(s->objects, s->skew);
    uint64_t scan_at = 0, scan_left = 0;
    struct oc_rng rng;

    oc_rng_init(&rng, s->seed);
    uint32_t *by_rank = must(malloc(s->objects * sizeof *by_rank));
    for (uint64_t i = 0; i < s->objects; i++) {
        by_rank[i] = (uint32_t)i;
    }
    t.ids = must(malloc(t.count * sizeof *t.ids));
    t.bytes = must(malloc(t.object_count * sizeof *t.bytes));
    for (uint64_t i = 0; i < t.object_count; i++) {
        t.bytes[i] = (uint64_t)(s->min_bytes * pow(s->max_bytes / s->min_bytes, oc_rng_unit(&rng)));
        t.zipf_bytes += i < s->objects ? t.bytes[i] : 0;
    }
    for (uint64_t i = 0; i < t.count; i++) {
        if (scan_left == 0 && oc_rng_below(&rng, 100 * 200) < s->scan_percent) {
            scan_left = 200; /* objects in a row, so that scans are scan_percent of all */
        }
        if (scan_left > 0) {
            scan_left--;
            t.ids[i] = (uint32_t)(s->objects + scan_at++ % s->scanned);
            continue;
        }
        if (i % DRIFT_EVERY == 0) {
            uint32_t *a = &by_rank[oc_rng_below(&rng, s->objects)];
            uint32_t *b = &by_rank[oc_rng_below(&rng, s->objects)], was = *a;

            *a = *b;
            *b = was;
        }
        t.ids[i] = by_rank[rank_of(cdf, s->objects, oc_rng_unit(&rng))];
    }
    free(by_rank);
    free(cdf);
    return t;
}

void trace_free(struct trace *t) {
    free(t->ids);
    free(t->bytes);
}

void trace_print(const struct setup *s, const struct trace *t, uint64_t budget) {
    printf("%" PRIu64 " requests, Zipf %.2f over %" PRIu64
           " objects of %.0f KiB to %.0f MiB (%.1f GiB), %u %% scans, cache %.2f GiB\n",
           s->requests, s->skew, s->objects, s->min_bytes / 1024, s->max_bytes / 1048576,
           (double)t->zipf_bytes / 1073741824.0, s->scan_percent, (double)budget / 1073741824.0);
}

void result_count(struct result *r, const struct trace *t, uint32_t id, int hit) {
    r->requests++;
    r->bytes += t->bytes[id];
    if (hit) {
        r->hits++;
        r->hit_bytes += t->bytes[id];
    }
}

void result_print(const char *name, const struct result *r) {
    printf("%-7s byte hit ratio %.4f, request hit ratio %.4f\n", name,
           (double)r->hit_bytes / (double)r->bytes, (double)r->hits / (double)r->requests);
    (void)fflush(stdout);
}

static double number(const char *text) {
    char *end;
    double v = strtod(text, &end);

    if (*end != 0 || end == text || !(v >= 0) || v > 1e9) {
        fprintf(stderr, "not a number in range: %s\n", text);
        exit(2);
    }
    return v;
}

void trace_options(struct setup *s, int argc, char **argv) {
    for (int i = 1; i < argc; i += 2) {
        double v = i + 1 < argc ? number(argv[i + 1]) : -1;

        if (v >= 0 && strcmp(argv[i], "-n") == 0) {
            s->requests = (uint64_t)v;
        } else if (v >= 1 && strcmp(argv[i], "-objects") == 0) {
            s->objects = (uint64_t)v;
        } else if (v >= 0 && strcmp(argv[i], "-skew") == 0) {
            s->skew = v;
        } else if (v > 0 && strcmp(argv[i], "-cache") == 0) {
            s->cache_share = v;
        } else if (v >= 0 && v <= 100 && strcmp(argv[i], "-scan") == 0) {
            s->scan_percent = (unsigned)v;
        } else if (v >= 0 && strcmp(argv[i], "-seed") == 0) {
            s->seed = (uint64_t)v;
        } else {
            fprintf(stderr,
                    "usage: %s [-n REQUESTS] [-objects N] [-skew S] [-cache SHARE] "
                    "[-scan PERCENT] [-seed N]\n",
                    argv[0]);
            exit(2);
        }
    }
}
