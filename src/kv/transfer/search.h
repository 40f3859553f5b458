/* How long discovery waits: while any catalog host that it still needs answers, up to the limit on
 * progress. */
#ifndef OC_KV_TRANSFER_SEARCH_H
#define OC_KV_TRANSFER_SEARCH_H

#include "kv/transfer/fetch.h"

/* It starts zeroed. Set `idle_ticks` to 0 after each answer. */
struct oc_kv_search {
    uint64_t ticks, idle_ticks;
    unsigned repeats;
};

/* Whether a host that this locate waits for is not stalled. Ask at every tick. */
bool oc_kv_search_heard(struct oc_kv_fetcher *f, const struct oc_kv_locate *locate);
/* Every OC_PULSE_TICK_MS, with that result for all its locates together. False: give up. */
bool oc_kv_search_tick(struct oc_kv_search *s, const struct oc_kv_fetcher *f, bool heard);
/* Whether to ask again after a locate has ended with this code. */
bool oc_kv_search_repeats(struct oc_kv_search *s, const struct oc_kv_fetcher *f, int code);

#endif
