/* All fetches together: the queue for tickets, and the tick that
 * judges their peers. Waiters are woken only after a walk over the fetches, because they start
 * and leave others. */
#include <stdlib.h>

#include "base/minmax.h"
#include "kv/transfer/fetch_int.h"

#define QUEUED_MAX    16384u
#define LONELY_MS     1000u /* an engine that has lost patience often asks again */
#define DRAIN_POLL_MS 5u

static struct oc_kv_fetch *fetch_at(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_fetch, link);
}

struct oc_kv_fetch *oc_kv_fetch_find(const struct oc_kv_fetcher *fetcher,
                                     const struct oc_kv_namespace *ns, struct oc_span hash,
                                     size_t *ret_index) {
    const struct oc_kv_arrival *a = oc_kv_arrival_find(&fetcher->tier, ns, hash);

    if (a == NULL) {
        return NULL;
    }
    struct oc_kv_fetch *f = OC_CONTAINER(a->fill, struct oc_kv_fetch, fill);
    if (oc_kv_peer_stalled(f->peer)) {
        return NULL;
    }
    *ret_index = (size_t)(a - f->arrivals);
    return f;
}

/* ---- measuring ---- */

#define SLOW_GRANT_NS (20 * OC_NS_PER_MS)

static uint64_t uncounted_bytes(const struct oc_kv_fetch *f) {
    return atomic_load_explicit(&f->read.received_bytes, memory_order_relaxed) - f->counted_bytes;
}

void oc_kv_peer_account(struct oc_kv_peer *peer) {
    uint64_t now_ns = oc_loop_now(peer->peers->transfer->loop).mono_ns, bytes = 0;

    oc_list_each (it, &peer->running) {
        struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, peer_link);
        uint64_t more = uncounted_bytes(f), settled = oc_min(more, f->pending_bytes);

        f->counted_bytes += more;
        f->pending_bytes -= settled;
        bytes += settled;
        if (more > 0) {
            f->idle_ticks = 0;
            f->active_ns = now_ns;
            oc_pulse_progressed(&peer->pulse);
        }
    }
    peer->pending_bytes -= bytes;
    oc_speed_add(&peer->speed, bytes, now_ns - peer->busy_ns, peer->pulse.rtt_ns, now_ns);
    peer->busy_ns = now_ns;
    peer->peers->received_bytes += bytes;
    oc_history_add(&peer->history, bytes, peer->peers->received_bytes, now_ns);
}

void oc_kv_fetcher_measure(struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner) {
    struct oc_kv_peer *peer = oc_kv_peer_find(&fetcher->peers, owner);

    if (peer != NULL && peer->fetches > 0 && peer->busy_ns != oc_kv_fetcher_now(fetcher)) {
        oc_kv_peer_account(peer);
    }
}

void oc_kv_fetch_retire(struct oc_kv_fetch *f) {
    oc_kv_fill_unlist(&f->fill);
    if (f->peer != NULL) {
        if (f->stage == OC_KV_READ) {
            oc_history_end_read(&f->peer->history); /* its report has counted the time */
        }
        oc_list_remove(&f->peer_link);
        f->peer->pending_bytes -= f->pending_bytes;
        if (f->polls) {
            f->peer->polling--;
        }
        OC_TAKE(f->peer)->fetches--;
    }
}

struct oc_fetch_progress oc_kv_fetch_measure(const struct oc_kv_fetch *f) {
    size_t blocks = f->stage == OC_KV_READ ? f->read.count : f->plan.keys.count;

    return (struct oc_fetch_progress){
        blocks * f->fill.ns->block_bytes,
        atomic_load_explicit(&f->read.received_bytes, memory_order_relaxed),
        f->fill.ns->block_bytes, oc_kv_fetcher_now(f->fetcher) - f->start_ns};
}

uint64_t oc_kv_fetch_progress(const struct oc_kv_fetch *f) {
    return f->stage + atomic_load_explicit(&f->read.received_bytes, memory_order_relaxed);
}

struct oc_kv_progress oc_kv_fetch_connection(const struct oc_kv_fetch *f) {
    struct oc_kv_progress progress = {0};

