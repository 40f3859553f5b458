/* The replica thread's hellos, and the suspension of a node whose new tokens a peer rejects.
 *
 * The machine would take such a peer for dead, and serve beside it. So it gets no ticks and no
 * hellos until the two agree. To the machine and its peers that is a paused process: the leases run
 * out, the others keep hints, and afterwards it trusts no value until it has heard from them. */
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "core/route/acceptance.h"
#include "object/replica/worker.h"

#define PROBE_NS             (250 * OC_NS_PER_MS)
#define WARNING_NS           (60 * OC_NS_PER_S)
#define IDLE_NS              (60 * OC_NS_PER_S) /* until a peer that has left is forgotten */
#define LEASE_DEFAULT_MAX_NS (3 * OC_NS_PER_S)  /* see oc_replica_config.lease_ms */
#define PEERS_MAX            65536u

struct hello {
    struct oc_list link; /* in oc_hellos.withheld */
    struct oc_svc_worker *w;
    struct oc_peer *peer;
    uint64_t key;
    uint64_t version; /* of the credentials; 0: none */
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

static enum oc_acceptance_event event_of(struct sighting peer, int code, struct oc_span text) {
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

static uint64_t lease_ns(const struct oc_replication *rep) {
    if (rep->options.machine.lease_ms != 0) {
        return rep->options.machine.lease_ms * OC_NS_PER_MS;
    }
    return LEASE_DEFAULT_MAX_NS;
}

/* It lasts for at least a lease. The machine would not notice a shorter pause, although its peers
 * take it for down as soon as it refuses their hellos. */
static void suspend(struct oc_replication *rep, struct oc_span member) {
    rep->hellos.resume_ns = oc_mono_ns() + lease_ns(rep);
    pthread_mutex_lock(&rep->stop_lock);
    atomic_store(&rep->suspended, true);
    pthread_cond_broadcast(&rep->stop_changed); /* a handover cannot finish now */
    pthread_mutex_unlock(&rep->stop_lock);
    warn(rep, "not serving until the other nodes accept this node's new token", member);
}

static void note_outcome(const struct hello *h, int code, struct oc_span text) {
    struct oc_replication *rep = h->w->svc->replication;
    struct standing *s = standing_of(&rep->hellos, oc_span_str(h->peer->id));
    uint64_t now_ns = oc_loop_now(h->w->loop).mono_ns;

    if (s == NULL) {
        return;
    }
    if (is_rejection(code, text) && now_ns >= s->next_warning_ns) {
        s->next_warning_ns = now_ns + WARNING_NS;
        warn(rep, OC_REPLICA_REJECTED, s->id);
    }
    s->called_ns = now_ns;
    s->probing = false;
    oc_acceptance_step(&s->acceptance, event_of(look_up(rep, s->id), code, text), h->version,
                       now_ns);
    /* Without a layout this node is starting, and admission holds it back. */
    if (s->acceptance.yields && !oc_replication_is_suspended(rep) &&
        oc_replica_layout(h->w->replica) != NULL) {
        suspend(rep, s->id);
    }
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

    if (h->version != 0) {
        note_outcome(h, code, text);
    }
    /* After a failure the next hello gets a new connection, without the old one's backoff. */
    if (h->state != HELLO_DELIVERED && !h->peer->gone) {
        oc_peer_retire(h->peer);
    }
    if (h->state == HELLO_AWAITED) {
        if (oc_replication_is_suspended(rep) && !atomic_load(&rep->closed)) {
            oc_list_push_back(&rep->hellos.withheld, &h->link);
            return;
        }
        deliver(h, classify_failure(code, text), text);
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
    struct oc_peer_call *call;
    char text[256];

    if (h == NULL) {
        return OC_E_EXHAUSTED;
    }
    *h = (struct hello){.w = w,
                        .peer = peer,
                        .key = to->key,
                        .version = peer->peers->credentials.version,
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
    int rc = oc_peer_call_new(peer, &rq, &call, text);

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
    if (!s->probing && oc_loop_now(rep->host->loop).mono_ns >= s->called_ns + PROBE_NS) {
        s->probing = oc_replica_send_hello(rep->host->replica, &seat, OC_SPAN_LIT("")) == 0;
    }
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
    bool suspended = oc_replication_is_suspended(rep);
    uint64_t now_ns = oc_loop_now(rep->host->loop).mono_ns;
    bool yields = now_ns < rep->hellos.resume_ns;

    oc_list_each_safe (it, next, &rep->hellos.standings) {
        struct standing *s = OC_CONTAINER(it, struct standing, link);
        bool awaited = suspended && s->acceptance.yields;

        if (!awaited && now_ns < s->called_ns + IDLE_NS) {
            continue;
        }
        struct sighting peer = look_up(rep, s->id);

        if (peer.in_ring == NULL && peer.in_layout == NULL) {
            standing_free(&rep->hellos, s);
        } else if (awaited) {
            yields = true;
            probe(rep, s, peer);
        }
    }
    if (suspended && !yields) {
        oc_hellos_release(&rep->hellos); /* the machine notices its pause before any request */
        atomic_store(&rep->suspended, false);
        warn(rep, "no node that serves rejects this node's token any more; resuming",
             OC_SPAN_EMPTY);
    }
    return !yields;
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
