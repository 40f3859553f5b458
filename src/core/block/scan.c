/* Scans go through the pool by offset, and then through the segments. */
#include "core/block/store.h"

static struct oc_kv_scan *scan_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_scan, link);
}

void oc_kv_scan_begin(struct oc_kv_store *s, struct oc_kv_scan *scan) {
    *scan = (struct oc_kv_scan){.next = oc_extents_next(&s->extents, &s->extents.start),
                                .in_pool = true};
    oc_list_push_back(&s->scans, &scan->link);
}

struct oc_kv_block *oc_kv_scan_block(struct oc_kv_store *s, struct oc_kv_scan *scan) {
    struct oc_extent *e = scan->next;

    if (e == NULL) {
        return NULL;
    }
    scan->next = oc_extents_next(&s->extents, e);
    return OC_CONTAINER(e, struct oc_kv_block, extent);
}

struct oc_kv_entry *oc_kv_scan_entry(struct oc_kv_store *s, struct oc_kv_scan *scan) {
    struct oc_kv_entry *e = scan->in_pool ? oc_kv_entry_after(s, NULL) : scan->entry;

    scan->in_pool = false;
    scan->entry = e != NULL ? oc_kv_entry_after(s, e) : NULL;
    return e;
}

bool oc_kv_scan_next(struct oc_kv_store *s, struct oc_kv_scan *scan, struct oc_kv_record *ret) {
    for (const struct oc_kv_block *b; (b = oc_kv_scan_block(s, scan)) != NULL;) {
        if (b->state == OC_KV_SEALED && !b->node.backed) {
            *ret = (struct oc_kv_record){&b->ns->digest, oc_kv_block_hash(b), b->sequence, true};
            return true;
        }
    }
    const struct oc_kv_entry *e = oc_kv_scan_entry(s, scan);
    if (e != NULL) {
        *ret = (struct oc_kv_record){&e->ns->digest, oc_kv_entry_hash(e), e->sequence, true};
    }
    return e != NULL;
}

void oc_kv_scan_end(struct oc_kv_scan *scan) {
    oc_list_remove(&scan->link);
}

void oc_kv_scans_pass_block(struct oc_kv_store *s, const struct oc_kv_block *b) {
    oc_list_each (it, &s->scans) {
        if (scan_of(it)->next == &b->extent) {
            scan_of(it)->next = oc_extents_next(&s->extents, &b->extent);
        }
    }
}

void oc_kv_scans_pass_entry(struct oc_kv_store *s, const struct oc_kv_entry *e) {
    oc_list_each (it, &s->scans) {
        if (scan_of(it)->entry == e) {
            scan_of(it)->entry = oc_kv_entry_after(s, e);
        }
    }
}

bool oc_kv_scans_need_records(const struct oc_kv_store *s) {
    oc_list_each (it, &s->scans) {
        if (!scan_of(it)->internal) {
            return true;
        }
    }
    return false;
}
