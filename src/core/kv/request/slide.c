/* Each slide is made for the restore that has waited longest, so ranks that are far apart all make
 * progress. */
#include "core/kv/request/slide.h"

#include <stdlib.h>

#include "base/minmax.h"

/* While no load waits, a slide may grow its lease to this part of the budget. */
#define GROWTH_DIVISOR 4u
/* It never waits for the budget, because the leases that hold it may be waiting for this restore.
 * So it may pin this part of the budget, or one block, beyond it. */
#define OVERDRAFT_DIVISOR 256u

struct record {
    struct oc_list link;
    struct oc_kv_set_part chain;
    uint8_t key_bytes[];
};

struct oc_kv_slider {
    struct oc_list link, records, waiters;
    struct oc_kv_requests *requests;
    struct oc_kv_lease *lease;
    struct oc_kv_lease window; /* it has no budgets: the lease's reservation pays for it */
    struct oc_kv_waiter load;
    struct oc_kv_applicant read; /* later loads wait for a slide as for any other */
    struct oc_kv_wait next_step;
    struct oc_kv_waiter rest;     /* of the lease's own load, after an early answer */
    struct oc_kv_wait time_limit; /* of that load */
    uint64_t entries;
    struct oc_span parent; /* of the window's first block; empty if it has none */
    bool filling;
};

/* The recorded keys from a waiter's on, and the key before them. */
struct remainder {
    struct oc_kv_set_part chain; /* without keys if that one is not recorded */
    struct oc_span parent;
};

static struct remainder recorded_from(const struct oc_kv_slider *s,
                                      const struct oc_kv_slide_waiter *w) {
    oc_list_each (it, &s->records) {
        struct remainder rest = {.chain = OC_CONTAINER(it, struct record, link)->chain};

        while (rest.chain.ns == w->ns && rest.chain.keys.count > 0) {
            if (oc_span_equal(oc_kv_keys_first(rest.chain.keys), w->hash)) {
                return rest;
            }
            struct oc_span passed = oc_kv_keys_next(&rest.chain.keys);
            if (!rest.chain.unlinked) {
                rest.parent = passed;
            }
        }
    }
    return (struct remainder){0};
}

bool oc_kv_slide_await(struct oc_kv_requests *r, struct oc_kv_slide_waiter *w) {
    oc_list_each (it, &r->sliders) {
        struct oc_kv_slider *s = OC_CONTAINER(it, struct oc_kv_slider, link);

        if (recorded_from(s, w).chain.keys.count > 0) {
            oc_list_push_back(&s->waiters, &w->link);
            oc_kv_wait_begin(r, &s->next_step, 0, OC_KV_NEXT_ITERATION);
            return true;
        }
    }
    return false;
}

/* ---- sliding ---- */

static struct oc_kv_slide_waiter *waiter_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_slide_waiter, link);
}

static void wake_all(struct oc_list *waiters) {
    struct oc_list woken, *link;

    oc_list_insert_before(waiters, &woken);
    oc_list_remove(waiters);
    while ((link = oc_list_pop_front(&woken)) != NULL) {
        waiter_of(link)->wake(waiter_of(link));
    }
}

static void on_loaded(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct oc_kv_slider *s = OC_CONTAINER(w, struct oc_kv_slider, load);

    if (s->window.count > 0) {
        oc_kv_block_follow(s->window.blocks[0], s->parent);
    }
    oc_kv_queue_leave(s->requests, &s->read);
    if (result.miss == OC_KV_CANCELLED && !oc_list_empty(&s->waiters)) {
        waiter_of(s->waiters.next)->tried = false;
    }
    wake_all(&s->waiters);
}

/* Turns the lease's blocks into a reservation. Returns the bytes of the next window. */
static uint64_t free_window(struct oc_kv_slider *s) {
    struct oc_kv_lease *lease = s->lease;
    const struct oc_kv_charge ceilings = oc_kv_lease_ceiling(lease);
    uint64_t ceiling = oc_min(ceilings.manager, ceilings.instance);
    uint64_t bytes = lease->bytes + lease->reserved.instance;

    oc_kv_lease_release(&s->window, s->requests->store);
    if (s->filling) {
        return ceiling / OVERDRAFT_DIVISOR;
    }
    if (s->requests->admission.count == 0) {
        bytes = oc_max(bytes, ceiling / GROWTH_DIVISOR);
    }
    oc_kv_lease_release(lease, s->requests->store);
    oc_kv_lease_reserve(lease, (struct oc_kv_charge){bytes, bytes});
    bytes = oc_min(lease->reserved.manager, lease->reserved.instance);
    return oc_max(bytes, ceiling / OVERDRAFT_DIVISOR);
}

static void slide(struct oc_kv_slider *s) {
    struct oc_kv_slide_waiter *w = waiter_of(s->waiters.next);
    struct remainder rest = recorded_from(s, w);
    OC_CHECK(rest.chain.keys.count > 0);
    rest.chain.keys.count =
        oc_min(rest.chain.keys.count, oc_max(free_window(s) / w->ns->block_bytes, 1));
    s->parent = rest.parent;
    w->tried = true;
    s->read.number = s->lease->number;
    oc_kv_admission_fill(&s->requests->admission, &s->read);
    oc_list_remove(&s->link);
    oc_list_push_front(&s->requests->sliders, &s->link); /* the next search finds it first */
    s->requests->ops->count_slide(s->requests);
    oc_kv_load_start(s->requests, &rest.chain, 1, &s->window, &s->load);
}

