/* Reads in progress: leases that overlap their restores, prefetches that yield, and eviction.
 * The tier has every key, and each read of one block ends when the test says so. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/kv/block/private.h"
#include "core/kv/request/fill.h"
#include "core/kv/request/slide.h"

#define BLOCK    UINT64_C(1024)
#define BUDGET   32u /* blocks, so prefetches have four */
#define KEYS     100u
#define MS       OC_NS_PER_MS
#define STALL_MS 3000u
#define WAIT_MS  60000u

struct request {
    struct oc_kv_lease lease;
    struct oc_kv_waiter waiter;
    unsigned answers;
    size_t hits;
};

struct restore {
    struct oc_kv_slide_waiter waiter;
    unsigned wakes;
};

static struct {
    struct oc_kv_store store;
    struct oc_kv_namespace *ns;
    struct oc_kv_requests requests;
    struct oc_kv_budget manager, engines[3];
    struct request started[4];
    size_t started_count;
    uint8_t lengths[KEYS], hashes[KEYS];
    uint64_t now_ns, timer_ns;
    unsigned slides, counted_loads;
    struct oc_kv_tier tier;
    struct block_read {
        struct oc_kv_fill fill;
        struct oc_kv_arrival arrival;
        struct oc_list waiters;
        unsigned starts;
    } reads[KEYS];
} w;

/* ---- the driver ---- */

static uint64_t now_ns(struct oc_kv_requests *r) {
    (void)r;
    return w.now_ns;
}

static bool set_timer(struct oc_kv_requests *r, uint64_t delay_ns) {
    w.timer_ns = now_ns(r) + delay_ns;
    return true;
}

static void count_load(struct oc_kv_requests *r, const struct oc_kv_tally *tally) {
    (void)r, (void)tally;
    w.counted_loads++;
}

static void count_budget_wait(struct oc_kv_requests *r, uint64_t waited_ns) {
    (void)r, (void)waited_ns;
}

static void count_slide(struct oc_kv_requests *r) {
    (void)r;
    w.slides++;
}

static void on_refund(struct oc_kv_budget *budget) {
    (void)budget;
    oc_kv_requests_budget_changed(&w.requests);
}

static void pass_ms(uint64_t ms) {
    uint64_t end_ns = w.now_ns + ms * MS;

    while (w.timer_ns <= end_ns) {
        w.now_ns = w.timer_ns;
        w.timer_ns = UINT64_MAX;
        oc_kv_requests_step(&w.requests);
    }
    w.now_ns = end_ns;
}

/* ---- the tier ---- */

static bool is_read(size_t key) {
    return w.reads[key].fill.ns != NULL;
}

static enum oc_kv_miss find(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                            struct oc_span hash) {
    (void)t, (void)ns, (void)hash;
    return OC_KV_NO_MISS;
}

static bool read_first(struct oc_kv_tier *t, struct oc_kv_namespace *ns, struct oc_kv_keys wanted,
                       uint64_t max_blocks, struct oc_kv_tier_waiter *waiter) {
    const struct oc_span hash = oc_kv_keys_first(wanted);
    struct block_read *read = &w.reads[hash.p[0]];

    assert_true(max_blocks > 0);
    if (oc_kv_is_failure(waiter->miss)) {
        return false;
    }
    if (!is_read(hash.p[0])) {
        oc_kv_fill_init(&read->fill, t, ns, &read->arrival);
        assert_true(oc_kv_arrival_allocate(oc_kv_fill_add(&read->fill, hash), hash, NULL));
        read->starts++;
    }
    oc_list_push_back(&read->waiters, &waiter->link);
    return true;
}

static void count_miss(struct oc_kv_tier *t, enum oc_kv_miss miss) {
    (void)t, (void)miss;
}

static void end_read(size_t key, enum oc_kv_miss miss) {
    oc_kv_fill_end(&w.reads[key].fill);
    oc_kv_tier_wake(&w.reads[key].waiters, miss);
    pass_ms(0);
}

/* Each block takes 100 ms. */
static void deliver(size_t first, size_t count) {
    for (size_t key = first; key < first + count; key++) {
        assert_true(is_read(key));
        pass_ms(100);
        assert_true(oc_kv_arrival_seal(&w.reads[key].arrival));
        end_read(key, OC_KV_NO_MISS);
    }
}

