/* A model with windows or states can use a chain only together with those at its end. When an
 * engine reports where a prompt can now be resumed, these get one place in the eviction order of
 * each tier, so they stay, move and go together. The prompt's earlier windows and states are
 * spared for a while (block/earlier.h). Then they are superseded and go first, on all hosts. Those
 * where another prompt branches off are junctions, and are never superseded. That mark follows a
 * block from host to host, but is lost in a restart. */
#ifndef OC_CORE_KV_REQUEST_RESUME_H
#define OC_CORE_KV_REQUEST_RESUME_H

#include "core/kv/block/store.h"

/* Every key of one group of layers, for a run of tokens that ends at the resume point. All parts
 * cover the same tokens, and their blocks need not exist. */
struct oc_kv_resume_part {
    const struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    size_t needed; /* the last keys, from which it resumes; 0: it is a chain */
};

/* Returns how many blocks it has spared or superseded. It does nothing if this host lacks the last
 * block of a part, as after a failed save. Without a chain, the needed blocks become junctions. */
size_t oc_kv_mark_resume_point(const struct oc_kv_resume_part *parts, size_t part_count);

#endif
