/* The cluster's record of drops in etcd, as one manager follows it.
 *
 * etcd can lose its data, so every manager writes back what the record lacks. A record that is new
 * is therefore partial. It becomes complete once a manager has followed it for as long as the
 * others need to register again, and only a complete record tells a starting manager all drops.
 *
 * The head is the line "partial" or "complete", and then a state of core/kv/ssd/format.h, which may
 * be left out if there is no drop. etcd keeps every version of a value, so a longer record is
 * split: the head has only the floor, and each write puts the names that it adds into one part,
 * also a state. */
#ifndef OC_CORE_KV_DROPS_RECORD_H
#define OC_CORE_KV_DROPS_RECORD_H

#include "core/kv/member/drop_keys.h"
#include "core/kv/ssd/format.h"

enum oc_kv_drop_record_state {
    OC_KV_DROPS_UNSEEN, /* the manager does not follow etcd now */
    OC_KV_DROPS_PARTIAL,
    OC_KV_DROPS_COMPLETE,
    OC_KV_DROPS_FOREIGN, /* a newer release has written it */
};

struct oc_kv_drop_record {
    enum oc_kv_drop_record_state state;
    bool is_split;
    struct oc_kv_epochs head, parts; /* both have the head's floor */
    uint64_t parts_version;          /* of the keys that `parts` is from */
    size_t damaged_part;             /* the number of one, or OC_KV_DROP_PARTS_MAX */
    bool was_complete;               /* ever: this manager knows the drops from before its start */
    uint64_t rejoin_ns;              /* how long a record stays partial */
    uint64_t complete_ns;            /* when a partial one has lasted that long */
};

void oc_kv_drop_record_init(struct oc_kv_drop_record *r, unsigned ttl_s);
void oc_kv_drop_record_done(struct oc_kv_drop_record *r);
/* `keys` is what etcd had last. A damaged value counts as none, and makes the record partial. */
void oc_kv_drop_record_observe(struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys,
                               bool is_current, uint64_t now_ns);
/* Whether the record lacks some of `ours`, is due to become complete, or needs another form. */
bool oc_kv_drop_record_is_behind(const struct oc_kv_drop_record *r, const struct oc_kv_epochs *ours,
                                 uint64_t now_ns);
/* The next write to a record that is behind. `ours` includes its epochs, and `keys` is as last
 * observed. Without memory, the write's head is empty. */
void oc_kv_drop_record_encode(const struct oc_kv_drop_record *r, const struct oc_kv_drop_keys *keys,
                              const struct oc_kv_epochs *ours, uint64_t now_ns,
                              struct oc_kv_drop_write *ret);
/* Whether etcd has this drop of a name, or with NULL of all. */
bool oc_kv_drop_record_has(const struct oc_kv_drop_record *r, const struct oc_kv_digest *name,
                           uint64_t epoch);

#endif
