/* One timer drives the exchanges and the waiting drops. It runs only while one of them is due. */
#include "kv/manager/drop.h"

#include <stdlib.h>

#include "base/log.h"
#include "core/kv/ssd/format.h"
#include "kv/manager/manager.h"
#include "kv/manager/session.h"
#include "proto/orbitkv_drop.pb-c.h"

#define EXCHANGE_PATH "/orbitkv.v1.Drops/ExchangeEpochs"
#define DROPS_MAX     256u
#define CALLS_MAX     64u
#define DEADLINE_NS   (10 * OC_NS_PER_S) /* of a drop, and of withholding */
#define POLL_MS       5u                 /* while a drop waits */
#define RETRY_MS      50u                /* doubles up to 64 times */
#define NAMES_MAX     200u               /* bytes of node ids in a message */

struct drop_peer {
    struct oc_list link;
    struct oc_kv_dropper *dropper;
    struct oc_kv_uuid incarnation;
    struct oc_kv_call *call;
    /* Versions of our epochs: in the last call, in the last that it confirmed, and in the last that
     * did not reach it. */
    uint64_t sent, confirmed, failed;
    uint64_t retry_ns;
    unsigned retries;
};

struct oc_kv_drop {
    struct oc_list link;
    const struct oc_kv_digest *name; /* NULL, or `name_bytes` */
    struct oc_kv_digest name_bytes;
    uint64_t epoch, version, deadline_ns;
    uint8_t tenant;
    bool repeated;
    void (*fn)(void *arg, const struct oc_error *err);
    void *arg;
};

static struct oc_kv_store *store_of(const struct oc_kv_dropper *d) {
    return d->engines->cache->store;
}

static struct oc_kv_shared *shared_of(const struct oc_kv_dropper *d) {
    return &d->engines->cache->shared;
}

/* Which lower tier has yet to record this version of the epochs, or NULL. */
static const char *unrecorded(const struct oc_kv_dropper *d, uint64_t version) {
    if (!oc_kv_tier_durable(&d->engines->cache->ssd.tier, version)) {
        return "each of its SSD directories";
    }
    if (!oc_kv_tier_durable(&shared_of(d)->tier, version)) {
        return "the shared tier";
    }
    return NULL;
}

static void wake_in(struct oc_kv_dropper *d, uint64_t timeout_ms) {
    if (!d->stopped) {
        (void)OC_COUNT(oc_timer_start(&d->timer, timeout_ms, 0) == 0);
    }
}

static void epochs_changed(void *dropper) {
    struct oc_kv_dropper *d = dropper;
    const uint32_t mark = oc_kv_epochs_mark(oc_kv_store_epochs(store_of(d)));

    oc_kv_store_apply_epochs(store_of(d));
    oc_kv_shared_epochs_changed(shared_of(d));
    oc_list_each (it, &d->engines->sessions) {
        struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);

        s->drops++;
        if (s->channel != NULL) {
            atomic_store(&s->channel->drop_mark, mark);
            atomic_store(&s->channel->drops, s->drops);
        }
    }
    wake_in(d, 0);
}

/* ---- exchanges ---- */

static int merge(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *message) {
    struct oc_kv_epochs theirs;
    int r = oc_kv_state_parse(oc_kv_field_span(message->state), &theirs);

    if (r == 0 && oc_kv_epochs_merge(oc_kv_store_edit_epochs(store_of(d)), &theirs)) {
        if (oc_kv_epochs_dropped(&theirs, NULL, 0)) {
            oc_log_limited(OC_LOG_INFO, "another manager has dropped a namespace");
        }
        epochs_changed(d);
    }
    return r;
}

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__Epochs *request = (const void *)message;
    struct oc_kv_dropper *d = &services->manager->dropper;
    Orbitkv__V1__Epochs reply = ORBITKV__V1__EPOCHS__INIT;
    uint8_t state[OC_KV_STATE_BYTES_MAX];
    struct oc_kv_uuid requester;

    if (d->stopped) {
        oc_kv_refuse(call, OC_E_UNAVAILABLE, "this manager is shutting down");
    } else if (!oc_kv_uuid_parse(oc_kv_field_span(request->requester), &requester) ||
               oc_kv_members_by_incarnation(d->members, &requester) == NULL) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester is not a member");
    } else if (merge(d, request) != 0) {
        oc_kv_refuse(call, OC_E_INVALID, "the epochs are damaged or of another version");
    } else {
        reply.state =
            oc_kv_field(state, oc_kv_state_encode(oc_kv_store_epochs(store_of(d)), state));
        reply.durable = unrecorded(d, oc_kv_store_epochs_version(store_of(d))) == NULL &&
                        (request->has_shared_tier ||
                         !oc_kv_epochs_dropped(oc_kv_store_epochs(store_of(d)), NULL, 0) ||
                         oc_kv_shared_holds(shared_of(d), oc_kv_store_epochs_version(store_of(d))));
        oc_kv_reply(call, &reply.base);
    }
}

