/* A key that loses a race takes over its slot. */
#include "object/op/races.h"

#include "base/check.h"
#include "base/hash.h"
#include "io/loop.h"

#define PERIOD_MS  32u
#define RECENT_NS  (100 * OC_NS_PER_MS)
#define LOSSES_MIN 4u /* each soon after the one before */

void oc_races_note_loss(struct oc_races *races, struct oc_span key, uint64_t now_ns) {
    uint64_t hash = oc_hash_key(key);
    struct oc_races_key *slot = &races->keys[hash % OC_ARRAY_LEN(races->keys)];

    if (atomic_exchange(&slot->hash, hash) != hash ||
        atomic_load(&slot->lost_ns) + RECENT_NS <= now_ns) {
        atomic_store(&slot->losses, 0);
    }
    atomic_store(&slot->lost_ns, now_ns);
    atomic_fetch_add(&slot->losses, 1);
}

uint64_t oc_races_pause_ms(const struct oc_races *races, uint64_t now_ns) {
    if (atomic_load_explicit(&races->lost_ns, memory_order_relaxed) + RECENT_NS <= now_ns) {
        return 0;
    }
    uint64_t phase_ms = now_ns / OC_NS_PER_MS % PERIOD_MS;

    return phase_ms < OC_RACES_PAUSE_MS ? OC_RACES_PAUSE_MS - phase_ms : 0;
}

bool oc_races_key_pauses(const struct oc_races *races, struct oc_span key, uint64_t now_ns) {
    if (oc_races_pause_ms(races, now_ns) == 0) {
        return false;
    }
    uint64_t hash = oc_hash_key(key);
    const struct oc_races_key *slot = &races->keys[hash % OC_ARRAY_LEN(races->keys)];

    return atomic_load(&slot->hash) == hash && atomic_load(&slot->losses) >= LOSSES_MIN &&
           atomic_load(&slot->lost_ns) + RECENT_NS > now_ns;
}
