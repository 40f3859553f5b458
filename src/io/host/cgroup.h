/* Limits of the process's control group, of both versions. In a container the own group usually is
 * mounted at the root, outside one it lies at the path that /proc/self/cgroup names; every level
 * from there up may limit. */
#ifndef OC_IO_HOST_CGROUP_H
#define OC_IO_HOST_CGROUP_H

#include <stdbool.h>
#include <stdint.h>

#define OC_CGROUP_PATH       1024
#define OC_CGROUP_MEMBERSHIP "/proc/self/cgroup"
#define OC_CGROUP_ROOT       "/sys/fs/cgroup"

/* The least of what `at` says of each level's directory (0: no limit), with the controller's
 * version 1 hierarchy or the one of version 2. 0 when nothing limits. */
uint64_t oc_cgroup_least(const char *membership, const char *root, const char *controller,
                         uint64_t (*at)(const char *dir, bool v2));

/* The first line of a file as one number, or as two with `b`; returns how many there are. */
int oc_cgroup_scan(const char *path, uint64_t *a, uint64_t *b);

#endif
