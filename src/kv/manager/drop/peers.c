/* The calls in which managers confirm drops, at both ends. */
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "core/kv/member/record.h"
#include "kv/manager/drop/private.h"
#include "kv/manager/manager.h"
#include "kv/manager/probe.h"

#define CALLS_MAX   64u
#define REPORTS_MAX 64u  /* departed managers in a reply */
#define NAMES_MAX   200u /* bytes of node ids in a message */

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

int oc_kv_drop_peers_merge(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *message) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs theirs = {0};
    int r = oc_kv_state_parse(oc_kv_field_span(message->state), &theirs);

    if (r == 0) {
        oc_kv_dropper_learn(d, &theirs);
    }
    return r;
}

ProtobufCBinaryData oc_kv_drop_peers_encode(const struct oc_kv_dropper *d, struct oc_buf *ret) {
    oc_buf_init(ret, OC_KV_STATE_BYTES_MAX);
    (void)oc_kv_state_encode(oc_kv_store_epochs(store_of(d)), ret); /* it then stays empty */
    return oc_kv_field(ret->data, ret->len);
}

/* The newest that may still run. Returns the memory that `ret` points into; without it, none. */
static void *list_departed(const struct oc_kv_dropper *d, Orbitkv__V1__Epochs *ret) {
    const struct oc_kv_departed *departed = oc_kv_members_departed(d->members);
    struct {
        ProtobufCBinaryData fields[REPORTS_MAX];
        struct oc_kv_value values[REPORTS_MAX];
        uint32_t left_ms[REPORTS_MAX];
    } *list = departed->count > 0 ? malloc(sizeof *list) : NULL;

    for (size_t i = departed->count; list != NULL && i-- > 0 && ret->n_departed < REPORTS_MAX;) {
        if (oc_kv_departed_may_run(&departed->items[i])) {
            struct oc_kv_value *value = &list->values[ret->n_departed];

            oc_kv_member_encode(&departed->items[i].member, value);
            list->left_ms[ret->n_departed_ms++] =
                (uint32_t)(oc_excess(departed->items[i].silence_ends_ns, oc_mono_ns()) /
                           OC_NS_PER_MS);
            ret->departed_ms = list->left_ms;
            list->fields[ret->n_departed++] = oc_kv_field(value->text, value->len);
            ret->departed = list->fields;
        }
    }
    return list;
}

static void learn_departed(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *reply) {
    for (size_t i = 0; i < oc_min(reply->n_departed, REPORTS_MAX); i++) {
        uint64_t left_ns = OC_KV_SILENCE_NS;
        struct oc_kv_member member;

        if (i < reply->n_departed_ms) {
            left_ns = oc_min(left_ns, reply->departed_ms[i] * OC_NS_PER_MS);
        }
        if (oc_kv_member_decode(oc_kv_field_span(reply->departed[i]), &member) == 0) {
            oc_kv_members_note_departed(d->members, &member, oc_mono_ns() + left_ns);
        }
    }
}

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__Epochs *request = (const void *)message;
    struct oc_kv_dropper *d = &services->manager->dropper;
    Orbitkv__V1__Epochs reply = ORBITKV__V1__EPOCHS__INIT;
    OC_CLEANUP(oc_buf_done) struct oc_buf state = {0};
    uint64_t models[OC_KV_MODELS_MAX];
    struct oc_kv_digest unnamed[OC_KV_UNNAMED_MAX];

    if (d->stopped) {
        oc_kv_refuse(call, OC_E_UNAVAILABLE, "this manager is shutting down");
    } else if (oc_kv_drop_peers_merge(d, request) != 0) {
        oc_kv_refuse(call, OC_E_INVALID, "the epochs are damaged or of another version");
    } else {
        reply.state = oc_kv_drop_peers_encode(d, &state);
        reply.durable =
            oc_kv_dropper_unrecorded(d, oc_kv_store_epochs_version(store_of(d))) == NULL &&
            (request->has_shared_tier ||
             !oc_kv_epochs_dropped(oc_kv_store_epochs(store_of(d)), NULL, 0) ||
             oc_kv_shared_holds(shared_of(d), oc_kv_store_epochs_version(store_of(d))));
        reply.models = models;
        oc_kv_models_list(d, &reply);
        if (request->asks_erasure) {
            oc_kv_erasure_report(d, request, unnamed, &reply);
        }
        void *departed = list_departed(d, &reply);
        oc_kv_reply(call, &reply.base);
        free(departed);
    }
}

