/* A cleaning keeps what is live instead of listing what is dead, so it also erases what a failed
 * write or a crash has left. */
#include "core/kv/ssd/clean.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "core/kv/ssd/format.h"

#define RECORD_PART  16u
#define PLAN_ENTRIES 16384u /* after which a plan takes no further segment */

/* ---- the queue ---- */

void oc_kv_segment_enqueue(struct oc_kv_ssd_index *x, struct oc_kv_segment *g) {
    if (oc_list_empty(&g->cleaning_link)) {
        oc_list_push_back(&g->volume->cleanings, &g->cleaning_link);
        if (g->volume->cleaning_count++ == 0) {
            oc_kv_ssd_notify(x);
        }
    }
}

void oc_kv_segment_condemn(struct oc_kv_ssd_index *x, struct oc_kv_segment *g) {
    g->has_remains = true;
    oc_kv_segment_enqueue(x, g);
}

void oc_kv_segment_unqueue(struct oc_kv_segment *g) {
    if (!oc_list_empty(&g->cleaning_link)) {
        oc_list_remove(&g->cleaning_link);
        OC_CHECK(g->volume->cleaning_count-- > 0);
    }
}

void oc_kv_cleanings_review(struct oc_kv_ssd_index *x, bool is_last) {
    uint32_t max_age_s = oc_kv_store_max_age_s(x->store), now_s = oc_kv_store_time_s(x->store);

    if (max_age_s == 0 || (now_s == x->reviewed_s && !is_last)) {
        return;
    }
    bool records = is_last || now_s - x->recorded_s > max_age_s / RECORD_PART;
    x->reviewed_s = now_s;
    x->recorded_s = records ? now_s : x->recorded_s;
    oc_list_each (it, &x->segments) {
        struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, link);

        if ((records && g->group.has_new_uses) ||
            (g->has_remains && oc_kv_store_has_expired(x->store, g->remains_used_s))) {
            oc_kv_segment_enqueue(x, g);
        }
    }
}

bool oc_kv_volume_is_erased(const struct oc_kv_ssd_index *x, const struct oc_kv_volume *v) {
    return !x->sweep_due && oc_list_empty(&x->sweep.link) && v->cleaning_count == 0 &&
           oc_list_empty(&v->fills[0]);
}

/* ---- plans ---- */

static int by_page(const void *a, const void *b) {
    uint32_t first = ((const struct oc_kv_kept *)a)->page;
    uint32_t second = ((const struct oc_kv_kept *)b)->page;

    if (first < second) {
        return -1;
    }
    return first > second ? 1 : 0;
}

static void plan(struct oc_kv_segment *g, struct oc_kv_cleaning *c) {
    size_t count = 0;
    bool is_sorted = true;

    oc_list_each (it, &g->group.entries) {
        count++;
    }
    *c = (struct oc_kv_cleaning){.segment_id = g->id,
                                 .data_bytes = g->data_bytes,
                                 .index_bytes = g->index_bytes,
                                 .rows = g->rows,
                                 .has_remains = g->has_remains,
                                 .kept = calloc(count + 1, sizeof *c->kept)};
    if ((c->failed = c->kept == NULL)) {
        return;
    }
    oc_list_each (it, &g->group.entries) {
        const struct oc_kv_entry *e = OC_CONTAINER(it, struct oc_kv_entry, link);

        is_sorted = is_sorted && (c->kept_count == 0 || c->kept[c->kept_count - 1].page < e->page);
        c->kept[c->kept_count++] =
            (struct oc_kv_kept){.page = e->page,
                                .pages = (uint32_t)(oc_kv_entry_bytes(e) / OC_KV_PAGE_BYTES),
                                .used_s = oc_kv_entry_used_s(e)};
    }
    if (!is_sorted) { /* only a damaged index gives that */
        qsort(c->kept, count, sizeof *c->kept, by_page);
    }
    g->has_remains = g->group.has_new_uses = false;
}

void oc_kv_cleanings_plan(const struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                          struct oc_kv_cleanings *ret) {
    OC_CHECK(!v->busy && ret->count == 0);
    for (size_t work = 0;
         v->cleaning_count > 0 && ret->count < OC_KV_CLEANINGS_MAX && work < PLAN_ENTRIES; work++) {
        struct oc_kv_segment *g =
            OC_CONTAINER(v->cleanings.next, struct oc_kv_segment, cleaning_link);

        oc_kv_segment_unqueue(g);
        if (g->live_bytes > 0) { /* the next plans of writes delete an empty one */
            plan(g, &ret->items[ret->count]);
            ret->items[ret->count].has_times = oc_kv_store_max_age_s(x->store) > 0;
            work += ret->items[ret->count++].kept_count;
        }
    }
}

/* Unless its segment has been deleted meanwhile. */
static void end_unfinished(struct oc_kv_ssd_index *x, const struct oc_kv_volume *v,
                           const struct oc_kv_cleaning *c) {
    oc_list_each (it, &x->segments) {
        struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, link);

        if (g->volume != v || g->id != c->segment_id) {
            continue;
        }
        while (c->failed && !oc_list_empty(&g->group.entries)) {
            oc_kv_entry_evict(x->store,
                              OC_CONTAINER(g->group.entries.prev, struct oc_kv_entry, link));
        }
        if (c->is_postponed) {
            g->has_remains = g->has_remains || c->has_remains;
            oc_kv_segment_enqueue(x, g);
        }
        return;
    }
}

