/* Lets a SCAN continue on another node than the one that gave its cursor. */
#ifndef OC_OBJECT_REMOTE_FIND_CURSOR_H
#define OC_OBJECT_REMOTE_FIND_CURSOR_H

#include "object/op/service.h"

/* Asks the members for the cursor's position, which comes in one call of the sink's `data`. Ends
 * with OC_E_NOT_FOUND if none knows it. Only in a cluster. */
void oc_remote_find_cursor(struct oc_op *caller, uint64_t cursor);

/* The other end. It needs the scope admin, because a position is a key. */
extern const struct oc_method oc_find_cursor_method;

#endif
