/* Retentions in a store whose pool has no bytes. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdio.h>

#include "core/kv/block/private.h"
#include "core/kv/lease/retention.h"

#undef stop /* a macro of cmocka 2 */

#define PAGE  UINT64_C(4096)
#define POOL  256u /* pages */
#define LIMIT 64u
#define LARGE 16u

static struct oc_kv_store store;
static struct oc_kv_retentions all;
static struct oc_kv_namespace *small, *large, *tenants;
static uint32_t next_key;
static uint64_t now_ns;
static struct oc_error error;

static void ignore_move(void *arg, uint64_t to, uint64_t from, uint64_t bytes) {
    (void)arg, (void)to, (void)from, (void)bytes;
}

static struct oc_kv_namespace *open_namespace(uint8_t name, uint64_t bytes) {
    struct oc_kv_namespace *ns;

    assert_int_equal(
        oc_kv_namespace_ref(&store, &(struct oc_kv_digest){{name}}, &bytes, 1, &ns, NULL), 0);
    return ns;
}

static void start(uint64_t tenant_pages, uint64_t limit_bytes) {
    assert_int_equal(oc_kv_store_init(&store, POOL * PAGE, 3), 0);
    store.on_move = ignore_move;
    small = open_namespace(1, PAGE);
    large = open_namespace(2, LARGE * PAGE);
    tenants = open_namespace(3, PAGE);
    if (tenant_pages > 0) {
        oc_kv_store_add_share(&store, tenant_pages * PAGE);
        assert_int_equal(oc_kv_namespace_charge(tenants, 1, NULL), 0);
    }
    oc_kv_retentions_init(&all, &store, limit_bytes);
    next_key = 1000000;
}

static int stop(void **state) {
    (void)state;
    oc_kv_retentions_clear(&all);
    assert_int_equal(all.shares[0].retained_bytes + all.shares[1].retained_bytes + all.index.count,
                     0);
    assert_int_equal(store.stats.retained_bytes + store.stats.referenced_bytes, 0);
    assert_int_equal(all.entries[OC_KV_ORDINARY].used[0] + all.holdings[OC_KV_ORDINARY].used[0], 0);
    oc_kv_namespace_unref(&store, small);
    oc_kv_namespace_unref(&store, large);
    oc_kv_namespace_unref(&store, tenants);
    oc_kv_store_done(&store);
    return 0;
}

/* Saves a chain, and returns how many of its blocks found room. */
static uint32_t save(struct oc_kv_namespace *ns, uint32_t first, uint32_t count) {
    struct oc_kv_block *before = NULL;
    uint32_t key = first;

    for (; key < first + count; key++) {
        struct oc_kv_block *b =
            oc_kv_block_alloc(&store, ns, oc_span(&key, sizeof key), OC_KV_CLAIM_ENDS, NULL);

        if (b == NULL) {
            break;
        }
        b = oc_kv_block_seal(&store, b);
        if (before != NULL) {
            oc_kv_block_follow(b, oc_kv_block_hash(before));
            oc_kv_block_unref(&store, before);
        }
        before = b;
    }
    if (before != NULL) {
        oc_kv_block_unref(&store, before);
    }
    return key - first;
}

static void scan(struct oc_kv_namespace *ns) {
    for (uint64_t bytes = 0; bytes < 10 * POOL * PAGE; bytes += 2 * ns->block_bytes) {
        assert_int_equal(save(ns, next_key += 2, 2), 2);
    }
}

static uint32_t present(const struct oc_kv_namespace *ns, uint32_t first, uint32_t count) {
    uint32_t found = 0;

    for (uint32_t key = first; key < first + count; key++) {
        found += oc_kv_store_has(&store, ns, oc_span(&key, sizeof key));
    }
    return found;
}

static int retain(const char *name, struct oc_kv_namespace *ns, uint32_t first, uint32_t count,
                  uint64_t ttl_ms) {
    static uint32_t hashes[16384];
    static uint8_t lengths[OC_ARRAY_LEN(hashes)];

    for (uint32_t i = 0; i < count; i++) {
        hashes[i] = first + i;
        lengths[i] = sizeof *hashes;
    }
    const struct oc_kv_retention_part part = {
        ns, {lengths, (const uint8_t *)hashes, count}, OC_KV_RETAIN_CHAIN};
    return oc_kv_retain(
        &all, (struct oc_kv_retention_name){.share = ns->share, .text = oc_span_str(name)}, ttl_ms,
        &part, 1, now_ns, &error);
}

