/* The parts into which one query has divided its missing blocks. Each is a run of blocks that one
 * fetch brings. A part that has arrived keeps its blocks in the pool until the query is past it.
 *
 * A place in the query is the number of keys that are left from there on. */
#ifndef OC_KV_TRANSFER_PARTS_H
#define OC_KV_TRANSFER_PARTS_H

#include "kv/transfer/fetch.h"

struct oc_kv_part {
    struct oc_list link;
    struct oc_kv_parts *parts;
    struct oc_kv_fetch_waiter waiter;
    size_t place; /* of its first block */
    struct oc_kv_uuid owner;
    uint64_t bytes;
    bool own; /* this query started the fetch */
    struct oc_kv_block *blocks[];
};

struct oc_kv_parts {
    struct oc_kv_fetcher *fetcher;
    void (*ended)(struct oc_kv_fetch_waiter *w); /* for each part's waiter */
    struct oc_list list;                         /* in the query's order */
    unsigned count;
    struct oc_speed_query query; /* its number is also the series of struct oc_kv_read */
    struct oc_kv_choice choice;
    uint64_t replan_ms;   /* if the last plan ended at the limit on bytes or tickets; else 0 */
    bool waits_for_room;  /* it was the limit on bytes */
    bool narrow;          /* a later part has failed, so only the first is planned */
    enum oc_kv_miss miss; /* why the last plan has no first part, if a peer has that block */
};

void oc_kv_parts_init(struct oc_kv_parts *p, struct oc_kv_fetcher *fetcher,
                      void (*ended)(struct oc_kv_fetch_waiter *w));
/* Joins or starts fetches for the first key, and for as many of the first `max_blocks` as keep
 * their holders busy. Returns the running part of the first key, or NULL. */
struct oc_kv_part *oc_kv_parts_plan(struct oc_kv_parts *p, struct oc_kv_namespace *ns,
                                    struct oc_kv_keys keys, uint64_t max_blocks);
/* Seals what has arrived of it, and stops keeping that in the pool. */
void oc_kv_part_drop(struct oc_kv_part *part);
void oc_kv_parts_clear(struct oc_kv_parts *p);

/* The cached candidates at peers that can be used now. *ret_any: there are some, usable or not. */
size_t oc_kv_usable_candidates(const struct oc_kv_fetcher *f, const struct oc_kv_namespace *ns,
                               struct oc_span hash, struct oc_kv_candidate *ret, bool *ret_any);

#endif
