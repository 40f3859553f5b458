/* Ages the hash tables. Some faults need a narrow band of fill levels, so the driver steps through
 * the counts of entries, and replaces them many times at each. A search that never ends fails by
 * the test's timeout. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/index/guard.h"
#include "tables.h"

#define TURNOVERS        20u
#define REPLACEMENTS_MIN 10000u /* small tables turn over far more often */

enum victim { OLDEST, RANDOM };

/* Every count up to 100, and then steps of 2 % up to 300, and of 10 % beyond. */
static size_t next_count(size_t count) {
    if (count < 100) {
        return count + 1;
    }
    return count + count / (count < 300 ? 50 : 10);
}

static void age(const struct aging_table *t, size_t count, enum victim victim) {
    static uint64_t keys[AGING_ENTRIES_MAX];
    size_t replacements = REPLACEMENTS_MIN + TURNOVERS * count, found = 0;
    struct oc_rng rng;

    oc_rng_init(&rng, count);
    t->open(count);
    for (size_t i = 0; i < count; i++) {
        keys[i] = oc_rng_next(&rng);
        t->add(keys[i], i);
    }
    for (size_t i = 0; i < replacements; i++) {
        size_t place = victim == OLDEST ? i % count : oc_rng_below(&rng, count);
        uint64_t old = keys[place];

        if (t->has(old)) {
            found++;
        }
        t->remove(old, place);
        keys[place] = oc_rng_next(&rng);
        t->add(keys[place], place);
        if (t->has(old) || !t->has(keys[place])) {
            fail_msg("%s with %zu entries: wrong after replacement %zu", t->name, count, i);
        }
    }
    /* A ring of twice the size still has a random victim with a probability of 1 - 1/e^2. */
    if (found < (t->forgets ? replacements * 8 / 10 : replacements)) {
        fail_msg("%s with %zu entries: found %zu of %zu", t->name, count, found, replacements);
    }
    for (size_t i = 0; i < count; i++) {
        t->remove(keys[i], i);
    }
    t->close();
}

static void test_tables_answer_right_at_every_size_and_age(void **state) {
    (void)state;
    for (size_t i = 0; i < aging_table_count; i++) {
        for (size_t count = 1; count <= AGING_ENTRIES_MAX; count = next_count(count)) {
            age(&aging_tables[i], count, OLDEST);
            age(&aging_tables[i], count, RANDOM);
        }
    }
}

/* Its entries leave by time alone, and its answer may be too great but never too small. */
static void test_the_guard_keeps_recent_stamps_and_empties(void **state) {
    static uint64_t keys[AGING_ENTRIES_MAX];
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (size_t count = 1; count <= AGING_ENTRIES_MAX; count = next_count(count)) {
        struct oc_guard *guard = oc_guard_new(8192);
        uint32_t now_s = 0;

        for (uint64_t stamp = 1; stamp <= TURNOVERS * count; stamp++) {
            uint64_t *key = &keys[stamp % count];

            now_s = (uint32_t)(stamp * OC_GUARD_S / count);
            if (stamp > count) {
                assert_true(oc_guard_stamp(guard, *key, 0, now_s) >= stamp - count);
            }
            *key = oc_rng_next(&rng);
            oc_guard_note(guard, *key, stamp, stamp, now_s);
        }
        for (size_t i = 0; i < count; i++) {
            assert_int_equal(oc_guard_stamp(guard, keys[i], 0, now_s + OC_GUARD_S + 1), 0);
        }
        oc_guard_free(guard);
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_tables_answer_right_at_every_size_and_age),
        cmocka_unit_test(test_the_guard_keeps_recent_stamps_and_empties),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
