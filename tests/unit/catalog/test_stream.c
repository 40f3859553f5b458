/* Real block stores and publishers against a host: the timing of updates, repairs, and seeded runs
 * over a network that loses, repeats and delays messages. */
#include "catalog_test.h"
#include "core/kv/block/private.h"
#include "core/kv/catalog/publisher.h"

#undef stop /* a macro of cmocka 2 */

#define OWNERS      3u
#define KEYS        6000u
#define POOL_BLOCKS 3000u
#define HOSTED      0x0fffu
#define LARGE       (UINT64_C(16) << 20)

struct owner {
    unsigned incarnation;
    struct oc_kv_store store;
    struct oc_kv_listener listener;
    struct oc_kv_namespace *ns;
    struct oc_kv_publisher publisher;
    uint64_t call; /* the outstanding one, or 0 */
    /* A mark, and the store's sequence when it was made. */
    bool marked;
    struct oc_kv_mark mark;
    uint64_t mark_sequence;
    uint64_t changed[KEYS]; /* the sequence of each key's last record */
};

struct message {
    struct owner *from; /* NULL: a free place */
    unsigned incarnation, host_incarnation;
    uint64_t call;
    struct oc_kv_update update;
    uint64_t ids[OC_KV_UPDATE_RECORDS], sequences[OC_KV_UPDATE_RECORDS];
};

static const struct oc_kv_digest digest = {{7}};
static struct owner owners[OWNERS];
static struct message network[16];
static struct oc_kv_directory dir;
static unsigned host_incarnation, incarnations;
static uint64_t now_ns, calls, marks_checked;
static struct oc_rng rng;

static uint64_t id_of(uint32_t key) {
    return oc_kv_id(oc_kv_id_seed(&digest), oc_span(&key, sizeof key));
}

static bool hosted(uint32_t key) {
    return (oc_kv_shard_bit(id_of(key)) & HOSTED) != 0;
}

static void on_record(void *arg, const struct oc_kv_store_event *event) {
    const struct oc_kv_record *record = event->record;
    struct owner *o = arg;
    uint32_t key = oc_load32(record->hash.p);

    o->changed[key] = record->sequence;
    if (hosted(key)) {
        oc_kv_publisher_record(&o->publisher, id_of(key), record);
    }
}

static void start(uint64_t seed, uint64_t journal_bytes, uint64_t budget_bytes) {
    const uint64_t block_bytes = OC_KV_BLOCK_BYTES_MIN;

    oc_rng_init(&rng, seed);
    oc_kv_directory_init(&dir, HOSTED, budget_bytes, seed);
    memset(owners, 0, sizeof owners);
    memset(network, 0, sizeof network);
    now_ns = OC_NS_PER_S;
    for (struct owner *o = owners; o < owners + OWNERS; o++) {
        o->incarnation = ++incarnations;
        assert_int_equal(oc_kv_store_init(&o->store, POOL_BLOCKS * block_bytes, seed), 0);
        assert_int_equal(oc_kv_namespace_ref(&o->store, &digest, &block_bytes, 1, &o->ns, NULL), 0);
        assert_int_equal(
            oc_kv_publisher_init(&o->publisher, &o->store, HOSTED, journal_bytes, seed), 0);
        oc_kv_store_listen(&o->store, OC_KV_ON_RECORD, &o->listener, on_record, o);
        oc_kv_publisher_open(&o->publisher);
    }
}

static int stop(void **state) {
    (void)state;
    for (struct owner *o = owners; o < owners + OWNERS; o++) {
        oc_kv_publisher_done(&o->publisher);
        oc_kv_namespace_unref(&o->store, o->ns);
        oc_kv_store_done(&o->store);
    }
    oc_kv_directory_done(&dir);
    return 0;
}

static struct oc_kv_block *find(struct owner *o, uint32_t key) {
    return oc_kv_store_find(&o->store, o->ns, oc_span(&key, sizeof key));
}

/* Saves the block, which may evict another, or discards it if it is there. */
static void toggle(struct owner *o, uint32_t key) {
    struct oc_kv_block *b = find(o, key);

    if (b != NULL) {
        oc_kv_block_ref(&o->store, b);
        oc_kv_block_remove(b, OC_KV_REMOVE_CLEARED);
    } else {
        b = oc_kv_block_seal(&o->store, oc_kv_block_new(&o->store, o->ns, oc_span(&key, 4)));
    }
    oc_kv_block_unref(&o->store, b);
}

/* Toggles the first `count` keys of the host's shards. */
static void toggle_first(struct owner *o, unsigned count) {
    for (uint32_t key = 0; count > 0; key++) {
        if (hosted(key)) {
            toggle(o, key);
            count--;
        }
    }
}

