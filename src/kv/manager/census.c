/* Each round calls a limited number of members at a time, and has one deadline. */
#include "kv/manager/census.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "kv/manager/ceiling_wire.h"
#include "kv/manager/manager.h"

#define REPORT_PATH  "/orbitkv.v1.Ceiling/ReportDemand"
#define EVICTED_PATH "/orbitkv.v1.Ceiling/FindEvicted"
#define CALLS_MAX    64u
#define SEEN_MAX     (3 * (size_t)OC_KV_MEMBERS_MAX)
#define ROUND_MS     3000u
/* An outcome is reused for so long for each peer, which limits the traffic to about 10 MB/s. */
#define REUSE_MS 20u

enum round { ROUND_REPORTS, ROUND_ANSWERS };

struct census_peer {
    struct oc_kv_census_run *run;
    char node_id[OC_KV_NODE_ID_MAX + 1];
    struct oc_kv_call *call;
    uint64_t asked_ms;
    int code; /* of its first failure */
};

struct seen_member {
    char node_id[OC_KV_NODE_ID_MAX + 1];
    uint64_t left_ms; /* 0 while it is registered */
};

/* Room for one report, and for its sample on the wire. */
struct scratch {
    struct oc_kv_demand_report report;
    uint8_t bytes[OC_KV_MISSES_BYTES];
};

struct oc_kv_census_run {
    struct oc_kv_census_taker *taker;
    struct oc_kv_census census;
    struct oc_kv_identities identities;
    struct scratch scratch;
    struct oc_timer deadline;
    enum round round;
    size_t peer_count, next_peer, open_calls;
    struct census_peer peers[];
};

static uint64_t now_ms(const struct oc_kv_census_taker *t) {
    return oc_kv_demand_ms(oc_loop_now(t->loop).mono_ns);
}

/* ---- this manager's part ---- */

static size_t member_count(const struct oc_kv_census_taker *t) {
    return t->members != NULL ? oc_kv_members_count(t->members) : 0;
}

/* It has this manager's report. NULL without memory. */
static struct oc_kv_census_run *run_new(struct oc_kv_census_taker *t) {
    struct oc_kv_census_run *run = calloc(1, sizeof *run + member_count(t) * sizeof *run->peers);
    const struct oc_kv_member *member;

    if (run == NULL) {
        return NULL;
    }
    run->taker = t;
    for (size_t at = 0; t->members != NULL && (member = oc_kv_members_next(t->members, &at));) {
        if (strcmp(member->node_id, t->node_id) != 0) {
            struct census_peer *peer = &run->peers[run->peer_count++];

            peer->run = run;
            memcpy(peer->node_id, member->node_id, sizeof peer->node_id);
        }
    }
    oc_kv_census_init(&run->census);
    oc_kv_demand_report(t->demand, UINT64_MAX, now_ms(t), &run->scratch.report);
    oc_kv_census_add(&run->census, &run->scratch.report);
    oc_kv_identities_add(&run->identities, t->members != NULL ? t->node_id : "this host",
                         oc_kv_identities_page(t->engines));
    return run;
}

static void add_missing(struct oc_kv_census_outcome *o, const char *node_id, int code) {
    o->missing++;
    if (o->named_count < OC_KV_MISSING_NAMED) {
        struct oc_kv_missing_member *named = &o->named[o->named_count++];

        memcpy(named->node_id, node_id, sizeof named->node_id);
        named->code = code;
    }
}

static bool is_outdated(const struct oc_kv_census_taker *t, const struct seen_member *seen) {
    return seen->left_ms != 0 && now_ms(t) - seen->left_ms > OC_KV_WINDOW_MINUTES * UINT64_C(60000);
}

/* The managers that had queries in the window, but cannot be asked. */
static void add_non_members(const struct oc_kv_census_taker *t, struct oc_kv_census_outcome *o) {
    const struct oc_kv_member *member;
    struct oc_span node_id;
    void *item;

    for (size_t at = 0; (member = oc_kv_members_next_incompatible(t->members, &at)) != NULL;) {
        o->members++;
        add_missing(o, member->node_id, OC_E_UNIMPLEMENTED);
    }
    for (size_t at = 0; oc_map_next(&t->seen, &at, &node_id, &item);) {
        const struct seen_member *seen = item;

        if (seen->left_ms != 0 && !is_outdated(t, seen)) {
            o->members++;
            add_missing(o, seen->node_id, OC_E_NOT_FOUND);
        }
    }
}

