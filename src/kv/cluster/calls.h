/* Unary gRPC calls between managers, with generated protobuf-c messages, over the shared peer pool:
 * one cached channel for each member incarnation. Everything runs on one loop. */
#ifndef OC_KV_CLUSTER_CALLS_H
#define OC_KV_CLUSTER_CALLS_H

#include <protobuf-c/protobuf-c.h>

#include "kv/cluster/members.h"
#include "rpc/server.h"

#define OC_KV_RPC_MS 3000u /* the deadline of every call, unless oc_kv_calls_limit changes it */

struct oc_kv_calls;
struct oc_kv_call;
struct oc_kv_ping;

/* The user data of the peer server's worker. Method handlers find their state in it. */
struct oc_kv_services {
    struct oc_kv_catalog *catalog;
    struct oc_kv_source *source;
    struct oc_kv_fetcher *fetcher;
    struct oc_kv_pooler *pooler;
    struct oc_kv_hints *hints;
    struct oc_kv_notifier *notifier;
    struct oc_kv_manager *manager;
    const struct oc_kv_members *members;
    bool certified; /* see oc_kv_member_tls_name */
};

int oc_kv_calls_new(struct oc_loop *loop, struct oc_kv_members *members, struct oc_kv_calls **ret);
/* Before the first call. Later calls go over new connections with this TLS, on which a peer must
 * prove its oc_kv_member_tls_name. */
void oc_kv_calls_secure(struct oc_kv_calls *c, struct oc_tls *tls, bool certified);
/* Sets the deadline of calls, pings and connection attempts, and the number of connections beyond
 * which idle ones are closed. Before the first call. */
void oc_kv_calls_limit(struct oc_kv_calls *c, uint64_t timeout_ms, unsigned max_connections);
/* Closes the channels to incarnations that have left the view, each after its last call, and
 * connects to new ones. */
void oc_kv_calls_members_changed(struct oc_kv_calls *c);
/* Drops the calls that were started without `ret`; every other must have ended or been dropped.
 * Calls `closed` when the channels have closed. The loop must run until then. */
void oc_kv_calls_close(struct oc_kv_calls *c, void (*closed)(void *arg), void *arg);
void oc_kv_calls_free(struct oc_kv_calls *c); /* after the loop has stopped */

/* `reply` is NULL unless `code` is 0, and is freed on return. A reply that cannot be decoded is
 * OC_E_INTERNAL, no reply in time OC_E_DEADLINE, an unreachable peer OC_E_UNAVAILABLE. */
typedef void (*oc_kv_reply_fn)(void *arg, int code, const ProtobufCMessage *reply);

/* Starts a call; the request is encoded at once and `path` is a literal. If this returns 0, `fn` is
 * called once, later, unless the call is dropped first. `ret` may be NULL. */
int oc_kv_call_start(struct oc_kv_calls *c, const struct oc_kv_member *to, const char *path,
                     const ProtobufCMessage *request, const ProtobufCMessageDescriptor *reply_type,
                     oc_kv_reply_fn fn, void *arg, struct oc_kv_call **ret);
void oc_kv_call_drop(struct oc_kv_call *call);
/* Inside `fn`: whether the connection was refused, or reached a process that is not the member. */
bool oc_kv_call_missed_member(const struct oc_kv_call *call);

/* A ping connects to a member's port, sends nothing but the end of the stream, and waits for the
 * member to close. Only a running process does that, of any version and with or without TLS.
 *
 * `fn` is called with OC_AGAIN and the network's round trip when the member's host has accepted
 * the connection. It is then called a last time, with 0 if the process has answered. */
typedef void (*oc_kv_ping_fn)(void *arg, int code, uint64_t rtt_ns);
int oc_kv_ping_start(struct oc_kv_calls *c, const struct oc_kv_member *to, oc_kv_ping_fn fn,
                     void *arg, struct oc_kv_ping **ret);
void oc_kv_ping_drop(struct oc_kv_ping *ping); /* not inside `fn` */

/* As oc_kv_unpack, with the field limit for messages between managers. */
ProtobufCMessage *oc_kv_decode(const ProtobufCMessageDescriptor *type, struct oc_span bytes);

/* Serves a unary method, from its `message` callback: decodes the request and passes it to
 * `handle`, which ends the call with oc_kv_reply or oc_kv_refuse. A request that cannot be decoded
 * gets INVALID_ARGUMENT. A bytes field named `requester` or `owner` must be the incarnation of the
 * member that calls. Only a close has none, and its handler checks the caller. */
void oc_kv_serve(struct oc_call *call, struct oc_span message,
                 const ProtobufCMessageDescriptor *request_type,
                 void (*handle)(struct oc_call *call, const struct oc_kv_services *services,
                                const ProtobufCMessage *request));
/* Whether the connection proves that the call is from this member. False for NULL. */
bool oc_kv_caller_is(const struct oc_call *call, const struct oc_kv_member *member);
void oc_kv_reply(struct oc_call *call, const ProtobufCMessage *reply);
void oc_kv_refuse(struct oc_call *call, int code, const char *text);

#endif
