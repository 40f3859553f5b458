/* The replica thread's hellos, and the suspension of a node whose tokens a peer rejects.
 *
 * The machine would take such a peer for dead, and serve beside it. So where core/route/acceptance
 * stops this node, it gets no ticks and no hellos. To the machine and its peers that is a paused
 * process: the leases run out, the others keep hints, and afterwards it trusts no value until it
 * has heard from them. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "core/route/acceptance.h"
#include "object/replica/worker.h"
#include "rpc/auth.h"

#define PROBE_NS             (250 * OC_NS_PER_MS)
#define WARNING_NS           (60 * OC_NS_PER_S)
#define IDLE_NS              (60 * OC_NS_PER_S) /* until a peer that has left is forgotten */
#define LEASE_DEFAULT_MIN_NS (1 * OC_NS_PER_S)  /* see oc_replica_config.lease_ms */
#define LEASE_DEFAULT_MAX_NS (3 * OC_NS_PER_S)
#define PEERS_MAX            65536u

/* In the answer to a hello, also if that is a rejection. */
#define STANCE_HEADER "x-token-stance"
#define BACKS_HEADER  "x-token-first" /* the caller has presented the first token of our file */

static const char *const stance_names[] = {
    [OC_STANCE_STARTING] = "starting",
    [OC_STANCE_SERVING] = "serving",
    [OC_STANCE_STOPPED] = "stopped",
    [OC_STANCE_CLAIMING] = "claiming",
};

struct hello {
    struct oc_list link; /* in oc_hellos.withheld */
    struct oc_svc_worker *w;
    struct oc_peer *peer;
    struct oc_peer_call *call;
    uint64_t key;
    uint64_t version; /* of the credentials; 0: none */
    uint64_t sent_ns;
    enum { HELLO_AWAITED, HELLO_DELIVERED, HELLO_PROBE } state;
    uint8_t request[];
};

/* Whether a peer accepts our tokens. */
struct standing {
    struct oc_list link;
    struct oc_acceptance acceptance;
    uint64_t next_warning_ns;
    uint64_t called_ns; /* when the last call to it ended */
    bool probing;
    struct oc_span id;
    uint8_t id_bytes[];
};

/* Either the gossip ring or the layout may know a peer first, so each can be NULL. */
struct sighting {
    const struct oc_ring_member *in_ring;
    const struct oc_layout_member *in_layout;
};

static struct sighting look_up(const struct oc_replication *rep, struct oc_span id) {
    const struct oc_ring_snapshot *view = oc_svc_view(rep->host);
    const struct oc_layout *l = oc_replica_layout(rep->host->replica);
    uint32_t in_ring = oc_remote_member(view, id);
    uint32_t in_layout = l == NULL ? OC_NO_MEMBER : oc_layout_find(l, oc_seat_key(id));
    struct sighting peer = {0};

    if (in_ring != OC_RING_NOBODY) {
        peer.in_ring = &view->members[in_ring];
    }
    if (in_layout != OC_NO_MEMBER) {
        peer.in_layout = &l->members[in_layout];
    }
    return peer;
}

/* ---- how a call ended ---- */

static bool mentions(struct oc_span text, const char *words) {
    return text.len > 0 && memmem(text.p, text.len, words, strlen(words)) != NULL;
}

/* OC_E_PERMISSION: the token lacks the scope. */
static bool is_rejection(int code, struct oc_span text) {
    return code == OC_E_PERMISSION || mentions(text, OC_PEERS_REJECTED);
}

/* The code for oc_replica_hello_done. The transport tells these failures apart only in words. */
static int classify_failure(int code, struct oc_span text) {
    static const struct {
        const char *words;
        int code;
    } kinds[] = {
        {"closed by the server immediately", OC_E_PERMISSION},
        {"TLS: unexpected eof", OC_E_PERMISSION},
        {"not accepted: hostname mismatch", OC_E_PERMISSION},
        {"not accepted: IP address mismatch", OC_E_PERMISSION},
        {"TLS: ", OC_E_UNAUTHENTICATED},
    };

    if (is_rejection(code, text)) {
        return OC_E_UNAUTHENTICATED;
    }
    for (size_t i = 0; i < OC_ARRAY_LEN(kinds); i++) {
        if (mentions(text, kinds[i].words)) {
            return kinds[i].code;
        }
    }
    return code != 0 ? code : OC_E_INTERNAL;
}