/* The host must agree with the store on every key that has not changed since `sequence`. */
static void expect_shown(struct owner *o, uint64_t sequence, bool may_lack) {
    for (uint32_t key = 0; key < KEYS; key++) {
        const struct oc_kv_block *b = find(o, key);
        uint64_t shown = sequence_shown(&dir, id_of(key), o->incarnation);

        if (o->changed[key] <= sequence && !(may_lack && shown == 0)) {
            assert_int_equal(shown, b != NULL && hosted(key) ? b->sequence : 0);
        }
    }
}

static int apply(unsigned incarnation, const struct oc_kv_update *update, struct oc_kv_ack *ack) {
    const struct oc_kv_uuid owner = uuid_of(incarnation);

    return oc_kv_directory_apply(&dir, &owner, update, ack, NULL);
}

static void answer(struct owner *o, int code, struct oc_kv_ack ack) {
    o->call = 0;
    if (code < 0) {
        oc_kv_publisher_failed(&o->publisher, code, now_ns);
    } else {
        oc_kv_publisher_acked(&o->publisher, ack, now_ns);
    }
}

/* Waits for the next update, and delivers it and its answer. */
static const struct oc_kv_update *exchange(struct owner *o) {
    uint64_t due_ns = oc_kv_publisher_due_ns(&o->publisher);
    struct oc_kv_ack ack = {0};

    assert_int_not_equal(due_ns, UINT64_MAX);
    now_ns = due_ns > now_ns ? due_ns : now_ns;
    const struct oc_kv_update *update = oc_kv_publisher_next(&o->publisher, now_ns);
    int code = apply(o->incarnation, update, &ack);
    answer(o, code, ack);
    return update;
}

static int sync_now(struct owner *o) {
    struct oc_kv_mark mark = oc_kv_publisher_mark(&o->publisher);

    for (unsigned i = 0; oc_kv_publisher_reached(&o->publisher, mark) == OC_AGAIN; i++) {
        assert_in_range(i, 0, 1000);
        exchange(o);
    }
    return oc_kv_publisher_reached(&o->publisher, mark);
}

static void test_changes_go_out_at_once_then_batched_and_idle_streams_rest(void **state) {
    struct owner *o = owners;

    (void)state;
    start(1, LARGE, LARGE);
    assert_true(exchange(o)->commit);
    assert_int_equal(oc_kv_publisher_due_ns(&o->publisher), now_ns + OC_KV_HEARTBEAT_NS);
    now_ns += 5 * MS;
    toggle_first(o, 1);
    assert_true(oc_kv_publisher_due_ns(&o->publisher) <= now_ns);
    assert_int_equal(exchange(o)->count, 1);
    toggle_first(o, 100);
    assert_int_equal(oc_kv_publisher_due_ns(&o->publisher), now_ns + MS);
    o->publisher.members = 1000;
    assert_int_equal(oc_kv_publisher_due_ns(&o->publisher), now_ns + 250 * MS);
    assert_int_equal(exchange(o)->count, 100);
    expect_shown(o, UINT64_MAX, false);
}

static void test_a_lost_reply_costs_one_retry_and_no_snapshot(void **state) {
    struct owner *o = owners;
    struct oc_kv_ack ack;

    (void)state;
    start(1, LARGE, LARGE);
    exchange(o);
    toggle_first(o, 10);
    now_ns += MS;
    assert_int_equal(apply(o->incarnation, oc_kv_publisher_next(&o->publisher, now_ns), &ack), 0);
    toggle_first(o, 20);
    answer(o, OC_E_DEADLINE, ack);
    assert_int_equal(exchange(o)->count, 10);
    assert_int_equal(exchange(o)->count, 20);
    expect_shown(o, UINT64_MAX, false);
    assert_int_equal(o->publisher.stats.snapshots_started, 1);
}

static void test_retries_start_after_10_ms_and_slow_to_one_a_second(void **state) {
    struct owner *o = owners;

    (void)state;
    start(1, LARGE, LARGE);
    for (unsigned i = 0; i < 100; i++) {
        uint64_t pause_ns = i < 7 ? (10 * MS) << i : 1000 * MS;

        assert_int_equal(oc_kv_publisher_next(&o->publisher, now_ns)->generation, 1);
        answer(o, OC_E_PRECONDITION, (struct oc_kv_ack){0});
        assert_in_range(oc_kv_publisher_due_ns(&o->publisher) - now_ns, pause_ns / 4 * 3, pause_ns);
        now_ns += pause_ns;
    }
}

