/* The block store: which KV blocks are in the pool, where, and which one is evicted next. It deals
 * in offsets and never touches payload. One thread owns it.
 *
 * A block starts private: allocated, but in no index. Sealing makes it immutable and visible. A
 * block whose slots arrive separately is partial in between: other writers find it, readers do
 * not. A block with a reference is never evicted or reused. An allocation may move a block that has
 * none, or only those of query leases and retentions, so take a reference of your own before using
 * its offset.
 *
 * Other modules read the fields of blocks, entries and namespaces, but change them only through
 * the functions of this folder. */
#ifndef OC_CORE_KV_BLOCK_STORE_H
#define OC_CORE_KV_BLOCK_STORE_H

#include <assert.h>

#include "base/err.h"
#include "base/map.h"
#include "core/kv/block/epochs.h"
#include "core/kv/block/extent.h"
#include "core/kv/block/key.h"
#include "core/kv/block/listener.h"
#include "core/kv/block/reach.h"
#include "core/kv/block/view.h"
#include "core/kv/block/entry.h"

#define OC_KV_NAMESPACES_MAX  4096u
#define OC_KV_BLOCK_SLOTS_MAX 4095u
/* A smaller block takes this much of the pool all the same, which limits the metadata. */
#define OC_KV_BLOCK_BYTES_MIN 256u
/* After so many restores a block is hot, and they are no longer counted. */
#define OC_KV_HOT_RESTORES 4u

struct oc_kv_namespace {
    struct oc_kv_digest digest; /* of its name and epoch */
    struct oc_kv_digest name;
    struct oc_kv_store *store;
    uint64_t epoch;
    char *model;                 /* a name for operators, or NULL */
    bool dropped;                /* it has no blocks and takes none; see oc_kv_namespace_renew */
    uint8_t share;               /* that pays for its new blocks */
    bool charged;                /* `share` is known, and not just the default */
    uint64_t seed;               /* for hashing its keys */
    uint64_t refs;               /* users, blocks and entries */
    uint64_t blocks, ssd_blocks; /* sealed in the pool; entries */
    uint64_t layout_due_ns;      /* when the shared tier gets its slot sizes again */
    uint64_t block_bytes;
    uint32_t slot_count;
    uint64_t slot_offsets[]; /* slot_count + 1 */
};

enum oc_kv_block_state { OC_KV_PRIVATE, OC_KV_PARTIAL, OC_KV_SEALED };

/* All restores under one lease are one use, since several ranks may load the same bytes. */
enum oc_kv_lease_use { OC_KV_USE_UNLEASED, OC_KV_USE_LEASED, OC_KV_USE_COUNTED };

/* Whether a block relies on a peer's SSD instead of this host's; see pooling/loans.h. */
enum oc_kv_loan {
    OC_KV_LOAN_NONE,
    OC_KV_LOAN_SOUGHT, /* it has no lender yet, so it still claims room on our SSD */
    OC_KV_LOAN_GRANTED,
};

struct oc_kv_block {
    struct oc_extent extent;
    struct oc_kv_node node; /* `backed` if it is sealed and on SSD too */
    struct oc_kv_namespace *ns;
    /* Sealed: the insertion sequence. Partial: when it was created, in monotonic ns. */
    uint64_t sequence;
    struct oc_list queue_link; /* in the write queue, or among the partial or borrowed blocks */
    uint32_t refs;
    uint32_t leases : 25;   /* of the references, those that query leases hold */
    uint32_t use : 2;       /* enum oc_kv_lease_use */
    uint32_t restores : 3;  /* by engines since it arrived, up to OC_KV_HOT_RESTORES */
    uint32_t promised : 1;  /* a peer may rely on this copy; see pooling.h */
    uint32_t duplicate : 1; /* a peer's notice has found it leased or retained */
    uint16_t slots_done : 12;
    uint16_t loan : 2;      /* enum oc_kv_loan */
    uint16_t from_peer : 1; /* it was fetched */
    uint16_t junction : 1;  /* prompts branch at this window or state; see resume.h */
    uint8_t hash_len;
    uint8_t state : 2;  /* enum oc_kv_block_state */
    bool write_due : 1; /* it waits to be written, or is being written */
    bool from_ssd : 1;  /* it was read from there, and has not been used since */
    bool unfit : 1;     /* the SSD has no room for it, and so none for its children */
    bool retained : 1;  /* one of its references is that of retention.h */
    bool guessed : 1;   /* its parent is; see oc_kv_block_guess */
    bool moved_in : 1;  /* a peer has moved it here, and no engine has used it since */
    uint32_t crcs[];    /* CRC32C of each slot. The hash, the slots' states and a time follow. */
};
/* With one slot and a hash of 32 bytes, malloc then takes 176 bytes. The index adds up to 24. */
static_assert(offsetof(struct oc_kv_block, crcs) + 4 + 32 <= 168, "200 bytes for each block");

