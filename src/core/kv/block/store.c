/* Namespaces, and the states of a block. room.c finds its range, and tree.c its place in the order
 * of eviction. */
#include "core/kv/block/store.h"

#include <inttypes.h>
#include <stdlib.h>

#include "core/kv/block/ssd_format.h"

#define EXPIRE_BLOCKS 4096u /* in one call */
/* One step of a sweep passes so many blocks, of which a dropped one counts this many times. */
#define SWEEP_BLOCKS 16384u
#define DISCARD_COST 8u
#define CLIMB_MAX    16384u /* links may form a cycle */

enum slot_state { SLOT_EMPTY, SLOT_CLAIMED, SLOT_WRITTEN };

/* ---- namespaces ---- */

static struct oc_span digest_span(const struct oc_kv_digest *digest) {
    return oc_span(digest, sizeof *digest);
}

struct oc_kv_namespace *oc_kv_namespace_find(const struct oc_kv_store *s,
                                             const struct oc_kv_digest *digest) {
    return oc_map_find(&s->namespaces, digest_span(digest));
}

static int check_geometry(const struct oc_kv_store *s, const uint64_t *slot_bytes,
                          size_t slot_count, struct oc_error *err) {
    uint64_t total = 0;

    if (slot_count == 0 || slot_count > UINT16_MAX) {
        return oc_error_set(err, OC_E_INVALID, "a block cannot have %zu slots", slot_count);
    }
    for (size_t i = 0; i < slot_count; i++) {
        if (slot_bytes[i] == 0 || !oc_add_ok(total, slot_bytes[i], &total)) {
            return oc_error_set(err, OC_E_INVALID, "slot %zu cannot have %" PRIu64 " bytes", i,
                                slot_bytes[i]);
        }
    }
    if (total > s->extents.capacity) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "a block of %" PRIu64
                            " bytes does not fit the manager's pool of %" PRIu64
                            " bytes (raise --pool-size)",
                            total, s->extents.capacity);
    }
    return 0;
}

static bool has_geometry(const struct oc_kv_namespace *ns, const uint64_t *slot_bytes,
                         size_t slot_count) {
    bool same = ns->slot_count == slot_count;

    for (size_t i = 0; same && i < slot_count; i++) {
        same = ns->slot_offsets[i + 1] - ns->slot_offsets[i] == slot_bytes[i];
    }
    return same;
}

int oc_kv_namespace_ref(struct oc_kv_store *s, const struct oc_kv_digest *name,
                        const uint64_t *slot_bytes, size_t slot_count, struct oc_kv_namespace **ret,
                        struct oc_error *err) {
    uint64_t epoch = oc_kv_epochs_get(&s->epochs, name);
    const struct oc_kv_digest digest = oc_kv_epoch_digest(name, epoch);
    struct oc_kv_namespace *ns = oc_kv_namespace_find(s, &digest);
    int r = check_geometry(s, slot_bytes, slot_count, err);

    if (r != 0) {
        return r;
    }
    if (ns != NULL && !has_geometry(ns, slot_bytes, slot_count)) {
        return oc_error_set(err, OC_E_INVALID, "the namespace exists with other slot sizes");
    }
    if (ns == NULL) {
        ns = calloc(1, sizeof *ns + (slot_count + 1) * sizeof(uint64_t));
        if (ns == NULL) {
            return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
        }
        ns->digest = digest;
        ns->name = *name;
        ns->store = s;
        ns->epoch = epoch;
        ns->seed = oc_hash_seeded(digest_span(&digest), s->seed);
        ns->slot_count = (uint32_t)slot_count;
        for (size_t i = 0; i < slot_count; i++) {
            ns->slot_offsets[i + 1] = ns->slot_offsets[i] + slot_bytes[i];
        }
        ns->block_bytes = ns->slot_offsets[slot_count];
        if (oc_map_put(&s->namespaces, digest_span(&ns->digest), ns, NULL) != 0) {
            free(ns);
            return oc_error_set(err, OC_E_EXHAUSTED,
                                "the manager already has %u namespaces that are open or have "
                                "blocks (POST /cache/memory/cleanup drops the blocks)",
                                OC_KV_NAMESPACES_MAX);
        }
    }
    ns->refs++;
    *ret = ns;
    return 0;
}

static void move_to_share(struct oc_kv_namespace *ns, uint8_t share) {
    ns->store->shares[share].namespaces += ns->share != share;
    if (ns->share != share && ns->ssd_blocks > 0) {
        ns->store->ssd.sweep_due = true;
        oc_kv_ssd_notify(ns->store);
    }
    ns->share = share;
    ns->charged = true;
}

