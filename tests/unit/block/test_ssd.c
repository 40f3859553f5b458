/* The SSD half of the block store and its format, against a model that is built from the store's
 * records and a disk in memory. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "base/rng.h"
#include "core/kv/block/private.h"
#include "core/kv/ssd/format.h"

#undef stop /* a macro of cmocka 2 */

#define PAGE     ((uint64_t)OC_KV_PAGE_BYTES)
#define CAPACITY (512 * PAGE)
#define KEYS     900u
#define MANY     10000u /* more than one step of a sweep discards */
#define VOLUMES  2u
#define FILES    512u /* segments that can exist at once in a volume */

struct file {
    bool exists;
    uint64_t id, data_bytes;
    size_t index_bytes;
    uint8_t index[2048];
};

struct world {
    struct oc_kv_store store;
    struct oc_kv_ssd_index ssd;
    struct oc_kv_namespace *ns;
    struct oc_kv_volume volumes[VOLUMES];
    struct oc_kv_write writes[VOLUMES];
    struct file files[VOLUMES][FILES];
    struct oc_kv_scan scan;
    uint64_t sequences[KEYS]; /* by the records; 0: absent */
    uint64_t snapshot[KEYS];  /* by the running scan, and the records since it began */
};

static struct world world;
static const struct oc_kv_digest name = {{1}};

static struct oc_kv_listener record_listener, change_listener;

static void on_record(void *arg, const struct oc_kv_store_event *event) {
    const struct oc_kv_record *record = event->record;
    uint32_t key = oc_load32(record->hash.p);

    (void)arg;
    assert_int_equal(world.sequences[key] == 0, record->present);
    world.snapshot[key] = world.sequences[key] = record->present ? record->sequence : 0;
}

static struct file *file_of(size_t volume, uint64_t id) {
    struct file *unused = NULL;

    for (struct file *f = world.files[volume]; f < world.files[volume] + FILES; f++) {
        if (f->exists && f->id == id) {
            return f;
        }
        unused = f->exists ? unused : f;
    }
    assert_non_null(unused);
    *unused = (struct file){.exists = true, .id = id};
    return unused;
}

/* Starts from the files, in the order of their ids. */
static void start(const struct oc_kv_epochs *epochs) {
    struct oc_kv_store *s = &world.store;

    assert_int_equal(oc_kv_store_init(s, 64 * PAGE, 7), 0);
    oc_kv_ssd_index_init(&world.ssd, s);
    oc_kv_ssd_index_enable(&world.ssd, OC_KV_WRITE_ALL);
    s->epochs = *epochs;
    for (size_t v = 0; v < VOLUMES; v++) {
        oc_kv_volume_init(&world.ssd, &world.volumes[v], CAPACITY);
        for (const struct file *next = world.files[v]; next != NULL;) {
            next = NULL;
            for (const struct file *f = world.files[v]; f < world.files[v] + FILES; f++) {
                bool due = f->exists && f->id >= world.volumes[v].next_id;

                next = due && (next == NULL || f->id < next->id) ? f : next;
            }
            assert_true(next == NULL ||
                        oc_kv_volume_recover(&world.ssd, &world.volumes[v], next->id,
                                             next->data_bytes, next->index_bytes,
                                             oc_span(next->index, next->index_bytes),
                                             OC_SPAN_EMPTY) == 0);
        }
    }
    memset(world.sequences, 0, sizeof world.sequences);
    oc_kv_store_listen(s, OC_KV_ON_RECORD, &record_listener, on_record, NULL);
    oc_kv_ssd_announce(&world.ssd);
    assert_int_equal(oc_kv_namespace_ref(s, &name, (uint64_t[]){5000}, 1, &world.ns, NULL), 0);
    memset(world.snapshot, 0, sizeof world.snapshot);
    oc_kv_scan_begin(s, &world.scan);
}

static void stop(void) {
    oc_kv_scan_end(&world.scan);
    for (size_t v = 0; v < VOLUMES; v++) {
        oc_kv_write_commit(&world.ssd, &world.writes[v], false);
        oc_kv_volume_done(&world.ssd, &world.volumes[v]);
    }
    oc_kv_namespace_unref(&world.store, world.ns);
    oc_kv_store_clear(&world.store);
    oc_kv_store_done(&world.store);
    assert_int_equal(world.store.stats.entries + world.store.stats.entry_bytes + world.ssd.queued +
                         world.store.stats.entry_namespaces,
                     0);
}

static int set_up(void **state) {
    (void)state;
    memset(&world, 0, sizeof world);
    start(&(struct oc_kv_epochs){0});
    return 0;
}

