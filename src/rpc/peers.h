/* The other nodes as a worker calls them: channels of its own to each peer, made when needed and
 * closed when the user retires the peer; optionally a circuit breaker, and retries of what the peer
 * certainly has not begun. Everything here belongs to its worker's thread, but for the board, where
 * workers share what they count for a member and its circuit breaker. */
#ifndef OC_RPC_PEERS_H
#define OC_RPC_PEERS_H

#include <pthread.h>
#include <stdatomic.h>

#include "base/list.h"
#include "base/map.h"
#include "base/rng.h"
#include "core/route/breaker.h"
#include "io/loop.h"
#include "io/tls.h"
#include "rpc/auth.h"
#include "rpc/client.h"

/* ---- what all workers share for one member ---- */
struct oc_peer_stats {
    struct oc_list link;
    char *id;
    /* Under the lock of oc_peer_board: */
    unsigned users; /* peers of workers */
    struct oc_breaker breaker;
    uint64_t who; /* the start of the member that the breaker is about */
    /* Read without it: */
    _Atomic bool doubted;     /* the breaker is not as new */
    _Atomic bool named;       /* its address has a host name */
    _Atomic unsigned renewed; /* how often it was made so: the member is back */
    _Atomic int64_t connections;
    _Atomic uint64_t calls, failures, opened, retries;
    _Atomic uint64_t client_calls; /* of `calls`, those that were made for a client */
};

struct oc_peer_board {
    pthread_mutex_t lock; /* a leaf */
    struct oc_list stats;
    struct oc_list fallbacks; /* one for each member that is located */
};
void oc_peer_board_init(struct oc_peer_board *b);
void oc_peer_board_done(struct oc_peer_board *b);
/* The counts for this id; NULL: out of memory. Any thread, like the next. */
struct oc_peer_stats *oc_peer_stats_ref(struct oc_peer_board *b, const char *id);
void oc_peer_stats_unref(struct oc_peer_board *b, struct oc_peer_stats *s); /* NULL is fine */
/* `who` stands for the member's start and address: another value gets a new breaker. */
void oc_peer_stats_meet(struct oc_peer_board *b, struct oc_peer_stats *s, uint64_t who);
/* The node of this id says that it lives, perhaps after a start that the ring does not show: a new
 * breaker. Any thread. */
void oc_peer_board_alive(struct oc_peer_board *b, struct oc_span id);
/* Records the IP address ("ip:port") at which this member was seen, as the fallback for its host
 * name. NULL removes it, which the caller must do when the member is gone. Any thread. */
void oc_peer_board_locate(struct oc_peer_board *b, struct oc_span id, const char *addr);
/* As in struct oc_channel_fallback. Any thread. */
bool oc_peer_board_fallback(struct oc_peer_board *b, struct oc_span id, struct oc_fallback *ret);
void oc_peer_board_prefer(struct oc_peer_board *b, struct oc_span id, bool fallback);
/* Its breaker, as oc_breaker_allows and those behind it. Any thread. */
enum oc_peer_end { OC_PEER_WORKED, OC_PEER_FAILED, OC_PEER_UNKNOWN };
bool oc_peer_stats_allows(struct oc_peer_board *b, struct oc_peer_stats *s, uint64_t now_ns,
                          bool *ret_probe);
/* False: calls to it are stopped. */
bool oc_peer_stats_ended(struct oc_peer_board *b, struct oc_peer_stats *s, enum oc_peer_end end,
                         uint64_t now_ns, bool probe);

/* ---- peers ---- */
#define OC_PEER_CHANNELS  2u    /* at most, for one peer */
#define OC_PEER_KEY_BYTES 2048u /* at most, for id, address and incarnation together */

struct oc_peer {
    struct oc_list link;
    struct oc_peers *peers;
    const char *id, *addr;
    struct oc_span incarnation;
    struct oc_span key; /* in `live`; holds the three above */
    /* Whose certificate it must show; NULL: addr's host. The user may set it before the first
     * call, to a string from malloc, which the peer frees. */
    char *tls_name;
    /* The user's. Not 0: the user judges itself whether the peer is up, so there is no breaker. */
    uint64_t session;
    struct oc_channel *channels[OC_PEER_CHANNELS];
    unsigned next, closing;
    uint64_t turn_ns; /* of the last call: the loop's time */
    unsigned renewed; /* of the breaker, as the channels know it */
    unsigned calls;
    bool gone; /* retired: freed after its last call */
    struct oc_peer_stats *stats;
};

/* In the text of a call that failed under `hide_unauthenticated`. */

/* Only `loop` is required. With the rest zero a call is sent once, over one channel, with no
 * metadata but its own, and ends with the peer's own status. Strings must outlive the pool. */
struct oc_peers_config {
    struct oc_loop *loop;
    struct oc_peer_board *board; /* shared with other workers; NULL: one of its own */
    bool breaker;
    unsigned channels; /* for each peer, up to OC_PEER_CHANNELS; 0: 1 */
    unsigned retries;  /* of a call that the peer certainly has not begun */
    uint64_t unary_ms; /* the deadline of unary calls that have none; 0: none */
    uint64_t stall_ms; /* a call without progress for this long fails; 0: never */
    /* The timeouts, limits, TLS and metadata of every channel. The pool sets `addr` and
     * `tls_server_name`. */
    struct oc_channel_config channel;
    /* Carries the peer's incarnation, which must then be printable text; NULL: not sent. Needs a
     * free place in channel.metadata. */
    const char *incarnation_header;
    const char *hop_header; /* carries oc_peer_request.hops + 1; NULL: not sent */
    /* A peer's UNAUTHENTICATED becomes INTERNAL, or UNAVAILABLE if it has a session. For calls
     * made on behalf of a client, who would otherwise take it for a refusal of its own token. */
    bool hide_unauthenticated;
    /* For protocols that name the peer in their messages: after FAILED_PRECONDITION or
     * UNIMPLEMENTED, look its host name up again, because another process may have answered. */
    bool resolve_on_refusal;
};

