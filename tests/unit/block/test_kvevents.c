/* The holders of a prefix, the budget of descriptions, and the size of event batches. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/events/batch.h"
#include "core/kv/events/holders.h"

/* Each word lists the owners of one block. */
static size_t prefix_of(const char *lists, char owner) {
    struct oc_kv_holders h = {0};

    for (const char *at = lists; *at != '\0'; at += *at == ' ') {
        struct oc_kv_candidate list[OC_KV_CANDIDATES_MAX] = {0};
        size_t count = 0;

        while (*at > ' ') {
            list[count++].owner.bytes[0] = (uint8_t)*at++;
        }
        oc_kv_holders_add(&h, list, count);
    }
    for (size_t i = 0; i < h.count; i++) {
        if (h.items[i].owner.bytes[0] == (uint8_t)owner) {
            return h.items[i].blocks;
        }
    }
    return 0;
}

static void test_holders(void **state) {
    (void)state;
    assert_int_equal(prefix_of("ab ab a", 'a'), 3);
    assert_int_equal(prefix_of("ab ab a", 'b'), 2);
    assert_int_equal(prefix_of("ab b ab", 'a'), 1);
    assert_int_equal(prefix_of("b ab ab", 'a'), 0);
    /* A full list leaves out owners. */
    assert_int_equal(prefix_of("abcd abcd e", 'e'), 3);
    assert_int_equal(prefix_of("ae abcd ae", 'e'), 3);
    assert_int_equal(prefix_of("ae abcd a", 'e'), 1);
    assert_int_equal(prefix_of("a abcd b", 'b'), 0);
}

static void test_the_oldest_descriptions_go_first(void **state) {
    static const uint32_t tokens[1000] = {7};
    const struct oc_kv_description what = {true, 9, tokens, 1000};
    const struct oc_kv_digest name = {{1}}, other = {{2}};
    struct oc_kv_descriptions d;

    (void)state;
    oc_kv_descriptions_init(&d, 10000, 1); /* two of 4,000 bytes fit */
    for (const char *key = "abac"; *key != '\0'; key++) {
        oc_kv_descriptions_put(&d, &name, oc_span(key, 1), &what);
    }
    assert_int_equal(oc_kv_descriptions_find(&d, &name, OC_SPAN_LIT("a"))->tokens[0], 7);
    assert_int_equal(oc_kv_descriptions_find(&d, &name, OC_SPAN_LIT("c"))->parent, 9);
    assert_null(oc_kv_descriptions_find(&d, &name, OC_SPAN_LIT("b")));
    assert_null(oc_kv_descriptions_find(&d, &other, OC_SPAN_LIT("a")));
    oc_kv_descriptions_done(&d);
}

static void test_the_largest_events_fit_a_batch(void **state) {
    static struct oc_kv_event_batch b = {.medium = "0123456789012345678901234567890",
                                         .keeps_codes = true};
    static uint32_t tokens[OC_KV_BLOCK_TOKENS_MAX];
    const struct oc_kv_event_origin origin = {0};
    uint64_t hash = 0;
    bool due = false;

    (void)state;
    memset(tokens, 0xff, sizeof tokens);
    while (b.len < OC_KV_EVENTS_DUE_BYTES - 300) {
        assert_false(oc_kv_event_batch_add(&b, OC_KV_EVENT_STORED, 0, &origin,
                                           &(struct oc_kv_description){false, 0, tokens, 1}));
    }
    for (; !due; hash++) {
        const struct oc_kv_description what = {
            true, hash, tokens, hash < OC_KV_EVENT_BLOCKS ? 32 : OC_KV_BLOCK_TOKENS_MAX};

        due = oc_kv_event_batch_add(&b, OC_KV_EVENT_STORED, hash + 1, &origin, &what);
    }
    assert_int_equal(hash, OC_KV_EVENT_BLOCKS + 1);
    struct oc_kv_event_payload payload = oc_kv_event_batch_take(&b, 0);
    assert_true(payload.len > OC_KV_EVENTS_DUE_BYTES + 2 * 5 * OC_KV_BLOCK_TOKENS_MAX);
    assert_int_equal(oc_kv_event_batch_take(&b, 0).len, 0);
}

static void assert_same_bytes(struct oc_kv_event_payload got, struct oc_kv_event_payload wanted) {
    assert_int_equal(got.len, wanted.len);
    assert_memory_equal(got.bytes, wanted.bytes, wanted.len);
}

