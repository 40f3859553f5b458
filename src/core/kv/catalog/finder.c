/* A waiter joins one locate to one batch, and is in a list of each. A failover adds waiters to the
 * same `part` of the locate. Their batches divide its keys by shard, so a set of shards says
 * exactly which keys of the part have no answer yet. */
#include "core/kv/catalog/finder.h"

#include <stdlib.h>

#include "base/plant.h"

struct oc_kv_locate {
    struct oc_list waiters;
    unsigned parts;
    int code;
    void (*fn)(void *arg, int code);
    void *arg;
};

struct waiter {
    struct oc_list in_locate, in_batch;
    struct oc_kv_locate *locate;
    struct oc_kv_batch *batch;
    unsigned part;
    unsigned needed; /* the batch's shards that no other host has answered for */
    unsigned tried;  /* the set of hosts that have been asked for these keys */
    bool failed_over;
};

#define WAITER_BYTES (sizeof(struct waiter) + sizeof(struct oc_kv_locate))

/* The keys of one locate for one host that are in no batch yet. */
struct draft {
    size_t count;
    uint64_t ids[OC_KV_BATCH_KEYS];
    const uint8_t *hashes[OC_KV_BATCH_KEYS];
    uint8_t lengths[OC_KV_BATCH_KEYS];
};

void oc_kv_finder_init(struct oc_kv_finder *f, const struct oc_kv_placement *placement,
                       uint64_t seed) {
    *f = (struct oc_kv_finder){.placement = placement};
    f->host_limit_bytes = OC_KV_FINDER_BYTES / placement->host_count;
    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        oc_list_init(&f->hosts[i].queued);
        oc_list_init(&f->hosts[i].sent);
        oc_map_init(&f->hosts[i].batches, SIZE_MAX, seed);
    }
    oc_kv_standings_init(&f->standings, placement, seed);
}

void oc_kv_finder_done(struct oc_kv_finder *f) {
    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        OC_CHECK(f->hosts[i].batches.count == 0);
        oc_map_done(&f->hosts[i].batches);
    }
}

/* ---- batches ---- */

static struct oc_kv_finder_host *host_of(const struct oc_kv_batch *b) {
    return &b->finder->hosts[b->host];
}

static struct oc_kv_batch *first_of(const struct oc_list *batches) {
    return oc_list_empty(batches) ? NULL : OC_CONTAINER(batches->next, struct oc_kv_batch, link);
}

static struct oc_span ids_of(const struct oc_kv_batch *b) {
    return oc_span(b->ids, b->keys.count * sizeof b->ids[0]);
}

static struct oc_kv_batch *batch_new(struct oc_kv_finder *f, unsigned host,
                                     const struct oc_kv_digest *ns, const struct draft *draft,
                                     uint64_t now_ns) {
    struct oc_kv_finder_host *h = &f->hosts[host];
    size_t count = draft->count;
    size_t bytes = sizeof(struct oc_kv_batch) + count * (sizeof(uint64_t) + 1) +
                   oc_kv_keys_bytes((struct oc_kv_keys){draft->lengths, NULL, count});
    struct oc_kv_batch *b = h->bytes + bytes <= f->host_limit_bytes ? malloc(bytes) : NULL;

    if (b == NULL) {
        return NULL;
    }
    uint8_t *lengths = (uint8_t *)(b->ids + count);
    uint8_t *hash = lengths + count;
    *b = (struct oc_kv_batch){.finder = f, .host = host, .bytes = bytes, .ns = *ns};
    b->deadline_ns = now_ns + OC_KV_FINDER_DEADLINE_NS;
    b->keys = (struct oc_kv_keys){lengths, hash, count};
    for (size_t i = 0; i < count; i++) {
        b->ids[i] = draft->ids[i];
        b->shards |= oc_kv_shard_bit(draft->ids[i]);
        lengths[i] = draft->lengths[i];
        memcpy(hash, draft->hashes[i], lengths[i]);
        hash += lengths[i];
    }
    if (oc_map_put(&h->batches, ids_of(b), b, NULL) < 0) {
        free(b);
        return NULL;
    }
    if (oc_list_empty(&h->queued) && h->calls == 0) {
        h->turn = ++f->turns;
    }
    oc_list_init(&b->waiters);
    oc_list_push_back(&h->queued, &b->link);
    h->bytes += bytes;
    return b;
}