/* Share 0 leaves every other share half of its equal part. */
static bool crowds_others(const struct oc_kv_store *s) {
    uint64_t reserved = OC_KV_NAMESPACES_MAX / 2 / s->share_count, needed = s->namespaces.count;

    for (size_t i = 1; i < s->share_count; i++) {
        needed += reserved > s->shares[i].namespaces ? reserved - s->shares[i].namespaces : 0;
    }
    return needed > OC_KV_NAMESPACES_MAX;
}

int oc_kv_namespace_charge(struct oc_kv_namespace *ns, uint8_t share, struct oc_error *err) {
    const struct oc_kv_share *to = &ns->store->shares[share];

    if (share == 0 && ns->refs == 1 && crowds_others(ns->store)) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "the remaining namespaces are reserved for other tenants");
    }
    if (ns->share == share) {
        ns->charged = true;
        return 0;
    }
    OC_CHECK(ns->share == 0 && share < ns->store->share_count);
    if (ns->block_bytes > to->quota_bytes) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "a block of %" PRIu64
                            " bytes does not fit the tenant's quota of %" PRIu64 " bytes",
                            ns->block_bytes, to->quota_bytes);
    }
    if (to->namespaces >= OC_KV_NAMESPACES_MAX / ns->store->share_count) {
        return oc_error_set(err, OC_E_EXHAUSTED,
                            "the tenant already has %" PRIu64
                            " namespaces that are open or have blocks",
                            to->namespaces);
    }
    move_to_share(ns, share);
    return 0;
}

void oc_kv_namespace_unref(struct oc_kv_store *s, struct oc_kv_namespace *ns) {
    OC_CHECK(ns->refs > 0);
    if (--ns->refs == 0) {
        OC_CHECK(ns->dropped || oc_map_remove(&s->namespaces, digest_span(&ns->digest)) == ns);
        s->shares[ns->share].namespaces -= ns->share != 0;
        free(ns);
    }
}

int oc_kv_namespace_renew(struct oc_kv_namespace **ns, struct oc_error *err) {
    struct oc_kv_namespace *old = *ns;

    if (!old->dropped) {
        return 0;
    }
    uint64_t *slot_bytes = calloc(old->slot_count, sizeof *slot_bytes);
    if (slot_bytes == NULL) {
        return oc_error_set(err, OC_E_EXHAUSTED, "out of memory for a namespace");
    }
    for (size_t i = 0; i < old->slot_count; i++) {
        slot_bytes[i] = old->slot_offsets[i + 1] - old->slot_offsets[i];
    }
    int r = oc_kv_namespace_ref(old->store, &old->name, slot_bytes, old->slot_count, ns, err);
    free(slot_bytes);
    if (r == 0) {
        (*ns)->charged |= old->charged;
        if (old->share != 0) {
            move_to_share(*ns, old->share);
        }
        oc_kv_namespace_unref(old->store, old);
    }
    return r;
}

/* ---- the index and its records ---- */

uint64_t oc_kv_store_emit(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_span hash, bool present) {
    const struct oc_kv_record record = {&ns->digest, hash, ++s->sequence, present, ns->share};

    oc_kv_store_notify(s, OC_KV_ON_RECORD, &(struct oc_kv_store_event){.record = &record});
    oc_kv_store_report_change(s, ns, hash, present);
    return record.sequence;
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
        s->orders[b->node.share].clock++;
    }
    return true;
}

static void mark_sealed(struct oc_kv_store *s, struct oc_kv_block *b) {
    struct oc_kv_entry *e = oc_kv_entry_find(s, b->ns, oc_kv_block_hash(b));

    /* An engine may compute other bytes for the same tokens. A sequence names only one content. */
    if (e != NULL && e->checksum != oc_kv_block_checksum(b)) {
        oc_kv_entry_remove(s, OC_TAKE(e));
    }
    b->state = OC_KV_SEALED;
    oc_kv_tree_set_backed(&s->tree, &b->node, e != NULL);
    b->ns->blocks++;
    s->stats.blocks++;
    s->stats.bytes += b->extent.bytes;
    s->stats.insertions++;
    b->sequence = e != NULL ? e->sequence : oc_kv_store_emit(s, b->ns, oc_kv_block_hash(b), true);
    oc_kv_block_notify(b, OC_KV_ON_SEALED);
    oc_kv_block_resave(b);
    if (s->retained.count > 0 && oc_kv_index_find(&s->retained, b->node.code) != NULL) {
        oc_kv_block_set_retained(s, b, true);
    }
}

