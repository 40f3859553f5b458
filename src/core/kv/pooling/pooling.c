/* An eviction cannot wait for the network, so blocks move ahead of it: a share keeps some room for
 * its next requests. Room that peers have anyway is divided freely. Room for which a peer must
 * evict makes the pool smaller, so there is less of that. */
#include "core/kv/pooling/pooling.h"

#include <stdlib.h>

#include "base/minmax.h"
#include "base/plant.h"

/* Parts of a share's capacity. */
#define ROOM_PART    4u  /* the room that it seeks where peers have more */
#define RESERVE_PART 32u /* the room for which peers evict; a request of this size never waits */
#define WANTED_PART  8u  /* the most room that a request waits for at a time */
#define STEP_PART    64u /* the least that is worth a message */
/* A block displaces only those that are so many times as old. */
#define COLDER      1.1
#define USED_MAX    65536u
#define STEP_BLOCKS 1024u  /* that one call passes */
#define CLIMB_MAX   16384u /* links may form a cycle */

static struct oc_kv_block *parent_of(const struct oc_kv_block *b) {
    return oc_kv_node_has_parent(&b->node) ? oc_kv_store_find_code(b->ns->store, b->node.parent)
                                           : NULL;
}

static bool is_readable(const struct oc_kv_block *b) {
    return b != NULL && b->state == OC_KV_SEALED && !b->ns->dropped;
}

static uint32_t coldness(const struct oc_kv_order *o, uint32_t idle_since, bool reused) {
    return (uint32_t)((double)(o->clock - idle_since) / (reused ? o->weight : 1));
}

/* ---- offers ---- */

void oc_kv_offer_init(struct oc_kv_offer *o) {
    oc_list_init(&o->link);
    o->ns = NULL;
    o->count = 0;
}

void oc_kv_offer_clear(struct oc_kv_offer *o) {
    if (o->ns != NULL) {
        oc_kv_namespace_unref(o->ns->store, o->ns);
    }
    oc_list_remove(&o->link);
    oc_kv_offer_init(o);
}

uint64_t oc_kv_offer_remove_promised(struct oc_kv_offer *o) {
    size_t count = o->count;

    o->count = 0;
    for (size_t i = 0; i < count; i++) {
        if (!o->blocks[i].promised) {
            o->blocks[o->count++] = o->blocks[i];
        }
    }
    return (count - o->count) * o->ns->block_bytes;
}

static bool fits(const struct oc_kv_offer *o, const struct oc_kv_block *b) {
    return o->count < OC_KV_OFFER_BLOCKS && (o->ns == NULL || o->ns == b->ns);
}

/* The block gets the age of `dated`. */
static void add(struct oc_kv_offer *o, const struct oc_kv_block *b,
                const struct oc_kv_node *dated) {
    const struct oc_kv_block *parent = parent_of(b);
    struct oc_kv_offered *e = &o->blocks[o->count++];

    b->ns->refs += o->ns == NULL;
    o->ns = b->ns;
    e->code = b->node.code;
    e->idle_since = dated->idle_since;
    e->reused = dated->reused;
    e->promised = e->voided = false;
    e->hash_len = b->hash_len;
    memcpy(e->hash, oc_kv_block_hash(b).p, e->hash_len);
    e->parent_len = parent != NULL ? parent->hash_len : 0;
    if (parent != NULL) {
        memcpy(e->parent, oc_kv_block_hash(parent).p, e->parent_len);
    }
}

static void reverse(struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count / 2; i++) {
        const struct oc_kv_offered first = o->blocks[i];

        o->blocks[i] = o->blocks[o->count - 1 - i];
        o->blocks[o->count - 1 - i] = first;
    }
}

/* This store's copy of a block of the offer, or NULL. */
static struct oc_kv_block *copy_of(const struct oc_kv_offer *o, size_t i) {
    struct oc_kv_block *b =
        oc_kv_store_find(o->ns->store, o->ns, oc_span(o->blocks[i].hash, o->blocks[i].hash_len));

    return is_readable(b) ? b : NULL;
}

bool oc_kv_offer_intact(const struct oc_kv_offer *o) {
    return o->count > 0 && copy_of(o, 0) != NULL;
}

