/* Both ends of a unary call between managers. Callers do their own retries, so the peer pool runs
 * without retries and without its circuit breaker. */
#include "kv/cluster/calls.h"

#include <limits.h>
#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "io/tcp.h"
#include "kv/channel/unpack.h"
#include "kv/cluster/catalog_wire.h"
#include "rpc/peers.h"

#define MESSAGE_BYTES_MAX (4u << 20)
/* As many as fit in 128 KiB, which is the limit of all requests but an offer. */
#define FIELDS_MAX 65536u
/* A connection that stays silent for both is replaced. After a network partition this is quicker
 * than waiting for TCP's retransmission timer. */
#define KEEPALIVE_MS         10000u
#define KEEPALIVE_TIMEOUT_MS 5000u
/* In a larger cluster, a connection between every two members would cost more than it saves. */
#define AHEAD_MAX 128u

struct oc_kv_calls {
    struct oc_kv_members *members;
    struct oc_peers peers;
    unsigned max_connections;
    bool certified;
    struct oc_list unowned; /* the calls that nobody can drop */
    struct oc_timer closing;
    void (*closed)(void *arg);
    void *closed_arg;
};

struct oc_kv_ping {
    struct oc_connect *connect;
    struct oc_tcp *tcp;
    struct oc_timer timer;
    oc_kv_ping_fn fn; /* NULL once it has ended */
    void *arg;
};

struct oc_kv_call {
    struct oc_list link; /* in `unowned`, or in no list */
    struct oc_peer_call *peer_call;
    const ProtobufCMessageDescriptor *reply_type;
    ProtobufCMessage *reply;
    unsigned messages;
    bool missed_member;
    oc_kv_reply_fn fn;
    void *arg;
};

/* The bytes are from malloc; NULL without memory. */
static uint8_t *encode(const ProtobufCMessage *message, size_t *ret_len) {
    uint8_t *bytes = malloc(protobuf_c_message_get_packed_size(message) + 1);

    *ret_len = bytes == NULL ? 0 : protobuf_c_message_pack(message, bytes);
    return bytes;
}

ProtobufCMessage *oc_kv_decode(const ProtobufCMessageDescriptor *type, struct oc_span bytes) {
    return oc_kv_unpack(type, bytes, FIELDS_MAX);
}

/* ---- the caller ---- */

int oc_kv_calls_new(struct oc_loop *loop, struct oc_kv_members *members, struct oc_kv_calls **ret) {
    const struct oc_peers_config cfg = {
        .loop = loop,
        .resolve_on_refusal = true,
        .channel = {.connect_timeout_ms = OC_KV_RPC_MS,
                    .keepalive_ms = KEEPALIVE_MS,
                    .keepalive_timeout_ms = KEEPALIVE_TIMEOUT_MS,
                    .max_message_bytes = MESSAGE_BYTES_MAX},
    };
    struct oc_kv_calls *c = malloc(sizeof *c);

    if (c == NULL) {
        return OC_E_EXHAUSTED;
    }
    c->members = members;
    oc_list_init(&c->unowned);
    c->max_connections = UINT_MAX;
    int r = oc_peers_init(&c->peers, &cfg);
    if (r < 0) {
        oc_kv_calls_free(c);
        return r;
    }
    *ret = c;
    return OC_OK;
}

static bool is_member(void *arg, const struct oc_peer *peer) {
    struct oc_kv_uuid incarnation;

    return oc_kv_uuid_parse(peer->incarnation, &incarnation) &&
           oc_kv_members_by_incarnation(arg, &incarnation) != NULL;
}

static bool keep_none(void *arg, const struct oc_peer *peer) {
    (void)arg, (void)peer; /* whichever it is */
    return false;
}

void oc_kv_calls_secure(struct oc_kv_calls *c, struct oc_tls *tls, bool certified) {
    c->certified = certified;
    c->peers.cfg.channel.tls = tls;
    oc_peers_retain(&c->peers, keep_none, NULL);
}

void oc_kv_calls_limit(struct oc_kv_calls *c, uint64_t timeout_ms, unsigned max_connections) {
    c->max_connections = max_connections;
    c->peers.cfg.channel.connect_timeout_ms = timeout_ms;
    c->peers.cfg.channel.keepalive_timeout_ms =
        timeout_ms > KEEPALIVE_TIMEOUT_MS ? timeout_ms : KEEPALIVE_TIMEOUT_MS;
}

/* NULL without memory, or after the close. */
static struct oc_peer *peer_of(struct oc_kv_calls *c, const struct oc_kv_member *member) {
    return oc_peers_find(&c->peers, oc_span_str(member->node_id), oc_span_str(member->endpoint),
                         oc_span(&member->incarnation, sizeof member->incarnation));
}

