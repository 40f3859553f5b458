/* Layouts of five members, a to e, with the tokens 100, 200, 300, 400 and 500. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

#include "core/replica/layout.h"

/* `states` has a letter for each member: Ready, Down, Catching up, Filling, Stopping, Joining,
 * Leaving (draining), down and no Voter, or X for joining and down. `zones` has a letter for each,
 * or is empty. */
static struct oc_layout *make(uint32_t factor, const char *states, const char *zones) {
    struct oc_layout *l = oc_layout_new(5);

    assert_non_null(l);
    for (; states[l->count] != '\0'; l->count++) {
        uint32_t token = 100 * (l->count + 1);
        char state = states[l->count];
        struct oc_span id = oc_span(&"abcde"[l->count], 1);
        struct oc_span zone = zones[0] != '\0' ? oc_span(&zones[l->count], 1) : OC_SPAN_EMPTY;

        l->members[l->count] = (struct oc_layout_member){
            .seat = oc_seat_new(id, id, zone, oc_span(&token, sizeof token)),
            .role = state == 'J' || state == 'X' ? OC_ROLE_JOINING
                    : state == 'L'               ? OC_ROLE_DRAINING
                                                 : OC_ROLE_FULL,
            .presence = state == 'C'                   ? OC_PRESENCE_CATCHING_UP
                        : state == 'F' || state == 'J' ? OC_PRESENCE_FILLING
                        : state == 'S'                 ? OC_PRESENCE_STOPPING
                                                       : OC_PRESENCE_READY,
            .up = state != 'D' && state != 'V' && state != 'X',
            .voter = state != 'V',
        };
    }
    l->self = 0;
    l->factor = l->next_factor = factor;
    assert_int_equal(oc_layout_finish(l, NULL), 0);
    return l;
}

static void assert_parties(const struct oc_plan *p, uint32_t bits, const char *expected) {
    char names[OC_PARTIES_MAX + 1] = {0};
    size_t len = 0;

    for (uint32_t i = 0; i < p->count; i++) {
        if ((bits & 1u << i) != 0) {
            names[len++] = (char)('a' + p->parties[i]);
        }
    }
    assert_string_equal(names, expected);
}

static void parties_and_primary(void **state) {
    static const struct {
        uint32_t factor, hash;
        const char *states, *zones, *parties, *owners, *future;
        char primary;
    } cases[] = {
        /* The first token above the hash, wrapping. */
        {1, 99, "RRRRR", "", "a", "a", "a", 'a'},
        {1, 100, "RRRRR", "", "b", "b", "b", 'b'},
        {3, 450, "RRRRR", "", "eab", "eab", "eab", 'e'},
        {2, UINT32_MAX, "RRRRR", "", "ab", "ab", "ab", 'a'},
        {5, 150, "RRR", "", "bca", "bca", "bca", 'b'},
        /* One of each zone before a second of any. */
        {2, 0, "RRRRR", "xxxyy", "ad", "ad", "ad", 'a'},
        {3, 0, "RRRRR", "xxyyz", "ace", "ace", "ace", 'a'},
        {3, 0, "RRRRR", "xxxxy", "aeb", "aeb", "aeb", 'a'},
        {5, 0, "RRRRR", "xxxyy", "adbec", "adbec", "adbec", 'a'},
        /* Owners that are down or incomplete stay owners. */
        {3, 0, "DRRRR", "", "abc", "abc", "abc", 'b'},
        {2, 0, "FRRRR", "", "ab", "ab", "ab", 'b'},
        /* Until one is complete, the next member that is stays a party: the standby. */
        {2, 0, "FCRRR", "", "abc", "ab", "ab", 'b'},
        {2, 0, "CDRRR", "", "abc", "ab", "ab", 'a'},
        {2, 0, "CDDRR", "", "abd", "ab", "ab", 'a'},
        {2, 0, "DDFRR", "", "abcd", "ab", "ab", 'c'},
        {2, 0, "JDDRR", "", "bcad", "bc", "ba", 'a'},
        {2, 0, "FFFFF", "", "ab", "ab", "ab", 'a'},
        /* Stand-ins, and the members before them. */
        {1, 0, "DRRRR", "", "ab", "a", "a", 'b'},
        {1, 0, "DDCRR", "", "abcd", "a", "a", 'd'},
        {1, 0, "CRRRR", "", "ab", "a", "a", 'b'},
        {2, 0, "DDRRR", "", "abc", "ab", "ab", 'c'},
        {1, 0, "SRRRR", "", "ab", "a", "a", 'a'},
        {1, 0, "DJRRR", "", "abc", "a", "a", 'c'},
        {1, 0, "JDRRR", "", "bac", "b", "a", 'c'},
        {2, 0, "SRRRR", "", "ab", "ab", "ab", 'a'},
        /* Joins and drains. */
        {2, 0, "JRRRR", "", "bca", "bc", "ba", 'b'},
        {2, 0, "LRRRR", "", "abc", "ab", "bc", 'a'},
        {1, 0, "LJRRR", "", "ab", "a", "b", 'a'},
        {2, 0, "JJJ", "", "ab", "ab", "ab", 'a'},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_layout *l = make(cases[i].factor, cases[i].states, cases[i].zones);
        struct oc_plan p;

        oc_layout_plan(l, cases[i].hash, &p);
        assert_parties(&p, UINT32_MAX, cases[i].parties);
        assert_parties(&p, p.owners, cases[i].owners);
        assert_parties(&p, p.future, cases[i].future);
        assert_int_equal('a' + p.primary, cases[i].primary);
        oc_ref_put(&l->ref);
    }
}

