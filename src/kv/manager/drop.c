/* One timer drives the writes to etcd, the exchanges and the waiting drops. It runs only while one
 * of them is due. */
#include "kv/manager/drop.h"

#include <inttypes.h>
#include <openssl/sha.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "kv/manager/manager.h"
#include "kv/manager/probe.h"
#include "kv/manager/session.h"
#include "orbitkv.h"
#include "proto/orbitkv_drop.pb-c.h"

#define EXCHANGE_PATH "/orbitkv.v1.Drops/ExchangeEpochs"
#define DROPS_MAX     256u
#define CALLS_MAX     64u
#define DEADLINE_NS   (10 * OC_NS_PER_S) /* of a drop */
#define POLL_MS       5u                 /* while a drop waits */
#define RETRY_MS      50u                /* doubles up to 64 times */
#define SPREAD_MS     500u /* of write-backs, so that one manager's spares the others theirs */
/* The successor of a member whose lease has just expired may be serving its SSD, and needs this
 * long to read the drops or to register. */
#define DEPARTURE_NS OC_NS_PER_S
#define MODELS_MAX   256u /* in a reply */
#define NAMES_MAX    200u /* bytes of node ids in a message */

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
    bool repeated, is_model;
    bool is_known; /* a member lists the model */
    oc_kv_drop_fn fn;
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

/* ---- models ---- */

struct oc_kv_digest oc_kv_name_of_model(struct oc_span model) {
    static const char domain[] = "orbitkv model 1";
    uint8_t text[sizeof domain + ORBITKV_MAX_MODEL_BYTES];
    struct oc_kv_digest name;

    OC_CHECK(model.len <= ORBITKV_MAX_MODEL_BYTES);
    memcpy(text, domain, sizeof domain);
    memcpy(text + sizeof domain, model.p, model.len);
    OC_CHECK(SHA256(text, sizeof domain + model.len, name.bytes) != NULL);
    return name;
}

static const struct oc_kv_namespace *next_namespace(const struct oc_kv_dropper *d, size_t *at) {
    struct oc_span digest;
    void *ns;

    return oc_map_next(oc_kv_store_namespaces(store_of(d)), at, &digest, &ns) ? ns : NULL;
}

static void remember_model(struct oc_kv_dropper *d, uint64_t model) {
    if (d->dropped_models[0] != model) {
        memmove(d->dropped_models + 1, d->dropped_models,
                sizeof d->dropped_models - sizeof *d->dropped_models);
        d->dropped_models[0] = model;
    }
}

typedef void (*label_fn)(void *arg, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model);

/* The store has only a namespace's last label, and none for one that is dropped and idle since. */
static void each_label(const struct oc_kv_dropper *d, label_fn fn, void *arg) {
    const struct oc_kv_namespace *ns;

    for (size_t at = 0; (ns = next_namespace(d, &at)) != NULL;) {
        if (ns->model != NULL) {
            const struct oc_kv_digest model = oc_kv_name_of_model(oc_span_str(ns->model));

            fn(arg, &ns->name, &model);
        }
    }
    oc_list_each (it, &d->engines->sessions) {
        const struct oc_kv_session *s = OC_CONTAINER(it, struct oc_kv_session, link);
        struct oc_span id;
        void *value;

        for (size_t at = 0; oc_map_next(&s->namespaces, &at, &id, &value);) {
            const struct oc_kv_handle *h = value;

            if (h->has_model) {
                fn(arg, &h->ns->name, &h->model);
            }
        }
    }
}

static void follow_model(void *dropper, const struct oc_kv_digest *name,
                         const struct oc_kv_digest *model) {
    struct oc_kv_dropper *d = dropper;
    struct oc_kv_epochs *epochs = oc_kv_store_edit_epochs(store_of(d));

    if (oc_kv_epochs_raise(epochs, name, oc_kv_epochs_get(epochs, model))) {
        remember_model(d, oc_load64(model->bytes));
    }
}

static bool lists_model(const Orbitkv__V1__Epochs *message, uint64_t model) {
    for (size_t i = 0; i < message->n_models; i++) {
        if (message->models[i] == model) {
            return true;
        }
    }
    return false;
}

