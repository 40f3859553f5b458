/* The caches against naive ones that keep everything in plain arrays and decide by the papers'
 * words, over random mixes of inserts, hits and removals with sizes; and what they are for. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

#include "base/check.h"
#include "base/hash.h"
#include "base/rng.h"
#include "cache.h"

#define IDS    500u
#define BUDGET 10000u
#define GHOSTS 256u

struct entry {
    struct oc_cache_node node;
    bool in;
};
static struct entry entries[IDS];

static uint64_t hash_of(uint64_t n) {
    return oc_hash_key(oc_span(&n, sizeof n));
}
static unsigned id_of(struct oc_cache_node *n) {
    return (unsigned)(OC_CONTAINER(n, struct entry, node) - entries);
}

/* ---- the naive cache: arrays of ids, oldest first ---- */

struct naive {
    enum oc_evict_policy policy;
    unsigned ids[2][IDS]; /* small (or the only one), main */
    size_t count[2];
    unsigned reads[IDS];
    uint64_t bytes[IDS];
    struct oc_ghost ghost;
};

static uint64_t sum(const struct naive *m, int q) {
    uint64_t n = 0;

    for (size_t i = 0; i < m->count[q]; i++) {
        n += m->bytes[m->ids[q][i]];
    }
    return n;
}

static bool take(struct naive *m, int q, unsigned id) {
    for (size_t i = 0; i < m->count[q]; i++) {
        if (m->ids[q][i] == id) {
            memmove(&m->ids[q][i], &m->ids[q][i + 1], (m->count[q] - i - 1) * sizeof m->ids[q][0]);
            m->count[q]--;
            return true;
        }
    }
    return false;
}

static void push(struct naive *m, int q, unsigned id) {
    m->ids[q][m->count[q]++] = id;
}

/* "S: read more than once moves to M with its count cleared, else G; M: read goes to its head with
 * one less, else out. S when it holds more than a tenth." */
static unsigned naive_victim(struct naive *m) {
    for (;;) {
        int q = 0;

        if (m->policy == OC_EVICT_S3FIFO) {
            q = sum(m, 0) > BUDGET / 10 || m->count[1] == 0 ? 0 : 1;
        }
        unsigned id = m->ids[q][0];
        (void)take(m, q, id);
        if (m->policy == OC_EVICT_S3FIFO && q == 0 && m->reads[id] > 1) {
            m->reads[id] = 0;
            push(m, 1, id);
        } else if (m->policy == OC_EVICT_S3FIFO && q == 1 && m->reads[id] > 0) {
            m->reads[id]--;
            push(m, 1, id);
        } else {
            if (m->policy == OC_EVICT_S3FIFO && q == 0) {
                oc_ghost_note(&m->ghost, hash_of(id));
            }
            return id;
        }
    }
}

static void naive_insert(struct naive *m, unsigned id, uint64_t bytes) {
    bool back = m->policy == OC_EVICT_S3FIFO && oc_ghost_take(&m->ghost, hash_of(id));

    m->reads[id] = 0;
    m->bytes[id] = bytes;
    push(m, back ? 1 : 0, id);
}

static void naive_hit(struct naive *m, unsigned id) {
    if (m->policy == OC_EVICT_LRU) {
        (void)take(m, 0, id);
        push(m, 0, id);
    }
    m->reads[id] += m->reads[id] < 3;
}

/* ---- the comparison ---- */

static void insert_both(struct oc_cache *c, struct naive *m, unsigned id, uint64_t bytes) {
    struct oc_cache_node *n;

    while ((n = oc_cache_evict(c, bytes)) != NULL) {
        unsigned victim = naive_victim(m);

        assert_int_equal(id_of(n), victim);
        entries[victim].in = false;
    }
    assert_true(sum(m, 0) + sum(m, 1) + bytes <= BUDGET);
    oc_cache_insert(c, &entries[id].node, hash_of(id), bytes);
    naive_insert(m, id, bytes);
    entries[id].in = true;
}

