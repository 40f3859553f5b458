/* The GC pass keeps codes, not pointers, so the store may change between its steps. A GC pass that
 * changes a verdict is followed by another, since new blocks may have copied the old one. */
#include "core/kv/block/private.h"

#define GC_STEPS 4096u

void oc_kv_gc_request(struct oc_kv_store *s, enum oc_kv_gc_cause cause) {
    if (cause > s->gc.due) {
        s->gc.due = cause;
        oc_kv_store_notify(s, OC_KV_ON_GC_DUE, &(struct oc_kv_store_event){0});
    }
}

static struct oc_kv_tree *other_tier(struct oc_kv_store *s, const struct oc_kv_tree *t) {
    return t == &s->tree ? &s->ssd.tree : &s->tree;
}

static uint64_t bytes_of(const struct oc_kv_store *s, const struct oc_kv_tree *t,
                         struct oc_kv_node *n) {
    return t == &s->tree ? oc_kv_block_of(n)->extent.bytes : oc_kv_entry_bytes(oc_kv_entry_of(n));
}

struct oc_kv_node *oc_kv_reach_find(const struct oc_kv_store *s, uint64_t code) {
    struct oc_kv_node *n = oc_kv_index_find(&s->tree.index, code);

    if (n != NULL && n->place != OC_KV_HOLE) {
        return n;
    }
    struct oc_kv_node *on_ssd = oc_kv_tree_find(&s->ssd.tree, code);
    if (on_ssd != NULL) {
        return on_ssd;
    }
    if (n != NULL && n->expected > 0) {
        return n; /* a save is about to fill this hole */
    }
    return NULL;
}

/* Of a block that is on no local tier. */
static bool is_nowhere(const struct oc_kv_store *s, uint64_t code) {
    const struct oc_kv_node *hole = oc_kv_index_find(&s->ssd.tree.index, code);
    bool nowhere = !s->spans_hosts || (hole != NULL && hole->lost);

    for (size_t i = 0; !nowhere && i < s->share_count; i++) {
        nowhere = oc_kv_order_remembers(&s->orders[i], oc_kv_refusal_code(s, code));
    }
    return nowhere;
}

static bool inherits_loss(const struct oc_kv_store *s, const struct oc_kv_node *n) {
    if (!oc_kv_node_has_parent(n)) {
        return false;
    }
    const struct oc_kv_node *parent = oc_kv_reach_find(s, n->parent);
    return parent == NULL ? is_nowhere(s, n->parent) : parent->lost;
}

static bool has_children(const struct oc_kv_tree *t, uint64_t code) {
    const struct oc_kv_node *n = oc_kv_index_find(&t->index, code);

    return n != NULL && n->children > 0;
}

/* ---- both copies of a block ---- */

static void set_parent(struct oc_kv_store *s, uint64_t code, uint64_t parent) {
    struct oc_kv_tree *tiers[] = {&s->tree, &s->ssd.tree};

    for (size_t i = 0; i < OC_ARRAY_LEN(tiers); i++) {
        struct oc_kv_node *n = oc_kv_tree_find(tiers[i], code);

        if (n != NULL) {
            oc_kv_tree_link(tiers[i], n, parent);
        }
    }
}

static void set_verdict(struct oc_kv_store *s, uint64_t code, bool lost, bool seen) {
    struct oc_kv_tree *tiers[] = {&s->tree, &s->ssd.tree};

    for (size_t i = 0; i < OC_ARRAY_LEN(tiers); i++) {
        struct oc_kv_tree *t = tiers[i];
        struct oc_kv_node *n = oc_kv_tree_find(t, code);

        if (n == NULL) {
            continue;
        }
        n->seen = seen;
        if (n->lost == lost) {
            continue;
        }
        n->lost = lost;
        t->lost_bytes += lost ? bytes_of(s, t, n) : -bytes_of(s, t, n);
        if (n->place <= OC_KV_LOST) {
            oc_kv_tree_release(t, n);
        }
        if (t == &s->tree && !lost) {
            oc_kv_block_notify(oc_kv_block_of(n), OC_KV_ON_SAVED);
        }
    }
}

/* ---- changes ---- */

/* A block that has children has got a parent or has arrived. */
static enum oc_kv_gc_cause cause_after(bool verdict_changes, bool lost) {
    if (!verdict_changes) {
        return OC_KV_MAY_CYCLE;
    }
    return lost ? OC_KV_MAY_BE_LOST : OC_KV_MAY_BE_FOUND;
}

