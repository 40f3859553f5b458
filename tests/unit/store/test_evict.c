/* What goes when there is no room, asked of the whole store: rows E2, E3 and E8,
 * and what reclaim leaves in the page cache. */
#include <stdio.h>
#include <string.h>

#include "rig.h"
#include "store/objects/store.h"

#define MIB       (UINT64_C(1) << 20)
#define CAP       (20 * MIB)
#define LEN       20000u  /* a record: a thousand of them fill the cap */
#define FILE_LEN  400000u /* a value file */
#define STEPS_MAX 4000u

static struct rig rig;

static int setup(void **state) {
    (void)state;
    rig_init(&rig);
    rig.cfg.reclaim = true;
    rig.cfg.max_disk_bytes = CAP;
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_done(&rig);
    return 0;
}

static struct oc_objects_stats stats(void) {
    struct oc_objects_stats st;

    oc_objects_stats(rig.s, &st);
    return st;
}

static const char *key_of(const char *what, size_t i) {
    static char key[32];

    (void)snprintf(key, sizeof key, "%.20s-%05zu", what, i);
    return key;
}

static void put(const char *what, size_t i, size_t len) {
    assert_int_equal(rig_put_waiting(&rig, key_of(what, i), i, len), 0);
}

static void put_all(const char *what, size_t count, size_t len) {
    for (size_t i = 0; i < count; i++) {
        put(what, i, len);
    }
    assert_true(stats().physical_bytes <= stats().cap_bytes);
}

/* Reads every `step`th of them, and returns how many were there. */
static size_t read_some(const char *what, size_t count, size_t step, size_t len) {
    size_t found = 0;

    for (size_t i = 0; i < count; i += step) {
        found += (size_t)rig_has(&rig, key_of(what, i), i, len);
    }
    return found;
}

/* ---- E2, E3 ---- */

/* While three times the cap is written, some keys are read all the time: with lru and s3fifo all of
 * them stay and what lay beside them goes; with fifo reads protect nothing. */
static void what_is_hot_stays(enum oc_evict_policy policy, size_t hot_files) {
    enum { HOT = 40, COLD = 200, FILLERS = 3000 };
    bool reads_count = policy != OC_EVICT_FIFO;

    rig.cfg.policy = policy;
    rig_open(&rig);
    for (size_t i = 0; i < COLD; i++) {
        put("cold", i, LEN);
        if (i < HOT) {
            put("hot", i, LEN);
        }
        if (i < hot_files) {
            put("file", i, FILE_LEN);
        }
    }
    for (size_t i = 0; i < FILLERS; i++) {
        put("filler", i, LEN);
        if (i % 25 == 0) {
            size_t hot = read_some("hot", HOT, 1, LEN);
            size_t files = read_some("file", hot_files, 1, FILE_LEN);

            assert_true(!reads_count || (hot == HOT && files == hot_files));
            if (hot_files > 0) {
                put("cold-file", i, FILE_LEN);
            }
        }
    }
    assert_int_equal(read_some("hot", HOT, 1, LEN), reads_count ? HOT : 0);
    assert_int_equal(read_some("file", hot_files, 1, FILE_LEN), reads_count ? hot_files : 0);
    assert_int_equal(read_some("cold", COLD, 1, LEN), 0);
}

static void test_E2_lru_keeps_what_is_hot(void **state) {
    (void)state;
    what_is_hot_stays(OC_EVICT_LRU, 4);
}

static void test_E2_s3fifo_keeps_what_is_hot(void **state) {
    (void)state;
    what_is_hot_stays(OC_EVICT_S3FIFO, 4);
}

static void test_E2_fifo_keeps_nothing(void **state) {
    (void)state;
    what_is_hot_stays(OC_EVICT_FIFO, 4);
}

/* Where value files take most of the room, the log is a few segments: what was put last is in one
 * of them, and nobody had the time to read it. */
static void test_E2_lru_leaves_what_was_just_put(void **state) {
    enum { COUNT = 1500, JUST = 2 };

    (void)state;
    rig.cfg.policy = OC_EVICT_LRU;
    rig.cfg.segment_bytes = MIB;
    rig_open(&rig);
    for (size_t i = 0; i < COUNT; i++) {
        assert_int_equal(rig_put_waiting(&rig, key_of("again", i % 60), i, 2 * LEN), 0);
        put("small", i, 1000);
        if (i % 4 == 0) {
            put("file", i, FILE_LEN + i % 3 * FILE_LEN);
        }
        if (i % 30 == 0) { /* the background, on a busy machine */
            (void)oc_objects_reclaim(rig.s);
        }
        if (i >= JUST) {
            assert_true(rig_has(&rig, key_of("small", i - JUST), i - JUST, 1000));
        }
    }
}