/* Gossip can still show a node as JOINING that has just begun to serve. */
static bool is_starting(struct sighting peer) {
    return peer.in_ring != NULL && peer.in_ring->state == OC_RING_JOINING &&
           (peer.in_layout == NULL || !peer.in_layout->up);
}

static enum oc_stance stance_in(const struct oc_peer_call *call) {
    struct oc_span name = oc_peer_call_header(call, STANCE_HEADER);

    for (unsigned stance = OC_STANCE_STARTING; stance < OC_ARRAY_LEN(stance_names); stance++) {
        if (oc_span_equal(name, oc_span_str(stance_names[stance]))) {
            return (enum oc_stance)stance;
        }
    }
    return OC_STANCE_NONE;
}

/* For a peer that has shown its stance, and so has answered. */
static enum oc_acceptance_event event_by_stance(enum oc_stance stance, int code,
                                                struct oc_span text) {
    if (is_rejection(code, text)) {
        return stance == OC_STANCE_STARTING ? OC_ACCEPTANCE_STARTING : OC_ACCEPTANCE_REJECTED;
    }
    return code == 0 ? OC_ACCEPTANCE_GREETED : OC_ACCEPTANCE_ACCEPTED;
}

static enum oc_acceptance_event event_by_gossip(struct sighting peer, int code,
                                                struct oc_span text) {
    bool has_heartbeat = peer.in_ring != NULL && peer.in_ring->fresh;

    if (is_starting(peer)) {
        return OC_ACCEPTANCE_STARTING;
    }
    if (mentions(text, strerror(ECONNREFUSED))) {
        return OC_ACCEPTANCE_REFUSED;
    }
    if (is_rejection(code, text)) {
        return has_heartbeat ? OC_ACCEPTANCE_REJECTED : OC_ACCEPTANCE_REJECTED_UNHEARD;
    }
    switch (code) {
    case 0:
    case OC_E_UNIMPLEMENTED:
        return OC_ACCEPTANCE_GREETED;
    case OC_E_ABORTED:
    case OC_E_INVALID:
    case OC_E_PRECONDITION:
        return OC_ACCEPTANCE_ACCEPTED; /* a server checks the tokens first */
    default:
        return has_heartbeat ? OC_ACCEPTANCE_SILENT : OC_ACCEPTANCE_LOST;
    }
}

/* ---- standings ---- */

/* Finds or creates it. NULL when out of memory. */
static struct standing *standing_of(struct oc_hellos *all, struct oc_span id) {
    struct standing *s = oc_map_find(&all->by_id, id);

    if (s != NULL) {
        return s;
    }
    s = calloc(1, sizeof *s + id.len);
    if (s == NULL) {
        return NULL;
    }
    s->id = oc_span(memcpy(s->id_bytes, id.p, id.len), id.len);
    if (oc_map_put(&all->by_id, s->id, s, NULL) != 0) {
        free(s);
        return NULL;
    }
    oc_list_push_back(&all->standings, &s->link);
    return s;
}

static void standing_free(struct oc_hellos *all, struct standing *s) {
    OC_CHECK(oc_map_remove(&all->by_id, s->id) == s);
    oc_list_remove(&s->link);
    free(s);
}

static void warn(const struct oc_replication *rep, const char *what, struct oc_span member) {
    rep->options.event(rep->options.event_arg, true, what, member);
}

/* ---- this node's stance ---- */

/* NULL until this node is admitted. */
static const struct oc_layout *layout_of(struct oc_svc_worker *w) {
    struct oc_replica_io *io = oc_replica_io_of(w);

    return io != NULL ? oc_replica_layout(io) : NULL;
}

