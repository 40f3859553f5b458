/* The write queue of the SSD tier, and the plan of each write. */
#include "core/block/ssd_format.h"

/* Eviction takes a whole segment, so a segment is a small part of its volume. The upper limit keeps
 * the removal of its entries short. */
#define SEGMENTS_MIN      64u
#define SEGMENT_BYTES_MAX (UINT64_C(256) << 20)
/* Copies on SSD may keep only so many namespaces open, which leaves room for the engines'. */
#define NAMESPACES_MAX (OC_KV_NAMESPACES_MAX / 2)

static struct oc_kv_block *queued_block(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_block, write_link);
}

/* ---- the queue ---- */

/* Whether the next eighth of the volume's capacity that is written will evict it. */
static bool is_old(const struct oc_kv_segment *g) {
    return g->volume->written - g->position > g->volume->capacity / 8 * 7;
}

void oc_kv_write_offer(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (s->ssd.policy == OC_KV_WRITE_NONE || b->write_due || b->state != OC_KV_SEALED ||
        (b->entry != NULL && !is_old(b->entry->segment))) {
        return;
    }
    b->write_due = true;
    oc_list_push_back(&s->ssd.queue, &b->write_link);
    if (s->ssd.queued++ == 0 && s->ssd.on_work != NULL) {
        s->ssd.on_work(s->ssd.on_work_arg);
    }
}

bool oc_kv_write_withdraw(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (!b->write_due || oc_list_empty(&b->write_link)) {
        return false;
    }
    oc_list_remove(&b->write_link);
    b->write_due = false;
    s->ssd.queued--;
    return true;
}

static void skip_first(struct oc_kv_store *s, enum oc_kv_skip why) {
    s->ssd.skips[why] += oc_kv_write_withdraw(s, queued_block(s->ssd.queue.next));
}

void oc_kv_write_skip_all(struct oc_kv_store *s) {
    while (s->ssd.queued > 0) {
        skip_first(s, OC_KV_SKIP_UNAVAILABLE);
    }
}

/* ---- planning ---- */

static uint64_t segment_bytes(const struct oc_kv_volume *v) {
    return v->capacity / SEGMENTS_MIN < SEGMENT_BYTES_MAX ? v->capacity / SEGMENTS_MIN
                                                          : SEGMENT_BYTES_MAX;
}

/* Lists the blocks at the front of the queue that one write can take. They stay queued. */
static void choose_blocks(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t max_bytes,
                          struct oc_kv_write *w) {
    uint64_t room = segment_bytes(v) - (v->open != NULL ? v->open->data_bytes : 0);
    size_t hash_bytes = 0;

    while (s->ssd.queued > 0 && queued_block(s->ssd.queue.next)->extent.bytes > v->capacity / 2) {
        skip_first(s, OC_KV_SKIP_TOO_LARGE);
    }
    oc_list_each (it, &s->ssd.queue) {
        struct oc_kv_block *b = queued_block(it);
        uint64_t bytes = w->data_bytes + b->extent.bytes;

        if (w->count == OC_KV_BATCH_BLOCKS ||
            (w->count > 0 && (b->ns != w->blocks[0]->ns || bytes > max_bytes || bytes > room))) {
            break;
        }
        w->blocks[w->count++] = b;
        w->data_bytes = bytes;
        hash_bytes += b->hash_len;
        w->index_bytes = oc_kv_frame_bytes(b->ns->slot_count, w->count, hash_bytes);
    }
}

/* False if the write does not fit yet. */
static bool retire_segments(struct oc_kv_store *s, struct oc_kv_volume *v, bool shrink,
                            struct oc_kv_write *w) {
    uint64_t needed = w->data_bytes + w->index_bytes;
    bool evicted = false;

    while (!oc_list_empty(&v->segments) && w->retired_count < OC_KV_RETIRED_MAX) {
        struct oc_kv_segment *g = OC_CONTAINER(v->segments.next, struct oc_kv_segment, volume_link);
        bool crowded = s->ssd.namespaces > NAMESPACES_MAX && !evicted;

        if (g->live > 0 && !shrink && !crowded && v->used + needed <= v->capacity) {
            break;
        }
        shrink = shrink && g->live == 0;
        evicted |= g->live > 0;
        s->ssd.evictions += g->live;
        w->retired[w->retired_count++] = g->id;
        oc_kv_segment_free(s, g);
    }
    return v->used + needed <= v->capacity || oc_list_empty(&v->segments);
}

bool oc_kv_write_plan(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t max_bytes,
                      bool shrink, struct oc_kv_write *ret) {
    memset(ret, 0, offsetof(struct oc_kv_write, frame));
    if (max_bytes > 0) {
        choose_blocks(s, v, max_bytes, ret);
    }
    if (retire_segments(s, v, shrink, ret) && ret->count > 0) {
        v->open = v->open != NULL ? v->open : oc_kv_segment_new(s, v, v->next_id);
        ret->segment = v->open;
    }
    if (ret->segment == NULL) {
        ret->count = 0;
        return ret->retired_count > 0;
    }
    ret->segment_id = v->open->id;
    ret->data_offset = v->open->data_bytes;
    ret->index_offset = v->open->index_bytes;
    oc_kv_segment_grow(v->open, ret->data_bytes, ret->index_bytes);
    if (v->open->data_bytes + ret->blocks[0]->extent.bytes > segment_bytes(v)) {
        v->open = NULL;
    }
    for (size_t i = 0; i < ret->count; i++) {
        oc_list_remove(&ret->blocks[i]->write_link);
        oc_kv_block_ref(s, ret->blocks[i]);
        ret->sources[i] = ret->blocks[i]->extent.offset;
    }
    ret->block_bytes = ret->blocks[0]->extent.bytes;
    oc_kv_frame_encode(ret, ret->frame);
    s->ssd.queued -= ret->count;
    return true;
}

void oc_kv_write_commit(struct oc_kv_store *s, struct oc_kv_write *w, bool written) {
    struct oc_kv_segment *g = w->segment;

    if (g == NULL) {
        return;
    }
    for (size_t i = w->count; i-- > 0;) {
        struct oc_kv_block *b = w->blocks[i];
        /* A dropped block stays sealed until the sweep reaches it. */
        bool live = b->state == OC_KV_SEALED && !b->ns->dropped;

        if (live && !written) {
            oc_list_push_front(&s->ssd.queue, &b->write_link);
            s->ssd.queued++;
        } else {
            b->write_due = false;
        }
        if (live && written) {
            struct oc_kv_entry *e =
                oc_kv_entry_add(s, g, b->ns, oc_kv_block_hash(b),
                                w->data_offset + i * b->extent.bytes, oc_kv_block_checksum(b));

            if (e != NULL) {
                e->sequence = b->sequence;
                b->entry = e;
            }
        }
        oc_kv_block_unref(s, b);
    }
    if (!written) {
        g->volume->open = NULL;
    }
    /* It may have lost its other entries meanwhile. An empty segment goes first. */
    oc_list_remove(&g->volume_link);
    oc_list_insert_before(g->live > 0 ? &g->volume->segments : g->volume->segments.next,
                          &g->volume_link);
    w->segment = NULL;
    w->count = 0;
}
