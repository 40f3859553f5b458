/* The write queue of the SSD tier, and the plan of each write. A block gets its entry when its
 * write is planned. That keeps its ancestors from being evicted for it, and lets another volume
 * take its children at once. */
#include "core/kv/block/ssd_format.h"

#include "base/minmax.h"

#define STEP_BLOCKS 4096u /* that one call skips or reorders */

static struct oc_kv_block *first_queued(const struct oc_kv_store *s) {
    return OC_CONTAINER(s->ssd.queue.next, struct oc_kv_block, queue_link);
}

/* ---- the queue ---- */

void oc_kv_write_offer(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (b->node.backed) {
        oc_kv_entry_touch(s, oc_kv_entry_of(oc_kv_tree_find(&s->ssd.tree, b->node.code)));
        return;
    }
    if (s->ssd.policy == OC_KV_WRITE_NONE || b->write_due || b->state != OC_KV_SEALED) {
        return;
    }
    struct oc_kv_node *parent =
        oc_kv_node_has_parent(&b->node) ? oc_kv_tree_find(&s->ssd.tree, b->node.parent) : NULL;
    if (parent != NULL && parent->place != OC_KV_PINNED) {
        oc_kv_entry_touch(s, oc_kv_entry_of(parent));
    }
    b->write_due = true;
    b->unfit = false;
    oc_list_push_back(&s->ssd.queue, &b->queue_link);
    if (s->ssd.queued++ == 0) {
        oc_kv_ssd_notify(s);
    }
}

bool oc_kv_write_withdraw(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (!b->write_due || oc_list_empty(&b->queue_link)) {
        return false;
    }
    oc_list_remove(&b->queue_link);
    b->write_due = false;
    s->ssd.queued--;
    return true;
}

static void put_first(struct oc_kv_store *s, struct oc_kv_block *b) {
    (void)oc_kv_write_withdraw(s, b); /* either way */
    b->write_due = true;
    oc_list_push_front(&s->ssd.queue, &b->queue_link);
    s->ssd.queued++;
}

static void skip_first(struct oc_kv_store *s, enum oc_kv_skip why) {
    first_queued(s)->unfit = why == OC_KV_SKIP_TOO_LARGE;
    s->ssd.skips[why] += oc_kv_write_withdraw(s, first_queued(s));
}

void oc_kv_write_skip_all(struct oc_kv_store *s) {
    for (size_t i = 0; i < STEP_BLOCKS && s->ssd.queued > 0; i++) {
        skip_first(s, OC_KV_SKIP_UNAVAILABLE);
    }
    if (s->ssd.queued > 0) {
        oc_kv_ssd_notify(s);
    }
}

/* ---- choosing blocks ---- */

static uint64_t segment_room(const struct oc_kv_volume *v, bool moves) {
    uint64_t limit = oc_kv_segment_limit(v);
    uint64_t taken = v->open[moves] != NULL ? v->open[moves]->data_bytes : 0;

    return limit > taken ? limit - taken : 0;
}

static bool takes(const struct oc_kv_write *w, const struct oc_kv_namespace *ns, uint64_t most) {
    return w->count == 0 || (w->count < OC_KV_BATCH_BLOCKS && ns == w->entries[0]->ns &&
                             w->data_bytes + w->block_bytes <= most);
}

static void add(struct oc_kv_write *w, struct oc_kv_entry *e) {
    w->block_bytes = oc_kv_entry_bytes(e);
    w->sources[w->count] = w->data_bytes;
    w->data_bytes += w->block_bytes;
    w->entries[w->count++] = e;
}

/* The block that must be written before this one, or a hole if that is being saved. Or NULL. */
static struct oc_kv_node *unwritten_parent(const struct oc_kv_store *s,
                                           const struct oc_kv_node *n) {
    if (!oc_kv_node_has_parent(n) || oc_kv_tree_find(&s->ssd.tree, n->parent) != NULL) {
        return NULL;
    }
    struct oc_kv_node *parent = oc_kv_reach_find(s, n->parent);
    /* The other slots of a partial block may never come, so its child does not wait. */
    return parent != NULL && parent->place != OC_KV_HOLE &&
                   oc_kv_block_of(parent)->state == OC_KV_PARTIAL
               ? NULL
               : parent;
}

/* Puts a block's parent before it. If the climb returns to its anchor, the links form a cycle,
 * which is cut here. The anchor moves at each power of two, as in the census. */
