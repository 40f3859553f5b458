/* The segments and volumes of the SSD tier. */
#include "core/kv/ssd/index.h"

#include <stdlib.h>

/* A volume frees whole segments and keeps room for one, so a segment is a small part of it. */
#define SEGMENTS_MIN      64u
#define SEGMENT_BYTES_MAX (UINT64_C(256) << 20)
/* One step of a sweep passes so many entries, of which a dropped one counts this many times. */
#define SWEEP_ENTRIES            16384u
#define REMOVAL_COST             8u
#define ABSENT_PARENTS_BYTES_MAX (64u << 20) /* about a million */

void oc_kv_ssd_notify(const struct oc_kv_ssd_index *x) {
    if (x->on_work != NULL) {
        x->on_work(x->on_work_arg);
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

struct oc_kv_segment *oc_kv_segment_new(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                                        uint64_t id) {
    struct oc_kv_segment *g = malloc(sizeof *g);

    v->next_id = id + 1;
    if (g != NULL) {
        *g = (struct oc_kv_segment){.volume = v, .id = id, .position = v->used};
        g->group.stalled = &v->stalled;
        oc_list_init(&g->cleaning_link);
        oc_list_init(&g->group.link);
        oc_list_init(&g->group.entries);
        oc_kv_store_append_group(x->store, &g->group);
        oc_list_push_back(&x->segments, &g->link);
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

void oc_kv_segment_free(struct oc_kv_ssd_index *x, struct oc_kv_segment *g) {
    oc_list_each_safe (it, tmp, &g->group.entries) {
        oc_kv_entry_remove(x->store, OC_CONTAINER(it, struct oc_kv_entry, link));
    }
    oc_kv_segment_close(g);
    oc_kv_segment_unqueue(g);
    g->volume->data_bytes -= g->data_bytes;
    g->volume->used -= g->data_bytes + g->index_bytes;
    oc_list_remove(&g->group.link);
    oc_list_remove(&g->link);
    oc_list_remove(&g->volume_link);
    free(g);
}

/* ---- entries ---- */

void oc_kv_segment_add(struct oc_kv_segment *g, struct oc_kv_entry *e, uint64_t offset) {
    OC_CHECK(offset / OC_KV_PAGE_BYTES <= UINT32_MAX);
    oc_kv_entry_place(e, &g->group, (uint32_t)(offset / OC_KV_PAGE_BYTES),
                      e->group != NULL && g->id < oc_kv_entry_segment(e)->id);
    g->live_bytes += oc_kv_entry_bytes(e);
    g->volume->live_bytes += oc_kv_entry_bytes(e);
    refile(g);
}

static void on_entry_leaving(void *index, const struct oc_kv_store_event *e) {
    struct oc_kv_segment *g = oc_kv_entry_segment(e->entry);
    uint32_t used_s = oc_kv_entry_used_s(e->entry);

    g->live_bytes -= oc_kv_entry_bytes(e->entry);
    g->volume->live_bytes -= oc_kv_entry_bytes(e->entry);
    refile(g);
    if (!g->has_remains || used_s < g->remains_used_s) {
        g->remains_used_s = used_s;
    }
    g->has_remains = true;
    if (e->entry->ns->dropped || oc_kv_store_has_expired(e->entry->ns->store, used_s)) {
        oc_kv_segment_condemn(index, g);
    }
    if (g->fill == 0) {
        oc_kv_ssd_notify(index);
    }
}

static void on_namespace(void *index, const struct oc_kv_store_event *e) {
    struct oc_kv_ssd_index *x = index;

    if (e->ns->ssd_blocks > 0) {
        x->sweep_due = true;
        oc_kv_ssd_notify(x);
    }
}

/* Nothing records whose blocks a segment has lost to eviction, so all remains go. */
static void on_epochs(void *index, const struct oc_kv_store_event *e) {
    struct oc_kv_ssd_index *x = index;

    (void)e; /* each volume saves all epochs */
    oc_list_each (it, &x->segments) {
        struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, link);

        if (g->has_remains) {
            oc_kv_segment_condemn(x, g);
        }
    }
    oc_kv_ssd_notify(index);
}

/* A pass is never restarted, so that a series of drops cannot keep it from its end. */
bool oc_kv_ssd_sweep(struct oc_kv_ssd_index *x) {
    struct oc_kv_scan *scan = &x->sweep;

    if (oc_list_empty(&scan->link) && x->sweep_due) {
        x->sweep_due = false;
        oc_kv_scan_begin(x->store, scan);
        scan->internal = true;
    }
    for (size_t work = 0; !oc_list_empty(&scan->link) && work < SWEEP_ENTRIES; work++) {
        struct oc_kv_entry *e = oc_kv_scan_entry(x->store, scan);

        if (e == NULL) {
            oc_kv_scan_end(scan);
        } else if (e->ns->dropped) {
            oc_kv_entry_remove(x->store, e);
            work += REMOVAL_COST - 1;
        } else if (e->node.share != e->ns->share) {
            /* It was recovered before its tenant was known. The sweep finds the oldest first. */
            oc_kv_entry_follow_namespace(x->store, e);
            work++;
        }
    }
    return !oc_list_empty(&scan->link) || x->sweep_due;
}

/* ---- volumes ---- */

void oc_kv_ssd_index_init(struct oc_kv_ssd_index *x, struct oc_kv_store *store) {
    *x = (struct oc_kv_ssd_index){.policy = OC_KV_WRITE_NONE, .store = store};
    oc_buf_init(&x->absent_parents, ABSENT_PARENTS_BYTES_MAX);
    oc_list_init(&x->segments);
    oc_list_init(&x->queue);
    oc_list_init(&x->volumes);
    oc_list_init(&x->sweep.link);
}

void oc_kv_ssd_index_enable(struct oc_kv_ssd_index *x, enum oc_kv_write_policy policy) {
    x->policy = policy;
    oc_kv_store_set_alignment(x->store, OC_KV_PAGE_BYTES);
    oc_kv_store_listen(x->store, OC_KV_ON_ENTRY_LEAVING, &x->entry_leaving, on_entry_leaving, x);
    oc_kv_store_listen(x->store, OC_KV_ON_NAMESPACE, &x->namespace, on_namespace, x);
    oc_kv_store_listen(x->store, OC_KV_ON_EPOCHS, &x->epochs, on_epochs, x);
    oc_kv_write_listen(x);
}

void oc_kv_volume_init(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, uint64_t capacity_bytes) {
    *v = (struct oc_kv_volume){.capacity = capacity_bytes};
    for (size_t i = 0; i < OC_ARRAY_LEN(v->fills); i++) {
        oc_list_init(&v->fills[i]);
    }
    oc_list_init(&v->cleanings);
    oc_list_push_back(&x->volumes, &v->link);
}

void oc_kv_volume_done(struct oc_kv_ssd_index *x, struct oc_kv_volume *v) {
    oc_list_each_safe (it, tmp, &x->segments) {
        struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, link);

        if (g->volume == v) {
            oc_kv_segment_free(x, g);
        }
    }
    oc_list_remove(&v->link);
    oc_buf_done(&x->absent_parents); /* after a start that failed */
}
