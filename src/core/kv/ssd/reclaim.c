/* Makes room in a volume. Blocks that were written together mostly leave together, so eviction
 * alone usually empties segments. Entries move only when much of the volume is dead, and only out
 * of a segment of which a quarter is: so at most three bytes move for each byte that is freed. */
#include "core/kv/ssd/index.h"

#include "base/minmax.h"

#define DEAD_PART      8u /* of the data */
#define FILL_MAX       6u /* eighths */
#define STEP_EVICTIONS 2048u
/* Copies on SSD may keep only so many namespaces open, which leaves room for the engines'. */
#define NAMESPACES_MAX (OC_KV_NAMESPACES_MAX / 2)

static const struct oc_kv_volume *volume_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_volume, link);
}

/* The rest of the capacity is for moves. */
static bool fits(const struct oc_kv_volume *v, uint64_t bytes) {
    return v->ceiling == 0 && v->used + bytes <= v->capacity - oc_kv_segment_limit(v);
}

uint64_t oc_kv_ssd_usable_bytes(const struct oc_kv_ssd_index *x) {
    uint64_t bytes = 0;

    oc_list_each (it, &x->volumes) {
        const struct oc_kv_volume *v = volume_of(it);

        if (!v->paused && !v->stalled) {
            bytes += oc_excess(v->capacity - oc_kv_segment_limit(v), v->used - v->data_bytes);
        }
    }
    return bytes - bytes / DEAD_PART;
}

/* A volume can open with no room for moves. Only a write evicts to make that room. */
static bool may_rest(const struct oc_kv_volume *v) {
    return v->ceiling == 0 && v->used <= v->capacity;
}

/* The emptiest segment with at most so many eighths live, or NULL. */
static struct oc_kv_segment *emptiest(const struct oc_kv_volume *v, unsigned most) {
    for (unsigned i = 0; i <= most; i++) {
        if (!oc_list_empty(&v->fills[i])) {
            return OC_CONTAINER(v->fills[i].next, struct oc_kv_segment, volume_link);
        }
    }
    return NULL;
}

/* A volume that exceeds its capacity may grow a little in order to shrink. */
static struct oc_kv_segment *worth_moving(const struct oc_kv_volume *v) {
    struct oc_kv_segment *g = emptiest(v, FILL_MAX);

    if (g == NULL || v->ceiling > 0 || v->live_bytes > v->data_bytes - v->data_bytes / DEAD_PART) {
        return NULL;
    }
    return v->used > v->capacity || v->used + g->live_bytes + g->index_bytes <= v->capacity ? g
                                                                                            : NULL;
}

static bool is_dwarfed(const struct oc_kv_ssd_index *x, const struct oc_kv_volume *v, bool by_any) {
    oc_list_each (it, &x->volumes) {
        if (volume_of(it)->capacity / 2 > v->capacity && (by_any || !volume_of(it)->paused)) {
            return true;
        }
    }
    return false;
}

bool oc_kv_volume_yields(const struct oc_kv_ssd_index *x, const struct oc_kv_volume *v) {
    return is_dwarfed(x, v, false);
}

static bool other_has_room(const struct oc_kv_ssd_index *x, uint64_t bytes, bool even_if_busy) {
    oc_list_each (it, &x->volumes) {
        const struct oc_kv_volume *v = volume_of(it);

        if (!v->paused && (even_if_busy || !v->busy) && fits(v, bytes)) {
            return true;
        }
    }
    return false;
}

bool oc_kv_volume_shrink(struct oc_kv_volume *v) {
    v->ceiling = v->live_bytes > 0 ? v->used : 0;
    oc_list_each (it, &v->fills[0]) {
        const struct oc_kv_segment *g = OC_CONTAINER(it, struct oc_kv_segment, volume_link);

        v->ceiling -= v->ceiling > 0 ? g->data_bytes + g->index_bytes : 0;
    }
    return v->ceiling > 0;
}

