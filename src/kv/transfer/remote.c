/* Discovery and waiting for one query. */
#include "kv/transfer/remote.h"

#define LOCATE_KEYS 1024u
/* After a connection attempt has run out of time, the channel refuses calls for up to this long. */
#define RECONNECT_MS 150u

static const struct oc_kv_transfer *transfer_of(const struct oc_kv_remote *r) {
    return r->fetcher->transfer;
}

static uint64_t now_ns(const struct oc_kv_remote *r) {
    return oc_loop_now(transfer_of(r)->loop).mono_ns;
}

static bool count_miss(struct oc_kv_remote *r) {
    r->miss = r->miss == OC_KV_NO_MISS ? OC_KV_MISS_NOT_FOUND : r->miss;
    oc_kv_count(transfer_of(r)->metrics, OC_KV_T_MISSES, r->miss, 1);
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
    if (r->locate != NULL) {
        r->located_ns = now_ns(r);
        oc_kv_locate_cancel(OC_TAKE(r->locate));
    }
    r->awaited = NULL;
}

void oc_kv_remote_done(struct oc_kv_remote *r) {
    if (r->locate != NULL) {
        r->miss = OC_KV_MISS_DISCOVERY_TIMEOUT;
    } else if (r->awaited != NULL && r->awaited->waiter.fetch != NULL) {
        r->miss = oc_kv_fetch_timeout(r->awaited->waiter.fetch);
    }
    stop_waiting(r);
    oc_kv_parts_clear(&r->parts);
}

/* False if it cannot wait. */
static bool begin_wait(struct oc_kv_remote *r, struct oc_kv_part *part) {
    r->awaited = part;
    if (oc_timer_start(&r->timer, OC_PULSE_TICK_MS, OC_PULSE_TICK_MS) != 0) {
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
        const struct oc_holder rival = oc_kv_fetcher_holder(r->fetcher, owner);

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

    if (r->locate != NULL) {
        if (oc_kv_search_tick(&r->search, r->fetcher, oc_kv_search_heard(r->fetcher, r->locate))) {
            return;
        }
        r->miss = OC_KV_MISS_DISCOVERY_TIMEOUT; /* what other hosts have answered is still used */
    } else if (r->awaited != NULL && now_ns(r) > r->deadline_ns) {
        oc_kv_remote_done(r);
    } else if (r->awaited != NULL) {
        if (is_overtaken(r)) {
            r->moves++;
            oc_kv_fetch_replace(r->awaited->waiter.fetch);
        }
        return;
    }
    stop_waiting(r);
    r->wake(r);
}

/* The first block has found no room. False if nothing is left that could free some. */
static bool make_room(struct oc_kv_remote *r) {
    bool had_parts = r->parts.count > 0;

    oc_kv_parts_clear(&r->parts);
    r->parts.narrow = true;
    struct oc_kv_fetch *other = oc_kv_fetch_reading(r->fetcher);
    struct oc_kv_part *part = other != NULL ? oc_kv_parts_await(&r->parts, other) : NULL;
    r->holder_count = 0;
    return (part != NULL && begin_wait(r, part)) || had_parts;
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
    if (w->attempt == OC_KV_ATTEMPT_HOPELESS && make_room(r)) {
        return 0;
    }
    if (w->miss == OC_KV_NO_MISS) {
        r->moves = 0;
        r->parts.narrow &= choice->mode != OC_KV_CHOICE_OWNERS;
    }
    oc_kv_choice_ended(choice, w->attempt);
    r->outdated = w->miss == OC_KV_MISS_STALE && choice->failures > 1;
    return w->attempt == OC_KV_ATTEMPT_SLOW && w->miss == OC_KV_MISS_UNREACHABLE ? RECONNECT_MS : 0;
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
    } else if (first && result.count > 0 && result.attempt == OC_KV_ATTEMPT_FAILED) {
        r->miss = result.referral.given ? r->miss : result.miss;
    } else if (!first && result.attempt != OC_KV_ATTEMPT_OK) {
        r->parts.narrow |= result.attempt != OC_KV_ATTEMPT_SLOW;
    }
    if (waits && r->awaited == NULL &&
        (pause_ms == 0 || oc_timer_start(&r->timer, pause_ms, 0) != 0)) {
        r->wake(r);
    }
}

/* ---- discovery ---- */

static void note_discovery(struct oc_kv_remote *r, int code) {
    if (code != 0) {
        r->miss =
            code == OC_E_DEADLINE ? OC_KV_MISS_DISCOVERY_TIMEOUT : OC_KV_MISS_DISCOVERY_FAILED;
    }
}

