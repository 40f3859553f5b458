/* Whether a peer is slow or dead, who sends which part of a prefix, and the order of grants. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "core/kv/ticket/pulse.h"
#include "core/kv/ticket/queue.h"
#include "core/kv/ticket/speed.h"

#define MIB (UINT64_C(1) << 20)
#define MS  OC_NS_PER_MS

/* ---- liveness ---- */

static uint64_t ms_until_stalled(struct oc_pulse *p, unsigned *ret_pings) {
    uint64_t ms = 0;

    for (*ret_pings = 0; !oc_pulse_stalled(p, &OC_PULSE_DEFAULTS); ms += OC_PULSE_TICK_MS) {
        *ret_pings += oc_pulse_tick(p, &OC_PULSE_DEFAULTS, true);
    }
    return ms;
}

static void test_a_silent_peer_gets_many_pings_before_it_is_stalled(void **state) {
    struct oc_pulse near = {0}, far = {0};
    unsigned pings;

    (void)state;
    /* The first tick comes up to 25 ms after the wait began. */
    assert_int_equal(ms_until_stalled(&near, &pings), 225);
    assert_in_range(pings, 10, 16);
    assert_false(oc_pulse_excuses(&near, &OC_PULSE_DEFAULTS, 3000 * MS));
    pings = 0;
    for (unsigned ms = 0; ms < 60000; ms += OC_PULSE_TICK_MS) {
        pings += oc_pulse_tick(&near, &OC_PULSE_DEFAULTS, true);
    }
    assert_int_equal(pings, 4 * 60);
    oc_pulse_heard(&near);
    assert_false(oc_pulse_stalled(&near, &OC_PULSE_DEFAULTS));
    assert_false(oc_pulse_stuck(&near, &OC_PULSE_DEFAULTS));

    oc_pulse_measured(&far, 400 * MS);
    assert_in_range(ms_until_stalled(&far, &pings), 2 * 400 + 200, 1200);
    assert_in_range(pings, 10, 20);
}

static void test_a_peer_that_only_answers_ends_as_stuck(void **state) {
    struct oc_pulse p = {0};
    uint64_t ms = 0;

    (void)state;
    for (; !oc_pulse_stuck(&p, &OC_PULSE_DEFAULTS); ms += OC_PULSE_TICK_MS) {
        if (ms == 9000) {
            oc_pulse_progressed(&p);
        }
        if (oc_pulse_tick(&p, &OC_PULSE_DEFAULTS, true) > 0) {
            oc_pulse_heard(&p);
        }
        assert_false(oc_pulse_stalled(&p, &OC_PULSE_DEFAULTS));
    }
    assert_int_equal(ms, 9000 + 10000 + OC_PULSE_TICK_MS);
    assert_true(oc_pulse_excuses(&p, &OC_PULSE_DEFAULTS, 3000 * MS));
    assert_false(oc_pulse_excuses(&p, &OC_PULSE_DEFAULTS, MS));

    assert_int_equal(oc_pulse_pause_ms(&p, &OC_PULSE_DEFAULTS), 3000);
    oc_pulse_resume(&p, &OC_PULSE_DEFAULTS);
    assert_false(oc_pulse_stuck(&p, &OC_PULSE_DEFAULTS));
    assert_int_equal(oc_pulse_pause_ms(&p, &OC_PULSE_DEFAULTS), 6000);
    oc_pulse_progressed(&p);
    assert_int_equal(oc_pulse_pause_ms(&p, &OC_PULSE_DEFAULTS), 3000);
}

static void test_lost_pings_excuse_silence_up_to_the_retry_time(void **state) {
    static const uint64_t stalled_ms[] = {225, 225, 3200};

    (void)state;
    for (unsigned lost = 0; lost < OC_ARRAY_LEN(stalled_ms); lost++) {
        struct oc_pulse p = {0};
        uint64_t ms = 0;

        for (; !oc_pulse_stalled(&p, &OC_PULSE_DEFAULTS); ms += OC_PULSE_TICK_MS) {
            oc_pulse_note_losses(&p, &OC_PULSE_DEFAULTS, lost);
            (void)oc_pulse_tick(&p, &OC_PULSE_DEFAULTS, true);
        }
        assert_int_equal(ms, stalled_ms[lost]);
    }
}

/* ---- speed ---- */

static struct oc_speed_holder holder_at(uint64_t mib_per_s) {
    struct oc_speed_holder h = {0};

