/* A store with the load and save machines, a tier that reads one block at a time and a virtual
 * timer, for test_requests.c and test_watch.c. */
#ifndef OC_TESTS_REQUEST_WORLD_H
#define OC_TESTS_REQUEST_WORLD_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/block/private.h"
#include "core/kv/pooling/moves.h"
#include "core/kv/request/fill.h"
#include "core/kv/request/save.h"
#include "core/kv/request/slide.h"

#define BLOCK       UINT64_C(1024)
#define POOL_BLOCKS 32u
#define KEYS        100u
#define MS          OC_NS_PER_MS

static struct world {
    struct oc_kv_store store;
    struct oc_kv_namespace *ns;
    struct oc_kv_requests requests;
    struct oc_kv_budget manager, instance;
    struct oc_kv_lease lease;
    struct oc_kv_waiter waiter;
    uint8_t lengths[KEYS], hashes[KEYS];
    uint64_t now_ns, timer_ns, spent_ns;
    unsigned steps, answers, copies, wakes, locates;
    struct oc_kv_tally tally;
    size_t leased, in_pool; /* of the last answer */
    struct oc_kv_forecast forecast;
    struct oc_kv_progress progress;

    struct oc_kv_tier tier;
    enum oc_kv_miss tier_state, counted_miss;
    struct oc_list readers;
    struct oc_kv_fill fill;
    struct oc_kv_arrival arrival;
} w;

static inline struct oc_kv_keys keys(size_t first, size_t count) {
    return (struct oc_kv_keys){w.lengths + first, w.hashes + first, count};
}

/* ---- the driver ---- */

static inline uint64_t now_ns(struct oc_kv_requests *r) {
    (void)r;
    return w.now_ns;
}

static inline bool set_timer(struct oc_kv_requests *r, uint64_t delay_ns) {
    w.timer_ns = now_ns(r) + delay_ns;
    return true;
}

static inline void count_load(struct oc_kv_requests *r, const struct oc_kv_tally *tally) {
    (void)r;
    w.tally = *tally;
}

static inline void count_slide(struct oc_kv_requests *r) {
    (void)r;
}

static inline void pass_ms(uint64_t ms) {
    uint64_t end_ns = w.now_ns + ms * MS;

    while (w.timer_ns <= end_ns) {
        w.now_ns = w.timer_ns;
        w.timer_ns = UINT64_MAX;
        w.steps++;
        oc_kv_requests_step(&w.requests);
        assert_null(oc_kv_store_check(&w.store));
    }
    w.now_ns = end_ns;
}

/* ---- the tier, which has every key ---- */

static inline enum oc_kv_miss find(struct oc_kv_tier *t, const struct oc_kv_namespace *ns,
                                   struct oc_span hash) {
    (void)t, (void)ns, (void)hash;
    return w.tier_state;
}

static inline bool read_first(struct oc_kv_tier *t, struct oc_kv_namespace *ns,
                              struct oc_kv_keys wanted, uint64_t max_blocks,
                              struct oc_kv_tier_waiter *waiter) {
    const struct oc_span hash = oc_kv_keys_first(wanted);

    assert_true(max_blocks > 0 && w.fill.ns == NULL);
    w.spent_ns = waiter->spent_ns;
    oc_kv_fill_init(&w.fill, t, ns, &w.arrival);
    if (!oc_kv_arrival_allocate(oc_kv_fill_add(&w.fill, hash), hash, &waiter->effort)) {
        oc_kv_fill_end(&w.fill);
        waiter->miss = OC_KV_MISS_POOL_FULL;
        return false;
    }
    oc_list_push_back(&w.readers, &waiter->link);
    return true;
}

static inline void count_miss(struct oc_kv_tier *t, enum oc_kv_miss miss) {
    (void)t;
    w.counted_miss = miss;
}

static inline void complete_reads(void) {
    while (w.fill.ns != NULL) {
        pass_ms(1000);
        assert_true(oc_kv_arrival_seal(&w.arrival));
        oc_kv_fill_end(&w.fill);
        oc_kv_tier_wake(&w.readers, OC_KV_NO_MISS);
    }
}

/* ---- set-up ---- */

static inline void on_answer(struct oc_kv_waiter *waiter, struct oc_kv_result result) {
    (void)waiter;
    assert_null(result.error);
    w.answers++;
    w.leased = result.blocks;
    w.forecast = result.forecast_count > 0 ? result.forecasts[0] : (struct oc_kv_forecast){0};
    w.in_pool = 0;
    while (w.in_pool < result.source_count && result.sources[w.in_pool] == OC_KV_FROM_DRAM) {
        w.in_pool++;
    }
}

static inline int set_up(void **state) {
    static const struct oc_kv_requests_ops ops = {.now_ns = now_ns,
                                                  .set_timer = set_timer,
                                                  .count_load = count_load,
                                                  .count_slide = count_slide};
    static const struct oc_kv_tier_ops tier = {.source = OC_KV_FROM_SSD,
                                               .failure = OC_KV_SSD_FAILED,
                                               .find = find,
                                               .read = read_first,
                                               .count_miss = count_miss};

    (void)state;
    w = (struct world){.now_ns = OC_NS_PER_S,
                       .timer_ns = UINT64_MAX,
                       .tier = {.ops = &tier},
                       .tier_state = OC_KV_NO_MISS,
                       .counted_miss = OC_KV_NO_MISS,
                       .lease = {.manager = &w.manager, .instance = &w.instance},
                       .waiter = {.done = on_answer}};
    w.manager.limit = w.instance.limit = 8 * BLOCK;
    for (uint8_t i = 0; i < KEYS; i++) {
        w.lengths[i] = 1;
        w.hashes[i] = i;
    }
    oc_list_init(&w.readers);
    assert_int_equal(oc_kv_store_init(&w.store, POOL_BLOCKS * BLOCK, 1), 0);
    oc_kv_requests_init(&w.requests, &ops, &w.store,
                        (struct oc_kv_queue_config){3000 * MS, 60000 * MS});
    oc_kv_requests_add_tier(&w.requests, &w.tier);
    return oc_kv_namespace_ref(&w.store, &(struct oc_kv_digest){{1}}, &(uint64_t){BLOCK}, 1, &w.ns,
                               NULL);
}

static inline int tear_down(void **state) {
    (void)state;
    oc_kv_slider_end(&w.lease);
    oc_kv_lease_release(&w.lease, &w.store);
    assert_int_equal(w.manager.used, 0);
    assert_true(oc_list_empty(&w.requests.waits));
    oc_kv_requests_done(&w.requests);
    oc_kv_namespace_unref(&w.store, w.ns);
    oc_kv_store_done(&w.store);
    return 0;
}

static inline void load(enum oc_kv_load_kind kind, size_t count) {
    w.waiter.kind = kind;
    oc_kv_load_prefix(&w.requests, w.ns, keys(0, count), &w.lease, &w.waiter);
}

#endif