/* After this no locate can join it. */
static void batch_detach(struct oc_kv_batch *b) {
    OC_CHECK(oc_map_remove(&host_of(b)->batches, ids_of(b)) == b);
    oc_list_remove(&b->link);
    host_of(b)->bytes -= b->bytes;
    b->state = OC_KV_BATCH_ENDING;
}

static void waiter_free(struct waiter *w) {
    host_of(w->batch)->bytes -= WAITER_BYTES;
    oc_list_remove(&w->in_locate);
    oc_list_remove(&w->in_batch);
    free(w);
}

static void note_error(struct oc_kv_locate *locate, int code) {
    locate->code = locate->code != OC_OK ? locate->code : code;
}

/* Also drops its batch, if that is not sent and no other locate needs it. */
static void waiter_drop(struct waiter *w) {
    struct oc_kv_batch *b = w->batch;

    waiter_free(w);
    if (b->state == OC_KV_BATCH_QUEUED && oc_list_empty(&b->waiters)) {
        batch_detach(b);
        free(b);
    }
}

/* ---- locates ---- */

static void draft_add(struct draft *draft, uint64_t id, struct oc_span hash) {
    draft->ids[draft->count] = id;
    draft->hashes[draft->count] = hash.p;
    draft->lengths[draft->count++] = (uint8_t)hash.len;
}

/* Makes the locate wait for a batch with the draft's keys, and empties the draft. NULL if the
 * host's memory is used up. */
static struct waiter *submit(struct oc_kv_finder *f, struct oc_kv_locate *locate, unsigned host,
                             const struct oc_kv_digest *ns, struct draft *draft, uint64_t now_ns) {
    struct oc_kv_finder_host *h = &f->hosts[host];
    struct waiter *w = h->bytes + WAITER_BYTES <= f->host_limit_bytes ? malloc(sizeof *w) : NULL;
    struct oc_kv_batch *b = NULL;

    if (w != NULL) {
        h->bytes += WAITER_BYTES;
        b = oc_map_find(&h->batches, oc_span(draft->ids, draft->count * sizeof draft->ids[0]));
        if (b != NULL) {
            f->coalesced++;
        } else {
            b = batch_new(f, host, ns, draft, now_ns);
        }
        if (b == NULL) {
            h->bytes -= WAITER_BYTES;
        }
    }
    draft->count = 0;
    if (b == NULL) {
        free(w);
        return NULL;
    }
    *w = (struct waiter){.locate = locate, .batch = b, .needed = b->shards, .tried = 1u << host};
    b->hedged = false;
    oc_list_push_back(&locate->waiters, &w->in_locate);
    oc_list_push_back(&b->waiters, &w->in_batch);
    return w;
}

static void submit_part(struct oc_kv_finder *f, struct oc_kv_locate *locate, unsigned host,
                        const struct oc_kv_digest *ns, struct draft *draft, uint64_t now_ns) {
    struct waiter *w = submit(f, locate, host, ns, draft, now_ns);

    if (w == NULL) {
        note_error(locate, OC_E_EXHAUSTED);
    } else {
        w->part = locate->parts++;
    }
}

