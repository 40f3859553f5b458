/* Chains in the pool and on SSD, against a model that knows each block's parent. The pool has real
 * bytes and the disks are in memory, so a wrong move shows as a wrong byte. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <stdlib.h>

#include "base/rng.h"
#include "core/kv/block/private.h"
#include "core/kv/ssd/index.h"
#include "core/kv/lease/lease.h"

#define PAGE      ((uint64_t)OC_KV_PAGE_BYTES)
#define KEYS      (1u << 18) /* 0 is no key */
#define POOL_MAX  4096u      /* pages */
#define SAVE_MAX  256u
#define FILES     4096u
#define FILE_MAX  64u /* pages */
#define LARGE     40u /* pages */
#define NOT_A_KEY 0u

struct file {
    bool exists;
    uint64_t data_bytes, index_bytes;
    uint32_t pages[FILE_MAX];
    uint8_t *index;
};

struct disk {
    struct oc_kv_volume volume;
    struct oc_kv_write write;
    struct file files[FILES];
};

static struct world {
    struct oc_kv_store store;
    struct oc_kv_ssd_index ssd;
    struct oc_kv_namespace *small, *large;
    struct oc_rng rng;
    uint64_t pool_pages, disk_pages, written_pages;
    uint32_t pool[POOL_MAX]; /* the key whose bytes each page has */
    uint32_t parents[KEYS], next_key;
    size_t disk_count;
    struct disk disks[2];
} w;

static struct oc_span span_of(const uint32_t *key) {
    return oc_span(key, *key != NOT_A_KEY ? sizeof *key : 0);
}

static uint32_t key_of(const struct oc_kv_block *b) {
    return oc_load32(oc_kv_block_hash(b).p);
}

static uint32_t below(uint32_t limit) {
    return (uint32_t)oc_rng_below(&w.rng, limit);
}

static void move_pages(void *arg, uint64_t to, uint64_t from, uint64_t bytes) {
    (void)arg;
    memmove(w.pool + to / PAGE, w.pool + from / PAGE, bytes / PAGE * sizeof *w.pool);
}

static void settle(void) {
    for (int steps = 0; oc_kv_gc_step(&w.store) != OC_KV_NO_GC; steps++) {
        assert_true(steps < 1000);
    }
}

static void start(void) {
    struct oc_kv_store *s = &w.store;

    assert_int_equal(oc_kv_store_init(s, w.pool_pages * PAGE, 3), 0);
    oc_kv_ssd_index_init(&w.ssd, s);
    s->on_move = move_pages;
    if (w.disk_count > 0) {
        oc_kv_ssd_index_enable(&w.ssd, OC_KV_WRITE_ALL);
    }
    for (struct disk *d = w.disks; d < w.disks + w.disk_count; d++) {
        oc_kv_volume_init(&w.ssd, &d->volume, w.disk_pages * PAGE);
        for (struct file *f = d->files; f < d->files + FILES; f++) {
            assert_true(!f->exists ||
                        oc_kv_volume_recover(
                            &w.ssd, &d->volume, (uint64_t)(f - d->files), f->data_bytes,
                            f->index_bytes, oc_span(f->index, f->index_bytes), OC_SPAN_EMPTY) == 0);
        }
    }
    oc_kv_ssd_announce(&w.ssd);
    settle();
    assert_int_equal(
        oc_kv_namespace_ref(s, &(struct oc_kv_digest){{1}}, &(uint64_t){PAGE}, 1, &w.small, NULL),
        0);
    assert_int_equal(oc_kv_namespace_ref(s, &(struct oc_kv_digest){{2}}, &(uint64_t){LARGE * PAGE},
                                         1, &w.large, NULL),
                     0);
}

static void tear_down(void) {
    for (struct disk *d = w.disks; d < w.disks + w.disk_count; d++) {
        oc_kv_write_commit(&w.ssd, &d->write, false);
    }
    for (struct disk *d = w.disks; d < w.disks + w.disk_count; d++) {
        oc_kv_volume_done(&w.ssd, &d->volume);
    }
    oc_kv_namespace_unref(&w.store, w.small);
    oc_kv_namespace_unref(&w.store, w.large);
    oc_kv_store_done(&w.store);
    assert_int_equal(w.store.tree.holes + w.store.ssd.tree.holes, 0);
    assert_int_equal(w.store.tree.lost_bytes + w.store.ssd.tree.lost_bytes, 0);
}

