/* The start and stop of a pooler, and what wakes its jobs. */
#include "kv/pooling/pooler.h"

/* A member that has joined needs from milliseconds to a minute to publish its SSD. */
#define JOINED_FIRST_MS 100u
#define JOINED_FACTOR   8u
#define JOINED_LAST_MS  60000u

/* The millisecond lets the request that has caused the work finish first. */
static void on_work(struct oc_kv_pooling *core, bool urgent) {
    struct oc_kv_pooler *p = OC_CONTAINER(core, struct oc_kv_pooler, core);
    struct oc_timer *timer = urgent ? &p->soon : &p->later;

    if (p->job.stage == OC_KV_JOB_NONE && !oc_timer_running(timer)) {
        (void)OC_COUNT(oc_timer_start(timer, urgent ? 1 : OC_KV_POOLER_LATER_MS, 0) == 0);
    }
}

static void on_later(struct oc_timer *timer) {
    on_work(&OC_CONTAINER(timer, struct oc_kv_pooler, later)->core, true);
}

static void on_retry(struct oc_timer *timer) {
    on_work(&OC_CONTAINER(timer, struct oc_kv_pooler, retry)->core, true);
}

static void on_tick(struct oc_timer *timer) {
    oc_kv_pooling_tick(&OC_CONTAINER(timer, struct oc_kv_pooler, tick)->core);
}

static void await_inventory(struct oc_kv_pooler *p, uint64_t ms) {
    if (p->core.inherited.all.len > 0 && ms <= JOINED_LAST_MS) {
        p->joined_ms = ms;
        (void)OC_COUNT(oc_timer_start(&p->joined, ms, 0) == 0);
    }
}

static void on_joined(struct oc_timer *timer) {
    struct oc_kv_pooler *p = OC_CONTAINER(timer, struct oc_kv_pooler, joined);

    oc_kv_pooling_notice_inherited(&p->core);
    await_inventory(p, JOINED_FACTOR * p->joined_ms);
}

static void on_overflow(void *core) {
    on_work(core, true);
}

int oc_kv_pooler_start(struct oc_kv_pooler *p, const struct oc_kv_services *services,
                       const struct oc_kv_ssd_index *ssd, struct oc_kv_retentions *retentions,
                       uint64_t bytes_per_s, uint64_t wait_ms) {
    const struct oc_kv_transfer *t = services->fetcher->transfer;

    OC_CHECK(bytes_per_s > 0);
    if (oc_kv_pooling_init(&p->core, t->store, ssd, on_work) != 0) {
        return OC_E_EXHAUSTED;
    }
    p->core.patience_ns = wait_ms * OC_NS_PER_MS;
    p->core.patience_bytes = (double)bytes_per_s * (double)wait_ms / 1000;
    p->transfer = t;
    p->fetcher = services->fetcher;
    p->source = services->source;
    p->bytes_per_s = bytes_per_s;
    p->retentions = retentions;
    retentions->overflow.on_work = on_overflow;
    retentions->overflow.on_work_arg = &p->core;
    oc_list_init(&p->received);
    oc_timer_init(&p->later, t->loop, on_later);
    oc_timer_init(&p->retry, t->loop, on_retry);
    oc_timer_init(&p->joined, t->loop, on_joined);
    oc_timer_init(&p->tick, t->loop, on_tick);
    (void)OC_COUNT(oc_timer_start(&p->tick, OC_KV_LOANS_TICK_MS, OC_KV_LOANS_TICK_MS) == 0);
    oc_kv_pooler_init_jobs(p);
    oc_kv_drain_init(p);
    return 0;
}

void oc_kv_pooler_stop(struct oc_kv_pooler *p) {
    if (oc_kv_pooler_on(p)) {
        p->retentions->overflow.on_work = NULL;
        oc_kv_pooler_interrupt(p);
        oc_kv_pooler_drop_received(p);
        oc_kv_pooling_done(&p->core);
        oc_timer_done(&p->soon);
        oc_timer_done(&p->later);
        oc_timer_done(&p->watch);
        oc_timer_done(&p->tick);
        oc_timer_done(&p->retry);
        oc_timer_done(&p->joined);
        oc_timer_done(&p->drain.timer);
        p->transfer = NULL;
    }
}

void oc_kv_pooler_members_changed(struct oc_kv_pooler *p) {
    if (oc_kv_pooler_on(p) && p->drain.state == OC_KV_DRAIN_NONE) {
        if (oc_kv_members_count(p->transfer->members) > p->member_count) {
            await_inventory(p, JOINED_FIRST_MS);
        }
        p->member_count = oc_kv_members_count(p->transfer->members);
        p->core.alone = false;
        oc_kv_pooling_recheck(&p->core);
        for (size_t i = 0; i < oc_kv_store_share_count(p->core.store); i++) {
            oc_kv_pooling_retry(&p->core, i);
        }
    }
}

void oc_kv_pooler_flush(struct oc_kv_pooler *p) {
    if (oc_timer_running(&p->later) && p->job.stage == OC_KV_JOB_NONE) {
        (void)OC_COUNT(oc_timer_start(&p->soon, 0, 0) == 0);
    }
}

bool oc_kv_pooler_busy(const struct oc_kv_pooler *p) {
    return p->job.stage != OC_KV_JOB_NONE || oc_timer_running(&p->soon) ||
           oc_timer_running(&p->later) || p->received_count > 0 ||
           (oc_timer_running(&p->joined) && p->joined_ms == JOINED_FIRST_MS);
}

void oc_kv_pooler_update_metrics(const struct oc_kv_pooler *p) {
    if (oc_kv_pooler_on(p)) {
        struct oc_metrics *m = p->transfer->metrics;

        oc_kv_gauge(m, OC_KV_T_SURPLUS_BYTES,
                    oc_kv_pooling_surplus_bytes(&p->core, OC_KV_LEVEL_POOL));
        oc_kv_gauge(m, OC_KV_T_SURPLUS_EVICTED,
                    oc_kv_store_stats(p->core.store)->surplus_evicted_bytes);
        oc_kv_gauge(m, OC_KV_T_DRAINING, p->drain.state != OC_KV_DRAIN_NONE);
    }
}
