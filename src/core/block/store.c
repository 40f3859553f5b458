/* A block leaves the eviction queues with its first reference and returns with its last, so
 * eviction never meets a referenced block and takes constant time however many are pinned. */
#include "core/block/store.h"

#include <inttypes.h>
#include <stdlib.h>

#include "core/block/ssd_format.h"

/* Pinned blocks can keep every gap too small. An allocation gives up when it has evicted this many
 * times its size. */
#define EVICTION_FACTOR 4u
/* One step of a sweep passes so many blocks, of which a dropped one counts this many times. */
#define SWEEP_BLOCKS 65536u
#define DISCARD_COST 8u

enum slot_state { SLOT_EMPTY, SLOT_CLAIMED, SLOT_WRITTEN };

static struct oc_kv_block *block_of(struct oc_extent *e) {
    return e == NULL ? NULL : OC_CONTAINER(e, struct oc_kv_block, extent);
}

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
    ns->share = share;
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
        if (old->share != 0) {
            move_to_share(*ns, old->share);
        }
        oc_kv_namespace_unref(old->store, old);
    }
    return r;
}

/* ---- the index and its records ---- */

static struct oc_kv_record record_of(const struct oc_kv_block *b) {
    return (struct oc_kv_record){&b->ns->digest, oc_kv_block_hash(b), b->sequence, true};
}

static void emit(struct oc_kv_store *s, struct oc_kv_block *b, bool present) {
    b->sequence = ++s->sequence;
    if (s->on_record != NULL) {
        struct oc_kv_record record = record_of(b);

        record.present = present;
        s->on_record(s->on_record_arg, &record);
    }
    oc_kv_store_report_change(s, b->ns, oc_kv_block_hash(b), present);
}