/* ---- engines ---- */

static struct oc_kv_set_part chain(size_t first, size_t count) {
    return (struct oc_kv_set_part){
        .ns = w.ns, .keys = {w.lengths + first, w.hashes + first, count}, .chain = true};
}

static void on_answer(struct oc_kv_waiter *waiter, struct oc_kv_result result) {
    struct request *r = OC_CONTAINER(waiter, struct request, waiter);

    r->answers++;
    r->hits = result.blocks;
    if (waiter->kind == OC_KV_LOAD_PREFETCH) {
        oc_kv_lease_release(&r->lease, &w.store);
    }
}

static struct request *request_new(size_t engine, enum oc_kv_load_kind kind) {
    struct request *r = &w.started[w.started_count++];

    *r = (struct request){.lease = {.manager = &w.manager, .instance = &w.engines[engine]},
                          .waiter = {.done = on_answer,
                                     .kind = kind,
                                     .overlaps = kind == OC_KV_LOAD_SLIDING,
                                     .background = kind == OC_KV_LOAD_PREFETCH}};
    return r;
}

static struct request *start(size_t engine, enum oc_kv_load_kind kind, struct oc_kv_set_part part) {
    struct request *r = request_new(engine, kind);

    r->lease.time.limit_ns = 10000 * MS;
    oc_kv_load_start(&w.requests, &part, 1, &r->lease, &r->waiter);
    pass_ms(0);
    return r;
}

static void close_request(struct request *r) {
    oc_kv_waiter_cancel(&r->waiter);
    oc_kv_slider_end(&r->lease);
    oc_kv_lease_release(&r->lease, &w.store);
    pass_ms(0);
}

static void on_wake(struct oc_kv_slide_waiter *waiter) {
    OC_CONTAINER(waiter, struct restore, waiter)->wakes++;
}

static bool awaits(struct restore *r, size_t key) {
    *r = (struct restore){
        .waiter = {.ns = w.ns, .hash = oc_span(w.hashes + key, 1), .wake = on_wake}};
    bool waits = oc_kv_slide_await(&w.requests, &r->waiter);
    pass_ms(0);
    return waits;
}

static int set_up(void **state) {
    static const struct oc_kv_requests_ops ops = {now_ns, set_timer, count_load, count_budget_wait,
                                                  count_slide};
    static const struct oc_kv_tier_ops tier = {.source = OC_KV_FROM_SSD,
                                               .failure = OC_KV_SSD_FAILED,
                                               .find = find,
                                               .read = read_first,
                                               .count_miss = count_miss};

    (void)state;
    memset(&w, 0, sizeof w);
    w.now_ns = OC_NS_PER_S;
    w.timer_ns = UINT64_MAX;
    w.tier.ops = &tier;
    w.manager = (struct oc_kv_budget){.limit = BUDGET * BLOCK, .on_room = on_refund};
    w.engines[0].limit = w.engines[1].limit = w.engines[2].limit = UINT64_MAX;
    for (uint8_t i = 0; i < KEYS; i++) {
        w.lengths[i] = 1;
        w.hashes[i] = i;
        oc_list_init(&w.reads[i].waiters);
    }
    assert_int_equal(oc_kv_store_init(&w.store, 2 * BLOCK * KEYS, 1), 0);
    oc_kv_requests_init(&w.requests, &ops, &w.store,
                        (struct oc_kv_queue_config){STALL_MS * MS, WAIT_MS * MS});
    oc_kv_requests_add_tier(&w.requests, &w.tier);
    return oc_kv_namespace_ref(&w.store, &(struct oc_kv_digest){{1}}, &(uint64_t){BLOCK}, 1, &w.ns,
                               NULL);
}

