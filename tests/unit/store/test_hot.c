/* Values in memory in front of the store: what a get sees is what the index says, whoever wrote,
 * deleted, expired, or found the record unreadable, and in whatever order. */
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <unistd.h>

#include "base/err.h"
#include "base/rng.h"
#include "rig.h"
#include "store/objects/store.h"

#define SMALL 100u
#define LARGE (600u << 10) /* a value file of three chunks */

static struct rig rig;

static int setup(void **state) {
    (void)state;
    rig_init(&rig);
    rig.cfg.memory_bytes = (uint64_t)256 << 20;
    rig_open(&rig);
    return 0;
}

static int teardown(void **state) {
    (void)state;
    rig_close(&rig, true);
    rig_done(&rig);
    return 0;
}

static struct oc_objects_stats stats(void) {
    struct oc_objects_stats st;

    oc_objects_stats(rig.s, &st);
    return st;
}

enum where { MISS, DISK, MEMORY };

/* Where the key is found, and, if in memory, that it is this value, cut anywhere. */
static enum where look(const char *key, uint64_t id, size_t len) {
    static uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_slice slices[OC_HOT_SLICES_MAX];
    struct oc_object obj;
    struct oc_hot hot;
    int r = oc_objects_find_hot(rig.s, oc_span_str(key), dst, &obj, &hot);

    if (r != 0) {
        assert_int_equal(r, OC_E_NOT_FOUND);
        return MISS;
    }
    if (!hot.there) {
        return DISK;
    }
    assert_int_equal(obj.len, len);
    uint8_t *want = malloc(len + 1);
    assert_non_null(want);
    value_fill(id, want, len);
    if (hot.body == NULL) {
        assert_int_equal(hot.value.len, len);
        assert_memory_equal(hot.value.p, want, len);
    } else {
        for (uint64_t begin = 0; begin < len; begin += 123457) {
            uint64_t at = begin;
            unsigned n = oc_hot_slices(&hot, begin, len, slices);

            for (unsigned i = 0; i < n; i++) {
                assert_memory_equal(slices[i].p, want + at, slices[i].len);
                at += slices[i].len;
            }
            assert_int_equal(at, len);
        }
    }
    free(want);
    oc_hot_done(&hot);
    return MEMORY;
}

static void a_put_is_in_memory_at_once(void **state) {
    (void)state;
    assert_int_equal(look("a", 1, SMALL), MISS);
    assert_int_equal(rig_put(&rig, "a", 1, SMALL), 0);
    assert_int_equal(look("a", 1, SMALL), MEMORY);
    assert_int_equal(rig_put(&rig, "a", 2, SMALL), 0);
    assert_int_equal(look("a", 2, SMALL), MEMORY);
    assert_int_equal(rig_put(&rig, "a", 3, 5000), 0);
    assert_int_equal(look("a", 3, 5000), MEMORY);
    assert_int_equal(rig_put(&rig, "a", 4, 0), 0);
    assert_int_equal(look("a", 4, 0), MEMORY);
    struct oc_objects_stats st = stats();
    assert_int_equal(st.memory_hits, 4);
    assert_int_equal(st.memory_misses, 1);
    assert_int_equal(st.memory_values, 1);
    assert_int_equal(st.memory_limit_bytes, (uint64_t)256 << 20);
    assert_true(st.memory_used_bytes > 0 && st.memory_used_bytes <= st.memory_mapped_bytes);
}