static inline struct oc_span oc_kv_block_hash(const struct oc_kv_block *b) {
    return oc_span(b->crcs + b->ns->slot_count, b->hash_len);
}

static inline bool oc_kv_block_has_lender(const struct oc_kv_block *b) {
    return b->loan == OC_KV_LOAN_GRANTED;
}

/* For whoever writes the slot's bytes, on any thread, before the block is sealed. */
static inline void oc_kv_block_set_crc(struct oc_kv_block *b, size_t slot, uint32_t crc) {
    b->crcs[slot] = crc;
}

static inline struct oc_kv_block *oc_kv_block_of(struct oc_kv_node *n) {
    return OC_CONTAINER(n, struct oc_kv_block, node);
}

/* Links and indexes name a block by this. A block whose code another has is not stored. */
static inline uint64_t oc_kv_code(const struct oc_kv_namespace *ns, struct oc_span hash) {
    return oc_hash_seeded(hash, ns->seed);
}

static inline uint64_t oc_kv_entry_bytes(const struct oc_kv_entry *e) {
    return oc_kv_page_round(e->ns->block_bytes);
}

/* What a block of the namespace takes of the pool. */
uint64_t oc_kv_pool_bytes(const struct oc_kv_namespace *ns);

/* What an allocation may evict. */
enum oc_kv_claim {
    OC_KV_CLAIM_FREE, /* nothing */
    OC_KV_CLAIM_ENDS, /* the ends of chains, and blocks that are on SSD too */
    OC_KV_CLAIM_ANY,  /* as a last resort also the blocks before pinned ones */
};

struct oc_kv_store_config {
    uint64_t capacity_bytes, seed;
    uint32_t max_age_s; /* see expiry.h; 0: none */
    bool spans_hosts;   /* the beginning of a chain may be elsewhere */
    /* Copies bytes within the pool; the ranges may overlap. If it is NULL, blocks are evicted where
     * they would move. */
    void (*move)(void *arg, uint64_t to, uint64_t from, uint64_t bytes);
    void *move_arg;
};

/* NULL without memory. */
struct oc_kv_store *oc_kv_store_new(const struct oc_kv_store_config *cfg);
/* No block or namespace may have a reference left. Emits no events. */
void oc_kv_store_free(struct oc_kv_store *s);
/* Blocks start and end at multiples of this. The store must be empty. */
void oc_kv_store_set_alignment(struct oc_kv_store *s, uint64_t bytes);
/* Sets who knows, without I/O, that another host has a block, which then leaves no gap. Or NULL. */
void oc_kv_store_set_elsewhere(struct oc_kv_store *s, bool (*has)(void *arg, uint64_t code),
                               void *arg);
/* Adds the next share. There must be a free one, and share 0 must have that much quota left. */
void oc_kv_store_add_share(struct oc_kv_store *s, uint64_t quota_bytes);

/* Finds or creates a name's current namespace and takes a reference. OC_E_INVALID for an empty
 * slot or other slots than it has, OC_E_EXHAUSTED if a block would not fit the pool or there are
 * too many namespaces. */
int oc_kv_namespace_ref(struct oc_kv_store *s, const struct oc_kv_digest *name,
                        const uint64_t *slot_bytes, size_t slot_count, struct oc_kv_namespace **ret,
                        struct oc_error *err);
