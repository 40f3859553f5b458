/* The requester's side of tickets: a cached window for each source incarnation, and which of its
 * slots are in use. A slot stays in use until the source has acknowledged its close. */
#ifndef OC_CORE_KV_TICKET_BOOK_H
#define OC_CORE_KV_TICKET_BOOK_H

#include "base/list.h"
#include "base/map.h"
#include "core/kv/ticket/ticket.h"

#define OC_BOOK_RECORDS_MAX 1024u
#define OC_BOOK_IDLE_MAX    64u

struct oc_book_source {
    struct oc_list link; /* in `idle` while no slot is in use */
    struct oc_kv_uuid incarnation;
    uint64_t used; /* a bit for each slot */
    uint64_t generations[OC_TICKET_SLOTS];
    /* The rest belongs to the driver, and starts as zero. */
    struct oc_kv_uuid window, requester;
    uint16_t port;               /* for TCP; 0: there is no window */
    unsigned tcp_ack_ms;         /* from the window's reply */
    enum oc_transport transport; /* the best one that the window has */
    uint16_t transport_port;
    unsigned overdue;      /* reads that we have given up, but that may still be running */
    uint64_t tcp_until_ns; /* the transport has failed: use TCP until then */
    bool opening;          /* a call is opening one */
};

struct oc_book {
    struct oc_map sources;
    struct oc_list idle; /* least recently used first */
    size_t idle_count, records;
};

void oc_book_init(struct oc_book *b, uint64_t seed);
void oc_book_done(struct oc_book *b); /* no slot may be in use */

struct oc_book_source *oc_book_find(const struct oc_book *b, const struct oc_kv_uuid *incarnation);
/* Reserves a slot and writes it and its next generation to `ticket`. NULL if this source or the
 * book is full. The source stays valid until its last slot is released. */
struct oc_book_source *oc_book_reserve(struct oc_book *b, const struct oc_kv_uuid *incarnation,
                                       struct oc_ticket *ticket);
/* Whether a query that has `held` slots may take one for a fetch that nobody needs yet. It leaves
 * half of them to the others, or a quarter while it has few. */
bool oc_book_has_spare(const struct oc_book *b, const struct oc_kv_uuid *incarnation,
                       unsigned held);
void oc_book_release(struct oc_book *b, struct oc_book_source *source, uint32_t slot);

/* The transport for the next read. While Mooncake has an overdue read from a source, further ones
 * would only tie up more buffers, so they use TCP. */
enum oc_transport oc_book_transport(const struct oc_book_source *source, uint64_t now_ns);

/* The pause before the next attempt to close a ticket: 100 ms, doubling up to 5 s. */
uint64_t oc_book_backoff_ms(unsigned failures);

#endif
