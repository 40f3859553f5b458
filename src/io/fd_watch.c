/* Descriptors that are neither TCP nor UDP sockets, in the loop's epoll set. */
#include <stdlib.h>

#include "io/loop_impl.h"

struct oc_fd_watch {
    struct oc_poll poll;
    struct oc_deferred freed;
    struct oc_loop *loop;
    int fd;
    void (*fn)(void *arg); /* NULL: waiting to be freed */
    void *arg;
};

static void ready(struct oc_poll *p, uint32_t events) {
    struct oc_fd_watch *w = OC_CONTAINER(p, struct oc_fd_watch, poll);

    (void)events; /* the user's next read tells which */
    if (w->fn != NULL) {
        w->fn(w->arg);
    }
}

int oc_fd_watch_new(struct oc_loop *loop, int fd, void (*fn)(void *arg), void *arg,
                    struct oc_fd_watch **ret) {
    struct oc_fd_watch *w = malloc(sizeof *w);

    if (w == NULL) {
        return OC_E_EXHAUSTED;
    }
    *w = (struct oc_fd_watch){.poll = {ready}, .loop = loop, .fd = fd, .fn = fn, .arg = arg};
    int r = oc_loop_poll_add(loop, fd, EPOLLIN | EPOLLET, &w->poll);
    if (r != 0) {
        free(w);
        return r;
    }
    *ret = w;
    return 0;
}

static void free_deferred(struct oc_deferred *d) {
    free(OC_CONTAINER(d, struct oc_fd_watch, freed));
}

void oc_fd_watch_free(struct oc_fd_watch *w) {
    if (w == NULL) {
        return;
    }
    oc_loop_poll_remove(w->loop, w->fd);
    if (!w->loop->running) {
        free(w);
        return;
    }
    w->fn = NULL;
    w->freed.fn = free_deferred;
    oc_loop_defer(w->loop, &w->freed); /* an event of this iteration may still point here */
}
