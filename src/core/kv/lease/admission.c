/* Each call of oc_kv_admission_next is one pass over the queue, from the oldest query on. */
#include "core/kv/lease/admission.h"

#include "base/clock.h"
#include "base/minmax.h"
#include "base/plant.h"

/* The end of one query makes all later ones stale. This pause between their measurements keeps a
 * long queue from taking over the thread. */
#define MEASURE_PAUSE_NS (20 * OC_NS_PER_MS)

/* What the older queries of a pass are waiting for. */
struct pass {
    uint64_t number;
    uint64_t shares; /* a bit for each tenant that waits for the manager's budget */
    bool measured;
};
static_assert(OC_KV_SHARES_MAX <= 64, "one bit for each");

void oc_kv_admission_init(struct oc_kv_admission *q) {
    *q = (struct oc_kv_admission){0};
    oc_list_init(&q->waiting);
}

/* What it needs beyond its reservation. */
static struct oc_kv_charge missing(const struct oc_kv_applicant *a) {
    const struct oc_kv_charge *has = &a->lease->reserved;

    return (struct oc_kv_charge){
        a->need.manager > has->manager ? a->need.manager - has->manager : 0,
        a->need.instance > has->instance ? a->need.instance - has->instance : 0};
}

bool oc_kv_admission_fits(const struct oc_kv_applicant *a) {
    const struct oc_kv_charge more = missing(a), room = oc_kv_lease_available(a->lease);

    return more.manager <= room.manager && more.instance <= room.instance;
}

static struct oc_kv_applicant *applicant_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_applicant, link);
}

void oc_kv_admission_fill(struct oc_kv_admission *q, struct oc_kv_applicant *a) {
    OC_CHECK(!a->filling);
    a->filling = true;
    q->filling++;
    oc_list_each (it, &q->waiting) {
        if (applicant_of(it)->awaited >= a->number) {
            applicant_of(it)->older_filling++;
        }
    }
}

static void admit(struct oc_kv_admission *q, struct oc_kv_applicant *a, bool passes) {
    if (passes) {
        a->lease->passed += missing(a).manager;
        a->lease->manager->passed += missing(a).manager;
    }
    oc_kv_admission_fill(q, a);
    oc_kv_lease_reserve(a->lease, a->need);
}

void oc_kv_admission_grant(struct oc_kv_admission *q, struct oc_kv_applicant *a) {
    a->lease->number = a->number = ++q->arrivals;
    admit(q, a, false);
}

bool oc_kv_admission_try(struct oc_kv_admission *q, struct oc_kv_applicant *a,
                         struct oc_kv_charge need) {
    const struct oc_kv_charge ceiling = oc_kv_lease_ceiling(a->lease);

    a->need = need;
    if (q->count > 0 || !oc_kv_admission_fits(a) ||
        need.manager > oc_kv_admission_cap(ceiling.manager) ||
        need.instance > oc_kv_admission_cap(ceiling.instance)) {
        return false;
    }
    oc_kv_admission_grant(q, a);
    return true;
}

static bool holds_any(const struct oc_kv_lease *l) {
    return l->count > 0 || (l->reserved.manager | l->reserved.instance) != 0;
}

static void await_all(const struct oc_kv_admission *q, struct oc_kv_applicant *a) {
    a->awaited = q->arrivals;
    a->older_filling = q->filling;
}

void oc_kv_admission_join(struct oc_kv_admission *q, struct oc_kv_applicant *a,
                          struct oc_kv_charge need, uint64_t now_ns) {
    OC_CHECK(!a->filling && a->lease->manager != NULL);
    a->need = need;
    await_all(q, a);
    a->joined_after = q->arrivals;
    if (!holds_any(a->lease) || a->lease->number == 0) {
        a->lease->number = ++q->arrivals;
    }
    a->number = a->lease->number;
    a->joined_ns = a->moved_ns = now_ns;
    oc_list_insert_before(holds_any(a->lease) ? q->waiting.next : &q->waiting, &a->link);
    q->count++;
}

/* Whether it would take bytes that an older query is waiting for. */
static bool is_behind(const struct pass *p, const struct oc_kv_applicant *a) {
    const struct oc_kv_lease *l = a->lease;
    const struct oc_kv_ration *r = l->rations != NULL ? &l->rations->bytes : NULL;
    bool own_part = r != NULL && (p->shares >> l->share & 1) == 0 &&
                    r->used[l->share] + missing(a).manager <= r->reserved[l->share];

    return l->instance->blocked_pass == p->number || (p->shares != 0 && !own_part);
}

