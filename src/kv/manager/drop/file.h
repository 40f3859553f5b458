/* A standalone manager's own record of drops, for an SSD directory that is absent during one. It is
 * $XDG_STATE_HOME/orbitkv/drops-HASH, named after the manager's socket. Call these functions on the
 * control loop. */
#ifndef OC_KV_MANAGER_DROP_FILE_H
#define OC_KV_MANAGER_DROP_FILE_H

#include <limits.h>
#include <stdatomic.h>

#include "core/kv/ssd/format.h"
#include "io/loop.h"

struct oc_kv_drop_file {
    char path[PATH_MAX]; /* empty if the user has no home directory */
    /* Why it is unknown whether the file exists; code 0 if it is known. It is then never written,
     * because that could erase drops. */
    struct oc_error doubt;
    struct oc_job job;
    _Atomic bool is_writing; /* the rest then belongs to the job */
    uint64_t version;        /* of the last epochs that were written */
    int errnum;              /* of their write */
    struct oc_buf bytes;     /* only during a write */
};

/* Merges the recorded drops into `epochs`. Fails if there is a record that cannot be read. `f` is
 * zeroed. */
int oc_kv_drop_file_open(struct oc_kv_drop_file *f, const char *socket_path,
                         struct oc_kv_epochs *epochs, struct oc_error *err);
/* Writes `epochs`, which are of `newest`, unless the file has `wanted`. Call it again while it
 * returns OC_AGAIN. `f` must outlive the threads. */
int oc_kv_drop_file_save(struct oc_kv_drop_file *f, struct oc_movers *threads,
                         const struct oc_kv_epochs *epochs, uint64_t newest, uint64_t wanted,
                         struct oc_error *err);

#endif