static int tear_down(void **state) {
    (void)state;
    stop();
    return 0;
}

static void put(struct oc_kv_namespace *ns, uint32_t key, uint32_t crc, bool hit) {
    struct oc_kv_block *b = oc_kv_block_new(&world.store, ns, oc_span(&key, sizeof key));

    assert_non_null(b);
    assert_int_equal(b->extent.offset % PAGE, 0);
    b->crcs[0] = crc;
    b = oc_kv_block_seal(&world.store, b);
    if (hit) {
        oc_kv_block_hit(b);
    }
    oc_kv_block_unref(&world.store, b);
}

static struct oc_kv_entry *entry(uint32_t key) {
    return oc_kv_entry_find(&world.store, world.ns, oc_span(&key, sizeof key));
}

/* Ends the volume's write, if it has one, and otherwise plans one. */
static void step_volume(size_t v, bool written) {
    struct oc_kv_write *w = &world.writes[v];

    if (w->count == 0) {
        (void)oc_kv_write_plan(&world.ssd, &world.volumes[v], 8 * PAGE, w);
        for (size_t i = 0; i < w->retired_count; i++) {
            file_of(v, w->retired[i])->exists = false;
        }
        assert_true(world.volumes[v].used <= CAPACITY);
        return;
    }
    if (written) {
        struct file *f = file_of(v, w->segment_id);

        assert_int_equal(w->data_offset, f->data_bytes);
        assert_int_equal(w->index_offset, f->index_bytes);
        memcpy(f->index + f->index_bytes, w->frame, w->index_bytes);
        f->data_bytes += w->data_bytes;
        f->index_bytes += w->index_bytes;
    }
    oc_kv_write_commit(&world.ssd, w, written);
}

static void step_scan(void) {
    struct oc_kv_record record;

    if (oc_kv_scan_next(&world.store, &world.scan, &record)) {
        if (record.present) {
            world.snapshot[oc_load32(record.hash.p)] = record.sequence;
        }
        return;
    }
    assert_memory_equal(world.snapshot, world.sequences, sizeof world.snapshot);
    oc_kv_scan_end(&world.scan);
    memset(world.snapshot, 0, sizeof world.snapshot);
    oc_kv_scan_begin(&world.store, &world.scan);
}

static void check_key(uint32_t key) {
    const struct oc_kv_block *b =
        oc_kv_store_find(&world.store, world.ns, oc_span(&key, sizeof key));
    const struct oc_kv_entry *e = entry(key);

    assert_int_equal(world.sequences[key], b != NULL ? b->sequence : e != NULL ? e->sequence : 0);
    assert_true(b == NULL || b->node.backed == (e != NULL));
    assert_true(b == NULL || e == NULL ||
                (e->sequence == b->sequence && e->checksum == oc_kv_block_checksum(b)));
}

static void drop(void) {
    struct oc_kv_store *s = &world.store;

    assert_true(oc_kv_epochs_raise(&s->epochs, &name, world.ns->epoch + 1));
    oc_kv_store_apply_epochs(s);
    assert_int_equal(oc_kv_namespace_renew(&world.ns, NULL), 0);
    step_volume(0, true);
    step_volume(0, true);
    while (oc_kv_ssd_sweep(&world.ssd)) {
    }
    assert_int_equal(s->stats.entries + s->stats.blocks, 0);
}

static void restart(bool dropped) {
    struct oc_kv_epochs epochs = {0};
    bool had[KEYS];

    (void)oc_kv_epochs_merge(&epochs, &world.store.epochs); /* a copy for the next store */
    for (uint32_t key = 0; key < KEYS; key++) {
        had[key] = entry(key) != NULL;
    }
    stop();
    start(&epochs);
    for (uint32_t key = 0; key < KEYS; key++) {
        assert_true(dropped ? entry(key) == NULL : !had[key] || entry(key) != NULL);
    }
}

static void test_random_operations_match_the_records(void **state) {
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 1);
    for (unsigned i = 1; i <= 200000; i++) {
        uint32_t key = (uint32_t)oc_rng_below(&rng, KEYS);
        uint64_t choice = oc_rng_below(&rng, 100);

        if (choice < 30) {
            put(world.ns, key, choice == 0, choice < 15);
        } else if (choice < 70) {
            step_volume(choice % VOLUMES, choice > 31);
        } else if (choice == 70 && entry(key) != NULL) {
            oc_kv_entry_remove(&world.store, entry(key));
        } else {
            step_scan();
        }
        check_key(key);
        if (i % 30000 == 0) {
            assert_true(world.store.stats.entry_evictions > 0);
            drop();
        }
        if (i % 20000 == 0) {
            restart(i % 30000 == 0);
        }
    }
}