void oc_kv_store_report_change(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                               struct oc_span hash, bool present) {
    if (s->on_change == NULL) {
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
    s->on_change(s->on_change_arg, ns, hash, present);
}

/* Of a referenced block. */
static bool add_to_index(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (!oc_kv_index_add(&s->index, b)) {
        return false;
    }
    oc_kv_order_admit(&s->shares[b->node.share].order, &b->node);
    return true;
}

static void mark_sealed(struct oc_kv_store *s, struct oc_kv_block *b) {
    struct oc_kv_entry *e = oc_kv_entry_find(s, b->ns, oc_kv_block_hash(b));

    /* An engine may compute other bytes for the same tokens. A sequence names only one content. */
    if (e != NULL && e->checksum != oc_kv_block_checksum(b)) {
        oc_kv_entry_remove(s, OC_TAKE(e));
    }
    b->state = OC_KV_SEALED;
    b->entry = e;
    b->ns->blocks++;
    s->stats.blocks++;
    s->stats.bytes += b->extent.bytes;
    s->stats.insertions++;
    if (e != NULL) {
        b->sequence = e->sequence;
    } else {
        emit(s, b, true);
    }
    if (s->ssd.policy == OC_KV_WRITE_ALL) {
        oc_kv_write_offer(s, b);
    }
}

void oc_kv_block_discard(struct oc_kv_store *s, struct oc_kv_block *b) {
    enum oc_kv_block_state state = b->state;

    if (state == OC_KV_PRIVATE) {
        return;
    }
    oc_kv_index_remove(&s->index, b);
    b->state = OC_KV_PRIVATE;
    if (state == OC_KV_PARTIAL) {
        s->stats.partial_blocks--;
        return;
    }
    s->stats.blocks--;
    s->stats.bytes -= b->extent.bytes;
    b->ns->blocks--;
    if (oc_kv_write_withdraw(s, b) && !b->ns->dropped) {
        s->ssd.skips[OC_KV_SKIP_EVICTED]++;
    }
    if (OC_TAKE(b->entry) == NULL) {
        emit(s, b, false);
    }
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

struct oc_kv_block *oc_kv_store_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash) {
    return oc_kv_index_find(&s->index, ns, hash);
}

size_t oc_kv_store_prefix(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_block **ret) {
    return oc_kv_index_prefix(&s->index, ns, keys, ret);
}

/* ---- allocation and eviction ---- */

/* Returns the extent whose gap has grown. */
static struct oc_extent *block_free(struct oc_kv_store *s, struct oc_kv_block *b) {
    OC_CHECK(b->refs == 0 && b->leases == 0 && b->state == OC_KV_PRIVATE);
    oc_list_each (it, &s->scans) {
        struct oc_kv_scan *scan = OC_CONTAINER(it, struct oc_kv_scan, link);

        if (scan->next == &b->extent) {
            scan->next = oc_extents_next(&s->extents, &b->extent);
        }
    }
    struct oc_extent *before = oc_extents_free(&s->extents, &b->extent);
    s->shares[b->node.share].used_bytes -= b->extent.bytes;
    s->shares[b->node.share].blocks--;
    oc_kv_namespace_unref(s, b->ns);
    free(b);
    return before;
}

/* Of a block that has left the eviction queues. */
static struct oc_extent *evict(struct oc_kv_store *s, struct oc_kv_block *b) {
    s->stats.evictions++;
    s->shares[b->node.share].evictions++;
    s->stats.evicted_bytes += b->extent.bytes;
    oc_kv_block_discard(s, b);
    return block_free(s, b);
}

static struct oc_kv_block *take_victim_of(struct oc_kv_store *s, struct oc_kv_share *share) {
    struct oc_kv_order_node *node =
        oc_kv_order_evict(&share->order, s->share_count > 1 ? share->blocks : s->index.count);

    return node == NULL ? NULL : OC_CONTAINER(node, struct oc_kv_block, node);
}

static struct oc_kv_block *take_victim(struct oc_kv_store *s) {
    struct oc_kv_share *fullest = s->shares;
    double most = 0;

    for (size_t i = 0; s->share_count > 1 && i < s->share_count; i++) {
        struct oc_kv_share *share = &s->shares[i];
        double fill = (double)share->used_bytes / (double)(share->quota_bytes + 1);

        if (fill > most && !oc_kv_order_is_empty(&share->order)) {
            most = fill;
            fullest = share;
        }
    }
    return take_victim_of(s, fullest);
}

static bool fit_quota(struct oc_kv_store *s, struct oc_kv_share *share, uint64_t bytes) {
    while (share != s->shares && share->used_bytes + bytes > share->quota_bytes) {
        struct oc_kv_block *b = take_victim_of(s, share);

        if (b == NULL) {
            return false;
        }
        (void)evict(s, b); /* no caller needs the gap */
    }
    return true;
}

/* If the pool lacks the bytes, and not only a gap, share 0 is the one that exceeds its quota. */
static struct oc_kv_block *take_victim_for(struct oc_kv_store *s, struct oc_kv_share *share,
                                           uint64_t bytes) {
    if (bytes <= s->extents.capacity - s->extents.used) {
        return take_victim(s);
    }
    struct oc_kv_block *b = take_victim_of(s, s->shares);
    return b != NULL ? b : take_victim_of(s, share);
}

static bool make_room(struct oc_kv_store *s, struct oc_kv_share *share, struct oc_extent *e,
                      uint64_t bytes) {
    struct oc_extent *last = NULL;
    uint64_t freed = 0;

    if (bytes > s->extents.capacity - s->stats.referenced_bytes) {
        return false;
    }
    while (!oc_extents_alloc(&s->extents, e, bytes)) {
        /* Small victims may lie far apart. Once enough bytes are free, widen the last gap instead
         * of emptying the pool in search of a contiguous range. */
        struct oc_kv_block *b =
            freed >= bytes ? block_of(oc_extents_next(&s->extents, last)) : NULL;

        if (b != NULL && b->refs == 0) {
            oc_list_remove(&b->node.link);
        } else if (freed / EVICTION_FACTOR >= bytes ||
                   (b = take_victim_for(s, share, bytes)) == NULL) {
            return false;
        }
        freed += b->extent.bytes;
        last = evict(s, b);
    }
    return true;
}

static uint8_t *slot_states(struct oc_kv_block *b) {
    return (uint8_t *)(b->crcs + b->ns->slot_count) + b->hash_len;
}

struct oc_kv_block *oc_kv_block_new(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                    struct oc_span hash) {
    OC_CHECK(hash.len > 0 && hash.len <= OC_KV_HASH_MAX);
    uint64_t bytes = (ns->block_bytes + s->align_bytes - 1) / s->align_bytes * s->align_bytes;
    size_t states = ns->slot_count > 1 ? ns->slot_count : 0;
    struct oc_kv_block *b = calloc(1, offsetof(struct oc_kv_block, crcs) +
                                          ns->slot_count * sizeof(uint32_t) + hash.len + states);

    OC_CHECK(ns->refs > 0);
    ns->refs++; /* before eviction, which may take its other blocks */
    bytes = bytes < OC_KV_BLOCK_BYTES_MIN ? OC_KV_BLOCK_BYTES_MIN : bytes;
    if (b == NULL || !fit_quota(s, &s->shares[ns->share], bytes) ||
        !make_room(s, &s->shares[ns->share], &b->extent, bytes)) {
        s->stats.alloc_failures++;
        oc_kv_namespace_unref(s, ns);
        free(b);
        return NULL;
    }
    s->shares[ns->share].used_bytes += b->extent.bytes;
    s->shares[ns->share].blocks++;
    b->node.share = ns->share;
    b->ns = ns;
    b->refs = 1;
    b->hash_len = (uint8_t)hash.len;
    b->node.hash = oc_hash_seeded(hash, ns->seed);
    memcpy(b->crcs + ns->slot_count, hash.p, hash.len);
    s->stats.referenced_bytes += b->extent.bytes;
    return b;
}

void oc_kv_block_ref(struct oc_kv_store *s, struct oc_kv_block *b) {
    if (b->refs++ == 0) {
        oc_list_remove(&b->node.link);
        s->stats.referenced_bytes += b->extent.bytes;
    }
}

void oc_kv_block_unref(struct oc_kv_store *s, struct oc_kv_block *b) {
    OC_CHECK(b->refs > 0);
    if (--b->refs > 0) {
        return;
    }
    s->stats.referenced_bytes -= b->extent.bytes;
    if (b->state == OC_KV_PARTIAL && b->slots_done == 0) {
        oc_kv_block_discard(s, b);
    }
    if (b->state == OC_KV_PRIVATE) {
        (void)block_free(s, b); /* no caller needs the gap */
    } else {
        oc_kv_order_release(&s->shares[b->node.share].order, &b->node);
    }
}

bool oc_kv_chain_unref(struct oc_kv_store *s, struct oc_kv_block *b, bool later_reused) {
    bool reused = b->node.reused |= later_reused;

    oc_kv_block_unref(s, b);
    return reused;
}

void oc_kv_block_follow(struct oc_kv_block *b, struct oc_span parent) {
    b->follows |= parent.len > 0;
}

void oc_kv_block_hit(struct oc_kv_block *b) {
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
            oc_kv_block_unref(s, b);
            return other;
        }
        oc_kv_block_discard(s, other);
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
        mark_sealed(s, b);
    }
}