static void what_replaces_a_value_takes_it_out_of_memory(void **state) {
    (void)state;
    assert_int_equal(rig_put(&rig, "a", 1, SMALL), 0);
    assert_int_equal(rig_put(&rig, "a", 2, 50000), 0); /* a record, too long to be copied */
    assert_int_equal(look("a", 2, 50000), DISK);
    rig_expect(&rig, "a", 2, 50000);
    assert_int_equal(rig_put(&rig, "a", 3, SMALL), 0);
    assert_int_equal(rig_put(&rig, "a", 4, LARGE), 0); /* a file */
    assert_int_equal(look("a", 4, LARGE), DISK);
    assert_int_equal(rig_put(&rig, "a", 5, SMALL), 0);
    assert_int_equal(look("a", 5, SMALL), MEMORY);
    assert_int_equal(rig_delete(&rig, "a"), 0);
    assert_int_equal(look("a", 5, SMALL), MISS);
    assert_int_equal(stats().memory_values, 0);
}

static void reads_from_disk_come_into_memory(void **state) {
    (void)state;
    assert_int_equal(rig_put(&rig, "small", 1, SMALL), 0);
    assert_int_equal(rig_put(&rig, "record", 2, 50000), 0);
    assert_int_equal(rig_put(&rig, "file", 3, LARGE), 0);
    assert_int_equal(rig_put(&rig, "huge", 4, (1u << 20) + 1), 0);
    rig_reopen(&rig, true);
    assert_int_equal(look("small", 1, SMALL), DISK);
    rig_expect(&rig, "small", 1, SMALL);
    assert_int_equal(look("small", 1, SMALL), MEMORY);
    /* Larger ones when they are read for the second time; above 1 MiB never. */
    for (int i = 0; i < 2; i++) {
        assert_int_equal(look("record", 2, 50000), DISK);
        rig_expect(&rig, "record", 2, 50000);
        assert_int_equal(look("file", 3, LARGE), DISK);
        rig_expect(&rig, "file", 3, LARGE);
        assert_int_equal(look("huge", 4, (1u << 20) + 1), DISK);
        rig_expect(&rig, "huge", 4, (1u << 20) + 1);
    }
    assert_int_equal(look("record", 2, 50000), MEMORY);
    assert_int_equal(look("file", 3, LARGE), MEMORY);
    assert_int_equal(look("huge", 4, (1u << 20) + 1), DISK);
    /* And go with what replaces them. */
    assert_int_equal(rig_put(&rig, "file", 5, SMALL), 0);
    assert_int_equal(look("file", 5, SMALL), MEMORY);
    assert_int_equal(rig_delete(&rig, "record"), 0);
    assert_int_equal(look("record", 2, 50000), MISS);
}

/* From now on any system call but the end of the process kills it. */
static bool forbid_calls(void) {
    struct sock_filter code[] = {
        BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(struct seccomp_data, nr)),
        BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_exit_group, 0, 1),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
        BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_KILL_PROCESS),
    };
    struct sock_fprog prog = {sizeof code / sizeof code[0], code};

    return prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0 &&
           prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &prog) == 0;
}

/* Gets the key a thousand times in a process that may do nothing but end: any other system call
 * kills it. Returns as waitpid does; 77 << 8 where that cannot be forbidden. */
static int get_without_calls(const char *key) {
    static uint8_t dst[OC_HOT_COPY_MAX + OC_REC_TOTAL_MAX];
    struct oc_slice slices[OC_HOT_SLICES_MAX];
    int status = 0;
    pid_t child = fork();

    if (child == 0) {
        if (!forbid_calls()) {
            _exit(77);
        }
        for (int i = 0; i < 1000; i++) {
            struct oc_span k = oc_span_str(key), value;
            struct oc_object obj;
            struct oc_hot hot;
            int r = oc_objects_find_hot(rig.s, k, dst, &obj, &hot);

            if (r == 0 && !hot.there) {
                r = oc_objects_read(rig.s, k, &obj, dst, false, &value);
            } else if (r == 0 && hot.body != NULL) {
                (void)oc_hot_slices(&hot, 0, obj.len, slices);
            }
            oc_hot_done(&hot);
            if (r != 0) {
                syscall(SYS_exit_group, 1);
            }
        }
        syscall(SYS_exit_group, 0);
    }
    assert_true(child > 0);
    assert_int_equal(waitpid(child, &status, 0), child);
    return status;
}

