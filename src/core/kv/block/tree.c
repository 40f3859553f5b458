/* A link is the parent's code, not a pointer, so a parent can leave and return. While it is absent,
 * a hole keeps the count of its children. */
#include "core/kv/block/tree.h"

#include <stdlib.h>

#include "base/plant.h"

#define PLACE_STEPS 256u

static bool is_queued(const struct oc_kv_node *n) {
    return n->place <= OC_KV_LOST;
}

static enum oc_kv_place queue_of(const struct oc_kv_node *n) {
    if (n->lost || n->surplus) {
        return OC_KV_LOST;
    }
    return n->reused ? OC_KV_REUSED : OC_KV_FRESH;
}

static void put(struct oc_kv_order *o, struct oc_kv_node *n, enum oc_kv_place place) {
    oc_list_remove(&n->link);
    if (place == OC_KV_LOST && n->lost && o->lost_first) {
        oc_list_push_front(&o->lists[place], &n->link);
    } else {
        oc_list_push_back(&o->lists[place], &n->link);
    }
    n->place = place & 7u;
}

static void enqueue(struct oc_kv_order *o, struct oc_kv_node *n) {
    n->idle_since = n->surplus ? n->idle_since : o->clock;
    put(o, n, queue_of(n));
}

static struct oc_kv_node *parent_of(const struct oc_kv_tree *t, const struct oc_kv_node *n) {
    return oc_kv_node_has_parent(n) && !n->surplus ? oc_kv_index_find(&t->index, n->parent) : NULL;
}

/* ---- holes ---- */

static struct oc_kv_node *hole_new(uint64_t code) {
    struct oc_kv_node *hole = malloc(sizeof *hole);

    if (hole != NULL) {
        *hole = (struct oc_kv_node){.code = code, .place = OC_KV_HOLE};
    }
    return hole;
}

/* The node or hole with this code. NULL without memory. */
static struct oc_kv_node *find_or_add(struct oc_kv_tree *t, uint64_t code) {
    struct oc_kv_node *n = oc_kv_index_find(&t->index, code);

    if (n == NULL && (n = hole_new(code)) != NULL) {
        if (!oc_kv_index_add(&t->index, n)) {
            free(n);
            return NULL;
        }
        t->holes++;
    }
    return n;
}

static void free_if_unused(struct oc_kv_tree *t, struct oc_kv_node *hole) {
    if (hole->children == 0 && hole->expected == 0) {
        oc_kv_index_remove(&t->index, hole);
        t->holes--;
        free(hole);
    }
}

void oc_kv_tree_expect(struct oc_kv_tree *t, uint64_t code) {
    struct oc_kv_node *n = find_or_add(t, code);

    if (n != NULL && n->place == OC_KV_HOLE) {
        n->expected++;
    }
}

void oc_kv_tree_unexpect(struct oc_kv_tree *t, uint64_t code) {
    struct oc_kv_node *n = oc_kv_index_find(&t->index, code);

    if (n != NULL && n->place == OC_KV_HOLE && n->expected > 0) {
        n->expected--;
        free_if_unused(t, n);
    }
}

/* ---- links ---- */

static void attach(struct oc_kv_tree *t, struct oc_kv_node *n) {
    if (!oc_kv_node_has_parent(n) || n->surplus || OC_PLANT(KV_NO_CHAINS)) {
        return;
    }
    struct oc_kv_node *p = find_or_add(t, n->parent);
    if (p == NULL || p->children == OC_KV_CHILDREN_MAX) {
        n->parent = 0;
        return;
    }
    p->children++;
    if (p->place == OC_KV_INNER && n->place == OC_KV_PINNED) {
        put(&t->orders[p->share], p, OC_KV_HELD);
    }
}

/* `p` has lost its last child, and is in no queue. */
static void succeed(struct oc_kv_tree *t, struct oc_kv_node *p, struct oc_kv_node *child) {
    struct oc_kv_order *o = &t->orders[p->share];

    if (child->place == OC_KV_PINNED || child->share != p->share || child->lost != p->lost) {
        enqueue(o, p);
        return;
    }
    oc_list_remove(&p->link);
    if (is_queued(child)) {
        p->reused = child->reused;
        p->idle_since = child->idle_since;
        oc_list_insert_before(&child->link, &p->link);
    } else {
        oc_list_push_front(&o->lists[queue_of(p)], &p->link);
    }
    p->place = queue_of(p) & 7u;
}