static int tear_down(void **state) {
    (void)state;
    for (size_t i = 0; i < w.started_count; i++) {
        close_request(&w.started[i]);
        assert_int_equal(w.started[i].answers, 1);
    }
    for (size_t key = 0; key < KEYS; key++) {
        assert_in_range(w.reads[key].starts, 0, 1);
        if (is_read(key)) {
            oc_kv_fill_end(&w.reads[key].fill);
        }
    }
    assert_int_equal(w.counted_loads, w.started_count + w.slides);
    assert_int_equal(w.manager.used, 0);
    assert_int_equal(w.requests.admission.filling, 0);
    assert_int_equal(w.requests.foreground_loads, 0);
    assert_true(oc_list_empty(&w.requests.waits));
    oc_kv_requests_done(&w.requests);
    oc_kv_namespace_unref(&w.store, w.ns);
    oc_kv_store_done(&w.store);
    return 0;
}

/* ---- overlap ---- */

/* It reserves half of the budget. That takes 9.1 of the 10 seconds, so the rest would be late. */
static void test_a_lease_whose_source_has_slowed_does_not_slide(void **state) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, BUDGET + 8));
    struct restore restore;

    (void)state;
    deliver(0, 1);
    assert_int_equal(r->hits, BUDGET + 8);
    for (size_t key = 1; key < BUDGET / 2; key++) {
        pass_ms(500);
        deliver(key, 1);
    }
    assert_int_equal(r->lease.count, BUDGET / 2);
    assert_false(awaits(&restore, BUDGET / 2));
}

static void test_a_lease_answers_after_one_read_and_wakes_each_rank_at_its_block(void **state) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, 10));
    struct restore early, late;

    (void)state;
    assert_int_equal(r->answers, 0);
    deliver(0, 1);
    assert_int_equal(r->hits, 10);
    assert_true(awaits(&late, 5));
    assert_true(awaits(&early, 1));
    deliver(1, 1);
    assert_true(early.wakes == 1 && late.wakes == 0);
    deliver(2, 4);
    assert_int_equal(late.wakes, 1);
    deliver(6, 4);
    assert_int_equal(r->lease.count, 10);
    assert_null(r->lease.slider);
    assert_int_equal(w.slides, 0);
}

static void test_a_lease_does_not_answer_early_until_the_rest_needs_half_its_time(void **state) {
    struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, 20));

    (void)state;
    r->lease.time.limit_ns = 3000 * MS;
    deliver(0, 9);
    assert_int_equal(r->answers, 0);
    deliver(9, 1); /* the rest takes 1 s of 2 s */
    assert_int_equal(r->hits, 20);
}

/* The lease has room for 16 blocks, which take 1.6 s more. */
static size_t hits_after_a_delay(uint64_t delay_ms) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, KEYS));

    pass_ms(delay_ms);
    deliver(0, BUDGET / 2);
    return r->hits;
}

static void test_a_slow_start_costs_a_long_hit_only_its_own_time(void **state) {
    (void)state;
    assert_int_equal(hits_after_a_delay(2400), 16 + 6000 / 100);
}

static void test_the_last_reads_count_as_at_most_four_times_as_fast(void **state) {
    (void)state;
    assert_int_equal(hits_after_a_delay(6400), 16 + 2000 / (8000 / 16 / 4));
}

static void test_the_time_limit_ends_the_reads_after_an_early_answer(void **state) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, 10));
    struct restore restore;

    (void)state;
    deliver(0, 3);
    assert_true(awaits(&restore, 3));
    pass_ms(10000 - 300 - 1);
    assert_int_equal(restore.wakes, 0);
    pass_ms(1);
    assert_int_equal(restore.wakes, 1);
    assert_false(awaits(&restore, 3));
    assert_int_equal(r->lease.count, 3);
    assert_int_equal(w.manager.used, 3 * BLOCK);
}

static void test_after_a_failed_read_slower_ranks_keep_the_blocks_before_it(void **state) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, 40));
    struct restore restore;

    (void)state;
    deliver(0, 3);
    assert_true(awaits(&restore, 3));
    end_read(3, OC_KV_MISS_TRANSFER_FAILED);
    assert_int_equal(restore.wakes, 1);
    assert_false(awaits(&restore, 3));
    assert_int_equal(r->lease.count, 3);
}

static void test_a_restore_may_begin_beyond_the_reservation_and_overlaps_its_slide(void **state) {
    const struct request *r = start(0, OC_KV_LOAD_SLIDING, chain(0, 40));
    struct restore restore;

    (void)state;
    deliver(0, 1);
    assert_int_equal(r->hits, 40);
    assert_true(awaits(&restore, 30));
    deliver(1, BUDGET / 2 - 1);
    assert_int_equal(restore.wakes, 1);
    assert_true(awaits(&restore, 30));
    deliver(30, 1);
    assert_true(restore.wakes == 1 && is_read(31));
    assert_int_equal(w.slides, 1);
}

