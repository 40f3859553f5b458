/* The decisions of the shared tier: its format, its backlog, its root and its purge. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "core/kv/block/private.h"
#include "core/kv/shared/backlog.h"
#include "core/kv/shared/purge.h"
#include "core/kv/shared/root.h"

#define BLOCK      256u
#define CAPACITY   64u
#define REFRESH_NS (30 * OC_NS_PER_S)

static const struct oc_kv_digest name = {{0xab}};
static const struct oc_kv_locator somewhere = {.pack = 1};
static struct oc_kv_store store;
static struct oc_kv_namespace *ns;
static struct oc_kv_backlog backlog;
static struct oc_buf root_bytes = {.max_bytes = OC_KV_ROOT_BYTES_MAX};
static struct oc_buf put = {.max_bytes = OC_KV_ROOT_BYTES_MAX};

static int set_up(void **state) {
    (void)state;
    return oc_kv_store_init(&store, UINT64_C(1) << 20, 1) != 0 ||
           oc_kv_namespace_ref(&store, &name, &(uint64_t){BLOCK}, 1, &ns, NULL) != 0 ||
           !oc_kv_backlog_init(&backlog, &store, CAPACITY, REFRESH_NS, UINT64_C(4) * BLOCK);
}

static int tear_down(void **state) {
    (void)state;
    oc_kv_backlog_done(&backlog);
    oc_kv_namespace_unref(&store, ns);
    oc_kv_store_done(&store);
    return 0;
}

/* A block's hash is one letter. */
static struct oc_kv_block *block(char hash) {
    return oc_kv_store_find(&store, ns, oc_span(&hash, 1));
}

static void save(char hash, char parent, uint64_t now_ns) {
    struct oc_kv_block *b = oc_kv_block_new(&store, ns, oc_span(&hash, 1));

    oc_kv_block_follow(b, oc_span(&parent, parent != 0));
    b = oc_kv_block_seal(&store, b);
    oc_kv_backlog_offer(&backlog, b, now_ns);
    oc_kv_block_unref(&store, b);
}

/* Checks the whole queue, and returns the letters in their order. */
static const char *check(bool present, uint64_t now_ns) {
    static char letters[CAPACITY + 1];
    size_t count = 0;

    oc_kv_backlog_tick(&backlog, now_ns, true);
    while (backlog.count > 0) {
        struct oc_kv_namespace *of;
        struct oc_span hash;
        uint64_t code;

        if (oc_kv_backlog_take(&backlog, now_ns, &code, &of, &hash)) {
            letters[count++] = (char)hash.p[0];
            if (present) {
                oc_kv_backlog_present(&backlog, code, &somewhere, now_ns);
            } else {
                oc_kv_backlog_absent(&backlog, code);
            }
        }
    }
    letters[count] = '\0';
    return letters;
}

static const char *pack(void) {
    static char letters[CAPACITY + 1];
    struct oc_kv_block *blocks[OC_KV_PACK_BLOCKS];
    size_t count = oc_kv_backlog_pack(&backlog, blocks);

    for (size_t i = 0; i < count; i++) {
        letters[i] = (char)oc_kv_block_hash(blocks[i]).p[0];
    }
    letters[count] = '\0';
    return letters;
}

/* ---- the format ---- */

/* The keys and bytes are those of src/core/kv/shared/README.md. Stored data depends on them. */
static void keys_and_locators_have_the_documented_form(void **state) {
    const struct oc_kv_locator locator = {.pack = 0x0102, .checksum = 3, .index = 999};
    uint8_t bytes[OC_KV_LOCATOR_BYTES];
    struct oc_kv_object_key key;
    struct oc_kv_locator parsed;

    (void)state;
    oc_kv_folder_key("kv", 0x1f, ns, &key);
    assert_string_equal(
        key.text, "kv/v1/ab00000000000000000000000000000000000000000000000000000000000000/1f-0/");
    oc_kv_pack_key(&key, locator.pack);
    assert_memory_equal(key.text + key.folder_len, "p/0201000000000000", key.len - key.folder_len);
    oc_kv_locator_key(&key, OC_SPAN_LIT("\x00\xfe"));
    assert_memory_equal(key.text + key.folder_len, "b/00fe", key.len - key.folder_len);

    const struct oc_span text = oc_span(key.text, key.len);
    oc_kv_locator_encode(&locator, text, bytes);
    assert_memory_equal(bytes, "OKVL", 4);
    assert_int_equal(oc_load32(bytes + 4),
                     oc_crc32c(oc_crc32c(0, text.p, text.len), bytes + 8, 24));
    assert_memory_equal(bytes + 8, "\1\0\0\0\xe7\3\0\0\2\1\0\0\0\0\0\0\3\0\0\0\0\0\0\0", 24);
    assert_true(oc_kv_locator_parse(oc_span(bytes, sizeof bytes), text, &parsed));
    assert_true(parsed.pack == 0x0102 && parsed.checksum == 3 && parsed.index == 999);
    for (size_t bit = 0; bit < 8 * sizeof bytes; bit++) {
        bytes[bit / 8] ^= (uint8_t)(1u << bit % 8);
        assert_false(oc_kv_locator_parse(oc_span(bytes, sizeof bytes), text, &parsed));
        bytes[bit / 8] ^= (uint8_t)(1u << bit % 8);
    }
}