static void on_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__epochs__descriptor, serve);
}

const struct oc_method oc_kv_drop_method = {.path = EXCHANGE_PATH,
                                            .max_message_bytes = OC_KV_STATE_BYTES_MAX + 1024,
                                            .message = on_request};

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__Epochs *reply = (const void *)message;
    struct drop_peer *p = arg;
    struct oc_kv_dropper *d = p->dropper;
    uint64_t pause_ms = RETRY_MS << (p->retries < 6 ? p->retries++ : 6);

    p->call = NULL;
    d->call_count--;
    code = code != 0 ? code : merge(d, reply);
    if (code == 0 && reply->durable) {
        p->confirmed = p->sent;
    } else if (code != 0 && code != OC_E_PRECONDITION) { /* else it has yet to see us register */
        p->failed = p->sent;
    }
    p->retry_ns = oc_loop_now(d->timer.loop).mono_ns + pause_ms * OC_NS_PER_MS;
    wake_in(d, 0);
}

/* As whom we may call the members, or NULL. After a crash they know this manager by its old
 * registration until that expires. */
static const struct oc_kv_member *caller(const struct oc_kv_dropper *d) {
    const struct oc_kv_member *self = d->members != NULL ? oc_kv_members_self(d->members) : NULL;

    if (self != NULL && self->epoch == 0) {
        return oc_kv_members_by_node(d->members, self->node_id);
    }
    return self != NULL && oc_kv_members_admits(d->members) ? self : NULL;
}

static void exchange(struct drop_peer *p, const struct oc_kv_member *self,
                     const struct oc_kv_member *member) {
    struct oc_kv_dropper *d = p->dropper;
    Orbitkv__V1__Epochs request = ORBITKV__V1__EPOCHS__INIT;
    uint8_t state[OC_KV_STATE_BYTES_MAX];

    request.state = oc_kv_field(state, oc_kv_state_encode(oc_kv_store_epochs(store_of(d)), state));
    request.requester = oc_kv_field(&self->incarnation, sizeof(struct oc_kv_uuid));
    request.has_shared_tier = oc_kv_shared_on(shared_of(d));
    p->retries = p->sent == oc_kv_store_epochs_version(store_of(d)) ? p->retries : 0;
    p->sent = oc_kv_store_epochs_version(store_of(d));
    d->call_count++;
    int r = oc_kv_call_start(d->calls, member, EXCHANGE_PATH, &request.base,
                             &orbitkv__v1__epochs__descriptor, on_reply, p, &p->call);
    if (r != 0) {
        on_reply(p, r, NULL);
    }
}

static void peer_free(struct drop_peer *p) {
    struct oc_kv_dropper *d = p->dropper;

    if (p->call != NULL) {
        oc_kv_call_drop(p->call);
        d->call_count--;
    }
    OC_CHECK(oc_map_remove(&d->by_incarnation, oc_span(&p->incarnation, sizeof p->incarnation)));
    oc_list_remove(&p->link);
    free(p);
}

/* NULL without memory. */
static struct drop_peer *peer_of(struct oc_kv_dropper *d, const struct oc_kv_member *member) {
    struct drop_peer *p =
        oc_map_find(&d->by_incarnation, oc_span(&member->incarnation, sizeof p->incarnation));

    if (p == NULL && (p = malloc(sizeof *p)) != NULL) {
        *p = (struct drop_peer){.dropper = d, .incarnation = member->incarnation};
        if (oc_map_put(&d->by_incarnation, oc_span(&p->incarnation, sizeof p->incarnation), p,
                       NULL) != 0) {
            free(p);
            return NULL;
        }
        oc_list_push_back(&d->peers, &p->link);
    }
    return p;
}

/* The next member other than this manager, or NULL. */
static const struct oc_kv_member *next_member(const struct oc_kv_dropper *d, size_t *at) {
    const struct oc_kv_member *member;

    while (d->members != NULL && (member = oc_kv_members_next(d->members, at)) != NULL) {
        if (strcmp(member->node_id, oc_kv_members_self(d->members)->node_id) != 0) {
            return member;
        }
    }
    return NULL;
}

