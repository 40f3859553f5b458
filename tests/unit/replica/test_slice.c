/* What a slice sends to members of other versions. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/replica/purge.h"
#include "core/replica/slice.h"

enum { SELF, CURRENT, EARLIER, MEMBERS };

static void an_inverse_purge_invalidates_an_earlier_node(void **state) {
    static const struct {
        uint32_t member;
        const char *prefix;
        enum oc_item_op op, sent;
    } cases[] = {
        {EARLIER, OC_PURGE_ALL_BUT "x", OC_ITEM_PURGE, OC_ITEM_DIRTY},
        {EARLIER, OC_PURGE_ALL_BUT "x", OC_ITEM_HINT_PURGE, OC_ITEM_HINT_DIRTY},
        {EARLIER, "x", OC_ITEM_PURGE, OC_ITEM_PURGE},
        {CURRENT, OC_PURGE_ALL_BUT "x", OC_ITEM_PURGE, OC_ITEM_PURGE},
        {SELF, OC_PURGE_ALL_BUT "x", OC_ITEM_PURGE, OC_ITEM_PURGE},
    };
    struct oc_job_slice slice = {.layout = oc_layout_new(MEMBERS)};

    (void)state;
    assert_non_null(slice.layout);
    slice.layout->self = SELF;
    slice.layout->members[CURRENT].lends = true;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_task task = {
            .ask.item = {.op = cases[i].op, .key = oc_span_str(cases[i].prefix)},
            .slice = &slice,
            .member = cases[i].member,
        };

        oc_task_adapt_purge(&task);
        assert_int_equal(task.ask.item.op, cases[i].sent);
    }
    oc_ref_put(&slice.layout->ref);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_inverse_purge_invalidates_an_earlier_node),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
