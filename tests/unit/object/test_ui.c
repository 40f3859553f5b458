/* The page's figures: the history's ring buffer, and whose the ring is. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#include "object/admin/ui.h"

static void add(struct oc_ui_history *h, uint64_t at_ms, uint64_t calls) {
    uint64_t counts[OC_UI_COUNTS] = {[OC_UI_CALLS] = calls};

    oc_ui_history_add(h, at_ms * OC_NS_PER_MS, counts);
}

static void history_keeps_what_was_counted_between(void **state) {
    struct oc_ui_history h = {0};
    uint64_t counts[OC_UI_COUNTS] = {[OC_UI_CALLS] = 100, [OC_UI_HITS] = 7};

    (void)state;
    oc_ui_history_begin(&h, 1000 * OC_NS_PER_MS, counts);
    assert_int_equal(h.count, 0);
    counts[OC_UI_CALLS] = 130;
    counts[OC_UI_HITS] = 8;
    oc_ui_history_add(&h, 6500 * OC_NS_PER_MS, counts);
    assert_int_equal(h.count, 1);
    assert_int_equal(oc_ui_history_at(&h, 0)->ms, 5500);
    assert_int_equal(oc_ui_history_at(&h, 0)->counts[OC_UI_CALLS], 30);
    assert_int_equal(oc_ui_history_at(&h, 0)->counts[OC_UI_HITS], 1);
    assert_int_equal(oc_ui_history_at(&h, 0)->counts[OC_UI_MISSES], 0);
}

static void history_forgets_the_oldest(void **state) {
    struct oc_ui_history h = {0};
    uint64_t counts[OC_UI_COUNTS] = {0}, calls = 0;

    (void)state;
    oc_ui_history_begin(&h, 0, counts);
    for (uint64_t i = 1; i <= 2 * OC_UI_SAMPLES + 3; i++) {
        calls += i;
        add(&h, i * 10, calls);
        unsigned kept = i < OC_UI_SAMPLES ? (unsigned)i : OC_UI_SAMPLES;

        assert_int_equal(h.count, kept);
        for (unsigned k = 0; k < kept; k++) {
            assert_int_equal(oc_ui_history_at(&h, k)->counts[OC_UI_CALLS], i - kept + 1 + k);
            assert_int_equal(oc_ui_history_at(&h, k)->ms, 10);
        }
    }
}

static void sums(uint32_t members, struct oc_ring_slot *slots, uint32_t count, uint64_t *owned,
                 uint32_t cells[OC_UI_CELLS]) {
    struct oc_ring_snapshot view = {.member_count = members, .slots = slots, .slot_count = count};

    assert_int_equal(oc_ui_ring_sums(&view, owned, cells), 0);
}

static void nobody_owns_an_empty_ring(void **state) {
    uint64_t owned[2] = {1, 1};
    uint32_t cells[OC_UI_CELLS];

    (void)state;
    sums(2, NULL, 0, owned, cells);
    assert_int_equal(owned[0] + owned[1], 0);
    for (unsigned i = 0; i < OC_UI_CELLS; i++) {
        assert_int_equal(cells[i], OC_RING_NOBODY);
    }
}

static void one_token_owns_everything(void **state) {
    static const uint32_t tokens[] = {0, 1, 12345, UINT32_C(1) << 31, UINT32_MAX};

    (void)state;
    for (unsigned t = 0; t < OC_ARRAY_LEN(tokens); t++) {
        struct oc_ring_slot slot = {tokens[t], 1};
        uint64_t owned[3];
        uint32_t cells[OC_UI_CELLS];

        sums(3, &slot, 1, owned, cells);
        assert_int_equal(owned[0] + owned[2], 0);
        assert_true(owned[1] == UINT64_C(1) << 32);
        for (unsigned i = 0; i < OC_UI_CELLS; i++) {
            assert_int_equal(cells[i], 1);
        }
    }
}

/* A token's owner has what lies in front of it: a quarter, three quarters. */
static void the_owner_is_the_next_token(void **state) {
    struct oc_ring_slot slots[] = {{UINT32_C(1) << 30, 0}, {UINT32_MAX, 1}};
    uint64_t owned[2];
    uint32_t cells[OC_UI_CELLS];

    (void)state;
    sums(2, slots, 2, owned, cells);
    assert_true(owned[0] == (UINT64_C(1) << 30) + 1); /* the last hash wraps to the first token */
    assert_true(owned[0] + owned[1] == UINT64_C(1) << 32);
    for (unsigned i = 0; i < OC_UI_CELLS; i++) {
        assert_int_equal(cells[i], i < OC_UI_CELLS / 4 ? 0 : 1);
    }
}

static void a_part_shows_who_has_most_of_it(void **state) {
    /* In the first part (of 11,930,465 hashes) member 0 has 5, member 1 has 4 million, in two
     * pieces, and member 2 the rest. */
    struct oc_ring_slot slots[] = {{2000000, 1}, {7000000, 0}, {9000000, 1}, {UINT32_MAX, 2}};
    uint64_t owned[3];
    uint32_t cells[OC_UI_CELLS];

    (void)state;
    sums(3, slots, 4, owned, cells);
    assert_int_equal(cells[0], 0);
    assert_int_equal(cells[1], 2);
    assert_int_equal(cells[OC_UI_CELLS - 1], 2);
    assert_int_equal(owned[0], 5000000);
    assert_int_equal(owned[1], 4000001);
}

/* However often the ring changes, and whoever asks: a picture a second. */
static void the_ring_is_summed_up_once_a_second(void **state) {
    struct oc_ring_slot slot[] = {{7, 0}};
    struct oc_ring_snapshot views[4];
    struct oc_ui ui = {0};
    uint64_t now_ns = 5 * OC_NS_PER_S;

    (void)state;
    memset(views, 0, sizeof views);
    for (unsigned i = 0; i < 4; i++) {
        oc_ref_init(&views[i].ref, NULL);
        views[i].member_count = i + 1;
        views[i].slots = slot;
        views[i].slot_count = 1;
    }
    assert_true(oc_ui_sums_of(&ui, &views[0], now_ns));
    assert_ptr_equal(ui.view, &views[0]);
    for (unsigned i = 0; i < 1000; i++) {
        now_ns += (OC_UI_RING_MS * OC_NS_PER_MS - 1) / 1000;
        assert_true(oc_ui_sums_of(&ui, &views[1 + i % 3], now_ns));
        assert_ptr_equal(ui.view, &views[0]);
    }
    now_ns = 5 * OC_NS_PER_S + OC_UI_RING_MS * OC_NS_PER_MS;
    assert_true(oc_ui_sums_of(&ui, &views[3], now_ns));
    assert_ptr_equal(ui.view, &views[3]);
    assert_true(ui.owned[0] == UINT64_C(1) << 32);
    assert_true(oc_ui_sums_of(&ui, &views[3], now_ns + 1)); /* nothing to do */
    assert_ptr_equal(ui.view, &views[3]);
    oc_ring_snapshot_unref(ui.view);
    free(ui.owned);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(history_keeps_what_was_counted_between),
        cmocka_unit_test(history_forgets_the_oldest),
        cmocka_unit_test(nobody_owns_an_empty_ring),
        cmocka_unit_test(one_token_owns_everything),
        cmocka_unit_test(the_owner_is_the_next_token),
        cmocka_unit_test(a_part_shows_who_has_most_of_it),
        cmocka_unit_test(the_ring_is_summed_up_once_a_second),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