    if (f->peer == NULL) {
        return progress;
    }
    progress.rtt_ns = f->peer->history.base_rtt_ns;
    if (f->stage == OC_KV_AUTHORIZATION) { /* A late grant waits for the peer's disk or budget. */
        progress.is_open =
            oc_kv_fetcher_now(f->fetcher) - f->stage_ns > 2 * progress.rtt_ns + SLOW_GRANT_NS;
    } else if (f->stage == OC_KV_READ) {
        progress.is_open = oc_kv_fetch_measure(f).received_bytes > 0;
    }
    return progress;
}

const struct oc_kv_uuid *oc_kv_fetch_owner(const struct oc_kv_fetch *f) {
    return &f->owner.incarnation;
}

struct oc_speed_holder oc_kv_fetcher_holder(const struct oc_kv_fetcher *fetcher,
                                            const struct oc_kv_uuid *owner) {
    const struct oc_kv_peer *peer = oc_kv_peer_find(&fetcher->peers, owner);

    if (peer == NULL) {
        return (struct oc_speed_holder){0};
    }
    return (struct oc_speed_holder){.speed = peer->speed,
                                    .rtt_ns = peer->pulse.rtt_ns,
                                    .pending_bytes = peer->pending_bytes,
                                    .fetches = peer->fetches,
                                    .threads = fetcher->transfer->tcp->thread_count};
}

/* It has a waiter. The first is normally the query that started it. */
static struct oc_speed_fetch speed_fetch_of(const struct oc_kv_fetch *f) {
    const struct oc_kv_fetch_waiter *first =
        OC_CONTAINER(f->waiters.next, struct oc_kv_fetch_waiter, link);
    uint64_t now_ns = oc_kv_fetcher_now(f->fetcher);
    bool ungranted = f->stage == OC_KV_AUTHORIZATION && f->granted == 0;

    return (struct oc_speed_fetch){.query = &f->plan.query,
                                   .bytes = oc_kv_fetch_measure(f).bytes,
                                   .silent_ns = now_ns - f->active_ns,
                                   .ungranted_ns = ungranted ? now_ns - f->stage_ns : 0,
                                   .waits_for_room = first->waits_for_room};
}

struct oc_speed_holder oc_kv_fetcher_holder_for(const struct oc_kv_fetcher *fetcher,
                                                const struct oc_kv_uuid *owner,
                                                const struct oc_speed_query *query) {
    const struct oc_kv_peer *peer = oc_kv_peer_find(&fetcher->peers, owner);
    struct oc_speed_holder holder = oc_kv_fetcher_holder(fetcher, owner);

    if (peer == NULL) {
        return holder;
    }
    oc_list_each (it, &peer->running) {
        const struct oc_kv_fetch *f = OC_CONTAINER(it, struct oc_kv_fetch, peer_link);

        if (f->fill.ns->share != query->share) {
            holder.foreign_fetches++;
        }
        if (!oc_list_empty(&f->waiters)) {
            const struct oc_speed_fetch other = speed_fetch_of(f);

            oc_speed_count_ahead(&holder, query, &other);
        }
    }
    return holder;
}

bool oc_kv_fetcher_trusts(const struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner) {
    const struct oc_kv_peer *peer = oc_kv_peer_find(&fetcher->peers, owner);

    return peer == NULL ||
           (!oc_kv_peer_stalled(peer) && oc_kv_fetcher_now(fetcher) >= peer->avoid_ns);
}

bool oc_kv_fetcher_suspects(const struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner) {
    const struct oc_kv_peer *peer = oc_kv_peer_find(&fetcher->peers, owner);

    return peer != NULL && oc_kv_fetcher_now(fetcher) < peer->suspect_ns;
}

/* ---- waiters ---- */

void oc_kv_fetch_join(struct oc_kv_fetch *f, struct oc_kv_fetch_waiter *w) {
    OC_CHECK(w->first + w->count <= f->plan.keys.count);
    w->fetch = f;
    w->arrived = 0;
    f->lonely_ticks = 0;
    oc_list_push_back(&f->waiters, &w->link);
}

