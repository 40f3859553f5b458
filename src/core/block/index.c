/* A lookup costs two cache misses, one for the slot and one for the block. Prefix lookups work in
 * groups and prefetch each step for the whole group, so that the misses overlap. */
#include "core/block/index.h"

#include <stdlib.h>

#include "core/block/store.h"

#define FIRST_SLOTS 16u
#define GROUP       32u

static uint8_t tag_of(uint64_t code) {
    return (uint8_t)(code >> 56 | 1);
}

static bool make_table(struct oc_kv_index *x, size_t slots) {
    struct oc_kv_block **blocks = calloc(slots, sizeof(void *) + 1);

    if (blocks == NULL) {
        return false;
    }
    *x = (struct oc_kv_index){blocks, (uint8_t *)(blocks + slots), slots - 1, 0};
    return true;
}

bool oc_kv_index_init(struct oc_kv_index *x) {
    return make_table(x, FIRST_SLOTS);
}

void oc_kv_index_done(struct oc_kv_index *x) {
    free(OC_TAKE(x->blocks));
}

static void place(struct oc_kv_index *x, struct oc_kv_block *b) {
    size_t i = b->node.hash & x->mask;

    while (x->tags[i] != 0) {
        i = (i + 1) & x->mask;
    }
    x->tags[i] = tag_of(b->node.hash);
    x->blocks[i] = b;
    x->count++;
}

bool oc_kv_index_add(struct oc_kv_index *x, struct oc_kv_block *b) {
    if (x->count >= (x->mask + 1) / 5 * 4) {
        struct oc_kv_index old = *x;

        if (!make_table(x, 2 * (old.mask + 1))) {
            return false;
        }
        for (size_t i = 0; i <= old.mask; i++) {
            if (old.tags[i] != 0) {
                place(x, old.blocks[i]);
            }
        }
        oc_kv_index_done(&old);
    }
    place(x, b);
    return true;
}

void oc_kv_index_remove(struct oc_kv_index *x, const struct oc_kv_block *b) {
    size_t hole = b->node.hash & x->mask;

    while (x->blocks[hole] != b) {
        OC_CHECK(x->tags[hole] != 0);
        hole = (hole + 1) & x->mask;
    }
    /* Move later entries back, unless that would put one before its home slot. */
    for (size_t i = (hole + 1) & x->mask; x->tags[i] != 0; i = (i + 1) & x->mask) {
        if (((i - x->blocks[i]->node.hash) & x->mask) >= ((i - hole) & x->mask)) {
            x->blocks[hole] = x->blocks[i];
            x->tags[hole] = x->tags[i];
            hole = i;
        }
    }
    x->blocks[hole] = NULL;
    x->tags[hole] = 0;
    x->count--;
}

/* The first slot from `i` on that has this tag or is empty. */
static size_t probe(const struct oc_kv_index *x, size_t i, uint8_t tag) {
    for (i &= x->mask; x->tags[i] != 0 && x->tags[i] != tag; i = (i + 1) & x->mask) {
    }
    return i;
}

/* `i` is a result of probe(). */
static struct oc_kv_block *match(const struct oc_kv_index *x, size_t i,
                                 const struct oc_kv_namespace *ns, struct oc_span hash) {
    for (; x->tags[i] != 0; i = probe(x, i + 1, x->tags[i])) {
        struct oc_kv_block *b = x->blocks[i];

        if (b->ns == ns && oc_span_equal(oc_kv_block_hash(b), hash)) {
            return b;
        }
    }
    return NULL;
}

struct oc_kv_block *oc_kv_index_find(const struct oc_kv_index *x, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    uint64_t code = oc_hash_seeded(hash, ns->seed);

    return match(x, probe(x, code, tag_of(code)), ns, hash);
}

size_t oc_kv_index_prefix(const struct oc_kv_index *x, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_block **ret) {
    size_t found = 0;

    while (keys.count > 0) {
        size_t n = keys.count < GROUP ? keys.count : GROUP;
        struct oc_span hashes[GROUP];
        uint64_t at[GROUP];

        for (size_t i = 0; i < n; i++) {
            hashes[i] = oc_kv_keys_next(&keys);
            at[i] = oc_hash_seeded(hashes[i], ns->seed);
            __builtin_prefetch(&x->tags[at[i] & x->mask]);
            __builtin_prefetch(&x->blocks[at[i] & x->mask]);
        }
        for (size_t i = 0; i < n; i++) {
            at[i] = probe(x, at[i], tag_of(at[i]));
            const struct oc_kv_block *b = x->blocks[at[i]];
            if (b != NULL) {
                __builtin_prefetch(&b->ns);
                __builtin_prefetch((const uint8_t *)(b->crcs + ns->slot_count) + hashes[i].len - 1);
            }
        }
        for (size_t i = 0; i < n; i++, found++) {
            struct oc_kv_block *b = match(x, at[i], ns, hashes[i]);

            if (b == NULL || b->state != OC_KV_SEALED) {
                return found;
            }
            if (ret != NULL) {
                ret[found] = b;
            }
        }
    }
    return found;
}