/* Removes a surplus block from its share's counts before a change, or adds it afterwards. */
static void count_surplus(struct oc_kv_store *s, const struct oc_kv_block *b, bool add) {
    if (b->node.surplus) {
        uint64_t bytes = add ? b->extent.bytes : -b->extent.bytes;

        s->shares[b->node.share].surplus_bytes += bytes;
        s->shares[b->node.share].pinned_surplus_bytes += b->node.place == OC_KV_PINNED ? bytes : 0;
    }
}

void oc_kv_block_set_surplus(struct oc_kv_block *b, bool surplus) {
    struct oc_kv_store *s = b->ns->store;

    if (b->node.surplus != surplus) {
        count_surplus(s, b, false);
        oc_kv_tree_set_surplus(&s->tree, &b->node, surplus);
        count_surplus(s, b, true);
    }
}

void oc_kv_block_keep(struct oc_kv_block *b) {
    b->guest = false;
    for (size_t i = 0; i < CLIMB_MAX && b->node.surplus; i++) {
        oc_kv_block_set_surplus(b, false);
        oc_kv_block_notify(b, OC_KV_ON_KEPT);
        struct oc_kv_node *parent = oc_kv_tree_find(&b->ns->store->tree, b->node.parent);
        if (parent == NULL) {
            return;
        }
        b = oc_kv_block_of(parent);
    }
}

void oc_kv_block_set_retained(struct oc_kv_store *s, struct oc_kv_block *b, bool retained) {
    if (b->retained != retained) {
        oc_kv_block_set_surplus(b, false);
        b->retained = retained;
        s->stats.retained_bytes += retained ? b->extent.bytes : -b->extent.bytes;
        (retained ? oc_kv_block_ref : oc_kv_block_unref)(s, b);
    }
}

static void make_private(struct oc_kv_store *s, struct oc_kv_block *b) {
    enum oc_kv_block_state state = b->state;

    oc_kv_block_set_retained(s, b, false);
    count_surplus(s, b, false);
    oc_kv_reach_remove(s, &s->tree, &b->node);
    b->node.surplus = false;
    b->state = OC_KV_PRIVATE;
    if (state == OC_KV_PARTIAL) {
        s->stats.partial_blocks--;
        oc_list_remove(&b->queue_link);
        return;
    }
    s->stats.blocks--;
    s->stats.bytes -= b->extent.bytes;
    b->ns->blocks--;
    if (oc_kv_write_withdraw(s, b) && !b->ns->dropped) {
        s->ssd.skips[OC_KV_SKIP_EVICTED]++;
    }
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
    return e != NULL && !e->segment->volume->stalled && !s->ssd.withheld;
}

static struct oc_kv_block *find_block(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                      struct oc_span hash, uint64_t code) {
    struct oc_kv_node *n = oc_kv_tree_find(&s->tree, code);
    struct oc_kv_block *b = n != NULL ? oc_kv_block_of(n) : NULL;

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
    struct oc_kv_block *b = calloc(1, offsetof(struct oc_kv_block, crcs) +
                                          ns->slot_count * sizeof(uint32_t) + hash.len + states);

