/* The entries, segments and volumes of the SSD tier. */
#include <stdlib.h>

#include "core/kv/block/store.h"

/* A volume frees whole segments and keeps room for one, so a segment is a small part of it. */
#define SEGMENTS_MIN      64u
#define SEGMENT_BYTES_MAX (UINT64_C(256) << 20)
/* One step of a sweep passes so many entries, of which a dropped one counts this many times. */
#define SWEEP_ENTRIES 16384u
#define REMOVAL_COST  8u

void oc_kv_ssd_notify(const struct oc_kv_store *s) {
    if (s->ssd.on_work != NULL) {
        s->ssd.on_work(s->ssd.on_work_arg);
    }
}

/* ---- segments ---- */

static void refile(struct oc_kv_segment *g) {
    unsigned fill =
        g->live_bytes == 0
            ? 0
            : (unsigned)((g->live_bytes * OC_KV_FILL_STEPS + g->data_bytes - 1) / g->data_bytes);

    /* The entries of a damaged index may overlap. */
    fill = fill < OC_KV_FILL_STEPS ? fill : OC_KV_FILL_STEPS;
    if (fill != g->fill) {
        g->fill = fill;
        oc_list_remove(&g->volume_link);
        oc_list_push_back(&g->volume->fills[fill], &g->volume_link);
    }
}

uint64_t oc_kv_segment_limit(const struct oc_kv_volume *v) {
    return v->capacity / SEGMENTS_MIN < SEGMENT_BYTES_MAX ? v->capacity / SEGMENTS_MIN
                                                          : SEGMENT_BYTES_MAX;
}

struct oc_kv_segment *oc_kv_segment_new(struct oc_kv_store *s, struct oc_kv_volume *v,
                                        uint64_t id) {
    struct oc_kv_segment *g = malloc(sizeof *g);

    v->next_id = id + 1;
    if (g != NULL) {
        *g = (struct oc_kv_segment){.volume = v, .id = id, .position = v->used};
        oc_list_init(&g->entries);
        oc_list_push_back(&s->ssd.segments, &g->link);
        oc_list_push_back(&v->fills[0], &g->volume_link);
    }
    return g;
}

void oc_kv_segment_grow(struct oc_kv_segment *g, uint64_t data_bytes, uint64_t index_bytes) {
    g->data_bytes += data_bytes;
    g->index_bytes += index_bytes;
    g->volume->data_bytes += data_bytes;
    g->volume->used += data_bytes + index_bytes;
    refile(g);
}

void oc_kv_segment_close(struct oc_kv_segment *g) {
    for (size_t i = 0; i < OC_ARRAY_LEN(g->volume->open); i++) {
        g->volume->open[i] = g->volume->open[i] == g ? NULL : g->volume->open[i];
    }
}

void oc_kv_segment_free(struct oc_kv_store *s, struct oc_kv_segment *g) {
    oc_list_each_safe (it, tmp, &g->entries) {
        oc_kv_entry_remove(s, OC_CONTAINER(it, struct oc_kv_entry, link));
    }
    oc_kv_segment_close(g);
    g->volume->data_bytes -= g->data_bytes;
    g->volume->used -= g->data_bytes + g->index_bytes;
    oc_list_remove(&g->link);
    oc_list_remove(&g->volume_link);
    free(g);
}

/* ---- entries ---- */

struct oc_kv_entry *oc_kv_entry_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    struct oc_kv_node *n = ns->ssd_blocks > 0 && !ns->dropped
                               ? oc_kv_tree_find(&s->ssd.tree, oc_kv_code(ns, hash))
                               : NULL;
    struct oc_kv_entry *e = n != NULL ? oc_kv_entry_of(n) : NULL;

    return e != NULL && e->segment != NULL && e->ns == ns &&
                   oc_span_equal(oc_kv_entry_hash(e), hash)
               ? e
               : NULL;
}

struct oc_kv_entry *oc_kv_entry_new(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                    struct oc_span hash, uint64_t parent, uint64_t checksum) {
    struct oc_kv_entry *e = malloc(sizeof *e + hash.len);

    OC_CHECK(ns->refs > 0);
    if (e == NULL) {
        return NULL;
    }
    *e = (struct oc_kv_entry){.node = {.code = oc_kv_code(ns, hash),
                                       .parent = parent,
                                       .share = ns->share % OC_KV_SHARES_MAX},
                              .ns = ns,
                              .checksum = checksum,
                              .hash_len = (uint8_t)hash.len};
    memcpy(e->hash, hash.p, hash.len);
    if (!oc_kv_reach_add(s, &s->ssd.tree, &e->node)) {
        free(e);
        return NULL;
    }
    ns->refs++;
    return e;
}

void oc_kv_entry_touch(struct oc_kv_store *s, struct oc_kv_entry *e) {
    oc_kv_tree_release(&s->ssd.tree, &e->node);
}

static void leave_segment(struct oc_kv_store *s, struct oc_kv_entry *e) {
    struct oc_kv_segment *g = e->segment;

    oc_kv_scans_pass_entry(s, e);
    oc_list_remove(&e->link);
    g->live_bytes -= oc_kv_entry_bytes(e);
    g->volume->live_bytes -= oc_kv_entry_bytes(e);
    refile(g);
    if (g->fill == 0) {
        oc_kv_ssd_notify(s);
    }
}

static struct oc_kv_block *block_with(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->tree, e->node.code);

    return n != NULL && n->backed ? oc_kv_block_of(n) : NULL;
}

