/* The verdicts, clause by clause of policy.h, and the ghost table. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/err.h"
#include "base/hash.h"
#include "base/rng.h"
#include "core/evict/policy.h"

static uint64_t hash_of(uint64_t n) {
    return oc_hash_key(oc_span(&n, sizeof n));
}

static void names_parse_back(void **state) {
    enum oc_evict_policy p = OC_EVICT_FIFO;

    (void)state;
    for (int i = 0; i < OC_EVICT_POLICIES; i++) {
        const char *name = oc_evict_policy_name((enum oc_evict_policy)i);

        assert_int_equal(oc_evict_policy_parse(oc_span_str(name), &p), 0);
        assert_int_equal((int)p, i);
    }
    assert_string_equal(oc_evict_policy_name(OC_EVICT_S3FIFO), "s3fifo");
    p = OC_EVICT_LRU;
    assert_int_equal(oc_evict_policy_parse(oc_span_str("s3fif"), &p), OC_E_INVALID);
    assert_int_equal(oc_evict_policy_parse(oc_span_str("LRU"), &p), OC_E_INVALID);
    assert_int_equal(oc_evict_policy_parse(OC_SPAN_EMPTY, &p), OC_E_INVALID);
    assert_int_equal(p, OC_EVICT_LRU);
}

static void hits_saturate_and_leave_other_bits(void **state) {
    uint8_t r = 0xf0 | OC_RECENCY_KEPT;

    (void)state;
    for (unsigned reads = 1; reads <= 5; reads++) {
        assert_int_equal(oc_evict_hit_counts(r), reads <= 3);
        r = oc_evict_hit(r);
        assert_int_equal(r & OC_RECENCY_READS, reads < 3 ? reads : 3);
        assert_int_equal(r & ~OC_RECENCY_READS, 0xf0 | OC_RECENCY_KEPT);
    }
    assert_int_equal(oc_evict_overwrite(r), r);
}

struct verdict_case {
    enum oc_evict_policy policy;
    enum oc_evict_queue queue;
    unsigned reads;
    bool kept; /* the mark before */
    bool keep; /* the verdict */
    unsigned reads_after;
};

static void verdicts_follow_the_policy(void **state) {
    static const struct verdict_case cases[] = {
        {OC_EVICT_FIFO, OC_EVICT_YOUNG, 3, true, false, 0},
        {OC_EVICT_FIFO, OC_EVICT_KEPT, 3, true, false, 0},
        {OC_EVICT_LRU, OC_EVICT_YOUNG, 0, false, false, 0},
        {OC_EVICT_LRU, OC_EVICT_YOUNG, 1, false, true, 0},
        {OC_EVICT_LRU, OC_EVICT_KEPT, 0, true, false, 0},
        {OC_EVICT_LRU, OC_EVICT_KEPT, 3, true, true, 2},
        {OC_EVICT_S3FIFO, OC_EVICT_YOUNG, 0, false, false, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_YOUNG, 1, false, false, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_YOUNG, 2, false, true, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_YOUNG, 3, false, true, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_YOUNG, 0, true, true, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_KEPT, 0, true, false, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_KEPT, 1, true, true, 0},
        {OC_EVICT_S3FIFO, OC_EVICT_KEPT, 3, true, true, 2},
    };

    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        const struct verdict_case *c = &cases[i];
        uint8_t before = (uint8_t)(0x90 | c->reads | (c->kept ? OC_RECENCY_KEPT : 0));
        struct oc_evict_verdict v = oc_evict_judge(c->policy, c->queue, before);

        assert_int_equal(v.keep, c->keep);
        if (c->keep) {
            assert_int_equal(v.recency, 0x90 | OC_RECENCY_KEPT | c->reads_after);
        }
    }
}

/* Written, evicted from the young queue, written again soon: kept at once. */
static void what_comes_back_soon_is_kept(void **state) {
    struct oc_ghost g;
    uint64_t h = hash_of(7);

    (void)state;
    assert_int_equal(oc_ghost_init(&g, 1024), 0);
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, &g, h), 0);
    oc_evict_dropped(OC_EVICT_S3FIFO, OC_EVICT_KEPT, &g, h);
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, &g, h), 0);
    oc_evict_dropped(OC_EVICT_LRU, OC_EVICT_YOUNG, &g, h);
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, &g, h), 0);
    oc_evict_dropped(OC_EVICT_S3FIFO, OC_EVICT_YOUNG, &g, h);
    assert_int_equal(oc_evict_insert(OC_EVICT_LRU, &g, h), 0);
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, &g, h), OC_RECENCY_KEPT);
    /* Once only: the table forgot it. */
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, &g, h), 0);
    assert_int_equal(oc_evict_insert(OC_EVICT_S3FIFO, NULL, h), 0);
    oc_evict_dropped(OC_EVICT_S3FIFO, OC_EVICT_YOUNG, NULL, h);
    oc_ghost_done(&g);
}