void oc_kv_fetch_leave(struct oc_kv_fetcher *fetcher, struct oc_kv_fetch_waiter *w) {
    struct oc_kv_fetch *f = OC_TAKE(w->fetch);

    oc_list_remove(&w->link);
    if (f != NULL && f->stage == OC_KV_READ) {
        oc_kv_fetch_seal(f, 0, true);
    } else if (f != NULL && f->source == NULL && oc_list_empty(&f->waiters)) {
        oc_kv_fetch_free(f);
    }
    while (w->arrived > 0) {
        oc_kv_block_unref(fetcher->transfer->store, w->blocks[--w->arrived]);
    }
}

void oc_kv_fetch_take_waiters(struct oc_kv_fetch *f, enum oc_kv_miss miss,
                              enum oc_kv_attempt attempt, struct oc_list *woken) {
    struct oc_list *link;

    while ((link = oc_list_pop_front(&f->waiters)) != NULL) {
        struct oc_kv_fetch_waiter *w = OC_CONTAINER(link, struct oc_kv_fetch_waiter, link);

        while (w->arrived < w->count &&
               oc_kv_arrival_sealed(&f->arrivals[w->first + w->arrived]) != NULL) {
            w->blocks[w->arrived] = f->arrivals[w->first + w->arrived].block;
            oc_kv_block_ref(f->fetcher->transfer->store, w->blocks[w->arrived++]);
        }
        w->fetch = NULL;
        w->grant_ns = f->grant_ns;
        w->miss = miss;
        w->attempt = w->arrived > 0 ? OC_KV_ATTEMPT_OK : attempt;
        w->referral = f->referral;
        oc_list_push_back(woken, link);
    }
}

void oc_kv_fetch_wake(struct oc_list *woken) {
    struct oc_list *link;

    while ((link = oc_list_pop_front(woken)) != NULL) {
        struct oc_kv_fetch_waiter *w = OC_CONTAINER(link, struct oc_kv_fetch_waiter, link);

        w->ended(w);
    }
}

/* ---- judging ---- */

/* Ends the waits, with what has arrived. It frees a fetch that has no ticket yet. */
static void release_waiters(struct oc_kv_fetch *f, enum oc_kv_attempt attempt,
                            struct oc_list *woken) {
    if (f->stage == OC_KV_READ) {
        oc_kv_fetch_seal(f, 0, true);
    }
    oc_kv_fetch_take_waiters(f, oc_kv_fetch_timeout(f), attempt, woken);
    if (f->source == NULL) {
        oc_kv_fetch_free(f);
    }
}

/* A read ends as soon as its transport can stop it, and an earlier stage with its call. */
static void cut(struct oc_kv_fetch *f, enum oc_kv_cut why, struct oc_list *woken) {
    f->cut = why;
    atomic_store(&f->read.cancelled, true);
    oc_kv_fill_unlist(&f->fill);
    release_waiters(f, why == OC_KV_CUT_STUCK ? OC_KV_ATTEMPT_FAILED : OC_KV_ATTEMPT_SLOW, woken);
}

void oc_kv_fetch_replace(struct oc_kv_fetch *f) {
    struct oc_speed *speed = &f->peer->speed;
    struct oc_list woken;

    oc_list_init(&woken);
    oc_kv_peer_account(f->peer);
    oc_speed_fetched(speed, speed->total_bytes - f->peer_bytes,
                     oc_kv_fetcher_now(f->fetcher) - f->start_ns, true);
    cut(f, OC_KV_CUT_NEEDLESS, &woken);
    oc_kv_fetch_wake(&woken);
}

static bool is_oversized(const struct oc_kv_fetch *f) {
    struct oc_fetch_progress progress = oc_kv_fetch_measure(f);

    progress.elapsed_ns = oc_kv_fetcher_now(f->fetcher) - f->stage_ns;
    return f->transport == OC_TRANSPORT_TCP && oc_speed_oversized(&progress);
}