static void on_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__epochs__descriptor, serve);
}

const struct oc_method oc_kv_drop_method = {.path = EXCHANGE_PATH,
                                            .max_message_bytes = OC_KV_STATE_BYTES_MAX + 1024,
                                            .message = on_request};

static void note_call_to_departed(const struct drop_peer *p, int code) {
    struct oc_kv_departed_member *e =
        oc_kv_departed_find(oc_kv_members_departed(p->dropper->members), &p->incarnation);
    enum oc_kv_departed_state outcome = OC_KV_DEPARTED_RUNNING;

    if (e == NULL || p->call == NULL) {
        return;
    }
    if (oc_kv_call_missed_member(p->call)) {
        outcome = OC_KV_DEPARTED_GONE;
    } else if (code == OC_E_DEADLINE || code == OC_E_UNAVAILABLE) {
        outcome = OC_KV_DEPARTED_SILENT;
    }
    oc_kv_departed_note_call(e, outcome, oc_mono_ns());
}

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    const Orbitkv__V1__Epochs *reply = (const void *)message;
    struct drop_peer *p = arg;
    struct oc_kv_dropper *d = p->dropper;
    uint64_t pause_ms = RETRY_MS << (p->retries < 6 ? p->retries++ : 6);

    note_call_to_departed(p, code);
    p->call = NULL;
    d->call_count--;
    code = code != 0 ? code : oc_kv_drop_peers_merge(d, reply);
    if (code == 0) {
        learn_departed(d, reply);
    }
    oc_list_each (it, &d->drops) {
        struct oc_kv_drop *drop = OC_CONTAINER(it, struct oc_kv_drop, link);

        if (code == 0 && drop->is_model && oc_kv_models_may_include(reply, drop->name)) {
            drop->is_known = true;
        }
    }
    if (code == 0 && reply->durable) {
        p->confirmed = p->sent;
    } else if (code != 0 && code != OC_E_PRECONDITION) { /* else it has yet to see us register */
        p->failed = p->sent;
    }
    p->retry_ns = oc_loop_now(d->timer.loop).mono_ns + pause_ms * OC_NS_PER_MS;
    oc_kv_dropper_wake_in(d, 0);
}

