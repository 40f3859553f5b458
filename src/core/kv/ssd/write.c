/* The write queue of the SSD tier, and the plan of each write. A block gets its entry when its
 * write is planned. That keeps its ancestors from being evicted for it, and lets another volume
 * take its children at once. */
#include "core/kv/ssd/format.h"

#include "base/clock.h"
#include "base/minmax.h"

#define STEP_BLOCKS     4096u                /* that one call skips or reorders */
#define QUIET_NS        OC_NS_PER_S          /* without a read, before a burst */
#define BURST_NS        (50 * OC_NS_PER_MS)  /* that a burst may be expected to take */
#define BURST_BYTES_MIN (UINT64_C(32) << 20) /* a smaller one is judged as this large */
#define BURST_POOL_PART 32u                  /* that it may pin */

static struct oc_kv_block *first_queued(const struct oc_kv_ssd_index *x) {
    return OC_CONTAINER(x->queue.next, struct oc_kv_block, queue_link);
}

/* ---- the queue ---- */

/* Queues a sealed block, or touches its entry if it has one. */
static void offer(struct oc_kv_ssd_index *x, struct oc_kv_block *b) {
    if (b->node.backed) {
        oc_kv_entry_touch(x->store, oc_kv_entry_find_code(x->store, b->node.code));
        return;
    }
    if (x->policy == OC_KV_WRITE_NONE || b->write_due || b->state != OC_KV_SEALED ||
        b->node.surplus || b->loan != OC_KV_LOAN_NONE) {
        return;
    }
    if (oc_kv_node_has_parent(&b->node)) {
        struct oc_kv_entry *parent = oc_kv_entry_find_code(x->store, b->node.parent);

        if (parent != NULL && parent->group != NULL) {
            oc_kv_entry_touch(x->store, parent);
        }
    }
    oc_kv_block_set_write_due(b, true);
    oc_kv_block_set_unfit(b, false);
    oc_list_push_back(&x->queue, &b->queue_link);
    if (x->queued++ == 0) {
        oc_kv_ssd_notify(x);
    }
}

/* Returns whether it was queued. */
static bool withdraw(struct oc_kv_ssd_index *x, struct oc_kv_block *b) {
    if (!b->write_due || oc_list_empty(&b->queue_link)) {
        return false;
    }
    oc_list_remove(&b->queue_link);
    oc_kv_block_set_write_due(b, false);
    x->queued--;
    return true;
}

static void put_first(struct oc_kv_ssd_index *x, struct oc_kv_block *b) {
    (void)withdraw(x, b); /* either way */
    oc_kv_block_set_write_due(b, true);
    oc_list_push_front(&x->queue, &b->queue_link);
    x->queued++;
}

static void skip_first(struct oc_kv_ssd_index *x, enum oc_kv_skip why) {
    oc_kv_block_set_unfit(first_queued(x), why == OC_KV_SKIP_TOO_LARGE);
    if (withdraw(x, first_queued(x))) {
        x->skips[why]++;
    }
}

void oc_kv_write_skip_all(struct oc_kv_ssd_index *x) {
    for (size_t i = 0; i < STEP_BLOCKS && x->queued > 0; i++) {
        skip_first(x, OC_KV_SKIP_UNAVAILABLE);
    }
    if (x->queued > 0) {
        oc_kv_ssd_notify(x);
    }
}

/* ---- the store's events ---- */

static void on_saved(void *index, const struct oc_kv_store_event *e) {
    struct oc_kv_ssd_index *x = index;

    if (e->block->node.backed || x->policy == OC_KV_WRITE_ALL) {
        offer(x, e->block);
    }
}

static void on_hit(void *index, const struct oc_kv_store_event *e) {
    offer(index, e->block);
}

static void on_removal(void *index, const struct oc_kv_store_event *e) {
    struct oc_kv_ssd_index *x = index;

    if (withdraw(x, e->block) && !e->block->ns->dropped) {
        x->skips[OC_KV_SKIP_EVICTED]++;
    }
}

static void on_save_ended(void *index, const struct oc_kv_store_event *e) {
    const struct oc_kv_ssd_index *x = index;

    (void)e; /* the first queued block may have waited for any save */
    if (x->queued > 0) {
        oc_kv_ssd_notify(x);
    }
}

