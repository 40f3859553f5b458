/* A view holds the replicas of one owner's inventory in one shard. Each replica is in the table of
 * its view and in a ring with the other replicas of its id, one of which is in the shard's table.
 * Showing or hiding a view changes only the view. */
#include "core/kv/catalog/directory.h"

#include <stdlib.h>

#include "core/kv/catalog/ages.h"
#include "core/kv/member/member.h"

/* A lookup chooses among so many owners, which limits its cost for a block that everyone has. */
#define OWNERS_CONSIDERED 32u
#define PREFETCH_RECORDS  4u
/* Used replicas that are at most this part of their tenant's are kept at any age. */
#define USED_PART 4u
/* Freeing a chunk of replicas takes as long as so many steps of a reap. */
#define CHUNK_STEPS 128u
/* The default budget is this part of the memory outside the pool, where the engines run too. */
#define DEFAULT_PART      8u
#define DEFAULT_MIN_BYTES (UINT64_C(256) << 20)

/* The replicas of one tenant in a view. */
struct part {
    /* By a replica's `used`. The unused ones are in the order of the owner's clock. That stands
     * still while the owner only reads, so the used ones are in the order of `uses`. */
    struct oc_kv_ages ages[2];
    uint32_t uses;
};

struct oc_kv_view {
    struct owner *owner; /* NULL once it is garbage */
    bool shown;          /* it is committed, and counts in the shard's replicas */
    struct oc_kv_table table;
    struct part first, *others; /* of share 0, and of the shares from 1 to `last_share` */
    unsigned last_share;
    struct oc_list link; /* in one of the shard's lists */
};

_Static_assert(sizeof(struct oc_kv_replica) +
                       (2 * sizeof(uint32_t) + sizeof(struct oc_kv_age)) * 3 / 2 <=
                   OC_KV_REPLICA_BYTES,
               "charge");
_Static_assert(sizeof(struct oc_kv_view) <= OC_KV_VIEW_BYTES, "charge");

struct inventory {
    struct oc_kv_view *views[OC_KV_SHARDS]; /* NULL until needed */
    uint64_t missing[OC_KV_SHARDS];         /* blocks that did not fit; may be too high */
};

struct owner {
    struct oc_kv_uuid incarnation;
    struct oc_list link;
    uint64_t generation, next_index;
    uint64_t newest; /* the highest sequence that it has sent */
    bool staging;
    bool whole;
    struct inventory shown, staged;
};

/* ---- replicas and views ---- */

static struct oc_kv_replica *at(const struct oc_kv_directory *d, uint32_t n) {
    return oc_kv_record_at(&d->records, n);
}

static struct oc_kv_view *view_of(struct oc_list *link) {
    return OC_CONTAINER(link, struct oc_kv_view, link);
}

static struct part *part_of(struct oc_kv_view *view, unsigned share) {
    return share == 0 ? &view->first : &view->others[share - 1];
}

static size_t part_size(const struct part *part) {
    return part->ages[false].count + part->ages[true].count;
}

static struct part *largest_part(struct oc_kv_view *view) {
    struct part *largest = &view->first;

    for (unsigned i = 0; i < view->last_share; i++) {
        largest = part_size(&view->others[i]) > part_size(largest) ? &view->others[i] : largest;
    }
    return largest;
}

/* The charge for giving a view, or a new one if it is NULL, a part for this share. */
static uint64_t growth_bytes(const struct oc_kv_view *view, unsigned share) {
    unsigned last = view != NULL ? view->last_share : 0;

    return (view == NULL ? OC_KV_VIEW_BYTES : 0) +
           (share > last ? (share - last) * sizeof(struct part) : 0);
}

static bool view_grow(struct oc_kv_shard *shard, struct oc_kv_view *view, unsigned share) {
    if (share == 0 || share <= view->last_share) {
        return true;
    }
    struct part *others = realloc(view->others, share * sizeof *others);

    if (others == NULL) {
        return false;
    }
    shard->bytes += growth_bytes(view, share);
    view->others = others;
    while (view->last_share < share) {
        others[view->last_share++] = (struct part){0};
    }
    return true;
}

