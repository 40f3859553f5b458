/* The store's records of copies on SSD. */
#include <stdlib.h>

#include "core/kv/block/private.h"

void oc_kv_store_append_group(struct oc_kv_store *s, struct oc_kv_entry_group *g) {
    oc_list_remove(&g->link);
    oc_list_push_back(&s->ssd.groups, &g->link);
}

void oc_kv_store_set_ssd_capacity(struct oc_kv_store *s, uint64_t bytes) {
    s->ssd.capacity_bytes = bytes;
}

void oc_kv_store_withhold_entries(struct oc_kv_store *s, bool withheld) {
    s->ssd.withheld = withheld;
}

bool oc_kv_store_withholds_entries(const struct oc_kv_store *s) {
    return s->ssd.withheld;
}

void oc_kv_store_doubt_entries(struct oc_kv_store *s) {
    s->ssd.doubted = true;
}

bool oc_kv_entry_is_withheld(const struct oc_kv_entry *e) {
    return e->recovered && (e->ns->store->ssd.withheld || e->ns->store->ssd.doubted);
}

void oc_kv_store_spare_surplus_entries(struct oc_kv_store *s, bool spare) {
    s->ssd.spares_surplus = spare;
}

/* ---- entries ---- */

struct oc_kv_entry *oc_kv_entry_find_code(const struct oc_kv_store *s, uint64_t code) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->ssd.tree, code);

    return n != NULL ? oc_kv_entry_of(n) : NULL;
}

struct oc_kv_entry *oc_kv_entry_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    if (ns->ssd_blocks == 0 || ns->dropped) {
        return NULL;
    }
    struct oc_kv_entry *e = oc_kv_entry_find_code(s, oc_kv_code(ns, hash));
    if (e == NULL || e->group == NULL || e->ns != ns || !oc_span_equal(oc_kv_entry_hash(e), hash)) {
        return NULL;
    }
    return e;
}

struct oc_kv_entry *oc_kv_entry_new(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                    struct oc_span hash, uint64_t parent, uint64_t checksum) {
    struct oc_kv_entry *e = malloc(sizeof *e + hash.len + oc_kv_time_bytes(s));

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
    memset(e->hash + hash.len, 0, oc_kv_time_bytes(s));
    if (!oc_kv_reach_add(s, &s->ssd.tree, &e->node)) {
        free(e);
        return NULL;
    }
    ns->refs++;
    return e;
}

void oc_kv_entry_touch(struct oc_kv_store *s, struct oc_kv_entry *e) {
    if (!e->node.surplus) {
        oc_kv_entry_requeue(s, e);
    }
}

void oc_kv_entry_requeue(struct oc_kv_store *s, struct oc_kv_entry *e) {
    oc_kv_tree_release(&s->ssd.tree, &e->node);
}

static void leave_group(struct oc_kv_store *s, struct oc_kv_entry *e) {
    oc_kv_store_notify(s, OC_KV_ON_ENTRY_LEAVING, &(struct oc_kv_store_event){.entry = e});
    oc_kv_scans_pass_entry(s, e);
    oc_list_remove(&e->link);
}

static struct oc_kv_block *block_with(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->tree, e->node.code);

    return n != NULL && n->backed ? oc_kv_block_of(n) : NULL;
}

/* Makes up for a scan that may miss this block. */
static void announce_again(struct oc_kv_store *s, struct oc_kv_entry *e, struct oc_kv_block *b) {
    if (oc_kv_scans_need_records(s)) {
        e->sequence = oc_kv_store_emit_again(s, e->ns, oc_kv_entry_hash(e));
        if (b != NULL) {
            b->sequence = e->sequence;
        }
    }
}

static void count_admission(struct oc_kv_store *s, size_t share) {
    if (!s->external_clock) {
        s->ssd.orders[share].clock++;
    }
}

void oc_kv_entry_place(struct oc_kv_entry *e, struct oc_kv_entry_group *g, uint32_t page,
                       bool backward) {
    struct oc_kv_store *s = e->ns->store;

    OC_CHECK(!e->ns->dropped);
    if (e->group == NULL) {
        if (e->ns->ssd_blocks++ == 0) {
            s->stats.entry_namespaces++;
        }
        s->stats.entry_bytes += oc_kv_entry_bytes(e);
        s->stats.entries++;
        count_admission(s, e->node.share);
        s->shares[e->node.share].ssd_bytes += oc_kv_entry_bytes(e);
    } else {
        leave_group(s, e);
        if (backward) {
            announce_again(s, e, block_with(s, e));
            oc_kv_reach_moved(s, &e->node);
        }
    }
    e->group = g;
    e->page = page;
    oc_kv_entry_set_used_s(e, oc_kv_entry_used_s(e)); /* a running pass may miss it now */
    oc_list_push_back(&g->entries, &e->link);
}

bool oc_kv_block_keeps_age(const struct oc_kv_block *b) {
    return b->moved_in || oc_kv_order_superseded(&b->ns->store->orders[b->node.share], &b->node);
}

void oc_kv_entry_back(struct oc_kv_entry *e, struct oc_kv_block *b) {
    OC_CHECK(e->group != NULL && b->state == OC_KV_SEALED && b->node.code == e->node.code);
    if (oc_kv_block_keeps_age(b)) {
        oc_kv_tree_release_at(&b->ns->store->ssd.tree, &e->node, b->node.idle_since);
    } else {
        oc_kv_entry_touch(b->ns->store, e);
    }
    oc_kv_entry_set_surplus(e, b->node.surplus);
    e->node.moving = b->node.moving;
    e->sequence = b->sequence;
    e->junction = b->junction;
    oc_kv_copies_share_time(b, e);
    oc_kv_block_set_backed(b, true);
    if (e->node.lost) {
        oc_kv_gc_request(b->ns->store, OC_KV_MAY_BE_LOST);
    }
}

