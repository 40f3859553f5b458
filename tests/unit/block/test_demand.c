/* Evicted and new misses, the ceiling of several managers, and eviction ages. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/kv/demand/ceiling.h"
#include "core/kv/demand/idle.h"

#define MINUTE UINT64_C(60000)
#define DAY    (UINT64_C(1000) * OC_KV_HISTORY_S)
#define HOSTS  4u
#define LENGTH 64u

static const struct oc_kv_namespace model = {.digest = {{1}}}, other_model = {.digest = {{2}}};
static struct oc_kv_demand hosts[HOSTS];
static struct oc_kv_demand *const a = &hosts[0], *const b = &hosts[1];
static struct oc_kv_demand_report report;
static struct oc_kv_census census;
static uint64_t now, hashes[LENGTH];
static uint8_t lengths[LENGTH], asker;

static void assert_near(double value, double wanted, double tolerance) {
    if (value > wanted + tolerance || value < wanted - tolerance) {
        fail_msg("%f is not %f", value, wanted);
    }
}

static int end_hosts(void **state) {
    (void)state;
    for (size_t i = 0; i < HOSTS; i++) {
        oc_kv_demand_done(&hosts[i]);
    }
    return 0;
}

static void start_hosts(size_t history_sets) {
    (void)end_hosts(NULL);
    now = oc_kv_demand_ms(0);
    memset(lengths, sizeof *hashes, sizeof lengths);
    for (size_t i = 0; i < HOSTS; i++) {
        assert_true(oc_kv_demand_init(&hosts[i], history_sets, true, now));
    }
}

/* It is valid until the next call. */
static struct oc_kv_keys keys_of(uint64_t prompt, size_t first, size_t end) {
    for (size_t i = first; i < end; i++) {
        hashes[i] = prompt * LENGTH + i;
    }
    return (struct oc_kv_keys){lengths, (const uint8_t *)(hashes + first), end - first};
}

static void ask(struct oc_kv_demand *d, uint64_t prompt, size_t length, size_t hits,
                enum oc_kv_query_kind kind) {
    const struct oc_kv_query_outcome q = {.ns = &model,
                                          .keys = keys_of(prompt, 0, length),
                                          .kind = kind,
                                          .asker = asker,
                                          .hits = hits,
                                          .absent = length - hits};

    oc_kv_demand_count(d, &q, ++now);
}

/* A lease, and the restore and the save that follow it. */
static void serve(struct oc_kv_demand *d, uint64_t prompt, size_t length, size_t hits) {
    ask(d, prompt, length, hits, OC_KV_QUERY_LEASE);
    oc_kv_demand_end_query(d, &model, keys_of(prompt, 0, hits));
    oc_kv_demand_note_save(d, &model, keys_of(prompt, hits, length));
}

static void evict(struct oc_kv_demand *d, uint64_t prompt, size_t first, size_t end) {
    now++;
    for (struct oc_kv_keys keys = keys_of(prompt, first, end); keys.count > 0;) {
        oc_kv_demand_note_eviction(d, &model, oc_kv_keys_next(&keys), now);
    }
}

static struct oc_kv_ceiling ceiling_of(size_t host_count) {
    uint8_t answers[OC_KV_MISS_SAMPLES];

    oc_kv_census_init(&census);
    for (size_t i = 0; i < host_count; i++) {
        oc_kv_demand_report(&hosts[i], census.sum.misses.threshold, now, &report);
        oc_kv_census_add(&census, &report);
    }
    for (size_t i = 0; i < host_count; i++) {
        for (size_t k = 0; k < census.sum.misses.count; k++) {
            answers[k] = oc_kv_census_answer(&hosts[i], census.sum.misses.items[k], now);
        }
        oc_kv_census_add_answers(&census, answers);
    }
    return oc_kv_census_result(&census);
}

