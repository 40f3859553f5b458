/* A set of worker threads, each with an event loop of its own. One thread that is not among them
 * owns the set: it starts it, asks for work on the loops, and stops it. */
#ifndef OC_SERVER_WORKERS_H
#define OC_SERVER_WORKERS_H

#include "base/err.h"
#include "io/loop.h"
#include "rpc/server.h"

struct oc_workers;

struct oc_workers_config {
    const char *name; /* threads are named "<name>-<index>", cut to 15 bytes */
    unsigned count;
    /* On the worker's thread, before its loop runs. Workers start in parallel. May be NULL. */
    int (*init)(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err);
    /* On the worker's thread, after its loop has stopped or its `init` has failed. May be NULL. */
    void (*done)(void *arg, unsigned index);
    void *arg;
};

/* Returns when every `init` has. If one fails, all workers are stopped and its error is returned.
 */
int oc_workers_start(const struct oc_workers_config *cfg, struct oc_workers **ret,
                     struct oc_error *err);
/* Any thread, until oc_workers_free. */
struct oc_loop *oc_workers_loop(const struct oc_workers *set, unsigned index);

/* Runs `fn` on one worker's loop, waits for it and returns its result. `fn` must not block. */
int oc_workers_run(struct oc_workers *set, unsigned index,
                   int (*fn)(void *arg, struct oc_error *err), void *arg, struct oc_error *err);

/* Runs `begin` on every worker's loop and waits until each has called oc_workers_finished once.
 *
 * False: that took longer than timeout_ms. The workers may then still use the set and `arg`, so
 * free neither; later calls of this function and of oc_workers_drain return false at once. */
bool oc_workers_await(struct oc_workers *set, void (*begin)(void *arg, unsigned index), void *arg,
                      uint64_t timeout_ms);
/* Any thread. `set` is the struct oc_workers, untyped so that this can be passed as a callback. */
void oc_workers_finished(void *set);

/* Drains these RPC workers, each on its loop, which must be one of the set's, and waits for all of
 * them. Calls still open after timeout_ms are reset. False, as above, 10 s after that. */
bool oc_workers_drain(struct oc_workers *set, struct oc_rpc_worker *const *rpc, size_t count,
                      uint64_t timeout_ms);

/* Stops the loops and joins the threads. The loops still accept messages until oc_workers_free,
 * which delivers them: stop other threads that post to them in between. NULL is fine. */
void oc_workers_stop(struct oc_workers *set);
void oc_workers_free(struct oc_workers *set); /* stops first if need be; NULL is fine */

#endif
