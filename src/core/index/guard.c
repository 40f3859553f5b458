/* See guard.h. A slot holds the greatest stamp and sequence number of all that were merged into it.
 */
#include "core/index/guard.h"

#include <stdbool.h>
#include <stdlib.h>

#define SLOTS 7u

struct guard_slot {
    uint64_t stamp, seq;
    uint32_t print;
    uint32_t until_s; /* it is free from then on */
};

struct guard_bucket {
    struct guard_slot slots[SLOTS];
    struct guard_slot overflow; /* counts for every key */
};

struct oc_guard {
    size_t count;
    struct guard_bucket buckets[];
};

struct oc_guard *oc_guard_new(size_t bytes) {
    size_t count = bytes > sizeof(struct guard_bucket) ? bytes / sizeof(struct guard_bucket) : 1;
    struct oc_guard *g = calloc(1, sizeof *g + count * sizeof(struct guard_bucket));

    if (g != NULL) {
        g->count = count;
    }
    return g;
}

void oc_guard_free(struct oc_guard *g) {
    free(g);
}

static size_t bucket_of(const struct oc_guard *g, uint64_t hash) {
    return (uint32_t)hash % g->count;
}

/* Depends on all bits, because some of them are the same for all keys of a shard or bucket. */
static uint32_t print_of(uint64_t hash) {
    return (uint32_t)(hash * UINT64_C(0x9e3779b97f4a7c15) >> 32);
}

static bool is_used(const struct guard_slot *s, uint32_t now_s) {
    return now_s < s->until_s;
}

static void merge(struct guard_slot *into, const struct guard_slot *from, uint32_t now_s) {
    if (!is_used(into, now_s)) {
        *into = *from;
        return;
    }
    into->stamp = from->stamp > into->stamp ? from->stamp : into->stamp;
    into->seq = from->seq > into->seq ? from->seq : into->seq;
    into->until_s = from->until_s > into->until_s ? from->until_s : into->until_s;
}

void oc_guard_note(struct oc_guard *g, uint64_t hash, uint64_t stamp, uint64_t seq,
                   uint32_t now_s) {
    struct guard_bucket *b = &g->buckets[bucket_of(g, hash)];
    struct guard_slot noted = {stamp, seq, print_of(hash), now_s + OC_GUARD_S + 1};
    struct guard_slot *least = &noted, *unused = NULL;

    for (struct guard_slot *s = b->slots; s < b->slots + SLOTS; s++) {
        if (!is_used(s, now_s)) {
            unused = s;
        } else if (s->print == noted.print) {
            merge(s, &noted, now_s);
            return;
        } else if (s->stamp < least->stamp) {
            least = s;
        }
    }
    if (unused != NULL) {
        *unused = noted;
        return;
    }
    merge(&b->overflow, least, now_s);
    *least = noted;
}

static uint64_t stamp_of(const struct guard_slot *s, uint64_t after_seq, uint32_t now_s) {
    return is_used(s, now_s) && s->seq > after_seq ? s->stamp : 0;
}

uint64_t oc_guard_stamp(const struct oc_guard *g, uint64_t hash, uint64_t after_seq,
                        uint32_t now_s) {
    const struct guard_bucket *b = &g->buckets[bucket_of(g, hash)];
    uint64_t greatest = stamp_of(&b->overflow, after_seq, now_s);
    uint32_t print = print_of(hash);

    for (const struct guard_slot *s = b->slots; s < b->slots + SLOTS; s++) {
        if (s->print == print && stamp_of(s, after_seq, now_s) > greatest) {
            greatest = s->stamp;
        }
    }
    return greatest;
}