static void submit_all(struct oc_kv_finder *f, struct oc_kv_locate *locate,
                       const struct oc_kv_lookup *lookup, uint64_t now_ns) {
    const struct oc_kv_route route = oc_kv_standings_route(&f->standings, 0, now_ns);
    struct draft drafts[OC_KV_HOSTS_MAX];
    uint64_t seed = oc_kv_id_seed(lookup->ns);

    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        drafts[i].count = 0;
    }
    for (struct oc_kv_keys keys = lookup->keys; keys.count > 0;) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        uint64_t id = oc_kv_id(seed, hash);
        unsigned host = route.host_of[oc_kv_shard(id)];
        int r = lookup->triage(lookup->triage_arg, id);

        if (r != OC_AGAIN || host == OC_KV_NO_HOST) {
            note_error(locate, r != OC_AGAIN ? r : OC_E_UNAVAILABLE);
            continue;
        }
        draft_add(&drafts[host], id, hash);
        if (drafts[host].count == OC_KV_BATCH_KEYS) {
            submit_part(f, locate, host, lookup->ns, &drafts[host], now_ns);
        }
    }
    for (unsigned host = 0; host < OC_KV_HOSTS_MAX; host++) {
        if (drafts[host].count > 0) {
            submit_part(f, locate, host, lookup->ns, &drafts[host], now_ns);
        }
    }
}

int oc_kv_finder_locate(struct oc_kv_finder *f, const struct oc_kv_lookup *lookup, uint64_t now_ns,
                        struct oc_kv_locate **ret) {
    struct oc_kv_locate *locate = malloc(sizeof *locate);

    if (locate == NULL) {
        return OC_E_EXHAUSTED;
    }
    *locate = (struct oc_kv_locate){.fn = lookup->fn, .arg = lookup->arg};
    oc_list_init(&locate->waiters);
    submit_all(f, locate, lookup, now_ns);
    if (oc_list_empty(&locate->waiters)) {
        int code = locate->code;

        free(locate);
        return code;
    }
    *ret = locate;
    return OC_AGAIN;
}

unsigned oc_kv_finder_awaited(const struct oc_kv_locate *locate, struct oc_kv_finder **ret_finder) {
    unsigned hosts = 0;

    oc_list_each (link, &locate->waiters) {
        const struct oc_kv_batch *b = OC_CONTAINER(link, struct waiter, in_locate)->batch;

        hosts |= 1u << b->host;
        *ret_finder = b->finder;
    }
    return hosts;
}

void oc_kv_finder_cancel(struct oc_kv_locate *locate) {
    OC_CHECK(!oc_list_empty(&locate->waiters));
    oc_list_each_safe (link, next, &locate->waiters) {
        waiter_drop(OC_CONTAINER(link, struct waiter, in_locate));
    }
    free(locate);
}

/* ---- answers and failover ---- */

/* Asks the next best hosts for the keys that the waiter needs, once. */
static void fail_over(struct waiter *w, uint64_t now_ns) {
    struct oc_kv_batch *b = w->batch;
    struct oc_kv_finder *f = b->finder;
    const struct oc_kv_route route = oc_kv_standings_route(&f->standings, w->tried, now_ns);
    bool asked = false;

    for (unsigned host = 0; !w->failed_over && host < f->placement->host_count; host++) {
        struct oc_kv_keys keys = b->keys;
        struct draft draft;

        draft.count = 0;
        for (const uint64_t *id = b->ids; keys.count > 0; id++) {
            struct oc_span hash = oc_kv_keys_next(&keys);

            if (route.host_of[oc_kv_shard(*id)] == host &&
                (w->needed & oc_kv_shard_bit(*id)) != 0) {
                draft_add(&draft, *id, hash);
            }
        }
        struct waiter *other =
            draft.count > 0 ? submit(f, w->locate, host, &b->ns, &draft, now_ns) : NULL;
        if (other != NULL) {
            other->part = w->part;
            other->tried |= w->tried;
            asked = true;
        }
    }
    w->failed_over = true;
    if (asked) {
        f->failovers++;
    }
}

/* Frees the waiter. An answer ends the others' need for its shards. A failure counts only if no
 * other host may still answer. */
