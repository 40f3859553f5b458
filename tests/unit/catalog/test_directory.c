/* Placement, and a host's shards: ordering, staging, the budget and the choice of replicas. */
#include "catalog_test.h"
#include "core/kv/catalog/placement.h"

/* The host has shards 0 and 1, each with room for 100 replicas of one owner. */
#define SHARD_BYTES (OC_KV_VIEW_BYTES + UINT64_C(100) * OC_KV_REPLICA_BYTES)

static struct oc_kv_directory dir;
static struct oc_kv_ack ack;

static int set_up(void **state) {
    (void)state;
    oc_kv_directory_init(&dir, 0x3, 2 * SHARD_BYTES, 1);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_directory_done(&dir);
    return 0;
}

/* An update of the ids from `first` on, which all get the same sequence. */
struct step {
    unsigned owner;
    uint64_t generation, index;
    bool commit;
    uint64_t first;
    size_t count;
    uint64_t sequence;
};

static int apply(struct step s) {
    static uint64_t ids[OC_KV_UPDATE_RECORDS + 1];
    static uint64_t sequences[OC_KV_UPDATE_RECORDS + 1];
    const struct oc_kv_update update = {s.generation, s.index,   s.commit, s.count,
                                        ids,          sequences, NULL};
    const struct oc_kv_uuid owner = uuid_of(s.owner);

    for (size_t i = 0; i < s.count; i++) {
        ids[i] = s.first + i;
        sequences[i] = s.sequence;
    }
    return oc_kv_directory_apply(&dir, &owner, &update, &ack, NULL);
}

#define APPLY(...) assert_int_equal(apply((struct step){__VA_ARGS__}), 0)

static bool is_not(void *arg, const struct oc_kv_uuid *owner) {
    return !oc_kv_uuid_equal(arg, owner);
}

static void leave(struct oc_kv_uuid owner) {
    oc_kv_directory_retain(&dir, is_not, &owner);
}

static void place(struct oc_kv_placement *p, const char *const *nodes, size_t count,
                  unsigned replicas) {
    struct oc_kv_hosts hosts;

    assert_int_equal(oc_kv_hosts_init(&hosts, nodes, count, replicas, NULL), 0);
    oc_kv_placement_init(p, &hosts);
}

/* These values are part of the peer protocol: managers of all builds must agree on them. */
static void test_placement_and_ids_are_stable(void **state) {
    const struct oc_kv_digest ns = {{0}};
    struct oc_kv_placement p;

    (void)state;
    place(&p, (const char *[]){"cache-a", "cache-b"}, 2, 1);
    assert_int_equal(p.fingerprint, 0xafa6ba6d2ffb09bd);
    assert_int_equal(p.shards_of[0], 0x9bdf);
    assert_int_equal(p.shards_of[1], ALL_SHARDS ^ 0x9bdf);
    assert_int_equal(oc_kv_id(oc_kv_id_seed(&ns), OC_SPAN_LIT("block")), 0x5738f4d81962d2ca);
}

static void test_another_host_takes_shards_but_moves_no_others(void **state) {
    const char *nodes[] = {"a", "b", "c", "d"};
    struct oc_kv_placement three;
    struct oc_kv_placement four;

    (void)state;
    place(&three, nodes, 3, 1);
    place(&four, nodes, 4, 1);
    assert_int_not_equal(four.shards_of[3], 0);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        assert_true(four.host_of[s] == 3 || four.host_of[s] == three.host_of[s]);
    }
    assert_int_not_equal(three.fingerprint, four.fingerprint);
    place(&three, (const char *[]){"a", "bc"}, 2, 1);
    place(&four, (const char *[]){"ab", "c"}, 2, 1);
    assert_int_not_equal(three.fingerprint, four.fingerprint);
}

static void test_the_second_replica_is_where_the_shard_would_move(void **state) {
    const char *nodes[] = {"a", "b", "c", "d"};
    struct oc_kv_placement one, two, without_d;

    (void)state;
    place(&one, nodes, 4, 1);
    place(&two, nodes, 4, 2);
    place(&without_d, nodes, 3, 1);
    assert_int_not_equal(one.fingerprint, two.fingerprint);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        unsigned hosts = 0;

        for (unsigned i = 0; i < 4; i++) {
            hosts |= (two.shards_of[i] >> s & 1) << i;
        }
        assert_int_equal(__builtin_popcount(hosts), 2);
        assert_true((hosts & 1u << one.host_of[s]) && (hosts & 1u << without_d.host_of[s]));
    }
}

