/* The TCP ports for KV events. libzmq can neither limit its connections and their memory nor close
 * one of them. So it listens only on Unix sockets that admit this process, and the gate accepts
 * each subscriber and relays its bytes. It belongs to the publisher's loop, which closes it. */
#ifndef OC_KV_EVENTS_GATE_H
#define OC_KV_EVENTS_GATE_H

#include "io/tcp.h"
#include "rpc/auth.h"

struct oc_kv_gate {
    /* Set by the owner. */
    struct oc_loop *loop;
    unsigned max_connections;
    bool subscribers; /* libzmq keeps what they send for as long as they are connected */

    struct oc_list links;    /* oldest first */
    struct oc_list draining; /* closed by us or the peer, but not yet by libzmq */
    size_t count;            /* of both */
    uint64_t kept_bytes;
    uint16_t port;
    char url[48]; /* where libzmq must listen */
};

/* Before oc_kv_gate_listen. */
void oc_kv_gate_init(struct oc_kv_gate *g);
void oc_kv_gate_done(struct oc_kv_gate *g); /* after the loop has stopped; it may be zeroed */
/* `addr` is "HOST:PORT". As in ZeroMQ, the host may be "*" or the name of an interface. */
int oc_kv_gate_listen(struct oc_kv_gate *g, const char *addr, const char *flag,
                      struct oc_error *err);
/* Closes the connections that have been behind for a second, which frees their queues. */
void oc_kv_gate_shed(struct oc_kv_gate *g);
/* Closes the connections whose password is no longer a token with full rights. */
void oc_kv_gate_recheck(struct oc_kv_gate *g, struct oc_auth *tokens);
/* The address of the newest connection that has sent this password, or NULL. */
const char *oc_kv_gate_peer(const struct oc_kv_gate *g, struct oc_span password);

#endif