/* The smallest events, from three namespaces in turn, with a removal after every tenth. */
static struct oc_kv_event_payload fill(struct oc_kv_event_batch *b, uint32_t count,
                                       bool only_kept) {
    *b = (struct oc_kv_event_batch){.medium = "", .arrays = true};
    for (uint32_t i = 0; i < count; i++) {
        const struct oc_kv_event_origin origin = {.name = {{(uint8_t)(i % 3)}}};

        if (!only_kept || i % 3 != 1) {
            assert_false(oc_kv_event_batch_add(b, OC_KV_EVENT_STORED, i, &origin, NULL));
        }
        if (i % 10 == 0) {
            assert_false(oc_kv_event_batch_add(b, OC_KV_EVENT_REMOVED, i, NULL, NULL));
        }
    }
    return oc_kv_event_batch_take(b, 0);
}

static void test_a_filter_leaves_the_batch_that_never_had_those_blocks(void **state) {
    static struct oc_kv_event_batch all, kept;
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs epochs = {0};
    struct oc_kv_event_payload got = fill(&all, 350, false);

    (void)state;
    assert_false(oc_kv_event_payload_is_outdated(&got, &epochs));
    assert_true(oc_kv_epochs_raise(&epochs, &(struct oc_kv_digest){{1}}, 7));
    assert_true(oc_kv_event_payload_is_outdated(&got, &epochs));
    oc_kv_event_payload_filter(&got, &epochs);
    assert_false(oc_kv_event_payload_is_outdated(&got, &epochs));
    assert_same_bytes(got, fill(&kept, 350, true));
}

/* Three events of five blocks, of which the middle one has no tokens. `uses` has a digit for each
 * block, which is 0 to leave it out. */
static struct oc_kv_event_payload announce(struct oc_kv_event_batch *b, const char *uses) {
    *b = (struct oc_kv_event_batch){.medium = "CPU", .keeps_codes = true};
    for (uint32_t i = 0; i < 15; i++) {
        const struct oc_kv_event_origin origin = {
            .name = {{(uint8_t)(i / 5)}}, .code = i + 1, .used_s = 1};
        const uint32_t tokens[] = {i, 200 + i, 1000 + i, 100000 + i};
        const struct oc_kv_description what = {true, i - 1, tokens, OC_ARRAY_LEN(tokens)};

        if (uses[i] != '0') {
            assert_false(oc_kv_event_batch_add(b, OC_KV_EVENT_STORED, i, &origin,
                                               i / 5 == 1 ? NULL : &what));
        }
    }
    return oc_kv_event_batch_take(b, 0);
}

static uint32_t use_in(void *uses, uint64_t code) {
    return (uint32_t)(((const char *)uses)[code - 1] - '0');
}

static void test_a_review_keeps_the_blocks_that_are_still_stored(void **state) {
    static struct {
        uint32_t expired_s;
        char uses[16], kept[16];
    } steps[] = {
        {2, "555513333355555", "111111111111111"}, /* one is overdue, but still there */
        {3, "555503333355555", "111101111111111"}, {4, "555500707055555", "111100101011111"},
        {6, "770700707007777", "110000101000000"}, /* a chain ends at its first gap */
        {8, "900000009000000", "100000001000000"},
    };
    static struct oc_kv_event_batch all, kept;
    const struct oc_kv_epochs no_drops = {0};
    struct oc_kv_event_payload got = announce(&all, "111111111111111");

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(steps); i++) {
        assert_true(oc_kv_event_payload_is_due(&got, steps[i].expired_s));
        oc_kv_event_payload_review(&got, steps[i].expired_s, use_in, steps[i].uses);
        assert_false(oc_kv_event_payload_is_due(&got, steps[i].expired_s));
        assert_int_equal(oc_kv_event_payload_is_outdated(&got, &no_drops), i > 0);
        oc_kv_event_payload_filter(&got, &no_drops);
        assert_same_bytes(got, announce(&kept, steps[i].kept));
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_holders),
        cmocka_unit_test(test_a_filter_leaves_the_batch_that_never_had_those_blocks),
        cmocka_unit_test(test_a_review_keeps_the_blocks_that_are_still_stored),
        cmocka_unit_test(test_the_oldest_descriptions_go_first),
        cmocka_unit_test(test_the_largest_events_fit_a_batch),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
