/* The membership's thread, and what other threads ask of it. */
#include "base/check.h"
#include "object/membership/membership_int.h"

static void *thread_main(void *arg) {
    struct oc_membership *m = (struct oc_membership *)arg;

    oc_loop_run(m->loop);
    return NULL;
}

int oc_membership_start(const struct oc_membership_config *cfg, struct oc_membership **ret,
                        struct oc_error *err) {
    struct oc_membership *m = NULL;
    int r = oc_membership_new(cfg, &m, err);

    if (r != 0) {
        return r;
    }
    int e = pthread_create(&m->thread, NULL, thread_main, m);

    if (e != 0) {
        oc_membership_free(m);
        return oc_error_errno(err, e, "cannot start the membership thread");
    }
    (void)pthread_setname_np(m->thread, "oc-membership"); /* a name for people */
    oc_loop_post(m->loop, &m->begin);
    *ret = m;
    return 0;
}

uint16_t oc_membership_port(const struct oc_membership *m) {
    return m->bound.port;
}

void oc_membership_ready(struct oc_membership *m) {
    if (!atomic_exchange(&m->ready_told, true)) { /* the letter is one */
        oc_loop_post(m->loop, &m->ready);
    }
}

void oc_membership_set_writable(struct oc_membership *m, bool writable) {
    atomic_store(&m->unwritable, !writable);
}

void oc_membership_set_held(struct oc_membership *m, bool held) {
    atomic_store(&m->held, held);
}

void oc_membership_set_home(struct oc_membership *m, uint64_t home) {
    atomic_store(&m->home, home);
    if (!atomic_exchange(&m->home_posted, true)) {
        oc_loop_post(m->loop, &m->new_home);
    }
}

static bool wait_until(struct oc_membership *m, uint64_t deadline_ns) {
    struct timespec at = {.tv_sec = (time_t)(deadline_ns / OC_NS_PER_S),
                          .tv_nsec = (long)(deadline_ns % OC_NS_PER_S)};

    return pthread_cond_timedwait(&m->changed, &m->lock, &at) == 0 ||
           oc_clock_now(oc_clock_real()).mono_ns < deadline_ns;
}

void oc_membership_leave(struct oc_membership *m, uint64_t wait_ms) {
    uint64_t deadline = oc_clock_now(oc_clock_real()).mono_ns + wait_ms * OC_NS_PER_MS;
    bool in_time = true;

    oc_loop_post(m->loop, &m->leave);
    pthread_mutex_lock(&m->lock);
    while (in_time && !(m->leave_told && m->alone)) {
        in_time = wait_until(m, deadline);
    }
    pthread_mutex_unlock(&m->lock);
}

void oc_membership_stop(struct oc_membership *m) {
    oc_loop_post(m->loop, &m->stop);
    pthread_join(m->thread, NULL);
    oc_membership_free(m);
}

enum oc_lifecycle_phase oc_membership_phase(const struct oc_membership *m) {
    return (enum oc_lifecycle_phase)atomic_load(&m->phase);
}

bool oc_membership_isolated(const struct oc_membership *m) {
    return atomic_load(&m->isolated);
}

void oc_membership_stats(struct oc_membership *m, struct oc_membership_stats *ret) {
    pthread_mutex_lock(&m->lock);
    *ret = m->shown;
    pthread_mutex_unlock(&m->lock);
}