bool oc_kv_reach_add(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n) {
    const struct oc_kv_node *known = oc_kv_reach_find(s, n->code);
    const struct oc_kv_node *twin = known != NULL && known->place != OC_KV_HOLE ? known : NULL;
    bool was_lost = known == NULL ? is_nowhere(s, n->code) : known->lost;
    uint64_t named = n->parent;

    n->parent = twin != NULL ? twin->parent : named;
    n->lost = twin != NULL ? twin->lost : inherits_loss(s, n);
    n->seen = twin != NULL ? twin->seen : s->gc.seen;
    if (!oc_kv_tree_add(t, n)) {
        return false;
    }
    if (s->spans_hosts) {
        oc_kv_order_forget(&s->orders[n->share], oc_kv_refusal_code(s, n->code));
    }
    t->lost_bytes += n->lost ? bytes_of(s, t, n) : 0;
    if (twin != NULL) {
        oc_kv_reach_follow(s, n, named);
    } else if (n->children > 0 || has_children(other_tier(s, t), n->code)) {
        oc_kv_gc_request(s, cause_after(was_lost != n->lost, n->lost));
    }
    return true;
}

void oc_kv_store_set_elsewhere(struct oc_kv_store *s, bool (*has)(void *arg, uint64_t code),
                               void *arg) {
    s->is_elsewhere = has;
    s->is_elsewhere_arg = arg;
}

static bool is_elsewhere(const struct oc_kv_store *s, uint64_t code) {
    return s->is_elsewhere != NULL && s->is_elsewhere(s->is_elsewhere_arg, code);
}

static void report_gap(const struct oc_kv_namespace *ns, struct oc_span hash) {
    oc_kv_store_notify(ns->store, OC_KV_ON_GAP,
                       &(struct oc_kv_store_event){.ns = ns, .hash = hash});
}

bool oc_kv_store_seek_parent(struct oc_kv_namespace *ns, struct oc_span parent) {
    const struct oc_kv_store *s = ns->store;
    uint64_t code = oc_kv_code(ns, parent);
    bool evicted = parent.len > 0 && oc_kv_reach_find(s, code) == NULL && s->spans_hosts &&
                   !is_elsewhere(s, code) &&
                   (is_nowhere(s, code) || oc_kv_order_remembers(&s->orders[ns->share], code));

    if (evicted) {
        report_gap(ns, parent);
    }
    return evicted;
}

void oc_kv_store_check_gap(const struct oc_kv_namespace *ns, struct oc_span hash) {
    const struct oc_kv_store *s = ns->store;
    uint64_t code = oc_kv_code(ns, hash);

    if (oc_kv_reach_find(s, code) == NULL &&
        (has_children(&s->tree, code) || has_children(&s->ssd.tree, code))) {
        report_gap(ns, hash);
    }
}

void oc_kv_store_confirm_gap(struct oc_kv_namespace *ns, struct oc_span hash) {
    uint64_t code = oc_kv_code(ns, hash);

    if (oc_kv_reach_find(ns->store, code) == NULL && !is_elsewhere(ns->store, code)) {
        oc_kv_reach_give_up(ns->store, code);
        oc_kv_store_refuse(ns->store, ns->share, code);
        oc_kv_gc_request(ns->store, OC_KV_MAY_BE_LOST);
    }
}

void oc_kv_store_close_gap(struct oc_kv_namespace *ns, struct oc_span hash) {
    struct oc_kv_store *s = ns->store;
    uint64_t code = oc_kv_code(ns, hash);

    if (hash.len > 0 && oc_kv_reach_find(s, code) == NULL && is_nowhere(s, code)) {
        struct oc_kv_node *hole = oc_kv_index_find(&s->ssd.tree.index, code);

        if (hole != NULL) {
            hole->lost = false;
        }
        oc_kv_order_forget(&s->orders[ns->share], oc_kv_refusal_code(s, code));
        oc_kv_gc_request(s, OC_KV_MAY_BE_FOUND);
    }
}

void oc_kv_store_begin_unproven_gap(struct oc_kv_store *s) {
    s->unproven_gaps++;
}

void oc_kv_store_end_unproven_gap(struct oc_kv_store *s) {
    OC_CHECK(s->unproven_gaps > 0);
    if (--s->unproven_gaps == 0) {
        oc_kv_gc_request(s, OC_KV_MAY_BE_LOST); /* the last one has kept the lost entries */
    }
}