static void exchange(struct drop_peer *p, const struct oc_kv_member *member) {
    struct oc_kv_dropper *d = p->dropper;
    const struct oc_kv_member *self = oc_kv_members_self(d->members);
    Orbitkv__V1__Epochs request = ORBITKV__V1__EPOCHS__INIT;
    OC_CLEANUP(oc_buf_done) struct oc_buf state = {0};

    request.state = oc_kv_drop_peers_encode(d, &state);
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

static void ask(struct oc_kv_dropper *d, const struct oc_kv_member *member, uint64_t wanted,
                size_t calls_max, uint64_t now_ns) {
    struct drop_peer *p = peer_of(d, member);

    if (p != NULL && p->confirmed < wanted && p->call == NULL && d->call_count < calls_max &&
        (p->sent < oc_kv_store_epochs_version(store_of(d)) || now_ns >= p->retry_ns)) {
        exchange(p, member);
    }
}

/* Calls to dead hosts last until their deadline, so they leave room for the others. */
static void ask_departed(struct oc_kv_dropper *d, uint64_t wanted, uint64_t now_ns) {
    const struct oc_kv_departed *departed = oc_kv_members_departed(d->members);

    for (size_t i = departed->count; i-- > 0;) {
        const struct oc_kv_departed_member *e = &departed->items[i];
        bool takes_calls = e->state != OC_KV_DEPARTED_GONE && e->key_revision == 0;
        const struct drop_peer *p = takes_calls ? peer_of(d, &e->member) : NULL;

        if (p != NULL && (p->failed < wanted || e->state == OC_KV_DEPARTED_UNASKED)) {
            ask(d, &e->member, wanted, oc_kv_departed_may_run(e) ? CALLS_MAX / 2 : CALLS_MAX / 8,
                now_ns);
        }
    }
}

/* Members that do not get this call find the drop in etcd. */
void oc_kv_drop_peers_ask(struct oc_kv_dropper *d, uint64_t now_ns) {
    uint64_t wanted = 0;
    const struct oc_kv_member *member;

    oc_list_each (it, &d->drops) {
        wanted = oc_max(wanted, OC_CONTAINER(it, struct oc_kv_drop, link)->version);
    }
    for (size_t at = 0; (member = next_member(d, &at)) != NULL;) {
        ask(d, member, wanted, CALLS_MAX, now_ns);
    }
    ask_departed(d, wanted, now_ns);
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
    for (size_t at = 0; d->members != NULL &&
                        (member = oc_kv_members_next_incompatible(d->members, &at)) != NULL;) {
        (void)oc_buf_printf(names, " %s (of another release)", member->node_id); /* likewise */
    }
    return answered;
}

/* The same for the departed managers. Those that do not answer at all are listed in `silent`. An
 * engine waits for its reset, which therefore does not wait twice for the same one. */
static bool departed_answered(struct oc_kv_dropper *d, const struct oc_kv_drop *drop,
                              struct oc_buf *names, struct oc_buf *silent) {
    const struct oc_kv_departed *departed = oc_kv_members_departed(d->members);
    bool answered = true;

    for (size_t i = 0; i < departed->count; i++) {
        const struct oc_kv_departed_member *e = &departed->items[i];

        if (e->key_revision != 0 && (drop->revision == 0 || e->key_revision < drop->revision)) {
            answered = false;
            (void)oc_buf_printf(names, " %s (at %s)", e->member.node_id,
                                e->member.endpoint); /* the rest is left out */
        }
        if (e->key_revision != 0 || !oc_kv_departed_may_run(e)) {
            continue;
        }
        const struct drop_peer *p = peer_of(d, &e->member);
        if (p != NULL && p->confirmed >= drop->version) {
            continue;
        }
        bool has_failed = p != NULL && p->failed >= drop->version;
        if (e->state == OC_KV_DEPARTED_UNASKED ||
            (!has_failed && !(drop->is_reset && e->state == OC_KV_DEPARTED_SILENT))) {
            answered = false;
        }
        (void)oc_buf_printf(e->state == OC_KV_DEPARTED_RUNNING ? names : silent, " %s",
                            e->member.node_id); /* the rest is left out */
    }
    return answered;
}

int oc_kv_drop_peers_check(struct oc_kv_dropper *d, const struct oc_kv_drop *drop, bool is_late,
                           struct oc_error *err) {
    OC_CLEANUP(oc_buf_done) struct oc_buf names;
    OC_CLEANUP(oc_buf_done) struct oc_buf silent;

    oc_buf_init(&names, NAMES_MAX);
    oc_buf_init(&silent, NAMES_MAX);
    bool members_answered = all_answered(d, drop->version, &names);
    bool others_answered = departed_answered(d, drop, &names, &silent);
    if (!is_late && (!members_answered || !others_answered)) {
        return OC_AGAIN;
    }
    if (!members_answered || names.len > 0) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but not yet confirmed by:%.*s",
                            (int)names.len, names.len > 0 ? (const char *)names.data : "");
    }
    if (silent.len == 0) {
        return 0;
    }
    int r = oc_error_set(err, OC_E_PRECONDITION,
                         "dropped on every registered manager, but these have left etcd, do not "
                         "answer, and keep the blocks if they still run:%.*s",
                         (int)silent.len, (const char *)silent.data);
    if (drop->is_reset) {
        oc_log_limited(OC_LOG_WARN, "a drop is incomplete", OC_F_STR("reason", err->msg));
        return 0;
    }
    return r;
}

void oc_kv_drop_peers_prune(struct oc_kv_dropper *d) {
    oc_list_each_safe (it, tmp, &d->peers) {
        struct drop_peer *p = OC_CONTAINER(it, struct drop_peer, link);

        if (oc_kv_members_by_incarnation(d->members, &p->incarnation) == NULL &&
            oc_kv_departed_find(oc_kv_members_departed(d->members), &p->incarnation) == NULL) {
            peer_free(p);
        }
    }
}

void oc_kv_drop_peers_done(struct oc_kv_dropper *d) {
    oc_list_each_safe (it, tmp, &d->peers) {
        peer_free(OC_CONTAINER(it, struct drop_peer, link));
    }
    oc_map_done(&d->by_incarnation);
}
