/* A view holds the replicas of one owner's inventory in one shard. Each replica is in the table of
 * its view and in a ring with the other replicas of its id, one of which is in the shard's table.
 * Showing or hiding a view changes only its `owner`. */
#include "core/catalog/directory.h"

#include <stdlib.h>

#include "core/member/member.h"

/* A lookup chooses among so many owners, which limits its cost for a block that everyone has. */
#define OWNERS_CONSIDERED 32u

struct oc_kv_view {
    const struct owner *owner; /* NULL while it is hidden */
    struct oc_kv_table table;
    struct oc_list link; /* in the shard's garbage */
};

_Static_assert(sizeof(struct oc_kv_replica) + 5 * sizeof(void *) <= OC_KV_REPLICA_BYTES, "charge");
_Static_assert(sizeof(struct oc_kv_view) <= OC_KV_VIEW_BYTES, "charge");

struct inventory {
    struct oc_kv_view *views[OC_KV_SHARDS]; /* NULL until needed */
    uint64_t missing[OC_KV_SHARDS];         /* blocks that did not fit; may be too high */
};

struct owner {
    struct oc_kv_uuid incarnation;
    struct oc_list link;
    uint64_t generation, next_index;
    bool staging;
    bool whole;
    struct inventory shown, staged;
};

/* ---- replicas and views ---- */

static struct oc_kv_replica *ring_next(const struct oc_kv_replica *r) {
    return OC_CONTAINER(r->ring.next, struct oc_kv_replica, ring);
}

static bool replica_add(struct oc_kv_directory *d, struct oc_kv_view *view, uint64_t id,
                        uint64_t sequence) {
    struct oc_kv_shard *shard = &d->shards[oc_kv_shard(id)];
    struct oc_kv_replica *first = oc_kv_table_find(&shard->keys, id);
    struct oc_kv_replica *r = oc_pool_get_raw(&d->replicas);

    if (r == NULL) {
        return false;
    }
    *r = (struct oc_kv_replica){.id = id, .sequence = sequence, .view = view};
    if (first == NULL) {
        oc_list_init(&r->ring);
        oc_kv_table_add(&shard->keys, r);
    } else {
        oc_list_insert_before(&first->ring, &r->ring);
    }
    oc_kv_table_add(&view->table, r);
    shard->bytes += OC_KV_REPLICA_BYTES;
    shard->replicas += view->owner != NULL;
    return true;
}

static void replica_free(struct oc_kv_directory *d, struct oc_kv_replica *r) {
    struct oc_kv_shard *shard = &d->shards[oc_kv_shard(r->id)];

    if (oc_kv_table_find(&shard->keys, r->id) == r) {
        oc_kv_table_remove(&shard->keys, r);
        if (ring_next(r) != r) {
            oc_kv_table_add(&shard->keys, ring_next(r));
        }
    }
    oc_list_remove(&r->ring);
    oc_kv_table_remove(&r->view->table, r);
    shard->bytes -= OC_KV_REPLICA_BYTES;
    shard->replicas -= r->view->owner != NULL;
    oc_pool_put(&d->replicas, r);
}

static void view_set_owner(struct oc_kv_shard *shard, struct oc_kv_view *view,
                           const struct owner *owner) {
    shard->replicas -= view->owner != NULL ? view->table.count : 0;
    shard->replicas += owner != NULL ? view->table.count : 0;
    view->owner = owner;
}

static void inventory_discard(struct oc_kv_directory *d, struct inventory *inventory) {
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        struct oc_kv_view *view = inventory->views[s];

        if (view != NULL) {
            view_set_owner(&d->shards[s], view, NULL);
            oc_list_push_back(&d->shards[s].garbage, &view->link);
        }
    }
    *inventory = (struct inventory){0};
}