static void set_age(struct oc_kv_block *b, const struct oc_kv_offered *e) {
    b->node.reused |= e->reused;
    oc_kv_block_set_last_use(b, e->idle_since);
}

/* ---- events ---- */

static void wake_requests(const struct oc_kv_pooling *p) {
    if (p->on_room != NULL) {
        p->on_room(p->on_room_arg);
    }
}

void oc_kv_pooling_hear(struct oc_kv_pooling *p, uint64_t clock) {
    if (clock > p->clock && clock <= INT64_MAX) {
        /* A new manager's blocks are not as old as the cluster. */
        oc_kv_store_age(
            p->store,
            (uint32_t)oc_min(clock - p->clock, oc_kv_store_stats(p->store)->blocks + STEP_BLOCKS));
        p->clock = clock;
    }
    if (!p->active) {
        p->active = true;
        p->on_work(p, true);
    }
}

struct oc_kv_need oc_kv_pooling_need(const struct oc_kv_pooling *p, size_t share, bool draining) {
    const struct oc_kv_store *s = p->store;
    const struct oc_kv_share *own = oc_kv_store_share(s, share);
    uint64_t capacity = share != 0
                            ? own->quota_bytes
                            : oc_kv_store_capacity(s) - oc_kv_store_used(s) + own->used_bytes;

    return (struct oc_kv_need){capacity, oc_excess(capacity + own->surplus_bytes, own->used_bytes),
                               draining, p->shares[share].wanted_bytes};
}

/* It asks before it needs any, which tells the peers to send their notices. */
static bool wants_room(const struct oc_kv_pooling *p, size_t share, struct oc_kv_need need) {
    if (need.wanted_bytes > 0) {
        return need.room_bytes < need.wanted_bytes;
    }
    return need.room_bytes < need.capacity_bytes / 2 &&
           p->shares[share].admitted_bytes >= need.capacity_bytes / STEP_PART;
}

static void note_used(struct oc_kv_pooling *p, const struct oc_kv_block *b) {
    const struct oc_kv_need need = oc_kv_pooling_need(p, b->node.share, false);

    p->used_first += p->used_end - p->used_first == USED_MAX;
    p->used[p->used_end++ % USED_MAX] = b->node.code;
    p->used_bytes += b->extent.bytes;
    p->shares[b->node.share].admitted_bytes += b->extent.bytes;
    p->active |= need.room_bytes < need.capacity_bytes / 2;
    if (p->active) {
        p->on_work(p, p->used_bytes >= need.capacity_bytes / STEP_PART ||
                          wants_room(p, b->node.share, need));
    }
}

static void on_sealed(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;
    struct oc_kv_block *b = e->block;
    int64_t *credit = &p->shares[b->node.share].credit_bytes;

    if (b->guest) {
        return;
    }
    p->clock++;
    oc_kv_store_age(p->store, 1);
    if (!b->node.backed && *credit < (int64_t)oc_kv_store_capacity(p->store)) {
        *credit += (int64_t)b->ns->block_bytes;
    }
    b->node.idle_since = oc_kv_store_order(p->store, b->node.share)->clock;
    oc_kv_block_set_surplus(b, false);
    note_used(p, b);
}

static void on_kept(void *pooling, const struct oc_kv_store_event *e) {
    note_used(pooling, e->block);
}

/* A promise holds until the block's turn to be evicted. A drop removes the peers' copies too. */
static void on_removal(void *pooling, const struct oc_kv_store_event *e) {
    struct oc_kv_pooling *p = pooling;
    bool early = e->why != OC_KV_REMOVE_EVICTED && e->why != OC_KV_REMOVE_DROPPED;

    if (early && e->block->promised && !e->block->node.surplus && !OC_PLANT(KV_NO_REVOCATION)) {
        p->revoked = true;
        p->on_work(p, true);
    }
}