void oc_kv_entry_remove(struct oc_kv_store *s, struct oc_kv_entry *e) {
    if (e->group != NULL) {
        struct oc_kv_block *b = block_with(s, e);

        if (b != NULL) {
            announce_again(s, e, b); /* a scan leaves a block that has an entry for later */
            oc_kv_block_set_backed(b, false);
        } else {
            oc_kv_store_emit(s, e->ns, oc_kv_entry_hash(e), false);
        }
        leave_group(s, e);
        if (e->node.surplus) {
            s->shares[e->node.share].ssd_surplus_bytes -= oc_kv_entry_bytes(e);
        }
        s->stats.entries--;
        s->shares[e->node.share].ssd_bytes -= oc_kv_entry_bytes(e);
        s->stats.entry_bytes -= oc_kv_entry_bytes(e);
        if (--e->ns->ssd_blocks == 0) {
            s->stats.entry_namespaces--;
        }
    }
    oc_kv_reach_remove(s, &s->ssd.tree, &e->node);
    oc_kv_namespace_unref(s, e->ns);
    free(e);
}

void oc_kv_entry_evict(struct oc_kv_store *s, struct oc_kv_entry *e) {
    s->stats.entry_evictions++;
    oc_kv_store_notify(s, OC_KV_ON_ENTRY_EVICTED, &(struct oc_kv_store_event){.entry = e});
    oc_kv_entry_remove(s, e);
}

void oc_kv_entry_discard(struct oc_kv_store *s, struct oc_kv_entry *e) {
    oc_kv_store_notify(s, OC_KV_ON_ENTRY_DAMAGED, &(struct oc_kv_store_event){.entry = e});
    oc_kv_entry_remove(s, e);
}

struct oc_kv_entry *oc_kv_entry_victim(struct oc_kv_store *s, size_t share) {
    bool keeps_lost = s->ssd.spares_surplus || oc_kv_gc_urgency(&s->gc) == OC_KV_MAY_BE_FOUND;
    struct oc_kv_node *n =
        oc_kv_tree_victim(&s->ssd.orders[share], s->stats.entries, keeps_lost, false);

    return n != NULL ? oc_kv_entry_of(n) : NULL;
}

struct oc_kv_entry *oc_kv_entry_after(const struct oc_kv_store *s, const struct oc_kv_entry *e) {
    if (e != NULL && e->link.next != &e->group->entries) {
        return OC_CONTAINER(e->link.next, struct oc_kv_entry, link);
    }
    for (struct oc_list *link = e != NULL ? e->group->link.next : s->ssd.groups.next;
         link != &s->ssd.groups; link = link->next) {
        const struct oc_kv_entry_group *g = OC_CONTAINER(link, struct oc_kv_entry_group, link);

        if (!oc_list_empty(&g->entries)) {
            return OC_CONTAINER(g->entries.next, struct oc_kv_entry, link);
        }
    }
    return NULL;
}

struct oc_kv_entry *oc_kv_entry_coldest(struct oc_kv_store *s, size_t share) {
    struct oc_kv_node *n = oc_kv_tree_kept_victim(&s->ssd.orders[share], s->stats.entries);

    return n != NULL ? oc_kv_entry_of(n) : NULL;
}

void oc_kv_entry_set_surplus(struct oc_kv_entry *e, bool surplus) {
    struct oc_kv_store *s = e->ns->store;

    OC_CHECK(e->group != NULL);
    if (e->node.surplus == surplus) {
        return;
    }
    oc_kv_tree_set_surplus(&s->ssd.tree, &e->node, surplus);
    if (surplus) {
        s->shares[e->node.share].ssd_surplus_bytes += oc_kv_entry_bytes(e);
    } else {
        s->shares[e->node.share].ssd_surplus_bytes -= oc_kv_entry_bytes(e);
    }
}

void oc_kv_entry_set_last_use(struct oc_kv_entry *e, uint32_t idle_since) {
    oc_kv_tree_place(&e->ns->store->ssd.tree, &e->node, idle_since);
}

void oc_kv_entry_follow_namespace(struct oc_kv_store *s, struct oc_kv_entry *e) {
    oc_kv_entry_set_surplus(e, false);
    s->shares[e->node.share].ssd_bytes -= oc_kv_entry_bytes(e);
    s->shares[e->ns->share].ssd_bytes += oc_kv_entry_bytes(e);
    count_admission(s, e->ns->share);
    oc_kv_tree_set_share(&s->ssd.tree, &e->node, e->ns->share);
}

/* ---- recovery ---- */

void oc_kv_entry_mark_recovered(struct oc_kv_entry *e) {
    e->recovered = true;
    if (e->node.lost) {
        e->ns->store->ssd.tree.lost_bytes -= oc_kv_entry_bytes(e);
        e->node.lost = false;
    }
    oc_kv_entry_touch(e->ns->store, e);
}

void oc_kv_entry_announce(struct oc_kv_entry *e) {
    e->sequence = oc_kv_store_emit(e->ns->store, e->ns, oc_kv_entry_hash(e), true);
}

void oc_kv_store_announce_entries(struct oc_kv_store *s) {
    for (struct oc_kv_entry *e = NULL; (e = oc_kv_entry_after(s, e)) != NULL;) {
        oc_kv_entry_announce(e);
    }
    s->gc.due = OC_KV_NO_GC;
    oc_kv_gc_request(s, s->ssd.tree.holes > 0 ? OC_KV_MAY_BE_LOST : OC_KV_MAY_CYCLE);
}