static void note_model(void *arg, const struct oc_kv_digest *name,
                       const struct oc_kv_digest *model) {
    Orbitkv__V1__Epochs *message = arg;

    (void)name;
    if (message->n_models == MODELS_MAX) {
        message->has_other_models = true;
    } else if (!lists_model(message, oc_load64(model->bytes))) {
        message->models[message->n_models++] = oc_load64(model->bytes);
    }
}

/* `ret->models` has room for MODELS_MAX. A drop may already have removed a model's namespaces, so
 * the models that were dropped last count too. */
static void list_models(const struct oc_kv_dropper *d, Orbitkv__V1__Epochs *ret) {
    each_label(d, note_model, ret);
    for (size_t i = 0; i < OC_ARRAY_LEN(d->dropped_models); i++) {
        if (d->dropped_models[i] != 0 && ret->n_models < MODELS_MAX) {
            ret->models[ret->n_models++] = d->dropped_models[i];
        }
    }
}

static bool may_have_model(const Orbitkv__V1__Epochs *message, const struct oc_kv_digest *model) {
    return message->has_other_models || lists_model(message, oc_load64(model->bytes));
}

static bool outgrows_older_members(const struct oc_kv_dropper *d) {
    return oc_kv_drop_record_is_limited(&d->record) &&
           oc_kv_store_epochs(store_of(d))->count > OC_KV_OLDER_NAMES_MAX;
}

