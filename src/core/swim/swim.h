/* Membership by gossip, compatible with memberlist: who is there, who is gone, and a carrier for
 * the user messages of the ring.
 *
 * A machine: a driver calls an event function with the time and then takes the effects with
 * oc_swim_next until there are none. It owns sockets, names and clocks; the machine decides. Not
 * thread-safe: the membership thread's alone. Given the same events and seed it does the same.
 *
 * What the driver does:
 *   packet arrived            oc_swim_packet (payload after envelope.h took label and seal off)
 *   connection asks           oc_swim_stream with one whole message (see oc_ml_scan)
 *   effect PUSH_PULL          connect; write oc_swim_push_pull's bytes; read one whole message;
 *                             oc_swim_push_pull_reply; on any failure oc_swim_push_pull_failed
 *   effect SEND               a packet to addr, fire and forget, bounded time
 *   effect STREAM_PING        connect, write bytes, read a message, oc_swim_stream_ack
 *   effect SEEDS              resolve the configured seeds, oc_swim_seeds
 *   oc_swim_deadline          is when to call oc_swim_tick at the latest
 * Everything from the wire is bounded by the configuration; what was refused is counted. */
#ifndef OC_CORE_SWIM_SWIM_H
#define OC_CORE_SWIM_SWIM_H

#include "base/clock.h"
#include "base/map.h"
#include "base/rng.h"
#include "core/codec/memberlist.h"
#include "core/swim/queue.h"

#define OC_SWIM_NAME_MAX        256
#define OC_SWIM_ACCUSERS_MAX    8 /* confirmations that a suspicion counts, and the first accuser */
#define OC_SWIM_RELAYS_MAX      128         /* indirect pings of others in flight */
#define OC_SWIM_PEERS_MAX       16          /* peers chosen at once, for whatever purpose */
#define OC_SWIM_INCARNATION_MAX 0xffff0000u /* above: a broken peer; leaves room to refute */

/* An address in the very bytes in which its node announced it: 4 or 16 of them. A form that others
 * know must be passed on unchanged. */
struct oc_swim_addr {
    uint8_t ip[OC_ML_ADDR_BYTES];
    uint8_t len; /* 4 or 16; 0: none */
    uint16_t port;
};

/* The same host and port, in whatever form (10.0.0.1 is ::ffff:10.0.0.1). */
bool oc_swim_addr_same(const struct oc_swim_addr *a, const struct oc_swim_addr *b);
/* "10.0.0.1:7000" or "[::1]:7000"; OC_E_INVALID for anything else, names included. */
int oc_swim_addr_parse(struct oc_span text, struct oc_swim_addr *ret);
#define OC_SWIM_ADDR_TEXT_MAX 56
size_t oc_swim_addr_format(char dst[OC_SWIM_ADDR_TEXT_MAX], const struct oc_swim_addr *a);

struct oc_swim_config {
    struct oc_span name;      /* unique in the cluster; 1 to OC_SWIM_NAME_MAX bytes */
    struct oc_swim_addr addr; /* announced */
    uint32_t incarnation;     /* at least 1; the Unix second of the start outranks earlier lives */
    struct oc_span meta;      /* told to others with our address; see oc_swim_uniform */
    uint64_t seed;
    /* Tells our cluster's gossip from that of others (tag.c): the value of the last run, or a
     * random one. 0: gossip is neither tagged nor checked. */
    uint64_t cluster;
    /* The established cluster that this node is a member of; 0: none. Gossip never joins two. */
    uint64_t home;
    struct oc_span label; /* tagged gossip with another label is refused; may be empty */

