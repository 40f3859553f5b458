/* Slots and generations at the requester. */
#include "core/kv/ticket/book.h"

#include <stdlib.h>

static struct oc_span key_of(const struct oc_kv_uuid *id) {
    return oc_span(id, sizeof *id);
}

static void evict_idle(struct oc_book *b, size_t keep) {
    for (; b->idle_count > keep; b->idle_count--) {
        struct oc_book_source *s =
            OC_CONTAINER(oc_list_pop_front(&b->idle), struct oc_book_source, link);

        free(oc_map_remove(&b->sources, key_of(&s->incarnation)));
    }
}

void oc_book_init(struct oc_book *b, uint64_t seed) {
    *b = (struct oc_book){0};
    oc_map_init(&b->sources, OC_BOOK_RECORDS_MAX + OC_BOOK_IDLE_MAX, seed);
    oc_list_init(&b->idle);
}

void oc_book_done(struct oc_book *b) {
    OC_CHECK(b->records == 0);
    evict_idle(b, 0);
    oc_map_done(&b->sources);
}

struct oc_book_source *oc_book_find(const struct oc_book *b, const struct oc_kv_uuid *incarnation) {
    return oc_map_find(&b->sources, key_of(incarnation));
}

struct oc_book_source *oc_book_reserve(struct oc_book *b, const struct oc_kv_uuid *incarnation,
                                       struct oc_ticket *ticket) {
    struct oc_book_source *s = oc_book_find(b, incarnation);

    if (b->records == OC_BOOK_RECORDS_MAX || (s != NULL && s->used == UINT64_MAX)) {
        return NULL;
    }
    if (s == NULL) {
        s = calloc(1, sizeof *s);
        if (s == NULL) {
            return NULL;
        }
        s->incarnation = *incarnation;
        if (oc_map_put(&b->sources, key_of(&s->incarnation), s, NULL) != 0) {
            free(s);
            return NULL;
        }
    } else if (s->used == 0) {
        oc_list_remove(&s->link);
        b->idle_count--;
    }
    ticket->slot = (uint32_t)__builtin_ctzll(~s->used);
    ticket->generation = ++s->generations[ticket->slot];
    s->used |= UINT64_C(1) << ticket->slot;
    b->records++;
    return s;
}

bool oc_book_has_spare(const struct oc_book *b, const struct oc_kv_uuid *incarnation,
                       unsigned held) {
    const struct oc_book_source *s = oc_book_find(b, incarnation);
    unsigned limit = held < OC_TICKET_SLOTS / 8 ? 3 * OC_TICKET_SLOTS / 4 : OC_TICKET_SLOTS / 2;

    return b->records < OC_BOOK_RECORDS_MAX / 2 &&
           (s == NULL || (unsigned)__builtin_popcountll(s->used) < limit);
}

void oc_book_release(struct oc_book *b, struct oc_book_source *s, uint32_t slot) {
    OC_CHECK((s->used >> slot & 1) != 0 && b->records > 0);
    s->used &= ~(UINT64_C(1) << slot);
    b->records--;
    if (s->used == 0) {
        oc_list_push_back(&b->idle, &s->link);
        b->idle_count++;
        evict_idle(b, OC_BOOK_IDLE_MAX);
    }
}

enum oc_transport oc_book_transport(const struct oc_book_source *s, uint64_t now_ns) {
    return s->overdue > 0 || now_ns < s->tcp_until_ns ? OC_TRANSPORT_TCP : s->transport;
}

uint64_t oc_book_backoff_ms(unsigned failures) {
    return failures < 6 ? UINT64_C(100) << failures : 5000;
}