void oc_kv_write_listen(struct oc_kv_ssd_index *x) {
    oc_kv_store_listen(x->store, OC_KV_ON_SAVED, &x->saved, on_saved, x);
    oc_kv_store_listen(x->store, OC_KV_ON_HIT, &x->hit, on_hit, x);
    oc_kv_store_listen(x->store, OC_KV_ON_REMOVAL, &x->removal, on_removal, x);
    oc_kv_store_listen(x->store, OC_KV_ON_SAVE_ENDED, &x->save_ended, on_save_ended, x);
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
    w->payload_bytes = e->ns->block_bytes;
    w->sources[w->count] = w->data_bytes;
    w->data_bytes += w->block_bytes;
    w->entries[w->count++] = e;
}

/* The block that must be written before this one, or a hole if that is being saved. Or NULL. */
static struct oc_kv_node *unwritten_parent(const struct oc_kv_ssd_index *x,
                                           const struct oc_kv_node *n) {
    if (!oc_kv_node_has_parent(n) || oc_kv_entry_find_code(x->store, n->parent) != NULL) {
        return NULL;
    }
    struct oc_kv_node *parent = oc_kv_reach_find(x->store, n->parent);
    if (parent == NULL || parent->place == OC_KV_HOLE) {
        return parent;
    }
    /* The other slots of a partial block may never come, and a borrowed one is on a peer's SSD. */
    const struct oc_kv_block *b = oc_kv_block_of(parent);
    return b->state == OC_KV_PARTIAL || b->loan != OC_KV_LOAN_NONE ? NULL : parent;
}

/* Puts a block's parent before it. If the climb returns to its anchor, the links form a cycle,
 * which is cut here. The anchor moves at each power of two, as in the GC pass. */
static void climb(struct oc_kv_ssd_index *x, struct oc_kv_node *n, struct oc_kv_node *parent) {
    struct oc_kv_climb *c = &x->climb;

    if (c->at != n->code) {
        *c = (struct oc_kv_climb){.anchor = n->code};
    }
    if (parent->code == c->anchor) {
        oc_kv_block_unlink(oc_kv_block_of(n));
        c->at = 0;
        return;
    }
    c->at = parent->code;
    c->steps++;
    c->anchor = (c->steps & (c->steps - 1)) == 0 ? c->at : c->anchor;
    put_first(x, oc_kv_block_of(parent));
}

static void take_first(struct oc_kv_ssd_index *x, struct oc_kv_write *w) {
    struct oc_kv_block *b = first_queued(x);
    struct oc_kv_entry *e = oc_kv_entry_new(x->store, b->ns, oc_kv_block_hash(b), b->node.parent,
                                            oc_kv_block_checksum(b));

    if (e == NULL) {
        skip_first(x, OC_KV_SKIP_UNAVAILABLE);
        oc_kv_block_set_unfit(b, true); /* or its child would queue it again */
        return;
    }
    oc_kv_entry_set_used_s(e, oc_kv_block_used_s(b));
    oc_list_remove(&b->queue_link);
    x->queued--;
    w->blocks[w->count] = b;
    add(w, e);
}

/* Takes blocks from the front of the queue, each after its ancestors. */
static void choose_blocks(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t most,
                          struct oc_kv_write *w) {
    for (size_t work = 0; x->queued > 0 && takes(w, first_queued(x)->ns, most); work++) {
        struct oc_kv_block *b = first_queued(x);
        struct oc_kv_node *parent = unwritten_parent(x, &b->node);
        bool too_large = b->extent.bytes > v->capacity / 2;

        if (work == STEP_BLOCKS) {
            oc_kv_ssd_notify(x);
            return;
        }
        if ((too_large && oc_kv_volume_yields(x, v)) ||
            (parent != NULL && parent->place == OC_KV_HOLE)) {
            return;
        }
        if (b->ns->dropped) {
            (void)withdraw(x, b); /* it is queued */
        } else if (too_large || b->ns->slot_count > OC_KV_FRAME_SLOTS_MAX ||
                   (parent != NULL && oc_kv_block_of(parent)->unfit)) {
            skip_first(x, OC_KV_SKIP_TOO_LARGE);
        } else if (oc_kv_reach_judge(x->store, &b->node)) {
            skip_first(x, OC_KV_SKIP_UNREACHABLE);
        } else if (parent != NULL) {
            climb(x, &b->node, parent);
        } else {
            take_first(x, w);
        }
    }
}

