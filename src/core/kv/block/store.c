/* The states of a block. room.c finds its range, and tree.c its place in the order
 * of eviction. */
#include "core/kv/block/private.h"

#include <stdlib.h>

#include "base/minmax.h"

#define EXPIRE_BLOCKS 4096u  /* in one call */
#define CLIMB_MAX     16384u /* links may form a cycle */

enum slot_state { SLOT_EMPTY, SLOT_CLAIMED, SLOT_WRITTEN };

/* ---- the index and its records ---- */

static uint64_t emit_record(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                            struct oc_span hash, bool present) {
    const struct oc_kv_record record = {&ns->digest, hash, ++s->sequence, present, ns->share};

    oc_kv_store_notify(s, OC_KV_ON_RECORD, &(struct oc_kv_store_event){.record = &record});
    return record.sequence;
}

uint64_t oc_kv_store_emit(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_span hash, bool present) {
    uint64_t sequence = emit_record(s, ns, hash, present);

    oc_kv_store_report_change(s, ns, hash, present);
    return sequence;
}

uint64_t oc_kv_store_emit_again(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                struct oc_span hash) {
    (void)emit_record(s, ns, hash, false); /* the next one replaces it */
    return emit_record(s, ns, hash, true);
}

void oc_kv_store_report_change(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                               struct oc_span hash, bool present) {
    if (oc_list_empty(&s->listeners[OC_KV_ON_CHANGE])) {
        return;
    }
    if (ns->dropped) {
        const struct oc_kv_digest digest =
            oc_kv_epoch_digest(&ns->name, oc_kv_epochs_get(&s->epochs, &ns->name));
        const struct oc_kv_namespace *successor = oc_kv_namespace_find(s, &digest);

        if (successor != NULL && oc_kv_store_has(s, successor, hash)) {
            return;
        }
    }
    oc_kv_store_notify(s, OC_KV_ON_CHANGE,
                       &(struct oc_kv_store_event){.ns = ns, .hash = hash, .present = present});
}

/* Of a referenced block. */
static bool add_to_index(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (!oc_kv_reach_add(s, &s->tree, &b->node)) {
        return false;
    }
    if (!s->external_clock) {
        s->orders[b->node.share].clock += oc_kv_store_allow_ticks(s, 1);
    }
    return true;
}

/* Removes a block from its share's counts before a change, or adds it afterwards. */
static void count_block(struct oc_kv_store *s, const struct oc_kv_block *b, bool add) {
    struct oc_kv_share *share = &s->shares[b->node.share];
    uint64_t bytes = add ? b->extent.bytes : -b->extent.bytes;

    if (b->node.surplus) {
        share->surplus_bytes += bytes;
        share->pinned_surplus_bytes += b->node.place == OC_KV_PINNED ? bytes : 0;
    } else if (b->node.backed || oc_kv_block_has_lender(b)) {
        share->backed_bytes += bytes;
    }
}

void oc_kv_block_set_backed(struct oc_kv_block *b, bool backed) {
    struct oc_kv_store *s = b->ns->store;

    count_block(s, b, false);
    oc_kv_tree_set_backed(&s->tree, &b->node, backed);
    count_block(s, b, true);
}

void oc_kv_block_set_loan(struct oc_kv_block *b, enum oc_kv_loan loan) {
    OC_CHECK(b->state == OC_KV_SEALED && !b->write_due);
    count_block(b->ns->store, b, false);
    b->loan = loan & 3u;
    count_block(b->ns->store, b, true);
}

void oc_kv_block_offer_to_ssd(struct oc_kv_block *b) {
    oc_kv_block_notify(b, b->restores > 0 ? OC_KV_ON_HIT : OC_KV_ON_SAVED);
}