static void compare(enum oc_evict_policy policy, uint64_t seed) {
    static struct naive m;
    struct oc_cache c;
    struct oc_rng rng;
    unsigned hits = 0;

    oc_rng_init(&rng, seed);
    memset(&m, 0, sizeof m);
    memset(entries, 0, sizeof entries);
    m.policy = policy;
    assert_int_equal(oc_ghost_init(&m.ghost, GHOSTS), 0);
    assert_int_equal(oc_cache_init(&c, policy, BUDGET, GHOSTS), 0);
    for (unsigned i = 0; i < 30000; i++) {
        unsigned id = (unsigned)oc_rng_below(&rng, 1 + oc_rng_below(&rng, IDS));

        if (entries[id].in && oc_rng_below(&rng, 50) == 0) {
            oc_cache_remove(&c, &entries[id].node);
            entries[id].in = false;
            assert_true(take(&m, 0, id) || take(&m, 1, id));
        } else if (entries[id].in) {
            oc_cache_hit(&c, &entries[id].node);
            naive_hit(&m, id);
            hits++;
        } else {
            insert_both(&c, &m, id, 1 + oc_rng_below(&rng, 400));
        }
        assert_int_equal(oc_cache_used(&c), sum(&m, 0) + sum(&m, 1));
        assert_int_equal(c.count, m.count[0] + m.count[1]);
        assert_true(oc_cache_used(&c) <= BUDGET);
    }
    assert_true(hits > 3000);
    oc_cache_done(&c);
    oc_ghost_done(&m.ghost);
}

static void lru_is_the_naive_one(void **state) {
    (void)state;
    compare(OC_EVICT_LRU, 1);
}
static void fifo_is_the_naive_one(void **state) {
    (void)state;
    compare(OC_EVICT_FIFO, 2);
}
static void s3fifo_is_the_naive_one(void **state) {
    (void)state;
    compare(OC_EVICT_S3FIFO, 3);
    compare(OC_EVICT_S3FIFO, 4);
}

static void an_entry_larger_than_the_budget_empties_it(void **state) {
    struct oc_cache c;

    (void)state;
    for (int p = 0; p < OC_EVICT_POLICIES; p++) {
        assert_int_equal(oc_cache_init(&c, (enum oc_evict_policy)p, 100, 16), 0);
        assert_null(oc_cache_evict(&c, 101));
        oc_cache_insert(&c, &entries[0].node, 1, 60);
        oc_cache_insert(&c, &entries[1].node, 2, 40);
        assert_null(oc_cache_evict(&c, 0));
        assert_ptr_equal(oc_cache_evict(&c, UINT64_MAX), &entries[0].node);
        assert_ptr_equal(oc_cache_evict(&c, UINT64_MAX), &entries[1].node);
        assert_null(oc_cache_evict(&c, UINT64_MAX));
        oc_cache_done(&c);
    }
}

/* One pass over many keys, between rounds over a few: only S3-FIFO still has the few. */
static unsigned left_after_scan(enum oc_evict_policy policy) {
    struct oc_cache c;
    struct oc_cache_node *n;
    unsigned left = 0;

    memset(entries, 0, sizeof entries);
    assert_int_equal(oc_cache_init(&c, policy, 100, 100), 0);
    for (unsigned id = 0; id < IDS; id++) {
        while ((n = oc_cache_evict(&c, 1)) != NULL) {
            entries[id_of(n)].in = false;
        }
        oc_cache_insert(&c, &entries[id].node, hash_of(id), 1);
        entries[id].in = true;
        for (unsigned i = 0; i < 2 && id < 50; i++) {
            oc_cache_hit(&c, &entries[id].node);
        }
    }
    for (unsigned id = 0; id < 50; id++) {
        left += entries[id].in;
    }
    oc_cache_done(&c);
    return left;
}

static void a_scan_passes_by_what_is_read(void **state) {
    (void)state;
    assert_int_equal(left_after_scan(OC_EVICT_LRU), 0);
    assert_int_equal(left_after_scan(OC_EVICT_FIFO), 0);
    assert_int_equal(left_after_scan(OC_EVICT_S3FIFO), 50);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(lru_is_the_naive_one),
        cmocka_unit_test(fifo_is_the_naive_one),
        cmocka_unit_test(s3fifo_is_the_naive_one),
        cmocka_unit_test(an_entry_larger_than_the_budget_empties_it),
        cmocka_unit_test(a_scan_passes_by_what_is_read),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
