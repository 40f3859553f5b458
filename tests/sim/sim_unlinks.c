/* The linker routes oc_valfile_doom through here, which tells where the log ended when a file
 * became obsolete. The disk reports its removal. */
#include "sim_unlinks.h"

#include <stdio.h>
#include <string.h>

#include "base/check.h"
#include "store/log/seglog.h"

#define OBSOLETE_MAX 4096u

static struct {
    const struct oc_seglog *log;
    char *fault;
    size_t fault_len, count;
    struct obsolete {
        char path[OC_PATH_BYTES];
        struct oc_log_pos successor_end;
        uint64_t void_epoch;
    } files[OBSOLETE_MAX];
} watch;

void real_doom(struct oc_seglog *log, uint64_t file,
               uint64_t len) __asm__("__real_oc_valfile_doom");
void note_doom(struct oc_seglog *log, uint64_t file,
               uint64_t len) __asm__("__wrap_oc_valfile_doom");

void note_doom(struct oc_seglog *log, uint64_t file, uint64_t len) {
    OC_CHECK(watch.count < OBSOLETE_MAX);
    struct obsolete *o = &watch.files[watch.count++];

    oc_file_path(o->path, OC_KIND_VALUE, file);
    o->successor_end = log->end;
    o->void_epoch = log->void_epoch;
    watch.log = log;
    real_doom(log, file, len);
}

static void check_removal(const char *path) {
    for (size_t i = 0; i < watch.count; i++) {
        const struct obsolete *o = &watch.files[i];
        struct oc_log_pos needed = o->successor_end, marked = watch.log->marked;

        if (strcmp(o->path, path) != 0) {
            continue;
        }
        if (o->void_epoch != watch.log->void_epoch &&
            oc_log_pos_compare(watch.log->void_from, needed) < 0) {
            needed = watch.log->void_from; /* a failed sync took the log's end back */
        }
        if (oc_log_pos_compare(marked, needed) < 0 && watch.fault[0] == 0) {
            (void)snprintf(watch.fault, watch.fault_len,
                           "I21: %s was removed before the log was marked past its successor",
                           path);
        }
        watch.files[i] = watch.files[--watch.count];
        return;
    }
}

void sim_unlinks_watch(struct sim_disk *disk, char *fault, size_t fault_len) {
    watch.count = 0;
    watch.fault = fault;
    watch.fault_len = fault_len;
    sim_disk_on_removal(disk, check_removal);
}
