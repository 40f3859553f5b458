/* A CRC is linear, so no byte is read a second time. */
#include "core/kv/ticket/stripe.h"

#include "base/check.h"
#include "base/hash.h"
#include "base/minmax.h"

void oc_stripe_init(struct oc_stripe *s, uint64_t block_bytes, unsigned index, unsigned count) {
    OC_CHECK(index < count && count <= block_bytes);
    uint64_t from = block_bytes * index / count;

    *s = (struct oc_stripe){.from = from, .to = block_bytes * (index + 1) / count, .at = from};
}

uint64_t oc_stripe_run(struct oc_stripe *s, struct oc_stripe_slots slots) {
    OC_CHECK(s->at < s->to);
    while (slots.offsets[s->slot + 1] <= s->at) {
        s->slot++;
    }
    return oc_min(slots.offsets[s->slot + 1], s->to) - s->at;
}

bool oc_stripe_advance(struct oc_stripe *s, struct oc_stripe_slots slots, uint64_t bytes) {
    uint64_t slot_end = slots.offsets[s->slot + 1];

    s->at += bytes;
    OC_CHECK(s->at <= oc_min(slot_end, s->to));
    if (s->at < slot_end) {
        if (s->at == s->to) {
            s->tail = oc_crc32c_shift(s->crc, slot_end - s->to);
        }
        return true;
    }
    uint32_t difference = s->crc ^ slots.crcs[s->slot];

    s->crc = 0;
    if (slots.offsets[s->slot] >= s->from) {
        return difference == 0;
    }
    s->ends_slot = true;
    s->head = difference; /* the earlier stripes' terms must cancel it */
    return true;
}

bool oc_stripe_join(const struct oc_stripe *s, uint32_t *sum) {
    OC_CHECK(s->at == s->to);
    if (!s->ends_slot) {
        *sum ^= s->tail;
        return true;
    }
    bool is_right = *sum == s->head;

    *sum = s->tail;
    return is_right;
}