int oc_kv_pooling_init(struct oc_kv_pooling *p, struct oc_kv_store *s,
                       void (*on_work)(struct oc_kv_pooling *p, bool urgent)) {
    *p = (struct oc_kv_pooling){.store = s, .on_work = on_work};
    if ((p->used = malloc(USED_MAX * sizeof *p->used)) == NULL) {
        return OC_E_EXHAUSTED;
    }
    oc_list_init(&p->questions);
    oc_kv_store_set_external_clock(s, true);
    oc_kv_store_listen(s, OC_KV_ON_SEALED, &p->sealed, on_sealed, p);
    oc_kv_store_listen(s, OC_KV_ON_KEPT, &p->kept, on_kept, p);
    oc_kv_store_listen(s, OC_KV_ON_REMOVAL, &p->removal, on_removal, p);
    return 0;
}

void oc_kv_pooling_done(struct oc_kv_pooling *p) {
    OC_CHECK(oc_list_empty(&p->questions));
    oc_kv_store_set_external_clock(p->store, false);
    oc_kv_listener_stop(&p->sealed);
    oc_kv_listener_stop(&p->kept);
    oc_kv_listener_stop(&p->removal);
    p->alone = true;
    free(OC_TAKE(p->used));
}

uint64_t oc_kv_pooling_surplus_bytes(const struct oc_kv_pooling *p) {
    uint64_t bytes = 0;

    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        bytes += oc_kv_store_share(p->store, i)->surplus_bytes;
    }
    return bytes;
}

/* ---- duplicates ---- */

bool oc_kv_pooling_take_used(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    uint64_t first = p->used_first, end = oc_min(p->used_end, first + STEP_BLOCKS);

    p->used_bytes = 0;
    for (uint64_t at = first; p->active && at < end && o->count < OC_KV_OFFER_BLOCKS; at++) {
        const struct oc_kv_block *b = oc_kv_store_find_code(p->store, p->used[at % USED_MAX]);

        if (is_readable(b) && !b->node.surplus) {
            if (!fits(o, b)) {
                continue;
            }
            add(o, b, &b->node);
        }
        p->used[at % USED_MAX] = p->used[p->used_first++ % USED_MAX];
    }
    return p->used_first > first;
}

static bool may_yield(const struct oc_kv_block *b) {
    return b != NULL && !b->node.surplus && b->leases == 0 && !b->retained &&
           (b->restores < OC_KV_HOT_RESTORES || OC_PLANT(KV_HOT_YIELDS));
}

void oc_kv_pooling_ask(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    size_t count = o->count;

    o->count = 0;
    for (size_t i = 0; i < count; i++) {
        const struct oc_kv_block *b = copy_of(o, i);

        if (may_yield(b)) {
            add(o, b, &b->node);
        }
    }
    oc_list_push_back(&p->questions, &o->link);
}

void oc_kv_pooling_yield(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    for (size_t i = o->count; i-- > 0;) {
        struct oc_kv_block *b = copy_of(o, i);

        if (o->blocks[i].promised && !o->blocks[i].voided && may_yield(b)) {
            oc_kv_block_set_surplus(b, true);
        }
    }
    wake_requests(p);
}

/* False if the block must not be promised, because an answer may still make it surplus. */
static bool void_questions(struct oc_kv_pooling *p, uint64_t code, bool senior) {
    oc_list_each (it, &p->questions) {
        struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        for (struct oc_kv_offered *e = o->blocks; e < o->blocks + o->count; e++) {
            if (e->code == code && !e->voided && !senior) {
                return false;
            }
            e->voided |= e->code == code;
        }
    }
    return true;
}

void oc_kv_pooling_promise(struct oc_kv_pooling *p, struct oc_kv_offer *o, bool senior) {
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_offered *e = &o->blocks[i];
        struct oc_kv_block *b = copy_of(o, i);

        e->promised = b != NULL && !b->node.lost &&
                      (!b->node.surplus || OC_PLANT(KV_SURPLUS_PROMISES)) &&
                      (OC_PLANT(KV_BOTH_YIELD) || void_questions(p, e->code, senior));
        if (!e->promised) {
            continue;
        }
        b->promised = true;
        if ((int32_t)(e->idle_since - b->node.idle_since) > 0) {
            set_age(b, e); /* it stands for both copies now */
        }
    }
}

