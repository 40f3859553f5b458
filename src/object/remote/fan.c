/* Fans: the legs' calls, and what they receive. */
#include "object/remote/fan.h"

#include <stdio.h>
#include <stdlib.h>

#include "base/hash.h"

const char oc_fan_malformed[] = "malformed response from another node";

static void cancel(void *state);
static void resume(void *state);
static const struct oc_op_driver driver = {.cancel = cancel, .resume = resume};

static bool is_routed(const struct oc_fan *fan, uint32_t member) {
    return fan->layout != NULL ? fan->layout->members[member].up
                               : fan->view->members[member].routed;
}

static struct oc_span id_of(const struct oc_fan *fan, uint32_t member) {
    return fan->layout != NULL ? fan->layout->members[member].seat->id
                               : fan->view->members[member].id;
}

/* False: there is nobody to ask. An operation by layout goes by the one that it was routed by. */
static bool find_members(struct oc_fan *fan, const struct oc_op *caller) {
    struct oc_ring_snapshot *view = oc_svc_view(caller->w);

    fan->only = OC_RING_NOBODY;
    if (caller->by_layout) {
        fan->layout = caller->w->replica->layout;
        fan->member_count = fan->layout->count;
        fan->epoch = fan->layout->epoch;
        for (uint32_t i = 0; i < fan->member_count; i++) {
            fan->routed_count += is_routed(fan, i);
        }
        return fan->routed_count > 0;
    }
    if (view == NULL) {
        return false;
    }
    fan->view = view;
    fan->member_count = view->member_count;
    fan->routed_count = view->routed_count;
    fan->epoch = view->epoch;
    fan->only = oc_remote_member(view, caller->member);
    return caller->member.len > 0 ? fan->only != OC_RING_NOBODY : view->slot_count > 0;
}

struct oc_fan *oc_fan_new(struct oc_op *caller, const struct oc_fan_kind *kind, size_t bytes) {
    struct oc_svc_worker *w = caller->w;
    struct oc_fan *fan = (struct oc_fan *)calloc(1, sizeof *fan);

    if (fan != NULL && !find_members(fan, caller)) {
        free(fan);
        oc_op_refuse(caller, OC_E_UNAVAILABLE,
                     caller->member.len > 0 ? oc_remote_no_member : oc_remote_nobody);
        return NULL;
    }
    if (fan != NULL) {
        size_t most = fan->member_count + bytes / (OC_SVC_REQUEST_MAX / 2);

        fan->legs = (struct oc_fan_leg *)calloc(most, sizeof *fan->legs);
    }
    if (fan == NULL || fan->legs == NULL ||
        !oc_svc_charge(&w->svc->forward, caller, &fan->charged, bytes)) {
        free(fan == NULL ? NULL : fan->legs);
        free(fan);
        oc_op_refuse(caller, OC_E_EXHAUSTED, oc_forward_no_room);
        return NULL;
    }
    fan->kind = kind;
    fan->w = w;
    fan->caller = caller;
    oc_ref_get(fan->layout != NULL ? &fan->layout->ref : &fan->view->ref);
    oc_buf_init(&fan->request, bytes + (size_t)OC_SVC_REQUEST_MAX);
    w->routes->live++;
    oc_op_attach(caller, &driver, fan);
    return fan;
}

uint32_t oc_fan_owner(const struct oc_fan *fan, struct oc_span key) {
    if (fan->layout != NULL) {
        return oc_layout_primary(fan->layout, key);
    }
    return fan->only != OC_RING_NOBODY ? fan->only : oc_ring_owner(fan->view, oc_fnv1a32(key));
}

void oc_fan_add_all(struct oc_fan *fan) {
    for (uint32_t i = 0; i < fan->member_count; i++) {
        if (fan->only == OC_RING_NOBODY ? is_routed(fan, i) : i == fan->only) {
            (void)oc_fan_add(fan, i);
        }
    }
}

struct oc_fan_leg *oc_fan_add(struct oc_fan *fan, uint32_t member) {
    struct oc_fan_leg *leg = &fan->legs[fan->leg_count++];

    leg->fan = fan;
    leg->member = member;
    leg->kind = fan->kind;
    oc_list_init(&leg->got);
    oc_buf_init(&leg->request, (size_t)OC_SVC_REQUEST_MAX * 2);
    return leg;
}

/* Drops its call and what it received. */
static void leg_clear(struct oc_fan_leg *leg) {
    struct oc_list *first;

    if (leg->pc != NULL) {
        oc_peer_call_drop(OC_TAKE(leg->pc));
    }
    while ((first = oc_list_pop_front(&leg->got)) != NULL) {
        oc_forward_buffer_put(OC_CONTAINER(first, struct oc_forward_buffer, link));
    }
    oc_forward_buffer_put(OC_TAKE(leg->fill));
    free(OC_TAKE(leg->text));
    leg->consumed = 0;
    leg->code = 0;
    leg->ended = leg->no_room = false;
}

