/* A future takes over the memory of an operation's result, and wakes one waiting thread. */
#include <semaphore.h>
#include <stdlib.h>

#include "client/client_internal.h"

struct ocache_future {
    sem_t ended;
    bool seen; /* the waiter has consumed `ended` */
    struct ocache_result result;
    char message[sizeof((struct cl_op *)NULL)->message];
    /* What the result points into. */
    uint8_t *gathered;
    struct ocache_item *items;
    struct ocache_list *list;
    struct ocache_topology *topology;
};

struct ocache_future *ocache_future_new(void) {
    struct ocache_future *future = calloc(1, sizeof *future);

    if (future != NULL) {
        OC_CHECK(sem_init(&future->ended, 0, 0) == 0);
    }
    return future;
}

void ocache_future_done(void *user, const struct ocache_result *result) {
    struct ocache_future *future = user;
    struct cl_op *op =
        OC_CONTAINER((struct ocache_result *)(uintptr_t)result, struct cl_op, result);

    OC_MAGIC_CHECK(op, CL_OP_MAGIC);
    memcpy(future->message, op->message, sizeof future->message);
    future->result = *result;
    future->result.message = future->message;
    future->gathered = OC_TAKE(op->gathered);
    future->items = OC_TAKE(op->items);
    future->list = OC_TAKE(op->list);
    future->topology = OC_TAKE(op->topology);
    OC_CHECK(sem_post(&future->ended) == 0);
}

const struct ocache_result *ocache_future_wait(struct ocache_future *future) {
    if (!future->seen && sem_wait(&future->ended) != 0) {
        return NULL;
    }
    future->seen = true;
    return &future->result;
}

void ocache_future_free(struct ocache_future *future) {
    if (future == NULL) {
        return;
    }
    OC_CHECK(sem_destroy(&future->ended) == 0);
    free(future->gathered);
    free(future->items);
    ocache_list_free(future->list);
    ocache_topology_free(future->topology);
    free(future);
}