/* ---- the backlog ---- */

static void a_pack_holds_one_chain_or_blocks_without_parents(void **state) {
    static const char links[][2] = {"x",  "a",  "A",  "ba", "BA", "y",
                                    "cb", "CB", "dc", "ed", "Zb", "z"};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(links); i++) {
        save(links[i][0], links[i][1], 0);
    }
    assert_string_equal(check(false, 0), "xaAbBycCdeZz");
    assert_string_equal(pack(), "xyz");
    assert_string_equal(pack(), "abcd");
    assert_string_equal(pack(), "ABC");
    assert_string_equal(pack(), "e");
    assert_string_equal(pack(), "Z");
    assert_string_equal(pack(), "");
}

static void blocks_linger_until_they_fill_a_pack(void **state) {
    (void)state;
    save('a', 0, 5);
    assert_false(oc_kv_backlog_due(&backlog, 4 + OC_KV_LINGER_NS, false));
    assert_true(oc_kv_backlog_due(&backlog, 5 + OC_KV_LINGER_NS, false));
    assert_true(oc_kv_backlog_due(&backlog, 5, true));
    save('b', 'a', 5);
    save('c', 'b', 5);
    assert_false(oc_kv_backlog_due(&backlog, 5, false));
    save('d', 'c', 5);
    assert_true(oc_kv_backlog_due(&backlog, 5, false));
}

static void a_growing_chain_refreshes_its_beginning_once_in_each_period(void **state) {
    (void)state;
    save('a', 0, 0);
    save('b', 'a', 0);
    assert_string_equal(check(true, 0), "ab");
    oc_kv_backlog_offer(&backlog, block('b'), REFRESH_NS - 1);
    save('c', 'b', REFRESH_NS - 1);
    assert_string_equal(check(true, REFRESH_NS - 1), "c");
    save('d', 'c', REFRESH_NS);
    assert_string_equal(check(true, REFRESH_NS), "abcd");
    save('e', 'd', REFRESH_NS + 1);
    assert_string_equal(check(true, REFRESH_NS + 1), "e");
}

static void a_cycle_of_parents_ends_the_climb(void **state) {
    (void)state;
    save('a', 'b', 0);
    save('b', 'a', 0);
    assert_string_equal(check(true, 0), "ab");
    oc_kv_backlog_offer(&backlog, block('a'), REFRESH_NS);
    assert_string_equal(check(true, REFRESH_NS), "ba");
}

static void every_unwritten_block_is_counted(void **state) {
    (void)state;
    for (unsigned i = 1; i <= CAPACITY + 3; i++) {
        save((char)i, 0, 0);
    }
    assert_int_equal(backlog.skips[OC_KV_UNWRITTEN_OVERFLOW], 3);
    oc_kv_store_evict(&store, OC_SPAN_LIT("\4"));
    assert_int_equal(strlen(check(false, 0)), CAPACITY - 1);
    oc_kv_store_evict(&store, OC_SPAN_LIT("\5"));
    assert_string_equal(pack(), "\1\2\3\6");
    assert_int_equal(backlog.skips[OC_KV_UNWRITTEN_EVICTED], 2);
}

