/* The entries and segments of the SSD tier. The hash table grows by one bucket at a time (linear
 * hashing): it can hold millions of entries, and rehashing them at once would stop the manager. */
#include <stdlib.h>

#include "core/block/ssd_format.h"

#define FIRST_BUCKETS 64u

static struct oc_span hash_of(const struct oc_kv_entry *e) {
    return oc_span(e->hash, e->hash_len);
}

/* ---- the hash table ---- */

static size_t power_of_two_in(size_t n) {
    return (size_t)1 << (63 - __builtin_clzll(n));
}

static struct oc_kv_entry **bucket_of(const struct oc_kv_ssd_index *x, uint32_t code) {
    size_t half = power_of_two_in(x->bucket_count), at = code & (2 * half - 1);

    return &x->buckets[at < x->bucket_count ? at : at - half];
}

static void link_entry(struct oc_kv_ssd_index *x, struct oc_kv_entry *e) {
    struct oc_kv_entry **bucket = bucket_of(x, e->code);

    e->chain = *bucket;
    *bucket = e;
}

static void split_bucket(struct oc_kv_ssd_index *x) {
    size_t half = power_of_two_in(x->bucket_count);

    if (x->bucket_count == half) {
        struct oc_kv_entry **buckets = reallocarray(x->buckets, 2 * half, sizeof(void *));

        if (buckets == NULL) {
            return; /* the chains get longer */
        }
        x->buckets = buckets;
    }
    struct oc_kv_entry *e = OC_TAKE(x->buckets[x->bucket_count - half]);
    x->buckets[x->bucket_count++] = NULL;
    while (e != NULL) {
        struct oc_kv_entry *next = e->chain;

        link_entry(x, e);
        e = next;
    }
}

struct oc_kv_entry *oc_kv_entry_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    if (ns->ssd_blocks == 0 || ns->dropped) {
        return NULL;
    }
    uint32_t code = (uint32_t)oc_hash_seeded(hash, ns->seed);
    struct oc_kv_entry *e = *bucket_of(&s->ssd, code);
    while (e != NULL && (e->code != code || e->ns != ns || !oc_span_equal(hash_of(e), hash))) {
        e = e->chain;
    }
    return e;
}

/* ---- entries ---- */

static void emit(struct oc_kv_store *s, const struct oc_kv_entry *e, bool present) {
    const struct oc_kv_record record = {&e->ns->digest, hash_of(e), e->sequence, present};

    if (s->on_record != NULL) {
        s->on_record(s->on_record_arg, &record);
    }
    oc_kv_store_report_change(s, e->ns, record.hash, present);
}

void oc_kv_entry_remove(struct oc_kv_store *s, struct oc_kv_entry *e) {
    struct oc_kv_entry **at = bucket_of(&s->ssd, e->code);
    struct oc_kv_block *b = oc_kv_store_find(s, e->ns, hash_of(e));
    struct oc_kv_segment *g = e->segment;
    bool in_pool = b != NULL && b->entry == e;

    while (*at != e) {
        at = &(*at)->chain;
    }
    *at = e->chain;
    /* A scan leaves a block that has an entry for later, so it would miss this one. */
    if (!in_pool || !oc_list_empty(&s->scans)) {
        e->sequence = ++s->sequence;
        emit(s, e, false);
        if (in_pool) {
            b->sequence = e->sequence = ++s->sequence;
            emit(s, e, true);
        }
    }
    if (in_pool) {
        b->entry = NULL;
    }
    s->ssd.count--;
    s->ssd.bytes -= oc_kv_page_round(e->ns->block_bytes);
    s->ssd.namespaces -= --e->ns->ssd_blocks == 0;
    oc_kv_namespace_unref(s, OC_TAKE(e->ns));
    if (--g->live == 0) {
        oc_list_remove(&g->volume_link);
        oc_list_push_front(&g->volume->segments, &g->volume_link);
        if (s->ssd.on_work != NULL) {
            s->ssd.on_work(s->ssd.on_work_arg);
        }
    }
}