static void mark_sealed(struct oc_kv_store *s, struct oc_kv_block *b) {
    struct oc_kv_entry *e = oc_kv_entry_find(s, b->ns, oc_kv_block_hash(b));

    /* An engine may compute other bytes for the same tokens. A sequence names only one content. */
    if (e != NULL && e->checksum != oc_kv_block_checksum(b)) {
        oc_kv_entry_remove(s, OC_TAKE(e));
    }
    if (e != NULL) {
        e->recovered = false; /* it has the bytes of a block that may be served */
        oc_kv_copies_share_time(b, e);
    }
    b->state = OC_KV_SEALED;
    oc_kv_block_set_backed(b, e != NULL);
    b->ns->blocks++;
    s->stats.blocks++;
    s->stats.bytes += b->extent.bytes;
    s->stats.insertions++;
    b->sequence = e != NULL ? e->sequence : oc_kv_store_emit(s, b->ns, oc_kv_block_hash(b), true);
    oc_kv_block_notify(b, OC_KV_ON_SEALED);
    if (b->from_ssd) {
        /* It may have been read only to move away. A lease or a hit reports its use. */
        oc_kv_block_notify(b, OC_KV_ON_SAVED);
    } else {
        oc_kv_block_resave(b);
    }
}

void oc_kv_block_set_surplus(struct oc_kv_block *b, bool surplus) {
    struct oc_kv_store *s = b->ns->store;

    if (b->node.surplus != surplus) {
        count_block(s, b, false);
        oc_kv_tree_set_surplus(&s->tree, &b->node, surplus);
        count_block(s, b, true);
    }
}

struct oc_kv_copies oc_kv_store_copies(const struct oc_kv_store *s, uint64_t code) {
    struct oc_kv_copies c = {.block = oc_kv_store_find_code(s, code)};

    if (s->stats.entries > 0) {
        c.entry = oc_kv_entry_find_code(s, code);
    }
    if (c.entry != NULL && c.entry->group == NULL) {
        c.entry = NULL;
    }
    return c;
}

void oc_kv_copies_set_surplus(struct oc_kv_copies c, bool surplus) {
    if (c.block != NULL && (!surplus || (c.block->leases == 0 && !c.block->retained))) {
        oc_kv_block_set_surplus(c.block, surplus);
    }
    if (c.entry != NULL) {
        oc_kv_entry_set_surplus(c.entry, surplus);
    }
}

void oc_kv_copies_set_moving(struct oc_kv_copies c, bool moving) {
    if (c.block != NULL) {
        c.block->node.moving = moving && c.block->node.surplus;
    }
    if (c.entry != NULL) {
        c.entry->node.moving = moving && c.entry->node.surplus;
    }
}

void oc_kv_copies_mark_junction(struct oc_kv_copies c) {
    if (c.block != NULL) {
        c.block->junction = true;
    }
    if (c.entry != NULL) {
        c.entry->junction = true;
    }
}

static void report_use(struct oc_kv_block *b) {
    if (b->state == OC_KV_SEALED && !b->moved_in) {
        oc_kv_block_notify(b, OC_KV_ON_USED);
    }
}

static void report_kept(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                        struct oc_span hash) {
    oc_kv_store_notify(s, OC_KV_ON_KEPT, &(struct oc_kv_store_event){.ns = ns, .hash = hash});
}

void oc_kv_block_keep(struct oc_kv_block *b) {
    const struct oc_kv_store *s = b->ns->store;
    struct oc_kv_copies c = {.block = b};

    b->moved_in = false;
    if (b->from_ssd) {
        report_use(b);
    }
    if (b->node.backed) {
        c.entry = oc_kv_entry_find_code(s, b->node.code);
    }
    bool renews_loan = oc_kv_block_has_lender(b) && (b->leases == 0 || b->use != OC_KV_USE_COUNTED);
    if ((b->from_ssd || renews_loan) && !oc_kv_copies_surplus(c)) {
        report_kept(s, b->ns, oc_kv_block_hash(b));
    }
    for (size_t i = 0; i < CLIMB_MAX && oc_kv_copies_surplus(c); i++) {
        oc_kv_copies_set_surplus(c, false);
        report_kept(s, b->ns, oc_kv_copies_hash(c));
        c = oc_kv_store_copies(s, oc_kv_copies_node(c)->parent);
    }
}

void oc_kv_block_set_retained(struct oc_kv_store *s, struct oc_kv_block *b, bool retained) {
    if (b->retained != retained) {
        oc_kv_copies_set_surplus(oc_kv_store_copies(s, b->node.code), false);
        b->retained = retained;
        s->stats.retained_bytes += retained ? b->extent.bytes : -b->extent.bytes;
        (retained ? oc_kv_block_ref : oc_kv_block_unref)(s, b);
    }
}

