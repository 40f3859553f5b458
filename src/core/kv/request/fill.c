/* The table is keyed by codes. Two blocks with one code only make a reader wait for the wrong fill
 * before it starts its own. */
#include "core/kv/request/fill.h"

#include "core/kv/request/requests.h"

/* ---- the table ---- */

static uint64_t key_of(const struct oc_kv_tier *tier, const struct oc_kv_namespace *ns,
                       struct oc_span hash) {
    return oc_kv_code(ns, hash) + tier->ops->source;
}

static struct oc_span span_of(const uint64_t *key) {
    return oc_span(key, sizeof *key);
}

const struct oc_kv_arrival *oc_kv_arrival_find(const struct oc_kv_tier *tier,
                                               const struct oc_kv_namespace *ns,
                                               struct oc_span hash) {
    const uint64_t key = key_of(tier, ns, hash);
    const struct oc_kv_arrival *a = oc_map_find(&tier->requests->arrivals, span_of(&key));

    if (a == NULL || a->fill->tier != tier || a->fill->ns != ns) {
        return NULL;
    }
    return a;
}

void oc_kv_arrival_list(struct oc_kv_arrival *a) {
    OC_CHECK(!a->arrived && !a->listed);
    a->listed = oc_map_put(&a->fill->tier->requests->arrivals, span_of(&a->key), a, NULL) == 0;
}

/* A later read of the same block may have taken its place. */
static void unlist(struct oc_kv_arrival *a) {
    struct oc_map *table = &a->fill->tier->requests->arrivals;

    if (a->listed && oc_map_find(table, span_of(&a->key)) == a) {
        (void)oc_map_remove(table, span_of(&a->key)); /* it is `a` */
    }
    a->listed = false;
}

/* ---- blocks ---- */

void oc_kv_arrival_pin_resident(struct oc_kv_arrival *a, struct oc_span hash) {
    const struct oc_kv_namespace *ns = a->fill->ns;
    struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

    OC_CHECK(a->block == NULL && !a->listed);
    if (b != NULL && b->state == OC_KV_SEALED) {
        oc_kv_block_ref(ns->store, b);
        a->block = b;
        a->arrived = true;
    }
}

bool oc_kv_arrival_allocate(struct oc_kv_arrival *a, struct oc_span hash,
                            struct oc_kv_effort *effort) {
    struct oc_kv_fill *f = a->fill;
    /* Nobody waits for a moved-in block, so it is not worth cutting a chain. */
    enum oc_kv_claim claim = f->moved_in ? OC_KV_CLAIM_ENDS : OC_KV_CLAIM_ANY;

    OC_CHECK(a->block == NULL && !a->arrived);
    a->block = oc_kv_block_alloc(f->ns->store, f->ns, hash, claim, effort);
    if (a->block == NULL) {
        return false;
    }
    oc_kv_block_set_origin(a->block, f->tier->ops->source, f->moved_in);
    if (f->state == OC_KV_FILL_PLANNED) {
        f->state = OC_KV_FILL_RUNNING;
        f->tier->requests->running_fills++;
    }
    return true;
}

bool oc_kv_arrival_seal(struct oc_kv_arrival *a) {
    OC_CHECK(a->block != NULL && !a->arrived);
    unlist(a);
    a->arrived = true;
    a->block = oc_kv_block_seal(a->fill->ns->store, a->block);
    oc_kv_requests_signal(a->fill->tier->requests, OC_KV_SIGNAL_HANDOFF);
    oc_kv_requests_signal(a->fill->tier->requests, OC_KV_SIGNAL_ARRIVAL);
    return a->block != NULL;
}

void oc_kv_arrival_release(struct oc_kv_arrival *a) {
    unlist(a);
    if (a->block != NULL) {
        oc_kv_block_unref(a->fill->ns->store, OC_TAKE(a->block));
    }
}

/* ---- fills ---- */

void oc_kv_fill_init(struct oc_kv_fill *f, struct oc_kv_tier *tier, struct oc_kv_namespace *ns,
                     struct oc_kv_arrival *arrivals) {
    OC_CHECK(tier->requests != NULL);
    *f = (struct oc_kv_fill){.tier = tier, .ns = ns, .arrivals = arrivals};
    oc_kv_namespace_add_ref(ns);
}

struct oc_kv_arrival *oc_kv_fill_add(struct oc_kv_fill *f, struct oc_span hash) {
    struct oc_kv_arrival *a = &f->arrivals[f->count++];

    *a = (struct oc_kv_arrival){.fill = f, .key = key_of(f->tier, f->ns, hash)};
    return a;
}

void oc_kv_fill_stall(struct oc_kv_fill *f) {
    if (f->state == OC_KV_FILL_RUNNING) {
        f->state = OC_KV_FILL_STALLED;
        f->tier->requests->running_fills--;
        oc_kv_requests_signal(f->tier->requests, OC_KV_SIGNAL_FILL);
    }
}

void oc_kv_fill_unlist(struct oc_kv_fill *f) {
    for (size_t i = 0; i < f->count; i++) {
        unlist(&f->arrivals[i]);
    }
}

void oc_kv_fill_end(struct oc_kv_fill *f) {
    /* From the end, so that the beginning is evicted last. */
    while (f->count > 0) {
        oc_kv_arrival_release(&f->arrivals[--f->count]);
    }
    oc_kv_fill_stall(f);
    oc_kv_namespace_unref(f->ns->store, f->ns);
    f->ns = NULL;
}

bool oc_kv_fills_hold_room(const struct oc_kv_tier *tier) {
    return tier->requests->running_fills > 0;
}
