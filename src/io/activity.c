/* One list holds the threads of all groups. A group is only a number, so a thread may outlive the
 * node that it was created for. */
#include "io/activity.h"

#include <time.h>

#include "io/loop_impl.h"

static pthread_mutex_t lock = PTHREAD_MUTEX_INITIALIZER;
static struct oc_list members = {&members, &members};
static _Thread_local struct oc_activity *current;

uint64_t oc_activity_new_group(void) {
    static _Atomic uint64_t groups;

    return atomic_fetch_add(&groups, 1) + 1;
}

uint64_t oc_activity_group(void) {
    return current != NULL ? current->group : OC_NO_GROUP;
}

void oc_activity_join(struct oc_activity *a, uint64_t group, const struct oc_loop *loop) {
    *a = (struct oc_activity){
        .outer = current, .group = group, .thread = pthread_self(), .loop = loop};
    current = a;
    if (group != OC_NO_GROUP) {
        pthread_mutex_lock(&lock);
        oc_list_push_back(&members, &a->link);
        pthread_mutex_unlock(&lock);
    }
}

void oc_activity_leave(struct oc_activity *a) {
    OC_CHECK(current == a);
    current = a->outer;
    if (a->group != OC_NO_GROUP) {
        pthread_mutex_lock(&lock);
        oc_list_remove(&a->link);
        pthread_mutex_unlock(&lock);
    }
}

static uint64_t call_ns(const struct oc_activity *a) {
    return atomic_load_explicit(&a->call_ns, memory_order_relaxed);
}

bool oc_device_call_begin(void) {
    if (current == NULL || call_ns(current) != 0) {
        return false;
    }
    atomic_store_explicit(&current->call_ns, oc_mono_ns(), memory_order_relaxed);
    return true;
}

void oc_device_call_end(const bool *outermost) {
    if (*outermost) {
        atomic_store_explicit(&current->call_ns, 0, memory_order_relaxed);
    }
}

void oc_activity_check_sync(void) {
    bool syncs_on_event_loop =
        current != NULL && current->group != OC_NO_GROUP && current->loop != NULL;

    (void)OC_COUNT(!syncs_on_event_loop); /* a late sync is better than none */
}

/* 0 where the system does not tell, so that the thread seems to sleep. */
static uint64_t cpu_ns(pthread_t thread) {
    struct timespec used;
    clockid_t clock;

    if (pthread_getcpuclockid(thread, &clock) != 0 || clock_gettime(clock, &used) != 0) {
        return 0;
    }
    return (uint64_t)used.tv_sec * OC_NS_PER_S + (uint64_t)used.tv_nsec;
}

static uint64_t oldest_call_ns(uint64_t group) {
    uint64_t oldest_ns = 0;

    oc_list_each (it, &members) {
        const struct oc_activity *a = OC_CONTAINER(it, struct oc_activity, link);
        uint64_t began_ns = call_ns(a);

        if (a->group == group && began_ns != 0 && (oldest_ns == 0 || began_ns < oldest_ns)) {
            oldest_ns = began_ns;
        }
    }
    return oldest_ns;
}

void oc_activity_sample(uint64_t group, void (*fn)(void *arg, const struct oc_activity_sample *s),
                        void *arg) {
    pthread_mutex_lock(&lock);
    const struct oc_stall_sample common = {.now_ns = oc_mono_ns(),
                                           .oldest_call_ns = oldest_call_ns(group)};

    oc_list_each (it, &members) {
        struct oc_activity *a = OC_CONTAINER(it, struct oc_activity, link);
        struct oc_activity_sample sample = {a->thread, a->loop, common, &a->stall};

        if (a->group != group) {
            continue;
        }
        sample.values.call_ns = call_ns(a);
        if (a->loop != NULL) {
            sample.values.iteration_ns = oc_loop_woke_ns(a->loop);
            sample.values.cpu_ns = cpu_ns(a->thread);
        }
        fn(arg, &sample);
    }
    pthread_mutex_unlock(&lock);
}