static void assert_blocks(uint64_t hits, uint64_t evicted, uint64_t fresh, uint64_t failed) {
    const struct oc_kv_ceiling c = ceiling_of(HOSTS);

    assert_int_equal(c.hits, hits);
    assert_int_equal(c.evicted, evicted);
    assert_int_equal(c.fresh, fresh);
    assert_int_equal(c.failed, failed);
    assert_int_equal(c.blocks, hits + evicted + fresh + failed);
}

static void test_a_miss_is_split_where_the_evicted_blocks_end(void **state) {
    (void)state;
    for (size_t end = 4; end <= 40; end++) {
        start_hosts(64);
        evict(a, 1, 4, end);
        serve(a, 1, 40, 4);
        assert_blocks(4, end - 4, 40 - end, 0);
        assert_int_equal(a->totals.evicted, end - 4);
    }
}

static void test_only_the_cluster_knows_of_a_peers_evictions(void **state) {
    (void)state;
    start_hosts(64);
    evict(b, 1, 0, 10);
    serve(a, 1, 16, 0);
    assert_int_equal(a->totals.evicted, 0);
    assert_int_equal(ceiling_of(1).evicted, 0);
    assert_blocks(0, 10, 6, 0);
}

static void test_an_eviction_after_the_miss_is_no_gain(void **state) {
    (void)state;
    start_hosts(64);
    serve(a, 1, 16, 0);
    evict(a, 1, 0, 16);
    evict(b, 1, 0, 16);
    assert_blocks(0, 0, 16, 0);
    serve(&hosts[2], 1, 16, 0);
    evict(a, 1, 0, 16); /* its first eviction still counts */
    evict(b, 1, 0, 16);
    assert_blocks(0, 16, 16, 0);
}

static void test_blocks_after_one_that_was_never_saved_are_no_gain(void **state) {
    (void)state;
    start_hosts(64);
    evict(a, 1, 1, 16);
    evict(b, 1, 1, 16);
    serve(a, 1, 16, 0);
    assert_blocks(0, 0, 16, 0);
}

static void test_independent_keys_count_one_by_one(void **state) {
    const bool absent[] = {true, false, true, true, false};

    (void)state;
    start_hosts(64);
    evict(a, 1, 1, 3);
    const struct oc_kv_query_outcome q = {.ns = &model,
                                          .keys = keys_of(1, 0, 5),
                                          .kind = OC_KV_QUERY_LEASE,
                                          .hits = 1,
                                          .absent = 3,
                                          .is_absent = absent};
    oc_kv_demand_count(a, &q, ++now);
    assert_blocks(1, 1, 2, 1);
}

static void test_namespaces_do_not_share_their_history(void **state) {
    (void)state;
    start_hosts(64);
    evict(a, 1, 0, 8);
    const struct oc_kv_query_outcome q = {
        .ns = &other_model, .keys = keys_of(1, 0, 8), .absent = 8};
    oc_kv_demand_count(a, &q, ++now);
    assert_blocks(0, 0, 8, 0);
}

static void test_polls_and_retries_count_once(void **state) {
    (void)state;
    start_hosts(64);
    evict(a, 1, 4, 10);
    for (size_t i = 0; i < 20; i++) { /* for ten minutes */
        ask(a, 1, 16, 4, i % 2 == 0 ? OC_KV_QUERY_FORECAST : OC_KV_QUERY_LEASE);
        now += MINUTE / 2;
    }
    ask(a, 1, 16, 4, OC_KV_QUERY_LOOKUP);
    assert_blocks(4, 6, 6, 0);
    assert_int_equal(a->totals.hits + a->totals.absent, 16);
    serve(a, 1, 16, 16); /* a peer has saved the rest meanwhile */
    assert_blocks(16, 0, 0, 0);
    serve(a, 1, 16, 16); /* another request */
    assert_blocks(32, 0, 0, 0);
}

