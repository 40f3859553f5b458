/* Which sources are named as slow, on a model of one requester's reads. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "base/rng.h"
#include "core/kv/ticket/history.h"

#define KIB     UINT64_C(1024)
#define MIB     (KIB * KIB)
#define MS      OC_NS_PER_MS
#define SECOND  OC_NS_PER_S
#define SOURCES 10u
#define FAST    (1000 * MIB) /* bytes per second */

struct world {
    uint64_t now_ns, link_bytes;
    struct oc_history histories[SOURCES];
    struct oc_history_verdict verdicts[SOURCES];
    unsigned paths[SOURCES];
    uint64_t rtt_ns[SOURCES];
};

static struct world w;

static int reset(void **state) {
    (void)state; /* the tests share `w` */
    w = (struct world){.now_ns = 3600 * SECOND};
    return 0;
}

static void deliver(unsigned source, uint64_t bytes) {
    w.link_bytes += bytes;
    oc_history_add(&w.histories[source], bytes, w.link_bytes, w.now_ns);
}

static void begin(unsigned source) {
    deliver(source, 0);
    oc_history_begin_read(&w.histories[source], w.rtt_ns[source]);
}

static void end(unsigned source, uint64_t bytes) {
    deliver(source, bytes);
    oc_history_end_read(&w.histories[source]);
    oc_history_count_fetch(&w.histories[source], false, w.now_ns);
}

static void read_in(unsigned source, uint64_t bytes, uint64_t ns) {
    begin(source);
    w.now_ns += ns;
    end(source, bytes);
}

static void read_at(unsigned source, uint64_t bytes, uint64_t rate) {
    read_in(source, bytes, bytes * SECOND / rate);
}

/* Returns a bit for each slow source. */
static unsigned review(void) {
    struct oc_history_source sources[SOURCES];
    unsigned slow = 0;

    for (unsigned i = 0; i < SOURCES; i++) {
        oc_history_tick(&w.histories[i], w.now_ns);
        sources[i] = (struct oc_history_source){&w.histories[i], w.paths[i], &w.verdicts[i]};
    }
    oc_history_compare(sources, SOURCES);
    for (unsigned i = 0; i < SOURCES; i++) {
        if (w.verdicts[i].slow) {
            slow |= 1u << i;
        }
    }
    return slow;
}

static unsigned next_second(void) {
    w.now_ns += SECOND;
    return review();
}

/* In each round, every source with a rate is read for 200 ms. */
static unsigned rounds(unsigned count, const uint64_t rates[static SOURCES]) {
    unsigned slow = 0;

    for (unsigned round = 0; round < count; round++) {
        for (unsigned i = 0; i < SOURCES; i++) {
            if (rates[i] > 0) {
                read_at(i, rates[i] / 5, rates[i]);
            }
        }
        slow = next_second();
    }
    return slow;
}

#define ROUNDS(count, ...) rounds(count, (const uint64_t[SOURCES]){__VA_ARGS__})

static void test_the_median_decides(void **state) {
    static const struct {
        uint64_t rates[SOURCES];
        unsigned slow;
    } cases[] = {
        {{FAST, FAST / 30}, 0x2},
        {{FAST, FAST / 10}, 0x2},
        {{FAST, FAST / 4}, 0},                             /* 100 and 25 Gbit/s */
        {{FAST / 100}, 0},                                 /* nothing to compare with */
        {{FAST / 100, FAST / 100, FAST / 100}, 0},         /* the requester is slow */
        {{20 * FAST, FAST, FAST}, 0},                      /* one is unusually fast */
        {{FAST, FAST / 30, FAST, FAST / 30}, 0xa},         /* half of them */
        {{FAST, 0, 0, FAST / 30, 0, FAST, 0, 0, 0, 0}, 8}, /* most have not been read */
    };

    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        reset(state);
        assert_int_equal(rounds(20, cases[i].rates), cases[i].slow);
    }
}

static void test_it_reports_both_rates(void **state) {
    (void)state;
    ROUNDS(6, FAST, 10 * MIB, 2 * FAST);
    assert_int_equal(w.verdicts[1].rate, 10 * MIB);
    assert_int_equal(w.verdicts[1].median_rate, FAST);
    assert_int_equal(w.verdicts[3].rate, 0);
    assert_int_equal(w.verdicts[3].median_rate, 0);
}

