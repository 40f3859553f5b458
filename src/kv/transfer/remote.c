/* Discovery and planning for one query. */
#include "kv/transfer/remote.h"

#define LOCATE_KEYS 1024u
/* A fetch of up to this size is short enough for the pause after it to matter. */
#define OVERLAP_BYTES (UINT64_C(32) << 20)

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

void oc_kv_remote_done(struct oc_kv_remote *r) {
    oc_timer_stop(&r->watchdog);
    if (r->locate != NULL) {
        r->located_ns = now_ns(r);
        oc_kv_locate_cancel(OC_TAKE(r->locate));
    }
    r->fetch = NULL;
    oc_list_remove(&r->waiter.link);
}

/* False if it cannot wait. */
static bool begin_wait(struct oc_kv_remote *r) {
    r->idle_ticks = 0;
    r->progress = r->fetch != NULL ? oc_kv_fetch_progress(r->fetch) : 0;
    if (oc_timer_start(&r->watchdog, OC_KV_TICK_MS, OC_KV_TICK_MS) != 0) {
        oc_kv_remote_done(r);
        return false;
    }
    return true;
}

/* Waits for r->fetch. False if it cannot. */
static bool await_fetch(struct oc_kv_remote *r, bool own) {
    r->own = own;
    oc_kv_fetch_join(r->fetch, &r->waiter);
    return begin_wait(r);
}

static void on_tick(struct oc_timer *timer) {
    struct oc_kv_remote *r = OC_CONTAINER(timer, struct oc_kv_remote, watchdog);

    if (r->fetch == NULL && r->locate == NULL) {
        r->wake(r); /* the pause before a poll has ended */
    } else if (r->fetch != NULL && oc_kv_fetch_progress(r->fetch) != r->progress) {
        r->progress = oc_kv_fetch_progress(r->fetch);
        r->idle_ticks = 0;
    } else if (++r->idle_ticks == OC_KV_TICKS_MAX) {
        /* After a stalled discovery, what the other hosts have answered can still be fetched. */
        r->miss = r->fetch != NULL ? oc_kv_fetch_stalled(r->fetch) : OC_KV_MISS_DISCOVERY_TIMEOUT;
        if (r->fetch != NULL) {
            oc_kv_choice_ended(&r->choice, OC_KV_ATTEMPT_STALLED);
        }
        oc_kv_remote_done(r);
        r->wake(r);
    }
}

static void on_fetched(struct oc_kv_fetch_waiter *w, enum oc_kv_miss miss) {
    struct oc_kv_remote *r = OC_CONTAINER(w, struct oc_kv_remote, waiter);
    uint64_t running_bytes = 0;

    oc_kv_remote_done(r);
    if (r->own && w->referral.given) {
        if (!oc_kv_choice_referred(&r->choice, &r->owner, &w->referral) ||
            oc_timer_start(&r->watchdog, OC_KV_CHOICE_POLL_MS, 0) != 0) {
            r->wake(r);
        }
        return;
    }
    if (miss == OC_KV_MISS_STALE) {
        r->unlocated = SIZE_MAX; /* the catalog may know newer copies */
    }
    /* If our other fetches hold the source's budget, this is no failure: wait for one of them. */
    if (r->own && miss == OC_KV_MISS_SOURCE_BUDGET) {
        r->fetch = oc_kv_fetch_oldest(r->fetcher, &r->owner, &running_bytes);
    }
    if (r->own) {
        /* A success makes up for earlier fetches, but not for a catalog host that did not answer.
         */
        bool undiscovered =
            r->miss == OC_KV_MISS_DISCOVERY_TIMEOUT || r->miss == OC_KV_MISS_DISCOVERY_FAILED;

        r->miss = miss == OC_KV_NO_MISS && undiscovered ? r->miss : miss;
    }
    if (r->own && running_bytes == 0) {
        oc_kv_choice_ended(&r->choice, miss == OC_KV_NO_MISS          ? OC_KV_ATTEMPT_OK
                                       : miss == OC_KV_MISS_POOL_FULL ? OC_KV_ATTEMPT_HOPELESS
                                                                      : OC_KV_ATTEMPT_FAILED);
    }
    if (r->fetch == NULL || !await_fetch(r, false)) {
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

    r->idle_ticks = 0;
    if (code == OC_AGAIN) {
        return;
    }
    r->locate = NULL;
    note_discovery(r, code);
    oc_kv_observe(transfer_of(r)->metrics, OC_KV_T_STAGE_TIME, OC_KV_DISCOVERY,
                  now_ns(r) - r->located_ns);
    r->located_ns = now_ns(r); /* or a slow discovery would be repeated without end */
    oc_kv_remote_done(r);
    r->wake(r);
}

static bool is_located(const struct oc_kv_remote *r, struct oc_kv_keys keys) {
    return keys.count > r->unlocated && now_ns(r) - r->located_ns < OC_KV_LOCATED_NS;
}

/* True if it waits. */
static bool locate(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                   struct oc_kv_keys keys) {
    struct oc_kv_keys batch = oc_kv_keys_take(&keys, LOCATE_KEYS);
    int code = oc_kv_catalog_locate(transfer_of(r)->catalog, &ns->digest, batch, on_located, r,
                                    &r->locate);

    r->unlocated = keys.count;
    r->located_ns = now_ns(r);
    if (code == OC_AGAIN) {
        return begin_wait(r);
    }
    note_discovery(r, code);
    return false;
}

/* The cached candidates at peers that can be used now. */
static size_t candidates(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                         struct oc_span hash, struct oc_kv_candidate *ret) {
    size_t count = oc_kv_catalog_candidates(transfer_of(r)->catalog, &ns->digest, hash, ret);
    size_t kept = 0;

    for (size_t i = 0; i < count; i++) {
        if (oc_kv_fetcher_trusts(r->fetcher, &ret[i].owner)) {
            ret[kept++] = ret[i];
        }
    }
    if (count > 0 && kept == 0 && r->miss == OC_KV_NO_MISS) {
        r->miss = OC_KV_MISS_UNREACHABLE;
    }
    return kept;
}

static bool is_local(const struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                     struct oc_span hash) {
    return oc_kv_store_has(transfer_of(r)->store, ns, hash);
}

bool oc_kv_remote_lookup(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                         struct oc_kv_keys keys, size_t *ret_count) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];

    *ret_count = 0;
    if (!is_admitted(r)) {
        return count_miss(r);
    }
    while (keys.count > 0) {
        struct oc_kv_keys rest = keys;
        struct oc_span hash = oc_kv_keys_next(&rest);

        if (is_local(r, ns, hash) || candidates(r, ns, hash, found) > 0) {
            keys = rest;
            ++*ret_count;
        } else if (is_located(r, keys)) {
            return count_miss(r);
        } else if (locate(r, ns, keys)) {
            return true;
        }
    }
    return false;
}

