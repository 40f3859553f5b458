/* What a node does in the background: it loads the store, then one thread does the periodic work
 * and another one reclaims space. A third reads changed certificates and tokens. */
#include "base/minmax.h"
#include "object/admin/admin.h"
#include "object/node/node_int.h"
#include "object/route/route.h"

#define TICK_BUSY_MS       100u
#define TICK_IDLE_MS       1000u
#define RECLAIM_LOOK_NS    (10 * OC_NS_PER_MS) /* between looks for something to reclaim, … */
#define RECLAIM_IDLE_NS    (200 * OC_NS_PER_MS)
#define RECLAIM_LOOK_SHARE 20                   /* … and so many times what a look takes, … */
#define RECLAIM_WANTED_NS  (100 * OC_NS_PER_MS) /* … but no more than this where space is wanted */

#define WATCH_NS (500 * OC_NS_PER_MS) /* between looks at the counters */
#define RENEW_MS 550u                 /* the files are polled at every second call */

void oc_node_wrote(void *arg) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;

    if (!atomic_load_explicit(&n->wrote, memory_order_relaxed)) {
        atomic_store(&n->wrote, true);
    }
    /* A sleep that began when nothing was written may be a long one; the periodic work starts now.
     */
    if (atomic_load(&n->tick_sleeps)) {
        pthread_mutex_lock(&n->lock);
        atomic_store(&n->tick_sleeps, false);
        pthread_cond_broadcast(&n->changed);
        pthread_mutex_unlock(&n->lock);
    }
}

void oc_node_needs_room(void *arg) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;

    /* A put also waits when the log outruns its sync, which the reclaimer cannot help. */
    if (oc_objects_reclaim_wanted(n->objects) && !atomic_exchange(&n->put_waits, true)) {
        pthread_mutex_lock(&n->lock);
        pthread_cond_broadcast(&n->changed);
        pthread_mutex_unlock(&n->lock);
    }
}

void oc_node_begin_stop(struct ocache_local_node *n) {
    if (n->objects != NULL) {
        oc_objects_begin_stop(n->objects);
        oc_node_wrote(n); /* wakes the tick */
    }
}

static uint64_t idle_ms(const struct ocache_local_node *n) {
    uint64_t interval = n->cfg.sync_interval_ms;

    return n->cfg.sync == OCACHE_SYNC_INTERVAL && interval > 0 && interval < TICK_IDLE_MS
               ? interval
               : TICK_IDLE_MS;
}

static void watch_disk(struct ocache_local_node *n, const struct oc_objects_stats *store,
                       uint64_t now_ns) {
    struct oc_disk_watch *w = &n->disk_watch;
    uint64_t failures =
        store->write_failures + store->sync_failures + oc_svc_cluster_write_failures(n->svc);

    if (!oc_disk_watch_look(w, n->disk, failures, now_ns)) {
        return;
    }
    oc_svc_set_writable(n->svc, !w->unwritable);
    if (n->cfg.on_notice != NULL) {
        const struct ocache_notice notice = {
            .level = OCACHE_NOTICE_WARNING,
            .text = w->unwritable ? "the disk is not writable, so this node is not ready"
                                  : "the disk is writable again",
            .advice = w->unwritable ? w->why.msg : NULL};

        n->cfg.on_notice(n->cfg.user, &notice);
    }
}

static void watch_refusals(struct ocache_local_node *n) {
    struct oc_refusal one;
    char text[128];

    for (; oc_svc_refusal_at(n->svc, n->refusals_told, &one); n->refusals_told++) {
        (void)snprintf(text, sizeof text, "a Redis command was refused as unsupported: %s",
                       one.name);
        n->cfg.on_notice(
            n->cfg.user,
            &(struct ocache_notice){.level = OCACHE_NOTICE_WARNING,
                                    .text = text,
                                    .advice = "some libraries hide this error; "
                                              "ocache_resp_unsupported_total counts further ones"});
    }
}

