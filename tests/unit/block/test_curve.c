/* The predicted hit ratios, against stores of those sizes that get the same requests. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/clock.h"
#include "base/rng.h"
#include "core/kv/block/private.h"
#include "core/kv/curve/curve.h"

#undef stop /* a macro of cmocka 2 */

#define BLOCK  UINT64_C(16384)
#define POOL   2000u /* blocks */
#define LENGTH 128u
#define CHATS  500u

static const struct oc_kv_keys no_parents;
static struct oc_kv_store store;
static struct oc_kv_curve curve;
static struct oc_kv_namespace *ns;
static uint64_t hashes[LENGTH], asked, hits, seed = 5;
static uint8_t lengths[LENGTH];

static void assert_near(double a, double b, double tolerance) {
    if (a > b + tolerance || a < b - tolerance) {
        fail_msg("%f is not %f", a, b);
    }
}

static void start(uint64_t pool_bytes, uint64_t block_bytes) {
    assert_int_equal(oc_kv_store_init(&store, pool_bytes, seed), 0);
    assert_int_equal(
        oc_kv_namespace_ref(&store, &(struct oc_kv_digest){{1}}, &block_bytes, 1, &ns, NULL), 0);
    oc_kv_curve_init(&curve, &store);
    memset(lengths, sizeof *hashes, sizeof lengths);
    asked = hits = 0;
}

static void stop(void) {
    assert_true(oc_kv_curve_bytes(&curve) < store.extents.capacity / 100);
    oc_kv_curve_done(&curve);
    oc_kv_namespace_unref(&store, ns);
    oc_kv_store_done(&store);
}

static struct oc_kv_keys keys_of(size_t first, size_t end) {
    return (struct oc_kv_keys){lengths, (const uint8_t *)(hashes + first), end - first};
}

/* Every prompt begins with the same block. The missing blocks are saved one by one. */
static void request(uint64_t prompt, size_t length) {
    struct oc_kv_block *blocks[LENGTH];

    for (size_t i = 0; i < length; i++) {
        hashes[i] = i == 0 ? 0 : prompt * LENGTH + i;
    }
    size_t held = oc_kv_store_prefix(&store, ns, keys_of(0, length), blocks);
    oc_kv_curve_note(&curve, OC_KV_USE_QUERY, ns, keys_of(0, length), no_parents, true);
    asked += length;
    hits += held;
    for (size_t i = 0; i < held; i++) {
        oc_kv_block_ref(&store, blocks[i]);
        oc_kv_block_hit(blocks[i]);
    }
    for (; held < length; held++) {
        struct oc_kv_block *b = oc_kv_block_new(&store, ns, oc_span(hashes + held, sizeof *hashes));

        oc_kv_block_follow(b, held > 0 ? oc_kv_block_hash(blocks[held - 1]) : OC_SPAN_EMPTY);
        blocks[held] = oc_kv_block_seal(&store, b);
        oc_kv_curve_note(&curve, OC_KV_USE_SAVE, ns, keys_of(held, held + 1),
                         held > 0 ? keys_of(held - 1, held) : no_parents, true);
    }
    while (held-- > 0) {
        oc_kv_block_unref(&store, blocks[held]);
    }
}

/* Conversations that grow, between long prompts that never return. LRU is far worse at this. */
static void converse(void) {
    struct {
        uint64_t prompt;
        size_t length;
    } chats[CHATS] = {0};
    struct oc_rng rng;

    oc_rng_init(&rng, 1);
    for (uint64_t turn = 1; turn <= 6000; turn++) {
        size_t i = oc_rng_below(&rng, 1 + oc_rng_below(&rng, CHATS));

        if (chats[i].length == 0 || chats[i].length > 60 || oc_rng_below(&rng, 8) == 0) {
            chats[i].prompt = 2 * turn;
            chats[i].length = 8;
        }
        request(chats[i].prompt, chats[i].length += 1 + oc_rng_below(&rng, 3));
        if (turn % 4 == 0) {
            request(2 * turn + 1, 40);
        }
    }
}

static void predictions_are_within_two_points_of_a_replay(void **state) {
    double predicted[OC_KV_CURVE_POINTS];

    (void)state;
    start(POOL * BLOCK, BLOCK);
    assert_true(oc_kv_curve_ratio(&curve, 0) < 0);
    converse();
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        predicted[i] = oc_kv_curve_ratio(&curve, i);
    }
    stop();
    assert_true(predicted[OC_KV_CURVE_POINTS - 1] > predicted[0] + 0.3);
    for (size_t i = 0; i < OC_KV_CURVE_POINTS; i++) {
        start((POOL * BLOCK << i) / 4, BLOCK);
        oc_kv_curve_done(&curve);
        converse();
        assert_near(predicted[i], (double)hits / (double)asked, 0.02);
        stop();
    }
}

