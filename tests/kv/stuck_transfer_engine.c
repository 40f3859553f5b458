/* A libtransfer_engine.so for the faults that the real one does not produce on demand. Its READs
 * stay in flight until the file STUCK_UNTIL exists. They then write wrong bytes and end.
 * STUCK_FAULT says how it behaves meanwhile: "submit" fails after starting half of the tasks,
 * "status" fails every query, "timeout" reports timeouts, "open" blocks in openSegmentNoCache, and
 * "waiting" only waits. It writes a line to standard error for each batch. */
#include <glob.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kv/transfer/mooncake_api.h"

#define STATUS_TIMEOUT 5
#define BUSY           4

struct batch {
    size_t count;
    bool ended[128];
    struct oc_te_request requests[128];
};

static struct batch batches[4096];
static size_t batch_count, outstanding;

static bool is_fault(const char *name) {
    const char *fault = getenv("STUCK_FAULT");

    return fault != NULL && strcmp(fault, name) == 0;
}

static bool is_released(void) {
    const char *path = getenv("STUCK_UNTIL");

    return path != NULL && access(path, F_OK) == 0;
}

__attribute__((constructor)) static void report_threads(void) {
    glob_t threads;

    if (glob("/proc/self/task/*", 0, NULL, &threads) == 0) {
        (void)fprintf(stderr, "loaded beside %zu other threads\n", threads.gl_pathc - 1);
        globfree(&threads);
    }
}

#define EXPORT(name)                                                                               \
    __attribute__((visibility("default"))) __typeof__(*(struct oc_te_api){0}.name) name
EXPORT(createTransferEngine);
EXPORT(installTransport);
EXPORT(getLocalIpAndPort);
EXPORT(registerLocalMemory);
EXPORT(openSegmentNoCache);
EXPORT(allocateBatchID);
EXPORT(submitTransfer);
EXPORT(getTransferStatus);
EXPORT(freeBatchID);
EXPORT(destroyTransferEngine);

void *createTransferEngine(const char *metadata, const char *name, const char *host, uint64_t port,
                           int discover) {
    (void)metadata, (void)name, (void)host, (void)port, (void)discover;
    return batches;
}

void *installTransport(void *engine, const char *protocol, void **args) {
    const char *affinity = getenv("MC_ENABLE_DEST_DEVICE_AFFINITY");

    (void)args;
    (void)fprintf(stderr, "installed %s, affinity %d\n", protocol, affinity != NULL);
    return engine;
}

int getLocalIpAndPort(void *engine, char *ret, size_t len) {
    (void)engine;
    return snprintf(ret, len, "127.0.0.1:1") < 0;
}

int registerLocalMemory(void *engine, void *base, size_t len, const char *location, int remote) {
    (void)engine, (void)base, (void)len, (void)location, (void)remote;
    return 0;
}

int32_t openSegmentNoCache(void *engine, const char *name) {
    (void)engine, (void)name;
    while (is_fault("open") && !is_released()) {
        usleep(10000);
    }
    return 1;
}

uint64_t allocateBatchID(void *engine, size_t tasks) {
    (void)engine;
    return tasks <= 128 && batch_count < 4096 ? batch_count++ : OC_TE_INVALID_BATCH;
}

int submitTransfer(void *engine, uint64_t batch, struct oc_te_request *requests, size_t count) {
    struct batch *b = &batches[batch];

    (void)engine;
    b->count = is_fault("submit") ? count / 2 : count;
    memcpy(b->requests, requests, count * sizeof *requests);
    outstanding += b->count;
    (void)fprintf(stderr, "outstanding=%zu\n", outstanding);
    return is_fault("submit");
}

int getTransferStatus(void *engine, uint64_t batch, size_t task, struct oc_te_status *ret) {
    struct batch *b = &batches[batch];

    (void)engine;
    if (task >= b->count) {
        return 1;
    }
    if (!b->ended[task] && is_released()) {
        memset(b->requests[task].local, 'x', b->requests[task].len);
        b->ended[task] = true;
    }
    *ret = (struct oc_te_status){b->ended[task]        ? OC_TE_COMPLETED
                                 : is_fault("timeout") ? STATUS_TIMEOUT
                                                       : OC_TE_WAITING,
                                 0};
    return !b->ended[task] && is_fault("status");
}

int freeBatchID(void *engine, uint64_t batch) {
    (void)engine;
    if (memchr(batches[batch].ended, false, batches[batch].count) != NULL) {
        return BUSY;
    }
    outstanding -= batches[batch].count;
    return 0;
}

void destroyTransferEngine(void *engine) {
    (void)engine;
}