void oc_kv_pooling_recheck(struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store) && !OC_PLANT(KV_NO_RECHECK); i++) {
        uint64_t bytes = oc_kv_store_share(p->store, i)->surplus_bytes;

        /* Lost blocks are in the same queue. */
        p->shares[i].unconfirmed_bytes = bytes > 0 ? bytes + oc_kv_store_lost_bytes(p->store) : 0;
    }
}

void oc_kv_pooling_hear_revocation(struct oc_kv_pooling *p) {
    oc_list_each (it, &p->questions) {
        struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        for (size_t i = 0; i < o->count; i++) {
            o->blocks[i].voided = true;
        }
    }
    oc_kv_pooling_recheck(p);
    p->on_work(p, true);
}

bool oc_kv_pooling_take_unconfirmed(struct oc_kv_pooling *p, struct oc_kv_offer *o) {
    struct oc_kv_store *s = p->store;
    size_t share = 0;

    while (p->shares[share].unconfirmed_bytes == 0) {
        if (++share == oc_kv_store_share_count(s)) {
            return false;
        }
    }
    uint64_t *left = &p->shares[share].unconfirmed_bytes;
    for (size_t i = 0; *left > 0 && i < OC_KV_OFFER_BLOCKS; i++) {
        struct oc_kv_node *n = oc_kv_order_first(oc_kv_store_order(s, share), OC_KV_LOST);

        if (n == NULL) {
            *left = 0;
        } else if (fits(o, oc_kv_block_of(n))) {
            *left = oc_excess(*left, oc_kv_block_of(n)->extent.bytes);
            if (n->surplus) {
                add(o, oc_kv_block_of(n), n);
            }
            oc_kv_block_requeue(oc_kv_block_of(n));
        }
    }
    reverse(o);
    return true;
}

/* ---- moves ---- */

/* The kept block that is evicted last, or NULL. With empty queues, one before pinned blocks. */
static struct oc_kv_block *warmest(const struct oc_kv_store *s, size_t share) {
    const struct oc_kv_order *o = oc_kv_store_order(s, share);
    struct oc_kv_node *best = NULL;

    for (size_t place = 0; place < (best != NULL ? OC_KV_LOST : OC_KV_PINNED); place++) {
        if (place != OC_KV_LOST && !oc_list_empty(&o->lists[place])) {
            struct oc_kv_node *n = OC_CONTAINER(o->lists[place].prev, struct oc_kv_node, link);

            if (best == NULL || coldness(o, n->idle_since, n->reused) <
                                    coldness(o, best->idle_since, best->reused)) {
                best = n;
            }
        }
    }
    return best != NULL ? oc_kv_block_of(best) : NULL;
}

/* A block that is on SSD too outlives its eviction. */
static bool is_last_copy(const struct oc_kv_block *b) {
    return b != NULL && !b->node.backed && !b->write_due;
}

/* A request that waits may borrow, since its own blocks repay that. */
static uint64_t credit_of(const struct oc_kv_pooling *p, size_t share) {
    int64_t credit = p->shares[share].credit_bytes;

    credit += p->shares[share].wanted_bytes > 0 ? (int64_t)oc_kv_store_capacity(p->store) : 0;
    return credit > 0 ? (uint64_t)credit : 0;
}

bool oc_kv_pooling_sample(struct oc_kv_pooling *p, size_t share, bool draining,
                          struct oc_kv_offer *o) {
    if (!draining && !wants_room(p, share, oc_kv_pooling_need(p, share, false))) {
        if (p->shares[share].wanted_bytes > 0) {
            p->shares[share].wanted_bytes = 0;
            wake_requests(p);
        }
        return false;
    }
    const struct oc_kv_block *b =
        draining ? warmest(p->store, share) : oc_kv_store_coldest(p->store, share);
    if (draining ? b == NULL : !is_last_copy(b) || credit_of(p, share) < b->ns->block_bytes) {
        oc_kv_pooling_moved(p, share, 0);
        return false;
    }
    add(o, b, &b->node);
    return true;
}

/* An estimate of the kept bytes that are colder than `limit`, up to about `most`. If there are any,
 * it also gives the coldness of the last. */
