/* One timer looks at the present state until it has ended. Drops skip a manager that has said
 * goodbye, so from then on its engines get no older block until it has read the drops again. */
#include "kv/manager/standby.h"

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/ssd/clean.h"
#include "kv/manager/manager.h"
#include "kv/manager/engines/session.h"

#define POLL_MS  10u
#define READY_NS (10 * OC_NS_PER_S)
#define FLUSH_NS (5 * OC_NS_PER_S)
#define LEAVE_NS (3 * OC_NS_PER_S)
/* Beyond the drain's timeout: for the flush, and for a catalog that no reachable peer may take. */
#define EXTRA_NS (3 * OC_NS_PER_S)
/* Half of the time after which a client gives a request up by default. */
#define HOLD_NS OC_NS_PER_S
/* For a client that stays connected: the goodbye, a hold and the return together. */
#define STAY_NS (HOLD_NS * 3 / 2)

uint64_t oc_kv_successors_deadline_ns(const struct oc_kv_manager *m, uint64_t latest_ns) {
    if (m->pooler.drain.state == OC_KV_DRAIN_NO_PEER) {
        return oc_min(latest_ns, oc_mono_ns() + EXTRA_NS);
    }
    return latest_ns;
}

static void watch(struct oc_kv_standby *s) {
    (void)OC_COUNT(oc_timer_start(&s->timer, 0, POLL_MS) == 0);
}

static bool has_engines(const struct oc_kv_engines *e) {
    oc_list_each (it, &e->sessions) {
        const struct oc_kv_session *session = OC_CONTAINER(it, struct oc_kv_session, link);

        if (session->channel != NULL && !session->closing) {
            return true;
        }
    }
    return false;
}

/* ---- leaving ---- */

static void on_pass_ended(void *arg) {
    (void)arg; /* the timer sees it */
}

static void become_ready(struct oc_kv_standby *s, uint64_t now_ns) {
    s->state = OC_KV_STANDBY_READY;
    s->deadline_ns = now_ns + READY_NS;
    s->hold_end_ns = now_ns + HOLD_NS;
    s->count++;
}

static void pin_retentions_again(struct oc_kv_manager *m) {
    if (m->pooler.drain.keeps_retentions) {
        m->pooler.drain.keeps_retentions = false;
        oc_kv_retentions_set_pinned(&m->cache.hints.retentions, true);
    }
}

static void check_migration(struct oc_kv_standby *s, uint64_t now_ns) {
    struct oc_kv_manager *m = s->manager;

    if (m->pooler.core.stopping && (m->pooler.drain.state == OC_KV_DRAIN_RUNNING ||
                                    oc_kv_drain_resume(&m->pooler, on_pass_ended, NULL))) {
        return;
    }
    pin_retentions_again(m);
    s->state = OC_KV_STANDBY_FLUSHING;
    s->deadline_ns = oc_min(now_ns + FLUSH_NS, s->drain_end_ns + EXTRA_NS);
    s->drain_end_ns = oc_kv_successors_deadline_ns(m, s->drain_end_ns);
    oc_kv_cleanings_review(&m->cache.ssd.index, true);
}

static bool is_flushed(const struct oc_kv_cache *c) {
    return oc_kv_ssd_is_flushed(&c->ssd) &&
           (oc_kv_shared_pending(&c->shared) == 0 || oc_kv_shared_problem(&c->shared) != NULL);
}

/* The workers of an engine that has ended may take seconds to exit. A drop that is under way keeps
 * the manager in etcd. */
static void check_flush(struct oc_kv_standby *s, uint64_t now_ns) {
    struct oc_kv_manager *m = s->manager;
    struct oc_kv_members *members = m->transfer.members;

    if (now_ns < s->deadline_ns && !is_flushed(&m->cache)) {
        return;
    }
    if (members == NULL || !oc_kv_members_is_awaited(members)) {
        become_ready(s, now_ns);
        return;
    }
    if (now_ns < s->drain_end_ns && oc_kv_members_awaits_successors(members)) {
        return;
    }
    if (now_ns < s->deadline_ns && (has_engines(&m->engines) || m->dropper.drop_count > 0)) {
        return;
    }
    if (m->dropper.drop_count > 0) {
        become_ready(s, now_ns);
        return;
    }
    oc_log(OC_LOG_INFO, "leaving etcd until an engine connects, or for 10 s");
    s->state = OC_KV_STANDBY_LEAVING;
    s->deadline_ns = now_ns + LEAVE_NS;
    s->stay_end_ns = now_ns + STAY_NS;
    s->has_left = true;
    oc_kv_dropper_leave(&m->dropper);
    oc_kv_engines_set_access(&m->engines, OC_KV_ENGINES_WAIT);
    oc_kv_members_leave(members);
}

