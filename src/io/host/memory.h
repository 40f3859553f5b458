/* How much memory this process may use: the lesser of the machine's and its cgroup's limit. */
#ifndef OC_IO_HOST_MEMORY_H
#define OC_IO_HOST_MEMORY_H

#include <stdint.h>

uint64_t oc_memory_usable(void); /* bytes; 0 when it is not known */
/* The part of it that is free or reclaimable now. */
uint64_t oc_memory_available(void);

/* The cgroup's limit alone, with the files at other places (for tests), as oc_cpus_quota. 0 when
 * there is none. */
uint64_t oc_memory_limit(const char *membership, const char *root);
/* The same, less the anonymous and shared memory that the cgroup uses. */
uint64_t oc_memory_headroom(const char *membership, const char *root);

/* A number of /proc/meminfo, in the unit that it is given in; 0 if it is missing. */
uint64_t oc_meminfo(const char *key);

#endif
