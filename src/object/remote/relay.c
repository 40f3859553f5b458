/* Reservations for forwarded downloads, and their buffers. */
#include "object/remote/relay.h"

#include <stdlib.h>

#define OVERHEAD_BYTES 1024u /* the headers of the buffers */
/* A download with the usual window also gathers one message. */
#define WIDE_BYTES   (OC_RING_PEERS_WINDOW + OC_FORWARD_BYTES + OVERHEAD_BYTES)
#define NARROW_BYTES (OC_RING_PEERS_NARROW_WINDOW + OVERHEAD_BYTES)

/* Of the forwarding budget, in sixteenths, what all reservations together may take. */
#define WIDE_SIXTEENTHS    6u
#define PRESSED_SIXTEENTHS 13u
#define NARROW_SIXTEENTHS  14u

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

struct oc_relay *oc_relay_new(const struct oc_op *op, bool narrow, void (*drained)(void *user),
                              void *user) {
    struct oc_svc *s = op->w->svc;
    uint64_t bytes = narrow ? NARROW_BYTES : WIDE_BYTES;
    uint64_t limit = sixteenths(s, narrow ? NARROW_SIXTEENTHS : WIDE_SIXTEENTHS);
    struct oc_relay *relay = calloc(1, sizeof *relay);

    if (relay == NULL) {
        return NULL;
    }
    if (atomic_fetch_add(&s->relay_bytes, bytes) + bytes > limit ||
        !oc_svc_charge(&s->forward, op, &relay->charged, bytes)) {
        atomic_fetch_sub(&s->relay_bytes, bytes);
        free(relay);
        return NULL;
    }
    oc_ref_init(&relay->ref, relay_free);
    relay->svc = s;
    relay->drained = drained;
    relay->user = user;
    return relay;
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
