/* The same hit ratios through the real store: oc_objects under a small cap, in a directory of its
 * own for each policy. A hit is a lookup that finds the key; a miss puts a value of the object's
 * size. The store keeps part of its cap free and evicts whole segments, so its ratios lie a little
 * below those of the bare policies on the same trace. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "base/check.h"
#include "core/seglog/format.h"
#include "io/loop.h"
#include "io/disk.h"
#include "store/objects/objects.h"
#include "trace.h"

#define TICK_EVERY 64u /* requests */
#define TRIES      100000u

static uint8_t value[OC_CHUNK_BYTES]; /* of whatever bytes */

static void fail(const char *what, const struct oc_error *err) {
    fprintf(stderr, "%s: %s\n", what, err->msg);
    exit(1);
}

/* One put; OC_AGAIN when space has to be made first. */
static int put_small(struct oc_objects *s, struct oc_span key, size_t len) {
    struct oc_batch b;
    struct oc_write w = {.key = key, .value = {value, len, NULL}};

    oc_batch_init(&b);
    oc_batch_add(&b, &w);
    (void)oc_objects_commit(s, &b);
    return w.result;
}

static void make_space(struct oc_objects *s) {
    oc_objects_tick(s);
    (void)oc_objects_reclaim(s);
}

static int put_large(struct oc_objects *s, struct oc_span key, uint64_t len) {
    struct oc_upload *u = NULL;
    int r = oc_upload_begin(s, &u, NULL);

    for (uint64_t at = 0; r == 0 && at < len; at += OC_CHUNK_BYTES) {
        size_t n = len - at < OC_CHUNK_BYTES ? (size_t)(len - at) : OC_CHUNK_BYTES;

        r = OC_AGAIN;
        for (unsigned i = 0; r == OC_AGAIN && i < TRIES; i++) {
            r = oc_upload_write(u, value, n, NULL);
            if (r == OC_AGAIN) {
                make_space(s);
            }
        }
    }
    r = r == 0 ? oc_upload_finish(u, NULL) : r;
    if (r == 0) {
        struct oc_batch b;
        struct oc_write w = {.key = key, .upload = u};

        oc_batch_init(&b);
        oc_batch_add(&b, &w);
        (void)oc_objects_commit(s, &b);
        r = w.result;
    }
    if (u != NULL) {
        oc_upload_free(u);
    }
    return r;
}

static void put(struct oc_objects *s, struct oc_span key, uint64_t len) {
    int r = OC_AGAIN;

    for (unsigned i = 0; r == OC_AGAIN && i < TRIES; i++) {
        r = len <= OC_INLINE_MAX ? put_small(s, key, (size_t)len) : put_large(s, key, len);
        if (r == OC_AGAIN) {
            make_space(s);
        }
    }
    if (r != 0) {
        fprintf(stderr, "a put of %llu bytes failed: %d\n", (unsigned long long)len, r);
        exit(1);
    }
}

static struct result run(const struct trace *t, enum oc_evict_policy policy, uint64_t cap,
                         const char *dir) {
    struct oc_disk *disk = NULL;
    struct oc_objects *s = NULL;
    struct result r = {0};
    struct oc_error err;

    if (oc_disk_posix_open(dir, &disk, &err) != 0) {
        fail("cannot open the directory", &err);
    }
    struct oc_objects_config cfg = {.disk = disk,
                                    .clock = oc_clock_real(),
                                    .seed = 1,
                                    .max_disk_bytes = cap,
                                    .reclaim = true,
                                    .policy = policy};
    if (oc_objects_open(&cfg, &s, &err) != 0 || oc_objects_load(s, &err) != 0) {
        fail("cannot open the store", &err);
    }
    for (uint64_t i = 0; i < t->count; i++) {
        struct oc_object obj;
        char text[24];
        int n = snprintf(text, sizeof text, "object/%08x", t->ids[i]);
        struct oc_span key = oc_span(text, (size_t)n);
        int hit = oc_objects_find(s, key, &obj) == 0;

        result_count(&r, t, t->ids[i], hit);
        if (!hit) {
            put(s, key, t->bytes[t->ids[i]]);
        }
        if (i % TICK_EVERY == 0) {
            oc_objects_tick(s);
        }
        for (unsigned k = 0; k < 4 && oc_objects_reclaim(s); k++) {
        }
    }
    oc_objects_close(s, true);
    oc_disk_posix_close(disk);
    return r;
}

int main(int argc, char **argv) {
    struct setup s = {.requests = 20000,
                      .objects = 3000,
                      .scanned = 6000,
                      .seed = 1,
                      .min_bytes = 1 << 10,
                      .max_bytes = 4 << 20,
                      .skew = 0.9,
                      .cache_share = 0.1,
                      .scan_percent = 15};

    if (argc < 2) {
        fprintf(stderr, "usage: %s DIRECTORY [OPTIONS of evict_bench]\n", argv[0]);
        return 2;
    }
    trace_options(&s, argc - 1, argv + 1);
    struct trace t = trace_make(&s);
    uint64_t cap = (uint64_t)((double)t.zipf_bytes * s.cache_share);

    trace_print(&s, &t, cap);
    for (int p = 0; p < OC_EVICT_POLICIES; p++) {
        const char *name = oc_evict_policy_name((enum oc_evict_policy)p);
        char dir[4096];
        int n = snprintf(dir, sizeof dir, "%s/%s", argv[1], name);

        OC_CHECK(n > 0 && (size_t)n < sizeof dir);
        struct result r = run(&t, (enum oc_evict_policy)p, cap, dir);
        result_print(name, &r);
    }
    trace_free(&t);
    return 0;
}
