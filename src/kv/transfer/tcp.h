/* The TCP transport. A requester sends a 64-byte read request with a token from a grant, and the
 * source answers with the raw bytes of those blocks, or resets the connection. Connections
 * ("lanes") are reused and run on transfer threads. With TLS, each end's certificate must be for
 * its node id. Call these functions on the control loop. */
#ifndef OC_KV_TRANSFER_TCP_H
#define OC_KV_TRANSFER_TCP_H

#include <assert.h>
#include <pthread.h>

#include "io/shm.h"
#include "io/tls.h"
#include "kv/transfer/transport.h"

/* A requester closes an idle lane after this long, and a source after twice as long. */
#define OC_KV_LANE_IDLE_MS 30000u
/* While others wait at a full port, a connection may be closed after it has idled this long. */
#define OC_KV_CROWDED_IDLE_MS 20u
/* The same before its first request, which follows a TLS handshake and is not sent again. */
#define OC_KV_CROWDED_NEW_MS 500u

#define OC_KV_READ_MAGIC   0x52564b4fu /* "OKVR" */
#define OC_KV_READ_VERSION 1u
struct oc_kv_read_request {
    uint32_t magic, version;
    uint64_t features;
    struct oc_kv_uuid token;
    uint32_t first, count; /* blocks of the grant */
    uint64_t from, to;     /* unless both are 0: only these bytes of one block */
    uint32_t ack_ms;       /* the longest that the requester delays an ACK; 0: unknown */
    uint8_t reserved[4];
};
static_assert(sizeof(struct oc_kv_read_request) == 64, "wire format");

struct oc_kv_tcp_thread {
    struct oc_kv_tcp *tcp;
    struct oc_loop *loop;
    struct oc_list idle; /* the requester's lanes, least recently used first */
    size_t idle_count;
    struct oc_list serial;  /* those that work on a series */
    struct oc_list resting; /* the source's lanes that have no read, least recently used first */
    struct oc_letter make_room;
    _Atomic bool making_room; /* that message is on its way */
};

struct oc_kv_tcp {
    struct oc_kv_transport transport;
    struct oc_loop *control;
    const struct oc_shm *pool;
    struct oc_metrics *metrics;
    uint64_t retry_ms;                      /* a lane that moves no byte for this long is closed */
    struct oc_tls *server_tls, *client_tls; /* both or neither */
    _Atomic unsigned reloads; /* of the certificates: the requester reuses no older lane */
    struct oc_kv_tcp_thread threads[OC_KV_LANES_MAX];
    unsigned thread_count, next_thread;
    /* Of the source. The requester keeps as many idle, and divides reads to use twice as many. */
    unsigned max_lanes;
    unsigned running_parts; /* of the requester's reads */
    struct oc_listener *listener;
    uint16_t port;
    uint16_t advertised_port; /* the caller may set it; otherwise it becomes `port` */
    unsigned ack_ms;          /* see oc_tcp_short_ack_ms */
    _Atomic bool copies;      /* the source cannot send without a copy */
    pthread_mutex_t lock;     /* guards `exports`; no other lock is taken under it */
    struct oc_map exports;
};

/* Listens at `addr`. The caller has set control, pool, metrics, retry_ms, TLS, thread_count and
 * each thread's loop. oc_kv_tcp_done is due in any case. */
int oc_kv_tcp_open(struct oc_kv_tcp *tcp, const char *addr, unsigned max_connections,
                   struct oc_error *err);
/* Stops accepting. Stopping the threads' loops then ends all lanes and reads. */
void oc_kv_tcp_close(struct oc_kv_tcp *tcp);
void oc_kv_tcp_done(struct oc_kv_tcp *tcp);

/* ---- the source ---- */

/* Blocks that can be read with the token and, if there is TLS, a certificate for `reader`. */
struct oc_kv_export {
    struct oc_kv_uuid token;
    char reader[OC_KV_NODE_ID_MAX + 1];
    struct oc_kv_block *blocks[OC_TICKET_KEYS];
    size_t count;
    /* After oc_kv_tcp_revoke, possibly inside it: no thread is sending the blocks any more. */
    void (*released)(struct oc_kv_export *e);

    _Atomic uint64_t active_ns; /* when it was created, or its bytes last moved */
    _Atomic unsigned refs;
    _Atomic bool revoked;
    struct oc_letter letter;
};

int oc_kv_tcp_export(struct oc_kv_tcp *tcp, struct oc_kv_export *e);
/* Sockets may still refer to the blocks' pages. A requester that has closed its ticket wants no
 * more bytes. If it has `abandoned` the ticket instead, those sockets are reset before the release.
 * A requester on this host can even then read a page that has been reused, which fails its
 * checksum. */
void oc_kv_tcp_revoke(struct oc_kv_tcp *tcp, struct oc_kv_export *e, bool abandoned);

/* ---- the requester ---- */

/* The functions of `transport` for this side. Attaching opens lanes, so that connecting overlaps
 * with the authorization. */
uint16_t oc_kv_tcp_attach(struct oc_kv_transport *t, const struct oc_kv_member *source,
                          const Orbitkv__V1__OpenTransferWindowReply *reply);
void oc_kv_tcp_read(struct oc_kv_transport *t, struct oc_kv_read *read);

#endif
