/* The cleanings of a directory. One can take many seconds, so they have an I/O thread of their own:
 * writes never wait for an erasure, and no stream of writes can hold an erasure up. */
#include "kv/ssd/path.h"

#define CLEANINGS_NS (OC_NS_PER_S / 2) /* after which a job begins no further one */

/* On an I/O thread. A segment that has been deleted meanwhile fails, and has no entries to lose. A
 * stop waits for the job's end. */
static void clean_segments(struct oc_job *job) {
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, clean_job);
    uint64_t end_ns = oc_mono_ns() + CLEANINGS_NS;

    for (size_t i = 0; i < p->cleanings.count; i++) {
        struct oc_kv_cleaning *c = &p->cleanings.items[i];

        c->is_postponed = i > 0 && oc_mono_ns() > end_ns;
        c->failed = c->failed || (!c->is_postponed && oc_kv_files_clean(&p->files, c) != 0);
    }
}

static void on_cleaned(struct oc_job *job) {
    struct oc_kv_path *p = OC_CONTAINER(job, struct oc_kv_path, clean_job);

    p->cleaner = OC_KV_CLEANER_ENDED;
    oc_kv_ssd_wake(p->ssd);
}

void oc_kv_path_end_cleanings(struct oc_kv_path *p) {
    OC_CHECK(!p->writing);
    if (p->cleaner == OC_KV_CLEANER_ENDED) {
        oc_kv_cleanings_commit(&p->ssd->index, &p->volume, &p->cleanings);
        p->cleaner = OC_KV_CLEANER_IDLE;
    }
}

void oc_kv_path_clean(struct oc_kv_path *p) {
    struct oc_kv_ssd *ssd = p->ssd;

    OC_CHECK(!p->writing);
    if (p->cleaner != OC_KV_CLEANER_IDLE) {
        return;
    }
    if (p->error == 0 && oc_kv_volume_is_erased(&ssd->index, &p->volume) &&
        p->saved_version == oc_kv_store_epochs_version(ssd->store)) {
        p->erased_version = p->saved_version;
    }
    oc_kv_cleanings_plan(&ssd->index, &p->volume, &p->cleanings);
    if (p->cleanings.count > 0) {
        p->cleaner = OC_KV_CLEANER_RUNS;
        p->clean_start_ns = oc_mono_ns();
        p->clean_job = (struct oc_job){.run = clean_segments, .done = on_cleaned};
        OC_CHECK(oc_movers_submit(p->threads, ssd->loop, &p->clean_job) == 0);
    } else if (p->volume.cleaning_count > 0) {
        oc_kv_ssd_wake(ssd);
    }
}

bool oc_kv_ssd_is_erased(const struct oc_kv_ssd *ssd) {
    for (const struct oc_kv_path *p = ssd->paths; p < ssd->paths + ssd->path_count; p++) {
        if (oc_kv_path_is_left_out(p) || p->has_leftovers ||
            p->erased_version != oc_kv_store_epochs_version(ssd->store)) {
            return false;
        }
    }
    return true;
}
