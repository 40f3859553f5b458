/* Rebuilds the entries from the segments' indexes. Reads are not stored, so the order of eviction
 * starts as that of the writes. Entries that had been evicted return if their segment is left. */
#include <stdlib.h>

#include "core/kv/ssd/format.h"

static void note_absent_parent(struct oc_kv_ssd_index *x, const struct oc_kv_namespace *ns,
                               struct oc_span hash) {
    const struct oc_kv_absent_parent parent = {.ns = ns->digest, .hash_len = (uint8_t)hash.len};
    size_t len = x->absent_parents.len;

    if (oc_buf_append(&x->absent_parents, &parent, sizeof parent) != 0 ||
        oc_buf_append(&x->absent_parents, hash.p, hash.len) != 0) {
        x->absent_parents.len = len; /* the blocks after it leave by their age */
    }
}

/* The hash of the parent of the block at `position`, or none. The links are in the order of their
 * blocks. */
static struct oc_span take_parent(struct oc_kv_frame *links, size_t position) {
    if (links->keys.count == 0 || oc_load64(links->checksums) != position) {
        return OC_SPAN_EMPTY;
    }
    links->checksums += sizeof(uint64_t);
    return oc_kv_keys_next(&links->keys);
}

static uint64_t code_of_parent(struct oc_kv_ssd_index *x, const struct oc_kv_namespace *ns,
                               struct oc_span hash) {
    if (hash.len == 0) {
        return 0;
    }
    uint64_t code = oc_kv_code(ns, hash);
    if (!x->is_announced && oc_kv_entry_find_code(x->store, code) == NULL) {
        note_absent_parent(x, ns, hash);
    }
    return code;
}

struct found_block {
    struct oc_kv_namespace *ns;
    struct oc_span hash;
    uint64_t parent, checksum, offset;
    uint32_t used_s;
};

/* These two return whether the block has got an entry. */
static bool recover_at_start(struct oc_kv_ssd_index *x, struct oc_kv_segment *g,
                             struct found_block found) {
    struct oc_kv_entry *e = oc_kv_entry_find(x->store, found.ns, found.hash);

    if (e != NULL) {
        found.parent = found.parent != 0 ? found.parent : e->node.parent;
        oc_kv_entry_remove(x->store, e);
    }
    e = oc_kv_entry_new(x->store, found.ns, found.hash, found.parent, found.checksum);
    if (e != NULL) {
        oc_kv_entry_set_used_s(e, found.used_s);
        oc_kv_segment_add(g, e, found.offset);
        oc_kv_entry_mark_recovered(e);
    }
    return e != NULL;
}

static bool recover_later(struct oc_kv_ssd_index *x, struct oc_kv_segment *g,
                          struct found_block found) {
    struct oc_kv_block *b = oc_kv_store_find_code(x->store, oc_kv_code(found.ns, found.hash));

    if (b != NULL && (b->state != OC_KV_SEALED || b->write_due || b->loan != OC_KV_LOAN_NONE ||
                      oc_kv_block_checksum(b) != found.checksum)) {
        return false;
    }
    struct oc_kv_entry *e =
        oc_kv_entry_new(x->store, found.ns, found.hash, found.parent, found.checksum);
    if (e == NULL) {
        return false;
    }
    oc_kv_entry_set_used_s(e, found.used_s);
    oc_kv_segment_add(g, e, found.offset);
    if (b != NULL) {
        oc_kv_entry_back(e, b);
    } else {
        oc_kv_entry_mark_recovered(e);
        oc_kv_entry_announce(e);
    }
    return true;
}

/* Of the next row. One that is unknown or in the future is recorded soon, or each start would make
 * its block younger. */
static uint32_t take_time(struct oc_kv_ssd_index *x, struct oc_kv_segment *g,
                          struct oc_span times) {
    uint64_t row = g->rows++;
    uint32_t now_s = oc_kv_store_time_s(x->store);
    uint32_t used_s =
        row < times.len / sizeof used_s ? oc_load32(times.p + row * sizeof used_s) : 0;

    if (oc_kv_store_max_age_s(x->store) > 0 && (used_s == 0 || used_s > now_s)) {
        oc_kv_segment_enqueue(x, g);
        return now_s;
    }
    return used_s;
}

