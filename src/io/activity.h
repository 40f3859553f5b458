/* What threads are doing, for the watchdog. The threads of one node or manager form a group. Event
 * loops and I/O threads join the group of the thread that created them, so none can be forgotten,
 * and those of a host program or a client are in none. */
#ifndef OC_IO_ACTIVITY_H
#define OC_IO_ACTIVITY_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/check.h"
#include "base/list.h"
#include "core/stall/stall.h"

#define OC_NO_GROUP 0u

struct oc_loop;

/* One thread's membership, on its stack. The fields are internal. */
struct oc_activity {
    struct oc_list link;
    struct oc_activity *outer;
    uint64_t group;
    pthread_t thread;
    const struct oc_loop *loop;
    _Atomic uint64_t call_ns;
    struct oc_stall stall;
};

uint64_t oc_activity_new_group(void);
uint64_t oc_activity_group(void); /* the calling thread's */
/* Puts the calling thread into `group` until it leaves. `loop` is the one that it runs, or NULL. */
void oc_activity_join(struct oc_activity *a, uint64_t group, const struct oc_loop *loop);
void oc_activity_leave(struct oc_activity *a);

/* Marks the rest of the scope as a disk or driver call. It may be nested, and keeps errno. */
#define OC_DEVICE_CALL()                                                                           \
    __attribute__((cleanup(oc_device_call_end), unused)) const bool oc_device_call =               \
        oc_device_call_begin()
bool oc_device_call_begin(void);
void oc_device_call_end(const bool *outermost);

/* Call it before each fsync. One on a daemon's event loop would delay every client of that loop, so
 * it is counted and logged as an unexpected state. */
void oc_activity_check_sync(void);

struct oc_activity_sample {
    pthread_t thread;
    const struct oc_loop *loop;
    struct oc_stall_sample values;
    struct oc_stall *stall; /* the sampler's state for this thread */
};
/* Calls `fn` for each thread of the group. No thread can join or leave meanwhile. */
void oc_activity_sample(uint64_t group, void (*fn)(void *arg, const struct oc_activity_sample *s),
                        void *arg);

#endif
