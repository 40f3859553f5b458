/* Memory that processes share through a memfd. */
#ifndef OC_IO_SHM_H
#define OC_IO_SHM_H

#include <stddef.h>
#include <stdint.h>

#include "base/err.h"

/* Zeroed, it is empty. */
struct oc_shm {
    uint8_t *base;
    size_t bytes;
    int fd; /* -1: the mapping was imported */
};

/* Creates and maps zeroed memory whose size is sealed. `memfd_flags` may be MFD_HUGETLB. No page is
 * allocated yet. */
int oc_shm_create(struct oc_shm *m, const char *name, size_t bytes, unsigned memfd_flags,
                  struct oc_error *err);
/* Maps the first `bytes` of another process's memory and does not keep the descriptor. It refuses
 * any file whose owner could make an access fault or block: only a memfd of normal pages that is
 * sealed against shrinking will do. */
int oc_shm_import(struct oc_shm *m, int fd, uint64_t bytes, struct oc_error *err);
/* Maps another manager's pool for reading. It has allocated all pages, so they may be huge. */
int oc_shm_import_read_only(struct oc_shm *m, int fd, uint64_t bytes, struct oc_error *err);
/* Allocates and maps every page now. The contents do not change. */
int oc_shm_populate(const struct oc_shm *m, struct oc_error *err);
/* The same for new memory, in transparent huge pages as far as the kernel has them. Small pages
 * cost each process that maps them 2 MiB of page tables for each GiB. */
int oc_shm_allocate(const struct oc_shm *m, struct oc_error *err);
void oc_shm_done(struct oc_shm *m);

#endif
