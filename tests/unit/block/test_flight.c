/* The bytes in flight and the order of queries, on a fluid model of a link with capped flows. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "base/check.h"
#include "base/minmax.h"
#include "core/kv/ticket/speed.h"

#define KIB     UINT64_C(1024)
#define MIB     (KIB * KIB)
#define MS      OC_NS_PER_MS
#define STEP_NS UINT64_C(50000)
#define FETCHES 32u /* the tickets that reading ahead may take */
#define THREADS 32u

struct query {
    struct oc_speed_query order;
    uint64_t bytes, asked_bytes, wake_ns, took_ns;
    bool waits_for_room;
};

struct fetch {
    struct query *query; /* NULL if it is unused */
    uint64_t bytes, left_bytes, flows, sends_ns;
};

struct model {
    uint64_t block_bytes, gbit, flow_gbit, rtt_us;
    struct oc_speed speed;
    struct fetch fetches[FETCHES];
    uint64_t now_ns, peak_bytes, peak_flows;
};

static struct oc_speed_holder holder_for(const struct model *m, const struct query *q) {
    struct oc_speed_holder h = {.speed = m->speed, .rtt_ns = m->rtt_us * 1000, .threads = THREADS};

    for (const struct fetch *f = m->fetches; f < m->fetches + FETCHES; f++) {
        h.pending_bytes += f->left_bytes;
        if (f->query == q) {
            h.own_fetches++;
            h.own_bytes += f->bytes;
        } else if (f->query != NULL) {
            const struct oc_speed_fetch other = {.query = &f->query->order,
                                                 .bytes = f->bytes,
                                                 .waits_for_room = f->query->waits_for_room};

            oc_speed_count_ahead(&h, &q->order, &other);
        }
    }
    return h;
}

static void plan(struct model *m, struct query *q) {
    for (struct fetch *f = m->fetches; f < m->fetches + FETCHES && q->asked_bytes < q->bytes; f++) {
        const struct oc_speed_holder h = holder_for(m, q);
        size_t blocks;

        (void)oc_speed_divide(&h, 1, m->block_bytes, (q->bytes - q->asked_bytes) / m->block_bytes,
                              &blocks);
        q->wake_ns = m->now_ns + oc_min(oc_speed_replan_ms(&h), 25) * MS;
        q->waits_for_room = blocks == 0;
        if (blocks == 0) {
            return;
        }
        if (f->query == NULL) {
            uint64_t bytes = blocks * m->block_bytes;

            *f = (struct fetch){q, bytes, bytes, oc_min(blocks, THREADS), m->now_ns + 2 * h.rtt_ns};
            q->asked_bytes += bytes;
            oc_speed_granted(&m->speed, h.rtt_ns);
        }
    }
}

static void step(struct model *m) {
    uint64_t flows = 0, bytes = 0, sent = 0;

    for (const struct fetch *f = m->fetches; f < m->fetches + FETCHES; f++) {
        flows += f->sends_ns <= m->now_ns ? f->flows : 0;
        bytes += f->bytes;
    }
    m->peak_bytes = oc_max(m->peak_bytes, bytes);
    m->peak_flows = oc_max(m->peak_flows, flows);
    uint64_t each = oc_min(m->gbit * STEP_NS / oc_max(flows, 1), m->flow_gbit * STEP_NS) / 8;
    for (struct fetch *f = m->fetches; f < m->fetches + FETCHES; f++) {
        if (f->query == NULL || f->sends_ns > m->now_ns) {
            continue;
        }
        sent += oc_min(f->left_bytes, f->flows * each);
        f->left_bytes = oc_excess(f->left_bytes, f->flows * each);
        if (f->left_bytes == 0) {
            f->query->order.left_bytes -= f->bytes;
            f->query->wake_ns = 0;
            *f = (struct fetch){0};
        }
    }
    m->now_ns += STEP_NS;
    oc_speed_add(&m->speed, sent, STEP_NS, m->rtt_us * 1000, m->now_ns);
}

/* The queries begin together. Returns the link's utilization in percent. */
static uint64_t serve(struct model *m, struct query *queries, size_t count) {
    uint64_t start_ns = m->now_ns, bytes = 0;

    for (size_t i = 0; i < count; i++) {
        queries[i].order = (struct oc_speed_query){
            .began_ns = start_ns, .number = i + 1, .left_bytes = queries[i].bytes};
        bytes += queries[i].bytes;
    }
    for (size_t left = count; left > 0; step(m)) {
        assert_true(m->now_ns - start_ns < 60 * OC_NS_PER_S);
        for (struct query *q = queries; q < queries + count; q++) {
            if (q->order.left_bytes == 0 && q->took_ns == 0) {
                q->took_ns = m->now_ns - start_ns;
                left--;
            } else if (q->wake_ns <= m->now_ns) {
                plan(m, q);
            }
        }
    }
    return 100 * bytes * 8 / oc_max(m->gbit * (m->now_ns - start_ns), 1);
}

