/* How long one round of syncs takes behind many new value files: the time of the tick that is due
 * after so many puts under -sync interval. Values are put again in each round, so the files of the
 * round before are removed in between. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "base/check.h"
#include "base/clock.h"
#include "core/seglog/format.h"
#include "io/disk.h"
#include "io/loop.h"
#include "store/objects/objects.h"

#define FILES_MAX 65536u

static uint8_t value[OC_CHUNK_BYTES]; /* of whatever bytes */

static void fail(const char *what, const struct oc_error *err) {
    fprintf(stderr, "%s: %s\n", what, err->msg);
    exit(1);
}

static void put(struct oc_objects *s, unsigned id, uint64_t len) {
    struct oc_upload *u = NULL;
    struct oc_error err = {0};
    struct oc_batch b;
    char text[24];
    int n = snprintf(text, sizeof text, "object/%08u", id);
    int r = oc_upload_begin(s, &u, &err);

    for (uint64_t at = 0; r == 0 && at < len; at += OC_CHUNK_BYTES) {
        r = oc_upload_write(u, value, len - at < OC_CHUNK_BYTES ? (size_t)(len - at) : sizeof value,
                            &err);
    }
    r = r == 0 ? oc_upload_finish(u, &err) : r;
    if (r != 0) {
        fail("a value cannot be written", &err);
    }
    struct oc_write w = {.key = oc_span(text, (size_t)n), .upload = u};
    oc_batch_init(&b);
    oc_batch_add(&b, &w);
    (void)oc_objects_commit(s, &b);
    if (w.result != 0) {
        fail("a value cannot be committed", &err);
    }
    oc_upload_free(u);
}

static unsigned number(int argc, char **argv, int i, unsigned otherwise, unsigned max) {
    unsigned long v = argc > i ? strtoul(argv[i], NULL, 10) : otherwise;

    if (v == 0 || v > max) {
        fprintf(stderr, "%s is not between 1 and %u\n", argv[i], max);
        exit(2);
    }
    return (unsigned)v;
}

int main(int argc, char **argv) {
    struct oc_disk *disk = NULL;
    struct oc_objects *s = NULL;
    struct oc_error err = {0};

    if (argc < 2) {
        fprintf(stderr, "usage: %s DIRECTORY [FILES] [BYTES] [ROUNDS]\n", argv[0]);
        return 2;
    }
    unsigned files = number(argc, argv, 2, 512, FILES_MAX);
    unsigned bytes = number(argc, argv, 3, 300 * 1024, 1u << 30);
    unsigned rounds = number(argc, argv, 4, 5, 1000);
    if (oc_disk_posix_open(argv[1], &disk, &err) != 0) {
        fail("cannot open the directory", &err);
    }
    struct oc_objects_config cfg = {.disk = disk,
                                    .clock = oc_clock_real(),
                                    .seed = 1,
                                    .sync = OC_SYNC_INTERVAL,
                                    .sync_interval_ms = 1};
    if (oc_objects_open(&cfg, &s, &err) != 0 || oc_objects_load(s, &err) != 0) {
        fail("cannot open the store", &err);
    }
    for (unsigned i = 0; i < rounds; i++) {
        for (unsigned id = 0; id < files; id++) {
            put(s, id, bytes);
        }
        uint64_t begin = oc_clock_now(cfg.clock).mono_ns;
        oc_objects_tick(s);
        uint64_t took = oc_clock_now(cfg.clock).mono_ns - begin;
        printf("%u files of %u bytes: %.1f ms\n", files, bytes,
               (double)took / (double)OC_NS_PER_MS);
        (void)fflush(stdout);
    }
    struct oc_objects_stats st;
    oc_objects_stats(s, &st);
    if (st.sync_failures != 0) {
        fprintf(stderr, "%llu syncs failed\n", (unsigned long long)st.sync_failures);
        return 1;
    }
    oc_objects_close(s, true);
    oc_disk_posix_close(disk);
    return 0;
}
