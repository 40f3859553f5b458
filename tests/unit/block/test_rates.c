/* The rates of sources, which loads measure and engines compare with their prefills. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/kv/request/rates.h"
#include "core/kv/ticket/speed.h"

#define MB UINT64_C(1000000)
#define MS OC_NS_PER_MS

struct clocked {
    struct oc_kv_rates rates;
    uint64_t now_ns;
};

static const struct oc_kv_source_name ssd = {.tier = OC_KV_FROM_SSD};

/* The rates of peers are not in this table. */
static struct oc_kv_source_name source(unsigned number) {
    struct oc_kv_source_name name = {.tier = OC_KV_FROM_SHARED};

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

static struct oc_kv_forecast forecast(const struct clocked *c, struct oc_kv_source_name name,
                                      uint64_t later_ms) {
    return oc_kv_rates_forecast(&c->rates, &name, oc_kv_rates_bytes_per_s(&c->rates, &name),
                                c->now_ns + later_ms * MS);
}

static uint64_t mb_per_s(const struct clocked *c, struct oc_kv_source_name name) {
    return forecast(c, name, 0).bytes_per_s / MB;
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
    assert_int_equal(mb_per_s(&c, source(1)), 0);
}

static void test_a_short_read_can_only_raise_a_rate(void **state) {
    static struct clocked c;

    (void)state;
    for (int i = 0; i < 2; i++) {
        read_alone(&c, source(1), 1, 10);
        read_alone(&c, source(2), 100, 100);
    }
    assert_int_equal(mb_per_s(&c, source(1)), 0);
    for (int i = 0; i < 2; i++) {
        read_alone(&c, source(2), 1, 10);
    }
    assert_int_equal(mb_per_s(&c, source(2)), 1000);
    read_alone(&c, source(2), 50, 10);
    assert_int_equal(mb_per_s(&c, source(2)), 5000);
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
    assert_int_equal(forecast(&c, ssd, 0).wait_ns, 600 * MS);
    assert_int_equal(forecast(&c, ssd, 100).wait_ns, 500 * MS);
    assert_int_equal(forecast(&c, ssd, 700).wait_ns, 0);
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
    const struct oc_kv_source_name busy = source(0);

    (void)state;
    assert_non_null(oc_kv_rate_enter(&c.rates, &busy, MB, c.now_ns));
    for (unsigned i = 0; i <= OC_KV_RATES_MAX; i++) {
        read_alone(&c, source(i), 100, 300);
        read_alone(&c, source(i), 100, 300);
    }
    assert_int_equal(forecast(&c, busy, 0).source, 1);
    assert_int_equal(mb_per_s(&c, source(1)), 0);
    assert_int_equal(mb_per_s(&c, source(2)), 333);
    for (unsigned i = 2; i <= OC_KV_RATES_MAX; i++) {
        const struct oc_kv_source_name name = source(i);

        assert_non_null(oc_kv_rate_enter(&c.rates, &name, MB, c.now_ns));
    }
    assert_null(oc_kv_rate_enter(&c.rates, &ssd, MB, c.now_ns));
}

static void test_the_rate_of_a_peer_leaves_out_its_latency(void **state) {
    struct oc_speed speed = {0};

    (void)state;
    oc_speed_note_latency(&speed, 30 * MS); /* a connection opens */
    oc_speed_add(&speed, 100 * MB, 130 * MS, MS, 0);
    assert_int_equal(oc_speed_bytes_per_s(&speed) / MB, 1000);
    /* Reads of one small block each take three round trips, and show nothing about the link. */
    for (int i = 0; i < 1000; i++) {
        oc_speed_note_latency(&speed, oc_speed_read_latency_ns(2 * MS, MS));
        oc_speed_add(&speed, MB / 10, 3 * MS + MS / 10, MS, 0);
    }
    assert_int_equal(oc_speed_bytes_per_s(&speed), 0);
    /* A grant that waits for the peer's disk is no latency. */
    assert_int_equal(oc_speed_read_latency_ns(500 * MS, MS), 4 * MS);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_the_faster_of_the_last_two_samples_counts),
        cmocka_unit_test(test_a_short_read_can_only_raise_a_rate),
        cmocka_unit_test(test_concurrent_reads_share_their_time_and_make_a_queue),
        cmocka_unit_test(test_a_read_that_is_overdue_lowers_the_rate),
        cmocka_unit_test(test_the_time_of_a_failed_read_is_no_sample),
        cmocka_unit_test(test_a_full_table_forgets_the_source_that_was_idle_the_longest),
        cmocka_unit_test(test_the_rate_of_a_peer_leaves_out_its_latency),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
