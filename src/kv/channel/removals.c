/* Both ends of a feed's ring. Positions only grow, and an entry may wrap around. */
#include "kv/channel/removals.h"

#include "base/minmax.h"

void oc_kv_removals_write(struct oc_kv_removals *r, uint64_t *head, struct oc_span hash) {
    uint64_t end = *head + 1 + hash.len;

    if (end - atomic_load_explicit(&r->tail, memory_order_acquire) > sizeof r->ring) {
        atomic_store(&r->overflowed, 1);
        return;
    }
    size_t at = (*head + 1) % sizeof r->ring;
    size_t before_wrap = oc_min(hash.len, sizeof r->ring - at);

    r->ring[*head % sizeof r->ring] = (uint8_t)hash.len;
    memcpy(r->ring + at, hash.p, before_wrap);
    memcpy(r->ring, hash.p + before_wrap, hash.len - before_wrap);
    *head = end;
    atomic_store_explicit(&r->head, end, memory_order_release);
}

size_t oc_kv_removals_read(struct oc_kv_removals *r, uint8_t *out, size_t capacity) {
    uint64_t tail = atomic_load_explicit(&r->tail, memory_order_relaxed);
    uint64_t unread = atomic_load_explicit(&r->head, memory_order_acquire) - tail;
    size_t copied = oc_min(unread, oc_min(capacity, sizeof r->ring));
    size_t at = tail % sizeof r->ring;
    size_t before_wrap = oc_min(copied, sizeof r->ring - at);
    size_t whole = 0;

    memcpy(out, r->ring + at, before_wrap);
    memcpy(out + before_wrap, r->ring, copied - before_wrap);
    while (whole < copied && out[whole] < copied - whole) {
        whole += 1u + out[whole];
    }
    atomic_store_explicit(&r->tail, tail + whole, memory_order_release);
    return whole;
}