static void test_namespaces_on_ssd_leave_room_for_new_ones(void **state) {
    struct oc_kv_volume *v = &world.volumes[0];
    struct oc_kv_write w;

    (void)state;
    oc_kv_listener_stop(&record_listener);
    v->capacity = 4 * PAGE * OC_KV_NAMESPACES_MAX;
    /* This tenant has the most bytes for its quota, but only one namespace. */
    oc_kv_store_add_share(&world.store, 4 * PAGE);
    assert_int_equal(oc_kv_namespace_charge(world.ns, 1, NULL), 0);
    for (uint32_t i = 0; i < 2048; i++) {
        put(world.ns, i, 0, false);
        assert_true(oc_kv_write_plan(&world.ssd, v, PAGE, &w));
        oc_kv_write_commit(&world.ssd, &w, true);
    }
    for (uint32_t i = 0; i < 2 * OC_KV_NAMESPACES_MAX; i++) {
        struct oc_kv_digest other = {{2}};
        struct oc_kv_namespace *ns;

        oc_store32(other.bytes + 8, i);
        assert_int_equal(oc_kv_namespace_ref(&world.store, &other, &(uint64_t){1}, 1, &ns, NULL),
                         0);
        put(ns, 0, 0, false);
        oc_kv_namespace_unref(&world.store, ns);
        assert_true(oc_kv_write_plan(&world.ssd, v, PAGE, &w));
        oc_kv_write_commit(&world.ssd, &w, true);
    }
    assert_in_range(world.store.stats.entry_namespaces, 1024, OC_KV_NAMESPACES_MAX / 2 + 1);
    assert_int_equal(world.ns->ssd_blocks, 2048);
}

static void test_only_a_single_fast_disk_that_nobody_reads_takes_bursts(void **state) {
    const uint64_t mib = UINT64_C(1) << 20, s = OC_NS_PER_S, ms = OC_NS_PER_MS;
    const struct {
        struct oc_kv_write_pace pace;
        bool bursts;
    } cases[] = {
        {{1, 1024 * mib, 8 * mib, s, 8 * mib, 12 * ms}, true},
        {{1, 1024 * mib, 8 * mib, s, 32 * mib, 50 * ms}, true},
        {{1, 1024 * mib, 8 * mib, s, 8 * mib, 13 * ms}, false},
        {{2, 1024 * mib, 8 * mib, s, 8 * mib, ms}, false},
        {{1, 1023 * mib, 8 * mib, s, 8 * mib, ms}, false},
        {{1, 1024 * mib, 8 * mib, s - 1, 8 * mib, ms}, false},
        {{1, 1024 * mib, 8 * mib, s, 0, 0}, false},
        {{1, 1024 * mib, mib, s, mib, 7 * ms}, false}, /* small batches on a slow disk */
        {{1, 65536 * mib, 256 * mib, s, 256 * mib, 100 * ms}, false},
    };

    (void)state;
    for (size_t i = 0; i < OC_ARRAY_LEN(cases); i++) {
        assert_int_equal(oc_kv_write_may_burst(&cases[i].pace), cases[i].bursts);
    }
}

static void test_a_burst_takes_more_new_blocks(void **state) {
    struct oc_kv_volume *v = &world.volumes[0];
    struct oc_kv_write w;

    (void)state;
    v->capacity = 4096 * PAGE;
    for (uint32_t i = 0; i < 6; i++) {
        put(world.ns, i, 0, false);
    }
    v->burst_bytes = 6 * PAGE; /* a block has two */
    assert_true(oc_kv_write_plan(&world.ssd, v, 2 * PAGE, &w));
    assert_int_equal(w.count, 4);
    oc_kv_write_commit(&world.ssd, &w, true);
    v->burst_bytes = 0;
    assert_true(oc_kv_write_plan(&world.ssd, v, 2 * PAGE, &w));
    assert_int_equal(w.count, 1);
    oc_kv_write_commit(&world.ssd, &w, true);
}

