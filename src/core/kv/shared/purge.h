/* Finds the objects of dropped epochs in the shared tier. A pass visits the names whose epochs have
 * risen since the last one. It lists one key of each folder, and has the outdated folders deleted.
 * Every manager does that, so it does not depend on the one that has made the drop.
 *
 * Among the keys of a dropped model, it finds the labels of namespaces that must be dropped too.
 * A pass can also take an inventory, for the namespaces that have no label. */
#ifndef OC_CORE_KV_SHARED_PURGE_H
#define OC_CORE_KV_SHARED_PURGE_H

#include "core/kv/shared/format.h"

/* Zeroed, no pass has been made. */
struct oc_kv_purge {
    enum { OC_KV_PURGE_IDLE, OC_KV_PURGE_LISTS, OC_KV_PURGE_DELETES } step;
    struct oc_kv_object_key scope;  /* to list within */
    struct oc_kv_object_key cursor; /* to list after, or empty; when it deletes, the prefix */

    struct oc_kv_epochs done, wanted;
    bool visits_all;
    size_t next_name;               /* in `wanted` */
    struct oc_kv_digest last_name;  /* of the last folder */
    bool has_outdated, has_current; /* among that name's folders */
    bool awaits_drops;              /* of labelled names, so the next pass visits the same again */

    bool takes_inventory; /* set it before a pass begins; that pass clears it at its end */
    /* Sets of names, by that pass: those with blocks, and those with a label. */
    struct oc_kv_epochs stored, labelled;
};

void oc_kv_purge_done(struct oc_kv_purge *p);
/* Begins a pass if `epochs` have a drop that no pass has covered. It must be idle. False without
 * memory. */
bool oc_kv_purge_begin(struct oc_kv_purge *p, const char *prefix,
                       const struct oc_kv_epochs *epochs);
/* `key` is the first of the list, or empty. True if it is the label of a namespace that has yet to
 * follow its model's drop. */
bool oc_kv_purge_listed(struct oc_kv_purge *p, const char *prefix, struct oc_span key,
                        struct oc_kv_label_object *ret);
void oc_kv_purge_deleted(struct oc_kv_purge *p);

#endif