/* A record on its way in. */
struct arrival {
    uint64_t id, sequence;
    uint32_t tick;
    bool used;
    uint8_t share;
};

static struct oc_kv_age next_use(struct oc_kv_directory *d, struct part *part, uint32_t n) {
    oc_kv_ages_limit(&part->ages[true], &d->records, ++part->uses);
    return (struct oc_kv_age){part->uses, n};
}

static bool replica_add(struct oc_kv_directory *d, struct oc_kv_view *view, struct arrival a) {
    struct oc_kv_shard *shard = &d->shards[oc_kv_shard(a.id)];
    uint32_t first = oc_kv_table_find(&shard->keys, a.id);
    struct part *part = part_of(view, a.share);
    uint32_t n = oc_kv_ages_reserve(&part->ages[a.used]) ? oc_kv_records_get(&d->records) : 0;

    if (n == 0) {
        return false;
    }
    struct oc_kv_replica *r = at(d, n);
    *r = (struct oc_kv_replica){.id = a.id,
                                .sequence = a.sequence & OC_KV_SEQUENCE_MASK,
                                .share = a.share & OC_KV_SHARE_MASK,
                                .view = view,
                                .tick = a.tick,
                                .used = a.used};
    r->ring_next = first != 0 ? first : n;
    r->ring_prev = first != 0 ? at(d, first)->ring_prev : n;
    at(d, r->ring_prev)->ring_next = at(d, r->ring_next)->ring_prev = n;
    if (first == 0) {
        oc_kv_table_add(&shard->keys, n);
    }
    oc_kv_table_add(&view->table, n);
    oc_kv_ages_add(&part->ages[a.used], &d->records,
                   a.used ? next_use(d, part, n) : (struct oc_kv_age){a.tick, n});
    shard->bytes += OC_KV_REPLICA_BYTES;
    if (view->shown) {
        shard->replicas++;
    }
    return true;
}

static void replica_free(struct oc_kv_directory *d, uint32_t n) {
    const struct oc_kv_replica *r = at(d, n);
    struct oc_kv_shard *shard = &d->shards[oc_kv_shard(r->id)];

    if (r->ring_next == n) {
        oc_kv_table_remove(&shard->keys, n);
    } else if (oc_kv_table_find(&shard->keys, r->id) == n) {
        oc_kv_table_remove(&shard->keys, n);
        oc_kv_table_add(&shard->keys, r->ring_next);
    }
    at(d, r->ring_prev)->ring_next = r->ring_next;
    at(d, r->ring_next)->ring_prev = r->ring_prev;
    oc_kv_table_remove(&r->view->table, n);
    oc_kv_ages_remove(&part_of(r->view, r->share)->ages[r->used], &d->records, r->position);
    shard->bytes -= OC_KV_REPLICA_BYTES;
    if (r->view->shown) {
        shard->replicas--;
    }
    oc_kv_records_put(&d->records, n);
}

/* Without memory the use is not noted. */
static void replica_use(struct oc_kv_directory *d, uint32_t n) {
    struct oc_kv_replica *r = at(d, n);
    struct oc_kv_ages *ages = part_of(r->view, r->share)->ages;
    const struct oc_kv_age age = next_use(d, part_of(r->view, r->share), n);

    r->tick = oc_kv_tick(r->view->owner->newest);
    if (r->used) {
        oc_kv_ages_set(&ages[true], &d->records, r->position, age);
    } else if (oc_kv_ages_reserve(&ages[true])) {
        oc_kv_ages_remove(&ages[false], &d->records, r->position);
        oc_kv_ages_add(&ages[true], &d->records, age);
        r->used = true;
    }
}

static void set_whole(struct oc_kv_directory *d, struct owner *o, bool whole) {
    if (whole && !o->whole) {
        d->whole_owners++;
    } else if (!whole && o->whole) {
        d->whole_owners--;
    }
    o->whole = whole;
}