static uint64_t colder_bytes(const struct oc_kv_store *s, size_t share, double limit, uint64_t most,
                             uint32_t *warmest_of_them) {
    const struct oc_kv_order *o = oc_kv_store_order(s, share);
    struct oc_kv_order_walk walk = oc_kv_order_walk(o, oc_kv_store_share(s, share)->blocks);
    const struct oc_kv_block *b = NULL;
    uint64_t bytes = 0;

    for (size_t i = 0; i < STEP_BLOCKS && bytes < most; i++) {
        if (b == NULL) {
            struct oc_kv_node *n = oc_kv_order_step(&walk);

            if (n == NULL ||
                (coldness(o, n->idle_since, n->reused) <= limit && !OC_PLANT(KV_WARM_DISPLACED))) {
                break;
            }
            *warmest_of_them = coldness(o, n->idle_since, n->reused);
            b = n->children == 0 ? oc_kv_block_of(n) : NULL;
        } else {
            bytes += b->extent.bytes;
            b = parent_of(b);
            b = b != NULL && b->refs == 0 && b->node.place > OC_KV_LOST && b->node.children == 1
                    ? b
                    : NULL;
        }
    }
    return bytes;
}

/* The surplus that is not room yet, because it is being moved or read. */
static uint64_t unready_bytes(const struct oc_kv_pooling *p, size_t share) {
    uint64_t pinned = oc_kv_store_share(p->store, share)->pinned_surplus_bytes;

    return pinned > p->shares[share].moving_bytes ? pinned : p->shares[share].moving_bytes;
}

/* The open questions are answered before a move can arrive. */
static uint64_t expected_room(const struct oc_kv_pooling *p, size_t share) {
    uint64_t room =
        oc_excess(oc_kv_pooling_need(p, share, false).room_bytes, unready_bytes(p, share));

    oc_list_each (it, &p->questions) {
        const struct oc_kv_offer *o = OC_CONTAINER(it, struct oc_kv_offer, link);

        room += o->ns->share == share ? o->count * oc_kv_pool_bytes(o->ns) : 0;
    }
    return room;
}

struct oc_kv_bid oc_kv_pooling_bid(const struct oc_kv_pooling *p, const struct oc_kv_offer *o,
                                   struct oc_kv_need need) {
    size_t share = o->ns->share;
    uint64_t block = oc_kv_pool_bytes(o->ns), most = OC_KV_OFFER_BLOCKS * block;
    uint64_t reserve = oc_kv_pooling_need(p, share, false).capacity_bytes / RESERVE_PART;
    uint64_t goal = need.wanted_bytes > 0 ? need.wanted_bytes : need.capacity_bytes / RESERVE_PART;
    double offered =
        coldness(oc_kv_store_order(p->store, share), o->blocks[0].idle_since, o->blocks[0].reused);
    struct oc_kv_bid bid = {.room_bytes =
                                oc_excess(expected_room(p, share), need.draining ? 0 : reserve),
                            .coldness = UINT32_MAX};
    uint64_t lack = need.draining ? most
                                  : (oc_min(oc_excess(goal, need.room_bytes), most) + block - 1) /
                                        block * block;
    /* Room that is there is used up before anything is evicted. */
    lack =
        bid.room_bytes >= block && bid.room_bytes >= lack / 4 ? oc_min(lack, bid.room_bytes) : lack;
    uint64_t colder = colder_bytes(p->store, share, offered * (need.draining ? 1 : COLDER),
                                   oc_excess(lack, bid.room_bytes), &bid.coldness);
    uint64_t bytes = oc_min(bid.room_bytes + colder, lack);
    uint64_t even = oc_min(oc_min(oc_excess(bid.room_bytes, need.room_bytes) / 2, most),
                           oc_excess(need.capacity_bytes / ROOM_PART, need.room_bytes));

    if (even > bytes && even >= oc_min(need.capacity_bytes / STEP_PART, most)) {
        bytes = even;
    }
    bid.accepted_bytes = bytes / block * o->ns->block_bytes;
    return bid;
}

void oc_kv_pooling_trim(const struct oc_kv_pooling *p, struct oc_kv_offer *o,
                        uint64_t pending_bytes) {
    size_t share = o->ns->share;
    uint64_t block = oc_kv_pool_bytes(o->ns), room = expected_room(p, share);
    uint32_t age =
        coldness(oc_kv_store_order(p->store, share), o->blocks[0].idle_since, o->blocks[0].reused);

    room +=
        colder_bytes(p->store, share, age, oc_excess(o->count * block + pending_bytes, room), &age);
    o->count = oc_min(o->count, oc_excess(room, pending_bytes) / block);
}

