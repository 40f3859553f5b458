/* The tier by itself: against a model that knows what was put last, its bounds on memory, what it
 * keeps, and readers that hold on to what is evicted. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>
#include <pthread.h>

#include "../value.h"
#include "base/err.h"
#include "base/hash.h"
#include "base/rng.h"
#include "store/tier/tier.h"

#define MIB ((uint64_t)1 << 20)

struct key {
    char text[40];
    struct oc_span span;
    uint64_t hash;
};

static struct key key_of(unsigned n) {
    struct key k;

    (void)snprintf(k.text, sizeof k.text, "key/%08u", n);
    k.span = oc_span(NULL, strlen(k.text));
    k.hash = oc_hash_key(oc_span_str(k.text));
    return k;
}
static struct oc_span span_of(const struct key *k) {
    return oc_span(k->text, k->span.len);
}

static uint8_t *value_new(uint64_t version, size_t len) {
    uint8_t *bytes = malloc(len + 1);

    assert_non_null(bytes);
    value_fill(version, bytes, len);
    return bytes;
}
static void expect_bytes(uint64_t version, struct oc_span s) {
    uint8_t *want = value_new(version, s.len);

    assert_true(oc_span_equal(s, oc_span(want, s.len)));
    free(want);
}
static void expect_body(uint64_t version, const struct oc_tier_body *b, uint64_t len) {
    uint8_t *want = value_new(version, len);
    uint64_t at = 0;

    assert_int_equal(b->len, len);
    while (at < len) {
        struct oc_span piece = oc_tier_body_piece(b, at);

        assert_in_range(piece.len, 1, len - at);
        assert_true(oc_span_equal(piece, oc_span(want + at, piece.len)));
        at += piece.len;
    }
    assert_int_equal(oc_tier_body_piece(b, len).len, 0);
    free(want);
}

static void put_small(struct oc_tier_part *p, unsigned n, uint64_t version, size_t len) {
    struct key k = key_of(n);
    static uint8_t bytes[OC_TIER_COPY_MAX];

    value_fill(version, bytes, len);
    oc_tier_put(p, k.hash, span_of(&k), version, ~version, 7, 0, 0, oc_span(bytes, len));
}

static bool put_large(struct oc_tier_part *p, unsigned n, uint64_t version, size_t len) {
    struct key k = key_of(n);
    struct oc_tier_body *b = oc_tier_reserve(p, len);
    uint8_t *bytes = malloc(len);

    assert_non_null(bytes);
    if (b != NULL) {
        /* In pieces that do not agree with the extents. */
        value_fill(version, bytes, len);
        for (size_t at = 0; at < len; at += 5000) {
            oc_tier_body_write(b, at, oc_span(bytes + at, len - at < 5000 ? len - at : 5000));
        }
        oc_tier_put_body(p, k.hash, span_of(&k), version, ~version, 7, 0, 0, b);
    }
    free(bytes);
    return b != NULL;
}

static bool find(struct oc_tier_part *p, unsigned n, struct oc_tier_hit *hit) {
    struct key k = key_of(n);

    return oc_tier_find(p, k.hash, span_of(&k), hit);
}

static bool has(struct oc_tier_part *p, unsigned n) {
    struct key k = key_of(n);
    struct oc_tier_hit hit;

    return oc_tier_peek(p, k.hash, span_of(&k), &hit);
}

static uint64_t used(struct oc_tier *t) {
    struct oc_tier_stats st;

    oc_tier_stats(t, &st);
    assert_true(st.used_bytes <= st.mapped_bytes);
    return st.used_bytes;
}

/* ---- against a model ---- */

#define KEYS 3000u

struct model {
    uint64_t version[KEYS]; /* 0: not there */
    uint64_t len[KEYS];
};

static size_t random_len(struct oc_rng *rng) {
    uint64_t kind = oc_rng_below(rng, 100);

    if (kind < 80) {
        return (size_t)oc_rng_below(rng, 300);
    }
    if (kind < 95) {
        return (size_t)oc_rng_below(rng, OC_TIER_COPY_MAX + 1);
    }
    return OC_TIER_COPY_MAX + 1 + (size_t)oc_rng_below(rng, 200000);
}