static void on_greeted(void *arg, int code, const ProtobufCMessage *reply) {
    (void)arg, (void)code, (void)reply; /* a call that needs the connection reports its failure */
}

/* A TLS handshake takes milliseconds, which the first read from a peer should not wait for. */
static void connect_ahead(struct oc_kv_calls *c) {
    Orbitkv__V1__HeartbeatRequest rq = ORBITKV__V1__HEARTBEAT_REQUEST__INIT;
    const struct oc_kv_member *self = oc_kv_members_self(c->members), *member;
    size_t most = oc_min(AHEAD_MAX, c->max_connections / 2);

    if (!oc_kv_members_admits(c->members) || oc_kv_members_count(c->members) > most) {
        return;
    }
    rq.requester = (ProtobufCBinaryData){sizeof self->incarnation, (uint8_t *)&self->incarnation};
    for (size_t at = 0; (member = oc_kv_members_next(c->members, &at)) != NULL;) {
        const struct oc_peer *peer =
            strcmp(member->node_id, self->node_id) == 0 ? NULL : peer_of(c, member);

        if (peer != NULL && peer->channels[0] == NULL) {
            (void)oc_kv_call_start(c, member, OC_KV_HEARTBEAT_PATH, &rq.base, /* as above */
                                   &orbitkv__v1__heartbeat_response__descriptor, on_greeted, NULL,
                                   NULL);
        }
    }
}

void oc_kv_calls_members_changed(struct oc_kv_calls *c) {
    oc_peers_retain(&c->peers, is_member, c->members);
    connect_ahead(c);
}

static void on_closing(struct oc_timer *timer) {
    struct oc_kv_calls *c = OC_CONTAINER(timer, struct oc_kv_calls, closing);

    /* Without memory for the timer, the stop ends at its deadline. */
    if (oc_peers_live(&c->peers) > 0) {
        (void)oc_timer_start(timer, 1, 0);
    } else {
        c->closed(c->closed_arg);
    }
}

void oc_kv_calls_close(struct oc_kv_calls *c, void (*closed)(void *arg), void *arg) {
    oc_list_each_safe (it, next, &c->unowned) {
        oc_kv_call_drop(OC_CONTAINER(it, struct oc_kv_call, link));
    }
    oc_peers_close(&c->peers);
    c->closed = closed;
    c->closed_arg = arg;
    oc_timer_init(&c->closing, c->peers.cfg.loop, on_closing);
    on_closing(&c->closing);
}

void oc_kv_calls_free(struct oc_kv_calls *c) {
    if (c != NULL) {
        oc_peers_done(&c->peers);
        free(c);
    }
}

static void call_free(struct oc_kv_call *call) {
    oc_list_remove(&call->link);
    if (call->reply != NULL) {
        protobuf_c_message_free_unpacked(call->reply, NULL);
    }
    free(call);
}

static void on_message(void *user, struct oc_span message) {
    struct oc_kv_call *call = user;

    if (call->messages++ == 0) {
        call->reply = oc_kv_decode(call->reply_type, message);
    }
}

static bool mentions(struct oc_span text, const char *words) {
    return text.len > 0 && memmem(text.p, text.len, words, strlen(words)) != NULL;
}

bool oc_kv_call_missed_member(const struct oc_kv_call *call) {
    return call->missed_member;
}

static void on_closed(void *user, int code, struct oc_span text) {
    struct oc_kv_call *call = user;

    /* A channel reports the cause only as text. Any other text counts as no answer. */
    call->missed_member =
        code == OC_E_UNAVAILABLE &&
        (mentions(text, "onnection refused") || mentions(text, "does not have the expected key") ||
         mentions(text, "ostname mismatch"));
    if (code == OC_E_PERMISSION || mentions(text, "TLS")) {
        oc_log_limited(OC_LOG_WARN, "cannot authenticate with a peer", OC_F_SPAN("reason", text));
    }
    if (code == OC_OK && (call->reply == NULL || call->messages != 1)) {
        code = OC_E_INTERNAL;
    }
    call->fn(call->arg, code, code == OC_OK ? call->reply : NULL);
    call_free(call);
}

/* A channel's pause after a failed connection grows with each failure. Forgetting the failures
 * between the pauses keeps it at its first value, 0.1 s, so a peer that is back is soon in use. */
static void keep_backoff_short(struct oc_peer *peer) {
    struct oc_channel *channel = peer->channels[0];

    if (channel != NULL && oc_channel_state(channel) != OC_CHANNEL_FAILING) {
        oc_channel_retry(channel);
    }
}

