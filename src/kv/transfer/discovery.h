/* The one way to ask the catalog: for loads, gaps, pooling's offers and routers. The batches of all
 * its namespaces go out together, and their answers fill the candidate cache. It waits while any
 * catalog host that it still needs answers, up to the limit on progress.
 *
 * The discoveries that run at once have a limited number of keys, and the others wait their turn.
 * More would overflow the catalog's queues and its candidate cache, and turn hits into misses. */
#ifndef OC_KV_TRANSFER_DISCOVERY_H
#define OC_KV_TRANSFER_DISCOVERY_H

#include "kv/transfer/fetch.h"

/* A discovery's keys of one namespace. The caller sets the first three fields. */
struct oc_kv_question {
    const struct oc_kv_digest *ns;
    struct oc_kv_keys keys;
    bool refresh; /* it also asks about the keys that have cached candidates */

    struct oc_kv_discovery *discovery;
    struct oc_kv_locate *locate; /* NULL once it has its answer */
};

enum oc_kv_discovery_state {
    OC_KV_DISCOVERY_IDLE,
    OC_KV_DISCOVERY_QUEUED,
    OC_KV_DISCOVERY_DUE, /* it has its turn, and asks at the next tick */
    OC_KV_DISCOVERY_ASKING,
};

struct oc_kv_discovery {
    struct oc_kv_fetcher *fetcher;
    void (*ended)(struct oc_kv_discovery *d); /* may free it */
    /* OC_KV_NO_MISS if every key was answered. Otherwise the other answers are still cached. */
    enum oc_kv_miss miss;
    uint64_t start_ns;

    enum oc_kv_discovery_state state;
    struct oc_list link; /* while it is queued */
    struct oc_timer timer;
    struct oc_kv_question *questions;
    size_t question_count, open_questions, keys;
    uint64_t ticks, idle_ticks; /* since it first asked; since the last answer */
    unsigned repeats;
    bool asks_again;        /* a question ran out of time, but its hosts answer */
    uint64_t turn, answers; /* the fetcher's counts: when it got its turn; at its last tick */
};

void oc_kv_discovery_init(struct oc_kv_discovery *d, struct oc_kv_fetcher *fetcher,
                          void (*ended)(struct oc_kv_discovery *d));
/* True: `ended` is called later, and the questions and their keys must stay until then. False: it
 * has ended. */
bool oc_kv_discovery_start(struct oc_kv_discovery *d, struct oc_kv_question *questions,
                           size_t count);
/* Ends it without a callback. It may be idle or zeroed. Calls that were sent go on in the
 * background. */
void oc_kv_discovery_stop(struct oc_kv_discovery *d);
/* Counts its time as a stage of an engine's request. Call it from `ended`. */
void oc_kv_discovery_observe(const struct oc_kv_discovery *d);

static inline bool oc_kv_discovery_running(const struct oc_kv_discovery *d) {
    return d->state != OC_KV_DISCOVERY_IDLE;
}

#endif