/* Adds this manager's answers. The outcome takes over the identities. */
static struct oc_kv_census_outcome conclude(struct oc_kv_census_run *run) {
    struct oc_kv_census *census = &run->census;
    uint8_t answers[OC_KV_MISS_SAMPLES];

    for (size_t i = 0; i < census->sum.misses.count; i++) {
        answers[i] = oc_kv_census_answer(run->taker->demand, census->sum.misses.items[i],
                                         now_ms(run->taker));
    }
    oc_kv_census_add_answers(census, answers);
    struct oc_kv_census_outcome outcome = {.ceiling = oc_kv_census_result(census),
                                           .identities = run->identities,
                                           .uptime_s = census->sum.uptime_s,
                                           .members = run->peer_count + 1,
                                           .recent = census->recent};
    for (const struct census_peer *p = run->peers; p < run->peers + run->peer_count; p++) {
        if (p->code != 0) {
            add_missing(&outcome, p->node_id, p->code);
        }
    }
    if (run->taker->members != NULL) {
        add_non_members(run->taker, &outcome);
    }
    return outcome;
}

static void finish(struct oc_kv_census_run *run) {
    struct oc_kv_census_taker *t = run->taker;
    struct oc_list *link;

    OC_CHECK(run->open_calls == 0);
    oc_kv_identities_done(&t->last.identities);
    t->last = conclude(run);
    t->last_expires_ms = now_ms(t) + run->peer_count * REUSE_MS;
    oc_timer_done(&run->deadline);
    free(OC_TAKE(t->run));
    while ((link = oc_list_pop_front(&t->waiters)) != NULL) {
        struct oc_kv_census_waiter *w = OC_CONTAINER(link, struct oc_kv_census_waiter, link);

        w->done(w, &t->last);
    }
}

/* ---- the rounds ---- */

static void advance(struct oc_kv_census_run *run);

static bool read_reply(struct census_peer *peer, const ProtobufCMessage *reply) {
    struct oc_kv_census_run *run = peer->run;

    if (run->round == ROUND_ANSWERS) {
        return oc_kv_read_answers((const void *)reply, &run->census);
    }
    if (!oc_kv_read_report((const void *)reply, peer->asked_ms, &run->scratch.report)) {
        return false;
    }
    const ProtobufCBinaryData page = ((const Orbitkv__V1__DemandReport *)reply)->identities;

    oc_kv_census_add(&run->census, &run->scratch.report);
    oc_kv_identities_add(&run->identities, peer->node_id,
                         json_loadb((const char *)page.data, page.len, 0, NULL));
    return true;
}

static void on_reply(void *arg, int code, const ProtobufCMessage *reply) {
    struct census_peer *peer = arg;

    peer->call = NULL;
    peer->run->open_calls--;
    peer->code = code;
    if (code == 0 && !read_reply(peer, reply)) {
        peer->code = OC_E_INTERNAL;
    }
    advance(peer->run);
}

static int call_peer(struct census_peer *peer) {
    struct oc_kv_census_run *run = peer->run;
    const struct oc_kv_census_taker *t = run->taker;
    const struct oc_kv_member *to = oc_kv_members_by_node(t->members, peer->node_id);
    const struct oc_kv_uuid *self = &oc_kv_members_self(t->members)->incarnation;

    if (to == NULL) {
        return OC_E_UNAVAILABLE;
    }
    peer->asked_ms = now_ms(t);
    if (run->round == ROUND_REPORTS) {
        Orbitkv__V1__DemandRequest rq = ORBITKV__V1__DEMAND_REQUEST__INIT;

        rq.requester = oc_kv_field(self, sizeof *self);
        rq.threshold = run->census.sum.misses.threshold;
        return oc_kv_call_start(t->calls, to, REPORT_PATH, &rq.base,
                                &orbitkv__v1__demand_report__descriptor, on_reply, peer,
                                &peer->call);
    }
    Orbitkv__V1__EvictedRequest rq = ORBITKV__V1__EVICTED_REQUEST__INIT;

    rq.requester = oc_kv_field(self, sizeof *self);
    rq.misses = oc_kv_write_misses(&run->census.sum.misses, peer->asked_ms, run->scratch.bytes);
    return oc_kv_call_start(t->calls, to, EVICTED_PATH, &rq.base,
                            &orbitkv__v1__evicted_reply__descriptor, on_reply, peer, &peer->call);
}

