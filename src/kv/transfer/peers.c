/* The table of peers, and their pings. */
#include "kv/transfer/peers.h"

#include <stdlib.h>

#include "base/log.h"
#include "base/minmax.h"
#include "base/plant.h"
#include "kv/transfer/review.h"

/* Beyond either limit, a peer's new ping takes the place of its oldest. */
#define PEER_PINGS_MAX   32u
#define PINGS_MAX        256u
#define TEST_PINGS       2u /* in each tick */
#define SURVEY_MS        1000u
#define SURVEY_NEW_MAX   32u /* members that one survey pings for the first time */
#define REPORTED_FETCHES 3u  /* failures in a row */

struct ping {
    struct oc_list link;
    struct oc_kv_peer *peer;
    struct oc_kv_ping *handle;
    uint64_t start_ns;
    bool connected;
};

static struct oc_span key_of(const struct oc_kv_uuid *id) {
    return oc_span(id, sizeof *id);
}

static bool is_member(const struct oc_kv_peer *peer) {
    return oc_kv_members_by_incarnation(peer->peers->transfer->members,
                                        &peer->member.incarnation) != NULL;
}

/* ---- pings ---- */

static void ping_free(struct ping *ping) {
    oc_list_remove(&ping->link);
    ping->peer->ping_count--;
    ping->peer->peers->ping_count--;
    free(ping);
}

static void drop_oldest_ping(struct oc_kv_peer *peer) {
    struct ping *ping = OC_CONTAINER(oc_list_pop_front(&peer->pings), struct ping, link);

    oc_kv_ping_drop(ping->handle);
    ping_free(ping);
}

static void on_ping(void *arg, int code, uint64_t rtt_ns) {
    struct ping *ping = arg;
    struct oc_kv_peer *peer = ping->peer;

    if (code == OC_AGAIN) {
        ping->connected = true;
        peer->alive_ns = oc_loop_now(peer->peers->transfer->loop).mono_ns;
    }
    /* One that a later ping has overtaken was held up by an outage, not by distance. */
    if (code == OC_AGAIN && rtt_ns > 0 && ping->start_ns >= peer->measured_ns) {
        peer->measured_ns = ping->start_ns;
        oc_pulse_measured(&peer->pulse, rtt_ns);
    }
    if (code == 0) {
        peer->unanswered_ns = 0;
    }
    if (code == 0 && !OC_PLANT(KV_SLOW_IS_DEAD)) {
        oc_pulse_heard(&peer->pulse);
    }
    if (code != OC_AGAIN) {
        ping_free(ping);
    }
}

/* A ping that cannot start is like one that is lost. */
static void send_ping(struct oc_kv_peer *peer) {
    struct oc_kv_peers *p = peer->peers;
    struct ping *ping = malloc(sizeof *ping);

    if (peer->ping_count == PEER_PINGS_MAX ||
        (p->ping_count >= PINGS_MAX && peer->ping_count > 0)) {
        drop_oldest_ping(peer);
    }
    peer->pinged_ns = oc_loop_now(p->transfer->loop).mono_ns;
    if (peer->unanswered_ns == 0) {
        peer->unanswered_ns = peer->pinged_ns;
    }
    if (ping == NULL ||
        oc_kv_ping_start(p->transfer->calls, &peer->member, on_ping, ping, &ping->handle) != 0) {
        free(ping);
        return;
    }
    ping->peer = peer;
    ping->connected = false;
    ping->start_ns = peer->pinged_ns;
    oc_list_push_back(&peer->pings, &ping->link);
    peer->ping_count++;
    p->ping_count++;
    oc_kv_count(p->transfer->metrics, OC_KV_T_PINGS, 0, 1);
}

/* ---- the table ---- */

static void peer_free(struct oc_kv_peer *peer) {
    while (peer->ping_count > 0) {
        drop_oldest_ping(peer);
    }
    oc_list_remove(&peer->link);
    oc_list_remove(&peer->watch_link);
    free(oc_map_remove(&peer->peers->by_incarnation, key_of(&peer->member.incarnation)));
}

