/* The membership's transitions, against the tables of docs/design/replication.md. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/replica/members/rules.h"

static void test_presence(void **state) {
    /* Ready, Catching up, Filling, Handing over, Stopped; lower case while a fill is due. Each row
     * is a state, and then what each event of enum oc_presence_event makes of it. */
    static const char names[] = "RCFHSrcfhs";
    static const char *const rows[] = {"R CfRHSR", "C CfRCSC", "f ffRfsf",
                                       "H CfHHSH", "S SsSSSC", "s sssssf"};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(rows); i++) {
        for (enum oc_presence_event event = 0; event <= OC_SELF_RESUME; event++) {
            ptrdiff_t from = strchr(names, rows[i][0]) - names;
            bool incomplete = from >= 5;
            unsigned to = oc_next_presence((enum oc_presence_state)(from % 5), event, &incomplete);

            assert_int_equal(names[to + 5u * incomplete], rows[i][2 + event]);
        }
    }
}

static void test_removal(void **state) {
    static const struct {
        struct oc_removal_facts facts;
        enum oc_removal expected;
    } rows[] = {
        {{OC_SENDER_IN_TOUCH, .drained = true}, OC_REMOVAL_DRAIN_DONE},
        {{OC_SENDER_IN_TOUCH, .awaits_their_size = true}, OC_REMOVAL_UNDECIDED},
        {{OC_SENDER_IN_TOUCH, .knows_own_side = true, {3, 1}, {1, 2}}, OC_REMOVAL_WE_WERE_AWAY},
        {{OC_SENDER_IN_TOUCH, .own = {2, 1}, {1, 2}, true}, OC_REMOVAL_UNDECIDED},
        {{OC_SENDER_IN_TOUCH, .own = {2, 1}, {3, 2}, true}, OC_REMOVAL_WE_WERE_AWAY},
        {{OC_SENDER_SUCCESSOR, .own = {3, 1}, {1, 2}}, OC_REMOVAL_WE_WERE_AWAY},
        {{OC_SENDER_SUCCESSOR, .knows_own_side = true, {3, 1}, {1, 2}}, OC_REMOVAL_SPLIT_WON},
        {{OC_SENDER_APART, .own = {1, 1}, {2, 2}}, OC_REMOVAL_UNDECIDED},
        {{OC_SENDER_APART, .knows_own_side = true, {1, 1}, {2, 2}}, OC_REMOVAL_SPLIT_LOST},
        {{OC_SENDER_REMOVED, .knows_own_side = true, {2, 1}, {2, 2}}, OC_REMOVAL_SPLIT_WON},
        {{OC_SENDER_REMOVED, .knows_own_side = true, {2, 2}, {2, 1}}, OC_REMOVAL_SPLIT_LOST},
        {{OC_SENDER_REMOVED, .knows_own_side = true, {2, 1}, {2, 2}, .had_yielded = true},
         OC_REMOVAL_WE_WERE_AWAY},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(rows); i++) {
        assert_int_equal(oc_classify_removal(&rows[i].facts), rows[i].expected);
    }
}

static void a_member_that_catches_up_serves_above_factor_1(void **state) {
    (void)state;
    assert_false(oc_may_have_served(1, 1, OC_PRESENCE_CATCHING_UP));
    assert_true(oc_may_have_served(2, 1, OC_PRESENCE_CATCHING_UP));
    assert_true(oc_may_have_served(1, 2, OC_PRESENCE_CATCHING_UP));
    assert_true(oc_may_have_served(1, 1, OC_PRESENCE_READY));
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_member_that_catches_up_serves_above_factor_1),
        cmocka_unit_test(test_presence), cmocka_unit_test(test_removal)};

    return cmocka_run_group_tests(tests, NULL, NULL);
}
