/* What every way of moving blocks between managers provides. A window's request and reply say what
 * each side has, the requester chooses, and each authorization names that choice. Call these
 * functions on the control loop. */
#ifndef OC_KV_TRANSFER_TRANSPORT_H
#define OC_KV_TRANSFER_TRANSPORT_H

#include <stdatomic.h>

#include "core/kv/block/store.h"
#include "core/kv/member/member.h"
#include "core/kv/ticket/stripe.h"
#include "core/kv/ticket/ticket.h"
#include "io/loop.h"
#include "kv/transfer/metrics.h"
#include "proto/orbitkv_transfer.pb-c.h"

#define OC_KV_LANES_MAX  32u
#define OC_KV_ADDR_BYTES 80u

/* One TCP lane's share of a read: whole blocks, or a stripe of one. */
struct oc_kv_read_part {
    struct oc_letter letter;
    struct oc_kv_read *read;
    struct oc_kv_tcp_thread *thread;
    struct oc_kv_read_part *next; /* that waits for its lane */
    uint32_t first, count;
    uint32_t arrived;        /* leading blocks of those */
    struct oc_stripe stripe; /* of the block that is arriving */
    int code;
};

struct oc_kv_read {
    char addr[OC_KV_ADDR_BYTES]; /* of the source's transport */
    const char *node_id;         /* the source's */
    struct oc_kv_uuid source, window;
    uint64_t deadline_ns; /* monotonic */
    uint64_t series;  /* unless it is 0, the read may wait for earlier ones with the same number */
    unsigned stripes; /* TCP may spread each block over so many lanes; 0 is like 1 */
    unsigned source_ack_ms; /* see oc_tcp_shorten_timers */
    /* The grant has a token for TCP, and each block's address for the other transports. */
    struct oc_kv_uuid token;
    uint64_t addresses[OC_TICKET_KEYS];
    /* Private blocks of one namespace. Their `crcs` hold what the grant announced. */
    struct oc_kv_block *blocks[OC_TICKET_KEYS];
    size_t count;
    /* Called later, when nothing reads the source's blocks or writes ours any more. With Mooncake
     * that can be long after the deadline, or never. The first `verified` are complete. If that is
     * not all, `code` is OC_E_DATA_LOSS (checksum), OC_E_DEADLINE or OC_E_UNAVAILABLE. */
    void (*done)(struct oc_kv_read *read, size_t verified, int code);
    /* A transport may set this when a block is verified. It then touches that block no more. */
    _Atomic bool complete[OC_TICKET_KEYS];
    _Atomic bool cancelled;          /* nobody needs it; a transport may end it early */
    _Atomic uint64_t received_bytes; /* grows while it makes progress */

    /* The rest belongs to the transport. */
    _Atomic unsigned running;
    struct oc_letter letter;
    struct oc_kv_read_part parts[OC_KV_LANES_MAX];
    unsigned part_count;
    _Atomic unsigned stripes_left[OC_KV_LANES_MAX]; /* of each block, if they have several */
};

struct oc_kv_transport {
    /* The requester describes its end in a request for a window. May be NULL. */
    void (*propose)(struct oc_kv_transport *t, Orbitkv__V1__OpenTransferWindowRequest *rq);
    /* The source describes its end of the new `window`. True if the two ends match. */
    bool (*accept)(struct oc_kv_transport *t, const Orbitkv__V1__OpenTransferWindowRequest *rq,
                   const struct oc_kv_uuid *window, Orbitkv__V1__OpenTransferWindowReply *reply);
    /* The requester gets ready to read from `source`. Returns the port for the
     * reads' `addr`, or 0 if this transport cannot reach the source. */
    uint16_t (*attach)(struct oc_kv_transport *t, const struct oc_kv_member *source,
                       const Orbitkv__V1__OpenTransferWindowReply *reply);
    /* On either side: whether this window can still be read. NULL: always. */
    bool (*serves)(struct oc_kv_transport *t, const struct oc_kv_uuid *window);
    void (*read)(struct oc_kv_transport *t, struct oc_kv_read *read);
    uint64_t base; /* a grant's addresses are this plus the offset in the pool */
    bool asked;    /* the user chose it, so a peer without it is worth a warning */
};

/* False also if `t` is NULL. */
static inline bool oc_kv_transport_serves(struct oc_kv_transport *t,
                                          const struct oc_kv_uuid *window) {
    return t != NULL && (t->serves == NULL || t->serves(t, window));
}

/* Ends a read that could not start, with OC_E_UNAVAILABLE. */
void oc_kv_read_refuse(struct oc_loop *control, struct oc_kv_read *read);
struct oc_kv_uuid oc_kv_random_uuid(void);
/* Writes `endpoint` ("ip:port") with another port. */
void oc_kv_addr_at_port(const char *endpoint, uint16_t port, char ret[OC_KV_ADDR_BYTES]);

static inline struct oc_span oc_kv_field_span(ProtobufCBinaryData field) {
    return oc_span(field.data, field.len);
}

/* protobuf-c only reads the bytes of a message that it encodes. */
static inline ProtobufCBinaryData oc_kv_field(const void *data, size_t len) {
    return (ProtobufCBinaryData){len, (uint8_t *)data};
}

#endif