static void climb(struct oc_kv_store *s, struct oc_kv_node *n, struct oc_kv_node *parent) {
    struct oc_kv_climb *c = &s->ssd.climb;

    if (c->at != n->code) {
        *c = (struct oc_kv_climb){.anchor = n->code};
    }
    if (parent->code == c->anchor) {
        oc_kv_tree_link(&s->tree, n, 0);
        c->at = 0;
        return;
    }
    c->at = parent->code;
    c->steps++;
    c->anchor = (c->steps & (c->steps - 1)) == 0 ? c->at : c->anchor;
    put_first(s, oc_kv_block_of(parent));
}

static void take_first(struct oc_kv_store *s, struct oc_kv_write *w) {
    struct oc_kv_block *b = first_queued(s);
    struct oc_kv_entry *e =
        oc_kv_entry_new(s, b->ns, oc_kv_block_hash(b), b->node.parent, oc_kv_block_checksum(b));

    if (e == NULL) {
        skip_first(s, OC_KV_SKIP_UNAVAILABLE);
        b->unfit = true; /* or its child would queue it again */
        return;
    }
    oc_list_remove(&b->queue_link);
    s->ssd.queued--;
    w->blocks[w->count] = b;
    add(w, e);
}

/* Takes blocks from the front of the queue, each after its ancestors. */
static void choose_blocks(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t most,
                          struct oc_kv_write *w) {
    for (size_t work = 0; s->ssd.queued > 0 && takes(w, first_queued(s)->ns, most); work++) {
        struct oc_kv_block *b = first_queued(s);
        struct oc_kv_node *parent = unwritten_parent(s, &b->node);
        bool too_large = b->extent.bytes > v->capacity / 2;

        if (work == STEP_BLOCKS) {
            oc_kv_ssd_notify(s);
            return;
        }
        if ((too_large && oc_kv_volume_yields(s, v)) ||
            (parent != NULL && parent->place == OC_KV_HOLE)) {
            return;
        }
        if (b->ns->dropped) {
            (void)oc_kv_write_withdraw(s, b); /* it is queued */
        } else if (too_large || b->ns->slot_count > OC_KV_FRAME_SLOTS_MAX ||
                   (parent != NULL && oc_kv_block_of(parent)->unfit)) {
            skip_first(s, OC_KV_SKIP_TOO_LARGE);
        } else if (oc_kv_reach_judge(s, &b->node)) {
            skip_first(s, OC_KV_SKIP_UNREACHABLE);
        } else if (parent != NULL) {
            climb(s, &b->node, parent);
        } else {
            take_first(s, w);
        }
    }
}

/* Undoes choose_blocks. */
static void put_back(struct oc_kv_store *s, struct oc_kv_write *w) {
    for (; w->count > 0; w->count--) {
        oc_kv_entry_remove(s, w->entries[w->count - 1]);
        if (w->blocks[w->count - 1]->state == OC_KV_SEALED) {
            put_first(s, w->blocks[w->count - 1]);
        }
    }
    w->data_bytes = w->index_bytes = 0;
}

static void choose_moves(struct oc_kv_store *s, uint64_t most, struct oc_kv_write *w) {
    size_t work = 0;

    oc_kv_segment_close(w->from);
    w->from_id = w->from->id;
    oc_list_each_safe (it, tmp, &w->from->entries) {
        struct oc_kv_entry *e = OC_CONTAINER(it, struct oc_kv_entry, link);

        if (!takes(w, e->ns, most) || work++ == STEP_BLOCKS) {
            break;
        }
        if (e->ns->dropped) {
            oc_kv_entry_remove(s, e);
            oc_kv_ssd_notify(s);
            continue;
        }
        w->moves[w->count] =
            (struct oc_kv_move){e->node.code, (uint64_t)e->page * OC_KV_PAGE_BYTES, false};
        add(w, e);
    }
}

/* ---- planning ---- */

static struct oc_span parent_hash(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    struct oc_kv_node *n =
        e->node.parent != 0 ? oc_kv_tree_find(&s->ssd.tree, e->node.parent) : NULL;

    if (n != NULL) {
        return oc_kv_entry_hash(oc_kv_entry_of(n));
    }
    n = e->node.parent != 0 ? oc_kv_tree_find(&s->tree, e->node.parent) : NULL;
    return n != NULL ? oc_kv_block_hash(oc_kv_block_of(n)) : (struct oc_span){0};
}

static void encode(const struct oc_kv_store *s, struct oc_kv_write *w) {
    struct oc_span parents[OC_KV_BATCH_BLOCKS];

    for (size_t i = 0; i < w->count; i++) {
        parents[i] = parent_hash(s, w->entries[i]);
    }
    if (w->count > 0) {
        oc_kv_frame_encode(w, parents);
    }
}

