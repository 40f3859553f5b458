/* Checks invariant I21 whenever a value file is unlinked or emptied, without waiting for a crash at
 * that moment. One store at a time. */
#ifndef OC_SIM_UNLINKS_H
#define OC_SIM_UNLINKS_H

#include "sim_disk.h"

/* Call it before each start of a store on this disk. A violation is described in `fault`, unless
 * that holds a text already. */
void sim_unlinks_watch(struct sim_disk *disk, char *fault, size_t fault_len);

#endif