    uint64_t probe_interval_ns;
    uint64_t probe_timeout_ns;
    uint32_t indirect_checks; /* at most OC_SWIM_PEERS_MAX */
    bool tcp_ping;            /* ask over a stream as well when a ping was not answered */
    uint32_t suspicion_mult;
    uint32_t suspicion_max_mult;
    uint32_t awareness_max;
    uint32_t retransmit_mult;
    uint64_t gossip_interval_ns;
    uint32_t gossip_nodes; /* at most OC_SWIM_PEERS_MAX */
    uint64_t push_pull_interval_ns;
    uint64_t dead_gossip_ns;     /* the dead hear gossip for so long */
    uint64_t dead_reclaim_ns;    /* a node dead for longer may come back elsewhere; 0: never */
    uint64_t dead_retain_ns;     /* the dead are remembered, and asked now and then, for so long;
                                    those who left too, or old news would raise them */
    uint64_t join_backoff_ns;    /* first pause between attempts to join; doubles up to rejoin */
    uint64_t join_timeout_ns;    /* for so long after the start, that pause stays short */
    uint64_t rejoin_interval_ns; /* joined: ask seeds or the dead again after 1 to 2 times this */
    uint64_t leave_timeout_ns;

    uint32_t max_members;
    uint32_t packet_max_bytes; /* payload of a packet that we send */
    uint32_t
        packet_fill_bytes; /* more is not put into one; larger messages go alone; 0: the above */
    uint32_t packet_overhead_bytes; /* what label and seal add */
    uint32_t user_max_bytes;        /* one user message, either way */
    uint32_t state_max_bytes;       /* user state of a push/pull */
    uint32_t unpack_max_bytes;      /* a compressed message after decompression */
    uint32_t queue_max_items;       /* of each of the three queues */
    uint32_t queue_max_bytes;       /* of each */
    uint32_t effects_max;
};

/* The figures of an OCache node (see object/membership); name, addr, incarnation and seed are left
 * to the caller. */
void oc_swim_config_default(struct oc_swim_config *ret);

struct oc_swim_member {
    struct oc_span name; /* its bytes are behind the struct */
    struct oc_swim_addr addr;
    struct oc_span meta; /* owned */
    uint8_t vsn[OC_ML_VSN_BYTES];
    uint32_t incarnation;
    enum oc_ml_state state;
    uint64_t since_ns; /* mono: when the state last changed */
    /* while suspect */
    uint64_t suspect_min_ns;
    uint64_t suspect_max_ns;
    uint64_t suspect_until_ns;
    uint64_t accusers[OC_SWIM_ACCUSERS_MAX]; /* hashes of their names */
    uint32_t accuser_count;
    uint32_t confirmations_wanted;
    uint64_t nudged_ns; /* when we last told it what we hold against it */
};

/* A member as it is remembered from one run to the next. */
struct oc_swim_peer {
    struct oc_span name;
    struct oc_swim_addr addr;
    bool left; /* it may be back, but is not expected */
};

struct oc_swim_stats {
    uint64_t packets_in, packets_out;
    uint64_t malformed; /* messages that could not be read */
    uint64_t crc_errors;
    uint64_t misdirected; /* pings for another name */
    uint64_t foreign;     /* packets and streams of another cluster */
    uint64_t unknown_type;
    uint64_t compound_cut;      /* messages lost in compounds that were cut short */
    uint64_t refused_form;      /* facts with a bad name, address, version or incarnation */
    uint64_t refused_full;      /* no room for another member, or no memory */
    uint64_t address_conflicts; /* a known name at another address */
    uint64_t name_conflicts;    /* our name at another address */
    uint64_t probes, probes_failed;
    uint64_t acks, nacks;
    uint64_t relays, relays_refused;
    uint64_t suspicions, refutations, deaths;
    uint64_t push_pulls_out, push_pulls_in, push_pulls_failed;
    uint64_t user_in, user_refused;
    uint64_t sends_dropped; /* effects beyond the bound */
    uint64_t events_lost;   /* member events beyond the bound: list the members again */
    uint64_t rejoins;
};