/* False without memory. */
static bool append(struct oc_kv_store *s, struct oc_kv_volume *v, struct oc_kv_write *w) {
    struct oc_kv_segment **open = &v->open[w->from != NULL];

    if (*open == NULL && (*open = oc_kv_segment_new(s, v, v->next_id)) == NULL) {
        return false;
    }
    w->segment = *open;
    w->segment_id = w->segment->id;
    w->data_offset = w->segment->data_bytes;
    w->index_offset = w->segment->index_bytes;
    encode(s, w);
    oc_kv_segment_grow(w->segment, w->data_bytes, w->index_bytes);
    if (w->segment->data_bytes + w->block_bytes > oc_kv_segment_limit(v)) {
        *open = NULL;
    }
    v->busy = true;
    return true;
}

bool oc_kv_write_plan(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t max_bytes,
                      struct oc_kv_write *ret) {
    memset(ret, 0, offsetof(struct oc_kv_write, sources));
    ret->from = NULL;
    if (max_bytes > 0) {
        choose_blocks(s, v, oc_min(max_bytes, segment_room(v, false)), ret);
    }
    encode(s, ret); /* for its size */
    enum oc_kv_space space = oc_kv_volume_reclaim(s, v, ret->data_bytes + ret->index_bytes, ret);
    if (space == OC_KV_SPACE_FREE && ret->count > 0 && append(s, v, ret)) {
        for (size_t i = 0; i < ret->count; i++) {
            oc_kv_block_ref(s, ret->blocks[i]);
            ret->sources[i] = ret->blocks[i]->extent.offset;
        }
        return true;
    }
    size_t count = ret->count;
    put_back(s, ret);
    for (; space == OC_KV_SPACE_NEVER && count > 0; count--) {
        skip_first(s, OC_KV_SKIP_TOO_LARGE);
        oc_kv_ssd_notify(s);
    }
    if (space == OC_KV_SPACE_MOVE) {
        choose_moves(s, oc_min(max_bytes, segment_room(v, true)), ret);
        ret->count = ret->count > 0 && append(s, v, ret) ? ret->count : 0;
    }
    return ret->count > 0 || ret->retired_count > 0;
}

/* ---- commits ---- */

static void commit_moves(struct oc_kv_store *s, const struct oc_kv_write *w) {
    for (size_t i = 0; i < w->count; i++) {
        struct oc_kv_node *n = oc_kv_tree_find(&s->ssd.tree, w->moves[i].code);
        struct oc_kv_entry *e = n != NULL ? oc_kv_entry_of(n) : NULL;

        if (e == NULL || e->segment != w->from) {
            continue;
        }
        if (w->moves[i].unreadable || e->ns->dropped) {
            oc_kv_entry_remove(s, e);
        } else {
            oc_kv_entry_place(s, e, w->segment, w->data_offset + i * w->block_bytes);
        }
    }
    s->ssd.moved_bytes += w->data_bytes;
}

static void commit_block(struct oc_kv_store *s, const struct oc_kv_write *w, size_t i) {
    struct oc_kv_block *b = w->blocks[i];
    struct oc_kv_entry *e = w->entries[i];

    b->write_due = false;
    /* A dropped block stays sealed until the sweep reaches it. */
    if (b->state != OC_KV_SEALED || b->ns->dropped) {
        oc_kv_entry_remove(s, e);
        return;
    }
    e->sequence = b->sequence;
    oc_kv_entry_place(s, e, w->segment, w->data_offset + i * w->block_bytes);
    oc_kv_tree_set_backed(&s->tree, &b->node, true);
    oc_kv_census_request(s, e->node.lost ? OC_KV_MAY_BE_LOST : OC_KV_NO_CENSUS);
}

void oc_kv_write_commit(struct oc_kv_store *s, struct oc_kv_write *w, bool written) {
    size_t blocks = w->from == NULL ? w->count : 0;

    if (w->segment == NULL) {
        return;
    }
    if (!written) {
        oc_kv_segment_close(w->segment);
    }
    if (w->from == NULL && !written) {
        put_back(s, w);
    } else if (w->from != NULL && written) {
        commit_moves(s, w);
    }
    for (size_t i = 0; i < blocks; i++) {
        if (written) {
            commit_block(s, w, i);
        }
        oc_kv_block_unref(s, w->blocks[i]);
    }
    w->segment->volume->busy = false;
    w->segment = NULL;
    w->count = 0;
}