static void judge(struct oc_kv_fetch *f, struct oc_list *woken) {
    const struct oc_pulse_limits *limits = &f->fetcher->transfer->limits;
    uint64_t now_ns = oc_kv_fetcher_now(f->fetcher);
    bool reads = f->stage == OC_KV_READ, cancellable = oc_transport_cancellable(f->transport);

    if (oc_list_empty(&f->waiters)) {
        f->lonely_ticks++;
    }
    if (reads) {
        f->idle_ticks++;
    }
    if (oc_kv_peer_stalled(f->peer)) {
        oc_kv_fill_stall(&f->fill);
    }
    if (reads && !cancellable &&
        (f->idle_ticks > limits->retry_ms / OC_PULSE_TICK_MS || now_ns > f->read.deadline_ns)) {
        oc_kv_fetch_take_waiters(f, OC_KV_MISS_TRANSFER_TIMEOUT, OC_KV_ATTEMPT_SLOW, woken);
        oc_kv_fetch_set_overdue(f);
    } else if (oc_kv_peer_stalled(f->peer) && !oc_list_empty(&f->waiters)) {
        release_waiters(f, OC_KV_ATTEMPT_FAILED, woken);
    } else if (oc_pulse_stuck(&f->peer->pulse, limits)) {
        f->peer->avoid_ns = now_ns + oc_pulse_pause_ms(&f->peer->pulse, limits) * OC_NS_PER_MS;
        cut(f, OC_KV_CUT_STUCK, woken);
    } else if (f->cut == OC_KV_UNCUT && reads && cancellable &&
               (f->lonely_ticks > LONELY_MS / OC_PULSE_TICK_MS || is_oversized(f))) {
        cut(f, OC_KV_CUT_NEEDLESS, woken);
    }
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_fetcher *fetcher = OC_CONTAINER(timer, struct oc_kv_fetcher, tick);
    struct oc_list *lists[] = {&fetcher->fetches, &fetcher->queued}, woken;

    oc_list_init(&woken);
    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each (it, lists[i]) {
            oc_kv_fetcher_measure(fetcher, oc_kv_fetch_owner(fetch_at(it)));
            oc_kv_peer_watch(fetch_at(it)->peer);
        }
    }
    if (!oc_kv_peers_tick(&fetcher->peers)) {
        oc_timer_stop(timer);
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(lists); i++) {
        oc_list_each_safe (it, tmp, lists[i]) {
            judge(fetch_at(it), &woken);
        }
    }
    oc_kv_fetch_wake(&woken);
}

static bool start_ticking(struct oc_kv_fetcher *fetcher) {
    return oc_timer_running(&fetcher->tick) ||
           oc_timer_start(&fetcher->tick, OC_PULSE_TICK_MS, OC_PULSE_TICK_MS) == 0;
}

bool oc_kv_fetcher_watch(struct oc_kv_fetcher *fetcher, const struct oc_kv_member *member) {
    struct oc_kv_peer *peer = oc_kv_peer_add(&fetcher->peers, member);

    if (peer == NULL || !start_ticking(fetcher)) {
        return true;
    }
    if (oc_list_empty(&peer->watch_link)) {
        peer->pulse.silent_ticks = 1; /* the caller's first tick */
    }
    oc_kv_peer_watch(peer);
    return oc_kv_peer_stalled(peer);
}

/* ---- tickets ---- */

static bool take_ticket(struct oc_kv_fetch *f) {
    struct oc_kv_fetcher *fetcher = f->fetcher;

    if ((f->source = oc_book_reserve(&fetcher->book, &f->plan.owner, &f->ticket)) == NULL) {
        return false;
    }
    fetcher->queued_count--;
    oc_list_remove(&f->link);
    oc_list_push_back(&fetcher->fetches, &f->link);
    oc_list_push_back(&f->peer->running, &f->peer_link);
    f->active_ns = oc_kv_fetcher_now(fetcher);
    oc_kv_gauge(fetcher->transfer->metrics, OC_KV_T_RECORDS, fetcher->book.records);
    return true;
}