/* Returns where its blocks end in the data file. */
static uint64_t recover_frame(struct oc_kv_ssd_index *x, struct oc_kv_segment *g,
                              struct oc_kv_frame *f, struct oc_kv_frame *links,
                              struct oc_span times) {
    uint64_t bytes = oc_kv_frame_block_bytes(f), end = f->offset;
    struct oc_kv_namespace *ns = NULL;

    /* A namespace also fails to open if its blocks no longer fit the pool. */
    if (bytes == 0 || f->epoch != oc_kv_epochs_get(oc_kv_store_epochs(x->store), &f->name) ||
        oc_kv_namespace_ref(x->store, &f->name, f->slot_bytes, f->slot_count, &ns, NULL) != 0) {
        ns = NULL;
    }
    for (size_t i = 0; f->keys.count > 0; i++, end += bytes) {
        const struct oc_span parent = take_parent(links, i);
        struct found_block found = {.ns = ns,
                                    .hash = oc_kv_keys_next(&f->keys),
                                    .checksum = oc_load64(f->checksums + i * sizeof(uint64_t)),
                                    .offset = end,
                                    .used_s = take_time(x, g, times)};
        bool is_live = false;

        if (oc_kv_row_is_erased(found.checksum, found.hash)) {
            continue;
        }
        if (ns != NULL && end + bytes <= g->data_bytes &&
            !oc_kv_store_has_expired(x->store, found.used_s)) {
            found.parent = code_of_parent(x, ns, parent);
            is_live = x->is_announced ? recover_later(x, g, found) : recover_at_start(x, g, found);
        }
        if (!is_live) {
            oc_kv_segment_condemn(x, g);
        }
    }
    if (ns != NULL) {
        oc_kv_namespace_unref(x->store, ns);
    }
    return end;
}

int oc_kv_volume_recover(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t id,
                         uint64_t data_bytes, uint64_t index_bytes, struct oc_span index,
                         struct oc_span times) {
    struct oc_kv_segment *g = oc_kv_segment_new(x, v, id);
    struct oc_kv_frame frame, links;
    uint64_t end = 0;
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
            end = recover_frame(x, g, &frame, &links, times);
            links.keys.count = 0;
        }
    }
    if (end < data_bytes) { /* a write without its frame */
        oc_kv_segment_condemn(x, g);
    }
    return r;
}

static double share_before(const void *at) {
    const struct oc_kv_segment *g = *(struct oc_kv_segment *const *)at;

    return (double)g->position / (double)(g->volume->used + 1);
}

static int by_age(const void *a, const void *b) {
    if (share_before(a) < share_before(b)) {
        return -1;
    }
    return share_before(a) > share_before(b) ? 1 : 0;
}

/* The volumes were read one after another, but written side by side. The order decides what is
 * evicted first, here and, through the sequences, in a full catalog. */
static void interleave_volumes(struct oc_kv_ssd_index *x) {
    size_t count = 0;

    oc_list_each (it, &x->segments) {
        count++;
    }
    OC_CLEANUP(oc_free_ptr) struct oc_kv_segment **all = calloc(count + 1, sizeof(void *));
    if (all == NULL) {
        return; /* the first volume is then evicted first */
    }
    count = 0;
    oc_list_each (it, &x->segments) {
        all[count++] = OC_CONTAINER(it, struct oc_kv_segment, link);
    }
    qsort(all, count, sizeof(void *), by_age);
    for (size_t i = 0; i < count; i++) {
        oc_list_remove(&all[i]->link);
        oc_list_push_back(&x->segments, &all[i]->link);
        oc_kv_store_append_group(x->store, &all[i]->group);
        oc_list_each (it, &all[i]->group.entries) {
            struct oc_kv_entry *e = OC_CONTAINER(it, struct oc_kv_entry, link);

            if (e->node.place <= OC_KV_LOST) {
                oc_kv_entry_touch(x->store, e);
            }
        }
    }
}

void oc_kv_ssd_announce(struct oc_kv_ssd_index *x) {
    if (x->volumes.next != x->volumes.prev) {
        interleave_volumes(x);
    }
    oc_kv_store_announce_entries(x->store);
    x->is_announced = true;
    oc_buf_done(&x->absent_parents);
}
