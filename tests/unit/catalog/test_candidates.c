/* The candidate cache: expiry, replacement, rejection and its size. */
#include "catalog_test.h"
#include "core/kv/catalog/candidates.h"

static struct oc_kv_candidates cache;

static int set_up(void **state) {
    (void)state;
    return oc_kv_candidates_init(&cache, OC_KV_CANDIDATE_CACHE_BYTES, 1);
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_candidates_done(&cache);
    return 0;
}

static void put(uint64_t id, uint64_t sequence, uint64_t now_ns) {
    const struct oc_kv_candidate candidate = {uuid_of(1), sequence};

    oc_kv_candidates_put(&cache, id, &candidate, 1, now_ns);
}

static uint64_t cached(uint64_t id, uint64_t now_ns) {
    const struct oc_kv_answer *answer = oc_kv_candidates_find(&cache, id, now_ns);

    return answer == NULL || answer->count == 0 ? 0 : answer->candidates[0].sequence;
}

static void test_answers_expire_after_five_seconds_even_if_read(void **state) {
    (void)state;
    put(7, 70, 1000 * MS);
    put(8, 80, 2000 * MS);
    assert_int_equal(cached(7, 5999 * MS), 70);
    assert_int_equal(cached(7, 6000 * MS), 0);
    assert_int_equal(cached(8, 6000 * MS), 80);
}

static void test_only_positive_answers_are_kept_and_replace_older_ones(void **state) {
    (void)state;
    oc_kv_candidates_put(&cache, 7, NULL, 0, 0);
    assert_null(oc_kv_candidates_find(&cache, 7, 0));
    put(7, 70, 0);
    put(7, 71, 4000 * MS);
    assert_int_equal(cached(7, 4000 * MS), 71);
    assert_int_equal(cached(7, 8000 * MS), 71);
}

static void test_reject_removes_exactly_one_owner_and_sequence(void **state) {
    const struct oc_kv_candidate row[] = {{uuid_of(1), 10}, {uuid_of(2), 10}};

    (void)state;
    oc_kv_candidates_put(&cache, 7, row, 2, 0);
    oc_kv_candidates_reject(&cache, 7, &(struct oc_kv_candidate){uuid_of(1), 9}, 0);
    oc_kv_candidates_reject(&cache, 8, &row[0], 0);
    assert_int_equal(oc_kv_candidates_find(&cache, 7, 0)->count, 2);
    oc_kv_candidates_reject(&cache, 7, &row[0], 0);
    assert_int_equal(oc_kv_candidates_find(&cache, 7, 0)->count, 1);
    assert_memory_equal(oc_kv_candidates_find(&cache, 7, 0)->candidates, &row[1], sizeof row[1]);
}

static void test_a_full_cache_keeps_exactly_the_newest(void **state) {
    const uint64_t total = 2 * cache.capacity + 1000;

    (void)state;
    assert_in_range(cache.capacity * sizeof *cache.ring + (cache.bucket_mask + 1) * 8, 15 << 20,
                    16 << 20);
    for (uint64_t id = 1; id <= total; id++) {
        put(id, id, 0);
    }
    for (uint64_t id = 1; id <= total; id++) {
        assert_int_equal(cached(id, 0), id > total - cache.capacity ? id : 0);
    }
}

int main(void) {
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_answers_expire_after_five_seconds_even_if_read),
        TEST(test_only_positive_answers_are_kept_and_replace_older_ones),
        TEST(test_reject_removes_exactly_one_owner_and_sequence),
        TEST(test_a_full_cache_keeps_exactly_the_newest),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
