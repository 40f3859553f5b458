/* Cold lookups: batching, coalescing, the limit of four hosts, deadlines and cancellation. */
#include "catalog_test.h"
#include "core/kv/catalog/finder.h"

#define HOSTS    8u
#define KEYS_MAX 4096u

static const struct oc_kv_digest ns = {{1}};
static struct oc_kv_placement placement;
static struct oc_kv_finder finder;
static uint64_t now_ns;

struct caller {
    struct oc_kv_locate *locate;
    unsigned partial, ended;
    int code;
    struct caller *cancels; /* in its first callback */
};

static int set_up(void **state) {
    (void)state;
    placement = (struct oc_kv_placement){.host_count = HOSTS};
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        placement.host_of[s] = (uint8_t)(s % HOSTS);
        placement.shards_of[s % HOSTS] |= 1u << s;
    }
    oc_kv_finder_init(&finder, &placement, 1);
    now_ns = 0;
    return 0;
}

static void end_all(int code) {
    for (unsigned host = 0; host < HOSTS; host++) {
        struct oc_kv_batch *b;

        while ((b = oc_kv_finder_any(&finder, host)) != NULL) {
            oc_kv_batch_end(b, code, now_ns);
        }
    }
}

static int tear_down(void **state) {
    (void)state;
    for (unsigned host = 0; host < HOSTS; host++) {
        assert_int_equal(finder.hosts[host].bytes, 0);
    }
    oc_kv_finder_done(&finder);
    return 0;
}

static void on_located(void *arg, int code) {
    struct caller *c = arg;

    c->partial += code == OC_AGAIN;
    c->ended += code != OC_AGAIN;
    c->code = code;
    if (c->cancels != NULL) {
        oc_kv_finder_cancel(OC_TAKE(c->cancels)->locate);
    }
}

static unsigned absent_hosts;

static int triage(void *arg, uint64_t id) {
    (void)arg;
    return (absent_hosts & 1u << oc_kv_placement_host(&placement, id)) != 0 ? OC_E_UNAVAILABLE
                                                                            : OC_AGAIN;
}

/* Locates `count` keys of each host in the set. Different salts give different keys. */
static int locate(struct caller *c, unsigned hosts, size_t count, uint32_t salt) {
    static uint64_t hashes[KEYS_MAX];
    static uint8_t lengths[KEYS_MAX];
    struct oc_kv_lookup lookup = {.ns = &ns, .triage = triage, .fn = on_located, .arg = c};
    size_t taken[HOSTS] = {0};
    size_t n = 0;

    for (uint64_t hash = (uint64_t)salt << 32; n < count * (unsigned)__builtin_popcount(hosts);
         hash++) {
        uint64_t id = oc_kv_id(oc_kv_id_seed(&ns), oc_span(&hash, sizeof hash));
        unsigned host = oc_kv_placement_host(&placement, id);

        if ((hosts & 1u << host) != 0 && taken[host]++ < count) {
            lengths[n] = sizeof hash;
            hashes[n++] = hash;
        }
    }
    lookup.keys = (struct oc_kv_keys){lengths, (const uint8_t *)hashes, n};
    int r = oc_kv_finder_locate(&finder, &lookup, now_ns, &c->locate);
    memset(hashes, 0, n * sizeof hashes[0]); /* the finder must have copied them */
    return r;
}

static size_t batch_count(void) {
    size_t count = 0;

    for (unsigned host = 0; host < HOSTS; host++) {
        count += finder.hosts[host].batches.count;
    }
    return count;
}

static size_t send_all(struct oc_kv_batch **ret) {
    struct oc_kv_batch *b;
    size_t n = 0;

    while ((b = oc_kv_finder_next(&finder, now_ns)) != NULL) {
        ret[n++] = b;
    }
    return n;
}