/* Frees one replica or one empty view of the shard's garbage. */
static void reap_one(struct oc_kv_directory *d, struct oc_kv_shard *shard) {
    struct oc_kv_view *view = OC_CONTAINER(shard->garbage.next, struct oc_kv_view, link);
    struct oc_kv_replica *r = oc_kv_table_any(&view->table);

    if (r != NULL) {
        d->reaped_replicas++;
        d->reaped_keys += ring_next(r) == r;
        replica_free(d, r);
    } else {
        oc_list_remove(&view->link);
        OC_CHECK(shard->garbage.next != &view->link);
        shard->bytes -= OC_KV_VIEW_BYTES;
        free(view);
    }
}

bool oc_kv_directory_reap(struct oc_kv_directory *d, size_t steps) {
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        for (; !oc_list_empty(&d->shards[s].garbage); steps--) {
            if (steps == 0) {
                return true;
            }
            reap_one(d, &d->shards[s]);
        }
    }
    return false;
}

/* ---- records ---- */

static struct inventory *target_of(struct owner *o) {
    return o->staging ? &o->staged : &o->shown;
}

static bool make_room(struct oc_kv_directory *d, struct owner *o, unsigned s, uint64_t bytes) {
    struct oc_kv_shard *shard = &d->shards[s];
    struct oc_kv_view *replaced = o->staging ? o->shown.views[s] : NULL;

    while (shard->bytes + bytes > d->shard_budget_bytes) {
        if (!oc_list_empty(&shard->garbage)) {
            reap_one(d, shard);
        } else if (replaced == NULL) {
            return false;
        } else if (replaced->table.count > 0) {
            replica_free(d, oc_kv_table_any(&replaced->table));
        } else {
            oc_list_push_back(&shard->garbage, &OC_TAKE(replaced)->link);
            o->shown.views[s] = NULL;
        }
    }
    return true;
}

static bool insert(struct oc_kv_directory *d, struct owner *o, uint64_t id, uint64_t sequence) {
    unsigned s = oc_kv_shard(id);
    struct oc_kv_view **view = &target_of(o)->views[s];

    if (!make_room(d, o, s, OC_KV_REPLICA_BYTES + (*view == NULL ? OC_KV_VIEW_BYTES : 0))) {
        return false;
    }
    if (*view == NULL) {
        *view = malloc(sizeof **view);
        if (*view == NULL) {
            return false;
        }
        (*view)->owner = o->staging ? NULL : o;
        oc_kv_table_init(&(*view)->table, OC_KV_TABLE_OF_VIEW, d->seed);
        d->shards[s].bytes += OC_KV_VIEW_BYTES;
    }
    return replica_add(d, *view, id, sequence);
}

static void apply_record(struct oc_kv_directory *d, struct owner *o, uint64_t id,
                         uint64_t sequence) {
    struct inventory *inventory = target_of(o);
    unsigned s = oc_kv_shard(id);
    struct oc_kv_view *view = inventory->views[s];
    struct oc_kv_replica *r = view == NULL ? NULL : oc_kv_table_find(&view->table, id);

    if (r != NULL && sequence != 0) {
        r->sequence = sequence;
    } else if (r != NULL) {
        replica_free(d, r);
    } else if (sequence == 0) {
        /* During a snapshot, this may instead be a block that the scan has not reached. */
        inventory->missing[s] -= !o->staging && inventory->missing[s] > 0;
    } else if (!insert(d, o, id, sequence)) {
        inventory->missing[s]++;
        d->shards[s].refused++;
    }
}

/* ---- owners and their streams ---- */

static struct oc_span key_of(const struct oc_kv_uuid *incarnation) {
    return oc_span(incarnation, sizeof *incarnation);
}

static struct owner *owner_new(struct oc_kv_directory *d, const struct oc_kv_uuid *incarnation) {
    struct owner *o = calloc(1, sizeof *o);

    if (o == NULL) {
        return NULL;
    }
    o->incarnation = *incarnation;
    if (oc_map_put(&d->owners_by_incarnation, key_of(&o->incarnation), o, NULL) < 0) {
        free(o);
        return NULL;
    }
    oc_list_push_back(&d->owners, &o->link);
    return o;
}

