/* One allocation for each block, in a map and in a queue. */
#include "core/kv/events/descriptions.h"

#include <stdlib.h>

#define KEY_BYTES_MAX  (sizeof(struct oc_kv_digest) + OC_KV_HASH_MAX)
#define OVERHEAD_BYTES 96u /* of malloc and of the map */

struct description_item {
    struct oc_list link;
    struct oc_kv_description what;
    struct oc_span key;
    size_t bytes;
    uint32_t tokens[]; /* then the key */
};

static struct oc_span make_key(uint8_t *to, const struct oc_kv_digest *name, struct oc_span hash) {
    memcpy(to, name, sizeof *name);
    memcpy(to + sizeof *name, hash.p, hash.len);
    return oc_span(to, sizeof *name + hash.len);
}

static void forget(struct oc_kv_descriptions *d, struct description_item *item) {
    oc_list_remove(&item->link);
    d->bytes -= item->bytes;
    free(oc_map_remove(&d->by_key, item->key));
}

static void shrink_to(struct oc_kv_descriptions *d, size_t bytes) {
    while (d->bytes > bytes) {
        forget(d, OC_CONTAINER(d->order.next, struct description_item, link));
    }
}

void oc_kv_descriptions_init(struct oc_kv_descriptions *d, size_t budget_bytes, uint64_t seed) {
    *d = (struct oc_kv_descriptions){.budget_bytes = budget_bytes};
    oc_map_init(&d->by_key, budget_bytes / OVERHEAD_BYTES, seed);
    oc_list_init(&d->order);
}

void oc_kv_descriptions_done(struct oc_kv_descriptions *d) {
    shrink_to(d, 0);
    oc_map_done(&d->by_key);
}

void oc_kv_descriptions_put(struct oc_kv_descriptions *d, const struct oc_kv_digest *name,
                            struct oc_span hash, const struct oc_kv_description *what) {
    size_t token_bytes = what->token_count * sizeof *what->tokens;
    size_t bytes = sizeof(struct description_item) + token_bytes + sizeof *name + hash.len;
    struct description_item *item = malloc(bytes);
    void *old = NULL;

    if (item == NULL) {
        return;
    }
    item->what = *what;
    item->what.tokens = memcpy(item->tokens, what->tokens, token_bytes);
    item->key = make_key((uint8_t *)item->tokens + token_bytes, name, hash);
    item->bytes = bytes + OVERHEAD_BYTES;
    if ((old = oc_map_find(&d->by_key, item->key)) != NULL) {
        forget(d, old);
    }
    if (oc_map_put(&d->by_key, item->key, item, NULL) != 0) {
        free(item);
        return;
    }
    oc_list_push_back(&d->order, &item->link);
    d->bytes += item->bytes;
    shrink_to(d, d->budget_bytes);
}

const struct oc_kv_description *oc_kv_descriptions_find(const struct oc_kv_descriptions *d,
                                                        const struct oc_kv_digest *name,
                                                        struct oc_span hash) {
    uint8_t key[KEY_BYTES_MAX];
    const struct description_item *item = oc_map_find(&d->by_key, make_key(key, name, hash));

    return item != NULL ? &item->what : NULL;
}
