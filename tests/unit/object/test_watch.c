/* What is told of counters that rise, and how often. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <string.h>

#include <cmocka.h>

#include "base/check.h"
#include "object/admin/watch.h"

#define S OC_NS_PER_S

static struct {
    char text[320];
    enum ocache_notice_level level;
    uint64_t count;
} told[32];
static size_t tells;

static void tell(void *user, const struct ocache_notice *n) {
    assert_ptr_equal(user, told);
    assert_true(tells < 32);
    assert_true((n->advice != NULL) == (n->level == OCACHE_NOTICE_WARNING));
    told[tells].level = n->level;
    told[tells].count = n->count;
    (void)snprintf(told[tells].text, sizeof told[tells].text, "%s", n->text);
    tells++;
}

static size_t look(struct oc_watch *w, const struct oc_watch_figures *f, uint64_t now_ns,
                   bool last) {
    tells = 0;
    oc_watch_look(w, f, now_ns, last, tell, told);
    return tells;
}

static void test_faults_at_once_and_then_each_minute(void **state) {
    struct oc_watch w = {0};
    struct oc_watch_figures f = {0};

    (void)state;
    assert_int_equal(look(&w, &f, 10 * S, false), 0);
    f.store.sync_failures = 1;
    assert_int_equal(look(&w, &f, 11 * S, false), 1);
    assert_int_equal(told[0].level, OCACHE_NOTICE_WARNING);
    assert_string_equal(told[0].text, "fsync failed");
    assert_int_equal(told[0].count, 1);
    for (uint64_t s = 12; s < 71; s++) {
        f.store.sync_failures += 10;
        assert_int_equal(look(&w, &f, s * S, false), 0);
    }
    /* Another fault has a minute of its own. */
    f.connections_refused = 7;
    assert_int_equal(look(&w, &f, 70 * S, false), 1);
    assert_int_equal(told[0].count, 7);
    assert_int_equal(look(&w, &f, 71 * S, false), 1);
    assert_int_equal(told[0].count, 590);
    assert_int_equal(look(&w, &f, 200 * S, false), 0);
    /* The listeners are closed: their counts went with them. */
    f.connections_refused = 0;
    assert_int_equal(look(&w, &f, 300 * S, false), 0);
    /* The last look tells what is left. */
    f.store.sync_failures++;
    assert_int_equal(look(&w, &f, 301 * S, false), 1);
    f.store.sync_failures++;
    assert_int_equal(look(&w, &f, 302 * S, true), 1);
    assert_int_equal(told[0].count, 1);
}

static void test_background_work_at_every_look(void **state) {
    struct oc_watch w = {0};
    struct oc_watch_figures f = {0};

    (void)state;
    for (uint64_t s = 1; s < 10; s++) {
        f.store.checkpoints++;
        f.swim.suspicions += 2;
        assert_int_equal(look(&w, &f, s * S, false), 2);
        assert_int_equal(told[0].level, OCACHE_NOTICE_DEBUG);
        assert_int_equal(told[0].count, 1);
        assert_int_equal(told[1].count, 2);
    }
}

static bool positive(int n) {
    return OC_COUNT(n > 0);
}

static void test_unexpected_states(void **state) {
    struct oc_watch w = {0};
    struct oc_watch_figures f = {0};

    (void)state;
    assert_true(positive(1));
    assert_int_equal(look(&w, &f, 1 * S, false), 0);
    for (int i = 0; i < 1000; i++) {
        assert_false(positive(0));
    }
    assert_int_equal(look(&w, &f, 2 * S, false), 1);
    assert_non_null(strstr(told[0].text, "failed: (n > 0) at"));
    assert_non_null(strstr(told[0].text, "test_watch.c:"));
    assert_int_equal(told[0].count, 1000);
    assert_false(positive(0));
    assert_int_equal(look(&w, &f, 61 * S, false), 0);
    assert_int_equal(look(&w, &f, 62 * S, false), 1);
    assert_int_equal(told[0].count, 1);
    assert_false(positive(0));
    assert_int_equal(look(&w, &f, 63 * S, true), 1);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_faults_at_once_and_then_each_minute),
        cmocka_unit_test(test_background_work_at_every_look),
        cmocka_unit_test(test_unexpected_states),
    };
    return cmocka_run_group_tests_name("object watch", tests, NULL, NULL);
}