/* Moves a namespace of share 0 to another. OC_E_EXHAUSTED if that has its equal part of all
 * namespaces already, or a block would not fit its quota. Also for share 0, if the namespace is new
 * and takes what is reserved for the others. */
int oc_kv_namespace_charge(struct oc_kv_namespace *ns, uint8_t share, struct oc_error *err);
/* Takes one more reference. */
void oc_kv_namespace_add_ref(struct oc_kv_namespace *ns);
void oc_kv_namespace_unref(struct oc_kv_store *s, struct oc_kv_namespace *ns);
struct oc_kv_namespace *oc_kv_namespace_find(const struct oc_kv_store *s,
                                             const struct oc_kv_digest *digest);
/* If *ns has been dropped, moves the caller's reference to the current namespace of its name. */
int oc_kv_namespace_renew(struct oc_kv_namespace **ns, struct oc_error *err);
/* Copies the name. Without memory, the namespace has none. */
void oc_kv_namespace_set_model(struct oc_kv_namespace *ns, struct oc_span model);
void oc_kv_namespace_set_layout_due(struct oc_kv_namespace *ns, uint64_t due_ns);
struct oc_kv_epochs *oc_kv_store_edit_epochs(struct oc_kv_store *s);
/* Call it after editing the epochs. Drops each namespace whose epoch has risen, which hides its
 * blocks and entries, and takes the first step of a sweep. The entries are left to oc_kv_ssd_sweep.
 */
void oc_kv_store_apply_epochs(struct oc_kv_store *s);
/* Frees a limited number of dropped blocks; referenced ones become private. True: call it again. */
bool oc_kv_store_sweep(struct oc_kv_store *s);

/* Whether the block is sealed in the pool or can be read from SSD. */
bool oc_kv_store_has(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                     struct oc_span hash);
/* Gives the record of the block with this code on either tier, or one that is not `present`.
 * Returns the code of its parent, or 0. */
uint64_t oc_kv_store_record(const struct oc_kv_store *s, uint64_t code, struct oc_kv_record *ret);
/* Emits OC_KV_ON_CHANGE, except for a dropped block whose hash has been saved again since the drop.
 */
void oc_kv_store_report_change(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                               struct oc_span hash, bool present);
/* The sealed or partial block, or NULL. */
struct oc_kv_block *oc_kv_store_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash);
/* The same by its code. */
struct oc_kv_block *oc_kv_store_find_code(const struct oc_kv_store *s, uint64_t code);
/* The length of the prefix of `keys` that is sealed here. If `ret` is not NULL, it receives those
 * blocks, without references. */
size_t oc_kv_store_prefix(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_kv_keys keys, struct oc_kv_block **ret);

/* Making room for large blocks can evict and move a great many small ones. A request does a limited
 * part of that in each loop iteration, and keeps this between them. It starts zeroed. */
struct oc_kv_effort {
    uint64_t work; /* in this iteration */
    bool paused;   /* the last allocation is to be repeated in the next iteration */
    /* For that block so far: */
    unsigned pauses;
    uint64_t freed_bytes;
};

/* Call it in each iteration before the first allocation. Returns `e`. */
static inline struct oc_kv_effort *oc_kv_effort_resume(struct oc_kv_effort *e) {
    e->work = 0;
    e->paused = false;
    return e;
}

/* A private block with one reference, evicting others as needed. NULL if there is no room, or if it
 * has paused. It never pauses if `effort` is NULL. */
struct oc_kv_block *oc_kv_block_alloc(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                      struct oc_span hash, enum oc_kv_claim claim,
                                      struct oc_kv_effort *effort);
/* The same for a block that a reader waits for. */
static inline struct oc_kv_block *oc_kv_block_new(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                                  struct oc_span hash) {
    return oc_kv_block_alloc(s, ns, hash, OC_KV_CLAIM_ANY, NULL);
}
/* The claim of a save that continues `parent`, which may be empty. If that block was refused, or
 * evicted with no peer to have it, the rest of its chain displaces nothing. */