static void make_private(struct oc_kv_store *s, struct oc_kv_block *b) {
    enum oc_kv_block_state state = b->state;

    oc_kv_block_set_retained(s, b, false);
    count_block(s, b, false);
    oc_kv_reach_remove(s, &s->tree, &b->node);
    b->node.surplus = b->node.moving = false;
    b->loan = OC_KV_LOAN_NONE;
    b->state = OC_KV_PRIVATE;
    if (state == OC_KV_PARTIAL) {
        s->stats.partial_blocks--;
        oc_list_remove(&b->queue_link);
        return;
    }
    s->stats.blocks--;
    s->stats.bytes -= b->extent.bytes;
    b->ns->blocks--;
    if (!b->node.backed) {
        b->sequence = oc_kv_store_emit(s, b->ns, oc_kv_block_hash(b), false);
    }
    b->node.backed = false;
}

bool oc_kv_store_has(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                     struct oc_span hash) {
    const struct oc_kv_block *b = oc_kv_store_find(s, ns, hash);

    if (b != NULL && b->state == OC_KV_SEALED) {
        return true;
    }
    const struct oc_kv_entry *e = oc_kv_entry_find(s, ns, hash);
    return e != NULL && !*e->group->stalled && !oc_kv_entry_is_withheld(e);
}

struct oc_kv_block *oc_kv_store_find_code(const struct oc_kv_store *s, uint64_t code) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->tree, code);

    return n != NULL ? oc_kv_block_of(n) : NULL;
}

static struct oc_kv_block *find_block(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                      struct oc_span hash, uint64_t code) {
    struct oc_kv_block *b = oc_kv_store_find_code(s, code);

    return b != NULL && b->ns == ns && oc_span_equal(oc_kv_block_hash(b), hash) ? b : NULL;
}

struct oc_kv_block *oc_kv_store_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    return find_block(s, ns, hash, oc_kv_code(ns, hash));
}

size_t oc_kv_store_prefix(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_block **ret) {
    size_t found = 0, hash_at = offsetof(struct oc_kv_block, crcs) -
                                offsetof(struct oc_kv_block, node) +
                                ns->slot_count * sizeof(uint32_t);

    while (keys.count > 0) {
        size_t n = keys.count < OC_KV_INDEX_GROUP ? keys.count : OC_KV_INDEX_GROUP;
        size_t hash_end = hash_at + keys.lengths[0] - 1;
        struct oc_span hashes[OC_KV_INDEX_GROUP];
        uint64_t codes[OC_KV_INDEX_GROUP];

        for (size_t i = 0; i < n; i++) {
            hashes[i] = oc_kv_keys_next(&keys);
            codes[i] = oc_kv_code(ns, hashes[i]);
        }
        oc_kv_index_prefetch(&s->tree.index, codes, n, hash_end);
        for (size_t i = 0; i < n; i++, found++) {
            struct oc_kv_block *b = find_block(s, ns, hashes[i], codes[i]);

            if (b == NULL || b->state != OC_KV_SEALED) {
                return found;
            }
            if (ret != NULL) {
                ret[found] = b;
            }
        }
    }
    return found;
}

/* ---- blocks ---- */

static void block_free(struct oc_kv_store *s, struct oc_kv_block *b) {
    OC_CHECK(b->refs == 0 && b->leases == 0 && b->state == OC_KV_PRIVATE);
    oc_kv_scans_pass_block(s, b);
    oc_extents_free(&s->extents, &b->extent);
    s->shares[b->node.share].used_bytes -= b->extent.bytes;
    s->shares[b->node.share].blocks--;
    oc_kv_namespace_unref(s, b->ns);
    free(b);
}

void oc_kv_block_remove(struct oc_kv_block *b, enum oc_kv_removal why) {
    struct oc_kv_store *s = b->ns->store;

    if (b->state == OC_KV_PRIVATE) {
        OC_CHECK(b->refs > 0);
        return;
    }
    oc_kv_store_notify(s, OC_KV_ON_REMOVAL, &(struct oc_kv_store_event){.block = b, .why = why});
    if (why == OC_KV_REMOVE_EVICTED || why == OC_KV_REMOVE_CLEARED) {
        s->stats.evictions++;
        s->stats.evicted_bytes += b->extent.bytes;
        s->shares[b->node.share].evictions++;
    }
    make_private(s, b);
    if (b->refs == 0) {
        block_free(s, b);
    }
}