static void begin(uint64_t pool_pages, size_t disk_count, uint64_t disk_pages, uint64_t seed) {
    memset(&w, 0, sizeof w);
    w.pool_pages = pool_pages;
    w.disk_count = disk_count;
    w.disk_pages = disk_pages;
    w.next_key = 1;
    oc_rng_init(&w.rng, seed);
    start();
}

static void end(void) {
    tear_down();
    for (struct disk *d = w.disks; d < w.disks + w.disk_count; d++) {
        for (struct file *f = d->files; f < d->files + FILES; f++) {
            free(f->index);
        }
    }
}

/* ---- the disks ---- */

/* Ends the disk's write, or else plans one. False if it is idle. */
static bool step_disk(struct disk *d, bool works) {
    struct oc_kv_write *wr = &d->write;

    if (wr->count == 0) {
        bool planned = oc_kv_write_plan(&w.ssd, &d->volume, 8 * PAGE, wr);

        for (size_t i = 0; i < wr->retired_count; i++) {
            free(d->files[wr->retired[i]].index);
            d->files[wr->retired[i]] = (struct file){0};
        }
        assert_true(d->volume.used <= d->volume.capacity && d->volume.next_id <= FILES);
        return planned;
    }
    struct file *f = &d->files[wr->segment_id];
    for (size_t i = 0; works && i < wr->count; i++) {
        f->pages[wr->data_offset / PAGE + i] =
            wr->from != NULL ? d->files[wr->from_id].pages[wr->moves[i].offset / PAGE]
                             : w.pool[wr->sources[i] / PAGE];
    }
    if (works) {
        f->exists = true;
        f->index = realloc(f->index, f->index_bytes + wr->index_bytes);
        memcpy(f->index + f->index_bytes, wr->frame, wr->index_bytes);
        f->index_bytes += wr->index_bytes;
        f->data_bytes += wr->data_bytes;
        w.written_pages += wr->count;
    }
    oc_kv_write_commit(&w.ssd, wr, works);
    return true;
}

static void flush(void) {
    for (int idle = 0, steps = 0; idle < 4 && w.disk_count > 0; steps++) {
        idle = step_disk(&w.disks[(size_t)steps % w.disk_count], true) ? 0 : idle + 1;
        assert_true(steps < 100000);
    }
    assert_int_equal(w.ssd.queued, 0);
}

/* ---- what a manager does ---- */

static struct oc_kv_block *in_pool(uint32_t key) {
    return oc_kv_store_find(&w.store, w.small, span_of(&key));
}

static struct oc_kv_entry *on_ssd(uint32_t key) {
    return oc_kv_entry_find(&w.store, w.small, span_of(&key));
}

static bool is_local(uint32_t key) {
    return in_pool(key) != NULL || on_ssd(key) != NULL;
}

/* Names `count` blocks that continue `parent`, and returns the first. */
static uint32_t new_keys(uint32_t parent, uint32_t count) {
    assert_true(w.next_key + count <= KEYS);
    for (uint32_t i = 0; i < count; i++) {
        w.parents[w.next_key + i] = i == 0 ? parent : w.next_key + i - 1;
    }
    return (w.next_key += count) - count;
}