static void set_whole(struct oc_kv_directory *d, struct owner *o, bool whole) {
    d->whole_owners = d->whole_owners - o->whole + whole;
    o->whole = whole;
}

static void owner_free(struct oc_kv_directory *d, struct owner *o) {
    set_whole(d, o, false);
    inventory_discard(d, &o->shown);
    inventory_discard(d, &o->staged);
    OC_CHECK(oc_map_remove(&d->owners_by_incarnation, key_of(&o->incarnation)) == o);
    oc_list_remove(&o->link);
    free(o);
}

static void commit(struct oc_kv_directory *d, struct owner *o) {
    inventory_discard(d, &o->shown);
    o->shown = o->staged;
    o->staged = (struct inventory){0};
    o->staging = false;
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        if (o->shown.views[s] != NULL) {
            view_set_owner(&d->shards[s], o->shown.views[s], o);
        }
    }
}

static struct oc_kv_ack ack_for(const struct oc_kv_directory *d, struct owner *o) {
    struct oc_kv_ack ack = {0};

    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        uint64_t missing = target_of(o)->missing[s];
        uint64_t free_bytes = d->shard_budget_bytes - d->shards[s].bytes;

        ack.missing += missing;
        ack.has_room |=
            missing > 0 && free_bytes >= missing * OC_KV_REPLICA_BYTES + OC_KV_VIEW_BYTES;
    }
    return ack;
}

/* 0 if the update is the next one, OC_AGAIN if it is the last one. `o` may be NULL. */
static int check_update(const struct oc_kv_directory *d, const struct owner *o,
                        const struct oc_kv_update *u, struct oc_error *err) {
    if (u->generation == 0 || u->count > OC_KV_UPDATE_RECORDS) {
        return oc_error_set(err, OC_E_INVALID,
                            "an update needs a generation and has at most %u records",
                            OC_KV_UPDATE_RECORDS);
    }
    for (size_t i = 0; i < u->count; i++) {
        if ((d->hosted & oc_kv_shard_bit(u->ids[i])) == 0) {
            return oc_error_set(err, OC_E_INVALID, "shard %u is not placed on this manager",
                                oc_kv_shard(u->ids[i]));
        }
    }
    if (u->index == 0 && (o == NULL || u->generation > o->generation)) {
        return OC_OK;
    }
    if (o == NULL || u->generation != o->generation ||
        (u->index != o->next_index && u->index != o->next_index - 1)) {
        return oc_error_set(err, OC_E_ABORTED, "the update is out of order; send a snapshot");
    }
    if (u->index != o->next_index) {
        return OC_AGAIN;
    }
    if (u->commit && !o->staging) {
        return oc_error_set(err, OC_E_INVALID, "there is no snapshot to commit");
    }
    return OC_OK;
}

int oc_kv_directory_apply(struct oc_kv_directory *d, const struct oc_kv_uuid *owner,
                          const struct oc_kv_update *update, struct oc_kv_ack *ret,
                          struct oc_error *err) {
    struct owner *o = oc_map_find(&d->owners_by_incarnation, key_of(owner));
    int r = check_update(d, o, update, err);

    if (r < 0) {
        return r;
    }
    o = o != NULL ? o : owner_new(d, owner);
    if (o == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "the catalog has no room for another owner");
    }
    if (r != OC_AGAIN) {
        if (update->index == 0) {
            inventory_discard(d, &o->staged);
            o->generation = update->generation;
            o->staging = true;
        }
        for (size_t i = 0; i < update->count; i++) {
            apply_record(d, o, update->ids[i], update->sequences[i]);
        }
        if (update->commit) {
            commit(d, o);
        }
        o->next_index = update->index + 1;
    }
    *ret = ack_for(d, o);
    set_whole(d, o, !o->staging && ret->missing == 0);
    d->complete |= d->whole_owners == d->members;
    ret->complete = d->complete;
    return OC_OK;
}

