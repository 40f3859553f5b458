/* Whether dropped blocks have been erased, here and on the members. An inquiry is one round of
 * calls, and keeps nothing afterwards: the operator's command repeats it until its deadline. */
#include <stdlib.h>

#include "base/minmax.h"
#include "kv/manager/drop/private.h"
#include "kv/manager/probe.h"

#define INQUIRIES_MAX 8u
#define CALLS_MAX     32u /* of one inquiry */
#define ERASURE(name) ORBITKV__V1__ERASURE__ERASURE_##name

struct asked_member {
    struct oc_kv_inquiry *inquiry;
    struct oc_kv_member member;
    struct oc_kv_call *call;
};

struct oc_kv_inquiry {
    struct oc_list link;
    struct oc_kv_dropper *dropper;
    struct oc_timer timer;
    oc_kv_inquiry_fn fn;
    void *arg;
    uint64_t version; /* of the epochs at its start */
    bool asks_unnamed, seeks_unnamed;
    bool is_incomplete; /* for lack of memory */
    json_t *pending;    /* an array */
    json_t *unnamed;    /* an object, whose keys are the names */
    size_t count, next, open;
    struct asked_member members[];
};

/* ---- this manager ---- */

static Orbitkv__V1__Erasure own_erasure(const struct oc_kv_dropper *d) {
    const struct oc_kv_store *store = store_of(d);

    if (oc_kv_store_swept_version(store) < oc_kv_store_epochs_version(store) ||
        d->labels_version != oc_kv_store_labels(store)->version) {
        return ERASURE(POOL);
    }
    if (!oc_kv_ssd_is_erased(&d->engines->cache->ssd)) {
        return ERASURE(SSD);
    }
    if (oc_kv_shared_on(shared_of(d)) && !oc_kv_shared_is_purged(shared_of(d))) {
        return ERASURE(SHARED);
    }
    if (!oc_kv_events_are_erased(d->engines->events)) {
        return ERASURE(EVENTS);
    }
    return ERASURE(DONE);
}

struct unnamed_list {
    const struct oc_kv_store *store;
    struct oc_kv_digest tests[2]; /* the namespaces of `orbitkv doctor` */
    size_t test_count, count;
    struct oc_kv_digest *names;
};

static void add_if_unnamed(struct unnamed_list *l, const struct oc_kv_digest *name) {
    for (size_t i = 0; i < l->test_count; i++) {
        if (memcmp(&l->tests[i], name, sizeof *name) == 0) {
            return;
        }
    }
    if (l->count < OC_KV_UNNAMED_MAX && oc_kv_store_find_label(l->store, name) == NULL) {
        l->names[l->count++] = *name;
    }
}

/* False until the tier has been searched. */
static bool add_shared(struct unnamed_list *l, struct oc_kv_shared *shared) {
    const struct oc_kv_purge *found = oc_kv_shared_inventory(shared);

    for (size_t i = 0; found != NULL && i < found->stored.count; i++) {
        if (oc_kv_epochs_get(&found->labelled, &found->stored.items[i].name) == 0) {
            add_if_unnamed(l, &found->stored.items[i].name);
        }
    }
    return found != NULL && found->stored.floor == 0 && found->labelled.floor == 0;
}

void oc_kv_erasure_report(struct oc_kv_dropper *d, const Orbitkv__V1__Epochs *request,
                          struct oc_kv_digest names[OC_KV_UNNAMED_MAX], Orbitkv__V1__Epochs *ret) {
    struct unnamed_list l = {.store = store_of(d), .names = names};
    struct oc_span digest;
    void *value;

    ret->erasure = own_erasure(d);
    if (!request->asks_unnamed) {
        return;
    }
    l.test_count = oc_kv_probe_namespaces(l.tests);
    for (size_t at = 0; oc_map_next(oc_kv_store_namespaces(l.store), &at, &digest, &value);) {
        const struct oc_kv_namespace *ns = value;

        if (ns->blocks > 0 || ns->ssd_blocks > 0) {
            add_if_unnamed(&l, &ns->name);
        }
    }
    if (oc_kv_shared_on(shared_of(d)) && !request->has_shared_tier) {
        ret->seeks_unnamed = !add_shared(&l, shared_of(d));
    }
    ret->unnamed = oc_kv_field(names, l.count * sizeof *names);
}

