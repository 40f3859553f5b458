/* Reservations for forwarded downloads, and their buffers. */
#include "object/remote/relay.h"

#include <stdlib.h>

#define OVERHEAD_BYTES 1024u /* the headers of the buffers */

/* Of the forwarding budget, in sixteenths, what all reservations together may take. */
#define NEW_SIXTEENTHS     3u  /* for a wide start; as much again may be on its way */
#define MEDIUM_SIXTEENTHS  9u  /* for a window to grow */
#define FAST_SIXTEENTHS    11u /* to FAST_WINDOW or more */
#define PRESSED_SIXTEENTHS 13u
#define NARROW_SIXTEENTHS  14u

/* More than a client that does not read acknowledges, with the usual size of its socket buffer. */
#define FAST_WINDOW (256u << 10)

/* A download with the wide window also gathers one message. */
static uint64_t need(uint32_t window) {
    return window + (window == OC_RING_PEERS_WINDOW ? OC_FORWARD_BYTES : 0) + OVERHEAD_BYTES;
}

static uint64_t sixteenths(const struct oc_svc *s, unsigned count) {
    return s->forward.budget.limit / 16 * count;
}

static void relay_free(struct oc_ref *ref) {
    struct oc_relay *relay = OC_CONTAINER(ref, struct oc_relay, ref);
    struct oc_svc *s = relay->svc;

    OC_CHECK(relay->out_bytes == 0);
    atomic_fetch_sub(&s->relay_bytes, relay->charged.bytes);
    oc_svc_discharge(&s->forward, &relay->charged);
    free(relay);
}

/* False: the reservation stays as it was. */
static bool reserve(struct oc_relay *relay, const struct oc_op *op, uint32_t window,
                    unsigned part) {
    struct oc_svc *s = relay->svc;
    uint64_t more = oc_excess(need(window), relay->charged.bytes);

    if (more > 0 && (atomic_fetch_add(&s->relay_bytes, more) + more > sixteenths(s, part) ||
                     !oc_svc_charge(&s->forward, op, &relay->charged, need(window)))) {
        atomic_fetch_sub(&s->relay_bytes, more);
        return false;
    }
    relay->window = window;
    return true;
}

bool oc_relay_has_room(const struct oc_svc_worker *w) {
    const struct oc_svc *s = w->svc;
    uint64_t room = sixteenths(s, NEW_SIXTEENTHS);

    return atomic_load_explicit(&s->forward.budget.used, memory_order_relaxed) < room &&
           w->routes->wide_starts * need(OC_RING_PEERS_WINDOW) * s->cfg.workers < room;
}

struct oc_relay *oc_relay_new(const struct oc_op *op, bool wide, void (*drained)(void *user),
                              void *user) {
    uint32_t window = wide ? OC_RING_PEERS_WINDOW : OC_RING_PEERS_NARROW_WINDOW;
    struct oc_relay *relay = calloc(1, sizeof *relay);

    if (relay == NULL) {
        return NULL;
    }
    relay->svc = op->w->svc;
    if (!reserve(relay, op, window, NARROW_SIXTEENTHS)) {
        free(relay);
        return NULL;
    }
    oc_ref_init(&relay->ref, relay_free);
    relay->drained = drained;
    relay->user = user;
    (void)oc_pace_add(&relay->pace, op->w->loop, window);
    return relay;
}

static uint32_t window_for(uint64_t taken) {
    uint32_t window = OC_RING_PEERS_NARROW_WINDOW;

    while (window < OC_RING_PEERS_WINDOW && (uint64_t)2 * window <= taken) {
        window *= 2;
    }
    return window;
}

void oc_relay_pace(struct oc_relay *relay, const struct oc_op *op, size_t bytes) {
    uint64_t sent = oc_pace_add(&relay->pace, op->w->loop, bytes);
    uint32_t window = window_for(sent);

    if (window > relay->window) {
        window = window_for(oc_min(sent, oc_pace_acknowledged(&relay->pace, &op->client)));
        window = (uint32_t)oc_max(window, relay->window);
    }
    /* Without room, it keeps its window. */
    (void)reserve(relay, op, window, window >= FAST_WINDOW ? FAST_SIXTEENTHS : MEDIUM_SIXTEENTHS);
}

void oc_relay_trim(struct oc_relay *relay, size_t coming) {
    uint64_t keep = oc_max(need(relay->window), coming + relay->out_bytes + OVERHEAD_BYTES);

    if (keep < relay->charged.bytes) {
        atomic_fetch_sub(&relay->svc->relay_bytes, relay->charged.bytes - keep);
        OC_CHECK(oc_svc_charge(&relay->svc->forward, NULL, &relay->charged, keep));
    }
}

void oc_relay_close(struct oc_relay *relay) {
    if (relay != NULL) {
        relay->drained = NULL;
        oc_ref_put(&relay->ref);
    }
}

static void buffer_free(struct oc_ref *ref) {
    struct oc_forward_buffer *b = OC_CONTAINER(ref, struct oc_forward_buffer, ref);
    struct oc_relay *relay = b->relay;

    relay->out_bytes -= b->out_bytes;
    free(b);
    if (relay->drained != NULL) {
        relay->drained(relay->user);
    }
    oc_ref_put(&relay->ref);
}

struct oc_forward_buffer *oc_relay_buffer_new(struct oc_relay *relay, size_t cap) {
    struct oc_forward_buffer *b = malloc(sizeof *b + OC_FORWARD_ROOM + cap);

    if (b == NULL) {
        return NULL;
    }
    *b = (struct oc_forward_buffer){.svc = relay->svc, .relay = relay, .cap = cap};
    oc_ref_init(&b->ref, buffer_free);
    oc_list_init(&b->link);
    oc_ref_get(&relay->ref);
    return b;
}

void oc_relay_count_out(struct oc_forward_buffer *b) {
    b->out_bytes = b->len;
    b->relay->out_bytes += b->len;
}

bool oc_forward_is_pressed(const struct oc_svc *s) {
    uint64_t reserved = atomic_load_explicit(&s->relay_bytes, memory_order_relaxed);
    uint64_t used = atomic_load_explicit(&s->forward.budget.used, memory_order_relaxed);

    /* Other requests have taken half of what the reservations leave. */
    return reserved > sixteenths(s, PRESSED_SIXTEENTHS) ||
           2 * used > s->forward.budget.limit + reserved;
}
