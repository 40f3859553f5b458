/* What the files of the dropper share. */
#ifndef OC_KV_MANAGER_DROP_PRIVATE_H
#define OC_KV_MANAGER_DROP_PRIVATE_H

#include "core/kv/block/labels.h"
#include "kv/manager/drop/drop.h"
#include "proto/orbitkv_drop.pb-c.h"

#define EXCHANGE_PATH    "/orbitkv.v1.Drops/ExchangeEpochs"
#define RETRY_MS         50u  /* doubles up to 64 times */
#define OC_KV_MODELS_MAX 256u /* in a reply */

struct oc_kv_drop {
    struct oc_list link;
    const struct oc_kv_digest *name; /* NULL, or `name_bytes` */
    struct oc_kv_digest name_bytes;
    uint64_t epoch, version, deadline_ns;
    int64_t revision; /* of etcd's record when that was first seen to have it, or 0 */
    uint8_t tenant;
    bool repeated, is_model;
    bool is_known; /* a member lists the model */
    bool is_reset; /* an engine has asked for it */
    oc_kv_drop_fn fn;
    void *arg;
};

static inline struct oc_kv_store *store_of(const struct oc_kv_dropper *d) {
    return d->engines->cache->store;
}

static inline struct oc_kv_shared *shared_of(const struct oc_kv_dropper *d) {
    return &d->engines->cache->shared;
}

/* ---- drop.c ---- */
/* Which lower tier has yet to record this version of the epochs, or NULL. */
const char *oc_kv_dropper_unrecorded(const struct oc_kv_dropper *d, uint64_t version);
void oc_kv_dropper_wake_in(struct oc_kv_dropper *d, uint64_t timeout_ms);
void oc_kv_dropper_learn(struct oc_kv_dropper *d, const struct oc_kv_epochs *theirs);

/* ---- peers.c ---- */
/* Without memory it is empty, which the other side refuses. */
ProtobufCBinaryData oc_kv_drop_peers_encode(const struct oc_kv_dropper *d, struct oc_buf *ret);
int oc_kv_drop_peers_merge(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *message);
/* Calls the managers that have yet to confirm a waiting drop. */
void oc_kv_drop_peers_ask(struct oc_kv_dropper *d, uint64_t now_ns);
/* 0, OC_AGAIN unless `is_late`, or an error that names who has not confirmed. */
int oc_kv_drop_peers_check(struct oc_kv_dropper *d, const struct oc_kv_drop *drop, bool is_late,
                           struct oc_error *err);
/* Forgets those that are neither members nor departed. */
void oc_kv_drop_peers_prune(struct oc_kv_dropper *d);
void oc_kv_drop_peers_done(struct oc_kv_dropper *d);

/* ---- erasure.c ---- */
#define OC_KV_UNNAMED_MAX 256u /* in a reply */
/* This manager's answer to a request that asks for the erasure. `ret` points into `names`. */
void oc_kv_erasure_report(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *request,
                          struct oc_kv_digest names[OC_KV_UNNAMED_MAX], Orbitkv__V1__Epochs *ret);
void oc_kv_inquiries_stop(struct oc_kv_dropper *d);

/* ---- models.c ---- */
/* Raises the epoch of each labelled namespace to its model's. True if one has risen; the caller
 * then applies the epochs. */
bool oc_kv_models_follow_drops(struct oc_kv_dropper *d);
/* `ret->models` has room for OC_KV_MODELS_MAX. */
void oc_kv_models_list(const struct oc_kv_dropper *d, Orbitkv__V1__Epochs *ret);
bool oc_kv_models_may_include(const Orbitkv__V1__Epochs *message, const struct oc_kv_digest *model);

#endif
