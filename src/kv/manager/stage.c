/* A staged request waits until the SSD can add nothing more. The source then grants the prefix that
 * is in the pool, and the requester asks again for the rest. If the disk takes longer than the
 * request may wait, the requester is told to ask again, and the read goes on.
 *
 * The reads of all requests together stay within the transfer budget, and begin in order.
 * Requests that begin with the same block share their read, and so its charge. Those of one restore
 * are read one after another, so that the first can be sent early. */
#include "kv/manager/stage.h"

#include <stdlib.h>

#include "base/hash.h"
#include "kv/manager/manager.h"
#include "proto/orbitkv_transfer.pb-c.h"

/* Nothing is sent before the grant, so one request reads only this much. */
#define STAGE_BYTES OC_SPEED_FETCH_BYTES
/* Each holds its request. */
#define STAGED_MAX 1024u

struct staged {
    struct oc_list link;
    struct oc_kv_tier_waiter waiter;
    struct oc_kv_parked parked;
    struct oc_timer timer;
    struct oc_kv_manager *manager;
    struct oc_call *call; /* NULL once it has ended */
    struct oc_kv_namespace *ns;
    struct oc_kv_keys keys; /* in `rq` */
    Orbitkv__V1__AuthorizeTransferRequest *rq;
    uint64_t bytes; /* that it is charged */
    size_t len;
    uint8_t message[];
};

/* The keys that `parts` requests would read. */
static struct oc_kv_keys leading(const struct staged *s, unsigned parts) {
    uint64_t budget = s->manager->source.windows.budget_bytes, block = s->ns->block_bytes;
    uint64_t wanted = parts * ((STAGE_BYTES + block - 1) / block);
    struct oc_kv_keys keys = s->keys;

    return oc_kv_keys_take(&keys, wanted < budget / block ? wanted : budget / block);
}

static bool load(struct staged *s, unsigned parts) {
    struct oc_kv_tier *ssd = &s->manager->cache.ssd.tier;
    struct oc_kv_keys keys = leading(s, parts);

    return oc_kv_tier_read(ssd, s->ns, keys, keys.count, &s->waiter);
}

static bool shares_read(const struct staged *a, const struct staged *b) {
    return a->ns == b->ns && oc_span_equal(oc_kv_keys_first(a->keys), oc_kv_keys_first(b->keys));
}

/* The bytes of `parts` requests that no other request has been charged for. */
static uint64_t cost(const struct staged *s, unsigned parts) {
    uint64_t bytes = leading(s, parts).count * s->ns->block_bytes;

    oc_list_each (it, &s->manager->stage.reading) {
        const struct staged *other = OC_CONTAINER(it, struct staged, link);

        if (other->bytes > 0 && shares_read(s, other)) {
            bytes -= other->bytes < bytes ? other->bytes : bytes;
        }
    }
    return bytes;
}

static bool fits(const struct staged *s, unsigned parts) {
    return s->manager->stage.reading_bytes + cost(s, parts) <=
           s->manager->source.windows.budget_bytes;
}

/* A request that still waits for the same read takes the charge over. */
static void discharge(struct staged *s) {
    struct oc_kv_stage_queue *q = &s->manager->stage;

    oc_list_remove(&s->link);
    oc_list_each (it, &q->reading) {
        struct staged *other = OC_CONTAINER(it, struct staged, link);

        if (shares_read(s, other)) {
            other->bytes += s->bytes;
            s->bytes = 0;
        }
    }
    q->reading_bytes -= s->bytes;
    s->bytes = 0;
}

/* The call, if it can still be answered. */
static struct oc_call *take_call(struct staged *s) {
    struct oc_call *call = OC_TAKE(s->call);

    oc_timer_stop(&s->timer);
    if (call != NULL) {
        oc_call_set_user(call, NULL);
    }
    return call != NULL && !oc_call_finished(call) ? call : NULL;
}

static void staged_free(struct staged *s) {
    struct oc_kv_manager *m = s->manager;

    m->stage.count--;
    oc_list_remove(&s->link);
    oc_kv_tier_cancel(&m->cache.ssd.tier, &s->waiter);
    oc_timer_done(&s->timer);
    oc_kv_namespace_unref(m->cache.store, s->ns);
    orbitkv__v1__authorize_transfer_request__free_unpacked(s->rq, NULL);
    free(s);
}

static bool has_first(const struct staged *s) {
    struct oc_kv_keys keys = s->keys;

    return oc_kv_store_prefix(s->manager->cache.store, s->ns, oc_kv_keys_take(&keys, 1), NULL) > 0;
}

static void pass_on(struct staged *s) {
    struct oc_call *call = take_call(s);

    if (call != NULL && s->waiter.miss == OC_KV_MISS_POOL_FULL && !has_first(s)) {
        oc_kv_source_defer(call, s->manager->source.progress); /* until something is unpinned */
    } else if (call != NULL) {
        oc_kv_source_authorize(call, oc_span(s->message, s->len));
        if (fits(s, 2)) {
            (void)load(s, 2); /* the next part is read while this one is sent */
        }
    }
    staged_free(s);
}

static void begin_reads(struct oc_kv_stage_queue *q) {
    oc_list_each_safe (it, tmp, &q->waiting) {
        struct staged *s = OC_CONTAINER(it, struct staged, link);

        if (!fits(s, 1)) {
            return;
        }
        oc_list_remove(&s->link);
        if (load(s, 1)) {
            s->bytes = cost(s, 1);
            oc_list_push_back(&q->reading, &s->link);
            q->reading_bytes += s->bytes;
        } else {
            pass_on(s);
        }
    }
}

