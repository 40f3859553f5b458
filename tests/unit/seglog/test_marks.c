/* Replace marks under random writes, which also arrive while CLOCK is being written. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "base/clock.h"
#include "base/rng.h"
#include "core/seglog/marks.h"

#define KEYS 48u

struct run {
    struct oc_marks marks;
    struct oc_rng rng;
    struct oc_mark_set on_disk, being_written; /* a power loss leaves either */
    uint64_t now_ns, sync_ns, version, durable;
    uint64_t keys; /* how many are written */
    struct key {
        uint64_t version, ticket;
        uint64_t oldest; /* the version that a power loss could bring back */
        bool acknowledged;
    } key[KEYS];
};

static void check_cover(struct run *r) {
    for (uint32_t i = 0; i < KEYS; i++) {
        struct key *k = &r->key[i];

        k->acknowledged = k->acknowledged || r->marks.served >= k->ticket;
        if (k->acknowledged && k->version > r->durable && k->oldest != 0) {
            assert_true(oc_mark_set_covers(&r->on_disk, i, k->oldest, 0));
            assert_true(oc_mark_set_covers(&r->being_written, i, k->oldest, 0));
        }
    }
}

/* One in four is a new key, whose next write replaces an unsynced value. */
static void write_a_key(struct run *r) {
    uint32_t i = (uint32_t)oc_rng_below(&r->rng, r->keys);
    struct key *k = &r->key[i];
    struct oc_replacement w = {.version = ++r->version, .from = OC_MARKS_ALL, .key = i};

    if (k->version > r->durable) {
        w.from = r->durable + 1;
    } else if (oc_rng_below(&r->rng, 4) == 0) {
        *k = (struct key){.version = w.version};
        return;
    } else {
        *k = (struct key){.version = k->version};
    }
    if (k->oldest == 0) {
        *k = (struct key){.oldest = k->version};
    }
    k->version = w.version;
    k->ticket = 0;
    if (oc_marks_cover_all(&r->marks)) {
        oc_marks_keep_all(&r->marks, w.version);
    } else if (!oc_marks_note(&r->marks, &w)) {
        k->ticket = r->marks.asked;
    }
    check_cover(r);
}

static void write_clock(struct run *r) {
    uint64_t began_ns = r->now_ns;
    bool ok = oc_rng_below(&r->rng, 20) != 0;

    (void)oc_marks_begin_update(&r->marks, began_ns); /* every write stores the marks */
    r->being_written = r->marks.writing;
    check_cover(r);
    for (uint64_t n = oc_rng_below(&r->rng, 3); n > 0; n--) {
        write_a_key(r);
    }
    r->now_ns += r->sync_ns;
    oc_marks_end_update(&r->marks, ok, began_ns, r->now_ns);
    if (ok) {
        r->on_disk = r->being_written;
    }
    check_cover(r);
}

static void test_every_acknowledged_replacement_is_covered(void **state) {
    static const uint64_t syncs_ms[] = {2, 10, 40, 300};

    (void)state;
    for (uint64_t seed = 0; seed < 200; seed++) {
        struct run r = {.sync_ns = syncs_ms[seed % 4] * OC_NS_PER_MS,
                        .version = 1,
                        .durable = 1,
                        .keys = 1 + seed % KEYS};

        oc_rng_init(&r.rng, seed);
        for (uint32_t i = 0; i < KEYS; i++) {
            r.key[i].version = 1;
        }
        for (unsigned step = 0; step < 300; step++) {
            r.now_ns += oc_rng_below(&r.rng, 2 * OC_NS_PER_S);
            if (oc_marks_tick(&r.marks, r.durable, r.now_ns, 0)) {
                write_clock(&r);
            }
            if (oc_rng_below(&r.rng, 10) == 0) {
                r.durable = r.version;
            }
            if (oc_rng_below(&r.rng, 2) == 0) {
                write_a_key(&r);
            }
            while (oc_marks_are_awaited(&r.marks)) {
                write_clock(&r);
            }
        }
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_every_acknowledged_replacement_is_covered),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