/* ---- an inquiry ---- */

static void note_pending(struct oc_kv_inquiry *q, const char *node_id, const char *place) {
    json_t *row = json_pack("{s:s,s:s}", "node_id", node_id, "state", place);

    if (json_array_append_new(q->pending, row) != 0) {
        q->is_incomplete = true;
    }
}

static void note_report(struct oc_kv_inquiry *q, const char *node_id,
                        const Orbitkv__V1__Epochs *report) {
    static const char *const states[] = {[ERASURE(UNKNOWN)] = "other_release",
                                         [ERASURE(POOL)] = "pool",
                                         [ERASURE(SSD)] = "ssd",
                                         [ERASURE(SHARED)] = "shared",
                                         [ERASURE(EVENTS)] = "events"};
    const struct oc_kv_digest *names = (const void *)report->unnamed.data;
    size_t state = (size_t)report->erasure;

    if (report->erasure != ERASURE(DONE)) {
        note_pending(q, node_id, states[state < OC_ARRAY_LEN(states) ? state : 0]);
    }
    if (report->seeks_unnamed) {
        q->seeks_unnamed = true;
    }
    for (size_t i = 0; i < oc_min(report->unnamed.len / sizeof *names, OC_KV_UNNAMED_MAX); i++) {
        const struct oc_kv_digest_text name = oc_kv_digest_format(&names[i]);

        if (json_object_set_new_nocheck(q->unnamed, name.text, json_null()) != 0) {
            q->is_incomplete = true;
        }
    }
}

static void on_reply(void *arg, int code, const ProtobufCMessage *message) {
    struct asked_member *asked = arg;
    struct oc_kv_inquiry *q = asked->inquiry;

    asked->call = NULL;
    q->open--;
    if (code == 0 && oc_kv_drop_peers_merge(q->dropper, (const void *)message) == 0) {
        note_report(q, asked->member.node_id, (const void *)message);
    } else {
        note_pending(q, asked->member.node_id, "silent");
    }
    (void)OC_COUNT(oc_timer_start(&q->timer, 0, 0) == 0);
}

static void ask_next(struct oc_kv_inquiry *q) {
    struct oc_kv_dropper *d = q->dropper;
    struct asked_member *asked = &q->members[q->next++];
    const struct oc_kv_member *self = oc_kv_members_self(d->members);
    Orbitkv__V1__Epochs request = ORBITKV__V1__EPOCHS__INIT;
    OC_CLEANUP(oc_buf_done) struct oc_buf state = {0};

    request.state = oc_kv_drop_peers_encode(d, &state);
    request.requester = oc_kv_field(&self->incarnation, sizeof self->incarnation);
    request.has_shared_tier = oc_kv_shared_on(shared_of(d));
    request.asks_erasure = true;
    request.asks_unnamed = q->asks_unnamed;
    q->open++;
    int r = oc_kv_call_start(d->calls, &asked->member, EXCHANGE_PATH, &request.base,
                             &orbitkv__v1__epochs__descriptor, on_reply, asked, &asked->call);
    if (r != 0) {
        on_reply(asked, r, NULL);
    }
}

/* A drop that this round has brought may be news to the members that have already answered. */
static void note_self(struct oc_kv_inquiry *q) {
    struct oc_kv_dropper *d = q->dropper;
    const char *node_id = d->members != NULL ? oc_kv_members_self(d->members)->node_id : "";
    Orbitkv__V1__Epochs request = ORBITKV__V1__EPOCHS__INIT, report = ORBITKV__V1__EPOCHS__INIT;
    struct oc_kv_digest names[OC_KV_UNNAMED_MAX];
    const struct oc_kv_member *other;

    request.asks_unnamed = q->asks_unnamed;
    oc_kv_erasure_report(d, &request, names, &report);
    if (q->version != oc_kv_store_epochs_version(store_of(d))) {
        report.erasure = ERASURE(POOL);
    }
    note_report(q, node_id, &report);
    if (d->members != NULL && !oc_kv_members_admits(d->members)) {
        note_pending(q, node_id, "unregistered");
    }
    for (size_t at = 0; d->members != NULL &&
                        (other = oc_kv_members_next_incompatible(d->members, &at)) != NULL;) {
        note_pending(q, other->node_id, "other_release");
    }
}