    oc_speed_add(&h.speed, mib_per_s * MIB, OC_NS_PER_S, 0, OC_NS_PER_S);
    return h;
}

/* Reads a prefix from three holders that send at these rates. Returns the milliseconds. */
static uint64_t read_prefix(const uint64_t *mib_per_s, uint64_t block_bytes, size_t left) {
    struct oc_speed_holder h[3];
    uint64_t ms = 0, sizes[3][8] = {0};
    size_t blocks;

    for (size_t i = 0; i < 3; i++) {
        h[i] = holder_at(mib_per_s[i]);
    }
    for (; left + h[0].fetches + h[1].fetches + h[2].fetches > 0; ms++) {
        for (blocks = 1; left > 0 && blocks > 0; left -= blocks) {
            size_t i = oc_speed_divide(h, 3, block_bytes, left, &blocks);

            if (blocks > 0) {
                sizes[i][h[i].own_fetches++] = blocks * block_bytes;
                h[i].fetches++;
                h[i].pending_bytes += blocks * block_bytes;
                h[i].own_bytes += blocks * block_bytes;
            }
        }
        for (size_t i = 0; i < 3; i++) {
            uint64_t sent = mib_per_s[i] * MIB / 1000;

            h[i].pending_bytes -= sent < h[i].pending_bytes ? sent : h[i].pending_bytes;
            while (h[i].fetches > 0 && h[i].own_bytes - h[i].pending_bytes >= sizes[i][0]) {
                h[i].own_bytes -= sizes[i][0];
                h[i].own_fetches = --h[i].fetches;
                memmove(sizes[i], sizes[i] + 1, 7 * sizeof **sizes);
            }
        }
    }
    return ms;
}

static void test_holders_end_together_whatever_their_speed(void **state) {
    static const uint64_t rates[][3] = {{120, 120, 120}, {30, 300, 120}, {1, 500, 1}, {6, 6, 1200}};
    static const uint64_t block_bytes[] = {32 << 10, 192 << 10, MIB, 4 * MIB};

    (void)state;
    for (size_t r = 0; r < OC_ARRAY_LEN(rates); r++) {
        for (size_t b = 0; b < OC_ARRAY_LEN(block_bytes); b++) {
            uint64_t ideal_ms = UINT64_C(384000) / (rates[r][0] + rates[r][1] + rates[r][2]);

            assert_in_range(read_prefix(rates[r], block_bytes[b], 384 * MIB / block_bytes[b]),
                            ideal_ms, ideal_ms * 110 / 100);
        }
    }
}

static void test_a_slow_holder_is_left_and_tried_again(void **state) {
    struct oc_speed_holder h[] = {holder_at(1000), holder_at(1000)};
    const struct oc_fetch_progress late = {8 * MIB, MIB, MIB, 150 * MS};
    size_t blocks;

    (void)state;
    assert_true(oc_speed_overtakes(&h[1], &late, 0));
    assert_false(oc_speed_overtakes(&h[1], &late, 1));
    assert_false(
        oc_speed_overtakes(&h[1], &(struct oc_fetch_progress){8 * MIB, 7 * MIB, MIB, 150 * MS}, 0));
    oc_speed_fetched(&h[0].speed, late.received_bytes, late.elapsed_ns, true);
    assert_int_equal(oc_speed_divide(h, 2, MIB, 16, &blocks), 1);
    assert_int_equal(blocks, 16);
    assert_false(oc_speed_overtakes(&h[0], &late, 0));

    assert_true(oc_speed_wants_trial(&h[0], &h[1], 1300 * MS));
    h[0].speed.trials = 100;
    assert_false(oc_speed_wants_trial(&h[0], &h[1], 2 * OC_NS_PER_S));
    assert_true(oc_speed_wants_trial(&h[0], &h[1], 4 * OC_NS_PER_S));
    oc_speed_fetched(&h[0].speed, OC_SPEED_TRIAL_BYTES, MS, false);
    assert_false(oc_speed_wants_trial(&h[0], &h[1], 4 * OC_NS_PER_S));
    assert_int_equal(oc_speed_divide(h, 2, MIB, 64, &blocks), 0);
    assert_int_equal(blocks, 4 * OC_SPEED_TRIAL_BYTES / MIB);
}