/* Returns whether a member has yet to confirm. */
static bool send_epochs(struct oc_kv_dropper *d, const struct oc_kv_member *self, uint64_t now_ns) {
    const struct oc_kv_store *store = store_of(d);
    const struct oc_kv_member *member;
    bool unconfirmed = false;

    if (self == NULL || (oc_kv_epochs_get(oc_kv_store_epochs(store), NULL) == 0 &&
                         !oc_kv_store_withholds_entries(store))) {
        return false;
    }
    for (size_t at = 0; (member = next_member(d, &at)) != NULL;) {
        struct drop_peer *p = peer_of(d, member);

        if (p != NULL && p->confirmed < oc_kv_store_epochs_version(store) && p->call == NULL &&
            d->call_count < CALLS_MAX &&
            (p->sent < oc_kv_store_epochs_version(store) || now_ns >= p->retry_ns)) {
            exchange(p, self, member);
        }
        if (p == NULL || p->confirmed < oc_kv_store_epochs_version(store)) {
            unconfirmed = true;
        }
    }
    return unconfirmed;
}

/* Returns whether every member has confirmed this version or has failed to. Lists in `names` as
 * many as fit of those that have not confirmed. */
static bool all_answered(struct oc_kv_dropper *d, uint64_t version, struct oc_buf *names) {
    const struct oc_kv_member *member;
    bool answered = true;

    for (size_t at = 0; (member = next_member(d, &at)) != NULL;) {
        const struct drop_peer *p = peer_of(d, member);

        if (p == NULL || p->confirmed < version) {
            if (p == NULL || p->failed < version) {
                answered = false;
            }
            (void)oc_buf_printf(names, " %s", member->node_id); /* the rest is left out */
        }
    }
    return answered;
}

/* ---- drops ---- */

static uint16_t tag_of(const struct oc_kv_dropper *d, uint8_t tenant) {
    return tenant == 0 ? 0 : oc_kv_epoch_tag(oc_kv_tenant_name(&d->engines->tenants, tenant));
}

static void advance(struct oc_kv_dropper *d, struct oc_kv_drop *drop) {
    struct oc_kv_store *store = store_of(d);

    drop->epoch = oc_kv_epochs_next(oc_kv_store_epochs(store), tag_of(d, drop->tenant),
                                    oc_loop_now_exact(d->timer.loop).wall_ns);
    OC_CHECK(oc_kv_epochs_raise(oc_kv_store_edit_epochs(store), drop->name, drop->epoch));
    epochs_changed(d);
    drop->version = oc_kv_store_epochs_version(store);
}

/* 0, OC_AGAIN, or what has not confirmed. */
static int check_drop(struct oc_kv_dropper *d, const struct oc_kv_drop *drop, uint64_t now_ns,
                      struct oc_error *err) {
    const char *lagging = oc_kv_shared_holds(shared_of(d), drop->version)
                              ? unrecorded(d, drop->version)
                              : "the shared tier";
    bool isolated = d->members != NULL && !oc_kv_members_admits(d->members);
    OC_CLEANUP(oc_buf_done) struct oc_buf names;

    oc_buf_init(&names, NAMES_MAX);
    bool answered = all_answered(d, drop->version, &names);
    if (now_ns < drop->deadline_ns && !(lagging == NULL && (answered || isolated) &&
                                        oc_kv_store_swept_version(store_of(d)) >= drop->version)) {
        return OC_AGAIN;
    }
    if (isolated) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but it is not registered in etcd, so others "
                            "may not know yet");
    }
    if (lagging != NULL) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but not yet recorded in %s", lagging);
    }
    if (answered && names.len == 0) {
        return 0;
    }
    return oc_error_set(err, OC_E_PRECONDITION,
                        "dropped on this manager, but not yet confirmed by:%.*s", (int)names.len,
                        names.len > 0 ? (const char *)names.data : "");
}

static void end_drop(struct oc_kv_dropper *d, struct oc_kv_drop *drop, const struct oc_error *err) {
    oc_list_remove(&drop->link);
    d->drop_count--;
    oc_kv_ration_give(&d->waiting, drop->tenant, 1);
    if (err != NULL) {
        oc_log_limited(OC_LOG_WARN, "a drop is incomplete", OC_F_STR("reason", err->msg));
    }
    if (drop->fn != NULL) {
        drop->fn(drop->arg, err);
    }
    free(drop);
}