enum oc_kv_claim oc_kv_store_claim(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                   struct oc_span parent);
/* Notes that the last block of a save has found no room, or could claim only free space. */
void oc_kv_store_refuse(struct oc_kv_store *s, uint8_t share, uint64_t code);
/* Emits OC_KV_ON_GAP for a save's parent if it was evicted. The claim then depends on the answer.
 */
bool oc_kv_store_seek_parent(struct oc_kv_namespace *ns, struct oc_span parent);
/* Emits it for any block that is not here, if blocks here follow it. */
void oc_kv_store_check_gap(const struct oc_kv_namespace *ns, struct oc_span hash);
/* No peer has a block that OC_KV_ON_GAP has reported, so the blocks after it are lost. */
void oc_kv_store_confirm_gap(struct oc_kv_namespace *ns, struct oc_span hash);
/* Another host has the block, so an earlier verdict that it is nowhere no longer holds. */
void oc_kv_store_close_gap(struct oc_kv_namespace *ns, struct oc_span hash);
/* A lookup for a gap has failed, and is retried. Until all such have ended, no lost entry is
 * removed. */
void oc_kv_store_begin_unproven_gap(struct oc_kv_store *s);
void oc_kv_store_end_unproven_gap(struct oc_kv_store *s);
/* Between these calls a block counts as present, so a later save may end before its own. */
void oc_kv_store_expect(struct oc_kv_store *s, uint64_t code);
void oc_kv_store_unexpect(struct oc_kv_store *s, uint64_t code);
bool oc_kv_store_expects(const struct oc_kv_namespace *ns, struct oc_span hash);

/* Covers the block's namespace, its hash and the CRC of each slot. The SSD and the shared tier
 * store it, so it must not change. */
uint64_t oc_kv_block_checksum(const struct oc_kv_block *b);

void oc_kv_block_ref(struct oc_kv_store *s, struct oc_kv_block *b);
/* With its last reference a private block is freed, and any other counts as just used, as do the
 * blocks before it. */
void oc_kv_block_unref(struct oc_kv_store *s, struct oc_kv_block *b);
/* Seals a private block whose bytes and CRCs are complete. Returns the sealed block of that name,
 * which is an earlier one if there was one, or NULL without memory or in a dropped namespace. The
 * caller's reference moves to the result. */
struct oc_kv_block *oc_kv_block_seal(struct oc_kv_store *s, struct oc_kv_block *b);
/* Records the block before this one, unless `parent` is empty. The last call counts. */
void oc_kv_block_follow(struct oc_kv_block *b, struct oc_span parent);
/* The same from the order of a request's keys, which may belong to several prompts. It counts only
 * if nothing else is known and no query is about to tell. */
void oc_kv_block_guess(struct oc_kv_block *b, const struct oc_kv_block *before);
/* A restore begins with this block and has not been counted yet. A guessed parent is removed unless
 * it has been restored more often, as by an earlier part of the same request. */
void oc_kv_block_begin_chain(struct oc_kv_block *b);
void oc_kv_block_count_restore(struct oc_kv_block *b);
/* Its restores, halved for each half of the pool that has been admitted since its last use. */
unsigned oc_kv_block_heat(const struct oc_kv_block *b);
/* Counts a read of a referenced block, for the eviction order and the SSD's write policy. */
void oc_kv_block_hit(struct oc_kv_block *b);
/* Counts a save of a sealed block that was here already, which keeps its copy on SSD. */
void oc_kv_block_resave(struct oc_kv_block *b);
/* An engine uses a referenced block, so neither it nor the blocks before it are surplus. */
void oc_kv_block_keep(struct oc_kv_block *b);
/* See oc_kv_tree_set_surplus. */
void oc_kv_block_set_surplus(struct oc_kv_block *b, bool surplus);
/* Takes or drops the reference that retains a sealed block. */
void oc_kv_block_set_retained(struct oc_kv_store *s, struct oc_kv_block *b, bool retained);
/* The only way for a block to leave the pool. It becomes private, so it is freed with its last
 * reference, or now if it has none. */
void oc_kv_block_remove(struct oc_kv_block *b, enum oc_kv_removal why);