static void view_show(struct oc_kv_shard *shard, struct oc_kv_view *view, bool shown) {
    shard->replicas -= view->shown ? view->table.count : 0;
    shard->replicas += shown ? view->table.count : 0;
    view->shown = shown;
}

static void view_discard(struct oc_kv_shard *shard, struct oc_kv_view *view) {
    view_show(shard, view, false);
    view->owner = NULL;
    oc_list_remove(&view->link);
    oc_list_push_back(&shard->garbage, &view->link);
}

static void inventory_discard(struct oc_kv_directory *d, struct inventory *inventory) {
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        if (inventory->views[s] != NULL) {
            view_discard(&d->shards[s], inventory->views[s]);
        }
    }
    *inventory = (struct inventory){0};
}

/* Frees one replica or one empty view of the shard's garbage. */
static void reap_one(struct oc_kv_directory *d, struct oc_kv_shard *shard) {
    struct oc_kv_view *view = view_of(shard->garbage.next);
    const struct part *part = largest_part(view);
    const struct oc_kv_ages *ages = &part->ages[part->ages[true].count > 0];

    if (ages->count > 0) {
        uint32_t n = oc_kv_age_at(ages, ages->count - 1)->replica;

        d->reaped_replicas++;
        if (at(d, n)->ring_next == n) {
            d->reaped_keys++;
        }
        replica_free(d, n);
    } else {
        oc_list_remove(&view->link);
        OC_CHECK(shard->garbage.next != &view->link);
        shard->bytes -= growth_bytes(NULL, view->last_share);
        for (unsigned i = 0; i <= view->last_share; i++) {
            /* They may have reserved room for a replica that got no memory. */
            oc_kv_ages_done(&part_of(view, i)->ages[false]);
            oc_kv_ages_done(&part_of(view, i)->ages[true]);
        }
        free(view->others);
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
    return d->retired && d->records.live == 0 &&
           oc_kv_records_release(&d->records, steps / CHUNK_STEPS + 1);
}

/* ---- a full shard ---- */

static uint32_t last_tick(const struct oc_kv_directory *d, uint32_t n) {
    return oc_kv_tick_limited(at(d, n)->tick, oc_kv_tick(at(d, n)->view->owner->newest));
}

/* The replica that a view which is not empty gives up first. */
static uint32_t least_valuable(const struct oc_kv_directory *d, struct oc_kv_view *view) {
    const struct part *part = largest_part(view);
    const struct oc_kv_ages *unused = &part->ages[false], *used = &part->ages[true];
    bool take_used =
        unused->count == 0 || (used->count > part_size(part) / USED_PART &&
                               oc_kv_tick_before(last_tick(d, oc_kv_age_at(used, 0)->replica),
                                                 oc_kv_age_at(unused, 0)->tick));

    return oc_kv_age_at(&part->ages[take_used], 0)->replica;
}

/* A snapshot takes from its own owner first. */
static void shrink_replaced(struct oc_kv_directory *d, const struct owner *o, unsigned s) {
    struct oc_kv_view *view = o->staging && o->shown.views[s] != NULL
                                  ? o->shown.views[s]
                                  : view_of(d->shards[s].replaced.next);

    if (view->table.count > 0) {
        replica_free(d, least_valuable(d, view));
    } else {
        view->owner->shown.views[s] = NULL;
        view_discard(&d->shards[s], view);
    }
}

/* Each call compares the largest view so far with the next one in turn, so its cost does not grow
 * with the number of owners. `own` wins a tie. Either it or the result can be NULL. */
static struct oc_kv_view *largest_view(struct oc_kv_shard *shard, struct oc_kv_view *own) {
    if (oc_list_empty(&shard->views)) {
        return NULL;
    }
    struct oc_kv_view *largest = view_of(shard->views.next), *next = view_of(shard->views.prev);
    if (next != largest) {
        oc_list_remove(&next->link);
        if (next->table.count > largest->table.count) {
            oc_list_push_front(&shard->views, &next->link);
            largest = next;
        } else {
            oc_list_insert_before(largest->link.next, &next->link);
        }
    }
    return own != NULL && own->table.count >= largest->table.count ? own : largest;
}

/* Drops a replica for the arrival. False if the arrival is the one to leave out. */
static bool drop_one(struct oc_kv_directory *d, struct oc_kv_view *own, struct arrival a) {
    unsigned s = oc_kv_shard(a.id);
    struct oc_kv_shard *shard = &d->shards[s];
    struct oc_kv_view *view = largest_view(shard, own);

    if (view == NULL || view->table.count == 0) {
        return false;
    }
    uint32_t victim = least_valuable(d, view);
    if (view == own && at(d, victim)->share == a.share &&
        oc_kv_tick_before(a.tick, last_tick(d, victim))) {
        return false;
    }
    replica_free(d, victim);
    (view->shown ? &view->owner->shown : &view->owner->staged)->missing[s]++;
    set_whole(d, view->owner, false);
    shard->refused++;
    shard->dropped++;
    return true;
}

/* ---- records ---- */

static struct inventory *target_of(struct owner *o) {
    return o->staging ? &o->staged : &o->shown;
}

static bool make_room(struct oc_kv_directory *d, struct owner *o, struct arrival a) {
    unsigned s = oc_kv_shard(a.id);
    struct oc_kv_shard *shard = &d->shards[s];
    struct oc_kv_view *own = target_of(o)->views[s];
    uint64_t bytes = OC_KV_REPLICA_BYTES + growth_bytes(own, a.share);

    while (shard->bytes + bytes > d->shard_budget_bytes) {
        if (!oc_list_empty(&shard->garbage)) {
            reap_one(d, shard);
        } else if (!oc_list_empty(&shard->replaced)) {
            shrink_replaced(d, o, s);
        } else if (!drop_one(d, own, a)) {
            return false;
        }
    }
    return true;
}

static bool insert(struct oc_kv_directory *d, struct owner *o, struct arrival a) {
    unsigned s = oc_kv_shard(a.id);
    struct oc_kv_view **view = &target_of(o)->views[s];

    if (!make_room(d, o, a)) {
        return false;
    }
    if (*view == NULL) {
        *view = malloc(sizeof **view);
        if (*view == NULL) {
            return false;
        }
        **view = (struct oc_kv_view){.owner = o, .shown = !o->staging};
        oc_kv_table_init(&(*view)->table, OC_KV_TABLE_OF_VIEW, &d->records, d->seed);
        oc_list_push_back(&d->shards[s].views, &(*view)->link);
        d->shards[s].bytes += OC_KV_VIEW_BYTES;
    }
    return view_grow(&d->shards[s], *view, a.share) && replica_add(d, *view, a);
}

static void apply_record(struct oc_kv_directory *d, struct owner *o, uint64_t id, uint64_t sequence,
                         uint8_t share) {
    struct inventory *inventory = target_of(o);
    unsigned s = oc_kv_shard(id);
    struct oc_kv_view *view = inventory->views[s];
    uint32_t n = view == NULL ? 0 : oc_kv_table_find(&view->table, id);
    bool used = !o->staging && sequence != 0 && sequence <= o->newest;

    o->newest = sequence > o->newest ? sequence : o->newest;
    if (view != NULL && sequence != 0) { /* Idle tenants get their turns too. */
        struct part *part = part_of(view, (uint8_t)(sequence % (view->last_share + 1)));

        oc_kv_ages_limit(&part->ages[false], &d->records, oc_kv_tick(o->newest));
    }
    if (n != 0 && sequence != 0) {
        at(d, n)->sequence = sequence & OC_KV_SEQUENCE_MASK;
        replica_use(d, n);
        return;
    }
    if (n != 0) {
        replica_free(d, n);
        return;
    }
    /* During a snapshot, a removal may instead be of a block that the scan has not reached. */
    if ((used || (sequence == 0 && !o->staging)) && inventory->missing[s] > 0) {
        inventory->missing[s]--;
    }
    const struct arrival a = {id, sequence, oc_kv_tick(used ? o->newest : sequence), used, share};
    if (sequence != 0 && !insert(d, o, a)) {
        inventory->missing[s]++;
        d->shards[s].refused++;
    }
}

static void prefetch(struct oc_kv_directory *d, struct owner *o, uint64_t id, bool replica) {
    struct oc_kv_view *view = target_of(o)->views[oc_kv_shard(id)];

    oc_kv_table_prefetch(&d->shards[oc_kv_shard(id)].keys, id, replica);
    if (view != NULL) {
        oc_kv_table_prefetch(&view->table, id, replica);
    }
}

/* A record costs little besides its cache misses, so those of the next records start early. */
static void apply_records(struct oc_kv_directory *d, struct owner *o,
                          const struct oc_kv_update *u) {
    for (size_t i = 0; i < u->count; i++) {
        if (i + PREFETCH_RECORDS < u->count) {
            prefetch(d, o, u->ids[i + PREFETCH_RECORDS], false);
            prefetch(d, o, u->ids[i + PREFETCH_RECORDS / 2], true);
        }
        apply_record(d, o, u->ids[i], u->sequences[i], u->shares != NULL ? u->shares[i] : 0);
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

static void owner_free(struct oc_kv_directory *d, struct owner *o) {
    set_whole(d, o, false);
    inventory_discard(d, &o->shown);
    inventory_discard(d, &o->staged);
    OC_CHECK(oc_map_remove(&d->owners_by_incarnation, key_of(&o->incarnation)) == o);
    oc_list_remove(&o->link);
    free(o);
}

static void begin_snapshot(struct oc_kv_directory *d, struct owner *o, uint64_t generation) {
    inventory_discard(d, &o->staged);
    o->generation = generation;
    o->staging = true;
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        if (o->shown.views[s] != NULL) {
            oc_list_remove(&o->shown.views[s]->link);
            oc_list_push_back(&d->shards[s].replaced, &o->shown.views[s]->link);
        }
    }
}

static void commit(struct oc_kv_directory *d, struct owner *o) {
    inventory_discard(d, &o->shown);
    o->shown = o->staged;
    o->staged = (struct inventory){0};
    o->staging = false;
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        if (o->shown.views[s] != NULL) {
            view_show(&d->shards[s], o->shown.views[s], true);
        }
    }
}

/* A snapshot brings back whole prefixes only if every shard that lacks records can take them. A
 * host that hovers around its budget thus asks for none. */
static struct oc_kv_ack ack_for(const struct oc_kv_directory *d, struct owner *o) {
    struct oc_kv_ack ack = {0};
    bool blocked = false;

    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        uint64_t missing = target_of(o)->missing[s];
        uint64_t free_bytes = d->shard_budget_bytes - d->shards[s].bytes;
        bool tight =
            free_bytes < d->shard_budget_bytes / 4 + OC_KV_VIEW_BYTES + OC_KV_REPLICA_BYTES;

        ack.missing += missing;
        if (tight) {
            ack.wants_uses = true;
        }
        if (missing > 0 && tight && free_bytes < missing * OC_KV_REPLICA_BYTES + OC_KV_VIEW_BYTES) {
            blocked = true;
        }
    }
    ack.has_room = ack.missing > 0 && !blocked;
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
        if (u->sequences[i] > OC_KV_SEQUENCE_MASK ||
            (u->shares != NULL && u->shares[i] > OC_KV_SHARE_MASK)) {
            return oc_error_set(err, OC_E_INVALID, "a sequence or a tenant's number is too large");
        }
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
            begin_snapshot(d, o, update->generation);
        }
        apply_records(d, o, update);
        if (update->commit) {
            commit(d, o);
        }
        o->next_index = update->index + 1;
    }
    *ret = ack_for(d, o);
    set_whole(d, o, !o->staging && ret->missing == 0);
    if (d->whole_owners == d->members) {
        d->complete = true;
    }
    ret->complete = d->complete;
    return OC_OK;
}

