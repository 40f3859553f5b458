/* The upgrade from format 1, with crashes. In these runs the first life writes no stamps or
 * markers, and has no step back of the clock, which the time of format 1 never followed. So its
 * files differ from format 1 only in the format numbers and in the last part of CLOCK's slots. */
#include <stdio.h>
#include <string.h>

#include "base/check.h"
#include "base/hash.h"
#include "core/seglog/hlc.h"
#include "sim_state.h"

/* See store/log/vclock.c. */
#define CLOCK_TIME_AT    64u
#define CLOCK_TIME_BYTES 32u
#define CLOCK_RUN_AT     160u
#define CLOCK_RUN_BYTES  488u /* with all that follows it */
#define CRASHES          4u

bool sim_upgrades(const struct sim *s) {
    return s->seed % 5 == 0;
}

bool sim_is_format_1(const struct sim *s) {
    return sim_upgrades(s) && s->life == 0;
}

static void overwrite(const struct oc_disk *disk, const char *path, uint64_t at,
                      struct iovec bytes) {
    struct oc_file *f = NULL;

    OC_CHECK(disk->open(disk->ctx, path, OC_OPEN_WRITE, &f, NULL) == 0);
    OC_CHECK(disk->pwritev(f, &bytes, 1, at, NULL) == 0 && disk->sync(f, NULL) == 0);
    disk->close(f);
}

/* In a structure of `len` bytes at `at` that ends with its checksum, unless it is missing or
 * damaged. */
static void set_format_1(const struct oc_disk *disk, const char *path, uint64_t at, size_t len,
                         size_t format_at) {
    uint8_t bytes[OC_CKPT_HEADER_BYTES];
    struct oc_file *f = NULL;

    if (disk->open(disk->ctx, path, OC_OPEN_READ, &f, NULL) != 0) {
        return;
    }
    int64_t n = disk->pread(f, bytes, len, at, false, NULL);
    disk->close(f);
    if (n == (int64_t)len && oc_load32(bytes + len - 4) == oc_crc32c(0, bytes, len - 4)) {
        oc_store32(bytes + format_at, 1);
        oc_store32(bytes + len - 4, oc_crc32c(0, bytes, len - 4));
        overwrite(disk, path, at, (struct iovec){bytes, len});
    }
}

static int downgrade_segment(void *arg, const char *name, uint64_t size_bytes) {
    const struct sim *s = arg;
    char path[128];

    (void)size_bytes;
    (void)snprintf(path, sizeof path, "seg/%s", name);
    set_format_1(s->cfg.disk, path, 0, OC_SEG_HEADER_BYTES, offsetof(struct oc_seg_header, format));
    return 0;
}

static void downgrade(struct sim *s) {
    const struct oc_disk *disk = s->cfg.disk;
    char text[] = "ocache objects 1\n";
    uint8_t zeros[CLOCK_RUN_BYTES] = {0};

    overwrite(disk, "FORMAT", 0, (struct iovec){text, sizeof text - 1});
    OC_CHECK(disk->list_dir(disk->ctx, "seg", downgrade_segment, s, NULL) == 0);
    set_format_1(disk, "checkpoint", 0, OC_CKPT_HEADER_BYTES,
                 offsetof(struct oc_ckpt_header, format));
    for (uint64_t at = 0; at <= OC_CLOCK_STRIDE; at += OC_CLOCK_STRIDE) {
        set_format_1(disk, "CLOCK", at + CLOCK_TIME_AT, CLOCK_TIME_BYTES, CLOCK_TIME_BYTES - 8);
        overwrite(disk, "CLOCK", at + CLOCK_RUN_AT, (struct iovec){zeros, sizeof zeros});
    }
}

void sim_upgrade(struct sim *s, enum sim_ending end) {
    downgrade(s);
    for (unsigned i = 0; i < CRASHES; i++) {
        struct oc_objects *store = NULL;
        uint64_t call = 1 + sim_below(s, 2 + 2 * i);

        sim_disk_die_at(s->disk, call);
        if (oc_objects_open(&s->cfg, &store, NULL) == 0) {
            (void)oc_objects_load(store, NULL); /* the start that follows must succeed */
            oc_objects_close(store, false);
        }
        /* After a mere death the model expects the page cache to be there. */
        bool power = end != SIM_DEATH && sim_below(s, 2) == 0;
        sim_tell(s, "the upgrade ends at call %llu%s", (unsigned long long)call,
                 power ? " with a power loss" : "");
        if (power) {
            sim_disk_power_loss(s->disk);
        } else {
            sim_disk_restart(s->disk);
        }
    }
}
