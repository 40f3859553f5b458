/* Every write has a higher generation than the one before, so an old record that is written again
 * is not accepted as a change. record.c rejects one that was edited. */
#include "core/kv/member/hosts.h"

#include <inttypes.h>
#include <stdlib.h>

#include "base/check.h"
#include "base/plant.h"

static int compare_nodes(const void *a, const void *b) {
    return strcmp(a, b);
}

int oc_kv_hosts_init(struct oc_kv_hosts *ret, const char *const *nodes, size_t count,
                     uint64_t replicas, struct oc_error *err) {
    struct oc_kv_hosts hosts = {.count = count, .replicas = (unsigned)replicas};

    if (count == 0 || count > OC_KV_HOSTS_MAX) {
        return oc_error_set(err, OC_E_INVALID, "a cluster needs 1 to %u catalog nodes, not %zu",
                            OC_KV_HOSTS_MAX, count);
    }
    if (replicas == 0 || replicas > count) {
        return oc_error_set(err, OC_E_INVALID,
                            "%zu catalog nodes can hold 1 to %zu replicas, not %" PRIu64, count,
                            count, replicas);
    }
    for (size_t i = 0; i < count; i++) {
        if (nodes[i] == NULL || !oc_kv_label_valid(nodes[i])) {
            return oc_error_set(err, OC_E_INVALID,
                                "invalid catalog node: use 1 to %u letters, digits, '_', '.' and "
                                "'-' (item %zu of the list)",
                                OC_KV_NODE_ID_MAX, i + 1);
        }
        memcpy(hosts.nodes[i], nodes[i], strlen(nodes[i]) + 1);
    }
    qsort(hosts.nodes, count, sizeof hosts.nodes[0], compare_nodes);
    for (size_t i = 1; i < count; i++) {
        if (strcmp(hosts.nodes[i - 1], hosts.nodes[i]) == 0) {
            return oc_error_set(err, OC_E_INVALID, "the catalog node '%s' is named twice",
                                hosts.nodes[i]);
        }
    }
    *ret = hosts;
    return 0;
}

bool oc_kv_hosts_alike(const struct oc_kv_hosts *a, const struct oc_kv_hosts *b) {
    return a->count == b->count && a->replicas == b->replicas &&
           memcmp(a->nodes, b->nodes, sizeof a->nodes) == 0;
}

bool oc_kv_hosts_equal(const struct oc_kv_hosts *a, const struct oc_kv_hosts *b) {
    return a->since == b->since && oc_kv_hosts_alike(a, b);
}

bool oc_kv_hosts_contain(const struct oc_kv_hosts *hosts, const char *node_id) {
    return bsearch(node_id, hosts->nodes, hosts->count, sizeof hosts->nodes[0], compare_nodes) !=
           NULL;
}

bool oc_kv_placement_equal(const struct oc_kv_placement_record *a,
                           const struct oc_kv_placement_record *b) {
    return a->generation == b->generation && oc_kv_hosts_equal(&a->current, &b->current) &&
           oc_kv_hosts_equal(&a->next, &b->next);
}

bool oc_kv_placement_follows(const struct oc_kv_placement_record *known,
                             const struct oc_kv_placement_record *found) {
    if (found->generation != known->generation) {
        return found->generation > known->generation || OC_PLANT(KV_OLD_PLACEMENT);
    }
    return oc_kv_placement_equal(known, found);
}

static int check_members(const struct oc_kv_hosts *wanted, const struct oc_kv_member_view *view,
                         struct oc_error *err) {
    for (size_t i = 0; i < wanted->count; i++) {
        const struct oc_kv_member *host =
            oc_kv_member_view_by_node(view, oc_span_str(wanted->nodes[i]));

        if (host != NULL && host->drained) {
            return oc_error_set(err, OC_E_PRECONDITION,
                                "'%s' is drained, or its peers cannot reach it; run `orbitkv drain "
                                "--cancel` there, or check `orbitkv status`",
                                host->node_id);
        }
        if (host == NULL) {
            return oc_error_set(err, OC_E_PRECONDITION, "'%s' is not a member; start it first",
                                wanted->nodes[i]);
        }
    }
    return 0;
}

int oc_kv_placement_begin(const struct oc_kv_placement_record *known,
                          const struct oc_kv_hosts *wanted, const struct oc_kv_member_view *view,
                          struct oc_kv_placement_record *ret, struct oc_error *err) {
    bool cancels = oc_kv_hosts_alike(wanted, &known->current);

    if (known->next.count > 0 ? oc_kv_hosts_alike(wanted, &known->next) : cancels) {
        return oc_error_set(err, OC_E_EXISTS, "this placement is already set");
    }
    if (!cancels && check_members(wanted, view, err) < 0) {
        return OC_E_PRECONDITION;
    }
    *ret = (struct oc_kv_placement_record){.generation = known->generation + 1,
                                           .current = known->current};
    if (!cancels) {
        ret->next = *wanted;
        ret->next.since = ret->generation;
    }
    return 0;
}

void oc_kv_placement_finish(const struct oc_kv_placement_record *known,
                            struct oc_kv_placement_record *ret) {
    OC_CHECK(known->next.count > 0);
    *ret = (struct oc_kv_placement_record){
        .generation = known->generation + 1, .current = known->next, .goal = known->goal};
}