static void settle(struct waiter *w, int code) {
    struct oc_kv_locate *locate = w->locate;
    unsigned shards = w->needed, part = w->part, covered = 0;

    waiter_free(w);
    oc_list_each_safe (link, next, &locate->waiters) {
        struct waiter *other = OC_CONTAINER(link, struct waiter, in_locate);

        if (other->part == part) {
            other->needed &= code == OC_OK ? ~shards : ~0u;
            covered |= other->needed;
        }
        if (other->needed == 0) {
            waiter_drop(other);
        }
    }
    if ((shards & ~covered) != 0) {
        note_error(locate, code);
    }
}

void oc_kv_batch_end(struct oc_kv_batch *b, int code, uint64_t now_ns) {
    struct oc_kv_finder_host *h = host_of(b);
    struct oc_list *link;

    OC_CHECK(code <= 0 && b->state != OC_KV_BATCH_ENDING);
    if (b->state == OC_KV_BATCH_SENT) {
        h->hung = code == OC_E_DEADLINE;
        h->heard_ns = h->hung ? h->heard_ns : now_ns;
        h->turn = ++b->finder->turns;
        h->calls--;
        if (code < 0) {
            oc_kv_standings_failed(&b->finder->standings, b->host, now_ns);
        }
    }
    batch_detach(b);
    while ((link = oc_list_pop_front(&b->waiters)) != NULL) {
        struct waiter *w = OC_CONTAINER(link, struct waiter, in_batch);
        struct oc_kv_locate *locate = w->locate;

        if (code < 0 && now_ns < b->deadline_ns && !OC_PLANT(KV_NO_FAILOVER)) {
            fail_over(w, now_ns);
        }
        settle(w, code);
        if (oc_list_empty(&locate->waiters)) {
            locate->fn(locate->arg, locate->code);
            free(locate);
        } else if (code == OC_OK) {
            locate->fn(locate->arg, OC_AGAIN);
        }
    }
    free(b);
}

static void hedge_all(struct oc_list *batches, uint64_t now_ns) {
    oc_list_each (link, batches) {
        struct oc_kv_batch *b = OC_CONTAINER(link, struct oc_kv_batch, link);

        for (struct oc_list *at = b->waiters.next; !b->hedged && at != &b->waiters; at = at->next) {
            fail_over(OC_CONTAINER(at, struct waiter, in_batch), now_ns);
        }
        b->hedged = true;
    }
}

/* When the host counts as slow: its oldest call that is not hedged decides. Batches that queue
 * behind hedged calls do not wait at all. */
static uint64_t hedge_due_ns(const struct oc_kv_finder_host *h) {
    oc_list_each (link, &h->sent) {
        const struct oc_kv_batch *b = OC_CONTAINER(link, struct oc_kv_batch, link);

        if (!b->hedged) {
            return b->sent_ns + OC_KV_FINDER_HEDGE_NS;
        }
    }
    return h->calls > 0 && !oc_list_empty(&h->queued) &&
                   !OC_CONTAINER(h->queued.prev, struct oc_kv_batch, link)->hedged
               ? 0
               : UINT64_MAX;
}

uint64_t oc_kv_finder_hedge(struct oc_kv_finder *f, uint64_t now_ns) {
    uint64_t next_ns = UINT64_MAX;

    if (!f->standings.replicated || OC_PLANT(KV_NO_HEDGE)) {
        return next_ns;
    }
    for (unsigned host = 0; host < f->placement->host_count; host++) {
        struct oc_kv_finder_host *h = &f->hosts[host];
        uint64_t due_ns = hedge_due_ns(h);

        if (due_ns <= now_ns) {
            oc_kv_standings_failed(&f->standings, host, now_ns);
            hedge_all(&h->sent, now_ns);
            hedge_all(&h->queued, now_ns);
        }
        next_ns = due_ns < next_ns ? due_ns : next_ns;
    }
    return next_ns;
}

