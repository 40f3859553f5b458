/* The public face: find, apply, update, remove, walk, sweep; see index.h for the contract and
 * node.h for the structure. */
#include "core/index/index.h"

#include <stdlib.h>

#include "base/err.h"
#include "core/index/node.h"

#define LEAF_FIND_BYTES offsetof(struct oc_leaf, heads) /* what oc_leaf_find reads of a leaf */

static void hints_clear(struct oc_index *ix) {
    ix->hints.leaves_freed = ix->slabs.leaves_freed;
    for (unsigned i = 0; i < OC_LEAF_HINTS; i++) {
        ix->hints.leaves[i] = OC_SLAB_NONE;
    }
}

struct oc_index *oc_index_new(void) {
    struct oc_index *ix = calloc(1, sizeof *ix);

    if (ix != NULL) {
        ix->magic = OC_INDEX_MAGIC;
        ix->root = OC_SLAB_NONE;
        ix->run_leaf = OC_SLAB_NONE;
        oc_slabs_init(&ix->slabs);
        hints_clear(ix);
    }
    return ix;
}

void oc_index_free(struct oc_index *ix) {
    if (ix != NULL) {
        OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
        oc_slabs_done(&ix->slabs);
        ix->magic = 0;
        free(ix);
    }
}

/* ---- items ---- */

static uint64_t item_value_len(const struct oc_item *it) {
    uint64_t high = it->value_len_high;

    if ((high & OC_ITEM_HAS_DETAIL) != 0) {
        high &= (1u << OC_ITEM_DETAIL_SHIFT) - 1;
    }
    return it->value_len_low | high << 32;
}

void oc_item_load(const struct oc_item *it, struct oc_entry *ret) {
    ret->version = it->version;
    ret->value_len = item_value_len(it);
    ret->segment = it->segment;
    ret->offset = it->offset;
    ret->expires_at_s = it->expires_at_s;
    ret->expiry_detail = 0;
    if ((it->value_len_high & OC_ITEM_HAS_DETAIL) != 0) {
        ret->expiry_detail =
            (uint16_t)((it->value_len_high & ~OC_ITEM_HAS_DETAIL) >> OC_ITEM_DETAIL_SHIFT);
    }
    ret->flags = it->flags;
    ret->marker = ret->value_len == 0 ? it->marker : 0;
    ret->type_len = ret->value_len == 0 ? 0 : it->marker;
    ret->stamp = it->stamp;
}

static void item_store(struct oc_item *it, const struct oc_entry *e) {
    it->version = e->version;
    it->value_len_low = (uint32_t)e->value_len;
    it->value_len_high = (uint16_t)(e->value_len >> 32);
    if (e->expiry_detail != 0 && it->value_len_high >> OC_ITEM_DETAIL_SHIFT == 0) {
        it->value_len_high |=
            (uint16_t)(OC_ITEM_HAS_DETAIL | (unsigned)e->expiry_detail << OC_ITEM_DETAIL_SHIFT);
    }
    it->segment = e->segment;
    it->offset = e->offset;
    it->expires_at_s = e->expires_at_s;
    it->flags = e->flags;
    it->marker = e->value_len == 0 ? e->marker : e->type_len;
    it->stamp = e->stamp;
}

uint32_t oc_item_new(struct oc_index *ix, struct oc_span key, const struct oc_entry *e) {
    uint32_t handle =
        oc_slabs_alloc(&ix->slabs, OC_SLAB_ITEM, offsetof(struct oc_item, key) + key.len);
    struct oc_item *it;

    if (handle != OC_SLAB_NONE) {
        it = oc_item_at(ix, handle);
        item_store(it, e);
        it->key_len = (uint16_t)key.len;
        if (key.len > 0) {
            memcpy(it->key, key.p, key.len);
        }
    }
    return handle;
}

bool oc_entry_ok(struct oc_span key, const struct oc_entry *e) {
    return key.len <= OC_INDEX_KEY_MAX && e->value_len <= OC_VALUE_LEN_MAX &&
           (e->flags & OC_SLAB_FREED) == 0;
}

