/* A copy of the keys that hold etcd's record of drops: the head, and numbered parts below it. Every
 * write replaces the head, so its revision guards all of them. core/kv/drops gives the values their
 * meaning. */
#ifndef OC_CORE_KV_MEMBER_DROP_KEYS_H
#define OC_CORE_KV_MEMBER_DROP_KEYS_H

#include "base/mem.h"
#include "core/kv/block/epochs.h"
#include "core/kv/member/etcd_ops.h"
#include "core/kv/member/member.h"

/* A part that is in use has the newest epoch of some name. */
#define OC_KV_DROP_PARTS_MAX (OC_KV_EPOCHS_MAX + 1)

struct oc_kv_drop_part {
    struct oc_buf value; /* empty: there is none */
    uint64_t version;    /* of its last change */
};

struct oc_kv_drop_write {
    struct oc_buf head; /* empty: there is no write */
    struct oc_buf part; /* empty: only the head */
    size_t part_index;
};

struct oc_kv_drop_keys {
    char key[OC_KV_NODE_ID_MAX + 32], end[OC_KV_NODE_ID_MAX + 32];
    struct oc_buf head; /* empty: there was none */
    int64_t revision;   /* of the head */
    struct oc_kv_drop_part *parts;
    size_t part_count, part_capacity;
    uint64_t version;         /* counts the changes of parts */
    uint64_t removal_version; /* of the last change that removed one */

    struct oc_kv_drop_write write;
    int64_t write_revision; /* of the head that it replaces */
    char write_key[OC_KV_NODE_ID_MAX + 64];
};

void oc_kv_drop_keys_init(struct oc_kv_drop_keys *k, const char *cluster_name);
void oc_kv_drop_keys_done(struct oc_kv_drop_keys *k);
/* Before all of them are read again. */
void oc_kv_drop_keys_forget_parts(struct oc_kv_drop_keys *k);
bool oc_kv_drop_keys_is_head(const struct oc_kv_drop_keys *k, struct oc_span key);
/* Applies the head or a part, and ignores any other key. Sets `*changed` if a value has changed.
 * False without memory. */
bool oc_kv_drop_keys_note(struct oc_kv_drop_keys *k, const struct oc_etcd_kv *kv, bool *changed);
/* Adds the puts of `write`, and their guard. */
void oc_kv_drop_keys_build_write(struct oc_kv_drop_keys *k, struct oc_etcd_request *r);

#endif
