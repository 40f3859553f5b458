/* The choice of a peer, and the referrals that spread a popular block. */
#include "catalog_test.h"
#include "core/kv/catalog/choice.h"
#include "core/kv/ticket/spread.h"

static bool refer(struct oc_kv_choice *c, unsigned from, unsigned to, uint64_t progress) {
    const struct oc_kv_uuid source = uuid_of(from);

    return oc_kv_choice_referred(c, &source, &(struct oc_kv_referral){true, uuid_of(to), progress});
}

static void test_a_suspect_is_asked_only_after_the_others(void **state) {
    const struct oc_kv_candidate owners[] = {{uuid_of(1), 1}, {uuid_of(2), 1}};
    struct oc_kv_uuid order[OC_KV_CANDIDATES_MAX];
    struct oc_kv_choice c = {0};

    (void)state;
    assert_int_equal(oc_kv_choice_order(&c, owners, 2, 0x1, order), 1);
    assert_true(oc_kv_uuid_equal(&order[0], &owners[1].owner));
    assert_int_equal(oc_kv_choice_order(&c, owners, 2, 0x3, order), 2);
    oc_kv_choice_ended(&c, OC_KV_ATTEMPT_FAILED);
    assert_int_equal(oc_kv_choice_order(&c, owners, 2, 0x2, order), 1);
    assert_true(oc_kv_uuid_equal(&order[0], &owners[1].owner));
    for (unsigned i = 0; i < OC_KV_CHOICE_FAILURES; i++) {
        oc_kv_choice_ended(&c, OC_KV_ATTEMPT_SLOW);
    }
    assert_int_equal(c.failures, 1);
    oc_kv_choice_ended(&c, OC_KV_ATTEMPT_HOPELESS);
    assert_true(oc_kv_choice_exhausted(&c));
}

static void test_referrals_that_lead_nowhere_end_at_the_owners(void **state) {
    struct oc_kv_choice stalled = {0}, circle = {0}, stuck = {0};

    (void)state;
    assert_false(refer(&stalled, 1, 2, 0));
    oc_kv_choice_ended(&stalled, OC_KV_ATTEMPT_FAILED);
    assert_true(stalled.mode == OC_KV_CHOICE_INSISTS && stalled.failures == 0);

    for (unsigned i = 0; i <= OC_KV_CHOICE_HOPS + OC_KV_CHOICE_FAILURES; i++) {
        assert_false(oc_kv_choice_exhausted(&circle));
        assert_false(refer(&circle, 1 + i % 2, 2 - i % 2, 0));
    }
    assert_true(oc_kv_choice_exhausted(&circle));

    for (unsigned i = 0; i < 1000 + OC_KV_CHOICE_POLLS; i++) {
        assert_true(refer(&stuck, 2, 2, i < 1000 ? i : 1000));
    }
    assert_false(refer(&stuck, 2, 2, 1000));
    assert_int_equal(stuck.mode, OC_KV_CHOICE_INSISTS);
    oc_kv_choice_ended(&stuck, OC_KV_ATTEMPT_OK);
    assert_int_equal(stuck.mode, OC_KV_CHOICE_OWNERS);
}

static void test_a_source_refers_to_its_readers_in_turn(void **state) {
    const struct oc_kv_uuid readers[] = {uuid_of(1), uuid_of(2)}, late = uuid_of(3);
    struct oc_spread_table s;

    (void)state;
    assert_int_equal(oc_spread_init(&s, 2), 0);
    for (size_t i = 0; i < 4; i++) {
        assert_true(oc_spread_allows(&s, 7, &readers[i / 2], 0));
        oc_spread_granted(&s, 7, &readers[i / 2], 0);
    }
    assert_false(oc_spread_allows(&s, 7, &late, OC_SPREAD_MEMORY_NS - 1));
    for (size_t i = 0; i < 4; i++) {
        const struct oc_kv_uuid peer = oc_spread_refer(&s, 7);

        assert_true(oc_kv_uuid_equal(&peer, &readers[i % 2]));
    }
    assert_true(oc_spread_allows(&s, 7 + OC_SPREAD_BLOCKS, &late, 0));
    assert_true(oc_spread_allows(&s, 7, &late, OC_SPREAD_MEMORY_NS));
    oc_spread_done(&s);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_suspect_is_asked_only_after_the_others),
        cmocka_unit_test(test_referrals_that_lead_nowhere_end_at_the_owners),
        cmocka_unit_test(test_a_source_refers_to_its_readers_in_turn),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