static void test_a_window_and_a_state_are_leased_before_the_answer(void **state) {
    struct oc_kv_set_part parts[] = {chain(50, 3), chain(60, 1), chain(0, 10)};
    struct request *r = request_new(0, OC_KV_LOAD_SLIDING);

    (void)state;
    parts[0].unlinked = true;
    oc_kv_load_start(&w.requests, parts, 3, &r->lease, &r->waiter);
    deliver(50, 3);
    deliver(60, 1);
    assert_int_equal(r->answers, 0);
    deliver(0, 1);
    assert_int_equal(r->hits, 14);
}

/* ---- prefetches ---- */

static void test_prefetches_read_in_their_order(void **state) {
    (void)state;
    for (size_t key = 0; key < 3; key++) {
        (void)start(0, OC_KV_LOAD_PREFETCH, chain(key, 1));
    }
    for (size_t key = 0; key < 3; key++) {
        assert_false(is_read(key + 1) || is_read(key + 2));
        deliver(key, 1);
        assert_int_equal(w.started[key].hits, 1);
    }
}

static void test_all_prefetches_share_an_eighth_of_the_budget(void **state) {
    const struct request *first = start(0, OC_KV_LOAD_PREFETCH, chain(0, 20));
    const struct request *second = start(1, OC_KV_LOAD_PREFETCH, chain(20, 20));

    (void)state;
    for (size_t key = 0; key < 40; key++) {
        assert_int_equal(w.manager.used, BUDGET / 8 * BLOCK);
        deliver(key, 1);
    }
    assert_true(first->hits == 20 && second->hits == 20);
}

static void test_a_prefetch_yields_budget_and_tier_to_the_lease_of_another_engine(void **state) {
    const struct request *prefetch = start(0, OC_KV_LOAD_PREFETCH, chain(0, 20));

    (void)state;
    (void)start(1, OC_KV_LOAD_SLIDING, chain(50, 28));
    assert_true(is_read(50));
    deliver(0, 1);
    deliver(50, 27);
    assert_false(is_read(1));
    assert_int_equal(w.manager.used, 28 * BLOCK);
    deliver(77, 1);
    deliver(1, 19);
    assert_int_equal(prefetch->hits, 20);
}

static void test_a_lease_that_hangs_only_slows_a_prefetch(void **state) {
    (void)state;
    (void)start(1, OC_KV_LOAD_LEASE, chain(50, 1));
    (void)start(0, OC_KV_LOAD_PREFETCH, chain(0, 20));
    pass_ms(STALL_MS - 1);
    assert_false(is_read(0));
    pass_ms(1);
    deliver(0, BUDGET / 8);
    assert_false(is_read(BUDGET / 8));
}

static void test_the_wait_for_an_earlier_prefetch_has_an_end(void **state) {
    (void)state;
    (void)start(0, OC_KV_LOAD_PREFETCH, chain(0, 1));
    const struct request *later = start(0, OC_KV_LOAD_PREFETCH, chain(1, 1));
    pass_ms(WAIT_MS - 1);
    assert_int_equal(later->answers, 0);
    pass_ms(1);
    assert_true(later->answers == 1 && later->hits == 0);
}

static void test_with_a_full_budget_only_a_prefetch_that_must_read_waits(void **state) {
    struct request *old = start(1, OC_KV_LOAD_LEASE, chain(0, 10));

    (void)state;
    deliver(0, 10);
    close_request(old);
    (void)start(1, OC_KV_LOAD_LEASE, chain(50, BUDGET));
    deliver(50, BUDGET);
    const struct request *reading = start(0, OC_KV_LOAD_PREFETCH, chain(20, 1));
    assert_int_equal(start(0, OC_KV_LOAD_PREFETCH, chain(0, 10))->hits, 10);
    assert_int_equal(reading->answers, 0);
    pass_ms(STALL_MS);
    assert_true(reading->answers == 1 && reading->hits == 0);
}

