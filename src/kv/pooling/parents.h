/* After a start, looks for the blocks that recovered chains continue. Such a parent may be lost, as
 * after a power loss, or on a peer that is restarting too. So its chain counts as whole until the
 * catalog has missed it in ten rounds. It runs on the control loop, one lookup at a time. */
#ifndef OC_KV_POOLING_PARENTS_H
#define OC_KV_POOLING_PARENTS_H

#include "core/kv/ssd/index.h"
#include "kv/transfer/discovery.h"

struct oc_kv_parent_search {
    struct oc_buf parents;
    size_t kept, next; /* offsets: the end of those for the next round, and the one that is due */
    unsigned rounds;
    uint64_t pause_ms; /* between rounds; the caller may change it */
    struct oc_timer timer;
    struct oc_kv_discovery discovery;
    struct oc_kv_question question;
};

/* Takes the absent parents from `ssd`, whose recovery must not have ended. */
void oc_kv_parent_search_start(struct oc_kv_parent_search *s, struct oc_kv_fetcher *fetcher,
                               struct oc_kv_ssd_index *ssd);
void oc_kv_parent_search_stop(struct oc_kv_parent_search *s);

#endif