static uint8_t *slot_states(struct oc_kv_block *b) {
    return (uint8_t *)(b->crcs + b->ns->slot_count) + b->hash_len;
}

struct oc_kv_block *oc_kv_block_alloc(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                      struct oc_span hash, enum oc_kv_claim claim,
                                      struct oc_kv_effort *effort) {
    OC_CHECK(hash.len > 0 && hash.len <= OC_KV_HASH_MAX);
    uint64_t bytes = oc_kv_pool_bytes(ns);
    size_t states = ns->slot_count > 1 ? ns->slot_count : 0;
    struct oc_kv_block *b =
        calloc(1, offsetof(struct oc_kv_block, crcs) + ns->slot_count * sizeof(uint32_t) +
                      hash.len + states + oc_kv_time_bytes(s));

    OC_CHECK(ns->refs > 0);
    ns->refs++; /* before eviction, which may take its other blocks */
    if (effort != NULL) {
        effort->paused = false;
    }
    if (b == NULL || !oc_kv_room_take(s, ns->share, bytes, claim, effort, &b->extent)) {
        if (effort == NULL || !effort->paused) {
            s->stats.alloc_failures++;
        }
        oc_kv_namespace_unref(s, ns);
        free(b);
        return NULL;
    }
    s->shares[ns->share].used_bytes += b->extent.bytes;
    s->shares[ns->share].blocks++;
    b->node.share = ns->share % OC_KV_SHARES_MAX;
    b->ns = ns;
    b->refs = 1;
    b->hash_len = (uint8_t)hash.len;
    b->node.code = oc_kv_code(ns, hash);
    b->node.idle_since = s->orders[b->node.share].clock;
    oc_kv_order_recall(&s->orders[b->node.share], &b->node);
    memcpy(b->crcs + ns->slot_count, hash.p, hash.len);
    oc_kv_block_set_used_s(b, s->expiry.now_s);
    s->stats.referenced_bytes += b->extent.bytes;
    return b;
}

uint64_t oc_kv_block_checksum(const struct oc_kv_block *b) {
    uint64_t seed = oc_hash_key(oc_span(&b->ns->digest, sizeof b->ns->digest));

    /* The hash follows the CRCs in memory. */
    return oc_hash_seeded(oc_span(b->crcs, b->ns->slot_count * sizeof *b->crcs + b->hash_len),
                          seed);
}

/* Keeps the heat to which the block has cooled. */
static void end_idle_time(const struct oc_kv_store *s, struct oc_kv_block *b) {
    if (b->restores > 0 && s->external_clock) {
        b->restores = oc_kv_block_heat(b) & 7u;
    }
}

void oc_kv_block_ref(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (b->refs++ == 0) {
        end_idle_time(s, b);
        count_block(s, b, false);
        oc_kv_tree_pin(&s->tree, &b->node);
        count_block(s, b, true);
        s->stats.referenced_bytes += b->extent.bytes;
    }
}

void oc_kv_block_unref(struct oc_kv_store *s, struct oc_kv_block *b) {
    OC_CHECK(b->refs > 0);
    if (--b->refs > 0) {
        return;
    }
    s->stats.referenced_bytes -= b->extent.bytes;
    oc_kv_block_notify(b, OC_KV_ON_UNPINNED);
    if (b->state == OC_KV_PARTIAL && b->slots_done == 0) {
        oc_kv_block_remove(b, OC_KV_REMOVE_INCOMPLETE);
    } else if (b->state == OC_KV_PRIVATE) {
        block_free(s, b);
    } else {
        count_block(s, b, false);
        oc_kv_tree_release(&s->tree, &b->node);
        count_block(s, b, true);
    }
}

static void set_parent(struct oc_kv_block *b, uint64_t parent) {
    if (b->state != OC_KV_PRIVATE) {
        oc_kv_reach_follow(b->ns->store, &b->node, parent);
    } else if (parent != 0) {
        b->node.parent = parent;
    }
}

void oc_kv_block_follow(struct oc_kv_block *b, struct oc_span parent) {
    uint64_t code = 0;

    if (parent.len > 0) {
        code = oc_kv_code(b->ns, parent);
        b->guessed = false;
    }
    set_parent(b, code);
}

void oc_kv_block_unlink(struct oc_kv_block *b) {
    oc_kv_tree_link(&b->ns->store->tree, &b->node, 0);
}