/* Each chain has few samples, and the hit ratio is proportional to the pool's size. */
static void repeat_short_prompts(void) {
    struct oc_rng rng;

    oc_rng_init(&rng, 1);
    for (unsigned turn = 0; turn < 1000; turn++) {
        request(oc_rng_below(&rng, 200), 9);
    }
}

static void a_small_pool_is_as_accurate_with_any_sample(void **state) {
    (void)state;
    start(64u << 20, 4 * BLOCK);
    repeat_short_prompts();
    double doubled = (double)hits / (double)asked;
    stop();
    for (seed = 0; seed < 30; seed++) {
        start(32u << 20, 4 * BLOCK);
        repeat_short_prompts();
        assert_near(oc_kv_curve_ratio(&curve, OC_KV_CURVE_OWN + 1), doubled, 0.02);
        stop();
    }
}

static void few_queries_predict_nothing(void **state) {
    (void)state;
    for (uint64_t scale = 1; scale <= 1000; scale *= 1000) {
        start(scale * POOL * BLOCK, BLOCK);
        for (unsigned i = 0; i < 100; i++) {
            assert_true(oc_kv_curve_ratio(&curve, 0) < 0);
            request(1, 100);
        }
        /* The large pool has sampled about one block. */
        assert_int_equal(oc_kv_curve_ratio(&curve, 0) < 0, scale > 1);
        oc_kv_curve_fade(&curve, 3600 * OC_NS_PER_S);
        assert_true(oc_kv_curve_ratio(&curve, 0) < 0);
        stop();
    }
}

static void old_queries_fade(void **state) {
    (void)state;
    start(POOL * BLOCK, BLOCK);
    for (uint64_t i = 0; i < 200; i++) {
        oc_kv_curve_fade(&curve, i / 100 * 3600 * OC_NS_PER_S);
        request(i % 100, 20);
    }
    /* In the first hour only the common block hits, 99 times. */
    assert_near(oc_kv_curve_ratio(&curve, OC_KV_CURVE_OWN), (99 / 2.0 + 2000) / 3000, 0.001);
    stop();
}

/* Keys in random orders would link nodes in cycles, which nothing could evict. */
static void random_requests_leave_it_small_and_evictable(void **state) {
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 2);
    for (uint64_t pool_bytes = 2u << 20; pool_bytes < 64u << 20; pool_bytes += pool_bytes / 8) {
        start(pool_bytes, pool_bytes / 2 >> oc_rng_below(&rng, 14));
        for (unsigned turn = 0; turn < 1000; turn++) {
            size_t count = 1 + oc_rng_below(&rng, LENGTH);

            for (size_t i = 0; i < count; i++) {
                hashes[i] = oc_rng_below(&rng, turn % 2 != 0 ? 20 : 100000);
            }
            oc_kv_curve_note(&curve, (enum oc_kv_use)(turn / 2 % 4), ns, keys_of(0, count),
                             no_parents, turn % 5 != 0);
        }
        for (struct oc_kv_model *m = curve.models; m < curve.models + OC_KV_CURVE_POINTS; m++) {
            for (struct oc_kv_node *n;
                 m->count > 0 && (n = oc_kv_tree_victim(&m->order, 1, false, false)); m->count--) {
                oc_kv_tree_remove(&m->tree, n);
            }
            assert_int_equal(m->count + m->tree.holes, 0);
        }
        stop();
    }
}

static void a_model_starts_again_before_its_clock_wraps(void **state) {
    (void)state;
    start(POOL * BLOCK, BLOCK);
    converse();
    double predicted = oc_kv_curve_ratio(&curve, 0);
    stop();
    start(POOL * BLOCK, BLOCK);
    curve.models[0].order.clock = OC_KV_SUPERSEDED_AGE - 1000;
    converse();
    assert_true(curve.models[0].order.clock < OC_KV_AGE_MAX);
    assert_near(oc_kv_curve_ratio(&curve, 0), predicted, 0.02);
    stop();
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(predictions_are_within_two_points_of_a_replay),
        cmocka_unit_test(a_small_pool_is_as_accurate_with_any_sample),
        cmocka_unit_test(few_queries_predict_nothing),
        cmocka_unit_test(old_queries_fade),
        cmocka_unit_test(random_requests_leave_it_small_and_evictable),
        cmocka_unit_test(a_model_starts_again_before_its_clock_wraps),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
