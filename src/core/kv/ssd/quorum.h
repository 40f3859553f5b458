/* How drops hold while a manager runs without some of its SSD directories. A drop needs more than
 * half of them, and a start at least half, so the two always have a directory in common. */
#ifndef OC_CORE_KV_SSD_QUORUM_H
#define OC_CORE_KV_SSD_QUORUM_H

#include <stdbool.h>
#include <stddef.h>

/* Whether a drop may be confirmed once all `usable` directories have recorded it. */
static inline bool oc_kv_quorum_records_drops(size_t directories, size_t usable) {
    return 2 * usable > directories;
}

/* Whether a start knows every confirmed drop. A new directory has no state, but is not
 * `unreadable`. */
static inline bool oc_kv_quorum_knows_drops(size_t directories, size_t states, size_t unreadable) {
    return unreadable == 0 || 2 * states >= directories;
}

#endif