static void detach(struct oc_kv_tree *t, struct oc_kv_node *n) {
    struct oc_kv_node *p = parent_of(t, n);

    /* A count is too low if there was no memory for a hole. */
    if (p == NULL || p->children == 0 || --p->children > 0) {
        return;
    }
    if (p->place == OC_KV_HOLE) {
        free_if_unused(t, p);
    } else if (!is_queued(p) && p->place != OC_KV_PINNED) {
        succeed(t, p, n);
    }
}

void oc_kv_tree_link(struct oc_kv_tree *t, struct oc_kv_node *n, uint64_t parent) {
    detach(t, n);
    n->parent = parent;
    attach(t, n);
}

bool oc_kv_tree_add(struct oc_kv_tree *t, struct oc_kv_node *n) {
    struct oc_kv_node *hole = oc_kv_index_find(&t->index, n->code);

    if (hole != NULL ? hole->place != OC_KV_HOLE : !oc_kv_index_add(&t->index, n)) {
        return false;
    }
    oc_list_init(&n->link);
    n->place = OC_KV_PINNED;
    n->children = 0;
    if (hole != NULL) {
        n->children = hole->children;
        oc_kv_index_replace(&t->index, n);
        t->holes--;
        free(hole);
    }
    attach(t, n);
    return true;
}

void oc_kv_tree_remove(struct oc_kv_tree *t, struct oc_kv_node *n) {
    struct oc_kv_node *hole = n->children > 0 ? hole_new(n->code) : NULL;

    detach(t, n);
    oc_list_remove(&n->link);
    n->place = OC_KV_PINNED;
    if (hole != NULL) {
        hole->children = n->children;
        oc_kv_index_replace(&t->index, hole);
        t->holes++;
    } else {
        oc_kv_index_remove(&t->index, n);
    }
}

/* ---- use ---- */

void oc_kv_tree_pin(struct oc_kv_tree *t, struct oc_kv_node *n) {
    struct oc_kv_node *p = parent_of(t, n);

    oc_list_remove(&n->link);
    n->place = OC_KV_PINNED;
    if (p != NULL && p->place == OC_KV_INNER) {
        put(&t->orders[p->share], p, OC_KV_HELD);
    }
}

/* It needs no place of its own if the child that has just entered `queue` will stay as long. */
static void settle(struct oc_kv_tree *t, struct oc_kv_node *n, enum oc_kv_place queue) {
    struct oc_kv_order *o = &t->orders[n->share];

    if (queue == OC_KV_REUSED) {
        n->reused = true;
    }
    if (queue_of(n) == queue) {
        n->idle_since = o->clock;
        put(o, n, n->backed ? OC_KV_SPARE : OC_KV_INNER);
    } else {
        enqueue(o, n);
    }
}

void oc_kv_tree_release(struct oc_kv_tree *t, struct oc_kv_node *n) {
    struct oc_kv_node *p = parent_of(t, n);

    if (n->children > 0 && !n->surplus && n->code == t->last_parent) {
        settle(t, n, t->last_queue);
    } else {
        enqueue(&t->orders[n->share], n);
    }
    if (p != NULL && p->place < OC_KV_PINNED && p->children > 0 && !p->surplus) {
        settle(t, p, queue_of(n));
    }
    t->last_parent = n->parent != n->code && !n->surplus ? n->parent : 0;
    t->last_queue = queue_of(n);
}

void oc_kv_tree_set_backed(struct oc_kv_tree *t, struct oc_kv_node *n, bool backed) {
    n->backed = backed;
    if (!is_queued(n) && n->place != OC_KV_PINNED) {
        put(&t->orders[n->share], n, backed ? OC_KV_SPARE : OC_KV_INNER);
    }
}

void oc_kv_tree_set_share(struct oc_kv_tree *t, struct oc_kv_node *n, uint8_t share) {
    n->share = share % OC_KV_SHARES_MAX;
    if (n->place != OC_KV_PINNED) {
        n->idle_since = t->orders[share].clock;
        put(&t->orders[share], n, n->place);
    }
}

void oc_kv_tree_set_surplus(struct oc_kv_tree *t, struct oc_kv_node *n, bool surplus) {
    bool pinned = n->place == OC_KV_PINNED;

    if (!is_queued(n)) {
        oc_kv_tree_pin(t, n); /* it has no place to leave to its parent */
    }
    detach(t, n);
    n->surplus = surplus;
    n->moving = false;
    attach(t, n);
    if (!pinned) {
        enqueue(&t->orders[n->share], n);
    }
}

static uint32_t age_at(const struct oc_kv_order *o, struct oc_list *link) {
    return o->clock - OC_CONTAINER(link, struct oc_kv_node, link)->idle_since;
}

static uint32_t distance(const struct oc_kv_order *o, struct oc_list *link, uint32_t age) {
    return age_at(o, link) > age ? age_at(o, link) - age : age - age_at(o, link);
}

