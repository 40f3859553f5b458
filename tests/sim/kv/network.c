/* The network, and unary calls between managers over it. Without `sim.streams` a request may be
 * lost, arrive after its deadline, or arrive twice. */
#include <stdio.h>
#include <stdlib.h>

#include "kv/cluster/catalog_wire.h"
#include "kv/manager/handoff.h"
#include "proto/orbitkv_transfer.pb-c.h"
#include "sim.h"

#define STREAM_MANAGERS_MAX 8u

struct channel {
    struct sim_flow out, back;
};

struct oc_kv_call {
    struct channel *channel; /* NULL without `sim.streams` */
    const char *path;
    const ProtobufCMessageDescriptor *reply_type;
    oc_kv_reply_fn fn; /* NULL once it has ended */
    void *arg;
    uint32_t host, life;
    bool was_refused;
};

struct oc_call {
    struct oc_kv_call *caller;
    void *user;
    uint8_t family; /* of the first block that it asks to read */
};

struct oc_kv_ping {
    oc_kv_ping_fn fn; /* NULL once it has ended */
    void *arg;
    struct channel channel;
    uint64_t start_ns;
};

void *sim_alloc(size_t bytes) {
    void *p = calloc(1, bytes + 1);

    OC_CHECK(p != NULL);
    return p;
}

bool sim_connected(const struct sim_host *a, const struct sim_host *b) {
    if (a->index == sim.count || b->index == sim.count) {
        return !sim.cut_from_etcd[a->index < b->index ? a->index : b->index];
    }
    return a->group == b->group || (sim_world.one_way && a->group > b->group);
}

uint64_t sim_delay_ns(void) {
    return 1 + sim.extra_delay_ns +
           sim_below(sim_chance(sim.late) ? 6 * OC_NS_PER_S : sim_world.max_delay_ns);
}

void sim_send(struct sim_event e) {
    bool repeated = sim.streams && (e.host == sim.count || sim_world.current->index == sim.count);

    while (repeated && sim_chance(sim_world.loss)) {
        e.at_ns += e.at_ns + SIM_RETRANSMIT_NS;
    }
    if (!sim_connected(sim_world.current, &sim_world.hosts[e.host]) ||
        (!repeated && sim_chance(sim_world.loss))) {
        free(e.bytes);
        return;
    }
    e.at_ns += sim_world.now_ns + sim_delay_ns();
    sim_world_push(e);
}

void sim_after(uint64_t ms, void (*fn)(struct sim_host *at, const struct sim_event *e), void *arg,
               uint64_t number) {
    const struct sim_host *h = sim_world.current;

    sim_world_push((struct sim_event){.at_ns = sim_world.now_ns + sim_host_wait_ns(h, ms),
                                      .fn = fn,
                                      .host = h->index,
                                      .life = h->life,
                                      .number = number,
                                      .arg = arg});
}

/* Addresses are "10.0.H.L:port", with the high and the low byte of the index. */
struct sim_host *sim_host_of(const char *addr) {
    char *rest;
    size_t high = strtoul(addr + strlen("10.0."), &rest, 10);

    return &sim_world.hosts[high << 8 | strtoul(rest + 1, NULL, 10)];
}

size_t sim_index_of(const char *node_id) {
    return strtoul(node_id + 1, NULL, 10);
}

static struct sim_event carry(const ProtobufCMessage *message, struct sim_event e) {
    if (message != NULL) {
        e.bytes = sim_alloc(protobuf_c_message_get_packed_size(message));
        e.len = protobuf_c_message_pack(message, e.bytes);
    }
    return e;
}

static void trace(const struct oc_kv_call *call, const char *what, int code) {
    if (sim.verbose && call->channel != NULL) {
        printf("%.3f s: %s from %s to %s %s %d\n", (double)sim_world.now_ns / 1e9,
               strrchr(call->path, '/') + 1, sim.node_ids[call->host],
               sim.node_ids[call->channel->out.to->index], what, code);
    }
}

/* The event's number is the negated status. */
static void on_result(struct sim_host *at, const struct sim_event *e) {
    struct oc_kv_call *call = e->arg;

    (void)at;
    if (call->fn != NULL) {
        ProtobufCMessage *reply =
            e->number == 0 ? protobuf_c_message_unpack(call->reply_type, NULL, e->len, e->bytes)
                           : NULL;

        trace(call, "ends with", -(int)e->number);
        OC_TAKE(call->fn)(call->arg, -(int)e->number, reply);
        protobuf_c_message_free_unpacked(reply, NULL);
    }
}