static void on_timer(struct oc_timer *timer) {
    struct oc_kv_dropper *d = OC_CONTAINER(timer, struct oc_kv_dropper, timer);
    struct oc_kv_store *store = store_of(d);
    uint64_t now_ns = oc_loop_now(timer->loop).mono_ns;
    bool sweeping = oc_kv_store_sweep(store);

    oc_list_each_safe (it, tmp, &d->drops) {
        struct oc_kv_drop *drop = OC_CONTAINER(it, struct oc_kv_drop, link);
        struct oc_error err;
        int r = check_drop(d, drop, now_ns, &err);

        /* A member had a higher epoch, from a clock that is ahead. Its blocks must go too. */
        if (r != OC_AGAIN && !drop->repeated &&
            oc_kv_epochs_dropped(oc_kv_store_epochs(store), drop->name, drop->epoch)) {
            drop->repeated = true;
            advance(d, drop);
        } else if (r != OC_AGAIN) {
            end_drop(d, drop, r != 0 ? &err : NULL);
        }
    }
    const struct oc_kv_member *self = caller(d);
    bool unconfirmed = send_epochs(d, self, now_ns);
    if (now_ns > d->withhold_until_ns || ((d->members == NULL || (self != NULL && !unconfirmed)) &&
                                          oc_kv_shared_informed(shared_of(d)))) {
        oc_kv_store_withhold_entries(store, false);
    }
    if (sweeping) {
        wake_in(d, 0);
    } else if (unconfirmed || oc_kv_store_withholds_entries(store) || d->drop_count > 0) {
        wake_in(d, d->drop_count > 0 ? POLL_MS : RETRY_MS);
    }
}

int oc_kv_drop_start(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     void (*fn)(void *arg, const struct oc_error *err), void *arg,
                     struct oc_kv_drop **ret, struct oc_error *err) {
    /* A name that does not fit the table of epochs drops the blocks of every tenant. */
    if (tenant != 0 && !oc_kv_epochs_admit(oc_kv_store_edit_epochs(store_of(d)), name,
                                           tag_of(d, tenant), d->engines->tenants.others)) {
        return oc_error_set(
            err, OC_E_EXHAUSTED,
            "too many namespaces have been dropped; the operator must run `orbitkv drop all`");
    }
    struct oc_kv_drop *drop =
        d->stopped || oc_kv_ration_room(&d->waiting, tenant) == 0 ? NULL : malloc(sizeof *drop);
    if (drop == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "nothing was dropped: the manager is shutting down, or too many drops "
                            "are waiting");
    }
    *drop = (struct oc_kv_drop){.deadline_ns = oc_loop_now(d->timer.loop).mono_ns + DEADLINE_NS,
                                .tenant = tenant,
                                .fn = fn,
                                .arg = arg};
    if (name != NULL) {
        drop->name_bytes = *name;
        drop->name = &drop->name_bytes;
    }
    oc_list_push_back(&d->drops, &drop->link);
    d->drop_count++;
    oc_kv_ration_take(&d->waiting, tenant, 1);
    oc_log(OC_LOG_INFO, "dropping blocks",
           OC_F_STR("namespace", name != NULL ? oc_kv_digest_format(name).text : "all"));
    advance(d, drop);
    if (ret != NULL) {
        *ret = drop;
    }
    return 0;
}

void oc_kv_drop_cancel(struct oc_kv_drop *drop) {
    drop->fn = NULL;
}

/* ---- life ---- */

void oc_kv_dropper_init(struct oc_kv_dropper *d, struct oc_kv_engines *engines,
                        struct oc_kv_members *members, struct oc_kv_calls *calls) {
    *d = (struct oc_kv_dropper){.engines = engines,
                                .members = members,
                                .calls = calls,
                                .withhold_until_ns = oc_mono_ns() + DEADLINE_NS};
    oc_map_init(&d->by_incarnation, OC_KV_MEMBERS_MAX, oc_random_seed());
    oc_kv_ration_init(&d->waiting, DROPS_MAX, engines->tenants.others + 1);
    oc_list_init(&d->peers);
    oc_list_init(&d->drops);
    oc_timer_init(&d->timer, engines->loop, on_timer);
    shared_of(d)->on_dropped = epochs_changed;
    shared_of(d)->on_dropped_arg = d;
    oc_kv_store_withhold_entries(store_of(d), (members != NULL || oc_kv_shared_on(shared_of(d))) &&
                                                  oc_kv_store_stats(store_of(d))->entries > 0);
    wake_in(d, 0);
}

void oc_kv_dropper_members_changed(struct oc_kv_dropper *d) {
    oc_list_each_safe (it, tmp, &d->peers) {
        struct drop_peer *p = OC_CONTAINER(it, struct drop_peer, link);

        if (oc_kv_members_by_incarnation(d->members, &p->incarnation) == NULL) {
            peer_free(p);
        }
    }
    wake_in(d, 0);
}

void oc_kv_dropper_stop(struct oc_kv_dropper *d) {
    static const struct oc_error stopping = {
        OC_E_PRECONDITION, "the manager shut down before the drop was confirmed; repeat it"};

    d->stopped = true;
    oc_timer_done(&d->timer);
    oc_list_each_safe (it, tmp, &d->drops) {
        end_drop(d, OC_CONTAINER(it, struct oc_kv_drop, link), &stopping);
    }
    oc_list_each_safe (it, tmp, &d->peers) {
        peer_free(OC_CONTAINER(it, struct drop_peer, link));
    }
    oc_map_done(&d->by_incarnation);
}
