/* The watchdog's deadlines, on made-up samples. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/check.h"
#include "core/stall/stall.h"

#define NEVER 1000u /* seconds */

enum call { NO_CALL, QUICK_CALLS, SLOW_CALLS, ONE_CALL };

struct stall_case {
    const char *name;
    enum call own, other;
    unsigned cpu_percent;
    bool is_loop;
    unsigned logged_s, stuck_s;
};

static uint64_t call_ns(enum call call, uint64_t now_ns) {
    const uint64_t began_ns[] = {0, now_ns - 1000, now_ns - 300 * OC_NS_PER_MS, 1};

    return began_ns[call];
}

static void check_case(const struct stall_case *c) {
    struct oc_stall stall = {0};

    for (unsigned s = 0; s < NEVER; s++) {
        uint64_t now_ns = (1 + s) * OC_NS_PER_S;
        const struct oc_stall_sample sample = {
            .now_ns = now_ns,
            .iteration_ns = c->is_loop ? 1 : 0,
            .call_ns = call_ns(c->own, now_ns),
            .oldest_call_ns = call_ns(c->own > c->other ? c->own : c->other, now_ns),
            .cpu_ns = now_ns / 100 * c->cpu_percent};
        enum oc_stall_state state = oc_stall_step(&stall, &sample);

        if ((state != OC_STALL_RUNNING) != (s >= c->logged_s) ||
            (state == OC_STALL_STUCK) != (s >= c->stuck_s)) {
            fail_msg("%s: state %d after %u s", c->name, (int)state, s);
        }
    }
    const struct oc_stall_sample woken = {.now_ns = (NEVER + 1) * OC_NS_PER_S,
                                          .iteration_ns = c->is_loop ? 2 : 0};
    assert_int_equal(oc_stall_step(&stall, &woken), OC_STALL_RUNNING);
}

static void test_each_kind_of_stall_has_its_deadline(void **state) {
    static const struct stall_case cases[] = {
        {"a deadlock", NO_CALL, NO_CALL, 0, true, 10, 10},
        {"a deadlock beside a healthy disk", NO_CALL, QUICK_CALLS, 0, true, 10, 10},
        {"an endless loop", NO_CALL, NO_CALL, 100, true, 10, 10},
        {"an endless loop that reads", QUICK_CALLS, NO_CALL, 100, true, 10, 10},
        {"an endless loop on a busy host with a hung disk", NO_CALL, ONE_CALL, 10, true, 10, 10},
        {"a write that hangs", ONE_CALL, NO_CALL, 0, true, 10, 300},
        {"a driver that spins", ONE_CALL, NO_CALL, 100, true, 10, 300},
        {"many slow writes", SLOW_CALLS, NO_CALL, 1, true, 10, 300},
        {"a lock that is held during a write", NO_CALL, ONE_CALL, 0, true, 10, 300},
        {"a lock that is held during many writes", NO_CALL, SLOW_CALLS, 0, true, 10, 300},
        {"an idle I/O thread", NO_CALL, ONE_CALL, 0, false, NEVER, NEVER},
        {"a busy I/O thread", SLOW_CALLS, NO_CALL, 0, false, NEVER, NEVER},
        {"an I/O thread that hangs", ONE_CALL, NO_CALL, 0, false, 10, NEVER},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        check_case(&cases[i]);
    }
}

static void test_a_suspended_machine_does_not_count(void **state) {
    struct oc_stall_sample sample = {.now_ns = OC_NS_PER_S, .iteration_ns = 1};
    struct oc_stall stall = {0};

    (void)state;
    assert_int_equal(oc_stall_step(&stall, &sample), OC_STALL_RUNNING);
    sample.now_ns += 3600 * OC_NS_PER_S;
    assert_int_equal(oc_stall_step(&stall, &sample), OC_STALL_RUNNING);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_each_kind_of_stall_has_its_deadline),
        cmocka_unit_test(test_a_suspended_machine_does_not_count),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
