/* Discovery and waiting for one query. */
#include "kv/transfer/remote.h"

/* After a connection attempt has run out of time, the channel refuses calls for up to this long. */
#define RECONNECT_MS 150u

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_remote *r) {
    return r->fetcher->transfer;
}

static uint64_t now_ns(const struct oc_kv_remote *r) {
    return oc_loop_now(transfer_of(r)->loop).mono_ns;
}

static bool give_up(struct oc_kv_remote *r) {
    if (r->miss == OC_KV_NO_MISS) {
        r->miss = OC_KV_MISS_NOT_FOUND;
    }
    return false;
}

static bool is_admitted(struct oc_kv_remote *r) {
    if (oc_kv_members_admits(transfer_of(r)->members)) {
        return true;
    }
    r->miss = OC_KV_MISS_NOT_REGISTERED;
    return false;
}

/* ---- waiting ---- */

static void stop_waiting(struct oc_kv_remote *r) {
    oc_timer_stop(&r->timer);
    oc_kv_discovery_stop(&r->discovery);
    r->awaited = NULL;
}

void oc_kv_remote_done(struct oc_kv_remote *r) {
    if (oc_kv_discovery_running(&r->discovery)) {
        r->miss = OC_KV_MISS_DISCOVERY_TIMEOUT;
    } else if (r->awaited != NULL && r->awaited->waiter.fetch != NULL) {
        r->miss = oc_kv_fetch_timeout(r->awaited->waiter.fetch);
    }
    stop_waiting(r);
    oc_kv_parts_clear(&r->parts);
}

/* False if it cannot wait. */
static bool begin_wait(struct oc_kv_remote *r, struct oc_kv_part *part) {
    uint64_t first_ms = OC_PULSE_TICK_MS;

    if (r->parts.replan_ms > 0 && r->parts.replan_ms < first_ms) {
        first_ms = r->parts.replan_ms;
    }
    r->awaited = part;
    if (oc_timer_start(&r->timer, first_ms, OC_PULSE_TICK_MS) != 0) {
        stop_waiting(r);
        return false;
    }
    return true;
}

/* Whether another holder would bring the awaited part much sooner. */
static bool is_overtaken(const struct oc_kv_remote *r) {
    const struct oc_fetch_progress progress = oc_kv_fetch_measure(r->awaited->waiter.fetch);

    for (size_t i = 0; i < r->holder_count; i++) {
        const struct oc_kv_uuid *owner = &r->holders[i].owner;
        const struct oc_speed_holder rival = oc_kv_fetcher_holder(r->fetcher, owner);

        if (!oc_kv_uuid_equal(owner, &r->awaited->owner) &&
            oc_kv_fetcher_trusts(r->fetcher, owner) && !oc_kv_fetcher_suspects(r->fetcher, owner) &&
            oc_speed_overtakes(&rival, &progress, r->moves)) {
            return true;
        }
    }
    return false;
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_remote *r = OC_CONTAINER(timer, struct oc_kv_remote, timer);

    if (r->awaited != NULL && now_ns(r) > r->deadline_ns) {
        oc_kv_remote_done(r);
    } else if (r->awaited != NULL && is_overtaken(r)) {
        r->moves++;
        oc_kv_fetch_replace(r->awaited->waiter.fetch);
        return;
    } else if (r->awaited != NULL && r->parts.replan_ms == 0) {
        return;
    }
    stop_waiting(r);
    r->wake(r);
}

/* The first block has found no room. If the later parts had it, it is fetched again at once. */
static void give_back_room(struct oc_kv_remote *r) {
    bool had_parts = r->parts.count > 0;

    oc_kv_parts_clear(&r->parts);
    r->parts.narrow = true;
    r->lacks_room = !had_parts || oc_kv_fills_hold_room(&r->fetcher->tier);
}

/* Notes the result of our own fetch of the first key. Returns the pause before the next one. */
static uint64_t note_attempt(struct oc_kv_remote *r, const struct oc_kv_uuid *owner,
                             const struct oc_kv_fetch_waiter *w) {
    struct oc_kv_choice *choice = &r->parts.choice;
    /* A success makes up for earlier fetches, but not for a catalog host that did not answer. */
    bool undiscovered =
        r->miss == OC_KV_MISS_DISCOVERY_TIMEOUT || r->miss == OC_KV_MISS_DISCOVERY_FAILED;

    if (w->referral.given) {
        return oc_kv_choice_referred(choice, owner, &w->referral) ? OC_KV_CHOICE_POLL_MS : 0;
    }
    r->miss = w->miss == OC_KV_NO_MISS && undiscovered ? r->miss : w->miss;
    if (w->attempt == OC_KV_ATTEMPT_HOPELESS) {
        give_back_room(r);
        return 0;
    }
    if (w->miss == OC_KV_NO_MISS) {
        r->moves = 0;
        if (choice->mode == OC_KV_CHOICE_OWNERS) {
            r->parts.narrow = false;
        }
    }
    oc_kv_choice_ended(choice, w->attempt);
    r->outdated = w->miss == OC_KV_MISS_STALE && choice->failures > 1;
    /* A call and the connection attempt under it have the same deadline, and either may end first.
     */
    bool unanswered = w->miss == OC_KV_MISS_UNREACHABLE || w->miss == OC_KV_MISS_WINDOW_TIMEOUT ||
                      w->miss == OC_KV_MISS_AUTHORIZATION_TIMEOUT;
    return w->attempt == OC_KV_ATTEMPT_SLOW && unanswered ? RECONNECT_MS : 0;
}