bool oc_kv_directory_has_whole(const struct oc_kv_directory *d, const struct oc_kv_uuid *owner) {
    const struct owner *o = oc_map_find(&d->owners_by_incarnation, key_of(owner));

    return o != NULL && o->whole;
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
    d->retired = true;
    oc_list_each_safe (link, next, &d->owners) {
        owner_free(d, OC_CONTAINER(link, struct owner, link));
    }
}

/* ---- lookups ---- */

static uint64_t rank_of(const struct oc_kv_uuid *owner, const struct oc_kv_uuid *requester) {
    return oc_kv_mix(oc_load64(owner->bytes) ^ oc_kv_mix(oc_load64(requester->bytes)));
}

/* A snapshot's record is newer than that of the inventory which it will replace. */
static bool is_newest(const struct oc_kv_view *view, uint64_t id) {
    if (view->owner == NULL) {
        return false;
    }
    struct oc_kv_view *staged = view->owner->staged.views[oc_kv_shard(id)];

    return staged == NULL || staged == view || oc_kv_table_find(&staged->table, id) == 0;
}

size_t oc_kv_directory_locate(struct oc_kv_directory *d, uint64_t id,
                              const struct oc_kv_uuid *requester,
                              struct oc_kv_candidate ret[OC_KV_CANDIDATES_MAX]) {
    uint32_t first = oc_kv_table_find(&d->shards[oc_kv_shard(id)].keys, id);
    struct {
        uint64_t rank;
        uint32_t replica;
    } best[OC_KV_CANDIDATES_MAX + 1]; /* sorted; the last place takes what falls out */
    size_t count = 0;
    size_t considered = 0;

    for (uint32_t n = first; n != 0 && considered < OWNERS_CONSIDERED;
         n = at(d, n)->ring_next == first ? 0 : at(d, n)->ring_next) {
        const struct oc_kv_view *view = at(d, n)->view;

        if (!is_newest(view, id) || oc_kv_uuid_equal(&view->owner->incarnation, requester)) {
            continue;
        }
        uint64_t rank = rank_of(&view->owner->incarnation, requester);
        size_t place = count;
        for (; place > 0 && best[place - 1].rank < rank; place--) {
            best[place] = best[place - 1];
        }
        best[place].rank = rank;
        best[place].replica = n;
        if (count < OC_KV_CANDIDATES_MAX) {
            count++;
        }
        considered++;
    }
    for (size_t i = 0; i < count; i++) {
        ret[i].owner = at(d, best[i].replica)->view->owner->incarnation;
        ret[i].sequence = at(d, best[i].replica)->sequence;
        replica_use(d, best[i].replica);
    }
    return count;
}