bool oc_kv_bid_beats(struct oc_kv_bid a, struct oc_kv_bid b) {
    if (a.accepted_bytes == 0 || b.accepted_bytes == 0) {
        return a.accepted_bytes > 0;
    }
    return a.coldness != b.coldness ? a.coldness > b.coldness : a.room_bytes > b.room_bytes;
}

static bool takes(const struct oc_kv_offer *o, const struct oc_kv_block *b, uint64_t bytes) {
    return fits(o, b) && (o->count == 0 || (o->count + 1) * b->ns->block_bytes <= bytes);
}

void oc_kv_pooling_take_coldest(struct oc_kv_pooling *p, size_t share, uint64_t bytes,
                                struct oc_kv_offer *o) {
    bytes = oc_min(bytes, credit_of(p, share));
    o->count = 0;
    for (size_t i = 0; i < STEP_BLOCKS; i++) {
        struct oc_kv_block *b = oc_kv_store_coldest(p->store, share);

        if (!is_last_copy(b) || !takes(o, b, bytes)) {
            break;
        }
        if (is_readable(b)) {
            add(o, b, &b->node);
        }
        oc_kv_block_set_surplus(b, true);
        p->shares[share].moving_bytes += b->extent.bytes;
    }
    reverse(o);
}

void oc_kv_pooling_take_warmest(struct oc_kv_pooling *p, size_t share, uint64_t bytes,
                                bool with_backed, struct oc_kv_offer *o) {
    struct oc_kv_block *path[OC_KV_OFFER_BLOCKS], *end;

    o->count = 0;
    for (size_t work = 0; work < CLIMB_MAX && (end = warmest(p->store, share)) != NULL;) {
        size_t length = 0;

        for (struct oc_kv_block *b = end;
             b != NULL && !b->node.surplus && b->leases == 0 && !b->retained && length < CLIMB_MAX;
             b = parent_of(b)) {
            path[length++ % OC_ARRAY_LEN(path)] = b;
        }
        work += length + 1;
        for (size_t i = 1; i <= oc_min(length, OC_ARRAY_LEN(path)); i++) {
            struct oc_kv_block *b = path[(length - i) % OC_ARRAY_LEN(path)];

            if (is_readable(b) && !b->node.surplus && (with_backed || !b->node.backed)) {
                if (!takes(o, b, bytes)) {
                    return;
                }
                add(o, b, &end->node);
            }
            oc_kv_block_set_surplus(b, true);
        }
    }
}

bool oc_kv_drain_asks_again(struct oc_kv_drain_search *s, struct oc_kv_probes round,
                            uint64_t now_ns) {
    s->asked += round.asked;
    if (round.has_bid) {
        s->bid_ns = now_ns;
    } else if (s->asked < round.peers ||
               (round.passed_stalled && now_ns - s->bid_ns < s->patience_ns)) {
        return true;
    }
    s->asked = 0;
    return false;
}

void oc_kv_pooling_take_back(const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count && !OC_PLANT(KV_NO_TAKE_BACK); i++) {
        struct oc_kv_block *b = copy_of(o, i);

        if (b != NULL && b->node.surplus) {
            oc_kv_block_set_surplus(b, false);
            set_age(b, &o->blocks[i]);
        }
    }
}

void oc_kv_pooling_end(struct oc_kv_pooling *p, const struct oc_kv_offer *o) {
    oc_kv_pooling_take_back(o);
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        p->shares[i].moving_bytes = 0;
    }
    wake_requests(p);
}

void oc_kv_pooling_adopt(const struct oc_kv_offer *o) {
    for (size_t i = 0; i < o->count; i++) {
        struct oc_kv_block *b = copy_of(o, i);

        if (b != NULL && b->guest) {
            struct oc_span parent = oc_span(o->blocks[i].parent, o->blocks[i].parent_len);

            oc_kv_store_close_gap(o->ns, parent);
            oc_kv_block_follow(b, parent);
            b->node.reused = false; /* only the offer counts, or it could outlive its parent */
            set_age(b, &o->blocks[i]);
        }
    }
}