/* The last local copy of a block that has children is leaving. */
static void leave_gap(struct oc_kv_store *s, const struct oc_kv_tree *t, struct oc_kv_node *n) {
    if (!s->spans_hosts) {
        oc_kv_gc_request(s, n->lost ? OC_KV_NO_GC : OC_KV_MAY_BE_LOST);
    } else if (n->lost) {
        oc_kv_store_refuse(s, n->share, n->code); /* so that its children stay lost */
    } else if (n->surplus || (t == &s->tree && oc_kv_block_has_lender(oc_kv_block_of(n)))) {
        /* A peer keeps it, even if it was saved after a gap that has closed since. */
        oc_kv_order_forget(&s->orders[n->share], oc_kv_refusal_code(s, n->code));
    } else if (t != &s->tree) {
        report_gap(oc_kv_entry_of(n)->ns, oc_kv_entry_hash(oc_kv_entry_of(n)));
    } else {
        report_gap(oc_kv_block_of(n)->ns, oc_kv_block_hash(oc_kv_block_of(n)));
    }
}

void oc_kv_reach_remove(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n) {
    const struct oc_kv_node *other = oc_kv_index_find(&other_tier(s, t)->index, n->code);

    if ((other == NULL || other->place == OC_KV_HOLE) &&
        (n->children > 0 || (other != NULL && other->children > 0))) {
        leave_gap(s, t, n);
    }
    t->lost_bytes -= n->lost ? bytes_of(s, t, n) : 0;
    oc_kv_tree_remove(t, n);
    if (n->lost) {
        oc_kv_reach_give_up(s, n->code);
    }
}

void oc_kv_reach_give_up(struct oc_kv_store *s, uint64_t code) {
    struct oc_kv_node *hole = oc_kv_index_find(&s->ssd.tree.index, code);

    if (hole != NULL && hole->place == OC_KV_HOLE) {
        hole->lost = true;
    }
}

void oc_kv_reach_follow(struct oc_kv_store *s, struct oc_kv_node *n, uint64_t parent) {
    bool links = parent != 0 && parent != n->parent;

    if (!links && !n->lost) {
        return;
    }
    if (links) {
        set_parent(s, n->code, parent);
    }
    bool lost = inherits_loss(s, n), changes = lost != n->lost;
    if (changes) {
        set_verdict(s, n->code, lost, n->seen);
    }
    if (links && (has_children(&s->tree, n->code) || has_children(&s->ssd.tree, n->code))) {
        oc_kv_gc_request(s, cause_after(changes, lost));
    } else if (changes && lost && oc_kv_tree_find(&s->ssd.tree, n->code) != NULL) {
        oc_kv_gc_request(s, OC_KV_MAY_BE_LOST); /* which removes it */
    }
}

bool oc_kv_reach_judge(struct oc_kv_store *s, struct oc_kv_node *n) {
    if (!n->lost && inherits_loss(s, n)) {
        set_verdict(s, n->code, true, n->seen);
        oc_kv_gc_request(s, OC_KV_MAY_BE_LOST);
    }
    return n->lost;
}

void oc_kv_reach_moved(struct oc_kv_store *s, struct oc_kv_node *n) {
    if (n->seen != s->gc.seen) {
        set_verdict(s, n->code, n->lost, s->gc.seen);
        oc_kv_gc_request(s, s->gc.running);
    }
}

void oc_kv_store_expect(struct oc_kv_store *s, uint64_t code) {
    const struct oc_kv_node *hole = oc_kv_index_find(&s->tree.index, code);

    if (hole != NULL && oc_kv_reach_find(s, code) == NULL && is_nowhere(s, code)) {
        oc_kv_gc_request(s, OC_KV_MAY_BE_FOUND);
    }
    oc_kv_tree_expect(&s->tree, code);
}

void oc_kv_store_unexpect(struct oc_kv_store *s, uint64_t code) {
    oc_kv_tree_unexpect(&s->tree, code);
    if (oc_kv_reach_find(s, code) == NULL &&
        (has_children(&s->tree, code) || has_children(&s->ssd.tree, code))) {
        oc_kv_gc_request(s, OC_KV_MAY_BE_LOST);
    }
    oc_kv_store_notify(s, OC_KV_ON_SAVE_ENDED, &(struct oc_kv_store_event){0});
}