/* Counters that rose are told to the user. */
static void watch(struct ocache_local_node *n, bool last) {
    uint64_t now_ns = oc_node_now_ns(n);
    struct oc_watch_figures figures;

    if (now_ns < n->watch_ns && !last) {
        return;
    }
    n->watch_ns = now_ns + WATCH_NS;
    oc_svc_figures(n->svc, &figures);
    if (n->cfg.on_notice != NULL) {
        oc_watch_look(&n->watch, &figures, now_ns, last, n->cfg.on_notice, n->cfg.user);
        oc_security_watch(&n->security, now_ns);
        watch_refusals(n);
    }
    if (!last) {
        watch_disk(n, &figures.store, now_ns);
    }
}

static void tick_until_stopped(struct ocache_local_node *n) {
    bool busy = true, stopping = false;

    while (!stopping) {
        oc_objects_tick(n->objects);
        watch(n, false);
        uint64_t until = oc_node_now_ns(n) + (busy ? TICK_BUSY_MS : idle_ms(n)) * OC_NS_PER_MS;

        pthread_mutex_lock(&n->lock);
        if (!busy) {
            atomic_store(&n->tick_sleeps, true);
        }
        while (!n->stopping && oc_node_wait(n, until)) {
            if (!busy && !atomic_load(&n->tick_sleeps)) {
                break;
            }
        }
        atomic_store(&n->tick_sleeps, false);
        stopping = n->stopping;
        pthread_mutex_unlock(&n->lock);
        busy = atomic_exchange(&n->wrote, false);
    }
}

/* A long look is to be only a part of the time; but it may have waited for a lock or the disk, so
 * where space is wanted the next one comes soon, unless the node is idle. */
static uint64_t reclaim_pause_ns(struct ocache_local_node *n, uint64_t look_ns, bool idle) {
    uint64_t pause_ns = look_ns * RECLAIM_LOOK_SHARE + (idle ? RECLAIM_IDLE_NS : RECLAIM_LOOK_NS);

    if (atomic_load(&n->put_waits)) {
        return oc_min(look_ns, RECLAIM_WANTED_NS); /* a look holds locks that writes need */
    }
    if (oc_objects_reclaim_wanted(n->objects)) {
        return oc_min(pause_ns, idle ? RECLAIM_IDLE_NS : RECLAIM_WANTED_NS);
    }
    return pause_ns;
}

/* With the lock held. The first write to an idle node wakes it, and so does a put that waits. */
static void wait_to_reclaim(struct ocache_local_node *n, uint64_t look_ns) {
    uint64_t begin = oc_node_now_ns(n);

    while (!n->stopping) {
        bool idle = atomic_load(&n->tick_sleeps);
        uint64_t until = begin + reclaim_pause_ns(n, look_ns, idle);
        uint64_t now = oc_node_now_ns(n);

        if (now >= until) {
            return;
        }
        (void)oc_node_wait(n, oc_min(until, now + (idle ? RECLAIM_IDLE_NS : RECLAIM_LOOK_NS)));
    }
}

/* Space is reclaimed by a thread of its own, so that neither a checkpoint nor a sync delays it. */
static void *reclaim_main(void *arg) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;
    struct oc_activity activity;
    bool stopping = false;

    oc_activity_join(&activity, oc_watchdog_group(n->watchdog), NULL);
    (void)pthread_setname_np(pthread_self(), "oc-reclaim"); /* a name for people */
    while (!stopping) {
        oc_objects_prepare(n->objects); /* this thread wakes far more often than the other */
        atomic_store(&n->put_waits, false);
        uint64_t begin = oc_node_now_ns(n);
        bool more = oc_objects_reclaim(n->objects);
        uint64_t look_ns = oc_node_now_ns(n) - begin;

        pthread_mutex_lock(&n->lock);
        if (!more) {
            wait_to_reclaim(n, look_ns);
        }
        stopping = n->stopping;
        pthread_mutex_unlock(&n->lock);
    }
    oc_activity_leave(&activity);
    return NULL;
}

