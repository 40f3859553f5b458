/* The queue for the query budgets. The manager's budget is 80, so small queries may hold 10. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/kv/lease/admission.h"

#define QUERIES  16u
#define STALL_NS 100u
#define NEVER    UINT64_MAX

struct query {
    struct oc_kv_applicant applicant;
    struct oc_kv_lease lease;
    uint64_t bytes;
};

static struct {
    struct oc_kv_admission queue;
    struct oc_kv_budget manager, instances[2];
    struct oc_kv_lease_rations rations;
    struct query queries[QUERIES];
} w;

static int reset(void **state) {
    (void)state;
    memset(&w, 0, sizeof w);
    w.manager.limit = 80;
    w.instances[0].limit = w.instances[1].limit = UINT64_MAX;
    oc_kv_admission_init(&w.queue);
    return 0;
}

static struct oc_kv_charge measure(struct oc_kv_applicant *a) {
    uint64_t bytes = OC_CONTAINER(a, struct query, applicant)->bytes;

    return (struct oc_kv_charge){bytes, bytes};
}

/* Connection 1 is of tenant 1 if the rations have two. */
static void ask(size_t i, uint64_t bytes, uint8_t connection, uint64_t now_ns) {
    struct query *q = &w.queries[i];

    *q = (struct query){.applicant = {.lease = &q->lease,
                                      .measure = measure,
                                      .stall_ns = STALL_NS,
                                      .deadline_ns = NEVER},
                        .lease = {.manager = &w.manager,
                                  .instance = &w.instances[connection],
                                  .rations = &w.rations,
                                  .share = w.rations.bytes.limited ? connection : 0},
                        .bytes = bytes};
    oc_kv_admission_join(&w.queue, &q->applicant, measure(&q->applicant), now_ns);
}

/* The number of the next query to leave the queue, or -1. */
static ptrdiff_t next(uint64_t now_ns) {
    struct oc_kv_applicant *a = oc_kv_admission_next(&w.queue, now_ns);

    return a == NULL ? -1 : OC_CONTAINER(a, struct query, applicant) - w.queries;
}

static void release(size_t i, uint64_t now_ns) {
    oc_kv_admission_end(&w.queue, &w.queries[i].applicant, now_ns);
    oc_kv_lease_release(&w.queries[i].lease, NULL);
}

static void test_queries_go_in_order_and_small_ones_pass_within_an_eighth(void **state) {
    static const uint64_t sizes[] = {50, 70, 20, 6, 6, 4};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(sizes); i++) {
        ask(i, sizes[i], 0, 0);
    }
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), 3); /* 20 would fit, but is not small */
    assert_int_equal(next(0), 5);
    assert_int_equal(next(0), -1);
    release(0, 0);
    assert_int_equal(next(0), 1);
    assert_int_equal(w.manager.used, 80);
    release(3, 0);
    assert_int_equal(next(0), 4);
    release(1, 0);
    assert_int_equal(next(0), 2);
}

static void test_the_waits_of_a_stalled_queue_do_not_add_up(void **state) {
    (void)state;
    for (size_t i = 0; i < 4; i++) {
        ask(i, 50, 0, 0);
    }
    assert_int_equal(next(0), 0);
    oc_kv_admission_end(&w.queue, &w.queries[0].applicant, 0);
    for (size_t i = 1; i < 4; i++) {
        assert_int_equal(next(STALL_NS), i);
        release(i, STALL_NS);
    }
}

static void test_a_wait_ends_only_when_the_queue_stands_still(void **state) {
    (void)state;
    ask(0, 50, 0, 0);
    ask(1, 50, 0, 0);
    ask(2, 50, 0, 0);
    w.queries[2].applicant.deadline_ns = 500;
    w.queries[2].applicant.all_or_nothing = true;
    assert_int_equal(next(0), 0);
    assert_int_equal(next(499), -1); /* the first is still reading */
    assert_int_equal(next(500), 2);
    assert_int_equal(w.manager.used, 50);
    oc_kv_admission_end(&w.queue, &w.queries[0].applicant, 1000);
    assert_int_equal(next(1000 + STALL_NS - 1), -1);
    assert_int_equal(next(1000 + STALL_NS), 1);
    assert_true(w.queries[1].applicant.gave_up);
    assert_int_equal(w.queries[1].lease.reserved.manager, 30);
}