/* Each peer has one connection. Those of the peers that were called least recently are closed. */
static void close_idle_connections(struct oc_kv_calls *c, const struct oc_peer *wanted) {
    while (c->peers.live.count > c->max_connections) {
        struct oc_peer *oldest = NULL;

        oc_list_each (it, &c->peers.all) {
            struct oc_peer *peer = OC_CONTAINER(it, struct oc_peer, link);

            if (peer != wanted && !peer->gone && peer->calls == 0 &&
                (oldest == NULL || peer->turn_ns < oldest->turn_ns)) {
                oldest = peer;
            }
        }
        if (oldest == NULL) {
            return;
        }
        oc_log_limited(OC_LOG_WARN,
                       "calls to peers have reached their limit on connections; closing idle ones",
                       OC_F_STR("advice", "raise the limit on open files (ulimit -n)"));
        oc_peer_retire(oldest);
    }
}

static int send_request(struct oc_peer *peer, const char *path, const ProtobufCMessage *request,
                        struct oc_kv_call *call) {
    static const struct oc_peer_events events = {.message = on_message, .closed = on_closed};
    const struct oc_peers_config *cfg = &peer->peers->cfg;
    size_t len;
    uint8_t *bytes = encode(request, &len);
    const struct oc_peer_request rq = {
        .path = path,
        .events = &events,
        .user = call,
        .deadline_ns =
            oc_loop_now(cfg->loop).mono_ns + cfg->channel.connect_timeout_ms * OC_NS_PER_MS,
        .first = oc_span(bytes, len),
        .whole = true,
    };
    char text[256];

    keep_backoff_short(peer);
    int r = bytes == NULL ? OC_E_EXHAUSTED : oc_peer_call_new(peer, &rq, &call->peer_call, text);
    free(bytes);
    return r;
}

int oc_kv_call_start(struct oc_kv_calls *c, const struct oc_kv_member *to, const char *path,
                     const ProtobufCMessage *request, const ProtobufCMessageDescriptor *reply_type,
                     oc_kv_reply_fn fn, void *arg, struct oc_kv_call **ret) {
    struct oc_peer *peer = peer_of(c, to);

    OC_CHECK(c->peers.cfg.channel.tls != NULL);
    if (peer != NULL && peer->tls_name == NULL &&
        (peer->tls_name = strdup(oc_kv_member_tls_name(to, c->certified))) == NULL) {
        return OC_E_EXHAUSTED;
    }
    struct oc_kv_call *call = peer == NULL ? NULL : malloc(sizeof *call);
    if (call == NULL) {
        return c->peers.closed ? OC_E_UNAVAILABLE : OC_E_EXHAUSTED;
    }
    *call = (struct oc_kv_call){.reply_type = reply_type, .fn = fn, .arg = arg};
    oc_list_init(&call->link);
    close_idle_connections(c, peer);
    int r = send_request(peer, path, request, call);
    if (r < 0) {
        free(call);
    } else if (ret != NULL) {
        *ret = call;
    } else {
        oc_list_push_back(&c->unowned, &call->link);
    }
    return r;
}

void oc_kv_call_drop(struct oc_kv_call *call) {
    oc_peer_call_drop(call->peer_call);
    call_free(call);
}

/* ---- pings ---- */

void oc_kv_ping_drop(struct oc_kv_ping *p) {
    p->fn = NULL;
    oc_timer_done(&p->timer);
    if (p->tcp != NULL) {
        oc_tcp_close(p->tcp, true);
        return;
    }
    if (p->connect != NULL) {
        oc_tcp_connect_cancel(p->connect);
    }
    free(p);
}

static void ping_end(struct oc_kv_ping *p, int code) {
    oc_kv_ping_fn fn = p->fn;
    void *arg = p->arg;

    oc_kv_ping_drop(p);
    fn(arg, code, 0);
}

static void on_ping_read(void *user, struct oc_span bytes) {
    (void)bytes; /* whatever it says, it runs */
    ping_end(user, 0);
}

static void on_ping_ended(void *user, int code) {
    ping_end(user, code == OC_E_DEADLINE ? code : 0); /* a server may close with a reset */
}

static void on_ping_closed(void *user) {
    struct oc_kv_ping *p = user;

    p->tcp = NULL;
    if (p->fn != NULL) {
        ping_end(p, OC_E_CANCELLED); /* the loop has stopped */
    } else {
        free(p);
    }
}

static void on_ping_connected(void *arg, struct oc_tcp *tcp, const struct oc_error *err) {
    static const struct oc_tcp_events events = {
        .read = on_ping_read, .ended = on_ping_ended, .closed = on_ping_closed};
    struct oc_kv_ping *p = arg;

    p->connect = NULL;
    if (tcp == NULL) {
        ping_end(p, err->code);
        return;
    }
    p->tcp = tcp;
    oc_tcp_set_user(tcp, &events, p);
    oc_tcp_read_start(tcp);
    p->fn(p->arg, OC_AGAIN, oc_tcp_rtt_ns(tcp));
    oc_tcp_shutdown(tcp);
}

