/* A session's leases. A loop iteration releases a limited number of blocks, and the leases that are
 * left over wait in a queue that belongs to no session. */
#include <stdlib.h>

#include "kv/manager/engines/session.h"

#define QUERY_LEASE_NS (600 * OC_NS_PER_S)
/* A save's hold is charged to no budget, so it lasts only while the save goes on. */
#define SAVE_LEASE_NS    (10 * OC_NS_PER_S)
#define ITERATION_BLOCKS 65536u

/* False if blocks are left. */
static bool release_some(struct oc_kv_engines *e, struct oc_kv_session_lease *l) {
    if (e->release_ns != oc_loop_now(e->loop).mono_ns) {
        e->release_ns = oc_loop_now(e->loop).mono_ns;
        e->released_blocks = 0;
    }
    e->released_blocks +=
        oc_kv_lease_shrink(&l->lease, e->cache->store, ITERATION_BLOCKS - e->released_blocks);
    return l->lease.count == 0;
}

void oc_kv_engines_release(struct oc_kv_engines *e, bool all) {
    oc_list_each_safe (it, tmp, &e->releasing) {
        struct oc_kv_session_lease *l = OC_CONTAINER(it, struct oc_kv_session_lease, link);

        if (all) {
            oc_kv_lease_release(&l->lease, e->cache->store);
        } else if (!release_some(e, l)) {
            oc_loop_again(e->loop);
            return;
        }
        oc_list_remove(it);
        free(l);
    }
}

void oc_kv_session_release(struct oc_kv_session *s, uint64_t id) {
    struct oc_kv_session_lease *l = oc_map_remove(&s->leases, oc_span(&id, sizeof id));

    if (l == NULL) {
        return;
    }
    if (l->filling != NULL) {
        oc_kv_waiter_cancel(&l->filling->waiter);
    }
    oc_kv_cache_count_query(s->engines->cache, &(struct oc_kv_tally){.misses[OC_KV_CANCELLED] =
                                                                         (int64_t)l->lease.unsent});
    oc_kv_save_end_hold(&s->engines->cache->requests, &l->lease);
    oc_kv_slider_end(&l->lease);
    if (release_some(s->engines, l)) {
        free(l);
    } else {
        oc_kv_lease_disown(&l->lease);
        oc_list_push_back(&s->engines->releasing, &l->link);
        oc_loop_again(s->engines->loop);
    }
}

size_t oc_kv_session_expire(struct oc_kv_session *s, uint64_t now_ns) {
    size_t before = s->leases.count, at = 0;
    struct oc_span key;
    void *value;

    while (oc_map_next(&s->leases, &at, &key, &value)) {
        const struct oc_kv_session_lease *l = value;

        if (l->expires_ns < now_ns) {
            oc_kv_session_release(s, l->id);
            at = 0; /* the map has changed */
        }
    }
    return before - s->leases.count;
}

int oc_kv_session_lease(struct oc_kv_session *s, const struct oc_kv_header *h,
                        struct oc_kv_session_lease **ret, struct oc_error *err) {
    struct oc_kv_session_lease *l = oc_map_find(&s->leases, oc_span(&h->lease, sizeof h->lease));
    bool query = h->op != OC_KV_OP_SAVE;

    if (h->lease == 0 ||
        (l != NULL && (h->op == OC_KV_OP_QUERY || l->filling != NULL ||
                       oc_kv_slider_overlaps(&l->lease) || query != (l->lease.manager != NULL)))) {
        return oc_error_set(err, OC_E_INVALID, "the lease id is zero or in use");
    }
    if (l == NULL) {
        if ((l = calloc(1, sizeof *l)) != NULL) {
            l->id = h->lease;
        }
        if (l == NULL || oc_map_put(&s->leases, oc_span(&l->id, sizeof l->id), l, NULL) != 0) {
            free(l);
            return oc_error_set(err, OC_E_EXHAUSTED,
                                "a connection can hold at most %zu leases; end some queries first",
                                s->leases.max_count);
        }
    }
    if (query) {
        l->lease.manager = &s->engines->cache->query_budget;
        l->lease.instance = &s->budget;
    }
    if (h->op == OC_KV_OP_LEASE) {
        l->lease.time.limit_ns = h->time_ms * OC_NS_PER_MS;
    }
    l->lease.rations = &s->engines->leased;
    l->lease.share = s->tenant;
    l->lease.entries = &s->lease_entries;
    l->expires_ns =
        oc_loop_now(s->engines->loop).mono_ns + (query ? QUERY_LEASE_NS : SAVE_LEASE_NS);
    *ret = l;
    return 0;
}
