/* A drain's states, deadline and log. send.c moves the blocks. */
#include "base/log.h"
#include "kv/pooling/pooler.h"

#define PROGRESS_MS 1000u
/* A stop that finds etcd away waits only so long for it: the whole site may be shutting down. */
#define STOP_ETCD_NS (5 * OC_NS_PER_S)

const char *oc_kv_drain_state_name(enum oc_kv_drain_state state) {
    static const char *const names[] = {"none", "running", "done", "timed_out", "no_peer"};

    return names[state];
}

bool oc_kv_drain_awaits_etcd(struct oc_kv_pooler *p) {
    const struct oc_kv_members *members = p->transfer->members;

    if (oc_kv_members_admits(members)) {
        p->drain.etcd_deadline_ns = UINT64_MAX;
    }
    return oc_kv_members_in_outage(members) && oc_kv_pooler_now(p) < p->drain.etcd_deadline_ns;
}

uint64_t oc_kv_drain_left_bytes(const struct oc_kv_pooler *p) {
    uint64_t bytes = oc_kv_pooling_left_bytes(&p->core);

    if (p->job.stage > OC_KV_PROBING) {
        bytes += p->offer.count * p->offer.ns->block_bytes;
    }
    return bytes;
}

static void log_progress(const struct oc_kv_pooler *p) {
    const struct oc_kv_drain *d = &p->drain;

    oc_log(d->state > OC_KV_DRAIN_DONE ? OC_LOG_WARN : OC_LOG_INFO, "handing last copies to peers",
           OC_F_STR("state", oc_kv_drain_state_name(d->state)),
           OC_F_U64("moved_bytes", d->moved_bytes), OC_F_U64("duplicate_bytes", d->duplicate_bytes),
           OC_F_U64("refused_bytes", d->refused_bytes),
           OC_F_U64("left_bytes", oc_kv_drain_left_bytes(p)));
}

void oc_kv_drain_end(struct oc_kv_pooler *p, enum oc_kv_drain_state state) {
    struct oc_kv_drain *d = &p->drain;

    d->state = state;
    oc_timer_stop(&d->timer);
    oc_kv_pooler_interrupt(p);
    log_progress(p);
    if (d->stopped != NULL) {
        OC_TAKE(d->stopped)(d->arg);
    }
}

static void on_progress(struct oc_timer *timer) {
    struct oc_kv_pooler *p = OC_CONTAINER(timer, struct oc_kv_pooler, drain.timer);

    if (oc_kv_pooler_now(p) + PROGRESS_MS / 2 * OC_NS_PER_MS >= p->drain.deadline_ns) {
        oc_kv_drain_end(p, OC_KV_DRAIN_TIMED_OUT);
        return;
    }
    if (p->core.stopping) { /* Engines still finish prefills, and this drain may not end. */
        oc_kv_pooling_release_pins(&p->core, p->retentions);
    }
    log_progress(p);
}

void oc_kv_drain_init(struct oc_kv_pooler *p) {
    oc_timer_init(&p->drain.timer, p->transfer->loop, on_progress);
}

void oc_kv_drain_cancel(struct oc_kv_pooler *p) {
    oc_timer_stop(&p->drain.timer);
    oc_kv_pooler_interrupt(p);
    p->drain.state = OC_KV_DRAIN_NONE;
    oc_kv_pooling_recheck(&p->core); /* a drain leaves refused blocks as surplus */
}

void oc_kv_drain_start(struct oc_kv_pooler *p, uint64_t timeout_ms, void (*stopped)(void *arg),
                       void *arg) {
    struct oc_kv_drain *d = &p->drain;

    oc_kv_drain_cancel(p);
    oc_kv_pooler_drop_received(p);
    oc_list_each (it, &p->fetcher->peers.all) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, link);

        peer->offer_ns = peer->failed_offers = 0;
    }
    p->move_ns = 0;
    d->state = OC_KV_DRAIN_RUNNING;
    d->etcd_deadline_ns = UINT64_MAX;
    if (stopped != NULL) {
        oc_kv_pooling_begin_stop(&p->core);
        oc_kv_pooling_release_pins(&p->core, p->retentions);
        if (!oc_kv_members_admits(p->transfer->members)) {
            d->etcd_deadline_ns = oc_kv_pooler_now(p) + STOP_ETCD_NS;
        }
    }
    d->moved_bytes = d->duplicate_bytes = d->refused_bytes = 0;
    d->deadline_ns = oc_kv_pooler_now(p) + timeout_ms * OC_NS_PER_MS;
    d->search = (struct oc_kv_drain_search){.patience_ns =
                                                p->transfer->limits.progress_ms / 2 * OC_NS_PER_MS,
                                            .bid_ns = oc_kv_pooler_now(p),
                                            .room_ns = oc_kv_pooler_now(p)};
    d->stopped = stopped;
    d->arg = arg;
    if (oc_timer_start(&d->timer, PROGRESS_MS, PROGRESS_MS) != 0) {
        oc_kv_drain_end(p, OC_KV_DRAIN_TIMED_OUT);
    }
}

bool oc_kv_drain_resume(struct oc_kv_pooler *p, void (*stopped)(void *arg), void *arg) {
    struct oc_kv_drain *d = &p->drain;

    if (d->state != OC_KV_DRAIN_DONE) {
        return false;
    }
    oc_kv_pooling_include_older(&p->core);
    if ((oc_kv_pooling_is_drained(&p->core) && p->job.stage <= OC_KV_PROBING) ||
        oc_timer_start(&d->timer, PROGRESS_MS, PROGRESS_MS) != 0) {
        return false;
    }
    oc_kv_pooler_interrupt(p);
    d->state = OC_KV_DRAIN_RUNNING;
    d->stopped = stopped;
    d->arg = arg;
    return true;
}
