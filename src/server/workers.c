/* Worker threads. Every wait of the owner has the same form: it says how many reports it expects,
 * and sleeps until oc_workers_finished has counted them down. */
#include "server/workers.h"

#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>

#include "base/check.h"
#include "base/clock.h"

#define DRAIN_GRACE_MS 10000u
#define FOREVER        UINT64_MAX
#define WAIT_MAX_MS    (UINT64_C(1) << 42) /* more would overflow in nanoseconds */

struct worker_thread {
    struct oc_workers *set;
    unsigned index;
    struct oc_loop *loop;
    pthread_t thread;
    bool started; /* and not joined yet */
    int init_result;
    struct oc_error init_error;
    struct oc_letter letter;
};

struct oc_workers {
    struct oc_workers_config cfg;
    /* The request that the workers' letters stand for. */
    void (*begin)(void *arg, unsigned index);
    void *begin_arg;
    struct oc_rpc_worker *const *drain;
    size_t drain_count;
    uint64_t drain_ms;
    bool timed_out;

    pthread_mutex_t lock; /* a leaf */
    pthread_cond_t changed;
    size_t pending; /* under the lock */
    struct worker_thread workers[];
};

/* ---- waiting ---- */

static void expect(struct oc_workers *set, size_t reports) {
    pthread_mutex_lock(&set->lock);
    set->pending += reports;
    pthread_mutex_unlock(&set->lock);
}

void oc_workers_finished(void *arg) {
    struct oc_workers *set = arg;

    pthread_mutex_lock(&set->lock);
    OC_CHECK(set->pending > 0);
    set->pending--;
    pthread_cond_broadcast(&set->changed);
    pthread_mutex_unlock(&set->lock);
}

static bool wait_reports(struct oc_workers *set, uint64_t timeout_ms) {
    uint64_t deadline_ns =
        oc_mono_ns() + (timeout_ms < WAIT_MAX_MS ? timeout_ms : WAIT_MAX_MS) * OC_NS_PER_MS;
    struct timespec at = {.tv_sec = (time_t)(deadline_ns / OC_NS_PER_S),
                          .tv_nsec = (long)(deadline_ns % OC_NS_PER_S)};

    pthread_mutex_lock(&set->lock);
    while (set->pending > 0 && oc_mono_ns() < deadline_ns) {
        (void)pthread_cond_timedwait(&set->changed, &set->lock, &at); /* the loop checks both */
    }
    set->timed_out = set->pending > 0;
    pthread_mutex_unlock(&set->lock);
    return !set->timed_out;
}

/* ---- start ---- */

static void *worker_main(void *arg) {
    struct worker_thread *w = arg;
    const struct oc_workers_config *cfg = &w->set->cfg;
    int r = cfg->init == NULL ? 0 : cfg->init(cfg->arg, w->index, w->loop, &w->init_error);

    w->init_result = r;
    oc_workers_finished(w->set);
    if (r == 0) {
        oc_loop_run(w->loop);
    }
    if (cfg->done != NULL) {
        cfg->done(cfg->arg, w->index);
    }
    return NULL;
}

static int worker_start(struct oc_workers *set, unsigned index, struct oc_error *err) {
    struct worker_thread *w = &set->workers[index];
    char name[16]; /* the kernel's limit */
    int r = oc_loop_new(&w->loop, err);

    if (r != 0) {
        return r;
    }
    w->set = set;
    w->index = index;
    expect(set, 1);
    int e = pthread_create(&w->thread, NULL, worker_main, w);
    if (e != 0) {
        oc_workers_finished(set);
        return oc_error_errno(err, e, "cannot start a worker thread");
    }
    w->started = true;
    if (snprintf(name, sizeof name, "%s-%u", set->cfg.name, index) > 0) {
        (void)pthread_setname_np(w->thread, name); /* only for people to read */
    }
    return 0;
}

int oc_workers_start(const struct oc_workers_config *cfg, struct oc_workers **ret,
                     struct oc_error *err) {
    struct oc_workers *set = calloc(1, sizeof *set + cfg->count * sizeof(struct worker_thread));
    pthread_condattr_t attr;
    int r = 0;

    if (set == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for worker threads");
    }
    set->cfg = *cfg;
    pthread_mutex_init(&set->lock, NULL);
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&set->changed, &attr);
    pthread_condattr_destroy(&attr);
    for (unsigned i = 0; i < cfg->count && r == 0; i++) {
        r = worker_start(set, i, err);
    }
    OC_CHECK(wait_reports(set, FOREVER));
    for (unsigned i = 0; i < cfg->count && r == 0; i++) {
        const struct worker_thread *w = &set->workers[i];

        if (w->init_result != 0) {
            r = oc_error_set(err, w->init_result, "%s", w->init_error.msg);
        }
    }
    if (r != 0) {
        oc_workers_free(set);
        return r;
    }
    *ret = set;
    return 0;
}

