/* While the table grows, a code is in exactly one of the two tables, depending on its home slot in
 * the old one. So a lookup probes once, and the new table's pages are first touched in order. */
#include "core/kv/block/index.h"

#include "base/mem.h"

#define SLOT_BYTES  (sizeof(void *) + 1)
#define FIRST_SLOTS 16u
#define MOVE_SLOTS  16u /* for each node that is added */

static uint8_t tag_of(uint64_t code) {
    return (uint8_t)(code >> 56 | 1);
}

static bool make_table(struct oc_kv_slots *t, size_t slots) {
    struct oc_kv_node **nodes = oc_zeroed_new(slots * SLOT_BYTES);

    if (nodes == NULL) {
        return false;
    }
    *t = (struct oc_kv_slots){nodes, (uint8_t *)(nodes + slots), slots - 1};
    return true;
}

static void free_table(struct oc_kv_slots *t) {
    oc_zeroed_free(OC_TAKE(t->nodes), (t->mask + 1) * SLOT_BYTES);
}

bool oc_kv_index_init(struct oc_kv_index *x) {
    *x = (struct oc_kv_index){0};
    return make_table(&x->table, FIRST_SLOTS);
}

void oc_kv_index_done(struct oc_kv_index *x) {
    free_table(&x->table);
    free_table(&x->old);
}

static const struct oc_kv_slots *table_of(const struct oc_kv_index *x, uint64_t code) {
    return x->old.nodes != NULL && ((code - x->start) & x->old.mask) >= x->moved ? &x->old
                                                                                 : &x->table;
}

/* The first slot from `i` on that has this tag or is empty. */
static size_t probe(const struct oc_kv_slots *t, size_t i, uint8_t tag) {
    for (i &= t->mask; t->tags[i] != 0 && t->tags[i] != tag; i = (i + 1) & t->mask) {
    }
    return i;
}

/* The slot that has this code, or else an empty one. */
static size_t slot_of(const struct oc_kv_slots *t, uint64_t code) {
    size_t i = probe(t, code, tag_of(code));

    while (t->tags[i] != 0 && t->nodes[i]->code != code) {
        i = probe(t, i + 1, tag_of(code));
    }
    return i;
}

static void place(const struct oc_kv_slots *t, struct oc_kv_node *n) {
    size_t i = probe(t, n->code, 0);

    t->tags[i] = tag_of(n->code);
    t->nodes[i] = n;
}

/* It stops only at an empty slot, so no node is left whose home slot is done. */
static void move_some(struct oc_kv_index *x) {
    size_t least = x->moved + MOVE_SLOTS;

    for (;; x->moved++) {
        size_t i = (x->start + x->moved) & x->old.mask;

        /* Each node's code is a cache miss. The prefetch for an empty slot is harmless. */
        __builtin_prefetch((const void *)((uintptr_t)x->old.nodes[(i + MOVE_SLOTS) & x->old.mask] +
                                          offsetof(struct oc_kv_node, code)));
        if (x->old.tags[i] != 0) {
            place(&x->table, OC_TAKE(x->old.nodes[i]));
            x->old.tags[i] = 0;
        } else if (x->moved >= least) {
            break;
        }
    }
    if (x->moved > x->old.mask) {
        free_table(&x->old);
    }
}

bool oc_kv_index_add(struct oc_kv_index *x, struct oc_kv_node *n) {
    if (x->old.nodes == NULL && x->count >= (x->table.mask + 1) / 5 * 4) {
        const struct oc_kv_slots old = x->table;

        if (!make_table(&x->table, 2 * (old.mask + 1))) {
            return false;
        }
        x->old = old;
        x->start = probe(&old, 0, 0);
        x->moved = 0;
    }
    if (x->old.nodes != NULL) {
        move_some(x);
    }
    place(table_of(x, n->code), n);
    x->count++;
    return true;
}

void oc_kv_index_replace(struct oc_kv_index *x, struct oc_kv_node *n) {
    const struct oc_kv_slots *t = table_of(x, n->code);
    size_t i = slot_of(t, n->code);

    OC_CHECK(t->tags[i] != 0);
    t->nodes[i] = n;
}

void oc_kv_index_remove(struct oc_kv_index *x, const struct oc_kv_node *n) {
    const struct oc_kv_slots *t = table_of(x, n->code);
    size_t hole = slot_of(t, n->code);

    OC_CHECK(t->nodes[hole] == n);
    /* Move later nodes back, unless that would put one before its home slot. */
    for (size_t i = (hole + 1) & t->mask; t->tags[i] != 0; i = (i + 1) & t->mask) {
        if (((i - t->nodes[i]->code) & t->mask) >= ((i - hole) & t->mask)) {
            t->nodes[hole] = t->nodes[i];
            t->tags[hole] = t->tags[i];
            hole = i;
        }
    }
    t->nodes[hole] = NULL;
    t->tags[hole] = 0;
    x->count--;
}

struct oc_kv_node *oc_kv_index_find(const struct oc_kv_index *x, uint64_t code) {
    const struct oc_kv_slots *t = table_of(x, code);
    size_t i = slot_of(t, code);

    return t->tags[i] != 0 ? t->nodes[i] : NULL;
}

void oc_kv_index_prefetch(const struct oc_kv_index *x, const uint64_t *codes, size_t count,
                          size_t further) {
    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_slots *t = table_of(x, codes[i]);

        __builtin_prefetch(&t->tags[codes[i] & t->mask]);
        __builtin_prefetch(&t->nodes[codes[i] & t->mask]);
    }
    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_slots *t = table_of(x, codes[i]);
        const struct oc_kv_node *n = t->nodes[probe(t, codes[i], tag_of(codes[i]))];

        if (n != NULL) {
            __builtin_prefetch(&n->code);
            __builtin_prefetch(n + 1);
            __builtin_prefetch((const void *)((uintptr_t)n + further));
        }
    }
}