/* ---- planning ---- */

/* The run of leading keys that one owner has and we lack. */
static void plan_owner(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                       struct oc_kv_keys keys, struct oc_kv_plan *plan) {
    plan->keys = keys;
    for (plan->keys.count = 0; keys.count > 0; plan->keys.count++) {
        struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
        struct oc_span hash = oc_kv_keys_next(&keys);
        size_t n = is_local(r, ns, hash) ? 0
                                         : oc_kv_catalog_candidates(transfer_of(r)->catalog,
                                                                    &ns->digest, hash, found);

        while (n > 0 && !oc_kv_uuid_equal(&found[n - 1].owner, &plan->owner)) {
            n--;
        }
        if (n == 0) {
            return;
        }
        plan->sequences[plan->keys.count] = found[n - 1].sequence;
    }
}

/* Asks the peer that we were referred to for any copy of the leading keys that we lack. False if it
 * cannot be used. */
static bool plan_referral(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_plan *plan) {
    const struct oc_kv_uuid *peer = &r->choice.referral.peer;
    const struct oc_kv_members *members = transfer_of(r)->members;

    *plan = (struct oc_kv_plan){.owner = *peer, .keys = {keys.lengths, keys.hashes, 0}};
    while (keys.count > 0 && !is_local(r, ns, oc_kv_keys_next(&keys))) {
        plan->keys.count++;
    }
    return plan->keys.count > 0 && oc_kv_members_by_incarnation(members, peer) != NULL &&
           !oc_kv_uuid_equal(peer, &oc_kv_members_self(members)->incarnation) &&
           oc_kv_fetcher_trusts(r->fetcher, peer) && !oc_kv_fetcher_suspects(r->fetcher, peer);
}

/* Follows a referral, or chooses the first owner with the longest run. False if the first key has
 * none. */
static bool make_plan(struct oc_kv_remote *r, const struct oc_kv_namespace *ns,
                      struct oc_kv_keys keys, struct oc_kv_plan *best) {
    struct oc_kv_candidate found[OC_KV_CANDIDATES_MAX];
    struct oc_kv_uuid owners[OC_KV_CANDIDATES_MAX];
    unsigned suspects = 0;

    if (r->choice.mode == OC_KV_CHOICE_REFERRED) {
        if (plan_referral(r, ns, keys, best)) {
            return true;
        }
        oc_kv_choice_ended(&r->choice, OC_KV_ATTEMPT_FAILED);
    }
    size_t count = candidates(r, ns, oc_span(keys.hashes, keys.lengths[0]), found);
    for (size_t i = 0; i < count; i++) {
        suspects |= (unsigned)oc_kv_fetcher_suspects(r->fetcher, &found[i].owner) << i;
    }
    count = oc_kv_choice_order(&r->choice, found, count, suspects, owners);
    best->keys.count = 0;
    for (size_t i = 0; i < count && best->keys.count < keys.count; i++) {
        struct oc_kv_plan plan = {.owner = owners[i],
                                  .insists = r->choice.mode == OC_KV_CHOICE_INSISTS};

        plan_owner(r, ns, keys, &plan);
        if (plan.keys.count > best->keys.count) {
            *best = plan;
        }
    }
    return best->keys.count > 0;
}

