/* The service ocache.v1.Replica, and its client for items. What a worker has for one member in one
 * loop iteration leaves in one Exchange call; the replies come in the same order. */
#include <stdlib.h>

#include "object/local/local.h"
#include "object/replica/worker.h"

#define FIELD        1u /* of ExchangeRequest and ExchangeResponse */
#define FLUSH_BYTES  (512u << 10)
#define MESSAGE_MAX  (2u << 20)
#define HELLO_MAX    (32u << 20)
#define ITEMS_MAX    4096u
#define LINGER_MS    10u
#define COMMIT_BYTES (8u << 10)
/* A member that is down ends the call sooner. */
#define WORKER_ASK_MS 5000u

/* ---- sending ---- */

struct outbox {
    struct oc_list link;
    struct oc_watched watched;
    struct oc_svc_worker *w;
    struct oc_peer_call *call;
    struct oc_ask *asks, **tail;
    unsigned items;
    struct oc_buf request;
};

/* Fails the asks that have no reply yet. */
static void close_outbox(struct outbox *box) {
    struct oc_svc_worker *w = box->w;
    struct oc_ask *ask = box->asks;

    oc_list_remove(&box->watched.link);
    oc_buf_done(&box->request);
    free(box);
    for (struct oc_ask *next; ask != NULL; ask = next) {
        next = ask->next;
        ask->reply = (struct oc_reply){.answer = OC_ANSWER_FAILED, .error = -OC_E_UNAVAILABLE};
        ask->done(ask);
    }
    w->routes->live--;
}

static void on_response(void *user, struct oc_span message) {
    struct outbox *box = user;

    while (box->asks != NULL &&
           oc_wire_next(&message, FIELD, OC_WIRE_REPLY, &box->asks->reply) > 0) {
        struct oc_ask *ask = box->asks;

        box->asks = ask->next;
        ask->done(ask);
    }
}

static void on_closed(void *user, int code, struct oc_span text) {
    (void)code; /* what has no reply has failed */
    (void)text;
    close_outbox(user);
}

static void on_down(struct oc_watched *watched) {
    struct outbox *box = OC_CONTAINER(watched, struct outbox, watched);

    oc_peer_call_drop(box->call);
    close_outbox(box);
}

static void send_outbox(struct outbox *box) {
    static const struct oc_peer_events events = {.message = on_response, .closed = on_closed};
    struct oc_svc_worker *w = box->w;
    struct oc_layout *l = oc_replica_layout(w->replica);
    uint32_t member = oc_layout_find(l, box->watched.member);
    struct oc_peer *peer = oc_ring_peers_in(&w->routes->peers, l, member);
    uint64_t timeout_ms = w == w->svc->replication->host ? OC_REPLICA_JOB_ASK_MS : WORKER_ASK_MS;
    struct oc_peer_request rq = {
        .path = oc_replica_methods[1].path,
        .events = &events,
        .user = box,
        .deadline_ns = oc_loop_now(w->loop).mono_ns + timeout_ms * OC_NS_PER_MS,
        .unary = true,
        .once = true,
        .same_channel = true,
        .first = oc_buf_span(&box->request),
        .whole = true,
    };
    char text[256];

    if (peer == NULL || !l->members[member].up ||
        oc_peer_call_new(peer, &rq, &box->call, text) != 0) {
        close_outbox(box);
        return;
    }
    box->watched.down = on_down;
    box->watched.has_hint = true;
    oc_watch_member(w, &box->watched, box->watched.member);
}

void oc_exchange_flush(struct oc_replica_worker *rw, bool all) {
    struct oc_list due;

    oc_list_init(&due);
    oc_list_each_safe (it, next, &rw->outboxes) {
        if (all || OC_CONTAINER(it, struct outbox, link)->asks != NULL) {
            oc_list_remove(it);
            oc_list_push_back(&due, it);
        }
    }
    for (struct oc_list *it; (it = oc_list_pop_front(&due)) != NULL;) {
        send_outbox(OC_CONTAINER(it, struct outbox, link));
    }
}

/* NULL when out of memory. */
static struct outbox *add_item(struct oc_replica_worker *rw, uint64_t member,
                               const struct oc_replica_item *item) {
    struct outbox *box = NULL;

    oc_list_each (it, &rw->outboxes) {
        struct outbox *open = OC_CONTAINER(it, struct outbox, link);

        if (open->watched.member == member && open->request.len < FLUSH_BYTES &&
            open->items < ITEMS_MAX) {
            box = open;
            break;
        }
    }
    if (box == NULL) {
        box = malloc(sizeof *box);
        if (box == NULL) {
            return NULL;
        }
        *box = (struct outbox){.w = rw->w, .watched.member = member, .tail = &box->asks};
        oc_list_init(&box->watched.link);
        oc_buf_init(&box->request, MESSAGE_MAX);
        oc_list_push_front(&rw->outboxes, &box->link);
        rw->w->routes->live++;
        if (!oc_timer_running(&rw->linger)) {
            (void)OC_COUNT(oc_timer_start(&rw->linger, LINGER_MS, 0) == 0);
        }
    }
    box->items++;
    return oc_wire_put(&box->request, FIELD, OC_WIRE_ITEM, item) == 0 ? box : NULL;
}

void oc_exchange_ask(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask) {
    struct oc_replica_worker *rw = oc_replica_worker_of(io);
    struct outbox *box = add_item(rw, to->seat->key, &ask->item);

    if (box == NULL) {
        ask->reply = (struct oc_reply){.answer = OC_ANSWER_FAILED, .error = -OC_E_EXHAUSTED};
        ask->done(ask); /* callers count their asks, so this is safe if unusual */
        return;
    }
    if (box->asks == NULL) {
        oc_svc_hook_due(rw->w);
    }
    ask->next = NULL;
    *box->tail = ask;
    box->tail = &ask->next;
}

