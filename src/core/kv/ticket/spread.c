/* The table is indexed by sequence, so blocks that were saved together do not collide. A collision
 * forgets a block's readers, which only costs further sends. */
#include "core/kv/ticket/spread.h"

#include <stdlib.h>

#include "base/check.h"
#include "base/err.h"
#include "base/plant.h"

struct oc_spread_entry {
    uint64_t sequence, until_ns;
    unsigned grants, referrals;
    struct oc_kv_uuid readers[OC_SPREAD_FANOUT_MAX];
};

int oc_spread_init(struct oc_spread_table *s, unsigned fanout) {
    OC_CHECK(fanout <= OC_SPREAD_FANOUT_MAX);
    s->entries = fanout > 0 ? calloc(OC_SPREAD_BLOCKS, sizeof *s->entries) : NULL;
    s->fanout = s->entries != NULL ? fanout : 0;
    return s->fanout == fanout ? OC_OK : OC_E_EXHAUSTED;
}

void oc_spread_done(struct oc_spread_table *s) {
    free(s->entries);
    *s = (struct oc_spread_table){0};
}

static struct oc_spread_entry *entry_of(const struct oc_spread_table *s, uint64_t sequence) {
    return &s->entries[sequence % OC_SPREAD_BLOCKS];
}

static bool is_current(const struct oc_spread_entry *e, uint64_t sequence, uint64_t now_ns) {
    return e->sequence == sequence && now_ns < e->until_ns;
}

static bool has_read(const struct oc_spread_entry *e, const struct oc_kv_uuid *reader) {
    for (size_t i = 0; i < OC_SPREAD_FANOUT_MAX; i++) {
        if (oc_kv_uuid_equal(&e->readers[i], reader)) {
            return true;
        }
    }
    return false;
}

bool oc_spread_allows(const struct oc_spread_table *s, uint64_t sequence,
                      const struct oc_kv_uuid *requester, uint64_t now_ns) {
    const struct oc_spread_entry *e = s->fanout > 0 ? entry_of(s, sequence) : NULL;

    return e == NULL || !is_current(e, sequence, now_ns) || e->grants < s->fanout ||
           has_read(e, requester) || OC_PLANT(KV_NO_REFERRAL);
}

struct oc_kv_uuid oc_spread_refer(struct oc_spread_table *s, uint64_t sequence) {
    struct oc_spread_entry *e = entry_of(s, sequence);

    OC_CHECK(e->sequence == sequence && e->grants >= s->fanout);
    return e->readers[e->referrals++ % s->fanout];
}

void oc_spread_granted(struct oc_spread_table *s, uint64_t sequence,
                       const struct oc_kv_uuid *reader, uint64_t now_ns) {
    if (s->fanout == 0) {
        return;
    }
    struct oc_spread_entry *e = entry_of(s, sequence);
    if (!is_current(e, sequence, now_ns)) {
        *e = (struct oc_spread_entry){.sequence = sequence};
    }
    if (!has_read(e, reader)) {
        e->readers[e->grants++ % s->fanout] = *reader;
        e->until_ns = now_ns + OC_SPREAD_MEMORY_NS;
    }
}
