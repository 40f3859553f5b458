/* One round of discovery for a set of keys: the catalog batches of all its namespaces go out
 * together, and their answers fill the candidate cache.
 *
 * The rounds that run at once have a limited number of keys, and the others wait their turn. More
 * would overflow the catalog's queues and its candidate cache, and turn hits into misses. */
#ifndef OC_KV_TRANSFER_ROUND_H
#define OC_KV_TRANSFER_ROUND_H

#include "kv/transfer/search.h"

/* A round's keys of one namespace. */
struct oc_kv_question {
    struct oc_list link;
    struct oc_kv_round *round;
    struct oc_kv_locate *locate;
};

struct oc_kv_round {
    struct oc_kv_fetcher *fetcher;
    void (*ask)(struct oc_kv_round *r); /* calls oc_kv_round_add for each namespace */
    void (*ended)(struct oc_kv_round *r);
    enum oc_kv_miss miss; /* the last failure */
    bool asked;           /* false: the last round could not start */

    struct oc_list link;      /* while it waits for its turn */
    struct oc_list questions; /* that have no answer yet */
    struct oc_timer timer;
    size_t keys;
    bool has_turn;
    struct oc_kv_search search;
    bool asks_again;        /* a question ran out of time, but its hosts answer */
    uint64_t turn, answers; /* the fetcher's counts: when it got its turn; at its last tick */
    uint64_t start_ns;
};

void oc_kv_round_init(struct oc_kv_round *r, struct oc_kv_fetcher *fetcher,
                      void (*ask)(struct oc_kv_round *r), void (*ended)(struct oc_kv_round *r));
/* Starts a round of at most `keys`. True: `ended` is called later. False: it has ended. */
bool oc_kv_round_start(struct oc_kv_round *r, size_t keys);
/* Copies the keys. `q` must stay where it is until the round has ended. */
void oc_kv_round_add(struct oc_kv_round *r, struct oc_kv_question *q,
                     const struct oc_kv_namespace *ns, struct oc_kv_keys keys);
/* Removes the cached candidates of these keys, so that the catalog is asked for them. */
void oc_kv_round_forget(struct oc_kv_round *r, const struct oc_kv_namespace *ns,
                        struct oc_kv_keys keys);
/* Ends it without a callback. Calls that were sent go on in the background. */
void oc_kv_round_stop(struct oc_kv_round *r);
/* Counts one request that the peers could not complete. */
void oc_kv_round_count_miss(const struct oc_kv_round *r);

/* Whether the candidate cache names a peer that has the block and can be used now. If *owner is not
 * zero it must be that peer; otherwise it receives the first. */
bool oc_kv_round_owner(struct oc_kv_round *r, const struct oc_kv_namespace *ns, struct oc_span hash,
                       struct oc_kv_uuid *owner);

#endif