void oc_kv_cleanings_commit(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                            struct oc_kv_cleanings *c) {
    OC_CHECK(!v->busy);
    for (size_t i = 0; i < c->count; i++) {
        free(c->items[i].kept);
        if (c->items[i].failed || c->items[i].is_postponed) {
            end_unfinished(x, v, &c->items[i]);
        }
    }
    c->count = 0;
}

/* ---- on any thread ---- */

bool oc_kv_cleaning_next_hole(const struct oc_kv_cleaning *c, size_t *at,
                              struct oc_kv_byte_range *ret) {
    for (; *at <= c->kept_count; ++*at) {
        uint64_t start = 0, end = c->data_bytes;

        if (*at > 0) {
            start = ((uint64_t)c->kept[*at - 1].page + c->kept[*at - 1].pages) * OC_KV_PAGE_BYTES;
        }
        if (*at < c->kept_count) {
            end = (uint64_t)c->kept[*at].page * OC_KV_PAGE_BYTES;
        }
        if (start < end) {
            *ret = (struct oc_kv_byte_range){start, end - start};
            ++*at;
            return true;
        }
    }
    return false;
}

/* A frame within the index that is being edited. */
struct edited {
    struct oc_kv_frame frame;
    size_t start, end;
    bool has_changed;
};

struct edit {
    const struct oc_kv_cleaning *cleaning;
    uint8_t *index, *times;
    uint64_t row;
    struct edited blocks, links;
    size_t first, end; /* of the changes */
};

static void note_change(struct edit *e, size_t start, size_t end) {
    e->first = oc_min(e->first, start);
    e->end = oc_max(e->end, end);
}

static void erase(struct edit *e, struct edited *in, struct oc_span bytes) {
    uint8_t *at = e->index + (bytes.p - e->index);

    for (size_t i = 0; i < bytes.len; i++) {
        in->has_changed = in->has_changed || at[i] != 0;
        at[i] = 0;
    }
}

static void reseal(struct edit *e, struct edited *in) {
    if (in->has_changed) {
        oc_kv_frame_reseal(e->index + in->start, in->end - in->start);
        note_change(e, in->start, in->end);
    }
    in->has_changed = false;
}

static const struct oc_kv_kept *find_kept(const struct oc_kv_cleaning *c, uint64_t offset) {
    const struct oc_kv_kept key = {.page = (uint32_t)(offset / OC_KV_PAGE_BYTES)};

    if (offset / OC_KV_PAGE_BYTES > UINT32_MAX) {
        return NULL;
    }
    return bsearch(&key, c->kept, c->kept_count, sizeof key, by_page);
}

static void edit_frame(struct edit *e) {
    struct oc_kv_frame *f = &e->blocks.frame, *links = &e->links.frame;
    uint64_t bytes = oc_kv_frame_block_bytes(f);

    for (size_t i = 0; f->keys.count > 0; i++) {
        struct oc_span hash = oc_kv_keys_next(&f->keys), parent = oc_span(hash.p, 0);

        if (links->keys.count > 0 && oc_load64(links->checksums) == i) {
            links->checksums += sizeof(uint64_t);
            parent = oc_kv_keys_next(&links->keys);
        }
        const struct oc_kv_kept *kept = find_kept(e->cleaning, f->offset + i * bytes);
        if (e->times != NULL && e->row < e->cleaning->rows) {
            oc_store32(e->times + e->row++ * sizeof(uint32_t),
                       kept != NULL ? kept->used_s : OC_KV_LONG_AGO_S);
        }
        if (kept == NULL) {
            erase(e, &e->blocks, hash);
            erase(e, &e->blocks, oc_span(f->checksums + i * sizeof(uint64_t), sizeof(uint64_t)));
            erase(e, &e->links, parent);
        }
    }
    links->keys.count = 0;
    reseal(e, &e->links);
    reseal(e, &e->blocks);
}

struct oc_kv_byte_range oc_kv_cleaning_edit_index(const struct oc_kv_cleaning *c, uint8_t *index,
                                                  size_t len, uint8_t *times) {
    struct edit e = {.cleaning = c, .index = index, .times = times, .first = len};
    struct oc_span rest = oc_span(index, len);

    while (rest.len > 0) {
        e.blocks.start = len - rest.len;
        if (oc_kv_frame_parse(&rest, c->segment_id, &e.blocks.frame) != 0) {
            erase(&e, &e.blocks, oc_span(index + e.blocks.start, len - e.blocks.start));
            if (e.blocks.has_changed) {
                note_change(&e, e.blocks.start, len);
            }
            break;
        }
        e.blocks.end = len - rest.len;
        if (e.blocks.frame.epoch == OC_KV_LINKS_EPOCH) {
            e.links.start = e.blocks.start;
            e.links.end = e.blocks.end;
            e.links.frame.keys = e.blocks.frame.keys;
            e.links.frame.checksums = e.blocks.frame.checksums;
        } else {
            edit_frame(&e);
        }
    }
    return (struct oc_kv_byte_range){e.first, oc_excess(e.end, e.first)};
}
