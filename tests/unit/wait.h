/* Waiting for what another thread does; behind cmocka.h. */
#ifndef OC_TEST_WAIT_H
#define OC_TEST_WAIT_H

#include <unistd.h>

#include "base/clock.h"

#define WAIT_DEADLINE_NS (60 * OC_NS_PER_S)
#define WAIT_STEP_US     200u

/* Until `cond` holds; fails the test at the deadline. It sleeps: tests run side by side. */
#define wait_for(cond)                                                                             \
    do {                                                                                           \
        uint64_t end_ns_ = oc_clock_now(oc_clock_real()).mono_ns + WAIT_DEADLINE_NS;               \
        while (!(cond)) {                                                                          \
            assert_true(oc_clock_now(oc_clock_real()).mono_ns < end_ns_);                          \
            (void)usleep(WAIT_STEP_US);                                                            \
        }                                                                                          \
    } while (0)

#endif