static void test_a_host_is_complete_when_every_member_has_committed(void **state) {
    (void)state;
    dir.members = 2;
    APPLY(1, 1, 0, true, 1, 10, 5);
    APPLY(2, 1, 0, false, 1, 10, 5);
    assert_false(dir.complete);
    APPLY(2, 1, 1, true, 1, 11, 6);
    assert_true(dir.complete);

    dir.members = 3; /* a newcomer does not undo it */
    APPLY(2, 1, 2, false, 1, 12, 7);
    assert_true(dir.complete);
    dir.members = 2;
    oc_kv_directory_doubt(&dir);
    APPLY(2, 2, 0, true, 1, 12, 7);
    assert_false(dir.complete);
}

static void test_a_host_that_dropped_an_idle_owners_records_is_not_complete(void **state) {
    (void)state;
    dir.members = 2;
    APPLY(1, 1, 0, true, 1, 90, 5);
    APPLY(2, 1, 0, true, 1, 20, 5);
    assert_int_equal(ack.missing, 0);
    assert_false(dir.complete);
}

static void test_a_snapshot_replaces_the_inventory_when_it_commits(void **state) {
    (void)state;
    APPLY(1, 1, 0, false, 1, 10, 5);
    assert_int_equal(sequence_shown(&dir, 1, 1), 5);
    APPLY(1, 1, 1, true, 0, 0, 0);
    assert_int_equal(sequence_shown(&dir, 1, 1), 5);

    APPLY(1, 2, 0, false, 30, 10, 6); /* never committed */
    APPLY(1, 3, 0, false, 10, 10, 7);
    assert_int_equal(sequence_shown(&dir, 9, 1), 5);
    assert_int_equal(sequence_shown(&dir, 10, 1), 7);
    assert_int_equal(sequence_shown(&dir, 11, 1), 7);
    assert_int_equal(sequence_shown(&dir, 30, 1), 0);
    APPLY(1, 3, 1, true, 19, 1, 0);
    assert_int_equal(sequence_shown(&dir, 1, 1), 0);
    assert_int_equal(sequence_shown(&dir, 10, 1), 7);
    assert_int_equal(sequence_shown(&dir, 19, 1), 0);
    assert_int_equal(sequence_shown(&dir, 30, 1), 0);
    assert_int_equal(replicas_shown(&dir), 9);

    APPLY(1, 4, 0, true, 0, 0, 0); /* a withdrawal */
    assert_int_equal(replicas_shown(&dir), 0);
}

static void test_refused_and_repeated_updates_change_nothing(void **state) {
    const struct {
        struct step step;
        int code;
    } cases[] = {
        {{1, 2, 2, false, 1, 1, 0}, OC_OK},        /* the last one again */
        {{1, 2, 1, false, 1, 1, 0}, OC_E_ABORTED}, /* the one before */
        {{1, 2, 0, true, 1, 1, 9}, OC_E_ABORTED},
        {{1, 2, 4, false, 1, 1, 0}, OC_E_ABORTED}, /* a gap */
        {{1, 1, 0, true, 1, 1, 9}, OC_E_ABORTED},  /* an older generation */
        {{1, 3, 3, false, 1, 1, 0}, OC_E_ABORTED}, /* a newer one without its start */
        {{2, 1, 1, true, 1, 1, 9}, OC_E_ABORTED},  /* an unknown owner */
        {{1, 2, 3, true, 1, 1, 0}, OC_E_INVALID},  /* nothing to commit */
        {{2, 0, 0, true, 1, 1, 9}, OC_E_INVALID},
        {{1, 2, 3, false, 1, OC_KV_UPDATE_RECORDS + 1, 0}, OC_E_INVALID},
        {{1, 2, 3, false, id_in(2, 0) - 1, 2, 9}, OC_E_INVALID}, /* ends in another's shard */
    };

    (void)state;
    APPLY(1, 2, 0, true, 1, 1, 5);
    APPLY(1, 2, 1, false, 2, 1, 6);
    APPLY(1, 2, 2, false, 3, 1, 7);
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        assert_int_equal(apply(cases[i].step), cases[i].code);
        assert_int_equal(sequence_shown(&dir, 1, 1), 5);
        assert_int_equal(dir.shards[0].bytes, OC_KV_VIEW_BYTES + 3 * OC_KV_REPLICA_BYTES);
        assert_int_equal(dir.shards[1].bytes, 0);
        assert_int_equal(dir.owners_by_incarnation.count, 1);
    }
    APPLY(1, 2, 3, false, 1, 1, 0);
    assert_int_equal(sequence_shown(&dir, 1, 1), 0);
}