/* Makes up for a scan that may miss this block. */
static void announce_again(struct oc_kv_store *s, struct oc_kv_entry *e, struct oc_kv_block *b) {
    if (oc_kv_scans_need_records(s)) {
        oc_kv_store_emit(s, e->ns, oc_kv_entry_hash(e), false);
        e->sequence = oc_kv_store_emit(s, e->ns, oc_kv_entry_hash(e), true);
        if (b != NULL) {
            b->sequence = e->sequence;
        }
    }
}

void oc_kv_entry_place(struct oc_kv_store *s, struct oc_kv_entry *e, struct oc_kv_segment *g,
                       uint64_t offset) {
    OC_CHECK(!e->ns->dropped && offset / OC_KV_PAGE_BYTES <= UINT32_MAX);
    if (e->segment == NULL) {
        s->ssd.namespaces += e->ns->ssd_blocks++ == 0;
        s->ssd.bytes += oc_kv_entry_bytes(e);
        s->ssd.count++;
        s->ssd.orders[e->node.share].clock++;
        s->shares[e->node.share].ssd_bytes += oc_kv_entry_bytes(e);
        oc_kv_entry_touch(s, e);
    } else {
        leave_segment(s, e);
        if (g->id < e->segment->id) {
            announce_again(s, e, block_with(s, e));
            oc_kv_reach_moved(s, &e->node);
        }
    }
    e->segment = g;
    e->page = (uint32_t)(offset / OC_KV_PAGE_BYTES);
    e->reading = false;
    oc_list_push_back(&g->entries, &e->link);
    g->live_bytes += oc_kv_entry_bytes(e);
    g->volume->live_bytes += oc_kv_entry_bytes(e);
    refile(g);
}

void oc_kv_entry_remove(struct oc_kv_store *s, struct oc_kv_entry *e) {
    if (e->segment != NULL) {
        struct oc_kv_block *b = block_with(s, e);

        if (b != NULL) {
            announce_again(s, e, b); /* a scan leaves a block that has an entry for later */
            oc_kv_tree_set_backed(&s->tree, &b->node, false);
        } else {
            oc_kv_store_emit(s, e->ns, oc_kv_entry_hash(e), false);
        }
        leave_segment(s, e);
        s->ssd.count--;
        s->shares[e->node.share].ssd_bytes -= oc_kv_entry_bytes(e);
        s->ssd.bytes -= oc_kv_entry_bytes(e);
        s->ssd.namespaces -= --e->ns->ssd_blocks == 0;
    }
    oc_kv_reach_remove(s, &s->ssd.tree, &e->node);
    oc_kv_namespace_unref(s, e->ns);
    free(e);
}

struct oc_kv_entry *oc_kv_entry_after(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    if (e != NULL && e->link.next != &e->segment->entries) {
        return OC_CONTAINER(e->link.next, struct oc_kv_entry, link);
    }
    for (struct oc_list *link = e != NULL ? e->segment->link.next : s->ssd.segments.next;
         link != &s->ssd.segments; link = link->next) {
        const struct oc_kv_segment *g = OC_CONTAINER(link, struct oc_kv_segment, link);

        if (!oc_list_empty(&g->entries)) {
            return OC_CONTAINER(g->entries.next, struct oc_kv_entry, link);
        }
    }
    return NULL;
}

/* An entry is recovered before the tenant of its namespace is known. A sweep finds the oldest
 * first. */
static void follow_namespace(struct oc_kv_store *s, struct oc_kv_entry *e) {
    s->shares[e->node.share].ssd_bytes -= oc_kv_entry_bytes(e);
    s->shares[e->ns->share].ssd_bytes += oc_kv_entry_bytes(e);
    s->ssd.orders[e->ns->share].clock++;
    oc_kv_tree_set_share(&s->ssd.tree, &e->node, e->ns->share);
}

/* A pass is never restarted, so that a series of drops cannot keep it from its end. */
bool oc_kv_ssd_sweep(struct oc_kv_store *s) {
    struct oc_kv_scan *scan = &s->ssd_sweep;

    if (oc_list_empty(&scan->link) && s->ssd.sweep_due) {
        s->ssd.sweep_due = false;
        oc_kv_scan_begin(s, scan);
        scan->internal = true;
    }
    for (size_t work = 0; !oc_list_empty(&scan->link) && work < SWEEP_ENTRIES; work++) {
        struct oc_kv_entry *e = oc_kv_scan_entry(s, scan);

        if (e == NULL) {
            oc_kv_scan_end(scan);
        } else if (e->ns->dropped) {
            oc_kv_entry_remove(s, e);
            work += REMOVAL_COST - 1;
        } else if (e->node.share != e->ns->share) {
            follow_namespace(s, e);
            work++;
        }
    }
    return !oc_list_empty(&scan->link) || s->ssd.sweep_due;
}

/* ---- volumes ---- */

void oc_kv_ssd_index_enable(struct oc_kv_store *s, enum oc_kv_write_policy policy) {
    OC_CHECK(s->extents.used == 0);
    s->ssd.policy = policy;
    s->align_bytes = OC_KV_PAGE_BYTES;
}

void oc_kv_volume_init(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t capacity_bytes) {
    *v = (struct oc_kv_volume){.capacity = capacity_bytes};
    for (size_t i = 0; i < OC_ARRAY_LEN(v->fills); i++) {
        oc_list_init(&v->fills[i]);
    }
    oc_list_push_back(&s->ssd.volumes, &v->link);
}

void oc_kv_volume_done(struct oc_kv_store *s, struct oc_kv_volume *v) {
    oc_list_each_safe (it, tmp, &s->ssd.segments) {
        struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, link);

        if (g->volume == v) {
            oc_kv_segment_free(s, g);
        }
    }
    oc_list_remove(&v->link);
}