static enum oc_stance shown_stance(struct oc_svc_worker *w) {
    const struct oc_layout *l = layout_of(w);
    enum oc_stance stance = atomic_load(&w->svc->replication->stance);

    if (l != NULL && l->fallback) {
        return OC_STANCE_NONE; /* while replication is off, the member table has no authority */
    }
    if (l != NULL && stance == OC_STANCE_STARTING) {
        return OC_STANCE_SERVING; /* it was admitted after the last decision */
    }
    return stance;
}

static uint64_t tokens_version(const struct oc_svc_worker *w) {
    return w->svc->cfg.auth == NULL ? 0 : oc_auth_generation(w->svc->cfg.auth);
}

static struct oc_tally start_tally(const struct oc_replication *rep, const struct oc_layout *l) {
    uint64_t lease_ns = rep->options.machine.lease_ms * OC_NS_PER_MS;
    /* A suspension lasts for at least a lease. The machine would not notice a shorter pause,
     * although its peers take it for down as soon as it refuses their hellos. */
    struct oc_tally t = {.now_ns = oc_boot_ns(),
                         .lease_ns = lease_ns,
                         .min_stop_ns = lease_ns,
                         .version = tokens_version(rep->host)};

    if (lease_ns == 0) {
        t.lease_ns = l != NULL && l->factor == 1 ? LEASE_DEFAULT_MAX_NS : LEASE_DEFAULT_MIN_NS;
        t.min_stop_ns = LEASE_DEFAULT_MAX_NS;
    }
    if (l != NULL) {
        t.members = l->self == OC_NO_MEMBER ? l->count + 1 : l->count;
    }
    return t;
}

static void suspend(struct oc_replication *rep, struct oc_span rival) {
    pthread_mutex_lock(&rep->stop_lock);
    atomic_store(&rep->suspended, true);
    pthread_cond_broadcast(&rep->stop_changed); /* a handover cannot finish now */
    pthread_mutex_unlock(&rep->stop_lock);
    warn(rep, "not serving until the other nodes accept this node's token", rival);
}

static void resume(struct oc_replication *rep) {
    oc_hellos_release(&rep->hellos); /* the machine notices its pause before any request */
    atomic_store(&rep->suspended, false);
    warn(rep, "no node that serves rejects this node's token any more; resuming", OC_SPAN_EMPTY);
}

/* Peers rely on the stance, so it says "stopped" only while requests are refused. */
static void decide(struct oc_replication *rep) {
    struct oc_suspension *suspension = &rep->hellos.suspension;
    const struct oc_layout *l = layout_of(rep->host);
    struct oc_tally tally = start_tally(rep, l);
    struct oc_span rival = OC_SPAN_EMPTY;

    oc_list_each (it, &rep->hellos.standings) {
        const struct standing *s = OC_CONTAINER(it, struct standing, link);

        oc_tally_add(&tally, suspension, &s->acceptance);
        if (oc_acceptance_is_contested(&s->acceptance)) {
            rival = s->id;
        }
    }
    oc_suspension_step(suspension, &tally);
    if (oc_suspension_is_on(suspension) && !oc_replication_is_suspended(rep)) {
        suspend(rep, rival);
    }
    atomic_store(&rep->stance, suspension->stance);
    if (!oc_suspension_is_on(suspension) && oc_replication_is_suspended(rep)) {
        resume(rep);
    } else if (!oc_suspension_is_on(suspension) && !suspension->undecided) {
        oc_hellos_release(&rep->hellos);
    }
}

void oc_replica_show_stance(struct oc_svc *s, struct oc_call *call) {
    if (s->replication == NULL || s->cfg.auth == NULL || oc_call_is_http(call) ||
        !oc_span_equal(oc_http_call_path(call), oc_span_str(oc_replica_methods[0].path))) {
        return;
    }
    enum oc_stance stance = shown_stance(oc_svc_worker_of(call));

    if (stance == OC_STANCE_NONE) {
        return;
    }
    (void)OC_COUNT(oc_call_add_header(call, STANCE_HEADER, oc_span_str(stance_names[stance])) == 0);
}