static void on_located(void *arg, int code) {
    struct oc_kv_remote *r = arg;

    if (code == OC_AGAIN) {
        r->search.idle_ticks = 0;
        return;
    }
    r->locate = NULL;
    r->locates_again = oc_kv_search_repeats(&r->search, r->fetcher, code);
    note_discovery(r, r->locates_again ? 0 : code);
    oc_kv_observe(transfer_of(r)->metrics, OC_KV_T_STAGE_TIME, OC_KV_DISCOVERY,
                  now_ns(r) - r->locating_ns);
    r->located_ns = now_ns(r);
    stop_waiting(r);
    r->wake(r);
}

/* Whether a first key without candidates has none. A locate always asks for its own first key, but
 * for the others it may have relied on cached candidates that have expired since. */
static bool is_located(const struct oc_kv_remote *r, struct oc_kv_keys keys) {
    uint64_t since_ns = keys.count == r->located ? r->located_ns : r->locating_ns;

    return now_ns(r) > r->deadline_ns ||
           (keys.count <= r->located && keys.count > r->unlocated &&
            now_ns(r) - since_ns < OC_KV_LOCATED_NS && !r->locates_again);
}

/* True if it waits. */
static bool locate(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                   struct oc_kv_keys keys) {
    struct oc_kv_keys batch = oc_kv_keys_take(&keys, LOCATE_KEYS);
    int code = (r->outdated ? oc_kv_catalog_refresh : oc_kv_catalog_locate)(
        transfer_of(r)->catalog, &ns->digest, batch, on_located, r, &r->locate);

    if (!r->locates_again) {
        r->search = (struct oc_kv_search){0};
    }
    r->locates_again = r->outdated = false;
    r->located = batch.count + keys.count;
    r->unlocated = keys.count;
    r->locating_ns = r->located_ns = now_ns(r);
    if (code == OC_AGAIN) {
        return begin_wait(r, NULL);
    }
    note_discovery(r, code);
    return false;
}

static bool has_holder(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                       struct oc_span hash) {
    bool any;

    r->holder_count = oc_kv_usable_candidates(r->fetcher, ns, hash, r->holders, &any);
    if (any && r->holder_count == 0 && r->miss == OC_KV_NO_MISS) {
        r->miss = OC_KV_MISS_UNREACHABLE;
    }
    return r->holder_count > 0;
}

static bool is_local(const struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                     struct oc_span hash) {
    return oc_kv_store_has(transfer_of(r)->store, ns, hash);
}

bool oc_kv_remote_lookup(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                         struct oc_kv_keys keys, size_t *ret_count) {
    *ret_count = 0;
    if (!is_admitted(r)) {
        return count_miss(r);
    }
    if (keys.count > r->unconfirmed) { /* their candidates may have expired during the wait */
        *ret_count = oc_kv_keys_take(&keys, keys.count - r->unconfirmed).count;
    }
    while (keys.count > 0) {
        struct oc_kv_keys rest = keys;
        struct oc_span hash = oc_kv_keys_next(&rest);

        if (is_local(r, ns, hash) || has_holder(r, ns, hash)) {
            keys = rest;
            r->unconfirmed = keys.count;
            ++*ret_count;
        } else if (is_located(r, keys)) {
            return count_miss(r);
        } else if (locate(r, ns, keys)) {
            return true;
        }
    }
    return false;
}

/* ---- fetching ---- */

bool oc_kv_remote_fetch(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks) {
    struct oc_kv_part *first;

    if (now_ns(r) > r->deadline_ns) {
        r->miss = OC_KV_MISS_TRANSFER_TIMEOUT;
        return count_miss(r);
    }
    if (oc_kv_choice_exhausted(&r->parts.choice) || !is_admitted(r)) {
        return count_miss(r);
    }
    if (r->outdated && locate(r, ns, keys)) {
        return true;
    }
    while ((first = oc_kv_parts_plan(&r->parts, ns, keys, max_blocks)) == NULL) {
        bool earlier_cause = r->parts.miss == OC_KV_MISS_UNREACHABLE && r->miss != OC_KV_NO_MISS;

        r->miss = r->parts.miss == OC_KV_NO_MISS || earlier_cause ? r->miss : r->parts.miss;
        if (is_located(r, keys)) {
            return count_miss(r);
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
    return begin_wait(r, first) || count_miss(r);
}

void oc_kv_remote_init(struct oc_kv_remote *r, struct oc_kv_fetcher *fetcher,
                       void (*wake)(struct oc_kv_remote *r)) {
    *r = (struct oc_kv_remote){.fetcher = fetcher,
                               .wake = wake,
                               .miss = OC_KV_NO_MISS,
                               .unlocated = SIZE_MAX,
                               .unconfirmed = SIZE_MAX,
                               .deadline_ns = oc_loop_now(fetcher->transfer->loop).mono_ns +
                                              fetcher->transfer->timeout_ns};
    oc_kv_parts_init(&r->parts, fetcher, on_part);
    oc_timer_init(&r->timer, fetcher->transfer->loop, on_tick);
}