void oc_kv_store_expire(struct oc_kv_store *s, uint64_t before_ns) {
    struct oc_extent *e = &s->extents.start;

    while (s->stats.partial_blocks > 0 && (e = oc_extents_next(&s->extents, e)) != NULL) {
        struct oc_kv_block *b = block_of(e);

        if (b->state == OC_KV_PARTIAL && b->refs == 0 && b->sequence < before_ns) {
            s->stats.partial_expired++;
            oc_list_remove(&b->node.link);
            oc_kv_block_discard(s, b);
            e = block_free(s, b);
        }
    }
}

void oc_kv_store_evict(struct oc_kv_store *s, struct oc_span hash) {
    struct oc_span digest;
    void *ns;

    for (size_t at = 0; oc_map_next(&s->namespaces, &at, &digest, &ns);) {
        struct oc_kv_block *b = oc_kv_store_find(s, ns, hash);

        if (b != NULL && b->refs == 0 && !b->write_due) {
            oc_list_remove(&b->node.link);
            (void)evict(s, b); /* no caller needs the gap */
            return;
        }
    }
}

bool oc_kv_store_clear_some(struct oc_kv_store *s, size_t count) {
    for (struct oc_kv_block *b; (b = take_victim(s)) != NULL;) {
        (void)evict(s, b); /* no caller needs the gap */
        if (--count == 0) {
            return true;
        }
    }
    for (size_t i = 0; i < s->share_count; i++) {
        oc_kv_order_reset(&s->shares[i].order);
    }
    return false;
}

void oc_kv_store_clear(struct oc_kv_store *s) {
    OC_CHECK(!oc_kv_store_clear_some(s, SIZE_MAX));
}

/* ---- drops ---- */