/* False if the round has ended. */
static bool call_more(struct oc_kv_census_run *run) {
    while (run->next_peer < run->peer_count && run->open_calls < CALLS_MAX) {
        struct census_peer *peer = &run->peers[run->next_peer++];

        if (peer->code == 0 && (peer->code = call_peer(peer)) == 0) {
            run->open_calls++;
        }
    }
    return run->open_calls > 0;
}

/* The members that have not answered in this round are missing. */
static void cut_round(struct oc_kv_census_run *run) {
    for (size_t i = 0; i < run->peer_count; i++) {
        struct census_peer *peer = &run->peers[i];

        if (peer->call != NULL) {
            oc_kv_call_drop(OC_TAKE(peer->call));
            peer->code = OC_E_DEADLINE;
        } else if (i >= run->next_peer && peer->code == 0) {
            peer->code = OC_E_DEADLINE;
        }
    }
    run->next_peer = run->peer_count;
    run->open_calls = 0;
}

static void begin_round(struct oc_kv_census_run *run, enum round round) {
    run->round = round;
    run->next_peer = 0;
    if (!OC_COUNT(oc_timer_start(&run->deadline, ROUND_MS, 0) == 0)) {
        cut_round(run);
    }
}

static void advance(struct oc_kv_census_run *run) {
    while (!call_more(run)) {
        if (run->round == ROUND_ANSWERS || run->census.sum.misses.count == 0) {
            finish(run);
            return;
        }
        begin_round(run, ROUND_ANSWERS);
    }
}

static void on_deadline(struct oc_timer *timer) {
    struct oc_kv_census_run *run = OC_CONTAINER(timer, struct oc_kv_census_run, deadline);

    cut_round(run);
    advance(run);
}

bool oc_kv_census_take(struct oc_kv_census_taker *t, struct oc_kv_census_waiter *w) {
    if (t->run != NULL) {
        oc_list_push_back(&t->waiters, &w->link);
        return true;
    }
    if (now_ms(t) < t->last_expires_ms) {
        w->done(w, &t->last);
        return true;
    }
    if ((t->run = run_new(t)) == NULL) {
        return false;
    }
    oc_list_push_back(&t->waiters, &w->link);
    oc_timer_init(&t->run->deadline, t->loop, on_deadline);
    begin_round(t->run, ROUND_REPORTS);
    advance(t->run);
    return true;
}

bool oc_kv_census_take_local(struct oc_kv_census_taker *t, struct oc_kv_census_outcome *ret) {
    struct oc_kv_census_run *run = run_new(t);

    if (run == NULL) {
        return false;
    }
    *ret = conclude(run);
    ret->missing += run->peer_count;
    free(run);
    return true;
}

void oc_kv_census_taker_init(struct oc_kv_census_taker *t, struct oc_loop *loop,
                             const struct oc_kv_demand *demand,
                             const struct oc_kv_engines *engines) {
    *t = (struct oc_kv_census_taker){.loop = loop, .demand = demand, .engines = engines};
    oc_list_init(&t->waiters);
}

void oc_kv_census_taker_join(struct oc_kv_census_taker *t, const char *node_id,
                             const struct oc_kv_members *members, struct oc_kv_calls *calls) {
    oc_map_init(&t->seen, SEEN_MAX, oc_random_seed());
    t->node_id = node_id;
    t->members = members;
    t->calls = calls;
}

/* Without memory, a member that leaves is not named. */
static void note_member(struct oc_kv_census_taker *t, const struct oc_kv_member *member) {
    struct seen_member *seen = calloc(1, sizeof *seen);

    if (seen != NULL) {
        memcpy(seen->node_id, member->node_id, sizeof seen->node_id);
        if (oc_map_put(&t->seen, oc_span_str(seen->node_id), seen, NULL) != 0) {
            free(seen);
        }
    }
}