/* False if some are left. */
static bool retire_empty(struct oc_kv_ssd_index *x, struct oc_kv_volume *v, struct oc_kv_write *w) {
    for (struct oc_kv_segment *g; (g = emptiest(v, 0)) != NULL;) {
        if (w->retired_count == OC_KV_RETIRED_MAX) {
            return false;
        }
        w->retired[w->retired_count++] = g->id;
        oc_kv_segment_free(x, g);
    }
    v->ceiling = v->used < v->ceiling ? 0 : v->ceiling;
    return true;
}

static double bytes_for_quota(const struct oc_kv_ssd_index *x, size_t share) {
    return (double)oc_kv_store_share(x->store, share)->ssd_bytes /
           (double)(oc_kv_store_share(x->store, share)->quota_bytes + 1);
}

static double namespaces_of(const struct oc_kv_ssd_index *x, size_t share) {
    double rest = (double)oc_kv_store_namespaces(x->store)->count;

    for (size_t i = 1; share == 0 && i < oc_kv_store_share_count(x->store); i++) {
        rest -= (double)oc_kv_store_share(x->store, i)->namespaces;
    }
    if (share > 0) {
        return (double)oc_kv_store_share(x->store, share)->namespaces;
    }
    return rest > 0 ? rest : 0;
}

/* Of the share that has the most by this measure. */
static struct oc_kv_entry *oldest_end(struct oc_kv_ssd_index *x,
                                      double (*measure)(const struct oc_kv_ssd_index *x,
                                                        size_t share)) {
    struct oc_kv_entry *victim = NULL;
    double most = -1;

    for (size_t i = 0; i < oc_kv_store_share_count(x->store); i++) {
        double fill = measure(x, i);
        struct oc_kv_entry *e = fill > most ? oc_kv_entry_victim(x->store, i) : NULL;

        if (e != NULL) {
            most = fill;
            victim = e;
        }
    }
    return victim;
}

/* The last resort, which may cut a chain. */
static struct oc_kv_entry *last_of_emptiest(const struct oc_kv_volume *v) {
    const struct oc_kv_segment *g = emptiest(v, OC_KV_FILL_STEPS);

    return g != NULL ? OC_CONTAINER(g->group.entries.prev, struct oc_kv_entry, link) : NULL;
}

/* The volumes share one order. A small one must not empty the others to reach its own entries. */
static struct oc_kv_entry *victim_for(struct oc_kv_ssd_index *x, const struct oc_kv_volume *v) {
    bool cannot_move = v->live_bytes < v->data_bytes / 2; /* or it would have */
    struct oc_kv_entry *e = cannot_move || is_dwarfed(x, v, true) ? last_of_emptiest(v)
                                                                  : oldest_end(x, bytes_for_quota);

    return e != NULL || fits(v, 0) ? e : last_of_emptiest(v);
}

enum oc_kv_space oc_kv_volume_reclaim(struct oc_kv_ssd_index *x, struct oc_kv_volume *v,
                                      uint64_t bytes, struct oc_kv_write *w) {
    for (size_t count = 0; count < STEP_EVICTIONS && retire_empty(x, v, w); count++) {
        struct oc_kv_entry *e = oc_kv_store_stats(x->store)->entry_namespaces > NAMESPACES_MAX
                                    ? oldest_end(x, namespaces_of)
                                    : NULL;

        if (e == NULL && (bytes > 0 ? fits(v, bytes) : may_rest(v))) {
            return OC_KV_SPACE_FREE;
        }
        if (e == NULL && (w->from = worth_moving(v)) != NULL) {
            return OC_KV_SPACE_MOVE;
        }
        if (e == NULL && fits(v, 0) &&
            (oc_kv_volume_yields(x, v) || other_has_room(x, bytes, false))) {
            return OC_KV_SPACE_LATER;
        }
        if (e == NULL && (e = victim_for(x, v)) == NULL) {
            return other_has_room(x, bytes, true) ? OC_KV_SPACE_LATER : OC_KV_SPACE_NEVER;
        }
        oc_kv_entry_evict(x->store, e);
    }
    oc_kv_ssd_notify(x);
    return OC_KV_SPACE_LATER;
}