static void test_it_takes_five_samples(void **state) {
    (void)state;
    assert_int_equal(ROUNDS(4, FAST, FAST / 30), 0);
    assert_int_equal(ROUNDS(1, FAST, FAST / 30), 0x2);
}

static void test_frequent_ticks_make_no_more_samples(void **state) {
    (void)state;
    ROUNDS(1, FAST);
    for (unsigned i = 0; i < 20; i++) {
        read_in(1, MIB, 100 * MS);
        assert_int_equal(review(), 0);
    }
}

static void test_a_few_bytes_prove_no_rate(void **state) {
    (void)state;
    read_at(0, 2 * MIB, FAST);
    assert_int_equal(ROUNDS(20, 0, FAST / 30), 0);
    read_at(0, 6 * MIB, FAST);
    assert_int_equal(next_second(), 0x2);
}

static void test_short_reads_are_not_slow(void **state) {
    (void)state;
    w.rtt_ns[3] = 30 * MS;
    for (unsigned second = 0; second < 60; second++) {
        for (unsigned i = 0; i < 10; i++) {
            read_in(1, 64 * KIB, 5 * MS);
        }
        read_in(2, MIB, 15 * MS);
        read_in(3, 4 * MIB, 8 * w.rtt_ns[3]); /* far away, and in slow start */
        /* These always overlap, so the source never pauses. */
        begin(4);
        for (unsigned i = 0; i < 200; i++) {
            read_in(4, 16 * KIB, MS);
        }
        end(4, 16 * KIB);
        assert_int_equal(ROUNDS(1, FAST, 0, 0, 0, 0, FAST, FAST, FAST, FAST), 0);
    }
    assert_int_equal(w.verdicts[1].median_rate, FAST);
}

static void test_the_queue_of_a_slow_link_excuses_nothing(void **state) {
    (void)state;
    w.rtt_ns[1] = MS / 10;
    ROUNDS(1, FAST, FAST / 30);
    w.rtt_ns[1] = 400 * MS;
    assert_int_equal(ROUNDS(4, FAST, FAST / 30), 0x2);
}

static void test_the_wait_for_a_grant_does_not_count(void **state) {
    (void)state;
    for (unsigned second = 0; second < 20; second++) {
        deliver(1, 0);
        w.now_ns += 900 * MS; /* the source reads its SSD */
        deliver(1, 0);
        read_at(1, 20 * MIB, FAST);
        assert_int_equal(ROUNDS(1, FAST), 0);
    }
    assert_int_equal(w.verdicts[1].rate, FAST);
}

/* Source 1 has few flows, and is only ever read while source 0 takes this part of the link. */
static unsigned beside_another(unsigned percent) {
    unsigned slow = 0;

    for (unsigned second = 0; second < 20; second++) {
        begin(1);
        read_in(0, FAST * percent / 100, SECOND * percent / 100);
        w.now_ns += SECOND * (100 - percent) / 100;
        end(1, FAST / 50);
        slow = review();
    }
    return slow;
}

static void test_a_full_link_blames_nobody(void **state) {
    assert_int_equal(beside_another(98), 0);
    reset(state);
    assert_int_equal(beside_another(30), 0x2);
}

static void test_only_like_paths_are_compared(void **state) {
    (void)state;
    w.paths[0] = w.paths[2] = 1;
    assert_int_equal(ROUNDS(20, 20 * FAST, FAST, 20 * FAST), 0);
    assert_int_equal(w.verdicts[1].median_rate, 0);
    assert_int_equal(ROUNDS(20, 20 * FAST, FAST, 20 * FAST, FAST / 30), 0x8);
}

static void test_pauses_are_not_slowness(void **state) {
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    /* First contact, and then a pause of 3 s in every tenth read. */
    read_in(1, 8 * MIB, 5 * SECOND);
    for (unsigned second = 0; second < 10000; second++) {
        read_in(1, 8 * MIB, oc_rng_next(&rng) % 10 == 0 ? 3 * SECOND : 8 * MS);
        assert_int_equal(ROUNDS(1, FAST), 0);
    }
}