static void test_older_releases_prolong_a_wait_and_newer_queries_do_not(void **state) {
    (void)state;
    w.instances[0].limit = 40;
    ask(0, 15, 0, 0);
    ask(1, 15, 0, 0);
    ask(2, 30, 0, 0);
    for (ptrdiff_t i = 0; i < 2; i++) {
        assert_int_equal(next(0), i);
        oc_kv_admission_end(&w.queue, &w.queries[i].applicant, 0);
    }
    release(0, 90);
    assert_int_equal(next(90), -1);
    ask(3, 20, 1, 150);
    ask(4, 20, 1, 150);
    assert_int_equal(next(150), 3);
    assert_int_equal(next(150), 4);
    release(3, 180);
    assert_int_equal(next(90 + STALL_NS - 1), -1);
    assert_int_equal(next(90 + STALL_NS), 2);
}

static void test_a_waiting_query_needs_less_when_another_has_leased_its_blocks(void **state) {
    (void)state;
    ask(0, 50, 0, 0);
    ask(1, 50, 0, 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), -1);
    w.queries[1].bytes = 30;
    oc_kv_admission_end(&w.queue, &w.queries[0].applicant, 0);
    assert_int_equal(next(0), 1);
}

static void test_a_waiting_query_reserves_the_shared_blocks_that_were_released(void **state) {
    (void)state;
    ask(0, 70, 0, 0);
    ask(1, 20, 0, 0);
    assert_int_equal(next(0), 0);
    oc_kv_admission_end(&w.queue, &w.queries[0].applicant, 0);
    assert_int_equal(next(0), -1);
    w.queries[1].bytes = 60;
    release(0, 0);
    assert_int_equal(next(0), 1);
    assert_int_equal(w.queries[1].lease.reserved.manager, 60);
}

static void test_a_query_that_needs_more_goes_before_those_that_wait_for_it(void **state) {
    struct query *q = &w.queries[0];

    (void)state;
    ask(0, 30, 0, 0);
    ask(1, 60, 0, 0);
    assert_int_equal(next(0), 0);
    oc_kv_admission_end(&w.queue, &q->applicant, 0);
    q->bytes = 60;
    oc_kv_admission_join(&w.queue, &q->applicant, measure(&q->applicant), 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(1000), -1); /* the first is reading again */
}

static void test_a_lease_that_needs_more_waits_for_a_query_that_went_ahead(void **state) {
    struct query *q = &w.queries[0];

    (void)state;
    w.instances[0].limit = 50;
    ask(0, 10, 0, 0);
    ask(1, 20, 0, 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), 1);
    oc_kv_admission_end(&w.queue, &q->applicant, 0);
    q->bytes = 40;
    oc_kv_admission_join(&w.queue, &q->applicant, measure(&q->applicant), 0);
    ask(2, 50, 1, 0);
    assert_int_equal(next(0), 2);
    release(1, 0);
    assert_int_equal(next(0), -1);
    assert_int_equal(next(1000), -1);
}

static void test_a_query_waits_for_a_newer_one_that_went_ahead(void **state) {
    (void)state;
    w.instances[0].limit = 50;
    ask(0, 30, 0, 0);
    ask(1, 40, 0, 0);
    ask(2, 50, 1, 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), 2);
    release(0, 0);
    assert_int_equal(next(0), -1);
    assert_int_equal(next(1000), -1);
    release(2, 1000);
    assert_int_equal(next(1000), 1);
    assert_int_equal(w.queries[1].lease.reserved.manager, 40);
}