void *oc_node_background(void *arg) {
    struct ocache_local_node *n = (struct ocache_local_node *)arg;
    struct oc_error err = {0};
    struct oc_activity activity;

    oc_activity_join(&activity, oc_watchdog_group(n->watchdog), NULL);
    uint64_t began = oc_node_now_ns(n);
    int r = oc_objects_load(n->objects, &err);
    pthread_t reclaim;
    bool reclaims = false;

    if (r == 0) {
        int e = pthread_create(&reclaim, NULL, reclaim_main, n);

        reclaims = e == 0;
        r = reclaims ? 0 : oc_error_errno(&err, e, "cannot start the thread that reclaims space");
    }
    if (r == 0) {
        oc_cluster_loaded(&n->member);
    }
    pthread_mutex_lock(&n->lock);
    n->load_ms = (oc_node_now_ns(n) - began) / OC_NS_PER_MS;
    n->load_failed = r != 0;
    n->load_error = err;
    n->load_error.code = r;
    n->loaded = r == 0;
    oc_svc_loaded(n->svc, n->loaded, n->load_ms);
    oc_node_update_phase(n);
    pthread_cond_broadcast(&n->changed);
    pthread_mutex_unlock(&n->lock);
    if (r == 0) {
        tick_until_stopped(n);
        oc_objects_sync_for_stop(n->objects);
    }
    if (reclaims) {
        pthread_join(reclaim, NULL);
        watch(n, true);
    }
    oc_activity_leave(&activity);
    pthread_mutex_lock(&n->lock);
    n->background_ended = true;
    pthread_cond_broadcast(&n->changed);
    pthread_mutex_unlock(&n->lock);
    return NULL;
}

static void renew_secrets(struct oc_timer *timer) {
    struct ocache_local_node *n = OC_CONTAINER(timer, struct ocache_local_node, renew_timer);
    OC_DEVICE_CALL();

    oc_security_renew(&n->security, oc_node_now_ns(n));
    oc_security_renew_tokens(&n->security);
}

static int init_renewal(void *arg, unsigned index, struct oc_loop *loop, struct oc_error *err) {
    struct ocache_local_node *n = arg;

    (void)index; /* there is one */
    oc_timer_init(&n->renew_timer, loop, renew_secrets);
    if (oc_timer_start(&n->renew_timer, RENEW_MS, RENEW_MS) != 0) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a node");
    }
    return 0;
}

int oc_node_start_renewal(struct ocache_local_node *n, struct oc_error *err) {
    const struct oc_workers_config cfg = {
        .name = "oc-secrets", .count = 1, .init = init_renewal, .arg = n};

    if (n->security.tls == NULL && n->security.auth == NULL) {
        return 0;
    }
    return oc_workers_start(&cfg, &n->renewal, err);
}

int ocache_node_wait_loaded(struct ocache_local_node *n, uint64_t timeout_ms,
                            struct ocache_error *err) {
    uint64_t wait_ms = timeout_ms < OC_NODE_WAIT_MAX_MS ? timeout_ms : OC_NODE_WAIT_MAX_MS;
    uint64_t deadline = oc_node_now_ns(n) + wait_ms * OC_NS_PER_MS;
    bool in_time = true;
    int r = 0;

    pthread_mutex_lock(&n->lock);
    while (!n->loaded && !n->load_failed && in_time) {
        in_time = oc_node_wait(n, deadline);
    }
    if (n->load_failed) {
        r = oc_node_error(err, &n->load_error, n->load_error.code);
    } else if (!n->loaded) {
        struct oc_error late;
        r = oc_error_set(&late, OC_E_DEADLINE, "the store is still loading");
        r = oc_node_error(err, &late, r);
    }
    pthread_mutex_unlock(&n->lock);
    return r;
}

void ocache_node_load(struct ocache_local_node *n, struct ocache_load *ret) {
    struct oc_load_progress progress;

    *ret = (struct ocache_load){0};
    oc_objects_load_progress(n->objects, &progress);
    ret->bytes_done = progress.bytes_done;
    ret->bytes_total = progress.bytes_total;
    ret->records = progress.records;
    pthread_mutex_lock(&n->lock);
    bool loaded = n->loaded;
    ret->duration_ms = n->load_ms;
    pthread_mutex_unlock(&n->lock);
    if (loaded) {
        struct oc_objects_stats stats;

        oc_objects_stats(n->objects, &stats);
        ret->keys = stats.keys;
        ret->records = stats.recovered_records;
    }
}
