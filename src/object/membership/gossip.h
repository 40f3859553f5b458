/* The transport of the gossip: every packet and every conversation is a TCP connection of its own,
 * as dskit has it; or packets are datagrams, as memberlist alone has it. It knows frames, digests,
 * labels, seals, bounds and deadlines; what a message says is its user's business. Everything runs
 * on the loop's thread.
 *
 * A packet is sent and forgotten. A conversation of ours is one message there and one back. */
#ifndef OC_OBJECT_GOSSIP_H
#define OC_OBJECT_GOSSIP_H

#include "base/err.h"
#include "base/mem.h"
#include "core/codec/memberlist.h"
#include "core/swim/envelope.h"
#include "core/swim/swim.h"
#include "io/loop.h"
#include "io/tls.h"

/* Why something that came in was not taken. */
enum oc_gossip_refusal {
    OC_GOSSIP_R_KIND,      /* its first byte is neither a packet's nor a stream's */
    OC_GOSSIP_R_DIGEST,    /* a packet that was cut or damaged */
    OC_GOSSIP_R_MALFORMED, /* cannot be read */
    OC_GOSSIP_R_SIZE,      /* longer than a packet or a message may be */
    OC_GOSSIP_R_MEMORY,    /* all connections together hold too much */
    OC_GOSSIP_R_LATE,      /* not complete within the deadline */
    OC_GOSSIP_R_BUSY,      /* too many connections are open */
    OC_GOSSIP_R_LABEL,     /* of another cluster: another label, or one of the two has none */
    OC_GOSSIP_R_KEY,       /* not sealed with a key of ours, or changed on its way */
    OC_GOSSIP_R_TLS,       /* no valid certificate, or no TLS at all */
    OC_GOSSIP_REFUSALS,
};

struct oc_gossip_stats {
    uint64_t in_open, out_open;
    uint64_t packets_in, packets_out;
    uint64_t streams_in, streams_out;
    uint64_t bytes_in, bytes_out;
    uint64_t refused[OC_GOSSIP_REFUSALS];
    uint64_t failed;  /* connections of ours that were not made, or broke; datagrams not taken */
    uint64_t dropped; /* packets and conversations beyond our bounds */
};

/* The steps by which a running cluster gets a label, last to first. */
enum oc_gossip_label_mode {
    OC_GOSSIP_LABEL_STRICT, /* send it, and require it */
    OC_GOSSIP_LABEL_SEND,   /* send it, but accept gossip without one */
    OC_GOSSIP_LABEL_ACCEPT, /* send none; accept gossip with it or without one */
};

/* A conversation that we begin. */
struct oc_gossip_ask {
    struct oc_swim_addr to;
    bool join;
};

struct oc_gossip_config {
    struct oc_loop *loop;
    const char *addr;             /* to listen on */
    unsigned max_in;              /* connections of others at a time; the oldest makes room */
    unsigned max_out;             /* packets of ours on their way, and as many conversations */
    size_t max_waiting;           /* packets that wait for one of these */
    size_t max_waiting_bytes;     /* of all packets, those on their way too */
    size_t packet_max_bytes;      /* of a packet that comes in */
    size_t sealed_max_bytes;      /* of a sealed message on a stream */
    size_t receive_max_bytes;     /* held of all that is not complete yet; the largest makes room */
    struct oc_ml_scan_limits ask; /* of a message on a stream */
    uint64_t connect_ms, packet_ms, stream_ms; /* each in all, however many bytes trickle */
    bool udp;             /* packets are datagrams, streams have no kind in front; no TLS then */
    struct oc_span label; /* empty: none; outlives the gossip */
    enum oc_gossip_label_mode label_mode;
    const struct oc_envelope_cipher *cipher; /* NULL: in the clear */
    /* Both or none, with an authority that both sides need a certificate of. */
    struct oc_tls *tls_server, *tls_client;
    const char *tls_name; /* that the others' certificates are for; NULL: their addresses */
    bool tls_any_name;    /* instead: any certificate from the CA will do, as for a client */

    /* `from`: what the sender says its address is. */
    void (*packet)(void *user, struct oc_span from, struct oc_span payload);
    /* A whole message; what is appended to *reply goes back, then the connection ends. */
    void (*stream)(void *user, struct oc_span message, struct oc_buf *reply);
    /* A connection for a conversation of ours stands: append what to say. Not 0: give it up. */
    int (*say)(void *user, const struct oc_gossip_ask *ask, struct oc_buf *out);
    /* Its end: the peer's whole message, or nothing when it failed. */
    void (*answer)(void *user, const struct oc_gossip_ask *ask, struct oc_span message);
    void *user;
};

struct oc_gossip;

/* The figures of an OCache node; loop, addr, the callbacks and user are left to the caller. */
void oc_gossip_config_default(struct oc_gossip_config *ret);

/* Listens at once; before the loop runs, or on its thread. */
int oc_gossip_open(const struct oc_gossip_config *cfg, struct oc_gossip **ret,
                   struct oc_error *err);
uint16_t oc_gossip_port(const struct oc_gossip *g);
/* Where it listens; all zeros but the port: at every address. */
void oc_gossip_bound(const struct oc_gossip *g, struct oc_swim_addr *ret);
/* What label and seal add to a packet. */
size_t oc_gossip_overhead(const struct oc_gossip *g);

/* What others are told to be our address, written into packets; once it is known. */
void oc_gossip_set_own(struct oc_gossip *g, const struct oc_swim_addr *own);

void oc_gossip_send(struct oc_gossip *g, const struct oc_swim_addr *to, struct oc_span payload);
void oc_gossip_ask(struct oc_gossip *g, const struct oc_gossip_ask *ask);
/* Packets and conversations of ours that have not ended. */
size_t oc_gossip_busy(const struct oc_gossip *g);
void oc_gossip_stats(const struct oc_gossip *g, struct oc_gossip_stats *ret);

/* Nothing is called any more. On the loop's thread; then oc_gossip_free after the loop's run. */
void oc_gossip_close(struct oc_gossip *g);
void oc_gossip_free(struct oc_gossip *g);

#endif
