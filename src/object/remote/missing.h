/* The members whose keys a list lacks, although those keys can be served again. */
#ifndef OC_OBJECT_REMOTE_MISSING_H
#define OC_OBJECT_REMOTE_MISSING_H

#include "core/replica/layout.h"
#include "core/ring/snapshot.h"

#define OC_MISSING_BYTES 1024u

/* Distinct ids with commas between them, as many as fit. All zero is empty. */
struct oc_fan;

struct oc_missing {
    size_t len;
    char text[OC_MISSING_BYTES];
};

/* `ids` has the same form, and may be empty. */
void oc_missing_add(struct oc_missing *m, struct oc_span ids);
/* Adds the owners of keys that no complete owner serves, and the members in whose absence this node
 * hides values. */
void oc_missing_add_layout(struct oc_missing *m, const struct oc_layout *l);
/* Without replication: adds the members that have timed out, and have not left. */
void oc_missing_add_ring(struct oc_missing *m, const struct oc_ring_snapshot *view);

/* By the layout or ring that the fan goes by. */
void oc_missing_add_fan(struct oc_missing *m, const struct oc_fan *fan);

static inline struct oc_span oc_missing_ids(const struct oc_missing *m) {
    return oc_span(m->text, m->len);
}

#endif