uint64_t oc_kv_directory_default_budget(uint64_t memory_bytes, uint64_t pool_bytes) {
    uint64_t bytes = memory_bytes > pool_bytes ? (memory_bytes - pool_bytes) / DEFAULT_PART : 0;

    return bytes > DEFAULT_MIN_BYTES ? bytes : DEFAULT_MIN_BYTES;
}

void oc_kv_directory_init(struct oc_kv_directory *d, unsigned hosted, uint64_t budget_bytes,
                          uint64_t seed) {
    *d = (struct oc_kv_directory){.hosted = hosted, .seed = seed};
    d->shard_budget_bytes = hosted == 0 ? 0 : budget_bytes / (unsigned)__builtin_popcount(hosted);
    for (unsigned s = 0; s < OC_KV_SHARDS; s++) {
        oc_kv_table_init(&d->shards[s].keys, OC_KV_TABLE_OF_SHARD, &d->records, seed);
        oc_list_init(&d->shards[s].views);
        oc_list_init(&d->shards[s].replaced);
        oc_list_init(&d->shards[s].garbage);
    }
    oc_map_init(&d->owners_by_incarnation, OC_KV_MEMBERS_MAX, seed);
    oc_list_init(&d->owners);
}

void oc_kv_directory_done(struct oc_kv_directory *d) {
    oc_kv_directory_retire(d);
    OC_CHECK(!oc_kv_directory_reap(d, SIZE_MAX));
    oc_map_done(&d->owners_by_incarnation);
}