void oc_kv_directory_retain(struct oc_kv_directory *d,
                            bool (*is_member)(void *arg, const struct oc_kv_uuid *owner),
                            void *arg) {
    oc_list_each_safe (link, next, &d->owners) {
        struct owner *o = OC_CONTAINER(link, struct owner, link);

        if (!is_member(arg, &o->incarnation)) {
            owner_free(d, o);
            d->departed_owners++;
        }
    }
}

void oc_kv_directory_doubt(struct oc_kv_directory *d) {
    oc_list_each (link, &d->owners) {
        set_whole(d, OC_CONTAINER(link, struct owner, link), false);
    }
    d->complete = false;
}

void oc_kv_directory_retire(struct oc_kv_directory *d) {
    d->replicas.max_cached = 0;
    oc_list_each_safe (link, next, &d->owners) {
        owner_free(d, OC_CONTAINER(link, struct owner, link));
    }
}

/* ---- lookups ---- */

static uint64_t rank_of(const struct oc_kv_uuid *owner, const struct oc_kv_uuid *requester) {
    return oc_kv_mix(oc_load64(owner->bytes) ^ oc_kv_mix(oc_load64(requester->bytes)));
}

size_t oc_kv_directory_locate(struct oc_kv_directory *d, uint64_t id,
                              const struct oc_kv_uuid *requester,
                              struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]) {
    const struct oc_kv_replica *first = oc_kv_table_find(&d->shards[oc_kv_shard(id)].keys, id);
    struct {
        uint64_t rank;
        const struct oc_kv_replica *replica;
    } best[OC_KV_CANDIDATES_MAX + 1]; /* sorted; the last place takes what falls out */
    size_t count = 0;
    size_t considered = 0;

    for (const struct oc_kv_replica *r = first; r != NULL && considered < OWNERS_CONSIDERED;
         r = ring_next(r) == first ? NULL : ring_next(r)) {
        const struct owner *o = r->view->owner;

        if (o == NULL || oc_kv_uuid_equal(&o->incarnation, requester)) {
            continue;
        }
        uint64_t rank = rank_of(&o->incarnation, requester);
        size_t at = count;
        for (; at > 0 && best[at - 1].rank < rank; at--) {
            best[at] = best[at - 1];
        }
        best[at].rank = rank;
        best[at].replica = r;
        count += count < OC_KV_CANDIDATES_MAX;
        considered++;
    }
    for (size_t i = 0; i < count; i++) {
        ret[i].owner = best[i].replica->view->owner->incarnation;
        ret[i].sequence = best[i].replica->sequence;
    }
    return count;
}

void oc_kv_directory_init(struct oc_kv_directory *d, unsigned hosted, uint64_t budget_bytes,
                          uint64_t seed) {
    *d = (struct oc_kv_directory){.hosted = hosted, .seed = seed};
    d->shard_budget_bytes = hosted == 0 ? 0 : budget_bytes / (unsigned)__builtin_popcount(hosted);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        oc_kv_table_init(&d->shards[s].keys, OC_KV_TABLE_OF_SHARD, seed);
        oc_list_init(&d->shards[s].garbage);
    }
    oc_map_init(&d->owners_by_incarnation, OC_KV_MEMBERS_MAX, seed);
    oc_list_init(&d->owners);
    /* Freed replicas are kept for reuse, within the budget. The C library would merge a million
     * small free chunks in one long step. */
    oc_pool_init(&d->replicas, sizeof(struct oc_kv_replica), 0, SIZE_MAX);
}

void oc_kv_directory_done(struct oc_kv_directory *d) {
    oc_kv_directory_retire(d);
    OC_CHECK(!oc_kv_directory_reap(d, SIZE_MAX));
    oc_map_done(&d->owners_by_incarnation);
    oc_pool_done(&d->replicas);
}
