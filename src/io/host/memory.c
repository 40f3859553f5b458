/* Memory limits of both cgroup versions. */
#include "io/host/memory.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "io/host/cgroup.h"

/* Version 1 says "no limit" by a number that no machine has. */
#define NO_LIMIT (UINT64_C(1) << 60)

/* Version 2: "max" or bytes; version 1: bytes. */
static uint64_t limit_in(const char *dir, const char *name) {
    char path[OC_CGROUP_PATH + 32];
    uint64_t limit = 0;

    (void)snprintf(path, sizeof path, "%s/%s", dir, name);
    return oc_cgroup_scan(path, &limit, NULL) == 1 && limit < NO_LIMIT ? limit : 0;
}

/* Above memory.high the kernel throttles the process, so that is a limit too. */
static uint64_t limit_at(const char *dir, bool v2) {
    uint64_t max = limit_in(dir, v2 ? "memory.max" : "memory.limit_in_bytes");
    uint64_t high = v2 ? limit_in(dir, "memory.high") : 0;

    return high != 0 && (max == 0 || high < max) ? high : max;
}

uint64_t oc_memory_limit(const char *membership, const char *root) {
    return oc_cgroup_least(membership, root, "memory", limit_at);
}

uint64_t oc_memory_usable(void) {
    long pages = sysconf(_SC_PHYS_PAGES), page = sysconf(_SC_PAGESIZE);
    uint64_t machine = pages > 0 && page > 0 ? (uint64_t)pages * (uint64_t)page : 0;
    uint64_t limit = oc_memory_limit(OC_CGROUP_MEMBERSHIP, OC_CGROUP_ROOT);

    return limit != 0 && (machine == 0 || limit < machine) ? limit : machine;
}

static uint64_t number_after(const char *path, const char *key) {
    FILE *f = fopen(path, "re");
    uint64_t value = 0;
    char line[128];

    if (f == NULL) {
        return 0;
    }
    while (fgets(line, sizeof line, f) != NULL) {
        if (strncmp(line, key, strlen(key)) == 0) {
            value = strtoull(line + strlen(key), NULL, 10);
        }
    }
    (void)fclose(f); /* only read */
    return value;
}

uint64_t oc_meminfo(const char *key) {
    return number_after("/proc/meminfo", key);
}

/* At least 1 under a limit, because 0 means that there is none. */
static uint64_t headroom_at(const char *dir, bool v2) {
    char path[OC_CGROUP_PATH + 32];
    uint64_t limit = limit_at(dir, v2);

    if (limit == 0) {
        return 0;
    }
    (void)snprintf(path, sizeof path, "%s/memory.stat", dir);
    uint64_t used = number_after(path, v2 ? "anon " : "total_rss ") +
                    number_after(path, v2 ? "shmem " : "total_shmem ");
    return used < limit ? limit - used : 1;
}

uint64_t oc_memory_headroom(const char *membership, const char *root) {
    return oc_cgroup_least(membership, root, "memory", headroom_at);
}

uint64_t oc_memory_available(void) {
    uint64_t machine = oc_meminfo("MemAvailable:") << 10;
    uint64_t cgroup = oc_memory_headroom(OC_CGROUP_MEMBERSHIP, OC_CGROUP_ROOT);

    if (machine == 0) {
        machine = oc_memory_usable();
    }
    return cgroup != 0 && cgroup < machine ? cgroup : machine;
}
