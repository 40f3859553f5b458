/* The replica thread: it starts the machine, feeds it the gossip ring and ticks it. */
#include <stdlib.h>

#include "object/membership/membership.h"
#include "object/replica/worker.h"

#define ANNOUNCE_MS 2000u /* after a handover, for the other members to hear of it */
#define LINGER_MS   200u
#define STATS_EVERY 20u /* ticks between two looks at the store's counters */

/* ---- the machine's environment ---- */

static uint64_t now_ns(void *ctx) {
    (void)ctx;
    return oc_boot_ns();
}

static uint64_t wall_ns(void *ctx) {
    (void)ctx;
    return oc_clock_now(oc_clock_real()).wall_ns;
}

static void lock(void *ctx) {
    pthread_mutex_lock(&((struct oc_replication *)ctx)->lock);
}

static void unlock(void *ctx) {
    pthread_mutex_unlock(&((struct oc_replication *)ctx)->lock);
}

static void wake(void *ctx) {
    struct oc_replication *rep = ctx;

    if (!atomic_load(&rep->closed) && !atomic_exchange(&rep->waking, true)) {
        oc_loop_post(rep->host->loop, &rep->wake);
    }
}

static void event(void *ctx, bool warning, const char *what, struct oc_span member) {
    const struct oc_replication *rep = ctx;

    rep->options.event(rep->options.event_arg, warning, what, member);
}

/* ---- the ring ---- */

/* Empty while this node is not ACTIVE, or without memory. */
static struct oc_span own_tokens(const struct oc_ring_snapshot *view, struct oc_buf *out) {
    for (uint32_t i = 0; i < view->slot_count; i++) {
        if (view->slots[i].member == view->self &&
            oc_buf_append(out, &view->slots[i].token, sizeof(uint32_t)) != 0) {
            return OC_SPAN_EMPTY;
        }
    }
    return oc_buf_span(out);
}

static struct oc_replica *start(struct oc_replication *rep, struct oc_span addr,
                                struct oc_span tokens) {
    struct oc_svc *s = rep->svc;
    struct oc_replica_config cfg = rep->options.machine;
    struct oc_replica_env env = {rep, now_ns, wall_ns, lock, unlock, wake, .event = event};
    struct oc_objects_stats stats;
    struct oc_replica *machine = NULL;
    struct oc_buf journal;
    struct oc_buf vote;

    oc_replica_storage_env(&env);
    oc_objects_stats(s->cfg.objects, &stats);
    oc_buf_init(&journal, OC_REPLICA_FILE_MAX);
    oc_buf_init(&vote, OC_REPLICA_FILE_MAX);
    int rc = oc_replica_read_journal(s->cfg.disk, &journal);

    cfg.id = oc_span_str(s->cluster_cfg.node_id);
    cfg.addr = addr;
    cfg.zone = oc_span_str(rep->zone);
    cfg.tokens = tokens;
    cfg.journal = oc_buf_span(&journal);
    cfg.newest_stamp = oc_objects_newest_stamp(s->cfg.objects);
    cfg.wall_limit = oc_objects_newest_version(s->cfg.objects);
    cfg.empty = stats.keys == 0;
    /* Values from before replication are the only copies, so they are kept. */
    cfg.lost_writes = rc == 0 && oc_objects_lost_writes(s->cfg.objects);
    rc = rc != 0 && rc != OC_E_NOT_FOUND ? rc : oc_replica_read_vote(rep, &vote, &cfg.vote_damaged);
    cfg.vote = oc_buf_span(&vote);
    rc = rc != 0 ? rc : oc_replica_new(&cfg, &env, &machine);
    oc_buf_done(&vote);
    oc_buf_done(&journal);
    if (rc != 0 && !rep->start_failed) {
        event(rep, true,
              "cannot read coordinator/replica or coordinator/vote-*; this node is not ready",
              OC_SPAN_EMPTY);
    }
    rep->start_failed = rc != 0;
    return machine;
}

