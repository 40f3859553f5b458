/* Choosing and opening GPUs. Contexts are created at start, before an engine has taken the GPU's
 * memory for itself. */
#include "kv/device/gpu.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "base/check.h"
#include "base/log.h"
#include "base/minmax.h"
#include "io/host/cpus.h"

#define JOBS_MAX 65536u
/* While some threads compute checksums, this many more keep the link busy. */
#define LINK_THREADS 2u
#define THREADS_MIN  4u

static bool is_only(struct oc_kv_gpu_names names, const char *word) {
    return names.count == 1 && strcmp(names.items[0], word) == 0;
}

int oc_kv_gpu_names_check(struct oc_kv_gpu_names names, struct oc_error *err) {
    if (is_only(names, "auto") || is_only(names, "all") || is_only(names, "none")) {
        return 0;
    }
    for (size_t i = 0; i < names.count; i++) {
        const char *name = names.items[i];
        bool ordinal = name[0] != '\0' && name[strspn(name, "0123456789")] == '\0';

        if (!ordinal && strncmp(name, "GPU-", 4) != 0 && strncmp(name, "MIG-", 4) != 0) {
            return oc_error_set(err, OC_E_INVALID,
                                "--devices: '%.100s' is not a GPU's number or UUID (see nvidia-smi "
                                "-L); auto, all and none must stand alone",
                                name);
        }
    }
    return 0;
}

struct oc_kv_gpu *oc_kv_gpus_find(struct oc_kv_gpus *gpus, const CUuuid *uuid) {
    for (size_t i = 0; i < gpus->count; i++) {
        if (memcmp(&gpus->items[i].cuda.uuid, uuid, sizeof *uuid) == 0) {
            return &gpus->items[i];
        }
    }
    return NULL;
}

struct oc_cuda_queue *oc_kv_gpu_queue(struct oc_kv_gpu *gpu) {
    static _Thread_local struct oc_cuda_queue *mine;

    if (mine == NULL) {
        unsigned index = atomic_fetch_add(&gpu->queues_taken, 1);

        OC_CHECK(index < gpu->thread_count);
        mine = gpu->queues[index];
    }
    return mine;
}

void oc_kv_gpu_failed(struct oc_kv_gpu *gpu, const struct oc_error *why) {
    if (oc_cuda_queue_is_lost(oc_kv_gpu_queue(gpu)) && !atomic_exchange(&gpu->lost, true)) {
        oc_log(OC_LOG_ERROR, "a GPU's CUDA context is lost; restart the manager",
               OC_F_STR("uuid", oc_cuda_name_of(&gpu->cuda.uuid).text),
               OC_F_STR("reason", why->msg));
    }
}

size_t oc_kv_gpus_lost(const struct oc_kv_gpus *gpus) {
    size_t lost = 0;

    for (size_t i = 0; i < gpus->count; i++) {
        lost += gpus->items[i].lost;
    }
    return lost;
}

static void close_gpu(struct oc_kv_gpu *gpu) {
    for (size_t i = 0; i < gpu->thread_count; i++) {
        oc_cuda_queue_free(OC_TAKE(gpu->queues[i]));
    }
    oc_cuda_gpu_close(&gpu->cuda);
}

static int add_gpu(struct oc_kv_gpus *gpus, const struct oc_cuda_gpu *found, struct oc_error *err) {
    int mode = CU_COMPUTEMODE_DEFAULT;

    if (oc_kv_gpus_find(gpus, &found->uuid) != NULL) {
        return 0;
    }
    if (gpus->count == OC_KV_GPUS_MAX) {
        return oc_error_set(err, OC_E_EXHAUSTED, "a manager uses at most %u GPUs", OC_KV_GPUS_MAX);
    }
    /* If this fails, so does the opening. */
    (void)oc_cuda.cuDeviceGetAttribute(&mode, CU_DEVICE_ATTRIBUTE_COMPUTE_MODE, found->device);
    if (mode != CU_COMPUTEMODE_DEFAULT) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "the GPU's compute mode does not let an engine use it beside the "
                            "manager (run nvidia-smi -c DEFAULT)");
    }
    struct oc_kv_gpu *gpu = &gpus->items[gpus->count];
    gpu->cuda = *found;
    gpu->thread_count = gpus->cfg.threads;
    gpu->no_batch = gpus->cfg.no_batch;
    oc_list_init(&gpu->loads);
    oc_list_init(&gpu->waiting_saves);
    int r = oc_cuda_gpu_open(&gpu->cuda, err);
    for (size_t i = 0; r == 0 && i < gpu->thread_count; i++) {
        r = oc_cuda_queue_new(&gpu->cuda, &gpu->queues[i], err);
    }
    if (r != 0 || (r = oc_movers_new(&gpu->threads, gpu->thread_count, JOBS_MAX, err)) != 0) {
        close_gpu(gpu);
        return r;
    }
    gpus->count++;
    oc_log(OC_LOG_INFO, "using a GPU", OC_F_STR("uuid", oc_cuda_name_of(&found->uuid).text));
    return 0;
}

static int add_named(struct oc_kv_gpus *gpus, const char *name, int visible, struct oc_error *err) {
    for (int i = 0; i < visible; i++) {
        struct oc_cuda_gpu found;
        char ordinal[16];
        int r = oc_cuda_gpu_find(i, &found, err);

        if (r != 0) {
            return r;
        }
        (void)snprintf(ordinal, sizeof ordinal, "%d", i);
        /* The UUID of a MIG instance has another prefix. */
        if (strcmp(name, ordinal) == 0 ||
            (strlen(name) > 3 &&
             strcasecmp(name + 3, oc_cuda_name_of(&found.uuid).text + 3) == 0)) {
            return add_gpu(gpus, &found, err);
        }
    }
    return oc_error_set(err, OC_E_NOT_FOUND, "'%.100s' is not among the %d visible GPUs", name,
                        visible);
}

