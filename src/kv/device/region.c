/* Mapping and unmapping an engine's memory off the control loop. */
#include "kv/device/region.h"

#include <stdlib.h>
#include <sys/stat.h>

static void unmap(struct oc_job *job) {
    oc_shm_done(&OC_CONTAINER(job, struct oc_kv_region, job)->shm);
}

static void unmapped(struct oc_job *job) {
    free(OC_CONTAINER(job, struct oc_kv_region, job));
}

void oc_kv_region_unref(struct oc_kv_region *r) {
    if (--r->refs > 0) {
        return;
    }
    r->job = (struct oc_job){.run = unmap, .done = unmapped};
    if (r->background == NULL || oc_movers_submit(r->background, NULL, &r->job) != 0) {
        unmap(&r->job);
        unmapped(&r->job);
    }
}

static void populate(struct oc_job *job) {
    /* If this fails, the first copies map the pages. */
    (void)oc_shm_populate(&OC_CONTAINER(job, struct oc_kv_region, job)->shm, NULL);
}

static void populated(struct oc_job *job) {
    struct oc_kv_region *r = OC_CONTAINER(job, struct oc_kv_region, job);

    if (oc_loop_current() == NULL) {
        r->background = NULL; /* the loop has stopped, and the threads before it */
    }
    oc_kv_region_unref(r);
}

int oc_kv_region_open(struct oc_loop *loop, struct oc_movers *background, int fd, uint64_t bytes,
                      struct oc_kv_region **ret, struct oc_error *err) {
    struct oc_kv_region *r = calloc(1, sizeof *r);
    struct stat st;

    if (r == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager is out of memory");
    }
    int code = oc_shm_import(&r->shm, fd, bytes, err);
    if (code != 0) {
        free(r);
        return code;
    }
    r->refs = 1;
    r->background = background;
    r->job = (struct oc_job){.run = populate, .done = populated};
    /* Only pages that the engine has allocated: a sparse file must not cost us its size. */
    if (fstat(fd, &st) == 0 && (uint64_t)st.st_blocks * 512 >= bytes && background != NULL &&
        oc_movers_submit(background, loop, &r->job) == 0) {
        r->refs++;
    }
    *ret = r;
    return 0;
}