/* False: try again. */
static bool follow_ring(struct oc_replication *rep, const struct oc_ring_snapshot *view) {
    struct oc_replica *machine = atomic_load(&rep->machine);
    OC_CLEANUP(oc_free_ptr)
    struct oc_contact *contacts = calloc(view->member_count + 1, sizeof *contacts);
    struct oc_buf buf;
    size_t count = 0;

    if (contacts == NULL) {
        return false;
    }
    oc_buf_init(&buf, SIZE_MAX);
    struct oc_span tokens = own_tokens(view, &buf);

    if (tokens.len > 0 && machine == NULL) {
        machine = start(rep, view->members[view->self].addr, tokens);
    } else if (tokens.len > 0) {
        oc_replica_move(machine, view->members[view->self].addr, tokens);
    }
    oc_buf_done(&buf);
    if (machine == NULL) {
        return tokens.len == 0;
    }
    for (uint32_t i = 0; i < view->member_count; i++) {
        const struct oc_ring_member *member = &view->members[i];
        bool waiting = member->state == OC_RING_JOINING && member->fresh && member->addr.len > 0;

        if ((member->routed || waiting) && i != view->self) {
            contacts[count++] = (struct oc_contact){member->id, member->addr, waiting};
        }
    }
    oc_replica_set_contacts(machine, contacts, count);
    rep->contacts = (uint32_t)count;
    atomic_store(&rep->machine, machine);
    return true;
}

/* ---- ticks ---- */

static struct oc_membership_stats gossip_stats(struct oc_replication *rep) {
    struct oc_membership_stats stats = {0};

    pthread_mutex_lock(&rep->svc->attached);
    if (rep->svc->membership != NULL) {
        oc_membership_stats(rep->svc->membership, &stats);
    }
    pthread_mutex_unlock(&rep->svc->attached);
    return stats;
}

static void tell_gossip(struct oc_replication *rep, const struct oc_replica_status *status) {
    if (status->withdrawn == atomic_load(&rep->withdrawn) && rep->told_gossip &&
        status->cluster == rep->told_cluster) {
        return;
    }
    pthread_mutex_lock(&rep->svc->attached);
    if (rep->svc->membership != NULL) {
        oc_membership_set_held(rep->svc->membership, status->withdrawn);
        oc_membership_set_home(rep->svc->membership, status->cluster);
        atomic_store(&rep->withdrawn, status->withdrawn);
        rep->told_cluster = status->cluster;
        rep->told_gossip = true;
    }
    pthread_mutex_unlock(&rep->svc->attached);
}

static void publish_probes(struct oc_replication *rep, const struct oc_layout *l,
                           const struct oc_replica_status *status) {
    uint32_t live = rep->probes.ready ? 0 : (uint32_t)gossip_stats(rep).live;

    oc_probes_update(&rep->probes, l, status, live, oc_mono_ns());
    for (size_t i = 0; i < OC_PROBES; i++) {
        atomic_store(&rep->probe_failures[i], rep->probes.failures[i]);
    }
    atomic_store(&rep->ready, rep->probes.ready);
}

/* Gossip finds a node before the ring has it. */
static enum oc_seeds seeds_of(struct oc_replication *rep) {
    struct oc_membership_stats stats = gossip_stats(rep);

    if (!stats.found_seeds || stats.live > rep->contacts + 1) {
        return OC_SEEDS_MISSING;
    }
    if (!stats.has_seeds) {
        return OC_SEEDS_NONE;
    }
    if (stats.has_dead_seed) {
        return OC_SEEDS_DEAD;
    }
    return stats.seeds_run ? OC_SEEDS_RUNNING : OC_SEEDS_FOUND;
}

