/* Drops namespaces, here and on the other managers. A manager that knows of any drop sends its
 * epochs to each member until that member has confirmed the current ones, so a drop also reaches
 * those that join or return later. docs/how-to/kv/drop.md states the guarantees. It
 * belongs to the control loop. */
#ifndef OC_KV_MANAGER_DROP_H
#define OC_KV_MANAGER_DROP_H

#include "kv/cluster/calls.h"
#include "kv/manager/engines.h"

struct oc_kv_drop;

struct oc_kv_dropper {
    struct oc_kv_engines *engines;
    struct oc_kv_members *members; /* NULL: standalone */
    struct oc_kv_calls *calls;
    struct oc_map by_incarnation;
    struct oc_list peers, drops;
    size_t drop_count, call_count;
    struct oc_kv_ration waiting; /* the drops */
    struct oc_timer timer;
    uint64_t withhold_until_ns;
    bool stopped;
};

/* It withholds the blocks that were recovered from SSD until it has asked the members and the
 * shared tier. */
void oc_kv_dropper_init(struct oc_kv_dropper *d, struct oc_kv_engines *engines,
                        struct oc_kv_members *members, struct oc_kv_calls *calls);
void oc_kv_dropper_members_changed(struct oc_kv_dropper *d);
/* Ends the waiting drops with an error, and frees everything. */
void oc_kv_dropper_stop(struct oc_kv_dropper *d);

extern const struct oc_method oc_kv_drop_method;

/* Drops a name, or with NULL all of them, on this manager before it returns. `fn` is called later:
 * with NULL if all members and disks have confirmed, or else with OC_E_PRECONDITION. If this fails,
 * nothing was dropped. The operator is tenant 0. `ret` may be NULL. */
int oc_kv_drop_start(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     void (*fn)(void *arg, const struct oc_error *err), void *arg,
                     struct oc_kv_drop **ret, struct oc_error *err);
/* `fn` is not called. The drop goes on. */
void oc_kv_drop_cancel(struct oc_kv_drop *drop);

#endif