static void a_tenth_is_young(void **state) {
    (void)state;
    assert_int_equal(oc_evict_s3fifo_queue(101, 800, 1000), OC_EVICT_YOUNG);
    assert_int_equal(oc_evict_s3fifo_queue(100, 800, 1000), OC_EVICT_KEPT);
    assert_int_equal(oc_evict_s3fifo_queue(0, 1000, 1000), OC_EVICT_KEPT);
    assert_int_equal(oc_evict_s3fifo_queue(5, 0, 1000), OC_EVICT_YOUNG);
    assert_int_equal(oc_evict_s3fifo_queue(UINT64_MAX, UINT64_MAX, UINT64_MAX), OC_EVICT_YOUNG);
}

/* ---- ghost ---- */

static void one_set_is_first_in_first_out(void **state) {
    struct oc_ghost g;

    (void)state;
    assert_int_equal(oc_ghost_init(&g, 1), 0);
    assert_int_equal(oc_ghost_bytes(&g), 64);
    for (uint64_t i = 1; i <= OC_GHOST_WAYS; i++) {
        oc_ghost_note(&g, i);
    }
    oc_ghost_note(&g, 1); /* noted again: now the newest */
    for (uint64_t i = 1; i <= OC_GHOST_WAYS; i++) {
        assert_true(oc_ghost_has(&g, i));
    }
    oc_ghost_note(&g, 100);
    assert_false(oc_ghost_has(&g, 2));
    assert_true(oc_ghost_has(&g, 1));
    assert_true(oc_ghost_take(&g, 100));
    assert_false(oc_ghost_take(&g, 100));
    oc_ghost_note(&g, 200); /* takes the place that came free: nobody goes */
    for (uint64_t i = 3; i <= OC_GHOST_WAYS; i++) {
        assert_true(oc_ghost_has(&g, i));
    }
    oc_ghost_done(&g);
    oc_ghost_done(&g);
}

static void a_zero_fragment_is_a_key_like_others(void **state) {
    struct oc_ghost g;

    (void)state;
    assert_int_equal(oc_ghost_init(&g, 100), 0);
    assert_false(oc_ghost_has(&g, 0));
    assert_false(oc_ghost_take(&g, UINT64_C(5) << 32));
    oc_ghost_note(&g, 0);
    assert_true(oc_ghost_take(&g, 0));
    assert_false(oc_ghost_has(&g, 0));
    oc_ghost_done(&g);
}

/* A set gets a note with probability 1/64, so the age at which a key goes is a sum of 16 waiting
 * times: mean n, deviation n/4. Half of n is four deviations of the count away (8 expected, 16
 * needed: 0.4 % are gone), twice n as well (32 expected: 0.1 % are left). */
static void remembers_about_as_many_as_it_has_room_for(void **state) {
    enum { N = 1024, KEYS = 40 * N };
    struct oc_ghost g;
    unsigned recent = 0, old = 0;

    (void)state;
    assert_int_equal(oc_ghost_init(&g, N), 0);
    assert_int_equal(oc_ghost_bytes(&g), 4 * N);
    for (uint64_t i = 0; i < KEYS; i++) {
        oc_ghost_note(&g, hash_of(i));
        if (i >= 2 * N) {
            recent += oc_ghost_has(&g, hash_of(i - N / 2)) ? 1 : 0;
            old += oc_ghost_has(&g, hash_of(i - 2 * N)) ? 1 : 0;
        }
    }
    unsigned asked = KEYS - 2 * N;
    assert_true(recent > asked - asked / 50);
    assert_true(old < asked / 50);
    /* Never noted: 16 of 2^32 to be taken for another. */
    for (uint64_t i = 0; i < 100000; i++) {
        assert_false(oc_ghost_has(&g, hash_of(i + (UINT64_C(1) << 40))));
    }
    oc_ghost_done(&g);
}

static void too_large_is_refused(void **state) {
    struct oc_ghost g;

    (void)state;
    assert_int_equal(oc_ghost_init(&g, SIZE_MAX), OC_E_EXHAUSTED);
    oc_ghost_done(&g);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(names_parse_back),
        cmocka_unit_test(hits_saturate_and_leave_other_bits),
        cmocka_unit_test(verdicts_follow_the_policy),
        cmocka_unit_test(what_comes_back_soon_is_kept),
        cmocka_unit_test(a_tenth_is_young),
        cmocka_unit_test(one_set_is_first_in_first_out),
        cmocka_unit_test(a_zero_fragment_is_a_key_like_others),
        cmocka_unit_test(remembers_about_as_many_as_it_has_room_for),
        cmocka_unit_test(too_large_is_refused),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
