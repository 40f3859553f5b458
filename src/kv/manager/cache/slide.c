/* A restore alternates between copying what is in the pool and waiting for a slide. Each slide is
 * made for the restore that has waited longest, so ranks that are far apart all make progress. */
#include "kv/manager/cache/slide.h"

#include <stdlib.h>

#include "kv/manager/cache/query.h"

/* While no query waits, a slide may grow its lease to this part of the budget. */
#define GROWTH_DIVISOR 4u
/* It never waits for the budget, because the leases that hold it may be waiting for this restore.
 * So it may pin this part of the budget, or one block, beyond it. */
#define OVERDRAFT_DIVISOR 256u

struct record {
    struct oc_list link;
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    bool linked;
    uint8_t key_bytes[];
};

struct oc_kv_slider {
    struct oc_list link, records, loads;
    struct oc_kv_cache *cache;
    struct oc_kv_lease *lease;
    struct oc_kv_lease window; /* it has no budgets: the lease's reservation pays for it */
    struct oc_kv_waiter run;
    struct oc_kv_applicant read; /* later queries wait for a slide as for a query */
    struct oc_timer timer;
    uint64_t entries;
    struct oc_span parent; /* of the window's first block; empty if it has none */
    bool moving, filling;
};

struct load {
    struct oc_list link; /* while it waits for a slider */
    struct oc_kv_cache *cache;
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys; /* that are left */
    const uint32_t *ids;
    struct oc_kv_target target;
    struct oc_kv_waiter *waiter, copy;
    _Atomic uint32_t *reading;
    size_t blocks, copying;
    bool tried;                  /* a slide has been made for its first key */
    struct oc_kv_piece pieces[]; /* then the ids and the keys */
};

/* Where a key is recorded. */
struct origin {
    bool linked;
    struct oc_span parent;
};

/* The recorded keys from the load's next one on. None if it is not recorded. */
static struct oc_kv_keys recorded_from(const struct oc_kv_slider *s, const struct load *load,
                                       struct origin *ret) {
    struct oc_span wanted = oc_span(load->keys.hashes, load->keys.lengths[0]);

    oc_list_each (it, &s->records) {
        const struct record *r = OC_CONTAINER(it, struct record, link);

        *ret = (struct origin){.linked = r->linked};
        for (struct oc_kv_keys keys = r->keys; r->ns == load->ns && keys.count > 0;) {
            const struct oc_kv_keys from = keys;
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (oc_span_equal(hash, wanted)) {
                return from;
            }
            ret->parent = r->linked ? hash : ret->parent;
        }
    }
    return (struct oc_kv_keys){0};
}

/* ---- restores ---- */

static void load_end(struct load *load, const struct oc_error *error) {
    for (size_t i = 0; i < load->target.piece_count; i++) {
        oc_kv_region_unref(load->pieces[i].region);
    }
    oc_kv_namespace_unref(&load->cache->store, load->ns);
    load->waiter->done(load->waiter, (struct oc_kv_result){.blocks = load->blocks, .error = error});
    free(load);
}

static void stop_waiting(struct load *load) {
    oc_list_remove(&load->link);
    load->waiter->interrupt = NULL;
    atomic_fetch_sub(load->reading, 1);
}

static void interrupt(void *load, enum oc_kv_reason why) {
    (void)why; /* the caller gets the prefix either way */
    stop_waiting(load);
    load_end(load, NULL);
}

/* False if no lease has recorded its next key. */
static bool await_slide(struct load *load) {
    oc_list_each (it, &load->cache->sliders) {
        struct oc_kv_slider *s = OC_CONTAINER(it, struct oc_kv_slider, link);

        if (recorded_from(s, load, &(struct origin){0}).count > 0 &&
            oc_timer_start(&s->timer, 0, 0) == 0) {
            oc_list_push_back(&s->loads, &load->link);
            load->waiter->interrupt = interrupt;
            load->waiter->operation = load;
            atomic_fetch_add(load->reading, 1);
            return true;
        }
    }
    return false;
}