static void publish_status(struct oc_replication *rep, struct oc_replica_io *io) {
    const struct oc_svc_config *cfg = &rep->svc->cfg;
    struct oc_replica_status status;

    oc_replica_status(io->replica, &status);
    const struct oc_layout *l = oc_replica_layout(io); /* not older than the status */

    tell_gossip(rep, &status);
    if (status.saved) {
        /* The journal needs no sync first: a power loss that takes its end is reported anew. */
        oc_objects_acknowledge_loss_soon(cfg->objects);
    }
    if (l != NULL) {
        publish_probes(rep, l, &status);
    }
    if (l != NULL && l->generation != rep->told_generation) {
        rep->told_generation = l->generation;
        oc_replica_tell_workers(rep->svc);
    }
    if (!status.stopped) {
        return;
    }
    /* Other nodes may have routed requests here just before they heard of it. */
    rep->stopped_ns = rep->stopped_ns != 0 ? rep->stopped_ns : oc_mono_ns();
    if (l != NULL && l->count > 1 && oc_mono_ns() < rep->stopped_ns + LINGER_MS * OC_NS_PER_MS) {
        return;
    }
    pthread_mutex_lock(&rep->stop_lock);
    bool news = !rep->stopped;

    rep->stopped = true;
    pthread_cond_broadcast(&rep->stop_changed);
    pthread_mutex_unlock(&rep->stop_lock);
    if (news && status.role == OC_ROLE_REMOVED && cfg->leave != NULL) {
        event(rep, false, "drained; stopping", OC_SPAN_EMPTY);
        cfg->leave(cfg->leave_arg);
    }
}

static void tick(struct oc_replication *rep) {
    struct oc_ring_snapshot *view = oc_svc_view(rep->host);

    if (atomic_load(&rep->closed)) {
        oc_timer_stop(&rep->tick);
        return;
    }
    if (view != NULL && view != rep->seen && follow_ring(rep, view)) {
        oc_ring_snapshot_ref(view);
        oc_ring_snapshot_unref(rep->seen);
        rep->seen = view;
    }
    struct oc_replica_io *io = oc_replica_io_of(rep->host);

    if (io == NULL) {
        return;
    }
    if (rep->unwritable != atomic_load(&rep->svc->unwritable)) {
        rep->unwritable = !rep->unwritable;
        oc_replica_set_writable(io->replica, !rep->unwritable);
    }
    if (io->layout == NULL || atomic_load(&rep->withdrawn)) {
        oc_replica_set_seeds(io->replica, seeds_of(rep));
    }
    oc_replica_tick(io);
    publish_status(rep, io);
}

static void on_timer(struct oc_timer *timer) {
    struct oc_replication *rep = OC_CONTAINER(timer, struct oc_replication, tick);
    struct oc_objects_stats stats;

    if (atomic_load(&rep->machine) != NULL && !atomic_load(&rep->evicted) &&
        ++rep->ticks % STATS_EVERY == 0) {
        oc_objects_stats(rep->svc->cfg.objects, &stats);
        atomic_store(&rep->evicted, stats.evicted > 0);
        if (stats.evicted > 0 || stats.physical_bytes > stats.cap_bytes / 4 * 3) {
            oc_replica_expect_eviction(rep->machine);
        }
    }
    tick(rep);
}

static void on_wake(struct oc_letter *letter) {
    struct oc_replication *rep = OC_CONTAINER(letter, struct oc_replication, wake);

    atomic_store(&rep->waking, false);
    if (rep->host != NULL) {
        tick(rep);
    }
}

int oc_replica_host_start(struct oc_svc_worker *w) {
    struct oc_replication *rep = w->svc->replication;

    rep->host = w;
    rep->wake.fn = on_wake;
    oc_timer_init(&rep->tick, w->loop, on_timer);
    return oc_timer_start(&rep->tick, OC_REPLICA_TICK_MS, OC_REPLICA_TICK_MS);
}

void oc_replica_host_turn(struct oc_replication *rep) {
    if (oc_svc_view(rep->host) != rep->seen && !rep->start_failed) {
        wake(rep);
    }
}

void oc_replica_host_stop(struct oc_replication *rep) {
    oc_timer_done(&rep->tick);
    oc_ring_snapshot_unref(OC_TAKE(rep->seen));
}

/* ---- life ---- */