static void test_an_overflow_is_repaired_behind_the_old_inventory(void **state) {
    struct owner *o = owners;

    (void)state;
    start(1, 100 * sizeof(struct oc_kv_journal_entry), LARGE);
    exchange(o);
    toggle_first(o, 100);
    exchange(o);
    assert_int_equal(o->publisher.stats.history_gaps, 0);
    toggle_first(o, 2500);
    assert_int_equal(o->publisher.stats.history_gaps, 1);
    assert_false(exchange(o)->commit);
    assert_int_equal(replicas_shown(&dir), 100);
    toggle_first(o, 90); /* the journal need not last for the whole snapshot */
    assert_false(exchange(o)->commit);
    toggle_first(o, 90);
    assert_int_equal(sync_now(o), 0);
    expect_shown(o, UINT64_MAX, false);
    assert_int_equal(o->publisher.stats.snapshots_started, 2);
}

static void test_new_blocks_are_found_before_a_snapshot_ends(void **state) {
    struct owner *o = owners;
    uint32_t key = KEYS;

    (void)state;
    start(1, LARGE, LARGE);
    toggle_first(o, 2900);
    assert_int_equal(sync_now(o), 0);
    oc_kv_publisher_close(&o->publisher);
    for (unsigned update = 0; update < 2;
         update++) { /* one is saved before it, and one during it */
        while (!hosted(--key)) {
        }
        toggle(o, key);
        if (update == 0) {
            oc_kv_publisher_open(&o->publisher);
        }
        assert_false(exchange(o)->commit);
        expect_shown(o, UINT64_MAX, false);
    }
}

static void test_a_heartbeat_repairs_a_host_that_lost_the_stream(void **state) {
    struct owner *o = owners;

    (void)state;
    start(1, LARGE, LARGE);
    toggle_first(o, 50);
    exchange(o);
    oc_kv_directory_done(&dir);
    oc_kv_directory_init(&dir, HOSTED, LARGE, 2);
    assert_int_equal(exchange(o)->count, 0);
    assert_int_equal(o->publisher.stats.heartbeat_failures, 1);
    assert_true(exchange(o)->commit);
    assert_int_equal(replicas_shown(&dir), 50);

    assert_int_equal(
        apply(o->incarnation, oc_kv_publisher_withdraw(&o->publisher), &(struct oc_kv_ack){0}), 0);
    assert_int_equal(replicas_shown(&dir), 0);
}

static void test_a_full_host_gets_no_snapshots_until_it_has_room(void **state) {
    struct owner *o = &owners[1];

    (void)state;
    start(1, LARGE, UINT64_C(12) * (2 * OC_KV_VIEW_BYTES + 100 * OC_KV_REPLICA_BYTES));
    toggle_first(&owners[0], 2000);
    toggle_first(o, 900);
    assert_int_equal(sync_now(&owners[0]), OC_E_EXHAUSTED);
    assert_int_equal(sync_now(o), OC_E_EXHAUSTED);
    for (uint64_t end_ns = now_ns + 60 * OC_NS_PER_S, n = 0; now_ns < end_ns; n++) {
        assert_int_equal(exchange(o)->count, 0);
        assert_in_range(n, 0, 60);
    }
    oc_kv_store_clear(&owners[0].store);
    assert_int_equal(sync_now(&owners[0]), 0);
    exchange(o);
    assert_true(exchange(o)->commit);
    expect_shown(o, UINT64_MAX, false);
    assert_int_equal(o->publisher.stats.snapshots_started, 2);
}

/* ---- seeded runs ---- */

static bool chance(unsigned one_in) {
    return oc_rng_below(&rng, one_in) == 0;
}

static bool is_current(void *arg, const struct oc_kv_uuid *incarnation) {
    (void)arg;
    for (unsigned i = 0; i < OWNERS; i++) {
        if (oc_load64(incarnation->bytes + 8) == owners[i].incarnation) {
            return true;
        }
    }
    return false;
}

/* It overwrites, and so loses, whatever was at its place in the network. */
static void send_update(struct owner *o) {
    struct message *m = &network[oc_rng_below(&rng, OC_ARRAY_LEN(network))];

    m->update = *oc_kv_publisher_next(&o->publisher, now_ns);
    m->update.ids = memcpy(m->ids, m->update.ids, m->update.count * sizeof m->ids[0]);
    m->update.sequences =
        memcpy(m->sequences, m->update.sequences, m->update.count * sizeof m->sequences[0]);
    m->from = o;
    m->incarnation = o->incarnation;
    m->host_incarnation = host_incarnation;
    m->call = o->call = ++calls;
}

static void deliver(struct message *m) {
    struct owner *o = m->from;
    struct oc_kv_ack ack = {0};
    int code = OC_E_PRECONDITION;

    if (m->host_incarnation == host_incarnation && m->incarnation == o->incarnation) {
        code = apply(m->incarnation, &m->update, &ack);
        assert_true(code == OC_OK || code == OC_E_ABORTED);
    }
    if (m->call == o->call && !chance(10)) {
        answer(o, code, ack);
    }
    m->from = chance(3) ? o : NULL; /* it may arrive again later */
}

