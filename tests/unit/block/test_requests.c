/* The load and save machines, with a tier that reads one block each second and a virtual timer. */
#include "request_world.h"

/* With the last keys. The blocks stay pinned until the hold is released. */
static void fill_pool(struct oc_kv_lease *hold) {
    for (size_t i = KEYS - POOL_BLOCKS; i < KEYS; i++) {
        struct oc_kv_block *b = oc_kv_block_seal(
            &w.store, oc_kv_block_new(&w.store, w.ns, oc_kv_keys_first(keys(i, 1))));

        assert_true(oc_kv_lease_add(hold, &w.store, b));
        oc_kv_block_unref(&w.store, b);
    }
}

/* ---- loads ---- */

static void test_a_stalled_tier_is_the_reason_for_every_kind_of_load(void **state) {
    (void)state;
    w.tier_state = OC_KV_MISS_TRANSFER_TIMEOUT;
    for (unsigned kind = OC_KV_LOAD_LEASE; kind <= OC_KV_LOAD_PREFETCH; kind++) {
        w.counted_miss = OC_KV_NO_MISS;
        load(kind, 5);
        assert_int_equal(w.tally.kind, kind);
        assert_int_equal(w.tally.misses[OC_KV_SSD_FAILED], 5);
        assert_int_equal(w.counted_miss, OC_KV_MISS_TRANSFER_TIMEOUT);
    }
}

static void test_a_late_set_leases_the_blocks_behind_a_missing_one(void **state) {
    const struct oc_kv_set_part part = {.ns = w.ns, .keys = keys(0, 4)};

    (void)state;
    w.waiter.kind = OC_KV_LOAD_LEASE;
    oc_kv_load_start(&w.requests, &part, 1, &w.lease, &w.waiter);
    for (size_t i = 1; i < 4; i += 2) {
        struct oc_kv_block *b = oc_kv_block_new(&w.store, w.ns, oc_kv_keys_first(keys(i, 1)));

        oc_kv_block_unref(&w.store, oc_kv_block_seal(&w.store, b));
    }
    oc_kv_waiter_interrupt(&w.waiter, OC_KV_DEADLINE);
    assert_int_equal(w.tally.hits[OC_KV_FROM_DRAM], 2);
    assert_int_equal(w.tally.misses[OC_KV_DEADLINE], 2);
    complete_reads();
}

static void test_the_time_of_a_tier_does_not_restart_with_each_part(void **state) {
    const struct oc_kv_set_part parts[] = {{.ns = w.ns, .keys = keys(0, 2)},
                                           {.ns = w.ns, .keys = keys(2, 1)}};

    (void)state;
    w.waiter.kind = OC_KV_LOAD_LEASE;
    oc_kv_load_start(&w.requests, parts, 2, &w.lease, &w.waiter);
    complete_reads();
    assert_int_equal(w.lease.count, 3);
    assert_int_equal(w.spent_ns, 2000 * MS);
}

static void test_a_load_sleeps_until_a_block_is_unpinned(void **state) {
    struct oc_kv_lease others = {0};

    (void)state;
    fill_pool(&others);
    load(OC_KV_LOAD_LEASE, 2);
    pass_ms(2000);
    assert_int_equal(w.steps, 0);
    assert_int_equal(oc_kv_lease_shrink(&others, &w.store, 1), 1);
    pass_ms(1);
    assert_non_null(w.fill.ns);
    complete_reads();
    pass_ms(2999); /* the block has renewed its patience */
    assert_int_equal(w.answers, 0);
    pass_ms(1);
    assert_int_equal(w.tally.hits[OC_KV_FROM_SSD], 1);
    assert_int_equal(w.tally.misses[OC_KV_POOL_FULL], 1);
    oc_kv_lease_release(&others, &w.store);
}