static void load_step(struct load *load) {
    size_t resident = oc_kv_store_prefix(&load->cache->store, load->ns, load->keys, NULL);
    struct oc_kv_keys rest = load->keys;

    if (resident == 0 && !load->tried && !load->ns->dropped && await_slide(load)) {
        return;
    }
    load->tried = false;
    load->copying = resident > 0 ? resident : rest.count; /* or else it counts the failure */
    oc_kv_cache_restore(load->cache, load->ns, oc_kv_keys_take(&rest, load->copying), &load->target,
                        load->ids + load->blocks, &load->copy);
}

static void on_copied(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct load *load = OC_CONTAINER(w, struct load, copy);

    load->blocks += result.blocks;
    (void)oc_kv_keys_take(&load->keys, result.blocks); /* they are done */
    if (result.blocks < load->copying || result.error != NULL || load->keys.count == 0) {
        load_end(load, result.error);
    } else {
        load_step(load);
    }
}

void oc_kv_sliding_restore(struct oc_kv_cache *c, struct oc_kv_namespace *ns,
                           struct oc_kv_keys keys, const struct oc_kv_target *to,
                           const uint32_t *ids, _Atomic uint32_t *reading, struct oc_kv_waiter *w) {
    size_t pieces_bytes = to->piece_count * sizeof *to->pieces;
    struct load *load = NULL;

    if (!oc_list_empty(&c->sliders) && oc_kv_store_prefix(&c->store, ns, keys, NULL) < keys.count) {
        load =
            malloc(sizeof *load + pieces_bytes + keys.count * sizeof *ids + oc_kv_keys_size(keys));
    }
    if (load == NULL) {
        oc_kv_cache_restore(c, ns, keys, to, ids, w);
        return;
    }
    uint32_t *own_ids = (void *)(load->pieces + to->piece_count);
    *load = (struct load){.cache = c,
                          .ns = ns,
                          .target = *to,
                          .waiter = w,
                          .copy = {.done = on_copied},
                          .reading = reading};
    load->target.pieces = memcpy(load->pieces, to->pieces, pieces_bytes);
    load->ids = memcpy(own_ids, ids, keys.count * sizeof *ids);
    load->keys = oc_kv_keys_copy((uint8_t *)(own_ids + keys.count), keys);
    for (size_t i = 0; i < to->piece_count; i++) {
        to->pieces[i].region->refs++;
    }
    ns->refs++;
    load_step(load);
}

/* ---- sliding ---- */

static void wake_loads(struct oc_kv_slider *s) {
    struct oc_list woken;

    oc_list_insert_before(&s->loads, &woken);
    oc_list_remove(&s->loads);
    while (!oc_list_empty(&woken)) {
        struct load *load = OC_CONTAINER(woken.next, struct load, link);

        stop_waiting(load);
        load_step(load);
    }
}

static void on_moved(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct oc_kv_slider *s = OC_CONTAINER(w, struct oc_kv_slider, run);

    s->moving = false;
    if (s->window.count > 0) {
        oc_kv_block_follow(s->window.blocks[0], s->parent);
    }
    oc_kv_queue_leave(&s->cache->queue, &s->read);
    if (result.miss == OC_KV_CANCELLED && !oc_list_empty(&s->loads)) {
        OC_CONTAINER(s->loads.next, struct load, link)->tried = false;
    }
    wake_loads(s);
}

static uint64_t smaller(struct oc_kv_charge c) {
    return c.manager < c.instance ? c.manager : c.instance;
}

/* Turns the lease's blocks into a reservation. Returns the size of the next window. */
static uint64_t free_window(struct oc_kv_slider *s) {
    struct oc_kv_lease *lease = s->lease;
    uint64_t ceiling = smaller(oc_kv_lease_ceiling(lease));
    uint64_t bytes = lease->bytes + lease->reserved.instance;

    oc_kv_lease_release(&s->window, &s->cache->store);
    if (s->filling) {
        return ceiling / OVERDRAFT_DIVISOR;
    }
    if (s->cache->queue.admission.count == 0 && bytes < ceiling / GROWTH_DIVISOR) {
        bytes = ceiling / GROWTH_DIVISOR;
    }
    oc_kv_lease_release(lease, &s->cache->store);
    oc_kv_lease_reserve(lease, (struct oc_kv_charge){bytes, bytes});
    bytes = smaller(lease->reserved);
    return bytes > ceiling / OVERDRAFT_DIVISOR ? bytes : ceiling / OVERDRAFT_DIVISOR;
}

