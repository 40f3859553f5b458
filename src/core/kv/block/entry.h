/* An entry records that a block has a copy on SSD. Entries form chains with the blocks of the pool,
 * and are evicted in LRU order from the ends of those. core/kv/ssd decides where they lie.
 *
 * A block has one insertion sequence for as long as it is in the pool, on SSD or both, so moving
 * between the two makes no inventory record. */
#ifndef OC_CORE_KV_BLOCK_ENTRY_H
#define OC_CORE_KV_BLOCK_ENTRY_H

#include "core/kv/block/key.h"
#include "core/kv/block/tree.h"

/* With an SSD tier, blocks start and end at multiples of this, in the pool and in the files. */
#define OC_KV_PAGE_BYTES 4096u

struct oc_kv_block;
struct oc_kv_namespace;
struct oc_kv_store;

/* The entries of one file. */
struct oc_kv_entry_group {
    struct oc_list link, entries;
    const bool *stalled; /* while this is true, they count as absent */
    bool has_new_uses;   /* the store sets it when an entry's time changes; see expiry.h */
};

/* A block's copy on SSD. */
struct oc_kv_entry {
    struct oc_kv_node node;
    struct oc_list link; /* in the group */
    struct oc_kv_namespace *ns;
    struct oc_kv_entry_group *group; /* NULL while it is first written: only its children see it */
    uint64_t sequence, checksum;
    uint32_t page;  /* in the group's file */
    bool junction;  /* as in a block */
    bool recovered; /* found in a file at the start, and not saved again since */
    uint8_t hash_len;
    uint8_t hash[]; /* a time may follow */
};

static inline uint64_t oc_kv_page_round(uint64_t bytes) {
    return (bytes + OC_KV_PAGE_BYTES - 1) / OC_KV_PAGE_BYTES * OC_KV_PAGE_BYTES;
}

static inline struct oc_kv_entry *oc_kv_entry_of(struct oc_kv_node *n) {
    return OC_CONTAINER(n, struct oc_kv_entry, node);
}

static inline struct oc_span oc_kv_entry_hash(const struct oc_kv_entry *e) {
    return oc_span(e->hash, e->hash_len);
}

/* Puts a group last in the order of scans. It is new, with `link` and `entries` initialised, or no
 * scan runs. To remove an empty group, remove its link. */
void oc_kv_store_append_group(struct oc_kv_store *s, struct oc_kv_entry_group *g);
void oc_kv_store_set_ssd_capacity(struct oc_kv_store *s, uint64_t bytes);
/* While they are withheld, no recovered entry may be read. */
void oc_kv_store_withhold_entries(struct oc_kv_store *s, bool withheld);
bool oc_kv_store_withholds_entries(const struct oc_kv_store *s);
/* The same for good, so nothing waits for them. They keep their place, for a later start. */
void oc_kv_store_doubt_entries(struct oc_kv_store *s);
bool oc_kv_entry_is_withheld(const struct oc_kv_entry *e);
/* While it is set, surplus entries are evicted by their age, and not first. */
void oc_kv_store_spare_surplus_entries(struct oc_kv_store *s, bool spare);

/* An entry without a group, whose time the caller sets. NULL without memory, or if its code is
 * taken. */
struct oc_kv_entry *oc_kv_entry_new(struct oc_kv_store *s, struct oc_kv_namespace *ns,
                                    struct oc_span hash, uint64_t parent, uint64_t checksum);
/* Gives it its first group, or another. `backward`: scans pass that one before its present one. A
 * new entry stays pinned until one of the next two calls. */
void oc_kv_entry_place(struct oc_kv_entry *e, struct oc_kv_entry_group *g, uint32_t page,
                       bool backward);
/* A placed entry has just been written from this sealed block. */
void oc_kv_entry_back(struct oc_kv_entry *e, struct oc_kv_block *b);
/* Whether its write is no use of it, as for a moved-in block or a superseded block. */
bool oc_kv_block_keeps_age(const struct oc_kv_block *b);
/* A placed entry was found in a file. Its parent may follow, or be on another host. */
void oc_kv_entry_mark_recovered(struct oc_kv_entry *e);
/* Emits the record of one that was found after the start. */
void oc_kv_entry_announce(struct oc_kv_entry *e);
/* Ends the recovery with a record for each entry. */
void oc_kv_store_announce_entries(struct oc_kv_store *s);

/* NULL also if it has no group yet. */
struct oc_kv_entry *oc_kv_entry_find(const struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                     struct oc_span hash);
/* Counts a use of it, and so of the entries before it, unless it is surplus. */
void oc_kv_entry_touch(struct oc_kv_store *s, struct oc_kv_entry *e);
/* Moves it to the newest end of its queue. */
void oc_kv_entry_requeue(struct oc_kv_store *s, struct oc_kv_entry *e);
void oc_kv_entry_remove(struct oc_kv_store *s, struct oc_kv_entry *e); /* frees it */
void oc_kv_entry_evict(struct oc_kv_store *s, struct oc_kv_entry *e);  /* and counts it */
/* Removes one whose bytes cannot be read or are wrong. */
void oc_kv_entry_discard(struct oc_kv_store *s, struct oc_kv_entry *e);
/* With or without a group. Or NULL. */
struct oc_kv_entry *oc_kv_entry_find_code(const struct oc_kv_store *s, uint64_t code);
/* The entry after `e` in a scan, or with NULL the first. */
struct oc_kv_entry *oc_kv_entry_after(const struct oc_kv_store *s, const struct oc_kv_entry *e);
/* The share's least recently used end of a chain, or NULL. */
struct oc_kv_entry *oc_kv_entry_victim(struct oc_kv_store *s, size_t share);
/* The same after the lost and surplus entries. */
struct oc_kv_entry *oc_kv_entry_coldest(struct oc_kv_store *s, size_t share);
/* See oc_kv_tree_set_surplus and oc_kv_tree_place. */
void oc_kv_entry_set_surplus(struct oc_kv_entry *e, bool surplus);
void oc_kv_entry_set_last_use(struct oc_kv_entry *e, uint32_t idle_since);
/* Moves it to the share of its namespace, as the newest there. */
void oc_kv_entry_follow_namespace(struct oc_kv_store *s, struct oc_kv_entry *e);

#endif