/* The link before which `n`, which is in no list, belongs. Blocks arrive roughly in the order of
 * their age, so the search begins where the last one ended, unless the newest end is nearer. */
static struct oc_list *find_place(struct oc_kv_tree *t, const struct oc_kv_node *n) {
    struct oc_kv_order *o = &t->orders[n->share];
    struct oc_list *queue = &o->lists[queue_of(n)], *at = queue->next;
    struct oc_kv_node *last = oc_kv_tree_find(t, o->placed[n->reused]);
    uint32_t age = o->clock - n->idle_since;

    if (at == queue || age_at(o, queue->prev) >= age) {
        return queue;
    }
    if (age_at(o, at) >= age && last != NULL && last != n && last->share == n->share &&
        last->place == queue_of(n)) {
        at = &last->link;
    }
    if (distance(o, queue->prev, age) < distance(o, at, age)) {
        at = queue->prev;
    }
    for (size_t i = 0; i < PLACE_STEPS && at->prev != queue && age_at(o, at->prev) < age; i++) {
        at = at->prev;
    }
    for (size_t i = 0; i < PLACE_STEPS && at != queue && age_at(o, at) >= age; i++) {
        at = at->next;
    }
    return at;
}

void oc_kv_tree_place(struct oc_kv_tree *t, struct oc_kv_node *n, uint32_t idle_since) {
    struct oc_kv_node *p = parent_of(t, n);

    if (n->place == OC_KV_PINNED || n->surplus || n->lost) {
        return;
    }
    oc_list_remove(&n->link);
    n->idle_since = idle_since;
    oc_list_insert_before(find_place(t, n), &n->link);
    n->place = queue_of(n) & 7u;
    t->orders[n->share].placed[n->reused] = n->code;
    if (p != NULL && p->children > 0 && p->place == n->place && p->idle_since == idle_since) {
        put(&t->orders[p->share], p, p->backed ? OC_KV_SPARE : OC_KV_INNER);
    }
}

void oc_kv_tree_release_at(struct oc_kv_tree *t, struct oc_kv_node *n, uint32_t idle_since) {
    enqueue(&t->orders[n->share], n);
    oc_kv_tree_place(t, n, idle_since);
}

/* ---- eviction ---- */

static struct oc_kv_node *newest(struct oc_kv_order *o, enum oc_kv_place place) {
    struct oc_list *list = &o->lists[place];

    return oc_list_empty(list) ? NULL : OC_CONTAINER(list->prev, struct oc_kv_node, link);
}

/* A block on its way to a peer is still a last copy, and evicting it cuts off the part of its chain
 * that has arrived. So other surplus goes before it, and so does an older kept block. */
static struct oc_kv_node *instead_of_moving(struct oc_kv_order *o, size_t blocks,
                                            struct oc_kv_node *moving) {
    oc_list_each (it, &o->lists[OC_KV_LOST]) { /* One offer moves at a time, so they are few. */
        struct oc_kv_node *n = OC_CONTAINER(it, struct oc_kv_node, link);

        if (!n->moving && (n->surplus || n->children == 0)) {
            return n;
        }
    }
    struct oc_kv_node *kept = oc_kv_tree_kept_victim(o, blocks);
    if (kept != NULL && age_at(o, &kept->link) > age_at(o, &moving->link)) {
        return kept;
    }
    return moving;
}

struct oc_kv_node *oc_kv_tree_victim(struct oc_kv_order *o, size_t blocks, bool keeps_lost,
                                     bool cut) {
    struct oc_kv_node *n;

    while ((n = oc_kv_order_next(o, blocks, keeps_lost)) != NULL && n->children > 0 &&
           !n->surplus) {
        put(o, n, n->backed ? OC_KV_SPARE : OC_KV_HELD);
    }
    if (n != NULL && n->moving) {
        return instead_of_moving(o, blocks, n);
    }
    n = n != NULL ? n : newest(o, OC_KV_SPARE);
    n = n != NULL || !cut ? n : oc_kv_order_first(o, OC_KV_HELD);
    return n != NULL || !cut ? n : newest(o, OC_KV_INNER);
}

struct oc_kv_node *oc_kv_tree_kept_victim(struct oc_kv_order *o, size_t blocks) {
    struct oc_kv_order_walk walk = oc_kv_order_walk(o, blocks);
    struct oc_kv_node *n;

    while ((n = oc_kv_order_step(&walk)) != NULL && n->children > 0) {
        put(o, n, n->backed ? OC_KV_SPARE : OC_KV_HELD); /* the walk has passed it */
    }
    return n;
}