static void leg_done(struct oc_fan_leg *leg) {
    leg_clear(leg);
    oc_buf_done(&leg->request);
    free(leg->indices);
}

static void fan_free(struct oc_fan *fan) {
    struct oc_svc_worker *w = fan->w;

    fan->caller = NULL;
    fan->over = true;
    if (fan->busy) {
        return; /* who is busy with it frees it */
    }
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        leg_done(&fan->legs[i]);
    }
    if (fan->kind->done != NULL) {
        fan->kind->done(fan);
    }
    oc_buf_done(&fan->request);
    oc_svc_discharge(&w->svc->forward, &fan->charged);
    oc_ref_put(fan->layout != NULL ? &fan->layout->ref : &fan->view->ref);
    free(fan->legs);
    free(fan);
    w->routes->live--;
}

void oc_fan_finish(struct oc_fan *fan, const struct oc_op_result *result) {
    if (fan->caller != NULL) {
        oc_op_end(OC_TAKE(fan->caller), result); /* the text may be a leg's */
        fan_free(fan);
    }
}

void oc_fan_end(struct oc_fan *fan, int code, struct oc_span text) {
    oc_fan_finish(fan, &(struct oc_op_result){.code = code, .text = text});
}

void oc_fan_fail(struct oc_fan_leg *leg) {
    oc_fan_end(leg->fan, leg->code, leg->text == NULL ? OC_SPAN_EMPTY : oc_span_str(leg->text));
}

struct oc_span oc_fan_message(const struct oc_fan_leg *leg) {
    if (oc_list_empty(&leg->got)) {
        return OC_SPAN_EMPTY;
    }
    struct oc_forward_buffer *b = OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);
    return oc_span(oc_forward_bytes(b), b->len);
}

int oc_fan_list_request(struct oc_buf *request, const struct oc_cache_list_request *m) {
    size_t n = oc_cache_list_request_encode(NULL, 0, m);

    request->len = 0;
    int r = oc_buf_reserve(request, n);
    request->len = r == 0 ? oc_cache_list_request_encode(request->data, n, m) : 0;
    return r;
}

int oc_fan_key_request(struct oc_buf *request, struct oc_span key) {
    size_t n = oc_cache_delete_request_encode(NULL, 0, key);

    request->len = 0;
    int r = oc_buf_reserve(request, n);
    request->len = r == 0 ? oc_cache_delete_request_encode(request->data, n, key) : 0;
    return r;
}

const char *oc_fan_id(const struct oc_fan_leg *leg) {
    return (const char *)id_of(leg->fan, leg->member).p;
}

/* Everything that may end the fan runs between these two. */
static void progress(struct oc_fan *fan) {
    if (fan->busy || fan->over) {
        return;
    }
    fan->busy = true;
    do { /* a leg that was begun again may have failed at once */
        fan->again = false;
        fan->kind->progress(fan);
    } while (fan->again && !fan->over);
    fan->busy = false;
    if (fan->over) {
        fan_free(fan);
    }
}

static void fail_leg(struct oc_fan_leg *leg, int code, struct oc_span text) {
    char full[512];

    leg->ended = true;
    leg->code = code;
    leg->fan->ended++;
    if (code != 0) {
        const char *id = oc_fan_id(leg);
        bool named = text.len > 0 && memmem(text.p, text.len, id, strlen(id)) != NULL;

        (void)snprintf(full, sizeof full, "%s%s%s%.*s", named ? "" : "node '", named ? "" : id,
                       named ? "" : "': ", text.len < 400 ? (int)text.len : 400,
                       text.len > 0 ? (const char *)text.p : "");
        leg->text = strdup(full); /* without memory the code goes alone */
    }
}

static void leg_closed(void *user, int code, struct oc_span text) {
    struct oc_fan_leg *leg = (struct oc_fan_leg *)user;
    struct oc_fan *fan = leg->fan;

    leg->pc = NULL;
    fan->running--;
    fail_leg(leg, code, text);
    oc_fan_run(fan);
}

static void give_up(struct oc_fan_leg *leg, int code, const char *text) {
    struct oc_fan *fan = leg->fan;

    oc_peer_call_drop(OC_TAKE(leg->pc));
    fan->running--;
    fail_leg(leg, code, oc_span_str(text));
    oc_fan_run(fan);
}

/* The oldest message has its window back as it comes. Windows are given back in large steps: what
 * is left of one may be too little for a message that nobody can take before it is whole. */