void oc_kv_block_guess(struct oc_kv_block *b, const struct oc_kv_block *before) {
    bool unknown = b->node.parent == 0 || (b->guessed && !oc_kv_node_has_parent(&b->node));

    if (unknown && b->leases == 0 && b->ns == before->ns) {
        b->guessed = true;
        set_parent(b, before->node.code);
    }
}

void oc_kv_block_begin_chain(struct oc_kv_block *b) {
    if (!b->guessed) {
        return;
    }
    struct oc_kv_node *n = oc_kv_tree_find(&b->ns->store->tree, b->node.parent);
    const struct oc_kv_block *parent = n != NULL ? oc_kv_block_of(n) : NULL;
    if (parent != NULL ? parent->restores <= b->restores && parent->restores < OC_KV_HOT_RESTORES
                       : b->node.lost) {
        set_parent(b, b->node.code);
    }
}

unsigned oc_kv_block_heat(const struct oc_kv_block *b) {
    if (b->node.place == OC_KV_PINNED) {
        return b->restores; /* it was brought up to date with the first reference */
    }
    const struct oc_kv_store *s = b->ns->store;
    uint64_t half_life = s->extents.capacity / b->extent.bytes / 2 + 1;
    uint64_t halvings = (s->orders[b->node.share].clock - b->node.idle_since) / half_life;

    return (unsigned)b->restores >> oc_min(halvings, OC_KV_HOT_RESTORES);
}

void oc_kv_block_count_restore(struct oc_kv_block *b) {
    if (b->use == OC_KV_USE_COUNTED) {
        return;
    }
    if (b->use == OC_KV_USE_LEASED) {
        b->use = OC_KV_USE_COUNTED;
    }
    if (b->restores < OC_KV_HOT_RESTORES) {
        b->restores++;
    }
}

void oc_kv_block_resave(struct oc_kv_block *b) {
    report_use(b);
    oc_kv_block_notify(b, OC_KV_ON_SAVED);
}

void oc_kv_block_report_computed(struct oc_kv_block *b) {
    oc_kv_block_notify(b, OC_KV_ON_COMPUTED);
}

void oc_kv_block_hit(struct oc_kv_block *b) {
    report_use(b);
    oc_kv_earlier_note_hit(b);
    b->from_ssd = false;
    oc_kv_block_notify(b, OC_KV_ON_HIT);
    b->node.reused = true;
}

/* ---- ages ---- */

void oc_kv_store_set_external_clock(struct oc_kv_store *s, bool external) {
    s->external_clock = external;
    for (size_t i = 0; i < s->share_count && s->stats.entries > 0; i++) {
        s->orders[i].clock = s->ssd.orders[i].clock; /* which has counted the recovered entries */
    }
}

void oc_kv_store_age(struct oc_kv_store *s, uint32_t ticks) {
    ticks = oc_kv_store_allow_ticks(s, ticks);
    for (size_t i = 0; i < s->share_count; i++) {
        s->orders[i].clock += ticks;
        s->ssd.orders[i].clock = s->orders[i].clock;
    }
}

void oc_kv_store_blend_weight(struct oc_kv_store *s, size_t share, double weight) {
    oc_kv_order_blend(&s->orders[share], weight);
}

struct oc_kv_block *oc_kv_store_coldest(struct oc_kv_store *s, size_t share) {
    struct oc_kv_node *n = oc_kv_tree_kept_victim(&s->orders[share], s->shares[share].blocks);

    return n != NULL ? oc_kv_block_of(n) : NULL;
}

void oc_kv_block_set_last_use(struct oc_kv_block *b, uint32_t idle_since) {
    if (b->write_due) {
        b->node.idle_since = idle_since; /* for its entry; it must stay until it is written */
    } else {
        oc_kv_tree_place(&b->ns->store->tree, &b->node, idle_since);
    }
}

void oc_kv_block_requeue(struct oc_kv_block *b) {
    OC_CHECK(b->refs == 0);
    oc_kv_tree_release(&b->ns->store->tree, &b->node);
}

