/* The real clock, on a thread that is paused for a second before each reading. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <time.h>

#include <cmocka.h>

#include "io/loop_impl.h"

int __wrap_clock_gettime(clockid_t id, struct timespec *ret);

int __wrap_clock_gettime(clockid_t id, struct timespec *ret) {
    static time_t now_s;

    (void)id; /* all clocks show the same time */
    *ret = (struct timespec){.tv_sec = ++now_s};
    return 0;
}

static void test_a_pause_gives_the_wall_clock_no_lead(void **state) {
    struct oc_now now = oc_now_real();

    (void)state;
    assert_in_range(now.wall_ns, OC_NS_PER_S, now.mono_ns);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_a_pause_gives_the_wall_clock_no_lead)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
