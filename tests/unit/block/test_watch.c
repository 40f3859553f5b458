/* A lease with a least rate watches its first reads. */
#include "request_world.h"

static void read_block_in(uint64_t ms) {
    pass_ms(ms);
    assert_true(oc_kv_arrival_seal(&w.arrival));
    oc_kv_fill_end(&w.fill);
    oc_kv_tier_wake(&w.readers, OC_KV_NO_MISS);
}

/* The engine computes a block in 10 ms, so the watch takes 20 ms. */
static void start_watched_lease(void) {
    w.waiter.min_bytes_per_s = 100 * BLOCK;
    w.waiter.overlaps = true;
    load(OC_KV_LOAD_SLIDING, 6);
}

static void test_a_lease_declines_when_its_reads_prove_slow_and_the_next_one_at_once(void **state) {
    (void)state;
    start_watched_lease();
    read_block_in(12);
    pass_ms(10); /* Its second block may be about to arrive. */
    assert_int_equal(w.answers, 0);
    pass_ms(5);
    assert_int_equal(w.answers, 1);
    assert_int_equal(w.leased, 0);
    assert_int_equal(w.in_pool, 1);
    assert_int_equal(w.forecast.bytes_per_s, 2 * BLOCK * 1000 / 27);
    assert_int_equal(w.manager.used, 0);
    complete_reads();
    start_watched_lease();
    assert_int_equal(w.answers, 2);
    assert_int_equal(w.forecast.bytes_per_s, 2 * BLOCK * 1000 / 27);
}

static void test_a_lease_declines_when_its_first_read_is_overdue(void **state) {
    (void)state;
    start_watched_lease();
    pass_ms(20);
    assert_int_equal(w.answers, 1);
    assert_int_equal(w.forecast.bytes_per_s, 50 * BLOCK);
    complete_reads();
}

static void test_a_lease_whose_reads_keep_up_answers_early(void **state) {
    (void)state;
    start_watched_lease();
    read_block_in(11);
    assert_int_equal(w.leased, 6);
    complete_reads();
}

/* The engine would need 8 s for these blocks. */
static void test_a_long_hit_waits_for_a_twentieth_of_its_prefill(void **state) {
    (void)state;
    w.waiter.min_bytes_per_s = 6 * BLOCK / 8;
    load(OC_KV_LOAD_SLIDING, 6);
    pass_ms(390);
    assert_int_equal(w.answers, 0);
    complete_reads();
    assert_int_equal(w.leased, 6);
}

static void test_only_a_second_slow_read_replaces_a_measured_rate(void **state) {
    static struct oc_kv_rates rates;
    const struct oc_kv_source_name ssd = {.tier = OC_KV_FROM_SSD};
    struct oc_kv_rate *rate = oc_kv_rate_enter(&rates, &ssd, 0, 0);

    (void)state;
    oc_kv_rate_deliver(rate, 1000, 1000 * MS);
    oc_kv_rate_deliver(rate, 1000, 2000 * MS);
    oc_kv_rate_note_slow(rate, 10);
    assert_int_equal(oc_kv_rates_bytes_per_s(&rates, &ssd), 1000);
    oc_kv_rate_note_slow(rate, 10);
    assert_int_equal(oc_kv_rates_bytes_per_s(&rates, &ssd), 10);
}

static struct oc_kv_progress report_progress(struct oc_kv_tier *t,
                                             struct oc_kv_tier_waiter *waiter) {
    (void)t, (void)waiter;
    return w.progress;
}

static void test_the_watch_waits_for_a_connection_to_open_and_to_gather_speed(void **state) {
    static struct oc_kv_tier_ops ops;

    (void)state;
    ops = *w.tier.ops;
    ops.progress = report_progress;
    w.tier.ops = &ops;
    start_watched_lease();
    pass_ms(500);
    w.progress = (struct oc_kv_progress){.rtt_ns = 10 * MS, .is_open = true};
    for (unsigned round_trip = 0; round_trip < 14; round_trip++) {
        w.progress.bytes += UINT64_C(8) << round_trip;
        pass_ms(10);
    }
    assert_int_equal(w.answers, 0);
    complete_reads();
    assert_int_equal(w.leased, 6);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_a_lease_declines_when_its_reads_prove_slow_and_the_next_one_at_once),
        TEST(test_a_lease_declines_when_its_first_read_is_overdue),
        TEST(test_a_long_hit_waits_for_a_twentieth_of_its_prefill),
        TEST(test_only_a_second_slow_read_replaces_a_measured_rate),
        TEST(test_a_lease_whose_reads_keep_up_answers_early),
        TEST(test_the_watch_waits_for_a_connection_to_open_and_to_gather_speed),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
