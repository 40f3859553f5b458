/* A spared block is an ordinary one, and only its record here knows better. */
#include <stdlib.h>

#include "base/minmax.h"
#include "core/kv/block/private.h"

#define RECORDS_MAX  (1u << 20) /* divided among the tenants */
#define STEP_RECORDS 64u        /* that are superseded for one new record */
/* Parts of the capacity: what may always be spared, and the most that reads add. */
#define LEAST_PART  32u
#define EARNED_PART 6u
/* A read adds so many times its bytes, and an unread block takes this part of its own away. */
#define HIT_GAIN    8u
#define UNREAD_PART 8u

struct earlier_record {
    struct oc_kv_node node; /* only its code, its share and its link */
    uint64_t bytes;
};

static uint64_t capacity_of(const struct oc_kv_store *s, size_t share) {
    const struct oc_kv_share *own = &s->shares[share];
    uint64_t bytes = oc_max(oc_max(own->quota_bytes, own->used_bytes), own->ssd_bytes);

    if (s->ssd.capacity_bytes > 0) {
        return oc_min(bytes, s->ssd.capacity_bytes); /* it may be smaller than the pool */
    }
    return bytes;
}

/* Or NULL. */
static struct earlier_record *find_record(const struct oc_kv_earlier *e, uint64_t code) {
    struct oc_kv_node *n = e->index.count > 0 ? oc_kv_index_find(&e->index, code) : NULL;

    return n != NULL ? OC_CONTAINER(n, struct earlier_record, node) : NULL;
}

/* False without memory. */
static bool add_record(struct oc_kv_earlier *e, const struct oc_kv_node *n, uint64_t bytes) {
    struct oc_kv_earlier_share *share = &e->shares[n->share];

    if (e->index.table.nodes == NULL && !oc_kv_index_init(&e->index)) {
        return false;
    }
    struct earlier_record *r = malloc(sizeof *r);
    if (r == NULL) {
        return false;
    }
    *r = (struct earlier_record){{.code = n->code, .share = n->share}, bytes};
    if (!oc_kv_index_add(&e->index, &r->node)) {
        free(r);
        return false;
    }
    oc_list_push_back(&share->records, &r->node.link);
    share->count++;
    share->bytes += bytes;
    return true;
}

static void remove_record(struct oc_kv_earlier *e, struct earlier_record *r) {
    struct oc_kv_earlier_share *share = &e->shares[r->node.share];

    OC_CHECK(share->count > 0 && share->bytes >= r->bytes);
    share->count--;
    share->bytes -= r->bytes;
    oc_kv_index_remove(&e->index, &r->node);
    oc_list_remove(&r->node.link);
    free(r);
}

void oc_kv_copies_supersede(struct oc_kv_copies c) {
    const struct oc_kv_store_event e = {.ns = oc_kv_copies_namespace(c),
                                        .hash = oc_kv_copies_hash(c)};

    if (!oc_kv_copies_superseded(c) && !oc_kv_copies_surplus(c)) {
        oc_kv_store_notify(e.ns->store, OC_KV_ON_SUPERSEDED, &e);
    }
    oc_kv_copies_set_age(c, OC_KV_SUPERSEDED_AGE, false);
}

/* A spared copy that has migrated is surplus here, and its new keeper has no record of it. Surplus
 * copies are not in the order of age, so only their age changes, for the notice to carry. */
static void supersede_at_keeper(struct oc_kv_copies c) {
    const struct oc_kv_store_event e = {.ns = oc_kv_copies_namespace(c),
                                        .hash = oc_kv_copies_hash(c)};
    struct oc_kv_store *s = e.ns->store;
    struct oc_kv_node *n = oc_kv_copies_node(c);

    if (n->surplus && !oc_kv_copies_superseded(c)) {
        const struct oc_kv_order *order =
            c.block != NULL ? oc_kv_store_order(s, n->share) : oc_kv_store_entry_order(s, n->share);

        n->idle_since = order->clock - OC_KV_SUPERSEDED_AGE;
        oc_kv_store_notify(s, OC_KV_ON_SUPERSEDED, &e);
    }
}