enum oc_swim_kind {
    OC_SWIM_SEND,        /* addr, bytes */
    OC_SWIM_PUSH_PULL,   /* addr, join */
    OC_SWIM_STREAM_PING, /* addr, bytes, seq_no */
    OC_SWIM_SEEDS,
    OC_SWIM_USER,   /* bytes: a user message for the ring */
    OC_SWIM_UP,     /* member events: name, addr */
    OC_SWIM_UPDATE, /* a live one told something new of itself: it was started anew, moved, refuted
                     */
    OC_SWIM_SUSPECT,
    OC_SWIM_DOWN, /* declared dead */
    OC_SWIM_GONE, /* it left */
    OC_SWIM_LEFT, /* our own leave was told: finish what is under way, then stop */
};

struct oc_swim_effect {
    enum oc_swim_kind kind;
    struct oc_swim_addr addr;
    struct oc_span bytes; /* valid until the next event */
    struct oc_span name;  /* as bytes */
    uint32_t seq_no;
    bool join;
};

struct oc_swim;

/* NULL without memory or when the configuration is out of range. The first tick starts it. */
struct oc_swim *oc_swim_new(const struct oc_swim_config *cfg, struct oc_now now);
void oc_swim_free(struct oc_swim *s);

/* ---- events ---- */
void oc_swim_tick(struct oc_swim *s, struct oc_now now);

/* One packet's payload. `from`: the sender's address as the transport knows it, only for replies to
 * pings that name no source; may be NULL. */
void oc_swim_packet(struct oc_swim *s, const struct oc_swim_addr *from, struct oc_span payload,
                    struct oc_now now);

/* One whole message of a connection that somebody opened to us. `user_state`: ours, for the reply
 * to a push/pull. Appends the reply to *reply (may stay empty) and gives the peer's user state
 * (empty but for a push/pull; points into the message or until the next event).
 * OC_E_INVALID: close the connection after writing the reply. */
int oc_swim_stream(struct oc_swim *s, struct oc_span message, struct oc_span user_state,
                   struct oc_buf *reply, struct oc_span *ret_user_state, struct oc_now now);

/* For the effect PUSH_PULL: append what to write on the connection. */
int oc_swim_push_pull(struct oc_swim *s, const struct oc_swim_addr *to, bool join,
                      struct oc_span user_state, struct oc_buf *out);
/* The peer's whole answer. 0 and its user state; otherwise nothing is merged: OC_E_INVALID, or
 * OC_E_PERMISSION if the peer has another `home`. */
int oc_swim_push_pull_reply(struct oc_swim *s, struct oc_span message,
                            struct oc_span *ret_user_state, struct oc_now now);
void oc_swim_push_pull_failed(struct oc_swim *s);

/* The peer's answer to a STREAM_PING. */
void oc_swim_stream_ack(struct oc_swim *s, struct oc_span message, struct oc_now now);

/* Seeds as they resolve now, ourselves among them or not; for the effect SEEDS. Those that are no
 * live members are asked to join, at most OC_SWIM_PEERS_MAX. */
void oc_swim_seeds(struct oc_swim *s, const struct oc_swim_addr *addrs, size_t count,
                   struct oc_now now);

/* Members of an earlier run, at most OC_SWIM_PEERS_MAX. They are asked like the seeds, until they
 * are found or dead_retain_ns has passed. Call before the first tick. */
void oc_swim_recall(struct oc_swim *s, const struct oc_swim_peer *peers, uint32_t count);

/* This node has no way to find a cluster, so one that calls it by name may claim it. */
void oc_swim_set_unattached(struct oc_swim *s, bool unattached);

void oc_swim_set_home(struct oc_swim *s, uint64_t home); /* as in struct oc_swim_config */

/* Send a user message to everybody. A queued message with the same key is replaced. `own`: before
 * those that are only passed on. OC_E_RANGE: larger than user_max_bytes or than a packet;
 * OC_E_EXHAUSTED. */
int oc_swim_broadcast(struct oc_swim *s, struct oc_span key, struct oc_span payload, bool own);

/* Talk to this member over a stream soon: something of it is missing here. Nothing happens when it
 * is not alive. */