/* As kv/manager/cache/copies.c. Returns how many were stored. */
static uint32_t save_in(struct oc_kv_namespace *ns, uint32_t first, uint32_t count) {
    struct oc_kv_store *s = &w.store;
    struct oc_kv_block *blocks[SAVE_MAX];
    struct oc_kv_block *parent = oc_kv_store_find(s, ns, span_of(&w.parents[first]));
    enum oc_kv_claim claim = oc_kv_store_claim(s, ns, span_of(&w.parents[first]));
    uint32_t n = 0;

    if (parent != NULL) {
        oc_kv_block_ref(s, parent);
    }
    for (uint32_t key = first; n < count; n++, key++) {
        if ((blocks[n] = oc_kv_block_alloc(s, ns, span_of(&key), claim, NULL)) == NULL) {
            oc_kv_store_refuse(s, 0, oc_kv_code(ns, span_of(&(uint32_t){first + count - 1})));
            break;
        }
        oc_kv_block_follow(blocks[n], span_of(&w.parents[key]));
        for (uint64_t at = 0; at < ns->block_bytes; at += PAGE) {
            w.pool[(blocks[n]->extent.offset + at) / PAGE] = key;
        }
    }
    for (uint32_t i = 0; i < n; i++) {
        blocks[i] = oc_kv_block_seal(s, blocks[i]);
    }
    for (uint32_t i = n; i-- > 0;) {
        oc_kv_block_unref(s, blocks[i]);
    }
    if (parent != NULL) {
        oc_kv_block_unref(s, parent);
    }
    return n;
}

/* Saves a new chain in steps, with time for the disks in between, and returns its first key. */
static uint32_t prefill(uint32_t parent, uint32_t count, uint32_t step) {
    uint32_t first = new_keys(parent, count);

    for (uint32_t at = 0; at < count; at += step) {
        save_in(w.small, first + at, count - at < step ? count - at : step);
        flush();
    }
    return first;
}

/* The block with a reference, from the pool or else from SSD. NULL if it is on neither. */
static struct oc_kv_block *fetch(uint32_t key) {
    struct oc_kv_block *b = in_pool(key);
    const struct oc_kv_entry *e = on_ssd(key);

    if (b != NULL) {
        oc_kv_block_ref(&w.store, b);
    } else if (e != NULL && (b = oc_kv_block_new(&w.store, w.small, span_of(&key))) != NULL) {
        const struct disk *d = OC_CONTAINER(oc_kv_entry_segment(e)->volume, struct disk, volume);

        w.pool[b->extent.offset / PAGE] = d->files[oc_kv_entry_segment(e)->id].pages[e->page];
        b = oc_kv_block_seal(&w.store, b);
    }
    if (b != NULL) {
        assert_int_equal(w.pool[b->extent.offset / PAGE], key);
        oc_kv_block_hit(b);
    }
    return b;
}

static uint32_t read_prefix(uint32_t first, uint32_t count) {
    uint32_t n = 0;

    for (struct oc_kv_block *b; n < count && (b = fetch(first + n)) != NULL; n++) {
        oc_kv_block_unref(&w.store, b);
    }
    return n;
}

/* ---- the model ---- */

struct tally {
    uint64_t lost[2]; /* bytes in the pool and on SSD */
    uint64_t cuts[2]; /* blocks whose parent is not on the same tier */
};

/* A parent's key is lower than its child's. */
static struct tally count_all(void) {
    static bool reachable[KEYS];
    struct tally t = {0};

    reachable[NOT_A_KEY] = true;
    for (uint32_t key = 1; key < w.next_key; key++) {
        const struct oc_kv_block *b = in_pool(key);
        uint32_t parent = w.parents[key];
        bool stored = on_ssd(key) != NULL;

        assert_true(b == NULL || w.pool[b->extent.offset / PAGE] == key);
        reachable[key] = (b != NULL || stored) && reachable[parent];
        t.lost[0] += b != NULL && !reachable[key] ? PAGE : 0;
        t.lost[1] += stored && !reachable[key] ? PAGE : 0;
        t.cuts[0] += b != NULL && parent != NOT_A_KEY && in_pool(parent) == NULL;
        t.cuts[1] += stored && parent != NOT_A_KEY && on_ssd(parent) == NULL;
    }
    return t;
}

static void expect_whole_chains(void) {
    struct tally t = count_all();

    assert_int_equal(t.lost[0] + t.lost[1], 0);
    assert_int_equal(t.cuts[w.disk_count > 0], 0);
    assert_int_equal(w.store.tree.lost_bytes + w.store.ssd.tree.lost_bytes, 0);
}

static uint32_t count_present(uint32_t first, uint32_t count) {
    uint32_t n = 0;

    for (uint32_t key = first; key < first + count; key++) {
        n += is_local(key);
    }
    return n;
}

/* ---- tests ---- */

