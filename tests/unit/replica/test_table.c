/* Majorities and the encoding of member tables. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/err.h"
#include "core/replica/members/table.h"

#define MEMBERS_MAX 6u

/* Members a, b and so on. `up` and `voters` have a bit for each. */
static struct oc_table *make(uint32_t count, uint32_t up, uint32_t voters) {
    struct oc_table *t = oc_table_new();

    assert_non_null(t);
    t->head = (struct oc_table_head){.cluster = 1, .epoch = 5, .factor = 2};
    for (uint32_t i = 0; i < count; i++) {
        struct oc_span id = oc_span(&"abcdef"[i], 1);
        struct oc_row row = {.id = id,
                             .addr = id,
                             .tokens = oc_span(&i, sizeof i),
                             .directory_id = 1,
                             .role = OC_ROLE_FULL,
                             .wanted_factor = 2,
                             .voter = voters >> i & 1,
                             .up = up >> i & 1,
                             .seated = i == 0 ? 5 : 1};

        assert_non_null(oc_table_set(t, &row));
    }
    return t;
}

static bool is_among(const void *arg, const struct oc_member *voter) {
    return (*(const uint32_t *)arg >> (voter->row.id.p[0] - 'a') & 1) != 0;
}

static bool is_majority(const struct oc_table *t, uint32_t members) {
    return oc_table_has_majority(t, is_among, &members);
}

static void the_first_voter_that_is_up_breaks_a_tie(void **state) {
    static const struct {
        uint32_t count, up, voters, members;
        bool majority;
    } cases[] = {
        {3, 7, 7, 6, true},   {3, 7, 7, 1, false},   {2, 3, 3, 1, true},   {2, 3, 3, 2, false},
        {2, 2, 3, 2, true},   {2, 2, 3, 1, false},   {3, 7, 6, 2, true},   {3, 7, 6, 5, false},
        {4, 15, 15, 9, true}, {4, 15, 15, 6, false}, {4, 14, 15, 6, true}, {5, 1, 1, 30, false},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_table *t = make(cases[i].count, cases[i].up, cases[i].voters);

        assert_int_equal(is_majority(t, cases[i].members), cases[i].majority);
        oc_table_free(t);
    }
}

static void exactly_one_side_of_every_partition_is_a_majority(void **state) {
    const uint32_t all = (1u << MEMBERS_MAX) - 1;

    (void)state;
    for (uint32_t up = 1; up <= all; up++) {
        for (uint32_t voters = 1; voters <= all; voters++) {
            struct oc_table *t = make(MEMBERS_MAX, up, voters);

            for (uint32_t side = 0; side <= all && oc_table_has_majority_up(t); side++) {
                assert_true(is_majority(t, side) != is_majority(t, all & ~side));
            }
            oc_table_free(t);
        }
    }
}

static int copy_by_bytes(const struct oc_table *t, uint64_t base_epoch, const struct oc_table *base,
                         struct oc_table **ret) {
    struct oc_buf bytes;

    oc_buf_init(&bytes, SIZE_MAX);
    assert_int_equal(oc_table_put(&bytes, t, base_epoch), 0);
    int rc = oc_table_get(oc_buf_span(&bytes), base, ret);

    oc_buf_done(&bytes);
    return rc;
}

static void tokens_are_left_out_only_for_a_reader_that_has_them(void **state) {
    struct oc_table *t = make(3, 7, 7);
    struct oc_table *none = oc_table_new();
    struct oc_table *whole = NULL;
    struct oc_table *short_one = NULL;

    (void)state;
    oc_table_seal(t);
    assert_int_equal(copy_by_bytes(t, 4, none, &whole), OC_E_NOT_FOUND);
    assert_int_equal(copy_by_bytes(t, 0, none, &whole), 0);
    assert_int_equal(copy_by_bytes(t, 4, whole, &short_one), 0);
    assert_int_equal(short_one->count, 3);
    for (uint32_t i = 0; i < t->count; i++) {
        assert_true(oc_span_equal(short_one->members[i].row.tokens, t->members[i].row.tokens));
    }
    oc_table_free(short_one);
    oc_table_free(whole);
    oc_table_free(none);
    oc_table_free(t);
}

static void a_table_in_which_a_minority_is_up_is_invalid(void **state) {
    struct oc_table *t = make(3, 1, 7);
    struct oc_table *copy = NULL;

    (void)state;
    t->head.view = 1;
    assert_int_equal(copy_by_bytes(t, 0, t, &copy), OC_E_INVALID);
    oc_table_free(t);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_first_voter_that_is_up_breaks_a_tie),
        cmocka_unit_test(exactly_one_side_of_every_partition_is_a_majority),
        cmocka_unit_test(tokens_are_left_out_only_for_a_reader_that_has_them),
        cmocka_unit_test(a_table_in_which_a_minority_is_up_is_invalid),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
