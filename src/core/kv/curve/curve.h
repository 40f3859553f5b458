/* Predicts the hit ratio of smaller and larger pools from the requests to this one.
 *
 * Each size has a model: a tree and an eviction order like the pool's, with a fixed number of nodes
 * and no payload. A model keeps one block in so many, chosen by its code, and lets it stand for the
 * others. So it sees every chain, only shorter. Its prediction is the pool's own hit ratio plus the
 * difference between the model and the pool on the sampled blocks, which has far less noise than
 * the model's own ratio. The models know no quota, retention, lease or lower tier. */
#ifndef OC_CORE_KV_CURVE_CURVE_H
#define OC_CORE_KV_CURVE_CURVE_H

#include "core/kv/block/store.h"

/* Point i is for 2^i quarters of the pool. The pool's own size needs no model. */
#define OC_KV_CURVE_POINTS 6u
#define OC_KV_CURVE_OWN    2u
#define OC_KV_CURVE_KEYS   16384u /* in one call */

struct oc_kv_model {
    struct oc_kv_tree tree;
    struct oc_kv_order order;
    struct oc_kv_sample *samples; /* NULL: there is no model */
    struct oc_list spare;
    size_t count, sample_count;
    uint64_t weight, capacity; /* of its nodes */
    uint64_t limit;            /* the capacity, corrected for the error of sampling */
    double node_bytes;         /* what a node of a small block stands for on average */
    /* Queried blocks, estimated from the samples: the pool's misses, those of them that the model
     * had, and the pool's hits that the model lacked. */
    double missed, gained, lost;
    double entered, entered_samples; /* the weight of the pool's new blocks, and of their samples */
};

/* Zeroed, it ignores requests and predicts nothing. */
struct oc_kv_curve {
    const struct oc_kv_store *store;
    struct oc_kv_model models[OC_KV_CURVE_POINTS];
    double asked, hits;      /* blocks */
    double queries, sampled; /* sampled: the part of `asked` that the largest model expects */
    uint64_t faded_ns;
    uint64_t sequence; /* the store's, at the last request */
    uint8_t *tags;     /* of the misses that lookups have counted, by code; 0: none */
    size_t tag_count;
};

/* An engine may look a prompt up, and then query only what exists. So a lookup counts its misses,
 * and leaves its hits to that query. A miss counts once until its block is queried or saved. */
enum oc_kv_use { OC_KV_USE_QUERY, OC_KV_USE_RESTORE, OC_KV_USE_SAVE, OC_KV_USE_LOOKUP };

/* It stays zeroed if 1 % of the pool is too little for it, or without memory. */
void oc_kv_curve_init(struct oc_kv_curve *c, const struct oc_kv_store *store);
void oc_kv_curve_done(struct oc_kv_curve *c);
/* The memory that it has allocated. */
size_t oc_kv_curve_bytes(const struct oc_kv_curve *c);

/* Call it before blocks arrive for the request. `parents` is as for a save; if it is empty, the
 * keys are one chain if `linked`, and else independent. */
void oc_kv_curve_note(struct oc_kv_curve *c, enum oc_kv_use use, const struct oc_kv_namespace *ns,
                      struct oc_kv_keys keys, struct oc_kv_keys parents, bool linked);
/* The weight of past queries halves in an hour. Call it before a query is noted. */
void oc_kv_curve_fade(struct oc_kv_curve *c, uint64_t now_ns);
/* Empties the models, when the pool is emptied. */
void oc_kv_curve_clear(struct oc_kv_curve *c);

/* The part of the queried blocks that a pool of this size would have had. Negative if there have
 * been too few queries. */
double oc_kv_curve_ratio(const struct oc_kv_curve *c, size_t point);

#endif