static uint32_t recent_key(void) {
    return w.next_key - 1 - below(w.next_key < 1500 ? w.next_key : 1500);
}

/* Saves that branch anywhere, reads of any part of a chain, and pins that end in any order. */
static void random_use(struct oc_kv_block **pins, size_t pin_count, bool any_parent) {
    uint32_t key = recent_key(), choice = below(100), count = 1 + below(12);

    if (choice < 30) {
        uint32_t parent = choice >= 4 && (any_parent || is_local(key)) ? key : NOT_A_KEY;

        save_in(w.small, new_keys(parent, count), count);
    } else if (choice < 50) {
        read_prefix(key, count);
    } else if (choice < 60) {
        struct oc_kv_block **pin = &pins[below((uint32_t)pin_count)];

        if (*pin != NULL) {
            oc_kv_block_unref(&w.store, *pin);
        }
        *pin = fetch(key);
    } else if (w.disk_count > 0) {
        step_disk(&w.disks[choice % w.disk_count], !any_parent || choice > 60);
    }
}

static void unpin(struct oc_kv_block **pins, size_t count) {
    for (size_t i = 0; i < count; i++) {
        if (pins[i] != NULL) {
            oc_kv_block_unref(&w.store, OC_TAKE(pins[i]));
        }
    }
}

static void test_no_order_of_use_cuts_a_chain_in_the_pool(void **state) {
    struct oc_kv_block *pins[6] = {0};

    (void)state;
    begin(600, 0, 0, 1);
    for (int i = 1; i <= 20000; i++) {
        random_use(pins, OC_ARRAY_LEN(pins), false);
        if (i % 500 == 0) {
            expect_whole_chains();
        }
    }
    assert_true(w.store.stats.evictions > 20000);
    assert_int_equal(oc_kv_gc_urgency(&w.store.gc), OC_KV_NO_GC);
    unpin(pins, OC_ARRAY_LEN(pins));
    end();
}

/* The disks are too slow for these saves. */
static void test_no_order_of_use_cuts_a_chain_on_ssd(void **state) {
    struct oc_kv_block *pins[6] = {0};

    (void)state;
    begin(300, 2, 512, 2);
    for (int i = 1; i <= 20000; i++) {
        random_use(pins, OC_ARRAY_LEN(pins), false);
        if (i % 500 == 0) {
            settle();
            struct tally t = count_all();
            assert_int_equal(t.lost[1], 0);
            assert_true(t.lost[0] <= 300 * PAGE / 20);
        }
        if (i % 5000 == 0) {
            assert_true(w.ssd.skips[OC_KV_SKIP_EVICTED] > 0 && w.ssd.moved_bytes > 0);
            unpin(pins, OC_ARRAY_LEN(pins));
            tear_down();
            start();
            expect_whole_chains();
            assert_true(w.store.stats.entries > 700);
        }
    }
    end();
}

static void test_the_gauge_is_exact_after_any_damage(void **state) {
    struct oc_kv_block *pins[6] = {0};
    uint64_t seen = 0;

    (void)state;
    for (size_t disks = 0; disks <= 2; disks += 2) {
        begin(400, disks, 512, 3);
        for (int i = 1; i <= 12000; i++) {
            uint32_t key = recent_key();

            random_use(pins, OC_ARRAY_LEN(pins), true);
            if (i % 23 == 0) {
                oc_kv_store_evict(&w.store, span_of(&key));
            } else if (i % 29 == 0 && on_ssd(key) != NULL) {
                oc_kv_entry_remove(&w.store, on_ssd(key));
            } else if (i % 7 == 0 && key != NOT_A_KEY) {
                save_in(w.small, key, 1); /* a parent that arrives late */
            } else if (i % 11 == 0) {
                oc_kv_gc_step(&w.store);
            }
            if (i % 200 == 0) {
                settle();
                struct tally t = count_all();
                assert_int_equal(w.store.tree.lost_bytes, t.lost[0]);
                assert_int_equal(t.lost[1], 0);
                seen += t.lost[0];
            }
        }
        unpin(pins, OC_ARRAY_LEN(pins));
        end();
    }
    assert_true(seen > 0);
}

