/* CPU quotas from cgroup files as kernels write them, and figures of the running process. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "base/check.h"
#include "io/host/cpus.h"
#include "io/host/memory.h"
#include "io/host/process.h"

#include "../scratch.h"

static char root[128];

static void path_of(char *dst, size_t cap, const char *name) {
    int n = snprintf(dst, cap, "%s/%s", root, name);
    assert_true(n > 0 && (size_t)n < cap);
}

static void put_dir(const char *name) {
    char path[256];
    path_of(path, sizeof path, name);
    assert_int_equal(mkdir(path, 0755), 0);
}

static void put_file(const char *name, const char *text) {
    char path[256];
    path_of(path, sizeof path, name);
    FILE *f = fopen(path, "we");
    assert_non_null(f);
    assert_true(fputs(text, f) >= 0);
    assert_int_equal(fclose(f), 0);
}

static unsigned quota(void) {
    char membership[256];
    path_of(membership, sizeof membership, "membership");
    return oc_cpus_quota(membership, root);
}

static int setup(void **state) {
    (void)state;
    return scratch_make(root, sizeof root, "oc-test-cpus") ? 0 : -1;
}

static int teardown(void **state) {
    (void)state;
    return scratch_remove(root);
}

static void test_version_2(void **state) {
    (void)state;
    put_dir("a");
    put_dir("a/b");
    put_file("membership", "0::/a/b\n");
    assert_int_equal(quota(), 0); /* no file, no quota */
    put_file("a/b/cpu.max", "max 100000\n");
    assert_int_equal(quota(), 0);
    put_file("a/b/cpu.max", "150000 100000\n");
    assert_int_equal(quota(), 2); /* rounded up */
    put_file("a/b/cpu.max", "50000 100000\n");
    assert_int_equal(quota(), 1);
    put_file("a/b/cpu.max", "800000 100000\n");
    put_file("a/cpu.max", "300000 100000\n");
    assert_int_equal(quota(), 3); /* a level above limits too */
    put_file("cpu.max", "200000 100000\n");
    assert_int_equal(quota(), 2); /* in a container the own group is the root */
    put_file("cpu.max", "nonsense");
    assert_int_equal(quota(), 3);
    put_file("cpu.max", "100000 0\n");
    assert_int_equal(quota(), 3); /* no division by it */
}

static void test_version_1(void **state) {
    (void)state;
    put_dir("cpu");
    put_dir("cpu/pod");
    put_file("membership", "5:memory:/pod\n4:cpu,cpuacct:/pod\n3:cpuset:/elsewhere\n");
    assert_int_equal(quota(), 0);
    put_file("cpu/pod/cpu.cfs_quota_us", "-1\n");
    put_file("cpu/pod/cpu.cfs_period_us", "100000\n");
    assert_int_equal(quota(), 0);
    put_file("cpu/pod/cpu.cfs_quota_us", "250000\n");
    assert_int_equal(quota(), 3);
}

static void test_memory(void **state) {
    char membership[256];

    (void)state;
    path_of(membership, sizeof membership, "membership");
    put_dir("a");
    put_dir("memory");
    put_file("membership", "0::/a\n");
    put_file("a/memory.max", "max\n");
    assert_int_equal(oc_memory_limit(membership, root), 0);
    put_file("a/memory.max", "1073741824\n");
    assert_int_equal(oc_memory_limit(membership, root), 1073741824);
    put_file("memory.max", "536870912\n");
    assert_int_equal(oc_memory_limit(membership, root), 536870912);
    put_file("a/memory.high", "max\n");
    assert_int_equal(oc_memory_limit(membership, root), 536870912);
    put_file("a/memory.high", "134217728\n");
    assert_int_equal(oc_memory_limit(membership, root), 134217728);
    put_file("a/memory.stat", "anon 1000\nanon_thp 7\nfile 5000\nshmem 728\n");
    assert_int_equal(oc_memory_headroom(membership, root), 134216000);
    put_file("membership", "5:memory:/pod\n4:cpu,cpuacct:/pod\n");
    put_file("memory/memory.limit_in_bytes", "9223372036854771712\n"); /* "none" */
    assert_int_equal(oc_memory_limit(membership, root), 0);
    put_file("memory/memory.limit_in_bytes", "268435456\n");
    assert_int_equal(oc_memory_limit(membership, root), 268435456);
    put_file("memory/memory.stat", "rss 1\ntotal_rss 268435456\ntotal_shmem 1\n");
    assert_int_equal(oc_memory_headroom(membership, root), 1);
    assert_true(oc_memory_usable() > 100000000);
    long pages = sysconf(_SC_PHYS_PAGES);
    assert_true(oc_memory_usable() <= (uint64_t)pages * (uint64_t)sysconf(_SC_PAGESIZE));
}

static void test_usable(void **state) {
    (void)state;
    long online = sysconf(_SC_NPROCESSORS_ONLN);
    assert_true(oc_cpus_usable() >= 1);
    assert_true(oc_cpus_usable() <= (unsigned)online);
}

static void test_process(void **state) {
    struct oc_process_stats before, after;

    (void)state;
    oc_process_stats(&before);
    assert_true(before.resident_bytes > 100000);
    assert_true(before.virtual_bytes >= before.resident_bytes);
    assert_true(before.open_fds >= 1);
    assert_true(before.start_time_cs > UINT64_C(150000000000)); /* after 2017 */
    int fd = dup(1);
    assert_true(fd >= 0);
    size_t len = (size_t)32 << 20;
    unsigned char *p = malloc(len);
    assert_non_null(p);
    memset(p, 1, len);
    oc_process_stats(&after);
    assert_int_equal(after.open_fds, before.open_fds + 1);
    assert_true(after.resident_bytes >= before.resident_bytes + len / 2);
    assert_true(after.cpu_ns >= before.cpu_ns);
    assert_int_equal(after.start_time_cs, before.start_time_cs);
    assert_int_equal(p[len / 2], 1);
    free(p);
    close(fd);
}

/* A machine with many CPUs. */
static void test_boot_time(void **state) {
    char path[256];

    (void)state;
    path_of(path, sizeof path, "stat");
    assert_int_equal(oc_boot_time_s(path), 0);
    FILE *f = fopen(path, "we");
    assert_non_null(f);
    (void)fputs("cpu  1 2 3\nintr 12345", f);
    for (int i = 0; i < 20000; i++) {
        (void)fputs(" btime 7", f);
    }
    (void)fputs("\nctxt 5\nbtime 1700000000\nprocesses 9\n", f);
    assert_int_equal(fclose(f), 0);
    assert_int_equal(oc_boot_time_s(path), 1700000000);
}

int main(void) {
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_version_2, setup, teardown),
        cmocka_unit_test_setup_teardown(test_version_1, setup, teardown),
        cmocka_unit_test_setup_teardown(test_memory, setup, teardown),
        cmocka_unit_test_setup_teardown(test_boot_time, setup, teardown),
        cmocka_unit_test(test_usable),
        cmocka_unit_test(test_process),
    };
    return cmocka_run_group_tests_name("object machine", tests, NULL, NULL);
}
