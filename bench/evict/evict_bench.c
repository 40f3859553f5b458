/* Hit ratios: one trace through core/evict's policies, and through Belady's rule as a bound.
 *
 * The trace is a mix: accesses by a Zipf law over a set of objects (skewed, as caches see),
 * drifting slowly, and scans, which touch ranges of other objects once each in order. Sizes are
 * log-uniform from 1 KiB to 4 MiB, drawn per object. A miss inserts. Printed is the share of
 * requested bytes that were hits (and of requests), one line a policy.
 *
 * Belady here evicts the entry whose next use lies furthest ahead, and does not admit one that is
 * never used again or only behind all that is there. That is optimal for equal sizes; for unequal
 * ones the optimum is NP-hard, and this is the usual heuristic for a bound, not a proven one. */
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "base/hash.h"
#include "cache.h"
#include "trace.h"

#define NEVER UINT32_MAX

struct object {
    struct oc_cache_node node;
    uint64_t bytes;
    bool in;
};
static struct object *objects; /* by id */

/* ---- the policies ---- */

static struct result run_policy(struct trace *t, enum oc_evict_policy policy, uint64_t budget) {
    struct result r = {0};
    struct oc_cache c;
    struct oc_cache_node *n;

    /* As many ghosts as objects of the mean size fit. */
    size_t ghosts = (size_t)(budget / (t->zipf_bytes / t->object_count + 1)) + 16;
    OC_CHECK(oc_cache_init(&c, policy, budget, ghosts) == 0);
    for (uint64_t i = 0; i < t->count; i++) {
        struct object *o = &objects[t->ids[i]];

        result_count(&r, t, t->ids[i], o->in);
        if (o->in) {
            oc_cache_hit(&c, &o->node);
        } else if (o->bytes <= budget) {
            while ((n = oc_cache_evict(&c, o->bytes)) != NULL) {
                OC_CONTAINER(n, struct object, node)->in = false;
            }
            oc_cache_insert(&c, &o->node, oc_hash_key(oc_span(&t->ids[i], sizeof t->ids[i])),
                            o->bytes);
            o->in = true;
        }
    }
    for (uint64_t i = 0; i < t->object_count; i++) {
        objects[i].in = false;
    }
    oc_cache_done(&c);
    return r;
}

/* ---- Belady: a heap of (next use, object), the furthest first; stale pairs are skipped ---- */

struct pair {
    uint32_t next, id;
};
struct heap {
    struct pair *v;
    uint64_t count;
};

static void heap_push(struct heap *h, struct pair p) {
    uint64_t i = h->count++;

    for (; i > 0 && h->v[(i - 1) / 2].next < p.next; i = (i - 1) / 2) {
        h->v[i] = h->v[(i - 1) / 2];
    }
    h->v[i] = p;
}

static void heap_pop(struct heap *h) {
    struct pair last = h->v[--h->count];
    uint64_t i = 0;

    for (uint64_t child; (child = 2 * i + 1) < h->count; i = child) {
        if (child + 1 < h->count && h->v[child + 1].next > h->v[child].next) {
            child++;
        }
        if (h->v[child].next <= last.next) {
            break;
        }
        h->v[i] = h->v[child];
    }
    h->v[i] = last;
}

struct belady {
    struct trace *t;
    struct heap heap;
    uint32_t *due; /* when the object is next used, by id */
    uint64_t used, budget;
};

/* Evict from the furthest on while there is no room and it lies behind `next`; false: no room. */
static bool belady_room(struct belady *b, uint64_t bytes, uint32_t next) {
    while (b->used + bytes > b->budget) {
        struct pair p = b->heap.v[0];
        struct object *o = &objects[p.id];

        OC_CHECK(b->heap.count > 0);
        if (o->in && b->due[p.id] == p.next) {
            if (p.next <= next) {
                return false;
            }
            o->in = false;
            b->used -= o->bytes;
        }
        heap_pop(&b->heap);
    }
    return true;
}

static struct result run_belady(struct trace *t, uint64_t budget) {
    struct belady b = {.t = t, .budget = budget};
    struct result r = {0};
    uint32_t *next = must(malloc(t->count * sizeof *next));

    b.due = must(malloc(t->object_count * sizeof *b.due));
    b.heap.v = must(malloc((t->count + 1) * sizeof *b.heap.v));
    memset(b.due, 0xff, t->object_count * sizeof *b.due);
    for (uint64_t i = t->count; i-- > 0;) {
        next[i] = b.due[t->ids[i]];
        b.due[t->ids[i]] = (uint32_t)i;
    }
    for (uint64_t i = 0; i < t->count; i++) {
        uint32_t id = t->ids[i];
        struct object *o = &objects[id];

        result_count(&r, t, t->ids[i], o->in);
        b.due[id] = next[i];
        if (next[i] == NEVER) {
            b.used -= o->in ? o->bytes : 0;
            o->in = false;
            continue;
        }
        if (!o->in && o->bytes <= budget && belady_room(&b, o->bytes, next[i])) {
            o->in = true;
            b.used += o->bytes;
        }
        if (o->in) {
            heap_push(&b.heap, (struct pair){next[i], id});
        }
    }
    for (uint64_t i = 0; i < t->object_count; i++) {
        objects[i].in = false;
    }
    free(next);
    free(b.due);
    free(b.heap.v);
    return r;
}

int main(int argc, char **argv) {
    struct setup s = {.requests = 2000000,
                      .objects = 50000,
                      .scanned = 100000,
                      .seed = 1,
                      .min_bytes = 1 << 10,
                      .max_bytes = 4 << 20,
                      .skew = 0.9,
                      .cache_share = 0.1,
                      .scan_percent = 15};

    trace_options(&s, argc, argv);
    struct trace t = trace_make(&s);
    uint64_t budget = (uint64_t)((double)t.zipf_bytes * s.cache_share);

    trace_print(&s, &t, budget);
    objects = must(calloc(t.object_count, sizeof *objects));
    for (uint64_t i = 0; i < t.object_count; i++) {
        objects[i].bytes = t.bytes[i];
    }
    for (int p = 0; p < OC_EVICT_POLICIES; p++) {
        struct result r = run_policy(&t, (enum oc_evict_policy)p, budget);

        result_print(oc_evict_policy_name((enum oc_evict_policy)p), &r);
    }
    struct result best = run_belady(&t, budget);
    result_print("belady", &best);
    free(objects);
    trace_free(&t);
    return 0;
}