static void on_timer(struct oc_timer *timer) {
    struct oc_kv_slider *s = OC_CONTAINER(timer, struct oc_kv_slider, timer);

    if (s->moving || oc_list_empty(&s->loads)) {
        return;
    }
    struct load *load = OC_CONTAINER(s->loads.next, struct load, link);
    struct origin origin = {0};
    struct oc_kv_keys keys = recorded_from(s, load, &origin);
    uint64_t blocks = free_window(s) / load->ns->block_bytes;
    const struct oc_kv_run run = {.ns = load->ns,
                                  .keys = oc_kv_keys_take(&keys, blocks > 0 ? blocks : 1),
                                  .lease = &s->window,
                                  .linked = origin.linked,
                                  .patient = true};
    s->parent = origin.parent;
    s->moving = load->tried = true;
    s->read.number = s->lease->number;
    oc_kv_admission_fill(&s->cache->queue.admission, &s->read);
    oc_list_remove(&s->link);
    oc_list_push_front(&s->cache->sliders, &s->link); /* the next search finds it first */
    oc_kv_count(s->cache->metrics, OC_KV_M_SLIDES, 0, 1);
    oc_kv_run_start(s->cache, &run, &s->run);
}

/* ---- the record ---- */

static struct oc_kv_slider *slider_new(struct oc_kv_cache *c, struct oc_kv_lease *lease) {
    struct oc_kv_slider *s = malloc(sizeof *s);

    if (s != NULL) {
        *s = (struct oc_kv_slider){.cache = c, .lease = lease, .run = {.done = on_moved}};
        oc_list_init(&s->records);
        oc_list_init(&s->loads);
        oc_list_push_back(&c->sliders, &s->link);
        oc_timer_init(&s->timer, c->queue.loop, on_timer);
    }
    return s;
}

/* Those that arrive later get their links from the slide. */
static void link_resident(struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    for (struct oc_span parent = {0}, hash; keys.count > 0; parent = hash) {
        hash = oc_kv_keys_next(&keys);
        struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

        if (b != NULL) {
            oc_kv_block_follow(b, parent);
        }
    }
}

bool oc_kv_slider_record(struct oc_kv_cache *c, struct oc_kv_lease *lease,
                         struct oc_kv_namespace *ns, struct oc_kv_keys keys, bool linked) {
    size_t bytes = sizeof(struct record) + oc_kv_keys_size(keys);
    struct record *r = malloc(bytes);

    if (r == NULL || (lease->slider == NULL && (lease->slider = slider_new(c, lease)) == NULL) ||
        !oc_kv_lease_take_entries(lease, bytes / sizeof(void *))) {
        free(r);
        return false;
    }
    lease->slider->entries += bytes / sizeof(void *);
    r->ns = ns;
    r->linked = linked;
    if (linked) {
        link_resident(ns, keys);
    }
    r->keys = oc_kv_keys_copy(r->key_bytes, keys);
    ns->refs++;
    oc_list_push_back(&lease->slider->records, &r->link);
    return true;
}

void oc_kv_slider_set_filling(struct oc_kv_lease *lease, bool filling) {
    if (lease->slider != NULL) {
        lease->slider->filling = filling;
    }
}

void oc_kv_slider_end(struct oc_kv_lease *lease) {
    struct oc_kv_slider *s = OC_TAKE(lease->slider);

    if (s == NULL) {
        return;
    }
    oc_list_remove(&s->link);
    oc_kv_cache_cancel(&s->run);
    wake_loads(s); /* another lease may have their keys */
    oc_timer_done(&s->timer);
    oc_kv_lease_release(&s->window, &s->cache->store);
    oc_kv_lease_give_entries(lease, s->entries);
    oc_list_each_safe (it, tmp, &s->records) {
        struct record *r = OC_CONTAINER(it, struct record, link);

        oc_kv_namespace_unref(&s->cache->store, r->ns);
        free(r);
    }
    free(s);
}