struct oc_kv_entry *oc_kv_entry_add(struct oc_kv_store *s, struct oc_kv_segment *g,
                                    struct oc_kv_namespace *ns, struct oc_span hash,
                                    uint64_t offset, uint64_t checksum) {
    struct oc_kv_entry *old = oc_kv_entry_find(s, ns, hash), *e = malloc(sizeof *e + hash.len);

    OC_CHECK(ns->refs > 0 && !ns->dropped && offset / OC_KV_PAGE_BYTES <= UINT32_MAX);
    if (e == NULL) {
        return NULL;
    }
    *e = (struct oc_kv_entry){.next = g->entries,
                              .ns = ns,
                              .segment = g,
                              .checksum = checksum,
                              .code = (uint32_t)oc_hash_seeded(hash, ns->seed),
                              .page = (uint32_t)(offset / OC_KV_PAGE_BYTES),
                              .hash_len = (uint8_t)hash.len};
    memcpy(e->hash, hash.p, hash.len);
    g->entries = e;
    g->live++;
    ns->refs++;
    if (old != NULL) {
        oc_kv_entry_remove(s, old);
    }
    s->ssd.namespaces += ns->ssd_blocks++ == 0;
    s->ssd.bytes += oc_kv_page_round(ns->block_bytes);
    link_entry(&s->ssd, e);
    s->ssd.count++;
    /* Each entry that a lookup passes is a cache miss, so keep the chains short. */
    for (int i = 0; i < 2 && 2 * s->ssd.count > s->ssd.bucket_count; i++) {
        split_bucket(&s->ssd);
    }
    return e;
}

static struct oc_kv_entry *first_entry_from(const struct oc_kv_store *s, struct oc_list *link) {
    for (; link != &s->ssd.segments; link = link->next) {
        const struct oc_kv_segment *g = OC_CONTAINER(link, struct oc_kv_segment, link);

        if (g->entries != NULL) {
            return g->entries;
        }
    }
    return NULL;
}

struct oc_kv_entry *oc_kv_entry_after(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    if (e == NULL) {
        return first_entry_from(s, s->ssd.segments.next);
    }
    return e->next != NULL ? e->next : first_entry_from(s, e->segment->link.next);
}

bool oc_kv_ssd_sweep(struct oc_kv_store *s) {
    if (s->ssd.unswept != &s->ssd.segments) {
        const struct oc_kv_segment *g = OC_CONTAINER(s->ssd.unswept, struct oc_kv_segment, link);

        for (struct oc_kv_entry *e = g->entries; e != NULL; e = e->next) {
            if (e->ns != NULL && e->ns->dropped) {
                oc_kv_entry_remove(s, e);
            }
        }
        s->ssd.unswept = g->link.next;
    }
    return s->ssd.unswept != &s->ssd.segments;
}

void oc_kv_ssd_announce(struct oc_kv_store *s) {
    for (struct oc_kv_entry *e = NULL; (e = oc_kv_entry_after(s, e)) != NULL;) {
        if (e->ns != NULL) {
            emit(s, e, true);
        }
    }
}

/* ---- segments ---- */

struct oc_kv_segment *oc_kv_segment_new(struct oc_kv_store *s, struct oc_kv_volume *v,
                                        uint64_t id) {
    struct oc_kv_segment *g = malloc(sizeof *g);

    v->next_id = id + 1;
    if (g != NULL) {
        *g = (struct oc_kv_segment){.volume = v, .id = id, .position = v->written};
        oc_list_push_back(&s->ssd.segments, &g->link);
        oc_list_push_back(&v->segments, &g->volume_link);
    }
    return g;
}

void oc_kv_segment_grow(struct oc_kv_segment *g, uint64_t data_bytes, uint64_t index_bytes) {
    g->data_bytes += data_bytes;
    g->index_bytes += index_bytes;
    g->volume->used += data_bytes + index_bytes;
    g->volume->written += data_bytes + index_bytes;
}