static void a_refused_block_is_tried_first_and_then_given_up(void **state) {
    (void)state;
    save('a', 0, 0);
    for (unsigned i = 0; i < OC_KV_WRITE_TRIES; i++) {
        assert_string_equal(check(false, 0), "a");
        assert_string_equal(pack(), "a");
        oc_kv_backlog_retry(&backlog, block('a')->node.code, true);
    }
    assert_int_equal(backlog.count, 0);
    assert_int_equal(backlog.skips[OC_KV_UNWRITTEN_FAILED], 1);
    oc_kv_backlog_offer(&backlog, block('a'), 0);
    assert_string_equal(check(false, 0), "a");
    assert_string_equal(pack(), "a");
    save('b', 0, 0);
    oc_kv_backlog_retry(&backlog, block('a')->node.code, true);
    assert_string_equal(check(true, 0), "ab");
}

static void a_full_queue_keeps_the_beginning_of_a_chain(void **state) {
    (void)state;
    for (unsigned i = 1; i <= CAPACITY + 3; i++) {
        save((char)i, (char)(i - 1), 0);
    }
    assert_int_equal(check(true, 0)[0], 1);
    oc_kv_backlog_offer(&backlog, block(CAPACITY + 3), REFRESH_NS);
    assert_int_equal(check(true, REFRESH_NS)[0], 1);
}

static void evicted_blocks_leave_a_full_queue_during_an_outage(void **state) {
    (void)state;
    for (unsigned i = 1; i <= CAPACITY; i++) {
        save((char)i, 0, 0);
    }
    oc_kv_store_evict(&store, OC_SPAN_LIT("\4"));
    oc_kv_backlog_prune(&backlog);
    save('z', 0, 0);
    assert_non_null(strchr(check(true, 0), 'z'));
}

static void the_descendants_of_a_skipped_block_wait_until_it_is_saved_again(void **state) {
    (void)state;
    save('a', 0, 0);
    save('b', 'a', 0);
    save('c', 'b', 0);
    assert_string_equal(check(false, 0), "abc");
    oc_kv_store_evict(&store, OC_SPAN_LIT("a"));
    assert_string_equal(pack(), "");
    assert_int_equal(backlog.skips[OC_KV_UNWRITTEN_EVICTED], 3);
    save('a', 0, 0);
    save('d', 'c', 0);
    assert_string_equal(check(false, 0), "abcd");
    assert_string_equal(pack(), "abcd");
}

static void each_growing_chain_waits_until_it_is_quiet_or_fills_a_pack(void **state) {
    (void)state;
    save('a', 0, 0);
    save('A', 0, 0);
    assert_string_equal(check(true, 0), "aA");
    save('B', 'A', 0);
    for (unsigned i = 0; i < 4; i++) {
        oc_kv_backlog_tick(&backlog, i * (OC_KV_QUIET_NS - 1), false);
        assert_int_equal(backlog.count, i >= 2); /* B */
        save((char)('b' + i), (char)('a' + i), i * (OC_KV_QUIET_NS - 1));
    }
    assert_int_equal(backlog.count, 5);
    assert_string_equal(check(false, 3 * OC_KV_QUIET_NS), "Bbcde");
}

static void new_blocks_pay_for_early_checks_of_their_ancestors(void **state) {
    static const char *const checked[] = {"a",     "ab",     "abc",     "abcd",
                                          "abcde", "abcdef", "abcdefg", "h"};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(checked); i++) {
        save((char)('a' + i), (char)(i > 0 ? 'a' + i - 1 : 0), 1);
        if (i == 0) {
            oc_kv_backlog_saved(&backlog, block('a')); /* 1 + 2 + ... + 6 checks overdraw its 16 */
        }
        assert_string_equal(check(true, 1), checked[i]);
    }
}

/* ---- the root ---- */

static struct oc_span root_of(uint64_t generation, uint64_t floor) {
    static struct oc_kv_epochs epochs;

    epochs.floor = floor;
    assert_true(oc_kv_root_encode(generation, &epochs, &root_bytes) > 0);
    return oc_buf_span(&root_bytes);
}

/* A new generation would be 9. */
static struct oc_kv_root_step read_root(struct oc_kv_root *root, struct oc_span value,
                                        uint64_t now_ns) {
    return oc_kv_root_read(root, &store, value, now_ns, now_ns, 9, &put);
}

static uint64_t generation_put(struct oc_kv_root_step step) {
    static struct oc_kv_epochs epochs;
    uint64_t generation = 0;

    assert_int_equal(oc_kv_root_parse(oc_span(put.data, step.to_put), &generation, &epochs), 0);
    assert_int_equal(epochs.floor, store.epochs.floor);
    assert_int_equal(oc_kv_epochs_get(&epochs, &name), oc_kv_epochs_get(&store.epochs, &name));
    assert_int_equal(epochs.count, oc_kv_epochs_get(&epochs, &name) > epochs.floor); /* no marks */
    return generation;
}