void oc_exchange_tell(struct oc_replica_io *io, const struct oc_layout_member *to,
                      const struct oc_replica_item *item) {
    /* A member that gets no commit completes the write itself. */
    (void)add_item(oc_replica_worker_of(io), to->seat->key, item);
}

/* ---- serving ---- */

struct exchange {
    struct oc_svc_worker *w;
    struct oc_call *call; /* NULL: it is over */
    struct oc_forward_buffer *request;
    unsigned count, open;
    struct served {
        struct oc_ask ask;
        struct exchange *exchange;
    } items[];
};

static void respond(struct oc_call *call, int code, const struct oc_buf *response) {
    if (code == 0) {
        (void)oc_call_send_copy(call, oc_buf_span(response)); /* the only message */
    }
    oc_call_finish(call, code, OC_SPAN_EMPTY);
}

static void item_done(struct exchange *x) {
    struct oc_buf response;
    int rc = 0;

    if (--x->open > 0) {
        return;
    }
    oc_buf_init(&response, MESSAGE_MAX);
    for (unsigned i = 0; i < x->count && rc == 0; i++) {
        if (oc_item_has_reply(&x->items[i].ask.item)) {
            rc = oc_wire_put(&response, FIELD, OC_WIRE_REPLY, &x->items[i].ask.reply);
        }
    }
    if (x->call != NULL) {
        oc_call_set_user(x->call, NULL);
        respond(x->call, rc, &response);
    }
    oc_buf_done(&response);
    oc_forward_buffer_put(x->request);
    x->w->live--;
    free(x);
}

static void on_served(struct oc_ask *ask) {
    item_done(OC_CONTAINER(ask, struct served, ask)->exchange);
}

/* NULL: the call was refused. */
static struct oc_replica_io *io_of(struct oc_call *call) {
    struct oc_replica_io *io = oc_replica_io_of(oc_svc_worker_of(call));

    if (io == NULL) {
        oc_call_finish(call, OC_E_UNAVAILABLE, OC_SPAN_LIT("replication has not started"));
    }
    return io;
}

static unsigned count_items(struct oc_span message) {
    struct oc_pb_reader reader = oc_pb_reader(message);
    struct oc_pb_field f;
    unsigned count = 0;

    while (oc_pb_next(&reader, &f) > 0) {
        count += f.number == FIELD;
    }
    return count;
}

static void serve_exchange(struct oc_call *call, struct oc_span message) {
    struct oc_svc_worker *w = oc_svc_worker_of(call);
    struct oc_replica_io *io = io_of(call);
    unsigned count = count_items(message);

    if (io == NULL) {
        return;
    }
    struct exchange *x = count > ITEMS_MAX ? NULL : malloc(sizeof *x + count * sizeof x->items[0]);
    struct oc_forward_buffer *request = oc_forward_buffer_new(w->svc, NULL, message.len);
    int rc = x == NULL || request == NULL ? OC_E_EXHAUSTED : 1;

    if (rc > 0 && message.len > 0) {
        message.p = memcpy(oc_forward_bytes(request), message.p, message.len);
    }
    for (unsigned i = 0; i < count && rc > 0; i++) {
        rc = oc_wire_next(&message, FIELD, OC_WIRE_ITEM, &x->items[i].ask.item);
    }
    if (rc <= 0) {
        free(x);
        oc_forward_buffer_put(request);
        oc_svc_refuse(w, call, rc == OC_E_EXHAUSTED ? rc : OC_E_INVALID,
                      rc == OC_E_EXHAUSTED ? oc_forward_no_room : oc_svc_malformed_text);
        return;
    }
    *x = (struct exchange){w, call, request, count, count + 1};
    w->live++;
    oc_call_set_user(call, x);
    for (unsigned i = 0; i < count; i++) {
        x->items[i].exchange = x;
        x->items[i].ask.done = on_served;
        oc_replica_serve(io, &x->items[i].ask);
    }
    /* Several calls arrive in one loop iteration, and together their writes would outgrow the CPU's
     * cache and the worker's free list. A batch that ends in a sync stays as long as it can be. */
    if (w->pending_bytes >= COMMIT_BYTES && w->svc->cfg.sync != OC_SYNC_ALWAYS) {
        oc_svc_commit_turn(w);
    }
    item_done(x);
}

static void serve_hello(struct oc_call *call, struct oc_span message) {
    struct oc_replica_io *io = io_of(call);
    struct oc_buf response;

    if (io != NULL) {
        oc_buf_init(&response, MESSAGE_MAX);
        respond(call, oc_replica_hello(io->replica, message, &response), &response);
        oc_buf_done(&response);
    }
}

static void call_closed(struct oc_call *call, int code) {
    struct exchange *x = oc_call_user(call);

    (void)code; /* the items are served all the same */
    if (x != NULL) {
        x->call = NULL;
    }
}

const struct oc_method oc_replica_methods[2] = {
    {.path = "/ocache.v1.Replica/Hello",
     .always = true,
     .max_message_bytes = HELLO_MAX,
     .message = serve_hello,
     .closed = call_closed},
    {.path = "/ocache.v1.Replica/Exchange",
     .max_message_bytes = MESSAGE_MAX,
     .message = serve_exchange,
     .closed = call_closed},
};
