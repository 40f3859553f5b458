/* CPU quotas of both cgroup versions. */
#include "io/host/cpus.h"

#include <inttypes.h>
#include <sched.h>
#include <stdint.h>
#include <stdio.h>

#include "io/host/cgroup.h"

static unsigned ceil_cpus(uint64_t quota_us, uint64_t period_us) {
    if (period_us == 0 || quota_us == 0) {
        return 0;
    }
    uint64_t n = quota_us / period_us + (quota_us % period_us != 0);

    return n > 4096 ? 4096 : (unsigned)n;
}

/* One directory. Version 2: "max 100000" or "150000 100000"; version 1: two files, -1 for none. */
static uint64_t quota_at(const char *dir, bool v2) {
    char path[OC_CGROUP_PATH + 32];
    uint64_t quota = 0, period = 0;

    if (v2) {
        (void)snprintf(path, sizeof path, "%s/cpu.max", dir);
        return oc_cgroup_scan(path, &quota, &period) == 2 ? ceil_cpus(quota, period) : 0;
    }
    (void)snprintf(path, sizeof path, "%s/cpu.cfs_quota_us", dir);
    if (oc_cgroup_scan(path, &quota, NULL) != 1 || quota > INT64_MAX) {
        return 0;
    }
    (void)snprintf(path, sizeof path, "%s/cpu.cfs_period_us", dir);
    return oc_cgroup_scan(path, &period, NULL) == 1 ? ceil_cpus(quota, period) : 0;
}

unsigned oc_cpus_quota(const char *membership, const char *root) {
    return (unsigned)oc_cgroup_least(membership, root, "cpu", quota_at);
}

unsigned oc_cpus_usable(void) {
    unsigned quota = oc_cpus_quota(OC_CGROUP_MEMBERSHIP, OC_CGROUP_ROOT), n = 1;
    cpu_set_t set;

    if (sched_getaffinity(0, sizeof set, &set) == 0 && CPU_COUNT(&set) > 0) {
        n = (unsigned)CPU_COUNT(&set);
    }
    return quota > 0 && quota < n ? quota : n;
}