static void a_lost_root_is_put_back_only_after_a_recent_read(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_int_equal(generation_put(read_root(&root, OC_SPAN_EMPTY, 1)), 9);
    assert_false(oc_kv_root_usable(&root, 1));
    assert_false(read_root(&root, root_of(7, 0), 1).renewed);
    assert_true(oc_kv_root_usable(&root, 2 * OC_KV_ROOT_POLL_NS));
    assert_false(oc_kv_root_usable(&root, 2 * OC_KV_ROOT_POLL_NS + 1));
    assert_int_equal(generation_put(read_root(&root, OC_SPAN_EMPTY, OC_KV_ROOT_HOLD_NS)), 7);
    assert_int_equal(generation_put(read_root(&root, OC_SPAN_LIT("?"), 1 + OC_KV_ROOT_HOLD_NS)), 9);
    assert_true(read_root(&root, root_of(5, 0), 1).renewed);
}

static uint64_t generation_at(uint64_t second) {
    return oc_kv_generation(second * OC_NS_PER_S, UINT64_MAX);
}

/* Whether the read of a root that began in this second drops all names. The reader's clock is 0. */
static bool drops_all(struct oc_kv_root *root, uint64_t second, uint64_t root_floor) {
    struct oc_kv_root_step step = read_root(root, root_of(generation_at(second), root_floor), 1);

    if (step.dropped_all) {
        assert_true(step.raised);
        assert_true(store.epochs.floor > second * OC_NS_PER_S);
        assert_int_equal(store.epochs.count, 1); /* the new mark */
        assert_int_equal(generation_put(step), generation_at(second));
    }
    return step.dropped_all;
}

static void each_change_of_the_generation_drops_all_names_once(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_false(drops_all(&root, 10, 0));
    assert_true(oc_kv_epochs_raise(&store.epochs, &name, 99 * OC_NS_PER_S));
    assert_true(drops_all(&root, 20, 0));
    assert_true(store.epochs.floor > 99 * OC_NS_PER_S);
    assert_false(drops_all(&root, 20, 0));
    assert_true(drops_all(&root, 10, 0));
}

static void a_restart_drops_all_names_only_in_another_generation(void **state) {
    (void)state;
    assert_false(drops_all(&(struct oc_kv_root){0}, 10, 0));
    assert_false(drops_all(&(struct oc_kv_root){0}, 10, 0));
    assert_true(drops_all(&(struct oc_kv_root){0}, 20, 0));
    assert_false(drops_all(&(struct oc_kv_root){0}, 20, 0));
}

static void the_drop_of_another_manager_is_not_repeated(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_false(drops_all(&root, 10, 0));
    assert_false(drops_all(&root, 20, 21 * OC_NS_PER_S));
    assert_int_equal(store.epochs.floor, 21 * OC_NS_PER_S);

    /* This one comes from a peer, while the root is out of reach. */
    assert_true(oc_kv_epochs_raise(&store.epochs, NULL, 31 * OC_NS_PER_S));
    assert_true(oc_kv_root_await(&root, &store, true, 32 * OC_NS_PER_S));
    assert_false(drops_all(&root, 30, 0));
}

static void a_drop_of_all_names_does_not_cover_a_root_that_is_lost_later(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_false(drops_all(&root, 10, 0));
    assert_true(oc_kv_epochs_raise(&store.epochs, NULL, 15 * OC_NS_PER_S));
    assert_true(drops_all(&root, 20, 0));

    /* The same across a restart. */
    assert_true(oc_kv_epochs_raise(&store.epochs, NULL, 25 * OC_NS_PER_S));
    assert_true(oc_kv_root_await(&root, &store, true, 26 * OC_NS_PER_S));
    assert_true(drops_all(&(struct oc_kv_root){0}, 30, 0));
}

static bool has_mark(uint64_t number) {
    struct oc_kv_digest mark = {"shared tier's generation"};

    oc_store64(mark.bytes + sizeof mark.bytes - sizeof number, number);
    return oc_kv_epochs_get(&store.epochs, &mark) == store.epochs.floor + 1;
}