struct oc_loop *oc_workers_loop(const struct oc_workers *set, unsigned index) {
    OC_CHECK(index < set->cfg.count);
    return set->workers[index].loop;
}

/* ---- requests ---- */

/* It waits on a flag of its own, since reports of a wait that timed out may still be due. */
struct worker_run {
    struct oc_letter letter;
    struct oc_workers *set;
    int (*fn)(void *arg, struct oc_error *err);
    void *arg;
    struct oc_error *err;
    int result;
    bool done; /* under the set's lock */
};

static void on_run(struct oc_letter *letter) {
    struct worker_run *run = OC_CONTAINER(letter, struct worker_run, letter);
    struct oc_workers *set = run->set;

    run->result = run->fn(run->arg, run->err);
    pthread_mutex_lock(&set->lock);
    run->done = true;
    pthread_cond_broadcast(&set->changed);
    pthread_mutex_unlock(&set->lock);
}

int oc_workers_run(struct oc_workers *set, unsigned index,
                   int (*fn)(void *arg, struct oc_error *err), void *arg, struct oc_error *err) {
    struct worker_run run = {
        .letter = {.fn = on_run}, .set = set, .fn = fn, .arg = arg, .err = err};

    OC_CHECK(index < set->cfg.count && set->workers[index].started);
    oc_loop_post(set->workers[index].loop, &run.letter);
    pthread_mutex_lock(&set->lock);
    while (!run.done) {
        pthread_cond_wait(&set->changed, &set->lock);
    }
    pthread_mutex_unlock(&set->lock);
    return run.result;
}

/* A worker also reports that `begin` has returned. Only then may the request be replaced. */
static void on_begin(struct oc_letter *letter) {
    struct worker_thread *w = OC_CONTAINER(letter, struct worker_thread, letter);

    w->set->begin(w->set->begin_arg, w->index);
    oc_workers_finished(w->set);
}

static bool request(struct oc_workers *set, void (*begin)(void *arg, unsigned index), void *arg,
                    size_t reports, uint64_t timeout_ms) {
    set->begin = begin;
    set->begin_arg = arg;
    expect(set, set->cfg.count + reports);
    for (unsigned i = 0; i < set->cfg.count; i++) {
        set->workers[i].letter.fn = on_begin;
        oc_loop_post(set->workers[i].loop, &set->workers[i].letter);
    }
    return wait_reports(set, timeout_ms);
}

bool oc_workers_await(struct oc_workers *set, void (*begin)(void *arg, unsigned index), void *arg,
                      uint64_t timeout_ms) {
    return !set->timed_out && request(set, begin, arg, set->cfg.count, timeout_ms);
}

static void begin_drain(void *arg, unsigned index) {
    struct oc_workers *set = arg;

    for (size_t i = 0; i < set->drain_count; i++) {
        if (oc_rpc_worker_loop(set->drain[i]) == set->workers[index].loop) {
            oc_rpc_worker_drain(set->drain[i], set->drain_ms, oc_workers_finished, set);
        }
    }
}

bool oc_workers_drain(struct oc_workers *set, struct oc_rpc_worker *const *rpc, size_t count,
                      uint64_t timeout_ms) {
    if (set->timed_out) {
        return false;
    }
    set->drain = rpc;
    set->drain_count = count;
    set->drain_ms = timeout_ms < WAIT_MAX_MS ? timeout_ms : WAIT_MAX_MS;
    return request(set, begin_drain, set, count, set->drain_ms + DRAIN_GRACE_MS);
}

/* ---- stop ---- */

void oc_workers_stop(struct oc_workers *set) {
    for (unsigned i = 0; set != NULL && i < set->cfg.count; i++) {
        struct worker_thread *w = &set->workers[i];

        if (w->started) {
            oc_loop_stop(w->loop);
            pthread_join(w->thread, NULL);
            w->started = false;
        }
    }
}

void oc_workers_free(struct oc_workers *set) {
    if (set == NULL) {
        return;
    }
    oc_workers_stop(set);
    for (unsigned i = 0; i < set->cfg.count; i++) {
        oc_loop_free(set->workers[i].loop);
    }
    pthread_cond_destroy(&set->changed);
    pthread_mutex_destroy(&set->lock);
    free(set);
}
