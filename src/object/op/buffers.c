/* Buffers and jobs that are not there at once. A bounded list of waiters per worker is served, the
 * connections in turns, at the end of each turn and, as buffers also come back on other threads, by
 * a timer that runs only while somebody waits. */
#include "base/minmax.h"
#include "object/op/service.h"

#define RETRY_MS    5
#define TURN_PART   16u
#define STARVING_NS OC_NS_PER_S
#define BEGUN_WAITS 60u /* times as long */

static void timer_fired(struct oc_timer *timer) {
    oc_svc_buffers_turn(OC_CONTAINER(timer, struct oc_svc_worker, timer));
}

void oc_svc_buffers_init(struct oc_svc_worker *w) {
    for (int size = 0; size < OC_SVC_BLOCKS; size++) {
        oc_list_init(&w->waiting[size]);
    }
    oc_list_init(&w->refused);
    oc_list_init(&w->dropped);
    oc_list_init(&w->loans);
    oc_list_init(&w->outlets);
    oc_timer_init(&w->timer, w->loop, timer_fired);
}

void oc_svc_buffers_done(struct oc_svc_worker *w) {
    OC_CHECK(w->waiting_count == 0 && oc_list_empty(&w->refused));
    OC_CHECK(oc_list_empty(&w->loans) && oc_list_empty(&w->outlets));
    oc_timer_done(&w->timer);
}

static bool somebody_waits(const struct oc_svc_worker *w) {
    return w->waiting_count > 0 || !oc_list_empty(&w->refused) || !oc_list_empty(&w->dropped) ||
           !oc_list_empty(&w->loans);
}

/* Without the timer (out of memory for it) the turns themselves are what serves. */
void oc_svc_buffers_due(struct oc_svc_worker *w) {
    if (!oc_timer_running(&w->timer)) {
        (void)OC_COUNT(oc_timer_start(&w->timer, RETRY_MS, RETRY_MS) == 0);
    }
}

/* ---- the workers' shares in a pool ---- */

static struct oc_svc_share *share_of(const struct oc_svc *s, unsigned worker,
                                     enum oc_svc_block size) {
    return &s->shares[worker * OC_SVC_BLOCKS + size];
}

static uint64_t served(const struct oc_svc_share *share) {
    return atomic_load_explicit(&share->served, memory_order_relaxed);
}

/* The least that another worker with waiters was served; UINT64_MAX: no other has any. */
static uint64_t least_of_others(const struct oc_svc_worker *w, enum oc_svc_block size) {
    const struct oc_svc *s = w->svc;
    uint64_t least = UINT64_MAX;

    if (atomic_load_explicit(&s->waiting, memory_order_relaxed) == 0) {
        return least; /* the usual case */
    }
    for (unsigned i = 0; i < s->cfg.workers; i++) {
        const struct oc_svc_share *share = share_of(s, i, size);

        if (i != w->index && atomic_load_explicit(&share->waiting, memory_order_relaxed) > 0 &&
            served(share) < least) {
            least = served(share);
        }
    }
    return least;
}

/* Buffers come back where they were used, so without turns a worker whose peers take the most would
 * keep them all. Who is not at its turn leaves the buffer to the other, which looks within
 * RETRY_MS. A turn lasts for a part of the pool, or buffers that come back at once would be handed
 * out only one per look. */
static bool my_turn(const struct oc_svc_worker *w, enum oc_svc_block size) {
    uint64_t lead = size == OC_SVC_BULK ? w->svc->bulk_blocks / TURN_PART : 0;

    return oc_excess(served(share_of(w->svc, w->index, size)), lead) <= least_of_others(w, size);
}

static void join(struct oc_svc_worker *w, enum oc_svc_block size) {
    struct oc_svc_share *share = share_of(w->svc, w->index, size);
    uint64_t least = least_of_others(w, size);

    /* Nobody saves up turns while it has no use for them. */
    if (oc_list_empty(&w->waiting[size]) && least != UINT64_MAX && served(share) < least) {
        atomic_store_explicit(&share->served, least, memory_order_relaxed);
    }
    atomic_fetch_add_explicit(&share->waiting, 1, memory_order_relaxed);
    atomic_fetch_add_explicit(&w->svc->waiting, 1, memory_order_relaxed);
}

/* ---- buffers ---- */

static bool others_wait(const struct oc_svc_worker *w, enum oc_svc_block size) {
    return !oc_list_empty(&w->waiting[size]) || least_of_others(w, size) != UINT64_MAX;
}