/* SSDs and peers of earlier releases have these entries. */
static void marks_keep_their_stored_form(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_false(drops_all(&root, 10, 0));
    assert_true(has_mark(generation_at(10)));
    assert_true(oc_kv_epochs_raise(&store.epochs, NULL, 15 * OC_NS_PER_S));
    assert_true(oc_kv_root_await(&root, &store, true, 16 * OC_NS_PER_S));
    assert_true(has_mark((UINT64_C(15000) << 22) + 2));
    assert_true(drops_all(&root, 15, 0)); /* the same millisecond proves no order */
}

/* One table stands for those of two members, which exchange them. */
static void members_with_different_roots_drop_once_each(void **state) {
    struct oc_kv_root a = {0}, b = {0};

    (void)state;
    assert_false(drops_all(&a, 10, 0));
    assert_true(drops_all(&b, 20, 0));
    assert_true(oc_kv_root_usable(&a, 1));
    oc_kv_root_epochs_changed(&a, &store.epochs);
    assert_false(oc_kv_root_usable(&a, 1));
    assert_true(drops_all(&a, 10, 0));
    assert_false(drops_all(&b, 20, 0));
    assert_false(drops_all(&a, 10, 0));
    oc_kv_root_epochs_changed(&a, &store.epochs);
    assert_true(oc_kv_root_usable(&a, 1));
}

/* It leaves the epochs as they are. */
static bool would_drop_all(uint64_t second) {
    struct oc_kv_epochs before = {0};

    (void)oc_kv_epochs_merge(&before, &store.epochs); /* a copy */
    bool drops = drops_all(&(struct oc_kv_root){0}, second, 0);
    oc_kv_epochs_done(&store.epochs);
    store.epochs = before;
    return drops;
}

static void blocks_without_a_root_are_dropped_in_a_later_one(void **state) {
    struct oc_kv_root root = {0}, later = {0};

    (void)state;
    assert_false(oc_kv_root_await(&root, &store, true, 5 * OC_NS_PER_S));
    store.sequence++; /* a block */
    assert_false(oc_kv_root_await(&root, &store, false, 10 * OC_NS_PER_S));
    assert_true(oc_kv_root_await(&root, &store, true, 12 * OC_NS_PER_S));
    assert_false(oc_kv_root_await(&later, &store, true, 15 * OC_NS_PER_S));
    assert_false(would_drop_all(9));
    assert_true(would_drop_all(11));

    assert_true(oc_kv_epochs_raise(&store.epochs, NULL, 20 * OC_NS_PER_S));
    assert_true(oc_kv_root_await(&root, &store, true, 30 * OC_NS_PER_S));
    assert_false(would_drop_all(19));
    assert_true(would_drop_all(21));
}

static void a_drop_is_covered_once_it_has_been_read_back(void **state) {
    struct oc_kv_root root = {0};

    (void)state;
    assert_true(read_root(&root, root_of(7, 10), 1).dropped);
    oc_kv_store_apply_epochs(&store);
    assert_true(ns->dropped && oc_kv_root_covers(&root, &store, store.epochs_version));
    assert_true(oc_kv_epochs_raise(&store.epochs, &name, 20));
    oc_kv_store_apply_epochs(&store);
    struct oc_kv_root_step step = read_root(&root, root_of(7, 10), 1);
    assert_int_equal(generation_put(step), 7);
    assert_false(oc_kv_root_covers(&root, &store, store.epochs_version));
    step = oc_kv_root_read(&root, &store, oc_span(put.data, step.to_put), 1, 1, 9, &root_bytes);
    assert_true(step.to_put == 0 && oc_kv_root_covers(&root, &store, store.epochs_version));
}

static void the_root_is_written_again_while_blocks_are(void **state) {
    struct oc_kv_root root = {.wrote_blocks = true};
    const uint64_t later_ns = 1 + OC_KV_ROOT_REWRITE_NS;

    (void)state;
    assert_true(read_root(&root, root_of(7, 0), 1).to_put > 0);
    root.wrote_blocks = true;
    assert_int_equal(read_root(&root, root_of(7, 0), 2).to_put, 0);
    assert_true(read_root(&root, root_of(7, 0), later_ns).to_put > 0);
    assert_int_equal(read_root(&root, root_of(7, 0), 9 * later_ns).to_put, 0);
}

