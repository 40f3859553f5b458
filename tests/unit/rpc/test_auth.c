/* When a changed token file takes effect, on a clock that the test sets. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/clock.h"
#include "rpc/auth.h"

static int file;
static uint64_t now_ms;

static struct oc_now read_clock(void *ctx) {
    (void)ctx;
    return (struct oc_now){.mono_ns = now_ms * OC_NS_PER_MS};
}

static void set_text(const char *text) {
    assert_int_equal(ftruncate(file, 0), 0);
    assert_int_equal(pwrite(file, text, strlen(text), 0), strlen(text));
}

static void test_a_half_written_line_grants_nothing(void **state) {
    static const struct {
        uint64_t at_ms;
        const char *text;
        enum oc_auth_renewal result;
    } steps[] = {
        {0, "first\nsecond", OC_AUTH_UNCHANGED},
        {999, "first\nsecond", OC_AUTH_UNCHANGED},
        {1000, "first\nsecond read\n", OC_AUTH_UNCHANGED},
        {2000, "first\nsecond read\n", OC_AUTH_RENEWED},
        {3000, "first\nsecond", OC_AUTH_UNCHANGED},
        {4000, "${TOKEN}\n", OC_AUTH_UNCHANGED},
        {5000, "${TOKEN}\n", OC_AUTH_REJECTED},
        {6000, "${TOKEN}\n", OC_AUTH_UNCHANGED},
    };
    const struct oc_clock clock = {read_clock, NULL};
    struct oc_auth *auth;
    struct oc_error err;
    char path[64];

    (void)state;
    file = memfd_create("tokens", MFD_CLOEXEC);
    (void)snprintf(path, sizeof path, "/proc/self/fd/%d", file); /* fits */
    set_text("first\n");
    assert_int_equal(oc_auth_new(path, &auth, &err), 0);
    for (size_t i = 0; i < sizeof steps / sizeof *steps; i++) {
        struct oc_grant grant = {0};

        now_ms = steps[i].at_ms;
        set_text(steps[i].text);
        assert_int_equal(oc_auth_renew(auth, &clock, &err), steps[i].result);
        assert_int_equal(oc_auth_grant(auth, OC_SPAN_LIT("second"), &grant), now_ms >= 2000);
        assert_false(oc_grant_has(&grant, OC_RIGHT_ADMIN));
        assert_int_equal(oc_auth_is_outdated(auth), now_ms >= 5000);
    }
    oc_auth_free(auth);
    assert_int_equal(close(file), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_a_half_written_line_grants_nothing)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
