/* A wait works through its keys in order. If the source is this manager, it sleeps until blocks
 * arrive or the handoff changes. A peer keeps no state for it, and is asked with one call at a
 * time: while that is still saving, the wait pauses at the first missing key and asks again from
 * there. */
#include "kv/manager/handoff.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "kv/manager/retention_wire.h"
#include "kv/transfer/fetch.h"

#define FIND_PATH       "/orbitkv.v1.Retentions/FindHandoff"
#define CALL_HASH_BYTES (64u << 10)
#define PAUSE_MAX_MS    16u

struct address {
    char source[OC_KV_NODE_ID_MAX + 1];
    struct oc_span name;
};

/* Its copies of the keys and of the name follow the parts. */
struct handoff_wait {
    struct oc_kv_cache *cache;
    struct oc_kv_waiter *waiter;
    struct address address;
    struct oc_kv_wait local; /* for an engine of this manager */
    struct oc_timer timer;   /* for a peer: a pause, or the ticks of a call */
    uint64_t deadline_ns, pause_ms;
    struct oc_kv_call *call;
    struct oc_kv_uuid callee;
    size_t asked; /* keys of the call */
    size_t current, part_count;
    struct oc_kv_retention_part parts[]; /* the keys that are left; the namespaces are referenced */
};

/* Without a source that could be a node id, all of it is the name. */
static struct address address_of(struct oc_span handoff) {
    struct address a = {.name = handoff};

    for (size_t len = 0; len < handoff.len && len < sizeof a.source; len++) {
        if (handoff.p[len] == '/') {
            memcpy(a.source, handoff.p, len);
            a.name = oc_span_part(handoff, len + 1, handoff.len - len - 1);
            break;
        }
    }
    return a;
}

const char *oc_kv_handoff_source(const struct oc_kv_cache *c) {
    return c->peers != NULL ? oc_kv_members_self(c->peers->transfer->members)->node_id : "";
}

void oc_kv_handoff_end(struct oc_kv_cache *c, uint8_t share, struct oc_span handoff) {
    const struct address a = address_of(handoff);
    const struct oc_kv_retention_name name = {
        .share = share, .text = a.name, .kind = OC_KV_HANDOFF};
    struct oc_kv_notice notice = {.kind = OC_KV_NOTICE_HANDED_OFF, .share = share, .name = a.name};

    (void)oc_kv_retention_release(&c->hints.retentions, name); /* it is usually elsewhere */
    if (a.source[0] != '\0') {
        notice.addressee = oc_hash_key(oc_span_str(a.source));
    }
    oc_kv_hints_post(&c->hints, notice);
}

/* ---- the source ---- */

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__FindHandoffRequest *rq = (const void *)message;
    Orbitkv__V1__FindHandoffReply reply;
    const struct oc_kv_transfer *t = services->fetcher->transfer;
    uint64_t sequences[OC_KV_HANDOFF_KEYS];

    if (!oc_kv_members_admits_peer(t->members, oc_kv_field_span(rq->requester))) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester or this manager is not a member");
    } else if (!oc_kv_answer_handoff(&services->hints->retentions, rq, sequences, &reply)) {
        oc_kv_refuse(call, OC_E_INVALID, "the namespace or the hashes are malformed");
    } else {
        oc_kv_reply(call, &reply.base);
    }
}

static void on_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__find_handoff_request__descriptor, serve);
}

const struct oc_method oc_kv_handoff_method = {
    .path = FIND_PATH, .max_message_bytes = CALL_HASH_BYTES + 4096, .message = on_request};

/* ---- the reader ---- */

static void finish(struct handoff_wait *w, const struct oc_error *error) {
    struct oc_kv_waiter *waiter = w->waiter;

    if (w->call != NULL) {
        oc_kv_call_drop(w->call);
    }
    oc_kv_wait_cancel(&w->local);
    oc_timer_done(&w->timer);
    for (size_t i = 0; i < w->part_count; i++) {
        oc_kv_namespace_unref(w->cache->store, w->parts[i].ns);
    }
    free(w);
    waiter->interrupt = NULL;
    waiter->done(waiter, (struct oc_kv_result){.error = error});
}

