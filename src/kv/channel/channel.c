/* Both ends of the ring and of the result cells. The stores and loads that decide who wakes whom
 * are sequentially consistent: either the sleeper sees the data, or the writer sees the sleeper. */
#include "kv/channel/channel.h"

#include <linux/futex.h>
#include <sched.h>
#include <stdio.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "base/clock.h"
#include "orbitkv.h"

static_assert(ORBITKV_MAX_QUERY_BLOCKS == OC_KV_REQUEST_KEYS, "a query is one request");

static uint64_t ids_bytes(const struct oc_kv_header *h) {
    return h->piece_count > 0 ? (uint64_t)h->key_count * sizeof(uint32_t) : 0;
}

static size_t parent_count(const struct oc_kv_header *h) {
    return (h->flags & OC_KV_HAS_PARENTS) != 0 ? h->key_count : 0;
}

static size_t name_bytes(const struct oc_kv_header *h) {
    bool named =
        h->op == OC_KV_OP_RETAIN || h->op == OC_KV_OP_END_RETENTION || oc_kv_op_is_handoff(h->op);

    return named ? h->name_bytes : 0;
}

static uint64_t used_bytes(const struct oc_kv_header *h) {
    return sizeof *h + (uint64_t)h->piece_count * sizeof(struct oc_kv_wire_piece) + ids_bytes(h) +
           h->key_count + h->hash_bytes + (uint64_t)h->part_count * sizeof(struct oc_kv_wire_part) +
           (parent_count(h) > 0 ? parent_count(h) + h->parent_bytes : 0) + name_bytes(h);
}

void oc_kv_request_measure(struct oc_kv_request *rq) {
    struct oc_kv_header *h = &rq->header;

    h->key_count = (uint32_t)rq->keys.count;
    h->hash_bytes = (uint32_t)oc_kv_keys_bytes(rq->keys);
    h->parent_bytes = (uint32_t)oc_kv_keys_bytes(rq->parents);
    h->name_bytes = (uint32_t)rq->name.len;
    h->bytes = (uint32_t)(used_bytes(h) + OC_KV_REQUEST_ALIGN - 1) & ~(OC_KV_REQUEST_ALIGN - 1);
}

/* How much of `len` bytes at `position` lies before the end of the ring. */
static size_t before_wrap(uint64_t position, size_t len) {
    size_t room = OC_KV_RING_BYTES - position % OC_KV_RING_BYTES;

    return len < room ? len : room;
}

static uint64_t put(struct oc_kv_channel *ch, uint64_t position, const void *data, size_t len) {
    if (len > 0) {
        size_t first = before_wrap(position, len);

        memcpy(ch->ring + position % OC_KV_RING_BYTES, data, first);
        memcpy(ch->ring, (const uint8_t *)data + first, len - first);
    }
    return position + len;
}

bool oc_kv_channel_write(struct oc_kv_channel *ch, uint64_t head, const struct oc_kv_request *rq) {
    const struct oc_kv_header *h = &rq->header;
    uint64_t at = put(ch, head, h, sizeof *h);

    at = put(ch, at, rq->pieces, h->piece_count * sizeof *rq->pieces);
    at = put(ch, at, rq->block_ids, ids_bytes(h));
    at = put(ch, at, rq->keys.lengths, h->key_count);
    at = put(ch, at, rq->keys.hashes, h->hash_bytes);
    at = put(ch, at, rq->parts, h->part_count * sizeof *rq->parts);
    at = put(ch, at, rq->parents.lengths, parent_count(h));
    at = put(ch, at, rq->parents.hashes, h->parent_bytes);
    (void)put(ch, at, rq->name.p, name_bytes(h)); /* the padding is not written */
    atomic_store(&ch->head, head + h->bytes);
    return atomic_load(&ch->polled) == 0;
}

