/* A round sends one batch to each member that is behind. The pause after it grows with its calls,
 * so a busy or large cluster gets larger batches instead of more calls. */
#include "kv/manager/notifier.h"

#include "base/minmax.h"
#include "kv/manager/retention_wire.h"
#include "kv/transfer/fetch.h"

#define NOTIFY_PATH   "/orbitkv.v1.Retentions/Notify"
#define MESSAGE_BYTES (128u << 10)
#define CALL_PAUSE_NS (2 * OC_NS_PER_MS)
#define RETRY_NS      (250 * OC_NS_PER_MS)
#define NEVER         UINT64_MAX

static uint64_t now_of(const struct oc_kv_notifier *n) {
    return oc_loop_now_exact(n->timer.loop).mono_ns;
}

static void wake_at(struct oc_kv_notifier *n, uint64_t due_ns) {
    uint64_t wait_ns = oc_excess(oc_max(due_ns, n->round_ns), now_of(n));

    if (!oc_timer_running(&n->timer) || n->timer.due_ns > now_of(n) + wait_ns + OC_NS_PER_MS) {
        (void)OC_COUNT(oc_timer_start(&n->timer, (wait_ns + OC_NS_PER_MS - 1) / OC_NS_PER_MS, 0) ==
                       0);
    }
}

void oc_kv_notifier_wake(struct oc_kv_notifier *n) {
    if (n->fetcher != NULL && n->notices.end > 0) {
        wake_at(n, 0);
    }
}

static void post(void *notifier, struct oc_kv_notice notice) {
    struct oc_kv_notifier *n = notifier;

    if (n->fetcher != NULL) {
        oc_kv_notices_post(&n->notices, notice, now_of(n));
        oc_kv_notifier_wake(n);
    }
}

/* ---- sending ---- */

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__NotifyReply *reply = (const void *)message;
    struct oc_kv_notify_call *c = arg;
    struct oc_kv_notifier *n = c->notifier;
    struct oc_kv_peer *peer = oc_kv_peer_find(&n->fetcher->peers, &c->peer);

    c->call = NULL;
    oc_kv_notifier_wake(n);
    if (peer == NULL) {
        return; /* it has left, and is not called again */
    }
    if (code != 0) {
        peer->notify_ns = now_of(n) + RETRY_NS;
        return;
    }
    oc_kv_notices_hear(&n->notices, reply->clock, now_of(n));
    peer->notified = reply->idle ? c->log_end : c->position;
    peer->notify_ns = 0;
}

static void write_notice(const struct oc_kv_notifier *n, const struct oc_kv_notice *notice,
                         Orbitkv__V1__Notice *ret) {
    uint64_t left_ns = oc_excess(notice->expires_ns, now_of(n));

    orbitkv__v1__notice__init(ret);
    ret->kind = notice->kind;
    ret->tenant = (char *)oc_kv_tenant_name(n->tenants, notice->share);
    ret->name = oc_kv_field(notice->name.p, notice->name.len);
    ret->stamp = notice->stamp;
    ret->ttl_ms = (uint32_t)((left_ns + OC_NS_PER_MS - 1) / OC_NS_PER_MS);
}

static void send_batch(struct oc_kv_notifier *n, struct oc_kv_peer *peer,
                       struct oc_kv_notify_call *c) {
    const struct oc_kv_transfer *t = n->fetcher->transfer;
    Orbitkv__V1__NotifyRequest rq = ORBITKV__V1__NOTIFY_REQUEST__INIT;
    Orbitkv__V1__Notice items[OC_KV_BATCH_NOTICES], *list[OC_KV_BATCH_NOTICES];
    uint64_t addressee = oc_hash_key(oc_span_str(peer->member.node_id));
    const struct oc_kv_notice *notice;

    *c = (struct oc_kv_notify_call){.notifier = n,
                                    .peer = peer->member.incarnation,
                                    .position = peer->notified,
                                    .log_end = n->notices.end};
    while (rq.n_notices < OC_KV_BATCH_NOTICES &&
           (notice = oc_kv_notices_next(&n->notices, addressee, &c->position)) != NULL) {
        list[rq.n_notices] = &items[rq.n_notices];
        write_notice(n, notice, list[rq.n_notices++]);
    }
    if (rq.n_notices == 0) {
        peer->notified = c->position;
        return;
    }
    rq.notices = list;
    rq.requester = oc_kv_field(&oc_kv_members_self(t->members)->incarnation, sizeof c->peer);
    rq.clock = oc_kv_notices_stamp(&n->notices, now_of(n));
    peer->notify_ns = NEVER;
    if (rq.n_notices < OC_KV_BATCH_NOTICES) { /* a pause would not make a full batch larger */
        n->round_ns = oc_max(n->round_ns, now_of(n)) + CALL_PAUSE_NS;
    }
    int r = oc_kv_call_start(t->calls, &peer->member, NOTIFY_PATH, &rq.base,
                             &orbitkv__v1__notify_reply__descriptor, on_reply, c, &c->call);
    if (r != 0) {
        on_reply(c, r, NULL);
    }
}

