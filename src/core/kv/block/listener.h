/* The store's events. The catalog, KV events, the tiers, pooling, retentions and waiting requests
 * follow the store through them, so it knows none of those. */
#ifndef OC_CORE_KV_BLOCK_LISTENER_H
#define OC_CORE_KV_BLOCK_LISTENER_H

#include "base/list.h"
#include "core/kv/block/key.h"

struct oc_kv_store;

/* Why a block leaves the pool. */
enum oc_kv_removal {
    OC_KV_REMOVE_EVICTED,    /* an allocation needs its room */
    OC_KV_REMOVE_CLEARED,    /* an operator asked, or the manager stops */
    OC_KV_REMOVE_DAMAGED,    /* it, or a block before it, has failed its checksum */
    OC_KV_REMOVE_DROPPED,    /* with its namespace */
    OC_KV_REMOVE_EXPIRED,    /* it has reached the maximum age */
    OC_KV_REMOVE_INCOMPLETE, /* its other slots did not come, or a whole block replaces it */
};

enum oc_kv_store_event_kind {
    /* These have `block`. */
    OC_KV_ON_SEALED,
    OC_KV_ON_COMPUTED, /* it was sealed with bytes from an engine, not from a tier */
    OC_KV_ON_USED,     /* a sealed block was saved or read for an engine */
    OC_KV_ON_SAVED,    /* it was sealed or saved again, or a prefix reaches it again */
    OC_KV_ON_HIT,      /* it was read for an engine or a peer */
    OC_KV_ON_UNPINNED, /* its last reference has gone */
    OC_KV_ON_REMOVAL,  /* it is about to leave the pool, for the reason in `why` */
    /* Every `record`, in sequence. */
    OC_KV_ON_RECORD,
    /* These have `ns` and `hash`. */
    OC_KV_ON_KEPT,       /* an engine has used a block that was surplus, borrowed or only on SSD */
    OC_KV_ON_SUPERSEDED, /* see resume.h */
    OC_KV_ON_CHANGE,     /* routers should now see it as `present`, or not */
    OC_KV_ON_GAP,        /* blocks here follow this one, which only another host may still have */
    OC_KV_ON_NAMESPACE,  /* `ns` was dropped, or has moved to another share */
    OC_KV_ON_ENTRY_LEAVING, /* `entry` is about to leave its group */
    OC_KV_ON_ENTRY_EVICTED, /* `entry` is about to be removed for lack of room, or as unreachable */
    OC_KV_ON_ENTRY_DAMAGED, /* `entry` cannot be read, and is about to be removed */
    /* These have no fields. */
    OC_KV_ON_EPOCHS,     /* their version has risen */
    OC_KV_ON_LABEL,      /* a namespace has got a model; see labels.h */
    OC_KV_ON_SAVE_ENDED, /* a block is no longer expected */
    OC_KV_ON_GC_DUE,     /* its urgency may have risen */
    OC_KV_STORE_EVENT_KINDS
};

struct oc_kv_store_event {
    struct oc_kv_block *block;
    const struct oc_kv_entry *entry;
    enum oc_kv_removal why;
    const struct oc_kv_record *record;
    const struct oc_kv_namespace *ns;
    struct oc_span hash;
    bool present;
};

/* It runs inside a call of the store, so it must not add or remove a block or a listener. */
typedef void (*oc_kv_listener_fn)(void *arg, const struct oc_kv_store_event *e);

struct oc_kv_listener {
    struct oc_list link;
    oc_kv_listener_fn fn;
    void *arg;
};

/* `l` must stay where it is until it is stopped or the store is done. */
void oc_kv_store_listen(struct oc_kv_store *s, enum oc_kv_store_event_kind kind,
                        struct oc_kv_listener *l, oc_kv_listener_fn fn, void *arg);

static inline void oc_kv_listener_stop(struct oc_kv_listener *l) {
    oc_list_remove(&l->link);
}

#endif