struct oc_kv_peer *oc_kv_peer_find(const struct oc_kv_peers *p,
                                   const struct oc_kv_uuid *incarnation) {
    return oc_map_find(&p->by_incarnation, key_of(incarnation));
}

static void forget_departed(struct oc_kv_peers *p) {
    oc_list_each_safe (it, tmp, &p->all) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, link);

        if (peer->fetches == 0 && !is_member(peer)) {
            peer_free(peer);
        }
    }
}

struct oc_kv_peer *oc_kv_peer_add(struct oc_kv_peers *p, const struct oc_kv_member *member) {
    struct oc_kv_peer *peer = oc_kv_peer_find(p, &member->incarnation);

    if (peer != NULL) {
        return peer;
    }
    if (p->by_incarnation.count > 2 * oc_kv_members_count(p->transfer->members)) {
        forget_departed(p);
    }
    if ((peer = malloc(sizeof *peer)) == NULL) {
        return NULL;
    }
    *peer = (struct oc_kv_peer){.peers = p, .member = *member};
    if (oc_map_put(&p->by_incarnation, key_of(&peer->member.incarnation), peer, NULL) != 0) {
        free(peer);
        return NULL;
    }
    oc_list_init(&peer->watch_link);
    oc_list_init(&peer->pings);
    oc_list_init(&peer->running);
    oc_list_push_back(&p->all, &peer->link);
    return peer;
}

/* ---- watching ---- */

void oc_kv_peer_watch(struct oc_kv_peer *peer) {
    peer->wanted = true;
    if (oc_list_empty(&peer->watch_link)) {
        peer->pulse.heard = false; /* that was before this wait */
        oc_list_push_back(&peer->peers->watched, &peer->watch_link);
    }
}

static unsigned lost_pings(const struct oc_kv_peer *peer) {
    unsigned count = 0;

    oc_list_each (it, &peer->pings) {
        const struct ping *ping = OC_CONTAINER(it, struct ping, link);

        if (!ping->connected &&
            oc_pulse_proves_loss(&peer->pulse, oc_excess(peer->alive_ns, ping->start_ns))) {
            count++;
        }
    }
    return count;
}

/* Our own link may be the full one. While a peer is silent, pings to one that sends us blocks show
 * that. Returns the most that such a peer has lost. */
static unsigned test_own_link(struct oc_kv_peers *p) {
    uint64_t now_ns = oc_loop_now(p->transfer->loop).mono_ns;
    struct oc_kv_peer *sender = NULL;
    bool any_silent = false;
    unsigned lost = 0;

    oc_list_each (it, &p->watched) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, watch_link);

        if (!peer->pulse.heard) {
            if (peer->wanted && peer->pulse.silent_ticks > 0 && !oc_kv_peer_stalled(peer)) {
                any_silent = true;
            }
        } else if (peer->fetches > 0) {
            peer->alive_ns = oc_max(peer->alive_ns, now_ns - OC_PULSE_TICK_MS * OC_NS_PER_MS);
            lost = (unsigned)oc_max(lost, lost_pings(peer));
            sender = peer;
        }
    }
    for (unsigned i = 0; any_silent && sender != NULL && i < TEST_PINGS; i++) {
        send_ping(sender);
    }
    return lost;
}

bool oc_kv_peers_tick(struct oc_kv_peers *p) {
    unsigned lost_here = test_own_link(p);

    oc_list_each_safe (it, tmp, &p->watched) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, watch_link);
        bool was_stalled = oc_kv_peer_stalled(peer);

        if (!peer->wanted && !(was_stalled && is_member(peer))) {
            oc_pulse_heard(&peer->pulse); /* the next wait begins afresh */
            oc_list_remove(it);
            continue;
        }
        peer->wanted = false;
        oc_pulse_note_losses(&peer->pulse, &p->transfer->limits,
                             (unsigned)oc_max(lost_here, lost_pings(peer)));
        for (unsigned n =
                 oc_pulse_tick(&peer->pulse, &p->transfer->limits, peer->fetches > peer->polling);
             n > 0; n--) {
            send_ping(peer);
        }
        if (!was_stalled && oc_kv_peer_stalled(peer)) {
            oc_kv_count(p->transfer->metrics, OC_KV_T_STALLS, 0, 1);
            oc_log_limited(OC_LOG_WARN, "a peer does not answer",
                           OC_F_STR("node", peer->member.node_id),
                           OC_F_STR("addr", peer->member.endpoint));
        }
    }
    return !oc_list_empty(&p->watched);
}