static json_t *make_page(struct oc_kv_inquiry *q) {
    json_t *names = json_array();

    note_self(q);
    for (void *it = json_object_iter(q->unnamed); it != NULL;
         it = json_object_iter_next(q->unnamed, it)) {
        if (json_array_append_new(names, json_string(json_object_iter_key(it))) != 0) {
            q->is_incomplete = true;
        }
    }
    if (q->is_incomplete) {
        json_decref(names);
        return NULL;
    }
    return json_pack("{s:O,s:o,s:b,s:b}", "pending", q->pending, "unnamed", names, "searching",
                     q->seeks_unnamed, "shared_tier", oc_kv_shared_on(shared_of(q->dropper)));
}

void oc_kv_inquiry_cancel(struct oc_kv_inquiry *q) {
    for (size_t i = 0; i < q->next; i++) {
        if (q->members[i].call != NULL) {
            oc_kv_call_drop(q->members[i].call);
        }
    }
    oc_timer_done(&q->timer);
    oc_list_remove(&q->link);
    json_decref(q->pending);
    json_decref(q->unnamed);
    free(q);
}

static void end_inquiry(struct oc_kv_inquiry *q, json_t *page) {
    oc_kv_inquiry_fn fn = q->fn;
    void *arg = q->arg;

    oc_kv_inquiry_cancel(q);
    fn(arg, page);
}

static void on_timer(struct oc_timer *timer) {
    struct oc_kv_inquiry *q = OC_CONTAINER(timer, struct oc_kv_inquiry, timer);

    while (q->next < q->count && q->open < CALLS_MAX) {
        ask_next(q);
    }
    if (q->open == 0) {
        end_inquiry(q, make_page(q));
    }
}

static void list_members(struct oc_kv_inquiry *q, const struct oc_kv_members *members) {
    const struct oc_kv_member *member;

    for (size_t at = 0; (member = oc_kv_members_next(members, &at)) != NULL;) {
        if (strcmp(member->node_id, oc_kv_members_self(members)->node_id) != 0) {
            q->members[q->count++] = (struct asked_member){.inquiry = q, .member = *member};
        }
    }
}

int oc_kv_inquiry_start(struct oc_kv_dropper *d, bool asks_unnamed, oc_kv_inquiry_fn fn, void *arg,
                        struct oc_kv_inquiry **ret) {
    size_t open = 0, members = d->members != NULL ? oc_kv_members_count(d->members) : 0;

    oc_list_each (it, &d->inquiries) {
        open++;
    }
    if (d->stopped || open == INQUIRIES_MAX) {
        return OC_E_EXHAUSTED;
    }
    struct oc_kv_inquiry *q = malloc(sizeof *q + members * sizeof *q->members);
    if (q == NULL) {
        return OC_E_EXHAUSTED;
    }
    *q = (struct oc_kv_inquiry){.dropper = d,
                                .fn = fn,
                                .arg = arg,
                                .version = oc_kv_store_epochs_version(store_of(d)),
                                .asks_unnamed = asks_unnamed,
                                .pending = json_array(),
                                .unnamed = json_object()};
    oc_list_push_back(&d->inquiries, &q->link);
    oc_timer_init(&q->timer, d->engines->loop, on_timer);
    if (q->pending == NULL || q->unnamed == NULL || oc_timer_start(&q->timer, 0, 0) != 0) {
        oc_kv_inquiry_cancel(q);
        return OC_E_EXHAUSTED;
    }
    if (d->members != NULL) {
        list_members(q, d->members);
    }
    *ret = q;
    return 0;
}

void oc_kv_inquiries_stop(struct oc_kv_dropper *d) {
    oc_list_each_safe (it, tmp, &d->inquiries) {
        end_inquiry(OC_CONTAINER(it, struct oc_kv_inquiry, link), NULL);
    }
}