static void test_a_full_shard_reports_what_it_left_out_and_when_it_has_room(void **state) {
    (void)state;
    APPLY(1, 1, 0, true, 1, 50, 100);
    assert_false(ack.wants_uses);
    APPLY(1, 1, 1, false, 51, 50, 200);
    assert_int_equal(dir.shards[0].bytes, SHARD_BYTES);
    assert_true(ack.missing == 0 && ack.wants_uses);

    /* A small owner gets its room from the large one: 28 replicas pay for 20 and their view. */
    APPLY(2, 1, 0, true, 1, 20, 6);
    assert_int_equal(ack.missing, 0);
    APPLY(1, 1, 2, false, id_in(1, 1), 20, 300); /* the other shard has its own budget */
    assert_true(ack.missing == 28 && !ack.has_room);
    assert_int_equal(replicas_shown(&dir), 112);
    assert_true(dir.shards[0].refused == 28 && dir.shards[0].dropped == 28);
    APPLY(1, 1, 3, false, 1, 50, 0); /* 28 of these were left out */
    assert_int_equal(ack.missing, 0);

    APPLY(1, 2, 0, false, 1, 72, 1000);
    APPLY(1, 2, 1, false, 101, 10, 5); /* too old to displace any */
    APPLY(1, 2, 2, true, 201, 5, 0);   /* blocks that left before the scan reached them */
    assert_true(ack.missing == 10 && !ack.has_room);
    assert_true(dir.shards[0].refused == 38 && dir.shards[0].dropped == 28);
    APPLY(2, 1, 1, false, 1, 20, 0);
    APPLY(1, 2, 3, false, 0, 0, 0);
    assert_true(ack.missing == 10 && ack.has_room);
}

static void test_the_default_budget_leaves_room_for_the_pool(void **state) {
    const uint64_t gib = UINT64_C(1) << 30;

    (void)state;
    assert_int_equal(oc_kv_directory_default_budget(1024 * gib, 800 * gib), 28 * gib);
    assert_int_equal(oc_kv_directory_default_budget(31 * gib, 30 * gib), gib / 4);
    assert_int_equal(oc_kv_directory_default_budget(0, 30 * gib), gib / 4);
}

static void test_a_snapshot_fits_wherever_the_inventory_did(void **state) {
    (void)state;
    APPLY(1, 1, 0, true, 1, 100, 5);
    APPLY(1, 2, 0, false, 201, 30, 6);
    assert_in_range(replicas_shown(&dir), 60, 70); /* it took only the room that it needed */
    APPLY(1, 2, 1, true, 231, 70, 6);
    assert_int_equal(ack.missing, 0);
    assert_int_equal(replicas_shown(&dir), 100);
    assert_int_equal(dir.shards[0].bytes, SHARD_BYTES);
}