static void test_a_prompt_saved_in_steps_loses_its_end_on_each_tier(void **state) {
    (void)state;
    for (size_t disks = 0; disks <= 2; disks++) {
        begin(disks == 0 ? 2048 : 128, disks, disks == 0 ? 0 : 2048 / disks, 1);
        uint32_t prompt = prefill(NOT_A_KEY, 1536, 32);
        if (disks > 0) {
            tear_down();
            start();
        }
        for (int i = 0; i < 12; i++) {
            prefill(NOT_A_KEY, 64, 64);
        }
        expect_whole_chains();
        /* 768 new blocks take the 512 that are free and 256 of the prompt. */
        assert_in_range(count_present(prompt, 1536), disks == 0 ? 1280 : 1150, 1280);
        assert_int_equal(w.ssd.moved_bytes, 0);
        end();
    }
}

static void test_a_prompt_larger_than_a_tier_keeps_its_beginning(void **state) {
    (void)state;
    for (size_t disks = 0; disks <= 2; disks++) {
        begin(disks == 0 ? 1024 : 128, disks, disks == 0 ? 0 : 1024 / disks, 1);
        uint32_t prompt = prefill(NOT_A_KEY, 3000, 32);
        expect_whole_chains();
        assert_true(read_prefix(prompt, 3000) >= 950 && w.written_pages <= 1024);
        end();
    }
}

static void test_blocks_that_are_read_stay_on_ssd_for_few_extra_writes(void **state) {
    uint32_t talks[64];

    (void)state;
    begin(256, 1, 4096, 1);
    /* Blocks that return fill a quarter of the disk, and are mixed with others in each segment. */
    for (size_t i = 0; i < OC_ARRAY_LEN(talks); i++) {
        talks[i] = prefill(NOT_A_KEY, 16, 16);
        prefill(NOT_A_KEY, 32, 32);
    }
    for (int turn = 0; turn < 10; turn++) {
        for (size_t i = 0; i < OC_ARRAY_LEN(talks); i++) {
            assert_int_equal(read_prefix(talks[i], 16), 16);
            prefill(NOT_A_KEY, 32, 32);
        }
    }
    expect_whole_chains();
    assert_in_range(w.ssd.moved_bytes, 1, 2 * 1024 * PAGE);
    end();
}

static void test_a_small_volume_does_not_empty_a_large_one(void **state) {
    (void)state;
    begin(256, 2, 4096, 1);
    w.disks[0].volume.capacity = 256 * PAGE;
    for (int i = 0; i < 200; i++) {
        prefill(NOT_A_KEY, 64, 64);
    }
    expect_whole_chains();
    assert_true(w.store.stats.entries > 4000);
    end();
}

static void test_cycles_are_cut_and_evicted(void **state) {
    (void)state;
    begin(256, 1, 512, 1);
    for (uint32_t length = 1; length <= 12; length++) {
        uint32_t first = new_keys(w.next_key + length - 1, length);

        assert_int_equal(save_in(w.small, first, length), length);
        step_disk(w.disks, true);
    }
    settle();
    assert_int_equal(w.store.tree.lost_bytes, 0);
    uint32_t count = w.next_key - 1;
    for (int i = 0; i < 40; i++) {
        prefill(NOT_A_KEY, 32, 32);
    }
    assert_int_equal(count_present(1, count), 0);
    end();
}

static void test_a_save_may_end_before_the_one_that_it_continues(void **state) {
    (void)state;
    begin(64, 1, 512, 1);
    uint32_t first = new_keys(NOT_A_KEY, 8), last = first + 3;
    oc_kv_store_expect(&w.store, oc_kv_code(w.small, span_of(&last)));
    save_in(w.small, first + 4, 4);
    assert_false(step_disk(w.disks, true));
    assert_int_equal(w.store.tree.lost_bytes, 0);
    save_in(w.small, first, 4);
    oc_kv_store_unexpect(&w.store, oc_kv_code(w.small, span_of(&last)));
    flush();
    assert_int_equal(w.store.stats.entries, 8);
    expect_whole_chains();
    end();
}