static void answer(struct oc_call *call, int code, const ProtobufCMessage *reply) {
    struct oc_kv_call *caller = call->caller;
    const struct sim_event e = carry(reply, (struct sim_event){.fn = on_result,
                                                               .host = caller->host,
                                                               .life = caller->life,
                                                               .number = (uint64_t)-code,
                                                               .arg = caller});

    sim_world.current->out.bytes += e.len;
    if (caller->channel != NULL) {
        sim_flow_send(&caller->channel->back, e);
    } else {
        sim_send(e);
    }
}

struct oc_rpc_worker *oc_call_worker(const struct oc_call *call) {
    (void)call; /* a manager has one */
    return NULL;
}

void *oc_rpc_worker_user(const struct oc_rpc_worker *w) {
    (void)w;
    return &sim.managers[sim_world.current->index]->kv.services;
}

void oc_call_set_user(struct oc_call *call, void *user) {
    call->user = user;
}

bool oc_call_finished(const struct oc_call *call) {
    (void)call; /* a source never learns that a caller has gone */
    return false;
}

/* The simulated network has no impostors. */
bool oc_call_peer_is(const struct oc_call *call, const char *name) {
    (void)call, (void)name;
    return true;
}

bool oc_kv_caller_is(const struct oc_call *call, const struct oc_kv_member *member) {
    (void)call;
    return member != NULL;
}

void oc_kv_refuse(struct oc_call *call, int code, const char *text) {
    OC_CHECK(code < 0 && text != NULL);
    answer(call, code, NULL);
}

void oc_kv_reply(struct oc_call *call, const ProtobufCMessage *reply) {
    if (strcmp(call->caller->path, OC_KV_AUTHORIZE_PATH) == 0 &&
        ((const Orbitkv__V1__AuthorizeTransferReply *)reply)->blocks > 0) {
        sim_check_grant(call->family);
    }
    answer(call, 0, reply);
}

void oc_kv_serve(struct oc_call *call, struct oc_span message,
                 const ProtobufCMessageDescriptor *request_type,
                 void (*handle)(struct oc_call *call, const struct oc_kv_services *services,
                                const ProtobufCMessage *request)) {
    ProtobufCMessage *request =
        protobuf_c_message_unpack(request_type, NULL, message.len, message.p);

    OC_CHECK(request != NULL);
    if (request_type == &orbitkv__v1__authorize_transfer_request__descriptor) {
        call->family = ((const Orbitkv__V1__AuthorizeTransferRequest *)request)->hashes.data[0];
    }
    handle(call, oc_rpc_worker_user(NULL), request);
    protobuf_c_message_free_unpacked(request, NULL);
}

static const struct oc_method *find_method(const char *path) {
    const struct oc_method *const single[] = {&oc_kv_offer_method, &oc_kv_notify_method,
                                              &oc_kv_handoff_method, &oc_kv_drop_method};

    for (size_t i = 0; i < OC_ARRAY_LEN(single); i++) {
        if (strcmp(single[i]->path, path) == 0) {
            return single[i];
        }
    }
    for (size_t i = 0; i < oc_kv_catalog_method_count; i++) {
        if (strcmp(oc_kv_catalog_methods[i].path, path) == 0) {
            return &oc_kv_catalog_methods[i];
        }
    }
    const struct oc_method *method = oc_kv_source_methods;
    while (strcmp(method->path, path) != 0) {
        method++;
    }
    return method;
}

/* It reaches whichever process has the address by now. */
static void on_request(struct sim_host *at, const struct sim_event *e) {
    struct oc_call *call = sim_alloc(sizeof *call);

    call->caller = e->arg;
    at->in.packets++;
    at->in.bytes += e->len;
    if (sim.managers[at->index] == NULL) {
        call->caller->was_refused = true;
        answer(call, OC_E_UNAVAILABLE, NULL);
        free(call);
    } else {
        find_method(call->caller->path)->message(call, oc_span(e->bytes, e->len));
    }
}

static void channel_open(struct channel *c, struct sim_host *to, struct sim_event connected) {
    sim_flow_connect(&c->out, to, connected);
    sim_flow_accept(&c->back, to, sim_world.current);
}

static struct channel *channel_to(struct sim_host *to) {
    static struct channel *channels[STREAM_MANAGERS_MAX][STREAM_MANAGERS_MAX];

