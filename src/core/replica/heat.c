/* Reads go to the primary alone, so the other owners would evict the keys that are in use. The
 * primary therefore touches a key on them at its first read in each period. A bitmap remembers
 * those keys. A period lasts longer the more keys are read, which limits the traffic. Lock-free; a
 * race costs one touch more or less. */
#include <stdlib.h>

#include "base/hash.h"
#include "core/replica/state.h"

#define WORDS_MIN      256u
#define WORDS_MAX      65536u
#define PERIOD_MIN_NS  (250 * OC_NS_PER_MS)
#define TOUCH_NS       100000u /* of the period for each key: 10,000 a second */
#define STEADY_READS   2u      /* from here on, an owner fetches a value that it lacks */
#define BYTE_NS        60u     /* ... at about 16 MiB a second */
#define FETCH_COST_MIN 4096u   /* bytes */

struct oc_heat {
    _Atomic uint64_t began_ns; /* also the hash's seed, so that other keys collide each time */
    _Atomic uint32_t words;    /* in use; a power of two */
    _Atomic uint64_t seen[WORDS_MAX];
    _Atomic uint64_t touched, fetch_at_ns;
};

struct oc_heat *oc_heat_new(void) {
    struct oc_heat *heat = calloc(1, sizeof *heat);

    if (heat != NULL) {
        heat->words = WORDS_MIN;
    }
    return heat;
}

void oc_heat_tick(struct oc_heat *heat, uint64_t now_ns) {
    uint64_t touched = heat->touched;
    uint32_t words = WORDS_MIN;

    if (touched == 0 || now_ns - heat->began_ns < oc_max(PERIOD_MIN_NS, touched * TOUCH_NS)) {
        return;
    }
    while (words < touched / 2 && words < WORDS_MAX) {
        words *= 2;
    }
    for (uint32_t i = 0; i < words; i++) {
        atomic_store_explicit(&heat->seen[i], 0, memory_order_relaxed);
    }
    heat->words = words;
    heat->began_ns = now_ns;
    heat->touched = 0;
}

static bool is_first_read(struct oc_heat *heat, struct oc_span key) {
    uint64_t hash = oc_hash_seeded(key, heat->began_ns);
    _Atomic uint64_t *word = &heat->seen[hash >> 6 & (heat->words - 1)];
    uint64_t bit = UINT64_C(1) << hash % 64;

    if ((atomic_load_explicit(word, memory_order_relaxed) & bit) != 0) {
        return false;
    }
    atomic_fetch_or(word, bit);
    atomic_fetch_add(&heat->touched, 1);
    return true;
}

void oc_replica_note_use(struct oc_replica_io *io, const struct oc_key_route *route,
                         struct oc_span key) {
    struct oc_replica *r = io->replica;
    const struct oc_layout *l = io->layout;
    struct oc_copy own;
    uint32_t evicting = 0;

    for (uint32_t i = 0; i < route->plan.count && l->generation == route->generation; i++) {
        evicting |= (uint32_t)l->members[route->plan.parties[i]].evicts << i;
    }
    evicting &= route->plan.owners & route->plan.up;
    if (evicting == 0 || !is_first_read(r->heat, key) || !r->env.peek(r->env.ctx, key, &own)) {
        return;
    }
    struct oc_replica_item item = {
        .op = OC_ITEM_TOUCH, .key = key, .reads = own.reads, .len = own.len};

    for (uint32_t bits = evicting; bits != 0; bits &= bits - 1) {
        io->tell(io, &l->members[route->plan.parties[__builtin_ctz(bits)]], &item);
    }
}

void oc_heat_serve(struct oc_replica_io *io, const struct oc_replica_item *item) {
    struct oc_replica *r = io->replica;
    struct oc_copy own;

    if (r->env.peek(r->env.ctx, item->key, &own) && own.kind == OC_COPY_VALUE) {
        for (uint64_t reads = own.reads; reads < item->reads; reads++) {
            r->env.touch(r->env.ctx, item->key);
        }
        return;
    }
    uint64_t now_ns = oc_replica_now_ns(r);
    uint64_t at_ns = oc_max(r->heat->fetch_at_ns, now_ns);

    if (item->reads >= STEADY_READS && at_ns < now_ns + PERIOD_MIN_NS &&
        oc_replica_fetch(io, item->key, NULL)) {
        r->heat->fetch_at_ns = at_ns + oc_max(item->len, FETCH_COST_MIN) * BYTE_NS;
    }
}