static void test_the_rest_of_an_evicted_chain_displaces_nothing_in_any_later_save(void **state) {
    (void)state;
    begin(64, 0, 0, 1);
    uint32_t first = new_keys(NOT_A_KEY, 8), last = first + 7;
    save_in(w.small, first + 4, 4);
    /* The beginning may be on a peer. */
    assert_int_equal(oc_kv_store_claim(&w.store, w.small, span_of(&last)), OC_KV_CLAIM_ENDS);
    oc_kv_store_refuse(&w.store, 0, oc_kv_code(w.small, span_of(&last)));
    assert_int_equal(oc_kv_store_claim(&w.store, w.small, span_of(&last)), OC_KV_CLAIM_FREE);
    end();
}

static void test_queued_blocks_after_a_lost_one_are_skipped_once_before_the_gc(void **state) {
    (void)state;
    begin(64, 1, 512, 1);
    uint32_t first = new_keys(NOT_A_KEY, 8);
    save_in(w.small, first, 8);
    struct oc_kv_block *damaged = fetch(first);
    oc_kv_block_remove(damaged, OC_KV_REMOVE_DAMAGED);
    oc_kv_block_unref(&w.store, damaged);
    flush();
    assert_int_equal(w.ssd.skips[OC_KV_SKIP_UNREACHABLE], 7);
    end();
}

/* 16 requests decode side by side, so their blocks alternate all over the pool. */
static void age_pool(void) {
    uint32_t next[16] = {0}, ends[16] = {0};

    while (w.store.stats.evictions < 4 * w.pool_pages) {
        uint32_t i = below(OC_ARRAY_LEN(next)), count = 1;

        if (next[i] == ends[i]) {
            count = 4 + below(40);
            next[i] = new_keys(NOT_A_KEY, count + 30);
            ends[i] = w.next_key;
        }
        next[i] += save_in(w.small, next[i], count);
    }
}

static void test_a_large_block_evicts_its_size_and_cuts_no_chain(void **state) {
    (void)state;
    for (uint32_t percent = 0; percent <= 60; percent += 30) {
        struct oc_kv_budget budget = {.limit = UINT64_MAX}, instance = budget;
        struct oc_kv_lease lease = {.manager = &budget, .instance = &instance};

        begin(POOL_MAX, 0, 0, percent);
        age_pool();
        oc_kv_lease_reserve(&lease, (struct oc_kv_charge){POOL_MAX * PAGE, POOL_MAX * PAGE});
        for (uint32_t key = 1, takes = 0; key < w.next_key; key++) {
            takes = w.parents[key] == NOT_A_KEY ? below(100) < percent : takes;
            assert_true(!takes || in_pool(key) == NULL ||
                        oc_kv_lease_add(&lease, &w.store, in_pool(key)));
        }
        uint64_t evicted = w.store.stats.evicted_bytes;
        for (int i = 0; i < 5; i++) {
            assert_int_equal(save_in(w.large, new_keys(NOT_A_KEY, 4), 4), 4);
        }
        assert_in_range(w.store.stats.evicted_bytes - evicted, 19 * LARGE * PAGE,
                        22 * LARGE * PAGE);
        expect_whole_chains();
        for (size_t i = 0; i < lease.count; i++) {
            assert_ptr_equal(in_pool(key_of(lease.blocks[i])), lease.blocks[i]);
        }
        oc_kv_lease_release(&lease, &w.store);
        end();
    }
}

static void note_key(void *seen, const struct oc_kv_store_event *event) {
    const struct oc_kv_record *record = event->record;
    ((bool *)seen)[oc_load32(record->hash.p)] = record->present;
}