struct oc_block *oc_svc_block_get(struct oc_svc_worker *w, enum oc_svc_block size) {
    return others_wait(w, size) ? NULL : oc_block_get(w->svc->pools[size]);
}

static struct oc_block *take_all(struct oc_blockpool *pool, struct oc_svc_waiter *waiter) {
    unsigned n = 0;

    while (n < waiter->extra_count && (waiter->extras[n] = oc_block_get(pool)) != NULL) {
        n++;
    }
    struct oc_block *first = n == waiter->extra_count ? oc_block_get(pool) : NULL;
    while (first == NULL && n > 0) {
        oc_block_put(waiter->extras[--n]);
    }
    return first;
}

struct oc_block *oc_svc_blocks_get(struct oc_svc_worker *w, struct oc_svc_waiter *waiter,
                                   enum oc_svc_block size) {
    return others_wait(w, size) ? NULL : take_all(w->svc->pools[size], waiter);
}

static bool is_scarce(struct oc_blockpool *pool) {
    struct oc_blockpool_stats stats;

    oc_blockpool_stats(pool, &stats);
    return stats.in_use_bytes > stats.limit_bytes / 2;
}

bool oc_svc_buffers_scarce(struct oc_svc_worker *w) {
    return is_scarce(w->svc->pools[OC_SVC_BULK]);
}

bool oc_svc_large_scarce(const struct oc_svc *s) {
    return is_scarce(s->pools[OC_SVC_LARGE]);
}

static struct oc_svc_waiter *waiter_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_svc_waiter, link);
}

static void leave(struct oc_svc_worker *w, struct oc_svc_waiter *waiter) {
    oc_list_remove(&waiter->link);
    --*waiter->others;
    if (waiter->token_others != NULL) {
        --*waiter->token_others;
    }
    w->waiting_count--;
    if (waiter->begun) {
        w->begun_count--;
    }
    atomic_fetch_sub_explicit(&share_of(w->svc, w->index, waiter->size)->waiting, 1,
                              memory_order_relaxed);
    atomic_fetch_sub_explicit(&w->svc->waiting, 1, memory_order_relaxed);
    oc_svc_count(w->svc, OC_SVC_X_buffer_waiting, -1);
}

/* False: nobody has waiting calls to spare. */
static bool make_place(struct oc_svc_worker *w, struct oc_list *list, uint64_t round) {
    struct oc_list *link = list->prev;

    if (w->waiting_count - w->begun_count < w->svc->cfg.max_waiters) {
        return true;
    }
    while (link != list && waiter_of(link)->begun) {
        link = link->prev;
    }
    if (link == list || waiter_of(link)->round <= round) {
        return false;
    }
    struct oc_svc_waiter *last = waiter_of(link);
    leave(w, last);
    last->dropped = true;
    oc_list_push_back(&w->dropped, &last->link);
    return true;
}

int oc_svc_wait(struct oc_svc_worker *w, struct oc_svc_waiter *waiter, const struct oc_op *op,
                enum oc_svc_block size) {
    struct oc_list *list = &w->waiting[size];
    struct oc_list *before;

    /* It is served one round later for each waiter of its connection, and for each waiting
     * connection of its token. */
    waiter->others = op->waiting != NULL ? op->waiting : &w->own_waiting;
    waiter->round = *waiter->others + w->token_waiting[op->holder.slot] +
                    (oc_list_empty(list) ? 0 : waiter_of(list->next)->round);
    if (!waiter->begun && !make_place(w, list, waiter->round)) {
        oc_svc_count(w->svc, OC_SVC_X_buffer_refused, 1);
        return OC_E_EXHAUSTED;
    }
    oc_svc_count(w->svc, OC_SVC_X_buffer_waits, 1);
    waiter->size = size;
    waiter->dropped = false;
    join(w, size);
    waiter->since_ns = oc_loop_now(w->loop).mono_ns;
    waiter->deadline_ns =
        waiter->since_ns + w->svc->cfg.wait_ms * OC_NS_PER_MS * (waiter->begun ? BEGUN_WAITS : 1);
    before = list->prev;
    while (before != list && waiter_of(before)->round > waiter->round) {
        before = before->prev;
    }
    oc_list_insert_before(before->next, &waiter->link);
    waiter->token_others = NULL;
    if (++*waiter->others == 1 && op->holder.count > 1) {
        waiter->token_others = &w->token_waiting[op->holder.slot];
        ++*waiter->token_others;
    }
    w->waiting_count++;
    if (waiter->begun) {
        w->begun_count++;
    }
    oc_svc_count(w->svc, OC_SVC_X_buffer_waiting, 1);
    oc_svc_buffers_due(w);
    return 0;
}