void oc_kv_segment_free(struct oc_kv_store *s, struct oc_kv_segment *g) {
    oc_list_each (it, &s->scans) {
        struct oc_kv_scan *scan = OC_CONTAINER(it, struct oc_kv_scan, link);

        if (scan->entry != NULL && scan->entry->segment == g) {
            scan->entry = first_entry_from(s, g->link.next);
        }
    }
    while (g->entries != NULL) {
        struct oc_kv_entry *e = g->entries;

        g->entries = e->next;
        if (e->ns != NULL) {
            oc_kv_entry_remove(s, e);
        }
        free(e);
    }
    if (s->ssd.unswept == &g->link) {
        s->ssd.unswept = g->link.next;
    }
    if (g->volume->open == g) {
        g->volume->open = NULL;
    }
    g->volume->used -= g->data_bytes + g->index_bytes;
    oc_list_remove(&g->link);
    oc_list_remove(&g->volume_link);
    free(g);
}

/* ---- volumes ---- */

int oc_kv_ssd_index_enable(struct oc_kv_store *s, enum oc_kv_write_policy policy) {
    OC_CHECK(s->extents.used == 0 && s->ssd.buckets == NULL);
    if ((s->ssd.buckets = calloc(FIRST_BUCKETS, sizeof(void *))) == NULL) {
        return OC_E_EXHAUSTED;
    }
    s->ssd.bucket_count = FIRST_BUCKETS;
    s->ssd.policy = policy;
    s->align_bytes = OC_KV_PAGE_BYTES;
    return 0;
}

void oc_kv_volume_init(struct oc_kv_volume *v, uint64_t capacity_bytes) {
    *v = (struct oc_kv_volume){.capacity = capacity_bytes};
    oc_list_init(&v->segments);
}

void oc_kv_volume_done(struct oc_kv_store *s, struct oc_kv_volume *v) {
    oc_list_each_safe (it, tmp, &v->segments) {
        oc_kv_segment_free(s, OC_CONTAINER(it, struct oc_kv_segment, volume_link));
    }
}

static void recover_frame(struct oc_kv_store *s, struct oc_kv_segment *g, struct oc_kv_frame *f) {
    struct oc_kv_namespace *ns;

    /* A namespace also fails to open if its blocks no longer fit the pool. */
    if (f->epoch != oc_kv_epochs_get(&s->epochs, &f->name) ||
        oc_kv_namespace_ref(s, &f->name, f->slot_bytes, f->slot_count, &ns, NULL) != 0) {
        return;
    }
    uint64_t bytes = oc_kv_page_round(ns->block_bytes);
    for (size_t i = 0; f->keys.count > 0 && f->offset + (i + 1) * bytes <= g->data_bytes; i++) {
        struct oc_kv_entry *e =
            oc_kv_entry_add(s, g, ns, oc_kv_keys_next(&f->keys), f->offset + i * bytes,
                            oc_load64(f->checksums + i * sizeof(uint64_t)));

        if (e != NULL) {
            e->sequence = ++s->sequence;
        }
    }
    oc_kv_namespace_unref(s, ns);
}

int oc_kv_volume_recover(struct oc_kv_store *s, struct oc_kv_volume *v, uint64_t id,
                         uint64_t data_bytes, uint64_t index_bytes, struct oc_span index) {
    struct oc_kv_segment *g = oc_kv_segment_new(s, v, id);
    struct oc_kv_frame frame;
    int r = 0;

    if (g == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_kv_segment_grow(g, data_bytes, index_bytes);
    while (r == 0 && index.len > 0) {
        r = oc_kv_frame_parse(&index, id, &frame);
        if (r == 0 && data_bytes / OC_KV_PAGE_BYTES <= UINT32_MAX) {
            recover_frame(s, g, &frame);
        }
    }
    if (g->live == 0) {
        oc_list_remove(&g->volume_link);
        oc_list_push_front(&v->segments, &g->volume_link);
    }
    return r;
}