/* The oldest blocks are small ones that lie singly between large ones. */
static void test_large_blocks_are_pushed_together_to_join_the_gaps_between_them(void **state) {
    const uint32_t pairs = 40, small = LARGE / 4;
    uint32_t large[40];

    (void)state;
    begin((uint64_t)pairs * (LARGE + small), 0, 0, 1);
    for (uint32_t i = 0; i < pairs; i++) {
        (void)prefill(NOT_A_KEY, small, small);
        assert_int_equal(save_in(w.large, large[i] = new_keys(NOT_A_KEY, 1), 1), 1);
    }
    for (uint32_t i = 0; i < pairs; i++) {
        struct oc_kv_block *b = oc_kv_store_find(&w.store, w.large, span_of(&large[i]));

        oc_kv_block_ref(&w.store, b);
        oc_kv_block_hit(b);
        oc_kv_block_unref(&w.store, b);
    }
    assert_int_equal(save_in(w.large, new_keys(NOT_A_KEY, 6), 6), 6);
    for (uint32_t i = 0; i < pairs; i++) {
        const struct oc_kv_block *b = oc_kv_store_find(&w.store, w.large, span_of(&large[i]));

        assert_non_null(b);
        for (uint64_t page = 0; page < LARGE; page++) {
            assert_int_equal(w.pool[b->extent.offset / PAGE + page], large[i]);
        }
    }
    end();
}

static void test_no_save_is_refused_when_the_size_of_the_blocks_changes(void **state) {
    (void)state;
    for (uint64_t seed = 1; seed <= 20; seed++) {
        begin(POOL_MAX / 2, 0, 0, seed);
        for (int round = 0; round < 60; round++) {
            bool large = below(3) == 0;
            uint32_t count = large ? 8 + below(16) : 1 + below(SAVE_MAX);
            uint32_t first = new_keys(NOT_A_KEY, count);

            assert_int_equal(save_in(large ? w.large : w.small, first, count), count);
            (void)read_prefix(1 + below(w.next_key - 1), 1);
        }
        expect_whole_chains();
        end();
    }
}

static void test_a_scan_misses_no_block_that_moves(void **state) {
    static bool seen[KEYS];
    struct oc_kv_record record;
    struct oc_kv_scan scan;

    (void)state;
    begin(POOL_MAX, 0, 0, 1);
    age_pool();
    struct oc_kv_listener records;
    oc_kv_store_listen(&w.store, OC_KV_ON_RECORD, &records, note_key, seen);
    oc_kv_scan_begin(&w.store, &scan);
    for (int i = 0; oc_kv_scan_next(&w.store, &scan, &record); i++) {
        if (record.present) {
            note_key(seen, &(struct oc_kv_store_event){.record = &record});
        }
        assert_true(i % 200 != 0 || save_in(w.large, new_keys(NOT_A_KEY, 1), 1) == 1);
    }
    oc_kv_scan_end(&scan);
    assert_true(w.store.stats.moved_bytes > 0);
    for (uint32_t key = 1; key < w.next_key; key++) {
        assert_true(in_pool(key) == NULL || seen[key]);
    }
    end();
}

static void test_a_scan_passes_blocks_that_are_on_ssd_in_steps(void **state) {
    struct oc_kv_record record;
    struct oc_kv_scan scan;
    size_t steps[2] = {0};

    (void)state;
    begin(256, 1, 4096, 1);
    prefill(NOT_A_KEY, 200, 50);
    oc_kv_scan_begin(&w.store, &scan);
    while (oc_kv_scan_next(&w.store, &scan, &record)) {
        steps[record.present]++;
    }
    oc_kv_scan_end(&scan);
    assert_int_equal(steps[false], 200);
    assert_int_equal(steps[true], 200);
    end();
}

/* A full catalog keeps the highest sequences. */
static void test_after_a_restart_new_chains_have_the_highest_sequences(void **state) {
    const uint32_t count = 3200;

    (void)state;
    begin(256, 2, 4096, 1);
    for (uint32_t i = 0; i < count; i += 64) {
        prefill(NOT_A_KEY, 64, 64);
    }
    tear_down();
    start();
    assert_int_equal(w.store.sequence, count);
    for (uint32_t key = count * 6 / 10; key <= count; key++) {
        assert_true(on_ssd(key)->sequence > count / 2);
    }
    end();
}

static void test_a_volume_that_opens_full_evicts_nothing_before_a_write(void **state) {
    (void)state;
    begin(256, 1, 1024, 1);
    uint32_t first = prefill(NOT_A_KEY, 512, 64);
    w.disk_pages = oc_kv_page_round(w.disks[0].volume.used) / PAGE;
    tear_down();
    start();
    flush();
    assert_int_equal(count_present(first, 512), 512);
    assert_non_null(on_ssd(prefill(NOT_A_KEY, 8, 8) + 7));
    expect_whole_chains();
    end();
}

