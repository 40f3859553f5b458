/* The machine's way to other nodes and to the store. Items travel in their wire format. */
#include <stdlib.h>

#include "sim.h"

/* A real worker waits for longer, but gives up when the member is put out. */
#define WORKER_ASK_MS 1000u

static struct sim_node *node_of(const struct oc_replica_io *io) {
    struct sim_node *n = sim.nodes;

    while (n->replica != io->replica) {
        n++;
    }
    return n;
}

static struct oc_buf encode(enum oc_wire_type type, const void *message) {
    struct oc_buf out;

    oc_buf_init(&out, SIZE_MAX);
    OC_CHECK(oc_wire_put(&out, 0, type, message) == 0);
    return out;
}

/* A call that a node is working on. */
struct served {
    struct oc_ask ask;
    struct sim_node *node;
    struct sim_caller caller;
    size_t len;
    uint8_t bytes[];
};

static struct served *served_new(struct sim_node *n, struct sim_caller caller,
                                 struct oc_span request) {
    struct served *s = sim_alloc(sizeof *s + request.len);

    *s = (struct served){.node = n, .caller = caller, .len = request.len};
    memcpy(s->bytes, request.p, request.len);
    return s;
}

static void send_reply(struct oc_ask *ask) {
    struct served *s = OC_CONTAINER(ask, struct served, ask);
    struct oc_buf out = encode(OC_WIRE_REPLY, &ask->reply);

    if (sim.traced_key >= 0 && oc_span_equal(ask->item.key, sim_key((uint32_t)sim.traced_key))) {
        sim_log("  %s answers %lu to n%u: op %lu kind %lu stamp %lx, %zu skipped", s->node->id,
                ask->reply.answer, s->caller.node, ask->item.op, ask->item.kind, ask->item.stamp,
                ask->item.skipped.len / 8);
    }
    sim_reply(s->node, s->caller, 0, oc_buf_span(&out));
    oc_buf_done(&out);
    free(s);
}

static void serve_item(struct sim_node *n, struct sim_caller caller, struct oc_span request) {
    struct served *s = served_new(n, caller, request);

    OC_CHECK(oc_wire_get(oc_span(s->bytes, s->len), OC_WIRE_ITEM, &s->ask.item) == 0);
    s->ask.done = send_reply;
    oc_replica_serve(n->worker.replica, &s->ask);
}

static void on_reply(void *arg, int code, struct oc_span response) {
    struct oc_ask *ask = arg;

    if (code == 0) {
        OC_CHECK(oc_wire_get(response, OC_WIRE_REPLY, &ask->reply) == 0);
    } else {
        ask->reply = (struct oc_reply){.answer = OC_ANSWER_FAILED, .error = -OC_E_UNAVAILABLE};
    }
    ask->done(ask);
}

static void send_item(struct oc_replica_io *io, const struct oc_layout_member *to,
                      const struct oc_replica_item *item, struct oc_ask *ask) {
    struct sim_node *n = node_of(io);
    struct oc_buf out = encode(OC_WIRE_ITEM, item);

    sim_call(n, sim_node_of(to->seat), serve_item, oc_buf_span(&out),
             io == &n->thread ? OC_REPLICA_JOB_ASK_MS : WORKER_ASK_MS,
             ask != NULL ? on_reply : NULL, ask);
    oc_buf_done(&out);
}

void oc_exchange_ask(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask) {
    send_item(io, to, &ask->item, ask);
}

void oc_exchange_tell(struct oc_replica_io *io, const struct oc_layout_member *to,
                      const struct oc_replica_item *item) {
    send_item(io, to, item, NULL);
}

/* ---- the store ---- */

static void write_local(void *arg) {
    struct oc_ask *ask = arg;
    struct oc_write w = {.key = ask->item.key, .is_delete = true, .only_seq = ask->write.drop_seq};

    if (ask->write.drop_seq == 0) {
        bool value = ask->write.kind == OC_COPY_VALUE;

        w = (struct oc_write){
            .key = ask->item.key,
            .kind = (enum oc_object_kind)ask->write.kind,
            .stamp = ask->item.stamp,
            .ignore_through = ask->write.ignore_through,
            .fence = ask->write.fence,
            .value = {.p = ask->item.value.p, .len = value ? ask->item.value.len : 0},
            .expires_at_s = ask->write.expires_at_s,
        };
    }
    ask->write.code = sim_store_put(node_of(ask->io), &w);
    ask->write.done(ask);
}

void oc_replica_store(struct oc_replica_io *io, struct oc_ask *ask) {
    struct sim_node *n = node_of(io);

    ask->io = io;
    if (n->store_delay_ns > 0) {
        sim_later(n, n->store_delay_ns, write_local, ask);
    } else {
        sim_soon(n, write_local, ask);
    }
}

/* ---- pushes: the header, then the value as an item ---- */

static void answer_push(struct oc_ask *ask, int code) {
    ask->reply = (struct oc_reply){.answer = code == 0 ? OC_ANSWER_DONE : OC_ANSWER_FAILED,
                                   .error = (uint64_t)-code};
    send_reply(ask);
}

static void push_stored(struct oc_ask *ask) {
    oc_replica_received(ask->io->replica, ask->ticket);
    answer_push(ask, ask->write.code);
}