/* With fifo exactly the oldest writes go, an overwrite counts as new, and a read or a restart,
 * clean or not, changes nothing of that. */
static void test_E2_E3_fifo_goes_by_age_over_restarts(void **state) {
    enum { COUNT = 2000 };
    static size_t written[COUNT]; /* when, by number */
    size_t now = 0, oldest = SIZE_MAX, there = 0;

    (void)state;
    rig.cfg.policy = OC_EVICT_FIFO;
    rig_open(&rig);
    for (size_t i = 0; i < COUNT; i++) {
        put("age", i, LEN);
        written[i] = now++;
        if (i % 20 == 0 && i >= 500) { /* also of keys that are gone by now */
            put("age", i - 500, LEN);
            written[i - 500] = now++;
        }
        if (i % 400 == 399) {
            (void)read_some("age", i, 7, LEN);
            rig_reopen(&rig, i % 800 == 399);
        }
    }
    for (size_t i = 0; i < COUNT; i++) {
        if (rig_has(&rig, key_of("age", i), i, LEN)) {
            oldest = written[i] < oldest ? written[i] : oldest;
            there++;
        }
    }
    assert_in_range(there, 600, 1000);
    for (size_t i = 0; i < COUNT; i++) {
        if (written[i] >= oldest) {
            rig_expect(&rig, key_of("age", i), i, LEN);
        }
    }
}

static int count_key(void *arg, struct oc_span key, const struct oc_object *obj) {
    (void)key;
    (void)obj;
    ++*(size_t *)arg;
    return 0;
}

/* Without reading them. */
static size_t count(const char *prefix) {
    size_t n = 0;
    bool more;

    assert_int_equal(
        oc_objects_list(rig.s, oc_span_str(prefix), OC_SPAN_EMPTY, 100000, count_key, &n, &more),
        0);
    return n;
}

/* The store ran with one policy, or without a cap worth the name, and is started with another: what
 * is there stays evictable, and what was read before goes last if the new policy heeds reads. */
static void switch_policy(enum oc_evict_policy from, uint64_t from_cap, enum oc_evict_policy to) {
    enum { OLD = 1301, READ = 10, NEW_MAX = 3000 };
    size_t there = 0, i = 0;

    rig.cfg.policy = from;
    rig.cfg.max_disk_bytes = from_cap;
    rig_open(&rig);
    put_all("old", OLD, LEN);
    for (int times = 0; times < 2; times++) { /* s3fifo wants two */
        there = read_some("old", OLD, READ, LEN);
    }
    assert_true(there >= OLD / READ / 2);
    rig_close(&rig, true);
    rig.cfg.policy = to;
    rig.cfg.max_disk_bytes = CAP;
    rig_open(&rig);
    size_t left = to == OC_EVICT_FIFO ? 0 : there;
    for (; i < NEW_MAX && count("old") > left; i++) {
        put("new", i, LEN);
    }
    assert_int_equal(count("old"), left);
    assert_int_equal(read_some("old", OLD, READ, LEN), left);
    rig_expect(&rig, key_of("new", i - 1), i - 1, LEN);
    assert_true(oc_objects_verify(rig.s));
}

static void test_E3_another_policy_after_a_restart(void **state) {
    for (size_t from = 0; from < OC_EVICT_POLICIES; from++) {
        for (size_t to = 0; to < OC_EVICT_POLICIES; to++) {
            (void)setup(state);
            /* From a policy to itself nothing changes: there the cap is new. */
            switch_policy((enum oc_evict_policy)from, from == to ? 1024 * MIB : CAP,
                          (enum oc_evict_policy)to);
            (void)teardown(state);
        }
    }
}

/* ---- E8 ---- */

/* A volume with others on it. */
static struct {
    uint64_t total, others;
    bool fails;
} volume;

static int volume_space(void *ctx, struct oc_disk_space *ret, struct oc_error *err) {
    uint64_t used = volume.others + (rig.s == NULL ? 0 : oc_n_get(&rig.s->log.space.used));

    (void)ctx;
    if (volume.fails) {
        return oc_error_set(err, OC_E_UNAVAILABLE, "the volume does not answer");
    }
    ret->total_bytes = volume.total;
    ret->free_bytes = used < volume.total ? volume.total - used : 0;
    return 0;
}

static void on_volume(struct oc_disk *disk) {
    disk->space = volume_space;
}

static void look_at_the_volume(void) {
    rig_pass_ms(&rig, 1100);
    oc_objects_tick(rig.s);
}

