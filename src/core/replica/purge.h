/* What a purge deletes: the keys that begin with its prefix or, if the prefix begins with
 * OC_PURGE_ALL_BUT, those that do not begin with the rest of it. Keys are UTF-8, so none has that
 * mark. The mark is stored in journals. */
#ifndef OC_CORE_REPLICA_PURGE_H
#define OC_CORE_REPLICA_PURGE_H

#include "base/span.h"

#define OC_PURGE_ALL_BUT "\377all but\377"

static inline bool oc_purge_is_inverse(struct oc_span prefix) {
    return oc_span_starts_with(prefix, OC_SPAN_LIT(OC_PURGE_ALL_BUT));
}

/* For an inverse prefix: the beginning of the keys that stay. */
static inline struct oc_span oc_purge_spared(struct oc_span prefix) {
    const size_t mark = sizeof OC_PURGE_ALL_BUT - 1;

    return oc_span_part(prefix, mark, prefix.len - mark);
}

static inline bool oc_purge_covers(struct oc_span prefix, struct oc_span key) {
    return oc_purge_is_inverse(prefix) ? !oc_span_starts_with(key, oc_purge_spared(prefix))
                                       : oc_span_starts_with(key, prefix);
}

#endif