void oc_kv_standby_begin(struct oc_kv_standby *s) {
    struct oc_kv_manager *m = s->manager;
    uint64_t now_ns = oc_mono_ns();

    if (m->stopping || s->state == OC_KV_STANDBY_MIGRATING || s->state == OC_KV_STANDBY_LEAVING) {
        return;
    }
    if (s->has_left) { /* so no block can migrate */
        become_ready(s, now_ns);
        return;
    }
    if (s->state == OC_KV_STANDBY_OFF) {
        s->was_drained = m->pooler.drain.state != OC_KV_DRAIN_NONE;
    }
    oc_log(OC_LOG_INFO, "the last engine has ended; saving the blocks in case the container ends");
    s->state = OC_KV_STANDBY_MIGRATING;
    s->drain_end_ns = now_ns + m->cfg.drain_ms * OC_NS_PER_MS;
    if (m->transfer.members != NULL && m->cfg.drain_ms > 0) {
        oc_kv_members_set_drained(m->transfer.members, true);
    }
    if (oc_kv_pooler_on(&m->pooler) && m->cfg.drain_ms > 0) {
        m->pooler.drain.keeps_retentions = true;
        oc_kv_drain_start(&m->pooler, m->cfg.drain_ms, on_pass_ended, NULL);
    }
    watch(s);
}

/* ---- returning ---- */

void oc_kv_standby_end(struct oc_kv_standby *s) {
    struct oc_kv_manager *m = s->manager;

    if (m->stopping || s->state < OC_KV_STANDBY_LEAVING) {
        return;
    }
    if (s->state == OC_KV_STANDBY_LEAVING) {
        s->count++;
    }
    s->state = OC_KV_STANDBY_OFF;
    if (m->pooler.core.stopping) {
        oc_kv_pooling_end_stop(&m->pooler.core);
    }
    if (oc_kv_pooler_on(&m->pooler) && !s->was_drained) {
        oc_kv_drain_cancel(&m->pooler);
        oc_kv_pooler_members_changed(&m->pooler);
    }
    if (m->transfer.members != NULL && !s->was_drained) {
        oc_kv_members_set_drained(m->transfer.members, false);
    }
    if (s->has_left) {
        s->has_left = false;
        s->hold_end_ns = oc_mono_ns() + HOLD_NS;
        oc_kv_members_return(m->transfer.members);
    }
}

static void check_return(struct oc_kv_standby *s, uint64_t now_ns) {
    struct oc_kv_manager *m = s->manager;

    if (!has_engines(&m->engines)) {
        s->stay_end_ns = UINT64_MAX;
    }
    if (!m->dropper.has_left) {
        oc_kv_engines_set_access(&m->engines, OC_KV_ENGINES_SERVED);
    } else if (now_ns >= s->stay_end_ns || (!s->has_left && now_ns >= s->hold_end_ns)) {
        oc_kv_engines_set_access(&m->engines, OC_KV_ENGINES_FRESH);
    }
}

/* A client that is still connected gets no older block meanwhile, and learns of no drop. A
 * container that ends with `orbitkv run` has ended by then. */
static bool has_held_clients_long(const struct oc_kv_standby *s, uint64_t now_ns) {
    return s->has_left && now_ns >= s->hold_end_ns && has_engines(&s->manager->engines);
}

static void on_timer(struct oc_timer *timer) {
    struct oc_kv_standby *s = OC_CONTAINER(timer, struct oc_kv_standby, timer);
    struct oc_kv_manager *m = s->manager;
    uint64_t now_ns = oc_mono_ns();

    check_return(s, now_ns);
    switch (s->state) {
    case OC_KV_STANDBY_MIGRATING:
        check_migration(s, now_ns);
        break;
    case OC_KV_STANDBY_FLUSHING:
        check_flush(s, now_ns);
        break;
    case OC_KV_STANDBY_LEAVING:
        if (now_ns >= s->deadline_ns || oc_kv_members_has_left(m->transfer.members)) {
            become_ready(s, now_ns);
        }
        break;
    case OC_KV_STANDBY_READY:
        if (now_ns >= s->deadline_ns || has_held_clients_long(s, now_ns)) {
            oc_kv_standby_end(s);
        }
        break;
    case OC_KV_STANDBY_OFF:
        if (!m->dropper.has_left) {
            oc_timer_stop(timer);
        }
        break;
    }
}

static void on_greeting(void *standby) {
    oc_kv_standby_end(standby);
}

void oc_kv_standby_init(struct oc_kv_standby *s, struct oc_kv_manager *m) {
    *s = (struct oc_kv_standby){.manager = m};
    oc_timer_init(&s->timer, m->loop, on_timer);
    m->engines.on_greeting = on_greeting;
    m->engines.on_greeting_arg = s;
}

void oc_kv_standby_stop(struct oc_kv_standby *s) {
    struct oc_kv_manager *m = s->manager;

    oc_timer_done(&s->timer);
    pin_retentions_again(m);
    if (m->dropper.has_left) {
        oc_kv_engines_set_access(&m->engines, OC_KV_ENGINES_FRESH);
    }
}
