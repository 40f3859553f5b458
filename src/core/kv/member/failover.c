/* The choice depends only on the placement, the view and the absences, so managers that race
 * propose the same hosts. */
#include "core/kv/member/failover.h"

#include "base/minmax.h"
#include "base/plant.h"

struct host_choice {
    const char *leaving;
    const char *nodes[OC_KV_HOSTS_MAX];
    size_t count;
};

/* `now_ns` if it was present at the last observation. */
static uint64_t absent_since_ns(const struct oc_kv_failover *f, const char *node_id,
                                uint64_t now_ns) {
    for (size_t i = 0; i < f->absent_count; i++) {
        if (strcmp(f->absent[i].node_id, node_id) == 0) {
            return f->absent[i].since_ns;
        }
    }
    return now_ns;
}

static bool stays_away(const struct oc_kv_failover *f, const char *node_id, uint64_t now_ns) {
    uint64_t away_ns = now_ns - absent_since_ns(f, node_id, now_ns);

    return away_ns > f->delay_ns || (away_ns > 0 && OC_PLANT(KV_HASTY_FAILOVER));
}

void oc_kv_failover_observe(struct oc_kv_failover *f, const struct oc_kv_placement_record *known,
                            const struct oc_kv_member_view *view, uint64_t now_ns) {
    const struct oc_kv_hosts *const lists[] = {&known->current, &known->next};
    const struct oc_kv_failover before = *f;

    if (f->generation != known->generation) {
        f->generation = known->generation;
        f->generation_ns = now_ns;
    }
    f->absent_count = 0;
    for (size_t list = 0; view != NULL && list < 2; list++) {
        for (size_t i = 0; i < lists[list]->count; i++) {
            const char *node_id = lists[list]->nodes[i];

            if (oc_kv_member_view_by_node(view, oc_span_str(node_id)) == NULL) {
                struct oc_kv_absence *absence = &f->absent[f->absent_count++];

                memcpy(absence->node_id, node_id, sizeof absence->node_id);
                absence->since_ns = absent_since_ns(&before, node_id, now_ns);
            }
        }
    }
}

static const struct oc_kv_hosts *newest_hosts(const struct oc_kv_placement_record *known) {
    return known->next.count > 0 ? &known->next : &known->current;
}

static struct oc_kv_placement_size goal_of(const struct oc_kv_placement_record *known) {
    const struct oc_kv_hosts *hosts = newest_hosts(known);

    if (known->goal.count > hosts->count) {
        return known->goal;
    }
    return (struct oc_kv_placement_size){hosts->count, hosts->replicas};
}

static bool may_add(const struct host_choice *c, const struct oc_kv_member *member) {
    for (size_t i = 0; i < c->count; i++) {
        if (strcmp(c->nodes[i], member->node_id) == 0) {
            return false;
        }
    }
    return !member->drained && (c->leaving == NULL || strcmp(c->leaving, member->node_id) != 0);
}

/* NULL if there is none. Hosts are often retired in the order of their names, so a hash decides. */
static const char *find_spare(const struct host_choice *c, const struct oc_kv_member_view *view) {
    const char *best = NULL;
    struct oc_span node_id;
    void *item;

    for (size_t at = 0; oc_map_next(&view->by_node, &at, &node_id, &item);) {
        const struct oc_kv_member *member = item;

        if (may_add(c, member) &&
            (best == NULL || oc_hash_key(node_id) > oc_hash_key(oc_span_str(best)))) {
            best = member->node_id;
        }
    }
    return best;
}

static bool has_outgoing_host(const struct host_choice *c, const struct oc_kv_hosts *hosts,
                              const struct oc_kv_member_view *view) {
    for (size_t i = 0; i < hosts->count; i++) {
        const struct oc_kv_member *host =
            oc_kv_member_view_by_node(view, oc_span_str(hosts->nodes[i]));

        if (host != NULL && !may_add(c, host)) {
            return true;
        }
    }
    return false;
}

bool oc_kv_failover_choose(const struct oc_kv_failover *f,
                           const struct oc_kv_placement_record *known,
                           const struct oc_kv_member_view *view, const char *leaving,
                           uint64_t now_ns, struct oc_kv_hosts *ret) {
    const struct oc_kv_hosts *hosts = newest_hosts(known);
    const struct oc_kv_placement_size goal = goal_of(known);
    struct host_choice c = {.leaving = leaving};
    bool is_urgent =
        has_outgoing_host(&c, &known->current, view) || has_outgoing_host(&c, &known->next, view);
    const char *spare;

    for (size_t i = 0; i < hosts->count; i++) {
        const char *node_id = hosts->nodes[i];
        const struct oc_kv_member *host = oc_kv_member_view_by_node(view, oc_span_str(node_id));
        bool is_awaited = host == NULL && !is_urgent && !stays_away(f, node_id, now_ns);

        if (is_awaited || (host != NULL && may_add(&c, host))) {
            c.nodes[c.count++] = node_id;
        }
    }
    while (c.count < goal.count && (spare = find_spare(&c, view)) != NULL) {
        c.nodes[c.count++] = spare;
    }
    return oc_kv_hosts_init(ret, c.nodes, c.count, oc_min(goal.replicas, c.count), NULL) == 0;
}

static bool must_finish(const struct oc_kv_failover *f, const struct oc_kv_placement_record *known,
                        uint64_t now_ns) {
    size_t lost = 0;

    for (size_t i = 0; i < known->current.count; i++) {
        if (stays_away(f, known->current.nodes[i], now_ns)) {
            lost++;
        }
    }
    return known->next.count > 0 && lost >= known->current.replicas &&
           now_ns - f->generation_ns > f->delay_ns;
}

int oc_kv_failover_decide(const struct oc_kv_failover *f,
                          const struct oc_kv_placement_record *known,
                          const struct oc_kv_member_view *view, uint64_t now_ns,
                          struct oc_kv_placement_record *ret, struct oc_error *err) {
    struct oc_kv_hosts wanted;

    if (!oc_kv_failover_choose(f, known, view, NULL, now_ns, &wanted)) {
        return OC_E_EXISTS;
    }
    int r = oc_kv_placement_begin(known, &wanted, view, ret, err);
    if (r == 0) {
        ret->goal = goal_of(known);
    } else if (r == OC_E_EXISTS && must_finish(f, known, now_ns)) {
        oc_kv_placement_finish(known, ret);
        r = 0;
    }
    return r;
}
