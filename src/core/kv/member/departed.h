/* The managers that have left etcd without a goodbye. One may have crashed, or may only have lost
 * etcd and still serve its engines, so a drop asks them too. An address has at most one entry, and
 * none while a member is registered there.
 *
 * The managers that wait for their node id are listed too, beside those entries. While one has its
 * key under pending/, it confirms drops by writing that key again. */
#ifndef OC_CORE_KV_MEMBER_DEPARTED_H
#define OC_CORE_KV_MEMBER_DEPARTED_H

#include "base/clock.h"
#include "core/kv/member/etcd_ops.h"
#include "core/kv/member/view.h"

/* A dead host never answers, so drops name a silent one only for this long after it has left
 * etcd or last answered. Reports carry the time that is left, so all managers agree. */
#define OC_KV_SILENCE_NS (600 * OC_NS_PER_S)

enum oc_kv_departed_state {
    OC_KV_DEPARTED_UNASKED,
    OC_KV_DEPARTED_RUNNING,     /* it answered the last call, if only to refuse it */
    OC_KV_DEPARTED_SILENT,      /* it did not */
    OC_KV_DEPARTED_WRITTEN_OFF, /* silent after `silence_ends_ns`; no drop waits for it */
    OC_KV_DEPARTED_GONE,        /* nothing, or another process, listens at its address */
};

struct oc_kv_departed_member {
    struct oc_kv_member member;
    enum oc_kv_departed_state state;
    uint64_t silence_ends_ns;
    bool has_answered; /* since it left, so no report can shorten its time */
    /* Its key under pending/: a hash of the name, and the revision. 0 if it has none. */
    uint64_t key_hash;
    int64_t key_revision;
};

/* Zeroed, it is empty. The oldest entry comes first. */
struct oc_kv_departed {
    struct oc_kv_departed_member *items;
    size_t count, capacity;
    uint64_t last_ns; /* when a member last left the view, also with a goodbye; 0: never */
};

void oc_kv_departed_done(struct oc_kv_departed *d);
void oc_kv_departed_note_left(struct oc_kv_departed *d, const struct oc_kv_member *member,
                              uint64_t now_ns);
void oc_kv_departed_note_registered(struct oc_kv_departed *d, const struct oc_kv_member *member);
/* Both of these, for a snapshot that replaces the view. */
void oc_kv_departed_note_view(struct oc_kv_departed *d, const struct oc_kv_member_view *before,
                              const struct oc_kv_member_view *after, uint64_t now_ns);
/* Another manager has seen it leave, perhaps before this one started. */
void oc_kv_departed_note_report(struct oc_kv_departed *d, const struct oc_kv_member_view *view,
                                const struct oc_kv_member *member, uint64_t silence_ends_ns);

/* A key under pending/ was written or deleted. */
void oc_kv_departed_note_pending(struct oc_kv_departed *d, const struct oc_kv_member_view *view,
                                 const struct oc_etcd_kv *kv, uint64_t now_ns);
/* Before those keys are read again. */
void oc_kv_departed_forget_keys(struct oc_kv_departed *d, uint64_t now_ns);

/* Or NULL. It is valid until the next change. */
struct oc_kv_departed_member *oc_kv_departed_find(const struct oc_kv_departed *d,
                                                  const struct oc_kv_uuid *incarnation);
/* A call has ended. `outcome` is RUNNING, SILENT or GONE. */
void oc_kv_departed_note_call(struct oc_kv_departed_member *e, enum oc_kv_departed_state outcome,
                              uint64_t now_ns);

/* Whether a drop needs its answer. */
static inline bool oc_kv_departed_may_run(const struct oc_kv_departed_member *e) {
    return e->state < OC_KV_DEPARTED_WRITTEN_OFF;
}

#endif