static void test_the_end_of_a_fill_wakes_a_load_that_lacks_room(void **state) {
    struct oc_kv_arrival arrivals[POOL_BLOCKS];
    struct oc_kv_fill other;

    (void)state;
    oc_kv_fill_init(&other, &w.tier, w.ns, arrivals);
    for (size_t i = KEYS - POOL_BLOCKS; i < KEYS; i++) {
        const struct oc_span hash = oc_kv_keys_first(keys(i, 1));

        assert_true(oc_kv_arrival_allocate(oc_kv_fill_add(&other, hash), hash, NULL));
    }
    load(OC_KV_LOAD_LEASE, 1);
    assert_int_equal(w.answers, 0);
    oc_kv_fill_end(&other);
    pass_ms(1);
    complete_reads();
    assert_int_equal(w.tally.hits[OC_KV_FROM_SSD], 1);
}

static void count_wake(struct oc_kv_wait *wait) {
    (void)wait;
    w.answers++;
}

static void test_a_block_from_a_stalled_fill_wakes_a_handoff(void **state) {
    const struct oc_span hash = oc_kv_keys_first(keys(0, 1));
    struct oc_kv_arrival arrival;
    struct oc_kv_fill fill;
    struct oc_kv_wait handoff;

    (void)state;
    oc_kv_fill_init(&fill, &w.tier, w.ns, &arrival);
    assert_true(oc_kv_arrival_allocate(oc_kv_fill_add(&fill, hash), hash, NULL));
    oc_kv_fill_stall(&fill);
    oc_kv_wait_init(&handoff, count_wake);
    oc_kv_wait_begin(&w.requests, &handoff, OC_KV_SIGNAL_HANDOFF, UINT64_MAX);
    pass_ms(1);
    assert_int_equal(w.answers, 0);
    assert_true(oc_kv_arrival_seal(&arrival));
    pass_ms(1);
    assert_int_equal(w.answers, 1);
    oc_kv_fill_end(&fill);
}

static void test_a_chain_that_is_read_in_several_runs_keeps_its_links(void **state) {
    const size_t count = 20; /* a run ends with the budget, which is for eight */

    (void)state;
    load(OC_KV_LOAD_PREFETCH, count);
    complete_reads();
    assert_int_equal(w.tally.hits[OC_KV_FROM_SSD], count);
    for (size_t i = 1; i < count; i++) {
        const struct oc_kv_block *b =
            oc_kv_store_find(&w.store, w.ns, oc_kv_keys_first(keys(i, 1)));

        assert_int_equal(b->node.parent, oc_kv_code(w.ns, oc_kv_keys_first(keys(i - 1, 1))));
    }
}

static void test_a_sliding_lease_without_a_limit_defers_all_hits(void **state) {
    (void)state;
    load(OC_KV_LOAD_SLIDING, 30);
    complete_reads();
    assert_int_equal(w.lease.count, 4); /* half of the budget */
    assert_int_equal(w.tally.hits[OC_KV_FROM_SSD], 30);
}

static void on_slid(struct oc_kv_slide_waiter *waiter) {
    (void)waiter;
    w.wakes++;
}

static void test_a_time_limit_limits_the_deferred_hits(void **state) {
    struct oc_kv_slide_waiter restore = {
        .ns = w.ns, .hash = oc_kv_keys_first(keys(4, 1)), .wake = on_slid};

    (void)state;
    w.lease.time.limit_ns = 10000 * MS;
    load(OC_KV_LOAD_SLIDING, 30);
    complete_reads();
    assert_int_equal(w.tally.hits[OC_KV_FROM_SSD], 10);
    assert_int_equal(w.tally.misses[OC_KV_DEADLINE], 20);

    assert_true(oc_kv_slide_await(&w.requests, &restore));
    pass_ms(20000); /* the tier hangs, but a deferred hit stays one */
    complete_reads();
    assert_int_equal(w.wakes, 1);
    assert_int_equal(oc_kv_store_prefix(&w.store, w.ns, keys(4, 6), NULL), 4);
}

static bool refuse(struct oc_kv_tier *t, const struct oc_kv_sought *lists, size_t count,
                   struct oc_kv_tier_waiter *waiter) {
    (void)t, (void)lists, (void)count;
    w.locates++;
    waiter->miss = OC_KV_MISS_UNREACHABLE;
    return false;
}