static void check_one(struct oc_tier_part *p, const struct model *m, unsigned n, unsigned *hits) {
    struct oc_tier_hit hit;

    if (!find(p, n, &hit)) {
        return;
    }
    (*hits)++;
    assert_int_equal(hit.version, m->version[n]);
    assert_int_equal(hit.len, m->len[n]);
    assert_int_equal(hit.expires_at_s, 7);
    if (hit.body != NULL) {
        expect_body(hit.version, hit.body, hit.len);
    } else {
        assert_int_equal(hit.value.len, hit.len);
        expect_bytes(hit.version, hit.value);
    }
}

static void what_it_finds_is_what_was_put_last(void **state) {
    static struct model m;
    struct oc_rng rng;
    struct oc_tier *t;
    unsigned hits = 0;
    struct oc_tier_stats st = {0};

    (void)state;
    oc_rng_init(&rng, 11);
    assert_int_equal(oc_tier_new(4 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    for (uint64_t i = 1; i <= 60000; i++) {
        unsigned n = (unsigned)oc_rng_below(&rng, 1 + oc_rng_below(&rng, KEYS));
        uint64_t what = oc_rng_below(&rng, 10);
        struct key k = key_of(n);

        if (what < 4) {
            size_t len = random_len(&rng);

            m.version[n] = i;
            m.len[n] = len;
            if (len <= OC_TIER_COPY_MAX) {
                put_small(p, n, i, len);
            } else if (!put_large(p, n, i, len)) {
                oc_tier_remove(p, k.hash, span_of(&k));
            }
        } else if (what == 4) {
            oc_tier_remove(p, k.hash, span_of(&k));
            m.version[n] = 0;
            assert_false(has(p, n));
        } else {
            check_one(p, &m, n, &hits);
        }
        if (i % 500 == 0) {
            oc_tier_validate(p);
        }
        assert_true(used(t) <= 4 * MIB);
    }
    oc_tier_part_stats(p, &st);
    assert_true(hits > 3000);
    assert_int_equal(st.hits, hits);
    assert_true(st.evicted > 1000 && st.inserted > 10000);
    oc_tier_free(t);
}

/* ---- bounds ---- */

/* Overwriting with other sizes makes garbage; the part still holds three quarters of what a part
 * that was written once holds. */
static void garbage_stays_under_a_quarter(void **state) {
    struct oc_tier *t;

    (void)state;
    assert_int_equal(oc_tier_new(4 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    for (uint64_t i = 1; i <= 200000; i++) {
        put_small(p, (unsigned)(i % 1000), i, 100 + i / 1000 % 2 * 400);
        struct oc_tier_stats st = {0};
        if (i >= 1000 && i % 1000 == 0) {
            oc_tier_part_stats(p, &st);
            assert_int_equal(st.evicted, 0); /* 0.6 MB at the most are alive */
            assert_int_equal(st.entries, 1000);
            assert_true(p->queues[0].dead_bytes + p->queues[1].dead_bytes <= MIB + 4096);
            oc_tier_validate(p);
        }
    }
    oc_tier_free(t);
}

static void fills_what_it_was_given(void **state) {
    static const size_t lens[] = {1, 100, 4096, OC_TIER_COPY_MAX, 20000, 70000, MIB};
    (void)state;

    for (size_t i = 0; i < sizeof lens / sizeof lens[0]; i++) {
        struct oc_tier *t;
        struct oc_tier_stats st = {0};

        assert_int_equal(oc_tier_new(16 * MIB, 1, &t), 0);
        struct oc_tier_part *p = oc_tier_part_at(t, 0);
        uint64_t puts = 40 * MIB / (lens[i] + 64);
        for (unsigned n = 0; n < puts; n++) {
            if (lens[i] <= OC_TIER_COPY_MAX) {
                put_small(p, n, n + 1, lens[i]);
            } else {
                assert_true(put_large(p, n, n + 1, lens[i]));
            }
        }
        oc_tier_part_stats(p, &st);
        oc_tier_stats(t, &st);
        assert_true(st.used_bytes <= 16 * MIB);
        /* Key, header and slot are 70 bytes; a quarter may be lost in ends. */
        assert_true(st.entries * (lens[i] + 70) >= 16 * MIB / 100 * 70);
        oc_tier_validate(p);
        oc_tier_free(t);
    }
}

static void what_is_too_large_is_refused(void **state) {
    struct oc_tier *t;
    char long_key[OC_TIER_KEY_MAX + 1];

    (void)state;
    assert_int_equal(oc_tier_new(4 * OC_TIER_SHARE_MIN - 1, 4, &t), OC_E_INVALID);
    assert_int_equal(oc_tier_new(MIB, 0, &t), OC_E_INVALID);
    assert_int_equal(oc_tier_new(2 * OC_TIER_MEMORY_MAX, 1, &t), OC_E_INVALID);
    assert_int_equal(oc_tier_new(2 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    struct oc_span key = oc_span(memset(long_key, 'k', sizeof long_key), sizeof long_key);
    struct oc_tier_hit hit;

    oc_tier_put(p, 5, key, 1, 1, 0, 0, 0, OC_SPAN_LIT("v"));
    assert_false(oc_tier_peek(p, 5, key, &hit));
    key.len = OC_TIER_KEY_MAX;
    oc_tier_put(p, 5, key, 1, 1, 0, 0, 0, OC_SPAN_LIT("v"));
    assert_true(oc_tier_peek(p, 5, key, &hit));
    struct key k = key_of(1);
    for (int i = 0; i < 3; i++) {
        assert_false(oc_tier_wants(p, k.hash, span_of(&k), MIB)); /* a third of it is less */
        assert_false(oc_tier_wants(p, k.hash, span_of(&k), OC_TIER_VALUE_MAX + 1));
    }
    oc_tier_free(t);
}

/* ---- what it keeps ---- */

static void a_scan_does_not_wash_out_what_is_read(void **state) {
    struct oc_tier *t;
    struct oc_tier_hit hit;
    unsigned kept = 0;

    (void)state;
    assert_int_equal(oc_tier_new(4 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    for (unsigned n = 0; n < 1000; n++) {
        put_small(p, n, n + 1, 500);
        assert_true(find(p, n, &hit) && find(p, n, &hit));
    }
    for (unsigned n = 10000; n < 60000; n++) {
        put_small(p, n, n, 500);
    }
    for (unsigned n = 0; n < 1000; n++) {
        kept += has(p, n);
    }
    /* One in 129 goes unjudged, as an insert judges no more than that. */
    assert_in_range(kept, 990, 1000);
    oc_tier_free(t);
}

static void large_values_come_in_when_asked_for_twice(void **state) {
    struct oc_tier *t;
    struct key k = key_of(1);

    (void)state;
    assert_int_equal(oc_tier_new(16 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    assert_true(oc_tier_wants(p, k.hash, span_of(&k), OC_TIER_COPY_MAX));
    assert_false(oc_tier_wants(p, k.hash, span_of(&k), MIB));
    assert_true(oc_tier_wants(p, k.hash, span_of(&k), MIB));
    assert_true(put_large(p, 1, 1, MIB));
    assert_int_equal(p->queues[OC_EVICT_YOUNG].bytes, 0); /* it has shown that it comes back */
    assert_int_equal(oc_tier_reads(p, k.hash, span_of(&k)), 0);
    struct oc_tier_hit hit;
    for (unsigned i = 1; i <= 5; i++) {
        assert_true(find(p, 1, &hit));
        assert_int_equal(oc_tier_reads(p, k.hash, span_of(&k)), i < 3 ? i : 3);
    }
    /* Taken once; what the tier itself thinks of the entry stays. */
    assert_int_equal(oc_tier_take_reads(p, k.hash, span_of(&k)), 3);
    assert_int_equal(oc_tier_take_reads(p, k.hash, span_of(&k)), 0);
    assert_true(find(p, 1, &hit));
    assert_int_equal(oc_tier_take_reads(p, k.hash, span_of(&k)), 1);
    k = key_of(2);
    assert_int_equal(oc_tier_take_reads(p, k.hash, span_of(&k)), 0);
    oc_tier_free(t);
}

/* ---- readers that hold on ---- */

static void a_body_outlives_its_entry(void **state) {
    struct oc_tier *t;
    struct oc_tier_hit hit;

    (void)state;
    assert_int_equal(oc_tier_new(8 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    assert_true(put_large(p, 1, 77, 300000));
    assert_true(find(p, 1, &hit));
    oc_ref_get(&hit.body->ref);
    for (unsigned n = 2; n < 200; n++) {
        (void)put_large(p, n, n, 300000);
    }
    assert_false(has(p, 1));
    expect_body(77, hit.body, 300000);
    uint64_t before = used(t);
    oc_ref_put(&hit.body->ref);
    assert_int_equal(before - used(t), oc_tier_body_bytes(300000));
    oc_tier_free(t);
}

/* Readers hold all of the memory: new values are refused, never more memory taken; it works again
 * once they let go. */
static void pinned_memory_is_within_the_bound(void **state) {
    struct oc_tier *t;
    struct oc_tier_hit hit;
    struct oc_tier_body *held[200];
    unsigned count = 0, n;

    (void)state;
    assert_int_equal(oc_tier_new(4 * MIB, 1, &t), 0);
    struct oc_tier_part *p = oc_tier_part_at(t, 0);
    for (n = 0; n < 200 && put_large(p, n, n + 1, 200000); n++) {
        assert_true(find(p, n, &hit));
        oc_ref_get(&hit.body->ref);
        held[count++] = hit.body;
    }
    assert_in_range(count, 15, 21);
    assert_true(used(t) <= 4 * MIB + 4096); /* the table comes on top of what is pinned */
    for (unsigned i = 0; i < count; i++) {
        expect_body(i + 1, held[i], 200000);
    }
    put_small(p, 1000, 1000, 100);
    oc_tier_validate(p);
    for (unsigned i = 0; i < count; i++) {
        oc_ref_put(&held[i]->ref);
    }
    assert_true(put_large(p, 2000, 2001, 200000));
    put_small(p, 1000, 1001, 100);
    assert_true(has(p, 2000) && has(p, 1000));
    oc_tier_free(t);
}

/* ---- threads: parts under their mutexes, bodies released anywhere ---- */

struct shared {
    struct oc_tier *t;
    pthread_mutex_t mu[2];
};
struct actor {
    struct shared *s;
    uint64_t seed;
};

static void *act(void *arg) {
    const struct actor *a = arg;
    struct oc_rng rng;
    struct oc_tier_body *held[8] = {0};
    uint64_t versions[8] = {0};

    oc_rng_init(&rng, a->seed);
    for (uint64_t i = 1; i < 4000; i++) {
        unsigned part = (unsigned)oc_rng_below(&rng, 2), n = (unsigned)oc_rng_below(&rng, 60);
        unsigned slot = (unsigned)oc_rng_below(&rng, 8);
        struct oc_tier_part *p = oc_tier_part_at(a->s->t, part);
        struct key k = key_of(n);
        struct oc_tier_hit hit;

        if (held[slot] != NULL) {
            expect_bytes(versions[slot], oc_tier_body_piece(held[slot], 0));
            oc_ref_put(&held[slot]->ref);
            held[slot] = NULL;
        }
        pthread_mutex_lock(&a->s->mu[part]);
        switch (oc_rng_below(&rng, 4)) {
        case 0:
            (void)put_large(p, n, a->seed * 10000 + i, 13000 + n * 700);
            break;
        case 1:
            oc_tier_remove(p, k.hash, span_of(&k));
            break;
        default:
            if (oc_tier_find(p, k.hash, span_of(&k), &hit)) {
                oc_ref_get(&hit.body->ref);
                held[slot] = hit.body;
                versions[slot] = hit.version;
            }
        }
        pthread_mutex_unlock(&a->s->mu[part]);
    }
    for (unsigned i = 0; i < 8; i++) {
        if (held[i] != NULL) {
            oc_ref_put(&held[i]->ref);
        }
    }
    return NULL;
}

static void bodies_are_released_on_any_thread(void **state) {
    struct shared s;
    struct actor actors[3];
    pthread_t threads[3];

    (void)state;
    assert_int_equal(oc_tier_new(2 * MIB, 2, &s.t), 0);
    for (unsigned i = 0; i < 2; i++) {
        pthread_mutex_init(&s.mu[i], NULL);
    }
    for (unsigned i = 0; i < 3; i++) {
        actors[i] = (struct actor){&s, i + 1};
        assert_int_equal(pthread_create(&threads[i], NULL, act, &actors[i]), 0);
    }
    for (unsigned i = 0; i < 3; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }
    for (unsigned i = 0; i < 2; i++) {
        oc_tier_validate(oc_tier_part_at(s.t, i));
        pthread_mutex_destroy(&s.mu[i]);
    }
    oc_tier_free(s.t); /* checks that every page and body is back */
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(what_it_finds_is_what_was_put_last),
        cmocka_unit_test(garbage_stays_under_a_quarter),
        cmocka_unit_test(fills_what_it_was_given),
        cmocka_unit_test(what_is_too_large_is_refused),
        cmocka_unit_test(a_scan_does_not_wash_out_what_is_read),
        cmocka_unit_test(large_values_come_in_when_asked_for_twice),
        cmocka_unit_test(a_body_outlives_its_entry),
        cmocka_unit_test(pinned_memory_is_within_the_bound),
        cmocka_unit_test(bodies_are_released_on_any_thread),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
