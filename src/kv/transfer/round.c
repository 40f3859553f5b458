/* Rounds of discovery, and the queue in which they wait for their turn. */
#include "kv/transfer/round.h"

/* A quarter of the candidate cache. With the longest hashes it is half of the finder's memory. */
#define RUNNING_KEYS_MAX 32768u

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_round *r) {
    return r->fetcher->transfer;
}

static void take_turn(struct oc_kv_round *r) {
    oc_list_remove(&r->link);
    r->has_turn = true;
    r->turn = ++r->fetcher->turns;
    r->answers = r->fetcher->answers;
    r->fetcher->round_keys += r->keys;
}

/* They begin from their timers, so that no callback runs inside another round's. */
static void give_turns(struct oc_kv_fetcher *f, size_t max_keys) {
    while (!oc_list_empty(&f->rounds) && f->round_keys < max_keys) {
        struct oc_kv_round *r = OC_CONTAINER(f->rounds.next, struct oc_kv_round, link);

        take_turn(r);
        (void)OC_COUNT(oc_timer_start(&r->timer, 0, OC_PULSE_TICK_MS) == 0); /* it was running */
    }
}

void oc_kv_round_stop(struct oc_kv_round *r) {
    struct oc_list *link;

    oc_timer_stop(&r->timer);
    oc_list_remove(&r->link);
    while ((link = oc_list_pop_front(&r->questions)) != NULL) {
        oc_kv_locate_cancel(OC_CONTAINER(link, struct oc_kv_question, link)->locate);
    }
    if (r->has_turn) {
        r->has_turn = false;
        r->fetcher->round_keys -= r->keys;
        give_turns(r->fetcher, RUNNING_KEYS_MAX);
    }
}

static void note(struct oc_kv_round *r, int code) {
    if (code != 0) {
        r->miss =
            code == OC_E_DEADLINE ? OC_KV_MISS_DISCOVERY_TIMEOUT : OC_KV_MISS_DISCOVERY_FAILED;
    }
}

static void on_located(void *arg, int code) {
    struct oc_kv_question *q = arg;
    struct oc_kv_round *r = q->round;

    if (code >= 0) {
        r->search.idle_ticks = 0;
        r->fetcher->answers++;
        r->fetcher->answered_turn = r->turn;
    }
    if (code == OC_AGAIN) {
        return;
    }
    if (code == OC_E_DEADLINE && !r->asks_again) {
        r->asks_again = oc_kv_search_repeats(&r->search, r->fetcher, code);
    }
    note(r, r->asks_again ? 0 : code);
    oc_list_remove(&q->link);
    if (oc_list_empty(&r->questions) && !r->asks_again) { /* or the next tick begins it anew */
        oc_kv_observe(transfer_of(r)->metrics, OC_KV_T_STAGE_TIME, OC_KV_DISCOVERY,
                      oc_loop_now(transfer_of(r)->loop).mono_ns - r->start_ns);
        oc_kv_round_stop(r);
        r->ended(r);
    }
}

void oc_kv_round_add(struct oc_kv_round *r, struct oc_kv_question *q,
                     const struct oc_kv_namespace *ns, struct oc_kv_keys keys) {
    int code =
        oc_kv_catalog_locate(transfer_of(r)->catalog, &ns->digest, keys, on_located, q, &q->locate);

    q->round = r;
    if (code == OC_AGAIN) {
        oc_list_push_back(&r->questions, &q->link);
    } else {
        note(r, code);
    }
}

void oc_kv_round_forget(struct oc_kv_round *r, const struct oc_kv_namespace *ns,
                        struct oc_kv_keys keys) {
    struct oc_kv_catalog *catalog = transfer_of(r)->catalog;
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    while (keys.count > 0) {
        struct oc_span hash = oc_kv_keys_next(&keys);

        for (size_t i = oc_kv_catalog_candidates(catalog, &ns->digest, hash, found); i-- > 0;) {
            oc_kv_catalog_reject(catalog, &ns->digest, hash, &found[i]);
        }
    }
}

