/* The cluster's record of drops in etcd, as one manager follows it.
 *
 * etcd can lose its data, so every manager writes back what the record lacks. A record that is new
 * is therefore partial. It becomes complete once a manager has followed it for as long as the
 * others need to register again, and only a complete record tells a starting manager all drops. */
#ifndef OC_CORE_KV_DROPS_RECORD_H
#define OC_CORE_KV_DROPS_RECORD_H

#include "core/kv/ssd/format.h"

/* The value is the line "partial" or "complete", and then a state record of core/kv/ssd/format.h,
 * which may be left out if there is no drop. */
#define OC_KV_DROP_RECORD_BYTES_MAX (16u + OC_KV_STATE_BYTES_MAX)

enum oc_kv_drop_record_state {
    OC_KV_DROPS_UNSEEN, /* the manager does not follow etcd now */
    OC_KV_DROPS_PARTIAL,
    OC_KV_DROPS_COMPLETE,
    OC_KV_DROPS_FOREIGN, /* a newer release has written it */
};

struct oc_kv_drop_record {
    enum oc_kv_drop_record_state state;
    struct oc_kv_epochs epochs;
    bool was_complete;    /* ever: this manager knows the drops from before its start */
    uint64_t rejoin_ns;   /* how long a record stays partial */
    uint64_t complete_ns; /* when a partial one has lasted that long */
};

void oc_kv_drop_record_init(struct oc_kv_drop_record *r, unsigned ttl_s);
/* `value` is what etcd had last; empty if it had none. A damaged value counts as none. */
void oc_kv_drop_record_observe(struct oc_kv_drop_record *r, struct oc_span value, bool is_current,
                               uint64_t now_ns);
/* Whether the record lacks some of `ours`, or is due to become complete. */
bool oc_kv_drop_record_is_behind(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                 uint64_t now_ns);
/* The value that should replace the record. `ours` includes its epochs. Returns the length. */
size_t oc_kv_drop_record_encode(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                uint64_t now_ns, uint8_t dst[static OC_KV_DROP_RECORD_BYTES_MAX]);
/* Whether etcd has this drop of a name, or with NULL of all. */
bool oc_kv_drop_record_has(const struct oc_kv_drop_record *r, const struct oc_kv_digest *name,
                           uint64_t epoch);

#endif
