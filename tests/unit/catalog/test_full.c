/* What full hosts keep, measured in prefixes that are found whole. The shards lie on two hosts,
 * which decide without each other. */
#include "catalog_test.h"

#define LENGTH      100u /* blocks of a prefix */
#define ROOM        500u /* prefixes that fit */
#define SAVED       (3 * ROOM)
#define SHARD_BYTES (UINT64_C(1) * ROOM * LENGTH / OC_KV_SHARDS * OC_KV_REPLICA_BYTES)

static struct oc_kv_directory hosts[2];
static struct { uint64_t sequence, restarts, updates[2]; } owners[4];

static int set_up(void **state) {
    (void)state;
    oc_kv_directory_init(&hosts[0], 0x00ff, 8 * SHARD_BYTES, 1);
    oc_kv_directory_init(&hosts[1], 0xff00, 8 * SHARD_BYTES, 2);
    memset(owners, 0, sizeof owners);
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_directory_done(&hosts[0]);
    oc_kv_directory_done(&hosts[1]);
    return 0;
}

static uint64_t id_of(unsigned owner, uint64_t block) {
    return oc_kv_mix((uint64_t)owner << 32 | block);
}

static struct oc_kv_ack send_update(unsigned owner, unsigned host, struct oc_kv_update update) {
    const struct oc_kv_uuid uuid = uuid_of(owner);
    struct oc_kv_ack ack;

    update.generation = 1 + owners[owner].restarts;
    update.index = owners[owner].updates[host]++;
    assert_int_equal(oc_kv_directory_apply(&hosts[host], &uuid, &update, &ack, NULL), 0);
    return ack;
}

/* An owner's block n has the sequence n + 1. */
static void send_block(unsigned owner, uint64_t block) {
    uint64_t id = id_of(owner, block), sequence = block + 1;

    send_update(owner, oc_kv_shard(id) / 8,
                (struct oc_kv_update){.count = 1, .ids = &id, .sequences = &sequence});
}

/* Returns the blocks that are missing. */
static uint64_t send_empty(unsigned owner, bool commit) {
    const struct oc_kv_update update = {.commit = commit};

    return send_update(owner, 0, update).missing + send_update(owner, 1, update).missing;
}

static void save(unsigned owner, unsigned prefixes) {
    if (owners[owner].sequence == 0) {
        send_empty(owner, true);
    }
    for (unsigned i = 0; i < prefixes * LENGTH; i++) {
        send_block(owner, owners[owner].sequence++);
    }
}

/* It looks them up, which uses them. */
static unsigned whole(unsigned owner, unsigned first, unsigned count) {
    unsigned sum = 0;

    for (uint64_t prefix = first; prefix < first + count; prefix++) {
        unsigned found = 0;

        for (unsigned i = 0; i < LENGTH; i++) {
            uint64_t id = id_of(owner, prefix * LENGTH + i);

            found += sequence_shown(&hosts[oc_kv_shard(id) / 8], id, owner) != 0;
        }
        sum += found == LENGTH;
    }
    return sum;
}

/* A shard's part of the blocks deviates by 1.8 %, and the fullest of the 16 decides. */
static void expect_newest(unsigned owner, unsigned saved, unsigned room) {
    unsigned most = room * 9 / 10;

    assert_int_equal(whole(owner, saved - most, most), most);
    print_message("%u prefixes of owner %u are whole\n", whole(owner, 0, saved), owner);
}

static void test_the_newest_prefixes_stay_whole(void **state) {
    (void)state;
    save(0, SAVED);
    expect_newest(0, SAVED, ROOM);
    assert_int_equal(send_empty(0, false) + replicas_shown(&hosts[0]) + replicas_shown(&hosts[1]),
                     SAVED * LENGTH);
}

static void test_also_after_a_snapshot_in_any_order(void **state) {
    (void)state;
    for (uint64_t i = 0; i < (uint64_t)SAVED * LENGTH; i++) {
        send_block(0, i * 92717 % ((uint64_t)SAVED * LENGTH)); /* a prime, so every block once */
    }
    send_empty(0, true);
    expect_newest(0, SAVED, ROOM);
}

