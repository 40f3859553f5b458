/* Mapping and unmapping an engine's memory off the control loop. */
#include "kv/device/region.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "base/check.h"
#include "io/activity.h"

#define DEFAULT_MAP_COUNT 65530u
/* Half of a process's addresses on x86-64. */
#define ADDRESS_BYTES (UINT64_C(1) << 46)
/* For each GPU, so that one that hangs cannot take all of the manager's descriptors. */
#define WAITING_DESCRIPTORS_MAX 2048u

/* A quarter of the kernel's limit is left for channels, threads, malloc and pending unmaps. */
void oc_kv_mappings_init(struct oc_kv_mappings *m, size_t share_count) {
    FILE *file = fopen("/proc/sys/vm/max_map_count", "re");
    uint64_t limit = 0;
    char line[32];

    if (file != NULL) {
        limit = fgets(line, sizeof line, file) != NULL ? strtoull(line, NULL, 10) : 0;
        (void)fclose(file); /* only read */
    }
    oc_kv_ration_init(&m->count, (limit > 0 ? limit : DEFAULT_MAP_COUNT) / 4 * 3, share_count);
    oc_kv_ration_init(&m->bytes, ADDRESS_BYTES, share_count);
}

int oc_kv_mappings_admit(const struct oc_kv_mappings *m, uint8_t share, uint64_t bytes,
                         struct oc_error *err) {
    if (oc_kv_ration_room(&m->count, share) == 0) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "the manager already maps %" PRIu64 " allocations of this tenant "
                            "(free some, or raise vm.max_map_count and restart the manager)",
                            m->count.used[share]);
    }
    if (oc_kv_ration_room(&m->bytes, share) < bytes) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "%" PRIu64 " more bytes exceed this tenant's part of the manager's "
                            "address space",
                            bytes);
    }
    return 0;
}

void oc_kv_region_charge(struct oc_kv_region *r, struct oc_kv_mappings *m, uint8_t share) {
    r->charged = m;
    r->share = share;
    oc_kv_ration_take(&m->count, share, 1);
    oc_kv_ration_take(&m->bytes, share, r->bytes);
}

static void close_descriptor(struct oc_kv_region *r) {
    if (r->gpu != NULL && r->descriptor >= 0) {
        (void)close(r->descriptor); /* nothing was written to it */
        r->descriptor = -1;
        r->gpu->descriptors--;
    }
}

static void unmap(struct oc_job *job) {
    OC_DEVICE_CALL();
    struct oc_kv_region *r = OC_CONTAINER(job, struct oc_kv_region, job);

    oc_shm_done(&r->shm);
    close_descriptor(r);
    if (r->import == OC_KV_IMPORT_OPEN) {
        oc_cuda_import_close(&r->gpu->cuda, &r->allocation);
        r->gpu->handles--;
    }
}

static void unmapped(struct oc_job *job) {
    struct oc_kv_region *r = OC_CONTAINER(job, struct oc_kv_region, job);

    if (r->closed != NULL) {
        r->closed(r->closed_arg);
    }
    OC_CHECK(r->gpu == NULL || pthread_mutex_destroy(&r->lock) == 0);
    free(r);
}

void oc_kv_region_unref(struct oc_kv_region *r) {
    if (--r->refs > 0) {
        return;
    }
    if (r->charged != NULL) {
        oc_kv_ration_give(&r->charged->count, r->share, 1);
        oc_kv_ration_give(&r->charged->bytes, r->share, r->bytes);
    }
    r->job = (struct oc_job){.run = unmap, .done = unmapped};
    struct oc_loop *home = r->closed != NULL ? oc_loop_current() : NULL;
    if (r->background == NULL || oc_movers_submit(r->background, home, &r->job) != 0) {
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
    r->bytes = r->shm.bytes;
    r->background = background;
    r->job = (struct oc_job){.run = populate, .done = populated};
    /* Only pages that the engine has allocated: a sparse file must not cost us its size. */
    r->sparse = fstat(fd, &st) != 0 || st.st_blocks < st.st_size / 512;
    if (!r->sparse && background != NULL && oc_movers_submit(background, loop, &r->job) == 0) {
        r->refs++;
    }
    *ret = r;
    return 0;
}

int oc_kv_region_import(struct oc_kv_region *r, struct oc_error *err) {
    OC_DEVICE_CALL();
    OC_CHECK(pthread_mutex_lock(&r->lock) == 0);
    if (r->import == OC_KV_IMPORT_DUE) {
        if (oc_cuda_import(&r->gpu->cuda, &r->allocation, r->descriptor, &r->error) == 0) {
            r->import = OC_KV_IMPORT_OPEN;
            r->gpu->handles++;
        } else {
            r->import = OC_KV_IMPORT_FAILED;
        }
        close_descriptor(r);
    }
    bool failed = r->import == OC_KV_IMPORT_FAILED;
    OC_CHECK(pthread_mutex_unlock(&r->lock) == 0);
    return failed ? oc_error_set(err, OC_E_PRECONDITION, "%s", r->error.msg) : 0;
}

static void import(struct oc_job *job) {
    /* The first copy reports a failure. */
    (void)oc_kv_region_import(OC_CONTAINER(job, struct oc_kv_region, job), NULL);
}

struct discard {
    struct oc_job job;
    int fd;
};

static void discard(struct oc_job *job) {
    OC_DEVICE_CALL();

    (void)close(OC_CONTAINER(job, struct discard, job)->fd); /* nothing was written to it */
}

static void discarded(struct oc_job *job) {
    free(OC_CONTAINER(job, struct discard, job));
}

void oc_kv_descriptor_discard(struct oc_movers *background, int *fd) {
    struct discard *d;

    if (*fd < 0 || background == NULL || (d = malloc(sizeof *d)) == NULL) {
        return;
    }
    *d = (struct discard){.job = {.run = discard, .done = discarded}, .fd = *fd};
    if (oc_movers_submit(background, NULL, &d->job) == 0) {
        *fd = -1;
    } else {
        free(d);
    }
}

int oc_kv_region_open_gpu(struct oc_loop *loop, struct oc_kv_gpu *gpu,
                          const struct oc_cuda_allocation *allocation, int *fd,
                          struct oc_kv_region **ret, struct oc_error *err) {
    bool by_descriptor = allocation->sharing == OC_CUDA_BY_DESCRIPTOR;

    if (by_descriptor && *fd < 0) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "GPU memory came without its descriptor, or the manager has reached "
                            "its limit on open files");
    }
    if (by_descriptor && gpu->descriptors >= WAITING_DESCRIPTORS_MAX) {
        return oc_error_set(err, OC_E_PRECONDITION, "%u descriptors already wait for this GPU",
                            WAITING_DESCRIPTORS_MAX);
    }
    struct oc_kv_region *r = malloc(sizeof *r);
    if (r == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the manager is out of memory");
    }
    *r = (struct oc_kv_region){.bytes = allocation->bytes,
                               .refs = 1,
                               .background = gpu->threads,
                               .job = {.run = import, .done = populated},
                               .gpu = gpu,
                               .allocation = *allocation,
                               .descriptor = -1};
    if (by_descriptor) {
        r->descriptor = *fd;
        *fd = -1;
        gpu->descriptors++;
    }
    OC_CHECK(pthread_mutex_init(&r->lock, NULL) == 0);
    if (oc_movers_submit(gpu->threads, loop, &r->job) == 0) {
        r->refs++;
    }
    *ret = r;
    return 0;
}