static void test_a_lookup_leaves_its_hits_to_the_lease(void **state) {
    (void)state;
    start_hosts(64);
    for (uint64_t prompt = 0; prompt < 3; prompt++) {
        ask(a, prompt, 16, 10, OC_KV_QUERY_LOOKUP);
        ask(a, prompt, 10, 10, OC_KV_QUERY_LOOKUP);
        serve(a, prompt, 10, 10);
    }
    assert_blocks(30, 0, 18, 0);
}

static void test_hits_that_no_lease_takes_are_skipped(void **state) {
    (void)state;
    start_hosts(64);
    for (size_t poll = 0; poll < 3; poll++) {
        ask(a, 1, 20, 18, OC_KV_QUERY_FORECAST);
    }
    assert_int_equal(ceiling_of(1).skipped, 18);
    ask(a, 2, 8, 8, OC_KV_QUERY_FIRST_LEASE); /* another request */
    assert_int_equal(ceiling_of(1).skipped, 18);
    now += MINUTE;
    serve(a, 1, 5, 5); /* the part that is worth loading */
    const struct oc_kv_ceiling c = ceiling_of(1);
    assert_true(c.hits == 13 && c.skipped == 13 && c.fresh == 2 && c.blocks == 28);
}

static void test_ranks_that_each_ask_keep_the_shares(void **state) {
    (void)state;
    start_hosts(64);
    for (asker = 0; asker < 8; asker++) {
        ask(a, 1, 16, 8, OC_KV_QUERY_FORECAST);
        ask(a, 1, 16, 8, OC_KV_QUERY_FORECAST);
    }
    for (asker = 0; asker < 8; asker++) { /* Some leases overlap, and some follow a restore. */
        ask(a, 1, 8, 8, OC_KV_QUERY_LEASE);
        if (asker % 3 == 0) {
            oc_kv_demand_end_query(a, &model, keys_of(1, 0, 8));
        }
    }
    assert_blocks(64, 0, 64, 0);
}

static void test_the_unsent_keys_of_a_long_prompt_miss_too(void **state) {
    struct oc_kv_query_outcome q = {
        .ns = &model, .kind = OC_KV_QUERY_LEASE, .absent = 10, .beyond = 90};

    (void)state;
    start_hosts(64);
    evict(b, 1, 0, 10);
    q.keys = keys_of(1, 0, 10);
    oc_kv_demand_count(a, &q, ++now);
    serve(a, 2, 30, 0);
    assert_blocks(0, 100, 30, 0);
}

static void test_a_query_ends_with_a_save_or_a_pause(void **state) {
    (void)state;
    start_hosts(64);
    ask(a, 1, 8, 0, OC_KV_QUERY_LEASE);
    oc_kv_demand_note_save(a, &model, keys_of(1, 0, 12));
    ask(a, 1, 8, 0, OC_KV_QUERY_LEASE);
    now += MINUTE;
    ask(a, 1, 8, 0, OC_KV_QUERY_LEASE);
    assert_blocks(0, 0, 24, 0);
}

static void test_the_window_moves_on_and_the_history_stays_for_a_day(void **state) {
    (void)state;
    start_hosts(64);
    serve(a, 1, 8, 2);
    evict(a, 1, 0, 8);
    evict(a, 2, 0, 8);
    now += 15 * MINUTE;
    assert_blocks(2, 0, 6, 0);
    assert_int_equal(census.recent, 0);
    now += MINUTE;
    assert_blocks(0, 0, 0, 0);
    now += DAY - 17 * MINUTE;
    serve(b, 1, 8, 0);
    assert_blocks(0, 8, 0, 0);
    now += 16 * MINUTE;
    serve(a, 2, 8, 0);
    assert_blocks(0, 0, 8, 0);
}

static void test_a_query_that_is_polled_beyond_the_window_counts_again(void **state) {
    (void)state;
    start_hosts(64);
    for (size_t i = 0; i < 100; i++) {
        ask(a, 1, 8, 2, OC_KV_QUERY_LEASE);
        assert_blocks(2, 0, 6, 0);
        now += MINUTE / 2;
    }
}

