/* When the queue for the query budgets wakes, on a virtual timer. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/request/requests.h"

#define BLOCK UINT64_C(1024)
#define MS    OC_NS_PER_MS

static struct world {
    struct oc_kv_store *store;
    struct oc_kv_requests requests;
    struct oc_kv_budget manager, instance;
    uint64_t now_ns, timer_ns;
    unsigned steps;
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

static void count_budget_wait(struct oc_kv_requests *r, uint64_t waited_ns) {
    (void)r, (void)waited_ns;
}

static void on_room(struct oc_kv_budget *b) {
    (void)b;
    oc_kv_requests_budget_changed(&w.requests);
}

static void pass_ms(uint64_t ms) {
    uint64_t end_ns = w.now_ns + ms * MS;

    while (w.timer_ns <= end_ns) {
        w.now_ns = w.timer_ns;
        w.timer_ns = UINT64_MAX;
        w.steps++;
        oc_kv_requests_step(&w.requests);
    }
    w.now_ns = end_ns;
}

/* The budgets are for eight blocks, of which one may pass the queue. */
static int set_up(void **state) {
    static const struct oc_kv_requests_ops ops = {
        .now_ns = now_ns, .set_timer = set_timer, .count_budget_wait = count_budget_wait};

    (void)state;
    w = (struct world){.now_ns = OC_NS_PER_S, .timer_ns = UINT64_MAX, .manager.on_room = on_room};
    w.manager.limit = w.instance.limit = 8 * BLOCK;
    w.store = oc_kv_store_new(&(struct oc_kv_store_config){.capacity_bytes = 8 * BLOCK});
    assert_non_null(w.store);
    oc_kv_requests_init(&w.requests, &ops, w.store, (struct oc_kv_queue_config){0});
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    assert_int_equal(w.manager.used, 0);
    assert_true(oc_list_empty(&w.requests.waits));
    oc_kv_requests_done(&w.requests);
    oc_kv_store_free(w.store);
    return 0;
}

/* ---- queries ---- */

struct query {
    struct oc_kv_queued queued;
    struct oc_kv_lease lease;
    uint64_t blocks;
    bool waits;
};

static struct oc_kv_charge measure(struct oc_kv_applicant *a) {
    uint64_t bytes = OC_CONTAINER(a, struct query, queued.applicant)->blocks * BLOCK;

    return (struct oc_kv_charge){bytes, bytes};
}

static void on_admitted(struct oc_kv_queued *queued) {
    OC_CONTAINER(queued, struct query, queued)->waits = false;
}

/* It gives up after a stall of 3 s, or after `timeout_ms`. */
static void join(struct query *q, uint64_t blocks, uint64_t timeout_ms) {
    *q = (struct query){.queued.admitted = on_admitted,
                        .lease = {.manager = &w.manager, .instance = &w.instance},
                        .blocks = blocks};
    q->queued.applicant = (struct oc_kv_applicant){.lease = &q->lease,
                                                   .measure = measure,
                                                   .stall_ns = 3000 * MS,
                                                   .deadline_ns = w.now_ns + timeout_ms * MS,
                                                   .all_or_nothing = true};
    q->waits = oc_kv_queue_join(&w.requests, &q->queued);
    pass_ms(0);
}

/* It keeps its reservation. */
static void stop_reading(struct query *q) {
    oc_kv_queue_leave(&w.requests, &q->queued.applicant);
    pass_ms(0);
}

static void release(struct query *q) {
    oc_kv_lease_release(&q->lease, w.store);
    pass_ms(0);
}

static void assert_asleep_for(uint64_t ms) {
    unsigned before = w.steps;

    pass_ms(ms);
    assert_int_equal(w.steps, before);
}

static void test_a_queued_load_sleeps_until_the_budget_has_room(void **state) {
    struct query holder, next;

    (void)state;
    join(&holder, 7, 60000);
    join(&next, 4, 60000);
    assert_asleep_for(50000); /* it is no stall while the holder reads */
    release(&holder);
    assert_int_equal(next.lease.reserved.manager, 4 * BLOCK);
    release(&next);
}

static void test_the_budget_queue_sleeps_until_its_earliest_deadline(void **state) {
    struct query holder, patient, hasty;

    (void)state;
    join(&holder, 7, 60000);
    stop_reading(&holder);
    join(&patient, 4, 60000);
    join(&hasty, 4, 1005);
    assert_asleep_for(1004);
    pass_ms(1);
    assert_false(hasty.waits);
    assert_asleep_for(1994);
    assert_true(patient.waits);
    pass_ms(1);
    assert_false(patient.waits);
    release(&holder);
}

static void test_the_end_of_an_empty_lease_lets_the_next_small_load_pass(void **state) {
    struct query holder, large, first, second;

    (void)state;
    join(&holder, 4, 60000);
    join(&large, 7, 60000);
    join(&first, 1, 60000);
    oc_kv_lease_unreserve(&first.lease); /* its read has failed */
    stop_reading(&first);
    join(&second, 1, 60000);
    assert_true(second.waits);
    release(&first);
    assert_false(second.waits);
    stop_reading(&large);
    release(&second);
    release(&holder);
}

static void test_each_queued_load_is_measured_again_after_an_older_one_ends(void **state) {
    struct query holder, large, sharing;

    (void)state;
    join(&holder, 7, 60000);
    join(&large, 7, 60000);
    join(&sharing, 7, 60000);
    sharing.blocks = 1; /* the holder has brought the others */
    stop_reading(&holder);
    pass_ms(20);
    assert_false(sharing.waits);
    assert_asleep_for(2000);
    stop_reading(&large);
    release(&sharing);
    release(&holder);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_a_queued_load_sleeps_until_the_budget_has_room),
        TEST(test_the_budget_queue_sleeps_until_its_earliest_deadline),
        TEST(test_the_end_of_an_empty_lease_lets_the_next_small_load_pass),
        TEST(test_each_queued_load_is_measured_again_after_an_older_one_ends),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