static bool may_pass(const struct oc_kv_applicant *a) {
    const struct oc_kv_charge more = missing(a), ceiling = oc_kv_lease_ceiling(a->lease);

    return (more.manager == 0 || a->lease->manager->passed + more.manager <= ceiling.manager / 8) &&
           more.instance <= ceiling.instance / 8;
}

static bool may_go(const struct pass *p, const struct oc_kv_applicant *a) {
    return oc_kv_admission_fits(a) && (!is_behind(p, a) || may_pass(a));
}

static uint64_t give_up_ns(const struct oc_kv_applicant *a) {
    if (a->older_filling > 0) {
        return a->deadline_ns; /* the queue has not stalled while an older query reads */
    }
    return oc_min(a->deadline_ns, a->moved_ns + a->stall_ns);
}

static bool has_waited_enough(const struct oc_kv_applicant *a, uint64_t now_ns) {
    return now_ns >= give_up_ns(a) || OC_PLANT(KV_BUDGET_MISSES);
}

static void block_later_ones(struct pass *p, const struct oc_kv_applicant *a) {
    if (missing(a).instance > oc_kv_lease_available(a->lease).instance ||
        a->lease->instance->blocked_pass == p->number) {
        a->lease->instance->blocked_pass = p->number;
    } else {
        p->shares |= UINT64_C(1) << a->lease->share;
    }
}

static void leave(struct oc_kv_admission *q, struct oc_kv_applicant *a) {
    OC_CHECK(q->count > 0);
    oc_list_remove(&a->link);
    q->count--;
}

/* When an older lease gives bytes back, newer queries that went ahead may be all that is left in
 * the way, so they are awaited too. Older leases are finite in number, so a stream of new queries
 * cannot prolong a wait. */
static void note_refunds(struct oc_kv_admission *q, uint64_t now_ns) {
    struct oc_kv_budget *manager = applicant_of(q->waiting.next)->lease->manager;

    if (manager->oldest_refund == 0) {
        return;
    }
    oc_list_each (it, &q->waiting) {
        struct oc_kv_applicant *a = applicant_of(it);

        if (manager->oldest_refund <= a->joined_after) {
            await_all(q, a);
        }
        if (manager->oldest_refund <= a->awaited) {
            a->moved_ns = now_ns;
        }
    }
    manager->oldest_refund = 0;
}

struct oc_kv_applicant *oc_kv_admission_next(struct oc_kv_admission *q, uint64_t now_ns) {
    struct pass p = {.number = ++q->pass};

    if (q->count > 0) {
        note_refunds(q, now_ns);
    }
    oc_list_each (it, &q->waiting) {
        struct oc_kv_applicant *a = applicant_of(it);

        /* Measuring takes a lookup for each key, so a pass does it for one query. */
        if (!p.measured && a->stale) {
            a->need = a->measure(a);
            a->stale = false;
            p.measured = true;
        }
        /* Blocks that it shares may have been released since, and it must reserve those too. */
        if (may_go(&p, a)) {
            a->need = a->measure(a);
        }
        bool goes = may_go(&p, a);
        if (goes || has_waited_enough(a, now_ns)) {
            leave(q, a);
            a->gave_up = !goes;
            a->lease->gave_up = !goes && !holds_any(a->lease);
            if (goes) {
                admit(q, a, is_behind(&p, a));
            } else if (!a->all_or_nothing) {
                oc_kv_lease_reserve(a->lease, a->need);
            }
            return a;
        }
        block_later_ones(&p, a);
    }
    return NULL;
}

uint64_t oc_kv_admission_due_ns(struct oc_kv_admission *q, uint64_t now_ns) {
    uint64_t due_ns = UINT64_MAX;

    oc_list_each (it, &q->waiting) {
        const struct oc_kv_applicant *a = applicant_of(it);

        due_ns = oc_min(due_ns, give_up_ns(a));
        if (a->stale) {
            due_ns = oc_min(due_ns, now_ns + MEASURE_PAUSE_NS);
        }
    }
    return due_ns;
}

void oc_kv_admission_end(struct oc_kv_admission *q, struct oc_kv_applicant *a, uint64_t now_ns) {
    if (a->link.next != NULL && !oc_list_empty(&a->link)) {
        leave(q, a);
    }
    if (!a->filling) {
        return;
    }
    OC_CHECK(q->filling > 0);
    a->filling = false;
    q->filling--;
    oc_list_each (it, &q->waiting) {
        struct oc_kv_applicant *later = applicant_of(it);

        if (later->awaited >= a->number) {
            later->older_filling--;
            later->moved_ns = now_ns;
            later->stale = true;
        }
    }
}