void oc_stats_add(struct oc_index_stats *stats, size_t key_len, const struct oc_entry *e) {
    bool tombstone = (e->flags & OC_ENTRY_TOMBSTONE) != 0;

    stats->keys++;
    stats->key_bytes += key_len;
    stats->tombstones += tombstone;
    stats->markers += e->marker != 0;
    stats->with_expiry += e->expires_at_s != 0;
    stats->value_bytes += tombstone ? 0 : e->value_len;
}

static void stats_drop(struct oc_index_stats *stats, size_t key_len, const struct oc_entry *e) {
    bool tombstone = (e->flags & OC_ENTRY_TOMBSTONE) != 0;

    stats->keys--;
    stats->key_bytes -= key_len;
    stats->tombstones -= tombstone;
    stats->markers -= e->marker != 0;
    stats->with_expiry -= e->expires_at_s != 0;
    stats->value_bytes -= tombstone ? 0 : e->value_len;
}

static void item_change(struct oc_index *ix, struct oc_item *it, const struct oc_entry *before,
                        const struct oc_entry *e) {
    stats_drop(&ix->stats, it->key_len, before);
    oc_stats_add(&ix->stats, it->key_len, e);
    item_store(it, e);
}

/* ---- one key ---- */

/* Down to the leaf, with its first `bytes` on their way. */
static void leaf_below(const struct oc_index *ix, struct oc_span key, size_t bytes,
                       struct oc_path *path) {
    const char *line;

    oc_descend(ix, key, path);
    line = (const char *)oc_leaf_at(ix, path->leaf);
    for (size_t i = 0; i < bytes; i += 64) {
        __builtin_prefetch(line + i);
    }
}

/* NULL: none. */
static const struct oc_leaf *hinted_leaf(const struct oc_index *ix, uint8_t print) {
    const struct oc_leaf_hints *h = &ix->hints;
    unsigned at = print % OC_LEAF_HINTS;

    if (h->prints[at] != print || h->leaves[at] == OC_SLAB_NONE ||
        h->leaves_freed != ix->slabs.leaves_freed) {
        return NULL;
    }
    const struct oc_leaf *l = oc_leaf_at(ix, h->leaves[at]);
    OC_CHECK(l->kind == OC_NODE_LEAF);
    return l;
}

static struct oc_item *item_in(const struct oc_index *ix, const struct oc_leaf *l,
                               struct oc_span key, uint8_t print) {
    unsigned slot = l == NULL ? OC_LEAF_SLOTS : oc_leaf_find(ix, l, key, print);

    return slot == OC_LEAF_SLOTS ? NULL : oc_item_at(ix, l->items[slot]);
}

/* In an index that is not empty. NULL: not there, and `path` leads to the leaf where it would be.
 */
static struct oc_item *item_search(const struct oc_index *ix, struct oc_span key, uint8_t print,
                                   size_t leaf_bytes, struct oc_path *path) {
    struct oc_item *it = item_in(ix, hinted_leaf(ix, print), key, print);

    if (it != NULL) {
        return it;
    }
    leaf_below(ix, key, leaf_bytes, path);
    return item_in(ix, oc_leaf_at(ix, path->leaf), key, print);
}

/* NULL: not there. */
static struct oc_item *item_find(const struct oc_index *ix, struct oc_span key) {
    struct oc_path path;

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    if (ix->root == OC_SLAB_NONE) {
        return NULL;
    }
    return item_search(ix, key, oc_fingerprint(key), LEAF_FIND_BYTES, &path);
}

void oc_index_prefetch(struct oc_index *ix, struct oc_span key) {
    struct oc_path path;

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    if (ix->root == OC_SLAB_NONE) {
        return;
    }
    leaf_below(ix, key, LEAF_FIND_BYTES, &path);
    if (ix->hints.leaves_freed != ix->slabs.leaves_freed) {
        hints_clear(ix);
    }
    uint8_t print = oc_fingerprint(key);
    ix->hints.leaves[print % OC_LEAF_HINTS] = path.leaf;
    ix->hints.prints[print % OC_LEAF_HINTS] = print;
}

void oc_index_prefetch_items(const struct oc_index *ix, struct oc_span key) {
    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    uint8_t print = oc_fingerprint(key);
    const struct oc_leaf *l = hinted_leaf(ix, print);

    if (l != NULL) {
        oc_leaf_prefetch_items(ix, l, print);
    }
}