static void test_the_verdict_names_the_largest_cause(void **state) {
    static const struct {
        struct oc_kv_demand_counts counts;
        enum oc_kv_verdict verdict;
    } cases[] = {
        {{.queries = 99, .absent = 1000, .evicted = 1000}, OC_KV_TOO_FEW_QUERIES},
        {{.queries = 100, .hits = 991, .absent = 9}, OC_KV_NO_MISSES},
        {{.queries = 100, .hits = 10, .absent = 9, .evicted = 5, .failed = 4}, OC_KV_CAPACITY},
        {{.queries = 100, .hits = 10, .absent = 9, .evicted = 4, .failed = 4}, OC_KV_NEW_PROMPTS},
        {{.queries = 100, .hits = 10, .absent = 9, .evicted = 4, .failed = 6}, OC_KV_FAILURES},
        {{.queries = 100, .absent = 1, .skipped = 9, .wanted_tokens = 16}, OC_KV_SKIPPED_HITS},
        {{.queries = 100, .hits = 10, .wanted_tokens = 170, .usable_tokens = 160}, OC_KV_NO_MISSES},
        {{.queries = 100, .hits = 10, .wanted_tokens = 170}, OC_KV_UNUSABLE_HITS},
    };

    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        oc_kv_census_init(&census);
        census.sum.counts = cases[i].counts;
        assert_int_equal(oc_kv_census_result(&census).verdict, cases[i].verdict);
    }
}

/* Half of the prompts were evicted in part, on a random one of the first hosts. Returns the blocks
 * that unlimited capacity would have gained. */
static uint64_t serve_mixture(size_t host_count) {
    struct oc_rng rng;
    uint64_t evicted = 0;

    oc_rng_init(&rng, 1);
    for (uint64_t prompt = 0; prompt < 40000; prompt++) {
        size_t length = 1 + oc_rng_next(&rng) % LENGTH;
        size_t known = prompt % 2 == 0 ? oc_rng_next(&rng) % (length + 1) : 0;

        evict(&hosts[oc_rng_next(&rng) % host_count], prompt, 0, known);
        serve(&hosts[oc_rng_next(&rng) % host_count], prompt, length, 0);
        evict(&hosts[oc_rng_next(&rng) % host_count], prompt, 0, length);
        evicted += known;
    }
    return evicted;
}

static void test_a_history_that_overflows_is_sampled_without_bias(void **state) {
    (void)state;
    for (size_t host_count = 1; host_count <= HOSTS; host_count += 3) {
        start_hosts(4096);
        oc_kv_demand_done(b); /* the hosts sample at different rates */
        assert_true(oc_kv_demand_init(b, 2048, true, now));
        double exact = (double)serve_mixture(host_count);
        const struct oc_kv_ceiling c = ceiling_of(host_count);

        assert_true(oc_kv_history_stride(&a->history, now) >= 16);
        assert_near((double)c.evicted, exact, 0.02 * (double)c.blocks);
        assert_near((double)a->totals.evicted, exact / (double)(host_count * host_count),
                    0.1 * exact / (double)host_count);
        assert_false(c.is_rough);
    }
    now += 16 * MINUTE;
    serve(a, 1, 8, 0);
    assert_true(ceiling_of(HOSTS).is_rough);
    assert_int_equal(oc_kv_history_stride(&a->history, now + DAY), 1);
}

static void test_one_block_that_fills_the_sample_is_dropped(void **state) {
    (void)state;
    for (uint64_t block = 0; block < 2000; block += 1000) {
        oc_kv_miss_sample_init(&report.misses, UINT64_MAX);
        for (size_t i = 0; i <= OC_KV_MISS_SAMPLES; i++) {
            oc_kv_miss_sample_add(&report.misses, (struct oc_kv_missed){.block = block});
        }
        assert_int_equal(report.misses.count, 0);
    }
}

