/* The rates of sources, which loads measure and engines compare with their prefills. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/kv/request/rates.h"

#define MB UINT64_C(1000000)
#define MS OC_NS_PER_MS

struct clocked {
    struct oc_kv_rates rates;
    uint64_t now_ns;
};

static const struct oc_kv_source_name ssd = {.tier = OC_KV_FROM_SSD};

static struct oc_kv_source_name peer(unsigned number) {
    struct oc_kv_source_name name = {.tier = OC_KV_FROM_PEER};

    memcpy(name.holder.bytes, &number, sizeof number);
    return name;
}

static void read_alone(struct clocked *c, struct oc_kv_source_name name, uint64_t mb, uint64_t ms) {
    struct oc_kv_rate *rate = oc_kv_rate_enter(&c->rates, &name, mb * MB, c->now_ns);

    c->now_ns += ms * MS;
    oc_kv_rate_deliver(rate, mb * MB, c->now_ns);
    oc_kv_rate_leave(rate, mb * MB, c->now_ns);
    c->now_ns += 1000 * MS;
}

static uint64_t mb_per_s(const struct clocked *c, struct oc_kv_source_name name) {
    return oc_kv_rates_forecast(&c->rates, &name, c->now_ns).bytes_per_s / MB;
}

static void test_the_faster_of_the_last_two_samples_counts(void **state) {
    static struct clocked c;

    (void)state;
    read_alone(&c, ssd, 10, 100);
    assert_int_equal(mb_per_s(&c, ssd), 0);
    read_alone(&c, ssd, 100, 100);
    assert_int_equal(mb_per_s(&c, ssd), 1000);
    read_alone(&c, ssd, 20, 100);
    assert_int_equal(mb_per_s(&c, ssd), 1000);
    read_alone(&c, ssd, 10, 100);
    assert_int_equal(mb_per_s(&c, ssd), 200);
    assert_int_equal(mb_per_s(&c, peer(1)), 0);
}

static void test_a_short_read_can_only_raise_a_rate(void **state) {
    static struct clocked c;

    (void)state;
    for (int i = 0; i < 2; i++) {
        read_alone(&c, peer(1), 1, 10);
        read_alone(&c, peer(2), 100, 100);
    }
    assert_int_equal(mb_per_s(&c, peer(1)), 0);
    for (int i = 0; i < 2; i++) {
        read_alone(&c, peer(2), 1, 10);
    }
    assert_int_equal(mb_per_s(&c, peer(2)), 1000);
    read_alone(&c, peer(2), 50, 10);
    assert_int_equal(mb_per_s(&c, peer(2)), 5000);
}

static void test_concurrent_reads_share_their_time_and_make_a_queue(void **state) {
    static struct clocked c;
    struct oc_kv_rate *rate = NULL;

    (void)state;
    for (int i = 0; i < 4; i++) {
        rate = oc_kv_rate_enter(&c.rates, &ssd, 300 * MB, 0);
    }
    for (int i = 0; i < 2; i++) {
        c.now_ns += 300 * MS;
        oc_kv_rate_deliver(rate, 300 * MB, c.now_ns);
        oc_kv_rate_leave(rate, 300 * MB, c.now_ns);
    }
    assert_int_equal(mb_per_s(&c, ssd), 1000);
    assert_int_equal(oc_kv_rates_forecast(&c.rates, &ssd, c.now_ns).wait_ns, 600 * MS);
    assert_int_equal(oc_kv_rates_forecast(&c.rates, &ssd, c.now_ns + 100 * MS).wait_ns, 500 * MS);
    assert_int_equal(oc_kv_rates_forecast(&c.rates, &ssd, c.now_ns + 700 * MS).wait_ns, 0);
}

static void test_a_read_that_is_overdue_lowers_the_rate(void **state) {
    static struct clocked c;

    (void)state;
    read_alone(&c, ssd, 100, 100);
    read_alone(&c, ssd, 100, 100);
    assert_non_null(oc_kv_rate_enter(&c.rates, &ssd, 100 * MB, c.now_ns));
    c.now_ns += 200 * MS;
    assert_int_equal(mb_per_s(&c, ssd), 1000);
    c.now_ns += 300 * MS;
    assert_int_equal(mb_per_s(&c, ssd), 200);
}

static void test_the_time_of_a_failed_read_is_no_sample(void **state) {
    static struct clocked c;

    (void)state;
    for (int i = 0; i < 2; i++) {
        struct oc_kv_rate *rate = oc_kv_rate_enter(&c.rates, &ssd, MB, c.now_ns);

        c.now_ns += 5000 * MS;
        oc_kv_rate_discard_sample(rate, c.now_ns);
        c.now_ns += 100 * MS;
        oc_kv_rate_deliver(rate, 100 * MB, c.now_ns);
        oc_kv_rate_leave(rate, MB, c.now_ns);
    }
    assert_int_equal(mb_per_s(&c, ssd), 1000);
}

static void test_a_full_table_forgets_the_source_that_was_idle_the_longest(void **state) {
    static struct clocked c;
    const struct oc_kv_source_name busy = peer(0);

    (void)state;
    assert_non_null(oc_kv_rate_enter(&c.rates, &busy, MB, c.now_ns));
    for (unsigned i = 0; i <= OC_KV_RATES_MAX; i++) {
        read_alone(&c, peer(i), 100, 300);
        read_alone(&c, peer(i), 100, 300);
    }
    assert_int_equal(oc_kv_rates_forecast(&c.rates, &busy, c.now_ns).source, 1);
    assert_int_equal(mb_per_s(&c, peer(1)), 0);
    assert_int_equal(mb_per_s(&c, peer(2)), 333);
    for (unsigned i = 2; i <= OC_KV_RATES_MAX; i++) {
        const struct oc_kv_source_name name = peer(i);

        assert_non_null(oc_kv_rate_enter(&c.rates, &name, MB, c.now_ns));
    }
    assert_null(oc_kv_rate_enter(&c.rates, &ssd, MB, c.now_ns));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_faster_of_the_last_two_samples_counts),
        cmocka_unit_test(test_a_short_read_can_only_raise_a_rate),
        cmocka_unit_test(test_concurrent_reads_share_their_time_and_make_a_queue),
        cmocka_unit_test(test_a_read_that_is_overdue_lowers_the_rate),
        cmocka_unit_test(test_the_time_of_a_failed_read_is_no_sample),
        cmocka_unit_test(test_a_full_table_forgets_the_source_that_was_idle_the_longest),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