void oc_svc_wait_cancel(struct oc_svc_worker *w, struct oc_svc_waiter *waiter) {
    if (oc_list_empty(&waiter->link)) {
        return;
    }
    if (waiter->dropped) {
        oc_list_remove(&waiter->link);
    } else {
        leave(w, waiter);
    }
}

void oc_svc_submit(struct oc_svc_worker *w, struct oc_movers *movers, struct oc_svc_task *task) {
    task->movers = movers;
    if (!oc_list_empty(&w->refused) || oc_movers_submit(movers, w->loop, &task->job) != 0) {
        oc_list_push_back(&w->refused, &task->link);
        oc_svc_buffers_due(w);
    }
}

static void submit_refused(struct oc_svc_worker *w) {
    struct oc_list *first;

    while ((first = oc_list_pop_front(&w->refused)) != NULL) {
        struct oc_svc_task *task = OC_CONTAINER(first, struct oc_svc_task, link);

        if (oc_movers_submit(task->movers, w->loop, &task->job) != 0) {
            oc_list_push_front(&w->refused, &task->link);
            return;
        }
    }
}

static void give_up(struct oc_svc_worker *w, struct oc_svc_waiter *waiter) {
    oc_svc_wait_cancel(w, waiter);
    oc_svc_count(w->svc, OC_SVC_X_buffer_refused, 1);
    waiter->gave_up(waiter);
}

/* The first whose time is over; they stand in the order of rounds, not of time. Sets *starving if
 * one before it has waited long. */
static struct oc_svc_waiter *overdue(struct oc_list *list, uint64_t now_ns, bool *starving) {
    oc_list_each (link, list) {
        if (now_ns >= waiter_of(link)->deadline_ns) {
            return waiter_of(link);
        }
        *starving = *starving || now_ns >= waiter_of(link)->since_ns + STARVING_NS;
    }
    return NULL;
}

/* A waiter may begin to wait anew when it is served: whoever joins meanwhile is left for the next
 * turn. Returns whether one has long waited for what slow clients hold. */
static bool serve(struct oc_svc_worker *w, enum oc_svc_block size, uint64_t now_ns) {
    struct oc_list *list = &w->waiting[size];
    struct oc_svc_waiter *late;
    bool starving = false;

    for (size_t n = w->waiting_count; n > 0 && !oc_list_empty(list) && my_turn(w, size); n--) {
        struct oc_svc_waiter *waiter = waiter_of(list->next);
        struct oc_block *block = take_all(w->svc->pools[size], waiter);

        if (block == NULL) {
            break;
        }
        oc_svc_wait_cancel(w, waiter);
        atomic_fetch_add_explicit(&share_of(w->svc, w->index, size)->served, 1,
                                  memory_order_relaxed);
        waiter->got(waiter, block);
    }
    while ((late = overdue(list, now_ns, &starving)) != NULL) {
        give_up(w, late);
    }
    return starving && (size != OC_SVC_BULK || oc_svc_nearly_all_pinned(w->svc));
}

static void set_starving(struct oc_svc_worker *w, bool starving) {
    if (starving && !w->starving) {
        atomic_fetch_add_explicit(&w->svc->starving, 1, memory_order_relaxed);
    } else if (!starving && w->starving) {
        atomic_fetch_sub_explicit(&w->svc->starving, 1, memory_order_relaxed);
    }
    w->starving = starving;
}

void oc_svc_buffers_turn(struct oc_svc_worker *w) {
    bool starving = false;

    if (!somebody_waits(w) && !oc_timer_running(&w->timer)) {
        return;
    }
    oc_svc_loans_turn(w);
    submit_refused(w);
    while (!oc_list_empty(&w->dropped)) {
        give_up(w, waiter_of(w->dropped.next));
    }
    for (int size = 0; size < OC_SVC_BLOCKS; size++) {
        starving = serve(w, (enum oc_svc_block)size, oc_loop_now(w->loop).mono_ns) || starving;
    }
    set_starving(w, starving);
    if (!somebody_waits(w)) {
        oc_timer_stop(&w->timer);
    }
}