static void test_blocks_of_similar_sizes_cut_no_chain_in_a_small_pool(void **state) {
    struct oc_kv_namespace *models[4];
    uint32_t last[OC_ARRAY_LEN(models)] = {0}, stored = 0;

    (void)state;
    begin(48, 0, 0, 1);
    for (size_t i = 0; i < OC_ARRAY_LEN(models); i++) {
        assert_int_equal(oc_kv_namespace_ref(&w.store, &(struct oc_kv_digest){{3, (uint8_t)i}},
                                             &(uint64_t){PAGE + 2 * PAGE * i}, 1, &models[i], NULL),
                         0);
    }
    for (int step = 0; step < 20000; step++) {
        uint32_t i = below(OC_ARRAY_LEN(models));
        bool continues = below(4) > 0 && oc_kv_store_has(&w.store, models[i], span_of(&last[i]));

        last[i] = new_keys(continues ? last[i] : NOT_A_KEY, 1);
        stored += save_in(models[i], last[i], 1);
        assert_int_equal(w.store.tree.holes, 0);
    }
    assert_in_range(stored, 19500, 20000);
    for (size_t i = 0; i < OC_ARRAY_LEN(models); i++) {
        oc_kv_namespace_unref(&w.store, models[i]);
    }
    end();
}

static void test_a_cycle_does_not_stall_the_writes_until_the_gc(void **state) {
    static const uint32_t lengths[] = {2, 3, 12, 3000};

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(lengths); i++) {
        uint32_t length = lengths[i];

        begin(POOL_MAX, 1, 4096, 1);
        uint32_t first = new_keys(NOT_A_KEY, length), last = first + length - 1;
        for (uint32_t key = first; key <= last; key++) {
            save_in(w.small, key, 1);
        }
        struct oc_kv_block *b = fetch(first);
        oc_kv_block_follow(b, span_of(&last));
        oc_kv_block_unref(&w.store, b);
        prefill(NOT_A_KEY, 8, 8);
        assert_int_equal(w.store.stats.entries, length + 8);
        settle();
        end();
    }
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_no_order_of_use_cuts_a_chain_in_the_pool),
        cmocka_unit_test(test_no_order_of_use_cuts_a_chain_on_ssd),
        cmocka_unit_test(test_the_gauge_is_exact_after_any_damage),
        cmocka_unit_test(test_a_prompt_saved_in_steps_loses_its_end_on_each_tier),
        cmocka_unit_test(test_a_prompt_larger_than_a_tier_keeps_its_beginning),
        cmocka_unit_test(test_blocks_that_are_read_stay_on_ssd_for_few_extra_writes),
        cmocka_unit_test(test_a_small_volume_does_not_empty_a_large_one),
        cmocka_unit_test(test_cycles_are_cut_and_evicted),
        cmocka_unit_test(test_a_save_may_end_before_the_one_that_it_continues),
        cmocka_unit_test(test_the_rest_of_an_evicted_chain_displaces_nothing_in_any_later_save),
        cmocka_unit_test(test_queued_blocks_after_a_lost_one_are_skipped_once_before_the_gc),
        cmocka_unit_test(test_a_large_block_evicts_its_size_and_cuts_no_chain),
        cmocka_unit_test(test_large_blocks_are_pushed_together_to_join_the_gaps_between_them),
        cmocka_unit_test(test_no_save_is_refused_when_the_size_of_the_blocks_changes),
        cmocka_unit_test(test_a_scan_misses_no_block_that_moves),
        cmocka_unit_test(test_a_scan_passes_blocks_that_are_on_ssd_in_steps),
        cmocka_unit_test(test_after_a_restart_new_chains_have_the_highest_sequences),
        cmocka_unit_test(test_a_volume_that_opens_full_evicts_nothing_before_a_write),
        cmocka_unit_test(test_blocks_of_similar_sizes_cut_no_chain_in_a_small_pool),
        cmocka_unit_test(test_a_cycle_does_not_stall_the_writes_until_the_gc),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
