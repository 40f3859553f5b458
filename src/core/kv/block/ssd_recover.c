/* Rebuilds the entries from the segments' indexes. Reads are not stored, so the order of eviction
 * starts as that of the writes. Entries that had been evicted return if their segment is left. */
#include <stdlib.h>

#include "core/kv/block/ssd_format.h"

/* The parent of the block at `position`, or 0. The links are in the order of their blocks. */
static uint64_t take_parent(struct oc_kv_frame *links, const struct oc_kv_namespace *ns,
                            size_t position) {
    if (links->keys.count == 0 || oc_load64(links->checksums) != position) {
        return 0;
    }
    links->checksums += sizeof(uint64_t);
    return oc_kv_code(ns, oc_kv_keys_next(&links->keys));
}

static void recover_frame(struct oc_kv_store *s, struct oc_kv_segment *g, struct oc_kv_frame *f,
                          struct oc_kv_frame *links) {
    struct oc_kv_namespace *ns;

    /* A namespace also fails to open if its blocks no longer fit the pool. */
    if (f->epoch != oc_kv_epochs_get(&s->epochs, &f->name) ||
        oc_kv_namespace_ref(s, &f->name, f->slot_bytes, f->slot_count, &ns, NULL) != 0) {
        return;
    }
    uint64_t bytes = oc_kv_page_round(ns->block_bytes);
    for (size_t i = 0; f->keys.count > 0 && f->offset + (i + 1) * bytes <= g->data_bytes; i++) {
        struct oc_span hash = oc_kv_keys_next(&f->keys);
        struct oc_kv_entry *e = oc_kv_entry_find(s, ns, hash);
        uint64_t parent = take_parent(links, ns, i);

        if (e != NULL) {
            parent = parent != 0 ? parent : e->node.parent;
            oc_kv_entry_remove(s, e);
        }
        e = oc_kv_entry_new(s, ns, hash, parent, oc_load64(f->checksums + i * sizeof(uint64_t)));
        if (e != NULL) {
            /* Its parent may be in a segment that comes later. */
            s->ssd.tree.lost_bytes -= e->node.lost ? bytes : 0;
            e->node.lost = false;
            oc_kv_reach_give_up(s, parent); /* the files name only parents that were here */
            oc_kv_entry_place(s, e, g, f->offset + i * bytes);
        }
    }
    oc_kv_namespace_unref(s, ns);
}

int oc_kv_volume_recover(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t id,
                         uint64_t data_bytes, uint64_t index_bytes, struct oc_span index) {
    struct oc_kv_segment *g = oc_kv_segment_new(s, v, id);
    struct oc_kv_frame frame, links;
    int r = 0;

    if (g == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_kv_segment_grow(g, data_bytes, index_bytes);
    links.keys.count = 0;
    while (index.len > 0 && (r = oc_kv_frame_parse(&index, id, &frame)) == 0) {
        if (frame.epoch == OC_KV_LINKS_EPOCH) {
            links.keys = frame.keys;
            links.checksums = frame.checksums;
        } else if (data_bytes / OC_KV_PAGE_BYTES <= UINT32_MAX) {
            recover_frame(s, g, &frame, &links);
            links.keys.count = 0;
        }
    }
    return r;
}

static double share_before(const void *at) {
    const struct oc_kv_segment *g = *(struct oc_kv_segment *const *)at;

    return (double)g->position / (double)(g->volume->used + 1);
}

static int by_age(const void *a, const void *b) {
    return (share_before(a) > share_before(b)) - (share_before(a) < share_before(b));
}

/* The volumes were read one after another, but written side by side. The order decides what is
 * evicted first, here and, through the sequences, in a full catalog. */
static void interleave_volumes(struct oc_kv_store *s) {
    size_t count = 0;

    oc_list_each (it, &s->ssd.segments) {
        count++;
    }
    OC_CLEANUP(oc_free_ptr) struct oc_kv_segment **all = calloc(count + 1, sizeof(void *));
    if (all == NULL) {
        return; /* the first volume is then evicted first */
    }
    count = 0;
    oc_list_each (it, &s->ssd.segments) {
        all[count++] = OC_CONTAINER(it, struct oc_kv_segment, link);
    }
    qsort(all, count, sizeof(void *), by_age);
    for (size_t i = 0; i < count; i++) {
        oc_list_remove(&all[i]->link);
        oc_list_push_back(&s->ssd.segments, &all[i]->link);
        oc_list_each (it, &all[i]->entries) {
            struct oc_kv_entry *e = OC_CONTAINER(it, struct oc_kv_entry, link);

            if (e->node.place <= OC_KV_LOST) {
                oc_kv_entry_touch(s, e);
            }
        }
    }
}

void oc_kv_ssd_announce(struct oc_kv_store *s) {
    if (s->ssd.volumes.next != s->ssd.volumes.prev) {
        interleave_volumes(s);
    }
    for (struct oc_kv_entry *e = NULL; (e = oc_kv_entry_after(s, e)) != NULL;) {
        e->sequence = oc_kv_store_emit(s, e->ns, oc_kv_entry_hash(e), true);
    }
    s->census.due = OC_KV_NO_CENSUS;
    oc_kv_census_request(s, s->ssd.tree.holes > 0 ? OC_KV_MAY_BE_LOST : OC_KV_MAY_CYCLE);
}