static void test_owners_share_the_room_and_a_small_one_loses_nothing(void **state) {
    (void)state;
    save(0, 50);
    save(1, SAVED);
    save(2, SAVED);
    save(3, 50);
    assert_int_equal(whole(0, 0, 50) + whole(3, 0, 50), 100);
    assert_int_equal(send_empty(0, false) + send_empty(3, false), 0);
    expect_newest(1, SAVED, (ROOM - 100) / 2);
    expect_newest(2, SAVED, (ROOM - 100) / 2);
}

static void test_used_prefixes_outlast_a_flood(void **state) {
    (void)state;
    save(0, 100);
    assert_int_equal(whole(0, 0, 100), 100);
    save(0, SAVED);
    assert_int_equal(whole(0, 0, 100), 100);
    expect_newest(0, 100 + SAVED, ROOM - 100);
}

static void test_prefixes_that_were_used_long_ago_make_room(void **state) {
    (void)state;
    save(0, ROOM);
    assert_in_range(whole(0, 0, ROOM), ROOM * 9 / 10, ROOM);
    save(0, SAVED);
    expect_newest(0, ROOM + SAVED, ROOM * 3 / 4);
}

static void test_a_beginning_that_its_owner_uses_comes_back(void **state) {
    (void)state;
    save(0, SAVED);
    assert_int_equal(whole(0, 0, 1), 0);
    for (unsigned i = 0; i < LENGTH; i++) {
        send_block(0, i);
    }
    save(0, SAVED);
    assert_int_equal(whole(0, 0, 1), 1);
    assert_int_equal(send_empty(0, false) + replicas_shown(&hosts[0]) + replicas_shown(&hosts[1]),
                     2 * SAVED * LENGTH);
}

/* Its sequence stands still, so only the order of the uses tells them apart. */
static void test_an_owner_that_only_reads_keeps_what_it_read_last(void **state) {
    (void)state;
    save(0, SAVED);
    for (unsigned i = 0; i < 2 * ROOM * LENGTH; i++) {
        send_block(0, i);
    }
    expect_newest(0, 2 * ROOM, ROOM);
}

/* The two inventories fit, but not a second copy of one. */
static void test_a_snapshot_costs_another_owner_nothing(void **state) {
    const unsigned each = ROOM * 2 / 5;

    (void)state;
    save(0, each);
    save(1, each);
    owners[1].restarts++;
    owners[1].updates[0] = owners[1].updates[1] = 0;
    for (unsigned i = 0; i < each * LENGTH; i++) {
        send_block(1, i);
    }
    save(0, 20);
    assert_int_equal(send_empty(1, true) + send_empty(0, false), 0);
    assert_int_equal(whole(0, 0, each + 20) + whole(1, 0, each), 2 * each + 20);
}

static void test_an_idle_prefix_stays_the_oldest_while_the_ticks_wrap(void **state) {
    (void)state;
    save(0, 1);
    /* Its age ends at three quarters of the ticks' range, where it would pass for the newest. */
    for (unsigned leap = 0; leap < 28; leap++) {
        owners[0].sequence += UINT64_C(1) << 32;
        for (uint64_t block = 0; block < 1000; block++) {
            uint64_t id = id_of(1, block), sequence = ++owners[0].sequence;

            send_update(0, oc_kv_shard(id) / 8,
                        (struct oc_kv_update){.count = 1, .ids = &id, .sequences = &sequence});
        }
    }
    save(0, SAVED);
    assert_int_equal(whole(0, 0, 1), 0);
}

int main(void) {
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_the_newest_prefixes_stay_whole),
        TEST(test_also_after_a_snapshot_in_any_order),
        TEST(test_owners_share_the_room_and_a_small_one_loses_nothing),
        TEST(test_used_prefixes_outlast_a_flood),
        TEST(test_prefixes_that_were_used_long_ago_make_room),
        TEST(test_a_beginning_that_its_owner_uses_comes_back),
        TEST(test_an_owner_that_only_reads_keeps_what_it_read_last),
        TEST(test_a_snapshot_costs_another_owner_nothing),
        TEST(test_an_idle_prefix_stays_the_oldest_while_the_ticks_wrap),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