/* Small blocks of many slots, written one by one, have more index than data. */
static void test_no_index_outgrows_what_a_start_reads(void **state) {
    static uint64_t slots[OC_KV_FRAME_SLOTS_MAX];
    struct oc_kv_volume *v = &world.volumes[0];
    struct oc_kv_namespace *ns;
    struct oc_kv_write w;

    (void)state;
    oc_kv_listener_stop(&record_listener);
    v->capacity = UINT64_C(4) << 40;
    for (size_t i = 0; i < OC_KV_FRAME_SLOTS_MAX; i++) {
        slots[i] = 2;
    }
    assert_int_equal(oc_kv_namespace_ref(&world.store, &(struct oc_kv_digest){{2}}, slots,
                                         OC_KV_FRAME_SLOTS_MAX, &ns, NULL),
                     0);
    for (uint32_t i = 0; i < 4200; i++) {
        put(ns, i, 0, false);
        assert_true(oc_kv_write_plan(&world.ssd, v, PAGE, &w));
        assert_in_range(w.index_offset + w.index_bytes, 1, OC_KV_INDEX_BYTES_MAX);
        oc_kv_write_commit(&world.ssd, &w, true);
    }
    assert_true(v->used - v->data_bytes > OC_KV_INDEX_BYTES_MAX);
    oc_kv_namespace_unref(&world.store, ns);
}

static void test_more_empty_segments_than_one_write_retires_all_go(void **state) {
    struct oc_kv_volume *v = &world.volumes[0];
    struct oc_kv_write w;
    uint64_t retired = 0;

    (void)state;
    v->capacity = UINT64_C(4) << 40;
    for (uint64_t id = 0; id < 16384; id++) {
        oc_kv_segment_grow(oc_kv_segment_new(&world.ssd, v, id), oc_kv_segment_limit(v), 0);
    }
    while (oc_kv_write_plan(&world.ssd, v, PAGE, &w)) {
        for (size_t i = 0; i < w.retired_count; i++, retired++) {
            assert_int_equal(w.retired[i], retired);
        }
        oc_kv_write_commit(&world.ssd, &w, true);
    }
    assert_int_equal(retired, 16384);
    assert_int_equal(v->used, 0);
}

static void test_a_block_that_began_before_a_drop_is_not_sealed(void **state) {
    struct oc_kv_block *b = oc_kv_block_new(&world.store, world.ns, oc_span(&(uint32_t){0}, 4));

    (void)state;
    drop();
    assert_null(oc_kv_block_seal(&world.store, b));
    assert_int_equal(world.store.extents.used, 0);
}

static void watch_last(void *seen, const struct oc_kv_store_event *e) {
    if (oc_load32(e->hash.p) == MANY - 1) {
        *(int *)seen = e->present;
    }
}

static void count_changes(void *count, const struct oc_kv_store_event *e) {
    (void)e;
    (*(int *)count)++;
}

/* A scan is running, so the catalog gets a new record. */
static void test_routers_keep_a_block_that_only_leaves_the_ssd(void **state) {
    static int changes;
    struct oc_kv_store *s = &world.store;

    (void)state;
    put(world.ns, 0, 0, false);
    assert_true(oc_kv_write_plan(&world.ssd, &world.volumes[0], 2 * PAGE, &world.writes[0]));
    oc_kv_write_commit(&world.ssd, &world.writes[0], true);
    uint64_t sequence = world.sequences[0];
    oc_kv_store_listen(s, OC_KV_ON_CHANGE, &change_listener, count_changes, &changes);
    oc_kv_entry_remove(s, oc_kv_entry_find(s, world.ns, oc_span(&(uint32_t){0}, 4)));
    assert_true(world.sequences[0] > sequence);
    assert_int_equal(changes, 0);
}

/* The sweep that follows a drop has not yet reached the last blocks when these things happen. */
static void test_a_write_and_a_save_during_the_sweep_of_a_drop(void **state) {
    struct oc_kv_store *s = &world.store;
    struct oc_kv_volume *v = &world.volumes[0];
    struct oc_kv_write *w = &world.writes[0];
    int routers_see_last = 0;

    (void)state;
    memset(&world, 0, sizeof world);
    assert_int_equal(oc_kv_store_init(s, 4 * PAGE * MANY, 7), 0);
    oc_kv_ssd_index_init(&world.ssd, s);
    oc_kv_ssd_index_enable(&world.ssd, OC_KV_WRITE_ALL);
    oc_kv_store_listen(s, OC_KV_ON_CHANGE, &change_listener, watch_last, &routers_see_last);
    oc_kv_volume_init(&world.ssd, v, CAPACITY);
    assert_int_equal(oc_kv_namespace_ref(s, &name, (uint64_t[]){PAGE}, 1, &world.ns, NULL), 0);
    for (uint32_t key = 0; key < MANY; key++) {
        oc_kv_write_skip_all(&world.ssd);
        put(world.ns, key, 0, false);
    }
    assert_true(oc_kv_write_plan(&world.ssd, v, PAGE, w));

    assert_true(oc_kv_epochs_raise(&s->epochs, &name, 1));
    oc_kv_store_apply_epochs(s);
    assert_int_equal(w->blocks[0]->state, OC_KV_SEALED);
    oc_kv_write_commit(&world.ssd, w, true);
    assert_int_equal(s->stats.entries, 0);

    assert_int_equal(oc_kv_namespace_renew(&world.ns, NULL), 0);
    put(world.ns, MANY - 1, 0, false);
    while (oc_kv_store_sweep(s)) {
    }
    assert_int_equal(s->stats.blocks, 1);
    assert_true(routers_see_last);
    oc_kv_volume_done(&world.ssd, v);
    oc_kv_namespace_unref(s, world.ns);
    oc_kv_store_done(s);
}