static void gets_from_memory_make_no_system_call(void **state) {
    (void)state;
    assert_int_equal(rig_put(&rig, "small", 1, SMALL), 0);
    assert_int_equal(rig_put(&rig, "body", 2, 50000), 0);
    assert_int_equal(rig_put(&rig, "disk", 3, 50000), 0);
    for (int i = 0; i < 2; i++) {
        rig_expect(&rig, "body", 2, 50000);
    }
    assert_int_equal(look("body", 2, 50000), MEMORY);
    int status = get_without_calls("disk");
    if (WIFEXITED(status) && WEXITSTATUS(status) == 77) {
        print_message("skipped, unavailable here: seccomp filters\n");
        skip();
    }
    assert_true(WIFSIGNALED(status)); /* it had to read */
    assert_int_equal(get_without_calls("small"), 0);
    assert_int_equal(get_without_calls("body"), 0);
}

static void an_older_write_does_not_come_back(void **state) {
    struct oc_batch first, second;
    struct oc_write w1 = {.key = OC_SPAN_LIT("k"), .value = {(const uint8_t *)"old", 3, NULL}};
    struct oc_write w2 = {.key = OC_SPAN_LIT("k"), .value = {(const uint8_t *)"new!", 4, NULL}};
    uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_object obj;
    struct oc_hot hot;

    (void)state;
    oc_batch_init(&first);
    oc_batch_init(&second);
    oc_batch_add(&first, &w1);
    oc_batch_add(&second, &w2);
    oc_objects_append(rig.s, &first);
    oc_objects_append(rig.s, &second);
    assert_int_equal(oc_objects_publish(rig.s, &second), 0);
    assert_int_equal(oc_objects_publish(rig.s, &first), 0);
    assert_int_equal(oc_objects_find_hot(rig.s, OC_SPAN_LIT("k"), dst, &obj, &hot), 0);
    assert_true(hot.there && oc_span_equal(hot.value, OC_SPAN_LIT("new!")));
    assert_int_equal(obj.version, w2.version);
    oc_hot_done(&hot);
}

/* A reader began before the overwrite and ends behind it: what it read is not taken in. */
static void a_read_that_was_overtaken_is_not_admitted(void **state) {
    static uint8_t chunk[OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES];
    struct oc_object obj;
    struct oc_reader *reader;
    struct oc_span piece;

    (void)state;
    assert_int_equal(rig_put(&rig, "f", 1, LARGE), 0);
    rig_expect(&rig, "f", 1, LARGE); /* once */
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("f"), &obj), 0);
    assert_int_equal(oc_reader_open(rig.s, oc_span_str("f"), &obj, &reader, NULL), 0);
    assert_int_equal(oc_reader_chunk(reader, 0, chunk, false, &piece), 0);
    assert_int_equal(rig_put(&rig, "f", 2, LARGE), 0);
    for (uint64_t at = piece.len; at < LARGE; at += piece.len) {
        assert_int_equal(oc_reader_chunk(reader, at, chunk, false, &piece), 0);
    }
    oc_reader_close(reader);
    assert_int_equal(look("f", 2, LARGE), DISK);
    rig_expect(&rig, "f", 2, LARGE);
    assert_int_equal(look("f", 2, LARGE), MEMORY); /* and not value 1 */
    /* The same for a small one, which is read in one piece. */
    assert_int_equal(rig_put(&rig, "s", 3, SMALL), 0);
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("s"), &obj), 0);
    assert_int_equal(rig_delete(&rig, "s"), 0);
    assert_int_equal(oc_objects_read(rig.s, oc_span_str("s"), &obj, chunk, false, &piece), 0);
    assert_int_equal(look("s", 3, SMALL), MISS);
    assert_int_equal(stats().memory_values, 1);
}