static void test_only_large_fetches_on_a_fast_and_short_path_share_lanes(void **state) {
    struct oc_speed_holder fast = holder_at(3000), slow = holder_at(120);

    (void)state;
    assert_true(oc_speed_serial(&fast, 24 * MIB));
    assert_false(oc_speed_serial(&fast, MIB));
    assert_false(oc_speed_serial(&slow, 24 * MIB));
    fast.rtt_ns = MS;
    assert_false(oc_speed_serial(&fast, 24 * MIB));
}

static void test_only_a_fetch_of_several_blocks_can_be_oversized(void **state) {
    (void)state;
    assert_true(oc_speed_oversized(&(struct oc_fetch_progress){64 * MIB, MIB, MIB, 500 * MS}));
    assert_false(oc_speed_oversized(&(struct oc_fetch_progress){64 * MIB, MIB, MIB, 300 * MS}));
    assert_false(
        oc_speed_oversized(&(struct oc_fetch_progress){64 * MIB, 32 * MIB, MIB, 500 * MS}));
    assert_false(
        oc_speed_oversized(&(struct oc_fetch_progress){64 * MIB, MIB, 64 * MIB, 500 * MS}));
}

/* ---- the queue for grants ---- */

static void take(struct oc_windows *w, uint8_t window, struct oc_hold *hold, uint64_t bytes) {
    const struct oc_ticket ticket = {{{window}}, 0, 1};

    assert_int_equal(oc_windows_open(w, &ticket.window, &ticket.window), 0);
    assert_int_equal(oc_windows_spend(w, &ticket, &ticket.window), 0);
    oc_windows_hold(w, &ticket, hold, bytes);
}

static void test_grants_go_in_order_and_starve_nobody(void **state) {
    struct oc_grant_request greedy = {.window = {{1}}, .block_bytes = 1, .arrived_ns = 10},
                            large = {.window = {{3}}, .block_bytes = 30, .arrived_ns = 20},
                            small = {.window = {{4}}, .block_bytes = 1, .arrived_ns = 30},
                            back = {
                                .window = {{5}}, .block_bytes = 1, .arrived_ns = 40, .age_ns = 15};
    struct oc_grant_request *arrivals[] = {&greedy, &large, &small, &back};
    struct oc_grant_request *turns[] = {&large, &back, &small, &greedy};
    struct oc_grant_queue q;
    struct oc_windows w;
    struct oc_hold holds[2];

    (void)state;
    oc_windows_init(&w, 100, 1);
    oc_grant_queue_init(&q);
    assert_int_equal(oc_grant_queue_allowance(&q, &w, 10), 10);
    take(&w, 1, &holds[0], 10);
    take(&w, 2, &holds[1], 70);
    assert_false(oc_grant_queue_blocks(&q, &w, 20));
    assert_true(oc_grant_queue_blocks(&q, &w, 30));
    assert_false(oc_grant_queue_blocks(&q, &w, 101));
    for (size_t i = 0; i < 4; i++) {
        assert_true(oc_grant_queue_add(&q, arrivals[i]));
    }
    assert_true(oc_grant_queue_blocks(&q, &w, 1));
    assert_null(oc_grant_queue_next(&q, &w));
    oc_windows_release(&w, &holds[1]);
    assert_int_equal(oc_grant_queue_allowance(&q, &w, 30), 1);
    assert_int_equal(oc_grant_queue_allowance(&q, &w, 1), 100 / 5);
    for (size_t i = 0; i < 4; i++) {
        assert_ptr_equal(oc_grant_queue_next(&q, &w), turns[i]);
        oc_grant_queue_remove(&q, turns[i]);
    }
    large.memory_bytes = OC_GRANT_QUEUE_BYTES;
    small.memory_bytes = 1;
    assert_true(oc_grant_queue_add(&q, &large));
    assert_false(oc_grant_queue_add(&q, &small));
    oc_windows_release(&w, &holds[0]);
    oc_windows_done(&w);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_silent_peer_gets_many_pings_before_it_is_stalled),
        cmocka_unit_test(test_a_peer_that_only_answers_ends_as_stuck),
        cmocka_unit_test(test_lost_pings_excuse_silence_up_to_the_retry_time),
        cmocka_unit_test(test_holders_end_together_whatever_their_speed),
        cmocka_unit_test(test_a_slow_holder_is_left_and_tried_again),
        cmocka_unit_test(test_only_large_fetches_on_a_fast_and_short_path_share_lanes),
        cmocka_unit_test(test_only_a_fetch_of_several_blocks_can_be_oversized),
        cmocka_unit_test(test_grants_go_in_order_and_starve_nobody),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