/* ---- scheduling ---- */

static bool waits_for_turn(const struct oc_kv_finder_host *h) {
    return h->calls == 0 && !oc_list_empty(&h->queued);
}

/* Hosts that answered last time go first. */
static bool goes_before(const struct oc_kv_finder_host *a, const struct oc_kv_finder_host *b) {
    return a->hung != b->hung ? b->hung : a->turn < b->turn;
}

/* While a host waits for its turn, the others get no further calls, so that one of them ends. */
static struct oc_kv_finder_host *next_host(struct oc_kv_finder *f) {
    struct oc_kv_finder_host *waiting = NULL;
    struct oc_kv_finder_host *busy = NULL;
    unsigned active = 0;

    for (size_t i = 0; i < f->placement->host_count; i++) {
        struct oc_kv_finder_host *h = &f->hosts[i];

        if (h->calls > 0) {
            active++;
        }
        if (waits_for_turn(h)) {
            waiting = waiting == NULL || goes_before(h, waiting) ? h : waiting;
        } else if (h->calls < OC_KV_FINDER_HOST_CALLS && !oc_list_empty(&h->queued)) {
            busy = h;
        }
    }
    if (waiting != NULL) {
        return active < OC_KV_FINDER_HOSTS ? waiting : NULL;
    }
    return busy;
}

struct oc_kv_batch *oc_kv_finder_next(struct oc_kv_finder *f, uint64_t now_ns) {
    struct oc_kv_finder_host *h = next_host(f);

    if (h == NULL) {
        return NULL;
    }
    struct oc_kv_batch *b = OC_CONTAINER(oc_list_pop_front(&h->queued), struct oc_kv_batch, link);
    oc_list_push_back(&h->sent, &b->link);
    b->state = OC_KV_BATCH_SENT;
    b->sent_ns = now_ns;
    if (h->calls++ == 0) {
        h->heard_ns = now_ns;
    }
    return b;
}

struct oc_kv_batch *oc_kv_finder_any(struct oc_kv_finder *f, unsigned host) {
    struct oc_kv_batch *b = first_of(&f->hosts[host].sent);

    return b != NULL ? b : first_of(&f->hosts[host].queued);
}

/* If a host that is not hung waits for its turn: a call of the host that has been silent longest,
 * and the time at which all hosts with calls count as hung. */
static struct oc_kv_batch *blocking_batch(struct oc_kv_finder *f, uint64_t *ret_due_ns) {
    const struct oc_kv_finder_host *longest = NULL;
    bool blocked = false;

    *ret_due_ns = 0;
    for (size_t i = 0; i < f->placement->host_count; i++) {
        const struct oc_kv_finder_host *h = &f->hosts[i];

        if (waits_for_turn(h) && !h->hung) {
            blocked = true;
        }
        if (h->calls == 0) {
            continue;
        }
        if (!h->hung && h->heard_ns + OC_KV_FINDER_SILENCE_NS > *ret_due_ns) {
            *ret_due_ns = h->heard_ns + OC_KV_FINDER_SILENCE_NS;
        }
        longest = longest == NULL || h->heard_ns < longest->heard_ns ? h : longest;
    }
    return blocked && longest != NULL ? first_of(&longest->sent) : NULL;
}

struct oc_kv_batch *oc_kv_finder_expiring(struct oc_kv_finder *f, uint64_t *ret_due_ns) {
    struct oc_kv_batch *first = blocking_batch(f, ret_due_ns);

    for (unsigned host = 0; host < f->placement->host_count; host++) {
        struct oc_kv_batch *oldest = oc_kv_finder_any(f, host);

        if (oldest != NULL && (first == NULL || oldest->deadline_ns < *ret_due_ns)) {
            first = oldest;
            *ret_due_ns = oldest->deadline_ns;
        }
    }
    return first;
}
