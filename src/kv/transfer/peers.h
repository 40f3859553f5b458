/* What a requester knows about each other manager: whether it answers, and how fast it is. */
#ifndef OC_KV_TRANSFER_PEERS_H
#define OC_KV_TRANSFER_PEERS_H

#include "core/kv/pooling/drain.h"
#include "core/kv/ticket/history.h"
#include "core/kv/ticket/speed.h"
#include "kv/transfer/transfer.h"

struct oc_kv_peer {
    struct oc_list link, watch_link;
    struct oc_kv_peers *peers;
    struct oc_kv_member member;
    struct oc_pulse pulse;
    uint64_t alive_ns;    /* when a packet of its host last arrived, or earlier */
    bool wanted;          /* somebody has waited for it since the last tick */
    struct oc_list pings; /* oldest first */
    unsigned ping_count;
    uint64_t pinged_ns;     /* when the last ping began */
    uint64_t measured_ns;   /* when the ping began that last measured the round trip */
    uint64_t unanswered_ns; /* when the first ping since its last answer began, or 0 */

    /* These belong to kv/manager/notifier.c. */
    uint64_t notified;  /* its position in our log */
    uint64_t notify_ns; /* no call begins before this time */

    /* These belong to kv/pooling. */
    bool unpooled; /* it has pooling off */
    struct oc_kv_failed_offers failed_offers;
    unsigned revocations; /* the attempts that are left to tell it of one */
    uint64_t revoke_ns;   /* the next of them is not before this time */

    /* These belong to review.c. */
    struct oc_history_verdict verdict;
    bool logged_slow;

    /* The rest belongs to the fetcher. */
    unsigned fetches;       /* they keep it from being freed */
    unsigned polling;       /* of those: it has refused them, so it owes them no progress */
    struct oc_list running; /* those that have a ticket */
    uint64_t pending_bytes;
    struct oc_speed speed;
    uint64_t busy_ns;        /* `speed` includes the time up to here */
    uint64_t avoid_ns;       /* do not use it before this time */
    uint64_t suspect_ns;     /* its last fetch failed: prefer other owners until then */
    unsigned failed_fetches; /* since the last successful one */
    struct oc_history history;
    enum oc_transport transport; /* of its last read */
};

struct oc_kv_peers {
    const struct oc_kv_transfer *transfer;
    struct oc_map by_incarnation;
    struct oc_list all, watched;
    unsigned ping_count;
    uint64_t received_bytes; /* from all of them, ever */
    struct oc_timer survey;
    bool stopped;
};

void oc_kv_peers_init(struct oc_kv_peers *p, const struct oc_kv_transfer *transfer);
void oc_kv_peers_stop(struct oc_kv_peers *p); /* ends the pings */
void oc_kv_peers_done(struct oc_kv_peers *p);
/* Call it when the members have changed. It pings the new ones, and from then on one member each
 * second, so that a long round trip is known before a query meets it. */
void oc_kv_peers_survey(struct oc_kv_peers *p);
/* Every OC_PULSE_TICK_MS. False if no peer is watched any more. */
bool oc_kv_peers_tick(struct oc_kv_peers *p);

struct oc_kv_peer *oc_kv_peer_find(const struct oc_kv_peers *p,
                                   const struct oc_kv_uuid *incarnation);
/* Finds or adds it, which may free peers that have left the cluster. NULL without memory. */
struct oc_kv_peer *oc_kv_peer_add(struct oc_kv_peers *p, const struct oc_kv_member *member);
/* Makes the next tick count for it. A stalled peer stays watched until it answers or leaves. */
void oc_kv_peer_watch(struct oc_kv_peer *peer);

/* For operators: why we get no blocks from it, as a constant text, or NULL. */
const char *oc_kv_peer_problem(const struct oc_kv_peer *peer);

static inline bool oc_kv_peer_stalled(const struct oc_kv_peer *peer) {
    return oc_pulse_stalled(&peer->pulse, &peer->peers->transfer->limits);
}

#endif