static void serve_push(struct sim_node *n, struct sim_caller caller, struct oc_span request) {
    struct served *s = served_new(n, caller, request);
    struct oc_ask *ask = &s->ask;
    struct oc_push_header header;

    memcpy(&header, s->bytes, sizeof header);
    OC_CHECK(oc_wire_get(oc_span(s->bytes + sizeof header, s->len - sizeof header), OC_WIRE_ITEM,
                         &ask->item) == 0);
    ask->write.expires_at_s = (uint32_t)ask->item.expires_at_s;
    ask->write.done = push_stored;
    int rc = !oc_replica_push_is_recent(n->replica, &header)
                 ? OC_E_UNAVAILABLE
                 : oc_replica_receive(n->worker.replica, ask->item.key, ask->item.stamp, &header,
                                      &ask->write.ignore_through, &ask->write.fence, &ask->ticket);

    if (rc == 0) {
        oc_replica_store(n->worker.replica, ask);
    } else {
        answer_push(ask, rc == OC_E_EXISTS ? 0 : rc);
    }
}

void oc_replica_push(struct oc_replica_io *io, const struct oc_layout_member *to,
                     struct oc_ask *ask) {
    struct sim_node *n = node_of(io);
    struct oc_span key = ask->item.key;
    struct oc_object obj;
    struct oc_buf value;
    struct oc_buf out;

    if (sim_is_dead(n) || oc_objects_peek(n->store, key, &obj) != 0 ||
        obj.kind != OC_OBJECT_VALUE) {
        ask->reply = (struct oc_reply){.answer = OC_ANSWER_DONE};
        ask->done(ask);
        return;
    }
    struct oc_push_header header = oc_replica_push_header(n->replica, key, obj.version);

    oc_buf_init(&value, SIZE_MAX);
    oc_buf_init(&out, SIZE_MAX);
    sim_store_read(n, key, &obj, &value);
    struct oc_replica_item item = {.op = OC_ITEM_WRITE,
                                   .key = key,
                                   .stamp = obj.version,
                                   .expires_at_s = obj.expires_at_s,
                                   .value = oc_buf_span(&value)};

    OC_CHECK(oc_buf_append(&out, &header, sizeof header) == 0 &&
             oc_wire_put(&out, 0, OC_WIRE_ITEM, &item) == 0);
    sim_call(n, sim_node_of(to->seat), serve_push, oc_buf_span(&out),
             io == &n->thread ? OC_REPLICA_JOB_ASK_MS : WORKER_ASK_MS, on_reply, ask);
    oc_buf_done(&value);
    oc_buf_done(&out);
}

/* ---- timers and hellos ---- */

static void fire(void *arg) {
    struct oc_replica_timer *timer = arg;

    sim.messages++;
    timer->fire(timer);
}

static int after(struct oc_replica_io *io, struct oc_replica_timer *timer, uint64_t ms) {
    struct sim_node *n = node_of(io);

    sim_later(n, sim_host_wait_ns(n->host, ms) + 20000, fire, timer);
    return 0;
}

struct greeting {
    struct sim_node *node;
    uint64_t key;
};

static void serve_hello(struct sim_node *n, struct sim_caller caller, struct oc_span request) {
    struct oc_buf out;

    oc_buf_init(&out, SIZE_MAX);
    int rc = oc_replica_hello(n->replica, request, &out);

    OC_CHECK(rc != OC_E_INVALID);
    sim_reply(n, caller, rc, oc_buf_span(&out));
    oc_buf_done(&out);
}

static void on_hello(void *arg, int code, struct oc_span response) {
    struct greeting *g = arg;

    oc_replica_hello_done(g->node->replica, g->key, code == SIM_REFUSED ? OC_E_UNAVAILABLE : code,
                          response);
    free(g);
}

int oc_replica_send_hello(struct oc_replica_io *io, const struct oc_seat *to,
                          struct oc_span request) {
    struct greeting *g = sim_alloc(sizeof *g);

    *g = (struct greeting){node_of(io), to->key};
    sim_call(g->node, sim_node_of(to), serve_hello, request, OC_REPLICA_HELLO_MS, on_hello, g);
    return 0;
}

/* A process that dies meanwhile leaves the old file or the new one. */
static void on_vote_saved(void *arg) {
    struct sim_node *n = arg;
    bool written = !sim_is_dead(n) || sim_chance(0.5);

    oc_buf_done(written ? &n->vote : &n->next_vote);
    if (written) {
        n->vote = n->next_vote;
        n->vote_damaged = false;
    }
    oc_replica_vote_saved(n->replica, sim_is_dead(n) ? OC_E_UNAVAILABLE : 0);
}

int oc_replica_save_vote(struct oc_replica_io *io, struct oc_span bytes) {
    struct sim_node *n = node_of(io);

    oc_buf_init(&n->next_vote, SIZE_MAX);
    OC_CHECK(oc_buf_append(&n->next_vote, bytes.p, bytes.len) == 0);
    uint64_t ns = n->sync_delay_ns + sim_below(sim_chance(0.05) ? 100 * SIM_MS : 5 * SIM_MS);

    sim_later(n, ns, on_vote_saved, n);
    return 0;
}

void sim_io_init(struct sim_node *n, struct oc_replica_io *io) {
    *io = (struct oc_replica_io){
        n->replica,       NULL,  oc_exchange_ask,       oc_exchange_tell,    oc_replica_push,
        oc_replica_store, after, oc_replica_send_hello, oc_replica_save_vote};
}