static uint64_t release(const char *name, uint8_t share) {
    return oc_kv_retention_release(
        &all, (struct oc_kv_retention_name){.share = share, .text = oc_span_str(name)});
}

static void pass(uint64_t ms) {
    now_ns += ms * OC_NS_PER_MS;
    while (oc_kv_retentions_step(&all, now_ns) || oc_kv_gc_step(&store) != OC_KV_NO_GC) {
    }
}

static void blocks_stay_until_the_last_retention_ends(void **state) {
    (void)state;
    start(0, LIMIT * PAGE);
    assert_int_equal(save(small, 0, 20), 20);
    assert_int_equal(retain("short", small, 0, 40, 1000), 0);
    assert_int_equal(retain("long", small, 0, 10, 5000), 0);
    assert_int_equal(retain("long", small, 0, 10, 1), 0);
    assert_int_equal(save(small, 0, 50), 50);
    assert_int_equal(all.shares[0].retained_bytes, 40 * PAGE);
    pass(999);
    scan(small);
    assert_int_equal(present(small, 0, 50), 40);
    pass(1);
    scan(small);
    assert_int_equal(present(small, 0, 50), 10);
    assert_int_equal(release("short", 0), 0);
    assert_int_equal(release("long", 0), 10);
    scan(small);
    assert_int_equal(present(small, 0, 50), 0);
}

static void a_refusal_adds_nothing_but_prolongs(void **state) {
    (void)state;
    start(0, LIMIT * PAGE);
    assert_int_equal(retain("a", small, 0, LIMIT - 1, 1000), 0);
    assert_int_equal(retain("b", small, 100, 2, 1000), OC_E_EXHAUSTED);
    assert_non_null(strstr(error.msg, "--retain-limit"));
    assert_int_equal(retain("a", small, 0, LIMIT + 1, 2000), OC_E_EXHAUSTED);
    pass(1500);
    assert_int_equal(all.names[OC_KV_ORDINARY].count, 1);
    assert_int_equal(all.shares[0].retained_bytes, (LIMIT - 1) * PAGE);
    assert_int_equal(retain("b", small, 0, LIMIT, 1000), 0);
    assert_int_equal(retain("", small, 0, 1, 1000), OC_E_INVALID);
    assert_int_equal(retain("c", small, 0, 1, 0), OC_E_INVALID);
    assert_int_equal(retain("c", small, 0, 1, OC_KV_RETENTION_TTL_MAX_MS + 1), OC_E_INVALID);
}

static void tenants_have_their_own_limits_and_names(void **state) {
    (void)state;
    start(POOL / 4, LIMIT * PAGE);
    assert_int_equal(retain("a", small, 0, LIMIT * 3 / 4 + 1, 1000), OC_E_EXHAUSTED);
    assert_int_equal(retain("a", small, 0, LIMIT * 3 / 4, 1000), 0);
    assert_int_equal(retain("a", tenants, 0, LIMIT / 4 + 1, 1000), OC_E_EXHAUSTED);
    assert_int_equal(retain("a", tenants, 0, LIMIT / 4, 1000), 0);
    assert_int_equal(save(tenants, 0, LIMIT / 4), LIMIT / 4);
    assert_int_equal(release("a", 0), LIMIT * 3 / 4);
    scan(tenants);
    assert_int_equal(present(tenants, 0, LIMIT / 4), LIMIT / 4);
}

static void retained_blocks_move_for_large_ones(void **state) {

    (void)state;
    start(0, LIMIT * PAGE);
    for (uint32_t key = 0; key < POOL; key++) {
        assert_int_equal(save(small, key, 1), 1);
        assert_true(key % 8 != 0 || retain("a", small, key, 1, 1000) == 0);
    }
    scan(large);
    assert_int_equal(store.stats.retained_bytes, POOL / 8 * PAGE);
}

static void blocks_before_a_retained_one_are_not_kept(void **state) {
    (void)state;
    start(0, LIMIT * PAGE);
    assert_int_equal(save(small, 0, POOL), POOL);
    assert_int_equal(retain("a", small, POOL - 1, 1, 1000), 0);
    pass(1);
    scan(small);
    assert_int_equal(present(small, 0, POOL), 1);
}