    OC_CHECK(sim.count <= STREAM_MANAGERS_MAX);
    struct channel **c = &channels[sim_world.current->index][to->index];
    if (*c == NULL || (*c)->out.life != sim_world.current->life || (*c)->back.life != to->life) {
        channel_open(*c = sim_alloc(sizeof **c), to, (struct sim_event){0});
    }
    return *c;
}

int oc_kv_call_start(struct oc_kv_calls *c, const struct oc_kv_member *to, const char *path,
                     const ProtobufCMessage *request, const ProtobufCMessageDescriptor *reply_type,
                     oc_kv_reply_fn fn, void *arg, struct oc_kv_call **ret) {
    const struct sim_host *self = sim_world.current;
    struct oc_kv_call *call = sim_alloc(sizeof *call);
    bool slow = self->index == sim.count - 1 && strcmp(path, OC_KV_SYNC_PATH) == 0;

    (void)c;
    *call = (struct oc_kv_call){NULL, path, reply_type, fn, arg, self->index, self->life, false};
    if (sim.streams) {
        call->channel = channel_to(sim_host_of(to->endpoint));
        trace(call, "begins, of bytes:", (int)protobuf_c_message_get_packed_size(request));
        sim_flow_send(&call->channel->out,
                      carry(request, (struct sim_event){.fn = on_request, .arg = call}));
    }
    for (int copies = sim.streams ? 0 : 1 + sim_chance(sim_world.dup); copies > 0; copies--) {
        sim_send(carry(request,
                       (struct sim_event){.at_ns = slow ? sim.slow_updates_ms * OC_NS_PER_MS : 0,
                                          .fn = on_request,
                                          .host = sim_host_of(to->endpoint)->index,
                                          .arg = call}));
    }
    sim_after(OC_KV_RPC_MS, on_result, call, (uint64_t)-OC_E_DEADLINE);
    if (ret != NULL) {
        *ret = call;
    }
    return 0;
}

void oc_kv_call_drop(struct oc_kv_call *call) {
    call->fn = NULL;
}

bool oc_kv_call_missed_member(const struct oc_kv_call *call) {
    return call->was_refused;
}

/* ---- pings ---- */

void oc_kv_ping_drop(struct oc_kv_ping *ping) {
    ping->fn = NULL;
    ping->channel.out.closed = ping->channel.back.closed = true;
}

static void end_ping(struct oc_kv_ping *ping, int code) {
    oc_kv_ping_fn fn = ping->fn;

    oc_kv_ping_drop(ping);
    if (fn != NULL) {
        fn(ping->arg, code, 0);
    }
}

/* The event's number is the negated status. */
static void on_ping_ended(struct sim_host *at, const struct sim_event *e) {
    (void)at;
    end_ping(e->arg, -(int)e->number);
}

static void on_ping(struct sim_host *at, const struct sim_event *e) {
    struct oc_kv_ping *ping = e->arg;

    (void)at;
    sim_flow_send(
        &ping->channel.back,
        (struct sim_event){.fn = on_ping_ended, .life = ping->channel.out.life, .arg = ping});
}

/* The kernel of a paused process accepts the connection too. Kernels take no round trip from a
 * handshake that they had to repeat. */
static void on_ping_connected(struct sim_host *at, const struct sim_event *e) {
    struct oc_kv_ping *ping = e->arg;
    struct channel *c = &ping->channel;

    (void)at;
    if (sim.managers[c->out.to->index] == NULL) {
        end_ping(ping, OC_E_UNAVAILABLE);
    } else if (ping->fn != NULL) {
        ping->fn(ping->arg, OC_AGAIN, c->out.transmissions == 1 ? e->at_ns - ping->start_ns : 0);
        sim_flow_send(&c->out, (struct sim_event){.fn = on_ping, .arg = ping});
    }
}

int oc_kv_ping_start(struct oc_kv_calls *c, const struct oc_kv_member *to, oc_kv_ping_fn fn,
                     void *arg, struct oc_kv_ping **ret) {
    struct oc_kv_ping *ping = *ret = sim_alloc(sizeof *ping);

    (void)c;
    *ping = (struct oc_kv_ping){.fn = fn, .arg = arg, .start_ns = sim_world.now_ns};
    channel_open(&ping->channel, sim_host_of(to->endpoint),
                 (struct sim_event){.fn = on_ping_connected, .arg = ping});
    sim_after(OC_KV_RPC_MS, on_ping_ended, ping, (uint64_t)-OC_E_DEADLINE);
    return 0;
}