/* Clusters, and standalone managers, can have a shared tier in common. */
static void finish_without_source(struct handoff_wait *w) {
    static const struct oc_error unknown = {
        OC_E_PRECONDITION,
        "the source of the handoff is unknown, but may write to the shared tier"};

    finish(w, oc_kv_shared_on(&w->cache->shared) ? &unknown : NULL);
}

static void interrupt(void *wait, enum oc_kv_reason why) {
    (void)why; /* the load that follows finds its own reasons */
    finish(wait, NULL);
}

static void wake_in(struct handoff_wait *w, uint64_t ms) {
    if (oc_timer_start(&w->timer, ms, 0) != 0) {
        finish(w, NULL);
    }
}

static void pause_for_saves(struct handoff_wait *w) {
    w->pause_ms = oc_min(w->pause_ms + 1, PAUSE_MAX_MS);
    wake_in(w, w->pause_ms);
}

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__FindHandoffReply *reply = (const void *)message;
    struct handoff_wait *w = arg;
    struct oc_kv_retention_part *p = &w->parts[w->current];

    w->call = NULL;
    if (code != 0 || reply->n_sequences != w->asked) {
        finish(w, NULL);
        return;
    }
    for (size_t i = 0; i < w->asked; i++) {
        const struct oc_kv_candidate copy = {w->callee, reply->sequences[i]};

        if (copy.sequence == 0 && reply->saving) {
            pause_for_saves(w);
            return;
        }
        struct oc_span hash = oc_kv_keys_next(&p->keys);
        if (copy.sequence != 0) {
            oc_kv_catalog_learn(w->cache->peers->transfer->catalog, &p->ns->digest, hash, &copy);
        }
    }
    wake_in(w, 0);
}

static void ask(struct handoff_wait *w, const struct oc_kv_member *source) {
    const struct oc_kv_transfer *t = w->cache->peers->transfer;
    const struct oc_kv_retention_part *p = &w->parts[w->current];
    Orbitkv__V1__FindHandoffRequest rq = ORBITKV__V1__FIND_HANDOFF_REQUEST__INIT;
    size_t bytes = 0;

    w->callee = source->incarnation;
    for (w->asked = 0;
         w->asked < oc_min(p->keys.count, OC_KV_HANDOFF_KEYS) && bytes < CALL_HASH_BYTES;
         w->asked++) {
        bytes += p->keys.lengths[w->asked];
    }
    rq.requester = oc_kv_field(&oc_kv_members_self(t->members)->incarnation, sizeof w->callee);
    rq.name = oc_kv_field(w->address.name.p, w->address.name.len);
    rq.namespace_digest = oc_kv_field(&p->ns->digest, sizeof p->ns->digest);
    rq.hash_lengths = oc_kv_field(p->keys.lengths, w->asked);
    rq.hashes = oc_kv_field(p->keys.hashes, bytes);
    if (oc_kv_call_start(t->calls, source, FIND_PATH, &rq.base,
                         &orbitkv__v1__find_handoff_reply__descriptor, on_reply, w,
                         &w->call) != 0) {
        finish(w, NULL);
    } else {
        wake_in(w, OC_PULSE_TICK_MS);
    }
}

static void await_peer(struct handoff_wait *w) {
    struct oc_kv_fetcher *f = w->cache->peers;
    const struct oc_kv_member *source = NULL;

    if (f != NULL) {
        source = oc_kv_members_by_node(f->transfer->members, w->address.source);
    }
    if (source == NULL) {
        finish_without_source(w);
    } else if (w->call != NULL && !oc_kv_fetcher_watch(f, source)) {
        wake_in(w, OC_PULSE_TICK_MS);
    } else if (w->call == NULL && oc_kv_members_admits(f->transfer->members) &&
               oc_kv_fetcher_trusts(f, &source->incarnation)) {
        ask(w, source);
    } else {
        finish(w, NULL);
    }
}