bool oc_index_find(const struct oc_index *ix, struct oc_span key, struct oc_entry *ret) {
    const struct oc_item *it = item_find(ix, key);

    if (it != NULL) {
        oc_item_load(it, ret);
    }
    return it != NULL;
}

static void count_reads(struct oc_item *it, unsigned reads) {
    unsigned room = (OC_ENTRY_READS - (it->flags & OC_ENTRY_READS)) / OC_ENTRY_READ;
    bool is_marker = it->marker != 0 && item_value_len(it) == 0;

    /* A full count costs no write, so what is read all the time stays clean in every cache. */
    if ((it->flags & (OC_ENTRY_TOMBSTONE | OC_ENTRY_LOST)) == 0 && !is_marker && room > 0) {
        it->flags = (uint8_t)(it->flags + (reads < room ? reads : room) * OC_ENTRY_READ);
    }
}

bool oc_index_find_read(struct oc_index *ix, struct oc_span key, struct oc_entry *ret) {
    struct oc_item *it = item_find(ix, key);

    if (it == NULL) {
        return false;
    }
    oc_item_load(it, ret);
    count_reads(it, 1);
    return true;
}

void oc_index_add_reads(struct oc_index *ix, struct oc_span key, unsigned reads) {
    struct oc_item *it = reads > 0 ? item_find(ix, key) : NULL;

    if (it != NULL) {
        count_reads(it, reads);
    }
}

static bool root_new(struct oc_index *ix) {
    uint32_t handle = oc_slabs_alloc(&ix->slabs, OC_SLAB_LEAF, sizeof(struct oc_leaf));
    struct oc_leaf *l;

    if (handle == OC_SLAB_NONE) {
        return false;
    }
    l = oc_leaf_at(ix, handle);
    l->prefix_len = 0;
    l->kind = OC_NODE_LEAF;
    l->n = 0;
    ix->root = handle;
    ix->levels = 0;
    return true;
}

/* Notice insertions that come in sequence. */
static void run_note(struct oc_index *ix, uint32_t leaf, unsigned slot) {
    bool follows = leaf == ix->run_leaf && slot == ix->run_slot + 1;

    ix->run_len = follows ? ix->run_len + (ix->run_len < UINT32_MAX) : 0;
    ix->run_leaf = leaf;
    ix->run_slot = slot;
}

/* A key that is not there. */
static int insert(struct oc_index *ix, struct oc_span key, const struct oc_entry *e,
                  struct oc_path *path, uint8_t print) {
    struct oc_leaf *l = oc_leaf_at(ix, path->leaf);
    struct oc_place place = oc_leaf_place(ix, l, key);
    uint32_t item = oc_item_new(ix, key, e);
    int rc = 0;

    OC_CHECK(!place.equal);
    if (item == OC_SLAB_NONE) {
        return OC_E_EXHAUSTED;
    }
    if (l->n < OC_LEAF_SLOTS) {
        oc_leaf_insert(ix, l, &place, item, print);
        run_note(ix, path->leaf, place.slot);
    } else {
        rc = oc_tree_grow(ix, path, &place, item, print);
        if (rc != 0) {
            oc_slabs_free(&ix->slabs, item);
            return rc;
        }
        (void)oc_tree_compact(ix); /* later changes continue it */
    }
    oc_stats_add(&ix->stats, key.len, e);
    return rc;
}

/* What insert() began for nothing: an empty root. */
static void root_drop_empty(struct oc_index *ix) {
    if (ix->levels == 0 && oc_leaf_at(ix, ix->root)->n == 0) {
        oc_slabs_free(&ix->slabs, ix->root);
        ix->root = OC_SLAB_NONE;
    }
}

void oc_index_order_segments(struct oc_index *ix, uint32_t first) {
    ix->first_segment = first;
}

/* Two copies of one record: is the one that arrives the better? */
static bool better_copy(const struct oc_index *ix, const struct oc_entry *e,
                        const struct oc_entry *was) {
    uint8_t lost = (e->flags ^ was->flags) & OC_ENTRY_LOST;

    if (((e->flags | was->flags) & OC_ENTRY_TOMBSTONE) != 0) {
        return false;
    }
    if (lost != 0) {
        return (was->flags & OC_ENTRY_LOST) != 0;
    }
    /* A value file has one name, wherever its commit record lies. */
    return ((e->flags | was->flags) & OC_ENTRY_FILE) == 0 &&
           e->segment - ix->first_segment > was->segment - ix->first_segment;
}