static struct oc_acceptance_call outcome_of(const struct hello *h, int code, struct oc_span text) {
    const struct oc_replication *rep = h->w->svc->replication;
    struct sighting peer = look_up(rep, oc_span_str(h->peer->id));
    struct oc_acceptance_call call = {
        .is_member = peer.in_layout != NULL, .version = h->version, .sent_ns = h->sent_ns};

    /* A node that shows no stance is treated as an earlier release, and must act like one. */
    if (shown_stance(h->w) != OC_STANCE_NONE) {
        call.stance = stance_in(h->call);
    }
    if (call.stance == OC_STANCE_NONE) {
        call.event = event_by_gossip(peer, code, text);
        return call;
    }
    call.event = event_by_stance(call.stance, code, text);
    call.backs = !is_rejection(code, text) && oc_peer_call_header(h->call, BACKS_HEADER).len > 0;
    return call;
}

/* NULL when out of memory. */
static const struct standing *note_outcome(const struct hello *h, int code, struct oc_span text) {
    struct oc_replication *rep = h->w->svc->replication;
    struct standing *s = standing_of(&rep->hellos, oc_span_str(h->peer->id));
    struct oc_acceptance_call call = outcome_of(h, code, text);
    uint64_t now_ns = oc_boot_ns();

    if (s == NULL) {
        return NULL;
    }
    if (is_rejection(code, text) && now_ns >= s->next_warning_ns) {
        s->next_warning_ns = now_ns + WARNING_NS;
        warn(rep, OC_REPLICA_REJECTED, s->id);
    }
    s->called_ns = now_ns;
    s->probing = s->probing && h->state != HELLO_PROBE;
    oc_acceptance_step(&s->acceptance, &call, now_ns);
    if (rep->hellos.suspension.contested || oc_acceptance_is_contested(&s->acceptance)) {
        decide(rep);
    }
    return s;
}

/* ---- calls ---- */

static void deliver(struct hello *h, int code, struct oc_span response) {
    h->state = HELLO_DELIVERED;
    oc_replica_hello_done(h->w->replica->replica, h->key, code, response);
}

static void hello_free(struct hello *h) {
    h->w->routes->live--;
    free(h);
}

static void hello_answered(void *user, struct oc_span message) {
    struct hello *h = user;

    if (h->state == HELLO_AWAITED && !oc_replication_is_suspended(h->w->svc->replication)) {
        deliver(h, 0, message);
    }
}

static void hello_closed(void *user, int code, struct oc_span text) {
    struct hello *h = user;
    struct oc_replication *rep = h->w->svc->replication;
    const struct oc_suspension *suspension = &rep->hellos.suspension;
    const struct standing *s = h->version != 0 ? note_outcome(h, code, text) : NULL;
    bool passed = h->state == HELLO_DELIVERED || (h->state == HELLO_PROBE && code == OC_E_INVALID);

    /* After a failure the next hello gets a new connection, without the old one's backoff. */
    if (!passed && !h->peer->gone) {
        oc_peer_retire(h->peer);
    }
    if (h->state == HELLO_AWAITED) {
        if ((oc_suspension_is_on(suspension) || suspension->undecided) &&
            !atomic_load(&rep->closed)) {
            oc_list_push_back(&rep->hellos.withheld, &h->link);
            return;
        }
        if (s != NULL && oc_suspension_may_start_beside(suspension, &s->acceptance)) {
            deliver(h, OC_E_UNAVAILABLE, text); /* admission waits for a node that rejects */
        } else {
            deliver(h, classify_failure(code, text), text);
        }
    }
    hello_free(h);
}