static void on_dequeue(struct oc_timer *timer) {
    struct oc_kv_fetcher *fetcher = OC_CONTAINER(timer, struct oc_kv_fetcher, dequeue);

    oc_list_each_safe (it, tmp, &fetcher->queued) {
        struct oc_kv_fetch *f = fetch_at(it);
        enum oc_kv_miss miss = take_ticket(f) ? oc_kv_fetch_begin(f) : OC_KV_NO_MISS;

        if (miss != OC_KV_NO_MISS) {
            oc_kv_fetcher_ticket_freed(fetcher); /* its waiters may change the queue */
            oc_kv_fetch_finish(f, miss);
            return;
        }
    }
}

void oc_kv_fetcher_ticket_freed(struct oc_kv_fetcher *fetcher) {
    if (fetcher->queued_count > 0 && !fetcher->stopped) {
        (void)OC_COUNT(oc_timer_start(&fetcher->dequeue, 0, 0) == 0); /* or the next one does */
    }
}

bool oc_kv_fetcher_has_spare(const struct oc_kv_fetcher *fetcher, const struct oc_kv_uuid *owner,
                             unsigned held) {
    return oc_book_has_spare(&fetcher->book, owner, held);
}

static struct oc_kv_fetch *fetch_new(struct oc_kv_fetcher *fetcher, struct oc_kv_peer *peer,
                                     struct oc_kv_namespace *ns, const struct oc_kv_plan *plan) {
    size_t count = plan->keys.count, hash_bytes = oc_kv_keys_bytes(plan->keys);
    struct oc_kv_fetch *f =
        calloc(1, sizeof *f + count * (sizeof *f->arrivals + 1) + hash_bytes + plan->last.len);

    if (f == NULL) {
        return NULL;
    }
    uint8_t *key_bytes = (uint8_t *)(f->arrivals + count);
    f->fetcher = fetcher;
    f->peer = peer;
    f->owner = peer->member;
    oc_kv_fill_init(&f->fill, &fetcher->tier, ns, f->arrivals);
    f->fill.moved_in = plan->moved_in;
    for (struct oc_kv_keys keys = plan->keys; keys.count > 0;) {
        (void)oc_kv_fill_add(&f->fill,
                             oc_kv_keys_next(&keys)); /* it is listed once it has started */
    }
    oc_kv_wait_init(&f->pause, oc_kv_fetch_on_resume);
    f->plan = *plan;
    f->plan.keys.lengths = memcpy(key_bytes, plan->keys.lengths, count);
    f->plan.keys.hashes = memcpy(key_bytes + count, plan->keys.hashes, hash_bytes);
    if (plan->last.len > 0) {
        f->plan.last.p = memcpy(key_bytes + count + hash_bytes, plan->last.p, plan->last.len);
    }
    f->start_ns = oc_kv_fetcher_now(fetcher);
    f->pending_bytes = count * ns->block_bytes;
    f->peer_bytes = peer->speed.total_bytes;
    peer->speed.trials = plan->trial ? peer->speed.trials + 1 : 0;
    peer->pending_bytes += f->pending_bytes;
    if (peer->fetches++ == 0) {
        oc_pulse_resume(&peer->pulse, &fetcher->transfer->limits);
        peer->busy_ns = f->start_ns;
    }
    oc_list_init(&f->peer_link);
    oc_list_init(&f->waiters);
    oc_list_push_back(&fetcher->queued, &f->link);
    fetcher->queued_count++;
    oc_timer_init(&f->retry, fetcher->transfer->loop, oc_kv_fetch_on_retry);
    return f;
}

