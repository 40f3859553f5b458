/* A waiter joins one locate to one batch, and is in a list of each. */
#include "core/catalog/finder.h"

#include <stdlib.h>

struct oc_kv_locate {
    struct oc_list waiters;
    int code;
    void (*fn)(void *arg, int code);
    void *arg;
};

struct waiter {
    struct oc_list in_locate, in_batch;
    struct oc_kv_locate *locate;
    struct oc_kv_batch *batch;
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
    }
    oc_map_init(&f->batches, SIZE_MAX, seed);
}

void oc_kv_finder_done(struct oc_kv_finder *f) {
    OC_CHECK(f->batches.count == 0);
    oc_map_done(&f->batches);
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
    if (oc_map_put(&f->batches, ids_of(b), b, NULL) < 0) {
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
    OC_CHECK(oc_map_remove(&b->finder->batches, ids_of(b)) == b);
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

void oc_kv_batch_end(struct oc_kv_batch *b, int code, uint64_t now_ns) {
    struct oc_kv_finder_host *h = host_of(b);
    struct oc_list *link;

    OC_CHECK(code <= 0 && b->state != OC_KV_BATCH_ENDING);
    if (b->state == OC_KV_BATCH_SENT) {
        h->hung = code == OC_E_DEADLINE;
        h->heard_ns = h->hung ? h->heard_ns : now_ns;
        h->turn = ++b->finder->turns;
        h->calls--;
    }
    batch_detach(b);
    while ((link = oc_list_pop_front(&b->waiters)) != NULL) {
        struct waiter *w = OC_CONTAINER(link, struct waiter, in_batch);
        struct oc_kv_locate *locate = w->locate;

        waiter_free(w);
        note_error(locate, code);
        if (oc_list_empty(&locate->waiters)) {
            locate->fn(locate->arg, locate->code);
            free(locate);
        } else if (code == OC_OK) {
            locate->fn(locate->arg, OC_AGAIN);
        }
    }
    free(b);
}

/* ---- locates ---- */

/* Makes the locate wait for a batch with the draft's keys, and empties the draft. */
static void submit(struct oc_kv_finder *f, struct oc_kv_locate *locate,
                   const struct oc_kv_digest *ns, struct draft *draft, uint64_t now_ns) {
    unsigned host = oc_kv_placement_host(f->placement, draft->ids[0]);
    struct oc_kv_finder_host *h = &f->hosts[host];
    struct waiter *w = h->bytes + WAITER_BYTES <= f->host_limit_bytes ? malloc(sizeof *w) : NULL;
    struct oc_kv_batch *b = NULL;

    if (w != NULL) {
        h->bytes += WAITER_BYTES;
        b = oc_map_find(&f->batches, oc_span(draft->ids, draft->count * sizeof draft->ids[0]));
        f->coalesced += b != NULL;
        b = b != NULL ? b : batch_new(f, host, ns, draft, now_ns);
        h->bytes -= b == NULL ? WAITER_BYTES : 0;
    }
    draft->count = 0;
    if (b == NULL) {
        free(w);
        note_error(locate, OC_E_EXHAUSTED);
        return;
    }
    w->locate = locate;
    w->batch = b;
    oc_list_push_back(&locate->waiters, &w->in_locate);
    oc_list_push_back(&b->waiters, &w->in_batch);
}

static void submit_all(struct oc_kv_finder *f, struct oc_kv_locate *locate,
                       const struct oc_kv_lookup *lookup, uint64_t now_ns) {
    struct draft drafts[OC_KV_HOSTS_MAX];
    uint64_t seed = oc_kv_id_seed(lookup->ns);

    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        drafts[i].count = 0;
    }
    for (struct oc_kv_keys keys = lookup->keys; keys.count > 0;) {
        struct oc_span hash = oc_kv_keys_next(&keys);
        uint64_t id = oc_kv_id(seed, hash);
        struct draft *draft = &drafts[oc_kv_placement_host(f->placement, id)];
        int r = lookup->triage(lookup->triage_arg, id);

        if (r != OC_AGAIN) {
            note_error(locate, r);
            continue;
        }
        draft->ids[draft->count] = id;
        draft->hashes[draft->count] = hash.p;
        draft->lengths[draft->count] = (uint8_t)hash.len;
        if (++draft->count == OC_KV_BATCH_KEYS) {
            submit(f, locate, lookup->ns, draft, now_ns);
        }
    }
    for (size_t i = 0; i < OC_KV_HOSTS_MAX; i++) {
        if (drafts[i].count > 0) {
            submit(f, locate, lookup->ns, &drafts[i], now_ns);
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

void oc_kv_finder_cancel(struct oc_kv_locate *locate) {
    OC_CHECK(!oc_list_empty(&locate->waiters));
    oc_list_each_safe (link, next, &locate->waiters) {
        struct waiter *w = OC_CONTAINER(link, struct waiter, in_locate);
        struct oc_kv_batch *b = w->batch;

        waiter_free(w);
        if (b->state == OC_KV_BATCH_QUEUED && oc_list_empty(&b->waiters)) {
            batch_detach(b);
            free(b);
        }
    }
    free(locate);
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

        active += h->calls > 0;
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

        blocked |= waits_for_turn(h) && !h->hung;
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
