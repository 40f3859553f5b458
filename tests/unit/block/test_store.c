/* The block store and its allocator, against a model that is built from the store's records. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/kv/block/private.h"
#include "core/kv/lease/lease.h"

#define KIB  UINT64_C(1024)
#define KEYS 600u

static struct oc_kv_namespace *open_namespace(struct oc_kv_store *s, uint8_t name, uint64_t bytes,
                                              size_t slots) {
    struct oc_kv_namespace *ns = NULL;

    assert_int_equal(oc_kv_namespace_ref(s, &(struct oc_kv_digest){{name}},
                                         (uint64_t[]){bytes, bytes}, slots, &ns, NULL),
                     0);
    return ns;
}

static struct oc_kv_block *find(struct oc_kv_store *s, struct oc_kv_namespace *ns, uint32_t key) {
    return oc_kv_store_find(s, ns, oc_span(&key, sizeof key));
}

/* The sealed block without a reference, or NULL. */
static struct oc_kv_block *put(struct oc_kv_store *s, struct oc_kv_namespace *ns, uint32_t key) {
    struct oc_kv_block *b = oc_kv_block_new(s, ns, oc_span(&key, sizeof key));

    if (b != NULL) {
        b = oc_kv_block_seal(s, b);
        oc_kv_block_unref(s, b);
    }
    return b;
}

struct model {
    uint64_t last, sequences[KEYS]; /* 0: absent */
};

static void on_record(void *arg, const struct oc_kv_store_event *event) {
    const struct oc_kv_record *record = event->record;
    struct model *m = arg;
    uint64_t *sequence = &m->sequences[oc_load32(record->hash.p)];

    assert_int_equal(record->sequence, ++m->last);
    assert_int_equal(*sequence == 0, record->present);
    *sequence = record->present ? record->sequence : 0;
}

static void check_extents(const struct oc_kv_store *s) {
    uint64_t end = 0, used = 0;

    for (const struct oc_extent *e = &s->extents.start; e != NULL;
         e = oc_extents_next(&s->extents, e)) {
        assert_true(e->offset >= end);
        end = e->offset + e->bytes;
        used += e->bytes;
    }
    assert_true(end <= s->extents.capacity);
    assert_int_equal(used, s->extents.used);
}

static void test_random_operations_match_the_records(void **state) {
    struct oc_kv_block *pinned[8] = {0};
    uint64_t pinned_sequences[8] = {0};
    struct oc_kv_namespace *spaces[3];
    struct model model = {0};
    struct oc_kv_store s;
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    assert_int_equal(oc_kv_store_init(&s, 512 * KIB, 1), 0);
    struct oc_kv_listener records;
    oc_kv_store_listen(&s, OC_KV_ON_RECORD, &records, on_record, &model);
    for (uint8_t i = 0; i < 3; i++) {
        spaces[i] = open_namespace(&s, i, (uint64_t[]){1, 1000, 9000}[i], 1);
    }
    for (int step = 0; step < 30000; step++) {
        uint32_t key = (uint32_t)oc_rng_below(&rng, KEYS);
        struct oc_kv_block *b = find(&s, spaces[key % 3], key);
        uint64_t pin = oc_rng_below(&rng, 64);

        assert_int_equal(b != NULL ? b->sequence : 0, model.sequences[key]);
        if (b == NULL || pin == 63) {
            assert_non_null(put(&s, spaces[key % 3], key));
        } else if (pin < 8) {
            oc_kv_block_ref(&s, b);
            if (pinned[pin] != NULL) {
                assert_int_equal(pinned[pin]->sequence, pinned_sequences[pin]); /* never evicted */
                oc_kv_block_unref(&s, pinned[pin]);
            }
            pinned[pin] = b;
            pinned_sequences[pin] = b->sequence;
        } else {
            oc_kv_block_hit(b);
        }
        check_extents(&s);
    }
    assert_true(s.stats.evictions > 1000);
    for (size_t i = 0; i < 8; i++) {
        oc_kv_block_unref(&s, pinned[i]);
    }
    oc_kv_store_clear(&s);
    assert_int_equal(oc_extents_largest(&s.extents), 512 * KIB);
    for (size_t i = 0; i < 3; i++) {
        oc_kv_namespace_unref(&s, spaces[i]);
    }
    oc_kv_store_done(&s);
}

