/* An update through another node has a round trip between its read and its write, so on a busy key
 * it would always lose. While writes keep losing, the key's owner leaves them a part of each
 * period. All workers pause at the same time. These figures are hints, which threads share without
 * a lock. */
#ifndef OC_OBJECT_OP_RACES_H
#define OC_OBJECT_OP_RACES_H

#include <stdatomic.h>

#include "base/span.h"

#define OC_RACES_PAUSE_MS 6u

/* All zero at first. Times are monotonic. */
struct oc_races {
    _Atomic uint64_t lost_ns; /* when a write last found another version than it required */
    struct oc_races_key {
        _Atomic uint64_t hash, lost_ns, losses;
    } keys[64];
};

void oc_races_note_loss(struct oc_races *races, struct oc_span key, uint64_t now_ns);
/* What is left of the pause, if a write of any key has lost recently; else 0. */
uint64_t oc_races_pause_ms(const struct oc_races *races, uint64_t now_ns);
/* Whether it is the pause, and writes of this very key keep losing. */
bool oc_races_key_pauses(const struct oc_races *races, struct oc_span key, uint64_t now_ns);

#endif