static void epochs_changed(void *dropper) {
    struct oc_kv_dropper *d = dropper;
    struct oc_kv_epochs *epochs = oc_kv_store_edit_epochs(store_of(d));

    each_label(d, follow_model, d);
    if (outgrows_older_members(d)) {
        oc_log(OC_LOG_WARN, "managers of 0.8.0 cannot list more dropped namespaces, so all "
                            "namespaces are dropped; upgrade those managers");
        OC_CHECK(oc_kv_epochs_raise(epochs, NULL, oc_kv_epochs_get(epochs, NULL)));
    }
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

static void learn(struct oc_kv_dropper *d, const struct oc_kv_epochs *theirs) {
    if (oc_kv_epochs_merge(oc_kv_store_edit_epochs(store_of(d)), theirs)) {
        if (oc_kv_epochs_dropped(theirs, NULL, 0)) {
            oc_log_limited(OC_LOG_INFO, "another manager has dropped a namespace");
        }
        epochs_changed(d);
    }
}

/* ---- etcd ---- */

/* Returns whether the record needs another look. */
static bool write_record(struct oc_kv_dropper *d, uint64_t now_ns) {
    const struct oc_kv_epochs *ours = oc_kv_store_epochs(store_of(d));
    const struct oc_kv_drop_keys *keys;

    if (!oc_kv_drop_record_is_behind(&d->record, ours, now_ns)) {
        d->write_ns = 0;
        return d->record.state == OC_KV_DROPS_PARTIAL;
    }
    if (d->write_ns == 0) {
        d->write_ns = now_ns + (RETRY_MS + oc_random_seed() % SPREAD_MS) * OC_NS_PER_MS;
    }
    if (now_ns >= d->write_ns) {
        struct oc_kv_drop_write *write = oc_kv_members_write_drops(d->members);

        if (write != NULL && oc_kv_members_drops(d->members, &keys)) {
            oc_kv_drop_record_encode(&d->record, keys, ours, now_ns, write);
        }
        d->write_ns = d->drop_count > 0 ? now_ns + RETRY_MS * OC_NS_PER_MS : 0;
    }
    return true;
}

static void release_withheld(struct oc_kv_dropper *d) {
    if (d->members != NULL && !d->record.was_complete) {
        return;
    }
    shared_of(d)->withheld = false;
    if (oc_kv_shared_informed(shared_of(d))) {
        oc_kv_store_withhold_entries(store_of(d), false);
    }
}

const char *oc_kv_dropper_awaits(const struct oc_kv_dropper *d) {
    if (!oc_kv_store_withholds_entries(store_of(d)) && !shared_of(d)->withheld) {
        return NULL;
    }
    if (d->members == NULL || d->record.was_complete) {
        return "asking the shared tier for dropped namespaces";
    }
    if (d->record.state == OC_KV_DROPS_PARTIAL) {
        return "etcd's record of dropped namespaces is new; giving the members time to restore it";
    }
    if (d->record.state == OC_KV_DROPS_FOREIGN) {
        return "a newer release has written etcd's record of dropped namespaces; upgrade this one";
    }
    return "asking etcd for dropped namespaces";
}

const char *oc_kv_dropper_problem(const struct oc_kv_dropper *d) {
    if ((d->members == NULL || d->record.was_complete) &&
        oc_mono_ns() > d->started_ns + DEADLINE_NS) {
        return NULL;
    }
    return oc_kv_dropper_awaits(d);
}

/* ---- exchanges ---- */

static int merge(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *message) {
    OC_CLEANUP(oc_kv_epochs_done) struct oc_kv_epochs theirs = {0};
    int r = oc_kv_state_parse(oc_kv_field_span(message->state), &theirs);

    if (r == 0) {
        learn(d, &theirs);
    }
    return r;
}

/* Without memory it is empty, which the other side refuses. */
static ProtobufCBinaryData encode_epochs(const struct oc_kv_dropper *d, struct oc_buf *ret) {
    oc_buf_init(ret, OC_KV_STATE_BYTES_MAX);
    (void)oc_kv_state_encode(oc_kv_store_epochs(store_of(d)), ret); /* see above */
    return oc_kv_field(ret->data, ret->len);
}

static void serve(struct oc_call *call, const struct oc_kv_services *services,
                  const ProtobufCMessage *message) {
    const Orbitkv__V1__Epochs *request = (const void *)message;
    struct oc_kv_dropper *d = &services->manager->dropper;
    Orbitkv__V1__Epochs reply = ORBITKV__V1__EPOCHS__INIT;
    OC_CLEANUP(oc_buf_done) struct oc_buf state = {0};
    uint64_t models[MODELS_MAX];

    if (d->stopped) {
        oc_kv_refuse(call, OC_E_UNAVAILABLE, "this manager is shutting down");
    } else if (merge(d, request) != 0) {
        oc_kv_refuse(call, OC_E_INVALID, "the epochs are damaged or of another version");
    } else {
        reply.state = encode_epochs(d, &state);
        reply.durable = unrecorded(d, oc_kv_store_epochs_version(store_of(d))) == NULL &&
                        (request->has_shared_tier ||
                         !oc_kv_epochs_dropped(oc_kv_store_epochs(store_of(d)), NULL, 0) ||
                         oc_kv_shared_holds(shared_of(d), oc_kv_store_epochs_version(store_of(d))));
        reply.models = models;
        list_models(d, &reply);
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
    oc_list_each (it, &d->drops) {
        struct oc_kv_drop *drop = OC_CONTAINER(it, struct oc_kv_drop, link);

        if (code == 0 && drop->is_model && may_have_model(reply, drop->name)) {
            drop->is_known = true;
        }
    }
    if (code == 0 && reply->durable) {
        p->confirmed = p->sent;
    } else if (code != 0 && code != OC_E_PRECONDITION) { /* else it has yet to see us register */
        p->failed = p->sent;
    }
    p->retry_ns = oc_loop_now(d->timer.loop).mono_ns + pause_ms * OC_NS_PER_MS;
    wake_in(d, 0);
}

static void exchange(struct drop_peer *p, const struct oc_kv_member *member) {
    struct oc_kv_dropper *d = p->dropper;
    const struct oc_kv_member *self = oc_kv_members_self(d->members);
    Orbitkv__V1__Epochs request = ORBITKV__V1__EPOCHS__INIT;
    OC_CLEANUP(oc_buf_done) struct oc_buf state = {0};

    request.state = encode_epochs(d, &state);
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

/* Members that do not get this call find the drop in etcd. */
static void send_epochs(struct oc_kv_dropper *d, uint64_t now_ns) {
    uint64_t version = oc_kv_store_epochs_version(store_of(d)), wanted = 0;
    const struct oc_kv_member *member;

    oc_list_each (it, &d->drops) {
        wanted = oc_max(wanted, OC_CONTAINER(it, struct oc_kv_drop, link)->version);
    }
    for (size_t at = 0; (member = next_member(d, &at)) != NULL;) {
        struct drop_peer *p = peer_of(d, member);

        if (p != NULL && p->confirmed < wanted && p->call == NULL && d->call_count < CALLS_MAX &&
            (p->sent < version || now_ns >= p->retry_ns)) {
            exchange(p, member);
        }
    }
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
    d->write_ns = oc_loop_now(d->timer.loop).mono_ns;
}

/* Without an SSD tier the file is only a precaution, for a manager that gets one again. */
static int check_file(struct oc_kv_dropper *d, const struct oc_kv_drop *drop, bool is_late,
                      struct oc_error *err) {
    struct oc_error why = {OC_E_DEADLINE, "the write has not finished"};
    int r = oc_kv_drop_file_save(d->file, d->engines->background, oc_kv_store_epochs(store_of(d)),
                                 oc_kv_store_epochs_version(store_of(d)), drop->version, &why);

    if (r == 0 || (r == OC_AGAIN && !is_late)) {
        return r;
    }
    if (d->engines->cache->ssd.path_count == 0) {
        return 0;
    }
    return oc_error_set(err, OC_E_PRECONDITION,
                        "dropped, but an SSD that is absent now could undo that: %.220s (set "
                        "XDG_STATE_HOME to a writable directory)",
                        why.msg);
}

static int check_etcd(const struct oc_kv_dropper *d, const struct oc_kv_drop *drop, uint64_t now_ns,
                      struct oc_error *err) {
    uint64_t predecessor_ns = oc_kv_members_predecessor_ns(d->members);
    uint64_t departure_ns = oc_kv_members_departure_ns(d->members);
    bool recorded = oc_kv_drop_record_has(&d->record, drop->name, drop->epoch);

    if (predecessor_ns == 0 && !oc_kv_members_admits(d->members)) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but it is not registered in etcd, so others "
                            "may not know yet");
    }
    if (!recorded && now_ns < drop->deadline_ns) {
        return OC_AGAIN;
    }
    if (!recorded) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but not yet recorded in etcd");
    }
    if (predecessor_ns != 0) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped and recorded in etcd, but this manager has restarted after a "
                            "crash, and can confirm a drop only when its old lease has expired; "
                            "repeat the drop in %" PRIu64 " s",
                            (uint64_t)(oc_excess(predecessor_ns, now_ns) / OC_NS_PER_S + 2));
    }
    if (departure_ns != 0 && now_ns < oc_min(departure_ns, drop->deadline_ns) + DEPARTURE_NS) {
        return OC_AGAIN;
    }
    return 0;
}