static void await_own_engine(struct handoff_wait *w) {
    struct oc_kv_retentions *all = &w->cache->hints.retentions;
    const struct oc_kv_namespace *ns = w->parts[w->current].ns;
    const struct oc_kv_retention *handoff = oc_kv_handoff_find(all, ns, w->address.name);

    if (handoff == NULL && !oc_kv_overflow_has_saved(&all->overflow, ns->share, w->address.name)) {
        finish_without_source(w);
    } else if (handoff != NULL && handoff->saver != NULL) {
        oc_kv_wait_begin(&w->cache->requests, &w->local,
                         OC_KV_SIGNAL_SAVE | OC_KV_SIGNAL_FILL | OC_KV_SIGNAL_HANDOFF,
                         w->deadline_ns);
    } else {
        finish(w, NULL);
    }
}

static void skip_local_keys(struct handoff_wait *w) {
    while (w->current < w->part_count) {
        struct oc_kv_retention_part *p = &w->parts[w->current];

        if (p->keys.count == 0) {
            w->current++;
        } else if (oc_kv_store_has(w->cache->store, p->ns, oc_kv_keys_first(p->keys))) {
            (void)oc_kv_keys_next(&p->keys); /* it is here */
        } else {
            return;
        }
    }
}

static void step(struct handoff_wait *w) {
    if (w->call == NULL) {
        skip_local_keys(w);
    }
    if (w->current == w->part_count || oc_loop_now(w->cache->loop).mono_ns >= w->deadline_ns) {
        finish(w, NULL);
    } else if (strcmp(w->address.source, oc_kv_handoff_source(w->cache)) == 0) {
        await_own_engine(w);
    } else {
        await_peer(w);
    }
}

static void on_timer(struct oc_timer *timer) {
    step(OC_CONTAINER(timer, struct handoff_wait, timer));
}

static void on_woken(struct oc_kv_wait *wait) {
    step(OC_CONTAINER(wait, struct handoff_wait, local));
}

void oc_kv_handoff_await(struct oc_kv_cache *c, struct oc_span handoff, uint64_t limit_ms,
                         const struct oc_kv_set_part *parts, size_t part_count,
                         struct oc_kv_waiter *waiter) {
    static const struct oc_error invalid = {OC_E_INVALID,
                                            "the name of a handoff must have 1 to 1024 bytes"};
    static const struct oc_error no_memory = {OC_E_EXHAUSTED, "the manager is out of memory"};
    size_t bytes = sizeof(struct handoff_wait) + handoff.len;

    if (handoff.len == 0 || handoff.len > OC_KV_RETENTION_NAME_MAX) {
        waiter->done(waiter, (struct oc_kv_result){.error = &invalid});
        return;
    }
    for (size_t i = 0; i < part_count; i++) {
        bytes += sizeof(struct oc_kv_retention_part) + oc_kv_keys_size(parts[i].keys);
    }
    struct handoff_wait *w = malloc(bytes);
    if (w == NULL) {
        waiter->done(waiter, (struct oc_kv_result){.error = &no_memory});
        return;
    }
    *w =
        (struct handoff_wait){.cache = c,
                              .waiter = waiter,
                              .deadline_ns = oc_loop_now(c->loop).mono_ns + limit_ms * OC_NS_PER_MS,
                              .part_count = part_count};
    uint8_t *at = (uint8_t *)(w->parts + part_count);
    for (size_t i = 0; i < part_count; i++) {
        w->parts[i] = (struct oc_kv_retention_part){.ns = parts[i].ns,
                                                    .keys = oc_kv_keys_copy(at, parts[i].keys)};
        at += oc_kv_keys_size(parts[i].keys);
        oc_kv_namespace_add_ref(parts[i].ns);
    }
    w->address = address_of(oc_span(memcpy(at, handoff.p, handoff.len), handoff.len));
    oc_timer_init(&w->timer, c->loop, on_timer);
    oc_kv_wait_init(&w->local, on_woken);
    waiter->interrupt = interrupt;
    waiter->operation = w;
    step(w);
}
