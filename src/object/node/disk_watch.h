/* Notices when the data directory stops accepting writes (a read-only or failed volume), and when
 * it accepts them again. A failed write only prompts a test write, because one file's error or a
 * full volume is no reason to stop serving. */
#ifndef OC_OBJECT_DISK_WATCH_H
#define OC_OBJECT_DISK_WATCH_H

#include "io/disk.h"

/* Zeroed: writable. Belongs to one thread. */
struct oc_disk_watch {
    bool unwritable;
    unsigned contrary; /* test writes in a row that contradicted `unwritable` */
    uint64_t failures; /* as last seen */
    uint64_t next_ns;
    struct oc_error why; /* of the last failed test write */
};

/* `failures`: the failed writes and syncs so far. True if `unwritable` changed. BLOCKS. */
bool oc_disk_watch_look(struct oc_disk_watch *w, const struct oc_disk *disk, uint64_t failures,
                        uint64_t now_ns);

#endif