/* Without a cap the volume is one, less a tenth and at most 2 GiB; a cap counts where it is less.
 */
static void test_E8_the_reserve(void **state) {
    static const struct {
        uint64_t total, others, configured, cap;
    } rows[] = {
        {100 * MIB, 0, 0, 90 * MIB},         {100 * MIB, 30 * MIB, 0, 60 * MIB},
        {100 * MIB, 95 * MIB, 0, 0},         {100 * 1024 * MIB, 0, 0, 98 * 1024 * MIB},
        {100 * MIB, 0, 50 * MIB, 50 * MIB},  {100 * MIB, 70 * MIB, 50 * MIB, 20 * MIB},
        {100 * MIB, 0, 200 * MIB, 90 * MIB},
    };

    (void)state;
    rig.change = on_volume;
    for (size_t i = 0; i < sizeof rows / sizeof rows[0]; i++) {
        volume.total = rows[i].total;
        volume.others = rows[i].others;
        rig.cfg.max_disk_bytes = rows[i].configured;
        rig_open(&rig);
        assert_int_equal(stats().cap_bytes, rows[i].cap);
        rig_close(&rig, true);
    }
}

/* Others take half of the volume: values go, the oldest first and a little with each step, until
 * the reserve is free again, and no more than that. When the others leave, nothing goes any more.
 */
static void test_E8_others_fill_the_volume(void **state) {
    enum { COUNT = 2000, STEP = 8 };

    (void)state;
    rig.change = on_volume;
    rig.cfg.max_disk_bytes = 0;
    rig.cfg.policy = OC_EVICT_FIFO;
    volume.total = 64 * MIB;
    volume.others = 0;
    rig_open(&rig);
    put_all("v", COUNT, LEN);
    assert_int_equal(stats().evicted, 0);
    volume.others = 32 * MIB;
    look_at_the_volume();
    uint64_t physical = stats().physical_bytes, cap = stats().cap_bytes;
    assert_true(physical > cap);
    for (unsigned n = 0; n < STEPS_MAX && oc_objects_reclaim(rig.s); n++) {
        uint64_t now = stats().physical_bytes;

        assert_true(now + STEP * MIB >= physical);
        physical = now;
    }
    assert_true(physical <= cap);
    assert_true(physical >= cap / 2);
    size_t left = read_some("v", COUNT, 1, LEN);
    assert_int_equal(left, COUNT - stats().evicted);
    for (size_t i = COUNT - left; i < COUNT; i++) {
        rig_expect(&rig, key_of("v", i), i, LEN);
    }
    /* A volume that cannot be asked keeps the cap it had. */
    volume.fails = true;
    look_at_the_volume();
    assert_int_equal(stats().cap_bytes, cap);
    put("v", COUNT, LEN);
    volume.fails = false;
    volume.others = 0;
    look_at_the_volume();
    uint64_t evicted = stats().evicted;
    put_all("w", 500, LEN);
    assert_int_equal(stats().evicted, evicted);
}

/* ---- the page cache ---- */

#define FILES_MAX 64u
#define PAGE      4096u
#define PAGES     512u /* of a segment of a MiB and more */

/* What reclaim read or wrote of each segment, and did not drop. */
static struct cached {
    char path[64]; /* empty: not in use */
    struct oc_file *file;
    bool page[PAGES];
} cached[FILES_MAX];
static struct oc_disk real;
static bool reclaiming;
static size_t touched, strays;

static struct cached *cached_path(const char *path) {
    size_t i = 0;

    while (i < FILES_MAX && strcmp(cached[i].path, path) != 0) {
        i++;
    }
    return i < FILES_MAX ? &cached[i] : NULL;
}

static struct cached *cached_file(const struct oc_file *file) {
    size_t i = 0;

    while (i < FILES_MAX && (cached[i].path[0] == 0 || cached[i].file != file)) {
        i++;
    }
    return i < FILES_MAX ? &cached[i] : NULL;
}

static int hook_open(void *ctx, const char *path, unsigned flags, struct oc_file **ret,
                     struct oc_error *err) {
    int rc = real.open(ctx, path, flags, ret, err);

    if (rc == 0 && strncmp(path, "seg/", 4) == 0) {
        struct cached *c = cached_path(path);

        c = c != NULL ? c : cached_path("");
        if (c == NULL) {
            fail_msg("more segments than expected");
            return OC_E_EXHAUSTED;
        }
        (void)snprintf(c->path, sizeof c->path, "%s", path);
        c->file = *ret;
    }
    return rc;
}

static void hook_close(struct oc_file *f) {
    struct cached *c = cached_file(f);

    if (c != NULL) {
        c->file = NULL;
    }
    real.close(f);
}

