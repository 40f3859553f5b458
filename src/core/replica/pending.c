/* Writes that are stored here and not known to be committed. A read must not return one: another
 * replica could still return the value before it. If the commit does not come, this node completes
 * the write itself. */
#include <stdlib.h>

#include "base/hash.h"
#include "base/plant.h"
#include "core/replica/members.h"

#define PENDING_BYTES_MAX (32u << 20)
#define OVERDUE_NS        (500 * OC_NS_PER_MS)

struct pending {
    struct oc_list link;  /* in no list while it has drivers */
    uint64_t first, last; /* the stamps in question */
    uint64_t stored;      /* the greatest of them that has no driver and was not withdrawn */
    uint64_t committed, awaited;
    uint64_t hinted; /* the greatest stamp of a hint that has overtaken one of them */
    uint64_t due_ns;
    unsigned drivers;
    bool rivalled;  /* one of the writes may have a rival */
    bool contested; /* one is the rival of a write that we know by its hint */
    size_t len;
    uint8_t key[];
};

static _Atomic uint32_t *bucket(struct oc_replica *r, struct oc_span key) {
    return &r->pending_in[oc_hash_key(key) % OC_PENDING_BUCKETS];
}

static void remove_pending(struct oc_replica *r, struct pending *p) {
    struct oc_span key = oc_span(p->key, p->len);

    oc_list_remove(&p->link);
    (void)oc_map_remove(&r->pending, key); /* it is p */
    atomic_fetch_sub(bucket(r, key), 1);
    atomic_fetch_sub(&r->pending_total, 1);
    r->pending_bytes -= sizeof *p + p->len;
    free(p);
}

static void requeue(struct oc_replica *r, struct pending *p) {
    oc_list_remove(&p->link);
    if (p->drivers == 0 && p->committed >= p->stored) {
        remove_pending(r, p);
    } else if (p->drivers == 0) {
        p->last = p->stored;
        p->due_ns = r->ticked_ns + OVERDUE_NS;
        oc_list_push_back(&r->pending_list, &p->link);
    }
}

int oc_pending_add(struct oc_replica *r, struct oc_span key, uint64_t stamp, bool driven) {
    struct pending *p = oc_map_find(&r->pending, key);

    if (p == NULL) {
        p = r->pending_bytes < PENDING_BYTES_MAX ? malloc(sizeof *p + key.len) : NULL;
        if (p == NULL) {
            return OC_E_EXHAUSTED;
        }
        *p = (struct pending){.first = stamp, .last = stamp, .len = key.len};
        memcpy(p->key, key.p, key.len);
        oc_list_init(&p->link);
        if (oc_map_put(&r->pending, oc_span(p->key, p->len), p, NULL) != 0) {
            free(p);
            return OC_E_EXHAUSTED;
        }
        r->pending_bytes += sizeof *p + key.len;
        atomic_fetch_add(bucket(r, key), 1);
        atomic_fetch_add(&r->pending_total, 1);
    }
    p->rivalled = p->rivalled || oc_is_rival(stamp, p->first) || oc_is_rival(stamp, p->last) ||
                  oc_is_rival(p->last, stamp);
    p->first = oc_min(p->first, stamp);
    p->last = oc_max(p->last, stamp);
    p->stored = driven ? p->stored : oc_max(p->stored, stamp);
    p->drivers += driven;
    requeue(r, p);
    return 0;
}

void oc_pending_commit(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    struct pending *p = oc_map_find(&r->pending, key);

    if (p != NULL && stamp > p->committed) {
        /* Reads may have found the write that the rival has overtaken. With a new layout they all
         * start over. */
        if (p->rivalled) {
            oc_members_step(r->members,
                            (struct oc_members_event){.type = OC_MEMBERS_RIVAL_COMMITTED});
        }
        p->rivalled = p->rivalled && stamp < p->last;
        p->committed = stamp;
        requeue(r, p);
    }
}

bool oc_pending_release(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    struct pending *p = oc_map_find(&r->pending, key);

    OC_CHECK(p != NULL && p->drivers > 0);
    bool contested = p->contested;

    p->stored = oc_max(p->stored, stamp);
    p->drivers--;
    requeue(r, p);
    return contested;
}

static bool is_open(const struct pending *p, uint64_t stamp) {
    return p != NULL && stamp >= p->first && stamp <= p->last && stamp > p->committed;
}

bool oc_pending_has(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    return is_open(oc_map_find(&r->pending, key), stamp);
}

