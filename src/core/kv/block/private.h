/* The store's struct, and what the files of this folder call in each other. */
#ifndef OC_CORE_KV_BLOCK_PRIVATE_H
#define OC_CORE_KV_BLOCK_PRIVATE_H

#include "core/kv/block/earlier.h"
#include "core/kv/block/expiry.h"
#include "core/kv/block/labels.h"

struct oc_kv_gc {
    enum oc_kv_gc_cause running, due;
    bool seen; /* the value of that bit in the nodes that this GC pass has judged */
    enum { OC_KV_VISITING, OC_KV_CLIMBING, OC_KV_MARKING, OC_KV_DROPPING } phase;
    struct oc_kv_scan scan;
    /* The climb from `start` to a node with a verdict. It has a cycle if it returns to `anchor`. */
    uint64_t start, at, anchor, steps;
    bool lost;
};

static inline enum oc_kv_gc_cause oc_kv_gc_urgency(const struct oc_kv_gc *c) {
    return c->running > c->due ? c->running : c->due;
}

struct oc_kv_store {
    struct oc_extents extents;
    struct oc_kv_share shares[OC_KV_SHARES_MAX];
    size_t share_count;
    struct oc_map namespaces;
    struct oc_kv_order orders[OC_KV_SHARES_MAX];
    struct oc_kv_tree tree; /* of the sealed and partial blocks */
    struct oc_kv_gc gc;
    struct oc_kv_earlier earlier;
    struct {
        uint64_t ticks; /* since the last sweep */
        struct oc_kv_scan scan;
    } ages;
    struct {
        uint32_t max_age_s, now_s, wall_s;
        uint64_t base_ns; /* the time less the monotonic clock; it never falls */
        uint32_t
            oldest_s;    /* no block's time is lower, except ahead of the scan; 0: none is known */
        uint32_t pass_s; /* when the last pass began */
        bool is_scanning;
        struct oc_kv_scan scan;
    } expiry;
    struct oc_list partials; /* oldest first */
    uint64_t align_bytes;    /* of every block's range */
    uint64_t seed;
    uint64_t sequence; /* of the last record */
    struct oc_list scans;
    bool spans_hosts;    /* the beginning of a chain may be elsewhere */
    bool external_clock; /* its owner advances the clocks of `orders` */
    struct oc_list listeners[OC_KV_STORE_EVENT_KINDS];
    bool (*is_elsewhere)(void *arg, uint64_t code);
    void *is_elsewhere_arg;
    size_t unproven_gaps; /* that may yet be closed; meanwhile lost entries stay */
    void (*on_move)(void *arg, uint64_t to, uint64_t from, uint64_t bytes);
    void *on_move_arg;
    struct oc_kv_store_stats stats;
    struct {
        struct oc_kv_tree tree;
        struct oc_kv_order orders[OC_KV_SHARES_MAX]; /* only resume.h makes entries reused */
        struct oc_list groups;
        uint64_t capacity_bytes; /* as configured, or 0 */
        bool withheld, doubted;
        bool spares_surplus;
    } ssd;
    uint64_t epochs_version; /* counts the changes of `epochs` */
    struct oc_kv_epochs epochs;
    struct oc_kv_labels labels;
    /* Of those versions: the last that dropped a namespace, the one that the sweep works on (0:
     * none), and the last whose dropped blocks have all left the pool. */
    uint64_t dropped_version, sweeping_version, swept_version;
    struct oc_kv_scan sweep;
};

int oc_kv_store_init(struct oc_kv_store *s, uint64_t capacity_bytes, uint64_t seed);
void oc_kv_store_done(struct oc_kv_store *s);

/* What a block or an entry needs for its time. */
static inline size_t oc_kv_time_bytes(const struct oc_kv_store *s) {
    return s->expiry.max_age_s > 0 ? sizeof(uint32_t) : 0;
}

static inline void oc_kv_store_notify(const struct oc_kv_store *s, enum oc_kv_store_event_kind kind,
                                      const struct oc_kv_store_event *e) {
    oc_list_each (it, &s->listeners[kind]) {
        const struct oc_kv_listener *l = OC_CONTAINER(it, struct oc_kv_listener, link);

        l->fn(l->arg, e);
    }
}

static inline void oc_kv_block_notify(struct oc_kv_block *b, enum oc_kv_store_event_kind kind) {
    oc_kv_store_notify(b->ns->store, kind, &(struct oc_kv_store_event){.block = b});
}

/* Under which the order remembers a refused block. An evicted one counts the same, unless a peer
 * may have it. */
static inline uint64_t oc_kv_refusal_code(const struct oc_kv_store *s, uint64_t code) {
    return s->spans_hosts ? ~code : code;
}
/* Emits the next record and returns its sequence. */
uint64_t oc_kv_store_emit(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                          struct oc_span hash, bool present);
/* A new record for a block that has stayed, so routers are told nothing. */
uint64_t oc_kv_store_emit_again(struct oc_kv_store *s, const struct oc_kv_namespace *ns,
                                struct oc_span hash);
/* Allocates a range for a share. False if there is no room. */
bool oc_kv_room_take(struct oc_kv_store *s, uint8_t share, uint64_t bytes, enum oc_kv_claim claim,
                     struct oc_kv_effort *effort, struct oc_extent *ret);

/* ---- ages.c ---- */

/* Call it before clocks advance. Returns by how much they may, which is less while a sweep is
 * overdue. */
uint32_t oc_kv_store_allow_ticks(struct oc_kv_store *s, uint32_t ticks);

/* ---- expiry.c ---- */

/* Both get the later of their times. */
void oc_kv_copies_share_time(struct oc_kv_block *b, struct oc_kv_entry *e);

/* ---- reach.c ---- */

void oc_kv_gc_request(struct oc_kv_store *s, enum oc_kv_gc_cause cause);
/* As oc_kv_tree_add and oc_kv_tree_remove. The two copies of a block share link and verdict. */
bool oc_kv_reach_add(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n);
void oc_kv_reach_remove(struct oc_kv_store *s, struct oc_kv_tree *t, struct oc_kv_node *n);
/* If entries on SSD follow this block and it is absent, it does not count as being on a peer. */
void oc_kv_reach_give_up(struct oc_kv_store *s, uint64_t code);
/* A running scan may miss this node, because it has moved. */
void oc_kv_reach_moved(struct oc_kv_store *s, struct oc_kv_node *n);

/* ---- scan.c ---- */

/* Call them before a block leaves its range, or an entry its group. */
void oc_kv_scans_pass_block(struct oc_kv_store *s, const struct oc_kv_block *b);
void oc_kv_scans_pass_entry(struct oc_kv_store *s, const struct oc_kv_entry *e);
/* Whether a scan runs that needs new records for a block that it may miss. */
bool oc_kv_scans_need_records(const struct oc_kv_store *s);

void oc_kv_block_set_backed(struct oc_kv_block *b, bool backed);

#endif