bool oc_kv_store_expects(const struct oc_kv_namespace *ns, struct oc_span hash) {
    const struct oc_kv_node *n = oc_kv_reach_find(ns->store, oc_kv_code(ns, hash));

    return n != NULL && n->place == OC_KV_HOLE;
}

/* ---- the GC pass ---- */

static bool is_judged(const struct oc_kv_gc *c, const struct oc_kv_node *n) {
    return n == NULL || n->place == OC_KV_HOLE || n->seen == c->seen;
}

static void visit(struct oc_kv_store *s, struct oc_kv_gc *c) {
    struct oc_kv_block *b = oc_kv_scan_block(s, &c->scan);
    struct oc_kv_entry *e = b == NULL ? oc_kv_scan_entry(s, &c->scan) : NULL;

    if (b == NULL && e == NULL) {
        oc_kv_scan_end(&c->scan);
        c->phase = OC_KV_DROPPING;
    } else if (b == NULL || b->state != OC_KV_PRIVATE) {
        const struct oc_kv_node *n = b != NULL ? &b->node : &e->node;

        c->start = c->at = c->anchor = n->code;
        c->steps = 0;
        c->phase = is_judged(c, n) ? OC_KV_VISITING : OC_KV_CLIMBING;
    }
}

/* The anchor moves at each power of two, which finds any cycle (Brent's algorithm). */
static void climb(struct oc_kv_store *s, struct oc_kv_gc *c) {
    const struct oc_kv_node *n = oc_kv_reach_find(s, c->at);

    if (!is_judged(c, n) && n->parent == c->anchor) {
        set_parent(s, n->code, 0);
    }
    if (is_judged(c, n) || !oc_kv_node_has_parent(n)) {
        c->lost = n == NULL ? is_nowhere(s, c->at) : is_judged(c, n) && n->lost;
        c->at = c->start;
        c->phase = OC_KV_MARKING;
        return;
    }
    c->at = n->parent;
    c->steps++;
    c->anchor = (c->steps & (c->steps - 1)) == 0 ? c->at : c->anchor;
}

static void mark(struct oc_kv_store *s, struct oc_kv_gc *c) {
    const struct oc_kv_node *n = oc_kv_reach_find(s, c->at);

    if (is_judged(c, n)) {
        c->phase = OC_KV_VISITING;
        return;
    }
    if (n->lost != c->lost) {
        oc_kv_gc_request(s, c->lost ? OC_KV_MAY_BE_LOST : OC_KV_MAY_BE_FOUND);
    }
    set_verdict(s, n->code, c->lost, c->seen);
    c->at = oc_kv_node_has_parent(n) ? n->parent : n->code;
}

static void drop(struct oc_kv_store *s, struct oc_kv_gc *c) {
    struct oc_kv_node *n = NULL;

    for (size_t i = 0; n == NULL && i < s->share_count; i++) {
        n = oc_kv_order_first(&s->ssd.orders[i], OC_KV_LOST);
        if (n != NULL && !n->lost) {
            n = NULL; /* only surplus entries follow */
        }
    }
    if (n == NULL || s->unproven_gaps > 0) {
        c->running = OC_KV_NO_GC;
    } else if (!inherits_loss(s, n)) {
        set_verdict(s, n->code, false, n->seen);
    } else {
        oc_kv_entry_evict(s, oc_kv_entry_of(n));
    }
}

enum oc_kv_gc_cause oc_kv_gc_step(struct oc_kv_store *s) {
    struct oc_kv_gc *c = &s->gc;

    for (size_t work = 0; work < GC_STEPS && oc_kv_gc_urgency(c) != OC_KV_NO_GC; work++) {
        if (c->running == OC_KV_NO_GC) {
            c->running = c->due;
            c->due = OC_KV_NO_GC;
            c->seen = !c->seen;
            c->phase = OC_KV_VISITING;
            oc_kv_scan_begin(s, &c->scan);
            c->scan.internal = true;
        } else if (c->phase == OC_KV_VISITING) {
            visit(s, c);
        } else if (c->phase == OC_KV_CLIMBING) {
            climb(s, c);
        } else if (c->phase == OC_KV_MARKING) {
            mark(s, c);
        } else {
            drop(s, c);
            work += 3; /* a removal costs that much more */
        }
    }
    return oc_kv_gc_urgency(c);
}