void oc_kv_copies_set_age(struct oc_kv_copies c, uint32_t age, bool reused) {
    const struct oc_kv_store *store = oc_kv_copies_namespace(c)->store;

    if (c.block != NULL && c.block->state == OC_KV_SEALED) {
        oc_kv_block_set_reused(c.block, reused);
        if (c.block->write_due && c.block->refs == 0) {
            oc_kv_block_requeue(c.block); /* the age below is then only for its entry */
        }
        oc_kv_block_set_last_use(c.block,
                                 oc_kv_store_order(store, c.block->node.share)->clock - age);
    }
    if (c.entry != NULL) {
        oc_kv_entry_set_last_use(c.entry,
                                 oc_kv_store_entry_order(store, c.entry->node.share)->clock - age);
    }
}

void oc_kv_store_expect_read(const struct oc_kv_namespace *ns, struct oc_span last) {
    struct oc_kv_copies c = oc_kv_store_copies(ns->store, oc_kv_code(ns, last));

    /* The end may have moved to a peer already. */
    for (size_t i = 0; i < CLIMB_MAX && oc_kv_copies_surplus(c); i++) {
        const struct oc_kv_node *n = oc_kv_copies_node(c);

        if (!oc_kv_node_has_parent(n)) {
            return;
        }
        c = oc_kv_store_copies(ns->store, n->parent);
    }
    if (!oc_kv_copies_readable(c) || oc_kv_copies_surplus(c)) {
        return;
    }
    if (c.block != NULL) {
        end_idle_time(ns->store, c.block);
    }
    oc_kv_copies_set_age(c, 0, true);
}

/* ---- sealing ---- */

struct oc_kv_block *oc_kv_block_seal(struct oc_kv_store *s, struct oc_kv_block *b) {
    OC_CHECK(b->state == OC_KV_PRIVATE && b->refs > 0);
    struct oc_kv_block *other = oc_kv_store_find(s, b->ns, oc_kv_block_hash(b));

    if (other != NULL) {
        oc_kv_block_ref(s, other);
        if (other->state == OC_KV_SEALED) {
            set_parent(other, other->node.parent == 0 ? b->node.parent : 0);
            oc_kv_block_unref(s, b);
            return other;
        }
        set_parent(b, b->node.parent == 0 ? other->node.parent : 0);
        oc_kv_block_remove(other, OC_KV_REMOVE_INCOMPLETE);
        oc_kv_block_unref(s, other);
    }
    if (b->ns->dropped || !add_to_index(s, b)) {
        oc_kv_block_unref(s, b);
        return NULL;
    }
    mark_sealed(s, b);
    return b;
}

bool oc_kv_block_share(struct oc_kv_store *s, struct oc_kv_block *b, uint64_t now_ns) {
    OC_CHECK(b->state == OC_KV_PRIVATE && b->ns->slot_count > 1);
    if (!add_to_index(s, b)) {
        return false;
    }
    b->state = OC_KV_PARTIAL;
    b->sequence = now_ns;
    s->stats.partial_blocks++;
    oc_list_push_back(&s->partials, &b->queue_link);
    return true;
}

uint32_t oc_kv_block_claim(struct oc_kv_block *b, uint32_t first_slot, uint32_t slot_count) {
    uint8_t *states = slot_states(b) + first_slot;
    uint32_t taken = 0;

    OC_CHECK(b->state == OC_KV_PARTIAL && first_slot + slot_count <= b->ns->slot_count);
    for (uint32_t i = 0; i < slot_count; i++) {
        if (states[i] != SLOT_EMPTY) {
            taken++;
        }
    }
    if (taken == 0) {
        memset(states, SLOT_CLAIMED, slot_count);
    }
    return taken;
}

void oc_kv_block_commit(struct oc_kv_store *s, struct oc_kv_block *b, uint32_t first_slot,
                        uint32_t slot_count, bool written) {
    OC_CHECK(slot_states(b)[first_slot] == SLOT_CLAIMED);
    memset(slot_states(b) + first_slot, written ? SLOT_WRITTEN : SLOT_EMPTY, slot_count);
    b->slots_done = (b->slots_done + (written ? slot_count : 0)) & OC_KV_BLOCK_SLOTS_MAX;
    if (b->state == OC_KV_PARTIAL && b->slots_done == b->ns->slot_count) {
        s->stats.partial_blocks--;
        oc_list_remove(&b->queue_link);
        mark_sealed(s, b);
    }
}