int oc_kv_channel_read(struct oc_kv_channel *ch, uint64_t *tail, uint8_t *buffer,
                       struct oc_kv_request *ret) {
    struct oc_kv_header *h = &ret->header;
    uint64_t available = atomic_load(&ch->head) - *tail;

    if (available == 0) {
        return OC_AGAIN;
    }
    memcpy(h, ch->ring + *tail % OC_KV_RING_BYTES, sizeof *h);
    atomic_signal_fence(memory_order_seq_cst); /* the compiler must not read the ring again */
    if (available > OC_KV_RING_BYTES || h->bytes > available || h->bytes > OC_KV_REQUEST_MAX ||
        h->bytes % OC_KV_REQUEST_ALIGN != 0 || used_bytes(h) > h->bytes || h->cell >= OC_KV_CELLS ||
        h->key_count > OC_KV_REQUEST_KEYS || h->piece_count > ORBITKV_MAX_PIECES ||
        h->part_count > OC_KV_REQUEST_PARTS) {
        return OC_E_INVALID;
    }
    uint64_t at = *tail + sizeof *h;
    size_t len = used_bytes(h) - sizeof *h, first = before_wrap(at, len);
    memcpy(buffer, ch->ring + at % OC_KV_RING_BYTES, first);
    memcpy(buffer + first, ch->ring, len - first);
    *tail += h->bytes;
    atomic_store_explicit(&ch->tail, *tail, memory_order_release);

    ret->pieces = (const void *)buffer;
    ret->block_ids = (const void *)(ret->pieces + h->piece_count);
    const uint8_t *lengths = (const uint8_t *)ret->block_ids + ids_bytes(h);
    ret->parts = (const void *)(lengths + h->key_count + h->hash_bytes);
    const uint8_t *parents = (const uint8_t *)(ret->parts + h->part_count);
    ret->parents = (struct oc_kv_keys){parents, parents + parent_count(h), parent_count(h)};
    ret->name = oc_span(buffer + len - name_bytes(h), name_bytes(h));
    return (parent_count(h) == 0 || oc_kv_keys_bytes(ret->parents) == h->parent_bytes) &&
                   oc_kv_keys_parse(oc_span(lengths, h->key_count),
                                    oc_span(lengths + h->key_count, h->hash_bytes), &ret->keys)
               ? 0
               : OC_E_INVALID;
}

uint32_t oc_kv_channel_peek(struct oc_kv_channel *ch, uint64_t tail) {
    const volatile struct oc_kv_header *h = (const void *)(ch->ring + tail % OC_KV_RING_BYTES);

    return h->controls;
}

void oc_kv_sources_write(struct oc_kv_set_channel *ch, size_t cell, const uint8_t *sources,
                         size_t count) {
    for (size_t first = 0; first < count; first += 4) {
        unsigned packed = 0;

        for (size_t i = 0; i < 4 && first + i < count; i++) {
            packed |= (unsigned)sources[first + i] << 2 * i;
        }
        ch->sources[cell][first / 4] = (uint8_t)packed;
    }
}

void oc_kv_sources_read(const struct oc_kv_set_channel *ch, uint32_t cell, uint8_t *ret,
                        size_t count) {
    for (size_t i = 0; i < count; i++) {
        ret[i] = ch->sources[cell][i / 4] >> i % 4 * 2 & 3;
    }
}

bool oc_kv_shares_cpu(_Atomic uint32_t *mine, const _Atomic uint32_t *theirs) {
    uint32_t cpu = (uint32_t)(sched_getcpu() + 1); /* 0: unknown */

    if (atomic_load_explicit(mine, memory_order_relaxed) != cpu) {
        atomic_store_explicit(mine, cpu, memory_order_relaxed);
    }
    return cpu != 0 && atomic_load_explicit(theirs, memory_order_relaxed) == cpu;
}

void oc_kv_cell_sleep(struct oc_kv_cell *cell, uint32_t tag, uint64_t timeout_ns) {
    struct timespec timeout = {(time_t)(timeout_ns / OC_NS_PER_S),
                               (long)(timeout_ns % OC_NS_PER_S)};

    atomic_store(&cell->sleeping, 1);
    uint32_t seen = atomic_load(&cell->tag);
    if (seen != tag) {
        /* The caller looks at the tag again, whatever ended the wait. */
        (void)syscall(SYS_futex, &cell->tag, FUTEX_WAIT, seen, &timeout, NULL, 0);
    }
    atomic_store_explicit(&cell->sleeping, 0, memory_order_relaxed);
}

void oc_kv_cell_complete(struct oc_kv_cell *cell, uint32_t tag, int code, uint64_t blocks,
                         uint32_t flags, const char *text) {
    if (code != 0) {
        (void)snprintf(cell->text, sizeof cell->text, "%.231s", text);
    }
    cell->code = code;
    cell->flags = flags;
    cell->blocks = blocks;
    atomic_store(&cell->tag, tag);
    if (atomic_load(&cell->sleeping) != 0) {
        (void)syscall(SYS_futex, &cell->tag, FUTEX_WAKE, 1, NULL, NULL, 0); /* never blocks */
    }
}