static void note_missing(struct oc_kv_gpus *gpus, const struct oc_error *why) {
    oc_log(OC_LOG_WARN, "cannot use a GPU, so its engines copy through host memory",
           OC_F_STR("reason", why->msg));
    gpus->missing = *why;
}

static unsigned default_threads(size_t gpu_count) {
    uint64_t threads = oc_cpus_usable() / oc_max(gpu_count, 1) + LINK_THREADS;

    return (unsigned)oc_min(oc_max(threads, THREADS_MIN), OC_KV_GPU_THREADS_MAX);
}

static int add_gpus(struct oc_kv_gpus *gpus, struct oc_kv_gpu_names names, struct oc_error *err) {
    int visible = 0, r = oc_cuda_load(err);
    bool lenient = is_only(names, "auto");

    if (r != 0 ||
        (r = oc_cuda_check(oc_cuda.cuDeviceGetCount(&visible), "count the GPUs", err)) != 0) {
        return r;
    }
    bool named = !lenient && !is_only(names, "all");
    if (gpus->cfg.threads == 0) {
        gpus->cfg.threads = default_threads(named ? names.count : (size_t)visible);
    }
    if (named) {
        for (size_t i = 0; r == 0 && i < names.count; i++) {
            r = add_named(gpus, names.items[i], visible, err);
        }
        return r;
    }
    for (int i = 0; i < visible; i++) {
        struct oc_cuda_gpu found;

        if ((r = oc_cuda_gpu_find(i, &found, err)) == 0 && (r = add_gpu(gpus, &found, err)) == 0) {
            continue;
        }
        struct oc_error why = *err;
        (void)oc_error_set(err, r, "%.300s (GPU %d)", why.msg, i);
        if (!lenient) {
            return r;
        }
        note_missing(gpus, err);
    }
    return visible > 0
               ? 0
               : oc_error_set(err, OC_E_PRECONDITION,
                              "no GPU is visible; check nvidia-smi and CUDA_VISIBLE_DEVICES");
}

static bool hides_gpus(const char *list) {
    return list[0] == '\0' || list[0] == '-' || strcmp(list, "none") == 0 ||
           strcmp(list, "void") == 0;
}

/* A GPU is expected where the driver is installed, or where a container has asked for it. CDI sets
 * NVIDIA_VISIBLE_DEVICES=void in containers that do get GPUs; only "none" gives a driver alone. */
static void note_no_gpus(struct oc_kv_gpus *gpus, int code, const struct oc_error *why) {
    const char *shown = getenv("CUDA_VISIBLE_DEVICES"), *asked = getenv("NVIDIA_VISIBLE_DEVICES");
    bool hidden =
        (shown != NULL && hides_gpus(shown)) || (asked != NULL && strcmp(asked, "none") == 0);
    struct oc_error advice;

    if (hidden || (code == OC_E_NOT_FOUND && (asked == NULL || hides_gpus(asked)))) {
        oc_log(OC_LOG_INFO, "running without a GPU", OC_F_STR("reason", why->msg));
    } else if (code == OC_E_NOT_FOUND) {
        (void)oc_error_set(&advice, code,
                           "%.200s (NVIDIA_VISIBLE_DEVICES asks for GPUs; the container may need "
                           "the runtime class nvidia, or --gpus all)",
                           why->msg);
        note_missing(gpus, &advice);
    } else {
        note_missing(gpus, why);
    }
}

int oc_kv_gpus_open(struct oc_kv_gpus *gpus, struct oc_kv_gpu_names names,
                    struct oc_kv_gpu_config cfg, struct oc_error *err) {
    struct oc_error why;

    gpus->cfg = cfg;
    gpus->disabled = names.count == 0 || is_only(names, "none");
    int r = gpus->disabled ? 0 : add_gpus(gpus, names, &why);
    if (r != 0 && !is_only(names, "auto")) {
        return oc_error_set(err, r, "--devices: %.350s", why.msg);
    }
    if (r != 0) {
        note_no_gpus(gpus, r, &why);
    }
    return 0;
}

void oc_kv_gpus_pin(struct oc_kv_gpus *gpus, const struct oc_shm *pool) {
    if (gpus->count == 0) {
        return;
    }
    if (oc_cuda_pin(&gpus->items[0].cuda, pool->base, pool->bytes, &gpus->unpinned) == 0) {
        gpus->pinned = pool;
    } else {
        oc_log(OC_LOG_WARN, "the pool is not pinned, so GPU copies are slower",
               OC_F_STR("reason", gpus->unpinned.msg));
    }
}

void oc_kv_gpus_stop(struct oc_kv_gpus *gpus) {
    for (size_t i = 0; i < gpus->count; i++) {
        oc_movers_free(OC_TAKE(gpus->items[i].threads));
    }
}

void oc_kv_gpus_done(struct oc_kv_gpus *gpus) {
    if (gpus->pinned != NULL) {
        oc_cuda_unpin(&gpus->items[0].cuda, gpus->pinned->base, gpus->pinned->bytes);
    }
    for (size_t i = 0; i < gpus->count; i++) {
        close_gpu(&gpus->items[i]);
    }
}