bool oc_kv_store_expire(struct oc_kv_store *s, uint64_t before_ns) {
    size_t count = 0;

    oc_list_each_safe (it, tmp, &s->partials) {
        struct oc_kv_block *b = OC_CONTAINER(it, struct oc_kv_block, queue_link);

        if (b->sequence >= before_ns || count == EXPIRE_BLOCKS) {
            break;
        }
        if (b->refs == 0) {
            count++;
            oc_kv_block_remove(b, OC_KV_REMOVE_INCOMPLETE);
        }
    }
    s->stats.partial_expired += count;
    return count == EXPIRE_BLOCKS;
}

/* ---- the store ---- */

static void clear_listeners(struct oc_kv_store *s) {
    for (size_t kind = 0; kind < OC_KV_STORE_EVENT_KINDS; kind++) {
        oc_list_init(&s->listeners[kind]);
    }
}

void oc_kv_store_listen(struct oc_kv_store *s, enum oc_kv_store_event_kind kind,
                        struct oc_kv_listener *l, oc_kv_listener_fn fn, void *arg) {
    *l = (struct oc_kv_listener){.fn = fn, .arg = arg};
    oc_list_push_back(&s->listeners[kind], &l->link);
}

int oc_kv_store_init(struct oc_kv_store *s, uint64_t capacity_bytes, uint64_t seed) {
    *s = (struct oc_kv_store){.align_bytes = OC_EXTENT_ALIGN, .seed = seed};
    oc_list_init(&s->ssd.groups);
    oc_list_init(&s->partials);
    oc_kv_earlier_init(&s->earlier);
    clear_listeners(s);
    s->tree.orders = s->orders;
    s->ssd.tree.orders = s->ssd.orders;
    oc_kv_order_init(&s->ssd.orders[0]);
    s->ssd.orders[0].lost_first = true;
    oc_extents_init(&s->extents, capacity_bytes);
    oc_map_init(&s->namespaces, OC_KV_NAMESPACES_MAX, seed);
    oc_list_init(&s->scans);
    s->share_count = 1;
    s->shares[0].quota_bytes = capacity_bytes;
    oc_kv_order_init(&s->orders[0]);
    if (!oc_kv_index_init(&s->tree.index) || !oc_kv_index_init(&s->ssd.tree.index)) {
        oc_kv_index_done(&s->tree.index);
        oc_kv_index_done(&s->ssd.tree.index);
        return OC_E_EXHAUSTED;
    }
    return 0;
}

struct oc_kv_store *oc_kv_store_new(const struct oc_kv_store_config *cfg) {
    struct oc_kv_store *s = malloc(sizeof *s);

    if (s == NULL || oc_kv_store_init(s, cfg->capacity_bytes, cfg->seed) != 0) {
        free(s);
        return NULL;
    }
    s->spans_hosts = cfg->spans_hosts;
    s->expiry.max_age_s = cfg->max_age_s;
    s->on_move = cfg->move;
    s->on_move_arg = cfg->move_arg;
    return s;
}

void oc_kv_store_set_alignment(struct oc_kv_store *s, uint64_t bytes) {
    OC_CHECK(s->extents.used == 0 && bytes > 0 && bytes % OC_EXTENT_ALIGN == 0);
    s->align_bytes = bytes;
}

void oc_kv_store_add_share(struct oc_kv_store *s, uint64_t quota_bytes) {
    OC_CHECK(s->share_count < OC_KV_SHARES_MAX && quota_bytes <= s->shares[0].quota_bytes);
    s->shares[0].quota_bytes -= quota_bytes;
    s->shares[s->share_count].quota_bytes = quota_bytes;
    oc_kv_order_init(&s->ssd.orders[s->share_count]);
    s->ssd.orders[s->share_count].lost_first = true;
    oc_kv_order_init(&s->orders[s->share_count++]);
}

void oc_kv_store_done(struct oc_kv_store *s) {
    clear_listeners(s);
    oc_kv_store_clear(s);
    OC_CHECK(s->extents.used == 0 && s->namespaces.count == 0);
    oc_kv_index_done(&s->tree.index);
    oc_kv_index_done(&s->ssd.tree.index);
    oc_kv_earlier_done(&s->earlier);
    oc_kv_epochs_done(&s->epochs);
    free(OC_TAKE(s->labels.items));
    oc_map_done(&s->namespaces);
}

void oc_kv_store_free(struct oc_kv_store *s) {
    oc_kv_store_done(s);
    free(s);
}