/* An empty request is a probe of the tokens: neither machine takes note of it. */
int oc_replica_send_hello(struct oc_replica_io *io, const struct oc_seat *to,
                          struct oc_span request) {
    static const struct oc_peer_events events = {.message = hello_answered, .closed = hello_closed};
    struct oc_svc_worker *w = oc_replica_worker_of(io)->w;
    struct oc_peer *peer = oc_ring_peers_for_hello(&w->routes->peers, to);
    struct hello *h = peer == NULL ? NULL : malloc(sizeof *h + request.len);
    char text[256];

    if (h == NULL) {
        return OC_E_EXHAUSTED;
    }
    *h = (struct hello){.w = w,
                        .peer = peer,
                        .key = to->key,
                        .version = tokens_version(w),
                        .sent_ns = oc_boot_ns(),
                        .state = request.len > 0 ? HELLO_AWAITED : HELLO_PROBE};
    struct oc_peer_request rq = {
        .path = oc_replica_methods[0].path,
        .events = &events,
        .user = h,
        .deadline_ns = oc_mono_ns() + OC_REPLICA_HELLO_MS * OC_NS_PER_MS,
        .unary = true,
        .once = true,
        .first = oc_span(memcpy(h->request, request.p, request.len), request.len),
        .whole = true,
    };
    int rc = oc_peer_call_new(peer, &rq, &h->call, text);

    if (rc != 0) {
        free(h);
        return rc;
    }
    w->routes->live++;
    return 0;
}

static void probe(struct oc_replication *rep, struct standing *s, struct sighting peer) {
    struct oc_seat seat = {.id = s->id};

    /* The layout stands still during a suspension, so the ring has the newer address. */
    if (peer.in_ring != NULL) {
        seat.addr = peer.in_ring->addr;
    } else {
        seat.addr = peer.in_layout->seat->addr;
        seat.tokens = peer.in_layout->seat->tokens;
    }
    s->probing = oc_replica_send_hello(rep->host->replica, &seat, OC_SPAN_LIT("")) == 0;
}

static bool is_probe_due(const struct oc_hellos *all, const struct standing *s, uint64_t now_ns) {
    if (!all->suspension.contested || s->probing) {
        return false;
    }
    return now_ns >= s->called_ns + PROBE_NS ||
           (all->suspension.undecided && s->acceptance.last.sent_ns < all->suspension.undecided_ns);
}

/* ---- the suspension ---- */

void oc_hellos_release(struct oc_hellos *all) {
    oc_list_each_safe (it, next, &all->withheld) {
        struct hello *h = OC_CONTAINER(it, struct hello, link);

        oc_list_remove(it);
        deliver(h, OC_E_DEADLINE, OC_SPAN_EMPTY);
        hello_free(h);
    }
}

bool oc_hellos_review(struct oc_replication *rep) {
    struct oc_hellos *all = &rep->hellos;
    uint64_t now_ns = oc_boot_ns();

    decide(rep);
    oc_list_each_safe (it, next, &all->standings) {
        struct standing *s = OC_CONTAINER(it, struct standing, link);
        bool due = is_probe_due(all, s, now_ns);

        if (!due && now_ns < s->called_ns + IDLE_NS) {
            continue;
        }
        struct sighting peer = look_up(rep, s->id);

        if (peer.in_ring != NULL || peer.in_layout != NULL) {
            if (due) {
                probe(rep, s, peer);
            }
        } else if (oc_acceptance_is_contested(&s->acceptance) || now_ns >= s->called_ns + IDLE_NS) {
            standing_free(all, s);
        }
    }
    return !oc_replication_is_suspended(rep);
}

void oc_hellos_init(struct oc_hellos *all) {
    oc_list_init(&all->standings);
    oc_list_init(&all->withheld);
    oc_map_init(&all->by_id, PEERS_MAX, oc_random_seed());
}

void oc_hellos_done(struct oc_hellos *all) {
    oc_list_each_safe (it, next, &all->standings) {
        standing_free(all, OC_CONTAINER(it, struct standing, link));
    }
    oc_map_done(&all->by_id);
}
