/* Other managers as a source of blocks for a query: discovery, the choice of peers, and how long
 * the caller waits. Every failure ends as a miss with a reason. */
#ifndef OC_KV_TRANSFER_REMOTE_H
#define OC_KV_TRANSFER_REMOTE_H

#include "kv/transfer/discovery.h"
#include "kv/transfer/parts.h"

/* So many keys of a chain are located at first. */
#define OC_KV_DISCOVERY_KEYS 1024u

/* One query's dealings with peers. */
struct oc_kv_remote {
    struct oc_kv_fetcher *fetcher;
    void (*wake)(struct oc_kv_remote *r);
    enum oc_kv_miss miss; /* the last failure, or what it was waiting for when it was stopped */

    struct oc_timer timer;
    struct oc_kv_discovery discovery;
    struct oc_kv_question question;
    uint64_t located_ns; /* when the last discovery ended */
    size_t located;      /* how many hashes the query had left when it began */
    size_t unlocated;    /* how many hashes at the end of the query have not been looked up */
    struct oc_kv_parts parts;
    struct oc_kv_part *awaited;
    struct oc_kv_candidate holders[OC_KV_CANDIDATES_MAX]; /* of that part's first block */
    size_t holder_count;
    bool outdated;   /* several cached candidates in a row were stale */
    bool lacks_room; /* the next call reports that, and the one after it tries again */
    unsigned moves;  /* to a faster holder, since a block last arrived */
    uint64_t deadline_ns;
};

void oc_kv_remote_init(struct oc_kv_remote *r, struct oc_kv_fetcher *fetcher,
                       void (*wake)(struct oc_kv_remote *r));
/* Stops waiting, and seals every verified block in the pool. They stay there until the caller next
 * allocates or returns to the loop. Lookups go on in the background, and fetches for a second. */
void oc_kv_remote_done(struct oc_kv_remote *r);

/* Brings leading keys into the pool, from among the first `max_blocks`. `keys` are the rest of the
 * query, and the first of them is not in the pool. True: `wake` is called later, the keys must stay
 * until then, and the caller asks again. False: the first key is a miss. */
bool oc_kv_remote_fetch(struct oc_kv_remote *r, struct oc_kv_namespace *ns, struct oc_kv_keys keys,
                        uint64_t max_blocks);

#endif
