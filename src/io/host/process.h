/* What the kernel says about this process. */
#ifndef OC_IO_HOST_PROCESS_H
#define OC_IO_HOST_PROCESS_H

#include <stdint.h>

#include "base/err.h"

struct oc_process_stats {
    uint64_t cpu_ns; /* user and system, all threads */
    uint64_t resident_bytes;
    uint64_t virtual_bytes;
    uint64_t open_fds;
    uint64_t max_fds;       /* the soft limit; 0 = unlimited */
    uint64_t start_time_cs; /* unix time in hundredths of a second */
};

/* What cannot be read stays 0. */
void oc_process_stats(struct oc_process_stats *ret);
/* When the machine started, by a file like /proc/stat, which has a long line for each CPU and one
 * of all interrupts in front of that. 0: it does not say. */
uint64_t oc_boot_time_s(const char *path);

/* Who may open how much, so that neither clients nor the store take the other's descriptors. */
struct oc_fd_shares {
    unsigned store;       /* segments and value files kept open */
    unsigned connections; /* of each port */
};
#define OC_FDS_MIN 128u
/* OC_E_PRECONDITION when the process may open fewer than OC_FDS_MIN files. */
int oc_process_fd_shares(struct oc_fd_shares *ret, struct oc_error *err);
/* As many as were asked for, or as there are descriptors for. */
unsigned oc_fd_connections(const struct oc_fd_shares *s, unsigned wanted);

#endif
