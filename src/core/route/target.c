/* The text form of a call's target. */
#include "core/route/target.h"

#include <inttypes.h>
#include <stdio.h>

#include "base/hash.h"

#define DIGITS (OC_TARGET_TEXT_BYTES - 1)

uint32_t oc_target_hash(struct oc_span text) {
    return text.len == 0 ? 0 : oc_fnv1a32(text) | 1;
}

struct oc_span oc_target_format(const struct oc_target *t, char dst[OC_TARGET_TEXT_BYTES]) {
    (void)snprintf(dst, OC_TARGET_TEXT_BYTES, "%08" PRIx32 "%08" PRIx32 "%08" PRIx32, t->id,
                   t->token, t->label); /* fits exactly */
    return oc_span(dst, DIGITS);
}

bool oc_target_parse(struct oc_span text, struct oc_target *ret) {
    uint32_t fields[3] = {0};

    if (text.len < DIGITS) {
        return false;
    }
    for (size_t i = 0; i < DIGITS; i++) {
        uint32_t c = text.p[i];
        bool decimal = c >= '0' && c <= '9';

        if (!decimal && (c < 'a' || c > 'f')) {
            return false;
        }
        fields[i / 8] = fields[i / 8] << 4 | (decimal ? c - '0' : c - 'a' + 10);
    }
    *ret = (struct oc_target){fields[0], fields[1], fields[2]};
    return true;
}
