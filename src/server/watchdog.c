/* The watchdog's loop samples the threads of its group, and core/stall judges each. */
#include "server/watchdog.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#include "server/standby.h"
#include "server/workers.h"

/* While the standby serves. It refuses requests, so it must end soon after the stall. */
#define STANDBY_SAMPLE_MS 50u

struct oc_watchdog {
    oc_watchdog_report_fn *report;
    void *arg;
    uint64_t group;
    struct oc_workers *thread;
    struct oc_timer timer;
    _Atomic bool stuck;

    pthread_mutex_t lock;            /* the rest */
    const struct oc_loop *http_loop; /* NULL until it is armed */
    const struct oc_listener *http;
    struct oc_standby standby;
};

/* The result of one round of samples. */
struct watch_round {
    struct oc_watchdog *watchdog;
    bool stuck, http_stalled;
};

static void (*supervisor)(bool stuck);

void oc_watchdog_set_supervisor(void (*fn)(bool stuck)) {
    supervisor = fn;
}

static void report_change(const struct oc_watchdog *w, const struct oc_activity_sample *sample,
                          const struct oc_stall *before) {
    const struct oc_stall *stall = sample->stall;
    uint64_t stalled_ns = stall->stalled_ns;
    const char *what = "has waited for a disk or driver for";
    const char *advice = "check the device and the kernel's log";
    char name[16] = "(unnamed)", text[128];

    if (stall->state == OC_STALL_RUNNING) {
        what = "runs again after";
        advice = NULL;
        stalled_ns = before->stalled_ns;
    } else if (stall->state == OC_STALL_STUCK) {
        what = "is stuck: its event loop has made no progress for";
        if (stall->unexcused_ns >= OC_STALL_NS) {
            advice = "restart the process, and report this as a bug";
        }
    }
    (void)pthread_getname_np(sample->thread, name, sizeof name); /* it needs /proc */
    (void)snprintf(text, sizeof text, "thread %s %s %" PRIu64 " s", name, what,
                   (uint64_t)(stalled_ns / OC_NS_PER_S));
    w->report(w->arg, text, advice);
}

static void judge(void *arg, const struct oc_activity_sample *sample) {
    struct watch_round *round = arg;
    const struct oc_stall before = *sample->stall;
    enum oc_stall_state state = oc_stall_step(sample->stall, &sample->values);

    if (state == OC_STALL_STUCK) {
        round->stuck = true;
        atomic_store(&round->watchdog->stuck, true); /* before the log says so */
    }
    if (state != OC_STALL_RUNNING && sample->loop == round->watchdog->http_loop) {
        round->http_stalled = true;
    }
    if (state != before.state) {
        report_change(round->watchdog, sample, &before);
    }
}

static void on_timer(struct oc_timer *timer) {
    struct oc_watchdog *w = OC_CONTAINER(timer, struct oc_watchdog, timer);
    struct watch_round round = {.watchdog = w};

    pthread_mutex_lock(&w->lock);
    if (w->http_loop != NULL) {
        oc_activity_sample(w->group, judge, &round);
    }
    atomic_store(&w->stuck, round.stuck);
    oc_standby_step(&w->standby, round.http_stalled ? w->http : NULL);
    pthread_mutex_unlock(&w->lock);
    if (supervisor != NULL) {
        supervisor(round.stuck);
    }
    uint64_t next_ms = w->standby.state == OC_STANDBY_OFF ? OC_STALL_SAMPLE_MS : STANDBY_SAMPLE_MS;

    (void)OC_COUNT(oc_timer_start(timer, next_ms, next_ms) == 0);
}

static int thread_init(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct oc_watchdog *w = arg;

    (void)index; /* there is one */
    oc_timer_init(&w->timer, loop, on_timer);
    if (oc_timer_start(&w->timer, OC_STALL_SAMPLE_MS, OC_STALL_SAMPLE_MS) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the watchdog");
    }
    return 0;
}

static void thread_done(void *arg, unsigned index) {
    struct oc_watchdog *w = arg;

    (void)index; /* there is one */
    oc_standby_done(&w->standby);
}

int oc_watchdog_new(oc_watchdog_report_fn *report, void *arg, struct oc_watchdog **ret,
                    struct oc_error *err) {
    struct oc_watchdog *w = calloc(1, sizeof *w);

    if (w == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for the watchdog");
    }
    w->report = report;
    w->arg = arg;
    w->group = oc_activity_new_group();
    w->standby.stuck = &w->stuck;
    pthread_mutex_init(&w->lock, NULL);
    const struct oc_workers_config thread = {
        .name = "watchdog", .count = 1, .init = thread_init, .done = thread_done, .arg = w};
    int r = oc_workers_start(&thread, &w->thread, err);

    if (r != 0) {
        oc_watchdog_free(w);
        return r;
    }
    *ret = w;
    return 0;
}

void oc_watchdog_free(struct oc_watchdog *w) {
    if (w != NULL) {
        oc_workers_free(w->thread);
        pthread_mutex_destroy(&w->lock);
        free(w);
    }
}

uint64_t oc_watchdog_group(const struct oc_watchdog *w) {
    return w->group;
}

void oc_watchdog_arm(struct oc_watchdog *w, const struct oc_loop *loop,
                     const struct oc_listener *http, struct oc_tls *tls) {
    pthread_mutex_lock(&w->lock);
    w->http_loop = loop;
    w->http = http;
    w->standby.tls = tls;
    pthread_mutex_unlock(&w->lock);
}

void oc_watchdog_release_port(struct oc_watchdog *w) {
    pthread_mutex_lock(&w->lock);
    w->http = NULL;
    pthread_mutex_unlock(&w->lock);
}

bool oc_watchdog_stuck(const struct oc_watchdog *w) {
    return w != NULL && atomic_load(&w->stuck);
}

void oc_watchdog_refuse(struct oc_http *req, const char *reason) {
    char body[128];

    (void)snprintf(body, sizeof body, "{\"status\":\"not_ready\",\"reason\":\"%s\"}", reason);
    oc_http_reply(req, 503, "application/json", oc_span_str(body));
}