/* Undoes choose_blocks. */
static void put_back(struct oc_kv_ssd_index *x, struct oc_kv_write *w) {
    for (; w->count > 0; w->count--) {
        oc_kv_entry_remove(x->store, w->entries[w->count - 1]);
        if (w->blocks[w->count - 1]->state == OC_KV_SEALED) {
            put_first(x, w->blocks[w->count - 1]);
        }
    }
    w->data_bytes = w->index_bytes = 0;
}

static void choose_moves(struct oc_kv_ssd_index *x, uint64_t most, struct oc_kv_write *w) {
    size_t work = 0;

    oc_kv_segment_close(w->from);
    w->from_id = w->from->id;
    oc_list_each_safe (it, tmp, &w->from->group.entries) {
        struct oc_kv_entry *e = OC_CONTAINER(it, struct oc_kv_entry, link);

        if (!takes(w, e->ns, most) || work++ == STEP_BLOCKS) {
            break;
        }
        if (e->ns->dropped) {
            oc_kv_entry_remove(x->store, e);
            oc_kv_ssd_notify(x);
            continue;
        }
        w->moves[w->count] =
            (struct oc_kv_move){e->node.code, (uint64_t)e->page * OC_KV_PAGE_BYTES, false};
        add(w, e);
    }
}

/* ---- planning ---- */

static struct oc_span parent_hash(const struct oc_kv_ssd_index *x, const struct oc_kv_entry *e) {
    if (e->node.parent == 0) {
        return (struct oc_span){0};
    }
    const struct oc_kv_entry *entry = oc_kv_entry_find_code(x->store, e->node.parent);
    if (entry != NULL) {
        return oc_kv_entry_hash(entry);
    }
    const struct oc_kv_block *block = oc_kv_store_find_code(x->store, e->node.parent);
    return block != NULL ? oc_kv_block_hash(block) : (struct oc_span){0};
}

static void encode(const struct oc_kv_ssd_index *x, struct oc_kv_write *w) {
    struct oc_span parents[OC_KV_BATCH_BLOCKS];

    for (size_t i = 0; i < w->count; i++) {
        parents[i] = parent_hash(x, w->entries[i]);
    }
    if (w->count > 0) {
        oc_kv_frame_encode(w, parents);
    }
}

/* False without memory. */
static bool append(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, struct oc_kv_write *w) {
    struct oc_kv_segment **open = &v->open[w->from != NULL];

    if (*open == NULL && (*open = oc_kv_segment_new(x, v, v->next_id)) == NULL) {
        return false;
    }
    w->segment = *open;
    w->segment_id = w->segment->id;
    w->data_offset = w->segment->data_bytes;
    w->index_offset = w->segment->index_bytes;
    encode(x, w);
    w->has_times = oc_kv_store_max_age_s(x->store) > 0;
    w->first_row = w->segment->rows;
    w->segment->rows += w->count;
    for (size_t i = 0; w->has_times && i < w->count; i++) {
        oc_store32(w->times[i], oc_kv_entry_used_s(w->entries[i]));
    }
    oc_kv_segment_grow(w->segment, w->data_bytes, w->index_bytes);
    if (w->segment->data_bytes + w->block_bytes > oc_kv_segment_limit(v) ||
        w->segment->index_bytes + OC_KV_FRAME_BYTES_MAX > OC_KV_INDEX_BYTES_MAX) {
        *open = NULL;
    }
    v->busy = true;
    return true;
}

bool oc_kv_write_may_burst(const struct oc_kv_write_pace *pace) {
    uint64_t bytes = OC_KV_BURST_FACTOR * pace->batch_bytes;

    /* Small batches spread a prompt over several directories, which then read it side by side. */
    if (pace->directories > 1 || bytes > pace->pool_bytes / BURST_POOL_PART) {
        return false;
    }
    if (pace->since_read_ns < QUIET_NS || pace->last_bytes == 0) {
        return false;
    }
    /* The next read waits for the requests under way, and a drop or a stop for the whole batch. */
    return pace->last_ns <= BURST_NS * pace->last_bytes / oc_max(bytes, BURST_BYTES_MIN);
}