static void hold_from_9(void *arg, const struct oc_plan *plan, struct oc_held_range *range) {
    (void)arg;
    range->since = oc_plan_bit(plan, 0) == 0     ? OC_NOT_HELD
                   : range->since == OC_NOT_HELD ? 9
                                                 : range->since;
}

/* At factor 2, a owns the hashes below 100 and those from 400 on. */
static void held_ranges(void **state) {
    static const struct oc_held_range before[] = {
        {0, 0, 3}, {50, 0, 4}, {250, 0, OC_NOT_HELD}, {450, 0, 3}};
    static const struct oc_held_range after[] = {
        {0, 0, 3}, {50, 0, 4}, {100, 0, OC_NOT_HELD}, {400, 0, 9}, {450, 0, 3}};
    struct oc_layout *l = make(2, "RRRRR", "");
    struct oc_buf out;

    (void)state;
    oc_buf_init(&out, SIZE_MAX);
    assert_int_equal(oc_layout_hold(l, before, OC_ARRAY_LEN(before), hold_from_9, NULL, &out), 0);
    assert_int_equal(out.len, sizeof after);
    assert_memory_equal(out.data, after, sizeof after);
    assert_int_equal(oc_held_since(after, 5, 49), 3);
    assert_int_equal(oc_held_since(after, 5, 50), 4);
    assert_int_equal(oc_held_since(after, 5, 399), OC_NOT_HELD);
    assert_int_equal(oc_held_since(after, 5, 400), 9);
    assert_int_equal(oc_held_since(after, 5, UINT32_MAX), 3);
    oc_buf_done(&out);
    oc_ref_put(&l->ref);
}

/* The removed member was in zone x and came before a, so b has the values and a does not. */
static void an_old_owner_serves_after_a_removal(void **state) {
    struct oc_layout *l = make(2, "FFFF", "xyxy");
    struct oc_plan plan;

    (void)state;
    l->members[0].replaces = l->members[2].replaces = true;
    oc_layout_plan(l, 50, &plan);
    assert_parties(&plan, plan.owners, "ab");
    assert_int_equal(plan.primary, 1);
    oc_ref_put(&l->ref);
}

/* Member a has returned, and is the first owner. `others` has a letter for each member: Witness,
 * in Doubt, or neither. */
static void doubt_ends_with_a_witness_that_every_write_reached(void **state) {
    static const struct {
        const char *others;
        uint32_t factor;
        bool doubt;
    } cases[] = {
        {"-WDDD", 1, false}, {"-DWWW", 1, true}, {"--DWW", 1, true},  {"----D", 1, true},
        {"-WDDD", 2, false}, {"-DWWW", 2, true}, {"--WDD", 2, false}, {"--DWW", 2, true},
        {"-WDDD", 3, false}, {"--DWW", 3, true}, {"---DW", 3, true},  {"-WWDD", 5, false},
        {"-W-DD", 5, false}, {"---DD", 5, true},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_layout *l = make(cases[i].factor, "RRRRR", "");
        struct oc_plan plan;

        l->steady = false;
        l->doubts = true;
        for (uint32_t m = 0; m < l->count; m++) {
            l->members[m].witness = cases[i].others[m] == 'W';
            l->members[m].up = cases[i].others[m] != 'D';
            l->members[m].doubt_seq = l->members[m].up ? 0 : 7;
        }
        oc_layout_plan(l, 50, &plan);
        assert_int_equal(plan.doubt_seq, cases[i].doubt ? 7 : 0);
        oc_ref_put(&l->ref);
    }
}

/* Member a has stood in for b earlier. Now b is stopping, and c is its successor. */
static void a_leftover_follows_its_hint_only_to_the_owner(void **state) {
    struct oc_layout *l = make(1, "RSRRR", "");

    (void)state;
    l->held = calloc(1, sizeof *l->held);
    assert_non_null(l->held);
    l->held[0].since = OC_NOT_HELD;
    l->held_count = 1;
    l->absent_seq = 6;
    oc_layout_index_held(l);
    assert_true(oc_layout_may_deliver(l, 150, 7, 1));
    assert_false(oc_layout_may_deliver(l, 150, 6, 1));
    assert_false(oc_layout_may_deliver(l, 150, 7, 2));
    oc_ref_put(&l->ref);
}

static void a_zone_with_half_of_the_votes_is_a_risk(void **state) {
    static const struct {
        const char *states, *zones;
        bool risk;
    } cases[] = {
        {"RRR", "", false},      {"RRR", "xxx", false},    {"RRR", "xxy", true},
        {"RRR", "xyz", false},   {"RRRR", "xxyz", true},   {"RRRRR", "xxyyz", false},
        {"RVRR", "xxyz", false}, {"RRRVV", "xxyyz", true},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_layout *l = make(2, cases[i].states, cases[i].zones);

        assert_int_equal(oc_layout_depends_on_a_zone(l), cases[i].risk);
        oc_ref_put(&l->ref);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(parties_and_primary),
        cmocka_unit_test(doubt_ends_with_a_witness_that_every_write_reached),
        cmocka_unit_test(a_leftover_follows_its_hint_only_to_the_owner),
        cmocka_unit_test(held_ranges),
        cmocka_unit_test(a_zone_with_half_of_the_votes_is_a_risk),
        cmocka_unit_test(an_old_owner_serves_after_a_removal),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