void oc_kv_census_members_changed(struct oc_kv_census_taker *t) {
    const struct oc_kv_member *member;
    struct oc_map earlier = t->seen;
    struct oc_span node_id;
    void *item;

    t->last_expires_ms = 0;
    oc_map_init(&t->seen, SEEN_MAX, earlier.seed);
    for (size_t at = 0; (member = oc_kv_members_next(t->members, &at)) != NULL;) {
        note_member(t, member);
    }
    for (size_t at = 0; (member = oc_kv_members_next_incompatible(t->members, &at)) != NULL;) {
        note_member(t, member);
    }
    for (size_t at = 0; oc_map_next(&earlier, &at, &node_id, &item);) {
        struct seen_member *seen = item;

        seen->left_ms = seen->left_ms != 0 ? seen->left_ms : now_ms(t);
        if (is_outdated(t, seen) || oc_map_find(&t->seen, node_id) != NULL ||
            oc_map_put(&t->seen, node_id, seen, NULL) != 0) {
            free(seen);
        }
    }
    oc_map_done(&earlier);
}

void oc_kv_census_taker_done(struct oc_kv_census_taker *t) {
    struct oc_span node_id;
    void *seen;

    for (size_t at = 0; oc_map_next(&t->seen, &at, &node_id, &seen);) {
        free(seen);
    }
    oc_map_done(&t->seen);
    oc_kv_identities_done(&t->last.identities);
}

void oc_kv_census_taker_stop(struct oc_kv_census_taker *t) {
    if (t->run != NULL) {
        cut_round(t->run);
        finish(t->run);
    }
    t->last_expires_ms = UINT64_MAX; /* so that no other census starts */
}

/* ---- the peers' side ---- */

/* NULL if it has refused the call. */
static const struct oc_kv_census_taker *
admit(struct oc_call *call, const struct oc_kv_services *services, ProtobufCBinaryData requester) {
    const struct oc_kv_census_taker *t = &services->manager->census;

    if (!oc_kv_members_admits_peer(t->members, oc_kv_field_span(requester))) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester is not a member");
        return NULL;
    }
    return t;
}

static void report_demand(struct oc_call *call, const struct oc_kv_services *services,
                          const ProtobufCMessage *message) {
    const Orbitkv__V1__DemandRequest *rq = (const void *)message;
    const struct oc_kv_census_taker *t = admit(call, services, rq->requester);

    if (t == NULL) {
        return;
    }
    struct scratch *s = malloc(sizeof *s);
    if (s == NULL) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    oc_kv_demand_report(t->demand, rq->threshold, now_ms(t), &s->report);
    Orbitkv__V1__DemandReport reply = oc_kv_write_report(&s->report, now_ms(t), s->bytes);
    json_t *page = oc_kv_identities_page(t->engines);
    OC_CLEANUP(oc_free_ptr) char *text = json_dumps(page, JSON_COMPACT);

    json_decref(page);
    if (text != NULL) {
        reply.identities = oc_kv_field(text, strlen(text));
    }
    oc_kv_reply(call, &reply.base);
    free(s);
}

static void find_evicted(struct oc_call *call, const struct oc_kv_services *services,
                         const ProtobufCMessage *message) {
    const Orbitkv__V1__EvictedRequest *rq = (const void *)message;
    const struct oc_kv_census_taker *t = admit(call, services, rq->requester);
    Orbitkv__V1__EvictedReply reply = ORBITKV__V1__EVICTED_REPLY__INIT;
    uint8_t answers[OC_KV_MISS_SAMPLES];
    size_t count;

    if (t == NULL) {
        return;
    }
    if (!oc_kv_answer_misses(t->demand, rq->misses, now_ms(t), answers, &count)) {
        oc_kv_refuse(call, OC_E_INVALID, "malformed EvictedRequest");
        return;
    }
    reply.answers = oc_kv_field(answers, count);
    oc_kv_reply(call, &reply.base);
}

static void on_demand_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__demand_request__descriptor, report_demand);
}

static void on_evicted_request(struct oc_call *call, struct oc_span message) {
    oc_kv_serve(call, message, &orbitkv__v1__evicted_request__descriptor, find_evicted);
}

const struct oc_method oc_kv_census_methods[OC_KV_CENSUS_METHODS] = {
    {.path = REPORT_PATH, .max_message_bytes = 1024, .message = on_demand_request},
    {.path = EVICTED_PATH,
     .max_message_bytes = OC_KV_MISSES_BYTES + 1024,
     .message = on_evicted_request},
};