static void test_a_tier_that_refuses_a_locate_is_neither_believed_nor_asked_again(void **state) {
    static const struct oc_kv_tier_ops busy = {.source = OC_KV_FROM_SHARED,
                                               .failure = OC_KV_SHARED_FAILED,
                                               .find = find,
                                               .locate = refuse,
                                               .most_keys = 10,
                                               .always_locates = true,
                                               .count_miss = count_miss};

    (void)state;
    w.tier.ops = &busy;
    oc_kv_load_start(&w.requests, &(struct oc_kv_set_part){.ns = w.ns, .keys = keys(0, KEYS)}, 1,
                     NULL, &w.waiter);
    assert_int_equal(w.tally.misses[OC_KV_SHARED_FAILED], KEYS);
    assert_int_equal(w.locates, 1);
}

/* ---- saves ---- */

struct save {
    struct oc_kv_save machine;
    struct oc_kv_item items[8];
    struct oc_kv_save_chain chains[8];
};

static void copy(struct oc_kv_save *s) {
    for (size_t i = 0; i < s->item_count; i++) {
        s->items[i].state = OC_KV_ITEM_COPIED;
    }
    assert_int_equal(oc_kv_save_end(s, false).prefix, s->key_count);
    for (size_t i = s->item_count; i-- > 0;) {
        oc_kv_block_unref(&w.store, s->items[i].block);
    }
    w.copies++;
}

static void start_save(struct save *s, struct oc_kv_save_request request) {
    s->machine = (struct oc_kv_save){
        .request = request, .slot_count = 1, .items = s->items, .chains = s->chains, .copy = copy};
    oc_kv_save_start(&w.requests, &s->machine);
}

/* Eight keys, each after the one before it. */
static void save(struct save *s, size_t first, struct oc_kv_lease *hold) {
    start_save(s, (struct oc_kv_save_request){w.ns, keys(first, 8), keys(first - 1, 8), hold});
}

/* At most eight keys of any chains. The parent of each is the number below it. */
static void save_keys(struct save *s, const uint8_t *hashes, size_t count) {
    uint8_t parents[8];

    for (size_t i = 0; i < count; i++) {
        parents[i] = (uint8_t)(hashes[i] - 1);
    }
    start_save(s, (struct oc_kv_save_request){.ns = w.ns,
                                              .keys = {w.lengths, hashes, count},
                                              .parents = {w.lengths, parents, count}});
}

static void on_work(struct oc_kv_pooling *p, bool urgent) {
    (void)p, (void)urgent; /* no peer ever answers */
}