/* Any part's end wakes the query, so that its holder gets the next one. */
static void on_part(struct oc_kv_fetch_waiter *w) {
    struct oc_kv_part *part = OC_CONTAINER(w, struct oc_kv_part, waiter);
    struct oc_kv_remote *r = OC_CONTAINER(part->parts, struct oc_kv_remote, parts);
    const struct oc_kv_fetch_waiter result = *w;
    const struct oc_kv_uuid owner = part->owner;
    bool waits = r->awaited != NULL, first = part == r->awaited, own = part->own;
    uint64_t pause_ms = 0;

    if (result.miss == OC_KV_MISS_STALE) {
        r->unlocated = SIZE_MAX; /* the catalog may know newer copies */
    }
    if (result.arrived == 0) {
        oc_kv_part_drop(part);
    }
    /* If the first part ends in the same step, it does the waking. */
    if (waits && !first && r->awaited->waiter.fetch == NULL) {
        waits = false;
    }
    if (waits) {
        stop_waiting(r);
    }
    if (first && own) {
        pause_ms = note_attempt(r, &owner, &result);
    } else if (first && result.attempt == OC_KV_ATTEMPT_FAILED) {
        r->miss = result.referral.given ? r->miss : result.miss;
    } else if (!first && result.attempt != OC_KV_ATTEMPT_OK) {
        if (result.attempt != OC_KV_ATTEMPT_SLOW) {
            r->parts.narrow = true;
        }
    }
    if (waits && (pause_ms == 0 || oc_timer_start(&r->timer, pause_ms, 0) != 0)) {
        r->wake(r);
    }
}

/* ---- discovery ---- */

static void note_discovery(struct oc_kv_remote *r) {
    r->located_ns = now_ns(r);
    if (r->discovery.miss != OC_KV_NO_MISS) {
        r->miss = r->discovery.miss;
    }
}

static void on_located(struct oc_kv_discovery *d) {
    struct oc_kv_remote *r = OC_CONTAINER(d, struct oc_kv_remote, discovery);

    oc_kv_discovery_observe(d);
    note_discovery(r);
    r->wake(r);
}

/* Whether a first key without candidates has none. A locate always asks for its own first key, but
 * for the others it may have relied on cached candidates that have expired since. */
static bool is_located(const struct oc_kv_remote *r, struct oc_kv_keys keys) {
    uint64_t since_ns = keys.count == r->located ? r->located_ns : r->discovery.start_ns;

    return now_ns(r) > r->deadline_ns || (keys.count <= r->located && keys.count > r->unlocated &&
                                          now_ns(r) - since_ns < OC_KV_LOCATED_NS);
}

/* True if it waits. */
static bool locate(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                   struct oc_kv_keys keys) {
    r->located = keys.count;
    r->question = (struct oc_kv_question){.ns = &ns->digest,
                                          .keys = oc_kv_keys_take(&keys, OC_KV_DISCOVERY_KEYS),
                                          .refresh = r->outdated};
    r->unlocated = keys.count;
    r->outdated = false;
    if (oc_kv_discovery_start(&r->discovery, &r->question, 1)) {
        return true;
    }
    note_discovery(r);
    return false;
}

/* ---- fetching ---- */

bool oc_kv_remote_fetch(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks) {
    struct oc_kv_part *first;

    if (now_ns(r) > r->deadline_ns) {
        r->miss = OC_KV_MISS_TRANSFER_TIMEOUT;
        return give_up(r);
    }
    if (r->lacks_room) {
        r->lacks_room = false;
        return give_up(r);
    }
    if (r->miss == OC_KV_MISS_POOL_FULL) {
        r->miss = OC_KV_NO_MISS; /* it tries again */
    }
    if (oc_kv_choice_exhausted(&r->parts.choice) || !is_admitted(r)) {
        return give_up(r);
    }
    if (r->outdated && locate(r, ns, keys)) {
        return true;
    }
    while ((first = oc_kv_parts_plan(&r->parts, ns, keys, max_blocks)) == NULL) {
        bool earlier_cause = r->parts.miss == OC_KV_MISS_UNREACHABLE && r->miss != OC_KV_NO_MISS;

        r->miss = r->parts.miss == OC_KV_NO_MISS || earlier_cause ? r->miss : r->parts.miss;
        if (is_located(r, keys)) {
            return give_up(r);
        }
        if (locate(r, ns, keys)) {
            return true;
        }
    }
    r->holder_count = 0;
    if (r->parts.choice.mode == OC_KV_CHOICE_OWNERS) {
        r->holder_count = oc_kv_catalog_candidates(transfer_of(r)->catalog, &ns->digest,
                                                   oc_kv_keys_next(&keys), r->holders);
    }
    return begin_wait(r, first) || give_up(r);
}

void oc_kv_remote_init(struct oc_kv_remote *r, struct oc_kv_fetcher *fetcher,
                       void (*wake)(struct oc_kv_remote *r)) {
    *r = (struct oc_kv_remote){.fetcher = fetcher,
                               .wake = wake,
                               .miss = OC_KV_NO_MISS,
                               .unlocated = SIZE_MAX,
                               .deadline_ns = oc_loop_now(fetcher->transfer->loop).mono_ns +
                                              fetcher->transfer->timeout_ns};
    oc_kv_discovery_init(&r->discovery, fetcher, on_located);
    oc_kv_parts_init(&r->parts, fetcher, on_part);
    oc_timer_init(&r->timer, fetcher->transfer->loop, on_tick);
}