static void wake_arrived(struct oc_kv_slider *s) {
    struct oc_list arrived;

    oc_list_init(&arrived);
    oc_list_each_safe (it, tmp, &s->waiters) {
        const struct oc_kv_slide_waiter *w = waiter_of(it);
        const struct oc_kv_block *b = oc_kv_store_find(s->requests->store, w->ns, w->hash);

        if (b != NULL && b->state == OC_KV_SEALED) {
            oc_list_remove(it);
            oc_list_push_back(&arrived, it);
        }
    }
    wake_all(&arrived);
}

static void step(struct oc_kv_wait *wait) {
    struct oc_kv_slider *s = OC_CONTAINER(wait, struct oc_kv_slider, next_step);
    bool reading = s->read.filling || oc_kv_slider_overlaps(s->lease);

    wake_arrived(s);
    if (oc_list_empty(&s->waiters)) {
        return;
    }
    /* The end of the load, which has deadlines, wakes them all. */
    oc_kv_wait_begin(s->requests, wait, OC_KV_SIGNAL_ARRIVAL, UINT64_MAX);
    if (!reading) {
        slide(s);
    }
}

/* ---- after an early answer ---- */

bool oc_kv_slider_overlaps(const struct oc_kv_lease *lease) {
    return lease->slider != NULL && lease->slider->rest.interrupt != NULL;
}

static void on_rest_loaded(struct oc_kv_waiter *w, struct oc_kv_result result) {
    struct oc_kv_slider *s = OC_CONTAINER(w, struct oc_kv_slider, rest);

    oc_kv_wait_cancel(&s->time_limit);
    if (oc_kv_is_limit(result.miss)) {
        wake_all(&s->waiters);
    } else {
        oc_kv_slider_end(s->lease); /* it has pinned all that it will get */
    }
}

static void on_time_limit(struct oc_kv_wait *wait) {
    oc_kv_waiter_interrupt(&OC_CONTAINER(wait, struct oc_kv_slider, time_limit)->rest,
                           OC_KV_DEADLINE);
}

struct oc_kv_waiter *oc_kv_slider_adopt(struct oc_kv_lease *lease, struct oc_kv_waiter *from) {
    struct oc_kv_slider *s = lease->slider;

    OC_CHECK(from->interrupt != NULL && s->rest.interrupt == NULL && !s->read.filling);
    s->rest = *from;
    s->rest.done = on_rest_loaded;
    from->interrupt = NULL;
    if (lease->time.limit_ns > 0) {
        uint64_t left_ns = oc_excess(lease->time.limit_ns, lease->time.spent_ns);

        oc_kv_wait_begin(s->requests, &s->time_limit, 0, oc_kv_requests_now(s->requests) + left_ns);
    }
    return &s->rest;
}

/* ---- the record ---- */

static struct oc_kv_slider *slider_new(struct oc_kv_requests *r, struct oc_kv_lease *lease) {
    struct oc_kv_slider *s = malloc(sizeof *s);

    if (s != NULL) {
        *s = (struct oc_kv_slider){
            .requests = r, .lease = lease, .load = {.done = on_loaded, .kind = OC_KV_LOAD_SLIDE}};
        oc_list_init(&s->records);
        oc_list_init(&s->waiters);
        oc_list_push_back(&r->sliders, &s->link);
        oc_kv_wait_init(&s->next_step, step);
        oc_kv_wait_init(&s->time_limit, on_time_limit);
    }
    return s;
}

/* Those that arrive later get their links from the slide. */
static void link_resident(struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    for (struct oc_span parent = {0}, hash; keys.count > 0; parent = hash) {
        hash = oc_kv_keys_next(&keys);
        struct oc_kv_block *b = oc_kv_store_find(ns->store, ns, hash);

        if (b != NULL) {
            oc_kv_block_begin_use(b);
            oc_kv_block_follow(b, parent);
        }
    }
}

bool oc_kv_slider_record(struct oc_kv_requests *r, struct oc_kv_lease *lease,
                         struct oc_kv_namespace *ns, struct oc_kv_keys keys, bool linked) {
    size_t bytes = sizeof(struct record) + oc_kv_keys_size(keys);
    struct record *record = malloc(bytes);

    if (lease->slider == NULL) {
        lease->slider = slider_new(r, lease);
    }
    if (record == NULL || lease->slider == NULL ||
        !oc_kv_lease_take_entries(lease, bytes / sizeof(void *))) {
        free(record);
        return false;
    }
    lease->slider->entries += bytes / sizeof(void *);
    record->chain = (struct oc_kv_set_part){.ns = ns,
                                            .keys = oc_kv_keys_copy(record->key_bytes, keys),
                                            .chain = true,
                                            .unlinked = !linked};
    oc_kv_namespace_add_ref(ns);
    oc_list_push_back(&lease->slider->records, &record->link);
    if (linked) {
        link_resident(ns, keys);
    }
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
    oc_kv_waiter_cancel(&s->load);
    oc_kv_waiter_cancel(&s->rest);
    wake_all(&s->waiters); /* another lease may have their keys */
    oc_kv_wait_cancel(&s->next_step);
    oc_kv_lease_release(&s->window, s->requests->store);
    oc_kv_lease_give_entries(lease, s->entries);
    oc_list_each_safe (it, tmp, &s->records) {
        struct record *record = OC_CONTAINER(it, struct record, link);

        oc_kv_namespace_unref(s->requests->store, record->chain.ns);
        free(record);
    }
    free(s);
}