struct oc_peers {
    struct oc_peers_config cfg;
    struct oc_peer_board own_board;
    struct oc_map live;   /* by oc_peer.key: those that are not retired */
    struct oc_list all;   /* the gone ones included */
    unsigned count;       /* of all */
    struct oc_list calls; /* struct oc_peer_call.link */
    unsigned call_count;
    struct oc_pool pool;
    struct oc_timer sweep;
    struct oc_rng rng;
    bool closed;
};

/* Call oc_peers_done also if this fails. */
int oc_peers_init(struct oc_peers *p, const struct oc_peers_config *cfg);
void oc_peers_done(struct oc_peers *p); /* closed, and everything has ended */
/* No new calls; channels are closed as soon as theirs have ended. */
void oc_peers_close(struct oc_peers *p);
/* Peers and calls that still exist. */
unsigned oc_peers_live(const struct oc_peers *p);
/* Finds or creates the peer with this id, address ("host:port") and incarnation (any bytes, or
 * none); all three are copied. It is valid until it is retired or the pool is closed. NULL: closed,
 * out of memory, or longer than OC_PEER_KEY_BYTES. */
struct oc_peer *oc_peers_find(struct oc_peers *p, struct oc_span id, struct oc_span addr,
                              struct oc_span incarnation);
/* The peer has left. Calls in progress go on, without retries; its channels close after them. */
void oc_peer_retire(struct oc_peer *peer);
/* Retires every peer for which `keep` returns false. */
void oc_peers_retain(struct oc_peers *p, bool (*keep)(void *arg, const struct oc_peer *peer),
                     void *arg);

/* ---- calls ---- */
struct oc_peer_call;

/* As struct oc_client_events; `closed` comes once, unless oc_peer_call_drop was called before, and
 * the call is gone afterwards. Its text names the member where the member did not answer; the code
 * is then OC_E_DEADLINE if the request's own deadline has passed, and OC_E_UNAVAILABLE if the
 * connection failed. */
struct oc_peer_events {
    void (*headers)(void *user, struct oc_peer_call *pc); /* also for a status alone, before closed
                                                             with 0; may be NULL */
    void (*message)(void *user, struct oc_span message);  /* or piece */
    void (*piece)(void *user, struct oc_span bytes, uint64_t message_len, bool begin, bool end);
    void (*writable)(void *user); /* may be NULL */
    void (*closed)(void *user, int code, struct oc_span text);
};

#define OC_PEER_METADATA 7u
struct oc_peer_request {
    const char *path; /* outlives the call */
    const struct oc_peer_events *events;
    void *user;
    uint64_t deadline_ns; /* monotonic; UINT64_MAX: none */
    bool unary;           /* without a deadline it gets `unary_ms` */
    bool once;            /* no retries */
    bool for_client;      /* it passes a client's call on */
    /* Use the channel of the previous call, so that the peer reads and answers a series of small
     * calls with fewer system calls. Otherwise the channels alternate by loop iteration. */
    bool same_channel;
    bool wide;     /* the whole stream window from the start, whatever channel.first_window is */
    unsigned hops; /* of the call that this one is made for */
    struct oc_span
        first;  /* the first message; with retries it must stay until the call has ended */
    bool whole; /* … and the only one */
    /* Besides those of the configuration; values must stay. */
    struct oc_metadata metadata[OC_PEER_METADATA];
    unsigned metadata_count;
};

/* From the end of the last of `attempts` to the next: never the same for two that failed together.
 */
uint64_t oc_peer_pause_ms(struct oc_rng *rng, unsigned attempts);
/* 0, or why it cannot be begun, with a text in `text`; then no callback comes. */
int oc_peer_call_new(struct oc_peer *peer, const struct oc_peer_request *rq,
                     struct oc_peer_call **ret, char text[256]);
/* Cancel it, if it has not ended; no callback comes any more. */
void oc_peer_call_drop(struct oc_peer_call *pc);
/* More messages; it cannot be repeated from now on. False: wait for `writable`. */
bool oc_peer_call_send(struct oc_peer_call *pc, const struct oc_slice *slices, size_t count);
void oc_peer_call_half_close(struct oc_peer_call *pc);
void oc_peer_call_consumed(struct oc_peer_call *pc, size_t n);
size_t oc_peer_call_set_window(struct oc_peer_call *pc, uint32_t window); /* as in client.h */
struct oc_span oc_peer_call_header(const struct oc_peer_call *pc, const char *name);
/* For `closed`: the peer has certainly done nothing of this call. */
bool oc_peer_call_unstarted(const struct oc_peer_call *pc);
/* It is not the peer that we wait for: it may be silent. */
void oc_peer_call_patient(struct oc_peer_call *pc, bool patient);

#endif