/* False at the end of the pool. */
static bool discard_dropped(struct oc_kv_store *s) {
    for (size_t work = 0; s->sweep.next != NULL && work < SWEEP_BLOCKS; work++) {
        struct oc_kv_block *b = block_of(s->sweep.next);

        s->sweep.next = oc_extents_next(&s->extents, s->sweep.next);
        if (b->ns->dropped) {
            oc_kv_block_ref(s, b);
            oc_kv_block_discard(s, b);
            oc_kv_block_unref(s, b);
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
    }
    if (s->sweeping_version != 0 && !discard_dropped(s)) {
        oc_kv_scan_end(&s->sweep);
        s->swept_version = s->sweeping_version;
        s->sweeping_version = 0;
        s->ssd.unswept = s->ssd.segments.next; /* writes may have ended during the pass */
        if (s->ssd.on_work != NULL) {
            s->ssd.on_work(s->ssd.on_work_arg);
        }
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
        s->ssd.unswept = s->ssd.segments.next;
    }
    if (s->sweeping_version == 0) {
        (void)oc_kv_store_sweep(s); /* the caller goes on with it */
    }
    if (s->ssd.on_work != NULL) {
        s->ssd.on_work(s->ssd.on_work_arg);
    }
}

/* ---- scans ---- */

void oc_kv_scan_begin(struct oc_kv_store *s, struct oc_kv_scan *scan) {
    scan->next = oc_extents_next(&s->extents, &s->extents.start);
    scan->entry = NULL;
    scan->in_pool = true;
    oc_list_push_back(&s->scans, &scan->link);
}

bool oc_kv_scan_next(struct oc_kv_store *s, struct oc_kv_scan *scan, struct oc_kv_record *ret) {
    while (scan->next != NULL) {
        struct oc_kv_block *b = block_of(scan->next);

        scan->next = oc_extents_next(&s->extents, scan->next);
        if (b->state == OC_KV_SEALED && b->entry == NULL) {
            *ret = record_of(b);
            return true;
        }
    }
    if (scan->in_pool) {
        scan->in_pool = false;
        scan->entry = oc_kv_entry_after(s, NULL);
    }
    while (scan->entry != NULL) {
        const struct oc_kv_entry *e = scan->entry;

        scan->entry = oc_kv_entry_after(s, e);
        if (e->ns != NULL) {
            *ret = (struct oc_kv_record){&e->ns->digest, oc_span(e->hash, e->hash_len), e->sequence,
                                         true};
            return true;
        }
    }
    return false;
}

void oc_kv_scan_end(struct oc_kv_scan *scan) {
    oc_list_remove(&scan->link);
}

/* ---- the store ---- */

int oc_kv_store_init(struct oc_kv_store *s, uint64_t capacity_bytes, uint64_t seed) {
    *s = (struct oc_kv_store){
        .align_bytes = OC_EXTENT_ALIGN, .seed = seed, .ssd = {.policy = OC_KV_WRITE_NONE}};
    oc_list_init(&s->ssd.segments);
    oc_list_init(&s->ssd.queue);
    s->ssd.unswept = &s->ssd.segments;
    oc_extents_init(&s->extents, capacity_bytes);
    oc_map_init(&s->namespaces, OC_KV_NAMESPACES_MAX, seed);
    oc_list_init(&s->scans);
    s->share_count = 1;
    s->shares[0].quota_bytes = capacity_bytes;
    oc_kv_order_init(&s->shares[0].order);
    return oc_kv_index_init(&s->index) ? 0 : OC_E_EXHAUSTED;
}

void oc_kv_store_add_share(struct oc_kv_store *s, uint64_t quota_bytes) {
    OC_CHECK(s->share_count < OC_KV_SHARES_MAX && quota_bytes <= s->shares[0].quota_bytes);
    s->shares[0].quota_bytes -= quota_bytes;
    s->shares[s->share_count].quota_bytes = quota_bytes;
    oc_kv_order_init(&s->shares[s->share_count++].order);
}

void oc_kv_store_done(struct oc_kv_store *s) {
    s->on_record = NULL;
    oc_kv_store_clear(s);
    OC_CHECK(s->extents.used == 0 && s->namespaces.count == 0);
    oc_kv_index_done(&s->index);
    free(s->ssd.buckets);
    oc_map_done(&s->namespaces);
}
