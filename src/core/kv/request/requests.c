/* The queue of waits. Signals come from inside the store and pooling, where no request may run, so
 * they are collected, and the next step resumes their waiters. */
#include "core/kv/request/requests.h"

#include "base/minmax.h"

/* An attempt to find room may itself pin and unpin blocks. Without this delay, two requests that
 * find none would keep waking each other. */
#define UNPIN_DELAY_NS OC_NS_PER_MS
/* A block beyond these may be read twice. */
#define ARRIVALS_MAX (1u << 18)

/* ---- waits ---- */

static void step_by(struct oc_kv_requests *r, uint64_t due_ns) {
    if (due_ns < r->step_ns && r->ops->set_timer(r, oc_excess(due_ns, oc_kv_requests_now(r)))) {
        r->step_ns = due_ns;
    }
}

void oc_kv_wait_init(struct oc_kv_wait *w, void (*resume)(struct oc_kv_wait *w)) {
    *w = (struct oc_kv_wait){.resume = resume};
    oc_list_init(&w->link);
}

void oc_kv_wait_begin(struct oc_kv_requests *r, struct oc_kv_wait *w, unsigned signals,
                      uint64_t deadline_ns) {
    w->signals = signals;
    w->deadline_ns = deadline_ns;
    if (oc_list_empty(&w->link)) {
        oc_list_push_back(&r->waits, &w->link);
    }
    r->awaited |= signals;
    step_by(r, deadline_ns);
}

void oc_kv_wait_for_moves(struct oc_kv_requests *r, struct oc_kv_wait *w,
                          const struct oc_kv_pace *pace) {
    OC_CHECK(pace->blocks == 0 && pace->waited_ns < r->pooling->patience_ns);
    /* A block that has moved out becomes room when the peer's read unpins it. */
    oc_kv_wait_begin(r, w, OC_KV_SIGNAL_MOVE | OC_KV_SIGNAL_UNPIN,
                     pace->since_ns + r->pooling->patience_ns - pace->waited_ns);
}

void oc_kv_requests_signal(struct oc_kv_requests *r, enum oc_kv_signal signal) {
    if ((r->awaited & signal) == 0) {
        return;
    }
    r->signalled |= signal;
    if (signal == OC_KV_SIGNAL_UNPIN) {
        step_by(r, oc_kv_requests_now(r) + UNPIN_DELAY_NS);
    } else {
        step_by(r, OC_KV_NEXT_ITERATION);
    }
}

void oc_kv_requests_step(struct oc_kv_requests *r) {
    uint64_t now_ns = oc_kv_requests_now(r), next_ns = UINT64_MAX;
    struct oc_list due, *link;

    oc_list_init(&due);
    r->awaited = 0;
    oc_list_each_safe (it, tmp, &r->waits) {
        const struct oc_kv_wait *w = OC_CONTAINER(it, struct oc_kv_wait, link);

        if ((w->signals & r->signalled) != 0 || w->deadline_ns <= now_ns) {
            oc_list_remove(it);
            oc_list_push_back(&due, it);
        } else {
            r->awaited |= w->signals;
            next_ns = oc_min(next_ns, w->deadline_ns);
        }
    }
    r->signalled = 0;
    r->step_ns = UINT64_MAX;
    step_by(r, next_ns);
    while ((link = oc_list_pop_front(&due)) != NULL) {
        struct oc_kv_wait *w = OC_CONTAINER(link, struct oc_kv_wait, link);

        w->resume(w);
    }
}

/* ---- the budgets ---- */

uint64_t oc_kv_requests_pool_bytes(const struct oc_kv_requests *r, uint8_t share) {
    if (share == 0) {
        return oc_kv_store_capacity(r->store);
    }
    return oc_kv_store_share(r->store, share)->quota_bytes;
}