/* 0, OC_AGAIN, or what has not confirmed. */
static int check_drop(struct oc_kv_dropper *d, const struct oc_kv_drop *drop, uint64_t now_ns,
                      struct oc_error *err) {
    const char *lagging = oc_kv_shared_holds(shared_of(d), drop->version)
                              ? unrecorded(d, drop->version)
                              : "the shared tier";
    bool is_late = now_ns >= drop->deadline_ns;
    int r =
        d->members != NULL ? check_etcd(d, drop, now_ns, err) : check_file(d, drop, is_late, err);
    OC_CLEANUP(oc_buf_done) struct oc_buf names;

    oc_buf_init(&names, NAMES_MAX);
    if (!is_late && (lagging != NULL || oc_kv_store_swept_version(store_of(d)) < drop->version)) {
        return OC_AGAIN;
    }
    if (r != 0) {
        return r;
    }
    if (lagging != NULL) {
        return oc_error_set(err, OC_E_PRECONDITION,
                            "dropped on this manager, but not yet recorded in %s", lagging);
    }
    bool answered = all_answered(d, drop->version, &names);
    if (!answered && !is_late) {
        return OC_AGAIN;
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
        drop->fn(drop->arg, err, drop->is_model && !drop->is_known);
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
            oc_kv_epochs_dropped(oc_kv_store_epochs(store), drop->is_model ? NULL : drop->name,
                                 drop->epoch)) {
            drop->repeated = true;
            advance(d, drop);
        } else if (r != OC_AGAIN) {
            end_drop(d, drop, r != 0 ? &err : NULL);
        }
    }
    if (d->drop_count > 0 && d->members != NULL && oc_kv_members_admits(d->members)) {
        send_epochs(d, now_ns);
    }
    bool is_recording = write_record(d, now_ns);
    release_withheld(d);
    if (sweeping) {
        wake_in(d, 0);
    } else if (is_recording || oc_kv_store_withholds_entries(store) || d->drop_count > 0) {
        wake_in(d, d->drop_count > 0 ? POLL_MS : RETRY_MS);
    }
}

