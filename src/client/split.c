/* Divides any number of keys into batches: by owner first, and then by the size of one call. */
#include <stdlib.h>

#include "client/client_internal.h"

struct routed_key {
    struct ocache_key key;
    size_t index;
    const char *owner; /* only compared; NULL while no node is active */
};

struct splitter {
    struct ocache_batches *out;
    const size_t *value_lens;
    size_t placed;
};

static size_t bytes_of(const struct splitter *s, const struct routed_key *p) {
    size_t bytes = p->key.key_len;

    if (s->value_lens != NULL) {
        bytes += s->value_lens[p->index]; /* both are in the caller's memory */
    }
    return bytes;
}

/* Places the keys of the first key's owner. The others move to the front; returns their number. */
static size_t place_owner(struct splitter *s, struct routed_key *pending, size_t count) {
    const char *owner = pending[0].owner;
    struct ocache_batches *out = s->out;
    size_t left = 0, keys = 0, bytes = 0;

    for (size_t i = 0; i < count; i++) {
        if (pending[i].owner != owner) {
            pending[left++] = pending[i];
            continue;
        }
        size_t more = bytes_of(s, &pending[i]);

        if (keys == CL_BATCH_KEYS || (keys > 0 && bytes + more > CL_BATCH_BYTES)) {
            out->ends[out->count++] = s->placed;
            keys = 0;
            bytes = 0;
        }
        out->keys[s->placed] = pending[i].key;
        out->indexes[s->placed] = pending[i].index;
        s->placed++;
        keys++;
        bytes += more;
    }
    out->ends[out->count++] = s->placed;
    return left;
}

int ocache_split_batches(const struct ocache_client *client, const void *keys,
                         const size_t *key_lens, const size_t *value_lens, size_t count,
                         struct ocache_batches *batches) {
    struct splitter s = {.out = batches, .value_lens = value_lens};
    const uint8_t *key = keys;

    OC_MAGIC_CHECK(client, CL_CLIENT_MAGIC);
    batches->count = 0;
    if (count == 0) {
        return 0;
    }
    struct routed_key *pending = calloc(count, sizeof *pending);
    if (pending == NULL) {
        return OCACHE_RESOURCE_EXHAUSTED;
    }
    for (size_t i = 0; i < count; i++) {
        pending[i] = (struct routed_key){.key = {key, key_lens[i]},
                                         .index = i,
                                         .owner = ocache_client_addr_for(client, key, key_lens[i])};
        key += key_lens[i];
    }
    for (size_t left = count; left > 0;) {
        left = place_owner(&s, pending, left);
    }
    OC_CHECK(s.placed == count);
    free(pending);
    return 0;
}