static void the_pause_doubles_and_ends_only_after_a_read_of_the_root(void **state) {
    static const uint64_t lengths_ms[] = {250, 500, 1000, 2000, 4000, 8000, 8000};
    struct oc_kv_root root = {0};
    uint64_t now_ns = 1;

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(lengths_ms); i++) {
        oc_kv_root_trip(&root, now_ns);
        oc_kv_root_trip(&root, now_ns + 1);
        now_ns += lengths_ms[i] * OC_NS_PER_MS;
        assert_false(oc_kv_root_usable(&root, now_ns));
        (void)read_root(&root, root_of(7, 0), now_ns - 1);
        assert_false(oc_kv_root_usable(&root, now_ns - 1));
        assert_true(oc_kv_root_usable(&root, now_ns));
    }
    oc_kv_root_trip(&root, now_ns + 11 * OC_NS_PER_S);
    assert_int_equal(root.pause.length_ns, OC_KV_PAUSE_MIN_NS);
}

static bool lacks_memory;

void *__real_realloc(void *old, size_t bytes);
void *__wrap_realloc(void *old, size_t bytes);

void *__wrap_realloc(void *old, size_t bytes) {
    return lacks_memory ? NULL : __real_realloc(old, bytes);
}

static void test_a_purge_that_lacks_memory_begins_again(void **state) {
    OC_CLEANUP(oc_kv_purge_done) struct oc_kv_purge purge = {0};
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs drops = {0};
    struct oc_kv_object_key scope;

    (void)state;
    assert_true(oc_kv_epochs_raise(&drops, &name, 7));
    lacks_memory = true;
    bool has_begun = oc_kv_purge_begin(&purge, "prefix", &drops);
    lacks_memory = false;
    assert_false(has_begun);
    assert_int_equal(purge.step, OC_KV_PURGE_IDLE);

    assert_true(oc_kv_purge_begin(&purge, "prefix", &drops));
    assert_int_equal(purge.step, OC_KV_PURGE_LISTS);
    oc_kv_name_key("prefix", &name, &scope);
    assert_int_equal(purge.scope.len, scope.len);
    assert_memory_equal(purge.scope.text, scope.text, scope.len);
}

#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)

static void test_the_memo_forgets_its_oldest_entry_across_the_wrap(void **state) {
    struct oc_kv_memo memo;

    (void)state;
    assert_true(oc_kv_memo_init(&memo, OC_KV_MEMO_WAYS));
    memo.clock = UINT32_MAX - 12;
    for (uint64_t code = 100; code < 130; code++) {
        oc_kv_memo_learn(&memo, code, &(struct oc_kv_locator){0}, 1);
        assert_null(oc_kv_memo_find(&memo, code - OC_KV_MEMO_WAYS));
    }
    oc_kv_memo_done(&memo);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(keys_and_locators_have_the_documented_form),
        TEST(a_pack_holds_one_chain_or_blocks_without_parents),
        TEST(blocks_linger_until_they_fill_a_pack),
        TEST(a_growing_chain_refreshes_its_beginning_once_in_each_period),
        TEST(a_cycle_of_parents_ends_the_climb),
        TEST(every_unwritten_block_is_counted),
        TEST(a_refused_block_is_tried_first_and_then_given_up),
        TEST(a_full_queue_keeps_the_beginning_of_a_chain),
        TEST(evicted_blocks_leave_a_full_queue_during_an_outage),
        TEST(the_descendants_of_a_skipped_block_wait_until_it_is_saved_again),
        TEST(each_growing_chain_waits_until_it_is_quiet_or_fills_a_pack),
        TEST(new_blocks_pay_for_early_checks_of_their_ancestors),
        TEST(a_lost_root_is_put_back_only_after_a_recent_read),
        TEST(each_change_of_the_generation_drops_all_names_once),
        TEST(a_restart_drops_all_names_only_in_another_generation),
        TEST(marks_keep_their_stored_form),
        TEST(the_drop_of_another_manager_is_not_repeated),
        TEST(a_drop_of_all_names_does_not_cover_a_root_that_is_lost_later),
        TEST(members_with_different_roots_drop_once_each),
        TEST(blocks_without_a_root_are_dropped_in_a_later_one),
        TEST(a_drop_is_covered_once_it_has_been_read_back),
        TEST(the_root_is_written_again_while_blocks_are),
        TEST(the_pause_doubles_and_ends_only_after_a_read_of_the_root),
        cmocka_unit_test(test_a_purge_that_lacks_memory_begins_again),
        cmocka_unit_test(test_the_memo_forgets_its_oldest_entry_across_the_wrap),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
