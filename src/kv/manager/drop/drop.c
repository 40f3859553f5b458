/* One timer drives the writes to etcd, the exchanges and the waiting drops. It runs only while one
 * of them is due. */
#include "kv/manager/drop/drop.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "kv/manager/drop/private.h"
#include "kv/manager/engines/session.h"

#define DROPS_MAX   256u
#define DEADLINE_NS (10 * OC_NS_PER_S) /* of a drop */
#define POLL_MS     5u                 /* while a drop waits */
#define SPREAD_MS   500u /* of write-backs, so that one manager's spares the others theirs */
/* The successor of a member whose lease has just expired may be serving its SSD, and needs this
 * long to read the drops or to register. */
#define DEPARTURE_NS OC_NS_PER_S

const char *oc_kv_dropper_unrecorded(const struct oc_kv_dropper *d, uint64_t version) {
    if (!oc_kv_tier_durable(&d->engines->cache->ssd.tier, version)) {
        return "each of its SSD directories";
    }
    if (!oc_kv_tier_durable(&shared_of(d)->tier, version)) {
        return "the shared tier";
    }
    return NULL;
}

void oc_kv_dropper_wake_in(struct oc_kv_dropper *d, uint64_t timeout_ms) {
    if (!d->stopped) {
        (void)OC_COUNT(oc_timer_start(&d->timer, timeout_ms, 0) == 0);
    }
}

/* ---- epochs ---- */

static void epochs_changed(void *dropper) {
    struct oc_kv_dropper *d = dropper;

    (void)oc_kv_models_follow_drops(d); /* they are applied either way */
    const uint32_t mark = oc_kv_epochs_mark(oc_kv_store_epochs(store_of(d)));
    oc_kv_marks_add(&d->marks, mark);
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
    oc_kv_dropper_wake_in(d, 0);
}

void oc_kv_dropper_learn(struct oc_kv_dropper *d, const struct oc_kv_epochs *theirs) {
    if (oc_kv_epochs_merge(oc_kv_store_edit_epochs(store_of(d)), theirs)) {
        if (oc_kv_epochs_dropped(theirs, NULL, 0)) {
            oc_log_limited(OC_LOG_INFO, "another manager has dropped a namespace");
        }
        epochs_changed(d);
    }
}