/* The entry that is there meets another one of its key. 1: *it became `e`. */
static int meet(struct oc_index *ix, struct oc_item *it, const struct oc_entry *was,
                const struct oc_entry *e) {
    struct oc_entry next = *e;

    if (e->version < was->version) {
        if (((e->flags | was->flags) & OC_ENTRY_TOMBSTONE) == 0) {
            it->flags |= OC_ENTRY_OLDER;
        }
        return 0;
    }
    if (e->version == was->version) {
        if (!better_copy(ix, e, was)) {
            return 0;
        }
        next.flags |= was->flags & (OC_ENTRY_OLDER | OC_ENTRY_RECENCY);
    } else if ((e->flags & OC_ENTRY_TOMBSTONE) == 0 && (was->flags & OC_ENTRY_TOMBSTONE) == 0) {
        next.flags |= OC_ENTRY_OLDER;
        if ((e->flags & OC_ENTRY_RECENCY) == 0) {
            next.flags |= was->flags & OC_ENTRY_RECENCY;
        }
    }
    item_change(ix, it, was, &next);
    return 1;
}

int oc_index_apply(struct oc_index *ix, struct oc_span key, const struct oc_entry *e,
                   struct oc_entry *old, bool *old_present) {
    struct oc_path path;
    struct oc_entry was;
    int rc;

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    if (!oc_entry_ok(key, e)) {
        return OC_E_INVALID;
    }
    if (ix->root == OC_SLAB_NONE && !root_new(ix)) {
        return OC_E_EXHAUSTED;
    }
    uint8_t print = oc_fingerprint(key);
    struct oc_item *it = item_search(ix, key, print, sizeof(struct oc_leaf), &path);
    if (it == NULL) {
        rc = insert(ix, key, e, &path, print);
        if (rc != 0) {
            root_drop_empty(ix);
            return rc;
        }
    } else {
        oc_item_load(it, &was);
        rc = meet(ix, it, &was, e);
    }
    if (old != NULL) {
        *old_present = it != NULL;
        *old = it != NULL ? was : *old;
    }
    return it == NULL ? 1 : rc;
}

bool oc_index_update(struct oc_index *ix, struct oc_span key, uint64_t version,
                     const struct oc_entry *e) {
    struct oc_entry was;
    struct oc_item *it = item_find(ix, key);

    if (it == NULL || it->version != version || e->version != version || !oc_entry_ok(key, e)) {
        return false;
    }
    oc_item_load(it, &was);
    item_change(ix, it, &was, e);
    return true;
}

void oc_tree_remove(struct oc_index *ix, struct oc_path *path, uint64_t slots) {
    struct oc_leaf *l = oc_leaf_at(ix, path->leaf);

    while (slots != 0) {
        unsigned slot =
            63u - (unsigned)__builtin_clzll(slots); /* the lower ones keep their place */
        const struct oc_item *it = oc_item_at(ix, l->items[slot]);
        struct oc_entry was;

        oc_item_load(it, &was);
        stats_drop(&ix->stats, it->key_len, &was);
        oc_slabs_free(&ix->slabs, l->items[slot]);
        oc_leaf_remove(l, slot);
        slots &= ~(UINT64_C(1) << slot);
    }
    oc_tree_shrink(ix, path);
}

bool oc_index_remove(struct oc_index *ix, struct oc_span key, uint64_t version) {
    struct oc_path path;

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    if (ix->root == OC_SLAB_NONE) {
        return false;
    }
    leaf_below(ix, key, LEAF_FIND_BYTES, &path);
    struct oc_leaf *l = oc_leaf_at(ix, path.leaf);
    unsigned slot = oc_leaf_find(ix, l, key, oc_fingerprint(key));
    if (slot == OC_LEAF_SLOTS || oc_item_at(ix, l->items[slot])->version != version) {
        return false;
    }
    oc_tree_remove(ix, &path, UINT64_C(1) << slot);
    (void)oc_tree_compact(ix); /* later changes continue it */
    return true;
}

void oc_index_stats(const struct oc_index *ix, struct oc_index_stats *ret) {
    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    *ret = ix->stats;
    ret->memory_bytes = sizeof *ix + oc_slabs_bytes(&ix->slabs);
}