static bool is_unreachable(const struct oc_kv_peer *peer) {
    uint64_t now_ns = oc_loop_now(peer->peers->transfer->loop).mono_ns;

    return peer->unanswered_ns != 0 && now_ns - peer->unanswered_ns > OC_KV_RPC_MS * OC_NS_PER_MS;
}

const char *oc_kv_peer_problem(const struct oc_kv_peer *peer) {
    if (is_unreachable(peer)) {
        return "does not answer; check that it runs, its --addr and firewalls";
    }
    if (peer->failed_fetches >= REPORTED_FETCHES &&
        oc_loop_now(peer->peers->transfer->loop).mono_ns < peer->suspect_ns) {
        return "delivers no blocks; check the logs, and that firewalls allow its --transfer-port";
    }
    return NULL;
}

/* Unreachable peers have their own turns, so that a large cluster notices their return soon. */
static void on_survey(struct oc_timer *timer) {
    struct oc_kv_peers *p = OC_CONTAINER(timer, struct oc_kv_peers, survey);
    const struct oc_kv_members *members = p->transfer->members;
    const struct oc_kv_member *member, *self = oc_kv_members_self(members);
    struct oc_kv_peer *oldest[2] = {NULL, NULL}; /* by is_unreachable */
    unsigned new_count = 0;

    for (size_t at = 0;
         new_count < SURVEY_NEW_MAX && (member = oc_kv_members_next(members, &at)) != NULL;) {
        struct oc_kv_peer *peer =
            strcmp(member->node_id, self->node_id) != 0 ? oc_kv_peer_add(p, member) : NULL;

        if (peer != NULL && peer->pinged_ns == 0) {
            send_ping(peer);
            new_count++;
        } else if (peer != NULL) {
            struct oc_kv_peer **due = &oldest[is_unreachable(peer)];

            if (*due == NULL || peer->pinged_ns < (*due)->pinged_ns) {
                *due = peer;
            }
        }
    }
    for (size_t i = 0; new_count == 0 && i < OC_ARRAY_LEN(oldest); i++) {
        if (oldest[i] != NULL) {
            send_ping(oldest[i]);
        }
    }
    oc_kv_peers_review(p);
}

void oc_kv_peers_survey(struct oc_kv_peers *p) {
    if (!p->stopped) {
        (void)OC_COUNT(oc_timer_start(&p->survey, 0, SURVEY_MS) == 0); /* queries ping too */
    }
}

void oc_kv_peers_init(struct oc_kv_peers *p, const struct oc_kv_transfer *transfer) {
    *p = (struct oc_kv_peers){.transfer = transfer};
    oc_map_init(&p->by_incarnation, SIZE_MAX, oc_random_seed());
    oc_list_init(&p->all);
    oc_list_init(&p->watched);
    oc_timer_init(&p->survey, transfer->loop, on_survey);
}

void oc_kv_peers_stop(struct oc_kv_peers *p) {
    p->stopped = true;
    oc_timer_done(&p->survey);
    oc_list_each (it, &p->all) {
        struct oc_kv_peer *peer = OC_CONTAINER(it, struct oc_kv_peer, link);

        while (peer->ping_count > 0) {
            drop_oldest_ping(peer);
        }
    }
}

void oc_kv_peers_done(struct oc_kv_peers *p) {
    oc_list_each_safe (it, tmp, &p->all) {
        peer_free(OC_CONTAINER(it, struct oc_kv_peer, link));
    }
    oc_map_done(&p->by_incarnation);
}