static void test_a_silent_read_is_one_sample(void **state) {
    (void)state;
    begin(1);
    for (unsigned second = 0; second < 30; second++) {
        deliver(1, 0);
        assert_int_equal(ROUNDS(1, FAST), 0);
    }
    end(1, MIB);
    assert_int_equal(next_second(), 0);
}

static void test_a_source_slows_down_and_recovers(void **state) {
    (void)state;
    ROUNDS(20, FAST, FAST);
    assert_int_equal(ROUNDS(11, FAST, FAST / 30), 0);
    assert_int_equal(ROUNDS(1, FAST, FAST / 30), 0x2);
    assert_int_equal(ROUNDS(100, FAST, FAST / 30), 0x2);
    assert_int_equal(ROUNDS(5, FAST, FAST), 0);
}

static void test_probes_clear_nobody(void **state) {
    (void)state;
    ROUNDS(5, FAST, FAST / 30);
    for (unsigned second = 0; second < 15; second++) {
        read_at(1, 64 * KIB, FAST);
        assert_int_equal(next_second(), 0x2);
    }
}

static void test_a_requester_that_slows_down_blames_nobody(void **state) {
    (void)state;
    ROUNDS(20, FAST, FAST);
    /* The others' medians are still fast when the new source has its fifth sample. */
    for (unsigned second = 0; second < 20; second++) {
        assert_int_equal(ROUNDS(1, FAST / 30, FAST / 30, FAST / 30), 0);
    }
}

static void test_a_requester_that_recovers_blames_nobody(void **state) {
    (void)state;
    ROUNDS(20, FAST / 30, FAST / 30, FAST / 30);
    /* The last source is not read again, so its samples stay as they were. */
    assert_int_equal(ROUNDS(20, FAST, FAST), 0);
}

static void test_the_slow_source_may_be_read_first(void **state) {
    (void)state;
    assert_int_equal(ROUNDS(20, 0, FAST / 30), 0);
    assert_int_equal(ROUNDS(1, FAST), 0x2);
}

static void test_it_forgets_after_ten_minutes(void **state) {
    (void)state;
    ROUNDS(5, FAST, 10 * MIB);
    oc_history_count_fetch(&w.histories[1], true, w.now_ns);
    w.now_ns += 8 * 60 * SECOND;
    assert_int_equal(review(), 0x2);
    read_at(1, KIB, FAST);
    struct oc_history_counts counts = oc_history_recent(&w.histories[1]);
    assert_int_equal(counts.bytes, 10 * MIB + KIB);
    assert_int_equal(counts.fetches, 7);
    assert_int_equal(counts.failures, 1);

    w.now_ns += 2 * 60 * SECOND + SECOND;
    assert_int_equal(review(), 0);
    assert_int_equal(w.verdicts[1].rate, 0);
    counts = oc_history_recent(&w.histories[1]);
    assert_int_equal(counts.bytes, KIB);
    assert_int_equal(counts.failures, 0);

    w.now_ns += 86400 * SECOND;
    review();
    assert_int_equal(oc_history_recent(&w.histories[1]).fetches, 0);
}

#define TEST(name) cmocka_unit_test_setup(name, reset)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_the_median_decides),
        TEST(test_it_reports_both_rates),
        TEST(test_it_takes_five_samples),
        TEST(test_frequent_ticks_make_no_more_samples),
        TEST(test_a_few_bytes_prove_no_rate),
        TEST(test_short_reads_are_not_slow),
        TEST(test_the_queue_of_a_slow_link_excuses_nothing),
        TEST(test_the_wait_for_a_grant_does_not_count),
        TEST(test_a_full_link_blames_nobody),
        TEST(test_only_like_paths_are_compared),
        TEST(test_pauses_are_not_slowness),
        TEST(test_a_silent_read_is_one_sample),
        TEST(test_a_source_slows_down_and_recovers),
        TEST(test_probes_clear_nobody),
        TEST(test_a_requester_that_slows_down_blames_nobody),
        TEST(test_a_requester_that_recovers_blames_nobody),
        TEST(test_the_slow_source_may_be_read_first),
        TEST(test_it_forgets_after_ten_minutes),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