static void consume_oldest(struct oc_fan_leg *leg) {
    const struct oc_forward_buffer *b =
        oc_list_empty(&leg->got) ? leg->fill
                                 : OC_CONTAINER(leg->got.next, struct oc_forward_buffer, link);

    if (b != NULL && leg->pc != NULL) {
        oc_peer_call_consumed(leg->pc, b->len - leg->consumed);
        leg->consumed = b->len;
    }
}

static void leg_piece(void *user, struct oc_span bytes, uint64_t message_len, bool first,
                      bool last) {
    struct oc_fan_leg *leg = (struct oc_fan_leg *)user;
    struct oc_fan *fan = leg->fan;

    if (first) {
        if (leg->kind->headers != NULL) {
            leg->kind->headers(leg);
        }
        if (message_len > leg->kind->max_message_bytes) {
            give_up(leg, OC_E_EXHAUSTED, "its response is too large");
            return;
        }
        leg->fill = oc_forward_buffer_new(fan->w->svc, fan->caller, (size_t)message_len);
        if (leg->fill == NULL) {
            leg->no_room = true;
            give_up(leg, OC_E_EXHAUSTED, oc_forward_no_room);
            return;
        }
    }
    struct oc_forward_buffer *b = leg->fill;
    if (bytes.len > 0) {
        memcpy(oc_forward_bytes(b) + b->len, bytes.p, bytes.len);
        b->len += bytes.len;
    }
    consume_oldest(leg);
    if (last) {
        leg->fill = NULL;
        oc_list_push_back(&leg->got, &b->link);
        progress(fan);
    }
}

void oc_fan_took(struct oc_fan_leg *leg, struct oc_forward_buffer *b) {
    OC_CHECK(leg->got.next == &b->link);
    oc_list_remove(&b->link);
    leg->consumed = 0;
    consume_oldest(leg);
}

static const struct oc_peer_events events = {.piece = leg_piece, .closed = leg_closed};

static void begin_leg(struct oc_fan_leg *leg) {
    struct oc_fan *fan = leg->fan;
    bool own_request = leg->request.len > 0 || leg->kind != fan->kind;
    /* By its id: the worker's picture may be another one by now. */
    struct oc_peer *peer = oc_svc_route_member(fan->caller, id_of(fan, leg->member));
    struct oc_peer_request rq = {
        .path = leg->kind->path,
        .events = &events,
        .user = leg,
        .deadline_ns = fan->caller->deadline_ns,
        .unary = leg->kind->unary && !leg->kind->patient,
        .hops = fan->caller->hops,
        .for_client = true,
        .wide = leg->kind->max_message_bytes > OC_RING_PEERS_NARROW_WINDOW,
        .first = oc_buf_span(own_request ? &leg->request : &fan->request),
        .whole = true,
    };
    char text[256] = "it is no longer in the cluster";
    int r = OC_E_UNAVAILABLE;

    for (size_t i = 0; i < OC_ARRAY_LEN(fan->metadata) && fan->metadata[i].name != NULL; i++) {
        rq.metadata[rq.metadata_count++] = fan->metadata[i];
    }
    leg->begun = true;
    if (peer != NULL) {
        r = oc_peer_call_new(peer, &rq, &leg->pc, text);
    }
    if (r != 0) {
        leg->pc = NULL;
        oc_svc_count_routing_error(fan->w->svc, r);
        fail_leg(leg, r, oc_span_str(text));
        return;
    }
    fan->running++;
    if (leg->kind->patient) {
        oc_peer_call_patient(leg->pc, true);
    }
}

static void begin_legs(struct oc_fan *fan) {
    while (fan->running < fan->kind->at_once && fan->next < fan->leg_count) {
        begin_leg(&fan->legs[fan->next++]);
    }
}

void oc_fan_run(struct oc_fan *fan) {
    if (!fan->over) {
        begin_legs(fan);
        progress(fan);
    }
}

void oc_fan_again(struct oc_fan_leg *leg, const struct oc_fan_kind *kind) {
    OC_CHECK(leg->ended && leg->fan->busy);
    leg_clear(leg);
    leg->kind = kind;
    leg->fan->ended--;
    leg->fan->again = true;
    begin_leg(leg);
}

void oc_fan_stop(struct oc_fan *fan) {
    for (uint32_t i = 0; i < fan->leg_count; i++) {
        leg_clear(&fan->legs[i]);
    }
    fan->ended = fan->running = 0;
    fan->next = fan->leg_count;
}

void oc_fan_restart(struct oc_fan *fan) {
    fan->next = 0;
    fan->again = true;
    oc_fan_run(fan);
}

static void cancel(void *state) {
    fan_free((struct oc_fan *)state); /* the members are told to stop */
}

static void resume(void *state) {
    struct oc_fan *fan = (struct oc_fan *)state;

    if (fan->blocked) {
        fan->blocked = false;
        oc_fan_run(fan);
    }
}