/* Starts the plan, or waits for a ticket if our other fetches have them all. */
static bool start(struct oc_kv_remote *r, struct oc_kv_namespace *ns,
                  const struct oc_kv_plan *plan) {
    enum oc_kv_miss miss = oc_kv_fetch_start(r->fetcher, ns, plan, &r->fetch);
    uint64_t running_bytes;

    r->owner = plan->owner;
    if (miss == OC_KV_NO_MISS) {
        return await_fetch(r, true);
    }
    r->miss = miss;
    if (miss == OC_KV_MISS_TICKET_BUDGET) {
        r->fetch = oc_kv_fetch_oldest(r->fetcher, &plan->owner, &running_bytes);
    }
    return r->fetch != NULL && await_fetch(r, false);
}

/* If r->fetch is a full one, starts the next early, so that the lanes are not idle while that is
 * authorized. The query joins it later. */
static void fetch_ahead(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks) {
    struct oc_kv_plan plan = {.owner = r->owner};
    struct oc_kv_fetch *fetch;
    uint64_t running_bytes;

    if (r->choice.mode != OC_KV_CHOICE_OWNERS || keys.count <= OC_TICKET_KEYS ||
        ns->block_bytes > OVERLAP_BYTES / OC_TICKET_KEYS) {
        return;
    }
    (void)oc_kv_keys_take(&keys, OC_TICKET_KEYS - 1); /* on to the last key of r->fetch */
    if (oc_kv_fetch_find(r->fetcher, ns, oc_kv_keys_next(&keys)) != r->fetch ||
        oc_kv_fetch_find(r->fetcher, ns, oc_span(keys.hashes, keys.lengths[0])) != NULL) {
        return;
    }
    size_t left = keys.count;
    plan_owner(r, ns, oc_kv_keys_take(&keys, OC_TICKET_KEYS), &plan);
    (void)oc_kv_fetch_oldest(r->fetcher, NULL, &running_bytes); /* only the bytes matter */
    if (plan.keys.count > 0 && running_bytes / ns->block_bytes + plan.keys.count < max_blocks &&
        oc_kv_fetch_start(r->fetcher, ns, &plan, &fetch) == OC_KV_NO_MISS) {
        r->ahead = left;
    }
}

bool oc_kv_remote_fetch(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks) {
    struct oc_kv_keys rest = keys, run = oc_kv_keys_take(&rest, OC_TICKET_KEYS);
    struct oc_kv_plan plan;
    uint64_t running_bytes;

    if (now_ns(r) > r->deadline_ns) {
        r->miss = OC_KV_MISS_TRANSFER_TIMEOUT;
        return count_miss(r);
    }
    if (oc_kv_choice_exhausted(&r->choice) || !is_admitted(r)) {
        return count_miss(r);
    }
    r->fetch = oc_kv_fetch_find(r->fetcher, ns, oc_span(keys.hashes, keys.lengths[0]));
    if (r->fetch != NULL && keys.count == r->ahead) {
        fetch_ahead(r, ns, keys, max_blocks);
        return await_fetch(r, true) || count_miss(r);
    }
    if (r->fetch != NULL) {
        oc_kv_count(transfer_of(r)->metrics, OC_KV_T_COALESCED, 0, 1);
        return await_fetch(r, false) || count_miss(r);
    }
    while (!make_plan(r, ns, run, &plan)) {
        if (is_located(r, keys)) {
            return count_miss(r);
        }
        if (locate(r, ns, keys)) {
            return true;
        }
    }
    struct oc_kv_fetch *oldest = oc_kv_fetch_oldest(r->fetcher, NULL, &running_bytes);
    uint64_t promised = (running_bytes + ns->block_bytes - 1) / ns->block_bytes;
    if (promised >= max_blocks) {
        r->fetch = oldest;
        return await_fetch(r, false) || count_miss(r);
    }
    plan.keys = oc_kv_keys_take(&plan.keys, max_blocks - promised);
    if (!start(r, ns, &plan)) {
        return count_miss(r);
    }
    if (r->own) {
        fetch_ahead(r, ns, keys, max_blocks);
    }
    return true;
}

void oc_kv_remote_init(struct oc_kv_remote *r, struct oc_kv_fetcher *fetcher,
                       void (*wake)(struct oc_kv_remote *r)) {
    *r = (struct oc_kv_remote){.fetcher = fetcher,
                               .wake = wake,
                               .miss = OC_KV_NO_MISS,
                               .unlocated = SIZE_MAX,
                               .deadline_ns = oc_loop_now(fetcher->transfer->loop).mono_ns +
                                              fetcher->transfer->timeout_ns,
                               .waiter = {.ended = on_fetched}};
    oc_list_init(&r->waiter.link);
    oc_timer_init(&r->watchdog, fetcher->transfer->loop, on_tick);
}