/* Admits one load in each loop iteration, since leasing a long prefix takes a while. */
static void admit_next(struct oc_kv_wait *w) {
    struct oc_kv_requests *r = OC_CONTAINER(w, struct oc_kv_requests, next_admission);
    uint64_t now_ns = oc_kv_requests_now(r);

    struct oc_kv_applicant *a = oc_kv_admission_next(&r->admission, now_ns);
    if (a != NULL) {
        struct oc_kv_queued *queued = OC_CONTAINER(a, struct oc_kv_queued, applicant);

        r->ops->count_budget_wait(r, now_ns - a->joined_ns);
        oc_kv_requests_budget_changed(r);
        queued->admitted(queued);
    } else if (r->admission.count > 0) {
        oc_kv_wait_begin(r, w, 0, oc_kv_admission_due_ns(&r->admission, now_ns));
    }
}

void oc_kv_requests_budget_changed(struct oc_kv_requests *r) {
    oc_kv_requests_signal(r, OC_KV_SIGNAL_TURN);
    if (r->admission.count > 0) {
        oc_kv_wait_begin(r, &r->next_admission, 0, OC_KV_NEXT_ITERATION);
    } else {
        oc_kv_wait_cancel(&r->next_admission);
    }
}

bool oc_kv_queue_join(struct oc_kv_requests *r, struct oc_kv_queued *queued) {
    struct oc_kv_applicant *a = &queued->applicant;
    const struct oc_kv_charge need = a->measure(a);

    if (oc_kv_admission_try(&r->admission, a, need)) {
        return false;
    }
    oc_kv_admission_join(&r->admission, a, need, oc_kv_requests_now(r));
    oc_kv_requests_budget_changed(r);
    return true;
}

void oc_kv_queue_leave(struct oc_kv_requests *r, struct oc_kv_applicant *a) {
    oc_kv_admission_end(&r->admission, a, oc_kv_requests_now(r));
    oc_kv_requests_budget_changed(r);
}

/* ---- setting up ---- */

static void on_unpinned(void *requests, const struct oc_kv_store_event *e) {
    (void)e; /* any block may be the one that was in the way */
    oc_kv_requests_signal(requests, OC_KV_SIGNAL_UNPIN);
}

static void on_moved(void *requests) {
    oc_kv_requests_signal(requests, OC_KV_SIGNAL_MOVE);
}

void oc_kv_requests_init(struct oc_kv_requests *r, const struct oc_kv_requests_ops *ops,
                         struct oc_kv_store *store, struct oc_kv_queue_config cfg) {
    *r = (struct oc_kv_requests){.ops = ops, .cfg = cfg, .store = store, .step_ns = UINT64_MAX};
    oc_kv_admission_init(&r->admission);
    oc_kv_wait_init(&r->next_admission, admit_next);
    oc_map_init(&r->arrivals, ARRIVALS_MAX, oc_kv_store_seed(store));
    oc_list_init(&r->background);
    oc_list_init(&r->sliders);
    oc_list_init(&r->waiting_saves);
    oc_list_init(&r->waits);
    oc_kv_store_listen(store, OC_KV_ON_UNPINNED, &r->unpins, on_unpinned, r);
}

void oc_kv_requests_done(struct oc_kv_requests *r) {
    oc_kv_listener_stop(&r->unpins);
    r->awaited = 0;
    oc_map_done(&r->arrivals); /* a fill that ends later finds it empty */
}

void oc_kv_requests_add_tier(struct oc_kv_requests *r, struct oc_kv_tier *tier) {
    if (tier->ops == NULL) {
        return;
    }
    OC_CHECK(r->tier_count < OC_KV_TIERS_MAX && tier->ops->source > OC_KV_FROM_DRAM);
    size_t at = r->tier_count++;
    for (; at > 0 && r->tiers[at - 1]->ops->source > tier->ops->source; at--) {
        r->tiers[at] = r->tiers[at - 1];
    }
    r->tiers[at] = tier;
    tier->requests = r;
}

void oc_kv_requests_set_pooling(struct oc_kv_requests *r, struct oc_kv_pooling *pooling) {
    r->pooling = pooling;
    pooling->on_room = on_moved;
    pooling->on_room_arg = r;
}