/* An SSD, the shared tier or a peer may name a namespace of a model that was dropped earlier. */
static void on_label(void *dropper, const struct oc_kv_store_event *e) {
    (void)e; /* it has no fields */
    oc_kv_dropper_wake_in(dropper, 0);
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

/* Whether it has the cluster's drops so far, and none can be confirmed behind its back. */
static bool follows_cluster(const struct oc_kv_dropper *d) {
    return d->members == NULL || (d->record.was_complete && oc_kv_members_is_known(d->members));
}

static bool knows_drops(void *dropper) {
    const struct oc_kv_dropper *d = dropper;

    return follows_cluster(d) && !d->has_left && oc_kv_shared_problem(shared_of(d)) == NULL;
}

static void learn_from_ssd(void *dropper, const struct oc_kv_epochs *theirs) {
    struct oc_kv_dropper *d = dropper;

    if (oc_kv_epochs_merge(oc_kv_store_edit_epochs(store_of(d)), theirs)) {
        epochs_changed(d);
    }
}

static void release_withheld(struct oc_kv_dropper *d) {
    if (!follows_cluster(d) || d->has_left) {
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
    if (follows_cluster(d) && !d->has_left) {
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

const char *oc_kv_dropper_doubt(const struct oc_kv_dropper *d) {
    if (d->members != NULL || d->file->doubt.code == 0 || d->engines->cache->ssd.path_count == 0) {
        return NULL;
    }
    return "the record of drops is out of reach; set XDG_STATE_HOME to a writable directory, and "
           "restart the manager";
}

const char *oc_kv_dropper_problem(const struct oc_kv_dropper *d) {
    if (follows_cluster(d) && oc_mono_ns() > d->started_ns + DEADLINE_NS) {
        return NULL;
    }
    return oc_kv_dropper_awaits(d);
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
    drop->revision = 0;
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
                        "dropped, but an SSD that is absent now could undo that (set "
                        "XDG_STATE_HOME to a writable directory): %.220s",
                        why.msg);
}

static int check_etcd(const struct oc_kv_dropper *d, struct oc_kv_drop *drop, uint64_t now_ns,
                      struct oc_error *err) {
    uint64_t predecessor_ns = oc_kv_members_predecessor_ns(d->members);
    uint64_t departure_ns = oc_kv_members_departed(d->members)->last_ns;
    bool recorded = oc_kv_drop_record_has(&d->record, drop->name, drop->epoch);
    const struct oc_kv_drop_keys *keys;

    if (recorded && drop->revision == 0 && oc_kv_members_drops(d->members, &keys)) {
        drop->revision = keys->revision;
    }
    if (d->has_left && now_ns < drop->deadline_ns) {
        return OC_AGAIN;
    }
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
        return oc_error_set(
            err, OC_E_PRECONDITION,
            "dropped and recorded in etcd, but this manager can confirm a drop only "
            "when the earlier registration of its node id has expired; "
            "repeat the drop in %" PRIu64 " s",
            (uint64_t)(oc_excess(predecessor_ns, now_ns) / OC_NS_PER_S + 2));
    }
    /* This manager has met none of the members that a new etcd is still waiting for. */
    if (!d->record.was_complete && now_ns < drop->deadline_ns) {
        return OC_AGAIN;
    }
    if (departure_ns != 0 && now_ns < oc_min(departure_ns, drop->deadline_ns) + DEPARTURE_NS) {
        return OC_AGAIN;
    }
    return 0;
}

/* 0, OC_AGAIN, or what has not confirmed. */
static int check_drop(struct oc_kv_dropper *d, struct oc_kv_drop *drop, uint64_t now_ns,
                      struct oc_error *err) {
    const char *lagging = oc_kv_shared_holds(shared_of(d), drop->version)
                              ? oc_kv_dropper_unrecorded(d, drop->version)
                              : "the shared tier";
    bool is_late = now_ns >= drop->deadline_ns;
    int r =
        d->members != NULL ? check_etcd(d, drop, now_ns, err) : check_file(d, drop, is_late, err);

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
    return d->members != NULL ? oc_kv_drop_peers_check(d, drop, is_late, err) : 0;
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

    if (d->labels_version != oc_kv_store_labels(store)->version && oc_kv_models_follow_drops(d)) {
        epochs_changed(d);
    }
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
        oc_kv_drop_peers_ask(d, now_ns);
    }
    bool is_recording = write_record(d, now_ns);
    release_withheld(d);
    if (sweeping) {
        oc_kv_dropper_wake_in(d, 0);
    } else if (is_recording || oc_kv_store_withholds_entries(store) || d->drop_count > 0) {
        oc_kv_dropper_wake_in(d, d->drop_count > 0 ? POLL_MS : RETRY_MS);
    }
}

static int admit(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                 struct oc_error *err) {
    const struct oc_kv_epochs *epochs = oc_kv_store_epochs(store_of(d));

    if (tenant == 0 ? !oc_kv_epochs_have_room(epochs, name)
                    : !oc_kv_epochs_admit(epochs, name, tag_of(d, tenant),
                                          d->engines->tenants.others, OC_KV_DROPPED_NAMES_MAX)) {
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

int oc_kv_drop_reset(struct oc_kv_dropper *d, const struct oc_kv_digest *name, uint8_t tenant,
                     oc_kv_drop_fn fn, void *arg, struct oc_error *err) {
    struct oc_kv_drop *drop = NULL;
    int r = oc_kv_drop_start(d, name, tenant, fn, arg, &drop, err);

    if (drop != NULL) {
        drop->is_reset = true;
    }
    return r;
}

int oc_kv_drop_model(struct oc_kv_dropper *d, struct oc_span model, oc_kv_drop_fn fn, void *arg,
                     struct oc_kv_drop **ret, struct oc_error *err) {
    const struct oc_kv_digest name = oc_kv_name_of_model(model);
    Orbitkv__V1__Epochs own = ORBITKV__V1__EPOCHS__INIT;
    uint64_t models[OC_KV_MODELS_MAX];

    own.models = models;
    oc_kv_models_list(d, &own);
    int r = oc_kv_drop_start(d, &name, 0, fn, arg, ret, err);
    if (r == 0) {
        (*ret)->is_model = true;
        (*ret)->is_known = oc_kv_models_may_include(&own, &name);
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
    oc_map_init(&d->by_incarnation, 2 * (size_t)OC_KV_MEMBERS_MAX, oc_random_seed());
    oc_kv_ration_init(&d->waiting, DROPS_MAX, engines->tenants.others + 1);
    oc_kv_marks_add(&d->marks, oc_kv_epochs_mark(oc_kv_store_epochs(store_of(d))));
    oc_list_init(&d->peers);
    oc_list_init(&d->drops);
    oc_list_init(&d->inquiries);
    oc_kv_store_listen(store_of(d), OC_KV_ON_LABEL, &d->new_labels, on_label, d);
    oc_timer_init(&d->timer, engines->loop, on_timer);
    engines->cache->ssd.drops =
        (struct oc_kv_ssd_drops){learn_from_ssd, knows_drops, d, members != NULL};
    shared_of(d)->on_dropped = epochs_changed;
    shared_of(d)->on_dropped_arg = d;
    oc_kv_store_withhold_entries(store_of(d), (members != NULL || oc_kv_shared_on(shared_of(d))) &&
                                                  oc_kv_store_stats(store_of(d))->entries > 0);
    if (oc_kv_dropper_doubt(d) != NULL) {
        oc_kv_store_doubt_entries(store_of(d));
        oc_log(OC_LOG_WARN, "the SSD's blocks from before the start are not served",
               OC_F_STR("reason", file->doubt.msg), OC_F_STR("advice", oc_kv_dropper_doubt(d)));
    }
    oc_kv_dropper_wake_in(d, 0);
}

void oc_kv_dropper_leave(struct oc_kv_dropper *d) {
    d->has_left = true;
    shared_of(d)->withheld = oc_kv_shared_on(shared_of(d));
    d->partial_epoch = UINT64_MAX;
    if (d->record.state == OC_KV_DROPS_PARTIAL && oc_kv_members_admits(d->members)) {
        d->partial_epoch = oc_kv_members_self(d->members)->epoch;
    }
}

/* A record that was partial at the goodbye too has every drop since, if etcd has kept its data. Our
 * epoch shows that, because it would have started again. */
static bool has_caught_up(const struct oc_kv_dropper *d) {
    if (!oc_kv_members_is_awaited(d->members)) {
        return false;
    }
    if (d->record.state == OC_KV_DROPS_PARTIAL) {
        return oc_kv_members_self(d->members)->epoch > d->partial_epoch;
    }
    return d->record.state == OC_KV_DROPS_COMPLETE;
}

void oc_kv_dropper_members_changed(struct oc_kv_dropper *d) {
    const struct oc_kv_drop_keys *keys;

    bool is_current = oc_kv_members_drops(d->members, &keys);
    oc_kv_drop_record_observe(&d->record, keys, is_current, oc_mono_ns());
    oc_kv_dropper_learn(d, &d->record.head);
    oc_kv_dropper_learn(d, &d->record.parts);
    if (d->has_left && has_caught_up(d)) {
        d->has_left = false;
    }
    release_withheld(d);
    oc_kv_drop_peers_prune(d);
    oc_kv_dropper_wake_in(d, 0);
}

void oc_kv_dropper_stop(struct oc_kv_dropper *d) {
    static const struct oc_error stopping = {
        OC_E_PRECONDITION, "the manager shut down before the drop was confirmed; repeat it"};

    d->stopped = true;
    oc_timer_done(&d->timer);
    oc_list_each_safe (it, tmp, &d->drops) {
        end_drop(d, OC_CONTAINER(it, struct oc_kv_drop, link), &stopping);
    }
    oc_kv_inquiries_stop(d);
    oc_kv_drop_peers_done(d);
}

void oc_kv_dropper_done(struct oc_kv_dropper *d) {
    oc_kv_drop_record_done(&d->record);
}