static void on_ping_timeout(struct oc_timer *timer) {
    ping_end(OC_CONTAINER(timer, struct oc_kv_ping, timer), OC_E_DEADLINE);
}

int oc_kv_ping_start(struct oc_kv_calls *c, const struct oc_kv_member *to, oc_kv_ping_fn fn,
                     void *arg, struct oc_kv_ping **ret) {
    const struct oc_peers_config *cfg = &c->peers.cfg;
    uint64_t timeout_ms = cfg->channel.connect_timeout_ms;
    struct oc_kv_ping *p = malloc(sizeof *p);

    if (p == NULL) {
        return OC_E_EXHAUSTED;
    }
    *p = (struct oc_kv_ping){.fn = fn, .arg = arg};
    oc_timer_init(&p->timer, cfg->loop, on_ping_timeout);
    int r = oc_timer_start(&p->timer, timeout_ms, 0);
    if (r == 0) {
        r = oc_tcp_connect(cfg->loop, to->endpoint, timeout_ms, on_ping_connected, p, &p->connect);
    }
    if (r != 0) {
        oc_kv_ping_drop(p);
        return r;
    }
    *ret = p;
    return 0;
}

/* ---- the server ---- */

bool oc_kv_caller_is(const struct oc_call *call, const struct oc_kv_member *member) {
    const struct oc_kv_services *services = oc_rpc_worker_user(oc_call_worker(call));

    return member != NULL &&
           oc_call_peer_is(call, oc_kv_member_tls_name(member, services->certified));
}

/* Refuses the call unless the sender that its request names is the caller. */
static bool is_from_sender(struct oc_call *call, const struct oc_kv_members *members,
                           const ProtobufCMessage *request) {
    const ProtobufCFieldDescriptor *field =
        protobuf_c_message_descriptor_get_field_by_name(request->descriptor, "requester");
    struct oc_kv_uuid incarnation;

    if (field == NULL) {
        field = protobuf_c_message_descriptor_get_field_by_name(request->descriptor, "owner");
    }
    if (field == NULL) {
        OC_CHECK(strcmp(request->descriptor->short_name, "CloseTransferRequest") == 0);
        return true;
    }
    OC_CHECK(field->type == PROTOBUF_C_TYPE_BYTES && field->label != PROTOBUF_C_LABEL_REPEATED);
    const ProtobufCBinaryData *value = (const void *)((const char *)request + field->offset);
    const struct oc_kv_member *sender =
        oc_kv_uuid_parse(oc_span(value->data, value->len), &incarnation)
            ? oc_kv_members_by_incarnation(members, &incarnation)
            : NULL;
    if (sender == NULL) {
        oc_kv_refuse(call, OC_E_PRECONDITION, "the requester is not a member");
        return false;
    }
    if (!oc_kv_caller_is(call, sender)) {
        oc_log_limited(OC_LOG_WARN, "refused a call: the caller is not the member that it names",
                       OC_F_STR("peer", oc_call_peer(call)), OC_F_STR("node_id", sender->node_id));
        oc_kv_refuse(call, OC_E_PERMISSION, "your key or certificate is not that member's");
        return false;
    }
    return true;
}

void oc_kv_serve(struct oc_call *call, struct oc_span message,
                 const ProtobufCMessageDescriptor *request_type,
                 void (*handle)(struct oc_call *call, const struct oc_kv_services *services,
                                const ProtobufCMessage *request)) {
    ProtobufCMessage *request = oc_kv_decode(request_type, message);

    if (request == NULL) {
        struct oc_error err;

        (void)oc_error_set(&err, OC_E_INVALID, "malformed %s", request_type->short_name);
        oc_kv_refuse(call, err.code, err.msg);
        return;
    }
    const struct oc_kv_services *services = oc_rpc_worker_user(oc_call_worker(call));
    if (is_from_sender(call, services->members, request)) {
        handle(call, services, request);
    }
    protobuf_c_message_free_unpacked(request, NULL);
}

void oc_kv_reply(struct oc_call *call, const ProtobufCMessage *reply) {
    size_t len;
    OC_CLEANUP(oc_free_ptr) uint8_t *bytes = encode(reply, &len);

    if (bytes == NULL) {
        oc_kv_refuse(call, OC_E_EXHAUSTED, "out of memory");
        return;
    }
    (void)oc_call_send_copy(call, oc_span(bytes, len)); /* nothing more is sent */
    oc_call_finish(call, OC_OK, OC_SPAN_EMPTY);
}

void oc_kv_refuse(struct oc_call *call, int code, const char *text) {
    oc_call_finish(call, code, oc_span_str(text));
}