static int hook_unlink(void *ctx, const char *path, struct oc_error *err) {
    struct cached *c = cached_path(path);

    if (c != NULL) {
        *c = (struct cached){.file = NULL};
    }
    return real.unlink(ctx, path, err);
}

static int hook_rename(void *ctx, const char *from, const char *to, struct oc_error *err) {
    struct cached *c = cached_path(from);

    if (c != NULL) {
        (void)snprintf(c->path, sizeof c->path, "%s", to);
    }
    return real.rename(ctx, from, to, err);
}

static void touch(const struct oc_file *f, uint64_t offset, uint64_t len) {
    struct cached *c = reclaiming ? cached_file(f) : NULL;

    for (uint64_t at = offset / PAGE; c != NULL && at * PAGE < offset + len; at++) {
        assert_true(at < PAGES);
        touched += !c->page[at];
        c->page[at] = true;
    }
}

static int64_t hook_pread(struct oc_file *f, void *dst, size_t len, uint64_t offset, bool nowait,
                          struct oc_error *err) {
    int64_t n = real.pread(f, dst, len, offset, nowait, err);

    touch(f, offset, n > 0 ? (uint64_t)n : 0);
    return n;
}

static int hook_pwritev(struct oc_file *f, const struct iovec *iov, int iov_count, uint64_t offset,
                        struct oc_error *err) {
    uint64_t len = 0;

    for (int i = 0; i < iov_count; i++) {
        len += iov[i].iov_len;
    }
    touch(f, offset, len);
    return real.pwritev(f, iov, iov_count, offset, err);
}

/* As the kernel does it: whole pages. */
static void hook_drop_cache(struct oc_file *f, uint64_t offset, uint64_t len) {
    struct cached *c = cached_file(f);

    for (uint64_t at = (offset + PAGE - 1) / PAGE; c != NULL && (at + 1) * PAGE <= offset + len;
         at++) {
        strays += !c->page[at];
        c->page[at] = false;
    }
    real.drop_cache(f, offset, len);
}

static void on_hooks(struct oc_disk *disk) {
    real = *disk;
    disk->open = hook_open;
    disk->close = hook_close;
    disk->unlink = hook_unlink;
    disk->rename = hook_rename;
    disk->pread = hook_pread;
    disk->pwritev = hook_pwritev;
    disk->drop_cache = hook_drop_cache;
}

/* What a compaction reads and writes does not stay in the page cache, where it would push out what
 * clients read; and nothing is dropped that it did not touch itself. */
static void test_8_4_compaction_leaves_the_page_cache_alone(void **state) {
    enum { COUNT = 500 };
    size_t left = 0;

    (void)state;
    rig.change = on_hooks;
    rig.cfg.max_disk_bytes = 1024 * MIB;
    rig.cfg.sync = OC_SYNC_INTERVAL;
    rig.cfg.sync_interval_ms = 500;
    rig_open(&rig);
    put_all("some", COUNT, LEN);
    for (size_t i = 0; i < COUNT; i++) {
        if (i % 3 != 0) {
            assert_int_equal(rig_delete(&rig, key_of("some", i)), 0);
        }
    }
    for (int round = 0; round < 20; round++) {
        rig_pass_ms(&rig, 1100);
        put("settle", 0, 8);
        oc_objects_tick(rig.s);
        reclaiming = true;
        while (oc_objects_reclaim(rig.s)) {
        }
        reclaiming = false;
    }
    assert_true(stats().compactions > 5 && touched * PAGE > 10 * MIB);
    for (size_t i = 0; i < FILES_MAX; i++) {
        for (size_t k = 0; k < PAGES; k++) {
            left += cached[i].page[k];
        }
    }
    assert_true(left <= touched / 100); /* where two steps met in a page */
    assert_int_equal(strays, 0);
    assert_int_equal(read_some("some", COUNT, 3, LEN), (COUNT + 2) / 3);
}

int main(void) {
#define WITH(t) cmocka_unit_test_setup_teardown(t, setup, teardown)
    const struct CMUnitTest tests[] = {
        WITH(test_E2_lru_keeps_what_is_hot),
        WITH(test_E2_lru_leaves_what_was_just_put),
        WITH(test_E2_s3fifo_keeps_what_is_hot),
        WITH(test_E2_fifo_keeps_nothing),
        WITH(test_E2_E3_fifo_goes_by_age_over_restarts),
        cmocka_unit_test(test_E3_another_policy_after_a_restart),
        WITH(test_E8_the_reserve),
        WITH(test_E8_others_fill_the_volume),
        WITH(test_8_4_compaction_leaves_the_page_cache_alone),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