    OC_CHECK(ns->refs > 0);
    ns->refs++; /* before eviction, which may take its other blocks */
    if (effort != NULL) {
        effort->paused = false;
    }
    if (b == NULL || !oc_kv_room_take(s, ns->share, bytes, claim, effort, &b->extent)) {
        s->stats.alloc_failures += effort == NULL || !effort->paused;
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
    oc_kv_order_recall(&s->orders[b->node.share], &b->node);
    memcpy(b->crcs + ns->slot_count, hash.p, hash.len);
    s->stats.referenced_bytes += b->extent.bytes;
    return b;
}

void oc_kv_block_ref(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (b->refs++ == 0) {
        count_surplus(s, b, false);
        oc_kv_tree_pin(&s->tree, &b->node);
        count_surplus(s, b, true);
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
        count_surplus(s, b, false);
        oc_kv_tree_release(&s->tree, &b->node);
        count_surplus(s, b, true);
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
    b->guessed &= parent.len == 0;
    set_parent(b, parent.len > 0 ? oc_kv_code(b->ns, parent) : 0);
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

static void report_use(struct oc_kv_block *b) {
    if (b->state == OC_KV_SEALED && !b->guest) {
        oc_kv_block_notify(b, OC_KV_ON_USED);
    }
}

void oc_kv_block_resave(struct oc_kv_block *b) {
    report_use(b);
    if (b->node.backed || b->ns->store->ssd.policy == OC_KV_WRITE_ALL) {
        oc_kv_write_offer(b->ns->store, b);
    }
}

void oc_kv_block_hit(struct oc_kv_block *b) {
    report_use(b);
    b->from_ssd = false;
    oc_kv_write_offer(b->ns->store, b);
    b->node.reused = true;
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
        taken += states[i] != SLOT_EMPTY;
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
    b->slots_done = (uint16_t)(b->slots_done + (written ? slot_count : 0));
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

/* ---- drops ---- */

/* False at the end of the pool. */
static bool discard_dropped(struct oc_kv_store *s) {
    for (size_t work = 0; s->sweep.next != NULL && work < SWEEP_BLOCKS; work++) {
        struct oc_kv_block *b = oc_kv_scan_block(s, &s->sweep);

        if (b->ns->dropped) {
            oc_kv_block_remove(b, OC_KV_REMOVE_DROPPED);
            work += DISCARD_COST - 1;
        }
    }
    return s->sweep.next != NULL;
}

/* A pass is never restarted, so that a series of drops cannot keep it from its end. */
bool oc_kv_store_sweep(struct oc_kv_store *s) {
    if (s->sweeping_version == 0 && s->dropped_version > s->swept_version) {
        s->sweeping_version = s->epochs_version;
        oc_kv_scan_begin(s, &s->sweep);
        s->sweep.internal = true;
    }
    if (s->sweeping_version != 0 && !discard_dropped(s)) {
        oc_kv_scan_end(&s->sweep);
        s->swept_version = s->sweeping_version;
        s->sweeping_version = 0;
    }
    if (s->dropped_version <= s->swept_version) {
        s->swept_version = s->epochs_version;
    }
    return s->swept_version < s->epochs_version;
}

void oc_kv_store_apply_epochs(struct oc_kv_store *s) {
    struct oc_kv_namespace *dropped[OC_KV_NAMESPACES_MAX];
    size_t count = 0;
    struct oc_span key;
    void *value;

    s->epochs_version++;
    for (size_t at = 0; oc_map_next(&s->namespaces, &at, &key, &value);) {
        struct oc_kv_namespace *ns = value;

        if (ns->epoch != oc_kv_epochs_get(&s->epochs, &ns->name)) {
            dropped[count++] = ns;
        }
    }
    for (size_t i = 0; i < count; i++) {
        OC_CHECK(oc_map_remove(&s->namespaces, digest_span(&dropped[i]->digest)) == dropped[i]);
        dropped[i]->dropped = true;
    }
    if (count > 0) {
        s->dropped_version = s->epochs_version;
        s->ssd.sweep_due = true;
    }
    if (s->sweeping_version == 0) {
        (void)oc_kv_store_sweep(s); /* the caller goes on with it */
    }
    oc_kv_ssd_notify(s);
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
    *s = (struct oc_kv_store){
        .align_bytes = OC_EXTENT_ALIGN, .seed = seed, .ssd = {.policy = OC_KV_WRITE_NONE}};
    oc_list_init(&s->ssd.segments);
    oc_list_init(&s->ssd.queue);
    oc_list_init(&s->ssd.volumes);
    oc_list_init(&s->ssd_sweep.link);
    oc_list_init(&s->partials);
    clear_listeners(s);
    s->tree.orders = s->orders;
    s->ssd.tree.orders = s->ssd.orders;
    oc_kv_order_init(&s->ssd.orders[0]);
    oc_extents_init(&s->extents, capacity_bytes);
    oc_map_init(&s->namespaces, OC_KV_NAMESPACES_MAX, seed);
    oc_list_init(&s->scans);
    s->share_count = 1;
    s->shares[0].quota_bytes = capacity_bytes;
    oc_kv_order_init(&s->orders[0]);
    if (!oc_kv_index_init(&s->tree.index) || !oc_kv_index_init(&s->ssd.tree.index) ||
        !oc_kv_index_init(&s->retained)) {
        oc_kv_index_done(&s->tree.index);
        oc_kv_index_done(&s->ssd.tree.index);
        return OC_E_EXHAUSTED;
    }
    return 0;
}

void oc_kv_store_add_share(struct oc_kv_store *s, uint64_t quota_bytes) {
    OC_CHECK(s->share_count < OC_KV_SHARES_MAX && quota_bytes <= s->shares[0].quota_bytes);
    s->shares[0].quota_bytes -= quota_bytes;
    s->shares[s->share_count].quota_bytes = quota_bytes;
    oc_kv_order_init(&s->ssd.orders[s->share_count]);
    oc_kv_order_init(&s->orders[s->share_count++]);
}

void oc_kv_store_done(struct oc_kv_store *s) {
    clear_listeners(s);
    s->census.on_due = NULL;
    oc_kv_store_clear(s);
    OC_CHECK(s->extents.used == 0 && s->namespaces.count == 0);
    oc_kv_index_done(&s->tree.index);
    oc_kv_index_done(&s->ssd.tree.index);
    oc_kv_index_done(&s->retained);
    oc_map_done(&s->namespaces);
}
