/* A set-associative table of 8,192 types, in about 2 MiB that is resident only as far as used. */
#include "object/local/types.h"

#include <pthread.h>

#include "base/hash.h"

#define SETS            512u
#define WAYS            16u
#define VALUE_BYTES_MIN (16u << 10) /* a smaller value is cheap to read */

struct type_tag {
    uint64_t key_hash, seq, version;
    uint64_t used; /* on the table's clock; 0: free */
};

struct type_set {
    struct type_tag tags[WAYS];
    uint8_t types[WAYS][OC_OP_TYPE_MAX];
};

struct oc_types {
    pthread_mutex_t lock; /* a leaf */
    uint64_t clock;
    struct type_set sets[SETS];
};

struct oc_types *oc_types_new(void) {
    struct oc_types *t = oc_zeroed_new(sizeof *t);

    if (t != NULL) {
        pthread_mutex_init(&t->lock, NULL);
    }
    return t;
}

void oc_types_free(struct oc_types *t) {
    if (t != NULL) {
        pthread_mutex_destroy(&t->lock);
        oc_zeroed_free(t, sizeof *t);
    }
}

/* The key's way, or else the least recently used one. */
static unsigned way_of(const struct type_set *set, uint64_t key_hash) {
    unsigned oldest = 0;

    for (unsigned way = 0; way < WAYS; way++) {
        if (set->tags[way].key_hash == key_hash) {
            return way;
        }
        if (set->tags[way].used < set->tags[oldest].used) {
            oldest = way;
        }
    }
    return oldest;
}

void oc_types_note(struct oc_types *t, struct oc_span key, const struct oc_object *obj,
                   const uint8_t *type) {
    if (obj->len < VALUE_BYTES_MIN) {
        return;
    }
    uint64_t hash = oc_hash_key(key);
    struct type_set *set = &t->sets[hash % SETS];

    pthread_mutex_lock(&t->lock);
    unsigned way = way_of(set, hash);

    set->tags[way] = (struct type_tag){hash, obj->seq, obj->version, ++t->clock};
    memcpy(set->types[way], type, obj->type_len);
    pthread_mutex_unlock(&t->lock);
}

bool oc_types_find(struct oc_types *t, struct oc_span key, const struct oc_object *obj,
                   uint8_t ret[OC_OP_TYPE_MAX]) {
    if (obj->len < VALUE_BYTES_MIN) {
        return false;
    }
    uint64_t hash = oc_hash_key(key);
    struct type_set *set = &t->sets[hash % SETS];

    pthread_mutex_lock(&t->lock);
    unsigned way = way_of(set, hash);
    struct type_tag *tag = &set->tags[way];
    bool found = tag->key_hash == hash && tag->seq == obj->seq && tag->version == obj->version;

    if (found) {
        tag->used = ++t->clock;
        memcpy(ret, set->types[way], obj->type_len);
    }
    pthread_mutex_unlock(&t->lock);
    return found;
}