static void a_released_chain_loses_its_end_first_again(void **state) {
    (void)state;
    start(0, LIMIT * PAGE);
    assert_int_equal(save(small, 0, 100), 100);
    assert_int_equal(retain("a", small, 40, 60, 1000), 0);
    pass(1);
    assert_int_equal(release("a", 0), 60);
    assert_int_equal(save(small, 1000, POOL - 56), POOL - 56);
    assert_int_equal(present(small, 0, 56), 56);
}

static void a_drop_ends_the_keys_of_its_namespace(void **state) {
    (void)state;
    start(0, LIMIT * PAGE);
    assert_int_equal(save(small, 0, 20) + save(large, 0, 1), 21);
    assert_int_equal(retain("a", small, 0, 20, 1000), 0);
    assert_int_equal(retain("b", small, 0, 30, 1000), 0);
    assert_int_equal(retain("b", large, 0, 1, 1000), 0);
    assert_true(oc_kv_epochs_raise(&store.epochs, &small->name, 1));
    oc_kv_store_apply_epochs(&store);
    assert_int_equal(store.stats.bytes, LARGE * PAGE);
    assert_int_equal(oc_kv_namespace_renew(&small, NULL), 0);
    assert_int_equal(retain("c", small, 0, LIMIT - LARGE, 1000), 0);
    assert_int_equal(release("a", 0), 0);
    assert_int_equal(release("b", 0), 1);
}

static void keys_and_names_are_limited_however_small_the_blocks(void **state) {
    char name[16];
    unsigned count = 0;

    (void)state;
    start(POOL / 2, UINT64_C(1) << 40);
    for (; retain("a", small, count * 16384, 16384, 1000) == 0; count++) {
    }
    assert_int_equal(count * 16384, OC_KV_RETENTION_KEYS);
    assert_int_equal(release("a", 0), OC_KV_RETENTION_KEYS);
    assert_true(oc_kv_retentions_step(&all, now_ns));
    pass(1);
    count = 0;
    do {
        (void)snprintf(name, sizeof name, "%u", count++);
    } while (retain(name, small, 0, 1, 1000) == 0);
    assert_int_equal(all.names[OC_KV_ORDINARY].count, 65536 / 4 * 3);
    assert_int_equal(retain("a", tenants, 0, 1, 1000), 0);
    assert_true(oc_kv_retentions_step(&all, now_ns + OC_NS_PER_S));
    assert_true(all.names[OC_KV_ORDINARY].count > count / 2); /* they expire in steps */
    pass(1000);
    assert_int_equal(all.names[OC_KV_ORDINARY].count, 0);
}

static void a_tenant_forgets_only_its_own_displaced_handoffs(void **state) {
    (void)state;
    start(POOL / 2, LIMIT * PAGE);
    struct oc_kv_displaced *first = oc_kv_overflow_add(&all.overflow, 1, OC_SPAN_LIT("a"), 1, 1);

    first->is_saved = true;
    for (size_t i = 0; i < 5000; i++) {
        assert_non_null(oc_kv_overflow_add(&all.overflow, 0, OC_SPAN_LIT("b"), 1, 1));
    }
    assert_int_equal(all.overflow.records, 1 + 4096 / 4 * 3);
    for (size_t i = 0; i < 10; i++) {
        assert_non_null(oc_kv_overflow_add(&all.overflow, 0, OC_SPAN_LIT("b"), 1, 1u << 18));
    }
    assert_int_equal(all.overflow.records, 1 + 3); /* three quarters of 2^20 keys */
    assert_true(oc_kv_overflow_has_saved(&all.overflow, 1, OC_SPAN_LIT("a")));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(blocks_stay_until_the_last_retention_ends, stop),
        cmocka_unit_test_teardown(a_refusal_adds_nothing_but_prolongs, stop),
        cmocka_unit_test_teardown(tenants_have_their_own_limits_and_names, stop),
        cmocka_unit_test_teardown(retained_blocks_move_for_large_ones, stop),
        cmocka_unit_test_teardown(blocks_before_a_retained_one_are_not_kept, stop),
        cmocka_unit_test_teardown(a_released_chain_loses_its_end_first_again, stop),
        cmocka_unit_test_teardown(a_drop_ends_the_keys_of_its_namespace, stop),
        cmocka_unit_test_teardown(keys_and_names_are_limited_however_small_the_blocks, stop),
        cmocka_unit_test_teardown(a_tenant_forgets_only_its_own_displaced_handoffs, stop),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