static void test_the_saves_of_a_hold_share_one_wait_for_moves(void **state) {
    struct oc_kv_lease hold = {0};
    struct oc_kv_pooling pooling;
    struct save first, second;

    (void)state;
    w.store.spans_hosts = true;
    assert_int_equal(oc_kv_pooling_init(&pooling, &w.store, NULL, on_work), 0);
    pooling.patience_ns = 50 * MS;
    oc_kv_requests_set_pooling(&w.requests, &pooling);
    fill_pool(&hold);
    oc_kv_lease_release(&hold, &w.store);
    save(&first, 1, &hold);
    save(&second, 9, &hold);
    pass_ms(49);
    assert_int_equal(first.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    assert_int_equal(second.machine.state, OC_KV_SAVE_QUEUED);
    assert_int_equal(w.steps, 0);
    pass_ms(1);
    assert_int_equal(w.copies, 2);

    save(&first, 17, &hold);
    assert_int_equal(first.machine.item_count, 0);
    oc_kv_pooling_relent(&pooling);
    pass_ms(0);
    assert_true(first.machine.item_count > 0);
    pass_ms(50);
    assert_int_equal(w.copies, 3);
    oc_kv_lease_release(&hold, &w.store);
    oc_kv_pooling_done(&pooling);
}

/* Two blocks stay free, of which pooling counts one as room. A larger save waits for moves. */
static void nearly_fill_pool(struct oc_kv_pooling *pooling) {
    w.store.spans_hosts = true;
    assert_int_equal(oc_kv_pooling_init(pooling, &w.store, NULL, on_work), 0);
    pooling->patience_ns = 50 * MS;
    oc_kv_requests_set_pooling(&w.requests, pooling);
    for (size_t i = KEYS - POOL_BLOCKS + 2; i < KEYS; i++) {
        struct oc_kv_block *b = oc_kv_block_new(&w.store, w.ns, oc_kv_keys_first(keys(i, 1)));

        oc_kv_block_unref(&w.store, oc_kv_block_seal(&w.store, b));
    }
}

static void test_a_save_waits_behind_any_chain_of_an_earlier_one(void **state) {
    struct oc_kv_pooling pooling;
    struct save merged, next, unrelated;

    (void)state;
    nearly_fill_pool(&pooling);
    save_keys(&merged, (const uint8_t[]){1, 2, 3, 4, 21, 22, 23, 24}, 8);
    save_keys(&next, (const uint8_t[]){25}, 1);
    assert_int_equal(merged.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    assert_int_equal(next.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    save_keys(&unrelated, (const uint8_t[]){41}, 1);
    assert_int_equal(w.copies, 1);
    pass_ms(50);
    assert_int_equal(w.copies, 3);
    oc_kv_pooling_done(&pooling);
}

static void test_a_save_waits_behind_a_queued_one(void **state) {
    struct oc_kv_lease hold = {0};
    struct oc_kv_pooling pooling;
    struct save first, second, next;

    (void)state;
    nearly_fill_pool(&pooling);
    save(&first, 1, &hold);
    save(&second, 9, &hold);
    save_keys(&next, (const uint8_t[]){17}, 1);
    assert_int_equal(second.machine.state, OC_KV_SAVE_QUEUED);
    assert_int_equal(next.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    pass_ms(50);
    assert_int_equal(w.copies, 3);
    oc_kv_lease_release(&hold, &w.store);
    oc_kv_pooling_done(&pooling);
}

static void test_a_later_chain_of_a_save_waits_behind_its_parent(void **state) {
    struct oc_kv_pooling pooling;
    struct save first, merged;

    (void)state;
    nearly_fill_pool(&pooling);
    save(&first, 1, NULL);
    oc_kv_block_remove(oc_kv_store_find(&w.store, w.ns, oc_kv_keys_first(keys(KEYS - 1, 1))),
                       OC_KV_REMOVE_CLEARED);
    save_keys(&merged, (const uint8_t[]){41, 9}, 2);
    assert_int_equal(merged.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    assert_int_equal(merged.machine.item_count, 1);
    pass_ms(50);
    assert_int_equal(w.copies, 2);
    oc_kv_pooling_done(&pooling);
}

static void test_a_save_sleeps_until_the_catalog_answers_or_is_late(void **state) {
    struct save s;

    (void)state;
    w.store.spans_hosts = true;
    w.requests.open_gaps = 1;
    oc_kv_store_refuse(&w.store, 0, oc_kv_code(w.ns, oc_kv_keys_first(keys(0, 1))));
    save(&s, 1, NULL);
    pass_ms(299);
    assert_int_equal(s.machine.state, OC_KV_SAVE_AWAITING_CATALOG);
    assert_int_equal(w.steps, 0);
    pass_ms(1);
    assert_int_equal(w.copies, 1);

    oc_kv_store_refuse(&w.store, 0, oc_kv_code(w.ns, oc_kv_keys_first(keys(20, 1))));
    save(&s, 21, NULL);
    assert_int_equal(w.copies, 1);
    w.requests.open_gaps = 0;
    oc_kv_requests_signal(&w.requests, OC_KV_SIGNAL_GAP);
    pass_ms(0);
    assert_int_equal(w.copies, 2);
}

/* Otherwise the saves that continue it would not know of the gap while it waits for room. */
static void test_a_save_looks_up_its_evicted_parent_before_it_waits_for_room(void **state) {
    struct oc_kv_pooling pooling;
    struct save s;

    (void)state;
    nearly_fill_pool(&pooling);
    w.requests.open_gaps = 1;
    oc_kv_order_remember(&w.store.orders[0], oc_kv_code(w.ns, oc_kv_keys_first(keys(0, 1))), false,
                         POOL_BLOCKS);
    save(&s, 1, NULL);
    assert_int_equal(s.machine.state, OC_KV_SAVE_AWAITING_CATALOG);
    pass_ms(OC_KV_CATALOG_WAIT_NS / MS);
    assert_int_equal(s.machine.state, OC_KV_SAVE_AWAITING_MOVES);
    pass_ms(50);
    assert_int_equal(w.copies, 1);
    oc_kv_pooling_done(&pooling);
}

/* ---- saves from several ranks ---- */

static void use_three_slots(void) {
    static const uint64_t slot_bytes[] = {BLOCK, BLOCK, BLOCK};

    oc_kv_namespace_unref(&w.store, w.ns);
    assert_int_equal(
        oc_kv_namespace_ref(&w.store, &(struct oc_kv_digest){{2}}, slot_bytes, 3, &w.ns, NULL), 0);
}

static void copy_without_ending(struct oc_kv_save *s) {
    assert_int_equal(s->due_count, 1);
    s->items[0].state = OC_KV_ITEM_COPIED;
}

/* Saves some slots of the first key. */
static void start_rank(struct save *s, uint32_t first_slot, uint32_t slot_count) {
    s->machine = (struct oc_kv_save){.request = {.ns = w.ns, .keys = keys(0, 1)},
                                     .first_slot = first_slot,
                                     .slot_count = slot_count,
                                     .items = s->items,
                                     .chains = s->chains,
                                     .copy = copy_without_ending};
    oc_kv_save_start(&w.requests, &s->machine);
}

/* Returns whether readers find the block afterwards. */
static bool end_rank(struct save *s, enum oc_kv_save_outcome outcome) {
    assert_int_equal(oc_kv_save_end(&s->machine, outcome == OC_KV_ABORTED).outcomes[outcome], 1);
    oc_kv_block_unref(&w.store, s->items[0].block);
    return oc_kv_store_prefix(&w.store, w.ns, keys(0, 1), NULL) == 1;
}

static void test_the_aborted_save_of_one_rank_completes_no_block(void **state) {
    struct save s;

    (void)state;
    use_three_slots();
    start_rank(&s, 0, 2);
    assert_false(end_rank(&s, OC_KV_STORED));
    start_rank(&s, 2, 1);
    assert_false(end_rank(&s, OC_KV_ABORTED));
    start_rank(&s, 2, 1);
    assert_true(end_rank(&s, OC_KV_STORED));
}

static void test_a_rank_does_not_commit_a_slot_that_another_is_writing(void **state) {
    struct save slow, overlapping, last;

    (void)state;
    use_three_slots();
    start_rank(&slow, 0, 1);
    start_rank(&overlapping, 0, 2);
    start_rank(&last, 2, 1);
    assert_false(end_rank(&overlapping, OC_KV_STORED));
    assert_false(end_rank(&last, OC_KV_STORED));
    assert_true(end_rank(&slow, OC_KV_STORED));
}

/* ---- the store ---- */

static void count_event(void *count, const struct oc_kv_store_event *e) {
    (void)e;
    ++*(unsigned *)count;
}

static void test_a_read_from_ssd_is_a_use_only_when_a_lease_takes_it(void **state) {
    struct oc_kv_listener listener;
    unsigned uses = 0;

    (void)state;
    oc_kv_store_listen(&w.store, OC_KV_ON_USED, &listener, count_event, &uses);
    load(OC_KV_LOAD_LEASE, 1);
    assert_true(oc_kv_arrival_seal(&w.arrival));
    assert_int_equal(uses, 0);
    oc_kv_fill_end(&w.fill);
    oc_kv_tier_wake(&w.readers, OC_KV_NO_MISS);
    assert_int_equal(uses, 1);
    oc_kv_listener_stop(&listener);
}

static void test_a_block_that_a_peer_keeps_leaves_no_gap_after_a_refusal(void **state) {
    const struct oc_span parent = oc_kv_keys_first(keys(0, 1)), last = oc_kv_keys_first(keys(8, 1));
    struct save s;

    (void)state;
    w.store.spans_hosts = true;
    oc_kv_store_confirm_gap(w.ns, parent);
    save(&s, 1, NULL);
    oc_kv_store_close_gap(w.ns, parent);
    assert_int_equal(oc_kv_gc_step(&w.store), OC_KV_NO_GC);
    save(&s, 9, NULL);

    oc_kv_block_set_surplus(oc_kv_store_find(&w.store, w.ns, last), true);
    oc_kv_store_evict(&w.store, last);
    assert_int_equal(oc_kv_store_claim(&w.store, w.ns, last), OC_KV_CLAIM_ENDS);
}

static void test_a_block_on_ssd_is_evicted_before_an_older_unwritten_moved_in_one(void **state) {
    struct oc_kv_block *moved_in = NULL;

    (void)state;
    for (size_t i = 0; i <= POOL_BLOCKS; i++) {
        struct oc_kv_block *b = oc_kv_block_new(&w.store, w.ns, oc_kv_keys_first(keys(i, 1)));

        assert_ptr_equal(oc_kv_block_seal(&w.store, b), b);
        if (i == 0) {
            moved_in = b;
            b->moved_in = b->write_due = true;
        } else if (i == 9) {
            oc_kv_block_hit(b);
            oc_kv_block_set_backed(b, true);
        }
        oc_kv_block_unref(&w.store, b);
    }
    assert_null(oc_kv_store_find(&w.store, w.ns, oc_kv_keys_first(keys(9, 1))));
    assert_ptr_equal(oc_kv_store_find(&w.store, w.ns, oc_kv_keys_first(keys(0, 1))), moved_in);
    moved_in->write_due = false;
}

static void test_every_early_removal_revokes_a_promise(void **state) {
    static const bool revokes[] = {[OC_KV_REMOVE_EVICTED] = false,
                                   [OC_KV_REMOVE_CLEARED] = true,
                                   [OC_KV_REMOVE_DAMAGED] = true,
                                   [OC_KV_REMOVE_DROPPED] = false};
    struct oc_kv_lease hold = {0};
    struct oc_kv_pooling pooling;

    (void)state;
    assert_int_equal(oc_kv_pooling_init(&pooling, &w.store, NULL, on_work), 0);
    fill_pool(&hold);
    for (unsigned why = 0; why < OC_ARRAY_LEN(revokes); why++) {
        pooling.revoked = false;
        hold.blocks[why]->promised = true;
        oc_kv_block_remove(hold.blocks[why], why);
        assert_int_equal(pooling.revoked, revokes[why]);
    }
    oc_kv_lease_release(&hold, &w.store);
    oc_kv_pooling_done(&pooling);
}

static void test_a_move_waits_for_peer_reads_for_200_ms(void **state) {
    struct oc_kv_pooling p;
    const struct oc_kv_area *a = &p.areas[OC_KV_LEVEL_POOL][0];

    (void)state;
    assert_int_equal(oc_kv_pooling_init(&p, &w.store, NULL, on_work), 0);
    assert_false(oc_kv_pooling_postpones(&p, a, false, 0));
    assert_true(oc_kv_pooling_postpones(&p, a, true, 500 * MS));
    assert_true(oc_kv_pooling_postpones(&p, a, true, 699 * MS));
    assert_false(oc_kv_pooling_postpones(&p, a, true, 700 * MS));
    assert_false(oc_kv_pooling_postpones(&p, a, true, 701 * MS));

    /* Only a pause in the reads starts the time again, and it ends a wait at once. */
    assert_false(oc_kv_pooling_postpones(&p, a, false, 702 * MS));
    assert_true(oc_kv_pooling_postpones(&p, a, true, 703 * MS));
    assert_false(oc_kv_pooling_postpones(&p, a, false, 704 * MS));

    /* Pinned blocks prolong a wait, but do not begin one. */
    struct oc_kv_block *pinned = oc_kv_block_new(&w.store, w.ns, oc_span("key", 3));
    assert_false(oc_kv_pooling_postpones(&p, a, false, 800 * MS));
    assert_true(oc_kv_pooling_postpones(&p, a, true, 800 * MS));
    assert_true(oc_kv_pooling_postpones(&p, a, false, 999 * MS));
    assert_false(oc_kv_pooling_postpones(&p, a, false, 1000 * MS));
    oc_kv_block_unref(&w.store, pinned);
    oc_kv_pooling_done(&p);
}

static void test_no_move_is_postponed_while_a_request_waits_or_memory_is_scarce(void **state) {
    struct oc_kv_pooling p;
    struct oc_kv_area *a = &p.areas[OC_KV_LEVEL_POOL][0];
    const uint64_t long_ago_bytes = 64 * (POOL_BLOCKS * BLOCK);

    (void)state;
    assert_int_equal(oc_kv_pooling_init(&p, &w.store, NULL, on_work), 0);
    a->wanted_bytes = BLOCK;
    assert_false(oc_kv_pooling_postpones(&p, a, true, MS));
    a->wanted_bytes = 0;
    assert_true(oc_kv_pooling_postpones(&p, a, true, MS));

    oc_kv_reserve_note_recomputed(a, BLOCK);
    assert_false(oc_kv_pooling_postpones(&p, a, true, MS));
    oc_kv_reserve_note_admitted(a, long_ago_bytes);
    assert_true(oc_kv_pooling_postpones(&p, a, true, MS));

    oc_kv_reserve_note_scarce_peer(a);
    assert_false(oc_kv_pooling_postpones(&p, a, true, MS));
    oc_kv_reserve_note_admitted(a, long_ago_bytes);
    assert_true(oc_kv_pooling_postpones(&p, a, true, MS));
    oc_kv_pooling_done(&p);
}

static void test_the_check_names_a_broken_invariant(void **state) {
    struct oc_kv_lease hold = {0};

    (void)state;
    fill_pool(&hold);
    assert_null(oc_kv_store_check(&w.store));
    hold.blocks[0]->node.children = 1;
    assert_string_equal(oc_kv_store_check(&w.store), "sums->children == sums->attached");
    hold.blocks[0]->node.children = 0;
    oc_kv_lease_release(&hold, &w.store);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_a_stalled_tier_is_the_reason_for_every_kind_of_load),
        TEST(test_a_late_set_leases_the_blocks_behind_a_missing_one),
        TEST(test_the_time_of_a_tier_does_not_restart_with_each_part),
        TEST(test_a_load_sleeps_until_a_block_is_unpinned),
        TEST(test_the_end_of_a_fill_wakes_a_load_that_lacks_room),
        TEST(test_a_block_from_a_stalled_fill_wakes_a_handoff),
        TEST(test_a_chain_that_is_read_in_several_runs_keeps_its_links),
        TEST(test_a_sliding_lease_without_a_limit_defers_all_hits),
        TEST(test_a_time_limit_limits_the_deferred_hits),
        TEST(test_a_tier_that_refuses_a_locate_is_neither_believed_nor_asked_again),
        TEST(test_the_saves_of_a_hold_share_one_wait_for_moves),
        TEST(test_a_save_waits_behind_any_chain_of_an_earlier_one),
        TEST(test_a_save_waits_behind_a_queued_one),
        TEST(test_a_later_chain_of_a_save_waits_behind_its_parent),
        TEST(test_a_save_sleeps_until_the_catalog_answers_or_is_late),
        TEST(test_a_save_looks_up_its_evicted_parent_before_it_waits_for_room),
        TEST(test_the_aborted_save_of_one_rank_completes_no_block),
        TEST(test_a_rank_does_not_commit_a_slot_that_another_is_writing),
        TEST(test_a_read_from_ssd_is_a_use_only_when_a_lease_takes_it),
        TEST(test_a_block_that_a_peer_keeps_leaves_no_gap_after_a_refusal),
        TEST(test_a_block_on_ssd_is_evicted_before_an_older_unwritten_moved_in_one),
        TEST(test_every_early_removal_revokes_a_promise),
        TEST(test_a_move_waits_for_peer_reads_for_200_ms),
        TEST(test_no_move_is_postponed_while_a_request_waits_or_memory_is_scarce),
        TEST(test_the_check_names_a_broken_invariant),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