static struct model measured(uint64_t block_bytes, uint64_t gbit, uint64_t flow_gbit,
                             uint64_t rtt_us) {
    struct model m = {
        .block_bytes = block_bytes, .gbit = gbit, .flow_gbit = flow_gbit, .rtt_us = rtt_us};

    (void)serve(&m, &(struct query){.bytes = 480 * MIB}, 1);
    return m;
}

static void test_one_query_fills_a_link_with_a_limited_number_of_flows(void **state) {
    static const uint64_t cases[][4] = {
        {32 * MIB, 100, 5, 100},  {8 * MIB, 200, 5, 100}, {2 * MIB, 400, 10, 1000},
        {2 * MIB, 400, 5, 100},   {80 * MIB, 50, 5, 500}, {256 * KIB, 100, 5, 1000},
        {5 * MIB, 100, 10, 2000}, {32 * MIB, 25, 5, 100}, {2 * MIB, 10, 10, 2000}};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct model m = measured(cases[i][0], cases[i][1], cases[i][2], cases[i][3]);

        assert_in_range(serve(&m, &(struct query){.bytes = 1280 * MIB}, 1), 90, 100);
        assert_in_range(m.peak_flows, 1, 8 * THREADS);
    }
}

/* A fetch of 50 ms has 6 MiB, and the limit is rounded to whole fetches. */
static void test_a_slow_link_has_only_two_fetches_in_flight(void **state) {
    (void)state;
    assert_in_range(measured(2 * MIB, 1, 1, 100).peak_bytes, 12 * MIB, 15 * MIB);
    assert_int_equal(measured(32 * MIB, 1, 1, 100).peak_bytes, 64 * MIB);
}

static void test_queries_end_oldest_first_and_a_short_one_passes(void **state) {
    struct model m = measured(2 * MIB, 100, 5, 100);
    struct query q[] = {{.bytes = 640 * MIB},
                        {.bytes = 640 * MIB},
                        {.bytes = 640 * MIB},
                        {.bytes = 640 * MIB},
                        {.bytes = 64 * MIB}};

    (void)state;
    assert_in_range(serve(&m, q, OC_ARRAY_LEN(q)), 95, 100);
    for (size_t i = 0; i < 3; i++) {
        assert_in_range(100 * q[i].took_ns / q[3].took_ns, 25 * (i + 1), 25 * (i + 1) + 10);
    }
    assert_true(q[4].took_ns < q[0].took_ns / 2);
}

static struct oc_speed_query query_at(uint64_t place, uint64_t left_bytes) {
    return (struct oc_speed_query){.began_ns = place, .number = place, .left_bytes = left_bytes};
}

/* The blocks of 2 MiB that `query` may ask for on 100 Gbit/s, beside this fetch of another. */
static size_t blocks_beside(struct oc_speed_query query, struct oc_speed_fetch other) {
    struct oc_speed_holder h = {.speed = measured(2 * MIB, 100, 5, 100).speed,
                                .rtt_ns = 100000,
                                .pending_bytes = other.bytes,
                                .threads = THREADS};
    size_t blocks;

    oc_speed_count_ahead(&h, &query, &other);
    (void)oc_speed_divide(&h, 1, 2 * MIB, 400, &blocks);
    return blocks;
}

static void test_no_query_starves_and_a_stalled_one_holds_up_none(void **state) {
    const struct oc_speed_query older = query_at(1, 800 * MIB), later = query_at(2, 800 * MIB);
    struct oc_speed_query tenant = later;
    struct oc_speed_fetch f = {.query = &older, .bytes = 800 * MIB, .silent_ns = 100 * MS};

    (void)state;
    tenant.share = 1;
    assert_int_equal(blocks_beside(later, f), 1);
    assert_int_equal(blocks_beside(tenant, f), 32);
    assert_int_equal(blocks_beside(query_at(2, 200 * MIB), f), 32);
    f.silent_ns = 101 * MS;
    assert_int_equal(blocks_beside(later, f), 32);
    f = (struct oc_speed_fetch){.query = &later, .bytes = 800 * MIB};
    assert_int_equal(blocks_beside(older, f), 32);
    f.query = &(struct oc_speed_query){0};
    assert_int_equal(blocks_beside(older, f), 32);
}