void oc_kv_pooling_moved(struct oc_kv_pooling *p, size_t share, uint64_t bytes) {
    struct oc_kv_pooling_share *own = &p->shares[share];

    own->credit_bytes -= (int64_t)bytes;
    own->refused |= bytes == 0 && own->wanted_bytes > 0;
    own->wanted_bytes = bytes > 0 ? own->wanted_bytes : 0;
    own->admitted_bytes = bytes > 0 ? own->admitted_bytes : 0;
    wake_requests(p);
}

void oc_kv_pooling_retry(struct oc_kv_pooling *p, size_t share) {
    p->shares[share].admitted_bytes = oc_kv_store_capacity(p->store);
    p->on_work(p, true);
}

/* ---- large requests ---- */

/* The bytes that peers would refuse as they have refused the coldest block. */
static uint64_t equally_cold(struct oc_kv_store *s, size_t share, uint64_t most) {
    const struct oc_kv_node *n = &oc_kv_store_coldest(s, share)->node;
    uint32_t first = coldness(oc_kv_store_order(s, share), n->idle_since, n->reused);

    return colder_bytes(s, share, first / COLDER - 1, most, &first);
}

void oc_kv_pooling_pace(struct oc_kv_pooling *p, const struct oc_kv_namespace *ns, uint64_t left,
                        bool may_wait, uint64_t now_ns, struct oc_kv_pace *pace) {
    bool waited = pace->since_ns != 0;

    pace->waited_ns += waited ? now_ns - pace->since_ns : 0;
    pace->since_ns = 0;
    pace->blocks = left;
    if (p != NULL && waited && pace->waited_ns >= p->patience_ns) {
        oc_kv_lag_note_offer(&p->lag, true);
    }
    if (p == NULL || p->alone || (oc_kv_lags(&p->lag) && !OC_PLANT(KV_ALWAYS_WAITS)) ||
        pace->waited_ns >= p->patience_ns) {
        return;
    }
    const struct oc_kv_need need = oc_kv_pooling_need(p, ns->share, false);
    uint64_t block = oc_kv_pool_bytes(ns), moving = unready_bytes(p, ns->share);
    uint64_t reserve = need.capacity_bytes / RESERVE_PART / block + 1;
    /* A small request does not wait, so it would cut a warm chain if a large one left no room. */
    uint64_t spare = OC_PLANT(KV_NO_SPARE_ROOM) ? 0 : reserve / 2;
    uint64_t room = oc_excess(oc_excess(need.room_bytes, moving) / block, spare);
    if (left <= room || (left <= reserve && !pace->stepped) ||
        (moving == 0 && !is_last_copy(oc_kv_store_coldest(p->store, ns->share)))) {
        return;
    }
    pace->stepped = true;
    if (waited
            ? need.wanted_bytes == 0 && (room > 0 || (moving == 0 && p->shares[ns->share].refused))
            : room >= reserve || !may_wait) {
        room = room == 0 && waited ? equally_cold(p->store, ns->share, left * block) / block : room;
        pace->blocks = room > 0 ? room : 1;
        return;
    }
    pace->blocks = 0;
    pace->since_ns = now_ns;
    p->shares[ns->share].refused = false;
    p->shares[ns->share].wanted_bytes =
        block * (spare + oc_min(left, need.capacity_bytes / WANTED_PART / block + 1));
    p->active = true;
    p->on_work(p, true);
}

void oc_kv_pooling_note_time(struct oc_kv_pooling *p, uint64_t took_ns, bool decisive) {
    if (decisive || took_ns > p->patience_ns) {
        oc_kv_lag_note_offer(&p->lag, took_ns > p->patience_ns);
        wake_requests(p);
    }
}

void oc_kv_pooling_relent(struct oc_kv_pooling *p) {
    for (size_t i = 0; i < oc_kv_store_share_count(p->store); i++) {
        p->shares[i].wanted_bytes = 0;
        p->shares[i].refused = true;
    }
    wake_requests(p);
}