static void a_reader_that_stops_leaves_nothing(void **state) {
    static uint8_t chunk[OC_CHUNK_HEADER_BYTES + OC_CHUNK_BYTES];
    struct oc_object obj;
    struct oc_reader *reader;
    struct oc_span piece;

    (void)state;
    assert_int_equal(rig_put(&rig, "f", 1, LARGE), 0);
    rig_expect(&rig, "f", 1, LARGE);
    uint64_t before = stats().memory_used_bytes;
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("f"), &obj), 0);
    assert_int_equal(oc_reader_open(rig.s, oc_span_str("f"), &obj, &reader, NULL), 0);
    assert_int_equal(oc_reader_chunk(reader, 0, chunk, false, &piece), 0);
    assert_true(stats().memory_used_bytes >= before + LARGE);
    oc_reader_close(reader);
    assert_int_equal(stats().memory_used_bytes, before);
    assert_int_equal(look("f", 1, LARGE), DISK);
}

static void expiry_is_exact_in_memory_too(void **state) {
    (void)state;
    uint32_t now_s = oc_objects_time_s(rig.s);

    assert_int_equal(rig_put_ttl(&rig, "t", 1, SMALL, now_s + 10), 0);
    rig_pass_ms(&rig, 9000);
    assert_int_equal(look("t", 1, SMALL), MEMORY);
    rig_pass_ms(&rig, 1000);
    assert_int_equal(look("t", 1, SMALL), MISS);
    for (int i = 0; i < 40 && stats().memory_values > 0; i++) {
        rig_pass_ms(&rig, 1000);
        oc_objects_tick(rig.s);
    }
    assert_int_equal(stats().memory_values, 0); /* the sweep takes it out */
}

/* The record proves unreadable while its value is in memory (a reader of the disk noticed). */
static void a_lost_record_takes_its_value_along(void **state) {
    static uint8_t room[4096];
    struct oc_object obj;
    struct oc_span value;
    char path[512];

    (void)state;
    assert_int_equal(rig_put(&rig, "x", 1, SMALL), 0);
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("x"), &obj), 0);
    assert_true(rig_nth_file(&rig, "seg", 0, path));
    rig_flip(path, (uint64_t)obj.offset * 8 + OC_REC_HEADER_BYTES + 20, 1);
    assert_int_equal(oc_objects_read(rig.s, oc_span_str("x"), &obj, room, false, &value),
                     OC_E_NOT_FOUND);
    assert_int_equal(look("x", 1, SMALL), MISS);
    assert_int_equal(stats().memory_values, 0);
}

#define HOT_KEYS 20u
#define HOT_LEN  8000u
#define FILLERS  600u

static const char *hot_key(unsigned i) {
    static char key[32];

    (void)snprintf(key, sizeof key, "hot/%u", i);
    return key;
}

static void put_filler(unsigned i, size_t len) {
    char key[32];

    (void)snprintf(key, sizeof key, "filler/%u", i);
    assert_int_equal(rig_put_waiting(&rig, key, i, len), 0);
}

/* A store of 24 MiB that holds the hot keys, and a cold one. */
static void start_small(uint64_t memory_bytes) {
    rig_close(&rig, true);
    rig.cfg.reclaim = true;
    rig.cfg.policy = OC_EVICT_LRU;
    rig.cfg.segment_bytes = 1u << 20;
    rig.cfg.max_disk_bytes = (uint64_t)24 << 20;
    rig.cfg.memory_bytes = memory_bytes;
    rig_open(&rig);
    for (unsigned h = 0; h < HOT_KEYS; h++) {
        assert_int_equal(rig_put(&rig, hot_key(h), h, HOT_LEN), 0);
    }
    assert_int_equal(rig_put(&rig, "cold", 2, SMALL), 0);
}