static void test_new_room_goes_to_the_oldest_query_that_waits_for_it(void **state) {
    const struct oc_speed_query older = query_at(1, 800 * MIB), later = query_at(2, 800 * MIB);
    struct oc_speed_fetch f = {.query = &older, .bytes = 64 * MIB};

    (void)state;
    assert_int_equal(blocks_beside(later, f), 32);
    f.waits_for_room = true;
    assert_int_equal(blocks_beside(later, f), 1);
}

static void test_a_query_from_the_pool_passes_one_that_waits_for_the_disk(void **state) {
    const struct oc_speed_query older = query_at(1, 800 * MIB);
    struct oc_speed_query later = query_at(2, 800 * MIB);
    struct oc_speed_fetch f = {
        .query = &older, .bytes = 512 * MIB, .ungranted_ns = MS / 5, .waits_for_room = true};

    (void)state;
    later.grant_ns = MS / 5;
    assert_int_equal(blocks_beside(later, f), 1);
    f.ungranted_ns = 10 * MS;
    assert_int_equal(blocks_beside(later, f), 32);
    later.grant_ns = 10 * MS;
    assert_int_equal(blocks_beside(later, f), 1);
}

static void test_tenants_share_the_time_of_a_fetch(void **state) {
    struct oc_speed_holder h = {.speed = measured(MIB, 1, 1, 100).speed};
    size_t alone, beside_two;

    (void)state;
    (void)oc_speed_divide(&h, 1, MIB, 400, &alone);
    h.foreign_fetches = 4;
    (void)oc_speed_divide(&h, 1, MIB, 400, &beside_two);
    assert_int_equal(alone, 6);
    assert_int_equal(beside_two, 2);
}

/* The example in src/core/kv/ticket/README.md. */
static void test_a_long_query_gets_fetches_and_a_short_one_stripes(void **state) {
    const struct oc_speed_holder idle = {
        .speed = {.bytes = 250000000, .ns = 20 * MS, .grant_ns = MS / 10},
        .rtt_ns = MS / 10,
        .threads = THREADS};
    struct oc_speed_holder h = idle;
    size_t blocks;

    (void)state;
    while (oc_speed_divide(&h, 1, 8 * MIB, 160 - 8 * h.own_fetches, &blocks) == 0 && blocks > 0) {
        assert_int_equal(blocks, 8);
        assert_int_equal(oc_speed_stripes(&h, 8 * MIB, 160 * (8 * MIB)), 1);
        h.own_fetches++;
        h.pending_bytes = h.own_bytes += blocks * 8 * MIB;
    }
    assert_int_equal(h.own_fetches, 10);
    assert_int_equal(oc_speed_divide(&idle, 1, 8 * MIB, 4, &blocks), 0);
    assert_int_equal(blocks, 4);
    assert_int_equal(oc_speed_stripes(&idle, 8 * MIB, 4 * (8 * MIB)), 16);
}

static void test_stripes_need_a_fast_idle_link_and_large_blocks(void **state) {
    static const struct {
        uint64_t gbit, block_bytes, pending_bytes;
        unsigned threads, stripes;
    } cases[] = {
        {0, 8 * MIB, 0, THREADS, 1}, /* not measured */
        {2, 8 * MIB, 0, THREADS, 1},
        {5, 8 * MIB, 0, THREADS, 16}, /* one capped flow was measured */
        {100, 8 * MIB, 0, 2, 2},
        {100, 2 * MIB, 0, THREADS, 8},
        {100, MIB / 2, 0, THREADS, 4},
        {100, MIB / 4 - 1, 0, THREADS, 1},
        {100, 8 * MIB, 512 * MIB, THREADS, 1},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        const struct oc_speed_holder h = {
            .speed = {.bytes = cases[i].gbit * 1250000, .ns = 10 * MS},
            .pending_bytes = cases[i].pending_bytes,
            .threads = cases[i].threads};

        assert_int_equal(oc_speed_stripes(&h, cases[i].block_bytes, cases[i].block_bytes),
                         cases[i].stripes);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_one_query_fills_a_link_with_a_limited_number_of_flows),
        cmocka_unit_test(test_a_slow_link_has_only_two_fetches_in_flight),
        cmocka_unit_test(test_queries_end_oldest_first_and_a_short_one_passes),
        cmocka_unit_test(test_no_query_starves_and_a_stalled_one_holds_up_none),
        cmocka_unit_test(test_new_room_goes_to_the_oldest_query_that_waits_for_it),
        cmocka_unit_test(test_a_query_from_the_pool_passes_one_that_waits_for_the_disk),
        cmocka_unit_test(test_tenants_share_the_time_of_a_fetch),
        cmocka_unit_test(test_a_long_query_gets_fetches_and_a_short_one_stripes),
        cmocka_unit_test(test_stripes_need_a_fast_idle_link_and_large_blocks),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
