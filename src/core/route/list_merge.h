/* Pages of many nodes as one: pure. */
#ifndef OC_CORE_ROUTE_LIST_MERGE_H
#define OC_CORE_ROUTE_LIST_MERGE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "base/mem.h"
#include "base/span.h"

/* One node's page: a ListResponse or ListWithValuesResponse. */
struct oc_merge_page {
    struct oc_span rest; /* the message; what is left of it as it is read */
    bool more;           /* keys follow on that node; read from the message */
    struct oc_span key;  /* of its first entry that was not taken; p NULL: there is none */
    struct oc_span item; /* that entry: the whole field, as it is in the message */
};

struct oc_merge {
    bool entries; /* ListWithValuesResponse */
    size_t limit;
    uint64_t max_bytes; /* of all items; the first one is taken whatever its size */
    /* Whether the node of this page owns the key; other entries are left out. NULL: all count. */
    bool (*owns)(void *user, size_t page, struct oc_span key);
    void *user;
    /* results */
    struct oc_span *items; /* room for `limit` */
    size_t count;
    uint64_t bytes;
    struct oc_span last; /* the last key taken or left out */
    bool more;           /* keys follow */
};

/* Merge: ascending, each key once (the entry of its owner). Stops at the
 * limit, at max_bytes, and where a node's page ends though keys follow on that node. 0, or
 * OC_E_INVALID: a page is malformed or out of order, and *ret_bad says which. */
int oc_list_merge(struct oc_merge *m, struct oc_merge_page *pages, size_t page_count,
                  size_t *ret_bad);

/* Where a list with this token goes on. A token that another kind of node made (base64 of JSON with
 * the nodes' cursors) means the greatest of its cursors; anything else is the key itself. *ret
 * points into the token, or into `room` (at least token.len + 4 bytes). OC_E_INVALID: it was made
 * for another prefix. */
int oc_list_token(struct oc_span token, struct oc_span prefix, uint8_t *room, struct oc_span *ret);

/* Appends the token after which a list goes on after `key`. That is the key itself, unless
 * oc_list_token would take it for a token of the other kind: then it is one, with the key as its
 * cursor. 0 or OC_E_EXHAUSTED. */
int oc_list_token_write(struct oc_span key, struct oc_span prefix, struct oc_buf *out);

#endif
