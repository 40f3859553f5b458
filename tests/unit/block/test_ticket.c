/* The limits of tickets. The peer gate in tests/kv tests the order of authorize and close. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/ticket/book.h"
#include "core/kv/ticket/windows.h"

static struct oc_kv_uuid id(uint32_t number) {
    struct oc_kv_uuid result = {{1}};

    oc_store32(result.bytes + 4, number);
    return result;
}

static int open_window(struct oc_windows *w, uint32_t number) {
    const struct oc_kv_uuid window = id(number), requester = id(0);

    return oc_windows_open(w, &window, &requester);
}

static int spend(struct oc_windows *w, uint32_t window, uint64_t generation, struct oc_hold *hold) {
    const struct oc_ticket ticket = {id(window), 0, generation};
    const struct oc_kv_uuid requester = id(0);
    int r = oc_windows_spend(w, &ticket, &requester);

    if (r == 0 && hold != NULL) {
        oc_windows_hold(w, &ticket, hold, 1);
    }
    return r;
}

static void test_only_idle_windows_are_evicted(void **state) {
    static struct oc_hold holds[1024];
    struct oc_windows w;

    (void)state;
    oc_windows_init(&w, 1 << 20, 1);
    for (uint32_t i = 0; i < 1024; i++) {
        assert_int_equal(open_window(&w, i), 0);
    }
    assert_int_equal(spend(&w, 0, 1, &holds[0]), 0);
    assert_int_equal(spend(&w, 1, 1, NULL), 0);
    assert_int_equal(open_window(&w, 1024), 0);
    assert_int_equal(spend(&w, 2, 1, NULL), OC_E_NOT_FOUND); /* the least recently used idle one */
    assert_int_equal(spend(&w, 0, 2, NULL), OC_E_PRECONDITION);
    assert_int_equal(spend(&w, 1024, 1, &holds[2]), 0);
    for (uint32_t i = 1; i < 1024; i++) {
        assert_int_equal(oc_windows_room(&w) > 0, true);
        assert_int_equal(spend(&w, i, 2, &holds[i]), i == 2 ? OC_E_NOT_FOUND : 0);
    }
    assert_int_equal(oc_windows_room(&w), 0);
    assert_int_equal(open_window(&w, 1025), OC_E_EXHAUSTED);
    for (uint32_t i = 0; i < 1024; i++) {
        oc_windows_release(&w, &holds[i]);
    }
    assert_int_equal(oc_windows_room(&w), 1 << 20);
    oc_windows_done(&w);
}

static void test_a_window_belongs_to_its_requester(void **state) {
    const struct oc_ticket ticket = {id(5), 0, 1};
    const struct oc_kv_uuid other = id(9);
    struct oc_windows w;

    (void)state;
    oc_windows_init(&w, 1, 1);
    assert_int_equal(open_window(&w, 5), 0);
    assert_int_equal(oc_windows_spend(&w, &ticket, &other), OC_E_NOT_FOUND);
    assert_int_equal(spend(&w, 5, 1, NULL), 0);
    oc_windows_done(&w);
}

static struct oc_book_source *reserve(struct oc_book *b, uint32_t source, struct oc_ticket *t) {
    const struct oc_kv_uuid incarnation = id(source);

    return oc_book_reserve(b, &incarnation, t);
}

static void test_records_are_limited_for_each_source_and_in_all(void **state) {
    struct oc_book_source *sources[16];
    struct oc_ticket t;
    struct oc_book b;

    (void)state;
    oc_book_init(&b, 1);
    for (uint32_t i = 0; i < 1024; i++) {
        assert_non_null(sources[i / 64] = reserve(&b, i / 64, &t));
        assert_int_equal(t.slot, i % 64);
        assert_true(t.slot < 63 || reserve(&b, i / 64, &t) == NULL);
    }
    assert_null(reserve(&b, 16, &t));
    oc_book_release(&b, sources[3], 7);
    assert_ptr_equal(reserve(&b, 3, &t), sources[3]);
    assert_true(t.slot == 7 && t.generation == 2);
    for (uint32_t i = 64; i < 1024; i++) {
        oc_book_release(&b, sources[i / 64], i % 64);
    }
    for (uint32_t i = 100; i < 200; i++) {
        oc_book_release(&b, reserve(&b, i, &t), 0);
    }
    assert_int_equal(b.sources.count, 64 + 1); /* the busy one stays */
    for (uint32_t i = 0; i < 64; i++) {
        oc_book_release(&b, sources[0], i);
    }
    oc_book_done(&b);
}

static void test_a_long_query_leaves_tickets_for_another_to_read_ahead(void **state) {
    const struct oc_kv_uuid incarnation = id(1);
    struct oc_book_source *source = NULL;
    unsigned held[3] = {0, 0, 0};
    struct oc_ticket t;
    struct oc_book b;

    (void)state;
    oc_book_init(&b, 1);
    for (size_t query = 0; query < 3; query++) {
        for (; oc_book_has_spare(&b, &incarnation, held[query]); held[query]++) {
            source = reserve(&b, 1, &t);
        }
    }
    assert_memory_equal(held, ((unsigned[]){32, 8, 8}), sizeof held);
    assert_false(oc_book_has_spare(&b, &incarnation, 0));
    for (uint32_t slot = 0; slot < 48; slot++) {
        oc_book_release(&b, source, slot);
    }
    oc_book_done(&b);
}

static void test_close_retries_back_off_to_five_seconds(void **state) {
    (void)state;
    assert_int_equal(oc_book_backoff_ms(0), 100);
    assert_int_equal(oc_book_backoff_ms(5), 3200);
    assert_int_equal(oc_book_backoff_ms(6), 5000);
    assert_int_equal(oc_book_backoff_ms(1000), 5000);
}

static void test_every_hold_ends_at_its_timeout(void **state) {
    const uint64_t second = 1000000000, timeout = 120 * second;
    struct oc_hold holds[OC_TRANSPORT_COUNT];
    struct oc_windows w;

    (void)state;
    oc_windows_init(&w, 100, 1);
    for (unsigned i = 0; i < OC_TRANSPORT_COUNT; i++) {
        const struct oc_kv_uuid window = id(i + 1);
        bool tcp = i == OC_TRANSPORT_TCP;
        struct oc_hold *h = &holds[i];

        assert_int_equal(open_window(&w, i + 1), 0);
        assert_int_equal(spend(&w, i + 1, 1, h), 0);
        h->transport = (enum oc_transport)i;
        assert_false(oc_windows_expired(&w, h, 4 * second, 0, timeout));
        assert_int_equal(oc_windows_expired(&w, h, 5 * second, 0, timeout), tcp);
        assert_false(oc_windows_expired(&w, h, timeout, timeout, timeout));
        assert_true(oc_windows_expired(&w, h, timeout + 1, timeout, timeout));
        assert_ptr_equal(oc_windows_unlinked(&w, &window), i == OC_TRANSPORT_SHM ? h : NULL);
    }
    for (unsigned i = 0; i < OC_TRANSPORT_COUNT; i++) {
        oc_windows_release(&w, &holds[i]);
    }
    oc_windows_done(&w);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_only_idle_windows_are_evicted),
        cmocka_unit_test(test_a_window_belongs_to_its_requester),
        cmocka_unit_test(test_records_are_limited_for_each_source_and_in_all),
        cmocka_unit_test(test_every_hold_ends_at_its_timeout),
        cmocka_unit_test(test_a_long_query_leaves_tickets_for_another_to_read_ahead),
        cmocka_unit_test(test_close_retries_back_off_to_five_seconds),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
