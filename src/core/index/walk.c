/* Walks in key order. */
#include "base/err.h"
#include "core/index/node.h"

/* Items are scattered in memory: they are fetched so many ahead. */
#define WALK_AHEAD 10u

static void descend_left(const struct oc_index *ix, struct oc_path *path, unsigned from) {
    uint32_t node = oc_inner_at(ix, path->nodes[from])->children[path->children[from]];

    OC_CHECK(path->levels <= OC_TREE_LEVELS);
    for (unsigned i = from + 1; i < path->levels; i++) {
        path->nodes[i] = node;
        path->children[i] = 0;
        node = oc_inner_at(ix, node)->children[0];
    }
    path->leaf = node;
}

/* On to the leaf to the right; false at the end. */
static bool next_leaf(const struct oc_index *ix, struct oc_path *path) {
    for (unsigned i = path->levels; i-- > 0;) {
        if (path->children[i] < oc_inner_at(ix, path->nodes[i])->n) {
            path->children[i]++;
            descend_left(ix, path, i);
            return true;
        }
    }
    return false;
}

static void prefetch_next_leaf(const struct oc_index *ix, const struct oc_path *path) {
    const struct oc_inner *parent;
    unsigned i;

    if (path->levels == 0) {
        return;
    }
    parent = oc_inner_at(ix, path->nodes[path->levels - 1]);
    i = path->children[path->levels - 1];
    if (i < parent->n) {
        const char *p = (const char *)oc_leaf_at(ix, parent->children[i + 1]);

        for (size_t at = 0; at < offsetof(struct oc_leaf, heads); at += 64) {
            __builtin_prefetch(p + at);
        }
    }
}

/* Down to the first key >= `from`, or > `from`. Returns its slot, which may be the leaf's end. */
static unsigned seek(const struct oc_index *ix, struct oc_span from, bool exclusive,
                     struct oc_path *ret) {
    oc_descend(ix, from, ret);
    struct oc_place place = oc_leaf_place(ix, oc_leaf_at(ix, ret->leaf), from);

    return place.slot + (place.equal && exclusive);
}

/* From `slot` to the end of the path's leaf. False if `each` has stopped the walk. */
static bool walk_leaf(const struct oc_index *ix, const struct oc_path *path, unsigned slot,
                      int (*each)(void *arg, struct oc_span key, const struct oc_entry *e),
                      void *arg) {
    const struct oc_leaf *l = oc_leaf_at(ix, path->leaf);

    for (unsigned i = slot; i < l->n && i < slot + WALK_AHEAD; i++) {
        oc_prefetch_item(ix, l->items[i]);
    }
    prefetch_next_leaf(ix, path);
    for (; slot < l->n; slot++) {
        const struct oc_item *it = oc_item_at(ix, l->items[slot]);
        struct oc_entry e;

        if (slot + WALK_AHEAD < l->n) {
            oc_prefetch_item(ix, l->items[slot + WALK_AHEAD]);
        }
        oc_item_load(it, &e);
        if (each(arg, oc_span(it->key, it->key_len), &e) != 0) {
            return false;
        }
    }
    return true;
}

void oc_index_walk(const struct oc_index *ix, struct oc_span from, bool exclusive,
                   int (*each)(void *arg, struct oc_span key, const struct oc_entry *e),
                   void *arg) {
    struct oc_path path;

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    if (ix->root == OC_SLAB_NONE) {
        return;
    }
    unsigned slot = seek(ix, from, exclusive, &path);

    while (walk_leaf(ix, &path, slot, each, arg) && next_leaf(ix, &path)) {
        slot = 0;
    }
}

/* ---- sweep ---- */

void oc_index_cursor_reset(struct oc_index_cursor *c) {
    c->started = false;
    c->done = false;
    c->defers_compaction = false;
    c->key_len = 0;
}

static void set_key(struct oc_index_cursor *c, struct oc_span key) {
    OC_CHECK(key.len <= OC_INDEX_KEY_MAX);
    c->key_len = (uint16_t)key.len;
    if (key.len > 0) {
        memcpy(c->key, key.p, key.len);
    }
}

void oc_index_cursor_seek(struct oc_index_cursor *c, struct oc_span from) {
    oc_index_cursor_reset(c);
    set_key(c, from);
}

struct sweep {
    int (*each)(void *arg, struct oc_span key, const struct oc_entry *e);
    void *arg;
    size_t budget;
    size_t visited;
    bool ended;          /* by the budget or a verdict */
    struct oc_span last; /* the key of the last entry */
    unsigned slot;       /* of the next entry */
    uint64_t removed;    /* a bit for each slot of this leaf that goes */
};
static_assert(OC_LEAF_SLOTS <= 64, "sweep.removed");

static int sweep_each(void *arg, struct oc_span key, const struct oc_entry *e) {
    struct sweep *s = arg;
    int verdict = s->each(s->arg, key, e);

    if (verdict == OC_SWEEP_REMOVE) {
        s->removed |= UINT64_C(1) << s->slot;
    }
    s->slot++;
    s->visited++;
    s->last = key;
    s->ended = verdict == OC_SWEEP_STOP || s->visited == s->budget;
    return s->ended;
}

/* Up to the end of the first leaf that loses entries, because that changes the tree. */
static void sweep_leaves(struct oc_index *ix, struct oc_index_cursor *c, struct sweep *s) {
    struct oc_path path;

    s->slot = seek(ix, oc_span(c->key, c->key_len), c->started, &path);
    s->removed = 0;
    while (walk_leaf(ix, &path, s->slot, sweep_each, s) && s->removed == 0) {
        if (!next_leaf(ix, &path)) {
            c->done = true;
            return;
        }
        s->slot = 0;
    }
    set_key(c, s->last);
    c->started = true;
    if (s->removed == 0) {
        return;
    }
    oc_tree_remove(ix, &path, s->removed);
    for (int i = __builtin_popcountll(s->removed); i > 0 && !c->defers_compaction; i--) {
        (void)oc_tree_compact(ix); /* as often as single removals would */
    }
}

size_t oc_index_sweep(struct oc_index *ix, struct oc_index_cursor *c, size_t budget,
                      int (*each)(void *arg, struct oc_span key, const struct oc_entry *e),
                      void *arg) {
    struct sweep s = {.each = each, .arg = arg, .budget = budget, .ended = budget == 0};

    OC_MAGIC_CHECK(ix, OC_INDEX_MAGIC);
    while (!c->done && !s.ended) {
        if (ix->root == OC_SLAB_NONE) {
            c->done = true;
        } else {
            sweep_leaves(ix, c, &s);
        }
    }
    return s.visited;
}