static void test_any_damage_to_a_frame_is_found(void **state) {
    struct oc_kv_frame frame;

    (void)state;
    put(world.ns, 3, 0, false);
    step_volume(0, true);
    step_volume(0, true);
    struct file *f = file_of(0, 0);
    const struct oc_span whole = oc_span(f->index, f->index_bytes);
    struct oc_span bytes = whole;
    /* Version 1 as ssd_format.h describes it: the header, 64 bytes, one slot and one block. */
    assert_int_equal(whole.len, 16 + 64 + 8 + 8 + 1 + 4);
    assert_memory_equal(whole.p, "OKVI", 4);
    assert_int_equal(oc_kv_frame_parse(&bytes, 0, &frame), 0);
    assert_true(frame.slot_bytes[0] == 5000 && oc_load32(frame.keys.hashes) == 3);
    bytes = whole;
    assert_int_equal(oc_kv_frame_parse(&bytes, 1, &frame), OC_E_DATA_LOSS);
    for (size_t i = 0; i < whole.len; i++) {
        bytes = oc_span_part(whole, 0, i);
        assert_int_equal(oc_kv_frame_parse(&bytes, 0, &frame), OC_E_DATA_LOSS);
        f->index[i] ^= 1;
        bytes = whole;
        assert_int_equal(oc_kv_frame_parse(&bytes, 0, &frame), OC_E_DATA_LOSS);
        f->index[i] ^= 1;
    }
}

static void test_epochs_never_fall_and_tables_converge(void **state) {
    static struct oc_kv_epochs tables[2], parsed;
    static struct oc_buf bytes = {.max_bytes = OC_KV_STATE_BYTES_MAX};
    uint64_t least[3072] = {0};
    struct oc_kv_digest other = {{0}};
    struct oc_rng rng;

    (void)state;
    oc_rng_init(&rng, 2);
    for (uint64_t epoch = 1; epoch < 5000; epoch++) {
        uint32_t i = (uint32_t)oc_rng_below(&rng, OC_ARRAY_LEN(least));

        oc_store32(other.bytes, i);
        assert_true(oc_kv_epochs_raise(&tables[epoch % 2], &other, least[i] = epoch));
        assert_false(oc_kv_epochs_raise(&tables[epoch % 2], &other, epoch - 1));
    }
    while (oc_kv_epochs_merge(&tables[0], &tables[1]) ||
           oc_kv_epochs_merge(&tables[1], &tables[0])) {
    }
    assert_int_equal(oc_kv_state_encode(&tables[1], &bytes), 0);
    assert_int_equal(oc_kv_state_parse(oc_buf_span(&bytes), &parsed), 0);
    for (uint32_t i = 0; i < OC_ARRAY_LEN(least); i++) {
        oc_store32(other.bytes, i);
        assert_int_equal(oc_kv_epochs_get(&tables[0], &other), least[i]);
        assert_int_equal(oc_kv_epochs_get(&tables[0], &other), oc_kv_epochs_get(&parsed, &other));
    }
}

#define TEST(fn) cmocka_unit_test_setup_teardown(fn, set_up, tear_down)

int main(void) {
    const struct CMUnitTest tests[] = {
        TEST(test_random_operations_match_the_records),
        TEST(test_namespaces_on_ssd_leave_room_for_new_ones),
        cmocka_unit_test(test_only_a_single_fast_disk_that_nobody_reads_takes_bursts),
        TEST(test_a_burst_takes_more_new_blocks),
        TEST(test_no_index_outgrows_what_a_start_reads),
        TEST(test_more_empty_segments_than_one_write_retires_all_go),
        TEST(test_a_block_that_began_before_a_drop_is_not_sealed),
        TEST(test_any_damage_to_a_frame_is_found),
        cmocka_unit_test_setup_teardown(test_routers_keep_a_block_that_only_leaves_the_ssd, set_up,
                                        tear_down),
        cmocka_unit_test(test_a_write_and_a_save_during_the_sweep_of_a_drop),
        cmocka_unit_test(test_epochs_never_fall_and_tables_converge),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