bool oc_kv_write_plan(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t max_bytes,
                      struct oc_kv_write *ret) {
    memset(ret, 0, offsetof(struct oc_kv_write, sources));
    ret->from = NULL;
    if (max_bytes > 0) {
        choose_blocks(x, v, oc_min(max_bytes + v->burst_bytes, segment_room(v, false)), ret);
    }
    encode(x, ret); /* for its size */
    enum oc_kv_space space = oc_kv_volume_reclaim(x, v, ret->data_bytes + ret->index_bytes, ret);
    if (space == OC_KV_SPACE_FREE && ret->count > 0 && append(x, v, ret)) {
        for (size_t i = 0; i < ret->count; i++) {
            oc_kv_block_ref(x->store, ret->blocks[i]);
            ret->sources[i] = ret->blocks[i]->extent.offset;
        }
        return true;
    }
    size_t count = ret->count;
    put_back(x, ret);
    for (; space == OC_KV_SPACE_NEVER && count > 0; count--) {
        skip_first(x, OC_KV_SKIP_TOO_LARGE);
        oc_kv_ssd_notify(x);
    }
    if (space == OC_KV_SPACE_MOVE) {
        choose_moves(x, oc_min(max_bytes, segment_room(v, true)), ret);
        ret->count = ret->count > 0 && append(x, v, ret) ? ret->count : 0;
    }
    return ret->count > 0 || ret->retired_count > 0;
}

/* ---- commits ---- */

static void commit_moves(struct oc_kv_ssd_index *x, const struct oc_kv_write *w) {
    for (size_t i = 0; i < w->count; i++) {
        struct oc_kv_entry *e = oc_kv_entry_find_code(x->store, w->moves[i].code);

        if (e == NULL || e->group != &w->from->group) {
            continue;
        }
        if (e->ns->dropped) {
            oc_kv_entry_remove(x->store, e);
        } else if (w->moves[i].unreadable) {
            oc_kv_entry_discard(x->store, e);
        } else {
            oc_kv_segment_add(w->segment, e, w->data_offset + i * w->block_bytes);
            if (w->has_times && oc_kv_entry_used_s(e) != oc_load32(w->times[i])) {
                w->segment->group.has_new_uses = true;
            }
        }
    }
    x->moved_bytes += w->data_bytes;
}

static void commit_block(struct oc_kv_ssd_index *x, const struct oc_kv_write *w, size_t i) {
    struct oc_kv_block *b = w->blocks[i];
    struct oc_kv_entry *e = w->entries[i];

    oc_kv_block_set_write_due(b, false);
    /* A dropped block stays sealed until the sweep reaches it. */
    if (b->state != OC_KV_SEALED || b->ns->dropped) {
        oc_kv_entry_remove(x->store, e);
        return;
    }
    oc_kv_segment_add(w->segment, e, w->data_offset + i * w->block_bytes);
    oc_kv_entry_back(e, b);
}

/* An old block that is on SSD should not displace the blocks that engines here use. */
static void release_block(struct oc_kv_block *b) {
    bool is_old = b->node.backed && oc_kv_block_keeps_age(b);
    uint32_t idle_since = b->node.idle_since;

    oc_kv_block_unref(b->ns->store, b);
    if (is_old) {
        oc_kv_block_set_last_use(b, idle_since);
    }
}

void oc_kv_write_commit(struct oc_kv_ssd_index *x, struct oc_kv_write *w, bool written) {
    size_t blocks = w->from == NULL ? w->count : 0;

    if (w->segment == NULL) {
        return;
    }
    uint64_t whole_bytes = w->segment->live_bytes + w->data_bytes;
    if (!written) {
        oc_kv_segment_close(w->segment);
    }
    if (w->from == NULL && !written) {
        put_back(x, w);
    } else if (w->from != NULL && written) {
        commit_moves(x, w);
    }
    for (size_t i = 0; i < blocks; i++) {
        if (written) {
            commit_block(x, w, i);
        }
        release_block(w->blocks[i]);
    }
    if (w->segment->live_bytes < whole_bytes) { /* some of its blocks have no entry */
        oc_kv_segment_condemn(x, w->segment);
    }
    w->segment->volume->busy = false;
    w->segment = NULL;
    w->count = 0;
}
