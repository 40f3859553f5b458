/* How many CPUs this process may use: the least of its affinity mask and its cgroup's CPU quota. */
#ifndef OC_IO_HOST_CPUS_H
#define OC_IO_HOST_CPUS_H

#include <stdint.h>

/* At least 1. A quota is rounded up. */
unsigned oc_cpus_usable(void);
/* Those of the affinity mask alone; at least 1. */
unsigned oc_cpus_allowed(void);
/* The CPU time of all threads of this process so far. */
uint64_t oc_cpus_used_ns(void);

/* The quota alone, with the files at other places (for tests): `membership` is /proc/self/cgroup,
 * `root` where cgroups are mounted. 0 when there is none. */
unsigned oc_cpus_quota(const char *membership, const char *root);

#endif