uint64_t oc_pending_hold(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    uint64_t recover_from = atomic_load(&r->recover_from);

    if (OC_PLANT(REPLICA_UNCOMMITTED_READ)) {
        return 0;
    }
    if (recover_from != 0 && (stamp == 0 || (stamp >= recover_from && stamp <= r->started_stamp))) {
        return stamp != 0 ? stamp : r->started_stamp;
    }
    if (atomic_load(&r->pending_total) == 0 || atomic_load(bucket(r, key)) == 0) {
        return 0;
    }
    oc_replica_lock(r);
    const struct pending *p = oc_map_find(&r->pending, key);
    uint64_t hold = p == NULL ? 0 : stamp != 0 ? stamp : p->last;

    hold = is_open(p, hold) ? hold : 0;
    oc_replica_unlock(r);
    return hold;
}

void oc_pending_contest(struct oc_replica *r, struct oc_span key) {
    oc_replica_lock(r);
    struct pending *p = oc_map_find(&r->pending, key);

    if (p != NULL) {
        p->contested = true;
    }
    oc_replica_unlock(r);
}

void oc_pending_overtake(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    struct pending *p = oc_map_find(&r->pending, key);

    if (p != NULL && p->first < stamp) {
        p->rivalled = true;
        p->hinted = oc_max(p->hinted, stamp);
    }
}

bool oc_pending_is_overtaken(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    const struct pending *p = oc_map_find(&r->pending, key);

    return p != NULL && p->hinted > stamp;
}

uint64_t oc_pending_last(struct oc_replica *r, struct oc_span key) {
    const struct pending *p = oc_map_find(&r->pending, key);

    return p != NULL ? p->last : 0;
}

bool oc_pending_await(struct oc_replica *r, struct oc_span key, uint64_t stamp) {
    oc_replica_lock(r);
    struct pending *p = oc_map_find(&r->pending, key);

    if (p != NULL) {
        p->awaited = oc_max(p->awaited, stamp);
    }
    oc_replica_unlock(r);
    return p != NULL;
}

enum oc_verdict oc_replica_check_hold(struct oc_replica *r, uint64_t generation, struct oc_span key,
                                      uint64_t stamp) {
    bool committed = oc_pending_hold(r, key, stamp) == 0;

    if (!oc_replica_is_current(r, generation) && !OC_PLANT(REPLICA_HELD_READ)) {
        return OC_READ_RETRY;
    }
    return committed ? OC_READ_SERVE : OC_READ_ARRIVING;
}

uint64_t oc_replica_prefix_hold(struct oc_replica *r, struct oc_span prefix, uint64_t stamp) {
    bool open = atomic_load(&r->recover_from) != 0;
    struct oc_span key;
    void *value;

    stamp = stamp != 0 ? stamp : oc_clock_peek(r) | 0xff;
    oc_replica_lock(r);
    for (size_t at = 0;
         !open && r->pending.count > 0 && oc_map_next(&r->pending, &at, &key, &value);) {
        const struct pending *p = value;

        open = p->first <= stamp && p->committed < oc_min(p->last, stamp) &&
               oc_span_starts_with(key, prefix);
    }
    oc_replica_unlock(r);
    return open ? stamp : 0;
}

struct oc_span oc_pending_take_overdue(struct oc_replica *r, uint64_t now_ns,
                                       struct oc_overdue *ret) {
    if (oc_list_empty(&r->pending_list)) {
        return OC_SPAN_EMPTY;
    }
    struct pending *p = OC_CONTAINER(r->pending_list.next, struct pending, link);

    if (p->due_ns > now_ns) {
        return OC_SPAN_EMPTY;
    }
    p->drivers++;
    oc_list_remove(&p->link);
    *ret = (struct oc_overdue){oc_max(p->first, p->committed + 1), p->last,
                               p->awaited > p->committed ? p->awaited : 0};
    return oc_span(p->key, p->len);
}

uint64_t oc_pending_oldest_stamp(const struct oc_replica *r) {
    uint64_t oldest = UINT64_MAX;
    struct oc_span key;
    void *value;

    for (size_t at = 0; r->pending.count > 0 && oc_map_next(&r->pending, &at, &key, &value);) {
        const struct pending *p = value;

        oldest = oc_min(oldest, oc_max(p->first, p->committed));
    }
    return oldest;
}

void oc_pending_free(struct oc_replica *r) {
    struct oc_span key;
    void *value;

    for (size_t at = 0; oc_map_next(&r->pending, &at, &key, &value);) {
        free(value);
    }
    oc_map_done(&r->pending);
}