/* ---- the blocks that a read has yet to reach ---- */

static struct oc_span hash_of(size_t i) {
    return oc_span(w.hashes + i, 1);
}

static void test_a_chain_that_a_peer_will_read_is_evicted_last(void **state) {
    (void)state;
    for (size_t i = 0; i < 8; i++) { /* two chains of four */
        struct oc_kv_block *b = oc_kv_block_new(&w.store, w.ns, hash_of(i));

        if (i % 4 > 0) {
            oc_kv_block_follow(b, hash_of(i - 1));
        }
        oc_kv_block_unref(&w.store, oc_kv_block_seal(&w.store, b));
    }
    oc_kv_block_set_surplus(oc_kv_store_find(&w.store, w.ns, hash_of(3)), true);
    oc_kv_store_expect_read(w.ns, hash_of(KEYS - 1)); /* which is absent */
    assert_ptr_equal(oc_kv_store_coldest(&w.store, 0),
                     oc_kv_store_find(&w.store, w.ns, hash_of(2)));

    oc_kv_store_age(&w.store, 1);
    oc_kv_store_expect_read(w.ns, hash_of(3));
    assert_null(oc_kv_store_check(&w.store));
    assert_true(oc_kv_store_clear_some(&w.store, 5));
    assert_int_equal(oc_kv_store_prefix(&w.store, w.ns, chain(0, 4).keys, NULL), 3);
}

static void test_the_ssd_keeps_the_rest_of_a_chain_that_is_being_read(void **state) {
    const bool stalled = false;
    struct oc_kv_entry_group group = {.stalled = &stalled};
    struct oc_kv_entry *entries[8]; /* two chains of four */

    (void)state;
    oc_list_init(&group.link);
    oc_list_init(&group.entries);
    oc_kv_store_append_group(&w.store, &group);
    for (uint32_t i = 0; i < 8; i++) {
        uint64_t parent = i % 4 > 0 ? entries[i - 1]->node.code : 0;

        entries[i] = oc_kv_entry_new(&w.store, w.ns, hash_of(i), parent, 0);
        oc_kv_entry_place(entries[i], &group, i, false);
        oc_kv_entry_mark_recovered(entries[i]);
    }
    struct request *r = start(0, OC_KV_LOAD_LEASE, chain(0, 4));
    assert_ptr_equal(oc_kv_entry_victim(&w.store, 0), entries[7]);
    oc_kv_store_expect_read(w.ns, hash_of(7));
    assert_ptr_equal(oc_kv_entry_victim(&w.store, 0), entries[3]);

    for (size_t i = 8; i-- > 0;) {
        oc_kv_entry_remove(&w.store, entries[i]);
    }
    oc_list_remove(&group.link);
    deliver(0, 4);
    assert_int_equal(r->hits, 4);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_a_lease_answers_after_one_read_and_wakes_each_rank_at_its_block),
        TEST(test_a_lease_does_not_answer_early_until_the_rest_needs_half_its_time),
        TEST(test_a_lease_whose_source_has_slowed_does_not_slide),
        TEST(test_a_slow_start_costs_a_long_hit_only_its_own_time),
        TEST(test_the_last_reads_count_as_at_most_four_times_as_fast),
        TEST(test_the_time_limit_ends_the_reads_after_an_early_answer),
        TEST(test_after_a_failed_read_slower_ranks_keep_the_blocks_before_it),
        TEST(test_a_restore_may_begin_beyond_the_reservation_and_overlaps_its_slide),
        TEST(test_a_window_and_a_state_are_leased_before_the_answer),
        TEST(test_prefetches_read_in_their_order),
        TEST(test_all_prefetches_share_an_eighth_of_the_budget),
        TEST(test_a_prefetch_yields_budget_and_tier_to_the_lease_of_another_engine),
        TEST(test_a_lease_that_hangs_only_slows_a_prefetch),
        TEST(test_the_wait_for_an_earlier_prefetch_has_an_end),
        TEST(test_with_a_full_budget_only_a_prefetch_that_must_read_waits),
        TEST(test_a_chain_that_a_peer_will_read_is_evicted_last),
        TEST(test_the_ssd_keeps_the_rest_of_a_chain_that_is_being_read),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