/* What memory serves is in use, though the index sees no read of it: the disk keeps it. */
static void the_disk_keeps_what_memory_serves(void **state) {
    struct oc_object obj;

    (void)state;
    start_small((uint64_t)256 << 20);
    for (unsigned i = 0; i < FILLERS; i++) { /* 60 MB, two and a half times the cap */
        put_filler(i, 100000);
        for (unsigned h = 0; i % 50 == 0 && h < HOT_KEYS; h++) {
            assert_int_equal(look(hot_key(h), h, HOT_LEN), MEMORY);
        }
    }
    assert_true(stats().evicted > 100);
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("cold"), &obj), OC_E_NOT_FOUND);
    assert_int_equal(look("cold", 2, SMALL), MISS);
    for (unsigned h = 0; h < HOT_KEYS; h++) {
        assert_int_equal(oc_objects_find(rig.s, oc_span_str(hot_key(h)), &obj), 0);
        assert_int_equal(look(hot_key(h), h, HOT_LEN), MEMORY);
    }
}

/* Nor are those reads forgotten when memory loses the value long before the disk looks at it:
 * because others push it out, or a greater value takes its key. */
static void the_disk_keeps_what_memory_served(void **state) {
    const size_t len = 10000;
    struct oc_object obj;
    unsigned i = 0;

    (void)state;
    start_small((uint64_t)4 << 20);
    for (unsigned h = 0; h < HOT_KEYS; h++) {
        assert_int_equal(look(hot_key(h), h, HOT_LEN), MEMORY);
    }
    assert_int_equal(rig_put(&rig, hot_key(0), 100, 2 * OC_HOT_COPY_MAX), 0);
    for (; i < 1000; i++) {
        put_filler(i, len);
    }
    assert_int_equal(stats().evicted, 0);
    assert_true(stats().memory_evicted > HOT_KEYS);
    for (; i < 3000; i++) {
        put_filler(i, len);
    }
    assert_true(stats().evicted > 0);
    assert_int_equal(oc_objects_find(rig.s, oc_span_str("cold"), &obj), OC_E_NOT_FOUND);
    assert_int_equal(look(hot_key(0), 100, 2 * OC_HOT_COPY_MAX), DISK);
    for (unsigned h = 1; h < HOT_KEYS; h++) {
        assert_int_equal(look(hot_key(h), h, HOT_LEN), DISK);
    }
}

static void too_little_memory_is_refused(void **state) {
    struct oc_error err;

    (void)state;
    rig_close(&rig, true);
    rig.cfg.shards = 0;
    rig.cfg.memory_bytes = OC_OBJECTS_MEMORY_MIN - 1;
    assert_int_equal(rig_try_open(&rig, &err), OC_E_INVALID);
    rig.cfg.memory_bytes = OC_OBJECTS_MEMORY_MIN;
    rig_open(&rig);
}

/* ---- threads: every value that is seen was written to that key, and never an older one ---- */

#define RACE_KEYS 16u
static _Atomic uint64_t acknowledged[RACE_KEYS]; /* version */
static _Atomic bool stop;

struct value {
    uint64_t id;
    uint64_t copies[12];
};

static void make_value(struct value *v, uint64_t id) {
    v->id = id;
    for (unsigned i = 0; i < 12; i++) {
        v->copies[i] = id;
    }
}

static void *write_all(void *arg) {
    struct oc_rng rng;
    char key[2] = {0};

    oc_rng_init(&rng, (uint64_t)(uintptr_t)arg);
    for (uint64_t i = 0; i < 6000; i++) {
        struct value v;
        struct oc_batch b;
        unsigned k = (unsigned)oc_rng_below(&rng, RACE_KEYS);
        struct oc_write w = {.is_delete = oc_rng_below(&rng, 4) == 0};

        key[0] = (char)('a' + k);
        make_value(&v, (uint64_t)k << 32 | i);
        w.key = oc_span(key, 1);
        w.value = (struct oc_slice){(const uint8_t *)&v, 8 + 8 * (1 + i % 12), NULL};
        oc_batch_init(&b);
        oc_batch_add(&b, &w);
        assert_int_equal(oc_objects_commit(rig.s, &b), 0);
        uint64_t seen = atomic_load(&acknowledged[k]);
        while (w.version > seen &&
               !atomic_compare_exchange_weak(&acknowledged[k], &seen, w.version)) {
        }
        if (i % 4 == 0) { /* tables grow meanwhile */
            char other[32];

            (void)snprintf(other, sizeof other, "grow/%d/%u", (int)(uintptr_t)arg, (unsigned)i);
            assert_int_equal(rig_put(&rig, other, i, 10), 0);
        }
    }
    return NULL;
}