static struct oc_kv_notify_call *find_free_call(struct oc_kv_notifier *n) {
    for (size_t i = 0; i < OC_KV_NOTIFY_CALLS; i++) {
        if (n->calls[i].call == NULL) {
            return &n->calls[i];
        }
    }
    return NULL;
}

static void on_round(struct oc_timer *timer) {
    struct oc_kv_notifier *n = OC_CONTAINER(timer, struct oc_kv_notifier, timer);
    const struct oc_kv_members *members = n->fetcher->transfer->members;
    struct oc_kv_notify_call *c;

    if (!oc_kv_members_admits(members)) {
        return;
    }
    for (size_t i = 0; i <= oc_kv_members_count(members) && (c = find_free_call(n)) != NULL; i++) {
        const struct oc_kv_member *member = oc_kv_members_next(members, &n->next_member);

        if (member == NULL) {
            n->next_member = 0;
            continue;
        }
        if (oc_kv_uuid_equal(&member->incarnation, &oc_kv_members_self(members)->incarnation)) {
            continue;
        }
        struct oc_kv_peer *peer = oc_kv_peer_add(&n->fetcher->peers, member);
        if (peer == NULL) {
            wake_at(n, now_of(n) + RETRY_NS);
        } else if (peer->notify_ns <= now_of(n)) {
            send_batch(n, peer, c);
        } else if (peer->notify_ns != NEVER) {
            wake_at(n, peer->notify_ns);
        }
    }
}

/* ---- receiving ---- */

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__NotifyRequest *rq = (const void *)message;
    Orbitkv__V1__NotifyReply reply;
    struct oc_kv_notifier *n = services->notifier;
    uint64_t log_end = n->notices.end;

    if (n->fetcher == NULL || !oc_kv_members_admits_peer(n->fetcher->transfer->members,
                                                         oc_kv_field_span(rq->requester))) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester or this manager is not a member");
        return;
    }
    if (!oc_kv_answer_notify(&n->notices, n->tenants, rq, now_of(n), &reply)) {
        oc_kv_refuse(call, OC_E_INVALID, "the request has too many notices");
        return;
    }
    if (n->notices.end != log_end) {
        oc_kv_notifier_wake(n);
    }
    oc_kv_reply(call, &reply.base);
}

static void on_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__notify_request__descriptor, serve);
}

const struct oc_method oc_kv_notify_method = {
    .path = NOTIFY_PATH, .max_message_bytes = MESSAGE_BYTES, .message = on_request};

/* ---- life ---- */

void oc_kv_notifier_start(struct oc_kv_notifier *n, struct oc_kv_hints *hints,
                          struct oc_kv_fetcher *fetcher, const struct oc_kv_tenants *tenants) {
    struct oc_loop *loop = fetcher->transfer->loop;
    struct oc_now now = oc_loop_now(loop);

    *n = (struct oc_kv_notifier){.fetcher = fetcher, .tenants = tenants};
    oc_timer_init(&n->timer, loop, on_round);
    hints->on_notice = post;
    hints->on_notice_arg = n;
    oc_kv_notices_init(&n->notices, &hints->retentions, now.mono_ns, (uint64_t)now.wall_ns);
}

void oc_kv_notifier_stop(struct oc_kv_notifier *n) {
    if (n->fetcher == NULL) {
        return;
    }
    for (size_t i = 0; i < OC_KV_NOTIFY_CALLS; i++) {
        if (n->calls[i].call != NULL) {
            oc_kv_call_drop(OC_TAKE(n->calls[i].call));
        }
    }
    oc_timer_done(&n->timer);
    oc_kv_notices_done(&n->notices);
    n->fetcher = NULL;
}