static void test_its_memory_is_fixed(void **state) {
    (void)state;
    start_hosts(OC_KV_HISTORY_SETS);
    assert_true(oc_kv_demand_bytes(a) < 11u << 20);
}

/* Ten blocks in each second of the even hours, and 1,000 in the odd ones. The clock wraps. */
static void test_ages_follow_a_changing_rate(void **state) {
    static uint32_t clocks[48 * 3600];
    struct oc_kv_idle_clock c;
    uint32_t clock = UINT32_MAX - 1000000;
    size_t end = sizeof clocks / sizeof *clocks;

    (void)state;
    oc_kv_idle_init(&c, clock, 0);
    for (size_t s = 0; s < end; s++) {
        clocks[s] = clock += s / 3600 % 2 == 0 ? 10 : 1000;
        oc_kv_idle_note(&c, clock, 1000 * s);
    }
    for (size_t age_s = 1; age_s < end; age_s += age_s / 8 + 1) {
        uint64_t ms = oc_kv_idle_ms(&c, clock, clocks[end - 1 - age_s], 1000 * (end - 1));

        assert_near((double)ms / 1000, (double)age_s, 0.2 * (double)age_s);
    }
}

static void test_a_pause_adds_to_the_age_of_the_blocks_before_it(void **state) {
    struct oc_kv_idle_clock c;

    (void)state;
    oc_kv_idle_init(&c, 500, 0);
    for (uint32_t i = 1; i <= 50; i++) {
        oc_kv_idle_note(&c, 500 + i, 1000 + i);
    }
    assert_near((double)oc_kv_idle_ms(&c, 550, 525, 61000), 60000, 100);
    oc_kv_idle_note(&c, 551, 61000);
    assert_near((double)oc_kv_idle_ms(&c, 551, 550, 61000), 60000, 100);
    assert_int_equal(oc_kv_idle_ms(&c, 551, 551, 61000), 0);
    assert_int_equal(oc_kv_idle_ms(&c, 551, 100, 61000), 61000); /* from before the start */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_miss_is_split_where_the_evicted_blocks_end),
        cmocka_unit_test(test_only_the_cluster_knows_of_a_peers_evictions),
        cmocka_unit_test(test_an_eviction_after_the_miss_is_no_gain),
        cmocka_unit_test(test_blocks_after_one_that_was_never_saved_are_no_gain),
        cmocka_unit_test(test_independent_keys_count_one_by_one),
        cmocka_unit_test(test_namespaces_do_not_share_their_history),
        cmocka_unit_test(test_polls_and_retries_count_once),
        cmocka_unit_test(test_a_lookup_leaves_its_hits_to_the_lease),
        cmocka_unit_test(test_hits_that_no_lease_takes_are_skipped),
        cmocka_unit_test(test_ranks_that_each_ask_keep_the_shares),
        cmocka_unit_test(test_the_unsent_keys_of_a_long_prompt_miss_too),
        cmocka_unit_test(test_a_query_ends_with_a_save_or_a_pause),
        cmocka_unit_test(test_the_window_moves_on_and_the_history_stays_for_a_day),
        cmocka_unit_test(test_a_query_that_is_polled_beyond_the_window_counts_again),
        cmocka_unit_test(test_the_verdict_names_the_largest_cause),
        cmocka_unit_test(test_a_history_that_overflows_is_sampled_without_bias),
        cmocka_unit_test(test_one_block_that_fills_the_sample_is_dropped),
        cmocka_unit_test(test_its_memory_is_fixed),
        cmocka_unit_test(test_ages_follow_a_changing_rate),
        cmocka_unit_test(test_a_pause_adds_to_the_age_of_the_blocks_before_it),
    };

    return cmocka_run_group_tests(tests, NULL, end_hosts);
}
