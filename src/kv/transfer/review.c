/* The driver of core/kv/ticket/history.h. */
#include "kv/transfer/review.h"

#include <stdlib.h>
#include <string.h>

#include "base/log.h"

/* Endpoints are "ip:port". */
static bool is_on_this_host(const struct oc_kv_peer *peer) {
    const char *own = oc_kv_members_self(peer->peers->transfer->members)->endpoint;
    const char *colon = strrchr(own, ':');

    return colon != NULL && strncmp(own, peer->member.endpoint, (size_t)(colon - own) + 1) == 0;
}

/* Shared memory, RDMA and loopback are each much faster than TCP over a network. */
static unsigned path_of(const struct oc_kv_peer *peer) {
    if (peer->transport != OC_TRANSPORT_SHM && is_on_this_host(peer)) {
        return OC_TRANSPORT_COUNT + peer->transport;
    }
    return peer->transport;
}

static void log_change(struct oc_kv_peer *peer) {
    if (peer->verdict.slow && !peer->logged_slow) {
        oc_log_limited(OC_LOG_WARN, "a peer is much slower than the others",
                       OC_F_STR("node", peer->member.node_id),
                       OC_F_STR("addr", peer->member.endpoint),
                       OC_F_U64("bytes_per_second", peer->verdict.rate),
                       OC_F_U64("median_bytes_per_second", peer->verdict.median_rate));
    }
    peer->logged_slow = peer->verdict.slow;
}

void oc_kv_peers_review(struct oc_kv_peers *p) {
    const struct oc_kv_transfer *t = p->transfer;
    struct oc_history_source *sources = calloc(p->by_incarnation.count + 1, sizeof *sources);
    size_t count = 0, slow = 0;

    if (sources == NULL) {
        return; /* the verdicts stay until the next review */
    }
    oc_list_each (it, &p->all) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, link);

        oc_history_tick(&peer->history, oc_loop_now(t->loop).mono_ns);
        peer->verdict = (struct oc_history_verdict){0};
        if (oc_kv_members_by_incarnation(t->members, &peer->member.incarnation) != NULL) {
            sources[count++] =
                (struct oc_history_source){&peer->history, path_of(peer), &peer->verdict};
        }
    }
    oc_history_compare(sources, count);
    free(sources);
    oc_list_each (it, &p->all) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, link);

        log_change(peer);
        if (peer->verdict.slow) {
            slow++;
        }
    }
    oc_kv_gauge(t->metrics, OC_KV_T_SLOW_PEERS, slow);
}