void oc_swim_ask(struct oc_swim *s, struct oc_span name);

/* Exchange state with some member at the next tick. */
void oc_swim_sync_soon(struct oc_swim *s);

/* We are reached at another address from now on. */
void oc_swim_move(struct oc_swim *s, const struct oc_swim_addr *addr);

/* Tell everybody that we go; go on calling tick until the effect LEFT. */
void oc_swim_leave(struct oc_swim *s, struct oc_now now);

/* ---- what it knows ---- */
/* The next effect, or NULL. Take all of them after each event: what a later event adds comes
 * behind, but bytes of earlier ones are gone. */
const struct oc_swim_effect *oc_swim_next(struct oc_swim *s);

/* mono_ns; never in the past by more than what tick has not yet done. */
uint64_t oc_swim_deadline(const struct oc_swim *s);

uint32_t oc_swim_count(const struct oc_swim *s); /* members known, ourselves and the dead too */
uint32_t oc_swim_live(const struct oc_swim *s);  /* alive or suspect, ourselves included */
const struct oc_swim_member *oc_swim_at(const struct oc_swim *s, uint32_t i);
const struct oc_swim_member *oc_swim_find(const struct oc_swim *s, struct oc_span name);
bool oc_swim_joined(const struct oc_swim *s); /* a push/pull with somebody else succeeded */
/* We and the recalled members that we have found are more than half of those expected. */
bool oc_swim_found_most(const struct oc_swim *s);
/* Whether a member, live or not, has this address. */
bool oc_swim_knows(const struct oc_swim *s, const struct oc_swim_addr *addr);
bool oc_swim_is_live_at(const struct oc_swim *s, const struct oc_swim_addr *addr);
enum oc_swim_twin {
    OC_SWIM_TWIN_NONE,
    OC_SWIM_TWIN_ASKED, /* peers have our name at another address, which has yet to answer */
    OC_SWIM_TWIN_ALIVE, /* another process answers to our name there */
};
/* *ret_addr is that address, unless there is none. */
enum oc_swim_twin oc_swim_twin(const struct oc_swim *s, struct oc_swim_addr *ret_addr);
/* What to remember for the next run. The names are valid until the next event. */
uint32_t oc_swim_peers(const struct oc_swim *s, struct oc_swim_peer ret[OC_SWIM_PEERS_MAX]);
uint64_t oc_swim_cluster(const struct oc_swim *s);
uint32_t oc_swim_health(const struct oc_swim *s); /* 0: well; up to awareness_max - 1 */
const struct oc_swim_stats *oc_swim_stats(const struct oc_swim *s);
/* We hold others for alive, but for two probe intervals nobody was heard, and a probe of ours got
 * no answer meanwhile: it is us who are cut off, long before all suspicions have run out. */
bool oc_swim_unheard(const struct oc_swim *s, struct oc_now now);
/* Every live member tells the meta that we tell, and that is not empty: all understand what it
 * stands for. As of the last beat of gossip. */
bool oc_swim_uniform(const struct oc_swim *s);
/* Messages waiting to be sent: about members, own, passed on. */
void oc_swim_queued(const struct oc_swim *s, size_t ret[3]);

/* ---- the formulas, for tests and pages ---- */
/* mult * max(1, log10(nodes)) * interval, the scale truncated to three decimals. */
uint64_t oc_swim_suspicion_min_ns(uint32_t mult, uint32_t nodes, uint64_t interval_ns);
/* From the start of a suspicion to death after `confirmations` of the `wanted`. */
uint64_t oc_swim_suspicion_ns(uint64_t min_ns, uint64_t max_ns, uint32_t confirmations,
                              uint32_t wanted);
/* mult * ceil(log10(nodes + 1)) */
uint32_t oc_swim_retransmits(uint32_t mult, uint32_t nodes);
uint64_t oc_swim_push_pull_ns(uint64_t interval_ns, uint32_t nodes);

#endif