static void *read_all(void *arg) {
    static _Thread_local uint8_t dst[OC_HOT_COPY_MAX];
    struct oc_rng rng;
    char key[2] = {0};
    uint64_t found = 0;

    oc_rng_init(&rng, (uint64_t)(uintptr_t)arg);
    while (!atomic_load(&stop)) {
        unsigned k = (unsigned)oc_rng_below(&rng, RACE_KEYS);
        uint64_t least = atomic_load(&acknowledged[k]);
        struct oc_object obj;
        struct oc_hot hot;
        struct oc_span bytes;

        key[0] = (char)('a' + k);
        oc_objects_prefetch_value(rig.s, oc_objects_prefetch(rig.s, oc_span(key, 1), true),
                                  oc_span(key, 1), true);
        if (oc_objects_find_hot(rig.s, oc_span(key, 1), dst, &obj, &hot) != 0) {
            continue;
        }
        assert_true(obj.version >= least);
        if (hot.there) {
            bytes = hot.value;
        } else if (oc_objects_read(rig.s, oc_span(key, 1), &obj, dst, false, &bytes) != 0) {
            continue;
        }
        assert_int_equal(bytes.len, obj.len);
        assert_int_equal(oc_load64(bytes.p) >> 32, k);
        for (size_t at = 8; at < bytes.len; at += 8) {
            assert_int_equal(oc_load64(bytes.p + at), oc_load64(bytes.p));
        }
        oc_hot_done(&hot);
        found++;
    }
    return (void *)(uintptr_t)found;
}

static void races_never_show_an_older_value(void **state) {
    pthread_t writers[2], readers[2];
    void *found;

    (void)state;
    atomic_store(&stop, false);
    for (uintptr_t i = 0; i < 2; i++) {
        assert_int_equal(pthread_create(&writers[i], NULL, write_all, (void *)(i + 1)), 0);
        assert_int_equal(pthread_create(&readers[i], NULL, read_all, (void *)(i + 9)), 0);
    }
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(pthread_join(writers[i], NULL), 0);
    }
    atomic_store(&stop, true);
    for (unsigned i = 0; i < 2; i++) {
        assert_int_equal(pthread_join(readers[i], &found), 0);
        assert_true((uintptr_t)found > 0);
    }
    for (unsigned i = 0; i < rig.s->shard_count; i++) {
        oc_tier_validate(rig.s->shards[i].hot);
    }
}

int main(void) {
#define WITH(t) cmocka_unit_test_setup_teardown(t, setup, teardown)
    const struct CMUnitTest tests[] = {
        WITH(a_put_is_in_memory_at_once),
        WITH(what_replaces_a_value_takes_it_out_of_memory),
        WITH(reads_from_disk_come_into_memory),
        WITH(gets_from_memory_make_no_system_call),
        WITH(an_older_write_does_not_come_back),
        WITH(a_read_that_was_overtaken_is_not_admitted),
        WITH(a_reader_that_stops_leaves_nothing),
        WITH(expiry_is_exact_in_memory_too),
        WITH(a_lost_record_takes_its_value_along),
        WITH(the_disk_keeps_what_memory_serves),
        WITH(the_disk_keeps_what_memory_served),
        WITH(too_little_memory_is_refused),
        WITH(races_never_show_an_older_value),
    };

    return cmocka_run_group_tests(tests, NULL, NULL);
}
