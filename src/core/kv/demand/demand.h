/* What engines have asked one manager for in the last quarter of an hour, and why it missed.
 *
 * An engine may poll, retry, or look a prompt up and then lease only what exists. So a lookup
 * counts its misses and leaves its hits to the lease. A query stays open until its last key is
 * saved or restored, or it has not been repeated for a minute. Until then, another with the same
 * last key from the same connection replaces its outcome. Ranks that each ask all count, which
 * keeps the shares. A query that is known to be a whole request counts its hits and ends at once.
 *
 * An engine may also recompute a hit whose source is slow. What it has found counts as skipped
 * until a lease of that namespace takes as many blocks.
 *
 * A program's plain lookups are another question than its restores, so they have counts of their
 * own, in which each counts as it was asked and answered. */
#ifndef OC_CORE_KV_DEMAND_DEMAND_H
#define OC_CORE_KV_DEMAND_DEMAND_H

#include "core/kv/demand/history.h"
#include "core/kv/demand/sample.h"

#define OC_KV_WINDOW_MINUTES 15u /* and the current one */
/* Blocks this small hold no KV. The LMCache plug-in reads one, a chunk's size, with every store. */
#define OC_KV_METADATA_BYTES_MAX 8u

/* The time for this folder's functions. It begins at a day, so that a peer's miss from before this
 * host's boot has a time too. */
static inline uint64_t oc_kv_demand_ms(uint64_t mono_ns) {
    return mono_ns / 1000000 + UINT64_C(1000) * OC_KV_HISTORY_S;
}

struct oc_kv_demand_counts {
    uint64_t queries;
    uint64_t hits;                         /* blocks, like the next four */
    uint64_t absent;                       /* missed, because no tier had them or their prefix */
    uint64_t evicted;                      /* the part of `absent` that this host had evicted */
    uint64_t failed;                       /* missed for any other reason */
    uint64_t skipped;                      /* found, but not leased */
    uint64_t wanted_tokens, usable_tokens; /* as engines report them */
};

static inline void oc_kv_demand_add(struct oc_kv_demand_counts *sum,
                                    const struct oc_kv_demand_counts *more) {
    sum->queries += more->queries;
    sum->hits += more->hits;
    sum->absent += more->absent;
    sum->evicted += more->evicted;
    sum->failed += more->failed;
    sum->skipped += more->skipped;
    sum->wanted_tokens += more->wanted_tokens;
    sum->usable_tokens += more->usable_tokens;
}

enum oc_kv_query_kind {
    OC_KV_QUERY_PLAIN,       /* a program's lookup */
    OC_KV_QUERY_LOOKUP,      /* an engine's, which a lease may follow */
    OC_KV_QUERY_FORECAST,    /* a lookup or a declined lease, after which the engine chooses */
    OC_KV_QUERY_LEASE,       /* it may be such a choice */
    OC_KV_QUERY_FIRST_LEASE, /* it could have been declined, so it is none */
};

/* The outcome of a lookup or lease in one namespace. */
struct oc_kv_query_outcome {
    const struct oc_kv_namespace *ns;
    struct oc_kv_keys keys;
    enum oc_kv_query_kind kind;
    bool is_whole_request; /* so another with the same keys is no retry, unless this one fails */
    uint8_t asker;         /* tells connections apart, modulo 64 */
    size_t hits, absent;   /* the other keys have failed */
    uint32_t beyond; /* further keys of a prefix; they miss as its last key does, if it does */
    /* For each key. NULL if the keys are a prefix, whose absent keys are the last ones. */
    const bool *is_absent;
};

/* Zeroed, it ignores everything. */
struct oc_kv_demand {
    struct oc_kv_history history;
    struct oc_kv_demand_minute *minutes;
    struct oc_kv_open_queries *open;
    bool has_peers; /* only then are misses sampled */
    uint64_t started_ms;
    uint64_t carried; /* estimated evicted blocks that exceeded the misses of their query */
    struct oc_kv_demand_counts
        totals; /* since the start; they never fall, and have only blocks that hit or missed */
    struct {    /* the same for plain lookups */
        struct oc_kv_demand_minute *minutes; /* NULL before the first */
        uint64_t carried;
        struct oc_kv_demand_counts totals;
    } plain;
};

/* One manager's part of the ceiling. */
struct oc_kv_demand_report {
    struct oc_kv_demand_counts counts;
    bool counts_lookups; /* the plain ones, and nothing else */
    uint64_t uptime_s;
    uint64_t history_threshold;
    struct oc_kv_miss_sample misses; /* of `counts.absent` */
};

/* False without memory; `d` is then zeroed. */
bool oc_kv_demand_init(struct oc_kv_demand *d, size_t history_sets, bool has_peers,
                       uint64_t now_ms);
void oc_kv_demand_done(struct oc_kv_demand *d);
/* The memory that it has allocated. */
size_t oc_kv_demand_bytes(const struct oc_kv_demand *d);

void oc_kv_demand_count(struct oc_kv_demand *d, const struct oc_kv_query_outcome *q,
                        uint64_t now_ms);
void oc_kv_demand_count_tokens(struct oc_kv_demand *d, uint64_t wanted, uint64_t usable,
                               uint64_t now_ms);
/* An engine saves these keys, which ends the queries for them. */
void oc_kv_demand_note_save(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                            struct oc_kv_keys keys);
/* The same for a restore or a new request, of which only the last key matters. */
void oc_kv_demand_end_query(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                            struct oc_kv_keys keys);
/* A block has left this host for lack of room, or a save has found none for it. */
void oc_kv_demand_note_eviction(struct oc_kv_demand *d, const struct oc_kv_namespace *ns,
                                struct oc_span hash, uint64_t now_ms);

/* Of the kind that shows what was wanted. It leaves out the misses that are not below `threshold`.
 */
void oc_kv_demand_report(const struct oc_kv_demand *d, uint64_t threshold, uint64_t now_ms,
                         struct oc_kv_demand_report *ret);

#endif