static void test_a_large_block_does_not_empty_a_fragmented_pool(void **state) {
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 1024 * KIB, 1), 0);
    struct oc_kv_namespace *small = open_namespace(&s, 1, KIB, 1);
    struct oc_kv_namespace *large = open_namespace(&s, 2, 16 * KIB, 1);
    for (uint32_t key = 0; key < 1024; key++) {
        struct oc_kv_block *b = put(&s, small, key);

        if (key % 2 == 0) {
            oc_kv_block_hit(b);
        }
    }
    assert_non_null(put(&s, large, 0));
    assert_in_range(s.stats.evictions, 16, 32); /* at most twice its size */
    oc_kv_namespace_unref(&s, small);
    oc_kv_namespace_unref(&s, large);
    oc_kv_store_done(&s);
}

static void test_an_allocation_that_pins_prevent_evicts_little(void **state) {
    struct oc_kv_lease pins = {0};
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 1024 * KIB, 1), 0);
    struct oc_kv_namespace *small = open_namespace(&s, 1, KIB, 1);
    struct oc_kv_namespace *large = open_namespace(&s, 2, 16 * KIB, 1);
    for (uint32_t key = 0; key < 1024; key++) {
        struct oc_kv_block *b = put(&s, small, key);

        assert_true(key % 16 != 0 || oc_kv_lease_add(&pins, &s, b));
    }
    assert_null(put(&s, large, 0));
    assert_in_range(s.stats.evictions, 0, 5 * 16);
    oc_kv_lease_release(&pins, &s);
    oc_kv_namespace_unref(&s, small);
    oc_kv_namespace_unref(&s, large);
    oc_kv_store_done(&s);
}

