/* The positions of SCANs in progress. Clients parse a cursor as an integer, and a position is a
 * key, so the node remembers it. Other nodes ask for it (remote/find_cursor.h). Thread-safe. */
#ifndef OC_OBJECT_OP_CURSORS_H
#define OC_OBJECT_OP_CURSORS_H

#include "base/mem.h"

#define OC_SCANS_MAX       16384u
#define OC_SCANS_BYTES_MAX ((size_t)16 << 20)

struct oc_cursors;

struct oc_cursors *oc_cursors_new(uint64_t seed); /* NULL when out of memory */
void oc_cursors_free(struct oc_cursors *t);

/* Appends the position to `ret`. OC_E_NOT_FOUND if the cursor is unknown. */
int oc_cursors_find(struct oc_cursors *t, uint64_t cursor, struct oc_buf *ret);
/* Returns the cursor, below 2^53, of the page after the one of `cursor` (0: the first page), or 0
 * when out of memory. `cursor` stays valid for a retry; the earlier ones of its scan do not. At the
 * limits, a complete scan is forgotten, or else the one that has paused longest of the owner that
 * holds the most. */
uint64_t oc_cursors_next(struct oc_cursors *t, uint64_t owner_id, uint64_t cursor,
                         struct oc_span position);
/* The scan of `cursor` is complete or continues on another node, so it is the first to be
 * forgotten. */
void oc_cursors_end(struct oc_cursors *t, uint64_t cursor);

#endif
