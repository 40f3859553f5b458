/* The count of pinned buffers, the workers' loans, and the outlets. */
#include "object/op/slow.h"

#include "object/op/service.h"

/* Of the bulk pool, in eighths. Pinned buffers give way to outlets as their downloads go on, and
 * the rest is for loans. */
#define OUTLETS_EIGHTHS    6u
#define NEARLY_ALL_EIGHTHS 7u

#define LOAN_NS       (50 * OC_NS_PER_MS)
#define SHORT_LOAN_NS (2 * OC_NS_PER_MS)

#define GROUP_OUTLETS 16u

/* It lies in its own block. */
struct oc_svc_outlets {
    struct oc_list link; /* in the worker's list while one is free */
    struct oc_list free;
    struct oc_svc_worker *w;
    struct oc_block *block;
    unsigned taken;
    struct oc_svc_outlet outlets[GROUP_OUTLETS];
};
static_assert(sizeof(struct oc_svc_outlets) <= OC_SVC_BULK_BLOCK, "a group fits in a bulk buffer");

/* False: the count has reached so many eighths of the pool. */
static bool count_up(const struct oc_svc *s, _Atomic unsigned *count, unsigned eighths) {
    if (atomic_fetch_add_explicit(count, 1, memory_order_relaxed) < s->bulk_blocks * eighths / 8) {
        return true;
    }
    atomic_fetch_sub_explicit(count, 1, memory_order_relaxed);
    return false;
}

/* ---- pinned buffers ---- */

bool oc_svc_pin(struct oc_svc *s, enum oc_svc_pin_limit limit) {
    return count_up(s, &s->pinned, limit);
}

void oc_svc_pin_anyway(struct oc_svc *s) {
    atomic_fetch_add_explicit(&s->pinned, 1, memory_order_relaxed);
}

void oc_svc_unpin(struct oc_svc *s) {
    OC_CHECK(atomic_fetch_sub_explicit(&s->pinned, 1, memory_order_relaxed) > 0);
}

bool oc_svc_too_many_pinned(const struct oc_svc *s, enum oc_svc_pin_limit limit) {
    return atomic_load_explicit(&s->pinned, memory_order_relaxed) > s->bulk_blocks * limit / 8;
}

bool oc_svc_nearly_all_pinned(const struct oc_svc *s) {
    return atomic_load_explicit(&s->pinned, memory_order_relaxed) >
           s->bulk_blocks * NEARLY_ALL_EIGHTHS / 8;
}

/* ---- loans ---- */

void oc_svc_loan_begin(struct oc_svc_worker *w, struct oc_svc_loan *loan) {
    loan->since_ns = oc_loop_now(w->loop).mono_ns;
    oc_list_remove(&loan->link);
    oc_list_push_back(&w->loans, &loan->link);
    oc_svc_buffers_due(w);
}

void oc_svc_loans_turn(struct oc_svc_worker *w) {
    bool wanted = atomic_load_explicit(&w->svc->waiting, memory_order_relaxed) > 0;
    uint64_t term_ns = wanted ? SHORT_LOAN_NS : LOAN_NS;
    uint64_t now_ns = oc_loop_now(w->loop).mono_ns;

    while (!oc_list_empty(&w->loans)) {
        struct oc_svc_loan *loan = OC_CONTAINER(w->loans.next, struct oc_svc_loan, link);

        if (now_ns < loan->since_ns + term_ns) {
            return;
        }
        oc_svc_loan_end(loan);
        loan->recall(loan);
    }
}

/* ---- outlets ---- */

struct oc_svc_outlet *oc_svc_outlet_take(struct oc_svc_worker *w) {
    if (oc_list_empty(&w->outlets)) {
        return NULL;
    }
    struct oc_svc_outlets *group = OC_CONTAINER(w->outlets.next, struct oc_svc_outlets, link);
    struct oc_list *first = oc_list_pop_front(&group->free);

    OC_CHECK(first != NULL);
    if (++group->taken == GROUP_OUTLETS) {
        oc_list_remove(&group->link);
    }
    return OC_CONTAINER(first, struct oc_svc_outlet, link);
}

struct oc_svc_outlet *oc_svc_outlet_make(struct oc_svc_worker *w, struct oc_block *block) {
    struct oc_svc_outlets *group = (struct oc_svc_outlets *)(void *)block->data;

    if (!count_up(w->svc, &w->svc->outlet_blocks, OUTLETS_EIGHTHS)) {
        return NULL;
    }
    oc_svc_pin_anyway(w->svc);
    group->w = w;
    group->block = block;
    group->taken = 0;
    oc_list_init(&group->free);
    for (unsigned i = 0; i < GROUP_OUTLETS; i++) {
        group->outlets[i].group = group;
        oc_list_init(&group->outlets[i].link);
        oc_list_push_back(&group->free, &group->outlets[i].link);
    }
    oc_list_init(&group->link);
    oc_list_push_back(&w->outlets, &group->link);
    return oc_svc_outlet_take(w);
}

void oc_svc_outlet_put(struct oc_svc_outlet *outlet) {
    struct oc_svc_outlets *group = outlet->group;
    struct oc_svc *s = group->w->svc;

    OC_CHECK(group->taken > 0);
    if (group->taken == GROUP_OUTLETS) {
        oc_list_push_front(&group->w->outlets, &group->link); /* so that emptier ones drain */
    }
    oc_list_push_back(&group->free, &outlet->link);
    if (--group->taken == 0) {
        oc_list_remove(&group->link);
        atomic_fetch_sub_explicit(&s->outlet_blocks, 1, memory_order_relaxed);
        oc_svc_unpin(s);
        oc_block_put(group->block);
    }
}
