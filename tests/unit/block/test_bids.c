/* The worked example of moves in core/kv/pooling/README.md. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/block/private.h"
#include "core/kv/pooling/moves.h"

#define BLOCK       UINT64_C(1024)
#define POOL_BLOCKS 1024u

static void on_work(struct oc_kv_pooling *p, bool urgent) {
    (void)p, (void)urgent; /* the receiver sends nothing */
}

/* Everything is in blocks. */
static uint64_t bid(uint64_t senders_room, uint32_t age, uint32_t peers_room) {
    const struct oc_kv_need need = {.capacity_bytes = POOL_BLOCKS * BLOCK,
                                    .room_bytes = senders_room * BLOCK,
                                    .wanted_bytes = POOL_BLOCKS * BLOCK / OC_KV_RESERVE_PART};
    static struct oc_kv_offer probe = {.count = 1};
    struct oc_kv_store store;
    struct oc_kv_pooling pooling;

    assert_int_equal(oc_kv_store_init(&store, POOL_BLOCKS * BLOCK, 1), 0);
    assert_int_equal(oc_kv_namespace_ref(&store, &(struct oc_kv_digest){{1}}, &(uint64_t){BLOCK}, 1,
                                         &probe.ns, NULL),
                     0);
    store.spans_hosts = true;
    assert_int_equal(oc_kv_pooling_init(&pooling, &store, NULL, on_work), 0);
    for (uint32_t i = 0; i < POOL_BLOCKS - peers_room; i++) {
        struct oc_kv_block *b = oc_kv_block_new(&store, probe.ns, oc_span(&i, sizeof i));

        oc_kv_block_unref(&store, oc_kv_block_seal(&store, b));
    }
    probe.blocks[0].idle_since = oc_kv_store_order(&store, probe.ns->share)->clock - age;
    uint64_t bytes = oc_kv_pooling_bid(&pooling, &probe, need).accepted_bytes;

    oc_kv_pooling_done(&pooling);
    oc_kv_namespace_unref(&store, probe.ns);
    oc_kv_store_done(&store);
    return bytes / BLOCK;
}

static void test_room_is_evened_out_until_the_sender_has_a_quarter(void **state) {
    (void)state;
    assert_int_equal(bid(100, 1, 500), 128);
    assert_int_equal(bid(200, 1, 500), 56);
    assert_int_equal(bid(260, 1, 500), 0);
}

static void test_a_full_peer_evicts_only_colder_blocks_and_only_for_the_reserve(void **state) {
    (void)state;
    assert_int_equal(bid(10, 800, 0), 22);
    assert_int_equal(bid(10, 1000, 0), 0);
    assert_int_equal(bid(32, 1, 0), 0);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_room_is_evened_out_until_the_sender_has_a_quarter),
        cmocka_unit_test(test_a_full_peer_evicts_only_colder_blocks_and_only_for_the_reserve),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