int oc_replication_new(struct oc_svc *s, const struct oc_replica_options *options) {
    struct oc_replication *rep = calloc(1, sizeof *rep);
    char *zone = strdup(options->zone != NULL ? options->zone : "");
    pthread_condattr_t attr;

    if (rep == NULL || zone == NULL || oc_movers_new(&rep->vote_writer, 1, 1, NULL) != 0) {
        free(rep);
        free(zone);
        return OC_E_EXHAUSTED;
    }
    rep->svc = s;
    rep->options = *options;
    rep->zone = zone;
    pthread_mutex_init(&rep->lock, NULL);
    pthread_mutex_init(&rep->stop_lock, NULL);
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&rep->stop_changed, &attr);
    pthread_condattr_destroy(&attr);
    s->replication = rep;
    return 0;
}

void oc_replication_free(struct oc_svc *s) {
    struct oc_replication *rep = OC_TAKE(s->replication);

    if (rep == NULL) {
        return;
    }
    oc_replica_free(atomic_load(&rep->machine));
    oc_replica_close_journal(rep);
    oc_movers_free(rep->vote_writer);
    pthread_cond_destroy(&rep->stop_changed);
    pthread_mutex_destroy(&rep->stop_lock);
    pthread_mutex_destroy(&rep->lock);
    free(rep->zone);
    free(rep);
}

struct oc_replica *oc_svc_replica(const struct oc_svc *s) {
    return s->replication == NULL ? NULL : atomic_load(&s->replication->machine);
}

bool oc_replication_is_ready(const struct oc_svc *s) {
    return s->replication == NULL || atomic_load(&s->replication->ready);
}

const char *oc_replication_probe_failure(const struct oc_svc *s, enum oc_probe probe) {
    if (s->replication == NULL) {
        return NULL;
    }
    return atomic_load(&s->replication->probe_failures[probe]);
}

bool oc_replication_refuses(const struct oc_svc *s) {
    return s->replication != NULL && atomic_load(&s->replication->withdrawn);
}

enum oc_sighting oc_replication_sees(const struct oc_svc *s, struct oc_span id, bool *ret_more) {
    struct oc_replica *machine = oc_svc_replica(s);
    struct oc_layout *l = machine != NULL ? oc_replica_layout_ref(machine) : NULL;

    *ret_more = false;
    if (l == NULL) {
        return OC_SEEN_NO_MEMBER;
    }
    uint32_t member = oc_layout_find(l, oc_seat_key(id));
    enum oc_sighting seen = OC_SEEN_NO_MEMBER;

    if (!l->fallback && member != OC_NO_MEMBER) {
        seen = l->members[member].up ? OC_SEEN_UP : OC_SEEN_DOWN;
    }
    *ret_more = l->count > (member != OC_NO_MEMBER ? 2u : 1u);
    oc_ref_put(&l->ref);
    return seen;
}

void oc_replication_hand_over(struct oc_svc *s, uint64_t timeout_ms) {
    struct oc_replication *rep = s->replication;
    struct oc_replica *machine = oc_svc_replica(s);
    uint64_t deadline_ns = oc_mono_ns() + (timeout_ms + ANNOUNCE_MS) * OC_NS_PER_MS;
    struct timespec at = {.tv_sec = (time_t)(deadline_ns / OC_NS_PER_S),
                          .tv_nsec = (long)(deadline_ns % OC_NS_PER_S)};

    if (machine == NULL) {
        return;
    }
    oc_replica_stop(machine, timeout_ms);
    pthread_mutex_lock(&rep->stop_lock);
    while (!rep->stopped && pthread_cond_timedwait(&rep->stop_changed, &rep->stop_lock, &at) == 0) {
    }
    pthread_mutex_unlock(&rep->stop_lock);
}

void oc_replication_close(struct oc_svc *s) {
    if (s->replication != NULL) {
        atomic_store(&s->replication->closed, true);
    }
    if (oc_svc_replica(s) != NULL) {
        oc_replica_close(oc_svc_replica(s));
        oc_replica_tell_workers(s); /* which give up their calls to other members */
    }
}
