/* A drain's states, deadline and log. send.c moves the blocks. */
#include "base/log.h"
#include "kv/pooling/pooler.h"

#define PROGRESS_MS 1000u
/* A stop that finds etcd away, or loses it together with its peers, waits only so long for it: the
 * whole site may be shutting down. */
#define STOP_ETCD_NS (5 * OC_NS_PER_S)

const char *oc_kv_drain_state_name(enum oc_kv_drain_state state) {
    static const char *const names[] = {"none", "running", "done", "timed_out", "no_peer"};

    return names[state];
}

bool oc_kv_drain_awaits_etcd(struct oc_kv_pooler *p) {
    const struct oc_kv_members *members = p->transfer->members;

    if (oc_kv_members_admits(members)) {
        bool lacks_peers =
            p->job.bid.accepted_bytes == 0 && (p->job.failed || p->job.awaits_failing);

        p->drain.etcd_deadline_ns = UINT64_MAX;
        if (p->core.stopping && lacks_peers) {
            p->drain.etcd_deadline_ns = oc_kv_pooler_now(p) + STOP_ETCD_NS;
        }
    }
    return oc_kv_members_in_outage(members) && oc_kv_pooler_now(p) < p->drain.etcd_deadline_ns;
}

/* A round that is not full has reached every peer. One call may have gone to the favourite. */
bool oc_kv_drain_probes_again(struct oc_kv_pooler *p, bool awaits_etcd) {
    const struct oc_kv_job *e = &p->job;
    size_t peers = oc_kv_members_count(p->transfer->members);
    const struct oc_kv_probes round = {
        .has_bid = e->bid.accepted_bytes > 0,
        .evicts = e->bid.coldness != UINT32_MAX,
        .has_busy_room = e->has_busy_room,
        .passed_stalled = e->passed_stalled,
        .awaits_failing = e->awaits_failing,
        .asked = e->call_count < OC_KV_OFFER_PEERS ? peers : e->call_count - 1,
        .peers = peers,
        .in_outage = awaits_etcd};

    return oc_kv_drain_asks_again(&p->drain.search, round, oc_kv_pooler_now(p));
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
    if (d->pass == OC_KV_PASS_ALL || d->pass == OC_KV_PASS_LAST) {
        log_progress(p);
    }
    if (d->stopped != NULL) {
        OC_TAKE(d->stopped)(d->arg);
    }
}

void oc_kv_drain_end_pass(struct oc_kv_pooler *p) {
    if (p->drain.pass != OC_KV_PASS_RECENT) {
        oc_kv_drain_end(p, p->drain.result);
        return;
    }
    p->drain.pass = OC_KV_PASS_OLDER;
    oc_kv_pooling_include_older(&p->core, true);
    oc_kv_pooler_interrupt(p);
}

/* The timer's last tick falls on the deadline. */
static bool limit_pass(struct oc_kv_pooler *p, uint64_t ms) {
    p->drain.deadline_ns = oc_kv_pooler_now(p) + ms * OC_NS_PER_MS;
    return ms > 0 && oc_timer_start(&p->drain.timer, (ms - 1) % PROGRESS_MS + 1, PROGRESS_MS) == 0;
}

static void on_progress(struct oc_timer *timer) {
    struct oc_kv_pooler *p = OC_CONTAINER(timer, struct oc_kv_pooler, drain.timer);

    if (oc_kv_pooler_now(p) + PROGRESS_MS / 2 * OC_NS_PER_MS >= p->drain.deadline_ns) {
        oc_kv_drain_end(p, OC_KV_DRAIN_TIMED_OUT);
        return;
    }
    if (p->core.stopping) { /* Engines still finish prefills, and this drain may not end. */
        oc_kv_pooling_release_pins(&p->core, p->retentions, p->drain.keeps_retentions);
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

        peer->failed_offers = (struct oc_kv_failed_offers){0};
    }
    p->move_ns = 0;
    d->state = OC_KV_DRAIN_RUNNING;
    d->etcd_deadline_ns = UINT64_MAX;
    d->pass = OC_KV_PASS_ALL;
    d->result = OC_KV_DRAIN_DONE;
    d->last_pass_ms = 0;
    if (stopped != NULL) {
        d->pass = OC_KV_PASS_RECENT;
        d->last_pass_ms = oc_kv_last_pass_ms(timeout_ms);
        oc_kv_pooling_begin_stop(&p->core);
        oc_kv_pooling_release_pins(&p->core, p->retentions, p->drain.keeps_retentions);
        if (!oc_kv_members_admits(p->transfer->members)) {
            d->etcd_deadline_ns = oc_kv_pooler_now(p) + STOP_ETCD_NS;
        }
    }
    d->moved_bytes = d->duplicate_bytes = d->refused_bytes = d->refused_blocks = 0;
    d->search = (struct oc_kv_drain_search){.patience_ns =
                                                p->transfer->limits.progress_ms / 2 * OC_NS_PER_MS,
                                            .bid_ns = oc_kv_pooler_now(p),
                                            .room_ns = oc_kv_pooler_now(p)};
    d->stopped = stopped;
    d->arg = arg;
    if (!limit_pass(p, timeout_ms - d->last_pass_ms)) {
        oc_kv_drain_end(p, OC_KV_DRAIN_TIMED_OUT);
    }
}

bool oc_kv_drain_resume(struct oc_kv_pooler *p, void (*stopped)(void *arg), void *arg) {
    struct oc_kv_drain *d = &p->drain;

    if (d->pass != OC_KV_PASS_RECENT && d->pass != OC_KV_PASS_OLDER) {
        return false;
    }
    OC_CHECK(d->state > OC_KV_DRAIN_RUNNING);
    d->result = d->state; /* the last pass does not make up for the older blocks */
    d->pass = OC_KV_PASS_LAST;
    oc_kv_pooling_include_older(&p->core, false); /* they would keep the engines waiting */
    if (d->state == OC_KV_DRAIN_NO_PEER ||
        (oc_kv_pooling_is_drained(&p->core) && p->job.stage <= OC_KV_PROBING) ||
        !limit_pass(p, d->last_pass_ms)) {
        log_progress(p);
        return false;
    }
    oc_kv_pooler_interrupt(p);
    d->state = OC_KV_DRAIN_RUNNING;
    d->stopped = stopped;
    d->arg = arg;
    return true;
}