static void test_a_scan_survives_the_eviction_of_its_next_block(void **state) {
    struct oc_kv_record record;
    struct oc_kv_store s;
    struct oc_kv_scan scan;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 4 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    for (uint32_t key = 0; key < 4; key++) {
        put(&s, ns, key);
    }
    struct oc_kv_block *third = find(&s, ns, 2);
    oc_kv_scan_begin(&s, &scan);
    oc_kv_block_ref(&s, third);
    oc_kv_store_clear(&s);
    assert_true(oc_kv_scan_next(&s, &scan, &record));
    assert_int_equal(oc_load32(record.hash.p), 2);
    assert_false(oc_kv_scan_next(&s, &scan, &record));
    oc_kv_scan_end(&scan);
    oc_kv_block_unref(&s, third);
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_partial_blocks_seal_or_expire(void **state) {
    const struct oc_kv_keys keys = {(uint8_t[]){4}, (uint8_t[]){0, 0, 0, 0}, 1};
    struct oc_kv_block *blocks[2];
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 8 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 2);
    for (uint32_t key = 0; key < 2; key++) {
        blocks[key] = oc_kv_block_new(&s, ns, oc_span(&key, sizeof key));
        assert_true(oc_kv_block_share(&s, blocks[key], 100));
        assert_int_equal(oc_kv_block_claim(blocks[key], 1, 1), 0);
        assert_int_equal(oc_kv_block_claim(blocks[key], 0, 2), 1);
        oc_kv_block_commit(&s, blocks[key], 1, 1, true);
    }
    assert_int_equal(oc_kv_block_claim(blocks[0], 0, 1), 0);
    oc_kv_block_commit(&s, blocks[0], 0, 1, false);
    assert_int_equal(oc_kv_store_prefix(&s, ns, keys, NULL), 0);
    assert_int_equal(oc_kv_block_claim(blocks[0], 0, 1), 0);
    oc_kv_block_commit(&s, blocks[0], 0, 1, true);
    assert_int_equal(oc_kv_store_prefix(&s, ns, keys, NULL), 1);
    oc_kv_block_unref(&s, blocks[0]);
    oc_kv_block_unref(&s, blocks[1]);
    oc_kv_store_expire(&s, 100);
    assert_non_null(find(&s, ns, 1));
    oc_kv_store_expire(&s, 101);
    assert_null(find(&s, ns, 1));
    assert_int_equal(s.extents.used, 2 * KIB);
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_the_manager_budget_counts_a_shared_block_once(void **state) {
    struct oc_kv_budget manager = {.limit = 2 * KIB}, instance = {.limit = 3 * KIB};
    struct oc_kv_lease first = {.manager = &manager, .instance = &instance}, second = first;
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 8 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    oc_kv_lease_reserve(&first, (struct oc_kv_charge){2 * KIB, 2 * KIB});
    oc_kv_lease_reserve(&second, (struct oc_kv_charge){2 * KIB, 2 * KIB});
    assert_true(oc_kv_lease_add(&first, &s, put(&s, ns, 0)));
    assert_true(oc_kv_lease_add(&first, &s, put(&s, ns, 1)));
    assert_false(oc_kv_lease_add(&first, &s, put(&s, ns, 2)));
    assert_true(oc_kv_lease_add(&second, &s, find(&s, ns, 0)));
    assert_false(oc_kv_lease_add(&second, &s, find(&s, ns, 1)));
    oc_kv_lease_release(&first, &s);
    assert_int_equal(manager.used, KIB);
    oc_kv_lease_reserve(&second, (struct oc_kv_charge){2 * KIB, 2 * KIB});
    assert_int_equal(oc_kv_lease_room(&second, KIB), 1);
    oc_kv_lease_release(&second, &s);
    assert_int_equal(manager.used + instance.used, 0);
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_a_full_pool_takes_nothing_from_a_tenant_within_its_quota(void **state) {
    struct oc_kv_block *held[6];
    struct oc_kv_store s;

    (void)state;
    for (uint32_t filled = 4; filled <= 6; filled += 2) {
        assert_int_equal(oc_kv_store_init(&s, 8 * KIB, 1), 0);
        oc_kv_store_add_share(&s, 6 * KIB);
        struct oc_kv_namespace *own = open_namespace(&s, 1, KIB, 1);
        struct oc_kv_namespace *tenant = open_namespace(&s, 2, KIB, 1);
        assert_int_equal(oc_kv_namespace_charge(tenant, 1, NULL), 0);
        for (uint32_t key = 0; key < filled; key++) {
            assert_non_null(put(&s, tenant, key));
        }
        for (uint32_t key = 0; key < 20; key++) {
            assert_non_null(put(&s, own, key));
        }
        assert_int_equal(tenant->blocks, filled);

        /* Nor if share 0 has nothing that it could evict. */
        for (uint32_t i = 0; i < 8 - filled; i++) {
            held[i] = put(&s, own, 100 + i);
            oc_kv_block_ref(&s, held[i]);
        }
        assert_null(put(&s, own, 200));
        assert_int_equal(s.shares[1].evictions, 0);
        assert_non_null(put(&s, tenant, 200));
        for (uint32_t i = 0; i < 8 - filled; i++) {
            oc_kv_block_unref(&s, held[i]);
        }
        oc_kv_namespace_unref(&s, own);
        oc_kv_namespace_unref(&s, tenant);
        oc_kv_store_done(&s);
    }
}

/* A request for the chain first..first+length-1: reads what is there and saves the rest. */
static unsigned request(struct oc_kv_store *s, struct oc_kv_namespace *ns, uint32_t first,
                        uint32_t length) {
    struct oc_kv_block *blocks[16];
    unsigned hits = 0;

    for (uint32_t i = 0; i < length; i++) {
        blocks[i] = find(s, ns, first + i);
        hits += hits == i && blocks[i] != NULL;
        blocks[i] = blocks[i] != NULL ? blocks[i] : put(s, ns, first + i);
        oc_kv_block_ref(s, blocks[i]);
        oc_kv_block_follow(blocks[i], oc_span(&(uint32_t){first + i - 1}, i > 0 ? 4 : 0));
        if (i < hits) {
            oc_kv_block_hit(blocks[i]);
        }
    }
    while (length-- > 0) {
        oc_kv_block_unref(s, blocks[length]);
    }
    return hits;
}

static void test_eviction_follows_the_workload(void **state) {
    struct oc_kv_store s;
    uint32_t fresh = 1000;
    unsigned hits = 0;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 400 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    /* 30 documents in turn, between one-time prompts: 900 blocks a round, so LRU never hits. */
    for (uint32_t i = 0; i < 1200; i++, fresh += 20) {
        unsigned found = request(&s, ns, i % 30 * 10, 10);

        hits += i >= 900 ? found : 0;
        assert_int_equal(request(&s, ns, fresh, 10) + request(&s, ns, fresh + 10, 10), 0);
    }
    assert_int_equal(hits, 3000);
    /* Each prompt is used once more, 15 prompts later, and never again: LRU always hits. */
    hits = 0;
    for (uint32_t i = 0; i < 3000; i++, fresh += 10) {
        assert_int_equal(request(&s, ns, fresh, 10), 0);
        hits = (i < 2700 ? 0 : hits) + request(&s, ns, fresh - 150, 10);
    }
    assert_in_range(hits, 2700, 3010);
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_a_chain_is_evicted_from_its_end(void **state) {
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 20 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    assert_int_equal(request(&s, ns, 5, 1) + request(&s, ns, 5, 1), 1); /* only 5 is reused */
    assert_int_equal(request(&s, ns, 0, 8), 0);
    for (uint32_t key = 100; find(&s, ns, 0) != NULL; key++) {
        put(&s, ns, key);
        for (uint32_t i = 1; i < 8; i++) {
            assert_true(find(&s, ns, i) == NULL || find(&s, ns, i - 1) != NULL);
        }
    }
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_a_ration_keeps_a_part_for_each_share(void **state) {
    struct oc_kv_ration r = {0};

    (void)state;
    assert_int_equal(oc_kv_ration_room(&r, 0), UINT64_MAX);
    oc_kv_ration_init(&r, 100, 1);
    assert_int_equal(oc_kv_ration_room(&r, 0), 100);
    oc_kv_ration_init(&r, 120, 3); /* 20 each, and 60 in common */
    oc_kv_ration_trim(&r, 2, 5);
    assert_int_equal(oc_kv_ration_room(&r, 0), 95);
    oc_kv_ration_take(&r, 0, 200);
    assert_int_equal(oc_kv_ration_room(&r, 0), 0);
    assert_int_equal(oc_kv_ration_room(&r, 1), 20);
    assert_int_equal(oc_kv_ration_room(&r, 2), 5);
    oc_kv_ration_give(&r, 0, 170);
    assert_int_equal(oc_kv_ration_room(&r, 1), 85);
}

/* A merge is how other managers and a restarted one learn the table. */
static void test_a_tenants_drops_count_on_every_manager(void **state) {
    static struct oc_kv_epochs here, there;
    const uint16_t a = oc_kv_epoch_tag("a"), b = oc_kv_epoch_tag("b");
    struct oc_kv_digest name = {0};

    (void)state;
    for (uint64_t i = 1; oc_kv_epochs_admit(&here, &name, a, 2, 1024); i++) {
        assert_true(oc_kv_epochs_raise(&here, &name, oc_kv_epochs_next(&here, a, 1000)));
        oc_store64(name.bytes, i);
    }
    assert_true(oc_kv_epochs_merge(&there, &here));
    assert_int_equal(there.count, 512);
    assert_false(oc_kv_epochs_admit(&there, &name, a, 2, 1024));
    assert_true(oc_kv_epochs_admit(&there, &name, b, 2, 1024));
}

static void test_an_old_pool_follows_a_new_workload_within_a_turnover(void **state) {
    uint32_t fresh = 1u << 20;
    unsigned hits = 0;
    struct oc_rng rng;
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 1024 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    oc_rng_init(&rng, 1);
    for (unsigned i = 0; i < 4000; i++, fresh += 8) { /* Popular documents, and one-time prompts. */
        (void)request(&s, ns, 8 * (uint32_t)oc_rng_below(&rng, 1 + oc_rng_below(&rng, 384)), 8);
        (void)request(&s, ns, fresh, 8);
    }
    assert_true(s.orders[0].weight > 200);
    /* The pool holds 128 prompts, and each returns once, after 16 others. */
    for (unsigned i = 0; i < 2 * 128; i++, fresh += 8) {
        (void)request(&s, ns, fresh, 8);
        hits = (i <= 128 ? 0 : hits) + request(&s, ns, fresh - 16 * 8, 8);
    }
    assert_int_equal(hits, 128 * 8);
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_a_moving_block_outlasts_other_surplus_and_older_blocks(void **state) {
    static const uint32_t victims[] = {3, 0, 1, 2};
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 4 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    for (uint32_t key = 0; key < 4; key++) {
        put(&s, ns, key);
    }
    oc_kv_block_set_surplus(find(&s, ns, 1), true);
    oc_kv_copies_set_moving((struct oc_kv_copies){.block = find(&s, ns, 1)}, true);
    oc_kv_block_set_surplus(find(&s, ns, 3), true);
    for (uint32_t i = 0; i < 4; i++) {
        put(&s, ns, 100 + i);
        assert_null(find(&s, ns, victims[i]));
    }
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_more_earlier_states_are_spared_while_branches_read_them(void **state) {
    uint32_t key = 0;
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 128 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    for (; key < 5; key++) { /* A 32nd of the pool has room for four. */
        assert_true(oc_kv_copies_spare((struct oc_kv_copies){.block = put(&s, ns, key)}));
    }
    assert_true(oc_kv_order_superseded(s.orders, &find(&s, ns, 0)->node));
    assert_false(oc_kv_order_superseded(s.orders, &find(&s, ns, 1)->node));
    oc_kv_block_hit(find(&s, ns, 1));
    for (; key < 100; key++) {
        assert_int_equal(oc_kv_order_superseded(s.orders, &find(&s, ns, 2)->node), key > 2 + 4 + 8);
        assert_true(oc_kv_copies_spare((struct oc_kv_copies){.block = put(&s, ns, key)}));
    }
    assert_int_equal(s.earlier.shares[0].count, 4);
    assert_false(oc_kv_order_superseded(s.orders, &find(&s, ns, 1)->node));
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

static void test_idle_blocks_stay_old_while_the_clock_wraps(void **state) {
    struct oc_kv_store s;

    (void)state;
    assert_int_equal(oc_kv_store_init(&s, 10000 * KIB, 1), 0);
    struct oc_kv_namespace *ns = open_namespace(&s, 1, KIB, 1);
    oc_kv_store_set_external_clock(&s, true);
    for (uint32_t key = 0; key < 10000; key++) { /* A sweep takes three steps. */
        put(&s, ns, key);
    }
    const struct oc_kv_node *idle = &find(&s, ns, 9999)->node;
    const struct oc_kv_copies superseded = {.block = find(&s, ns, 5000)};
    oc_kv_copies_supersede(superseded);
    for (unsigned step = 1; step <= 600; step++) { /* The clock wraps twice. */
        oc_kv_store_age(&s, 1u << 24);
        assert_in_range(s.orders[0].clock - idle->idle_since,
                        step < 32 ? step << 24 : OC_KV_AGE_MAX, OC_KV_SUPERSEDED_AGE - 1);
        assert_true(oc_kv_copies_superseded(superseded));
    }
    oc_kv_namespace_unref(&s, ns);
    oc_kv_store_done(&s);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_ration_keeps_a_part_for_each_share),
        cmocka_unit_test(test_a_tenants_drops_count_on_every_manager),
        cmocka_unit_test(test_random_operations_match_the_records),
        cmocka_unit_test(test_a_large_block_does_not_empty_a_fragmented_pool),
        cmocka_unit_test(test_an_allocation_that_pins_prevent_evicts_little),
        cmocka_unit_test(test_eviction_follows_the_workload),
        cmocka_unit_test(test_a_chain_is_evicted_from_its_end),
        cmocka_unit_test(test_a_scan_survives_the_eviction_of_its_next_block),
        cmocka_unit_test(test_partial_blocks_seal_or_expire),
        cmocka_unit_test(test_the_manager_budget_counts_a_shared_block_once),
        cmocka_unit_test(test_a_full_pool_takes_nothing_from_a_tenant_within_its_quota),
        cmocka_unit_test(test_an_old_pool_follows_a_new_workload_within_a_turnover),
        cmocka_unit_test(test_a_moving_block_outlasts_other_surplus_and_older_blocks),
        cmocka_unit_test(test_more_earlier_states_are_spared_while_branches_read_them),
        cmocka_unit_test(test_idle_blocks_stay_old_while_the_clock_wraps),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