static bool spares_too_much(const struct oc_kv_store *s, size_t number) {
    const struct oc_kv_earlier_share *share = &s->earlier.shares[number];

    return share->bytes > capacity_of(s, number) / LEAST_PART + share->earned_bytes ||
           share->count > RECORDS_MAX / s->share_count;
}

static void supersede_oldest(struct oc_kv_store *s, struct oc_kv_earlier_share *share) {
    struct earlier_record *r =
        OC_CONTAINER(oc_list_pop_front(&share->records), struct earlier_record, node.link);
    const struct oc_kv_copies c = oc_kv_store_copies(s, r->node.code);

    share->earned_bytes = oc_excess(share->earned_bytes, r->bytes / UNREAD_PART);
    remove_record(&s->earlier, r);
    if (oc_kv_copies_exist(c) && !oc_kv_copies_junction(c)) {
        supersede_at_keeper(c);
        oc_kv_copies_supersede(c);
    }
}

/* The SSD's copy is enough, and its part could fill the whole pool. */
static void age_in_pool(struct oc_kv_block *b) {
    const struct oc_kv_store *s = b->ns->store;

    oc_kv_block_set_reused(b, false);
    oc_kv_block_set_last_use(b, s->orders[b->node.share].clock - (uint32_t)s->stats.blocks);
}

bool oc_kv_copies_spare(struct oc_kv_copies c) {
    const struct oc_kv_namespace *ns = oc_kv_copies_namespace(c);
    const struct oc_kv_node *n = oc_kv_copies_node(c);
    struct oc_kv_store *s = ns->store;

    if (oc_kv_copies_surplus(c) || oc_kv_copies_superseded(c) ||
        (c.block != NULL && c.block->loan != OC_KV_LOAN_NONE)) {
        return false;
    }
    if (find_record(&s->earlier, n->code) != NULL) {
        return true;
    }
    if (!add_record(&s->earlier, n, oc_kv_pool_bytes(ns))) {
        return false;
    }
    if (c.block != NULL && c.block->node.backed) {
        age_in_pool(c.block);
    }
    for (size_t i = 0; i < STEP_RECORDS && spares_too_much(s, n->share); i++) {
        supersede_oldest(s, &s->earlier.shares[n->share]);
    }
    return true;
}

void oc_kv_copies_renew(struct oc_kv_copies c, bool reused) {
    struct oc_kv_earlier *e = &oc_kv_copies_namespace(c)->store->earlier;
    struct earlier_record *r = find_record(e, oc_kv_copies_node(c)->code);

    if (r != NULL) {
        remove_record(e, r);
    }
    oc_kv_copies_set_age(c, 0, reused || oc_kv_copies_node(c)->reused);
}

void oc_kv_earlier_note_hit(const struct oc_kv_block *b) {
    struct oc_kv_store *s = b->ns->store;

    if (oc_kv_node_has_parent(&b->node)) {
        return; /* windows and states have none */
    }
    struct earlier_record *r = find_record(&s->earlier, b->node.code);
    if (r != NULL) {
        uint64_t *earned_bytes = &s->earlier.shares[r->node.share].earned_bytes;

        *earned_bytes = oc_min(*earned_bytes + HIT_GAIN * r->bytes,
                               capacity_of(s, r->node.share) / EARNED_PART);
        remove_record(&s->earlier, r);
    }
}

void oc_kv_earlier_init(struct oc_kv_earlier *e) {
    *e = (struct oc_kv_earlier){0};
    for (size_t i = 0; i < OC_KV_SHARES_MAX; i++) {
        oc_list_init(&e->shares[i].records);
    }
}

void oc_kv_earlier_done(struct oc_kv_earlier *e) {
    for (size_t i = 0; i < OC_KV_SHARES_MAX; i++) {
        oc_list_each_safe (it, tmp, &e->shares[i].records) {
            free(OC_CONTAINER(it, struct earlier_record, node.link));
        }
    }
    oc_kv_index_done(&e->index);
}