enum oc_kv_miss oc_kv_fetch_start(struct oc_kv_fetcher *fetcher, struct oc_kv_namespace *ns,
                                  const struct oc_kv_plan *plan, struct oc_kv_fetch **ret) {
    const struct oc_kv_transfer *t = fetcher->transfer;
    const struct oc_kv_member *owner = oc_kv_members_by_incarnation(t->members, &plan->owner);

    OC_CHECK(owner != NULL && !fetcher->stopped);
    struct oc_kv_peer *peer = oc_kv_peer_add(&fetcher->peers, owner);
    struct oc_kv_fetch *f =
        peer != NULL && fetcher->queued_count < QUEUED_MAX && start_ticking(fetcher)
            ? fetch_new(fetcher, peer, ns, plan)
            : NULL;
    if (f == NULL) {
        oc_kv_count(t->metrics, OC_KV_T_NO_RECORD, 0, 1);
        return OC_KV_MISS_TICKET_BUDGET;
    }
    /* While that timer runs, the free tickets are for those that were here first. */
    bool begins = !oc_timer_running(&fetcher->dequeue) && take_ticket(f);
    enum oc_kv_miss miss = begins ? oc_kv_fetch_begin(f) : OC_KV_NO_MISS;
    if (miss != OC_KV_NO_MISS) {
        oc_kv_fetch_free(f);
        return miss;
    }
    if (!begins) {
        oc_kv_count(t->metrics, OC_KV_T_TICKET_WAITS, 0, 1);
    }
    for (size_t i = 0; !plan->trial && i < f->fill.count; i++) {
        oc_kv_arrival_list(&f->arrivals[i]);
    }
    *ret = f;
    return OC_KV_NO_MISS;
}

/* ---- start and stop ---- */

void oc_kv_fetcher_init(struct oc_kv_fetcher *fetcher, const struct oc_kv_transfer *transfer) {
    *fetcher = (struct oc_kv_fetcher){.transfer = transfer};
    oc_book_init(&fetcher->book, oc_random_seed());
    oc_kv_peers_init(&fetcher->peers, transfer);
    oc_list_init(&fetcher->queued);
    oc_list_init(&fetcher->fetches);
    oc_list_init(&fetcher->closing);
    oc_list_init(&fetcher->discoveries);
    oc_timer_init(&fetcher->tick, transfer->loop, on_tick);
    oc_timer_init(&fetcher->dequeue, transfer->loop, on_dequeue);
}

static bool any_uncancellable(const struct oc_list *fetches) {
    oc_list_each (it, fetches) {
        if (!oc_transport_cancellable(fetch_at(it)->transport)) {
            return true;
        }
    }
    return false;
}

static void on_drain(struct oc_timer *timer) {
    struct oc_kv_fetcher *fetcher = OC_CONTAINER(timer, struct oc_kv_fetcher, drain);

    if (!(any_uncancellable(&fetcher->fetches) || any_uncancellable(&fetcher->closing)) ||
        oc_kv_fetcher_now(fetcher) > fetcher->drain_until_ns ||
        oc_timer_start(timer, DRAIN_POLL_MS, 0) != 0) {
        fetcher->drained(fetcher);
    }
}

void oc_kv_fetcher_drain(struct oc_kv_fetcher *fetcher, void (*drained)(struct oc_kv_fetcher *f)) {
    fetcher->drained = drained;
    fetcher->drain_until_ns = oc_kv_fetcher_now(fetcher) + OC_KV_RPC_MS * OC_NS_PER_MS;
    oc_timer_init(&fetcher->drain, fetcher->transfer->loop, on_drain);
    on_drain(&fetcher->drain);
}

static void drop_all(struct oc_list *fetches) {
    oc_list_each_safe (it, tmp, fetches) {
        struct oc_kv_fetch *f = fetch_at(it);

        OC_CHECK(oc_list_empty(&f->waiters));
        if (f->stage == OC_KV_READ) {
            atomic_store(&f->read.cancelled, true);
        } else {
            oc_kv_fetch_free(f);
        }
    }
}

void oc_kv_fetcher_stop(struct oc_kv_fetcher *fetcher) {
    fetcher->stopped = true;
    oc_timer_done(&fetcher->tick);
    oc_timer_done(&fetcher->dequeue);
    oc_kv_peers_stop(&fetcher->peers);
    drop_all(&fetcher->queued);
    drop_all(&fetcher->closing);
    drop_all(&fetcher->fetches);
}

void oc_kv_fetcher_done(struct oc_kv_fetcher *fetcher) {
    oc_book_done(&fetcher->book);
    oc_kv_peers_done(&fetcher->peers);
}
