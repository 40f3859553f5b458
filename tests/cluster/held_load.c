/* Linked into the program `ocache` in front of the last step of loading a store (--wrap): there it
 * says so and waits until somebody opens the FIFO $OCACHE_HELD_LOAD for writing. So tests can ask a
 * node that loads its data. */
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#include "store/log/seglog.h"

int __real_oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err);
int __wrap_oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err);

int __wrap_oc_vclock_open(struct oc_seglog *log, uint64_t newest_version, struct oc_error *err) {
    const char *path = getenv("OCACHE_HELD_LOAD");

    if (path != NULL) {
        (void)fputs("the load is held\n", stderr);
        (void)close(open(path, O_RDONLY)); /* nothing is read */
    }
    return __real_oc_vclock_open(log, newest_version, err);
}