static void test_a_later_read_of_an_older_lease_prolongs_a_wait(void **state) {
    struct oc_kv_applicant slide = {0};

    (void)state;
    ask(0, 50, 0, 0);
    ask(1, 50, 0, 0);
    assert_int_equal(next(0), 0);
    oc_kv_admission_end(&w.queue, &w.queries[0].applicant, 0);
    slide.number = w.queries[0].lease.number;
    oc_kv_admission_fill(&w.queue, &slide);
    assert_int_equal(next(1000), -1);
    oc_kv_admission_end(&w.queue, &slide, 1000);
    assert_int_equal(next(1000 + STALL_NS - 1), -1);
    assert_int_equal(next(1000 + STALL_NS), 1);
}

static void test_a_connection_at_its_limit_holds_up_only_itself(void **state) {
    (void)state;
    w.instances[0].limit = 40;
    ask(0, 20, 0, 0);
    ask(1, 30, 0, 0);
    ask(2, 15, 0, 0);
    ask(3, 60, 1, 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), 3);
    release(3, 0);
    assert_int_equal(next(0), -1);
}

static void test_a_tenant_gets_its_own_part_while_another_waits(void **state) {
    (void)state;
    oc_kv_ration_init(&w.rations.bytes, 80, 2); /* 20 for each, and 40 for both */
    ask(0, 40, 0, 0);
    ask(1, 40, 0, 0);
    ask(2, 20, 1, 0);
    ask(3, 15, 1, 0);
    assert_int_equal(next(0), 0);
    assert_int_equal(next(0), 2);
    assert_int_equal(next(0), -1); /* that would take common bytes from the older query */
}

/* Each lease is held for at most 20 steps, so one that has 15 before it waits for 320 at most. */
static void test_nobody_starves_in_a_random_stream(void **state) {
    uint64_t since[QUERIES] = {0}, until[QUERIES] = {0}, admitted = 0;
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (uint64_t now = 1; now < 100000; now++) {
        for (size_t i = 0; i < QUERIES; i++) {
            if (until[i] == now) {
                release(i, now);
            }
            if (until[i] <= now) {
                ask(i, 1 + oc_rng_below(&rng, i < 4 ? 70 : 5), 0, now);
                since[i] = now;
                until[i] = NEVER;
            }
            assert_true(until[i] != NEVER || now - since[i] <= 320);
        }
        for (ptrdiff_t i; (i = next(now)) >= 0; admitted++) {
            assert_int_equal(w.queries[i].lease.reserved.manager, w.queries[i].bytes);
            until[i] = now + 1 + oc_rng_below(&rng, 20);
        }
        assert_true(w.manager.used <= w.manager.limit && w.manager.passed <= 10);
    }
    assert_true(admitted > 10000);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(test_a_lease_that_needs_more_waits_for_a_query_that_went_ahead,
                               reset),
        cmocka_unit_test_setup(test_queries_go_in_order_and_small_ones_pass_within_an_eighth,
                               reset),
        cmocka_unit_test_setup(test_a_query_waits_for_a_newer_one_that_went_ahead, reset),
        cmocka_unit_test_setup(test_a_wait_ends_only_when_the_queue_stands_still, reset),
        cmocka_unit_test_setup(test_a_waiting_query_needs_less_when_another_has_leased_its_blocks,
                               reset),
        cmocka_unit_test_setup(test_older_releases_prolong_a_wait_and_newer_queries_do_not, reset),
        cmocka_unit_test_setup(test_a_waiting_query_reserves_the_shared_blocks_that_were_released,
                               reset),
        cmocka_unit_test_setup(test_a_query_that_needs_more_goes_before_those_that_wait_for_it,
                               reset),
        cmocka_unit_test_setup(test_a_later_read_of_an_older_lease_prolongs_a_wait, reset),
        cmocka_unit_test_setup(test_a_connection_at_its_limit_holds_up_only_itself, reset),
        cmocka_unit_test_setup(test_a_tenant_gets_its_own_part_while_another_waits, reset),
        cmocka_unit_test_setup(test_the_waits_of_a_stalled_queue_do_not_add_up, reset),
        cmocka_unit_test_setup(test_nobody_starves_in_a_random_stream, reset),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
