/* Discoveries, their patience, and the queue in which they wait for their turn. */
#include "kv/transfer/discovery.h"

#include "core/kv/catalog/finder.h"

/* A quarter of the candidate cache. With the longest hashes it is half of the finder's memory. */
#define RUNNING_KEYS_MAX 32768u
/* A host may be known as stalled already, but the finder asks its replicas only after a while. */
#define HEDGE_TICKS (OC_KV_FINDER_HEDGE_NS / OC_NS_PER_MS / OC_PULSE_TICK_MS + 1)
/* The finder also gives calls up early, to let other hosts have their turn. */
#define EARLY_REPEATS 2u

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_discovery *d) {
    return d->fetcher->transfer;
}

/* ---- turns ---- */

static void take_turn(struct oc_kv_discovery *d) {
    oc_list_remove(&d->link);
    d->state = OC_KV_DISCOVERY_DUE;
    d->turn = ++d->fetcher->turns;
    d->answers = d->fetcher->answers;
    d->fetcher->discovery_keys += d->keys;
}

/* They ask from their timers, so that no callback runs inside another discovery's. */
static void give_turns(struct oc_kv_fetcher *f, size_t max_keys) {
    while (!oc_list_empty(&f->discoveries) && f->discovery_keys < max_keys) {
        struct oc_kv_discovery *d = OC_CONTAINER(f->discoveries.next, struct oc_kv_discovery, link);

        take_turn(d);
        (void)OC_COUNT(oc_timer_start(&d->timer, 0, OC_PULSE_TICK_MS) == 0); /* it was running */
    }
}

void oc_kv_discovery_stop(struct oc_kv_discovery *d) {
    if (d->state == OC_KV_DISCOVERY_IDLE) {
        return;
    }
    oc_timer_stop(&d->timer);
    oc_list_remove(&d->link);
    for (size_t i = 0; i < d->question_count; i++) {
        if (d->questions[i].locate != NULL) {
            oc_kv_locate_cancel(OC_TAKE(d->questions[i].locate));
        }
    }
    if (d->state != OC_KV_DISCOVERY_QUEUED) {
        d->fetcher->discovery_keys -= d->keys;
        give_turns(d->fetcher, RUNNING_KEYS_MAX);
    }
    d->state = OC_KV_DISCOVERY_IDLE;
}

/* ---- asking ---- */

static void note_result(struct oc_kv_discovery *d, int code) {
    if (code == OC_E_DEADLINE) {
        d->miss = OC_KV_MISS_DISCOVERY_TIMEOUT;
    } else if (code != 0) {
        d->miss = OC_KV_MISS_DISCOVERY_FAILED;
    }
}

static bool may_repeat(const struct oc_kv_discovery *d) {
    uint64_t progress_ms = transfer_of(d)->limits.progress_ms;

    return d->ticks * OC_PULSE_TICK_MS < progress_ms &&
           d->repeats < EARLY_REPEATS + progress_ms * OC_NS_PER_MS / OC_KV_FINDER_DEADLINE_NS;
}

static void on_located(void *arg, int code) {
    struct oc_kv_question *q = arg;
    struct oc_kv_discovery *d = q->discovery;

    OC_CHECK(d->state == OC_KV_DISCOVERY_ASKING && d->open_questions > 0);
    if (code >= 0) {
        d->idle_ticks = 0;
        d->fetcher->answers++;
        d->fetcher->answered_turn = d->turn;
    }
    if (code == OC_AGAIN) {
        return;
    }
    q->locate = NULL;
    if (code == OC_E_DEADLINE && may_repeat(d)) {
        d->asks_again = true;
    }
    note_result(d, code);
    if (--d->open_questions > 0) {
        return;
    }
    if (d->asks_again) {
        d->repeats++;
        d->state = OC_KV_DISCOVERY_DUE;
    } else {
        oc_kv_discovery_stop(d);
        d->ended(d);
    }
}

/* True if it waits for answers. */
static bool ask(struct oc_kv_discovery *d) {
    d->state = OC_KV_DISCOVERY_ASKING;
    d->miss = OC_KV_NO_MISS;
    d->asks_again = false;
    for (struct oc_kv_question *q = d->questions; q < d->questions + d->question_count; q++) {
        int code = oc_kv_catalog_locate(transfer_of(d)->catalog, q->ns, q->keys, q->refresh,
                                        on_located, q, &q->locate);

        if (code == OC_AGAIN) {
            d->open_questions++;
        } else {
            note_result(d, code);
        }
    }
    if (d->open_questions == 0) {
        oc_kv_discovery_stop(d);
    }
    return oc_kv_discovery_running(d);
}

