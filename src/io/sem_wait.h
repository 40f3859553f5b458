/* Waiting for a semaphore by the monotonic clock. */
#ifndef OC_IO_SEM_WAIT_H
#define OC_IO_SEM_WAIT_H

#include "base/clock.h"
#include "base/compat.h"

/* Waits for `sem` until oc_mono_ns() is `end_ns`. It may return early, so call it in a loop. */
static inline void oc_sem_wait_until(sem_t *sem, uint64_t end_ns) {
    const struct timespec end = {(time_t)(end_ns / OC_NS_PER_S), (long)(end_ns % OC_NS_PER_S)};

    if (OC_HAS_SEM_CLOCKWAIT) {
        (void)sem_clockwait(sem, CLOCK_MONOTONIC, &end); /* the caller checks its own condition */
    } else if (sem_trywait(sem) != 0) {
        /* Poll, because a step of the wall clock would move the deadline of sem_timedwait. */
        (void)nanosleep(&(struct timespec){.tv_nsec = 50000}, NULL);
    }
}

#endif