static void test_keys_are_grouped_by_host_in_batches_of_128(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c = {0};
    size_t keys[HOSTS] = {0};

    (void)state;
    assert_int_equal(locate(&c, 0x3, 257, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 6);
    for (size_t i = 0; i < 6; i++) {
        struct oc_kv_batch *b = sent[i];
        struct oc_kv_keys rest = b->keys;
        unsigned shards = 0;

        assert_int_equal(rest.count, keys[b->host] < 256 ? 128 : 1);
        keys[b->host] += rest.count;
        for (size_t k = 0; rest.count > 0; k++) {
            assert_int_equal(b->ids[k], oc_kv_id(oc_kv_id_seed(&b->ns), oc_kv_keys_next(&rest)));
            shards |= oc_kv_shard_bit(b->ids[k]);
        }
        assert_int_equal(b->shards, shards);
        assert_int_equal(shards & ~placement.shards_of[b->host], 0);
        oc_kv_batch_end(b, OC_OK, now_ns);
    }
    assert_true(keys[0] == 257 && keys[1] == 257);
    assert_true(c.partial == 5 && c.ended == 1 && c.code == OC_OK);
}

static void test_identical_batches_share_a_call_until_it_ends(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c[4] = {0};

    (void)state;
    assert_int_equal(locate(&c[0], 0x1, 10, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 1);
    assert_int_equal(locate(&c[1], 0x1, 10, 0), OC_AGAIN);
    assert_int_equal(locate(&c[2], 0x1, 9, 0), OC_AGAIN);
    assert_int_equal(send_all(sent + 1), 1);
    assert_int_equal(finder.coalesced, 1);
    oc_kv_batch_end(sent[0], OC_OK, now_ns);
    assert_true(c[0].ended == 1 && c[1].ended == 1 && c[2].ended == 0);
    assert_int_equal(locate(&c[3], 0x1, 10, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 1);
    end_all(OC_OK);
}

static void test_at_most_four_hosts_are_asked_and_they_take_turns(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c[2] = {0};

    (void)state;
    assert_int_equal(locate(&c[0], 0x0f, 1, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 4);
    assert_int_equal(locate(&c[1], 0x11, 1, 1), OC_AGAIN);
    assert_int_equal(send_all(sent + 4), 0);
    assert_int_equal(sent[0]->host, 0);
    oc_kv_batch_end(sent[0], OC_OK, now_ns);
    assert_int_equal(send_all(sent), 1);
    assert_int_equal(sent[0]->host, 4);
    end_all(OC_OK);
}

static void test_a_hung_host_delays_nobody_else_and_its_queue_is_limited(void **state) {
    static struct caller stuck[2000];
    struct oc_kv_batch *sent[64];
    struct caller other = {0};
    uint64_t due_ns;
    uint32_t n = 0;

    (void)state;
    while (locate(&stuck[n], 0x1, 128, n) == OC_AGAIN) {
        assert_in_range(++n, 1, OC_ARRAY_LEN(stuck) - 1);
    }
    assert_in_range(finder.hosts[0].bytes, 2000000, OC_KV_FINDER_BYTES / HOSTS);
    assert_int_equal(locate(&other, 0x1, 128, n), OC_E_EXHAUSTED);
    assert_int_equal(send_all(sent), OC_KV_FINDER_HOST_CALLS);

    now_ns = 1000 * MS;
    assert_int_equal(locate(&other, 0xfe, 10, 0), OC_AGAIN);
    while (send_all(sent) > 0) {
        for (unsigned host = 1; host < HOSTS; host++) {
            if (finder.hosts[host].calls > 0) {
                oc_kv_batch_end(oc_kv_finder_any(&finder, host), OC_OK, now_ns);
            }
        }
    }
    assert_true(other.ended == 1 && other.code == OC_OK);

    for (uint32_t i = 0; i < n; i++) { /* sent or not, all have the one deadline */
        struct oc_kv_batch *b = oc_kv_finder_expiring(&finder, &due_ns);

        assert_int_equal(due_ns, 3000 * MS);
        oc_kv_batch_end(b, OC_E_DEADLINE, due_ns);
        assert_true(stuck[i].ended == 1 && stuck[i].code == OC_E_DEADLINE);
    }
    assert_null(oc_kv_finder_expiring(&finder, &due_ns));
}

static void test_four_hung_hosts_make_way_for_a_fifth(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c[3] = {0};
    uint64_t due_ns;

    (void)state;
    assert_int_equal(locate(&c[0], 0x0f, 1, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 4);
    assert_int_equal(locate(&c[1], 0x10, 1, 0), OC_AGAIN);
    assert_ptr_equal(oc_kv_finder_expiring(&finder, &due_ns), sent[0]);
    assert_int_equal(due_ns, OC_KV_FINDER_SILENCE_NS);
    now_ns = due_ns;
    oc_kv_batch_end(sent[0], OC_E_DEADLINE, now_ns);
    assert_int_equal(send_all(sent), 1);
    assert_int_equal(sent[0]->host, 4);

    assert_int_equal(locate(&c[2], 0x01, 1, 1), OC_AGAIN); /* a hung host displaces nobody */
    assert_non_null(oc_kv_finder_expiring(&finder, &due_ns));
    assert_int_equal(due_ns, 3000 * MS);
    end_all(OC_OK);
    assert_true(c[0].code == OC_E_DEADLINE && c[1].code == OC_OK);
}

static void test_an_absent_host_fails_only_its_keys(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c = {0};

    (void)state;
    absent_hosts = 0x1;
    assert_int_equal(locate(&c, 0x1, 5, 0), OC_E_UNAVAILABLE);
    assert_int_equal(locate(&c, 0x3, 5, 0), OC_AGAIN);
    absent_hosts = 0;
    assert_int_equal(send_all(sent), 1);
    oc_kv_batch_end(sent[0], OC_OK, now_ns);
    assert_true(c.ended == 1 && c.code == OC_E_UNAVAILABLE);
}

static void test_cancelling_keeps_only_calls_that_were_sent(void **state) {
    struct oc_kv_batch *sent[64];
    struct caller c[3] = {0};

    (void)state;
    assert_int_equal(locate(&c[0], 0xff, 1, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 4);
    oc_kv_finder_cancel(c[0].locate);
    assert_int_equal(batch_count(), 4);
    end_all(OC_OK);
    assert_int_equal(c[0].partial + c[0].ended, 0);

    /* From a callback: another waiter of the same batch, and then the caller itself. */
    c[0].cancels = &c[1];
    c[2].cancels = &c[2];
    for (size_t i = 0; i < 3; i++) {
        assert_int_equal(locate(&c[i], 0x3, 1, 0), OC_AGAIN);
    }
    end_all(OC_OK);
    assert_true(c[0].ended == 1 && c[1].partial + c[1].ended == 0);
    assert_true(c[2].partial == 1 && c[2].ended == 0);
}

/* Host 0 is local and has every shard. Hosts 1 and 2 have half of them each. */
static void replicate(void) {
    placement = (struct oc_kv_placement){.host_count = 3, .shards_of = {0xffff, 0xff, 0xff00}};
    oc_kv_finder_init(&finder, &placement, 1);
    finder.standings.hosts[0].local = true;
    for (unsigned host = 0; host < 3; host++) {
        oc_kv_standings_heard(&finder.standings, host, true, now_ns);
    }
}

/* Returns the call to host 0, and those to the others once that is slow. */
static void locate_and_hedge(struct caller *c, struct oc_kv_batch *sent[3]) {
    replicate();
    assert_int_equal(locate(c, 0x1, 64, 0), OC_AGAIN);
    assert_int_equal(send_all(sent), 1);
    assert_int_equal(oc_kv_finder_hedge(&finder, now_ns), OC_KV_FINDER_HEDGE_NS);
    assert_int_equal(batch_count(), 1);
    now_ns = OC_KV_FINDER_HEDGE_NS;
    (void)oc_kv_finder_hedge(&finder, now_ns);
    assert_int_equal(send_all(sent + 1), 2);
    assert_int_equal(sent[1]->keys.count + sent[2]->keys.count, 64);
}

static void test_the_first_answer_for_each_key_counts(void **state) {
    static const struct {
        unsigned order[3];
        int codes[3];
        unsigned ends_after;
        int code;
    } cases[] = {
        {{1, 2, 0}, {OC_OK, OC_OK, OC_E_DEADLINE}, 2, OC_OK},
        {{0, 1, 2}, {OC_OK, OC_E_UNAVAILABLE, OC_OK}, 1, OC_OK},
        {{1, 0, 2}, {OC_E_UNAVAILABLE, OC_OK, OC_OK}, 2, OC_OK},
        {{0, 1, 2}, {OC_E_DEADLINE, OC_OK, OC_OK}, 3, OC_OK},
        {{1, 2, 0}, {OC_OK, OC_E_UNAVAILABLE, OC_E_DEADLINE}, 3, OC_E_DEADLINE},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        struct oc_kv_batch *sent[3];
        struct caller c = {0};

        now_ns = 0;
        locate_and_hedge(&c, sent);
        for (unsigned k = 0; k < 3; k++) {
            oc_kv_batch_end(sent[cases[i].order[k]], cases[i].codes[k], now_ns);
            assert_int_equal(c.ended, k + 1 >= cases[i].ends_after);
        }
        assert_int_equal(c.code, cases[i].code);
        oc_kv_finder_done(&finder);
    }
}

static unsigned first_choice(void) {
    return oc_kv_standings_route(&finder.standings, 0, now_ns).host_of[0];
}

static void test_a_host_that_failed_is_avoided_until_it_has_caught_up(void **state) {
    struct oc_kv_standings *s = &finder.standings;

    (void)state;
    replicate();
    assert_int_equal(first_choice(), 0);
    oc_kv_standings_failed(s, 0, ++now_ns);
    now_ns += 60 * OC_NS_PER_S;
    assert_int_equal(first_choice(), 1);
    oc_kv_standings_heard(s, 0, true, now_ns);
    assert_int_equal(first_choice(), 1);
    now_ns += OC_KV_CATCH_UP_NS;
    assert_int_equal(first_choice(), 0);

    oc_kv_standings_reset(s, 0);
    assert_true(first_choice() == 1 && !oc_kv_standings_ready(s));
    oc_kv_standings_failed(s, 1, now_ns);
    assert_int_equal(first_choice(), 0);
    s->hosts[0].absent = s->hosts[1].absent = true;
    assert_int_equal(first_choice(), OC_KV_NO_HOST);
}

int main(void) {
#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)
    const struct CMUnitTest tests[] = {
        TEST(test_keys_are_grouped_by_host_in_batches_of_128),
        TEST(test_identical_batches_share_a_call_until_it_ends),
        TEST(test_at_most_four_hosts_are_asked_and_they_take_turns),
        TEST(test_a_hung_host_delays_nobody_else_and_its_queue_is_limited),
        TEST(test_four_hung_hosts_make_way_for_a_fifth),
        TEST(test_an_absent_host_fails_only_its_keys),
        TEST(test_cancelling_keeps_only_calls_that_were_sent),
        TEST(test_the_first_answer_for_each_key_counts),
        TEST(test_a_host_that_failed_is_avoided_until_it_has_caught_up),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