/* ---- patience ---- */

/* Whether a host that it waits for is not stalled. This also has every one of them pinged. */
static bool hears_a_host(const struct oc_kv_discovery *d) {
    const struct oc_kv_member *hosts[OC_KV_HOSTS_MAX];
    bool heard = false;

    for (size_t i = 0; i < d->question_count; i++) {
        const struct oc_kv_locate *locate = d->questions[i].locate;

        for (size_t n = locate != NULL ? oc_kv_locate_hosts(locate, hosts) : 0; n-- > 0;) {
            if (!oc_kv_fetcher_watch(d->fetcher, hosts[n])) {
                heard = true;
            }
        }
    }
    return heard;
}

static bool keeps_waiting(struct oc_kv_discovery *d) {
    /* Its batches queue behind those of earlier discoveries, so their answers are progress too. */
    if (d->answers != d->fetcher->answers && d->fetcher->answered_turn < d->turn) {
        d->idle_ticks = 0;
    }
    d->answers = d->fetcher->answers;
    d->ticks++;
    d->idle_ticks++;
    if (!hears_a_host(d) && d->idle_ticks > HEDGE_TICKS) {
        return false;
    }
    return d->idle_ticks * OC_PULSE_TICK_MS <= transfer_of(d)->limits.progress_ms;
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_discovery *d = OC_CONTAINER(timer, struct oc_kv_discovery, timer);

    if (d->state == OC_KV_DISCOVERY_DUE) {
        if (!ask(d)) {
            d->ended(d);
        }
    } else if (d->state == OC_KV_DISCOVERY_ASKING && !keeps_waiting(d)) {
        d->miss = OC_KV_MISS_DISCOVERY_TIMEOUT;
        oc_kv_discovery_stop(d);
        give_turns(d->fetcher, SIZE_MAX); /* or each would wait for the silent host in turn */
        d->ended(d);
    }
}

/* ---- starting ---- */

void oc_kv_discovery_init(struct oc_kv_discovery *d, struct oc_kv_fetcher *fetcher,
                          void (*ended)(struct oc_kv_discovery *d)) {
    *d = (struct oc_kv_discovery){.fetcher = fetcher, .ended = ended, .miss = OC_KV_NO_MISS};
    oc_list_init(&d->link);
    oc_timer_init(&d->timer, fetcher->transfer->loop, on_tick);
}

bool oc_kv_discovery_start(struct oc_kv_discovery *d, struct oc_kv_question *questions,
                           size_t count) {
    struct oc_kv_fetcher *f = d->fetcher;

    OC_CHECK(d->state == OC_KV_DISCOVERY_IDLE && count > 0);
    oc_kv_discovery_init(d, f, d->ended);
    d->start_ns = oc_loop_now(f->transfer->loop).mono_ns;
    if (!oc_kv_members_admits(f->transfer->members)) {
        d->miss = OC_KV_MISS_NOT_REGISTERED;
        return false;
    }
    if (oc_timer_start(&d->timer, OC_PULSE_TICK_MS, OC_PULSE_TICK_MS) != 0) {
        d->miss = OC_KV_MISS_DISCOVERY_FAILED;
        return false;
    }
    d->questions = questions;
    d->question_count = count;
    for (struct oc_kv_question *q = questions; q < questions + count; q++) {
        q->discovery = d;
        q->locate = NULL;
        d->keys += q->keys.count;
    }
    /* Refreshes are small and few, and saves may be waiting for them. */
    if (f->discovery_keys >= RUNNING_KEYS_MAX && !questions[0].refresh) {
        d->state = OC_KV_DISCOVERY_QUEUED;
        oc_list_push_back(&f->discoveries, &d->link);
        return true;
    }
    take_turn(d);
    return ask(d);
}

void oc_kv_discovery_observe(const struct oc_kv_discovery *d) {
    const struct oc_kv_transfer *t = transfer_of(d);

    oc_kv_observe(t->metrics, OC_KV_T_STAGE_TIME, OC_KV_DISCOVERY,
                  oc_loop_now(t->loop).mono_ns - d->start_ns);
}