static void test_a_departed_owner_vanishes_at_once_and_is_freed_in_steps(void **state) {
    (void)state;
    APPLY(1, 1, 0, true, 1, 50, 5);
    APPLY(2, 1, 0, true, 1, 10, 6);
    APPLY(1, 2, 0, false, 1, 10, 7);
    leave(uuid_of(1));
    assert_int_equal(sequence_shown(&dir, 1, 1), 0);
    assert_int_equal(replicas_shown(&dir), 10);
    assert_true(oc_kv_directory_reap(&dir, 25));
    assert_int_equal(dir.reaped_replicas, 25);
    assert_false(oc_kv_directory_reap(&dir, 100));
    assert_int_equal(dir.reaped_replicas, 60);
    assert_int_equal(dir.reaped_keys, 40);
    assert_int_equal(dir.shards[0].keys.count, 10);
    assert_int_equal(dir.shards[0].bytes, OC_KV_VIEW_BYTES + 10 * OC_KV_REPLICA_BYTES);
    assert_int_equal(sequence_shown(&dir, 1, 2), 6);

    leave(uuid_of(2));
    APPLY(3, 1, 0, true, 1, 100, 8); /* garbage does not keep it out */
    assert_int_equal(ack.missing, 0);
}

static void test_lookups_filter_before_the_cap_and_spread(void **state) {
    struct oc_kv_candidate row[OC_KV_CANDIDATES_MAX];
    struct oc_kv_candidate next_row[OC_KV_CANDIDATES_MAX];
    unsigned firsts[11] = {0};

    (void)state;
    for (unsigned owner = 1; owner <= 10; owner++) {
        APPLY(owner, 1, 0, true, 1, 1, owner);
    }
    for (unsigned owner = 10; owner >= 1; owner--) {
        APPLY(owner, 1, 1, false, id_in(1, 1), 1, owner);
    }
    for (unsigned n = 1; n <= 1000; n++) {
        const struct oc_kv_uuid requester = uuid_of(n);

        assert_int_equal(oc_kv_directory_locate(&dir, 1, &requester, row), 4);
        assert_int_equal(oc_kv_directory_locate(&dir, id_in(1, 1), &requester, next_row), 4);
        assert_memory_equal(row, next_row, sizeof row);
        for (size_t i = 0; i < 4; i++) {
            assert_int_not_equal(row[i].sequence, n);
        }
        firsts[row[0].sequence]++;
    }
    for (unsigned owner = 1; owner <= 10; owner++) {
        assert_in_range(firsts[owner], 60, 140); /* 100 each, give or take four deviations */
    }
    for (unsigned owner = 1; owner <= 6; owner++) {
        leave(uuid_of(owner));
    }
    for (unsigned owner = 7; owner <= 10; owner++) {
        assert_int_equal(sequence_shown(&dir, 1, owner), owner);
    }
}

static void test_tables_grow_and_shrink_with_their_replicas(void **state) {
    const size_t page = OC_KV_UPDATE_RECORDS;
    const size_t pages = 100;

    (void)state;
    oc_kv_directory_done(&dir);
    oc_kv_directory_init(&dir, 0x1, 1 << 30, 1);
    for (size_t i = 0; i < pages; i++) {
        APPLY(1, 1, i, i == 0, i * page, page, i + 1);
    }
    assert_int_equal(dir.shards[0].keys.buckets, pages * page);
    for (size_t i = 1; i < pages; i++) {
        assert_int_equal(sequence_shown(&dir, i * page + i, 1), i + 1);
        APPLY(1, 1, pages + i - 1, false, i * page, page, 0);
    }
    assert_int_equal(dir.shards[0].keys.buckets, page + page / 2);
    for (uint64_t id = 0; id < 2 * page; id++) {
        assert_int_equal(sequence_shown(&dir, id, 1), id < page);
    }
}

int main(void) {
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_placement_and_ids_are_stable),
        TEST(test_the_second_replica_is_where_the_shard_would_move),
        TEST(test_a_host_is_complete_when_every_member_has_committed),
        TEST(test_a_host_that_dropped_an_idle_owners_records_is_not_complete),
        TEST(test_another_host_takes_shards_but_moves_no_others),
        TEST(test_a_snapshot_replaces_the_inventory_when_it_commits),
        TEST(test_refused_and_repeated_updates_change_nothing),
        TEST(test_a_full_shard_reports_what_it_left_out_and_when_it_has_room),
        TEST(test_the_default_budget_leaves_room_for_the_pool),
        TEST(test_a_snapshot_fits_wherever_the_inventory_did),
        TEST(test_a_departed_owner_vanishes_at_once_and_is_freed_in_steps),
        TEST(test_lookups_filter_before_the_cap_and_spread),
        TEST(test_tables_grow_and_shrink_with_their_replicas),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
