/* Which requests wait for blocks to migrate out of a full pool. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/block/private.h"
#include "core/kv/pooling/reserve.h"

#define BLOCK       UINT64_C(1024)
#define POOL_BLOCKS 128u

static void on_work(struct oc_kv_pooling *p, bool urgent) {
    (void)p, (void)urgent; /* no peer ever answers */
}

static bool waits(uint64_t blocks, bool restores, uint64_t patience_blocks) {
    struct oc_kv_pace pace = {.restores = restores};
    struct oc_kv_store store;
    struct oc_kv_namespace *ns;
    struct oc_kv_pooling pooling;

    assert_int_equal(oc_kv_store_init(&store, POOL_BLOCKS * BLOCK, 1), 0);
    assert_int_equal(
        oc_kv_namespace_ref(&store, &(struct oc_kv_digest){{1}}, &(uint64_t){BLOCK}, 1, &ns, NULL),
        0);
    store.spans_hosts = true;
    assert_int_equal(oc_kv_pooling_init(&pooling, &store, NULL, on_work), 0);
    pooling.patience_ns = 50 * OC_NS_PER_MS;
    pooling.patience_bytes = (double)(patience_blocks * BLOCK);
    for (uint32_t i = 0; i < POOL_BLOCKS; i++) {
        struct oc_kv_block *b = oc_kv_block_new(&store, ns, oc_span(&i, sizeof i));

        oc_kv_block_unref(&store, oc_kv_block_seal(&store, b));
    }
    oc_kv_pooling_pace(&pooling, ns, blocks, true, OC_NS_PER_S, &pace);
    oc_kv_pooling_done(&pooling);
    oc_kv_namespace_unref(&store, ns);
    oc_kv_store_done(&store);
    return pace.blocks == 0;
}

static void test_a_save_waits_whatever_its_size(void **state) {
    (void)state;
    assert_true(waits(1, false, 1));
    assert_true(waits(POOL_BLOCKS / 4, false, 1));
}

static void test_a_restore_waits_only_if_it_is_large_and_the_pool_is_small(void **state) {
    (void)state;
    assert_true(waits(POOL_BLOCKS / 16, true, POOL_BLOCKS / 4));
    assert_false(waits(POOL_BLOCKS / 32, true, POOL_BLOCKS / 4));
    assert_false(waits(POOL_BLOCKS / 16, true, POOL_BLOCKS / 4 - 1));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_save_waits_whatever_its_size),
        cmocka_unit_test(test_a_restore_waits_only_if_it_is_large_and_the_pool_is_small),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
