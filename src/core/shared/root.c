/* The merge of the root with this manager's drops, and the pauses after failures. */
#include "core/shared/root.h"

#include "base/plant.h"

/* After this long without a failure, the next pause is the shortest again. */
#define CALM_NS (10 * OC_NS_PER_S)

void oc_kv_pause_begin(struct oc_kv_pause *p, uint64_t now_ns) {
    if (now_ns < p->until_ns) {
        return; /* the calls that were under way fail together */
    }
    p->length_ns = p->length_ns == 0 || now_ns - p->until_ns > CALM_NS ? OC_KV_PAUSE_MIN_NS
                   : p->length_ns < OC_KV_PAUSE_MAX_NS                 ? 2 * p->length_ns
                                                                       : OC_KV_PAUSE_MAX_NS;
    p->until_ns = now_ns + p->length_ns;
}

struct oc_kv_root_step oc_kv_root_read(struct oc_kv_root *r, struct oc_kv_store *store,
                                       struct oc_span value, uint64_t began_ns, uint64_t random,
                                       uint8_t *put) {
    struct oc_kv_root_step step = {0};
    struct oc_kv_epochs stored;
    uint64_t generation = 0;
    int code = oc_kv_root_parse(value, &generation, &stored);
    bool lacks = code != 0;

    if (code == OC_E_UNIMPLEMENTED) {
        oc_kv_root_lost(r);
        return (struct oc_kv_root_step){.foreign = true};
    }
    if (code != 0) {
        random = OC_PLANT(KV_SHARED_ONE_GENERATION) ? 0 : random;
        generation =
            r->generation != 0 && OC_PLANT(KV_SHARED_ROOT_PUT_BACK) ? r->generation : random | 1;
        oc_kv_root_lost(r);
    } else {
        step.dropped =
            !OC_PLANT(KV_SHARED_DROPS_UNREAD) && oc_kv_epochs_merge(&store->epochs, &stored);
        step.renewed = r->generation != 0 && r->generation != generation;
        lacks = oc_kv_epochs_merge(&stored, &store->epochs);
        r->generation = generation;
        r->valid_until_ns = began_ns + 2 * (OC_KV_ROOT_POLL_NS + r->timeout_ns);
        r->stored_version = lacks ? r->stored_version : store->epochs_version + step.dropped;
    }
    if (lacks || (r->wrote_blocks && began_ns >= r->rewrite_ns)) {
        step.to_put = oc_kv_root_encode(generation, &store->epochs, put);
        r->wrote_blocks = false;
        r->rewrite_ns = began_ns + OC_KV_ROOT_REWRITE_NS;
    }
    return step;
}

void oc_kv_root_lost(struct oc_kv_root *r) {
    r->valid_until_ns = 0;
}

void oc_kv_root_trip(struct oc_kv_root *r, uint64_t now_ns) {
    oc_kv_root_lost(r);
    oc_kv_pause_begin(&r->pause, now_ns);
}

bool oc_kv_root_usable(const struct oc_kv_root *r, uint64_t now_ns) {
    return now_ns < r->valid_until_ns && now_ns >= r->pause.until_ns;
}

bool oc_kv_root_covers(const struct oc_kv_root *r, const struct oc_kv_store *store,
                       uint64_t epochs_version) {
    return r->stored_version >= epochs_version || oc_kv_epochs_get(&store->epochs, NULL) == 0;
}
