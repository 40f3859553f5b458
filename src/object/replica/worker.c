/* A worker's oc_replica_io, and what it does when the layout changes. */
#include "object/replica/worker.h"

#include <stdlib.h>

#include "object/replica/request.h"

#define KEPT 1024u

struct wait {
    struct oc_timer timer;
    struct oc_svc_worker *w;
    struct oc_replica_timer *waiter;
};

static void waited(struct oc_timer *timer) {
    struct wait *wait = OC_CONTAINER(timer, struct wait, timer);
    struct oc_replica_timer *waiter = wait->waiter;

    wait->w->routes->live--;
    oc_timer_done(timer);
    free(wait);
    waiter->fire(waiter);
}

static int after(struct oc_replica_io *io, struct oc_replica_timer *timer, uint64_t ms) {
    struct oc_svc_worker *w = oc_replica_worker_of(io)->w;
    struct wait *wait = malloc(sizeof *wait);

    if (wait == NULL) {
        return OC_E_EXHAUSTED;
    }
    *wait = (struct wait){.w = w, .waiter = timer};
    oc_timer_init(&wait->timer, w->loop, waited);
    if (oc_timer_start(&wait->timer, ms, 0) != 0) {
        free(wait);
        return OC_E_EXHAUSTED;
    }
    w->routes->live++;
    return 0;
}

struct oc_replica_io *oc_replica_io_of(struct oc_svc_worker *w) {
    struct oc_replica_io *io = w->replica;

    if (io->replica == NULL) {
        io->replica = oc_svc_replica(w->svc);
    }
    return io->replica != NULL ? io : NULL;
}

/* A member that has stopped gracefully still answers what it was asked. */
static bool is_lost(const struct oc_layout_member *m) {
    return !m->up && m->presence != OC_PRESENCE_STOPPED;
}

static uint32_t count_lost(const struct oc_layout *l) {
    uint32_t lost = 0;

    for (uint32_t i = 0; i < l->count && !l->steady; i++) {
        lost += is_lost(&l->members[i]);
    }
    return lost;
}

void oc_watch_member(struct oc_svc_worker *w, struct oc_watched *watched, uint64_t member) {
    watched->member = member;
    watched->lost = member == OC_WATCH_ALL ? count_lost(w->replica->layout) : 0;
    oc_list_push_back(&oc_replica_worker_of(w->replica)->watched, &watched->link);
}

static bool is_affected(const struct oc_layout *l, const struct oc_watched *watched) {
    if (watched->member == OC_WATCH_ALL) {
        return count_lost(l) > watched->lost;
    }
    uint32_t member = oc_layout_find(l, watched->member);

    return member != OC_NO_MEMBER &&
           (watched->has_hint ? !l->members[member].up : is_lost(&l->members[member]));
}

static void on_news(struct oc_letter *letter) {
    struct oc_replica_worker *rw = OC_CONTAINER(letter, struct oc_replica_worker, news);
    struct oc_replica_io *io = oc_replica_io_of(rw->w);
    struct oc_list lost;

    atomic_store(&rw->told, false);
    struct oc_layout *l = oc_replica_layout(io);
    bool closed = atomic_load(&rw->w->svc->replication->closed); /* else there is a layout */

    if (!closed) { /* on failure it is tried again when a peer is needed */
        (void)oc_ring_peers_set_layout(&rw->w->routes->peers, l);
    }
    oc_list_init(&lost);
    oc_list_each_safe (it, next, &rw->watched) {
        if (closed || is_affected(l, OC_CONTAINER(it, struct oc_watched, link))) {
            oc_list_remove(it);
            oc_list_push_back(&lost, it);
        }
    }
    for (struct oc_list *it; (it = oc_list_pop_front(&lost)) != NULL;) {
        struct oc_watched *watched = OC_CONTAINER(it, struct oc_watched, link);

        watched->down(watched);
    }
}

void oc_replica_tell_workers(struct oc_svc *s) {
    pthread_mutex_lock(&s->attached);
    for (unsigned i = 0; i < s->cfg.workers; i++) {
        struct oc_svc_worker *w = s->workers[i];

        if (w != NULL && !atomic_exchange(&oc_replica_worker_of(w->replica)->told, true)) {
            oc_loop_post(w->loop, &oc_replica_worker_of(w->replica)->news);
        }
    }
    pthread_mutex_unlock(&s->attached);
}

static void on_linger(struct oc_timer *timer) {
    oc_exchange_flush(OC_CONTAINER(timer, struct oc_replica_worker, linger), true);
}

int oc_replica_worker_new(struct oc_svc_worker *w) {
    struct oc_replica_worker *rw = calloc(1, sizeof *rw);

    if (rw == NULL) {
        return OC_E_EXHAUSTED;
    }
    rw->io = (struct oc_replica_io){
        .ask = oc_exchange_ask,
        .tell = oc_exchange_tell,
        .push = oc_replica_push,
        .store = oc_replica_store,
        .after = after,
        .hello = oc_replica_send_hello,
        .save_vote = oc_replica_save_vote,
    };
    rw->w = w;
    rw->news.fn = on_news;
    oc_list_init(&rw->watched);
    oc_list_init(&rw->outboxes);
    oc_list_init(&rw->retired);
    oc_timer_init(&rw->linger, w->loop, on_linger);
    oc_pool_init(&rw->requests, OC_REPLICA_REQUEST_BYTES, 0, KEPT);
    oc_pool_init(&rw->stores, oc_replica_store_bytes(), 0, KEPT);
    w->replica = &rw->io;
    if (w->index + 1 == w->svc->cfg.workers && oc_replica_host_start(w) != 0) {
        free(rw);
        w->replica = NULL;
        return OC_E_EXHAUSTED;
    }
    return 0;
}

void oc_replica_worker_turn(struct oc_svc_worker *w) {
    struct oc_replica_worker *rw = oc_replica_worker_of(w->replica);

    oc_request_free_retired(rw);
    oc_exchange_flush(rw, false);
    if (w == w->svc->replication->host) {
        oc_replica_host_turn(w->svc->replication);
    }
}

size_t oc_replica_worker_live(const struct oc_svc_worker *w) {
    const struct oc_replication *rep = w->svc->replication;

    return (size_t)atomic_load(&oc_replica_worker_of(w->replica)->told) +
           (w == rep->host && (oc_timer_running(&rep->tick) || atomic_load(&rep->waking)));
}

void oc_replica_worker_free(struct oc_svc_worker *w) {
    struct oc_replica_worker *rw = oc_replica_worker_of(w->replica);

    if (w == w->svc->replication->host) {
        oc_replica_host_stop(w->svc->replication);
    }
    oc_request_free_retired(rw);
    oc_timer_done(&rw->linger);
    oc_pool_done(&rw->requests);
    oc_pool_done(&rw->stores);
    oc_ref_put(rw->io.layout != NULL ? &rw->io.layout->ref : NULL);
    free(rw);
    w->replica = NULL;
}