/* True if it waits for answers. */
static bool begin(struct oc_kv_round *r) {
    r->asks_again = false;
    r->asked = true;
    r->ask(r);
    if (oc_list_empty(&r->questions)) {
        oc_kv_round_stop(r);
    }
    return r->has_turn;
}

/* Its batches queue behind those of earlier rounds, so their answers are progress too. */
static bool is_idle(struct oc_kv_round *r) {
    bool moved = r->answers != r->fetcher->answers && r->fetcher->answered_turn < r->turn;
    bool heard = false;

    r->answers = r->fetcher->answers;
    r->search.idle_ticks = moved ? 0 : r->search.idle_ticks;
    oc_list_each (it, &r->questions) {
        heard |=
            oc_kv_search_heard(r->fetcher, OC_CONTAINER(it, struct oc_kv_question, link)->locate);
    }
    return !oc_kv_search_tick(&r->search, r->fetcher, heard);
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_round *r = OC_CONTAINER(timer, struct oc_kv_round, timer);

    if (!r->has_turn) {
        return;
    }
    if (oc_list_empty(&r->questions)) {
        if (!begin(r)) {
            r->ended(r);
        }
    } else if (is_idle(r)) {
        note(r, OC_E_DEADLINE);
        oc_kv_round_stop(r);
        give_turns(r->fetcher, SIZE_MAX); /* or each would wait for the silent host in turn */
        r->ended(r);
    }
}

bool oc_kv_round_start(struct oc_kv_round *r, size_t keys) {
    struct oc_kv_fetcher *f = r->fetcher;

    r->asked = false;
    if (!oc_kv_members_admits(f->transfer->members)) {
        r->miss = OC_KV_MISS_NOT_REGISTERED;
        return false;
    }
    if (oc_timer_start(&r->timer, OC_PULSE_TICK_MS, OC_PULSE_TICK_MS) != 0) {
        note(r, OC_E_EXHAUSTED);
        return false;
    }
    r->keys = keys;
    r->search = (struct oc_kv_search){0};
    r->start_ns = oc_loop_now(f->transfer->loop).mono_ns;
    if (f->round_keys >= RUNNING_KEYS_MAX) {
        oc_list_push_back(&f->rounds, &r->link);
        return true;
    }
    take_turn(r);
    return begin(r);
}

void oc_kv_round_count_miss(const struct oc_kv_round *r) {
    oc_kv_count(transfer_of(r)->metrics, OC_KV_T_MISSES,
                r->miss == OC_KV_NO_MISS ? OC_KV_MISS_NOT_FOUND : r->miss, 1);
}

bool oc_kv_round_owner(struct oc_kv_round *r, const struct oc_kv_namespace *ns, struct oc_span hash,
                       struct oc_kv_uuid *owner) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    size_t count = oc_kv_members_admits(transfer_of(r)->members)
                       ? oc_kv_catalog_candidates(transfer_of(r)->catalog, &ns->digest, hash, found)
                       : 0;
    bool any = oc_kv_uuid_equal(owner, &(struct oc_kv_uuid){0});

    for (size_t i = 0; i < count; i++) {
        if (!oc_kv_fetcher_trusts(r->fetcher, &found[i].owner)) {
            r->miss = r->miss == OC_KV_NO_MISS ? OC_KV_MISS_UNREACHABLE : r->miss;
        } else if (any || oc_kv_uuid_equal(owner, &found[i].owner)) {
            *owner = found[i].owner;
            return true;
        }
    }
    return false;
}

void oc_kv_round_init(struct oc_kv_round *r, struct oc_kv_fetcher *fetcher,
                      void (*ask)(struct oc_kv_round *r), void (*ended)(struct oc_kv_round *r)) {
    *r =
        (struct oc_kv_round){.fetcher = fetcher, .ask = ask, .ended = ended, .miss = OC_KV_NO_MISS};
    oc_list_init(&r->link);
    oc_list_init(&r->questions);
    oc_timer_init(&r->timer, fetcher->transfer->loop, on_tick);
}