/* A query lease holds one of its references, or no longer does. */
void oc_kv_block_add_lease(struct oc_kv_block *b);
void oc_kv_block_remove_lease(struct oc_kv_block *b);
/* A query has hit it. The restores that follow count as one use. */
void oc_kv_block_begin_use(struct oc_kv_block *b);
/* Records which tier fills a private block, and whether a peer is moving it here. */
void oc_kv_block_set_origin(struct oc_kv_block *b, enum oc_kv_where source, bool moved_in);
/* OC_KV_FROM_SSD for the first hit after a read from there, and otherwise OC_KV_FROM_DRAM. */
enum oc_kv_where oc_kv_block_take_source(struct oc_kv_block *b);
/* Gives a private block the parent of the entry that it is read from. */
void oc_kv_block_inherit_parent(struct oc_kv_block *b, const struct oc_kv_entry *e);
/* Chooses the eviction queue that it enters when it is next released or placed. */
void oc_kv_block_set_reused(struct oc_kv_block *b, bool reused);
/* For pooling. The struct explains these fields. */
void oc_kv_block_mark_promised(struct oc_kv_block *b);
void oc_kv_block_set_duplicate(struct oc_kv_block *b, bool duplicate);
void oc_kv_block_set_loan(struct oc_kv_block *b, enum oc_kv_loan loan);
/* Repeats the event that the SSD's write queue has ignored during a loan. */
void oc_kv_block_offer_to_ssd(struct oc_kv_block *b);
/* For the SSD's write queue, which may use `queue_link` while a write is due. */
void oc_kv_block_set_write_due(struct oc_kv_block *b, bool due);
void oc_kv_block_set_unfit(struct oc_kv_block *b, bool unfit);

/* Ages count admitted blocks. With an external clock, only oc_kv_store_age advances them. */
void oc_kv_store_set_external_clock(struct oc_kv_store *s, bool external);
void oc_kv_store_age(struct oc_kv_store *s, uint32_t ticks);
/* See oc_kv_order_blend. */
void oc_kv_store_blend_weight(struct oc_kv_store *s, size_t share, double weight);
/* The share's next victim after the lost and surplus blocks, or NULL. */
struct oc_kv_block *oc_kv_store_coldest(struct oc_kv_store *s, size_t share);
/* See oc_kv_tree_place. */
void oc_kv_block_set_last_use(struct oc_kv_block *b, uint32_t idle_since);
/* Moves a block without references to the newest end of its queue. */
void oc_kv_block_requeue(struct oc_kv_block *b);
/* Forgets its parent, to cut a cycle. */
void oc_kv_block_unlink(struct oc_kv_block *b);

/* Makes a private block of several slots partial. Nothing of that name may be in the index. False
 * without memory. */
bool oc_kv_block_share(struct oc_kv_store *s, struct oc_kv_block *b, uint64_t now_ns);
/* Claims slots of a partial block for writing. Returns how many of them were already written or
 * claimed; unless that is 0, it claims none. */
uint32_t oc_kv_block_claim(struct oc_kv_block *b, uint32_t first_slot, uint32_t slot_count);
/* Ends a claim. The block is sealed when its last slot is written. */
void oc_kv_block_commit(struct oc_kv_store *s, struct oc_kv_block *b, uint32_t first_slot,
                        uint32_t slot_count, bool written);
/* Drops a limited number of the unreferenced partial blocks that were created before `before_ns`.
 * True: call it again. */
bool oc_kv_store_expire(struct oc_kv_store *s, uint64_t before_ns);
/* Evicts one block with this hash, of any namespace, unless it is referenced or due for SSD. */
void oc_kv_store_evict(struct oc_kv_store *s, struct oc_span hash);
/* Evicts every block that has no reference. */
void oc_kv_store_clear(struct oc_kv_store *s);
/* Evicts at most `count` of them, which is not 0. True if more may be left. */
bool oc_kv_store_clear_some(struct oc_kv_store *s, size_t count);

/* Emits OC_KV_ON_COMPUTED. */
void oc_kv_block_report_computed(struct oc_kv_block *b);

/* Recomputes the store's counts from all its blocks. Returns the first invariant that does not
 * hold, or NULL. For tests, between calls of the store. */
const char *oc_kv_store_check(const struct oc_kv_store *s);

#endif