static int admit(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                 struct oc_error *err) {
    const struct oc_kv_epochs *epochs = oc_kv_store_epochs(store_of(d));
    size_t limit =
        oc_kv_drop_record_is_limited(&d->record) ? OC_KV_OLDER_NAMES_MAX : OC_KV_DROPPED_NAMES_MAX;

    if (tenant == 0 ? !oc_kv_epochs_have_room(epochs, name)
                    : !oc_kv_epochs_admit(epochs, name, tag_of(d, tenant),
                                          d->engines->tenants.others, limit)) {
        return oc_error_set(
            err, OC_E_EXHAUSTED,
            "too many namespaces have been dropped; the operator must run `orbitkv drop all`");
    }
    return 0;
}

int oc_kv_drop_start(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     oc_kv_drop_fn fn, void *arg, struct oc_kv_drop **ret, struct oc_error *err) {
    int r = admit(d, name, tenant, err);

    if (r != 0) {
        return r;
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

int oc_kv_drop_model(struct oc_kv_dropper *d, struct oc_span model, oc_kv_drop_fn fn, void *arg,
                     struct oc_kv_drop **ret, struct oc_error *err) {
    const struct oc_kv_digest name = oc_kv_name_of_model(model);
    Orbitkv__V1__Epochs own = ORBITKV__V1__EPOCHS__INIT;
    uint64_t models[MODELS_MAX];

    own.models = models;
    list_models(d, &own);
    int r = oc_kv_drop_start(d, &name, 0, fn, arg, ret, err);
    if (r == 0) {
        (*ret)->is_model = true;
        (*ret)->is_known = may_have_model(&own, &name);
    }
    return r;
}

int oc_kv_dropper_label(struct oc_kv_dropper *d, const struct oc_kv_digest *name,
                        const struct oc_kv_digest *model, uint8_t tenant, struct oc_error *err) {
    struct oc_kv_epochs *epochs = oc_kv_store_edit_epochs(store_of(d));
    uint64_t epoch = oc_kv_epochs_get(epochs, model);

    if (epoch <= oc_kv_epochs_get(epochs, name)) {
        return 0;
    }
    epoch += (uint16_t)(tag_of(d, tenant) - epoch); /* the entry counts as the tenant's */
    int r = admit(d, name, tenant, err);
    if (r == 0 && oc_kv_epochs_raise(epochs, name, epoch)) {
        epochs_changed(d);
    }
    return r;
}

void oc_kv_drop_cancel(struct oc_kv_drop *drop) {
    drop->fn = NULL;
}

/* ---- life ---- */

void oc_kv_dropper_init(struct oc_kv_dropper *d, struct oc_kv_engines *engines,
                        struct oc_kv_members *members, struct oc_kv_calls *calls,
                        struct oc_kv_drop_file *file) {
    *d = (struct oc_kv_dropper){.engines = engines,
                                .members = members,
                                .calls = calls,
                                .file = file,
                                .started_ns = oc_mono_ns()};
    if (members != NULL) {
        oc_kv_drop_record_init(&d->record, oc_kv_members_ttl_s(members));
        shared_of(d)->withheld = oc_kv_shared_on(shared_of(d));
    }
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

static enum oc_kv_drop_readers readers_of(const struct oc_kv_dropper *d) {
    const struct oc_kv_member *member;

    for (size_t at = 0; (member = next_member(d, &at)) != NULL;) {
        if ((member->features & OC_KV_FEATURE_SPLIT_DROPS) == 0) {
            return OC_KV_READERS_OLDER;
        }
    }
    return oc_kv_members_count(d->members) > 0 ? OC_KV_READERS_CURRENT : OC_KV_READERS_UNKNOWN;
}

void oc_kv_dropper_members_changed(struct oc_kv_dropper *d) {
    const struct oc_kv_drop_keys *keys;

    bool is_current = oc_kv_members_drops(d->members, &keys);
    oc_kv_drop_record_observe(&d->record, keys, is_current, oc_mono_ns());
    d->record.readers = readers_of(d);
    learn(d, &d->record.head);
    learn(d, &d->record.parts);
    if (outgrows_older_members(d)) {
        epochs_changed(d);
    }
    release_withheld(d);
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

void oc_kv_dropper_done(struct oc_kv_dropper *d) {
    oc_kv_drop_record_done(&d->record);
}