static void on_loaded(struct oc_kv_tier_waiter *w) {
    struct staged *s = OC_CONTAINER(w, struct staged, waiter);
    struct oc_kv_stage_queue *q = &s->manager->stage;

    if (s->call == NULL || !load(s, 1)) {
        discharge(s);
        pass_on(s);
        begin_reads(q);
    }
}

/* Its call has ended. A read that has begun counts until it ends. */
static void abandon(struct staged *s) {
    struct oc_kv_stage_queue *q = &s->manager->stage;

    if (s->bytes == 0) {
        staged_free(s);
        begin_reads(q);
    }
}

static void on_closed(struct oc_kv_parked *parked) {
    struct staged *s = OC_CONTAINER(parked, struct staged, parked);

    (void)take_call(s); /* it has gone */
    abandon(s);
}

static void on_timeout(struct oc_timer *timer) {
    struct staged *s = OC_CONTAINER(timer, struct staged, timer);
    struct oc_kv_manager *m = s->manager;
    struct oc_call *call = take_call(s);

    if (call != NULL && has_first(s)) {
        oc_kv_source_authorize(call, oc_span(s->message, s->len));
    } else if (call != NULL) {
        oc_kv_source_defer(call, m->cache.ssd.read_blocks);
    }
    abandon(s);
}

/* Whether a block that it would read is on SSD only. What is wrong with a request is left to the
 * source to report. */
static bool needs_ssd(struct staged *s) {
    const Orbitkv__V1__AuthorizeTransferRequest *rq = s->rq;
    const struct oc_kv_members *members = s->manager->transfer.members;
    struct oc_kv_store *store = s->manager->cache.store;
    struct oc_kv_uuid requester;

    if (rq->namespace_digest.len != sizeof(struct oc_kv_digest) ||
        (s->ns = oc_kv_namespace_find(store, (const void *)rq->namespace_digest.data)) == NULL ||
        !oc_kv_members_admits(members) ||
        !oc_kv_uuid_parse(oc_kv_field_span(rq->requester), &requester) ||
        !oc_kv_caller_is(s->call, oc_kv_members_by_incarnation(members, &requester)) ||
        !oc_kv_keys_parse(oc_kv_field_span(rq->hash_lengths), oc_kv_field_span(rq->hashes),
                          &s->keys) ||
        s->keys.count > OC_TICKET_KEYS) {
        return false;
    }
    struct oc_kv_keys keys = leading(s, 1);
    (void)oc_kv_keys_take(&keys, oc_kv_store_prefix(store, s->ns, keys, NULL)); /* in the pool */
    return keys.count > 0 && oc_kv_store_has(store, s->ns, oc_kv_keys_next(&keys));
}

/* A request that comes back after a deferral keeps its place. */
static void enqueue(struct oc_kv_stage_queue *q, struct staged *s) {
    struct oc_list *before = q->waiting.prev;

    while (before != &q->waiting &&
           OC_CONTAINER(before, struct staged, link)->rq->waited_ms < s->rq->waited_ms) {
        before = before->prev;
    }
    oc_list_insert_before(before->next, &s->link);
    q->count++;
}

/* Every request of a restore names its last block here. */
static uint64_t series_of(const Orbitkv__V1__AuthorizeTransferRequest *rq) {
    return rq->last_hash.len > 0 ? oc_hash_key(oc_kv_field_span(rq->last_hash)) : 0;
}

static void on_request(struct oc_call *call, struct oc_span message) {
    struct oc_kv_manager *m =
        OC_CONTAINER(oc_rpc_worker_user(oc_call_worker(call)), struct oc_kv_manager, services);
    struct staged *s =
        oc_kv_store_stats(m->cache.store)->entries > 0 ? malloc(sizeof *s + message.len) : NULL;

    if (s == NULL) {
        oc_kv_source_authorize(call, message);
        return;
    }
    *s = (struct staged){.parked = {on_closed}, .manager = m, .call = call, .len = message.len};
    s->rq = (void *)oc_kv_decode(&orbitkv__v1__authorize_transfer_request__descriptor, message);
    oc_timer_init(&s->timer, m->loop, on_timeout);
    if (s->rq == NULL || !needs_ssd(s)) {
        oc_kv_source_authorize(call, message);
    } else if (m->stage.count == STAGED_MAX ||
               oc_timer_start(&s->timer, oc_kv_source_wait_ms(&m->source, s->rq), 0) != 0) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "too many requests wait for the SSD");
    } else {
        oc_kv_source_expect(&m->source, s->rq);
        oc_kv_namespace_add_ref(s->ns);
        memcpy(s->message, message.p, message.len);
        oc_kv_tier_waiter_init(&s->waiter, on_loaded);
        s->waiter.series = series_of(s->rq);
        oc_call_set_user(call, &s->parked);
        enqueue(&m->stage, s);
        begin_reads(&m->stage);
        return;
    }
    orbitkv__v1__authorize_transfer_request__free_unpacked(s->rq, NULL);
    free(s);
}

void oc_kv_stage_init(struct oc_kv_stage_queue *q, struct oc_kv_source *source) {
    oc_list_init(&q->waiting);
    oc_list_init(&q->reading);
    source->on_authorize = on_request;
}