static void reopen(struct owner *o) {
    o->call = 0;
    oc_kv_publisher_open(&o->publisher);
}

static void restart_something(struct owner *o, uint64_t budget_bytes) {
    if (chance(2)) {
        o->incarnation = ++incarnations;
        oc_kv_directory_retain(&dir, is_current, NULL);
        reopen(o);
        return;
    }
    if (chance(2)) { /* a new process, rather than only a new registration */
        oc_kv_directory_done(&dir);
        oc_kv_directory_init(&dir, HOSTED, budget_bytes, oc_rng_next(&rng));
    }
    host_incarnation++;
    for (unsigned i = 0; i < OWNERS; i++) {
        reopen(&owners[i]);
    }
}

static void check_mark(struct owner *o, bool may_lack) {
    if (!o->marked && chance(50)) {
        o->marked = true;
        o->mark = oc_kv_publisher_mark(&o->publisher);
        o->mark_sequence = o->store.sequence;
    }
    if (o->marked && oc_kv_publisher_reached(&o->publisher, o->mark) == OC_OK) {
        o->marked = false;
        marks_checked++;
        expect_shown(o, o->mark_sequence, may_lack && o->publisher.phase != OC_KV_STREAM_LIVE);
    }
}

static void random_step(uint64_t budget_bytes) {
    struct owner *o = &owners[oc_rng_below(&rng, OWNERS)];

    now_ns += oc_rng_below(&rng, 5 * MS);
    for (uint64_t n = oc_rng_below(&rng, chance(200) ? 3000 : 8); n > 0; n--) {
        toggle(o, (uint32_t)oc_rng_below(&rng, KEYS));
    }
    uint32_t key = (uint32_t)oc_rng_below(&rng, KEYS);
    if (hosted(key) && find(o, key) != NULL) {
        oc_kv_publisher_use(
            &o->publisher, id_of(key),
            &(struct oc_kv_record){.sequence = find(o, key)->sequence, .present = true});
    }
    if (oc_kv_publisher_due_ns(&o->publisher) <= now_ns) {
        send_update(o);
    } else if (o->call != 0 && chance(10)) {
        answer(o, OC_E_DEADLINE, (struct oc_kv_ack){0});
    }
    for (unsigned i = 0; i < 4; i++) {
        struct message *m = &network[oc_rng_below(&rng, OC_ARRAY_LEN(network))];

        if (m->from != NULL) {
            deliver(m);
        }
    }
    if (chance(400)) {
        restart_something(o, budget_bytes);
    }
    (void)oc_kv_directory_reap(&dir, oc_rng_below(&rng, 50));
    check_mark(o, budget_bytes < LARGE);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        assert_true(dir.shards[s].bytes <= dir.shard_budget_bytes);
    }
}

static void test_seeded_runs_end_with_the_truth(void **state) {
    uint64_t gaps = 0;

    for (uint64_t seed = 1; seed <= 12; seed++) {
        uint64_t budget_bytes = seed % 4 == 0 ? 450000 : LARGE;
        uint64_t blocks = 0;

        print_message("seed %u\n", (unsigned)seed);
        start(seed, seed % 3 == 0 ? LARGE : 4096 * (seed % 3) * (seed % 3), budget_bytes);
        for (unsigned i = 0; i < 4000; i++) {
            random_step(budget_bytes);
        }
        for (struct owner *o = owners; o < owners + OWNERS; o++) {
            if (o->call != 0) {
                answer(o, OC_E_DEADLINE, (struct oc_kv_ack){0});
            }
            int r = sync_now(o);
            assert_true(r == OC_OK || (r == OC_E_EXHAUSTED && budget_bytes < LARGE));
            expect_shown(o, UINT64_MAX, r < 0);
            gaps += o->publisher.stats.history_gaps;
            blocks += o->publisher.blocks;
        }
        assert_true(budget_bytes < LARGE || replicas_shown(&dir) == blocks);
        stop(state);
    }
    assert_true(gaps > 50 && marks_checked > 50);
}

int main(void) {
#define TEST(fn) cmocka_unit_test_teardown(fn, stop)
    const struct CMUnitTest tests[] = {
        TEST(test_changes_go_out_at_once_then_batched_and_idle_streams_rest),
        TEST(test_a_lost_reply_costs_one_retry_and_no_snapshot),
        TEST(test_retries_start_after_10_ms_and_slow_to_one_a_second),
        TEST(test_an_overflow_is_repaired_behind_the_old_inventory),
        TEST(test_new_blocks_are_found_before_a_snapshot_ends),
        TEST(test_a_heartbeat_repairs_a_host_that_lost_the_stream),
        TEST(test_a_full_host_gets_no_snapshots_until_it_has_room),
        cmocka_unit_test(test_seeded_runs_end_with_the_truth),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
