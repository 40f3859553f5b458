/* Scans go through the pool by offset, and then through the groups of entries. */
#include "core/kv/block/private.h"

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

static struct oc_kv_record record_of_block(const struct oc_kv_block *b) {
    return (struct oc_kv_record){&b->ns->digest, oc_kv_block_hash(b), b->sequence, true,
                                 b->ns->share};
}

static struct oc_kv_record record_of_entry(const struct oc_kv_entry *e) {
    return (struct oc_kv_record){&e->ns->digest, oc_kv_entry_hash(e), e->sequence, true,
                                 e->ns->share};
}

bool oc_kv_scan_next(struct oc_kv_store *s, struct oc_kv_scan *scan, struct oc_kv_record *ret) {
    const struct oc_kv_block *b = oc_kv_scan_block(s, scan);

    if (b != NULL) {
        *ret = b->state == OC_KV_SEALED && !b->node.backed ? record_of_block(b)
                                                           : (struct oc_kv_record){0};
        return true;
    }
    const struct oc_kv_entry *e = oc_kv_scan_entry(s, scan);
    if (e != NULL) {
        *ret = record_of_entry(e);
    }
    return e != NULL;
}

uint64_t oc_kv_store_record(const struct oc_kv_store *s, uint64_t code, struct oc_kv_record *ret) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->tree, code);

    *ret = (struct oc_kv_record){0};
    if (n != NULL && oc_kv_block_of(n)->state == OC_KV_SEALED) {
        *ret = record_of_block(oc_kv_block_of(n));
    } else if (s->stats.entries > 0) {
        struct oc_kv_node *stored = oc_kv_tree_find(&s->ssd.tree, code);

        if (stored != NULL && oc_kv_entry_of(stored)->group != NULL) {
            *ret = record_of_entry(oc_kv_entry_of(stored));
            n = stored;
        }
    }
    return n != NULL && oc_kv_node_has_parent(n) ? n->parent : 0;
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
